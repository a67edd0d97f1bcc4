//! Converts the catalog of an older format at a start, before clients are admitted. `nodedb_ddl::object::upgrade` has the
//! steps.

use std::rc::Rc;

use futures::future::LocalBoxFuture;
use nodedb_ddl::change::Outcome;
use nodedb_ddl::object::upgrade;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::persist;
use nodedb_types::{Result, RoleId};

use super::Session;
use super::schema::{Task, boxed};

/// The command in the audit log.
const TAG: &str = "UPGRADE";

/// Converts all databases, if that is due. A database that fails does not stop the start (N1). The next start tries again.
pub fn convert(worker: &Rc<Worker>) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        if !persist::upgrade::begin(worker).await? {
            return Ok(());
        }
        let mut is_done = true;
        for catalog in worker.node.catalogs.snapshots() {
            let id = catalog.database_id();
            match convert_database(&worker.with_database(id)?).await {
                Ok(is_whole) => is_done &= is_whole,
                Err(failure) => {
                    is_done = false;
                    tracing::error!(
                        database = id.0,
                        "could not convert the definitions of format 9: {failure}"
                    );
                }
            }
        }
        if is_done {
            persist::upgrade::finish(worker).await?;
            tracing::info!("the definitions of format 9 are converted");
        }
        Ok(())
    })
}

/// Returns false if a table has failed. That does not keep the others from being converted.
async fn convert_database(worker: &Rc<Worker>) -> Result<bool> {
    let task = boxed(|ddl, mut stop| async move {
        let converted = upgrade::definitions(&ddl, &mut stop).await;
        converted.map(|()| Outcome::Done)
    });
    change(worker, RoleId::OWNER, task).await?;
    let mut is_whole = true;
    for table in upgrade::tables_with_outdated_values(&worker.catalog.load()) {
        let name = table.name.clone();
        let task = boxed(|ddl, mut stop| async move {
            let computed = upgrade::values(&ddl, &name, &mut stop).await;
            computed.map(|()| Outcome::Done)
        });
        if let Err(failure) = change(worker, table.access.owner, task).await {
            is_whole = false;
            tracing::error!(
                database = worker.database().0,
                "could not compute the values of table \"{}\" of format 9 again: {failure}",
                table.name
            );
        }
    }
    Ok(is_whole)
}

/// Runs a schema change as `role`, in a transaction of its own.
async fn change(worker: &Rc<Worker>, role: RoleId, task: Task) -> Result<()> {
    let mut session = Session::of_job(worker, Origin::default(), role)?;
    let deadline = session.deadline();
    let changed = Box::pin(session.change_schema_calling(TAG, &deadline, task));
    changed.await.map(drop)
}
