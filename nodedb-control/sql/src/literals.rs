//! Finds the literals in which statements may differ while they share a plan.
//!
//! [`scan`] finds them in a text without parsing it. [`each_replaceable`] finds those in a syntax tree that are only
//! values, unlike the `1` of `ORDER BY 1`. It reports a literal only if the scanner and the parser agree on its place and
//! its content. It visits a fixed list of constructs, so the literals of any other syntax stay as they are.

use std::borrow::Cow;
use std::ops::Range;

use nodedb_types::budget;
use sqlparser::ast::{
    self, BinaryOperator, Expr, JoinConstraint, JoinOperator, SelectItem, SetExpr, TableFactor,
    UnaryOperator, Value,
};

use crate::extension;
use crate::normalize::{Kind, next};
use crate::tokens::LineStarts;

/// Literals that are nested more deeply stay as they are.
const DEPTH_MAX: usize = 64;
/// Integer literals whose type depends on their sign: `2147483648` is a `bigint`, but `-2147483648` is an `integer`.
const SIGN_DEPENDENT: [u64; 2] = [1 << 31, 1 << 63];

/// The text of one statement, with the places of its plain numbers and strings.
pub struct Scanned<'a> {
    /// The statement without leading comments and without its semicolon.
    pub text: &'a str,
    /// The bytes of each literal in `text`, with its quotes.
    pub literals: Vec<Range<usize>>,
}

/// The content of a literal in SQL text.
pub enum Literal<'a> {
    /// Digits, possibly with a decimal point.
    Number(&'a str),
    /// A string without its quotes.
    String(Cow<'a, str>),
}

impl<'a> Scanned<'a> {
    /// Returns the content of the statement's literal number `at`, counted from 0.
    pub fn literal(&self, at: usize) -> Literal<'a> {
        let written = &self.text[self.literals[at].clone()];
        match written
            .strip_prefix('\'')
            .and_then(|rest| rest.strip_suffix('\''))
        {
            Some(text) if text.contains('\'') => Literal::String(text.replace("''", "'").into()),
            Some(text) => Literal::String(text.into()),
            None => Literal::Number(written),
        }
    }
}

/// Finds the literals of an SQL statement. Returns `None` if the text has no statement or several, or has a parameter,
/// a document in braces or a NUL character.
pub fn scan(text: &str) -> Option<Scanned<'_>> {
    if text.contains('\0') {
        return None;
    }
    let (bytes, mut literals) = (text.as_bytes(), Vec::new());
    let (mut at, mut first, mut end) = (0, None, text.len());
    while at < bytes.len() {
        let (kind, length) = next(&bytes[at..], false);
        let piece = text.get(at..at + length)?;
        let is_literal = match (kind, bytes[at]) {
            (Kind::Blank, b'/') if at > end => return None,
            (Kind::Blank, b'-') if piece.contains('\r') => return None,
            (Kind::Blank, _) => {
                at += length;
                continue;
            }
            _ if at > end => return None,
            (Kind::Parameter, _) => return None,
            (_, b'{') if !is_quantifier(&bytes[at + 1..]) => return None,
            (_, b';') => {
                end = at;
                false
            }
            // An unterminated string has an odd number of quotes.
            (Kind::String, b'\'') => piece.matches('\'').count().is_multiple_of(2),
            (Kind::Number, _) => is_plain_number(piece, bytes.get(at + length)),
            _ => false,
        };
        let from = at - *first.get_or_insert(at);
        literals.extend(is_literal.then_some(from..from + length));
        at += length;
    }
    let text = text[first?..end].trim_ascii_end();
    Some(Scanned { text, literals })
}

/// Whether the text after an opening brace has the bounds of a graph pattern's quantifier, as in `{1,3}`.
fn is_quantifier(rest: &[u8]) -> bool {
    let end = rest
        .iter()
        .position(|b| !matches!(b, b'0'..=b'9' | b',' | b' '));
    end.is_some_and(|end| rest[end] == b'}' && rest[..end].iter().any(u8::is_ascii_digit))
}

fn is_plain_number(piece: &str, after: Option<&u8>) -> bool {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
    piece.splitn(2, '.').all(is_digits)
        && after.is_none_or(|b| b.is_ascii() && !b.is_ascii_alphabetic() && *b != b'_')
        && !piece.parse().is_ok_and(|n| SIGN_DEPENDENT.contains(&n))
}

/// Calls `visit` with each literal of `statement` that a parameter can replace, and with its number in `scanned`. The
/// statement must have been parsed from `scanned.text`. `takes_values` says whether a function, given by its name, treats
/// literals and parameters alike.
pub fn each_replaceable(
    statement: &mut ast::Statement,
    scanned: &Scanned<'_>,
    takes_values: &dyn Fn(&str) -> bool,
    visit: &mut dyn FnMut(usize, &mut Value),
) {
    Walk {
        scanned,
        takes_values,
        visit,
        depth: 0,
    }
    .statement(statement);
}

struct Walk<'a> {
    scanned: &'a Scanned<'a>,
    takes_values: &'a dyn Fn(&str) -> bool,
    visit: &'a mut dyn FnMut(usize, &mut Value),
    depth: usize,
}

impl Walk<'_> {
    fn statement(&mut self, statement: &mut ast::Statement) {
        match statement {
            ast::Statement::Query(query) => {
                self.query(query);
                self.page(query);
            }
            ast::Statement::Insert(insert) => {
                if let Some(source) = &mut insert.source {
                    let is_plain = source.with.is_none()
                        && source.order_by.is_none()
                        && source.limit_clause.is_none()
                        && source.fetch.is_none();
                    match &mut *source.body {
                        SetExpr::Values(values) if is_plain => {
                            self.all(values.rows.iter_mut().flat_map(|row| &mut row.content))
                        }
                        _ => self.query(source),
                    }
                }
                if let Some(ast::OnInsert::OnConflict(conflict)) = &mut insert.on
                    && let ast::OnConflictAction::DoUpdate(update) = &mut conflict.action
                {
                    self.all(update.assignments.iter_mut().map(|set| &mut set.value));
                    self.all(&mut update.selection);
                }
            }
            ast::Statement::Update(update) => {
                self.all(update.assignments.iter_mut().map(|set| &mut set.value));
                self.all(&mut update.selection);
            }
            ast::Statement::Delete(delete) => self.all(&mut delete.selection),
            _ => {}
        }
    }

    /// Visits the `OFFSET` of a statement that reads one page of its result.
    fn page(&mut self, query: &mut ast::Query) {
        if let Some(ast::LimitClause::LimitOffset {
            limit: Some(_),
            offset: Some(offset),
            ..
        }) = &mut query.limit_clause
            && let Expr::Value(value) = &mut offset.value
            && query.locks.is_empty()
        {
            self.value(value);
        }
    }

    /// `LIMIT` stays, because the plan depends on it. So does the `OFFSET` of a subquery, where 0 is a barrier.
    fn query(&mut self, query: &mut ast::Query) {
        for cte in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            self.query(&mut cte.query);
        }
        self.body(&mut query.body, query.order_by.is_some());
    }

    fn body(&mut self, body: &mut SetExpr, is_sorted: bool) {
        self.depth += 1;
        match body {
            _ if self.depth > DEPTH_MAX => {}
            SetExpr::Select(select) => self.select(select, is_sorted),
            SetExpr::Query(query) if !is_sorted => self.query(query),
            SetExpr::SetOperation { left, right, .. } => {
                self.body(left, false);
                self.body(right, false);
            }
            SetExpr::Insert(write) | SetExpr::Update(write) | SetExpr::Delete(write) => {
                self.statement(write)
            }
            _ => {}
        }
        self.depth -= 1;
    }

    fn select(&mut self, select: &mut ast::Select, is_sorted: bool) {
        // These clauses look for equal expressions in the select list.
        let is_matched = is_sorted
            || select.distinct.is_some()
            || !matches!(&select.group_by, ast::GroupByExpr::Expressions(keys, _) if keys.is_empty());
        for item in select.projection.iter_mut().filter(|_| !is_matched) {
            if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item
                && matches!(
                    expr,
                    Expr::Subquery(_) | Expr::Exists { .. } | Expr::Function(_)
                )
            {
                self.expr(expr);
            }
        }
        select.from.iter_mut().for_each(|from| self.joins(from));
        self.all(&mut select.selection);
    }

    fn joins(&mut self, from: &mut ast::TableWithJoins) {
        use JoinOperator::{Inner, Join, Left, LeftOuter};
        self.table(&mut from.relation);
        for join in &mut from.joins {
            self.table(&mut join.relation);
            if let Join(on) | Inner(on) | Left(on) | LeftOuter(on) = &mut join.join_operator
                && let JoinConstraint::On(condition) = on
            {
                self.expr(condition);
            }
        }
    }

    fn table(&mut self, table: &mut TableFactor) {
        match table {
            TableFactor::Derived { subquery, .. } => self.query(subquery),
            TableFactor::NestedJoin {
                table_with_joins, ..
            } => self.joins(table_with_joins),
            TableFactor::Table {
                args: Some(ast::TableFunctionArgs { args, .. }),
                ..
            }
            | TableFactor::Function { args, .. } => self.pattern(args),
            _ => {}
        }
    }

    /// Visits the conditions of a graph pattern, if these are the arguments of `GRAPH_TABLE`.
    fn pattern(&mut self, arguments: &mut [ast::FunctionArg]) {
        if let [ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(argument))] = arguments
            && let Some(mut table) = extension::graph_table(argument)
        {
            for path in &mut table.paths {
                let edges = path.edges.iter_mut().map(|edge| &mut edge.element);
                let elements = path.vertices.iter_mut().chain(edges);
                self.all(elements.flat_map(|element| &mut element.condition));
            }
            self.all(&mut table.condition);
            *argument = extension::graph_table_argument(table);
        }
    }

    fn all<'e>(&mut self, list: impl IntoIterator<Item = &'e mut Expr>) {
        list.into_iter().for_each(|e| self.expr(e));
    }

    /// Rows that are compared only with other written rows are compared field by field.
    fn compared(&mut self, operands: Vec<&mut Expr>) {
        let are_rows = operands.iter().all(|e| matches!(e, Expr::Tuple(_)));
        for operand in operands {
            match operand {
                Expr::Tuple(fields) if are_rows => self.all(fields),
                other => self.expr(other),
            }
        }
    }

    fn expr(&mut self, e: &mut Expr) {
        use BinaryOperator as B;
        self.depth += 1;
        match e {
            _ if self.depth > DEPTH_MAX => {}
            Expr::Value(value) => self.value(value),
            Expr::BinaryOp { left, op, right } => match op {
                B::Eq | B::NotEq | B::Lt | B::LtEq | B::Gt | B::GtEq => {
                    self.compared(vec![left, right])
                }
                B::And | B::Or | B::Plus | B::Minus | B::Multiply | B::StringConcat => {
                    self.all([&mut **left, &mut **right])
                }
                _ => {}
            },
            Expr::Nested(expr)
            | Expr::UnaryOp {
                op: UnaryOperator::Not | UnaryOperator::Minus,
                expr,
            } => self.expr(expr),
            Expr::Cast {
                expr, data_type, ..
            } if is_plain_type(data_type) => self.expr(expr),
            Expr::Between {
                expr, low, high, ..
            } => self.all([&mut **expr, &mut **low, &mut **high]),
            Expr::In {
                expr,
                target: ast::InTarget::List(list),
                ..
            } => self.compared(list.iter_mut().chain([&mut **expr]).collect()),
            Expr::Subquery(subquery)
            | Expr::Exists { subquery, .. }
            | Expr::In {
                target: ast::InTarget::Subquery(subquery),
                ..
            } => self.query(subquery),
            Expr::Function(function) => self.call(function),
            _ => {}
        }
        self.depth -= 1;
    }

    fn call(&mut self, function: &mut ast::Function) {
        if let Some(ast::ObjectNamePart::Identifier(name)) = function.name.0.last()
            && crate::name::fold(name).is_ok_and(|name| (self.takes_values)(&name))
            && let ast::FunctionArguments::List(list) = &mut function.args
        {
            for argument in &mut list.args {
                if let ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(e)) = argument {
                    self.expr(e);
                }
            }
        }
    }

    fn value(&mut self, value: &mut ast::ValueWithSpan) {
        let start = LineStarts::new(self.scanned.text).byte(value.span.start);
        budget::scan(start);
        let Ok(at) = self
            .scanned
            .literals
            .binary_search_by_key(&start, |bytes| bytes.start)
        else {
            return;
        };
        let is_same = match (self.scanned.literal(at), &value.value) {
            (Literal::Number(scanned), Value::Number(parsed, false)) => scanned == parsed,
            (Literal::String(scanned), Value::SingleQuotedString(parsed)) => scanned == *parsed,
            _ => false,
        };
        if is_same {
            (self.visit)(at, &mut value.value);
        }
    }
}

/// Whether a cast to the type reads a literal like any other value. `regclass` and `interval year` do not.
fn is_plain_type(of: &ast::DataType) -> bool {
    use ast::DataType as T;
    let is_integer = matches!(
        of,
        T::SmallInt(_)
            | T::Int(_)
            | T::Integer(_)
            | T::BigInt(_)
            | T::Int2(_)
            | T::Int4(_)
            | T::Int8(_)
    );
    let is_fraction = matches!(of, T::Numeric(_) | T::Float8 | T::DoublePrecision);
    let is_text = matches!(of, T::Text | T::Varchar(None) | T::JSONB);
    is_integer
        || is_fraction
        || is_text
        || matches!(of, T::Uuid | T::Bytea | T::Date | T::Timestamp(..))
}
