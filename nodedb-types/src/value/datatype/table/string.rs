//! String types other than `text`, `varchar(n)` and `char(n)`: `varchar` without a length, `name`, `"char"`, and the types
//! in which the catalog shows privileges, expressions and statistics.
//!
//! Each is a [`DataType::Text`] whose limit is no length, but a code above all lengths. So its values are `Value::Text`, and
//! functions, indexes and access paths treat it as they treat `varchar(n)`.

use super::{TypeDefinition, array};
use crate::datatype::{DataType, oid};
use crate::failure::{Failure, Result};
use crate::limits::{CHARACTERS_MAX, NAME_BYTES_MAX};
use crate::sqlstate::SqlState;

/// The code of a type is this number plus the type's OID.
const FIRST_CODE: u32 = 1 << 30;
const _: () = assert!(CHARACTERS_MAX < FIRST_CODE);

const fn of_oid(oid: u32) -> DataType {
    DataType::Text(Some(FIRST_CODE + oid))
}

/// `varchar` without a length.
pub const VARCHAR: DataType = of_oid(oid::VARCHAR);
/// `name`: an identifier. Longer texts are cut to 63 bytes.
pub const NAME: DataType = of_oid(19);
/// `"char"`: one byte. It is not the same as `char(1)`.
pub const CHAR: DataType = of_oid(18);
/// `aclitem`: an entry of an access control list, such as `ada=r/nodedb`.
pub const ACLITEM: DataType = of_oid(1033);
/// `pg_node_tree`: a stored expression.
pub const NODE_TREE: DataType = of_oid(194);
/// `anyarray` as the type of a catalog column. Its values are the texts of arrays.
pub const ANYARRAY: DataType = of_oid(2277);
const NDISTINCT: DataType = of_oid(3361);
const DEPENDENCIES: DataType = of_oid(3402);
const MCV_LIST: DataType = of_oid(5017);

pub(super) static VARCHAR_DEFINITION: TypeDefinition = TypeDefinition {
    catalog_name: "varchar",
    summary: "text with an optional maximum length",
    array: array(oid::VARCHAR_ARRAY, "character varying[]", "_varchar"),
    category: "S",
    ..TypeDefinition::new(VARCHAR, oid::VARCHAR, "character varying")
};

pub(super) static NAME_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "an identifier of at most 63 bytes",
    array: array(1003, "name[]", "_name"),
    length: 64,
    category: "S",
    ..TypeDefinition::new(NAME, 19, "name")
};

pub(super) static CHAR_DEFINITION: TypeDefinition = TypeDefinition {
    catalog_name: "char",
    summary: "one byte",
    array: array(1002, "\"char\"[]", "_char"),
    length: 1,
    category: "Z",
    ..TypeDefinition::new(CHAR, 18, "\"char\"")
};

pub(super) static ACLITEM_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "an entry of an access control list",
    array: array(1034, "aclitem[]", "_aclitem"),
    length: 12,
    ..TypeDefinition::new(ACLITEM, 1033, "aclitem")
};

pub(super) static ANYARRAY_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "an array of any type, in the catalog",
    category: "P",
    ..TypeDefinition::new(ANYARRAY, 2277, "anyarray")
};

const fn internal(oid: u32, name: &'static str, summary: &'static str) -> TypeDefinition {
    TypeDefinition {
        summary,
        category: "Z",
        ..TypeDefinition::new(of_oid(oid), oid, name)
    }
}

pub(super) static INTERNAL: [TypeDefinition; 4] = [
    internal(194, "pg_node_tree", "an expression, in the catalog"),
    internal(
        3361,
        "pg_ndistinct",
        "counts of distinct values, in the catalog",
    ),
    internal(
        3402,
        "pg_dependencies",
        "dependencies of columns, in the catalog",
    ),
    internal(5017, "pg_mcv_list", "most common values, in the catalog"),
];

/// Returns the definition of a `DataType::Text` that has a limit.
pub(super) fn definition(of: DataType) -> &'static TypeDefinition {
    match of {
        NAME => &NAME_DEFINITION,
        CHAR => &CHAR_DEFINITION,
        ACLITEM => &ACLITEM_DEFINITION,
        ANYARRAY => &ANYARRAY_DEFINITION,
        NODE_TREE => &INTERNAL[0],
        NDISTINCT => &INTERNAL[1],
        DEPENDENCIES => &INTERNAL[2],
        MCV_LIST => &INTERNAL[3],
        _ => &VARCHAR_DEFINITION,
    }
}

impl DataType {
    /// Returns the `n` of `varchar(n)` or `char(n)`. `None` for all other types.
    #[inline]
    pub fn characters(self) -> Option<u32> {
        match self {
            DataType::Text(Some(n @ ..FIRST_CODE)) | DataType::Char(n) => Some(n),
            _ => None,
        }
    }
}

/// Converts a text to a string type that has no length.
#[inline]
pub(crate) fn fitted(mut text: String, to: DataType) -> Result<String> {
    match to {
        NAME => text.truncate(text.floor_char_boundary(NAME_BYTES_MAX)),
        CHAR => return Ok(text_of_byte(byte_of(&text))),
        ACLITEM if !text.contains('=') => {
            let message = "missing \"=\" sign";
            return Err(Failure::new(SqlState::InvalidTextRepresentation, message));
        }
        _ => {}
    }
    Ok(text)
}

/// Returns the byte that a text means as a `"char"`: its first byte, or the one that `\ooo` stands for. The empty text
/// means 0.
pub fn byte_of(text: &str) -> u8 {
    let octal = text.strip_prefix('\\').filter(|digits| digits.len() == 3);
    let octal = octal.and_then(|digits| u8::from_str_radix(digits, 8).ok());
    octal.or(text.bytes().next()).unwrap_or(0)
}

/// Returns the text of a `"char"`. A byte beyond ASCII is written as `\ooo`.
pub fn text_of_byte(byte: u8) -> String {
    match byte {
        0 => String::new(),
        128.. => format!("\\{byte:o}"),
        _ => char::from(byte).to_string(),
    }
}
