//! Makes the rows of a partial index adjacent.
//!
//! An index holds all rows of its table. So the columns that its condition fixes to one value become its first columns.
//! A query with that condition then reads one range, in the declared order. The result is an ordinary index, so the
//! choice of columns cannot change an answer, and the table needs no rewrite.

use nodedb_sql::name::fold;
use nodedb_types::datatype::Physical;
use nodedb_types::schema::ColumnOrder;
use nodedb_types::{Collection, DataType, Index, key};
use sqlparser::ast::{BinaryOperator, Expr, UnaryOperator, Value};

/// No column is added to an index that has so many.
const COLUMNS_MAX: usize = 8;

/// Puts the table columns that `condition` fixes to one value before the declared columns of a new partial index. Only
/// ordered indexes that enforce no constraint and begin with a plain column are changed.
pub fn add_condition_columns(index: &mut Index, table: &Collection, condition: Option<&Expr>) {
    let is_plain = |at: &usize| !table.columns[*at].is_hidden;
    if index.method != "btree"
        || index.is_enforcing()
        || index.operator_class.is_some()
        || !index.columns.first().is_some_and(is_plain)
    {
        return;
    }
    // A flag such as `deleted_at IS NULL` often keeps most rows, and large joins can look up only an index's first column.
    // So flags are added only to the index of a queue, which is sorted by a time or by the primary key.
    let first = index.columns[0];
    let is_queue = table.key.first() == Some(&first)
        || matches!(
            table.columns[first].data_type.unrounded(),
            DataType::Timestamp | DataType::TimestampTz
        );
    let mut terms = Vec::from_iter(condition);
    while let Some(term) = terms.pop().map(bare) {
        if let Expr::BinaryOp {
            left,
            op: BinaryOperator::And,
            right,
        } = term
        {
            terms.extend([&**left, &**right]);
        } else if let Some(at) = fixed_column(term, table, is_queue).filter(is_plain)
            && !index.columns.contains(&at)
            && index.columns.len() < COLUMNS_MAX
        {
            index.columns.insert(0, at);
            index.properties.condition_columns += 1;
            if !index.orders.is_empty() {
                index.orders.insert(0, ColumnOrder::default());
            }
        }
    }
}

/// Removes parentheses and casts, which `pg_dump` writes around both sides of a comparison.
fn bare(mut e: &Expr) -> &Expr {
    while let Expr::Nested(inner) | Expr::Cast { expr: inner, .. } = e {
        e = inner;
    }
    e
}

fn fixed_column(term: &Expr, table: &Collection, with_flags: bool) -> Option<usize> {
    let (operand, is_word) = match term {
        Expr::BinaryOp {
            left,
            op: BinaryOperator::Eq,
            right,
        } => {
            let Expr::Value(literal) = bare(right) else {
                return None;
            };
            (
                &**left,
                matches!(&literal.value, Value::SingleQuotedString(text) if !text.is_empty()),
            )
        }
        Expr::IsNull(operand)
        | Expr::IsTrue(operand)
        | Expr::IsFalse(operand)
        | Expr::UnaryOp {
            op: UnaryOperator::Not,
            expr: operand,
        } => (&**operand, false),
        other => (other, false),
    };
    let Expr::Identifier(name) = bare(operand) else {
        return None;
    };
    let at = table.column(&fold(name).ok()?)?;
    let data_type = &table.columns[at].data_type;
    let is_text = matches!(data_type.physical(), Physical::Text);
    // An access path looks through a cast only from `varchar` to `text`.
    let is_cast = matches!(operand, Expr::Cast { .. }) && !is_text;
    let is_flag = *data_type == DataType::Bool || !matches!(term, Expr::BinaryOp { .. });
    // Index entries have a limited length. A required text that is compared with a word is taken to be a state.
    let is_short = match data_type {
        string if let Some(length) = string.characters() => length <= 255,
        _ if is_text => is_word && table.columns[at].not_null,
        _ => !data_type.can_be_out_of_line(),
    };
    (key::is_key_type(data_type) && is_short && !is_cast && (with_flags || !is_flag)).then_some(at)
}
