//! Write intents: each is both the lock on a row and its pending version.
//!
//! Every change of a row goes through an intent on its key. The intent is a lock while its
//! statement is checked, and a pending version from the append to the log until it is applied. All
//! intents of a statement share one owner, whose phase decides what others do:
//!
//! | phase | a writer of the key | a reader at snapshot s waits |
//! |---|---|---|
//! | planning | waits, or votes no | no |
//! | logged at ts | builds on it | while ts <= s |
//! | prepared, voted at p | waits, or votes no | while p <= s |
//! | decided at ts | builds on it | while ts <= s |
//! | applied | does not see it | no |
//! | aborted | does not see it | no |
//!
//! The intents of one key are in log order. Only the last can be planning or prepared.
//!
//! A writer that builds on an unapplied row adds that row's owner to its [`Dependencies`]. The
//! owner may still be aborted if the disk is full; then the writer must decide again. It checks
//! this in the turn in which it appends its own records. From then on both are in the log, in this
//! order, and are aborted together.
//!
//! An intent reserves the id of a new row until the row is applied. So every id in use is in the
//! location table or in an intent, and an id is free again in the turn in which its intent is
//! released.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::throttle::Throttle;
use nodedb_bridge::plan::{Lease, Lock};
use nodedb_types::{CommitTs, Surrogate, TxnId};
use smallvec::SmallVec;

use super::load::Loads;
use crate::chunks::SplitMap;
use crate::executor::Signal;
use crate::row_set::RowSet;

/// How far a statement or transaction that holds write intents has come on its way to commit or abort.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// The statement or transaction is still running its checks. Nothing has been written to the WAL yet.
    Planning,
    /// The change has been appended to the WAL with this commit timestamp. It is waiting for the group commit, and will
    /// then be applied.
    Logged(CommitTs),
    /// The transaction is in phase one of two-phase commit. Its rows are in the WAL or about to be written there. The value
    /// is the earliest timestamp at which it can commit, or `None` until this core has voted to commit.
    Prepared(Option<CommitTs>),
    /// The transaction is known to commit at this timestamp, and its changes will be applied.
    Decided(CommitTs),
    /// The statement or transaction has committed, and its changes have been applied to the table.
    Applied,
    /// The statement or transaction was aborted, and none of its changes take effect.
    Aborted,
}

/// A statement or transaction that holds write intents.
#[derive(Debug)]
pub struct IntentOwner {
    phase: Cell<Phase>,
    txn: Option<TxnId>,
    /// Wakes the waiting tasks when this statement or transaction releases a write intent or ends.
    pub released: Signal,
    /// The limit on CPU time that pays for applying the commit, if its login has one.
    pub payer: std::cell::RefCell<Option<Arc<Throttle>>>,
    /// Set if the owner has only shared locks, which end with this lease.
    pub lease: OnceCell<Arc<Lease>>,
}

impl IntentOwner {
    pub fn new(txn: Option<TxnId>) -> Rc<IntentOwner> {
        Rc::new(IntentOwner {
            phase: Cell::new(Phase::Planning),
            txn,
            released: Signal::default(),
            payer: Default::default(),
            lease: OnceCell::new(),
        })
    }

    pub fn phase(&self) -> Phase {
        self.phase.get()
    }

    pub fn set_phase(&self, phase: Phase) {
        self.phase.set(phase);
        if self.is_over() {
            self.released.notify();
        }
    }

    pub fn txn(&self) -> Option<TxnId> {
        self.txn
    }

    /// Whether a read at `snapshot` must wait for this statement or transaction. The read waits for a running commit whose
    /// timestamp may be at or before `snapshot`.
    pub fn delays(&self, snapshot: CommitTs) -> bool {
        match self.phase() {
            Phase::Planning | Phase::Prepared(None) | Phase::Applied | Phase::Aborted => false,
            Phase::Logged(ts) | Phase::Decided(ts) | Phase::Prepared(Some(ts)) => ts <= snapshot,
        }
    }

    /// Returns the commit timestamp of the statement or transaction, if it is in phase [`Phase::Logged`] or
    /// [`Phase::Decided`]. Returns `None` in all other phases.
    pub fn commit_ts(&self) -> Option<CommitTs> {
        match self.phase() {
            Phase::Logged(ts) | Phase::Decided(ts) => Some(ts),
            Phase::Planning | Phase::Prepared(_) | Phase::Applied | Phase::Aborted => None,
        }
    }

    /// Returns the earliest timestamp at which this statement or transaction can commit.
    ///
    /// Returns `None` if it has finished or has no timestamp yet. In two-phase commit, it gets one when it votes.
    pub fn lower_bound(&self) -> Option<CommitTs> {
        match self.phase() {
            Phase::Logged(ts) | Phase::Decided(ts) | Phase::Prepared(Some(ts)) => Some(ts),
            Phase::Planning | Phase::Prepared(None) | Phase::Applied | Phase::Aborted => None,
        }
    }

    /// Whether control has released the owner's shared locks, which may still be listed.
    pub fn is_lease_over(&self) -> bool {
        self.lease.get().is_some_and(|lease| lease.is_over())
    }

    fn is_open(&self) -> bool {
        matches!(self.phase(), Phase::Planning | Phase::Prepared(_))
    }

    pub(super) fn is_over(&self) -> bool {
        matches!(self.phase(), Phase::Applied | Phase::Aborted)
    }
}

/// The other statements and transactions whose pending writes one writing statement has read. Its own results are valid
/// only if those writes commit.
#[derive(Default, Debug)]
pub struct Dependencies(Vec<Rc<IntentOwner>>);

/// Whether the pending writes that a statement has built on have since been logged, applied or aborted. It sums up the
/// state of all statements and transactions in [`Dependencies`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DependencyState {
    /// All pending writes that this statement has built on have since been committed and applied to their tables.
    Applied,
    /// All pending writes that this statement has built on are already in the WAL. Any record that the statement appends
    /// now is replayed after them.
    Logged,
    /// The statement has built on another statement's pending write, which was then aborted or must be written to the WAL
    /// again. Results that were computed from that write are no longer valid.
    Lost,
}

impl Dependencies {
    /// Records that this statement has read a pending write of `owner`, so its results are valid only if that write
    /// commits. `None` means that the row came from the table itself, and nothing is recorded.
    pub fn add(&mut self, owner: Option<Rc<IntentOwner>>) {
        let Some(owner) = owner else { return };
        if !self.0.last().is_some_and(|last| Rc::ptr_eq(last, &owner)) {
            self.0.push(owner);
        }
    }

    pub fn state(&self) -> DependencyState {
        let mut state = DependencyState::Applied;
        for owner in &self.0 {
            match owner.phase() {
                Phase::Applied => {}
                Phase::Logged(_) | Phase::Decided(_) => state = DependencyState::Logged,
                Phase::Planning | Phase::Prepared(_) | Phase::Aborted => {
                    return DependencyState::Lost;
                }
            }
        }
        state
    }
}

/// The newest version of a row. It is the version that the next write to the row will replace.
#[derive(Clone, Debug)]
pub struct NewestVersion {
    pub surrogate: Surrogate,
    /// Commit timestamp of this version.
    pub version: CommitTs,
    pub birth: CommitTs,
    pub row: Arc<[u8]>,
}

/// The pending version in a write intent: the row's identity and its new content.
#[derive(Clone, Debug)]
pub struct IntentRow {
    /// The row id. It is `None` while a new row has not been assigned one.
    pub surrogate: Option<Surrogate>,
    /// The commit timestamp at which the row was originally inserted. It is `None` if the statement or transaction that
    /// holds this write intent is inserting the row itself.
    pub birth: Option<CommitTs>,
    /// The new content of the row. `None` if the row is deleted, or ends up not being inserted.
    pub row: Option<Arc<[u8]>>,
    /// Whether the write intent locks the row exclusively, so that other transactions cannot even take a shared lock on it.
    /// It can also be true for a row that was only locked, not written.
    pub is_whole: bool,
}

impl IntentRow {
    /// How firmly the row is held.
    fn lock(&self) -> Lock {
        let keeps_key = self.birth.is_some() && self.row.is_some();
        if keeps_key && !self.is_whole {
            Lock::NoKeyUpdate
        } else {
            Lock::Update
        }
    }

    /// The row once it is committed at `version`.
    fn committed(&self, version: CommitTs) -> Option<NewestVersion> {
        Some(NewestVersion {
            surrogate: self.surrogate?,
            version,
            birth: self.birth.unwrap_or(version),
            row: self.row.clone()?,
        })
    }

    /// The id that the intent gives to a new row.
    fn new_id(&self) -> Option<Surrogate> {
        self.surrogate.filter(|_| self.birth.is_none())
    }
}

struct WriteIntent {
    owner: Rc<IntentOwner>,
    after: IntentRow,
}

/// What a statement finds when it wants to write the row with a given key: whether someone else has locked the row, and
/// if not, which version the write would replace.
pub enum KeyState {
    /// The key has no write intent. So the newest version of its row, if there is one, is the committed one in the table.
    Applied,
    /// The key is locked by the write intent of another statement or transaction that has not committed yet.
    Locked,
    /// No other writer blocks the row, so the caller may change it. The value has the row's newest version, which may still
    /// be in a write intent.
    Row(WritableRow),
    /// The statement or transaction that wants to write the key already has a write intent on it. The value is the
    /// uncommitted row version in that intent.
    Own(IntentRow),
}

/// Tells a reader whether a pending write affects its read of a key. A write is pending until it has been applied to
/// the table.
pub enum PendingWrite {
    Nothing,
    /// The reader must use this row version, which is in the WAL but not yet applied to the table.
    ///
    /// It is the newest version in the reader's snapshot. Its commit may not be durable yet.
    Logged(Option<NewestVersion>),
    /// A transaction that wrote the row is in the middle of its commit, and the snapshot of the read may include it. The
    /// read has to wait until the transaction ends.
    Unknown,
}

/// The current state of a row that a writer may change without waiting for a lock.
#[derive(Clone, Debug)]
pub struct WritableRow {
    /// The newest version of the row, or `None` if no row has the key.
    pub newest: Option<NewestVersion>,
    /// The statement or transaction whose write intent holds this version of the row. It is `None` if the version comes
    /// from the table itself, because its commit has already been applied.
    pub owner: Option<Rc<IntentOwner>>,
}

/// A transaction that holds a row beside others.
type Holder = (Rc<IntentOwner>, Lock);

/// The write intents on one table's keys.
#[derive(Default)]
pub struct WriteIntents {
    by_key: SplitMap<Arc<[u8]>, SmallVec<WriteIntent, 1>>,
    /// Owners with intents here that were logged or prepared.
    owners: Vec<Rc<IntentOwner>>,
    /// Ids of new rows.
    new_ids: RowSet,
    /// Rows that several transactions may hold.
    shared: SplitMap<Arc<[u8]>, Vec<Holder>>,
    /// The write intents of the bulk loads into the table. They are stored in a compact form to save memory.
    pub loads: Loads,
}

impl WriteIntents {
    /// Whether a write intent has reserved this id for a new row.
    pub fn names(&self, id: Surrogate) -> bool {
        self.new_ids.contains(id.get()) || self.loads.names(id)
    }

    /// Returns the lowest row id above `after` that a write intent or a bulk load has reserved for a new row.
    pub fn next_named(&self, after: Surrogate) -> Option<u32> {
        let after = Some(after.get());
        let own = self.new_ids.next_after(after);
        own.into_iter().chain(self.loads.next_named(after)).min()
    }

    /// The number of row ids that write intents and bulk loads have reserved for rows that they are inserting.
    pub fn new_ids(&self) -> u64 {
        self.new_ids.len() + self.loads.new_ids()
    }

    /// Checks the write intents on `key` before `writer` changes that row. The result says whether someone else has locked
    /// the row, and whether there is a pending version that the write must build on.
    pub fn find(&self, key: &[u8], writer: &Rc<IntentOwner>) -> KeyState {
        // What is over is taken out piece by piece and counts for nothing meanwhile.
        let counts = |c: &&WriteIntent| !c.owner.is_over();
        let intents = self.by_key.get(key);
        let Some(last) = intents.and_then(|intents| intents.iter().rev().find(counts)) else {
            return match self.loads.holder(key) {
                Some(_) => KeyState::Locked,
                None => KeyState::Applied,
            };
        };
        if Rc::ptr_eq(&last.owner, writer) {
            return KeyState::Own(last.after.clone());
        }
        if last.owner.is_open() {
            return KeyState::Locked;
        }
        let version = last
            .owner
            .commit_ts()
            .expect("a logged or decided owner has a timestamp");
        KeyState::Row(WritableRow {
            newest: last.after.committed(version),
            owner: Some(last.owner.clone()),
        })
    }

    /// Iterates over the row versions that the write intents on `key` hold.
    pub fn rows_of(&self, key: &[u8]) -> impl Iterator<Item = &[u8]> {
        let intents = self.by_key.get(key).into_iter().flatten();
        intents.filter_map(|intent| intent.after.row.as_deref())
    }

    /// Returns the transactions that block `writer` from taking `lock` on the key.
    pub fn holders(&self, key: &[u8], writer: &Rc<IntentOwner>, lock: Lock) -> Vec<TxnId> {
        let sharers = self.sharers(key, writer, lock);
        let mut holders: Vec<TxnId> = sharers.filter_map(|owner| owner.txn()).collect();
        let holder = self.holder(key);
        holders.extend(holder.filter(|holder| Some(*holder) != writer.txn()));
        holders
    }

    /// Returns the transaction that has a write intent on the key. Returns `None` if there is no intent, or if its owner is
    /// not a transaction.
    pub fn holder(&self, key: &[u8]) -> Option<TxnId> {
        let intents = self.by_key.get(key).into_iter().flatten();
        let mut open = intents.rev().filter(|intent| !intent.owner.is_over());
        let owner = open.next().map(|intent| &intent.owner);
        owner.or_else(|| self.loads.holder(key))?.txn()
    }

    /// Returns the statement or transaction that holds the newest write intent on the row with this key. Returns `None` if
    /// the row has no write intent, or if any transaction has a shared lock on it.
    pub fn sole_owner(&self, key: &[u8]) -> Option<Rc<IntentOwner>> {
        let last = self.by_key.get(key)?.iter().rfind(|c| !c.owner.is_over())?;
        (!self.is_shared(key)).then(|| last.owner.clone())
    }

    /// Whether the write intent on the row with this key allows another transaction to take `lock` on the row. Returns true
    /// if the row has no write intent.
    pub fn admits(&self, key: &[u8], lock: Lock) -> bool {
        let intents = self.by_key.get(key).into_iter().flatten();
        let mut open = intents.rev().filter(|intent| !intent.owner.is_over());
        match open.next() {
            Some(intent) => intent.after.lock().goes_with(lock),
            None => self.loads.holder(key).is_none(),
        }
    }

    /// Other transactions that share the key in a way that does not go with this lock.
    fn sharers<'a>(
        &'a self,
        key: &[u8],
        writer: &'a Rc<IntentOwner>,
        lock: Lock,
    ) -> impl Iterator<Item = &'a Rc<IntentOwner>> {
        let holders = self.shared.get(key).into_iter().flatten();
        let others =
            holders.filter(move |(owner, _)| !owner.is_over() && !Rc::ptr_eq(owner, writer));
        let against = others.filter(move |(_, held)| !held.goes_with(lock));
        let owners = against.map(|(owner, _)| owner);
        owners.filter(|owner| !owner.is_lease_over())
    }

    pub fn is_shared_with(&self, key: &[u8], writer: &Rc<IntentOwner>, lock: Lock) -> bool {
        self.sharers(key, writer, lock).next().is_some()
    }

    /// Whether another transaction's shared lock on the row `key` keeps `writer` from writing the new version `after`.
    pub fn is_shared_against(
        &self,
        key: &[u8],
        writer: &Rc<IntentOwner>,
        after: &IntentRow,
    ) -> bool {
        self.is_shared_with(key, writer, after.lock())
    }

    /// Whether any transaction has a shared lock on the key.
    pub fn is_shared(&self, key: &[u8]) -> bool {
        self.shared.get(key).is_some()
    }

    /// Takes a shared lock on the key for `owner`. Returns false if `owner` already had a shared lock on it. In that case
    /// `owner` keeps the stronger of the two lock modes.
    pub fn share(&mut self, key: &Arc<[u8]>, owner: &Rc<IntentOwner>, lock: Lock) -> bool {
        debug_assert!(lock <= Lock::Share, "exclusive locks are write intents");
        if self.shared.get(&**key).is_none() {
            self.shared.insert(key.clone(), Vec::new());
        }
        let Some(holders) = self.shared.get_mut(&**key) else {
            return false;
        };
        match holders.iter_mut().find(|(held, _)| Rc::ptr_eq(held, owner)) {
            Some((_, held)) => {
                *held = lock.max(*held);
                false
            }
            None => {
                holders.push((owner.clone(), lock));
                true
            }
        }
    }

    pub fn unshare(&mut self, key: &[u8], owner: &Rc<IntentOwner>) {
        if let Some(holders) = self.shared.get_mut(key) {
            holders.retain(|(held, _)| !Rc::ptr_eq(held, owner));
            if holders.is_empty() {
                self.shared.remove(key);
            }
        }
    }

    /// Releases the owner's write intent and its shared lock on the key.
    pub fn release(&mut self, key: &[u8], owner: &Rc<IntentOwner>) {
        self.remove(key, owner);
        self.unshare(key, owner);
    }

    /// Locks the row with this key for `writer`, and records `after` as its pending version. This replaces an earlier write
    /// intent of `writer` on that row.
    ///
    /// The caller must have checked that nobody else locks the row, and must not have yielded since that check.
    pub fn put(&mut self, key: &Arc<[u8]>, writer: &Rc<IntentOwner>, after: IntentRow) {
        debug_assert!(writer.lease.get().is_none(), "a lease has no write intents");
        if let Some(id) = after.new_id() {
            self.new_ids.insert(id.get());
        }
        let intent = |after| WriteIntent {
            owner: writer.clone(),
            after,
        };
        let Some(intents) = self.by_key.get_mut(&**key) else {
            self.by_key
                .insert(key.clone(), SmallVec::from([intent(after)]));
            return;
        };
        match intents.last_mut() {
            Some(last) if Rc::ptr_eq(&last.owner, writer) => {
                let before = last.after.new_id();
                assert!(
                    before.is_none() || before == after.new_id(),
                    "a row keeps its id"
                );
                last.after = after;
            }
            _ => intents.push(intent(after)),
        }
    }

    /// Releases the owner's intent on the key.
    pub fn remove(&mut self, key: &[u8], owner: &Rc<IntentOwner>) {
        owner.released.notify();
        // Most keys have one intent, and are looked up once then.
        let Some((key, mut intents)) = self.by_key.remove_entry(key) else {
            return;
        };
        intents.retain(|intent| {
            let stays = !Rc::ptr_eq(&intent.owner, owner);
            if !stays && let Some(id) = intent.after.new_id() {
                self.new_ids.remove(id.get());
            }
            stays
        });
        if !intents.is_empty() {
            self.by_key.insert(key, intents);
        }
    }

    /// Registers a statement or transaction that is in the middle of committing changes to this table. A table scan can
    /// then wait for that commit, if its snapshot may include it.
    pub fn enter(&mut self, owner: &Rc<IntentOwner>) {
        if !self.owners.iter().any(|o| Rc::ptr_eq(o, owner)) {
            self.owners.push(owner.clone());
        }
    }

    /// Unregisters a statement or transaction that has finished with this table, so that readers no longer wait for it.
    pub fn leave(&mut self, owner: &Rc<IntentOwner>) {
        self.owners.retain(|o| !Rc::ptr_eq(o, owner));
    }

    /// Whether a reader of the whole table has to wait for a pending write that its `snapshot` may include.
    pub fn delay_all(&self, snapshot: CommitTs) -> bool {
        self.owners.iter().any(|o| o.delays(snapshot))
    }

    /// The statements and transactions that are in the middle of committing changes to this table. They have written them
    /// to the WAL or prepared them for two-phase commit. A table scan may have to wait for them.
    pub fn owners(&self) -> &[Rc<IntentOwner>] {
        &self.owners
    }

    /// Checks whether a reader at `snapshot` must see a pending write to `key`, or must wait for one.
    ///
    /// A write is pending until it has been applied to the table.
    pub fn pending(&self, key: &[u8], snapshot: CommitTs) -> PendingWrite {
        if self.loads.delay_key(key, snapshot) {
            return PendingWrite::Unknown;
        }
        let mut intents = self.by_key.get(key).into_iter().flatten();
        let Some(last) = intents.rfind(|intent| intent.owner.delays(snapshot)) else {
            return PendingWrite::Nothing;
        };
        match last.owner.phase() {
            Phase::Logged(version) => PendingWrite::Logged(last.after.committed(version)),
            _ => PendingWrite::Unknown,
        }
    }

    /// Whether a reader of the key has to wait for a pending write that its `snapshot` may include.
    pub fn delay_key(&self, key: &[u8], snapshot: CommitTs) -> bool {
        let intents = self.by_key.get(key);
        intents.is_some_and(|intents| intents.iter().any(|c| c.owner.delays(snapshot)))
            || self.loads.delay_key(key, snapshot)
    }

    pub fn is_empty(&self) -> bool {
        let is_held = !self.by_key.is_empty() || !self.shared.is_empty();
        !is_held && self.owners.is_empty() && self.new_ids.is_empty() && self.loads.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn intent_row(row: Option<&[u8]>) -> IntentRow {
        IntentRow {
            surrogate: Surrogate::new(7),
            birth: None,
            row: row.map(Into::into),
            is_whole: false,
        }
    }

    #[test]
    fn later_writers_build_on_what_is_logged() {
        let mut intents = WriteIntents::default();
        let (first, second) = (IntentOwner::new(None), IntentOwner::new(None));
        let key: Arc<[u8]> = b"k"[..].into();
        assert!(matches!(intents.find(&key, &first), KeyState::Applied));
        intents.put(&key, &first, intent_row(Some(b"a")));
        assert!(matches!(intents.find(&key, &second), KeyState::Locked));
        assert!(matches!(intents.find(&key, &first), KeyState::Own(_)));
        first.set_phase(Phase::Logged(CommitTs(5)));
        intents.enter(&first);
        let KeyState::Row(WritableRow {
            newest: Some(newest),
            owner,
        }) = intents.find(&key, &second)
        else {
            panic!("the pending row is found")
        };
        let mut dependencies = Dependencies::default();
        assert_eq!(dependencies.state(), DependencyState::Applied);
        dependencies.add(owner);
        assert_eq!(dependencies.state(), DependencyState::Logged);
        assert_eq!(
            (newest.version, newest.birth, &newest.row[..]),
            (CommitTs(5), CommitTs(5), &b"a"[..])
        );
        intents.put(&key, &second, intent_row(None));
        second.set_phase(Phase::Logged(CommitTs(6)));
        intents.enter(&second);
        let third = IntentOwner::new(None);
        assert!(matches!(
            intents.find(&key, &third),
            KeyState::Row(WritableRow { newest: None, .. })
        ));
        for (phase, state) in [
            (Phase::Applied, DependencyState::Applied),
            (Phase::Decided(CommitTs(5)), DependencyState::Logged),
            (Phase::Prepared(Some(CommitTs(4))), DependencyState::Lost),
            (Phase::Aborted, DependencyState::Lost),
        ] {
            first.set_phase(phase);
            assert_eq!(dependencies.state(), state, "{phase:?}");
        }
        intents.remove(&key, &first);
        intents.leave(&first);
        assert!(intents.delay_key(&key, CommitTs(6)) && !intents.delay_key(&key, CommitTs(5)));
        intents.remove(&key, &second);
        intents.leave(&second);
        assert!(intents.is_empty());
    }

    #[test]
    fn a_shared_lock_ends_with_its_lease() {
        let mut intents = WriteIntents::default();
        let (holder, writer) = (IntentOwner::new(Some(TxnId(1))), IntentOwner::new(None));
        let (key, lease) = (Arc::<[u8]>::from(&b"k"[..]), Arc::new(Lease::default()));
        holder.lease.get_or_init(|| lease.clone());
        assert!(intents.share(&key, &holder, Lock::KeyShare));
        assert_eq!(intents.holders(&key, &writer, Lock::Update), [TxnId(1)]);
        assert!(!lease.end());
        assert!(!intents.is_shared_with(&key, &writer, Lock::Update));
    }

    #[test]
    fn readers_wait_for_what_may_be_below_them() {
        let owner = IntentOwner::new(Some(TxnId(1)));
        let at = CommitTs(10);
        for (phase, delays) in [
            (Phase::Planning, false),
            (Phase::Prepared(None), false),
            (Phase::Prepared(Some(CommitTs(10))), true),
            (Phase::Prepared(Some(CommitTs(11))), false),
            (Phase::Decided(CommitTs(12)), false),
            (Phase::Decided(CommitTs(9)), true),
            (Phase::Logged(CommitTs(10)), true),
            (Phase::Applied, false),
            (Phase::Aborted, false),
        ] {
            owner.set_phase(phase);
            assert_eq!(owner.delays(at), delays, "{phase:?}");
        }
    }
}
