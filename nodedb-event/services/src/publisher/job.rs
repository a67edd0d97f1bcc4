//! The background job `slots`. Each pass does what no client of a slot waits for:
//!
//! 1. It removes the slots that have ended with their sessions.
//! 2. It saves what clients have confirmed.
//! 3. It moves a slot over log that has no change of its database, so that other databases cannot make it lost.
//! 4. It finds the slots that are lost, and stores that (L3).
//! 5. It ends the events of a database without slots, and deletes the schema changes that all slots have passed.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::port::{EventPosition, FeedRequest};
use nodedb_control::session::Session;
use nodedb_ddl::stop;
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::consumer::Position;
use nodedb_transaction::catalog::slot::{Slot, State};
use nodedb_transaction::catalog::system::{REPLICATION_HISTORY, integer};
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::slots::{self, JOB, SlotGuard};
use nodedb_transaction::node::{Worker, consumers};
use nodedb_transaction::persist::{parts, store};
use nodedb_types::limits::{CONSUMER_SAVE_BYTES, REPLICATION_HISTORY_MAX, STREAM_RETENTION_BYTES};
use nodedb_types::{
    CollectionId, CommitTs, DatabaseId, Result, RoleId, SqlState, Value, threshold,
};

use super::slot::author;
use super::timeline::{Timeline, horizon};
use crate::consumer::feeds::ask;

/// How long a confirmed position may stay unsaved, in nanoseconds. After a crash, a client may get that much again.
const SAVE_NS: u64 = 5_000_000_000;
/// A slot that needs too many schema changes is lost once it has not moved for so many seconds. So one transaction with many
/// of them does not end a slot whose client follows.
const PATIENCE_S: usize = 600;

#[derive(Default)]
pub struct SlotUpkeep {
    marks: BTreeMap<CollectionId, Marks>,
    /// Whether `sys.replication_history` was empty at the last look.
    has_no_history: bool,
}

/// What the job has last done for a slot.
#[derive(Default)]
struct Marks {
    saved: Position,
    saved_ns: u64,
    /// The bytes that were logged when it looked for changes, and when it looked for the slot's log.
    searched_at: u64,
    probed_at: u64,
    /// Its position at the last pass, and when that was new.
    last_seen: CommitTs,
    moved_ns: u64,
    /// The slot cannot pass this commit without its client.
    change: CommitTs,
}

impl BackgroundJob for SlotUpkeep {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let node = &context.worker.node;
            // It comes first, so that the same pass stores the slots that it gives up.
            let mut outcome = Ok(());
            if !self.has_no_history || !self.marks.is_empty() {
                let is_empty = prune(&context.worker, &self.marks).await;
                self.has_no_history = matches!(is_empty, Ok(true)) && self.marks.is_empty();
                outcome = is_empty.map(drop);
            }
            let mut marks = std::mem::take(&mut self.marks);
            for catalog in node.catalogs.all() {
                let (worker, now) = (context.worker.with_catalog(catalog.clone()), catalog.load());
                // The slots of a closed database keep their history.
                let is_open = node.runs_jobs_of(catalog.database);
                for slot in now.all_slots() {
                    let mut own = marks.remove(&slot.id).unwrap_or_default();
                    if is_open {
                        outcome = outcome.and(tend(&worker, slot, &mut own).await);
                    }
                    self.marks.insert(slot.id, own);
                }
                if is_open {
                    outcome = outcome.and(end_events(&worker).await);
                }
            }
            outcome
        })
    }
}

fn session(worker: &Rc<Worker>) -> Result<Session> {
    Session::of_job(worker, Origin::default(), RoleId::OWNER)
}

async fn tend(worker: &Rc<Worker>, slot: &Arc<Slot>, marks: &mut Marks) -> Result<()> {
    let node = &worker.node;
    if slot.needs_session()
        && let Ok(_claim) = SlotGuard::new(&node.sessions, &slot.name, JOB)
    {
        // Its creation may have ended just before the claim.
        if worker.catalog.load().slot(&slot.name) == Some(slot) {
            let session = session(worker)?;
            let by = author(&session, worker.clone(), &session.deadline());
            nodedb_ddl::slot::drop(&by, slot).await?;
        }
        return Ok(());
    }
    let status = node.sessions.consumers.of(slot.id);
    status.update(|progress| match slot.state {
        State::Lost => progress.state = consumers::State::Stopped,
        // A consumer that waits has no lag.
        _ if progress.state == consumers::State::Waiting => {
            progress.state = consumers::State::Running
        }
        _ => {}
    });
    let progress = status.progress();
    match slot.state {
        State::Ready if progress.state == consumers::State::Stopped => {
            tracing::warn!(slot = &*slot.name, "a replication slot is lost");
            return nodedb_ddl::slot::set_state(worker, slot, State::Lost).await;
        }
        State::Ready => {}
        State::Creating | State::Lost => return Ok(()),
    }
    let now_ns = worker.runtime.now_ns();
    if progress.position != marks.saved
        && (marks.saved_ns == 0 || now_ns >= marks.saved_ns + SAVE_NS)
    {
        nodedb_ddl::slot::save(worker, slot.id, &progress.position).await?;
        (marks.saved, marks.saved_ns) = (progress.position.clone(), now_ns);
    }
    match look_at_log(worker, slot, progress.position.commit_ts, marks).await {
        // A reader may have passed that position meanwhile.
        Err(failure) if failure.code() == SqlState::ObjectNotInPrerequisiteState => {
            status.update(|now| {
                if now.position.commit_ts == progress.position.commit_ts {
                    now.state = consumers::State::Stopped;
                }
            });
            Ok(())
        }
        looked => looked,
    }
}

/// Moves a slot to the next change of its database. Fails with 55000 if the log at its position `from` is gone.
async fn look_at_log(
    worker: &Rc<Worker>,
    slot: &Slot,
    from: CommitTs,
    marks: &mut Marks,
) -> Result<()> {
    let sessions = &worker.node.sessions;
    let logged = sessions.consumers.logged_bytes();
    let is_idle = std::mem::replace(&mut marks.last_seen, from) == from;
    if !is_idle {
        marks.moved_ns = worker.runtime.now_ns();
    }
    if is_idle && from > marks.change && logged >= marks.searched_at + CONSUMER_SAVE_BYTES {
        marks.searched_at = logged;
        let (to, is_change) = next_change(worker, from).await?;
        if is_change {
            marks.change = to;
        }
        sessions.slots.with_limit(&slot.name, |limit| {
            let to = Position::at(to.min(limit));
            sessions
                .consumers
                .of(slot.id)
                .update(|progress| progress.position.raise_slot(&to));
        });
    } else if is_idle && logged >= marks.probed_at + STREAM_RETENTION_BYTES {
        marks.probed_at = logged;
        let request = FeedRequest::Page {
            collections: Arc::default(),
            from: EventPosition::at(from),
            until: CommitTs(from.0 + 1),
        };
        ask(worker, request).await?;
    }
    Ok(())
}

/// Returns the first commit from `from` on that changes rows of the database, and true. If there is none, it returns where
/// the search has ended, and false.
async fn next_change(worker: &Rc<Worker>, mut from: CommitTs) -> Result<(CommitTs, bool)> {
    let end = horizon(&worker.node).await;
    let mut timeline = Timeline::load(worker, from, session(worker)?.account()).await?;
    while from < end {
        let span = timeline.advance(from);
        if !span.truncated.is_empty() {
            return Ok((from, true));
        }
        let mut collections = Vec::from_iter(span.sources.iter().map(|own| own.version.table.id));
        collections.sort_unstable();
        let (collections, until) = (Arc::<[_]>::from(collections), span.until.min(end));
        let mut next = EventPosition::at(from);
        while next.commit_ts < until && !collections.is_empty() {
            let request = FeedRequest::Page {
                collections: collections.clone(),
                from: next,
                until,
            };
            let page = ask(worker, request).await?;
            let mut events = page.batches.iter().flat_map(|batch| &batch.events);
            if let Some(event) =
                events.find(|own| collections.binary_search(&own.collection).is_ok())
            {
                return Ok((event.commit_ts, true));
            }
            next = page.next;
        }
        from = until;
    }
    Ok((from, false))
}

/// Ends the events that only slots have needed, if the worker's database has none any more.
async fn end_events(worker: &Rc<Worker>) -> Result<()> {
    let (slots, database) = (&worker.node.sessions.slots, worker.database());
    if worker.catalog.load().has_live_slots() {
        slots.emitting().insert(database);
        return Ok(());
    }
    if !slots.emitting().remove(&database) {
        return Ok(());
    }
    let reset = async {
        let (session, (_stopper, mut stop)) = (session(worker)?, stop::pair());
        let context = session.statement_context([].into(), &session.deadline());
        nodedb_ddl::slot::reset_events(&context, &mut stop).await
    };
    reset.await.or_else(|failure| {
        slots.emitting().insert(database);
        // The next pass tries again.
        if failure.code() == SqlState::LockNotAvailable {
            Ok(())
        } else {
            Err(failure)
        }
    })
}

/// Deletes the records that no slot needs, and gives up the slots that need too many. Returns whether none was found.
async fn prune(worker: &Worker, marks: &BTreeMap<CollectionId, Marks>) -> Result<bool> {
    let node = &worker.node;
    // Before the catalogs are read: a slot that is not in them begins later.
    let now = node.clock.now();
    let rows = store::read_with_commits(worker, REPLICATION_HISTORY, None, 2).await?;
    let mut by_database = BTreeMap::<DatabaseId, Vec<(CommitTs, &Value)>>::new();
    for row in &rows {
        let (database, commit_ts) = (integer(&row[1])? as u32, integer(&row[2])?.cast_unsigned());
        by_database
            .entry(DatabaseId(database))
            .or_default()
            .push((CommitTs(commit_ts), &row[0]));
    }
    for (database, records) in by_database {
        let mut kept_from = now;
        if let Some(catalog) = node.catalogs.get(database).map(|own| own.load()) {
            let status = |slot: &Slot| node.sessions.consumers.of(slot.id);
            let saved = catalog
                .live_slots()
                .map(|slot| status(slot).progress().saved);
            kept_from = saved.fold(now, CommitTs::min);
            for own in slots::list(node, &catalog)
                .into_iter()
                .filter(|own| own.slot.state == State::Ready)
            {
                // Tests can lose a slot that has no reader with few schema changes.
                let (most, patience_s) = match own.process {
                    Some(_) => (REPLICATION_HISTORY_MAX, PATIENCE_S),
                    None => (
                        threshold(REPLICATION_HISTORY_MAX, 1024),
                        threshold(PATIENCE_S, 1),
                    ),
                };
                let due_ns = |own: &Marks| own.moved_ns + patience_s as u64 * 1_000_000_000;
                if (marks.get(&own.slot.id)).is_none_or(|own| worker.runtime.now_ns() < due_ns(own))
                {
                    continue;
                }
                status(&own.slot).update(|progress| {
                    let needed = records
                        .iter()
                        .filter(|own| own.0 >= progress.position.commit_ts);
                    if needed.count() > most {
                        progress.state = consumers::State::Stopped;
                    }
                });
            }
        }
        let passed = Vec::from_iter(records.iter().filter(|own| own.0 < kept_from));
        for passed in passed.chunks(parts::ROWS_AT_A_TIME) {
            let deletes = passed.iter().map(|own| store::row_delete(own.1));
            store::write(worker, REPLICATION_HISTORY, deletes.collect::<Result<_>>()?).await?;
        }
    }
    Ok(rows.is_empty())
}
