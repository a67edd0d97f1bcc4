//! The rows of an `INSERT … VALUES ($1, $2, …)` that is run for very many rows, as COPY is.
//!
//! What is the same for all rows is worked out once: the table's checks, constant defaults, the columns'
//! types. A row costs little more than its encoding.

use std::ops::Range;

use nodedb_expr::catalog::environment::Environment;
use nodedb_planner::plan::types;
use nodedb_types::{ShardId, Value, key, row};

use super::*;
use crate::Bound;

/// Hidden keys that are taken at a time: four times as many as before, up to so many.
const IDS_AT_ONCE_MAX: u64 = 16 << 10;

/// Where the value of a column comes from.
#[derive(Clone)]
enum Cell {
    /// Given for each row, at this position.
    Given(usize),
    Constant(Value),
    Computed(Expr),
}

/// Builds encoded rows for one table from parameter values, for bulk loads such as `COPY`.
pub struct RowMaker {
    collection: Arc<Collection>,
    types: Vec<DataType>,
    cells: Vec<Cell>,
    checks: Arc<Checks>,
    environment: Environment,
    /// Hidden keys for the next rows, and how many were taken last.
    ids: Range<u64>,
    ids_taken: u64,
    /// Of the row that was made last.
    values: Vec<Value>,
    key: Vec<u8>,
    row: Vec<u8>,
}

/// An encoded row built by a `RowMaker`, with its key and shard.
#[derive(Debug, Clone, Copy)]
pub struct NewRow<'a> {
    pub shard: ShardId,
    /// The row's encoded primary key, or a generated hidden key if the table has no primary key.
    pub key: &'a [u8],
    pub row: &'a [u8],
    /// The values of all columns. `None` if the row was built from already encoded cells.
    pub values: Option<&'a [Value]>,
}

impl Bound {
    /// Creates the `RowMaker` with which a bulk load, such as `COPY`, turns input values into table rows. This statement
    /// serves as the template, and must be an `INSERT` with one row of values.
    pub fn row_maker(&self, environment: Environment) -> Result<RowMaker> {
        let has_values = matches!(&self.template, Template::Write(write) if matches!(write.kind, WriteKind::Rows { .. }));
        if self.calls_routines() && !(self.holds_rows() && has_values) {
            let what =
                "loading rows whose defaults or row policies call a function that is not inlined";
            return Err(Failure::unsupported(what).with_hint("Use INSERT statements instead."));
        }
        match &self.template {
            Template::Write(write) => write.maker(environment),
            Template::Query(..) | Template::Lock(_) | Template::Parts(..) => Err(no_insert()),
        }
    }

    /// Whether a bulk load with this `INSERT` must pass its rows to [`Bound::plan_rows`] instead of storing them directly.
    /// This is the case if the table has triggers, a row history or partitions. The [`RowMaker`] then skips defaults and
    /// constraint checks.
    pub fn holds_rows(&self) -> bool {
        matches!(&self.template, Template::Write(write) if write.holds_rows())
    }

    /// Plans the insertion of bulk-loaded `rows`, which replace the `VALUES` of this `INSERT`. The statement's [`RowMaker`]
    /// must have encoded them. A load needs this if the table has triggers or partitions, for example.
    pub fn plan_rows<'a>(
        &self,
        rows: impl Iterator<Item = &'a [u8]>,
        environment: &Environment,
    ) -> Result<Plan> {
        const BATCH_ROWS: usize = 1024;
        let Template::Write(write) = &self.template else {
            return Err(no_insert());
        };
        let (types, mut rows, mut batches) =
            (types(&write.collection), rows.peekable(), Vec::new());
        while rows.peek().is_some() {
            let values = rows
                .by_ref()
                .take(BATCH_ROWS)
                .map(|row| row::RowView::new(row)?.to_values(&types));
            let values = values.collect::<Result<Vec<_>>>()?;
            batches.push(nodedb_planner::plan::trigger::batch_of(
                types.iter().copied(),
                &values,
            )?);
        }
        let given = Given::new(&[], environment);
        match &write.partitions {
            Some(leaves) => write.over_partitions(leaves, &given, Some(batches)),
            None if write.triggers.is_none() => write.with_input(batches, &given),
            None => write.row_by_row(&write.checks(&given)?, &given, Some(batches)),
        }
    }

    /// Returns the `ON CONFLICT` action that this `INSERT` takes when a row with the same key exists.
    pub fn on_conflict(&self, environment: &Environment) -> Result<OnConflict> {
        let Template::Write(write) = &self.template else {
            return Err(no_insert());
        };
        write.refuse_check_queries()?;
        let WriteKind::Rows { conflict, .. } = &write.kind else {
            return Err(no_insert());
        };
        let given = Given::new(&[], environment);
        let (by_key, _) = write.on_conflict(conflict, &write.checks(&given)?, &given)?;
        Ok(by_key)
    }
}

/// The columns that a row's key depends on.
fn key_sources(table: &Collection) -> &[usize] {
    match table.has_key() {
        true => &table.key,
        false => table.shard_columns(),
    }
}

fn no_insert() -> Failure {
    Failure::internal("rows are made for an INSERT of values")
}

impl WriteTemplate {
    fn holds_rows(&self) -> bool {
        self.triggers.is_some()
            || self.partitions.is_some()
            || self.collection.properties.versioning.is_some()
    }

    /// Rows that are made here do not pass these queries.
    fn refuse_check_queries(&self) -> Result<()> {
        if self.check_queries.is_none() {
            return Ok(());
        }
        let what = "bulk loading into a table whose row policy has a subquery";
        Err(Failure::unsupported(what).with_hint("Use INSERT statements instead."))
    }

    fn maker(&self, environment: Environment) -> Result<RowMaker> {
        self.refuse_check_queries()?;
        let WriteKind::Rows { rows, .. } = &self.kind else {
            return Err(no_insert());
        };
        let [row] = &rows[..] else {
            return Err(no_insert());
        };
        let given = Given::new(&[], &environment);
        let cell = |e: &Expr| {
            Ok(match e {
                Expr::Parameter(at, _) => Cell::Given(*at),
                e if e.any(|e| matches!(e, Expr::Parameter(..))) => Cell::Computed(e.clone()),
                e => match given.fold(e.clone())? {
                    Expr::Constant(value, _) => Cell::Constant(value),
                    _ => Cell::Computed(e.clone()),
                },
            })
        };
        let cells = row.iter().map(cell).collect::<Result<_>>()?;
        let (checks, collection) = match self.holds_rows() {
            // A trigger may still supply the key.
            true => (
                Checks::postponed(&self.collection)?,
                Arc::new(Collection {
                    key: Vec::new(),
                    ..self.collection.of_cores()
                }),
            ),
            false => (self.checks(&given)?, self.collection.clone()),
        };
        Ok(RowMaker {
            types: types(&self.collection),
            collection,
            cells,
            checks,
            environment,
            ids: 0..0,
            ids_taken: 0,
            values: Vec::new(),
            key: Vec::new(),
            row: Vec::new(),
        })
    }
}

impl RowMaker {
    /// Builds one encoded table row for a bulk load from the input values `given`. The values are moved out, leaving NULLs.
    /// Fails with 23502, 22001, 22003 or a similar SQLSTATE if the row does not fit the table.
    pub fn make(&mut self, given: &mut [Value]) -> Result<NewRow<'_>> {
        self.begin(given)?;
        self.complete(given)
    }

    /// Starts building a row from the parameter values, without evaluating any expression. This is the first step of
    /// [`RowMaker::make`].
    pub fn begin(&mut self, given: &mut [Value]) -> Result<()> {
        self.values.clear();
        if self
            .cells
            .iter()
            .any(|cell| matches!(cell, Cell::Computed(_)))
        {
            // Each row draws random values of its own.
            self.environment.random_seed = (self.environment.row_ids)(1);
            return Ok(());
        }
        for (cell, data_type) in self.cells.iter().zip(&self.types) {
            let value = match cell {
                // No column is given twice.
                Cell::Given(at) => std::mem::replace(&mut given[*at], Value::Null),
                Cell::Constant(value) => value.clone(),
                Cell::Computed(_) => Value::Null,
            };
            self.values.push(value.coerce(data_type)?);
        }
        Ok(())
    }

    /// Finishes the row that `begin` started: computes defaults and generated columns, and runs the checks. If the call is
    /// interrupted, calling it again continues with the remaining defaults.
    pub fn complete(&mut self, given: &mut [Value]) -> Result<NewRow<'_>> {
        if self.values.len() < self.cells.len() {
            let all = Given::new(given, &self.environment);
            for cell in &self.cells[self.values.len()..] {
                let value = match cell {
                    Cell::Given(at) => all.parameter(*at, &self.types[self.values.len()])?,
                    Cell::Constant(value) => value.clone(),
                    Cell::Computed(e) => all.value(e)?,
                };
                self.values.push(value);
            }
            given.fill(Value::Null);
        }
        self.checks.complete(&mut self.values)?;
        self.key.clear();
        for column in key_sources(&self.collection) {
            key::encode(&self.values[*column], &mut self.key)?;
        }
        self.finish_key()?;
        row::encode_into(&self.values, &self.types, &mut self.row)?;
        Ok(self.last())
    }

    /// Returns the row that [`RowMaker::make`] built most recently.
    pub fn last(&self) -> NewRow<'_> {
        NewRow {
            values: Some(&self.values),
            ..self.made()
        }
    }

    /// Moves this `RowMaker` out, so that another thread can build rows with it. A blank one stays in `self`, and the
    /// caller must put the original back afterwards.
    pub fn take(&mut self) -> RowMaker {
        let blank = RowMaker {
            collection: self.collection.clone(),
            types: self.types.clone(),
            cells: self.cells.clone(),
            checks: self.checks.clone(),
            environment: self.environment.clone(),
            ids: 0..0,
            ids_taken: 0,
            values: Vec::new(),
            key: Vec::new(),
            row: Vec::new(),
        };
        std::mem::replace(self, blank)
    }

    /// Whether a bulk load may pass already encoded column values to [`RowMaker::make_of_cells`]. It may if no column has
    /// to be computed, `NOT NULL` is the only check, and omitted columns default to NULL.
    pub fn takes_cells(&self) -> bool {
        let is_plain = |cell: &Cell| matches!(cell, Cell::Given(_) | Cell::Constant(Value::Null));
        self.checks.is_only_not_null() && self.cells.iter().all(is_plain)
    }

    /// Builds a row from one encoded cell per table column, in the format of `nodedb_types::row`. The caller must have
    /// checked that each cell fits its column's type. Returns `None` if the table rejects the row; call [`RowMaker::make`]
    /// to get the error.
    pub fn make_of_cells(&mut self, cells: &[Option<&[u8]>]) -> Option<NewRow<'_>> {
        debug_assert!(self.takes_cells() && cells.len() == self.types.len());
        let mut columns = self.collection.columns.iter().zip(cells);
        if columns.any(|(column, cell)| cell.is_none() && column.not_null) {
            return None;
        }
        row::encode_cells_into(cells, &mut self.row).ok()?;
        self.encode_key_of_row().ok()?;
        Some(self.made())
    }

    fn encode_key_of_row(&mut self) -> Result<()> {
        self.key.clear();
        if let columns @ [_, ..] = key_sources(&self.collection) {
            let row = row::RowView::new(&self.row)?;
            for column in columns {
                let value = row.column(*column, &self.types[*column])?;
                key::encode(&value.to_owned(), &mut self.key)?;
            }
        }
        self.finish_key()
    }

    /// Turns the encoded [`key_sources`] in `self.key` into the row's key.
    fn finish_key(&mut self) -> Result<()> {
        let table = &self.collection;
        if table.has_key() {
            return key::check_length(&self.key);
        }
        let step = table.timestamps_per_hidden_key();
        if self.ids.is_empty() {
            self.ids_taken = (self.ids_taken * 4).clamp(1, IDS_AT_ONCE_MAX);
            let first = (self.environment.row_ids)(self.ids_taken * step);
            self.ids = first..first + self.ids_taken * step;
        }
        let key = table.hidden_key(self.ids.start, &self.key, self.environment.key_seed);
        self.key.clear();
        self.key.extend_from_slice(&key);
        self.ids.start += step;
        Ok(())
    }

    fn made(&self) -> NewRow<'_> {
        NewRow {
            shard: shard_of(&self.collection, &self.key, &self.environment),
            key: &self.key,
            row: &self.row,
            values: None,
        }
    }
}
