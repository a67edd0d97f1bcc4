//! The shape of an array: its dimensions, their bounds, and the numbering of its tiles (decision 0038).
//!
//! An array is a columnar table with one row for each written cell. Its primary key consists of the dimensions, and
//! its options have their bounds and tile extents. Its first hidden column holds the number of the cell's tile, and an
//! ordered index maps each number to the cells. Tiles are numbered from 0 in row-major order.

use std::sync::Arc;

use nodedb_sql::statement::array::{BOUNDS, TILE_EXTENTS};
use nodedb_types::failure::Object;
use nodedb_types::{Collection, DataType, Engine, Failure, Index, Result, SqlState, Value};

/// The name of the array table option `dense`. In a dense array, unwritten cells exist and have default values.
pub const DENSE: &str = "dense";
/// The name of the `CREATE` option with which a dump preserves the name of an array table's tile index. That index
/// finds the cells in each tile (fixed-size box) of the array. The option itself is not stored.
pub const TILE_INDEX: &str = "tile_index";
/// The name of the `CREATE` option that says which columns are an array table's dimensions, by column number from 1.
/// Normally the primary key says that, but `pg_dump` creates a table without its key. The option is not stored.
pub const DIMENSIONS: &str = "dimensions";

/// The name of the SQL function that computes which tile contains a cell of an array table. A tile is a fixed-size box
/// of cells.
pub const TILE_FUNCTION: &str = "ndb_tile";

/// The tiles of a slice are the product of one list for each dimension, so their number grows fast.
const DIMENSIONS_MAX: usize = 8;

#[derive(Debug, Clone, Copy)]
pub struct Dimension {
    /// The position of the dimension's column in the table.
    pub column: usize,
    /// The lowest coordinate of the dimension. Both `low` and `high` are inclusive.
    pub low: i64,
    pub high: i64,
    /// The number of cells that one tile spans along this dimension, at least 1. Tiles are the fixed-size boxes into which
    /// an array table is divided.
    pub extent: i64,
}

impl Dimension {
    pub fn contains(&self, coordinate: i64) -> bool {
        (self.low..=self.high).contains(&coordinate)
    }

    /// Returns the position along this dimension of the tile that contains `coordinate`, which must be within the bounds.
    pub fn tile_of(&self, coordinate: i64) -> u64 {
        coordinate.abs_diff(self.low) / self.extent.unsigned_abs()
    }

    /// The number of tiles along this dimension.
    pub fn tiles(&self) -> u64 {
        self.tile_of(self.high).saturating_add(1)
    }

    /// Returns the first and the last coordinate that tile number `tile` covers along this dimension.
    pub fn coordinates_of(&self, tile: u64) -> (i64, i64) {
        let first = self
            .low
            .saturating_add_unsigned(tile * self.extent.unsigned_abs());
        (first, first.saturating_add(self.extent - 1).min(self.high))
    }

    /// Creates the error for a coordinate that is outside the bounds of this array dimension.
    pub(crate) fn outside(&self, code: SqlState, coordinate: i64, name: &str) -> Failure {
        let Dimension { low, high, .. } = self;
        let message = format!("coordinate {coordinate} is out of bounds for dimension \"{name}\"");
        Failure::new(code, message).with_detail(format!("Its bounds are {low}..{high}."))
    }
}

/// Returns the number of the tile that contains a cell. `None` if the cell is out of bounds, or the number is too large.
pub(crate) fn tile_number(cell: impl IntoIterator<Item = (Dimension, i64)>) -> Option<i64> {
    let mut number = 0u64;
    for (dimension, coordinate) in cell {
        if !dimension.contains(coordinate) || dimension.extent < 1 {
            return None;
        }
        let before = number.checked_mul(dimension.tiles())?;
        number = before.checked_add(dimension.tile_of(coordinate))?;
    }
    number.try_into().ok()
}

pub fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::Int2(n) => Some(i64::from(*n)),
        Value::Int4(n) => Some(i64::from(*n)),
        Value::Int8(n) => Some(*n),
        _ => None,
    }
}

fn option<'c>(table: &'c Collection, name: &str) -> Option<&'c str> {
    let found = table.options.iter().find(|(known, _)| known == name);
    found.map(|(_, value)| &**value)
}

pub fn is_array(table: &Collection) -> bool {
    table.engine == Engine::Columnar && option(table, BOUNDS).is_some()
}

/// Returns the name of a table's storage engine, as written in `WITH (engine = …)`.
pub fn engine_name(table: &Collection) -> &'static str {
    if is_array(table) {
        nodedb_sql::statement::array::ENGINE
    } else {
        table.engine.name()
    }
}

/// Returns the error 42809 for a statement that needs an array table, when the relation `name` is not one.
pub fn not_an_array(name: &str) -> Failure {
    Failure::new(
        SqlState::WrongObjectType,
        format!("\"{name}\" is not an array"),
    )
}

/// The position of an array's hidden column with the tile numbers.
fn tile_column(table: &Collection) -> Option<usize> {
    let mut columns = table.columns.iter();
    columns.position(|column| column.is_hidden && column.is_generated)
}

/// Whether `index` is the tile index of an array table, which maps each tile to its cells.
pub fn is_tile_index(table: &Collection, index: &Index) -> bool {
    is_array(table) && index.method == "btree" && index.columns == tile_column(table).as_slice()
}

#[derive(Debug, Clone)]
pub struct Shape {
    pub dimensions: Vec<Dimension>,
    pub is_dense: bool,
}

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidTableDefinition, message)
}

impl Shape {
    /// Returns the shape of an array table, or `None` if the table is not an array.
    pub fn of(table: &Collection) -> Option<Shape> {
        is_array(table).then(|| Shape::read(table).ok())?
    }

    /// Derives an array table's dimensions, bounds and tile sizes from its primary key and table options. Fails with 42P16
    /// if these do not describe an array.
    pub fn read(table: &Collection) -> Result<Shape> {
        let count = table.key.len();
        if !(1..=DIMENSIONS_MAX).contains(&count) {
            let message = format!("an array must have from 1 to {DIMENSIONS_MAX} dimensions");
            return Err(invalid(message).with_hint("The dimensions are its primary key."));
        }
        let list = |name: &str| match option(table, name).map(|list| list.split(',')) {
            Some(items) if items.clone().count() == count => Ok(items),
            _ => Err(invalid(format!(
                "{name} must have one entry for each dimension"
            ))),
        };
        let entries = list(BOUNDS)?.zip(list(TILE_EXTENTS)?);
        let dimensions = table.key.iter().zip(entries);
        let dimensions = dimensions.map(|(column, entry)| dimension(table, *column, entry));
        let dimensions = dimensions.collect::<Result<Vec<_>>>()?;
        let last = tile_number(dimensions.iter().map(|d| (*d, d.high)));
        if last.is_none_or(|last| last == i64::MAX) {
            let message = "an array must have fewer than 2^63 tiles".to_owned();
            return Err(invalid(message).with_hint("Use larger tiles or narrower bounds."));
        }
        Ok(Shape {
            dimensions,
            is_dense: option(table, DENSE) == Some("true"),
        })
    }

    pub fn tiles(&self) -> u64 {
        self.dimensions.iter().map(Dimension::tiles).product()
    }
}

fn dimension(table: &Collection, at: usize, (bounds, extent): (&str, &str)) -> Result<Dimension> {
    let (column, name) = (&table.columns[at], &table.columns[at].name);
    let is_plain = column.domain.is_none() && !column.is_generated;
    let (least, largest) = match column.data_type {
        DataType::Int2 if is_plain => (i16::MIN.into(), i16::MAX.into()),
        DataType::Int4 if is_plain => (i32::MIN.into(), i32::MAX.into()),
        DataType::Int8 if is_plain => (i64::MIN, i64::MAX),
        _ => {
            return Err(invalid(format!(
                "dimension \"{name}\" must be a plain column of type smallint, integer or bigint"
            )));
        }
    };
    let number = |text: &str| text.trim().parse::<i64>().ok();
    let both = bounds.split_once("..");
    let both = both.and_then(|(low, high)| number(low).zip(number(high)));
    let fits = |(low, high): &(i64, i64)| least <= *low && low <= high && *high <= largest;
    let Some((low, high)) = both.filter(fits) else {
        let (bounds, of) = (bounds.trim(), column.data_type.name());
        return Err(
            invalid(format!("invalid bounds {bounds} for dimension \"{name}\"")).with_hint(
                format!("Write low..high, with two values of type {of} in ascending order."),
            ),
        );
    };
    let Some(extent) = number(extent).filter(|extent| *extent > 0) else {
        return Err(invalid(format!(
            "the tile extent of dimension \"{name}\" must be a positive integer"
        )));
    };
    Ok(Dimension {
        column: at,
        low,
        high,
        extent,
    })
}

/// Prepares rows for writing to an array table, where each row is one cell. It checks that the cell is within bounds,
/// and computes which tile (fixed-size box of cells) contains it.
#[derive(Clone, Debug)]
pub struct Tiling {
    array: Arc<Collection>,
    dimensions: Vec<Dimension>,
    pub tile_column: usize,
}

impl Tiling {
    pub fn of(table: &Arc<Collection>) -> Option<Box<Tiling>> {
        Some(Box::new(Tiling {
            dimensions: Shape::of(table)?.dimensions,
            tile_column: tile_column(table)?,
            array: table.clone(),
        }))
    }

    fn cell<'a>(&'a self, row: &'a [Value]) -> impl Iterator<Item = (Dimension, i64)> + 'a {
        let dimensions = self.dimensions.iter();
        dimensions.filter_map(|d| Some((*d, integer(&row[d.column])?)))
    }

    /// Computes which tile (fixed-size box of cells) of an array table contains `row`, and stores the tile's number in the
    /// row's hidden tile column. It is a faster equivalent of evaluating [`TILE_FUNCTION`].
    pub fn fill(&self, row: &mut [Value]) {
        let number = tile_number(self.cell(row));
        row[self.tile_column] = number.map_or(Value::Null, Value::Int8);
    }

    /// Fails with 23514 if a row's coordinates are outside the bounds of the array table.
    pub fn check(&self, row: &[Value]) -> Result<()> {
        let Some((dimension, coordinate)) = self.cell(row).find(|(d, at)| !d.contains(*at)) else {
            return Ok(());
        };
        let name = &self.array.columns[dimension.column].name;
        let failure = dimension.outside(SqlState::CheckViolation, coordinate, name);
        Err(failure.with_object(Object {
            table: Some(self.array.name.clone()),
            column: Some(name.clone()),
            constraint: None,
        }))
    }
}
