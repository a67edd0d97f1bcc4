//! PostgreSQL's binary forms of ranges and multiranges.
//!
//! A range is a byte of flags and then each bound that it has, with its length in front. A multirange is the number of its
//! ranges and then each of them, with its length in front. Lengths and counts are big-endian and have four bytes.

use super::super::bad_binary;
use super::{Bound, Kind, Range, merged};
use crate::budget;
use crate::datetime::{DATE_MAX, DATE_MIN, DAY_US, check_timestamp, is_finite, is_finite_date};
use crate::failure::Result;
use crate::numeric::Numeric;
use crate::value::{DataType, Value};

const EMPTY: u8 = 1;
const LOWER_INCLUSIVE: u8 = 2;
const UPPER_INCLUSIVE: u8 = 4;
const NO_LOWER: u8 = 8;
const NO_UPPER: u8 = 16;

/// 2000-01-01, from which the binary forms count.
const EPOCH_DAYS: i32 = 10_957;
const EPOCH_US: i64 = EPOCH_DAYS as i64 * DAY_US;

fn count(rest: &mut &[u8]) -> Option<usize> {
    Some(u32::from_be_bytes(rest.split_off(..4)?.try_into().ok()?) as usize)
}

fn counted<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = count(rest)?;
    rest.split_off(..length)
}

fn put_counted(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend((bytes.len() as u32).to_be_bytes());
    out.extend(bytes);
}

pub(super) fn receive(mut rest: &[u8], kind: Kind, of: DataType) -> Result<Vec<Range>> {
    if of == kind.range {
        return Ok(receive_range(rest, kind)?.into_iter().collect());
    }
    let bad = || bad_binary(&of.name());
    let mut all = Vec::new();
    for _ in budget::ticking(0..count(&mut rest).ok_or_else(bad)?) {
        all.extend(receive_range(counted(&mut rest).ok_or_else(bad)?, kind)?);
    }
    rest.is_empty().then(|| merged(all)).ok_or_else(bad)
}

fn receive_range(mut rest: &[u8], kind: Kind) -> Result<Option<Range>> {
    let bad = || bad_binary(&kind.range.name());
    let flags = *rest.split_off_first().ok_or_else(bad)?;
    let mut value = |absent: u8| match flags & (absent | EMPTY) {
        0 => counted(&mut rest)
            .and_then(|bytes| receive_value(bytes, kind.subtype))
            .ok_or_else(bad),
        _ => Ok(Value::Null),
    };
    let lower = Bound::lower(value(NO_LOWER)?, flags & LOWER_INCLUSIVE != 0)?;
    let upper = Bound::upper(value(NO_UPPER)?, flags & UPPER_INCLUSIVE != 0)?;
    match (rest, flags & EMPTY) {
        ([], 0) => Range::new(lower, upper),
        ([], _) => Ok(None),
        _ => Err(bad()),
    }
}

fn receive_value(bytes: &[u8], subtype: DataType) -> Option<Value> {
    let int4 = || bytes.try_into().ok().map(i32::from_be_bytes);
    let int8 = || bytes.try_into().ok().map(i64::from_be_bytes);
    let timestamp = || match int8()? {
        micros if is_finite(micros) => check_timestamp(micros.checked_add(EPOCH_US)?).ok(),
        infinite => Some(infinite),
    };
    Some(match subtype {
        DataType::Int4 => Value::Int4(int4()?),
        DataType::Int8 => Value::Int8(int8()?),
        DataType::Date => Value::Date(match int4()? {
            days if is_finite_date(days) => days
                .checked_add(EPOCH_DAYS)
                .filter(|days| (DATE_MIN..=DATE_MAX).contains(days))?,
            infinite => infinite,
        }),
        DataType::Timestamp => Value::Timestamp(timestamp()?),
        DataType::TimestampTz => Value::TimestampTz(timestamp()?),
        _ => Value::Numeric(Numeric::receive(bytes).ok()?),
    })
}

pub(super) fn send(all: &[Range], is_multirange: bool) -> Vec<u8> {
    if !is_multirange {
        return all.first().map_or(vec![EMPTY], send_range);
    }
    let mut out = (all.len() as u32).to_be_bytes().to_vec();
    all.iter()
        .for_each(|range| put_counted(&send_range(range), &mut out));
    out
}

fn send_range(range: &Range) -> Vec<u8> {
    let mut out = vec![0];
    for (bound, inclusive, absent) in [
        (&range.lower, LOWER_INCLUSIVE, NO_LOWER),
        (&range.upper, UPPER_INCLUSIVE, NO_UPPER),
    ] {
        out[0] |= inclusive * u8::from(bound.is_inclusive());
        match bound.value {
            Value::Date(days) if is_finite_date(days) => {
                put_counted(&days.wrapping_sub(EPOCH_DAYS).to_be_bytes(), &mut out)
            }
            Value::Timestamp(us) | Value::TimestampTz(us) if is_finite(us) => {
                put_counted(&us.wrapping_sub(EPOCH_US).to_be_bytes(), &mut out)
            }
            Value::Int4(n) | Value::Date(n) => put_counted(&n.to_be_bytes(), &mut out),
            Value::Int8(n) | Value::Timestamp(n) | Value::TimestampTz(n) => {
                put_counted(&n.to_be_bytes(), &mut out)
            }
            Value::Numeric(ref number) => put_counted(&number.send(), &mut out),
            _ => out[0] |= absent,
        }
    }
    out
}
