//! Reads a table for a batch of outer rows with one seek. Each outer row is a group of ranges, with its own values and limit.

use std::ops::Bound;
use std::sync::Arc;

use nodedb_bridge::op::key_ranges;
use nodedb_bridge::op::ordered::exact;
use nodedb_bridge::op::seek::{KeyBounds, SEEK_BYTES_MAX, Seek, SeekColumn, SeekRange, SeekRows};
use nodedb_expr::expr::Expr;
use nodedb_planner::plan::seek::{Allowed, RowField, SeekRead, bounds_of};
use nodedb_types::Value;

use super::{Row, Run};
use crate::run::small::{Abort, Outcome, within};

/// The most ranges of one seek.
const RANGES_MAX: usize = 256;
const WORK_PER_SEEK: usize = 128;

/// Converts a value to the type of a column. Returns `None` for NULL, with which no comparison is true. Gives up if the
/// column's type has no equal value.
fn converted(value: &Value, column: &SeekColumn) -> Outcome<Option<Value>> {
    match value {
        Value::Null => Ok(None),
        _ => exact(value, &column.data_type)
            .map(Some)
            .ok_or(Abort::TooLarge),
    }
}

/// Fills in a key template.
struct Writer<'a> {
    run: &'a Run<'a>,
    read: &'a SeekRead,
    seek: &'a mut Seek,
    /// The key bytes of the leading columns that have a value so far.
    prefix: Vec<u8>,
    /// The current outer row, with its position as its origin.
    row: Row,
    limit: u32,
}

impl Writer<'_> {
    /// Writes the bounds of a column behind the prefix. Returns `None` if one is NULL.
    fn between(
        &mut self,
        column: &SeekColumn,
        ends: &[Bound<Expr>; 2],
    ) -> Outcome<Option<KeyBounds>> {
        let mut values = [Bound::Unbounded, Bound::Unbounded];
        for (bound, end) in values.iter_mut().zip(ends) {
            if let Bound::Included(e) | Bound::Excluded(e) = end {
                let Some(value) = converted(&self.run.evaluate(e, self.row)?, column)? else {
                    return Ok(None);
                };
                *bound = end.as_ref().map(|_| value);
            }
        }
        let bounds = self.seek.between(&self.prefix, column.order, &values)?;
        Ok(Some(bounds))
    }

    /// Adds the ranges that begin with the prefix, which has values for the index columns before `at`.
    fn ranges(&mut self, at: usize) -> Outcome<()> {
        let (run, read, row, length) = (self.run, self.read, self.row, self.prefix.len());
        let Some((column, allowed)) = read.key.get(at) else {
            let bounds = self.seek.with_prefix(&self.prefix);
            return self.add(bounds);
        };
        match allowed {
            Allowed::One(e) => self.with_value(at, length, &run.evaluate(e, row)?)?,
            Allowed::List(list) => {
                for e in list {
                    self.with_value(at, length, &run.evaluate(e, row)?)?;
                }
            }
            Allowed::Elements(e) => match run.evaluate(e, row)? {
                Value::Null => {}
                Value::Array(array) => {
                    for value in array.items()? {
                        self.with_value(at, length, &value)?;
                    }
                }
                _ => return Err(Abort::TooLarge),
            },
            Allowed::Between(ends) => {
                if let Some(bounds) = self.between(column, ends)? {
                    self.add(bounds)?;
                }
            }
            Allowed::Beyond(fields) => self.beyond(fields)?,
        }
        Ok(())
    }

    /// Adds the ranges of a row comparison. Those nearest to the row come first, so that a limit ends the others early.
    fn beyond(&mut self, fields: &[RowField]) -> Outcome<()> {
        let Some((RowField { column, op, value }, later)) = fields.split_first() else {
            return Ok(());
        };
        let Some(value) = converted(&self.run.evaluate(value, self.row)?, column)? else {
            return Ok(());
        };
        let length = self.prefix.len();
        key_ranges::encode(&value, column.order, &mut self.prefix)?;
        self.beyond(later)?;
        self.prefix.truncate(length);
        let ends = bounds_of(*op, value).ok_or(Abort::TooLarge)?;
        let bounds = self.seek.between(&self.prefix, column.order, &ends)?;
        self.add(bounds)
    }

    /// Adds the ranges that have `value` in the index column `at`, which begins at `length` in the prefix.
    fn with_value(&mut self, at: usize, length: usize, value: &Value) -> Outcome<()> {
        let column = self.read.key[at].0;
        let Some(value) = converted(value, &column)? else {
            return Ok(());
        };
        self.prefix.truncate(length);
        key_ranges::encode(&value, column.order, &mut self.prefix)?;
        self.ranges(at + 1)
    }

    /// Adds a range, unless a list has had its values before.
    fn add(&mut self, bounds: KeyBounds) -> Outcome<()> {
        let (seek, group) = (&*self.seek, self.row.origin);
        let first = seek.ranges.partition_point(|range| range.group < group);
        let (others, low) = (&seek.ranges[first..], seek.low(bounds));
        self.run.worked(1 + others.len() / 16)?;
        within(seek.ranges.len() + 1, RANGES_MAX)?;
        within(seek.key_bytes(), SEEK_BYTES_MAX)?;
        if others.iter().any(|range| seek.low(range.bounds) == low) {
            return Ok(());
        }
        let (table, environment) = (&self.read.collection, self.run.environment);
        let (seed, shards) = (environment.key_seed, environment.shards);
        let shard = if seek.shape.is_by_key {
            Some(table.shard_of(&self.prefix, seed, shards))
        } else if self.read.is_routed {
            Some(table.shard_of_prefix(&self.prefix, seed, shards))
        } else {
            table.only_shard(seed, shards)
        };
        self.seek.ranges.push(SeekRange {
            bounds,
            shard,
            group,
            limit: self.limit,
        });
        Ok(())
    }
}

impl Run<'_> {
    /// Fills in an empty seek for some outer rows, of which there is at least one.
    fn request(
        &self,
        seek: &mut Seek,
        read: &SeekRead,
        outer: &[Row],
        goal: Option<usize>,
    ) -> Outcome<()> {
        let prefix = std::mem::take(&mut self.store.borrow_mut().scratch);
        let mut writer = Writer {
            run: self,
            read,
            seek,
            prefix,
            row: outer[0],
            limit: goal.map_or(u32::MAX, |goal| goal as u32),
        };
        for (column, ends) in read.shape.tested.iter().zip(&read.tests) {
            match writer.between(column, ends)? {
                Some(bounds) => writer.seek.tests.push(bounds),
                None => return Ok(()),
            }
        }
        for (row, origin) in outer.iter().zip(0..) {
            writer.row = Row { origin, ..*row };
            writer.ranges(0)?;
            writer.prefix.clear();
        }
        self.store.borrow_mut().scratch = writer.prefix;
        Ok(())
    }

    /// Makes rows of a core's answer, whose values go into `slots`.
    fn receive(
        &self,
        found: &SeekRows,
        slots: &[usize],
        outer: &[Row],
        rows: &mut Vec<Row>,
    ) -> Outcome<()> {
        let mut store = self.store.borrow_mut();
        let offset = store.append(&found.bytes)?;
        // The other cores are likely to have as many.
        rows.reserve(found.rows.len() * if rows.is_empty() { 3 } else { 1 });
        for own in &found.rows {
            let mut row = store.new_row(outer, own.group)?;
            row.key = own.key.moved(offset);
            for (slot, cell) in slots.iter().zip(found.values(*own)) {
                store.set_cell(row, *slot, cell.map(|cell| cell.moved(offset)));
            }
            rows.push(row);
        }
        self.worked(found.rows.len())
    }

    /// Returns the rows of each outer row in the read's order, or at least the first `goal` of them.
    pub(super) async fn read(
        &self,
        read: &SeekRead,
        slots: &[usize],
        outer: &[Row],
        goal: Option<usize>,
    ) -> Outcome<Vec<Row>> {
        self.worked(WORK_PER_SEEK)?;
        let mut seek = self.store.borrow_mut().new_seek(&read.shape, outer.len());
        let own = Arc::get_mut(&mut seek).expect("a new seek is not shared");
        self.attempt(|| self.request(own, read, outer, goal))?;
        self.store.borrow_mut().keep_seek(&seek);
        let (mut rows, mut received): (Vec<Row>, Outcome<()>) = (self.new_list(&[]), Ok(()));
        if seek.ranges.is_empty() {
            return Ok(rows);
        }
        let mut take = |found: &SeekRows| {
            if received.is_ok() {
                received = self.receive(found, slots, outer, &mut rows);
            }
        };
        let is_answered = self.context.host.seek(seek, &mut take).await?;
        received?;
        if !is_answered {
            return Err(Abort::TooLarge);
        }
        self.sort_by_keys(&mut rows);
        Ok(rows)
    }
}
