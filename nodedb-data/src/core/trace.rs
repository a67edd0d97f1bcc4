//! The span of a request whose statement is traced.

use std::future::poll_fn;
use std::rc::Rc;

use nodedb_bridge::request::Op;
use nodedb_bridge::trace::{Parent, Span, SpanKind};

use super::state::State;
use crate::executor::LocalFuture;
use crate::offload::Host;

impl State {
    /// Begins the tracing span of a request. Called when the core takes the request from its ring.
    pub(super) fn span_of(&self, op: &Op, parent: &Parent) -> Span {
        let mut span = parent.child(format!("core {}", op.name()), SpanKind::Internal);
        span.text("nodedb.plane", "data");
        span.integer("nodedb.core", self.core().0.into());
        let catalog = self.catalog.borrow();
        if let Some(table) = op.collection().and_then(|id| catalog.get(&id)) {
            span.text("db.collection.name", &*table.name);
        }
        span
    }
}

/// Wraps a task so that it ends `span` when it completes, and records its CPU time in the span.
pub(super) fn traced(state: Rc<State>, mut span: Span, mut task: LocalFuture) -> LocalFuture {
    Box::pin(async move {
        let mut cpu_ns = 0;
        poll_fn(|cx| {
            let from_ns = state.cpu_ns();
            let polled = task.as_mut().poll(cx);
            cpu_ns += state.cpu_ns().saturating_sub(from_ns);
            polled
        })
        .await;
        span.integer("nodedb.cpu_ns", cpu_ns);
    })
}
