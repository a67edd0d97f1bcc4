//! The geometry of each row, or NULL.
//!
//! Points are two numbers in a dense array. Every other shape is kept as EWKB. Both lie in pages.
//! Sets of rows in memory say which kind a row has.

use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_types::geo::{Kind, SRID_WGS84, bbox, kind_of, point_of};
use nodedb_types::{Failure, Result, SqlState};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::bounds::Bounds;
use super::points::{PointPage, chunk_of};
use crate::index::blobs::Blobs;
use crate::index::codec::{Sets, read_set_entry, sets_part};
use crate::index::directory::Directory;
use crate::index::pages::Pages;
use crate::index::snapshot::{LoadedPart, SnapshotPart};
use crate::index::step::Step;
use crate::pace::Budget;
use crate::row_set::{BlockSet, RowSet};

/// Coordinates above this value may be too large for planar distances. Rows with such coordinates are tested one by one.
pub(super) const LARGE: f64 = 1e100;

/// Stands for the SRID of a shape that is stored out of line. It differs from every real one, so every search meets the row.
const UNREAD_SYSTEM: i32 = -1;

/// A value of the indexed column.
#[derive(Clone, Copy, Debug)]
pub(super) enum SpatialValue<'a> {
    /// A point that is not empty.
    Point { x: f64, y: f64, srid: i32 },
    /// The EWKB of any geometry other than a non-empty point.
    Shape(&'a [u8]),
    /// A shape that is stored out of line. The store keeps it as an empty string of bytes.
    Unread,
}

impl<'a> SpatialValue<'a> {
    pub(super) fn read(ewkb: &'a [u8]) -> Result<SpatialValue<'a>> {
        let Some((_, srid)) = kind_of(ewkb) else {
            let message = "a stored geometry is invalid";
            return Err(Failure::new(SqlState::DataCorrupted, message));
        };
        Ok(match point_of(ewkb) {
            Some((x, y)) => SpatialValue::Point { x, y, srid },
            None => SpatialValue::Shape(ewkb),
        })
    }

    pub(super) fn srid(&self) -> i32 {
        match self {
            SpatialValue::Point { srid, .. } => *srid,
            SpatialValue::Shape(ewkb) => kind_of(ewkb).map_or(0, |(_, srid)| srid),
            SpatialValue::Unread => UNREAD_SYSTEM,
        }
    }

    pub(super) fn exact_bounds(&self) -> Option<[f64; 4]> {
        match self {
            SpatialValue::Point { x, y, .. } => Some([*x, *y, *x, *y]),
            SpatialValue::Shape(ewkb) => bbox(ewkb),
            SpatialValue::Unread => None,
        }
    }

    /// Returns the bounding box, or `None` if the geometry is empty.
    pub(super) fn bounds(&self) -> Option<Bounds> {
        self.exact_bounds().map(Bounds::around)
    }

    /// The hash of the index entry for the row `surrogate` with this geometry.
    pub(super) fn hash(&self, surrogate: u32) -> u64 {
        let seed = u64::from(surrogate);
        match self {
            SpatialValue::Point { x, y, srid } => {
                let mut bytes = [0; 20];
                bytes[..4].copy_from_slice(&srid.to_le_bytes());
                bytes[4..12].copy_from_slice(&x.to_le_bytes());
                bytes[12..].copy_from_slice(&y.to_le_bytes());
                xxh3_64_with_seed(&bytes, seed)
            }
            SpatialValue::Shape(ewkb) => xxh3_64_with_seed(ewkb, seed),
            SpatialValue::Unread => xxh3_64_with_seed(&[0], seed),
        }
    }
}

/// The hash of the index entry for a row whose geometry is NULL.
pub(super) fn null_hash(surrogate: u32) -> u64 {
    xxh3_64_with_seed(&[], u64::from(surrogate))
}

/// A geometry that was read from the spatial index's store.
pub(super) enum StoredValue {
    Point([f64; 2], i32),
    Shape(Rc<[u8]>),
}

impl StoredValue {
    pub(super) fn spatial_value(&self) -> SpatialValue<'_> {
        match self {
            &StoredValue::Point([x, y], srid) => SpatialValue::Point { x, y, srid },
            StoredValue::Shape(ewkb) if ewkb.is_empty() => SpatialValue::Unread,
            StoredValue::Shape(ewkb) => SpatialValue::Shape(ewkb),
        }
    }
}

/// The number of parts that a spatial index's geometry store takes up in an index snapshot.
pub(super) const PARTS: usize = 4;

pub(super) struct Store {
    pages: Pages,
    is_geodetic: bool,
    points: Directory,
    shapes: Blobs,
    /// The ids in snapshots of `systems` and of the other sets; none once they have changed.
    ids: Option<[u64; 2]>,
    /// Rows that are not NULL, by the reference system of their geometry.
    systems: BTreeMap<i32, RowSet>,
    /// Rows about which asking may fail, or whose bounds do not say where to look.
    odd: RowSet,
    /// Rows whose geometry is no point.
    shaped: RowSet,
    nulls: RowSet,
}

impl Store {
    pub(super) fn new(is_geodetic: bool, pages: Pages) -> Store {
        Store {
            shapes: Blobs::new(&pages),
            pages,
            is_geodetic,
            points: Directory::default(),
            ids: None,
            systems: BTreeMap::new(),
            odd: RowSet::new(),
            shaped: RowSet::new(),
            nulls: RowSet::new(),
        }
    }

    pub(super) fn get(&self, surrogate: u32) -> Step<Option<StoredValue>> {
        if self.shaped.contains(surrogate) {
            return Ok(self.shapes.get(surrogate)?.map(StoredValue::Shape));
        }
        let point = self.points(surrogate)?.and_then(|page| page.get(surrogate));
        Ok(point.map(|point| StoredValue::Point(point, self.system_of(surrogate))))
    }

    /// Returns the page that stores the points of this row's chunk (1,024 consecutive row ids), or `None` if the chunk has
    /// no such page.
    pub(super) fn points(&self, surrogate: u32) -> Step<Option<Rc<PointPage>>> {
        self.points
            .get(chunk_of(surrogate))
            .map(|page| self.pages.get(page))
            .transpose()
    }

    /// Whether all rows have the reference system `srid`, and no test of a row can fail for its coordinates.
    pub(super) fn is_uniform(&self, srid: i32) -> bool {
        self.odd.is_empty() && self.systems.keys().all(|own| *own == srid)
    }

    /// Whether at most one row in 64 has a shape other than a point.
    pub(super) fn has_mostly_points(&self) -> bool {
        64 * self.shaped.len() <= self.len()
    }

    fn system_of(&self, surrogate: u32) -> i32 {
        if self.is_geodetic {
            return SRID_WGS84;
        }
        let mut systems = self.systems.iter();
        let found = match self.systems.len() {
            1 => systems.next(),
            _ => systems.find(|(_, rows)| rows.contains(surrogate)),
        };
        found.map_or(0, |(srid, _)| *srid)
    }

    /// Pins the pages that a change of the row needs.
    pub(super) fn pin(&self, surrogate: u32) {
        self.shapes.pin(surrogate);
        if let Some(page) = self.points.get(chunk_of(surrogate)) {
            self.pages.pin(page);
        }
    }

    /// Sets the geometry of a row, or removes the row if the value is `None`. The row's pages must be pinned.
    pub(super) fn set(
        &mut self,
        surrogate: u32,
        spatial_value: Option<&SpatialValue<'_>>,
    ) -> Result<()> {
        let (point, shape) = match spatial_value {
            Some(SpatialValue::Point { x, y, .. }) => (Some([*x, *y]), None),
            Some(SpatialValue::Shape(ewkb)) => (None, Some(*ewkb)),
            Some(SpatialValue::Unread) => (None, Some(&[][..])),
            None => (None, None),
        };
        self.set_point(surrogate, point)?;
        self.set_shape(surrogate, shape)?;
        self.ids = None;
        self.nulls.remove(surrogate);
        self.odd.remove(surrogate);
        self.systems
            .retain(|_, rows| !rows.remove(surrogate) || !rows.is_empty());
        if let Some(spatial_value) = spatial_value {
            self.systems
                .entry(spatial_value.srid())
                .or_default()
                .insert(surrogate);
            if self.is_odd(spatial_value) {
                self.odd.insert(surrogate);
            }
        }
        Ok(())
    }

    fn set_point(&mut self, surrogate: u32, point: Option<[f64; 2]>) -> Result<()> {
        let first = chunk_of(surrogate);
        if point.is_some() && self.points.get(first).is_none() {
            self.points
                .insert(first, self.pages.add(PointPage::default()));
        }
        let set = |page: &mut PointPage| {
            page.set(surrogate, point);
            page.is_empty()
        };
        if let Some(page) = self.points.get(first)
            && self.pages.change(page, set)?
        {
            self.points.remove(first);
            self.pages.remove(page);
        }
        Ok(())
    }

    fn set_shape(&mut self, surrogate: u32, ewkb: Option<&[u8]>) -> Result<()> {
        if ewkb.is_some() {
            self.shaped.insert(surrogate);
        } else if !self.shaped.remove(surrogate) {
            return Ok(());
        }
        self.shapes.set(surrogate, ewkb).map(drop)
    }

    fn is_odd(&self, spatial_value: &SpatialValue<'_>) -> bool {
        let is_mixed = match spatial_value {
            SpatialValue::Point { .. } | SpatialValue::Unread => false,
            SpatialValue::Shape(_) if self.is_geodetic => true,
            SpatialValue::Shape(ewkb) => {
                kind_of(ewkb).is_some_and(|(k, _)| k == Kind::GeometryCollection)
            }
        };
        is_mixed
            || spatial_value
                .exact_bounds()
                .is_some_and(|b| b.iter().any(|c| c.abs() > LARGE))
    }

    pub(super) fn set_null(&mut self, surrogate: u32) -> Result<()> {
        self.set(surrogate, None)?;
        self.nulls.insert(surrogate);
        Ok(())
    }

    /// Whether any row of the block has a geometry that is not a point.
    pub(super) fn has_shapes(&self, block: u16) -> bool {
        self.shaped.block(block).is_some()
    }

    /// Returns the first row id after `after` that is in the spatial index, including rows whose geometry is NULL.
    pub(super) fn next_after(&self, after: Option<u32>) -> Option<u32> {
        self.systems
            .values()
            .chain([&self.nulls])
            .filter_map(|rows| rows.next_after(after))
            .min()
    }

    /// The number of rows that have a geometry.
    pub(super) fn len(&self) -> u64 {
        self.systems.values().map(RowSet::len).sum()
    }

    /// The rows whose shape is stored out of line, if there are any.
    pub(super) fn unread(&self) -> Option<&RowSet> {
        self.systems.get(&UNREAD_SYSTEM)
    }

    pub(super) fn nulls(&self) -> &RowSet {
        &self.nulls
    }

    /// All rows of a block that have a geometry.
    pub(super) fn rows(&self, block: u16) -> BlockSet {
        self.block(block, |_| true)
    }

    /// Returns the rows of a block that must be tested one by one against a query shape with this SRID. These are rows with
    /// a different SRID, rows whose test may fail, and rows whose bounding box is of no use.
    pub(super) fn single(&self, block: u16, srid: i32) -> BlockSet {
        let mut rows = self.block(block, |system| system != srid);
        if let Some(odd) = self.odd.block(block) {
            rows.union(odd);
        }
        rows
    }

    fn block(&self, block: u16, is_wanted: impl Fn(i32) -> bool) -> BlockSet {
        let mut found = BlockSet::new();
        for (_, rows) in self.systems.iter().filter(|(srid, _)| is_wanted(**srid)) {
            if let Some(rows) = rows.block(block) {
                found.union(rows);
            }
        }
        found
    }

    /// The first block at or above `from` with rows that have a geometry.
    pub(super) fn next_block(&self, from: u16) -> Option<u16> {
        let next = |rows: &RowSet| rows.next_block(from);
        self.systems.values().filter_map(next).min()
    }

    /// Returns the first block at or above `from` with rows that must be tested one by one against a shape with this SRID.
    pub(super) fn next_single_block(&self, from: u16, srid: i32) -> Option<u16> {
        let others = self.systems.iter().filter(|(system, _)| **system != srid);
        let next = others.filter_map(|(_, rows)| rows.next_block(from)).min();
        next.into_iter().chain(self.odd.next_block(from)).min()
    }

    pub(super) fn save(&mut self) -> [SnapshotPart; PARTS] {
        let pages = &self.pages;
        let [systems, others] = *self
            .ids
            .get_or_insert_with(|| [pages.part_id(), pages.part_id()]);
        [
            self.points.save(pages),
            self.shapes.save(),
            sets_part(
                systems,
                self.systems
                    .iter()
                    .map(|(srid, rows)| (srid.cast_unsigned(), rows)),
            ),
            sets_part(others, (0..).zip([&self.nulls, &self.odd, &self.shaped])),
        ]
    }

    /// Loads one part of the geometry store from an index snapshot. Loading may take several turns, and `sets` holds the
    /// row sets read so far.
    pub(super) fn load(
        &mut self,
        part: &mut LoadedPart<'_>,
        sets: &mut Sets,
        budget: &Budget,
    ) -> Step<()> {
        match part.number {
            0 => return self.points.load(part, &self.pages, budget),
            1 => return self.shapes.load(part, budget),
            _ => part.entries(budget, |reader| read_set_entry(reader, sets))?,
        }
        let mut sets = std::mem::take(sets);
        if part.number == 2 {
            self.systems = sets
                .into_iter()
                .map(|(srid, rows)| (srid.cast_signed(), rows))
                .collect();
        } else {
            [self.nulls, self.odd, self.shaped] =
                [0, 1, 2].map(|set| sets.remove(&set).unwrap_or_default());
        }
        self.ids.get_or_insert_default()[part.number - 2] = part.id;
        Ok(())
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let sets = self
            .systems
            .values()
            .chain([&self.odd, &self.shaped, &self.nulls]);
        sets.map(RowSet::heap_bytes).sum()
    }
}
