//! Rewrites a table for an index that needs new hidden columns, while other transactions write the table.
//!
//! 1. Only the table's definition is locked. The rows of one snapshot are copied into a hidden collection, with the values of
//!    the new columns. They keep their keys, also hidden ones.
//! 2. All indexes are built on the copy. No catalog has them yet.
//! 3. The copy catches up in rounds, the last of them under the exclusive lock ([`online::finish`]). A round deletes the rows
//!    that have changed, and copies their new versions. The unique entries then follow the changes of the copy. After each
//!    round the copy equals one snapshot of the table, so a duplicate in it is a real one.
//! 4. The copy replaces the table in the catalog, as after any rewrite.
//!
//! Writers never see the copy. So a cancel or a crash only leaves collections that no catalog row names.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, new_null_array};
use futures::future::LocalBoxFuture;
use nodedb_bridge::clock::SnapshotGuard;
use nodedb_bridge::plan::OutputColumn;
use nodedb_bridge::port::TableEvent;
use nodedb_planner::plan::{Folded, Sink};
use nodedb_sql::build::Sql;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::execute::analyze;
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::node::job::Job;
use nodedb_transaction::transaction::StatementContext;
use nodedb_transaction::write::Entries;
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::{Collection, Failure, Index, Result, index_limit};

use super::{Rows, Values};
use crate::change::{self, DdlContext, Target};
use crate::index::entries::{autocommit, for_each_batch_in, not_unique};
use crate::index::online::{self, Interval};
use crate::index::{collated, placeholder};
use crate::stop::Stop;
use crate::stream_history;

/// Whether the copy of a table can catch up with its writers. They also write the history of a system-versioned table. And a
/// deletion leaves an expired row in place, so its key could not be inserted again.
pub(crate) fn is_possible(table: &Collection) -> bool {
    table.properties.versioning.is_none() && table.expiry().is_none()
}

/// Rewrites the table `old` with the definition `new`, which differs only in hidden columns, and gives it the new `index`.
/// Expressions run with the privileges of the table's owner (S3).
///
/// The caller has locked the table's definition and reserved the name of the index. The call ends with the exclusive lock of
/// the table. Fails with 72000 if the cores have freed row versions that the copy needs.
pub(crate) fn with_index<'a>(
    ddl: &'a DdlContext,
    old: &'a Collection,
    mut new: Collection,
    index: Index,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let ddl = &super::owner_of(ddl, old);
        let values = super::same(old, old.kept());
        super::prepare(ddl, old, &mut new, Rows::Copied(&values))?;
        let replaced = collated::for_rewrite(&ddl.catalog(), old, &mut new)?;
        index_limit::check_room(&index, replaced.iter().map(|own| &**own), 1)?;
        let mut wanted = replaced.clone();
        wanted.push(Arc::new(index));
        let new = super::create_hidden(ddl, new, stop).await?;
        let copier = Box::pin(Copier::plan(ddl, old, &new, &values));
        let copier = stop.unless(copier).await??;
        let (indexes, loaded) = Box::pin(load(ddl, &copier, &wanted, stop)).await?;
        let catch_up = async |interval: Interval| copier.catch_up(ddl, &indexes, interval).await;
        let finished = Box::pin(online::finish(ddl, old.id, loaded, catch_up));
        stop.unless(finished).await??;

        // Writers of these tables can only lock rows of the old collection, so the copy stays complete.
        super::lock_referring(ddl, old.id, stop).await?;
        let catalog = ddl.catalog();
        // This turns the events of the new collection on, so it comes after the last copied row.
        stream_history::record(ddl, old.id, new.id, TableEvent::Reset).await?;
        super::put_in_place(ddl, old, &new, &replaced).await?;
        for index in &indexes {
            ddl.note(Change::MakeIndex(Arc::new(index.clone())));
            change::store_index(ddl, index).await?;
        }
        super::move_dependents(ddl, &catalog, old, &new, stop).await
    })
}

/// Copies the rows of one snapshot, and builds the `wanted` indexes on the copy. Returns the indexes and the snapshot.
async fn load(
    ddl: &DdlContext,
    copier: &Copier<'_>,
    wanted: &[Arc<Index>],
    stop: &mut Stop,
) -> Result<(Vec<Index>, SnapshotGuard)> {
    let job = super::start_job(ddl, copier.old);
    let copy = Box::pin(copier.copy_all(ddl, &job));
    let copy = async { stop.unless(copy).await.flatten() };
    let copied = placeholder::during(ddl, wanted.iter().collect(), copier.new, copy).await;
    job.finish(copied.as_ref().map(|_| ()));
    let loaded = copied?;
    let mut indexes = Vec::new();
    for index in wanted {
        let index = super::index_for(copier.new, index);
        let built = change::build_and_fill(ddl, copier.new, index, Target::Hidden, stop);
        indexes.push(Box::pin(built).await?);
    }
    Ok((indexes, loaded))
}

/// Copies batches of rows from a table into its new collection, by the same rules as any rewrite (C1).
struct Copier<'a> {
    old: &'a Collection,
    new: &'a Collection,
    /// The positions of the columns whose values are copied. The others are generated, or else NULL.
    columns: Vec<usize>,
    sink: Arc<Sink>,
    /// The context in which the sink calls routines.
    rules: StatementContext,
}

impl<'a> Copier<'a> {
    /// Plans the statement of an ordinary rewrite, and keeps its sink. Its query could neither return the keys nor find the
    /// rows that have changed. Each of the `values` must be the old value of its column.
    async fn plan(
        ddl: &DdlContext,
        old: &'a Collection,
        new: &'a Collection,
        values: &Values,
    ) -> Result<Copier<'a>> {
        let (catalog, insert, values) =
            super::insert_from(ddl, (old, &Sql::default()), new, values)?;
        let run_as = RunAs::role_of(&ddl.context);
        let (context, _, sink) = super::plan_copy(ddl, &run_as, catalog, &insert, new).await?;
        Ok(Copier {
            old,
            new,
            columns: values.iter().map(|(at, _)| *at).collect(),
            sink,
            rules: context.testing(new),
        })
    }

    /// What [`Copier::insert`] needs of each old row.
    fn output(&self) -> Vec<OutputColumn> {
        let columns = self.columns.iter().copied().map(OutputColumn::Column);
        columns.chain([OutputColumn::Key]).collect()
    }

    /// Commits the new rows for a batch of old ones.
    async fn insert(&self, batch: RecordBatch) -> Result<()> {
        let mut copied: Vec<Option<ArrayRef>> = vec![None; self.new.columns.len()];
        for (at, array) in self.columns.iter().zip(batch.columns()) {
            copied[*at] = Some(array.clone());
        }
        let mut input = Vec::with_capacity(copied.len());
        for (array, column) in copied.into_iter().zip(&self.new.columns) {
            let nulls = || new_null_array(&arrow_type(&column.data_type), batch.num_rows());
            input.push(("", array.unwrap_or_else(nulls), true));
        }
        let input = RecordBatch::try_from_iter_with_nullable(input)
            .map_err(|error| Failure::internal(error.to_string()))?;
        let Folded::Writes(mut writes) = self.rules.fold(&self.sink, input).await? else {
            return Err(Failure::internal("a copy that changes rows"));
        };
        assert_eq!(writes.len(), batch.num_rows(), "each row has a write");
        if !self.new.has_key() {
            let keys = batch.column(self.columns.len()).as_binary::<i32>();
            for (at, write) in writes.iter_mut().enumerate() {
                write.key = keys.value(at).into();
                write.shard = self.rules.shard_of(self.new, &write.key);
            }
        }
        autocommit(&self.rules, self.new.id, writes).await
    }

    /// Copies all rows of a new snapshot, and returns that snapshot.
    async fn copy_all(&self, ddl: &DdlContext, job: &Job) -> Result<SnapshotGuard> {
        let (total, mut done) = (analyze::count(ddl.worker(), self.old.id).await?, 0_u64);
        let (statement, guard) = ddl.reader().snapshot();
        let insert = async |batch: RecordBatch| -> Result<()> {
            done += batch.num_rows() as u64;
            self.insert(batch).await?;
            job.report(0, done, done.max(total));
            Ok(())
        };
        for_each_batch_in(ddl, &statement, self.old.id, self.output(), insert).await?;
        Ok(guard)
    }

    /// Applies the commits of an interval to the copy and to the entries of its unique `indexes`. Returns the number of row
    /// versions that it has read of the table.
    async fn catch_up(
        &self,
        ddl: &DdlContext,
        indexes: &[Index],
        interval: Interval,
    ) -> Result<usize> {
        let (context, table) = (&ddl.context, self.old.id);
        let remove = async |batch: RecordBatch| {
            let keys = batch.column(0).as_binary::<i32>().iter().flatten();
            let keys: Vec<Box<[u8]>> = keys.map(Box::from).collect();
            online::delete(context, self.new, keys).await
        };
        let insert = async |batch: RecordBatch| self.insert(batch).await;
        let old = interval.for_each_batch(context, table, true, vec![OutputColumn::Key], remove);
        let mut rows = old.await?;
        let new = interval.for_each_batch(context, table, false, self.output(), insert);
        rows += new.await?;
        if rows == 0 {
            return Ok(0);
        }
        // The earlier rounds have ended before this interval's last snapshot was taken, and this one began after it.
        let (until, _guard) = ddl.reader().snapshot();
        let since = interval.until.snapshot;
        let round = Interval { since, until };
        for index in indexes {
            if let Some(entries) = Entries::of(self.new, index) {
                let updated = round.update_entries(context, self.new.id, &entries).await;
                updated.map_err(|own| not_unique(&index.name, entries.failure(self.new, own)))?;
            }
        }
        Ok(rows)
    }
}
