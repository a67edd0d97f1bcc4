//! Columnar scans: decodes many rows of a row group into Arrow arrays, and prunes by zone maps.

use std::cell::Ref;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::types::{
    ArrowPrimitiveType, Date32Type, Decimal128Type, Float32Type, Float64Type, Int16Type, Int32Type,
    Int64Type, TimestampMicrosecondType,
};
use arrow::array::{
    ArrayRef, AsArray, BooleanArray, DictionaryArray, Int64Array, PrimitiveArray, StringArray,
    new_null_array,
};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::compute::take;
use nodedb_bridge::expression::Bounds;
use nodedb_types::arrow_map::{BatchBuilder, arrow_type};
use nodedb_types::datatype::Physical;
use nodedb_types::numeric::Narrow;
use nodedb_types::row::RowView;
use nodedb_types::value::{one_nan_f32, one_nan_f64};
use nodedb_types::{DataType, Failure, Result, ShardId, Surrogate};

use super::column::{Column, Form, float_of};
use super::integers::{Integers, VECTOR};
use super::{ColumnPage, Columns, Directory, KEY, OWN, RowGroup};
use crate::fields::malformed;
use crate::store::buffer_pool::PageMiss;
use crate::store::location::{Finder, LocationTable};

/// Vectors of numbers that are read at once.
const VECTORS_MAX: usize = 4;
/// The maximum number of vectors of integers that are read at once if only few of their rows are wanted.
const SPARSE_VECTORS_MAX: usize = 16;
/// Bytes of texts in all columns that are copied at once, unless it is one row.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// Words of a dictionary that is copied as a whole.
const WORDS_MAX: usize = 1 << 15;
/// The most words of a dictionary of numerics that are decoded for each row of the first batch.
const NUMERIC_WORDS_PER_ROW: usize = 16;
/// The most bytes of the texts that a dictionary array stands for, because a reader may expand it.
const EXPANDED_BYTES_MAX: usize = 1 << 20;

/// A selection of rows within a row group. The rows are given by their positions, in ascending order.
#[derive(Clone, Debug)]
pub enum RowSelection {
    /// A range of consecutive rows.
    Run(Range<usize>),
    Each(Vec<u32>),
}

impl RowSelection {
    pub fn count(&self) -> usize {
        match self {
            RowSelection::Run(run) => run.len(),
            RowSelection::Each(rows) => rows.len(),
        }
    }

    fn truncate(&mut self, len: usize) {
        match self {
            RowSelection::Run(run) => run.end = run.end.min(run.start + len),
            RowSelection::Each(rows) => rows.truncate(len),
        }
    }
}

/// The result of reading columns of several rows from one row group.
#[derive(Debug)]
pub struct ColumnBatch {
    /// How many of the requested rows this batch covers, counted from the first. This includes the rows in `others`, which
    /// the caller must read separately.
    pub rows: usize,
    /// The requested rows that this batch could not supply from columnar storage. They are missing from `arrays`, so the
    /// caller must read them one by one. They are given as ascending indexes into the list of requested rows.
    pub others: Vec<usize>,
    /// The values that the columnar scan has read, with one Arrow array per requested column. They omit the rows listed in
    /// `others`, which the caller must read separately.
    pub arrays: Vec<ArrayRef>,
}

/// Neighbouring rows of a list, and what a zone map says of their values in one column.
#[derive(Clone, Copy, Debug)]
pub struct Zone {
    pub rows: usize,
    /// A lower bound of the values. It need not be the value of a row.
    pub least: i64,
    pub largest: i64,
    /// Whether a value may be NULL.
    pub has_nulls: bool,
}

impl Zone {
    /// Creates a zone of rows that may have any values.
    pub fn unknown(rows: usize) -> Zone {
        Zone {
            rows,
            least: i64::MIN,
            largest: i64::MAX,
            has_nulls: true,
        }
    }
}

/// Rows that may be in one row group.
struct GroupRows<'a> {
    ids: &'a [u32],
    /// The place in the list of the first one that is.
    begun: usize,
    row_group: Ref<'a, RowGroup>,
    /// The first id of the id range.
    base: u32,
    /// Ordinals of the shard before the id range.
    before: u64,
    locations: &'a LocationTable,
}

impl GroupRows<'_> {
    /// The ordinal in the id range.
    fn ordinal(&self, at: usize) -> u32 {
        self.ids[at] - self.base
    }

    /// The number in the row group.
    fn row(&self, at: usize, directory: &Directory<'_>) -> usize {
        directory.row((self.ordinal(at) - self.row_group.first) as usize)
    }

    /// The end of the rows from the first one on whose number is below this.
    fn end_below(&self, row: usize, directory: &Directory<'_>) -> usize {
        let first = self.row_group.first;
        let is_below = |id: &u32| directory.row((id - self.base - first) as usize) < row;
        self.begun + self.ids[self.begun..].partition_point(is_below)
    }

    /// Whether the newest version of a row is in the row group.
    fn is_here(&self, at: usize, finder: &mut Finder<'_>) -> bool {
        let id = Surrogate::new(self.ids[at]);
        self.row_group.contains(self.ordinal(at)) && id.is_some_and(|id| finder.get(id).is_none())
    }

    /// Whether the rows at some places of the list, and those between them, are all in the row group, as is nearly
    /// always so.
    fn are_all_here(&self, places: Range<usize>) -> bool {
        debug_assert!(!places.is_empty(), "there is a row to ask about");
        let ordinals = self.ordinal(places.start)..self.ordinal(places.end - 1) + 1;
        let logged = self.before + u64::from(ordinals.start)..self.before + u64::from(ordinals.end);
        self.row_group.contains_all(ordinals) && self.locations.used_in(logged) == 0
    }
}

/// A column that a columnar scan reads.
pub struct ScanColumn {
    /// The position of the column in a row group's directory.
    position: usize,
    pub data_type: DataType,
    /// Whether the scan may return this text column as an Arrow dictionary array, if it is stored dictionary-encoded.
    /// Otherwise the scan expands it to one string per row.
    pub is_by_word: bool,
    /// The number of rows that the caller is about to read. A dictionary with more words is not returned.
    pub rows_expected: usize,
    /// The dictionary that was read last, with its shard, page and offset.
    words: Option<((ShardId, u32, usize), ArrayRef)>,
}

impl ScanColumn {
    pub fn new(column: usize, data_type: DataType) -> ScanColumn {
        ScanColumn {
            position: OWN + column,
            data_type,
            is_by_word: false,
            rows_expected: usize::MAX,
            words: None,
        }
    }

    /// Reads the numbers of the hidden keys. The table must have no primary key.
    pub fn hidden_key() -> ScanColumn {
        ScanColumn {
            position: KEY,
            ..ScanColumn::new(0, DataType::Int8)
        }
    }

    /// The most words of a dictionary that is decoded once for all rows of its row group, when `rows` rows are read now.
    fn words_max(&self, rows: usize) -> usize {
        match (self.data_type, self.data_type.physical()) {
            (DataType::Text(_) | DataType::Char(_), _) if self.is_by_word => self.rows_expected,
            (_, Physical::Numeric(Some(_))) => self.rows_expected.min(rows * NUMERIC_WORDS_PER_ROW),
            _ => 0,
        }
    }

    /// The words of a column, as they were read before if it is the same one.
    fn words_of(&mut self, place: (ShardId, u32, usize), column: &Column<'_>) -> Result<ArrayRef> {
        if let Some((known, words)) = &self.words
            && *known == place
        {
            return Ok(words.clone());
        }
        let words = column.dictionary(&self.data_type)?;
        self.words = Some((place, words.clone()));
        Ok(words)
    }
}

impl Columns {
    /// Reads the `wanted` columns of the rows `ids` from columnar storage. One call reads only one row group, so it may
    /// cover only the first part of `ids`.
    ///
    /// The ids must ascend, and each row must be visible to the caller. `added` has the values for columns that were added
    /// to the table after the row group was written.
    ///
    /// Returns `None` if none of the rows is in a row group. Fails with XX001 if the row group is invalid.
    pub fn read_many(
        &self,
        ids: &[u32],
        wanted: &mut [ScanColumn],
        locations: &LocationTable,
        added: Option<&[u8]>,
    ) -> Result<Result<Option<ColumnBatch>>, PageMiss> {
        debug_assert!(ids.is_sorted(), "ids ascend");
        let Some(neighbours) = self.neighbours(ids, locations) else {
            return Ok(Ok(None));
        };
        let root = self.state.parts.read(neighbours.row_group.page)?;
        let directory = Directory(&root.0);
        // Vectors of numbers are decoded as a whole, so a stretch ends where one does.
        let first_row = neighbours.row(neighbours.begun, &directory);
        let end_after =
            |vectors| neighbours.end_below((first_row / VECTOR + vectors) * VECTOR, &directory);
        let end = match end_after(SPARSE_VECTORS_MAX) {
            end if end <= 2 * VECTOR => end,
            _ => end_after(VECTORS_MAX),
        };
        let mut others: Vec<usize> = (0..neighbours.begun).collect();
        let mut picked = if neighbours.are_all_here(neighbours.begun..end) {
            let run = first_row..neighbours.row(end - 1, &directory) + 1;
            let ids = &ids[neighbours.begun..end];
            if run.len() == ids.len() {
                RowSelection::Run(run)
            } else {
                RowSelection::Each(
                    ids.iter()
                        .map(|id| id - ids[0] + first_row as u32)
                        .collect(),
                )
            }
        } else {
            let mut rows = Vec::with_capacity(end - neighbours.begun);
            let mut finder = locations.finder();
            for at in neighbours.begun..end {
                if neighbours.is_here(at, &mut finder) {
                    rows.push(neighbours.row(at, &directory) as u32)
                } else {
                    others.push(at)
                }
            }
            RowSelection::Each(rows)
        };
        let columns = wanted.iter().map(|wanted| wanted.position);
        let pages = self.pages_of(&neighbours.row_group, &directory, columns)?;
        let mut arrays = Vec::with_capacity(wanted.len());
        let texts = wanted
            .iter()
            .filter(|wanted| !arrow_type(&wanted.data_type).is_primitive());
        let bytes_max = TEXT_BYTES_MAX / texts.count().max(1);
        // The rest of the row group is probably read as densely as this part.
        let span = neighbours.row(end - 1, &directory) + 1 - first_row;
        let rows_likely = picked.count() * neighbours.row_group.row_count as usize / span;
        for (wanted, page) in wanted.iter_mut().zip(&pages) {
            let data_type = wanted.data_type;
            let array = if wanted.position >= directory.len() {
                constant(added, wanted.position - OWN, &data_type, picked.count())
            } else {
                let (number, at) = directory.entry(wanted.position);
                assert!(number > 0 || at > 0, "the column is stored");
                let column = Column::new(&page.as_ref().unwrap_or(&root).0[at..]);
                if column.has_dictionary(wanted.words_max(picked.count()).min(rows_likely)) {
                    let page = neighbours.row_group.page + number as u32;
                    let words = wanted.words_of((self.share.shard, page, at), &column);
                    words.and_then(|words| match words.as_primitive_opt::<Int64Type>() {
                        None => column.by_word(&mut picked, words),
                        Some(digits) if digits.is_empty() => {
                            column.array(&mut picked, &data_type, bytes_max)
                        }
                        Some(digits) => Ok(column.by_digits(&picked, digits.values(), &data_type)),
                    })
                } else {
                    column.array(&mut picked, &data_type, bytes_max)
                }
            };
            match array {
                Ok(array) => arrays.push(array),
                Err(failure) => return Ok(Err(failure)),
            }
        }
        let len = picked.count();
        let rows = shortened(end, len, &mut others);
        debug_assert_eq!(
            len + others.len(),
            rows,
            "each row is in the arrays or is read alone"
        );
        let arrays = arrays
            .into_iter()
            .map(|array: ArrayRef| array.slice(0, len));
        Ok(Ok(Some(ColumnBatch {
            rows,
            others,
            arrays: arrays.collect(),
        })))
    }

    /// Returns how many leading rows of `ids` a scan can skip without reading them. A row can be skipped if it is in
    /// columnar storage and a zone map shows that its value is outside one of the `bounds`.
    pub fn count_pruned(
        &self,
        ids: &[u32],
        bounds: &[Bounds],
        locations: &LocationTable,
    ) -> Result<usize, PageMiss> {
        debug_assert!(ids.is_sorted(), "ids ascend");
        let neighbours = self.neighbours(ids, locations);
        let Some(neighbours) = neighbours.filter(|neighbours| neighbours.begun == 0) else {
            return Ok(0);
        };
        let root = self.state.parts.read(neighbours.row_group.page)?;
        let directory = Directory(&root.0);
        let has_column = |bounds: &&Bounds| OWN + bounds.column < directory.len();
        let bounds: Vec<&Bounds> = bounds.iter().filter(has_column).collect();
        let columns = bounds.iter().map(|bounds| OWN + bounds.column);
        let pages = self.pages_of(&neighbours.row_group, &directory, columns)?;
        let columns = bounds.iter().zip(&pages).map(|(bounds, page)| {
            let (_, at) = directory.entry(OWN + bounds.column);
            Column::new(&page.as_ref().unwrap_or(&root).0[at..]).integers()
        });
        let columns: Vec<Integers<'_>> = columns.collect();
        let is_outside = |vector: &usize| {
            let mut columns = columns.iter().zip(&bounds);
            columns.any(|(column, bounds)| {
                let (least, largest) = column.zone_map(*vector);
                largest < bounds.least || least > bounds.largest
            })
        };
        let first = neighbours.row(0, &directory) / VECTOR;
        let vectors = (neighbours.row_group.row_count as usize).div_ceil(VECTOR);
        let outside = (first..vectors).take_while(is_outside).count();
        if outside == 0 {
            return Ok(0);
        }
        let end = neighbours.end_below((first + outside) * VECTOR, &directory);
        if neighbours.are_all_here(0..end) {
            return Ok(end);
        }
        let mut finder = locations.finder();
        let here = (0..end).take_while(|at| neighbours.is_here(*at, &mut finder));
        Ok(here.count())
    }

    /// Divides the first rows of `ids`, at least one, into zones. `column` is the position of a column of integers, dates
    /// or timestamps in the table.
    pub fn zones(
        &self,
        ids: &[u32],
        column: usize,
        locations: &LocationTable,
    ) -> Result<Vec<Zone>, PageMiss> {
        debug_assert!(ids.is_sorted(), "ids ascend");
        let Some(neighbours) = self.neighbours(ids, locations) else {
            return Ok(vec![Zone::unknown(ids.len())]);
        };
        if neighbours.begun > 0 {
            return Ok(vec![Zone::unknown(neighbours.begun)]);
        }
        let root = self.state.parts.read(neighbours.row_group.page)?;
        let (directory, position) = (Directory(&root.0), OWN + column);
        if position >= directory.len() {
            return Ok(vec![Zone::unknown(neighbours.ids.len())]);
        }
        let pages = self.pages_of(&neighbours.row_group, &directory, std::iter::once(position))?;
        let (_, at) = directory.entry(position);
        let values = Column::new(&pages[0].as_ref().unwrap_or(&root).0[at..]);
        debug_assert_eq!(values.form(), Form::Numbers, "only numbers have zone maps");
        let (mut zones, mut from, mut finder) = (Vec::new(), 0, locations.finder());
        while from < neighbours.ids.len() {
            let vector = neighbours.row(from, &directory) / VECTOR;
            let end = neighbours.end_below((vector + 1) * VECTOR, &directory);
            let mut zone = Zone::unknown(end - from);
            if neighbours.are_all_here(from..end)
                || (from..end).all(|at| neighbours.is_here(at, &mut finder))
            {
                (zone.least, zone.largest) = values.integers().zone_map(vector);
                let nulls = values
                    .nulls()
                    .unwrap_or_default()
                    .chunks(VECTOR / 8)
                    .nth(vector);
                zone.has_nulls = nulls.is_some_and(|bits| bits.iter().any(|byte| *byte != 0));
            }
            zones.push(zone);
            from = end;
        }
        Ok(zones)
    }

    /// The first of these rows whose newest version is here, with those behind it that may be in
    /// its row group.
    fn neighbours<'a>(
        &'a self,
        ids: &'a [u32],
        locations: &'a LocationTable,
    ) -> Option<GroupRows<'a>> {
        let ids_per_range = self.share.ids_per_range() as u32;
        let (id_range, _) = self.ordinal(Surrogate::new(*ids.first()?)?)?;
        let head = self.state.heads.peek(id_range)?;
        let end = ids.partition_point(|id| id / ids_per_range == ids[0] / ids_per_range);
        let mut finder = locations.finder();
        let (begun, number) = ids[..end].iter().enumerate().find_map(|(at, id)| {
            let mut row_groups = head.0.iter();
            let row_group =
                row_groups.position(|row_group| row_group.contains(id % ids_per_range))?;
            let is_newest = finder.get(Surrogate::new(*id)?).is_none();
            is_newest.then_some((at, row_group))
        })?;
        let row_group = Ref::map(head, |head| &head.0[number]);
        let ordinals_end = row_group.first + row_group.ordinals;
        let inside = ids[begun..end].partition_point(|id| id % ids_per_range < ordinals_end);
        Some(GroupRows {
            ids: &ids[..begun + inside],
            begun,
            row_group,
            base: ids[0] - ids[0] % ids_per_range,
            before: u64::from(id_range) * self.share.ids_per_range(),
            locations,
        })
    }

    /// The pages of the wanted columns that are not in the row group's first one. `wanted` has positions in the directory.
    fn pages_of(
        &self,
        row_group: &RowGroup,
        directory: &Directory<'_>,
        wanted: impl Iterator<Item = usize>,
    ) -> Result<Vec<Option<Ref<'_, ColumnPage>>>, PageMiss> {
        let (mut pages, mut miss) = (Vec::new(), None);
        for position in wanted {
            let page = if position < directory.len() {
                directory.entry(position).0
            } else {
                0
            };
            if page == 0 {
                pages.push(None);
                continue;
            }
            match self.state.parts.read(row_group.page + page as u32) {
                Ok(page) => pages.push(Some(page)),
                Err(first) if miss.is_none() => miss = Some(first),
                // It is read at the same time.
                Err(other) => drop(other.fetch()),
            }
        }
        match miss {
            None => Ok(pages),
            Some(miss) => Err(miss),
        }
    }
}

/// Returns how many of `rows` requested rows a batch covers whose arrays have `len` values, and removes the later ones from
/// `others`. The first columnar row that was left out ends the batch.
fn shortened(rows: usize, len: usize, others: &mut Vec<usize>) -> usize {
    if len + others.len() >= rows {
        return rows;
    }
    let mut here = 0;
    let is_left_out = |at: &usize| {
        here += usize::from(others.binary_search(at).is_err());
        here > len
    };
    let rows = (0..rows).find(is_left_out).unwrap_or(rows);
    others.retain(|at| *at < rows);
    rows
}

/// What rows from before a column was added have in it.
fn constant(
    added: Option<&[u8]>,
    column: usize,
    data_type: &DataType,
    rows: usize,
) -> Result<ArrayRef> {
    let value = match added {
        Some(added) => RowView::new(added)?.column_bytes(column)?,
        None => None,
    };
    gathered(data_type, (0..rows).map(|_| value))
}

/// Values of any type from the bytes that rows have for them.
fn gathered<'a>(
    data_type: &DataType,
    values: impl Iterator<Item = Option<&'a [u8]>>,
) -> Result<ArrayRef> {
    let mut batch = BatchBuilder::new(&[(String::new(), *data_type)]);
    for value in values {
        batch.push_stored(0, value, data_type)?;
        batch.end_row();
    }
    Ok(batch.finish()?.column(0).clone())
}

/// The digits of a stored numeric (`nodedb_types::row`) of this scale, if they fit. A NULL has no bytes.
#[inline(always)]
fn unscaled(bytes: &[u8], scale: u8) -> Option<i64> {
    match Narrow::from_bytes(bytes) {
        Some(own) => i64::try_from(own.digits())
            .ok()
            .filter(|_| own.scale() == scale),
        None => bytes.is_empty().then_some(0),
    }
}

fn decimal_array(
    digits: impl Iterator<Item = i64>,
    nulls: Option<NullBuffer>,
    data_type: &DataType,
) -> ArrayRef {
    let numbers = primitive::<Decimal128Type>(digits.map(i128::from), nulls);
    Arc::new(numbers.with_data_type(arrow_type(data_type)))
}

fn primitive<T: ArrowPrimitiveType>(
    values: impl Iterator<Item = T::Native>,
    nulls: Option<NullBuffer>,
) -> PrimitiveArray<T> {
    PrimitiveArray::new(ScalarBuffer::from(values.collect::<Vec<_>>()), nulls)
}

impl Column<'_> {
    /// Decodes this column's values for the selected `rows` into an Arrow array.
    ///
    /// `bytes_max` limits the total size of variable-length values such as texts. If they exceed it, only the first rows
    /// are decoded (at least one), and `rows` is shortened to those.
    pub fn array(
        &self,
        rows: &mut RowSelection,
        data_type: &DataType,
        bytes_max: usize,
    ) -> Result<ArrayRef> {
        let nulls = self.validity(rows);
        match self.form() {
            Form::Numbers | Form::Decimals => self.numbers(rows, data_type, nulls),
            Form::Dictionary if self.words() == 0 => {
                Ok(new_null_array(&arrow_type(data_type), rows.count()))
            }
            Form::Dictionary | Form::Texts => match data_type.physical() {
                Physical::Text | Physical::Jsonb => self.strings(rows, nulls, bytes_max),
                Physical::Numeric(Some((_, scale))) => match self.unscaled(rows, scale) {
                    Some(digits) => Ok(decimal_array(digits.into_iter(), nulls, data_type)),
                    None => self.others(rows, data_type, nulls, bytes_max),
                },
                _ => self.others(rows, data_type, nulls, bytes_max),
            },
        }
    }

    /// Whether [`Column::dictionary`] is of use.
    fn has_dictionary(&self, words_max: usize) -> bool {
        self.form() == Form::Dictionary && (1..=WORDS_MAX.min(words_max)).contains(&self.words())
    }

    /// The words of a column of texts, in the order of their numbers. For numerics of a fixed scale it returns their
    /// digits, or an empty array if those of one word do not fit 64 bits.
    fn dictionary(&self, data_type: &DataType) -> Result<ArrayRef> {
        if let Physical::Numeric(Some((_, scale))) = data_type.physical() {
            let words = self.all_words();
            let digits = (0..self.words()).map(|word| unscaled(words.get(word), scale));
            let digits: Option<Vec<i64>> = digits.collect();
            return Ok(Arc::new(Int64Array::from(digits.unwrap_or_default())));
        }
        let (mut ends, mut bytes) = (vec![0], Vec::new());
        let words = self.all_words();
        for word in 0..self.words() {
            bytes.extend_from_slice(words.get(word));
            ends.push(bytes.len() as i32);
        }
        let ends = OffsetBuffer::new(ScalarBuffer::from(ends));
        let words = StringArray::try_new(ends, Buffer::from_vec(bytes), None);
        Ok(Arc::new(words.map_err(|error| {
            malformed(&format!("dictionary of a row group: {error}"))
        })?))
    }

    /// Returns the selected rows as a dictionary array. `rows` is shortened if their texts are too long together.
    fn by_word(&self, rows: &mut RowSelection, words: ArrayRef) -> Result<ArrayRef> {
        let mut numbers = self.integers_of(rows);
        debug_assert_eq!(numbers.len(), rows.count(), "each row has a number");
        // A width of 1 means that all words are short.
        if self.width() != 1 {
            let (all, mut bytes) = (self.all_words(), 0);
            let fits = |number: &&i64| {
                bytes += all.get(**number as usize).len();
                bytes <= EXPANDED_BYTES_MAX
            };
            let len = numbers.iter().take_while(fits).count().max(1);
            numbers.truncate(len);
            rows.truncate(len);
        }
        let numbers = numbers.into_iter().map(|n| n as i32);
        let numbers = primitive::<Int32Type>(numbers, self.validity(rows));
        let texts = DictionaryArray::try_new(numbers, words);
        Ok(Arc::new(texts.map_err(|error| {
            malformed(&format!("dictionary of a row group: {error}"))
        })?))
    }

    /// Returns the selected rows of a column of numerics. `digits` has those of each word.
    fn by_digits(&self, rows: &RowSelection, digits: &[i64], data_type: &DataType) -> ArrayRef {
        let words = self.integers_of(rows).into_iter();
        let digits = words.map(|word| digits[word as usize]);
        decimal_array(digits, self.validity(rows), data_type)
    }

    fn validity(&self, rows: &RowSelection) -> Option<NullBuffer> {
        let nulls = self.nulls()?;
        let nulls = match rows {
            RowSelection::Run(run) => {
                let bytes = &nulls[run.start / 8..run.end.div_ceil(8)];
                !&BooleanBuffer::new(Buffer::from(bytes), run.start % 8, run.len())
            }
            RowSelection::Each(rows) => {
                let is_there = |row: &u32| !self.is_null(*row as usize);
                rows.iter().map(is_there).collect()
            }
        };
        Some(NullBuffer::new(nulls)).filter(|nulls| nulls.null_count() > 0)
    }

    fn integers_of(&self, rows: &RowSelection) -> Vec<i64> {
        let mut integers = Vec::with_capacity(rows.count() + VECTOR);
        match rows {
            RowSelection::Run(run) => self.integers().read_run(run.clone(), &mut integers),
            RowSelection::Each(rows) => self.integers().read_each(rows, &mut integers),
        }
        integers
    }

    /// Shows the words or texts of rows, with their places among them, as long as `see` wants more. What
    /// it is shown for NULLs means nothing.
    fn each_value<'s>(&'s self, rows: &RowSelection, mut see: impl FnMut(usize, &'s [u8]) -> bool) {
        match rows {
            _ if self.form() == Form::Dictionary => {
                let words = self.all_words();
                let mut numbers = self.integers_of(rows).into_iter().enumerate();
                numbers.all(|(at, number)| see(at, words.get(number as usize)));
            }
            RowSelection::Run(run) => {
                let mut places = 0..;
                self.each_text(run.clone(), |text| {
                    places.next().is_some_and(|at| see(at, text))
                });
            }
            RowSelection::Each(rows) => {
                let mut places = 0..;
                self.texts_at(rows, |text| places.next().is_some_and(|at| see(at, text)));
            }
        }
    }

    fn numbers(
        &self,
        rows: &RowSelection,
        data_type: &DataType,
        nulls: Option<NullBuffer>,
    ) -> Result<ArrayRef> {
        let numbers = self.integers_of(rows);
        if self.form() == Form::Decimals {
            return self.decimals(rows, &numbers, data_type, nulls);
        }
        let numbers = numbers.into_iter();
        Ok(match data_type.physical() {
            Physical::Int8 => Arc::new(primitive::<Int64Type>(numbers, nulls)),
            Physical::Int4 => Arc::new(primitive::<Int32Type>(numbers.map(|n| n as i32), nulls)),
            Physical::Int2 => Arc::new(primitive::<Int16Type>(numbers.map(|n| n as i16), nulls)),
            Physical::Date => Arc::new(primitive::<Date32Type>(numbers.map(|n| n as i32), nulls)),
            Physical::Timestamp | Physical::TimestampTz => {
                let times = primitive::<TimestampMicrosecondType>(numbers, nulls);
                Arc::new(times.with_data_type(arrow_type(data_type)))
            }
            Physical::Bool => Arc::new(BooleanArray::new(numbers.map(|n| n != 0).collect(), nulls)),
            Physical::Float4 => {
                let floats = numbers.map(|bits| one_nan_f32(f32::from_bits(bits as u32)));
                Arc::new(primitive::<Float32Type>(floats, nulls))
            }
            Physical::Float8 => {
                let floats = numbers.map(|bits| one_nan_f64(f64::from_bits(bits as u64)));
                Arc::new(primitive::<Float64Type>(floats, nulls))
            }
            _ => {
                let message = format!("numbers in a column of {}", data_type.name());
                return Err(malformed(&message));
            }
        })
    }

    fn decimals(
        &self,
        rows: &RowSelection,
        numbers: &[i64],
        data_type: &DataType,
        nulls: Option<NullBuffer>,
    ) -> Result<ArrayRef> {
        let power = self.power();
        let mut floats: Vec<f64> = numbers.iter().map(|n| *n as f64 / power).collect();
        let (first, end) = match rows {
            RowSelection::Run(run) => (run.start, run.end),
            RowSelection::Each(rows) => match (rows.first(), rows.last()) {
                (Some(first), Some(last)) => (*first as usize, *last as usize + 1),
                _ => (0, 0),
            },
        };
        for (row, bits) in self
            .exceptions_from(first)
            .take_while(|(row, _)| *row < end)
        {
            let at = match rows {
                RowSelection::Run(run) => Ok(row - run.start),
                RowSelection::Each(rows) => rows.binary_search(&(row as u32)),
            };
            if let Ok(at) = at {
                floats[at] = one_nan_f64(float_of(bits, self.width()));
            }
        }
        match data_type {
            DataType::Float8 => Ok(Arc::new(PrimitiveArray::<Float64Type>::new(
                ScalarBuffer::from(floats),
                nulls,
            ))),
            DataType::Float4 => {
                let floats = floats.into_iter().map(|float| float as f32);
                Ok(Arc::new(primitive::<Float32Type>(floats, nulls)))
            }
            other => Err(malformed(&format!(
                "decimals in a column of {}",
                other.name()
            ))),
        }
    }

    /// The digits of numerics; `None` when one has another scale or more than 64 bits.
    fn unscaled(&self, rows: &RowSelection, scale: u8) -> Option<Vec<i64>> {
        let mut numbers = Vec::with_capacity(rows.count());
        self.each_value(
            rows,
            #[inline(always)]
            |_, bytes| unscaled(bytes, scale).map(|n| numbers.push(n)).is_some(),
        );
        (numbers.len() == rows.count()).then_some(numbers)
    }

    fn strings(
        &self,
        rows: &mut RowSelection,
        nulls: Option<NullBuffer>,
        bytes_max: usize,
    ) -> Result<ArrayRef> {
        let mut ends = Vec::with_capacity(rows.count() + 1);
        let mut bytes = Vec::with_capacity(rows.count() * 8);
        ends.push(0i32);
        let see = |at: usize, text: &[u8]| {
            if nulls.as_ref().is_none_or(|nulls| nulls.is_valid(at)) {
                if at > 0 && bytes.len() + text.len() > bytes_max {
                    return false;
                }
                bytes.extend_from_slice(text);
            }
            ends.push(bytes.len() as i32);
            true
        };
        self.each_value(rows, see);
        let len = ends.len() - 1;
        rows.truncate(len);
        let nulls = nulls.map(|nulls| nulls.slice(0, len));
        let ends = OffsetBuffer::new(ScalarBuffer::from(ends));
        let strings = StringArray::try_new(ends, Buffer::from_vec(bytes), nulls);
        Ok(Arc::new(strings.map_err(|error| {
            malformed(&format!("texts of a row group: {error}"))
        })?))
    }

    /// Values of types without a form of their own.
    fn others(
        &self,
        rows: &mut RowSelection,
        data_type: &DataType,
        nulls: Option<NullBuffer>,
        bytes_max: usize,
    ) -> Result<ArrayRef> {
        if self.form() == Form::Dictionary && self.words() <= rows.count() / 4 {
            let words = gathered(
                data_type,
                (0..self.words()).map(|word| Some(self.word(word))),
            )?;
            let numbers = self.integers_of(rows);
            let numbers = PrimitiveArray::<Int64Type>::new(ScalarBuffer::from(numbers), nulls);
            return take(&words, &numbers, None)
                .map_err(|error| Failure::internal(format!("dictionary of a row group: {error}")));
        }
        let mut batch = BatchBuilder::new(&[(String::new(), *data_type)]);
        let mut outcome = Ok(());
        self.each_value(rows, |at, text| {
            let is_there = nulls.as_ref().is_none_or(|nulls| nulls.is_valid(at));
            if is_there && at > 0 && batch.bytes() + text.len() > bytes_max {
                return false;
            }
            outcome = batch.push_stored(0, is_there.then_some(text), data_type);
            batch.end_row();
            outcome.is_ok()
        });
        outcome?;
        rows.truncate(batch.rows());
        Ok(batch.finish()?.column(0).clone())
    }
}
