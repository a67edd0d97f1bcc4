//! Replaces the pages that may hold erased values: row groups, segments of the row log, key indexes and indexes.
//!
//! Rows come first, because rewriting them frees space. An index is built anew beside the old one, one shard at a time,
//! so an index method needs no code for this.

use std::rc::Rc;

use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::space::{Retainer, VacuumTargets};
use nodedb_types::schema::IndexState;
use nodedb_types::{CollectionId, CommitTs, IndexId, Result, SqlState};

use super::{Vacuum, poll_pause};
use crate::pace::UNITS_PER_TURN;
use crate::shard::Shard;
use crate::shard::table::{Table, TableIndex};

/// Units for examining or rewriting one page.
const PAGE_UNITS: u32 = UNITS_PER_TURN / 8;
/// Bounds the background work that a new index does before it is used, such as linking vectors.
const CATCH_UP_STEPS_PER_ROW: u64 = 4;

impl Vacuum<'_> {
    pub(super) async fn rewrite(&self, targets: &VacuumTargets, since: CommitTs) -> Result<()> {
        let state = self.state;
        let _alone = self.enter(&state.maintenance.rewrites).await?;
        let is_unread = self
            .within_patience(|| !state.snapshots.any_until(since))
            .await?;
        self.free_unused(since).await?;
        self.await_dropped().await?;
        let is_target =
            |id: CollectionId| targets.contains_key(&id) && !state.damage.set_aside.contains(id);
        if state
            .damage
            .set_aside
            .collections()
            .any(|id| targets.contains_key(&id))
        {
            self.report(Retainer::SetAside);
        }
        let ids = || targets.keys().copied().filter(|id| is_target(*id));
        for shard in state.shards.values() {
            for table in ids().filter_map(|id| shard.table(id)) {
                let dropped = &targets[&table.id][..];
                if table.has_history_until(since) || !is_unread && !dropped.is_empty() {
                    self.report(Retainer::Transaction);
                }
                // A statement that began before a column was dropped may still read it.
                let erased = if is_unread { dropped } else { &[] };
                self.pass_damage(self.rewrite_columns(&table, erased).await)?;
            }
            self.rewrite_row_log(shard, is_target).await?;
        }
        for shard in state.shards.values() {
            for table in ids().filter_map(|id| shard.table(id)) {
                self.pass_damage(self.rewrite_keys(&table).await)?;
                self.pass_damage(self.rebuild_indexes(shard, &table).await)?;
            }
        }
        self.free_unused(since).await
    }

    /// Waits until readers have let go of something, and reports them if they do not.
    pub(super) async fn await_readers(&self, is_free: impl FnMut() -> bool) -> Result<()> {
        if !self.within_patience(is_free).await? {
            self.report(Retainer::Transaction);
        }
        Ok(())
    }

    async fn await_dropped(&self) -> Result<()> {
        let maintenance = &self.state.maintenance;
        self.await_readers(|| !maintenance.has_dropped()).await?;
        self.until(|| !maintenance.is_freeing()).await
    }

    /// Empties the segments that hold a dead version of a target or of a dropped table.
    async fn rewrite_row_log(
        &self,
        shard: &Shard,
        is_target: impl Fn(CollectionId) -> bool,
    ) -> Result<()> {
        let end = shard.log.borrow().end();
        let next = |from| {
            shard
                .log
                .borrow()
                .next_segment(from)
                .filter(|own| *own < end)
        };
        let exists = |segment: &u32| shard.log.borrow().has_segment(*segment);
        let (mut from, mut still_read) = (0, Vec::new());
        while let Some(segment) = next(from) {
            if !shard.log.borrow().has_dead_versions(segment) {
                from = segment + 1;
                self.state.spend(1).await;
                continue;
            }
            match shard.has_dead_version_of(segment, &is_target) {
                Ok(true) => {
                    shard.log.borrow_mut().close_if_partly_dead(segment);
                    self.state.compact(shard, segment).await?;
                    still_read.extend(Some(segment).filter(exists));
                }
                Ok(false) => {}
                Err(miss) => match miss.fetch().await {
                    Ok(()) => continue,
                    // The segment may belong to any table, so it must not fail the statement (N1).
                    Err(failure) if failure.code() == SqlState::DataCorrupted => {
                        self.report(Retainer::SetAside);
                    }
                    Err(failure) => return Err(failure),
                },
            }
            from = segment + 1;
            self.pace(PAGE_UNITS).await?;
        }
        self.await_readers(|| !still_read.iter().any(exists)).await
    }

    async fn rewrite_keys(&self, table: &Table) -> Result<()> {
        let mut next = Some(Vec::new());
        while let Some(from) = next {
            next = table.paged(|table| table.rewrite_keys(&from)).await?;
            self.pace(PAGE_UNITS).await?;
        }
        Ok(())
    }

    async fn rebuild_indexes(&self, shard: &Shard, table: &Rc<Table>) -> Result<()> {
        // An invalid index has no entries.
        let mut indexes = table.indexes();
        indexes.retain(|own| own.is_current() && own.check_valid().is_ok());
        for index in Vec::from_iter(indexes.into_iter().map(|own| own.definition)) {
            match index.state {
                IndexState::Public => self.rebuild_index(shard, table, index.id).await?,
                _ => self.report(Retainer::Transaction),
            }
        }
        self.await_readers(|| !table.has_retired_index()).await
    }

    async fn rebuild_index(&self, shard: &Shard, table: &Rc<Table>, id: IndexId) -> Result<()> {
        let Some(copy) = table.begin_replacement(id) else {
            return Ok(());
        };
        let built = self.build(table, &copy).await;
        if table.end_replacement(&copy) {
            shard.note_rebuilt(id);
        }
        drop(copy);
        let (state, own) = (self.state.clone(), table.clone());
        let free_retired = move || {
            while let Some(method) = own.take_retired_index() {
                state.maintenance.index_dropped(method);
                state.measure(&own);
            }
            !own.has_retired_index()
        };
        if !free_retired() {
            let state = self.state.clone();
            self.state.spawner.spawn(async move {
                poll_pause(&state).await;
                while !free_retired() {
                    state.pause().await;
                }
            });
        }
        if table.is_dropped() || table.find_index(id).is_none() {
            return Ok(());
        }
        self.state.maintenance.merge_later(table);
        built
    }

    async fn build(&self, table: &Rc<Table>, copy: &TableIndex) -> Result<()> {
        let (state, mut rows) = (self.state, 0);
        while !table.is_dropped() && state.build_step(table, copy, &mut rows).await? {
            state.measure(table);
            // The copy will replace the index, so it needs no room in the share of a role.
            state.check_build(table, Claimant::Superuser)?;
            self.pace(1).await?;
        }
        state
            .catch_up(table, copy, CATCH_UP_STEPS_PER_ROW * rows, self.reply)
            .await?;
        copy.check_valid()
    }
}
