//! Enums, composite types, domains and the row types of relations in `pg_catalog` and `information_schema`.

use std::sync::Arc;

use nodedb_types::access::Access;
use nodedb_types::datatype::oid::of_type;
use nodedb_types::limits::ENUM_LABELS_MAX;
use nodedb_types::schema::Check;
use nodedb_types::{CollectionId, Column, DataType, RelationName, Value};

use super::access::owner_oid;
use super::lookup::{collection_oid, domain_check_oid, namespace_of};
use super::pg_other::type_row;
use super::schema::{sizes, type_columns};
use super::{NULL, Row, Snapshot, Table, int, oid, table_of, text};
use crate::catalog::Catalog;
use crate::user_type::{Body, Declared, UserType};

pub(super) static TABLES: &[Table] = &[
    table_of(
        "pg_catalog",
        "pg_enum",
        "oid oid, enumtypid oid, enumsortorder float4, enumlabel name",
        labels,
    ),
    table_of(
        "information_schema",
        "domains",
        "domain_catalog text, domain_schema text, domain_name text, data_type text, character_maximum_length int4, numeric_precision int4, numeric_precision_radix int4, numeric_scale int4, datetime_precision int4, domain_default text, udt_catalog text, udt_schema text, udt_name text",
        domains,
    ),
    table_of(
        "information_schema",
        "attributes",
        "udt_catalog text, udt_schema text, udt_name text, attribute_name text, ordinal_position int4, is_nullable text, data_type text, character_maximum_length int4, numeric_precision int4, numeric_precision_radix int4, numeric_scale int4, datetime_precision int4, attribute_udt_catalog text, attribute_udt_schema text, attribute_udt_name text",
        attributes,
    ),
];

/// Positions in a row of `pg_type`.
const OWNER: usize = 3;
const KIND: usize = 6;
const RELATION: usize = 11;
const FUNCTIONS: usize = 15;
const NOT_NULL: usize = 24;
const DEFAULT: usize = 29;

/// The first OID of labels.
const LABEL_OIDS: i64 = 7 << 28;

/// Every type of the catalog, and the row type of every table and view, by OID.
pub(crate) fn named_types(catalog: &Arc<dyn Catalog>) -> Vec<(i64, RelationName)> {
    let entry = |id, name: &RelationName| (i64::from(of_type(id)), name.clone());
    let mut all: Vec<_> = catalog
        .user_types()
        .iter()
        .map(|t| entry(t.id, &t.name))
        .collect();
    all.extend(catalog.collections().iter().map(|t| entry(t.id, &t.name)));
    all.extend(catalog.views().iter().map(|v| entry(v.id, &v.name)));
    all
}

/// The OID of a declared type and its modifier.
fn identify(of: Declared) -> (i64, i32) {
    match of.domain {
        Some(domain) => (of_type(domain).into(), -1),
        None => (of.data_type.oid().into(), of.data_type.type_modifier()),
    }
}

/// `atttypid` and `atttypmod`.
pub(super) fn type_of_column(column: &Column) -> (i64, i32) {
    identify(Declared {
        data_type: column.data_type,
        domain: column.domain,
    })
}

/// Their rows of `pg_type`, each followed by that of its array type.
pub(super) fn type_rows(snapshot: &Snapshot) -> Vec<Row> {
    let catalog = &snapshot.catalog;
    let mut rows = Vec::new();
    let mut add = |id: CollectionId, name: &RelationName, access: &Access, body: Option<&Body>| {
        let (own, namespace) = (i64::from(of_type(id)), namespace_of(catalog, name));
        let (kind, length, category, io) = match body {
            Some(Body::Enum(_)) => ("e", 4, "E", "enum"),
            Some(Body::Domain(domain)) => {
                let base = domain.base.data_type;
                (
                    "d",
                    base.typlen(),
                    crate::expr::types::category(base),
                    "domain",
                )
            }
            _ => ("c", -1, "C", "record"),
        };
        let mut row = type_row(own, name, namespace, length, category, (0, own + 1));
        row[KIND] = text(kind);
        for (at, function) in ["in", "out", "recv", "send"].iter().enumerate() {
            row[FUNCTIONS + at] = text(format!("{io}_{function}"));
        }
        if kind == "c" {
            row[RELATION] = oid(collection_oid(id));
        }
        if let Some(Body::Domain(domain)) = body {
            let (base, modifier) = identify(domain.base);
            row[NOT_NULL..NOT_NULL + 3].clone_from_slice(&[
                domain.not_null.into(),
                oid(base),
                int(modifier),
            ]);
            row[DEFAULT..DEFAULT + 2].fill(domain.default.clone().into());
        }
        let array = type_row(own + 1, &format!("_{name}"), namespace, -1, "A", (own, 0));
        rows.extend([row, array].map(|mut row| {
            row[OWNER] = owner_oid(access);
            row
        }));
    };
    catalog
        .user_types()
        .iter()
        .for_each(|t| add(t.id, &t.name, &t.access, Some(&t.body)));
    catalog
        .collections()
        .iter()
        .for_each(|t| add(t.id, &t.name, &t.access, None));
    catalog
        .views()
        .iter()
        .for_each(|v| add(v.id, &v.name, &v.access, None));
    rows
}

/// Each constraint of a domain, with its OID and its domain.
pub(super) fn domain_checks(catalog: &Arc<dyn Catalog>) -> Vec<(i64, Arc<UserType>, Check)> {
    let mut all = Vec::new();
    for own in catalog.user_types() {
        let checks = own
            .as_domain()
            .into_iter()
            .flat_map(|domain| &domain.checks);
        all.extend(
            checks
                .enumerate()
                .map(|(at, check)| (domain_check_oid(own.id, at), own.clone(), check.clone())),
        );
    }
    all
}

fn labels(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for own in snapshot.catalog.user_types() {
        let Body::Enum(labels) = &own.body else {
            continue;
        };
        let first = LABEL_OIDS + i64::from(own.id.0) * ENUM_LABELS_MAX as i64 % LABEL_OIDS;
        rows.extend(labels.labels().iter().zip(0i16..).map(|(label, at)| {
            let order = Value::Float4(f32::from(at + 1));
            vec![
                oid(first + i64::from(at)),
                oid(own.oid().into()),
                order,
                text(&*label.text),
            ]
        }));
    }
    rows
}

/// `data_type`, the five sizes, and the three parts of the type's name.
fn described(snapshot: &Snapshot, of: DataType) -> (Vec<Value>, [Value; 3]) {
    let [shown, database, schema, name] = type_columns(snapshot, of);
    (
        [shown].into_iter().chain(sizes(of)).collect(),
        [database, schema, name],
    )
}

fn name_of(snapshot: &Snapshot, name: &RelationName) -> Row {
    vec![
        text(&snapshot.session.database),
        text(name.schema()),
        text(&**name),
    ]
}

fn domains(snapshot: &Snapshot) -> Vec<Row> {
    let row = |own: &Arc<UserType>| {
        let domain = own.as_domain()?;
        let (sizes, base) = described(snapshot, domain.base.data_type);
        let default = domain.default.as_ref().map_or(NULL, text);
        Some(
            [
                name_of(snapshot, &own.name),
                sizes,
                vec![default],
                base.to_vec(),
            ]
            .concat(),
        )
    };
    snapshot
        .catalog
        .user_types()
        .iter()
        .filter_map(row)
        .collect()
}

fn attributes(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for own in snapshot.catalog.user_types() {
        let Body::Composite(composite) = &own.body else {
            continue;
        };
        for field in composite.fields().iter() {
            let (sizes, of) = described(snapshot, field.data_type);
            let place = vec![text(&field.name), int(field.slot as i32 + 1), text("YES")];
            rows.push([name_of(snapshot, &own.name), place, sizes, of.to_vec()].concat());
        }
    }
    rows
}
