//! PostgreSQL's hashes of values, by which clients choose the numbers of advisory locks.
//!
//! It is Bob Jenkins' `lookup3` over three words of 32 bits: blocks of 12 bytes are added and mixed in.

use nodedb_types::datatype::table::counter::PG_LSN;
use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::datatype::table::macaddr::{MACADDR, MACADDR8};
use nodedb_types::datatype::table::network::INET;
use nodedb_types::datatype::table::string::ACLITEM;
use nodedb_types::datatype::table::time::TIME;
use nodedb_types::{DataType, Result, Value};

use super::convert::send;
use super::record::internal;
use super::{Argument, Function, INT8, TEXT, arguments, row, wrong_arguments};

/// Added to the length at the beginning.
const START: u32 = 0x9e37_79b9_u32.wrapping_add(3_923_095);
const MIX: [u32; 6] = [4, 6, 8, 16, 19, 4];
const FINISH: [u32; 7] = [14, 11, 25, 16, 4, 14, 24];

fn mix([mut a, mut b, mut c]: [u32; 3]) -> [u32; 3] {
    for bits in MIX {
        a = a.wrapping_sub(c) ^ c.rotate_left(bits);
        c = c.wrapping_add(b);
        (a, b, c) = (b, c, a);
    }
    [a, b, c]
}

fn add(words: [u32; 3], block: &[u8; 12]) -> [u32; 3] {
    let word = |at: usize| {
        let bytes = [block[at], block[at + 1], block[at + 2], block[at + 3]];
        u32::from_le_bytes(bytes)
    };
    let [a, b, c] = words;
    [
        a.wrapping_add(word(0)),
        b.wrapping_add(word(4)),
        c.wrapping_add(word(8)),
    ]
}

fn hash(bytes: &[u8], seed: u64) -> u64 {
    let start = START.wrapping_add(bytes.len() as u32);
    let mut words = [start; 3];
    if seed != 0 {
        let [a, b, c] = words;
        words = mix([
            a.wrapping_add((seed >> 32) as u32),
            b.wrapping_add(seed as u32),
            c,
        ]);
    }
    let (blocks, rest) = bytes.as_chunks::<12>();
    for block in blocks {
        words = mix(add(words, block));
    }
    let mut last = [0; 12];
    for (at, byte) in rest.iter().enumerate() {
        // The lowest byte of the third word is left out.
        last[at + usize::from(at >= 8)] = *byte;
    }
    let [mut a, mut b, mut c] = add(words, &last);
    for bits in FINISH {
        c = (c ^ b).wrapping_sub(b.rotate_left(bits));
        (a, b, c) = (b, c, a);
    }
    (u64::from(a) << 32) | u64::from(b)
}

fn short(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Text(text) => Ok(Value::Int4(hash(text.as_bytes(), 0) as i32)))
}

fn long(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Text(text), Value::Int8(seed) => {
        Ok(Value::Int8(hash(text.as_bytes(), *seed as u64) as i64))
    })
}

/// `hashint4`, `hashint4extended` and their like. A second argument is the seed of a hash of 64 bits.
pub static HASH: Function = internal("hash", &[Argument::Any], |values, _| match values {
    [value] => Ok(Value::Int4(of_value(value, 0)? as i32)),
    [value, Value::Int8(seed)] => Ok(Value::Int8(of_value(value, *seed as u64)? as i64)),
    other => Err(wrong_arguments(other)),
})
.variadic();

/// Whether [`HASH`] takes a type.
pub fn is_hashed(of: DataType) -> bool {
    use DataType::{Float4, Float8, Int2, Int4, Int8, Interval, Timestamp, Uuid};
    matches!(of, Int2 | Int4 | Int8 | Float4 | Float8 | Interval)
        || matches!(of, Timestamp | Uuid | OID | PG_LSN | TIME)
        || matches!(of, INET | MACADDR | MACADDR8)
        || of.is_string() && of != ACLITEM
}

/// Equal numbers have the same hash, whatever their widths are.
fn of_value(value: &Value, seed: u64) -> Result<u64> {
    let integer = |number: i64| {
        let high = (number >> 32) as i32;
        let folded = number as i32 ^ if number < 0 { !high } else { high };
        hash(&folded.to_le_bytes(), seed)
    };
    let float = |number: f64| match number {
        0.0 => seed,
        _ if number.is_nan() => hash(&f64::NAN.to_le_bytes(), seed),
        _ => hash(&number.to_le_bytes(), seed),
    };
    let Value::Bytea(bytes) = send(std::slice::from_ref(value))? else {
        unreachable!("a binary form is a bytea");
    };
    let number = || {
        bytes
            .iter()
            .fold(0, |all, byte| all << 8 | i64::from(*byte))
    };
    Ok(match (value, value.data_type_hint()) {
        (Value::Int2(own), _) => integer((*own).into()),
        (Value::Float4(own), _) => float((*own).into()),
        (Value::Float8(own), _) => float(*own),
        (Value::Interval(own), _) => integer(own.span() as i64),
        // The binary form also says whether it is a `cidr`, and how long it is.
        (_, Some(INET)) => hash(&[&bytes[..2], &bytes[4..]].concat(), seed),
        (Value::Text(_) | Value::Uuid(_), _) | (_, Some(MACADDR | MACADDR8)) => hash(&bytes, seed),
        _ => integer(number()),
    })
}

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "hashtext",
        &[TEXT],
        DataType::Int4,
        short,
        "a hash of a text, such as for an advisory lock",
    ),
    row(
        "hashtextextended",
        &[TEXT, INT8],
        DataType::Int8,
        long,
        "a hash of a text and a seed",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_those_of_postgresql() {
        for (text, short, long, seeded) in [
            (
                "",
                -1_477_818_771,
                -6_939_563_903_564_495_251,
                -6_933_184_330_335_459_719,
            ),
            (
                "abcd",
                -393_934_804,
                -1_038_429_303_365_892_052,
                -111_305_401_327_889_645,
            ),
            (
                "hello wor",
                1_525_555_454,
                -106_713_554_774_777_602,
                -3_203_769_377_659_945_620,
            ),
            (
                "hello world!",
                1_400_155_871,
                -2_866_487_628_948_787_489,
                8_533_506_200_285_677_034,
            ),
            (
                "äöü many words of text in here",
                -841_937_839,
                -1_468_234_918_871_888_815,
                -3_875_653_042_248_790_312,
            ),
        ] {
            let bytes = text.as_bytes();
            assert_eq!(hash(bytes, 0) as i32, short, "{text}");
            assert_eq!(hash(bytes, 0) as i64, long, "{text}");
            assert_eq!(hash(bytes, 12_345_678_901) as i64, seeded, "{text}");
        }
    }
}
