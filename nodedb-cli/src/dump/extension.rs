//! The extensions of a dump. They come before everything that may use them.

use anyhow::Result;
use tokio_postgres::Client;

use super::{Dump, Script, ask, literal};

/// Name, schema, whether the comment was changed, and the comment. Every new database has `plpgsql`.
const EXTENSIONS: &str = "SELECT quote_ident(e.extname), quote_ident(n.nspname), \
     d.description IS DISTINCT FROM a.comment, d.description \
     FROM pg_extension e JOIN pg_namespace n ON n.oid = e.extnamespace \
     JOIN pg_available_extensions a ON a.name = e.extname \
     LEFT JOIN pg_description d ON d.objoid = e.oid AND d.classoid = 3079 \
     WHERE e.extname <> 'plpgsql' ORDER BY 1";

pub(super) async fn write(client: &Client, dump: &Dump, out: &mut Script) -> Result<()> {
    for extension in ask(client, EXTENSIONS).await? {
        let (name, schema) = (extension.text(0), extension.text(1));
        // They do not come with PostgreSQL, and tables with their types are left out too.
        if dump.postgres && matches!(name, "postgis" | "vector") {
            continue;
        }
        writeln!(
            out,
            "CREATE EXTENSION IF NOT EXISTS {name} WITH SCHEMA {schema};\n"
        )?;
        if extension.text(2) == "t" {
            let comment = extension.field(3).map_or("NULL".to_owned(), literal);
            writeln!(out, "COMMENT ON EXTENSION {name} IS {comment};\n")?;
        }
    }
    Ok(())
}
