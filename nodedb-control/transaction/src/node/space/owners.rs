//! Adds up what each role stores, for the limit `stored_bytes` (B2). `nodedb_dispatch::disk_quota` applies that limit.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Weak};

use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::space::SpaceReport;
use nodedb_dispatch::disk_quota::{DiskSize, DiskSource, Owners};
use nodedb_types::role_budget::Limit;

use crate::catalog::consumer;
use crate::node::Node;

struct Source {
    node: Weak<Node>,
    size_of: fn(&Path) -> Option<DiskSize>,
}

impl DiskSource for Source {
    fn size(&self) -> Option<DiskSize> {
        (self.size_of)(self.node.upgrade()?.space.data_dir.get()?)
    }

    fn owners(&self, report: &SpaceReport) -> Owners {
        let node = self.node.upgrade();
        node.map(|node| owners(&node, report)).unwrap_or_default()
    }
}

/// Limits what roles store from now on. `size_of` returns the size of the disk on which a folder lies.
pub fn divide_disk(node: &Arc<Node>, size_of: fn(&Path) -> Option<DiskSize>) {
    let source = Source {
        node: Arc::downgrade(node),
        size_of,
    };
    node.catalogs.disk.set_source(Box::new(source));
}

fn owners(node: &Node, report: &SpaceReport) -> Owners {
    let mut all = Owners {
        bytes: node.space.system_rows.by_holder(),
        ..Owners::default()
    };
    for catalog in node.catalogs.snapshots() {
        for table in catalog.all_collections() {
            let holder = catalog.claimant(table.access.owner);
            let mut collections = vec![(table.id, Some(holder))];
            collections.extend(
                table
                    .properties
                    .versioning
                    .iter()
                    .map(|own| (own.history, None)),
            );
            let bytes = all.bytes.entry(holder).or_default();
            for index in catalog.indexes_of(table.id) {
                collections.extend(index.unique.map(|own| (own.entries, Some(holder))));
                let ids = [index.id].into_iter().chain(index.properties.history);
                all.indexes.extend(ids.clone().map(|id| (id, holder)));
                *bytes += ids
                    .filter_map(|id| report.indexes.get(&id))
                    .map(|own| own.total())
                    .sum::<u64>();
            }
            *bytes += collections
                .iter()
                .map(|(id, _)| report.collection(*id).total())
                .sum::<u64>();
            all.collections.extend(collections);
        }
        for own in consumer::all(&catalog) {
            let letters = node.sessions.consumers.of(own.id).progress().letter_bytes;
            *all.bytes.entry(catalog.claimant(own.owner)).or_default() += letters;
        }
    }
    let roles = node.catalogs.shared().all_roles();
    all.budgets = BTreeMap::from_iter(roles.iter().filter_map(|role| {
        Some((
            Claimant::Role(role.id),
            role.budget.set_value(Limit::StoredBytes)?,
        ))
    }));
    all
}
