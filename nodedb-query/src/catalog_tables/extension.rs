//! `pg_extension`, and the views of the extensions that can be installed.

use super::access::owner_oid;
use super::lookup::{collection_oid, namespace_names};
use super::{NO, NULL, PG_CATALOG, Row, Snapshot, Table, YES, oid, table_of, text};
use crate::extension::{Extension, PACKAGES, PLPGSQL, Package};

pub(super) static TABLES: &[Table] = &[
    table_of(
        PG_CATALOG,
        "pg_extension",
        "oid oid, extname name, extowner oid, extnamespace oid, extrelocatable bool, extversion text, extconfig int8[], extcondition text[]",
        installed,
    ),
    table_of(
        PG_CATALOG,
        "pg_available_extensions",
        "name name, default_version text, installed_version text, comment text",
        available,
    ),
    table_of(
        PG_CATALOG,
        "pg_available_extension_versions",
        "name name, version text, installed bool, superuser bool, trusted bool, relocatable bool, schema name, requires text[], comment text",
        versions,
    ),
];

fn installed(snapshot: &Snapshot) -> Vec<Row> {
    let schemas = namespace_names(&snapshot.catalog);
    let row = |extension: &Extension| {
        let schema = schemas
            .iter()
            .find(|(_, name)| name == extension.name.schema());
        vec![
            oid(collection_oid(extension.package.id)),
            text(extension.package.name),
            owner_oid(&extension.access),
            schema.map_or(NULL, |(id, _)| oid(*id)),
            NO,
            text(extension.package.version),
            NULL,
            NULL,
        ]
    };
    let all = snapshot.catalog.extensions();
    all.iter().map(|extension| row(extension)).collect()
}

fn is_installed(snapshot: &Snapshot, package: &Package) -> bool {
    let all = snapshot.catalog.extensions();
    all.iter().any(|extension| extension.package == package)
}

fn available(snapshot: &Snapshot) -> Vec<Row> {
    let row = |package: &Package| {
        let installed = is_installed(snapshot, package).then_some(package.version);
        vec![
            text(package.name),
            text(package.version),
            installed.into(),
            text(package.summary),
        ]
    };
    PACKAGES.into_iter().map(row).collect()
}

fn versions(snapshot: &Snapshot) -> Vec<Row> {
    let row = |package: &Package| {
        vec![
            text(package.name),
            text(package.version),
            is_installed(snapshot, package).into(),
            YES,
            YES,
            NO,
            (*package == PLPGSQL).then_some(PG_CATALOG).into(),
            NULL,
            text(package.summary),
        ]
    };
    PACKAGES.into_iter().map(row).collect()
}
