//! Passes committed changes to the live queries that they may concern. [`nodedb_bridge::live`] describes the exchange.
//!
//! One task follows the window of the bus, in steps of whole commits. It never reads the WAL: if the window has moved
//! past it, all queries are marked as stale and run again.
//!
//! The task applies the waiting commands before each step. A commit whose timestamp was taken after a watch was
//! registered therefore finds that watch in the index.

mod index;
mod intervals;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nodedb_bridge::event::{EventOp, WriteEvent};
use nodedb_bridge::live::{Inbox, LiveRouter, QueryId, RowChange, Watch, WatchId};
use nodedb_types::limits::LIVE_QUERIES_MAX;
use nodedb_types::{CollectionId, CommitTs, Failure, Result, SqlState};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::bus::Bus;
use crate::shared::Shared;
use index::Index;

/// Events and deliveries after which a step ends at the next commit, so that the plane's other tasks run.
const STEP_WORK: usize = 1024;
/// The maximum number of events and deliveries of a step, enforced even within a commit. Beyond it, all live queries on the
/// tables that the commit changed are marked as stale.
const STEP_WORK_MAX: usize = 100_000;

pub enum Command {
    Watch(WatchId, Watch, OwnedSemaphorePermit),
    Unwatch(WatchId),
}

/// The control plane's handle to the task that routes changes to live queries. Clones share the task.
#[derive(Clone)]
pub struct Router {
    commands: mpsc::Sender<Command>,
    /// A watch has a permit until the task has removed it, so the queue holds at most two commands for each permit.
    permits: Arc<Semaphore>,
    next: Arc<AtomicU64>,
}

impl Router {
    pub(crate) fn new() -> (Router, mpsc::Receiver<Command>) {
        let (commands, queue) = mpsc::channel(2 * LIVE_QUERIES_MAX);
        let router = Router {
            commands,
            permits: Arc::new(Semaphore::new(LIVE_QUERIES_MAX)),
            next: Arc::default(),
        };
        (router, queue)
    }
}

impl LiveRouter for Router {
    fn watch(&self, watch: Watch) -> Result<WatchId> {
        let permit = self.permits.clone().try_acquire_owned().map_err(|_| {
            Failure::new(SqlState::TooManyConnections, "too many live queries")
                .with_detail(format!("At most {LIVE_QUERIES_MAX} are allowed at a time."))
        })?;
        let id = WatchId(self.next.fetch_add(1, Ordering::Relaxed));
        let sent = self.commands.try_send(Command::Watch(id, watch, permit));
        sent.map_err(|_| Failure::new(SqlState::AdminShutdown, "the server is shutting down"))?;
        Ok(id)
    }

    fn unwatch(&self, id: WatchId) {
        // It fails only when the plane has stopped.
        let _ = self.commands.try_send(Command::Unwatch(id));
    }
}

#[derive(Default)]
struct Watches {
    /// Their clauses are in the indexes.
    all: BTreeMap<u64, (Watch, OwnedSemaphorePermit)>,
    tables: BTreeMap<CollectionId, Index>,
}

/// What one step has for an inbox.
type Delivery = (Arc<Inbox>, Vec<(QueryId, Option<RowChange>)>);

/// The deliveries of one step, by the address of the inbox.
#[derive(Default)]
struct Deliveries(BTreeMap<usize, Delivery>);

impl Deliveries {
    fn add(&mut self, watch: &Watch, change: Option<RowChange>) {
        let entry = self.0.entry(Arc::as_ptr(&watch.inbox).addr());
        let (_, changes) = entry.or_insert_with(|| (watch.inbox.clone(), Vec::new()));
        changes.push((watch.query, change));
    }

    fn send(self) {
        for (inbox, changes) in self.0.into_values() {
            inbox.put(changes);
        }
    }
}

impl Watches {
    fn apply(&mut self, command: Command) {
        match command {
            Command::Watch(WatchId(id), mut watch, permit) => {
                let index = self.tables.entry(watch.collection).or_default();
                index.insert(id, std::mem::take(&mut watch.clauses));
                self.all.insert(id, (watch, permit));
            }
            Command::Unwatch(WatchId(id)) => {
                if let Some((watch, _permit)) = self.all.remove(&id)
                    && let Some(index) = self.tables.get_mut(&watch.collection)
                {
                    index.remove(id);
                    if index.is_empty() {
                        self.tables.remove(&watch.collection);
                    }
                }
            }
        }
    }

    /// Routes some commits from `first` on, and returns where to go on.
    fn step(&self, bus: &Bus, first: CommitTs) -> CommitTs {
        let window = bus.window();
        let mut deliveries = Deliveries::default();
        if first < window.start() {
            for (watch, _) in self.all.values() {
                deliveries.add(watch, None);
            }
            deliveries.send();
            return window.start();
        }
        let mut next = first.max(bus.final_before());
        let (mut work, mut last, mut stale) = (0, first, BTreeSet::new());
        for batch in window.since(first) {
            if work >= STEP_WORK && batch.commit_ts > last {
                next = batch.commit_ts;
                break;
            }
            last = batch.commit_ts;
            for event in &batch.events {
                let Some(index) = self.tables.get(&event.collection) else {
                    continue;
                };
                if work < STEP_WORK_MAX {
                    work += 1 + self.pass_on(index, event, &mut deliveries);
                } else if stale.insert(event.collection) {
                    for id in index.all() {
                        deliveries.add(&self.all[&id].0, None);
                    }
                }
            }
        }
        deliveries.send();
        next
    }

    /// Returns the number of watches that the event may concern.
    fn pass_on(&self, index: &Index, event: &WriteEvent, deliveries: &mut Deliveries) -> usize {
        let after = event.after.as_deref();
        let now = after.map_or_else(Vec::new, |row| index.concerned(row));
        let mut left = match (&event.before, event.op) {
            // An insert may replace an expired row, but queries of such tables do not take rows.
            (None, EventOp::Insert) => Vec::new(),
            (None, _) => index.all().collect(),
            (Some(row), _) => index.concerned(row),
        };
        left.retain(|id| now.binary_search(id).is_err());
        for (ids, row) in [(&now, &event.after), (&left, &None)] {
            for id in ids {
                let (watch, _) = &self.all[id];
                let change = watch.takes_rows.then(|| RowChange {
                    key: event.key.clone(),
                    commit_ts: event.commit_ts,
                    row: row.clone(),
                });
                deliveries.add(watch, change);
            }
        }
        now.len() + left.len()
    }
}

/// Runs the task that routes committed changes to live queries, until the control plane has dropped all its handles.
pub(crate) async fn route(shared: Rc<Shared>, mut commands: mpsc::Receiver<Command>) {
    let mut watches = Watches::default();
    let mut next = shared.bus.borrow().window().start();
    loop {
        let news = shared.news.notified();
        // Later commands are not needed for the commits that are in the window now.
        for _ in 0..commands.len() {
            if let Ok(command) = commands.try_recv() {
                watches.apply(command);
            }
        }
        shared.live.set(!watches.all.is_empty());
        let is_behind = {
            let bus = shared.bus.borrow();
            next = if watches.all.is_empty() {
                bus.final_before().max(bus.window().start())
            } else {
                watches.step(&bus, next)
            };
            next < bus.final_before()
        };
        if is_behind {
            tokio::task::yield_now().await;
            continue;
        }
        tokio::select! {
            () = news => {}
            command = commands.recv() => match command {
                Some(command) => watches.apply(command),
                None => return,
            },
        }
    }
}
