//! `GRANT`, `REVOKE`, `ALTER DEFAULT PRIVILEGES`, `REASSIGN OWNED`, `DROP OWNED` and `ALTER … OWNER TO`.

use nodedb_types::access::{ObjectKind, Privilege, Privileges};
use nodedb_types::{Failure, SqlState};
use sqlparser::ast::{Ident, ObjectName};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::routine::{self, RoutineKind, Signature};
use super::schema::SchemaStatement;
use super::table::phrase_of;
use crate::grammar::{Grammar, ParseResult, invalid, is, is_any, unsupported};
use crate::print::{Print, Printer, items, when};

#[derive(Debug, Clone, PartialEq)]
pub enum GrantStatement {
    /// Grants or revokes privileges on objects.
    Privileges {
        what: Vec<Wanted>,
        on: Objects,
        change: Passing,
    },
    /// Grants or revokes membership in roles.
    Roles {
        roles: Vec<Ident>,
        change: Passing,
    },
    /// `ALTER DEFAULT PRIVILEGES`: privileges on objects that are created in the future.
    Defaults {
        /// The roles in `ALTER DEFAULT PRIVILEGES FOR ROLE …`. The privileges apply to the objects that these roles create
        /// later. Empty means the current role.
        by: Vec<Ident>,
        /// The schemas in `ALTER DEFAULT PRIVILEGES IN SCHEMA …`. Empty means that the statement applies to all schemas.
        schemas: Vec<Ident>,
        what: Vec<Wanted>,
        /// The kind of object in `ALTER DEFAULT PRIVILEGES`, as in `ON TABLES`. `None` stands for `ON TYPES`.
        on: Option<ObjectKind>,
        change: Passing,
    },
    Owner {
        object: Owned,
        to: Ident,
        if_exists: bool,
    },
    Reassign {
        from: Vec<Ident>,
        to: Ident,
    },
    DropOwned {
        by: Vec<Ident>,
        cascade: bool,
    },
}

/// One item in the privilege list of a `GRANT` or `REVOKE`: a privilege or `ALL`, on the whole object or on some columns.
#[derive(Debug, Clone, PartialEq)]
pub struct Wanted {
    /// The privilege, or `None` for `ALL PRIVILEGES`.
    pub privilege: Option<Privilege>,
    pub columns: Vec<Ident>,
}

/// The parts that all forms of `GRANT` and `REVOKE` share: which of the two it is, the roles after `TO` or `FROM`, the
/// grant option and `CASCADE`.
#[derive(Debug, Clone, PartialEq)]
pub struct Passing {
    pub is_grant: bool,
    pub roles: Vec<Ident>,
    /// In a `GRANT`, whether it has `WITH GRANT OPTION` or `WITH ADMIN OPTION`. In a `REVOKE`, whether only that option is
    /// revoked.
    pub option: bool,
    pub cascade: bool,
    /// The role after `GRANTED BY`.
    pub by: Option<Ident>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Objects {
    Tables(Vec<ObjectName>),
    Sequences(Vec<ObjectName>),
    Schemas(Vec<Ident>),
    Databases(Vec<Ident>),
    Streams(Vec<Ident>),
    Models(Vec<Ident>),
    Tablespaces(Vec<Ident>),
    /// Types or domains.
    Types(Vec<ObjectName>),
    /// All tables or sequences in these schemas.
    AllIn(ObjectKind, Vec<Ident>),
    Routines(Vec<Signature>),
    /// All routines in these schemas. If a kind is given, only the functions or only the procedures.
    RoutinesIn(Option<RoutineKind>, Vec<Ident>),
}

/// The database object that gets a new owner in `ALTER … OWNER TO`.
#[derive(Debug, Clone, PartialEq)]
pub enum Owned {
    /// A relation's name, and the command tag to report for the `ALTER` statement.
    Relation(ObjectName, &'static str),
    Schema(Ident),
    Database(Ident),
    Routine(Signature),
}

impl From<GrantStatement> for Statement {
    fn from(statement: GrantStatement) -> Statement {
        SchemaStatement::Grant(statement).into()
    }
}

pub(super) fn grant(parser: &mut Parser) -> ParseResult<Statement> {
    let is_grant = parser.sees("grant");
    parser.skip();
    Ok(granting(parser, is_grant)?.into())
}

pub(super) fn reassign(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("reassign owned by")?;
    let from = parser.list(Grammar::name)?;
    parser.need("to")?;
    Ok(GrantStatement::Reassign {
        from,
        to: parser.name()?,
    }
    .into())
}

pub(super) fn drop_owned(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("drop owned by")?;
    let by = parser.list(Grammar::name)?;
    Ok(GrantStatement::DropOwned {
        by,
        cascade: parser.cascade(),
    }
    .into())
}

/// What follows `GRANT` or `REVOKE`.
fn granting(parser: &mut Parser, is_grant: bool) -> ParseResult<GrantStatement> {
    let only_option =
        !is_grant && (parser.eat("grant option for") || parser.eat("admin option for"));
    let rest = (0..).map(|at| parser.ahead(at));
    let mut rest = rest.take_while(|token| **token != Token::EOF && !is_any(token, "to from"));
    if !rest.any(|token| is(token, "on")) {
        let roles = parser.list(Grammar::name)?;
        return Ok(GrantStatement::Roles {
            roles,
            change: passing(parser, is_grant, only_option)?,
        });
    }

    let what = parser.list(wanted)?;
    parser.need("on")?;
    let on = objects(parser)?;
    Ok(GrantStatement::Privileges {
        what,
        on,
        change: passing(parser, is_grant, only_option)?,
    })
}

fn wanted(parser: &mut Parser) -> ParseResult<Wanted> {
    parser.refuse(&["alter system", "set", "rule"], " as a privilege")?;
    let privilege = if parser.eat("all privileges") || parser.eat("all") {
        None
    } else if parser.eat("delete history") {
        // A system-versioned table cannot be truncated, so that privilege is the one to erase its history.
        Some(Privilege::Truncate)
    } else {
        let name = parser.name()?.value;
        match Privilege::named(&name) {
            None => return invalid(format!("unrecognized privilege type \"{name}\"")),
            known => known,
        }
    };
    Ok(Wanted {
        privilege,
        columns: parser.optional_names()?,
    })
}

/// The kinds of objects in `ALL … IN SCHEMA` and in default privileges. `None` where there are no such objects.
const PLURALS: [(&str, Option<ObjectKind>); 6] = [
    ("TABLES", Some(ObjectKind::Table)),
    ("SEQUENCES", Some(ObjectKind::Sequence)),
    ("SCHEMAS", Some(ObjectKind::Schema)),
    ("FUNCTIONS", Some(ObjectKind::Routine)),
    ("ROUTINES", Some(ObjectKind::Routine)),
    ("TYPES", None),
];

const ROUTINE_PLURALS: [(&str, Option<RoutineKind>); 3] = [
    ("ALL FUNCTIONS IN SCHEMA", Some(RoutineKind::Function)),
    ("ALL PROCEDURES IN SCHEMA", Some(RoutineKind::Procedure)),
    ("ALL ROUTINES IN SCHEMA", None),
];

pub(super) fn objects(parser: &mut Parser) -> ParseResult<Objects> {
    let names = |parser: &mut Parser| parser.list(Grammar::qualified_name);
    let idents = |parser: &mut Parser| parser.list(Grammar::name);
    if let Some(kind) = parser.choose(&ROUTINE_PLURALS) {
        return Ok(Objects::RoutinesIn(kind, idents(parser)?));
    }
    if parser.eat("all") {
        let Some(Some(kind @ (ObjectKind::Table | ObjectKind::Sequence))) = parser.choose(&PLURALS)
        else {
            return parser.unexpected("TABLES or SEQUENCES");
        };
        parser.need("in schema")?;
        return Ok(Objects::AllIn(kind, idents(parser)?));
    }
    // A table may be called like a kind of object.
    let is_named = matches!(parser.ahead(1), Token::Word(_)) && !is_any(parser.ahead(1), "to from");
    if is_named && is_any(parser.ahead(0), "function procedure routine") {
        let kind = routine::kind(parser)?;
        let routines = parser.list(|parser| routine::signature(parser, kind))?;
        return Ok(Objects::Routines(routines));
    }
    if is_named && parser.eat("model") {
        return Ok(Objects::Models(idents(parser)?));
    }
    if is_named && parser.eat("tablespace") {
        return Ok(Objects::Tablespaces(idents(parser)?));
    }
    if is_named && parser.eat("sequence") {
        return Ok(Objects::Sequences(names(parser)?));
    }
    if is_named && parser.eat("schema") {
        return Ok(Objects::Schemas(idents(parser)?));
    }
    if is_named && parser.eat("database") {
        return Ok(Objects::Databases(idents(parser)?));
    }
    if is_named && (parser.eat("change stream") || parser.eat("stream")) {
        return Ok(Objects::Streams(idents(parser)?));
    }
    if is_named && (parser.eat("type") || parser.eat("domain")) {
        return Ok(Objects::Types(names(parser)?));
    }
    for other in ["language", "large", "foreign", "parameter"] {
        if is_named && parser.eat(other) {
            let what = format!("a privilege on a {other}");
            return unsupported(what);
        }
    }
    let _ = parser.eat("table") || is_named && parser.eat("collection");
    Ok(Objects::Tables(names(parser)?))
}

/// What follows the objects, or the roles that are granted.
fn passing(parser: &mut Parser, is_grant: bool, only_option: bool) -> ParseResult<Passing> {
    parser.need(if is_grant { "to" } else { "from" })?;
    let role = |parser: &mut Parser| {
        parser.eat("group");
        parser.name()
    };
    let roles = parser.list(role)?;
    let mut option = only_option;
    if is_grant {
        option = parser.eat("with grant option") || parser.eat("with admin option");
    }
    let by = parser.after("granted by", Grammar::name)?;
    let cascade = !is_grant && parser.cascade();
    Ok(Passing {
        is_grant,
        roles,
        option,
        cascade,
        by,
    })
}

pub(super) fn defaults(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter default privileges")?;
    let idents = |parser: &mut Parser| parser.list(Grammar::name);
    let (mut by, mut schemas) = (Vec::new(), Vec::new());
    loop {
        if parser.eat("for role") || parser.eat("for user") {
            by = idents(parser)?;
        } else if parser.eat("in schema") {
            schemas = idents(parser)?;
        } else {
            break;
        }
    }
    let is_grant = parser.eat("grant");
    if !is_grant && !parser.eat("revoke") {
        return parser.unexpected("GRANT or REVOKE");
    }
    let only_option = !is_grant && parser.eat("grant option for");
    let what = parser.list(wanted)?;
    parser.need("on")?;
    let Some(on) = parser.choose(&PLURALS) else {
        return parser.unexpected("a kind of objects");
    };
    let change = passing(parser, is_grant, only_option)?;
    Ok(GrantStatement::Defaults {
        by,
        schemas,
        what,
        on,
        change,
    }
    .into())
}

/// Splits the requested privileges into those on the whole object and those on columns. Fails with 0LP01 for a privilege
/// that does not apply to this kind of object.
///
/// `ALL` includes `UNMASK` only in a `REVOKE`, for which `is_grant` is false.
pub fn privileges(
    what: &[Wanted],
    kind: ObjectKind,
    is_grant: bool,
) -> nodedb_types::Result<(Privileges, Vec<(Privileges, &Ident)>)> {
    let (mut whole, mut columns) = (Privileges::NONE, Vec::new());
    for wanted in what {
        let kind = if wanted.columns.is_empty() {
            kind
        } else if kind == ObjectKind::Table {
            ObjectKind::Column
        } else {
            let message = "column privileges are only valid for relations";
            return Err(Failure::new(SqlState::InvalidGrantOperation, message));
        };
        let all = if is_grant {
            kind.all()
        } else {
            kind.grantable()
        };
        let privileges = wanted.privilege.map_or(all, Privileges::of);
        if privileges.common(kind.grantable()) != privileges {
            let word = wanted.privilege.map_or("ALL", Privilege::word);
            let of = match kind {
                ObjectKind::Table => "relation",
                ObjectKind::Column => "column",
                ObjectKind::Sequence => "sequence",
                ObjectKind::Schema => "schema",
                ObjectKind::Database => "database",
                ObjectKind::Stream => "stream",
                ObjectKind::Routine => "function",
                ObjectKind::Model => "model",
                ObjectKind::Tablespace => "tablespace",
            };
            let message = format!("invalid privilege type {word} for {of}");
            return Err(Failure::new(SqlState::InvalidGrantOperation, message));
        }
        if wanted.columns.is_empty() {
            whole = whole.and(privileges);
        } else {
            columns.extend(wanted.columns.iter().map(|column| (privileges, column)))
        }
    }
    Ok((whole, columns))
}

impl Print for GrantStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            GrantStatement::Privileges { what, on, change } => {
                change.put((what, " ON ", on), "GRANT", out)
            }
            GrantStatement::Roles { roles, change } => change.put(roles, "ADMIN", out),
            GrantStatement::Defaults {
                by,
                schemas,
                what,
                on,
                change,
            } => {
                let scope = (
                    items("FOR ROLE ", by, " "),
                    items("IN SCHEMA ", schemas, " "),
                );
                out.put(("ALTER DEFAULT PRIVILEGES ", scope));
                change.put((what, " ON ", phrase_of(&PLURALS, on)), "GRANT", out);
            }
            GrantStatement::Owner {
                object,
                to,
                if_exists,
            } => {
                let (kind, name): (_, &dyn Print) = match object {
                    Owned::Relation(name, tag) => (*tag, name),
                    Owned::Schema(name) => ("ALTER SCHEMA", name),
                    Owned::Database(name) => ("ALTER DATABASE", name),
                    Owned::Routine(routine) => {
                        return out.put(("ALTER ", routine.word(), " ", routine, " OWNER TO ", to));
                    }
                };
                out.put((
                    kind,
                    when(*if_exists, " IF EXISTS"),
                    " ",
                    name,
                    " OWNER TO ",
                    to,
                ));
            }
            GrantStatement::Reassign { from, to } => {
                out.put(("REASSIGN OWNED BY ", from, " TO ", to))
            }
            GrantStatement::DropOwned { by, cascade } => {
                out.put(("DROP OWNED BY ", by, when(*cascade, " CASCADE")));
            }
        }
    }
}

impl Passing {
    /// A grant to `roles`, with the grant or admin option if `option`.
    pub fn to(roles: Vec<Ident>, option: bool) -> Passing {
        Passing {
            is_grant: true,
            roles,
            option,
            cascade: false,
            by: None,
        }
    }

    /// Prints the whole `GRANT` or `REVOKE`. `option`: the word before `OPTION`.
    fn put(&self, what: impl Print, option: &str, out: &mut Printer<'_>) {
        let option = self.option.then_some(option);
        if self.is_grant {
            out.put((
                "GRANT ",
                what,
                " TO ",
                &self.roles,
                option.map(|word| (" WITH ", word, " OPTION")),
            ));
            out.put(crate::print::clause(" GRANTED BY ", &self.by));
        } else {
            out.put(("REVOKE ", option.map(|word| (word, " OPTION FOR ")), what));
            out.put((
                " FROM ",
                &self.roles,
                crate::print::clause(" GRANTED BY ", &self.by),
                when(self.cascade, " CASCADE"),
            ));
        }
    }
}

impl Print for Wanted {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((
            self.privilege.map_or("ALL", Privilege::word),
            items(" (", &self.columns, ")"),
        ));
    }
}

impl Print for Objects {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Objects::Tables(names) => out.put(("TABLE ", names)),
            Objects::Sequences(names) => out.put(("SEQUENCE ", names)),
            Objects::Schemas(names) => out.put(("SCHEMA ", names)),
            Objects::Databases(names) => out.put(("DATABASE ", names)),
            Objects::Streams(names) => out.put(("CHANGE STREAM ", names)),
            Objects::Types(names) => out.put(("TYPE ", names)),
            Objects::Models(names) => out.put(("MODEL ", names)),
            Objects::Tablespaces(names) => out.put(("TABLESPACE ", names)),
            Objects::AllIn(kind, schemas) => {
                out.put((
                    "ALL ",
                    phrase_of(&PLURALS, &Some(*kind)),
                    " IN SCHEMA ",
                    schemas,
                ));
            }
            Objects::Routines(routines) => {
                out.put((routines.first().map(Signature::word), " ", routines));
            }
            Objects::RoutinesIn(kind, schemas) => {
                out.put((phrase_of(&ROUTINE_PLURALS, kind), " ", schemas));
            }
        }
    }
}
