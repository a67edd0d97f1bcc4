//! Constant folding. It fills in parameters, `now()` and session values when a plan is instantiated, and
//! evaluates what has become constant.

use std::sync::Arc;

use nodedb_types::datatype::Physical;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::list::ConstantSet;
use super::{Expr, State, eval, simple};
use crate::batch::{rows_only, single};
use crate::catalog::environment::Environment;
use crate::function::{Kernel, cast, introspection};
use crate::size::heap_bytes;
use crate::volatility::Volatility;

/// The values that become known when a statement is executed: its parameters and its environment (time, session).
/// Constant folding substitutes them into expressions.
pub struct Given<'a> {
    pub parameters: &'a [Value],
    pub environment: &'a Environment,
    state: Arc<State>,
}

impl<'a> Given<'a> {
    pub fn new(parameters: &'a [Value], environment: &'a Environment) -> Given<'a> {
        Given {
            parameters,
            environment,
            state: Arc::new(State {
                random: environment.random.clone(),
                sessions: environment.sessions.clone(),
                role: environment.session.role,
                sequences: environment.sequences.clone(),
            }),
        }
    }

    pub fn parameter(&self, index: usize, data_type: &DataType) -> Result<Value> {
        let value = self.parameters.get(index).ok_or_else(|| {
            Failure::new(
                SqlState::UndefinedParameter,
                format!("there is no parameter ${}", index + 1),
            )
        })?;
        budget::reserve(heap_bytes(value));
        value.clone().coerce(data_type)
    }

    /// Simplifies an expression for one execution: fills in parameters and values such as `now()`, then evaluates the
    /// constant parts. A part that fails, such as `1 / 0`, is left as it is, because the query may never reach it.
    pub fn fold(&self, expr: Expr) -> Result<Expr> {
        expr.transform(&mut |e| self.fold_node(e))
    }

    /// Evaluates an expression that reads no columns, and returns its value.
    pub fn value(&self, expr: &Expr) -> Result<Value> {
        budget::tick();
        match expr {
            Expr::Parameter(index, data_type) => return self.parameter(*index, data_type),
            Expr::Constant(value, _) => return Ok(value.clone()),
            // The default of a `bigserial` column, without arrays of one row.
            Expr::Volatile {
                function,
                arguments,
                returns: DataType::Int8,
                ..
            } if let (Kernel::Sequence(kernel), [Expr::Constant(name, _)]) =
                (function.kernel, &arguments[..])
                && let Some(sequences) =
                    self.state.sequences.as_ref().filter(|_| !name.is_null()) =>
            {
                return kernel(std::slice::from_ref(name), &**sequences);
            }
            _ => {}
        }
        let folded = self.fold(expr.clone())?;
        match folded {
            Expr::Constant(value, _) => Ok(value),
            other => {
                let array = eval::evaluate(&other, &rows_only(1)?)?;
                single(&array, &other.data_type())
            }
        }
    }

    /// Does constant folding for the top node of `e` only: replaces it with its value if that is known for this execution.
    /// Its operands must already be folded.
    pub fn fold_node(&self, e: Expr) -> Result<Expr> {
        match e {
            Expr::Parameter(index, data_type) => Ok(Expr::Constant(
                self.parameter(index, &data_type)?,
                data_type,
            )),
            Expr::Volatile {
                function,
                arguments,
                returns,
                ..
            } => Ok(Expr::Volatile {
                function,
                arguments,
                returns,
                state: Some(self.state.clone()),
            }),
            Expr::Call {
                function,
                arguments,
                returns,
            } if function.volatility == Volatility::Stable => {
                let Kernel::Stable(kernel) = function.kernel else {
                    return Err(Failure::internal("a stable function without its kernel"));
                };
                if !arguments.iter().all(Expr::is_constant) {
                    let what = format!("{}() of anything but a constant", function.name);
                    return Err(Failure::unsupported(what));
                }
                let values = arguments.iter().map(|argument| self.value(argument));
                let values = values.collect::<Result<Vec<_>>>()?;
                Ok(Expr::Constant(kernel(&values, self.environment)?, returns))
            }
            Expr::Constant(..) | Expr::Column { .. } => Ok(e),
            Expr::Cast {
                operand,
                to,
                explicit,
            } if operand.constant().is_some() => Ok(cast_constant(operand, to, explicit)),
            Expr::InArray(operand, array) if array.constant().is_some() => {
                self.fold_node(in_elements(operand, &array)?)
            }
            Expr::With(value, body) if value.constant().is_some() => {
                self.fold(with_value(*body, &value))
            }
            e if e.tried().is_some() => Ok(fold_try(e)),
            Expr::And(terms) => Ok(junction(terms, true)),
            Expr::Or(terms) => Ok(junction(terms, false)),
            e if is_null_by_operand(&e) => Ok(Expr::Constant(Value::Null, e.data_type())),
            e if operand_bytes(&e).is_some_and(|bytes| bytes <= FOLDED_BYTES_MAX)
                && e.is_constant() =>
            {
                Ok(constant(e))
            }
            Expr::InList(operand, list) => Ok(match ConstantSet::of(&operand, &list) {
                Some(set) => Expr::InSet(operand, Arc::new(set)),
                None => Expr::InList(operand, list),
            }),
            other => Ok(chosen_branch(&other).cloned().unwrap_or(other)),
        }
    }
}

/// Most bytes of operands that are computed with while a statement is planned. More is left to its execution, which
/// delays no other session.
const FOLDED_BYTES_MAX: usize = 256 << 10;
/// Most bytes of operands that are computed with while a statement is prepared, and most that a
/// value kept for its executions takes.
const PREPARED_BYTES_MAX: usize = 1 << 10;
/// Most bytes that the values kept with one prepared statement take together.
const PREPARED_BYTES_TOTAL: usize = 16 << 10;

/// Folds constants once when a statement is prepared, for all of its executions.
///
/// Only small values are folded, because plans stay cached for a long time and no statement is charged for preparing. Each
/// operand and result is limited to [`PREPARED_BYTES_MAX`] bytes, and all results together to [`PREPARED_BYTES_TOTAL`].
///
/// Calls that return text, documents or bytes are not folded, because their result can be very long, as with `repeat`.
/// Anything that is not folded here, including an expression that fails, is evaluated at each execution.
#[derive(Default)]
pub struct Preparation {
    kept_bytes: usize,
}

impl Preparation {
    /// Does constant folding for the top node of `e` only, while a statement is being prepared. Its operands must already
    /// be folded.
    pub fn fold_node(&mut self, e: Expr) -> Expr {
        let is_left = match &e {
            Expr::Constant(..) | Expr::And(_) | Expr::Or(_) => true,
            Expr::Call { function, .. } if function.volatility == Volatility::Stable => true,
            Expr::Access { function, .. } if introspection::reads_measurement(function.name) => {
                true
            }
            _ => may_be_long(&e.data_type()),
        };
        if is_left {
            return e;
        }
        let is_small = operand_bytes(&e).is_some_and(|bytes| bytes <= PREPARED_BYTES_MAX);
        if !is_small || !e.is_constant() {
            return e;
        }
        let computed = match e.clone() {
            Expr::Cast {
                operand,
                to,
                explicit,
            } => cast_constant(operand, to, explicit),
            other => constant(other),
        };
        let Some(grown) = computed.constant().map(heap_bytes) else {
            return e;
        };
        if grown > PREPARED_BYTES_MAX || self.kept_bytes + grown > PREPARED_BYTES_TOTAL {
            return e;
        }
        self.kept_bytes += grown;
        computed
    }
}

/// Whether a result of this type can be much larger than the arguments that it is computed from.
pub fn may_be_long(data_type: &DataType) -> bool {
    matches!(
        data_type.physical(),
        Physical::Text
            | Physical::Jsonb
            | Physical::Numeric(None)
            | Physical::Bytea
            | Physical::Array(_)
            | Physical::Record(_)
    )
}

/// Whether a constant NULL operand makes the result NULL, and another operand could fail on a row. As in PostgreSQL, that
/// operand is then not evaluated. A plain `column = NULL` keeps its form, from which keys and partitions are derived.
fn is_null_by_operand(e: &Expr) -> bool {
    let is_strict = match e {
        Expr::Call { function, .. } => function.strict,
        _ => matches!(e, Expr::Compare(..)),
    };
    let is_null = |operand: &Expr| operand.constant().is_some_and(Value::is_null);
    let may_fail = |operand: &Expr| !operand.is_constant() && !operand.is_leakproof();
    is_strict && e.children().any(is_null) && e.children().any(may_fail)
}

/// What the operands take, bytes, when all are constants.
fn operand_bytes(e: &Expr) -> Option<usize> {
    e.children().map(|c| c.constant().map(heap_bytes)).sum()
}

/// The body of an [`Expr::With`] with its value filled in.
pub fn with_value(body: Expr, value: &Expr) -> Expr {
    body.replace(&|part| match part {
        Expr::Shared(_) => Some(value.clone()),
        // It has a value of its own.
        Expr::With(..) => Some(part.clone()),
        _ => None,
    })
}

/// `operand = ANY` of an array that is known: a list of its elements.
fn in_elements(operand: Box<Expr>, array: &Expr) -> Result<Expr> {
    let data_type = operand.data_type();
    let Some(Value::Array(array)) = array.constant() else {
        return Ok(Expr::Constant(Value::Null, DataType::Bool));
    };
    let values = array.items()?;
    if values.is_empty() {
        return Ok(Expr::bool(false));
    }
    let constant = |value| Expr::Constant(value, data_type);
    budget::reserve(values.len() * size_of::<Expr>());
    let list = values.into_iter().map(constant).collect();
    Ok(Expr::InList(operand, list))
}

/// Casts the constant `operand` to the type `to`. If that fails, returns an unevaluated cast expression instead. It
/// builds no Arrow array, which speeds up a large `INSERT` with a cast for each value.
pub fn cast_constant(operand: Box<Expr>, to: DataType, explicit: bool) -> Expr {
    let cast = match operand.constant() {
        Some(value) if operand.data_type() == to => Ok(value.clone()),
        Some(value) => cast::cast(value.clone(), &to, explicit),
        None => Err(Failure::internal("a cast of a constant that is none")),
    };
    match cast {
        Ok(value) => Expr::Constant(value, to),
        Err(_) => Expr::Cast {
            operand,
            to,
            explicit,
        },
    }
}

/// The value of a constant expression. One that fails stays as it is. So does one that is slow on a worker, whose other
/// sessions would wait (B2).
fn constant(e: Expr) -> Expr {
    let data_type = e.data_type();
    let value = budget::optional(|| {
        simple::of_row(&e, &|_| None).or_else(|| {
            let array = eval::evaluate(&e, &rows_only(1).ok()?).ok()?;
            single(&array, &data_type).ok()
        })
    });
    match value.flatten() {
        Some(value) => Expr::Constant(value, data_type),
        None => e,
    }
}

/// Simplifies `try(part)`, whose part is folded already. A constant part that fails gives NULL.
pub fn fold_try(e: Expr) -> Expr {
    match e.tried() {
        Some(part) if !part.may_fail() => part.clone(),
        _ if e.is_constant() => constant(e),
        _ => e,
    }
}

/// Returns the branch of a `CASE` or `COALESCE` that constants select, as in the optional filter `a = coalesce($1, a)`.
fn chosen_branch(e: &Expr) -> Option<&Expr> {
    let chosen = match e {
        Expr::Coalesce(all, _) => all
            .first()
            .filter(|first| first.constant().is_some_and(|value| !value.is_null()))?,
        Expr::Case {
            branches,
            otherwise,
            ..
        } => {
            let may_hold =
                |test: &Expr| !matches!(test.constant(), Some(Value::Null | Value::Bool(false)));
            match branches.iter().find(|(test, _)| may_hold(test)) {
                Some((test, result)) => test.constant().map(|_| result)?,
                None => otherwise,
            }
        }
        _ => return None,
    };
    // Subqueries and calls of routines stay below their guards, where they are not evaluated ahead.
    (chosen.data_type() == e.data_type() && !chosen.has_subquery() && !chosen.calls_routine())
        .then_some(chosen)
}

/// Drops what decides nothing and stops at what decides all.
fn junction(terms: Vec<Expr>, and: bool) -> Expr {
    let mut kept = Vec::new();
    for term in terms {
        match term.constant() {
            Some(Value::Bool(value)) if *value == and => {}
            Some(Value::Bool(_)) => return Expr::bool(!and),
            _ => kept.push(term),
        }
    }
    match kept.len() {
        0 => Expr::bool(and),
        1 => kept.remove(0),
        _ if and => Expr::And(kept),
        _ => Expr::Or(kept),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::function::{Argument, Function, Returns};

    /// Makes much of little; preparing must not call it.
    static LONG: Function = Function::new(
        "long",
        &[Argument::Any],
        Returns::Same,
        Kernel::Row(|_| panic!("called while a statement was prepared")),
        "fails the test that calls it",
    );

    fn text(value: String) -> Expr {
        Expr::Constant(Value::Text(value), DataType::Text(None))
    }

    fn cast(operand: Expr, to: DataType) -> Expr {
        Expr::Cast {
            operand: Box::new(operand),
            to,
            explicit: true,
        }
    }

    fn is_kept(preparation: &mut Preparation, e: Expr) -> bool {
        preparation.fold_node(e).constant().is_some()
    }

    #[test]
    fn little_is_computed_while_a_statement_is_prepared() {
        let mut preparation = Preparation::default();
        assert!(is_kept(
            &mut preparation,
            cast(text("12".into()), DataType::Int4)
        ));
        let failing = cast(text("twelve".into()), DataType::Int4);
        assert!(!is_kept(&mut preparation, failing));
        let long = cast(
            text(format!("{:0>width$}", 12, width = PREPARED_BYTES_MAX + 1)),
            DataType::Int4,
        );
        assert!(!is_kept(&mut preparation, long));
        for returns in [DataType::Text(None), DataType::Jsonb, DataType::Bytea] {
            let call = Expr::Call {
                function: &LONG,
                arguments: vec![Expr::Constant(Value::Int4(1), DataType::Int4)],
                returns,
            };
            assert!(!is_kept(&mut preparation, call));
        }
    }

    #[test]
    fn what_a_prepared_statement_keeps_is_bounded() {
        let vector = |elements: usize| {
            let elements = vec!["1"; elements].join(",");
            cast(text(format!("[{elements}]")), DataType::Vector(None))
        };
        let elements = PREPARED_BYTES_MAX / size_of::<f32>();
        let mut preparation = Preparation::default();
        assert!(!is_kept(&mut preparation, vector(elements + 1)));
        let kept = (0..100).filter(|_| is_kept(&mut preparation, vector(elements)));
        assert_eq!(kept.count(), PREPARED_BYTES_TOTAL / PREPARED_BYTES_MAX);
    }
}
