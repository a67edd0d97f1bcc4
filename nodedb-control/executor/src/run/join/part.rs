//! Divides the inputs of a join whose right rows do not fit into memory (a grace hash join).
//!
//! Both inputs are divided by some bits of the hashes of their keys and written to temporary files.
//! Rows that match are in parts of the same number, so each pair of parts is a join of its own. A pair
//! whose right part still does not fit is divided again by the next bits.
//!
//! The rows of the result are those of a join in memory, in another order.

use std::sync::Arc;

use arrow::array::{ArrayRef, UInt32Array};
use arrow::buffer::NullBuffer;
use datafusion_common::Result;

use super::block::{Block, hashes, is_null};
use super::column::{Column, mixed};
use super::input::Rows;
use super::program::{Columns, Side};
use super::run::{Inputs, Refused, Run};
use super::store::Store;
use super::{JoinMode, size};
use crate::run::copy::take;
use crate::run::error::wrap;
use crate::run::row_file::RowFile;
use crate::run::temporary::TemporaryFiles;

/// Inputs are divided at most so many times. The last parts of 16 are a four billionth.
const DEPTH_MAX: u32 = 8;

const _: () = assert!(DEPTH_MAX * super::program::SIZES.part_bits <= u64::BITS);

/// One spilled partition of a grace hash join: the rows of both inputs whose key hashes share some bits.
pub(super) struct Part {
    left: Arc<RowFile>,
    right: Arc<RowFile>,
    depth: u32,
}

/// Rows of a block, with what divides them.
struct Divided<'a> {
    columns: Vec<ArrayRef>,
    keys: Vec<&'a Column>,
    joinable: &'a Option<NullBuffer>,
    count: usize,
}

impl Block {
    fn divided(&self) -> Divided<'_> {
        Divided {
            columns: self.rows.columns.clone(),
            keys: self.keys.iter().collect(),
            joinable: &self.joinable,
            count: self.rows.count,
        }
    }
}

impl Store {
    fn divided(&self, block: usize) -> Divided<'_> {
        Divided {
            columns: self.columns.iter().map(|c| c[block].clone()).collect(),
            keys: self.keys.iter().map(|key| &key[block]).collect(),
            joinable: &self.joinable[block],
            count: self.counts[block],
        }
    }
}

/// The parts of one input while they are written.
struct Parts {
    files: Vec<RowFile>,
    /// The hashes of the rows that can match, by part.
    hashes: Vec<Hashes>,
    /// Rows that cannot match go to the parts in turn.
    unmatchable: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Hashes {
    None,
    One(u64),
    Several,
}

impl Hashes {
    fn with(self, hash: u64) -> Hashes {
        match self {
            Hashes::None => Hashes::One(hash),
            Hashes::One(known) if known == hash => self,
            _ => Hashes::Several,
        }
    }
}

impl Parts {
    fn new(files: &Arc<TemporaryFiles>, columns: &Columns, count: usize) -> Parts {
        let file = |_| RowFile::new(files.clone(), columns.schema.clone());
        Parts {
            files: (0..count).map(file).collect(),
            hashes: vec![Hashes::None; count],
            unmatchable: 0,
        }
    }

    /// The rows of each part. `is_needed` is given a row's part and whether the row can match.
    fn choose(
        &mut self,
        rows: &Divided<'_>,
        bits: u32,
        depth: u32,
        is_needed: impl Fn(usize, bool) -> bool,
    ) -> Vec<Vec<u32>> {
        let count = self.files.len();
        let mut chosen = vec![Vec::new(); count];
        let hashes = hashes(rows.keys.iter().copied(), rows.count);
        for (row, hash) in hashes.iter().enumerate() {
            let is_joinable = !is_null(rows.joinable, row);
            let part = if is_joinable {
                // Hash tables use the bits as they are, so these must be others.
                (mixed(*hash, 1) >> (depth * bits)) as usize % count
            } else {
                self.unmatchable += 1;
                self.unmatchable % count
            };
            if !is_needed(part, is_joinable) {
                continue;
            }
            chosen[part].push(row as u32);
            if is_joinable {
                self.hashes[part] = self.hashes[part].with(*hash);
            }
        }
        chosen
    }
}

impl Run<'_> {
    /// Whether partitioning the inputs can split up the right rows. That requires join keys and a depth below the limit.
    pub(super) fn can_divide(&self, inputs: &Inputs<'_>) -> bool {
        !self.around.program.keys.is_empty() && inputs.depth < DEPTH_MAX
    }

    pub(super) fn inputs(&self, part: Part) -> Inputs<'_> {
        Inputs {
            left: self.read(&part.left),
            left_file: Some(part.left),
            right: self.read(&part.right),
            depth: part.depth,
        }
    }

    /// Partitions both inputs into temporary files by the hashes of their keys. `store` has the right rows read so far, and
    /// `refused` the next block, which did not fit.
    pub(super) async fn divide(
        &self,
        files: &Arc<TemporaryFiles>,
        store: Store,
        refused: Refused,
        mut inputs: Inputs<'_>,
    ) -> Result<Vec<Part>> {
        let program = self.around.program;
        let (mode, depth) = (program.mode, inputs.depth);
        let count = 1 << program.sizes.part_bits;

        // A right row that cannot match is needed only where it is shown for that.
        let shows_unmatched =
            matches!(mode, JoinMode::Right | JoinMode::Full | JoinMode::RightAnti);
        let is_needed = |_, is_joinable| is_joinable || shows_unmatched;
        let mut right = Parts::new(files, &program.right, count);
        for block in 0..store.counts.len() {
            self.write(&mut right, store.divided(block), depth, is_needed)
                .await?;
        }
        drop(store);
        self.write(&mut right, refused.block.divided(), depth, is_needed)
            .await?;
        drop(refused);
        while let Some(rows) = inputs.right.next_compact(self.around.memory).await? {
            let block = Block::new(program, Side::Right, rows).map_err(wrap)?;
            self.write(&mut right, block.divided(), depth, is_needed)
                .await?;
        }

        let is_needed = |part: usize, is_joinable| {
            !mode.needs_right_rows() || is_joinable && right.files[part].rows() > 0
        };
        let mut left = Parts::new(files, &program.left, count);
        while let Some(rows) = inputs.left.next_compact(self.around.memory).await? {
            let block = Block::new(program, Side::Left, rows).map_err(wrap)?;
            self.write(&mut left, block.divided(), depth, is_needed)
                .await?;
        }

        let depths = right.hashes.iter().map(|hashes| match hashes {
            Hashes::One(_) => DEPTH_MAX,
            _ => depth + 1,
        });
        let parts = left.files.into_iter().zip(right.files).zip(depths);
        let parts = parts.map(|((left, right), depth)| Part {
            left: Arc::new(left),
            right: Arc::new(right),
            depth,
        });
        Ok(parts.collect())
    }

    /// Writes each row to the file of its part.
    async fn write(
        &self,
        parts: &mut Parts,
        rows: Divided<'_>,
        depth: u32,
        is_needed: impl Fn(usize, bool) -> bool,
    ) -> Result<()> {
        let bytes = size::used(&rows.columns);
        self.around.memory.try_grow(bytes)?;
        let bits = self.around.program.sizes.part_bits;
        let chosen = parts.choose(&rows, bits, depth, is_needed);
        self.around.emitter.worked(3 * rows.count).await;
        for (file, chosen) in parts.files.iter_mut().zip(chosen) {
            if chosen.is_empty() {
                continue;
            }
            let count = chosen.len();
            let chosen = UInt32Array::from(chosen);
            let columns = rows.columns.iter().map(|c| take(c, &chosen));
            let columns = columns.collect::<std::result::Result<_, _>>()?;
            file.push(&Rows { columns, count }.batch(file.schema())?)?;
            let work = count * rows.columns.len() + (bytes >> bits) / 16;
            self.around.emitter.worked(work).await;
        }
        self.around.memory.shrink(bytes);
        Ok(())
    }
}
