//! The options of a tablespace that let others read its files.

use anyhow::Result;
use tokio_postgres::Client;

use super::item::Kind;
use super::{Dump, Gap, Object, Script, ask, quoted};

/// Only a superuser's dump has the tablespace.
const OPTIONS: &str = "SELECT spcname, split_part(one, '=', 1) FROM pg_catalog.pg_tablespace, unnest(spcoptions) AS o (one) \
     WHERE one LIKE '%=on' AND current_setting('is_superuser') = 'on' ORDER BY 1, 2";

pub async fn read(client: &Client, dump: &Dump) -> Result<Script> {
    let mut out = Script::default();
    if dump.postgres {
        return Ok(out);
    }
    for row in ask(client, OPTIONS).await? {
        let (object, name) = (Object::new("TABLESPACE", &quoted(row.text(0))), row.text(1));
        let (set, reset) = (format!("SET ({name} = on)"), format!("RESET ({name})"));
        out.define(
            Gap::After,
            object.property(Kind::Setting, name, [&set, &reset]),
        )?;
    }
    Ok(out)
}
