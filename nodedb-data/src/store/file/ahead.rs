//! Concurrent reads for the load of a checkpoint.
//!
//! After many checkpoints, the pages of a table are scattered over the file. Read one after the other, each would add the
//! disk's latency to the time of a start.

use nodedb_types::Result;

use super::{ExtentReader, WINDOW_BYTES};
use crate::store::extent::{BLOCK_BYTES, Extent};

/// How many extents are read at once.
pub(super) const EXTENTS_AHEAD: usize = 32;

impl ExtentReader<'_> {
    /// Reads up to [`EXTENTS_AHEAD`] extents, for which the caller then calls [`ExtentReader::get`] in the same order.
    /// Adjacent extents share a read.
    pub(super) async fn read_ahead(&mut self, extents: impl Iterator<Item = Extent>) -> Result<()> {
        let mut ranges: Vec<(u64, usize)> = Vec::new();
        for extent in extents.take(EXTENTS_AHEAD) {
            let offset = u64::from(extent.block) * BLOCK_BYTES as u64;
            let bytes = extent.blocks() as usize * BLOCK_BYTES;
            match ranges.last_mut() {
                Some((start, len))
                    if *start + *len as u64 == offset && *len + bytes <= WINDOW_BYTES =>
                {
                    *len += bytes
                }
                _ if bytes <= WINDOW_BYTES => ranges.push((offset, bytes)),
                _ => {}
            }
        }
        let buffers = self.file.io.read_ranges(self.file.file, &ranges).await?;
        self.ahead = ranges.iter().map(|range| range.0).zip(buffers).collect();
        Ok(())
    }

    /// If a range that begins at `offset` was read ahead, makes it the window.
    pub(super) fn use_ahead(&mut self, offset: u64) {
        if let Some(buf) = self.ahead.remove(&offset) {
            self.file
                .io
                .recycle(std::mem::replace(&mut self.window, buf));
            self.start = offset;
        }
    }
}
