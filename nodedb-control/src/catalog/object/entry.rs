//! What a kind of catalog object must provide. No field has a default, so a kind with a missing part does not compile.

use nodedb_types::access::{Access, ObjectKind};
use nodedb_types::{CollectionId, RelationName};
use serde_json::{Map, Value as Json};

use super::{Header, Object, Stored};
use crate::catalog::Snapshot;
use crate::catalog::dependency::Address;
use crate::catalog::group::Source;

/// The entry of a kind whose definitions have the type `T`.
pub(super) struct Entry<T> {
    pub rules: Rules,
    pub header: fn(&T) -> Header<'_>,
    pub access_mut: fn(&mut T) -> &mut Access,
    /// Whether the definition names this table or view.
    pub requires: fn(&T, &RelationName) -> bool,
    /// The topic or change stream that the object reads. The object is dropped with its table, whose owner may drop it.
    pub source: fn(&T) -> Option<Source>,
    /// Adds the kind's members to the column `definition`, and returns the column `source`.
    pub encode: for<'a> fn(&'a T, &mut Map<String, Json>) -> &'a str,
    /// Returns `None` if the row is corrupt.
    pub decode: fn(Stored<'_>) -> Option<Object>,
}

/// How schema changes treat the objects of one kind.
pub struct Rules {
    /// The name in stored rows, in messages and after `DROP`.
    pub name: &'static str,
    pub namespace: Namespace,
    /// Whether a row of `sys.names` with the kind's name locks an object's name (`ddl::object::owned::reserve_name`).
    pub has_name_lock: bool,
    pub ownership: Ownership,
    /// Returns the objects and parts that depend on the object with this name, and so cannot remain when it is dropped.
    pub dependents: fn(&Snapshot, &RelationName) -> Vec<Address>,
    pub on_drop: OnDrop,
}

/// The set of names in which an object's name is unique.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Namespace {
    /// The object is a relation, like a table, an index or a sequence.
    Relations,
    /// The object is no relation, but no relation of its schema can have its name.
    Types,
    /// The objects of the same kind in its schema.
    Schema,
    /// The objects of the same kind in its database. The object belongs to no schema.
    Database,
}

/// How `GRANT`, `REASSIGN OWNED`, `DROP OWNED` and `DROP ROLE` treat an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ownership {
    /// The object has an owner, and the privileges of this kind.
    Privileges(ObjectKind),
    /// The object has an owner, but no privileges.
    OwnerOnly,
    /// The object has an owner, but the stored rows are not the list of the existing objects. The kind's module in
    /// `ddl::object` must list and reassign them.
    Custom,
}

/// What dropping an object does to the system collections.
#[derive(Clone, Copy)]
pub enum OnDrop {
    /// Deletes the object's row.
    Delete,
    /// Deletes the object's row, and the rows that hold its state in this system collection.
    DeleteWithState(CollectionId),
    /// Replaces the object's row with the tombstone that the function returns. Deletes the row if it returns `None`.
    Tombstone(fn(&Snapshot, &RelationName) -> Option<Object>),
}
