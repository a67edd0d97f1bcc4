//! `CREATE VIEW`, and `CREATE` and `REFRESH` of materialized views. `ALTER` of both has the grammar of `ALTER TABLE`.

use nodedb_types::view::CHECK_OPTION;
use sqlparser::ast::{self, Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::schema::SchemaStatement;
use super::table::{Options, options, persistence, put_options};
use super::table::{Persistence, access_method, tablespace};
use crate::grammar::invalid;
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Print, Printer, items, when};

#[derive(Debug, Clone, PartialEq)]
pub struct CreateView {
    pub name: ObjectName,
    pub or_replace: bool,
    pub is_temporary: bool,
    /// The column names in `CREATE VIEW name (a, b, …)`. They rename the first columns of the query.
    pub columns: Vec<Ident>,
    /// The view's options, including `WITH CHECK OPTION`.
    pub options: Options,
    pub query: Box<ast::Query>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateMaterializedView {
    pub name: ObjectName,
    pub if_not_exists: bool,
    /// The column names in `CREATE MATERIALIZED VIEW name (a, b, …)`. They rename the first columns of the query.
    pub columns: Vec<Ident>,
    pub options: Options,
    pub query: Box<ast::Query>,
    pub with_data: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Refresh {
    pub name: ObjectName,
    pub is_concurrent: bool,
    pub with_data: bool,
}

const CHECK_OPTIONS: [(&str, &str); 3] = [
    ("with check option", "cascaded"),
    ("with cascaded check option", "cascaded"),
    ("with local check option", "local"),
];

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create")?;
    let or_replace = parser.eat("or replace");
    let is_temporary = match persistence(parser)? {
        Persistence::Unlogged => {
            return invalid("views cannot be unlogged because they do not have storage");
        }
        other => other == Persistence::Temporary,
    };
    let is_recursive = parser.eat("recursive");
    parser.need("view")?;
    parser.refuse(&["if not exists"], " in CREATE VIEW")?;
    let (name, columns) = (parser.qualified_name()?, parser.optional_names()?);
    let mut options = parser.after("with", options)?.unwrap_or_default();
    parser.need("as")?;
    let mut query = super::data::query(parser)?;
    if is_recursive {
        query = recursive(&name, &columns, query)?;
    }
    let check = parser.choose(&CHECK_OPTIONS);
    options.extend(check.map(|check| (CHECK_OPTION.to_owned(), check.to_owned())));
    Ok(SchemaStatement::CreateView(CreateView {
        name,
        or_replace,
        is_temporary,
        columns,
        options,
        query,
    })
    .into())
}

/// The query of a recursive view: `WITH RECURSIVE name (columns) AS (inner) SELECT columns FROM name`.
fn recursive(
    name: &ObjectName,
    columns: &[Ident],
    inner: Box<ast::Query>,
) -> ParseResult<Box<ast::Query>> {
    let Some(name) = name
        .0
        .last()
        .and_then(|part| part.as_ident())
        .filter(|_| !columns.is_empty())
    else {
        return invalid("a recursive view needs a list of columns");
    };
    let template = crate::sql!("WITH RECURSIVE v AS (SELECT 1) SELECT 1 FROM v").tree()?;
    if let ast::Statement::Query(mut query) = template
        && let Some(own) = query
            .with
            .as_mut()
            .and_then(|with| with.cte_tables.first_mut())
        && let ast::SetExpr::Select(select) = &mut *query.body
        && let ast::TableFactor::Table { name: from, .. } = &mut select.from[0].relation
    {
        // The names keep their positions in the text, by which the binder tells them apart.
        let column = |name: &Ident| ast::TableAliasColumnDef {
            name: name.clone(),
            data_type: None,
        };
        (own.alias.name, own.alias.columns, own.query) =
            (name.clone(), columns.iter().map(column).collect(), inner);
        *from = name.clone().into();
        let item = |column: &Ident| {
            let parts = vec![name.clone(), column.clone()];
            ast::SelectItem::UnnamedExpr(ast::Expr::CompoundIdentifier(parts))
        };
        select.projection = columns.iter().map(item).collect();
        return Ok(query);
    }
    Err(nodedb_types::Failure::internal("the template of a recursive view has another form").into())
}

pub(super) fn create_materialized(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create materialized view")?;
    let if_not_exists = parser.eat("if not exists");
    let (name, columns) = (parser.qualified_name()?, parser.optional_names()?);
    parser.after("using", access_method)?;
    let options = parser.after("with", options)?.unwrap_or_default();
    parser.after("tablespace", tablespace)?;
    parser.need("as")?;
    let query = super::data::query(parser)?;
    Ok(
        SchemaStatement::CreateMaterializedView(CreateMaterializedView {
            name,
            if_not_exists,
            columns,
            options,
            query,
            with_data: with_data(parser),
        })
        .into(),
    )
}

pub(super) fn refresh(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("refresh materialized view")?;
    let (is_concurrent, name) = (parser.eat("concurrently"), parser.qualified_name()?);
    Ok(SchemaStatement::Refresh(Refresh {
        name,
        is_concurrent,
        with_data: with_data(parser),
    })
    .into())
}

pub(super) fn with_data(parser: &mut Parser) -> bool {
    parser.choose(&[("with data", true), ("with no data", false)]) != Some(false)
}

impl Print for CreateView {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((
            "CREATE ",
            when(self.or_replace, "OR REPLACE "),
            when(self.is_temporary, "TEMPORARY "),
        ));
        out.put(("VIEW ", &self.name, items(" (", &self.columns, ")")));
        put_options(" WITH (", &self.options, out);
        out.put((" AS ", &self.query));
    }
}

impl Print for CreateMaterializedView {
    fn print(&self, out: &mut Printer<'_>) {
        let condition = when(self.if_not_exists, "IF NOT EXISTS ");
        out.put(("CREATE MATERIALIZED VIEW ", condition, &self.name));
        out.put(items(" (", &self.columns, ")"));
        put_options(" WITH (", &self.options, out);
        out.put((" AS ", &self.query));
        out.put(when(!self.with_data, " WITH NO DATA"));
    }
}

impl Print for Refresh {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((
            "REFRESH MATERIALIZED VIEW ",
            when(self.is_concurrent, "CONCURRENTLY "),
            &self.name,
            when(!self.with_data, " WITH NO DATA"),
        ));
    }
}
