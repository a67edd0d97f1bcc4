//! The task that connects one set of cores to Raft: it feeds them committed entries, proposes their records, and keeps
//! their lease.
//!
//! A refused proposal, a lost lease and a new term each end the tenure (R3).

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use nodedb_bridge::replica::NOT_COMMITTING;
use openraft::impls::ProgressResponder;
use openraft::{EntryPayload, ServerState};
use tokio::sync::{mpsc, oneshot};

use crate::ancestry::OUTDATED;
use crate::departure::Departure;
use crate::history::contradicted;
use crate::identity::random;
use crate::link::{Body, Command, Link, Sequence, SplitEntry};
use crate::roles::Roles;
use crate::shared::{Event, LEASE, Shared};
use crate::types::{Entry, LeaderId, NodeId, Position, lock};

/// The leader relies on less than its lease, because monotonic clocks drift.
const TRUSTED_LEASE: Duration = Duration::from_millis(950);
const _: () = assert!(TRUSTED_LEASE.as_millis() < LEASE.as_millis());
/// Pauses between two looks at the cores: while a task waits for them, and otherwise.
const POLL_SOON: Duration = Duration::from_millis(1);
const POLL: Duration = Duration::from_millis(100);
/// After a handover the node lets the others elect a leader for so long.
const HANDOVER_PAUSE: Duration = Duration::from_secs(3);

/// A command from the server to the Raft driver, the task that connects the cores to Raft.
pub enum Order {
    BeginTenure,
    /// Ends this node's tenure as leader, and asks another node to take over: the given node, or else the most suitable
    /// one. The oneshot channel is signalled afterwards.
    HandOver(Option<NodeId>, oneshot::Sender<()>),
    Check,
    /// Proposes the entry of a split. The sender is dropped afterwards, or when the tenure is over.
    Split(SplitEntry, oneshot::Sender<()>),
}

pub struct Driver {
    shared: Arc<Shared>,
    link: Link,
    /// After the last entry that was fed.
    position: Position,
    /// The positions of the entries after the resumable one.
    positions: VecDeque<Position>,
    /// Committed entries that were read, and for which the cores had no room.
    unfed: VecDeque<Entry>,
    /// The term of the tenure.
    leader: Option<LeaderId>,
    /// Whether each proposal in flight is accepted.
    proposals: FuturesUnordered<BoxFuture<'static, bool>>,
    /// Held until the entry of a split is proposed.
    splitting: Option<oneshot::Sender<()>>,
    /// Whether this node has reached the entry at which it leaves its group. It delivers nothing more then.
    has_left: bool,
    /// The server gets this when the cores have made all earlier entries durable.
    departure: Option<Departure>,
    has_offered: bool,
    has_told_over: bool,
    /// When the node's health was last looked at.
    looked: Instant,
    /// The cluster's time in Unix milliseconds, and when that was.
    time: (u64, Instant),
}

impl Driver {
    pub fn new(shared: Arc<Shared>, link: Link, position: Position) -> Driver {
        Driver {
            time: (shared.cluster_time_ms(), Instant::now()),
            shared,
            link,
            position,
            positions: VecDeque::new(),
            unfed: VecDeque::new(),
            leader: None,
            proposals: FuturesUnordered::new(),
            splitting: None,
            has_left: false,
            departure: None,
            has_offered: false,
            has_told_over: false,
            looked: Instant::now(),
        }
    }

    /// Runs the loop that connects the cores to Raft: it proposes their WAL records and delivers committed entries to them.
    /// It ends when `orders`, the channel of commands from the server, is closed.
    pub async fn run(mut self, mut orders: mpsc::Receiver<Order>) -> io::Result<()> {
        let (shared, wake) = (self.shared.clone(), self.link.ends().wake.clone());
        let woken = crate::watch::watch(wake.clone())?;
        let mut committed = shared.committed.subscribe();
        let mut roles = Roles::new(shared.raft());
        // reason: the lease runs out, and cores publish their progress, without a wake-up.
        let mut timer = std::pin::pin!(tokio::time::sleep(POLL));
        let ended = loop {
            let last = committed.borrow_and_update().index();
            if let Err(error) = self.step(last).await {
                break Err(error);
            }
            let is_awaited = shared.progress.waiters.load(Ordering::Relaxed) > 0;
            let is_urgent = self.link.fed() < last && !self.is_over() && !self.has_left
                || is_awaited && self.link.applied() < self.link.fed();
            let soon = tokio::time::Instant::now() + POLL_SOON;
            if is_urgent && timer.deadline() > soon {
                timer.as_mut().reset(soon);
            }
            // While an entry is in flight, the cores' next proposals wait for its commit.
            if (self.link.is_idle() || !self.link.has_tenure()) && !self.is_over() {
                wake.prepare_sleep();
                if self.link.has_news() {
                    wake.force();
                }
            }
            tokio::select! {
                biased;
                order = orders.recv() => match order {
                    Some(order) => self.obey(order).await?,
                    None => break Ok(()),
                },
                Some(is_accepted) = self.proposals.next() => if !is_accepted && !self.link.faults.ignore_numbers {
                    self.end("Raft has refused a proposal");
                },
                () = &mut timer => timer.as_mut().reset(tokio::time::Instant::now() + POLL),
                _ = committed.changed() => {}
                Ok(mut ready) = woken.readable() => {
                    ready.clear_ready();
                    wake.drain();
                }
                true = roles.changed() => self.looked -= POLL,
                () = shared.progress.wanted.notified() => {}
            }
            wake.awake();
        };
        self.link.ends().end_tenure();
        self.publish();
        ended
    }

    fn is_over(&self) -> bool {
        self.link.ends().replica.is_over()
    }

    async fn step(&mut self, committed: u64) -> io::Result<()> {
        self.keep_lease();
        if self.looked.elapsed() >= POLL / 2 {
            self.look_at_health().await;
        }
        self.link.advance();
        self.feed(committed).await?;
        loop {
            if let Some(checked) = self.link.gather() {
                self.shared.progress.checked.send_replace(checked);
            }
            match self.link.next_step(self.wall_ms()) {
                Some(step) => self.propose(step).await,
                None => break,
            }
        }
        self.link.ring();
        self.publish();
        if self.is_over() || !self.link.wants_split() {
            self.splitting = None;
        }
        if let Some(departure) = self.departure.take_if(|_| self.link.is_settled()) {
            self.shared.host.tell(Event::Split(Box::new(departure)));
        }
        if self.is_over() && !std::mem::replace(&mut self.has_told_over, true) {
            self.shared.host.tell(Event::TenureOver);
        }
        Ok(())
    }

    async fn feed(&mut self, committed: u64) -> io::Result<()> {
        if self.link.faults.feed_nothing || self.has_left {
            return Ok(());
        }
        if self.unfed.is_empty() && self.link.fed() < committed && !self.is_over() {
            let range = self.link.fed() + 1..committed + 1;
            self.unfed = self.shared.log.read_some(range).await?.into();
            assert!(
                self.unfed
                    .back()
                    .is_none_or(|last| last.log_id.index <= committed),
                "only committed entries are fed"
            );
        }
        while self.link.has_room()
            && let Some(entry) = self.unfed.pop_front()
        {
            self.position.check_next(&entry)?;
            let (index, progress) = (entry.log_id.index, &self.shared.progress);
            let command = match &entry.payload {
                EntryPayload::Normal(command) => Some(command),
                _ => None,
            };
            if command.is_some_and(|command| self.link.sequence().is_foreign(command)) {
                // An outdated node has led twice in one term, and this log has the beginning of its other tenure.
                self.shared
                    .host
                    .tell(Event::Failed(contradicted(index - 1)));
                self.link.ends().end_tenure();
                self.unfed.clear();
                break;
            }
            // The position never passes this entry, so a restart meets it again.
            if let Some(split) = command.and_then(|command| self.link.split_in(command))
                && let Some(departure) = self.departure_at(split)
            {
                (self.has_left, self.departure) = (true, Some(departure));
                self.unfed.clear();
                break;
            }
            // Before the cores can apply it: a read point must cover what they have applied.
            progress.fed.store(index, Ordering::SeqCst);
            // The hashes of `CHECK CLUSTER` depend on the version.
            let replica = &self.link.ends().replica;
            replica.activate_version(self.position.version());
            self.link.feed(index, command);
            if let Some(Command::Step {
                body: Body::Check, ..
            }) = command
            {
                progress.check_index.send_replace(index);
            }
            self.position.advance(&entry);
            self.position.sequence = self.link.sequence();
            self.positions.push_back(self.position.clone());
        }
        let replica = &self.link.ends().replica;
        replica.activate_version(self.position.version());
        Ok(())
    }

    /// Returns `None` unless this node leaves in the split whose entry is the next one.
    fn departure_at(&self, split: (SplitEntry, Sequence)) -> Option<Departure> {
        let (shared, own) = (&self.shared, &self.shared.profile);
        let address_of = |node| shared.address_of(node);
        Departure::at((own.group, own.node), address_of, &self.position, split)
    }

    fn publish(&mut self) {
        self.link.advance();
        let (progress, applied) = (&self.shared.progress, self.link.applied());
        progress
            .closed
            .store(self.link.closed().0, Ordering::SeqCst);
        let change = |known: &mut u64| std::mem::replace(known, applied) != applied;
        progress.applied.send_if_modified(change);
        let resumable = self.link.resumable();
        assert_eq!(
            self.position.index(),
            self.link.fed(),
            "the position is that of the last fed entry"
        );
        let passed = self.positions.partition_point(|at| at.index() <= resumable);
        if let Some(position) = self.positions.drain(..passed).next_back() {
            assert_eq!(position.index(), resumable, "each fed entry has a position");
            *lock(&self.shared.resumable) = position;
        }
    }

    /// The cluster's time. It is never ahead of this node's own, and does not follow that when it jumps ahead.
    fn wall_ms(&self) -> u64 {
        let (then_ms, then) = self.time;
        let cluster_ms = then_ms + then.elapsed().as_millis() as u64;
        cluster_ms.min(self.shared.time.unix_ms())
    }

    async fn propose(&mut self, command: Command) {
        assert!(self.link.has_tenure(), "a proposal belongs to a tenure");
        let (responder, result) = ProgressResponder::complete_only();
        let leader = self.leader.expect("only a leader proposes");
        let write = self.shared.raft().write(command).with_leader(leader);
        if write.responder(responder).await.is_err() {
            return self.end("Raft has stopped");
        }
        let is_accepted = async { matches!(result.await, Ok(Ok(_))) };
        self.proposals.push(Box::pin(is_accepted));
    }

    /// The term in which this node leads, and for how much longer a majority is sure to follow it.
    fn lease(&self) -> Option<(LeaderId, Duration)> {
        self.shared.metrics(|metrics| {
            let is_alone = metrics.membership_config.voter_ids().eq([metrics.id]);
            let age = if is_alone || self.link.faults.no_lease_check {
                Duration::ZERO
            } else {
                openraft::Instant::elapsed(&*metrics.last_quorum_acked?)
            };
            let left = TRUSTED_LEASE.checked_sub(age)?;
            (metrics.state == ServerState::Leader).then_some((metrics.vote.leader_id, left))
        })
    }

    fn keep_lease(&mut self) {
        if self.leader.is_none() || self.is_over() {
            return;
        }
        // The clock is read first, so that a pause of this thread makes the lease shorter.
        let now_ns = self.shared.time.monotonic_ns();
        match self.lease() {
            Some((leader, left)) if Some(leader) == self.leader => {
                let replica = &self.link.ends().replica;
                replica.extend_lease(now_ns + left.as_nanos() as u64);
            }
            None if self.link.faults.ignore_numbers && self.shared.is_elected() => {}
            _ => self.end("a majority no longer follows this node"),
        }
    }

    fn end(&mut self, why: &str) {
        if !self.is_over() && self.link.has_tenure() {
            tracing::warn!("this node is no longer the leader: {why}");
        }
        self.link.ends().end_tenure();
    }

    /// Offers a tenure to the server, or hands the lead to a healthier node (R6).
    async fn look_at_health(&mut self) {
        let shared = self.shared.clone();
        self.looked = Instant::now();
        self.time = (shared.cluster_time_ms(), self.looked);
        if shared.has_resigned() && self.link.has_tenure() {
            self.end(NOT_COMMITTING);
        }
        // A copy from the time when this node was the only voter elects itself before another node can call (R9).
        let is_outdated = shared.ancestry.is_outdated();
        if is_outdated && self.link.has_tenure() {
            self.end(OUTDATED);
        }
        if self.is_over() || self.lease().is_none() || shared.is_handing_over() {
            return;
        }
        // A successor would need the entries that do not arrive.
        if let Some(problem) = shared
            .problem()
            .filter(|problem| *problem != NOT_COMMITTING)
            && let Some(successor) = shared.successor()
        {
            if self.link.has_tenure() {
                self.end(problem);
            }
            assert!(
                self.is_over() || !self.link.has_tenure(),
                "the lease ends before a transfer"
            );
            return shared.hand_over(successor).await;
        }
        if !is_outdated && !std::mem::replace(&mut self.has_offered, true) {
            shared.host.tell(Event::Elected);
        }
    }

    async fn obey(&mut self, order: Order) -> io::Result<()> {
        match order {
            Order::BeginTenure => match self.lease() {
                Some((leader, _)) if !self.is_over() && !self.shared.is_handing_over() => {
                    self.leader = Some(leader);
                    self.keep_lease();
                    let begin = self
                        .link
                        .begin(u64::from_le_bytes(random()?), self.wall_ms());
                    self.propose(begin).await;
                }
                _ => self.end("leadership was lost before the node began to accept writes"),
            },
            Order::HandOver(to, done) => {
                // A transfer lets the successor win within this node's lease, so that must end first.
                self.link.ends().end_tenure();
                if self.shared.is_elected()
                    && let Some(to) = to.or_else(|| self.shared.successor())
                {
                    self.shared.hand_over(to).await;
                }
                // The server waits for it.
                let _ = done.send(());
            }
            Order::Check => self.link.want_check(),
            Order::Split(split, proposed) => {
                self.link.want_split(split);
                self.splitting = Some(proposed);
            }
        }
        Ok(())
    }
}

impl Shared {
    /// Hands the leadership to another node if this node was elected while still loading its data. Such a node has no cores
    /// and no Raft driver yet.
    pub async fn hand_over_if_loading(&self) {
        let is_loading = self.is_elected() && self.cores().is_none() && !self.is_handing_over();
        if is_loading && let Some(successor) = self.successor() {
            self.hand_over(successor).await;
        }
    }

    fn is_handing_over(&self) -> bool {
        let term = self.metrics(|metrics| metrics.current_term);
        let handed_over = *lock(&self.handed_over);
        handed_over.is_some_and(|(of, at)| of == term && at.elapsed() < HANDOVER_PAUSE)
            || self.has_resigned()
    }

    /// Whether this node has given up the lead a moment ago, because its entries did not commit (R10).
    pub fn has_resigned(&self) -> bool {
        lock(&self.progress.stall).has_resigned()
    }

    /// Asks Raft to let another node lead. No tenure may be open.
    async fn hand_over(&self, to: NodeId) {
        tracing::info!(node = to, "transferring leadership");
        let term = self.metrics(|metrics| metrics.current_term);
        *lock(&self.handed_over) = Some((term, Instant::now()));
        // The monitor reports a Raft that has stopped.
        let _ = self.raft().trigger().transfer_leader(to).await;
    }
}
