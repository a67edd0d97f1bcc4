//! What functions ask of the catalog while a statement runs: names, definitions and privileges.
//!
//! Such a function can have other arguments for each row, so it gets the catalog that its statement was bound against.

use std::sync::Arc;

use nodedb_types::access::{Access, Authority, ObjectKind};
use nodedb_types::schema::View;
use nodedb_types::sequence::Sequence;
use nodedb_types::{Collection, RelationName, Result, RoleId, Value};

use super::Registry;
use crate::routine::Routine;

/// What a function such as `pg_get_indexdef` gives.
#[derive(Clone, Copy)]
pub enum Definition {
    Index,
    /// One column of an index, from 1.
    IndexColumn(usize),
    Constraint,
    Trigger,
    View,
    Rule,
    Routine,
    Arguments,
    IdentityArguments,
    Result,
    Body,
    PartitionKey,
    PartitionConstraint,
}

/// A relation with what says who may use it.
#[derive(Clone)]
pub struct Relation {
    pub name: RelationName,
    pub object: Object,
}

#[derive(Clone)]
pub enum Object {
    Table(Arc<Collection>),
    View(Arc<View>),
    Sequence(Arc<Sequence>),
    /// An index, a property graph, a composite type or a table of the catalog.
    Other(Access),
}

impl Relation {
    pub fn kind(&self) -> ObjectKind {
        match self.object {
            Object::Sequence(_) => ObjectKind::Sequence,
            _ => ObjectKind::Table,
        }
    }

    pub fn access(&self) -> &Access {
        match &self.object {
            Object::Table(table) => &table.access,
            Object::View(view) => &view.access,
            Object::Sequence(sequence) => &sequence.access,
            Object::Other(access) => access,
        }
    }

    /// The columns of a table or a view, with their positions.
    pub fn columns(&self) -> Vec<(usize, &str)> {
        match &self.object {
            Object::Table(table) => {
                let shown = table.shown();
                shown.map(|(at, column)| (at, &*column.name)).collect()
            }
            Object::View(view) => {
                let names = view.columns.iter().map(|(name, _)| name.as_str());
                names.enumerate().collect()
            }
            _ => Vec::new(),
        }
    }

    /// A table or a view that a user has created.
    pub fn has_rows(&self) -> bool {
        matches!(self.object, Object::Table(_) | Object::View(_))
    }
}

/// The names, comments and definitions of catalog objects, by their OIDs.
pub trait NameLookup {
    /// The name of an object, or its number if there is none.
    fn name_of(&self, registry: Registry, oid: i64) -> String;

    /// The OID of an object by its name. Without such an object the result is `None`, unless it `must_exist`.
    fn oid_of(&self, registry: Registry, text: &str, must_exist: bool) -> Result<Option<i64>>;

    fn is_visible(&self, registry: Registry, oid: i64) -> bool;

    fn format_type(&self, oid: i64, modifier: i32) -> String;

    fn temporary_schema(&self) -> i64;

    fn role_name(&self, oid: i64) -> Option<String>;

    /// `class`: the catalog's table that has the object. `column`: 0 for the object itself.
    fn comment(&self, oid: i64, class: Option<&str>, column: i32) -> Option<&str>;

    /// The OIDs of a table and of those that it is a partition of. None unless it is partitioned or a partition.
    fn ancestors(&self, oid: i64) -> Vec<i64>;

    /// `None` if there is no such object.
    fn definition(&self, what: Definition, oid: i64, is_pretty: bool) -> Option<String>;
}

/// Roles, and the objects on which they have privileges.
pub trait AccessLookup {
    /// The session's own role.
    fn own_role(&self) -> RoleId;

    fn authority(&self, role: RoleId) -> Authority;

    /// The role that a name or an OID stands for. 42704 for a name that there is not.
    fn role(&self, named: &Value) -> Result<RoleId>;

    /// Whether a role belongs to another, by any way, and whether it may let others in.
    fn membership(&self, member: RoleId, of: RoleId) -> (bool, bool);

    /// A relation by its OID; `None` where there is none. Or by its name; 42P01 where there is none.
    fn relation(&self, named: &Value) -> Result<Option<Relation>>;

    /// A routine by its OID; `None` where there is none. Or by its signature; 42883 where there is none.
    fn routine(&self, named: &Value) -> Result<Option<Arc<Routine>>>;

    /// Who may use a schema, by its OID; `None` where there is none. Or by its name; 3F000 where there is none.
    fn schema(&self, named: &Value) -> Result<Option<Access>>;

    /// The same for a database; 3D000 for an unknown name.
    fn database(&self, named: &Value) -> Result<Option<Access>>;
}

/// All that a function can ask of the catalog.
pub trait CatalogLookup: NameLookup + AccessLookup + Send + Sync {}

impl<T: NameLookup + AccessLookup + Send + Sync> CatalogLookup for T {}

/// A lookup behind a pointer of one word, which keeps expressions small.
pub type SharedLookup = Arc<Box<dyn CatalogLookup>>;
