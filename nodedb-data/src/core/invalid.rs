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
    /// Tells the control plane which indexes of the table have failed and become invalid since the last call. If there are
    /// any, also requests a checkpoint.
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

    /// Finishes building an index during recovery or on a follower. If the build fails, the index is marked invalid and
    /// `Ok` is returned; it is not dropped, because query plans may already use it. An I/O error (58030) is returned
    /// instead, because it is no fault of the index.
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

    /// Discards each index of the table that has a corrupt page, and returns whether there was one. During recovery, such
    /// an index is emptied so that it is rebuilt. Later it is only marked invalid, because queries may be using it.
    pub async fn give_up_damaged_indexes(&self, table: &Table) -> Result<bool> {
        let mut any = false;
        for index in table.indexes() {
            let pages = index.method.borrow().pages().clone();
            match table.paged(|_| pages.check_pinned()).await {
                Err(cause) if cause.code() == SqlState::DataCorrupted => {
                    if self.recovered.get() {
                        index.method.borrow_mut().invalidate(cause);
                    } else {
                        self.shard(table.shard)?
                            .reset_index(table, index.definition.id);
                    }
                    any = true;
                }
                read => read?,
            }
        }
        Ok(any)
    }
}
