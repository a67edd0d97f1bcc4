//! One-bit codes: their pages, and the distances that they estimate.
//!
//! The codes are those of Gao and Long, "RaBitQ" (2024). Let `r` be a rotated vector less the centroid of its list, and
//! `p` the rotated query less that centroid. The code keeps the signs `s` of `r`, the *offset* `|r|²` and the *factor*
//! `|r|² / Σ|rᵢ|`. Then `factor × s·p` estimates `r·p` without bias, and so
//!
//! ```text
//! |p - r|² ≈ |p|² + offset - 2 × factor × s·p
//! ```
//!
//! After a random rotation, `s·p` has a standard error of at most about 0.6 × `|p|`, whatever the vectors are. For the
//! inner product, the vector's own squared length is taken off the offset. That leaves `|query|² - 2 × product`.
//!
//! | bytes | a page |
//! |---|---|
//! | 2 | the number of codes |
//! | 2 | w, the bits of a code |
//! | 384 + 4 × w | for each block of 32 codes: their rows, their offsets, their factors, and their signs |

use nodedb_types::Result;
use nodedb_types::simd::cache::prefetch;
use nodedb_types::vector::{Metric, squared_norm};

use crate::index::codec::Reader;
use crate::index::pages::Content;
use crate::simd::signs::{BLOCK_CODES, Block, Column, ENTRY_MAX, Query, set_signs};

/// A page takes no further block once it has so many bytes.
const PAGE_BYTES: usize = 28 << 10;
const PREFETCHED_BYTES: usize = 1024;
/// The bytes of the rows, offsets and factors of a block.
const COLUMNS_BYTES: usize = 3 * size_of::<Column>();
/// The standard error of `s·p`, as a share of `|p|`.
const ERROR: f32 = 0.6;
/// The elements of a query are rounded to integers up to this magnitude.
const LEVEL_MAX: f32 = (ENTRY_MAX / 8) as f32;
/// The largest level stands for so many times the root mean square of the elements.
const LEVEL_SPREAD: f32 = 3.3;
/// Adding 1.5 × 2²³ rounds an `f32` to an integer, which then stands in its low bits.
const ROUNDING: f32 = 12_582_912.0;

/// The code of one vector, before it is written to a page.
pub(super) struct Code {
    residual: Vec<f32>,
    offset: f32,
    factor: f32,
}

impl Code {
    /// Encodes a rotated vector relative to the centroid of its list.
    pub(super) fn new(metric: Metric, vector: &[f32], centroid: &[f32]) -> Code {
        let residual: Vec<f32> = vector.iter().zip(centroid).map(|(x, c)| x - c).collect();
        let squares = squared_norm(&residual);
        let magnitudes: f32 = residual.iter().map(|x| x.abs()).sum();
        Code {
            residual,
            offset: match metric {
                Metric::NegativeInner => squares - squared_norm(vector),
                _ => squares,
            },
            factor: squares / magnitudes.max(f32::MIN_POSITIVE),
        }
    }
}

/// Some codes of one list. Codes are only appended. The unused places of the last block have the row id 0.
#[derive(Clone, Default)]
pub(super) struct CodePage {
    codes: usize,
    width: usize,
    bytes: Vec<u8>,
}

impl CodePage {
    pub(super) fn new(width: usize) -> CodePage {
        CodePage {
            codes: 0,
            width,
            bytes: Vec::new(),
        }
    }

    fn block_bytes(&self) -> usize {
        COLUMNS_BYTES + self.width * BLOCK_CODES / 8
    }

    pub(super) fn codes(&self) -> usize {
        self.codes
    }

    /// The cost of scanning the page, in work units.
    pub(super) fn units(&self) -> u32 {
        2 + (self.bytes.len() / 1536) as u32
    }

    /// Asks the processor to load the first codes into its cache. The kernel prefetches the others.
    pub(super) fn prefetch(&self) {
        prefetch(&self.bytes[..self.bytes.len().min(PREFETCHED_BYTES)]);
    }

    pub(super) fn is_full(&self) -> bool {
        self.codes.is_multiple_of(BLOCK_CODES) && self.bytes.len() >= PAGE_BYTES
    }

    pub(super) fn push(&mut self, row: u32, code: &Code) {
        let (at, block_bytes) = (self.codes % BLOCK_CODES, self.block_bytes());
        if at == 0 {
            self.bytes.reserve_exact(block_bytes);
            self.bytes.resize(self.bytes.len() + block_bytes, 0);
        }
        let block = &mut self.bytes[self.codes / BLOCK_CODES * block_bytes..];
        let (columns, signs) = block.split_at_mut(COLUMNS_BYTES);
        let numbers = [row, code.offset.to_bits(), code.factor.to_bits()];
        for (column, number) in columns
            .as_chunks_mut()
            .0
            .chunks_mut(BLOCK_CODES)
            .zip(numbers)
        {
            column[at] = number.to_le_bytes();
        }
        set_signs(signs, at, &code.residual);
        self.codes += 1;
    }

    /// Iterates over the blocks, each with the row ids of its codes.
    pub(super) fn blocks(&self) -> impl Iterator<Item = (&Column, Block<'_>)> {
        self.bytes.chunks_exact(self.block_bytes()).map(|block| {
            let (columns, signs) = block.split_at(COLUMNS_BYTES);
            let columns: &[Column] = columns.as_chunks().0.as_chunks().0;
            let (offsets, factors) = (&columns[1], &columns[2]);
            (
                &columns[0],
                Block {
                    signs,
                    offsets,
                    factors,
                },
            )
        })
    }

    /// Iterates over the row ids of the codes.
    pub(super) fn rows(&self) -> impl Iterator<Item = u32> {
        let rows = self.blocks().flat_map(|(rows, _)| rows).take(self.codes);
        rows.map(|row| u32::from_le_bytes(*row))
    }
}

impl Content for CodePage {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend((self.codes as u16).to_le_bytes());
        out.extend((self.width as u16).to_le_bytes());
        out.extend_from_slice(&self.bytes);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<CodePage> {
        let codes = usize::from(reader.u16()?);
        let empty = CodePage::new(reader.u16()?.into());
        let bytes = reader
            .take(codes.div_ceil(BLOCK_CODES) * empty.block_bytes())?
            .to_vec();
        Ok(CodePage {
            codes,
            bytes,
            ..empty
        })
    }

    fn memory(&self) -> usize {
        size_of::<CodePage>() + self.bytes.capacity()
    }
}

/// Estimates the distances from one query to the codes of one list at a time.
pub(super) struct Estimator {
    /// The rotated query.
    pub vector: Vec<f32>,
    pub query: Query,
    /// The number of standard errors that are taken off each estimate.
    margin: f32,
    levels: Vec<i32>,
}

impl Estimator {
    pub(super) fn new(vector: Vec<f32>, margin: f32) -> Estimator {
        Estimator {
            query: Query {
                tables: vec![0; 4 * vector.len()],
                ..Query::default()
            },
            levels: vec![0; vector.len()],
            vector,
            margin,
        }
    }

    /// Prepares the query for a list whose centroid is at the squared distance `squares`. The value of a code plus
    /// `squares` is then a likely lower bound of the squared distance to its vector.
    pub(super) fn aim(&mut self, centroid: &[f32], squares: f32) {
        let width = self.vector.len();
        let step = (squares / width as f32).sqrt() * LEVEL_SPREAD / LEVEL_MAX;
        let (inverse, mut total) = (1.0 / step.max(f32::MIN_POSITIVE), 0);
        for ((level, x), c) in self.levels.iter_mut().zip(&self.vector).zip(centroid) {
            let rounded = ((x - c) * inverse).clamp(-LEVEL_MAX, LEVEL_MAX) + ROUNDING;
            *level = i32::from(rounded.to_bits() as i8);
            total += *level;
        }
        // Each constant has a 1 in the bytes whose patterns have one bit. The bias keeps every byte positive.
        const ALL: i64 = 0x0101_0101_0101_0101;
        const BITS: [i64; 3] = [
            0x0100_0100_0100_0100,
            0x0101_0000_0101_0000,
            0x0101_0101_0000_0000,
        ];
        let bias = ENTRY_MAX / 2;
        let (tables, _) = self.query.tables.as_chunks_mut::<8>().0.as_chunks_mut();
        for (table, four) in tables.iter_mut().zip(self.levels.as_chunks::<4>().0) {
            let term = |at: usize| i64::from(four[at]) * BITS[at];
            let lower = i64::from(bias) * ALL + term(0) + term(1) + term(2);
            *table = [
                lower.to_le_bytes(),
                (lower + i64::from(four[3]) * ALL).to_le_bytes(),
            ];
        }
        // s·p = step × (2 × sum - excess)
        let excess = (2 * i32::from(bias) * (width / 4) as i32 + total) as f32;
        self.query.slope = -4.0 * step;
        self.query.intercept = 2.0 * (step * excess - self.margin * ERROR * squares.sqrt());
    }
}
