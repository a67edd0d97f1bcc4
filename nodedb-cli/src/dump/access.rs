//! Owners, privileges, default privileges and row policies, as SQL. Roles belong to the server and are not dumped.
//!
//! Nothing is written for an object that the superuser `nodedb` owns and that has no grants: that is the default.
//! Otherwise `REVOKE ALL` takes a default privilege away, and `GRANT` adds one. The removal of an item revokes its grants. If
//! a default was taken, that leaves an item with only the `REVOKE`, whose removal gives the default back.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use nodedb_types::access::{Access, Grant, ObjectKind, Privileges};
use nodedb_types::acl::{self, AclItem};
use nodedb_types::role::OWNER;
use nodedb_types::{RoleId, name::PUBLIC};
use tokio_postgres::Client;

use super::item::{Item, Kind};
use super::routines::Routines;
use super::table::{self, Column};
use super::{Dump, Gap, Object, Row, Script, ask, quoted};

/// Kind, name as SQL reads it, owner, privileges, and whether a table or a column gives it its owner.
const RELATIONS: &str = "SELECT c.relkind, quote_ident(n.nspname) || '.' || quote_ident(c.relname) AS name, \
     pg_get_userbyid(c.relowner), array_to_string(c.relacl, E'\\n'), d.objid IS NOT NULL \
     FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
     LEFT JOIN pg_depend d ON d.objid = c.oid AND d.deptype IN ('a', 'i') AND d.classid = 1259 AND c.relkind = 'S' \
     WHERE c.relkind IN ('r', 'p', 'v', 'm', 'S') AND c.relpersistence <> 't' AND n.nspname NOT IN ('pg_catalog', 'information_schema') \
     ORDER BY c.oid";
const COLUMNS: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), quote_ident(a.attname), \
     pg_get_userbyid(c.relowner), array_to_string(a.attacl, E'\\n') \
     FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid \
     JOIN pg_namespace n ON n.oid = c.relnamespace \
     WHERE a.attacl IS NOT NULL AND c.relpersistence <> 't' ORDER BY a.attrelid, a.attnum";
const SCHEMAS: &str = "SELECT nspname, quote_ident(nspname), pg_get_userbyid(nspowner), \
     array_to_string(nspacl, E'\\n') FROM pg_namespace \
     WHERE nspname !~ '^pg_' AND nspname <> 'information_schema' ORDER BY oid";
const STREAMS: &str = "SELECT s.name, pg_get_userbyid(c.relowner), array_to_string(s.acl, E'\\n') \
     FROM ndb_streams s JOIN pg_class c ON c.oid = s.relid \
     WHERE s.acl IS NOT NULL AND c.relpersistence <> 't' ORDER BY s.name";
/// OID, signature, owner, privileges, comment, whether it is `SECURITY DEFINER`, and its kind as SQL says it.
const ROUTINES: &str = "SELECT p.oid, \
     quote_ident(n.nspname) || '.' || quote_ident(p.proname) || '(' || pg_get_function_identity_arguments(p.oid) || ')', \
     pg_get_userbyid(p.proowner), array_to_string(p.proacl, E'\\n'), d.description, p.prosecdef, \
     CASE p.prokind WHEN 'p' THEN 'PROCEDURE' ELSE 'FUNCTION' END \
     FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace \
     LEFT JOIN pg_description d ON d.objoid = p.oid AND d.classoid = 1255 \
     WHERE n.nspname <> 'pg_catalog' ORDER BY 7, 2";
/// Default privileges, except those for temporary schemas.
const DEFAULTS: &str = "SELECT pg_get_userbyid(d.defaclrole), quote_ident(n.nspname), d.defaclobjtype, \
     array_to_string(d.defaclacl, E'\\n') \
     FROM pg_default_acl d LEFT JOIN pg_namespace n ON n.oid = d.defaclnamespace \
     WHERE d.defaclnamespace = 0 OR n.nspname !~ '^pg_temp' ORDER BY 1, 2, 3";

/// The roles with whose privileges something can run during a load: the owners of tables, views, domains and `SECURITY DEFINER`
/// routines.
const ACTING: &str = "SELECT pg_get_userbyid(relowner) FROM pg_class WHERE relkind IN ('r', 'p', 'v') AND relpersistence <> 't' \
     UNION SELECT pg_get_userbyid(typowner) FROM pg_type WHERE typtype = 'd' \
     UNION SELECT pg_get_userbyid(proowner) FROM pg_proc WHERE prosecdef";

/// Tables whose rows policies guard, and whether they do so for the owner as well.
const GUARDED: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), c.relforcerowsecurity, \
     c.relrowsecurity FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
     WHERE (c.relrowsecurity OR c.relforcerowsecurity) AND c.relpersistence <> 't' ORDER BY c.oid";
/// Table, column and expression of each declared mask. Partitions get theirs from their table.
const MASKS: &str = "SELECT quote_ident(m.schema_name) || '.' || quote_ident(m.table_name), quote_ident(m.column_name), \
     m.expression FROM ndb_masks m JOIN pg_class c ON c.oid = m.relid \
     WHERE NOT m.is_derived AND NOT c.relispartition AND c.relpersistence <> 't' ORDER BY c.oid, 2";
/// Tables with row-level security or masks, whether it is enabled, and whether it is forced.
const PROTECTED: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), c.relrowsecurity, \
     c.relforcerowsecurity FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
     WHERE c.relrowsecurity OR c.oid IN (SELECT relid FROM ndb_masks)";
/// Tables whose writes are in the audit log.
const AUDITED: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname) \
     FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
     WHERE 'audit=true' = ANY (c.reloptions) AND c.relpersistence <> 't' ORDER BY c.oid";
/// Table, name, whether it is permissive, command, conditions, and a role; a row for each role.
const POLICIES: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), quote_ident(p.polname), \
     p.polpermissive, CASE p.polcmd WHEN 'r' THEN 'SELECT' WHEN 'a' THEN 'INSERT' WHEN 'w' THEN 'UPDATE' \
     WHEN 'd' THEN 'DELETE' ELSE 'ALL' END, pg_get_expr(p.polqual, p.polrelid), \
     pg_get_expr(p.polwithcheck, p.polrelid), r.rolname, obj_description(p.oid, 'pg_policy') \
     FROM pg_policy p JOIN pg_class c ON c.oid = p.polrelid AND c.relpersistence <> 't' \
     JOIN pg_namespace n ON n.oid = c.relnamespace LEFT JOIN pg_roles r ON r.oid = ANY (p.polroles) \
     ORDER BY c.oid, p.polname, r.rolname";

/// Writes the dump's statements for row security, auditing, owners and privileges. They come after the definitions of all
/// objects. `has` tells whether the dump contains a relation.
pub async fn write(
    client: &Client,
    dump: &Dump,
    has: impl Fn(&str) -> bool,
    routines: &Routines,
    out: &mut Script,
) -> Result<()> {
    let schemas = ask(client, SCHEMAS).await?;
    let relations = ask(client, &for_target(RELATIONS, dump)).await?;
    let relations: Vec<&Row> = relations.iter().filter(|r| has(r.text(1))).collect();
    write_masks(client, dump, &has, out).await?;
    for table in ask(client, GUARDED).await? {
        for (at, verbs) in [(2, ["ENABLE", "DISABLE"]), (1, ["FORCE", "NO FORCE"])] {
            if has(table.text(0)) && table.text(at) == "t" {
                let [set, reset] = verbs.map(|verb| format!("{verb} ROW LEVEL SECURITY"));
                let item = table::property(table.text(0), Kind::Setting, &set, [&set, &reset]);
                out.define(Gap::Before, item)?;
            }
        }
    }
    if !dump.postgres {
        for table in ask(client, AUDITED).await? {
            if has(table.text(0)) {
                let table = Object::new("TABLE", table.text(0));
                out.set_options(Gap::Before, &table, "audit = true")?;
            }
        }
    }
    write_owners(&schemas, &relations, dump, out)?;
    for routine in ask(client, ROUTINES).await? {
        if routines.has(routine.text(0)) {
            write_routine(&routine, dump, out)?;
        }
    }
    if dump.no_privileges {
        return Ok(());
    }
    write_schemas(&schemas, out)?;
    write_relations(&relations, out)?;
    for column in ask(client, &for_target(COLUMNS, dump)).await? {
        if has(column.text(0)) {
            let on = On {
                column: Some(column.text(1).to_owned()),
                ..On::whole(ObjectKind::Column, &Object::new("TABLE", column.text(0)))
            };
            on.write(&[], column.text(2), column.field(3), out)?;
        }
    }
    if !dump.postgres {
        for stream in ask(client, STREAMS).await? {
            let name = quoted(stream.text(0));
            let on = On::whole(ObjectKind::Stream, &Object::new("CHANGE STREAM", &name));
            on.write(&[], stream.text(1), stream.field(2), out)?;
        }
    }
    for default in ask(client, &for_target(DEFAULTS, dump)).await? {
        write_default(&default, out)?;
    }
    Ok(())
}

/// Writes one statement for each mask. Fails if a dump for PostgreSQL would grant access to columns without their masks.
async fn write_masks(
    client: &Client,
    dump: &Dump,
    has: impl Fn(&str) -> bool,
    out: &mut Script,
) -> Result<()> {
    for mask in ask(client, MASKS)
        .await?
        .iter()
        .filter(|own| has(own.text(0)))
    {
        let (table, column, value) = (mask.text(0), mask.text(1), mask.text(2));
        match (dump.postgres, dump.no_privileges) {
            (false, _) => {
                let (column, body) = (Column::new("TABLE", table, column), format!("({value})"));
                let item = column.property(Kind::Expression, "MASK", "SET MASK", &body);
                out.define(Gap::Before, item)?;
            }
            (true, true) => eprintln!("left out: mask of column {column} of {table}"),
            (true, false) => anyhow::bail!(
                "column {column} of {table} has a mask, which PostgreSQL lacks; add --no-privileges, so that no role gains access to it"
            ),
        }
    }
    Ok(())
}

/// In a dump for PostgreSQL, makes a query leave `UNMASK` out of its access control lists.
fn for_target(query: &str, dump: &Dump) -> String {
    if dump.postgres {
        query
            .replace("array_to_string(", "regexp_replace(array_to_string(")
            .replace(r"E'\n')", r"E'\n'), '(=[A-Za-z*]*)M[*]?/', '\1/', 'g')")
    } else {
        query.to_owned()
    }
}

/// Writes the owners and privileges of schemas and tables once more, for the part of the dump before the rows. During a load,
/// the routines of a table's constraints, generated columns and indexes run as its owner (S3).
///
/// Policies and masks follow the rows, so a table that has them gets no privileges yet (S1). If another role's code can run too,
/// it gets row-level security, which without policies hides all rows from that role's routines. Returns the statements that
/// undo this for tables with only masks.
pub async fn write_early(
    client: &Client,
    dump: &Dump,
    has: impl Fn(&str) -> bool,
    out: &mut Script,
) -> Result<Script> {
    let mut later: Script = Script::default();
    let relations = ask(client, &for_target(RELATIONS, dump)).await?;
    let is_table = |r: &&Row| matches!(r.text(0), "r" | "p") && has(r.text(1));
    let tables: Vec<&Row> = relations.iter().filter(is_table).collect();
    let acting = ask(client, ACTING).await?;
    let owners = BTreeSet::from_iter(
        acting
            .iter()
            .map(|own| own.text(0))
            .filter(|own| *own != OWNER),
    );
    if dump.no_owner || owners.is_empty() {
        return Ok(later);
    }
    let schemas = ask(client, SCHEMAS).await?;
    write_owners(&schemas, &tables, dump, out)?;
    let (protected, mut open) = (ask(client, PROTECTED).await?, Vec::new());
    for table in tables {
        let name = table.text(1);
        let alter = |verb| format!("ALTER TABLE {name} {verb} ROW LEVEL SECURITY");
        match protected.iter().find(|own| own.text(0) == name) {
            // Without its own privileges, an owner could not load the rows.
            None if lacks_own_privileges(table)? => {}
            None => open.push(table),
            Some(_) if owners.iter().all(|own| *own == table.text(2)) => {}
            Some(security) => {
                out.command(Gap::Before, &alter("ENABLE"))?;
                if security.text(1) != "t" {
                    later.command(Gap::Before, &alter("DISABLE"))?;
                } else if security.text(2) == "t" {
                    out.command(Gap::Before, &alter("FORCE"))?;
                }
            }
        }
    }
    if !dump.no_privileges {
        write_schemas(&schemas, out)?;
        write_relations(&open, out)?;
    }
    Ok(later)
}

/// Writes the owners of views once more, for the place directly after their definitions. A view reads with the privileges of its
/// owner, and the routine of a constraint or an index may read it during a load (S3).
pub async fn write_view_owners(
    client: &Client,
    dump: &Dump,
    has: impl Fn(&str) -> bool,
    out: &mut Script,
) -> Result<()> {
    let relations = ask(client, RELATIONS).await?;
    let is_view = |r: &&Row| matches!(r.text(0), "v" | "m") && has(r.text(1));
    let views: Vec<&Row> = relations.iter().filter(is_view).collect();
    write_owners(&[], &views, dump, out)
}

/// Whether a privilege was revoked from the owner of a table.
fn lacks_own_privileges(table: &Row) -> Result<bool> {
    let own = named(&Access::default().whole(ObjectKind::Table), table.text(2));
    let items = table.field(3).map(read).transpose()?;
    Ok(items.is_some_and(|items| own.iter().any(|item| !items.contains(item))))
}

fn write_relations(relations: &[&Row], out: &mut Script) -> Result<()> {
    for relation in relations {
        let (kind, word) = match relation.text(0) {
            "S" => (ObjectKind::Sequence, "SEQUENCE"),
            _ => (ObjectKind::Table, "TABLE"),
        };
        let known = named(&Access::default().whole(kind), relation.text(2));
        let on = On::whole(kind, &Object::new(word, relation.text(1)));
        on.write(&known, relation.text(2), relation.field(3), out)?;
    }
    Ok(())
}

/// Returns the roles besides its `owner` that may call a routine with the privileges `list`, as SQL. `None` if all may.
pub fn callers(owner: &str, list: Option<&str>) -> Result<Option<Vec<String>>> {
    let items = list.map(read).transpose()?;
    let roles = items.map(|all| {
        Vec::from_iter(
            all.iter()
                .filter(|item| item.to != owner)
                .map(|item| grantee(&item.to)),
        )
    });
    Ok(roles.filter(|all| all.iter().all(|role| role != "PUBLIC")))
}

fn write_routine(routine: &Row, dump: &Dump, out: &mut Script) -> Result<()> {
    let (object, owner) = (
        Object::new(routine.text(6), routine.text(1)),
        routine.text(2),
    );
    if let Some(comment) = routine.field(4) {
        out.define(Gap::Before, object.comment(comment))?;
    }
    write_owner(&object, &quoted(owner), dump, out)?;
    if dump.no_privileges {
        return Ok(());
    }
    let on = On::whole(ObjectKind::Routine, &object);
    // The grants that came with the definition lack their grantors and options.
    for role in
        callers(owner, routine.field(3).filter(|_| routine.text(5) == "t"))?.unwrap_or_default()
    {
        on.revoke(&role, out)?;
    }
    let known = named(&Access::default().whole(on.kind), owner);
    on.write(&known, owner, routine.field(3), out)
}

/// Writes the dump's statements that set the owner and the privileges of an embedding model or a tablespace.
pub fn write_whole(
    object: &Object,
    owner: &str,
    (kind, acl): (ObjectKind, Option<&str>),
    dump: &Dump,
    out: &mut Script,
) -> Result<()> {
    write_owner(object, &quoted(owner), dump, out)?;
    if dump.no_privileges {
        return Ok(());
    }
    let known = named(&Access::default().whole(kind), owner);
    On::whole(kind, object).write(&known, owner, acl, out)
}

/// Writes the dump's row policies. `is_foreign` tells whether a policy's condition names an object that is not in the dump.
/// Such a condition is replaced by `false`. The policy itself is kept, because omitting a restrictive policy would expose
/// more rows.
pub async fn write_policies(
    client: &Client,
    has: impl Fn(&str) -> bool,
    is_foreign: impl Fn(&str) -> bool,
    out: &mut Script,
) -> Result<()> {
    let mut policies = ask(client, POLICIES).await?;
    policies.retain(|policy| has(policy.text(0)));
    let is_same = |a: &Row, b: &Row| (a.text(0), a.text(1)) == (b.text(0), b.text(1));
    for policy in policies.chunk_by(is_same) {
        let one = &policy[0];
        let roles = policy.iter().filter_map(|row| row.field(6)).map(quoted);
        let to = match roles.collect::<Vec<_>>().join(", ") {
            none if none.is_empty() => "PUBLIC".to_owned(),
            roles => roles,
        };
        let how = if one.text(2) == "t" {
            "PERMISSIVE"
        } else {
            "RESTRICTIVE"
        };
        let (table, name, command) = (one.text(0), one.text(1), one.text(3));
        let mut text = format!("AS {how} FOR {command} TO {to}");
        for (at, word) in [(4, "USING"), (5, "WITH CHECK")] {
            match one.field(at) {
                Some(condition) if is_foreign(condition) => {
                    eprintln!("replaced by false: {word} of policy {name} on {table}");
                    text += &format!(" {word} (false)");
                }
                Some(condition) => text += &format!(" {word} ({condition})"),
                None => {}
            }
        }
        let object = Object::new("POLICY", &format!("{name} ON {table}"));
        let item = object.created(Kind::Replaceable, &text);
        out.define(Gap::Before, item.part_of(table))?;
        if let Some(comment) = one.field(7) {
            out.define(Gap::Before, object.comment(comment))?;
        }
    }
    Ok(())
}

/// Writes the owner of an object, unless it is the default one or the dump has no owners. `owner` is quoted for SQL.
pub fn write_owner(object: &Object, owner: &str, dump: &Dump, out: &mut Script) -> Result<()> {
    if dump.no_owner || owner == OWNER {
        return Ok(());
    }
    out.set_owner(Gap::Before, object, owner)
}

fn write_owners(schemas: &[Row], relations: &[&Row], dump: &Dump, out: &mut Script) -> Result<()> {
    for schema in schemas {
        let object = Object::new("SCHEMA", schema.text(1));
        write_owner(&object, &quoted(schema.text(2)), dump, out)?;
    }
    for relation in relations {
        let kind = match relation.text(0) {
            // It gets the owner of its table.
            "S" if relation.text(4) == "t" => continue,
            "S" => "SEQUENCE",
            "v" => "VIEW",
            "m" => "MATERIALIZED VIEW",
            _ => "TABLE",
        };
        let object = Object::new(kind, relation.text(1));
        write_owner(&object, &quoted(relation.text(2)), dump, out)?;
    }
    Ok(())
}

fn write_schemas(schemas: &[Row], out: &mut Script) -> Result<()> {
    for schema in schemas {
        let access = match schema.text(0) {
            PUBLIC => Access::of_public_schema(),
            _ => Access::default(),
        };
        let known = named(&access.whole(ObjectKind::Schema), schema.text(2));
        let on = On::whole(ObjectKind::Schema, &Object::new("SCHEMA", schema.text(1)));
        on.write(&known, schema.text(2), schema.field(3), out)?;
    }
    Ok(())
}

/// Grants that a new object of this owner has.
fn named(grants: &[Grant], owner: &str) -> Vec<AclItem> {
    let item = |grant: &Grant| AclItem {
        to: match grant.to {
            RoleId::PUBLIC => String::new(),
            _ => owner.to_owned(),
        },
        by: owner.to_owned(),
        what: grant.what,
        passable: grant.passable,
    };
    grants.iter().map(item).collect()
}

fn read(text: &str) -> Result<Vec<AclItem>> {
    acl::read(text)
        .with_context(|| format!("the server returned privileges in an unknown format: {text:?}"))
}

/// Grants to write, each behind the one that gives its grantor the right to it.
fn in_order(mut items: Vec<AclItem>, owner: &str) -> Vec<AclItem> {
    let (mut able, mut ordered) = (vec![owner.to_owned()], Vec::new());
    while !items.is_empty() {
        let next = items.iter().position(|item| able.contains(&item.by));
        let item = items.remove(next.unwrap_or_default());
        if !item.passable.is_empty() {
            able.push(item.to.clone());
        }
        ordered.push(item);
    }
    ordered
}

/// What privileges are for.
struct On {
    kind: ObjectKind,
    /// As in `TABLE public.t`, or `TABLES` for default privileges.
    object: String,
    /// The key of the object's item.
    key: String,
    /// Only for this column of it.
    column: Option<String>,
    /// What precedes `GRANT` and `REVOKE`.
    prefix: String,
}

impl On {
    fn whole(kind: ObjectKind, object: &Object) -> On {
        On {
            kind,
            object: object.to_string(),
            key: object.key.clone(),
            column: None,
            prefix: String::new(),
        }
    }

    /// Writes how the privileges differ from those `known`, which a new object has.
    fn write(
        &self,
        known: &[AclItem],
        owner: &str,
        list: Option<&str>,
        out: &mut Script,
    ) -> Result<()> {
        let Some(list) = list else {
            return Ok(());
        };
        let items = read(list)?;
        for gone in known.iter().filter(|item| !items.contains(item)) {
            self.revoke(&grantee(&gone.to), out)?;
        }
        let new = items.into_iter().filter(|item| !known.contains(item));
        for item in in_order(new.collect(), owner) {
            if item.by == owner {
                self.grant(&item, None, out)?;
            } else {
                let grantor = quoted(&item.by);
                out.command(Gap::Before, &format!("SET ROLE {grantor}"))?;
                self.grant(&item, Some(&grantor), out)?;
                out.command(Gap::Before, "RESET ROLE")?;
            }
        }
        Ok(())
    }

    /// Takes away the privileges that `role` has on a new object. `role` is quoted for SQL.
    fn revoke(&self, role: &str, out: &mut Script) -> Result<()> {
        let On { object, prefix, .. } = self;
        let is_public = object == "SCHEMA public" && role == "PUBLIC";
        let default = if is_public { "USAGE" } else { "ALL" };
        let sql = format!("{prefix}REVOKE ALL ON {object} FROM {role}");
        let undo = format!("{prefix}GRANT {default} ON {object} TO {role}");
        out.define(Gap::Before, self.item(role, &sql, undo))
    }

    /// Grants the privileges that may not be granted further, and then the others. `grantor` is `None` for the owner.
    fn grant(&self, acl: &AclItem, grantor: Option<&str>, out: &mut Script) -> Result<()> {
        let (On { object, prefix, .. }, role) = (self, grantee(&acl.to));
        let plain = acl.what.without(acl.passable);
        for (what, option) in [(plain, ""), (acl.passable, " WITH GRANT OPTION")] {
            if what.is_empty() {
                continue;
            }
            let what = privileges(what, self.kind, self.column.as_deref());
            let sql = format!("{prefix}GRANT {what} ON {object} TO {role}{option}");
            let undo = format!("{prefix}REVOKE {what} ON {object} FROM {role} CASCADE");
            let item = match grantor {
                None => self.item(&role, &sql, undo),
                Some(by) => {
                    let [sql, undo] =
                        [&sql, &undo].map(|own| format!("SET ROLE {by}; {own}; RESET ROLE"));
                    self.item(&format!("{role} FROM {by}"), &sql, undo)
                }
            };
            out.define_by(Gap::Before, &sql, [item])?;
        }
        Ok(())
    }

    fn item(&self, roles: &str, sql: &str, undo: String) -> Item {
        let what = format!("PRIVILEGES OF {roles}");
        Item::property(Kind::Privileges, &what, &self.key, sql).removed_by(undo)
    }
}

fn grantee(name: &str) -> String {
    match name {
        "" => "PUBLIC".to_owned(),
        name => quoted(name),
    }
}

/// Privileges as `GRANT` lists them.
fn privileges(what: Privileges, kind: ObjectKind, column: Option<&str>) -> String {
    let of = column.map_or_else(String::new, |column| format!(" ({column})"));
    if what == kind.all() {
        return format!("ALL{of}");
    }
    let words = what.iter().map(|one| format!("{}{of}", one.word()));
    words.collect::<Vec<_>>().join(", ")
}

fn write_default(default: &Row, out: &mut Script) -> Result<()> {
    let (kind, word) = match default.text(2) {
        "S" => (ObjectKind::Sequence, "SEQUENCES"),
        "f" => (ObjectKind::Routine, "FUNCTIONS"),
        "n" => (ObjectKind::Schema, "SCHEMAS"),
        _ => (ObjectKind::Table, "TABLES"),
    };
    let (by, schema) = (default.text(0), default.field(1));
    let place = schema.map_or_else(String::new, |schema| format!(" IN SCHEMA {schema}"));
    let known = match schema {
        None => named(&Access::default().whole(kind), by),
        Some(_) => Vec::new(),
    };
    let clause = format!("ALTER DEFAULT PRIVILEGES FOR ROLE {}{place}", quoted(by));
    let on = On {
        kind,
        object: word.to_owned(),
        key: format!("{word} ({clause})"),
        column: None,
        prefix: format!("{clause} "),
    };
    let items = read(default.text(3))?;
    if known
        .iter()
        .any(|item| item.to.is_empty() && !items.contains(item))
    {
        on.revoke("PUBLIC", out)?;
    }
    for item in items.iter().filter(|item| !known.contains(item)) {
        on.grant(item, None, out)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(kind: ObjectKind, column: Option<&str>, list: &str) -> Vec<String> {
        let known = match column {
            None => named(&Access::default().whole(kind), "ada"),
            Some(_) => Vec::new(),
        };
        let on = On {
            column: column.map(str::to_owned),
            ..On::whole(kind, &Object::new("TABLE", "t"))
        };
        let mut script = Script::default();
        on.write(&known, "ada", Some(list), &mut script)
            .expect(list);
        let out = script.text();
        let lines = out.lines().filter(|line| !line.is_empty());
        lines.map(str::to_owned).collect()
    }

    #[test]
    fn lists_become_statements() {
        let table = ObjectKind::Table;
        assert!(written(table, None, "ada=arwdDxt/ada").is_empty());
        assert_eq!(
            written(table, None, "bob=r/cy\nada=rw/ada\n=r/ada\ncy=ar*/ada"),
            [
                "REVOKE ALL ON TABLE t FROM ada;",
                "GRANT SELECT, UPDATE ON TABLE t TO ada;",
                "GRANT SELECT ON TABLE t TO PUBLIC;",
                "GRANT INSERT ON TABLE t TO cy;",
                "GRANT SELECT ON TABLE t TO cy WITH GRANT OPTION;",
                "SET ROLE cy;",
                "GRANT SELECT ON TABLE t TO bob;",
                "RESET ROLE;",
            ]
        );
        assert_eq!(
            written(table, None, ""),
            ["REVOKE ALL ON TABLE t FROM ada;"]
        );
        let column = Some("a");
        assert_eq!(
            written(ObjectKind::Column, column, "bob=aw/ada\ncy=arwx/ada"),
            [
                "GRANT INSERT (a), UPDATE (a) ON TABLE t TO bob;",
                "GRANT ALL (a) ON TABLE t TO cy;",
            ]
        );
    }
}
