//! Text search configurations: the dictionaries that each kind of token is given to.
//!
//! Functions have no catalog. So the binder replaces a configuration that a user has created by its *encoded form*, a
//! `bytea`. If the configuration differs from row to row, the binder adds a call that finds it in a list of all of them.
//!
//! | value | bytes |
//! |---|---|
//! | encoded form | the OID in 4 bytes; then for each kind of token, one byte for each dictionary and a zero |
//! | a built-in configuration | only the OID |
//! | list | for each encoded form, its length in 2 bytes and its bytes |

use nodedb_types::access::Access;
use nodedb_types::datatype::Registry;
use nodedb_types::datatype::table::regconfig::{Dictionary, LANGUAGES};
use nodedb_types::{CollectionId, RelationName, Result, Value};

use super::parser::{KINDS, Kind};

/// The OID of the only text search parser, `default`.
pub const DEFAULT_PARSER: i64 = 3722;

const OID_BYTES: usize = 4;

/// The dictionaries of each kind of token, in the order in which they are tried. The position is the kind's number less 1.
pub type Mapping = Vec<Vec<Dictionary>>;

/// A text search configuration that a user has created.
#[derive(Clone, PartialEq, Debug)]
pub struct UserConfiguration {
    pub id: CollectionId,
    pub name: RelationName,
    pub mapping: Mapping,
    pub access: Access,
    pub comment: Option<String>,
}

impl UserConfiguration {
    pub fn oid(&self) -> i64 {
        crate::oid::collection_oid(self.id)
    }

    /// Returns the value that text search functions take in place of this configuration's OID.
    pub fn encoded(&self) -> Vec<u8> {
        let mut bytes = (self.oid() as u32).to_le_bytes().to_vec();
        for dictionaries in &self.mapping {
            bytes.extend(dictionaries.iter().map(|own| code(*own)).chain([0]));
        }
        bytes
    }

    /// Appends the encoded form to a list of them.
    pub fn add_to_list(&self, list: &mut Vec<u8>) {
        let encoded = self.encoded();
        list.extend((encoded.len() as u16).to_le_bytes());
        list.extend(encoded);
    }
}

/// Returns the encoded form of the configuration with this OID. One that is not in `list` counts as built in.
pub(crate) fn find_in_list(oid: i64, mut list: &[u8]) -> Vec<u8> {
    let oid = (oid as u32).to_le_bytes();
    while let Some((length, rest)) = list.split_first_chunk()
        && let Some((encoded, rest)) = rest.split_at_checked(u16::from_le_bytes(*length).into())
    {
        if encoded.starts_with(&oid) {
            return encoded.to_vec();
        }
        list = rest;
    }
    oid.to_vec()
}

/// Iterates over the names of the kinds of token, such as `asciiword`, in the order of a [`Mapping`].
pub fn token_kinds() -> impl Iterator<Item = &'static str> {
    KINDS.iter().map(|(alias, _)| *alias)
}

/// Returns the mapping of the built-in configuration whose main dictionary is `main`.
pub fn built_in_mapping(main: Dictionary) -> Mapping {
    let of_kind = |kind: &Kind| Vec::from_iter(built_in(main, *kind));
    Kind::ALL.iter().map(of_kind).collect()
}

fn code(dictionary: Dictionary) -> u8 {
    match dictionary {
        Dictionary::Simple => 1,
        Dictionary::Unaccent => 2,
        Dictionary::Stem(language) => {
            3 + LANGUAGES.iter().take_while(|own| **own != language).count() as u8
        }
    }
}

fn of_code(code: u8) -> Option<Dictionary> {
    Some(match code {
        1 => Dictionary::Simple,
        2 => Dictionary::Unaccent,
        _ => Dictionary::Stem(LANGUAGES.get(usize::from(code).checked_sub(3)?)?),
    })
}

/// The dictionary that a built-in configuration has for a kind of token, or `None` if it ignores such tokens.
fn built_in(main: Dictionary, kind: Kind) -> Option<Dictionary> {
    Some(match kind {
        Kind::Blank | Kind::Tag | Kind::Protocol | Kind::Entity => return None,
        Kind::AsciiWord | Kind::AsciiHyphenated | Kind::AsciiPart => match main {
            Dictionary::Stem("hindi" | "russian") => Dictionary::Stem("english"),
            own => own,
        },
        Kind::Word | Kind::Hyphenated | Kind::Part => main,
        _ => Dictionary::Simple,
    })
}

/// A configuration as a function gets it.
#[derive(Clone, Copy)]
pub(crate) enum Configuration<'a> {
    /// With its main dictionary.
    BuiltIn(Dictionary),
    /// With its encoded form, less the OID.
    Mapped(&'a [u8]),
}

impl<'a> Configuration<'a> {
    /// Reads a `regconfig` or an encoded form. Fails with 42704 for an unknown OID.
    pub(crate) fn of(value: &'a Value) -> Result<Configuration<'a>> {
        if let Value::Bytea(bytes) = value
            && let Some((oid, mapping)) = bytes.split_first_chunk::<OID_BYTES>()
        {
            if !mapping.is_empty() {
                return Ok(Configuration::Mapped(mapping));
            }
            let oid = Registry::Configuration.value(u32::from_le_bytes(*oid).into());
            return Dictionary::of(&oid).map(Configuration::BuiltIn);
        }
        Dictionary::of(value).map(Configuration::BuiltIn)
    }

    /// Iterates over the dictionaries for a kind of token.
    pub(crate) fn dictionaries(self, kind: Kind) -> impl Iterator<Item = Dictionary> + 'a {
        let (only, codes) = match self {
            Configuration::BuiltIn(main) => (built_in(main, kind), None),
            Configuration::Mapped(all) => (None, all.split(|byte| *byte == 0).nth(kind as usize)),
        };
        only.into_iter().chain(
            codes
                .into_iter()
                .flatten()
                .filter_map(|code| of_code(*code)),
        )
    }
}
