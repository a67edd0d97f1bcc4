//! The parameters of a Bind as values.

use nodedb_types::text::Style;
use nodedb_types::text::encoding::Encoding;
use nodedb_types::{DataType, Result, Value, budget};

use super::frame::Bind;
use super::{reply, value};

/// A parameter of so many bytes is compared with the one before it: reading it again costs more.
const SAME_BYTES_MIN: usize = 256;

/// Decodes the parameters of a Bind message. It holds copies of what it needs from the statement and the session, so that
/// decoding can run on another thread.
pub(super) struct Decoder {
    pub types: Vec<DataType>,
    pub style: Style,
    /// The time that parameters such as `now` and `today` refer to, in microseconds since 1970.
    pub now_us: i64,
    pub encoding: Encoding,
}

impl Decoder {
    pub(super) fn decode(&self, bind: &Bind) -> Result<Vec<Value>> {
        let format = |at| reply::format_of(&bind.parameter_formats, at);
        let mut values: Vec<Value> = Vec::with_capacity(self.types.len());
        for (at, (bytes, data_type)) in bind.parameters.iter().zip(&self.types).enumerate() {
            let length = bytes.as_ref().map_or(0, |bytes| bytes.len());
            budget::scan(length);
            budget::reserve(length);
            // A vector is shown and ordered by: the same long text twice.
            let same = at.checked_sub(1).filter(|before| {
                length >= SAME_BYTES_MIN
                    && bind.parameters[*before] == *bytes
                    && self.types[*before] == self.types[at]
                    && format(*before) == format(at)
            });
            values.push(match same {
                Some(before) => values[before].clone(),
                None => value::decode_parameter(
                    bytes.as_deref(),
                    format(at),
                    data_type,
                    (&self.style, self.encoding, self.now_us),
                )?,
            });
        }
        Ok(values)
    }
}
