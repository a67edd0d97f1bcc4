//! Character encodings other than UTF-8, in which all text is stored.
//!
//! The single-byte encodings are ISO 8859-1, in which a byte is its code point, and two lists of differences from it.

use std::borrow::Cow;

use crate::budget;
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;

/// A character encoding of text outside the server. The server itself stores all text as UTF-8.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Encoding {
    #[default]
    Utf8,
    /// ISO 8859-1.
    Latin1,
    /// ISO 8859-15.
    Latin9,
    /// Windows code page 1252.
    Win1252,
    /// PostgreSQL's `SQL_ASCII`: bytes pass to and from the client without conversion. Input must still be valid UTF-8.
    SqlAscii,
}

/// Where ISO 8859-15 differs from ISO 8859-1.
const LATIN9: [(u8, char); 8] = [
    (0xa4, '€'),
    (0xa6, 'Š'),
    (0xa8, 'š'),
    (0xb4, 'Ž'),
    (0xb8, 'ž'),
    (0xbc, 'Œ'),
    (0xbd, 'œ'),
    (0xbe, 'Ÿ'),
];

/// Bytes 0x80 to 0x9f of code page 1252. NUL marks those that are not assigned.
const WIN1252: [char; 32] = [
    '€', '\0', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\0', 'Ž', '\0', '\0', '‘',
    '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\0', 'ž', 'Ÿ',
];

/// Beginnings of the names of PostgreSQL's other encodings, as [`cleaned`] gives them.
const OTHERS: [&str; 20] = [
    "abc", "alt", "big5", "euc", "gb", "iso8859", "johab", "koi8", "latin", "mskanji", "mule",
    "shiftjis", "sjis", "tcvn", "uhc", "vscii", "win1", "win8", "win9", "windows",
];

/// Case and punctuation do not matter in the name of an encoding.
fn cleaned(name: &str) -> String {
    let kept = name.chars().filter(char::is_ascii_alphanumeric);
    kept.map(|c| c.to_ascii_lowercase()).collect()
}

impl Encoding {
    /// The encoding that has this name or alias.
    pub fn from_name(name: &str) -> Option<Encoding> {
        Some(match &*cleaned(name) {
            "utf8" | "unicode" => Encoding::Utf8,
            "latin1" | "iso88591" => Encoding::Latin1,
            "latin9" | "iso885915" => Encoding::Latin9,
            "win1252" | "windows1252" => Encoding::Win1252,
            "sqlascii" => Encoding::SqlAscii,
            _ => return None,
        })
    }

    /// Whether the name looks like an encoding that PostgreSQL supports and NodeDB does not. Callers refuse it with 0A000.
    pub fn is_unsupported(name: &str) -> bool {
        let cleaned = cleaned(name);
        Encoding::from_name(name).is_none() && OTHERS.iter().any(|n| cleaned.starts_with(n))
    }

    /// The name that PostgreSQL prints.
    pub fn name(self) -> &'static str {
        match self {
            Encoding::Utf8 => "UTF8",
            Encoding::Latin1 => "LATIN1",
            Encoding::Latin9 => "LATIN9",
            Encoding::Win1252 => "WIN1252",
            Encoding::SqlAscii => "SQL_ASCII",
        }
    }

    /// Returns the number by which PostgreSQL identifies this encoding, as in `pg_database.encoding`.
    pub fn number(self) -> i32 {
        match self {
            Encoding::SqlAscii => 0,
            Encoding::Utf8 => 6,
            Encoding::Latin1 => 8,
            Encoding::Latin9 => 16,
            Encoding::Win1252 => 24,
        }
    }

    /// Whether text in this encoding is treated as UTF-8, and so needs no conversion.
    pub fn is_unconverted(self) -> bool {
        matches!(self, Encoding::Utf8 | Encoding::SqlAscii)
    }

    /// Converts bytes in this encoding to UTF-8 text. Fails with 22021 for a NUL or invalid UTF-8, and with 22P05 for a
    /// byte that stands for no character in this encoding.
    pub fn decode(self, bytes: &[u8]) -> Result<Cow<'_, str>> {
        budget::scan(bytes.len());
        if self.is_unconverted() || bytes.is_ascii() {
            let text =
                str::from_utf8(bytes).map_err(|e| invalid_utf8(&bytes[e.valid_up_to()..]))?;
            return if text.contains('\0') {
                Err(self.invalid(&[0]))
            } else {
                Ok(Cow::Borrowed(text))
            };
        }
        let decoded = bytes.iter().map(|byte| match self.character(*byte) {
            '\0' if *byte == 0 => Err(self.invalid(&[0])),
            '\0' => Err(untranslatable(&[*byte], self, Encoding::Utf8)),
            character => Ok(character),
        });
        decoded.collect::<Result<String>>().map(Cow::Owned)
    }

    /// Converts UTF-8 text to bytes in this encoding. Fails with 22P05 for a character that the encoding does not have.
    pub fn encode(self, text: &str) -> Result<Cow<'_, [u8]>> {
        budget::scan(text.len());
        if self.is_unconverted() || text.is_ascii() {
            return Ok(Cow::Borrowed(text.as_bytes()));
        }
        let encoded = text.chars().map(|c| {
            let missing = || untranslatable(c.to_string().as_bytes(), Encoding::Utf8, self);
            self.byte(c).ok_or_else(missing)
        });
        encoded.collect::<Result<Vec<u8>>>().map(Cow::Owned)
    }

    /// Converts text to this encoding, and replaces each character that the encoding lacks with `?`. It is meant for
    /// messages and names.
    pub fn encode_lossy(self, text: &str) -> Cow<'_, [u8]> {
        if self.is_unconverted() || text.is_ascii() {
            Cow::Borrowed(text.as_bytes())
        } else {
            text.chars().map(|c| self.byte(c).unwrap_or(b'?')).collect()
        }
    }

    /// The character of a byte in a single-byte encoding, or NUL.
    fn character(self, byte: u8) -> char {
        match (self, byte) {
            (Encoding::Win1252, 0x80..0xa0) => WIN1252[usize::from(byte - 0x80)],
            (Encoding::Latin9, 0xa4..0xbf) => {
                let changed = LATIN9.iter().find(|(own, _)| *own == byte);
                changed.map_or(char::from(byte), |(_, character)| *character)
            }
            _ => char::from(byte),
        }
    }

    fn byte(self, character: char) -> Option<u8> {
        let mut candidates = u8::try_from(character).into_iter().chain(0x80..0xbf);
        candidates.find(|byte| self.character(*byte) == character)
    }

    fn invalid(self, bytes: &[u8]) -> Failure {
        let of = if self.is_unconverted() {
            Encoding::Utf8.name()
        } else {
            self.name()
        };
        let message = format!(
            "invalid byte sequence for encoding \"{of}\": {}",
            hex(bytes)
        );
        Failure::new(SqlState::CharacterNotInRepertoire, message)
    }
}

/// Names as many bytes as the first one announces.
fn invalid_utf8(rest: &[u8]) -> Failure {
    let length = match rest[0].leading_ones() {
        length @ 2..=4 => length as usize,
        _ => 1,
    };
    Encoding::Utf8.invalid(&rest[..length.min(rest.len())])
}

fn untranslatable(bytes: &[u8], from: Encoding, to: Encoding) -> Failure {
    let (bytes, from, to) = (hex(bytes), from.name(), to.name());
    let message = format!(
        "character with byte sequence {bytes} in encoding \"{from}\" has no equivalent in encoding \"{to}\""
    );
    Failure::new(SqlState::UntranslatableCharacter, message)
}

fn hex(bytes: &[u8]) -> String {
    let each: Vec<String> = bytes.iter().map(|byte| format!("0x{byte:02x}")).collect();
    each.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assigned_bytes_survive_a_round_trip() {
        for encoding in [Encoding::Latin1, Encoding::Latin9, Encoding::Win1252] {
            assert_eq!(Encoding::from_name(encoding.name()), Some(encoding));
            for byte in (1..=u8::MAX).filter(|byte| encoding.character(*byte) != '\0') {
                let text = encoding.decode(&[byte]).unwrap().into_owned();
                assert_eq!(*encoding.encode(&text).unwrap(), [byte]);
            }
        }
    }

    #[test]
    fn failures_have_postgresqls_codes() {
        let code = |failure: Failure| failure.code().code();
        assert_eq!(code(Encoding::Latin1.encode("€").unwrap_err()), "22P05");
        assert_eq!(code(Encoding::Latin9.encode("¤").unwrap_err()), "22P05");
        assert_eq!(
            code(Encoding::Win1252.decode(&[0x81]).unwrap_err()),
            "22P05"
        );
        assert_eq!(
            code(Encoding::SqlAscii.decode(&[0xe4]).unwrap_err()),
            "22021"
        );
        assert_eq!(
            code(Encoding::Latin1.decode(&[0xe4, 0]).unwrap_err()),
            "22021"
        );
    }
}
