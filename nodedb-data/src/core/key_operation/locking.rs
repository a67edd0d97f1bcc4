//! Rows for key operations that write: the newest versions, under locks.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use nodedb_bridge::key_operation::{ListedRow, Run};
use nodedb_types::{Failure, Result};

use super::fetch;
use super::list::listed;
use super::rows::{ROW_UNITS, Read, Source, committed, written_now};
use crate::chunks::KeyHasher;
use crate::core::open::Writer;
use crate::core::state::State;
use crate::core::transaction::{Transaction, locked};
use crate::core::write::{Plan, PlannedRow, check_key, check_row};
use crate::shard::intent::{Dependencies, KeyState};
use crate::shard::table::Table;
use crate::store::buffer_pool::PageMiss;

/// Rows whose positions are noted in one piece (P2).
const UNNOTED_MAX: usize = 1024;

type Positions = HashMap<(*const Table, Arc<[u8]>), usize, KeyHasher>;

/// Reads and writes rows for key operations, such as Redis commands, that run outside of a transaction. Their writes
/// and row locks are collected in `plan`, to be committed together.
pub struct Planning<'a> {
    state: &'a State,
    run: &'a Run,
    pub plan: Plan<'a>,
    pub dependencies: Dependencies,
    /// Set when a key operation finds its row locked, but not by an open transaction. Such a lock is released soon, so the
    /// request waits on the core and then tries again.
    pub may_wait: bool,
    /// Of the plan's rows. Most requests read no row twice, so it is filled late.
    positions: Positions,
}

impl<'a> Planning<'a> {
    pub fn new(state: &'a State, run: &'a Run) -> Planning<'a> {
        let mut plan = Plan::new(state, run.operations.len());
        plan.is_lazy = run.is_lazy;
        Planning {
            state,
            run,
            plan,
            dependencies: Dependencies::default(),
            may_wait: false,
            positions: Positions::default(),
        }
    }

    fn newest(&self, table: &Table, key: &[u8]) -> Result<KeyState, PageMiss> {
        let find = || self.state.hints.surrogate_of(table, key);
        table.newest_by(key, &self.plan.owner, find)
    }

    /// Locks a row that was found in this turn.
    fn hold(&mut self, table: &Rc<Table>, key: &Arc<[u8]>, found: KeyState) -> Result<Read<Self>> {
        check_key(key)?;
        let found = match found {
            KeyState::Row(found) => found,
            KeyState::Own(_) => return self.held(table, key),
            KeyState::Applied => unreachable!("resolved by the table"),
            KeyState::Locked => {
                self.may_wait = !self.state.is_held_open(table, key);
                return Err(locked());
            }
        };
        self.dependencies.add(found.owner);
        let base = found.newest;
        let read = (self.plan.rows.len(), base.as_ref().map(committed));
        let row = PlannedRow {
            table: table.clone(),
            key: key.clone(),
            surrogate: base.as_ref().map(|base| base.surrogate),
            after: base.as_ref().map(|base| base.row.clone()),
            base,
            is_held: true,
        };
        row.put_intent(&self.plan.owner);
        self.plan.rows.push(row);
        if self.plan.rows.len() - self.positions.len() >= UNNOTED_MAX {
            self.note_positions();
        }
        Ok(read)
    }

    fn note_positions(&mut self) {
        let new = self.plan.rows.iter().enumerate().skip(self.positions.len());
        self.state.budget.spend(new.len() as u32 / 2);
        let new = new.map(|(at, row)| ((Rc::as_ptr(&row.table), row.key.clone()), at));
        self.positions.extend(new);
    }

    /// A row that an earlier operation of the request has locked.
    fn held(&mut self, table: &Rc<Table>, key: &Arc<[u8]>) -> Result<Read<Self>> {
        // A change stream would show the writes of two clients as one.
        if self.run.is_batch && table.emit.get().is_some() {
            return Err(locked());
        }
        self.note_positions();
        let at = self.positions.get(&(Rc::as_ptr(table), key.clone()));
        let at = *at.ok_or_else(|| Failure::internal("a write intent has no row"))?;
        let row = match &self.plan.rows[at] {
            held if held.is_held => held.base.as_ref().map(committed),
            written => written.after.clone().map(written_now),
        };
        Ok((at, row))
    }
}

impl Source for Planning<'_> {
    /// The row's position in the plan.
    type Handle = usize;

    fn may_detach(&self) -> bool {
        false
    }

    fn try_read(&mut self, table: &Rc<Table>, key: &Arc<[u8]>) -> Poll<Result<Read<Self>>> {
        match self.newest(table, key) {
            Ok(found) => Poll::Ready(self.hold(table, key, found)),
            Err(_) => Poll::Pending,
        }
    }

    async fn read(&mut self, table: &Rc<Table>, key: &Arc<[u8]>) -> Result<Read<Self>> {
        loop {
            match self.newest(table, key) {
                Ok(found) => return self.hold(table, key, found),
                Err(miss) => fetch(self.run, miss).await?,
            }
        }
    }

    async fn list(
        &mut self,
        table: &Rc<Table>,
        prefix: &[u8],
        now_us: i64,
    ) -> Result<Arc<[ListedRow]>> {
        applied_by_now(self.state, table).await;
        let rows = self.plan.rows.iter();
        let own = rows.filter(|row| !row.is_held && Rc::ptr_eq(&row.table, table));
        let own = own.map(|row| (row.key.clone(), row.after.clone()));
        listed(self.state, table, prefix, own.collect(), now_us).await
    }

    async fn write(&mut self, at: usize, after: Option<Arc<[u8]>>) -> Result<()> {
        let Plan { rows, owner, .. } = &mut self.plan;
        let row = &mut rows[at];
        if let Some(after) = &after {
            check_row(&row.table, after)?;
        }
        row.after = after;
        row.is_held = false;
        let (mut intents, intent_row) = (row.table.intents.borrow_mut(), row.intent_row());
        if intents.is_shared_against(&row.key, owner, &intent_row) {
            return Err(locked());
        }
        intents.put(&row.key, owner, intent_row);
        Ok(())
    }
}

/// Reads and writes rows for key operations, such as Redis commands, that run inside an open transaction. The row locks
/// and the pending writes belong to that transaction.
pub struct InTransaction<'a> {
    pub state: &'a State,
    pub writer: Writer<'a>,
}

impl Source for InTransaction<'_> {
    type Handle = (Rc<Table>, Arc<[u8]>);

    fn may_detach(&self) -> bool {
        true
    }

    fn transaction(&self) -> Option<Rc<Transaction>> {
        Some(self.writer.transaction().clone())
    }

    fn try_read(&mut self, _: &Rc<Table>, _: &Arc<[u8]>) -> Poll<Result<Read<Self>>> {
        Poll::Pending
    }

    async fn read(&mut self, table: &Rc<Table>, key: &Arc<[u8]>) -> Result<Read<Self>> {
        check_key(key)?;
        let newest = self.writer.read_locked(table, key).await?;
        Ok(((table.clone(), key.clone()), newest.as_ref().map(committed)))
    }

    async fn list(
        &mut self,
        table: &Rc<Table>,
        prefix: &[u8],
        now_us: i64,
    ) -> Result<Arc<[ListedRow]>> {
        applied_by_now(self.state, table).await;
        let own = self.writer.transaction().own_rows(table);
        let own = own.map(|rows| rows.borrow().changed_from(prefix));
        listed(self.state, table, prefix, own.unwrap_or_default(), now_us).await
    }

    async fn write(&mut self, (table, key): Self::Handle, row: Option<Arc<[u8]>>) -> Result<()> {
        if let Some(row) = &row {
            self.writer.transaction().check_row(&table, row)?;
        }
        self.writer.put(&table, &key, None, row).await?;
        self.state.spend(ROW_UNITS).await;
        Ok(())
    }
}

/// Waits until the commits that the log has now are applied to a table. The commit that wrote the
/// row that a key operation holds has also written rows of the list.
async fn applied_by_now(state: &State, table: &Table) {
    let now = state.clock.now();
    loop {
        let changed = state.changed.wait();
        if !table.intents.borrow().delay_all(now) {
            return;
        }
        state.wal().hurry();
        changed.await;
    }
}
