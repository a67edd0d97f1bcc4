//! Expressions as the cores receive them.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use nodedb_bridge::expression::{BatchExpression, Bounds, Input};
use nodedb_types::json::Path;
use nodedb_types::{DataType, Failure, Result, Value};

use super::list::LIST_MAX;
use super::rel::Scan;
use super::{ColumnId, Expr, eval};
use crate::coercion::is_lossless;
use crate::function::cast;
use crate::function::caught::is_caught;
use crate::function::compare::CompareOp;
use crate::function::document::FIELD;
use crate::size::heap_bytes;

/// The most document fields that a core extracts from a row at once. Each is a copy, and all may be the same large value.
pub const FIELD_INPUTS_MAX: usize = 32;
/// A condition with more terms or more bytes is not split into stages, because a core does that within a turn.
const STAGED_TERMS_MAX: usize = 16;
const STAGED_BYTES_MAX: usize = 64 << 10;

/// The longest constant of a light expression. Each row of a batch may get a copy.
const LIGHT_CONSTANT_BYTES_MAX: usize = 256;

/// An expression prepared for evaluation on the cores. It refers to columns by their positions in the input batch.
#[derive(Clone)]
pub struct Compiled {
    expr: Expr,
    /// What the batch holds, in this order.
    inputs: Vec<Input>,
    /// As SQL, for EXPLAIN.
    shown: String,
    /// Only where it is true matters.
    is_condition: bool,
    is_light: bool,
    is_observable: bool,
    bounds: Vec<Bounds>,
}

impl fmt::Debug for Compiled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

impl Compiled {
    /// Compiles an expression over the columns of a scan's collection, so that the cores can evaluate it.
    pub fn new(expr: &Expr, scan: &Scan) -> Result<Compiled> {
        let position = |id: ColumnId| scan.position(id);
        let shown = expr.display(&|id| match position(id) {
            Some(column) => scan.collection.columns[column].name.clone(),
            None => format!("{id:?}"),
        });
        let is_foreign = |e: &Expr| matches!(e, Expr::Column { id, .. } if position(*id).is_none());
        if expr.any(is_foreign) {
            return Err(Failure::internal(format!("{shown} reads another relation")));
        }
        let inputs = RefCell::new(Vec::new());
        let expr = expr.clone().replace(&as_dates).replace(&|e| {
            let (input, mut inputs) = (input_of(e, scan)?, inputs.borrow_mut());
            let known = inputs.iter().position(|known| *known == input);
            // The expression takes further fields from the whole column.
            if known.is_none() && input.path.is_some() && inputs.len() >= FIELD_INPUTS_MAX {
                return None;
            }
            let at = known.unwrap_or_else(|| {
                inputs.push(input);
                inputs.len() - 1
            });
            Some(Expr::column(ColumnId(at as u32), e.data_type()))
        });
        Ok(Compiled {
            is_light: is_light(&expr),
            expr,
            inputs: inputs.into_inner(),
            shown,
            is_condition: false,
            is_observable: false,
            bounds: Vec::new(),
        })
    }

    /// Compiles a filter condition over the columns of a scan's collection. A NULL result is treated as false.
    pub fn condition(expr: &Expr, scan: &Scan) -> Result<Compiled> {
        let compiled = Compiled::new(expr, scan)?;
        let terms = match &compiled.expr {
            Expr::And(terms) => &terms[..],
            one => std::slice::from_ref(one),
        };
        let bounds = terms
            .iter()
            .filter_map(|term| bounds(term, &compiled.inputs));
        Ok(Compiled {
            bounds: bounds.collect(),
            is_condition: true,
            ..compiled
        })
    }

    /// Marks the expression as [observable](BatchExpression::is_observable) if `can_fail` says that it can fail. Zone maps
    /// then skip only rows that would not reach a failing term.
    pub fn observed(mut self, can_fail: fn(&Expr) -> bool) -> Compiled {
        self.is_observable = can_fail(&self.expr);
        if self.is_observable && self.is_condition {
            let terms = self.expr.clone().conjuncts().into_iter();
            let (safe, others): (Vec<_>, Vec<_>) = terms.partition(|term| !term.may_fail());
            self.bounds = Vec::from_iter(safe.iter().filter_map(|term| bounds(term, &self.inputs)));
            self.expr = Expr::all([safe, others].concat());
        }
        self
    }

    /// Compiles some terms of this condition as a condition that reads only their inputs.
    fn stage(&self, terms: Vec<Expr>) -> Compiled {
        let expr = Expr::all(terms);
        let read = expr.columns();
        let expr = expr.replace(&|part| match part {
            Expr::Column { id, data_type, .. } => {
                let at = read.iter().position(|(known, _)| known == id)?;
                Some(Expr::column(ColumnId(at as u32), *data_type))
            }
            _ => None,
        });
        let inputs = read
            .iter()
            .map(|(id, _)| self.inputs[id.0 as usize].clone());
        Compiled {
            is_light: is_light(&expr),
            expr,
            inputs: inputs.collect(),
            shown: String::new(),
            is_condition: true,
            is_observable: false,
            bounds: Vec::new(),
        }
    }

    fn evaluate_all(&self, batch: &RecordBatch) -> Result<ArrayRef> {
        if self.is_condition {
            Ok(Arc::new(eval::holds(&self.expr, batch)?))
        } else {
            eval::evaluate(&self.expr, batch)
        }
    }
}

/// A column, or a field with a constant path. A core finds such a field in the stored row. Columnar storage is
/// faster with whole columns.
fn input_of(expr: &Expr, scan: &Scan) -> Option<Input> {
    let column = |e: &Expr| match e {
        Expr::Column { id, .. } => scan.position(*id),
        _ => None,
    };
    let Expr::Call {
        function,
        arguments,
        ..
    } = expr
    else {
        return column(expr).map(Input::column);
    };
    if function.name != FIELD || scan.collection.engine.has_columns() {
        return None;
    }
    let (document, steps) = arguments.split_first()?;
    let steps = steps.iter().map(|step| match step.constant()? {
        Value::Text(step) => Some(step.as_str()),
        _ => None,
    });
    Some(Input {
        column: column(document)?,
        path: Some(Arc::new(
            Path::new(steps.collect::<Option<Vec<_>>>()?).for_many(),
        )),
    })
}

/// Whether the expression only compares and calculates, with values that are quick to do that with.
fn is_light(expr: &Expr) -> bool {
    let is_quick = |data_type: DataType| {
        use DataType::*;
        let is_number = matches!(data_type, Int2 | Int4 | Int8 | Float4 | Float8);
        is_number
            || matches!(
                data_type,
                Bool | Date
                    | Timestamp
                    | TimestampTz
                    | Interval
                    | Text(_)
                    | Char(_)
                    | Numeric(Some(_))
            )
    };
    !expr.any(|part| match part {
        Expr::Constant(value, _) if heap_bytes(value) > LIGHT_CONSTANT_BYTES_MAX => true,
        Expr::Column { data_type, .. } | Expr::Constant(_, data_type) => !is_quick(*data_type),
        Expr::Compare(..) | Expr::And(_) | Expr::Or(_) | Expr::Not(_) | Expr::IsNull(_) => false,
        Expr::Same(..) | Expr::Case { .. } | Expr::Coalesce(..) => false,
        Expr::InList(_, list) => list.len() > LIST_MAX,
        Expr::Call { function, .. } => !function.is_quick,
        Expr::Cast { operand, to, .. } if cast::is_quick(operand.data_type(), *to) => false,
        Expr::Cast { operand, to, .. } if is_lossless(operand.data_type(), *to) => false,
        Expr::Cast { operand, to, .. } => [operand.data_type(), *to].into_iter().any(|t| {
            !is_quick(t)
                || matches!(
                    t,
                    DataType::Text(_) | DataType::Char(_) | DataType::Numeric(_)
                )
        }),
        _ => true,
    })
}

/// Whether a condition cannot fail, and reads only columns that columnar storage keeps as bit-packed numbers.
fn is_cheap(term: &Expr) -> bool {
    use DataType::*;
    let is_number = |(_, of): &(ColumnId, DataType)| {
        matches!(
            of,
            Bool | Int2 | Int4 | Int8 | Float4 | Float8 | Date | Timestamp | TimestampTz
        )
    };
    term.columns().iter().all(is_number) && term.is_leakproof()
}

/// A date that is compared with a midnight is compared with that day, without a cast for each row.
fn as_dates(e: &Expr) -> Option<Expr> {
    const DAY_US: i64 = 86_400_000_000;
    let Expr::Compare(op, left, right) = e else {
        return None;
    };
    let date = |side: &Expr| match side {
        Expr::Cast {
            operand,
            to: DataType::Timestamp,
            ..
        } if operand.data_type() == DataType::Date => Some(operand.clone()),
        Expr::Constant(Value::Timestamp(us), _) if us % DAY_US == 0 => {
            let day = Value::Date((us / DAY_US) as i32);
            Some(Box::new(Expr::Constant(day, DataType::Date)))
        }
        _ => None,
    };
    Some(Expr::Compare(*op, date(left)?, date(right)?))
}

/// What a comparison with a constant says of a column's values.
fn bounds(term: &Expr, inputs: &[Input]) -> Option<Bounds> {
    let Expr::Compare(op, left, right) = term else {
        return None;
    };
    let (op, column, constant) = match (&**left, &**right) {
        (column, Expr::Constant(constant, _)) => (*op, column, constant),
        (Expr::Constant(constant, _), column) => (op.flipped(), column, constant),
        _ => return None,
    };
    // A whole number is the same in a wider type.
    let column = match column {
        Expr::Cast { operand, to, .. } => match (operand.data_type(), to) {
            (DataType::Int2, DataType::Int4 | DataType::Int8)
            | (DataType::Int4, DataType::Int8) => operand,
            _ => return None,
        },
        column => column,
    };
    let Expr::Column { id, .. } = column else {
        return None;
    };
    let constant = match constant {
        Value::Int2(n) => i64::from(*n),
        Value::Int4(n) | Value::Date(n) => i64::from(*n),
        Value::Int8(n) | Value::Timestamp(n) | Value::TimestampTz(n) => *n,
        Value::Logical(value) => value.number()?,
        _ => return None,
    };
    let (least, largest) = match op {
        CompareOp::Eq => (constant, constant),
        CompareOp::NotEq => return None,
        CompareOp::Lt => (i64::MIN, constant.saturating_sub(1)),
        CompareOp::LtEq => (i64::MIN, constant),
        CompareOp::Gt => (constant.saturating_add(1), i64::MAX),
        CompareOp::GtEq => (constant, i64::MAX),
    };
    Some(Bounds {
        column: inputs[id.0 as usize].column,
        least,
        largest,
    })
}

impl BatchExpression for Compiled {
    fn inputs(&self) -> Vec<Input> {
        self.inputs.clone()
    }

    fn output(&self) -> DataType {
        self.expr.data_type()
    }

    fn bytes(&self) -> usize {
        let mut bytes = size_of::<Compiled>() + self.shown.len();
        self.expr.visit(&mut |part| {
            bytes += size_of::<Expr>()
                + match part {
                    Expr::Constant(value, _) => heap_bytes(value),
                    Expr::InSet(_, set) => set.memory_bytes(),
                    _ => 0,
                };
        });
        bytes
    }

    fn is_light(&self) -> bool {
        self.is_light
    }

    fn bounds(&self) -> &[Bounds] {
        &self.bounds
    }

    fn stages(&self) -> Vec<Arc<dyn BatchExpression>> {
        let Expr::And(terms) = &self.expr else {
            return Vec::new();
        };
        if !self.is_condition
            || self.is_observable
            || self.inputs.len() < 2
            || terms.len() > STAGED_TERMS_MAX
            || self.bytes() > STAGED_BYTES_MAX
        {
            return Vec::new();
        }
        // Only terms that cannot fail move forward, so each term is still guarded by those that were written before it.
        let (first, rest): (Vec<Expr>, Vec<Expr>) = terms.iter().cloned().partition(is_cheap);
        let terms = Vec::from_iter(first.into_iter().chain(rest));
        let stages = terms.chunk_by(|a, b| a.columns() == b.columns());
        stages
            .map(|terms| Arc::new(self.stage(terms.to_vec())) as Arc<dyn BatchExpression>)
            .collect()
    }

    fn is_observable(&self) -> bool {
        self.is_observable
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef> {
        let values = self.evaluate_all(batch);
        // The error of the first row does not depend on where the batch ends.
        if self.is_observable && values.as_ref().is_err_and(is_caught) {
            for row in 0..batch.num_rows() {
                self.evaluate_all(&batch.slice(row, 1))?;
            }
        }
        values
    }
}

/// Rewrites each column reference in `expr` from a column id to the column's position in the input batch, as evaluation
/// requires. `position` does the mapping. If it returns `None`, the result is an internal error.
pub fn positioned(expr: Expr, position: &mut dyn FnMut(ColumnId) -> Option<usize>) -> Result<Expr> {
    expr.transform(&mut |e| match e {
        Expr::Column { id, data_type, .. } => {
            let position = position(id)
                .ok_or_else(|| Failure::internal(format!("{id:?} is not in the batch")))?;
            Ok(Expr::column(ColumnId(position as u32), data_type))
        }
        other => Ok(other),
    })
}
