//! The options of synced tables. They come last, so that the load writes no stamps.
//!
//! Stamps, conflicts and subscriptions are the state of one database, and are left out.

use anyhow::Result;
use tokio_postgres::Client;

use super::{Dump, Gap, Object, Script, ask, literal};

const TABLES: &str = "SELECT quote_ident(schema_name) || '.' || quote_ident(table_name), retention, counters \
     FROM pg_catalog.ndb_synced_tables ORDER BY 1";

pub async fn read(client: &Client, dump: &Dump) -> Result<Script> {
    let mut out: Script = Script::default();
    if dump.postgres {
        return Ok(out);
    }
    for subscription in ask(
        client,
        "SELECT name FROM pg_catalog.ndb_subscriptions \
         UNION SELECT subname::text FROM pg_catalog.pg_subscription ORDER BY 1",
    )
    .await?
    {
        eprintln!(
            "left out: subscription {}; its tables become plain ones",
            subscription.text(0)
        );
    }
    for table in ask(client, TABLES).await? {
        let (name, retention) = (table.text(0), literal(table.text(1)));
        let counters = table
            .field(2)
            .map(|list| format!(", sync_counters = {}", literal(list)));
        let counters = counters.unwrap_or_default();
        let options = format!("sync = true, sync_retention = {retention}{counters}");
        out.set_options(Gap::After, &Object::new("TABLE", name), &options)?;
    }
    Ok(out)
}
