//! The window functions that are not aggregates.

use std::ops::Range;

use datafusion_common::Result;
use nodedb_expr::rel::WindowKind;
use nodedb_types::arrow_map::value_at;
use nodedb_types::{DataType, Failure, SqlState, Value};

use super::accumulator;
use super::frame::Frames;
use super::output::{Outcome, Output};
use super::program::{Argument, Call};
use super::store::{Block, Partition};
use crate::run::error::wrap;

/// The work budget of one step, in units of about 10 ns.
pub(super) struct Work {
    pub done: usize,
    pub limit: usize,
}

impl Work {
    /// Counts `units` of work. Returns false without counting them if the step's budget is already used up.
    pub(super) fn take(&mut self, units: usize) -> bool {
        let has_room = self.done < self.limit;
        if has_room {
            self.done += units;
        }
        has_room
    }
}

/// Describes how far ahead of a row a window function must read to compute that row's result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    /// The number of rows after the current row that the window function needs before it can compute a result. Rows beyond
    /// the end of the partition are never needed.
    pub rows: usize,
    /// Whether the window function needs all peers of the current row before it can compute a result. Peers are the rows of
    /// the partition with the same `ORDER BY` values.
    pub peers: bool,
}

impl Needs {
    pub(super) const PARTITION: Needs = Needs {
        rows: usize::MAX,
        peers: false,
    };

    pub(super) fn and(self, other: Needs) -> Needs {
        Needs {
            rows: self.rows.max(other.rows),
            peers: self.peers || other.peers,
        }
    }
}

/// The implementation of one window function call, which computes its results row by row.
pub(super) trait Function: Send {
    fn needs(&self) -> Needs;

    /// Whether the window function's results are values copied from input rows.
    fn picks(&self) -> bool {
        false
    }

    /// Whether the window function may still need to read the given block of input rows. This is called only after the
    /// results for all rows of that block are computed.
    fn reads(&self, _: &Block) -> bool {
        false
    }

    /// Starts another partition.
    fn begin(&mut self, partition: &Partition) -> Result<()>;

    /// Computes the result for a row. Returns `None` if the step's work budget is used up; the next step then asks for the
    /// same row again.
    fn row(
        &mut self,
        partition: &Partition,
        row: usize,
        work: &mut Work,
    ) -> Result<Option<Outcome>>;

    /// The memory that the window function uses, in bytes.
    fn held(&self) -> usize {
        0
    }

    /// Computes the results for `rows` until the step's work budget is used up. Returns the first row without a result.
    fn advance(
        &mut self,
        partition: &Partition,
        rows: Range<usize>,
        work: &mut Work,
        output: &mut Output,
    ) -> Result<usize> {
        for row in rows.clone() {
            if !work.take(ROW_WORK) {
                return Ok(row);
            }
            match self.row(partition, row, work)? {
                Some(outcome) => output.push(outcome, partition.rows)?,
                None => return Ok(row),
            }
            work.done += output.last_bytes() / BYTES_PER_UNIT;
        }
        Ok(rows.end)
    }
}

/// The work for a result.
const ROW_WORK: usize = 5;
/// The bytes of a result that count as one unit of work. Memory is charged between steps, so a step must not copy much.
const BYTES_PER_UNIT: usize = 128;

/// Creates the implementation of a window function call.
pub(super) fn of(call: &Call) -> Result<Box<dyn Function>> {
    let frames = || Frames::new(&call.frame);
    Ok(match call.kind {
        WindowKind::RowNumber
        | WindowKind::Rank
        | WindowKind::DenseRank
        | WindowKind::PercentRank
        | WindowKind::CumeDist => Box::new(Rank {
            kind: call.kind,
            frames: frames(),
            group: 0,
        }),
        WindowKind::Ntile => Box::new(Ntile {
            argument: argument(call, 0)?,
            frames: frames(),
            state: None,
        }),
        WindowKind::Lag | WindowKind::Lead => Box::new(LagLead {
            ahead: call.kind == WindowKind::Lead,
            arguments: call.arguments.clone(),
            frames: frames(),
            row: 0,
            near: [0; 2],
        }),
        WindowKind::FirstValue | WindowKind::LastValue | WindowKind::NthValue => Box::new(Nth {
            kind: call.kind,
            value: argument(call, 0)?,
            number: call.arguments.get(1).cloned(),
            frames: frames(),
            last: 0..0,
            near: [0; 2],
        }),
        WindowKind::Cluster(how) => {
            Box::new(super::cluster::Clusters::new(how, call.arguments.clone()))
        }
        WindowKind::MarginalRelevance => Box::new(super::diversity::MarginalRelevance::new(
            call.arguments.clone(),
        )),
        WindowKind::Gather => Box::new(super::gather::Gather::new(call)?),
        WindowKind::Scatter => Box::new(super::gather::Scatter::new(call)?),
        WindowKind::Running | WindowKind::Fusion | WindowKind::Facet => {
            return Err(wrap(Failure::internal("a call that the binder has left")));
        }
        WindowKind::Aggregate(_) => match &call.aggregate {
            Some(aggregate) => accumulator::of(call, aggregate)?,
            None => return Err(wrap(Failure::internal("a call that is no aggregate"))),
        },
    })
}

fn argument(call: &Call, at: usize) -> Result<Argument> {
    let found = call.arguments.get(at).cloned();
    found.ok_or_else(|| wrap(Failure::internal("a window function without an argument")))
}

/// The value of an argument for a row.
fn outcome(argument: &Argument, partition: &Partition, row: usize, near: &mut usize) -> Outcome {
    match argument {
        Argument::Constant(value) => Outcome::Value(value.clone()),
        Argument::Column(at) => Outcome::Of(partition.rows.location(row, near), *at),
    }
}

/// The value of an integer argument for a row; `None` if it is NULL.
fn number(
    argument: &Argument,
    partition: &Partition,
    row: usize,
    near: &mut usize,
) -> Result<Option<i64>> {
    let value = match argument {
        Argument::Constant(value) => value.clone(),
        Argument::Column(at) => {
            let location = partition.rows.location(row, near);
            let column = &partition.rows.block(location.block).columns[*at];
            value_at(column, location.at, &DataType::Int4).map_err(wrap)?
        }
    };
    match value {
        Value::Null => Ok(None),
        Value::Int4(n) => Ok(Some(i64::from(n))),
        other => Err(wrap(Failure::internal(format!("a number of {other:?}")))),
    }
}

fn too_small(state: SqlState, name: &str) -> datafusion_common::DataFusionError {
    let message = format!("argument of {name} must be greater than zero");
    wrap(Failure::new(state, message))
}

/// `row_number`, `rank`, `dense_rank`, `percent_rank` and `cume_dist`.
struct Rank {
    kind: WindowKind,
    /// Only checked: these functions ignore the frame.
    frames: Frames,
    group: usize,
}

impl Function for Rank {
    fn needs(&self) -> Needs {
        match self.kind {
            WindowKind::PercentRank | WindowKind::CumeDist => Needs::PARTITION,
            _ => Needs::default(),
        }
    }

    fn begin(&mut self, partition: &Partition) -> Result<()> {
        self.group = 0;
        self.frames.begin(partition).map_err(wrap)
    }

    fn row(&mut self, partition: &Partition, row: usize, _: &mut Work) -> Result<Option<Outcome>> {
        if self.kind == WindowKind::RowNumber {
            let number = row - partition.start + 1;
            return Ok(Some(Outcome::Value(Value::Int8(number as i64))));
        }
        self.group = self.group.max(partition.groups.first());
        while partition.group(self.group).end <= row {
            self.group += 1;
        }
        let group = partition.group(self.group);
        let (before, rows) = (
            group.start - partition.start,
            partition.end - partition.start,
        );
        Ok(Some(Outcome::Value(match self.kind {
            WindowKind::Rank => Value::Int8(before as i64 + 1),
            WindowKind::DenseRank => Value::Int8(self.group as i64 + 1),
            WindowKind::PercentRank => {
                Value::Float8(before as f64 / rows.saturating_sub(1).max(1) as f64)
            }
            _ => Value::Float8((group.end - partition.start) as f64 / rows as f64),
        })))
    }
}

/// `ntile`: divides a partition into buckets whose sizes differ by at most one. The first row whose
/// argument is not NULL determines the number of buckets.
struct Ntile {
    argument: Argument,
    frames: Frames,
    state: Option<Buckets>,
}

#[derive(Clone, Copy)]
struct Buckets {
    bucket: i64,
    /// The number of rows of this bucket, and how many of them have a result.
    size: i64,
    done: i64,
    /// How many buckets have one row more than the others. 0 once these are complete.
    larger: i64,
}

impl Function for Ntile {
    fn needs(&self) -> Needs {
        Needs::PARTITION
    }

    fn begin(&mut self, partition: &Partition) -> Result<()> {
        self.state = None;
        self.frames.begin(partition).map_err(wrap)
    }

    fn row(&mut self, partition: &Partition, row: usize, _: &mut Work) -> Result<Option<Outcome>> {
        let mut buckets = match self.state {
            Some(buckets) => buckets,
            None => {
                let count = number(&self.argument, partition, row, &mut 0)?;
                let Some(count) = count else {
                    return Ok(Some(Outcome::Value(Value::Null)));
                };
                if count <= 0 {
                    return Err(too_small(SqlState::InvalidNtileArgument, "ntile"));
                }
                let rows = (partition.end - partition.start) as i64;
                let (size, larger) = match rows / count {
                    0 => (1, 0),
                    size => (size, rows % count),
                };
                Buckets {
                    bucket: 1,
                    size: size + i64::from(larger > 0),
                    done: 0,
                    larger,
                }
            }
        };
        if buckets.done == buckets.size {
            if buckets.larger > 0 && buckets.bucket == buckets.larger {
                buckets.larger = 0;
                buckets.size -= 1;
            }
            buckets.bucket += 1;
            buckets.done = 0;
        }
        buckets.done += 1;
        self.state = Some(buckets);
        Ok(Some(Outcome::Value(Value::Int4(buckets.bucket as i32))))
    }
}

/// `lag` and `lead`. The arguments are the value, the offset and the default.
struct LagLead {
    ahead: bool,
    arguments: Vec<Argument>,
    frames: Frames,
    /// The row of the last result.
    row: usize,
    near: [usize; 2],
}

impl LagLead {
    /// The offset, positive for later rows. `None` if it may differ from row to row.
    fn offset(&self) -> Option<isize> {
        let offset = match self.arguments.get(1) {
            None => 1,
            Some(Argument::Constant(Value::Int4(n))) => *n as isize,
            Some(Argument::Constant(_)) => 0,
            Some(Argument::Column(_)) => return None,
        };
        Some(if self.ahead { offset } else { -offset })
    }
}

impl Function for LagLead {
    fn needs(&self) -> Needs {
        match self.offset() {
            Some(offset) => Needs {
                rows: offset.max(0) as usize,
                peers: false,
            },
            None => Needs::PARTITION,
        }
    }

    fn reads(&self, block: &Block) -> bool {
        let offset = self.offset().map_or(isize::MIN, |offset| offset.min(0));
        block.end() > self.row.saturating_add_signed(offset)
    }

    fn picks(&self) -> bool {
        true
    }

    fn begin(&mut self, partition: &Partition) -> Result<()> {
        self.frames.begin(partition).map_err(wrap)
    }

    fn row(&mut self, partition: &Partition, row: usize, _: &mut Work) -> Result<Option<Outcome>> {
        self.row = row;
        let [own, other] = &mut self.near;
        let distance = match self.arguments.get(1) {
            None => Some(1),
            Some(argument) => number(argument, partition, row, own)?,
        };
        let Some(distance) = distance else {
            return Ok(Some(Outcome::Value(Value::Null)));
        };
        let distance = if self.ahead { distance } else { -distance };
        let found = row.checked_add_signed(distance as isize);
        let found = found.filter(|found| (partition.start..partition.end).contains(found));
        Ok(Some(match (found, self.arguments.get(2)) {
            (Some(found), _) => outcome(&self.arguments[0], partition, found, other),
            (None, Some(default)) => outcome(default, partition, row, own),
            (None, None) => Outcome::Value(Value::Null),
        }))
    }
}

/// `first_value`, `last_value` and `nth_value`.
struct Nth {
    kind: WindowKind,
    value: Argument,
    number: Option<Argument>,
    frames: Frames,
    /// The first piece of the last row's frame.
    last: Range<usize>,
    near: [usize; 2],
}

impl Function for Nth {
    fn needs(&self) -> Needs {
        self.frames.needs()
    }

    fn picks(&self) -> bool {
        true
    }

    fn reads(&self, block: &Block) -> bool {
        if self.frames.reads(block) {
            return true;
        }
        let Range { start, end } = self.last;
        let position = match (self.kind, &self.number) {
            // The last row of a frame can be the one before `end`, or a later one.
            (WindowKind::LastValue, _) => return block.end() >= end,
            (_, None) => 0,
            (_, Some(Argument::Constant(Value::Int4(n)))) => (*n).max(1) as usize - 1,
            _ => return block.end() > start,
        };
        // If all frames have the same start, only this row can be read, or one that has no result yet.
        if self.frames.have_one_start() {
            (block.start..block.end()).contains(&start.saturating_add(position))
        } else {
            block.end() > start
        }
    }

    fn begin(&mut self, partition: &Partition) -> Result<()> {
        self.last = partition.start..partition.start;
        self.frames.begin(partition).map_err(wrap)
    }

    fn row(&mut self, partition: &Partition, row: usize, _: &mut Work) -> Result<Option<Outcome>> {
        let [own, other] = &mut self.near;
        let position = match &self.number {
            None => Some(0),
            Some(argument) => match number(argument, partition, row, own)? {
                Some(n) if n <= 0 => {
                    let state = SqlState::InvalidNthValueArgument;
                    return Err(too_small(state, "nth_value"));
                }
                n => n.map(|n| n as usize - 1),
            },
        };
        let Some(position) = position else {
            return Ok(Some(Outcome::Value(Value::Null)));
        };
        let frame = self.frames.of(partition, row).map_err(wrap)?;
        self.last = frame.pieces[0].clone();
        let found = match self.kind {
            WindowKind::LastValue => frame.len().checked_sub(1).and_then(|last| frame.nth(last)),
            _ => frame.nth(position),
        };
        Ok(Some(match found {
            Some(found) => outcome(&self.value, partition, found, other),
            None => Outcome::Value(Value::Null),
        }))
    }
}
