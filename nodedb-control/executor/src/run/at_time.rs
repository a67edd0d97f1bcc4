//! Aggregates over values and their times: `first`, `last`, `increase` and `rate`.
//!
//! Rows come in any order, so the times decide alone. Of several values at one time `first` gives the least and `last`
//! the greatest, which makes the answer independent of the order of rows. Rows without a time are left out.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::types::{Float64Type, Int64Type, TimestampMicrosecondType};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType as Arrow, Field, FieldRef};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, Signature, Volatility,
};
use nodedb_expr::batch::array_of;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare;
use nodedb_expr::rel::{AggregateCall, AggregateKind};
use nodedb_expr::size::heap_bytes;
use nodedb_types::arrow_map::{arrow_type, value_at};
use nodedb_types::{DataType, Failure, Value};

use super::error::wrap;
use super::groups::{self, RowAccumulator};
use super::stop;

#[derive(Debug, PartialEq, Eq, Hash)]
struct AtTime {
    kind: AggregateKind,
    value: DataType,
    time: DataType,
    signature: Signature,
}

pub(super) fn of(call: &AggregateCall) -> Arc<AggregateUDF> {
    let type_of = |at: usize| call.arguments.get(at).map_or(call.returns, Expr::data_type);
    Arc::new(AggregateUDF::from(AtTime {
        kind: call.kind,
        value: type_of(0),
        time: type_of(1),
        signature: Signature::any(2, Volatility::Immutable),
    }))
}

impl AtTime {
    fn extreme(&self) -> Extreme {
        Extreme {
            is_last: self.kind == AggregateKind::Last,
            types: (self.value, self.time),
            best: None,
        }
    }

    fn counter(&self) -> Counter {
        Counter {
            per_second: self.kind == AggregateKind::Rate,
            samples: Vec::new(),
        }
    }
}

impl AggregateUDFImpl for AtTime {
    fn name(&self) -> &str {
        self.kind.definition().name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[Arrow]) -> Result<Arrow> {
        Ok(match self.kind {
            AggregateKind::First | AggregateKind::Last => arrow_type(&self.value),
            _ => Arrow::Float64,
        })
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(match self.kind {
            AggregateKind::First | AggregateKind::Last => Box::new(self.extreme()),
            _ => Box::new(self.counter()),
        })
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(match self.kind {
            AggregateKind::First | AggregateKind::Last => groups::of(self.extreme()),
            _ => groups::of(self.counter()),
        })
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let field = |name: &str, arrow| {
            Arc::new(Field::new(
                format!("{}[{name}]", arguments.name),
                arrow,
                true,
            ))
        };
        Ok(match self.kind {
            AggregateKind::First | AggregateKind::Last => vec![
                field("value", arrow_type(&self.value)),
                field("time", arrow_type(&self.time)),
            ],
            _ => vec![field("samples", Arrow::Binary)],
        })
    }
}

/// The value with the first or the last time.
#[derive(Clone, Debug)]
struct Extreme {
    is_last: bool,
    types: (DataType, DataType),
    /// The time and its value.
    best: Option<(Value, Value)>,
}

/// The order of two values, NULL being greatest. Types without an order keep the value that came first.
fn order_of(a: &Value, b: &Value) -> Ordering {
    match (a.is_null(), b.is_null()) {
        (false, false) => compare::order(a, b).unwrap_or(Ordering::Equal),
        (a, b) => a.cmp(&b),
    }
}

/// The times of an array, if they are integers of 64 bits. Those of NULLs are arbitrary.
fn integer_times(times: &ArrayRef) -> Option<&[i64]> {
    match times.as_primitive_opt::<Int64Type>() {
        Some(numbers) => Some(numbers.values()),
        None => Some(
            times
                .as_primitive_opt::<TimestampMicrosecondType>()?
                .values(),
        ),
    }
}

impl Extreme {
    fn time(&self) -> &Value {
        self.best.as_ref().map_or(&Value::Null, |(time, _)| time)
    }

    fn value(&self) -> &Value {
        self.best.as_ref().map_or(&Value::Null, |(_, value)| value)
    }

    /// Whether a row with this time certainly cannot replace the value.
    fn has_better_time(&self, time: i64) -> bool {
        match self.time() {
            Value::Int8(own) | Value::Timestamp(own) | Value::TimestampTz(own) => {
                *own != time && (*own > time) == self.is_last
            }
            _ => false,
        }
    }
}

impl RowAccumulator for Extreme {
    fn add_row(&mut self, columns: &[ArrayRef], row: usize) -> Result<()> {
        let (values, times) = (&columns[0], &columns[1]);
        if times.is_null(row) {
            return Ok(());
        }
        let time = value_at(times, row, &self.types.1).map_err(wrap)?;
        let order = match &self.best {
            None => Ordering::Less,
            Some((best, _)) if self.is_last => order_of(best, &time),
            Some((best, _)) => order_of(&time, best),
        };
        if order.is_gt() {
            return Ok(());
        }
        let value = value_at(values, row, &self.types.0).map_err(wrap)?;
        // A value goes before NULL at the same time.
        let is_better = match &self.best {
            Some((_, known)) if order.is_eq() => match (known.is_null(), value.is_null()) {
                (_, true) => false,
                (true, false) => true,
                (false, false) if self.is_last => order_of(known, &value).is_lt(),
                (false, false) => order_of(&value, known).is_lt(),
            },
            _ => true,
        };
        if is_better {
            self.best = Some((time, value));
        }
        Ok(())
    }

    fn reader(columns: &[ArrayRef]) -> impl Fn(&mut Extreme, usize) -> Result<()> {
        let times = integer_times(&columns[1]);
        move |own, row| match times {
            Some(times) if own.has_better_time(times[row]) => Ok(()),
            _ => own.add_row(columns, row),
        }
    }

    fn add_rows(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let (add, rows) = (Self::reader(columns), 0..columns[1].len());
        // Times mostly ascend, and a row that is not kept costs less.
        if self.is_last
            && matches!(
                self.types.1,
                DataType::Int8 | DataType::Timestamp | DataType::TimestampTz
            )
            && let Some(times) = integer_times(&columns[1])
        {
            let known = rows.clone().filter(|row| columns[1].is_valid(*row));
            let last = known.map(|row| times[row]).max();
            let mut latest = rows.filter(|row| Some(times[*row]) == last);
            return latest.try_for_each(|row| add(self, row));
        }
        rows.into_iter().try_for_each(|row| add(self, row))
    }

    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        self.add_row(states, row)
    }

    fn results(groups: Vec<Extreme>) -> Result<ArrayRef> {
        array_of(&groups[0].types.0, groups.iter().map(Extreme::value)).map_err(wrap)
    }

    fn states(groups: Vec<Extreme>) -> Result<Vec<ArrayRef>> {
        let times = array_of(&groups[0].types.1, groups.iter().map(Extreme::time));
        let times = times.map_err(wrap)?;
        Ok(vec![Self::results(groups)?, times])
    }
}

impl Accumulator for Extreme {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_rows(values)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        scalar(self.value(), &self.types.0)
    }

    fn size(&self) -> usize {
        let held = self
            .best
            .as_ref()
            .map_or(0, |(time, value)| heap_bytes(time) + heap_bytes(value));
        size_of::<Extreme>() + super::size::with_result(held, self.types.0)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![
            scalar(self.value(), &self.types.0)?,
            scalar(self.time(), &self.types.1)?,
        ])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
    }
}

fn scalar(value: &Value, data_type: &DataType) -> Result<ScalarValue> {
    let array = array_of(data_type, [value]).map_err(wrap)?;
    ScalarValue::try_from_array(&array, 0)
}

/// A counter that only grows, except that it may begin again at 0.
#[derive(Clone, Debug)]
struct Counter {
    per_second: bool,
    /// Times in microseconds, and values.
    samples: Vec<(i64, f64)>,
}

/// Samples that are sorted before it is asked whether the query goes on.
const PIECE: usize = 1 << 16;

/// How much a counter has grown, and in how many microseconds; `None` for fewer than two samples. A sample below the one
/// before says that the counter began again at 0 in between.
fn growth(samples: &mut [(i64, f64)]) -> nodedb_types::Result<Option<(f64, i64)>> {
    let order = |a: &(i64, f64), b: &(i64, f64)| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1));
    for piece in samples.chunks_mut(PIECE) {
        stop::check()?;
        piece.sort_by(order);
    }
    samples.sort_by(order);
    let (Some(first), Some(last)) = (samples.first(), samples.last()) else {
        return Ok(None);
    };
    if samples.len() < 2 {
        return Ok(None);
    }
    let steps = samples.windows(2).map(|pair| match pair {
        [(_, before), (_, after)] if after >= before => after - before,
        [_, (_, after)] => *after,
        _ => 0.0,
    });
    Ok(Some((steps.sum(), last.0.saturating_sub(first.0))))
}

impl RowAccumulator for Counter {
    fn add_row(&mut self, columns: &[ArrayRef], row: usize) -> Result<()> {
        let values = columns[0].as_primitive::<Float64Type>();
        let times = columns[1].as_primitive::<TimestampMicrosecondType>();
        if values.is_valid(row) && times.is_valid(row) {
            self.samples.push((times.value(row), values.value(row)));
        }
        Ok(())
    }

    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        let states = states[0].as_binary::<i32>();
        if states.is_null(row) {
            return Ok(());
        }
        let (samples, []) = states.value(row).as_chunks::<16>() else {
            return Err(wrap(Failure::internal("samples of a counter are cut off")));
        };
        for sample in samples {
            let (time, value) = sample.split_at(8);
            let bits = |part: &[u8]| part.iter().rev().fold(0u64, |n, b| n << 8 | u64::from(*b));
            self.samples
                .push((bits(time) as i64, f64::from_bits(bits(value))));
        }
        Ok(())
    }
}

impl Accumulator for Counter {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_rows(values)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let growth = growth(&mut self.samples).map_err(wrap)?;
        Ok(ScalarValue::Float64(match (growth, self.per_second) {
            (Some((grown, _)), false) => Some(grown),
            (Some((grown, micros @ 1..)), true) => Some(grown / (micros as f64 / 1e6)),
            _ => None,
        }))
    }

    fn size(&self) -> usize {
        size_of::<Counter>() + self.samples.capacity() * size_of::<(i64, f64)>()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let bytes = self.samples.iter().flat_map(|(time, value)| {
            let (time, value) = (time.to_le_bytes(), value.to_le_bytes());
            time.into_iter().chain(value)
        });
        Ok(vec![ScalarValue::Binary(Some(bytes.collect()))])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_grow_over_resets() {
        let grown = |samples: &[(i64, f64)]| growth(&mut samples.to_vec()).expect("not stopped");
        assert_eq!(grown(&[]), None);
        assert_eq!(grown(&[(1, 5.0)]), None);
        assert_eq!(grown(&[(3, 7.0), (1, 5.0), (2, 6.0)]), Some((2.0, 2)));
        // 5 → 9, again from 0 → 3 → 4.
        let reset = [(1, 5.0), (2, 9.0), (3, 3.0), (4, 4.0)];
        assert_eq!(grown(&reset), Some((8.0, 3)));
    }
}
