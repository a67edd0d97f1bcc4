//! Volatile calls: finding them, and evaluating them once where an expression uses a value twice.
//!
//! A volatile call may return another value each time, so it must not be copied or shared. Some also have
//! an effect (`nextval`, `setval`, advisory locks), so they must not be dropped or run for extra rows.

use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::{Field, Schema};
use nodedb_types::{DataType, Failure, Result, Value};

use super::eval::{Evaluated, arrow_failure, eval, evaluate};
use super::{ColumnId, Expr};
use crate::function::{Function, Kernel, Returns};
use crate::rel::Rel;

const fn special(name: &'static str) -> Function {
    let kernel = Kernel::Row(|_| Err(Failure::internal("a local value outside of its binding")));
    Function::new(name, &[], Returns::Same, kernel, "").sees_null()
}

/// `let(values…, body)`: evaluates each value once, then the body.
static LET: Function = special("let");
/// `local(n)`: the nth value of the nearest [`LET`] whose body it is in.
static LOCAL: Function = special("local");

impl Expr {
    /// Whether it calls a volatile function, also in a subquery.
    pub(crate) fn is_volatile(&self) -> bool {
        self.calls(|_| true)
    }

    /// Whether it calls a function with an effect, also in a subquery.
    pub(crate) fn has_effects(&self) -> bool {
        self.calls(Function::has_effects)
    }

    /// Refuses a `CASE` or `COALESCE` with a subquery that has effects in a branch. Subqueries are
    /// evaluated whether or not a row reaches them.
    pub(crate) fn check_branches(self) -> Result<Expr> {
        let has_one = |e: &Expr| e.any(|e| matches!(e, Expr::Subquery(_)) && e.has_effects());
        if self.children().skip(1).any(has_one) {
            let what = "a subquery with side effects in a branch of CASE or COALESCE";
            let hint = "Call the function without a subquery.";
            return Err(Failure::unsupported(what).with_hint(hint));
        }
        Ok(self)
    }

    fn calls(&self, test: fn(&Function) -> bool) -> bool {
        match self {
            Expr::Volatile { function, .. } if test(function) => true,
            Expr::Subquery(subquery) if subquery.rel.calls(test) => true,
            other => other.children().any(|child| child.calls(test)),
        }
    }
}

impl Rel {
    /// Whether two evaluations of it may differ within a statement.
    pub(crate) fn is_volatile(&self) -> bool {
        self.calls(|_| true)
    }

    fn calls(&self, test: fn(&Function) -> bool) -> bool {
        self.expressions().iter().any(|e| e.calls(test))
            || self.inputs().iter().any(|input| input.calls(test))
    }
}

/// The volatile operands of a construct that uses its operands more than once, such as `NULLIF`.
#[derive(Default)]
pub(crate) struct Locals(Vec<Expr>);

impl Locals {
    /// An expression with the value of `e` that may be copied.
    pub(crate) fn share(&mut self, e: Expr) -> Expr {
        if !e.is_volatile() {
            return e;
        }
        let position = Expr::Constant(Value::Int8(self.0.len() as i64), DataType::Int8);
        let returns = e.data_type();
        self.0.push(e);
        // As a volatile call it is neither folded nor moved.
        Expr::Volatile {
            function: &LOCAL,
            arguments: vec![position],
            returns,
            state: None,
        }
    }

    /// Puts the evaluation of the shared operands in front of the expression that uses them.
    pub(crate) fn around(mut self, body: Expr) -> Expr {
        if self.0.is_empty() {
            return body;
        }
        let returns = body.data_type();
        self.0.push(body);
        Expr::Call {
            function: &LET,
            arguments: self.0,
            returns,
        }
    }
}

pub(super) fn is_let(function: &Function) -> bool {
    std::ptr::eq(function, &LET)
}

/// Evaluates a `let`. Its values become further columns of the batch.
pub(super) fn eval_let(arguments: &[Expr], batch: &RecordBatch) -> Result<Evaluated> {
    let Some((body, values)) = arguments.split_last() else {
        return Err(Failure::internal("a binding without a body"));
    };
    let mut fields = batch.schema().fields().to_vec();
    let mut columns = batch.columns().to_vec();
    for value in values {
        let array = evaluate(value, batch)?;
        fields.push(Arc::new(Field::new("", array.data_type().clone(), true)));
        columns.push(array);
    }
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    let wider = RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options);
    let body = body.clone().replace(&|part| match part {
        // A nested `let` has values of its own.
        Expr::Call { function, .. } if is_let(function) => Some(part.clone()),
        Expr::Volatile {
            function,
            arguments,
            returns,
            ..
        } if std::ptr::eq(*function, &LOCAL) => {
            let Value::Int8(at) = arguments.first()?.constant()? else {
                return None;
            };
            let position = batch.num_columns() as u32 + *at as u32;
            Some(Expr::column(ColumnId(position), *returns))
        }
        _ => None,
    });
    eval(&body, &wider.map_err(arrow_failure)?)
}
