//! The nodes of both sides of a simulated split, their two logs, their clients and their faults.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};

use nodedb_bridge::clock::TimeSource;
use nodedb_cluster::link::{Body, Command, Link, Sequence, SplitEntry};
use nodedb_cluster::version::GROUPS;
use nodedb_control::session::groups::{self, split};
use nodedb_data::io::sim::TearVariant;
use nodedb_data::store::ids::IdSpace;
use nodedb_data::wal::RecordKind;
use nodedb_data::wal::codec::records_of;
use nodedb_transaction::catalog::split::{Outcome, Stage};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::cluster::{Cluster, Role};
use nodedb_transaction::node::groups::splits::{Faults, Splitter};
use nodedb_transaction::node::groups::{Answer, Location, Route, Sender, no_answer};
use nodedb_transaction::persist::{self, boot, follower};
use nodedb_types::{CollectionId, DatabaseId};

use super::script::{Board, Letter, Member, Script};
use crate::machine::{Client, Machine, Server};
use crate::workload::random::Random;

pub const SOURCE: u16 = 0;
pub const NEW: u16 = 1;
/// The first stays in the source, and the second moves.
pub const DATABASES: [&str; 2] = ["kept", "moved"];

const VOTERS: u64 = 2;
/// The time that a step skips, so that jobs with a pause of a second run often.
const SKIPPED_NS: u64 = 4_000_000;
const STEPS_PER_SECOND: u64 = 1_000_000_000 / SKIPPED_NS;
const STEPS_MAX: u64 = 400_000;

/// The client of one database. It follows the database to whichever leader serves it.
#[derive(Default)]
pub struct Writer {
    is_on: bool,
    last: u64,
    /// The clients that wait for a commit.
    busy: Rc<()>,
    pub acknowledged: Vec<u64>,
}

/// How far a start has come on its way to the lead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Following,
    Elected,
    /// A task works on the next phase.
    Waiting,
    /// It has found that it must log this entry, if any.
    Read(Option<SplitEntry>),
    Logging,
    Booted,
    Leading,
    Cancelled,
}

struct Running {
    server: Server,
    link: Link,
    script: Script,
    phase: Rc<Cell<Phase>>,
    /// The sequence after each entry that is not yet resumable.
    fed: VecDeque<(u64, Sequence)>,
}

struct Node {
    machine: Machine,
    id: u64,
    group: u16,
    /// `None` once it has stopped for good.
    running: Option<Running>,
    /// The position in its group's log up to which the WALs are durable.
    saved: (u64, Sequence),
}

#[derive(Default)]
struct Log {
    committed: Vec<Command>,
    proposed: VecDeque<Command>,
    leader: Option<usize>,
}

pub struct World {
    nodes: Vec<Node>,
    logs: [Log; 2],
    board: Arc<Mutex<Board>>,
    planted: Faults,
    random: Random,
    steps: u64,
    /// The split in which the replicas have founded their group.
    founded: Option<SplitEntry>,
    /// The ids of each database and of its tables.
    databases: Vec<(DatabaseId, BTreeSet<CollectionId>)>,
    has_new_group_served: bool,
    pub writers: [Rc<RefCell<Writer>>; 2],
    pub timeout_seconds: u32,
    pub faults_left: u32,
    fault_due: Option<u64>,
    /// Whether a partition begins when the new group is founded, so that `done` races the cancellation.
    races_the_timeout: bool,
    /// Until this step no request reaches the other group. With the flag they do, and their answers are lost.
    partition: (u64, bool),
}

async fn pause(worker: &Worker, steps: u64) {
    let at = worker.runtime.now_ns() + steps * SKIPPED_NS;
    worker.runtime.sleep_until(at).await;
}

/// Commits pairs of rows for as long as its leader serves the database. It keeps its session, as a client does.
async fn write(worker: Rc<Worker>, database: &'static str, writer: Rc<RefCell<Writer>>) {
    let mut client = None;
    loop {
        pause(&worker, 200).await;
        client = client.or_else(|| Client::in_database(&worker, database).ok());
        let Some(client) = client.as_mut().filter(|_| writer.borrow().is_on) else {
            continue;
        };
        writer.borrow_mut().last += 1;
        let (n, _busy) = (writer.borrow().last, writer.borrow().busy.clone());
        let sql = format!("INSERT INTO ledger (n) VALUES ({n}), ({n})");
        client.sql(&sql).await.expect("a commit");
        writer.borrow_mut().acknowledged.push(n);
    }
}

/// Loads the catalog. The leader of a new group then waits for the outcome of its split.
async fn activate(worker: Rc<Worker>, founded: Option<SplitEntry>) -> Phase {
    boot::boot(&worker).await.expect("the catalog is read");
    while let Some(entry) = founded.filter(|_| !split::is_adopted(&worker.node)) {
        let source = Route {
            group: SOURCE,
            generation: 0,
            addresses: Vec::new(),
        };
        match split::adopt(worker.clone(), source, entry.id).await {
            Ok(Outcome::Done) => {}
            Ok(Outcome::Pending) => pause(&worker, 100).await,
            Ok(Outcome::Cancelled) => return Phase::Cancelled,
            Err(failure) => panic!("the new group has failed: {failure:?}"),
        }
    }
    Phase::Booted
}

impl Running {
    /// Runs a task whose result is the next phase.
    fn work(&self, task: impl Future<Output = Phase> + 'static) {
        let phase = self.phase.clone();
        phase.set(Phase::Waiting);
        self.server.spawn(async move { phase.set(task.await) });
    }
}

impl World {
    pub fn new(seed: u64, replicas: u64, planted: Faults) -> World {
        let (mut random, mut board) = (Random::new(seed), Board::default());
        let node = |id: u64| {
            let member = if id <= VOTERS {
                Member::Voter
            } else {
                Member::Replica
            };
            board.members[0].insert(id, member);
            let mut machine = Machine::new(seed * 8 + id);
            (machine.is_replica, machine.page_faults) = (true, false);
            machine.space = IdSpace {
                ids_per_range: 64,
                id_ranges: 256,
            };
            // The wall clocks differ by up to ten seconds.
            (machine.time.0).store(random.below(10_000_000_000), Ordering::Relaxed);
            Node {
                machine,
                id,
                group: SOURCE,
                running: None,
                saved: Default::default(),
            }
        };
        let nodes = (1..=VOTERS + replicas).map(node).collect();
        let mut world = World {
            nodes,
            logs: Default::default(),
            board: Arc::new(Mutex::new(board)),
            planted,
            steps: 0,
            founded: None,
            databases: Vec::new(),
            has_new_group_served: false,
            writers: Default::default(),
            timeout_seconds: *random.pick(&[2, 4, 6, 8]),
            faults_left: 0,
            fault_due: None,
            races_the_timeout: seed.is_multiple_of(2),
            partition: (0, false),
            random,
        };
        (0..world.nodes.len()).for_each(|at| world.start(at));
        world
    }

    fn board(&self) -> MutexGuard<'_, Board> {
        self.board.lock().expect("no holder has panicked")
    }

    pub fn replicas(&self) -> Vec<u64> {
        (VOTERS + 1..=self.nodes.len() as u64).collect()
    }

    fn start(&mut self, at: usize) {
        let (cores, node) = (*self.random.pick(&[1, 2, 3]), &mut self.nodes[at]);
        let started = node.machine.recovered(cores).expect("power");
        let mut server = started.expect("a start");
        let (ends, worker) = (
            server.raft_ends.take().expect("rings"),
            server.worker.clone(),
        );
        let script = Script {
            board: self.board.clone(),
            group: node.group,
            id: node.id,
            closed: Arc::default(),
            must_step_down: Arc::default(),
        };
        ends.replica.activate_version(GROUPS);
        let cluster = Cluster::new(Box::new(script.clone()), ends.replica.clone());
        let splits = &worker.node.groups.splits;
        assert!(worker.node.sessions.cluster.set(Arc::new(cluster)).is_ok());
        assert!(splits.splitter.set(Box::new(script.clone())).is_ok());
        assert!(splits.faults.set(self.planted).is_ok());
        let mut link = Link::new(ends, worker.node.clock.clone(), node.saved.0, node.saved.1);
        link.eager_bytes = 1;
        server.spawn(follower::follow(worker));
        node.running = Some(Running {
            server,
            link,
            script,
            phase: Rc::new(Cell::new(Phase::Following)),
            fed: VecDeque::new(),
        });
    }

    /// Ends a node by a loss of power or a kill. Some of a leader's proposals are committed all the same.
    fn stop(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let log = &mut self.logs[usize::from(node.group)];
        if log.leader.take_if(|leader| *leader == at).is_some() {
            let kept = self.random.below(log.proposed.len() as u64 + 1);
            log.committed
                .extend(log.proposed.drain(..).take(kept as usize));
        }
        node.running = None;
        match self.random.below(3) {
            0 => node.machine.restart(TearVariant::LoseUnsynced),
            1 => node.machine.restart(TearVariant::Subset),
            _ => node.machine.disk.kill(),
        }
    }

    fn restart(&mut self, at: usize) {
        if self.nodes[at].running.is_some() {
            self.stop(at);
            self.start(at);
        }
    }

    /// Elects a voter of a group without a leader, if a majority runs.
    fn elect(&mut self, group: u16) {
        let is_voter = |node: &Node| node.group == group && (group == NEW || node.id <= VOTERS);
        let may_stand =
            |at: &usize| is_voter(&self.nodes[*at]) && self.nodes[*at].running.is_some();
        let voters = Vec::from_iter((0..self.nodes.len()).filter(may_stand));
        let has_majority = group == SOURCE || 2 * voters.len() > self.replicas().len();
        let log = &mut self.logs[usize::from(group)];
        if log.leader.is_some() || !has_majority || self.random.below(50) > 0 {
            return;
        }
        let at = *self.random.pick(&voters);
        let node = &mut self.nodes[at];
        let running = node.running.as_mut().expect("it runs");
        let cluster = running.server.worker.node.cluster().expect("it has one");
        cluster.advance(Role::Promoting);
        running.server.end_tasks();
        running.phase.set(Phase::Elected);
        let begin = (running.link).begin(self.random.next(), node.machine.time.unix_ms());
        log.proposed.push_back(begin);
        log.leader = Some(at);
    }

    /// Takes an elected node through its promotion, in the order of the server.
    fn promote(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let running = node.running.as_mut().expect("a leader runs");
        let worker = running.server.worker.clone();
        match running.phase.get() {
            Phase::Elected if !running.link.ends().replica.is_promoted() => {}
            Phase::Elected if running.script.leaving().is_empty() => {
                running.phase.set(Phase::Logging)
            }
            Phase::Elected => running.work(async move {
                let stored = persist::split::read(&worker).await.expect("a read");
                let cut = stored.filter(|own| own.stage == Stage::Cut);
                Phase::Read(cut.map(|own| SplitEntry {
                    id: own.id,
                    group: NEW,
                }))
            }),
            Phase::Read(entry) => {
                if let Some(entry) = entry {
                    running.link.want_split(entry);
                    running.script.reached("logged");
                }
                running.phase.set(Phase::Logging);
            }
            Phase::Logging if !running.link.wants_split() => {
                running.server.begin_events();
                running.work(activate(worker, self.founded.filter(|_| node.group == NEW)));
            }
            Phase::Booted => {
                worker
                    .node
                    .cluster()
                    .expect("it has one")
                    .advance(Role::Leading);
                running.server.scheduler.start();
                for (database, writer) in DATABASES.into_iter().zip(&self.writers) {
                    running
                        .server
                        .spawn(write(worker.clone(), database, writer.clone()));
                }
                running.phase.set(Phase::Leading);
            }
            Phase::Leading if running.script.must_step_down.load(Ordering::Relaxed) => {
                self.restart(at)
            }
            Phase::Cancelled => self.stop(at),
            _ => {}
        }
    }

    /// One turn of a node. Returns the split if the node is ready to leave in it.
    fn turn(&mut self, at: usize) -> Option<(SplitEntry, Sequence)> {
        let node = &mut self.nodes[at];
        let (running, time) = (node.running.as_mut()?, &node.machine.time);
        time.0.fetch_add(SKIPPED_NS, Ordering::Relaxed);
        let (link, log) = (&mut running.link, &mut self.logs[usize::from(node.group)]);
        if log.leader == Some(at) {
            (link.ends().replica).extend_lease(time.monotonic_ns() + 100 * SKIPPED_NS);
        }
        (0..4).for_each(|_| running.server.step());
        let mut departure = None;
        while self.random.below(2) == 0
            && link.has_room()
            && let Some(command) = log.committed.get(link.fed() as usize)
        {
            departure = link.split_in(command).filter(|_| node.id > VOTERS);
            if departure.is_some() {
                break;
            }
            link.feed(link.fed() + 1, Some(command));
            running.fed.push_back((link.fed(), link.sequence()));
        }
        link.advance();
        (running.script.closed).store(link.closed().0, Ordering::Relaxed);
        while let Some(saved) = (running.fed).pop_front_if(|(index, _)| *index <= link.resumable())
        {
            node.saved = saved;
        }
        link.gather();
        log.proposed.extend(link.next_step(time.unix_ms()));
        departure.filter(|_| link.is_settled())
    }

    fn found(&mut self, at: usize, (entry, sequence): (SplitEntry, Sequence)) {
        self.stop(at);
        let node = &mut self.nodes[at];
        (node.group, node.saved, self.founded) = (NEW, (0, sequence), Some(entry));
        let (id, mut board) = (node.id, self.board());
        board.members[1].insert(id, Member::Voter);
        board.has_stepped = true;
        drop(board);
        self.start(at);
    }

    fn leader(&self, group: u16) -> Option<&Running> {
        let at = self.logs[usize::from(group)].leader?;
        let running = self.nodes[at].running.as_ref()?;
        (running.phase.get() == Phase::Leading).then_some(running)
    }

    fn deliver(&self, letter: Letter) {
        let (is_cut, reaches) = (
            letter.from != letter.to && self.steps < self.partition.0,
            self.partition.1,
        );
        let Some(leader) = self.leader(letter.to).filter(|_| !is_cut || reaches) else {
            // The sender may have stopped.
            let _ = letter.reply.send(Err(no_answer(letter.to)));
            return;
        };
        let sender = Sender::Node {
            group: letter.from,
            generation: letter.from.into(),
        };
        let answer = groups::answer(leader.server.worker.clone(), sender, letter.message);
        leader.server.spawn(async move {
            if let Some(answer) = answer.await.filter(|_| !is_cut) {
                // As above.
                let _ = letter.reply.send(Ok(Answer::encode(answer)));
            }
        });
    }

    /// Lets something go wrong, mostly a moment after a step of the split.
    fn disturb(&mut self) {
        let has_stepped = std::mem::take(&mut self.board().has_stepped);
        if self.faults_left == 0 {
            return;
        }
        if self.races_the_timeout && self.founded.is_some() {
            self.races_the_timeout = false;
            self.begin_partition(false);
        }
        if self.fault_due.is_none() && self.random.below(if has_stepped { 3 } else { 5_000 }) == 0 {
            let delay_max = *self.random.pick(&[1, 30, 300]);
            self.fault_due = Some(self.steps + self.random.below(delay_max));
        }
        if self.fault_due.take_if(|due| *due <= self.steps).is_none() {
            return;
        }
        self.faults_left -= 1;
        let any = self.random.below(self.nodes.len() as u64) as usize;
        match self.random.below(7) {
            side @ 0..=1 => self.restart(self.logs[side as usize].leader.unwrap_or(any)),
            2 => self.restart(any),
            3 => (0..self.nodes.len()).for_each(|at| self.restart(at)),
            kind => self.begin_partition(kind == 4),
        }
    }

    /// Cuts the sides off from each other for about as long as the timeout of the split.
    fn begin_partition(&mut self, loses_only_answers: bool) {
        let steps = u64::from(self.timeout_seconds) * STEPS_PER_SECOND;
        let until = self.steps + steps / 2 + self.random.below(steps + 2 * STEPS_PER_SECOND);
        self.partition = (until, loses_only_answers);
    }

    /// No leader serves what the other group has served, and none has deleted what it may have to serve again (G2, G5).
    fn check_owners(&mut self) {
        let [(kept, _), (moved, _)] = self.databases[..] else {
            return;
        };
        let node = |group| Some(self.leader(group)?.server.worker.node.clone());
        let (source, new) = (node(SOURCE), node(NEW));
        if let Some(new) = new {
            assert!(new.locate(kept) != Location::Here, "{kept} has two owners");
            self.has_new_group_served |= new.locate(moved) == Location::Here;
        }
        let Some(source) = source else { return };
        let is_shared = self.has_new_group_served && source.locate(moved) == Location::Here;
        assert!(!is_shared, "{moved} has two owners");
        let is_done = self.stage(SOURCE).map(Stage::outcome) == Some(Outcome::Done);
        assert!(
            is_done || !self.has_new_group_served,
            "the new group has served {moved} before done"
        );
        let catalog = source.catalogs.get(moved).expect("a catalog").load();
        let is_empty = catalog.all_collections().next().is_none();
        assert!(
            !is_empty || self.has_new_group_served,
            "the source has deleted {moved} before the new group has opened it"
        );
    }

    fn step(&mut self) {
        self.steps += 1;
        self.disturb();
        for group in [SOURCE, NEW] {
            self.elect(group);
            let log = &mut self.logs[usize::from(group)];
            if self.random.below(3) == 0 {
                log.committed.extend(log.proposed.pop_front());
            }
            if let Some(at) = log.leader {
                self.promote(at);
            }
        }
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            let is_member = self.board().members[usize::from(node.group)].contains_key(&node.id);
            if !is_member && node.running.is_some() {
                self.stop(at);
            } else if let Some(departure) = self.turn(at) {
                self.found(at, departure);
            }
        }
        if self.random.below(4) == 0 {
            let letters = std::mem::take(&mut self.board().letters);
            letters.into_iter().for_each(|letter| self.deliver(letter));
        }
        self.check_owners();
    }

    pub fn until(&mut self, what: &str, done: impl Fn(&World) -> bool) {
        for _ in 0..STEPS_MAX {
            if done(self) {
                return;
            }
            self.step();
        }
        let problem = |group| {
            self.leader(group)?
                .server
                .worker
                .node
                .groups
                .splits
                .problem()
        };
        let states = [SOURCE, NEW].map(|group| (self.stage(group), problem(group)));
        panic!("it never happens that {what}: {states:?}");
    }

    /// Waits until a group has a leader, and returns its worker.
    pub fn serving(&mut self, group: u16) -> Rc<Worker> {
        self.until("a node leads", |world| world.leader(group).is_some());
        self.leader(group).expect("it leads").server.worker.clone()
    }

    /// Runs a future on a group's leader to its end. No fault may be left.
    pub fn run<T: 'static>(&mut self, group: u16, task: impl Future<Output = T> + 'static) -> T {
        let output = Rc::new(RefCell::new(None));
        let (into, leader) = (output.clone(), self.leader(group).expect("it leads"));
        leader
            .server
            .spawn(async move { drop(into.replace(Some(task.await))) });
        self.until("a task ends", |_| output.borrow().is_some());
        output.take().expect("it has ended")
    }

    /// The stage of the split, as the leader of a group has it.
    pub fn stage(&self, group: u16) -> Option<Stage> {
        let catalog = self.leader(group)?.server.worker.node.catalogs.shared();
        Some(catalog.directory().split.as_ref()?.stage)
    }

    /// Waits until each database has some more acknowledged commits.
    fn write_some(&mut self) {
        let count = |writer: &Rc<RefCell<Writer>>| writer.borrow().acknowledged.len();
        let before = self.writers.each_ref().map(count);
        self.until("each database commits", |world| {
            (world.writers.iter().zip(before)).all(|(writer, had)| count(writer) >= had + 2)
        });
    }

    pub fn begin_load(&mut self) {
        let worker = self.serving(SOURCE);
        for (name, writer) in DATABASES.into_iter().zip(&self.writers) {
            let catalog = worker.in_database(name).expect("it exists").catalog.load();
            let tables = catalog.all_collections().map(|table| table.id).collect();
            self.databases.push((catalog.database_id(), tables));
            writer.borrow_mut().is_on = true;
        }
        self.write_some();
    }

    /// Ends the faults with a restart of all nodes.
    pub fn end_faults(&mut self) {
        (self.faults_left, self.partition) = (0, (0, false));
        (0..self.nodes.len()).for_each(|at| self.restart(at));
    }

    pub fn end_load(&mut self) {
        self.write_some();
        for writer in &self.writers {
            writer.borrow_mut().is_on = false;
        }
        self.until("the clients are idle", |world| {
            (world.writers.iter()).all(|writer| Rc::strong_count(&writer.borrow().busy) == 1)
        });
    }

    /// From the entry of the split on, each log has rows only of the databases that its group has in the end (G2).
    pub fn check_logs(&self, is_done: bool) {
        let is_split = |command: &Command| {
            matches!(
                command,
                Command::Step {
                    body: Body::Split(_),
                    ..
                }
            )
        };
        let after_split = self.logs[0]
            .committed
            .iter()
            .skip_while(|own| !is_split(own));
        let source = (SOURCE, Vec::from_iter(after_split));
        let new = (NEW, Vec::from_iter(&self.logs[1].committed));
        for (group, commands) in [source, new] {
            let bodies = commands.into_iter().filter_map(|command| match command {
                Command::Step {
                    body: Body::Records(records),
                    ..
                } => Some(&records.0),
                _ => None,
            });
            let headers = bodies
                .flat_map(|body| records_of(body))
                .map(|own| own.header);
            let rows =
                headers.filter(|own| matches!(own.kind, RecordKind::Rows | RecordKind::Prepare));
            let written = BTreeSet::from_iter(rows.map(|own| own.collection));
            let owners = [SOURCE, if is_done { NEW } else { SOURCE }];
            for ((id, tables), owner) in self.databases.iter().zip(owners) {
                let is_allowed = owner == group || written.is_disjoint(tables);
                assert!(
                    is_allowed,
                    "group {group} has written to {id} after the split"
                );
            }
        }
    }
}
