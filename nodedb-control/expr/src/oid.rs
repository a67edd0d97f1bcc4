//! The OIDs of catalog objects. Each kind has a range, in which an OID is computed from the id of the object.
//!
//! Ids are larger than most ranges, so only the remainder modulo [`CollectionId::SLOTS`] counts. The node gives out no id
//! with the same remainder as that of an existing object. So no two rows of a catalog table have the same OID.

use nodedb_types::limits::{COLUMNS_MAX, CONSTRAINTS_MAX, ENUM_LABELS_MAX};
use nodedb_types::schema::Namespace;
use nodedb_types::sequence::Sequence;
use nodedb_types::{Collection, CollectionId, Index, IndexId, NamespaceId, SequenceId};

/// First OID of sequences; above those of everything else.
const SEQUENCE_OIDS: i64 = 1 << 30;

pub fn sequence_oid(sequence: &Sequence) -> i64 {
    sequence_id_oid(sequence.id)
}

pub fn sequence_id_oid(id: SequenceId) -> i64 {
    SEQUENCE_OIDS + i64::from(id.0)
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
const LABEL_OIDS: i64 = 7 << 28;

/// The size of a range that has one OID for each object.
const RANGE: u32 = IndexId::SLOTS;
/// The size of a range that has OIDs for the constraints of one kind of each object.
const CONSTRAINT_RANGE: i64 = CollectionId::SLOTS as i64 * CONSTRAINTS_MAX as i64;
const _: () = assert!(
    RANGE.is_multiple_of(CollectionId::SLOTS) && COLLECTION_OIDS + RANGE as i64 <= INDEX_OIDS
);
const _: () = assert!(
    CHECK_OIDS + CONSTRAINT_RANGE <= UNIQUE_OIDS && POLICY_OIDS + CONSTRAINT_RANGE <= 1 << 32
);
const _: () = assert!(DEFAULT_OIDS + CollectionId::SLOTS as i64 * COLUMNS_MAX as i64 <= 1 << 32);
const _: () = assert!(CollectionId::SLOTS as i64 * ENUM_LABELS_MAX as i64 <= 1 << 32);

fn in_range(first: i64, id: u32) -> i64 {
    first + i64::from(id % RANGE)
}

/// Returns the OID of the part at position `at` of an object that can have `parts_max` of them.
fn of_part(first: i64, id: CollectionId, at: usize, parts_max: usize) -> i64 {
    first + i64::from(id.0 % CollectionId::SLOTS) * parts_max as i64 + at as i64
}

/// Returns the OID of an enum's label at position `at`. Their range is all numbers, so it wraps around.
pub fn label_oid(of: CollectionId, at: usize) -> i64 {
    of_part(LABEL_OIDS, of, at, ENUM_LABELS_MAX) % (1 << 32)
}

pub const PG_CATALOG_OID: i64 = 11;
pub const PUBLIC_OID: i64 = 2200;
pub const INFORMATION_SCHEMA_OID: i64 = 13_000;

/// The OID of the superuser that always exists.
pub const OWNER_OID: i64 = 10;

pub fn collection_oid(id: CollectionId) -> i64 {
    in_range(COLLECTION_OIDS, id.0)
}

/// Returns the OID of a table. It stays the same when the table is rewritten.
pub fn table_oid(table: &Collection) -> i64 {
    collection_oid(table.first_id())
}

/// Returns the OID of a column's default.
pub fn default_oid(table: &Collection, column: usize) -> i64 {
    of_part(DEFAULT_OIDS, table.first_id(), column, COLUMNS_MAX)
}

/// Returns the OID of a view's rewrite rule. PostgreSQL implements each view as such a rule. NodeDB has no rules, so it
/// derives the OID from `view`.
pub fn rule_oid(view: i64) -> i64 {
    RULE_OIDS + view
}

pub fn index_oid(index: &Index) -> i64 {
    in_range(INDEX_OIDS, index.id.0)
}

/// Returns the OID of the index that PostgreSQL would have for a table's primary key.
pub fn key_index_oid(collection: &Collection) -> i64 {
    in_range(KEY_OIDS, collection.first_id().0)
}

pub fn domain_check_oid(domain: CollectionId, at: usize) -> i64 {
    of_part(CHECK_OIDS, domain, at, CONSTRAINTS_MAX)
}

pub fn constraint_oid(collection: &Collection) -> i64 {
    in_range(CONSTRAINT_OIDS, collection.first_id().0)
}

/// Returns the OID of the collection's check constraint at position `at`.
pub fn check_oid(collection: &Collection, at: usize) -> i64 {
    of_part(CHECK_OIDS, collection.first_id(), at, CONSTRAINTS_MAX)
}

/// Returns the OID of the constraint that created a unique index.
pub fn unique_oid(index: &Index) -> i64 {
    in_range(UNIQUE_OIDS, index.id.0)
}

/// Returns the OID of the collection's foreign key at position `at`.
pub fn reference_oid(collection: &Collection, at: usize) -> i64 {
    of_part(REFERENCE_OIDS, collection.first_id(), at, CONSTRAINTS_MAX)
}

/// Returns the OID of the collection's row policy at position `at`.
pub fn policy_oid(collection: &Collection, at: usize) -> i64 {
    of_part(POLICY_OIDS, collection.first_id(), at, CONSTRAINTS_MAX)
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
