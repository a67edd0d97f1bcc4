//! `pg_stats`: the planner's statistics of the columns that the reader may read in all rows.

use std::sync::Arc;

use nodedb_expr::catalog::Catalog;
use nodedb_expr::statistics::{ColumnStatistics, ScanStatistics};
use nodedb_types::access::{ObjectKind, Part, Privilege};
use nodedb_types::{Collection, Column, Value, budget, text};

use super::{Row, Snapshot, Table, list_or_null, named};

pub(super) static TABLES: &[Table] = &[named("pg_stats", rows)];

/// Iterates over the partitioned tables above a table, from its parent to the root.
pub fn ancestors(
    catalog: &dyn Catalog,
    table: &Collection,
) -> impl Iterator<Item = Arc<Collection>> {
    std::iter::successors(catalog.parent(table), |own| catalog.parent(own))
}

/// Returns a table's statistics. They are hidden if its row policies, or those of a table above it, restrict the role.
pub fn visible_statistics(catalog: &dyn Catalog, table: &Collection) -> Option<ScanStatistics> {
    let who = catalog.who();
    let hides_rows = |own: &Collection| own.policies.hold_for(&own.access, &who);
    if hides_rows(table) || ancestors(catalog, table).any(|own| hides_rows(&own)) {
        catalog.statistics(table).map(ScanStatistics::hidden)
    } else {
        catalog.statistics(table)
    }
}

fn rows(snapshot: &Snapshot) -> Vec<Row> {
    let (catalog, mut rows) = (&*snapshot.catalog, Vec::new());
    let who = catalog.who();
    for table in catalog.collections() {
        let Some(sample) = visible_statistics(catalog, &table).and_then(|own| own.sample()) else {
            continue;
        };
        let whole = table.access.allows(ObjectKind::Table, &who);
        for (at, column) in table.shown() {
            let allowed = whole.and(table.access.allows_part(Part::Column(at), &who));
            let statistics = sample
                .column(&table, at)
                .filter(|_| allowed.has(Privilege::Select) && !table.masks_column(at, &who));
            rows.extend(statistics.map(|own| row_of(snapshot, &table, column, own)));
        }
    }
    rows
}

fn row_of(snapshot: &Snapshot, table: &Collection, column: &Column, own: &ColumnStatistics) -> Row {
    let shown = |value: &Value| {
        budget::tick();
        let mut shown = String::new();
        text::format_in(
            &value.clone().padded(&column.data_type),
            &snapshot.session.inputs.style,
            &mut shown,
        );
        shown
    };
    // PostgreSQL's type is `anyarray`, which clients read as text.
    let list = |items: Vec<String>| {
        (!items.is_empty()).then(|| {
            let mut shown = String::new();
            text::format(&items.into(), &mut shown);
            shown
        })
    };
    row! {
        schemaname: table.name.schema(),
        tablename: &*table.name,
        attname: &*column.name,
        inherited: false,
        null_frac: own.null_share as f32,
        avg_width: own.width as i32,
        n_distinct: own.distinct as f32,
        most_common_vals: list(own.frequent().map(|(value, _)| shown(value)).collect()),
        most_common_freqs: list_or_null(own.frequent().map(|(_, share)| share)),
        histogram_bounds: list(own.bounds().map(shown).collect()),
    }
}
