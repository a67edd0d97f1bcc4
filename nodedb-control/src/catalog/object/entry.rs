//! What a kind of catalog object must provide. No field has a default, so a kind with a missing part does not compile.

use nodedb_types::access::{Access, ObjectKind};
use nodedb_types::{CollectionId, RelationName};
use serde_json::{Map, Value as Json};

use super::{Header, Object, Stored};
use crate::catalog::Snapshot;
use crate::catalog::dependency::Address;
use crate::catalog::group::Source;

/// The rules and functions that one kind of catalog object must provide. `T` is the type of that kind's definitions.
pub(super) struct Entry<T> {
    pub rules: Rules,
    pub header: fn(&T) -> Header<'_>,
    pub access_mut: fn(&mut T) -> &mut Access,
    /// Whether the definition names this table or view.
    pub requires: fn(&T, &RelationName) -> bool,
    /// Returns the topic or change stream that the object reads, if any. The object is dropped together with the table
    /// behind that source. The owner of that table may also drop the object.
    pub source: fn(&T) -> Option<Source>,
    /// Encodes an object for its row in `sys.objects`. Adds the fields of this kind to the JSON map for the `definition`
    /// column, and returns the text for the `source` column.
    pub encode: for<'a> fn(&'a T, &mut Map<String, Json>) -> &'a str,
    /// Decodes an object from its stored catalog row. Returns `None` if the row is corrupt.
    pub decode: fn(Stored<'_>) -> Option<Object>,
}

/// How schema changes treat the objects of one kind.
pub struct Rules {
    /// The name of this kind of object, as used in stored rows, in messages and after `DROP`.
    pub name: &'static str,
    pub namespace: Namespace,
    /// Whether an object of this kind reserves its name with a row in `sys.names`. The row's key includes the name of the
    /// kind. See `ddl::object::owned::reserve_name`.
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
    /// The object is not a relation, but its name must differ from those of all relations in its schema.
    Types,
    /// The name is unique among the objects of the same kind in one schema.
    Schema,
    /// The name is unique among the objects of the same kind in one database. The object belongs to no schema.
    Database,
}

/// How `GRANT`, `REASSIGN OWNED`, `DROP OWNED` and `DROP ROLE` treat an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ownership {
    /// The object has an owner, and supports the privileges of the given object kind.
    Privileges(ObjectKind),
    /// The object has an owner, but no privileges.
    OwnerOnly,
    /// The object has an owner, but the existing objects of its kind do not correspond one to one to stored rows, as with
    /// extensions. So the kind's module in `ddl::object` must list and reassign the objects itself.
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
