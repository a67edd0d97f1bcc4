//! Which functions, operators and casts can fail for some of their values. Everything can, unless it is listed here.

use nodedb_expr::coercion::is_integer;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::mask::MASK;
use nodedb_types::datatype::table::jsonpath::JSONPATH;
use nodedb_types::{DataType, Value};

/// Functions and operators that have a result for all arguments.
const TOTAL: &str = "-> ->> #> #>> ? ?| ?& @> <@ && @@ ^@ InitPlan ROW btrim char_length collate collated_text \
    collation_key composite_key concat concat_ws equality_key greatest json_build_array jsonb_build_array jsonb_typeof least left length lower \
    ltrim md5 replace right row_field row_is_null row_to_json rtrim starts_with strpos to_json to_jsonb upper \
    col_description format_type obj_description pg_get_constraintdef pg_get_expr pg_get_indexdef pg_get_userbyid \
    pg_table_is_visible session_local session_moment";

/// Operators that fail only for a malformed pattern, which is their second operand.
const MATCHING: [&str; 4] = ["~~", "~~*", "~", "~*"];

/// Whether the top node of an expression can raise a data error. Its operands and subqueries are not considered,
/// and neither are the cases of [`fails_at_limits`].
pub(crate) fn operation_raises(e: &Expr) -> bool {
    let is_constant = |e: &Expr| e.constant().is_some();
    match e {
        Expr::Call {
            function,
            arguments,
            returns,
        }
        | Expr::Access {
            function,
            arguments,
            returns,
            ..
        } => match function.name {
            "||" => !matches!(returns, DataType::Text(_)),
            // The second argument is an encoding.
            "length" => arguments.len() > 1,
            "/" | "%" => !matches!(
                arguments.last().and_then(Expr::constant),
                Some(Value::Int2(1..) | Value::Int4(1..) | Value::Int8(1..))
            ),
            "json_build_object" | "jsonb_build_object" => {
                !arguments.iter().step_by(2).all(is_constant)
            }
            name if MATCHING.contains(&name) => !arguments.iter().skip(1).all(is_constant),
            name => !TOTAL.split(' ').any(|total| total == name),
        },
        Expr::Cast { operand, to, .. } => {
            let is_lossless = !std::ptr::eq(e.without_widening(), e);
            !is_lossless && !is_total_cast(operand.data_type(), *to)
        }
        Expr::Volatile { .. } | Expr::Routine { .. } => true,
        _ => false,
    }
}

/// Moves the terms of a condition that cannot fail before the first one that reads a text as another type or divides. So in
/// `x::int > 0 AND x ~ '^[0-9]+$'` the cast sees only digits. PostgreSQL does the same, because it tests cheap terms first.
pub fn with_guards_first(condition: Expr) -> Expr {
    let needs_guard = |e: &Expr| match e {
        Expr::Cast { operand, .. } => {
            matches!(operand.data_type(), DataType::Text(_) | DataType::Jsonb)
                && operation_raises(e)
        }
        Expr::Call { function, .. } => matches!(function.name, "/" | "%") && operation_raises(e),
        _ => false,
    };
    let is_doubtful = |term: &Expr| term.any(|e| needs_guard(e) && !e.columns().is_empty());
    if !matches!(condition, Expr::And(_)) || !is_doubtful(&condition) || condition.is_volatile() {
        return condition;
    }
    let mut terms = condition.conjuncts();
    let later = terms.split_off(terms.iter().position(is_doubtful).unwrap_or(0));
    let is_total = |term: &Expr| !term.any(operation_raises) && !term.has_subquery();
    let (guards, others): (Vec<_>, Vec<_>) = later.into_iter().partition(is_total);
    Expr::all([terms, guards, others].concat())
}

fn is_total_cast(from: DataType, to: DataType) -> bool {
    match (from, to) {
        (_, DataType::Text(None))
        | (DataType::Numeric(_), DataType::Numeric(None))
        | (DataType::Date, DataType::Timestamp)
        | (DataType::Timestamp, DataType::Date)
        | (DataType::Float4, DataType::Float8) => true,
        (_, DataType::Numeric(None) | DataType::Float8) => is_integer(from),
        _ => false,
    }
}

/// Whether the top node of an expression fails for values that only an attacker would choose, such as the last date.
pub(crate) fn fails_at_limits(e: &Expr) -> bool {
    match e {
        Expr::Cast { operand, to, .. } => {
            (operand.data_type(), *to) == (DataType::Date, DataType::Timestamp)
        }
        Expr::Call {
            function,
            arguments,
            ..
        } => match (function.name, &arguments[..]) {
            ("replace" | "session_local" | "session_moment" | "~" | "~*", _) => true,
            ("&&", _) => e.data_type() != DataType::Bool,
            ("@@", _) => arguments.iter().any(|own| own.data_type() == JSONPATH),
            ("~~" | "~~*", [_, Expr::Constant(Value::Text(pattern), _)]) => pattern.ends_with('\\'),
            ("~~" | "~~*", _) => true,
            _ => false,
        },
        _ => false,
    }
}

/// Whether an expression catches the errors of its operands.
pub(crate) fn catches(e: &Expr) -> bool {
    e.tried().is_some()
        || matches!(e, Expr::Call { function, .. } if std::ptr::eq(*function, &MASK))
}

/// Whether a client's expression on the cores can fail for some row, or need much more memory than that row has.
pub(crate) fn can_fail_on_cores(e: &Expr) -> bool {
    // Shapes can differ in their reference systems, row values in their fields, and new documents can be too deep.
    let is_awkward = |own: &Expr| {
        use DataType::{Geography, Geometry, Record};
        matches!(
            own.data_type().element_or_self(),
            Geometry(_) | Geography(_) | Record(_)
        )
    };
    let can_grow =
        |name: &str| name.contains("json") || matches!(name, "||" | "concat" | "concat_ws");
    let is_doubtful = match e {
        Expr::Call { function, .. } if can_grow(function.name) => true,
        Expr::Call { .. }
        | Expr::Compare(..)
        | Expr::Same(..)
        | Expr::InList(..)
        | Expr::InSet(..)
        | Expr::InArray(..) => e.children().any(is_awkward),
        Expr::Constant(..) => e.may_fail(),
        _ => false,
    };
    !catches(e)
        && (is_doubtful
            || operation_raises(e)
            || fails_at_limits(e)
            || e.children().any(can_fail_on_cores))
}
