//! The conditions of `EXPLAIN WHY`: the WHERE clause is split at `AND` and `OR`, and each part is tested alone.
//!
//! Parts are taken from the syntax tree. So the answer shows only what the caller wrote, and only values of operands
//! that the caller could select.

use nodedb_bridge::op::text::function_named;
use nodedb_types::limits::EXPLAINED_CONDITIONS_MAX;
use sqlparser::ast::BinaryOperator;

use super::*;
use crate::bind::state::Statement;

pub(super) struct Condition {
    /// The label of this condition in the output of `EXPLAIN WHY`. For example, `2` is the query's second condition, and
    /// `2.1` is the first operand of that condition.
    pub number: String,
    /// Whether the condition is a top-level conjunct of the `WHERE` clause, so that a row must pass it.
    pub is_required: bool,
    written: String,
    values: Expr,
    pub passed: Expr,
}

impl Condition {
    pub(super) fn step(&self) -> Step {
        [
            text(format!("condition {}", self.number)),
            text(self.written.clone()),
            self.values.clone(),
            self.passed.clone(),
            null(DataType::Int8),
        ]
    }
}

/// The operands of a chain of one operator, from left to right.
fn terms<'e>(e: &'e ast::Expr, of: &BinaryOperator) -> Vec<&'e ast::Expr> {
    let (mut found, mut pending) = (Vec::new(), vec![e]);
    while let Some(e) = pending.pop() {
        match without_parentheses(e) {
            ast::Expr::BinaryOp { left, op, right } if op == of => {
                pending.extend([&**right, &**left]);
            }
            term => found.push(term),
        }
    }
    found
}

fn without_negation(mut e: &ast::Expr) -> &ast::Expr {
    while let ast::Expr::UnaryOp {
        op: ast::UnaryOperator::Not,
        expr,
    } = without_parentheses(e)
    {
        e = expr;
    }
    without_parentheses(e)
}

/// The operands of a comparison or a test that can be shown.
fn operands(e: &ast::Expr) -> Vec<&ast::Expr> {
    use ast::Expr as E;
    let all: Vec<&E> = match e {
        E::BinaryOp { left, right, .. }
        | E::IsDistinctFrom(left, right)
        | E::IsNotDistinctFrom(left, right) => vec![left, right],
        E::AnyOp { left, right, .. } | E::AllOp { left, right, .. } => match **right {
            E::Identifier(_) | E::CompoundIdentifier(_) => vec![left, right],
            _ => vec![left],
        },
        E::Between {
            expr, low, high, ..
        } => vec![expr, nodedb_sql::extension::lower_bound(low).0, high],
        E::Like { expr, pattern, .. }
        | E::ILike { expr, pattern, .. }
        | E::SimilarTo { expr, pattern, .. } => vec![expr, pattern],
        E::In { expr, .. }
        | E::IsNull(expr)
        | E::IsNotNull(expr)
        | E::IsTrue(expr)
        | E::IsNotTrue(expr)
        | E::IsFalse(expr)
        | E::IsNotFalse(expr) => vec![expr],
        _ => Vec::new(),
    };
    // A comparison of rows may have a subquery of several columns.
    let is_row = |e: &&E| crate::bind::row::row_of(without_parentheses(e)).is_some();
    if all.iter().any(is_row) {
        Vec::new()
    } else {
        all
    }
}

/// Splits a `WHERE` clause at `AND` and `OR` into the conditions that `EXPLAIN WHY` tests. In the result, each compound
/// condition is followed by its operands.
pub(super) fn split(
    binder: &mut Binder<'_>,
    subject: &Subject,
    clause: &ast::Expr,
) -> Result<Vec<Condition>> {
    let numbered = |prefix: &str, terms: Vec<_>| {
        let terms = terms.into_iter().enumerate().rev();
        let terms = terms.map(|(at, term)| (format!("{prefix}{}", at + 1), term));
        terms.collect::<Vec<_>>()
    };
    let mut pending = numbered("", terms(clause, &BinaryOperator::And));
    let mut found = Vec::new();
    while let Some((number, e)) = pending.pop() {
        if found.len() + pending.len() >= EXPLAINED_CONDITIONS_MAX {
            let message =
                format!("EXPLAIN WHY can test at most {EXPLAINED_CONDITIONS_MAX} conditions");
            return Err(Failure::new(SqlState::StatementTooComplex, message));
        }
        let values = match without_negation(e) {
            junction @ ast::Expr::BinaryOp {
                op: op @ (BinaryOperator::And | BinaryOperator::Or),
                ..
            } => {
                pending.extend(numbered(&format!("{number}."), terms(junction, op)));
                Vec::new()
            }
            test => tested_values(binder, &subject.scan, test)?,
        };
        let values = super::values_of_row(binder, subject, values)?;
        let truth = binder.clause_condition(e, "WHERE", "WHERE")?;
        let truth = super::for_row(binder, subject, truth)?;
        found.push(Condition {
            is_required: !number.contains('.'),
            number,
            written: written(e),
            values: Expr::Coalesce(vec![error_of(&truth), values], TEXT),
            passed: or_null(truth),
        });
    }
    Ok(found)
}

/// The values that decide a test, with their labels. Constants are left out.
fn tested_values(
    binder: &mut Binder<'_>,
    scan: &Scan,
    test: &ast::Expr,
) -> Result<Vec<(Option<String>, Expr)>> {
    let (mut shown, mut values) = (operands(test), Vec::new());
    if let ast::Expr::Function(function) = test {
        let (_, name, _) = schema_and_name(&function.name)?;
        match binder.typed(test)? {
            Expr::Column { id, .. } if function_named(&name).is_some() => {
                return Ok(searched_columns(&mut binder.statement, scan, id));
            }
            Expr::Call {
                function,
                mut arguments,
                ..
            } if function.name == "st_dwithin" && arguments.len() == 3 => {
                arguments.pop();
                let distance = binder.call("st_distance", arguments, Span::empty())?;
                values.push((Some("distance".to_owned()), distance));
            }
            _ => {}
        }
        shown = binder.plain_arguments(function).unwrap_or_default();
        shown.retain(|e| {
            matches!(
                e,
                ast::Expr::Identifier(_) | ast::Expr::CompoundIdentifier(_)
            )
        });
    }
    for operand in shown {
        let value = binder.expr(operand)?;
        if value.any(|e| matches!(e, Expr::Column { .. } | Expr::Subquery(_))) {
            values.push((Some(written(operand)), value));
        }
    }
    Ok(values)
}

/// The columns of the index that answers a text search.
fn searched_columns(
    statement: &mut Statement,
    scan: &Scan,
    truth: ColumnId,
) -> Vec<(Option<String>, Expr)> {
    let extras = statement
        .searches
        .extras
        .get(&scan.id)
        .into_iter()
        .flatten();
    let asked = extras.filter(|extra| extra.column == truth);
    let positions: Vec<usize> = asked
        .flat_map(|extra| extra.index.columns.clone())
        .collect();
    let mut values = Vec::new();
    for at in positions {
        let column = &scan.collection.columns[at];
        // A hidden column is computed from the others, and a search of the table names all of those.
        if !column.is_hidden {
            statement.permissions.names(scan.columns[at]);
        }
        let value = Expr::column(scan.columns[at], column.data_type);
        values.push((Some(column.name.clone()), value));
    }
    values
}
