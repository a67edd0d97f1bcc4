//! Runs a statement whose WITH clause writes, or whose subqueries lock rows.
//!
//! All parts have one command number and one snapshot, so each sees the tables as they were before the statement. They
//! share one pipeline, whose later stages run after the last part. A part skips the rows that an earlier one has changed.
//! A conflict undoes the whole statement, and it runs again with its locks: at the same snapshot after the conflict of an
//! upsert, and otherwise at a new one.
//!
//! A query that locks rows has no turn if its readers may stop early, or if it is correlated. The lazy executor runs it
//! when it is read. The ordinary executors call a correlated one through the channel of routine calls, and these requests
//! are served here, so that they have the statement's snapshot too.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{Int32Type, Int64Type};
use futures::channel::mpsc;
use futures::future::{Either, LocalBoxFuture, select};
use futures::{FutureExt, StreamExt};
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::catalog::VirtualTable;
use nodedb_planner::plan::lazy::LazyQuery;
use nodedb_planner::plan::trigger::Input;
use nodedb_planner::plan::{LockPlan, Plan, merged_twice};
use nodedb_query::PartKind;
use nodedb_types::{CollectionId, Failure, Result, SqlState};

use super::pipeline::{Form, Pipeline};
use super::row_locks::{Candidates, LockedRows};
use super::staged::{CONFLICT_TRIES, is_unseen_duplicate, try_again};
use super::trigger::row_by_row::Reader;
use super::{Done, autocommit, job, row_locks};
use crate::execute::lazy::{self, LazyRows, Slots};
use crate::execute::read;
use crate::transaction::locks::table;
use crate::transaction::routine_calls::{Request, Returned, RoutineCalls};
use crate::transaction::{Command, StatementContext};

/// A statement that is planned and run as a sequence of parts. Used for data-modifying `WITH` clauses and for
/// row-locking subqueries.
pub trait Parts {
    /// Returns how many sub-statements run before the main statement.
    fn before(&self) -> usize;

    /// Tells how the sub-statement at position `at` runs.
    fn kind(&self, at: usize) -> PartKind;

    /// Returns the tables that a data-modifying `WITH` query writes, over all of its sub-statements.
    fn collections(&self) -> Vec<CollectionId>;

    /// Whether a write in `WITH` and another write of the statement have the same table.
    fn writes_table_twice(&self) -> bool;

    /// Plans the sub-statement at position `at`, such as a write in a `WITH` clause. `written` holds the rows that the
    /// earlier sub-statements have returned.
    fn plan<'a>(
        &'a self,
        at: usize,
        written: &'a [Arc<dyn VirtualTable>],
    ) -> LocalBoxFuture<'a, Result<Plan>>;

    /// Whether the sub-statement at position `at` runs only as far as later ones read it.
    fn is_lazy(&self, at: usize) -> bool;

    /// Like [`Parts::plan`], for the lazy executor. The sub-statement must be a query.
    fn plan_lazily<'a>(
        &'a self,
        at: usize,
        written: &'a [Arc<dyn VirtualTable>],
    ) -> LocalBoxFuture<'a, Result<LazyQuery>>;

    /// Returns the table through which later sub-statements read the lazy one at position `at`.
    fn lazy_rows(&self, at: usize) -> Result<Arc<dyn VirtualTable>>;

    /// Turns the rows that sub-statement number `at` has returned into a virtual table. Pass that table to
    /// [`Parts::plan`], so that later sub-statements can read it.
    fn written(&self, at: usize, rows: Vec<RecordBatch>) -> Result<Arc<dyn VirtualTable>>;

    /// Prepares for a retry of the statement, before its sub-statements are planned again. If safe, it makes the
    /// `nextval` values of the failed attempt available again.
    fn again(&self);
}

/// Runs a statement with a data-modifying `WITH` clause or row-locking subqueries, and returns the result of its last
/// part. All parts run in the caller's transaction, or in one new transaction if there is none.
pub fn run<'a>(
    context: &'a StatementContext,
    parts: &'a dyn Parts,
) -> LocalBoxFuture<'a, Result<Done>> {
    Box::pin(async move {
        if let Some(command) = &context.command {
            return within(context, command, parts, false).await;
        }
        autocommit::run(
            context,
            context.isolation,
            async |context, command, tries| {
                if tries > 0 {
                    parts.again();
                }
                within(context, command, parts, true).await
            },
        )
        .await
    })
}

/// How often a statement runs again at its first snapshot, before it takes a new one whatever its conflict was.
const KEPT_SNAPSHOT_TRIES: u32 = 8;

/// What the `ON CONFLICT` clauses of one attempt have done.
#[derive(Default)]
struct Upserts {
    /// The constraints whose conflicts they take.
    arbiters: Vec<String>,
    /// Whether the attempt has ended inside of a write with such a clause.
    is_running: bool,
}

/// The rows that each locking query has locked in all attempts of its statement, by the position of its part.
type LockedByPart = BTreeMap<usize, LockedRows>;

/// Runs the statement in a transaction. With `is_alone`, the transaction has only this statement, and commits after it.
async fn within(
    context: &StatementContext,
    command: &Command,
    parts: &dyn Parts,
    is_alone: bool,
) -> Result<Done> {
    for collection in parts.collections() {
        table::enter_planned(context, collection).await?;
    }
    let (mut context, mut command) = (context.clone(), command.clone());
    let (mut tries, mut conflicts, mut locked) = (0, 0, LockedByPart::new());
    command = command.at_one_snapshot();
    loop {
        context.deadline.check()?;
        let mut upserts = Upserts::default();
        // It also keeps what the parts see: what follows from their writes has higher numbers.
        let undo_point = command.cursor();
        let done = attempt(
            &context,
            &command,
            parts,
            &mut upserts,
            &mut locked,
            is_alone && tries == 0,
        )
        .await;
        let Upserts {
            arbiters,
            is_running,
        } = upserts;
        // An ON CONFLICT may meet a key that has come since its snapshot.
        let came_between = |failure: &Failure| {
            !arbiters.is_empty()
                && !command.transaction_ref.keeps_snapshot
                && failure.code() == SqlState::UniqueViolation
        };
        let failure = match done {
            Err(failure) if came_between(&failure) && conflicts < CONFLICT_TRIES => {
                conflicts += 1;
                failure
            }
            Err(failure) if is_unseen_duplicate(&failure) => {
                return Err(command.unseen_duplicate(failure, &arbiters));
            }
            Err(failure) if failure.retry() => failure,
            other => return other,
        };
        tries += 1;
        // An upsert finds the newest row in any case, so the statement goes on reading what it has read.
        let is_of_upsert = is_running || failure.code() == SqlState::UniqueViolation;
        let kept = (is_of_upsert && tries <= KEPT_SNAPSHOT_TRIES).then(|| command.snapshot());
        try_again(&mut context, &mut command, undo_point, tries, failure).await?;
        command = match kept {
            Some(snapshot) => command.at(snapshot),
            None => command.at_one_snapshot(),
        };
        parts.again();
    }
}

async fn attempt(
    context: &StatementContext,
    command: &Command,
    parts: &dyn Parts,
    upserts: &mut Upserts,
    locked: &mut LockedByPart,
    may_commit: bool,
) -> Result<Done> {
    let (mut attempt, served) = Attempt::new(context, command, parts)?;
    attempt.may_commit = may_commit;
    let work = Box::pin(attempt.run(upserts, locked));
    match served {
        Some(mut served) => while_served(work, &mut served).await,
        None => work.await,
    }
}

/// Answers the calls of a statement's correlated subqueries. It never ends.
type Served = LocalBoxFuture<'static, ()>;

async fn while_served<T>(work: impl Future<Output = T>, served: &mut Served) -> T {
    match select(pin!(work), served).await {
        Either::Left((done, _)) => done,
        Either::Right(((), work)) => work.await,
    }
}

/// Runs correlated subqueries for the ordinary executors, and passes other calls on to `session`.
async fn serve(
    (context, slots): (StatementContext, Rc<Slots>),
    requests: mpsc::Receiver<Request>,
    session: RoutineCalls,
) {
    let (context, slots, session) = (&context, &*slots, &session);
    // A subquery can call another one, so requests overlap.
    let served = requests.for_each_concurrent(None, move |request: Request| async move {
        let first = request.calls.first();
        let Some(at) = first.and_then(|call| call.callee.locking_part()) else {
            return session.forward(request).await;
        };
        let all = async {
            let mut results = Vec::new();
            for call in &request.calls {
                let of = call.callee.returns;
                let rows = lazy::lock_for_outer_row(context, slots, at, &call.arguments, of);
                results.push(Returned::Set(rows.await?));
            }
            Ok(results)
        };
        let all: Result<Vec<Returned>> = all.await;
        // The query may have ended meanwhile.
        let _ = request.answer.send(all);
    });
    served.await;
    std::future::pending::<()>().await;
}

/// A query that has its snapshot, and locks rows and calls functions only when it is asked for rows.
pub struct Suspended {
    rows: LazyRows,
    served: Option<Served>,
}

impl Suspended {
    /// Starts a query in an open transaction. Only those of its parts run that are not lazy, such as the count of a limit.
    pub fn start<'a>(
        context: &'a StatementContext,
        parts: &'a dyn Parts,
    ) -> LocalBoxFuture<'a, Result<Suspended>> {
        Box::pin(async move {
            let (attempt, mut served) = Attempt::new(context, context.require_command()?, parts)?;
            let work = async {
                let (mut pipeline, mut locked) = (Pipeline::default(), LockedByPart::new());
                attempt
                    .run_parts(&mut pipeline, &mut Upserts::default(), &mut locked)
                    .await?;
                let query = attempt.plan_lazily(parts.before()).await?;
                LazyRows::open(attempt.context.clone(), query).await
            };
            let rows = match &mut served {
                Some(served) => while_served(work, served).await,
                None => work.await,
            };
            let rows = rows?.suspended();
            Ok(Suspended { rows, served })
        })
    }

    /// Works like [`LazyRows::next`].
    pub fn next(&mut self, wanted: u64) -> LocalBoxFuture<'_, Result<Option<RecordBatch>>> {
        Box::pin(async move {
            match &mut self.served {
                Some(served) => while_served(self.rows.next(wanted), served).await,
                None => self.rows.next(wanted).await,
            }
        })
    }
}

/// One run of a statement's parts.
struct Attempt<'a> {
    context: StatementContext,
    command: Command,
    parts: &'a dyn Parts,
    /// The rows of each part that has had its turn.
    written: RefCell<Vec<Arc<dyn VirtualTable>>>,
    /// Set if a part is lazy or correlated.
    slots: Option<Rc<Slots>>,
    /// Whether the statement may commit by itself, if it takes a [`job`].
    may_commit: bool,
}

/// What the parts before the main statement have done.
struct Earlier {
    affected: u64,
    has_only_locked: bool,
    /// For the rows that parts hold for those behind them.
    memory: Vec<Charge>,
    /// The result of the main statement, if it was committed together with the lock of its part.
    committed: Option<Done>,
}

impl<'a> Attempt<'a> {
    fn new(
        context: &StatementContext,
        command: &Command,
        parts: &'a dyn Parts,
    ) -> Result<(Attempt<'a>, Option<Served>)> {
        let (mut own, mut command) = (context.clone(), command.clone().at_one_snapshot());
        command.changed = parts.writes_table_twice().then(Rc::default);
        own.command = Some(command.clone());
        let is_correlated = (0..parts.before()).any(|at| parts.kind(at) == PartKind::Correlated);
        let has_slots = is_correlated || (0..parts.before()).any(|at| parts.is_lazy(at));
        let (slots, mut served) = (has_slots.then(Rc::<Slots>::default), None);
        own.reading.lazy_slots = slots.clone().map(|own| own as _);
        if let Some(slots) = slots.clone().filter(|_| is_correlated) {
            let session = context.require_routines()?.clone();
            let (calls, requests) = session.intercepted();
            own.routines = Some(calls);
            served = Some(serve((own.clone(), slots), requests, session).boxed_local());
        }
        let attempt = Attempt {
            context: own,
            command,
            parts,
            written: RefCell::default(),
            slots,
            may_commit: false,
        };
        Ok((attempt, served))
    }

    async fn plan_lazily(&self, at: usize) -> Result<LazyQuery> {
        let written = self.written.borrow().clone();
        self.parts.plan_lazily(at, &written).await
    }

    async fn plan(&self, at: usize) -> Result<Plan> {
        let written = self.written.borrow().clone();
        self.parts.plan(at, &written).await
    }

    async fn run_parts(
        &self,
        pipeline: &mut Pipeline,
        upserts: &mut Upserts,
        locked: &mut LockedByPart,
    ) -> Result<Earlier> {
        let parts = self.parts;
        let mut earlier = Earlier {
            affected: 0,
            has_only_locked: true,
            memory: Vec::new(),
            committed: None,
        };
        for at in 0..parts.before() {
            let (kind, is_lazy) = (parts.kind(at), parts.is_lazy(at));
            let is_correlated = kind == PartKind::Correlated;
            let mut done = Done::default();
            if let Some(slots) = self.slots.as_ref().filter(|_| is_lazy || is_correlated) {
                let part = self.plan_lazily(at).await?;
                Box::pin(slots.add_part(&self.context, at, part, is_correlated)).await?;
            } else if matches!(kind, PartKind::Trailing(_)) {
                earlier.has_only_locked = false;
            } else if kind != PartKind::Paced {
                done = match self.plan(at).await? {
                    Plan::Lock(plan) => {
                        let first = Box::pin(self.take_job(&plan, &mut earlier)).await?;
                        if earlier.committed.is_some() {
                            return Ok(earlier);
                        }
                        self.lock(&plan, locked.entry(at).or_default(), first)
                            .await?
                    }
                    plan => {
                        earlier.has_only_locked = false;
                        self.part(plan, pipeline, upserts, false).await?
                    }
                };
            }
            if kind == PartKind::Counted {
                earlier.affected += done.affected;
            }
            let rows = if is_lazy {
                parts.lazy_rows(at)?
            } else {
                parts.written(at, done.returning)?
            };
            self.written.borrow_mut().push(rows);
            earlier.memory.extend(done.memory);
        }
        Ok(earlier)
    }

    async fn run(&self, upserts: &mut Upserts, locked: &mut LockedByPart) -> Result<Done> {
        let (parts, mut pipeline) = (self.parts, Pipeline::default());
        let Earlier {
            mut affected,
            has_only_locked,
            memory: _memory,
            committed,
        } = self.run_parts(&mut pipeline, upserts, locked).await?;
        if let Some(done) = committed {
            return Ok(done);
        }
        // Its steps have run without rows by now, which has fired their statement triggers.
        if let Some(at) = (0..parts.before()).find(|at| parts.kind(*at) == PartKind::Paced) {
            affected += Box::pin(self.paced(at, &mut pipeline)).await?;
        }
        let main = parts.before();
        let mut last = match self.plan(main).await? {
            Plan::Lock(plan) => {
                self.lock(&plan, locked.entry(main).or_default(), None)
                    .await?
            }
            plan => {
                self.part(plan, &mut pipeline, upserts, has_only_locked)
                    .await?
            }
        };
        last.affected += affected;
        let _memory = self.run_trailing(&mut pipeline, upserts).await?;
        pipeline.finish(&self.context, &self.command).await?;
        Ok(last)
    }

    /// Runs the writes in `WITH` that the main statement does not read. Returns the charges for their rows.
    async fn run_trailing(
        &self,
        pipeline: &mut Pipeline,
        upserts: &mut Upserts,
    ) -> Result<Vec<Charge>> {
        let turn = |at| match self.parts.kind(at) {
            PartKind::Trailing(turn) => Some((turn, at)),
            _ => None,
        };
        let mut turns = Vec::from_iter((0..self.parts.before()).filter_map(turn));
        turns.sort_unstable();
        let mut memory = Vec::new();
        for (_, at) in turns {
            let plan = Box::pin(self.plan(at)).await?;
            let done = Box::pin(self.part(plan, pipeline, upserts, false)).await?;
            let rows = self.parts.written(at, done.returning)?;
            self.written.borrow_mut()[at] = rows;
            memory.extend(done.memory);
        }
        Ok(memory)
    }

    /// Tries to run the whole statement together with its locking part. Returns the rows of that part, if they were read.
    async fn take_job(&self, plan: &LockPlan, earlier: &mut Earlier) -> Result<Option<Candidates>> {
        let (context, parts) = (&self.context, self.parts);
        if !self.may_commit
            || parts.before() != 1
            || !job::is_promising(context, &self.command, plan)
        {
            return Ok(None);
        }
        let read = row_locks::first_rows(context, plan).await?;
        if let Some(row) = read.first() {
            let written = [parts.written(0, vec![plan.shown(&row)?])?];
            // An error counts only for a row that is locked.
            if let Ok(main) = parts.plan(1, &written).await {
                earlier.committed = job::take(context, plan, &row, main).await?;
            }
        }
        Ok(Some(read))
    }

    /// Runs a part that locks rows.
    async fn lock(
        &self,
        plan: &LockPlan,
        locked: &mut LockedRows,
        first: Option<Candidates>,
    ) -> Result<Done> {
        Box::pin(row_locks::part(
            &self.context,
            &self.command,
            plan,
            locked,
            first,
        ))
        .await
    }

    /// Runs a write or a plain query. `is_only_write`: the statement has no other write.
    async fn part(
        &self,
        plan: Plan,
        pipeline: &mut Pipeline,
        upserts: &mut Upserts,
        is_only_write: bool,
    ) -> Result<Done> {
        let (context, command) = (&self.context, &self.command);
        match plan {
            Plan::Write(plan) => {
                upserts.arbiters.extend(plan.takes_conflicts_of());
                upserts.is_running = plan.takes_conflicts();
                context.wait_for_sequences().await?;
                let form = if is_only_write && !plan.is_tracked() {
                    Form::InPlace
                } else {
                    Form::Tracked
                };
                let done = Box::pin(pipeline.write(context, command, *plan, form)).await?;
                upserts.is_running = false;
                Ok(done)
            }
            plan => {
                let rows = read::collect(context.clone(), plan).await?;
                let mut memory = Charge::new(context.account());
                memory.add(rows.iter().map(RecordBatch::get_array_memory_size).sum())?;
                Ok(Done {
                    affected: 0,
                    returning: rows,
                    memory: Some(memory),
                })
            }
        }
    }

    /// Reads the rows of the paced part `at`, and runs the step of each. Returns the number of changed rows.
    async fn paced(&self, at: usize, pipeline: &mut Pipeline) -> Result<u64> {
        let (context, parts) = (&self.context, self.parts);
        let later = at..parts.before();
        let steps = Vec::from_iter(later.filter(|at| parts.kind(*at) == PartKind::Counted));
        let input = Input::Read(Box::new(self.plan_lazily(at).await?.into_plan()));
        let mut input = Reader::new(context, input, true)?;
        let (mut changed, mut affected) = (HashSet::new(), 0);
        while let Some((batches, _memory)) = input.next(context).await? {
            for batch in &batches {
                let last = &batch.columns()[batch.num_columns() - 3..];
                for row in 0..batch.num_rows() {
                    context.deadline.check()?;
                    if last[0].is_valid(row) {
                        let key = last[0].as_binary::<i32>().value(row).to_vec();
                        if !changed.insert((key, last[1].as_primitive::<Int64Type>().value(row))) {
                            return Err(merged_twice());
                        }
                    }
                    let rows = parts.written(at, vec![batch.slice(row, 1)])?;
                    self.written.borrow_mut()[at] = rows;
                    let step = last[2].as_primitive::<Int32Type>().value(row);
                    let plan = self.plan(steps[step as usize]).await?;
                    let done = self
                        .part(plan, pipeline, &mut Upserts::default(), false)
                        .await?;
                    affected += done.affected;
                }
            }
        }
        Ok(affected)
    }
}
