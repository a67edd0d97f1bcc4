//! Decodes JSON from outside into a [`serde_json::Value`].
//!
//! `serde_json` reserves some member names. It parses the string under one of them as JSON again, with a new recursion limit
//! and a copy for each level. So a text with such names changes its meaning, and can take a thousand times its size (P5).

use serde_json::{Error, Value as Json};

/// How the reserved names begin.
const RESERVED: &str = "$serde_json::private::";

/// Parses a JSON text. Fails if it is malformed, or as [`check_names`] does.
pub fn parse(json: impl AsRef<[u8]>) -> Result<Json, Error> {
    check_names(json.as_ref())?;
    serde_json::from_slice(json.as_ref())
}

/// Fails if an object in `json` has a member with a reserved name. Call it before decoding into a type that contains a
/// [`serde_json::Value`]. It does not check the syntax.
pub fn check_names(json: &[u8]) -> Result<(), Error> {
    let (mut at, mut opening) = (0, None);
    while at < json.len() {
        match json[at] {
            b'\\' => at += 1,
            b'"' => match opening.take() {
                None => opening = Some(at),
                Some(start) if is_reserved(&json[start..=at]) && is_name(&json[at + 1..]) => {
                    let message = format!("the name of a member begins with \"{RESERVED}\"");
                    return Err(Error::io(std::io::Error::other(message)));
                }
                Some(_) => {}
            },
            _ => {}
        }
        at += 1;
    }
    Ok(())
}

/// Whether the string before `rest` is the name of a member.
fn is_name(rest: &[u8]) -> bool {
    rest.trim_ascii_start().starts_with(b":")
}

/// `quoted` is a JSON string with its quotes. It may be written with escapes.
fn is_reserved(quoted: &[u8]) -> bool {
    quoted.len() > RESERVED.len()
        && matches!(quoted[1], b'$' | b'\\')
        && serde_json::from_slice::<String>(quoted).is_ok_and(|name| name.starts_with(RESERVED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_are_reserved() {
        assert!(parse(r#"["\"\\", {"$serde_json::private::RawValue" : "1"}]"#).is_err());
        assert!(parse(r#"{"\u0024serde_json:\u003aprivate::RawValue": "1"}"#).is_err());
        assert!(parse(r#"{"": "$serde_json::private::RawValue", "$a": 1}"#).is_ok());
    }
}
