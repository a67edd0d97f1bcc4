//! Nearest-neighbour search in the spatial index.
//!
//! The search is best-first (Hjaltason and Samet, "Distance Browsing in Spatial Databases", 1999).
//! A queue holds nodes and rows by a lower bound of their distance. The nearest is taken: a node is
//! replaced by its children, and a row is measured. The search ends when the smallest bound is
//! above the k-th best distance. Bounds come from [`nodedb_types::geo::least`] and distances from
//! the functions of SQL, so the answer is exact.
//!
//! If the allowed rows are few or far away, the search would visit many others first. So once it
//! has visited as many rows as are allowed, it measures the allowed rows one by one. Rows whose
//! measurement may fail are always measured, so the query fails as it would without an index.
//!
//! The search keeps the tail and the runs that the tree had at its start. They have an entry for
//! every row that does not change meanwhile.

use std::cell::Cell;
use std::collections::BinaryHeap;
use std::rc::Rc;

use nodedb_bridge::op::spatial::Rank;
use nodedb_types::geo::least::{Origin, between_boxes};
use nodedb_types::geo::{Geometry, Kind, bbox, geography, planar};
use nodedb_types::{Failure, Result, Value};

use super::SpatialIndex;
use super::predicate::GEODESIC;
use super::run::{Children, Entry, Run};
use super::store::{LARGE, SpatialValue};
use crate::index::Ranked;
use crate::index::candidate::Candidate;
use crate::index::step::{Step, paced, pay};
use crate::index::top::Top;
use crate::pace::{BLOCK_OPERATION, Turn};
use crate::row_set::RowSet;

/// The maximum number of candidate rows for which a nearest-neighbour search measures every distance directly, instead of
/// searching the R-tree.
pub(super) const FEW: u64 = 64;
/// Units of looking at the geometries in a node.
const NODE_UNITS: u32 = 12;
/// Entries of the tail, or allowed rows, that are looked at in one piece, and those that make a unit.
const PIECE: usize = 32;
const ROWS_PER_UNIT: usize = 2;
/// Units after which a piece ends early.
const PIECE_UNITS_MAX: u32 = 200;
/// Bytes of a shape that cost a unit to measure.
const BYTES_PER_UNIT: usize = 16;

/// `ST_Distance` between the column and a constant.
struct Measure {
    shape: Geometry,
    is_column_first: bool,
    is_geodetic: bool,
    base: Base,
    /// The last point that was measured: many rows may stand for one town.
    last: Cell<Option<([u64; 2], f64)>>,
}

/// What distances are measured from, for their bounds.
enum Base {
    Globe(Origin),
    Plane([f64; 4]),
    /// Nothing can be said: the distance is NULL, or it cannot be measured.
    Unknown,
}

impl Measure {
    fn new(rank: &Rank, is_geodetic: bool) -> Result<Measure> {
        let ewkb = match (&rank.shape, is_geodetic) {
            (Value::Geography(ewkb), true) | (Value::Geometry(ewkb), false) => ewkb,
            _ => {
                return Err(Failure::internal(
                    "a spatial index was asked for the distance from a value of another type",
                ));
            }
        };
        let shape = Geometry::from_ewkb(ewkb)?;
        let base = match bbox(ewkb) {
            Some([x, y, ..]) if is_geodetic && shape.kind() == Kind::Point => {
                Base::Globe(Origin::new(x, y))
            }
            Some(bounds) if !is_geodetic && bounds.iter().all(|c| c.abs() <= LARGE) => {
                Base::Plane(bounds)
            }
            _ => Base::Unknown,
        };
        Ok(Measure {
            shape,
            is_column_first: rank.is_column_first,
            is_geodetic,
            base,
            last: Cell::new(None),
        })
    }

    /// The distance, none where it is NULL, and what measuring cost.
    fn distance(&self, spatial_value: &SpatialValue<'_>) -> Result<(Option<f64>, u32)> {
        let (spatial_value, units) = match (spatial_value, &self.base) {
            (SpatialValue::Point { x, y, .. }, Base::Globe(origin)) => {
                let point = [x.to_bits(), y.to_bits()];
                if let Some((_, distance)) = self.last.get().filter(|(last, _)| *last == point) {
                    return Ok((Some(distance), 1));
                }
                let (spatial_value, origin) = ((*x, *y), origin.degrees());
                let distance = if self.is_column_first {
                    geography::distance_m(spatial_value, origin)
                } else {
                    geography::distance_m(origin, spatial_value)
                };
                self.last.set(Some((point, distance)));
                return Ok((Some(distance), GEODESIC));
            }
            (SpatialValue::Point { x, y, srid }, _) => (Geometry::point(*x, *y, *srid)?, 1),
            (SpatialValue::Unread, _) => return Ok((None, 1)),
            (SpatialValue::Shape(ewkb), _) => {
                let units = ewkb.len() / BYTES_PER_UNIT;
                (Geometry::from_ewkb(ewkb)?, units as u32)
            }
        };
        let (a, b) = if self.is_column_first {
            (&spatial_value, &self.shape)
        } else {
            (&self.shape, &spatial_value)
        };
        let distance = if self.is_geodetic {
            geography::distance(a, b)?
        } else {
            planar::distance(a, b)?
        };
        Ok((distance, 1 + units))
    }

    /// The least distance of a geometry within these bounds; none where it is surely not among the
    /// best.
    fn least(&self, bounds: &[f64; 4], top: &Top) -> Option<f64> {
        let least = match &self.base {
            Base::Globe(origin) => {
                let [_, south, _, north] = *bounds;
                if top.is_beyond(origin.metres_to_parallels(south, north)) {
                    return None;
                }
                origin.metres_to_box(bounds)
            }
            Base::Plane(base) => between_boxes(base, bounds),
            Base::Unknown => 0.0,
        };
        (!top.is_beyond(least)).then_some(least)
    }
}

/// The state of a nearest-neighbour search in a spatial index, which ranks rows by distance.
pub struct SpatialRanking {
    measure: Measure,
    /// Rows with larger distances are not wanted.
    confined: Option<f64>,
    search: Option<Search>,
    /// The maximum number of candidate rows for which the search measures every distance directly, instead of using the
    /// R-tree. It is normally [`FEW`]. Tests lower it so that small indexes use the tree too.
    pub(super) few: u64,
}

impl SpatialRanking {
    pub(super) fn new(rank: &Rank, is_geodetic: bool) -> Result<SpatialRanking> {
        Ok(SpatialRanking {
            measure: Measure::new(rank, is_geodetic)?,
            confined: None,
            search: None,
            few: FEW,
        })
    }

    pub(super) fn confine(&mut self, distance: f64) {
        self.confined = Some(distance);
    }

    /// Computes the distance of a single geometry, without using the tree.
    pub(super) fn score(&self, spatial_value: &SpatialValue<'_>) -> Result<Option<f64>> {
        self.measure
            .distance(spatial_value)
            .map(|(distance, _)| distance)
    }

    pub(super) fn rank(
        &mut self,
        index: &SpatialIndex,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Step<Ranked> {
        let confined = self.confined;
        let is_selective = allowed.len() > self.few && (k as u64) < allowed.len();
        let begin = || Search::new(index, Top::new(k, confined), is_selective);
        let search = self.search.get_or_insert_with(begin);
        while let Some(units) = search.step(index, allowed, &self.measure)? {
            pay(turn.budget, units)?;
        }
        Ok(Ranked {
            rows: paced(search.top.poll_sorted(turn))?,
            how: search.how,
            seen: allowed.len(),
            scored: search.scored,
            ..Ranked::default()
        })
    }
}

/// A search under way.
struct Search {
    top: Top,
    /// Some rows are wanted of many.
    is_selective: bool,
    stage: Stage,
    runs: Vec<Rc<Run>>,
    /// Entries of the tail that are still to be looked at.
    tail: Vec<Entry>,
    /// The nearest on top.
    near: BinaryHeap<Candidate<Item>>,
    /// Rows that were measured. A row may have several entries.
    measured: RowSet,
    /// Rows that were looked at, allowed or not.
    looked_at: u64,
    scored: u64,
    how: &'static str,
}

enum Stage {
    /// Rows that must be measured: of the blocks from this one on, and those left of the one before.
    Single(Option<u16>, Vec<u32>),
    Tree,
    /// Of the allowed rows, those behind this one.
    Scan(Option<u32>),
    Done,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    Row(u32),
    /// Its run, level and position there.
    Node(u32, u32, u32),
}

impl Search {
    fn new(index: &SpatialIndex, top: Top, is_selective: bool) -> Search {
        let (runs, tail) = index.tree.snapshot();
        let roots = (0..)
            .zip(&runs)
            .map(|(run, tree): (u32, &Rc<Run>)| Candidate {
                bound: 0.0,
                item: Item::Node(run, tree.top_level(), 0),
            });
        Search {
            top,
            is_selective,
            stage: Stage::Single(Some(0), Vec::new()),
            near: roots.collect(),
            runs,
            tail,
            measured: RowSet::new(),
            looked_at: 0,
            scored: 0,
            how: "search",
        }
    }

    /// Does the next piece; gives its units, and none when all is done.
    fn step(
        &mut self,
        index: &SpatialIndex,
        allowed: &RowSet,
        measure: &Measure,
    ) -> Step<Option<u32>> {
        match &mut self.stage {
            Stage::Single(from, left) => {
                if let Some(&row) = left.last() {
                    // The row stays in the list until its page is there.
                    index.store.get(row)?;
                    left.pop();
                    return self.measure(row, index, measure).map(Some);
                }
                let srid = measure.shape.srid();
                let next = from.and_then(|from| index.store.next_single_block(from, srid));
                let Some(block) = next else {
                    if self.is_selective && !matches!(measure.base, Base::Unknown) {
                        self.stage = Stage::Tree;
                    } else {
                        self.scan();
                    }
                    return Ok(Some(1));
                };
                *from = block.checked_add(1);
                if let Some(allowed) = allowed.block(block) {
                    let mut rows = index.store.single(block, srid);
                    rows.intersect(allowed);
                    left.extend(rows.surrogates(block));
                }
                Ok(Some(3 * BLOCK_OPERATION))
            }
            Stage::Tree => self.step_tree(index, allowed, measure),
            Stage::Scan(after) => {
                let (mut next, mut units) = (*after, (PIECE / ROWS_PER_UNIT) as u32);
                for _ in 0..PIECE {
                    next = allowed.next_after(next);
                    let Some(row) = next else {
                        self.stage = Stage::Done;
                        return Ok(Some(units));
                    };
                    let found = index.store.get(row)?;
                    self.stage = Stage::Scan(next);
                    let is_near = found.is_some_and(|found| {
                        let bounds = found.spatial_value().exact_bounds();
                        bounds.is_none_or(|bounds| measure.least(&bounds, &self.top).is_some())
                    });
                    if is_near && !self.measured.contains(row) {
                        units += self.measure(row, index, measure)?;
                        if units > PIECE_UNITS_MAX {
                            break;
                        }
                    }
                }
                Ok(Some(units))
            }
            Stage::Done => Ok(None),
        }
    }

    /// Measures the allowed rows that are left one by one.
    fn scan(&mut self) {
        (self.stage, self.how) = (Stage::Scan(None), "scan");
    }

    fn step_tree(
        &mut self,
        index: &SpatialIndex,
        allowed: &RowSet,
        measure: &Measure,
    ) -> Step<Option<u32>> {
        let nearest = self
            .near
            .pop()
            .filter(|near| !self.top.is_beyond(near.bound));
        let Some(nearest) = nearest else {
            // All that is left is as far.
            self.near.clear();
            if self.tail.is_empty() {
                self.stage = Stage::Done;
                return Ok(None);
            }
            let rest = self.tail.len().saturating_sub(PIECE);
            let piece = self.tail.split_off(rest);
            return Ok(Some(self.add_rows(&piece, allowed, measure)));
        };
        let visited = self.visit(nearest.item, index, allowed, measure);
        visited.inspect_err(|_| self.near.push(nearest))
    }

    /// Measures a row, or puts what a node holds into the queue.
    fn visit(
        &mut self,
        item: Item,
        index: &SpatialIndex,
        allowed: &RowSet,
        measure: &Measure,
    ) -> Step<Option<u32>> {
        let (run, level, at) = match item {
            Item::Row(row) => return self.measure(row, index, measure).map(Some),
            Item::Node(run, level, at) => (run, level, at),
        };
        if self.looked_at > allowed.len() {
            self.scan();
            return Ok(Some(1));
        }
        let tree = self.runs[run as usize].clone();
        match tree.children(level, at)? {
            Children::Entries(entries) => {
                self.looked_at += entries.len() as u64;
                Ok(Some(self.add_rows(&entries, allowed, measure)))
            }
            Children::Nodes(first, nodes) => {
                for (at, bounds) in (first..).zip(nodes) {
                    if let Some(least) = measure.least(&bounds.wide(), &self.top) {
                        let item = Item::Node(run, level - 1, at);
                        self.near.push(Candidate { bound: least, item });
                    }
                }
                Ok(Some(NODE_UNITS))
            }
        }
    }

    /// Adds those rows to the queue that are allowed and may be among the best.
    fn add_rows(&mut self, entries: &[Entry], allowed: &RowSet, measure: &Measure) -> u32 {
        let mut added = 0;
        for entry in entries.iter().filter(|e| allowed.contains(e.surrogate)) {
            if let Some(least) = measure.least(&entry.bounds.wide(), &self.top) {
                let item = Item::Row(entry.surrogate);
                self.near.push(Candidate { bound: least, item });
                added += 1;
            }
        }
        1 + added + (entries.len() / ROWS_PER_UNIT) as u32
    }

    /// Measures a row, if that has not been done; gives what it cost.
    fn measure(&mut self, row: u32, index: &SpatialIndex, measure: &Measure) -> Step<u32> {
        // An entry may be of a geometry that the row has no longer: its present one counts.
        let found = index.store.get(row)?;
        let Some(found) = found.filter(|_| self.measured.insert(row)) else {
            return Ok(1);
        };
        let (distance, units) = measure.distance(&found.spatial_value())?;
        if let Some(distance) = distance {
            self.top.offer(distance, row);
            self.scored += 1;
        }
        Ok(units)
    }
}
