//! A core: one thread's share of the data plane, as a plain struct with a step function (P2).
//!
//! [`Core::step`] is one turn: it takes requests, runs ready tasks for a budget, submits and reaps
//! I/O, does a step of maintenance, publishes its watermarks and rings the doorbells. It never
//! blocks. [`run`] puts a thread around it; a simulation steps the cores in any order.
//!
//! Each request is a task, and the tasks share [`state`]. Before the first request, the shards are
//! loaded and the log is replayed (`recover`).
//!
//! * Reads: [`read`], [`seek`].
//! * Writes: [`write`], [`open`], [`transaction`], [`key_operation`], and then [`commit`].
//! * Schema changes: [`schema`].
//! * Following and leading in a cluster: [`replica`].
//! * Background work: [`checkpoint`], [`compaction`], [`columnar`], [`maintenance`].

mod backup;
pub mod check;
pub mod checkpoint;
mod columnar;
pub mod commit;
mod compaction;
pub mod config;
mod damage;
mod ffi;
mod full_disk;
mod gather;
mod invalid;
mod key_operation;
mod large;
mod lock_waits;
pub mod maintenance;
pub mod memory;
mod open;
mod output;
mod overtaking;
mod queue;
mod read;
pub mod read_only;
pub mod recover;
pub mod replica;
pub mod reply;
pub mod retention;
pub mod run;
pub mod schema;
mod seek;
mod set_aside;
mod space;
pub mod state;
mod throttle;
mod trace;
pub mod transaction;
mod turns;
mod vacuum;
mod validate;
mod write;

#[cfg(test)]
mod tests;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::clock::{Clock, Snapshots};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::report::{CoreReport, MemoryReport, PageReport};
use nodedb_bridge::request::{Op, Request};
use nodedb_bridge::wake::Wake;
use nodedb_bridge::wiring::CoreEnds;
use nodedb_types::schema::Collection;
use nodedb_types::{CollectionId, Failure, Result};

use self::retention::Retention;
use crate::emit::Emitter;
use crate::executor::{Executor, LocalFuture, TaskKind};
use crate::io::{Io, IoHandle};
use crate::pace::{Budget, LOOK_UNITS, UNITS_PER_TURN};
use crate::shard::Shard;
use crate::store::buffer_pool::{BufferPool, PageKind};
use crate::store::ids::ShardIds;
use reply::Reply;
use state::State;
use turns::{Meter, Turns};

pub use crate::index::fault::IndexFault;
pub use crate::wal::watermarks::LogWatermarks;
pub use config::{CoreConfig, Faults, PanicIn};
pub use ffi::thread_cpu_ns;
pub use read_only::ReadOnlyFlag;

/// Requests taken per turn at the most.
const REQUESTS_PER_TURN: usize = 128;
/// Units for taking a request.
const REQUEST_UNITS: u32 = 3;
/// What taking requests may spend of a turn, with all that they do at once; the rest is the tasks'.
const REQUESTS_SHARE: u32 = UNITS_PER_TURN / 2;
const _: () = assert!(
    REQUEST_UNITS < REQUESTS_SHARE && REQUESTS_SHARE + 2 * LOOK_UNITS <= UNITS_PER_TURN,
    "both requests and tasks get on in a turn, and tasks before an arrival may end it"
);

/// The outcome of one turn of a core.
#[derive(Clone, Debug, PartialEq)]
pub enum Progress {
    /// The core has more work ready, so its next turn should run without waiting.
    Busy,
    /// The core has nothing to do until a message arrives, an I/O completes, or the time `until_ns` (nanoseconds) is
    /// reached. [`Core::has_news`] tells whether something has arrived meanwhile. `worked` is true if the turn did any
    /// work.
    Idle { until_ns: Option<u64>, worked: bool },
    /// The core has failed and cannot continue. The process must end too.
    Broken(Failure),
}

/// The state that a core shares with the other threads of the process.
#[derive(Clone)]
pub struct Shared {
    pub clock: Arc<Clock>,
    pub snapshots: Arc<Snapshots>,
    pub read_only: ReadOnlyFlag,
    pub watermarks: LogWatermarks,
    /// The disk reserve. Without one, the cores do not watch the free space.
    pub reserve: Option<Arc<crate::wal::reserve::Reserve>>,
}

/// The ring of each worker.
type Requests = Rc<RefCell<Vec<rtrb::Consumer<Request>>>>;

/// One core of the data plane, with its shards, WAL and tasks. A thread drives it by calling [`Core::step`].
pub struct Core {
    state: Rc<State>,
    executor: Executor,
    requests: Requests,
    /// The worker whose ring is looked at first.
    first_worker: usize,
    wake: Arc<Wake>,
    turns: Rc<Cell<Turns>>,
    meter: Meter,
    /// Requests took the tasks' share of the last turn too; in the next one none is taken.
    owes_tasks: bool,
    /// The last turn has sent something to a worker.
    has_answered: bool,
    accepting: bool,
}

impl Core {
    /// Creates a core, which begins by running recovery. `cpu_clock` returns the CPU time of the calling thread, in
    /// nanoseconds.
    pub fn new(
        config: CoreConfig,
        ends: CoreEnds,
        io: Box<dyn Io>,
        shared: Shared,
        cpu_clock: Box<dyn Fn() -> u64>,
    ) -> Core {
        let executor = Executor::default();
        let requests: Requests = Rc::new(RefCell::new(ends.requests));
        let waiting = requests.clone();
        let budget = Rc::new(Budget::cut_short_by(UNITS_PER_TURN, move || {
            waiting.borrow().iter().any(|ring| !ring.is_empty())
        }));
        let spawner = executor.spawner();
        let buffer_pool = BufferPool::new(
            config.buffer_pool_bytes_max,
            config.page_faults,
            budget.clone(),
            Box::new(move |task| spawner.spawn(task)),
        );
        let share = |id| ShardIds::new(config.space, id, config.shards);
        let shards = config
            .own_shards()
            .map(|id| (id, Shard::new(share(id), &buffer_pool)));
        let shards: BTreeMap<_, _> = shards.collect();
        let state = Rc::new(State {
            clock: shared.clock,
            snapshots: shared.snapshots,
            read_only: shared.read_only,
            watermarks: shared.watermarks,
            checkpoint: checkpoint::Checkpoint::default(),
            io: IoHandle::new(io),
            budget,
            buffer_pool,
            timers: crate::executor::Timers::default(),
            spawner: executor.spawner(),
            waiters: Rc::default(),
            doorbells: Rc::new(RefCell::new(ends.doorbells)),
            retention: Retention::new(ends.logged),
            emitter: Emitter::new(ends.events, ends.event_wake, ends.low, ends.log_end),
            upcalls: RefCell::new(ends.upcalls),
            upcall_wake: ends.upcall_wake,
            upcalls_waiting: RefCell::default(),
            shards,
            catalog: RefCell::default(),
            damage: damage::Damage {
                set_aside: ends.set_aside,
                pages: RefCell::default(),
            },
            wal: OnceCell::new(),
            to_apply: RefCell::default(),
            to_apply_signal: crate::executor::Signal::default(),
            changed: crate::executor::Signal::default(),
            active: RefCell::default(),
            transactions: RefCell::default(),
            open: RefCell::default(),
            batches: queue::Queue::default(),
            hints: Default::default(),
            lock_waits: lock_waits::LockWaits::default(),
            maintenance: maintenance::Maintenance::default(),
            index_added_ts: Cell::new(nodedb_types::CommitTs(0)),
            loads_applied: Cell::new(0),
            fixed_memory: memory::FixedMemory::default(),
            overtaking: overtaking::Overtaking::new(config.faults),
            cpu_clock,
            broken: RefCell::default(),
            recovered: Cell::new(false),
            in_doubt: RefCell::default(),
            replication: (ends.replica).map(|ends| replica::Replication::new(config.core, ends)),
            config,
        });
        state.watch_for_damage();
        state
            .spawner
            .spawn(recover::recover(state.clone(), shared.reserve));
        Core {
            executor,
            requests,
            first_worker: 0,
            wake: ends.wake,
            turns: Rc::default(),
            meter: Meter::default(),
            owes_tasks: false,
            has_answered: false,
            accepting: true,
            state,
        }
    }

    /// Whether recovery has finished, so that the core accepts requests.
    pub fn is_recovered(&self) -> bool {
        self.state.recovered.get()
    }

    /// Whether the core belongs to a cluster node.
    pub fn is_replica(&self) -> bool {
        self.state.replication.is_some()
    }

    /// Returns by how much the core's last turn exceeded its budget of CPU work (P2). The result is in pace units, the
    /// core's estimate of CPU time.
    pub fn overdrawn(&self) -> u32 {
        self.state.budget.overdrawn()
    }

    /// Returns the total size in bytes of the row versions in the core's shards.
    pub fn row_bytes(&self) -> usize {
        self.state.shards.values().map(Shard::row_bytes).sum()
    }

    /// Returns the statistics of the core's buffer pool, such as the sizes of its cached and its dirty pages.
    pub fn pages(&self) -> PageReport {
        page_report(&self.state.buffer_pool)
    }

    /// Returns the checkpoint counters of the core's shards.
    pub fn checkpoints(&self) -> checkpoint::CheckpointStats {
        self.state.checkpoint.stats.get()
    }

    /// Returns the work spent on applying WAL records since the last checkpoints, in pace units (estimated CPU work). This
    /// includes the replay during recovery.
    pub fn replay_units(&self) -> u64 {
        self.state.checkpoint.replay_units()
    }

    /// Returns how many WAL appends were applied before an earlier one.
    pub fn overtakers(&self) -> u64 {
        self.state.overtaking.overtakers.get()
    }

    /// The handle with which other threads wake this core.
    pub fn wake(&self) -> &Arc<Wake> {
        &self.wake
    }

    /// Stops accepting new requests. Requests in progress continue.
    pub fn stop_accepting(&mut self) {
        if std::mem::replace(&mut self.accepting, false) && self.is_recovered() {
            self.state.replication.iter().for_each(|r| r.stop());
            self.state.checkpoint_at_stop();
        }
    }

    /// Requests a checkpoint of every shard of this core. [`Core::checkpoints`] counts each one when it completes.
    pub fn checkpoint(&self) {
        self.state.want_checkpoint();
    }

    /// Whether the core has finished all commits and checkpoints in progress, so that only idle tasks remain.
    pub fn is_drained(&self) -> bool {
        let state = &self.state;
        // After a tenure that ended with open work, the disk is left as a crash would leave it.
        if state.replication.is_some() && state.read_only.why().is_some() {
            return true;
        }
        state.to_apply.borrow().is_empty()
            && !state.overtaking.is_open()
            && state.active.borrow().is_empty()
            && state.checkpoint.is_idle()
            && state
                .wal
                .get()
                .is_none_or(|wal| !wal.needs_seal() || wal.failure().is_some())
    }

    /// Runs one turn of the core. `now_ns` is the current time of the monotonic clock.
    pub fn step(&mut self, now_ns: u64) -> Progress {
        let state = self.state.clone();
        self.meter.begin(&state.cpu_clock);
        self.has_answered = false;
        state.timers.advance(now_ns);
        state.budget.refill(REQUESTS_SHARE);
        let io = &state.io;
        let mut worked = io.in_flight() > 0 && io.poll() > 0;
        worked |= state.waiters.look();
        if let Some(replication) = &state.replication {
            state.poll_replication(replication);
        }
        let is_tasks_turn = std::mem::take(&mut self.owes_tasks);
        if !is_tasks_turn && self.take_requests() {
            worked = true;
            // What was answered at once does not wait for the rest of the turn.
            self.ring_doorbells();
        }
        // However much arrives, the tasks have the rest, of which an arrival leaves them
        // `LOOK_UNITS`. One piece that could not be cut may have taken that as well: then they
        // have the next turn.
        state.budget.extend(UNITS_PER_TURN - REQUESTS_SHARE);
        self.owes_tasks = state.budget.is_spent() && self.executor.has_ready();
        // Looked for only now, and only if it could be taken, so that the tasks get on.
        if self.takes_requests() {
            state.budget.look_for_arrivals();
        }
        // What the tasks submit is on its way before others run.
        worked |= self.executor.run(&state.budget, || {
            if io.in_flight() > 0 {
                io.poll();
            }
        });
        if let Some(message) = self.executor.take_failure() {
            state.break_with(panicked(&message));
        }
        worked |= io.in_flight() > 0 && io.poll() > 0;
        let more = state.maintenance_step().unwrap_or_else(|failure| {
            state.break_with(failure);
            false
        });
        self.publish();
        worked |= more;
        if worked {
            let wall = state.clock.time().monotonic_ns().saturating_sub(now_ns);
            let cpu = self.meter.end(wall, &state.cpu_clock);
            let mut turns = self.turns.get();
            turns.record(cpu, wall);
            self.turns.set(turns);
        }
        if let Some(failure) = state.broken.borrow().clone() {
            return Progress::Broken(failure);
        }
        self.meter.pause();
        if more || self.executor.has_ready() {
            return Progress::Busy;
        }
        Progress::Idle {
            until_ns: state.timers.next_ns(),
            worked,
        }
    }

    /// Whether work has arrived since the last step, so that the core must not sleep. Check it after `Wake::prepare_sleep`.
    pub fn has_news(&self) -> bool {
        (self.takes_requests() && self.requests.borrow().iter().any(|ring| !ring.is_empty()))
            || self.state.waiters.look_at_all()
            || self.executor.has_ready()
            || self.state.emitter.can_report_overflow()
            || (self.state.replication.as_ref()).is_some_and(|r| r.has_news())
    }

    /// The core's I/O backend. The core's thread parks by waiting on it.
    pub fn io(&self) -> &Rc<IoHandle> {
        &self.state.io
    }

    /// Whether the core sent a reply to a worker in its last turn. If so, the core's thread yields its CPU, so that the
    /// worker can run.
    pub fn has_answered(&self) -> bool {
        self.has_answered
    }

    fn publish(&mut self) {
        let state = &self.state;
        state.emitter.report_overflow();
        if state.recovered.get() {
            state.publish_low();
            state.publish_open();
        }
        state.emitter.ring();
        state.replication.iter().for_each(|r| r.ring());
        state.send_upcalls();
        self.ring_doorbells();
    }

    fn ring_doorbells(&mut self) {
        for bell in self.state.doorbells.borrow_mut().iter_mut() {
            self.has_answered |= bell.ring();
        }
    }

    fn takes_requests(&self) -> bool {
        self.accepting && self.is_recovered() && self.executor.has_room()
    }

    fn take_requests(&mut self) -> bool {
        if !self.takes_requests() {
            return false;
        }
        let workers = self.requests.borrow().len();
        let mut taken = 0;
        let mut empty = 0;
        let mut worker = self.first_worker;
        while taken < REQUESTS_PER_TURN
            && empty < workers
            && !self.state.budget.is_spent()
            && self.executor.has_room()
        {
            let request = self.requests.borrow_mut()[worker].pop();
            match request {
                Ok(request) => {
                    taken += 1;
                    empty = 0;
                    self.start(request);
                }
                Err(_) => empty += 1,
            }
            worker = (worker + 1) % workers;
        }
        self.first_worker = worker;
        taken > 0
    }

    fn start(&mut self, request: Request) {
        let state = self.state.clone();
        state.budget.spend(REQUEST_UNITS);
        let turns = self.turns.clone();
        turns.update(|own| Turns {
            requests: own.requests + u64::from(!matches!(request.op, Op::Report)),
            ..own
        });
        let reply = Reply::new(
            request.reply,
            state.doorbells.clone(),
            state.waiters.clone(),
        );
        let statement = request.statement;
        let rows = request.op.rows_written_or_locked();
        statement.account.examine(rows as u64);
        let span = (statement.trace.as_ref()).map(|parent| state.span_of(&request.op, parent));
        let throttle = statement.account.throttle().cloned();
        let is_query = matches!(request.op, Op::Query(_) | Op::RankStatistics { .. });
        let pausable = (is_query && throttle.is_some()).then(|| throttle::Pausable {
            sink: reply.sink(),
            deadline_ns: statement.deadline_ns,
        });
        // What was decided must happen, whatever becomes of the request.
        let kind = match request.op {
            Op::Finish(_) => TaskKind::Background,
            _ => TaskKind::Request,
        };
        // The commonest requests have tasks of their own, which are much smaller than the others'.
        let task: LocalFuture = match request.op {
            op if state.has_loaded_rows(&statement, &op) => Box::pin(async move {
                let result = match state.materialize_loads(&statement).await {
                    Ok(()) => answer_any(&state, &statement, op, &turns, &reply).await,
                    Err(failure) => Err(failure),
                };
                reply.finish(result).await;
            }),
            Op::Query(query) => Box::pin(async move {
                let result = state.query(&statement, &query, &reply).await;
                reply.finish(result).await;
            }),
            Op::GetRow(get) => Box::pin(async move {
                let result = state.get_row(&statement, &get, &reply).await;
                reply.finish(result.map(|()| None)).await;
            }),
            Op::Seek(seek, found) => Box::pin(async move {
                let result = state.seek(&statement, &seek, found, &reply).await;
                reply.finish(result.map(|()| None)).await;
            }),
            Op::Get(get) => Box::pin(async move {
                let result = state.get(&statement, &get, &reply).await;
                reply.finish(result.map(|()| None)).await;
            }),
            Op::Write(mut batch) => Box::pin(async move {
                let result = state.write(&statement, &mut batch, &reply).await;
                reply.finish(result.map(|()| None)).await;
            }),
            op if op.stages_or_locks() => Box::pin(async move {
                let result = stage_or_lock(&state, &statement, op, &reply).await;
                reply.finish(result.map(|()| None)).await;
            }),
            Op::Run(run) => Box::pin(async move {
                let result = state.run_operations(&statement, &run, &reply).await;
                reply.finish(result.map(|()| None)).await;
            }),
            Op::Look(run) => Box::pin(async move {
                let result = state.look(&statement, &run, &reply).await;
                reply.finish(result.map(|()| None)).await;
            }),
            Op::Prepare(prepare) => Box::pin(async move {
                let result = state.prepare(&statement, &prepare, &reply).await;
                reply.finish(result.map(|()| None)).await;
            }),
            Op::Finish(finish) => Box::pin(async move {
                let result = state.finish_and_index(&statement, finish).await;
                reply.finish(result.map(|()| None)).await;
            }),
            op => Box::pin(async move {
                let result = answer_any(&state, &statement, op, &turns, &reply).await;
                reply.finish(result).await;
            }),
        };
        let task = match span {
            Some(span) => trace::traced(self.state.clone(), span, task),
            None => task,
        };
        let task = match throttle {
            Some(own) => Box::pin(throttle::throttled(self.state.clone(), own, pausable, task)),
            None => task,
        };
        self.executor.start(kind, task);
    }
}

/// Why a core stops in which something panicked that it cannot do without.
fn panicked(message: &str) -> Failure {
    Failure::internal("a background task of a core has panicked").with_detail(message)
}

/// Answers a request up to its last frame, and gives what that says.
async fn answer_any(
    state: &Rc<State>,
    statement: &Arc<nodedb_bridge::request::Statement>,
    op: Op,
    turns: &Cell<Turns>,
    reply: &Reply,
) -> Result<Option<Box<nodedb_bridge::plan::ScanReport>>> {
    match op {
        Op::Query(query) => return state.query(statement, &query, reply).await,
        Op::GetRow(get) => state.get_row(statement, &get, reply).await,
        Op::Write(mut batch) => state.write(statement, &mut batch, reply).await,
        op => answer(state, statement, op, turns, reply).await,
    }
    .map(|()| None)
}

/// Answers a request that stages or locks rows, up to its last frame.
async fn stage_or_lock(
    state: &Rc<State>,
    statement: &nodedb_bridge::request::Statement,
    op: Op,
    reply: &Reply,
) -> Result<()> {
    match op {
        Op::Stage(rows) => state.stage(statement, rows, reply).await,
        Op::Steps(steps) => state.run_steps(statement, steps, reply).await,
        Op::Lock(lock) => state.lock_rows(statement, &lock, false, reply).await,
        Op::LockFirst(lock) => state.lock_rows(statement, &lock, true, reply).await,
        Op::GetLocked(get, lock) => state.get_locked(statement, &get, lock, reply).await,
        _ => Err(Failure::internal("the request stages and locks no rows")),
    }
}

/// Answers every request but those that have tasks of their own, up to its last frame.
async fn answer(
    state: &Rc<State>,
    statement: &Arc<nodedb_bridge::request::Statement>,
    op: Op,
    turns: &Cell<Turns>,
    reply: &Reply,
) -> Result<()> {
    match op {
        Op::Query(_) | Op::GetRow(_) | Op::Write(_) | Op::Run(_) | Op::Look(_) => {
            Err(Failure::internal("the request has a task of its own"))
        }
        Op::Get(get) => state.get(statement, &get, reply).await,
        Op::Seek(seek, found) => state.seek(statement, &seek, found, reply).await,
        Op::RankStatistics {
            collection,
            index,
            rank,
        } => {
            state
                .rank_statistics(statement, collection, index, &rank, reply)
                .await
        }
        op @ (Op::Stage(_) | Op::Steps(_) | Op::Lock(_) | Op::LockFirst(_) | Op::GetLocked(..)) => {
            Box::pin(stage_or_lock(state, statement, op, reply)).await
        }
        Op::Load(rows) => state.load(statement, rows, reply).await,
        Op::Undo(undo) => {
            state.undo(statement, undo).await;
            Ok(())
        }
        Op::Waits => reply.send(Frame::Waits(state.lock_waits.list())).await,
        Op::Prepare(prepare) => state.prepare(statement, &prepare, reply).await,
        Op::Validate(validate) => state.validate(statement, &validate, reply).await,
        Op::CommitDecision(decide) => state.decide(statement, &decide).await,
        Op::Finish(finish) => state.finish_and_index(statement, finish).await,
        Op::Schema(step) => {
            state
                .schema(step, statement.account.claimant(), reply)
                .await
        }
        Op::Changed(read) => Box::pin(state.changed_rows(statement, &read, reply)).await,
        Op::NewestCommits(of) => state.newest_commits(statement, &of, reply).await,
        Op::Check { collection } => state.check(statement, collection, reply).await,
        Op::Space => state.report_space(reply).await,
        Op::Vacuum(step) => Box::pin(vacuum::run(state, &step, reply)).await,
        Op::Report => {
            let report = Box::new(report(state, turns.get()));
            reply.send(Frame::Report(report)).await
        }
        Op::Checkpoint => state.checkpoint_for_backup(reply).await,
        Op::WaitLogged { until } => state.wait_logged(until, reply).await,
    }
}

fn report(state: &State, turns: Turns) -> CoreReport {
    let tables = state.shards.values().flat_map(|s| s.tables());
    CoreReport {
        events_left_to_log: state.emitter.left_to_log(),
        collections: collections(state),
        indexes: state.known_indexes(),
        emitting: emitting(state),
        set_aside: state.damage.set_aside.collections().collect(),
        damaged: state.damage.set_aside.all_damaged().collect(),
        rows: tables.filter(|t| !t.id.is_system()).map(|t| t.rows()).sum(),
        requests: turns.requests,
        turns_cpu: turns.cpu,
        turns_wall: turns.wall,
        activity: nodedb_bridge::report::ActivityReport {
            wal_records: state.wal().stats().records,
            wal_written_bytes: state.wal().stats().bytes,
            wal_syncs: state.wal().syncs.load(),
            row_lock_waits: state.lock_waits.durations.load(),
        },
        turns_cpu_ns: turns.cpu_ns,
        turns_wall_ns: turns.wall_ns,
        wal_bytes: state.wal().bytes_live() + state.retention.older_bytes.get(),
        memory: memory(state),
        pages: page_report(&state.buffer_pool),
        checkpoints: state.checkpoint_report(),
        read_only: state.read_only.why().cloned(),
    }
}

fn page_report(buffer_pool: &BufferPool) -> PageReport {
    let stats = buffer_pool.stats();
    PageReport {
        bytes: buffer_pool.bytes() as u64,
        unwritten_bytes: buffer_pool.dirty() as u64,
        bytes_max: buffer_pool.limit() as u64,
        read: stats.read,
        hits: buffer_pool.hits(),
        evicted: stats.evicted,
    }
}

/// The core's collections, and then the other definitions that shards have. A step that a leader with more cores has
/// left unfinished has reached only some of this core's shards.
fn collections(state: &State) -> Vec<Arc<Collection>> {
    let catalog = state.catalog.borrow();
    let mut others = Vec::new();
    for table in state.shards.values().flat_map(|s| s.tables()) {
        let own = table.collection();
        if !own.id.is_system() && catalog.get(&own.id) != Some(&own) && !others.contains(&own) {
            others.push(own);
        }
    }
    catalog.values().cloned().chain(others).collect()
}

/// What the shards keep for streams, each difference once.
fn emitting(state: &State) -> Vec<(CollectionId, Option<NonZeroU64>)> {
    let tables = state.shards.values().flat_map(|s| s.tables());
    let mut all: Vec<_> = tables
        .filter(|t| !t.id.is_system())
        .map(|t| (t.id, t.emit.get()))
        .collect();
    all.sort_unstable();
    all.dedup();
    all
}

fn memory(state: &State) -> MemoryReport {
    let mut memory = MemoryReport::default();
    let buffer_pool = &state.buffer_pool;
    let held = |kind| buffer_pool.held(kind) as u64;
    memory.rows = held(PageKind::Rows);
    memory.keys = held(PageKind::Keys) + held(PageKind::Locations);
    memory.indexes = held(PageKind::Indexes);
    for table in state.shards.values().flat_map(|s| s.tables()) {
        memory.keys += table.set_bytes() as u64;
        memory.indexes += table.index_bytes() as u64;
    }
    memory
}
