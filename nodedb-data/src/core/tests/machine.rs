//! A simulated machine: cores over one simulated disk, stepped on one thread.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::clock::{Clock, SnapshotSlot, Snapshots, TimeSource};
use nodedb_bridge::op::{IndexOp, ordered};
use nodedb_bridge::plan::{
    CommitDecision, Expected, Finish, Get, GetRow, OnConflict, Order, Outcome, Output,
    OutputColumn, Prepare, RowAction, RowWrite, SchemaStep, SetExpr, SetQuery, Source, StageRows,
    StagedRow, WriteBatch,
};
use nodedb_bridge::reply::{Frame, ReplyReader, open};
use nodedb_bridge::request::{Op, Request, Statement};
use nodedb_bridge::wiring::{Depths, EventEnds, WorkerEnds, wire};
use nodedb_types::arrow_map::value_at;
use nodedb_types::limits::REPLY_CREDITS;
use nodedb_types::row::RowView;
use nodedb_types::schema::IndexState;
use nodedb_types::{
    ActorId, Collection, CollectionId, Column, CommitTs, CoreId, DataType, Engine, Failure, Index,
    IndexId, Result, SchemaVersion, SessionId, ShardId, SqlState, Surrogate, TxnId, Value, key,
    row,
};

use crate::core::{Core, CoreConfig, Faults, LogWatermarks, Progress, ReadOnlyFlag, Shared};
use crate::io::sim::{Rng, SimDisk, TearVariant};
use crate::pace::OVERDRAFT_MAX;
use crate::store::ids::IdSpace;

/// The values of the columns `n` and `t` in a row of the test collection.
pub type Cells = (Option<i32>, String);

pub const COLLECTION: CollectionId = CollectionId(1024);
const SEED: u64 = 7;

#[derive(Default)]
struct Time(AtomicU64);

impl TimeSource for Time {
    fn unix_ms(&self) -> u64 {
        1_700_000_000_000 + self.0.load(Ordering::Relaxed) / 1_000_000
    }
    fn monotonic_ns(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A simulated machine: a disk, and the settings for starting a server on it.
pub struct Machine {
    pub disk: SimDisk,
    pub shards: u16,
    epoch: u32,
    time: Arc<Time>,
    pub page_faults: bool,
    pub depths: Depths,
    pub history_bytes_max: usize,
    /// The estimated CPU work that a core may spend on applying commits before it takes a checkpoint. It sets
    /// `CoreConfig::checkpoint_units`.
    pub checkpoint_units: u64,
    pub buffer_pool_bytes_max: usize,
    pub space: IdSpace,
    pub fixed_bytes_max: usize,
    pub faults: Faults,
    /// The storage engine of the test collection.
    pub engine: Engine,
    /// Whether the test collection has no declared primary key, so that each row gets a generated (hidden) key.
    pub has_hidden_keys: bool,
}

impl Machine {
    pub fn new(seed: u64, shards: u16) -> Machine {
        Machine {
            disk: if nodedb_testing::is_encrypted() {
                SimDisk::encrypted(seed)
            } else {
                SimDisk::new(seed)
            },
            shards,
            epoch: 0,
            time: Arc::default(),
            page_faults: false,
            depths: Depths {
                requests: 4,
                streams: 64,
                upcalls: 1,
                events: 64,
                ..Depths::default()
            },
            history_bytes_max: 1 << 20,
            checkpoint_units: u64::MAX,
            buffer_pool_bytes_max: usize::MAX,
            space: IdSpace::default(),
            fixed_bytes_max: usize::MAX,
            faults: Faults::default(),
            engine: usual_engine(),
            has_hidden_keys: false,
        }
    }

    pub fn collection(&self) -> Arc<Collection> {
        let usual = Collection::clone(&collection());
        Arc::new(Collection {
            engine: self.engine,
            key: if self.has_hidden_keys {
                Vec::new()
            } else {
                usual.key.clone()
            },
            ..usual
        })
    }

    /// Starts the server and waits for its recovery; `None` when the power fails meanwhile.
    pub fn start(&mut self, cores: u16) -> Option<Node> {
        let mut node = self.boot(cores);
        node.until(|node| node.cores.iter().all(Core::is_recovered))?;
        Some(node)
    }

    /// Starts the server without waiting for recovery.
    pub fn boot(&mut self, cores: u16) -> Node {
        self.epoch += 1;
        let (core_ends, workers, events) = wire(cores, 1, self.depths).unwrap();
        let clock = Arc::new(Clock::new(self.time.clone()));
        let shared = Shared {
            snapshots: Snapshots::new(1, clock.clone()),
            clock,
            read_only: ReadOnlyFlag::default(),
            watermarks: LogWatermarks::new(cores),
            reserve: None,
        };
        let config = |core: CoreId| CoreConfig {
            epoch: self.epoch,
            page_faults: self.page_faults,
            small_segments: true,
            history_bytes_max: self.history_bytes_max,
            checkpoint_units: self.checkpoint_units,
            buffer_pool_bytes_max: self.buffer_pool_bytes_max,
            space: self.space,
            fixed_bytes_max: self.fixed_bytes_max,
            faults: self.faults,
            columnar_interval_ns: 1_000_000,
            ..CoreConfig::new(core, cores, self.shards, PathBuf::from("/"))
        };
        let cores = core_ends.into_iter().map(|ends| {
            let io = self.disk.backend();
            Core::new(config(ends.core), ends, io, shared.clone(), Box::new(|| 0))
        });
        Node {
            cores: cores.collect(),
            slot: shared.snapshots.slot(0),
            shared,
            worker: workers.into_iter().next().unwrap(),
            events,
            disk: self.disk.clone(),
            time: self.time.clone(),
            shards: self.shards,
            has_hidden_keys: self.has_hidden_keys,
            rng: Rng::new(u64::from(self.epoch)),
        }
    }

    /// Returns how many times the server has been started.
    pub fn epoch(&self) -> u32 {
        self.epoch
    }

    /// Simulates a power failure and a reboot. `variant` decides which unsynced changes survive.
    pub fn restart(&self, variant: TearVariant) {
        self.disk.crash_now();
        self.disk.restart(variant);
    }
}

/// A simulated server for tests. It has cores but no control plane, so the test sends requests to the cores directly.
pub struct Node {
    pub cores: Vec<Core>,
    pub shared: Shared,
    pub slot: SnapshotSlot,
    pub worker: WorkerEnds,
    pub events: EventEnds,
    disk: SimDisk,
    time: Arc<Time>,
    shards: u16,
    has_hidden_keys: bool,
    rng: Rng,
}

/// A core's complete reply to a request: its data frames and its final result.
#[derive(Debug)]
pub struct Answer {
    pub frames: Vec<Frame>,
    pub result: Result<()>,
}

impl Answer {
    pub fn rows(&self, types: &[DataType]) -> Vec<Vec<Value>> {
        let mut rows = Vec::new();
        for frame in &self.frames {
            if let Frame::Batch(batch) = frame {
                for row in 0..batch.num_rows() {
                    let cell = |(c, t)| value_at(batch.column(c), row, t).unwrap();
                    rows.push(types.iter().enumerate().map(cell).collect());
                }
            }
        }
        rows
    }

    pub fn written(&self) -> u64 {
        let written = self.frames.iter().find_map(|f| match f {
            Frame::Written(n) => Some(*n),
            _ => None,
        });
        written.expect("a write says how many rows it changed")
    }
}

impl Node {
    /// Runs one turn of every core, starting with a random core.
    pub fn step(&mut self) {
        self.time.0.fetch_add(50_000, Ordering::Relaxed);
        let now = self.time.monotonic_ns();
        let first = self.rng.below(self.cores.len() as u64) as usize;
        for n in 0..self.cores.len() {
            let core = (first + n) % self.cores.len();
            if let Progress::Broken(failure) = self.cores[core].step(now) {
                panic!("core {core} is broken: {failure:?}");
            }
            let overdrawn = self.cores[core].overdrawn();
            assert!(
                overdrawn <= OVERDRAFT_MAX,
                "a turn of {overdrawn} units too many"
            );
        }
        self.worker.pump.run();
    }

    /// Returns the simulated time in nanoseconds. Each call advances the simulated clock by 50 microseconds.
    pub fn now_ns(&self) -> u64 {
        self.time.0.fetch_add(50_000, Ordering::Relaxed)
    }

    /// Runs the cores until `done` returns true. Returns `None` if the simulated power fails first.
    pub fn until(&mut self, mut done: impl FnMut(&mut Node) -> bool) -> Option<()> {
        for _ in 0..200_000 {
            if done(self) {
                return Some(());
            }
            if self.disk.halted() {
                return None;
            }
            self.step();
        }
        panic!("nothing comes of it");
    }

    pub fn statement(&self) -> Arc<Statement> {
        self.statement_at(self.shared.clock.now())
    }

    pub fn statement_at(&self, snapshot: CommitTs) -> Arc<Statement> {
        Arc::new(Statement {
            session: SessionId(1),
            actor: ActorId(9),
            trace: None,
            deadline_ns: Some(self.time.monotonic_ns() + 5_000_000_000),
            snapshot,
            schema_versions: [].into(),
            account: Arc::new(MemoryAccount::new(64 << 20)),
            transaction_ref: None,
        })
    }

    /// Puts a request into a core's ring.
    pub fn send(&mut self, core: CoreId, statement: Arc<Statement>, op: Op) -> ReplyReader {
        let at = usize::from(core.0);
        let (reply, reader) = open(REPLY_CREDITS, 0, self.worker.core_wakes[at].clone(), None);
        let mut request = Request {
            statement,
            op,
            reply,
        };
        // A full ring is the sender's to wait for.
        while let Err(rtrb::PushError::Full(back)) = self.worker.requests[at].push(request) {
            request = back;
            let now = self.time.monotonic_ns();
            self.cores[at].step(now);
        }
        reader
    }

    /// Runs the cores until the reply to a request is complete, and returns it. Returns `None` if a simulated power failure
    /// comes first.
    pub fn finish(&mut self, mut reader: ReplyReader) -> Option<Answer> {
        let mut frames = Vec::new();
        let mut end = None;
        self.until(|_| {
            while let Some(frame) = reader.take() {
                match frame {
                    Frame::End(_) => end = Some(Ok(())),
                    Frame::Failed(failure) => end = Some(Err(failure)),
                    frame => frames.push(frame),
                }
            }
            end.is_some()
        })?;
        Some(Answer {
            frames,
            result: end?,
        })
    }

    pub fn call(&mut self, core: CoreId, op: Op) -> Option<Answer> {
        let reader = self.send(core, self.statement(), op);
        self.finish(reader)
    }

    pub fn core_of(&self, shard: ShardId) -> CoreId {
        shard.core(self.cores.len() as u16)
    }

    /// Applies a schema step on every core, stopping at the first error.
    pub fn schema(&mut self, step: SchemaStep) -> Option<Result<()>> {
        for core in 0..self.cores.len() {
            let answer = self.call(CoreId(core as u16), Op::Schema(step.clone()))?;
            if answer.result.is_err() {
                return Some(answer.result);
            }
        }
        Some(Ok(()))
    }

    pub fn place(&self, id: i64) -> (ShardId, Box<[u8]>) {
        let key = if self.has_hidden_keys {
            id.to_be_bytes().to_vec()
        } else {
            key::of(&Value::Int8(id)).unwrap()
        };
        (key::shard_of(&key, SEED, self.shards), key.into())
    }

    pub fn insert(&self, id: i64, n: Option<i32>, text: &str, on_conflict: OnConflict) -> RowWrite {
        let (shard, key) = self.place(id);
        let row = encode(id, n, text).into();
        RowWrite {
            shard,
            key,
            action: RowAction::Insert { row, on_conflict },
        }
    }

    pub fn put(&self, id: i64, n: Option<i32>, text: &str) -> RowWrite {
        let (shard, key) = self.place(id);
        let row = encode(id, n, text).into();
        RowWrite {
            shard,
            key,
            action: RowAction::Put { row },
        }
    }

    /// Sends `rows` as one write request, without waiting for the reply. All rows must belong to the same core.
    pub fn start_write(&mut self, rows: Vec<RowWrite>) -> ReplyReader {
        let core = self.core_of(rows[0].shard);
        let batch = WriteBatch {
            collection: COLLECTION,
            rows,
            returning: None,
        };
        self.send(core, self.statement(), Op::Write(batch))
    }

    pub fn write(&mut self, rows: Vec<RowWrite>) -> Option<Answer> {
        let reader = self.start_write(rows);
        self.finish(reader)
    }

    /// Reads the test row with the primary key `id` at the snapshot `at`. It reads twice, as a batch (`Op::Get`) and as a
    /// single row (`Op::GetRow`), and asserts that the results agree.
    pub fn get_at(&mut self, id: i64, at: CommitTs) -> Option<Result<Option<Cells>>> {
        let alone = self.get_row_at(id, at)?;
        let read = self.get_batch_at(id, at)?;
        Some(alone.and_then(|alone| {
            let read = read?;
            assert_eq!(alone, read, "a row is the same alone and in a batch");
            Ok(read)
        }))
    }

    fn get_row_at(&mut self, id: i64, at: CommitTs) -> Option<Result<Option<Cells>>> {
        let (shard, key) = self.place(id);
        let get = GetRow {
            collection: COLLECTION,
            shard,
            key,
            columns: [1, 2].into(),
        };
        let core = self.core_of(shard);
        let reader = self.send(core, self.statement_at(at), Op::GetRow(get));
        let answer = self.finish(reader)?;
        let row = answer.frames.iter().find_map(|frame| match frame {
            Frame::Row(row) => {
                let view = RowView::new(row).unwrap();
                Some(cells(view.to_values(&TYPES[1..]).unwrap()))
            }
            _ => None,
        });
        Some(answer.result.map(|()| row))
    }

    fn get_batch_at(&mut self, id: i64, at: CommitTs) -> Option<Result<Option<Cells>>> {
        let (shard, key) = self.place(id);
        let get = Get {
            collection: COLLECTION,
            keys: vec![(shard, key)],
            filter: None,
            output: Arc::from([OutputColumn::Column(1), OutputColumn::Column(2)]),
        };
        let core = self.core_of(shard);
        let reader = self.send(core, self.statement_at(at), Op::Get(get));
        let answer = self.finish(reader)?;
        let rows = answer.rows(&[DataType::Int4, DataType::Text(None)]);
        Some(answer.result.map(|()| rows.into_iter().next().map(cells)))
    }

    pub fn get(&mut self, id: i64) -> Option<Option<Cells>> {
        let now = self.shared.clock.now();
        Some(self.get_at(id, now)?.expect("a read by key succeeds"))
    }

    /// Sends the row writes of a new transaction to their cores, without committing. A `None` row is a delete. Each write
    /// expects the row's current version, which is read first.
    pub fn stage(&mut self, rows: &[(i64, Option<Vec<u8>>)]) -> Option<Staged> {
        let mut expecting = Vec::new();
        for (id, row) in rows {
            let expected = match self.version_of(*id)? {
                Some((surrogate, version)) => Expected::Version { surrogate, version },
                None => Expected::Absent,
            };
            expecting.push((*id, expected, row.clone()));
        }
        self.stage_expecting(&expecting)
    }

    /// Sends the row writes of a new transaction to their cores, without committing. Each write has a primary key, the
    /// version that the row is expected to have, and the new row (`None` for a delete).
    pub fn stage_expecting(&mut self, rows: &[(i64, Expected, Option<Vec<u8>>)]) -> Option<Staged> {
        let txn = TxnId(self.shared.clock.next().0);
        let mut by_core: BTreeMap<CoreId, Vec<StagedRow>> = BTreeMap::new();
        for (id, expected, row) in rows {
            let (shard, key) = self.place(*id);
            by_core
                .entry(self.core_of(shard))
                .or_default()
                .push(StagedRow {
                    shard,
                    key,
                    expected: *expected,
                    row: row.clone().map(Into::into),
                });
        }
        let mut participants: Vec<ShardId> =
            by_core.values().flatten().map(|row| row.shard).collect();
        participants.sort_unstable();
        participants.dedup();
        let cores: Vec<CoreId> = by_core.keys().copied().collect();
        for (core, rows) in by_core {
            let chunk = StageRows {
                txn,
                collection: COLLECTION,
                rows,
            };
            self.call(core, Op::Stage(chunk))?.result.unwrap();
        }
        Some(Staged {
            txn,
            cores,
            participants: participants.into(),
        })
    }

    /// Prepares the transaction on each of its cores. On the first failure, aborts it and returns the error.
    pub fn prepare(&mut self, staged: &Staged) -> Option<Result<()>> {
        for &core in &staged.cores {
            let prepare = Prepare {
                txn: staged.txn,
                participants: staged.participants.clone(),
                may_commit: false,
                voted_event_rows: 0,
            };
            let answer = self.call(core, Op::Prepare(prepare))?;
            if answer.result.is_err() {
                self.finish_transaction(staged, Outcome::Aborted)?;
                return Some(answer.result);
            }
            assert!(matches!(answer.frames[..], [Frame::Vote { .. }]));
        }
        Some(Ok(()))
    }

    /// Durably logs the transaction's commit decision, and returns the commit timestamp.
    pub fn decide(&mut self, staged: &Staged) -> Option<CommitTs> {
        let commit_ts = self.shared.clock.next();
        let core = self.core_of(staged.participants[0]);
        let decide = CommitDecision {
            txn: staged.txn,
            commit_ts,
            participants: staged.participants.clone(),
            chunks: [].into(),
        };
        self.call(core, Op::CommitDecision(decide))?.result.unwrap();
        Some(commit_ts)
    }

    pub fn finish_transaction(&mut self, staged: &Staged, outcome: Outcome) -> Option<()> {
        for &core in &staged.cores {
            let txn = staged.txn;
            let finish = Op::Finish(Finish { txn, outcome });
            self.call(core, finish)?.result.unwrap();
        }
        Some(())
    }

    pub fn version_of(&mut self, id: i64) -> Option<Option<(Surrogate, CommitTs)>> {
        let (shard, key) = self.place(id);
        let get = Get {
            collection: COLLECTION,
            keys: vec![(shard, key)],
            filter: None,
            output: Arc::from([OutputColumn::Surrogate, OutputColumn::Version]),
        };
        let answer = self.call(self.core_of(shard), Op::Get(get))?;
        let rows = answer.rows(&[DataType::Int8, DataType::Int8]);
        Some(rows.first().map(|row| match row[..] {
            [Value::Int8(surrogate), Value::Int8(version)] => (
                Surrogate::new(surrogate as u32).unwrap(),
                CommitTs(version as u64),
            ),
            _ => panic!("a row has its surrogate and version"),
        }))
    }

    /// All rows of the collection as of now, by id.
    pub fn all(&mut self) -> Option<BTreeMap<i64, Cells>> {
        let guard = self.slot.acquire();
        self.all_at(guard.snapshot())
    }

    /// Reads all rows of the test collection at the snapshot `at`, by id. The caller must keep the snapshot alive.
    pub fn all_at(&mut self, at: CommitTs) -> Option<BTreeMap<i64, Cells>> {
        let columns = (0..3).map(OutputColumn::Column).collect();
        let mut all = BTreeMap::new();
        let rows = query(SetExpr::All, Vec::new(), Output::Rows(columns));
        for answer in self.query(rows, at)? {
            answer.result.as_ref().unwrap();
            for row in answer.rows(&TYPES) {
                let Value::Int8(id) = row[0] else {
                    panic!("ids are not null")
                };
                assert!(all.insert(id, cells(row[1..].to_vec())).is_none());
            }
        }
        Some(all)
    }

    /// Whether a shard has taken the test collection out of service after a failure.
    pub fn is_set_aside(&self) -> bool {
        self.cores[0]
            .state
            .damage
            .set_aside
            .collections()
            .next()
            .is_some()
    }

    /// Runs a set query on every core at the snapshot `at`, and returns each core's reply.
    pub fn query(&mut self, query: SetQuery, at: CommitTs) -> Option<Vec<Answer>> {
        let query = Arc::new(query);
        (0..self.cores.len())
            .map(|core| {
                let statement = self.statement_at(at);
                let op = Op::Query(query.clone());
                let reader = self.send(CoreId(core as u16), statement, op);
                self.finish(reader)
            })
            .collect()
    }

    /// Uses `index` to count the rows of the test collection whose column `n` is between `low` and `high`, inclusive.
    pub fn count(&mut self, index: IndexId, low: i32, high: i32) -> Option<u64> {
        self.count_at(self.shared.clock.now(), index, low, high)
    }

    /// Uses `index` to count the test rows whose column `n` is between `low` and `high` (inclusive), at the snapshot `at`.
    pub fn count_at(&mut self, at: CommitTs, index: IndexId, low: i32, high: i32) -> Option<u64> {
        let op = IndexOp::Ordered(ordered::Op::Range {
            low: Bound::Included(Value::Int4(low)),
            high: Bound::Included(Value::Int4(high)),
        });
        let sources = vec![Source::Index { index, op }];
        let answers = self.query(query(SetExpr::Source(0), sources, Output::Count), at)?;
        Some(
            answers
                .iter()
                .map(|answer| match answer.frames[..] {
                    [Frame::Count(n)] => n,
                    _ => panic!("{answer:?} is no count"),
                })
                .sum(),
        )
    }

    /// Runs `CHECK COLLECTION` on every core, and returns one row for each problem found.
    pub fn check(&mut self) -> Option<Vec<Vec<Value>>> {
        let mut findings = Vec::new();
        for core in 0..self.cores.len() {
            let op = Op::Check {
                collection: COLLECTION,
            };
            let answer = self.call(CoreId(core as u16), op)?;
            answer.result.as_ref().unwrap();
            findings.extend(answer.rows(&[
                DataType::Int4,
                DataType::Text(None),
                DataType::Text(None),
            ]));
        }
        Some(findings)
    }
}

/// A transaction whose row writes have been sent to the cores, ready for two-phase commit.
pub struct Staged {
    pub txn: TxnId,
    pub cores: Vec<CoreId>,
    pub participants: Arc<[ShardId]>,
}

pub fn query(set: SetExpr, sources: Vec<Source>, output: Output) -> SetQuery {
    SetQuery {
        collection: COLLECTION,
        shard: None,
        sources,
        set,
        order: Order::Any,
        limit: None,
        output,
        explain: false,
        hints: Default::default(),
    }
}

/// Starts a server and creates the test collection.
pub fn with_collection(machine: &mut Machine, cores: u16) -> Node {
    let mut node = machine.start(cores).unwrap();
    node.schema(SchemaStep::CreateCollection(machine.collection()))
        .unwrap()
        .unwrap();
    node
}

/// Returns the definition of an ordered index on the test collection's column `n`.
pub fn index_on_n(id: IndexId) -> Arc<Index> {
    Arc::new(Index {
        properties: Default::default(),
        id,
        name: "things_n".into(),
        collection: COLLECTION,
        method: "btree".to_owned(),
        columns: vec![1],
        orders: Vec::new(),
        operator_class: None,
        options: Vec::new(),
        state: IndexState::WriteOnly,
        unique: None,
        condition: None,
        included: Vec::new(),
        comments: Default::default(),
    })
}

/// Returns the definition of a full-text index on the test collection's column `t`.
pub fn index_on_t(id: IndexId) -> Arc<Index> {
    Arc::new(Index {
        name: "things_t".into(),
        method: "fulltext".to_owned(),
        columns: vec![2],
        ..Index::clone(&index_on_n(id))
    })
}

fn cells(row: Vec<Value>) -> Cells {
    let n = match row[0] {
        Value::Int4(n) => Some(n),
        _ => None,
    };
    match &row[1] {
        Value::Text(text) => (n, text.clone()),
        other => panic!("{other:?} is no text"),
    }
}

pub const TYPES: [DataType; 3] = [DataType::Int8, DataType::Int4, DataType::Text(None)];

pub fn encode(id: i64, n: Option<i32>, text: &str) -> Vec<u8> {
    let n = n.map_or(Value::Null, Value::Int4);
    row::encode(&[Value::Int8(id), n, Value::Text(text.to_owned())], &TYPES).unwrap()
}

/// Returns the definition of the test collection: `id BIGINT PRIMARY KEY, n INT, t TEXT`.
pub fn collection() -> Arc<Collection> {
    let column = |name: &str, data_type| Column::new(name.to_owned(), data_type);
    Arc::new(Collection {
        properties: Default::default(),
        id: COLLECTION,
        name: "things".into(),
        engine: usual_engine(),
        checks: Vec::new(),
        references: Vec::new(),
        key_name: None,
        added: None,
        at_commit: Default::default(),
        access: Default::default(),
        policies: Default::default(),
        is_audited: false,
        materialized: None,
        triggers: Vec::new(),
        options: Vec::new(),
        comments: Default::default(),
        version: SchemaVersion(1),
        columns: vec![
            column("id", TYPES[0]),
            column("n", TYPES[1]),
            column("t", TYPES[2]),
        ],
        key: vec![0],
    })
}

/// Returns the random seeds that a test should run with: `0..usual`, or a third of them at the quicker test level. The
/// environment variable `NODEDB_TEST_SEEDS` overrides the count.
pub fn seeds(usual: u64) -> std::ops::Range<u64> {
    let wanted = std::env::var("NODEDB_TEST_SEEDS").ok();
    0..wanted
        .and_then(|n| n.parse().ok())
        .unwrap_or(nodedb_testing::by_level(usual / 3, usual))
}

/// How collections store their rows, unless a test says it: as `NODEDB_TEST_ENGINE` does.
fn usual_engine() -> Engine {
    let wanted = std::env::var("NODEDB_TEST_ENGINE").ok();
    let engine = wanted.map(|name| Engine::from_name(&name).expect("an engine"));
    engine.unwrap_or(Engine::DocumentStrict)
}

/// Asserts that a request failed with the SQLSTATE `code`, and returns the failure.
pub fn fails(answer: &Answer, code: SqlState) -> &Failure {
    let failure = answer.result.as_ref().expect_err("it must fail");
    assert_eq!(failure.code(), code, "{failure:?}");
    failure
}
