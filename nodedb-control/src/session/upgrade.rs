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
            if let Err(failure) = convert_database(&worker.with_database(id)?).await {
                is_done = false;
                tracing::error!(
                    database = id.0,
                    "could not convert the definitions of format 9: {failure}"
                );
            }
        }
        if is_done {
            persist::upgrade::finish(worker).await?;
            tracing::info!("the definitions of format 9 are converted");
        }
        Ok(())
    })
}

async fn convert_database(worker: &Rc<Worker>) -> Result<()> {
    let task = boxed(|ddl, mut stop| async move {
        let converted = upgrade::definitions(&ddl, &mut stop).await;
        converted.map(|()| Outcome::Done)
    });
    change(worker, RoleId::OWNER, task).await?;
    for table in upgrade::tables_with_outdated_indexes(&worker.catalog.load()) {
        let name = table.name.clone();
        let task = boxed(|ddl, mut stop| async move {
            let computed = upgrade::indexes(&ddl, &name, &mut stop).await;
            computed.map(|()| Outcome::Done)
        });
        change(worker, table.access.owner, task).await?;
    }
    Ok(())
}

/// Runs a schema change as `role`, in a transaction of its own.
async fn change(worker: &Rc<Worker>, role: RoleId, task: Task) -> Result<()> {
    let mut session = Session::of_job(worker, Origin::default(), role)?;
    let deadline = session.deadline();
    let changed = Box::pin(session.change_schema_calling(TAG, &deadline, task));
    changed.await.map(drop)
}
