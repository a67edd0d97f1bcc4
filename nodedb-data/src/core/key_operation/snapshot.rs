//! Rows for key operations that only read: as of the statement's snapshot, without locks.

use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use nodedb_bridge::key_operation::{KeyRow, ListedRow, Run};
use nodedb_bridge::request::Statement;
use nodedb_types::{Failure, Result};

use super::fetch;
use super::list::{checked, listed_at};
use super::rows::{Read, Source, committed};
use crate::core::reply::Reply;
use crate::core::state::State;
use crate::shard::intent::PendingWrite;
use crate::shard::table::Table;
use crate::store::buffer_pool::PageMiss;
use crate::store::row_log::Location;

pub struct Snapshot<'a> {
    pub state: &'a State,
    pub statement: &'a Statement,
    pub run: &'a Run,
    pub reply: &'a Reply,
}

/// Why a row cannot be read in this turn.
enum Obstacle {
    PageMiss(PageMiss),
    /// A commit is still to be applied, or the key has had several rows.
    Unapplied,
}

impl Snapshot<'_> {
    fn row(&self, table: &Table, key: &[u8]) -> Result<Option<KeyRow>, Obstacle> {
        let snapshot = self.statement.snapshot;
        match table.intents.borrow().pending(key, snapshot) {
            PendingWrite::Nothing if !table.was_deleted(key) => {}
            PendingWrite::Logged(newest) if self.run.is_lazy => {
                return Ok(newest.as_ref().map(committed));
            }
            _ => return Err(Obstacle::Unapplied),
        }
        let found = self.state.hints.surrogate_of(table, key);
        let Some(id) = found.map_err(Obstacle::PageMiss)? else {
            return Ok(None);
        };
        let mut from = Location::NONE;
        let row = table.visible_from(id, snapshot, &mut from, |version| KeyRow {
            row: version.row.into(),
            version: version.commit_ts,
            is_expired: false,
        });
        row.map_err(Obstacle::PageMiss)
    }
}

impl Source for Snapshot<'_> {
    type Handle = ();

    fn may_detach(&self) -> bool {
        !self.run.is_batch
    }

    fn try_read(&mut self, table: &Rc<Table>, key: &Arc<[u8]>) -> Poll<Result<Read<Self>>> {
        table.check_snapshot(self.statement.snapshot)?;
        match self.row(table, key) {
            Ok(row) => Poll::Ready(Ok(((), row))),
            Err(_) => Poll::Pending,
        }
    }

    async fn read(&mut self, table: &Rc<Table>, key: &Arc<[u8]>) -> Result<Read<Self>> {
        let (state, statement) = (self.state, self.statement);
        table.check_snapshot(statement.snapshot)?;
        match self.row(table, key) {
            Ok(row) => return Ok(((), row)),
            Err(Obstacle::PageMiss(miss)) => fetch(self.run, miss).await?,
            Err(Obstacle::Unapplied) => {}
        }
        state
            .wait_key_applied(table, key, statement, self.reply)
            .await?;
        let mut found = None;
        let find = state.find(table, key, statement, |row| {
            found = Some(KeyRow {
                row: row.row.into(),
                version: row.version,
                is_expired: false,
            });
            Ok(())
        });
        find.await?;
        Ok(((), found))
    }

    async fn list(
        &mut self,
        table: &Rc<Table>,
        prefix: &[u8],
        now_us: i64,
    ) -> Result<Arc<[ListedRow]>> {
        let (state, tables) = (self.state, std::slice::from_ref(table));
        state
            .wait_applied(tables, self.statement, self.reply)
            .await?;
        let rows = listed_at(state, table, prefix, self.statement.snapshot).await?;
        checked(table, rows.into_iter(), now_us)
    }

    async fn write(&mut self, (): (), _: Option<Arc<[u8]>>) -> Result<()> {
        Err(Failure::internal(
            "a read-only key operation tried to write",
        ))
    }
}
