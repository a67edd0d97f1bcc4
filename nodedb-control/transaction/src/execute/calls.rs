//! Evaluates the rules of a table that call routines: constraints, generated columns, partition keys and the conditions of
//! triggers.
//!
//! They are evaluated in control, a batch of rows at a time, while the session runs the calls. The results are stored with
//! the rows. So neither a core nor recovery ever needs a routine, and an index always agrees with its rows, even if a
//! function is not as immutable as it claims (N1).

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::offload::Offload;
use nodedb_expr::expr::call::Routines;
use nodedb_expr::expr::{Expr, eval};
use nodedb_expr::routine::Callee;
use nodedb_planner::plan::trigger::PlannedTrigger;
use nodedb_planner::plan::{Folded, Sink};
use nodedb_types::{Collection, Failure, Result, RoleId, SqlState, Value, budget};

use super::compute::{cost_if, is_large};
use crate::transaction::StatementContext;
use crate::transaction::routine_calls::RoutineCalls;

/// Sends calls to the session, and keeps the rest of an expression from stalling the worker (P5).
pub struct Evaluator {
    /// `None` if the statement has no channel.
    port: Option<Arc<dyn Routines>>,
    offload: Option<Arc<Offload>>,
    account: Arc<MemoryAccount>,
}

impl Routines for Evaluator {
    fn call(
        &self,
        callee: &Arc<Callee>,
        arguments: Vec<Vec<Value>>,
    ) -> BoxFuture<'static, Result<Vec<Value>>> {
        let Some(port) = &self.port else {
            // The outer statement was planned before a referencing table got the rule.
            let message = "could not serialize access due to a concurrent change of a table";
            let failure = Failure::new(SqlState::SerializationFailure, message);
            return ready(Err(failure.without_retry())).boxed();
        };
        port.call(callee, arguments)
    }

    fn account(&self) -> Option<Arc<MemoryAccount>> {
        Some(self.account.clone())
    }

    fn compute(&self, e: &Expr, batch: &RecordBatch) -> BoxFuture<'static, Result<ArrayRef>> {
        let evaluate = || eval::evaluate(e, batch);
        let Some(offload) = &self.offload else {
            return ready(budget::scope(evaluate)).boxed();
        };
        // An attempt may be repeated.
        if !e.has_effects()
            && let Some(done) = budget::attempt(evaluate)
        {
            return ready(done).boxed();
        }
        let (e, batch) = (e.clone(), batch.clone());
        let job = offload.start(self.account.clone(), move || eval::evaluate(&e, &batch));
        async move { job?.await }.boxed()
    }
}

impl StatementContext {
    /// Returns the evaluator for the constraints, generated columns and partition keys of `table`.
    pub fn rules_of(&self, table: &Collection) -> Evaluator {
        let calls = self.calls_of(table);
        self.evaluator(calls.map(|calls| calls.port(self.nested_role())))
    }

    /// Returns a copy of this context in which every call belongs to a rule of `table`.
    pub fn testing(&self, table: &Collection) -> StatementContext {
        StatementContext {
            routines: self.calls_of(table),
            ..self.clone()
        }
    }

    fn calls_of(&self, table: &Collection) -> Option<RoutineCalls> {
        let owner = || match &self.command {
            Some(command) => command
                .transaction
                .catalog()
                .role_of_rules(self.info.role, table),
            None => table.access.owner,
        };
        self.routines.as_ref().map(|calls| calls.of_table(owner))
    }

    pub(crate) fn evaluator(&self, port: Option<Arc<dyn Routines>>) -> Evaluator {
        Evaluator {
            port,
            offload: self.worker.node.offload.get().cloned(),
            account: self.account(),
        }
    }

    /// Turns a batch of input rows into row writes, like [`Sink::fold`]. The table's rules may call routines.
    pub async fn fold(&self, sink: &Arc<Sink>, batch: RecordBatch) -> Result<Folded> {
        if sink.checks.calls_routines() {
            return self
                .deadline
                .guard(Box::pin(self.fold_calling(sink, batch)))
                .await?;
        }
        let (cost, sink) = (cost_if(is_large(&batch), sink.cost()), sink.clone());
        self.computer().run(cost, move || sink.fold(&batch)).await
    }

    async fn fold_calling(&self, sink: &Sink, batch: RecordBatch) -> Result<Folded> {
        let routines = self.rules_of(&sink.collection);
        let batch = sink.generate_calling(&batch, &routines).await?;
        let (rest, rows) = (sink.without_expressions(), batch.clone());
        let cost = cost_if(is_large(&batch), sink.cost());
        let folded = self.computer().run(cost, move || rest.fold(&rows)).await?;
        sink.check_calling(&batch, &routines).await?;
        Ok(folded)
    }

    /// Whether a trigger has no `WHEN` condition, or one that is true for the rows `old` and `new`. Its calls run as `role`,
    /// like the trigger's function.
    pub async fn fires(
        &self,
        trigger: &PlannedTrigger,
        (old, new): (Option<&[Value]>, Option<&[Value]>),
        role: Option<RoleId>,
    ) -> Result<bool> {
        let Some(condition) = trigger.calling_condition() else {
            return self.computer().fires(trigger, old, new).await;
        };
        let routines = self.evaluator(self.routines.as_ref().map(|calls| calls.port(role)));
        self.deadline
            .guard(Box::pin(condition.holds(old, new, &routines)))
            .await?
    }
}
