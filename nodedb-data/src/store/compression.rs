//! Packed pieces: compressed where that saves slots of a shard's file. Content in memory is never
//! packed.
//!
//! In the file stands first how many bytes the versions of a segment are once they are
//! [condensed](super::delta), 0 for any other content (4 bytes). These bytes, or the content, are
//! cut into blocks of [`BLOCK_BYTES`], so that no turn of a core compresses more than one. For each
//! block there are its length as it is stored (4 bytes) and its bytes: in Snappy's raw format, or as
//! they are where that saves less than an eighth. Zeros fill the last slot.

use snap::raw::{Decoder, Encoder, max_compress_len};

use super::delta::{condense, expand};
use super::extent::{PIECE_BYTES_MAX, SLOT_BYTES};
use crate::pace::Budget;

const BLOCK_BYTES: usize = 32 << 10;
const LENGTH_BYTES: usize = 4;
/// Bytes that a unit pays for when they are condensed, when they are compressed, and when content is
/// made of them again.
const CONDENSED_PER_UNIT: usize = 300;
const COMPRESSED_PER_UNIT: usize = 50;
const UNPACKED_PER_UNIT: usize = 150;

/// Units for unpacking so many bytes of content.
pub fn unpack_units(bytes: usize) -> u32 {
    (bytes / UNPACKED_PER_UNIT) as u32
}

/// Packs content, and keeps the memory for it from piece to piece.
pub struct Packer {
    encoder: Encoder,
    condensed: Vec<u8>,
    packed: Vec<u8>,
}

impl Default for Packer {
    fn default() -> Packer {
        Packer {
            encoder: Encoder::new(),
            condensed: Vec::new(),
            packed: Vec::new(),
        }
    }
}

impl Packer {
    /// The content as it is to be stored, in whole slots; `None` when that saves none. The memory is
    /// to be [given back](Packer::recycle). `is_segment`: the content is versions of rows.
    pub async fn pack(
        &mut self,
        content: &[u8],
        is_segment: bool,
        budget: &Budget,
    ) -> Option<Vec<u8>> {
        let bytes_max = (content.len() - 1) / SLOT_BYTES * SLOT_BYTES;
        if bytes_max == 0 {
            return None;
        }
        self.condensed.clear();
        let mut blocks = content;
        if is_segment {
            spend(budget, content.len() / CONDENSED_PER_UNIT).await;
            match condense(content, &mut self.condensed) {
                true => blocks = &self.condensed,
                false => self.condensed.clear(),
            }
        }
        self.packed.clear();
        let condensed = self.condensed.len() as u32;
        self.packed.extend_from_slice(&condensed.to_le_bytes());
        for block in blocks.chunks(BLOCK_BYTES) {
            if self.packed.len() > bytes_max {
                return None;
            }
            put_block(block, &mut self.encoder, &mut self.packed);
            spend(budget, block.len() / COMPRESSED_PER_UNIT).await;
        }
        let bytes = self.packed.len().next_multiple_of(SLOT_BYTES);
        self.packed.resize(bytes, 0);
        (bytes <= bytes_max).then(|| std::mem::take(&mut self.packed))
    }

    pub fn recycle(&mut self, packed: Vec<u8>) {
        self.packed = packed;
    }
}

async fn spend(budget: &Budget, units: usize) {
    if !budget.spend(units as u32 + 1) {
        budget.turn().await;
    }
}

fn put_block(block: &[u8], encoder: &mut Encoder, out: &mut Vec<u8>) {
    let from = out.len() + LENGTH_BYTES;
    out.resize(from + max_compress_len(block.len()), 0);
    let len = encoder.compress(block, &mut out[from..]);
    let mut len = len.expect("there is room for what cannot be compressed");
    // What is hardly shorter is not worth the time that reading it would take.
    if len > block.len() / 8 * 7 {
        len = block.len();
        out[from..from + len].copy_from_slice(block);
    }
    out.truncate(from + len);
    out[from - LENGTH_BYTES..from].copy_from_slice(&(len as u32).to_le_bytes());
}

/// Fills `content` from what was stored of it; false when that cannot be.
pub fn unpack(stored: &[u8], content: &mut [u8]) -> bool {
    let Some((len, blocks)) = stored.split_first_chunk() else {
        return false;
    };
    match u32::from_le_bytes(*len) as usize {
        0 => take_blocks(blocks, content),
        len if len > PIECE_BYTES_MAX => false,
        len => {
            let mut condensed = vec![0; len];
            take_blocks(blocks, &mut condensed) && expand(&condensed, content)
        }
    }
}

fn take_blocks(mut stored: &[u8], content: &mut [u8]) -> bool {
    content.chunks_mut(BLOCK_BYTES).all(|block| {
        let Some((len, rest)) = stored.split_first_chunk() else {
            return false;
        };
        let Some((bytes, rest)) = rest.split_at_checked(u32::from_le_bytes(*len) as usize) else {
            return false;
        };
        stored = rest;
        if bytes.len() == block.len() {
            block.copy_from_slice(bytes);
            return true;
        }
        let len = Decoder::new().decompress(bytes, block);
        len.is_ok_and(|len| len == block.len())
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use proptest::prelude::*;

    use super::*;

    fn pack(content: &[u8], is_segment: bool) -> Option<Vec<u8>> {
        let budget = Budget::new(u32::MAX);
        let mut packer = Packer::default();
        let packing = pin!(packer.pack(content, is_segment, &budget));
        match packing.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(packed) => packed,
            Poll::Pending => panic!("there is a budget for all of it"),
        }
    }

    proptest! {
        #[test]
        fn content_is_read_back(
            words in prop::collection::vec(0u8..4, 1..200),
            len in 1usize..300_000,
            is_segment in any::<bool>(),
            at in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let content: Vec<u8> = words.iter().copied().cycle().take(len).collect();
            let Some(mut stored) = pack(&content, is_segment) else {
                prop_assert!(len <= SLOT_BYTES);
                return Ok(());
            };
            prop_assert!(stored.len().is_multiple_of(SLOT_BYTES));
            prop_assert!(stored.len() < len);
            let mut found = vec![9; len];
            prop_assert!(unpack(&stored, &mut found));
            prop_assert_eq!(&found, &content);
            // Nothing that lies in a file makes it panic.
            let at = at.index(stored.len());
            stored[at] = byte;
            unpack(&stored, &mut found);
            unpack(&stored[..at], &mut found);
        }
    }

    /// Versions without a key whose rows are so many bytes each.
    fn segment(rows: &[u8], row_bytes: usize) -> Vec<u8> {
        let mut segment = Vec::new();
        for row in rows.chunks(row_bytes) {
            let mut header = [0; 56];
            header[40..44].copy_from_slice(&(row.len() as u32).to_le_bytes());
            segment.extend_from_slice(&header);
            segment.extend_from_slice(row);
            segment.resize(segment.len().next_multiple_of(8), 0);
        }
        segment
    }

    fn noise(bytes: usize) -> Vec<u8> {
        let mut word = 1u64;
        let noise = std::iter::repeat_with(|| {
            word = word.wrapping_mul(6_364_136_223_846_793_005);
            word = word.wrapping_add(1);
            (word >> 56) as u8
        });
        noise.take(bytes).collect()
    }

    #[test]
    fn what_saves_no_slot_stays_as_it_is() {
        assert_eq!(pack(&noise(200_000), false), None);
        assert_eq!(pack(&noise(SLOT_BYTES), false), None);
        let slots = |content: &[u8]| pack(content, false).map(|p| p.len() / SLOT_BYTES);
        assert_eq!(slots(&[0; SLOT_BYTES]), None);
        assert_eq!(slots(&[0; SLOT_BYTES + 1]), Some(1));
    }

    #[test]
    fn of_a_segment_the_rows_are_left() {
        let content = segment(&noise(32_000), 64);
        assert_eq!(content.len(), 60_000);
        let stored = pack(&content, true).expect("it saves slots");
        assert_eq!(stored.len(), 5 * SLOT_BYTES);
        let mut found = vec![0; content.len()];
        assert!(unpack(&stored, &mut found));
        assert_eq!(found, content);
    }
}
