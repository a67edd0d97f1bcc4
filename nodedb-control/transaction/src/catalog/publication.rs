//! The publications of a snapshot.

use nodedb_expr::publication::Placed;
use nodedb_types::{Collection, NamespaceId};

use super::Snapshot;

/// The cluster version that introduced publications, replication slots and subscriptions to publications.
pub const REPLICATION_VERSION: u16 = 8;

impl Snapshot {
    /// Returns the id of a table's schema. A temporary table gets one that no publication can name.
    pub fn schema_id(&self, table: &Collection) -> NamespaceId {
        let schema = self.schema(table.name.schema());
        schema.map_or(NamespaceId::DATABASE, |own| own.id)
    }

    /// Returns a table and the partitioned tables above it, for `Publication::route`.
    pub fn lineage(&self, table: &Collection) -> Vec<Placed> {
        let above = self.ancestors(table).map(|own| &**own);
        let all = std::iter::once(table).chain(above);
        all.map(|own| (own.first_id(), self.schema_id(own)))
            .collect()
    }
}
