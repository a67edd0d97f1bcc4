//! The fast path for one row against evaluation over arrays.

use nodedb_expr::batch::{rows_only, single};
use nodedb_expr::expr::{Expr, eval, simple};
use nodedb_expr::function::{Argument, Returns, cast, reference};
use nodedb_expr::volatility::Volatility;
use nodedb_types::{DataType, Value};

const TYPES: [DataType; 17] = [
    DataType::Bool,
    DataType::Int2,
    DataType::Int4,
    DataType::Int8,
    DataType::Float4,
    DataType::Float8,
    DataType::Numeric(None),
    DataType::Text(None),
    DataType::Text(Some(2)),
    DataType::Char(3),
    DataType::Bytea,
    DataType::Date,
    DataType::Timestamp,
    DataType::TimestampTz,
    DataType::Interval,
    DataType::Jsonb,
    DataType::Vector(None),
];

const TEXTS: [&str; 14] = [
    "0",
    "1",
    "-3",
    "2.50",
    "32767",
    "-2147483648",
    "9223372036854775807",
    "NaN",
    "-infinity",
    "é ",
    "2024-02-29 01:02:03.5",
    "1 month",
    "[1, 2]",
    "true",
];

/// NULL, and all of the texts that are values of the type.
fn constants(data_type: DataType) -> Vec<Expr> {
    let read = |text: &&str| cast::cast(Value::Text((*text).into()), &data_type, true).ok();
    let values = TEXTS.iter().filter_map(read).chain([Value::Null]);
    values.map(|v| Expr::Constant(v, data_type)).collect()
}

/// Whether the fast path has an answer. Fails when that differs.
fn is_answered(expr: &Expr) -> bool {
    let Some(quick) = simple::of_row(expr, &|_| None) else {
        return false;
    };
    let array = eval::evaluate(expr, &rows_only(1).unwrap());
    let slow = array.and_then(|array| single(&array, &expr.data_type()));
    let slow = slow.unwrap_or_else(|failure| panic!("{expr:?}: {failure}"));
    // As text, where NaN equals NaN and 0 differs from -0.
    assert_eq!(format!("{quick:?}"), format!("{slow:?}"), "{expr:?}");
    true
}

#[test]
fn casts_give_what_they_give_over_arrays() {
    let mut answered = 0;
    for operand in TYPES.into_iter().flat_map(constants) {
        for (to, explicit) in TYPES.into_iter().flat_map(|to| [(to, true), (to, false)]) {
            let operand = Box::new(operand.clone());
            answered += usize::from(is_answered(&Expr::Cast {
                operand,
                to,
                explicit,
            }));
        }
    }
    assert!(answered > 500, "{answered}");
}

#[test]
fn calls_give_what_they_give_over_arrays() {
    let mut answered = 0;
    for function in reference().filter(|f| f.volatility == Volatility::Immutable) {
        let Returns::Is(returns) = function.returns else {
            continue;
        };
        let mut calls = vec![Vec::new()];
        for argument in function.arguments {
            let values = match argument {
                Argument::Is(data_type) if function.arguments.len() <= 3 => constants(*data_type),
                _ => Vec::new(),
            };
            let longer = |before: &Vec<Expr>, value: &Expr| {
                before.iter().chain([value]).cloned().collect::<Vec<_>>()
            };
            calls = (calls.iter())
                .flat_map(|before| values.iter().map(move |value| longer(before, value)))
                .collect();
        }
        for arguments in calls {
            answered += usize::from(is_answered(&Expr::Call {
                function,
                arguments,
                returns,
            }));
        }
    }
    assert!(answered > 500, "{answered}");
}
