//! Maintains an incremental view. Each batch makes the view equal to its query at one snapshot:
//!
//! 1. It takes a snapshot, and reads all events from the position up to it.
//! 2. Queries over the changed rows give the values of the view's keys that may be affected ([`keys`]).
//! 3. It deletes the view's rows with these keys, and inserts those that the query gives for them.
//! 4. If that fails for some rows, it computes the keys that succeed ([`isolate`]). The others keep their rows, and get
//!    dead letters ([`letters`]).
//!
//! Where the keys are not known, all rows are computed again. A batch that exceeds the limits of a statement is replaced by
//! a `REFRESH`. Frozen buckets are never written. Everything runs as the view's owner, under the owner's row policies (S2).

mod isolate;
mod keys;
mod letters;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_control::session::Session;
use nodedb_control::session::transient::is_transient;
use nodedb_ddl::table::incremental::{Analysis, State};
use nodedb_ddl::table::materialized;
use nodedb_event::retry::OnFailure;
use nodedb_expr::function::caught::is_caught;
use nodedb_planner::plan::Plan;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::consumer::{Definition, Position};
use nodedb_transaction::catalog::stream_history::ANY_STREAM;
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::node::Worker;
use nodedb_transaction::transaction::StatementContext;
use nodedb_transaction::write;
use nodedb_types::{Collection, CollectionId, CommitTs, Failure, Result, SqlState, Value};

use crate::consumer::feeds::Feeds;
use crate::consumer::{Applied, Batch, Handler, Source, dropped, session_of};
use isolate::Isolator;
use keys::{Collector, Restriction};
use letters::{Failures, Letters};

/// After a batch the consumer pauses for as long as that took, but at most this. So small writes are applied together.
const PAUSE_NS_MAX: u64 = 1_000_000_000;

/// No savepoint of a user has a NUL in its name.
const SAVEPOINT: &str = "\0view";

/// Selects rows of the view, and of its query.
struct Condition {
    sql: Sql,
    parameters: Vec<Value>,
}

/// What the handler and its sources share.
struct Shared {
    consumer: Definition,
    /// With the version of the catalog.
    analysis: RefCell<Option<(u64, Rc<Analysis>)>>,
    next_batch_ns: Cell<u64>,
}

pub(crate) struct IncrementalView {
    shared: Rc<Shared>,
    method: Method,
}

/// How the next batch computes the view.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    ByKeys,
    /// After a refresh has failed on some rows.
    Isolate,
    /// After a batch that was too large. A refresh streams its rows.
    Refresh,
}

/// The event source of an incremental view's consumer. When the view needs an update, it yields a single event that holds
/// the position from which to read the changes.
pub(crate) struct Changes {
    shared: Rc<Shared>,
    feeds: Feeds,
    at: Position,
}

fn view_of(catalog: &Snapshot, id: CollectionId) -> Result<Arc<Collection>> {
    let mut all = catalog.all_collections();
    let view = all.find(|view| view.consumer() == Some(id));
    view.cloned().ok_or_else(|| dropped(id))
}

impl Shared {
    fn analysis(&self, worker: &Worker) -> Result<Rc<Analysis>> {
        self.analysis_in(worker, worker.catalog.load())
    }

    fn analysis_in(&self, worker: &Worker, catalog: Arc<Snapshot>) -> Result<Rc<Analysis>> {
        if let Some((version, known)) = &*self.analysis.borrow()
            && *version == catalog.version()
        {
            return Ok(known.clone());
        }
        let view = view_of(&catalog, self.consumer.id)?;
        let analysis = Rc::new(Analysis::of(worker, &catalog, &view)?);
        self.analysis
            .replace(Some((catalog.version(), analysis.clone())));
        Ok(analysis)
    }
}

impl Source for Changes {
    type Event = Position;

    async fn read(
        &mut self,
        worker: &Rc<Worker>,
        consumer: &Definition,
    ) -> Result<Batch<Position>> {
        let mut state = State::of(&self.at);
        let status = worker.node.sessions.consumers.of(consumer.id);
        status.update(|progress| progress.dropped = state.dropped as u64);
        // In this order: the changes up to `now` were in time for the buckets that have expired.
        let analysis = (state.meaning != State::UNPOPULATED).then(|| self.shared.analysis(worker));
        let analysis = analysis.and_then(Result::ok);
        let expired_us = analysis.map_or(Ok(i64::MIN), |own| own.expired_before_us(worker))?;
        let now = worker.node.clock.now();
        let mut batch = self.feeds.read(worker, consumer).await?;
        if state.meaning == State::UNPOPULATED {
            while !batch.events.is_empty() {
                batch = self.feeds.read(worker, consumer).await?;
            }
        } else if !batch.events.is_empty() || self.shared.analysis(worker)?.meaning != state.meaning
        {
            let next_ns = self.shared.next_batch_ns.get();
            worker.runtime.sleep_until(next_ns).await;
            return Ok(Batch {
                events: vec![self.at.clone()],
                positions: vec![self.at.clone()],
                end: self.at.clone(),
            });
        }
        // A key that has failed may yet be computed.
        if batch.end.commit_ts > now && status.progress().dead_letters == 0 {
            state.deleted_before_us = state.deleted_before_us.max(expired_us);
        }
        self.at = state.at(batch.end);
        Ok(Batch {
            end: self.at.clone(),
            ..Batch::default()
        })
    }

    async fn wait(&mut self, worker: &Rc<Worker>) -> Result<()> {
        self.feeds.wait(worker).await
    }
}

impl Handler for IncrementalView {
    type Source = Changes;

    const ON_FAILURE: OnFailure = OnFailure::Retry;

    fn source(&self, from: Position) -> Changes {
        Changes {
            shared: self.shared.clone(),
            feeds: Feeds::new(from.clone()),
            at: from,
        }
    }

    fn modes(&self) -> Modes {
        Modes {
            isolation: Some(Isolation::RepeatableRead),
            is_read_only: None,
            is_deferrable: None,
        }
    }

    async fn apply(&mut self, session: &mut Session, events: &[Position]) -> Result<Applied> {
        let runtime = session.worker().runtime.clone();
        let begin_ns = runtime.now_ns();
        let applied = match self.method {
            Method::Refresh => self.refresh(session.worker(), &events[0]).await,
            Method::ByKeys | Method::Isolate => self.maintain(session, &events[0]).await,
        };
        let too_large = [SqlState::OutOfMemory, SqlState::ProgramLimitExceeded];
        self.method = match &applied {
            Err(failure) if self.method == Method::Refresh && is_caused_by_rows(failure) => {
                Method::Isolate
            }
            _ if self.method == Method::Refresh => Method::ByKeys,
            Err(failure) if too_large.contains(&failure.code()) => Method::Refresh,
            Err(_) => self.method,
            _ => Method::ByKeys,
        };
        let end_ns = runtime.now_ns();
        let pause_ns = (end_ns - begin_ns).min(PAUSE_NS_MAX);
        self.shared.next_batch_ns.set(end_ns + pause_ns);
        applied
    }
}

impl IncrementalView {
    pub(crate) fn new(consumer: Definition) -> IncrementalView {
        IncrementalView {
            shared: Rc::new(Shared {
                consumer,
                analysis: RefCell::default(),
                next_batch_ns: Cell::new(0),
            }),
            method: Method::ByKeys,
        }
    }

    /// Runs in a transaction of its own, which moves the position. The runner then finds it moved, and reads it again.
    async fn refresh(&self, worker: &Rc<Worker>, from: &Position) -> Result<Applied> {
        let mut session = session_of(worker, &self.shared.consumer)?;
        session.set_timeout_ns(None);
        let view = view_of(&session.catalog(), self.shared.consumer.id)?;
        let refresh = sql!("REFRESH MATERIALIZED VIEW {}", Sql::relation(&view.name));
        session.begin_block(Modes::default())?;
        Box::pin(session.run_built(&refresh, &[])).await?;
        session.commit_block().await?;
        Ok(Applied::Until {
            position: from.clone(),
            events: 1,
        })
    }

    async fn maintain(&self, session: &mut Session, from: &Position) -> Result<Applied> {
        let (worker, consumer) = (&session.worker().clone(), &self.shared.consumer);
        let transaction = session.transaction();
        let transaction =
            transaction.ok_or_else(|| Failure::internal("a batch without a transaction"))?;
        let snapshot = transaction.snapshot().snapshot();
        // The catalog must have each partition that the snapshot has.
        let commits = &worker.node.stream_commits;
        commits.published(ANY_STREAM, snapshot).await;
        let (analysis, state) = (self.shared.analysis(worker)?, State::of(from));
        transaction.check_filled(&analysis.query.schema_versions)?;
        let mut letters = Letters::load(worker, consumer.id).await?;
        let mut collector = Collector::new(session, &analysis, state, !letters.is_empty());
        if state.meaning != analysis.meaning {
            collector.give_up();
        }
        let (mut feeds, mut events) = (Feeds::new(from.clone()), 0);
        while collector.needs_events() {
            let batch = feeds.read(worker, consumer).await?;
            for change in batch.events.iter().filter(|c| c.commit_ts <= snapshot) {
                collector.add(change).await?;
                events += 1;
            }
            if batch.end.commit_ts > snapshot {
                break;
            }
        }
        let (restriction, state) = collector.finish().await?;
        // The events may have told of a schema change, which is published by now.
        let catalog = worker.catalog.load();
        let view = view_of(&catalog, consumer.id)?;
        // Rows that are computed under other policies must not count as current, even if those change back.
        let meaning = match self.shared.analysis_in(worker, catalog.clone())?.meaning {
            same if same == analysis.meaning => same,
            _ => State::OUTDATED,
        };
        let target = Target {
            catalog: &catalog.along(&session.info().inputs.path, session.info().role),
            view: &view,
            analysis: &analysis,
            frozen_before_us: analysis.frozen_before_us(state),
        };
        let may_fail = self.method == Method::Isolate;
        let failures = target.update(session, restriction, &mut letters, may_fail);
        let failures = Box::pin(failures).await?;
        letters.save(session, failures, snapshot).await?;
        // Update the count before the position, so that it is visible after `WAIT FOR CONSUMER`.
        let status = worker.node.sessions.consumers.of(consumer.id);
        status.update(|progress| progress.dropped = state.dropped as u64);
        let state = State { meaning, ..state };
        Ok(Applied::Until {
            position: state.at(Position::at(CommitTs(snapshot.0 + 1))),
            events: events.max(1),
        })
    }
}

/// The view that a batch writes.
struct Target<'a> {
    catalog: &'a Snapshot,
    view: &'a Collection,
    analysis: &'a Analysis,
    frozen_before_us: Option<i64>,
}

impl Target<'_> {
    /// Selects the affected rows that are not frozen. `None` if no row is affected.
    fn condition(&self, restriction: &Restriction) -> Result<Option<Condition>> {
        let frozen = self.analysis.frozen(self.view, self.frozen_before_us);
        let terms = restriction.condition(self.view)?;
        Ok(terms.map(|(mut terms, parameters)| {
            terms.push(sql!("NOT ({})", frozen));
            let sql = Sql::join(" AND ", terms);
            Condition { sql, parameters }
        }))
    }

    /// Computes the affected rows again, and returns the keys that have failed. It tries the plain query first, unless a
    /// failure is likely. The plain query can also skip a failing row, whose letter would then be lost.
    async fn update(
        &self,
        session: &mut Session,
        mut restriction: Restriction,
        letters: &mut Letters,
        may_fail: bool,
    ) -> Result<Failures> {
        let joins_groups = self.analysis.query.joins_groups();
        let may_fail = letters.cover(&mut restriction, self.frozen_before_us)?
            || may_fail
            || restriction.has_failing_rows
            || joins_groups && letters.has_partial_keys();
        if !may_fail {
            let Some(condition) = self.condition(&restriction)? else {
                return Ok(Failures::default());
            };
            if recompute(session, self.catalog, self.view, &condition).await? {
                return Ok(Failures::default());
            }
        }
        if joins_groups {
            restriction = Restriction::all();
            letters.cover(&mut restriction, self.frozen_before_us)?;
        }
        let Some(condition) = self.condition(&restriction)? else {
            return Ok(Failures::default());
        };
        let isolator = Isolator::new(self.catalog, self.view, self.analysis, &condition)?;
        isolator.run(session).await
    }
}

/// Whether the rows that a statement reads or writes may have caused its failure.
fn is_caused_by_rows(failure: &Failure) -> bool {
    let is_of_server = matches!(&failure.code().code()[..2], "53" | "58" | "XX");
    is_caught(failure) && !is_transient(failure) && !is_of_server
}

/// Runs `work` under a savepoint. If rows cause it to fail, undoes its writes and returns the failure.
async fn attempt(
    session: &mut Session,
    work: impl AsyncFnOnce(&mut Session) -> Result<()>,
) -> Result<Option<Failure>> {
    session.savepoint(SAVEPOINT)?;
    let failure = match work(session).await {
        Ok(()) => None,
        Err(failure) if is_caused_by_rows(&failure) => {
            session.roll_back_to(SAVEPOINT).await?;
            Some(failure)
        }
        Err(failure) => return Err(failure),
    };
    session.release_savepoint(SAVEPOINT)?;
    Ok(failure)
}

/// Replaces the view's rows that satisfy a condition by those of its query. Returns false, and changes nothing, if that
/// fails for some rows.
async fn recompute(
    session: &mut Session,
    catalog: &Snapshot,
    view: &Collection,
    condition: &Condition,
) -> Result<bool> {
    let (catalog, query) = materialized::with_query(catalog, view)?;
    let (catalog, name) = (Arc::new(catalog), Sql::relation(&view.name));
    let delete = sql!("DELETE FROM {} WHERE {}", name, condition.sql);
    let insert = sql!(
        "INSERT INTO {} SELECT * FROM {} WHERE {}",
        name,
        query,
        condition.sql
    );
    let replace = async |session: &mut Session| {
        write_view(session, &catalog, view, &delete, &condition.parameters).await?;
        write_view(session, &catalog, view, &insert, &condition.parameters).await
    };
    match attempt(session, replace).await? {
        Some(failure) if write::is_too_large(&failure) => Err(failure),
        failure => Ok(failure.is_none()),
    }
}

/// Runs a statement that writes the view, as its owner.
async fn write_view(
    session: &mut Session,
    catalog: &Arc<Snapshot>,
    view: &Collection,
    statement: &Sql,
    parameters: &[Value],
) -> Result<()> {
    let run_as = RunAs::owner_of(view);
    let (tree, deadline) = (statement.tree()?, session.deadline());
    let write = async |mut context: StatementContext| {
        let Plan::Write(plan) =
            run_as.plan_over(catalog.clone(), &mut context, &tree, parameters.to_vec())?
        else {
            return Err(Failure::internal("a write became a read"));
        };
        let transaction = &context.require_command()?.transaction;
        transaction.check_filled(&context.schema_versions)?;
        // The runner repeats the whole batch.
        let again = async || Err(nodedb_transaction::transaction::changed_meanwhile());
        write::write(&context, *plan, &again).await
    };
    let written = session.run_restricted(run_as.role(), &deadline, write);
    Box::pin(written).await.map(drop)
}
