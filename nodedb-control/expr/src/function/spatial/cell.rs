//! Cells of the earth: geohashes as in PostGIS, and H3 cells with the names of the extensions `h3` and `h3_postgis`.

use geo::{Coord, Polygon};
use h3o::{CellIndex, LatLng, Resolution};
use nodedb_types::datatype::table::h3index::{self, H3INDEX};
use nodedb_types::geo::{Geometry, SRID_WGS84, Shape};
use nodedb_types::limits::H3_CELLS_MAX;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::{Box2d, Entry, FromSql, Geography, Sql, ToSql, function};
use crate::function::{Argument, row, wrong_arguments};
use crate::spatial::{bounds_of, geohash, invalid};

/// Work of finding a cell or its outline.
const CELL_UNITS: usize = 100;

impl Sql for CellIndex {
    const TYPE: DataType = H3INDEX;
}

impl FromSql for CellIndex {
    fn read(value: &Value) -> Result<CellIndex> {
        budget::spend(CELL_UNITS);
        let bits = h3index::bits(value)?;
        CellIndex::try_from(bits).map_err(|_| invalid(format!("{bits:x} is not an H3 cell")))
    }
}

impl ToSql for CellIndex {
    fn value(self) -> Value {
        h3index::value(self.into())
    }
}

impl Sql for Resolution {
    const TYPE: DataType = DataType::Int4;
}

impl FromSql for Resolution {
    fn read(value: &Value) -> Result<Resolution> {
        let number = u8::try_from(i32::read(value)?).ok();
        let resolution = number.and_then(|n| Resolution::try_from(n).ok());
        resolution.ok_or_else(|| invalid("the resolution of an H3 cell must be between 0 and 15"))
    }
}

fn cell_of(point: &Geometry, resolution: Resolution) -> Result<Option<CellIndex>> {
    budget::spend(CELL_UNITS);
    let point = point.clone().into_geography()?;
    let Some((x, y)) = point.x()?.zip(point.y()?) else {
        return Ok(None);
    };
    let at = LatLng::new(y, x).map_err(|error| invalid(error.to_string()))?;
    Ok(Some(at.to_cell(resolution)))
}

fn centre(cell: CellIndex) -> Result<Geometry> {
    let at = LatLng::from(cell);
    Geometry::point(at.lng(), at.lat(), SRID_WGS84)
}

fn outline(cell: CellIndex) -> Result<Geometry> {
    let boundary = cell.boundary();
    let ring = boundary.iter().map(|at| Coord::from((at.lng(), at.lat())));
    let polygon = Polygon::new(ring.collect(), Vec::new());
    Geometry::of_shape(Shape::Polygon(polygon), SRID_WGS84)
}

fn parent(cell: CellIndex, resolution: Option<Resolution>) -> Result<CellIndex> {
    let parent = resolution.and_then(|resolution| cell.parent(resolution));
    parent.ok_or_else(|| invalid("the cell has no parent at this resolution"))
}

fn check_count(cells: u64) -> Result<()> {
    if cells > H3_CELLS_MAX as u64 {
        let message = format!("a call can return at most {H3_CELLS_MAX} H3 cells");
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    budget::reserve(cells as usize * 2 * size_of::<Value>());
    Ok(())
}

/// `h3_grid_disk`: returns the cells within a given number of steps of a cell. The default is 1 step.
pub(in crate::function) fn disk(values: &[Value]) -> Result<Vec<Value>> {
    let cell = CellIndex::read(values.first().ok_or_else(|| wrong_arguments(values))?)?;
    let steps = values.get(1).map_or(Ok(1), i32::read)?;
    let steps = u32::try_from(steps).map_err(|_| invalid("the distance must not be negative"))?;
    check_count(3 * u64::from(steps) * (u64::from(steps) + 1) + 1)?;
    let cells = cell
        .grid_disk_safe(steps)
        .inspect(|_| budget::spend(CELL_UNITS));
    Ok(cells.map(ToSql::value).collect())
}

/// `h3_cell_to_children`: returns the children of a cell at a given resolution. The default is the next finer resolution.
pub(in crate::function) fn children(values: &[Value]) -> Result<Vec<Value>> {
    let cell = CellIndex::read(values.first().ok_or_else(|| wrong_arguments(values))?)?;
    let resolution = values.get(1).map(Resolution::read).transpose()?;
    let resolution = resolution.or(cell.resolution().succ());
    let resolution = resolution.filter(|wanted| *wanted >= cell.resolution());
    let resolution =
        resolution.ok_or_else(|| invalid("the cell has no children at this resolution"))?;
    check_count(cell.children_count(resolution))?;
    let cells = budget::ticking(cell.children(resolution));
    Ok(cells.map(ToSql::value).collect())
}

fn area(cell: CellIndex, unit: &str) -> Result<f64> {
    match unit {
        "km^2" => Ok(cell.area_km2()),
        "m^2" => Ok(cell.area_m2()),
        "rads^2" => Ok(cell.area_rads2()),
        _ => Err(invalid("the unit must be km^2, m^2 or rads^2")),
    }
}

fn hash(geometry: &Geometry, length: i32) -> Result<Option<String>> {
    let hash = bounds_of(geometry).map(|area| geohash::encode(&area, length));
    hash.transpose()
}

fn hash_centre(hash: &str, length: i32) -> Result<Geometry> {
    let [x0, y0, x1, y1] = geohash::decode(hash, length)?;
    Geometry::point(x0 + (x1 - x0) / 2.0, y0 + (y1 - y0) / 2.0, 0)
}

fn is_cell(values: &[Value]) -> Result<Value> {
    let is_valid = |value| CellIndex::read(value).is_ok();
    Ok(Value::Bool(values.iter().all(is_valid)))
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Entry] = &[
    function!("st_geohash", "the longest geohash whose cell holds it", |g: Geometry| -> Option<String> { hash(&g, 0)? }),
    function!("st_geohash", "the longest geohash whose cell holds it", |g: Geography| -> Option<String> { hash(&g.0, 0)? }),
    function!("st_geohash", "a geohash of so many characters", |g: Geometry, n: i32| -> Option<String> { hash(&g, n)? }),
    function!("st_geohash", "a geohash of so many characters", |g: Geography, n: i32| -> Option<String> { hash(&g.0, n)? }),
    function!("st_geomfromgeohash", "the cell of a geohash",
        |hash: String| -> Geometry { Geometry::envelope(geohash::decode(&hash, -1)?, 0)? }),
    function!("st_geomfromgeohash", "the cell of its first characters",
        |hash: String, n: i32| -> Geometry { Geometry::envelope(geohash::decode(&hash, n)?, 0)? }),
    function!("st_box2dfromgeohash", "the cell of a geohash", |hash: String| -> Box2d { Box2d(geohash::decode(&hash, -1)?) }),
    function!("st_box2dfromgeohash", "the cell of its first characters",
        |hash: String, n: i32| -> Box2d { Box2d(geohash::decode(&hash, n)?) }),
    function!("st_pointfromgeohash", "the centre of a geohash", |hash: String| -> Geometry { hash_centre(&hash, -1)? }),
    function!("st_pointfromgeohash", "the centre of its first characters",
        |hash: String, n: i32| -> Geometry { hash_centre(&hash, n)? }),

    function!("h3_latlng_to_cell", "the H3 cell of a point at a resolution",
        |g: Geography, resolution: Resolution| -> Option<CellIndex> { cell_of(&g.0, resolution)? }),
    function!("h3_lat_lng_to_cell", "the older name of h3_latlng_to_cell",
        |g: Geography, resolution: Resolution| -> Option<CellIndex> { cell_of(&g.0, resolution)? }),
    function!("h3_cell_to_geometry", "the centre of a cell", |cell: CellIndex| -> Geometry { centre(cell)? }),
    function!("h3_cell_to_geography", "the centre of a cell", |cell: CellIndex| -> Geography { Geography(centre(cell)?) }),
    function!("h3_cell_to_boundary_geometry", "a cell as a polygon; not split at the antimeridian",
        |cell: CellIndex| -> Geometry { outline(cell)? }),
    function!("h3_cell_to_boundary_geography", "a cell as a polygon", |cell: CellIndex| -> Geography { Geography(outline(cell)?) }),
    function!("h3_get_resolution", "the resolution of a cell", |cell: CellIndex| -> i32 { u8::from(cell.resolution()).into() }),
    function!("h3_is_pentagon", "whether a cell has five sides", |cell: CellIndex| -> bool { cell.is_pentagon() }),
    Entry::of(row("h3_is_valid_cell", &[Argument::Is(H3INDEX)], DataType::Bool, is_cell, "whether the number names a cell")),
    function!("h3_cell_to_parent", "the next larger cell", |cell: CellIndex| -> CellIndex { parent(cell, cell.resolution().pred())? }),
    function!("h3_cell_to_parent", "the larger cell at a resolution",
        |cell: CellIndex, resolution: Resolution| -> CellIndex { parent(cell, Some(resolution))? }),
    function!("h3_cell_area", "the area of a cell, square kilometres", |cell: CellIndex| -> f64 { cell.area_km2() }),
    function!("h3_cell_area", "the area of a cell in km^2, m^2 or rads^2", |cell: CellIndex, unit: String| -> f64 { area(cell, &unit)? }),
    function!("h3_are_neighbor_cells", "whether two cells share an edge",
        |a: CellIndex, b: CellIndex| -> bool { a.is_neighbor_with(b).map_err(|error| invalid(error.to_string()))? }),
    function!("h3_grid_distance", "the number of steps between two cells",
        |a: CellIndex, b: CellIndex| -> i64 { a.grid_distance(b).map_err(|error| invalid(error.to_string()))?.into() }),
];
