//! Measures the node's disk space for a statement that shows sizes. `node::space` keeps and presents the result.

use std::collections::BTreeMap;
use std::fs::DirEntry;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use futures::future::LocalBoxFuture;
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Op;
use nodedb_types::Result;

use super::compute::offload;
use crate::node::Worker;
use crate::node::cancel::Deadline;
use crate::node::space::Measurement;
use crate::persist::file_sets;
use nodedb_dispatch::collect::unexpected;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
/// The deepest level of folders that is counted (B1).
const DEPTH_MAX: usize = 16;

/// Files come and go during the walk, so errors are ignored.
fn entries(dir: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    std::fs::read_dir(dir).into_iter().flatten().flatten()
}

/// Returns the allocated bytes of a file or a folder. A link is followed only at the top, where it may lead to a volume.
fn allocated(path: &Path, depth: usize) -> u64 {
    let found = if depth == 0 {
        path.metadata()
    } else {
        path.symlink_metadata()
    };
    let Ok(found) = found else { return 0 };
    let inner = if found.is_dir() && depth < DEPTH_MAX {
        entries(path)
            .map(|entry| allocated(&entry.path(), depth + 1))
            .sum()
    } else {
        0
    };
    found.blocks() * BLOCK_BYTES + inner
}

fn files_of(data_dir: &Path) -> BTreeMap<String, u64> {
    let sized = |entry: DirEntry| {
        (
            entry.file_name().to_string_lossy().into_owned(),
            allocated(&entry.path(), 0),
        )
    };
    entries(data_dir).map(sized).collect()
}

/// Measures the sizes of everything that the node stores, and publishes them.
pub fn measure<'a>(worker: &'a Worker, deadline: &'a Deadline) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let (node, dispatcher) = (&worker.node, &worker.dispatcher);
        let mut all = Measurement {
            begun_ns: node.clock.time().monotonic_ns(),
            ..Measurement::default()
        };
        let statement = worker.statement_for(deadline.claimant(), node.clock.now());
        let mut take = |frame| match frame {
            Frame::Space(report) => {
                all.cores.merge(*report);
                Ok(())
            }
            other => Err(unexpected(&other)),
        };
        for reader in deadline
            .guard(dispatcher.broadcast(&statement, |_| Op::Space))
            .await?
        {
            deadline
                .guard(dispatcher.drain(reader, &mut take))
                .await??;
        }
        if let Some(data_dir) = node.space.data_dir.get().cloned() {
            all.files = offload(worker, deadline, move || Ok(files_of(&data_dir))).await?;
        }
        all.file_sets = deadline.guard(file_sets::read_all(worker)).await??;
        all.file_sets.retain(|entry| !entry.is_emptied);
        node.space.publish(all);
        Ok(())
    })
}
