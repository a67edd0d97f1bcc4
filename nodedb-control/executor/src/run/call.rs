//! Operators that call routines. They await the session, which runs each call ([`nodedb_expr::expr::call`]).

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion_common::Result;
use datafusion_execution::TaskContext;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt, StreamExt, TryStreamExt};
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_expr::batch::batch_of;
use nodedb_expr::expr::call::Routines;
use nodedb_expr::expr::{Expr, call};
use nodedb_expr::routine::{Callee, Pieces};
use nodedb_types::{Failure, Value};

use super::cell::Computed;
use super::error::wrap;
use super::operator::{Input, operator};
use super::{heap, threads};

/// The interface through which operators ask the session to run routines. It is stored as an extension of the query's task
/// context.
pub(super) struct Port(pub Arc<dyn Routines>);

impl Port {
    /// Returns the port for routine calls from a task context. Fails with 0A000 if the statement's session does not serve
    /// such calls.
    pub(super) fn of(context: &TaskContext) -> Result<Arc<Port>> {
        let port = context.session_config().get_extension();
        port.ok_or_else(|| wrap(Failure::unsupported("calling a routine in this statement")))
    }
}

impl Routines for Port {
    fn account(&self) -> Option<Arc<MemoryAccount>> {
        heap::account()
    }

    fn call(
        &self,
        callee: &Arc<Callee>,
        arguments: Vec<Vec<Value>>,
    ) -> BoxFuture<'static, nodedb_types::Result<Vec<Value>>> {
        let results = self.0.call(callee, arguments);
        async move {
            let _calling = threads::calling()?;
            results.await
        }
        .boxed()
    }

    fn open(
        &self,
        callee: &Arc<Callee>,
        arguments: Vec<Value>,
    ) -> BoxFuture<'static, nodedb_types::Result<Pieces>> {
        let pieces = self.0.open(callee, arguments);
        async move {
            let _calling = threads::calling()?;
            pieces.await
        }
        .boxed()
    }
}

/// Creates an operator that filters rows and computes columns, using expressions that call routines. Unlike
/// [`super::cell::compute`], it supports only columns with `Form::Plain`.
pub(super) fn compute(input: Input, computed: Computed, schema: SchemaRef) -> Input {
    let cells = computed
        .cells
        .map(|cells| cells.into_iter().map(|cell| cell.expr));
    let step = Arc::new(Step {
        condition: computed.condition,
        cells: cells.map(Iterator::collect),
        schema: schema.clone(),
    });
    operator("Call", vec![input], schema, move |inputs, context| {
        let (step, port) = (step.clone(), Port::of(&context)?);
        let rows = inputs[0].execute(0, context)?.and_then(move |batch| {
            let (step, port) = (step.clone(), port.clone());
            async move { step.apply(batch, &port).await.map_err(wrap) }
        });
        Ok(rows.try_filter(|rows| ready(rows.num_rows() > 0)).boxed())
    })
}

struct Step {
    condition: Option<Expr>,
    cells: Option<Vec<Expr>>,
    schema: SchemaRef,
}

impl Step {
    async fn apply(
        &self,
        mut batch: RecordBatch,
        port: &Port,
    ) -> nodedb_types::Result<RecordBatch> {
        if let Some(condition) = &self.condition {
            batch = call::filter(condition, batch, port).await?;
        }
        let Some(cells) = &self.cells else {
            return Ok(batch);
        };
        let columns = call::evaluate_all(cells, &batch, port).await?;
        batch_of(self.schema.clone(), columns, batch.num_rows())
    }
}
