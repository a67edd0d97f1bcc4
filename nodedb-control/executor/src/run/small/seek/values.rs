//! The values and frames of one execution, and how expressions and keys are computed from them.

use std::cell::RefCell;
use std::sync::Arc;

use nodedb_bridge::op::key_ranges;
use nodedb_bridge::op::seek::{ByteRange, Seek, SeekRange, SeekShape};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::simple::{self, Inputs};
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::SortKey;
use nodedb_types::row::{self, ValueRef};
use nodedb_types::schema::ColumnOrder;
use nodedb_types::{DataType, Failure, Result, Value};

use super::{Row, Run};
use crate::run::small::{Abort, Outcome, within};

/// The most bytes of the values and frames of one execution.
pub(super) const STORE_BYTES_MAX: usize = 512 << 10;
/// The most stores that a worker keeps for later executions, and the most bytes of each (B1).
const SPARE_STORES_MAX: usize = 16;
const SPARE_BYTES_MAX: usize = 64 << 10;
/// The most seeks and the most lists of rows that a store keeps for reuse, and the most bytes of each (B1).
const REUSED_MAX: usize = 4;
const REUSED_BYTES_MAX: usize = 8 << 10;
/// What evaluating an expression for one row counts for, unless it is a plain value.
const WORK_PER_EXPRESSION: usize = 16;

thread_local! {
    static SPARE: RefCell<Vec<Store>> = const { RefCell::new(Vec::new()) };
}

/// The buffers of one execution. They only grow.
#[derive(Default)]
pub(super) struct Store {
    /// Values in their stored form, and keys.
    values: Vec<u8>,
    /// The frames. `None` stands for NULL, and for a slot that is not filled.
    cells: Vec<Option<ByteRange>>,
    /// The number of slots in a frame.
    width: usize,
    /// An empty buffer for the key that is being written. Its user takes it, and puts it back.
    pub scratch: Vec<u8>,
    /// Like `scratch`, for the JSON document that is being written.
    pub document: String,
    /// Earlier seeks. One can be reused when no request refers to it any more.
    seeks: Vec<Arc<Seek>>,
    /// Empty lists of rows.
    lists: Vec<Vec<Row>>,
}

impl Store {
    /// Returns empty buffers, if possible those of an earlier execution.
    pub(super) fn take() -> Store {
        SPARE.with_borrow_mut(Vec::pop).unwrap_or_default()
    }

    /// Keeps the buffers for a later execution on this thread.
    pub(super) fn give_back(mut self) {
        let frames = self.cells.capacity() * size_of::<Option<ByteRange>>();
        let scratch = self.scratch.capacity() + self.document.capacity();
        let bytes = self.values.capacity() + scratch + frames;
        self.values.clear();
        self.cells.clear();
        SPARE.with_borrow_mut(|spare| {
            if bytes <= SPARE_BYTES_MAX && spare.len() < SPARE_STORES_MAX {
                spare.push(self);
            }
        });
    }

    /// Returns a seek that has no ranges and is not shared, if possible with the buffers of an earlier one.
    pub(super) fn new_seek(&mut self, shape: &Arc<SeekShape>, ranges: usize) -> Arc<Seek> {
        for at in 0..self.seeks.len() {
            if let Some(seek) = Arc::get_mut(&mut self.seeks[at]) {
                seek.reset(shape.clone());
                return self.seeks.swap_remove(at);
            }
        }
        Arc::new(Seek::new(shape.clone(), ranges))
    }

    /// Offers a complete seek to later calls of [`Store::new_seek`].
    pub(super) fn keep_seek(&mut self, seek: &Arc<Seek>) {
        let bytes = seek.key_bytes() + seek.ranges.capacity() * size_of::<SeekRange>();
        if bytes <= REUSED_BYTES_MAX && self.seeks.len() < REUSED_MAX {
            self.seeks.push(seek.clone());
        }
    }

    /// The bytes that are in use.
    pub(super) fn size(&self) -> usize {
        self.values.len() + size_of_val(&self.cells[..])
    }

    /// Creates the outer row of the whole plan.
    pub(super) fn first_row(&mut self, width: usize) -> Row {
        self.width = width;
        self.cells.resize(width, None);
        Row {
            origin: 0,
            frame: 0,
            key: ByteRange::default(),
        }
    }

    /// Creates a row with the values of the outer row at the position `origin`.
    pub(super) fn new_row(&mut self, outer: &[Row], origin: u32) -> Outcome<Row> {
        within(self.size(), STORE_BYTES_MAX)?;
        let (source, frame) = (outer[origin as usize].frame as usize, self.cells.len());
        self.cells.extend_from_within(source..source + self.width);
        Ok(Row {
            origin,
            frame: frame as u32,
            key: ByteRange::default(),
        })
    }

    /// Appends bytes to the values, and returns where they begin.
    pub(super) fn append(&mut self, bytes: &[u8]) -> Outcome<usize> {
        within(self.size() + bytes.len(), STORE_BYTES_MAX)?;
        let start = self.values.len();
        self.values.extend_from_slice(bytes);
        Ok(start)
    }

    pub(super) fn cell(&self, row: Row, slot: usize) -> Option<ByteRange> {
        self.cells[row.frame as usize + slot]
    }

    pub(super) fn set_cell(&mut self, row: Row, slot: usize, cell: Option<ByteRange>) {
        self.cells[row.frame as usize + slot] = cell;
    }

    /// The stored bytes of a value. `None` for NULL.
    pub(super) fn bytes(&self, row: Row, slot: usize) -> Option<&[u8]> {
        self.cell(row, slot).map(|cell| cell.of(&self.values))
    }

    /// What a row is sorted and grouped by.
    pub(super) fn key(&self, row: &Row) -> (u32, &[u8]) {
        (row.origin, row.key.of(&self.values))
    }
}

/// What an expression reads for one row.
struct RowInputs<'a> {
    run: &'a Run<'a>,
    row: Row,
}

impl Inputs for RowInputs<'_> {
    fn parameter(&self, index: usize) -> Result<Value> {
        let (number, data_type) = &self.run.plan.parameters[index];
        let value = self.run.parameters.get(*number).cloned();
        let value = value.ok_or_else(|| Failure::internal("a parameter without a value"))?;
        value.coerce(data_type)
    }

    fn environment(&self) -> Environment {
        self.run.environment.clone()
    }

    fn column(&self, id: ColumnId) -> Result<Value> {
        let (store, slot) = (self.run.store.borrow(), id.0 as usize);
        match store.bytes(self.row, slot) {
            Some(bytes) => Ok(ValueRef::read(bytes, &self.run.plan.types[slot])?.to_owned()),
            None => Ok(Value::Null),
        }
    }
}

impl Run<'_> {
    /// Returns a list with a copy of `rows`, if possible in the buffer of an earlier list.
    pub(super) fn new_list(&self, rows: &[Row]) -> Vec<Row> {
        let mut list = self.store.borrow_mut().lists.pop().unwrap_or_default();
        list.extend_from_slice(rows);
        list
    }

    /// Offers the buffer of a list to later calls of [`Run::new_list`].
    pub(super) fn recycle(&self, mut list: Vec<Row>) {
        let (mut store, bytes) = (self.store.borrow_mut(), list.capacity() * size_of::<Row>());
        if (1..=REUSED_BYTES_MAX).contains(&bytes) && store.lists.len() < REUSED_MAX {
            list.clear();
            store.lists.push(list);
        }
    }

    pub(super) fn evaluate(&self, e: &Expr, row: Row) -> Outcome<Value> {
        self.worked(match e {
            Expr::Column { .. } | Expr::Constant(..) | Expr::Parameter(..) => 1,
            _ => WORK_PER_EXPRESSION,
        })?;
        Ok(simple::of_inputs(e, &RowInputs { run: self, row })?)
    }

    pub(super) fn holds(&self, condition: &Expr, row: Row) -> Outcome<bool> {
        Ok(matches!(self.evaluate(condition, row)?, Value::Bool(true)))
    }

    /// Fills a slot of a row with a value.
    pub(super) fn set(&self, row: Row, slot: usize, mut value: Value) -> Outcome<()> {
        let data_type = &self.plan.types[slot];
        if let DataType::Numeric(Some(_)) = data_type {
            value = value.coerce(data_type)?;
        }
        let mut store = self.store.borrow_mut();
        let (start, mut cell) = (store.values.len(), None);
        if !value.is_null() {
            // Only an array converts a value that has another form than its type.
            row::append(&value, data_type, &mut store.values).map_err(|_| Abort::TooLarge)?;
            cell = Some(ByteRange::new(start, store.values.len()));
        }
        store.set_cell(row, slot, cell);
        within(store.size(), STORE_BYTES_MAX)
    }

    /// Fills a slot of `target` with the value of an expression for `source`.
    pub(super) fn compute(&self, target: Row, slot: usize, e: &Expr, source: Row) -> Outcome<()> {
        if super::json::is_constructor(e) {
            return self.set_document(target, slot, |out| self.write_json(e, source, out));
        }
        let Expr::Column { id, .. } = e else {
            return self.set(target, slot, self.evaluate(e, source)?);
        };
        let mut store = self.store.borrow_mut();
        let cell = store.cell(source, id.0 as usize);
        store.set_cell(target, slot, cell);
        Ok(())
    }

    /// Gives each row the key bytes of some expressions.
    pub(super) fn set_keys(&self, rows: &mut [Row], keys: &[SortKey]) -> Outcome<()> {
        let mut bytes = std::mem::take(&mut self.store.borrow_mut().scratch);
        for row in rows {
            for key in keys {
                let order = ColumnOrder {
                    descending: key.descending,
                    nulls_first: key.nulls_first,
                };
                let Expr::Column { id, .. } = &key.expr else {
                    key_ranges::encode(&self.evaluate(&key.expr, *row)?, order, &mut bytes)?;
                    continue;
                };
                let (store, slot) = (self.store.borrow(), id.0 as usize);
                let value = match store.bytes(*row, slot) {
                    Some(stored) => ValueRef::read(stored, &self.plan.types[slot])?,
                    None => ValueRef::Null,
                };
                key_ranges::encode_ref(value, order, &mut bytes)?;
            }
            self.worked(keys.len() + bytes.len() / 64)?;
            let start = self.store.borrow_mut().append(&bytes)?;
            row.key = ByteRange::new(start, start + bytes.len());
            bytes.clear();
        }
        self.store.borrow_mut().scratch = bytes;
        Ok(())
    }

    /// Whether two rows have the same origin and the same key.
    pub(super) fn are_peers(&self, one: &Row, other: &Row) -> bool {
        let store = self.store.borrow();
        store.key(one) == store.key(other)
    }

    /// Sorts rows by their origins and then by their keys. The sort is stable.
    pub(super) fn sort_by_keys(&self, rows: &mut [Row]) {
        let store = self.store.borrow();
        rows.sort_by(|a, b| store.key(a).cmp(&store.key(b)));
    }

    /// Sorts rows by their origins and then by `order`. The sort is stable.
    pub(super) fn sort(&self, rows: &mut [Row], order: &[SortKey]) -> Outcome<()> {
        if rows.len() > 1 {
            self.set_keys(rows, order)?;
            self.sort_by_keys(rows);
        }
        Ok(())
    }

    /// Makes the rows of each group adjacent, and peers of each other. The groups keep the order of their first rows.
    pub(super) fn group(&self, rows: &mut [Row], keys: &[SortKey]) -> Outcome<()> {
        self.set_keys(rows, keys)?;
        let store = self.store.borrow();
        if rows.is_sorted_by(|a, b| store.key(a) <= store.key(b)) {
            return Ok(());
        }
        let mut placed: Vec<(usize, Row)> = rows.iter().copied().enumerate().collect();
        placed.sort_by(|a, b| store.key(&a.1).cmp(&store.key(&b.1)));
        for run in placed.chunk_by_mut(|a, b| store.key(&a.1) == store.key(&b.1)) {
            let first = run[0].0;
            run.iter_mut().for_each(|own| own.0 = first);
        }
        placed.sort_by_key(|(first, _)| *first);
        for (row, (_, own)) in rows.iter_mut().zip(placed) {
            *row = own;
        }
        Ok(())
    }
}
