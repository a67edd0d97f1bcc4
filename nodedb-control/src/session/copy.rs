//! `COPY … FROM STDIN` and `COPY … TO STDOUT`, in text, CSV or PostgreSQL's binary format. [`file`] has
//! `COPY … TO 'file'`, and [`from_file`] the reverse.
//!
//! `COPY FROM` is atomic. Each row goes through a parameterized `INSERT`, so types, NOT NULL and keys behave the same. A
//! small input is written when it ends; a large one is streamed to the cores ([`Load`]). Errors name the line.
//! `options` validates the options against a table. `columns` turns the input into the values of its columns, with
//! `nodedb_types::delimited` or [`binary`].

pub mod binary;
mod columns;
pub(super) mod file;
pub(super) mod from_file;
mod large;
mod merge;
mod options;
mod partitions;

use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;

use self::columns::{Columns, Input};
use self::options::{Options, position};
use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::plan::{LoadRow, OnConflict, RowAction, RowList, RowWrite, at_line};
use nodedb_expr::catalog::{SessionInfo, Setting};
use nodedb_planner::plan::{Command, WritePlan, WriteSource};
use nodedb_query::plans::{Kind, Prepared};
use nodedb_query::{BindContext, Bound, NewRow, RowFilter, RowMaker, RowRules};
use nodedb_sql::build::Sql;
use nodedb_sql::parse::{self, Parsed};
use nodedb_sql::statement::copy::{CopyFrom, CopyTo};
use nodedb_sql::{name, sql};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::snapshot::SessionCatalog;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Running;
use nodedb_transaction::transaction::StatementContext;
use nodedb_transaction::write;
use nodedb_transaction::write::load::Load;
use nodedb_types::limits::{MERGED_POINTS_BYTES_MAX, ROW_BYTES_MAX};
use nodedb_types::schema::AtCommit;
use nodedb_types::trigger::Event;
use nodedb_types::{
    Collection, DataType, Failure, RelationName, Result, ShardId, SqlState, Value, budget,
    threshold,
};
use sqlparser::ast;

use super::Session;
use super::authority::redacted;
use super::execution::{Execution, Tag};

pub use self::binary::ReadBinary;
pub use self::options::OutOptions;
pub use merge::Merging;

/// A running `COPY FROM`, which receives rows.
pub struct CopyIn {
    columns: Columns,
    input: Input,
    /// Of the row that was read last.
    values: Vec<Value>,
    maker: RowMaker,
    context: StatementContext,
    held: Held,
    /// Where rows go when there are many.
    load: Option<Load>,
    /// They are held, however many there are.
    is_held: bool,
    /// Set if the rows need the session, as for triggers, or are not routed to their partitions yet: the `INSERT` that writes
    /// the held rows at the end.
    triggering: Option<Arc<Bound>>,
    filter: Option<RowFilter>,
    /// The catalog whose rules the rows are tested against.
    catalog: Arc<Snapshot>,
    /// See [`CopyIn::expect_duplicates`].
    expects_duplicates: bool,
    /// Columns on which other keys depend.
    watched: Arc<[usize]>,
    /// Of the session, for row policies.
    settings: Vec<Setting>,
    running: Running,
    /// Ends with it.
    _span: Option<nodedb_bridge::trace::Span>,
    _slot: Option<super::budget::StatementSlot>,
}

/// Rows that are not sent to the cores yet.
struct Held {
    rows: RowList,
    shards: Vec<ShardId>,
    /// Their memory, and how much of it is charged.
    bytes: usize,
    charged: usize,
    memory: Charge,
}

impl Held {
    /// Bytes that are charged at a time.
    const CHARGE_BYTES: usize = 16 << 10;
    /// Rows that are handled before other sessions have their turn.
    const ROWS_AT_A_TIME: usize = 2048;

    fn new(account: Arc<MemoryAccount>) -> Held {
        Held {
            rows: RowList::default(),
            shards: Vec::new(),
            bytes: 0,
            charged: 0,
            memory: Charge::new(account),
        }
    }

    fn push(&mut self, made: NewRow<'_>, line: u64) -> Result<()> {
        let NewRow { key, row, .. } = made;
        self.bytes += key.len() + row.len() + RowList::ENTRY_BYTES + size_of::<ShardId>();
        if self.bytes - self.charged >= Held::CHARGE_BYTES {
            self.memory.add(self.bytes - self.charged)?;
            self.charged = self.bytes;
        }
        self.rows.push(LoadRow { key, row, line });
        self.shards.push(made.shard);
        Ok(())
    }

    fn iter(&self) -> impl Iterator<Item = (ShardId, LoadRow<'_>)> {
        self.shards.iter().copied().zip(self.rows.iter())
    }
}

/// A running `COPY TO`, which sends rows.
pub struct CopyOut {
    pub execution: Execution,
    pub options: OutOptions,
}

impl Session {
    /// Begins `COPY … TO STDOUT`; `None` when the statement is something else.
    pub fn copy_out<'a>(
        &'a mut self,
        parsed: &'a Parsed,
    ) -> LocalBoxFuture<'a, Result<Option<CopyOut>>> {
        Box::pin(async move {
            let parse::Statement::CopyTo(copy) = &parsed.statement else {
                return Ok(None);
            };
            if copy.file.is_some() {
                return Ok(None);
            }
            super::end_user::check_statement(self, parsed)?;
            let prepared = self.prepare_copy_query(copy, &parsed.text).await?;
            if !prepared.parameters.is_empty() {
                let message = "there is no parameter $1";
                return Err(Failure::new(SqlState::UndefinedParameter, message));
            }
            // Before it runs, because it may write.
            let columns = prepared.columns.clone().unwrap_or_else(|| [].into());
            let options = OutOptions::new(&copy.options, &columns, self.settings.encoding())?;
            // The flag would also reach the statements of routines.
            self.preparing.is_export =
                !matches!(&prepared.kind, Kind::Bound(bound) if bound.calls_routines());
            let execution = self.run(&prepared, &Arc::default()).await;
            self.preparing.is_export = false;
            let execution = execution?;
            Ok(Some(CopyOut { options, execution }))
        })
    }

    /// Prepares the query of a `COPY … TO`. `text`: the whole statement.
    async fn prepare_copy_query(&self, copy: &CopyTo, text: &str) -> Result<Rc<Prepared>> {
        // The NUL keeps the query apart from the COPY itself in the plan cache.
        let prepared = self.prepare_tree(format!("{text}\0"), self.query_of(copy)?, &[]);
        let prepared = prepared.await?;
        if prepared.columns.is_none() {
            let message = "COPY query must have a RETURNING clause";
            return Err(Failure::new(SqlState::FeatureNotSupported, message));
        }
        Ok(prepared)
    }

    /// What a COPY sends: of a whole table, the columns that a COPY can bring back.
    fn query_of(&self, copy: &CopyTo) -> Result<ast::Statement> {
        let catalog = self.catalog();
        let table = copy.table.as_ref().map(|name| catalog.relation(name));
        let table = table.transpose()?;
        let table = table.and_then(|name| catalog.collection(&name));
        let Some(table) = table.filter(|c| c.shown().any(|(_, column)| column.is_generated)) else {
            return Ok(copy.query.clone());
        };
        let columns = positions(table, &[])?.into_iter();
        let columns = Sql::list(columns.map(|at| Sql::name(&table.columns[at].name)));
        sql!("SELECT {} FROM {}", columns, Sql::relation(&table.name)).tree()
    }

    /// Begins `COPY … FROM STDIN`, or returns `None` for any other statement. `read_binary` decodes one field of the binary
    /// format.
    pub fn copy_in(&self, parsed: &Parsed, read_binary: ReadBinary) -> Result<Option<CopyIn>> {
        let parse::Statement::Copy(copy) = &parsed.statement else {
            return Ok(None);
        };
        if copy.file.is_some() {
            return Ok(None);
        }
        let begun = self
            .admit(&parsed.statement)
            .and_then(|()| super::end_user::check_statement(self, parsed))
            .and_then(|()| super::budget::begin(self, &parsed.statement))
            .and_then(|_slot| self.begin_copy(copy, &parsed.text, read_binary));
        begun
            .map(Some)
            .inspect_err(|f| self.activity().failed(&parsed.text, f))
    }

    /// Whether the statement is a `COPY … FROM STDIN` into a read-only relation of an extension. A dump of PostGIS has one
    /// for `spatial_ref_sys`, usually without rows, and must load.
    pub fn copies_into_extension(&self, parsed: &Parsed) -> Result<bool> {
        let parse::Statement::Copy(copy) = &parsed.statement else {
            return Ok(false);
        };
        let catalog = self.catalog();
        match catalog.relation(&copy.relation) {
            Ok(name)
                if copy.file.is_none()
                    && catalog.is_extension_relation(&name)
                    && catalog.collection(&name).is_none() =>
            {
                super::end_user::check_statement(self, parsed)?;
                self.admit(&parsed.statement).map(|()| true)
            }
            _ => Ok(false),
        }
    }

    fn begin_copy(
        &self,
        copy: &CopyFrom,
        text: &Arc<str>,
        read_binary: ReadBinary,
    ) -> Result<CopyIn> {
        self.check_writable("COPY FROM")?;
        let catalog = self.catalog();
        let name = catalog.relation(&copy.relation)?;
        let collection = target(&catalog, &name, &self.info)?;
        if collection.at_commit == AtCommit::LosesRows && !self.is_in_transaction() {
            let what = "COPY outside of a transaction into a table with ON COMMIT DELETE ROWS";
            return Err(Failure::unsupported(what));
        }
        let positions = positions(&collection, &copy.columns)?;
        let options = Options::new(
            &copy.options,
            &collection,
            &positions,
            self.settings.encoding(),
        )?;
        let filter = copy.condition.as_ref().map(|written| {
            let settings = self.settings.all_and_own();
            let context = bind_context(&self.worker, &self.info, &settings, catalog.clone());
            budget::scope(|| RowFilter::new(&collection, written, &context))
        });
        let filter = filter.transpose()?;
        self.begin_rows(collection, positions, options, filter, text, read_binary)
    }

    /// Begins a `COPY FROM` with an empty column list. Each empty input line inserts a row of default values.
    pub fn copy_defaults(&self, table: Arc<Collection>) -> Result<CopyIn> {
        self.check_writable("COPY FROM")?;
        let none = |_: &[u8], _: &DataType, _| Err(Failure::internal("the rows are text"));
        let options = Options::new(&[], &table, &[], Default::default())?;
        self.begin_rows(table, Vec::new(), options, None, &"COPY".into(), none)
    }

    /// Begins a bulk write that works like `COPY FROM`, but takes rows that are already decoded, as the line protocol has
    /// them. `positions` lists the table columns for which each row gives values. `text` appears in `pg_stat_activity`.
    pub fn write_rows(
        &self,
        collection: &Arc<Collection>,
        positions: &[usize],
        text: &str,
    ) -> Result<CopyIn> {
        self.check_writable("INSERT")?;
        let events = [Event::Insert, Event::Update];
        super::trigger::refuse(
            collection,
            &events[..1 + usize::from(collection.point_id().is_some())],
            "line protocol",
        )?;
        let none = |_: &[u8], _: &DataType, _| Err(Failure::internal("rows without a format"));
        let (collection, positions) = (collection.clone(), positions.to_vec());
        let options = Options::new(&[], &collection, &positions, Default::default())?;
        let mut copy = self.begin_rows(collection, positions, options, None, &text.into(), none)?;
        if let Some(insert) = copy.triggering.take() {
            if copy.is_held {
                let what = "line protocol for a table whose rows need a routine or a query";
                return Err(Failure::unsupported(what).with_hint("Write the rows with SQL."));
            }
            copy.maker = copy.maker.routed(&insert, false)?;
        }
        Ok(copy)
    }

    fn begin_rows(
        &self,
        collection: Arc<Collection>,
        positions: Vec<usize>,
        options: Options,
        filter: Option<RowFilter>,
        text: &Arc<str>,
        read_binary: ReadBinary,
    ) -> Result<CopyIn> {
        let catalog = self.catalog();
        let settings = self.settings.all_and_own();
        let bound = bind_insert(
            &self.worker,
            (&self.info, &settings),
            &collection,
            &positions,
            None,
            catalog.clone(),
        )?;
        let span = self.trace_command("COPY");
        let deadline = self.deadline();
        let mut environment = self.environment();
        let mut context = self.statement_context(bound.schema_versions().clone(), &deadline);
        context.sequences = self.sequence_calls(&bound, false);
        environment.sequences = context.sequences.clone().map(|calls| calls as _);
        let is_held = bound.holds_rows() || filter.is_some();
        let running = self.activity().run(text, &Arc::default());
        running.log_as(|| nodedb_query::settings::log::Statements::Mod);
        Ok(CopyIn {
            catalog,
            running,
            settings,
            context,
            input: Input::new(options.dialect.as_ref()),
            values: Vec::new(),
            watched: bound.watched(),
            maker: bound.row_maker(environment, is_held)?,
            columns: Columns {
                header: options.header,
                style: self.info.inputs.style.clone(),
                now_us: self.now_us(),
                read_binary,
                collection,
                positions,
                options,
            },
            held: Held::new(self.account()),
            load: None,
            is_held: is_held && (filter.is_some() || !bound.can_route()),
            triggering: is_held.then_some(bound),
            filter,
            expects_duplicates: false,
            _span: span,
            _slot: super::budget::take_slot(self)?,
        })
    }
}

/// Returns the table of a `COPY FROM`. A view with an `INSTEAD OF INSERT` trigger counts as a table of its columns.
fn target(catalog: &Snapshot, name: &RelationName, info: &SessionInfo) -> Result<Arc<Collection>> {
    let Some(view) = catalog.view(name) else {
        return catalog.require(name).cloned();
    };
    if !view.has_instead_of_in(info.inputs.is_replica, Event::Insert) {
        let message = format!("cannot copy to view \"{name}\"");
        return Err(Failure::new(SqlState::WrongObjectType, message)
            .with_hint("To enable copying to a view, provide an INSTEAD OF INSERT trigger."));
    }
    let mut table = view.as_table();
    for (at, column) in table.columns.iter_mut().enumerate() {
        column.set_type(view.declared(at));
    }
    Ok(Arc::new(table))
}

/// The `INSERT` that each row is given to.
fn bind_insert(
    worker: &Worker,
    (info, settings): (&SessionInfo, &[Setting]),
    collection: &Collection,
    positions: &[usize],
    on_conflict: Option<Sql>,
    snapshot: Arc<Snapshot>,
) -> Result<Arc<Bound>> {
    let columns = positions
        .iter()
        .map(|at| Sql::name(&collection.columns[*at].name));

    let rows = match positions.len() {
        0 => sql!("DEFAULT VALUES"),
        _ => sql!(
            "({}) OVERRIDING SYSTEM VALUE VALUES ({})",
            Sql::list(columns),
            Sql::list((1..=positions.len()).map(Sql::parameter)),
        ),
    };
    let (table, on_conflict) = (
        Sql::relation(&collection.name),
        on_conflict.unwrap_or_default(),
    );
    let statement = sql!("INSERT INTO {} {} {}", table, rows, on_conflict).tree()?;
    let context = bind_context(worker, info, settings, snapshot.clone());
    let bound = nodedb_query::bind(&statement, &[], &context)?;
    snapshot.check_trusted(info, bound.owners())?;
    Ok(Arc::new(bound))
}

fn bind_context<'a>(
    worker: &Worker,
    info: &'a SessionInfo,
    settings: &[Setting],
    snapshot: Arc<Snapshot>,
) -> BindContext<'a> {
    BindContext {
        catalog: Arc::new(SessionCatalog {
            who: Arc::new(snapshot.authority(info.role)),
            snapshot,
            settings: settings.to_vec(),
            sessions: worker.node.sessions.clone(),
            files: worker.node.files.get().cloned(),
        }),
        session: info,
        text: "",
    }
}

/// Whether a failure is about the values of a row, so that other rows can be written.
fn is_of_row(failure: &Failure) -> bool {
    match failure.code() {
        SqlState::ProgramLimitExceeded => false,
        SqlState::NotNullViolation | SqlState::CheckViolation | SqlState::InsufficientPrivilege => {
            true
        }
        _ => failure.is_of_values(),
    }
}

fn positions(collection: &Collection, columns: &[ast::Ident]) -> Result<Vec<usize>> {
    if columns.is_empty() {
        let given = collection
            .shown()
            .filter(|(_, column)| !column.is_generated);
        return Ok(given.map(|(at, _)| at).collect());
    }
    let mut positions = Vec::new();
    for ident in columns {
        let name = name::fold(ident)?;
        let position = position(collection, &name)?;
        if collection.columns[position].is_generated {
            return Err(Failure::new(
                SqlState::InvalidColumnReference,
                format!("column \"{name}\" is a generated column"),
            )
            .with_detail("Generated columns cannot be used in COPY."));
        }
        if positions.contains(&position) {
            return Err(Failure::new(
                SqlState::DuplicateColumn,
                format!("column \"{name}\" specified more than once"),
            ));
        }
        positions.push(position);
    }
    Ok(positions)
}

impl CopyIn {
    /// The number of columns in each input row.
    pub fn columns(&self) -> usize {
        self.columns.positions.len()
    }

    /// Whether all rows stay in memory until the end of the input, which limits their size.
    pub fn holds_all_rows(&self) -> bool {
        self.is_held
    }

    /// Whether the rows come in the binary format.
    pub fn is_binary(&self) -> bool {
        self.columns.options.dialect.is_none()
    }

    /// Consumes the next chunk of `COPY` input. A chunk may end in the middle of a row.
    pub fn feed<'a>(&'a mut self, data: &'a [u8]) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let taken = async {
                // In parts, so that a large row is known to be one before it is decoded.
                for part in data.chunks(ROW_BYTES_MAX) {
                    self.take(part).await?;
                }
                Ok(())
            };
            let taken: Result<()> = taken.await;
            let taken = taken.inspect_err(|f| self.running.failed(f));
            taken.map_err(|f| self.redacted(f))
        })
    }

    /// A failure without values that the role may not read, such as defaults and generated columns.
    fn redacted(&self, failure: Failure) -> Failure {
        let catalog = self.context.worker.catalog.load();
        redacted(&catalog, &self.context.info, failure)
    }

    async fn take(&mut self, data: &[u8]) -> Result<()> {
        self.context.deadline.check()?;
        let is_large = self.input.pending_bytes() > ROW_BYTES_MAX;
        self.input.add(data);
        if is_large && (self.is_binary() || data.contains(&b'\n') || data.contains(&b'\r')) {
            Box::pin(self.take_large_row()).await?;
        }
        while self.take_row(false).await? {}
        self.send_full().await
    }

    /// Adds a row to the `COPY`, moving its column values out of `values`. `line` is the row's line number in the input.
    /// `Ok(Err(_))` means that this row was rejected, but more rows can be added. `Err(_)` means that the `COPY` has
    /// failed.
    pub async fn push(
        &mut self,
        values: &mut [Value],
        line: u64,
    ) -> Result<std::result::Result<(), Failure>> {
        if self.load.is_none() && self.columns.collection.is_partitioned() {
            Box::pin(self.begin_points()).await?;
        }
        let made = match self.make(values).await {
            Ok(()) => self.keep_row(line).await,
            // The row belongs to a cold partition.
            Err(failure)
                if failure.code() == SqlState::ObjectNotInPrerequisiteState
                    && self.columns.collection.is_partitioned() =>
            {
                return Ok(Err(failure));
            }
            failed => failed,
        };
        match made.map_err(|f| self.redacted(f)) {
            Err(failure) if is_of_row(&failure) => Ok(Err(failure)),
            made => made.map(Ok),
        }
    }

    /// Whether rows may be added as already encoded column values, with [`CopyIn::push_cells`].
    pub fn takes_cells(&self) -> bool {
        self.maker.takes_cells()
    }

    /// Adds a row to the bulk write. `cells` has one already encoded value per table column. Returns false, without adding
    /// the row, if it is not valid for the table. To learn why, pass the same row to [`CopyIn::push`].
    pub fn push_cells(&mut self, cells: &[Option<&[u8]>], line: u64) -> Result<bool> {
        let Some(made) = self.maker.make_of_cells(cells) else {
            return Ok(false);
        };
        match &mut self.load {
            Some(load) => load.push(made, line)?,
            None => self.held.push(made, line)?,
        }
        self.check_size(0).map(|()| true)
    }

    /// Sends the buffered rows to the cores if enough have accumulated. Call it periodically between calls of
    /// [`CopyIn::push`].
    pub async fn flow(&mut self) -> Result<()> {
        self.context.deadline.check()?;
        let sent = self.send_full().await;
        sent.map_err(|f| self.redacted(f))
    }

    async fn send_full(&mut self) -> Result<()> {
        let load_bytes_min = self.context.worker.node.config.load_bytes_min;
        let held_max = if self.expects_duplicates {
            threshold(MERGED_POINTS_BYTES_MAX, 128)
        } else {
            load_bytes_min
        };
        if self.load.is_none() && !self.is_held && self.held.bytes > held_max {
            self.merge_held().await?;
            self.begin_load().await?;
        }
        match &mut self.load {
            Some(load) => load.send_full().await,
            None => Ok(()),
        }
    }

    /// Rows go to the cores from now on. If the constraints of the table need all rows at once, they are held instead.
    async fn begin_load(&mut self) -> Result<()> {
        let table = self.columns.collection.clone();
        let begun = loop {
            if let Some(insert) = self.renew()?.filter(|_| table.is_partitioned()) {
                self.triggering = Some(insert);
            }
            match Load::begin(&self.context, &table).await {
                Err(failure) if failure.retry() && !self.is_current() => {}
                begun => break begun?,
            }
        };
        let Some(load) = begun else {
            self.is_held = true;
            return Ok(());
        };
        if table.is_partitioned() {
            return Box::pin(self.begin_routing(load)).await;
        }
        let load = self.load.insert(load);
        let held = std::mem::replace(&mut self.held, Held::new(self.context.account()));
        for (at, (shard, held)) in held.iter().enumerate() {
            let row = NewRow {
                shard,
                key: held.key,
                row: held.row,
                values: None,
            };
            let pushed = load.push(row, held.line);
            pushed.map_err(|failure| at_line(failure, &table.name, held.line))?;
            if (at + 1).is_multiple_of(Held::ROWS_AT_A_TIME) {
                load.send_full().await?;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Finishes a `COPY FROM` at the end of its input: writes the remaining rows, and fires the table's triggers.
    pub fn finish_in(mut self, session: &mut Session) -> LocalBoxFuture<'_, Result<Execution>> {
        Box::pin(async move {
            let Some(mut bound) = self.triggering.take() else {
                return self.finish().await;
            };
            let written = async {
                while self.take_row(true).await? {}
                bound = self.renew()?.unwrap_or(bound.clone());
                let rows = || self.held.rows.iter().map(|row| row.row);
                session
                    .copy_with_triggers(&bound, rows, self.filter.as_ref(), &self.context)
                    .await
            };
            let written = Box::pin(written)
                .await
                .inspect_err(|failure| self.running.failed(failure));
            Ok(Execution::done(Tag::Changed(
                "COPY",
                written.map_err(|f| self.redacted(f))?,
            )))
        })
    }

    /// Writes the rows that are still buffered, and completes a bulk write that was begun by [`Session::write_rows`].
    /// Panics if the write has to fire triggers.
    pub fn finish(mut self) -> LocalBoxFuture<'static, Result<Execution>> {
        Box::pin(async move {
            assert!(
                self.triggering.is_none(),
                "rows that must pass triggers were not checked"
            );
            let written = self.write().await;
            let written = written.inspect_err(|failure| {
                if !self.expects_duplicates || failure.code() != SqlState::UniqueViolation {
                    self.running.failed(failure);
                }
            });
            let rows = written.map_err(|f| self.redacted(f))?;
            Ok(Execution::done(Tag::Changed("COPY", rows)))
        })
    }

    /// Aborts a failed `COPY` and discards its rows. Returns the failure to report.
    pub fn give_up(mut self, failure: Failure) -> LocalBoxFuture<'static, Failure> {
        Box::pin(async move {
            let failure = match self.load.take() {
                Some(load) => load.give_up(failure).await,
                None => failure,
            };
            self.redacted(failure)
        })
    }

    async fn write(&mut self) -> Result<u64> {
        while self.take_row(true).await? {}
        if self.expects_duplicates && self.load.is_none() {
            self.merge_held().await?;
            if self.held.bytes > self.context.worker.node.config.load_bytes_min {
                self.begin_load().await?;
            }
        }
        if let Some(load) = self.load.take() {
            return load.finish().await;
        }
        let collection = self.columns.collection.clone();
        if collection.is_partitioned() {
            // Its load begins with the first point.
            return Ok(0);
        }
        let mut keys = HashSet::with_capacity(self.held.rows.len());
        for row in self.held.rows.iter() {
            if !keys.insert(row.key) {
                let duplicate = collection.duplicate_key(row.key);
                return Err(at_line(duplicate, &collection.name, row.line));
            }
        }
        drop(keys);
        let write = |(shard, row): (ShardId, LoadRow<'_>)| RowWrite {
            shard,
            key: row.key.into(),
            action: RowAction::Insert {
                row: row.row.into(),
                on_conflict: OnConflict::Fail,
            },
        };
        let rows: Vec<RowWrite> = self.held.iter().map(write).collect();
        self.held.rows = RowList::default();
        self.write_keyed(rows).await
    }

    /// Writes rows with distinct keys as one statement.
    async fn write_keyed(&mut self, rows: Vec<RowWrite>) -> Result<u64> {
        let collection = self.columns.collection.clone();
        let done = loop {
            self.renew()?;
            let plan = |rows| WritePlan {
                portion: None,
                command: Command::Copy,
                collection: collection.clone(),
                returning: None,
                source: WriteSource::Keyed(rows),
                watched: self.watched.clone(),
                arbiters: None,
                is_conditional_upsert: false,
                triggers: None,
                check_queries: None,
            };
            let again = async || Ok(plan(rows.clone()));
            match write::write(&self.context, plan(rows.clone()), &again).await {
                Err(failure) if failure.retry() && !self.is_current() => {}
                done => break done?,
            }
        };
        Ok(done.affected)
    }

    /// Whether the catalog is still the one that it was begun for.
    fn is_current(&self) -> bool {
        let version = match &self.context.command {
            Some(command) => command.transaction.catalog_version(),
            None => self.context.worker.catalog.version(),
        };
        version == self.context.catalog_version
    }

    /// Whether the rows that the COPY has accepted are also right in a newer catalog (C1). It locks its table only when it writes.
    fn has_same_rules(&self, new: &Arc<Snapshot>) -> Result<bool> {
        let (old, table) = (&self.catalog, &self.columns.collection);
        if target(new, &table.name, &self.context.info).ok().as_ref() != Some(table)
            || new.deciding_bounds(table) != old.deciding_bounds(table)
        {
            return Ok(false);
        }
        if old.all_types().eq(new.all_types()) && old.all_routines().eq(new.all_routines()) {
            return Ok(true);
        }
        let rules_in = |snapshot: &Arc<Snapshot>| {
            let context = bind_context(
                &self.context.worker,
                &self.context.info,
                &self.settings,
                snapshot.clone(),
            );
            RowRules::of(table, &context)
        };
        let rules = rules_in(new)?;
        let mut changed = old
            .all_types()
            .filter(|own| new.type_by_id(own.id) != Some(*own));
        Ok(rules == rules_in(old)? && changed.all(|own| rules.depending_on(own.oid()).is_empty()))
    }

    /// Other tables may have come to depend on this one since the COPY began, or become its partitions. Returns the `INSERT`
    /// if it was bound again.
    fn renew(&mut self) -> Result<Option<Arc<Bound>>> {
        if self.is_current() {
            return Ok(None);
        }
        let catalog = match &self.context.command {
            Some(command) => command.transaction.catalog(),
            None => self.context.worker.catalog.load(),
        };
        let version = catalog.version();
        let (worker, info) = (&self.context.worker, &self.context.info);
        let Columns {
            collection,
            positions,
            ..
        } = &self.columns;
        let changed = || {
            let message = format!("table \"{}\" was changed concurrently", collection.name);
            Failure::new(SqlState::ObjectInUse, message)
        };
        if !self.has_same_rules(&catalog)? {
            return Err(changed());
        }
        let bound = bind_insert(
            worker,
            (info, &self.settings),
            collection,
            positions,
            None,
            catalog,
        )?;
        self.watched = bound.watched();
        self.context.catalog_version = version;
        Ok(Some(bound))
    }

    /// Takes the next row; false when there is none. `is_last`: there is no more data.
    async fn take_row(&mut self, is_last: bool) -> Result<bool> {
        let row = self.input.next(is_last);
        let read = match row {
            Ok(None) => return self.check_size(self.input.pending_bytes()).map(|()| false),
            Ok(Some(row)) => budget::scope(|| self.columns.read(row, &mut self.values)),
            Err(failure) => Err(failure),
        };
        let made = match read {
            Ok(true) => {
                let mut values = std::mem::take(&mut self.values);
                let made = self.make_row(&mut values, self.input.line()).await;
                self.values = values;
                made
            }
            Ok(false) => Ok(()),
            Err(failure) => Err(failure),
        };
        let name = &self.columns.collection.name;
        made.map(|()| true)
            .map_err(|failure| at_line(failure, name, self.input.line()))
    }

    async fn make_row(&mut self, values: &mut [Value], line: u64) -> Result<()> {
        self.make(values).await?;
        self.keep_row(line).await
    }

    /// Adds the row that was made last.
    async fn keep_row(&mut self, line: u64) -> Result<()> {
        if let (Some(load), Some(partition)) = (&mut self.load, self.maker.partition())
            && !load.select(partition.id)
        {
            load.open(partition).await?;
        }
        let made = self.maker.last();
        match &mut self.load {
            Some(load) => load.push(made, line)?,
            None => self.held.push(made, line)?,
        }
        self.check_size(0)
    }

    /// What is held must not grow without an end.
    fn check_size(&self, more: usize) -> Result<()> {
        let max = self.context.worker.node.config.statement_bytes_max;
        let held = match self.load {
            Some(_) => 0,
            None => self.held.bytes,
        };
        if held + more <= max {
            return Ok(());
        }
        Err(Failure::new(
            SqlState::ProgramLimitExceeded,
            format!(
                "COPY with WHERE, or into a table with triggers, called functions, a history, an exclusion constraint or a foreign key to itself, takes at most {max} bytes"
            ),
        )
        .with_hint("Load the rows in several statements."))
    }
}
