//! Aggregates as states to which rows are added and that can be merged.

use arrow::array::{Array, ArrayRef, AsArray};
use datafusion_common::Result;
use nodedb_expr::rel::{AggregateCall, AggregateKind};
use nodedb_types::{DataType, Failure};

use super::aggregate::Aggregated;
use super::function::Function;
use super::numbers::{Count, Exact, ExactSpread, FloatSpread, Floats, Integers, Vectors};
use super::output::Outcome;
use super::program::{Argument, Call};
use super::store::{Block, Location, Partition};
use super::values::{Bits, Collecting, Extreme, Folding, Truths};
use crate::run::error::wrap;
use crate::run::variance::Statistic;

pub(super) trait Accumulator: Send {
    type State: Clone + Send;

    /// The estimated work of adding one row to the aggregate, in units of about 10 ns.
    const WORK: usize;

    /// Window frames with at most this many rows are aggregated row by row, in order. Larger frames may be computed by
    /// merging states.
    const ROWS_IN_ORDER: usize = 0;

    /// Whether the aggregate's results are values copied from input rows. If so, its states hold references to those rows.
    const PICKS_ROWS: bool = false;

    /// Whether the aggregate state holds a reference to a row of the given block.
    fn refers(&self, _: &Self::State, _: &Block) -> bool {
        false
    }

    fn empty(&self) -> Self::State;

    fn add(&self, state: &mut Self::State, partition: &Partition, location: Location)
    -> Result<()>;

    /// Merges the state `later` into `state`. The rows of `later` come after those of `state`.
    fn merge(
        &self,
        state: &mut Self::State,
        later: &Self::State,
        partition: &Partition,
    ) -> Result<()>;

    fn result(&self, state: &Self::State) -> Result<Outcome>;

    /// The work of computing a result from a state, in units of about 10 ns.
    fn result_work(&self, _: &Self::State) -> usize {
        0
    }

    /// Returns the heap memory of an aggregate state in bytes, not counting the state's own size.
    fn held(&self, _: &Self::State) -> usize {
        0
    }
}

/// Returns the array of an input column in the block that contains `location`.
pub(super) fn array<'a>(
    partition: &Partition<'a>,
    location: Location,
    column: usize,
) -> &'a ArrayRef {
    &partition.rows.block(location.block).columns[column]
}

/// An aggregate with FILTER.
struct Filtered<A> {
    accumulator: A,
    filter: usize,
}

impl<A: Accumulator> Accumulator for Filtered<A> {
    type State = A::State;

    const WORK: usize = A::WORK;
    const ROWS_IN_ORDER: usize = A::ROWS_IN_ORDER;
    const PICKS_ROWS: bool = A::PICKS_ROWS;

    fn empty(&self) -> A::State {
        self.accumulator.empty()
    }

    fn refers(&self, state: &A::State, block: &Block) -> bool {
        self.accumulator.refers(state, block)
    }

    fn add(&self, state: &mut A::State, partition: &Partition, location: Location) -> Result<()> {
        let filter = array(partition, location, self.filter).as_boolean();
        if filter.is_valid(location.at) && filter.value(location.at) {
            self.accumulator.add(state, partition, location)
        } else {
            Ok(())
        }
    }

    fn merge(&self, state: &mut A::State, later: &A::State, partition: &Partition) -> Result<()> {
        self.accumulator.merge(state, later, partition)
    }

    fn result(&self, state: &A::State) -> Result<Outcome> {
        self.accumulator.result(state)
    }

    fn result_work(&self, state: &A::State) -> usize {
        self.accumulator.result_work(state)
    }

    fn held(&self, state: &A::State) -> usize {
        self.accumulator.held(state)
    }
}

fn framed<A: Accumulator + 'static>(call: &Call, accumulator: A) -> Box<dyn Function> {
    match call.filter {
        Some(filter) => {
            let accumulator = Filtered {
                accumulator,
                filter,
            };
            Box::new(Aggregated::new(accumulator, &call.frame))
        }
        None => Box::new(Aggregated::new(accumulator, &call.frame)),
    }
}

/// Creates the window function that computes an aggregate call over frames.
pub(super) fn of(call: &Call, aggregate: &AggregateCall) -> Result<Box<dyn Function>> {
    let columns = call.arguments.iter().filter_map(|argument| match argument {
        Argument::Column(at) => Some(*at),
        Argument::Constant(_) => None,
    });
    let columns: Vec<usize> = columns.collect();
    let first = (columns.first(), aggregate.arguments.first());
    let (Some(&column), Some(argument)) = first else {
        return match aggregate.kind {
            AggregateKind::CountStar => Ok(framed(call, Count(None))),
            other => {
                let what = format!("{other:?} without an argument");
                Err(wrap(Failure::internal(what)))
            }
        };
    };
    let (of, returns) = (argument.data_type(), aggregate.returns);
    let average = aggregate.kind == AggregateKind::Avg;
    let spread = |statistic| match of {
        DataType::Float8 => framed(call, FloatSpread { column, statistic }),
        _ => framed(call, ExactSpread { column, statistic }),
    };
    let bits = |combine| framed(call, Bits { column, combine });
    Ok(match aggregate.kind {
        AggregateKind::CountStar | AggregateKind::Count => framed(call, Count(Some(column))),
        AggregateKind::Sum | AggregateKind::Avg => match of {
            _ if of.is_dense_vector() => framed(call, Vectors::new(column, average, of)),
            DataType::Float8 => framed(call, Floats::new(column, average, returns)),
            _ if returns == DataType::Int8 => framed(call, Integers(column)),
            _ => framed(call, Exact::new(column, average, of)),
        },
        AggregateKind::Min | AggregateKind::Max => {
            let greatest = aggregate.kind == AggregateKind::Max;
            framed(call, Extreme::new(column, call.compared, of, greatest)?)
        }
        AggregateKind::BoolAnd => framed(call, Truths { column, all: true }),
        AggregateKind::BoolOr => framed(call, Truths { column, all: false }),
        AggregateKind::BitAnd => bits(|a, b| a & b),
        AggregateKind::BitOr => bits(|a, b| a | b),
        AggregateKind::BitXor => bits(|a, b| a ^ b),
        AggregateKind::StddevSample => spread(Statistic::StddevSample),
        AggregateKind::StddevPopulation => spread(Statistic::StddevPopulation),
        AggregateKind::VarianceSample => spread(Statistic::VarianceSample),
        AggregateKind::VariancePopulation => spread(Statistic::VariancePopulation),
        AggregateKind::StringAgg
        | AggregateKind::ArrayAgg
        | AggregateKind::Shapes(_)
        | AggregateKind::BitStrings(_)
        | AggregateKind::VectorTile
        | AggregateKind::RangeUnion
        | AggregateKind::RangeIntersection
        | AggregateKind::JsonAgg
        | AggregateKind::JsonObjectAgg
        | AggregateKind::JsonbAgg
        | AggregateKind::JsonbObjectAgg => framed(call, Collecting::new(columns, aggregate)),
        AggregateKind::Fold(fold) => framed(call, Folding::new(fold, columns, aggregate)),
        kind => {
            let what = format!("{kind:?} as a window function");
            return Err(wrap(Failure::internal(what)));
        }
    })
}
