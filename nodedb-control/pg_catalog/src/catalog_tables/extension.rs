//! `pg_extension`, the views of the extensions that can be installed, and `ndb_functions`.

use std::collections::BTreeSet;

use nodedb_expr::catalog::StateView;
use nodedb_expr::extension::{Extension, Member, PACKAGES, PLPGSQL, Package};
use nodedb_expr::name::PG_CATALOG;
use nodedb_expr::oid::{collection_oid, namespace_id_oid, sequence_id_oid};
use nodedb_types::Value;
use nodedb_types::value::{Array, Element};

use super::access::owner_oid;
use super::lookup::namespace_of;
use super::monitoring::state;
use super::{NULL, Row, Snapshot, Table, list_or_null, named, oid};
use crate::settings::server::text_of;

pub(super) static TABLES: &[Table] = &[
    named("ndb_functions", callable),
    named("pg_extension", installed),
    named("pg_available_extensions", available),
    named("pg_available_extension_versions", versions),
];

/// It is low, so that `pg_dump` treats `plpgsql` as built in and omits it.
pub(super) const PLPGSQL_OID: i64 = 13_564;

/// The names of the built-in functions that need no extension. `pg_proc` hides some of them, such as the spatial ones.
fn callable(_: &Snapshot) -> Vec<Row> {
    let names = super::built_in::routines().map(|(_, own)| &*own.name);
    let names = BTreeSet::from_iter(names.filter(|name| Package::of_function(name).is_none()));
    names.into_iter().map(|name| row! { name: name }).collect()
}

fn installed(snapshot: &Snapshot) -> Vec<Row> {
    let row = |extension: &Extension| {
        let scripted = extension.scripted.as_ref();
        let dumped = scripted.map_or(&[][..], |own| &own.dumped[..]);
        let oids = Vec::from_iter(dumped.iter().map(|(member, _)| oid(member_oid(*member))));
        let oids = Array::new(Element::Int8, &oids)
            .ok()
            .filter(|_| !dumped.is_empty());
        row! {
            oid: extension_oid(extension), extname: &*extension.name, extowner: owner_oid(&extension.access),
            extnamespace: namespace_of(&snapshot.catalog, &extension.name),
            extrelocatable: scripted.is_some_and(|own| own.is_relocatable), extversion: extension.version(),
            extconfig: oids.map_or(NULL, Value::Array),
            extcondition: list_or_null(dumped.iter().map(|(_, condition)| condition.clone())),
        }
    };
    let all = snapshot.catalog.extensions();
    all.iter().map(|extension| row(extension)).collect()
}

/// Returns the installed version of the extension that a row names.
fn installed_version(snapshot: &Snapshot, row: &Row) -> Option<String> {
    let mut all = snapshot.catalog.extensions().into_iter();
    let found = all.find(|own| text_of(row, "name") == Some(&*own.name))?;
    Some(found.version().to_owned())
}

fn available(snapshot: &Snapshot) -> Vec<Row> {
    let row = |package: &Package| {
        row! { name: package.name, default_version: package.version, comment: package.summary }
    };
    let mut rows = Vec::from_iter(PACKAGES.into_iter().map(row));
    rows.extend(state(snapshot, StateView::Extensions));
    for row in &mut rows {
        let version = installed_version(snapshot, row);
        row.extend(row! { installed_version: version });
    }
    rows
}

fn versions(snapshot: &Snapshot) -> Vec<Row> {
    let row = |package: &Package| {
        row! {
            name: package.name, version: package.version, superuser: true, trusted: true, relocatable: false,
            schema: (*package == PLPGSQL).then_some(PG_CATALOG), comment: package.summary,
        }
    };
    let mut rows = Vec::from_iter(PACKAGES.into_iter().map(row));
    rows.extend(state(snapshot, StateView::ExtensionVersions));
    for row in &mut rows {
        let is_installed = installed_version(snapshot, row).as_deref() == text_of(row, "version");
        row.extend(row! { installed: is_installed });
    }
    rows
}

pub(super) fn extension_oid(extension: &Extension) -> i64 {
    if *extension.package == PLPGSQL {
        PLPGSQL_OID
    } else {
        collection_oid(extension.id())
    }
}

/// Returns the OID of a member that is a schema or a relation.
pub(super) fn member_oid(member: Member) -> i64 {
    match member {
        Member::Schema(id) => namespace_id_oid(id),
        Member::Sequence(id) => sequence_id_oid(id),
        Member::Object(id) => collection_oid(id),
    }
}
