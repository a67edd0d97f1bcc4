//! The triggers of a dump, with their states and comments.

use anyhow::Result;
use tokio_postgres::Client;

use super::item::{Item, Kind};
use super::table::{self, Column};
use super::{Dump, Gap, Object, Row, Script, ask};

/// The table or view, the name, the definition, the state, the comment and the owner of the table. Then whether it is the copy
/// that a partition has; these follow their originals. Last, whether it is in [`INSTEAD`].
const TRIGGERS: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), quote_ident(t.tgname), \
     pg_get_triggerdef(t.oid), t.tgenabled, obj_description(t.oid, 'pg_trigger'), \
     quote_ident(pg_get_userbyid(c.relowner)), t.tgparentid <> 0, (t.tgtype & 64) <> 0 \
     FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid JOIN pg_namespace n ON n.oid = c.relnamespace \
     WHERE NOT t.tgisinternal ORDER BY 7, cardinality(partition_ancestors(c.oid)), 1, 2";

/// The tables whose foreign keys `DISABLE TRIGGER ALL` has switched off.
const UNCHECKED: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname) \
     FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid JOIN pg_namespace n ON n.oid = c.relnamespace \
     WHERE t.tgisinternal AND t.tgenabled = 'D' ORDER BY 1";

/// A query for the defaults and the `INSTEAD OF` triggers of views: the view's OID, whether it is a trigger, the name of the
/// column or trigger, and the definition. They are dumped right after their views, because a routine with a `BEGIN ATOMIC`
/// body may write to such a view.
pub const OF_VIEWS: &str = "SELECT tgrelid, true, quote_ident(tgname), pg_get_triggerdef(oid) FROM pg_trigger WHERE (tgtype & 64) <> 0 \
     UNION ALL SELECT c.oid, false, quote_ident(a.attname), pg_get_expr(d.adbin, d.adrelid) \
     FROM pg_attrdef d JOIN pg_class c ON c.oid = d.adrelid AND c.relkind = 'v' \
     JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = d.adnum ORDER BY 2, 3";

/// The item for a row of [`OF_VIEWS`].
pub fn of_view(view: &str, part: &Row) -> Item {
    let (name, definition) = (part.text(2), part.text(3));
    if part.text(1) == "t" {
        let object = Object::new("TRIGGER", &format!("{name} ON {view}"));
        object.item(Kind::Trigger, definition).part_of(view)
    } else {
        Column::new("VIEW", view, name).default(definition)
    }
}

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
    // Before the triggers exist, because each has a state of its own. So has each partition.
    for row in ask(client, UNCHECKED).await? {
        let table = row.text(0);
        if is_dumped(table) {
            let [set, reset] = ["DISABLE", "ENABLE"]
                .map(|own| format!("ALTER TABLE ONLY {table} {own} TRIGGER ALL"));
            let item = Item::property(Kind::Setting, "STATE OF FOREIGN KEYS", table, &set);
            early.define(Gap::After, item.in_table(table).removed_by(reset))?;
        }
    }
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
        let object = Object::new("TRIGGER", &format!("{name} ON {table}"));
        let item = object.item(Kind::Trigger, definition).part_of(table);
        match (is_async, dump.no_owner) {
            _ if is_copy || trigger.text(7) == "t" => {}
            (false, _) => out.define(Gap::After, item)?,
            (true, false) => {
                out.command(Gap::None, "BEGIN")?;
                out.set_owner(Gap::None, &Object::new("TABLE", table), owner)?;
                out.define(Gap::None, item)?;
                out.command(Gap::After, "COMMIT")?;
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
            let [what, set, reset] =
                ["STATE OF", words, "ENABLE"].map(|own| format!("{own} TRIGGER {name}"));
            let mut state = table::property(table, Kind::Setting, &what, [&set, &reset]);
            if is_copy {
                // The copy that a partition has of a trigger is dropped with the original.
                state.removal = None;
            } else {
                state = state.under(&object.key);
            }
            out.define(Gap::After, state)?;
        }
        if !trigger.text(4).is_empty() {
            out.define(Gap::After, object.comment(trigger.text(4)))?;
        }
    }
    Ok(late)
}
