//! The triggers of a dump, with their states and comments.

use std::fmt::Write;

use anyhow::Result;
use tokio_postgres::Client;

use super::{ask_definitions, literal};

/// The table or view, the name, the definition, the state and the comment.
const TRIGGERS: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), quote_ident(t.tgname), \
     pg_get_triggerdef(t.oid), t.tgenabled, obj_description(t.oid, 'pg_trigger') \
     FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY 1, 2";

/// `is_dumped`: whether the dump has the relation of this name.
pub async fn write(
    client: &Client,
    is_dumped: impl Fn(&str) -> bool,
    out: &mut String,
) -> Result<()> {
    for trigger in ask_definitions(client, TRIGGERS, &[2])
        .await?
        .iter()
        .filter(|row| is_dumped(row.text(0)))
    {
        let (table, name) = (trigger.text(0), trigger.text(1));
        writeln!(out, "{};\n", trigger.text(2))?;
        let states = [
            ("D", "DISABLE"),
            ("R", "ENABLE REPLICA"),
            ("A", "ENABLE ALWAYS"),
        ];
        if let Some((_, words)) = states.iter().find(|(letter, _)| *letter == trigger.text(3)) {
            writeln!(out, "ALTER TABLE {table} {words} TRIGGER {name};\n")?;
        }
        if !trigger.text(4).is_empty() {
            writeln!(
                out,
                "COMMENT ON TRIGGER {name} ON {table} IS {};\n",
                literal(trigger.text(4))
            )?;
        }
    }
    Ok(())
}
