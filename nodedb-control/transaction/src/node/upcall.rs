//! Handles messages from the cores: the state of the disk, invalid indexes, and finished checkpoints.

use std::sync::atomic::Ordering;

use nodedb_bridge::upcall::Upcall;

use super::Worker;

/// Handles one message from a core (an upcall), such as a full disk or an invalid index.
pub fn answer(worker: &Worker, upcall: Upcall) {
    match upcall {
        Upcall::DiskFull { is_full, .. } => note_space(worker, is_full),
        Upcall::SetAside { shard, table, why } => {
            tracing::error!(
                table,
                shard = shard.0,
                "a table is set aside and cannot be used: {why}"
            );
        }
        Upcall::Damaged { table, why } => tracing::error!(table, "a table is damaged: {why}"),
        Upcall::ReadOnly { core, why } => {
            worker.node.counters.read_only.store(1, Ordering::Relaxed);
            let (core, detail) = (core.0, why.detail());
            tracing::error!(
                core,
                detail,
                "the node is read-only until it is restarted: {why}"
            );
        }
        Upcall::IndexInvalid { index, name, why } => {
            if worker.node.catalogs.invalidate_index(index) {
                tracing::error!(
                    index = &*name.spelling(),
                    cause = why.to_string(),
                    "an index is invalid until REINDEX"
                );
            }
        }
        Upcall::Checkpointed {
            core,
            outcome,
            took_ns,
        } => {
            worker.node.monitor.checkpoint_us.add(took_ns / 1000);
            let (core, duration_ms) = (core.0, took_ns as f64 / 1e6);
            match outcome {
                Ok((shards, bytes)) => {
                    tracing::info!(core, shards, bytes, duration_ms, "checkpoint");
                }
                Err(why) => {
                    tracing::warn!(
                        core,
                        duration_ms,
                        "checkpoint failed and will be retried: {why}"
                    );
                }
            }
        }
    }
}

/// Counts the cores without space. The first and the last change are reported on standard error.
fn note_space(worker: &Worker, is_full: bool) {
    let cores = &worker.node.counters.disk_full;
    if is_full {
        if cores.fetch_add(1, Ordering::Relaxed) == 0 {
            tracing::error!("the disk is full: writes fail until there is space, reads still work");
        }
    } else if cores.fetch_sub(1, Ordering::Relaxed) == 1 {
        worker.node.space.renew_reserve();
        tracing::info!("disk space is available again: writes are accepted");
    }
}
