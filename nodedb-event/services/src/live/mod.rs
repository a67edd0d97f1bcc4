//! `LIVE SELECT`: the live queries of one session.
//!
//! A listener adds queries, and then works in rounds: [`LiveQueries::wait`] collects the queries that have something to
//! do, and [`LiveQueries::next`] returns their updates one by one. While the listener sends an update, nothing is computed
//! and further changes are merged in the inbox. So a slow client gets the latest state, not a backlog.
//!
//! | file | holds |
//! |---|---|
//! | `query` | one query: binding, runs, and the test of changed rows |
//! | `result` | the client's result, and the difference to a new one |
//! | `watch` | the registration with the cores and the event plane |

mod query;
pub mod result;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::live::{Changes, Inbox, QueryId};
use nodedb_bridge::runtime::until;
use nodedb_control::session::{Session, authority};
use nodedb_control::session::{budget, end_user};
use nodedb_query::plans::Prepared;
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_transaction::catalog::stream_history::ANY_STREAM;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::shutdown::{self, Stage};
use nodedb_types::limits::{LIVE_INBOX_BYTES_MAX, STATEMENT_RETRIES_MAX};
use nodedb_types::{Failure, Result, SqlState, Value};

use query::LiveQuery;

pub use query::Update;
pub use result::{Event, EventKind};

/// Queries that are served before the worker's other tasks run.
const QUERIES_PER_TURN: usize = 32;

pub struct LiveQueries<'a> {
    session: &'a mut Session,
    inbox: Arc<Inbox>,
    queries: BTreeMap<QueryId, LiveQuery>,
    last_id: u64,
    /// The queries of this round that have not been served.
    round: BTreeMap<QueryId, Changes>,
    /// When queries must run again, by the monotone clock.
    due: BTreeSet<(u64, QueryId)>,
    /// The catalog at the beginning of the round.
    catalog_version: u64,
}

impl<'a> LiveQueries<'a> {
    /// Creates an empty set of live queries for a session. Fails with 25001 in a transaction.
    pub fn new(session: &'a mut Session) -> Result<LiveQueries<'a>> {
        if session.is_in_transaction() {
            let message = "LIVE SELECT cannot run inside a transaction block";
            return Err(Failure::new(SqlState::ActiveTransaction, message));
        }
        let node = &session.worker().node;
        let account = MemoryAccount::of(
            node.live.memory.share_of(session.claimant()),
            LIVE_INBOX_BYTES_MAX,
        );
        Ok(LiveQueries {
            inbox: Inbox::new(account),
            queries: BTreeMap::new(),
            last_id: 0,
            round: BTreeMap::new(),
            due: BTreeSet::new(),
            catalog_version: session.worker().catalog.version(),
            session,
        })
    }

    pub fn session(&self) -> &Session {
        self.session
    }

    /// Starts a live query from a `LIVE SELECT` or a plain query. Returns the query's id and its initial result. That
    /// result is an update with one `enter` (row added) event per row, in result order.
    pub fn add(
        &mut self,
        prepared: Rc<Prepared>,
        parameters: Arc<[Value]>,
    ) -> LocalBoxFuture<'_, Result<(QueryId, Update)>> {
        Box::pin(async move {
            let session = &mut *self.session;
            end_user::check_beyond_routines(session)?;
            session.principal().check(&session.worker().node)?;
            let _slot = budget::wait_for(session, budget::take_slot).await?;
            let prepared = match &prepared.parsed.statement {
                Statement::Live(query) => {
                    let text = without_keyword(&prepared.parsed.text);
                    let parsed = Parsed {
                        offset: prepared.parsed.offset,
                        memory: prepared.parsed.memory.clone(),
                        ..Parsed::new(&text, Statement::Sql(query.clone()))
                    };
                    session.prepare_part(&Arc::new(parsed), &prepared).await?
                }
                _ => prepared,
            };
            self.last_id += 1;
            let id = QueryId(self.last_id);
            let mut query =
                LiveQuery::new(session, prepared, parameters, (id, &self.inbox)).await?;
            let mut retries = 0;
            let update = loop {
                query.follow_catalog(session).await?;
                match query.run(session).await {
                    Err(failure)
                        if is_of_schema_change(&failure) && retries < STATEMENT_RETRIES_MAX =>
                    {
                        retries += 1;
                        session
                            .worker()
                            .runtime
                            .sleep_until(query.pause_until_ns)
                            .await;
                    }
                    Err(failure) => return Err(budget::refusal(session, failure).await),
                    Ok(update) => break update,
                }
            };
            self.keep(id, query);
            Ok((id, update))
        })
    }

    pub fn remove(&mut self, id: QueryId) {
        self.take(id);
    }

    fn keep(&mut self, id: QueryId, query: LiveQuery) {
        self.due.extend(query.due_ns().map(|ns| (ns, id)));
        self.queries.insert(id, query);
    }

    fn take(&mut self, id: QueryId) -> Option<LiveQuery> {
        let query = self.queries.remove(&id)?;
        if let Some(ns) = query.due_ns() {
            self.due.remove(&(ns, id));
        }
        Some(query)
    }

    /// Waits until a live query may have changed. Then call [`LiveQueries::next`] to fetch the updates. It is safe to
    /// drop the future.
    ///
    /// Fails if the session was cancelled or terminated, or if its role may no longer connect. This ends all live
    /// queries.
    pub async fn wait(&mut self) -> Result<()> {
        let worker = self.session.worker().clone();
        let (node, runtime) = (&worker.node, &worker.runtime);
        runtime.yield_now().await;
        let deadline = Deadline {
            cancel: self.session.cancel().clone(),
            deadline_ns: None,
            runtime: runtime.clone(),
            pool: None,
            trace: None,
            examined: None,
        };
        let changed = worker.catalog.changed();
        if self.round.is_empty() && worker.catalog.version() == self.catalog_version {
            let news = async {
                tokio::select! {
                    biased;
                    () = self.inbox.filled() => {}
                    () = changed => {}
                    () = node.shutdown.reached(Stage::Stopping) => {}
                }
            };
            let due_ns = self.due.first().map(|(ns, _)| *ns);
            let due_ns = due_ns
                .into_iter()
                .chain(self.session.principal().expires_ns(node))
                .min();
            deadline.guard(until(&**runtime, due_ns, news)).await?;
        }
        deadline.check()?;
        if node.shutdown.has_begun() {
            return Err(shutdown::terminated());
        }
        self.session.principal().check(node)?;
        self.begin_round()
    }

    fn begin_round(&mut self) -> Result<()> {
        let worker = self.session.worker();
        if self.round.is_empty() {
            self.round = self.inbox.take();
        }
        let mut add = |id: QueryId| {
            let entry = self.round.entry(id);
            entry.or_insert_with(|| Changes::Rows(BTreeMap::new()));
        };
        let now = (worker.runtime.now_ns(), QueryId(u64::MAX));
        self.due.range(..=now).for_each(|(_, id)| add(*id));
        if worker.catalog.version() != self.catalog_version {
            let catalog = worker.catalog.load();
            self.catalog_version = catalog.version();
            self.queries.keys().copied().for_each(add);
            let role = catalog.role_by_id(self.session.login_role());
            authority::may_connect(&catalog, &*role.ok_or_else(shutdown::terminated)?)?;
            self.session.check_role()?;
        }
        Ok(())
    }

    /// Returns the next pending update, with the id of its live query. After `None`, call [`LiveQueries::wait`] again.
    /// An error ends only that one query.
    pub async fn next(&mut self) -> Option<(QueryId, Result<Update>)> {
        // The next step would clear a cancel request, so the round ends here and `wait` reports it.
        while !self.session.cancel().is_raised() {
            let (id, changes) = self.round.pop_first()?;
            if self.round.len() % QUERIES_PER_TURN == QUERIES_PER_TURN - 1 {
                self.session.worker().runtime.yield_now().await;
            }
            let Some(mut query) = self.take(id) else {
                continue;
            };
            match serve(self.session, &mut query, changes).await {
                Err(failure) => {
                    return Some((id, Err(budget::refusal(self.session, failure).await)));
                }
                Ok(update) => {
                    self.keep(id, query);
                    if let Some(update) = update.filter(|update| !update.events.is_empty()) {
                        return Some((id, Ok(update)));
                    }
                }
            }
        }
        None
    }
}

fn serve<'a>(
    session: &'a mut Session,
    query: &'a mut LiveQuery,
    changes: Changes,
) -> LocalBoxFuture<'a, Result<Option<Update>>> {
    Box::pin(async move {
        let _slot = budget::wait_for(session, budget::take_slot).await?;
        let node = &session.worker().node;
        node.stream_commits
            .published(ANY_STREAM, node.clock.now())
            .await;
        query.follow_catalog(session).await?;
        match changes {
            Changes::Stale => query.is_stale = true,
            Changes::Rows(rows) => {
                let rows = rows.into_values().map(|(change, _)| change);
                if let Some(update) = query.apply(session, rows.collect()).await? {
                    return Ok(Some(update));
                }
            }
        }
        let now_ns = session.worker().runtime.now_ns();
        if query.due_ns().is_none_or(|due_ns| due_ns > now_ns) {
            return Ok(None);
        }
        query.is_stale = true;
        match query.run(session).await {
            Err(failure) if is_of_schema_change(&failure) => Ok(None),
            update => update.map(Some),
        }
    })
}

/// Whether a run has met a schema change that is under way. It is repeated after its pause.
fn is_of_schema_change(failure: &Failure) -> bool {
    failure.code() == SqlState::SerializationFailure
}

/// The text of `LIVE SELECT` as the key of its query in the plan cache. Positions in it stay the same.
fn without_keyword(text: &str) -> String {
    let keyword = "LIVE".len();
    " ".repeat(keyword) + text.get(keyword..).unwrap_or_default()
}
