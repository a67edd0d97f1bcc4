//! Turns the data of one Raft group into a server of its own, after a restore, a fork or a forced recovery.

use nodedb_types::{NamespaceId, Result, Value};

use super::store;
use crate::catalog::directory::State;
use crate::catalog::system::{self, COUNTERS, NAMESPACES};
use crate::catalog::{Snapshot, database};
use crate::node::Worker;
use crate::node::ids::Counter;

/// Whether a catalog has the directory of a cluster that this node does not belong to.
pub(super) fn is_foreign(worker: &Worker, catalog: &Snapshot) -> bool {
    let cluster = worker.node.cluster().map(|own| own.raft.cluster_id());
    (catalog.directory().head.as_ref()).is_some_and(|head| Some(head.cluster) != cluster)
}

/// Deletes the directory, and the rows of the databases whose data is not here. The head goes last, so a start after a
/// crash does the rest.
pub(super) async fn detach(worker: &Worker, catalog: &Snapshot) -> Result<()> {
    let directory = catalog.directory();
    tracing::warn!(
        group = directory.own_group(),
        "this data directory has left its cluster, and keeps only the databases of its group"
    );
    let role = catalog.all_roles().iter().map(|own| own.id.0).max();
    let database = catalog.stored_databases().map(|own| own.id.0).max();
    pass_ids(worker, [role, database], 0).await?;
    for known in catalog.stored_databases().filter(|own| !own.is_built_in()) {
        let state = directory.placement(known.id).state;
        let key = database::key(known.id, NamespaceId::DATABASE.0);
        if matches!(state, State::Elsewhere | State::Creating | State::Dropping) {
            store::delete(worker, NAMESPACES, &key).await?;
        } else if state == State::Orphaned {
            // Another database may have its name by now.
            let mut renamed = (**known).clone();
            renamed.name = format!("orphaned_{}", known.id.0).into();
            store::put(worker, NAMESPACES, database::row(&renamed)?).await?;
        }
    }
    for key in directory.keys() {
        store::delete(worker, NAMESPACES, &key.value()).await?;
    }
    Ok(())
}

/// Moves the counters of roles and databases past these ids, and `margin` further. Another group has drawn them.
pub async fn pass_ids(worker: &Worker, last: [Option<u32>; 2], margin: u32) -> Result<()> {
    for (counter, last) in [Counter::Role, Counter::Database].into_iter().zip(last) {
        let ring = counter.ring();
        let key = Value::Text(ring.name.to_owned());
        let last = i64::from(last.unwrap_or(0).max(ring.first) + margin);
        let stored = match store::get(worker, COUNTERS, &key).await?.as_deref() {
            Some([_, stored]) => system::integer(stored)?,
            _ => 0,
        };
        if stored < last {
            store::put(worker, COUNTERS, vec![key, Value::Int8(last)]).await?;
        }
    }
    Ok(())
}
