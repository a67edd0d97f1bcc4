//! The Rust types in which a typed kernel returns its result.
//!
//! They are those of its operands, `bool`, owned text, and [`written`] text. An `Option` of one of them can be NULL.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::types::IntervalMonthDayNano;
use arrow::array::{
    ArrayData, ArrayRef, BooleanArray, BooleanBufferBuilder, LargeBinaryArray, StringArray,
    make_array,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::ArrowNativeType;
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::datetime::Interval;
use nodedb_types::numeric::{Narrow, Numeric};
use nodedb_types::value::{one_nan_f32, one_nan_f64};
use nodedb_types::{DataType, Value};

use super::BYTES_MAX;

/// A Rust type that can become a [`Value`], or an element of an Arrow array.
pub(in crate::function) trait Output {
    type Buffer: Buffer;

    fn into_value(self, returns: &DataType) -> Value;

    /// Returns false for NULL, and appends nothing then. Returns `None` if the buffer cannot take the value.
    fn append_to(self, buffer: &mut Self::Buffer) -> Option<bool>;
}

/// The values of an Arrow array that is being built.
pub(in crate::function) trait Buffer {
    fn with_room(rows: usize, returns: &DataType) -> Self;

    /// Appends the value that stands behind a NULL.
    fn push_default(&mut self);

    /// Returns `None` if the values do not make an array of the type `returns`.
    fn into_arrow(self, nulls: Option<NullBuffer>, returns: &DataType) -> Option<ArrayRef>;
}

impl<O: Output> Output for Option<O> {
    type Buffer = O::Buffer;

    fn into_value(self, returns: &DataType) -> Value {
        self.map_or(Value::Null, |value| value.into_value(returns))
    }

    #[inline]
    fn append_to(self, buffer: &mut O::Buffer) -> Option<bool> {
        self.map_or(Some(false), |value| value.append_to(buffer))
    }
}

impl<T: ArrowNativeType> Buffer for Vec<T> {
    fn with_room(rows: usize, _: &DataType) -> Vec<T> {
        Vec::with_capacity(rows)
    }

    #[inline]
    fn push_default(&mut self) {
        self.push(T::default());
    }

    fn into_arrow(self, nulls: Option<NullBuffer>, returns: &DataType) -> Option<ArrayRef> {
        let of = arrow_type(returns);
        if of.primitive_width() != Some(size_of::<T>()) {
            return None;
        }
        let data = ArrayData::builder(of).len(self.len()).nulls(nulls);
        let data = data.add_buffer(arrow::buffer::Buffer::from_vec(self));
        data.build().ok().map(make_array)
    }
}

/// Each line has the type, its usual variant of [`Value`], the SQL types with another variant, and its normalization.
macro_rules! fixed_width {
    ($($native:ty: $usual:ident [$($other:ident)*] $normal:path;)*) => {$(
        impl Output for $native {
            type Buffer = Vec<$native>;

            fn into_value(self, _returns: &DataType) -> Value {
                $(if *_returns == DataType::$other {
                    return Value::$other(self);
                })*
                Value::$usual(self)
            }

            #[inline]
            fn append_to(self, buffer: &mut Vec<$native>) -> Option<bool> {
                buffer.push($normal(self));
                Some(true)
            }
        }
    )*};
}

fixed_width! {
    i16: Int2 [] std::convert::identity;
    i32: Int4 [Date] std::convert::identity;
    i64: Int8 [Timestamp TimestampTz] std::convert::identity;
    f32: Float4 [] one_nan_f32;
    f64: Float8 [] one_nan_f64;
}

impl Output for Interval {
    type Buffer = Vec<IntervalMonthDayNano>;

    fn into_value(self, _: &DataType) -> Value {
        Value::Interval(self)
    }

    #[inline]
    fn append_to(self, buffer: &mut Vec<IntervalMonthDayNano>) -> Option<bool> {
        let nanos = self.micros.checked_mul(1000)?;
        buffer.push(IntervalMonthDayNano::new(self.months, self.days, nanos));
        Some(true)
    }
}

impl Buffer for BooleanBufferBuilder {
    fn with_room(rows: usize, _: &DataType) -> BooleanBufferBuilder {
        BooleanBufferBuilder::new(rows)
    }

    #[inline]
    fn push_default(&mut self) {
        self.append(false);
    }

    fn into_arrow(mut self, nulls: Option<NullBuffer>, _: &DataType) -> Option<ArrayRef> {
        Some(Arc::new(BooleanArray::new(self.finish(), nulls)))
    }
}

impl Output for bool {
    type Buffer = BooleanBufferBuilder;

    fn into_value(self, _: &DataType) -> Value {
        Value::Bool(self)
    }

    #[inline]
    fn append_to(self, buffer: &mut BooleanBufferBuilder) -> Option<bool> {
        buffer.append(self);
        Some(true)
    }
}

/// The buffer of numerics.
pub(in crate::function) enum NumericBuffer {
    /// The unscaled values, their precision and their scale.
    Fixed(Vec<i128>, u8, u8),
    /// The offsets of the values, and their bytes.
    Encoded(Vec<i64>, Vec<u8>),
}

impl Buffer for NumericBuffer {
    fn with_room(rows: usize, returns: &DataType) -> NumericBuffer {
        if let DataType::Numeric(Some((precision, scale))) = *returns {
            return NumericBuffer::Fixed(Vec::with_capacity(rows), precision, scale);
        }
        let mut offsets = Vec::with_capacity(rows + 1);
        offsets.push(0);
        NumericBuffer::Encoded(offsets, Vec::with_capacity(8 * rows + 32))
    }

    fn push_default(&mut self) {
        match self {
            NumericBuffer::Fixed(unscaled, ..) => unscaled.push(0),
            NumericBuffer::Encoded(offsets, bytes) => offsets.push(bytes.len() as i64),
        }
    }

    fn into_arrow(self, nulls: Option<NullBuffer>, returns: &DataType) -> Option<ArrayRef> {
        match self {
            NumericBuffer::Fixed(unscaled, ..) => unscaled.into_arrow(nulls, returns),
            NumericBuffer::Encoded(offsets, bytes) => {
                let offsets = OffsetBuffer::new(offsets.into());
                let array = LargeBinaryArray::try_new(offsets, bytes.into(), nulls).ok()?;
                Some(Arc::new(array))
            }
        }
    }
}

impl Output for Numeric {
    type Buffer = NumericBuffer;

    fn into_value(self, _: &DataType) -> Value {
        Value::Numeric(self)
    }

    #[inline]
    fn append_to(self, buffer: &mut NumericBuffer) -> Option<bool> {
        match buffer {
            NumericBuffer::Fixed(unscaled, precision, scale) => {
                unscaled.push(self.to_decimal128(*precision, *scale).ok()?);
                Some(true)
            }
            NumericBuffer::Encoded(offsets, bytes) => {
                self.borrowed().write(bytes);
                offsets.push(bytes.len() as i64);
                (bytes.len() <= BYTES_MAX).then_some(true)
            }
        }
    }
}

impl Output for Narrow {
    type Buffer = NumericBuffer;

    fn into_value(self, _: &DataType) -> Value {
        Value::Numeric(self.into())
    }

    #[inline(always)]
    fn append_to(self, buffer: &mut NumericBuffer) -> Option<bool> {
        match buffer {
            NumericBuffer::Fixed(unscaled, precision, scale) => {
                unscaled.push(self.to_decimal128(*precision, *scale)?);
            }
            NumericBuffer::Encoded(offsets, bytes) => {
                self.write(bytes);
                offsets.push(bytes.len() as i64);
            }
        }
        Some(true)
    }
}

/// The buffer of texts.
pub(in crate::function) struct TextBuffer {
    offsets: Vec<i32>,
    text: String,
}

impl TextBuffer {
    /// Appends the value that `write` adds to the text.
    #[inline]
    fn push(&mut self, write: impl FnOnce(&mut String)) -> Option<bool> {
        write(&mut self.text);
        self.offsets.push(self.text.len() as i32);
        (self.text.len() <= BYTES_MAX).then_some(true)
    }

    /// Appends a finished value. One that is too long is not copied.
    #[inline]
    fn push_str(&mut self, value: &str) -> Option<bool> {
        if value.len() > BYTES_MAX {
            return None;
        }
        self.push(|out| out.push_str(value))
    }
}

impl Buffer for TextBuffer {
    fn with_room(rows: usize, _: &DataType) -> TextBuffer {
        let mut offsets = Vec::with_capacity(rows + 1);
        offsets.push(0);
        TextBuffer {
            offsets,
            text: String::with_capacity(8 * rows),
        }
    }

    #[inline]
    fn push_default(&mut self) {
        self.offsets.push(self.text.len() as i32);
    }

    fn into_arrow(self, nulls: Option<NullBuffer>, _: &DataType) -> Option<ArrayRef> {
        let offsets = OffsetBuffer::new(self.offsets.into());
        let array = StringArray::try_new(offsets, self.text.into_bytes().into(), nulls).ok()?;
        Some(Arc::new(array))
    }
}

fn text_value(text: String, returns: &DataType) -> Value {
    match returns {
        DataType::Jsonb => Value::Jsonb(text),
        _ => Value::Text(text),
    }
}

impl Output for &str {
    type Buffer = TextBuffer;

    fn into_value(self, returns: &DataType) -> Value {
        text_value(self.to_owned(), returns)
    }

    #[inline]
    fn append_to(self, buffer: &mut TextBuffer) -> Option<bool> {
        buffer.push_str(self)
    }
}

impl Output for String {
    type Buffer = TextBuffer;

    fn into_value(self, returns: &DataType) -> Value {
        text_value(self, returns)
    }

    #[inline]
    fn append_to(self, buffer: &mut TextBuffer) -> Option<bool> {
        buffer.push_str(&self)
    }
}

impl Output for Cow<'_, str> {
    type Buffer = TextBuffer;

    fn into_value(self, returns: &DataType) -> Value {
        text_value(self.into_owned(), returns)
    }

    #[inline]
    fn append_to(self, buffer: &mut TextBuffer) -> Option<bool> {
        buffer.push_str(&self)
    }
}

/// A text that [`written`] returns.
pub(in crate::function) struct Written<F>(F);

/// Returns the text that `write` appends to a string. A fast path needs no allocation for it. The string may already hold
/// the texts of other rows, which `write` must not change.
#[inline]
pub(in crate::function) fn written<F: FnOnce(&mut String)>(write: F) -> Written<F> {
    Written(write)
}

impl<F: FnOnce(&mut String)> Output for Written<F> {
    type Buffer = TextBuffer;

    fn into_value(self, returns: &DataType) -> Value {
        let mut text = String::new();
        (self.0)(&mut text);
        text_value(text, returns)
    }

    #[inline]
    fn append_to(self, buffer: &mut TextBuffer) -> Option<bool> {
        buffer.push(self.0)
    }
}
