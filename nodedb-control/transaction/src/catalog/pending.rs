//! The uncommitted schema changes of a transaction.
//!
//! New objects already exist on the cores, under ids that no other session knows. The transaction's session sees the
//! published catalog with these changes. Other sessions see them after the commit.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::clock::Clock;
use nodedb_bridge::plan::{CommandNumber, SchemaStep};
use nodedb_types::DatabaseId;
use nodedb_types::database::Database;
use nodedb_types::role::Role;
use nodedb_types::schema::{Namespace, Stream};
use nodedb_types::{Collection, CollectionId, CommitTs, Failure, Index, IndexId, Result, SqlState};

use super::Catalogs;
use super::directory::{Entry, Key};
use super::object::Object;
use super::replication_history::Written;
use super::sequence::Values;
use super::snapshot::NodeSequence;
use super::stream_history::{self, PendingEvent};
use super::{Published, Snapshot};

#[derive(Clone, Debug)]
pub enum Change {
    MakeCollection(Arc<Collection>),
    DropCollection(CollectionId),
    ChangeCollection(Arc<Collection>),
    /// Records that the transaction has copied already committed rows into this collection. Snapshots that are older than
    /// the copy cannot see the copied rows.
    FillCollection(CollectionId),
    /// Records that a cold table has the rows that it has had since this timestamp. It overrides [`Change::FillCollection`].
    KeepRows(CollectionId, nodedb_types::CommitTs),
    /// Records that the cores have received a new definition of a collection. It holds the old definition, which a rollback
    /// restores.
    Redefine(Arc<Collection>),
    /// Creates a hidden collection, which has no name. Such a collection holds the entries of a unique index, a table's
    /// history, or copied rows.
    MakeHidden(CollectionId),
    DropHidden(CollectionId),
    /// Creates an index on the history of a system-versioned table. The index has no catalog row, and [`Change::DropIndex`]
    /// drops it.
    MakeHiddenIndex(IndexId),
    /// Records that the table of a change stream was truncated or rewritten, or that its columns or partitions changed.
    Stream(PendingEvent),
    /// Adds a feed, or points an existing feed at another table. A feed is the internal change stream through which an
    /// event consumer reads a table. `undo` is what the cores must run if the transaction rolls back.
    PutFeed {
        feed: Arc<Stream>,
        undo: Option<SchemaStep>,
    },
    DropFeed(Arc<Stream>),
    /// Records that a partition emits events for the streams of a table above it. It holds the step that undoes this.
    StartEvents(SchemaStep),
    /// Records that a detached partition need not emit events for the streams of its former parent.
    StopEvents(CollectionId),
    /// Records that a table was written before this statement, which changes how replication slots send it.
    Written(Written),
    /// Replaces the text of a change stream's filter.
    ChangeStream(Arc<Stream>),
    MakeIndex(Arc<Index>),
    /// Replaces the definition of an index, for example to rename it.
    ChangeIndex(Arc<Index>),
    DropIndex(IndexId),
    MakeSequence(NodeSequence),
    AlterSequence {
        old: NodeSequence,
        new: NodeSequence,
    },
    DropSequence(NodeSequence),
    /// Creates or replaces a catalog object, such as a view, a type or a function.
    PutObject(Object),
    DropObject(Object),
    MakeNamespace(Arc<Namespace>),
    DropNamespace(Arc<str>),
    /// Creates a role, or replaces its definition.
    MakeRole(Arc<Role>),
    DropRole(Arc<str>),
    /// Creates a database, or replaces its definition.
    PutDatabase(Arc<Database>),
    DropDatabase(DatabaseId),
    /// Creates or replaces an entry of the directory of groups.
    PutEntry(Arc<Entry>),
    DropEntry(Key),
}

/// A resource that must be cleaned up after schema changes are committed or rolled back.
pub enum Leftover {
    OfCores(SchemaStep),
    Values(Arc<Values>),
    /// Turns off the change events of this table and its partitions, unless a change stream still reads them.
    Events(CollectionId),
}

impl Change {
    /// Returns the catalog `to` with this change.
    pub fn apply(&self, to: Snapshot) -> Snapshot {
        match self {
            Change::MakeCollection(collection) | Change::ChangeCollection(collection) => {
                to.with_collection(collection.clone())
            }
            Change::Redefine(_)
            | Change::MakeHidden(_)
            | Change::MakeHiddenIndex(_)
            | Change::StartEvents(_)
            | Change::StopEvents(_)
            | Change::Written(_)
            | Change::FillCollection(_) => to,
            Change::KeepRows(id, since) => to.with_filled(&[*id], *since),
            Change::DropHidden(id) => to.without_filled(*id),
            // A change of a partition does not lock the stream's table, so others may have changed the stream.
            Change::Stream(event) => match to.stream(&event.stream.name) {
                Some(now) if now.collection != event.stream.collection => {
                    to.with_stream(event.stream.clone())
                }
                _ => to,
            },
            Change::PutFeed { feed, .. } => to.with_stream(feed.clone()),
            Change::DropFeed(feed) => to.without_stream(&feed.name),
            Change::ChangeStream(stream) => to.with_stream(stream.clone()),
            Change::DropCollection(id) => to.without_collection(*id),
            Change::MakeIndex(index) | Change::ChangeIndex(index) => to.with_index(index.clone()),
            Change::DropIndex(id) => to.without_index(*id),
            Change::MakeSequence(new) | Change::AlterSequence { new, .. } => {
                to.with_sequence(new.clone())
            }
            Change::DropSequence(old) => to.without_sequence(old.definition.id),
            Change::PutObject(object) => to.with_object(object.clone()),
            Change::DropObject(object) => to.without_object(object),
            Change::MakeNamespace(made) => to.with_namespace(made.clone()),
            Change::DropNamespace(name) => to.without_namespace(name),
            Change::MakeRole(role) => to.with_role(role.clone()),
            Change::DropRole(name) => to.without_role(name),
            Change::PutDatabase(database) => to.with_database(database.clone()),
            Change::DropDatabase(id) => to.without_database(*id),
            Change::PutEntry(entry) => to.with_entry(Entry::clone(entry)),
            Change::DropEntry(key) => to.without_entry(*key),
        }
    }

    /// What is not needed after a commit, or after a rollback.
    fn leftover(&self, is_committed: bool) -> Option<Leftover> {
        let values = |of: &NodeSequence| Some(Leftover::Values(of.values.clone()));
        let step = match (self, is_committed) {
            (Change::MakeCollection(made), false) => SchemaStep::DropCollection(made.id),
            (Change::DropCollection(id) | Change::DropHidden(id), true)
            | (Change::MakeHidden(id), false) => SchemaStep::DropCollection(*id),
            (Change::Redefine(old), false) => SchemaStep::CreateCollection(old.clone()),
            (Change::PutFeed { undo, .. }, false) => undo.clone()?,
            (Change::DropFeed(feed), true) => return Some(Leftover::Events(feed.collection)),
            (Change::StartEvents(undo), false) => undo.clone(),
            (Change::StopEvents(table), true) => return Some(Leftover::Events(*table)),
            (Change::MakeIndex(made), false) => SchemaStep::DropIndex(made.id),
            (Change::DropIndex(id), true) | (Change::MakeHiddenIndex(id), false) => {
                SchemaStep::DropIndex(*id)
            }
            (Change::MakeSequence(made), false) => return values(made),
            (Change::DropSequence(old), true) => return values(old),
            (Change::AlterSequence { old, new }, _) if !Arc::ptr_eq(&old.values, &new.values) => {
                return values(if is_committed { old } else { new });
            }
            _ => return None,
        };
        Some(Leftover::OfCores(step))
    }
}

/// A lock that a transaction needs for its schema changes, but takes only when it commits. Until then others can change what
/// the lock protects, and the transaction fails if they do.
#[derive(Clone)]
pub struct BorrowedLock {
    pub id: CollectionId,
    pub is_exclusive: bool,
    /// Whether a published catalog still has what the transaction relies on.
    pub is_intact: Rc<dyn Fn(&Snapshot) -> bool>,
}

/// A [`BorrowedLock`] of a transaction.
struct Borrowed {
    /// The first statement that has borrowed it.
    command: CommandNumber,
    lock: BorrowedLock,
    /// Its test has failed once. That is final, because statements may have run without the transaction's schema changes.
    is_void: Cell<bool>,
}

impl Borrowed {
    fn is_intact(&self, published: &Snapshot) -> bool {
        if !(self.lock.is_intact)(published) {
            self.is_void.set(true);
        }
        !self.is_void.get()
    }
}

/// The uncommitted schema changes of one transaction. Each change is stored with the number of the statement that made it.
#[derive(Default)]
pub struct Pending {
    changes: RefCell<Vec<(CommandNumber, Change)>>,
    /// A published version, a number of these changes, and the catalog that they make of it.
    seen: RefCell<Option<(u64, usize, Arc<Snapshot>)>>,
    /// The memory of the first changes, one charge for each.
    charges: RefCell<Vec<Charge>>,
    account: OnceCell<Arc<MemoryAccount>>,
    /// By the id of the lock, and by whether it is exclusive.
    borrowed: RefCell<BTreeMap<(CollectionId, bool), Borrowed>>,
}

impl Pending {
    pub fn is_empty(&self) -> bool {
        self.changes.borrow().is_empty()
    }

    pub fn note(&self, command: CommandNumber, change: Change) {
        self.changes.borrow_mut().push((command, change));
    }

    /// Notes a lock that the commit must take. Its test must pass for the catalog `published`.
    pub fn borrow(&self, command: CommandNumber, lock: BorrowedLock, published: &Snapshot) {
        let (mut all, key) = (self.borrowed.borrow_mut(), (lock.id, lock.is_exclusive));
        match all.get_mut(&key) {
            // The newer test covers more, such as an index that was created in between.
            Some(known) if known.is_intact(published) => known.lock = lock,
            Some(_) => {}
            None => {
                let new = Borrowed {
                    command,
                    lock,
                    is_void: Cell::new(false),
                };
                all.insert(key, new);
            }
        }
    }

    pub fn has_borrowed(&self) -> bool {
        !self.borrowed.borrow().is_empty()
    }

    pub fn borrowed(&self) -> Vec<BorrowedLock> {
        let all = self.borrowed.borrow();
        all.values().map(|own| own.lock.clone()).collect()
    }

    /// Fails with 40001 if another transaction has changed something that a borrowed lock stands for.
    pub fn check_borrowed(&self, published: &Published) -> Result<()> {
        if !self.has_borrowed() {
            return Ok(());
        }
        let published = published.load();
        let is_known =
            matches!(&*self.seen.borrow(), Some((version, ..)) if *version == published.version());
        if is_known || self.is_intact(&published) {
            return Ok(());
        }
        let message = "could not serialize access due to a concurrent schema change";
        Err(Failure::new(SqlState::SerializationFailure, message)
            .with_detail("An object that the transaction's schema changes rely on was changed by a role with more rights to it."))
    }

    fn is_intact(&self, published: &Snapshot) -> bool {
        let all = self.borrowed.borrow();
        all.values().all(|own| own.is_intact(published))
    }

    /// Charges a memory account for the pending schema changes that have not been charged yet. `bytes` gives the size of a
    /// change. The charge lasts until the change is committed or undone. Fails with 53200 if the memory limit is exceeded.
    pub fn charge(
        &self,
        account: impl FnOnce() -> Arc<MemoryAccount>,
        bytes: impl Fn(&Change) -> Result<usize>,
    ) -> Result<()> {
        let (account, mut charges) = (self.account.get_or_init(account), self.charges.borrow_mut());
        for (_, change) in self.changes.borrow().iter().skip(charges.len()) {
            let mut charge = Charge::new(account.clone());
            charge.add(bytes(change)?)?;
            charges.push(charge);
        }
        Ok(())
    }

    /// Returns the schema changes that statement number `from` and later statements have made.
    pub fn since(&self, from: CommandNumber) -> Vec<Change> {
        let changes = self.changes.borrow();
        let own = changes.iter().filter(|(command, _)| *command >= from);
        own.map(|(_, change)| change.clone()).collect()
    }

    /// Returns the newest committed catalog with this transaction's uncommitted schema changes applied. They are left out once
    /// [`Pending::check_borrowed`] fails, because they could restore a revoked privilege or call another role's code (S3).
    pub fn catalog(&self, published: &Published, clock: &Clock) -> Arc<Snapshot> {
        let published = published.load();
        if self.is_empty() {
            return published;
        }
        let (version, count) = (published.version(), self.changes.borrow().len());
        let mut seen = self.seen.borrow_mut();
        let (applied, before) = match seen.take() {
            Some((of, applied, catalog)) if of == version => (applied, catalog),
            _ if !self.is_intact(&published) => return published,
            _ => (0, published),
        };
        let catalog = if applied == count {
            before
        } else {
            // No other catalog has this version, so nothing that was prepared for another fits by chance.
            Arc::new(
                self.applied(Arc::unwrap_or_clone(before), applied)
                    .with_version(clock.next().0),
            )
        };
        *seen = Some((version, count, catalog.clone()));
        catalog
    }

    /// A catalog with the changes from this position on.
    fn applied(&self, to: Snapshot, from: usize) -> Snapshot {
        let changes = self.changes.borrow();
        changes[from..]
            .iter()
            .fold(to, |catalog, (_, change)| change.apply(catalog))
    }

    /// Returns the tables of `before` in which this transaction has made a column `NOT NULL`.
    fn with_new_not_null(&self, before: &Snapshot) -> Vec<CollectionId> {
        let changes = self.changes.borrow();
        let tables = changes.iter().filter_map(|(_, change)| match change {
            Change::ChangeCollection(table) => before.allows_more_nulls(table).then_some(table.id),
            _ => None,
        });
        tables.collect()
    }

    fn filled(&self) -> Vec<CollectionId> {
        let changes = self.changes.borrow();
        let filled = changes.iter().filter_map(|(_, change)| match change {
            Change::FillCollection(id) => Some(*id),
            Change::MakeIndex(index) => index.unique.map(|unique| unique.entries),
            _ => None,
        });
        let dropped = changes.iter().filter_map(|(_, change)| match change {
            Change::DropHidden(id) | Change::KeepRows(id, _) => Some(*id),
            _ => None,
        });
        let dropped = std::collections::BTreeSet::from_iter(dropped);
        filled.filter(|id| !dropped.contains(id)).collect()
    }

    /// Returns this transaction's schema changes, such as a `TRUNCATE`, that change streams must report once it commits. If
    /// a stream has several, only the last one is returned.
    pub fn stream_events(&self) -> Vec<PendingEvent> {
        let mut events: Vec<PendingEvent> = Vec::new();
        for (_, change) in self.changes.borrow().iter() {
            if let Change::Stream(event) = change {
                events.retain(|earlier| earlier.stream.id != event.stream.id);
                events.push(event.clone());
            }
        }
        events
    }

    pub(crate) fn written(&self) -> Vec<Written> {
        let changes = self.changes.borrow();
        let all = changes.iter().filter_map(|(_, change)| match change {
            Change::Written(own) => Some(own.clone()),
            _ => None,
        });
        all.collect()
    }

    /// Whether this transaction's uncommitted DDL could restrict access to rows, by altering privileges, row policies,
    /// views or routines. New and temporary objects are ignored, because no other session's query plan can use them.
    pub fn may_restrict(&self, published: &Published) -> bool {
        let changes = self.changes.borrow();
        let old = std::cell::LazyCell::new(|| published.load());
        changes.iter().any(|(_, change)| match change {
            Change::ChangeCollection(new) => old.collection_by_id(new.id).is_some_and(|old| {
                let is_same = old.access == new.access
                    && old.policies == new.policies
                    && old.properties == new.properties;
                !is_same && !new.name.is_temporary()
            }),
            Change::PutObject(object) | Change::DropObject(object) => {
                let header = object.header();
                old.object(header.kind, header.name).is_some() && !header.name.is_temporary()
            }
            Change::MakeRole(role) => old.role_by_id(role.id).is_some(),
            Change::MakeNamespace(schema) => old.has_namespace(&schema.name),
            Change::DropRole(_) => true,
            _ => false,
        })
    }

    /// Whether this transaction has created, altered or dropped a role.
    pub fn changes_roles(&self) -> bool {
        let is_role = |change: &Change| matches!(change, Change::MakeRole(_) | Change::DropRole(_));
        self.changes
            .borrow()
            .iter()
            .any(|(_, change)| is_role(change))
    }

    /// Makes the schema changes of a committed transaction visible in `published`, the catalog of its database. Returns the
    /// resources that the caller must still release, such as the storage of dropped tables.
    pub fn commit(
        &self,
        (all, published): (&Catalogs, &Arc<Published>),
        clock: &Clock,
        commit_ts: CommitTs,
    ) -> Vec<Leftover> {
        if self.is_empty() {
            return Vec::new();
        }
        let at = clock.now();
        let filled = self.filled();
        let next = |now: Snapshot| {
            let stricter = self.with_new_not_null(&now);
            let next = self
                .applied(now, 0)
                .with_filled(&filled, at)
                .with_filled(&stricter, at);
            let next = super::consumer::with_committed(next, commit_ts);
            stream_history::with_committed(next, self.stream_events(), commit_ts)
        };
        all.change(published, next);
        self.seen.take();
        self.charges.take();
        self.borrowed.take();
        let changes = self.changes.take();
        let steps = changes
            .iter()
            .filter_map(|(_, change)| change.leftover(true));
        steps.collect()
    }

    /// Rolls back the schema changes that the transaction made in statement number `from` and later statements. Returns the
    /// resources that the caller must still release, such as the storage of a table whose creation was undone.
    pub fn undo(&self, from: CommandNumber) -> Vec<Leftover> {
        self.borrowed
            .borrow_mut()
            .retain(|_, own| own.command < from);
        let mut changes = self.changes.borrow_mut();
        let kept = changes.partition_point(|(command, _)| *command < from);
        let undone = changes.split_off(kept);
        self.charges.borrow_mut().truncate(kept);
        if !undone.is_empty() {
            self.seen.take();
        }
        // The newest first: an index goes before its collection.
        let newest_first = undone.iter().rev();
        let steps = newest_first.filter_map(|(_, change)| change.leftover(false));
        steps.collect()
    }
}
