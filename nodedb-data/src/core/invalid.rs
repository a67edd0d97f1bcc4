//! Keeps a core running when an index fails (N1).
//!
//! A durable row is always applied. An index that cannot take it becomes invalid on that shard (`index::erased`). The core
//! tells control, which plans without the index, and makes a checkpoint, which keeps the state. After a crash before
//! that checkpoint the replay applies the row again, so the index is then either right or invalid again.

use nodedb_bridge::upcall::Upcall;
use nodedb_types::{IndexId, Result, SqlState};

use super::state::State;
use crate::shard::table::Table;

impl State {
    /// Reports the indexes of a table that have become invalid since the last call.
    pub fn report_invalid(&self, table: &Table) {
        for (index, why) in table.take_invalidated() {
            self.upcall(Upcall::IndexInvalid {
                index: index.id,
                name: index.name.clone(),
                why,
            });
            self.want_checkpoint();
        }
    }

    /// Finishes building an index during recovery or on a follower. Plans may already use the index, so a failed build
    /// marks it invalid. The exception is an I/O error (58030), which is returned because the index is not at fault.
    pub async fn build_or_invalidate(&self, id: IndexId) -> Result<()> {
        // The index exists nowhere if its table was dropped meanwhile.
        for (table, part) in &self.index_parts(id).unwrap_or_default() {
            match self.build_part(table, part).await {
                Ok(()) => {}
                Err(failure) if failure.code() == SqlState::IoError => return Err(failure),
                Err(cause) => {
                    part.method.borrow_mut().invalidate(cause);
                    part.built.set(u32::MAX);
                }
            }
            self.report_invalid(table);
        }
        Ok(())
    }

    /// Discards those indexes of a table in which a damaged page was found. Returns false if there are none. During
    /// recovery the indexes are rebuilt. After recovery they are marked invalid instead, because readers may be using them.
    pub async fn give_up_damaged_indexes(&self, table: &Table) -> Result<bool> {
        let mut any = false;
        for index in table.indexes() {
            let pages = index.method.borrow().pages().clone();
            match table.paged(|_| pages.check_pinned()).await {
                Err(cause) if cause.code() == SqlState::DataCorrupted => {
                    match self.recovered.get() {
                        true => index.method.borrow_mut().invalidate(cause),
                        false => self
                            .shard(table.shard)?
                            .reset_index(table, index.definition.id),
                    }
                    any = true;
                }
                read => read?,
            }
        }
        Ok(any)
    }
}
