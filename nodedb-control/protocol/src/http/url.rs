//! Decodes the path and the query string of a URL.

use nodedb_types::{Failure, Result, SqlState};

/// Splits the query string of a URL into decoded pairs of name and value. Fails like [`decoded`].
pub(super) fn parameters(query: &str) -> Result<Vec<(String, String)>> {
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs
        .map(|(name, value)| Ok((decoded(name)?, decoded(value)?)))
        .collect()
}

/// Decodes percent escapes, and `+` as a space. An invalid escape is kept. Fails with 22021 unless the result is UTF-8.
pub(super) fn decoded(text: &str) -> Result<String> {
    let bytes = text.as_bytes();
    let (mut out, mut at) = (Vec::with_capacity(bytes.len()), 0);
    while let Some(byte) = bytes.get(at) {
        let escaped = text
            .get(at + 1..at + 3)
            .filter(|hex| *byte == b'%' && !hex.starts_with('+'));
        match escaped.and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(escaped) => {
                out.push(escaped);
                at += 3;
            }
            None => {
                out.push(if *byte == b'+' { b' ' } else { *byte });
                at += 1;
            }
        }
    }
    String::from_utf8(out).map_err(|_| {
        let message = "invalid byte sequence for encoding \"UTF8\" in the URL";
        Failure::new(SqlState::CharacterNotInRepertoire, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_decoded() {
        let read = parameters("db=a%20b+c&precision=&x&%zz=%C3%A9").expect("UTF-8");
        let expected = [("db", "a b c"), ("precision", ""), ("x", ""), ("%zz", "é")];
        assert_eq!(read, expected.map(|(n, v)| (n.to_owned(), v.to_owned())));
    }
}
