//! `CREATE` and `ALTER` of enums, composite types and domains.

use sqlparser::ast::{self, Expr, Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::schema::SchemaStatement;
use super::table::data_type;
use crate::grammar::{Grammar, ParseResult, invalid, is_any, unsupported};
use crate::print::{Literal, Print, Printer, Spaced, clause, when};

#[derive(Debug, Clone, PartialEq)]
pub struct TypeStatement {
    pub name: ObjectName,
    /// Whether the statement uses the keyword `DOMAIN` rather than `TYPE`.
    pub is_domain: bool,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a statement is boxed as a whole")]
pub enum Action {
    Create(Definition),
    Rename(Ident),
    SetSchema(Ident),
    Owner(Ident),
    Label(LabelChange),
    /// With whether it says `CASCADE`, which changes the typed tables of the type too.
    Attributes(Vec<AttributeChange>, bool),
    Domain(DomainChange),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Definition {
    Enum(Vec<String>),
    Composite(Vec<Attribute>),
    Domain(ast::DataType, Vec<DomainClause>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct Attribute {
    pub name: Ident,
    pub data_type: ast::DataType,
}

#[derive(Debug, Clone, PartialEq)]
pub enum DomainClause {
    Default(Expr),
    /// A domain's `NOT NULL` clause if true, or its `NULL` clause if false.
    NotNull(bool),
    Check(Option<Ident>, Expr),
    Collate(ObjectName),
}

#[derive(Debug, Clone, PartialEq)]
pub enum LabelChange {
    Add {
        label: String,
        if_not_exists: bool,
        /// Where to insert the new enum label. Holds `true` for `AFTER` or `false` for `BEFORE`, and the name of the
        /// neighbouring label.
        beside: Option<(bool, String)>,
    },
    Rename(String, String),
}

#[derive(Debug, Clone, PartialEq)]
pub enum AttributeChange {
    Add(Attribute),
    SetType(Attribute),
    Drop { name: Ident, if_exists: bool },
    Rename(Ident, Ident),
}

#[derive(Debug, Clone, PartialEq)]
pub enum DomainChange {
    /// An `ALTER DOMAIN` that sets the domain's default, sets or drops `NOT NULL`, or adds a `CHECK` constraint.
    Set(DomainClause),
    /// `ADD CHECK (…) NOT VALID`, which does not test the stored values.
    AddNotValid(DomainClause),
    DropDefault,
    DropConstraint {
        name: Ident,
        if_exists: bool,
    },
    RenameConstraint(Ident, Ident),
    ValidateConstraint(Ident),
}

fn statement(name: ObjectName, is_domain: bool, action: Action) -> ParseResult<Statement> {
    let statement = TypeStatement {
        name,
        is_domain,
        action,
    };
    Ok(SchemaStatement::Type(statement).into())
}

/// `(item, …)` with any number of items.
fn optional_items<T>(
    parser: &mut Parser,
    item: impl FnMut(&mut Parser) -> ParseResult<T>,
) -> ParseResult<Vec<T>> {
    let mut item = item;
    parser.in_parentheses(|parser| {
        if parser.sees(")") {
            Ok(Vec::new())
        } else {
            parser.list(|parser| item(parser))
        }
    })
}

fn attribute(parser: &mut Parser) -> ParseResult<Attribute> {
    let (name, data_type) = (parser.name()?, data_type(parser)?);
    skip_collation(parser)?;
    Ok(Attribute { name, data_type })
}

/// Skips the `COLLATE` clause of an attribute if it orders by code point, as every attribute does. Refuses any other.
fn skip_collation(parser: &mut Parser) -> ParseResult<()> {
    let Some(name) = parser.after("collate", Grammar::qualified_name)? else {
        return Ok(());
    };
    let last = name.0.last().and_then(|part| part.as_ident());
    match last.map(crate::name::lowered).as_deref() {
        Some("default" | "C" | "POSIX" | "ucs_basic") => Ok(()),
        _ => unsupported("this collation for an attribute"),
    }
}

pub(super) fn create_type(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create type")?;
    let name = parser.qualified_name()?;
    if !parser.eat("as") {
        return unsupported("a base type");
    }
    parser.refuse(&["range"], " in CREATE TYPE")?;
    let definition = if parser.eat("enum") {
        Definition::Enum(optional_items(parser, |parser| parser.string())?)
    } else {
        Definition::Composite(optional_items(parser, attribute)?)
    };
    statement(name, false, Action::Create(definition))
}

pub(super) fn create_domain(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create domain")?;
    let name = parser.qualified_name()?;
    parser.eat("as");
    let base = data_type(parser)?;
    let mut clauses = Vec::new();
    while !parser.is_at_end() && !parser.sees(";") {
        clauses.push(domain_clause(parser)?);
    }
    statement(
        name,
        true,
        Action::Create(Definition::Domain(base, clauses)),
    )
}

fn domain_clause(parser: &mut Parser) -> ParseResult<DomainClause> {
    if let Some(name) = parser.after("collate", Grammar::qualified_name)? {
        return Ok(DomainClause::Collate(name));
    }
    let name = parser.after("constraint", Grammar::name)?;
    if is_any(parser.ahead(0), "unique primary references") {
        return invalid("only check constraints are possible for domains");
    }
    if let Some(not_null) = parser.choose(&[("not null", true), ("null", false)]) {
        return Ok(DomainClause::NotNull(not_null));
    }
    if parser.eat("default") {
        return Ok(DomainClause::Default(parser.expr()?));
    }
    parser.need("check")?;
    let condition = parser.in_parentheses(Grammar::expr)?;
    Ok(DomainClause::Check(name, condition))
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter")?;
    let is_domain = parser.eat("domain") || parser.need("type").map(|()| false)?;
    let name = parser.qualified_name()?;
    let action = if parser.eat("rename to") {
        Action::Rename(parser.name()?)
    } else if parser.eat("set schema") {
        Action::SetSchema(parser.name()?)
    } else if parser.eat("owner to") {
        Action::Owner(parser.name()?)
    } else if is_domain {
        Action::Domain(domain_change(parser)?)
    } else if is_any(parser.ahead(1), "value") {
        Action::Label(label_change(parser)?)
    } else {
        let all = parser.list(|parser| Ok((attribute_change(parser)?, parser.cascade())))?;
        let cascade = all.iter().all(|(_, cascade)| *cascade);
        Action::Attributes(all.into_iter().map(|(change, _)| change).collect(), cascade)
    };
    statement(name, is_domain, action)
}

fn label_change(parser: &mut Parser) -> ParseResult<LabelChange> {
    if parser.eat("rename value") {
        let old = parser.string()?;
        parser.need("to")?;
        return Ok(LabelChange::Rename(old, parser.string()?));
    }
    parser.need("add value")?;
    let (if_not_exists, label) = (parser.eat("if not exists"), parser.string()?);
    let beside = match parser.choose(&[("before", false), ("after", true)]) {
        Some(is_after) => Some((is_after, parser.string()?)),
        None => None,
    };
    Ok(LabelChange::Add {
        label,
        if_not_exists,
        beside,
    })
}

fn attribute_change(parser: &mut Parser) -> ParseResult<AttributeChange> {
    parser.refuse(&["set"], " in ALTER TYPE")?;
    let change = if parser.eat("alter attribute") {
        let name = parser.name()?;
        parser.eat("set data");
        parser.need("type")?;
        let data_type = data_type(parser)?;
        skip_collation(parser)?;
        AttributeChange::SetType(Attribute { name, data_type })
    } else if parser.eat("add attribute") {
        AttributeChange::Add(attribute(parser)?)
    } else if parser.eat("drop attribute") {
        let (if_exists, name) = (parser.eat("if exists"), parser.name()?);
        AttributeChange::Drop { name, if_exists }
    } else {
        parser.need("rename attribute")?;
        let old = parser.name()?;
        parser.need("to")?;
        AttributeChange::Rename(old, parser.name()?)
    };
    Ok(change)
}

fn domain_change(parser: &mut Parser) -> ParseResult<DomainChange> {
    Ok(if parser.eat("drop default") {
        DomainChange::DropDefault
    } else if parser.eat("drop not null") {
        DomainChange::Set(DomainClause::NotNull(false))
    } else if parser.eat("drop constraint") {
        let (if_exists, name) = (parser.eat("if exists"), parser.name()?);
        parser.cascade();
        DomainChange::DropConstraint { name, if_exists }
    } else if parser.eat("rename constraint") {
        let old = parser.name()?;
        parser.need("to")?;
        DomainChange::RenameConstraint(old, parser.name()?)
    } else if parser.eat("validate constraint") {
        DomainChange::ValidateConstraint(parser.name()?)
    } else {
        let is_set = parser.sees("set default") || parser.sees("set not null");
        parser.need(if is_set { "set" } else { "add" })?;
        if !is_set && !is_any(parser.ahead(0), "constraint check unique primary") {
            return parser.unexpected("a constraint");
        }
        let clause = domain_clause(parser)?;
        if !is_set && super::table::timing(parser)? != nodedb_types::schema::ReferenceTiming::Always
        {
            return unsupported("a deferrable check constraint");
        }
        match clause {
            check @ DomainClause::Check(..) if parser.eat("not valid") => {
                DomainChange::AddNotValid(check)
            }
            clause => DomainChange::Set(clause),
        }
    })
}

impl Print for TypeStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let is_new = matches!(self.action, Action::Create(_));
        out.put(if is_new { "CREATE " } else { "ALTER " });
        out.put((
            if self.is_domain { "DOMAIN " } else { "TYPE " },
            &self.name,
            " ",
        ));
        match &self.action {
            Action::Create(Definition::Enum(labels)) => {
                let labels: Vec<_> = labels.iter().map(|label| Literal(label)).collect();
                out.put(("AS ENUM (", labels, ")"));
            }
            Action::Create(Definition::Composite(all)) => out.put(("AS (", all, ")")),
            Action::Create(Definition::Domain(base, all)) => out.put(("AS ", base, Spaced(all))),
            Action::Rename(to) => out.put(("RENAME TO ", to)),
            Action::SetSchema(to) => out.put(("SET SCHEMA ", to)),
            Action::Owner(to) => out.put(("OWNER TO ", to)),
            Action::Label(LabelChange::Rename(old, new)) => {
                out.put(("RENAME VALUE ", Literal(old), " TO ", Literal(new)));
            }
            Action::Label(LabelChange::Add {
                label,
                if_not_exists,
                beside,
            }) => {
                out.put((
                    "ADD VALUE ",
                    when(*if_not_exists, "IF NOT EXISTS "),
                    Literal(label),
                ));
                if let Some((is_after, other)) = beside {
                    out.put((
                        if *is_after { " AFTER " } else { " BEFORE " },
                        Literal(other),
                    ));
                }
            }
            Action::Attributes(changes, cascade) => {
                out.put(Vec::from_iter(
                    changes.iter().map(|own| (own, when(*cascade, " CASCADE"))),
                ));
            }
            Action::Domain(change) => out.put(change),
        }
    }
}

impl Print for Attribute {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((&self.name, " ", &self.data_type));
    }
}

impl Print for AttributeChange {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            AttributeChange::Add(attribute) => out.put(("ADD ATTRIBUTE ", attribute)),
            AttributeChange::SetType(own) => {
                out.put(("ALTER ATTRIBUTE ", &own.name, " TYPE ", &own.data_type))
            }
            AttributeChange::Drop { name, if_exists } => {
                out.put(("DROP ATTRIBUTE ", when(*if_exists, "IF EXISTS "), name));
            }
            AttributeChange::Rename(old, new) => out.put(("RENAME ATTRIBUTE ", old, " TO ", new)),
        }
    }
}

impl Print for DomainClause {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            DomainClause::Default(value) => out.put(("DEFAULT ", value)),
            DomainClause::Collate(name) => out.put(("COLLATE ", name)),
            DomainClause::NotNull(not_null) => out.put((when(*not_null, "NOT "), "NULL")),
            DomainClause::Check(name, condition) => {
                let name = (clause("CONSTRAINT ", name), when(name.is_some(), " "));
                out.put((name, "CHECK (", condition, ")"));
            }
        }
    }
}

impl Print for DomainChange {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            DomainChange::Set(DomainClause::NotNull(false)) => out.put("DROP NOT NULL"),
            DomainChange::Set(check @ DomainClause::Check(..)) => out.put(("ADD ", check)),
            DomainChange::Set(other) => out.put(("SET ", other)),
            DomainChange::AddNotValid(check) => out.put(("ADD ", check, " NOT VALID")),
            DomainChange::DropDefault => out.put("DROP DEFAULT"),
            DomainChange::DropConstraint { name, if_exists } => {
                out.put(("DROP CONSTRAINT ", when(*if_exists, "IF EXISTS "), name));
            }
            DomainChange::RenameConstraint(old, new) => {
                out.put(("RENAME CONSTRAINT ", old, " TO ", new));
            }
            DomainChange::ValidateConstraint(name) => out.put(("VALIDATE CONSTRAINT ", name)),
        }
    }
}
