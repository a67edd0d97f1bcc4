//! Names, OIDs and definitions as catalog functions give them.

use std::sync::Arc;

use nodedb_types::datatype::TYPES;
use nodedb_types::geo::{Kind, Subtype};
use nodedb_types::name::PUBLIC;
use nodedb_types::schema::{Namespace, Reference, ReferenceAction, ReferenceTiming, View};
use nodedb_types::value::Element;
use nodedb_types::{
    Collection, CollectionId, DataType, Failure, Index, NamespaceId, RelationName, Result,
    SqlState, Value,
};
use sqlparser::ast;

use super::sequence::sequence_oid;
use crate::catalog::Catalog;
use crate::function::quoted;

pub(crate) const PG_CATALOG: &str = "pg_catalog";
pub(crate) const INFORMATION_SCHEMA: &str = "information_schema";

/// First OIDs of the ranges; below them are PostgreSQL's own.
const NAMESPACE_OIDS: i64 = 1 << 19;
const COLLECTION_OIDS: i64 = 1 << 20;
const INDEX_OIDS: i64 = 2 << 24;
const KEY_OIDS: i64 = 3 << 24;
const CONSTRAINT_OIDS: i64 = 4 << 24;
const CHECK_OIDS: i64 = 5 << 24;
const UNIQUE_OIDS: i64 = 1 << 30;
const REFERENCE_OIDS: i64 = 1 << 31;
const POLICY_OIDS: i64 = 3 << 30;
/// Check constraints, foreign keys and policies of a collection that have OIDs of their own.
const CHECKS_MAX: i64 = 64;

pub(crate) const PG_CATALOG_OID: i64 = 11;
pub(crate) const PUBLIC_OID: i64 = 2200;
pub(crate) const INFORMATION_SCHEMA_OID: i64 = 13_000;
/// The superuser that always exists.
pub(crate) const OWNER_OID: i64 = 10;

pub fn collection_oid(id: CollectionId) -> i64 {
    COLLECTION_OIDS + i64::from(id.0)
}

/// It stays the same when the table is rewritten.
pub fn table_oid(table: &Collection) -> i64 {
    collection_oid(table.id)
}

/// The OID of the row type of a table, a view or a composite type, by that of the relation.
pub(super) fn row_type_oid(relation: i64) -> Option<i64> {
    let id = u32::try_from(relation - COLLECTION_OIDS)
        .ok()
        .filter(|_| relation < INDEX_OIDS)?;
    Some(nodedb_types::value::oid::of_type(CollectionId(id)).into())
}

pub(crate) fn index_oid(index: &Index) -> i64 {
    INDEX_OIDS + i64::from(index.id.0)
}

/// The index that PostgreSQL would have behind a primary key.
pub(crate) fn key_index_oid(collection: &Collection) -> i64 {
    KEY_OIDS + i64::from(collection.id.0)
}

pub(super) fn domain_check_oid(domain: CollectionId, at: usize) -> i64 {
    CHECK_OIDS + i64::from(domain.0) * CHECKS_MAX + at as i64
}

pub(crate) fn constraint_oid(collection: &Collection) -> i64 {
    CONSTRAINT_OIDS + i64::from(collection.id.0)
}

/// Of a collection's check constraint, by its position.
pub(crate) fn check_oid(collection: &Collection, at: usize) -> i64 {
    CHECK_OIDS + i64::from(collection.id.0) * CHECKS_MAX + at as i64
}

/// Of the constraint that has made a unique index.
pub(crate) fn unique_oid(index: &Index) -> i64 {
    UNIQUE_OIDS + i64::from(index.id.0)
}

/// Of a collection's foreign key, by its position.
pub(crate) fn reference_oid(collection: &Collection, at: usize) -> i64 {
    REFERENCE_OIDS + i64::from(collection.id.0) * CHECKS_MAX + at as i64
}

/// Of a collection's row policy, by its position.
pub(crate) fn policy_oid(collection: &Collection, at: usize) -> i64 {
    POLICY_OIDS + i64::from(collection.id.0) * CHECKS_MAX + at as i64
}

/// Names with a separator between them, in quotes or folded to lower case, as in `public."T"`. `None` for a text
/// that is something else.
pub fn names_in(text: &str, separator: char) -> Option<Vec<String>> {
    let mut parts = Vec::new();
    let mut rest = text.trim();
    loop {
        let (part, behind) = match rest.strip_prefix('"') {
            None => {
                let end = rest.find(separator).unwrap_or(rest.len());
                let (word, behind) = rest.split_at(end);
                let word = word.trim_end();
                let is_word = !word.is_empty() && !word.contains(char::is_whitespace);
                (is_word.then(|| word.to_lowercase())?, behind)
            }
            Some(quoted) => {
                let mut name = String::new();
                let mut left = quoted;
                loop {
                    let (more, behind) = left.split_once('"')?;
                    name.push_str(more);
                    match behind.strip_prefix('"') {
                        Some(behind) => {
                            name.push('"');
                            left = behind;
                        }
                        None => break (name, behind.trim_start()),
                    }
                }
            }
        };
        parts.push(Some(part).filter(|part| !part.is_empty())?);
        if behind.is_empty() {
            return Some(parts);
        }
        rest = behind.strip_prefix(separator)?.trim_start();
    }
}

/// The 42P01 for a text that names no relation.
pub fn no_relation(text: &str) -> Failure {
    let name = names_in(text, '.').map_or_else(|| text.to_owned(), |parts| parts.join("."));
    Failure::new(
        SqlState::UndefinedTable,
        format!("relation \"{name}\" does not exist"),
    )
}

/// The schema, if there is one, and the name in a text such as `public."T"`. Fails for a text that is no name.
pub fn relation_name(text: &str) -> Result<(Option<String>, String)> {
    let mut parts = names_in(text, '.')
        .ok_or_else(|| Failure::new(SqlState::InvalidName, "invalid name syntax"))?;
    let name = parts.pop().unwrap_or_default();
    match parts.len() {
        0 | 1 => Ok((parts.pop(), name)),
        _ => Err(Failure::new(
            SqlState::FeatureNotSupported,
            format!("cross-database references are not implemented: \"{text}\""),
        )),
    }
}

/// A relation's name with its schema, as it has to be written in SQL.
pub fn qualified(name: &RelationName) -> String {
    format!("{}.{}", quoted(name.schema()), quoted(name))
}

/// The names of columns as SQL lists them.
pub(crate) fn quoted_columns(collection: &Collection, columns: &[usize]) -> String {
    let names = columns.iter().map(|c| quoted(&collection.columns[*c].name));
    names.collect::<Vec<_>>().join(", ")
}

/// Every relation by OID: collections, their indexes, their keys' indexes, sequences, catalog tables.
pub(crate) fn relation_names(catalog: &Arc<dyn Catalog>) -> Vec<(i64, RelationName)> {
    let mut names = Vec::new();
    for collection in catalog.collections() {
        names.push((collection_oid(collection.id), collection.name.clone()));
        if collection.has_primary_key() {
            let key = collection.name.beside(collection.key_name());
            names.push((key_index_oid(&collection), key));
        }
        for index in catalog.indexes(collection.id) {
            names.push((index_oid(&index), index.name.clone()));
        }
    }
    let views = catalog.views().into_iter();
    names.extend(views.map(|view| (collection_oid(view.id), view.name.clone())));
    let graphs = catalog.property_graphs().into_iter();
    names.extend(graphs.map(|graph| (collection_oid(graph.view.id), graph.name().clone())));
    let sequences = catalog.sequences().into_iter().map(|s| s.definition);
    names.extend(sequences.map(|s| (sequence_oid(&s), s.name.clone())));
    let system = SYSTEM_RELATIONS.iter();
    names.extend(system.map(|(oid, name)| (*oid, RelationName::new(PG_CATALOG, *name))));
    names
}

/// OIDs that PostgreSQL gives its own catalogs, where clients ask by them.
pub(crate) const SYSTEM_RELATIONS: &[(i64, &str)] = &[
    (1247, "pg_type"),
    (1249, "pg_attribute"),
    (1255, "pg_proc"),
    (1259, "pg_class"),
    (1262, "pg_database"),
    (2604, "pg_attrdef"),
    (2606, "pg_constraint"),
    (2610, "pg_index"),
    (2615, "pg_namespace"),
    (2601, "pg_am"),
    (2609, "pg_description"),
    (3079, "pg_extension"),
];

/// The query of every view.
pub(crate) fn view_definitions(catalog: &Arc<dyn Catalog>) -> Vec<(i64, Value)> {
    let views = catalog.view_definitions().into_iter();
    let definition = |view: &View| Value::Text(format!("{};", view.query));
    views
        .map(|view| (collection_oid(view.id), definition(&view)))
        .collect()
}

/// `CREATE INDEX` of every index.
pub fn index_definitions(catalog: &Arc<dyn Catalog>) -> Vec<(i64, Value)> {
    let mut definitions = Vec::new();
    for collection in catalog.collections() {
        if collection.has_primary_key() {
            // reason: this is catalog text for clients, and the server never parses it.
            let text = format!(
                "CREATE UNIQUE INDEX {} ON {} USING btree ({})",
                quoted(&collection.key_name()),
                qualified(&collection.name),
                quoted_columns(&collection, &collection.key)
            );
            definitions.push((key_index_oid(&collection), Value::Text(text)));
        }
        for index in catalog.indexes(collection.id) {
            let text = index_definition(&collection, &index);
            definitions.push((index_oid(&index), Value::Text(text)));
        }
    }
    definitions
}

pub fn index_definition(collection: &Collection, index: &Index) -> String {
    let columns: Vec<String> = index
        .columns
        .iter()
        .enumerate()
        .map(|(at, c)| {
            let column = &collection.columns[*c];
            let mut shown = match column.is_hidden {
                true => shown_expression(collection, &column.name),
                false => quoted(&column.name),
            };
            if let Some(class) = index.operator_class_at(at) {
                shown = format!("{shown} {class}");
            }
            let order = index.declared_order(at);
            let words = match (order.descending, order.nulls_first) {
                (false, false) => "",
                (false, true) => " NULLS FIRST",
                (true, true) => " DESC",
                (true, false) => " DESC NULLS LAST",
            };
            shown + words
        })
        .collect();
    // reason: this is catalog text for clients, and the server never parses it.
    let mut text = format!(
        "CREATE {}INDEX {} ON {} USING {} ({})",
        if index.unique.is_some() {
            "UNIQUE "
        } else {
            ""
        },
        quoted(&index.name),
        qualified(&collection.name),
        index.method,
        columns.join(", ")
    );
    if !index.included.is_empty() {
        let included = quoted_columns(collection, &index.included);
        text.push_str(&format!(" INCLUDE ({included})"));
    }
    if !index.options.is_empty() {
        let options: Vec<String> = index
            .options
            .iter()
            .map(|(name, value)| format!("{name}='{}'", value.replace('\'', "''")))
            .collect();
        text.push_str(&format!(" WITH ({})", options.join(", ")));
    }
    if let Some(condition) = &index.condition {
        text.push_str(&format!(" WHERE ({condition})"));
    }
    text
}

/// An indexed expression. A field that has become a column is shown as any other column.
fn shown_expression(collection: &Collection, expression: &str) -> String {
    let column = match nodedb_sql::parse::expression(expression) {
        Ok(ast::Expr::Nested(inner)) => match *inner {
            ast::Expr::Identifier(name) => nodedb_sql::name::fold(&name).ok(),
            _ => None,
        },
        _ => None,
    };
    match column.filter(|name| collection.column(name).is_some()) {
        Some(name) => quoted(&name),
        None => expression.to_owned(),
    }
}

/// (index, number of the column in it, name).
pub(crate) fn index_columns(catalog: &Arc<dyn Catalog>) -> Vec<(i64, i64, String)> {
    let mut columns = Vec::new();
    for collection in catalog.collections() {
        let key = collection.key.iter();
        for (i, column) in key.filter(|_| collection.has_primary_key()).enumerate() {
            let name = collection.columns[*column].name.clone();
            columns.push((key_index_oid(&collection), i as i64 + 1, name));
        }
        for index in catalog.indexes(collection.id) {
            for (i, column) in index.columns.iter().enumerate() {
                let name = collection.columns[*column].name.clone();
                columns.push((index_oid(&index), i as i64 + 1, name));
            }
        }
    }
    columns
}

pub(crate) fn constraint_definitions(catalog: &Arc<dyn Catalog>) -> Vec<(i64, Value)> {
    let mut definitions = Vec::new();
    for collection in catalog.collections() {
        if collection.has_primary_key() {
            let text = format!(
                "PRIMARY KEY ({})",
                quoted_columns(&collection, &collection.key)
            );
            definitions.push((constraint_oid(&collection), Value::Text(text)));
        }
        for (at, check) in collection.checks.iter().enumerate() {
            let text = format!("CHECK (({}))", check.condition);
            definitions.push((check_oid(&collection, at), Value::Text(text)));
        }
        for index in catalog.indexes(collection.id) {
            if index.unique.is_some_and(|unique| unique.is_constraint) {
                let text = format!("UNIQUE ({})", quoted_columns(&collection, &index.columns));
                definitions.push((unique_oid(&index), Value::Text(text)));
            }
        }
        for (at, reference) in collection.references.iter().enumerate() {
            let text = reference_definition(catalog, &collection, reference);
            definitions.push((reference_oid(&collection, at), Value::Text(text)));
        }
    }
    for (oid, _, check) in super::user_type::domain_checks(catalog) {
        definitions.push((oid, Value::Text(format!("CHECK (({}))", check.condition))));
    }
    definitions
}

fn reference_definition(
    catalog: &Arc<dyn Catalog>,
    collection: &Collection,
    reference: &Reference,
) -> String {
    let all = catalog.collections();
    let to = all.iter().find(|to| to.id == reference.to);
    let to = to.map_or_else(String::new, |to| {
        let columns = quoted_columns(to, &reference.to_columns);
        let name = match to.name.schema() {
            PUBLIC => quoted(&to.name),
            _ => qualified(&to.name),
        };
        format!("{name}({columns})")
    });
    let columns = quoted_columns(collection, &reference.columns);
    let mut text = format!("FOREIGN KEY ({columns}) REFERENCES {to}");
    for (on, action) in [
        ("UPDATE", reference.on_update),
        ("DELETE", reference.on_delete),
    ] {
        if action != ReferenceAction::NoAction {
            text.push_str(&format!(" ON {on} {}", action.name()));
        }
    }
    text.push_str(match reference.timing {
        ReferenceTiming::Always => "",
        ReferenceTiming::Immediate => " DEFERRABLE",
        ReferenceTiming::Deferred => " DEFERRABLE INITIALLY DEFERRED",
    });
    text
}

pub(crate) fn namespace_names(catalog: &Arc<dyn Catalog>) -> Vec<(i64, String)> {
    let mut names = vec![
        (PG_CATALOG_OID, PG_CATALOG.to_owned()),
        (PUBLIC_OID, PUBLIC.to_owned()),
        (INFORMATION_SCHEMA_OID, INFORMATION_SCHEMA.to_owned()),
    ];
    let made = catalog.namespaces().into_iter();
    names.extend(made.map(|made| (namespace_oid(&made), made.name.to_string())));
    names
}

pub(crate) fn namespace_oid(namespace: &Namespace) -> i64 {
    namespace_id_oid(namespace.id)
}

pub(crate) fn namespace_id_oid(id: NamespaceId) -> i64 {
    match id {
        NamespaceId::PUBLIC => PUBLIC_OID,
        made => NAMESPACE_OIDS + i64::from(made.0),
    }
}

/// Every role.
pub(crate) fn role_names(catalog: &Arc<dyn Catalog>) -> Vec<(i64, String)> {
    let roles = catalog.roles().into_iter();
    roles
        .map(|role| (i64::from(role.id.0), role.name.to_string()))
        .collect()
}

/// The OID of the schema that a relation is in.
pub(super) fn namespace_of(catalog: &Arc<dyn Catalog>, name: &RelationName) -> i64 {
    if name.schema() == PUBLIC {
        return PUBLIC_OID;
    }
    let mut all = catalog.namespaces().into_iter();
    let found = all.find(|known| &*known.name == name.schema());
    found.map_or(0, |known| namespace_oid(&known))
}

/// Types of the catalog's own columns, with their OIDs.
const CATALOG_TYPES: &[(&str, i64)] = &[("name", 19), ("oid", 26), ("oid[]", 1028)];

/// Every name of every type, with the type's OID.
pub(crate) fn type_names() -> Vec<(i64, String)> {
    let own = CATALOG_TYPES.iter();
    let mut names: Vec<(i64, String)> = own.map(|(n, oid)| (*oid, (*n).to_owned())).collect();
    for known in TYPES {
        names.extend(
            known
                .names()
                .map(|name| (known.oid.into(), name.to_owned())),
        );
        if let Some(array) = known.array {
            names.push((array.oid.into(), array.catalog_name.to_owned()));
            names.extend(
                known
                    .names()
                    .map(|name| (array.oid.into(), format!("{name}[]"))),
            );
        }
    }
    names
}

/// A type's name for its OID and modifier, `???` for an unknown one, as PostgreSQL prints it.
pub(crate) fn format_type(oid: i64, modifier: i32) -> String {
    let known = u32::try_from(oid).ok().and_then(DataType::from_oid);
    match (oid, known) {
        (0, _) => "-".to_owned(),
        (18, _) => "\"char\"".to_owned(),
        (19, _) => "name".to_owned(),
        (26, _) => "oid".to_owned(),
        (1028, _) => "oid[]".to_owned(),
        (1043, _) if modifier > 4 => format!("character varying({})", modifier - 4),
        (1043, _) => "character varying".to_owned(),
        (1015, _) if modifier > 4 => format!("character varying({})[]", modifier - 4),
        (1015, _) => "character varying[]".to_owned(),
        (1042, _) if modifier > 4 => format!("character({})", modifier - 4),
        (1042, _) => "character".to_owned(),
        (_, Some(data_type)) => sized(data_type, modifier).name(),
        (_, None) => "???".to_owned(),
    }
}

/// A type with the size that its modifier tells, as `DataType::type_modifier` packs it.
fn sized(data_type: DataType, modifier: i32) -> DataType {
    match data_type {
        DataType::Numeric(_) if modifier > 4 => {
            let packed = modifier - 4;
            let size = (
                u8::try_from(packed >> 16 & 0xFFFF),
                u8::try_from(packed & 0x7FF),
            );
            match size {
                (Ok(precision), Ok(scale)) => DataType::Numeric(Some((precision, scale))),
                _ => data_type,
            }
        }
        DataType::Text(_) if modifier > 4 => DataType::Text(u32::try_from(modifier - 4).ok()),
        DataType::Char(_) if modifier > 4 => DataType::Char((modifier - 4) as u32),
        DataType::Array(element) => {
            let element = Element::of(sized(element.into(), modifier));
            element.map_or(data_type, DataType::Array)
        }
        DataType::Geometry(_) | DataType::Geography(_) if modifier >= 0 => {
            let kind = Kind::from_code(modifier as u32 >> 2 & 0x3F);
            match data_type {
                DataType::Geometry(_) => DataType::Geometry(Subtype::new(kind, modifier >> 8)),
                _ => DataType::Geography(kind),
            }
        }
        other if let Some(sized) = other.with_length(modifier as u32) => sized,
        other if modifier >= 0 => other.with_precision(modifier as u8).unwrap_or(other),
        other => other,
    }
}
