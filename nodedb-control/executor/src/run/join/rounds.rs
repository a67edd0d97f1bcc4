//! Joins right rows that do not fit into memory and cannot be divided: there are no keys, or all rows
//! have the same one.
//!
//! In each round as many right rows as fit are in memory, and all left rows are read past them from a
//! file. Right rows are known by then, so they are shown at the end of their round. What a left row has
//! found is remembered until the last round, where the mode depends on it.

use std::sync::Arc;

use datafusion_common::Result;

use super::input::Input;
use super::probe::{Found, Probe};
use super::run::{Inputs, Refused, Run};
use super::size;
use super::store::Store;
use crate::run::row_file::RowFile;
use crate::run::temporary::TemporaryFiles;

impl Run<'_> {
    /// Joins in rounds: each round loads as many right rows as fit into memory, and rereads all left rows from a file.
    /// `store` has the right rows read so far, and `refused` the next block, which did not fit.
    pub(super) async fn join_in_rounds(
        &self,
        files: &Arc<TemporaryFiles>,
        mut store: Store,
        refused: Refused,
        mut inputs: Inputs<'_>,
    ) -> Result<()> {
        if store.counts.is_empty() {
            return Err(refused.error);
        }
        let left = match inputs.left_file {
            Some(file) => file,
            None => self.copy(files, inputs.left).await?,
        };
        let mode = self.around.program.mode;
        let is_shown_last = !mode.is_by_pair() || mode.shows_unmatched_left();
        let mut found = Vec::new();
        let mut bytes = 0;
        if is_shown_last {
            bytes = left.rows() * size_of::<Found>();
            self.around.memory.try_grow(bytes)?;
            found = vec![Found::Nothing; left.rows()];
        }
        let mut refused = Some(refused);
        loop {
            self.round(&store, &left, &mut found).await?;
            drop(store);
            let Some(next) = refused else {
                break;
            };
            store = self.store();
            store.reserve(&next.block)?;
            store.push(next.block);
            refused = self.fill(&mut store, &mut inputs.right).await?;
        }
        if is_shown_last {
            self.emit_left_rows(&left, &found).await?;
        }
        self.around.memory.shrink(bytes);
        Ok(())
    }

    /// Looks for matches of all left rows in the store. `found`: of each left row, or empty.
    async fn round(&self, store: &Store, left: &Arc<RowFile>, found: &mut [Found]) -> Result<()> {
        let mut probe = Probe::new(self.around, store).await?;
        let mut rows = self.read(left);
        let mut from = 0;
        while let Some(rows) = rows.next_compact(self.around.memory).await? {
            let (block, bytes) = self.around.left_block(rows)?;
            let to = from + block.rows.count;
            let mut forgotten = Vec::new();
            let found = if found.is_empty() {
                forgotten.resize(block.rows.count, Found::Nothing);
                &mut forgotten
            } else {
                &mut found[from..to]
            };
            if self.around.program.mode.is_by_pair() {
                probe.pairs(&block, found, false).await?;
            } else {
                probe.exists(&block, found).await?;
            }
            self.around.memory.shrink(bytes);
            from = to;
        }
        probe.finish().await
    }

    async fn emit_left_rows(&self, left: &Arc<RowFile>, found: &[Found]) -> Result<()> {
        let none = self.store();
        let probe = Probe::new(self.around, &none).await?;
        let mut rows = self.read(left);
        let mut from = 0;
        while let Some(rows) = rows.next_compact(self.around.memory).await? {
            let (block, bytes) = self.around.left_block(rows)?;
            let to = from + block.rows.count;
            probe.emit_left(&block, &found[from..to]).await?;
            self.around.memory.shrink(bytes);
            from = to;
        }
        Ok(())
    }

    async fn copy(
        &self,
        files: &Arc<TemporaryFiles>,
        mut input: Input<'_>,
    ) -> Result<Arc<RowFile>> {
        let mut file = RowFile::new(files.clone(), self.around.program.left.schema.clone());
        while let Some(rows) = input.next_compact(self.around.memory).await? {
            let work = size::used(&rows.columns) / 16;
            file.push(&rows.batch(file.schema())?)?;
            self.around.emitter.worked(work).await;
        }
        Ok(Arc::new(file))
    }

    /// Opens a spill file as a join input. Its rows already have only the columns that the join needs.
    pub(super) fn read(&self, file: &Arc<RowFile>) -> Input<'_> {
        let (sizes, emitter) = (self.around.program.sizes, self.around.emitter);
        Input::new(file.stream(), None, sizes, emitter)
    }
}
