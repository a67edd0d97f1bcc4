//! Foreign keys that rows violate although the catalog calls them valid (C1).
//!
//! Such rows are written under `DISABLE TRIGGER ALL` or `session_replication_role`. The dump adds their key as `NOT VALID`.

use anyhow::Result;
use tokio_postgres::Client;

use super::{Script, ask};

/// One row for each column of a valid foreign key: the key's OID, its table, name and definition, the referenced table, the
/// two columns, and whether it is `MATCH FULL`. The last field follows the referencing column, so that `=` compares as the
/// key does: by the type and the collation of the referenced column.
const KEYS: &str = "SELECT k.oid, k.conrelid::regclass::text, quote_ident(k.conname), pg_get_constraintdef(k.oid), \
     k.confrelid::regclass::text, quote_ident(a.attname), quote_ident(b.attname), k.confmatchtype = 'f', \
     concat(CASE WHEN t.base = 1042 THEN '::pg_catalog.bpchar' \
     WHEN t.base = 700 AND s.base <> 701 THEN '::pg_catalog.float4' END, \
     CASE WHEN a.attcollation NOT IN (0, b.attcollation) AND b.attcollation <> 0 \
     THEN ' COLLATE ' || b.attcollation::regcollation::text END) \
     FROM pg_constraint k CROSS JOIN LATERAL unnest(k.conkey, k.confkey) u (own, other) \
     JOIN pg_attribute a ON a.attrelid = k.conrelid AND a.attnum = u.own \
     JOIN pg_attribute b ON b.attrelid = k.confrelid AND b.attnum = u.other \
     LEFT JOIN (SELECT oid, coalesce(nullif(typbasetype, 0), oid) AS base FROM pg_type) s ON s.oid = a.atttypid \
     LEFT JOIN (SELECT oid, coalesce(nullif(typbasetype, 0), oid) AS base FROM pg_type) t ON t.oid = b.atttypid \
     WHERE k.contype = 'f' AND k.convalidated ORDER BY k.oid";

/// Returns `after`, the statements that add the foreign keys, with `NOT VALID` for those that a row violates. Call it in the
/// transaction that reads the rows. `lost` names the tables whose rows the dump lacks.
pub async fn marked(client: &Client, after: &Script, lost: &[String]) -> Result<Script> {
    let mut marked = after.clone();
    for columns in ask(client, KEYS)
        .await?
        .chunk_by(|a, b| a.text(0) == b.text(0))
    {
        let [table, name, definition, to] = [1, 2, 3, 4].map(|at| columns[0].text(at));
        let is_lost = |table: &str| lost.iter().any(|own| own == table);
        let statement = format!("ALTER TABLE {table} ADD CONSTRAINT {name} {definition}");
        if is_lost(table) || !after.has(&statement) {
            continue;
        }
        let given = Vec::from_iter(columns.iter().map(|own| format!("o.{}", own.text(5))));
        let equal = columns
            .iter()
            .zip(&given)
            .map(|(own, given)| format!("p.{} = {given}{}", own.text(6), own.text(8)));
        let (equal, given) = (Vec::from_iter(equal).join(" AND "), given.join(", "));
        let is_checked = match columns[0].text(7) {
            "t" => format!("num_nonnulls({given}) > 0"),
            _ => format!("num_nulls({given}) = 0"),
        };
        let orphan = format!(
            "SELECT 1 FROM {table} o WHERE {is_checked} AND NOT EXISTS (SELECT FROM {to} p WHERE {equal}) LIMIT 1"
        );
        if is_lost(to) || !ask(client, &orphan).await?.is_empty() {
            eprintln!("foreign key {name} of {table} is written as NOT VALID: a row has no parent");
            marked.extend_statement(&statement, " NOT VALID");
        }
    }
    Ok(marked)
}
