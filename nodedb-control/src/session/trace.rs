//! The spans of a session's statements.
//!
//! A statement's parent is the first of these: the `traceparent` in a comment at its end, as sqlcommenter writes it; that of
//! the listener's request; that of the statement before it in its transaction. Otherwise a client's statement begins a trace.
//! Spans have no constants, parameters or messages, which could quote rows or passwords.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use nodedb_bridge::trace::{Parent, Span, SpanContext, SpanKind, Tracer};
use nodedb_sql::normalize::without_constants_or_comments;
use nodedb_sql::parse::{Parsed, Statement};

use super::Session;

#[derive(Default)]
pub(super) struct Tracing {
    /// Of the request that the listener serves.
    request: Cell<Option<SpanContext>>,
    /// For the other statements of the open transaction.
    of_transaction: Cell<Option<SpanContext>>,
    /// The span that the requests to the cores belong to.
    current: RefCell<Option<Arc<Parent>>>,
}

impl Tracing {
    pub fn current(&self) -> Option<Arc<Parent>> {
        self.current.borrow().clone()
    }

    pub fn set_current(&self, span: Option<&Span>) {
        *self.current.borrow_mut() = span.map(Span::as_parent);
    }
}

/// `SELECT`, `INSERT`, `CREATE TABLE` and the like.
fn operation(parsed: &Parsed) -> String {
    match &parsed.statement {
        Statement::Sql(_) => {
            let word = parsed.text.split(|c: char| !c.is_ascii_alphabetic()).next();
            let word = word.filter(|word| (1..=16).contains(&word.len()));
            word.unwrap_or("SELECT").to_ascii_uppercase()
        }
        _ => parsed.syntax.tag.to_owned(),
    }
}

impl Session {
    /// Sets the parent span for the traces of the following statements.
    pub fn trace_under(&self, request: Option<SpanContext>) {
        self.inner.tracing.request.set(request);
    }

    /// Begins the span of a statement, if it is sampled.
    #[inline]
    pub(super) fn trace_statement(&self, parsed: &Parsed) -> Option<Span> {
        let tracer = self.worker.node.tracer.get()?;
        let mut span = self.begin_span(tracer, SpanContext::in_comment(&parsed.text), || {
            operation(parsed)
        })?;
        // Other statements can hold secrets.
        if matches!(
            parsed.statement,
            Statement::Sql(_) | Statement::Explain { .. }
        ) {
            span.text("db.query.text", without_constants_or_comments(&parsed.text));
        }
        Some(span)
    }

    /// Begins a tracing span for work that is not an SQL statement, such as the commit at the end of a request. Returns
    /// `None` if the work is not sampled.
    pub(super) fn trace_command(&self, name: &str) -> Option<Span> {
        let tracer = self.worker.node.tracer.get()?;
        self.begin_span(tracer, None, || name.to_owned())
    }

    fn begin_span(
        &self,
        tracer: &Arc<Tracer>,
        own: Option<SpanContext>,
        name: impl FnOnce() -> String,
    ) -> Option<Span> {
        let (tracing, activity) = (&self.inner.tracing, self.activity());
        // The node's own sessions begin no traces, and a routine's statements belong to the span of their caller.
        if activity.origin.client.is_none() || self.inner.deadline().is_some() {
            return None;
        }
        let of_transaction = tracing.of_transaction.get();
        let of_transaction = of_transaction.filter(|_| self.is_in_transaction());
        let client = own.or(tracing.request.get());
        let parent = client.or(of_transaction);
        let context = tracer.context(parent);
        tracing.of_transaction.set(parent.or(Some(context)));
        if !context.is_sampled {
            tracing.set_current(None);
            return None;
        }
        let name = name();
        let kind = if own.is_some() || parent.is_none() {
            SpanKind::Server
        } else {
            SpanKind::Internal
        };
        let mut span = tracer.span(context, parent, name.clone(), kind);
        span.text("nodedb.plane", "control");
        span.text("db.system.name", "nodedb");
        span.text("db.operation.name", name);
        span.text("db.namespace", &*activity.database_name);
        span.text("user.name", &*self.info.user);
        span.text("network.protocol.name", activity.origin.protocol.name());
        span.integer("nodedb.session", activity.session.0);
        tracing.set_current(Some(&span));
        Some(span)
    }

    /// Clears the session's transaction trace, so that a new transaction does not continue the trace of an earlier one.
    /// Call it when a transaction begins without a SQL statement.
    pub(super) fn trace_transaction(&self) {
        self.inner.tracing.of_transaction.set(None);
    }
}
