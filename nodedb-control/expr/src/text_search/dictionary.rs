//! Dictionaries, which turn tokens into lexemes.
//!
//! The stems are those of Snowball 2, which PostgreSQL 15 has. `rust-stemmers` computes them for the languages whose
//! algorithm has changed since, and `frostem` for the others.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use nodedb_types::budget;
use nodedb_types::datatype::table::regconfig::Dictionary;
use nodedb_types::limits::LEXEME_BYTES_MAX;
use rust_stemmers::Algorithm;

use super::configuration::Configuration;
use super::parser::Kind;
use super::unaccent::unaccent;

/// Longer words are not stemmed, as in PostgreSQL.
const STEMMED_BYTES_MAX: usize = 1000;

/// The languages that have stop words. They are NLTK's, without the first words here and with the second.
const STOP_LISTS: [(&str, &str, &str); 15] = [
    ("danish", "", ""),
    ("dutch", "", ""),
    (
        "english",
        "ain aren couldn d didn doesn hadn hasn haven isn ll m ma mightn mustn needn o re shan shouldn ve wasn weren \
         won wouldn y",
        "",
    ),
    ("finnish", "", ""),
    ("french", "ils les", ""),
    (
        "german",
        "dass unsere unserem unseren unseres",
        "unse unsem unsen unses",
    ),
    (
        "hungarian",
        "elsõ elõ elõször elõtt õ õk õket",
        "első elő először előtt ő ők őket",
    ),
    ("italian", "", ""),
    ("nepali", "", ""),
    ("norwegian", "", ""),
    ("portuguese", "estar haver ser é", ""),
    ("russian", "", ""),
    ("spanish", "vosotras vosotros", "vosostras vosostros"),
    ("swedish", "", ""),
    ("turkish", "", ""),
];

static STOP_WORDS: LazyLock<HashMap<&str, HashSet<&str>>> = LazyLock::new(|| {
    let list = |(language, without, with): (&'static str, &str, &'static str)| {
        let known = stop_words::lookup(iso_code(language))
            .unwrap_or_default()
            .iter()
            .copied();
        let kept = known
            .filter(|word| !word.contains('\'') && without.split(' ').all(|other| other != *word));
        (language, kept.chain(with.split_whitespace()).collect())
    };
    STOP_LISTS.into_iter().map(list).collect()
});

fn iso_code(language: &str) -> &str {
    match language {
        "dutch" => "nl",
        "german" => "de",
        "portuguese" => "pt",
        "spanish" => "es",
        "swedish" => "sv",
        "turkish" => "tr",
        other => &other[..2],
    }
}

fn stem(language: &str, word: &str) -> String {
    budget::spend(64 + 16 * word.len());
    let algorithm = match language {
        "danish" => Algorithm::Danish,
        "dutch" => Algorithm::Dutch,
        "english" => Algorithm::English,
        "finnish" => Algorithm::Finnish,
        "french" => Algorithm::French,
        "german" => Algorithm::German,
        "italian" => Algorithm::Italian,
        "norwegian" => Algorithm::Norwegian,
        "romanian" => Algorithm::Romanian,
        "spanish" => Algorithm::Spanish,
        "swedish" => Algorithm::Swedish,
        _ => {
            let stemmer =
                frostem::Stemmer::try_from_name(language).expect("every language has a stemmer");
            return stemmer.stem(word).into_owned();
        }
    };
    rust_stemmers::Stemmer::create(algorithm)
        .stem(word)
        .into_owned()
}

/// Normalizes a token to its lexeme with a dictionary. Returns `None` for a stop word.
pub(crate) fn lexeme(dictionary: Dictionary, token: &str) -> Option<String> {
    let lower = |c: char| c.to_lowercase().next().unwrap_or(c);
    let word: String = budget::ticking(token.chars()).map(lower).collect();
    match dictionary {
        _ if word.is_empty() => None,
        Dictionary::Unaccent => Some(unaccent(token)),
        Dictionary::Stem(language) if word.len() <= STEMMED_BYTES_MAX => {
            let is_stop_word = STOP_WORDS
                .get(language)
                .is_some_and(|list| list.contains(&*word));
            let stem = (!is_stop_word).then(|| stem(language, &word))?;
            Some(if stem.is_empty() { word } else { stem })
        }
        _ => Some(word),
    }
}

/// Returns what `ts_lexize` gives: the lexemes of a token, or `None` if the dictionary does not recognize it.
pub(crate) fn lexemes(dictionary: Dictionary, token: &str) -> Option<Vec<String>> {
    let lexeme = lexeme(dictionary, token);
    let is_unknown =
        dictionary == Dictionary::Unaccent && lexeme.as_ref().is_none_or(|same| same == token);
    (!is_unknown).then(|| Vec::from_iter(lexeme))
}

/// Turns the tokens of a text into lexemes, and counts their positions.
pub(super) struct Lexer<'a> {
    configuration: Configuration<'a>,
    /// The number of words of the text that have been read so far, including stop words. It is the `tsvector` position of
    /// the latest word.
    pub position: usize,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(configuration: Configuration<'a>) -> Lexer<'a> {
        Lexer {
            configuration,
            position: 0,
        }
    }

    pub(super) fn read(&mut self, (kind, token): (Kind, &str)) -> Option<(String, usize)> {
        if token.len() > LEXEME_BYTES_MAX {
            return None;
        }
        let mut filtered = None;
        for dictionary in self.configuration.dictionaries(kind) {
            let word = filtered.as_deref().unwrap_or(token);
            // `unaccent` passes its result on. Every other dictionary recognizes all words.
            if dictionary != Dictionary::Unaccent {
                self.position += 1;
                return Some((lexeme(dictionary, word)?, self.position));
            }
            filtered = Some(unaccent(word));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use nodedb_types::datatype::table::regconfig::LANGUAGES;

    use super::*;

    #[test]
    fn every_language_has_its_stemmer_and_its_stop_words() {
        for language in LANGUAGES {
            assert!(lexeme(Dictionary::Stem(language), "Xylophon").is_some());
        }
        assert!(STOP_WORDS.values().all(|list| list.len() > 50));
        assert_eq!(STOP_WORDS["english"].len(), 127);
    }
}
