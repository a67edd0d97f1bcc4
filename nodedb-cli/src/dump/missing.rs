//! Finds what a dump lacks although no option has asked for that. Each function prints its reasons, and the dump then ends
//! with an error.
//!
//! Rows are tried before the dump's transaction begins, because a failure there would end the whole dump.

use anyhow::Result;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::schema::Table;
use super::{Dump, ask, literal, quoted, told};
use crate::words::{Words, identifiers, list};

pub const COLD_TABLES: &str = "SELECT format('%I.%I', schemaname, tablename) FROM pg_catalog.pg_tables \
     WHERE tablespace IS NOT NULL ORDER BY 1";

/// A row for each incremental view with data, each of its dates and timestamps, and each source. It has the view, the column and
/// its number, the view's query, the source's retention and time column, and the time before which buckets are frozen. The
/// server of an earlier release lacks that last one.
const AGING_VIEWS: &str = "SELECT DISTINCT v.oid::regclass::text, quote_ident(a.attname), a.attnum, pg_get_viewdef(v.oid), \
     (SELECT substr(t, 11) FROM unnest(s.reloptions) t WHERE starts_with(t, 'retention=')), \
     coalesce((SELECT substr(t, 13) FROM unnest(s.reloptions) t WHERE starts_with(t, 'time_column=')), \
     (SELECT k.attname::text FROM pg_partitioned_table p JOIN pg_attribute k ON k.attrelid = p.partrelid \
     AND k.attnum = p.partattrs[0] WHERE p.partrelid = s.oid)), to_jsonb(c) ->> 'frozen_before' \
     FROM pg_class v JOIN pg_namespace n ON n.oid = v.relnamespace \
     JOIN pg_attribute a ON a.attrelid = v.oid JOIN pg_rewrite r ON r.ev_class = v.oid \
     JOIN pg_depend d ON d.objid = r.oid AND d.classid = 'pg_rewrite'::regclass JOIN pg_class s ON s.oid = d.refobjid \
     LEFT JOIN pg_catalog.ndb_consumers c ON c.kind = 'view' AND c.name = concat_ws('.', nullif(n.nspname, 'public'), v.relname) \
     WHERE v.relkind = 'm' AND v.relispopulated AND 'incremental=true' = ANY (v.reloptions) \
     AND a.attnum > 0 AND a.atttypid IN (1082, 1114, 1184) ORDER BY 1";
/// The consumers whose work a load cannot repeat: the id, the kind and name, the dead letters, the state, and the
/// position.
const CONSUMERS: &str = "SELECT id, kind || ' ' || name, dead_letters, state, position FROM pg_catalog.ndb_consumers \
     WHERE kind IN ('trigger', 'webhook') ORDER BY 2";
/// How long a dump waits for a consumer.
const CONSUMER_WAIT: &str = "SET statement_timeout = '30s'";
const UNLISTABLE_PROVIDERS: &str = "SELECT p.name FROM pg_catalog.ndb_auth_providers p \
     JOIN pg_catalog.pg_roles r ON r.rolname = p.roles[1] WHERE r.rolsuper";
/// A subscription of offline sync needs empty tables, and only a superuser sees the connection of the other kind.
const UNDUMPED_SUBSCRIPTIONS: &str = "SELECT name FROM pg_catalog.ndb_subscriptions \
     UNION SELECT subname::text FROM pg_catalog.pg_subscription WHERE coalesce(subconninfo, '') = ''";
/// Without its stamps, a loaded table loses the writes that no peer has received yet.
const PEER_STAMPS: &str = "SELECT DISTINCT format('%I.%I', schema_name, table_name) FROM pg_catalog.ndb_peer_tables ORDER BY 1";
/// `CREATE EXTENSION` creates these tables, so a load cannot give them their history.
const VERSIONED_MEMBERS: &str = "SELECT format('%I.%I', v.schema_name, v.table_name) FROM pg_catalog.ndb_versioned_tables v \
     JOIN pg_namespace n ON n.nspname = v.schema_name JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = v.table_name \
     JOIN pg_depend d ON d.classid = 1259 AND d.objid = c.oid AND d.deptype = 'e' ORDER BY 1";

/// The tables that the server has set aside. `versioned`: those that have a history.
pub async fn set_aside(client: &Client, tables: &[Table], versioned: &[String]) -> Vec<String> {
    let mut found = Vec::new();
    for Table { name, .. } in tables {
        let past = if versioned.contains(name) {
            format!("; SELECT 1 FROM {name} FOR SYSTEM_TIME ALL LIMIT 1")
        } else {
            String::new()
        };
        let probe = format!("SELECT 1 FROM {name} LIMIT 1{past}");
        // Any other failure comes again when the rows are read.
        if let Err(error) = client.simple_query(&probe).await
            && error.code() == Some(&SqlState::DATA_CORRUPTED)
            && told(&error).contains("set aside")
        {
            eprintln!("left out: the rows of table {name}: {}", told(&error));
            found.push(name.clone());
        }
    }
    found
}

/// The cold tables among `tables` whose files cannot be read.
pub async fn cold_rows(client: &Client, tables: &[Table]) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for row in ask(client, COLD_TABLES).await? {
        let name = row.text(0);
        if tables.iter().any(|own| own.name == name)
            && let Some(damage) = damage_of_cold(client, name).await
        {
            eprintln!("left out: the rows of table {name}: {damage}");
            found.push(name.to_owned());
        }
    }
    Ok(found)
}

/// Reads all values of a cold table, and returns the error if a file is damaged or missing, or its store cannot be reached.
pub async fn damage_of_cold(client: &Client, table: &str) -> Option<String> {
    let probe = format!("SELECT max(length(ROW(t.*)::text)) FROM {table} t");
    let error = client.simple_query(&probe).await.err()?;
    let is_of_files = [SqlState::DATA_CORRUPTED, SqlState::IO_ERROR].contains(error.code()?);
    is_of_files.then(|| told(&error))
}

/// The incremental views that have rows from before the present or a former retention of a source. The `REFRESH` of a load cannot compute those.
pub async fn frozen_buckets(client: &Client, dump: &Dump) -> Result<Vec<String>> {
    let mut found: Vec<String> = Vec::new();
    if dump.schema_only || dump.allow_incomplete {
        return Ok(found);
    }
    let (rows, mut buckets) = (ask(client, AGING_VIEWS).await?, Vec::new());
    for row in &rows {
        if shows_time(row.text(3), row.text(2).parse()?, row.text(5)) {
            buckets.push((row.text(0), row.text(1)));
        }
    }
    for row in &rows {
        let (view, column) = (row.text(0), row.text(1));
        // If a view freezes buckets and its query does not show which column has them, each time counts.
        let may_be_bucket = row.field(6).is_some() && buckets.iter().all(|own| own.0 != view);
        let is_bucket = buckets.contains(&(view, column)) || may_be_bucket;
        if !is_bucket || row.field(4).or(row.field(6)).is_none() {
            continue;
        }
        let [retention, frozen] = [4, 6].map(|at| row.field(at).map_or("NULL".to_owned(), literal));
        let probe = format!(
            "SELECT 1 FROM {view} WHERE {column} < greatest(now() - least({retention}::interval, '6000 years'), \
             {frozen}::timestamptz) LIMIT 1"
        );
        if !found.iter().any(|own| own == view) && !ask(client, &probe).await?.is_empty() {
            eprintln!(
                "left out: the frozen buckets of {view}\n  only a backup keeps them; --allow-incomplete accepts the loss"
            );
            found.push(view.to_owned());
        }
    }
    Ok(found)
}

/// Whether the column `number` of a query, which counts from 1, is the column `time` of a source, or a bucket of it.
fn shows_time(query: &str, number: usize, time: &str) -> bool {
    let mut words = Words::printed(query);
    words.through("SELECT");
    let items = list(words.until(&["FROM"]));
    items.get(number - 1).is_some_and(|item| {
        let names = identifiers(Words::printed(item).until(&["AS"]));
        let is_bucket = ["time_bucket", "date_bin", "date_trunc"]
            .iter()
            .any(|own| names.contains(*own));
        names.contains(time) && (is_bucket || !item.contains('('))
    })
}

/// Names the other things that no dump can have. It first waits until triggers and webhooks have read all earlier commits, so
/// it must run before the dump's transaction.
pub async fn undumpable(client: &Client, dump: &Dump) -> Result<Vec<String>> {
    let mut found = Vec::new();
    if dump.postgres || dump.allow_incomplete {
        return Ok(found);
    }
    let lists = [
        (UNLISTABLE_PROVIDERS, "auth provider", dump.no_privileges),
        (UNDUMPED_SUBSCRIPTIONS, "subscription", dump.schema_only),
        (PEER_STAMPS, "the peers' stamps of table", dump.schema_only),
        (VERSIONED_MEMBERS, "the history of table", dump.schema_only),
    ];
    for (sql, what, _) in lists.into_iter().filter(|(_, _, is_left_out)| !is_left_out) {
        let rows = ask(client, sql).await?;
        found.extend(rows.iter().map(|row| format!("{what} {}", row.text(0))));
    }
    if !dump.schema_only && !dump.no_owner {
        found.extend(unread_events(client).await?);
    }
    for what in &found {
        eprintln!("the dump lacks {what}\n  --allow-incomplete accepts the loss");
    }
    Ok(found)
}

async fn unread_events(client: &Client) -> Result<Vec<String>> {
    let mut found = Vec::new();
    ask(client, CONSUMER_WAIT).await?;
    for row in ask(client, CONSUMERS).await? {
        let wait = format!("WAIT FOR CONSUMER {}", row.text(0));
        // A restored copy must not call the receivers of its original.
        if row.text(3) != "held"
            && let Err(error) = client.simple_query(&wait).await
            // A follower cannot wait.
            && error.code() != Some(&SqlState::FEATURE_NOT_SUPPORTED)
            && !is_idle_webhook(client, row.text(1), row.field(4)).await?
        {
            let (name, why) = (row.text(1), told(&error));
            found.push(format!("the events that wait for {name}: {why}"));
        }
    }
    ask(client, "SET statement_timeout = 0").await?;
    let consumers = ask(client, CONSUMERS).await?;
    let failed = consumers.iter().filter(|row| row.text(2) != "0");
    found.extend(failed.map(|row| format!("the dead letters of {}", row.text(1))));
    Ok(found)
}

/// Whether `consumer` is a webhook whose source has no event from the commit `position` on. It may be paused.
async fn is_idle_webhook(client: &Client, consumer: &str, position: Option<&str>) -> Result<bool> {
    let (webhooks, name) = (
        ask(client, "SHOW WEBHOOKS").await?,
        consumer.strip_prefix("webhook "),
    );
    let Some(webhook) = webhooks.iter().find(|own| own.field(0) == name) else {
        return Ok(false);
    };
    let (source, since) = (quoted(webhook.text(3)), position.unwrap_or("0"));
    let probe = match webhook.text(1) {
        "stream" => format!("SELECT op FROM STREAM {source} SINCE {since} LIMIT 1"),
        _ => format!("SELECT 1 FROM {}.{source} LIMIT 1", quoted(webhook.text(2))),
    };
    Ok(ask(client, &probe).await.is_ok_and(|rows| rows.is_empty()))
}

/// Whether the role is no superuser, and the dump would otherwise have a model, a webhook or an auth provider.
pub async fn lacks_objects_of_superusers(client: &Client, dump: &Dump) -> Result<bool> {
    let shown = ask(client, "SHOW is_superuser").await?;
    if dump.postgres || dump.allow_incomplete || shown.iter().any(|row| row.text(0) == "on") {
        return Ok(false);
    }
    let lists = [
        ("SHOW MODELS", false),
        ("SHOW WEBHOOKS", dump.no_owner),
        (
            "SELECT name FROM pg_catalog.ndb_auth_providers",
            dump.no_privileges,
        ),
    ];
    for (sql, is_left_out) in lists {
        if !is_left_out && !ask(client, sql).await?.is_empty() {
            eprintln!(
                "the dump is incomplete\n  dump as a superuser, or accept the loss with --allow-incomplete"
            );
            return Ok(true);
        }
    }
    Ok(false)
}
