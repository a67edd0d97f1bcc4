//! What binding needs to know of the catalog, as a port that control implements.
//!
//! A [`Catalog`] is one immutable snapshot: names bound against it stay bound to the collections
//! it held. The virtual tables of `pg_catalog` and `information_schema` are made from the same
//! snapshot in [`nodedb_query::catalog_tables`]; a table of control's own (jobs, sessions) comes in
//! through [`Catalog::virtual_table`].

mod cache;
pub mod environment;
pub mod lookup;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_types::access::{Access, Authority};
use nodedb_types::database::Database;
use nodedb_types::name::SearchPath;
use nodedb_types::role::Role;
use nodedb_types::schema::{Namespace, Stream, View};
use nodedb_types::sequence::{Position, Sequence};
use nodedb_types::text::Style;

use nodedb_types::{Collection, CollectionId, DataType, Index, RelationName, Result, RoleId};

use crate::extension::Extension;
use crate::property_graph::PropertyGraph;
use crate::routine::Routine;
use crate::user_type::UserType;

pub use cache::CatalogCache;
pub use nodedb_types::datatype::{CatalogType, Registry};
pub use nodedb_types::name::similar;

/// A snapshot of the catalog.
pub trait Catalog: Send + Sync {
    /// Every schema that was made; `public` is none of them.
    fn namespaces(&self) -> Vec<Arc<Namespace>>;

    /// Every role, by name.
    fn roles(&self) -> Vec<Arc<Role>>;

    /// With whose rights statements that are bound against it read and write.
    fn who(&self) -> Arc<Authority>;

    /// What a role may do, by itself and by those that it belongs to.
    fn authority(&self, role: RoleId) -> Authority;

    /// Who may use a schema that a user has created, or `public`; `None` for others.
    fn schema_access(&self, name: &str) -> Option<Access>;

    /// The database that it describes.
    fn database(&self) -> Arc<Database>;

    /// Every database of the node.
    fn databases(&self) -> Vec<Arc<Database>> {
        vec![self.database()]
    }

    /// Whether a collection, an index, a sequence, a view or a property graph has this name.
    fn has_relation(&self, name: &RelationName) -> bool;

    /// A user collection by its name.
    fn collection(&self, name: &RelationName) -> Option<Arc<Collection>>;

    /// The indexes of a collection, in every state.
    fn indexes(&self, collection: CollectionId) -> Vec<Arc<Index>>;

    /// The same for a table or for its history.
    fn indexes_of(&self, collection: &Collection) -> Vec<Arc<Index>> {
        let all = self.indexes(collection.table_id());
        match collection.history_columns() {
            None => all,
            Some(_) => all
                .iter()
                .filter_map(|index| index.of_history(collection.id))
                .map(Arc::new)
                .collect(),
        }
    }

    /// Columns of a collection that foreign keys refer to.
    fn referred(&self, collection: CollectionId) -> BTreeSet<usize>;

    /// Every user collection, by name.
    fn collections(&self) -> Vec<Arc<Collection>>;

    /// Where results that depend only on this catalog are kept.
    fn cache(&self) -> Option<&CatalogCache> {
        None
    }

    /// The partitions of a table, oldest first.
    fn partitions(&self, _table: &Collection) -> Vec<Arc<Collection>> {
        Vec::new()
    }

    /// The table that this one is a partition of.
    fn parent(&self, _table: &Collection) -> Option<Arc<Collection>> {
        None
    }

    /// A view by its name.
    fn view(&self, name: &RelationName) -> Option<Arc<View>>;

    /// Every view, by name.
    fn views(&self) -> Vec<Arc<View>>;

    /// Every view, then the query of every materialized view as a view.
    fn view_definitions(&self) -> Vec<Arc<View>> {
        let tables = self.collections();
        let materialized = tables.iter().filter_map(|table| table.defining_view());
        let mut all = self.views();
        all.extend(materialized.map(Arc::new));
        all
    }

    fn property_graph(&self, _name: &RelationName) -> Option<Arc<PropertyGraph>> {
        None
    }

    /// Every property graph, by name.
    fn property_graphs(&self) -> Vec<Arc<PropertyGraph>> {
        Vec::new()
    }

    /// The functions and procedures of one name.
    fn routines_named(&self, _name: &RelationName) -> Vec<Arc<Routine>> {
        Vec::new()
    }

    /// Every function and procedure that a user has created, by name.
    fn routines(&self) -> Vec<Arc<Routine>> {
        Vec::new()
    }

    /// An enum, a composite type or a domain by its name.
    fn user_type(&self, _name: &RelationName) -> Option<Arc<UserType>> {
        None
    }

    fn type_by_id(&self, _id: CollectionId) -> Option<Arc<UserType>> {
        None
    }

    /// All of them, by name.
    fn user_types(&self) -> Vec<Arc<UserType>> {
        Vec::new()
    }

    /// A routine by its id.
    fn routine(&self, id: CollectionId) -> Option<Arc<Routine>> {
        let built_in = crate::routine::library().cloned();
        self.routines()
            .into_iter()
            .chain(built_in)
            .find(|routine| routine.id == id)
    }

    /// The installed extensions.
    fn extensions(&self) -> Vec<Arc<Extension>> {
        Vec::new()
    }

    /// Every change stream, by name.
    fn streams(&self) -> Vec<Arc<Stream>>;

    fn sequence(&self, name: &RelationName) -> Option<Arc<Sequence>> {
        self.sequences()
            .into_iter()
            .map(|state| state.definition)
            .find(|sequence| sequence.name == *name)
    }

    /// Every sequence, by name.
    fn sequences(&self) -> Vec<SequenceState>;

    /// The session's settings, as `SHOW ALL` lists them.
    fn settings(&self) -> Vec<Setting>;

    /// A table of `pg_catalog` whose rows the cores have.
    fn system_table(&self, _name: &str) -> Option<SystemTable> {
        None
    }

    /// A table that the caller serves itself.
    fn virtual_table(&self, schema: &str, name: &str) -> Option<Arc<dyn VirtualTable>>;

    /// The columns of the statistics views that the node counts for an object.
    fn counters(&self, _of: Counted<'_>) -> Fields {
        Fields::new()
    }

    /// The node's clock, in microseconds since 1970.
    fn now_us(&self) -> i64 {
        0
    }

    /// The rows of a view of the node's state, as the session with this number sees them.
    fn state(&self, _view: StateView, _process_id: i32) -> Vec<Fields> {
        Vec::new()
    }

    /// What reads files; none where that is not possible.
    fn files(&self) -> Option<Arc<dyn Files>> {
        None
    }
}

/// Columns of a row of `pg_catalog`, with their values.
pub type Fields = Vec<(&'static str, nodedb_types::Value)>;

/// An object that the node keeps counters for.
#[derive(Clone, Copy)]
pub enum Counted<'a> {
    Database(nodedb_types::DatabaseId),
    Table(&'a Collection),
    /// `None`: the primary key.
    Index(&'a Collection, Option<nodedb_types::IndexId>),
}

/// A view whose rows are state of the running node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum StateView {
    Cursors,
    Locks,
    PreparedStatements,
    Statements,
    StatementsInfo,
}

/// Reads files of the server as tables.
pub trait Files: Send + Sync {
    /// The rows of all files that a path means, which may have `*` and `?` in its last part. Fails with 58P01 when
    /// there is none, 42501 when it may not be read, 0A000 for what it holds, 42804 when files differ in their
    /// columns.
    fn table(&self, path: &str) -> Result<Arc<dyn VirtualTable>>;

    /// A file as a table, for an import. Reading fails for a time with nanoseconds, which [`Files::table`] cuts off.
    fn exact_table(&self, path: &str) -> Result<Arc<dyn VirtualTable>>;

    /// Begins a file with rows of these columns, in the format that the path's ending names. A file that is there
    /// stays as it is until the new one is finished. Fails with 42501 where it may not be written, 58030 for other
    /// troubles with it, 0A000 for formats and columns that cannot be written.
    fn create(&self, path: &str, columns: &[ResultColumn]) -> Result<Box<dyn FileWriter>>;
}

/// Writes rows to a file. What is dropped before it is finished leaves nothing.
pub trait FileWriter {
    fn write(&mut self, batch: &RecordBatch) -> Result<()>;

    /// The file is whole and durable.
    fn finish(self: Box<Self>) -> Result<()>;
}

/// A system collection that superusers can read.
pub struct SystemTable {
    /// Without a key: its rows are not placed by one.
    pub collection: Arc<Collection>,
    /// Of the rows that there are for statements, as SQL.
    pub condition: &'static str,
}

/// The sessions of this node, for the functions that act on them.
pub trait Sessions: Send + Sync {
    /// Ends what a session does, or the session itself; false when there is none of that number. `by`: who asks for
    /// it; 42501 when the role may not.
    fn signal(&self, by: RoleId, process_id: i32, signal: Signal) -> Result<bool>;

    /// The channels that a session listens to.
    fn channels(&self, _process_id: i32) -> Vec<String> {
        Vec::new()
    }

    /// The fraction of the notification queue that is in use.
    fn notification_queue_usage(&self) -> f64 {
        0.0
    }

    /// The sessions that keep a session from getting a lock.
    fn blockers(&self, process_id: i32) -> Vec<i32>;

    /// Discards the entries of `pg_stat_statements` that have these OIDs of a role and a database and this id; 0 stands
    /// for any. 42501 unless `by` is a superuser.
    fn reset_statements(&self, by: RoleId, only: [i64; 3]) -> Result<()>;

    /// The node's clock, in microseconds since 1970.
    fn now_us(&self) -> i64;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// The statement that runs fails with 57014.
    Cancel,
    /// The session ends with 57P01.
    Terminate,
}

/// A sequence and where it stands.
#[derive(Debug, Clone)]
pub struct SequenceState {
    pub definition: Arc<Sequence>,
    pub position: Position,
    /// Further values that are reserved for it already.
    pub reserved: u64,
}

/// What a call of `nextval` and its like names a sequence by.
#[derive(Debug, Clone, Copy)]
pub enum SequenceRef<'a> {
    /// As `pg_class` gives it.
    Oid(i64),
    Name(&'a str),
}

/// What an advisory lock is named by. Names of one kind are never those of the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AdvisoryKey {
    One(i64),
    Two(i32, i32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AdvisoryLock {
    pub key: AdvisoryKey,
    pub is_shared: bool,
    /// It ends with the transaction, and not with the session.
    pub is_of_transaction: bool,
}

/// The advisory locks of a session, as one statement uses them. None of the calls waits.
pub trait AdvisoryLocks: Send + Sync {
    /// Takes a lock; false when another session is in the way. If the statement `waits` for it, it fails
    /// then, and runs again later.
    fn lock(&self, lock: AdvisoryLock, waits: bool) -> Result<bool>;

    /// Gives a lock of the session back; false when it has none.
    fn unlock(&self, key: AdvisoryKey, is_shared: bool) -> bool;

    /// Gives all locks of the session back.
    fn unlock_all(&self);
}

/// The notifications of one statement.
pub trait Notifications: Send + Sync {
    /// Queues a notification for the commit. 22023 for an invalid channel or payload, 54000 for too many.
    fn notify(&self, channel: &str, payload: &str) -> Result<()>;
}

/// The sequences of the node, as one statement uses them. None of the calls waits.
pub trait Sequences: AdvisoryLocks + Notifications {
    /// The next value. 42P01 when there is no such sequence, 42809 for another relation, 2200H when
    /// there is no further value.
    fn next(&self, sequence: SequenceRef<'_>) -> Result<i64>;

    /// The session's last value of the sequence; 55000 when it has none.
    fn current(&self, sequence: SequenceRef<'_>) -> Result<i64>;

    /// The session's last value of any sequence; 55000 when it has none.
    fn last(&self) -> Result<i64>;

    /// Sets the last value, or the next one unless `is_called`. 22003 when it is out of bounds.
    fn set(&self, sequence: SequenceRef<'_>, value: i64, is_called: bool) -> Result<()>;

    /// The sequence that belongs to a column, as `schema.name`.
    fn owned(&self, table: &str, column: &str) -> Result<Option<String>>;
}

/// One line of `SHOW ALL`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    pub name: Cow<'static, str>,
    pub value: Cow<'static, str>,
    pub description: &'static str,
}

/// Rows of a table that are read one piece after the other; that may block.
pub type Pieces = Box<dyn Iterator<Item = Result<RecordBatch>> + Send>;

/// A table whose rows are computed when a statement reads them.
pub trait VirtualTable: Send + Sync {
    fn columns(&self) -> Vec<ResultColumn>;

    /// All rows, typed as `nodedb_types::arrow_map` maps [`VirtualTable::columns`].
    fn rows(&self) -> Result<RecordBatch>;

    /// Its OID in `pg_class`.
    fn oid(&self) -> Option<i64> {
        None
    }

    /// There is never a row, so that what joins it needs no plan.
    fn is_always_empty(&self) -> bool {
        false
    }

    /// The columns at these positions, ascending, of all rows, piece by piece. `None`: it has its rows as a whole.
    fn pieces(&self, _columns: &[usize]) -> Option<Pieces> {
        None
    }

    /// How many rows there are, if that is known beforehand.
    fn count(&self) -> Option<u64> {
        None
    }

    /// The earlier part of the statement, by its position, whose rows are to replace this table.
    fn written_by(&self) -> Option<usize> {
        None
    }
}

/// A named, typed column of a result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResultColumn {
    pub name: String,
    pub data_type: DataType,
    /// What a client of PostgreSQL's protocol is told that it is, if not that.
    pub shown_as: Option<CatalogType>,
    pub source: ColumnSource,
}

/// The column of a table that a result column shows: the table's OID and the column's number, or zeros.
///
/// It is not part of a result's shape, so all are equal.
#[derive(Debug, Clone, Copy, Default, Eq)]
pub struct ColumnSource {
    pub table: u32,
    pub number: u16,
}

impl PartialEq for ColumnSource {
    fn eq(&self, _: &ColumnSource) -> bool {
        true
    }
}

/// What SQL can ask about the session it runs in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionInfo {
    /// The role whose rights count.
    pub user: String,
    pub role: RoleId,
    /// As which the client has logged in.
    pub session_user: String,
    pub database: String,
    /// As `version()` and `server_version` say it, such as `15.0 (NodeDB 0.1.0)`.
    pub server_version: String,
    /// As the cancel key names the session.
    pub process_id: i32,
    /// Its time zone and the formats of text.
    pub style: Style,
    pub text: crate::text_search::TextSettings,
    /// Where names without a schema are looked up.
    pub path: Arc<SearchPath>,
    /// Row policies leave rows out; if not, a statement fails where they would.
    pub row_security: bool,
    /// The setting `system_time`, a timestamp or the number of a commit.
    pub system_time: Option<Arc<str>>,
    /// Set in a nested statement that runs as another role: the role of the statement that has caused it.
    pub acts_for: Option<String>,
    /// The roles that the setting `trusted_owners` lists. `None` if all roles are trusted.
    pub trusted_owners: Option<Vec<String>>,
}

/// Whether PostgreSQL has an operator class of this name for B-tree, hash or BRIN indexes.
pub fn is_ordering_class(name: &str) -> bool {
    let Some(name) = name.strip_suffix("_ops") else {
        return false;
    };
    let variants = [
        "_pattern",
        "_minmax_multi",
        "_minmax",
        "_bloom",
        "_inclusion",
    ];
    let of = variants
        .iter()
        .find_map(|variant| name.strip_suffix(variant))
        .unwrap_or(name);
    ["array", "enum", "record", "range", "multirange"].contains(&of)
        || CatalogType::named(of).is_some()
        || nodedb_types::datatype::TYPES
            .iter()
            .any(|known| known.catalog_name == of)
}

/// An option of `ADD PRIMARY KEY` that also makes the table system-versioned. `pg_dump` carries it, so that the views which
/// read the table's history can be restored.
pub const VERSIONING_OPTION: &str = "system_versioning";

/// Whether a foreign key can refer to the columns of an index.
pub fn is_referable(index: &nodedb_types::Index) -> bool {
    index.unique.is_some_and(|unique| unique.guard.is_none())
}
