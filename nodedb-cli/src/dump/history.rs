//! The periods of a dump, and the histories of its system-versioned tables.
//!
//! A table is loaded as a plain one. Its versions go into a temporary table, from which `ADD SYSTEM VERSIONING USING` takes
//! them. That comes before the definitions that may read the past.

use std::io::Write;

use anyhow::Result;
use tokio_postgres::Client;

use super::item::Kind;
use super::schema::Table;
use super::{Dump, Gap, Object, Script, ask, copy_rows, literal, table};

const TABLE: &str = "quote_ident(schema_name) || '.' || quote_ident(table_name)";
const OWN_COLUMNS: [(&str, &str); 6] = [
    ("row_start", "timestamptz"),
    ("row_end", "timestamptz"),
    ("row_start_commit", "bigint"),
    ("row_end_commit", "bigint"),
    ("row_start_role", "text"),
    ("row_end_role", "text"),
];

/// The names of the system-versioned tables.
pub async fn tables(client: &Client) -> Result<Vec<String>> {
    let query = format!("SELECT {TABLE} FROM pg_catalog.ndb_versioned_tables");
    let rows = ask(client, &query).await?;
    Ok(rows.iter().map(|row| row.text(0).to_owned()).collect())
}

/// Dumps the history of each system-versioned table in `tables`. Call it in the transaction that has read the current rows.
/// `lost` names the tables that cannot be read, which get an empty history.
pub async fn write(
    client: &Client,
    dump: &Dump,
    tables: &[Table],
    lost: &[String],
    out: &mut Script<impl Write>,
) -> Result<()> {
    let find = |name: &str| tables.iter().find(|table| table.name == name);
    let versioned =
        format!("SELECT {TABLE}, since, retention FROM pg_catalog.ndb_versioned_tables ORDER BY 1");
    for row in ask(client, &versioned).await? {
        let Some(Table {
            name,
            columns,
            generated,
            ..
        }) = find(row.text(0))
        else {
            continue;
        };
        if dump.postgres {
            eprintln!("left out: the history of table {name}");
            continue;
        }
        let add = "ADD SYSTEM VERSIONING";
        let versioning =
            table::property(name, Kind::Versioning, add, [add, "DROP SYSTEM VERSIONING"]);
        let mut retention: Script = Script::default();
        if let Some(time) = row.field(2).map(literal) {
            for option in Object::new("TABLE", name).options(&format!("history_retention = {time}"))
            {
                retention.define(Gap::None, option.under(&versioning.key))?;
            }
        }
        if dump.schema_only {
            out.define(Gap::After, versioning)?;
            out.append(&retention)?;
            continue;
        }
        // A generated column may be part of the key.
        let stored = [&columns[..], generated].concat();
        let data = stored.join(", ");
        // `coalesce` drops a column's domain. Old versions need not satisfy the constraints that it has now.
        let unchecked = stored
            .iter()
            .map(|column| format!("coalesce({column}, NULL) AS {column}"));
        let unchecked = unchecked.collect::<Vec<_>>().join(", ");
        let declared = OWN_COLUMNS
            .map(|(column, of)| format!("NULL::{of} AS {column}"))
            .join(", ");

        let query = format!("SELECT {unchecked}, {declared} FROM {name}");
        out.command(
            Gap::None,
            &format!("CREATE TEMPORARY TABLE ndb_versions AS {query} WITH NO DATA"),
        )?;
        let own = OWN_COLUMNS.map(|(column, _)| column).join(", ");
        if !lost.contains(name) {
            let versions = format!("(SELECT {data}, {own} FROM {name} FOR SYSTEM_TIME ALL)");
            copy_rows(client, &versions, "ndb_versions", out).await?;
        }
        let sql = format!(
            "{} USING ndb_versions SINCE {}",
            versioning.sql,
            literal(row.text(1))
        );
        out.define_by(Gap::None, &sql, [versioning])?;
        out.append(&retention)?;
        out.command(Gap::After, "DROP TABLE ndb_versions")?;
    }
    Ok(())
}

/// Returns the statements that restore the `PERIOD FOR` definitions of tables. A dump first creates each period as a check
/// constraint, which these statements then replace. So they must run after the constraints are created.
pub async fn periods(client: &Client, dump: &Dump, tables: &[Table]) -> Result<Script> {
    let query = format!(
        "SELECT {TABLE}, quote_ident(period_name), quote_ident(start_column), quote_ident(end_column) FROM pg_catalog.ndb_periods ORDER BY 1"
    );
    let mut out: Script = Script::default();
    for row in ask(client, &query).await?.iter().filter(|_| !dump.postgres) {
        let [table, name, start, end] = [0, 1, 2, 3].map(|at| row.text(at));
        if tables.iter().any(|known| known.name == table) {
            let add = format!("DROP CONSTRAINT {name}, ADD PERIOD FOR {name} ({start}, {end})");
            let drop = format!("DROP PERIOD FOR {name}");
            out.define(
                Gap::After,
                table::property(table, Kind::Period, "PERIOD", [&add, &drop]),
            )?;
        }
    }
    Ok(out)
}
