//! The vectors and codes of an index, and the distances by which its graph is built and walked.
//!
//! These distances are estimates. A [`Ruler`] reads the coarse half of a code, then both halves, then the vector, and
//! stops when the likely error is a small share of the distance. Embeddings mostly need only the first. Close points,
//! few dimensions and the Manhattan distance need the vector.

use std::rc::Rc;

use nodedb_types::vector::code::{CodeProbe, Scale, decode};
use nodedb_types::vector::{Metric, Probe};

use super::records::{RecordPage, Records};
use crate::index::step::Step;

// The fields of a code.
pub(super) const SCALE: usize = 0;
pub(super) const COARSE: usize = 1;
pub(super) const FINE: usize = 2;

/// Bytes of vectors that a unit of work reads.
const UNIT_BYTES: usize = 1024;
/// Dimensions of a new [`Ruler`] that are prepared for a unit.
const PREPARED_PER_UNIT: usize = 24;
/// The likely error that an estimate may have, as a share of the distance.
const TOLERANCE: f64 = 0.025;

/// A reference to a row's quantized vector (its code): the page and the slot in that page.
pub(super) type Code = (Rc<RecordPage<3>>, u16);

/// The vectors of an index and their quantized codes, by row.
pub(super) struct Points {
    pub metric: Metric,
    pub dimensions: usize,
    pub vectors: Records<1>,
    pub codes: Records<3>,
}

impl Points {
    /// The cost of computing one distance or hashing one vector, in work units.
    pub(super) fn units(&self) -> u32 {
        1 + (self.dimensions * 4 / UNIT_BYTES) as u32
    }

    /// The cost of creating a [`Ruler`], in work units.
    pub(super) fn ruler_units(&self) -> u32 {
        2 + (self.dimensions / PREPARED_PER_UNIT) as u32
    }

    /// Whether a vector belongs in the graph. Under the cosine metric, a vector without a direction does not, because it
    /// has no distance to any other.
    pub(super) fn is_linkable(&self, scale: &Scale) -> bool {
        self.metric != Metric::Cosine || scale.squared_norm().is_normal()
    }

    /// Copies the vector of a row. False if it has none.
    pub(super) fn read(&self, row: u32, vector: &mut [f32]) -> Step<bool> {
        let Some((page, slot)) = self.vectors.get(row)? else {
            return Ok(false);
        };
        for (x, bytes) in vector.iter_mut().zip(page.field(0, slot).as_chunks().0) {
            *x = f32::from_le_bytes(*bytes);
        }
        Ok(true)
    }
}

/// Measures the distances from one fixed vector to the vectors of indexed rows.
pub(super) struct Ruler {
    pub probe: Probe,
    pub codes: Option<CodeProbe>,
}

impl Ruler {
    pub(super) fn new(probe: Probe) -> Ruler {
        Ruler {
            codes: CodeProbe::new(&probe),
            probe,
        }
    }

    /// Creates a [`Ruler`] that measures distances from the vector of `row` to other vectors. Returns `None` if the row has
    /// no vector.
    pub(super) fn of_row(points: &Points, row: u32) -> Step<Option<Ruler>> {
        let mut vector = vec![0.0; points.dimensions];
        let is_there = points.read(row, &mut vector)?;
        Ok(is_there.then(|| Ruler::new(Probe::new(points.metric, &vector))))
    }

    /// Returns a row's quantized vector (its code). Returns `None` if the row has none, or if this `Ruler` measures
    /// distances with full vectors only.
    #[inline]
    pub(super) fn code(&self, points: &Points, row: u32) -> Step<Option<Code>> {
        match self.codes {
            Some(_) => points.codes.get(row),
            None => Ok(None),
        }
    }

    #[inline]
    fn estimate(&self, (page, slot): &Code, with_fine: bool) -> Option<f64> {
        let scale = Scale::from_bytes(page.field(SCALE, *slot));
        let fine = with_fine.then(|| page.field(FINE, *slot));
        let codes = self.codes.as_ref()?;
        codes.estimate(page.field(COARSE, *slot), fine, &scale, TOLERANCE)
    }

    /// Returns the distance from this ruler's vector to the vector of `row`, or `None` if the row has no vector. `code` is
    /// the row's quantized vector, from [`Ruler::code`]. The cost is added to `units`.
    #[inline]
    pub(super) fn measure(
        &self,
        points: &Points,
        row: u32,
        code: Option<&Code>,
        units: &mut u32,
    ) -> Step<Option<Near>> {
        if let Some(code) = code {
            for with_fine in [false, true] {
                *units += 1 + (points.dimensions / UNIT_BYTES) as u32;
                if let Some(distance) = self.estimate(code, with_fine) {
                    return Ok(Some(Near::new(distance, row)));
                }
            }
        }
        *units += points.units();
        let found = points.vectors.get(row)?;
        Ok(found.map(|(page, slot)| Near::new(self.probe.distance(page.field(0, slot)), row)))
    }

    /// Copies a row's vector into `vector`. Returns false if the row has none.
    ///
    /// If the quantized vector is precise enough for measuring this row's distance, that approximation is used instead.
    /// This avoids reading the full vector, which may not be in memory.
    pub(super) fn read(&self, points: &Points, row: u32, vector: &mut [f32]) -> Step<bool> {
        let code = self.code(points, row)?;
        let Some((page, slot)) = code.filter(|code| self.estimate(code, true).is_some()) else {
            return points.read(row, vector);
        };
        let field = |field| page.field(field, slot);
        let scale = Scale::from_bytes(field(SCALE));
        decode(field(COARSE), field(FINE), &scale, vector);
        Ok(true)
    }
}

/// A row id and its distance, packed into one integer. Sorting puts the nearest row first and NaN distances last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Near(u64);

impl Near {
    #[inline]
    fn new(distance: f64, row: u32) -> Near {
        let bits = (distance as f32).to_bits();
        let order = match bits >> 31 {
            _ if distance.is_nan() => u32::MAX,
            0 => bits | 1 << 31,
            _ => !bits,
        };
        Near(u64::from(order) << 32 | u64::from(row))
    }

    #[inline]
    pub(super) fn row(self) -> u32 {
        self.0 as u32
    }

    pub(super) fn is_as_far_as(self, other: Near) -> bool {
        self.0 >> 32 == other.0 >> 32
    }
}
