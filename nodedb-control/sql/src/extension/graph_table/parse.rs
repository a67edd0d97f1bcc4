//! The grammar of graph patterns.
//!
//! The tokenizer knows no arrows of patterns: it cuts `<-` into two tokens and keeps `->*` as one. So the characters of
//! neighbouring operators are joined again and compared as text.

use sqlparser::ast::{Expr, SelectItem, SelectItemQualifiedWildcardKind, Value};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use super::{
    Direction, EdgePattern, ElementPattern, GraphTable, PathMode, PathPattern, Quantifier, Selector,
};
use crate::extension;
use crate::grammar::{Grammar, ParseResult, for_hook, is, is_any, unsupported};

/// Parses the argument of `GRAPH_TABLE`. Returns `None` if the parser is not at the start of such an argument.
pub(crate) fn argument(parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
    let before = |count| Some(&parser.token_at(parser.index().checked_sub(count)?).token);
    if *before(1)? != Token::LParen || !is(before(2)?, "graph_table") {
        return None;
    }
    let mut end = 1;
    while *parser.ahead(end) == Token::Period {
        end += 2;
    }
    if !is_any(parser.ahead(end), "match for") {
        return None;
    }
    Some(for_hook(graph_table(parser)).map(extension::graph_table_argument))
}

fn graph_table(parser: &mut Parser) -> ParseResult<GraphTable> {
    let graph = parser.qualified_name()?;
    let system_time = parser.after("for system_time", crate::temporal::system_time)?;
    parser.need("match")?;
    parser.refuse(&["different edges", "repeatable elements"], " in MATCH")?;
    let paths = parser.list(path)?;
    parser.refuse(&["keep"], " in MATCH")?;
    let condition = parser.after("where", Grammar::expr)?;
    parser.eat("one row per match");
    parser.refuse(&["one row per vertex", "one row per step"], "")?;
    parser.need("columns")?;
    Ok(GraphTable {
        graph,
        system_time,
        paths,
        condition,
        columns: parser.in_parentheses(|parser| parser.list(column))?,
    })
}

fn column(parser: &mut Parser) -> ParseResult<SelectItem> {
    match parser.parse_select_item()? {
        item @ (SelectItem::UnnamedExpr(_) | SelectItem::ExprWithAlias { .. }) => Ok(item),
        SelectItem::QualifiedWildcard(
            SelectItemQualifiedWildcardKind::ObjectName(name),
            options,
        ) if name.0.len() == 1 => {
            let variable = SelectItemQualifiedWildcardKind::ObjectName(name);
            Ok(SelectItem::QualifiedWildcard(variable, options))
        }
        _ => unsupported("* without an element variable in COLUMNS"),
    }
}

fn path(parser: &mut Parser) -> ParseResult<PathPattern> {
    let mut variable = None;
    if *parser.ahead(1) == Token::Eq {
        variable = Some(parser.name()?);
        parser.skip();
    }
    parser.refuse(&["all cheapest", "shortest", "cheapest"], " in MATCH")?;
    let selector = parser.choose(&[
        ("any shortest", Some(Selector::AnyShortest)),
        ("all shortest", Some(Selector::AllShortest)),
        ("any cheapest", Some(Selector::AnyCheapest)),
        ("any", Some(Selector::AnyShortest)),
        ("all", None),
    ]);
    if selector.is_some() && matches!(parser.ahead(0), Token::Number(..) | Token::Placeholder(_)) {
        return unsupported("a selector with a number of paths");
    }
    parser.refuse(&["simple"], " in MATCH")?;
    let mode = parser.choose(&[
        ("walk", PathMode::Walk),
        ("trail", PathMode::Trail),
        ("acyclic", PathMode::Acyclic),
    ]);
    if selector.is_some() || mode.is_some() {
        parser.choose(&[("paths", ()), ("path", ())]);
    }
    let (mut vertices, mut edges) = (vec![vertex(parser)?], Vec::new());
    while let Some(found) = edge(parser)? {
        edges.push(found);
        vertices.push(vertex(parser)?);
    }
    if matches!(parser.ahead(0), Token::Pipe) {
        return unsupported("a union of path patterns");
    }
    Ok(PathPattern {
        variable,
        selector: selector.flatten(),
        mode: mode.unwrap_or(PathMode::Walk),
        vertices,
        edges,
    })
}

fn vertex(parser: &mut Parser) -> ParseResult<ElementPattern> {
    parser.need("(")?;
    if parser.sees("(") || matches!(parser.ahead(0), Token::Minus | Token::Lt | Token::Arrow) {
        return unsupported("a path pattern in parentheses");
    }
    let element = element(parser)?;
    parser.need(")")?;
    if parser.sees("( (") || parser.sees("(") && *parser.ahead(1) == Token::Minus {
        return unsupported("a path pattern in parentheses");
    }
    Ok(element)
}

fn element(parser: &mut Parser) -> ParseResult<ElementPattern> {
    let mut element = ElementPattern::default();
    let ends = |token: &Token| {
        matches!(token, Token::RBracket | Token::Colon) || is_any(token, ") is where")
    };
    let is_keyword =
        is_any(parser.ahead(0), "is where") || parser.sees("cost") && !ends(parser.ahead(1));
    if matches!(parser.ahead(0), Token::Word(_)) && !is_keyword {
        element.variable = Some(parser.name()?);
    }
    let mut has_label = parser.eat("is") || parser.consume_token(&Token::Colon);
    while has_label {
        if !matches!(
            parser.ahead(0),
            Token::Mod | Token::ExclamationMark | Token::LParen
        ) {
            element.labels.push(parser.name()?);
        }
        has_label = parser.consume_token(&Token::Pipe);
        if let Token::Mod | Token::ExclamationMark | Token::LParen | Token::Ampersand =
            parser.ahead(0)
        {
            return unsupported("a label expression with another operator than |");
        }
    }
    element.condition = parser.after("where", Grammar::expr)?;
    Ok(element)
}

/// The characters of the operators that come next, and the number of their tokens.
fn symbols(parser: &Parser) -> (String, usize) {
    let (mut text, mut count) = (String::new(), 0);
    while let token @ (Token::Minus
    | Token::Lt
    | Token::Gt
    | Token::Arrow
    | Token::TwoWayArrow
    | Token::Plus
    | Token::Mul
    | Token::CustomBinaryOperator(_)) = parser.ahead(count)
    {
        text.push_str(&token.to_string());
        count += 1;
    }
    (text, count)
}

/// An edge pattern, if one comes next.
fn edge(parser: &mut Parser) -> ParseResult<Option<EdgePattern>> {
    let (mut arrow, mut count) = symbols(parser);
    if count == 0 {
        return Ok(None);
    }
    let (mut inner, mut cost) = (ElementPattern::default(), None);
    if *parser.ahead(count) == Token::LBracket && matches!(&*arrow, "-" | "<-") {
        (0..=count).for_each(|_| parser.skip());
        inner = element(parser)?;
        cost = parser.after("cost", Grammar::expr)?;
        parser.expect_token(&Token::RBracket)?;
        let (end, tokens) = symbols(parser);
        let Some(end) = end.strip_prefix('-') else {
            return parser.unexpected("- or ->");
        };
        arrow.push_str(end);
        count = tokens;
    }
    let (arrow, min) = match (arrow.strip_suffix('*'), arrow.strip_suffix('+')) {
        (Some(arrow), _) => (arrow, Some(0)),
        (_, Some(arrow)) => (arrow, Some(1)),
        _ => (&*arrow, None),
    };
    let direction = match arrow {
        "->" => Direction::Right,
        "<-" => Direction::Left,
        "-" | "<->" => Direction::Any,
        _ => return parser.unexpected("an edge pattern"),
    };
    (0..count).for_each(|_| parser.skip());
    let quantifier = match min {
        Some(min) => Some(Quantifier {
            min: number(min),
            max: None,
        }),
        None => bounds(parser)?,
    };
    Ok(Some(EdgePattern {
        element: inner,
        cost,
        direction,
        quantifier,
    }))
}

/// `{n}`, `{m,n}`, `{m,}` or `{,n}`, if a brace comes next.
fn bounds(parser: &mut Parser) -> ParseResult<Option<Quantifier>> {
    if !parser.consume_token(&Token::LBrace) {
        return Ok(None);
    }
    let min = if parser.sees(",") {
        number(0)
    } else {
        parser.expr()?
    };
    let max = if !parser.eat(",") {
        Some(min.clone())
    } else if *parser.ahead(0) == Token::RBrace {
        None
    } else {
        Some(parser.expr()?)
    };
    parser.expect_token(&Token::RBrace)?;
    Ok(Some(Quantifier { min, max }))
}

fn number(value: u8) -> Expr {
    Expr::value(Value::Number(value.to_string(), false))
}
