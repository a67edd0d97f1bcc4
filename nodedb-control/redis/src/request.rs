//! Parses requests: arrays of bulk strings, or inline commands.
//!
//! A request is parsed when it is complete. Memory is allocated for the bytes received, not for an announced length.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use smallvec::SmallVec;

/// The size limits of one Redis request: how many arguments it may have, and how long each may be.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub words: usize,
    /// The maximum size in bytes of one argument of a Redis request.
    pub bytes: usize,
}

/// The request limits for a client that has not authenticated yet.
pub const UNKNOWN: Limits = Limits {
    words: 10,
    bytes: 16 << 10,
};
/// The request limits for an authenticated Redis client. They allow arguments slightly above the maximum value
/// size. Such an argument then fails only its command, instead of causing a protocol error.
pub const KNOWN: Limits = Limits {
    words: 1 << 20,
    bytes: REQUEST_BYTES_MAX,
};
/// The maximum total size of a request, in bytes.
pub const REQUEST_BYTES_MAX: usize = nodedb_types::limits::VALUE_BYTES_MAX + (1 << 20);
/// Bytes of a line.
const LINE_MAX: usize = 64 << 10;

/// A parsed Redis request: the command name, followed by its arguments.
pub type Words = Arc<[Bytes]>;

/// The error message for a request that violates the Redis protocol. The server closes the connection after this error.
pub type Broken = String;

/// An incremental parser of RESP requests. It remembers its progress in an incomplete request, so that no input is parsed
/// twice.
#[derive(Default)]
pub struct Parser {
    /// An array of which a part is there.
    partial: Option<Partial>,
    /// Bytes of a line that has no end yet.
    line: usize,
}

#[derive(Default)]
struct Partial {
    /// Words that are still to come.
    left: usize,
    /// Where those before them stand in the buffer.
    places: SmallVec<Range<usize>, 4>,
    /// Where the next one begins.
    at: usize,
    /// Bytes that must be there before it is worth looking.
    needed: usize,
}

impl Parser {
    /// Takes the next request from the buffer, or returns `None` if it is still incomplete. Empty requests are skipped.
    pub fn next(&mut self, buffer: &mut BytesMut, limits: Limits) -> Result<Option<Words>, Broken> {
        loop {
            let words = match buffer.first() {
                None => return Ok(None),
                Some(b'*') => self.array(buffer, limits)?,
                Some(_) => inline(buffer, &mut self.line)?,
            };
            match words {
                Some(words) if words.is_empty() => {}
                words => return Ok(words),
            }
        }
    }

    fn array(&mut self, buffer: &mut BytesMut, limits: Limits) -> Result<Option<Words>, Broken> {
        if self.partial.is_none() {
            self.partial = begun(buffer, limits)?;
        }
        let Some(partial) = self.partial.as_mut() else {
            return Ok(None);
        };
        if buffer.len() < partial.needed {
            return Ok(None);
        }
        while partial.left > 0 {
            match buffer.get(partial.at) {
                None => return Ok(None),
                Some(b'$') => {}
                Some(other) => {
                    let other = char::from(*other);
                    return Err(format!("Protocol error: expected '$', got '{other}'"));
                }
            }
            let Some((length, start)) = number(buffer, partial.at, "invalid bulk length")? else {
                return Ok(None);
            };
            let length = usize::try_from(length).ok();
            let Some(length) = length.filter(|length| *length <= limits.bytes) else {
                return Err(too_much(limits, "bulk length"));
            };
            let end = start + length + 2;
            if end > REQUEST_BYTES_MAX {
                return Err("Protocol error: too big request".to_owned());
            }
            if buffer.len() < end {
                partial.needed = end;
                return Ok(None);
            }
            partial.places.push(start..start + length);
            partial.at = end;
            partial.left -= 1;
        }
        let Partial { places, at, .. } = self.partial.take().unwrap_or_default();
        let whole = buffer.split_to(at).freeze();
        let words = places.iter().map(|of| whole.slice(of.clone()));
        Ok(Some(words.collect()))
    }
}

fn too_much(limits: Limits, what: &str) -> Broken {
    let why = if limits.words == UNKNOWN.words {
        "unauthenticated"
    } else {
        "invalid"
    };
    format!("Protocol error: {why} {what}")
}

/// Reads how many words an array has.
fn begun(buffer: &[u8], limits: Limits) -> Result<Option<Partial>, Broken> {
    let Some((count, at)) = number(buffer, 0, "invalid multibulk length")? else {
        return Ok(None);
    };
    let left = usize::try_from(count).unwrap_or(0);
    if left > limits.words {
        return Err(too_much(limits, "multibulk length"));
    }
    Ok(Some(Partial {
        left,
        places: SmallVec::with_capacity(left.min(64)),
        at,
        needed: 0,
    }))
}

/// The number on the line that begins at `at` with its type, and where the next line begins.
fn number(buffer: &[u8], at: usize, what: &str) -> Result<Option<(i64, usize)>, Broken> {
    let rest = &buffer[at + 1..];
    // Most have one digit or two.
    let digit = |byte: &u8| i64::from(byte - b'0');
    match rest {
        [a @ b'0'..=b'9', b'\r', _, ..] => return Ok(Some((digit(a), at + 4))),
        [a @ b'0'..=b'9', b @ b'0'..=b'9', b'\r', _, ..] => {
            return Ok(Some((digit(a) * 10 + digit(b), at + 5)));
        }
        _ => {}
    }
    let Some(end) = rest.iter().take(32).position(|byte| *byte == b'\r') else {
        return if rest.len() < 32 {
            Ok(None)
        } else {
            Err(format!("Protocol error: {what}"))
        };
    };
    if rest.len() < end + 2 {
        return Ok(None);
    }
    let digits = std::str::from_utf8(&rest[..end]).ok();
    match digits.and_then(|digits| digits.parse().ok()) {
        Some(number) => Ok(Some((number, at + 1 + end + 2))),
        None => Err(format!("Protocol error: {what}")),
    }
}

/// A line of words. `known`: bytes of it that hold no end.
fn inline(buffer: &mut BytesMut, known: &mut usize) -> Result<Option<Words>, Broken> {
    let rest = buffer.get(*known..).unwrap_or_default();
    let Some(end) = rest.iter().position(|byte| *byte == b'\n') else {
        *known = buffer.len();
        return if buffer.len() > LINE_MAX {
            Err("Protocol error: too big inline request".to_owned())
        } else {
            Ok(None)
        };
    };
    let end = std::mem::take(known) + end;
    let mut line = buffer.split_to(end).freeze();
    buffer.advance(1);
    if line.last() == Some(&b'\r') {
        line.truncate(end - 1);
    }
    words(&line)
        .map(|words| Some(words.into()))
        .ok_or_else(|| "Protocol error: unbalanced quotes in request".to_owned())
}

/// Words between blanks. Quotes hold blanks; in double quotes `\n`, `\xff` and the like are one byte. `None`: a
/// quote is not closed.
fn words(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    let mut rest = line.iter().copied().peekable();
    loop {
        while rest.next_if(u8::is_ascii_whitespace).is_some() {}
        let Some(first) = rest.peek().copied() else {
            return Some(words);
        };
        let mut word = Vec::new();
        if first == b'"' || first == b'\'' {
            rest.next();
            loop {
                match rest.next()? {
                    end if end == first => break,
                    b'\\' if first == b'"' => word.push(escaped(&mut rest)?),
                    b'\\' if rest.next_if_eq(&b'\'').is_some() => word.push(b'\''),
                    byte => word.push(byte),
                }
            }
            // A word ends behind its quote.
            if rest.peek().is_some_and(|next| !next.is_ascii_whitespace()) {
                return None;
            }
        } else {
            while let Some(byte) = rest.next_if(|byte| !byte.is_ascii_whitespace()) {
                word.push(byte);
            }
        }
        words.push(word.into());
    }
}

fn escaped(rest: &mut std::iter::Peekable<impl Iterator<Item = u8>>) -> Option<u8> {
    Some(match rest.next()? {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        b'x' if rest.peek().is_some_and(u8::is_ascii_hexdigit) => {
            let mut digit = || char::from(rest.next()?).to_digit(16);
            (digit()? * 16 + digit()?) as u8
        }
        byte => byte,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &[u8], limits: Limits) -> Result<Vec<Vec<Bytes>>, Broken> {
        let (mut parser, mut buffer) = (Parser::default(), BytesMut::new());
        let mut all = Vec::new();
        // However it is cut, the same requests come out.
        for byte in text {
            buffer.extend_from_slice(&[*byte]);
            while let Some(words) = parser.next(&mut buffer, limits)? {
                all.push(words.to_vec());
            }
        }
        Ok(all)
    }

    #[test]
    fn requests_come_in_two_forms() {
        let text = b"*2\r\n$3\r\nGET\r\n$4\r\na\r\nb\r\n*0\r\n\r\nset  a \"b\\x41 \\n\"\r\nPING\n";
        let all = parsed(text, KNOWN).expect("requests");
        let wanted: [&[&[u8]]; 3] = [&[b"GET", b"a\r\nb"], &[b"set", b"a", b"bA \n"], &[b"PING"]];
        assert_eq!(all, wanted);
    }

    #[test]
    fn what_is_too_long_is_refused_before_it_has_arrived() {
        assert!(parsed(b"*11\r\n", UNKNOWN).is_err());
        assert!(parsed(b"*1\r\n$20000\r\n", UNKNOWN).is_err());
        assert!(parsed(b"*1\r\n$20000\r\n", KNOWN).is_ok());
        assert!(parsed(b"*1\r\n$99999999999\r\n", KNOWN).is_err());
        assert!(parsed(b"*1\r\n:3\r\n", KNOWN).is_err());
        assert!(parsed(b"*x\r\n", KNOWN).is_err());
        assert!(parsed(b"get \"a\r\n", KNOWN).is_err());
    }
}
