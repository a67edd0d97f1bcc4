//! Collects the results of one call into arrays, one for each block of rows.

use std::collections::hash_map::{Entry, HashMap};
use std::collections::{BTreeSet, VecDeque};

use arrow::array::{Array, ArrayRef};
use datafusion_common::{DataFusionError, Result};
use nodedb_expr::batch::array_of;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::{DataType, Value};

use super::store::{Location, Store};
use crate::run::copy::interleave;
use crate::run::error::wrap;
use crate::run::size;

/// The result of a window function call for one row.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Value(Value),
    /// The result is a copy of an input value, given by its row location and its column.
    Of(Location, usize),
    /// The result equals that of the previous row of the partition.
    Same,
}

/// The most bytes that an array can have: its offsets have 32 bits.
const BYTES_MAX: usize = i32::MAX as usize;

/// Where a result is copied from when the array is built.
#[derive(Clone, Copy)]
enum Pick {
    /// A position in [`Output::values`].
    Value(usize),
    Of(Location, usize),
}

enum Form {
    Built(BatchBuilder),
    Picked {
        picks: Vec<Pick>,
        /// Values that are in no row: NULL, then the default of `lag` or `lead` if it is a constant.
        values: Vec<Value>,
        /// The blocks that `picks` refer to.
        blocks: BTreeSet<usize>,
        bytes: usize,
    },
}

pub(super) struct Output {
    data_type: DataType,
    form: Form,
    last: Outcome,
    ended: VecDeque<ArrayRef>,
    /// The size of the arrays in `ended`.
    bytes: usize,
}

fn too_long() -> DataFusionError {
    DataFusionError::ResourcesExhausted("results of a window function are too long".to_owned())
}

impl Output {
    /// Creates an empty collector for the results of one window function call. `picks` says whether the results are copied
    /// from input rows.
    pub(super) fn new(data_type: DataType, picks: bool) -> Output {
        let form = if picks {
            Form::Picked {
                picks: Vec::new(),
                values: vec![Value::Null],
                blocks: BTreeSet::new(),
                bytes: 0,
            }
        } else {
            Form::Built(BatchBuilder::new(&[(String::new(), data_type)]))
        };
        Output {
            data_type,
            form,
            last: Outcome::Value(Value::Null),
            ended: VecDeque::new(),
            bytes: 0,
        }
    }

    pub(super) fn push(&mut self, outcome: Outcome, rows: &Store) -> Result<()> {
        if !matches!(outcome, Outcome::Same) {
            self.last = outcome;
        }
        match (&mut self.form, &self.last) {
            (Form::Built(builder), Outcome::Value(value)) => {
                if builder.bytes() + nodedb_expr::size::heap_bytes(value) > BYTES_MAX {
                    return Err(too_long());
                }
                builder.push_value(0, value).map_err(wrap)?;
                builder.end_row();
            }
            (Form::Picked { picks, .. }, Outcome::Value(Value::Null)) => {
                picks.push(Pick::Value(0));
            }
            (
                Form::Picked {
                    picks,
                    values,
                    bytes,
                    ..
                },
                Outcome::Value(value),
            ) => {
                *bytes += nodedb_expr::size::heap_bytes(value);
                if *bytes > BYTES_MAX {
                    return Err(too_long());
                }
                // A call has one default at most.
                if values.len() == 1 {
                    values.push(value.clone());
                }
                picks.push(Pick::Value(1));
            }
            (
                Form::Picked {
                    picks,
                    blocks,
                    bytes,
                    ..
                },
                Outcome::Of(location, column),
            ) => {
                let array = &rows.block(location.block).columns[*column];
                *bytes += size::of_value(array, location.at);
                if *bytes > BYTES_MAX {
                    return Err(too_long());
                }
                let is_known =
                    matches!(picks.last(), Some(Pick::Of(last, _)) if last.block == location.block);
                if !is_known {
                    blocks.insert(location.block);
                }
                picks.push(Pick::Of(*location, *column));
            }
            (Form::Built(_), Outcome::Of(..)) | (_, Outcome::Same) => {
                let what = "unexpected kind of window function result";
                return Err(DataFusionError::Internal(what.to_owned()));
            }
        }
        Ok(())
    }

    /// The bytes that were copied for the last result.
    pub(super) fn last_bytes(&self) -> usize {
        match &self.last {
            Outcome::Value(value) => nodedb_expr::size::heap_bytes(value),
            _ => 0,
        }
    }

    /// Finishes the array with the results for the current block.
    pub(super) fn end_array(&mut self, rows: &Store) -> Result<()> {
        let array = match &mut self.form {
            Form::Built(builder) => builder.finish().map_err(wrap)?.column(0).clone(),
            Form::Picked {
                picks,
                values,
                blocks,
                bytes,
            } => {
                *bytes = 0;
                blocks.clear();
                copied(rows, std::mem::take(picks), values, &self.data_type)?
            }
        };
        self.bytes += size::used(std::slice::from_ref(&array));
        self.ended.push_back(array);
        Ok(())
    }

    /// Whether the input block with this number is still needed, because results have yet to be copied from its rows.
    pub(super) fn reads(&self, number: usize) -> bool {
        let is_last = matches!(&self.last, Outcome::Of(location, _) if location.block == number);
        is_last || matches!(&self.form, Form::Picked { blocks, .. } if blocks.contains(&number))
    }

    /// Removes and returns the window function's results for the next block of rows, or `None` if they are not finished
    /// yet.
    pub(super) fn take(&mut self) -> Option<ArrayRef> {
        let array = self.ended.pop_front()?;
        self.bytes -= size::used(std::slice::from_ref(&array));
        Some(array)
    }

    /// The memory that the collected results use, in bytes.
    pub(super) fn held(&self) -> usize {
        let open = match &self.form {
            Form::Built(builder) => builder.bytes(),
            Form::Picked { picks, bytes, .. } => picks.capacity() * size_of::<Pick>() + bytes,
        };
        open + self.bytes
    }
}

fn copied(
    rows: &Store,
    picks: Vec<Pick>,
    values: &[Value],
    data_type: &DataType,
) -> Result<ArrayRef> {
    let values = array_of(data_type, values).map_err(wrap)?;
    let mut sources: Vec<&dyn Array> = vec![&*values];
    let mut known: HashMap<(usize, usize), usize> = HashMap::new();
    // The source of the previous row, which most rows share.
    let mut last = ((usize::MAX, usize::MAX), 0);
    let mut from = Vec::with_capacity(picks.len());
    for pick in picks {
        from.push(match pick {
            Pick::Value(at) => (0, at),
            Pick::Of(location, column) => {
                let source = (location.block, column);
                if last.0 != source {
                    let number = match known.entry(source) {
                        Entry::Occupied(entry) => *entry.get(),
                        Entry::Vacant(entry) => {
                            sources.push(&*rows.block(location.block).columns[column]);
                            *entry.insert(sources.len() - 1)
                        }
                    };
                    last = (source, number);
                }
                (last.1, location.at)
            }
        });
    }
    Ok(interleave(&sources, &from)?)
}
