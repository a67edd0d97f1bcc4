//! Row locks without a write: `SELECT … FOR UPDATE`, its variants, and foreign key checks.

use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::plan::{Get, Lease, Lock, LockRow, LockRows, LockWaiting, Locked};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Statement;
use nodedb_types::{Failure, Result, TxnId};

use super::{ROW_BYTES, ROW_UNITS, Writer, changed};
use crate::core::lock_waits::LockWaitGuard;
use crate::core::output::{Output, OutputRow};
use crate::core::reply::Reply;
use crate::core::state::State;
use crate::pace::ROW_READ;
use crate::shard::intent::NewestVersion;
use crate::shard::table::Table;

/// How often a core removes the locks of leases that have ended, in nanoseconds. Nothing waits for these locks meanwhile,
/// except a request that began to wait at the very end of the lease.
const LEASE_SWEEP_NS: u64 = 2_000_000;

impl State {
    /// Makes the transaction of `writer` end with `lease`.
    pub(super) fn lease(self: &Rc<State>, writer: &Writer<'_>, lease: &Arc<Lease>) {
        let transaction = writer.transaction();
        transaction.owner.lease.get_or_init(|| lease.clone());
        let mut leased = self.lock_waits.leased.borrow_mut();
        if leased.is_none() {
            self.spawner.spawn(self.clone().sweep_leases());
        }
        leased.get_or_insert_default().push(transaction.id);
    }

    /// Removes the transactions whose leases have ended, until no lease is left.
    async fn sweep_leases(self: Rc<State>) {
        let leased = &self.lock_waits.leased;
        loop {
            let due_ns = self.timers.now_ns() + LEASE_SWEEP_NS;
            self.timers.until(Some(due_ns)).await;
            for txn in leased.replace(Some(Vec::new())).unwrap_or_default() {
                let found = self.open.borrow().get(&txn).cloned();
                match found.map(|transaction| transaction.owner.is_lease_over()) {
                    Some(true) => self.abort_open(txn).await,
                    Some(false) => leased.borrow_mut().get_or_insert_default().push(txn),
                    None => {}
                }
                self.spend(ROW_UNITS).await;
            }
            if leased.borrow_mut().take_if(|all| all.is_empty()).is_some() {
                return;
            }
        }
    }

    /// Records that `waiter` waits for a lock of `holder`. If that lock has a lease, control then reports its end at once.
    pub(super) fn begin_wait(&self, waiter: TxnId, holder: TxnId) -> LockWaitGuard<'_> {
        let open = self.open.borrow();
        if let Some(lease) = open.get(&holder).and_then(|own| own.owner.lease.get()) {
            lease.note_waiter();
        }
        self.lock_waits.enter(waiter, holder)
    }

    fn begin_locking<'a>(
        &'a self,
        statement: &'a Statement,
        reply: &'a Reply,
    ) -> Result<Writer<'a>> {
        let Some(transaction_ref) = &statement.transaction_ref else {
            return Err(Failure::internal(
                "rows are locked outside of a transaction",
            ));
        };
        let writer = self.writer(statement, transaction_ref, reply);
        self.read_only.check()?;
        self.check_schema_versions(statement)?;
        Ok(writer)
    }

    /// Handles `Op::Lock`, or `Op::LockFirst` if `only_first` is set: locks rows for an open transaction.
    pub async fn lock_rows(
        &self,
        statement: &Statement,
        lock: &LockRows,
        only_first: bool,
        reply: &Reply,
    ) -> Result<()> {
        let outcomes = self.lock_each(statement, lock, only_first, reply).await?;
        reply.send(Frame::Locked(outcomes)).await
    }

    /// Locks rows in their order, and returns the outcome for each. With `only_first`, it stops when one is held.
    pub(super) async fn lock_each(
        &self,
        statement: &Statement,
        lock: &LockRows,
        only_first: bool,
        reply: &Reply,
    ) -> Result<Vec<Locked>> {
        let writer = self.begin_locking(statement, reply)?;
        let mut outcomes = Vec::with_capacity(lock.rows.len());
        for row in &lock.rows {
            let table = self.table(row.shard, lock.collection)?;
            let outcome = writer.hold(&table, row, lock.lock, lock.waiting).await?;
            outcomes.push(outcome);
            self.spend(ROW_UNITS).await;
            if only_first && outcome.is_held() {
                break;
            }
        }
        Ok(outcomes)
    }

    /// Handles `Op::GetLocked`: locks the rows that no other transaction holds, and sends their newest versions.
    pub async fn get_locked(
        &self,
        statement: &Statement,
        get: &Get,
        lock: Lock,
        reply: &Reply,
    ) -> Result<()> {
        assert!(get.filter.is_none(), "a locking read has no filter");
        let writer = self.begin_locking(statement, reply)?;
        for (shard, key) in &get.keys {
            let (table, key) = (
                self.table(*shard, get.collection)?,
                Arc::<[u8]>::from(&**key),
            );
            // Those that wait for the row get it first.
            writer.let_earlier_go(&table, &key, lock, None).await;
            let free = writer.free(&table, &key, lock, LockWaiting::Skip).await?;
            let Some(newest) = free.and_then(|free| free.newest) else {
                continue;
            };
            writer.take(&table, &key, newest.clone(), lock)?;
            let mut output = Output::new(table.collection(), get.output.clone())?;
            output.push(&OutputRow {
                shard: *shard,
                surrogate: newest.surrogate,
                version: newest.version,
                key: &key,
                row: &newest.row,
            })?;
            output.send(self, statement, reply).await?;
            self.spend(ROW_UNITS + ROW_READ).await;
        }
        Ok(())
    }
}

impl Writer<'_> {
    /// Locks a row as it was read.
    async fn hold(
        &self,
        table: &Rc<Table>,
        row: &LockRow,
        lock: Lock,
        waiting: LockWaiting,
    ) -> Result<Locked> {
        let key: Arc<[u8]> = row.key.as_ref().into();
        let Some(free) = self.free(table, &key, lock, waiting).await? else {
            return Ok(Locked::Skipped);
        };
        let newest = free.newest.as_ref();
        let is_same = newest.is_some_and(|newest| {
            row.read.is_none_or(|(surrogate, version)| {
                newest.surrogate == surrogate && (free.is_own || newest.version == version)
            })
        });
        // A routine of the statement has deleted it. Running the statement again would only repeat that.
        let is_same =
            is_same || free.is_again && self.transaction_ref.first < self.transaction_ref.command;
        if !is_same && self.transaction_ref.keeps_snapshot {
            // A row that is gone by now, and not by this transaction.
            let is_gone = !free.is_own && self.is_visible(table, &row.key).await?;
            if row.read.is_some() || is_gone {
                return Err(changed(false));
            }
        }
        // Another transaction has held the row during this statement, so `SKIP LOCKED` may pass it. It stays unlocked.
        let skips = matches!(waiting, LockWaiting::Skip | LockWaiting::SkipUncommitted);
        if !is_same && !free.is_own && skips && lock >= Lock::Share {
            return Ok(Locked::Changed);
        }
        if let Some(newest) = free.newest {
            self.take(table, &key, newest, lock)?;
        }
        Ok(if !is_same {
            Locked::Changed
        } else if free.is_again {
            Locked::Rewritten
        } else {
            Locked::Held
        })
    }

    /// Locks a row that was found free in this turn.
    fn take(
        &self,
        table: &Rc<Table>,
        key: &Arc<[u8]>,
        newest: NewestVersion,
        lock: Lock,
    ) -> Result<()> {
        if lock >= Lock::NoKeyUpdate {
            return self.lock(table, key, Some(newest), lock == Lock::Update);
        }
        let transaction = self.transaction();
        transaction.charge(key.len() + ROW_BYTES)?;
        transaction.share(table, key, lock, self.transaction_ref.command);
        Ok(())
    }
}
