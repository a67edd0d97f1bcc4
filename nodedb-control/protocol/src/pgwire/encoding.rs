//! Converts values between UTF-8 and a client's encoding.
//!
//! Values are read and written in UTF-8, and converted as a step of their own. So other clients pay only for one test.
//! A text form is converted as a whole. Binary forms have text inside of arrays and rows, with its length in front.

use std::borrow::Cow;

use bytes::{BufMut, BytesMut};
use nodedb_expr::catalog::ResultColumn;
use nodedb_types::datatype::table::string::CHAR;
use nodedb_types::limits::ROW_DEPTH_MAX;
use nodedb_types::text::encoding::Encoding;
use nodedb_types::{DataType, Failure, Result, SqlState};

use super::frame::Format;
use super::reply::format_of;

/// The direction of a conversion between UTF-8 and a client's encoding.
#[derive(Clone, Copy)]
pub(super) enum Conversion {
    FromClient(Encoding),
    ToClient(Encoding),
}

impl Conversion {
    pub(super) fn text(self, bytes: &[u8]) -> Result<Vec<u8>> {
        match self {
            Conversion::FromClient(encoding) => {
                Ok(encoding.decode(bytes)?.into_owned().into_bytes())
            }
            Conversion::ToClient(encoding) => encoding
                .encode(&Encoding::Utf8.decode(bytes)?)
                .map(Cow::into_owned),
        }
    }

    /// Converts the encoding of the text inside a value's binary form. `depth` is the number of arrays and rows that
    /// enclose the value.
    pub(super) fn binary(self, mut bytes: &[u8], of: DataType, depth: usize) -> Result<Vec<u8>> {
        if depth > 2 * ROW_DEPTH_MAX {
            return Err(malformed());
        }
        let (rest, mut out) = (&mut bytes, Vec::new());
        match of {
            DataType::Array(element) => {
                let dimensions = copy_word(rest, &mut out)?;
                // The flags, the elements' type, and the bounds.
                for _ in 0..2 + 2 * i64::from(dimensions) {
                    copy_word(rest, &mut out)?;
                }
                while !rest.is_empty() {
                    field(rest, &mut out, |own| {
                        self.binary(own, element.into(), depth + 1)
                    })?;
                }
            }
            DataType::Record(row) => {
                let fields = row.fields();
                for at in 0..copy_word(rest, &mut out)?.max(0) as usize {
                    let named = DataType::from_oid(copy_word(rest, &mut out)? as u32);
                    let known = fields.as_ref().and_then(|all| Some(all.get(at)?.data_type));
                    let what = "in this client encoding, the binary form of a record with user-defined types";
                    let of = known.or(named).ok_or_else(|| Failure::unsupported(what))?;
                    field(rest, &mut out, |own| self.binary(own, of, depth + 1))?;
                }
                out.extend(*rest);
            }
            CHAR => out.extend(*rest),
            DataType::Text(_) | DataType::Char(_) | DataType::Jsonb => return self.text(rest),
            DataType::Logical(_) if of.is_enum() => return self.text(rest),
            DataType::Logical(_) => match of.definition().catalog_name {
                "bpchar" | "citext" | "json" | "jsonpath" => return self.text(rest),
                name @ ("tsquery" | "tsvector") => {
                    return Err(Failure::unsupported(format!(
                        "in this client encoding, the binary form of {name}"
                    )));
                }
                _ => out.extend(*rest),
            },
            _ => out.extend(*rest),
        }
        Ok(out)
    }
}

/// Converts the fields of a row to the client's encoding, in place. The row runs from `start` to the end of `out`, and
/// begins with its field count.
pub(super) fn convert_row(
    out: &mut BytesMut,
    start: usize,
    columns: &[ResultColumn],
    (formats, encoding): (&[Format], Encoding),
) -> Result<()> {
    let (conversion, mut converted) = (Conversion::ToClient(encoding), Vec::new());
    let start = start + size_of::<u16>();
    let mut rest = &out[start..];
    for (at, column) in columns.iter().enumerate() {
        field(&mut rest, &mut converted, |own| {
            match format_of(formats, at) {
                Format::Text => conversion.text(own),
                Format::Binary => conversion.binary(own, column.data_type, 0),
            }
        })?;
    }
    out.truncate(start);
    out.put_slice(&converted);
    Ok(())
}

fn malformed() -> Failure {
    Failure::new(
        SqlState::InvalidBinaryRepresentation,
        "incorrect binary data format",
    )
}

fn word(rest: &mut &[u8]) -> Result<i32> {
    let (word, behind) = rest.split_first_chunk().ok_or_else(malformed)?;
    *rest = behind;
    Ok(i32::from_be_bytes(*word))
}

fn copy_word(rest: &mut &[u8], out: &mut Vec<u8>) -> Result<i32> {
    word(rest).inspect(|word| out.put_i32(*word))
}

/// Converts a value that has its length in front, or -1 for NULL.
fn field(
    rest: &mut &[u8],
    out: &mut Vec<u8>,
    convert: impl FnOnce(&[u8]) -> Result<Vec<u8>>,
) -> Result<()> {
    let Ok(length) = usize::try_from(word(rest)?) else {
        out.put_i32(-1);
        return Ok(());
    };
    let converted = convert(rest.split_off(..length).ok_or_else(malformed)?)?;
    out.put_u32(converted.len() as u32);
    out.extend(converted);
    Ok(())
}
