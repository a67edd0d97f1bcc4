//! `macaddr` and `macaddr8`: MAC addresses of six and of eight bytes, stored as those bytes.

use super::{TypeDefinition, array, bad_binary};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

const SHORT: LogicalType = LogicalType::of_bytes(829);
const LONG: LogicalType = LogicalType::of_bytes(774);

pub const MACADDR: DataType = DataType::Logical(SHORT);
pub const MACADDR8: DataType = DataType::Logical(LONG);

/// What an address of six bytes gets in its middle to become one of eight.
const FILLER: [u8; 2] = [0xff, 0xfe];

pub(super) static MACADDR_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a MAC address of six bytes",
    array: array(1040, "macaddr[]", "_macaddr"),
    length: 6,
    methods: Some(&Methods {
        input: |text| datum(parse_short(text.trim()), "macaddr", text),
        output,
        receive: |bytes| match bytes.len() {
            6 => Ok(Datum::Bytes(bytes.into())),
            _ => Err(bad_binary("macaddr")),
        },
        send: |datum| datum.bytes().to_vec(),
        casts: &[
            Cast {
                from: MACADDR,
                to: MACADDR8,
                is_implicit: true,
                convert: |short| Ok(value(widened(bytes(short)?).unwrap_or_default())),
            },
            Cast {
                from: MACADDR8,
                to: MACADDR,
                is_implicit: true,
                convert: narrowed,
            },
        ],
    }),
    ..TypeDefinition::new(MACADDR, SHORT.oid, "macaddr")
};

pub(super) static MACADDR8_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a MAC address of eight bytes (EUI-64)",
    array: array(775, "macaddr8[]", "_macaddr8"),
    length: 8,
    methods: Some(&Methods {
        input: |text| datum(parse_long(text.trim()), "macaddr8", text),
        output,
        receive: |bytes| {
            Ok(Datum::Bytes(
                widened(bytes).ok_or_else(|| bad_binary("macaddr8"))?.into(),
            ))
        },
        send: |datum| datum.bytes().to_vec(),
        casts: &[],
    }),
    ..TypeDefinition::new(MACADDR8, LONG.oid, "macaddr8")
};

/// Creates a `macaddr` value from six bytes, or a `macaddr8` value from eight.
pub fn value(bytes: Vec<u8>) -> Value {
    let of = if bytes.len() == 6 { SHORT } else { LONG };
    of.value(Datum::Bytes(bytes.into()))
}

/// Returns the bytes of a `macaddr` or `macaddr8` value. Fails with XX000 for a value of another type.
pub fn bytes(address: &Value) -> Result<&[u8]> {
    match address {
        Value::Logical(own) if matches!(own.data_type(), MACADDR | MACADDR8) => {
            Ok(own.datum().bytes())
        }
        other => Err(Cast::wrong_value(other)),
    }
}

fn widened(bytes: &[u8]) -> Option<Vec<u8>> {
    match bytes.len() {
        6 => Some([&bytes[..3], &FILLER, &bytes[3..]].concat()),
        8 => Some(bytes.to_vec()),
        _ => None,
    }
}

fn narrowed(long: &Value) -> Result<Value> {
    match bytes(long)? {
        [a, b, c, 0xff, 0xfe, d, e, f] => Ok(value(vec![*a, *b, *c, *d, *e, *f])),
        _ => Err(Failure::new(
            SqlState::NumericOutOfRange,
            "macaddr8 data out of range to convert to macaddr",
        )
        .with_hint("Only addresses whose fourth and fifth bytes are FF and FE can be converted.")),
    }
}

fn datum(bytes: Option<Vec<u8>>, name: &str, text: &str) -> Result<Datum> {
    bytes
        .map(|bytes| Datum::Bytes(bytes.into()))
        .ok_or_else(|| {
            let message = format!("invalid input syntax for type {name}: \"{text}\"");
            Failure::new(SqlState::InvalidTextRepresentation, message)
        })
}

fn output(datum: Datum<&str, &[u8]>, out: &mut String) {
    let pairs: Vec<String> = datum.bytes().iter().map(|b| format!("{b:02x}")).collect();
    out.push_str(&pairs.join(":"));
}

/// The groups of digits and their separator. All separators must be the same.
fn groups(text: &str) -> (Vec<&str>, char) {
    let separator = text.chars().find(|c| ":-.".contains(*c)).unwrap_or(':');
    (text.splitn(9, separator).collect(), separator)
}

fn parse_short(text: &str) -> Option<Vec<u8>> {
    let (groups, separator) = groups(text);
    let digits: String = match (groups.len(), separator) {
        (6, ':' | '-') if groups.iter().all(|g| matches!(g.len(), 1 | 2)) => {
            groups.iter().map(|group| format!("{group:0>2}")).collect()
        }
        (count @ 1, _) | (count @ 2, ':' | '-') | (count @ 3, '.' | '-')
            if groups.iter().all(|group| group.len() * count == 12) =>
        {
            groups.concat()
        }
        _ => return None,
    };
    hex::decode(digits).ok()
}

fn parse_long(text: &str) -> Option<Vec<u8>> {
    let (groups, _) = groups(text);
    let has_pairs = groups
        .iter()
        .all(|g| !g.is_empty() && g.len().is_multiple_of(2));
    widened(&hex::decode(groups.concat()).ok().filter(|_| has_pairs)?)
}
