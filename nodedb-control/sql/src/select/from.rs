//! The items of `FROM`: tables, functions, subqueries and joins.

use nodedb_types::{Failure, SqlState};
use sqlparser::ast::{
    self, JoinConstraint, JoinOperator, ObjectName, TableAlias, TableFactor, TableWithJoins,
};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use crate::data_type::data_type;
use crate::extension::clauses::{self, Sample};
use crate::extension::{self, temporal};
use crate::grammar::{Grammar, ParseResult, is, is_any, unsupported};
use crate::name::lowered;

/// Words that name a table or an alias only in quotes or after `AS`: those that PostgreSQL reserves.
const RESERVED: &str = "where on join left inner order group limit for union and as all any array asc case cast check \
    collate create cross default desc distinct do else end except fetch from full grant having ilike in intersect into \
    is isnull lateral like natural not notnull null offset only or outer returning right select similar some \
    table tablesample then to using when window with";
/// Calls with a syntax or a typing of their own, which can also stand in `FROM`.
const SPECIAL_CALLS: &str = "cast coalesce nullif greatest least extract overlay position substring trim treat normalize collation";
const SPECIAL_VALUES: &str = "current_date current_time current_timestamp localtime localtimestamp current_user \
    current_role session_user user current_catalog current_schema";
/// Most joins that may wait for their conditions at once, as two do in `a JOIN b JOIN c ON x ON y`. Each takes a level of
/// recursion that no parenthesis shows.
const OPEN_JOINS_MAX: usize = 16;

type JoinKind = fn(JoinConstraint) -> JoinOperator;

const JOINS: [(&str, JoinKind); 8] = [
    ("join", JoinOperator::Join),
    ("inner join", JoinOperator::Inner),
    ("left join", JoinOperator::Left),
    ("left outer join", JoinOperator::LeftOuter),
    ("right join", JoinOperator::Right),
    ("right outer join", JoinOperator::RightOuter),
    ("full join", JoinOperator::FullOuter),
    ("full outer join", JoinOperator::FullOuter),
];
const ASOF_JOINS: [(&str, JoinKind); 3] = [
    ("asof join", |on| extension::asof_join(false, on)),
    ("asof left join", |on| extension::asof_join(true, on)),
    ("asof left outer join", |on| extension::asof_join(true, on)),
];

pub(crate) fn list(parser: &mut Parser) -> ParseResult<Vec<TableWithJoins>> {
    parser.list(item)
}

/// Parses one item of `FROM` with its joins.
pub(crate) fn item(parser: &mut Parser) -> ParseResult<TableWithJoins> {
    let relation = factor(parser)?;
    Ok(TableWithJoins {
        relation,
        joins: joins(parser, 0)?,
    })
}

pub(crate) fn without_joins(relation: TableFactor) -> TableWithJoins {
    TableWithJoins {
        relation,
        joins: Vec::new(),
    }
}

/// Returns a relation with its joins as one operand of a join.
pub(crate) fn as_factor(joined: TableWithJoins) -> TableFactor {
    if joined.joins.is_empty() {
        joined.relation
    } else {
        TableFactor::NestedJoin {
            table_with_joins: Box::new(joined),
            alias: None,
        }
    }
}

/// Parses the joins that come next. `open` is the number of enclosing joins whose conditions are still to come.
pub(crate) fn joins(parser: &mut Parser, open: usize) -> ParseResult<Vec<ast::Join>> {
    if open > OPEN_JOINS_MAX {
        return Err(ParserError::RecursionLimitExceeded.into());
    }
    let mut all = Vec::new();
    loop {
        let (relation, join_operator) = if parser.eat("cross join") {
            (
                factor(parser)?,
                JoinOperator::CrossJoin(JoinConstraint::None),
            )
        } else if parser.eat("natural") {
            let Some(kind) = parser.choose(&JOINS) else {
                return parser.unexpected("JOIN");
            };
            (factor(parser)?, kind(JoinConstraint::Natural))
        } else if let Some(kind) = parser.choose(&JOINS).or_else(|| parser.choose(&ASOF_JOINS)) {
            let relation = factor(parser)?;
            parser.refuse(&["match_condition"], "")?;
            let joins = joins(parser, open + 1)?;
            (
                as_factor(TableWithJoins { relation, joins }),
                kind(constraint(parser)?),
            )
        } else {
            return Ok(all);
        };
        all.push(ast::Join {
            relation,
            global: false,
            join_operator,
        });
    }
}

fn constraint(parser: &mut Parser) -> ParseResult<JoinConstraint> {
    if !parser.eat("using") {
        parser.need("on")?;
        return Ok(JoinConstraint::On(parser.expr()?));
    }
    let columns = parser.names()?;
    Ok(extension::using_list(
        columns,
        parser.after("as", Grammar::name)?,
    ))
}

fn factor(parser: &mut Parser) -> ParseResult<TableFactor> {
    if super::summarize::is_item(parser) {
        parser.need("( summarize")?;
        let input = super::summarize::input(parser)?;
        parser.need(")")?;
        return Ok(clauses::summary_node(input, alias(parser)?));
    }
    let lateral = parser.eat("lateral");
    if super::is_enclosed(parser, 0) || lateral && parser.sees("(") {
        let subquery = super::enclosed(parser)?;
        return Ok(TableFactor::Derived {
            lateral,
            subquery,
            alias: alias(parser)?,
            sample: None,
        });
    }
    if parser.eat("(") {
        let joined = item(parser)?;
        if joined.joins.is_empty() && !matches!(joined.relation, TableFactor::NestedJoin { .. }) {
            return parser.unexpected("JOIN");
        }
        parser.need(")")?;
        return Ok(TableFactor::NestedJoin {
            table_with_joins: Box::new(joined),
            alias: alias(parser)?,
        });
    }
    if parser.eat("rows from") {
        let functions =
            parser.in_parentheses(|parser| parser.list(|parser| function(parser, false, true)))?;
        let with_ordinality = parser.eat("with ordinality");
        return Ok(clauses::rows_from_node(
            functions,
            with_ordinality,
            alias(parser)?,
        ));
    }
    if lateral || is_call(parser) {
        return function(parser, lateral, false);
    }
    let mut table = relation(parser)?;
    if let TableFactor::Table {
        version,
        alias: own,
        sample,
        ..
    } = &mut table
    {
        *version = parser
            .after("for system_time", temporal::system_time)?
            .map(temporal::Temporal::version);
        *own = alias(parser)?;
        *sample = parser.after("tablesample", table_sample)?.map(Sample::node);
    }
    Ok(table)
}

fn is_call(parser: &Parser) -> bool {
    let mut end = 1;
    while is(parser.ahead(end), ".") {
        end += 2;
    }
    let is_named = matches!(parser.ahead(0), Token::Word(_)) && !parser.sees("only");
    is_named && is(parser.ahead(end), "(")
        || parser.sees("collation for (")
        || end == 1 && is_any(parser.ahead(0), SPECIAL_VALUES)
}

/// Parses `[ONLY] name [*]` or `ONLY (name)`. The name may be that of a file, in single quotes.
pub(super) fn relation(parser: &mut Parser) -> ParseResult<TableFactor> {
    let (name, is_only) = if matches!(parser.ahead(0), Token::SingleQuotedString(_)) {
        let span = parser.peek_token_ref().span;
        (
            ast::Ident::with_quote_and_span('\'', span, parser.string()?).into(),
            false,
        )
    } else if is_any(parser.ahead(0), RESERVED) && !parser.sees("only") {
        return parser.unexpected("a table");
    } else {
        parser.table_name()?
    };
    Ok(table(name, None, is_only, None))
}

/// Builds the node of a table, or of a function if there are `arguments`. For a table, `with_ordinality` means `ONLY`.
pub(crate) fn table(
    name: ObjectName,
    arguments: Option<Vec<ast::FunctionArg>>,
    with_ordinality: bool,
    alias: Option<TableAlias>,
) -> TableFactor {
    TableFactor::Table {
        name,
        alias,
        args: arguments.map(|args| ast::TableFunctionArgs {
            args,
            settings: None,
        }),
        with_hints: Vec::new(),
        version: None,
        with_ordinality,
        partitions: Vec::new(),
        json_path: None,
        sample: None,
        index_directives: Vec::new(),
        inheritance: None,
    }
}

/// Parses a call with its `WITH ORDINALITY` and its alias. In `ROWS FROM` it has only a column definition list.
fn function(parser: &mut Parser, lateral: bool, is_in_rows_from: bool) -> ParseResult<TableFactor> {
    let first = parser.ahead(0);
    let is_special = !is(parser.ahead(1), ".")
        && (is_any(first, SPECIAL_CALLS) || is_any(first, SPECIAL_VALUES));
    let (name, args) = if is_special {
        clauses::special_call_node(parser.parse_prefix()?)
    } else {
        let name = parser.qualified_name()?;
        parser.need("(")?;
        parser.eat("all");
        (name, parser.parse_optional_args()?)
    };
    let with_ordinality = !is_in_rows_from && parser.eat("with ordinality");
    if is_special && parser.sees("as (") {
        return unsupported("a column definition list for this expression");
    }
    // A list without an alias gives the relation the name of its function.
    let own = name.0.last().and_then(ast::ObjectNamePart::as_ident);
    let alias = match own.filter(|_| !is_special && parser.sees("as (")) {
        Some(own) => {
            parser.skip();
            let (name, columns) = (crate::name::ident(&lowered(own)), columns(parser)?);
            Some(TableAlias {
                explicit: true,
                name,
                columns,
                at: None,
            })
        }
        None if is_in_rows_from => None,
        None => alias(parser)?,
    };
    Ok(if lateral {
        TableFactor::Function {
            lateral,
            name,
            args,
            with_ordinality,
            alias,
        }
    } else {
        table(name, Some(args), with_ordinality, alias)
    })
}

/// Whether the next word begins a `QUALIFY` clause. PostgreSQL has no such clause, so it is a name unless an expression
/// follows.
pub(super) fn begins_qualify(parser: &Parser) -> bool {
    let next = parser.ahead(1);
    parser.sees("qualify")
        && !matches!(
            next,
            Token::EOF | Token::RParen | Token::SemiColon | Token::Comma
        )
        && !is_any(next, "set")
        && (!is_any(next, RESERVED)
            || is_any(next, "not case cast array null")
            || is_any(next, "left right") && *parser.ahead(2) == Token::LParen)
}

/// Whether the statement has `word` before a period. It is the name of a relation then.
fn is_qualifier(parser: &Parser, word: &str) -> bool {
    let token = |at: usize| &parser.token_at(at).token;
    let mut places = (0..).take_while(|at| *token(*at) != Token::EOF);
    places.any(|at| is(token(at), word) && is(token(at + 1), "."))
}

fn alias(parser: &mut Parser) -> ParseResult<Option<TableAlias>> {
    let explicit = parser.eat("as");
    let is_clause = |parser: &Parser| {
        is_any(parser.ahead(0), RESERVED)
            || parser.sees("asof")
                && is_any(parser.ahead(1), "join left")
                && !is_qualifier(parser, "asof")
            || parser.sees("match_condition (") && !is_any(parser.ahead(3), ", )")
            || begins_qualify(parser)
                && !(parser.sees("qualify (") && is_any(parser.ahead(3), ", )"))
    };
    if !explicit && (!matches!(parser.ahead(0), Token::Word(_)) || is_clause(parser)) {
        return Ok(None);
    }
    let name = parser.name()?;
    let columns = if parser.sees("(") {
        columns(parser)?
    } else {
        Vec::new()
    };
    Ok(Some(TableAlias {
        explicit,
        name,
        columns,
        at: None,
    }))
}

/// Parses a list of column aliases, or a column definition list.
fn columns(parser: &mut Parser) -> ParseResult<Vec<ast::TableAliasColumnDef>> {
    let column = |parser: &mut Parser| -> ParseResult<ast::TableAliasColumnDef> {
        let name = parser.name()?;
        let has_type = !is_any(parser.ahead(0), ", )");
        let data_type = has_type.then(|| data_type(parser)).transpose()?;
        parser.refuse(&["collate"], " in a column definition list")?;
        Ok(ast::TableAliasColumnDef { name, data_type })
    };
    parser.in_parentheses(|parser| parser.list(column))
}

fn table_sample(parser: &mut Parser) -> ParseResult<Sample> {
    parser.eat("pg_catalog .");
    let method = lowered(&parser.name()?);
    if !matches!(method.as_str(), "system" | "bernoulli") {
        let message = format!("tablesample method {method} does not exist");
        return Err(Failure::new(SqlState::UndefinedObject, message).into());
    }
    Ok(Sample {
        is_system: method == "system",
        percent: parser.in_parentheses(Grammar::expr)?,
        seed: parser.after("repeatable", |parser| parser.in_parentheses(Grammar::expr))?,
    })
}
