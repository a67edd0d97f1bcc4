//! The extensions of a dump. They come before everything that may use them, and create their own members.

use std::collections::BTreeSet;
use std::io::Write;

use anyhow::Result;
use tokio_postgres::Client;

use super::item::{Item, Kind};
use super::{Dump, Gap, Object, Row, Script, ask, copy_rows, literal};

/// Name, schema, whether the comment was changed, the comment, and the version unless it is the default.
/// Every new database has `plpgsql`. An extension that requires others follows them.
const EXTENSIONS: &str = "SELECT quote_ident(e.extname), quote_ident(n.nspname), \
     d.description IS DISTINCT FROM a.comment, d.description, nullif(e.extversion, a.default_version) \
     FROM pg_extension e JOIN pg_namespace n ON n.oid = e.extnamespace \
     LEFT JOIN pg_available_extensions a ON a.name = e.extname \
     LEFT JOIN pg_description d ON d.objoid = e.oid AND d.classoid = 3079 \
     WHERE e.extname <> 'plpgsql' ORDER BY CASE WHEN e.oid IN \
     (SELECT objid FROM pg_depend WHERE classid = 3079 AND refclassid = 3079) THEN e.oid::int8 ELSE 0 END, 1";
/// The OID of each routine, relation, cast, operator and rule that a script has created, and the name of a relation.
/// Built-in objects have lower OIDs.
const MEMBERS: &str = "SELECT d.objid, quote_ident(n.nspname) || '.' || quote_ident(c.relname) FROM pg_depend d \
     LEFT JOIN pg_class c ON c.oid = d.objid AND d.classid = 1259 LEFT JOIN pg_namespace n ON n.oid = c.relnamespace \
     WHERE d.deptype = 'e' AND d.classid IN (1255, 1259, 2605, 2617, 2618) AND d.objid >= 1048576";
/// The name, the condition, the kind and the columns of each relation whose contents belong into a dump.
const DUMPED: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), u.condition, c.relkind, \
     (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute \
     WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = '') \
     FROM pg_extension e CROSS JOIN unnest(e.extconfig, e.extcondition) WITH ORDINALITY u (relation, condition, place) \
     JOIN pg_class c ON c.oid = u.relation JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY e.oid, u.place";

/// The routines and relations that belong to extensions.
pub struct Members(Vec<Row>);

impl Members {
    pub async fn read(client: &Client) -> Result<Members> {
        ask(client, MEMBERS).await.map(Members)
    }

    pub fn oids(&self) -> BTreeSet<String> {
        self.0.iter().map(|own| own.text(0).to_owned()).collect()
    }

    /// Returns the rows that do not begin with the OID of a member.
    pub fn others(&self, rows: &[Row]) -> Vec<Row> {
        let oids = self.oids();
        let others = rows.iter().filter(|own| !oids.contains(own.text(0)));
        others.cloned().collect()
    }

    pub fn has_relation(&self, name: &str) -> bool {
        self.0.iter().any(|own| own.field(1) == Some(name))
    }
}

/// Writes the rows of the tables that extensions have marked with `pg_extension_config_dump`. Returns the marked sequences.
pub(super) async fn write_rows(
    client: &Client,
    out: &mut Script<impl Write>,
) -> Result<Vec<String>> {
    let mut sequences = Vec::new();
    for own in ask(client, DUMPED).await? {
        let [name, condition, kind, columns] = [0, 1, 2, 3].map(|at| own.text(at));
        if kind == "S" {
            sequences.push(name.to_owned());
        } else {
            let source = format!("(SELECT {columns} FROM {name} {condition})");
            copy_rows(client, &source, &format!("{name} ({columns})"), out).await?;
        }
    }
    Ok(sequences)
}

pub(super) async fn write(client: &Client, dump: &Dump, out: &mut Script) -> Result<()> {
    for extension in ask(client, EXTENSIONS).await? {
        let (name, schema) = (extension.text(0), extension.text(1));
        // They do not come with PostgreSQL, and tables with their types are left out too.
        if dump.postgres && matches!(name, "postgis" | "vector") {
            continue;
        }
        let object = Object::new("EXTENSION", name);
        let mut sql = format!("CREATE EXTENSION IF NOT EXISTS {name} WITH SCHEMA {schema}");
        sql.extend(
            extension
                .field(4)
                .map(|version| format!(" VERSION {}", literal(version))),
        );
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
