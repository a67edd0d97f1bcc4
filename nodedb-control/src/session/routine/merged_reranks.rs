//! Merges the calls of `rerank()`, which [`super::model_calls`] runs.
//!
//! A model is far quicker with several texts at once. So the calls that a statement sends together become one invocation,
//! which has the arguments of all of them. It passes the same checks as a single call.

use nodedb_expr::routine::{Internal, Language};
use nodedb_transaction::transaction::routine_calls::{Invocation, Returned};
use nodedb_types::Value;

/// Says which of the merged calls have a NULL argument. They are left out, because the function is strict.
pub(super) struct Merged(Vec<bool>);

impl Merged {
    /// Replaces `calls` by one, if they are several calls of `rerank()`. The calls of a request have one callee and role.
    pub(super) fn merge(calls: &mut Vec<Invocation>) -> Option<Merged> {
        let is_rerank = |call: &Invocation| {
            call.callee.routine.language == Language::Internal(Internal::Rerank)
        };
        if calls.len() < 2 || !calls.iter().all(is_rerank) {
            return None;
        }
        let has_null = |call: &Invocation| call.arguments.iter().any(Value::is_null);
        let merged = Merged(calls.iter().map(has_null).collect());
        calls.retain(|call| !has_null(call));
        let others = calls.split_off(calls.len().min(1));
        if let Some(first) = calls.first_mut() {
            first
                .arguments
                .extend(others.into_iter().flat_map(|call| call.arguments));
        }
        Some(merged)
    }

    /// Returns one result for each of the original calls.
    pub(super) fn split(self, mut results: Vec<Returned>) -> Vec<Returned> {
        let mut scores = match results.pop() {
            Some(Returned::Set(scores)) => scores.into_iter(),
            Some(Returned::Value(score)) => vec![score].into_iter(),
            _ => Vec::new().into_iter(),
        };
        let result = |has_null: bool| {
            let score = if has_null { None } else { scores.next() };
            Returned::Value(score.unwrap_or(Value::Null))
        };
        self.0.into_iter().map(result).collect()
    }
}
