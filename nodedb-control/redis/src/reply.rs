//! Replies, as clients of RESP2 and RESP3 read them.
//!
//! | type | RESP2 | RESP3 |
//! |---|---|---|
//! | nothing | `$-1` or `*-1` | `_` |
//! | map | array of keys and values | `%` |
//! | published message | array | `>` |
//! | set | array | `~` |
//! | double | bulk string | `,` |

use std::borrow::Cow;

use bytes::Bytes;

/// The version of the Redis protocol that a client speaks: RESP2 or RESP3.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Version {
    #[default]
    Resp2,
    Resp3,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// A simple status reply, such as `+OK`.
    Status(&'static str),
    /// An error reply. Its text begins with the error code, as in `ERR …`.
    Error(Cow<'static, str>),
    Integer(i64),
    Bulk(Vec<u8>),
    Double(f64),
    Null,
    /// The null reply of a command that otherwise returns an array.
    NullArray,
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    Push(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
    /// A Redis reply that is already encoded in the wire protocol (RESP). It is sent unchanged.
    Raw(Box<[u8]>),
}

pub const OK: Reply = Reply::Status("OK");

impl Reply {
    pub fn text(text: impl Into<String>) -> Reply {
        Reply::Bulk(text.into().into_bytes())
    }

    pub fn bulk(bytes: &[u8]) -> Reply {
        Reply::Bulk(bytes.to_vec())
    }

    pub fn error(text: impl Into<Cow<'static, str>>) -> Reply {
        Reply::Error(text.into())
    }

    pub fn is_error(&self) -> bool {
        match self {
            Reply::Error(_) => true,
            Reply::Raw(bytes) => bytes.first() == Some(&b'-'),
            _ => false,
        }
    }

    pub fn encoded(&self, version: Version) -> Box<[u8]> {
        // Exact for the commonest replies, which then are not copied to lose their slack.
        let digits = |n: u64| n.max(1).ilog10() as usize + 1;
        let mut out = Vec::with_capacity(match self {
            Reply::Status(text) => text.len() + 3,
            Reply::Integer(n) => usize::from(*n < 0) + digits(n.unsigned_abs()) + 3,
            Reply::Bulk(bytes) => digits(bytes.len() as u64) + bytes.len() + 5,
            _ => 0,
        });
        self.encode(version, &mut out);
        out.into_boxed_slice()
    }

    pub fn encode(&self, version: Version, out: &mut Vec<u8>) {
        let is_3 = version == Version::Resp3;
        match self {
            Reply::Status(text) => line(b'+', text.as_bytes(), out),
            Reply::Error(text) => {
                // A line break would end the reply.
                let text = text.replace(['\r', '\n'], " ");
                line(b'-', text.as_bytes(), out);
            }
            Reply::Integer(n) => number(b':', *n, out),
            Reply::Bulk(bytes) => bulk(bytes, out),
            Reply::Double(x) if is_3 => line(b',', shown(*x).as_bytes(), out),
            Reply::Double(x) => bulk(shown(*x).as_bytes(), out),
            Reply::Null | Reply::NullArray if is_3 => out.extend_from_slice(b"_\r\n"),
            Reply::Null => out.extend_from_slice(b"$-1\r\n"),
            Reply::NullArray => out.extend_from_slice(b"*-1\r\n"),
            Reply::Array(items) => several(b'*', items, version, out),
            Reply::Set(items) => several(if is_3 { b'~' } else { b'*' }, items, version, out),
            Reply::Push(items) => several(if is_3 { b'>' } else { b'*' }, items, version, out),
            Reply::Map(items) => {
                let (kind, count) = if is_3 { (b'%', 1) } else { (b'*', 2) };
                number(kind, (items.len() * count) as i64, out);
                for (key, value) in items {
                    key.encode(version, out);
                    value.encode(version, out);
                }
            }
            Reply::Raw(bytes) => out.extend_from_slice(bytes),
        }
    }
}

/// Appends a reply that is one line: the character `kind`, and `text`.
pub fn line(kind: u8, text: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

/// Appends a line with the character `kind` and a number: an integer reply, or the header of a longer one.
pub fn number(kind: u8, n: i64, out: &mut Vec<u8>) {
    out.push(kind);
    put_integer(n, out);
    out.extend_from_slice(b"\r\n");
}

/// Appends a bulk string.
pub fn bulk(bytes: &[u8], out: &mut Vec<u8>) {
    number(b'$', bytes.len() as i64, out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn several(kind: u8, items: &[Reply], version: Version, out: &mut Vec<u8>) {
    number(kind, items.len() as i64, out);
    for item in items {
        item.encode(version, out);
    }
}

/// Parses the RESP header line that starts at byte `at` of an encoded Redis reply, and returns its number. For example,
/// the array header `*3` gives 3. Advances `at` to the next line.
pub fn header(reply: &[u8], at: &mut usize) -> Option<i64> {
    let line = reply.get(*at + 1..)?;
    let end = line.iter().position(|byte| *byte == b'\r')?;
    *at += end + 3;
    super::words::exact_integer(&line[..end])
}

/// Returns the strings and numbers of a reply in RESP2, in their order and without its arrays. A null string is `None`.
pub fn flattened(reply: Vec<u8>) -> Vec<Option<Bytes>> {
    let (reply, mut at, mut all) = (Bytes::from(reply), 0, Vec::new());
    while let Some(length) = reply.get(at..).and_then(|rest| memchr::memchr(b'\r', rest)) {
        let (kind, text) = (reply[at], at + 1..at + length);
        at += length + 2;
        match (kind, super::words::exact_integer(&reply[text.clone()])) {
            (b'*', _) => {}
            (b'$', Some(length @ 0..)) => {
                all.push(Some(reply.slice(at..at + length as usize)));
                at += length as usize + 2;
            }
            (b'$', _) => all.push(None),
            _ => all.push(Some(reply.slice(text))),
        }
    }
    all
}

/// Concatenates the elements of several encoded arrays into one array reply.
pub fn joined(arrays: &[Vec<u8>]) -> Reply {
    let (mut count, mut items) = (0, Vec::new());
    for array in arrays {
        let mut at = 0;
        count += header(array, &mut at).unwrap_or(0).max(0);
        items.extend_from_slice(array.get(at..).unwrap_or_default());
    }
    let mut out = Vec::with_capacity(items.len() + 16);
    number(b'*', count, &mut out);
    out.append(&mut items);
    Reply::Raw(out.into())
}

/// Appends `n` to `out` as decimal ASCII text, with a minus sign if it is negative.
pub fn put_integer(n: i64, out: &mut Vec<u8>) {
    let mut digits = [0; 20];
    let mut at = digits.len();
    let mut rest = n.unsigned_abs();
    loop {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if n < 0 {
        out.push(b'-');
    }
    out.extend_from_slice(&digits[at..]);
}

/// Formats a double with just enough digits to identify it: `3`, `0.1`, `1e+30`, `inf`.
pub fn shown(x: f64) -> String {
    if x.is_infinite() {
        return if x > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    if x == x.trunc() && x.abs() < 1e17 {
        return format!("{}", x as i64);
    }
    let exponent = format!("{x:e}");
    let (digits, power) = exponent.split_once('e').unwrap_or((&exponent, "0"));
    let power: i32 = power.parse().unwrap_or(0);
    match power {
        -5..17 => format!("{x}"),
        17.. => format!("{digits}e+{power:02}"),
        _ => format!("{digits}e-{:02}", -power),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn both(reply: &Reply) -> [String; 2] {
        [Version::Resp2, Version::Resp3].map(|version| {
            let bytes = reply.encoded(version).into_vec();
            String::from_utf8(bytes).expect("text")
        })
    }

    #[test]
    fn versions_differ_where_types_do() {
        assert_eq!(both(&Reply::Null), ["$-1\r\n", "_\r\n"]);
        assert_eq!(both(&Reply::Double(1.5)), ["$3\r\n1.5\r\n", ",1.5\r\n"]);
        let map = Reply::Map(vec![(Reply::text("a"), Reply::Integer(-7))]);
        let wanted = ["*2\r\n$1\r\na\r\n:-7\r\n", "%1\r\n$1\r\na\r\n:-7\r\n"];
        assert_eq!(both(&map), wanted);
        let error = Reply::error("ERR a\r\nb");
        assert_eq!(both(&error), ["-ERR a  b\r\n"; 2]);
    }

    #[test]
    fn arrays_are_joined() {
        let array = |of: &[i64]| {
            let items = of.iter().map(|n| Reply::Integer(*n)).collect();
            Reply::Array(items).encoded(Version::Resp2).into_vec()
        };
        let whole = joined(&[array(&[1, 2]), array(&[]), array(&[3])]);
        assert_eq!(whole.encoded(Version::Resp2).into_vec(), array(&[1, 2, 3]));
    }

    #[test]
    fn numbers_are_as_short_as_they_can_be() {
        let mut out = Vec::new();
        put_integer(i64::MIN, &mut out);
        assert_eq!(out, i64::MIN.to_string().into_bytes());
        for (x, text) in [
            (3.0, "3"),
            (0.1, "0.1"),
            (-2.5, "-2.5"),
            (1e30, "1e+30"),
            (1.5e-9, "1.5e-09"),
            (f64::INFINITY, "inf"),
        ] {
            assert_eq!(shown(x), text);
        }
    }
}
