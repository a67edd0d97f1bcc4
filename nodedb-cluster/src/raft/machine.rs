//! openraft's state machine. It only notes what is committed.
//!
//! The rows are applied by the cores, which may be closed and opened again while Raft runs on. So the driver feeds
//! them from the log at their own pace. A snapshot is the position that the WALs hold; its files are read when it is
//! sent, and may be newer than that.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use futures::{Stream, TryStreamExt};
use nodedb_types::CommitTs;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, RaftSnapshotBuilder};

use crate::greeting::save_ancestry;
use crate::link::Command;
use crate::shared::Shared;
use crate::snapshot;
use crate::types::{LogId, Members, Position, Types, lock};

pub type Snapshot = SnapshotOf<Types, Position>;

#[derive(Clone)]
pub struct Machine(pub Arc<Shared>);

pub fn snapshot_at(position: Position) -> Snapshot {
    Snapshot {
        meta: position.meta(),
        snapshot: position,
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Position;
    type SnapshotBuilder = Machine;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Members)> {
        let committed = self.0.committed.borrow();
        Ok((committed.log_id, (*committed.members).clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let (progress, mut leader_ms) = (&self.0.progress, None);
            if let EntryPayload::Normal(Command::Step { ceiling, .. }) = &entry.payload {
                progress.ceiling.fetch_max(*ceiling, Ordering::SeqCst);
                leader_ms = Some(CommitTs(*ceiling).unix_ms());
            }
            lock(&progress.backlog).note(entry.log_id.index, leader_ms, Instant::now());
            self.0.ancestry.note_committed(&entry);
            self.0.committed.send_modify(|at| at.advance(&entry));
            if matches!(entry.payload, EntryPayload::Membership(_)) {
                progress.members_changed.notify_one();
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Machine {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<Types>,
        at: Position,
    ) -> io::Result<()> {
        snapshot::install(&self.0, at).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let saved = self.0.log.marks().saved;
        Ok(saved.log_id.is_some().then(|| snapshot_at(saved)))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Position;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let position = lock(&self.0.resumable).clone();
        // Before the position, so that a start notices data files that lack the entries up to it.
        self.0.note_lsns();
        save_ancestry(&self.0).await;
        self.0.log.save(position.clone()).wait().await?;
        Ok(snapshot_at(position))
    }
}
