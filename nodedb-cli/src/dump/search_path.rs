//! The search path of the session that loads a dump (S3).
//!
//! An empty path keeps the objects of the target from capturing the dump's names. But the quoted body of a function may expect
//! `public`, and PostgreSQL also needs that schema for the operators of extensions.

use anyhow::Result;
use tokio_postgres::Client;

use super::item::{Item, Kind};
use super::{Dump, Gap, Script, ask, literal};

const EMPTY: &str = "SET search_path = ''";
/// Puts `public` into PostgreSQL's path, unless a role with fewer rights than the loading one has or can create objects there.
const PUBLIC_IF_SAFE: &str = "DO $$ DECLARE other name := (SELECT r.rolname FROM pg_roles r, pg_namespace n
    WHERE n.nspname = 'public' AND r.rolname !~ '^pg_' AND NOT pg_has_role(r.oid, current_user, 'MEMBER')
    AND (pg_has_role(r.oid, n.nspowner, 'MEMBER') OR has_schema_privilege(r.oid, n.oid, 'CREATE') OR (r.oid, n.oid) IN (
        SELECT proowner, pronamespace FROM pg_proc UNION SELECT oprowner, oprnamespace FROM pg_operator
        UNION SELECT typowner, typnamespace FROM pg_type)) LIMIT 1); BEGIN
    IF other IS NULL THEN PERFORM set_config('search_path', 'public', false); ELSE
    RAISE WARNING 'schema public is not searched, because role % has or can create objects in it', other
    USING HINT = 'If an operator or a function is not found, load the dump as the owner of a new database, with no CREATE on public for others.'; END IF; END $$";
/// The owners of relations, routines and property graphs, as a list of names.
const OWNERS: &str = "SELECT string_agg(quote_ident(rolname), ', ' ORDER BY rolname) FROM pg_roles WHERE oid IN (\
    SELECT relowner FROM pg_class WHERE relpersistence <> 't' UNION SELECT proowner FROM pg_proc p \
    JOIN pg_namespace n ON n.oid = p.pronamespace WHERE n.nspname NOT LIKE 'pg\\_%') \
    OR rolname IN (SELECT owner FROM ndb_property_graphs)";

/// Returns the statements that set the search path at the beginning of a dump.
pub(super) fn initial(dump: &Dump) -> Result<Script> {
    let mut out: Script = Script::default();
    out.command(Gap::None, EMPTY)?;
    if dump.postgres {
        out.command(Gap::None, PUBLIC_IF_SAFE)?;
    }
    out.empty_line()?;
    Ok(out)
}

/// Writes the statements that fill materialized views. They run with `public` in the search path. Only roles that own
/// something in the dump are trusted: a refresh fails if it uses an object of any other role.
pub(super) async fn refresh(
    client: &Client,
    dump: &Dump,
    views: &[&str],
    out: &mut Script,
) -> Result<()> {
    let refresh = |view| format!("REFRESH MATERIALIZED VIEW {view}");
    if dump.postgres || views.is_empty() {
        return views
            .iter()
            .try_for_each(|view| out.command(Gap::None, &refresh(view)));
    }
    let found = ask(client, OWNERS).await?;
    let owners = found.first().filter(|_| !dump.no_owner);
    let owners = literal(owners.map_or("", |row| row.text(0)));
    let trust = format!("SET trusted_owners = {owners}");
    let (public, reset) = ("SET search_path = public", "RESET trusted_owners");
    out.command(Gap::Before, &trust)?;
    out.command(Gap::None, public)?;
    for view in views {
        let sql = refresh(view);
        let alone = format!("{trust}; {public};\n{sql};\n{EMPTY}; {reset}");
        let item = Item::property(Kind::Refresh, "ROWS", view, &alone);
        out.define_by(Gap::None, &sql, [item.compared_by("")])?;
    }
    out.command(Gap::None, EMPTY)?;
    out.command(Gap::None, reset)
}
