//! Imports a NumPy `.npy` file into one attribute of an array.
//!
//! The file is read in slabs along its slowest axis, each as thick as a tile. The cells of a slab are sent tile by tile.
//! The server stores cells in the order of their arrival, so those of a tile end up close together.

use std::io::Read;
use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use arrow::datatypes::{ArrowPrimitiveType, Float16Type};
use nodedb_client::{Client, Value};
use nodedb_files::npy::MAGIC;
use nodedb_files::parquet::values::exact;

use super::watch::Progress;
use super::{Loader, Rows, columns_of, quoted_relation};

const HEADER_BYTES_MAX: u64 = 1 << 16;
/// A slab is thinner than a tile if it would be larger than this.
const SLAB_BYTES_MAX: u64 = 256 << 20;
/// Cells are small, so one `INSERT` takes more of them than of other rows.
const BATCH_CELLS: usize = 1024;

/// Where the values of a file go.
#[derive(clap::Args, Default, PartialEq)]
pub struct Placement {
    /// For .npy: the attribute that gets the values, if the array has several
    #[arg(long, value_name = "NAME")]
    attribute: Option<String>,
    /// For .npy: the coordinates of the first value; by default the lower bounds
    #[arg(
        long,
        value_name = "X,Y,…",
        value_delimiter = ',',
        allow_hyphen_values = true
    )]
    origin: Vec<i64>,
}

struct Header {
    /// NumPy's letter: `b`, `i`, `u` or `f`.
    kind: u8,
    value_bytes: usize,
    is_big_endian: bool,
    is_column_major: bool,
    shape: Vec<u64>,
}

impl Header {
    fn read(file: &mut dyn Read) -> Result<Header> {
        let (mut start, mut length) = ([0; 8], [0; 8]);
        file.read_exact(&mut start)?;
        let length_bytes = match start.strip_prefix(MAGIC) {
            Some([1, _]) => 2,
            Some([2 | 3, _]) => 4,
            _ => bail!("the file is not a .npy file of version 1, 2 or 3"),
        };
        file.read_exact(&mut length[..length_bytes])?;
        let length = u64::from_le_bytes(length);
        ensure!(length <= HEADER_BYTES_MAX, "its header is too long");
        let mut text = vec![0; length as usize];
        file.read_exact(&mut text)?;
        let text = String::from_utf8_lossy(&text);
        Header::parse(&text).with_context(|| {
            let text = text.trim();
            format!("import reads booleans, integers and floats, but the header is {text}")
        })
    }

    /// Reads a Python dictionary such as `{'descr': '<f8', 'fortran_order': False, 'shape': (3, 4), }`.
    fn parse(text: &str) -> Option<Header> {
        let text = text.replace('"', "'").replace(' ', "");
        let between = |start: &str, end: char| Some(text.split_once(start)?.1.split_once(end)?.0);
        let (order, kind, value_bytes) = match between("'descr':'", '\'')?.as_bytes() {
            [order, kind @ b'b', size @ b'1']
            | [
                order,
                kind @ (b'i' | b'u'),
                size @ (b'1' | b'2' | b'4' | b'8'),
            ]
            | [order, kind @ b'f', size @ (b'2' | b'4' | b'8')] => (*order, *kind, size - b'0'),
            _ => return None,
        };
        let lengths = between("'shape':(", ')')?.split_terminator(',');
        Some(Header {
            kind,
            value_bytes: value_bytes.into(),
            is_big_endian: order == b'>',
            is_column_major: text.contains("'fortran_order':True"),
            shape: lengths.map(|n| n.parse().ok()).collect::<Option<_>>()?,
        })
    }

    fn value(&self, bytes: &[u8]) -> Value {
        let push = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = if self.is_big_endian {
            bytes.iter().fold(0, push)
        } else {
            bytes.iter().rev().fold(0, push)
        };
        let unused = 64 - 8 * bytes.len();
        match (self.kind, bytes.len()) {
            (b'b', _) => Value::Bool(bits != 0),
            (b'i', _) => Value::Int8((bits << unused) as i64 >> unused),
            (b'u', _) => i64::try_from(bits).map_or(Value::Text(bits.to_string()), Value::Int8),
            (_, 2) => {
                let half = <Float16Type as ArrowPrimitiveType>::Native::from_bits(bits as u16);
                Value::Float4(half.to_f32())
            }
            (_, 4) => Value::Float4(f32::from_bits(bits as u32)),
            _ => Value::Float8(f64::from_bits(bits)),
        }
    }
}

struct Dimension {
    name: String,
    low: i64,
    high: i64,
    extent: u64,
}

/// The dimensions in their order, each with the options of its array.
const DIMENSIONS: &str = "SELECT a.attname::text, pg_catalog.array_to_string(c.reloptions, ';') \
     FROM pg_catalog.pg_class c JOIN pg_catalog.pg_constraint k ON k.conrelid = c.oid AND k.contype = 'p' \
     CROSS JOIN unnest(k.conkey) WITH ORDINALITY AS d (number, place) \
     JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = d.number \
     WHERE c.oid = $1::text::regclass ORDER BY d.place";

async fn dimensions_of(client: &Client, array: &str) -> Result<Vec<Dimension>> {
    let name = [Value::Text(quoted_relation(array))];
    let rows = client.sql(DIMENSIONS, &name).await?.collect().await?;
    let dimensions = rows.iter().enumerate().map(|(at, row)| {
        let [Value::Text(name), Value::Text(options)] = row.values() else {
            return None;
        };
        let entry = |option: &str| {
            let list = options.split(';').find_map(|o| o.strip_prefix(option))?;
            list.split(',').nth(at)
        };
        let (low, high) = entry("bounds=")?.split_once("..")?;
        Some(Dimension {
            name: name.clone(),
            low: low.trim().parse().ok()?,
            high: high.trim().parse().ok()?,
            extent: entry("tile_extents=")?.trim().parse().ok()?,
        })
    });
    let dimensions = dimensions.collect::<Option<Vec<_>>>();
    dimensions.filter(|all| !all.is_empty()).ok_or_else(|| {
        anyhow!("{array} is not an array\n  a .npy file goes into a table made by CREATE ARRAY")
    })
}

/// An axis of the file.
struct Axis {
    /// The position of its dimension.
    dimension: usize,
    length: u64,
    /// The coordinate of its first value, and the distance of that from the lower bound.
    origin: i64,
    offset: u64,
    extent: u64,
}

impl Axis {
    /// The positions from `start` to the end of its tile.
    fn tile_from(&self, start: u64) -> Range<u64> {
        let left = self.extent - (self.offset + start) % self.extent;
        start..start.saturating_add(left).min(self.length)
    }
}

/// The axes from the slowest to the fastest. Fails unless the file fits into the array.
fn axes(header: &Header, dimensions: &[Dimension], origin: &[i64]) -> Result<Vec<Axis>> {
    let (count, shape) = (dimensions.len(), &header.shape);
    ensure!(
        shape.len() == count,
        "the file has the shape {shape:?}, but the array has {count} dimensions"
    );
    ensure!(
        origin.is_empty() || origin.len() == count,
        "--origin must have {count} coordinates"
    );
    let mut axes = Vec::new();
    for (at, (dimension, length)) in dimensions.iter().zip(shape).enumerate() {
        let (name, low, high) = (&dimension.name, dimension.low, dimension.high);
        let origin = origin.get(at).copied().unwrap_or(low);
        let last = i128::from(origin) + i128::from(*length) - 1;
        ensure!(
            origin >= low && last <= i128::from(high),
            "coordinates {origin}..{last} are out of bounds for dimension \"{name}\", which has {low}..{high}"
        );
        axes.push(Axis {
            dimension: at,
            length: *length,
            origin,
            offset: origin.abs_diff(low),
            extent: dimension.extent,
        });
    }
    if header.is_column_major {
        axes.reverse();
    }
    Ok(axes)
}

/// Loads a file; returns the number of cells committed.
pub async fn load(
    client: &Client,
    mut file: Box<dyn Read>,
    array: &str,
    placement: &Placement,
    progress: &Arc<Progress>,
) -> Result<u64> {
    let header = Header::read(&mut file).context("cannot read the .npy file")?;
    let columns = columns_of(client, array).await?;
    let dimensions = dimensions_of(client, array).await?;
    let axes = axes(&header, &dimensions, &placement.origin)?;
    let mut names: Vec<String> = dimensions.into_iter().map(|d| d.name).collect();
    let attributes = columns.into_iter().map(|(name, _)| name);
    let attributes: Vec<String> = attributes.filter(|name| !names.contains(name)).collect();
    match (&placement.attribute, &attributes[..]) {
        (Some(attribute), _) | (None, [attribute]) => names.push(attribute.clone()),
        _ => bail!(
            "choose one of the attributes with --attribute: {}",
            attributes.join(", ")
        ),
    }
    let value_bytes = header.value_bytes as u64;
    let mut lengths = header.shape.iter();
    let bytes = lengths.try_fold(value_bytes, |bytes, length| bytes.checked_mul(*length));
    let bytes = bytes.context("the shape of the file is too large")?;
    if bytes == 0 {
        return Ok(0);
    }
    let mut loader =
        Loader::new(client, array, &names, Some(bytes / value_bytes), progress).await?;
    loader.batch_rows = BATCH_CELLS;
    let mut cells = Cells {
        layer_bytes: bytes / axes[0].length,
        file,
        header,
        slab: Vec::new(),
        tile: vec![0..0; axes.len()],
        cell: Vec::new(),
        axes,
    };
    loader.load(&mut cells).await
}

struct Cells {
    file: Box<dyn Read>,
    header: Header,
    axes: Vec<Axis>,
    /// The bytes for one position of the slowest axis.
    layer_bytes: u64,
    /// The values at the positions `tile[0]` of the slowest axis.
    slab: Vec<u8>,
    /// The positions of the current tile on each axis.
    tile: Vec<Range<u64>>,
    /// The position of the current cell; empty before the first.
    cell: Vec<u64>,
}

impl Cells {
    /// Moves to the next cell; false at the end.
    fn advance(&mut self) -> Result<bool> {
        for (at, positions) in self.cell.iter_mut().zip(&self.tile).rev() {
            *at += 1;
            if *at < positions.end {
                return Ok(true);
            }
            *at = positions.start;
        }
        let has_more = |at: &usize| self.tile[*at].end < self.axes[*at].length;
        let next = if self.cell.is_empty() {
            Some(0)
        } else {
            (0..self.axes.len()).rfind(has_more)
        };
        let Some(moved) = next else {
            return Ok(false);
        };
        for (at, axis) in self.axes.iter().enumerate().skip(moved) {
            let start = if at == moved { self.tile[at].end } else { 0 };
            self.tile[at] = axis.tile_from(start);
        }
        if moved == 0 {
            self.read_slab()?;
        }
        self.cell = self.tile.iter().map(|positions| positions.start).collect();
        Ok(true)
    }

    fn read_slab(&mut self) -> Result<()> {
        let layers = &mut self.tile[0];
        let layers_max = (SLAB_BYTES_MAX / self.layer_bytes).max(1);
        layers.end = layers.end.min(layers.start.saturating_add(layers_max));
        let bytes = (layers.end - layers.start) * self.layer_bytes;
        self.slab.clear();
        let read = self.file.by_ref().take(bytes).read_to_end(&mut self.slab)?;
        ensure!(read as u64 == bytes, "the file ends before its last value");
        Ok(())
    }
}

impl Rows for Cells {
    fn next(&mut self, loader: &Loader<'_>) -> Result<Option<Vec<Option<Value>>>> {
        if !self.advance()? {
            return Ok(None);
        }
        let count = self.axes.len();
        let cast = |at: usize, value: Value| match value {
            Value::Text(digits) => loader.cast(at, &digits),
            value => {
                exact(value, loader.data_type(at)).map_err(|failure| loader.fault(at, &failure))
            }
        };
        let mut row = vec![Value::Null; count + 1];
        let mut place = 0;
        for (at, (axis, position)) in self.axes.iter().zip(&self.cell).enumerate() {
            let coordinate = Value::Int8(axis.origin.wrapping_add_unsigned(*position));
            row[axis.dimension] = cast(axis.dimension, coordinate)?;
            place = match at {
                0 => position - self.tile[0].start,
                _ => place * axis.length + position,
            };
        }
        let size = self.header.value_bytes;
        let bytes = &self.slab[place as usize * size..][..size];
        row[count] = cast(count, self.header.value(bytes))?;
        Ok(Some(row.into_iter().map(Some).collect()))
    }
}
