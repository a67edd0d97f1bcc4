//! What functions ask of the catalog while a statement runs: names, definitions and privileges.
//!
//! Such a function can have other arguments for each row, so it gets the catalog that its statement was bound against.

use std::sync::Arc;

use nodedb_types::access::{Access, Authority, ObjectKind};
use nodedb_types::schema::View;
use nodedb_types::sequence::Sequence;
use nodedb_types::trigger::Event;
use nodedb_types::{Collection, RelationName, Result, RoleId, Value};

use super::{Fields, Registry};
use crate::routine::Routine;

/// The kind of definition that a function such as `pg_get_indexdef` returns.
#[derive(Clone, Copy)]
pub enum Definition {
    Index,
    /// The definition of one column of an index. Columns are counted from 1.
    IndexColumn(usize),
    Constraint,
    Trigger,
    View,
    /// The query of a view, whose lists are wrapped at this length of a line.
    WrappedView(i32),
    Rule,
    Routine,
    Arguments,
    IdentityArguments,
    /// The default of one parameter of a routine. Parameters are counted from 1.
    ArgumentDefault(usize),
    Result,
    Body,
    PartitionKey,
    PartitionConstraint,
    Statistics,
    /// The columns and expressions of a statistics object.
    StatisticsColumns,
}

/// A relation, with the information needed to check privileges on it.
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
    /// A relation for which only the access privileges are kept: an index, a property graph, a composite type or a system
    /// catalog table.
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

    /// Returns the position and name of each column of a table or view, without hidden columns. The list is empty for other
    /// relations.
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

    /// Whether the relation is a user-created table or view.
    pub fn has_rows(&self) -> bool {
        matches!(self.object, Object::Table(_) | Object::View(_))
    }
}

/// Looks up the names, comments and definitions of catalog objects by their OIDs.
pub trait NameLookup {
    /// Returns the name of the catalog object `oid`, or the OID as text if there is no such object. `registry` says which
    /// kind of object to look for, such as a relation for `regclass`.
    fn name_of(&self, registry: Registry, oid: i64) -> String;

    /// Looks up the OID of an object by its name. If there is no such object, it fails if `must_exist` is set and returns
    /// `None` otherwise. Fails with 42501 if the name has a schema that the role may not use.
    fn oid_of(&self, registry: Registry, text: &str, must_exist: bool) -> Result<Option<i64>>;

    /// Whether an object's name finds it without a schema. `None` if there is no such object.
    fn is_visible(&self, registry: Registry, oid: i64) -> Option<bool>;

    fn format_type(&self, oid: i64, modifier: i32) -> String;

    fn temporary_schema(&self) -> i64;

    fn role_name(&self, oid: i64) -> Option<String>;

    /// Returns the comment on an object or on one of its columns. `class` is the catalog table that lists the object.
    /// `column` is 0 for the object itself.
    fn comment(&self, oid: i64, class: Option<&str>, column: i32) -> Option<&str>;

    /// Returns the OID of a table or an index, followed by the OIDs of its partition ancestors. The list is empty unless it is
    /// partitioned or a partition.
    fn ancestors(&self, oid: i64) -> Vec<i64>;

    /// Returns the definition of an object as SQL text, or `None` if there is no such object.
    fn definition(&self, what: Definition, oid: i64, is_pretty: bool) -> Option<String>;

    /// Returns the SQL text of a value of a column such as `pg_attrdef.adbin`, or `None` if its object does not exist.
    fn expression(&self, tree: &str, is_pretty: bool) -> Option<String>;
}

/// Looks up roles and catalog objects, for the functions that check privileges.
pub trait AccessLookup {
    /// Returns the session's current role.
    fn own_role(&self) -> RoleId;

    fn authority(&self, role: RoleId) -> Authority;

    /// Looks up a role by its name or OID. Fails with 42704 for an unknown name.
    fn role(&self, named: &Value) -> Result<RoleId>;

    /// Returns whether `member` belongs to the role `of`, directly or indirectly, and whether it has the admin option for
    /// that role.
    fn membership(&self, member: RoleId, of: RoleId) -> (bool, bool);

    /// Looks up a relation by its OID or name. Returns `None` for an unknown OID, and fails with 42P01 for an unknown name.
    fn relation(&self, named: &Value) -> Result<Option<Relation>>;

    /// Looks up a routine by its OID or signature. Returns `None` for an unknown OID, and fails with 42883 for an unknown
    /// signature.
    fn routine(&self, named: &Value) -> Result<Option<Arc<Routine>>>;

    /// Looks up the access privileges of a schema by its OID or name. Returns `None` for an unknown OID, and fails with
    /// 3F000 for an unknown name.
    fn schema(&self, named: &Value) -> Result<Option<Access>>;

    /// Looks up the access privileges of a database by its OID or name. Returns `None` for an unknown OID, and fails with
    /// 3D000 for an unknown name.
    fn database(&self, named: &Value) -> Result<Option<Access>>;

    /// Returns the database's tablespace for cold tables, if it has this OID.
    fn tablespace(&self, oid: i64) -> Option<Arc<nodedb_types::file_set::Tablespace>>;
}

/// One row of a table of `pg_catalog`. A column that the row lacks reads as empty, 0 or false.
#[derive(Clone)]
pub struct CatalogRow(pub Arc<Fields>);

impl CatalogRow {
    pub fn text(&self, column: &str) -> String {
        let found = self.0.iter().rfind(|(name, _)| *name == column);
        found.map_or_else(String::new, |(_, value)| CatalogRow::key(value))
    }

    pub fn number(&self, column: &str) -> i64 {
        self.text(column).parse().unwrap_or(0)
    }

    pub fn flag(&self, column: &str) -> bool {
        self.text(column) == "t"
    }

    /// Returns the text by which rows with this value are looked up.
    pub fn key(value: &Value) -> String {
        let mut text = String::new();
        if *value != Value::Null {
            nodedb_types::text::format(value, &mut text);
        }
        text
    }
}

/// Reads the tables of `pg_catalog`, so that a function agrees with what the same session selects from them.
pub trait RowLookup {
    /// Returns the rows of `table` in which `column` has the value `key`.
    fn rows(&self, table: &'static str, column: &'static str, key: &Value) -> Vec<CatalogRow>;

    /// Returns the row of `table` with this OID.
    fn row(&self, table: &'static str, oid: i64) -> Option<CatalogRow> {
        self.rows(table, "oid", &Value::Int8(oid)).pop()
    }

    /// Returns the current counters of the table or index with this OID, as the `pg_stat_*` views show them.
    fn relation_counters(&self, oid: i64) -> Fields;

    /// Returns the current counters of the database with this OID, as `pg_stat_database` shows them.
    fn database_counters(&self, oid: i64) -> Fields;

    /// Returns the sizes of the relation with this OID, as [`super::Counted::Space`] describes them. `None` unless it is a
    /// table or an index.
    fn relation_sizes(&self, oid: i64) -> Option<Fields>;

    /// Returns the size in bytes of the database with this OID. `None` if there is none or the role may not see it.
    fn database_size(&self, oid: i64) -> Option<i64>;

    /// Whether names without a schema are looked up in the schema with this OID.
    fn searches(&self, schema: i64) -> bool;

    /// Returns the one among these schemas, by their OIDs, in which a name that is no relation or type is found first.
    fn first_searched(&self, schemas: &[i64]) -> Option<i64>;

    /// For each column of a view, whether a write of this kind can set it. `None` if the view cannot pass such a write to the
    /// relation below it. `with_triggers` says whether the `INSTEAD OF` triggers of the views below it count.
    fn updatable_columns(
        &self,
        view: &Arc<View>,
        event: Event,
        with_triggers: bool,
    ) -> Option<Vec<bool>>;
}

/// All catalog lookups that are available to a function while a statement runs.
pub trait CatalogLookup: NameLookup + AccessLookup + RowLookup + Send + Sync {}

impl<T: NameLookup + AccessLookup + RowLookup + Send + Sync> CatalogLookup for T {}

/// A shared [`CatalogLookup`] behind a thin pointer, which keeps expressions small.
pub type SharedLookup = Arc<Box<dyn CatalogLookup>>;
