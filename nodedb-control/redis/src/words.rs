//! Parses the arguments of a command: numbers, ranges and patterns.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use nodedb_bridge::clock::Clock;
use nodedb_types::budget;

use super::keys::{Answer, fail};
use super::reply::Version;

/// Supplies a unique number for each Redis request of a client. It seeds random commands such as `SPOP`, and becomes
/// the id of a hash or list that the request creates. The numbers are reserved in blocks from the commit clock.
#[derive(Default)]
pub struct Seeds(Cell<(u64, u64)>);

impl Seeds {
    const AT_ONCE: u64 = 64;

    pub fn take(&self, clock: &Clock) -> u64 {
        let (mut next, mut end) = self.0.get();
        if next == end {
            let more = clock.reserve(Seeds::AT_ONCE);
            (next, end) = (more.start, more.end);
        }
        self.0.set((next + 1, end));
        next
    }
}

/// The arguments of one Redis request, with the context needed to run it, such as the protocol version and a random
/// seed. The request's outcome depends only on this struct and the stored rows.
#[derive(Clone, Debug)]
pub struct Call {
    /// The words of the request: the command name, followed by its arguments.
    pub words: Arc<[Bytes]>,
    pub version: Version,
    /// The random seed for Redis commands that pick random items, such as `SPOP`. It is unique to the request, so it also
    /// serves as the internal id of a hash, list or other container that the request creates.
    pub seed: u64,
    /// Whether this Redis command runs atomically with others, as in `MULTI`. If so, it fails with 54000 when it needs more
    /// items, such as list elements, than a core reads at once.
    pub is_together: bool,
    /// Whether this call handles one key of a multi-key command that must write all its keys or none.
    pub is_part: bool,
    /// The time that the command sees instead of the clock, in microseconds since 1970. All commands of a script see the
    /// same time, so no key expires while it runs.
    pub frozen_us: Option<i64>,
}

impl Call {
    /// Returns one argument of the Redis request. Position 0 is the command name. A position past the end gives an empty
    /// slice.
    pub fn word(&self, at: usize) -> &[u8] {
        self.words.get(at).map_or(&b""[..], |word| &word[..])
    }

    pub fn len(&self) -> usize {
        self.words.len()
    }

    /// Returns the request's arguments from position `from` to the end.
    pub fn rest(&self, from: usize) -> &[Bytes] {
        self.words.get(from..).unwrap_or_default()
    }

    /// Returns a copy of the call with a different command name and arguments.
    pub fn with(&self, words: impl IntoIterator<Item = Bytes>) -> Call {
        Call {
            words: words.into_iter().collect(),
            ..self.clone()
        }
    }

    pub fn integer(&self, at: usize) -> Answer<i64> {
        integer(self.word(at))
    }

    pub fn float(&self, at: usize) -> Answer<f64> {
        match float(self.word(at)) {
            Some(x) => Ok(x),
            None => fail("ERR value is not a valid float"),
        }
    }

    pub fn is(&self, at: usize, word: &str) -> bool {
        is(self.word(at), word)
    }
}

pub fn is(given: &[u8], word: &str) -> bool {
    given.eq_ignore_ascii_case(word.as_bytes())
}

pub fn syntax<T>() -> Answer<T> {
    fail("ERR syntax error")
}

/// Parses an integer in canonical form. Returns `None` if it has blanks, a plus sign or leading zeros, or is `-0`.
pub fn exact_integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_plain = match digits {
        [b'0'] => digits.len() == text.len(),
        [b'1'..=b'9', rest @ ..] => rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    let text = std::str::from_utf8(text).ok().filter(|_| is_plain)?;
    text.parse().ok()
}

pub fn integer(text: &[u8]) -> Answer<i64> {
    match exact_integer(text) {
        Some(n) => Ok(n),
        None => fail("ERR value is not an integer or out of range"),
    }
}

/// Parses an argument of a Redis command as a floating-point number. An explicit infinity such as `-inf` is accepted.
/// Returns `None` for malformed text, NaN or overflow.
pub fn float(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let begins = text.trim_start_matches(['+', '-']).chars().next()?;
    let is_number = begins.is_ascii_digit() || begins == '.' || is_infinity(text);
    text.parse::<f64>()
        .ok()
        .filter(|x| is_number && (x.is_finite() || is_infinity(text)))
}

fn is_infinity(text: &str) -> bool {
    let text = text.trim_start_matches(['+', '-']).to_ascii_lowercase();
    text == "inf" || text == "infinity"
}

/// Converts the inclusive Redis indexes `start` and `end` to a range within `length` elements. Negative indexes count from
/// the end. The range is empty if no element lies between them.
pub fn range(start: i64, end: i64, length: usize) -> std::ops::Range<usize> {
    let length = length as i64;
    let from_end = |at: i64| {
        if at < 0 {
            at.saturating_add(length)
        } else {
            at
        }
    };
    let (start, end) = (from_end(start).max(0), from_end(end).min(length - 1));
    if start <= end {
        start as usize..end as usize + 1
    } else {
        0..0
    }
}

/// Whether all of `text` matches a Redis glob pattern, as in `KEYS`. The pattern may use `*`, `?`, `[a-z]` and `[^a]`.
/// A backslash escapes the next character.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut p, mut t) = (0, 0);
    // Where to go on after a star that takes one more byte.
    let mut star = None;
    loop {
        budget::tick();
        if p < pattern.len() && pattern[p] == b'*' {
            star = Some((p + 1, t));
            p += 1;
            continue;
        }
        if t == text.len() && p == pattern.len() {
            return true;
        }
        if t < text.len()
            && let Some(next) = one(pattern, p, text[t])
        {
            (p, t) = (next, t + 1);
            continue;
        }
        match star {
            Some((after, from)) if from < text.len() => {
                (p, t) = (after, from + 1);
                star = Some((after, from + 1));
            }
            _ => return false,
        }
    }
}

/// Where the pattern goes on when its next element fits the byte.
fn one(pattern: &[u8], at: usize, byte: u8) -> Option<usize> {
    match pattern.get(at)? {
        b'?' => Some(at + 1),
        b'[' => {
            let (mut next, mut fits) = (at + 1, false);
            let is_negated = pattern.get(next) == Some(&b'^');
            next += usize::from(is_negated);
            loop {
                match pattern.get(next) {
                    None => break,
                    Some(b']') => {
                        next += 1;
                        break;
                    }
                    Some(b'\\') if next + 1 < pattern.len() => {
                        fits |= pattern[next + 1] == byte;
                        next += 2;
                    }
                    Some(low) => match pattern.get(next + 1..next + 3) {
                        Some([b'-', high]) => {
                            let (low, high) = (low.min(high), low.max(high));
                            fits |= (*low..=*high).contains(&byte);
                            next += 3;
                        }
                        _ => {
                            fits |= *low == byte;
                            next += 1;
                        }
                    },
                }
            }
            budget::scan(next - at);
            (fits != is_negated).then_some(next)
        }
        b'\\' if at + 1 < pattern.len() => (pattern[at + 1] == byte).then_some(at + 2),
        own => (*own == byte).then_some(at + 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns() {
        for (pattern, text, fits) in [
            ("*", "", true),
            ("a*c", "abbc", true),
            ("a*c", "abbd", false),
            ("h?llo", "hello", true),
            ("h[ae]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("a\\*b", "a*b", true),
            ("a\\*b", "axb", false),
            ("*:*:x", "a:b:c:x", true),
            ("", "a", false),
        ] {
            assert_eq!(
                matches(pattern.as_bytes(), text.as_bytes()),
                fits,
                "{pattern} {text}"
            );
        }
    }

    #[test]
    fn only_plain_integers_are_integers() {
        for (text, n) in [
            ("0", Some(0)),
            ("-12", Some(-12)),
            ("9223372036854775807", Some(i64::MAX)),
        ] {
            assert_eq!(exact_integer(text.as_bytes()), n);
        }
        for text in [
            "",
            "-0",
            "+1",
            "01",
            " 1",
            "1.0",
            "9223372036854775808",
            "-",
        ] {
            assert_eq!(exact_integer(text.as_bytes()), None, "{text}");
        }
        assert_eq!(float(b"1e3"), Some(1000.0));
        assert_eq!(float(b"-inf"), Some(f64::NEG_INFINITY));
        assert_eq!(float(b"nan"), None);
    }

    #[test]
    fn ranges_count_from_both_ends() {
        assert_eq!(range(0, -1, 3), 0..3);
        assert_eq!(range(-2, 100, 3), 1..3);
        assert_eq!(range(2, 1, 3), 0..0);
        assert_eq!(range(-100, -50, 3), 0..0);
        assert_eq!(range(0, -1, 0), 0..0);
    }

    #[test]
    fn a_number_that_overflows_is_not_infinity() {
        assert_eq!(float(b"1e99999"), None);
        assert_eq!(float(b"-inf"), Some(f64::NEG_INFINITY));
    }
}
