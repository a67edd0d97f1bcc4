//! The rows of an `INSERT … VALUES ($1, $2, …)` that is run for very many rows, as COPY is.
//!
//! What is the same for all rows is worked out once: the table's checks, constant defaults, the columns'
//! types. A row costs little more than its encoding.

mod routing;

use std::ops::Range;

use nodedb_expr::catalog::environment::Environment;
use nodedb_planner::plan::trigger::{Input, batch_of};
use nodedb_planner::plan::{CheckedRows, types};
use nodedb_types::{ShardId, Value, key, row};

use self::routing::Routing;
use super::*;
use crate::{BindContext, Bound};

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
    /// Set if the rows are built for the partitions of the table.
    routing: Option<Box<Routing>>,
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

/// The condition of `COPY … WHERE`. It refers to the table's columns by their positions.
#[derive(Clone)]
pub struct RowFilter(Expr);

impl RowFilter {
    /// Binds the condition. Fails with 42501 unless the role has `SELECT` on the columns that it names.
    pub fn new(
        table: &Arc<Collection>,
        written: &ast::Expr,
        context: &BindContext<'_>,
    ) -> Result<RowFilter> {
        let mut binder = Binder::new(context, &[]);
        let (scan, relation) = define::scan_of(&mut binder, table)?;
        let read = crate::bind::permit::Relation::Table(table.clone());
        binder.reads(read, &scan.columns, true)?;
        binder
            .levels
            .scopes
            .push(define::own_scope(table, &relation));
        let bound = binder.clause_condition(written, "WHERE", "COPY FROM WHERE conditions")?;
        if bound.has_subquery() || bound.sequence_calls() > 0 {
            return Err(Failure::unsupported(
                "a subquery or a sequence function in the condition of COPY",
            ));
        }
        if !binder.statement.parameters.types.is_empty() {
            return Err(Failure::new(
                SqlState::UndefinedParameter,
                "there is no parameter $1",
            ));
        }
        let is_known = |id: ColumnId| {
            scan.position(id)
                .filter(|at| !table.columns[*at].is_generated)
        };
        if bound
            .columns()
            .iter()
            .any(|(id, _)| is_known(*id).is_none())
        {
            return Err(Failure::unsupported(
                "a generated column or a system column in the condition of COPY",
            ));
        }
        binder.statement.permissions.check()?;
        nodedb_expr::expr::compiled::positioned(bound, &mut |id| scan.position(id)).map(RowFilter)
    }
}

impl Bound {
    /// Creates the `RowMaker` with which a bulk load, such as `COPY`, turns input values into table rows. This statement
    /// serves as the template, and must be an `INSERT` with one row of values.
    /// If `is_held`, its rows must go to [`Bound::plan_rows`], so it skips constraint checks and defaults that call routines.
    pub fn row_maker(&self, environment: Environment, is_held: bool) -> Result<RowMaker> {
        match &self.template {
            Template::Write(write) => write.maker(environment, is_held || write.holds_rows()),
            Template::Query(..) | Template::Lock(_) | Template::Parts(..) => Err(no_insert()),
        }
    }

    /// Whether a bulk load with this `INSERT` must pass its rows to [`Bound::plan_rows`] instead of storing them directly.
    /// This is the case if the table has triggers, a row history or partitions, or if its rows need a routine or a query.
    pub fn holds_rows(&self) -> bool {
        matches!(&self.template, Template::Write(write) if write.holds_rows())
    }

    /// Whether rows that would be held can also be stored in their partitions as they arrive. See [`RowMaker::routed`].
    pub fn can_route(&self) -> bool {
        matches!(&self.template, Template::Write(write) if routing::is_possible(write))
    }

    /// Plans the insertion of those bulk-loaded `rows` that pass `filter`. They replace the `VALUES` of this `INSERT`. The
    /// statement's [`RowMaker`] must have encoded them.
    pub fn plan_rows<'a>(
        &self,
        rows: impl Iterator<Item = &'a [u8]>,
        filter: Option<&RowFilter>,
        environment: &Environment,
    ) -> Result<Plan> {
        let Template::Write(write) = &self.template else {
            return Err(no_insert());
        };
        let given = Given::new(&[], environment);
        let input = match write.completing_query(filter)? {
            Some(mut query) => {
                let rows = CheckedRows::Encoded(rows.map(Box::from).collect());
                access::put_unstored(&mut query, &write.collection, rows)?;
                let plan = budget::scope(|| access::plan_for(query, &given, write.calls.is_paced))?;
                Input::Read(Box::new(plan))
            }
            None => Input::Ready(decoded(rows, &types(&write.collection))?),
        };
        match &write.partitions {
            Some(leaves) => write.over_partitions(leaves, &given, Some(input)),
            None => write.with_input(input, &given),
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

fn decoded<'a>(
    rows: impl Iterator<Item = &'a [u8]>,
    types: &[DataType],
) -> Result<Vec<arrow::array::RecordBatch>> {
    const BATCH_ROWS: usize = 1024;
    let (mut rows, mut batches) = (rows.peekable(), Vec::new());
    while rows.peek().is_some() {
        let values = rows.by_ref().take(BATCH_ROWS);
        let values = values.map(|row| row::RowView::new(row)?.to_values(types));
        let values = values.collect::<Result<Vec<_>>>()?;
        batches.push(batch_of(types.iter().copied(), &values)?);
    }
    Ok(batches)
}

/// The columns that a row's key depends on.
fn key_sources(table: &Collection) -> &[usize] {
    if table.has_key() {
        &table.key
    } else {
        table.shard_columns()
    }
}

fn no_insert() -> Failure {
    Failure::internal("rows are made for an INSERT of values")
}

impl WriteTemplate {
    fn holds_rows(&self) -> bool {
        self.partitions.is_some() || self.needs_session()
    }

    fn needs_session(&self) -> bool {
        self.triggers.is_some()
            || self.collection.properties.versioning.is_some()
            || self.check_queries.is_some()
            || self.calls.in_rules
            || matches!(self.kind, WriteKind::Query { .. })
    }

    /// The value of each column in the only row of the `INSERT`. It is bound as a query if a default calls a routine.
    fn only_row(&self) -> Result<Vec<&Expr>> {
        match &self.kind {
            WriteKind::Rows { rows, .. } if rows.len() == 1 => Ok(rows[0].iter().collect()),
            WriteKind::Query { query, .. } if let Rel::Project { expressions, .. } = &query.rel => {
                Ok(expressions.iter().map(|(_, e)| e).collect())
            }
            _ => Err(no_insert()),
        }
    }

    /// Whether a default is computed only when its row is written, and not when the row arrives.
    fn is_late(&self, e: &Expr) -> bool {
        e.calls_routine() || self.calls.is_paced && e.sequence_calls() > 0
    }

    /// The query over the held rows that computes the late defaults, and applies the filter. `None` if there
    /// is nothing to do.
    fn completing_query(&self, filter: Option<&RowFilter>) -> Result<Option<Query>> {
        let row = self.only_row()?;
        if filter.is_none() && !row.iter().any(|e| self.is_late(e)) {
            return Ok(None);
        }
        let (mut held, mut expressions, mut columns) = (Vec::new(), Vec::new(), Vec::new());
        for ((e, column), at) in row.into_iter().zip(&self.collection.columns).zip(0..) {
            let (own, data_type) = (ColumnId(OLD_VALUES + at), column.data_type);
            let value = if self.is_late(e) {
                e.clone()
            } else {
                Expr::column(own, data_type)
            };
            let shown = ResultColumn::plain(column.name.clone(), data_type);
            held.push((own, data_type));
            expressions.push((ColumnId(at), value));
            columns.push((ColumnId(at), shown));
        }
        // The held rows take its place.
        let input = Box::new(Rel::Values {
            columns: held,
            rows: Vec::new(),
        });
        let mut rel = Rel::Project { input, expressions };
        if let Some(RowFilter(predicate)) = filter {
            rel = Rel::Filter {
                input: Box::new(rel),
                predicate: predicate.clone(),
            };
        }
        Ok(Some(Query { rel, columns }))
    }

    /// Rows that are made here do not pass these queries.
    fn refuse_check_queries(&self) -> Result<()> {
        if self.check_queries.is_none() {
            return Ok(());
        }
        let what = "bulk loading into a table whose row policy has a subquery";
        Err(Failure::unsupported(what).with_hint("Use INSERT statements instead."))
    }

    fn maker(&self, environment: Environment, is_held: bool) -> Result<RowMaker> {
        let given = Given::new(&[], &environment);
        let cell = |e: &Expr| {
            Ok(match e {
                Expr::Parameter(at, _) => Cell::Given(*at),
                e if self.is_late(e) => Cell::Constant(Value::Null),
                e if e.any(|e| matches!(e, Expr::Parameter(..))) => Cell::Computed(e.clone()),
                e => match given.fold(e.clone())? {
                    Expr::Constant(value, _) => Cell::Constant(value),
                    _ => Cell::Computed(e.clone()),
                },
            })
        };
        let cells = self
            .only_row()?
            .into_iter()
            .map(cell)
            .collect::<Result<_>>()?;
        let (checks, collection) = if is_held {
            // A trigger may still supply the key.
            (
                Checks::postponed(&self.collection)?,
                Arc::new(Collection {
                    key: Vec::new(),
                    ..self.collection.of_cores()
                }),
            )
        } else {
            (self.checks(&given)?, self.collection.clone())
        };
        Ok(RowMaker {
            types: types(&self.collection),
            ..RowMaker::new(collection, cells, checks, environment)
        })
    }
}

impl RowMaker {
    fn new(
        collection: Arc<Collection>,
        cells: Vec<Cell>,
        checks: Arc<Checks>,
        environment: Environment,
    ) -> RowMaker {
        RowMaker {
            types: types(&collection),
            collection,
            cells,
            checks,
            environment,
            ids: 0..0,
            ids_taken: 0,
            values: Vec::new(),
            key: Vec::new(),
            row: Vec::new(),
            routing: None,
        }
    }

    /// Returns a maker for the same input that builds each row for its partition. `insert` is the current statement, for which
    /// [`Bound::can_route`] must be true. If `is_complete`, the input has a value for every column of the table instead.
    pub fn routed(&self, insert: &Bound, is_complete: bool) -> Result<RowMaker> {
        let Template::Write(write) = &insert.template else {
            return Err(no_insert());
        };
        let leaves = write.partitions.as_ref().ok_or_else(no_insert)?;
        let mut maker = self.blank();
        if is_complete {
            maker.cells = (0..self.types.len()).map(Cell::Given).collect();
        }
        maker.routing = Some(Box::new(Routing::new(leaves)));
        Ok(maker)
    }

    /// The partition of the row that was built last, if this maker is [`RowMaker::routed`].
    pub fn partition(&self) -> Option<&Arc<Collection>> {
        Some(&self.routing.as_ref()?.maker()?.collection)
    }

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
        if let Some(routing) = &mut self.routing {
            routing.current = None;
        }
        if self
            .cells
            .iter()
            .any(|cell| matches!(cell, Cell::Computed(_)))
        {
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
        if let Some(routing) = &mut self.routing {
            routing.complete(&mut self.values, &self.environment)?;
            return Ok(self.last());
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
        let routed = self.routing.as_ref().and_then(|own| own.maker());
        let maker = routed.unwrap_or(self);
        NewRow {
            values: Some(&maker.values),
            ..maker.made()
        }
    }

    /// Moves this `RowMaker` out, so that another thread can build rows with it. A blank one stays in `self`, and the
    /// caller must put the original back afterwards.
    pub fn take(&mut self) -> RowMaker {
        let blank = self.blank();
        std::mem::replace(self, blank)
    }

    fn blank(&self) -> RowMaker {
        let (table, environment) = (self.collection.clone(), self.environment.clone());
        RowMaker {
            types: self.types.clone(),
            ..RowMaker::new(table, self.cells.clone(), self.checks.clone(), environment)
        }
    }

    /// Whether a bulk load may pass already encoded column values to [`RowMaker::make_of_cells`]. It may if no column has
    /// to be computed, `NOT NULL` is the only check, and omitted columns default to NULL.
    pub fn takes_cells(&self) -> bool {
        self.routing.is_none() && self.is_plain()
    }

    /// Whether a row is built without evaluating an expression.
    pub fn is_plain(&self) -> bool {
        let is_plain = |cell: &Cell| matches!(cell, Cell::Given(_) | Cell::Constant(Value::Null));
        self.checks.is_only_not_null()
            && self.cells.iter().all(is_plain)
            && self.routing.as_ref().is_none_or(|own| own.is_plain)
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
