//! The options `sync`, `sync_columns`, `sync_counters` and `sync_retention`, and what other schema changes do to a table in sync.

use nodedb_expr::array::is_array;
use nodedb_sql::name::fold;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::peer::CounterType;
use nodedb_transaction::catalog::sync::{Endpoint, shared_columns};
use nodedb_types::limits::SYNC_RETENTION_SECONDS;
use nodedb_types::properties::{Connection, Synced};
use nodedb_types::schema::{Column, Identity};
use nodedb_types::{Collection, DataType, Engine, Failure, Result, SqlState, Value, budget, text};

use super::{columns, peers};
use crate::change::DdlContext;

/// The names of a table's sync options, in the order in which they are applied.
pub(super) const OPTIONS: [&str; 4] = ["sync", "sync_columns", "sync_counters", "sync_retention"];
/// The value of `sync` for a table that peers write.
const PEERS: &str = "peers";
/// A longer retention is as good as an endless one, and its microseconds still fit.
const RETENTION_SECONDS_MAX: i128 = 1 << 40;

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

fn is_on(value: &str) -> Result<bool> {
    match &*value.to_lowercase() {
        "true" | "on" | "yes" | "1" | PEERS => Ok(true),
        "false" | "off" | "no" | "0" => Ok(false),
        _ => Err(
            invalid(format!("invalid value for option \"sync\": {value}"))
                .with_hint("Valid values are true, false and 'peers'."),
        ),
    }
}

fn counters(table: &Collection, list: &str) -> Result<Vec<usize>> {
    let names = nodedb_sql::parse::names(list)
        .map_err(|_| invalid("sync_counters must be a list of columns".into()))?;
    let mut all = names
        .iter()
        .map(|name| columns::require(table, &fold(name)?))
        .collect::<Result<Vec<_>>>()?;
    all.sort_unstable();
    all.dedup();
    Ok(all)
}

fn retention_seconds(value: &str) -> Result<u64> {
    match budget::scope(|| text::parse(value, &DataType::Interval))? {
        Value::Interval(time) if time.span() >= 1_000_000 => {
            Ok((time.span_max() / 1_000_000).min(RETENTION_SECONDS_MAX) as u64)
        }
        _ => Err(invalid("sync_retention must be at least one second".into())),
    }
}

/// Applies sync options to a table's definition. An option whose value is `None` is reset.
pub(super) fn configure(table: &mut Collection, given: &[(String, Option<String>)]) -> Result<()> {
    let mut synced = table.properties.synced.clone();
    for (name, value) in OPTIONS
        .iter()
        .flat_map(|wanted| given.iter().filter(move |(name, _)| name == wanted))
    {
        match (&**name, value.as_deref(), &mut synced) {
            ("sync", Some(value), synced) if is_on(value)? => {
                let has_peers = value.eq_ignore_ascii_case(PEERS);
                let own = synced.get_or_insert(Synced {
                    epoch: 0,
                    counters: Vec::new(),
                    retention_seconds: SYNC_RETENTION_SECONDS,
                    has_peers,
                    former_names: Vec::new(),
                });
                // Stamps that peers compare would be wrong after a write that has not kept them.
                if std::mem::replace(&mut own.has_peers, has_peers) != has_peers {
                    own.epoch = 0;
                    own.former_names.clear();
                }
            }
            ("sync", _, synced) => *synced = None,
            (_, None, None) => {}
            (_, Some(_), None) => return Err(invalid(format!("{name} needs the option sync"))),
            ("sync_columns", None, Some(own)) => own.former_names.clear(),
            ("sync_columns", Some(_), _) => {
                return Err(invalid(format!("{name} can only be reset")));
            }
            ("sync_counters", list, Some(own)) => {
                own.counters = list.map_or(Ok(Vec::new()), |list| counters(table, list))?;
            }
            (_, time, Some(own)) => {
                own.retention_seconds =
                    time.map_or(Ok(SYNC_RETENTION_SECONDS), retention_seconds)?
            }
        }
    }
    table.properties.synced = synced;
    Ok(())
}

/// Marks a table's foreign keys as `NOT VALID` if a subscription or a peer writes the referencing or the referenced table.
/// Pulled rows are not checked against foreign keys. So neither the planner nor the loading of a dump may rely
/// on these keys (C1).
pub(crate) fn invalidate_references(table: &mut Collection, catalog: &Snapshot) {
    let is_replica =
        |table: &Collection| table.properties.subscribed.is_some() || table.properties.has_peers();
    let is_from_replica = is_replica(table);
    for key in &mut table.references {
        let to = catalog.collection_by_id(key.to);
        key.is_valid &= !is_from_replica && !to.is_some_and(|to| is_replica(to));
    }
}

/// Checks the definition of a synced or subscribed table, and fails if sync does not support it. It also removes dropped
/// columns from the option `sync_counters`. `epoch` is called if the table's merge metadata needs a new epoch number.
pub(crate) fn fit(table: &mut Collection, epoch: impl FnOnce() -> u64) -> Result<()> {
    if !table.properties.takes_part_in_sync() {
        return Ok(());
    }
    let has_plain_rows =
        matches!(table.engine, Engine::DocumentStrict | Engine::Columnar) && !is_array(table);
    let is_unwritable = |(at, column): (usize, &Column)| {
        column.identity == Some(Identity::Always) && !table.is_key(at)
    };
    let rules = [
        (
            table.properties.subscribed.is_some() && table.shown().any(is_unwritable),
            "a GENERATED ALWAYS identity column outside of a replica's key",
        ),
        (
            // The server lacks them, so it would refuse each change of the replica.
            table.properties.subscribed.is_some()
                && table
                    .shown()
                    .any(|(_, own)| own.name.starts_with(super::SHADOW_PREFIX)),
            "the shadow columns of a backfill",
        ),
        (
            table.properties.subscribed.is_some() && table.has_object_names(),
            "a column of regclass or another OID alias type",
        ),
        (
            !has_plain_rows,
            "a table whose engine is not document_strict or columnar",
        ),
        (
            table.is_partitioned() || table.bound().is_some(),
            "a partitioned table or a partition",
        ),
        (table.name.is_temporary(), "a temporary table"),
        (table.is_topic(), "a topic"),
        (table.materialized.is_some(), "a materialized view"),
        (!table.has_primary_key(), "a table without a primary key"),
        (
            table.properties.synced.is_some() && table.properties.subscribed.is_some(),
            "one table as server and as replica",
        ),
    ];
    if let Some((_, what)) = rules.iter().find(|(is_broken, _)| *is_broken) {
        return Err(Failure::unsupported(format!("sync of {what}")));
    }
    let Some(own) = &mut table.properties.synced else {
        return Ok(());
    };
    if own.epoch == 0 {
        own.epoch = epoch();
    }
    own.counters.retain(|at| !table.columns[*at].is_hidden);
    for (at, column) in own.counters.iter().map(|at| (at, &table.columns[*at])) {
        let is_integer = matches!(
            column.data_type,
            DataType::Int2 | DataType::Int4 | DataType::Int8
        );
        let (has_type, kind) = if own.has_peers {
            (
                CounterType::new(column.data_type).is_some(),
                "bigint or numeric",
            )
        } else {
            (is_integer, "integer")
        };
        if !has_type || column.is_generated || table.key.contains(at) {
            let what = format!(
                "a counter that is not a plain {kind} column outside of the key (\"{}\")",
                column.name
            );
            return Err(Failure::unsupported(what));
        }
    }
    Ok(())
}

/// Records the names that a schema change takes from the shared columns of a table with peers. `now` is a commit timestamp.
pub(super) fn note_former_names(old: &Collection, new: &mut Collection, now: impl Fn() -> u64) {
    let (Some(before), Some(own)) = (&old.properties.synced, &mut new.properties.synced) else {
        return;
    };
    if !before.has_peers || !own.has_peers {
        return;
    }
    // One change can pass here twice.
    (own.former_names).retain(|former| before.former_names.contains(former));
    for at in shared_columns(old) {
        let (name, column) = (&old.columns[at].name, &new.columns[at]);
        if column.is_hidden || column.name != *name {
            let is_back =
                |(of, former, _): &(usize, String, u64)| *of == at && *former == column.name;
            own.former_names
                .retain(|former| column.is_hidden || !is_back(former));
            own.former_names.push((at, name.clone(), now()));
        }
    }
}

/// Fails with 42501 if a schema change adds or renames a synced column of a subscribed table. The subscription would then
/// read another column from the server. Its login there may have more privileges than the table's owner is meant to use.
pub(super) fn refuse_new_columns(old: &Collection, new: &Collection) -> Result<()> {
    if new.properties.subscribed.is_none() {
        return Ok(());
    }
    let known = shared_columns(old);
    let is_known =
        |at: &usize| known.contains(at) && old.columns[*at].name == new.columns[*at].name;
    if shared_columns(new).iter().all(is_known) {
        Ok(())
    } else {
        Err(Failure::new(
            SqlState::InsufficientPrivilege,
            format!(
                "must be superuser to add or rename a synced column of subscribed table \"{}\"",
                new.name
            ),
        ))
    }
}

/// Fails with 0A000 if a sync subscription fills the table. `what` names the refused operation, which would change the
/// table's rows without telling the server.
pub(super) fn refuse_subscribed(table: &Collection, what: &str) -> Result<()> {
    match &table.properties.subscribed {
        Some(own) => Err(Failure::unsupported(format!("{what} a subscribed table"))
            .with_hint(format!("Drop the subscription \"{}\" first.", own.name))),
        None => Ok(()),
    }
}

/// Adjusts the sync properties of `new`, the replacement of `old` in a table rewrite. The rows' merge metadata (stamps)
/// stays valid only if the rewrite keeps the rows and their keys.
pub(super) fn rewrite(old: &Collection, new: &mut Collection, keeps_rows: bool) -> Result<()> {
    let key = |table: &Collection| {
        Vec::from_iter(
            table
                .key
                .iter()
                .map(|at| (*at, table.columns[*at].data_type)),
        )
    };
    if keeps_rows && key(old) == key(new) {
        return Ok(());
    }
    let what = if keeps_rows {
        "changing the key of"
    } else {
        "TRUNCATE of"
    };
    if old.properties.has_peers() {
        return Err(peers::refused(old, what));
    }
    new.properties
        .synced
        .iter_mut()
        .for_each(|own| own.epoch = 0);
    refuse_subscribed(old, what)
}

/// Checks the URL of a subscription's server or of a peer. Fails with 22023 if it is malformed.
pub(crate) fn checked_url(ddl: &DdlContext, text: &str) -> Result<Connection> {
    let connection = Connection(text.to_owned());
    let outbound = ddl.worker().node.sessions.consumers.outbound()?;
    outbound.trusting_client(&Endpoint::parse(&connection)?.origin)?;
    Ok(connection)
}
