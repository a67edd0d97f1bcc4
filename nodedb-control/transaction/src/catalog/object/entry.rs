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
    /// Returns whether an object depends on the given table or view, because the object's definition refers to it.
    pub requires: fn(&T, &RelationName) -> bool,
    /// Returns the topic or change stream that an object, such as a consumer group, reads from, if any.
    ///
    /// The object depends on the table behind that topic or stream. It is dropped with the table, and the table's owner may
    /// drop it.
    pub source: fn(&T) -> Option<Source>,
    /// Encodes an object for its row in `sys.objects`. Adds the kind-specific fields to the map, which becomes the
    /// `definition` column. Returns the text of the `source` column.
    pub encode: for<'a> fn(&'a T, &mut Map<String, Json>) -> &'a str,
    /// Decodes an object from its stored catalog row. Returns `None` if the row is corrupt.
    pub decode: fn(Stored<'_>) -> Option<Object>,
}

/// The rules that DDL follows for one kind of catalog object, such as views. They cover its naming, its ownership, and
/// what happens when it is dropped.
pub struct Rules {
    /// The name of this kind of object, as used in stored rows, in messages and after `DROP`.
    pub name: &'static str,
    pub namespace: Namespace,
    /// Whether an object of this kind reserves its name by writing a row to `sys.names`, so that two transactions cannot
    /// take the same name. Each kind has separate keys there. See `ddl::object::owned::reserve_name`.
    pub has_name_lock: bool,
    pub ownership: Ownership,
    /// Returns everything that depends on the named object, and so cannot remain when it is dropped. This includes parts of
    /// tables, such as columns.
    pub dependents: fn(&Snapshot, &RelationName) -> Vec<Address>,
    pub on_drop: OnDrop,
}

/// The scope within which a catalog object's name must be unique, such as a schema or a database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Namespace {
    /// The object is a relation, such as a view. Its name must differ from those of all tables, indexes, sequences and
    /// other relations in its schema.
    Relations,
    /// The object is a user-defined type. It is not a relation, but it cannot have the same name as a relation in its
    /// schema.
    Types,
    /// The name is unique among the objects of the same kind in one schema.
    Schema,
    /// The name is unique among the objects of the same kind in one database. The object belongs to no schema.
    Database,
}

/// How `GRANT`, `REASSIGN OWNED`, `DROP OWNED` and `DROP ROLE` treat an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ownership {
    /// The object has an owner, and privileges can be granted on it. The `ObjectKind` determines which privileges.
    Privileges(ObjectKind),
    /// The object has an owner, but no privileges can be granted on it.
    OwnerOnly,
    /// The object has an owner, but its kind's module in `ddl::object` must list and reassign the owned objects.
    /// Extensions need this, because they do not have exactly one catalog row each. No role owns a replication slot.
    Custom,
}

/// How the rows in the system tables change when a catalog object is dropped.
#[derive(Clone, Copy)]
pub enum OnDrop {
    /// Dropping the object deletes its catalog row and nothing else.
    Delete,
    /// Deletes the object's catalog row, and also its rows in the given system table. An example is the read positions of a
    /// consumer group.
    DeleteWithState(CollectionId),
    /// Replaces the object's catalog row with a tombstone, which the function builds. If the function returns `None`, the
    /// row is deleted instead.
    ///
    /// The extension `plpgsql` needs a tombstone, because it counts as installed when it has no row.
    Tombstone(fn(&Snapshot, &RelationName) -> Option<Object>),
}
