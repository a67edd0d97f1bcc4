//! `SET TABLESPACE` in both directions, and schema changes that need the rows of a cold table.
//!
//! A move is a table rewrite, so a statement sees the local rows or the files, never both or neither (H2). The table's
//! writers wait only for its last step: an `INSERT` into a partitioned table shares the lock of every partition, and must not
//! wait for the store (O1).
//!
//! Constraints have one implementation (C1), which works on local rows. So a change of a cold table that must test or convert
//! its rows works on a [local copy](with_local_copy) of one table at a time.

use std::sync::Arc;

use nodedb_bridge::plan::SchemaStep;
use nodedb_bridge::port::TableEvent;
use nodedb_sql::build::Sql;
use nodedb_sql::name::fold;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::persist::changed::newest_commits;
use nodedb_transaction::persist::cores::everywhere;
use nodedb_types::file_set::{Cold, DEFAULT_TABLESPACE, Tablespace};
use nodedb_types::{Collection, Engine, Failure, Index, RelationName, Result, SqlState};
use sqlparser::ast::Ident;

use super::{Rows, Values, same};
use crate::attempt::Definition;
use crate::change::{self, DdlContext, Outcome, Target};
use crate::index::{collated, placeholder};
use crate::lake::export;
use crate::lake::ledger::{self, Purpose};
use crate::object::tablespace;
use crate::stop::Stop;
use crate::stream_history;

/// Runs `ALTER TABLE … SET TABLESPACE`.
pub(crate) async fn set_tablespace(
    ddl: &DdlContext,
    name: &RelationName,
    to: &Ident,
    stop: &mut Stop,
) -> Result<Outcome> {
    let (table, to) = (ddl.catalog().require(name)?.clone(), fold(to)?);
    ddl.owns(&table.access, table.kind_name(), name)?;
    ddl.command.transaction.check_unused(table.id)?;
    stop.unless(ddl.lock(Definition::Table(table.id))).await??;
    if to == DEFAULT_TABLESPACE {
        if table.is_cold() {
            Box::pin(move_back(&super::owner_of(ddl, &table), &table, stop)).await?;
        }
        return Ok(Outcome::Done);
    }
    let to = tablespace::lock_to_write(ddl, &RelationName::new("", to), stop).await?;
    if !table.is_cold() {
        Box::pin(move_out(ddl, &table, &to, stop)).await?;
    }
    Ok(Outcome::Done)
}

/// Fails with 0A000 if `table` has a feature that needs its rows on the cores.
pub(crate) fn check(catalog: &Snapshot, table: &Collection) -> Result<()> {
    let own = &table.properties;
    let has_engine = matches!(table.engine, Engine::DocumentStrict | Engine::Columnar);
    #[rustfmt::skip]
    let features = [
        (table.is_partitioned(), "is partitioned", "Move its partitions, or set the option cold_after."),
        (table.name.is_temporary(), "is temporary", ""),
        (table.materialized.is_some(), "is a materialized view", ""),
        (table.is_topic(), "is a topic", ""),
        (nodedb_expr::array::is_array(table), "is an array", ""),
        (!has_engine, "has another engine than document_strict or columnar", ""),
        (table.expiry().is_some(), "has rows that expire", ""),
        (own.versioning.is_some(), "has system versioning", ""),
        (own.takes_part_in_sync(), "takes part in sync", ""),
        (!own.embeddings.is_empty(), "has an embedding", ""),
        (catalog.is_in_graph(&table.name), "belongs to a property graph", ""),
        (catalog.references_reaching(table).next().is_some(), "is referenced by a foreign key", ""),
    ];
    let Some((_, feature, hint)) = features.into_iter().find(|(has, ..)| *has) else {
        return Ok(());
    };
    let failure = Failure::unsupported(format!("a cold table that {feature}"));
    let failure = failure.with_detail(format!("The table is \"{}\".", table.name));
    Err(if hint.is_empty() {
        failure
    } else {
        failure.with_hint(hint)
    })
}

/// Moves the rows of a local table, whose definition is locked, to a new file set.
async fn move_out(
    ddl: &DdlContext,
    old: &Arc<Collection>,
    to: &Tablespace,
    stop: &mut Stop,
) -> Result<()> {
    check(&ddl.catalog(), old)?;
    let mut new = Collection::clone(old);
    super::prepare(ddl, old, &mut new, Rows::Copied(&Vec::new()))?;
    let transaction = &ddl.command.transaction;
    let may_have_written = [false, true]
        .iter()
        .any(|own| transaction.has_table_lock(old.id, *own));
    let before = ddl.worker().slot.acquire().snapshot();
    let written = write_files(ddl, old, to, stop).await;
    if let Err(failure) = &written
        && failure.code() != SqlState::SnapshotTooOld
    {
        return written.map(drop);
    }
    ddl.take(old.id, stop).await?;
    let (now, ids) = (ddl.worker().slot.acquire(), [old.id]);
    let newest = stop
        .unless(newest_commits(ddl.worker(), &ids, now.snapshot()))
        .await??[0];
    let cold = match written {
        Ok(cold) if newest <= before => cold,
        _ => write_files(ddl, old, to, stop).await?,
    };
    ledger::commit_set(ddl, &cold.set).await?;
    new.properties.cold = Some(Arc::new(cold));
    // A foreign key to the table, or to one above it, may have come before the lock.
    check(&ddl.catalog(), &new)?;
    let indexes = collated::for_rewrite(&ddl.catalog(), old, &mut new)?;
    let new = super::create_hidden(ddl, new, stop).await?;
    let built = build_indexes(ddl, &new, &indexes, stop).await?;
    if !may_have_written {
        // So a dump, or another transaction with one snapshot, can go on.
        let since = ddl
            .catalog()
            .filled_at(old.id)
            .map_or(newest, |at| at.max(newest));
        ddl.note(Change::KeepRows(new.id, since));
    }
    stream_history::record_move(ddl, old.id, new.id).await?;
    switch(ddl, old, &indexes, &new, &built, stop).await
}

async fn write_files(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    to: &Tablespace,
    stop: &mut Stop,
) -> Result<Cold> {
    let location = stop
        .unless(ledger::begin(ddl, to, Purpose::Cold, table))
        .await??;
    let set = export::write(ddl, table, &location, stop).await?;
    let fields = export::fields_of(&ddl.catalog(), table).into_iter();
    let positions = fields.map(|(at, _)| at).collect();
    Ok(Cold { set, positions })
}

/// Loads the rows of a cold table, whose definition is locked, and builds its indexes. Nothing can change these rows.
async fn move_back(ddl: &DdlContext, old: &Arc<Collection>, stop: &mut Stop) -> Result<()> {
    let (mut new, values) = (Collection::clone(old), same(old, old.kept()));
    new.properties.cold = None;
    super::prepare(ddl, old, &mut new, Rows::Copied(&values))?;
    let indexes = collated::for_rewrite(&ddl.catalog(), old, &mut new)?;
    let new = load(ddl, old, new, &values, &indexes, stop).await?;
    let built = build_indexes(ddl, &new, &indexes, stop).await?;
    ddl.take(old.id, stop).await?;
    stream_history::record_move(ddl, old.id, new.id).await?;
    switch(ddl, old, &indexes, &new, &built, stop).await
}

/// Rewrites a cold table that is locked exclusively. It keeps its files if the rows that they hold stay the same.
pub(super) async fn rewrite(
    ddl: &DdlContext,
    old: &Arc<Collection>,
    mut new: Collection,
    values: &Values,
    stop: &mut Stop,
) -> Result<()> {
    let indexes = collated::for_rewrite(&ddl.catalog(), old, &mut new)?;
    let to = match ddl.catalog().tablespace() {
        _ if has_same_rows(old, &new, values) => None,
        Some(own) => Some(tablespace::lock_to_write(ddl, &own.name, stop).await?),
        None => return Err(Failure::internal("a cold table without a tablespace")),
    };
    let write = async |local: &Arc<Collection>, stop: &mut Stop| {
        let Some(to) = &to else {
            return Ok(old.properties.cold.clone());
        };
        let cold = write_files(ddl, local, to, stop).await?;
        ledger::commit_set(ddl, &cold.set).await?;
        Ok(Some(Arc::new(cold)))
    };
    let copied = with_local_copy(ddl, old, &new, values, &indexes, write, stop);
    new.properties.cold = Box::pin(copied).await?;
    let new = super::create_hidden(ddl, new, stop).await?;
    let built = build_indexes(ddl, &new, &indexes, stop).await?;
    stream_history::record(ddl, old.id, new.id, TableEvent::Reset).await?;
    switch(ddl, old, &indexes, &new, &built, stop).await
}

/// Whether a rewrite gives each visible column the value that the files of `old` have for it.
fn has_same_rows(old: &Collection, new: &Collection, values: &Values) -> bool {
    let texts =
        |all: &Values| Vec::from_iter(all.iter().map(|(at, value)| (*at, value.cache_key())));
    old.added.is_none()
        && old.shown().eq(new.shown())
        && old.shown().all(|(_, column)| !column.is_generated)
        && texts(values) == texts(&same(old, old.kept()))
}

/// Calls `work` with a local copy of the cold table `old`, which no other session can see. The copy has the definition `new`
/// and the `values`, and satisfies the unique ones among the `indexes`. Its space is freed before this returns.
async fn with_local_copy<T>(
    ddl: &DdlContext,
    old: &Collection,
    new: &Collection,
    values: &Values,
    indexes: &[Arc<Index>],
    work: impl AsyncFnOnce(&Arc<Collection>, &mut Stop) -> Result<T>,
    stop: &mut Stop,
) -> Result<T> {
    let mut local = new.clone();
    (local.properties.cold, local.properties.first_id) = (None, Some(old.first_id()));
    let local = load(ddl, old, local, values, indexes, stop).await?;
    let unique = Vec::from_iter(indexes.iter().filter(|own| own.unique.is_some()).cloned());
    let built = build_indexes(ddl, &local, &unique, stop).await?;
    let done = work(&local, stop).await?;
    let entries = built.iter().filter_map(|own| Some(own.unique?.entries));
    for id in entries.chain([local.id]) {
        ddl.note(Change::DropHidden(id));
        everywhere(ddl.worker(), &SchemaStep::DropCollection(id)).await?;
    }
    Ok(done)
}

/// Calls `work` with a local copy of a cold table. Fails with 23505 if its rows violate one of the `unique` indexes.
pub(crate) async fn inspect(
    ddl: &DdlContext,
    table: &Collection,
    unique: &[Arc<Index>],
    work: impl AsyncFnOnce(&Arc<Collection>, &mut Stop) -> Result<()>,
    stop: &mut Stop,
) -> Result<()> {
    super::check_snapshot(ddl)?;
    let (owner, values) = (super::owner_of(ddl, table), same(table, table.kept()));
    with_local_copy(&owner, table, table, &values, unique, work, stop).await
}

/// Copies the rows of `old` into a new collection that no other session can see.
async fn load(
    ddl: &DdlContext,
    old: &Collection,
    new: Collection,
    values: &Values,
    indexes: &[Arc<Index>],
    stop: &mut Stop,
) -> Result<Arc<Collection>> {
    let new = super::create_hidden(ddl, new, stop).await?;
    let (job, rest) = (super::start_job(ddl, old), Sql::default());
    let filled = Box::pin(super::fill(ddl, (old, &rest), &new, values, &job));
    let filled = async { stop.unless(filled).await.flatten() };
    let filled = placeholder::during(ddl, indexes.iter().collect(), &new, filled).await;
    job.finish(filled.as_ref().map(|_| ()));
    filled?;
    ddl.command.transaction.deferred.forget_writes(new.id);
    Ok(new)
}

/// Builds indexes on a collection that is in no catalog yet. Those of a cold one stay empty.
async fn build_indexes(
    ddl: &DdlContext,
    table: &Collection,
    wanted: &[Arc<Index>],
    stop: &mut Stop,
) -> Result<Vec<Index>> {
    let mut built = Vec::new();
    for index in wanted {
        let index = super::index_for(table, index);
        built.push(
            Box::pin(change::build_and_fill(
                ddl,
                table,
                index,
                Target::Hidden,
                stop,
            ))
            .await?,
        );
    }
    Ok(built)
}

/// Replaces a locked table and its indexes in the catalog.
async fn switch(
    ddl: &DdlContext,
    old: &Collection,
    replaced: &[Arc<Index>],
    new: &Arc<Collection>,
    built: &[Index],
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    super::put_in_place(ddl, old, new, replaced).await?;
    for index in built {
        ddl.note(Change::MakeIndex(Arc::new(index.clone())));
        change::store_index(ddl, index).await?;
    }
    super::move_dependents(ddl, &catalog, old, new, stop).await
}
