//! Canonical text of `jsonb`.
//!
//! [`canonical`] reads JSON text and writes it as PostgreSQL prints a `jsonb`: object keys sorted
//! by length in bytes and then by bytes, the last of equal keys kept, one blank after `:` and `,`,
//! numbers as exact decimals without exponent. Equal documents have equal text up to trailing
//! zeros of numbers, which are kept (`1.0` prints as `1.0`). The text is the stored form.
//!
//! The reader is our own, since exact numbers of any length must survive. It recurses once per
//! level and stops at [`DEPTH_MAX`]. Each exponent may add the zeros of a `float8`, and all of them
//! together [`EXPANSION_MAX`] more. So a long text grows at most 56 times.

pub mod order;
mod path;
mod reader;

pub use path::{Path, elements, with_member};
pub use reader::decimal;

use std::fmt::Write;

use crate::budget;
use crate::datatype::table::hstore::{HSTORE, Hstore};
use crate::datatype::table::numbers;
use crate::datetime::{self, TimeZone};
use crate::failure::Result;
use crate::geo::geojson;
use crate::text;
use crate::value::{Record, Value};

/// The maximum nesting depth of JSON arrays and objects. It keeps the recursive parser from overflowing the stack.
pub const DEPTH_MAX: usize = 512;
/// The maximum bytes that a JSON document may gain from expanding exponents, as when `1e6` becomes `1000000`.
pub const EXPANSION_MAX: usize = 64 << 10;
/// The zeros of each number that do not count towards [`EXPANSION_MAX`]. Any `float8` fits.
const FLOAT_ZEROS_MAX: usize = 330;
/// The levels that an event can put around a stored document: its own object, the row, and arrays and row values.
const EVENT_DEPTH_MAX: usize = 128;

/// What the reader accepts.
#[derive(Clone, Copy)]
struct Limits {
    depth: usize,
    /// The zeros that exponents may add to a document, beyond `free_zeros` for each number.
    expansion: usize,
    free_zeros: usize,
}

/// The limits for a document that a client sends or a column stores.
const STORED: Limits = Limits {
    depth: DEPTH_MAX,
    expansion: EXPANSION_MAX,
    free_zeros: FLOAT_ZEROS_MAX,
};
/// The limits for any value of a query, which may be an event.
const COMPUTED: Limits = Limits {
    depth: DEPTH_MAX + EVENT_DEPTH_MAX,
    ..STORED
};

/// A parsed JSON document. Numbers are kept as canonical decimal text, in the form in which `jsonb` prints them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Json {
    Null,
    Bool(bool),
    /// A JSON number, as exact decimal text in the form that PostgreSQL prints.
    Number(String),
    String(String),
    Array(Vec<Json>),
    /// An object's members in canonical key order, without duplicate keys.
    Object(Vec<(String, Json)>),
}

impl Json {
    /// Parses a JSON document. Fails with 22P02 for invalid JSON, 22P05 for `\u0000`, 54001 for too deep nesting, and 22003
    /// for a number whose exponent expands to too many digits.
    pub fn parse(text: &str) -> Result<Json> {
        reader::read(text, COMPUTED)
    }

    /// Returns the value of `key` in a JSON object. `None` if the key is missing or this is not an object.
    pub fn get(&self, key: &str) -> Option<&Json> {
        let Json::Object(members) = self else {
            return None;
        };
        let at = members.binary_search_by(|(k, _)| key_order(k, key)).ok()?;
        Some(&members[at].1)
    }

    /// Appends the document to `out` as text, in the form in which PostgreSQL prints `jsonb`.
    pub fn write(&self, out: &mut String) {
        budget::tick();
        match self {
            Json::Null => out.push_str("null"),
            Json::Bool(true) => out.push_str("true"),
            Json::Bool(false) => out.push_str("false"),
            Json::Number(digits) => out.push_str(digits),
            Json::String(string) => quote(string, out),
            Json::Array(elements) => {
                out.push('[');
                for (at, element) in elements.iter().enumerate() {
                    if at > 0 {
                        out.push_str(", ");
                    }
                    element.write(out);
                }
                out.push(']');
            }
            Json::Object(members) => {
                out.push('{');
                for (at, (key, value)) in members.iter().enumerate() {
                    if at > 0 {
                        out.push_str(", ");
                    }
                    quote(key, out);
                    out.push_str(": ");
                    value.write(out);
                }
                out.push('}');
            }
        }
    }
}

/// Compares two keys of a JSON object in PostgreSQL's order: shorter keys first, then bytewise.
pub fn key_order(a: &str, b: &str) -> std::cmp::Ordering {
    a.len().cmp(&b.len()).then_with(|| a.cmp(b))
}

/// Flips the sign of a JSON number: `1.5` becomes `-1.5`. `number` must be in the form in which `jsonb` prints it.
/// Zero is returned unchanged.
pub fn negated(number: &str) -> String {
    match number.strip_prefix('-') {
        Some(positive) => positive.to_owned(),
        None if number.bytes().all(|b| matches!(b, b'0' | b'.')) => number.to_owned(),
        None => format!("-{number}"),
    }
}

/// Validates JSON text and returns its canonical `jsonb` form. Fails like [`Json::parse`].
pub fn canonical(text: &str) -> Result<String> {
    reader::canonical(text, STORED)
}

/// Like [`canonical`], for an event, whose stored documents can make it deeper than [`DEPTH_MAX`].
pub fn canonical_event(text: &str) -> Result<String> {
    reader::canonical(text, COMPUTED)
}

/// Fails if [`canonical`] would.
pub fn validate(text: &str) -> Result<()> {
    reader::validate(text, STORED)
}

/// Builds the canonical text of a JSON object from names and values, as PostgreSQL's `to_jsonb` does for a row.
pub fn object<'a>(members: impl IntoIterator<Item = (&'a str, &'a Value)>) -> String {
    object_with(members, &mut write_value)
}

/// Like [`object`], for the row of an event, which is rendered without a memory limit. A `json` value keeps its exponents if
/// they would make it much longer, so the result needs [`event_jsonb`] to become a `jsonb`. If they add more than that
/// function takes, the value becomes a string with its text.
pub fn event_object<'a>(members: impl IntoIterator<Item = (&'a str, &'a Value)>) -> String {
    // A whole event has two rows.
    let mut zeros = EXPANSION_MAX / 2;
    object_with(members, &mut |value, out| {
        write_unexpanded(value, &mut zeros, out)
    })
}

/// Returns the canonical form of a result of [`event_object`].
pub fn event_jsonb(text: String) -> String {
    let is_exponent =
        |three: &[u8]| matches!(three, [b'0'..=b'9', b'e' | b'E', b'0'..=b'9' | b'+' | b'-']);
    if text.as_bytes().windows(3).any(is_exponent) {
        canonical_event(&text).unwrap_or(text)
    } else {
        text
    }
}

/// `zeros` is what the exponents that are kept may still add.
fn write_unexpanded(value: &Value, zeros: &mut usize, out: &mut String) {
    let mut nested = |value: &Value, out: &mut String| write_unexpanded(value, zeros, out);
    match value {
        Value::Logical(v) if v.data_type().is_json() => {
            let mut document = String::new();
            v.output(&mut document);
            let expanded = |expansion| {
                let limits = Limits {
                    expansion,
                    free_zeros: 0,
                    ..STORED
                };
                reader::canonical(&document, limits)
            };
            if let Ok(text) = expanded(4 * document.len() + FLOAT_ZEROS_MAX) {
                out.push_str(&text);
            } else if let Ok(text) = expanded(*zeros) {
                *zeros = zeros.saturating_sub(text.len());
                // An event is one line.
                out.push_str(&document.replace(['\n', '\r'], " "));
            } else {
                quote(&document, out);
            }
        }
        Value::Array(array) => array.write_nested(["[", ", ", "]"], out, nested),
        Value::Record(record) => write_record(record, out, &mut nested),
        other => write_value(other, out),
    }
}

fn object_with<'a>(
    members: impl IntoIterator<Item = (&'a str, &'a Value)>,
    write: &mut impl FnMut(&Value, &mut String),
) -> String {
    let mut members: Vec<_> = members.into_iter().collect();
    members.sort_by(|(a, _), (b, _)| key_order(a, b));
    let mut out = String::from("{");
    for (at, (key, value)) in members.into_iter().enumerate() {
        if at > 0 {
            out.push_str(", ");
        }
        quote(key, &mut out);
        out.push_str(": ");
        write(value, &mut out);
    }
    out.push('}');
    out
}

/// Appends a value as JSON. Numbers and booleans keep their type, except that NaN and the infinities become strings.
/// Vectors become arrays, timestamps become ISO 8601 strings, and other values are written in their text form.
pub fn write_value(value: &Value, out: &mut String) {
    budget::tick();
    match value {
        Value::Null => out.push_str("null"),
        Value::Bool(v) => write!(out, "{v}").expect("a string takes all"),
        Value::Numeric(v) if !v.is_finite() => quote(&v.to_string(), out),
        Value::Int2(_) | Value::Int4(_) | Value::Int8(_) | Value::Numeric(_) => {
            text::format(value, out);
        }
        Value::Float4(v) if v.is_finite() => write_float(value, out),
        Value::Float8(v) if v.is_finite() => write_float(value, out),
        Value::Jsonb(v) => out.push_str(v),
        Value::Vector(elements) => {
            out.push('[');
            for (at, element) in elements.iter().enumerate() {
                if at > 0 {
                    out.push_str(", ");
                }
                write_float(&Value::Float4(*element), out);
            }
            out.push(']');
        }
        Value::Logical(_) if let Some(elements) = crate::vector::as_elements(value) => {
            write_value(&Value::Vector(elements.into_owned()), out);
        }
        Value::Logical(_) if let Some(array) = numbers::as_array(value) => write_value(&array, out),
        Value::Array(array) => array.write_nested(["[", ", ", "]"], out, write_value),
        Value::Record(record) => write_record(record, out, &mut write_value),
        Value::Timestamp(us) => quote(&iso_8601(*us, ""), out),
        Value::TimestampTz(us) => quote(&iso_8601(*us, "+00:00"), out),
        Value::Logical(v) if v.data_type().is_json() => {
            let mut document = String::new();
            v.output(&mut document);
            // The input function has validated the text.
            out.push_str(&canonical(&document).unwrap_or(document));
        }
        Value::Logical(_)
        | Value::Float4(_)
        | Value::Float8(_)
        | Value::Text(_)
        | Value::Bytea(_)
        | Value::Uuid(_)
        | Value::Date(_)
        | Value::Interval(_)
        | Value::Geometry(_)
        | Value::Geography(_) => {
            let mut plain = String::new();
            text::format(value, &mut plain);
            quote(&plain, out);
        }
    }
}

fn write_record(record: &Record, out: &mut String, mut write: &mut dyn FnMut(&Value, &mut String)) {
    let mut members = Vec::new();
    record.shown(|_, field, value| members.push((field.name.clone(), value)));
    // The last of equal keys is kept.
    members.reverse();
    members.sort_by(|(a, _), (b, _)| key_order(a, b));
    members.dedup_by(|(a, _), (b, _)| a == b);
    let members = members.iter().map(|(key, value)| (&**key, value));
    out.push_str(&object_with(members, &mut write));
}

/// Appends a value as `to_jsonb` writes it. Unlike [`write_value`], it writes a geometry as GeoJSON, which has no M and
/// rounds the coordinates. An `hstore` becomes an object.
pub fn write_jsonb(value: &Value, out: &mut String) {
    match value {
        Value::Geometry(ewkb) if let Ok(text) = geojson::format_cast(ewkb) => {
            out.push_str(&canonical(&text).unwrap_or(text));
        }
        Value::Logical(own) if own.data_type() == HSTORE => write_text(value, out),
        Value::Array(array) => array.write_nested(["[", ", ", "]"], out, write_jsonb),
        Value::Record(record) => write_record(record, out, &mut write_jsonb),
        other => write_value(other, out),
    }
}

/// Appends a value as JSON, as `to_json` writes it. No blanks are added, row fields keep their order, and JSON values are
/// copied unchanged.
pub fn write_text(value: &Value, out: &mut String) {
    match value {
        Value::Float4(v) if v.is_finite() => text::format(value, out),
        Value::Float8(v) if v.is_finite() => text::format(value, out),
        Value::Logical(v) if v.data_type().is_json() => v.output(out),
        Value::Logical(_) if let Some(array) = numbers::as_array(value) => write_text(&array, out),
        Value::Array(array) => array.write_nested(["[", ",", "]"], out, write_text),
        Value::Record(record) => write_fields(record, ",", out),
        Value::Logical(v)
            if v.data_type() == HSTORE
                && let Ok(pairs) = Hstore::of(value) =>
        {
            pairs.write_json(out, quote);
        }
        Value::Geometry(ewkb) if let Ok(text) = geojson::format_cast(ewkb) => out.push_str(&text),
        other => write_value(other, out),
    }
}

/// Appends a row as a JSON object, as `to_json` writes it, with `separator` between its fields.
pub fn write_fields(record: &Record, separator: &str, out: &mut String) {
    write_fields_with(record, separator, out, write_text);
}

/// Appends a row as a JSON object, using `write` for each value and `separator` between the fields.
pub fn write_fields_with(
    record: &Record,
    separator: &str,
    out: &mut String,
    write: fn(&Value, &mut String),
) {
    out.push('{');
    record.shown(|at, field, value| {
        if at > 0 {
            out.push_str(separator);
        }
        quote(&field.name, out);
        out.push(':');
        write(&value, out);
    });
    out.push('}');
}

/// A T between date and time, then the zone's offset, the era last.
fn iso_8601(local_micros: i64, offset: &str) -> String {
    let mut stamp = String::new();
    datetime::format_timestamp(local_micros, &mut stamp);
    if !datetime::is_finite(local_micros) {
        return stamp;
    }
    let (time, era) = match stamp.strip_suffix(" BC") {
        Some(time) => (time, " BC"),
        None => (stamp.as_str(), ""),
    };
    format!("{}{offset}{era}", time.replacen(' ', "T", 1))
}

/// Formats a `timestamptz` for JSON output, as ISO 8601 in the time zone `zone`. Fails with 22008 if the local time is out
/// of range.
pub fn moment_in(micros: i64, zone: &TimeZone) -> Result<String> {
    let mut offset = String::new();
    datetime::format_offset(
        zone.offset_at(micros.div_euclid(1_000_000)),
        true,
        &mut offset,
    );
    Ok(iso_8601(zone.local(micros)?, &offset))
}

/// A finite float as an exact decimal, since canonical numbers have no exponent.
fn write_float(value: &Value, out: &mut String) {
    let mut shortest = String::new();
    text::format(value, &mut shortest);
    // A double has at most 324 places, far within what a document may expand to.
    let number = reader::decimal(&shortest, &mut { EXPANSION_MAX });
    out.push_str(&number.expect("a finite float's text is a number"));
}

/// Appends a JSON string in quotes, escaped as PostgreSQL does.
pub fn quote(string: &str, out: &mut String) {
    out.push('"');
    let mut plain_from = 0;
    for (at, byte) in string.bytes().enumerate() {
        let escape = match byte {
            b'"' => "\\\"",
            b'\\' => "\\\\",
            0x08 => "\\b",
            0x0c => "\\f",
            b'\n' => "\\n",
            b'\r' => "\\r",
            b'\t' => "\\t",
            0..0x20 => "",
            _ => continue,
        };
        budget::tick();
        out.push_str(&string[plain_from..at]);
        if escape.is_empty() {
            write!(out, "\\u{byte:04x}").expect("a string takes all");
        } else {
            out.push_str(escape);
        }
        plain_from = at + 1;
    }
    out.push_str(&string[plain_from..]);
    out.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::numeric::Numeric;

    #[test]
    fn canonical_text_is_postgresqls() {
        for (input, output) in [
            (" null ", "null"),
            ("true", "true"),
            ("[]", "[]"),
            ("{}", "{}"),
            (r#"{"b":[1,2],"a":1}"#, r#"{"a": 1, "b": [1, 2]}"#),
            (r#"{"aa":1,"b":2,"a":3}"#, r#"{"a": 3, "b": 2, "aa": 1}"#),
            (r#"{"a":1,"a":2}"#, r#"{"a": 2}"#),
            (
                r#"[{"b":{"d":1,"c":[]},"a":{},"b":{"é":1,"f":2}}]"#,
                r#"[{"a": {}, "b": {"f": 2, "é": 1}}]"#,
            ),
            ("1.10", "1.10"),
            ("-0", "0"),
            ("-0.0", "0.0"),
            ("1e5", "100000"),
            ("1.5E-3", "0.0015"),
            ("12.345e1", "123.45"),
            ("0e10", "0"),
            (r#""A\/\ud83d\ude00\n\u0001""#, "\"A/😀\\n\\u0001\""),
            (
                "123456789012345678901234567890123456789012345",
                "123456789012345678901234567890123456789012345",
            ),
        ] {
            assert_eq!(canonical(input).unwrap(), output, "{input}");
            assert_eq!(canonical(output).unwrap(), output);
            let mut of_tree = String::new();
            Json::parse(input).unwrap().write(&mut of_tree);
            assert_eq!(of_tree, output);
        }
    }

    #[test]
    fn bad_documents_are_refused() {
        for text in [
            "",
            " ",
            "{",
            "[1,]",
            "{\"a\"}",
            "{\"a\":}",
            "{a:1}",
            "01",
            "1.",
            ".5",
            "+1",
            "1e",
            "nul",
            "truex",
            "\"a",
            "\"\\x\"",
            "\"\\u12\"",
            "\"a\nb\"",
            "[1 2]",
            "1 2",
            "{\"a\":1,}",
            "\"\\ud800\"",
            "\"\\udc00\"",
            "\"\\ud800\\u0041\"",
            "NaN",
            "'a'",
            "\u{a0}1",
        ] {
            assert_eq!(
                canonical(text).unwrap_err().code().code(),
                "22P02",
                "{text}"
            );
        }
        assert_eq!(canonical("\"\\u0000\"").unwrap_err().code().code(), "22P05");
        let deep = |n: usize| format!("{}{}", "[".repeat(n), "]".repeat(n));
        assert!(canonical(&deep(DEPTH_MAX)).is_ok());
        assert_eq!(
            canonical(&deep(DEPTH_MAX + 1)).unwrap_err().code().code(),
            "54001"
        );
        assert_eq!(
            canonical(&"[".repeat(1_000_000)).unwrap_err().code().code(),
            "54001"
        );
        assert!(Json::parse(&deep(DEPTH_MAX + 2)).is_ok());
        assert!(validate(&format!("[{}0]", "1e308,".repeat(1000))).is_ok());
        assert_eq!(canonical("1e999999999").unwrap_err().code().code(), "22003");
        assert_eq!(
            canonical("1e99999999999999999999")
                .unwrap_err()
                .code()
                .code(),
            "22003"
        );
        let many = vec!["1e9999"; 100].join(",");
        assert_eq!(
            canonical(&format!("[{many}]")).unwrap_err().code().code(),
            "22003"
        );
    }

    #[test]
    fn rows_become_objects() {
        let half = Value::Numeric(Numeric::parse("0.50").unwrap());
        let members = [
            ("name", Value::Text("a\"b".into())),
            ("id", Value::Int8(7)),
            ("at", Value::TimestampTz(0)),
            ("x", Value::Float8(1e21)),
            ("n", half),
            ("nan", Value::Float8(f64::NAN)),
            ("v", Value::Vector(vec![1.5, 1e-7])),
            ("none", Value::Null),
        ];
        let text = object(members.iter().map(|(k, v)| (*k, v)));
        assert_eq!(
            text,
            "{\"n\": 0.50, \"v\": [1.5, 0.0000001], \"x\": 1000000000000000000000, \"at\": \"1970-01-01T00:00:00+00:00\", \
             \"id\": 7, \"nan\": \"NaN\", \"name\": \"a\\\"b\", \"none\": null}"
        );
        assert_eq!(canonical(&text).unwrap(), text);
        let document = Json::parse(&text).unwrap();
        assert_eq!(document.get("id"), Some(&Json::Number("7".into())));
        assert_eq!(document.get("no"), None);
    }
}
