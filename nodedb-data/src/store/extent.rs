//! Allocates space in a shard's file.
//!
//! The file consists of blocks of [`BLOCK_BYTES`]. An [`Extent`] is a run of blocks with a length
//! and a checksum. Its life cycle keeps every block that a durable root names from being
//! overwritten:
//!
//! 1. The [`BlockAllocator`] gives out free blocks.
//! 2. A structure in memory owns the extent as an [`OwnedExtent`].
//! 3. When that is dropped (the page was changed, the run was merged), the extent goes on the
//!    [`PendingFreeList`]. The last checkpoint may still name it.
//! 4. The next checkpoint takes the list when it begins, and frees the extents once its own root is
//!    durable.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::file::OpenFile;

/// The size of a block in bytes. A block is the unit of allocation in a shard's file.
pub const BLOCK_BYTES: usize = 8192;
/// The maximum size of an extent in bytes. It is large enough for the largest row together with its key and header.
pub const EXTENT_BYTES_MAX: usize = 1 << 20;
/// The number of the first block of a shard's file that can be allocated for data. Blocks 0 and 1 are reserved for the
/// checkpoint roots, from which recovery finds the checkpoint.
pub const FIRST_BLOCK: u32 = 2;
/// Free runs that are looked at for a fit before the file is made longer.
const RUNS_TRIED: usize = 64;

/// Bits of an encoded extent that hold the bytes of its content; those above hold its compressed
/// blocks.
const BYTES_BITS: u32 = 21;

const _: () = assert!(EXTENT_BYTES_MAX < 1 << BYTES_BITS);
const _: () = assert!(EXTENT_BYTES_MAX / BLOCK_BYTES <= u8::MAX as usize);

/// A contiguous run of blocks in a shard's file, with the length and the checksum of its content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Extent {
    pub block: u32,
    /// The size of the extent's content in bytes. It is never 0.
    pub bytes: u32,
    /// The number of blocks that the extent takes if it is compressed (see [`super::compression`]), or 0 if it is not
    /// compressed.
    pub compressed: u8,
    /// The CRC-32C of the stored bytes.
    pub crc: u32,
}

impl Extent {
    /// The size in bytes of an encoded `Extent`, which is only the reference to a run of file blocks. It has 4 bytes for
    /// the first block's number, 4 for the fields `bytes` and `compressed` together, and 4 for the CRC-32C.
    pub const ENCODED: usize = 12;

    pub fn blocks(self) -> u32 {
        match self.compressed {
            0 => self.bytes.div_ceil(BLOCK_BYTES as u32),
            blocks => u32::from(blocks),
        }
    }

    /// The number of bytes on disk that this extent's checksum covers. Without compression it is the size of the content.
    /// With compression it is the size of all the extent's blocks, including padding.
    pub fn stored_bytes(self) -> usize {
        match self.compressed {
            0 => self.bytes as usize,
            blocks => usize::from(blocks) * BLOCK_BYTES,
        }
    }

    /// Whether `bytes` match the extent's checksum.
    pub fn holds(self, bytes: &[u8]) -> bool {
        crc32c::crc32c(bytes) == self.crc
    }

    pub fn encode(self, out: &mut Vec<u8>) {
        let size = self.bytes | u32::from(self.compressed) << BYTES_BITS;
        out.extend_from_slice(&self.block.to_le_bytes());
        out.extend_from_slice(&size.to_le_bytes());
        out.extend_from_slice(&self.crc.to_le_bytes());
    }

    /// Decodes the reference to a run of file blocks: its position, size and checksum. Returns `None` for invalid bytes.
    pub fn decode(bytes: &[u8]) -> Option<Extent> {
        let (block, rest) = bytes.split_first_chunk()?;
        let (size, rest) = rest.split_first_chunk()?;
        let (crc, []) = rest.split_first_chunk()? else {
            return None;
        };
        let size = u32::from_le_bytes(*size);
        let extent = Extent {
            block: u32::from_le_bytes(*block),
            bytes: size % (1 << BYTES_BITS),
            compressed: u8::try_from(size >> BYTES_BITS).ok()?,
            crc: u32::from_le_bytes(*crc),
        };
        // A compressed extent takes fewer blocks than its content would.
        let fits = (1..=EXTENT_BYTES_MAX as u32).contains(&extent.bytes)
            && (extent.compressed == 0
                || extent.blocks() < extent.bytes.div_ceil(BLOCK_BYTES as u32))
            && extent.block.checked_add(extent.blocks()).is_some();
        (fits && extent.block >= FIRST_BLOCK).then_some(extent)
    }
}

/// The total size in bytes of the blocks that these extents occupy.
pub fn bytes_of(extents: &[Extent]) -> u64 {
    let blocks = extents.iter().map(|extent| u64::from(extent.blocks()));
    blocks.sum::<u64>() * BLOCK_BYTES as u64
}

/// The list of extents that are waiting to be freed. Nothing in memory uses them any more, but the last checkpoint may
/// still refer to them.
#[derive(Default)]
pub struct PendingFreeList {
    extents: RefCell<Vec<Extent>>,
    file: Option<OpenFile>,
}

impl PendingFreeList {
    pub fn of(file: OpenFile) -> PendingFreeList {
        PendingFreeList {
            extents: RefCell::default(),
            file: Some(file),
        }
    }

    /// The shard's file, whose unused blocks this list collects. It is `None` in tests that need no file.
    pub fn file(&self) -> Option<&OpenFile> {
        self.file.as_ref()
    }

    pub fn bytes(&self) -> u64 {
        bytes_of(&self.extents.borrow())
    }

    pub fn take(&self) -> Vec<Extent> {
        self.extents.take()
    }

    pub fn put_back(&self, extents: Vec<Extent>) {
        self.extents.borrow_mut().extend(extents);
    }
}

/// The owning handle for an extent (a run of blocks in a shard's file). Dropping it only queues the blocks to be freed,
/// because the last checkpoint may still refer to them.
pub struct OwnedExtent {
    extent: Extent,
    pending_free: Rc<PendingFreeList>,
}

impl OwnedExtent {
    pub fn new(extent: Extent, pending_free: &Rc<PendingFreeList>) -> OwnedExtent {
        OwnedExtent {
            extent,
            pending_free: pending_free.clone(),
        }
    }

    pub fn extent(&self) -> Extent {
        self.extent
    }

    pub fn pending_free(&self) -> &Rc<PendingFreeList> {
        &self.pending_free
    }
}

impl Drop for OwnedExtent {
    fn drop(&mut self) {
        self.pending_free.extents.borrow_mut().push(self.extent);
    }
}

/// Tracks the free blocks of a shard's file, and allocates contiguous runs of them.
#[derive(Debug)]
pub struct BlockAllocator {
    /// Runs by their first block, with their lengths; no two of them touch.
    free: BTreeMap<u32, u32>,
    /// Blocks from here on are free.
    end: u32,
    /// Blocks from here on have not been used since the start.
    used_to: u32,
}

impl Default for BlockAllocator {
    fn default() -> BlockAllocator {
        BlockAllocator {
            free: BTreeMap::new(),
            end: FIRST_BLOCK,
            used_to: FIRST_BLOCK,
        }
    }
}

impl BlockAllocator {
    /// Creates the allocator for a file in which these extents are in use. Returns `None` if two of them overlap.
    pub fn around(mut extents: Vec<Extent>) -> Option<BlockAllocator> {
        extents.sort_unstable_by_key(|p| p.block);
        let mut map = BlockAllocator::default();
        for extent in extents {
            let gap = extent.block.checked_sub(map.end)?;
            if gap > 0 {
                map.free.insert(map.end, gap);
            }
            map.end = extent.block + extent.blocks();
        }
        map.used_to = map.end;
        Some(map)
    }

    /// Allocates `count` contiguous blocks and returns the first. Returns `None` if the file cannot grow any more.
    pub fn allocate(&mut self, count: u32) -> Option<u32> {
        assert!(count > 0, "an extent has a block");
        let fit = self
            .free
            .iter()
            .take(RUNS_TRIED)
            .find(|(_, l)| **l >= count);
        if let Some((&first, &len)) = fit {
            self.free.remove(&first);
            if len > count {
                self.free.insert(first + count, len - count);
            }
            return Some(first);
        }
        let first = self.end;
        self.end = first.checked_add(count)?;
        self.used_to = self.used_to.max(self.end);
        Some(first)
    }

    pub fn release(&mut self, extent: Extent) {
        self.put_back(extent.block, extent.blocks());
    }

    /// Allocates the next run of free blocks at or after `from`. Returns its first block and its length.
    ///
    /// Free space at the end of the file also counts as a run, up to the highest block used since startup.
    pub fn take_run(&mut self, from: u32) -> Option<(u32, u32)> {
        if let Some((&first, &len)) = self.free.range(from..).next() {
            self.free.remove(&first);
            return Some((first, len));
        }
        let (first, end) = (self.end, self.used_to);
        if first < from || first == end {
            return None;
        }
        self.end = end;
        Some((first, end - first))
    }

    /// Returns the first run of free blocks that begins at or after `from` and lies before the last extent in use.
    pub fn free_run(&self, from: u32) -> Option<std::ops::Range<u32>> {
        let (&first, &len) = self.free.range(from..).next()?;
        Some(first..first + len)
    }

    /// Frees a run of blocks.
    pub fn put_back(&mut self, mut first: u32, mut len: u32) {
        assert!(first >= FIRST_BLOCK, "the roots are never freed");
        assert!(
            len > 0 && first + len <= self.end,
            "freed blocks were allocated"
        );
        assert!(
            self.free.range(first..first + len).next().is_none(),
            "a block is freed once"
        );
        if let Some((&before, &before_len)) = self.free.range(..first).next_back() {
            assert!(before + before_len <= first, "a block is freed once");
            if before + before_len == first {
                self.free.remove(&before);
                (first, len) = (before, before_len + len);
            }
        }
        if let Some(after_len) = self.free.remove(&(first + len)) {
            len += after_len;
        }
        if first + len == self.end {
            self.end = first;
        } else {
            self.free.insert(first, len);
        }
    }

    /// The length of the shard's file in blocks, up to the end of the last extent in use. It includes the root blocks and
    /// any free blocks in between.
    pub fn end(&self) -> u32 {
        self.end
    }

    /// The number of free blocks in the shard's file, not counting those after the last block in use.
    pub fn free(&self) -> u64 {
        self.free.values().map(|&len| u64::from(len)).sum()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn extent(block: u32, blocks: u32) -> Extent {
        Extent {
            block,
            bytes: blocks * BLOCK_BYTES as u32,
            compressed: 0,
            crc: 0,
        }
    }

    proptest! {
        #[test]
        fn no_block_is_given_twice(steps in prop::collection::vec((0u32..6, 0usize..30), 1..200)) {
            let mut map = BlockAllocator::default();
            let mut held: Vec<Extent> = Vec::new();
            for (count, at) in steps {
                if count == 0 && !held.is_empty() {
                    map.release(held.swap_remove(at % held.len()));
                } else {
                    let count = count.max(1);
                    held.push(extent(map.allocate(count).unwrap(), count));
                }
                let again = BlockAllocator::around(held.clone()).expect("extents do not overlap");
                prop_assert_eq!(&again.free, &map.free);
                prop_assert_eq!(again.end, map.end);
            }
            held.into_iter().for_each(|p| map.release(p));
            prop_assert_eq!((map.end(), map.free()), (FIRST_BLOCK, 0));
        }
    }

    #[test]
    fn extents_are_read_back_and_nonsense_is_refused() {
        let compressed = |blocks| Extent {
            compressed: blocks,
            ..extent(7, 128)
        };
        for one in [extent(7, 3), compressed(1), compressed(127)] {
            let mut bytes = Vec::new();
            one.encode(&mut bytes);
            assert_eq!(Extent::decode(&bytes), Some(one));
            assert_eq!(Extent::decode(&bytes[..11]), None);
        }
        assert_eq!(
            (compressed(5).blocks(), compressed(5).stored_bytes()),
            (5, 40_960)
        );
        let wrong = [
            extent(1, 1),
            extent(u32::MAX, 2),
            extent(9, 0),
            extent(9, 200),
        ];
        for wrong in wrong.into_iter().chain([compressed(128), compressed(200)]) {
            let mut bytes = Vec::new();
            wrong.encode(&mut bytes);
            assert_eq!(Extent::decode(&bytes), None, "{wrong:?}");
        }
        assert!(BlockAllocator::around(vec![extent(2, 2), extent(3, 1)]).is_none());
    }

    #[test]
    fn free_runs_are_taken_one_after_the_other() {
        let mut map = BlockAllocator::default();
        let extents = [2, 1, 3, 1, 4].map(|count| extent(map.allocate(count).unwrap(), count));
        for at in [0, 2, 4] {
            map.release(extents[at]);
        }
        let (mut from, mut found) = (0, Vec::new());
        while let Some((first, len)) = map.take_run(from) {
            found.push((first, len));
            from = first + len;
            // Other writers may use the remaining space meanwhile.
            let other = map.allocate(1).unwrap();
            assert!(!(first..first + len).contains(&other));
            map.put_back(first, len);
        }
        assert_eq!(found, [(2, 2), (6, 2), (9, 4)]);
        assert_eq!((map.end(), map.free()), (9, 2));
    }

    #[test]
    fn unreferenced_extents_are_pending_free() {
        let pending_free = Rc::new(PendingFreeList::default());
        let stored = OwnedExtent::new(extent(4, 1), &pending_free);
        assert!(pending_free.take().is_empty());
        drop(stored);
        assert_eq!(pending_free.take(), [extent(4, 1)]);
    }
}
