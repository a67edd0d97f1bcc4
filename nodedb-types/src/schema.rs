//! Schema objects as the catalog keeps them and cores receive them.

pub mod history;
pub mod partition;
pub mod properties;
pub mod trigger;
pub mod view;

use std::sync::Arc;

use crate::access::{Access, Policies};
use crate::comment::Comments;
use crate::datatype::row_type::{RowType, in_order};
use crate::datatype::{CatalogType, oid};
use crate::failure::{Failure, Object, Result};
use crate::id::{CollectionId, IndexId, NamespaceId, SchemaVersion, ShardId, StreamId};
use crate::limits::COLUMNS_MAX;
use crate::name::{PUBLIC, RelationName};
use crate::properties::{IndexProperties, TableProperties};
use crate::row::{RowView, ValueRef};
use crate::sqlstate::SqlState;
use crate::value::{DataType, Value};
use crate::view::{Materialized, ViewOptions};
use crate::{key, text};

/// The name of the column that lets rows of a key-value collection expire.
pub const EXPIRES_AT: &str = "expires_at";

/// The option that makes a collection a topic.
pub const PARTITIONS: &str = "partitions";

/// The model of a collection: what can be said about its rows beside SQL, and how they are stored.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Engine {
    /// Typed rows; `CREATE TABLE` is a collection with this engine.
    DocumentStrict,
    /// Rows with undeclared fields.
    Document,
    /// Rows that expire.
    Kv,
    /// Typed rows, stored column by column.
    Columnar,
    /// Measurements over time.
    Timeseries,
}

impl Engine {
    pub const ALL: [Engine; 5] = [
        Engine::DocumentStrict,
        Engine::Document,
        Engine::Kv,
        Engine::Columnar,
        Engine::Timeseries,
    ];

    /// As `WITH (engine = …)` says it.
    pub fn name(self) -> &'static str {
        match self {
            Engine::DocumentStrict => "document_strict",
            Engine::Document => "document",
            Engine::Kv => "kv",
            Engine::Columnar => "columnar",
            Engine::Timeseries => "timeseries",
        }
    }

    /// Whether rows that have come to rest are stored column by column.
    pub fn has_columns(self) -> bool {
        matches!(self, Engine::Columnar | Engine::Timeseries)
    }

    pub fn from_name(name: &str) -> Option<Engine> {
        Engine::ALL.into_iter().find(|engine| engine.name() == name)
    }
}

/// The column of a collection with the engine `document` that holds all fields without a column of their own.
pub const DOCUMENT: &str = "document";

/// The hidden column of a time series that merges points. With the time it is the key of a row. Like a system column,
/// it is left out of `*` and of the catalog, and a statement can name it.
pub const POINT_ID: &str = "_point_id";

/// Who gives the values of an identity column.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Identity {
    /// Its sequence alone; an `INSERT` says `OVERRIDING SYSTEM VALUE` to give one.
    Always,
    /// Its sequence where a statement gives none.
    ByDefault,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Column {
    pub name: String,
    pub data_type: DataType,
    /// The domain that it was declared with. `data_type` is the domain's base type then.
    pub domain: Option<CollectionId>,
    /// The type that it was declared with, if `data_type` only stores that.
    pub shown_as: Option<CatalogType>,
    pub not_null: bool,
    /// What it gets when no value is given, as SQL; cores do not know it.
    pub default: Option<String>,
    /// Set for `GENERATED … AS IDENTITY`; the default calls its sequence then.
    pub identity: Option<Identity>,
    /// The default is computed from the row's other columns whenever it is written.
    pub is_generated: bool,
    /// Rows keep its position, but SQL cannot name it: it was dropped, or it is generated for an index over an
    /// expression, which is its name then.
    pub is_hidden: bool,
    /// The collation that it was declared with, by its name in `pg_collation`. Cores do not know it.
    pub collation: Option<String>,
}

impl Column {
    /// One that takes NULL and has no default.
    pub fn new(name: impl Into<String>, data_type: DataType) -> Column {
        Column {
            name: name.into(),
            data_type,
            domain: None,
            shown_as: None,
            not_null: false,
            default: None,
            identity: None,
            is_generated: false,
            is_hidden: false,
            collation: None,
        }
    }
}

/// A condition that every row satisfies or leaves unknown.
#[derive(Clone, PartialEq, Debug)]
pub struct Check {
    pub name: String,
    /// As SQL.
    pub condition: String,
    /// False after `NOT VALID`: older rows may violate it.
    pub is_valid: bool,
}

/// A collection. Column positions are what plans and rows refer to; they never change.
#[derive(Clone, PartialEq, Debug)]
pub struct Collection {
    pub id: CollectionId,
    pub name: RelationName,
    pub engine: Engine,
    pub version: SchemaVersion,
    /// With those that were dropped; see [`Collection::shown`].
    pub columns: Vec<Column>,
    /// Positions of the primary key's columns, in its order; none gives each row a hidden id.
    pub key: Vec<usize>,
    /// The name of the primary key's constraint if it is not made of the collection's.
    pub key_name: Option<String>,
    /// An encoded row: what rows from before a column was added have in it.
    pub added: Option<Arc<[u8]>>,
    /// Cores do not know them.
    pub checks: Vec<Check>,
    /// Nor these.
    pub references: Vec<Reference>,
    /// Nor these.
    pub comments: Comments,
    /// Nor this, and no row of the catalog has it: temporary tables end with their session.
    pub at_commit: AtCommit,
    /// Nor this.
    pub access: Access,
    /// Nor these.
    pub policies: Policies,
    /// Nor these.
    pub triggers: crate::trigger::Triggers,
    /// Nor this: each statement that changes its rows adds a row to the audit log.
    pub is_audited: bool,
    /// Set for a materialized view. Cores do not know it.
    pub materialized: Option<Arc<Materialized>>,
    /// Nor these: what `WITH` says of its engine, as name and value, in the order of the names.
    pub options: Vec<(String, String)>,
    /// Nor these.
    pub properties: TableProperties,
}

/// What becomes of a temporary table with each commit of its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum AtCommit {
    #[default]
    Stays,
    LosesRows,
    Goes,
}

/// A foreign key: rows hold values that a row of another collection has.
#[derive(Clone, PartialEq, Debug)]
pub struct Reference {
    pub name: String,
    pub columns: Vec<usize>,
    pub to: CollectionId,
    /// A primary key, or the columns of a unique index, in the order of `columns`.
    pub to_columns: Vec<usize>,
    pub on_delete: ReferenceAction,
    pub on_update: ReferenceAction,
    pub timing: ReferenceTiming,
    /// False after `NOT VALID`: older rows may violate it.
    pub is_valid: bool,
    /// `MATCH FULL`: a row has NULL in all of `columns` or in none.
    pub is_match_full: bool,
    /// The columns that `ON DELETE SET NULL` or `SET DEFAULT` sets; empty for all.
    pub set_columns: Vec<usize>,
}

/// When a foreign key is looked after.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReferenceTiming {
    /// At the end of each statement.
    #[default]
    Always,
    /// The same, unless the transaction says otherwise: `DEFERRABLE`.
    Immediate,
    /// At the end of the transaction: `DEFERRABLE INITIALLY DEFERRED`.
    Deferred,
}

impl Reference {
    /// Whether it refers to the columns of a key, in whatever order.
    pub fn is_to(&self, key: &[usize]) -> bool {
        let to = &self.to_columns;
        key.len() == to.len() && key.iter().all(|column| to.contains(column))
    }

    /// The unique index that it refers to, of those of the collection; `None` for the primary key.
    pub fn index<'a>(&self, to: &Collection, indexes: &'a [Arc<Index>]) -> Option<&'a Arc<Index>> {
        let mut indexes = indexes.iter().filter(|_| !self.is_to(&to.key));
        indexes.find(|index| index.is_key() && self.is_to(&index.columns))
    }
}

/// What becomes of rows whose foreign key refers to a value that goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReferenceAction {
    /// The statement fails if at its end there are such rows.
    NoAction,
    /// It fails at once.
    Restrict,
    Cascade,
    SetNull,
    SetDefault,
}

impl ReferenceAction {
    pub const ALL: [ReferenceAction; 5] = [
        ReferenceAction::NoAction,
        ReferenceAction::Restrict,
        ReferenceAction::Cascade,
        ReferenceAction::SetNull,
        ReferenceAction::SetDefault,
    ];

    /// As SQL says it.
    pub fn name(self) -> &'static str {
        match self {
            ReferenceAction::NoAction => "NO ACTION",
            ReferenceAction::Restrict => "RESTRICT",
            ReferenceAction::Cascade => "CASCADE",
            ReferenceAction::SetNull => "SET NULL",
            ReferenceAction::SetDefault => "SET DEFAULT",
        }
    }
}

impl Collection {
    /// Names that no other relation can have: its own, and that of its key's constraint.
    pub fn relation_names(&self) -> Vec<RelationName> {
        let key = self
            .has_primary_key()
            .then(|| self.name.beside(self.key_name()));
        [self.name.clone()].into_iter().chain(key).collect()
    }

    /// Whether its rows are the messages of a topic.
    pub fn is_topic(&self) -> bool {
        self.options.iter().any(|(name, _)| name == PARTITIONS)
    }

    /// The id that it was created with. A rewrite gives it another [`Collection::id`].
    pub fn first_id(&self) -> CollectionId {
        self.properties.first_id.unwrap_or(self.id)
    }

    pub fn has_key(&self) -> bool {
        !self.key.is_empty()
    }

    /// Whether it has a key that was declared as a constraint. The key of points is none, see [`POINT_ID`].
    pub fn has_primary_key(&self) -> bool {
        self.has_key() && self.point_id().is_none()
    }

    /// The position of the column [`POINT_ID`], if the table merges points.
    pub fn point_id(&self) -> Option<usize> {
        let last = self.key.last().copied();
        last.filter(|at| self.engine == Engine::Timeseries && self.columns[*at].is_hidden)
    }

    /// The position of a column that a write names. That may be one of the hidden columns that hold data.
    pub fn target_column(&self, name: &str) -> Option<usize> {
        self.column(name).or_else(|| match name {
            DOCUMENT => self.document(),
            POINT_ID => self.point_id(),
            _ => None,
        })
    }

    /// Whether a column belongs to the primary key.
    pub fn is_key(&self, column: usize) -> bool {
        self.key.contains(&column)
    }

    /// The column that is the whole primary key.
    pub fn key_column(&self) -> Option<usize> {
        match self.key[..] {
            [column] => Some(column),
            _ => None,
        }
    }

    /// Of the primary key's constraint.
    pub fn key_name(&self) -> String {
        let given = self.key_name.clone();
        given.unwrap_or_else(|| format!("{}_pkey", self.name))
    }

    /// The position of the column [`DOCUMENT`], shown or hidden.
    pub fn document(&self) -> Option<usize> {
        let is_it = |c: &Column| c.name == DOCUMENT && !c.is_generated;
        let mut columns = self.columns.iter();
        let found = columns.position(is_it);
        found.filter(|_| self.engine == Engine::Document)
    }

    /// Columns whose values a row keeps when it is written again: those that there are, the fields of a
    /// document, and the id of a point.
    pub fn kept(&self) -> impl Iterator<Item = usize> {
        let shown = self.shown().map(|(at, _)| at);
        let document = self.document().filter(|at| self.columns[*at].is_hidden);
        shown.chain(document).chain(self.point_id())
    }

    /// The columns that there are, with their positions.
    pub fn shown(&self) -> impl Iterator<Item = (usize, &Column)> {
        let all = self.columns.iter().enumerate();
        all.filter(|(_, column)| !column.is_hidden)
    }

    pub fn types(&self) -> Vec<DataType> {
        self.columns.iter().map(|c| c.data_type).collect()
    }

    /// As cores know it: without what only the control plane uses.
    #[must_use]
    pub fn of_cores(&self) -> Collection {
        let column = |c: &Column| Column::new(c.name.clone(), c.data_type);
        Collection {
            columns: self.columns.iter().map(column).collect(),
            checks: Vec::new(),
            references: Vec::new(),
            comments: Comments::new(),
            at_commit: AtCommit::Stays,
            access: Access::default(),
            policies: Policies::default(),
            is_audited: false,
            materialized: None,
            triggers: Vec::new(),
            options: Vec::new(),
            properties: TableProperties::default(),
            ..self.clone()
        }
    }

    /// The names of columns, as a list.
    pub fn names_of(&self, columns: &[usize]) -> String {
        let names = columns.iter().map(|c| &*self.columns[*c].name);
        let names: Vec<&str> = names.filter(|name| !name.is_empty()).collect();
        names.join(", ")
    }

    /// `Key (columns)=(values)`, as details of failures begin. `key`: bytes of the columns' values.
    pub fn shown_key(&self, columns: &[usize], key: &[u8]) -> Result<String> {
        let (mut rest, mut shown) = (key, Vec::new());
        // What has no name guards a partial index.
        let named = |column: &&usize| !self.columns[**column].name.is_empty();
        for column in columns.iter().filter(named) {
            let (value, used) = key::decode(rest, &self.columns[*column].data_type)?;
            if !has_labels(&value) {
                return Err(Failure::internal("a key with an enum that is not linked"));
            }
            let mut value_text = String::new();
            text::format(&value, &mut value_text);
            shown.push(value_text);
            rest = &rest[used..];
        }
        let names = self.names_of(columns);
        Ok(format!("Key ({names})=({})", shown.join(", ")))
    }

    /// The 23505 of a primary key that is there already.
    pub fn duplicate_key(&self, key: &[u8]) -> Failure {
        let failure = self.duplicate(self.key_name());
        match self.shown_key(&self.key, key) {
            Ok(shown) if self.has_key() => failure.with_detail(format!("{shown} already exists.")),
            _ => failure,
        }
    }

    /// The 23505 of a constraint.
    pub fn duplicate(&self, constraint: String) -> Failure {
        Failure::new(
            SqlState::UniqueViolation,
            format!("duplicate key value violates unique constraint \"{constraint}\""),
        )
        .with_object(Object {
            table: Some(self.name.clone()),
            column: None,
            constraint: Some(constraint),
        })
    }

    /// The shard of a row by the bytes of its whole key. Rows of a key-value collection that agree in the first
    /// column of their key are on one shard, and so are the versions of a row.
    pub fn shard_of(&self, key: &[u8], seed: u64, shards: u16) -> ShardId {
        let placing = match (self.engine, &self.key[..]) {
            (Engine::Kv, [first, _, ..]) => {
                let first = key::decode(key, &self.columns[*first].data_type);
                first.map_or(key, |(_, used)| &key[..used])
            }
            _ if self.history_columns().is_some() => {
                &key[..key.len().saturating_sub(crate::history::VERSION_KEY_BYTES)]
            }
            _ => key,
        };
        key::shard_of(placing, seed, shards)
    }

    /// Whether a column has the type `regclass` or its like. Its values are shown as names, which only SQL reads back.
    pub fn has_object_names(&self) -> bool {
        let mut types = self.shown().filter_map(|(_, column)| column.shown_as);
        types.any(|of| {
            matches!(
                of,
                CatalogType::Registered(_) | CatalogType::AllRegistered(_)
            )
        })
    }

    /// The column that says when a row of a key-value collection expires, if there is one: `expires_at` of the
    /// type TIMESTAMPTZ. Cores know it, too.
    pub fn expiry(&self) -> Option<usize> {
        if self.engine != Engine::Kv {
            return None;
        }
        let column = self.column(EXPIRES_AT)?;
        (self.columns[column].data_type.unrounded() == DataType::TimestampTz).then_some(column)
    }

    /// Whether a row has expired by `now_us`, microseconds since 1970. XX001 when it is malformed.
    pub fn is_expired(&self, row: &[u8], now_us: i64) -> Result<bool> {
        let Some(column) = self.expiry() else {
            return Ok(false);
        };
        let at = RowView::new(row)?.column(column, &DataType::TimestampTz)?;
        Ok(matches!(at, ValueRef::TimestampTz(at) if at <= now_us))
    }

    pub fn column(&self, name: &str) -> Option<usize> {
        let mut shown = self.shown();
        shown.find(|(_, c)| c.name == name).map(|(at, _)| at)
    }
}

/// Fails with 54011 for more columns than a row can have. Dropped and hidden columns count.
pub fn check_width(columns: usize) -> Result<()> {
    match columns > COLUMNS_MAX {
        false => Ok(()),
        true => Err(Failure::new(
            SqlState::TooManyColumns,
            format!("tables can have at most {COLUMNS_MAX} columns"),
        )),
    }
}

/// Whether the labels of all enum values in a key are known. A core may not have them.
fn has_labels(key: &Value) -> bool {
    match key {
        Value::Logical(value) if value.data_type().is_enum() => value.label().is_some(),
        Value::Array(array) => array.items().is_ok_and(|all| all.iter().all(has_labels)),
        _ => true,
    }
}

/// How far the building of an index has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IndexState {
    /// Writes maintain it, readers do not use it; rows from before are being added.
    WriteOnly,
    /// Complete; plans may use it.
    Public,
    /// It has failed on this node, and plans do without it until `REINDEX`. Only the catalog of the binder has this
    /// state. It is never stored in a definition.
    Invalid,
}

/// How an ordered index sorts a column.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ColumnOrder {
    pub descending: bool,
    pub nulls_first: bool,
}

impl ColumnOrder {
    /// The order of a walk in the other direction.
    pub fn reversed(self) -> ColumnOrder {
        ColumnOrder {
            descending: !self.descending,
            nulls_first: !self.nulls_first,
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Index {
    pub id: IndexId,
    /// In the schema of its collection.
    pub name: RelationName,
    pub collection: CollectionId,
    /// Name of the engine's method, such as `btree` or `fulltext`.
    pub method: String,
    /// Positions of the indexed columns.
    pub columns: Vec<usize>,
    /// How each column was declared to be sorted; empty when all are ascending with NULLs last.
    pub orders: Vec<ColumnOrder>,
    /// The operator class given, such as `vector_cosine_ops`. Those of several columns are separated by commas.
    pub operator_class: Option<String>,
    /// `WITH (name = value)`, in the order given.
    pub options: Vec<(String, String)>,
    pub state: IndexState,
    /// Cores do not know it, nor what follows.
    pub unique: Option<Unique>,
    /// `WHERE` of a partial index, as SQL. It holds all rows all the same; what it keeps unique is only among
    /// these, see [`Unique::guard`].
    pub condition: Option<String>,
    /// `INCLUDE`: columns that are named and have no effect, since rows are read from their table.
    pub included: Vec<usize>,
    pub comments: Comments,
    pub properties: IndexProperties,
}

/// What keeps the values of a unique index unique: a collection of its own, from the columns' values to
/// the key of the row that has them. Rows with a NULL among them have no entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unique {
    pub entries: CollectionId,
    /// A constraint has made the index.
    pub is_constraint: bool,
    /// A hidden column that is true for the rows of a partial index and NULL for all others, which so have no
    /// entry.
    pub guard: Option<usize>,
    /// `NULLS NOT DISTINCT`: rows with a NULL have an entry too. An entry has one column then, see [`Index::entry`].
    pub nulls_are_equal: bool,
}

impl Index {
    /// The operator class that was given for the column at a position of `columns`.
    pub fn operator_class_at(&self, at: usize) -> Option<&str> {
        let class = self.operator_class.as_deref()?.split(',').nth(at);
        class.filter(|class| !class.is_empty())
    }

    /// The 55000 of a statement that needs this index while it is invalid.
    pub fn invalid(&self) -> Failure {
        let message = format!("index \"{}\" is invalid", self.name);
        Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_hint("Rebuild it with REINDEX. CHECK COLLECTION shows the cause.")
    }

    /// Columns whose values are in an entry of a unique index.
    pub fn entry_columns(&self) -> Vec<usize> {
        self.columns.iter().copied().chain(self.guard()).collect()
    }

    /// The hidden column that is NULL for the rows which a partial constraint does not concern.
    fn guard(&self) -> Option<usize> {
        let of_exclusion = || self.properties.exclusion.as_ref()?.guard;
        self.unique
            .and_then(|unique| unique.guard)
            .or_else(of_exclusion)
    }

    /// The key of a row's entry in a unique index, from its values in [`Index::entry_columns`]. `None` if it has none.
    pub fn entry(&self, values: Vec<Value>) -> Result<Option<Vec<Value>>> {
        if !self.unique.is_some_and(|unique| unique.nulls_are_equal) {
            return Ok(Some(values).filter(|values| !values.iter().any(Value::is_null)));
        }
        let (indexed, guard) = values.split_at(self.columns.len());
        let mut bytes = Vec::new();
        for value in indexed {
            bytes.push(u8::from(value.is_null()));
            if !value.is_null() {
                key::encode(value, &mut bytes)?;
            }
        }
        Ok((!guard.iter().any(Value::is_null)).then(|| vec![Value::Bytea(bytes)]))
    }

    /// Whether a `UNIQUE` or `EXCLUDE` constraint has made it.
    pub fn is_constraint(&self) -> bool {
        self.unique.is_some_and(|unique| unique.is_constraint)
            || self.properties.exclusion.is_some()
    }

    /// Whether it restricts the rows of its table.
    pub fn is_enforcing(&self) -> bool {
        self.unique.is_some() || self.properties.exclusion.is_some()
    }

    /// The access method that its definition names.
    pub fn declared_method(&self) -> &str {
        self.properties.method.as_deref().unwrap_or(&self.method)
    }

    /// The operator class that its definition names for the column at a position of `columns`.
    pub fn declared_class(&self, at: usize) -> Option<&str> {
        match self.properties.classes.get(at) {
            Some(class) => class.as_deref(),
            None => self.operator_class_at(at),
        }
    }

    /// Whether no two rows of the collection have the same values in its columns.
    pub fn is_key(&self) -> bool {
        self.unique
            .is_some_and(|unique| unique.guard.is_none() && !unique.nulls_are_equal)
    }

    /// The collection behind a unique index; `of`: the index's. Its last column is the key of the row.
    pub fn entries(&self, of: &Collection) -> Option<Collection> {
        let unique = self.unique?;
        let indexed = self.columns.iter().map(|column| &of.columns[*column]);
        let column = |name: &str, data_type| Column {
            not_null: true,
            ..Column::new(name, data_type)
        };
        let columns = indexed.map(|c| column(&c.name, c.data_type));
        let mut columns: Vec<Column> = match unique.nulls_are_equal {
            true => vec![column("", DataType::Bytea)],
            false => columns
                .chain(unique.guard.map(|_| column("", DataType::Bool)))
                .collect(),
        };
        let key = (0..columns.len()).collect();
        columns.push(column("", DataType::Bytea));
        Some(Collection {
            id: unique.entries,
            name: self.name.clone(),
            engine: Engine::DocumentStrict,
            version: SchemaVersion(1),
            columns,
            key,
            properties: TableProperties::default(),
            key_name: None,
            added: None,
            at_commit: Default::default(),
            access: Default::default(),
            policies: Default::default(),
            is_audited: false,
            materialized: None,
            triggers: Vec::new(),
            options: Vec::new(),
            comments: Default::default(),
            checks: Vec::new(),
            references: Vec::new(),
        })
    }
}

impl Index {
    /// How the column at a position of `columns` was declared to be sorted.
    pub fn declared_order(&self, at: usize) -> ColumnOrder {
        self.orders.get(at).copied().unwrap_or_default()
    }

    /// Whether an ordered index has one column and its NULLs behind the values in one direction.
    pub fn is_natural(&self) -> bool {
        self.columns.len() == 1 && !self.walk_order(0).nulls_first
    }

    /// How an ascending walk along an ordered index sorts the column at a position of `columns`. An
    /// index can be walked both ways, so ascending is the way in which its first column ascends.
    pub fn walk_order(&self, at: usize) -> ColumnOrder {
        let declared = self.declared_order(at);
        match self.declared_order(0).descending {
            true => declared.reversed(),
            false => declared,
        }
    }
}

/// A query with a name.
#[derive(Clone, PartialEq, Debug)]
pub struct View {
    /// Of the same kind as those of collections, though no core knows it.
    pub id: CollectionId,
    pub name: RelationName,
    /// The query, as SQL; names without a schema are in `public`.
    pub query: String,
    pub columns: Vec<(String, DataType)>,
    /// Tables and views that its query names, with the number of columns that they had: later ones are not
    /// part of a `*`.
    pub reads: Vec<(RelationName, usize)>,
    pub comments: Comments,
    /// What its query reads is read with the rights of its owner.
    pub access: Access,
    pub options: ViewOptions,
    pub triggers: crate::trigger::Triggers,
}

/// A schema: a set of names for relations.
#[derive(Clone, PartialEq, Debug)]
pub struct Namespace {
    pub id: NamespaceId,
    pub name: Arc<str>,
    pub comments: Comments,
    pub access: Access,
}

impl Namespace {
    /// `public`, as a new database has it.
    pub fn public() -> Namespace {
        Namespace {
            id: NamespaceId::PUBLIC,
            name: PUBLIC.into(),
            comments: Comments::new(),
            access: Access::of_public_schema(),
        }
    }

    /// That of a session's temporary tables; no row of the catalog has it.
    pub fn temporary(name: &str) -> Namespace {
        let digits = name.trim_start_matches(|c: char| !c.is_ascii_digit());
        let number: u64 = digits.parse().unwrap_or_default();
        Namespace {
            id: NamespaceId(NamespaceId::MADE_MAX + number as u32 % NamespaceId::MADE_MAX),
            name: name.into(),
            comments: Comments::new(),
            access: Access::default(),
        }
    }
}

/// A change stream over one collection.
#[derive(Clone, PartialEq, Debug)]
pub struct Stream {
    pub id: StreamId,
    pub name: String,
    pub collection: CollectionId,
    /// Commits at or before this are not part of the stream.
    pub created: crate::id::CommitTs,
    pub retention_bytes: u64,
    pub options: StreamOptions,
}

/// What a change stream shows of one table.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StreamOptions {
    /// Set for each table of a stream but the first. Its [`Stream::name`] then has a suffix that begins with NUL.
    pub part_of: Option<StreamId>,
    pub other_tables: usize,
    /// Positions of the columns that events show; `None`: all.
    pub columns: Option<Vec<usize>>,
    /// The condition of the rows that it shows, as SQL.
    pub filter: Option<String>,
    /// Positions of the columns that this condition reads.
    pub filtered_columns: Vec<usize>,
    /// A read from its beginning gives the present rows.
    pub has_snapshot: bool,
    /// Its JSON has the shape of Debezium's.
    pub is_debezium: bool,
}

impl Stream {
    /// The name that statements use.
    pub fn shown_name(&self) -> &str {
        self.name.split('\0').next().unwrap_or_default()
    }

    /// The same for all tables of one stream.
    pub fn first_id(&self) -> StreamId {
        self.options.part_of.unwrap_or(self.id)
    }
}

impl RowType {
    /// The visible columns of a table.
    pub fn of_table(table: &Collection) -> Result<RowType> {
        let columns = table.shown().map(|(_, c)| (c.name.clone(), c.data_type));
        RowType::registered(
            oid::of_type(table.table_id()),
            Some(&table.name),
            in_order(columns),
        )
    }

    pub fn of_view(view: &View) -> Result<RowType> {
        let fields = in_order(view.columns.iter().cloned());
        RowType::registered(oid::of_type(view.id), Some(&view.name), fields)
    }
}
