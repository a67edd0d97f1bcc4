//! The Arrow IPC stream in which results go to HTTP and native clients.
//!
//! IPC sends buffers as they are. Arrow's kernels leave arbitrary values in the slots of NULLs, such as that of a hidden row
//! of an outer join, and the last byte of a sliced bitmap has the bits of further rows. This writer sends neither (S1).

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, FixedSizeListArray, Float32Array, new_null_array};
use arrow::compute::interleave;
use arrow::datatypes::{DataType, Fields, Schema, SchemaRef};
use arrow_ipc::writer::StreamWriter;
use nodedb_expr::batch::batch_of;
use nodedb_types::{Failure, Result};

pub(crate) struct ArrowStream {
    schema: SchemaRef,
    writer: StreamWriter<Vec<u8>>,
}

pub(crate) fn encoding_failure(error: impl std::fmt::Display) -> Failure {
    Failure::internal(format!("rows could not be encoded: {error}"))
}

impl ArrowStream {
    pub fn new(fields: Fields) -> Result<ArrowStream> {
        let schema = Arc::new(Schema::new(fields));
        let writer = StreamWriter::try_new(Vec::new(), &schema).map_err(encoding_failure)?;
        Ok(ArrowStream { schema, writer })
    }

    /// Appends `rows` rows. `columns` must have the types of the stream's fields.
    pub fn write(
        &mut self,
        columns: impl Iterator<Item = Result<ArrayRef>>,
        rows: usize,
    ) -> Result<()> {
        let columns = columns.map(|own| without_unused_bytes(own?));
        let batch = batch_of(self.schema.clone(), columns.collect::<Result<_>>()?, rows)?;
        self.writer.write(&batch).map_err(encoding_failure)
    }

    /// Ends the stream. A result without rows needs this too: Arrow's decoder reads the schema only when more bytes follow.
    pub fn finish(&mut self) -> Result<()> {
        self.writer.finish().map_err(encoding_failure)
    }

    /// Returns the encoded bytes that the caller has not taken yet.
    pub fn written(&mut self) -> &mut Vec<u8> {
        self.writer.get_mut()
    }
}

/// Returns an equal array whose encoding depends only on its values.
fn without_unused_bytes(array: ArrayRef) -> Result<ArrayRef> {
    if array.nulls().is_none() && *array.data_type() != DataType::Boolean {
        return Ok(array);
    }
    let null: ArrayRef = match array.data_type() {
        // The elements of a vector are declared as not NULL.
        DataType::FixedSizeList(item, length) => {
            let zeros = Arc::new(Float32Array::from_value(0.0, *length as usize));
            Arc::new(FixedSizeListArray::new(
                item.clone(),
                *length,
                zeros,
                Some(vec![false].into()),
            ))
        }
        other => new_null_array(other, 1),
    };
    let source = |row| {
        if array.is_valid(row) {
            (0, row)
        } else {
            (1, 0)
        }
    };
    let sources = Vec::from_iter((0..array.len()).map(source));
    interleave(&[&array, &null], &sources).map_err(encoding_failure)
}

#[cfg(test)]
mod tests {
    use arrow::array::BooleanArray;
    use arrow::compute::nullif;
    use nodedb_expr::batch::array_of;
    use nodedb_types::{DataType, Value, arrow_map};

    use super::*;

    #[test]
    fn the_bytes_do_not_depend_on_rows_that_are_null_or_cut_off() {
        let vector = |x: f32| Value::Vector([x, x].into());
        for (of, shown, hidden) in [
            (DataType::Bool, Value::Bool(false), Value::Bool(true)),
            (DataType::Int8, Value::Int8(1), Value::Int8(2)),
            (DataType::Text(None), "a".into(), "secret".into()),
            (DataType::Vector(Some(2)), vector(1.0), vector(2.0)),
            (DataType::Vector(None), vector(1.0), vector(2.0)),
        ] {
            let encoded = |other: &Value| {
                let all = array_of(&of, [other, &shown, other]).unwrap();
                let nulls = nullif(&all, &BooleanArray::from(vec![true, false, false])).unwrap();
                let mut stream =
                    ArrowStream::new(vec![arrow_map::field("v", &of, true)].into()).unwrap();
                stream.write([Ok(all.slice(1, 1))].into_iter(), 1).unwrap();
                stream
                    .write([Ok(nulls.slice(0, 2))].into_iter(), 2)
                    .unwrap();
                stream.written().clone()
            };
            assert_eq!(encoded(&shown), encoded(&hidden), "{of:?}");
            assert_eq!(encoded(&shown), encoded(&Value::Null), "{of:?}");
        }
    }
}
