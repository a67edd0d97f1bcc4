//! JSON values of evaluated subqueries are added above a limit.
//!
//! Such a value, a facet for example, can be large. Below the limit it would be parsed and copied for each row that is
//! sorted or skipped.

use nodedb_expr::batch::{rows_only, single};
use nodedb_expr::expr::{ColumnId, Expr, eval};
use nodedb_expr::rel::Rel;
use nodedb_types::{DataType, Value};

type Constants = Vec<(ColumnId, Expr)>;

/// Moves JSON constants in a plan above the next `LIMIT`, so that they are not copied for rows that the limit discards.
/// Expressions that use such a constant are constant-folded first.
pub(super) fn lift(rel: &mut Rel) {
    for input in rel.inputs_mut() {
        lift(input);
    }
    let columns = match rel {
        Rel::Project { input, expressions } => return absorb(input, expressions),
        Rel::Limit { .. } => rel.columns(),
        _ => return,
    };
    let constants = take(rel, &[]);
    if !constants.is_empty() {
        let restored = |(id, data_type)| {
            let constant = find(&constants, id);
            (id, constant.unwrap_or(Expr::column(id, data_type)))
        };
        let empty = Rel::Values {
            columns: Vec::new(),
            rows: Vec::new(),
        };
        *rel = Rel::Project {
            expressions: columns.into_iter().map(restored).collect(),
            input: Box::new(std::mem::replace(rel, empty)),
        };
    }
}

fn find(constants: &Constants, id: ColumnId) -> Option<Expr> {
    let found = constants.iter().find(|(own, _)| *own == id);
    found.map(|(_, constant)| constant.clone())
}

/// Removes the JSON constants from a relation's columns, except those that are `needed`.
fn take(rel: &mut Rel, needed: &[ColumnId]) -> Constants {
    match rel {
        Rel::Limit { input, .. } => take(input, needed),
        Rel::Sort { input, keys } => {
            let sorted = keys.iter().flat_map(|key| key.expr.columns());
            let mut all: Vec<ColumnId> = sorted.map(|(id, _)| id).collect();
            all.extend(needed);
            take(input, &all)
        }
        Rel::Project { expressions, .. } => {
            let is_taken = |(id, e): &mut (ColumnId, Expr)| {
                matches!(e, Expr::Constant(Value::Jsonb(_), DataType::Jsonb))
                    && !needed.contains(id)
            };
            expressions.extract_if(.., is_taken).collect()
        }
        _ => Vec::new(),
    }
}

/// Puts the constants of a projection's input into its own expressions.
fn absorb(input: &mut Rel, expressions: &mut Constants) {
    // A subquery may read the input's columns too.
    if expressions.iter().any(|(_, e)| e.has_subquery()) {
        return;
    }
    let constants = take(input, &[]);
    if constants.is_empty() {
        return;
    }
    for (_, slot) in expressions {
        let e = std::mem::replace(slot, Expr::bool(true));
        let e = e.replace(&|part| match part {
            Expr::Column { id, .. } => find(&constants, *id),
            _ => None,
        });
        *slot = e.replace(&folded);
    }
}

/// The value of a constant expression. One that fails stays, because no row may reach it.
fn folded(e: &Expr) -> Option<Expr> {
    if !e.is_constant() || e.constant().is_some() {
        return None;
    }
    let values = eval::evaluate(e, &rows_only(1).ok()?).ok()?;
    let data_type = e.data_type();
    Some(Expr::Constant(single(&values, &data_type).ok()?, data_type))
}
