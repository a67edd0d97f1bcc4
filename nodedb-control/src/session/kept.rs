//! Memory that a session keeps between its statements (law P5).
//!
//! Prepared statements, portals, the rows of cursors and savepoints are charged to the session's own account. It
//! draws from a part of the statements' memory, so idle sessions cannot take all of it. Queries that are paused in
//! a cursor or a portal share a second part.

use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::account::{Charge, MemoryAccount, MemoryPool};
use nodedb_types::limits::{
    CURSOR_SHARE_OF_SESSION, CURSORS_PER_SESSION_MAX, KEPT_SHARE_OF_SESSION,
};
use nodedb_types::{Failure, Result, SqlState};

use super::Session;
use crate::node::Node;

pub(super) struct Kept {
    account: Arc<MemoryAccount>,
    /// For the session's queries that can be paused.
    pub cursors: Arc<MemoryPool>,
    paused: Paused,
}

/// One of the queries that a session has paused; the clones are counted.
#[derive(Clone, Default)]
pub struct Paused(Rc<()>);

impl Kept {
    pub fn new(node: &Node) -> Kept {
        let all = node.memory.limit();
        let account = MemoryAccount::of(node.kept.clone(), all / KEPT_SHARE_OF_SESSION);
        Kept {
            account: Arc::new(account),
            cursors: node.memory.part(all / CURSOR_SHARE_OF_SESSION),
            paused: Paused::default(),
        }
    }
}

impl Session {
    /// Counts one more query that waits for its client. Fails with 54000 when there are too many.
    pub fn pause(&self) -> Result<Paused> {
        if Rc::strong_count(&self.kept.paused.0) > CURSORS_PER_SESSION_MAX {
            let message =
                format!("a session has at most {CURSORS_PER_SESSION_MAX} open cursors and portals");
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        Ok(self.kept.paused.clone())
    }

    /// Charges memory that the session keeps beyond the present statement. Fails with 53200 at its limit.
    pub fn keep(&self, bytes: usize) -> Result<Charge> {
        let account = &self.kept.account;
        let mut charge = Charge::new(account.clone());
        charge.add(bytes).map_err(|_| {
            let detail = match account.used().saturating_add(bytes) > account.limit() {
                true => format!("A session may keep {} bytes.", account.limit()),
                false => "The memory that all sessions may keep is used up.".to_owned(),
            };
            Failure::new(SqlState::OutOfMemory, "out of memory")
                .with_detail(detail)
                .with_hint("Close cursors, deallocate prepared statements or release savepoints.")
        })?;
        Ok(charge)
    }
}
