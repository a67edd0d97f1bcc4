//! Joins on a spatial predicate.
//!
//! One term of the filter, such as `ST_Contains(a.outline, b.at)`, is tested here instead of by the evaluator. The shapes
//! are not copied for each pair, and a large right shape is prepared once. Without equal keys, an R-tree over the boxes
//! of the right rows gives the pairs.

use std::sync::OnceLock;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::Float64Type;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::spatial::predicate::{Operand, Predicate};
use nodedb_types::geo::bounds::Bounds;
use nodedb_types::geo::kind_of;
use nodedb_types::{DataType, Result, budget};
use rstar::primitives::{GeomWithData, Rectangle};
use rstar::{AABB, RTree};

use super::block::Block;
use super::emitter::Emitter;
use super::pairs::Pairs;
use super::program::{Filter, Side, Source};
use super::store::{Store, id, place};

/// Most entries of one tree. Building it is one step.
const TREE_ENTRIES_MAX: usize = 1 << 18;
/// Smaller shapes are prepared for each pair, bytes.
const KEPT_BYTES_MIN: usize = 64;
/// The memory for each right row of a spatial join, in bytes: its R-tree entries and the slot for its prepared shape.
pub(super) const BYTES_PER_ROW: usize = 256;
/// The estimated cost of one R-tree lookup or of one test of a pair of shapes, in work units of about 10 ns.
pub(super) const UNITS: usize = 20;
/// The library multiplies the sides of boxes.
const COORDINATE_MAX: f64 = 1e150;

/// A spatial predicate between the two sides of a join, with its arguments.
pub(super) struct Term<'e> {
    pub predicate: Predicate,
    /// The arguments of the join's spatial predicate: two geometries and an optional distance. Each is paired with the join
    /// input (left or right) on which it is evaluated.
    pub arguments: Vec<(Side, &'e Expr)>,
}

/// Returns the join side whose columns an expression reads, or `Some(None)` if it reads no column. Returns `None` if it
/// reads both sides, is volatile or calls a routine.
pub(super) fn side_of(e: &Expr, is_left: &dyn Fn(ColumnId) -> bool) -> Option<Option<Side>> {
    let columns = e.columns();
    match columns.iter().filter(|(id, _)| is_left(*id)).count() {
        _ if e.is_volatile() || e.calls_routine() => None,
        _ if columns.is_empty() => Some(None),
        0 => Some(Some(Side::Right)),
        all if all == columns.len() => Some(Some(Side::Left)),
        _ => None,
    }
}

impl<'e> Term<'e> {
    pub(super) fn of(e: &'e Expr, is_left: &dyn Fn(ColumnId) -> bool) -> Option<Term<'e>> {
        let Expr::Call {
            function,
            arguments,
            ..
        } = e
        else {
            return None;
        };
        let is_geodetic = match arguments.first()?.data_type() {
            DataType::Geometry(_) => false,
            DataType::Geography(_) => true,
            _ => return None,
        };
        let predicate = Predicate::named(function.name, is_geodetic)?;
        if !predicate.is_local() || arguments.len() != 2 + usize::from(predicate.takes_distance()) {
            return None;
        }
        let sides = arguments.iter().map(|e| side_of(e, is_left));
        let sides: Vec<Option<Side>> = sides.collect::<Option<_>>()?;
        let sided = sides.iter().map(|side| side.unwrap_or(Side::Left));
        (sides[0]? != sides[1]?).then(|| Term {
            predicate,
            arguments: sided.zip(arguments).collect(),
        })
    }
}

/// Whether a join with this condition finds its pairs through an R-tree. `EXPLAIN` uses it.
pub(crate) fn uses_tree(on: &Expr, is_left: &dyn Fn(ColumnId) -> bool) -> bool {
    let is_key = |term: &Expr| match term {
        Expr::Compare(CompareOp::Eq, l, r) | Expr::Same(l, r) => {
            let [l, r] = [l, r].map(|e| side_of(e, is_left).flatten());
            l.zip(r).is_some_and(|(l, r)| l != r)
        }
        _ => false,
    };
    let terms = on.clone().conjuncts();
    !terms.iter().any(is_key) && terms.iter().any(|term| Term::of(term, is_left).is_some())
}

/// A spatial predicate ([`Term`]) whose arguments are resolved to the columns that the join keeps.
pub(super) struct Spatial {
    pub predicate: Predicate,
    pub arguments: Vec<Source>,
    /// The `AND` terms that come before the spatial predicate in the join condition. The join tests the spatial predicate
    /// only on row pairs that satisfy these terms.
    pub guard: Option<Filter>,
}

impl Spatial {
    /// Returns the position of the column that holds the shapes of one join side.
    pub(super) fn shapes(&self, side: Side) -> usize {
        self.arguments[usize::from(self.arguments[0].side != side)].at
    }

    /// Estimates how many times larger a shape is after it is prepared for the predicate than in its encoded form.
    pub(super) fn growth(&self) -> usize {
        if self.predicate.is_geodetic { 10 } else { 4 }
    }

    /// The shape of a row, and the distance if this side has it. `None` if one of them is NULL.
    fn of_row<'a>(
        &self,
        side: Side,
        column: impl Fn(usize) -> &'a ArrayRef,
        row: usize,
    ) -> Option<(&'a [u8], f64)> {
        let distance = match self.arguments.get(2).filter(|of| of.side == side) {
            Some(of) if column(of.at).is_null(row) => return None,
            Some(of) => column(of.at).as_primitive::<Float64Type>().value(row),
            None => 0.0,
        };
        let shapes = column(self.shapes(side)).as_binary::<i32>();
        shapes.is_valid(row).then(|| (shapes.value(row), distance))
    }
}

type Entry = GeomWithData<Rectangle<[f64; 2]>, u32>;

fn envelope(bounds: Bounds) -> AABB<[f64; 2]> {
    let [x0, y0, x1, y1] = bounds.map(|c| c.clamp(-COORDINATE_MAX, COORDINATE_MAX));
    AABB::from_corners([x0, y0], [x1, y1])
}

fn srid_of(ewkb: &[u8]) -> i32 {
    kind_of(ewkb).map_or(0, |(_, srid)| srid)
}

/// The geometries of the right rows in a spatial join.
pub(super) struct Shapes<'a> {
    spatial: &'a Spatial,
    store: &'a Store,
    /// By block and position.
    prepared: Vec<Vec<OnceLock<Box<Operand>>>>,
    /// `None` where equal keys give the pairs.
    trees: Option<Vec<RTree<Entry>>>,
    /// Rows of up to two different reference systems. A left row of another system is paired with one, and fails.
    systems: Vec<(i32, u32)>,
}

/// The progress of the R-tree search for the rows of a left block.
#[derive(Default)]
pub(super) struct Search {
    /// The left row that the spatial join is matching, as a position in the current block. Earlier rows are done.
    pub row: usize,
    /// Right rows that are still to be paired with it.
    pending: Vec<u32>,
    boxes: Vec<Bounds>,
}

impl<'a> Shapes<'a> {
    pub(super) async fn new(
        spatial: &'a Spatial,
        store: &'a Store,
        emitter: &Emitter,
    ) -> Result<Shapes<'a>> {
        let mut shapes = Shapes {
            spatial,
            store,
            prepared: Vec::new(),
            trees: store.keys.is_empty().then(Vec::new),
            systems: Vec::new(),
        };
        let mut entries = Vec::new();
        for (block, rows) in store.counts.iter().enumerate() {
            let empty = std::iter::repeat_with(OnceLock::new);
            shapes.prepared.push(empty.take(*rows).collect());
            if shapes.trees.is_some() {
                budget::scope(|| shapes.add_entries(block, &mut entries))?;
            }
            let is_due = entries.len() >= TREE_ENTRIES_MAX || block + 1 == store.counts.len();
            if let Some(trees) = shapes.trees.as_mut().filter(|_| is_due) {
                trees.push(RTree::bulk_load(std::mem::take(&mut entries)));
            }
            emitter.worked(rows * UNITS).await;
        }
        Ok(shapes)
    }

    fn add_entries(&mut self, block: usize, entries: &mut Vec<Entry>) -> Result<()> {
        let mut boxes = Vec::new();
        for right in (0..self.store.counts[block]).map(|row| id(block, row)) {
            let Some((ewkb, distance)) = self.right(right) else {
                continue;
            };
            let srid = srid_of(ewkb);
            if self.systems.len() < 2 && self.systems.iter().all(|(known, _)| *known != srid) {
                self.systems.push((srid, right));
            }
            self.spatial.predicate.boxes(ewkb, distance, &mut boxes)?;
            let rectangles = boxes.drain(..).map(|b| Rectangle::from_aabb(envelope(b)));
            entries.extend(rectangles.map(|rectangle| Entry::new(rectangle, right)));
        }
        Ok(())
    }

    fn right(&self, id: u32) -> Option<(&'a [u8], f64)> {
        let ((block, row), store) = (place(id), self.store);
        let column = |at: usize| &store.columns[at][block];
        self.spatial.of_row(Side::Right, column, row)
    }

    fn left<'b>(&self, block: &'b Block, row: usize) -> Option<(&'b [u8], f64)> {
        let column = |at: usize| &block.rows.columns[at];
        self.spatial.of_row(Side::Left, column, row)
    }

    pub(super) fn has_tree(&self) -> bool {
        self.trees.is_some()
    }

    /// Continues the R-tree search of a spatial join. Fills `pairs` with up to `most` row pairs whose bounding boxes
    /// intersect. Left rows for which `is_open` returns false are skipped.
    pub(super) fn search(
        &self,
        block: &Block,
        search: &mut Search,
        is_open: impl Fn(usize) -> bool,
        most: usize,
        pairs: &mut Pairs,
    ) -> Result<()> {
        budget::scope(|| {
            while search.row < block.rows.count && pairs.len() < most {
                if !is_open(search.row) {
                    search.pending.clear();
                } else if search.pending.is_empty() {
                    self.look_up(block, search)?;
                }
                let from = search.pending.len().saturating_sub(most - pairs.len());
                for right in search.pending.drain(from..) {
                    pairs.push(search.row as u32, right);
                }
                search.row += usize::from(search.pending.is_empty());
            }
            Ok(())
        })
    }

    fn look_up(&self, block: &Block, search: &mut Search) -> Result<()> {
        let left = self.left(block, search.row);
        let Some((ewkb, distance)) = left.filter(|_| !self.systems.is_empty()) else {
            return Ok(());
        };
        let (predicate, srid) = (self.spatial.predicate, srid_of(ewkb));
        let foreign = self.systems.iter().find(|(other, _)| *other != srid);
        if let Some((_, right)) = foreign.filter(|_| predicate.checks_srids()) {
            // A guard may exclude any of the pairs, so it gets all.
            let blocks = self.store.counts.iter().enumerate();
            let all = blocks.flat_map(|(block, rows)| (0..*rows).map(move |row| id(block, row)));
            match self.spatial.guard {
                Some(_) => search.pending.extend(budget::ticking(all)),
                None => search.pending.push(*right),
            }
            return Ok(());
        }
        predicate.boxes(ewkb, distance, &mut search.boxes)?;
        for area in search.boxes.drain(..).map(envelope) {
            for tree in self.trees.iter().flatten() {
                let found = budget::ticking(tree.locate_in_envelope_intersecting(area));
                search.pending.extend(found.map(|entry| entry.data));
            }
        }
        // A geography at the antimeridian has two boxes.
        if predicate.is_geodetic {
            search.pending.sort_unstable();
            search.pending.dedup();
        }
        Ok(())
    }

    /// Keeps the pairs for which the spatial predicate is true. With `wants_one`, the first match of each left row is
    /// enough.
    pub(super) fn keep(&self, block: &Block, pairs: &mut Pairs, wants_one: bool) -> Result<()> {
        let predicate = self.spatial.predicate;
        let mut passed = vec![false; pairs.len()];
        budget::scope(|| {
            let (mut known, mut matched): (Option<(u32, Operand)>, _) = (None, None);
            for ((left, right), passed) in pairs.iter().zip(&mut passed) {
                let both = self.left(block, left as usize).zip(self.right(right));
                let both = both.filter(|_| !wants_one || matched != Some(left));
                let Some(((left_ewkb, left_distance), (right_ewkb, right_distance))) = both else {
                    continue;
                };
                let own = match known.take() {
                    Some((row, own)) if row == left => own,
                    _ => predicate.prepare(left_ewkb)?,
                };
                let (at, row) = place(right);
                let (kept, small) = (&self.prepared[at][row], right_ewkb.len() < KEPT_BYTES_MIN);
                let fresh;
                let other: &Operand = match kept.get() {
                    Some(other) => other,
                    None if small => {
                        fresh = predicate.prepare(right_ewkb)?;
                        &fresh
                    }
                    None => {
                        let other = Box::new(predicate.prepare(right_ewkb)?);
                        kept.get_or_init(|| other)
                    }
                };
                let distance = left_distance + right_distance;
                *passed = match self.spatial.arguments[0].side {
                    Side::Left => predicate.holds(&own, other, distance)?,
                    Side::Right => predicate.holds(other, &own, distance)?,
                };
                matched = if *passed { Some(left) } else { matched };
                known = Some((left, own));
            }
            Ok(())
        })?;
        pairs.retain(|at, _, _| passed[at]);
        Ok(())
    }
}
