//! `DROP DATABASE orphaned_ID`: deletes a database whose data this group has kept, although the directory lacks it (G5).
//!
//! Only this group knows of the database, so the statement does not go to group 0. It stores the record of the drop, and the
//! job `DatabaseCleanup` deletes the contents.

use std::collections::BTreeSet;
use std::rc::Rc;

use nodedb_ddl::directory;
use nodedb_sql::name::fold;
use nodedb_sql::statement::database::{Action, DatabaseStatement};
use nodedb_transaction::catalog::directory::{Entry, Placement, State};
use nodedb_transaction::node::{Node, Worker};
use nodedb_transaction::persist::split::disown_file_sets;
use nodedb_types::role::Right;
use nodedb_types::{DatabaseId, Failure, Result, RoleId, SqlState};

use super::{LOCK_WAIT, change_as};

const PREFIX: &str = "orphaned_";

/// Returns the orphaned database that a statement drops, if it does.
pub(in crate::session) fn dropped_by(node: &Node, of: &DatabaseStatement) -> Option<DatabaseId> {
    let (name, catalog) = (fold(&of.name).ok()?, node.catalogs.shared());
    let id = DatabaseId(name.strip_prefix(PREFIX)?.parse().ok()?);
    let is_orphaned = catalog.directory().placement(id).state == State::Orphaned;
    let is_drop = matches!(of.action, Action::Drop { .. });
    (is_drop && is_orphaned && catalog.database_named(&name).is_err()).then_some(id)
}

/// Drops an orphaned database in the name of `role`. Fails with 42501 unless that is a superuser.
pub(in crate::session) async fn drop_database(
    worker: &Rc<Worker>,
    role: RoleId,
    id: DatabaseId,
) -> Result<()> {
    let found = worker.node.catalogs.shared().role_by_id(role);
    if !found.is_some_and(|own| own.has(Right::Superuser)) {
        let message = "must be superuser to drop an orphaned database";
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    // After a split, the files in its tablespace belong to the other group.
    let group = worker
        .node
        .catalogs
        .shared()
        .directory()
        .placement(id)
        .group;
    if group != worker.node.group() {
        disown_file_sets(worker, &BTreeSet::from([id])).await?;
    }
    let task = move |ddl, mut stop| async move {
        let catalog = directory::lock(&ddl, &mut stop).await?;
        let (old, state) = (catalog.directory().placement(id), State::Dropping);
        if old.state == State::Orphaned {
            directory::put(&ddl, Entry::Placement(id, Placement { state, ..old })).await?;
        }
        Ok(())
    };
    change_as(worker, (role, LOCK_WAIT), "DROP DATABASE", task).await
}

/// Logs the orphaned databases that are not in `reported`, and adds them to it. No list of databases shows them.
pub(super) fn report(node: &Node, reported: &mut BTreeSet<DatabaseId>) {
    let catalog = node.catalogs.shared();
    for known in catalog.stored_databases() {
        let state = catalog.directory().placement(known.id).state;
        if state == State::Orphaned && reported.insert(known.id) {
            let hint = format!(
                "To delete it, run DROP DATABASE {PREFIX}{} in another database of this group.",
                known.id.0
            );
            tracing::warn!(
                database = &*known.name,
                hint = hint.as_str(),
                "this group keeps the data of a database that the cluster no longer lists"
            );
        }
    }
}
