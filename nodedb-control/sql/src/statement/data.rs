//! Queries, `INSERT`, `UPDATE`, `DELETE`, `MERGE` and `EXPLAIN`.
//!
//! The writes are read here into sqlparser's nodes, and so is the `WITH` clause of a whole statement, which may hold writes.

use nodedb_types::schema::DOCUMENT;
use nodedb_types::{Failure, SqlState};
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    self, Assignment, AssignmentTarget, ConflictTarget, Expr, Ident, MergeAction, MergeClauseKind,
    MergeInsertKind, ObjectName, OnConflictAction, SetExpr, TableAlias, TableFactor,
};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::ExplainFormat;
use super::cursor::CursorStatement;
use super::schema::SchemaStatement;
use super::table::{CreateTable, options};
use super::view::CreateMaterializedView;
use super::{Statement, setting, source, stream};
use crate::extension::{self, Overriding, Tag};
use crate::grammar::{Grammar, Keywords, ParseResult, invalid, is_any, unsupported};
use crate::object::object;
use crate::query::{of_body, parenthesized};
use crate::select;
use crate::select::from::{self, without_joins};
use crate::temporal::{self, Temporal};

/// Parses a statement that starts like a query or a write. This includes stream reads, `SELECT … INTO` and `SELECT
/// set_config(…)`.
pub(super) fn any(parser: &mut Parser) -> ParseResult<Statement> {
    if stream::is_read(parser) {
        return stream::read(parser);
    }
    let mut statement = setting::update(parser)?.map_or_else(|| data(parser), Ok)?;
    if let ast::Statement::Query(query) = &mut statement
        && let Some(into) = take_into(&mut query.body)
    {
        let parts = into.targets.into_iter().flat_map(|target| match target {
            ast::Expr::CompoundIdentifier(parts) => parts,
            _ => unreachable!("INTO is parsed as a name"),
        });
        let table = CreateTable {
            is_temporary: into.temporary,
            query: Some(query.clone()),
            ..CreateTable::new(Vec::from_iter(parts).into())
        };
        return Ok(SchemaStatement::CreateTable(table).into());
    }
    Ok(match setting::set_config(&statement) {
        Some(calls) => Statement::SetConfig(Box::new(calls)),
        None => Statement::Sql(Box::new(statement)),
    })
}

/// The `INTO` of a query's first `SELECT`.
fn take_into(mut body: &mut SetExpr) -> Option<ast::SelectInto> {
    loop {
        match body {
            SetExpr::SetOperation { left, .. } => body = left,
            SetExpr::Query(query) => body = &mut query.body,
            SetExpr::Select(select) => return select.into.take(),
            _ => return None,
        }
    }
}

/// Parses a query or a write, including its `WITH` clause.
pub(super) fn data(parser: &mut Parser) -> ParseResult<ast::Statement> {
    if parser.sees("with") {
        let with = select::with(parser, |parser| data(parser).map(as_query))?;
        if parser.sees("with") {
            return parser.unexpected("a query");
        }
        let mut query = as_query(data(parser)?);
        query.with = Some(with);
        return Ok(ast::Statement::Query(query));
    }
    match parser.ahead(0) {
        first if is_any(first, "insert") => insert(parser),
        first if is_any(first, "update") => update(parser),
        first if is_any(first, "delete") => delete(parser),
        first if is_any(first, "merge") => merge(parser),
        _ => Ok(ast::Statement::Query(source::query(parser)?)),
    }
}

fn as_query(statement: ast::Statement) -> Box<ast::Query> {
    of_body(match statement {
        ast::Statement::Query(query) => return query,
        ast::Statement::Insert(_) => SetExpr::Insert(statement),
        ast::Statement::Update(_) => SetExpr::Update(statement),
        ast::Statement::Delete(_) => SetExpr::Delete(statement),
        _ => SetExpr::Merge(statement),
    })
}

/// Parses a query whose `WITH` clause may write.
pub(super) fn query(parser: &mut Parser) -> ParseResult<Box<ast::Query>> {
    if parser.sees("with") {
        data(parser).map(as_query)
    } else {
        select::query(parser)
    }
}

/// The table that is written, and its alias. `ends`: the words that can follow.
fn target(parser: &mut Parser, ends: &str) -> ParseResult<TableFactor> {
    target_with(parser, ends, temporal::portion)
}

/// Parses the target table of a write and its alias. `versions` parses the temporal clause after the name. `ends` lists the
/// keywords that can follow and so are not an alias.
fn target_with(
    parser: &mut Parser,
    ends: &str,
    versions: fn(&mut Parser) -> ParseResult<Option<Temporal>>,
) -> ParseResult<TableFactor> {
    let (name, is_only) = parser.table_name()?;
    parser.refuse(&["for system_time"], " for the target of a write")?;
    let version = versions(parser)?.map(Temporal::version);
    let explicit = parser.eat("as");
    let has_alias =
        explicit || matches!(parser.ahead(0), Token::Word(_)) && !is_any(parser.ahead(0), ends);
    let alias = has_alias.then(|| parser.name()).transpose()?;
    Ok(TableFactor::Table {
        name,
        alias: alias.map(|name| TableAlias {
            explicit,
            name,
            columns: Vec::new(),
            at: None,
        }),
        args: None,
        with_hints: Vec::new(),
        version,
        with_ordinality: is_only,
        partitions: Vec::new(),
        json_path: None,
        sample: None,
        index_directives: Vec::new(),
        inheritance: None,
    })
}

/// The `WHERE` of an `UPDATE` or a `DELETE`, which may name a cursor.
fn positioned_condition(parser: &mut Parser) -> ParseResult<Option<Expr>> {
    match parser.after("where current of", Grammar::name)? {
        Some(cursor) => Ok(Some(extension::clauses::current_of_node(cursor))),
        None => condition(parser),
    }
}

fn condition(parser: &mut Parser) -> ParseResult<Option<Expr>> {
    let condition = parser.after("where", Grammar::expr)?;
    parser.refuse(&["order by", "limit"], " in UPDATE or DELETE")?;
    Ok(condition)
}

fn returning(parser: &mut Parser) -> ParseResult<Option<Vec<ast::SelectItem>>> {
    parser.after("returning", |parser| parser.list(select::item))
}

/// The columns of an `INSERT`, with its `OVERRIDING` clause.
fn columns(parser: &mut Parser) -> ParseResult<Vec<ObjectName>> {
    let is_query = is_any(parser.ahead(1), "( select with table") || parser.sees("( values (");
    let mut columns = Vec::new();
    if parser.sees("(") && !is_query {
        columns = parser.in_parentheses(|parser| parser.list(field))?;
    }
    let clauses = [Overriding::System, Overriding::User].map(|clause| (clause.words(), clause));
    if let Some(overriding) = parser.choose(&clauses) {
        overriding.add_to(&mut columns);
    }
    Ok(columns)
}

fn insert(parser: &mut Parser) -> ParseResult<ast::Statement> {
    let insert_token = parser.keyword("insert")?;
    parser.need("into")?;
    let table = ast::TableObject::TableName(parser.qualified_name()?);
    let alias = parser.after("as", Grammar::name)?;
    let mut columns = columns(parser)?;
    let source = if *parser.ahead(0) == Token::LBrace && columns.is_empty() {
        columns.push(Ident::with_quote('"', DOCUMENT).into());
        let rows = parser.list(|parser| match parser.ahead(0) {
            Token::LBrace => Ok(parenthesized(vec![object(parser)?])),
            _ => parser.unexpected("an object"),
        })?;
        let values = ast::Values {
            explicit_row: false,
            value_keyword: false,
            rows,
        };
        Some(of_body(SetExpr::Values(values)))
    } else if extension::insert_columns(&columns).0.is_empty() && parser.eat("default values") {
        None
    } else {
        Some(without_parentheses(source::query(parser)?))
    };
    Ok(ast::Statement::Insert(ast::Insert {
        insert_token,
        by_name: false,
        overriding: None,
        into: true,
        table,
        table_alias: alias.map(|alias| ast::TableAliasWithoutColumns {
            explicit: true,
            alias,
        }),
        columns,
        source,
        on: parser.after("on conflict", conflict)?,
        returning: returning(parser)?,
        optimizer_hints: Vec::new(),
        or: None,
        ignore: false,
        overwrite: false,
        assignments: Vec::new(),
        partitioned: None,
        after_columns: Vec::new(),
        has_table_keyword: false,
        output: None,
        replace_into: false,
        priority: None,
        insert_alias: None,
        settings: None,
        format_clause: None,
        multi_table_insert_type: None,
        multi_table_into_clauses: Vec::new(),
        multi_table_when_clauses: Vec::new(),
        multi_table_else_clause: None,
    }))
}

/// Removes the parentheses of `(VALUES …)`, whose rows may have `DEFAULT` too.
fn without_parentheses(query: Box<ast::Query>) -> Box<ast::Query> {
    let has_clauses = query.with.is_some()
        || query.order_by.is_some()
        || query.limit_clause.is_some()
        || query.fetch.is_some()
        || !query.locks.is_empty();
    match &*query.body {
        SetExpr::Query(inner) if !has_clauses && matches!(*inner.body, SetExpr::Values(_)) => {
            inner.clone()
        }
        _ => query,
    }
}

fn conflict(parser: &mut Parser) -> ParseResult<ast::OnInsert> {
    let conflict_target = if parser.sees("(") {
        Some(arbiter(parser)?)
    } else {
        parser
            .after("on constraint", Grammar::qualified_name)?
            .map(ConflictTarget::OnConstraint)
    };
    parser.need("do")?;
    let action = if parser.eat("nothing") {
        OnConflictAction::DoNothing
    } else {
        parser.need("update")?;
        OnConflictAction::DoUpdate(ast::DoUpdate {
            assignments: assignments(parser)?,
            selection: condition(parser)?,
        })
    };
    Ok(ast::OnInsert::OnConflict(ast::OnConflict {
        conflict_target,
        action,
    }))
}

fn arbiter(parser: &mut Parser) -> ParseResult<ConflictTarget> {
    let elements = parser.in_parentheses(|parser| parser.list(super::index::element))?;
    if elements
        .iter()
        .any(|e| e.is_descending.is_some() || e.are_nulls_first.is_some())
    {
        let message = "a sort order is not allowed in ON CONFLICT clause";
        return Err(Failure::new(SqlState::InvalidColumnReference, message).into());
    }
    let elements: Vec<Expr> = elements.into_iter().map(|element| element.value).collect();
    let condition = parser.after("where", Grammar::expr)?;
    let names = elements.iter().map(|element| match element {
        Expr::Identifier(name) => Some(name.clone()),
        _ => None,
    });
    Ok(match (names.collect(), condition) {
        (Some(names), None) => ConflictTarget::Columns {
            columns: names,
            predicate: None,
        },
        (_, condition) => extension::index_arbiter(elements, condition),
    })
}

/// `SET a = 1, (b, c) = (2, 3), UNSET d, e`. The list may begin with `UNSET`.
fn assignments(parser: &mut Parser) -> ParseResult<Vec<Assignment>> {
    if !parser.sees("unset") {
        parser.need("set")?;
    }
    let mut unsets = false;
    parser.list(|parser| {
        unsets |= matches!(parser.ahead(1), Token::Word(_)) && parser.eat("unset");
        let target = if parser.sees("(") {
            AssignmentTarget::Tuple(parser.in_parentheses(|parser| parser.list(field))?)
        } else {
            AssignmentTarget::ColumnName(field(parser)?)
        };
        unsets &= !parser.sees("=");
        if unsets {
            return Ok(Assignment {
                target,
                value: Tag::Unset.expr(),
            });
        }
        parser.need("=")?;
        Ok(Assignment {
            target,
            value: parser.expr()?,
        })
    })
}

/// A column, or a path into its value. A constant subscript is kept like a name: `a.b[0]` is `a.b."0"`.
fn field(parser: &mut Parser) -> ParseResult<ObjectName> {
    let mut parts = vec![ast::ObjectNamePart::Identifier(parser.name()?)];
    loop {
        let span = parser.peek_token_ref().span;
        if parser.eat(".") {
            parts.push(ast::ObjectNamePart::Identifier(parser.name()?));
            continue;
        }
        if !parser.consume_token(&Token::LBracket) {
            return Ok(ObjectName(parts));
        }
        // A slice with longer bounds is a syntax error.
        let is_constant =
            *parser.ahead(1 + usize::from(*parser.ahead(0) == Token::Minus)) == Token::RBracket;
        parts.push(match is_constant.then(|| parser.number()).flatten() {
            Some(position) => {
                ast::ObjectNamePart::Identifier(Ident::with_quote_and_span('"', span, position))
            }
            None => subscript(parser)?,
        });
        parser.expect_token(&Token::RBracket)?;
    }
}

/// What stands between the brackets of a subscript or a slice.
fn subscript(parser: &mut Parser) -> ParseResult<ast::ObjectNamePart> {
    let bound = |parser: &mut Parser, end: Token| {
        (*parser.ahead(0) != end).then(|| parser.expr()).transpose()
    };
    Ok(
        match (
            bound(parser, Token::Colon)?,
            parser.consume_token(&Token::Colon),
        ) {
            (Some(position), false) => extension::subscript(position),
            (lower, _) => extension::slice([lower, bound(parser, Token::RBracket)?]),
        },
    )
}

fn update(parser: &mut Parser) -> ParseResult<ast::Statement> {
    let update_token = parser.keyword("update")?;
    // An alias may be called `unset`.
    let is_alias =
        (2..5).any(|at| is_any(parser.ahead(at - 1), "unset") && is_any(parser.ahead(at), "set"));
    Ok(ast::Statement::Update(ast::Update {
        update_token,
        on_cluster: None,
        settings: None,
        table: without_joins(target(parser, if is_alias { "set" } else { "set unset" })?),
        assignments: assignments(parser)?,
        from: parser
            .after("from", from::list)?
            .map(ast::UpdateTableFromKind::AfterSet),
        selection: positioned_condition(parser)?,
        returning: returning(parser)?,
        optimizer_hints: Vec::new(),
        output: None,
        or: None,
        order_by: Vec::new(),
        limit: None,
    }))
}

fn delete(parser: &mut Parser) -> ParseResult<ast::Statement> {
    let delete_token = parser.keyword("delete")?;
    let versions: fn(&mut Parser) -> ParseResult<Option<Temporal>> = if parser.eat("history") {
        |parser| {
            let before = parser.after("before", |parser| {
                parser.need("system_time")?;
                Ok(temporal::moment(parser)?)
            })?;
            Ok(Some(Temporal::History(before)))
        }
    } else {
        temporal::portion
    };
    parser.need("from")?;
    let table = without_joins(target_with(
        parser,
        "using where returning order limit",
        versions,
    )?);
    Ok(ast::Statement::Delete(ast::Delete {
        delete_token,
        on_cluster: None,
        settings: None,
        from: ast::FromTable::WithFromKeyword(vec![table]),
        using: parser.after("using", from::list)?,
        selection: positioned_condition(parser)?,
        returning: returning(parser)?,
        optimizer_hints: Vec::new(),
        tables: Vec::new(),
        output: None,
        order_by: Vec::new(),
        limit: None,
    }))
}

fn merge(parser: &mut Parser) -> ParseResult<ast::Statement> {
    let merge_token = parser.keyword("merge")?;
    parser.need("into")?;
    let table = target_with(parser, "using", |_| Ok(None))?;
    parser.need("using")?;
    let source = from::as_factor(from::item(parser)?);
    parser.need("on")?;
    let on = Box::new(parser.expr()?);
    let mut clauses = vec![merge_clause(parser)?];
    while parser.sees("when") {
        clauses.push(merge_clause(parser)?);
    }
    Ok(ast::Statement::Merge(ast::Merge {
        merge_token,
        into: true,
        table,
        source,
        on,
        clauses,
        optimizer_hints: Vec::new(),
        output: None,
    }))
}

/// `INSERT DEFAULT VALUES` is an insert without values.
fn merge_clause(parser: &mut Parser) -> ParseResult<ast::MergeClause> {
    let when_token = parser.keyword("when")?;
    let is_matched = !parser.eat("not");
    parser.need("matched")?;
    parser.refuse(&["by source", "by target"], " in MERGE")?;
    let predicate = parser.after("and", Grammar::expr)?;
    parser.need("then")?;
    let token = AttachedToken::from(parser.peek_token());
    let action = if parser.eat("do nothing") {
        MergeAction::DoNothing {
            do_token: token,
            nothing_token: AttachedToken::empty(),
        }
    } else if is_matched && parser.eat("update") {
        MergeAction::Update(ast::MergeUpdateExpr {
            update_token: token,
            kind: ast::MergeUpdateKind::Set(assignments(parser)?),
            update_predicate: None,
            delete_predicate: None,
        })
    } else if is_matched {
        MergeAction::Delete {
            delete_token: parser.keyword("delete")?,
        }
    } else {
        parser.need("insert")?;
        let columns = columns(parser)?;
        let kind = if columns.is_empty() && parser.eat("default values") {
            MergeInsertKind::Row
        } else {
            parser.need("values")?;
            let row = parser.in_parentheses(|parser| parser.list(Grammar::expr))?;
            let rows = vec![parenthesized(row)];
            MergeInsertKind::Values(ast::Values {
                explicit_row: false,
                value_keyword: false,
                rows,
            })
        };
        MergeAction::Insert(ast::MergeInsertExpr {
            insert_token: token.clone(),
            columns,
            kind_token: token,
            kind,
            insert_predicate: None,
        })
    };
    let clause_kind = if is_matched {
        MergeClauseKind::Matched
    } else {
        MergeClauseKind::NotMatched
    };
    Ok(ast::MergeClause {
        when_token,
        clause_kind,
        predicate,
        action,
    })
}

pub(super) fn live(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("live")?;
    if parser.sees("live") || parser.sees("explain") {
        return parser.unexpected("a query");
    }
    match super::statement(parser)? {
        (_, Statement::Sql(query)) if matches!(*query, ast::Statement::Query(_)) => {
            Ok(Statement::Live(query))
        }
        _ => unsupported("LIVE of this statement"),
    }
}

pub(super) fn explain(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("explain")?;
    if parser.eat("why") {
        return explain_why(parser);
    }
    let options = explain_options(parser)?;
    if parser.sees("explain") {
        return parser.unexpected("a statement");
    }
    let (syntax, statement) = super::statement(parser)?;
    match statement {
        Statement::Sql(statement) => Ok(Statement::Explain { options, statement }),
        Statement::Prepared(prepared) if syntax.tag == "EXECUTE" => {
            Ok(prepared.explained(options).into())
        }
        Statement::Cursor(cursor) => match *cursor {
            CursorStatement::Declare {
                query: statement, ..
            } => Ok(Statement::Explain { options, statement }),
            _ => unsupported("EXPLAIN of this statement"),
        },
        Statement::Schema(change) => match *change {
            SchemaStatement::CreateTable(CreateTable {
                query: Some(query), ..
            })
            | SchemaStatement::CreateMaterializedView(CreateMaterializedView { query, .. })
                if !options.analyze =>
            {
                let statement = Box::new(ast::Statement::Query(query));
                Ok(Statement::Explain { options, statement })
            }
            SchemaStatement::AlterTable(_) if options.analyze => {
                unsupported("EXPLAIN ANALYZE of ALTER TABLE")
            }
            SchemaStatement::AlterTable(_) if options.format != ExplainFormat::Text => {
                unsupported("EXPLAIN of ALTER TABLE in another format than text")
            }
            SchemaStatement::AlterTable(alter) => Ok(Statement::ExplainAlter(Box::new(alter))),
            _ => unsupported(format!("EXPLAIN of {}", syntax.tag)),
        },
        _ => unsupported("EXPLAIN of this statement"),
    }
}

fn explain_why(parser: &mut Parser) -> ParseResult<Statement> {
    if is_any(parser.ahead(0), "select with") {
        return parser.unexpected("the key of a row");
    }
    let key = Grammar::expr(parser)?;
    if parser.sees("explain") {
        return parser.unexpected("a query");
    }
    match super::statement(parser)? {
        (_, Statement::Sql(query)) if matches!(&*query, ast::Statement::Query(read) if !crate::query::writes(read)) =>
        {
            let why = extension::explain_why(key, *query);
            Ok(Statement::Sql(Box::new(why)))
        }
        _ => unsupported("EXPLAIN WHY of this statement"),
    }
}

fn explain_options(parser: &mut Parser) -> ParseResult<super::ExplainOptions> {
    let mut chosen = super::ExplainOptions::default();
    if !parser.sees("(") || is_any(parser.ahead(1), "( select with values table") {
        chosen.analyze = parser.eat("analyze") || parser.eat("analyse");
        parser.eat("verbose");
        return Ok(chosen);
    }
    for (name, value) in options(parser)? {
        let value = value.to_lowercase();
        let unrecognized = || {
            let message = format!("unrecognized value for EXPLAIN option: \"{value}\"");
            Failure::new(SqlState::InvalidParameterValue, message)
        };
        let is_on = || match value.as_str() {
            "true" | "on" | "1" => Ok(true),
            "false" | "off" | "0" => Ok(false),
            _ => Err(unrecognized()),
        };
        match name.as_str() {
            "analyze" | "analyse" => chosen.analyze = is_on()?,
            "costs" => chosen.hides_estimates = !is_on()?,
            "format" => {
                chosen.format = match value.as_str() {
                    "text" => ExplainFormat::Text,
                    "json" => ExplainFormat::Json,
                    "xml" => ExplainFormat::Xml,
                    "yaml" => ExplainFormat::Yaml,
                    _ => return Err(unrecognized().into()),
                }
            }
            // A plan always shows all that was measured.
            "buffers" | "settings" | "summary" | "timing" | "verbose" | "wal" => {
                is_on()?;
            }
            _ => return invalid(format!("unrecognized EXPLAIN option \"{name}\"")),
        }
    }
    Ok(chosen)
}
