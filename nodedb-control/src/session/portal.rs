//! Named portals of the extended query protocol, as SQL sees them.
//!
//! As in PostgreSQL, portals and cursors share their names. The listener owns a portal and streams its rows. The first
//! `FETCH` or `MOVE` that names the portal takes the remaining rows over as a cursor. From then on the listener reads from
//! that cursor.

use std::collections::HashMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::future::LocalBoxFuture;
use nodedb_query::plans::Prepared;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::{Result, Value};

use super::Session;
use super::execution::{Execution, Tag};

/// A portal that a listener owns.
pub trait Portal {
    /// The portal's statement. `None` if its text was blank.
    fn statement(&self) -> Option<&Rc<Prepared>>;

    /// Whether SQL can still take the portal over. It cannot while the portal runs, or after [`Portal::hand_over`].
    fn is_available(&self) -> bool;

    /// Gives up the rows that the portal has not sent. Its later executions must read from the cursor `name`.
    fn hand_over(&self, name: &str) -> Remaining;
}

/// The rows that a portal has not sent yet.
pub enum Remaining {
    /// The portal has not run. These are its parameter values.
    All(Arc<[Value]>),
    Rows {
        execution: Box<Execution>,
        /// Rows that come before those of `execution`.
        rest: Option<RecordBatch>,
        /// The number of rows that the portal has sent.
        sent: u64,
    },
}

/// The named portals of a session. An entry ends when its listener drops the portal.
#[derive(Default)]
pub(super) struct Portals(HashMap<String, Weak<dyn Portal>>);

impl Portals {
    pub fn get(&self, name: &str) -> Option<Rc<dyn Portal>> {
        let portal = self.0.get(name)?.upgrade();
        portal.filter(|portal| portal.is_available())
    }

    pub fn close_all(&self) {
        for name in self.0.keys() {
            if let Some(portal) = self.get(name) {
                portal.hand_over(name);
            }
        }
    }
}

/// Lets `FETCH`, `MOVE` and `CLOSE` find a portal by its name, for as long as the portal lives.
pub fn register(session: &mut Session, name: String, portal: Weak<dyn Portal>) {
    let portals = &mut session.named.portals.0;
    // The entries of dropped portals are removed before the map grows.
    if portals.len() == portals.capacity() {
        portals.retain(|_, portal| portal.strong_count() > 0);
    }
    portals.insert(name, portal);
}

/// Reads the next `rows_max` rows of a cursor for an Execute message, or all rows if that is 0. Fails with 34000 if there
/// is no such cursor.
pub fn read_cursor<'a>(
    session: &'a mut Session,
    name: &'a str,
    rows_max: u32,
) -> LocalBoxFuture<'a, Result<Execution>> {
    Box::pin(async move {
        let fetch = match rows_max {
            0 => sql!("FETCH ALL FROM {}", Sql::name(name)),
            rows => sql!(
                "FETCH FORWARD {} FROM {}",
                Sql::integer(rows),
                Sql::name(name)
            ),
        };
        let fetch = session.prepare(&Arc::new(fetch.statement()?), &[]).await?;
        let mut execution = session.run(&fetch, &Arc::default()).await?;
        execution.tag = Tag::Rows("SELECT");
        Ok(execution)
    })
}
