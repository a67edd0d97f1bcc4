//! Returns every free block of a shard's file to the file system, for `VACUUM` and on a full disk.

use std::ops::Range;

use super::{StoreFile, WINDOW_BYTES};
use crate::io::IoError;
use crate::store::extent::{BLOCK_BYTES, FIRST_BLOCK};

fn offset_of(block: u32) -> u64 {
    assert!(block >= FIRST_BLOCK, "the roots are never released");
    u64::from(block) * BLOCK_BYTES as u64
}

impl StoreFile {
    /// Punches holes for all free blocks. With `erases`, they are overwritten with zeros if the file system cannot do
    /// that, and the file is synced. The caller must keep other tasks from writing to the file.
    pub async fn release_all(&self, erases: bool) -> Result<(), IoError> {
        if !self.has_unreleased.replace(false) && !erases {
            return Ok(());
        }
        let (mut from, end) = (0, self.blocks.borrow().end());
        loop {
            let Some(run) = self.blocks.borrow().free_run(from) else {
                break;
            };
            from = run.end;
            self.release(offset_of(run.start)..offset_of(run.end), erases)
                .await?;
        }
        // An earlier start may have used blocks beyond the last extent.
        let length = self
            .io
            .size(self.file)
            .await?
            .next_multiple_of(BLOCK_BYTES as u64);
        self.release(offset_of(end)..length, erases).await?;
        assert_eq!(
            self.blocks.borrow().end(),
            end,
            "no block was allocated meanwhile"
        );
        if erases { self.sync().await } else { Ok(()) }
    }

    async fn release(&self, bytes: Range<u64>, erases: bool) -> Result<(), IoError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let released = self
            .io
            .release(self.file, bytes.start, bytes.end - bytes.start)
            .await;
        if released.is_ok() || !erases {
            return Ok(());
        }
        for offset in bytes.clone().step_by(WINDOW_BYTES) {
            let mut zeros = self
                .io
                .buffer(WINDOW_BYTES.min((bytes.end - offset) as usize));
            zeros.fill(0);
            let (written, zeros) = self.io.write(self.file, offset, zeros).await;
            self.io.recycle(zeros);
            written?;
        }
        Ok(())
    }
}
