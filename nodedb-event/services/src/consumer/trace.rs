//! The spans of a consumer's batch: one in the trace of each traced commit that has events in it.
//!
//! A batch is one transaction. Its work belongs to the first of these spans, and the others link to that.

use nodedb_bridge::trace::{Span, SpanKind};
use nodedb_control::session::Session;
use nodedb_transaction::catalog::consumer::{Definition, Position};

/// Starts a span for each traced commit in a consumer's batch, and returns each with the index of its commit's first event.
/// `positions` has one entry for each event.
pub(super) fn begin(
    session: &Session,
    consumer: &Definition,
    positions: &[Position],
) -> Vec<(usize, Span)> {
    let Some(tracer) = session.worker().node.tracer.get() else {
        return Vec::new();
    };
    let (mut spans, mut at) = (Vec::<(usize, Span)>::new(), 0);
    for events in positions.chunk_by(|a, b| a.commit_ts == b.commit_ts) {
        if let Some(parent) = tracer.of_commit(events[0].commit_ts) {
            let name = format!("{} {}", consumer.kind.name(), consumer.name);
            let mut span = parent.child(name, SpanKind::Consumer);
            span.text("nodedb.plane", "event");
            span.integer("messaging.batch.message_count", positions.len() as u64);
            match session.current_span() {
                Some(first) => span.link(first),
                None => session.set_current_span(&span),
            }
            spans.push((at, span));
        }
        at += events.len();
    }
    spans
}

/// Discards the spans of commits that the handler has left for the next batch. The first span always stays, because the
/// batch's work is recorded under it.
pub(super) fn keep_applied(spans: &mut Vec<(usize, Span)>, events: usize) {
    let applied = spans.partition_point(|(at, _)| *at < events).max(1);
    for (_, span) in spans.drain(applied.min(spans.len())..) {
        span.discard();
    }
}
