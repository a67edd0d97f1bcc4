//! Finds the frame of each row.
//!
//! Callers ask for one row after the other. Both ends of the frames only move forward, so each search
//! continues where the previous one ended.

use std::ops::Range;

use nodedb_expr::batch::rows_only;
use nodedb_expr::expr::eval;
use nodedb_expr::rel::{Exclude, FrameUnits};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{Failure, Result, SqlState, Value};

use super::function::Needs;
use super::program::{Bound, Distance, FrameSpec, RangeKey};
use super::range::{Limit, Side, limit};
use super::store::{Block, Partition};

/// The rows of a window frame, as three ranges that may each be empty. The first range lies before the rows that `EXCLUDE`
/// removes, and the last lies after them. The middle range is the current row, which `EXCLUDE TIES` keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    pub pieces: [Range<usize>; 3],
}

impl Frame {
    pub(super) fn len(&self) -> usize {
        self.pieces.iter().map(Range::len).sum()
    }

    /// The row at a position in the frame, counted from 0.
    pub(super) fn nth(&self, mut position: usize) -> Option<usize> {
        for piece in &self.pieces {
            if position < piece.len() {
                return Some(piece.start + position);
            }
            position -= piece.len();
        }
        None
    }
}

/// One end of the frames.
struct End {
    bound: Bound,
    side: Side,
    /// The offset in this partition, if the bound has one.
    distance: Option<Value>,
    /// For RANGE with an offset: this end of the previous frame.
    at: usize,
}

pub(super) struct Frames {
    units: FrameUnits,
    exclude: Exclude,
    range_key: Option<RangeKey>,
    ends: [End; 2],
    /// The peer group of the last row that was asked for.
    group: usize,
    near: usize,
}

impl Frames {
    pub(super) fn new(spec: &FrameSpec) -> Frames {
        let end = |bound: &Bound, side| End {
            bound: bound.clone(),
            side,
            distance: None,
            at: 0,
        };
        Frames {
            units: spec.units,
            exclude: spec.exclude,
            range_key: spec.range_key,
            ends: [end(&spec.start, Side::Start), end(&spec.end, Side::End)],
            group: 0,
            near: 0,
        }
    }

    /// Returns how far ahead of a row the input must be read to find that row's frame.
    pub(super) fn needs(&self) -> Needs {
        let [start, end] = &self.ends;
        let has_distance = matches!(start.bound, Bound::Preceding(_) | Bound::Following(_));
        let rows = match (&end.bound, self.units) {
            // Groups before the current one are not kept.
            (_, FrameUnits::Groups) if has_distance => usize::MAX,
            (Bound::CurrentRow, _) | (Bound::Preceding(_), FrameUnits::Rows) => 0,
            (Bound::Following(Distance::Fixed(e)), FrameUnits::Rows) => match e.constant() {
                Some(Value::Int8(rows)) => usize::try_from(*rows).unwrap_or(0),
                _ => usize::MAX,
            },
            _ => usize::MAX,
        };
        let excludes_peers = matches!(self.exclude, Exclude::Group | Exclude::Ties);
        Needs {
            rows,
            peers: self.units != FrameUnits::Rows || excludes_peers,
        }
    }

    /// Whether all frames of a partition start with its first row.
    pub(super) fn have_one_start(&self) -> bool {
        matches!(self.ends[0].bound, Bound::Unbounded)
    }

    /// Whether `block` may still be needed to find the window frames of later rows.
    pub(super) fn reads(&self, block: &Block) -> bool {
        let searches = |end: &End| end.distance.is_some() && block.end() > end.at;
        self.units == FrameUnits::Range && self.ends.iter().any(searches)
    }

    /// Starts another partition. Fails with 22004 for a NULL offset and with 22013 for a negative one.
    pub(super) fn begin(&mut self, partition: &Partition) -> Result<()> {
        self.group = 0;
        for end in &mut self.ends {
            end.at = partition.start;
            let (Bound::Preceding(distance) | Bound::Following(distance)) = &end.bound else {
                continue;
            };
            let value = match distance {
                // It is the same in every partition.
                Distance::Fixed(_) if end.distance.is_some() => continue,
                Distance::Fixed(e) => {
                    let array = eval::evaluate(e, &rows_only(1)?)?;
                    value_at(&array, 0, &e.data_type())?
                }
                Distance::Column(at, data_type) => {
                    let location = partition.rows.location(partition.start, &mut self.near);
                    let column = &partition.rows.block(location.block).columns[*at];
                    value_at(column, location.at, data_type)?
                }
            };
            check(&value, end.side, self.units)?;
            end.distance = Some(value);
        }
        Ok(())
    }

    pub(super) fn of(&mut self, partition: &Partition, row: usize) -> Result<Frame> {
        self.group = self.group.max(partition.groups.first());
        while partition.group(self.group).end <= row {
            self.group += 1;
        }
        let (start, end) = (self.end(0, partition, row)?, self.end(1, partition, row)?);
        let rows = start..end.max(start);
        let peers = partition.group(self.group);
        let excluded = match self.exclude {
            Exclude::NoOthers => {
                let none = rows.end..rows.end;
                return Ok(Frame {
                    pieces: [rows, none.clone(), none],
                });
            }
            Exclude::CurrentRow => row..row + 1,
            Exclude::Group | Exclude::Ties => peers,
        };
        let before = rows.start..excluded.start.clamp(rows.start, rows.end);
        let own = if self.exclude == Exclude::Ties && rows.contains(&row) {
            row..row + 1
        } else {
            before.end..before.end
        };
        let behind = excluded.end.clamp(rows.start, rows.end)..rows.end;
        Ok(Frame {
            pieces: [before, own, behind],
        })
    }

    /// One end of a row's frame: its first row, or the row after its last one.
    fn end(&mut self, which: usize, partition: &Partition, row: usize) -> Result<usize> {
        let end = &mut self.ends[which];
        let is_start = end.side == Side::Start;
        let side_of = |rows: Range<usize>| if is_start { rows.start } else { rows.end };
        let count = match &end.distance {
            Some(Value::Int8(count)) => usize::try_from(*count).unwrap_or(usize::MAX),
            _ => 0,
        };
        Ok(match (&end.bound, self.units) {
            (Bound::Unbounded, _) => side_of(partition.start..partition.end),
            (Bound::CurrentRow, FrameUnits::Rows) => side_of(row..row + 1),
            (Bound::CurrentRow, _) => side_of(partition.group(self.group)),
            (Bound::Preceding(_), FrameUnits::Rows) => {
                let at = side_of(row..row + 1);
                at.saturating_sub(count).max(partition.start)
            }
            (Bound::Following(_), FrameUnits::Rows) => {
                let at = side_of(row..row + 1);
                at.saturating_add(count).min(partition.end)
            }
            (Bound::Preceding(_), FrameUnits::Groups) => match self.group.checked_sub(count) {
                Some(group) => side_of(partition.group(group)),
                None => partition.start,
            },
            (Bound::Following(_), FrameUnits::Groups) => {
                side_of(partition.group(self.group.saturating_add(count)))
            }
            (Bound::Preceding(_) | Bound::Following(_), FrameUnits::Range) => {
                let (Some(range_key), Some(distance)) = (&self.range_key, &end.distance) else {
                    return Err(Failure::internal("a RANGE frame without an order"));
                };
                let location = partition.rows.location(row, &mut self.near);
                let backwards =
                    matches!(end.bound, Bound::Preceding(_)) != range_key.options.descending;
                let key = &partition.rows.block(location.block).keys[range_key.key];
                let limit = if key.is_null(location.at) {
                    Limit::Null
                } else {
                    limit(
                        &key.column,
                        location.at,
                        range_key,
                        distance,
                        backwards,
                        end.side,
                    )?
                };
                let mut near = self.near;
                end.at = first(end.at..partition.end, |other| {
                    let location = partition.rows.location(other, &mut near);
                    let key = &partition.rows.block(location.block).keys[range_key.key];
                    limit.is_reached(key, location.at, range_key.options, end.side)
                });
                end.at
            }
        })
    }
}

/// The first row that passes a test which all rows after it pass too. The search is fast if this row is
/// near the start.
fn first(rows: Range<usize>, mut test: impl FnMut(usize) -> bool) -> usize {
    let (mut low, mut step) = (rows.start, 1);
    let mut high = loop {
        let at = low.saturating_add(step - 1);
        if at >= rows.end {
            break rows.end;
        }
        if test(at) {
            break at;
        }
        low = at + 1;
        step *= 2;
    };
    while low < high {
        let middle = low + (high - low) / 2;
        if test(middle) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    low
}

fn check(distance: &Value, side: Side, units: FrameUnits) -> Result<()> {
    let which = match side {
        Side::Start => "starting",
        Side::End => "ending",
    };
    let is_negative = match distance {
        Value::Null => {
            return Err(Failure::new(
                SqlState::NullValueNotAllowed,
                format!("frame {which} offset must not be null"),
            ));
        }
        Value::Int8(n) => *n < 0,
        Value::Numeric(n) => n.is_negative() || n.is_nan(),
        Value::Float8(n) => *n < 0.0 || n.is_nan(),
        Value::Interval(interval) => interval.span() < 0,
        other => return Err(Failure::internal(format!("a distance of {other:?}"))),
    };
    if !is_negative {
        return Ok(());
    }
    let message = match units {
        FrameUnits::Range => "invalid preceding or following size in window function".to_owned(),
        _ => format!("frame {which} offset must not be negative"),
    };
    Err(Failure::new(SqlState::InvalidFrameOffset, message))
}
