//! The size of rows in bytes.

use arrow::array::{Array, ArrayRef, AsArray, MutableArrayData, RecordBatch, make_array};
use arrow::datatypes::DataType as Arrow;
use datafusion_common::Result;
use nodedb_expr::size::null_bytes;
use nodedb_types::{DataType, budget};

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
        let shared = used(output).saturating_sub(2 * used(&distinct(input)) + budget::held());
        budget::reserve(shared);
    }
}

/// Returns one array of each set that shares its values.
fn distinct(columns: &[ArrayRef]) -> Vec<ArrayRef> {
    let mut seen = std::collections::HashSet::new();
    let is_new = |array: &&ArrayRef| {
        let data = array.to_data();
        let values = data.child_data().first().unwrap_or(&data).buffers().last();
        seen.insert(values.map(|own| own.as_ptr()))
    };
    columns.iter().filter(is_new).cloned().collect()
}

/// What an operator keeps for each row of its input.
#[derive(Clone, Copy)]
pub(super) struct Kept {
    /// The number of copies of the row.
    pub copies: usize,
    /// The memory beside the copies.
    pub state_bytes: usize,
}

/// Returns how many rows of `batch` an operator may take at a time. Fails with 53200 if the statement has no room for what
/// the operator keeps of one row.
pub(super) fn rows_to_copy(batch: &RecordBatch, kept: Kept) -> nodedb_types::Result<usize> {
    let columns = batch.columns();
    if is_small(columns, kept.copies) && kept.state_bytes * batch.num_rows() <= UNCHARGED_BYTES {
        return Ok(usize::MAX);
    }
    let widest = columns.iter().map(|array| of_widest(&**array));
    let bytes = widest.sum::<usize>() * kept.copies + kept.state_bytes;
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

/// Returns the bytes to charge for an aggregate's state that holds `bytes`. Its result takes the full width of a vector of
/// the type `of`, even if it is NULL.
pub(super) fn with_result(bytes: usize, of: DataType) -> usize {
    match of {
        DataType::Vector(Some(dimensions)) => bytes.max(usize::from(dimensions) * size_of::<f32>()),
        _ => bytes,
    }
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
        Arrow::List(item) if let Some(width) = item.data_type().primitive_width() => {
            width * array.as_list::<i32>().value_length(row) as usize
        }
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
        Arrow::List(item) if let Some(width) = item.data_type().primitive_width() => {
            width * longest(array.as_list::<i32>().value_offsets())
        }
        Arrow::Boolean => 1,
        vector @ Arrow::FixedSizeList(..) => null_bytes(vector),
        Arrow::FixedSizeBinary(bytes) => *bytes as usize,
        other => other
            .primitive_width()
            .unwrap_or_else(|| array.get_buffer_memory_size() / array.len().max(1)),
    }
}
