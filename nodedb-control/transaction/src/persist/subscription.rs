//! The stored [`State`] of a subscription. Its rows are in `sys.group_positions`, and use only the column `position`.
//!
//! | number | position |
//! |---|---|
//! | [`VERSION`] | the version of the definition |
//! | [`POSITION`] | [`State::position`] |
//! | [`SYSTEM`] | [`State::system`] |
//! | from [`FIRST_TABLE`] on | an entry of [`State::copied`] |
//!
//! Each transaction of the subscription's task ends with an [`exchange`] of the version and of the position, and rolls back
//! unless both had the values that the task knew. So it applies nothing twice, also if two tasks run, and nothing after an
//! `ALTER SUBSCRIPTION` or a `DROP SUBSCRIPTION` has committed (L4).

use std::sync::Arc;

use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::plan::RowWrite;
use nodedb_types::replication::PgLsn;
use nodedb_types::row::{self, RowView};
use nodedb_types::{CollectionId, DataType, Result, Value};

use super::{parts, store};
use crate::catalog::Snapshot;
use crate::catalog::subscription::State;
use crate::catalog::system::{self, GROUP_POSITIONS};
use crate::node::Worker;

/// The system table of the rows.
pub const TABLE: CollectionId = GROUP_POSITIONS;

pub const VERSION: u32 = 0;
pub const POSITION: u32 = 1;
pub const SYSTEM: u32 = 2;
pub const FIRST_TABLE: u32 = 3;

fn values(id: CollectionId, number: u32, value: u64) -> [Value; 4] {
    let (key, unused) = (system::part_key(id, number), Value::Int8(0));
    [key, Value::Int8(value as i64), unused.clone(), unused]
}

/// Builds the write of a new row. It fails if the row exists.
pub fn insert(id: CollectionId, number: u32, value: u64) -> Result<RowWrite> {
    store::row_write(TABLE, &values(id, number, value))
}

/// Builds a write that changes a row, if it exists.
pub fn replace(id: CollectionId, number: u32, value: u64) -> Result<RowWrite> {
    store::row_replace(TABLE, &values(id, number, value))
}

pub fn delete(id: CollectionId, number: u32) -> Result<RowWrite> {
    store::row_delete(&system::part_key(id, number))
}

/// Builds a write that changes a row only if it has the value `from`.
pub fn exchange(id: CollectionId, number: u32, from: u64, to: u64) -> Result<RowWrite> {
    let [from, to] = [from, to].map(|value| values(id, number, value));
    let key = system::part_key(id, number);
    store::row_rewrite(&key, Arc::new(Exchange { from, to }))
}

#[derive(Debug)]
struct Exchange {
    from: [Value; 4],
    to: [Value; 4],
}

impl RowRewrite for Exchange {
    fn rewrite(&self, current: &[u8], _proposed: Option<&[u8]>) -> Result<Rewrite> {
        let types = [DataType::Int8; 4];
        if RowView::new(current)?.to_values(&types)? == self.from {
            row::encode(&self.to, &types).map(Rewrite::Replace)
        } else {
            Ok(Rewrite::Keep)
        }
    }
}

/// Reads the newest committed state of a subscription.
pub async fn load(worker: &Worker, id: CollectionId) -> Result<State> {
    let (snapshot, mut state) = (worker.slot.acquire(), State::default());
    let statement = worker.system_statement(snapshot.snapshot());
    for row in parts::rows(worker, &statement, TABLE, id).await? {
        let value = system::integer(&row[1])? as u64;
        match system::integer(&row[0])? as u32 {
            VERSION => {}
            POSITION => state.position = PgLsn(value),
            SYSTEM => state.system = value,
            table => state.copied.extend([(table, PgLsn(value))]),
        }
    }
    Ok(state)
}

/// Tells the views the states of a database's subscriptions at startup, including those that get no task.
pub(super) async fn load_all(worker: &Worker, catalog: &Snapshot) -> Result<()> {
    for own in catalog.all_subscriptions() {
        let state = load(worker, own.id).await?;
        let status = worker.node.sessions.subscriptions.of(own.id);
        status.progress().state = state;
    }
    Ok(())
}
