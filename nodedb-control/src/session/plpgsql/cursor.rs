//! Readers of rows, and the cursors of a routine.
//!
//! A cursor variable holds the name of one of the session's cursors, so a client can fetch from it. A loop over a query
//! reads its statement directly.

use std::collections::VecDeque;
use std::rc::Rc;

use arrow::array::RecordBatch;
use nodedb_bridge::budget::account::Charge;
use nodedb_sql::plpgsql::{Direction, Rows, Slot, Target};
use nodedb_sql::statement::cursor::Direction::{Absolute, Backward, Forward, Relative};
use nodedb_transaction::node::cancel::Deadline;
use nodedb_types::arrow_map::value_at;
use nodedb_types::datatype::Field;
use nodedb_types::datatype::table::refcursor::REFCURSOR;
use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::row::RowView;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text};

use super::compiled::{Layout, VariableType};
use super::frame::Row;
use super::machine::{Control, Items, Machine};
use crate::session::Session;
use crate::session::execution::{Execution, Tag};
use crate::session::kept::Paused;

/// A loop reads so much of its query at once. Most queries are complete then, and hold no thread while the loop runs.
const READ_AHEAD_BYTES: usize = 256 << 10;
/// The rows that a loop takes of a query with effects before its first round, and then each time. These are PostgreSQL's
/// numbers. A loop that may commit takes one row at a time.
const FIRST_PORTION: u64 = 10;
const LATER_PORTION: u64 = 50;

/// Reads the rows of a statement as values.
pub(super) struct RowReader {
    execution: Execution,
    layout: Option<Rc<Layout>>,
    batches: VecDeque<RecordBatch>,
    /// The next row of the first batch.
    at: usize,
    /// For the batches that were read ahead.
    memory: Option<Charge>,
    paused: Option<Paused>,
    /// The number of rows that a loop demands of a suspended query next.
    portion: u64,
}

impl RowReader {
    /// Creates a reader for the rows of `execution`. `layout` is their row type, if it is already known.
    pub fn new(execution: Execution, layout: Option<Rc<Layout>>) -> Result<RowReader> {
        let layout = match (layout, &execution.columns) {
            (None, Some(columns)) => Some(Layout::of_columns(columns)?),
            (layout, columns) => layout.filter(|_| columns.is_some()),
        };
        Ok(RowReader {
            execution,
            layout,
            batches: VecDeque::new(),
            at: 0,
            memory: None,
            paused: None,
            portion: 1,
        })
    }

    pub fn tag(&self) -> &Tag {
        &self.execution.tag
    }

    pub fn has_columns(&self) -> bool {
        self.layout.is_some()
    }

    pub fn fields(&self) -> &[Field] {
        self.layout.as_ref().map_or(&[], |layout| &layout.fields)
    }

    /// The values of the next row. `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Value>>> {
        loop {
            match self.batches.front() {
                Some(batch) if self.at < batch.num_rows() => {
                    let columns = batch.columns().iter().zip(self.fields());
                    let values = columns.map(|(array, Field { data_type, .. })| match data_type {
                        // Clients get it with blanks at its end, which a value does not have.
                        DataType::Char(_) => value_at(array, self.at, data_type)?.coerce(data_type),
                        _ => value_at(array, self.at, data_type),
                    });
                    let values = values.collect::<Result<_>>()?;
                    self.at += 1;
                    return Ok(Some(values));
                }
                Some(_) => {
                    self.batches.pop_front();
                    self.at = 0;
                }
                None => {
                    if let Some(rows) = self.execution.take_rows(1) {
                        return rows.iter().next().map(|row| self.values(row)).transpose();
                    }
                    match self.execution.next().await? {
                        Some(batch) => self.batches.push_back(batch),
                        None => return Ok(None),
                    }
                }
            }
        }
    }

    /// Decodes a stored row of the result.
    fn values(&self, row: &[u8]) -> Result<Vec<Value>> {
        let (row, columns) = (RowView::new(row)?, self.execution.columns.as_deref());
        let mut values = Vec::with_capacity(self.fields().len());
        for (at, column) in columns.unwrap_or_default().iter().enumerate() {
            values.push(row.column(at, &column.data_type)?.to_owned());
        }
        Ok(values)
    }

    /// Returns the next row of the result, together with its row type. After the last row, returns a NULL of that type.
    pub async fn next_row(&mut self) -> Result<Row> {
        Ok(Row {
            values: self.next().await?,
            layout: self.layout.clone(),
        })
    }

    /// Like [`RowReader::next_row`], for the query of a loop, which may be suspended.
    pub async fn next_of_loop(
        &mut self,
        session: &mut Session,
        deadline: &Deadline,
    ) -> Result<Row> {
        if self.execution.is_suspended() && !self.execution.has_demanded_rows() {
            let read: usize = self.batches.iter().map(RecordBatch::num_rows).sum();
            if read == self.at {
                self.demand(session, deadline).await?;
            }
        }
        self.next_row().await
    }

    async fn demand(&mut self, session: &mut Session, deadline: &Deadline) -> Result<()> {
        let rows = self.portion;
        if rows > 1 {
            self.portion = LATER_PORTION;
        }
        session.demand(&mut self.execution, rows, deadline).await
    }

    /// Skips the remaining rows and returns their number.
    pub async fn count(&mut self) -> Result<u64> {
        let held: usize = self.batches.drain(..).map(|batch| batch.num_rows()).sum();
        let mut count = held - std::mem::take(&mut self.at);
        while let Some(batch) = self.execution.next().await? {
            count += batch.num_rows();
        }
        Ok(count as u64)
    }

    /// Reads batches until they take `bytes_max`. True if there are no more.
    async fn read_ahead(&mut self, bytes_max: usize, session: &Session) -> Result<bool> {
        let account = session.inner.account()?;
        let memory = self.memory.get_or_insert_with(|| Charge::new(account));
        while memory.bytes() < bytes_max {
            let Some(batch) = self.execution.next().await? else {
                self.paused = None;
                return Ok(true);
            };
            memory.add(self.execution.kept_bytes(&batch))?;
            self.batches.push_back(batch);
        }
        Ok(false)
    }

    /// Runs `FETCH NEXT` on the session's cursor `name`. After the last row, returns a row that is NULL.
    pub async fn fetch_next(session: &mut Session, name: &str, deadline: &Deadline) -> Result<Row> {
        let execution = session
            .fetch(name, Forward(Some(1)), false, deadline)
            .await?;
        RowReader::new(execution, None)?.next_row().await
    }
}

impl Machine<'_> {
    pub async fn loop_rows(&mut self, query: &Rows) -> Result<Items> {
        let ready = self.query(query).await?;
        self.session.suspend_next(&ready.prepared, true);
        let rows = self.start(&ready).await;
        self.session.end_suspending();
        let mut rows = rows?;
        if rows.execution.is_suspended() {
            rows.portion = if self.may_commit { 1 } else { FIRST_PORTION };
            let first = rows.demand(self.session, &self.deadline).await;
            first.map_err(|failure| ready.failed(failure))?;
            if rows.execution.is_suspended() {
                rows.paused = Some(self.session.pause()?);
            }
            return Ok(Items::Rows(Box::new(rows)));
        }
        let is_complete = rows.read_ahead(READ_AHEAD_BYTES, self.session).await;
        if !is_complete.map_err(|failure| ready.failed(failure))? {
            rows.paused = Some(self.session.pause()?);
        }
        Ok(Items::Rows(Box::new(rows)))
    }

    pub async fn loop_cursor(&mut self, slot: Slot) -> Result<Items> {
        let bound = self.code.body.variables[slot].cursor.as_ref();
        let bound = bound.ok_or_else(|| Failure::internal("a loop over an unbound cursor"))?;
        let was_unnamed = self.cursor_name(slot)?.is_none();
        let name = self
            .open(slot, &Rows::Static(bound.query), bound.scrolls)
            .await?;
        Ok(Items::Cursor {
            name,
            slot,
            was_unnamed,
        })
    }

    /// Buffers the remaining rows of every running PL/pgSQL `FOR` loop over a query or cursor, so that the loop can
    /// continue after a `COMMIT` or `ROLLBACK`. Call it before any statement that may end the transaction.
    pub async fn hold_loops(&mut self) -> Result<()> {
        for control in &mut self.stack {
            match control {
                Control::Loop {
                    items: Items::Rows(rows),
                    ..
                } => {
                    if matches!(rows.tag(), Tag::Changed(..)) {
                        continue;
                    }
                    let rest = &mut rows.execution;
                    self.session.demand(rest, u64::MAX, &self.deadline).await?;
                    rows.read_ahead(usize::MAX, self.session).await?;
                }
                Control::Loop {
                    items: Items::Cursor { name, .. },
                    ..
                } => {
                    self.session.hold_cursor(name, &self.deadline).await?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The value of a cursor variable. Fails with 42804 for another variable.
    fn cursor_name(&self, slot: Slot) -> Result<Option<String>> {
        if !matches!(self.code.types[slot], VariableType::Scalar(data_type) if data_type == REFCURSOR)
        {
            let name = &self.code.body.variables[slot].name;
            let message = format!("variable \"{name}\" must be of type cursor or refcursor");
            return Err(Failure::new(SqlState::DatatypeMismatch, message));
        }
        let (value, mut name) = (self.frame.get(slot).to_value()?, String::new());
        text::format(&value, &mut name);
        // PostgreSQL also cuts the name of a cursor.
        let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        Ok((!value.is_null()).then(|| name.to_owned()))
    }

    fn open_cursor_name(&self, slot: Slot) -> Result<String> {
        self.cursor_name(slot)?.ok_or_else(|| {
            let message = format!(
                "cursor variable \"{}\" is null",
                self.code.body.variables[slot].name
            );
            Failure::new(SqlState::NullValueNotAllowed, message)
        })
    }

    /// Runs PL/pgSQL's `OPEN` for the cursor variable in `slot`, and returns the cursor's name. The name is the value of
    /// the variable, or is generated if that is NULL. `scrolls` is the `SCROLL` or `NO SCROLL` option, if one was given.
    pub async fn open(
        &mut self,
        slot: Slot,
        query: &Rows,
        scrolls: Option<bool>,
    ) -> Result<String> {
        let given = self.cursor_name(slot)?;
        match &given {
            Some(name) if self.session.cursor_columns(name).is_ok() => {
                let message = format!("cursor \"{name}\" already in use");
                return Err(Failure::new(SqlState::DuplicateCursor, message));
            }
            Some(_) => {}
            None => self.code.body.variables[slot].check_assignable()?,
        }
        let ready = self.query(query).await?;
        self.session.admit_inner(&ready.prepared)?;
        if ready.prepared.columns.is_none() {
            let message = "cannot open a statement without rows as cursor";
            return Err(Failure::new(SqlState::InvalidCursorDefinition, message));
        }
        let name = given.unwrap_or_else(|| self.session.unused_cursor_name());
        // Only a cursor that scrolls keeps all rows behind its position.
        let kind = (
            scrolls.or(self.code.body.scrolls.then_some(true)),
            false,
            false,
        );
        let declared = self.session.declare(
            (name.clone(), ready.prepared.parsed.text.clone()),
            kind,
            &ready.prepared,
            &ready.parameters,
            &self.deadline,
        );
        let declared = Box::pin(declared).await;
        self.frame.invalidate();
        declared.map_err(|failure| ready.failed(failure.without_position()))?;
        self.frame
            .set(slot, name.as_str().into(), self.session.style())?;
        Ok(name)
    }

    /// Runs `FETCH` on a cursor variable, or `MOVE` if there are no targets.
    pub async fn fetch(
        &mut self,
        slot: Slot,
        direction: Direction,
        targets: &[Target],
    ) -> Result<()> {
        const IF_NULL: &str = "relative or absolute cursor position is null";
        let name = self.open_cursor_name(slot)?;
        let forward = |rows: i64| {
            if rows < 0 {
                Backward(Some(rows.unsigned_abs()))
            } else {
                Forward(Some(rows.unsigned_abs()))
            }
        };
        let direction = match direction {
            Direction::Fixed(direction) => direction,
            Direction::Absolute(row) => Absolute(self.integer(row, IF_NULL).await?),
            Direction::Relative(rows) => Relative(self.integer(rows, IF_NULL).await?),
            Direction::Forward(rows) => forward(self.integer(rows, IF_NULL).await?),
            Direction::Backward(rows) => forward(-self.integer(rows, IF_NULL).await?),
        };
        let execution = self
            .session
            .fetch(&name, direction, targets.is_empty(), &self.deadline)
            .await?;
        self.row_count = match execution.tag {
            Tag::Changed(_, rows) => rows,
            _ => {
                let row = RowReader::new(execution, None)?.next_row().await?;
                let rows = u64::from(row.values.is_some());
                self.assign_row(targets, row).await?;
                rows
            }
        };
        self.frame.set_found(self.row_count > 0);
        Ok(())
    }

    pub fn close(&mut self, slot: Slot) -> Result<()> {
        let name = self.open_cursor_name(slot)?;
        self.session.close_cursor(&name)
    }
}
