//! A block: the rows of an input that are processed in one step, with their join keys.

use arrow::array::{Array, ArrayRef};
use arrow::buffer::NullBuffer;
use nodedb_types::Result;

use super::column::{Column, SEED, mixed};
use super::input::Rows;
use super::program::{Program, Side};

pub(super) struct Block {
    pub rows: Rows,
    /// The join key values of this block's rows, normally one column per key. A key that is compared with
    /// `IS NOT DISTINCT FROM` takes two columns: a NULL flag and the value.
    pub keys: Vec<Column>,
    /// A mask of the rows that can match in the join. It excludes rows ruled out by a NULL key. `None` means all rows.
    pub joinable: Option<NullBuffer>,
    /// The values that the join compares for `IN` or `ANY`, for the rows of this block. There is one column per comparison,
    /// and `nulls` has its NULL mask.
    pub operands: Vec<Column>,
    pub nulls: Vec<Option<NullBuffer>>,
    /// Whether rows are hashed by one key alone, and all its values fit into 32 bits. Such keys are equal if their tags are.
    pub has_exact_tags: bool,
}

impl Block {
    pub(super) fn new(program: &Program, side: Side, rows: Rows) -> Result<Block> {
        let mut keys = Vec::with_capacity(program.keys.len());
        let mut joinable = None;
        for key in &program.keys {
            let array = &rows.columns[key.operands.at(side)];
            let nulls = array.logical_nulls();
            let column = Column::new(array, key.operands.data_type)?;
            if key.nulls_match {
                keys.push(Column::of_nulls(nulls.as_ref(), rows.count));
                keys.push(column.cleared(nulls.as_ref()));
            } else {
                joinable = NullBuffer::union(joinable.as_ref(), nulls.as_ref());
                keys.push(column);
            }
        }
        let (mut operands, mut nulls) = (Vec::new(), Vec::new());
        for comparison in &program.comparisons {
            let array = &rows.columns[comparison.operands.at(side)];
            operands.push(Column::new(array, comparison.operands.data_type)?);
            nulls.push(array.logical_nulls());
        }
        let has_exact_tags = match (&keys[..], &operands[..]) {
            ([Column::Word(values)], []) => {
                values.iter().fold(0, |all, v| all | high_bits(*v)) == 0
            }
            _ => false,
        };
        Ok(Block {
            has_exact_tags,
            rows,
            keys,
            joinable,
            operands,
            nulls,
        })
    }

    pub(super) fn is_joinable(&self, row: usize) -> bool {
        !is_null(&self.joinable, row)
    }

    /// Whether a row has a NULL operand in any comparison of the mark join.
    pub(super) fn has_null_operand(&self, row: usize) -> bool {
        self.nulls.iter().any(|nulls| is_null(nulls, row))
    }

    /// The extra memory in bytes that the join keys and operands use. Buffers that they share with the rows are not
    /// counted.
    pub(super) fn bytes_beside_rows(&self) -> usize {
        let columns = self.keys.iter().chain(&self.operands);
        let is_shared = |column: &Column| {
            let mut arrays = self.rows.columns.iter();
            arrays.any(|array: &ArrayRef| column.is_shared_with(array))
        };
        let own = columns.filter(|column| !is_shared(column));
        own.map(Column::bytes).sum()
    }
}

pub(super) fn is_null(nulls: &Option<NullBuffer>, row: usize) -> bool {
    nulls.as_ref().is_some_and(|nulls| nulls.is_null(row))
}

/// Is 0 exactly for the values of an `i32`.
fn high_bits(value: i64) -> u32 {
    (value.wrapping_add(1 << 31) >> 32) as u32
}

/// Hashes a single key. The low 32 bits are its tag in a hash table. They differ for all values of an `i32`.
fn hash_of_word(value: i64) -> u64 {
    let tag = value as u32 ^ high_bits(value).wrapping_mul(0x9e37_79b1);
    (mixed(SEED, value as u64) & !u64::from(u32::MAX)) | u64::from(tag)
}

/// Hashes each of `rows` rows over the given columns. Without columns, all rows get the same hash.
pub(super) fn hashes<'a>(columns: impl Iterator<Item = &'a Column>, rows: usize) -> Vec<u64> {
    let columns = Vec::from_iter(columns);
    if let [Column::Word(values)] = columns[..] {
        return values.iter().map(|value| hash_of_word(*value)).collect();
    }
    let mut hashes = vec![SEED; rows];
    for column in columns {
        column.mix_into(&mut hashes);
    }
    hashes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tag_of_a_narrow_key_is_the_key() {
        for value in [i32::MIN, -1, 0, 1, i32::MAX] {
            assert_eq!(high_bits(value.into()), 0);
            assert_eq!(hash_of_word(value.into()) as i32, value);
        }
        for value in [i64::MIN, -(1 << 31) - 1, 1 << 31, 1 << 32, i64::MAX] {
            assert_ne!(high_bits(value), 0);
        }
    }
}
