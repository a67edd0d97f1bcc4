//! The rules of a table that has `sync = 'peers'`.
//!
//! A merge cannot refuse a row, and takes each column from another write. So the table may only have constraints that then
//! still hold. [`after_statement`] checks the outcome of every schema change, so the order and the route do not matter (C1).

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::peer::{CounterType, PEERS_VERSION};
use nodedb_transaction::catalog::system::COUNTERS;
use nodedb_transaction::persist::changed::newest_commits;
use nodedb_transaction::persist::store;
use nodedb_types::datatype::table::network::{CIDR, INET};
use nodedb_types::datatype::table::time::TIME;
use nodedb_types::schema::Identity;
use nodedb_types::{Collection, Column, DataType, Failure, Index, Result, SqlState, Value, text};

use crate::change::DdlContext;
use crate::replication_history::changed_tables;
use crate::stop::Stop;

/// The prefix of the rows of `sys.counters` that have the commit timestamp at which a table has left its peers.
const LEFT_PREFIX: &str = "left_peers.";

/// Returns the 0A000 for something that a table with peers cannot have or do.
pub(super) fn refused(table: &Collection, what: &str) -> Failure {
    Failure::unsupported(format!("{what} a table with sync = 'peers'")).with_detail(format!(
        "Peers write table \"{}\" without asking each other.",
        table.name
    ))
}

/// Whether equal values of a type have the same text on every node. Peers identify a row by the text of its key.
fn is_key_type(data_type: DataType) -> bool {
    use DataType::*;
    match data_type {
        Bool | Int2 | Int4 | Int8 | Numeric(Some(_)) | WideNumeric(..) => true,
        Text(_) | Char(_) | Bytea | Uuid | Date | Timestamp | TimestampTz => true,
        Rounded(..) => matches!(data_type.unrounded(), Timestamp | TimestampTz | TIME),
        _ => [INET, CIDR, TIME].contains(&data_type),
    }
}

fn uses_sequence(catalog: &Snapshot, column: &Column) -> bool {
    let domain = |id| catalog.type_by_id(id).and_then(|own| own.as_domain());
    let domains = std::iter::successors(column.domain.and_then(domain), |outer| {
        domain(outer.base.domain?)
    });
    let mut defaults = column
        .default
        .iter()
        .chain(domains.filter_map(|own| own.default.as_ref()));
    column.identity.is_some()
        || defaults
            .next()
            .is_some_and(|text| text.to_lowercase().contains("nextval("))
}

fn check_columns(catalog: &Snapshot, table: &Collection) -> Result<()> {
    for (at, column) in table.shown() {
        let is_key = table.is_key(at);
        let what = if is_key && uses_sequence(catalog, column) {
            let failure = refused(table, "a sequence as the key of");
            return Err(failure.with_hint("Use a uuid with DEFAULT gen_random_uuid()."));
        } else if is_key && column.is_generated {
            "a generated column in the key of".to_owned()
        } else if is_key && !is_key_type(column.data_type) {
            format!("a key of type {} in", column.data_type.name())
        } else if column.data_type.needs_names() && !column.is_generated {
            "a column of regclass or another OID alias type in".to_owned()
        } else if column.identity == Some(Identity::Always) {
            "a GENERATED ALWAYS identity column in".to_owned()
        } else if column.domain.is_some() && CounterType::of(table, at).is_some() {
            "a counter of a domain in".to_owned()
        } else {
            continue;
        };
        return Err(refused(table, &what));
    }
    Ok(())
}

/// Fails with 0A000 if the index is a unique or an exclusion constraint of a table with peers.
pub(crate) fn check_index(table: &Collection, index: &Index) -> Result<()> {
    if table.properties.has_peers() && index.is_enforcing() {
        let failure = refused(table, "a unique or exclusion constraint on");
        return Err(failure.with_hint("Only the primary key can be unique."));
    }
    Ok(())
}

/// Checks that each constraint depends on one written column, which is no counter.
fn check_constraints(ddl: &DdlContext, table: &Arc<Collection>) -> Result<()> {
    let reads = ddl.bind(|context| nodedb_query::reads_of(table, context))?;
    let is_constrained = |own: &Column| own.is_generated && (own.not_null || own.domain.is_some());
    let of_generated = table.shown().filter(|(_, own)| is_constrained(own));
    let of_generated = of_generated.map(|(at, _)| BTreeSet::from([at]));
    for read in reads.checks.iter().cloned().chain(of_generated) {
        let sources = |at: usize| {
            reads
                .generated
                .get(&at)
                .cloned()
                .unwrap_or_else(|| [at].into())
        };
        let written = BTreeSet::from_iter(read.into_iter().flat_map(sources));
        if written.len() > 1 {
            return Err(refused(table, "a constraint on several columns of"));
        }
        if written
            .iter()
            .any(|at| CounterType::of(table, *at).is_some())
        {
            return Err(refused(table, "a constraint on a counter of"));
        }
    }
    Ok(())
}

fn check(ddl: &DdlContext, old: Option<&Collection>, table: &Arc<Collection>) -> Result<()> {
    ddl.require_cluster_version(PEERS_VERSION, "sync = 'peers'")?;
    let (catalog, policies) = (ddl.catalog(), &table.policies);
    check_columns(&catalog, table)?;
    for index in catalog.indexes_of(table.id) {
        check_index(table, index)?;
    }
    check_constraints(ddl, table)?;
    if policies.is_enabled || !policies.all.is_empty() {
        return Err(refused(table, "row-level security on"));
    }
    if !policies.masks.is_empty() {
        return Err(refused(table, "a mask on"));
    }
    let Some(old) = old.filter(|old| old.properties.has_peers()) else {
        return Ok(());
    };
    // Peers match tables by name, so a new name would select another table of the peer.
    let is_shared = || {
        catalog
            .all_peers()
            .any(|own| own.tables.contains(&table.first_id()))
    };
    if old.name != table.name && !ddl.who().is_superuser && is_shared() {
        let message = format!(
            "must be superuser to rename or move table \"{}\", which a peer shares",
            old.name
        );
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    // The sums in the stamps are in the units of the old type.
    let changes_type = |at: usize| {
        let both = CounterType::of(old, at).zip(CounterType::of(table, at));
        both.is_some_and(|(before, after)| before != after)
    };
    if (0..table.columns.len()).any(changes_type) {
        return Err(refused(table, "changing the type of a counter of"));
    }
    Ok(())
}

/// Fails with 22003 if a column that becomes a `numeric` counter has a value that peers cannot add.
async fn check_new_counters(ddl: &DdlContext, old: &Collection, table: &Collection) -> Result<()> {
    for (at, column) in table.shown() {
        let was_checked = old.properties.has_peers() && CounterType::of(old, at).is_some();
        let counter = CounterType::of(table, at)
            .filter(|_| !was_checked && column.data_type != DataType::Int8);
        let Some(counter) = counter else {
            continue;
        };
        let (mut max, mut unit, name) = (String::new(), String::new(), Sql::name(&column.name));
        text::format(&counter.value(Some(counter.value_max))?, &mut max);
        text::format(&counter.value(Some(1))?, &mut unit);
        let query = sql!(
            "SELECT 1 FROM {} WHERE NOT (pg_catalog.abs({}) <= CAST({} AS numeric) AND {} % CAST({} AS numeric) = 0) LIMIT 1",
            Sql::relation(&table.name),
            name,
            Sql::string(&max),
            name,
            Sql::string(&unit)
        );
        if ddl.first_row(&table.name, &query).await?.is_some() {
            let message = format!(
                "column \"{}\" has a value that is out of range for a counter",
                column.name
            );
            let detail =
                format!("Each value must be a multiple of {unit}, between -{max} and {max}.");
            return Err(Failure::new(SqlState::NumericOutOfRange, message).with_detail(detail));
        }
    }
    Ok(())
}

/// Notes that a locked table leaves its peers, and fails with 55000 if it returns to them with rows that may have been written
/// meanwhile. Those writes have no stamps, so the peers would overwrite them. A further `RESET (sync)` accepts that.
pub(super) async fn check_return(
    ddl: &DdlContext,
    old: &Collection,
    new: &Collection,
    resets_sync: bool,
) -> Result<()> {
    let (worker, id, is_back) = (ddl.worker(), old.first_id(), new.properties.has_peers());
    let key = Value::Text(format!("{LEFT_PREFIX}{}.{}", ddl.database().0, id.0));
    if !is_back && old.properties.has_peers() {
        let row = [key, Value::Int8(worker.node.clock.next().0 as i64)];
        return ddl
            .write(COUNTERS, vec![store::row_put(COUNTERS, &row)?])
            .await
            .map(drop);
    }
    if old.properties.has_peers() || !(is_back || resets_sync) {
        return Ok(());
    }
    let committed = store::get(worker, COUNTERS, &key).await?;
    if ddl.delete(COUNTERS, key).await? == 0 || !is_back {
        return Ok(());
    }
    let is_written = match committed.as_deref() {
        Some([_, Value::Int8(left_at)]) => {
            newest_commits(worker, &[old.id], worker.node.clock.now()).await?[0].0 > *left_at as u64
        }
        // It has left in this transaction.
        _ => true,
    };
    let any = sql!("SELECT 1 FROM {} LIMIT 1", Sql::relation(&old.name));
    if is_written && ddl.first_row(&old.name, &any).await?.is_some() {
        let message = format!(
            "table \"{}\" may have been written since it has left its peers",
            old.name
        );
        return Err(Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_detail("The values of the peers would replace those writes.")
            .with_hint("Copy the changed rows aside, run RESET (sync) once more, share the table, and write them again."));
    }
    Ok(())
}

/// Checks the tables with peers that a statement has changed, and marks the foreign keys to them as `NOT VALID`. A table
/// that was dropped, or has lost the option, leaves its peers.
pub(crate) async fn after_statement(
    ddl: &DdlContext,
    before: &Snapshot,
    stop: &mut Stop,
) -> Result<()> {
    let has_peers = |table: &Arc<Collection>| table.properties.has_peers();
    for (id, (old, new)) in changed_tables(ddl, before) {
        match new.filter(has_peers) {
            Some(table) => {
                check(ddl, old.as_deref(), &table)?;
                if let Some(old) = &old {
                    check_new_counters(ddl, old, &table).await?;
                }
                let catalog = ddl.catalog();
                for (of, _) in catalog
                    .references_to(table.id)
                    .filter(|(_, key)| key.is_valid)
                {
                    // Storing a definition again marks its keys.
                    let of = ddl.lock_exclusive(of.id, stop).await?;
                    ddl.replace(Collection::clone(&of)).await?;
                }
            }
            None if old.as_ref().is_some_and(has_peers) => {
                crate::object::peer::forget_table(ddl, id, stop).await?;
            }
            None => {}
        }
    }
    Ok(())
}
