//! The rows of catalog tables by the value of one column, for the functions that read the catalog.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use nodedb_expr::catalog::lookup::{AccessLookup, CatalogRow, Object, RowLookup};
use nodedb_expr::catalog::{Counted, Fields};
use nodedb_expr::oid::PG_CATALOG_OID;
use nodedb_types::Value;
use nodedb_types::name::Sought;
use nodedb_types::schema::View;
use nodedb_types::trigger::Event;

use super::{Lookup, namespace_names, rows_of};

type ByKey = Arc<HashMap<String, Vec<CatalogRow>>>;

/// The rows of each table and column that a function has asked for.
#[derive(Default)]
pub(super) struct Grouped(Mutex<HashMap<(&'static str, &'static str), ByKey>>);

impl Lookup {
    /// Calls `read` with the table or index that has this OID, if there is one.
    fn counted(&self, oid: i64, read: impl Fn(Counted<'_>) -> Fields) -> Option<Fields> {
        let index = self.rows("pg_index", "indexrelid", &Value::Int8(oid)).pop();
        let table = index.map_or(oid, |own| own.number("indrelid"));
        let Object::Table(table) = self.relation(&Value::Int8(table)).ok()??.object else {
            return None;
        };
        let indexes = super::index::of_table(&self.snapshot.catalog, &table);
        Some(read(match indexes.iter().find(|own| own.oid == oid) {
            Some(own) => Counted::Index(&table, (!own.is_primary).then_some(own.index.id)),
            None => Counted::Table(&table),
        }))
    }
}

impl RowLookup for Lookup {
    fn rows(&self, table: &'static str, column: &'static str, key: &Value) -> Vec<CatalogRow> {
        let grouped = &self.computed.grouped.0;
        let known = || grouped.lock().unwrap_or_else(PoisonError::into_inner);
        let found = known().get(&(table, column)).cloned();
        // The rows are computed without the lock, because that can bind views, which may call such functions.
        let by_key = found.unwrap_or_else(|| {
            let all = self.computed.adding(|| {
                let mut all: HashMap<String, Vec<CatalogRow>> = HashMap::new();
                for row in rows_of(table, &self.snapshot) {
                    let row = CatalogRow(Arc::new(row));
                    all.entry(row.text(column)).or_default().push(row);
                }
                Arc::new(all)
            });
            known().insert((table, column), all.clone());
            all
        });
        let found = by_key.get(&CatalogRow::key(key));
        found.cloned().unwrap_or_default()
    }

    fn relation_counters(&self, oid: i64) -> Fields {
        let counters = |of: Counted<'_>| self.snapshot.catalog.counters(of);
        self.counted(oid, counters).unwrap_or_default()
    }

    fn relation_sizes(&self, oid: i64) -> Option<Fields> {
        self.counted(oid, |of| {
            self.snapshot.catalog.counters(Counted::Space(&of))
        })
    }

    fn database_size(&self, oid: i64) -> Option<i64> {
        let catalog = &self.snapshot.catalog;
        let all = catalog.databases();
        let found = all.iter().find(|own| i64::from(own.id.oid()) == oid)?;
        match catalog
            .counters(Counted::Space(&Counted::Database(found.id)))
            .first()?
        {
            (_, Value::Int8(bytes)) => Some(*bytes),
            _ => None,
        }
    }

    fn database_counters(&self, oid: i64) -> Fields {
        let catalog = &self.snapshot.catalog;
        let all = catalog.databases();
        let found = all.iter().find(|own| i64::from(own.id.oid()) == oid);
        found.map_or_else(Fields::new, |own| {
            catalog.counters(Counted::Database(own.id))
        })
    }

    fn searches(&self, schema: i64) -> bool {
        let is_it = |(oid, name): &(i64, String)| {
            *oid == schema && self.snapshot.names().searches(Sought::RelationOrType, name)
        };
        schema == PG_CATALOG_OID || namespace_names(&self.snapshot.catalog).iter().any(is_it)
    }

    fn first_searched(&self, schemas: &[i64]) -> Option<i64> {
        let (known, names) = (
            namespace_names(&self.snapshot.catalog),
            self.snapshot.names(),
        );
        let look = |schema: &str| {
            let (oid, _) = known.iter().find(|(_, name)| name == schema)?;
            schemas.contains(oid).then_some(*oid)
        };
        names.search(Sought::Other, look).next().map(|(_, oid)| oid)
    }

    fn updatable_columns(
        &self,
        view: &Arc<View>,
        event: Event,
        with_triggers: bool,
    ) -> Option<Vec<bool>> {
        let snapshot = &self.snapshot;
        snapshot
            .binder
            .updatable_columns(view, event, with_triggers, snapshot)
    }
}
