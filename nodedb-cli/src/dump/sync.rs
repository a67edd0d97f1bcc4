//! The options of synced tables, and peers. They come last, so that the load writes no stamps.
//!
//! Stamps, conflicts and the subscriptions of offline sync are the state of one database, and are left out.

use anyhow::Result;
use tokio_postgres::Client;

use super::item::Kind;
use super::item::secret::Secret;
use super::{Dump, Gap, Object, Script, ask, literal, quoted};

const TABLES: &str = "SELECT quote_ident(schema_name) || '.' || quote_ident(table_name), retention, counters, peers \
     FROM pg_catalog.ndb_synced_tables ORDER BY 1";
/// Only a superuser sees any.
const PEERS: &str = "SELECT p.name, connection, key, address, database, url \
     FROM pg_catalog.ndb_peers p LEFT JOIN pg_catalog.ndb_peer_secrets s ON s.name = p.name ORDER BY 1";
const PEER_TABLES: &str = "SELECT peer, quote_ident(schema_name) || '.' || quote_ident(table_name) \
     FROM pg_catalog.ndb_peer_tables ORDER BY 1, 2";

/// The name, the connection, the publications, `disable_on_error` and the slot. Those of offline sync have only a name.
const SUBSCRIPTIONS: &str = "SELECT subname::text, subconninfo, (SELECT string_agg(quote_ident(p), ', ' ORDER BY n) \
     FROM unnest(subpublications) WITH ORDINALITY u (p, n)), subdisableonerr::text, subslotname::text FROM pg_catalog.pg_subscription \
     UNION ALL SELECT name, NULL, NULL, NULL, NULL FROM pg_catalog.ndb_subscriptions ORDER BY 1";

/// A subscription gets no slot, so a copy of the database neither reads nor drops that of the original. It is not an item of
/// the schema.
async fn write_subscriptions(client: &Client, dump: &Dump, out: &mut Script) -> Result<()> {
    for row in ask(client, SUBSCRIPTIONS).await? {
        let name = quoted(row.text(0));
        let connection = row
            .field(1)
            .filter(|own| !own.is_empty() && !dump.schema_only);
        let Some(connection) = connection.map(literal) else {
            eprintln!("left out: subscription {name}; its tables become plain ones");
            continue;
        };
        let (publications, disables) = (row.text(2), row.text(3));
        let sql = format!(
            "CREATE SUBSCRIPTION {name} CONNECTION {connection} PUBLICATION {publications} \
             WITH (connect = false, slot_name = NONE, disable_on_error = {disables})"
        );
        let slot = row.field(4).unwrap_or("NONE");
        out.comment(&format!(
            "To follow again, set the password and slot_name (it was {slot}), then ENABLE and REFRESH PUBLICATION."
        ))?;
        out.command(Gap::After, &sql)?;
    }
    Ok(())
}

/// A peer gets its tables last, after it was disabled. So a copy of the database pulls nothing unasked.
async fn write_peers(client: &Client, dump: &Dump, out: &mut Script) -> Result<()> {
    let tables = ask(client, PEER_TABLES).await?;
    for peer in ask(client, PEERS).await? {
        let object = Object::new("PEER", &quoted(peer.text(0)));
        let target = match peer.field(2) {
            None => {
                let with_login = Secret::new(&object, "LOGIN", peer.text(1)).written(dump);
                format!(
                    "CONNECTION {}",
                    with_login.unwrap_or_else(|| literal(peer.text(5)))
                )
            }
            Some(key) => {
                let address = peer
                    .field(3)
                    .map(|own| format!(" ADDRESS {}", literal(own)));
                let database = peer
                    .field(4)
                    .map(|own| format!(" DATABASE {}", quoted(own)));
                let clauses = String::from_iter(address.into_iter().chain(database));
                format!("KEY {}{clauses}", literal(key))
            }
        };
        out.define(Gap::Before, object.created(Kind::Replaceable, &target))?;
        out.comment("Enable this peer only if the database replaces the one that was dumped.")?;
        out.command(Gap::None, &format!("ALTER {object} DISABLE"))?;
        for table in tables.iter().filter(|own| own.text(0) == peer.text(0)) {
            let what = format!("TABLE {}", table.text(1));
            let item = object.property(
                Kind::Setting,
                &what,
                [&format!("ADD {what}"), &format!("DROP {what}")],
            );
            out.define(Gap::None, item)?;
        }
    }
    Ok(())
}

pub async fn read(client: &Client, dump: &Dump) -> Result<Script> {
    let mut out: Script = Script::default();
    if dump.postgres {
        return Ok(out);
    }
    write_subscriptions(client, dump, &mut out).await?;
    for table in ask(client, TABLES).await? {
        let (name, retention) = (table.text(0), literal(table.text(1)));
        let counters = table
            .field(2)
            .map(|list| format!(", sync_counters = {}", literal(list)));
        let counters = counters.unwrap_or_default();
        let mode = if table.text(3) == "t" {
            "'peers'"
        } else {
            "true"
        };
        let options = format!("sync = {mode}, sync_retention = {retention}{counters}");
        out.set_options(Gap::After, &Object::new("TABLE", name), &options)?;
    }
    if !dump.no_peers {
        write_peers(client, dump, &mut out).await?;
    }
    Ok(out)
}
