//! Locks on definitions and roles.
//!
//! The lock on a catalog row ends with the commit, but the new snapshot is published a moment later. A statement that
//! changes a definition also takes one of these locks, which last until then. Otherwise the next writer could start from
//! the old definition. They are table locks, under ids that no collection has.

use nodedb_types::{CollectionId, NamespaceId, Result, RoleId, SequenceId};

use super::change::DdlContext;
use super::stop::Stop;
use crate::transaction::locks::table;

/// Ids from here on are no collections'.
const DEFINITIONS: u32 = 1 << 30;
const SEQUENCES: u32 = DEFINITIONS | 1 << 28;
const SCHEMAS: u32 = DEFINITIONS | 2 << 28;
const ROLES: u32 = 2 << 30;
const EXISTING_ROLES: u32 = ROLES | 1 << 28;
const ID_MASK: u32 = (1 << 28) - 1;

/// The definition of a collection or a view.
pub(super) fn relation(id: CollectionId) -> CollectionId {
    CollectionId(DEFINITIONS | id.0 & ID_MASK)
}

pub(super) fn sequence(id: SequenceId) -> CollectionId {
    CollectionId(SEQUENCES | id.0 & ID_MASK)
}

pub(super) fn schema(id: NamespaceId) -> CollectionId {
    CollectionId(SCHEMAS | id.0 & ID_MASK)
}

pub(super) fn role(id: RoleId) -> CollectionId {
    CollectionId(ROLES | id.0 & ID_MASK)
}

impl DdlContext {
    /// Keeps a role from being dropped until the transaction ends, which gives it something.
    pub(super) async fn keep_role(&self, id: RoleId, stop: &mut Stop) -> Result<()> {
        if [RoleId::PUBLIC, RoleId::OWNER].contains(&id) {
            return Ok(());
        }
        let mut caller = self.caller.clone();
        caller.command = Some(self.command.clone());
        let kept = table::share(&caller, CollectionId(EXISTING_ROLES | id.0 & ID_MASK));
        stop.unless(kept).await?.map(drop)
    }

    /// Waits for transactions that grant something to a role, and blocks new ones while it is dropped.
    pub(super) async fn end_role(&self, id: RoleId, stop: &mut Stop) -> Result<()> {
        let id = CollectionId(EXISTING_ROLES | id.0 & ID_MASK);
        self.take(id, stop).await
    }
}
