//! Stops a node whose applied entries a leader contradicts (R9).
//!
//! That cannot happen while every node keeps what it has acknowledged. If an outdated node has voted unnoticed, the
//! cluster has two histories. openraft would take the leader's word for all committed entries, and the cores would skip
//! records by their LSNs, so this node would follow with other rows. It stops instead, before its log is changed.
//! A snapshot would replace its rows, so that is checked too, by the [`Tenures`] that come with it.

use std::io;
use std::sync::atomic::Ordering;

use nodedb_types::{Failure, SqlState};
use openraft::EntryPayload;

use crate::link::Command;
use crate::shared::{Event, LOADING, Shared};
use crate::tenures::Tenures;
use crate::types::{Entry, LeaderId, LogId};

/// The failure of a node whose applied entry `index` is not in the history of its cluster.
pub fn contradicted(index: u64) -> Failure {
    let message = format!(
        "the cluster has another history than this node, which has applied a different entry {index} of the Raft log"
    );
    Failure::new(SqlState::DataCorrupted, message)
        .with_detail("Another node was started from an older copy of its files. This node may have commits that the cluster has lost.")
        .with_hint("Keep this directory, and read it with ndb salvage. Then remove the node, and join with an empty directory.")
}

impl Shared {
    /// Checks what a leader says of its log: that it has `previous`, and then `entries`. An error is the reason to refuse
    /// the request.
    pub async fn check_history(
        &self,
        leader: LeaderId,
        previous: Option<LogId>,
        entries: &[Entry],
    ) -> Result<(), String> {
        self.stop_if_found(self.contradiction(leader, previous, entries).await)
    }

    /// Checks that a snapshot with these tenures has all entries that this node has applied. An error is the reason to
    /// refuse it.
    pub async fn check_snapshot(&self, tenures: &Tenures) -> Result<(), String> {
        self.stop_if_found(self.missing_in(tenures).await)
    }

    /// Returns the index of an applied entry that has another author in `tenures`.
    async fn missing_in(&self, tenures: &Tenures) -> io::Result<Option<u64>> {
        let committed = self.committed.borrow().index();
        let mut own = self.ancestry.tenures();
        // The cores may have applied these before this start.
        let mut range = committed + 1..self.progress.inherited.load(Ordering::SeqCst) + 1;
        while !range.is_empty() {
            let entries = self.log.read_some(range.clone()).await?;
            entries.iter().for_each(|entry| own.note(entry));
            range.start = entries
                .last()
                .map_or(range.end, |last| last.log_id.index + 1);
        }
        match own.first_difference(tenures) {
            Some(index) if index > committed => self.applied_before_start(index).await,
            found => Ok(found),
        }
    }

    fn stop_if_found(&self, found: io::Result<Option<u64>>) -> Result<(), String> {
        let Some(index) = found.map_err(|error| error.to_string())? else {
            return Ok(());
        };
        let failure = contradicted(index);
        let why = failure.message().to_owned();
        self.host.tell(Event::Failed(failure));
        Err(why)
    }

    /// Returns the index of an applied entry that the leader's log lacks.
    async fn contradiction(
        &self,
        leader: LeaderId,
        previous: Option<LogId>,
        entries: &[Entry],
    ) -> io::Result<Option<u64>> {
        // Before the log is read, which then has these entries.
        let committed = self.committed.borrow().log_id;
        let is_committed = |index: u64| committed.is_some_and(|last| index <= last.index);
        let (mut conflict, mut common) = (None, None);
        for id in previous.into_iter().chain(entries.iter().map(|e| e.log_id)) {
            match self.log.id_at(id.index) {
                Some(own) if own == id => common = Some(id),
                // The entry was purged here, and no later than the last committed one.
                None if !is_committed(id.index) || Some(id) <= committed => {}
                _ => {
                    conflict = Some(id.index);
                    break;
                }
            }
        }
        let repeated = entries.iter().find(|entry| Some(entry.log_id) == common);
        if conflict.is_none() && repeated.is_none() {
            return Ok(None);
        }
        // Raft refuses a former leader, whose log may differ in any way.
        if self
            .log
            .marks()
            .vote
            .is_some_and(|own| leader < own.leader_id)
        {
            return Ok(None);
        }
        // An outdated node can lead twice in one term. Its two entries then have one id.
        if let Some(entry) = repeated
            && let index = entry.log_id.index
            && let Ok(own) = self.log.read_some(index..index + 1).await
            && (own.iter()).any(|own| own.log_id == entry.log_id && own != entry)
        {
            return Ok(Some(index));
        }
        match conflict {
            Some(index) if is_committed(index) => Ok(Some(index)),
            Some(index) => self.applied_before_start(index).await,
            None => Ok(None),
        }
    }

    /// Returns an entry from `first` on that the cores have applied before this start. The log says only every few
    /// seconds how far they are, so this looks for the entries' records in the shards.
    async fn applied_before_start(&self, first: u64) -> io::Result<Option<u64>> {
        let inherited = &self.progress.inherited;
        let mut range = first..inherited.load(Ordering::SeqCst) + 1;
        while !range.is_empty() {
            let cores = self.cores().ok_or_else(|| io::Error::other(LOADING))?;
            let entries = self.log.read_some(range.clone()).await?;
            for entry in &entries {
                if let EntryPayload::Normal(Command::Step { body, .. }) = &entry.payload
                    && self.host.has_any(&cores.replica, &body.records()?)
                {
                    return Ok(Some(entry.log_id.index));
                }
            }
            range.start = entries
                .last()
                .map_or(range.end, |last| last.log_id.index + 1);
        }
        // The leader's entries take their place.
        inherited.fetch_min(first.saturating_sub(1), Ordering::SeqCst);
        Ok(None)
    }
}
