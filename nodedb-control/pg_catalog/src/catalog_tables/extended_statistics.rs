//! Statistics objects as `pg_statistic_ext` and `pg_get_statisticsobjdef` show them.

use std::sync::Arc;

use nodedb_expr::catalog::Catalog;
use nodedb_expr::name::qualified;
use nodedb_expr::oid::{collection_oid, table_oid};
use nodedb_types::Collection;
use nodedb_types::properties::ExtendedStatistics;
use nodedb_types::quote::quoted;

use super::access::owner_oid;
use super::lookup::namespace_of;
use super::{Row, Snapshot, Table, named};

pub(super) static TABLES: &[Table] = &[named("pg_statistic_ext", rows)];

/// The kinds in PostgreSQL's order, with their letters.
const KINDS: [(&str, &str); 3] = [("ndistinct", "d"), ("dependencies", "f"), ("mcv", "m")];

pub(super) fn all(catalog: &Arc<dyn Catalog>) -> Vec<(Arc<Collection>, ExtendedStatistics)> {
    let of_table = |table: Arc<Collection>| {
        let all = table.properties.statistics.clone();
        all.into_iter().map(move |own| (table.clone(), own))
    };
    catalog
        .collections()
        .into_iter()
        .flat_map(of_table)
        .collect()
}

/// The kinds that an object has. One of a single expression has none of them.
fn kinds(own: &ExtendedStatistics) -> Vec<(&'static str, &'static str)> {
    let has = |name: &str| own.kinds.is_empty() || own.kinds.iter().any(|kind| kind == name);
    let is_multiple = own.columns.len() + own.expressions.len() > 1;
    KINDS
        .into_iter()
        .filter(|(name, _)| is_multiple && has(name))
        .collect()
}

fn rows(snapshot: &Snapshot) -> Vec<Row> {
    let row = |(table, own): (Arc<Collection>, ExtendedStatistics)| {
        let keys = Vec::from_iter(own.columns.iter().map(|at| (at + 1).to_string()));
        let expressions = (!own.expressions.is_empty()).then(|| own.expressions.join(", "));
        let letters = kinds(&own)
            .into_iter()
            .map(|(_, letter)| letter)
            .chain(expressions.as_ref().map(|_| "e"));
        let letters = Vec::from_iter(letters.map(str::to_owned));
        row! {
            oid: collection_oid(own.id), stxrelid: table_oid(&table), stxname: own.name,
            stxnamespace: namespace_of(&snapshot.catalog, &table.name), stxowner: owner_oid(&table.access),
            stxstattarget: own.target, stxkeys: keys.join(" "), stxkind: letters, stxexprs: expressions,
        }
    };
    all(&snapshot.catalog).into_iter().map(row).collect()
}

/// The statement that creates the statistics object with this OID, or only its columns and expressions.
pub(super) fn definition(snapshot: &Snapshot, oid: i64, is_whole: bool) -> Option<String> {
    let (table, own) = all(&snapshot.catalog)
        .into_iter()
        .find(|(_, own)| collection_oid(own.id) == oid)?;
    let columns = own
        .columns
        .iter()
        .map(|at| quoted(&table.columns[*at].name));
    let expressions = own
        .expressions
        .iter()
        .map(|text| snapshot.printed_key(&table, text, false).element);
    let parts = Vec::from_iter(columns.chain(expressions)).join(", ");
    if !is_whole {
        return Some(parts);
    }
    let names = Vec::from_iter(kinds(&own).into_iter().map(|(name, _)| name));
    let listed = if names.is_empty() || names.len() == KINDS.len() {
        String::new()
    } else {
        format!(" ({})", names.join(", "))
    };
    let from = snapshot.name_in_definition(&table.name, true);
    let name = qualified(&table.name.beside(&*own.name));
    // reason: this is catalog text for clients, and the server never parses it.
    Some(format!(
        "CREATE STATISTICS {name}{listed} ON {parts} FROM {from}"
    ))
}
