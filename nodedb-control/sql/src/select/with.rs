//! The `WITH` clause, with `SEARCH` and `CYCLE`.

use nodedb_types::{Failure, SqlState};
use sqlparser::ast;
use sqlparser::parser::Parser;

use crate::extension::clauses::{Cycle, Search};
use crate::grammar::{Grammar, Keywords, ParseResult, invalid, is_any};

/// Parses a `WITH` clause. `body` parses what stands in the parentheses of each of its queries.
pub(crate) fn with(
    parser: &mut Parser,
    body: fn(&mut Parser) -> ParseResult<Box<ast::Query>>,
) -> ParseResult<ast::With> {
    let with_token = parser.keyword("with")?;
    let recursive =
        !parser.sees("recursive as") && !parser.sees("recursive (") && parser.eat("recursive");
    let cte_tables = parser.list(|parser| {
        let name = parser.name()?;
        let columns = parser.optional_names()?.into_iter();
        let columns = columns.map(|name| ast::TableAliasColumnDef {
            name,
            data_type: None,
        });
        let alias = ast::TableAlias {
            explicit: false,
            name,
            columns: columns.collect(),
            at: None,
        };
        parser.need("as")?;
        let materialized = parser.choose(&[
            ("materialized", ast::CteAsMaterialized::Materialized),
            ("not materialized", ast::CteAsMaterialized::NotMaterialized),
        ]);
        parser.need("(")?;
        let mut query = body(parser)?;
        let closing_paren_token = parser.keyword(")")?;
        if let Some(search) = parser.after("search", search)? {
            search.add_to(&mut query);
        }
        if let Some(cycle) = parser.after("cycle", cycle)? {
            cycle.add_to(&mut query);
        }
        if query.settings.is_some() && !recursive {
            return invalid("WITH query is not recursive");
        }
        Ok(ast::Cte {
            alias,
            query,
            from: None,
            materialized,
            closing_paren_token,
        })
    })?;
    Ok(ast::With {
        with_token,
        recursive,
        cte_tables,
    })
}

/// Parses a query of a `WITH` clause that is not at the top of its statement.
pub(super) fn read_only(parser: &mut Parser) -> ParseResult<Box<ast::Query>> {
    if is_any(parser.ahead(0), "insert update delete merge") {
        let message = "WITH clause containing a data-modifying statement must be at the top level";
        return Err(Failure::new(SqlState::FeatureNotSupported, message).into());
    }
    super::query(parser)
}

fn search(parser: &mut Parser) -> ParseResult<Search> {
    let is_depth_first = parser.eat("depth");
    parser.need(if is_depth_first {
        "first by"
    } else {
        "breadth first by"
    })?;
    let columns = parser.list(Grammar::name)?;
    parser.need("set")?;
    Ok(Search {
        is_depth_first,
        columns,
        sequence: parser.name()?,
    })
}

fn cycle(parser: &mut Parser) -> ParseResult<Cycle> {
    let columns = parser.list(Grammar::name)?;
    parser.need("set")?;
    let mark = parser.name()?;
    let values = parser.after("to", |parser| {
        let found = parser.expr()?;
        parser.need("default")?;
        Ok([found, parser.expr()?])
    })?;
    parser.need("using")?;
    Ok(Cycle {
        columns,
        mark,
        values,
        path: parser.name()?,
    })
}
