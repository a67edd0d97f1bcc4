//! The extensions of a dump. They come before everything that may use them.

use anyhow::Result;
use tokio_postgres::Client;

use super::item::{Item, Kind};
use super::{Dump, Gap, Object, Script, ask, literal};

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
        let object = Object::new("EXTENSION", name);
        let sql = format!("CREATE EXTENSION IF NOT EXISTS {name} WITH SCHEMA {schema}");
        out.define(
            Gap::After,
            object.item(Kind::Extension, &sql).compared_by(schema),
        )?;
        if extension.text(2) == "t" {
            let text = extension.field(3).map_or("NULL".to_owned(), literal);
            // It has no removal, because an extension without this item has its own comment.
            let sql = format!("COMMENT ON {object} IS {text}");
            out.define(
                Gap::After,
                Item::property(Kind::Setting, "COMMENT", &object.key, &sql),
            )?;
        }
    }
    Ok(())
}
