//! Commands on strings.

use crate::keys::{Answer, Entry, Keys, Kind, fail, wrong_type};
use crate::reply::{OK, Reply, put_integer, shown};
use crate::words::{Call, float, integer, is, syntax};

/// Bits and bytes beyond this are in no value: a value fits a row.
pub const OFFSET_MAX: i64 = 512 << 20;

/// What `SET` says about expiry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Expiry {
    Keep,
    /// Microseconds since 1970.
    At(i64),
}

/// Parses the expiry time in a Redis command's argument at position `at`. Returns microseconds since 1970. `unit` is the
/// argument's unit in milliseconds, such as 1000 for seconds. If `now_ms` is given, the argument is relative to that time.
pub fn moment(call: &Call, at: usize, unit: i64, now_ms: Option<i64>) -> Answer<i64> {
    let given = integer(call.word(at))?;
    let ms = given.checked_mul(unit);
    let ms = ms.and_then(|ms| ms.checked_add(now_ms.unwrap_or(0)));
    match ms.and_then(|ms| ms.checked_mul(1000)) {
        Some(us) => Ok(us),
        None => invalid_expiry(call),
    }
}

fn invalid_expiry<T>(call: &Call) -> Answer<T> {
    let name = String::from_utf8_lossy(call.word(0)).to_lowercase();
    let text = format!("ERR invalid expire time in '{name}' command");
    Err(crate::keys::Halt::Error(Reply::error(text)))
}

/// Reads `EX`, `PX`, `EXAT` or `PXAT` with its value; `None` for another word.
fn expiry_option(call: &Call, at: usize, now_ms: i64) -> Answer<Option<i64>> {
    let (unit, now) = match call.word(at) {
        word if is(word, "ex") => (1000, Some(now_ms)),
        word if is(word, "px") => (1, Some(now_ms)),
        word if is(word, "exat") => (1000, None),
        word if is(word, "pxat") => (1, None),
        _ => return Ok(None),
    };
    if at + 1 >= call.len() {
        return syntax();
    }
    if integer(call.word(at + 1))? <= 0 {
        return invalid_expiry(call);
    }
    moment(call, at + 1, unit, now).map(Some)
}

fn value_of(entry: Option<&Entry>) -> Reply {
    entry.map_or(Reply::Null, |entry| Reply::Bulk(entry.value.clone()))
}

pub fn get(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let found = keys.of_kind(call.word(1), Kind::String)?;
    Ok(found.map_or(Reply::Null, |entry| Reply::Bulk(entry.value)))
}

/// Runs `MGET` for one key. The reply is null if the key does not hold a string.
pub fn get_if_string(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let found = keys.find(call.word(1))?;
    let found = found.filter(|entry| entry.kind == Kind::String);
    Ok(value_of(found.as_ref()))
}

pub fn set(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let (mut expiry, mut only_if, mut gets) = (None, None, false);
    let now_ms = keys.now_ms();
    let mut at = 3;
    while at < call.len() {
        let word = call.word(at);
        if is(word, "nx") && only_if != Some(true) {
            only_if = Some(false);
        } else if is(word, "xx") && only_if != Some(false) {
            only_if = Some(true);
        } else if is(word, "get") {
            gets = true;
        } else if is(word, "keepttl") && expiry.is_none() {
            expiry = Some(Expiry::Keep);
        } else if expiry.is_none()
            && let Some(moment) = expiry_option(call, at, now_ms)?
        {
            expiry = Some(Expiry::At(moment));
            at += 1;
        } else {
            return syntax();
        }
        at += 1;
    }
    let name = call.word(1);
    let old = keys.find(name)?;
    if gets && old.as_ref().is_some_and(|old| old.kind != Kind::String) {
        return wrong_type();
    }
    let shown = value_of(old.as_ref().filter(|_| gets));
    if only_if.is_some_and(|must_exist| must_exist != old.is_some()) {
        return Ok(shown);
    }
    let mut new = Entry::string(call.word(2).to_vec());
    new.expires_us = match expiry {
        Some(Expiry::At(moment)) => Some(moment),
        Some(Expiry::Keep) => old.as_ref().and_then(|old| old.expires_us),
        None => None,
    };
    keys.replace(name, old.as_ref(), &new)?;
    Ok(if gets { shown } else { OK })
}

pub fn set_new(keys: &mut Keys<'_>, call: &Call) -> Answer {
    if keys.find(call.word(1))?.is_some() {
        return Ok(Reply::Integer(0));
    }
    keys.save(call.word(1), &Entry::string(call.word(2).to_vec()))?;
    Ok(Reply::Integer(1))
}

fn set_for(keys: &mut Keys<'_>, call: &Call, unit: i64) -> Answer {
    if integer(call.word(2))? <= 0 {
        return invalid_expiry(call);
    }
    let mut new = Entry::string(call.word(3).to_vec());
    new.expires_us = Some(moment(call, 2, unit, Some(keys.now_ms()))?);
    let old = keys.find(call.word(1))?;
    keys.replace(call.word(1), old.as_ref(), &new)?;
    Ok(OK)
}

pub fn set_for_seconds(keys: &mut Keys<'_>, call: &Call) -> Answer {
    set_for(keys, call, 1000)
}

pub fn set_for_milliseconds(keys: &mut Keys<'_>, call: &Call) -> Answer {
    set_for(keys, call, 1)
}

pub fn get_and_set(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let old = keys.of_kind(call.word(1), Kind::String)?;
    keys.save(call.word(1), &Entry::string(call.word(2).to_vec()))?;
    Ok(value_of(old.as_ref()))
}

pub fn get_and_delete(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let old = keys.of_kind(call.word(1), Kind::String)?;
    if old.is_some() {
        keys.delete(call.word(1))?;
    }
    Ok(value_of(old.as_ref()))
}

pub fn get_and_expire(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let now_ms = keys.now_ms();
    let options = ["ex", "px", "exat", "pxat"];
    let is_plain = match call.len() {
        2 => true,
        3 => call.is(2, "persist"),
        4 => options.iter().any(|option| call.is(2, option)),
        _ => false,
    };
    if !is_plain {
        return syntax();
    }
    // The moment is looked at only where there is a key.
    let Some(mut entry) = keys.of_kind(call.word(1), Kind::String)? else {
        return Ok(Reply::Null);
    };
    let before = entry.expires_us;
    match call.len() {
        2 => {}
        3 => entry.expires_us = None,
        _ => entry.expires_us = expiry_option(call, 2, now_ms)?,
    }
    if entry.expires_us != before {
        keys.save(call.word(1), &entry)?;
    }
    Ok(Reply::Bulk(entry.value))
}

pub fn append(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let found = keys.of_kind(call.word(1), Kind::String)?;
    let mut entry = found.unwrap_or_else(|| Entry::string(Vec::new()));
    entry.value.extend_from_slice(call.word(2));
    keys.save(call.word(1), &entry)?;
    Ok(Reply::Integer(entry.value.len() as i64))
}

pub fn length(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let found = keys.of_kind(call.word(1), Kind::String)?;
    Ok(Reply::Integer(
        found.map_or(0, |entry| entry.value.len() as i64),
    ))
}

fn add(keys: &mut Keys<'_>, call: &Call, by: i64) -> Answer {
    let found = keys.of_kind(call.word(1), Kind::String)?;
    let mut entry = found.unwrap_or_else(|| Entry::string(b"0".to_vec()));
    let Some(sum) = integer(&entry.value)?.checked_add(by) else {
        return fail("ERR increment or decrement would overflow");
    };
    entry.value.clear();
    put_integer(sum, &mut entry.value);
    keys.save(call.word(1), &entry)?;
    Ok(Reply::Integer(sum))
}

pub fn increment(keys: &mut Keys<'_>, call: &Call) -> Answer {
    add(keys, call, 1)
}

pub fn decrement(keys: &mut Keys<'_>, call: &Call) -> Answer {
    add(keys, call, -1)
}

pub fn increment_by(keys: &mut Keys<'_>, call: &Call) -> Answer {
    add(keys, call, call.integer(2)?)
}

pub fn decrement_by(keys: &mut Keys<'_>, call: &Call) -> Answer {
    match call.integer(2)?.checked_neg() {
        Some(by) => add(keys, call, by),
        None => fail("ERR decrement would overflow"),
    }
}

pub fn increment_by_float(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let found = keys.of_kind(call.word(1), Kind::String)?;
    let mut entry = found.unwrap_or_else(|| Entry::string(b"0".to_vec()));
    entry.value = sum(&entry.value, call.word(2))?.into_bytes();
    keys.save(call.word(1), &entry)?;
    Ok(Reply::Bulk(entry.value))
}

/// Digits behind the point that a sum keeps.
const SCALE: u32 = 17;

/// A decimal number in units of 10^-[`SCALE`]; `None` where it does not fit.
fn decimal(text: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(text).ok()?;
    let (is_negative, digits) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
    if part.len() > SCALE as usize || whole.len() > 20 || whole.len() + part.len() == 0 {
        return None;
    }
    let mut value: i128 = 0;
    for byte in format!("{whole}{part:0<17}").bytes() {
        let digit = byte.is_ascii_digit().then(|| i128::from(byte - b'0'))?;
        value = value * 10 + digit;
    }
    Some(if is_negative { -value } else { value })
}

/// Adds two numbers that are given as text, and returns the sum as text. Decimal numbers are added exactly, so 0.1 plus 0.2
/// is 0.3.
pub fn sum(value: &[u8], by: &[u8]) -> Answer<String> {
    let (Some(a), Some(b)) = (float(value), float(by)) else {
        return fail("ERR value is not a valid float");
    };
    if let (Some(a), Some(b)) = (decimal(value), decimal(by)) {
        let sum = a + b;
        let unit = 10_i128.pow(SCALE);
        let (whole, part) = (
            sum.unsigned_abs() / unit as u128,
            sum.unsigned_abs() % unit as u128,
        );
        let sign = if sum < 0 { "-" } else { "" };
        let text = format!("{sign}{whole}.{part:017}");
        return Ok(text.trim_end_matches('0').trim_end_matches('.').to_owned());
    }
    let sum = a + b;
    if !sum.is_finite() {
        fail("ERR increment would produce NaN or Infinity")
    } else if sum.abs() < 1e17 {
        Ok(shown(sum))
    } else {
        Ok(format!("{sum}"))
    }
}

pub fn get_range(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let (start, end) = (call.integer(2)?, call.integer(3)?);
    let found = keys.of_kind(call.word(1), Kind::String)?;
    let value = found.map_or_else(Vec::new, |entry| entry.value);
    let length = value.len() as i64;
    if length == 0 || start < 0 && end < 0 && start > end {
        return Ok(Reply::Bulk(Vec::new()));
    }
    let from_end = |at: i64| {
        if at < 0 {
            at.saturating_add(length).max(0)
        } else {
            at
        }
    };
    let (start, end) = (from_end(start), from_end(end).min(length - 1));
    let part = if start <= end {
        &value[start as usize..=end as usize]
    } else {
        &[][..]
    };
    Ok(Reply::Bulk(part.to_vec()))
}

pub fn set_range(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let offset = call.integer(2)?;
    if offset < 0 {
        return fail("ERR offset is out of range");
    }
    let found = keys.of_kind(call.word(1), Kind::String)?;
    let part = call.word(3);
    if part.is_empty() {
        return Ok(Reply::Integer(
            found.map_or(0, |entry| entry.value.len() as i64),
        ));
    }
    let end = offset.saturating_add(part.len() as i64);
    if end > OFFSET_MAX {
        return fail("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
    }
    let mut entry = found.unwrap_or_else(|| Entry::string(Vec::new()));
    grow(&mut entry.value, end)?;
    entry.value[offset as usize..end as usize].copy_from_slice(part);
    keys.save(call.word(1), &entry)?;
    Ok(Reply::Integer(entry.value.len() as i64))
}

/// Appends zeros to a string until it has `length` bytes. Fails if that exceeds the limit of a value.
pub fn grow(value: &mut Vec<u8>, length: i64) -> Answer<()> {
    if length as usize > nodedb_types::limits::VALUE_BYTES_MAX {
        return fail("ERR the value is too long, the limit is 64 MB");
    }
    if value.len() < length as usize {
        nodedb_types::budget::reserve(length as usize);
        value.resize(length as usize, 0);
    }
    Ok(())
}

fn bit_offset(call: &Call) -> Answer<usize> {
    match integer(call.word(2)) {
        Ok(offset) if (0..OFFSET_MAX * 8).contains(&offset) => Ok(offset as usize),
        _ => fail("ERR bit offset is not an integer or out of range"),
    }
}

pub fn get_bit(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let offset = bit_offset(call)?;
    let found = keys.of_kind(call.word(1), Kind::String)?;
    let byte = found.and_then(|entry| entry.value.get(offset / 8).copied());
    let bit = byte.unwrap_or(0) >> (7 - offset % 8) & 1;
    Ok(Reply::Integer(i64::from(bit)))
}

pub fn set_bit(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let offset = bit_offset(call)?;
    let bit = match call.word(3) {
        b"0" => 0,
        b"1" => 1,
        _ => return fail("ERR bit is not an integer or out of range"),
    };
    let found = keys.of_kind(call.word(1), Kind::String)?;
    let mut entry = found.unwrap_or_else(|| Entry::string(Vec::new()));
    grow(&mut entry.value, (offset / 8 + 1) as i64)?;
    let byte = &mut entry.value[offset / 8];
    let mask = 1 << (7 - offset % 8);
    let before = i64::from(*byte & mask != 0);
    *byte = *byte & !mask | if bit == 1 { mask } else { 0 };
    keys.save(call.word(1), &entry)?;
    Ok(Reply::Integer(before))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals_are_added_exactly() {
        let sum = |a: &str, b: &str| sum(a.as_bytes(), b.as_bytes()).ok();
        assert_eq!(sum("0.1", "0.2").as_deref(), Some("0.3"));
        assert_eq!(sum("10.50", "0.1").as_deref(), Some("10.6"));
        assert_eq!(sum("5.0e3", "2.0e2").as_deref(), Some("5200"));
        assert_eq!(sum("-1", "0.5").as_deref(), Some("-0.5"));
        assert_eq!(sum("1", "-1").as_deref(), Some("0"));
        assert_eq!(sum("a", "1"), None);
        assert_eq!(sum("1e308", "1e308"), None);
    }
}
