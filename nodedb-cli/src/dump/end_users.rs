//! What a dump has for end users: the opened objects, the auth providers, and the budgets of their roles. It also has the
//! budgets that several roles share, which a copy of the roles lacks.
//!
//! They come last, so that no end user logs in to a database that is half loaded. A provider is loaded disabled, because
//! the copy may be meant for tests.

use anyhow::Result;
use tokio_postgres::Client;

use super::item::secret::{HIDDEN, Secret, public_url};
use super::item::{Item, Kind};
use super::{Dump, Gap, Object, Script, ask, literal, quoted};

const OPENED: &str = "SELECT kind, object FROM pg_catalog.ndb_restricted_access ORDER BY 1, 2";
const BUDGETS: &str = "SELECT role_name, is_total, string_agg(name || ' = ' || quote_literal(value), ', ' ORDER BY name), role_name \
     FROM pg_catalog.ndb_budgets WHERE NOT is_default AND name <> 'payer' AND role_name IN (SELECT unnest(roles) FROM pg_catalog.ndb_auth_providers) \
     AND role_name NOT IN (SELECT rolname FROM pg_catalog.pg_roles WHERE rolsuper) GROUP BY 1, 2 ORDER BY 1, 2";
/// Like [`BUDGETS`], for the roles that have a payer or are one. Last, the payer or else the role itself.
const SHARED: &str = "SELECT role_name, is_total, string_agg(name || ' = ' || quote_literal(value), ', ' ORDER BY name), \
     coalesce(min(value) FILTER (WHERE name = 'payer'), role_name) FROM pg_catalog.ndb_budgets WHERE NOT is_default \
     AND (name = 'payer' OR role_name IN (SELECT value FROM pg_catalog.ndb_budgets WHERE name = 'payer')) \
     AND role_name NOT IN (SELECT rolname FROM pg_catalog.pg_roles WHERE rolsuper) GROUP BY 1, 2 ORDER BY 1, 2";
const PROVIDERS: &str = "SELECT p.name, issuer, audience, role_claim, jwks, secret, \
     string_agg(quote_ident(r), ', ' ORDER BY n) FILTER (WHERE NOT rolsuper), min(n) FILTER (WHERE rolsuper), enabled \
     FROM pg_catalog.ndb_auth_providers p LEFT JOIN pg_catalog.ndb_auth_secrets s ON s.name = p.name, \
     unnest(p.roles) WITH ORDINALITY AS u (r, n), pg_catalog.pg_roles WHERE rolname = r GROUP BY 1, 2, 3, 4, 5, 6, 9 ORDER BY 1";

/// The beginning of each statement that sets a budget.
pub const BUDGET_BLOCK: &str = "DO 'BEGIN IF NOT EXISTS (SELECT FROM pg_catalog.ndb_budgets";

/// Returns the `ALTER ROLE` within a statement that sets a budget, or `None` for any other statement.
pub fn change_of_budget(statement: &str) -> Option<String> {
    let block = crate::split::skip_blank(statement).strip_prefix(BUDGET_BLOCK)?;
    let (_, change) = block
        .strip_suffix("; END IF; END'")?
        .split_once("WHERE NOT rolsuper) THEN ")?;
    Some(change.replace("''", "'"))
}

/// Writes a statement for each row of [`BUDGETS`] or [`SHARED`]. Roles belong to the server, so these are not items of the
/// schema, and they change no budget or payer that the target has set. The target may also lack the roles.
async fn write_budgets(client: &Client, query: &str, out: &mut Script) -> Result<()> {
    for row in ask(client, query).await? {
        let [role, payer] = [0, 3].map(|at| literal(row.text(at)));
        let is_total = row.text(1) == "t";
        let conflict = if role == payer {
            format!("role_name = {role} AND (is_total = {is_total} OR name = 'payer')")
        } else {
            format!("(role_name = {role} OR name = 'payer' AND value = {role})")
        };
        let total = if is_total { "TOTAL " } else { "" };
        let (name, limits) = (quoted(row.text(0)), row.text(2));
        let rest = format!(
            " WHERE NOT is_default AND {conflict}) \
             AND ARRAY[{role}, {payer}] <@ ARRAY(SELECT rolname::text FROM pg_catalog.pg_roles WHERE NOT rolsuper) \
             THEN ALTER ROLE {name} {total}BUDGET ({limits}); END IF; END"
        );
        let rest = rest.replace('\'', "''");
        out.command(Gap::After, &format!("{BUDGET_BLOCK}{rest}'"))?;
    }
    Ok(())
}

/// Builds the statements. Only a superuser can create providers and budgets, so the dump of another role leaves them out.
pub async fn read(client: &Client, dump: &Dump) -> Result<Script> {
    let mut out: Script = Script::default();
    if dump.postgres || dump.no_privileges {
        return Ok(out);
    }
    for row in ask(client, OPENED).await? {
        let (what, object) = ("RESTRICTED ACCESS", Object::new(row.text(0), row.text(1)));
        let [grant, revoke] = ["GRANT", "REVOKE"].map(|verb| format!("{verb} {what} ON {object}"));
        let item = Item::property(Kind::Setting, what, &object.key, &grant);
        out.define(Gap::After, item.removed_by(revoke))?;
    }
    let providers = ask(client, PROVIDERS).await?;
    let shown = ask(client, "SHOW is_superuser").await?;
    let is_superuser = shown.iter().any(|row| row.text(0) == "on");
    if is_superuser && !dump.schema_only {
        write_budgets(client, SHARED, &mut out).await?;
    }
    if providers.is_empty() || !is_superuser {
        for row in providers {
            eprintln!("left out: auth provider {}", row.text(0));
        }
        return Ok(out);
    }
    write_budgets(client, BUDGETS, &mut out).await?;
    let enabled = providers.iter().filter(|row| row.text(8) == "t");
    let issuers = std::collections::BTreeSet::from_iter(enabled.map(|row| row.text(1)));
    let shared = if issuers.len() > 1 {
        " SHARED SUBJECTS"
    } else {
        ""
    };
    for row in &providers {
        let name = quoted(row.text(0));
        // A role that has become a superuser cannot be listed. Without the first role, its tokens would get the second.
        match row.field(7) {
            Some("1") => {
                eprintln!("left out: auth provider {name}, whose first role is a superuser");
                continue;
            }
            Some(_) => {
                eprintln!("left out: the superusers among the roles of auth provider {name}")
            }
            None => {}
        }
        let roles = row.text(6);
        let [issuer, audience, claim] = [1, 2, 3].map(|at| literal(row.text(at)));
        let object = Object::new("AUTH PROVIDER", &name);
        let secret = Secret::new(&object, "SECRET", row.text(5));
        let (whole, public) = (row.text(4), public_url(row.text(4)));
        let url = Secret::new(
            &object,
            "URL PARAMETERS",
            if whole == public { "" } else { whole },
        );
        let (written, compared) = if row.field(4).is_some() {
            let set = url.written(dump).unwrap_or_else(|| literal(&public));
            (format!("JWKS {set}"), format!("JWKS {}", literal(&public)))
        } else {
            (secret.clause(dump), format!("SECRET {HIDDEN}"))
        };
        let clauses = |keys: &str| {
            format!(
                "ISSUER {issuer} AUDIENCE {audience} {keys} ROLES ({roles}) ROLE CLAIM {claim}{shared}"
            )
        };
        let state = if dump.is_for_plan() && row.text(8) == "t" {
            ""
        } else {
            " DISABLE"
        };
        let item = object.created(Kind::AuthProvider, &(clauses(&written) + state));
        let (sql, item) = (item.sql.clone(), item.compared_by(&clauses(&compared)));
        let items = [
            Some(item),
            secret.item(|text| format!("SECRET {text}")),
            url.item(|text| format!("JWKS {text}")),
        ];
        out.comment(
            "Remove DISABLE, or run ALTER AUTH PROVIDER … ENABLE, to let its users log in.",
        )?;
        out.define_by(Gap::After, &sql, items.into_iter().flatten())?;
    }
    Ok(out)
}
