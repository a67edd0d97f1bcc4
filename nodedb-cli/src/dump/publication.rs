//! The publications of a dump. Each table and schema of one is an item, so a plan changes a publication in place.
//!
//! Replication slots are positions in one server's log, and are left out.

use anyhow::Result;
use tokio_postgres::Client;

use super::item::{Item, Kind};
use super::{Dump, Gap, Object, Row, Script, access, ask, literal};

/// The OID, the name, the owner, whether it has all tables, and the two options.
const PUBLICATIONS: &str = "SELECT oid, quote_ident(pubname), quote_ident(pg_get_userbyid(pubowner)), puballtables, \
     concat_ws(', ', CASE WHEN pubinsert THEN 'insert' END, CASE WHEN pubupdate THEN 'update' END, \
     CASE WHEN pubdelete THEN 'delete' END, CASE WHEN pubtruncate THEN 'truncate' END), pubviaroot::text \
     FROM pg_catalog.pg_publication ORDER BY 2";
/// The publication, the table, its column list and its row filter.
const TABLES: &str = "SELECT r.prpubid, quote_ident(n.nspname) || '.' || quote_ident(c.relname), \
     (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_catalog.pg_attribute \
     WHERE attrelid = r.prrelid AND attnum = ANY (r.prattrs)), pg_get_expr(r.prqual, r.prrelid) \
     FROM pg_catalog.pg_publication_rel r JOIN pg_catalog.pg_class c ON c.oid = r.prrelid \
     JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace ORDER BY 2";
/// The publication and the schema.
const SCHEMAS: &str = "SELECT p.pnpubid, quote_ident(n.nspname) FROM pg_catalog.pg_publication_namespace p \
     JOIN pg_catalog.pg_namespace n ON n.oid = p.pnnspid ORDER BY 2";

pub async fn read(client: &Client, dump: &Dump) -> Result<Script> {
    let mut out = Script::default();
    let all = ask(client, PUBLICATIONS).await?;
    if dump.postgres || all.is_empty() {
        for own in all {
            eprintln!("left out: publication {}", own.text(1));
        }
        return Ok(out);
    }
    let (tables, schemas) = (ask(client, TABLES).await?, ask(client, SCHEMAS).await?);
    for own in all {
        let object = Object::new("PUBLICATION", own.text(1));
        let created = match own.text(3) {
            "t" => format!("CREATE {object} FOR ALL TABLES"),
            _ => format!("CREATE {object}"),
        };
        out.define(Gap::Before, object.item(Kind::Publication, &created))?;
        let (actions, is_via_root) = (literal(own.text(4)), own.text(5));
        let options = format!("publish = {actions}, publish_via_partition_root = {is_via_root}");
        let set = format!("ALTER {object} SET ({options})");
        let item = Item::property(Kind::Setting, "OPTIONS", &object.key, &set);
        out.define(Gap::None, item)?;
        let is_own = |part: &&Row| part.text(0) == own.text(0);
        for table in tables.iter().filter(is_own) {
            let name = table.text(1);
            let columns = table.field(2).map(|list| format!(" ({list})"));
            let filter = table.field(3).map(|text| format!(" WHERE ({text})"));
            let clauses = String::from_iter(columns.into_iter().chain(filter));
            let item = part(&object, &format!("TABLE {name}"), &clauses);
            out.define(Gap::None, item.needing(name))?;
        }
        for schema in schemas.iter().filter(is_own) {
            let schema = Object::new("SCHEMA", schema.text(1));
            let item = part(&object, &format!("TABLES IN {schema}"), "");
            out.define(Gap::None, item.needing(&schema.key))?;
        }
        access::write_owner(&object, own.text(2), dump, &mut out)?;
    }
    Ok(out)
}

fn part(publication: &Object, what: &str, clauses: &str) -> Item {
    let (add, drop) = (format!("ADD {what}{clauses}"), format!("DROP {what}"));
    let item = publication.property(Kind::Publication, what, [&add, &drop]);
    item.named(&publication.name)
}
