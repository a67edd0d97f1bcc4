//! The functions of `information_schema` that compute its columns from a type's OID and modifier. Tools call them too.

use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::value::Record;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::look;
use crate::catalog::lookup::{CatalogLookup, CatalogRow};
use crate::function::{
    Argument, Function, INT2, INT4, INT8, TEXT_TYPE, arguments, row, wrong_arguments,
};

const I: DataType = DataType::Int4;
const TYPE: &[Argument] = &[INT8, INT4];
const ROWS: &[Argument] = &[Argument::Any, Argument::Any];

#[rustfmt::skip]
pub(in crate::function) static FUNCTIONS: &[Function] = &[
    row("_pg_char_max_length", TYPE, I, |v| of_type(v, length), "`character_maximum_length` of a type and a modifier"),
    row("_pg_char_octet_length", TYPE, I, |v| of_type(v, octets), "`character_octet_length` of a type and a modifier"),
    row("_pg_numeric_precision", TYPE, I, |v| of_type(v, precision), "`numeric_precision` of a type and a modifier"),
    row("_pg_numeric_precision_radix", TYPE, I, |v| of_type(v, radix), "`numeric_precision_radix` of a type"),
    row("_pg_numeric_scale", TYPE, I, |v| of_type(v, scale), "`numeric_scale` of a type and a modifier"),
    row("_pg_datetime_precision", TYPE, I, |v| of_type(v, time_precision), "`datetime_precision` of a type and a modifier"),
    look("_pg_interval_type", TYPE, TEXT_TYPE, interval_type, "`interval_type` of a type and a modifier"),
    look("_pg_index_position", &[INT8, INT2], I, index_position, "the position of a table's column in an index"),
    row("_pg_truetypid", ROWS, OID, |v| base(v, "atttypid", "typbasetype", DataType::Int8), "the type of a column, or the base type of its domain"),
    row("_pg_truetypmod", ROWS, I, |v| base(v, "atttypmod", "typtypmod", I), "the modifier of a column, or that of its domain"),
];

/// What a type's modifier means.
#[derive(Clone, Copy)]
enum Family {
    Text,
    Characters,
    Bits,
    /// An integer type with this many bits.
    Integer(i32),
    /// A floating-point type whose mantissa has this many bits.
    Float(i32),
    Numeric,
    Date,
    Time,
    Interval,
    Other,
}

fn family(oid: i64) -> Family {
    let of = u32::try_from(oid).ok().and_then(DataType::from_oid);
    match of.map(|of| of.catalog_name().into_owned()).as_deref() {
        Some("text") => Family::Text,
        Some("bpchar" | "varchar") => Family::Characters,
        Some("bit" | "varbit") => Family::Bits,
        Some("int2") => Family::Integer(16),
        Some("int4") => Family::Integer(32),
        Some("int8") => Family::Integer(64),
        Some("float4") => Family::Float(24),
        Some("float8") => Family::Float(53),
        Some("numeric") => Family::Numeric,
        Some("date") => Family::Date,
        Some("time" | "timetz" | "timestamp" | "timestamptz") => Family::Time,
        Some("interval") => Family::Interval,
        _ => Family::Other,
    }
}

/// `size` gets `None` for a type without a modifier.
fn of_type(values: &[Value], size: fn(Family, Option<i32>) -> Option<i32>) -> Result<Value> {
    arguments!(values, Value::Int8(oid), Value::Int4(modifier) => {
        Ok(size(family(*oid), Some(*modifier).filter(|own| *own != -1)).into())
    })
}

fn length(of: Family, modifier: Option<i32>) -> Option<i32> {
    match of {
        Family::Characters => modifier?.checked_sub(4),
        Family::Bits => modifier,
        _ => None,
    }
}

fn octets(of: Family, modifier: Option<i32>) -> Option<i32> {
    match (of, modifier) {
        (Family::Text | Family::Characters, None) => Some(1 << 30),
        (Family::Characters, _) => length(of, modifier)?.checked_mul(4),
        _ => None,
    }
}

fn precision(of: Family, modifier: Option<i32>) -> Option<i32> {
    match of {
        Family::Integer(bits) | Family::Float(bits) => Some(bits),
        Family::Numeric => Some((modifier?.checked_sub(4)? >> 16) & 0xFFFF),
        _ => None,
    }
}

fn radix(of: Family, _: Option<i32>) -> Option<i32> {
    match of {
        Family::Integer(_) | Family::Float(_) => Some(2),
        Family::Numeric => Some(10),
        _ => None,
    }
}

fn scale(of: Family, modifier: Option<i32>) -> Option<i32> {
    match of {
        Family::Integer(_) => Some(0),
        Family::Numeric => Some(modifier?.checked_sub(4)? & 0xFFFF),
        _ => None,
    }
}

fn time_precision(of: Family, modifier: Option<i32>) -> Option<i32> {
    let given = modifier.filter(|own| *own >= 0);
    match of {
        Family::Date => Some(0),
        Family::Time => given.or(Some(6)),
        Family::Interval => given
            .map(|own| own & 0xFFFF)
            .filter(|own| *own != 0xFFFF)
            .or(Some(6)),
        _ => None,
    }
}

fn interval_type(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, Value::Int8(oid), Value::Int4(modifier) => {
        let name = lookup.format_type(*oid, *modifier);
        let fields = name.strip_prefix("interval ").filter(|_| matches!(family(*oid), Family::Interval));
        Ok(fields.map(str::to_uppercase).into())
    })
}

fn index_position(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, index, Value::Int2(column) => {
        let keys = lookup.rows("pg_index", "indexrelid", index).pop().map(|own| own.text("indkey"));
        let at = keys.and_then(|keys| keys.split(' ').position(|key| key.parse() == Ok(*column)));
        Ok(at.map(|at| at as i32 + 1).into())
    })
}

/// The arguments are a row of `pg_attribute` and the row of `pg_type` for its type.
fn base(values: &[Value], of_column: &str, of_domain: &str, to: DataType) -> Result<Value> {
    let wrong = || {
        let message = "the arguments must be rows of pg_attribute and pg_type";
        Failure::new(SqlState::UndefinedFunction, message)
    };
    let field = |row: &Record, name: &str| row.get(row.position(name).ok_or_else(wrong)?);
    match values {
        [Value::Record(column), Value::Record(of)] => {
            let is_domain = CatalogRow::key(&field(of, "typtype")?) == "d";
            let found = if is_domain {
                field(of, of_domain)
            } else {
                field(column, of_column)
            };
            found?.coerce(&to)
        }
        [_, _] => Err(wrong()),
        _ => Err(wrong_arguments(values)),
    }
}
