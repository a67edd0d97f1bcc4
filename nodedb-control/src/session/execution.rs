//! A statement that runs: its rows, batch by batch, and its command tag.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use crate::session::padding::{PADDED_COPIES, padded, padded_row_bytes};
use arrow::array::RecordBatch;
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;
use futures::stream::LocalBoxStream;
use futures::{StreamExt, TryStreamExt};
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::offload::Delegate;
use nodedb_bridge::trace::Span;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::size::encoded::{self, Expanding, WORKER_STEP_BYTES};
use nodedb_query::plans::{Kind, Prepared};
use nodedb_transaction::node::activity::Running;
use nodedb_transaction::node::cancel::{Deadline, timed_out};
use nodedb_transaction::transaction::Cursor;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::datatype::Pin;
use nodedb_types::limits::PADDED_BATCH_BYTES_MAX;
use nodedb_types::row::{EncodedRows, RowView};
use nodedb_types::{Failure, Result, SqlState, budget};

use super::budget::StatementSlot;
use super::routine::calling::Suspension;
use super::statistics::Measurement;

/// With more columns than this, even a batch of numbers takes too long to be encoded without a pause.
const WIDE_COLUMNS: usize = 32;

/// The command tag that reports a completed statement to the client, such as `SELECT 5`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tag {
    /// A tag such as `SELECT n`, where n is the number of rows sent.
    Rows(&'static str),
    /// A tag with the number of changed rows: `INSERT 0 n`, `UPDATE n`, `DELETE n` or `COPY n`.
    Changed(&'static str, u64),
    /// A tag without a row count, such as `CREATE TABLE`.
    Plain(&'static str),
    /// The query text contained no statement.
    Empty,
}

impl Tag {
    /// Formats the command tag for the client, such as `SELECT 5`. `sent` is the number of rows sent to the client. Only
    /// `Tag::Rows` uses it.
    pub fn text(&self, sent: u64) -> String {
        match self {
            Tag::Rows(word) => format!("{word} {sent}"),
            Tag::Changed("INSERT", rows) => format!("INSERT 0 {rows}"),
            Tag::Changed(word, rows) => format!("{word} {rows}"),
            Tag::Plain(word) => (*word).to_owned(),
            Tag::Empty => String::new(),
        }
    }
}

/// The result of a running statement: its columns, rows and command tag. Dropping it stops the statement and cancels its
/// work on every core.
pub struct Execution {
    /// The columns of the result. `None` if the statement returns no result set.
    pub columns: Option<Arc<[ResultColumn]>>,
    pub tag: Tag,
    /// Notices for the client, for example that an object already exists.
    pub notices: Vec<Failure>,
    /// Whether the rows come from a `BINARY` cursor. That matters only where the client cannot choose a format.
    pub is_binary: bool,
    rows: Rows,
    deadline: Option<Deadline>,
    /// Set only if the encoding of rows can take long.
    encoding: Option<Box<SlowEncoding>>,
    /// The statement runs until this is dropped.
    running: Option<Running>,
    /// For rows that are there already.
    memory: Option<Charge>,
    /// In a transaction: later statements leave what this one reads.
    cursor: Option<Cursor>,
    /// Rows of a batch that was too large to be padded at once.
    rest: Option<RecordBatch>,
    /// Whether the last batch that was returned came from `rest`.
    is_continued: bool,
    /// From [`reserve_padding`].
    padding: Option<Charge>,
    /// Whether `char(n)` values get their trailing blanks.
    is_padded: bool,
    /// Whether the statement's writes have committed already. `Session::run` copies it from the session's `CommitCounter`.
    pub(super) is_committed: bool,
    /// The row types of the statement, whose plan may be evicted before its last row.
    types: Vec<Pin>,
    measured: Measured,
    /// Set until the end of a query that computes its rows only for [`super::Session::demand`].
    pub(super) suspension: Option<Box<Suspension>>,
}

/// Keeps the encoding of rows from holding the worker (B2). Large batches are returned in steps, between which the worker's
/// other tasks run. A row that is larger than a step is encoded on an offload thread.
struct SlowEncoding {
    /// The cancel flag and the runtime of the session. It has no timeout.
    deadline: Deadline,
    /// `None` under a limit on CPU time, which has smaller steps and refuses larger rows.
    delegate: Option<Delegate>,
    /// What remains of the statement's timeout for offloaded rows. The time between them does not count, because the client
    /// may have suspended the statement.
    left_ns: Cell<Option<u64>>,
    /// The cost of the rows that were returned since the last pause, as [`encoded::worker_step`] counts it.
    unpaused_bytes: usize,
    /// Whether the last batch is a single row that is larger than a step.
    is_slow: bool,
}

/// Records a statement when it ends.
#[derive(Default)]
struct Measured {
    statistics: Option<Box<Measurement>>,
    span: Option<Span>,
    /// The number of rows that the statement has returned so far, or has changed.
    rows: u64,
    /// The number of rows of a result that was computed at once.
    ready_rows: u64,
    /// Set while the statement counts against a budget.
    slot: Option<StatementSlot>,
}

impl Drop for Measured {
    fn drop(&mut self) {
        if let Some(measurement) = self.statistics.take() {
            measurement.record(self.rows);
        }
        if let Some(span) = &mut self.span {
            span.integer("nodedb.rows", self.rows);
        }
    }
}

/// What is still to come.
enum Rows {
    None,
    /// One row, encoded by `nodedb_types::row`.
    Row(Box<[u8]>),
    /// A few encoded rows. They become a batch unless [`Execution::take_rows`] takes them.
    List(EncodedRows),
    Stream(LocalBoxStream<'static, Result<RecordBatch>>),
}

impl Execution {
    /// Creates the result of a finished statement that returns no rows.
    pub fn done(tag: Tag) -> Execution {
        Execution {
            columns: None,
            tag,
            notices: Vec::new(),
            is_binary: false,
            rows: Rows::None,
            deadline: None,
            encoding: None,
            running: None,
            memory: None,
            cursor: None,
            rest: None,
            is_continued: false,
            padding: None,
            is_padded: true,
            is_committed: false,
            types: Vec::new(),
            measured: Measured::default(),
            suspension: None,
        }
    }

    /// Creates a result of at most one row, which is already computed and encoded.
    pub fn row(columns: Arc<[ResultColumn]>, tag: Tag, row: Option<Box<[u8]>>) -> Execution {
        Execution {
            columns: Some(columns),
            rows: row.map_or(Rows::None, Rows::Row),
            ..Execution::done(tag)
        }
    }

    /// Creates the result of a query whose rows are already computed and encoded.
    pub(super) fn listed(
        columns: Arc<[ResultColumn]>,
        rows: EncodedRows,
        memory: Charge,
    ) -> Execution {
        let mut own = Execution::row(columns, Tag::Rows("SELECT"), None);
        own.measured.ready_rows = rows.len() as u64;
        own.rows = Rows::List(rows);
        own.with_memory(Some(memory))
    }

    /// Creates a result from batches of rows that are already computed.
    pub fn ready(columns: Arc<[ResultColumn]>, tag: Tag, batches: Vec<RecordBatch>) -> Execution {
        let mut own = Execution::row(columns, tag, None);
        own.measured.ready_rows = batches.iter().map(|batch| batch.num_rows() as u64).sum();
        own.rows = Rows::Stream(futures::stream::iter(batches.into_iter().map(Ok)).boxed_local());
        own
    }

    /// Creates a result whose rows are produced on demand, until `deadline` stops the statement.
    pub fn streaming(
        columns: Arc<[ResultColumn]>,
        tag: Tag,
        deadline: Deadline,
        rows: LocalBoxStream<'static, Result<RecordBatch>>,
    ) -> Execution {
        Execution {
            columns: Some(columns),
            rows: Rows::Stream(rows),
            deadline: Some(deadline),
            ..Execution::done(tag)
        }
    }

    /// Creates the result of a suspended query. It ends when it is read beyond the rows that were demanded.
    pub(super) fn suspended(columns: Arc<[ResultColumn]>, query: Suspension) -> Execution {
        let ready = query.ready.clone();
        let rows =
            futures::stream::poll_fn(move |_| Poll::Ready(ready.borrow_mut().pop_front().map(Ok)));
        Execution {
            columns: Some(columns),
            rows: Rows::Stream(rows.boxed_local()),
            suspension: Some(Box::new(query)),
            ..Execution::done(Tag::Rows("SELECT"))
        }
    }

    /// Whether further rows exist only after [`super::Session::demand`].
    pub fn is_suspended(&self) -> bool {
        self.suspension.is_some()
    }

    /// Whether rows that were demanded have not been read yet.
    pub(super) fn has_demanded_rows(&self) -> bool {
        let mut query = self.suspension.iter();
        self.rest.is_some() || query.any(|own| !own.ready.borrow().is_empty())
    }

    #[must_use]
    pub fn with_memory(mut self, memory: Option<Charge>) -> Execution {
        self.memory = memory;
        self
    }

    /// Keeps the charges of rows that also have another owner, until the last row has been read.
    #[must_use]
    pub(super) fn sharing(mut self, memory: Vec<Rc<Charge>>) -> Execution {
        if let Rows::Stream(rows) = &mut self.rows {
            let own = std::mem::replace(rows, futures::stream::empty().boxed_local());
            *rows = own
                .inspect(move |_| {
                    let _memory = &memory;
                })
                .boxed_local();
        }
        self
    }

    /// Gives computed rows a timeout. They have none otherwise, because their statement may have committed a write.
    #[must_use]
    pub(super) fn until(mut self, deadline: Option<Deadline>) -> Execution {
        self.deadline = deadline;
        self
    }

    /// Takes over what the rows need of the statement that has just run.
    #[must_use]
    pub(super) fn of(mut self, statement: &Prepared) -> Execution {
        if let Kind::Bound(bound) = &statement.kind
            && self.columns.is_some()
        {
            self.types.clone_from(&bound.types);
        }
        self
    }

    /// Returns the error for the client if `cause` keeps it from getting the rows. After a commit that is 40003, because any
    /// other error says that the statement had no effect, and invites a retry.
    pub fn undelivered(&self, cause: Failure) -> Failure {
        if !self.is_committed || cause.code() == SqlState::StatementCompletionUnknown {
            return cause;
        }
        let message = format!(
            "the statement has committed, but its rows cannot be sent: {}",
            cause.message()
        );
        Failure::new(SqlState::StatementCompletionUnknown, message)
            .with_hint("Do not repeat it. Read the rows with a query.")
    }

    /// Prepares for rows whose encoding can take long. `deadline_ns` and `slot` are those of the statement.
    pub(super) fn watch(
        &mut self,
        session: &super::Session,
        deadline_ns: Option<u64>,
        slot: Option<&StatementSlot>,
    ) {
        let columns = self.columns.as_deref().unwrap_or_default();
        let is_wide = columns.len() > WIDE_COLUMNS && matches!(self.rows, Rows::Stream(_));
        if !is_wide && !(columns.iter()).any(|own| encoded::may_be_slow(own.data_type)) {
            return;
        }
        let is_paced = slot.is_some_and(StatementSlot::limits_cpu);
        if let Rows::Row(row) = &self.rows
            && row.len() > WORKER_STEP_BYTES
            && !is_paced
        {
            // Only batches are offloaded.
            let batch = batch_of(columns, [&row[..]]);
            self.rows = Rows::Stream(futures::stream::iter([batch]).boxed_local());
        }
        let mut delegate = session.delegate();
        if session.claimant() == Claimant::Superuser {
            // A dump must get every row that is stored.
            delegate.account = Arc::new(MemoryAccount::new(usize::MAX / 4));
        }
        let runtime = session.worker().runtime.clone();
        self.encoding = Some(Box::new(SlowEncoding {
            left_ns: Cell::new(deadline_ns.map(|ns| ns.saturating_sub(runtime.now_ns()))),
            deadline: Deadline {
                cancel: session.cancel().clone(),
                deadline_ns: None,
                runtime,
                pool: None,
                trace: None,
                examined: None,
            },
            delegate: (!is_paced).then_some(delegate),
            unpaused_bytes: 0,
            is_slow: false,
        }));
    }

    /// Runs `work`, which encodes rows for the client (P5). A cancel request unwinds it, so its output may be incomplete after
    /// an error. The error is that of [`Execution::undelivered`].
    pub fn encode<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let done = match &self.encoding {
            Some(own) => own.deadline.cancel.interruptible(work).flatten(),
            None => work(),
        };
        done.map_err(|cause| self.undelivered(cause))
    }

    /// Whether the last result of [`Execution::next`] is a single row that must go to [`Execution::encode_aside`].
    pub fn is_slow(&self) -> bool {
        self.encoding.as_ref().is_some_and(|own| own.is_slow)
    }

    /// Like [`Execution::encode`], on an offload thread. The statement's timeout and memory limit apply.
    pub fn encode_aside<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> LocalBoxFuture<'_, Result<T>> {
        Box::pin(async move {
            let own = self.encoding.as_deref();
            let Some((own, delegate)) = own.and_then(|own| Some((own, own.delegate.clone()?)))
            else {
                return self.encode(work);
            };
            let now_ns = || own.deadline.runtime.now_ns();
            let left_ns = own.left_ns.get().filter(|_| !self.is_committed);
            let end_ns = left_ns.map(|ns| now_ns().saturating_add(ns));
            let deadline = self.deadline.clone().unwrap_or_else(|| Deadline {
                deadline_ns: end_ns,
                ..own.deadline.clone()
            });
            let done = deadline.guard(delegate.run(work)).await.flatten();
            own.left_ns
                .set(end_ns.map(|ns| ns.saturating_sub(now_ns())));
            done.map_err(|cause| self.undelivered(cause))
        })
    }

    /// Fails if the budget would refuse a row that is computed already. Call it before the statement commits.
    pub(super) async fn check_ready(&mut self) -> Result<()> {
        let (Rows::Stream(rows), 1..) = (&mut self.rows, self.measured.ready_rows) else {
            return Ok(());
        };
        let batches: Vec<_> = rows.try_collect().await?;
        *rows = futures::stream::iter(batches.clone()).map(Ok).boxed_local();
        for (at, batch) in batches.into_iter().enumerate() {
            if let Some(slot) = self.measured.slot.as_ref().filter(|_| at > 0) {
                slot.pace().await;
            }
            self.checked(batch)?;
        }
        Ok(())
    }

    /// Returns `char(n)` values without their trailing blanks, as expressions need them.
    #[must_use]
    pub(super) fn unpadded(mut self) -> Execution {
        self.is_padded = false;
        self
    }

    #[must_use]
    pub(super) fn with_padding(mut self, padding: Option<Charge>) -> Execution {
        self.padding = padding;
        self
    }

    #[must_use]
    pub fn with_cursor(mut self, cursor: Option<Cursor>) -> Execution {
        self.cursor = cursor;
        self
    }

    #[must_use]
    pub fn with_running(mut self, running: Running) -> Execution {
        self.running = Some(running);
        self
    }

    #[must_use]
    pub(super) fn measured(
        mut self,
        statistics: Option<Box<Measurement>>,
        span: Option<Span>,
    ) -> Execution {
        if let Tag::Changed(_, rows) = self.tag {
            self.measured.rows = rows;
        }
        (self.measured.statistics, self.measured.span) = (statistics, span);
        self
    }

    /// Counts the statement against a budget until its last row. Fails with 53N01 if it has computed too many rows already.
    pub(super) fn with_slot(mut self, slot: Option<StatementSlot>) -> Result<Execution> {
        if let Some(slot) = slot.filter(|_| self.has_batches()) {
            slot.check_rows(self.measured.ready_rows)
                .map_err(|cause| self.undelivered(cause))?;
            self.measured.slot = Some(slot);
            if let (Rows::Stream(rows), Some(deadline)) = (&mut self.rows, &self.deadline) {
                let unlimited = std::mem::replace(rows, futures::stream::empty().boxed_local());
                *rows = until_timeout(unlimited, deadline);
            }
        }
        Ok(self)
    }

    #[must_use]
    pub fn with_notices(mut self, notices: Vec<Failure>) -> Execution {
        self.notices.extend(notices);
        self
    }

    /// If the result is a single encoded row, as for a point select, removes and returns it. This lets the caller decode it
    /// without an Arrow batch. Returns `None` if the result is empty, comes in batches, or was already taken.
    /// The caller must pad values of type `char(n)`.
    pub fn take_row(&mut self) -> Option<Box<[u8]>> {
        match std::mem::replace(&mut self.rows, Rows::None) {
            Rows::Row(row) => {
                self.count_rows(1);
                Some(row)
            }
            other => {
                self.rows = other;
                None
            }
        }
    }

    /// If the whole result is a list of at most `most` encoded rows, removes and returns it. The caller can then send them
    /// without an Arrow batch, and must pad values of type `char(n)`.
    pub fn take_rows(&mut self, most: u64) -> Option<EncodedRows> {
        let is_paced = (self.measured.slot.as_ref()).is_some_and(StatementSlot::limits_cpu);
        match std::mem::replace(&mut self.rows, Rows::None) {
            Rows::List(rows) if rows.len() as u64 <= most && !is_paced => {
                self.count_rows(rows.len());
                self.cursor = None;
                self.measured.slot = None;
                Some(rows)
            }
            other => {
                self.rows = other;
                None
            }
        }
    }

    /// Whether [`Execution::next`] may return several rows. If not, it has at most one row, which [`Execution::take_row`]
    /// returns.
    pub fn has_batches(&self) -> bool {
        matches!(self.rows, Rows::Stream(_) | Rows::List(_))
    }

    /// Returns the next batch of rows, or `None` at the end. No more rows follow after an error.
    pub async fn next(&mut self) -> Result<Option<RecordBatch>> {
        let next = self.next_batch().await;
        next.map_err(|cause| self.undelivered(cause))
    }

    async fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        if let Some(row) = self.take_row() {
            let columns = self.columns.as_deref().unwrap_or_default();
            let batch = batch_of(columns, [&row[..]])?;
            return self.pad_first(batch).map(Some);
        }
        if let Rows::List(rows) = &self.rows {
            let columns = self.columns.as_deref().unwrap_or_default();
            let batch = (!rows.is_empty()).then(|| batch_of(columns, rows.iter()));
            self.rows = Rows::Stream(futures::stream::iter(batch).boxed_local());
        }
        let Rows::Stream(rows) = &mut self.rows else {
            return Ok(None);
        };
        if let Some(cursor) = &self.cursor {
            cursor.check()?;
        }
        // Rows that are there already still take time to encode.
        if let (Some(slot), Some(running)) = (&self.measured.slot, &self.running)
            && (1..self.measured.ready_rows).contains(&running.rows)
        {
            slot.pace().await;
        }
        if let Some(own) = self.encoding.as_deref_mut()
            && own.unpaused_bytes >= WORKER_STEP_BYTES
        {
            own.unpaused_bytes = 0;
            own.deadline.runtime.yield_now().await;
        }
        self.is_continued = self.rest.is_some();
        let next = match (self.rest.take(), &self.deadline) {
            (Some(rest), Some(deadline)) => {
                let paced = if self
                    .measured
                    .slot
                    .as_ref()
                    .is_some_and(|own| own.limits_cpu())
                {
                    Box::pin(deadline.yield_now()).await
                } else {
                    Ok(())
                };
                paced.and_then(|()| deadline.check()).map(|()| Some(rest))
            }
            (Some(rest), None) => Ok(Some(rest)),
            (None, Some(deadline)) => match deadline.guard(rows.next()).await {
                // A query that computes faster than its rows are sent never makes the guard wait.
                Ok(Some(Ok(batch))) if self.measured.rows > 0 => {
                    deadline.check().map(|()| Some(batch))
                }
                next => next.and_then(Option::transpose),
            },
            (None, None) => rows.next().await.transpose(),
        };
        let next = next.and_then(|batch| batch.map(|own| self.checked(own)).transpose());
        let next = match (next, &self.measured.slot) {
            (Ok(Some(batch)), Some(slot)) => {
                let sent = self.running.as_ref().map_or(0, |own| own.rows);
                slot.check_rows(sent + batch.num_rows() as u64)
                    .map(|()| Some(batch))
            }
            (Err(failure), Some(slot)) => Err(slot.explain(failure)),
            (next, _) => next,
        };
        if let (Err(failure), Some(running)) = (&next, &self.running) {
            running.failed(failure);
            self.measured.statistics = None;
            self.measured
                .span
                .iter_mut()
                .for_each(|span| span.fail(failure));
        }
        if !matches!(next, Ok(Some(_))) {
            self.rows = Rows::None;
            self.cursor = None;
            self.measured.slot = None;
        }
        let batch = next?.map(|batch| self.pad_first(batch)).transpose()?;
        self.count_rows(batch.as_ref().map_or(0, RecordBatch::num_rows));
        Ok(batch)
    }

    /// Returns the memory that it takes to keep `batch`, the last result of [`Execution::next`], beside the earlier ones.
    /// The parts of a large batch share its buffers, which count with the first.
    pub fn kept_bytes(&self, batch: &RecordBatch) -> usize {
        if self.is_continued {
            (0..batch.num_rows())
                .map(|row| encoded::row_bytes(batch, row))
                .sum()
        } else {
            batch.get_array_memory_size()
        }
    }

    /// Counts rows that the statement returns, for the statistics.
    fn count_rows(&mut self, rows: usize) {
        if let Tag::Rows(_) = self.tag {
            self.measured.rows += rows as u64;
        }
        if let Some(running) = &mut self.running {
            running.rows += rows as u64;
        }
    }

    /// Returns the batch, unless one of its rows needs more memory or time to be sent than the statement may take.
    fn checked(&self, batch: RecordBatch) -> Result<RecordBatch> {
        self.paced_rows(&batch)?;
        if self.is_continued {
            // The sizes of these rows were checked with the whole batch.
            return Ok(batch);
        }
        let slot = self.measured.slot.as_ref();
        let bytes = encoded::largest_row(&batch, slot.is_some_and(|own| own.limits_cpu()))?;
        if let (Some(slot), Some(columns)) = (slot, &self.columns) {
            slot.check_row_bytes(bytes + padded_row_bytes(columns))?;
        }
        Ok(batch)
    }

    /// The rows at the start of a batch that may be encoded without a pause.
    fn paced_rows(&self, batch: &RecordBatch) -> Result<usize> {
        match (&self.measured.slot, &self.columns) {
            (Some(slot), Some(columns)) if slot.limits_cpu() => {
                encoded::paced_rows(batch, columns.iter().map(|own| own.data_type))
            }
            _ => Ok(batch.num_rows()),
        }
    }

    /// Pads as many rows as can be encoded together, and keeps the others for the next call.
    fn pad_first(&mut self, mut batch: RecordBatch) -> Result<RecordBatch> {
        let columns = self
            .columns
            .as_deref()
            .filter(|_| self.is_padded)
            .unwrap_or_default();
        let fitting = PADDED_BATCH_BYTES_MAX.checked_div(padded_row_bytes(columns));
        let paced = batch.slice(0, self.paced_rows(&batch)?);
        let expanding = Expanding::new(columns.iter().map(|own| own.data_type));
        let rows = self.encode(|| expanding.leading_rows(&paced))?;
        let mut rows = fitting.map_or(rows, |most| most.min(rows)).max(1);
        if let Some(own) = self.encoding.as_deref_mut()
            && own.delegate.is_some()
            && !columns.is_empty()
        {
            let leading = batch.slice(0, rows.min(batch.num_rows()));
            let types = columns.iter().map(|column| column.data_type);
            let (step_rows, bytes) = encoded::worker_step(&leading, types);
            rows = step_rows;
            own.unpaused_bytes += bytes;
            own.is_slow = bytes > WORKER_STEP_BYTES;
        }
        if batch.num_rows() > rows {
            self.rest = Some(batch.slice(rows, batch.num_rows() - rows));
            batch = batch.slice(0, rows);
        }
        match self.padding {
            _ if fitting.is_none() => Ok(batch),
            Some(_) => padded(&batch, columns),
            None => budget::scope(|| padded(&batch, columns)),
        }
    }

    /// Runs the statement to its end, and keeps its rows in memory until they are asked for.
    pub async fn buffer(&mut self, account: Arc<MemoryAccount>) -> Result<()> {
        let (Rows::Stream(rows), Some(deadline)) = (&mut self.rows, &self.deadline) else {
            return Ok(());
        };
        let (mut batches, mut memory) = (Vec::new(), Charge::new(account));
        while let Some(batch) = deadline.guard(rows.next()).await?.transpose()? {
            memory.add(batch.get_array_memory_size())?;
            batches.push(Ok(batch));
        }
        *rows = futures::stream::iter(batches).boxed_local();
        self.memory = Some(memory);
        Ok(())
    }

    /// Reads all remaining rows into memory, for callers that need the whole result at once.
    pub async fn collect(&mut self) -> Result<Vec<RecordBatch>> {
        let mut batches = Vec::new();
        while let Some(batch) = self.next().await? {
            batches.push(batch);
        }
        Ok(batches)
    }
}

/// Drops `rows` at the timeout even if nobody reads them, because a query computes ahead of its reader. The next read then
/// fails with 57014.
fn until_timeout(
    rows: LocalBoxStream<'static, Result<RecordBatch>>,
    deadline: &Deadline,
) -> LocalBoxStream<'static, Result<RecordBatch>> {
    let Some(ns) = deadline.deadline_ns else {
        return rows;
    };
    let rows = Rc::new(RefCell::new(Some(rows)));
    let (weak, alarm) = (Rc::downgrade(&rows), deadline.runtime.sleep_until(ns));
    let (reader, reader_gone) = oneshot::channel::<()>();
    deadline.runtime.spawn(Box::pin(async move {
        futures::future::select(reader_gone, alarm).await;
        if let Some(rows) = weak.upgrade() {
            *rows.borrow_mut() = None;
        }
    }));
    futures::stream::poll_fn(move |cx| {
        // The task ends when this stream is dropped.
        let _reader = &reader;
        match rows.borrow_mut().as_mut() {
            Some(rows) => rows.poll_next_unpin(cx),
            None => Poll::Ready(Some(Err(timed_out()))),
        }
    })
    .boxed_local()
}

/// Reserves the memory for padding the `CHAR(n)` values in one row that a write returns. Call it before the write runs. The
/// padding happens after the commit, when it is too late for the statement to fail.
pub(super) fn reserve_padding(
    session: &super::Session,
    columns: &[ResultColumn],
) -> Result<Option<Charge>> {
    let bytes = padded_row_bytes(columns);
    if bytes == 0 {
        return Ok(None);
    }
    let mut charge = Charge::new(session.account());
    charge.add(PADDED_COPIES * bytes)?;
    Ok(Some(charge))
}

/// Encoded rows as a batch.
fn batch_of<'a>(
    columns: &[ResultColumn],
    rows: impl IntoIterator<Item = &'a [u8]>,
) -> Result<RecordBatch> {
    let named: Vec<_> = columns
        .iter()
        .map(|column| (column.name.clone(), column.data_type))
        .collect();
    let mut builder = BatchBuilder::new(&named);
    for row in rows {
        let view = RowView::new(row)?;
        for (at, column) in columns.iter().enumerate() {
            builder.push(at, view.column(at, &column.data_type)?)?;
        }
        builder.end_row();
    }
    builder.finish()
}
