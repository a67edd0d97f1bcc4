//! Finds what a dump lacks although no option has asked for that. Each function prints its reasons, and the dump then ends
//! with an error.
//!
//! Rows are tried before the dump's transaction begins, because a failure there would end the whole dump.

use anyhow::Result;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::schema::Table;
use super::{Dump, ask, literal, told};
use crate::words::{Words, identifiers, list};

pub const COLD_TABLES: &str = "SELECT format('%I.%I', schemaname, tablename) FROM pg_catalog.pg_tables \
     WHERE tablespace IS NOT NULL ORDER BY 1";

/// A row for each incremental view with data, each of its dates and timestamps, and each source with a retention. It has the
/// view, the column and its number, the view's query, the retention, and the source's time column.
const AGING_VIEWS: &str = "SELECT DISTINCT v.oid::regclass::text, quote_ident(a.attname), a.attnum, pg_get_viewdef(v.oid), \
     substr(o.text, 11), coalesce((SELECT substr(t, 13) FROM unnest(s.reloptions) t WHERE starts_with(t, 'time_column=')), \
     (SELECT k.attname::text FROM pg_partitioned_table p JOIN pg_attribute k ON k.attrelid = p.partrelid \
     AND k.attnum = p.partattrs[0] WHERE p.partrelid = s.oid)) \
     FROM pg_class v JOIN pg_attribute a ON a.attrelid = v.oid JOIN pg_rewrite r ON r.ev_class = v.oid \
     JOIN pg_depend d ON d.objid = r.oid AND d.classid = 'pg_rewrite'::regclass \
     JOIN pg_class s ON s.oid = d.refobjid CROSS JOIN LATERAL unnest(s.reloptions) o (text) \
     WHERE v.relkind = 'm' AND v.relispopulated AND 'incremental=true' = ANY (v.reloptions) \
     AND a.attnum > 0 AND a.atttypid IN (1082, 1114, 1184) AND starts_with(o.text, 'retention=') ORDER BY 1";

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

/// The incremental views that have rows from before the retention of a source. The `REFRESH` of a load cannot compute those.
pub async fn frozen_buckets(client: &Client, dump: &Dump) -> Result<Vec<String>> {
    let mut found: Vec<String> = Vec::new();
    if dump.schema_only || dump.allow_incomplete {
        return Ok(found);
    }
    for row in ask(client, AGING_VIEWS).await? {
        if !shows_time(row.text(3), row.text(2).parse()?, row.text(5)) {
            continue;
        }
        let (view, column, retention) = (row.text(0), row.text(1), literal(row.text(4)));
        let probe = format!(
            "SELECT 1 FROM {view} WHERE {column} < now() - least({retention}::interval, '6000 years') LIMIT 1"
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
