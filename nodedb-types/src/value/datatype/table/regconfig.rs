//! `regconfig` and `regdictionary`: the OID of a configuration or a dictionary of text search, shown as its name.
//!
//! Each language has a configuration and a dictionary, whose name ends with `_stem`. This module reads and prints the names
//! of these built-in objects. The binder looks up all other names in the catalog, as for `regclass` ([`super::identifier`]).

use super::{TypeDefinition, array, bad_binary};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, Storage};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

/// The text search languages. Add new ones only at the end: stored OIDs are derived from the positions in this list.
pub const LANGUAGES: [&str; 28] = [
    "arabic",
    "armenian",
    "basque",
    "catalan",
    "danish",
    "dutch",
    "english",
    "finnish",
    "french",
    "german",
    "greek",
    "hindi",
    "hungarian",
    "indonesian",
    "irish",
    "italian",
    "lithuanian",
    "nepali",
    "norwegian",
    "portuguese",
    "romanian",
    "russian",
    "serbian",
    "spanish",
    "swedish",
    "tamil",
    "turkish",
    "yiddish",
];

const SIMPLE_CONFIGURATION: i64 = 3748;
const SIMPLE_DICTIONARY: i64 = 3765;
const UNACCENT: i64 = 13_150;
/// That of the first language. Its configuration has the next OID.
const FIRST_DICTIONARY: i64 = 13_151;

const CONFIGURATION: LogicalType = LogicalType {
    oid: 3734,
    storage: Storage::Int8,
};
const DICTIONARY: LogicalType = LogicalType {
    oid: 3769,
    storage: Storage::Int8,
};

pub const REGCONFIG: DataType = DataType::Logical(CONFIGURATION);
pub const REGDICTIONARY: DataType = DataType::Logical(DICTIONARY);

/// The definition of one of the two types.
macro_rules! definition {
    ($logical:ident, $name:literal, $array:literal, $summary:literal) => {
        TypeDefinition {
            summary: $summary,
            array: array($array, concat!($name, "[]"), concat!("_", $name)),
            length: 4,
            category: "N",
            methods: Some(&Methods {
                input: |text| oid_of($logical, text).map(Datum::Int8),
                output: |datum, out| {
                    let oid = number(datum);
                    out.push_str(&name_of($logical, oid).unwrap_or_else(|| oid.to_string()));
                },
                receive: |bytes| {
                    let oid = bytes.try_into().map_err(|_| bad_binary($name))?;
                    Ok(Datum::Int8(u32::from_be_bytes(oid).into()))
                },
                send: |datum| (number(datum) as u32).to_be_bytes().to_vec(),
                casts: &[],
            }),
            ..TypeDefinition::new(DataType::Logical($logical), $logical.oid, $name)
        }
    };
}

pub(super) static CONFIGURATION_DEFINITION: TypeDefinition = definition!(
    CONFIGURATION,
    "regconfig",
    3735,
    "a configuration of text search"
);
pub(super) static DICTIONARY_DEFINITION: TypeDefinition = definition!(
    DICTIONARY,
    "regdictionary",
    3770,
    "a dictionary of text search"
);

fn number(datum: Datum<&str, &[u8]>) -> i64 {
    match datum {
        Datum::Int8(oid) => oid,
        _ => unreachable!("an OID is stored as int8"),
    }
}

fn oid(value: &Value) -> Result<i64> {
    match value {
        Value::Logical(own) => own.number().ok_or_else(|| Cast::wrong_value(value)),
        other => Err(Cast::wrong_value(other)),
    }
}

/// The OID and the name of every object of a type.
fn objects(of: LogicalType) -> impl Iterator<Item = (i64, String)> {
    let (first, ending, others): (_, _, &[_]) = if of == CONFIGURATION {
        (
            FIRST_DICTIONARY + 1,
            "",
            &[(SIMPLE_CONFIGURATION, "simple")],
        )
    } else {
        (
            FIRST_DICTIONARY,
            "_stem",
            &[(SIMPLE_DICTIONARY, "simple"), (UNACCENT, "unaccent")],
        )
    };
    let languages = (first..).step_by(2).zip(LANGUAGES);
    let others = others.iter().map(|(oid, name)| (*oid, (*name).to_owned()));
    others.chain(languages.map(move |(oid, language)| (oid, [language, ending].concat())))
}

/// Iterates over all text search configurations, as OID and name.
pub fn configurations() -> impl Iterator<Item = (i64, String)> {
    objects(CONFIGURATION)
}

/// Iterates over all text search dictionaries, as OID and name.
pub fn dictionaries() -> impl Iterator<Item = (i64, String)> {
    objects(DICTIONARY)
}

fn name_of(of: LogicalType, oid: i64) -> Option<String> {
    objects(of).find_map(|(own, name)| (own == oid).then_some(name))
}

fn undefined(of: LogicalType, name: &str) -> Failure {
    let kind = if of == CONFIGURATION {
        "configuration"
    } else {
        "dictionary"
    };
    let message = format!("text search {kind} \"{name}\" does not exist");
    Failure::new(SqlState::UndefinedObject, message)
}

pub(super) fn oid_of(of: LogicalType, text: &str) -> Result<i64> {
    if let Ok(oid) = text.parse::<u32>() {
        return Ok(oid.into());
    }
    let fold = |part: &str| match part.trim().strip_prefix('"') {
        Some(quoted) => quoted.trim_end_matches('"').to_owned(),
        None => part.trim().to_ascii_lowercase(),
    };
    let (schema, name) = text.split_once('.').unwrap_or(("pg_catalog", text));
    let (schema, name) = (fold(schema), fold(name));
    // The schema of `unaccent` is that of its extension.
    let found =
        objects(of).find(|(oid, own)| *own == name && (schema == "pg_catalog" || *oid == UNACCENT));
    found.map(|(oid, _)| oid).ok_or_else(|| undefined(of, text))
}

/// A text search dictionary, which turns lower-case words into lexemes, for example by stemming. This type also
/// stands for a text search configuration: `english` is represented by the English stemming dictionary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dictionary {
    Simple,
    Unaccent,
    /// The stemming dictionary for the named language, which is one of [`LANGUAGES`]. It drops stop words, and reduces
    /// other words to their stems.
    Stem(&'static str),
}

impl Dictionary {
    /// Returns the text search dictionary that a `regdictionary` value names. For a `regconfig` value, returns the main
    /// dictionary of that configuration. Fails with 42704 for an unknown OID.
    pub fn of(value: &Value) -> Result<Dictionary> {
        let Value::Logical(own) = value else {
            return Err(Cast::wrong_value(value));
        };
        let (of, oid) = (own.logical_type(), oid(value)?);
        let offset = oid - FIRST_DICTIONARY - i64::from(of == CONFIGURATION);
        let at = usize::try_from(offset).ok().filter(|at| at % 2 == 0);
        match (oid, of == CONFIGURATION) {
            (SIMPLE_CONFIGURATION, true) | (SIMPLE_DICTIONARY, false) => Ok(Dictionary::Simple),
            (UNACCENT, false) => Ok(Dictionary::Unaccent),
            _ => match at.and_then(|at| LANGUAGES.get(at / 2)) {
                Some(language) => Ok(Dictionary::Stem(language)),
                None => Err(undefined(of, &oid.to_string())),
            },
        }
    }

    /// Converts the dictionary to a `regdictionary` value.
    pub fn to_value(self) -> Value {
        DICTIONARY.value(Datum::Int8(self.oid()))
    }

    pub fn name(self) -> String {
        name_of(DICTIONARY, self.oid()).unwrap_or_default()
    }

    /// Looks up a dictionary by its name. Fails with 42704 if there is none.
    pub fn named(name: &str) -> Result<Dictionary> {
        Dictionary::of(&DICTIONARY.value(Datum::Int8(oid_of(DICTIONARY, name)?)))
    }

    pub fn oid(self) -> i64 {
        match self {
            Dictionary::Simple => SIMPLE_DICTIONARY,
            Dictionary::Unaccent => UNACCENT,
            Dictionary::Stem(language) => {
                let before = LANGUAGES.iter().take_while(|own| **own != language);
                FIRST_DICTIONARY + 2 * before.count() as i64
            }
        }
    }
}
