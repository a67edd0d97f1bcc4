//! Confines damage that a read finds while the node runs.
//!
//! The buffer pool reports each page that fails its checksum. If the page belongs to an index, the index becomes invalid,
//! the statement is planned again without it, and the next start builds it from the rows. If it belongs to a table, the
//! statement fails with XX001 and the table's name. The table's other rows stay in use.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::set_aside::SetAsideList;
use nodedb_bridge::upcall::Upcall;
use nodedb_types::{CollectionId, Failure, Result, ShardId};

use super::state::State;
use crate::shard::Shard;
use crate::shard::set_aside::damaged_table;
use crate::shard::table::Table;
use crate::store::extent::Extent;

/// The most damaged pages whose tables a core remembers. The table of a further one is looked for at each read.
const REMEMBERED_MAX: usize = 1024;

/// The damage that a core knows of.
pub struct Damage {
    /// The tables that any core of the node has taken out of service after a failure.
    pub set_aside: Arc<SetAsideList>,
    /// The pages of tables that have failed their checksums since the start.
    pub pages: RefCell<Vec<(ShardId, Extent, CollectionId)>>,
}

impl State {
    /// Makes the buffer pool report damaged pages to this core.
    pub fn watch_for_damage(self: &Rc<State>) {
        let state = Rc::downgrade(self);
        self.buffer_pool.on_damage.get_or_init(|| {
            Box::new(move |shard, extent, cause| {
                let state = state.upgrade();
                Box::pin(async move {
                    match state {
                        Some(state) => state.confine(shard, extent, cause).await,
                        None => Err(cause),
                    }
                })
            })
        });
    }

    async fn confine(&self, shard: ShardId, extent: Extent, cause: Failure) -> Result<()> {
        let shard = self.shard(shard)?;
        let is_this =
            |page: &&(ShardId, Extent, CollectionId)| (page.0, page.1) == (shard.id, extent);
        let known = self
            .damage
            .pages
            .borrow()
            .iter()
            .find(is_this)
            .map(|page| page.2);
        if let Some(table) = known.and_then(|id| shard.table(id)) {
            return Err(damaged_table(&table.collection(), &cause));
        }
        // A replay empties such an index instead, so that the start builds it.
        if self.recovered.get() && self.invalidate_index_at(shard, extent, &cause).await {
            return Ok(());
        }
        let Some(table) = self.table_at(shard, extent).await else {
            return Err(cause);
        };
        let mut pages = self.damage.pages.borrow_mut();
        if pages.len() < REMEMBERED_MAX {
            if !table.is_dropped()
                && pages
                    .iter()
                    .all(|page| (page.0, page.2) != (shard.id, table.id))
            {
                self.damage.set_aside.add_damaged(table.id, shard.id);
            }
            pages.push((shard.id, extent, table.id));
            self.upcall(Upcall::Damaged {
                table: table.collection().name.to_string(),
                why: cause.message().to_owned(),
            });
        }
        Err(damaged_table(&table.collection(), &cause))
    }

    /// Returns whether an index had the page.
    async fn invalidate_index_at(&self, shard: &Shard, extent: Extent, cause: &Failure) -> bool {
        for table in shard.tables() {
            for index in table.indexes() {
                let pages = index.method.borrow().pages().clone();
                if pages.save().number_at(extent).is_some() {
                    index.method.borrow_mut().invalidate(cause.clone());
                    self.report_invalid(&table);
                    return true;
                }
                self.spend_large(pages.count() as u32 / 8 + 1).await;
            }
        }
        false
    }

    async fn table_at(&self, shard: &Shard, extent: Extent) -> Option<Rc<Table>> {
        let segment = shard.log.borrow().segment_at(extent);
        for table in shard.tables() {
            let is_owner = match segment {
                Some(segment) => table.has_row_in(segment, &self.budget).await,
                None => table.has_page_at(extent),
            };
            if is_owner {
                return Some(table);
            }
            self.spend(1).await;
        }
        None
    }
}
