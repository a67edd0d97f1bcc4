//! The space in a shard's file that no page owns: free blocks, and the parts of index snapshots.

use std::rc::Rc;

use nodedb_types::{IndexId, Result};

use crate::pace::Budget;
use crate::shard::Shard;
use crate::store::extent::bytes_of;

impl Shard {
    /// Returns all blocks that no checkpoint needs to the file system. With `erases`, their content is durably gone
    /// afterwards on any file system.
    pub async fn release_free_blocks(&self, budget: &Budget, erases: bool) -> Result<()> {
        let _writing = self.store.begin_writing().await;
        let Some(file) = self.store.file.borrow().clone() else {
            return Ok(());
        };
        super::free(&file, &file.take_unnamed(), budget).await;
        Ok(file.release_all(erases).await?)
    }

    /// Whether the shard's file keeps blocks of a table or index that this start could not load.
    pub fn has_unloaded_blocks(&self) -> bool {
        let file = self.store.file.borrow();
        file.as_ref().is_some_and(|file| file.has_kept())
    }

    /// Returns the bytes that the last checkpoint holds of an index beside its pages.
    pub fn snapshot_bytes(&self, index: IndexId) -> u64 {
        let parts = self.store.parts.borrow();
        let own = parts.get(&index).into_iter().flat_map(|own| own.values());
        own.flat_map(|part| part.iter())
            .map(|stored| bytes_of(&[stored.extent()]))
            .sum()
    }

    /// Makes the next checkpoint write all parts of an index that was replaced by a new copy.
    pub fn note_rebuilt(&self, index: IndexId) {
        self.store.rebuilt.borrow_mut().push(index);
    }

    pub(super) fn forget_rebuilt_parts(&self) {
        for index in self.store.rebuilt.take() {
            Rc::make_mut(&mut self.store.parts.borrow_mut()).remove(&index);
        }
    }
}
