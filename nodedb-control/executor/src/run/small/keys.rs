//! Keys by which the small executor sorts, groups and joins rows.

use arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray};
use arrow::compute::SortOptions;
use arrow::datatypes::{
    DataType as Arrow, Int32Type, Int64Type, TimeUnit, TimestampMicrosecondType, UInt32Type,
};
use arrow::row::{self, RowConverter, SortField};

use super::Outcome;

/// Keys of more columns are encoded, which takes less memory.
const NUMBERS_MAX: usize = 4;

/// The keys of some rows. The form depends only on the Arrow types, so keys of equal types can be compared.
pub(super) enum Keys {
    /// For each row, `width` numbers. This form has no cost of setup.
    Numbers {
        all: Vec<i128>,
        width: usize,
    },
    Encoded(row::Rows),
}

/// The key of one row. Keys are equal if their values have equal bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Key<'a> {
    Numbers(&'a [i128]),
    Encoded(&'a [u8]),
}

fn fill<'a, T: ArrowPrimitiveType<Native: Into<i128>>>(
    slots: impl Iterator<Item = &'a mut i128>,
    array: &ArrayRef,
    options: SortOptions,
) {
    for (slot, value) in slots.zip(array.as_primitive::<T>()) {
        *slot = match value.map(Into::<i128>::into) {
            Some(number) if options.descending => -number,
            Some(number) => number,
            None if options.nulls_first => i128::MIN,
            None => i128::MAX,
        };
    }
}

impl Keys {
    /// Creates the keys of at least one column, for tests of equality.
    pub(super) fn of(arrays: &[ArrayRef]) -> Outcome<Keys> {
        Keys::ordered(arrays, |_| SortOptions::default())
    }

    /// Creates the keys of at least one column. `options` gives the order of the column at each position.
    pub(super) fn ordered(
        arrays: &[ArrayRef],
        options: impl Fn(usize) -> SortOptions,
    ) -> Outcome<Keys> {
        if let Some(keys) = Keys::numbers(arrays, &options) {
            return Ok(keys);
        }
        let field = |(at, array): (usize, &ArrayRef)| {
            SortField::new_with_options(array.data_type().clone(), options(at))
        };
        let converter = RowConverter::new(arrays.iter().enumerate().map(field).collect())?;
        Ok(Keys::Encoded(converter.convert_columns(arrays)?))
    }

    fn numbers(arrays: &[ArrayRef], options: &dyn Fn(usize) -> SortOptions) -> Option<Keys> {
        let width = Some(arrays.len()).filter(|width| *width <= NUMBERS_MAX)?;
        let mut all = vec![0; width * arrays[0].len()];
        for (at, array) in arrays.iter().enumerate() {
            let slots = all.iter_mut().skip(at).step_by(width);
            match array.data_type() {
                Arrow::UInt32 => fill::<UInt32Type>(slots, array, options(at)),
                Arrow::Int32 => fill::<Int32Type>(slots, array, options(at)),
                Arrow::Int64 => fill::<Int64Type>(slots, array, options(at)),
                Arrow::Timestamp(TimeUnit::Microsecond, _) => {
                    fill::<TimestampMicrosecondType>(slots, array, options(at))
                }
                _ => return None,
            }
        }
        Some(Keys::Numbers { all, width })
    }

    #[inline]
    pub(super) fn row(&self, at: u32) -> Key<'_> {
        match self {
            Keys::Numbers { all, width } => Key::Numbers(&all[at as usize * width..][..*width]),
            Keys::Encoded(rows) => Key::Encoded(rows.row(at as usize).data()),
        }
    }

    /// Returns the positions of the rows in the order of their keys. The sort is stable.
    pub(super) fn sorted(&self) -> Vec<u32> {
        let rows = match self {
            Keys::Numbers { all, width } => all.len() / width,
            Keys::Encoded(rows) => rows.num_rows(),
        };
        let mut positions = Vec::from_iter(0..rows as u32);
        positions.sort_by_key(|at| self.row(*at));
        positions
    }
}

impl Key<'_> {
    /// Copies the key as bytes, for tests of equality.
    pub(super) fn to_vec(self) -> Vec<u8> {
        match self {
            Key::Numbers(all) => all.iter().flat_map(|number| number.to_le_bytes()).collect(),
            Key::Encoded(bytes) => bytes.to_vec(),
        }
    }
}
