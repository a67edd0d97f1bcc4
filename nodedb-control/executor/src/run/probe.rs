//! Uncorrelated scalar subqueries, which are evaluated before the rest of the plan.
//!
//! As a join, such a subquery could not give an index its argument, as in `ORDER BY v <=> (SELECT …)
//! LIMIT 5` or `WHERE id = (SELECT max(id) …)`. So it is evaluated once at the statement's snapshot and
//! replaced by its value. If it fails because of its data, it is replaced by an expression that raises
//! the same error for the first row that needs it, as in PostgreSQL. Other subqueries are joined. The exception
//! is `IN` below a ranking ([`super::key_subquery`]).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::sync::Arc;

use futures::StreamExt;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::batch::{rows_only, single};
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::call::is_light;
use nodedb_expr::expr::fold::{cast_constant, fold_try};
use nodedb_expr::expr::list::ConstantSet;
use nodedb_expr::expr::{Expr, eval};
use nodedb_expr::function::history::SUBQUERY_BEFORE_ROWS;
use nodedb_expr::function::search::{ERROR_OF, FUSED_KEYS, KEYS};
use nodedb_expr::function::{Argument, Function, Kernel, Returns};
use nodedb_expr::rel::recursion::is_in_recursion;
use nodedb_expr::rel::{Query, Rel, Subquery, SubqueryKind};
use nodedb_expr::size::heap_bytes;
use nodedb_planner::plan::relational::RelationalPlan;
use nodedb_types::arrow_map::value_at;
use nodedb_types::datatype::table::sparsevec::SPARSEVEC;
use nodedb_types::geo::{Geometry, SRID_WGS84};
use nodedb_types::vector::Metric;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget, key};

use super::temporary::TemporaryFiles;
use super::{RunContext, constants, key_subquery, session};

/// Most calls of routines that are evaluated ahead on a worker.
const CALLS_MAX: usize = 16;

/// What the evaluation of a subquery gave.
type Outcome = std::result::Result<Value, Failure>;

/// Fails as a subquery did. SQL cannot call it: it is in no table of functions.
static FAILED: Function = Function::new(
    "failed subquery",
    &[Argument::Any; 4],
    Returns::Same,
    Kernel::Row(fail),
    "fails with a code, a message, a detail and a hint",
)
.sees_null();

/// Stands for the value of a subquery, in a plan that is only shown. SQL cannot call it.
static AHEAD: Function = Function::new(
    "InitPlan",
    &[Argument::Any],
    Returns::Same,
    Kernel::Row(|_| Err(Failure::internal("a subquery was not evaluated"))),
    "the value of a subquery that is evaluated first",
)
.sees_null();

/// Stands for a value of the outer row, in a subplan that is only shown. SQL cannot call it.
pub(super) static OUTER_VALUE: Function = Function::new(
    "outer_value",
    &[],
    Returns::Same,
    Kernel::Row(|_| Err(Failure::internal("a subplan has no outer row"))),
    "a value of the row for which a subplan runs",
);

fn fail(arguments: &[Value]) -> Result<Value> {
    let text = |at: usize| match arguments.get(at) {
        Some(Value::Text(text)) => Some(text.clone()),
        _ => None,
    };
    let code = text(0).and_then(|code| SqlState::from_code(&code));
    let code = code.unwrap_or(SqlState::DataException);
    let mut failure = Failure::new(code, text(1).unwrap_or_default());
    if let Some(detail) = text(2) {
        failure = failure.with_detail(detail);
    }
    if let Some(hint) = text(3) {
        failure = failure.with_hint(hint);
    }
    Err(failure)
}

/// Returns the expression that replaces an evaluated subquery: its value as a constant, or an expression that raises its
/// error.
pub(super) fn known(outcome: Outcome, returns: DataType) -> Expr {
    let failure = match outcome {
        Ok(value) => return Expr::Constant(value, returns),
        Err(failure) => failure,
    };
    let text = |text: Option<&str>| {
        let value = text.map_or(Value::Null, |text| Value::Text(text.to_owned()));
        Expr::Constant(value, DataType::Text(None))
    };
    let (code, message) = (failure.code().code(), failure.message());
    let parts = [Some(code), Some(message), failure.detail(), failure.hint()];
    Expr::Call {
        function: &FAILED,
        arguments: parts.map(text).into(),
        returns,
    }
}

/// The subquery that an expression is, when its value can be had first.
fn subquery_of(e: &Expr) -> Option<&Subquery> {
    let Expr::Subquery(subquery) = e else {
        return None;
    };
    let apart = subquery.kind == SubqueryKind::Scalar
        && subquery.rel.outer_columns().is_empty()
        && !is_in_recursion(&mut subquery.rel.clone(), &mut Vec::new());
    apart.then_some(subquery)
}

/// Dimensions of a column, casts aside.
pub(super) fn dimensions_of(e: &Expr) -> Option<usize> {
    match e {
        Expr::Cast { operand, .. } => dimensions_of(operand),
        Expr::Column { data_type, .. }
            if data_type.is_dense_vector() || data_type.without_length() == SPARSEVEC =>
        {
            data_type.length().map(|n| n as usize)
        }
        _ => None,
    }
}

/// Folds a cast of a constant into a constant, because an index can rank only by a known value. A cast that fails is left
/// in place, since it may never be evaluated.
pub(super) fn folded(e: Expr) -> Expr {
    let Expr::Cast {
        operand,
        to,
        explicit,
    } = e
    else {
        return e;
    };
    let operand = Box::new(folded(*operand));
    if operand.constant().is_some() {
        return cast_constant(operand, to, explicit);
    }
    Expr::Cast {
        operand,
        to,
        explicit,
    }
}

/// Replaces each such subquery by what `value` gives for it, told the dimensions of the column beside
/// it where it is an operand of a distance. One for which it gives nothing stays. Inner subqueries
/// come before those around them.
fn replace(
    rel: &mut Rel,
    value: &mut dyn FnMut(&Subquery, Option<usize>) -> Option<Expr>,
) -> Result<()> {
    for input in rel.inputs_mut() {
        replace(input, value)?;
    }
    for slot in rel.expressions_mut() {
        if slot.has_subquery() {
            let taken = std::mem::replace(slot, Expr::bool(true));
            *slot = replaced(taken, None, value)?;
        }
    }
    Ok(())
}

/// As [`replace`], within an expression; `beside`: the dimensions of the column whose distance from
/// it is asked for.
fn replaced(
    e: Expr,
    beside: Option<usize>,
    value: &mut dyn FnMut(&Subquery, Option<usize>) -> Option<Expr>,
) -> Result<Expr> {
    match e {
        Expr::Subquery(mut subquery) => {
            replace(&mut subquery.rel, value)?;
            if let Some(operand) = subquery.operand.take() {
                subquery.operand = Some(replaced(operand, None, value)?);
            }
            let whole = Expr::Subquery(subquery);
            let found = subquery_of(&whole).and_then(|subquery| value(subquery, beside));
            Ok(found.unwrap_or(whole))
        }
        Expr::Call {
            function,
            arguments,
            returns,
        } if Metric::from_operator(function.name).is_some() => {
            let dimensions = arguments.iter().find_map(dimensions_of);
            let arguments = arguments.into_iter().map(|argument| {
                let is_probe = argument.has_subquery();
                let argument = replaced(argument, dimensions, value)?;
                Ok(if is_probe { folded(argument) } else { argument })
            });
            Ok(Expr::Call {
                function,
                arguments: arguments.collect::<Result<_>>()?,
                returns,
            })
        }
        cast @ Expr::Cast { .. } => cast.map_children(&mut |child| replaced(child, beside, value)),
        other => {
            let e = other.map_children(&mut |child| replaced(child, None, value))?;
            if let Some([known]) = arguments_of(&e, &SUBQUERY_BEFORE_ROWS) {
                if let Some(parts) = arguments_of(known, &FAILED) {
                    fail(&Vec::from_iter(
                        parts.iter().filter_map(Expr::constant).cloned(),
                    ))?;
                }
                if known.constant().is_some() {
                    return Ok(known.clone());
                }
            }
            Ok(settled(&e).unwrap_or(e))
        }
    }
}

/// The arguments of a call of one function.
fn arguments_of<'e>(e: &'e Expr, called: &Function) -> Option<&'e [Expr]> {
    match e {
        Expr::Call {
            function,
            arguments,
            ..
        } if std::ptr::eq(*function, called) => Some(arguments),
        _ => None,
    }
}

/// What the binder's own functions become once their subqueries are known. The best keys of a fusion become a set that
/// the cores can look up. If they cannot be computed, the first row that is tested reports why. The elements
/// of `= ANY (ARRAY(SELECT …))` become a set, too.
fn settled(e: &Expr) -> Option<Expr> {
    if let Some([subquery]) = arguments_of(e, &ERROR_OF) {
        return arguments_of(subquery, &FAILED)?.get(1).cloned();
    }
    if e.tried().is_some() {
        return Some(fold_try(e.clone()));
    }
    let Expr::InArray(operand, array) = e else {
        return None;
    };
    let data_type = operand.data_type();
    if !array.is_constant() || !key::is_key_type(&data_type) {
        return None;
    }
    let elements = eval::evaluate(array, &rows_only(1).ok()?).ok()?;
    let is_fused = arguments_of(array, &FUSED_KEYS).is_some();
    let of = if is_fused { KEYS } else { array.data_type() };
    let Ok(Value::Array(elements)) = single(&elements, &of) else {
        return None;
    };
    let elements = elements.items().ok()?;
    let set = if is_fused {
        ConstantSet::new(elements, DataType::Bytea)
    } else if elements.is_empty() {
        // Also NULL is in no empty array.
        return Some(Expr::bool(false));
    } else {
        ConstantSet::computed(elements, data_type)
    };
    Some(Expr::InSet(operand.clone(), Arc::new(set.ok()?)))
}

/// Returns a text that is the same for equal parts of a plan. It repeats their constants, so it can be very long. Inside a
/// [`budget::scope`] it stays within the statement's memory.
pub(super) fn identity(part: &impl fmt::Debug) -> String {
    struct Text(String);
    impl Write for Text {
        fn write_str(&mut self, more: &str) -> fmt::Result {
            budget::reserve(more.len());
            self.0.write_str(more)
        }
    }
    let mut text = Text(String::new());
    // Writing to a string cannot fail.
    let _ = write!(text, "{part:?}");
    text.0
}

/// Evaluates the uncorrelated scalar subqueries of a query, innermost first, and replaces them with their values.
/// Returns the charge for their memory.
pub(super) async fn evaluate_subqueries(
    query: &mut Query,
    environment: &Environment,
    context: &RunContext,
    files: Option<&TemporaryFiles>,
) -> Result<Charge> {
    let (mut has_json, mut charge) = (false, Charge::new(context.account.clone()));
    loop {
        // By what they are: one that stands in several places has one value.
        let mut seen = BTreeSet::new();
        // In the order of the statement, which matters to calls with effects.
        let mut innermost: Vec<(String, Subquery)> = Vec::new();
        budget::scope(|| {
            replace(&mut query.rel, &mut |subquery, _| {
                if !has_inner(subquery) {
                    let shown = identity(subquery);
                    if seen.insert(shown.clone()) {
                        innermost.push((shown, subquery.clone()));
                    }
                }
                None
            })
        })?;
        if innermost.is_empty() {
            if has_json {
                constants::lift(&mut query.rel);
            }
            return Ok(charge);
        }
        let mut outcomes: BTreeMap<String, Outcome> = BTreeMap::new();
        let mut originals = Charge::new(context.account.clone());
        for (shown, mut subquery) in innermost {
            if has_json {
                constants::lift(&mut subquery.rel);
            }
            let outcome = match evaluate(subquery, environment, context, files).await {
                Err(failure) if !failure.is_of_values() => return Err(failure),
                outcome => outcome,
            };
            has_json |= matches!(outcome, Ok(Value::Jsonb(_)));
            originals.add(outcome.as_ref().map_or(0, heap_bytes))?;
            outcomes.insert(shown, outcome);
        }
        let mut has_room = Ok(());
        replace(&mut query.rel, &mut |subquery, _| {
            let outcome = outcomes
                .get(&identity(subquery))
                .filter(|_| has_room.is_ok())?;
            has_room = charge.add(outcome.as_ref().map_or(0, heap_bytes));
            Some(known(outcome.clone(), subquery.data_type()))
        })?;
        has_room?;
    }
}

/// Evaluates the subqueries that only call stable routines, such as `(SELECT current_tenant())`, and replaces them with
/// their values. This is cheap enough for a worker. Returns whether there were any.
pub(super) async fn evaluate_calls(
    plan: &mut RelationalPlan,
    context: &RunContext,
) -> Result<bool> {
    let mut calls: Vec<(Expr, Subquery)> = Vec::new();
    // A volatile call may have to run first.
    if plan.query.rel.is_volatile() {
        return Ok(false);
    }
    budget::scope(|| {
        replace(&mut plan.query.rel, &mut |subquery, _| {
            let is_new =
                |e: &&Expr| calls.len() < CALLS_MAX && calls.iter().all(|(known, _)| known != *e);
            let call = only_call(subquery).filter(is_new)?;
            calls.push((call.clone(), subquery.clone()));
            None
        })
    })?;
    let mut values = Vec::new();
    for (call, subquery) in calls {
        let data_type = subquery.data_type();
        match evaluate(subquery, &plan.environment, context, None).await {
            Err(failure) if !failure.is_of_values() => return Err(failure),
            outcome => values.push((call, known(outcome, data_type))),
        }
    }
    budget::scope(|| {
        replace(&mut plan.query.rel, &mut |subquery, _| {
            let call = only_call(subquery)?;
            Some(values.iter().find(|(known, _)| known == call)?.1.clone())
        })
    })?;
    Ok(!values.is_empty())
}

/// Returns the value of a subquery without `FROM`, if it is a call of a routine whose result an index can look up.
fn only_call(subquery: &Subquery) -> Option<&Expr> {
    let Rel::Project { input, expressions } = &subquery.rel else {
        return None;
    };
    let (Rel::Values { columns, rows }, [(_, e)]) = (&**input, &expressions[..]) else {
        return None;
    };
    let is_key = key::is_key_type(&e.data_type()) && e.data_type() != DataType::Jsonb;
    let is_call = e.calls_routine() && !e.has_subquery() && is_light(e);
    (columns.is_empty() && rows.len() == 1 && is_key && is_call).then_some(e)
}

/// Whether a subquery has another inside whose value is to be had before.
fn has_inner(subquery: &Subquery) -> bool {
    let mut found = false;
    let looked = replace(&mut subquery.rel.clone(), &mut |_, _| {
        found = true;
        None
    });
    // Nothing is replaced, so nothing can fail.
    looked.is_ok() && found
}

/// Runs an uncorrelated scalar subquery and returns its value.
pub(super) async fn evaluate(
    subquery: Subquery,
    environment: &Environment,
    context: &RunContext,
    files: Option<&TemporaryFiles>,
) -> Result<Value> {
    let [(id, data_type)] = subquery.columns[..] else {
        return Err(Failure::internal("a scalar subquery of several columns"));
    };
    let column = ResultColumn::plain("probe".to_owned(), data_type);
    let query = Query {
        rel: subquery.rel,
        columns: vec![(id, column)],
    };
    let plan = RelationalPlan::new(query, environment.clone());
    let mut rows = session::run(plan, context.clone(), files.cloned());
    let mut found = None;
    while let Some(batch) = rows.next().await {
        let batch = batch?;
        for row in 0..batch.num_rows() {
            let value = value_at(batch.column(0), row, &data_type)?;
            if found.replace(value).is_some() {
                return Err(Failure::new(
                    SqlState::CardinalityViolation,
                    "more than one row returned by a subquery used as an expression",
                ));
            }
        }
    }
    Ok(found.unwrap_or(Value::Null))
}

/// Extracts the subqueries that would be evaluated before the main query, for `EXPLAIN` without `ANALYZE`. Each is replaced
/// with the placeholder call [`AHEAD`], which carries the subquery's number, counted from 1.
///
/// Equal subqueries share a number. A subquery may refer to earlier ones. `found` has those that are known already.
pub(super) fn set_apart(rel: &mut Rel, mut found: Vec<(String, Apart)>) -> Result<Vec<Apart>> {
    replace(rel, &mut |subquery, dimensions| {
        let like = like(subquery.data_type(), dimensions);
        Some(stand_in(&mut found, subquery, like, subquery.data_type()))
    })?;
    let keys_apart = |rel: &mut Rel, found: &mut Vec<(String, Apart)>| {
        key_subquery::replace(rel, &mut |operand, keys| {
            let keys = stand_in(found, keys, None, operand.data_type());
            key_subquery::explained(operand.clone(), keys).ok()
        });
    };
    for at in 0..found.len() {
        let mut inner = found[at].1.subquery.rel.clone();
        keys_apart(&mut inner, &mut found);
        found[at].1.subquery.rel = inner;
    }
    keys_apart(rel, &mut found);
    Ok(found.into_iter().map(|(_, apart)| apart).collect())
}

/// The call of [`AHEAD`] for a subquery, which is added to `found` if it is not there.
pub(super) fn stand_in(
    found: &mut Vec<(String, Apart)>,
    subquery: &Subquery,
    like: Option<Value>,
    returns: DataType,
) -> Expr {
    let shown = format!("{subquery:?}");
    let at = found.iter().position(|(known, _)| *known == shown);
    let at = at.unwrap_or_else(|| {
        let subquery = subquery.clone();
        found.push((shown, Apart { subquery, like }));
        found.len() - 1
    });
    Expr::Call {
        function: &AHEAD,
        arguments: vec![Expr::Constant(Value::Int4(at as i32 + 1), DataType::Int4)],
        returns,
    }
}

/// A subquery that is evaluated before the query around it.
pub(super) struct Apart {
    pub subquery: Subquery,
    /// A dummy value with the type and vector dimensions of the subquery's result. `EXPLAIN` does not run the subquery, so
    /// it plans with this value to pick the same index as a real run. `None` if no index can rank rows by this type.
    pub like: Option<Value>,
}

/// Returns a dummy value by which an index can rank, if `data_type` is that of a vector or a place.
pub(super) fn like(data_type: DataType, dimensions: Option<usize>) -> Option<Value> {
    let place = |srid| Geometry::point(0.0, 0.0, srid).map(|place| place.to_ewkb());
    match data_type {
        _ if data_type.is_dense_vector() => {
            let ones = Value::Vector(vec![1.0; dimensions?]);
            ones.coerce(&data_type.without_length()).ok()
        }
        _ if data_type.without_length() == SPARSEVEC => {
            nodedb_types::text::parse(&format!("{{}}/{}", dimensions?), &SPARSEVEC).ok()
        }
        DataType::Geography(_) => place(SRID_WGS84).map(Value::Geography).ok(),
        DataType::Geometry(_) => place(0).map(Value::Geometry).ok(),
        _ => None,
    }
}

/// If `e` is the placeholder call [`AHEAD`] for a subquery that is evaluated in advance, returns that subquery's number.
/// Otherwise returns `None`.
pub(crate) fn ahead(e: &Expr) -> Option<usize> {
    match arguments_of(e, &AHEAD)? {
        [Expr::Constant(Value::Int4(number), _)] => usize::try_from(*number).ok(),
        _ => None,
    }
}
