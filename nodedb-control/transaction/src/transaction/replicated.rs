//! The order of a transaction's writes and schema changes, as far as replication slots need it.
//!
//! Events are the net effects of a commit, so a slot sends all changes of a table under one name. A schema change therefore
//! records which tables were written before it. A commit that would need two names for one table is refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_types::{Collection, CollectionId, Failure, RelationName, Result, SqlState};

use super::Transaction;
use crate::catalog::Snapshot;
use crate::catalog::replication_history::{Written, is_detached, parent};

impl Transaction {
    /// Returns the tables of `catalog` that the transaction may have written since their last [`Written`].
    pub fn newly_written(&self, catalog: &Snapshot) -> Vec<Written> {
        let mut unnoted = self.shards.borrow().collections();
        for noted in self.schema.written() {
            if unnoted.get(&noted.lineage[0].id) == Some(&noted.writes) {
                unnoted.remove(&noted.lineage[0].id);
            }
        }
        let written = |(id, writes)| {
            let table = catalog.collection_by_id(id)?;
            let lineage = std::iter::once(table).chain(catalog.ancestors(table));
            catalog.is_replicated(table).then(|| Written {
                lineage: lineage.cloned().collect(),
                writes,
            })
        };
        unnoted.into_iter().filter_map(written).collect()
    }

    /// Fails with 0A000 if a table was written both before and after it has left its name to another table, has taken
    /// another's, or was detached from a root under whose name it may be published.
    pub(super) fn check_replicable(&self) -> Result<()> {
        let mut all = self.schema.written();
        if all.is_empty() {
            return Ok(());
        }
        let (first, last) = (self.worker.catalog.load(), self.catalog());
        all.extend(self.newly_written(&last));
        let mut by_table = BTreeMap::<_, Vec<_>>::new();
        for Written { lineage, .. } in &all {
            let id = lineage[0].first_id();
            by_table.entry(id).or_default().push(lineage);
        }
        let present = BTreeMap::from_iter(last.all_collections().map(|own| (own.first_id(), own)));
        let is_via_root = |all: &Snapshot| all.all_publications().any(|own| own.is_via_root);
        let is_rerouted = |then: &&Arc<Collection>| {
            let is_of_other = |all: &Snapshot, name| {
                (all.collection(name)).is_some_and(|own| own.first_id() != then.first_id())
            };
            present.get(&then.first_id()).is_some_and(|now| {
                let name_passes = now.name != then.name
                    && (is_of_other(&first, &now.name) || is_of_other(&last, &then.name));
                name_passes || is_detached(then, now) && (is_via_root(&first) || is_via_root(&last))
            })
        };
        for lineages in by_table.values() {
            let differ = |pair: &[&Vec<_>]| !places(pair[0]).eq(places(pair[1]));
            if lineages.windows(2).any(differ)
                && let Some(table) = lineages.iter().copied().flatten().find(is_rerouted)
            {
                return Err(unreplicable(&table.name));
            }
        }
        Ok(())
    }
}

fn places(
    lineage: &[Arc<Collection>],
) -> impl Iterator<Item = (&RelationName, Option<CollectionId>)> {
    lineage.iter().map(|own| (&own.name, parent(own)))
}

fn unreplicable(name: &RelationName) -> Failure {
    let message =
        format!("cannot write table {name} both before and after it is swapped or detached");
    Failure::new(SqlState::FeatureNotSupported, message)
        .with_detail("A replication slot sends all changes that one transaction makes to a table under one name.")
        .with_hint("Make the later writes in another transaction.")
}
