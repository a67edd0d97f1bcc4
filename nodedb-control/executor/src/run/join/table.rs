//! A hash table over rows of a store.
//!
//! Rows whose hashes have the same prefix are a chain in the order in which they came. A row's node has a
//! part of its hash, so that the keys of few others are looked at; a chain's head has a small
//! filter, so that most rows without a match are done with it. The table is made of pieces that
//! are filled one at a time, which keeps every step short.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use nodedb_types::simd::cache::prefetch;

use super::block::hashes;
use super::column::Column;
use super::emitter::Emitter;
use super::store::{NONE, Store, id, place};

/// The maximum number of bytes per row that the join's hash table uses: one node and up to two bucket heads.
pub(super) const BYTES_PER_ROW: usize = size_of::<Link>() + 2 * size_of::<Head>();

const HEADS_PER_PIECE_BITS: u32 = 15;
/// The nodes of a table with fewer bits stay in the processor's cache.
const PREFETCHED_BITS_MIN: u32 = 16;

struct Head {
    first: AtomicU32,
    /// A bit for every hash of the chain.
    filter: u32,
}

#[derive(Clone, Copy)]
pub(super) struct Node {
    /// The low 32 bits of the hash of this row's join key.
    pub tag: u32,
    pub next: u32,
}

/// A [`Node`] as it is stored. Several threads may call [`Table::skip`].
struct Link {
    tag: u32,
    next: AtomicU32,
}

pub(super) struct Table {
    heads: Vec<Vec<Head>>,
    /// Bits of a hash that choose the chain.
    bits: u32,
    /// By block and position; a block without rows in the table has none.
    nodes: Vec<Vec<Link>>,
}

/// A predicate that selects the rows to include in a hash table, given their block and position.
pub(super) trait Members: Fn(usize, usize) -> bool + Send + Sync {}
impl<F: Fn(usize, usize) -> bool + Send + Sync> Members for F {}

/// Chosen by the bits above the tag, because the tag of a single integer is not mixed.
fn bit(hash: u64) -> u32 {
    1 << ((hash >> 32) & 31)
}

impl Table {
    /// Builds a hash table on `columns` over the stored rows that `members` selects by block and position.
    pub(super) async fn new(
        store: &Store,
        columns: &[&Vec<Column>],
        members: impl Members,
        emitter: &Emitter,
    ) -> Table {
        let mut counts = Vec::with_capacity(store.counts.len());
        for (block, rows) in store.counts.iter().enumerate() {
            counts.push((0..*rows).filter(|row| members(block, *row)).count());
            emitter.worked(rows / 4).await;
        }
        let rows: usize = counts.iter().sum();
        // All rows are in one chain when nothing tells them apart.
        let is_one_chain = columns.is_empty() || rows < 2;
        let chains = if is_one_chain {
            1
        } else {
            rows.next_power_of_two()
        };
        let mut table = Table {
            heads: Vec::new(),
            bits: chains.ilog2(),
            nodes: counts.iter().map(|_| Vec::new()).collect(),
        };
        let empty = |_| Head {
            first: NONE.into(),
            filter: 0,
        };
        for piece in (0..chains).step_by(1 << HEADS_PER_PIECE_BITS) {
            let heads = (chains - piece).min(1 << HEADS_PER_PIECE_BITS);
            table.heads.push((0..heads).map(empty).collect());
            emitter.worked(heads / 8).await;
        }
        // From the last row to the first, since each goes to the front of its chain.
        for (block, members_count) in counts.iter().enumerate().rev() {
            if *members_count > 0 {
                let keys = columns.iter().map(|column| &column[block]);
                let hashes = hashes(keys, store.counts[block]);
                table.fill(block, &hashes, &members);
                emitter.worked(hashes.len() * (2 + columns.len())).await;
            }
        }
        table
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.iter().all(Vec::is_empty)
    }

    fn fill(&mut self, block: usize, hashes: &[u64], members: &impl Members) {
        let unlinked = |hash: &u64| Link {
            tag: *hash as u32,
            next: NONE.into(),
        };
        let mut nodes: Vec<Link> = hashes.iter().map(unlinked).collect();
        for (row, hash) in hashes.iter().enumerate().rev() {
            if members(block, row) {
                let head = self.head_mut(*hash);
                nodes[row].next = std::mem::replace(&mut head.first, id(block, row).into());
                head.filter |= bit(*hash);
            }
        }
        self.nodes[block] = nodes;
    }

    fn chain(&self, hash: u64) -> (usize, usize) {
        // Two shifts, because no bits may be asked for.
        let chain = ((hash >> 1) >> (63 - self.bits)) as usize;
        (
            chain >> HEADS_PER_PIECE_BITS,
            chain & ((1 << HEADS_PER_PIECE_BITS) - 1),
        )
    }

    fn head(&self, hash: u64) -> &Head {
        let (piece, at) = self.chain(hash);
        &self.heads[piece][at]
    }

    fn head_mut(&mut self, hash: u64) -> &mut Head {
        let (piece, at) = self.chain(hash);
        &mut self.heads[piece][at]
    }

    /// Returns the id of the first row in the hash bucket for `hash`, or [`NONE`] if no stored row can have that hash.
    pub(super) fn first(&self, hash: u64) -> u32 {
        let head = self.head(hash);
        if head.filter & bit(hash) == 0 {
            return NONE;
        }
        head.first.load(Relaxed)
    }

    /// Begins to load the nodes of `ids`, which may contain [`NONE`]. The walk along a chain would wait for each of them.
    pub(super) fn prefetch(&self, ids: &[u32]) {
        if self.bits >= PREFETCHED_BITS_MIN {
            for id in ids.iter().filter(|id| **id != NONE) {
                let (block, row) = place(*id);
                prefetch(&self.nodes[block][row..=row]);
            }
        }
    }

    pub(super) fn node(&self, id: u32) -> Node {
        let (block, row) = place(id);
        let link = &self.nodes[block][row];
        Node {
            tag: link.tag,
            next: link.next.load(Relaxed),
        }
    }

    /// Unlinks the rows between `previous` and `next` from the chain for `hash`. If `previous` is [`NONE`], `next` becomes
    /// the first row of the chain.
    ///
    /// No thread may need the unlinked rows again. Concurrent calls may link such rows again, but they lose no other row.
    pub(super) fn skip(&self, hash: u64, previous: u32, next: u32) {
        if previous == NONE {
            self.head(hash).first.store(next, Relaxed);
        } else {
            let (block, row) = place(previous);
            self.nodes[block][row].next.store(next, Relaxed);
        }
    }
}
