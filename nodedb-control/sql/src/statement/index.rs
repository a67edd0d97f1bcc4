//! `CREATE INDEX`, `ALTER INDEX`, `REINDEX` and `CLUSTER`.

use sqlparser::ast::{Expr, Ident, ObjectName};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::alter_table::{self, AlterTable, Operation, RelationKind};
use super::schema::SchemaStatement;
use super::table;
use super::table::{Options, options, put_options};
use crate::grammar::{Grammar, ParseResult, invalid, is_any};
use crate::print::{Print, Printer, clause, items, when};

#[derive(Debug, Clone, PartialEq)]
pub struct CreateIndex {
    pub name: Option<Ident>,
    pub table: ObjectName,
    /// `ON ONLY`: partitions do not get the index.
    pub is_only: bool,
    pub is_unique: bool,
    /// Whether the unique index treats NULLs as duplicates of each other (`NULLS NOT DISTINCT`).
    pub nulls_are_equal: bool,
    pub if_not_exists: bool,
    pub method: Option<Ident>,
    pub elements: Vec<Element>,
    pub included: Vec<Ident>,
    pub options: Options,
    pub condition: Option<Expr>,
}

/// A column or an expression of an index.
#[derive(Debug, Clone, PartialEq)]
pub struct Element {
    pub value: Expr,
    pub operator_class: Option<ObjectName>,
    /// The options in parentheses after this index column's operator class, as in `column opclass (name = value)`.
    pub class_options: Options,
    pub is_descending: Option<bool>,
    pub are_nulls_first: Option<bool>,
}

impl Element {
    /// Creates an index key from a column or an expression, with no explicit operator class or sort order.
    pub fn of(value: Expr) -> Element {
        Element {
            value,
            operator_class: None,
            class_options: Options::new(),
            is_descending: None,
            are_nulls_first: None,
        }
    }
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create")?;
    let is_unique = parser.eat("unique");
    parser.need("index")?;
    // It asks that writes go on meanwhile, which they always do.
    parser.eat("concurrently");
    let if_not_exists = parser.eat("if not exists");
    let name = (!parser.sees("on")).then(|| parser.name()).transpose()?;
    if if_not_exists && name.is_none() {
        return invalid("CREATE INDEX IF NOT EXISTS requires that you name the index");
    }
    parser.need("on")?;
    let (table, is_only) = parser.table_name()?;
    let method = parser.after("using", Grammar::name)?;
    let elements = parser.in_parentheses(|parser| parser.list(element))?;
    let included = parser.after("include", Grammar::names)?.unwrap_or_default();
    let nulls_are_equal = table::nulls_are_equal(parser);
    let options = parser.after("with", options)?.unwrap_or_default();
    parser.after("tablespace", table::tablespace)?;
    let condition = parser.after("where", Grammar::expr)?;
    let index = CreateIndex {
        name,
        table,
        is_only,
        is_unique,
        nulls_are_equal,
        if_not_exists,
        method,
        elements,
        included,
        options,
        condition,
    };
    Ok(SchemaStatement::CreateIndex(index).into())
}

pub(super) fn element(parser: &mut Parser) -> ParseResult<Element> {
    let value = parser.expr()?;
    let has_class = matches!(parser.ahead(0), Token::Word(_))
        && !is_any(parser.ahead(0), "asc desc nulls with");
    let operator_class = has_class.then(|| parser.qualified_name()).transpose()?;
    let class_options = (has_class && parser.sees("("))
        .then(|| options(parser))
        .transpose()?;
    Ok(Element {
        value,
        operator_class,
        class_options: class_options.unwrap_or_default(),
        is_descending: parser.choose(&[("desc", true), ("asc", false)]),
        are_nulls_first: parser.choose(&[("nulls first", true), ("nulls last", false)]),
    })
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter index")?;
    parser.refuse(&["all in tablespace"], "")?;
    let (if_exists, name) = (parser.eat("if exists"), parser.qualified_name()?);
    parser.refuse(&["depends", "no depends"], " in ALTER INDEX")?;
    if !parser.eat("rename to") {
        return alter_table::operations(parser, RelationKind::Index, (name, false), if_exists);
    }
    Ok(SchemaStatement::RenameIndex {
        name,
        to: parser.name()?,
        if_exists,
    }
    .into())
}

/// The target of a `REINDEX` statement.
#[derive(Debug, Clone, PartialEq)]
pub enum Reindex {
    Index(ObjectName),
    Table(ObjectName),
    Schema(Ident),
    Database(Ident),
    /// `REINDEX SYSTEM`, which has nothing to do: the catalog has no indexes.
    System(Ident),
    /// `CLUSTER` without a table, which has nothing to do either.
    Clustered,
}

pub(super) fn reindex(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("reindex")?;
    if parser.sees("(") {
        skip_command_options(parser)?;
    }
    let Some(kind) = ["index", "table", "schema", "database", "system"]
        .into_iter()
        .find(|kind| parser.eat(kind))
    else {
        return parser.unexpected("INDEX, TABLE, SCHEMA or DATABASE");
    };
    parser.eat("concurrently");
    Ok(SchemaStatement::Reindex(match kind {
        "index" => Reindex::Index(parser.qualified_name()?),
        "table" => Reindex::Table(parser.qualified_name()?),
        "schema" => Reindex::Schema(parser.name()?),
        "system" => Reindex::System(parser.name()?),
        _ => Reindex::Database(parser.name()?),
    })
    .into())
}

/// Reads `(VERBOSE, CONCURRENTLY off, TABLESPACE pg_default)`. None has an effect.
fn skip_command_options(parser: &mut Parser) -> ParseResult<()> {
    let option = |parser: &mut Parser| {
        if parser.eat("tablespace") {
            return super::table::tablespace(parser);
        }
        if !parser.eat("verbose") && !parser.eat("concurrently") {
            return parser.unexpected("VERBOSE or CONCURRENTLY");
        }
        if parser.number().is_none()
            && (is_any(parser.ahead(0), "true false on off")
                || matches!(parser.ahead(0), Token::SingleQuotedString(_)))
        {
            parser.skip();
        }
        Ok(())
    };
    parser
        .in_parentheses(|parser| parser.list(option))
        .map(drop)
}

/// Parses `CLUSTER table USING index` as `ALTER TABLE … CLUSTER ON`. Without an index, the statement is a no-op.
pub(super) fn cluster(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("cluster")?;
    if !parser.eat("verbose") && parser.sees("(") {
        skip_command_options(parser)?;
    }
    if parser.is_at_end() {
        return Ok(SchemaStatement::Reindex(Reindex::Clustered).into());
    }
    // The old syntax is `CLUSTER index ON table`.
    let (index, name) = if is_any(parser.ahead(1), "on") {
        parser
            .name_on_table()
            .map(|(index, name)| (Some(index), name))?
    } else {
        let name = parser.qualified_name()?;
        (parser.after("using", Grammar::name)?, name)
    };
    Ok(SchemaStatement::AlterTable(AlterTable {
        kind: RelationKind::Table,
        name,
        if_exists: false,
        is_only: false,
        operations: vec![index.map_or(Operation::Keep, |index| Operation::ClusterOn(Some(index)))],
    })
    .into())
}

impl Print for Reindex {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Reindex::Index(name) => out.put(("REINDEX INDEX ", name)),
            Reindex::Table(name) => out.put(("REINDEX TABLE ", name)),
            Reindex::System(name) => out.put(("REINDEX SYSTEM ", name)),
            Reindex::Clustered => out.put("CLUSTER"),
            Reindex::Schema(name) => out.put(("REINDEX SCHEMA ", name)),
            Reindex::Database(name) => out.put(("REINDEX DATABASE ", name)),
        }
    }
}

impl Print for CreateIndex {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(("CREATE ", when(self.is_unique, "UNIQUE "), "INDEX"));
        out.put((
            when(self.if_not_exists, " IF NOT EXISTS"),
            clause(" ", &self.name),
        ));
        out.put((
            (" ON ", when(self.is_only, "ONLY ")),
            &self.table,
            clause(" USING ", &self.method),
            " (",
            &self.elements,
            ")",
        ));
        out.put(items(" INCLUDE (", &self.included, ")"));
        out.put(when(self.nulls_are_equal, " NULLS NOT DISTINCT"));
        put_options(" WITH (", &self.options, out);
        out.put(clause(" WHERE ", &self.condition));
    }
}

impl Print for Element {
    fn print(&self, out: &mut Printer<'_>) {
        let order = self
            .is_descending
            .map(|is| if is { " DESC" } else { " ASC" });
        let nulls = self
            .are_nulls_first
            .map(|are| if are { " NULLS FIRST" } else { " NULLS LAST" });
        out.put((&self.value, clause(" ", &self.operator_class)));
        put_options(" (", &self.class_options, out);
        out.put((order, nulls));
    }
}
