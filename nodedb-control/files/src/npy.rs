//! Writes the rows of a query as a NumPy `.npy` file, in version 1.0 of the format.
//!
//! The last column has the values, and the others have the coordinates. The rows must be all cells of a box in row-major
//! order, as `array_cells` returns them. The shape is known only at the end, so the header is written last. A query with
//! one column gives an array with one dimension.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use arrow::array::RecordBatch;
use nodedb_expr::catalog::{FileWriter, ResultColumn};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use crate::output::Output;

/// The first bytes of a `.npy` file.
pub const MAGIC: &[u8] = b"\x93NUMPY";

/// The values begin here. It is a multiple of 64, as the format asks, with room for [`AXES_MAX`] lengths.
const HEADER_BYTES: usize = 256;
const AXES_MAX: usize = 8;

/// Checks that coordinates fill a box in row-major order, and finds its shape.
#[derive(Default)]
struct Extent {
    first: Vec<i64>,
    previous: Vec<i64>,
    /// The last coordinate of each axis that has started again.
    last: Vec<Option<i64>>,
}

impl Extent {
    /// False if the cell is not the next one of a box.
    fn add(&mut self, cell: &[i64]) -> bool {
        if self.first.is_empty() {
            (self.first, self.previous) = (cell.to_vec(), cell.to_vec());
            self.last = vec![None; cell.len()];
            return true;
        }
        let Some(axis) = (0..cell.len()).find(|axis| cell[*axis] != self.previous[*axis]) else {
            return false;
        };
        let is_next = self.previous[axis].checked_add(1) == Some(cell[axis])
            && self.last[axis] != Some(self.previous[axis])
            && cell[axis + 1..] == self.first[axis + 1..]
            && self.ends_from(axis + 1);
        self.previous.copy_from_slice(cell);
        is_next
    }

    /// Whether the previous cell is at the end of this axis and of all later ones.
    fn ends_from(&mut self, axis: usize) -> bool {
        let mut axes = self.last.iter_mut().zip(&self.previous).skip(axis);
        axes.all(|(last, previous)| last.get_or_insert(*previous) == previous)
    }

    /// `None` if the box is not complete.
    fn shape(&mut self, axes: usize) -> Option<Vec<u64>> {
        let lengths = self.first.iter().zip(&self.previous);
        let mut shape: Vec<u64> = lengths.map(|(a, b)| b.abs_diff(*a) + 1).collect();
        shape.resize(axes, 0);
        self.ends_from(0).then_some(shape)
    }
}

pub(crate) struct Writer {
    file: BufWriter<File>,
    output: Output,
    coordinate_types: Vec<DataType>,
    value_type: DataType,
    /// NumPy's name of the type.
    descr: &'static str,
    extent: Extent,
    rows: u64,
}

fn not_a_box() -> Failure {
    let message = "the rows are not all cells of a box in row-major order";
    Failure::new(SqlState::InvalidParameterValue, message)
        .with_hint("Select the dimensions and one attribute from array_cells(…).")
}

impl Writer {
    pub(crate) fn create(path: &Path, columns: &[ResultColumn]) -> Result<Writer> {
        use DataType::{Bool, Float4, Float8, Int2, Int4, Int8};
        let mut types: Vec<DataType> = columns.iter().map(|column| column.data_type).collect();
        let value_type = types.pop().ok_or_else(not_a_box)?;
        if types.len() > AXES_MAX || !types.iter().all(|t| matches!(t, Int2 | Int4 | Int8)) {
            return Err(not_a_box());
        }
        let descr = match value_type {
            Bool => "|b1",
            Int2 => "<i2",
            Int4 => "<i4",
            Int8 => "<i8",
            Float4 => "<f4",
            Float8 => "<f8",
            other => {
                let what = format!("a value of type {} in a .npy file", other.name());
                return Err(Failure::unsupported(what));
            }
        };
        let (output, file) = Output::create(path)?;
        let mut writer = Writer {
            file: BufWriter::new(file),
            output,
            coordinate_types: types,
            value_type,
            descr,
            extent: Extent::default(),
            rows: 0,
        };
        writer.put(&[0; HEADER_BYTES])?;
        Ok(writer)
    }

    fn put(&mut self, bytes: &[u8]) -> Result<()> {
        let written = self.file.write_all(bytes);
        written.map_err(|error| self.output.failure(&error))
    }

    fn put_value(&mut self, value: &Value) -> Result<()> {
        match (value, self.value_type) {
            (Value::Bool(value), _) => self.put(&[u8::from(*value)]),
            (Value::Int2(value), _) => self.put(&value.to_le_bytes()),
            (Value::Int4(value), _) => self.put(&value.to_le_bytes()),
            (Value::Int8(value), _) => self.put(&value.to_le_bytes()),
            (Value::Float4(value), _) => self.put(&value.to_le_bytes()),
            (Value::Float8(value), _) => self.put(&value.to_le_bytes()),
            (_, DataType::Float4) => self.put(&f32::NAN.to_le_bytes()),
            (_, DataType::Float8) => self.put(&f64::NAN.to_le_bytes()),
            _ => {
                let message = "a .npy file of integers or booleans cannot hold NULL";
                Err(Failure::new(SqlState::NullValueNotAllowed, message)
                    .with_hint("Use coalesce, or cast the value to double precision."))
            }
        }
    }
}

impl FileWriter for Writer {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let mut cell = Vec::new();
        for row in 0..batch.num_rows() {
            cell.clear();
            for (column, data_type) in batch.columns().iter().zip(&self.coordinate_types) {
                match value_at(column, row, data_type)?.coerce(&DataType::Int8)? {
                    Value::Int8(coordinate) => cell.push(coordinate),
                    _ => return Err(not_a_box()),
                }
            }
            if !cell.is_empty() && !self.extent.add(&cell) {
                return Err(not_a_box());
            }
            self.put_value(&value_at(batch.column(cell.len()), row, &self.value_type)?)?;
            self.rows += 1;
        }
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        let shape = match self.coordinate_types.len() {
            0 => vec![self.rows],
            axes => self.extent.shape(axes).ok_or_else(not_a_box)?,
        };
        let shape: Vec<String> = shape.iter().map(u64::to_string).collect();
        let (descr, shape) = (self.descr, shape.join(", "));
        let text = format!("{{'descr': '{descr}', 'fortran_order': False, 'shape': ({shape},)}}");
        let length = (HEADER_BYTES - MAGIC.len() - 4) as u16;
        let mut header = [MAGIC, &[1, 0], &length.to_le_bytes(), text.as_bytes()].concat();
        header.resize(HEADER_BYTES - 1, b' ');
        header.push(b'\n');
        self.file
            .flush()
            .and_then(|()| self.file.get_ref().write_all_at(&header, 0))
            .map_err(|error| self.output.failure(&error))?;
        self.output.publish(self.file.get_ref())
    }
}
