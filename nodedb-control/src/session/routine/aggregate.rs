//! Computes a user-defined aggregate from the array of its arguments. See [`nodedb_expr::expr::folding`].

use nodedb_bridge::account::Charge;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::folding::{Code, Folding, Step};
use nodedb_expr::expr::simple::Inputs;
use nodedb_planner::plan::Cost;
use nodedb_types::{Failure, Result, Value};

use crate::execute::compute::Computer;
use crate::node::cancel::Deadline;
use crate::session::Session;
use crate::transaction::Command;
use crate::transaction::routine_calls::{Invocation, Returned};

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
    };
    let mut state = folding.initial.clone();
    match (call.arguments.first(), &folding.transition) {
        (Some(all @ Value::Array(_)), None) => state = all.clone().coerce(&folding.state)?,
        (Some(Value::Array(all)), Some(transition)) => {
            memory.add(2 * all.bytes().len() + all.len() * size_of::<Value>())?;
            // A strict function without a first state begins with the first value that is not NULL.
            let mut is_waiting = transition.is_strict && state.is_null();
            for item in all.items()? {
                aggregation.session.pace(deadline).await?;
                let mut values = match item {
                    Value::Record(row) if folding.has_rows => row.values()?,
                    only => vec![only],
                };
                values.truncate(call.callee.parameters.len());
                if transition.is_strict && values.iter().any(Value::is_null) {
                    continue;
                }
                if std::mem::take(&mut is_waiting) && !values.is_empty() {
                    state = values.swap_remove(0);
                    continue;
                }
                values.insert(0, state);
                state = aggregation.run(transition, values).await?;
            }
        }
        _ => {}
    }
    let Some(finish) = &folding.finish else {
        return Ok(state);
    };
    let mut values = vec![state];
    values.resize(1 + folding.extra, Value::Null);
    aggregation.run(finish, values).await
}

impl Aggregation<'_> {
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
