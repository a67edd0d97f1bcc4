//! The tables and publications of a database at each commit from some position on.
//!
//! It undoes the records of `sys.replication_history` from the present catalog, and then replays them. Schema changes
//! divide time into *spans*: each is one commit with schema changes, or the commits between two such.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_expr::publication::Publication;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::replication_history::{Record, Truncation, Version};
use nodedb_transaction::catalog::stream_history::ANY_STREAM;
use nodedb_transaction::catalog::system::{REPLICATION_HISTORY, integer};
use nodedb_transaction::node::{Node, Worker};
use nodedb_transaction::persist::store;
use nodedb_types::{
    Collection, CollectionId, CommitTs, NamespaceId, RelationName, Result, Value, budget,
};

const RECORDS_AT_A_TIME: usize = 32;

/// The definitions at one time. Tables are listed by their first ids.
#[derive(Clone, Default)]
pub struct Definitions {
    pub tables: BTreeMap<CollectionId, Arc<Version>>,
    pub publications: BTreeMap<CollectionId, Arc<Publication>>,
}

pub struct Timeline {
    /// The catalog from which it was made.
    pub catalog: Arc<Snapshot>,
    /// The definitions at the end of the span that [`Timeline::advance`] has returned last.
    pub definitions: Definitions,
    /// All definitions of each table with the ids of their schemas, the newest first. They decide who may read a change.
    pub versions: BTreeMap<CollectionId, Vec<(Arc<Collection>, NamespaceId)>>,
    /// The changes to come. Unlike a stored record, each has the object as it is *after* the change.
    changes: VecDeque<(CommitTs, CollectionId, Record)>,
    _memory: Charge,
}

pub struct Span {
    /// The first commit after it.
    pub until: CommitTs,
    /// The collections that can have events.
    pub sources: Vec<Source>,
    pub truncated: BTreeMap<CollectionId, Truncation>,
    /// For a commit with schema changes, the definitions before it.
    pub earlier: Option<Definitions>,
}

/// A collection with the rows of a table.
#[derive(Clone)]
pub struct Source {
    pub version: Arc<Version>,
    /// How often the commit has replaced the table's collection since this one. Writes to older ones came first.
    pub age: usize,
    /// Whether the commit has truncated the table after its writes to this collection.
    pub is_emptied: bool,
}

/// Returns a commit before which the published catalogs have all schema changes.
pub async fn horizon(node: &Node) -> CommitTs {
    let now = node.clock.now();
    node.stream_commits.published(ANY_STREAM, now).await;
    CommitTs(now.0 + 1)
}

/// Reads the records of the worker's database from the commit `from` on. Each comes with its commit and its key.
async fn read_records(
    worker: &Worker,
    from: CommitTs,
    memory: &mut Charge,
) -> Result<Vec<((CommitTs, i64), (CollectionId, Record))>> {
    let (database, mut commits) = (Value::Int8(worker.database().0.into()), BTreeMap::new());
    for row in store::read_with_commits(worker, REPLICATION_HISTORY, None, 2).await? {
        let commit_ts = CommitTs(integer(&row[2])?.cast_unsigned());
        if row[1] == database && commit_ts >= from {
            commits.insert(integer(&row[0])?, commit_ts);
        }
    }
    let (keys, mut records) = (
        Vec::from_iter(commits.keys().copied().map(Value::Int8)),
        Vec::new(),
    );
    for keys in keys.chunks(RECORDS_AT_A_TIME) {
        let keys = Some(store::with_keys(worker, keys)?);
        for row in store::read(worker, REPLICATION_HISTORY, keys, usize::MAX, None).await? {
            let (key, (record, bytes)) =
                (integer(&row[0])?, budget::measure(|| Record::read(&row)));
            memory.add(bytes)?;
            records.push(((commits[&key], key), record?));
        }
    }
    Ok(records)
}

impl Definitions {
    /// Sets an object to what `record` has, and returns what it was.
    fn exchange(&mut self, object: CollectionId, record: Record) -> Record {
        match record {
            Record::Table(Some(own)) => Record::Table(self.tables.insert(object, own)),
            Record::Table(None) => Record::Table(self.tables.remove(&object)),
            Record::Publication(Some(own)) => {
                Record::Publication(self.publications.insert(object, own))
            }
            Record::Publication(None) => Record::Publication(self.publications.remove(&object)),
            Record::Truncated(_) => record,
        }
    }

    /// Returns a table, and then the partitioned tables above it.
    pub fn lineage(&self, table: &Arc<Version>) -> Vec<Arc<Version>> {
        let parent = |own: &Arc<Version>| {
            let parent = own.table.properties.partition.as_ref()?.parent;
            self.tables.get(&parent).cloned()
        };
        std::iter::successors(Some(table.clone()), parent).collect()
    }
}

impl Timeline {
    /// Loads the timeline from the commit `from` on. It is right up to a [`horizon`] that was taken before, and up to later
    /// ones while the catalog keeps its version. Its records are charged to `account`.
    pub async fn load(
        worker: &Worker,
        from: CommitTs,
        account: Arc<MemoryAccount>,
    ) -> Result<Timeline> {
        // In this order, so that every change in the catalog has its records.
        let catalog = worker.catalog.load();
        let mut memory = Charge::new(account);
        let mut records = read_records(worker, from, &mut memory).await?;
        records.sort_by_key(|(order, _)| *order);
        let (mut definitions, mut versions) = (Definitions::default(), BTreeMap::new());
        for table in catalog.all_collections() {
            versions.insert(
                table.first_id(),
                vec![(table.clone(), catalog.schema_id(table))],
            );
            let version = Version::of(&catalog, table).map(Arc::new);
            definitions.exchange(table.first_id(), Record::Table(version));
        }
        let publications = catalog.all_publications().map(|own| (own.id, own.clone()));
        definitions.publications.extend(publications);
        let mut changes = VecDeque::new();
        for ((commit_ts, _), (object, record)) in records.into_iter().rev() {
            if let Record::Table(Some(own)) = &record {
                versions
                    .entry(object)
                    .or_default()
                    .push((own.table.clone(), own.schema));
            }
            changes.push_front((commit_ts, object, definitions.exchange(object, record)));
        }
        Ok(Timeline {
            catalog,
            definitions,
            versions,
            changes,
            _memory: memory,
        })
    }

    /// Returns the span from the commit `from` on. That must be where the timeline begins, or where the last span ends.
    pub fn advance(&mut self, from: CommitTs) -> Span {
        let next = self.changes.front().map_or(CommitTs(u64::MAX), |own| own.0);
        assert!(next >= from, "no schema change is skipped");
        let mut span = Span {
            until: next,
            sources: Vec::new(),
            truncated: BTreeMap::new(),
            earlier: None,
        };
        let mut first_names = BTreeMap::new();
        if next == from {
            (span.until, span.earlier) = (CommitTs(from.0 + 1), Some(self.definitions.clone()));
            first_names = self.replay(from, &mut span);
        }
        let present = self.definitions.tables.values().map(|version| Source {
            version: version.clone(),
            age: 0,
            is_emptied: false,
        });
        span.sources.extend(present);
        span.sources
            .retain(|own| !own.version.table.is_partitioned());
        if let Some(earlier) = &span.earlier {
            for Source { version, .. } in &mut span.sources {
                let id = version.table.first_id();
                let before = earlier.tables.get(&id);
                if let Some(before) = before.filter(|own| !Arc::ptr_eq(own, version)) {
                    *version = spanning(before, version);
                }
                // If a name passes from one table to another, the writes have usually come before that.
                let first = before.map(|own| &own.table.name).or(first_names.get(&id));
                let is_of_other = |all: &Definitions, name: &RelationName| {
                    (all.tables.iter()).any(|(other, own)| *other != id && own.table.name == *name)
                };
                if let Some(first) = first.filter(|first| **first != version.table.name)
                    && (is_of_other(earlier, &version.table.name)
                        || is_of_other(&self.definitions, first))
                {
                    Arc::make_mut(&mut Arc::make_mut(version).table).name = first.clone();
                }
            }
        }
        span
    }

    /// Applies the changes of one commit, and adds the collections that it has replaced or dropped to `span`. Returns
    /// the names with which it has created tables.
    fn replay(
        &mut self,
        commit_ts: CommitTs,
        span: &mut Span,
    ) -> BTreeMap<CollectionId, RelationName> {
        let mut created = BTreeMap::new();
        // For each table: its earlier collections, and how many of them a `TRUNCATE` has followed.
        let mut replaced = BTreeMap::<CollectionId, (Vec<Arc<Version>>, usize)>::new();
        let count = self.changes.partition_point(|own| own.0 == commit_ts);
        for (_, object, record) in self.changes.drain(..count) {
            match self.definitions.exchange(object, record) {
                Record::Truncated(how) => {
                    let (earlier, emptied) = replaced.entry(object).or_default();
                    *emptied = earlier.len() + 1;
                    let all = span.truncated.entry(object).or_default();
                    all.cascades |= how.cascades;
                    all.restarts_identity |= how.restarts_identity;
                }
                Record::Table(Some(old)) => {
                    let new = self.definitions.tables.get(&object);
                    if new.is_none_or(|new| new.table.id != old.table.id) {
                        replaced.entry(object).or_default().0.push(old);
                    }
                }
                Record::Table(None) => {
                    let new = self.definitions.tables.get(&object);
                    created.extend(new.map(|own| (object, own.table.name.clone())));
                }
                Record::Publication(_) => {}
            }
        }
        for (object, (earlier, emptied)) in replaced {
            let last = self.definitions.tables.get(&object);
            for (at, old) in earlier.iter().enumerate() {
                // A table that was unlogged in between has kept its collection.
                if last.is_none_or(|last| last.table.id != old.table.id) {
                    span.sources.push(Source {
                        version: last.map_or_else(|| old.clone(), |last| renamed(old, last)),
                        age: earlier.len() - at,
                        is_emptied: at < emptied,
                    });
                }
            }
        }
        created
    }
}

/// Returns the definition for the changes of a commit that has altered the table. They may have come before or after that.
fn spanning(before: &Version, after: &Version) -> Arc<Version> {
    let mut both = after.clone();
    let table = Arc::make_mut(&mut both.table);
    let kept = before.unique.iter().filter(|at| **at < table.columns.len());
    both.unique.extend(kept);
    both.identity.take_if(|_| before.identity != after.identity);
    // A subscriber that compares whole rows would find none without the dropped columns.
    if both.identity.is_none() && before.table.id == table.id {
        for (at, column) in before.table.shown() {
            if table.columns[at].is_hidden && table.column(&column.name).is_none() {
                table.columns[at] = column.clone();
            }
        }
    }
    Arc::new(both)
}

/// Gives a replaced collection the names that its table has at the end of the commit. The publications then use those.
fn renamed(old: &Version, last: &Version) -> Arc<Version> {
    let mut table = Collection::clone(&old.table);
    table.name = last.table.name.clone();
    for (column, new) in table.columns.iter_mut().zip(&last.table.columns) {
        if !column.is_hidden && !new.is_hidden {
            column.name.clone_from(&new.name);
        }
    }
    Arc::new(Version {
        table: Arc::new(table),
        ..old.clone()
    })
}
