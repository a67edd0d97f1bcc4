//! What a window operator computes. It is built once, with the physical plan.
//!
//! The arguments of the calls are computed before the operator: its input has them as additional
//! columns, which its output does not have.

use arrow::compute::SortOptions;
use arrow::datatypes::SchemaRef;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::is_its_key;
use nodedb_expr::rel::{
    AggregateCall, AggregateKind, Exclude, Frame, FrameBound, FrameUnits, OnError, SortKey,
    WindowCall, WindowKind,
};
use nodedb_types::{DataType, Value};

use crate::run::cell::Form;
use crate::run::grouping::Cells;

/// An input column whose values a window operator compares. Its values have been converted to comparison keys; see
/// [`key::of`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub at: usize,
    pub data_type: DataType,
}

/// An argument of a window function call: a constant or an input column. The first argument supplies the values and is
/// always a column, except in `ntile`.
#[derive(Clone, Debug)]
pub(super) enum Argument {
    Constant(Value),
    /// A column of the input.
    Column(usize),
}

/// The offset of a frame bound. It is the same for all rows of a partition.
#[derive(Clone, Debug)]
pub(super) enum Distance {
    /// An offset expression that refers to no column.
    Fixed(Expr),
    /// An offset that is read from this column of the input.
    Column(usize, DataType),
}

#[derive(Clone, Debug)]
pub(super) enum Bound {
    /// The partition's first or last row.
    Unbounded,
    CurrentRow,
    Preceding(Distance),
    Following(Distance),
}

/// The ORDER BY column of a RANGE frame with offsets.
#[derive(Clone, Copy, Debug)]
pub(super) struct RangeKey {
    /// The column to which the offsets of a `RANGE` frame apply, as a position in [`Program::keys`]. It is the window's
    /// `ORDER BY` column.
    pub key: usize,
    pub data_type: DataType,
    pub options: SortOptions,
}

#[derive(Clone, Debug)]
pub(super) struct FrameSpec {
    pub units: FrameUnits,
    pub start: Bound,
    pub end: Bound,
    pub exclude: Exclude,
    pub range_key: Option<RangeKey>,
}

pub(super) struct Call {
    pub kind: WindowKind,
    pub arguments: Vec<Argument>,
    /// The position of the Boolean input column that holds the `FILTER` condition, if there is one.
    pub filter: Option<usize>,
    pub frame: FrameSpec,
    /// If the window function is `min` or `max`, the column whose values it compares, as a position in [`Program::keys`].
    pub compared: Option<usize>,
    pub returns: DataType,
    /// The aggregate call, if the window function is an aggregate.
    pub aggregate: Option<AggregateCall>,
}

pub(in crate::run) struct Program {
    /// The maximum number of rows in each block (batch) of input that the window operator holds.
    pub(super) block_rows: usize,
    /// The number of input columns that the window operator copies to its output, next to the results of the window
    /// functions.
    pub(super) width: usize,
    /// The schema of the output.
    pub(super) schema: SchemaRef,
    pub(super) keys: Vec<Key>,
    /// The number of leading entries of `keys` that the window functions read. The other keys are used only to find the
    /// boundaries of partitions and peer groups.
    pub(super) kept: usize,
    /// The positions of the `PARTITION BY` columns in `keys`.
    pub(super) partition: Vec<usize>,
    pub(super) order: Vec<usize>,
    pub(super) calls: Vec<Call>,
}

/// Collects the input columns and comparison keys that the window function calls need.
pub(super) struct Collector {
    pub cells: Cells,
    pub keys: Vec<Key>,
}

/// Returns the conversion that the values of an expression need before they can be compared.
pub(super) fn form_of_key(e: &Expr) -> Form {
    if is_its_key(e.data_type()) {
        Form::Plain
    } else {
        Form::Key
    }
}

impl Collector {
    /// Returns the position of an expression among the keys, and adds it if it is new.
    pub(super) fn key(&mut self, e: &Expr) -> usize {
        let key = Key {
            at: self.cells.location(e, form_of_key(e)),
            data_type: e.data_type(),
        };
        self.keys
            .iter()
            .position(|known| *known == key)
            .unwrap_or_else(|| {
                self.keys.push(key);
                self.keys.len() - 1
            })
    }

    pub(super) fn call(&mut self, call: &WindowCall) -> Call {
        let aggregate = aggregate_of(call);
        let compared = match (call.kind, call.arguments.first()) {
            (WindowKind::Aggregate(AggregateKind::Min | AggregateKind::Max), Some(e)) => {
                Some(self.key(e))
            }
            _ => None,
        };
        Call {
            kind: call.kind,
            arguments: match aggregate {
                // Aggregates read columns only.
                Some(_) => {
                    let columns = call.arguments.iter();
                    let columns = columns.map(|e| self.cells.location(e, Form::Plain));
                    columns.map(Argument::Column).collect()
                }
                None => {
                    let arguments = call.arguments.iter().enumerate();
                    let is_value = |at: usize| at == 0 && call.kind != WindowKind::Ntile;
                    let arguments = arguments.map(|(at, e)| match e {
                        Expr::Constant(value, _) if !is_value(at) => {
                            Argument::Constant(value.clone())
                        }
                        other => Argument::Column(self.cells.location(other, Form::Plain)),
                    });
                    arguments.collect()
                }
            },
            filter: call
                .filter
                .as_ref()
                .map(|e| self.cells.location(e, Form::Plain)),
            frame: self.frame(call.frame.as_ref(), &call.order),
            compared,
            returns: call.returns,
            aggregate,
        }
    }

    fn frame(&mut self, frame: Option<&Frame>, order: &[SortKey]) -> FrameSpec {
        let Some(frame) = frame else {
            return FrameSpec {
                units: FrameUnits::Range,
                start: Bound::Unbounded,
                end: Bound::CurrentRow,
                exclude: Exclude::NoOthers,
                range_key: None,
            };
        };
        let mut bound = |bound: &FrameBound| match bound {
            FrameBound::CurrentRow => Bound::CurrentRow,
            FrameBound::Preceding(None) | FrameBound::Following(None) => Bound::Unbounded,
            FrameBound::Preceding(Some(e)) => Bound::Preceding(self.distance(e)),
            FrameBound::Following(Some(e)) => Bound::Following(self.distance(e)),
        };
        let (start, end) = (bound(&frame.start), bound(&frame.end));
        let has_distance = [&start, &end]
            .iter()
            .any(|bound| matches!(bound, Bound::Preceding(_) | Bound::Following(_)));
        let range_key = match order.first() {
            Some(key) if frame.units == FrameUnits::Range && has_distance => Some(RangeKey {
                key: self.key(&key.expr),
                data_type: key.expr.data_type(),
                options: SortOptions {
                    descending: key.descending,
                    nulls_first: key.nulls_first,
                },
            }),
            _ => None,
        };
        FrameSpec {
            units: frame.units,
            start,
            end,
            exclude: frame.exclude,
            range_key,
        }
    }

    fn distance(&mut self, e: &Expr) -> Distance {
        if e.any(|part| matches!(part, Expr::Column { .. })) {
            Distance::Column(self.cells.location(e, Form::Plain), e.data_type())
        } else {
            Distance::Fixed(e.clone())
        }
    }
}

fn aggregate_of(call: &WindowCall) -> Option<AggregateCall> {
    let kind = match call.kind {
        WindowKind::Aggregate(kind) => kind,
        WindowKind::Gather => AggregateKind::ArrayAgg,
        _ => return None,
    };
    Some(AggregateCall {
        kind,
        arguments: call.arguments.clone(),
        distinct: false,
        filter: None,
        order: Vec::new(),
        returns: call.returns,
        on_error: OnError::Fail,
    })
}
