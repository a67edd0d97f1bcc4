//! The relations of the extension `postgis`: `spatial_ref_sys`, `geometry_columns` and `geography_columns`.
//!
//! Statements find them in the extension's schema. The catalog lists them in `pg_catalog`, like the extension's types and
//! functions, so that no tool takes them for a user's tables.

use std::sync::{LazyLock, OnceLock};

use arrow::array::RecordBatch;
use nodedb_expr::catalog::Catalog;
use nodedb_expr::extension::POSTGIS;
use nodedb_expr::name::PG_CATALOG;
use nodedb_expr::spatial::reference_system::Definition;
use nodedb_types::access::{Access, ObjectKind, Privilege};
use nodedb_types::geo::{Dimensions, Subtype};
use nodedb_types::schema::Check;
use nodedb_types::{DataType, RelationName, Result};

use super::layout::Layout;
use super::{Keys, Row, Snapshot, Table, keyed, named};

pub(super) const REFERENCE_SYSTEMS: &str = "spatial_ref_sys";

pub(super) static TABLES: &[Table] = &[
    keyed(REFERENCE_SYSTEMS, &["srid", "auth_srid"], reference_systems),
    named("geometry_columns", geometry_columns),
    named("geography_columns", geography_columns),
];

static LAYOUTS: LazyLock<Vec<Layout>> = LazyLock::new(|| {
    let lines = include_str!("postgis.txt").lines();
    lines
        .map(|line| Layout::read(line).expect("the file is well-formed"))
        .collect()
});

fn installed_in(catalog: &dyn Catalog) -> Option<RelationName> {
    let mut all = catalog.extensions().into_iter();
    all.find(|own| own.package.id == POSTGIS.id)
        .map(|own| own.name.clone())
}

/// Returns the layouts of the extension's relations, or none if it is not installed.
pub(super) fn layouts(catalog: &dyn Catalog) -> &'static [Layout] {
    installed_in(catalog).map_or(&[][..], |_| &LAYOUTS[..])
}

/// Returns the layout of the relation `schema.name`, if it belongs to the extension and the extension is installed.
pub(super) fn layout(schema: &str, name: &str, catalog: &dyn Catalog) -> Option<&'static Layout> {
    let layout = LAYOUTS.iter().find(|layout| *layout.name == *name)?;
    let own = RelationName::new(schema, name);
    // A table of that name may be older than this relation.
    let is_free = catalog.collection(&own).is_none() && catalog.view(&own).is_none();
    (is_free && [PG_CATALOG, installed_in(catalog)?.schema()].contains(&schema)).then_some(layout)
}

/// Returns all rows of `spatial_ref_sys`. They never change, so `compute` is called only for the first reader.
pub(super) fn all_reference_systems(
    compute: impl FnOnce() -> Result<RecordBatch>,
) -> Result<RecordBatch> {
    static ROWS: OnceLock<RecordBatch> = OnceLock::new();
    match ROWS.get() {
        Some(known) => Ok(known.clone()),
        None => compute().map(|rows| ROWS.get_or_init(|| rows).clone()),
    }
}

fn reference_systems(_: &Snapshot, keys: &Keys<'_>) -> Vec<Row> {
    let row = |own: Definition| {
        row! { srid: own.srid, auth_name: "EPSG", auth_srid: own.srid, srtext: own.wkt, proj4text: own.proj4 }
    };
    let Keys::Oids(srids) = keys else {
        return Definition::all().map(row).collect();
    };
    let distinct: std::collections::BTreeSet<i32> = srids
        .iter()
        .filter_map(|srid| (*srid).try_into().ok())
        .collect();
    distinct
        .into_iter()
        .filter_map(Definition::find)
        .map(row)
        .collect()
}

/// Calls `row` for each column of each table and view that the reader may read, with the relation's checks.
fn columns(
    snapshot: &Snapshot,
    row: impl Fn(&RelationName, &str, DataType, &[Check]) -> Option<Row>,
) -> Vec<Row> {
    let (catalog, mut rows) = (&snapshot.catalog, Vec::new());
    let who = catalog.who();
    let is_shown = |name: &RelationName, access: &Access| {
        access
            .allows(ObjectKind::Table, &who)
            .has(Privilege::Select)
            && !snapshot.session.inputs.path.is_foreign(name.schema())
    };
    for table in catalog
        .collections()
        .iter()
        .filter(|own| is_shown(&own.name, &own.access))
    {
        let all = table.shown().map(|(_, column)| column);
        rows.extend(
            all.filter_map(|column| {
                row(&table.name, &column.name, column.data_type, &table.checks)
            }),
        );
    }
    for view in catalog
        .views()
        .iter()
        .filter(|own| is_shown(&own.name, &own.access))
    {
        rows.extend(
            view.columns
                .iter()
                .filter_map(|(name, of)| row(&view.name, name, *of, &[])),
        );
    }
    rows
}

/// Returns the constant of a check of the form `function(column) = constant`. Such checks describe a column that has no
/// type modifier.
fn checked(checks: &[Check], function: &str, column: &str) -> Option<String> {
    let compact = |text: &str| text.to_lowercase().replace([' ', '(', '"'], "");
    let start = compact(&[function, column, ")="].concat());
    checks.iter().find_map(|check| {
        let condition = compact(&check.condition);
        let constant = condition.strip_prefix(&start)?.trim_start_matches('\'');
        Some(
            constant
                .chars()
                .take_while(char::is_ascii_alphanumeric)
                .collect(),
        )
    })
}

fn geometry_columns(snapshot: &Snapshot) -> Vec<Row> {
    columns(snapshot, |relation, column, of, checks| {
        let DataType::Geometry(subtype) = of else {
            return None;
        };
        let number = |function| checked(checks, function, column)?.parse::<i32>().ok();
        let count = subtype.map(|own| own.dimensions().count() as i32);
        let srid = subtype.map(Subtype::srid).filter(|srid| *srid != 0);
        // Only an M without a Z is part of the name.
        let kind = subtype.map(|own| match own.dimensions() {
            Dimensions::XYM => own.name(),
            _ => Dimensions::split(&own.name()).0.to_owned(),
        });
        let kind = kind.or_else(|| checked(checks, "geometrytype", column));
        let mut row = row! {
            f_table_catalog: snapshot.database(),
            f_table_schema: relation.schema(),
            f_table_name: &**relation,
            f_geometry_column: column,
            coord_dimension: count.or_else(|| number("st_ndims")).unwrap_or(2),
            srid: srid.or_else(|| number("st_srid")).unwrap_or(0),
        };
        row.push((
            "type",
            kind.as_deref()
                .unwrap_or("geometry")
                .to_ascii_uppercase()
                .into(),
        ));
        Some(row)
    })
}

fn geography_columns(snapshot: &Snapshot) -> Vec<Row> {
    columns(snapshot, |relation, column, of, _| {
        let DataType::Geography(subtype) = of else {
            return None;
        };
        let mut row = row! {
            f_table_catalog: snapshot.database(),
            f_table_schema: relation.schema(),
            f_table_name: &**relation,
            f_geography_column: column,
            coord_dimension: subtype.map(|own| own.dimensions().count() as i32),
            srid: subtype.map_or(0, Subtype::srid),
        };
        row.push((
            "type",
            subtype
                .map_or_else(|| "Geometry".to_owned(), Subtype::name)
                .into(),
        ));
        Some(row)
    })
}
