//! The triggers of a dump, with their states and comments.

use anyhow::Result;
use tokio_postgres::Client;

use super::{Dump, Script, ask, literal};

/// The table or view, the name, the definition, the state, the comment and the owner of the table. Then whether it is the copy
/// that a partition has; these follow their originals. Last, whether it is in [`INSTEAD`].
const TRIGGERS: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), quote_ident(t.tgname), \
     pg_get_triggerdef(t.oid), t.tgenabled, obj_description(t.oid, 'pg_trigger'), \
     quote_ident(pg_get_userbyid(c.relowner)), t.tgparentid <> 0, (t.tgtype & 64) <> 0 \
     FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid JOIN pg_namespace n ON n.oid = c.relnamespace \
     ORDER BY 7, cardinality(partition_ancestors(c.oid)), 1, 2";

/// A query for the statements that create the defaults and the `INSTEAD OF` triggers of views, each with its view's OID.
/// They are dumped right after their views, because a routine with a `BEGIN ATOMIC` body may write to such a view.
pub const OF_VIEWS: &str = "SELECT tgrelid, pg_get_triggerdef(oid) FROM pg_trigger WHERE (tgtype & 64) <> 0 \
     UNION ALL SELECT c.oid, format('ALTER VIEW %I.%I ALTER COLUMN %I SET DEFAULT %s', \
     n.nspname, c.relname, a.attname, pg_get_expr(d.adbin, d.adrelid)) \
     FROM pg_attrdef d JOIN pg_class c ON c.oid = d.adrelid AND c.relkind = 'v' \
     JOIN pg_namespace n ON n.oid = c.relnamespace \
     JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = d.adnum ORDER BY 2";

/// Writes ordinary triggers to `early`, and returns a separate script for async triggers. `is_dumped` tells whether
/// the dump contains a relation.
///
/// An async trigger runs as its table's owner, so the returned script must follow all owners and grants. The script
/// creates a trigger only if its table has the original owner. This keeps the trigger from running as the role that
/// loads the dump.
pub async fn write(
    client: &Client,
    dump: &Dump,
    is_dumped: impl Fn(&str) -> bool,
    early: &mut Script,
) -> Result<Script> {
    let mut late: Script = Script::default();
    for trigger in ask(client, TRIGGERS)
        .await?
        .iter()
        .filter(|row| is_dumped(row.text(0)))
    {
        let (table, name) = (trigger.text(0), trigger.text(1));
        let (definition, owner) = (trigger.text(2), trigger.text(5));
        let is_async = definition.contains(" ASYNC EXECUTE FUNCTION ");
        let out = if is_async { &mut late } else { &mut *early };
        let is_copy = trigger.text(6) == "t";
        match (is_async, dump.no_owner) {
            _ if is_copy || trigger.text(7) == "t" => {}
            (false, _) => writeln!(out, "{definition};\n")?,
            (true, false) => {
                writeln!(out, "BEGIN;")?;
                writeln!(out, "ALTER TABLE {table} OWNER TO {owner};")?;
                writeln!(out, "{definition};")?;
                writeln!(out, "COMMIT;\n")?;
            }
            (true, true) => {
                eprintln!("left out: async trigger {name} on {table}");
                continue;
            }
        }
        let states = [
            ("O", "ENABLE"),
            ("D", "DISABLE"),
            ("R", "ENABLE REPLICA"),
            ("A", "ENABLE ALWAYS"),
        ];
        if let Some((_, words)) = states
            .iter()
            .find(|(letter, _)| *letter == trigger.text(3) && (is_copy || *letter != "O"))
        {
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
    Ok(late)
}
