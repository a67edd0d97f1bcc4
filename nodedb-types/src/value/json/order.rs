//! Documents as bytes that compare as PostgreSQL compares `jsonb`, and that equal documents share.
//!
//! | byte | then |
//! |---|---|
//! | `08` | an empty array that is the whole document |
//! | `10` | null |
//! | `18` | a string: its bytes, `00` as `00 FF`, ended by `00 01` |
//! | `20` | a number: `40` negative, `80` zero, `C0` positive; where the point stands before the first digit, as a big-endian integer with its sign bit flipped; the digits without zeros at the end; `00`. All behind `40` is complemented |
//! | `28` | a truth: one byte |
//! | `30` | an array: the number of elements (4 bytes, big-endian), then the elements |
//! | `38` | an object: the number of members, then each key as a string, and its value |

use std::cmp::Ordering;

use super::{Json, reader};
use crate::budget;
use crate::failure::Result;

const NOTHING: u8 = 0x08;
const NULL: u8 = 0x10;
const STRING: u8 = 0x18;
const NUMBER: u8 = 0x20;
const TRUTH: u8 = 0x28;
const ARRAY: u8 = 0x30;
const OBJECT: u8 = 0x38;

const NEGATIVE: u8 = 0x40;
const ZERO: u8 = 0x80;
const POSITIVE: u8 = 0xc0;

/// A sentinel that sorts after all strings and before all numbers in `jsonb` order. As the bound of a range
/// condition, it separates the strings from the numbers. It is not valid JSON itself.
pub const BELOW_NUMBERS: &str = "-";

/// Compares two `jsonb` documents, given as canonical texts, in PostgreSQL's order.
pub fn compare(a: &str, b: &str) -> Result<Ordering> {
    // The bounds of a range over one kind of values are of other kinds.
    let by_kind = (kind(a), a != BELOW_NUMBERS).cmp(&(kind(b), b != BELOW_NUMBERS));
    if by_kind.is_ne() {
        return Ok(by_kind);
    }
    let is_natural = |number: &[u8]| number.iter().all(u8::is_ascii_digit);
    match (a.as_bytes(), b.as_bytes()) {
        ([b'"', left @ .., b'"'], [b'"', right @ .., b'"'])
            if let Some(order) = before_escapes(left, right) =>
        {
            return Ok(order);
        }
        // Canonical numbers have no zeros in front.
        (left, right) if is_natural(left) && is_natural(right) => {
            return Ok(left
                .len()
                .cmp(&right.len())
                .then_with(|| left.iter().cmp(right)));
        }
        (left, right) if left == right => return Ok(Ordering::Equal),
        _ => {}
    }
    if let (Ok(left), Ok(right)) = (a.parse::<i64>(), b.parse::<i64>()) {
        return Ok(left.cmp(&right));
    }
    let (mut left, mut right) = (Vec::new(), Vec::new());
    encode(a, &mut left)?;
    encode(b, &mut right)?;
    Ok(left.cmp(&right))
}

/// The order of two strings without their quotes; `None` when an escape comes before they differ.
#[inline]
fn before_escapes(left: &[u8], right: &[u8]) -> Option<Ordering> {
    for (a, b) in left.iter().zip(right) {
        if *a == b'\\' || *b == b'\\' {
            return None;
        }
        if a != b {
            return Some(a.cmp(b));
        }
    }
    Some(left.len().cmp(&right.len()))
}

/// The first of the bytes of a canonical text.
#[inline]
fn kind(text: &str) -> u8 {
    match text.as_bytes() {
        b"[]" => NOTHING,
        [b'n', ..] => NULL,
        [b'"', ..] => STRING,
        [b't' | b'f', ..] => TRUTH,
        [b'[', ..] => ARRAY,
        [b'{', ..] => OBJECT,
        _ => NUMBER,
    }
}

/// Appends the sort key of a `jsonb` document, given as canonical text.
pub fn encode(text: &str, out: &mut Vec<u8>) -> Result<()> {
    match text.as_bytes() {
        [b'"', inner @ .., b'"'] if !inner.contains(&b'\\') => {
            out.push(STRING);
            escaped(inner, out);
        }
        // Not a prefix of the numbers' bytes: a range over several columns excludes all keys that start with a bound.
        b"-" => out.extend([NUMBER, 0]),
        [b'-' | b'0'..=b'9', ..] => number(text, out),
        b"[]" => out.push(NOTHING),
        _ => write(&reader::read(text, super::COMPUTED)?, out),
    }
    Ok(())
}

fn write(document: &Json, out: &mut Vec<u8>) {
    budget::tick();
    let count = |count: usize, out: &mut Vec<u8>| out.extend((count as u32).to_be_bytes());
    match document {
        Json::Null => out.push(NULL),
        Json::Bool(truth) => out.extend([TRUTH, u8::from(*truth)]),
        Json::Number(digits) => number(digits, out),
        Json::String(string) => {
            out.push(STRING);
            escaped(string.as_bytes(), out);
        }
        Json::Array(items) => {
            out.push(ARRAY);
            count(items.len(), out);
            items.iter().for_each(|item| write(item, out));
        }
        Json::Object(members) => {
            out.push(OBJECT);
            count(members.len(), out);
            for (key, value) in members {
                escaped(key.as_bytes(), out);
                write(value, out);
            }
        }
    }
}

fn escaped(bytes: &[u8], out: &mut Vec<u8>) {
    // JSON text holds no zero byte.
    out.extend(bytes);
    out.extend([0x00, 0x01]);
}

fn number(text: &str, out: &mut Vec<u8>) {
    let (is_negative, text) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text),
    };
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = whole.bytes().chain(fraction.bytes());
    let zeros = digits.clone().take_while(|digit| *digit == b'0').count();
    let length = whole.len() + fraction.len();
    out.push(NUMBER);
    if zeros == length {
        out.push(ZERO);
        return;
    }
    out.push(if is_negative { NEGATIVE } else { POSITIVE });
    let from = out.len();
    let point = whole.len() as i32 - zeros as i32;
    out.extend((point ^ i32::MIN).to_be_bytes());
    out.extend(digits.skip(zeros));
    while out.last() == Some(&b'0') {
        out.pop();
    }
    out.push(0);
    if is_negative {
        out[from..].iter_mut().for_each(|byte| *byte = !*byte);
    }
}

/// Decodes a `jsonb` document from the sort key at the start of `bytes`. Returns the document and the number of bytes read.
/// Trailing zeros of numbers are not preserved. `None` if [`encode`] did not write these bytes.
pub fn decode(bytes: &[u8]) -> Option<(Json, usize)> {
    let mut rest = bytes;
    let document = match rest {
        [NOTHING, tail @ ..] => {
            rest = tail;
            Json::Array(Vec::new())
        }
        _ => read(&mut rest, 0)?,
    };
    Some((document, bytes.len() - rest.len()))
}

fn read(rest: &mut &[u8], depth: usize) -> Option<Json> {
    if depth > super::COMPUTED.depth {
        return None;
    }
    let (kind, tail) = rest.split_first()?;
    *rest = tail;
    Some(match *kind {
        NULL => Json::Null,
        TRUTH => Json::Bool(take(rest, 1)?[0] == 1),
        STRING => Json::String(string(rest)?),
        NUMBER => Json::Number(digits(rest)?),
        ARRAY => {
            let mut items = Vec::new();
            for _ in 0..count(rest)? {
                items.push(read(rest, depth + 1)?);
            }
            Json::Array(items)
        }
        OBJECT => {
            let mut members = Vec::new();
            for _ in 0..count(rest)? {
                members.push((string(rest)?, read(rest, depth + 1)?));
            }
            Json::Object(members)
        }
        _ => return None,
    })
}

fn take<'b>(rest: &mut &'b [u8], length: usize) -> Option<&'b [u8]> {
    let (taken, tail) = rest.split_at_checked(length)?;
    *rest = tail;
    Some(taken)
}

fn count(rest: &mut &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(take(rest, 4)?.try_into().ok()?))
}

fn string(rest: &mut &[u8]) -> Option<String> {
    let length = rest.iter().position(|byte| *byte == 0)?;
    let text = take(rest, length)?.to_vec();
    (take(rest, 2)? == [0x00, 0x01]).then_some(())?;
    String::from_utf8(text).ok()
}

fn digits(rest: &mut &[u8]) -> Option<String> {
    let sign = take(rest, 1)?[0];
    let flip = match sign {
        ZERO => return Some("0".to_owned()),
        NEGATIVE => 0xff,
        POSITIVE => 0,
        _ => return None,
    };
    let point: [u8; 4] = take(rest, 4)?.try_into().ok()?;
    let point = i32::from_be_bytes(point.map(|byte| byte ^ flip)) ^ i32::MIN;
    let length = rest.iter().position(|byte| byte ^ flip == 0)?;
    let digits = take(rest, length)?.iter().map(|byte| byte ^ flip);
    let digits = String::from_utf8(digits.collect()).ok()?;
    take(rest, 1)?;
    if point.unsigned_abs() as usize > 2 * super::EXPANSION_MAX + length {
        return None;
    }
    let mut text = String::from(if sign == NEGATIVE { "-" } else { "" });
    match usize::try_from(point) {
        Ok(whole) if whole >= length => {
            text.push_str(&digits);
            text.push_str(&"0".repeat(whole - length));
        }
        Ok(whole) if whole > 0 => {
            text.push_str(digits.get(..whole)?);
            text.push('.');
            text.push_str(digits.get(whole..)?);
        }
        _ => {
            text.push_str("0.");
            text.push_str(&"0".repeat(point.unsigned_abs() as usize));
            text.push_str(&digits);
        }
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::canonical;

    fn text_of(text: &str) -> String {
        canonical(text).unwrap_or_else(|_| text.to_owned())
    }

    fn key(text: &str) -> Vec<u8> {
        let mut out = Vec::new();
        encode(&text_of(text), &mut out).unwrap();
        out
    }

    #[test]
    fn bytes_are_in_postgresqls_order() {
        let ascending = [
            "[]",
            "null",
            r#""""#,
            r#""A""#,
            r#""a""#,
            r#""a\"""#,
            r#""ab""#,
            r#""é""#,
            BELOW_NUMBERS,
            "-1e20",
            "-10.5",
            "-10",
            "-2",
            "-0.5",
            "-0.05",
            "0",
            "0.001",
            "0.01",
            "0.5",
            "2",
            "10",
            "10.01",
            "100",
            "1e20",
            "false",
            "true",
            "[null]",
            "[1]",
            "[[]]",
            "[1, 2]",
            "[2, 1]",
            "{}",
            r#"{"a": 1}"#,
            r#"{"a": 2}"#,
            r#"{"b": 1}"#,
            r#"{"a": 1, "b": 1}"#,
        ];
        for (at, smaller) in ascending.iter().enumerate() {
            for greater in &ascending[at + 1..] {
                assert!(key(smaller) < key(greater), "{smaller} {greater}");
                let [a, b] = [smaller, greater].map(|text| text_of(text));
                assert_eq!(compare(&a, &b).unwrap(), Ordering::Less, "{a} {b}");
                assert_eq!(compare(&b, &a).unwrap(), Ordering::Greater, "{a} {b}");
            }
            if *smaller == BELOW_NUMBERS {
                continue;
            }
            let (document, used) = decode(&[key(smaller), vec![7]].concat()).unwrap();
            assert_eq!(used, key(smaller).len());
            let mut text = String::new();
            document.write(&mut text);
            assert_eq!(text, canonical(smaller).unwrap());
        }
        for (a, b) in [
            ("1", "1.0"),
            ("0", "-0.00"),
            ("100", "1e2"),
            ("[1.50]", "[1.5]"),
        ] {
            assert_eq!(key(a), key(b), "{a} {b}");
            assert!(compare(&text_of(a), &text_of(b)).unwrap().is_eq());
        }
    }

    #[test]
    fn broken_bytes_are_no_document() {
        let whole = key(r#"{"a": [1, -2.5, "x"], "b": null}"#);
        for end in 0..whole.len() {
            assert!(decode(&whole[..end]).is_none(), "{end}");
        }
    }
}
