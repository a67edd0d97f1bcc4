//! The settings of tables and indexes that only the catalog shows, and that their definitions lack.

use anyhow::Result;
use tokio_postgres::Client;

use super::{Dump, Script, ask, literal, quoted};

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

/// The indexes of partitioned tables that some partition lacks. They follow the partitions, which would otherwise get them.
const UNFINISHED: &str = "SELECT pg_get_indexdef(c.oid) FROM pg_catalog.pg_index i \
     JOIN pg_catalog.pg_class c ON c.oid = i.indexrelid \
     WHERE c.relkind = 'I' AND NOT i.indisvalid AND NOT i.indisunique ORDER BY c.oid";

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
        writeln!(
            out,
            "\nALTER TABLE {} REPLICA IDENTITY {identity};",
            row.text(0)
        )?;
    }
    for index in ask(client, UNFINISHED).await? {
        writeln!(out, "\n{};", index.text(0))?;
    }
    for row in ask(client, INDEXES).await? {
        let (schema, index) = (row.text(0), row.text(2));
        let table = format!("{schema}.{}", row.text(1));
        if !is_dumped(&table) {
            continue;
        }
        for (at, clause) in [(3, "REPLICA IDENTITY USING INDEX"), (4, "CLUSTER ON")] {
            if row.text(at) == "t" {
                writeln!(out, "\nALTER TABLE {table} {clause} {index};")?;
            }
        }
        for (name, value) in row
            .text(5)
            .split(',')
            .filter_map(|pair| pair.split_once('='))
        {
            writeln!(
                out,
                "\nALTER INDEX {schema}.{index} SET ({} = {});",
                quoted(name),
                literal(value)
            )?;
        }
    }
    Ok(())
}
