//! The OIDs of catalog objects. Each kind has a range, in which an OID is computed from the id of the object.

use nodedb_types::limits::COLUMNS_MAX;
use nodedb_types::schema::Namespace;
use nodedb_types::sequence::Sequence;
use nodedb_types::{Collection, CollectionId, Index, NamespaceId, SequenceId};

/// First OID of sequences; above those of everything else.
const SEQUENCE_OIDS: i64 = 1 << 30;

pub fn sequence_oid(sequence: &Sequence) -> i64 {
    SEQUENCE_OIDS + i64::from(sequence.id.0)
}

/// Converts an OID of `pg_class` to a sequence id. It does not check that the sequence exists.
pub fn sequence_of_oid(oid: i64) -> Option<SequenceId> {
    let id = oid.checked_sub(SEQUENCE_OIDS)?;
    u32::try_from(id).ok().map(SequenceId)
}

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
pub const PG_CATALOG_OID: i64 = 11;
pub const PUBLIC_OID: i64 = 2200;
pub const INFORMATION_SCHEMA_OID: i64 = 13_000;

/// The OID of the superuser that always exists.
pub const OWNER_OID: i64 = 10;

pub fn collection_oid(id: CollectionId) -> i64 {
    COLLECTION_OIDS + i64::from(id.0)
}

/// Returns the OID of a table. It stays the same when the table is rewritten.
pub fn table_oid(table: &Collection) -> i64 {
    collection_oid(table.first_id())
}

/// Returns the OID of a column's default.
pub fn default_oid(table: &Collection, column: usize) -> i64 {
    DEFAULT_OIDS + (i64::from(table.first_id().0) * COLUMNS_MAX as i64 + column as i64) % (1 << 28)
}

/// Returns the OID of a view's rewrite rule. PostgreSQL implements each view as such a rule. NodeDB has no rules, so it
/// derives the OID from `view`.
pub fn rule_oid(view: i64) -> i64 {
    RULE_OIDS + view
}

pub fn index_oid(index: &Index) -> i64 {
    INDEX_OIDS + i64::from(index.id.0)
}

/// Returns the OID of the index that PostgreSQL would have for a table's primary key.
pub fn key_index_oid(collection: &Collection) -> i64 {
    KEY_OIDS + i64::from(collection.first_id().0)
}

pub fn domain_check_oid(domain: CollectionId, at: usize) -> i64 {
    CHECK_OIDS + i64::from(domain.0) * CHECKS_MAX + at as i64
}

pub fn constraint_oid(collection: &Collection) -> i64 {
    CONSTRAINT_OIDS + i64::from(collection.first_id().0)
}

/// Returns the OID of the collection's check constraint at position `at`.
pub fn check_oid(collection: &Collection, at: usize) -> i64 {
    CHECK_OIDS + i64::from(collection.first_id().0) * CHECKS_MAX + at as i64
}

/// Returns the OID of the constraint that created a unique index.
pub fn unique_oid(index: &Index) -> i64 {
    UNIQUE_OIDS + i64::from(index.id.0)
}

/// Returns the OID of the collection's foreign key at position `at`.
pub fn reference_oid(collection: &Collection, at: usize) -> i64 {
    REFERENCE_OIDS + i64::from(collection.first_id().0) * CHECKS_MAX + at as i64
}

/// Returns the OID of the collection's row policy at position `at`.
pub fn policy_oid(collection: &Collection, at: usize) -> i64 {
    POLICY_OIDS + i64::from(collection.first_id().0) * CHECKS_MAX + at as i64
}

pub fn namespace_oid(namespace: &Namespace) -> i64 {
    namespace_id_oid(namespace.id)
}

pub fn namespace_id_oid(id: NamespaceId) -> i64 {
    match id {
        NamespaceId::PUBLIC => PUBLIC_OID,
        made => NAMESPACE_OIDS + i64::from(made.0),
    }
}
