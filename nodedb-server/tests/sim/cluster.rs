//! Three whole nodes with different numbers of cores, over a scripted log.
//!
//! The cores, the links, tenures, promotion and reads on followers are the real code. The script stands for Raft, whose
//! timers and sockets cannot be stepped: it commits the leader's proposals after a while, loses or refuses some, and
//! chooses the next leader. Meanwhile nodes lose their power and disks fill up. `oracles/cluster/` tests Raft itself.
//!
//! `NODEDB_TEST_SEEDS` says how many seeds run.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use futures::future::BoxFuture;
use nodedb_bridge::clock::TimeSource;
use nodedb_bridge::replica::{Difference, Digest, NodeInfo, Replica};
use nodedb_cluster::link::{self, Body, Command, Link, Sequence};
use nodedb_data::io::sim::TearVariant;
use nodedb_data::wal::RecordKind;
use nodedb_data::wal::codec::records_of;
use nodedb_query::settings::FollowerReads;
use nodedb_testing::by_level;
use nodedb_transaction::node::cluster::{Cluster, Raft, Role};
use nodedb_transaction::persist::follower;
use nodedb_types::{CommitTs, Result, SqlState};

use crate::crowd::{self, WRITERS};
use crate::machine::{Client, Machine, STEP_NS, Server};
use crate::workload::mixed;
use crate::workload::model::{Known, TABLES};
use crate::workload::random::{Random, setting};

const NODES: usize = 3;
const LEASE_NS: u64 = 200 * STEP_NS;
/// Steps of work in a tenure, at most.
const WORK_STEPS_MAX: u64 = 3_000;
const STEPS_MAX: u64 = 1_000_000;
/// Rows of one `COPY`.
const LOAD_ROWS: u64 = 12;

const OWN_TABLES: [&str; 4] = [
    "CREATE TABLE tenures (n BIGINT PRIMARY KEY)",
    "CREATE TABLE loaded (id BIGINT PRIMARY KEY)",
    "CREATE CHANGE STREAM changes ON ledger",
    "CREATE CHANGE STREAM loads ON loaded",
];

#[derive(Clone, Copy, Default)]
struct Planted {
    link: link::Faults,
    release_decisions_early: bool,
    slow_commits: bool,
}

/// A follower's sessions read what it has closed.
struct Closed(Arc<AtomicU64>);

impl Raft for Closed {
    fn id(&self) -> u64 {
        0
    }

    fn purge_log(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    fn term(&self) -> u64 {
        0
    }

    fn nodes(&self) -> Vec<NodeInfo> {
        Vec::new()
    }

    fn closed(&self) -> CommitTs {
        CommitTs(self.0.load(Ordering::Relaxed))
    }

    fn ceiling(&self) -> CommitTs {
        CommitTs(u64::MAX)
    }

    fn read_point(&self) -> BoxFuture<'_, Result<CommitTs>> {
        Box::pin(async { Ok(self.closed()) })
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Difference>>> {
        unreachable!("the script compares the digests itself")
    }

    fn rotate_keys(&self) -> BoxFuture<'_, Result<(u32, Vec<String>)>> {
        unreachable!("the script has no keys")
    }
}

struct Running {
    /// `None` while the test uses it.
    server: Option<Server>,
    link: Link,
    cluster: Arc<Cluster>,
    closed: Arc<AtomicU64>,
    /// The sequence after each entry that is not yet resumable.
    fed: VecDeque<(u64, Sequence)>,
    digests: Option<Vec<Digest>>,
}

struct Node {
    machine: Machine,
    running: Option<Running>,
    /// The position in its Raft log up to which the WALs are durable.
    saved: (u64, Sequence),
    /// It hears nothing of the log.
    is_cut_off: bool,
}

struct World {
    nodes: Vec<Node>,
    /// The committed entries, from index 1 on.
    log: Vec<Command>,
    leader: Option<usize>,
    proposed: VecDeque<Command>,
    planted: Planted,
    random: Random,
    /// Reads on followers that were checked.
    sums: Rc<Cell<u64>>,
}

type Shared = Rc<RefCell<World>>;

impl World {
    fn running(&mut self, node: usize) -> &mut Running {
        self.nodes[node].running.as_mut().expect("it runs")
    }

    fn start(&mut self, at: usize) {
        let cores = *self.random.pick(&[1, 2, 3, 4]);
        let node = &mut self.nodes[at];
        node.machine.disk.set_capacity(None);
        let mut server = node
            .machine
            .recovered(cores)
            .expect("power")
            .expect("a start");
        let (ends, worker) = (
            server.raft_ends.take().expect("rings"),
            server.worker.clone(),
        );
        let closed = Arc::new(AtomicU64::new(0));
        let cluster = Arc::new(Cluster::new(
            Box::new(Closed(closed.clone())),
            ends.replica.clone(),
        ));
        assert!(worker.node.sessions.cluster.set(cluster.clone()).is_ok());
        let mut link = Link::new(ends, worker.node.clock.clone(), node.saved.0, node.saved.1);
        (link.faults, link.eager_bytes) = (self.planted.link, 1);
        server.spawn(read_on_follower(
            server.connect(),
            worker,
            self.sums.clone(),
        ));
        node.is_cut_off = false;
        node.running = Some(Running {
            server: Some(server),
            link,
            cluster,
            closed,
            fed: VecDeque::new(),
            digests: None,
        });
    }

    /// Ends a node by a loss of power, a kill, or as after a tenure.
    fn stop(&mut self, at: usize) {
        let mut running = self.nodes[at].running.take().expect("it runs");
        let machine = &self.nodes[at].machine;
        let tears = [
            TearVariant::LoseUnsynced,
            TearVariant::Subset,
            TearVariant::TearLast,
        ];
        let how = self.random.below(5) as usize;
        if how == 4 {
            running.link.ends().end_tenure();
            running.server.as_mut().expect("it is idle").wind_down(500);
        }
        drop(running);
        match tears.get(how) {
            Some(tear) => machine.restart(*tear),
            None => machine.disk.kill(),
        }
    }

    fn restart(&mut self, at: usize) {
        self.stop(at);
        self.start(at);
    }

    /// One turn of each node that the test is not using, and of the log.
    fn step(&mut self) {
        if self.random.below(6) == 0 {
            self.log.extend(self.proposed.pop_front());
        }
        for (at, node) in self.nodes.iter_mut().enumerate() {
            let running = node.running.as_mut().expect("it runs");
            running.server.iter_mut().for_each(Server::step);
            let (link, time) = (&mut running.link, &node.machine.time);
            while !node.is_cut_off
                && self.random.below(3) == 0
                && link.has_room()
                && let Some(command) = self.log.get(link.fed() as usize)
            {
                link.feed(link.fed() + 1, Some(command));
                running.fed.push_back((link.fed(), link.sequence()));
            }
            link.advance();
            running.closed.store(link.closed().0, Ordering::Relaxed);
            while let Some(saved) = running
                .fed
                .pop_front_if(|(index, _)| *index <= link.resumable())
            {
                node.saved = saved;
            }
            if let Some(checked) = link.gather() {
                running.digests = Some(checked.tables);
            }
            let step = link.next_step(time.unix_ms());
            if self.leader == Some(at) {
                self.proposed.extend(step);
                link.ends()
                    .replica
                    .extend_lease(time.monotonic_ns() + LEASE_NS);
            }
        }
    }

    fn until(&mut self, what: &str, done: impl Fn(&mut World) -> bool) {
        for _ in 0..STEPS_MAX {
            if done(self) {
                return;
            }
            self.step();
        }
        panic!("it never happens that {what}");
    }

    fn steps(&mut self, most: u64) {
        (0..self.random.below(most)).for_each(|_| self.step());
    }

    /// Something goes wrong on a follower.
    fn disturb_follower(&mut self) {
        let at = self.random.below(NODES as u64) as usize;
        if self.leader == Some(at) || self.running(at).link.has_tenure() {
            return;
        }
        match self.random.below(4) {
            0 => self.restart(at),
            1 => self.nodes[at].is_cut_off ^= true,
            2 => self.running(at).server.iter().for_each(Server::checkpoint),
            _ => self.fill_disk(at),
        }
    }

    fn fill_disk(&mut self, at: usize) {
        let disk = &self.nodes[at].machine.disk;
        let used = disk.files().iter().map(|(_, bytes)| bytes).sum::<u64>();
        disk.set_capacity(Some(used + self.random.below(16 << 10)));
    }

    /// The leader loses its majority. Some of its proposals are committed all the same, and perhaps not the first.
    fn depose(&mut self) -> usize {
        let old = self.leader.take().expect("a leader");
        self.nodes[old].is_cut_off = true;
        if self.random.below(3) == 0 {
            self.proposed.pop_front();
        }
        let kept = self.random.below(self.proposed.len() as u64 + 1);
        self.proposed.truncate(kept as usize);
        self.log.extend(self.proposed.drain(..));
        // Nobody is elected within its lease.
        (0..=LEASE_NS / STEP_NS).for_each(|_| self.step());
        old
    }

    /// Runs until a transaction is decided. Then one core of the leader stalls and logs no outcome, while the others
    /// may go on.
    fn stall_at_decision(&mut self, leader: usize) {
        let old = self.log.len();
        for _ in 0..WORK_STEPS_MAX {
            if self.log[old..].last().is_some_and(has_decision) {
                break;
            }
            self.step();
        }
        let stall = |world: &mut World, stalls| {
            let server = world.running(leader).server.as_mut();
            server.expect("it is idle").stalls_last_core = stalls;
        };
        stall(self, true);
        let steps = *self.random.pick(&[0, 400, 400]);
        (0..steps).for_each(|_| self.step());
        self.proposed.clear();
        stall(self, false);
    }

    /// Lets the followers catch up, save their checkpoints, and start again without a leader.
    fn restart_followers(&mut self) {
        let followers: Vec<usize> = (0..NODES)
            .filter(|at| !self.running(*at).link.has_tenure())
            .collect();
        for &at in &followers {
            self.running(at).server.iter().for_each(Server::checkpoint);
        }
        self.steps(1_500);
        followers.into_iter().for_each(|at| self.restart(at));
    }

    /// Elects a node that has not led, and proposes its tenure.
    fn elect(&mut self) -> usize {
        let fresh: Vec<usize> = (0..NODES)
            .filter(|at| !self.running(*at).link.has_tenure())
            .collect();
        let at = *self.random.pick(&fresh);
        let (id, node) = (self.random.next(), &mut self.nodes[at]);
        node.is_cut_off = false;
        node.machine.disk.set_capacity(None);
        let running = node.running.as_mut().expect("it runs");
        running.cluster.advance(Role::Promoting);
        running.server.iter().for_each(Server::end_tasks);
        self.proposed
            .push_back(running.link.begin(id, node.machine.time.unix_ms()));
        self.leader = Some(at);
        at
    }
}

fn has_decision(command: &Command) -> bool {
    match command {
        Command::Step {
            body: Body::Records(records),
            ..
        } => records_of(&records.0).any(|record| record.header.kind == RecordKind::Decision),
        _ => false,
    }
}

/// Uses a node's server, while all else goes on.
fn on<T>(world: &Shared, at: usize, work: impl FnOnce(&mut Server) -> T) -> T {
    let mut server = world
        .borrow_mut()
        .running(at)
        .server
        .take()
        .expect("it is idle");
    let rest = world.clone();
    server.beside = Some(Box::new(move || rest.borrow_mut().step()));
    let result = work(&mut server);
    server.beside = None;
    world.borrow_mut().running(at).server = Some(server);
    result
}

/// Stops polling a client when the tenure is over, as its closed connection would.
async fn connected(replica: Arc<Replica>, client: impl Future<Output = ()>) {
    let mut client = std::pin::pin!(client);
    let poll = |cx: &mut std::task::Context<'_>| {
        if replica.is_over() {
            Poll::Pending
        } else {
            client.as_mut().poll(cx)
        }
    };
    std::future::poll_fn(poll).await;
}

/// A follower never shows half of a commit.
async fn read_on_follower(
    mut client: Client,
    worker: Rc<nodedb_transaction::node::Worker>,
    sums: Rc<Cell<u64>>,
) {
    let cluster = worker.node.cluster().expect("it has one");
    for sql in ["SELECT sum(value) FROM ledger", mixed::SUM]
        .into_iter()
        .cycle()
    {
        worker
            .runtime
            .sleep_until(worker.runtime.now_ns() + 300 * STEP_NS)
            .await;
        if follower::prepare_read(&worker, cluster, FollowerReads::On)
            .await
            .is_err()
        {
            continue;
        }
        match client.sql(sql).await {
            Ok(rows) => {
                let values = rows
                    .iter()
                    .filter_map(|row| row[0].as_deref()?.parse::<i64>().ok());
                assert_eq!(
                    values.sum::<i64>(),
                    0,
                    "a follower has shown half of a commit"
                );
                sums.set(sums.get() + 1);
            }
            Err(failure) => {
                let is_conflict = ["40001", "72000", "42P01"].contains(&failure.sqlstate());
                assert!(is_conflict, "{sql} on a follower: {failure:?}");
            }
        }
    }
}

/// Loads rows and deletes them again. `rows` has their number as acknowledged, and after the statement in flight.
async fn load(mut client: Client, rows: Rc<Cell<[u64; 2]>>) {
    client.lines_at_a_time = 4;
    loop {
        let [before, _] = rows.get();
        let (sql, after) = if before < 4 * LOAD_ROWS {
            let lines: String = (before..before + LOAD_ROWS)
                .map(|id| format!("{id}\n"))
                .collect();
            (
                format!("COPY loaded FROM STDIN\n{lines}"),
                before + LOAD_ROWS,
            )
        } else {
            ("DELETE FROM loaded".to_owned(), 0)
        };
        rows.set([before, after]);
        rows.set(match client.sql(&sql).await {
            Ok(_) => [after; 2],
            Err(failure) => {
                let is_refused = [SqlState::DiskFull, SqlState::ProgramLimitExceeded];
                assert!(is_refused.contains(&failure.code()), "{sql}: {failure:?}");
                [before; 2]
            }
        });
    }
}

fn number(server: &mut Server, sql: &str) -> u64 {
    let rows = server.rows(sql).expect("power");
    rows[0][0]
        .as_deref()
        .map_or(0, |n| n.parse().expect("a number"))
}

/// Elects a leader and ends its start. Now and then one is lost during that.
fn lead(world: &Shared) -> usize {
    let at = loop {
        let world = &mut *world.borrow_mut();
        let at = world.elect();
        if world.random.below(4) > 0 {
            world.until("a node is promoted", |world| {
                world.running(at).cluster.replica.is_promoted()
            });
            break at;
        }
        world.steps(200);
        world.depose();
        world.restart(at);
    };
    on(world, at, |server| {
        server.begin_events();
        server.boot().expect("power").expect("the catalog is read");
    });
    world
        .borrow_mut()
        .running(at)
        .cluster
        .advance(Role::Leading);
    at
}

/// All nodes have the same rows at one entry of the log.
fn compare_rows(world: &mut World, leader: usize) {
    for node in &mut world.nodes {
        node.is_cut_off = false;
        node.machine.disk.set_capacity(None);
    }
    world.running(leader).link.want_check();
    world.until("all have digests", |world| {
        (0..NODES).all(|at| world.running(at).digests.is_some())
    });
    let mut found = (0..NODES).map(|at| {
        let mut digests = world.running(at).digests.take().expect("they are there");
        digests.sort_by_key(|digest| (digest.shard, digest.collection));
        digests
    });
    let rows = found.next().expect("a node");
    for other_rows in found {
        let differing = rows
            .iter()
            .zip(&other_rows)
            .find(|(own, other)| own != other);
        assert!(rows == other_rows, "the replicas differ: {differing:?}");
    }
}

/// All nodes have the same rows, and their WALs give the same events.
fn compare(world: &Shared, leader: usize) {
    let streams = on(world, leader, |server| {
        ["ledger", "loaded"].map(|name| server.collection(name))
    });
    let world = &mut *world.borrow_mut();
    compare_rows(world, leader);
    let mut found = (0..NODES).map(|at| {
        let server = world.running(at).server.as_ref().expect("it is idle");
        streams.map(|id| server.events(id, CommitTs(u64::MAX - 1)))
    });
    let events = found.next().expect("a node");
    for other_events in found {
        assert!(events == other_events, "the streams of two nodes differ");
    }
}

/// Three nodes that follow.
fn start(seed: u64, planted: Planted, random: &mut Random) -> Shared {
    let node = |at: usize| {
        let mut machine = Machine::new(seed * 8 + at as u64);
        machine.is_replica = true;
        machine.page_faults = random.below(8) == 0;
        machine.faults.release_decisions_early = planted.release_decisions_early;
        machine.faults.slow_commits = planted.slow_commits;
        // The wall clocks differ by up to ten seconds.
        machine
            .time
            .0
            .store(random.below(10_000_000_000), Ordering::Relaxed);
        Node {
            machine,
            running: None,
            saved: Default::default(),
            is_cut_off: false,
        }
    };
    let world = Rc::new(RefCell::new(World {
        nodes: (0..NODES).map(node).collect(),
        log: Vec::new(),
        leader: None,
        proposed: VecDeque::new(),
        planted,
        random: Random::new(random.next()),
        sums: Rc::default(),
    }));
    (0..NODES).for_each(|at| world.borrow_mut().start(at));
    world
}

/// Runs tenures under faults. Gives a hash of all that has happened, and how many writes and reads were checked.
fn run(seed: u64, tenures: u64, planted: Planted) -> (u64, [u64; 2]) {
    let mut random = Random::new(seed);
    let world = start(seed, planted, &mut random);
    let mut leader = lead(&world);
    for sql in TABLES
        .into_iter()
        .chain(mixed::DEFINITIONS)
        .chain(OWN_TABLES)
    {
        on(&world, leader, |server| server.rows(sql)).expect("power");
    }
    let writers: Vec<Rc<RefCell<Known>>> = (0..WRITERS).map(|_| Rc::default()).collect();
    let (acknowledged, loaded) = (Rc::new(Cell::new(0)), Rc::new(Cell::new([0; 2])));
    for tenure in 1..=tenures {
        let replica = world.borrow_mut().running(leader).cluster.replica.clone();
        on(&world, leader, |server| {
            for (number, known) in (0..).zip(&writers) {
                let (client, random) = (server.connect(), Random::new(random.next()));
                let writer =
                    crowd::write(client, number, known.clone(), random, acknowledged.clone());
                server.spawn(connected(replica.clone(), writer));
            }
            server.spawn(connected(
                replica.clone(),
                load(server.connect(), loaded.clone()),
            ));
        });
        if planted.slow_commits {
            on(&world, leader, |server| {
                let before = server.overtakers();
                let is_enough = |server: &Server| server.overtakers() >= before + 20;
                server.until(is_enough).expect("power");
            });
            // No restart has replayed the leader's log yet.
            compare_rows(&mut world.borrow_mut(), leader);
        }
        let old = work_and_fail(&mut world.borrow_mut(), leader, seed.is_multiple_of(4));
        leader = lead(&world);
        on(&world, leader, |server| {
            crowd::settle(server, &writers, seed, tenure);
            let rows = number(server, "SELECT count(*) FROM loaded");
            assert!(
                loaded.replace([rows; 2]).contains(&rows),
                "a load is lost or incomplete"
            );
            server
                .rows(&format!("INSERT INTO tenures VALUES ({tenure})"))
                .expect("power");
        });
        if let Some(old) = old {
            if replica.holds_lease() || planted.link.no_lease_check {
                let seen = on(&world, old, |server| {
                    number(server, "SELECT max(n) FROM tenures")
                });
                assert_eq!(seen, tenure, "a former leader has answered");
            }
            world.borrow_mut().restart(old);
        }
    }
    compare(&world, leader);
    let world = world.borrow();
    let trace = world
        .nodes
        .iter()
        .fold(0, |all, node| all ^ node.machine.trace());
    (trace, [acknowledged.get(), world.sums.get()])
}

/// Lets the clients work, and ends the tenure. Gives the former leader if it runs on without knowing that.
fn work_and_fail(world: &mut World, leader: usize, at_decision: bool) -> Option<usize> {
    for _ in 0..6 {
        world.steps(WORK_STEPS_MAX / 3);
        world.disturb_follower();
        if world.random.below(20) == 0 {
            world.fill_disk(leader);
        }
    }
    if at_decision {
        world.stall_at_decision(leader);
    }
    world.depose();
    if at_decision || world.random.below(2) == 0 {
        world.restart_followers();
    }
    if world.random.below(3) == 0 {
        return Some(leader);
    }
    world.restart(leader);
    None
}

#[test]
fn replicas_are_equal_and_nothing_acknowledged_is_lost() {
    let first = setting("NODEDB_TEST_SEED", 1);
    let mut checked = [0; 2];
    for seed in first..first + setting("NODEDB_TEST_SEEDS", by_level(1, 2)) {
        let (_, [writes, reads]) = catch_unwind(|| run(seed, 3, Planted::default())).unwrap_or_else(|_| {
            panic!("replay with NODEDB_TEST_SEED={seed} cargo test --workspace --test sim replicas_are_equal")
        });
        checked = [checked[0] + writes, checked[1] + reads];
    }
    assert!(checked.iter().all(|count| *count > 0), "{checked:?}");
}

/// Followers apply in log order, so they show what each leader must have.
#[test]
fn replicas_are_equal_while_commits_overtake_each_other() {
    let planted = Planted {
        slow_commits: true,
        ..Planted::default()
    };
    run(setting("NODEDB_TEST_SEED", 1), by_level(1, 3), planted);
}

#[test]
fn a_cluster_goes_the_same_way_twice() {
    let seed = setting("NODEDB_TEST_SEED", 1);
    assert_eq!(
        run(seed, 1, Planted::default()),
        run(seed, 1, Planted::default())
    );
}

/// Tries every fourth seed from `first` on, which is one that is known to find it.
fn is_noticed(first: u64, plant: impl Fn(&mut Planted)) -> bool {
    let mut planted = Planted::default();
    plant(&mut planted);
    let fails = |seed: &u64| catch_unwind(AssertUnwindSafe(|| run(*seed, 3, planted))).is_err();
    let found = (first..first + 80).step_by(4).find(fails);
    eprintln!("found by seed {found:?}");
    found.is_some()
}

#[test]
fn an_answer_before_the_quorum_is_noticed() {
    assert!(is_noticed(1, |planted| planted.link.answer_before_quorum = true));
}

#[test]
fn a_missing_check_of_the_lease_is_noticed() {
    assert!(is_noticed(6, |planted| planted.link.no_lease_check = true));
}

#[test]
fn missing_numbers_of_a_tenure_are_noticed() {
    assert!(is_noticed(19, |planted| planted.link.ignore_numbers = true));
}

/// Whether a transaction is whole after all nodes have started again between its decision and one core's outcome. It
/// runs alone, because other transactions in doubt make a start read the decision anyway.
fn survives_without_outcome(seed: u64, planted: Planted) -> bool {
    let world = start(seed, planted, &mut Random::new(seed));
    let leader = lead(&world);
    on(&world, leader, |server| {
        let setup = "CREATE TABLE spread (id INT PRIMARY KEY, n INT);
                     CREATE SEQUENCE turns;
                     INSERT INTO spread SELECT generate_series(1, 65), 0";
        server.rows(setup).expect("power");
        let replica = server
            .worker
            .node
            .cluster()
            .expect("it has one")
            .replica
            .clone();
        // The second is logged by core 0, which decides the first.
        for sql in ["UPDATE spread SET n = n + 1", "SELECT setval('turns', 1)"] {
            let mut client = server.connect();
            let repeat = async move { while client.sql(sql).await.is_ok() {} };
            server.spawn(connected(replica.clone(), repeat));
        }
    });
    {
        let world = &mut *world.borrow_mut();
        world.stall_at_decision(leader);
        world.depose();
        world.restart_followers();
        world.restart(leader);
    }
    on(&world, lead(&world), |server| {
        number(server, "SELECT count(DISTINCT n) FROM spread") == 1
    })
}

#[test]
fn a_decision_that_is_released_early_is_noticed() {
    let planted = Planted {
        release_decisions_early: true,
        ..Planted::default()
    };
    let found = (1..=40).find(|seed| !survives_without_outcome(*seed, planted));
    eprintln!("found by seed {found:?}");
    let seed = found.expect("a seed finds it");
    assert!(survives_without_outcome(seed, Planted::default()));
}
