//! The settings of tables and indexes that only the catalog shows, and that their definitions lack.

use anyhow::Result;
use tokio_postgres::Client;

use super::item::Kind;
use super::{Dump, Gap, Object, Script, ask, literal, quoted, table};

/// The relations with `REPLICA IDENTITY FULL` or `NOTHING`.
const IDENTITIES: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), c.relreplident \
     FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
     WHERE c.relkind IN ('r', 'p') AND c.relreplident IN ('f', 'n') ORDER BY 1";
/// The schema, the table and the index; whether it is the replica identity, and whether the table is clustered on it. Last,
/// its parameters if it belongs to a constraint.
const INDEXES: &str = "SELECT quote_ident(n.nspname), quote_ident(t.relname), quote_ident(c.relname), \
     i.indisreplident, i.indisclustered, CASE WHEN i.indexrelid IN \
     (SELECT conindid FROM pg_catalog.pg_constraint WHERE contype IN ('u', 'x')) THEN array_to_string(c.reloptions, ',') END \
     FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class c ON c.oid = i.indexrelid \
     JOIN pg_catalog.pg_class t ON t.oid = i.indrelid JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
     WHERE i.indisvalid AND (i.indisreplident OR i.indisclustered OR c.reloptions IS NOT NULL) ORDER BY 1, 3";

/// The condition for the indexes of partitioned tables that some partition lacks. They follow the partitions, which would
/// otherwise get them.
const UNFINISHED: &str =
    "c.relkind = 'I' AND NOT indisvalid AND NOT indisunique AND c.relpersistence <> 't'";

/// Dumps the table and index settings that `CREATE` statements omit, such as `REPLICA IDENTITY`. `is_dumped` tells
/// whether the dump contains a relation. Does nothing in a dump for PostgreSQL, which may lack the indexes.
pub async fn write(
    client: &Client,
    dump: &Dump,
    is_dumped: impl Fn(&str) -> bool,
    out: &mut Script,
) -> Result<()> {
    if dump.postgres {
        return Ok(());
    }
    let replica_identity = |table: &str, identity: &str| {
        let what = "REPLICA IDENTITY";
        let [set, reset] = [identity, "DEFAULT"].map(|own| format!("{what} {own}"));
        table::property(table, Kind::Setting, what, [&set, &reset])
    };
    for row in ask(client, IDENTITIES)
        .await?
        .iter()
        .filter(|row| is_dumped(row.text(0)))
    {
        let identity = if row.text(1) == "f" {
            "FULL"
        } else {
            "NOTHING"
        };
        out.define(Gap::Before, replica_identity(row.text(0), identity))?;
    }
    for index in ask(client, &table::indexes(UNFINISHED)).await? {
        let item = table::index(&index, index.text(7) == "t");
        out.define_by(Gap::Before, index.text(2), [item])?;
    }
    for row in ask(client, INDEXES).await? {
        let (schema, index) = (row.text(0), row.text(2));
        let table = format!("{schema}.{}", row.text(1));
        if !is_dumped(&table) {
            continue;
        }
        if row.text(3) == "t" {
            let identity = format!("USING INDEX {index}");
            out.define(Gap::Before, replica_identity(&table, &identity))?;
        }
        if row.text(4) == "t" {
            let actions = [&format!("CLUSTER ON {index}"), "SET WITHOUT CLUSTER"];
            let item = table::property(&table, Kind::Setting, "CLUSTER", actions);
            out.define(Gap::Before, item)?;
        }
        let index = Object::new("INDEX", &format!("{schema}.{index}"));
        for (name, value) in row
            .text(5)
            .split(',')
            .filter_map(|pair| pair.split_once('='))
        {
            let option = format!("{} = {}", quoted(name), literal(value));
            out.set_options(Gap::Before, &index, &option)?;
        }
    }
    Ok(())
}
