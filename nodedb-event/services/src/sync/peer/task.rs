//! The job that keeps a task running for each enabled peer, and that task.
//!
//! A task pulls and merges, one after the other. It stores nothing but the merged rows. So after a restart, or a change of
//! the peer or of one of its tables, it begins by comparing digests.
//!
//! A table that cannot store a row is skipped while the others go on. From time to time the task goes back to the position
//! before that row, and merges all tables again.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::{LocalBoxFuture, select};
use nodedb_bridge::outbound::undelivered;
use nodedb_bridge::runtime::until;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_sync::peer::{BUCKETS_MAX, Digests, Offered, REQUEST_BYTES_MAX, Reply, Request};
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::peer::Peer;
use nodedb_transaction::node::sync::PeerStatus;
use nodedb_transaction::node::{Node, Worker};
use nodedb_transaction::persist::sync::now_us;
use nodedb_transaction::shutdown::Stage;
use nodedb_types::{Collection, CollectionId, Result};

use super::link::Link;
use super::merge::{Received, Skipped, merge};
use super::table::{Compared, Line, fields_of, wanted};
use super::{NS_PER_MS, malformed, node_session};
use crate::sync::subscription::{PAUSE_NS, PULL_WAIT_MS, SECOND_NS, shown};

/// After this time without the reply to a pull that has little to read, the connection counts as lost.
const POLL_NS_MAX: u64 = 40 * SECOND_NS;
/// The timeout of a pull with digests. It doubles from the first to the second while such pulls exceed it.
const COMPARISON_NS_MAX: [u64; 2] = [300 * SECOND_NS, 7_200 * SECOND_NS];
/// How often the digests are compared anyway. Renaming the label of an enum changes rows without writing them.
const REFRESH_NS: u64 = 3_600 * SECOND_NS;
/// The pause before skipped tables are tried again is at least this many times as long as the last attempt.
const RETRY_COST_FACTOR: u64 = 4;
/// The most characters that are shown of what a peer says about a table.
const PROBLEM_CHARS_MAX: usize = 200;

/// The background job that starts the tasks of the peers.
pub struct Peers;

/// Marks a peer's task as running for as long as it lives, also when it panics.
struct Running(Arc<Node>, CollectionId);

impl Running {
    fn start(node: &Arc<Node>, id: CollectionId) -> Option<Running> {
        let was_running = std::mem::replace(
            &mut node.sync.peers().entry(id).or_default().task.is_running,
            true,
        );
        (!was_running).then(|| Running(node.clone(), id))
    }

    fn update(&self, change: impl FnOnce(&mut PeerStatus)) {
        change(self.0.sync.peers().entry(self.1).or_default());
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.update(|status| status.task.is_running = false);
    }
}

impl BackgroundJob for Peers {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (node, mut known) = (&context.worker.node, Vec::new());
            for published in node.open_catalogs() {
                let catalog = published.load();
                known.extend(catalog.all_peers().map(|own| own.id));
                for running in
                    (catalog.active_peers()).filter_map(|own| Running::start(node, own.id))
                {
                    let task = move |context| async move {
                        let stopping = pin!(running.0.shutdown.reached(Stage::Stopping));
                        select(stopping, Box::pin(run(&context, &running))).await;
                    };
                    context.with_catalog(published.clone()).spawn(task)?;
                }
            }
            (node.sync.peers()).retain(|id, status| status.task.is_running || known.contains(id));
            Ok(())
        })
    }
}

/// An enabled peer with its tables.
#[derive(PartialEq)]
struct Definition {
    peer: Arc<Peer>,
    tables: Vec<Arc<Collection>>,
}

impl Definition {
    fn load(worker: &Worker, id: CollectionId) -> Option<Definition> {
        let catalog = worker.node.catalogs.get(worker.database())?.load();
        let peer = catalog.active_peers().find(|own| own.id == id)?.clone();
        let tables = peer.shared_tables(&catalog);
        Some(Definition { peer, tables })
    }

    fn is_current(&self, worker: &Worker) -> bool {
        Definition::load(worker, self.peer.id).as_ref() == Some(self)
    }

    /// Runs `work` until it ends, or this is no longer the definition.
    async fn guard<T>(&self, worker: &Worker, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            let changed = worker.catalog.changed();
            if !self.is_current(worker) {
                return None;
            }
            tokio::select! {
                biased;
                () = changed => {}
                done = &mut work => return Some(done),
            }
        }
    }
}

async fn run(context: &JobContext, running: &Running) {
    let (worker, runtime) = (&context.worker, &context.worker.runtime);
    while !context.must_stop()
        && let Some(definition) = Definition::load(worker, running.1)
    {
        let mut puller = Puller {
            worker,
            definition: &definition,
            running,
            link: None,
            offered: Vec::new(),
            position: None,
            waits: false,
            compared_ns: 0,
            comparison_ns_max: COMPARISON_NS_MAX[0],
            wasted_ns: 0,
            skipped: Skipped::new(),
            retry: None,
        };
        let mut pause_ns = PAUSE_NS[0];
        while !context.must_stop() && definition.is_current(worker) {
            let Err(failure) = Box::pin(puller.pull()).await else {
                pause_ns = PAUSE_NS[0];
                continue;
            };
            if !definition.is_current(worker) {
                break;
            }
            let text = shown(&failure);
            running.update(|status| {
                if status.task.last_error.is_none() {
                    // The message may quote a row.
                    let (peer, sqlstate) = (&definition.peer.name, failure.sqlstate());
                    tracing::warn!(%peer, sqlstate, "a pull from a peer has failed and is retried");
                }
                status.task.last_error = Some(text);
            });
            puller.waits = false;
            let end_ns = runtime.now_ns() + pause_ns.max(std::mem::take(&mut puller.wasted_ns));
            definition.guard(worker, runtime.sleep_until(end_ns)).await;
            pause_ns = PAUSE_NS[1].min(2 * pause_ns);
        }
    }
}

/// The next attempt to merge the skipped tables.
struct Retry {
    /// The last position up to which all tables are merged. `None` if digests must be compared.
    position: Option<String>,
    due_ns: u64,
    pause_ns: u64,
}

struct Puller<'a> {
    worker: &'a Rc<Worker>,
    definition: &'a Definition,
    running: &'a Running,
    link: Option<Link>,
    /// What the last reply has said about each table. Empty if it is not known.
    offered: Vec<Offered>,
    position: Option<String>,
    /// Whether the last pull has succeeded, so that the next may wait for writes.
    waits: bool,
    /// When the digests were last computed, by the monotonic clock.
    compared_ns: u64,
    comparison_ns_max: u64,
    /// How long a comparison has taken whose rows could not be merged. The pause is at least as long.
    wasted_ns: u64,
    skipped: Skipped,
    /// It is set while any table is skipped.
    retry: Option<Retry>,
}

impl Puller<'_> {
    /// Makes one request, and merges its reply.
    async fn pull(&mut self) -> Result<()> {
        let (worker, definition, runtime) = (self.worker, self.definition, &self.worker.runtime);
        let began_ns = runtime.now_ns();
        let mut wait_ms = if self.waits { PULL_WAIT_MS } else { 0 };
        let mut is_due = true;
        if let Some(retry) = &self.retry {
            let left_ms = retry.due_ns.saturating_sub(began_ns).div_ceil(NS_PER_MS);
            (wait_ms, is_due) = (left_ms.min(wait_ms.into()) as u32, left_ms == 0);
            if is_due && self.position.is_some() {
                self.position.clone_from(&retry.position);
            }
        }
        self.position
            .take_if(|_| began_ns > self.compared_ns + REFRESH_NS);
        let is_first = self.offered.is_empty();
        let compares = self.position.is_none() && !is_first;
        let mut request = Request {
            database: None,
            position: self.position.clone(),
            wait_ms,
            tables: definition.tables.iter().map(|own| wanted(own)).collect(),
        };
        if compares {
            self.add_digests(&mut request).await?;
        }
        let Some(body) = self.send(request, compares).await? else {
            return Ok(());
        };
        let (position, lines) = self.read_head(&body)?;
        let mut resolved = Vec::new();
        let mut received = Received {
            tables: Vec::from_iter(
                self.compared()
                    .map(|(at, own)| (own, self.offered[at].rows)),
            ),
            lines,
        };
        let rows =
            (received.tables.iter()).fold(0_u64, |sum, (_, rows)| sum.saturating_add(*rows as u64));
        let tries_all = is_due || self.position.is_none();
        let mut skipped = if tries_all {
            Skipped::new()
        } else {
            self.skipped.clone()
        };
        // The time that a pull has waited for writes is no work.
        let worked_from_ns = if compares || wait_ms == 0 {
            began_ns
        } else {
            runtime.now_ns()
        };
        if position.is_some() && rows > 0 {
            Box::pin(super::erased::resolve(worker, &mut received, &mut resolved)).await?;
            let is_current = || definition.is_current(worker);
            let merged = merge(worker, &received, &mut skipped, &is_current).await;
            if merged.is_err() && compares {
                self.wasted_ns = runtime.now_ns() - began_ns;
            }
            let merged = merged?;
            self.running.update(|status| {
                status.rows_received += rows;
                status.rows_merged += merged;
            });
        }
        if position.is_some() {
            self.waits = true;
            if compares || self.position.is_none() {
                self.compared_ns = began_ns;
            }
            self.skipped = skipped;
            if tries_all {
                self.plan_retry(worked_from_ns);
            }
            self.show_synced();
        }
        self.position = position;
        if rows == 0 && !is_first && !compares || self.position.is_none() && compares {
            // A peer that answers at once without any rows must not keep the task busy.
            runtime.sleep_until(began_ns + PAUSE_NS[0]).await;
        }
        Ok(())
    }

    /// Schedules the next attempt for the skipped tables, after a pull from `self.position` has tried all tables. The pause
    /// grows with the duration of that pull, which began at `began_ns`.
    fn plan_retry(&mut self, began_ns: u64) {
        let earlier = self.retry.take();
        let Some(failure) = self.skipped.values().next() else {
            return;
        };
        if earlier.is_none() {
            // The message may quote a row.
            let (peer, sqlstate) = (&self.definition.peer.name, failure.sqlstate());
            tracing::warn!(%peer, sqlstate, "a table cannot store a row of a peer, and is retried");
        }
        let pause_ns = earlier.map_or(PAUSE_NS[0], |own| PAUSE_NS[1].min(2 * own.pause_ns));
        let now_ns = self.worker.runtime.now_ns();
        self.retry = Some(Retry {
            position: self.position.clone(),
            due_ns: now_ns + pause_ns.max(RETRY_COST_FACTOR * (now_ns - began_ns)),
            pause_ns,
        });
    }

    /// Iterates over the tables that the peer offers, each with its index.
    fn compared(&self) -> impl Iterator<Item = (usize, Arc<Compared>)> {
        let all = self.definition.tables.iter().zip(&self.offered).enumerate();
        all.filter(|(_, (_, offered))| offered.problem.is_none())
            .map(|(at, (table, offered))| {
                let own = fields_of(table);
                let fields = offered.compared.iter().map(|index| own[*index]).collect();
                (
                    at,
                    Compared::new(self.worker.database(), table.clone(), fields),
                )
            })
    }

    async fn add_digests(&self, request: &mut Request) -> Result<()> {
        let mut session = node_session(self.worker)?;
        let buckets_max = BUCKETS_MAX / request.tables.len().max(1);
        for (at, compared) in self.compared() {
            session.begin_block(Modes {
                isolation: Some(Isolation::RepeatableRead),
                is_read_only: Some(true),
                ..Modes::default()
            })?;
            let (mut digests, mut rows) = (Digests::new(buckets_max), 0);
            let mut add = |line: Line| {
                digests.add(line.key_hash, line.hash());
                rows += 1;
                Ok(())
            };
            let scanned = Box::pin(compared.scan(&session, &|_| true, &mut add)).await;
            session.roll_back_block().await;
            scanned?;
            digests.shrink(rows);
            request.tables[at]
                .compared
                .clone_from(&self.offered[at].compared);
            request.tables[at].digests = Some(digests);
        }
        Ok(())
    }

    /// Returns the reply, or `None` if the definition has changed before it came.
    async fn send(&mut self, request: Request, compares: bool) -> Result<Option<Vec<u8>>> {
        let (worker, runtime) = (self.worker, &*self.worker.runtime);
        let mut link = match self.link.take() {
            Some(link) => link,
            None => Link::new(worker, &self.definition.peer.target)?,
        };
        let timeout_ns = if compares {
            self.comparison_ns_max
        } else {
            POLL_NS_MAX
        };
        let pull = until(
            runtime,
            Some(runtime.now_ns() + timeout_ns),
            link.pull(worker, request),
        );
        let Some(reply) = self.definition.guard(worker, pull).await else {
            return Ok(None);
        };
        if reply.is_none() {
            // The reply may have been too large for the time.
            self.position = None;
            self.comparison_ns_max =
                COMPARISON_NS_MAX[1].min(self.comparison_ns_max << u8::from(compares));
        }
        let reply = reply.unwrap_or_else(|| Err(undelivered("the peer has not answered in time")));
        // No digests are computed until the peer has answered again.
        let (body, path) = reply.inspect_err(|_| self.offered.clear())?;
        self.running.update(|status| status.path = Some(path));
        self.link = Some(link);
        Ok(Some(body))
    }

    /// Checks the first line of a reply, and keeps what it says about the tables. Returns its position and the other lines.
    fn read_head<'b>(&mut self, body: &'b [u8]) -> Result<(Option<String>, &'b [u8])> {
        let end = body
            .iter()
            .take(REQUEST_BYTES_MAX)
            .position(|byte| *byte == b'\n');
        let (head, lines) = body.split_at(end.ok_or_else(malformed)? + 1);
        let reply: Reply = serde_json::from_slice(head).map_err(|_| malformed())?;
        let is_valid = |(table, offered): (&Arc<Collection>, &Offered)| {
            let (indexes, width) = (&offered.compared, fields_of(table).len());
            indexes.is_sorted_by(|a, b| a < b)
                && indexes.iter().all(|index| *index < width)
                && (offered.problem.is_none() || offered.rows == 0)
        };
        let tables = &self.definition.tables;
        if reply.tables.len() != tables.len() || !tables.iter().zip(&reply.tables).all(is_valid) {
            return Err(malformed());
        }
        self.offered = reply.tables;
        Ok((reply.position, lines))
    }

    fn show_synced(&self) {
        let problem = |(table, offered): (&Arc<Collection>, &Offered)| {
            if let Some(failure) = self.skipped.get(&table.id) {
                return Some(shown(failure));
            }
            let name = table.name.wanted();
            if let Some(why) = &offered.problem {
                let why = String::from_iter(why.chars().take(PROBLEM_CHARS_MAX));
                return Some(format!("table \"{name}\" is left out: {why}"));
            }
            let column = &table.columns[*fields_of(table).get(offered.differing?)?].name;
            Some(format!(
                "column \"{column}\" of table \"{name}\" is left out: the peer defines it differently"
            ))
        };
        let tables = self.definition.tables.iter().zip(&self.offered);
        let problems = Vec::from_iter(tables.filter_map(problem)).join("; ");
        self.running.update(|status| {
            status.task.synced_us = Some(now_us(self.worker) as i64);
            status.task.last_error = Some(problems).filter(|text| !text.is_empty());
        });
    }
}
