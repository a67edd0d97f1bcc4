//! The memory that a listener needs to encode result rows (P5).
//!
//! The encoding of a row cannot pause, so its size is bounded beforehand. Rows can be far larger encoded
//! than in their batch:
//!
//! * The columns of a batch can share one array, so `SELECT a, a, a, …` costs its statement the size of `a` once.
//! * Arrays and row values *expand*. They hold `char(n)` values without their blanks, and fields without their names. Each
//!   level of nesting doubles the quotes of their text. Ranges hold numbers without their zeros. In Arrow, a NULL vector
//!   takes the room of all its dimensions.

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use nodedb_types::arrow_map::value_at;
use nodedb_types::datatype::table::range;
use nodedb_types::datatype::{Physical, RowType};
use nodedb_types::limits::VALUE_BYTES_MAX;
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

/// Batches up to this size need no closer look, bytes.
const SMALL_BATCH_BYTES: usize = 1 << 20;
/// The bytes that are encoded at a time, unless one row has more.
const PART_BYTES: usize = 4 << 20;
/// Up to this depth of nesting, quotes enlarge a text only by a small factor.
const PLAIN_DEPTH: u32 = 3;
/// Up to this length, the names of fields enlarge a JSON object only by a small factor.
const PLAIN_NAME_BYTES: usize = 24;

/// Returns the bytes of the largest row of a batch, or 0 if the batch is small. Fails with 53200 if that row does not fit
/// into the memory for statements. With `has_escapes`, texts count as long as they are in JSON.
pub fn largest_row(batch: &RecordBatch, has_escapes: bool) -> Result<usize> {
    if batch.get_array_memory_size() <= SMALL_BATCH_BYTES {
        return Ok(0);
    }
    let columns = batch.columns().iter().filter(|_| has_escapes);
    let texts = Vec::from_iter(columns.filter_map(|array| array.as_string_opt::<i32>()));
    let sizes = (0..batch.num_rows()).map(|row| match row_bytes(batch, row) {
        bytes if bytes <= SMALL_BATCH_BYTES => bytes,
        bytes => (texts.iter()).fold(bytes, |sum, own| sum + escape_bytes(own.value(row))),
    });
    let largest = sizes.max().unwrap_or_default();
    budget::scope(|| {
        budget::reserve(largest);
        Ok(largest)
    })
}

/// Cuts a batch into parts of at most `rows_max` rows, each of which is small enough to be encoded at once. `rows_max` must
/// not be 0.
pub fn parts(batch: &RecordBatch, rows_max: usize) -> impl Iterator<Item = RecordBatch> {
    let is_small = batch.get_array_memory_size() <= PART_BYTES;
    let mut from = 0;
    std::iter::from_fn(move || {
        let mut rows = rows_max.min(batch.num_rows() - from);
        if !is_small {
            let mut bytes = 0;
            let full = (from..from + rows).position(|row| {
                bytes += row_bytes(batch, row);
                bytes > PART_BYTES
            });
            rows = full.map_or(rows, |at| at.max(1));
        }
        from += rows;
        (rows > 0).then(|| batch.slice(from - rows, rows))
    })
}

/// The time that a byte of an array of numbers takes to be encoded, in units of the time to copy a byte.
const NUMBERS_COST: usize = 20;

/// The time that a byte of this type takes to be encoded, in units of the time to copy a byte.
fn encoding_cost(of: DataType) -> usize {
    let of_fields = |row: RowType, counts: fn(&DataType) -> bool| {
        let fields = row.fields().unwrap_or_default();
        let types = fields.iter().map(|own| own.data_type).filter(counts);
        types.map(encoding_cost).fold(NUMBERS_COST, usize::max)
    };
    // A bound of a few bytes can have 1,000 digits.
    if has_numeric_bounds(of.element_or_self()) {
        return 50 * NUMBERS_COST;
    }
    match of {
        DataType::Array(element) => match DataType::from(element) {
            DataType::Text(_) | DataType::Bytea | DataType::Jsonb => 5,
            DataType::Record(row) => of_fields(row, |_| true),
            _ => NUMBERS_COST,
        },
        DataType::Geometry(_) | DataType::Geography(_) => 5,
        // A single range does not make the other fields slow.
        DataType::Record(row) => of_fields(row, |own| *own != range::OF_NUMERIC.range),
        DataType::Vector(_) => NUMBERS_COST,
        // Multiranges, bit strings and the like are formatted element by element.
        DataType::Logical(_) if matches!(of.physical(), Physical::Bytea) => NUMBERS_COST,
        _ => 1,
    }
}

/// Whether values of this type are encoded part by part, so that a single row can take seconds.
pub fn may_be_slow(of: DataType) -> bool {
    matches!(
        of,
        DataType::Array(_) | DataType::Record(_) | DataType::Vector(_) | DataType::Logical(_)
    )
}

/// The most that a worker encodes without a pause, in bytes of arrays of numbers. That takes about 15 ms.
pub const WORKER_STEP_BYTES: usize = 256 << 10;

/// Returns how many rows at the start of a batch fit into [`WORKER_STEP_BYTES`], and an upper bound of their cost in that
/// unit. The first row is always included, so the cost is above the limit only if that row alone is.
pub fn worker_step(batch: &RecordBatch, types: impl Iterator<Item = DataType>) -> (usize, usize) {
    let columns = Vec::from_iter(batch.columns().iter().zip(types.map(encoding_cost)));
    let buffers = columns
        .iter()
        .map(|&(array, cost)| array.get_buffer_memory_size() * cost);
    let whole = buffers.sum::<usize>() / NUMBERS_COST;
    if whole <= WORKER_STEP_BYTES {
        return (batch.num_rows(), whole);
    }
    let mut sum = 0;
    for row in 0..batch.num_rows() {
        let cells = columns
            .iter()
            .map(|&(array, cost)| cell_bytes(array, row) * cost);
        let own = cells.sum::<usize>() / NUMBERS_COST;
        if row > 0 && sum + own > WORKER_STEP_BYTES {
            return (row, sum);
        }
        sum += own;
    }
    (batch.num_rows(), sum)
}

fn too_slow() -> Failure {
    let message = "the values of a row take too long to be encoded";
    Failure::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Divide arrays and other large values among several rows.")
}

/// Returns how many rows at the start of a batch a client with a limit on CPU time gets at once. `types` are those of the
/// columns. Fails with 54000 if the first row alone would take too long, because its encoding cannot pause (B2).
pub fn paced_rows(batch: &RecordBatch, types: impl Iterator<Item = DataType>) -> Result<usize> {
    const STEP_BYTES: usize = 128 << 10;
    let mut columns = Vec::from_iter(batch.columns().iter().zip(types.map(encoding_cost)));
    let is_small = batch.get_array_memory_size() <= SMALL_BATCH_BYTES;
    columns.retain(|(array, cost)| !is_small || *cost > 1 && !array.data_type().is_primitive());
    let mut bytes = 0;
    for row in (0..batch.num_rows()).take_while(|_| !columns.is_empty()) {
        for (array, cost) in &columns {
            let text = array.as_string_opt::<i32>().map(|texts| texts.value(row));
            let own = cell_bytes(array, row) + text.map_or(0, escape_bytes);
            bytes += (own * cost).div_ceil(NUMBERS_COST);
            if bytes > PART_BYTES {
                return if row == 0 { Err(too_slow()) } else { Ok(row) };
            }
        }
        if bytes > STEP_BYTES {
            return Ok(row.max(1));
        }
    }
    Ok(batch.num_rows())
}

/// Fails as [`paced_rows`] does, if any row of a batch would take too long.
pub fn check_paced(batch: &RecordBatch, types: &[DataType]) -> Result<()> {
    let mut from = 0;
    while from < batch.num_rows() {
        let rest = batch.slice(from, batch.num_rows() - from);
        from += paced_rows(&rest, types.iter().copied())?;
    }
    Ok(())
}

/// Fails with 54000 if a row, given as its values with their types, comes near the limit of [`paced_rows`]. Those who see
/// it could not read it.
pub fn check_returnable<'a>(row: impl Iterator<Item = (&'a Value, DataType)>) -> Result<()> {
    let sizes = row.map(|(value, of)| super::heap_bytes(value) * encoding_cost(of) / NUMBERS_COST);
    if sizes.sum::<usize>() > PART_BYTES / 8 * 7 {
        Err(too_slow())
    } else {
        Ok(())
    }
}

/// The bytes that JSON adds for the control characters of a text.
pub(super) fn escape_bytes(text: &str) -> usize {
    const ONES: u128 = u128::MAX / 255;
    budget::scan(text.len());
    let is_control = |byte: &&u8| **byte < b' ' && !b"\x08\t\n\x0c\r".contains(byte);
    let (blocks, rest) = text.as_bytes().as_chunks();
    let mut count = rest.iter().filter(is_control).count();
    for block in blocks {
        // Subtracting 32 from each byte sets a high bit that was clear only if a byte is below 32.
        let bytes = u128::from_ne_bytes(*block);
        if bytes.wrapping_sub(ONES * 32) & !bytes & (ONES * 128) != 0 {
            count += block.iter().filter(is_control).count();
        }
    }
    5 * count
}

/// The bytes of the values in one row of a batch.
pub fn row_bytes(batch: &RecordBatch, row: usize) -> usize {
    let columns = batch.columns().iter();
    columns.map(|array| cell_bytes(array, row)).sum()
}

/// The size of a value. It does not depend on the other rows, which may be hidden ones (S1).
fn cell_bytes(array: &ArrayRef, row: usize) -> usize {
    if let Some(texts) = array.as_string_opt::<i32>() {
        texts.value(row).len()
    } else if let Some(bytes) = array.as_binary_opt::<i32>() {
        bytes.value(row).len()
    } else if let Some(numerics) = array.as_binary_opt::<i64>() {
        numerics.value(row).len()
    } else if let Some(vectors) = array.as_fixed_size_list_opt() {
        vectors.value_length() as usize * size_of::<f32>()
    } else if let Some(vectors) = array.as_list_opt::<i32>() {
        vectors.value_length(row) as usize * size_of::<f32>()
    } else if let Some(uuids) = array.as_fixed_size_binary_opt() {
        uuids.value_length() as usize
    } else {
        array.data_type().primitive_width().unwrap_or(1)
    }
}

/// Whether a value of this type can be far larger encoded than stored. A plain `char(n)` is not counted here.
pub fn may_expand(of: DataType) -> bool {
    match of {
        DataType::Record(_) | DataType::Array(Element::Char(_) | Element::Record(_)) => true,
        DataType::Array(Element::Vector(Some(_))) => true,
        DataType::Array(element) => has_numeric_bounds(element.into()),
        _ => of == range::OF_NUMERIC.multirange,
    }
}

fn has_numeric_bounds(of: DataType) -> bool {
    of == range::OF_NUMERIC.range || of == range::OF_NUMERIC.multirange
}

/// Fails with 54000 if the values of a row, each with its type, expand too much to be dumped and loaded.
pub fn check_row<'a>(row: impl Iterator<Item = (&'a Value, DataType)>) -> Result<()> {
    let expanding = row.filter(|(_, of)| may_expand(*of));
    let sizes = expanding.map(|(value, of)| expansion(value, of, 0));
    if sizes.fold(0, usize::saturating_add) > VALUE_BYTES_MAX / 4 {
        let message = "the text of the row's arrays and row values is too large";
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    Ok(())
}

/// The columns of a result whose values can expand when they are encoded, each with its position and type.
pub struct Expanding(Vec<(usize, DataType)>);

impl Expanding {
    /// `types` are those of all columns of the result.
    pub fn new(types: impl Iterator<Item = DataType>) -> Expanding {
        Expanding(
            types
                .enumerate()
                .filter(|(_, of)| may_expand(*of))
                .collect(),
        )
    }

    /// Returns how many rows at the start of a batch expand little enough to be encoded together. Fails with 54000 if a
    /// single row expands too much.
    pub fn leading_rows(&self, batch: &RecordBatch) -> Result<usize> {
        let mut bytes = 0;
        for row in self.rows(batch) {
            bytes += self.add_row(0, batch, row)?;
            if bytes > PART_BYTES {
                return Ok(row.max(1));
            }
        }
        Ok(batch.num_rows())
    }

    /// Fails with 54000 if the rows of all batches expand too much to be sent in one message.
    pub fn check_all(&self, batches: &[RecordBatch]) -> Result<()> {
        let mut bytes = 0;
        for batch in batches {
            for row in self.rows(batch) {
                bytes = self.add_row(bytes, batch, row)?;
            }
        }
        Ok(())
    }

    /// The rows of a batch that need a look.
    fn rows(&self, batch: &RecordBatch) -> std::ops::Range<usize> {
        let count = if self.0.is_empty() {
            0
        } else {
            batch.num_rows()
        };
        0..count
    }

    /// Adds the expansion of a row to `bytes`. A value that cannot be read is left to the encoder.
    fn add_row(&self, mut bytes: usize, batch: &RecordBatch, row: usize) -> Result<usize> {
        for (at, of) in &self.0 {
            if let Some(array) = batch.columns().get(*at)
                && let Ok(value) = value_at(&**array, row, of)
            {
                bytes += expansion(&value, *of, 0);
            }
            if bytes > VALUE_BYTES_MAX {
                let message = "the text of the result's arrays and row values is too large";
                return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
            }
        }
        Ok(bytes)
    }
}

/// Estimates the bytes that encoding adds to a value of the type `of`, which is inside `depth` arrays and row values.
fn expansion(value: &Value, of: DataType, depth: u32) -> usize {
    let own: usize = match (value, of) {
        (Value::Null, DataType::Vector(Some(length))) => {
            return usize::from(length) * size_of::<f32>();
        }
        (Value::Null, _) => return 0,
        (Value::Text(text), DataType::Char(length)) => (length as usize).saturating_sub(text.len()),
        (Value::Array(array), _) => {
            let element = DataType::from(array.element());
            let items = (0..array.len()).filter_map(|at| array.get(at).ok());
            let mut bytes = 0;
            for item in items {
                bytes += expansion(&item, element, depth + 1);
                // All callers refuse that much.
                if bytes > VALUE_BYTES_MAX {
                    break;
                }
            }
            bytes
        }
        (Value::Record(row), _) => {
            let Ok(values) = row.values() else {
                return 0;
            };
            let (fields, mut bytes) = (row.fields(), 0);
            for (field, value) in fields.iter().zip(&values) {
                bytes +=
                    (field.name.len() + escape_bytes(&field.name)).saturating_sub(PLAIN_NAME_BYTES);
                bytes += expansion(value, field.data_type, depth + 1);
            }
            bytes
        }
        (Value::Logical(_), _) if has_numeric_bounds(of) => {
            let all = range::ranges(value).unwrap_or_default();
            let bounds = all.iter().flat_map(|own| [&own.lower, &own.upper]);
            bounds.map(range::Bound::digits).sum()
        }
        _ => 0,
    };
    if depth <= PLAIN_DEPTH {
        return own;
    }
    let quotes = match value {
        Value::Text(text) | Value::Jsonb(text) => text.matches(['"', '\\']).count(),
        Value::Logical(value) => value.byte_length(),
        _ => 0,
    };
    own + ((quotes + 1) << depth)
}
