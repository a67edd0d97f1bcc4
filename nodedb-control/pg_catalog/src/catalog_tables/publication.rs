//! Publications and replication slots.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_expr::catalog::StateView;
use nodedb_expr::oid::{collection_oid, namespace_id_oid, table_oid};
use nodedb_expr::publication::{Member, Placed, Publication, sent_columns};
use nodedb_types::{Collection, NamespaceId, Value};

use super::access::owner_oid;
use super::node_tree::Place;
use super::{NULL, Row, Snapshot, Table, named, numbers};

pub(super) static TABLES: &[Table] = &[
    named("pg_publication", publications),
    named("pg_publication_rel", members),
    named("pg_publication_namespace", schemas),
    named("pg_publication_tables", tables),
    named("pg_replication_slots", |own| {
        own.catalog.state(StateView::Slots, own.session.process_id)
    }),
];

/// The rows of `pg_publication_rel` and `pg_publication_namespace` are numbered from here on. They have no ids.
const FIRST_PART_OID: i64 = 1 << 18;

fn publications(snapshot: &Snapshot) -> Vec<Row> {
    let row = |own: Arc<Publication>| {
        let actions = own.actions;
        row! {
            oid: collection_oid(own.id), pubname: &*own.name, pubowner: owner_oid(&own.access),
            puballtables: own.is_for_all_tables, pubinsert: actions.insert, pubupdate: actions.update,
            pubdelete: actions.delete, pubtruncate: actions.truncate, pubviaroot: own.is_via_root,
        }
    };
    snapshot
        .catalog
        .publications()
        .into_iter()
        .map(row)
        .collect()
}

fn members(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for own in snapshot.catalog.publications() {
        let publication = collection_oid(own.id);
        for (at, member) in own.tables.iter().enumerate() {
            let columns = member.columns.as_ref();
            let columns = columns.map_or(NULL, |all| numbers(all.iter().map(|at| at + 1)));
            rows.push(row! {
                oid: FIRST_PART_OID + rows.len() as i64, prpubid: publication, prrelid: collection_oid(member.table),
                prqual: Place::RowFilter.value(publication, at, member.filter.is_some()), prattrs: columns,
            });
        }
    }
    rows
}

fn schemas(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for own in snapshot.catalog.publications() {
        for schema in &own.schemas {
            rows.push(row! {
                oid: FIRST_PART_OID + rows.len() as i64, pnpubid: collection_oid(own.id), pnnspid: namespace_id_oid(*schema),
            });
        }
    }
    rows
}

/// Returns the tables under whose names a publication sends changes.
fn listed<'p>(
    snapshot: &Snapshot,
    own: &'p Publication,
) -> Vec<(Arc<Collection>, Option<&'p Member>)> {
    let catalog = &snapshot.catalog;
    let schemas = catalog.namespaces();
    let schemas = BTreeMap::from_iter(schemas.iter().map(|own| (&*own.name, own.id)));
    let placed = |table: Arc<Collection>| -> Placed {
        let schema = schemas.get(table.name.schema()).copied();
        (table.first_id(), schema.unwrap_or(NamespaceId::PUBLIC))
    };
    let with_member = |table: Arc<Collection>| {
        let lineage = std::iter::successors(Some(table.clone()), |own| catalog.parent(own));
        let member = own.lists(&table, &Vec::from_iter(lineage.map(placed)))?;
        Some((table, member))
    };
    catalog
        .collections()
        .into_iter()
        .filter_map(with_member)
        .collect()
}

fn tables(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for own in snapshot.catalog.publications() {
        for (table, member) in listed(snapshot, &own) {
            let columns = sent_columns(&table, member).into_iter();
            let columns = Vec::from_iter(columns.map(|at| table.columns[at].name.clone()));
            let filter = member.and_then(|own| printed(snapshot, &table, own, false));
            rows.push(row! {
                pubname: &*own.name, schemaname: table.name.schema(), tablename: &*table.name,
                attnames: columns, rowfilter: filter,
            });
        }
    }
    rows
}

fn printed(
    snapshot: &Snapshot,
    table: &Collection,
    own: &Member,
    is_pretty: bool,
) -> Option<String> {
    Some(snapshot.printed_condition(table, own.filter.as_ref()?, is_pretty))
}

/// Prints the row filter of member number `at` of the publication with this OID.
pub(super) fn row_filter(
    snapshot: &Snapshot,
    oid: i64,
    at: usize,
    is_pretty: bool,
) -> Option<String> {
    let all = snapshot.catalog.publications();
    let member = all
        .iter()
        .find(|own| collection_oid(own.id) == oid)?
        .tables
        .get(at)?;
    let mut tables = snapshot.catalog.collections().into_iter();
    let table = tables.find(|own| table_oid(own) == collection_oid(member.table))?;
    printed(snapshot, &table, member, is_pretty)
}

/// Returns the rows of `pg_get_publication_tables`, or `None` if there is no such publication.
pub fn publication_tables(snapshot: &Snapshot, name: &str) -> Option<Vec<Vec<Value>>> {
    let all = snapshot.catalog.publications();
    let own = all.iter().find(|own| *own.name == *name)?;
    let row = |(table, member): (Arc<Collection>, Option<&Member>)| {
        let columns = member.and_then(|own| own.columns.as_ref());
        let at = own.tables.iter().position(|known| Some(known) == member);
        let has_filter = member.is_some_and(|own| own.filter.is_some());
        vec![
            table_oid(&table).into(),
            columns.map_or(NULL, |all| numbers(all.iter().map(|at| at + 1))),
            Place::RowFilter.value(collection_oid(own.id), at.unwrap_or(0), has_filter),
        ]
    };
    Some(listed(snapshot, own).into_iter().map(row).collect())
}
