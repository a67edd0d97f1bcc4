//! Collations, text search configurations, statistics objects, the types of typed tables, and the comments of domain constraints.

use anyhow::Result;
use tokio_postgres::Client;

use super::item::Kind;
use super::{Dump, Gap, Object, Script, access, ask, literal, table};

/// The name, the locale of ICU if there is one, the owner, the comment and whether it is deterministic.
const COLLATIONS: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.collname), c.colliculocale, \
     quote_ident(pg_get_userbyid(c.collowner)), obj_description(c.oid, 'pg_collation'), c.collisdeterministic \
     FROM pg_collation c JOIN pg_namespace n ON n.oid = c.collnamespace WHERE n.nspname <> 'pg_catalog' \
     AND c.oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e' AND classid = 3456) ORDER BY 1";
/// The OID, the name, the owner and the comment.
const CONFIGURATIONS: &str = "SELECT c.oid, quote_ident(n.nspname) || '.' || quote_ident(c.cfgname), \
     quote_ident(pg_get_userbyid(c.cfgowner)), obj_description(c.oid, 'pg_ts_config') \
     FROM pg_ts_config c JOIN pg_namespace n ON n.oid = c.cfgnamespace WHERE n.nspname <> 'pg_catalog' \
     AND c.oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e' AND classid = 3602) ORDER BY 2";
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

/// Writes the collations, with their owners.
pub async fn write_collations(client: &Client, dump: &Dump, out: &mut Script) -> Result<()> {
    for row in ask(client, COLLATIONS).await? {
        let object = Object::new("COLLATION", row.text(0));
        let equality = if row.text(4) == "t" {
            ""
        } else {
            ", deterministic = false"
        };
        let options = match row.field(1).map(literal) {
            Some(locale) => format!("(provider = icu, locale = {locale}{equality})"),
            None => "(locale = 'C')".to_owned(),
        };
        out.define(Gap::After, object.created(Kind::Collation, &options))?;
        if let Some(comment) = row.field(3) {
            out.define(Gap::After, object.comment(comment))?;
        }
        access::write_owner(&object, row.text(2), dump, out)?;
    }
    Ok(())
}

/// Writes the text search configurations, with their owners.
pub async fn write_configurations(client: &Client, dump: &Dump, out: &mut Script) -> Result<()> {
    let all = ask(client, CONFIGURATIONS).await?;
    if all.is_empty() {
        return Ok(());
    }
    let mappings = ask(client, MAPPINGS).await?;
    for row in all {
        let object = Object::new("TEXT SEARCH CONFIGURATION", row.text(1));
        let parser = "(PARSER = pg_catalog.\"default\")";
        out.define(Gap::After, object.created(Kind::Container, parser))?;
        for own in mappings.iter().filter(|own| own.text(0) == row.text(0)) {
            let what = format!("MAPPING FOR {}", own.text(1));
            let (add, drop) = (
                format!("ADD {what} WITH {}", own.text(2)),
                format!("DROP {what}"),
            );
            out.define(
                Gap::After,
                object.property(Kind::Replaceable, &what, [&add, &drop]),
            )?;
        }
        if let Some(comment) = row.field(3) {
            out.define(Gap::After, object.comment(comment))?;
        }
        access::write_owner(&object, row.text(2), dump, out)?;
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
        let object = Object::new("STATISTICS", row.text(1));
        let item = object.item(Kind::Replaceable, row.text(2));
        out.define(Gap::Before, item.part_of(row.text(0)))?;
        if row.text(3) != "-1" {
            let [set, reset] = [row.text(3), "-1"].map(|own| format!("SET STATISTICS {own}"));
            out.define(
                Gap::Before,
                object.property(Kind::Setting, "TARGET", [&set, &reset]),
            )?;
        }
        if let Some(comment) = row.field(4) {
            out.define(Gap::Before, object.comment(comment))?;
        }
    }
    for row in ask(client, TYPED)
        .await?
        .iter()
        .filter(|row| is_dumped(row.text(0)))
    {
        let of = format!("OF {}", row.text(1));
        let item = table::property(row.text(0), Kind::Replaceable, "OF", [&of, "NOT OF"]);
        out.define(Gap::Before, item)?;
    }
    for row in ask(client, DOMAIN_COMMENTS).await? {
        let (domain, name) = (row.text(0), row.text(1));
        // Only the statement has the word `DOMAIN`, which the key of the constraint's item lacks.
        let mut object = Object::new("CONSTRAINT", &format!("{name} ON {domain}"));
        object.name = format!("{name} ON DOMAIN {domain}");
        out.define(Gap::Before, object.comment(row.text(2)))?;
    }
    Ok(())
}
