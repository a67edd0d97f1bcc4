//! Finds a file set for each leaf of the published tables: a cold leaf's own, a copy that is still right, or a new copy.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use nodedb_sql::statement::transaction::Isolation;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::consumer::shown;
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::system::ICEBERG;
use nodedb_transaction::execute::compute::offload;
use nodedb_transaction::node::job::Job;
use nodedb_transaction::persist::changed::newest_commits;
use nodedb_transaction::transaction::{CommitCounter, StatementContext, Transaction};
use nodedb_types::file_set::{Field, FileSet, Tablespace};
use nodedb_types::row::RowView;
use nodedb_types::{Collection, CollectionId, CommitTs, Failure, Result, SqlState};

use super::decimal::published;
use super::state::{self, Copied};
use crate::change::DdlContext;
use crate::lake::export::{self, Moment};
use crate::lake::ledger::{self, Purpose};
use crate::stop::Stop;

/// The file sets of leaves, by their ids.
/// A leaf whose own rows or files prevent a copy has the failure instead.
pub(super) type Sets = BTreeMap<CollectionId, Result<FileSet>>;

/// What one attempt of a refresh needs in order to copy leaves.
pub(super) struct Copier<'r> {
    ddl: &'r DdlContext,
    moment: &'r Moment,
    tablespace: &'r Tablespace,
    /// The copies of earlier refreshes and attempts.
    earlier: BTreeMap<CollectionId, Copied>,
    /// A hash of the definitions of all user-defined types. Renaming an enum's label changes files without a commit.
    user_types: u64,
}

impl<'r> Copier<'r> {
    pub async fn new(
        ddl: &'r DdlContext,
        moment: &'r Moment,
        tablespace: &'r Tablespace,
    ) -> Result<Copier<'r>> {
        let mut hasher = DefaultHasher::new();
        for own in moment.catalog.all_types() {
            let row = Object::Type(own.clone()).row(ddl.database())?;
            format!("{row:?}").hash(&mut hasher);
        }
        Ok(Copier {
            ddl,
            moment,
            tablespace,
            earlier: state::copies(ddl.worker()).await?,
            user_types: hasher.finish(),
        })
    }

    /// Returns a file set for each leaf, with its rows at the moment. The transaction holds them all (H6). Fails with 40001
    /// if a leaf has been dropped, moved or altered since.
    pub async fn sets_of(
        &self,
        leaves: &[&Arc<Collection>],
        job: &Job,
        stop: &mut Stop,
    ) -> Result<Sets> {
        let local = leaves.iter().filter(|leaf| !leaf.is_cold());
        let ids = Vec::from_iter(local.map(|leaf| leaf.id));
        let newest = newest_commits(self.ddl.worker(), &ids, self.moment.snapshot.snapshot());
        let newest = BTreeMap::from_iter(ids.iter().zip(stop.unless(newest).await??));
        let (mut sets, mut changed) = (Sets::new(), Vec::new());
        for leaf in leaves {
            stop.step().await?;
            // The rows of a cold leaf never change.
            let newest = newest.get(&leaf.id).copied().unwrap_or_default();
            let Some(set) = self.existing(leaf, newest).await? else {
                changed.push((newest, *leaf));
                continue;
            };
            match self.with_all_files(leaf, set).await {
                Err(failure) if !is_of_table(&failure) => return Err(failure),
                checked => drop(sets.insert(leaf.id, checked)),
            }
        }
        // The cores keep old row versions only for a while, so the leaves that are being written go first.
        changed.sort_by_key(|(newest, _)| Reverse(*newest));
        for (done, (_, leaf)) in changed.iter().enumerate() {
            job.report(0, done as u64, changed.len() as u64);
            match self.copy(leaf, stop).await {
                Err(failure) if !is_of_table(&failure) => return Err(failure),
                copied => drop(sets.insert(leaf.id, copied)),
            }
        }
        job.report(0, changed.len() as u64, changed.len() as u64);
        Ok(sets)
    }

    /// Returns and holds a set that has the leaf's rows, if there is one. `newest` is the leaf's newest commit.
    async fn existing(&self, leaf: &Collection, newest: CommitTs) -> Result<Option<FileSet>> {
        // Rows expire without a commit.
        if leaf.expiry().is_some() {
            return Ok(None);
        }
        let catalog = &self.moment.catalog;
        if let Some(cold) = &leaf.properties.cold
            && cold.set.key.is_none()
            && has_columns(catalog, leaf, &cold.set, &cold.positions)?
            && export::columns(leaf).all(|at| is_stored_as_published(leaf, at))
        {
            self.hold(&cold.set).await?;
            return Ok(Some(cold.set.clone()));
        }
        let Some(copy) = self.earlier.get(&leaf.id) else {
            return Ok(None);
        };
        let setup = self.ddl.worker().node.ledger.setup()?;
        // The database from which this one was restored may delete its own copies at any time.
        let own = format!("{}/{:016x}/", self.tablespace.location, setup.writer);
        let mut types = copy.positions.iter().zip(&copy.types);
        let is_right = copy.set.location.starts_with(&own)
            && (newest <= copy.snapshot || setup.reuses_stale_copies)
            && types.all(|(at, of)| leaf.columns[*at].is_hidden || self.type_at(leaf, *at) == *of)
            && has_columns(catalog, leaf, &copy.set, &copy.positions)?;
        let is_held = is_right && ledger::hold(self.ddl, &copy.set.location).await?;
        Ok(is_held.then(|| copy.set.clone()))
    }

    /// Fails with XX001 if a file of a cold leaf is missing.
    async fn with_all_files(&self, leaf: &Collection, set: FileSet) -> Result<FileSet> {
        if !leaf.is_cold() {
            return Ok(set);
        }
        let (worker, deadline) = (self.ddl.worker(), &self.ddl.context.deadline);
        let files = worker.node.file_sets()?;
        let check = move || files.check(&set, false).map(|_| set);
        let checked = offload(worker, deadline, check).await;
        checked.map_err(|failure| naming(leaf, failure))
    }

    async fn hold(&self, set: &FileSet) -> Result<()> {
        let is_held = ledger::hold(self.ddl, &set.location).await?;
        is_held.then_some(()).ok_or_else(disturbed)
    }

    /// A hash of the type of the leaf's column at position `at`.
    fn type_at(&self, leaf: &Collection, at: usize) -> u64 {
        let (of, mut hasher) = (published(leaf.columns[at].data_type), DefaultHasher::new());
        let user_type = of.user_oid();
        (of.spelling(), user_type.map(|_| self.user_types)).hash(&mut hasher);
        hasher.finish()
    }

    /// Copies a leaf in a transaction of its own, so that the copy stays if the refresh fails.
    async fn copy(&self, leaf: &Arc<Collection>, stop: &mut Stop) -> Result<FileSet> {
        // The client must not be told that its statement has committed.
        let context = &StatementContext {
            commits: CommitCounter::default(),
            ..self.ddl.context.clone()
        };
        let transaction = Transaction::new(&context.worker, Isolation::ReadCommitted);
        let own = DdlContext {
            command: transaction.command(context.lock_timeouts),
            ..self.ddl.clone()
        };
        match Box::pin(self.write(&own, leaf, stop)).await {
            Ok(set) => transaction.commit(context).await.map(|()| set),
            Err(failure) => {
                transaction.roll_back().await;
                Err(naming(leaf, failure))
            }
        }
    }

    /// Writes the files of a copy, and its row in the transaction of `own`.
    async fn write(
        &self,
        own: &DdlContext,
        leaf: &Arc<Collection>,
        stop: &mut Stop,
    ) -> Result<FileSet> {
        let location = ledger::begin(own, self.tablespace, Purpose::Copy, leaf).await?;
        let set = export::write_at(own, Some(self.moment), leaf, &location, stop).await?;
        ledger::commit_set(own, &set).await?;
        self.hold(&set).await?;
        let fields = export::fields_of(&self.moment.catalog, leaf);
        let positions = Vec::from_iter(fields.iter().map(|(at, _)| *at));
        let copy = Copied {
            collection: leaf.id,
            snapshot: self.moment.snapshot.snapshot(),
            types: positions.iter().map(|at| self.type_at(leaf, *at)).collect(),
            set,
            positions,
        };
        if let Some(old) = self.earlier.get(&leaf.id) {
            own.write(ICEBERG, vec![old.deletion(own.worker())?])
                .await?;
        }
        own.write(ICEBERG, vec![copy.insertion(own.worker())?])
            .await?;
        Ok(copy.set)
    }
}

/// The failure of an attempt that a schema change has disturbed.
pub(super) fn disturbed() -> Failure {
    let message = "could not serialize access due to a concurrent schema change";
    Failure::new(SqlState::SerializationFailure, message)
}

fn is_stored_as_published(leaf: &Collection, at: usize) -> bool {
    let of = leaf.columns[at].data_type;
    published(of) == of
}

/// Whether the contents of one table have caused a failure, so that the others can be copied.
fn is_of_table(failure: &Failure) -> bool {
    let codes = [SqlState::DataCorrupted, SqlState::ProgramLimitExceeded];
    failure.is_data_exception() || codes.contains(&failure.code())
}

/// Adds the leaf to the failure of its copy.
fn naming(leaf: &Collection, failure: Failure) -> Failure {
    let failure = failure.with_context(format!("copying table {} for Iceberg", shown(&leaf.name)));
    if !failure.is_data_exception() {
        return failure;
    }
    failure.with_hint(
        "Change the value and forbid it with a CHECK constraint, or stop publishing the table with RESET (iceberg).",
    )
}

/// Whether a reader that finds columns by their field ids gets the leaf's values from `set`. It reads NULL for an id that
/// the files lack, because format version 2 has no defaults. `positions` are those of the set's fields in the leaf.
fn has_columns(
    catalog: &Snapshot,
    leaf: &Collection,
    set: &FileSet,
    positions: &[usize],
) -> Result<bool> {
    let stored = set.fields.iter().zip(positions);
    let by_id = BTreeMap::from_iter(stored.map(|(id, at)| (*id, *at)));
    let added = leaf.added.as_deref().map(RowView::new).transpose()?;
    let has_default = |at: usize| match &added {
        Some(added) if at < added.columns() => added.column_bytes(at).map(|own| own.is_some()),
        _ => Ok(false),
    };
    for (at, Field { id, .. }) in export::fields_of(catalog, leaf) {
        let is_right = match by_id.get(&id) {
            Some(stored) => *stored == at,
            None => !positions.contains(&at) && !has_default(at)?,
        };
        if !is_right {
            return Ok(false);
        }
    }
    Ok(true)
}
