//! Writes the directory of a cluster with several Raft groups.
//!
//! | file | holds |
//! |---|---|
//! | [`groups`] | adding, founding and removing groups, in group 0 |
//! | [`copy`] | how another group applies a version of the directory |
//! | [`split`] | the transactions of a split |
//!
//! `database::remote` has the statements on databases of other groups.

pub mod copy;
pub mod groups;
pub mod split;

use std::sync::Arc;

use nodedb_transaction::catalog::directory::{Entry, Key};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::{Snapshot, system};
use nodedb_transaction::node::groups::versions::{self, Held};
use nodedb_transaction::node::groups::{Answer, Message};
use nodedb_transaction::persist::store;
use nodedb_types::{CollectionId, DatabaseId, Failure, Result, RoleId, SqlState, Value};

use super::change::DdlContext;
use super::stop::Stop;
use super::{locks, owner};

const NEEDS_GROUP_ZERO: &str = "changing a role, a token or a database in a transaction block or a routine is not supported outside of group 0";

/// Whether a statement has failed only because it would have changed the directory outside of group 0.
pub fn needs_group_zero(failure: &Failure) -> bool {
    failure.code() == SqlState::FeatureNotSupported && failure.message() == NEEDS_GROUP_ZERO
}

impl DdlContext {
    /// Call it before a statement changes a role or a database, other than their default privileges. Fails with 0A000
    /// outside of group 0 (G4). In group 0, the commit then waits for the other groups.
    pub(super) fn change_directory(&self) -> Result<()> {
        if self.worker().node.group() != 0 {
            return Err(Failure::new(SqlState::FeatureNotSupported, NEEDS_GROUP_ZERO).with_hint(
                "Send the statement by itself, not in a migration and without an Idempotency-Key. Or connect to a database of group 0, such as \"nodedb\".",
            ));
        }
        self.command.transaction.deferred.directory.note_change();
        Ok(())
    }

    /// Replaces a row of a system collection, or inserts it.
    pub(super) async fn upsert(&self, collection: CollectionId, values: &[Value]) -> Result<()> {
        let replaced = store::row_replace(collection, values)?;
        if self.write(collection, vec![replaced]).await? == 0 {
            let new = store::row_write(collection, values)?;
            self.write(collection, vec![new]).await?;
        }
        Ok(())
    }
}

/// Locks all entries of the directory until the transaction ends, and returns the newest published catalog. The lock is for
/// short work: do not wait for another group while holding it.
pub async fn lock(ddl: &DdlContext, stop: &mut Stop) -> Result<Arc<Snapshot>> {
    ddl.take(locks::DIRECTORY, stop).await?;
    Ok(ddl.worker().node.catalogs.shared())
}

/// Stores an entry. The transaction must have the [`lock`].
pub async fn put(ddl: &DdlContext, entry: Entry) -> Result<()> {
    ddl.upsert(system::NAMESPACES, &entry.row()?).await?;
    ddl.note(Change::PutEntry(Arc::new(entry)));
    Ok(())
}

/// Deletes an entry. The transaction must have the [`lock`].
pub async fn remove(ddl: &DdlContext, key: Key) -> Result<()> {
    ddl.delete(system::NAMESPACES, key.value()).await?;
    ddl.note(Change::DropEntry(key));
    Ok(())
}

/// Describes what depends on a role in the other groups. From now until the transaction ends, they give the role nothing new.
/// Fails with 57P03 if one does not answer.
pub(super) async fn remote_dependents(
    ddl: &DdlContext,
    role: RoleId,
    stop: &mut Stop,
) -> Result<Vec<String>> {
    let (worker, mut lines) = (ddl.worker(), Vec::new());
    let catalog = worker.node.catalogs.shared();
    if !catalog.directory().has_groups() {
        return Ok(lines);
    }
    let (work, groups) = (
        &ddl.command.transaction.deferred.directory,
        versions::started(&catalog),
    );
    stop.unless(work.hold(worker, Held::Role(role), groups.clone()))
        .await??;
    // A group that starts later gets the hold with its first copy.
    let now = versions::started(&worker.node.catalogs.shared());
    if now != groups {
        return Err(ddl.outdated());
    }
    let message = Message::Dependents {
        role: role.0,
        database: ddl.database().0,
    };
    for group in groups {
        match stop.unless(worker.node.ask(group, &message)).await? {
            Ok(Answer::Lines(own)) => lines.extend(own),
            Ok(other) => return Err(other.unexpected()),
            Err(failure) => return Err(without_effect(failure)),
        }
    }
    Ok(lines)
}

/// Answers [`Message::Dependents`]. It waits for the open transactions that give something to the role. The objects in
/// the statement's `database` are named, and the others counted.
pub async fn dependents(
    ddl: &DdlContext,
    role: RoleId,
    database: DatabaseId,
    stop: &mut Stop,
) -> Result<Vec<String>> {
    ddl.end_role(role, stop).await?;
    let node = &ddl.worker().node;
    let own = node
        .catalogs
        .get(database)
        .filter(|_| node.runs_jobs_of(database));
    let mut lines = own.map_or_else(Vec::new, |own| {
        owner::dependents_in(&own.load(), role, false)
    });
    lines.extend(owner::counted_dependents(node, role, Some(database)));
    Ok(lines)
}

/// Converts the failure of a request whose effect the rollback undoes. So the statement's outcome is known.
pub(super) fn without_effect(failure: Failure) -> Failure {
    match failure.code() {
        SqlState::StatementCompletionUnknown => {
            let message = "the connection to another group was lost";
            Failure::new(SqlState::CannotConnectNow, message)
        }
        _ => failure,
    }
}
