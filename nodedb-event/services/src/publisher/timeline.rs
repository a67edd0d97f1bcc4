//! The tables and publications of a database at each commit from some position on.
//!
//! It undoes the records of `sys.replication_history` from the present catalog, and then replays them. Schema changes
//! divide time into *spans*: each is one commit with schema changes, or the commits between two such.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_expr::publication::Publication;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::replication_history::{
    Record, Truncation, Version, is_detached, parent,
};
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
    pub truncated: Vec<(Source, Truncation)>,
    pub is_one_commit: bool,
}

/// A collection with the rows of a table.
#[derive(Clone)]
pub struct Source {
    pub version: Arc<Version>,
    /// How often the commit has replaced the table's collection since this one. Writes to older ones came first.
    pub age: usize,
    /// Whether the commit has truncated the table after its writes to this collection.
    pub is_emptied: bool,
    /// `None` if all writes came after the commit's changes of the table and the publications.
    pub earlier: Option<Earlier>,
}

/// The state in which a commit with schema changes has first written a collection.
#[derive(Clone)]
pub struct Earlier {
    /// The publications, the table, and the tables above it.
    pub definitions: Definitions,
    /// Whether one of these tables was then detached, or its name has passed to or from another table. Only this state then
    /// says where the writes belong. A transaction that goes on writing the table cannot commit.
    pub is_rerouted: bool,
    /// The tables of `definitions` that were truncated later.
    pub truncated: BTreeSet<CollectionId>,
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
            Record::Truncated(_) | Record::Written => record,
        }
    }

    /// Returns a table, and then the partitioned tables above it.
    pub fn lineage(&self, table: &Arc<Version>) -> Vec<Arc<Version>> {
        let above = |own: &Arc<Version>| self.tables.get(&parent(&own.table)?).cloned();
        std::iter::successors(Some(table.clone()), above).collect()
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
            truncated: Vec::new(),
            is_one_commit: next == from,
        };
        let first = span.is_one_commit.then(|| self.definitions.clone());
        let mut written = BTreeMap::new();
        if span.is_one_commit {
            span.until = CommitTs(from.0 + 1);
            written = self.replay(from, &mut span);
        }
        (span.sources).extend(self.definitions.tables.values().map(Source::present));
        span.sources
            .retain(|own| !own.version.table.is_partitioned());
        if let Some(first) = first {
            for source in &mut span.sources {
                source.earlier = written.remove(&source.version.table.id);
            }
            let truncated = span.truncated.iter_mut().map(|own| &mut own.0);
            for source in span.sources.iter_mut().chain(truncated) {
                source.reconcile(&first, &self.definitions);
            }
        }
        span
    }

    /// Applies the changes of one commit, and adds the tables that it has truncated and the collections that it has replaced
    /// or dropped to `span`. Returns the collections that it has written before a change.
    fn replay(&mut self, commit_ts: CommitTs, span: &mut Span) -> BTreeMap<CollectionId, Earlier> {
        let (mut written, mut truncated) = (BTreeMap::<_, Earlier>::new(), BTreeMap::new());
        // For each table: its earlier collections, and how many of them a `TRUNCATE` has followed.
        let mut replaced = BTreeMap::<CollectionId, (Vec<Arc<Version>>, usize)>::new();
        let count = self.changes.partition_point(|own| own.0 == commit_ts);
        for (_, object, record) in self.changes.drain(..count) {
            match self.definitions.exchange(object, record) {
                Record::Written => {
                    if let Some(own) = self.definitions.tables.get(&object) {
                        let entry = written.entry(own.table.id);
                        entry.or_insert_with(|| Earlier::of(&self.definitions, own));
                    }
                }
                Record::Truncated(how) => {
                    let (earlier, emptied) = replaced.entry(object).or_default();
                    *emptied = earlier.len() + 1;
                    for own in written.values_mut() {
                        if own.definitions.tables.contains_key(&object) {
                            own.truncated.insert(object);
                        }
                    }
                    let (all, then): &mut (Truncation, _) = truncated.entry(object).or_default();
                    all.cascades |= how.cascades;
                    all.restarts_identity |= how.restarts_identity;
                    let table = self.definitions.tables.get(&object);
                    *then = table.map(|own| Earlier::of(&self.definitions, own));
                }
                Record::Table(Some(old)) => {
                    let new = self.definitions.tables.get(&object);
                    if new.is_none_or(|new| new.table.id != old.table.id) {
                        replaced.entry(object).or_default().0.push(old);
                    }
                }
                Record::Table(None) | Record::Publication(_) => {}
            }
        }
        for (object, (how, earlier)) in truncated {
            let source = self.definitions.tables.get(&object).map(Source::present);
            (span.truncated).extend(source.map(|own| (Source { earlier, ..own }, how)));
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
                        earlier: None,
                    });
                }
            }
        }
        written
    }
}

impl Earlier {
    fn of(all: &Definitions, table: &Arc<Version>) -> Earlier {
        let lineage = all.lineage(table).into_iter();
        Earlier {
            definitions: Definitions {
                tables: lineage.map(|own| (own.table.first_id(), own)).collect(),
                publications: all.publications.clone(),
            },
            is_rerouted: false,
            truncated: BTreeSet::new(),
        }
    }
}

impl Source {
    fn present(version: &Arc<Version>) -> Source {
        Source {
            version: version.clone(),
            age: 0,
            is_emptied: false,
            earlier: None,
        }
    }

    /// Makes `version` fit the writes that came before a change. The commit has led from `first` to `last`.
    fn reconcile(&mut self, first: &Definitions, last: &Definitions) {
        let Some(earlier) = &mut self.earlier else {
            return;
        };
        let then = &earlier.definitions.tables;
        earlier.is_rerouted = then.iter().any(|(id, then)| {
            let is_of_other = |all: &Definitions, name: &RelationName| {
                (all.tables.iter()).any(|(other, own)| other != id && own.table.name == *name)
            };
            last.tables.get(id).is_some_and(|now| {
                let (then, now) = (&then.table, &now.table);
                let name_passes = now.name != then.name
                    && (is_of_other(first, &now.name) || is_of_other(last, &then.name));
                name_passes || is_detached(then, now)
            })
        });
        let before = &then[&self.version.table.first_id()];
        self.version = spanning(before, &self.version);
        if earlier.is_rerouted {
            self.version = renamed(&self.version, before);
        }
    }
}

/// Returns the definition for the changes of a commit that has written the table and then altered it. More may have followed.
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

/// Gives a definition the names that the table and its columns have in `other`. The publications then use those.
fn renamed(old: &Version, other: &Version) -> Arc<Version> {
    let mut table = Collection::clone(&old.table);
    table.name = other.table.name.clone();
    for (column, new) in table.columns.iter_mut().zip(&other.table.columns) {
        if !column.is_hidden && !new.is_hidden {
            column.name.clone_from(&new.name);
        }
    }
    Arc::new(Version {
        table: Arc::new(table),
        ..old.clone()
    })
}
