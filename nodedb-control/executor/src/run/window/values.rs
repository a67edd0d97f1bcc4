//! `min`, `max`, Boolean and bitwise aggregates, `string_agg`, the JSON aggregates and folds.

use std::cmp::Ordering;

use arrow::array::types::{Int16Type, Int32Type, Int64Type};
use arrow::array::{Array, AsArray};
use arrow::datatypes::DataType as Arrow;
use datafusion_common::Result;
use nodedb_expr::aggregate::Fold;
use nodedb_expr::rel::AggregateCall;
use nodedb_types::{DataType, Failure, Value};

use super::accumulator::{Accumulator, array};
use super::output::Outcome;
use super::store::{Block, Location, Partition};
use crate::run::collect::Collected;
use crate::run::error::wrap;

/// The accumulator of `min` and `max`. Among equal values, the last one is the result.
pub(super) struct Extreme {
    column: usize,
    /// Position of the key by which values are compared.
    key: usize,
    of: DataType,
    greatest: bool,
}

impl Extreme {
    pub(super) fn new(
        column: usize,
        key: Option<usize>,
        of: DataType,
        greatest: bool,
    ) -> Result<Extreme> {
        let key = key.ok_or_else(|| wrap(Failure::internal("an extreme without a key")))?;
        Ok(Extreme {
            column,
            key,
            of,
            greatest,
        })
    }

    fn choose(
        &self,
        best: &mut Option<Location>,
        other: Location,
        partition: &Partition,
    ) -> Result<()> {
        if let Some(best) = best {
            let key =
                |location: Location| &partition.rows.block(location.block).keys[self.key].column;
            let order = key(*best).order(best.at, key(other), other.at, self.of);
            let better = if self.greatest {
                Ordering::Greater
            } else {
                Ordering::Less
            };
            if order.map_err(wrap)? == better {
                return Ok(());
            }
        }
        *best = Some(other);
        Ok(())
    }
}

impl Accumulator for Extreme {
    type State = Option<Location>;

    const WORK: usize = 2;
    const PICKS_ROWS: bool = true;

    fn refers(&self, state: &Option<Location>, block: &Block) -> bool {
        state.is_some_and(|location| location.block == block.number)
    }

    fn empty(&self) -> Option<Location> {
        None
    }

    fn add(
        &self,
        state: &mut Option<Location>,
        partition: &Partition,
        location: Location,
    ) -> Result<()> {
        if array(partition, location, self.column).is_valid(location.at) {
            self.choose(state, location, partition)
        } else {
            Ok(())
        }
    }

    fn merge(
        &self,
        state: &mut Option<Location>,
        later: &Option<Location>,
        partition: &Partition,
    ) -> Result<()> {
        match later {
            Some(later) => self.choose(state, *later, partition),
            None => Ok(()),
        }
    }

    fn result(&self, state: &Option<Location>) -> Result<Outcome> {
        Ok(match state {
            Some(location) => Outcome::Of(*location, self.column),
            None => Outcome::Value(Value::Null),
        })
    }
}

/// The window accumulator for `bool_and` (if `all` is true) or `bool_or`.
pub(super) struct Truths {
    pub column: usize,
    pub all: bool,
}

impl Truths {
    fn combine(&self, state: &mut Option<bool>, value: bool) {
        *state = Some(match (*state, self.all) {
            (None, _) => value,
            (Some(state), true) => state && value,
            (Some(state), false) => state || value,
        });
    }
}

impl Accumulator for Truths {
    type State = Option<bool>;

    const WORK: usize = 1;

    fn empty(&self) -> Option<bool> {
        None
    }

    fn add(
        &self,
        state: &mut Option<bool>,
        partition: &Partition,
        location: Location,
    ) -> Result<()> {
        let values = array(partition, location, self.column).as_boolean();
        if values.is_valid(location.at) {
            self.combine(state, values.value(location.at));
        }
        Ok(())
    }

    fn merge(&self, state: &mut Option<bool>, later: &Option<bool>, _: &Partition) -> Result<()> {
        if let Some(later) = later {
            self.combine(state, *later);
        }
        Ok(())
    }

    fn result(&self, state: &Option<bool>) -> Result<Outcome> {
        Ok(Outcome::Value(state.map_or(Value::Null, Value::Bool)))
    }
}

/// `bit_and`, `bit_or` and `bit_xor`.
pub(super) struct Bits {
    pub column: usize,
    pub combine: fn(i64, i64) -> i64,
}

/// The running result of a bitwise aggregate, in the type of its argument.
#[derive(Clone)]
pub(super) struct Combined(Value);

fn bits(value: &Value) -> Option<i64> {
    match value {
        Value::Int2(n) => Some(i64::from(*n)),
        Value::Int4(n) => Some(i64::from(*n)),
        Value::Int8(n) => Some(*n),
        _ => None,
    }
}

impl Bits {
    fn combined(&self, state: &mut Combined, value: &Value) {
        let (Some(a), Some(b)) = (bits(&state.0), bits(value)) else {
            if !value.is_null() {
                state.0 = value.clone();
            }
            return;
        };
        let both = (self.combine)(a, b);
        // Bitwise operations on sign-extended integers stay in the range of the type.
        state.0 = match value {
            Value::Int2(_) => Value::Int2(both as i16),
            Value::Int4(_) => Value::Int4(both as i32),
            _ => Value::Int8(both),
        };
    }
}

impl Accumulator for Bits {
    type State = Combined;

    const WORK: usize = 2;

    fn empty(&self) -> Combined {
        Combined(Value::Null)
    }

    fn add(&self, state: &mut Combined, partition: &Partition, location: Location) -> Result<()> {
        let (values, at) = (array(partition, location, self.column), location.at);
        if values.is_valid(at) {
            let value = match values.data_type() {
                Arrow::Int16 => Value::Int2(values.as_primitive::<Int16Type>().value(at)),
                Arrow::Int32 => Value::Int4(values.as_primitive::<Int32Type>().value(at)),
                _ => Value::Int8(values.as_primitive::<Int64Type>().value(at)),
            };
            self.combined(state, &value);
        }
        Ok(())
    }

    fn merge(&self, state: &mut Combined, later: &Combined, _: &Partition) -> Result<()> {
        self.combined(state, &later.0);
        Ok(())
    }

    fn result(&self, state: &Combined) -> Result<Outcome> {
        Ok(Outcome::Value(state.0.clone()))
    }
}

/// The window accumulator for `string_agg` and the JSON aggregates, which keep every value. Merging states would gain
/// nothing, because each result is as long as its frame.
pub(super) struct Collecting {
    columns: Vec<usize>,
    empty: Collected,
}

impl Collecting {
    pub(super) fn new(columns: Vec<usize>, call: &AggregateCall) -> Collecting {
        Collecting {
            columns,
            empty: Collected::of(call),
        }
    }
}

impl Accumulator for Collecting {
    type State = Collected;

    const WORK: usize = 20;
    const ROWS_IN_ORDER: usize = usize::MAX;

    fn empty(&self) -> Collected {
        self.empty.clone()
    }

    fn add(&self, state: &mut Collected, partition: &Partition, location: Location) -> Result<()> {
        let columns = self.columns.iter();
        let arrays: Vec<_> = columns
            .map(|column| array(partition, location, *column).clone())
            .collect();
        state.push(&arrays, location.at).map_err(wrap)
    }

    fn merge(&self, state: &mut Collected, later: &Collected, _: &Partition) -> Result<()> {
        state.append(later);
        Ok(())
    }

    fn result(&self, state: &Collected) -> Result<Outcome> {
        state.value().map(Outcome::Value).map_err(wrap)
    }

    fn result_work(&self, state: &Collected) -> usize {
        state.bytes() / 4
    }

    fn held(&self, state: &Collected) -> usize {
        state.bytes()
    }
}

/// The window accumulator for an aggregate that is defined by transition, combine and final functions (a [`Fold`]).
pub(super) struct Folding {
    fold: &'static Fold,
    /// The position and the type of each argument.
    arguments: Vec<(usize, DataType)>,
}

impl Folding {
    pub(super) fn new(fold: &'static Fold, columns: Vec<usize>, call: &AggregateCall) -> Folding {
        let types = call.arguments.iter().map(|e| e.data_type());
        Folding {
            fold,
            arguments: columns.into_iter().zip(types).collect(),
        }
    }
}

impl Accumulator for Folding {
    type State = Vec<Value>;

    const WORK: usize = 20;

    fn empty(&self) -> Vec<Value> {
        self.fold.initial.to_vec()
    }

    fn add(&self, state: &mut Vec<Value>, partition: &Partition, location: Location) -> Result<()> {
        let arguments = self.arguments.iter();
        let columns = arguments.map(|(column, of)| (array(partition, location, *column), of));
        self.fold.add(state, columns, location.at).map_err(wrap)
    }

    fn merge(&self, state: &mut Vec<Value>, later: &Vec<Value>, _: &Partition) -> Result<()> {
        (self.fold.combine)(state, later).map_err(wrap)
    }

    fn result(&self, state: &Vec<Value>) -> Result<Outcome> {
        (self.fold.finish)(state).map(Outcome::Value).map_err(wrap)
    }

    fn held(&self, state: &Vec<Value>) -> usize {
        size_of_val(&state[..])
    }
}
