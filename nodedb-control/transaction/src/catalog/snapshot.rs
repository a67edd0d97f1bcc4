//! One immutable state of a database's catalog.

mod filled;
mod invalid;
mod names;
mod partitions;
mod shared;
mod types;

pub use shared::{CREATE_FORK, RUN_REDIS_SCRIPTS};

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use nodedb_expr::catalog::{
    Catalog, Counted, Fields, Files, SequenceState, Setting, StateView, SystemTable, VirtualTable,
};
use nodedb_expr::extension::Extension;

use nodedb_expr::property_graph::PropertyGraph;
use nodedb_expr::routine::Routine;
use nodedb_expr::statistics::ScanStatistics;
use nodedb_expr::text_search::configuration::UserConfiguration;
use nodedb_expr::user_type::UserType;

use nodedb_types::access::{Access, Authority};
use nodedb_types::database::Database;
use nodedb_types::name::{PUBLIC, SearchPath};
use nodedb_types::role::Role;
use nodedb_types::schema::{Namespace, Reference, Stream, View};
use nodedb_types::sequence::Sequence;
use nodedb_types::{
    Collection, CollectionId, CommitTs, DatabaseId, Failure, Index, IndexId, NamespaceId,
    RelationName, Result, RoleId, SequenceId, SqlState, StreamId,
};

use super::audit;
use super::consumer::is_feed;
use super::object::{Kind, Object};
use super::sequence::Values;
use super::stream_history::History;

/// A SQL sequence on a running node: its definition, and the mutable state that `nextval` advances. That state is not
/// versioned: all catalog snapshots point to the same copy.
#[derive(Clone, Debug)]
pub struct NodeSequence {
    pub definition: Arc<Sequence>,
    pub values: Arc<Values>,
}

impl NodeSequence {
    /// Creates a sequence that has not returned any value yet.
    pub fn new(definition: Sequence) -> NodeSequence {
        NodeSequence {
            values: Values::new(&definition, None),
            definition: Arc::new(definition),
        }
    }
}

/// An immutable version of the catalog, as a session with a given search path sees it. It is cheap to share, and a change
/// creates a new snapshot.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// It differs between any two catalogs of a node that are published. The plan cache compares it.
    version: u64,
    database: DatabaseId,
    shared: Arc<shared::Shared>,
    objects: Arc<Objects>,
    invalid_indexes: Arc<BTreeSet<IndexId>>,
    /// Each change starts a new one.
    pub(super) cache: Arc<nodedb_expr::catalog::CatalogCache>,
    path: Arc<SearchPath>,
    /// The role whose privileges apply when names are resolved in this snapshot. `None` means the node itself.
    pub(super) role: Option<RoleId>,
}

#[derive(Clone, Default, Debug)]
pub struct Objects {
    /// The definition of the schema `public`. `None` until a statement has changed that schema.
    public: Option<Arc<Namespace>>,
    is_public_dropped: bool,
    namespaces: BTreeMap<Arc<str>, Arc<Namespace>>,
    collections: BTreeMap<RelationName, Arc<Collection>>,
    names: HashMap<CollectionId, RelationName>,
    /// Of the constraints of primary keys.
    key_names: BTreeSet<RelationName>,
    indexes: BTreeMap<RelationName, Arc<Index>>,
    /// The names of each collection's indexes.
    index_names: BTreeMap<CollectionId, BTreeSet<RelationName>>,
    streams: BTreeMap<String, Arc<Stream>>,
    /// Of the streams whose table has changed.
    histories: BTreeMap<StreamId, History>,
    sequences: BTreeMap<RelationName, NodeSequence>,
    sequence_names: HashMap<SequenceId, RelationName>,
    /// The objects stored in `sys.objects`, by kind and name.
    by_kind: BTreeMap<Kind, BTreeMap<RelationName, Object>>,
    type_names: HashMap<CollectionId, RelationName>,
    trees: partitions::Trees,
    /// Collections with foreign keys.
    referring: BTreeSet<CollectionId>,
    /// Collections that got their rows beside the transaction that made them, and when that committed.
    filled: BTreeMap<CollectionId, CommitTs>,
}

impl Default for Snapshot {
    fn default() -> Snapshot {
        Snapshot {
            version: 0,
            database: DatabaseId::DEFAULT,
            shared: Arc::default(),
            objects: Arc::default(),
            invalid_indexes: Arc::default(),
            cache: Arc::default(),
            path: Arc::default(),
            role: None,
        }
    }
}

impl Deref for Snapshot {
    type Target = Objects;

    fn deref(&self) -> &Objects {
        &self.objects
    }
}

/// Others that share the objects keep theirs.
impl DerefMut for Snapshot {
    fn deref_mut(&mut self) -> &mut Objects {
        self.cache = Arc::default();
        Arc::make_mut(&mut self.objects)
    }
}

impl Snapshot {
    pub fn new(collections: Vec<Collection>, indexes: Vec<Index>, streams: Vec<Stream>) -> Self {
        let mut snapshot = Snapshot::default();
        for collection in collections {
            snapshot = snapshot.with_collection(Arc::new(collection));
        }
        for index in indexes {
            snapshot = snapshot.with_index(Arc::new(index));
        }
        for stream in streams {
            snapshot = snapshot.with_stream(Arc::new(stream));
        }
        snapshot
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns a copy of this snapshot that resolves names with the given search path and role.
    #[must_use]
    pub fn along(&self, path: &Arc<SearchPath>, role: RoleId) -> Snapshot {
        Snapshot {
            path: path.clone(),
            role: Some(role),
            ..self.clone()
        }
    }

    pub fn has_namespace(&self, name: &str) -> bool {
        name == PUBLIC && !self.is_public_dropped || self.namespaces.contains_key(name)
    }

    pub fn namespace(&self, name: &str) -> Option<&Arc<Namespace>> {
        self.namespaces.get(name)
    }

    /// Returns the schema `public`, or `None` if it was dropped.
    pub fn public(&self) -> Option<Arc<Namespace>> {
        let known = || {
            self.public
                .clone()
                .unwrap_or_else(|| Arc::new(Namespace::public()))
        };
        (!self.is_public_dropped).then(known)
    }

    /// Looks up a schema by name. The built-in schema `public` is found even if it was never stored in the system tables.
    /// The schemas that hold temporary tables are not searched.
    pub fn schema(&self, name: &str) -> Option<Arc<Namespace>> {
        match name {
            PUBLIC => self.public(),
            name => self.namespaces.get(name).cloned(),
        }
    }

    #[must_use]
    pub fn with_namespace(self, namespace: Arc<Namespace>) -> Snapshot {
        let mut next = self.next();
        match namespace.id {
            NamespaceId::PUBLIC => (next.public, next.is_public_dropped) = (Some(namespace), false),
            _ => {
                next.namespaces.insert(namespace.name.clone(), namespace);
            }
        }
        next
    }

    #[must_use]
    pub fn without_namespace(self, name: &str) -> Snapshot {
        let mut next = self.next();
        next.namespaces.remove(name);
        next.is_public_dropped |= name == PUBLIC;
        next
    }

    /// Returns the schemas that users have created, and the schemas of temporary tables.
    pub fn all_namespaces(&self) -> Vec<Arc<Namespace>> {
        let mut all: Vec<Arc<Namespace>> = self.namespaces.values().cloned().collect();
        let collections = self
            .collections
            .keys()
            .chain(self.all_objects().map(|o| o.header().name));
        let names = collections.chain(self.sequences.keys());
        for name in names.filter(|name| name.is_temporary()) {
            if !all.iter().any(|known| &*known.name == name.schema()) {
                all.push(Arc::new(Namespace::temporary(name.schema())));
            }
        }
        all
    }

    /// Returns this snapshot with the given version number.
    #[must_use]
    pub fn with_version(mut self, version: u64) -> Snapshot {
        self.version = version;
        self
    }

    fn next(mut self) -> Snapshot {
        self.version += 1;
        self.cache = Arc::default();
        self
    }

    #[must_use]
    pub fn with_collection(self, collection: Arc<Collection>) -> Snapshot {
        let mut next = self.next();
        let collection = next.linked_table(collection);
        let (id, name) = (collection.id, collection.name.clone());
        if let Some(old) = next.names.insert(id, name) {
            // It may have got another name, of its key as well.
            if let Some(old) = next.collections.remove(&old) {
                next.key_names.remove(&old.name.beside(old.key_name()));
                next.trees.remove(&old);
            }
        }
        if collection.has_primary_key() {
            let name = collection.name.beside(collection.key_name());
            next.key_names.insert(name);
        }
        if collection.references.is_empty() {
            next.referring.remove(&collection.id);
        } else {
            next.referring.insert(collection.id);
        };
        next.trees.add(&collection);
        next.collections.insert(collection.name.clone(), collection);
        next
    }

    /// Returns this snapshot without the given collection, its indexes and its streams.
    #[must_use]
    pub fn without_collection(self, id: CollectionId) -> Snapshot {
        let mut next = self.next();
        let name = next.names.remove(&id);
        if let Some(old) = name.and_then(|name| next.collections.remove(&name)) {
            next.key_names.remove(&old.name.beside(old.key_name()));
            next.trees.remove(&old);
        }
        next.referring.remove(&id);
        next.filled.remove(&id);
        for name in next.index_names.remove(&id).unwrap_or_default() {
            next.indexes.remove(&name);
        }
        let gone: Vec<_> = next
            .streams_of(id)
            .map(|stream| stream.first_id())
            .collect();
        let streams = next
            .streams
            .values()
            .filter(|stream| gone.contains(&stream.first_id()));
        for stream in streams.cloned().collect::<Vec<_>>() {
            next.histories.remove(&stream.id);
            next.streams.remove(&stream.name);
        }
        next
    }

    #[must_use]
    pub fn with_index(self, index: Arc<Index>) -> Snapshot {
        // It may have got another name.
        let is_known = self
            .indexes_of(index.collection)
            .any(|known| known.id == index.id);
        let mut next = if is_known {
            self.without_index(index.id)
        } else {
            self.next()
        };
        next.index_names
            .entry(index.collection)
            .or_default()
            .insert(index.name.clone());
        next.indexes.insert(index.name.clone(), index);
        next
    }

    #[must_use]
    pub fn without_index(self, id: IndexId) -> Snapshot {
        let mut next = self.next();
        let Objects {
            indexes,
            index_names,
            ..
        } = &mut *next;
        for (name, index) in indexes.extract_if(.., |_, index| index.id == id) {
            index_names
                .entry(index.collection)
                .or_default()
                .remove(&name);
        }
        next
    }

    #[must_use]
    pub fn with_stream(self, stream: Arc<Stream>) -> Snapshot {
        let mut next = self.next();
        next.streams.insert(stream.name.clone(), stream);
        next
    }

    #[must_use]
    pub fn without_stream(self, name: &str) -> Snapshot {
        let mut next = self.next();
        if let Some(stream) = next.streams.remove(name) {
            next.histories.remove(&stream.id);
        }
        next
    }

    #[must_use]
    pub fn with_history(mut self, stream: StreamId, history: History) -> Snapshot {
        self.histories.insert(stream, history);
        self
    }

    /// Returns the committed schema changes (`truncate` and `reset` events) of a change stream's table.
    pub fn history(&self, stream: StreamId) -> History {
        self.histories.get(&stream).cloned().unwrap_or_default()
    }

    /// Returns this snapshot with the sequence added, or with its definition replaced.
    #[must_use]
    pub fn with_sequence(self, sequence: NodeSequence) -> Snapshot {
        let mut next = self.next();
        let (id, name) = (sequence.definition.id, &sequence.definition.name);
        if let Some(old) = next.sequence_names.insert(id, name.clone()) {
            next.sequences.remove(&old);
        }
        next.sequences.insert(name.clone(), sequence);
        next
    }

    #[must_use]
    pub fn without_sequence(self, id: SequenceId) -> Snapshot {
        let mut next = self.next();
        if let Some(name) = next.sequence_names.remove(&id) {
            next.sequences.remove(&name);
        }
        next
    }

    /// Returns this snapshot with the object added, or with its definition replaced.
    #[must_use]
    pub fn with_object(self, object: Object) -> Snapshot {
        let mut next = self.next();
        let (kind, name) = (object.header().kind, object.header().name.clone());
        let object = next.linked_object(&object).unwrap_or(object);
        next.by_kind
            .entry(kind)
            .or_default()
            .insert(name, object.clone());
        if let Object::Type(own) = &object {
            next.link_type(own);
        }
        next
    }

    #[must_use]
    pub fn without_object(self, object: &Object) -> Snapshot {
        let mut next = self.next();
        if let Some(of_kind) = next.by_kind.get_mut(&object.header().kind) {
            of_kind.remove(object.header().name);
        }
        next.type_names.remove(&object.header().id);
        next
    }

    pub fn object(&self, kind: Kind, name: &RelationName) -> Option<&Object> {
        self.by_kind.get(&kind)?.get(name)
    }

    /// Iterates over the objects of one kind in name order, starting at `name`.
    pub(super) fn objects_from(
        &self,
        kind: Kind,
        name: &RelationName,
    ) -> impl Iterator<Item = &Object> + use<'_> {
        let of_kind = self.by_kind.get(&kind).map(|all| all.range(name..));
        of_kind.into_iter().flatten().map(|(_, object)| object)
    }

    pub fn path(&self) -> &SearchPath {
        &self.path
    }

    pub fn objects_of(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        self.objects
            .by_kind
            .get(&kind)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    pub fn all_objects(&self) -> impl Iterator<Item = &Object> {
        self.by_kind.values().flat_map(BTreeMap::values)
    }

    pub fn sequence(&self, name: &RelationName) -> Option<&NodeSequence> {
        self.sequences.get(name)
    }

    pub fn sequence_by_id(&self, id: SequenceId) -> Option<&NodeSequence> {
        let name = self.sequence_names.get(&id);
        name.and_then(|name| self.sequence(name))
    }

    /// Iterates over the sequences that the columns of a collection own.
    pub fn sequences_of(&self, collection: CollectionId) -> impl Iterator<Item = &NodeSequence> {
        self.all_sequences().filter(move |sequence| {
            let owner = sequence.definition.owner;
            owner.is_some_and(|owner| owner.collection == collection)
        })
    }

    pub fn all_sequences(&self) -> impl Iterator<Item = &NodeSequence> + Clone {
        self.sequences.values()
    }

    /// Builds the 42809 error for a relation of the wrong kind, such as `"v" is not a table`. Call it after the lookup of
    /// `name` as the `wanted` kind has failed. Returns `None` if no relation of any kind has that name.
    pub fn of_other_kind(&self, name: &RelationName, wanted: &str) -> Option<Failure> {
        let kind = if let Some(collection) = self.collection(name) {
            match collection.materialized {
                Some(_) => "materialized view",
                None if collection.is_topic() => "topic",
                None => "table",
            }
        } else if self.indexes.contains_key(name) {
            "index"
        } else if self.sequences.contains_key(name) {
            "sequence"
        } else {
            self.relation_object(name)?.header().kind.name()
        };
        let article = |kind: &str| if kind.starts_with('i') { "an" } else { "a" };
        let message = format!("\"{name}\" is not {} {wanted}", article(wanted));
        let (command, article) = (kind.to_uppercase(), article(kind));
        let failure = Failure::new(SqlState::WrongObjectType, message);
        Some(failure.with_hint(format!("Use DROP {command} to remove {article} {kind}.")))
    }

    pub fn collection(&self, name: &RelationName) -> Option<&Arc<Collection>> {
        self.collections.get(name)
    }

    pub fn collection_by_id(&self, id: CollectionId) -> Option<&Arc<Collection>> {
        self.names.get(&id).and_then(|name| self.collection(name))
    }

    /// Looks up a collection by name. Fails with 42P01 if there is none, with the most similar name as a hint.
    pub fn require(&self, name: &RelationName) -> Result<&Arc<Collection>> {
        self.collection(name).ok_or_else(|| {
            if nodedb_query::is_system_relation(name.schema(), name) {
                let message = format!("permission denied: \"{name}\" is a system catalog");
                return Failure::new(SqlState::InsufficientPrivilege, message);
            }
            if self.is_extension_relation(name) && self.view_definition(name).is_none() {
                return Failure::unsupported(format!("changing \"{name}\""));
            }
            if self.sequences.contains_key(name) || self.view_definition(name).is_some() {
                let message = format!("\"{name}\" is not a table");
                return Failure::new(SqlState::WrongObjectType, message);
            }
            let failure = Failure::new(
                SqlState::UndefinedTable,
                format!("relation \"{}\" does not exist", name.wanted()),
            );
            let names = self.collections.keys().map(|known| &**known);
            match nodedb_expr::catalog::similar(name, names) {
                Some(similar) => failure.with_hint(format!("did you mean \"{similar}\"?")),
                None => failure,
            }
        })
    }

    pub fn index(&self, name: &RelationName) -> Option<&Arc<Index>> {
        self.indexes.get(name)
    }

    /// Returns the table that an index belongs to. `name` may also be the index of a primary key.
    pub fn table_of_index(&self, name: &RelationName) -> Option<&Arc<Collection>> {
        match self.index(name) {
            Some(index) => self.collection_by_id(index.collection),
            None if self.key_names.contains(name) => self.all_collections().find(|table| {
                table.has_primary_key() && table.name.beside(table.key_name()) == *name
            }),
            None => None,
        }
    }

    pub fn indexes_of(&self, collection: CollectionId) -> impl Iterator<Item = &Arc<Index>> {
        let names = self.index_names.get(&collection).into_iter().flatten();
        names.filter_map(|name| self.indexes.get(name))
    }

    /// Returns the indexes of a collection, oldest first. Use this order when copying them to another collection. Full-text
    /// search picks the oldest suitable index, so a different order could make it pick a different one.
    pub fn indexes_by_age(&self, collection: CollectionId) -> Vec<&Arc<Index>> {
        let mut all: Vec<_> = self.indexes_of(collection).collect();
        all.sort_by_key(|index| index.id.0);
        all
    }

    /// Iterates over the foreign keys that reference a collection, each paired with its referencing table.
    pub fn references_to(
        &self,
        to: CollectionId,
    ) -> impl Iterator<Item = (&Arc<Collection>, &Reference)> {
        let referring = self.referring.iter();
        let referring = referring.filter_map(|id| self.collection_by_id(*id));
        let each = referring.flat_map(|c| c.references.iter().map(move |r| (c, r)));
        each.filter(move |(_, reference)| reference.to == to)
    }

    pub fn stream(&self, name: &str) -> Option<&Arc<Stream>> {
        self.streams.get(name)
    }

    /// Iterates over the change streams of a collection, including the hidden streams (feeds) of consumers.
    pub fn streams_of(&self, collection: CollectionId) -> impl Iterator<Item = &Arc<Stream>> {
        self.streams
            .values()
            .filter(move |stream| stream.collection == collection)
    }

    pub fn all_collections(&self) -> impl Iterator<Item = &Arc<Collection>> {
        self.collections.values()
    }

    pub fn all_indexes(&self) -> impl Iterator<Item = &Arc<Index>> {
        self.indexes.values()
    }

    pub fn all_streams(&self) -> impl Iterator<Item = &Arc<Stream>> {
        self.streams.values().filter(|stream| !is_feed(stream))
    }

    /// Iterates over all feeds, the hidden change streams from which consumers read.
    pub fn all_feeds(&self) -> impl Iterator<Item = &Arc<Stream>> {
        self.streams.values().take_while(|stream| is_feed(stream))
    }

    /// Whether a relation (collection, index, sequence, view, or the index behind a primary key) has this
    /// name.
    pub fn has_relation(&self, name: &RelationName) -> bool {
        self.collections.contains_key(name)
            || self.indexes.contains_key(name)
            || self.sequences.contains_key(name)
            || self.view(name).is_some()
            || self.graph(name).is_some()
            || self.key_names.contains(name)
            || self.is_extension_relation(name)
    }
}

/// Supplies the system views that show runtime state, such as the node's sessions and statistics counters. A catalog
/// snapshot does not contain this data.
pub trait SessionTables: Send + Sync {
    fn table(self: Arc<Self>, name: &str, reader: &SessionCatalog)
    -> Option<Arc<dyn VirtualTable>>;

    /// Returns the usage statistics of an object such as a table, as column values for the `pg_stat_*` views. See
    /// [`Catalog::counters`].
    fn counters(&self, _of: Counted<'_>, _reader: &SessionCatalog) -> Fields {
        Fields::new()
    }

    /// Returns the rows of a system view that reports the node's runtime state. `_process_id` identifies the session that
    /// is querying the view. See [`Catalog::state`].
    fn state(&self, _view: StateView, _process_id: i32, _reader: &SessionCatalog) -> Vec<Fields> {
        Vec::new()
    }

    /// Returns the planner's statistics of a table. See [`Catalog::statistics`].
    fn statistics(&self, _table: &Collection) -> Option<ScanStatistics> {
        None
    }

    /// Returns the node's current time in microseconds since 1970. See [`Catalog::now_us`].
    fn now_us(&self) -> i64 {
        0
    }

    /// Returns the virtual table `ndb_consumers`, which shows the status of event consumers. The default implementation
    /// returns `None`.
    fn consumers(
        self: Arc<Self>,
        _: Arc<Snapshot>,
        _: Arc<Authority>,
    ) -> Option<Arc<dyn VirtualTable>> {
        None
    }
}

/// A catalog snapshot combined with one session's role and privileges. That session's statements are bound against it.
pub struct SessionCatalog {
    pub snapshot: Arc<Snapshot>,
    pub settings: Vec<Setting>,
    pub sessions: Arc<dyn SessionTables>,
    pub files: Option<Arc<dyn Files>>,
    /// The role and privileges with which statements are bound.
    pub who: Arc<Authority>,
}

impl Catalog for SessionCatalog {
    fn extensions(&self) -> Vec<Arc<Extension>> {
        self.snapshot.extensions()
    }

    fn namespaces(&self) -> Vec<Arc<Namespace>> {
        self.snapshot.all_namespaces()
    }

    fn roles(&self) -> Vec<Arc<Role>> {
        self.snapshot.all_roles()
    }

    fn who(&self) -> Arc<Authority> {
        self.who.clone()
    }

    fn authority(&self, role: RoleId) -> Authority {
        self.snapshot.authority(role)
    }

    fn schema_access(&self, name: &str) -> Option<Access> {
        self.snapshot
            .schema(name)
            .map(|schema| schema.access.clone())
    }

    fn database(&self) -> Arc<Database> {
        self.snapshot.database()
    }

    fn databases(&self) -> Vec<Arc<Database>> {
        self.snapshot.all_databases().cloned().collect()
    }

    fn has_relation(&self, name: &RelationName) -> bool {
        self.snapshot.has_relation(name)
    }

    fn collection(&self, name: &RelationName) -> Option<Arc<Collection>> {
        self.snapshot.collection(name).cloned()
    }

    fn indexes(&self, collection: CollectionId) -> Vec<Arc<Index>> {
        self.snapshot.indexes_with_state(collection)
    }

    fn referred(&self, collection: CollectionId) -> BTreeSet<usize> {
        let Some(table) = self.snapshot.collection_by_id(collection) else {
            return BTreeSet::new();
        };
        let keys = self.snapshot.references_reaching(table);
        keys.flat_map(|(_, key)| self.snapshot.narrowed(key, table).to_columns)
            .collect()
    }

    fn collections(&self) -> Vec<Arc<Collection>> {
        self.snapshot.all_collections().cloned().collect()
    }

    fn cache(&self) -> Option<&nodedb_expr::catalog::CatalogCache> {
        Some(&self.snapshot.cache)
    }

    fn partitions(&self, table: &Collection) -> Vec<Arc<Collection>> {
        self.snapshot.partitions(table).cloned().collect()
    }

    fn parent(&self, table: &Collection) -> Option<Arc<Collection>> {
        self.snapshot.parent(table).cloned()
    }

    fn view(&self, name: &RelationName) -> Option<Arc<View>> {
        self.snapshot.view(name).cloned()
    }

    fn views(&self) -> Vec<Arc<View>> {
        self.snapshot.all_views().cloned().collect()
    }

    fn property_graph(&self, name: &RelationName) -> Option<Arc<PropertyGraph>> {
        self.snapshot.graph(name).cloned()
    }

    fn property_graphs(&self) -> Vec<Arc<PropertyGraph>> {
        self.snapshot.all_graphs().cloned().collect()
    }

    fn has_subscriptions(&self) -> bool {
        self.snapshot.all_subscriptions().next().is_some()
    }

    fn routines_named(&self, name: &RelationName) -> Vec<Arc<Routine>> {
        let all = self.snapshot.routines_named(name);
        all.filter(|own| !own.kind.is_indirect()).cloned().collect()
    }

    fn routines(&self) -> Vec<Arc<Routine>> {
        let all = self.snapshot.all_routines();
        all.filter(|own| !own.kind.is_indirect()).cloned().collect()
    }

    fn indirect_routines(&self) -> &[Arc<Routine>] {
        self.snapshot.indirect_routines()
    }

    fn user_type(&self, name: &RelationName) -> Option<Arc<UserType>> {
        self.snapshot.user_type(name).cloned()
    }

    fn type_by_id(&self, id: CollectionId) -> Option<Arc<UserType>> {
        self.snapshot.type_by_id(id).cloned()
    }

    fn user_types(&self) -> Vec<Arc<UserType>> {
        self.snapshot.all_types().cloned().collect()
    }

    fn configurations(&self) -> Vec<Arc<UserConfiguration>> {
        self.snapshot.configurations().cloned().collect()
    }

    fn tablespace(&self) -> Option<Arc<nodedb_types::file_set::Tablespace>> {
        self.snapshot.tablespace().cloned()
    }

    fn publications(&self) -> Vec<Arc<nodedb_expr::publication::Publication>> {
        self.snapshot.all_publications().cloned().collect()
    }

    fn collations(&self) -> Vec<Arc<nodedb_expr::collation::UserCollation>> {
        self.snapshot.collations().cloned().collect()
    }

    fn streams(&self) -> Vec<Arc<Stream>> {
        self.snapshot.all_streams().cloned().collect()
    }

    fn sequence(&self, name: &RelationName) -> Option<Arc<nodedb_types::sequence::Sequence>> {
        self.snapshot
            .sequence(name)
            .map(|sequence| sequence.definition.clone())
    }

    fn sequences(&self) -> Vec<SequenceState> {
        let state = |sequence: &NodeSequence| SequenceState {
            definition: sequence.definition.clone(),
            position: sequence.values.position(),
            reserved: sequence.values.reserved(),
        };
        self.snapshot.all_sequences().map(state).collect()
    }

    fn settings(&self) -> Vec<Setting> {
        self.settings.clone()
    }

    fn system_table(&self, name: &str) -> Option<SystemTable> {
        (name == "ndb_audit").then(|| SystemTable {
            collection: audit::table(),
            condition: audit::SEALED,
        })
    }

    fn virtual_table(&self, schema: &str, name: &str) -> Option<Arc<dyn VirtualTable>> {
        // Jobs and streams are read by statements of their own.
        match schema {
            // Only a relation that the search path knows can be provided, so that no user's can shadow it.
            _ if !nodedb_query::is_system_relation(schema, name) => None,
            "pg_catalog" if name == "ndb_consumers" => self
                .sessions
                .clone()
                .consumers(self.snapshot.clone(), self.who.clone()),
            "pg_catalog" => self.sessions.clone().table(name, self),
            _ => None,
        }
    }

    fn counters(&self, of: Counted<'_>) -> Fields {
        self.sessions.counters(of, self)
    }

    fn statistics(&self, table: &Collection) -> Option<ScanStatistics> {
        self.sessions.statistics(table)
    }

    fn state(&self, view: StateView, process_id: i32) -> Vec<Fields> {
        self.sessions.state(view, process_id, self)
    }

    fn now_us(&self) -> i64 {
        self.sessions.now_us()
    }

    fn files(&self) -> Option<Arc<dyn Files>> {
        self.files.clone()
    }
}
