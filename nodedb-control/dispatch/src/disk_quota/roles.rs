//! Divides the disk among the owners of tables, so that no role but a superuser can fill it (B2).
//!
//! A table counts for its owner, no matter who writes to it. The limit of an owner is `stored_bytes` of its budget, or else its
//! fair share of what it holds and what is free. The tables of superusers have no limit, but other roles stop writing to
//! them before the disk is full.
//!
//! 1. A measurement gives each owner its room.
//! 2. Each write of a role is subtracted from that room. It takes two short locks, and a third in a transaction.
//! 3. Everything is measured again before a write is refused, and when a part of the room or of the free space is gone.
//!
//! A dropped table or index stays on disk while an older snapshot can read it, and counts for its last owner until then.
//!
//! The statements of superusers are neither counted nor refused.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use nodedb_bridge::budget::share::{Claimant, allowance};
use nodedb_bridge::space::SpaceReport;
use nodedb_types::{CollectionId, Failure, IndexId, Result, SqlState, TxnId};

use super::metered::Payer;
use super::{FULL_RECHECK_NS, Overdraft, ROOM_PARTS, UNMEASURED_BYTES_MIN};

/// Roles leave this many bytes of the disk free, or a sixteenth of a small disk.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// The time between two looks at the free space while roles write, in nanoseconds.
const PROBE_NS: u64 = 100_000_000;
/// How long writes that fit leave the measuring to the one that has begun it, in nanoseconds.
const MEASURING_NS_MAX: u64 = 5_000_000_000;
/// Everything is measured again when so many new collections have been written.
const NEW_COLLECTIONS_MAX: usize = 4096;
/// New indexes are not measured while together they have read fewer bytes. Each counts as reading all that its owner holds.
const UNMEASURED_BUILD_BYTES_MAX: u64 = 1 << 20;
/// The fewest bytes that such an index counts as.
const BUILD_BYTES_MIN: u64 = 1 << 10;

/// The size of a disk, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct DiskSize {
    pub total: u64,
    /// What processes without privileges may take.
    pub free: u64,
}

/// Who holds what, according to the catalogs.
#[derive(Debug, Default)]
pub struct Owners {
    /// The holder of each collection. A history has none: a deletion adds to it, so it is never refused.
    pub collections: BTreeMap<CollectionId, Option<Claimant>>,
    /// The holder of each index.
    pub indexes: BTreeMap<IndexId, Claimant>,
    /// The bytes of each holder's tables, indexes and rows in system tables.
    pub bytes: BTreeMap<Claimant, u64>,
    /// The limits `stored_bytes` that were set.
    pub budgets: BTreeMap<Claimant, u64>,
}

/// What [`Disk`] needs to know of the node.
pub trait DiskSource: Send + Sync {
    /// `None` if the size cannot be found out.
    fn size(&self) -> Option<DiskSize>;

    fn owners(&self, report: &SpaceReport) -> Owners;
}

/// The writes to one holder's tables.
#[derive(Debug, Default)]
pub(super) struct Account {
    /// All bytes that were charged. It only grows.
    written: AtomicU64,
    /// What `written` was when the last measurement began.
    measured: AtomicU64,
    /// What `written` may grow to.
    written_max: AtomicU64,
    /// Whether a write was refused since the last measurement.
    is_short: AtomicBool,
    /// Whether a request without new rows has passed since then. It may have deleted some.
    may_have_shrunk: AtomicBool,
    /// The number of indexes that were built since then.
    builds: AtomicU64,
    overdraft: Overdraft,
}

impl Account {
    fn allow(&self, measured: u64, room: u64) {
        self.measured.store(measured, Relaxed);
        self.may_have_shrunk.store(false, Relaxed);
        self.builds.store(0, Relaxed);
        self.written_max
            .store(measured.saturating_add(room), Relaxed);
        if room >= UNMEASURED_BYTES_MIN {
            self.is_short.store(false, Relaxed);
            self.overdraft.clear();
        }
    }

    /// Fails with 53100 if `bytes` more do not fit. Charges nothing.
    pub(super) fn check(&self, bytes: u64) -> Result<()> {
        let room = self
            .written_max
            .load(Relaxed)
            .saturating_sub(self.written.load(Relaxed));
        if bytes <= room {
            Ok(())
        } else {
            Err(exceeded())
        }
    }

    /// Like [`Payer::take`], for a row of a system table.
    pub(super) fn take_system(&self, bytes: u64) -> Result<()> {
        self.take(bytes)
            .or_else(|failure| self.overdraft.take(bytes).then_some(()).ok_or(failure))
    }
}

impl Payer for Account {
    fn take(&self, bytes: u64) -> Result<()> {
        if bytes == 0 {
            self.may_have_shrunk.store(true, Relaxed);
            return Ok(());
        }
        let most = self.written_max.load(Relaxed);
        let next = |written: u64| Some(written + bytes).filter(|sum| *sum <= most);
        if self.written.try_update(Relaxed, Relaxed, next).is_ok() {
            return Ok(());
        }
        self.is_short.store(true, Relaxed);
        Err(exceeded())
    }
}

fn exceeded() -> Failure {
    Failure::new(
        SqlState::DiskFull,
        "the owner of the data has reached its limit of disk space",
    )
    .with_detail("The limit is stored_bytes of its budget, or else its share of the free space.")
    .with_hint(
        "Delete rows or drop tables and run VACUUM, or ask a superuser to raise stored_bytes.",
    )
}

/// The result of a measurement.
#[derive(Debug)]
struct Measured {
    owners: Owners,
    /// The bytes that roles may take together.
    usable: u64,
    /// Below so many free bytes, everything is measured again.
    free_min: u64,
    begun_ns: u64,
    /// Until then a refusal needs no new measurement.
    fresh_until_ns: u64,
}

impl Measured {
    fn room(&self, holder: Claimant) -> u64 {
        let own = self.owners.bytes.get(&holder).copied().unwrap_or(0);
        match self.owners.budgets.get(&holder).copied() {
            Some(u64::MAX) => u64::MAX,
            Some(most) => most.saturating_sub(own).min(self.usable),
            None => {
                let capacity = self.usable.saturating_add(own);
                allowance(holder, capacity as usize, own as usize, own as usize) as u64
            }
        }
    }
}

#[derive(Debug, Default)]
struct State {
    last: Option<Measured>,
    /// Whether roles or their budgets have changed since.
    is_outdated: bool,
    /// Whether the free space has shrunk much since, or many collections are new.
    is_due: bool,
    measuring_until_ns: u64,
    accounts: BTreeMap<Claimant, Arc<Account>>,
    /// The collections that no catalog had at the last measurement, each with its first writer or its last owner.
    unlisted: BTreeMap<CollectionId, Claimant>,
    /// The indexes that no catalog had then, each with its holder, and with the transaction that has built it if that is known.
    unlisted_indexes: BTreeMap<IndexId, (Claimant, Option<TxnId>)>,
    /// The large writes of open transactions. No measurement of tables includes them.
    open: BTreeMap<TxnId, BTreeMap<Claimant, u64>>,
}

impl State {
    /// Adds what is on disk but in no catalog to `owners`: objects that are not committed yet, or dropped and still read.
    fn add_unlisted(&mut self, owners: &mut Owners, report: &SpaceReport) {
        let is_unlisted = |id: &CollectionId| {
            report.rows.contains_key(id) && !owners.collections.contains_key(id)
        };
        let is_unlisted_index =
            |id: &IndexId| report.indexes.contains_key(id) && !owners.indexes.contains_key(id);
        if let Some(last) = &self.last {
            for (id, holder) in last
                .owners
                .collections
                .iter()
                .filter(|(id, _)| is_unlisted(id))
            {
                self.unlisted.extend(holder.map(|own| (*id, own)));
            }
            for (id, holder) in last
                .owners
                .indexes
                .iter()
                .filter(|(id, _)| is_unlisted_index(id))
            {
                self.unlisted_indexes.insert(*id, (*holder, None));
            }
        }
        self.unlisted.retain(|id, _| is_unlisted(id));
        self.unlisted_indexes.retain(|id, _| is_unlisted_index(id));
        for (id, holder) in &self.unlisted {
            *owners.bytes.entry(*holder).or_default() += report.collection(*id).total();
        }
        for (id, (holder, txn)) in &self.unlisted_indexes {
            // An open transaction has been charged for the indexes that it has built.
            if txn.is_none_or(|own| !self.open.contains_key(&own)) {
                *owners.bytes.entry(*holder).or_default() += report.indexes[id].total();
            }
        }
    }
}

/// Who is charged for a write.
#[derive(Clone, Copy)]
pub(super) enum Target {
    /// The owner of a collection, to which this role writes.
    Rows(CollectionId, Claimant),
    Holder(Claimant),
}

/// The state of all accounts when a measurement began.
pub(super) struct Begun {
    ns: u64,
    written: BTreeMap<Claimant, u64>,
    open: BTreeMap<Claimant, u64>,
}

/// The use of a node's disk by roles. All workers share it. It limits nothing until it has a source.
#[derive(Default)]
pub struct Disk {
    source: OnceLock<Box<dyn DiskSource>>,
    state: Mutex<State>,
    has_open: AtomicBool,
    probe_due_ns: AtomicU64,
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Disk")
    }
}

impl Disk {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Only the first call has an effect.
    pub fn set_source(&self, source: Box<dyn DiskSource>) {
        self.source.get_or_init(|| source);
    }

    pub fn size(&self) -> Option<DiskSize> {
        self.source.get()?.size()
    }

    pub(super) fn is_on(&self) -> bool {
        self.source.get().is_some()
    }

    /// Whether a role has written anything since the node has started.
    pub fn is_in_use(&self) -> bool {
        self.lock().last.is_some()
    }

    /// Notes that a holder may have more room now. `of_roles` says that it may also have less, because roles have changed.
    pub fn note_change(&self, of_roles: bool) {
        let mut state = self.lock();
        state.is_outdated |= of_roles;
        if let Some(last) = &mut state.last {
            last.fresh_until_ns = 0;
        }
    }

    /// Notes that a transaction has ended.
    pub(super) fn end(&self, txn: TxnId) {
        if !self.has_open.load(Relaxed) {
            return;
        }
        let mut state = self.lock();
        let had_written = state.open.remove(&txn).is_some();
        self.has_open.store(!state.open.is_empty(), Relaxed);
        if let Some(last) = state.last.as_mut().filter(|_| had_written) {
            last.fresh_until_ns = 0;
        }
    }

    /// Returns the holder that pays for a write of `bytes` and its account. The inner `None` is for a write that is free.
    /// With `now_ns`, the result is `None` if the disk must be measured first.
    pub(super) fn account(
        &self,
        target: Target,
        bytes: u64,
        now_ns: Option<u64>,
    ) -> Option<Option<(Claimant, Arc<Account>)>> {
        let is_probed = now_ns.is_some_and(|ns| {
            let next = |due_ns| (ns >= due_ns).then_some(ns + PROBE_NS);
            self.probe_due_ns.try_update(Relaxed, Relaxed, next).is_ok()
        });
        let size = is_probed.then(|| self.size()).flatten();
        let state = &mut *self.lock();
        let last = state.last.as_ref()?;
        let holder = match target {
            Target::Holder(holder) => Some(holder),
            Target::Rows(id, writer) => {
                last.owners
                    .collections
                    .get(&id)
                    .copied()
                    .unwrap_or_else(|| {
                        let known = state.unlisted.len();
                        let first = *state.unlisted.entry(id).or_insert(writer);
                        state.is_due |= state.unlisted.len() > known
                            && (known + 1).is_multiple_of(NEW_COLLECTIONS_MAX);
                        Some(first)
                    })
            }
        };
        let Some(holder) = holder else {
            return Some(None);
        };
        let account = state.accounts.entry(holder).or_insert_with(|| {
            let new = Arc::<Account>::default();
            new.allow(0, last.room(holder));
            new
        });
        state.is_due |= size.is_some_and(|now| now.free < last.free_min);
        let is_stale = now_ns.is_some_and(|now_ns| {
            let measured = account.measured.load(Relaxed);
            let room = account.written_max.load(Relaxed) - measured;
            let unmeasured = account.written.load(Relaxed).saturating_sub(measured);
            let is_worn = state.is_due || unmeasured > UNMEASURED_BYTES_MIN.max(room / ROOM_PARTS);
            let is_beyond = unmeasured + bytes > room;
            let is_short = is_beyond || account.is_short.load(Relaxed);
            state.is_outdated
                || is_worn && now_ns >= state.measuring_until_ns
                || is_beyond && account.may_have_shrunk.load(Relaxed)
                || is_short && (unmeasured > 0 || now_ns >= last.fresh_until_ns)
        });
        (!is_stale).then(|| Some((holder, account.clone())))
    }

    /// Notes that a transaction has built an index of `holder`. Returns whether the index may be large enough to be measured.
    pub(super) fn note_index(&self, txn: TxnId, holder: Claimant, index: IndexId) -> bool {
        let mut state = self.lock();
        state.unlisted_indexes.insert(index, (holder, Some(txn)));
        // A measurement does not count the index while the transaction is open.
        state.open.entry(txn).or_default();
        self.has_open.store(true, Relaxed);
        let (Some(last), Some(account)) = (&state.last, state.accounts.get(&holder)) else {
            return true;
        };
        let known = last.owners.bytes.get(&holder).copied().unwrap_or(0);
        let since = account.written.load(Relaxed) - account.measured.load(Relaxed);
        let builds = account.builds.fetch_add(1, Relaxed) + 1;
        (known + since).max(BUILD_BYTES_MIN) * builds >= UNMEASURED_BUILD_BYTES_MAX
    }

    /// Counts bytes that a transaction has written until it ends.
    pub(super) fn note_open(&self, txn: TxnId, holder: Claimant, bytes: u64) {
        let mut state = self.lock();
        *state
            .open
            .entry(txn)
            .or_default()
            .entry(holder)
            .or_default() += bytes;
        self.has_open.store(true, Relaxed);
    }

    pub(super) fn begin_measuring(&self, ns: u64) -> Begun {
        let mut state = self.lock();
        (state.is_due, state.measuring_until_ns) = (false, ns + MEASURING_NS_MAX);
        let mut open = BTreeMap::<Claimant, u64>::new();
        for (holder, bytes) in state.open.values().flatten() {
            *open.entry(*holder).or_default() += bytes;
        }
        let accounts = state.accounts.iter();
        let written = accounts
            .map(|(holder, own)| (*holder, own.written.load(Relaxed)))
            .collect();
        Begun { ns, written, open }
    }

    /// Gives each holder its room according to the sizes in `report`.
    pub(super) fn end_measuring(&self, begun: Begun, report: &SpaceReport, now_ns: u64) {
        let Some(source) = self.source.get() else {
            return;
        };
        self.lock().is_outdated = false;
        let (mut owners, size) = (source.owners(report), source.size());
        let state = &mut *self.lock();
        state.measuring_until_ns = 0;
        if state
            .last
            .as_ref()
            .is_some_and(|last| last.begun_ns > begun.ns)
        {
            return;
        }
        state.add_unlisted(&mut owners, report);
        for (holder, bytes) in &begun.open {
            *owners.bytes.entry(*holder).or_default() += bytes;
        }
        // The next checkpoint and the open transactions will take their space.
        let sizes = report
            .rows
            .values()
            .chain(report.keys.values())
            .chain(report.indexes.values());
        let promised: u64 = sizes
            .map(|own| own.unwritten)
            .chain(begun.open.into_values())
            .sum();
        let usable = size.map_or(u64::MAX / 8, |own| {
            own.free
                .saturating_sub(promised + FREE_BYTES_MIN.min(own.total / 16))
        });
        let last = state.last.insert(Measured {
            owners,
            usable,
            free_min: size
                .filter(|_| usable > 0)
                .map_or(0, |own| own.free - usable / ROOM_PARTS),
            begun_ns: begun.ns,
            fresh_until_ns: now_ns + FULL_RECHECK_NS,
        });
        state.accounts.retain(|holder, own| {
            // Another measurement may have discarded the account that `begun` knows.
            let measured = begun.written.get(holder).copied().unwrap_or(0);
            own.allow(measured.min(own.written.load(Relaxed)), last.room(*holder));
            last.owners.bytes.contains_key(holder)
                || own.is_short.load(Relaxed)
                || Arc::strong_count(own) > 1
        });
    }
}

#[cfg(test)]
mod tests {
    use nodedb_bridge::space::Size;
    use nodedb_types::RoleId;

    use super::*;

    const MB: u64 = 1 << 20;
    const TABLE: CollectionId = CollectionId(2000);
    const EVE: Claimant = Claimant::Role(RoleId(100));

    /// A disk of 1600 MB, on which only the table of `EVE` lies.
    struct Alone(Arc<AtomicU64>);

    impl DiskSource for Alone {
        fn size(&self) -> Option<DiskSize> {
            let (total, used) = (1600 * MB, self.0.load(Relaxed));
            Some(DiskSize {
                total,
                free: total - used,
            })
        }

        fn owners(&self, _: &SpaceReport) -> Owners {
            Owners::default()
        }
    }

    /// Writes megabytes until one is refused, and returns their number and that of the measurements.
    fn fill(txn: Option<TxnId>) -> (u64, u64) {
        let (disk, used) = (Disk::default(), Arc::<AtomicU64>::default());
        disk.set_source(Box::new(Alone(used.clone())));
        let (target, mut measurements) = (Target::Rows(TABLE, EVE), 0);
        let mut write = |now_ns| {
            let found = disk.account(target, MB, Some(now_ns)).or_else(|| {
                let stored = txn.map_or(used.load(Relaxed), |_| 0);
                let mut report = SpaceReport::default();
                report.rows.insert(TABLE, Size::on_disk(stored));
                disk.end_measuring(disk.begin_measuring(now_ns), &report, now_ns);
                measurements += 1;
                disk.account(target, MB, None)
            });
            let (holder, account) = found.flatten().expect("it is measured");
            account.take(MB).inspect(|()| {
                used.fetch_add(MB, Relaxed);
                txn.inspect(|txn| disk.note_open(*txn, holder, MB));
            })
        };
        let written = (0..1600)
            .take_while(|now_ns| write(*now_ns).is_ok())
            .count();
        (written as u64, measurements)
    }

    #[test]
    fn a_role_gets_three_quarters_of_the_disk_with_few_measurements() {
        let (written, measurements) = fill(None);
        assert!(
            (1120..=1125).contains(&written) && measurements < 60,
            "{written} {measurements}"
        );
    }

    #[test]
    fn an_open_transaction_leaves_room_for_its_commit() {
        let (written, _) = fill(Some(TxnId(1)));
        assert!((500..750).contains(&written), "{written}");
    }
}
