//! Evaluates a spatial predicate for a block of rows.
//!
//! It takes the cheapest of three ways:
//!
//! * Few rows are wanted: each is tested.
//! * Many matches are expected: all rows of the block are tested in storage order.
//! * Otherwise the tree's candidates are collected once, in steps, and those of the block are
//!   tested.
//!
//! The row's own geometry always decides. For a circle or a rectangle, points are classified 64 at a time; only
//! points near its edge, and other shapes, are tested one by one.

use nodedb_types::simd::bands::{Points, ROW};
use nodedb_types::threshold;

use super::SpatialIndex;
use super::points::{PointPage, chunk_of};
use super::predicate::{PREPARE_UNITS, PointTest, Predicate, SCATTERED, SINGLE, STEPS_PER_UNIT};
use super::store::Store;
use super::tree::Walk;
use crate::index::step::{Step, pay};
use crate::index::{Estimate, Truth};
use crate::pace::{BLOCK_OPERATION, Budget};
use crate::row_set::{BlockBuilder, BlockSet, RowSet, RowSetBuilder};

/// The minimum number of rows to test in one block for which a spatial predicate precomputes its fast point test.
pub(super) const PREPARE_MIN: usize = 300;
/// The number of rows that are tested between two checks of the turn's budget.
pub(super) const PIECE: usize = 256;
/// Up to so many of 64 points in a row are decided by themselves, which is then cheaper than to
/// decide them all.
const SCATTERED_MAX: u32 = STEPS_PER_UNIT / SCATTERED / 2;

/// The state for evaluating one predicate with a spatial (`rtree`) index.
pub struct SpatialSource {
    pub(super) predicate: Predicate,
    /// Rows for which it is true, as far as can be told beforehand.
    rows: u64,
    /// Units of gathering all proposals.
    walk_units: u64,
    /// Units of the answer for all rows.
    whole_units: u64,
    proposals: Candidates,
    /// The block that is not answered yet.
    asking: Option<BlockCheck>,
    /// The minimum number of rows to test for which the predicate precomputes its fast point test. It is normally
    /// [`PREPARE_MIN`].
    ///
    /// Tests lower this field and `piece` (normally [`PIECE`]), so that small blocks run the same code as large ones.
    pub(super) prepare_min: usize,
    pub(super) piece: usize,
}

enum Candidates {
    /// Every row that has a geometry.
    All,
    Gathering {
        walk: Walk,
        rows: RowSetBuilder,
    },
    Gathered(RowSet),
}

impl SpatialSource {
    pub(super) fn new(index: &SpatialIndex, predicate: Predicate) -> SpatialSource {
        let rows = index
            .tree
            .estimate(predicate.boxes())
            .min(index.store.len());
        let asking =
            |rows: u64| rows * u64::from(predicate.steps(&index.store)) / u64::from(STEPS_PER_UNIT);
        let walk_units = index.tree.walk_units(rows);
        let (all, proposed) = (asking(index.store.len()), walk_units + asking(rows));
        let proposals = if all <= proposed {
            Candidates::All
        } else {
            Candidates::Gathering {
                walk: Walk::Start,
                rows: RowSetBuilder::default(),
            }
        };
        SpatialSource {
            walk_units,
            whole_units: all.min(proposed),
            predicate,
            rows,
            proposals,
            asking: None,
            prepare_min: threshold(PREPARE_MIN, 1),
            piece: PIECE,
        }
    }

    /// Estimates the predicate's result size and cost. The setup cost is always 0, because testing rows in the index is
    /// cheaper than reading them from the table.
    pub(super) fn estimate(&self) -> Estimate {
        let rows = match &self.proposals {
            Candidates::Gathered(rows) => rows.len(),
            Candidates::Gathering { .. } | Candidates::All => self.rows,
        };
        Estimate {
            rows,
            setup: 0,
            whole: self.whole_units,
            row: self.predicate.units(),
        }
    }

    /// Units to be spent before the tree's proposals are there.
    fn gather_units(&self) -> u64 {
        match &self.proposals {
            Candidates::Gathering { .. } => self.walk_units,
            Candidates::All | Candidates::Gathered(_) => 0,
        }
    }

    fn gather(&mut self, index: &SpatialIndex, budget: &Budget) -> Step<()> {
        if let Candidates::Gathering { walk, rows } = &mut self.proposals {
            walk.advance(
                &index.tree,
                |bounds| self.predicate.may_hold(bounds),
                |entry| rows.insert(entry.surrogate),
                budget,
            )?;
            self.proposals = Candidates::Gathered(rows.finish());
        }
        Ok(())
    }

    pub(super) fn next_block(
        &mut self,
        index: &SpatialIndex,
        from: u16,
        budget: &Budget,
    ) -> Step<Option<u16>> {
        self.gather(index, budget)?;
        let proposed = match &self.proposals {
            Candidates::All => index.store.next_block(from),
            Candidates::Gathered(rows) => rows.next_block(from),
            Candidates::Gathering { .. } => None,
        };
        let single = index.store.next_single_block(from, self.predicate.srid());
        Ok(proposed.into_iter().chain(single).min())
    }

    pub(super) fn block(
        &mut self,
        index: &SpatialIndex,
        block: u16,
        wanted: Option<&BlockSet>,
        budget: &Budget,
    ) -> Step<Truth> {
        let mut asking = match self.asking.take() {
            Some(asking) if asking.block == block => asking,
            _ => {
                let rows = self.rows(index, block, wanted, budget)?;
                let mut units = 2 * BLOCK_OPERATION;
                if rows.len() >= self.prepare_min && self.predicate.prepare() {
                    units += PREPARE_UNITS;
                }
                budget.spend(units);
                BlockCheck::new(block, rows)
            }
        };
        if let Err(stop) = asking.ask(&self.predicate, &index.store, self.piece, budget) {
            self.asking = Some(asking);
            return Err(stop);
        }
        // Too little to be put off to another turn.
        budget.spend(2 * BLOCK_OPERATION);
        let yes = asking.yes.finish();
        let nulls = index.store.nulls().block(block);
        let mut unknown = nulls.cloned().unwrap_or_default();
        unknown.subtract(&yes);
        Ok(Truth { yes, unknown })
    }

    /// The rows of a block to be asked: those wanted where they are few.
    fn rows(
        &mut self,
        index: &SpatialIndex,
        block: u16,
        wanted: Option<&BlockSet>,
        budget: &Budget,
    ) -> Step<BlockSet> {
        let is_few = |wanted: &BlockSet| {
            let steps = wanted.len() as u64 * u64::from(self.predicate.steps(&index.store));
            steps / u64::from(STEPS_PER_UNIT) <= self.gather_units()
        };
        if let Some(wanted) = wanted.filter(|wanted| is_few(wanted)) {
            return Ok(wanted.clone());
        }
        self.gather(index, budget)?;
        Ok(self.to_ask(index, block, wanted))
    }

    /// The rows of a block for which it may be true or fail.
    fn to_ask(&self, index: &SpatialIndex, block: u16, wanted: Option<&BlockSet>) -> BlockSet {
        let mut rows = match &self.proposals {
            Candidates::All => index.store.rows(block),
            Candidates::Gathering { .. } => BlockSet::new(),
            Candidates::Gathered(rows) => {
                let mut rows = rows.block(block).cloned().unwrap_or_default();
                rows.union(&index.store.single(block, self.predicate.srid()));
                rows
            }
        };
        if let Some(wanted) = wanted {
            rows.intersect(wanted);
        }
        rows
    }
}

/// Rows of one block being asked, in ascending pieces, over as many turns as it takes. It holds row
/// numbers only; geometries are looked up when their rows are asked.
struct BlockCheck {
    block: u16,
    /// The rows to be asked, as they were found when it began.
    rows: BlockSet,
    /// Where the next piece begins; None after the last.
    from: Option<u16>,
    /// Rows of the piece that are still to be asked singly, the next one last.
    left: Vec<u16>,
    /// Rows for which it is true.
    yes: BlockBuilder,
    /// Steps that do not make a unit yet.
    unpaid: u32,
}

impl BlockCheck {
    fn new(block: u16, rows: BlockSet) -> BlockCheck {
        BlockCheck {
            block,
            from: (!rows.is_empty()).then_some(0),
            rows,
            left: Vec::new(),
            yes: BlockBuilder::default(),
            unpaid: 0,
        }
    }

    /// Asks all rows that are left.
    fn ask(
        &mut self,
        predicate: &Predicate,
        store: &Store,
        most: usize,
        budget: &Budget,
    ) -> Step<()> {
        loop {
            while let Some(&low) = self.left.last() {
                let steps = self.ask_row(low, predicate, store)?;
                self.left.pop();
                self.pay(steps, budget)?;
            }
            let Some(from) = self.from else {
                return Ok(());
            };
            let steps = match predicate.point_test(store) {
                Some(test) => self.decide(from, most, test, store)?,
                None => {
                    self.rows.ids_from(from, most, &mut self.left);
                    let last = self.left.last().filter(|_| self.left.len() == most);
                    self.from = last.and_then(|last| last.checked_add(1));
                    0
                }
            };
            self.left.reverse();
            self.pay(steps, budget)?;
        }
    }

    /// Asks a row by itself; gives the steps that it took.
    fn ask_row(&mut self, low: u16, predicate: &Predicate, store: &Store) -> Step<u32> {
        let surrogate = u32::from(self.block) << 16 | u32::from(low);
        let Some(found) = store.get(surrogate)? else {
            return Ok(SINGLE);
        };
        let (holds, steps) = predicate.holds(&found.spatial_value())?;
        if holds {
            self.yes.insert(low);
        }
        Ok(steps)
    }

    fn pay(&mut self, steps: u32, budget: &Budget) -> Step<()> {
        self.unpaid += steps;
        let units = self.unpaid / STEPS_PER_UNIT;
        self.unpaid %= STEPS_PER_UNIT;
        if units == 0 {
            Ok(())
        } else {
            pay(budget, units)
        }
    }

    /// Decides the points about which a fast test is sure, of the next rows from `from` on,
    /// about `most` of one chunk; the others of them that may have a geometry are left. Gives the
    /// steps that it took.
    fn decide(&mut self, from: u16, most: usize, test: PointTest<'_>, store: &Store) -> Step<u32> {
        let block = u32::from(self.block) << 16;
        let chunk = |word: usize| chunk_of(block | (word * ROW) as u32);
        let mut next = self.rows.next_word(from);
        let first = chunk(next.map_or(0, |(word, _)| word));
        let (page, has_shapes) = (store.points(first)?, store.has_shapes(self.block));
        let (mut asked, mut steps) = (0, 0);
        while let Some((word, wanted)) =
            next.filter(|(word, _)| asked < most && chunk(*word) == first)
        {
            asked += wanted.count_ones() as usize;
            steps += self.decide_word(word, wanted, test, page.as_deref(), has_shapes);
            next = u16::try_from((word + 1) * ROW)
                .ok()
                .and_then(|low| self.rows.next_word(low));
        }
        self.from = next.map(|(word, _)| (word * ROW) as u16);
        Ok(steps)
    }

    /// [`BlockCheck::decide`] for the rows that `wanted` has bits for, the lowest of 64 times `word`.
    fn decide_word(
        &mut self,
        word: usize,
        wanted: u64,
        test: PointTest<'_>,
        page: Option<&PointPage>,
        has_shapes: bool,
    ) -> u32 {
        let mut left = if has_shapes { wanted } else { 0 };
        let mut steps = 1;
        if let Some((present, points)) = page.and_then(|page| page.row((word * ROW) as u32)) {
            let asked = wanted & present;
            let (inside, outside) = match asked.count_ones() {
                few @ ..=SCATTERED_MAX => {
                    steps += few * SCATTERED;
                    decide_some(asked, points, test)
                }
                _ => {
                    steps += STEPS_PER_UNIT;
                    test.decide_row(points)
                }
            };
            self.yes.insert_word(word, asked & inside);
            left = (left & !present) | (asked & !(inside | outside));
        }
        self.left
            .extend(bits(left).map(|at| (word * ROW + at) as u16));
        steps
    }
}

/// [`PointTest::decide_row`] for those points alone that have a bit.
fn decide_some(asked: u64, points: &Points, test: PointTest<'_>) -> (u64, u64) {
    bits(asked).fold((0, 0), |(inside, outside), at| {
        let [x, y] = points[at];
        let (is_inside, is_outside) = test.decide(x, y);
        (
            inside | u64::from(is_inside) << at,
            outside | u64::from(is_outside) << at,
        )
    })
}

/// The positions of the bits that are set, ascending.
fn bits(mut word: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let at = word.trailing_zeros() as usize;
        word &= word.wrapping_sub(1);
        (at < ROW).then_some(at)
    })
}
