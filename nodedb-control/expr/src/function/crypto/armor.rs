//! OpenPGP's ASCII armor (RFC 4880, section 6): Base64 between two marker lines, with headers and a checksum.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nodedb_types::value::Array;
use nodedb_types::{Failure, Result, SqlState, Value, budget};

use super::failed;
use crate::function::{arguments, wrong_arguments};

/// The bytes that make a line of 76 characters.
const LINE_BYTES: usize = 57;

/// The CRC-24 of the data, in Base64.
fn checksum(data: &[u8]) -> String {
    let mut sum = 0x00B7_04CEu32;
    for byte in budget::ticking(data) {
        sum ^= u32::from(*byte) << 16;
        for _ in 0..8 {
            sum = (sum << 1) ^ if sum & (1 << 23) == 0 { 0 } else { 0x0186_4CFB };
        }
    }
    STANDARD.encode(&sum.to_be_bytes()[1..])
}

fn header_lines(keys: &Array, values: &Array) -> Result<String> {
    if keys.dimensions().len() > 1
        || keys.dimensions().len() != values.dimensions().len()
        || keys.len() != values.len()
    {
        return Err(Failure::new(
            SqlState::ArraySubscriptError,
            "mismatched array dimensions",
        ));
    }
    let mut lines = String::new();
    for pair in keys.items()?.into_iter().zip(values.items()?) {
        let (Value::Text(key), Value::Text(value)) = pair else {
            return Err(Failure::new(
                SqlState::NullValueNotAllowed,
                "null value not allowed in a header",
            ));
        };
        let line = format!("{key}: {value}");
        if !line.is_ascii() || line.contains('\n') || key.contains(": ") {
            let message = "a header must be one line of ASCII characters, and its key must not contain \": \"";
            return Err(Failure::new(SqlState::InvalidParameterValue, message));
        }
        lines += &line;
        lines.push('\n');
    }
    Ok(lines)
}

pub(super) fn armor(values: &[Value]) -> Result<Value> {
    let (data, headers) = match values {
        [Value::Bytea(data)] => (data, String::new()),
        [Value::Bytea(data), Value::Array(keys), Value::Array(values)] => {
            (data, header_lines(keys, values)?)
        }
        other => return Err(wrong_arguments(other)),
    };
    let mut text = format!("-----BEGIN PGP MESSAGE-----\n{headers}\n");
    for line in budget::ticking(data.chunks(LINE_BYTES)) {
        STANDARD.encode_string(line, &mut text);
        text.push('\n');
    }
    text.extend(["=", &checksum(data), "\n-----END PGP MESSAGE-----\n"]);
    Ok(Value::Text(text))
}

fn corrupt() -> Failure {
    failed("Corrupt ascii-armor")
}

/// Returns the lines between the markers: those of the headers, and those of the body.
fn parts(text: &str) -> Result<(Vec<&str>, Vec<&str>)> {
    let mut lines = budget::ticking(text.lines());
    lines
        .find(|line| line.starts_with("-----BEGIN"))
        .ok_or_else(corrupt)?;
    let headers = lines.by_ref().take_while(|line| !line.is_empty()).collect();
    let mut body: Vec<&str> = lines.collect();
    let end = body.iter().position(|line| line.starts_with("-----END"));
    body.truncate(end.ok_or_else(corrupt)?);
    Ok((headers, body))
}

pub(super) fn dearmor(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Text(text) => {
        let body: String = parts(text)?.1.into_iter().flat_map(str::split_ascii_whitespace).collect();
        let (encoded, sum) = body.rsplit_once('=').ok_or_else(corrupt)?;
        let data = STANDARD.decode(encoded).ok().filter(|data| checksum(data) == sum);
        data.map(Value::Bytea).ok_or_else(corrupt)
    })
}

/// Returns the keys (`column` 0) or the values (`column` 1) of the headers of an armored message.
pub(in crate::function) fn headers(values: &[Value], column: usize) -> Result<Vec<Value>> {
    arguments!(values, Value::Text(text) => {
        let part = |line: &str| line.split_once(": ").map(|(key, value)| Value::from([key, value][column]));
        parts(text)?.0.into_iter().map(|line| part(line).ok_or_else(corrupt)).collect()
    })
}
