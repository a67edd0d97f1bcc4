//! The background job that creates, moves and drops the partitions of tables with `period`, `cold_after` or `retention`.
//!
//! Each owner has one task for moves and one for the other steps. So a long move delays only that owner's other moves (B2),
//! and no new partition waits for the store (O1).
//!
//! A step that fails is tried again after a pause that doubles, and does not delay other steps. Writers queue behind a
//! step that waits for a lock. So after such a wait has failed, the whole table pauses for twenty times as long. The wait
//! grows with that pause, because a partition must also be created among writers that overlap all the time.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use futures::lock::{Mutex, OwnedMutexGuard};
use nodedb_bridge::budget::log::Author;
use nodedb_control::session::Session;
use nodedb_control::session::maintenance::change_partitions;
use nodedb_ddl::table::partition::aging::{self, Step};
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::persist::changed::last_written_us;
use nodedb_types::{Collection, CollectionId, Failure, Result, RoleId, SqlState};

const SECOND_NS: u64 = 1_000_000_000;
/// The pause of a table is this many times its wait for a lock.
const PAUSE_PER_WAIT: u64 = 20;
/// The longest pause after a failed wait for a lock.
const TABLE_PAUSE_NS_MAX: u64 = 32 * SECOND_NS;
/// The longest pause of a step that is not a move.
const STEP_PAUSE_NS_MAX: u64 = 2 * TABLE_PAUSE_NS_MAX;
/// The longest pause of a move, which may have written many files before it failed.
const MOVE_PAUSE_NS_MAX: u64 = 1024 * SECOND_NS;
/// A partition is moved only if nobody has written it for so long, or for `cold_after` if that is shorter.
const QUIET_US: i64 = 3_600_000_000;

/// The background job for the partitions of one database.
#[derive(Default)]
pub struct PartitionAging {
    /// For each owner, the state of the other steps and that of the moves. A task holds the lock while it works.
    owners: BTreeMap<RoleId, [Arc<Mutex<Tables>>; 2]>,
}

type Tables = HashMap<CollectionId, Progress>;

/// What the job remembers of a table.
#[derive(Default)]
struct Progress {
    for_locks: Pause,
    steps: HashMap<Step, Pause>,
    /// When a partition was last moved. The table that has waited longest comes first.
    moved_ns: u64,
}

#[derive(Default)]
struct Pause {
    length_ns: u64,
    until_ns: u64,
}

impl Pause {
    fn double(&mut self, now_ns: u64, length_ns_max: u64) {
        self.length_ns = (2 * self.length_ns).clamp(SECOND_NS, length_ns_max);
        self.until_ns = now_ns + self.length_ns;
    }
}

impl BackgroundJob for PartitionAging {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let catalog = context.worker.catalog.load();
            let mut owned: BTreeMap<RoleId, Vec<_>> = BTreeMap::new();
            for table in catalog.all_collections().filter(|own| aging::is_aging(own)) {
                owned.entry(table.access.owner).or_default().push(table.id);
            }
            self.owners.retain(|owner, _| owned.contains_key(owner));
            for (owner, tables) in owned {
                let states = self.owners.entry(owner).or_default();
                for (state, are_moves) in states.iter().zip([false, true]) {
                    if let Some(known) = state.try_lock_owned() {
                        let tables = tables.clone();
                        context
                            .spawn(move |context| advance_all(context, known, tables, are_moves))?;
                    }
                }
            }
            Ok(())
        })
    }
}

/// Moves one partition of an owner's tables if `are_moves`, and otherwise creates and drops those that are due.
async fn advance_all(
    context: JobContext,
    mut known: OwnedMutexGuard<Tables>,
    mut tables: Vec<CollectionId>,
    are_moves: bool,
) {
    known.retain(|id, _| tables.contains(id));
    tables.sort_by_key(|id| known.get(id).map(|own| own.moved_ns));
    let (worker, sessions) = (&context.worker, &context.worker.node.sessions);
    let loads = (sessions.consumers.loads).holds(sessions, worker.runtime.now_ns());
    for id in &tables {
        let Some(table) = worker.catalog.load().collection_by_id(*id).cloned() else {
            continue;
        };
        if loads.contains(table.first_id()) {
            continue;
        }
        let progress = known.entry(*id).or_default();
        match progress.advance(&context, &table, are_moves).await {
            Ok(true) => return,
            Ok(false) => {}
            // A partition was dropped or moved meanwhile.
            Err(failure) if failure.retry() => {}
            Err(failure) => {
                let now_ns = worker.runtime.now_ns();
                progress.for_locks.double(now_ns, TABLE_PAUSE_NS_MAX);
                report(worker, &table, None, &failure);
            }
        }
    }
}

impl Progress {
    /// Does the steps that are due: one move, or all others. Returns whether it has moved a partition.
    async fn advance(
        &mut self,
        context: &JobContext,
        table: &Arc<Collection>,
        are_moves: bool,
    ) -> Result<bool> {
        let (worker, now_ns) = (&context.worker, context.worker.runtime.now_ns());
        if now_ns < self.for_locks.until_ns || context.must_stop() {
            return Ok(false);
        }
        let mut steps = aging::steps(&worker.catalog.load(), table, &worker.node)?;
        self.steps.retain(|step, _| steps.contains(step));
        steps.retain(|step| {
            matches!(step, Step::Move(_)) == are_moves
                && (self.steps.get(step)).is_none_or(|pause| pause.until_ns <= now_ns)
        });
        if are_moves {
            steps = quiet(worker, table, &steps).await?;
        }
        for step in steps.into_iter().take_while(|_| !context.must_stop()) {
            let session = Session::of_owner(worker, Origin::default(), table)?;
            let mut statement = session.statement_context([].into(), &session.deadline());
            let wait_ns = self.for_locks.length_ns.max(SECOND_NS) / PAUSE_PER_WAIT;
            // A move waits after it has written its files, and only for the writers of an old partition.
            let wait_ns = if are_moves {
                wait_ns.max(SECOND_NS)
            } else {
                wait_ns
            };
            statement.lock_timeouts.lock_timeout_ns = Some(wait_ns);
            let done = change_partitions(&session, statement, table.id, step).await;
            let now_ns = worker.runtime.now_ns();
            if let Ok(true) = done {
                self.for_locks = Pause::default();
                if are_moves {
                    self.moved_ns = now_ns;
                    return Ok(true);
                }
                continue;
            }
            let pause = self.steps.entry(step).or_default();
            match step {
                Step::Move(_) if done.as_ref().is_err_and(|own| !is_of_locks(own)) => {
                    pause.double(now_ns, MOVE_PAUSE_NS_MAX);
                }
                _ => pause.double(now_ns, STEP_PAUSE_NS_MAX),
            }
            let Err(failure) = done else { continue };
            report(worker, table, Some(step), &failure);
            if is_of_locks(&failure) {
                self.for_locks.double(now_ns, TABLE_PAUSE_NS_MAX);
                // The other steps get the next turn.
                pause.until_ns = now_ns + 2 * self.for_locks.length_ns + SECOND_NS;
                break;
            }
        }
        Ok(false)
    }
}

fn is_of_locks(failure: &Failure) -> bool {
    [SqlState::LockNotAvailable, SqlState::DeadlockDetected].contains(&failure.code())
}

/// Returns those moves whose partitions have not been written for a while.
async fn quiet(worker: &Worker, table: &Collection, moves: &[Step]) -> Result<Vec<Step>> {
    let leaves = Vec::from_iter(moves.iter().filter_map(|step| match step {
        Step::Move(id) => Some(*id),
        Step::Create(_) | Step::Drop(_) => None,
    }));
    let Some(age) = aging::cold_after(table)?.filter(|_| !leaves.is_empty()) else {
        return Ok(Vec::new());
    };
    let written = last_written_us(worker, &leaves).await?;
    let since_us = worker.node.clock.time().unix_us() - age.span().min(QUIET_US.into()) as i64;
    let quiet = leaves.into_iter().zip(written);
    let quiet = quiet.filter(|(_, written_us)| *written_us <= since_us);
    Ok(quiet.map(|(id, _)| Step::Move(id)).collect())
}

/// Logs a failure, and lists it in `SHOW JOBS`.
fn report(worker: &Worker, table: &Collection, step: Option<Step>, failure: &Failure) {
    let (kind, partition) = match step {
        None => ("maintain partitions", None),
        Some(Step::Create(_)) => ("create partition", None),
        Some(Step::Drop(id)) => ("drop partition", Some(id)),
        Some(Step::Move(id)) => ("move partition", Some(id)),
    };
    let (catalog, node, owner) = (worker.catalog.load(), &worker.node, table.access.owner);
    let partition = partition.and_then(|id| catalog.collection_by_id(id));
    let name = partition.map_or(&table.name, |own| &own.name);
    Author::of_owner(owner).logs(|| tracing::warn!(table = %name, "could not {kind}: {failure}"));
    let by = (owner, worker.database());
    let job = (node.jobs).start(kind, name.to_string(), node.clock.now(), by, 0);
    job.finish(Err(failure));
}
