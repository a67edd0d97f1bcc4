//! What binding needs to know of the catalog, as a port that control implements.
//!
//! A [`Catalog`] is one immutable snapshot: names bound against it stay bound to the collections
//! it held. The virtual tables of `pg_catalog` and `information_schema` are made from the same
//! snapshot in `nodedb-pg-catalog`; a table of control's own (jobs, sessions) comes in
//! through [`Catalog::virtual_table`].

mod cache;
pub mod environment;
pub mod file_sets;
pub mod lookup;
mod plan_inputs;
pub mod pruning;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_types::access::{Access, Authority};
use nodedb_types::database::Database;
use nodedb_types::role::Role;
use nodedb_types::schema::{Namespace, Stream, View};
use nodedb_types::sequence::{Position, Sequence};

use nodedb_types::datatype::{Field, RowType};
use nodedb_types::{Collection, CollectionId, DataType, Index, RelationName, Result, RoleId};

use crate::extension::Extension;
use crate::property_graph::PropertyGraph;
use crate::routine::Routine;
use crate::statistics::ScanStatistics;
use crate::user_type::{Declared, UserType};

pub use cache::CatalogCache;
pub use nodedb_types::datatype::Registry;
pub use nodedb_types::name::similar;
pub use plan_inputs::PlanInputs;

/// A snapshot of the catalog.
pub trait Catalog: Send + Sync {
    /// Returns all schemas that users have created. The built-in schema `public` is not included.
    fn namespaces(&self) -> Vec<Arc<Namespace>>;

    /// Returns all roles, ordered by name.
    fn roles(&self) -> Vec<Arc<Role>>;

    /// Returns the privileges of the role for which statements are being bound. The binder uses them for its access checks.
    fn who(&self) -> Arc<Authority>;

    /// Returns the privileges of a role, including those inherited from the roles that it belongs to.
    fn authority(&self, role: RoleId) -> Authority;

    /// Returns the access privileges of a user-created schema or of `public`. `None` for any other schema.
    fn schema_access(&self, name: &str) -> Option<Access>;

    /// The database that this catalog describes.
    fn database(&self) -> Arc<Database>;

    /// Every database of the node.
    fn databases(&self) -> Vec<Arc<Database>> {
        vec![self.database()]
    }

    /// Whether a collection, an index, a sequence, a view or a property graph has this name.
    fn has_relation(&self, name: &RelationName) -> bool;

    /// A user collection by its name.
    fn collection(&self, name: &RelationName) -> Option<Arc<Collection>>;

    /// Returns all indexes of a collection, including those that queries may not use, such as an index that is still being
    /// built.
    fn indexes(&self, collection: CollectionId) -> Vec<Arc<Index>>;

    /// Returns the indexes of a collection, which may be a table or the history of a system-versioned table.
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

    /// Returns the positions of a collection's columns that foreign keys refer to.
    fn referred(&self, collection: CollectionId) -> BTreeSet<usize>;

    /// Returns all user collections, ordered by name.
    fn collections(&self) -> Vec<Arc<Collection>>;

    /// Returns the cache for results that depend only on this catalog snapshot, if it has one.
    fn cache(&self) -> Option<&CatalogCache> {
        None
    }

    /// The partitions of a table, oldest first.
    fn partitions(&self, _table: &Collection) -> Vec<Arc<Collection>> {
        Vec::new()
    }

    /// Returns the parent of a partition, or `None` if the table is not a partition.
    fn parent(&self, _table: &Collection) -> Option<Arc<Collection>> {
        None
    }

    /// A view by its name.
    fn view(&self, name: &RelationName) -> Option<Arc<View>>;

    /// Returns all views, ordered by name.
    fn views(&self) -> Vec<Arc<View>>;

    /// Returns all views, followed by the defining query of each materialized view in the form of a view.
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

    /// Returns all property graphs, ordered by name.
    fn property_graphs(&self) -> Vec<Arc<PropertyGraph>> {
        Vec::new()
    }

    /// Whether the database subscribes to a publication. Its rows may then violate valid foreign keys.
    fn has_subscriptions(&self) -> bool {
        false
    }

    /// Returns all overloads of the user-defined function or procedure with this name.
    fn routines_named(&self, _name: &RelationName) -> Vec<Arc<Routine>> {
        Vec::new()
    }

    /// Returns all user-created functions and procedures, ordered by name.
    fn routines(&self) -> Vec<Arc<Routine>> {
        Vec::new()
    }

    /// Returns all user-created operators, casts and rules. [`Catalog::routines`] leaves them out.
    fn indirect_routines(&self) -> &[Arc<Routine>] {
        &[]
    }

    /// An enum, a composite type or a domain by its name.
    fn user_type(&self, _name: &RelationName) -> Option<Arc<UserType>> {
        None
    }

    fn type_by_id(&self, _id: CollectionId) -> Option<Arc<UserType>> {
        None
    }

    /// Returns all enums, composite types and domains, ordered by name.
    fn user_types(&self) -> Vec<Arc<UserType>> {
        Vec::new()
    }

    /// Looks up a function or procedure by its id, among the user-defined routines and those of the built-in library.
    fn routine(&self, id: CollectionId) -> Option<Arc<Routine>> {
        let built_in = crate::routine::library().cloned();
        self.routines()
            .into_iter()
            .chain(self.indirect_routines().iter().cloned())
            .chain(built_in)
            .find(|routine| routine.id == id)
    }

    /// Returns the database's tablespace for cold tables, if it has one.
    fn tablespace(&self) -> Option<Arc<nodedb_types::file_set::Tablespace>> {
        None
    }

    /// Returns all publications, ordered by name.
    fn publications(&self) -> Vec<Arc<crate::publication::Publication>> {
        Vec::new()
    }

    /// Returns the collations that users have created.
    fn collations(&self) -> Vec<Arc<crate::collation::UserCollation>> {
        Vec::new()
    }

    /// Returns the text search configurations that users have created.
    fn configurations(&self) -> Vec<Arc<crate::text_search::configuration::UserConfiguration>> {
        Vec::new()
    }

    /// The installed extensions.
    fn extensions(&self) -> Vec<Arc<Extension>> {
        Vec::new()
    }

    /// Returns all change streams, ordered by name.
    fn streams(&self) -> Vec<Arc<Stream>>;

    fn sequence(&self, name: &RelationName) -> Option<Arc<Sequence>> {
        self.sequences()
            .into_iter()
            .map(|state| state.definition)
            .find(|sequence| sequence.name == *name)
    }

    /// Returns all sequences, ordered by name.
    fn sequences(&self) -> Vec<SequenceState>;

    /// The session's settings, as `SHOW ALL` lists them.
    fn settings(&self) -> Vec<Setting>;

    /// Returns the `pg_catalog` table with this name, if its rows are stored on the cores.
    fn system_table(&self, _name: &str) -> Option<SystemTable> {
        None
    }

    /// Looks up a virtual table by name. Returns `None` if this catalog does not provide it.
    fn virtual_table(&self, schema: &str, name: &str) -> Option<Arc<dyn VirtualTable>>;

    /// Returns the activity counters of an object such as a database or an index, for the `pg_stat_*` views. Each counter
    /// is a pair of a column name and a value.
    fn counters(&self, _of: Counted<'_>) -> Fields {
        Fields::new()
    }

    /// Returns the planner's statistics of a table. The caller must check that the role may see them.
    fn statistics(&self, _table: &Collection) -> Option<ScanStatistics> {
        None
    }

    /// The node's clock, in microseconds since 1970.
    fn now_us(&self) -> i64 {
        0
    }

    /// Returns the rows of a system view that shows the node's current state. It includes only the rows that the session
    /// with this process id may see.
    fn state(&self, _view: StateView, _process_id: i32) -> Vec<Fields> {
        Vec::new()
    }

    /// Returns the interface through which statements read and write files on the server, or `None` if this catalog offers
    /// no file access.
    fn files(&self) -> Option<Arc<dyn Files>> {
        None
    }
}

/// One row of a `pg_catalog` table, as pairs of a column name and a value.
pub type Fields = Vec<(&'static str, nodedb_types::Value)>;

/// An object, such as a database or an index, for which the node counts activity for the `pg_stat_*` views.
#[derive(Clone, Copy)]
pub enum Counted<'a> {
    Database(nodedb_types::DatabaseId),
    Table(&'a Collection),
    /// An index of a table. `None` stands for the primary key.
    Index(&'a Collection, Option<nodedb_types::IndexId>),
    /// The sizes of an object in bytes, as the fields `relation`, `table` and `indexes`. There are none if the role may
    /// not see them.
    Space(&'a Counted<'a>),
}

/// Identifies a system view whose rows come from the running node, such as `pg_locks` or `pg_cursors`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum StateView {
    Archiver,
    Checkpoints,
    Cursors,
    /// The rows of `pg_available_extensions` for the folder of extensions.
    Extensions,
    /// The rows of `pg_available_extension_versions` for the folder of extensions.
    ExtensionVersions,
    Locks,
    LogGaps,
    PreparedStatements,
    Replication,
    /// The rows of `pg_settings` for the settings of the server.
    ServerSettings,
    /// The row of `pg_stat_database` for what all databases share.
    SharedByDatabases,
    /// The rows of `pg_replication_slots`.
    Slots,
    Statements,
    StatementsInfo,
    Subscriptions(SubscriptionView),
    Wal,
}

/// The system views of the subscriptions to publications.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SubscriptionView {
    /// `pg_subscription`.
    Definitions,
    /// `pg_subscription_rel`.
    Tables,
    /// `pg_stat_subscription`.
    Workers,
    /// `pg_stat_subscription_stats`.
    Errors,
    /// `ndb_subscription_status`.
    Status,
}

/// The interface through which statements read files on the server or in a bucket as tables, and write rows to files.
pub trait Files: Send + Sync {
    /// Opens all files that match `path` as one table. The last part of the path may contain `*` and `?`. Fails with 58P01
    /// if no file matches, 42501 if a file may not be read, 0A000 for unsupported content, and 42804 if the files have
    /// different columns.
    fn table(&self, path: &str) -> Result<Arc<dyn VirtualTable>>;

    /// Opens a file as a table, for an import that must not lose precision. Reading fails on a time value that is finer
    /// than a microsecond, whereas [`Files::table`] would round it.
    fn exact_table(&self, path: &str) -> Result<Arc<dyn VirtualTable>>;

    /// Starts writing a file with these columns, in the format that the path's extension names. An existing file stays
    /// unchanged until the new one is finished. Fails with 42501 if the file may not be written, 58030 for other file
    /// errors, and 0A000 for unsupported formats and columns.
    fn create(&self, path: &str, columns: &[ResultColumn]) -> Result<Box<dyn FileWriter>>;
}

/// Writes rows to a file. If the writer is dropped before it is finished, it leaves no file behind.
pub trait FileWriter {
    fn write(&mut self, batch: &RecordBatch) -> Result<()>;

    /// Completes the file and makes it durable.
    fn finish(self: Box<Self>) -> Result<()>;
}

/// A `pg_catalog` table whose rows are stored on the cores, such as the audit log `ndb_audit`. Superusers can read it.
pub struct SystemTable {
    /// The definition of the system collection. It has no key, because its rows are not assigned to shards by key.
    pub collection: Arc<Collection>,
    /// The SQL condition that a row of the system table must satisfy to be visible to statements.
    pub condition: &'static str,
}

/// The interface through which SQL functions inspect and signal the sessions of this node.
pub trait Sessions: Send + Sync {
    /// Cancels a session's statement or terminates the session. Returns false if no session has this process id. Fails with
    /// 42501 if the requesting role `by` lacks the privilege.
    fn signal(&self, by: RoleId, process_id: i32, signal: Signal) -> Result<bool>;

    /// Returns the notification channels to which the given session has subscribed with `LISTEN`.
    fn channels(&self, _process_id: i32) -> Vec<String> {
        Vec::new()
    }

    /// Returns the connection of the given session, or `None` if there is no such session.
    fn connection(&self, _process_id: i32) -> Option<Connection> {
        None
    }

    /// Returns the low 32 bits of the id of the transaction that has committed at this timestamp, if the node knows one.
    fn writer_of(&self, _commit_ts: u64) -> Option<u32> {
        None
    }

    /// What converts between commit timestamps and wall times.
    fn wall_times(&self) -> Arc<nodedb_types::wall_time::WallTimes> {
        Arc::default()
    }

    /// When the node began to serve, in microseconds since 1970.
    fn started_us(&self) -> i64 {
        0
    }

    /// When the node last read its configuration, in microseconds since 1970.
    fn configured_us(&self) -> i64 {
        0
    }

    /// Reads the server's configuration again. Returns false if the node has none. Fails with 42501 unless `_by` is a
    /// superuser.
    fn reload(&self, _by: RoleId) -> Result<bool> {
        Ok(false)
    }

    /// The LSN after all commits so far.
    fn current_lsn(&self) -> u64 {
        0
    }

    /// Returns how full the queue of `NOTIFY` messages is, from 0 to 1.
    fn notification_queue_usage(&self) -> f64 {
        0.0
    }

    /// Returns the process ids of the sessions that block the given session from acquiring a lock.
    fn blockers(&self, process_id: i32) -> Vec<i32>;

    /// Discards entries of `pg_stat_statements`. `only` selects them by role OID, database OID and query id, and 0 matches
    /// any value. Fails with 42501 unless `by` is a superuser.
    fn reset_statements(&self, by: RoleId, only: [i64; 3]) -> Result<()>;

    /// The node's clock, in microseconds since 1970.
    fn now_us(&self) -> i64;
}

/// What a session can ask about its own connection.
pub struct Connection {
    /// The client's address. `None` for a background job, and for a client in the server's process.
    pub client: Option<std::net::SocketAddr>,
    /// The address to which the client has connected.
    pub server: Option<std::net::SocketAddr>,
    /// The text of the statement that the client has sent.
    pub statement: Arc<str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// Cancels the session's running statement, which fails with 57014.
    Cancel,
    /// Terminates the session, as `pg_terminate_backend` does. The session ends with the error 57P01.
    Terminate,
}

/// A sequence with its current state.
#[derive(Debug, Clone)]
pub struct SequenceState {
    pub definition: Arc<Sequence>,
    pub position: Position,
    /// The number of upcoming values of the sequence that are already reserved but not yet used.
    pub reserved: u64,
}

/// The way in which a call such as `nextval` identifies a sequence.
#[derive(Debug, Clone, Copy)]
pub enum SequenceRef<'a> {
    /// The sequence's OID in `pg_class`.
    Oid(i64),
    Name(&'a str),
}

/// The key of an advisory lock: one `bigint` or two `integer`s. The two forms are separate key spaces, so they never
/// conflict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AdvisoryKey {
    One(i64),
    Two(i32, i32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AdvisoryLock {
    pub key: AdvisoryKey,
    pub is_shared: bool,
    /// Whether the lock is released at the end of the transaction instead of the session.
    pub is_of_transaction: bool,
}

/// The interface through which one statement takes and releases its session's advisory locks. Its methods never block.
pub trait AdvisoryLocks: Send + Sync {
    /// Tries to take an advisory lock without blocking, and returns whether it succeeded.
    ///
    /// Set `waits` if the SQL function must wait for the lock, like `pg_advisory_lock`. A conflict then returns an error
    /// instead of false, and that error makes the statement run again later.
    fn lock(&self, lock: AdvisoryLock, waits: bool) -> Result<bool>;

    /// Releases a session-level advisory lock. Returns false if the session does not hold it.
    fn unlock(&self, key: AdvisoryKey, is_shared: bool) -> bool;

    /// Releases all session-level advisory locks of the session.
    fn unlock_all(&self);
}

/// The interface through which one statement sends notifications (`NOTIFY`).
pub trait Notifications: Send + Sync {
    /// Queues a notification to be sent at commit. Fails with 22023 for an invalid channel or payload, and with 54000 if
    /// there are too many notifications.
    fn notify(&self, channel: &str, payload: &str) -> Result<()>;
}

/// The interface through which one statement uses the node's sequences. Its methods never block.
pub trait Sequences: AdvisoryLocks + Notifications {
    /// Returns the next value of a sequence. Fails with 42P01 if it does not exist, 42809 if the relation is not a
    /// sequence, and 2200H if the sequence is exhausted.
    fn next(&self, sequence: SequenceRef<'_>) -> Result<i64>;

    /// Implements `currval`: returns the value that this session last got from the sequence. Fails with 55000 if there is
    /// none yet.
    fn current(&self, sequence: SequenceRef<'_>) -> Result<i64>;

    /// Implements `lastval`: returns the value that this session last got from any sequence. Fails with 55000 if there is
    /// none yet.
    fn last(&self) -> Result<i64>;

    /// Returns the value that a sequence has given last to any session, or `None` if it has given none.
    fn last_value(&self, sequence: SequenceRef<'_>) -> Result<Option<i64>>;

    /// Sets the last value of a sequence, or its next value if `is_called` is false. Fails with 22003 if the value is out
    /// of bounds.
    fn set(&self, sequence: SequenceRef<'_>, value: i64, is_called: bool) -> Result<()>;

    /// Returns the name of the sequence that a column owns, as `schema.name`, or `None` if it owns none.
    fn owned(&self, table: &str, column: &str) -> Result<Option<String>>;
}

/// One line of `SHOW ALL`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    pub name: Cow<'static, str>,
    pub value: Cow<'static, str>,
    pub description: &'static str,
}

/// An iterator over the rows of a table, one batch at a time. Advancing it may block.
pub type Pieces = Box<dyn Iterator<Item = Result<RecordBatch>> + Send>;

/// A table whose rows are computed when a statement reads them.
pub trait VirtualTable: Send + Sync {
    fn columns(&self) -> Vec<ResultColumn>;

    /// Returns all rows as one batch. Its Arrow types are those that `nodedb_types::arrow_map` gives for
    /// [`VirtualTable::columns`].
    fn rows(&self) -> Result<RecordBatch>;

    /// Whether [`VirtualTable::rows_where`] can save work for the column at this position.
    fn has_lookup(&self, _column: usize) -> bool {
        false
    }

    /// Returns at least the rows in which the column at this position equals one of `keys`. The batch may have other rows
    /// too, so the caller must still test its condition.
    fn rows_where(&self, _column: usize, _keys: &[nodedb_types::Value]) -> Result<RecordBatch> {
        self.rows()
    }

    /// The table's OID in `pg_class`, if it has one.
    fn oid(&self) -> Option<i64> {
        None
    }

    /// Whether the table never has any rows, so that joins with it need not be planned.
    fn is_always_empty(&self) -> bool {
        false
    }

    /// Returns an iterator that reads the table one batch at a time. It reads only the columns at the given positions,
    /// which must be in ascending order. Returns `None` if the table can only return all rows at once.
    fn pieces(&self, _columns: &[usize]) -> Option<Pieces> {
        None
    }

    /// Works like [`VirtualTable::pieces`], but may leave out rows for which `pruning` does not hold. The caller must still
    /// test its condition.
    fn pieces_where(&self, columns: &[usize], _pruning: &pruning::Pruning) -> Option<Pieces> {
        self.pieces(columns)
    }

    /// Returns the table's number of rows, if it is known without reading them.
    fn count(&self) -> Option<u64> {
        None
    }

    /// If this table holds the result of a sub-statement that runs before the main statement, such as a write in `WITH`,
    /// returns that sub-statement's position in `Environment::written`. Otherwise returns `None`.
    fn written_by(&self) -> Option<usize> {
        None
    }

    /// If the rows are computed only as far as they are read, returns their slot in the lazy executor, which alone can
    /// read them.
    fn lazy_slot(&self) -> Option<usize> {
        None
    }
}

/// A named, typed column of a result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResultColumn {
    pub name: String,
    pub data_type: DataType,
    /// The declared type, if that is not `data_type`. It can be a domain, and it can have another modifier: `1.5` is computed
    /// as a `numeric(2,1)`, and a column of `timestamp(3)` as a `timestamp`.
    pub shown_as: Option<Declared>,
    pub source: ColumnSource,
    /// The name of the column's collation, unless that is the default.
    pub collation: Option<String>,
}

impl ResultColumn {
    /// Creates a column whose values are computed as `data_type`.
    pub fn new(name: String, data_type: DataType, declared: Declared) -> ResultColumn {
        ResultColumn {
            name,
            data_type,
            shown_as: Some(declared).filter(|own| *own != data_type.into()),
            source: ColumnSource::default(),
            collation: None,
        }
    }

    /// Creates a column whose declared type is the type of its values.
    pub fn plain(name: String, data_type: DataType) -> ResultColumn {
        ResultColumn::new(name, data_type, data_type.into())
    }

    /// Returns the anonymous row type that has `columns` as its fields, with their domains and collations.
    pub fn row_type(columns: &[ResultColumn]) -> Result<RowType> {
        let fields = columns.iter().zip(0..).map(|(own, slot)| {
            let declared = Declared {
                data_type: own.data_type,
                ..own.declared()
            };
            Field::new(own.name.clone(), slot, declared, own.collation.clone())
        });
        RowType::of_fields(fields.collect())
    }

    /// The type of the column with its modifier and its domain, as SQL sees it.
    pub fn declared(&self) -> Declared {
        self.shown_as.unwrap_or(self.data_type.into())
    }

    /// The type that a table or a view gets for this column. It keeps the length of a `char(n)`, which its blanks depend
    /// on, and the dimensions of a vector.
    pub fn stored_type(&self) -> Declared {
        let declared = self.declared().stored();
        let own = self.data_type.element_or_self();
        if matches!(own, DataType::Char(_)) || own.is_dense_vector() {
            Declared {
                data_type: self.data_type,
                ..declared
            }
        } else {
            declared
        }
    }
}

/// The table column that a result column comes from: the table's OID and the column's number, or zeros if there is none.
///
/// All values of this type compare as equal, so that the source is ignored when result columns are compared.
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

/// The properties of a session that SQL statements can read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionInfo {
    /// The current role, whose privileges are checked.
    pub user: String,
    pub role: RoleId,
    /// The role that the client logged in as.
    pub session_user: String,
    pub database: String,
    /// The version that `version()` and `server_version` report, such as `15.0 (NodeDB 0.1.0)`.
    pub server_version: String,
    /// The number that identifies the session, in place of PostgreSQL's backend process id. A client sends it to cancel the
    /// session's statement.
    pub process_id: i32,
    pub inputs: PlanInputs,
    pub text: crate::text_search::TextSettings,
    /// The setting `stored_definitions`: whether the catalog shows definitions as they are stored, instead of in
    /// PostgreSQL's form.
    pub shows_stored_definitions: bool,
    /// The name of the original role, if this nested statement runs as a different role than the statement that caused it.
    /// `user` then holds the role that it runs as.
    pub acts_for: Option<String>,
    /// The setting `trusted_owners`: the roles whose tables, views and routines a statement may use. Superusers and the
    /// statement's own role are always trusted. `None` if all roles are trusted.
    pub trusted_owners: Option<Vec<String>>,
    /// The setting `defaults_as_owner`: whether `ALTER TABLE` evaluates the default of a new column as the table's owner.
    pub has_defaults_as_owner: bool,
    pub end_user: EndUser,
}

impl SessionInfo {
    /// Creates the properties of a session of `role` that has the default settings. All its names are empty.
    pub fn new(role: RoleId) -> SessionInfo {
        SessionInfo {
            user: String::new(),
            role,
            session_user: String::new(),
            database: String::new(),
            server_version: String::new(),
            process_id: 0,
            inputs: PlanInputs::default(),
            text: Default::default(),
            shows_stored_definitions: false,
            acts_for: None,
            trusted_owners: None,
            has_defaults_as_owner: false,
            end_user: EndUser::default(),
        }
    }
}

/// The end user for whom a session works, as its statements see it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EndUser {
    /// The setting `request.jwt.claims`.
    pub claims: Option<Arc<str>>,
    /// The claim `sub`. A gateway may have set it, so it need not be verified.
    pub uid: Option<Arc<str>>,
    /// The subject, if the server has verified it.
    pub subject: Option<nodedb_types::role::Subject>,
    /// The options of text search for definitions that the client must not influence. In a restricted session they are
    /// those of the database and the role, and otherwise the built-in ones.
    pub default_text: crate::text_search::TextSettings,
}

impl EndUser {
    /// Returns the name under which the audit log and histories record a change by `role`: `role:subject`, or just the role.
    pub fn author(&self, role: &str) -> String {
        match &self.subject {
            Some(subject) => format!("{role}:{}", subject.name),
            None => role.to_owned(),
        }
    }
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
        || matches!(of, "btree_hstore" | "hash_hstore")
        || nodedb_types::datatype::TYPES
            .iter()
            .any(|known| known.catalog_name == of)
}

/// The option of `ADD PRIMARY KEY` that turns on system versioning for the table. It appears in the output of `pg_dump`, so
/// that views on the table's history can be restored.
pub const VERSIONING_OPTION: &str = "system_versioning";

/// Whether a foreign key can refer to the columns of an index.
pub fn is_referable(index: &nodedb_types::Index) -> bool {
    index.unique.is_some_and(|unique| unique.guard.is_none())
}
