//! Charges a write for the model calls that will fill its `EMBED` columns (B2).
//!
//! The calls are made later, by a job that does not know the writer. So the writer pays for each text that it leaves without
//! a vector. A restricted session tracks all columns that decide this. Other writes pay for each row that may need a call.

use nodedb_planner::plan::{Change, Command, Watched};
use nodedb_types::properties::Embedding;
use nodedb_types::role_budget::Limit;
use nodedb_types::{Result, Value};

use super::tracked::Written;
use crate::transaction::{StatementContext, payments};

/// Whether a row has a text and no vector after a change, and was not waiting for the same vector before.
fn needs_call(written: &Written, embedding: &Embedding, change: &Change) -> bool {
    let mut columns = vec![embedding.source, embedding.column];
    columns.extend(written.collection.expiry());
    change.after.as_ref().is_some_and(|new| {
        let values = new.of(&written.watched, &columns);
        let is_same =
            |old: &Watched| old.key == new.key && old.of(&written.watched, &columns) == values;
        matches!(&values[..], [Value::Text(text), Value::Null, ..] if !text.is_empty())
            && !change.before.as_ref().is_some_and(is_same)
    })
}

/// Fails with 53N01 if the write needs more calls than `model_calls_per_minute` has left.
pub(super) fn charge(context: &StatementContext, written: &Written) -> Result<()> {
    let may_insert = !matches!(written.command, Command::Update | Command::Delete);
    // Whether a masked text has changed would tell its old value.
    let is_masked = |at| {
        written.collection.policies.masks.contains_key(&at)
            && written.watched.contains(&at)
            && written.command != Command::Delete
    };
    let calls = |embedding: &Embedding| {
        if may_insert && written.watched.is_empty() || is_masked(embedding.source) {
            written.affected
        } else {
            let all = written.changes.iter();
            all.filter(|own| needs_call(written, embedding, own))
                .count() as u64
        }
    };
    let embeddings = written.collection.properties.embeddings.iter();
    payments::pay(
        context,
        Limit::ModelCallsPerMinute,
        embeddings.map(calls).sum(),
    )
}
