//! Collations, text search configurations, statistics objects, the types of typed tables, and the comments of domain constraints.

use anyhow::Result;
use nodedb_types::role::OWNER;
use tokio_postgres::Client;

use super::{Dump, Script, ask, literal};

/// The name, the locale of ICU if there is one, the owner, the comment and whether it is deterministic.
const COLLATIONS: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.collname), c.colliculocale, \
     quote_ident(pg_get_userbyid(c.collowner)), obj_description(c.oid, 'pg_collation'), c.collisdeterministic \
     FROM pg_collation c JOIN pg_namespace n ON n.oid = c.collnamespace WHERE n.nspname <> 'pg_catalog' ORDER BY 1";
/// The OID, the name, the owner and the comment.
const CONFIGURATIONS: &str = "SELECT c.oid, quote_ident(n.nspname) || '.' || quote_ident(c.cfgname), \
     quote_ident(pg_get_userbyid(c.cfgowner)), obj_description(c.oid, 'pg_ts_config') \
     FROM pg_ts_config c JOIN pg_namespace n ON n.oid = c.cfgnamespace WHERE n.nspname <> 'pg_catalog' ORDER BY 2";
/// The configuration, a kind of token and its dictionaries.
const MAPPINGS: &str = "SELECT m.mapcfg, quote_ident(t.alias), string_agg(m.mapdict::regdictionary::text, ', ' ORDER BY m.mapseqno) \
     FROM pg_ts_config_map m JOIN ts_token_type('default') t ON t.tokid = m.maptokentype \
     WHERE m.mapcfg >= 16384 GROUP BY 1, 2 ORDER BY 1, 2";
/// The table, the name, the definition, the target and the comment.
const STATISTICS: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), \
     quote_ident(n.nspname) || '.' || quote_ident(s.stxname), pg_get_statisticsobjdef(s.oid), s.stxstattarget, \
     obj_description(s.oid, 'pg_statistic_ext') FROM pg_statistic_ext s JOIN pg_class c ON c.oid = s.stxrelid \
     JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY 2";
/// The table and its type.
const TYPED: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), format_type(c.reloftype, NULL) \
     FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.reloftype <> 0 ORDER BY 1";
/// The domain, the constraint and the comment.
const DOMAIN_COMMENTS: &str = "SELECT format_type(c.contypid, NULL), quote_ident(c.conname), d.description \
     FROM pg_constraint c JOIN pg_description d ON d.objoid = c.oid AND d.classoid = 2606 WHERE c.contypid <> 0 ORDER BY 1, 2";

/// Writes the collations to `out`. Returns the statements that give them their owners.
pub async fn write_collations(client: &Client, dump: &Dump, out: &mut Script) -> Result<Script> {
    let mut owners: Script = Script::default();
    for row in ask(client, COLLATIONS).await? {
        let name = row.text(0);
        let equality = if row.text(4) == "t" {
            ""
        } else {
            ", deterministic = false"
        };
        match row.field(1).map(literal) {
            Some(locale) => writeln!(
                out,
                "CREATE COLLATION {name} (provider = icu, locale = {locale}{equality});\n"
            )?,
            None => writeln!(out, "CREATE COLLATION {name} (locale = 'C');\n")?,
        }
        if let Some(comment) = row.field(3) {
            writeln!(
                out,
                "COMMENT ON COLLATION {name} IS {};\n",
                literal(comment)
            )?;
        }
        if !dump.no_owner && row.text(2) != OWNER {
            writeln!(owners, "\nALTER COLLATION {name} OWNER TO {};", row.text(2))?;
        }
    }
    Ok(owners)
}

/// Writes the text search configurations to `out`, and the statements that give them their owners to `owners`.
pub async fn write_configurations(
    client: &Client,
    dump: &Dump,
    out: &mut Script,
    owners: &mut Script,
) -> Result<()> {
    let all = ask(client, CONFIGURATIONS).await?;
    if all.is_empty() {
        return Ok(());
    }
    let mappings = ask(client, MAPPINGS).await?;
    for row in all {
        let what = format!("TEXT SEARCH CONFIGURATION {}", row.text(1));
        writeln!(out, "CREATE {what} (PARSER = pg_catalog.\"default\");\n")?;
        for own in mappings.iter().filter(|own| own.text(0) == row.text(0)) {
            writeln!(
                out,
                "ALTER {what} ADD MAPPING FOR {} WITH {};\n",
                own.text(1),
                own.text(2)
            )?;
        }
        if let Some(comment) = row.field(3) {
            writeln!(out, "COMMENT ON {what} IS {};\n", literal(comment))?;
        }
        if !dump.no_owner && row.text(2) != OWNER {
            writeln!(owners, "\nALTER {what} OWNER TO {};", row.text(2))?;
        }
    }
    Ok(())
}

/// Writes what follows the tables and the constraints of domains. `is_dumped` tells whether the dump contains a table.
pub async fn write(
    client: &Client,
    is_dumped: impl Fn(&str) -> bool,
    out: &mut Script,
) -> Result<()> {
    for row in ask(client, STATISTICS)
        .await?
        .iter()
        .filter(|row| is_dumped(row.text(0)))
    {
        let name = row.text(1);
        writeln!(out, "\n{};", row.text(2))?;
        if row.text(3) != "-1" {
            writeln!(
                out,
                "\nALTER STATISTICS {name} SET STATISTICS {};",
                row.text(3)
            )?;
        }
        if let Some(comment) = row.field(4) {
            writeln!(
                out,
                "\nCOMMENT ON STATISTICS {name} IS {};",
                literal(comment)
            )?;
        }
    }
    for row in ask(client, TYPED)
        .await?
        .iter()
        .filter(|row| is_dumped(row.text(0)))
    {
        writeln!(out, "\nALTER TABLE {} OF {};", row.text(0), row.text(1))?;
    }
    for row in ask(client, DOMAIN_COMMENTS).await? {
        let (domain, name, comment) = (row.text(0), row.text(1), literal(row.text(2)));
        writeln!(
            out,
            "\nCOMMENT ON CONSTRAINT {name} ON DOMAIN {domain} IS {comment};"
        )?;
    }
    Ok(())
}
