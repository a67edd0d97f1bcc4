//! One live query: its plan, its watches, and the result that its client has.
//!
//! A query registers its watches first and then reads its rows at a snapshot. So every commit is in that snapshot or
//! reaches the inbox, and changes that the snapshot has are skipped by their timestamps.
//!
//! The statement is bound again after each change of the catalog, before anything more is sent. That checks the
//! privileges and applies the present row policies (S1).

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arrow::array::RecordBatch;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::budget::meter::Held;
use nodedb_bridge::live::{Inbox, QueryId, RowChange, Term, Watch};
use nodedb_control::session::Session;
use nodedb_control::session::budget;
use nodedb_control::session::execution::{Execution, Tag};
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::size::encoded::{Expanding, check_paced};
use nodedb_planner::live::{LivePlan, RowQuery};
use nodedb_planner::plan::Cost;
use nodedb_query::Bound;
use nodedb_query::plans::{Kind, Prepared};
use nodedb_sql::parse::Statement;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_transaction::catalog::Published;
use nodedb_transaction::catalog::policy_changes::Epoch;
use nodedb_transaction::execute::compute::Computer;
use nodedb_transaction::execute::read;
use nodedb_transaction::node::{Counters, Node};
use nodedb_types::limits::{LIVE_PAUSE_MS_MIN, LIVE_POLL_MS, LIVE_ROWS_MAX};
use nodedb_types::role_budget::Limit;
use nodedb_types::{CommitTs, Failure, Result, SqlState, Value};
use sqlparser::ast;

use super::result::{Event, Hasher, Identity, ROW_BYTES, ResultSet, Seen};
use super::watch::Watching;

const NS_PER_MS: u64 = 1_000_000;
/// What a term takes in the event plane's index, bytes, about.
const TERM_BYTES: usize = 2 * size_of::<Term>();

/// One update of a live query: the events that bring the client's copy of the result from one point in time to the next.
pub struct Update {
    pub columns: Arc<[ResultColumn]>,
    /// The column values of the rows in this live query update. The entries of `events` point into these batches. A batch
    /// may have extra columns that are not part of the query's result.
    pub batches: Vec<RecordBatch>,
    pub events: Vec<Event>,
    _memory: Charge,
}

/// What follows from one binding of the statement.
struct Binding {
    prepared: Rc<Prepared>,
    plan: LivePlan,
    _watches: Vec<Watching>,
    _memory: Charge,
}

pub(super) struct LiveQuery {
    node: Arc<Node>,
    catalog: Arc<Published>,
    id: QueryId,
    inbox: Arc<Inbox>,
    parameters: Arc<[Value]>,
    binding: Binding,
    /// From before the binding was last checked against the catalog.
    policies: Epoch,
    hasher: Hasher,
    result: ResultSet,
    /// Whether the next run identifies rows in another way than `result`, as after a move to or from a tablespace.
    has_other_keys: bool,
    /// For `result`.
    memory: Option<Charge>,
    /// Of the last run.
    snapshot: CommitTs,
    /// The earliest time at which the live query may run again, in nanoseconds of the monotonic clock. To limit its load,
    /// the query pauses for at least as long as its last run took.
    pub pause_until_ns: u64,
    /// Whether the client's copy of the result is out of date, so that the query must run again.
    pub is_stale: bool,
    /// The query's unit of its principal's budget.
    _place: Option<Held>,
}

fn bound_of(prepared: &Prepared) -> Result<&Arc<Bound>> {
    match &prepared.kind {
        Kind::Bound(bound) => Ok(bound),
        _ => Err(Failure::unsupported("a live query of anything but SELECT")),
    }
}

fn is_ordered(prepared: &Prepared) -> bool {
    matches!(&prepared.parsed.statement, Statement::Sql(statement)
        if matches!(&**statement, ast::Statement::Query(query) if query.order_by.is_some()))
}

/// Begins a step of computing, with the limits of a statement.
fn computer(session: &Session) -> Computer {
    session
        .statement_context([].into(), &session.deadline())
        .computer()
}

fn check_size(session: &Session, rows: usize) -> Result<()> {
    if let Some(most) =
        budget::limit(session, Limit::RowsReturned).filter(|most| rows as u64 > *most)
    {
        return Err(Limit::RowsReturned.exceeded(most));
    }
    if rows <= LIVE_ROWS_MAX {
        return Ok(());
    }
    let message = format!("the result of a live query has more than {LIVE_ROWS_MAX} rows");
    Err(Failure::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Add a condition or a LIMIT, or read a change stream."))
}

/// Returns the plan, and the bytes of memory that it holds.
async fn plan_of(
    session: &Session,
    prepared: &Prepared,
    parameters: &Arc<[Value]>,
) -> Result<(LivePlan, usize)> {
    let (bound, parameters) = (bound_of(prepared)?.clone(), parameters.clone());
    let (environment, is_ordered) = (session.environment(), is_ordered(prepared));
    let plan = move || {
        let plan = bound.live(&parameters, &environment, is_ordered)?;
        Ok((plan, nodedb_types::budget::held()))
    };
    computer(session).run(Cost::Unknown, plan).await
}

impl Binding {
    async fn new(
        session: &Session,
        prepared: Rc<Prepared>,
        (mut plan, plan_bytes): (LivePlan, usize),
        parameters: &[Value],
        (query, inbox): (QueryId, &Arc<Inbox>),
    ) -> Result<Binding> {
        let clauses = plan.tables.iter().flat_map(|(_, clauses)| clauses);
        let terms: usize = clauses.map(Vec::len).sum();
        let values: usize = parameters
            .iter()
            .map(nodedb_expr::expr::simple::value_bytes)
            .sum();
        let bytes = prepared.kept_bytes() + values + plan_bytes + terms * TERM_BYTES;
        let memory = session.keep(bytes)?;
        let mut watches = Vec::new();
        for (collection, clauses) in std::mem::take(&mut plan.tables) {
            let watch = Watch {
                collection,
                clauses,
                takes_rows: plan.rows.is_some(),
                query,
                inbox: inbox.clone(),
            };
            watches.push(Watching::begin(session.worker(), session.claimant(), watch).await?);
        }
        Ok(Binding {
            prepared,
            plan,
            _watches: watches,
            _memory: memory,
        })
    }
}

impl LiveQuery {
    /// Creates a live query and registers it for changes, without running it yet.
    pub(super) async fn new(
        session: &Session,
        prepared: Rc<Prepared>,
        parameters: Arc<[Value]>,
        (id, inbox): (QueryId, &Arc<Inbox>),
    ) -> Result<LiveQuery> {
        let _place = budget::take(session, Limit::LiveQueries)?;
        let plan = plan_of(session, &prepared, &parameters).await?;
        let hasher = Hasher {
            columns: prepared.columns.clone().unwrap_or_else(|| [].into()),
            seed: u64::from_le_bytes(nodedb_transaction::random::random()?),
        };
        let binding = Binding::new(session, prepared, plan, &parameters, (id, inbox)).await?;
        let node = session.worker().node.clone();
        Counters::add(&node.live.queries, 1);
        Ok(LiveQuery {
            node,
            catalog: session.worker().catalog.clone(),
            id,
            inbox: inbox.clone(),
            parameters,
            binding,
            hasher,
            result: ResultSet::default(),
            has_other_keys: false,
            memory: None,
            snapshot: CommitTs(0),
            policies: session.policy_epoch(),
            pause_until_ns: 0,
            is_stale: true,
            _place,
        })
    }

    /// The time at which the query must run again even without new changes, in nanoseconds of the monotonic clock. `None`
    /// if no run is due.
    pub(super) fn due_ns(&self) -> Option<u64> {
        let poll_ns = (LIVE_POLL_MS - LIVE_PAUSE_MS_MIN) * NS_PER_MS;
        if self.is_stale {
            Some(self.pause_until_ns)
        } else {
            (self.binding.plan.is_polled).then_some(self.pause_until_ns + poll_ns)
        }
    }

    /// Binds the live query's statement again if the catalog has changed. Fails if the statement is no longer valid or
    /// permitted, and with 0A000 if its columns have changed.
    pub(super) async fn follow_catalog(&mut self, session: &Session) -> Result<()> {
        self.policies = self.node.policy_changes.epoch();
        if self.binding.prepared.catalog_version == self.catalog.version() {
            return Ok(());
        }
        let prepared = session.current(self.binding.prepared.clone()).await?;
        let (plan, plan_bytes) = plan_of(session, &prepared, &self.parameters).await?;
        if let (Some(old), Some(new)) = (&self.binding.plan.rows, &plan.rows)
            && old.is_same(new)
        {
            self.binding.prepared = prepared;
            self.binding.plan.rows = plan.rows;
            return Ok(());
        }
        self.has_other_keys |= self.binding.plan.rows.is_some() != plan.rows.is_some();
        self.is_stale = true;
        self.hasher.columns = prepared.columns.clone().unwrap_or_else(|| [].into());
        let to = (self.id, &self.inbox);
        self.binding =
            Binding::new(session, prepared, (plan, plan_bytes), &self.parameters, to).await?;
        Ok(())
    }

    /// Runs the whole live query again, and returns how the new result differs from the client's copy.
    pub(super) async fn run(&mut self, session: &mut Session) -> Result<Update> {
        let runtime = session.worker().runtime.clone();
        let begun_ns = runtime.now_ns();
        Counters::add(&self.node.live.runs, 1);
        session.begin_block(Modes {
            isolation: Some(Isolation::RepeatableRead),
            is_read_only: Some(true),
            is_deferrable: None,
        })?;
        let read = Box::pin(self.read(session)).await;
        session.roll_back_block().await;
        // Nobody reads those that functions raise.
        session.notices().take();
        let now_ns = runtime.now_ns();
        self.pause_until_ns = now_ns + (now_ns - begun_ns).max(LIVE_PAUSE_MS_MIN * NS_PER_MS);
        let (batches, memory) = read?;
        let plan = &self.binding.plan;
        let identity = match (&plan.rows, &plan.identity) {
            (Some(_), _) => Identity::Key,
            (None, Some(columns)) => Identity::Columns(columns.clone()),
            (None, None) => Identity::Values,
        };
        let (hasher, own) = (self.hasher.clone(), batches.clone());
        let hash = move || hasher.rows(&own, &identity);
        let rows = computer(session).run(Cost::Unknown, hash).await?;
        if std::mem::take(&mut self.has_other_keys) {
            self.result.adopt_keys(&rows);
        }
        let events = self
            .result
            .replace(&rows, is_ordered(&self.binding.prepared));
        self.is_stale = false;
        self.update(session, batches, events, memory)
    }

    /// Reads the result in the session's transaction.
    async fn read(&mut self, session: &mut Session) -> Result<(Vec<RecordBatch>, Charge)> {
        let transaction = session.transaction();
        let transaction =
            transaction.ok_or_else(|| Failure::internal("a live query without a transaction"))?;
        self.snapshot = transaction.snapshot().snapshot();
        let prepared = &self.binding.prepared;
        let mut execution = match &self.binding.plan.rows {
            None => session.run(prepared, &self.parameters).await?,
            Some(rows) => {
                let (bound, deadline) = (bound_of(prepared)?, session.deadline());
                session.check_filled(bound)?;
                let mut context =
                    session.statement_context(bound.schema_versions().clone(), &deadline);
                context.policies = self.policies;
                let (rows, environment) = (rows.clone(), session.environment());
                let plan = move || rows.plan(&environment);
                let plan = context.computer().run(Cost::Unknown, plan).await?;
                let rows = read::start(context, plan).await?;
                Execution::streaming(
                    self.hasher.columns.clone(),
                    Tag::Rows("SELECT"),
                    deadline,
                    rows,
                )
            }
        };
        let (mut batches, mut rows) = (Vec::new(), 0);
        let mut memory = Charge::new(session.account());
        while let Some(batch) = execution.next().await? {
            rows += batch.num_rows();
            check_size(session, rows)?;
            memory.add(execution.kept_bytes(&batch))?;
            batches.push(batch);
        }
        Ok((batches, memory))
    }

    /// Updates a live query's result incrementally from changed rows, and returns the update for the client, if any. If an
    /// incremental update is not possible, marks the query as stale. A full run then produces the rows or the error.
    pub(super) async fn apply(
        &mut self,
        session: &Session,
        mut changes: Vec<RowChange>,
    ) -> Result<Option<Update>> {
        changes.retain(|change| change.commit_ts > self.snapshot);
        if self.is_stale || changes.is_empty() {
            return Ok(None);
        }
        Counters::add(&self.node.live.rows_tested, changes.len() as u64);
        let Some(query) = self.binding.plan.rows.clone() else {
            self.is_stale = true;
            return Ok(None);
        };
        let hasher = self.hasher.clone();
        let test = move || tested(&query, &hasher, &changes);
        let Tested { batch, rows, gone } = match computer(session).run(Cost::Unknown, test).await {
            Ok(tested) => tested,
            Err(failure) if failure.code() == SqlState::QueryCanceled => return Err(failure),
            Err(_) => {
                self.is_stale = true;
                return Ok(None);
            }
        };
        let mut events: Vec<_> = gone
            .iter()
            .filter_map(|key| self.result.remove(*key))
            .collect();
        events.extend(rows.into_iter().filter_map(|row| self.result.put(row)));
        check_size(session, self.result.len())?;
        let mut memory = Charge::new(session.account());
        memory.add(batch.get_array_memory_size())?;
        self.update(session, vec![batch], events, memory).map(Some)
    }

    fn update(
        &mut self,
        session: &Session,
        batches: Vec<RecordBatch>,
        events: Vec<Event>,
        memory: Charge,
    ) -> Result<Update> {
        let types = Vec::from_iter(self.hasher.columns.iter().map(|own| own.data_type));
        Expanding::new(types.iter().copied()).check_all(&batches)?;
        if budget::limit(session, Limit::CpuPerSecond).is_some() {
            (batches.iter()).try_for_each(|batch| check_paced(batch, &types))?;
        }
        let bytes = self.result.len() * ROW_BYTES;
        if self.memory.as_ref().map_or(0, Charge::bytes) != bytes {
            self.memory = None;
            self.memory = Some(session.keep(bytes)?);
        }
        Ok(Update {
            columns: self.hasher.columns.clone(),
            batches,
            events,
            _memory: memory,
        })
    }
}

impl Drop for LiveQuery {
    fn drop(&mut self) {
        self.node.live.queries.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Changed rows, sorted into those that are in the result and those that are not.
struct Tested {
    batch: RecordBatch,
    rows: Vec<Seen>,
    gone: Vec<u128>,
}

fn tested(query: &RowQuery, hasher: &Hasher, changes: &[RowChange]) -> Result<Tested> {
    let (mut keys, mut stored, mut gone) = (Vec::new(), Vec::new(), Vec::new());
    for change in changes {
        let key = hasher.key(&change.key);
        match &change.row {
            Some(row) => {
                keys.push(key);
                stored.push(row.clone());
            }
            None => gone.push(key),
        }
    }
    let matches = query.test(&stored)?;
    let batch = nodedb_control::session::padding::padded(&matches.batch, &hasher.columns)?;
    let mut rows = Vec::new();
    for (at, key) in keys.into_iter().enumerate() {
        match matches.positions.binary_search(&at) {
            Ok(row) => rows.push(Seen {
                key,
                digest: hasher.digest(&batch, row)?,
                values: (0, row),
            }),
            Err(_) => gone.push(key),
        }
    }
    Ok(Tested { batch, rows, gone })
}
