//! The size of rows in bytes.

use arrow::array::{Array, ArrayRef, AsArray, MutableArrayData, make_array};
use arrow::datatypes::DataType as Arrow;
use datafusion_common::Result;
use nodedb_types::budget;

/// The bytes that an operator may copy from one batch before it charges them.
const UNCHARGED_BYTES: usize = 16 << 20;

fn is_small(columns: &[ArrayRef], copies: usize) -> bool {
    let sizes = columns.iter().map(|array| array.get_buffer_memory_size());
    sizes.sum::<usize>() * copies <= UNCHARGED_BYTES
}

/// Checks that the running budget scope has room for `output`, which it has computed from `input`. Columns that share one
/// array take no memory yet, but the next operator copies each of them.
pub(super) fn reserve_shared(input: &[ArrayRef], output: &[ArrayRef]) {
    if !is_small(output, 1) {
        let shared = used(output).saturating_sub(2 * used(input) + budget::held());
        budget::reserve(shared);
    }
}

/// Returns how many rows an operator may take at a time if it keeps `copies` copies of each. Fails with 53200 if the
/// statement has no room for the copies of one row.
pub(super) fn rows_to_copy(columns: &[ArrayRef], copies: usize) -> nodedb_types::Result<usize> {
    if is_small(columns, copies) {
        return Ok(usize::MAX);
    }
    let bytes = columns
        .iter()
        .map(|array| of_widest(&**array))
        .sum::<usize>()
        * copies;
    budget::scope(|| {
        budget::reserve(bytes);
        Ok((UNCHARGED_BYTES / bytes.max(1)).max(1))
    })
}

/// Returns the size in bytes of the rows in the arrays. If an array is a slice of a larger buffer, only the slice counts.
pub(super) fn used(columns: &[ArrayRef]) -> usize {
    let bytes = |array: &ArrayRef| {
        let used = array.to_data().get_slice_memory_size();
        used.unwrap_or_else(|_| array.get_buffer_memory_size())
    };
    columns.iter().map(bytes).sum()
}

/// Copies each array into buffers of its own, unless it already uses most of its current buffers.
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

/// Concatenates arrays of the same type.
pub(super) fn concat(arrays: &[ArrayRef]) -> Result<ArrayRef> {
    let arrays: Vec<&dyn Array> = arrays.iter().map(|a| &**a).collect();
    Ok(arrow::compute::concat(&arrays)?)
}

/// Returns the size in bytes of the value at `row`.
pub(super) fn of_value(array: &dyn Array, row: usize) -> usize {
    match array.data_type() {
        Arrow::Utf8 => array.as_string::<i32>().value_length(row) as usize,
        Arrow::Binary => array.as_binary::<i32>().value_length(row) as usize,
        Arrow::LargeBinary => array.as_binary::<i64>().value_length(row) as usize,
        _ => of_widest(array),
    }
}

/// Returns the size in bytes of an array's longest value. For Arrow types that only DataFusion's own operators produce, it
/// returns the average size instead.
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
