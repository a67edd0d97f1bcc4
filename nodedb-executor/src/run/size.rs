//! The size of rows in bytes.

use arrow::array::{Array, ArrayRef, AsArray, MutableArrayData, make_array};
use arrow::datatypes::DataType as Arrow;
use datafusion_common::Result;

/// Bytes of the rows themselves, not of the buffers that they are parts of.
pub(super) fn used(columns: &[ArrayRef]) -> usize {
    let bytes = |array: &ArrayRef| {
        let used = array.to_data().get_slice_memory_size();
        used.unwrap_or_else(|_| array.get_buffer_memory_size())
    };
    columns.iter().map(bytes).sum()
}

/// The same rows in buffers of their own, unless they take most of those that they are in.
pub(super) fn compact(columns: Vec<ArrayRef>) -> Result<Vec<ArrayRef>> {
    let compact = |array: ArrayRef| {
        let used = used(std::slice::from_ref(&array));
        if array.get_buffer_memory_size() <= 2 * used + 1024 {
            return Ok(array);
        }
        let data = array.to_data();
        let mut copy = MutableArrayData::new(vec![&data], false, data.len());
        copy.try_extend(0, 0, data.len())?;
        Ok(make_array(copy.freeze()))
    };
    columns.into_iter().map(compact).collect()
}

/// Arrays of one type, one after the other.
pub(super) fn concat(arrays: &[ArrayRef]) -> Result<ArrayRef> {
    let arrays: Vec<&dyn Array> = arrays.iter().map(|a| &**a).collect();
    Ok(arrow::compute::concat(&arrays)?)
}

/// Bytes of one value.
pub(super) fn of_value(array: &dyn Array, row: usize) -> usize {
    match array.data_type() {
        Arrow::Utf8 => array.as_string::<i32>().value_length(row) as usize,
        Arrow::Binary => array.as_binary::<i32>().value_length(row) as usize,
        Arrow::LargeBinary => array.as_binary::<i64>().value_length(row) as usize,
        _ => of_widest(array),
    }
}

/// Bytes of the longest value; an average for types that only operators of other makes give.
pub(super) fn of_widest(array: &dyn Array) -> usize {
    let longest = |offsets: &[i32]| {
        let lengths = offsets.windows(2).map(|pair| pair[1] - pair[0]);
        lengths.max().unwrap_or(0) as usize
    };
    match array.data_type() {
        Arrow::Utf8 => longest(array.as_string::<i32>().value_offsets()),
        Arrow::Binary => longest(array.as_binary::<i32>().value_offsets()),
        Arrow::LargeBinary => (0..array.len())
            .map(|row| of_value(array, row))
            .max()
            .unwrap_or(0),
        Arrow::Boolean => 1,
        Arrow::FixedSizeBinary(bytes) => *bytes as usize,
        other => other
            .primitive_width()
            .unwrap_or_else(|| array.get_buffer_memory_size() / array.len().max(1)),
    }
}
