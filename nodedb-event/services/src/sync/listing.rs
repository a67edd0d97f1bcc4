//! The rows of `ndb_synced_tables`, `ndb_sync_conflicts` and `ndb_subscriptions`.

use std::collections::BTreeMap;

use nodedb_bridge::budget::account::Charge;
use nodedb_control::session::utility::text;
use nodedb_query::restricted::is_table_open;
use nodedb_sql::name::ident;
use nodedb_transaction::catalog::sync::{Conflict, Endpoint, Kind};
use nodedb_transaction::persist::sync::{self, Data, Entry};
use nodedb_types::datetime::Interval;
use nodedb_types::{Collection, Result, RoleId, Value};

use super::may_read;
use crate::listing::Listing;

pub(super) type Rows = Vec<Vec<Value>>;

const DAY_SECONDS: u64 = 86_400;

pub(super) fn optional(value: Option<String>) -> Value {
    value
        .filter(|text| !text.is_empty())
        .map_or(Value::Null, Value::Text)
}

pub(crate) fn synced_tables(listing: &Listing<'_>) -> Rows {
    let row = |table: &Collection| {
        let own = table.properties.synced.as_ref()?;
        let counters = Vec::from_iter(
            own.counters
                .iter()
                .map(|at| ident(&table.columns[*at].name).to_string()),
        );
        let (days, seconds) = (
            own.retention_seconds / DAY_SECONDS,
            own.retention_seconds % DAY_SECONDS,
        );
        let retention = Value::Interval(Interval {
            months: 0,
            days: days as i32,
            micros: seconds as i64 * 1_000_000,
        });
        Some(vec![
            text(table.name.schema()),
            text(&*table.name),
            optional(Some(counters.join(", "))),
            retention,
            Value::Bool(own.has_peers),
        ])
    };
    listing
        .catalog
        .all_collections()
        .filter_map(|table| row(table))
        .collect()
}

/// A row may have been hidden when it had the losing value. So a role under policies sees only values that it has pushed.
fn is_shown(listing: &Listing<'_>, table: &Collection, conflict: &Conflict) -> bool {
    let who = &listing.who;
    let is_own = conflict.role == who.role.0
        && conflict.is_pushed
        && super::split_stamped(&conflict.replica).1 == super::subject_key(listing.principal);
    let may_read_value = match conflict.column {
        Some(at) => {
            table
                .columns
                .get(at)
                .is_some_and(|column| !column.is_hidden)
                && may_read(who, table, at)
                && !table.masks_column(at, who)
        }
        None => table.kept().all(|at| may_read(who, table, at)) && !table.masks_any(who),
    };
    may_read_value && (is_own || !who.is_restricted && !table.policies.hold_for(&table.access, who))
}

pub(crate) async fn conflicts(listing: &Listing<'_>) -> Result<Rows> {
    let (worker, catalog) = (listing.worker, &listing.catalog);
    let (mut rows, mut memory) = (Vec::new(), Charge::new(listing.statement.account.clone()));
    for table in catalog
        .all_collections()
        .filter(|table| table.properties.takes_part_in_sync())
    {
        if catalog.check_uses(Some(table.name.schema())).is_err()
            || listing.who.is_restricted && !is_table_open(table, &listing.who)
            || !table
                .key
                .iter()
                .all(|at| may_read(&listing.who, table, *at))
        {
            continue;
        }
        let each = |entry: Entry| {
            let conflict: Conflict = entry.parse()?;
            if is_shown(listing, table, &conflict) {
                memory.add(2 * entry.data.len() + 16 * size_of::<Value>())?;
                rows.push(vec![
                    text(table.name.schema()),
                    text(&*table.name),
                    Value::Jsonb(conflict.key),
                    optional(conflict.column.map(|at| table.columns[at].name.clone())),
                    conflict.value.map_or(Value::Null, Value::Jsonb),
                    text(conflict.reason),
                    optional(Some(super::split_stamped(&conflict.replica).0.to_owned())),
                    optional(
                        catalog
                            .role_by_id(RoleId(conflict.role))
                            .map(|role| role.name.to_string()),
                    ),
                    Value::TimestampTz(conflict.written_us as i64),
                    Value::TimestampTz(entry.time_us as i64),
                    // The server's error may quote rows and columns that only the subscription's login can read.
                    optional(conflict.detail.filter(|_| listing.who.is_superuser)),
                ]);
            }
            Ok(())
        };
        let prefix = Kind::Conflict.key(worker.database(), table.first_id(), &[]);
        sync::scan(worker, &listing.statement, (&prefix, Data::With), each).await?;
    }
    Ok(rows)
}

/// Returns the rows of `ndb_subscriptions`. Only superusers see them, because a subscription's error message from the
/// server may quote table data.
pub(crate) async fn subscriptions(listing: &Listing<'_>) -> Result<Rows> {
    let (worker, mut all, mut rows) = (listing.worker, BTreeMap::new(), Vec::new());
    for (table, own) in listing
        .catalog
        .all_subscribed()
        .filter(|_| listing.who.is_superuser)
    {
        all.entry(own.id)
            .or_insert((own, Vec::new()))
            .1
            .push(table.name.wanted());
    }
    for (id, (own, mut tables)) in all {
        let pending = sync::pending(worker, &listing.statement, id).await?;
        let (endpoint, status) = (
            Endpoint::parse(&own.connection)?,
            worker.node.sync.subscriptions().get(&id).cloned(),
        );
        let status = status.unwrap_or_default();
        tables.sort();
        rows.push(vec![
            text(&own.name),
            text(tables.join(", ")),
            text(format!(
                "{}/{}",
                endpoint.origin,
                endpoint.database.unwrap_or_default()
            )),
            Value::Bool(own.is_enabled),
            Value::Int8(pending),
            status.synced_us.map_or(Value::Null, Value::TimestampTz),
            optional(status.last_error),
        ]);
    }
    Ok(rows)
}
