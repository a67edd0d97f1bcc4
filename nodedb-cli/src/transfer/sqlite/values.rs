//! The types of SQLite's columns in the target, and their values as fields of a `COPY`.
//!
//! SQLite stores any value in any column. So the declared type only gives a list of candidates, and a column gets the
//! first one that holds all of its values.

use std::io::Write;

use nodedb_files::text::exact;
use nodedb_types::datatype::table::time::TIME;
use nodedb_types::{DataType, text};
use rusqlite::types::ValueRef;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Kind {
    Bigint,
    Boolean,
    Bytea,
    Date,
    Double,
    Jsonb,
    Numeric,
    Text,
    Time,
    Timestamp,
    Timestamptz,
    Uuid,
}

/// Parts of declared types, with their candidates. The first part that a declaration has counts.
const DECLARED: [(&[&str], &[Kind]); 11] = {
    use Kind::{
        Bigint, Boolean, Bytea, Date, Double, Jsonb, Numeric, Time, Timestamp, Timestamptz, Uuid,
    };
    [
        (&["BOOL"], &[Boolean, Bigint]),
        (&["INT"], &[Bigint, Numeric]),
        (&["CHAR", "CLOB", "TEXT", "STRING"], &[]),
        (&["BLOB", "BINARY"], &[Bytea]),
        (&["REAL", "FLOA", "DOUB"], &[Double]),
        (
            &["DATETIME", "TIMESTAMP"],
            &[Timestamp, Timestamptz, Bigint, Double],
        ),
        (&["DATE"], &[Date, Timestamp, Timestamptz, Bigint, Double]),
        (&["TIME"], &[Time]),
        (&["JSON"], &[Jsonb]),
        (&["UUID"], &[Uuid]),
        (&["NUM", "DEC"], &[Numeric]),
    ]
};

/// Returns the candidate target types for a column's declared SQLite type, in order of preference. The last candidate can
/// hold every value. The flag says whether the declared type was recognized.
pub(super) fn candidates(declared: &str) -> (Vec<Kind>, bool) {
    let declared = declared.to_ascii_uppercase();
    let known = DECLARED
        .iter()
        .find(|(parts, _)| parts.iter().any(|part| declared.contains(part)));
    let first = known.map_or(&[Kind::Bigint, Kind::Double][..], |(_, kinds)| kinds);
    (
        [first, &[Kind::Text, Kind::Bytea]].concat(),
        known.is_some(),
    )
}

impl Kind {
    pub fn name(self) -> String {
        match self {
            Kind::Double => "double precision".to_owned(),
            other => format!("{other:?}").to_lowercase(),
        }
    }

    /// Whether this target type can represent the SQLite value.
    pub fn holds(self, value: ValueRef<'_>) -> bool {
        match (value, self) {
            (ValueRef::Null, _) | (_, Kind::Bytea) => true,
            (ValueRef::Integer(n), Kind::Boolean) => matches!(n, 0 | 1),
            (ValueRef::Integer(n), Kind::Double) => n.unsigned_abs() <= 1 << 53,
            (ValueRef::Integer(_), Kind::Bigint | Kind::Numeric | Kind::Jsonb | Kind::Text) => true,
            (ValueRef::Real(x), Kind::Numeric | Kind::Jsonb) => x.is_finite(),
            (ValueRef::Real(_), Kind::Double | Kind::Text) => true,
            (ValueRef::Text(bytes), _) => {
                str::from_utf8(bytes).is_ok_and(|text| self.holds_text(text))
            }
            _ => false,
        }
    }

    fn holds_text(self, value: &str) -> bool {
        let is = |of: DataType| exact::parse(value, &of).is_ok();
        // What follows `YYYY-MM-DD`. Other forms of dates are ambiguous.
        let is_iso = matches!(
            value.as_bytes(),
            [b'0'..=b'9', _, _, _, b'-', _, _, b'-', _, _, ..]
        );
        let time = value.get(10..).filter(|_| is_iso);
        let is_local = |time: &str| {
            time.bytes()
                .all(|b| b.is_ascii_digit() || b" T:.".contains(&b))
        };
        // Another spelling would no longer equal the text that refers to it.
        let is_plain_uuid = || value.len() == 36 && !value.bytes().any(|b| b.is_ascii_uppercase());
        match self {
            Kind::Text => !value.contains('\0'),
            Kind::Boolean => ["t", "f", "true", "false"]
                .iter()
                .any(|word| word.eq_ignore_ascii_case(value)),
            Kind::Date => time == Some("") && is(DataType::Date),
            Kind::Timestamp => time.is_some_and(is_local) && is(DataType::Timestamp),
            Kind::Timestamptz => time.is_some() && is(DataType::TimestampTz),
            Kind::Time => is_local(value) && is(TIME),
            Kind::Jsonb => is(DataType::Jsonb),
            Kind::Uuid => is_plain_uuid() && is(DataType::Uuid),
            Kind::Bigint | Kind::Bytea | Kind::Double | Kind::Numeric => false,
        }
    }

    /// Appends a SQLite value to `out` as this target type, in the text format of `COPY`. Requires that `holds` returns
    /// true for the value.
    pub fn write(self, value: ValueRef<'_>, out: &mut Vec<u8>) -> std::io::Result<()> {
        let mut number = String::new();
        let bytes = match value {
            ValueRef::Null => return out.write_all(br"\N"),
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes,
            ValueRef::Integer(n) => {
                number = n.to_string();
                number.as_bytes()
            }
            ValueRef::Real(x) => {
                text::format_float8(x, &mut number);
                number.as_bytes()
            }
        };
        if self == Kind::Bytea {
            out.write_all(br"\\x")?;
            return bytes.iter().try_for_each(|byte| write!(out, "{byte:02x}"));
        }
        for byte in bytes {
            match byte {
                b'\\' => out.extend(br"\\"),
                b'\t' => out.extend(br"\t"),
                b'\n' => out.extend(br"\n"),
                b'\r' => out.extend(br"\r"),
                _ => out.push(*byte),
            }
        }
        Ok(())
    }
}
