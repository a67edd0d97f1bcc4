//! `CREATE EXTENSION` and `ALTER EXTENSION`.

use sqlparser::ast::{self, Ident};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::build::Sql;
use super::comment::{Subject, subject};
use super::parse::Parsed;
use super::schema::SchemaStatement;
use crate::grammar::{Grammar, ParseResult, invalid};
use crate::name::{lowered, qualified};
use crate::print::{Literal, Print, Printer, clause, when};

#[derive(Debug, Clone, PartialEq)]
pub struct CreateExtension {
    pub name: Ident,
    pub if_not_exists: bool,
    pub schema: Option<Ident>,
    pub version: Option<String>,
    /// Whether the extensions that it requires are installed too.
    pub cascades: bool,
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create extension")?;
    let (if_not_exists, name) = (parser.eat("if not exists"), parser.name()?);
    parser.eat("with");
    let (mut schema, mut version, mut cascades) = (None, None, false);
    loop {
        let is_repeated = if parser.eat("schema") {
            schema.replace(parser.name()?).is_some()
        } else if parser.eat("version") {
            version.replace(self::version(parser)?).is_some()
        } else if parser.eat("cascade") {
            std::mem::replace(&mut cascades, true)
        } else {
            break;
        };
        if is_repeated {
            return invalid("conflicting or redundant options");
        }
    }
    let extension = CreateExtension {
        name,
        if_not_exists,
        schema,
        version,
        cascades,
    };
    Ok(SchemaStatement::CreateExtension(extension).into())
}

impl Print for CreateExtension {
    fn print(&self, out: &mut Printer<'_>) {
        let condition = when(self.if_not_exists, "IF NOT EXISTS ");
        out.put((
            "CREATE EXTENSION ",
            condition,
            &self.name,
            clause(" SCHEMA ", &self.schema),
        ));
        if let Some(version) = &self.version {
            out.put((" VERSION ", Literal(version)));
        }
        out.put(when(self.cascades, " CASCADE"));
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct AlterExtension {
    pub name: Ident,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// `UPDATE [TO version]`.
    Update(Option<String>),
    SetSchema(Ident),
    Add(Subject),
    Drop(Subject),
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter extension")?;
    let name = parser.name()?;
    let action = if parser.eat("add") {
        Action::Add(subject(parser, "ALTER EXTENSION … ADD")?)
    } else if parser.eat("drop") {
        Action::Drop(subject(parser, "ALTER EXTENSION … DROP")?)
    } else if parser.eat("set schema") {
        Action::SetSchema(parser.name()?)
    } else {
        parser.need("update")?;
        Action::Update(parser.after("to", version)?)
    };
    Ok(super::object::ObjectStatement::AlterExtension(AlterExtension { name, action }).into())
}

fn version(parser: &mut Parser) -> ParseResult<String> {
    match parser.ahead(0) {
        Token::Word(_) => Ok(lowered(&parser.name()?)),
        _ => parser.string(),
    }
}

impl Print for AlterExtension {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(("ALTER EXTENSION ", &self.name));
        match &self.action {
            Action::Update(None) => out.put(" UPDATE"),
            Action::Update(Some(version)) => out.put((" UPDATE TO ", Literal(version))),
            Action::SetSchema(schema) => out.put((" SET SCHEMA ", schema)),
            Action::Add(object) => out.put((" ADD ", object)),
            Action::Drop(object) => out.put((" DROP ", object)),
        }
    }
}

/// If a statement is `SELECT pg_extension_config_dump(table, condition)`, returns a query of the table's OID and the condition.
pub fn dumped_table(statement: &Statement) -> nodedb_types::Result<Option<Parsed>> {
    use ast::{FunctionArg::Unnamed, FunctionArgExpr as Argument};
    let Statement::Sql(tree) = statement else {
        return Ok(None);
    };
    if let ast::Statement::Query(query) = &**tree
        && let ast::SetExpr::Select(select) = &*query.body
        && select.from.is_empty()
        && select.selection.is_none()
        && let [ast::SelectItem::UnnamedExpr(ast::Expr::Function(call))] = &select.projection[..]
        && let Ok((schema, name)) = qualified(&call.name)
        && name == "pg_extension_config_dump"
        && schema.is_none_or(|own| own == "pg_catalog")
        && let ast::FunctionArguments::List(list) = &call.args
        && let [
            Unnamed(Argument::Expr(table)),
            Unnamed(Argument::Expr(condition)),
        ] = &list.args[..]
    {
        let query = crate::sql!(
            "SELECT CAST(CAST(CAST({} AS regclass) AS oid) AS int8), CAST({} AS text)",
            Sql::expression(table),
            Sql::expression(condition)
        );
        return query.statement().map(Some);
    }
    Ok(None)
}
