//! Columns of many packed rows at once, as Arrow arrays: a scan puts no rows together.

use std::cell::Ref;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::types::{
    ArrowPrimitiveType, Date32Type, Decimal128Type, Float32Type, Float64Type, Int16Type, Int32Type,
    Int64Type, TimestampMicrosecondType,
};
use arrow::array::{
    ArrayRef, BooleanArray, DictionaryArray, PrimitiveArray, StringArray, new_null_array,
};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::compute::take;
use nodedb_bridge::expression::Bounds;
use nodedb_types::arrow_map::{BatchBuilder, arrow_type};
use nodedb_types::row::RowView;
use nodedb_types::value::{one_nan_f32, one_nan_f64};
use nodedb_types::{DataType, Failure, Result, ShardId, Surrogate};

use super::column::{Column, Form, float_of};
use super::integers::{Integers, VECTOR};
use super::{Block, Columns, Directory, OWN, Part};
use crate::shard::fields::malformed;
use crate::store::location::{Finder, LocationTable};
use crate::store::buffer_pool::Missing;

/// Vectors of numbers that are read at once.
const VECTORS_MAX: usize = 4;
/// The same where few of their rows are wanted.
const SPARSE_VECTORS_MAX: usize = 16;
/// Bytes of texts in all columns that are copied at once, unless it is one row.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// Words of a dictionary that is copied as a whole.
const WORDS_MAX: usize = 1 << 15;

/// Rows of a block by their numbers, ascending.
#[derive(Clone, Debug)]
pub enum Picked {
    /// Neighbours.
    Run(Range<usize>),
    Each(Vec<u32>),
}

impl Picked {
    pub fn count(&self) -> usize {
        match self {
            Picked::Run(run) => run.len(),
            Picked::Each(rows) => rows.len(),
        }
    }

    fn truncate(&mut self, len: usize) {
        match self {
            Picked::Run(run) => run.end = run.end.min(run.start + len),
            Picked::Each(rows) => rows.truncate(len),
        }
    }
}

/// Columns of rows that are stored together column by column.
#[derive(Debug)]
pub struct Stretch {
    /// How many of the rows that were asked for this is about, from the first one on.
    pub rows: usize,
    /// Those among them that are to be read alone, by their places in the list, ascending.
    pub others: Vec<usize>,
    /// The wanted columns of the rest.
    pub arrays: Vec<ArrayRef>,
}

/// Rows that may be in one block.
struct Neighbours<'a> {
    ids: &'a [u32],
    /// The place in the list of the first one that is.
    begun: usize,
    block: Ref<'a, Block>,
    /// The first id of the extent.
    base: u32,
    /// Places of the shard before the extent.
    before: u64,
    locations: &'a LocationTable,
}

impl Neighbours<'_> {
    /// The place in the extent.
    fn place(&self, at: usize) -> u32 {
        self.ids[at] - self.base
    }

    /// The number in the block.
    fn row(&self, at: usize, directory: &Directory<'_>) -> usize {
        directory.row((self.place(at) - self.block.first) as usize)
    }

    /// The end of the rows from the first one on whose number is below this.
    fn end_below(&self, row: usize, directory: &Directory<'_>) -> usize {
        let first = self.block.first;
        let is_below = |id: &u32| directory.row((id - self.base - first) as usize) < row;
        self.begun + self.ids[self.begun..].partition_point(is_below)
    }

    /// Whether the newest version of a row is in the block.
    fn is_here(&self, at: usize, finder: &mut Finder<'_>) -> bool {
        let id = Surrogate::new(self.ids[at]);
        self.block.contains(self.place(at)) && id.is_some_and(|id| finder.get(id).is_none())
    }

    /// Whether the rows up to an end and those between them are all in the block, as is nearly always so.
    fn are_all_here(&self, end: usize) -> bool {
        let places = self.place(self.begun)..self.place(end - 1) + 1;
        let logged = self.before + u64::from(places.start)..self.before + u64::from(places.end);
        self.block.contains_all(places) && self.locations.used_in(logged) == 0
    }
}

/// A column that is wanted.
pub struct Wanted {
    /// Position in the collection.
    pub column: usize,
    pub data_type: DataType,
    /// Texts that a block has as words may stay numbers of them: a dictionary array.
    pub is_by_word: bool,
    /// The words that were read last: the shard, the leaf, where the column begins there.
    words: Option<((ShardId, u32, usize), ArrayRef)>,
}

impl Wanted {
    pub fn new(column: usize, data_type: DataType) -> Wanted {
        Wanted {
            column,
            data_type,
            is_by_word: false,
            words: None,
        }
    }

    /// The words of a column of texts, as they were read before if it is the same one.
    fn words_of(&mut self, place: (ShardId, u32, usize), column: &Column<'_>) -> Result<ArrayRef> {
        if let Some((known, words)) = &self.words
            && *known == place
        {
            return Ok(words.clone());
        }
        let words = column.dictionary()?;
        self.words = Some((place, words.clone()));
        Ok(words)
    }
}

impl Columns {
    /// The wanted columns of the first of some rows, as far as they lie in one block: `ids` ascend, and each
    /// row is visible to whoever asks. `None` when none of them is in a block. `added` has the columns that
    /// are younger than a block. XX001 when a block does not have what it should.
    pub fn read_many(
        &self,
        ids: &[u32],
        wanted: &mut [Wanted],
        locations: &LocationTable,
        added: Option<&[u8]>,
    ) -> Result<Result<Option<Stretch>>, Missing> {
        let Some(neighbours) = self.neighbours(ids, locations) else {
            return Ok(Ok(None));
        };
        let root = self.state.parts.read(neighbours.block.leaf)?;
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
        let mut picked = if neighbours.are_all_here(end) {
            let run = first_row..neighbours.row(end - 1, &directory) + 1;
            let ids = &ids[neighbours.begun..end];
            match run.len() == ids.len() {
                true => Picked::Run(run),
                false => Picked::Each(
                    ids.iter()
                        .map(|id| id - ids[0] + first_row as u32)
                        .collect(),
                ),
            }
        } else {
            let mut rows = Vec::with_capacity(end - neighbours.begun);
            let mut finder = locations.finder();
            for at in neighbours.begun..end {
                match neighbours.is_here(at, &mut finder) {
                    true => rows.push(neighbours.row(at, &directory) as u32),
                    false => others.push(at),
                }
            }
            Picked::Each(rows)
        };
        let columns = wanted.iter().map(|wanted| wanted.column);
        let leaves = self.leaves_of(&neighbours.block, &directory, columns)?;
        let mut arrays = Vec::with_capacity(wanted.len());
        let texts = wanted
            .iter()
            .filter(|wanted| !arrow_type(&wanted.data_type).is_primitive());
        let bytes_max = TEXT_BYTES_MAX / texts.count().max(1);
        for (wanted, leaf) in wanted.iter_mut().zip(&leaves) {
            let data_type = wanted.data_type;
            let array = if OWN + wanted.column >= directory.len() {
                constant(added, wanted.column, &data_type, picked.count())
            } else {
                let (number, at) = directory.entry(OWN + wanted.column);
                let column = Column::new(&leaf.as_ref().unwrap_or(&root).0[at..]);
                if wanted.is_by_word && column.has_dictionary(&data_type) {
                    let leaf = neighbours.block.leaf + number as u32;
                    let words = wanted.words_of((self.share.shard, leaf, at), &column);
                    words.and_then(|words| column.by_word(&picked, words))
                } else {
                    column.array(&mut picked, &data_type, bytes_max)
                }
            };
            match array {
                Ok(array) => arrays.push(array),
                Err(failure) => return Ok(Err(failure)),
            }
        }
        let (len, mut rows) = (picked.count(), end);
        if len + others.len() < rows {
            // The first row here that was left out ends the stretch.
            let mut here = 0;
            let is_left_out = |at: &usize| {
                here += usize::from(others.binary_search(at).is_err());
                here > len
            };
            rows = (0..rows).find(is_left_out).unwrap_or(rows);
            others.retain(|at| *at < rows);
        }
        let arrays = arrays
            .into_iter()
            .map(|array: ArrayRef| array.slice(0, len));
        Ok(Ok(Some(Stretch {
            rows,
            others,
            arrays: arrays.collect(),
        })))
    }

    /// How many of the first rows are here and have values outside of some of these bounds, as far as that is
    /// known without a look at the values.
    pub fn count_outside(
        &self,
        ids: &[u32],
        bounds: &[Bounds],
        locations: &LocationTable,
    ) -> Result<usize, Missing> {
        let neighbours = self.neighbours(ids, locations);
        let Some(neighbours) = neighbours.filter(|neighbours| neighbours.begun == 0) else {
            return Ok(0);
        };
        let root = self.state.parts.read(neighbours.block.leaf)?;
        let directory = Directory(&root.0);
        let has_column = |bounds: &&Bounds| OWN + bounds.column < directory.len();
        let bounds: Vec<&Bounds> = bounds.iter().filter(has_column).collect();
        let columns = bounds.iter().map(|bounds| bounds.column);
        let leaves = self.leaves_of(&neighbours.block, &directory, columns)?;
        let columns = bounds.iter().zip(&leaves).map(|(bounds, leaf)| {
            let (_, at) = directory.entry(OWN + bounds.column);
            Column::new(&leaf.as_ref().unwrap_or(&root).0[at..]).integers()
        });
        let columns: Vec<Integers<'_>> = columns.collect();
        let is_outside = |vector: &usize| {
            let mut columns = columns.iter().zip(&bounds);
            columns.any(|(column, bounds)| {
                let (least, largest) = column.bounds(*vector);
                largest < bounds.least || least > bounds.largest
            })
        };
        let first = neighbours.row(0, &directory) / VECTOR;
        let vectors = (neighbours.block.packed as usize).div_ceil(VECTOR);
        let outside = (first..vectors).take_while(is_outside).count();
        if outside == 0 {
            return Ok(0);
        }
        let end = neighbours.end_below((first + outside) * VECTOR, &directory);
        if neighbours.are_all_here(end) {
            return Ok(end);
        }
        let mut finder = locations.finder();
        let here = (0..end).take_while(|at| neighbours.is_here(*at, &mut finder));
        Ok(here.count())
    }

    /// The first of these rows whose newest version is here, with those behind it that may be in its block.
    fn neighbours<'a>(
        &'a self,
        ids: &'a [u32],
        locations: &'a LocationTable,
    ) -> Option<Neighbours<'a>> {
        let extent_ids = self.share.extent_ids() as u32;
        let (extent, _) = self.place(Surrogate::new(*ids.first()?)?)?;
        let head = self.state.heads.peek(extent)?;
        let end = ids.partition_point(|id| id / extent_ids == ids[0] / extent_ids);
        let mut finder = locations.finder();
        let (begun, number) = ids[..end].iter().enumerate().find_map(|(at, id)| {
            let mut blocks = head.0.iter();
            let block = blocks.position(|block| block.contains(id % extent_ids))?;
            let is_newest = finder.get(Surrogate::new(*id)?).is_none();
            is_newest.then_some((at, block))
        })?;
        let block = Ref::map(head, |head| &head.0[number]);
        let places_end = block.first + block.places;
        let inside = ids[begun..end].partition_point(|id| id % extent_ids < places_end);
        Some(Neighbours {
            ids: &ids[..begun + inside],
            begun,
            block,
            base: ids[0] - ids[0] % extent_ids,
            before: u64::from(extent) * self.share.extent_ids(),
            locations,
        })
    }

    /// The leaves of the wanted columns that are not in the block's first one.
    fn leaves_of(
        &self,
        block: &Block,
        directory: &Directory<'_>,
        wanted: impl Iterator<Item = usize>,
    ) -> Result<Vec<Option<Ref<'_, Part>>>, Missing> {
        let (mut leaves, mut missing) = (Vec::new(), None);
        for column in wanted {
            let leaf = match OWN + column < directory.len() {
                true => directory.entry(OWN + column).0,
                false => 0,
            };
            if leaf == 0 {
                leaves.push(None);
                continue;
            }
            match self.state.parts.read(block.leaf + leaf as u32) {
                Ok(leaf) => leaves.push(Some(leaf)),
                Err(first) if missing.is_none() => missing = Some(first),
                // It is read at the same time.
                Err(other) => drop(other.fetch()),
            }
        }
        match missing {
            None => Ok(leaves),
            Some(missing) => Err(missing),
        }
    }
}

/// What rows from before a column was added have in it.
fn constant(
    added: Option<&[u8]>,
    column: usize,
    data_type: &DataType,
    rows: usize,
) -> Result<ArrayRef> {
    let added = added.ok_or_else(|| malformed("a block without a column of its table"))?;
    let view = RowView::new(added)?;
    let value = view.column_bytes(column)?;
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
#[inline]
fn unscaled(bytes: &[u8], scale: u8) -> Option<i64> {
    match bytes {
        [own, digits @ ..] if *own != scale || digits.len() > 8 => None,
        [_, low @ .., high] => {
            let low = low.iter().rev();
            Some(low.fold(i64::from(*high as i8), |n, byte| n << 8 | i64::from(*byte)))
        }
        _ => Some(0),
    }
}

fn primitive<T: ArrowPrimitiveType>(
    values: impl Iterator<Item = T::Native>,
    nulls: Option<NullBuffer>,
) -> PrimitiveArray<T> {
    PrimitiveArray::new(ScalarBuffer::from(values.collect::<Vec<_>>()), nulls)
}

impl Column<'_> {
    /// The values of some rows. Where texts are too long for one step there are only those of the first
    /// rows, at least of one, and `rows` is cut to these.
    pub fn array(
        &self,
        rows: &mut Picked,
        data_type: &DataType,
        bytes_max: usize,
    ) -> Result<ArrayRef> {
        let nulls = self.validity(rows);
        match self.form() {
            Form::Numbers | Form::Decimals => self.numbers(rows, data_type, nulls),
            Form::Words if self.words() == 0 => {
                Ok(new_null_array(&arrow_type(data_type), rows.count()))
            }
            Form::Words | Form::Texts => match data_type {
                DataType::Text(_) | DataType::Char(_) | DataType::Jsonb => {
                    self.strings(rows, nulls, bytes_max)
                }
                DataType::Numeric(Some((_, scale))) => match self.unscaled(rows, *scale) {
                    Some(numbers) => {
                        let numbers = numbers.into_iter().map(i128::from);
                        let numbers = primitive::<Decimal128Type>(numbers, nulls);
                        Ok(Arc::new(numbers.with_data_type(arrow_type(data_type))))
                    }
                    None => self.others(rows, data_type, nulls, bytes_max),
                },
                _ => self.others(rows, data_type, nulls, bytes_max),
            },
        }
    }

    /// Whether [`Column::dictionary`] is of use.
    fn has_dictionary(&self, data_type: &DataType) -> bool {
        let is_text = matches!(data_type, DataType::Text(_) | DataType::Char(_));
        is_text && self.form() == Form::Words && (1..=WORDS_MAX).contains(&self.words())
    }

    /// The words of a column of texts, in the order of their numbers.
    fn dictionary(&self) -> Result<ArrayRef> {
        let (mut ends, mut bytes) = (vec![0], Vec::new());
        let words = self.all_words();
        for word in 0..self.words() {
            bytes.extend_from_slice(words.get(word));
            ends.push(bytes.len() as i32);
        }
        let ends = OffsetBuffer::new(ScalarBuffer::from(ends));
        let words = StringArray::try_new(ends, Buffer::from_vec(bytes), None);
        Ok(Arc::new(words.map_err(|error| {
            malformed(&format!("words of a block: {error}"))
        })?))
    }

    fn by_word(&self, rows: &Picked, words: ArrayRef) -> Result<ArrayRef> {
        let numbers = self.integers_of(rows).into_iter();
        let numbers = primitive::<Int32Type>(numbers.map(|n| n as i32), self.validity(rows));
        let texts = DictionaryArray::try_new(numbers, words);
        Ok(Arc::new(texts.map_err(|error| {
            malformed(&format!("words of a block: {error}"))
        })?))
    }

    fn validity(&self, rows: &Picked) -> Option<NullBuffer> {
        let nulls = self.nulls()?;
        let nulls = match rows {
            Picked::Run(run) => {
                let bytes = &nulls[run.start / 8..run.end.div_ceil(8)];
                !&BooleanBuffer::new(Buffer::from(bytes), run.start % 8, run.len())
            }
            Picked::Each(rows) => {
                let is_there = |row: &u32| !self.is_null(*row as usize);
                rows.iter().map(is_there).collect()
            }
        };
        Some(NullBuffer::new(nulls)).filter(|nulls| nulls.null_count() > 0)
    }

    fn integers_of(&self, rows: &Picked) -> Vec<i64> {
        let mut integers = Vec::with_capacity(rows.count() + VECTOR);
        match rows {
            Picked::Run(run) => self.integers().read_run(run.clone(), &mut integers),
            Picked::Each(rows) => self.integers().read_each(rows, &mut integers),
        }
        integers
    }

    /// Shows the words or texts of rows, with their places among them, as long as `see` wants more. What
    /// it is shown for NULLs means nothing.
    fn each_value<'s>(&'s self, rows: &Picked, mut see: impl FnMut(usize, &'s [u8]) -> bool) {
        match rows {
            _ if self.form() == Form::Words => {
                let words = self.all_words();
                let mut numbers = self.integers_of(rows).into_iter().enumerate();
                numbers.all(|(at, number)| see(at, words.get(number as usize)));
            }
            Picked::Run(run) => {
                let mut places = 0..;
                self.each_text(run.clone(), |text| {
                    places.next().is_some_and(|at| see(at, text))
                });
            }
            Picked::Each(rows) => {
                let mut places = 0..;
                self.texts_at(rows, |text| places.next().is_some_and(|at| see(at, text)));
            }
        }
    }

    fn numbers(
        &self,
        rows: &Picked,
        data_type: &DataType,
        nulls: Option<NullBuffer>,
    ) -> Result<ArrayRef> {
        let numbers = self.integers_of(rows);
        if self.form() == Form::Decimals {
            return self.decimals(rows, &numbers, data_type, nulls);
        }
        let numbers = numbers.into_iter();
        Ok(match data_type {
            DataType::Int8 => Arc::new(primitive::<Int64Type>(numbers, nulls)),
            DataType::Int4 => Arc::new(primitive::<Int32Type>(numbers.map(|n| n as i32), nulls)),
            DataType::Int2 => Arc::new(primitive::<Int16Type>(numbers.map(|n| n as i16), nulls)),
            DataType::Date => Arc::new(primitive::<Date32Type>(numbers.map(|n| n as i32), nulls)),
            DataType::Timestamp | DataType::TimestampTz => {
                let times = primitive::<TimestampMicrosecondType>(numbers, nulls);
                Arc::new(times.with_data_type(arrow_type(data_type)))
            }
            DataType::Bool => Arc::new(BooleanArray::new(numbers.map(|n| n != 0).collect(), nulls)),
            DataType::Float4 => {
                let floats = numbers.map(|bits| one_nan_f32(f32::from_bits(bits as u32)));
                Arc::new(primitive::<Float32Type>(floats, nulls))
            }
            DataType::Float8 => {
                let floats = numbers.map(|bits| one_nan_f64(f64::from_bits(bits as u64)));
                Arc::new(primitive::<Float64Type>(floats, nulls))
            }
            other => {
                let message = format!("numbers in a column of {}", other.name());
                return Err(malformed(&message));
            }
        })
    }

    fn decimals(
        &self,
        rows: &Picked,
        numbers: &[i64],
        data_type: &DataType,
        nulls: Option<NullBuffer>,
    ) -> Result<ArrayRef> {
        let power = self.power();
        let mut floats: Vec<f64> = numbers.iter().map(|n| *n as f64 / power).collect();
        let (first, end) = match rows {
            Picked::Run(run) => (run.start, run.end),
            Picked::Each(rows) => match (rows.first(), rows.last()) {
                (Some(first), Some(last)) => (*first as usize, *last as usize + 1),
                _ => (0, 0),
            },
        };
        for (row, bits) in self
            .exceptions_from(first)
            .take_while(|(row, _)| *row < end)
        {
            let at = match rows {
                Picked::Run(run) => Ok(row - run.start),
                Picked::Each(rows) => rows.binary_search(&(row as u32)),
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
    fn unscaled(&self, rows: &Picked, scale: u8) -> Option<Vec<i64>> {
        if self.form() == Form::Words && self.words() <= rows.count() {
            let words = (0..self.words()).map(|word| unscaled(self.word(word), scale));
            let words = words.collect::<Option<Vec<i64>>>()?;
            let mut numbers = self.integers_of(rows);
            numbers.iter_mut().for_each(|n| *n = words[*n as usize]);
            return Some(numbers);
        }
        let mut numbers = Vec::with_capacity(rows.count());
        self.each_value(rows, |_, bytes| {
            unscaled(bytes, scale).map(|n| numbers.push(n)).is_some()
        });
        (numbers.len() == rows.count()).then_some(numbers)
    }

    fn strings(
        &self,
        rows: &mut Picked,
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
            malformed(&format!("texts of a block: {error}"))
        })?))
    }

    /// Values of types without a form of their own.
    fn others(
        &self,
        rows: &mut Picked,
        data_type: &DataType,
        nulls: Option<NullBuffer>,
        bytes_max: usize,
    ) -> Result<ArrayRef> {
        if self.form() == Form::Words && self.words() <= rows.count() / 4 {
            let words = gathered(
                data_type,
                (0..self.words()).map(|word| Some(self.word(word))),
            )?;
            let numbers = self.integers_of(rows);
            let numbers = PrimitiveArray::<Int64Type>::new(ScalarBuffer::from(numbers), nulls);
            return take(&words, &numbers, None)
                .map_err(|error| Failure::internal(format!("words of a block: {error}")));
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
