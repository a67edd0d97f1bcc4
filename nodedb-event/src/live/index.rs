//! The index of the watches of one table: it finds those that a row may concern.
//!
//! A row that matters to a watch satisfies all its clauses, so it is enough to index one. The index takes the clause
//! that it shares with the fewest other watches. So `tenant = 1 AND text_match(…)` is indexed by its words when many
//! queries ask for that tenant.

use std::collections::{BTreeMap, BTreeSet};

use nodedb_bridge::live::{Clause, Dimension, Position, Region, Term};
use rstar::primitives::{GeomWithData, Rectangle};
use rstar::{AABB, Envelope, RTree};

use super::intervals::Intervals;

/// Other watches that are counted in a region when a clause is chosen.
const CROWD_MAX: usize = 64;
/// A clause with more areas is indexed by their bounding box. Overlapping areas are slow to remove.
const AREAS_MAX: usize = 16;
/// If a row meets more regions than this for each watch of a dimension, all of these watches count as concerned. So one
/// client's terms cannot multiply the work for a row (B2).
const HITS_PER_WATCH_MAX: usize = 8;
/// Coordinates are cut to this, so that the areas which the R-tree computes are finite.
const COORDINATE_MAX: f64 = 1e100;

type Area = GeomWithData<Rectangle<[f64; 2]>, u64>;

/// The regions of one dimension.
struct Regions {
    dimension: Dimension,
    intervals: Intervals,
    areas: RTree<Area>,
    /// The watches that have regions here.
    watches: BTreeSet<u64>,
}

impl Regions {
    /// Returns the watches that have a region at the position of a stored row, perhaps with others and with duplicates.
    fn concerned(&self, row: &[u8]) -> Vec<u64> {
        let most = HITS_PER_WATCH_MAX * self.watches.len();
        let hits = match self.dimension.locate(row) {
            Position::Points(points) => {
                let met = points.into_iter().flat_map(|at| self.intervals.holding(at));
                Some(Vec::from_iter(met.take(most)))
            }
            Position::Area(bounds) => {
                let met = self.areas.locate_in_envelope_intersecting(envelope(bounds));
                Some(Vec::from_iter(met.take(most).map(|area| area.data)))
            }
            Position::Unknown => None,
        };
        let complete = hits.filter(|hits| hits.len() < most);
        complete.unwrap_or_else(|| self.watches.iter().copied().collect())
    }
}

#[derive(Default)]
pub(super) struct Index {
    dimensions: Vec<Regions>,
    /// Watches that every row concerns.
    unindexed: BTreeSet<u64>,
    /// The indexed clause of each of the others.
    clauses: BTreeMap<u64, Clause>,
}

fn envelope(bounds: [f64; 4]) -> AABB<[f64; 2]> {
    let [x0, y0, x1, y1] = bounds.map(|at| at.clamp(-COORDINATE_MAX, COORDINATE_MAX));
    AABB::from_corners([x0, y0], [x1, y1])
}

fn area(bounds: [f64; 4], watch: u64) -> Area {
    GeomWithData::new(Rectangle::from_aabb(envelope(bounds)), watch)
}

/// Replaces the areas of each dimension by their bounding box, if there are more than [`AREAS_MAX`].
fn with_few_areas(areas: Vec<Term>) -> Vec<Term> {
    if areas.len() <= AREAS_MAX {
        return areas;
    }
    let mut boxes: Vec<Term> = Vec::new();
    for term in areas {
        let known = boxes.iter_mut().find(|own| own.dimension == term.dimension);
        match (known.map(|own| &mut own.region), &term.region) {
            (Some(Region::Area(all)), Region::Area(one)) => {
                let both = envelope(*all).merged(&envelope(*one));
                let ([x0, y0], [x1, y1]) = (both.lower(), both.upper());
                *all = [x0, y0, x1, y1];
            }
            _ => boxes.push(term),
        }
    }
    boxes
}

/// Normalizes a clause by removing its empty intervals, merging its overlapping ones, and limiting its areas.
fn disjoint(clause: Clause) -> Clause {
    let mut groups: Vec<(Dimension, Vec<(u128, u128)>)> = Vec::new();
    let mut terms = Vec::new();
    for term in clause {
        match term.region {
            Region::Area(_) => terms.push(term),
            Region::Interval(low, high) if low > high => {}
            Region::Interval(low, high) => {
                match groups
                    .iter_mut()
                    .find(|(known, _)| *known == term.dimension)
                {
                    Some((_, intervals)) => intervals.push((low, high)),
                    None => groups.push((term.dimension, vec![(low, high)])),
                }
            }
        }
    }
    let mut terms = with_few_areas(terms);
    for (dimension, mut intervals) in groups {
        intervals.sort_unstable();
        intervals.dedup_by(|next, kept| {
            let overlaps = next.0 <= kept.1;
            if overlaps {
                kept.1 = kept.1.max(next.1);
            }
            overlaps
        });
        terms.extend(intervals.into_iter().map(|(low, high)| Term {
            dimension: dimension.clone(),
            region: Region::Interval(low, high),
        }));
    }
    terms
}

impl Index {
    pub(super) fn is_empty(&self) -> bool {
        self.unindexed.is_empty() && self.clauses.is_empty()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = u64> {
        self.unindexed.iter().chain(self.clauses.keys()).copied()
    }

    fn place_of(&self, dimension: &Dimension) -> Option<usize> {
        let mut all = self.dimensions.iter();
        all.position(|regions| regions.dimension == *dimension)
    }

    /// About how many watches share a row with this term.
    fn crowd(&self, term: &Term) -> usize {
        let Some(at) = self.place_of(&term.dimension) else {
            return 0;
        };
        let regions = &self.dimensions[at];
        match term.region {
            Region::Interval(low, high) => {
                let others = regions.intervals.holding(low.midpoint(high));
                others.take(CROWD_MAX).count()
            }
            Region::Area(bounds) => {
                let others = regions
                    .areas
                    .locate_in_envelope_intersecting(envelope(bounds));
                others.take(CROWD_MAX).count()
            }
        }
    }

    /// Adds a watch (a live query's subscription to a table) to the index. The watch is indexed by only one of its filter
    /// clauses, the one that it shares with the fewest other watches. If several tie, the first is used.
    pub(super) fn insert(&mut self, watch: u64, clauses: Vec<Clause>) {
        let crowd = |clause: &Clause| clause.iter().map(|term| self.crowd(term)).max();
        let Some(clause) = clauses.into_iter().map(disjoint).min_by_key(crowd) else {
            self.unindexed.insert(watch);
            return;
        };
        for term in &clause {
            let at = self.place_of(&term.dimension).unwrap_or_else(|| {
                self.dimensions.push(Regions {
                    dimension: term.dimension.clone(),
                    intervals: Intervals::default(),
                    areas: RTree::new(),
                    watches: BTreeSet::new(),
                });
                self.dimensions.len() - 1
            });
            let regions = &mut self.dimensions[at];
            regions.watches.insert(watch);
            match term.region {
                Region::Interval(low, high) => regions.intervals.insert(low, high, watch),
                Region::Area(bounds) => regions.areas.insert(area(bounds, watch)),
            }
        }
        self.clauses.insert(watch, clause);
    }

    pub(super) fn remove(&mut self, watch: u64) {
        self.unindexed.remove(&watch);
        for term in self.clauses.remove(&watch).unwrap_or_default() {
            let at = self.place_of(&term.dimension).expect("the term is indexed");
            let regions = &mut self.dimensions[at];
            regions.watches.remove(&watch);
            match term.region {
                Region::Interval(low, high) => regions.intervals.remove(low, high, watch),
                Region::Area(bounds) => {
                    regions.areas.remove(&area(bounds, watch));
                }
            }
            if regions.intervals.is_empty() && regions.areas.size() == 0 {
                self.dimensions.swap_remove(at);
            }
        }
    }

    /// Returns the ids of the watches (live query subscriptions) that a stored row may affect, in ascending order.
    pub(super) fn concerned(&self, row: &[u8]) -> Vec<u64> {
        let mut found = Vec::from_iter(self.unindexed.iter().copied());
        found.extend(self.dimensions.iter().flat_map(|own| own.concerned(row)));
        found.sort_unstable();
        found.dedup();
        found
    }
}

#[cfg(test)]
mod tests {
    use nodedb_types::{DataType, Value, row};

    use super::*;

    #[test]
    fn many_areas_become_their_bounding_box() {
        let dimension = Term::equal(0, DataType::Int8, &Value::Int8(0))
            .unwrap()
            .dimension;
        let square = |n: u16| Term {
            dimension: dimension.clone(),
            region: Region::Area([n, n, n + 1, n + 1].map(f64::from)),
        };
        let [term] = &disjoint((0..1000).map(square).collect())[..] else {
            panic!("one term is left");
        };
        assert!(matches!(
            term.region,
            Region::Area([0.0, 0.0, 1000.0, 1000.0])
        ));
    }

    /// Every query asks for one tenant and an item of its own.
    #[test]
    fn a_row_concerns_few_of_many_watches() {
        let equal = |column, n| vec![Term::equal(column, DataType::Int8, &Value::Int8(n)).unwrap()];
        let mut index = Index::default();
        for watch in 0..1000 {
            index.insert(watch, vec![equal(0, 1), equal(1, watch as i64)]);
        }
        let row = row::encode(&[Value::Int8(1), Value::Int8(77)], &[DataType::Int8; 2]).unwrap();
        assert_eq!(index.concerned(&row), [0, 77]);
        (0..1000).for_each(|watch| index.remove(watch));
        assert!(index.is_empty() && index.dimensions.is_empty());
    }
}
