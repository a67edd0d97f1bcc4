//! Names, OIDs and definitions as catalog functions give them.

use std::sync::Arc;

use nodedb_types::datatype::{CatalogType, TYPES};
use nodedb_types::geo::{Kind, Subtype};
use nodedb_types::limits::COLUMNS_MAX;
use nodedb_types::name::PUBLIC;
use nodedb_types::schema::Namespace;
use nodedb_types::value::Element;
use nodedb_types::{
    Collection, CollectionId, DataType, Failure, Index, NamespaceId, RelationName, Result, SqlState,
};

use super::layout::Layout;
use super::quoted;
use super::sequence::sequence_oid;
use crate::catalog::Catalog;

pub(crate) const PG_CATALOG: &str = "pg_catalog";
pub(crate) const INFORMATION_SCHEMA: &str = "information_schema";

/// First OIDs of the ranges; below them are PostgreSQL's own.
const NAMESPACE_OIDS: i64 = 1 << 19;
const COLLECTION_OIDS: i64 = 1 << 20;
const INDEX_OIDS: i64 = 2 << 24;
const KEY_OIDS: i64 = 3 << 24;
const CONSTRAINT_OIDS: i64 = 4 << 24;
const CHECK_OIDS: i64 = 5 << 24;
const UNIQUE_OIDS: i64 = 5 << 28;
const DEFAULT_OIDS: i64 = 6 << 28;
const RULE_OIDS: i64 = 13 << 28;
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
    collection_oid(table.first_id())
}

/// Of the default of a column.
pub(super) fn default_oid(table: &Collection, column: usize) -> i64 {
    DEFAULT_OIDS + (i64::from(table.first_id().0) * COLUMNS_MAX as i64 + column as i64) % (1 << 28)
}

/// Of the rule that PostgreSQL would have behind a view.
pub(super) fn rule_oid(view: i64) -> i64 {
    RULE_OIDS + view
}

pub(crate) fn index_oid(index: &Index) -> i64 {
    INDEX_OIDS + i64::from(index.id.0)
}

/// The index that PostgreSQL would have behind a primary key.
pub(crate) fn key_index_oid(collection: &Collection) -> i64 {
    KEY_OIDS + i64::from(collection.first_id().0)
}

pub(super) fn domain_check_oid(domain: CollectionId, at: usize) -> i64 {
    CHECK_OIDS + i64::from(domain.0) * CHECKS_MAX + at as i64
}

pub(crate) fn constraint_oid(collection: &Collection) -> i64 {
    CONSTRAINT_OIDS + i64::from(collection.first_id().0)
}

/// Of a collection's check constraint, by its position.
pub(crate) fn check_oid(collection: &Collection, at: usize) -> i64 {
    CHECK_OIDS + i64::from(collection.first_id().0) * CHECKS_MAX + at as i64
}

/// Of the constraint that has made a unique index.
pub(crate) fn unique_oid(index: &Index) -> i64 {
    UNIQUE_OIDS + i64::from(index.id.0)
}

/// Of a collection's foreign key, by its position.
pub(crate) fn reference_oid(collection: &Collection, at: usize) -> i64 {
    REFERENCE_OIDS + i64::from(collection.first_id().0) * CHECKS_MAX + at as i64
}

/// Of a collection's row policy, by its position.
pub(crate) fn policy_oid(collection: &Collection, at: usize) -> i64 {
    POLICY_OIDS + i64::from(collection.first_id().0) * CHECKS_MAX + at as i64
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

/// The OID of the relation of this name.
pub(crate) fn relation_oid(catalog: &Arc<dyn Catalog>, name: &RelationName) -> Option<i64> {
    if let Some(table) = catalog.collection(name) {
        return Some(table_oid(&table));
    }
    if let Ok(Some(layout)) = Layout::find(name.schema(), name) {
        return Some(layout.oid);
    }
    if !catalog.has_relation(name) {
        return None;
    }
    if let Some(sequence) = catalog.sequence(name) {
        return Some(sequence_oid(&sequence));
    }
    let found = super::privilege::relations(catalog)
        .into_iter()
        .find(|(_, known)| known.name == *name);
    found.map(|(oid, _)| oid)
}

pub(crate) fn namespace_names(catalog: &Arc<dyn Catalog>) -> Vec<(i64, String)> {
    let mut names = vec![
        (PG_CATALOG_OID, PG_CATALOG.to_owned()),
        (INFORMATION_SCHEMA_OID, INFORMATION_SCHEMA.to_owned()),
    ];
    names.extend(
        catalog
            .schema_access(PUBLIC)
            .map(|_| (PUBLIC_OID, PUBLIC.to_owned())),
    );
    let made = catalog.namespaces().into_iter();
    names.extend(
        made.filter(|made| made.id != NamespaceId::PUBLIC)
            .map(|made| (namespace_oid(&made), made.name.to_string())),
    );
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
    match name.schema() {
        PG_CATALOG => return PG_CATALOG_OID,
        INFORMATION_SCHEMA => return INFORMATION_SCHEMA_OID,
        _ => {}
    }
    let mut all = catalog.namespaces().into_iter();
    let found = all.find(|known| &*known.name == name.schema());
    found.map_or(
        if name.schema() == PUBLIC {
            PUBLIC_OID
        } else {
            0
        },
        |known| namespace_oid(&known),
    )
}

/// Every name of every type, with the type's OID.
pub(crate) fn type_names() -> Vec<(i64, String)> {
    let spellings = |own: CatalogType| {
        [own.name(), own.catalog_name()].map(|name| (own.oid().into(), name.to_owned()))
    };
    let own =
        CatalogType::all().filter(|own| !matches!(own, CatalogType::Char | CatalogType::Chars));
    let mut names: Vec<(i64, String)> = own.flat_map(spellings).collect();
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

        (1043, _) if modifier > 4 => format!("character varying({})", modifier - 4),

        (1015, _) if modifier > 4 => format!("character varying({})[]", modifier - 4),
        _ if let Some(own) = CatalogType::from_oid(oid as u32) => own.name().to_owned(),
        (1042, _) if modifier > 4 => format!("character({})", modifier - 4),
        (1042, _) => "character".to_owned(),
        (_, Some(data_type)) => sized(data_type, modifier).name(),
        (_, None) => UNKNOWN_TYPE.to_owned(),
    }
}

/// What `format_type` shows for an OID that no type has.
pub(super) const UNKNOWN_TYPE: &str = "???";

/// A type with the size that its modifier tells, as `DataType::type_modifier` packs it.
pub fn sized(data_type: DataType, modifier: i32) -> DataType {
    match data_type {
        DataType::Numeric(_) if modifier > 4 => {
            let packed = modifier - 4;
            // The scale is a signed number of 11 bits.
            let scale = ((packed & 0x7FF) ^ 0x400) - 0x400;
            DataType::numeric((packed >> 16 & 0xFFFF).into(), scale.into()).unwrap_or(data_type)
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
