//! Keeps indexed values inline while rows are copied into a collection whose indexes are built afterwards (C1).
//!
//! A core moves the longest values of a large row out of line, but prefers those that no index needs. So the copy gets a
//! placeholder for each index: an index that is never built. It holds no rows, and only guides that choice.

use std::sync::Arc;

use nodedb_bridge::plan::SchemaStep;
use nodedb_transaction::node::ids::Counter;
use nodedb_transaction::persist::cores::everywhere;
use nodedb_types::schema::IndexState;
use nodedb_types::{Collection, Failure, Index, IndexId, Result, SqlState};

use crate::change::DdlContext;

/// Runs `copy`, which fills the hidden collection `target`, and makes the cores store the values that `indexes` need
/// inline. To that end `target` has an empty placeholder index for each of them during the copy. After a failure the
/// placeholders are dropped with `target`.
pub(crate) async fn during<T>(
    ddl: &DdlContext,
    indexes: Vec<&Arc<Index>>,
    target: &Collection,
    copy: impl Future<Output = Result<T>>,
) -> Result<T> {
    let can_move = |at: &usize| target.columns[*at].data_type.can_be_out_of_line();
    let mut placeholders = Vec::new();
    for index in indexes {
        // The build leaves out the columns of a condition if they do not fit.
        let index = index.declared().into_owned();
        if index.columns.iter().any(can_move) {
            let id = IndexId(ddl.draw(Counter::Index, 1).await?);
            let placeholder = Index {
                id,
                collection: target.id,
                state: IndexState::WriteOnly,
                ..index
            };
            everywhere(ddl.worker(), &SchemaStep::AddIndex(Arc::new(placeholder))).await?;
            placeholders.push(id);
        }
    }
    let copied = copy.await?;
    for id in placeholders {
        everywhere(ddl.worker(), &SchemaStep::DropIndex(id)).await?;
    }
    Ok(copied)
}

/// Whether an index build failed because an indexed value is stored out of line. A table rewrite may fix that by storing
/// the value inline.
pub(super) fn needs_rewrite(failure: &Failure) -> bool {
    failure.code() == SqlState::ProgramLimitExceeded && failure.object().constraint.is_some()
}
