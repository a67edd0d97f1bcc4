//! `pg_extension`, and the views of the extensions that can be installed.

use nodedb_expr::extension::{Extension, PACKAGES, PLPGSQL, Package};
use nodedb_expr::name::PG_CATALOG;
use nodedb_expr::oid::collection_oid;

use super::access::owner_oid;
use super::lookup::namespace_names;
use super::{NO, NULL, Snapshot, Table, Values, YES, oid, table_of, text};

pub(super) static TABLES: &[Table] = &[
    table_of(
        "pg_extension",
        "oid, extname, extowner, extnamespace, extrelocatable, extversion, extconfig, extcondition",
        installed,
    ),
    table_of(
        "pg_available_extensions",
        "name, default_version, installed_version, comment",
        available,
    ),
    table_of(
        "pg_available_extension_versions",
        "name, version, installed, superuser, trusted, relocatable, schema, requires, comment",
        versions,
    ),
];

fn installed(snapshot: &Snapshot) -> Vec<Values> {
    let schemas = namespace_names(&snapshot.catalog);
    let row = |extension: &Extension| {
        let schema = schemas
            .iter()
            .find(|(_, name)| name == extension.name.schema());
        vec![
            oid(extension_oid(extension.package)),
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

fn available(snapshot: &Snapshot) -> Vec<Values> {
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

fn versions(snapshot: &Snapshot) -> Vec<Values> {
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

/// Returns the OID of an extension. `plpgsql` gets a low OID, so that `pg_dump` treats it as built in and omits it.
pub(super) fn extension_oid(package: &Package) -> i64 {
    if *package == PLPGSQL {
        13_564
    } else {
        collection_oid(package.id)
    }
}
