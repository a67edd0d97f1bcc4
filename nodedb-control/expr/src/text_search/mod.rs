//! PostgreSQL's text search, as chapter 12 of its documentation describes it.
//!
//! The [`parser`] cuts a text into tokens, and a [`dictionary`] turns each into a lexeme. [`build`] makes documents
//! and queries of them. The other modules work on these values. `function/text_search.rs` lists the SQL functions.

pub(crate) mod build;
pub mod configuration;
pub(crate) mod dictionary;
pub(crate) mod headline;
pub(crate) mod json;
pub(crate) mod matching;
pub(crate) mod parser;
pub(crate) mod rank;
pub(crate) mod rewrite;
pub(crate) mod unaccent;

use nodedb_types::Value;
use nodedb_types::datatype::table::regconfig::REGCONFIG;

/// The settings of a session that text search and `pg_trgm` depend on.
#[derive(Clone, PartialEq, Debug)]
pub struct TextSettings {
    /// The session's setting `default_text_search_config`, as a value of type `regconfig`. Full-text functions use it when
    /// a call names no configuration. It is a text if it names a configuration that a user has created.
    pub configuration: Value,
    /// The session's values of the `pg_trgm` settings `similarity_threshold`, `word_similarity_threshold` and
    /// `strict_word_similarity_threshold`, in this order.
    pub thresholds: [f64; 3],
}

impl TextSettings {
    pub const CONFIGURATION: &str = "default_text_search_config";
    pub const THRESHOLDS: [&str; 3] = [
        "pg_trgm.similarity_threshold",
        "pg_trgm.word_similarity_threshold",
        "pg_trgm.strict_word_similarity_threshold",
    ];

    /// Records the new value of the session setting `name`, if it is the default text search configuration or a `pg_trgm`
    /// threshold. Other settings are ignored. The caller must have validated `value`.
    pub fn note(&mut self, name: &str, value: &str) {
        if name == Self::CONFIGURATION {
            self.configuration =
                nodedb_types::text::parse(value, &REGCONFIG).unwrap_or_else(|_| value.into());
        } else if let Some(at) = Self::THRESHOLDS.iter().position(|own| *own == name) {
            self.thresholds[at] = value.parse().unwrap_or_default();
        }
    }
}

impl Default for TextSettings {
    fn default() -> TextSettings {
        let mut settings = TextSettings {
            configuration: Value::Null,
            thresholds: [0.3, 0.6, 0.5],
        };
        settings.note(Self::CONFIGURATION, "english");
        settings
    }
}

/// No threshold is NaN.
impl Eq for TextSettings {}
