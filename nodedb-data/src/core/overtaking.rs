//! Lets commits overtake a slow commit on other tables, so that no commit stops the writes of a whole core (P2, B2).
//!
//! A [`Work`] is one append to the WAL, with the action that follows it. Works are usually applied one after the other, in
//! log order. A work is *overdue* if it is still unfinished [`OVERDUE_NS`] after it became durable. Then an *episode* begins:
//!
//! 1. Later works are admitted. Each joins the *queue* of every collection that it changes.
//! 2. A work runs in a task of its own when it is the first in all its queues. So each collection keeps its log order.
//! 3. Its client gets the answer at once, and its events are emitted. The event plane orders them by timestamp (E1).
//! 4. No work is admitted while the oldest unfinished one is not overdue. The episode ends when none is unfinished. The
//!    applied works are a prefix of the log again, and only then do the applied positions advance.
//!
//! A checkpoint needs such a prefix. While it waits for one, heavy commits wait before they are logged, and only the works
//! that it has found keep the episode open. So the episode ends, and light commits go on meanwhile.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::rc::Rc;

use nodedb_types::{CollectionId, CommitTs, IndexId, Lsn, Result, ShardId, threshold};

use super::commit::{Part, Work, WorkKind};
use super::config::Faults;
use super::state::State;
use crate::executor::{Signal, first_of};
use crate::shard::apply::indexed_units_of;
use crate::shard::schema_codec::SchemaRecord;
use crate::wal::Position;

/// A work is overdue when it has been durable for so long, in nanoseconds. A chunk of a load takes less.
const OVERDUE_NS: u64 = 50_000_000;
/// A commit is heavy if applying it takes about 20 ms.
const HEAVY_UNITS: u64 = 200_000;
/// In tests a commit of about ten rows is heavy.
const LOW_HEAVY_UNITS: u64 = 100;
/// How long the fault `slow_commits` keeps a commit half applied, in nanoseconds.
const PLANTED_PAUSE_NS: u64 = 2_000_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum QueueKey {
    Collection(CollectionId),
    /// For the steps of an index that its table may not have yet.
    Index(IndexId),
}

/// An admitted work that is not finished.
struct Unfinished {
    queues: Vec<QueueKey>,
    overdue_ns: u64,
    /// `None` once it runs.
    waiting: Option<(Work, Position)>,
}

/// The state of an episode. Works have numbers in log order.
#[derive(Default)]
struct Episode {
    next: u64,
    unfinished: BTreeMap<u64, Unfinished>,
    queues: BTreeMap<QueueKey, VecDeque<u64>>,
    /// The unfinished works that are heavy.
    heavy: BTreeSet<u64>,
    /// The number of the first work that was admitted after a checkpoint had begun to wait.
    fence: Option<u64>,
    /// The end of all admitted works in the log.
    lsns: BTreeMap<ShardId, Lsn>,
    position: Position,
}

/// What decides when the durable works of a core are applied.
#[derive(Default)]
pub struct Overtaking {
    overdue_after_ns: u64,
    heavy_units: u64,
    episode: RefCell<Episode>,
    is_open: Cell<bool>,
    closed: Signal,
    /// The works that have ended before an earlier one.
    pub overtakers: Cell<u64>,
    /// The collections that `CHECK COLLECTION` keeps still, once for each request.
    pub paused: RefCell<Vec<CollectionId>>,
    pub resumed: Signal,
}

impl Overtaking {
    pub fn new(faults: Faults) -> Overtaking {
        let low = (0, LOW_HEAVY_UNITS);
        let (overdue_after_ns, heavy_units) = if faults.slow_commits {
            low
        } else {
            threshold((OVERDUE_NS, HEAVY_UNITS), low)
        };
        Overtaking {
            overdue_after_ns,
            heavy_units,
            ..Overtaking::default()
        }
    }

    /// Whether an episode is under way.
    pub fn is_open(&self) -> bool {
        self.is_open.get()
    }

    /// The time at which a durable work is overdue.
    pub(super) fn overdue_ns(&self, work: &Work) -> u64 {
        work.durable_ns.get() + self.overdue_after_ns
    }

    /// Whether applying these rows takes long, by their number, their bytes and the indexes of their tables.
    fn is_heavy(&self, parts: &[Part]) -> bool {
        let mut units = 0;
        parts.iter().any(|part| {
            let indexes = part.table.indexes().len();
            let changed = part.effects.iter().map(|own| (1, own.after.len()));
            let loaded = part.loaded.iter().map(|own| (own.count(), own.bytes()));
            changed.chain(loaded).any(|(rows, bytes)| {
                units += indexed_units_of(rows, bytes, indexes);
                units >= self.heavy_units
            })
        })
    }

    /// Adds a work to the episode behind all others, and returns its number.
    fn enter(&self, work: &Work, at: Position, mut queues: Vec<QueueKey>) -> u64 {
        let episode = &mut *self.episode.borrow_mut();
        let number = episode.next;
        episode.next += 1;
        episode.lsns.extend(work.ticket.lsns.iter().copied());
        episode.position = at;
        work.with_parts(|parts| {
            queues.extend(parts.iter().map(|part| QueueKey::Collection(part.table.id)));
            if self.is_heavy(parts) {
                episode.heavy.insert(number);
            }
        });
        queues.sort_unstable();
        queues.dedup();
        for key in &queues {
            episode.queues.entry(*key).or_default().push_back(number);
        }
        let unfinished = Unfinished {
            queues,
            overdue_ns: self.overdue_ns(work),
            waiting: None,
        };
        episode.unfinished.insert(number, unfinished);
        number
    }

    /// Removes a finished work from the episode, and returns the works that follow it in its queues.
    fn leave(&self, number: u64) -> Vec<u64> {
        let episode = &mut *self.episode.borrow_mut();
        episode.heavy.remove(&number);
        let own = episode
            .unfinished
            .remove(&number)
            .expect("a work ends once");
        if episode.unfinished.range(..number).next().is_some() {
            self.overtakers.update(|count| count + 1);
        }
        let mut followers = Vec::new();
        for key in own.queues {
            let queue = episode.queues.get_mut(&key).expect("it is in its queues");
            assert_eq!(queue.pop_front(), Some(number), "a queue keeps its order");
            match queue.front() {
                Some(next) => followers.push(*next),
                None => drop(episode.queues.remove(&key)),
            }
        }
        followers
    }
}

impl Episode {
    /// Takes a waiting work out if it is the first in all its queues.
    fn take_ready(&mut self, number: u64) -> Option<(Work, Position)> {
        let own = self.unfinished.get_mut(&number)?;
        let is_first = |key: &QueueKey| self.queues[key].front() == Some(&number);
        if !own.queues.iter().all(is_first) {
            return None;
        }
        own.waiting.take()
    }
}

impl State {
    /// Begins an episode, and runs it until its first work is applied. `applying` applies that work, which is overdue.
    pub(super) async fn begin_episode(
        self: &Rc<State>,
        (work, at): (&Work, Position),
        applying: Pin<&mut impl Future<Output = Result<()>>>,
    ) -> Result<()> {
        self.overtaking.is_open.set(true);
        let number = self.overtaking.enter(work, at, self.queues_of_step(work));
        let mut applied = Ok(());
        // Admission comes first, because the slow work uses up each turn. It cannot end before that work.
        first_of(self.admit_works(), async { applied = applying.await }).await;
        self.finish_in_queue(number, work, applied.clone());
        applied
    }

    /// Runs the rest of an episode. That can take long, so the caller has dropped the first work, whose memory is charged to
    /// its role.
    pub(super) async fn end_episode(self: &Rc<State>) {
        self.admit_works().await;
        let episode = self.overtaking.episode.take();
        self.note_applied(episode.lsns, episode.position, episode.next);
        self.overtaking.is_open.set(false);
        self.overtaking.closed.notify();
    }

    /// The queues of a step of a schema change. Those of other works follow from their rows.
    fn queues_of_step(&self, work: &Work) -> Vec<QueueKey> {
        let WorkKind::Schema(_, record) = &work.what else {
            return Vec::new();
        };
        match record {
            SchemaRecord::Collection(collection) => vec![QueueKey::Collection(collection.id)],
            SchemaRecord::DropCollection(id) | SchemaRecord::SetEmit(id, _) => {
                vec![QueueKey::Collection(*id)]
            }
            SchemaRecord::AddIndex(index) => {
                vec![
                    QueueKey::Collection(index.collection),
                    QueueKey::Index(index.id),
                ]
            }
            SchemaRecord::PublishIndex(id) | SchemaRecord::DropIndex(id) => {
                let parts = self.index_parts(*id).unwrap_or_default();
                let tables = parts
                    .iter()
                    .map(|(table, _)| QueueKey::Collection(table.id));
                tables.chain([QueueKey::Index(*id)]).collect()
            }
        }
    }

    /// Admits durable works for as long as an overdue one may delay them. Returns when no work is unfinished. Dropping
    /// the future loses no work.
    async fn admit_works(self: &Rc<State>) {
        loop {
            let news = self.to_apply_signal.wait();
            let (overdue_ns, is_admitting) = {
                let episode = &mut *self.overtaking.episode.borrow_mut();
                let Some((oldest, own)) = episode.unfinished.first_key_value() else {
                    return;
                };
                if self.checkpoint.waits_for_snapshot() {
                    episode.fence.get_or_insert(episode.next);
                }
                let is_found = episode.fence.is_none_or(|fence| *oldest < fence);
                (own.overdue_ns, is_found || !episode.heavy.is_empty())
            };
            if self.timers.now_ns() < overdue_ns {
                first_of(news, self.timers.until(Some(overdue_ns))).await;
                continue;
            }
            let next = self.to_apply.borrow_mut().pop_front_if(|_| is_admitting);
            match next {
                Some(durable) => {
                    let at = durable.position();
                    self.admit_work(durable.into_value(), at).await;
                    self.spend(1).await;
                }
                None => news.await,
            }
        }
    }

    async fn admit_work(self: &Rc<State>, work: Work, at: Position) {
        let queues = self.queues_of_step(&work);
        let number = self.overtaking.enter(&work, at, queues);
        // These change no collection and never wait. The Prepare records of a transaction must keep their order.
        if matches!(work.what, WorkKind::Prepared(_) | WorkKind::Decision(_)) {
            let applied = self.apply(&work, at).await;
            return self.finish_in_queue(number, &work, applied);
        }
        if let Some(own) = self
            .overtaking
            .episode
            .borrow_mut()
            .unfinished
            .get_mut(&number)
        {
            own.waiting = Some((work, at));
        }
        self.start_if_ready(number);
    }

    fn start_if_ready(self: &Rc<State>, number: u64) {
        let Some((work, at)) = self.overtaking.episode.borrow_mut().take_ready(number) else {
            return;
        };
        let state = self.clone();
        self.spawner.spawn(async move {
            // A new task is polled even if the turn is spent.
            state.budget.turn().await;
            let applied = state.apply(&work, at).await;
            state.finish_in_queue(number, &work, applied);
            if let WorkKind::Rows { parts, .. } = work.what {
                state.drop_parts(parts).await;
            }
        });
    }

    /// Answers a work of the episode, and starts those that have waited for it. After a failure it stays unfinished, so
    /// nothing builds on it.
    fn finish_in_queue(self: &Rc<State>, number: u64, work: &Work, applied: Result<()>) {
        if self.answer_work(work, applied).is_err() {
            return;
        }
        let followers = self.overtaking.leave(number);
        for follower in followers {
            self.start_if_ready(follower);
        }
        self.to_apply_signal.notify();
    }

    /// Whether a commit of these rows must wait before it is logged, because it could keep a checkpoint waiting.
    pub(super) fn delays_checkpoint(&self, parts: &[Part]) -> bool {
        if !self.overtaking.is_open() || !self.checkpoint.waits_for_snapshot() {
            return false;
        }
        let episode = self.overtaking.episode.borrow();
        let is_slow = |part: &Part| {
            let queue = episode.queues.get(&QueueKey::Collection(part.table.id));
            let first = queue.and_then(|queue| episode.unfinished.get(queue.front()?));
            first.is_some_and(|first| first.overdue_ns <= self.timers.now_ns())
        };
        parts.iter().any(is_slow) || self.overtaking.is_heavy(parts)
    }

    /// Waits while [`State::delays_checkpoint`] holds.
    pub(super) async fn let_checkpoint_pass(&self, parts: &[Part]) {
        while self.delays_checkpoint(parts) {
            first_of(self.overtaking.closed.wait(), self.pause()).await;
        }
    }

    /// The fault `slow_commits`: pauses every fourth commit while it is half applied.
    pub(super) async fn planted_pause(&self, commit_ts: CommitTs) {
        if commit_ts.0.is_multiple_of(4) {
            let until_ns = self.timers.now_ns() + PLANTED_PAUSE_NS;
            self.timers.until(Some(until_ns)).await;
        }
    }
}
