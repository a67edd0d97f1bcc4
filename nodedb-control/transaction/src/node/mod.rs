//! The state that all workers of a node share ([`Node`]), and the state of one worker ([`Worker`]).
//!
//! This folder holds the types of that state: sessions, plan caches, lock tables, batches and jobs. The logic that uses
//! them is in the higher layers, so nothing here knows a transaction or a statement.

pub mod activity;
mod activity_tables;
pub mod backups;
pub mod batches;
pub mod cancel;
pub mod cluster;
pub mod consumers;
pub mod extension_folder;
pub mod forks;
pub mod groups;
pub mod ids;
pub mod job;
pub mod ledger;
pub mod lineage;
pub mod listed;
pub mod live;
pub mod load;
pub mod loads;
pub mod locks;
pub mod model;
pub mod monitor;
pub mod moves;
pub mod notifications;
pub mod polls;
pub mod principal;
pub(crate) mod recall;
mod recall_table;
pub mod registry;
pub mod restored;
pub mod slots;
pub mod space;
pub mod statistics;
pub mod subscriptions;
pub mod sync;
pub mod text_statistics;
pub mod topics;
pub mod transactions;
pub mod upcall;
mod virtual_table;

use std::any::Any;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use nodedb_bridge::budget::account::{MemoryAccount, MemoryPool};
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::clock::{Clock, SnapshotSlot};
use nodedb_bridge::offload::Offload;
use nodedb_bridge::plan::TransactionRef;
use nodedb_bridge::port::{Backups, StreamReader};
use nodedb_bridge::request::Statement;
use nodedb_bridge::runtime::Runtime;
use nodedb_bridge::trace::Tracer;
use nodedb_expr::catalog::environment::{Environment, RandomCounter, RowIds};
use nodedb_expr::catalog::file_sets::FileSets;
use nodedb_expr::catalog::{Connection, Files, SessionInfo, Sessions, Signal};
use nodedb_query::plans::PlanCache;
use nodedb_query::settings::server::ServerSettings;
use nodedb_types::limits::KEPT_SHARE_OF_NODE;
use nodedb_types::wall_time::WallTimes;
use nodedb_types::{
    ActorId, CollectionId, CommitTs, DatabaseId, Failure, Result, RoleId, SchemaVersion, SessionId,
    SqlState,
};

use crate::catalog::footprint::Footprints;
use crate::catalog::policy_changes::PolicyChanges;
use crate::catalog::{Catalogs, Published, audit, stream_history};
use crate::shutdown::Shutdown;
use batches::Batches;
use cancel::Deadline;
use job::Jobs;
use locks::advisory::Advisory;
use locks::range::RangeLocks;
use locks::table::TableLocks;
use locks::victims::Victims;
use nodedb_dispatch::Dispatcher;
use polls::Polls;
use registry::Registry;

/// The configuration of the control plane.
#[derive(Clone)]
pub struct NodeConfig {
    pub cores: u16,
    pub shards: u16,
    /// Seed of the hash that places keys on shards.
    pub key_seed: u64,
    /// The maximum number of bytes for one statement's new rows and buffered replies.
    pub statement_bytes_max: usize,
    /// The maximum number of bytes that one statement may hold in memory.
    pub statement_memory_max: usize,
    /// The maximum number of bytes that all statements together may hold in memory.
    pub statements_memory_max: usize,
    /// The number of bytes that a `COPY` buffers before it starts streaming rows to the cores. Each request to a core then
    /// holds about half this size.
    pub load_bytes_min: usize,
    /// The settings as sessions see them. A reload of the configuration changes some.
    pub settings: Arc<ServerSettings>,
}

/// The state that all workers of a node share.
pub struct Node {
    pub config: NodeConfig,
    /// The memory pool of all statements.
    pub memory: Arc<MemoryPool>,
    /// The pool for memory that sessions keep between statements, such as prepared statements. It is a part of the memory
    /// pool of all statements.
    pub kept: Arc<MemoryPool>,
    pub clock: Arc<Clock>,
    pub lineage: Arc<lineage::KnownLineage>,
    pub catalogs: Catalogs,
    pub footprints: Footprints,
    pub groups: groups::Groups,
    pub ids: ids::Ids,
    pub jobs: Jobs,
    pub audit: audit::Log,
    pub space: space::State,
    pub ledger: ledger::Ledger,
    pub sessions: Arc<Registry>,
    /// Whether clients on other machines can reach the node. If so, the superuser must have a password.
    pub is_on_network: AtomicBool,
    /// The state that the protocol listeners share. Its concrete type is defined in `nodedb-protocol`.
    pub listeners: OnceLock<Box<dyn Any + Send + Sync>>,
    pub transactions: transactions::Transactions,
    pub moves: moves::Moves,
    pub victims: Victims,
    pub advisory: Advisory,
    pub ranges: RangeLocks,
    pub relations: TableLocks,
    pub counters: Counters,
    pub statistics: statistics::Statistics,
    pub monitor: Arc<monitor::Monitor>,
    pub polls: Arc<Polls>,
    pub shutdown: Shutdown,
    /// The threads that run relational plans. If `None`, such a plan runs on the thread that reads its result.
    pub executor: Option<nodedb_executor::Executor>,
    /// The thread pool for long computations, such as slow expressions, that would stall a control-plane worker. If it is
    /// not set, the worker runs them itself.
    pub offload: OnceLock<Arc<Offload>>,
    pub row_ids: RowIds,
    /// Serves change streams. The server sets it at startup.
    pub streams: OnceLock<Arc<dyn StreamReader>>,
    pub stream_commits: stream_history::Commits,
    pub policy_changes: PolicyChanges,
    pub live: live::Live,
    pub topics: topics::Wakeups,
    pub sync: sync::State,
    /// Makes backups. The server sets it at startup.
    pub backups: OnceLock<Arc<dyn Backups>>,
    /// Lets queries read files on the server's machine as tables. The server sets it at startup.
    pub files: OnceLock<Arc<dyn Files>>,
    /// Reads and writes the files of tablespaces. The server sets it at startup.
    pub file_sets: OnceLock<Arc<dyn FileSets>>,
    /// The tracer, which the server sets at startup if it exports traces.
    pub tracer: OnceLock<Arc<Tracer>>,
    /// The handler for a fatal error. It is called when the node cannot tell whether a commit decision has reached the
    /// disk. The process must not continue after that.
    pub fatal: Box<dyn Fn(&Failure) + Send + Sync>,
}

/// The node's counters since startup, for `/metrics`.
#[derive(Default)]
pub struct Counters {
    /// When the node began to serve, in microseconds since 1970.
    started_us: i64,
    pub statements: AtomicU64,
    pub failures: AtomicU64,
    pub rows_sent: AtomicU64,
    pub rows_written: AtomicU64,
    /// The number of queries that a seek plan has answered.
    pub seek_plan_runs: AtomicU64,
    /// The number of queries whose seek plan has given up.
    pub seek_plan_fallbacks: AtomicU64,
    pub retries: AtomicU64,
    pub connections: AtomicU64,
    /// Is 1 if a core has become read-only until the next restart, and 0 otherwise.
    pub read_only: AtomicU64,
    /// The number of cores that refuse writes because the disk is full.
    pub disk_full: AtomicU64,
}

impl Counters {
    pub fn add(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }

    /// Why the node refuses writes; `None` when it accepts them.
    pub fn refuses_writes(&self) -> Option<&'static str> {
        if self.read_only.load(Ordering::Relaxed) > 0 {
            Some("read-only until restart: a write to the disk failed")
        } else if self.disk_full.load(Ordering::Relaxed) > 0 {
            Some("the disk is full: writes fail until there is space")
        } else {
            None
        }
    }
}

/// Hashes a timestamp with a secret of this process, so that `random()` cannot be computed from the time.
fn unpredictable(timestamp: u64) -> u64 {
    use std::hash::{BuildHasher, RandomState};
    static KEY: OnceLock<RandomState> = OnceLock::new();
    KEY.get_or_init(RandomState::new).hash_one(timestamp)
}

impl Node {
    pub fn new(
        config: NodeConfig,
        clock: Arc<Clock>,
        executor: Option<nodedb_executor::Executor>,
        fatal: Box<dyn Fn(&Failure) + Send + Sync>,
    ) -> Arc<Node> {
        let ids = clock.clone();
        let memory = MemoryPool::new(config.statements_memory_max);
        let sessions = Arc::new(Registry::default());
        let _ = sessions.consumers.clock.set(clock.clone());
        let node = Arc::new(Node {
            kept: memory.part(memory.limit() / KEPT_SHARE_OF_NODE),
            live: live::Live::new(&memory),
            memory,
            offload: OnceLock::new(),
            footprints: Footprints::new(config.shards),
            config,
            catalogs: Catalogs::default(),
            groups: groups::Groups::default(),
            ids: ids::Ids::default(),
            jobs: Jobs::default(),
            audit: audit::Log::default(),
            space: space::State::default(),
            ledger: ledger::Ledger::default(),
            sessions,
            is_on_network: AtomicBool::new(false),
            listeners: OnceLock::new(),
            transactions: transactions::Transactions::default(),
            moves: moves::Moves::default(),
            victims: Victims::default(),
            advisory: Advisory::default(),
            ranges: RangeLocks::default(),
            relations: TableLocks::default(),
            counters: Counters {
                started_us: clock.time().unix_us(),
                ..Counters::default()
            },
            statistics: statistics::Statistics::default(),
            monitor: Arc::default(),
            polls: Arc::default(),
            shutdown: Shutdown::default(),
            executor,
            streams: OnceLock::new(),
            stream_commits: stream_history::Commits::default(),
            policy_changes: PolicyChanges::default(),
            topics: topics::Wakeups::default(),
            sync: sync::State::default(),
            backups: OnceLock::new(),
            lineage: Arc::default(),
            files: OnceLock::new(),
            file_sets: OnceLock::new(),
            tracer: OnceLock::new(),
            // A row without a key is named by a timestamp, which no other row ever gets.
            row_ids: Arc::new(move |count| ids.reserve(count).start),
            clock,
            fatal,
        });
        let _ = node.sessions.node.set(Arc::downgrade(&node));
        node.statistics.statements.reset([0; 3], node.now_us());
        node
    }
}

impl Sessions for Node {
    fn writer_of(&self, commit_ts: u64) -> Option<u32> {
        self.transactions.writer_of(commit_ts)
    }

    fn now_us(&self) -> i64 {
        self.clock.time().unix_us()
    }

    fn wall_times(&self) -> Arc<WallTimes> {
        self.clock.wall_times()
    }

    fn signal(&self, by: RoleId, process_id: i32, signal: Signal) -> Result<bool> {
        let catalog = self.catalogs.shared();
        let may = |of| catalog.may_signal(&catalog.authority(by), of);
        self.sessions.signal(process_id, signal, may)
    }

    fn blockers(&self, process_id: i32) -> Vec<i32> {
        locks::view::blockers(self, process_id)
    }

    fn reset_statements(&self, by: RoleId, only: [i64; 3]) -> Result<()> {
        if !self.catalogs.shared().authority(by).is_superuser {
            let message = "permission denied for function pg_stat_statements_reset";
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        self.statistics.statements.reset(only, self.now_us());
        Ok(())
    }

    fn channels(&self, process_id: i32) -> Vec<String> {
        let session = SessionId(u64::from(process_id as u32));
        self.sessions.notifications.channels(session)
    }

    fn connection(&self, process_id: i32) -> Option<Connection> {
        let activity = self
            .sessions
            .activity(SessionId(u64::from(process_id as u32)))?;
        let has_addresses = activity.origin.via != activity::Via::UnixSocket;
        Some(Connection {
            client: activity.origin.client.filter(|_| has_addresses),
            server: activity.origin.server.filter(|_| has_addresses),
            statement: activity.present().statement,
        })
    }

    fn started_us(&self) -> i64 {
        self.counters.started_us
    }

    fn configured_us(&self) -> i64 {
        self.config.settings.loaded_us()
    }

    fn reload(&self, by: RoleId) -> Result<bool> {
        if !self.catalogs.shared().authority(by).is_superuser {
            let message = "permission denied for function pg_reload_conf";
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        Ok(self
            .monitor
            .host
            .get()
            .inspect(|host| host.reload())
            .is_some())
    }

    fn current_lsn(&self) -> u64 {
        nodedb_types::replication::PgLsn::after(self.clock.now()).0
    }

    fn notification_queue_usage(&self) -> f64 {
        self.sessions.notifications.usage()
    }
}

impl Node {
    /// Returns the access to the files of tablespaces. Fails with 0A000 if the node has none.
    pub fn file_sets(&self) -> Result<Arc<dyn FileSets>> {
        let files = self.file_sets.get().cloned();
        files.ok_or_else(|| Failure::unsupported("a tablespace on this kind of node"))
    }

    /// Returns the node's cluster state, or `None` if it belongs to no cluster.
    pub fn cluster(&self) -> Option<&Arc<cluster::Cluster>> {
        self.sessions.cluster.get()
    }

    /// Whether this node is a follower in a cluster, so that another node handles the writes.
    pub fn is_following(&self) -> bool {
        self.cluster()
            .is_some_and(|known| known.role() == cluster::Role::Following)
    }

    /// Creates an account that tracks memory use and charges it to `claimant`, such as a role. The memory counts against
    /// that claimant's share of the node's memory. For a running statement, use [`Deadline::account`] instead.
    pub fn account(&self, claimant: Claimant) -> Arc<MemoryAccount> {
        Arc::new(self.account_in(&self.memory.share_of(claimant)))
    }

    /// Creates a memory account that draws on `pool`, which is a part of the memory pool of all statements.
    pub fn account_in(&self, pool: &Arc<MemoryPool>) -> MemoryAccount {
        let most = pool.limit().min(self.config.statement_memory_max);
        MemoryAccount::of(pool.clone(), most)
    }
}

/// A handle to a control-plane worker thread, paired with the catalog of one database. Sessions use it to reach the
/// catalog and the cores. It is used only on that thread.
pub struct Worker {
    pub catalog: Arc<Published>,
    /// It charges writes to the quota of the catalog's database.
    pub dispatcher: Dispatcher,
    state: Rc<WorkerState>,
}

impl std::ops::Deref for Worker {
    type Target = WorkerState;

    fn deref(&self) -> &WorkerState {
        &self.state
    }
}

/// The state of a worker that is shared across all databases.
pub struct WorkerState {
    pub node: Arc<Node>,
    pub slot: SnapshotSlot,
    pub runtime: Rc<dyn Runtime>,
    pub plans: PlanCache,
    /// The plan cache for nested statements, such as constraint checks. Their plans carry extra privileges, so they are
    /// cached separately where a client's statement can never use them.
    pub nested_plans: PlanCache,
    /// The cache of compiled routine bodies. It is stored as `Any` because its type is defined in the higher session layer.
    pub routines: std::cell::OnceCell<Box<dyn std::any::Any>>,
    pub batches: Batches,
    /// How long this worker has spent evaluating expressions without yielding, in nanoseconds. Once it exceeds a time
    /// slice, evaluation yields to the worker's other tasks and resets it to 0.
    pub computed_ns: std::cell::Cell<u64>,
    pub counted: statistics::Cache,
    pub text_statistics: text_statistics::RecentStatistics,
}

impl Worker {
    /// Creates the state of one control-plane worker thread. The returned handle uses the catalog of the default database.
    pub fn new(node: Arc<Node>, dispatcher: Dispatcher, slot: SnapshotSlot) -> Rc<Worker> {
        let catalog = node.catalogs.default_database().clone();
        dispatcher.share_disk(node.catalogs.disk.clone());
        let state = Rc::new(WorkerState {
            runtime: dispatcher.runtime().clone(),
            node,
            slot,
            plans: PlanCache::default(),
            nested_plans: PlanCache::default(),
            routines: std::cell::OnceCell::new(),
            batches: Batches::default(),
            computed_ns: std::cell::Cell::new(0),
            text_statistics: text_statistics::RecentStatistics::default(),
            counted: statistics::Cache::default(),
        });
        let dispatcher = dispatcher.with_quota(catalog.quota.clone());
        Rc::new(Worker {
            catalog,
            dispatcher,
            state,
        })
    }

    /// Returns a handle to this worker for the database of the given catalog.
    pub fn with_catalog(&self, catalog: Arc<Published>) -> Rc<Worker> {
        let state = self.state.clone();
        let dispatcher = self.dispatcher.with_quota(catalog.quota.clone());
        Rc::new(Worker {
            catalog,
            dispatcher,
            state,
        })
    }

    /// Returns a handle to this worker for the named database. Fails with 3D000 if there is no such database.
    pub fn in_database(&self, name: &str) -> Result<Rc<Worker>> {
        self.with_database(self.node.catalogs.shared().database_named(name)?.id)
    }

    /// Returns a handle to this worker for the database with this id. Fails with 3D000 if it has been dropped.
    pub fn with_database(&self, id: DatabaseId) -> Result<Rc<Worker>> {
        let dropped = || {
            Failure::new(
                SqlState::InvalidCatalogName,
                "the database has just been dropped",
            )
        };
        Ok(self.with_catalog(self.node.catalogs.get(id).ok_or_else(dropped)?))
    }

    pub fn database(&self) -> DatabaseId {
        self.catalog.database
    }

    pub fn database_counters(&self) -> Arc<statistics::DatabaseCounters> {
        self.node
            .statistics
            .database(self.database(), &self.node.catalogs)
    }

    /// Creates a `Statement` for the server's internal requests to the cores. The requests read at `snapshot`.
    pub fn system_statement(&self, snapshot: CommitTs) -> Arc<Statement> {
        self.statement_for(Claimant::Superuser, snapshot)
    }

    /// Creates the `Statement` that requests to the cores must carry, for internal work that has no session and no timeout.
    /// The requests read at `snapshot`, and their memory is charged to `claimant`.
    pub fn statement_for(&self, claimant: Claimant, snapshot: CommitTs) -> Arc<Statement> {
        self.statement_with(self.node.account(claimant), snapshot)
    }

    /// Like [`Worker::statement_for`], but the memory and the CPU time of the requests are charged to `account`.
    pub fn statement_with(
        &self,
        account: Arc<MemoryAccount>,
        snapshot: CommitTs,
    ) -> Arc<Statement> {
        Arc::new(Statement {
            session: SessionId(0),
            actor: ActorId::SYSTEM,
            trace: None,
            deadline_ns: None,
            snapshot,
            schema_versions: [].into(),
            account,
            transaction_ref: None,
        })
    }

    pub fn statement(
        &self,
        session: SessionId,
        actor: ActorId,
        snapshot: CommitTs,
        deadline: &Deadline,
        schema_versions: Arc<[(CollectionId, SchemaVersion)]>,
        transaction_ref: Option<Arc<TransactionRef>>,
    ) -> Arc<Statement> {
        Arc::new(Statement {
            session,
            actor,
            trace: deadline.trace.clone(),
            deadline_ns: deadline.deadline_ns,
            snapshot,
            schema_versions,
            account: deadline.account(&self.node),
            transaction_ref,
        })
    }

    /// Builds the environment for one execution of a statement: the inputs besides its parameters, such as the current time
    /// and the random seed.
    pub fn environment(&self, session: &Arc<SessionInfo>) -> Environment {
        let now_us = self.node.clock.time().unix_us();
        Environment {
            now_us,
            statement_us: now_us,
            random: RandomCounter::new(unpredictable(self.node.clock.next_hidden().0)),
            key_seed: self.node.config.key_seed,
            shards: self.node.config.shards,
            row_ids: self.node.row_ids.clone(),
            session: session.clone(),
            sessions: self.node.clone(),
            sequences: None,
            written: Vec::new(),
            trigger_depth: 0,
            transaction_id: 0,
            cursors: Vec::new(),
        }
    }
}
