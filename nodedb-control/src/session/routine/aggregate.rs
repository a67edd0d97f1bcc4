//! Computes a user-defined aggregate from the array of its arguments. See [`nodedb_expr::expr::folding`].

use nodedb_bridge::budget::account::Charge;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::folding::{Code, Folding, Step};
use nodedb_expr::expr::simple::{Inputs, value_bytes};
use nodedb_planner::plan::Cost;
use nodedb_transaction::execute::compute::Computer;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::transaction::Command;
use nodedb_transaction::transaction::routine_calls::{Invocation, Returned};
use nodedb_types::value::Array;
use nodedb_types::{DataType, Failure, Result, Value};

use crate::session::Session;

struct Arguments {
    values: Vec<Value>,
    environment: Environment,
}

impl Inputs for Arguments {
    fn parameter(&self, index: usize) -> Result<Value> {
        let value = self.values.get(index).cloned();
        value.ok_or_else(|| Failure::internal("a function of an aggregate lacks an argument"))
    }

    fn environment(&self) -> Environment {
        self.environment.clone()
    }
}

/// What the calls of one aggregation share.
struct Aggregation<'a> {
    session: &'a mut Session,
    deadline: &'a Deadline,
    command: Option<Command>,
    environment: Environment,
    folding: &'a Folding,
    /// The number of the aggregate's parameters.
    width: usize,
    state: Value,
    /// A strict function without a first state begins with the first value that is not NULL.
    is_waiting: bool,
}

pub(super) async fn fold(
    session: &mut Session,
    call: &Invocation,
    deadline: &Deadline,
    command: Option<Command>,
) -> Result<Value> {
    let unbound = || Err(Failure::internal("an aggregate was called as a function"));
    let folding = call.callee.compiled.get_or_try::<Folding>(unbound)?;
    let mut memory = Charge::new(session.inner.account()?);
    let environment = session.environment();
    let mut aggregation = Aggregation {
        session,
        deadline,
        command,
        environment,
        folding: &folding,
        width: call.callee.parameters.len(),
        state: folding.initial.clone(),
        is_waiting: folding.initial.is_null()
            && folding.transition.as_ref().is_some_and(|own| own.is_strict),
    };
    if let ([all @ Value::Array(_)], None) = (&call.arguments[..], &folding.transition) {
        aggregation.state = all.clone().coerce(&folding.state)?;
        return aggregation.result().await;
    }
    let mut arrays = [Vec::new(), Vec::new()];
    for (items, argument) in arrays.iter_mut().zip(&call.arguments) {
        if let Value::Array(all) = argument {
            memory.add(2 * all.bytes().len() + all.len() * size_of::<Value>())?;
            *items = all.items()?;
        }
    }
    let [items, mut lengths] = arrays;
    let (DataType::Array(element), false) = (call.callee.returns, lengths.is_empty()) else {
        aggregation.add(items.into_iter()).await?;
        return aggregation.result().await;
    };
    lengths.dedup();
    let (mut items, mut added, mut results) = (items.into_iter(), 0, Vec::new());
    for length in lengths {
        let Value::Int8(length) = length else {
            return Err(Failure::internal("a frame without a length"));
        };
        let count = length - std::mem::replace(&mut added, length);
        aggregation.add(items.by_ref().take(count as usize)).await?;
        let result = aggregation.result().await?;
        memory.add(2 * value_bytes(&result))?;
        results.push(result.coerce(&call.callee.returns.element_or_self())?);
    }
    Array::new(element, &results).map(Value::Array)
}

impl Aggregation<'_> {
    /// Passes the arguments of further rows to the transition function.
    async fn add(&mut self, items: impl Iterator<Item = Value>) -> Result<()> {
        let folding = self.folding;
        let Some(transition) = &folding.transition else {
            self.session.pace(self.deadline).await?;
            return self.append(items.collect());
        };
        for item in items {
            self.session.pace(self.deadline).await?;
            let mut values = match item {
                Value::Record(row) if folding.has_rows => row.values()?,
                only => vec![only],
            };
            values.truncate(self.width);
            if transition.is_strict && values.iter().any(Value::is_null) {
                continue;
            }
            if std::mem::take(&mut self.is_waiting) && !values.is_empty() {
                self.state = values.swap_remove(0);
                continue;
            }
            values.insert(0, std::mem::replace(&mut self.state, Value::Null));
            self.state = self.run(transition, values).await?;
        }
        Ok(())
    }

    /// Does the work of `array_append` for several elements at once.
    fn append(&mut self, items: Vec<Value>) -> Result<()> {
        if let (DataType::Array(element), false) = (self.folding.state, items.is_empty()) {
            let mut all = match &self.state {
                Value::Array(earlier) => earlier.items()?,
                _ => Vec::new(),
            };
            for item in items {
                all.push(item.coerce(&self.folding.state.element_or_self())?);
            }
            self.state = Value::Array(Array::new(element, &all)?);
        }
        Ok(())
    }

    /// Computes the aggregate's result for the rows so far.
    async fn result(&mut self) -> Result<Value> {
        let (folding, state) = (self.folding, self.state.clone());
        let Some(finish) = &folding.finish else {
            return Ok(state);
        };
        let mut values = vec![state];
        values.resize(1 + folding.extra, Value::Null);
        self.run(finish, values).await
    }

    async fn run(&mut self, step: &Step, values: Vec<Value>) -> Result<Value> {
        if step.is_strict && values.iter().any(Value::is_null) {
            return Ok(Value::Null);
        }
        match &step.code {
            Code::Expression(expression) => {
                let arguments = Arguments {
                    values,
                    environment: self.environment.clone(),
                };
                if expression.is_light() {
                    return expression.evaluate(&arguments);
                }
                let expression = expression.clone();
                let computer = Computer::new(self.session.worker.clone(), self.deadline.clone());
                computer
                    .run(Cost::Unknown, move || expression.evaluate(&arguments))
                    .await
            }
            Code::Routine(callee) => {
                let call = Invocation {
                    callee: callee.clone(),
                    arguments: values,
                    trigger: None,
                    role: None,
                };
                let called = self
                    .session
                    .invoke(call, self.deadline, self.command.clone(), false);
                match Box::pin(called).await? {
                    Returned::Value(value) => Ok(value),
                    _ => Err(Failure::internal(
                        "a function of an aggregate has returned a set",
                    )),
                }
            }
        }
    }
}
