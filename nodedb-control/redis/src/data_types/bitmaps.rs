//! Commands that treat a string as an array of bits. Bit 0 is the highest bit of the first byte.

use std::ops::Range;

use bytes::Bytes;
use nodedb_types::budget;

use crate::connection::Client;
use crate::data_types::strings::{OFFSET_MAX, grow};
use crate::keys::{Answer, Entry, Keys, Kind, fail};
use crate::reply::Reply;
use crate::together::{ask, ask_all};
use crate::words::{Call, exact_integer, integer, is, syntax};

/// The bits of `value` that the words `start [end [BYTE|BIT]]` select.
fn selected(value: &[u8], words: &[Bytes]) -> Answer<Range<usize>> {
    let bound = |at: usize, default: i64| words.get(at).map_or(Ok(default), |word| integer(word));
    let (start, end) = (bound(0, 0)?, bound(1, -1)?);
    let unit: i64 = match words.get(2) {
        Some(word) if is(word, "bit") => 1,
        Some(word) if !is(word, "byte") => return syntax(),
        _ => 8,
    };
    let length = value.len() as i64 * 8 / unit;
    let from_end = |at: i64| {
        if at < 0 {
            at.saturating_add(length).max(0)
        } else {
            at
        }
    };
    let (start, end) = (from_end(start), from_end(end).min(length - 1));
    Ok(if start <= end {
        (start * unit) as usize..((end + 1) * unit) as usize
    } else {
        0..0
    })
}

/// The bytes that hold `bits`, each with its position and the mask of its bits that are in the range.
fn masked(value: &[u8], bits: Range<usize>) -> impl Iterator<Item = (usize, u8, u8)> {
    (bits.start / 8..bits.end.div_ceil(8)).map(move |at| {
        let (before, behind) = (
            bits.start.saturating_sub(at * 8),
            (at * 8 + 8).saturating_sub(bits.end),
        );
        (at, value[at], (u8::MAX >> before) & (u8::MAX << behind))
    })
}

/// Implements `BITCOUNT`.
pub fn count(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let Some(entry) = keys.of_kind(call.word(1), Kind::String)? else {
        return Ok(Reply::Integer(0));
    };
    match call.len() {
        2 => {}
        4 | 5 if call.integer(2)? < 0 && call.integer(2)? > call.integer(3)? => {
            return Ok(Reply::Integer(0));
        }
        4 | 5 => {}
        _ => return syntax(),
    }
    let bytes = masked(&entry.value, selected(&entry.value, call.rest(2))?);
    Ok(Reply::Integer(
        bytes
            .map(|(_, byte, mask)| i64::from((byte & mask).count_ones()))
            .sum(),
    ))
}

/// Implements `BITPOS`.
pub fn position(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let wanted @ (0 | 1) = call.integer(2)? else {
        return fail("ERR The bit argument must be 1 or 0.");
    };
    let Some(entry) = keys.of_kind(call.word(1), Kind::String)? else {
        return Ok(Reply::Integer(-wanted));
    };
    if call.len() > 6 {
        return syntax();
    }
    let bits = selected(&entry.value, call.rest(3))?;
    let found = masked(&entry.value, bits.clone()).find_map(|(at, byte, mask)| {
        let fitting = mask & if wanted == 1 { byte } else { !byte };
        (fitting != 0).then(|| at * 8 + fitting.leading_zeros() as usize)
    });
    // Without an end, the string continues with zeros.
    let behind = (wanted == 0 && call.len() < 5 && !bits.is_empty()).then_some(bits.end);
    Ok(Reply::Integer(found.or(behind).map_or(-1, |at| at as i64)))
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

/// One operation of `BITFIELD`.
struct Field {
    action: Action,
    is_signed: bool,
    bits: Range<usize>,
    overflow: Overflow,
}

fn fields(mut rest: &[Bytes]) -> Answer<Vec<Field>> {
    let (mut all, mut overflow) = (Vec::new(), Overflow::Wrap);
    while let Some((word, behind)) = rest.split_first() {
        let name = word.to_ascii_lowercase();
        let (kind, offset, value) = match (&name[..], behind) {
            (b"overflow", [mode, ..]) => {
                overflow = match &mode.to_ascii_lowercase()[..] {
                    b"wrap" => Overflow::Wrap,
                    b"sat" => Overflow::Saturate,
                    b"fail" => Overflow::Fail,
                    _ => return fail("ERR Invalid OVERFLOW type specified"),
                };
                rest = &behind[1..];
                continue;
            }
            (b"get", [kind, offset, ..]) => (kind, offset, None),
            (b"set" | b"incrby", [kind, offset, value, ..]) => (kind, offset, Some(value)),
            _ => return syntax(),
        };
        rest = &behind[2 + usize::from(value.is_some())..];
        let (is_signed, width) = match (kind.first(), kind.get(1..).and_then(exact_integer)) {
            (Some(b'i'), Some(width @ 1..=64)) => (true, width),
            (Some(b'u'), Some(width @ 1..=63)) => (false, width),
            _ => {
                return fail(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                );
            }
        };
        let start = match offset.strip_prefix(b"#") {
            Some(number) => exact_integer(number).and_then(|number| number.checked_mul(width)),
            None => exact_integer(offset),
        };
        let Some(start) = start.filter(|start| (0..OFFSET_MAX * 8).contains(start)) else {
            return fail("ERR bit offset is not an integer or out of range");
        };
        let action = match value.map(|value| integer(value)).transpose()? {
            None => Action::Get,
            Some(value) if name == b"set" => Action::Set(value),
            Some(value) => Action::Add(value),
        };
        let bits = start as usize..(start + width) as usize;
        all.push(Field {
            action,
            is_signed,
            bits,
            overflow,
        });
    }
    Ok(all)
}

fn written_bytes(fields: &[Field]) -> Option<i64> {
    let writes = fields.iter().filter(|field| field.action != Action::Get);
    writes.map(|field| field.bits.end.div_ceil(8) as i64).max()
}

/// Returns the length up to which a `BITFIELD` request fills its string.
pub fn filled_bytes(call: &Call) -> i64 {
    let fields = fields(call.rest(2)).unwrap_or_default();
    written_bytes(&fields).unwrap_or(0)
}

impl Field {
    /// Runs the operation. Returns `None` if it overflows and must fail.
    fn apply(&self, value: &mut [u8]) -> Option<i64> {
        let span = 1_i128 << self.bits.len();
        let least = if self.is_signed { -span / 2 } else { 0 };
        let wrapped = |number: i128| (number - least).rem_euclid(span) + least;
        let bit = |at: usize| value.get(at / 8).map_or(0, |byte| byte >> (7 - at % 8) & 1);
        let old = wrapped(
            self.bits
                .clone()
                .fold(0, |bits, at| bits << 1 | i128::from(bit(at))),
        );
        let exact = match self.action {
            Action::Get => return Some(old as i64),
            Action::Set(new) if self.is_signed => i128::from(new),
            Action::Set(new) => i128::from(new as u64),
            Action::Add(by) => old + i128::from(by),
        };
        let new = match self.overflow {
            Overflow::Wrap => wrapped(exact),
            Overflow::Saturate => exact.clamp(least, least + span - 1),
            Overflow::Fail => Some(exact).filter(|exact| wrapped(*exact) == *exact)?,
        };
        for (shift, at) in self.bits.clone().rev().enumerate() {
            let mask = 0x80_u8 >> (at % 8);
            value[at / 8] = value[at / 8] & !mask | if new >> shift & 1 == 1 { mask } else { 0 };
        }
        Some(if matches!(self.action, Action::Set(_)) {
            old
        } else {
            new
        } as i64)
    }
}

/// Implements `BITFIELD` and `BITFIELD_RO`.
pub fn field(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let fields = fields(call.rest(2))?;
    let written = written_bytes(&fields);
    if written.is_some() && call.is(0, "bitfield_ro") {
        return fail("ERR BITFIELD_RO only supports the GET subcommand");
    }
    let found = keys.of_kind(call.word(1), Kind::String)?;
    let mut entry = found.unwrap_or_else(|| Entry::string(Vec::new()));
    grow(&mut entry.value, written.unwrap_or(0))?;
    let results = budget::ticking(&fields).map(|field| field.apply(&mut entry.value));
    let results = results
        .map(|result| result.map_or(Reply::Null, Reply::Integer))
        .collect();
    if written.is_some() {
        keys.save(call.word(1), &entry)?;
    }
    Ok(Reply::Array(results))
}

/// Implements `BITOP`.
pub async fn combine(client: &mut Client, words: &[Bytes]) -> Answer {
    let operation: fn(u8, u8) -> u8 = match &words[1].to_ascii_lowercase()[..] {
        b"and" => |a, b| a & b,
        b"or" => |a, b| a | b,
        b"xor" => |a, b| a ^ b,
        b"not" if words.len() == 4 => |a, _| !a,
        b"not" => return fail("ERR BITOP NOT must be called with a single source key."),
        _ => return syntax(),
    };
    let mut inputs = Vec::new();
    for key in &words[3..] {
        inputs.push(
            ask_all(client, "get", key, [])
                .await?
                .pop()
                .unwrap_or_default(),
        );
    }
    if is(&words[1], "not") {
        inputs.push(Bytes::new());
    }
    let combine = move || {
        let length = inputs.iter().map(Bytes::len).max().unwrap_or(0);
        budget::reserve(length);
        let mut result = inputs[0].to_vec();
        result.resize(length, 0);
        for input in &inputs[1..] {
            budget::scan(length);
            let padded = input.iter().copied().chain(std::iter::repeat(0));
            result
                .iter_mut()
                .zip(padded)
                .for_each(|(a, b)| *a = operation(*a, b));
        }
        Ok(result)
    };
    let result = client.compute(combine).await?;
    let length = result.len() as i64;
    match length {
        0 => ask(client, "del", &words[2], []).await?,
        _ => ask(client, "set", &words[2], [Bytes::from(result)]).await?,
    };
    Ok(Reply::Integer(length))
}
