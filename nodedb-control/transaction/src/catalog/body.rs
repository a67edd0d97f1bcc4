//! The names in the body of a routine.
//!
//! A quoted body has no dependencies, because its names are looked up when it runs. So it cannot record ids. It is split
//! into words once, when the routine enters the catalog. A schema change then asks this index what the body *can* name,
//! and never reads the text. Strings count too, because a body can execute them.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use nodedb_expr::extension::Package;
use nodedb_expr::routine::Routine;
use nodedb_sql::operator;
use nodedb_types::name::OWN_TEMPORARY;
use nodedb_types::{RelationName, budget};

/// The key of the index for a quoted name. A name without a letter or a digit can be in a text that has one.
const QUOTE: &str = "\"";

/// An index of the names in SQL texts. A lookup can give a false positive.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct BodyNames {
    /// The sorted hashes of the words, and of the calls with their qualifiers.
    hashes: Box<[u64]>,
    /// The built-in functions that may be called.
    pub built_in: BTreeSet<String>,
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn words(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    text.split(|c| !is_in_word(c))
        .filter(|word| !word.is_empty())
}

/// The hash of a word, or with a `qualifier` that of a call. Both must be in lower case.
fn hash(qualifier: Option<&str>, word: &str) -> u64 {
    budget::scan(word.len());
    BuildHasherDefault::<DefaultHasher>::default().hash_one((qualifier, word))
}

/// Whether the text after a word begins the arguments of a call. A comment may stand before the parenthesis.
fn begins_arguments(gap: &str) -> bool {
    let after_name = gap.split_once('"').map_or(gap, |(_, rest)| rest);
    let begins = |text: &str| {
        ["(", "/*", "--"]
            .iter()
            .any(|own| text.trim_start().starts_with(own))
    };
    begins(gap) || begins(after_name)
}

impl BodyNames {
    /// Indexes a routine's body, its parameters' defaults, its settings and the functions of an aggregate.
    pub fn of(routine: &Routine) -> BodyNames {
        let attributes = &routine.attributes;
        let defaults = routine
            .parameters
            .iter()
            .filter_map(|own| own.default.as_deref());
        let settings = attributes.settings.iter().map(|(_, value)| &**value);
        let functions = attributes.aggregate.iter();
        let functions = functions.flat_map(|own| own.finish.iter().chain([&own.transition]));
        let others = defaults
            .chain(settings)
            .chain(functions.map(|own| &*own.name));
        BodyNames::of_texts(others.chain([&*routine.source]))
    }

    pub fn of_texts<'t>(texts: impl IntoIterator<Item = &'t str>) -> BodyNames {
        let (mut hashes, mut built_in) = (BTreeSet::new(), BTreeSet::new());
        for text in texts {
            budget::scan(text.len());
            hashes.extend(text.contains(QUOTE).then(|| hash(None, QUOTE)));
            let symbols = operator::CHARACTERS.matches(|c: char| text.contains(c));
            hashes.extend(symbols.map(|symbol| hash(None, symbol)));
            hashes.extend(text.contains("::").then(|| hash(None, "cast")));
            let text = text.to_ascii_lowercase();
            let (mut rest, mut qualifier) = (text.trim_start_matches(|c| !is_in_word(c)), "");
            while !rest.is_empty() {
                let (word, after) =
                    rest.split_at(rest.find(|c| !is_in_word(c)).unwrap_or(rest.len()));
                let (gap, next) = after.split_at(after.find(is_in_word).unwrap_or(after.len()));
                hashes.insert(hash(None, word));
                if begins_arguments(gap)
                    && hashes.insert(hash(Some(qualifier), word))
                    && (nodedb_query::has_built_in_meaning(word)
                        || Package::of_function(word).is_some())
                {
                    built_in.insert(word.to_owned());
                }
                let is_dot = gap.trim_matches(['"', ' ']) == ".";
                (rest, qualifier) = (next, if is_dot { word } else { "" });
            }
        }
        BodyNames {
            hashes: hashes.into_iter().collect(),
            built_in,
        }
    }

    /// Returns the memory of the index, in bytes. It can be several times that of the texts.
    pub fn bytes(&self) -> usize {
        let names = self.built_in.iter().map(|own| size_of_val(own) + own.len());
        size_of_val(&*self.hashes) + names.sum::<usize>()
    }

    fn contains(&self, qualifier: Option<&str>, word: &str) -> bool {
        self.hashes.binary_search(&hash(qualifier, word)).is_ok()
    }

    /// Whether the texts may contain this name.
    pub fn has(&self, name: &str) -> bool {
        if operator::is_symbol(name) {
            return name
                .matches(|_: char| true)
                .all(|own| self.contains(None, own));
        }
        let name = name.to_ascii_lowercase();
        (name.contains(is_in_word) || self.contains(None, QUOTE))
            && words(&name).all(|word| self.contains(None, word))
    }

    /// Whether the texts may call a routine of this name, with its schema or without.
    pub fn calls(&self, routine: &RelationName) -> bool {
        let (schema, name) = (
            routine.schema().to_ascii_lowercase(),
            routine.to_ascii_lowercase(),
        );
        if !name.chars().all(is_in_word) {
            return self.has(&name);
        }
        let other = if routine.is_temporary() {
            OWN_TEMPORARY
        } else {
            ""
        };
        let mut qualifiers = words(&schema).next_back().into_iter().chain([other]);
        qualifiers.any(|qualifier| self.contains(Some(qualifier), &name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_and_calls_are_found() {
        let body =
            BodyNames::of_texts([r#"SELECT S."F" (n * (2)), lower(x::"my type"), g /**/ ()"#]);
        assert!(body.has("my type") && body.has("n") && !body.has("my mood") && !body.has("sel"));
        let calls = |schema: &str, name: &str| body.calls(&RelationName::new(schema, name));
        assert!(calls("s", "F") && calls("any", "g"));
        assert!(!calls("t", "F") && !calls("s", "n") && !calls("pg_temp_1", "g"));
        assert!(body.built_in.contains("lower"));
    }
}
