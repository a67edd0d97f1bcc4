//! Functions, procedures, operators, casts and rules. Each is written as soon as the tables, views and routines that it requires are.

use std::collections::BTreeSet;

use anyhow::Result;
use tokio_postgres::Client;

use super::extension::Members;
use super::item::{Item, Kind};
use super::{Dump, Gap, Object, Row, Script, access, ask, quoted};

/// OID, definition, the name as a call has it, and whether it is `SECURITY DEFINER`. Then whether it is in PL/pgSQL or not
/// immutable, its owner, its privileges, its kind, its qualified name and its parameters.
const ROUTINES: &str = "SELECT p.oid, pg_get_functiondef(p.oid), quote_ident(p.proname), p.prosecdef, \
     p.provolatile <> 'i' OR l.lanname <> 'sql', pg_get_userbyid(p.proowner), array_to_string(p.proacl, E'\\n'), \
     CASE p.prokind WHEN 'p' THEN 'PROCEDURE' WHEN 'a' THEN 'AGGREGATE' ELSE 'FUNCTION' END, \
     quote_ident(n.nspname) || '.' || quote_ident(p.proname), pg_get_function_identity_arguments(p.oid) \
     FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang \
     JOIN pg_namespace n ON n.oid = p.pronamespace WHERE n.nspname !~ '^pg_' \
     AND p.oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e' AND classid = 1255) ORDER BY p.oid";
/// Operators, casts and rules, with the columns of [`ROUTINES`]. The third is a text that shows its use in an expression, the
/// ninth is the name in `DROP`, and the last is the comment.
const INDIRECT: &str = "SELECT x.oid, pg_get_functiondef(x.oid), x.symbol, false, true, x.owner, NULL, x.word, x.name, \
     obj_description(x.oid, x.class) FROM ( \
     SELECT o.oid, '.' || o.oprname || ')' AS symbol, quote_ident(pg_get_userbyid(o.oprowner)) AS owner, 'OPERATOR' AS word, \
     quote_ident(n.nspname) || '.' || o.oprname || ' (' || \
     CASE o.oprleft WHEN 0 THEN 'NONE' ELSE format_type(o.oprleft, NULL) END || ', ' || format_type(o.oprright, NULL) || ')' AS name, \
     'pg_operator' AS class FROM pg_operator o JOIN pg_namespace n ON n.oid = o.oprnamespace WHERE n.nspname !~ '^pg_' \
     UNION ALL SELECT oid, CASE WHEN castfunc <> 0 THEN '::' END, NULL, 'CAST', \
     '(' || format_type(castsource, NULL) || ' AS ' || format_type(casttarget, NULL) || ')', 'pg_cast' \
     FROM pg_cast WHERE oid >= 16384 \
     UNION ALL SELECT oid, NULL, NULL, 'RULE', quote_ident(rulename) || ' ON ' || ev_class::regclass::text, 'pg_rewrite' \
     FROM pg_rewrite WHERE ev_type <> '1' AND ev_class IN (SELECT oid FROM pg_class WHERE relpersistence <> 't')) x \
     WHERE pg_get_functiondef(x.oid) IS NOT NULL \
     AND x.oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e' AND classid IN (2605, 2617, 2618)) ORDER BY x.oid";
/// A routine, an object that it requires, and whether that is an index.
const DEPENDENCIES: &str = "SELECT proid, refid, refid IN (SELECT indexrelid FROM pg_index) \
     FROM pg_catalog.ndb_routine_dependencies";
/// Like [`DEPENDENCIES`], for a routine that writes to a view, and the rule that replaces this write.
const NEEDED_RULES: &str = "SELECT d.proid, r.oid, false FROM pg_catalog.ndb_routine_dependencies d \
     JOIN pg_rewrite r ON r.ev_class = d.refid AND r.oid <> d.proid AND r.ev_type <> '1' \
     WHERE strpos(translate(pg_get_functiondef(d.proid), ';', ' '), \
     CASE r.ev_type WHEN '2' THEN 'UPDATE ' WHEN '3' THEN 'INSERT INTO ' ELSE 'DELETE FROM ' END \
     || r.ev_class::regclass::text || ' ') > 0";
/// A view, and a cast that it uses.
const CASTS_OF_VIEWS: &str = "SELECT r.ev_class, d.refobjid FROM pg_depend d JOIN pg_rewrite r ON r.oid = d.objid \
     WHERE d.classid = 2618 AND d.refclassid = 2605 AND r.ev_type = '1'";

pub struct Routines {
    /// The routines that are not written to the dump yet.
    waiting: Vec<Row>,
    all: Vec<Row>,
    dependencies: Vec<Row>,
    casts_of_views: Vec<Row>,
    /// OIDs of tables, views and routines.
    written: BTreeSet<String>,
    has_owners: bool,
    has_privileges: bool,
    /// The histories, periods and indexes of all tables are written.
    has_indexes: bool,
}

/// Tells where an implicit cast that is not written yet may be used. The text of an expression does not show that. But
/// such a cast needs a user's type, and the names of users' types and functions are printed with their schemas.
pub struct MissingCasts {
    /// The OIDs of the tables with a column of a user's type. `None` if no cast is missing.
    tables: Option<BTreeSet<String>>,
}

impl MissingCasts {
    /// `columns` are rows of [`super::table::COLUMNS`].
    pub fn new<'r>(columns: impl IntoIterator<Item = &'r Row>, routines: &Routines) -> Self {
        let typed = columns.into_iter().filter(|own| own.text(3).contains('.'));
        let tables = || typed.map(|own| own.text(0).to_owned()).collect();
        MissingCasts {
            tables: routines.is_implicit_cast_missing().then(tables),
        }
    }

    /// Whether an expression of the table with this OID may use one.
    pub fn may_be_in(&self, table: &str, expression: &str) -> bool {
        self.tables.as_ref().is_some_and(|tables| {
            !expression.is_empty() && (expression.contains('.') || tables.contains(table))
        })
    }
}

/// Whether SQL may call a routine. It is enough that its name stands before a parenthesis, or ends a string such as
/// `'f'::regproc`.
fn may_call(sql: &str, routine: &Row) -> bool {
    if is_indirect(routine) {
        return routine.field(2).is_some_and(|symbol| sql.contains(symbol));
    }
    let name = routine.text(2).trim_matches('"').to_ascii_lowercase();
    let sql = sql.to_ascii_lowercase();
    sql.match_indices(&name).any(|(at, _)| {
        let is_in_word = sql[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_');
        let after = sql[at + name.len()..].trim_start_matches(['"', ' ']);
        !is_in_word && (after.starts_with('(') || after.starts_with("'::regproc"))
    })
}

fn is_indirect(routine: &Row) -> bool {
    ["OPERATOR", "CAST", "RULE"].contains(&routine.text(7))
}

fn item(routine: &Row) -> Item {
    let [word, name, parameters] = [7, 8, 9].map(|at| routine.text(at));
    let mut object = Object::new(word, &format!("{name}({parameters})"));
    if word == "AGGREGATE" && parameters.is_empty() {
        object.name = format!("{name}(*)");
    }
    object.item(
        Kind::Routine,
        routine.text(1).trim_end().trim_end_matches(';'),
    )
}

impl Routines {
    pub async fn read(client: &Client, dump: &Dump, members: &Members) -> Result<Routines> {
        let mut all = ask(client, ROUTINES).await?;
        all.extend(ask(client, INDIRECT).await?);
        let mut dependencies = ask(client, DEPENDENCIES).await?;
        dependencies.extend(ask(client, NEEDED_RULES).await?);
        Ok(Routines {
            waiting: members.others(&all),
            all,
            dependencies,
            casts_of_views: ask(client, CASTS_OF_VIEWS).await?,
            written: members.oids(),
            has_owners: !dump.no_owner,
            has_privileges: !dump.no_privileges,
            has_indexes: false,
        })
    }

    /// Returns the dependencies that determine the order in which routines and views are dumped. Each row holds two OIDs: a
    /// dependent object, and an object that it needs. `views` gives each view's OID and query.
    pub fn edges<'v>(&self, views: impl Iterator<Item = (&'v str, &'v str)>) -> Vec<Row> {
        let mut edges = [&self.dependencies[..], &self.casts_of_views].concat();
        for (view, query) in views {
            let named = self.waiting.iter().filter(|r| r.text(7) != "CAST");
            let called = named.filter(|r| may_call(query, r));
            edges.extend(called.map(|routine| Row(vec![Some(view.into()), routine.0[0].clone()])));
        }
        edges
    }

    /// Whether an expression may call a routine that has not been written to the dump yet.
    pub fn is_missing_for(&self, expression: &str) -> bool {
        self.waiting.iter().any(|r| may_call(expression, r))
    }

    /// Whether a cast that an expression can use without naming it has not been written to the dump yet.
    pub fn is_implicit_cast_missing(&self) -> bool {
        let mut casts = self.waiting.iter().filter(|r| r.text(7) == "CAST");
        casts.any(|cast| {
            let statement = cast.text(1).trim_end().trim_end_matches(';');
            statement.ends_with(" AS IMPLICIT") || statement.ends_with(" AS ASSIGNMENT")
        })
    }

    /// Whether a constraint must follow the rows, because a routine that it may call reads other tables or slows a load.
    pub fn must_follow_rows(&self, constraint: &str) -> bool {
        self.all
            .iter()
            .any(|r| r.text(4) == "t" && may_call(constraint, r))
    }

    /// Whether any function or procedure in the dump depends on the table or view `relation`.
    pub fn require(&self, relation: &str) -> bool {
        self.dependencies
            .iter()
            .any(|edge| edge.text(1) == relation)
    }

    /// Records that a table or view has been written to the dump. Then writes the routines that have no other unwritten
    /// dependency.
    pub fn after(&mut self, relation: &str, out: &mut Script) -> Result<()> {
        self.written.insert(relation.to_owned());
        self.write_ready(out)
    }

    /// Records that the histories, periods and indexes of tables have been written to the dump. Then writes the routines
    /// that have no other unwritten dependency.
    pub fn after_indexes(&mut self, out: &mut Script) -> Result<()> {
        self.has_indexes = true;
        self.write_ready(out)
    }

    /// Writes to the dump each routine whose dependencies have all been written.
    pub fn write_ready(&mut self, out: &mut Script) -> Result<()> {
        while let Some(at) = self.waiting.iter().position(|r| self.is_ready(r)) {
            let routine = self.waiting.remove(at);
            if is_indirect(&routine) {
                self.write_indirect(&routine, out)?;
            } else if routine.text(3) == "t" {
                self.write_definer(&routine, out)?;
            } else {
                out.define(Gap::After, item(&routine))?;
            }
            self.written.insert(routine.text(0).to_owned());
        }
        Ok(())
    }

    /// Writes an operator, a cast or a rule, with its comment and its owner.
    fn write_indirect(&self, routine: &Row, out: &mut Script) -> Result<()> {
        let object = Object::new(routine.text(7), routine.text(8));
        let statement = routine.text(1).trim_end_matches(';');
        out.define(Gap::After, object.item(Kind::Replaceable, statement))?;
        if let Some(comment) = routine.field(9) {
            out.define(Gap::After, object.comment(comment))?;
        }
        match routine.field(5).filter(|_| self.has_owners) {
            Some(owner) => out.set_owner(Gap::After, &object, owner),
            None => Ok(()),
        }
    }

    /// Writes a `SECURITY DEFINER` routine in one transaction with its owner and its privileges. Nobody may gain rights by
    /// calling it during the load, or after a load that has failed (S3).
    fn write_definer(&self, routine: &Row, out: &mut Script) -> Result<()> {
        let (item, owner) = (item(routine), routine.text(5));
        let object = Object::new("ROUTINE", &item.key);
        out.command(Gap::None, "BEGIN")?;
        out.define(Gap::None, item)?;
        if self.has_owners {
            out.set_owner(Gap::None, &object, &quoted(owner))?;
        }
        // The items of these privileges come later, with their grantors and options.
        if self.has_privileges
            && let Some(callers) = access::callers(owner, routine.field(6))?
        {
            out.command(Gap::None, &format!("REVOKE ALL ON {object} FROM PUBLIC"))?;
            for role in callers {
                out.command(Gap::None, &format!("GRANT EXECUTE ON {object} TO {role}"))?;
            }
        }
        out.command(Gap::After, "COMMIT")
    }

    fn is_ready(&self, routine: &Row) -> bool {
        let oid = routine.text(0);
        let mut required = self.dependencies.iter().filter(|edge| edge.text(0) == oid);
        let signs = [
            "ON CONFLICT",
            "PORTION OF",
            "SYSTEM_TIME",
            "diff(",
            "row_start",
            "row_end",
        ];
        let needs_more = || signs.iter().any(|sign| routine.text(1).contains(sign));
        // Only an unquoted body is bound when it is created, and only such a body has dependencies on what it reads.
        required.all(|edge| match edge.text(2) {
            "t" => self.has_indexes,
            _ => self.written.contains(edge.text(1)) && (self.has_indexes || !needs_more()),
        })
    }

    /// Returns the names of the functions and procedures that the dump omits, because they depend on objects outside it.
    pub fn left_out(&self) -> impl Iterator<Item = &str> {
        let name_at = |routine| if is_indirect(routine) { 8 } else { 2 };
        self.waiting
            .iter()
            .map(move |routine| routine.text(name_at(routine)))
    }

    pub fn has(&self, oid: &str) -> bool {
        self.written.contains(oid)
    }
}
