//! Buffers for the values of one column. Arrow's builders finish through `ArrayData`, which costs more than a few rows do.

use arrow::array::types::{ArrowPrimitiveType, ByteArrayType};
use arrow::array::{GenericByteArray, NullBufferBuilder, OffsetSizeTrait, PrimitiveArray};
use arrow::buffer::OffsetBuffer;
use arrow::error::ArrowError;

/// Rows that a new column has room for. Arrow's builders begin with 1,024.
pub(super) const ROWS: usize = 8;
/// Bytes that a new column of texts has room for.
const BYTES: usize = 256;

/// Values of a fixed width.
pub(super) struct Fixed<T: ArrowPrimitiveType> {
    values: Vec<T::Native>,
    nulls: NullBufferBuilder,
}

impl<T: ArrowPrimitiveType> Fixed<T> {
    pub(super) fn new() -> Fixed<T> {
        Fixed {
            values: Vec::with_capacity(ROWS),
            nulls: NullBufferBuilder::new(ROWS),
        }
    }

    #[inline]
    pub(super) fn append_value(&mut self, value: T::Native) {
        self.values.push(value);
        self.nulls.append_non_null();
    }

    pub(super) fn append_null(&mut self) {
        self.values.push(T::Native::default());
        self.nulls.append_null();
    }

    /// Returns the array and leaves the buffer empty.
    pub(super) fn finish(&mut self) -> PrimitiveArray<T> {
        PrimitiveArray::new(std::mem::take(&mut self.values).into(), self.nulls.finish())
    }
}

/// Values of varying length.
pub(super) struct Varying<O> {
    /// Where each value begins.
    starts: Vec<O>,
    bytes: Vec<u8>,
    nulls: NullBufferBuilder,
}

impl<O: OffsetSizeTrait> Varying<O> {
    pub(super) fn new() -> Varying<O> {
        Varying {
            starts: Vec::with_capacity(ROWS + 1),
            bytes: Vec::with_capacity(BYTES),
            nulls: NullBufferBuilder::new(ROWS),
        }
    }

    #[inline]
    fn push_offset(&mut self) {
        let offset = O::from_usize(self.bytes.len());
        self.starts
            .push(offset.expect("a batch is smaller than its offsets can address"));
    }

    #[inline]
    pub(super) fn append_value(&mut self, value: impl AsRef<[u8]>) {
        self.push_offset();
        self.bytes.extend_from_slice(value.as_ref());
        self.nulls.append_non_null();
    }

    pub(super) fn append_null(&mut self) {
        self.push_offset();
        self.nulls.append_null();
    }

    /// Returns the array and leaves the buffer empty. Fails if `T` is text and a value is not UTF-8.
    pub(super) fn finish<T: ByteArrayType<Offset = O>>(
        &mut self,
    ) -> Result<GenericByteArray<T>, ArrowError> {
        self.push_offset();
        let offsets = OffsetBuffer::new(std::mem::take(&mut self.starts).into());
        let bytes = std::mem::take(&mut self.bytes);
        GenericByteArray::try_new(offsets, bytes.into(), self.nulls.finish())
    }
}
