//! Compresses extents where that saves blocks of a shard's file. Pages in memory are never
//! compressed.
//!
//! A compressed extent begins with 4 bytes: the length of a row log segment after [delta
//! encoding](super::delta), or 0 for other content. The deltas, or the content, are cut into chunks
//! of [`CHUNK_BYTES`], so that a turn compresses at most one. Each chunk has its stored length (4
//! bytes) and its bytes. They are in Snappy's raw format, or uncompressed if Snappy saves less than
//! an eighth. Zeros fill the last block.

use snap::raw::{Decoder, Encoder, max_compress_len};

use super::delta::{delta_decode, delta_encode};
use super::extent::{BLOCK_BYTES, EXTENT_BYTES_MAX};
use crate::pace::Budget;

const CHUNK_BYTES: usize = 32 << 10;
const LENGTH_BYTES: usize = 4;
/// Bytes that a unit pays for when they are delta-encoded, when they are compressed, and when
/// content is made of them again.
const DELTA_ENCODED_PER_UNIT: usize = 300;
const COMPRESSED_PER_UNIT: usize = 50;
const DECOMPRESSED_PER_UNIT: usize = 150;

/// The cost in work units of decompressing content whose uncompressed size is `bytes`.
pub fn decompress_units(bytes: usize) -> u32 {
    (bytes / DECOMPRESSED_PER_UNIT) as u32
}

/// Compresses the content of extents, and reuses its buffers from one extent to the next.
pub struct Compressor {
    encoder: Encoder,
    deltas: Vec<u8>,
    compressed: Vec<u8>,
}

impl Default for Compressor {
    fn default() -> Compressor {
        Compressor {
            encoder: Encoder::new(),
            deltas: Vec::new(),
            compressed: Vec::new(),
        }
    }
}

impl Compressor {
    /// Compresses `content` for a shard's file and pads it to whole blocks. Returns `None` if that would not save a block.
    /// The caller should [recycle](Compressor::recycle) the returned buffer.
    ///
    /// Set `is_segment` if `content` is a segment of the row store. Its rows are then delta-encoded first.
    pub async fn compress(
        &mut self,
        content: &[u8],
        is_segment: bool,
        budget: &Budget,
    ) -> Option<Vec<u8>> {
        assert!(!content.is_empty(), "an extent has content");
        let bytes_max = (content.len() - 1) / BLOCK_BYTES * BLOCK_BYTES;
        if bytes_max == 0 {
            return None;
        }
        self.deltas.clear();
        let mut chunks = content;
        if is_segment {
            spend(budget, content.len() / DELTA_ENCODED_PER_UNIT).await;
            if delta_encode(content, &mut self.deltas) {
                chunks = &self.deltas;
            } else {
                self.deltas.clear()
            }
        }
        self.compressed.clear();
        let deltas = self.deltas.len() as u32;
        self.compressed.extend_from_slice(&deltas.to_le_bytes());
        for chunk in chunks.chunks(CHUNK_BYTES) {
            if self.compressed.len() > bytes_max {
                return None;
            }
            put_chunk(chunk, &mut self.encoder, &mut self.compressed);
            spend(budget, chunk.len() / COMPRESSED_PER_UNIT).await;
        }
        let bytes = self.compressed.len().next_multiple_of(BLOCK_BYTES);
        self.compressed.resize(bytes, 0);
        (bytes <= bytes_max).then(|| std::mem::take(&mut self.compressed))
    }

    pub fn recycle(&mut self, compressed: Vec<u8>) {
        self.compressed = compressed;
    }
}

async fn spend(budget: &Budget, units: usize) {
    if !budget.spend(units as u32 + 1) {
        budget.turn().await;
    }
}

fn put_chunk(chunk: &[u8], encoder: &mut Encoder, out: &mut Vec<u8>) {
    assert!(
        chunk.len() <= CHUNK_BYTES,
        "a reader cuts the content at the same places"
    );
    let from = out.len() + LENGTH_BYTES;
    out.resize(from + max_compress_len(chunk.len()), 0);
    let len = encoder.compress(chunk, &mut out[from..]);
    let mut len = len.expect("there is room for what cannot be compressed");
    // What is hardly shorter is not worth the time that reading it would take.
    if len > chunk.len() / 8 * 7 {
        len = chunk.len();
        out[from..from + len].copy_from_slice(chunk);
    }
    out.truncate(from + len);
    out[from - LENGTH_BYTES..from].copy_from_slice(&(len as u32).to_le_bytes());
}

/// Decompresses `stored` into `content`. Returns false if the stored bytes are invalid.
pub fn decompress(stored: &[u8], content: &mut [u8]) -> bool {
    let Some((len, chunks)) = stored.split_first_chunk() else {
        return false;
    };
    match u32::from_le_bytes(*len) as usize {
        0 => take_chunks(chunks, content),
        len if len > EXTENT_BYTES_MAX => false,
        len => {
            let mut deltas = vec![0; len];
            take_chunks(chunks, &mut deltas) && delta_decode(&deltas, content)
        }
    }
}

fn take_chunks(mut stored: &[u8], content: &mut [u8]) -> bool {
    content.chunks_mut(CHUNK_BYTES).all(|chunk| {
        let Some((len, rest)) = stored.split_first_chunk() else {
            return false;
        };
        let Some((bytes, rest)) = rest.split_at_checked(u32::from_le_bytes(*len) as usize) else {
            return false;
        };
        stored = rest;
        if bytes.len() == chunk.len() {
            chunk.copy_from_slice(bytes);
            return true;
        }
        let len = Decoder::new().decompress(bytes, chunk);
        len.is_ok_and(|len| len == chunk.len())
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use proptest::prelude::*;

    use super::*;

    fn compress(content: &[u8], is_segment: bool) -> Option<Vec<u8>> {
        let budget = Budget::new(u32::MAX);
        let mut compressor = Compressor::default();
        let compression = pin!(compressor.compress(content, is_segment, &budget));
        match compression.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(compressed) => compressed,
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
            let Some(mut stored) = compress(&content, is_segment) else {
                prop_assert!(len <= BLOCK_BYTES);
                return Ok(());
            };
            prop_assert!(stored.len().is_multiple_of(BLOCK_BYTES));
            prop_assert!(stored.len() < len);
            let mut found = vec![9; len];
            prop_assert!(decompress(&stored, &mut found));
            prop_assert_eq!(&found, &content);
            // Nothing that lies in a file makes it panic.
            let at = at.index(stored.len());
            stored[at] = byte;
            decompress(&stored, &mut found);
            decompress(&stored[..at], &mut found);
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
    fn what_saves_no_block_stays_as_it_is() {
        assert_eq!(compress(&noise(200_000), false), None);
        assert_eq!(compress(&noise(BLOCK_BYTES), false), None);
        let blocks = |content: &[u8]| compress(content, false).map(|p| p.len() / BLOCK_BYTES);
        assert_eq!(blocks(&[0; BLOCK_BYTES]), None);
        assert_eq!(blocks(&[0; BLOCK_BYTES + 1]), Some(1));
    }

    #[test]
    fn of_a_segment_the_rows_are_left() {
        let content = segment(&noise(32_000), 64);
        assert_eq!(content.len(), 60_000);
        let stored = compress(&content, true).expect("it saves blocks");
        assert_eq!(stored.len(), 5 * BLOCK_BYTES);
        let mut found = vec![0; content.len()];
        assert!(decompress(&stored, &mut found));
        assert_eq!(found, content);
    }
}
