//! The grammar of queries: `WITH`, set operations, `SELECT`, `VALUES`, `TABLE` and the clauses after them.
//!
//! It follows PostgreSQL's grammar and builds sqlparser's nodes. sqlparser reads the expressions, and comes back here for
//! each subquery through the hooks of `dialect`. Nothing is read twice: [`is_enclosed`] looks ahead to tell a query in
//! parentheses from an expression or a join.

pub(crate) mod from;
mod summarize;
mod tail;
mod with;

use nodedb_types::budget;
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{self, Expr, SelectItem, SetExpr, SetOperator, SetQuantifier};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::extension::clauses::DISTINCT_SETS;
use crate::grammar::{Grammar, Keywords, ParseResult, is, is_any};
use crate::query::{of_body, parenthesized};

pub(crate) use with::with;

/// Words that end a select list. They name a column only after `AS`.
const AFTER_SELECT_LIST: &str = "from where group having window order limit offset fetch for union intersect \
    except into on returning with create grant to as";
/// Words with which a query goes on after a part in parentheses.
const AFTER_OPERAND: &str = "union intersect except order limit offset fetch for";

/// Whether a query without parentheses begins `at` tokens ahead.
fn begins(parser: &Parser, at: usize) -> bool {
    let first = parser.ahead(at);
    is_any(first, "select with table") || is(first, "values") && is(parser.ahead(at + 1), "(")
}

/// Whether a parenthesis opens `at` tokens ahead, and encloses exactly a query. This is so for `((SELECT 1) UNION …)`, and
/// not for `((SELECT 1) + 1)`.
pub(crate) fn is_enclosed(parser: &Parser, at: usize) -> bool {
    let open = (at..).take_while(|at| is(parser.ahead(*at), "(")).count();
    if open == 0 || !begins(parser, at + open) {
        return false;
    }
    // `pending` of the leading parentheses are still open. What follows each of them must continue a query.
    let (mut pending, mut depth, mut at) = (open, open, at + open);
    while pending > 1 {
        budget::tick();
        match parser.ahead(at) {
            Token::EOF => return true,
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            _ => {}
        }
        at += 1;
        if depth < pending {
            pending = depth;
            if !is(parser.ahead(at), ")") && !is_any(parser.ahead(at), AFTER_OPERAND) {
                return false;
            }
        }
    }
    true
}

/// Like [`is_enclosed`], but false if the query has a second pair of parentheses. In an expression, that pair is an
/// ordinary one around a subquery.
pub(crate) fn is_subquery(parser: &Parser, at: usize) -> bool {
    if !is_enclosed(parser, at) {
        return false;
    }
    let mut depth = 0;
    let inner_end = (at + 1..).find(|at| {
        depth += i64::from(is(parser.ahead(*at), "(")) - i64::from(is(parser.ahead(*at), ")"));
        depth <= 0 || *parser.ahead(*at) == Token::EOF
    });
    begins(parser, at + 1) || inner_end.is_some_and(|end| !is(parser.ahead(end + 1), ")"))
}

/// Parses a query in parentheses.
pub(crate) fn enclosed(parser: &mut Parser) -> ParseResult<Box<ast::Query>> {
    parser.in_parentheses(query)
}

/// Parses a query that does not write.
pub(crate) fn query(parser: &mut Parser) -> ParseResult<Box<ast::Query>> {
    if parser.sees("summarize") {
        return summarize::query(parser);
    }
    let has_with = parser.sees("with");
    let with = has_with
        .then(|| with(parser, with::read_only))
        .transpose()?;
    let mut query = of_body(*set_operations(parser)?);
    query.with = with;
    tail::parse(parser, &mut query)?;
    tail::merge(&mut query);
    Ok(query)
}

fn set_operations(parser: &mut Parser) -> ParseResult<Box<SetExpr>> {
    let operators = [
        ("union", SetOperator::Union),
        ("except", SetOperator::Except),
    ];
    let mut left = intersections(parser)?;
    while let Some(op) = parser.choose(&operators) {
        let set_quantifier = quantifier(parser);
        let right = intersections(parser)?;
        left = Box::new(SetExpr::SetOperation {
            op,
            set_quantifier,
            left,
            right,
        });
    }
    Ok(left)
}

fn intersections(parser: &mut Parser) -> ParseResult<Box<SetExpr>> {
    let mut left = operand(parser)?;
    while parser.eat("intersect") {
        let (op, set_quantifier) = (SetOperator::Intersect, quantifier(parser));
        let right = operand(parser)?;
        left = Box::new(SetExpr::SetOperation {
            op,
            set_quantifier,
            left,
            right,
        });
    }
    Ok(left)
}

fn quantifier(parser: &mut Parser) -> SetQuantifier {
    let words = [
        ("all", SetQuantifier::All),
        ("distinct", SetQuantifier::Distinct),
    ];
    parser.choose(&words).unwrap_or(SetQuantifier::None)
}

fn operand(parser: &mut Parser) -> ParseResult<Box<SetExpr>> {
    let body = if parser.sees("select") {
        SetExpr::Select(select(parser)?)
    } else if parser.sees("(") {
        SetExpr::Query(enclosed(parser)?)
    } else if parser.sees("values") {
        SetExpr::Values(values(parser)?)
    } else if parser.sees("table") {
        SetExpr::Select(whole_table(parser)?)
    } else {
        return parser.unexpected("a query");
    };
    Ok(Box::new(body))
}

fn values(parser: &mut Parser) -> ParseResult<ast::Values> {
    parser.need("values")?;
    let rows = parser.list(|parser| {
        let opening_token = parser.keyword("(")?;
        let row = parenthesized(parser.list(Grammar::expr)?);
        let closing_token = parser.keyword(")")?;
        Ok(ast::Parens {
            opening_token,
            closing_token,
            ..row
        })
    })?;
    Ok(ast::Values {
        explicit_row: false,
        value_keyword: false,
        rows,
    })
}

/// `TABLE t`, which is `SELECT * FROM t`.
fn whole_table(parser: &mut Parser) -> ParseResult<Box<ast::Select>> {
    let token = parser.keyword("table")?;
    Ok(all_of(token, from::relation(parser)?))
}

/// Builds `SELECT * FROM relation`. The position of `token` identifies the `*` in a stored definition.
fn all_of(token: AttachedToken, relation: ast::TableFactor) -> Box<ast::Select> {
    let mut select = empty(token.clone());
    select.projection = vec![SelectItem::Wildcard(star(token))];
    select.from = vec![from::without_joins(relation)];
    select
}

/// Parses the `EXCLUDE` clause after a `*`, if there is one. Without a name after it, the word is a label as in PostgreSQL.
fn star_options(
    parser: &mut Parser,
    token: AttachedToken,
) -> ParseResult<ast::WildcardAdditionalOptions> {
    let mut options = star(token);
    let next = parser.ahead(1);
    let has_names = is(next, "(") || matches!(next, Token::Word(_)) && !ends_list(next);
    if has_names && parser.eat("exclude") {
        let names = if parser.sees("(") {
            parser.in_parentheses(|parser| parser.list(Grammar::qualified_name))?
        } else {
            vec![parser.qualified_name()?]
        };
        options.opt_exclude = Some(ast::ExcludeSelectItem::Multiple(names));
    }
    Ok(options)
}

fn star(wildcard_token: AttachedToken) -> ast::WildcardAdditionalOptions {
    ast::WildcardAdditionalOptions {
        wildcard_token,
        ..Default::default()
    }
}

/// A `SELECT` without a select list and without clauses.
fn empty(select_token: AttachedToken) -> Box<ast::Select> {
    Box::new(ast::Select {
        select_token,
        distinct: None,
        projection: Vec::new(),
        into: None,
        from: Vec::new(),
        selection: None,
        group_by: ast::GroupByExpr::Expressions(Vec::new(), Vec::new()),
        having: None,
        named_window: Vec::new(),
        qualify: None,
        window_before_qualify: false,
        optimizer_hints: Vec::new(),
        select_modifiers: None,
        top: None,
        top_before_distinct: false,
        exclude: None,
        lateral_views: Vec::new(),
        prewhere: None,
        connect_by: Vec::new(),
        cluster_by: Vec::new(),
        distribute_by: Vec::new(),
        sort_by: Vec::new(),
        value_table_mode: None,
        flavor: ast::SelectFlavor::Standard,
    })
}

fn select(parser: &mut Parser) -> ParseResult<Box<ast::Select>> {
    let mut select = head(parser)?;
    select.into = parser.after("into", into)?;
    select.from = parser.after("from", from::list)?.unwrap_or_default();
    conditions(parser, &mut select)?;
    // `QUALIFY` may stand on either side of `WINDOW`.
    select.qualify = parser.after("qualify", Grammar::expr)?;
    if parser.eat("window") {
        select.named_window = parser.list(named_window)?;
        if select.qualify.is_none() {
            select.qualify = parser.after("qualify", Grammar::expr)?;
            select.window_before_qualify = true;
        }
    }
    Ok(select)
}

fn named_window(parser: &mut Parser) -> ParseResult<ast::NamedWindowDefinition> {
    let name = parser.name()?;
    parser.need("as (")?;
    let first = parser.ahead(0);
    let has_base = matches!(first, Token::Word(_)) && !crate::word::begins_window_clause(first);
    let base = has_base.then(|| parser.name()).transpose()?;
    let mut window = parser.parse_window_spec()?;
    if let Some(second) = std::mem::replace(&mut window.window_name, base) {
        return crate::grammar::invalid(format!("syntax error at or near \"{second}\""));
    }
    let window = ast::NamedWindowExpr::WindowSpec(window);
    Ok(ast::NamedWindowDefinition(name, window))
}

/// Parses `SELECT`, its `DISTINCT` and its select list.
pub(crate) fn head(parser: &mut Parser) -> ParseResult<Box<ast::Select>> {
    let mut select = empty(parser.keyword("select")?);
    select.distinct = if parser.eat("distinct on") {
        Some(ast::Distinct::On(
            parser.in_parentheses(|parser| parser.list(Grammar::expr))?,
        ))
    } else if parser.eat("distinct") {
        Some(ast::Distinct::Distinct)
    } else {
        parser.eat("all").then_some(ast::Distinct::All)
    };
    let needs_list = !matches!(select.distinct, None | Some(ast::Distinct::All));
    if needs_list || !ends_list(parser.ahead(0)) {
        select.projection = parser.list(item)?;
    }
    Ok(select)
}

/// Parses `WHERE`, `GROUP BY` and `HAVING`.
pub(crate) fn conditions(parser: &mut Parser, select: &mut ast::Select) -> ParseResult<()> {
    select.selection = parser.after("where", Grammar::expr)?;
    if parser.eat("group by") {
        select.group_by = group_by(parser)?;
    }
    select.having = parser.after("having", Grammar::expr)?;
    Ok(())
}

fn ends_list(token: &Token) -> bool {
    matches!(token, Token::EOF | Token::RParen | Token::SemiColon)
        || is_any(token, AFTER_SELECT_LIST)
}

/// Parses an item of a select list or of `RETURNING`.
pub(crate) fn item(parser: &mut Parser) -> ParseResult<SelectItem> {
    if ends_list(parser.ahead(0)) {
        return parser.unexpected("an expression");
    }
    if parser.sees("*") {
        let token = parser.keyword("*")?;
        return Ok(SelectItem::Wildcard(star_options(parser, token)?));
    }
    let expr = parser.expr()?;
    let options = match &expr {
        Expr::QualifiedWildcard(_, token) => star_options(parser, token.clone())?,
        Expr::CompoundFieldAccess { .. } if parser.sees("exclude") && is(parser.ahead(1), "(") => {
            return crate::grammar::unsupported("EXCLUDE after the fields of an expression");
        }
        _ => star(AttachedToken::empty()),
    };
    let is_labelled = parser.eat("as")
        || matches!(parser.ahead(0), Token::Word(_))
            && !ends_list(parser.ahead(0))
            && !from::begins_qualify(parser);
    let alias = is_labelled.then(|| parser.name()).transpose()?;
    Ok(match (expr, alias) {
        // As in PostgreSQL, the label of `t.*` has no effect.
        (Expr::QualifiedWildcard(name, _), _) => {
            let name = ast::SelectItemQualifiedWildcardKind::ObjectName(name);
            SelectItem::QualifiedWildcard(name, options)
        }
        (expr, Some(alias)) => SelectItem::ExprWithAlias { expr, alias },
        (expr, None) => SelectItem::UnnamedExpr(expr),
    })
}

fn into(parser: &mut Parser) -> ParseResult<ast::SelectInto> {
    // These words are names unless the name of the table follows.
    let is_prefix = |parser: &Parser, words: &str| {
        is_any(parser.ahead(0), words)
            && matches!(parser.ahead(1), Token::Word(_))
            && !ends_list(parser.ahead(1))
    };
    let mut prefix = |words: &str| is_prefix(parser, words).then(|| parser.skip()).is_some();
    prefix("local global");
    Ok(ast::SelectInto {
        temporary: prefix("temp temporary"),
        unlogged: prefix("unlogged"),
        table: prefix("table"),
        targets: vec![Expr::CompoundIdentifier(parser.name_parts()?)],
    })
}

type SetsKind = fn(Vec<Vec<Expr>>) -> Expr;

fn group_by(parser: &mut Parser) -> ParseResult<ast::GroupByExpr> {
    let is_distinct = parser.eat("distinct");
    if !is_distinct
        && parser.eat("all")
        && (ends_list(parser.ahead(0)) || from::begins_qualify(parser))
    {
        return Ok(ast::GroupByExpr::All(Vec::new()));
    }
    let keys = parser.list(|parser| {
        if parser.eat("( )") {
            return Ok(Expr::Tuple(Vec::new()));
        }
        let kinds: [(&str, SetsKind); 3] = [
            ("grouping sets (", Expr::GroupingSets),
            ("rollup (", Expr::Rollup),
            ("cube (", Expr::Cube),
        ];
        match parser.choose(&kinds) {
            Some(kind) => grouping_sets(parser).map(kind),
            None => parser.expr(),
        }
    })?;
    let modifiers = Vec::from_iter(is_distinct.then_some(DISTINCT_SETS));
    Ok(ast::GroupByExpr::Expressions(keys, modifiers))
}

/// Parses the elements of `GROUPING SETS`, `ROLLUP` or `CUBE`, and the parenthesis after them.
pub(crate) fn grouping_sets(parser: &mut Parser) -> ParseResult<Vec<Vec<Expr>>> {
    let sets = parser.list(|parser| {
        Ok(if parser.eat("( )") {
            Vec::new()
        } else {
            match parser.expr()? {
                Expr::Tuple(keys) => keys,
                Expr::Nested(key) => vec![*key],
                key => vec![key],
            }
        })
    })?;
    parser.need(")")?;
    Ok(sets)
}
