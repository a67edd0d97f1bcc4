//! Joins the rows of a walk with a table, one chunk of rows at a time.
//!
//! An ordinary join would read the whole walk to learn its keys, or the whole table. Here each chunk is the right side of
//! a join of its own, and hands its keys to the table's scan. So a `LIMIT` above stops the walk.

use std::sync::Arc;

use datafusion_physical_plan::execution_plan::reset_plan_states;
use futures::{StreamExt, TryStreamExt};
use nodedb_bridge::budget::account::{Charge, MemoryAccount};

use crate::run::emitter::{Emitter, stream_of};
use crate::run::error::wrap;
use crate::run::key_filter::KeyFilter;
use crate::run::operator::{Input, operator};
use crate::run::recursion::Working;

const CHUNK_ROWS_MAX: usize = 64 * 1024;
/// A chunk also ends when it takes this part of the statement's memory.
const MEMORY_PER_CHUNK: usize = 32;

pub(in crate::run) struct LookupJoin {
    pub paths: Input,
    /// The operator that joins one batch of a graph walk's paths with a table. It runs again for each batch, which it reads
    /// from `chunk`.
    pub join: Input,
    pub chunk: Arc<Working>,
    /// The runtime filters that make the scan of the joined table read only the rows that the current graph paths refer to.
    /// Each is paired with the position of the column in `paths` that supplies its keys.
    pub filters: Vec<(KeyFilter, usize)>,
    /// Whether a `LIMIT` may stop the graph walk early. If so, the first batches of paths are kept small, to avoid finding
    /// paths that are not needed.
    pub is_limited: bool,
    pub account: Arc<MemoryAccount>,
}

pub(in crate::run) fn lookup_join(lookup: LookupJoin) -> Input {
    let (schema, lookup) = (lookup.join.schema(), Arc::new(lookup));
    operator("LookupJoin", Vec::new(), schema, move |_, task| {
        let lookup = lookup.clone();
        let run = |emitter: Arc<Emitter>| async move {
            let mut paths = reset_plan_states(lookup.paths.clone())?.execute(0, task.clone())?;
            let mut size = if lookup.is_limited { 1 } else { CHUNK_ROWS_MAX };
            let mut is_last = false;
            while !is_last {
                let (mut chunk, mut rows) = (Vec::new(), 0);
                let mut charge = Charge::new(lookup.account.clone());
                while rows < size && charge.bytes() <= lookup.account.limit() / MEMORY_PER_CHUNK {
                    let Some(batch) = paths.try_next().await? else {
                        is_last = true;
                        break;
                    };
                    charge.add(batch.get_array_memory_size()).map_err(wrap)?;
                    rows += batch.num_rows();
                    chunk.push(batch);
                }
                size = CHUNK_ROWS_MAX.min(size * 4);
                for (filter, at) in &lookup.filters {
                    let keys = chunk.iter().map(|batch| batch.column(*at).clone());
                    filter.set(keys.collect(), &lookup.account);
                }
                lookup.chunk.set(chunk);
                let mut joined =
                    reset_plan_states(lookup.join.clone())?.execute(0, task.clone())?;
                while let Some(batch) = joined.try_next().await? {
                    emitter.emit(batch).await;
                }
                lookup.chunk.set(Vec::new());
            }
            Ok(())
        };
        Ok(stream_of(run).boxed())
    })
}
