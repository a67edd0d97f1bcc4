//! The extensions of a dump. They come before everything that may use them, and create their own members.

use std::collections::BTreeSet;
use std::io::Write;

use anyhow::Result;
use tokio_postgres::Client;

use super::item::{Item, Kind};
use super::{Dump, Gap, Object, Row, Script, ask, copy_rows, literal};

/// Name, schema, whether the comment was changed, the comment, the version unless it is the default, and the OID.
/// Every new database has `plpgsql`.
const EXTENSIONS: &str = "SELECT quote_ident(e.extname), quote_ident(n.nspname), \
     d.description IS DISTINCT FROM a.comment, d.description, nullif(e.extversion, a.default_version), e.oid \
     FROM pg_extension e JOIN pg_namespace n ON n.oid = e.extnamespace \
     LEFT JOIN pg_available_extensions a ON a.name = e.extname \
     LEFT JOIN pg_description d ON d.objoid = e.oid AND d.classoid = 3079 \
     WHERE e.extname <> 'plpgsql' ORDER BY 1";
/// An extension, and one that it requires or that creates its schema.
const REQUIREMENTS: &str = "SELECT objid, refobjid FROM pg_depend WHERE classid = 3079 AND refclassid = 3079 \
     UNION SELECT e.oid, d.refobjid FROM pg_extension e \
     JOIN pg_depend d ON d.objid = e.extnamespace AND d.classid = 2615 AND d.deptype = 'e'";
/// A table, and one that its foreign keys refer to.
const REFERENCES: &str = "SELECT conrelid, confrelid FROM pg_constraint WHERE contype = 'f'";
/// The OID of each routine, relation, cast, operator and rule that a script has created, and the name of a relation.
/// Built-in objects have lower OIDs.
const MEMBERS: &str = "SELECT d.objid, quote_ident(n.nspname) || '.' || quote_ident(c.relname) FROM pg_depend d \
     LEFT JOIN pg_class c ON c.oid = d.objid AND d.classid = 1259 LEFT JOIN pg_namespace n ON n.oid = c.relnamespace \
     WHERE d.deptype = 'e' AND d.classid IN (1255, 1259, 2605, 2617, 2618) AND d.objid >= 1048576";
/// The name, the condition, the kind, the columns and the OID of each relation whose contents belong into a dump. The rows
/// of a partitioned table are those of its partitions.
const DUMPED: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), u.condition, c.relkind, \
     (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute \
     WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''), c.oid \
     FROM pg_extension e CROSS JOIN unnest(e.extconfig, e.extcondition) WITH ORDINALITY u (relation, condition, place) \
     JOIN pg_class c ON c.oid = u.relation JOIN pg_namespace n ON n.oid = c.relnamespace \
     WHERE c.relkind <> 'p' ORDER BY e.oid, u.place";

/// The extensions with members that can have privileges, other than built-in ones.
const GRANTING: &str = "SELECT DISTINCT e.extname FROM pg_extension e JOIN pg_depend d ON d.refobjid = e.oid AND d.deptype = 'e' \
     WHERE d.classid = 2615 OR d.classid IN (1255, 1259) AND d.objid >= 1048576 ORDER BY 1";
/// A block that revokes what has been granted on the members of the extensions in `$names`. Everybody may run a routine
/// by default, so that stays.
const REVOCATION: &str = "DECLARE statement text; BEGIN FOR statement IN
    SELECT DISTINCT format('REVOKE ALL ON %s FROM %s CASCADE', o.name,
        CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END)
    FROM (SELECT 1259 AS class, oid, 'TABLE ' || oid::regclass AS name, relowner AS owner, relacl AS acl FROM pg_class
        UNION ALL SELECT 1259, c.oid, 'TABLE ' || c.oid::regclass, relowner, attacl
        FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
        UNION ALL SELECT 1255, oid, 'ROUTINE ' || oid::regprocedure, proowner, proacl FROM pg_proc
        UNION ALL SELECT 2615, oid, 'SCHEMA ' || oid::regnamespace, nspowner, nspacl FROM pg_namespace) o
    JOIN pg_depend d ON d.classid = o.class AND d.objid = o.oid AND d.deptype = 'e'
    JOIN pg_extension e ON e.oid = d.refobjid CROSS JOIN aclexplode(o.acl) a
    WHERE e.extname IN ($names) AND a.grantee <> o.owner AND (a.grantee <> 0 OR o.class <> 1255)
LOOP EXECUTE statement; END LOOP; END";

/// For each policy and trigger of a member that the role can alter: the statement that drops it, and the member. The copies of
/// partitions go with their originals, and `INSTEAD OF` triggers are not dumped.
const DROPS: &str = "SELECT format('DROP %s IF EXISTS %I ON %s', o.kind, o.name, c.oid::regclass), c.oid::regclass::text \
     FROM (SELECT 'POLICY' AS kind, polname AS name, polrelid AS relation FROM pg_policy \
     UNION ALL SELECT 'TRIGGER', tgname, tgrelid FROM pg_trigger WHERE NOT tgisinternal AND tgparentid = 0 AND (tgtype & 64) = 0) o \
     JOIN pg_class c ON c.oid = o.relation JOIN pg_depend d ON d.classid = 1259 AND d.objid = c.oid AND d.deptype = 'e' \
     WHERE d.objid >= 1048576 AND pg_has_role(c.relowner, 'USAGE') ORDER BY 1";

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

/// Runs `query`, and puts each row after those that it needs, except in a cycle. The rows have an OID in the column `at`.
/// The query `edges` returns an OID and one that it needs.
async fn in_order(client: &Client, query: &str, at: usize, edges: &str) -> Result<Vec<Row>> {
    let (mut waiting, mut sorted) = (ask(client, query).await?, Vec::new());
    if waiting.len() < 2 {
        return Ok(waiting);
    }
    let edges = ask(client, edges).await?;
    while !waiting.is_empty() {
        let oids = BTreeSet::from_iter(waiting.iter().map(|own| own.text(at)));
        let is_open = |edge: &&Row| edge.text(0) != edge.text(1) && oids.contains(edge.text(1));
        let blocked = BTreeSet::from_iter(edges.iter().filter(is_open).map(|edge| edge.text(0)));
        let ready = waiting
            .iter()
            .position(|own| !blocked.contains(own.text(at)));
        sorted.push(waiting.remove(ready.unwrap_or(0)));
    }
    Ok(sorted)
}

/// Writes the rows of the tables that extensions have marked with `pg_extension_config_dump`. Returns the marked sequences.
pub(super) async fn write_rows(
    client: &Client,
    out: &mut Script<impl Write>,
) -> Result<Vec<String>> {
    let mut sequences = Vec::new();
    // Their foreign keys exist already.
    for own in in_order(client, DUMPED, 4, REFERENCES).await? {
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

/// Makes room for the policies and triggers of members, and returns these members. What a user has added or changed cannot be
/// told from what the scripts create, so a dump has all of them. A plan leaves members alone.
pub(super) async fn drop_rules(
    client: &Client,
    dump: &Dump,
    out: &mut Script,
) -> Result<BTreeSet<String>> {
    let mut members = BTreeSet::new();
    if !dump.is_for_plan() {
        for row in ask(client, DROPS).await? {
            out.command(Gap::None, row.text(0))?;
            members.insert(row.text(1).to_owned());
        }
    }
    Ok(members)
}

/// Writes a statement that undoes the grants of the scripts. The dump then grants what is still in force, so a privilege
/// that was revoked does not come back.
pub(super) async fn undo_grants(client: &Client, dump: &Dump, out: &mut Script) -> Result<()> {
    let extensions = ask(client, GRANTING).await?;
    if dump.no_privileges || extensions.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(extensions.iter().map(|own| literal(own.text(0))));
    let block = REVOCATION.replace("$names", &names.join(", "));
    // The name of an extension could contain a tag.
    let tag = (0..)
        .map(|n| format!("$revoke{n}$"))
        .find(|tag| !block.contains(tag));
    let tag = tag.unwrap_or_default();
    out.command(Gap::Before, &format!("DO {tag}{block}{tag}"))
}

pub(super) async fn write(client: &Client, dump: &Dump, out: &mut Script) -> Result<()> {
    for extension in in_order(client, EXTENSIONS, 5, REQUIREMENTS).await? {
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
