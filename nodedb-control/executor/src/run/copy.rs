//! The Arrow kernels whose result can be far larger than their input. A kernel cannot be interrupted, so these versions
//! reserve its memory first (P5). Operators must not call the originals, and `clippy.toml` checks that.
#![allow(clippy::disallowed_methods, reason = "this module wraps them")]

use arrow::array::{Array, ArrayRef, AsArray, UInt32Array};
use arrow::datatypes::DataType as Arrow;
use arrow::error::ArrowError;
use nodedb_expr::size::null_bytes;
use nodedb_types::budget;

use super::size::of_value;

/// Reserves `rows` values of the type `of`. `sizes` is read only if values of that type differ in size.
fn reserve(of: &Arrow, rows: usize, sizes: impl Iterator<Item = usize>) {
    let varying = match of {
        Arrow::Utf8 | Arrow::Binary | Arrow::LargeBinary | Arrow::List(_) => sizes.sum(),
        _ => 0,
    };
    budget::reserve(varying + null_bytes(of) * rows);
}

/// Copies the values at `positions`, which may repeat. A NULL position gives NULL.
pub(super) fn take(array: &dyn Array, positions: &UInt32Array) -> Result<ArrayRef, ArrowError> {
    let of = array.data_type();
    match array
        .as_string_opt::<i32>()
        .map(|texts| texts.value_offsets())
    {
        // Joins copy many texts, so these get a loop of their own.
        Some(offsets) if positions.null_count() == 0 => {
            let size = |at: &u32| (offsets[*at as usize + 1] - offsets[*at as usize]) as usize;
            reserve(of, positions.len(), positions.values().iter().map(size));
        }
        _ => {
            let size = |at| of_value(array, at as usize);
            reserve(of, positions.len(), positions.iter().flatten().map(size));
        }
    }
    arrow::compute::take(array, positions, None)
}

/// Copies values from arrays of one type. Each of `places` is the number of an array and a position in it.
pub(super) fn interleave(
    arrays: &[&dyn Array],
    places: &[(usize, usize)],
) -> Result<ArrayRef, ArrowError> {
    if let Some(of) = arrays.first().map(|first| first.data_type()) {
        let texts = arrays
            .iter()
            .map_while(|array| array.as_string_opt::<i32>());
        let offsets = Vec::from_iter(texts.map(|own| own.value_offsets()));
        let sizes = places.iter().map(|&(array, at)| match offsets.get(array) {
            Some(own) => (own[at + 1] - own[at]) as usize,
            None => of_value(arrays[array], at),
        });
        reserve(of, places.len(), sizes);
    }
    arrow::compute::interleave(arrays, places)
}

/// Returns an array of NULLs. A NULL vector takes the room of all its dimensions.
pub(super) fn nulls(of: &Arrow, rows: usize) -> ArrayRef {
    reserve(of, rows, std::iter::empty());
    arrow::array::new_null_array(of, rows)
}
