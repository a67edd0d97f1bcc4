//! `REFRESH ICEBERG`: publishes all tables of a database that have the option `iceberg`, as of one moment (H3).
//!
//! 1. It takes the database's refresh lock. It locks no table, so writers and schema changes go on.
//! 2. It takes an MVCC snapshot, and the catalog of that moment.
//! 3. It finds or writes a file set for each leaf ([`super::copies`]). If a leaf is dropped, moved or altered before it has
//!    been read, it goes back to step 2. The copies that it has finished stay.
//! 4. It writes each table's metadata. Its commit publishes them together.
//!
//! A table that cannot be copied keeps its earlier snapshot, and holds up no other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nodedb_expr::catalog::file_sets::IcebergSnapshot;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::consumer::shown;
use nodedb_transaction::catalog::stream_history::ANY_STREAM;
use nodedb_transaction::catalog::system::ICEBERG;
use nodedb_transaction::execute::compute::offload;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::job::Job;
use nodedb_transaction::random::random;
use nodedb_types::file_set::{Field, FileSet, Tablespace};
use nodedb_types::limits::STATEMENT_RETRIES_MAX;
use nodedb_types::{Collection, DataType, Failure, RelationName, Result, SqlState};

use super::copies::{Copier, Sets, disturbed};
use super::option;
use super::state::{self, Current, Retained};
use crate::change::DdlContext;
use crate::lake::export::{self, Moment};
use crate::lake::ledger::{self, Purpose};
use crate::locks;
use crate::object::tablespace;
use crate::stop::Stop;

/// The pause after the first attempt that a schema change has disturbed, in nanoseconds. It doubles with each attempt.
const PAUSE_NS: u64 = 2_000_000;
/// How often a refresh begins again because its snapshot has become too old. Each such attempt may upload much in vain.
const TOO_OLD_RETRIES_MAX: u32 = 2;

/// Runs `REFRESH ICEBERG` in a transaction of its own. The inner result is the number of the refresh, or the failure of a
/// table that it has left out. In both cases the caller commits.
pub async fn run(ddl: &DdlContext, stop: &mut Stop) -> Result<Result<u64>> {
    // Before the lock, so that a role without the rights cannot block others.
    let catalog = ddl.catalog();
    let name = option::writable(&catalog, &ddl.who())?.name.clone();
    check_tables(ddl, &catalog)?;
    let lock = locks::routine_name(&RelationName::new("iceberg refresh", ""));
    ddl.take(lock, stop).await?;
    let tablespace = tablespace::lock_to_write(ddl, &name, stop).await?;
    let (node, name) = (&ddl.worker().node, catalog.database().name.to_string());
    let owner = (ddl.context.info.role, ddl.database());
    let job = (node.jobs).start("refresh iceberg", name, node.clock.now(), owner, 1);
    let number = Box::pin(refresh(ddl, &tablespace, &job, stop)).await;
    job.finish(number.as_ref().and_then(Result::as_ref).map(|_| ()));
    number
}

/// A refresh reads every published table whole, and its errors can show values. So its role must be one that could publish
/// each of them now, even if another role has set the option (H7).
fn check_tables(ddl: &DdlContext, catalog: &Snapshot) -> Result<()> {
    let who = ddl.who();
    option::published(catalog).try_for_each(|table| option::may_publish(catalog, table, &who))
}

/// Fails with 55000 for a materialized view without data.
fn check_populated(table: &Collection) -> Result<()> {
    if table.materialized.iter().all(|view| view.is_populated) {
        return Ok(());
    }
    let message = format!(
        "materialized view \"{}\" has not been populated",
        table.name
    );
    Err(
        Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_hint("Use the REFRESH MATERIALIZED VIEW command, or RESET (iceberg)."),
    )
}

async fn refresh(
    ddl: &DdlContext,
    tablespace: &Tablespace,
    job: &Job,
    stop: &mut Stop,
) -> Result<Result<u64>> {
    let (worker, mut attempts, mut too_old) = (ddl.worker(), 0, 0);
    let gathered = loop {
        let failure = match Box::pin(gather(ddl, tablespace, job, stop)).await {
            Ok(gathered) => break gathered,
            Err(failure) => failure,
        };
        match failure.code() {
            _ if attempts == STATEMENT_RETRIES_MAX => return Err(failure),
            SqlState::SerializationFailure => {}
            SqlState::SnapshotTooOld if too_old < TOO_OLD_RETRIES_MAX => too_old += 1,
            _ => return Err(failure),
        }
        let until_ns = worker.runtime.now_ns() + (PAUSE_NS << attempts);
        stop.unless(worker.runtime.sleep_until(until_ns)).await?;
        attempts += 1;
    };
    let (number, counted) = state::next_number(worker).await?;
    let mut current = state::current(worker).await?;
    let (mut first_failure, mut left_out) = (None, Vec::new());
    for table in option::published(&gathered.catalog) {
        if let Err(failure) = gathered.sets_of(table) {
            first_failure.get_or_insert(failure);
            left_out.push(shown(&table.name));
            continue;
        }
        let previous = current.remove(&table.first_id());
        let published = gathered.publish(ddl, tablespace, table, number, previous);
        stop.unless(Box::pin(published)).await??;
    }
    ddl.write(ICEBERG, vec![counted]).await?;
    let Some(failure) = first_failure else {
        return Ok(Ok(number));
    };
    let (tag, left_out) = (state::tag(number), left_out.join(", "));
    let outcome = format!("Not refreshed: {left_out}. All other tables were published as {tag}.");
    let detail = Vec::from_iter(failure.detail().into_iter().chain([&*outcome])).join(" ");
    Ok(Err(failure.with_detail(detail)))
}

/// The published tables and the partitions below them.
fn definitions(catalog: &Snapshot) -> impl Iterator<Item = &Arc<Collection>> {
    let tables = option::published(catalog);
    tables.flat_map(|table| std::iter::once(table).chain(catalog.descendants(table)))
}

/// Takes an MVCC snapshot, and a catalog in which the published tables are as they were at that snapshot.
///
/// A catalog is published a moment after its commit. So the one from before the snapshot may be too old, and the one from
/// after the wait too new. If they agree, both are right. Fails with 40001 if they keep differing.
async fn take_moment(worker: &Worker, stop: &mut Stop) -> Result<Moment> {
    for _ in 0..=STATEMENT_RETRIES_MAX {
        let (catalog, snapshot) = (worker.catalog.load(), worker.slot.acquire());
        let commits = &worker.node.stream_commits;
        let published = commits.published(ANY_STREAM, snapshot.snapshot());
        stop.unless(published).await?;
        let after = worker.catalog.load();
        let [old, new] = [&catalog, &after].map(|own| {
            let tables = Vec::from_iter(definitions(own).map(Arc::as_ptr));
            (tables, Vec::from_iter(own.all_types().map(Arc::as_ptr)))
        });
        if old == new {
            return Ok(Moment { catalog, snapshot });
        }
    }
    Err(disturbed())
}

/// The rows of all published tables at one moment.
struct Gathered {
    catalog: Arc<Snapshot>,
    time_us: i64,
    sets: Sets,
}

/// Steps 2 and 3.
async fn gather(
    ddl: &DdlContext,
    tablespace: &Tablespace,
    job: &Job,
    stop: &mut Stop,
) -> Result<Gathered> {
    let moment = take_moment(ddl.worker(), stop).await?;
    let (catalog, time_us) = (&moment.catalog, ddl.worker().node.clock.time().unix_us());
    check_tables(ddl, catalog)?;
    // A partition can be published both by itself and through its parent.
    let leaves =
        definitions(catalog).filter(|own| !own.is_partitioned() && check_populated(own).is_ok());
    let leaves = BTreeMap::from_iter(leaves.map(|leaf| (leaf.id, leaf)));
    let leaves = Vec::from_iter(leaves.into_values());
    let copier = Copier::new(ddl, &moment, tablespace).await?;
    Ok(Gathered {
        catalog: catalog.clone(),
        time_us,
        sets: copier.sets_of(&leaves, job, stop).await?,
    })
}

impl Gathered {
    /// Returns the file sets of a table's leaves, or the reason why one of them has none.
    fn sets_of(&self, table: &Arc<Collection>) -> Result<Vec<FileSet>> {
        check_populated(table)?;
        let leaves = self.catalog.leaves(table);
        leaves.map(|leaf| self.sets[&leaf.id].clone()).collect()
    }

    /// Writes the metadata of one table's new snapshot, and its rows in the transaction.
    async fn publish(
        &self,
        ddl: &DdlContext,
        tablespace: &Tablespace,
        table: &Arc<Collection>,
        number: u64,
        previous: Option<Current>,
    ) -> Result<()> {
        let (worker, id) = (ddl.worker(), table.first_id());
        let fields = export::published_fields_of(&self.catalog, table);
        let types = Vec::from_iter(fields.iter().map(stored_type));
        let origin = (
            worker.node.ledger.setup()?.writer,
            tablespace.location.clone(),
        );
        // A restored copy is another table, and cannot rely on the files of the original.
        let own = previous.as_ref().filter(|old| old.origin == origin);
        // Iceberg does not allow a field to change its type, so the list of snapshots then begins again.
        let listed_from = own.filter(|old| are_compatible(&old.types, &types));
        let listed_from = listed_from.map_or(number, |old| old.oldest);
        let mut earlier = state::retained(worker, id).await?;
        earlier.retain(|old| old.number >= listed_from);
        let oldest = earlier.first().map_or(number, |old| old.number);
        // Readers refuse snapshots whose times descend.
        let time_us = own.map_or(self.time_us, |old| old.time_us.max(self.time_us));
        let sets = self.sets_of(table)?;
        let folder = ledger::begin(ddl, tablespace, Purpose::Metadata, table).await?;
        let locations = BTreeSet::from_iter(sets.iter().map(|set| set.location.clone()));
        let (mut writes, replaced) = state::replace_sets(worker, id, number, &locations).await?;
        let mut current = Current {
            number,
            time_us,
            location: String::new(),
            rows: sets.iter().map(|set| set.rows).sum(),
            bytes: sets.iter().map(|set| set.bytes).sum(),
            uuid: own.map_or_else(new_uuid, |old| Ok(old.uuid))?,
            oldest,
            origin,
            types,
        };
        let snapshot = IcebergSnapshot {
            table_uuid: current.uuid,
            number,
            time_ms: time_us / 1000,
            fields,
            sets,
            earlier: earlier.into_iter().map(|old| old.entry).collect(),
        };
        let (files, location) = (worker.node.file_sets()?, folder.clone());
        let write = move || files.write_snapshot(&location, &snapshot);
        let metadata = offload(worker, &ddl.context.deadline, write).await?;
        current.location = metadata.location;
        let retained = Retained {
            number,
            time_us,
            entry: metadata.entry,
            folder,
            replaced,
        };
        writes.push(retained.insertion(worker, id)?);
        writes.push(current.insertion(worker, id, metadata.text)?);
        writes.extend(previous.map(|old| old.deletion(worker, id)).transpose()?);
        for write in writes {
            ddl.write(ICEBERG, vec![write]).await?;
        }
        Ok(())
    }
}

/// Returns a random UUID of version 4.
fn new_uuid() -> Result<u128> {
    let random = u128::from_le_bytes(random()?);
    Ok(random & !(0xf << 76 | 0x3 << 62) | 0x4 << 76 | 0x2 << 62)
}

/// A field's id and the spelling of its type, without the modifiers that Iceberg's type does not depend on.
fn stored_type(field: &Field) -> (u32, String) {
    let plain = match field.data_type.unrounded() {
        DataType::Text(_) | DataType::Char(_) => DataType::Text(None),
        other => other,
    };
    (field.id, plain.spelling())
}

/// Whether the fields that two snapshots share have the same types.
fn are_compatible(old: &[(u32, String)], new: &[(u32, String)]) -> bool {
    let old = BTreeMap::from_iter(old.iter().map(|(id, of)| (id, of)));
    let is_same = |(id, of): &(u32, String)| old.get(id).is_none_or(|old| *old == of);
    new.iter().all(is_same)
}
