//! Text of bytea and uuid.

use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;

/// Appends a `bytea` in the hex format: `\x`, followed by two hexadecimal digits per byte.
pub(super) fn format_bytea(bytes: &[u8], out: &mut String) {
    out.push_str("\\x");
    out.push_str(&hex::encode(bytes));
}

/// Appends a `bytea` in the escape format: printable ASCII characters unchanged, and other bytes as octal escapes.
pub(super) fn format_escaped(bytes: &[u8], out: &mut String) {
    for &byte in bytes {
        match byte {
            b'\\' => out.push_str(r"\\"),
            b' '..=b'~' => out.push(byte.into()),
            _ => {
                out.push('\\');
                out.extend([6, 3, 0].map(|shift| char::from(b'0' + (byte >> shift & 7))));
            }
        }
    }
}

/// Parses a `bytea` in the hex format (`\x` and digits, with optional blanks between pairs) or in the escape format (`\\`
/// and `\ooo`).
pub(super) fn parse_bytea(text: &str) -> Result<Vec<u8>> {
    match text.strip_prefix("\\x") {
        Some(digits) => parse_hex(digits),
        None => parse_escaped(text),
    }
}

/// Decodes hexadecimal digits into bytes, ignoring blanks. Fails with 22023 for any other input.
pub fn parse_hex(digits: &str) -> Result<Vec<u8>> {
    let bad = |message: String| Failure::new(SqlState::InvalidParameterValue, message);
    let is_blank = |c: &char| matches!(c, ' ' | '\n' | '\t' | '\r');
    let plain: String = digits.chars().filter(|c| !is_blank(c)).collect();
    if let Some(wrong) = plain.chars().find(|c| !c.is_ascii_hexdigit()) {
        return Err(bad(format!("invalid hexadecimal digit: \"{wrong}\"")));
    }
    hex::decode(plain).map_err(|_| bad("invalid hexadecimal data: odd number of digits".to_owned()))
}

/// Decodes the `bytea` escape format: `\\` is a backslash, `\ooo` is an octal byte, and other characters are literal. Fails
/// with 22P02 for any other escape.
pub fn parse_escaped(text: &str) -> Result<Vec<u8>> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    loop {
        rest = match rest {
            [] => return Ok(out),
            [b'\\', b'\\', rest @ ..] => {
                out.push(b'\\');
                rest
            }
            [
                b'\\',
                a @ b'0'..=b'3',
                b @ b'0'..=b'7',
                c @ b'0'..=b'7',
                rest @ ..,
            ] => {
                out.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
                rest
            }
            [b'\\', ..] => {
                let message = "invalid input syntax for type bytea";
                return Err(Failure::new(SqlState::InvalidTextRepresentation, message));
            }
            [byte, rest @ ..] => {
                out.push(*byte);
                rest
            }
        }
    }
}

/// Appends a UUID in lower case, with hyphens.
pub(super) fn format_uuid(uuid: &[u8; 16], out: &mut String) {
    for (at, part) in [(0, 4), (4, 6), (6, 8), (8, 10), (10, 16)] {
        if at > 0 {
            out.push('-');
        }
        out.push_str(&hex::encode(&uuid[at..part]));
    }
}

/// Parses a UUID: 32 hexadecimal digits in any case, with an optional hyphen after each group of four and optional
/// surrounding braces.
pub(super) fn parse_uuid(text: &str) -> Result<[u8; 16]> {
    read_uuid(text.as_bytes()).ok_or_else(|| super::invalid("uuid", text))
}

fn read_uuid(text: &[u8]) -> Option<[u8; 16]> {
    let mut rest = match text {
        [b'{', inner @ .., b'}'] => inner,
        _ => text,
    };
    let mut uuid = [0; 16];
    for (at, byte) in uuid.iter_mut().enumerate() {
        let [high, low, behind @ ..] = rest else {
            return None;
        };
        hex::decode_to_slice([*high, *low], std::slice::from_mut(byte)).ok()?;
        rest = match behind {
            [b'-', behind @ ..] if at % 2 == 1 && at < 15 => behind,
            _ => behind,
        };
    }
    rest.is_empty().then_some(uuid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytea_has_two_input_forms() {
        assert_eq!(
            parse_bytea("\\xDE ad\nbe EF").unwrap(),
            [0xde, 0xad, 0xbe, 0xef]
        );
        assert_eq!(parse_bytea("a\\\\b\\000\\377").unwrap(), b"a\\b\0\xff");
        assert_eq!(parse_bytea("").unwrap(), b"");
        let mut out = String::new();
        format_bytea(&[0, 255], &mut out);
        assert_eq!(out, "\\x00ff");
        for (text, error) in [
            (
                "\\xabc",
                "invalid hexadecimal data: odd number of digits (22023)",
            ),
            ("\\xzz", "invalid hexadecimal digit: \"z\" (22023)"),
            ("\\xaü", "invalid hexadecimal digit: \"ü\" (22023)"),
            ("a\\b", "invalid input syntax for type bytea (22P02)"),
            ("\\400", "invalid input syntax for type bytea (22P02)"),
        ] {
            assert_eq!(parse_bytea(text).unwrap_err().to_string(), error);
        }
    }

    #[test]
    fn uuid_has_many_forms() {
        let canonical = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
        for text in [
            canonical,
            "A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11",
            "{a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11}",
            "a0eebc999c0b4ef8bb6d6bb9bd380a11",
            "a0ee-bc99-9c0b-4ef8-bb6d-6bb9-bd38-0a11",
        ] {
            let mut out = String::new();
            format_uuid(&parse_uuid(text).unwrap(), &mut out);
            assert_eq!(out, canonical);
        }
        for text in [
            "",
            "a0eebc99",
            "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a1g",
            "a-0eebc999c0b4ef8bb6d6bb9bd380a11",
            "{a0eebc999c0b4ef8bb6d6bb9bd380a11",
            "a0eebc999c0b4ef8bb6d6bb9bd380a11-",
        ] {
            assert_eq!(
                parse_uuid(text).unwrap_err().code().code(),
                "22P02",
                "{text}"
            );
        }
    }
}
