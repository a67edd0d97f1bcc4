//! PostgreSQL's grammar for expressions, on top of sqlparser's PostgreSQL dialect.
//!
//! sqlparser gives some operators another precedence than PostgreSQL does. This dialect follows the
//! table of `gram.y` (PostgreSQL 15), from loose to tight:
//!
//! | operators | associates |
//! |---|---|
//! | `OR` | left |
//! | `AND` | left |
//! | `NOT` | right |
//! | `IS`, `ISNULL`, `NOTNULL` | not |
//! | `<` `>` `=` `<=` `>=` `<>` | not |
//! | `BETWEEN` `IN` `LIKE` `ILIKE` `SIMILAR` | not |
//! | every other operator, also in front of its operand (`~ 1 + 1` is `~ (1 + 1)`) | left |
//! | `+` `-` | left |
//! | `*` `/` `%` | left |
//! | `^` | left |
//! | `AT TIME ZONE` | left |
//! | `COLLATE` | left |
//! | a sign in front of its operand | right |
//! | `[ ]`, `::`, `.` | left |
//!
//! What does not associate is a syntax error when it is repeated without parentheses (`a = b = c`).

use std::any::TypeId;

use nodedb_types::limits::ROW_DEPTH_MAX;
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{self, BinaryOperator, CastKind, Expr, UnaryOperator};
use sqlparser::dialect::{Dialect, PostgreSqlDialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::backtracking::Backtracking;
use crate::data_type::{cast_call, uncommon_cast};
use crate::grammar::{Grammar, ParseResult, for_hook, is, is_any};
use crate::object::object;
use crate::query::call;
use crate::{extension, limits, operator, select, special_call, subquery, word};

const POSTGRES: PostgreSqlDialect = PostgreSqlDialect {};

/// Words that are operators in other dialects, and can be the label of an output column here.
const LABELS: [Keyword; 8] = [
    Keyword::DIV,
    Keyword::GLOB,
    Keyword::MATCH,
    Keyword::MEMBER,
    Keyword::OPERATOR,
    Keyword::REGEXP,
    Keyword::RLIKE,
    Keyword::XOR,
];

/// Between `COLLATE` and `[ ]`.
const SIGN_PRECEDENCE: u8 = 125;

/// The dialect that statements are parsed with.
#[derive(Debug)]
pub(crate) struct NodeDialect {
    backtracking: Option<Box<Backtracking>>,
    /// The operands that fill the holes of a template.
    trees: Vec<Expr>,
    is_tokenizing: bool,
}

/// The dialect for tests that make a parser of their own.
#[cfg(test)]
pub(crate) const DIALECT: &NodeDialect = &NodeDialect {
    backtracking: None,
    trees: Vec::new(),
    is_tokenizing: false,
};

/// The dialect of the tokenizer. It lacks sqlparser's geometric operators, whose rules misread other operators.
pub(crate) const TOKENIZING: &NodeDialect = &NodeDialect {
    backtracking: None,
    trees: Vec::new(),
    is_tokenizing: true,
};

impl NodeDialect {
    /// Creates the dialect for one parser over `tokens`, with limited backtracking. `trees` are the expressions that the
    /// [`NodeDialect::hole`] tokens stand for.
    pub(crate) fn limited(tokens: &[TokenWithSpan], trees: Vec<Expr>) -> NodeDialect {
        let backtracking = Some(Box::new(Backtracking::new(tokens.len())));
        NodeDialect {
            backtracking,
            trees,
            is_tokenizing: false,
        }
    }

    /// Returns the placeholder token for the prebuilt expression at `index`. SQL text cannot produce this token, because
    /// real parameters begin with `$`.
    pub(crate) fn hole(index: usize) -> Token {
        Token::Placeholder(index.to_string())
    }
}

/// Passes questions about the grammar on to sqlparser's PostgreSQL dialect.
macro_rules! as_postgres {
    ($($question:ident)*) => {
        $(fn $question(&self) -> bool {
            POSTGRES.$question()
        })*
    };
}

impl Dialect for NodeDialect {
    /// The parser compares this with the dialects that it knows.
    fn dialect(&self) -> TypeId {
        // It asks at nearly every step, and in every recursion.
        if let Some(backtracking) = &self.backtracking {
            backtracking.step();
        }
        POSTGRES.dialect()
    }

    fn identifier_quote_style(&self, identifier: &str) -> Option<char> {
        POSTGRES.identifier_quote_style(identifier)
    }

    fn is_delimited_identifier_start(&self, ch: char) -> bool {
        POSTGRES.is_delimited_identifier_start(ch)
    }

    fn is_identifier_start(&self, ch: char) -> bool {
        POSTGRES.is_identifier_start(ch)
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        POSTGRES.is_identifier_part(ch)
    }

    fn is_custom_operator_part(&self, ch: char) -> bool {
        POSTGRES.is_custom_operator_part(ch)
    }

    fn is_reserved_for_identifier(&self, keyword: Keyword) -> bool {
        POSTGRES.is_reserved_for_identifier(keyword)
    }

    fn prec_value(&self, precedence: Precedence) -> u8 {
        match precedence {
            // It limits the bounds of a subscript, which may be any expressions.
            Precedence::Colon => self.prec_unknown(),
            other => POSTGRES.prec_value(other),
        }
    }

    /// The clause carries the operator of `ORDER BY … USING`.
    fn supports_with_fill(&self) -> bool {
        true
    }

    fn supports_geometric_types(&self) -> bool {
        !self.is_tokenizing
    }

    as_postgres! {
        supports_filter_during_aggregation
        supports_group_by_expr
        allow_extract_custom
        allow_extract_single_quotes
        supports_create_index_with_clause
        supports_explain_with_utility_options
        supports_listen_notify
        supports_factorial_operator
        supports_bitwise_shift_operators
        supports_comment_on
        supports_load_extension
        supports_named_fn_args_with_colon_operator
        supports_named_fn_args_with_expr_name
        supports_empty_projections
        supports_nested_comments
        supports_string_escape_constant
        supports_numeric_literal_underscores
        supports_array_typedef_with_brackets
        supports_set_names
        supports_alter_column_type_using
        supports_notnull_operator
        supports_interval_options
        supports_insert_table_alias
        supports_create_table_like_parenthesized
        supports_select_wildcard_with_alias
        supports_comma_separated_trim
        supports_xml_expressions
        supports_tilde_like_match_operator
    }

    fn supports_named_fn_args_with_assignment_operator(&self) -> bool {
        true
    }

    fn get_next_precedence(&self, parser: &Parser) -> Option<Result<u8, ParserError>> {
        let other = || Some(Ok(self.prec_value(Precedence::PgOther)));
        match &parser.peek_token_ref().token {
            Token::Tilde
            | Token::TildeAsterisk
            | Token::ExclamationMarkTilde
            | Token::ExclamationMarkTildeAsterisk
            | Token::DoubleTilde
            | Token::DoubleTildeAsterisk
            | Token::ExclamationMarkDoubleTilde
            | Token::ExclamationMarkDoubleTildeAsterisk
            | Token::Ampersand
            | Token::Pipe => other(),
            token if is_only_prefix(token) => other(),
            Token::Word(word) if word.keyword == Keyword::OPERATOR && is(parser.ahead(1), "(") => {
                other()
            }
            Token::Word(word) if LABELS.contains(&word.keyword) => Some(Ok(self.prec_unknown())),
            Token::Word(_) if word::is_operator_as_label(parser) => Some(Ok(self.prec_unknown())),
            // It follows the name of an argument.
            Token::Assignment => Some(Ok(self.prec_unknown())),
            // It is a constraint of a column, and no operator.
            _ if parser.sees("not null") => Some(Ok(self.prec_unknown())),
            token if is(token, "isnull") => Some(Ok(self.prec_value(Precedence::Is))),
            _ => POSTGRES.get_next_precedence(parser),
        }
    }

    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        if let Some(operand) = self
            .backtracking
            .as_ref()
            .and_then(|known| known.operand(parser))
        {
            return Some(operand);
        }
        if let Token::Placeholder(hole) = &parser.peek_token_ref().token
            && let Ok(at) = hole.parse::<usize>()
        {
            parser.advance_token();
            return Some(Ok(self.trees[at].clone()));
        }
        if let Some(argument) = crate::graph_table::argument(parser) {
            return Some(argument);
        }
        if matches!(parser.ahead(0), Token::LParen | Token::Placeholder(_))
            && let Some(row) = expanded_row(parser)
        {
            return Some(row);
        }
        if let Some(operation) = other_prefix_operator(parser) {
            return Some(operation);
        }
        if let Some(part) = word::part(parser) {
            return Some(part);
        }
        if let Some(operand) = subquery::operand(parser) {
            return Some(for_hook(operand));
        }
        let other = self.prec_value(Precedence::PgOther);
        let (op, precedence) = match &parser.peek_token_ref().token {
            Token::Plus => (UnaryOperator::Plus, SIGN_PRECEDENCE),
            Token::Minus => (UnaryOperator::Minus, SIGN_PRECEDENCE),
            token if let Some(op) = prefix_operator(token) => (op, other),
            token if is(token, "operator") && is_named_operator(parser) => {
                (named_prefix_operator(parser)?, other)
            }
            Token::LBrace => return Some(object(parser)),
            token if is(token, "interval") && !may_continue_interval(parser.ahead(1)) => {
                return Some(parser.parse_identifier().map(Expr::Identifier));
            }
            token if is(token, "interval") => {
                return rounded_interval(parser).or_else(|| plain_interval(parser));
            }
            Token::Word(_) if parser.sees("cast (") || parser.sees("treat (") => {
                return Some(cast_call(parser));
            }
            token if is(token, "variadic") => {
                parser.advance_token();
                return Some(parser.parse_expr().map(extension::as_variadic));
            }
            Token::Word(_) if parser.sees("substring (") => {
                let between = self.prec_value(Precedence::Between);
                return special_call::substring(parser, between).map(for_hook);
            }
            token if is(token, "grouping") && parser.sees("grouping sets (") => {
                parser.eat("grouping sets (");
                return Some(for_hook(select::grouping_sets(parser)).map(Expr::GroupingSets));
            }
            token if is(token, "collation") && parser.sees("collation for (") => {
                parser.eat("collation for");
                return Some(parser.parse_function(crate::name::ident("pg_collation_for").into()));
            }
            Token::Word(_) if parser.sees("trim (") => {
                return special_call::trim(parser).map(for_hook);
            }
            _ => return word::operand(parser),
        };
        parser.advance_token();
        let mut operand = parser.parse_subexpr(precedence);
        // `OPERATOR(-)` is printed as a sign, which binds more tightly.
        if precedence == other && matches!(op, UnaryOperator::Plus | UnaryOperator::Minus) {
            operand = operand.map(|operand| Expr::Nested(Box::new(operand)));
        }
        Some(operand.map(|operand| Expr::UnaryOp {
            op,
            expr: Box::new(operand),
        }))
    }

    fn parse_infix(
        &self,
        parser: &mut Parser,
        left: &Expr,
        precedence: u8,
    ) -> Option<Result<Expr, ParserError>> {
        if level(left) == Some(precedence) {
            return Some(parser.expected_ref("no second such operator", parser.peek_token_ref()));
        }
        if is(&parser.peek_token_ref().token, "isnull") {
            parser.advance_token();
            return Some(Ok(Expr::IsNull(Box::new(left.clone()))));
        }
        if parser.sees("operator (") && !is_named_operator(parser) {
            return Some(parser.expected_ref("an operator", parser.peek_nth_token_ref(2)));
        }
        if parser.eat("collate") {
            let expr = Box::new(left.clone());
            return Some(
                parser
                    .parse_object_name(false)
                    .map(|collation| Expr::Collate { expr, collation }),
            );
        }
        let test = subquery::quantified(parser, left)
            .or_else(|| subquery::membership(parser, left))
            .or_else(|| pattern_test(parser, left, precedence));
        if let Some(test) = test {
            return Some(for_hook(test));
        }
        if is_only_prefix(parser.ahead(0)) {
            let op = BinaryOperator::Custom(parser.next_token().to_string());
            let (left, right) = (Box::new(left.clone()), parser.parse_subexpr(precedence));
            return Some(
                right
                    .map(Box::new)
                    .map(|right| Expr::BinaryOp { left, op, right }),
            );
        }
        if let Some(cast) = uncommon_cast(parser, left) {
            return Some(cast);
        }
        if let Some(range) = symmetric_range(parser, left, precedence) {
            return Some(range);
        }
        let same = if parser.parse_keywords(&[Keyword::IS, Keyword::DISTINCT, Keyword::FROM]) {
            Expr::IsDistinctFrom
        } else if parser.parse_keywords(&[
            Keyword::IS,
            Keyword::NOT,
            Keyword::DISTINCT,
            Keyword::FROM,
        ]) {
            Expr::IsNotDistinctFrom
        } else {
            return None;
        };
        let right = parser.parse_subexpr(precedence);
        Some(right.map(|right| same(Box::new(left.clone()), Box::new(right))))
    }
}

fn prefix_operator(token: &Token) -> Option<UnaryOperator> {
    Some(match token {
        Token::Plus => UnaryOperator::Plus,
        Token::Minus => UnaryOperator::Minus,
        Token::Tilde => UnaryOperator::BitwiseNot,
        Token::AtSign => UnaryOperator::PGAbs,
        Token::PGSquareRoot => UnaryOperator::PGSquareRoot,
        Token::PGCubeRoot => UnaryOperator::PGCubeRoot,
        _ => return None,
    })
}

/// Whether the parser is at `OPERATOR([schema.]symbol)`. sqlparser takes any tokens there, and brackets or commas would hide the
/// height of the tree from [`limits::check_shape`].
fn is_named_operator(parser: &Parser) -> bool {
    let is_qualifier = |at: &usize| {
        matches!(parser.ahead(*at), Token::Word(_)) && *parser.ahead(at + 1) == Token::Period
    };
    let at = 2 + 2 * [2, 4].into_iter().take_while(is_qualifier).count();
    limits::is_operator(parser.ahead(at)) && is(parser.ahead(at + 1), ")")
}

/// Reads `OPERATOR([pg_catalog.]symbol)` in front of an operand, up to its closing parenthesis.
fn named_prefix_operator(parser: &mut Parser) -> Option<UnaryOperator> {
    let at = if parser.sees("operator ( pg_catalog .") {
        4
    } else {
        2
    };
    let is_enclosed = is(parser.ahead(1), "(") && is(parser.ahead(at + 1), ")");
    let op = prefix_operator(parser.ahead(at)).filter(|_| is_enclosed)?;
    (0..=at).for_each(|_| parser.advance_token());
    Some(op)
}

/// The precedence of an expression's outermost operator when that does not associate. An expression
/// in parentheses is an [`Expr::Nested`] and has none.
fn level(e: &Expr) -> Option<u8> {
    let precedence = match e {
        Expr::IsDistinctFrom(..) | Expr::IsNotDistinctFrom(..) => Precedence::Is,
        Expr::BinaryOp {
            op:
                BinaryOperator::Eq
                | BinaryOperator::NotEq
                | BinaryOperator::Lt
                | BinaryOperator::LtEq
                | BinaryOperator::Gt
                | BinaryOperator::GtEq,
            ..
        } => Precedence::Eq,
        Expr::Between { .. } | Expr::Like { .. } | Expr::ILike { .. } | Expr::SimilarTo { .. } => {
            Precedence::Between
        }
        _ => return None,
    };
    Some(POSTGRES.prec_value(precedence))
}

/// `[NOT] LIKE`, `ILIKE` and `SIMILAR TO`, whose `ESCAPE` is an expression and not only a literal.
fn pattern_test(parser: &mut Parser, left: &Expr, precedence: u8) -> Option<ParseResult<Expr>> {
    let negated = parser.sees("not");
    let keyword = match parser.ahead(usize::from(negated)) {
        Token::Word(word)
            if matches!(
                word.keyword,
                Keyword::LIKE | Keyword::ILIKE | Keyword::SIMILAR
            ) =>
        {
            word.keyword
        }
        _ => return None,
    };
    let span = parser.peek_token_ref().span;
    parser.eat("not");
    parser.skip();
    let mut parse = || -> ParseResult<Expr> {
        let any = match keyword {
            Keyword::SIMILAR => parser.need("to").map(|()| false)?,
            _ => parser.eat("any"),
        };
        let (expr, mut pattern) = (
            Box::new(left.clone()),
            Box::new(parser.parse_subexpr(precedence)?),
        );
        let escape_char =
            match parser.after("escape", |parser| Ok(parser.parse_subexpr(precedence)?))? {
                None => None,
                Some(Expr::Value(value))
                    if matches!(value.value, ast::Value::SingleQuotedString(_)) =>
                {
                    Some(Box::new(Expr::Value(value)))
                }
                // As in PostgreSQL, a function translates the pattern.
                Some(escape) if keyword == Keyword::SIMILAR => {
                    let right = Box::new(call(
                        "similar_to_escape",
                        span,
                        [*pattern, escape].into_iter(),
                    ));
                    let op = if negated {
                        BinaryOperator::PGRegexNotMatch
                    } else {
                        BinaryOperator::PGRegexMatch
                    };
                    return Ok(Expr::Nested(Box::new(Expr::BinaryOp {
                        left: expr,
                        op,
                        right,
                    })));
                }
                Some(escape) => {
                    *pattern = call(
                        "like_escape",
                        span,
                        [(*pattern).clone(), escape].into_iter(),
                    );
                    None
                }
            };
        Ok(match keyword {
            Keyword::LIKE => Expr::Like {
                negated,
                any,
                expr,
                pattern,
                escape_char,
            },
            Keyword::ILIKE => Expr::ILike {
                negated,
                any,
                expr,
                pattern,
                escape_char,
            },
            _ => Expr::SimilarTo {
                negated,
                expr,
                pattern,
                escape_char,
            },
        })
    };
    Some(parse())
}

/// `[NOT] BETWEEN SYMMETRIC` and `ASYMMETRIC`.
fn symmetric_range(
    parser: &mut Parser,
    operand: &Expr,
    precedence: u8,
) -> Option<Result<Expr, ParserError>> {
    let (negated, is_symmetric) = parser.choose(&[
        ("between symmetric", (false, true)),
        ("between asymmetric", (false, false)),
        ("not between symmetric", (true, true)),
        ("not between asymmetric", (true, false)),
    ])?;
    Some(parser.parse_subexpr(precedence).and_then(|low| {
        parser.expect_keyword_is(Keyword::AND)?;
        Ok(Expr::Between {
            expr: Box::new(operand.clone()),
            negated,
            low: Box::new(if is_symmetric {
                extension::symmetric(low)
            } else {
                low
            }),
            high: Box::new(parser.parse_subexpr(precedence)?),
        })
    }))
}

/// `(row).*`, `$1.*` and `(row).field.*`, which sqlparser allows only after a name. It becomes a last step of access.
fn expanded_row(parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
    let tokens = (parser.index()..).map(|at| &parser.token_at(at).token);
    let mut tokens = tokens.filter(|token| !matches!(token, Token::Whitespace(_)));
    let mut depth = 0usize;
    tokens.find(|token| {
        nodedb_types::budget::tick();
        depth += usize::from(**token == Token::LParen);
        depth -= usize::from(**token == Token::RParen);
        depth == 0 || **token == Token::EOF
    });
    loop {
        match (tokens.next()?, tokens.next()?) {
            (Token::Period, Token::Mul) => break,
            (Token::Period, Token::Word(_)) => {}
            _ => return None,
        }
    }
    let access = |root, field| Expr::CompoundFieldAccess {
        root: Box::new(root),
        access_chain: vec![ast::AccessExpr::Dot(field)],
    };
    let mut parse = || {
        let mut row = for_hook(if select::is_subquery(parser, 0) {
            select::enclosed(parser).map(Expr::Subquery)
        } else if !parser.sees("(") {
            Ok(Expr::Nested(Box::new(Expr::Value(parser.parse_value()?))))
        } else {
            parser
                .in_parentheses(Grammar::expr)
                .map(|row| Expr::Nested(Box::new(row)))
        })?;
        for _ in 0..=ROW_DEPTH_MAX {
            parser.expect_token(&Token::Period)?;
            if parser.peek_token_ref().token == Token::Mul {
                let star = AttachedToken(parser.next_token());
                return Ok(access(row, Expr::Wildcard(star)));
            }
            row = access(row, Expr::Identifier(parser.parse_identifier()?));
        }
        Err(ParserError::RecursionLimitExceeded)
    };
    Some(parse())
}

/// Whether `INTERVAL` before this token begins a literal. Otherwise it is a name, such as that of a column.
fn may_continue_interval(next: &Token) -> bool {
    matches!(
        next,
        Token::SingleQuotedString(_) | Token::LParen | Token::Number(..) | Token::Placeholder(_)
    )
}

/// `INTERVAL 'text'` without a field. sqlparser would take a label such as `days` as its field.
fn plain_interval(parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
    if !matches!(parser.ahead(1), Token::SingleQuotedString(_))
        || is_any(parser.ahead(2), "year month day hour minute second")
    {
        return None;
    }
    parser.skip();
    Some(parser.parse_value().map(|value| {
        Expr::Interval(ast::Interval {
            value: Box::new(Expr::Value(value)),
            leading_field: None,
            leading_precision: None,
            last_field: None,
            fractional_seconds_precision: None,
        })
    }))
}

/// `INTERVAL (digits) 'text'` as a cast: sqlparser drops the digits.
fn rounded_interval(parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
    let ahead = [1, 2, 3].map(|n| &parser.peek_nth_token_ref(n).token);
    let [Token::LParen, Token::Number(..), Token::RParen] = ahead else {
        return None;
    };
    Some(parser.parse_data_type().and_then(|data_type| {
        Ok(Expr::Cast {
            kind: CastKind::Cast,
            expr: Box::new(Expr::Value(parser.parse_value()?)),
            data_type,
            format: None,
        })
    }))
}

/// Whether sqlparser knows an operator only in front of an operand.
fn is_only_prefix(token: &Token) -> bool {
    matches!(
        token,
        Token::DoubleExclamationMark | Token::AtDashAt | Token::PGSquareRoot | Token::PGCubeRoot
    )
}

/// A prefix operator for which sqlparser's tree has no node, or one with another schema than `pg_catalog`.
fn other_prefix_operator(parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
    let span = parser.peek_token_ref().span;
    let (op, length) = if parser.sees("operator (") && is_named_operator(parser) {
        let length = (2..).find(|at| is(parser.ahead(*at), ")"))? + 1;
        let is_own = length > 4 && !parser.sees("operator ( pg_catalog .");
        if !is_own && prefix_operator(parser.ahead(length - 2)).is_some() {
            return None;
        }
        let parts = (2..length)
            .step_by(2)
            .map(|at| parser.ahead(at).to_string());
        (
            BinaryOperator::PGCustomBinaryOperator(parts.collect()),
            length,
        )
    } else {
        let symbol = operator::symbol(parser.ahead(0))?;
        let mut others = "+ - * / % ^ < > = <= >= <> => ~ @ |/ ||/ !! # @@ @-@ ?- ?|".split(' ');
        if others.any(|other| other == symbol) {
            return None;
        }
        (BinaryOperator::Custom(symbol.to_owned()), 1)
    };
    (0..length).for_each(|_| parser.advance_token());
    let operand = parser.parse_subexpr(POSTGRES.prec_value(Precedence::PgOther));
    Some(operand.map(|operand| operator::prefixed(op, span, operand)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An expression with a parenthesis around every operation.
    fn grouped(text: &str) -> String {
        fn show(e: &Expr) -> String {
            match e {
                Expr::BinaryOp { left, op, right } => {
                    format!("({} {op} {})", show(left), show(right))
                }
                Expr::UnaryOp { op, expr } => format!("({op} {})", show(expr)),
                Expr::Nested(inner) => show(inner),
                Expr::IsDistinctFrom(l, r) => format!("({} IS DISTINCT FROM {})", show(l), show(r)),
                Expr::IsNotDistinctFrom(l, r) => {
                    format!("({} IS NOT DISTINCT FROM {})", show(l), show(r))
                }
                Expr::IsNull(e) => format!("({} IS NULL)", show(e)),
                Expr::Like { expr, pattern, .. } => {
                    format!("({} LIKE {})", show(expr), show(pattern))
                }
                other => other.to_string(),
            }
        }
        let tokens = crate::tokens::tokenize(text).expect(text);
        let mut parser = Parser::new(DIALECT).with_tokens_with_locations(tokens);
        let e = parser.parse_expr().expect(text);
        assert_eq!(parser.peek_token_ref().token, Token::EOF, "{text}");
        show(&e)
    }

    #[test]
    fn operators_bind_as_in_postgresql() {
        let expected = [
            (
                "a IS DISTINCT FROM b AND c",
                "((a IS DISTINCT FROM b) AND c)",
            ),
            (
                "a IS NOT DISTINCT FROM b OR c",
                "((a IS NOT DISTINCT FROM b) OR c)",
            ),
            ("a IS DISTINCT FROM b = c", "(a IS DISTINCT FROM (b = c))"),
            ("NOT a IS DISTINCT FROM b", "(NOT (a IS DISTINCT FROM b))"),
            ("~1 + 1", "(~ (1 + 1))"),
            ("~1 | 1", "((~ 1) | 1)"),
            ("a + 1 ~ b || c", "(((a + 1) ~ b) || c)"),
            ("a ~ b = c", "((a ~ b) = c)"),
            ("a LIKE b || c", "(a LIKE (b || c))"),
            ("a || b LIKE c", "((a || b) LIKE c)"),
            ("a = b LIKE c", "(a = (b LIKE c))"),
            ("a = b ISNULL", "((a = b) IS NULL)"),
            ("-2 ^ 2", "((- 2) ^ 2)"),
            ("2 ^ 3 ^ 2", "((2 ^ 3) ^ 2)"),
            ("- a * b", "((- a) * b)"),
            ("1 + 2 & 3", "((1 + 2) & 3)"),
            ("1 | 2 << 3", "((1 | 2) << 3)"),
            ("a & b = c", "((a & b) = c)"),
            ("@ -5 + 2", "(@ ((- 5) + 2))"),
        ];
        for (text, right) in expected {
            assert_eq!(grouped(text), right, "{text}");
        }
    }

    #[test]
    fn comparisons_do_not_associate() {
        for text in [
            "a = b = c",
            "a < b < c",
            "a LIKE b LIKE c",
            "a IS DISTINCT FROM b IS DISTINCT FROM c",
        ] {
            let tokens = crate::tokens::tokenize(text).expect(text);
            let mut parser = Parser::new(DIALECT).with_tokens_with_locations(tokens);
            assert!(parser.parse_expr().is_err(), "{text}");
        }
        assert_eq!(grouped("(a = b) = c"), "((a = b) = c)");
        // An operator without a right operand can be repeated.
        assert_eq!(grouped("a IS NULL IS NULL"), "((a IS NULL) IS NULL)");
    }
}
