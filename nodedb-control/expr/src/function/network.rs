//! Operators and functions of `inet`, `cidr`, `macaddr` and `macaddr8`.

use std::net::Ipv6Addr;

use nodedb_types::datatype::table::macaddr::{self, MACADDR, MACADDR8};
use nodedb_types::datatype::table::network::{Address, CIDR, INET};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Argument, Function, INT4, INT8, TEXT_TYPE, row, wrong_arguments};

const I: Argument = Argument::Is(INET);
const C: Argument = Argument::Is(CIDR);
const M6: Argument = Argument::Is(MACADDR);
const M8: Argument = Argument::Is(MACADDR8);
const B: DataType = DataType::Bool;

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

fn out_of_range() -> Failure {
    Failure::new(SqlState::NumericOutOfRange, "result is out of range")
}

fn one<T: Into<Value>>(values: &[Value], f: impl Fn(Address) -> T) -> Result<Value> {
    Ok(f(Address::of(&values[0])?).into())
}

fn two(values: &[Value], f: impl Fn(Address, Address) -> bool) -> Result<Value> {
    Ok(f(Address::of(&values[0])?, Address::of(&values[1])?).into())
}

/// Two addresses of one family. `action` is named in the error for others.
fn pair(values: &[Value], action: &str) -> Result<(Address, Address)> {
    match (Address::of(&values[0])?, Address::of(&values[1])?) {
        (a, b) if a.width == b.width => Ok((a, b)),
        _ => Err(invalid(format!(
            "cannot {action} inet values of different sizes"
        ))),
    }
}

fn all_ones(own: Address) -> u128 {
    Address { prefix: 0, ..own }.host_mask()
}

/// A single host of the same family.
fn host(own: Address, bits: u128) -> Value {
    Address {
        bits: bits & all_ones(own),
        prefix: own.width,
        ..own
    }
    .into_inet()
}

/// Whether a network contains another or equals it.
fn contains(a: Address, b: Address) -> bool {
    a.width == b.width && a.prefix <= b.prefix && (a.bits ^ b.bits) & !a.host_mask() == 0
}

fn bitwise(values: &[Value], name: &str, combine: fn(u128, u128) -> u128) -> Result<Value> {
    let (a, b) = pair(values, name)?;
    Ok(Address {
        bits: combine(a.bits, b.bits),
        prefix: a.prefix.max(b.prefix),
        ..a
    }
    .into_inet())
}

fn moved(address: &Value, distance: &Value, sign: i128) -> Result<Value> {
    let (own, Value::Int8(distance)) = (Address::of(address)?, distance) else {
        return Err(wrong_arguments(std::slice::from_ref(distance)));
    };
    let bits = own.bits.checked_add_signed(sign * i128::from(*distance));
    let bits = bits
        .filter(|bits| *bits <= all_ones(own))
        .ok_or_else(out_of_range)?;
    Ok(Address { bits, ..own }.into_inet())
}

fn distance(values: &[Value]) -> Result<Value> {
    let (a, b) = pair(values, "subtract")?;
    let distance = i64::try_from(a.bits.wrapping_sub(b.bits) as i128);
    distance.map(Value::Int8).map_err(|_| out_of_range())
}

fn with_prefix(values: &[Value]) -> Result<Address> {
    let own = Address::of(&values[0])?;
    let prefix = match values[1] {
        Value::Int4(-1) => own.width,
        Value::Int4(length) if (0..=own.width.into()).contains(&length) => length as u8,
        Value::Int4(length) => return Err(invalid(format!("invalid mask length: {length}"))),
        _ => return Err(wrong_arguments(values)),
    };
    Ok(Address { prefix, ..own })
}

fn merged(values: &[Value]) -> Result<Value> {
    let (a, b) = pair(values, "merge")?;
    let common = (a.bits ^ b.bits).leading_zeros() as u8 - (128 - a.width);
    Ok(Address {
        prefix: common.min(a.prefix).min(b.prefix),
        ..a
    }
    .into_cidr())
}

/// A network without the parts of its address that lie behind the prefix.
fn abbreviated(own: Address) -> String {
    let shown = match (own.width, own.prefix.div_ceil(16)) {
        (32, _) => {
            let octets = own
                .octets()
                .into_iter()
                .take(own.prefix.div_ceil(8).max(1).into());
            octets
                .map(|octet| octet.to_string())
                .collect::<Vec<_>>()
                .join(".")
        }
        (_, 0 | 8) => own.host(),
        (_, count) => {
            let words = &Ipv6Addr::from(own.bits).segments()[..count.max(2).into()];
            let zeros = |at: usize| words[at..].iter().take_while(|word| **word == 0).count();
            let start = (0..words.len())
                .rev()
                .max_by_key(|at| zeros(*at))
                .unwrap_or(0);
            let joined = |words: &[u16]| {
                words
                    .iter()
                    .map(|word| format!("{word:x}"))
                    .collect::<Vec<_>>()
                    .join(":")
            };
            match zeros(start) {
                0 => joined(words),
                run => format!(
                    "{}::{}",
                    joined(&words[..start]),
                    joined(&words[start + run..])
                ),
            }
        }
    };
    format!("{shown}/{}", own.prefix)
}

/// A MAC address with what `change` makes of each byte and its position.
fn each_byte(values: &[Value], change: fn(u8, usize) -> u8) -> Result<Value> {
    let bytes = macaddr::bytes(&values[0])?.iter().zip(0..);
    Ok(macaddr::value(
        bytes.map(|(byte, at)| change(*byte, at)).collect(),
    ))
}

fn both_bytes(values: &[Value], combine: fn(u8, u8) -> u8) -> Result<Value> {
    let pairs = macaddr::bytes(&values[0])?
        .iter()
        .zip(macaddr::bytes(&values[1])?);
    Ok(macaddr::value(
        pairs.map(|(a, b)| combine(*a, *b)).collect(),
    ))
}

fn manufacturer(byte: u8, at: usize) -> u8 {
    if at < 3 { byte } else { 0 }
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("<<", &[I, I], B, |v| two(v, |a, b| contains(b, a) && a.prefix > b.prefix), "is strictly contained by a network"),
    row("<<=", &[I, I], B, |v| two(v, |a, b| contains(b, a)), "is contained by a network or equals it"),
    row(">>", &[I, I], B, |v| two(v, |a, b| contains(a, b) && a.prefix < b.prefix), "strictly contains a network"),
    row(">>=", &[I, I], B, |v| two(v, contains), "contains a network or equals it"),
    row("&&", &[I, I], B, |v| two(v, |a, b| contains(a, b) || contains(b, a)), "one network contains the other"),
    row("~", &[I], INET, |v| one(v, |a| Address { bits: a.bits ^ all_ones(a), ..a }.into_inet()), "bitwise NOT"),
    row("&", &[I, I], INET, |v| bitwise(v, "AND", |a, b| a & b), "bitwise AND"),
    row("|", &[I, I], INET, |v| bitwise(v, "OR", |a, b| a | b), "bitwise OR"),
    row("+", &[I, INT8], INET, |v| moved(&v[0], &v[1], 1), "a later address"),
    row("+", &[INT8, I], INET, |v| moved(&v[1], &v[0], 1), "a later address"),
    row("-", &[I, INT8], INET, |v| moved(&v[0], &v[1], -1), "an earlier address"),
    row("-", &[I, I], DataType::Int8, distance, "the distance of two addresses"),
    row("abbrev", &[I], TEXT_TYPE, |v| one(v, Address::abbreviated), "the short text form"),
    row("abbrev", &[C], TEXT_TYPE, |v| one(v, abbreviated), "the short text form"),
    row("broadcast", &[I], INET, |v| one(v, |a| Address { bits: a.bits | a.host_mask(), ..a }.into_inet()), "the broadcast address of its network"),
    row("family", &[I], DataType::Int4, |v| one(v, |a| i32::from(a.family())), "4 or 6"),
    row("host", &[I], TEXT_TYPE, |v| one(v, Address::host), "the address without the prefix length"),
    row("hostmask", &[I], INET, |v| one(v, |a| host(a, a.host_mask())), "the mask of the host bits"),
    row("netmask", &[I], INET, |v| one(v, |a| host(a, !a.host_mask())), "the mask of the network bits"),
    row("network", &[I], CIDR, |v| one(v, Address::into_cidr), "its network"),
    row("masklen", &[I], DataType::Int4, |v| one(v, |a| i32::from(a.prefix)), "the prefix length"),
    row("set_masklen", &[I, INT4], INET, |v| with_prefix(v).map(Address::into_inet), "with another prefix length"),
    row("set_masklen", &[C, INT4], CIDR, |v| with_prefix(v).map(Address::into_cidr), "with another prefix length"),
    row("inet_merge", &[I, I], CIDR, merged, "the smallest network that contains both"),
    row("inet_same_family", &[I, I], B, |v| two(v, |a, b| a.width == b.width), "whether both are IPv4 or both IPv6"),
    row("trunc", &[M6], MACADDR, |v| each_byte(v, manufacturer), "its first three bytes, then zeros"),
    row("trunc", &[M8], MACADDR8, |v| each_byte(v, manufacturer), "its first three bytes, then zeros"),
    row("macaddr8_set7bit", &[M8], MACADDR8, |v| each_byte(v, |byte, at| byte | u8::from(at == 0) << 1), "the modified EUI-64, for an IPv6 address"),
    row("~", &[M6], MACADDR, |v| each_byte(v, |byte, _| !byte), "bitwise NOT"),
    row("~", &[M8], MACADDR8, |v| each_byte(v, |byte, _| !byte), "bitwise NOT"),
    row("&", &[M6, M6], MACADDR, |v| both_bytes(v, |a, b| a & b), "bitwise AND"),
    row("&", &[M8, M8], MACADDR8, |v| both_bytes(v, |a, b| a & b), "bitwise AND"),
    row("|", &[M6, M6], MACADDR, |v| both_bytes(v, |a, b| a | b), "bitwise OR"),
    row("|", &[M8, M8], MACADDR8, |v| both_bytes(v, |a, b| a | b), "bitwise OR"),
];
