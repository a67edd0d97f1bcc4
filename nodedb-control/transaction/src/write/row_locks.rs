//! `SELECT … FOR UPDATE` and its variants: reads rows, locks them in order, and returns those that are locked.
//!
//! If a row has changed since it was read, it stays locked and the query runs again at a new snapshot. With a limit,
//! only the wanted rows are read, and more if some were skipped.
//!
//! `SKIP LOCKED` passes over a changed row without locking it. Only if it then has too few rows, it locks such rows and
//! runs again. The rows that it has locked before then come first, so no other row can push them beyond the limit.
//!
//! A query with other effects, or whose consumer may stop early, is left to the lazy executor ([`lazy`]).

use std::collections::BTreeMap;

use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::{Lock, LockRow, LockRows, LockWaiting, Locked};
use nodedb_bridge::request::Op;
use nodedb_planner::plan::lazy::LazyQuery;
use nodedb_planner::plan::{GetPlan, LockPlan, LockTarget};
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{CollectionId, Failure, Result, threshold};

use super::Done;
use super::staged::try_again;
use crate::execute::{lazy, read};
use crate::node::Counters;
use crate::transaction::locks::row::{ROWS_PER_REQUEST, lock_first, lock_rows};
use crate::transaction::locks::table;
use crate::transaction::{Command, StatementContext, Transaction, changed_meanwhile};

/// A query that runs again reads at most about so many rows beyond its limit to find those that it has locked before (B1).
const SOUGHT_ROWS_MAX: u64 = 4096;

/// The most rows that one request tries for the last row that `SKIP LOCKED` wants.
const TRIED_ROWS_MAX: usize = 8;

/// The rows that the attempts of a query with `LIMIT` and `SKIP LOCKED` have locked so far, as they were read.
#[derive(Default)]
pub(super) struct LockedRows(Vec<RecordBatch>);

/// Runs `SELECT … FOR UPDATE` or one of its variants. The session's transaction keeps the row locks; outside of a
/// transaction they end with the statement.
pub fn select<'a>(
    context: &'a StatementContext,
    plan: &'a LockPlan,
) -> LocalBoxFuture<'a, Result<Done>> {
    Box::pin(async move {
        if let Some(command) = &context.command {
            return rows(context, command.clone(), plan).await;
        }
        let transaction = Transaction::new(&context.worker, Isolation::ReadCommitted);
        let command = transaction.command(context.lock_timeouts);
        let mut context = context.clone();
        context.command = Some(command.clone());
        let done = rows(&context, command, plan).await;
        transaction.roll_back().await;
        done
    })
}

async fn rows(context: &StatementContext, command: Command, plan: &LockPlan) -> Result<Done> {
    if let Some(query) = plan.lazy.take() {
        return Box::pin(lazily_with_retries(context, command, *query)).await;
    }
    let mut most = begin(context, plan).await?;
    if let Some(done) = by_key(context, &command, plan).await? {
        return Ok(done);
    }
    let (mut context, mut command) = (context.clone(), command);
    let mut locked = LockedRows::default();
    loop {
        let read = Candidates::read(&context, plan, most).await?;
        match read.lock(&context, &command, plan, &mut locked).await? {
            Attempt::Done(done) => return Ok(done),
            Attempt::TooFew => most = more_than(most),
            Attempt::Changed => {}
        }
        Counters::add(&context.worker.node.counters.retries, 1);
        command = command.again();
        context.command = Some(command.clone());
    }
}

/// Locks and reads one row in one request. At READ COMMITTED the answer is the newest version, so it needs no snapshot.
/// Returns `None` if that does not apply, if the row does not exist, or if another transaction holds it.
async fn by_key(
    context: &StatementContext,
    command: &Command,
    plan: &LockPlan,
) -> Result<Option<Done>> {
    let by = &command.transaction_ref;
    let [LockTarget { lock, .. }] = plan.targets[..] else {
        return Ok(None);
    };
    // `FOR KEY SHARE` would not notice an update that is committed and not applied yet.
    let applies = lock >= Lock::Share
        && !by.keeps_snapshot
        && by.command == command.transaction.last_command()
        && plan.offset == 0
        && plan.limit != Some(0);
    let Some(GetPlan {
        get, projection, ..
    }) = plan.by_key.as_ref().filter(|_| applies)
    else {
        return Ok(None);
    };
    let (&[(shard, _)], None) = (&get.keys[..], &get.filter) else {
        return Ok(None);
    };
    let (dispatcher, statement) = (&context.worker.dispatcher, context.within_statement());
    command.transaction.enter(shard);
    let op = Op::GetLocked(get.clone(), lock);
    let reader = dispatcher.send_to(shard, &statement, op).await;
    let Some(row) = context
        .deadline
        .guard(dispatcher.batches(reader))
        .await??
        .pop()
    else {
        return Ok(None);
    };
    // The row may be newer than the statement, and so may a policy that hides it.
    context.check_policies()?;
    command.transaction.pin(get.collection, &get.keys[0].1);
    context.count_key_lookup(get.collection);
    let row = context.computer().project(projection, row).await?;
    super::done_of(context, 0, Some(row)).map(Some)
}

/// Runs a row-locking query as part of a larger statement, at that statement's snapshot. If a row has changed since the
/// snapshot, the query fails with an error that restarts the whole statement. `locked` must outlast such a restart.
/// `first` is the result of [`first_rows`], if that was called.
pub(super) async fn part(
    context: &StatementContext,
    command: &Command,
    plan: &LockPlan,
    locked: &mut LockedRows,
    mut first: Option<Candidates>,
) -> Result<Done> {
    if let Some(query) = plan.lazy.take() {
        return Box::pin(lazily(context, *query)).await;
    }
    let mut most = begin(context, plan).await?;
    loop {
        let read = match first.take() {
            Some(read) => read,
            None => Candidates::read(context, plan, most).await?,
        };
        match read.lock(context, command, plan, locked).await? {
            Attempt::Done(done) => return Ok(done),
            Attempt::TooFew => most = more_than(most),
            Attempt::Changed => return Err(changed_meanwhile().retryable()),
        }
    }
}

/// Does the first read of a query that is not lazy, and locks no row.
pub(super) async fn first_rows(context: &StatementContext, plan: &LockPlan) -> Result<Candidates> {
    let most = begin(context, plan).await?;
    Candidates::read(context, plan, most).await
}

/// Runs a lazy query that is a whole statement. After a conflict, the writes of its routines are undone and it runs again.
async fn lazily_with_retries(
    context: &StatementContext,
    mut command: Command,
    query: LazyQuery,
) -> Result<Done> {
    let (mut context, mut tries) = (context.clone(), 0);
    loop {
        context.deadline.check()?;
        let undo_point = command.cursor();
        let failure = match lazily(&context, query.clone()).await {
            Err(failure) if failure.retry() => failure,
            other => return other,
        };
        tries += 1;
        try_again(&mut context, &mut command, undo_point, tries, failure).await?;
        if let Some(calls) = &context.sequences {
            calls.begin_again();
        }
    }
}

async fn lazily(context: &StatementContext, query: LazyQuery) -> Result<Done> {
    let mut rows = lazy::LazyRows::open(context.clone(), query).await?;
    let (mut returning, mut memory) = (Vec::new(), Charge::new(context.account()));
    while let Some(batch) = rows.next(lazy::ALL).await? {
        memory.add(lazy::bytes_of(&batch))?;
        returning.push(batch);
    }
    Ok(Done {
        affected: 0,
        returning,
        memory: Some(memory),
    })
}

/// Takes the table locks, which the transaction keeps. Returns how many rows to read first; `None`: all.
async fn begin(context: &StatementContext, plan: &LockPlan) -> Result<Option<u64>> {
    for collection in plan.targets.iter().flat_map(|target| target.collections()) {
        table::enter_planned(context, collection).await?;
    }
    Ok(plan.first_read())
}

fn more_than(most: Option<u64>) -> Option<u64> {
    most.map(|most| most.saturating_mul(4).max(16))
}

enum Attempt {
    Done(Done),
    /// So many rows were skipped that more must be read.
    TooFew,
    /// A row has a newer version than the one that was read.
    Changed,
}

/// The rows that one attempt has read.
pub(super) struct Candidates {
    batches: Vec<RecordBatch>,
    memory: Charge,
    /// The limit of the read, if it was reached. The query may then have more rows.
    cut_at: Option<u64>,
}

impl Candidates {
    /// Reads the first `most` rows.
    async fn read(
        context: &StatementContext,
        plan: &LockPlan,
        most: Option<u64>,
    ) -> Result<Candidates> {
        context.deadline.check()?;
        let mut memory = Charge::new(context.account());
        let (mut batches, mut read) = (Vec::new(), 0);
        let mut stream = read::start(context.clone(), plan.read(most)?).await?;
        while let Some(batch) = context.deadline.guard(stream.next()).await? {
            let batch = batch?;
            memory.add(batch.get_array_memory_size())?;
            read += batch.num_rows() as u64;
            batches.push(batch);
        }
        Ok(Candidates {
            batches,
            memory,
            cut_at: most.filter(|most| read >= *most),
        })
    }

    /// The first row, with the columns that identify it.
    pub fn first(&self) -> Option<RecordBatch> {
        let batch = self.batches.iter().find(|batch| batch.num_rows() > 0)?;
        Some(batch.slice(0, 1))
    }

    /// Locks as many rows as are wanted: first those in `locked`, and then the others in their order.
    async fn lock(
        self,
        context: &StatementContext,
        command: &Command,
        plan: &LockPlan,
        locked: &mut LockedRows,
    ) -> Result<Attempt> {
        let wanted = plan.wanted().unwrap_or(u64::MAX);
        let (earlier, has_all) = locked.find(plan, &self.batches);
        let sought = wanted.saturating_add(SOUGHT_ROWS_MAX);
        if !has_all && self.cut_at.is_some_and(|read| read < sought) {
            return Ok(Attempt::TooFew);
        }
        let mut locker = Locker {
            context,
            command,
            plan,
            left: wanted,
            skipped: 0,
            changed: Vec::new(),
            is_outdated: false,
        };
        let none = |batch: &RecordBatch| vec![false; batch.num_rows()];
        let mut held = Vec::from_iter(self.batches.iter().map(none));
        for ((batch, held), rows) in self.batches.iter().zip(&mut held).zip(&earlier) {
            locker.hold(batch, rows, held).await?;
        }
        let mut shown = Vec::new();
        for (at, (batch, mut held)) in self.batches.iter().zip(held).enumerate() {
            let tried = earlier.get(at).map_or(&[][..], Vec::as_slice);
            let others = (0..batch.num_rows()).filter(|row| tried.binary_search(row).is_err());
            let others = Vec::from_iter(others);
            locker.hold(batch, &others, &mut held).await?;
            let kept = filter_record_batch(batch, &BooleanArray::from(held));
            let kept = kept.map_err(|error| Failure::internal(error.to_string()))?;
            shown.push(plan.shown(&kept)?);
            locked.add(plan, kept);
        }
        if locker.is_outdated {
            return Ok(Attempt::Changed);
        }
        if let Some((_, ahead)) = &plan.read_ahead {
            ahead.record(locker.skipped);
        }
        if locker.left > 0 && self.cut_at.is_some() {
            return Ok(Attempt::TooFew);
        }
        if locker.left > 0 && !locker.changed.is_empty() {
            // Locked, so that they cannot change before every attempt.
            for (row, request) in locker.changed.into_iter().take(locker.left as usize) {
                let outcomes = Box::pin(lock_rows(context, command, request)).await?;
                if outcomes.iter().all(|outcome| outcome.is_held()) {
                    locked.add(plan, row);
                }
            }
            return Ok(Attempt::Changed);
        }
        Ok(Attempt::Done(Done {
            affected: 0,
            returning: behind(shown, plan.offset),
            memory: Some(self.memory),
        }))
    }
}

impl LockedRows {
    fn add(&mut self, plan: &LockPlan, rows: RecordBatch) {
        let skips = |target: &LockTarget| target.waiting == LockWaiting::Skip;
        if rows.num_rows() > 0 && plan.limit.is_some() && plan.targets.iter().any(skips) {
            self.0.push(rows);
        }
    }

    /// Returns the positions of the locked rows in each of `batches`, and whether all were found. The list is empty if no
    /// row is locked.
    fn find(&self, plan: &LockPlan, batches: &[RecordBatch]) -> (Vec<Vec<usize>>, bool) {
        let mut is_found = BTreeMap::new();
        for rows in &self.0 {
            is_found.extend((0..rows.num_rows()).map(|row| (keys_of(plan, rows, row), false)));
        }
        let mut all = Vec::new();
        for batch in batches.iter().filter(|_| !self.0.is_empty()) {
            let mut positions = Vec::new();
            for row in 0..batch.num_rows() {
                if let Some(flag) = is_found.get_mut(&keys_of(plan, batch, row)) {
                    *flag = true;
                    positions.push(row);
                }
            }
            all.push(positions);
        }
        (all, is_found.into_values().all(|flag| flag))
    }
}

/// Returns the table and the key of each row that a row of the query locks.
fn keys_of(plan: &LockPlan, batch: &RecordBatch, row: usize) -> Vec<(CollectionId, Vec<u8>)> {
    let mut keys = Vec::new();
    for target in &plan.targets {
        let key = batch.column(target.first + 3).as_binary::<i32>().value(row);
        let collections = target.by_collection(batch, [row]).into_keys();
        keys.extend(collections.map(|collection| (collection, key.to_vec())));
    }
    keys
}

/// Locks the rows of one attempt.
struct Locker<'a> {
    context: &'a StatementContext,
    command: &'a Command,
    plan: &'a LockPlan,
    /// The number of rows that are still wanted.
    left: u64,
    skipped: u64,
    /// The rows that `SKIP LOCKED` has passed because they have changed, each with a request for its newest version.
    changed: Vec<(RecordBatch, LockRows)>,
    /// Whether a row that cannot be skipped has changed since it was read.
    is_outdated: bool,
}

impl Locker<'_> {
    /// Locks `rows` of a batch in order until no more are wanted, and marks them in `held`.
    async fn hold(
        &mut self,
        batch: &RecordBatch,
        mut rows: &[usize],
        held: &mut [bool],
    ) -> Result<()> {
        let plan = self.plan;
        while !rows.is_empty() && self.left > 0 && !self.is_outdated {
            if let [target] = &plan.targets[..]
                && self.left == 1
                && skips_changed(target)
                && !target.collection.is_partitioned()
            {
                let tried = &rows[..rows.len().min(threshold(TRIED_ROWS_MAX, 1))];
                rows = &rows[self.hold_first(target, batch, tried, held).await?..];
                continue;
            }
            let most = self.left.min(ROWS_PER_REQUEST as u64) as usize;
            let (tried, rest) = rows.split_at(most.min(rows.len()));
            tried.iter().for_each(|at| held[*at] = true);
            for target in &plan.targets {
                let wanted = tried.iter().copied().filter(|at| held[*at]);
                let groups = target.by_collection(batch, wanted);
                for (collection, positions) in groups {
                    let request = request(target, collection, target.rows(batch, &positions)?);
                    let outcomes = lock_rows(self.context, self.command, request).await?;
                    for (at, outcome) in positions.into_iter().zip(outcomes) {
                        held[at] = self.keeps(outcome, (target, collection), batch, at)?;
                    }
                    if self.is_outdated {
                        return Ok(());
                    }
                }
            }
            let count = tried.iter().filter(|at| held[**at]).count() as u64;
            self.left -= count;
            self.skipped += tried.len() as u64 - count;
            rows = rest;
        }
        Ok(())
    }

    /// Locks at most one of `rows` with one request. Returns how many of them it has tried.
    async fn hold_first(
        &mut self,
        target: &LockTarget,
        batch: &RecordBatch,
        rows: &[usize],
        held: &mut [bool],
    ) -> Result<usize> {
        let collection = target.collection.id;
        let request = request(target, collection, target.rows(batch, rows)?);
        let outcomes = lock_first(self.context, self.command, request).await?;
        for (at, outcome) in rows.iter().zip(&outcomes) {
            held[*at] = self.keeps(*outcome, (target, collection), batch, *at)?;
            self.left -= u64::from(held[*at]);
            self.skipped += u64::from(!held[*at]);
        }
        Ok(outcomes.len())
    }

    /// Notes the outcome of locking the row `at` of a batch. Returns false if the row is skipped.
    fn keeps(
        &mut self,
        outcome: Locked,
        (target, collection): (&LockTarget, CollectionId),
        batch: &RecordBatch,
        at: usize,
    ) -> Result<bool> {
        match outcome {
            Locked::Held | Locked::Rewritten => {}
            Locked::Skipped => return Ok(false),
            Locked::Changed if skips_changed(target) => {
                let mut newest = target.rows(batch, &[at])?;
                newest[0].read = None;
                let request = request(target, collection, newest);
                self.changed.push((batch.slice(at, 1), request));
                return Ok(false);
            }
            Locked::Changed => self.is_outdated = true,
        }
        Ok(true)
    }
}

/// Whether the cores leave a changed row of this table unlocked.
fn skips_changed(target: &LockTarget) -> bool {
    target.waiting == LockWaiting::Skip && target.lock >= Lock::Share
}

pub(super) fn request(
    target: &LockTarget,
    collection: CollectionId,
    rows: Vec<LockRow>,
) -> LockRows {
    LockRows {
        collection,
        rows,
        lock: target.lock,
        waiting: target.waiting,
    }
}

/// Without the first rows.
fn behind(batches: Vec<RecordBatch>, mut offset: u64) -> Vec<RecordBatch> {
    let mut kept = Vec::new();
    for batch in batches {
        let skipped = offset.min(batch.num_rows() as u64) as usize;
        offset -= skipped as u64;
        if skipped < batch.num_rows() {
            kept.push(batch.slice(skipped, batch.num_rows() - skipped));
        }
    }
    kept
}
