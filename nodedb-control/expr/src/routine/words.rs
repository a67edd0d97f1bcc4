//! The words of routine bodies and other stored SQL.
//!
//! A quoted body has no dependencies, because its names are looked up when it runs. Its words tell what it *can* name.

use std::collections::HashSet;

use nodedb_types::budget;

use super::Routine;

/// A set of the words of SQL texts, in lower case.
#[derive(Default)]
pub struct Words(HashSet<String>);

fn split(text: &str) -> impl Iterator<Item = String> {
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.filter(|word| !word.is_empty()).map(str::to_lowercase)
}

/// Finds where a SQL text may call a function `name`. Returns the last word of the schema that each call names, in lower case.
pub fn written_calls(text: &str, name: &str) -> Vec<Option<String>> {
    let plain = |text: &str| text.to_lowercase().replace('"', "");
    let (text, name) = (plain(text), plain(name));
    let is_in_word = |c: char| c.is_alphanumeric() || c == '_';
    let call_at = |(at, _): (usize, &str)| {
        let (before, after) = (&text[..at], text[at + name.len()..].trim_start());
        // A comment may stand before the parenthesis.
        let is_call = !before.ends_with(is_in_word)
            && ["(", "/*", "--"].iter().any(|own| after.starts_with(own));
        let schema = before.trim_end_matches(' ').strip_suffix('.');
        let schema = schema.and_then(|own| own.rsplit(|c| !is_in_word(c)).next());
        is_call.then(|| schema.map(str::to_owned))
    };
    text.match_indices(&name).filter_map(call_at).collect()
}

impl Words {
    pub fn add(&mut self, text: &str) {
        self.0.extend(budget::ticking(split(text)));
    }

    /// Adds the words of a routine's body and of its parameters' defaults, and the names of an aggregate's functions.
    pub fn add_routine(&mut self, routine: &Routine) {
        self.add(&routine.source);
        if let Some(aggregate) = &routine.attributes.aggregate {
            for function in aggregate.finish.iter().chain([&aggregate.transition]) {
                self.add(&function.name);
            }
        }
        for parameter in &routine.parameters {
            self.add(parameter.default.as_deref().unwrap_or_default());
        }
    }

    /// Whether the texts may contain this name.
    pub fn has(&self, name: &str) -> bool {
        budget::tick();
        split(name).all(|word| self.0.contains(&word))
    }

    /// Returns the number of different words.
    pub fn count(&self) -> usize {
        self.0.len()
    }
}
