//! Exact sums and averages, as PostgreSQL's numeric ones, and the first value of a group.
//!
//! The running sum is a 256-bit integer in units of the argument's scale, so the order of rows
//! does not matter and nothing is rounded before the end.

use std::hash::Hash;
use std::sync::{Arc, LazyLock};

use arrow::array::types::{Decimal128Type, Decimal256Type, Int64Type};
use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Decimal128Array, Decimal256Array, Int64Array,
    new_empty_array,
};
use arrow::datatypes::{DataType as Arrow, Field, FieldRef, i256};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature, Volatility,
};
use nodedb_types::arrow_map::OPEN_NUMERIC;
use nodedb_types::numeric::{NUMERIC_BYTES, Numeric, OPEN_SCALE};
use nodedb_types::{Failure, SqlState};

use super::distinct::Distinct;
use super::error::wrap;
use crate::function::arithmetic::divide_numeric;

/// `sum(bigint | numeric)` and `avg(bigint | numeric)`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Exact {
    average: bool,
    signature: Signature,
}

static SUM: LazyLock<Arc<AggregateUDF>> = LazyLock::new(|| udaf(false));
static AVERAGE: LazyLock<Arc<AggregateUDF>> = LazyLock::new(|| udaf(true));

fn udaf(average: bool) -> Arc<AggregateUDF> {
    Arc::new(AggregateUDF::from(Exact {
        average,
        signature: Signature::any(1, Volatility::Immutable),
    }))
}

pub(super) fn sum() -> Arc<AggregateUDF> {
    SUM.clone()
}

pub(super) fn average() -> Arc<AggregateUDF> {
    AVERAGE.clone()
}

/// Digits behind the point of an argument type.
fn scale_of(arrow: &Arrow) -> u8 {
    match arrow {
        Arrow::Decimal128(_, scale) => (*scale).max(0) as u8,
        open if *open == OPEN_NUMERIC => OPEN_SCALE as u8,
        _ => 0,
    }
}

/// An open numeric as the library carries it.
pub(super) fn open_numeric(value: Option<Numeric>) -> ScalarValue {
    let bytes = value.map(|value| value.to_bytes().to_vec());
    ScalarValue::FixedSizeBinary(NUMERIC_BYTES as i32, bytes)
}

/// The least or the greatest of open numerics.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Extreme {
    greatest: bool,
    signature: Signature,
}

static EXTREMES: LazyLock<[Arc<AggregateUDF>; 2]> = LazyLock::new(|| {
    [false, true].map(|greatest| {
        Arc::new(AggregateUDF::from(Extreme {
            greatest,
            signature: Signature::any(1, Volatility::Immutable),
        }))
    })
});

pub(super) fn extreme(greatest: bool) -> Arc<AggregateUDF> {
    EXTREMES[usize::from(greatest)].clone()
}

impl AggregateUDFImpl for Extreme {
    fn name(&self) -> &str {
        match self.greatest {
            true => "greatest_numeric",
            false => "least_numeric",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[Arrow]) -> Result<Arrow> {
        Ok(arguments[0].clone())
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Best {
            greatest: self.greatest,
            value: None,
        }))
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let value = arguments.return_field.data_type().clone();
        let name = format!("{}[value]", arguments.name);
        Ok(vec![Arc::new(Field::new(name, value, true))])
    }
}

/// The best of the values so far.
#[derive(Debug)]
struct Best {
    greatest: bool,
    value: Option<Numeric>,
}

impl Accumulator for Best {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let values = values[0].as_fixed_size_binary();
        for row in (0..values.len()).filter(|row| values.is_valid(*row)) {
            let value = Numeric::from_bytes(values.value(row)).map_err(wrap)?;
            let is_better = self.value.is_none_or(|best| match self.greatest {
                true => value > best,
                false => value < best,
            });
            if is_better {
                self.value = Some(value);
            }
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(open_numeric(self.value))
    }

    fn size(&self) -> usize {
        size_of::<Best>()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.evaluate()?])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.update_batch(states)
    }
}

/// The first value of a group, of any type.
#[derive(Debug, PartialEq, Eq, Hash)]
struct First {
    signature: Signature,
}

static FIRST: LazyLock<Arc<AggregateUDF>> = LazyLock::new(|| {
    Arc::new(AggregateUDF::from(First {
        signature: Signature::any(1, Volatility::Immutable),
    }))
});

pub(super) fn first_value() -> Arc<AggregateUDF> {
    FIRST.clone()
}

impl AggregateUDFImpl for First {
    fn name(&self) -> &str {
        "first_value_of_group"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[Arrow]) -> Result<Arrow> {
        Ok(arguments[0].clone())
    }

    fn accumulator(&self, arguments: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(FirstValue {
            value: ScalarValue::try_from(arguments.return_field.data_type())?,
            is_known: false,
        }))
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let name = arguments.name;
        let value = arguments.return_field.data_type().clone();
        Ok(vec![
            Arc::new(Field::new(format!("{name}[value]"), value, true)),
            Arc::new(Field::new(format!("{name}[known]"), Arrow::Boolean, true)),
        ])
    }
}

#[derive(Debug)]
struct FirstValue {
    value: ScalarValue,
    is_known: bool,
}

impl Accumulator for FirstValue {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        if !self.is_known && !values[0].is_empty() {
            self.value = ScalarValue::try_from_array(&values[0], 0)?;
            self.is_known = true;
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(self.value.clone())
    }

    fn size(&self) -> usize {
        size_of::<FirstValue>() + self.value.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![
            self.value.clone(),
            ScalarValue::Boolean(Some(self.is_known)),
        ])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let known = states[1].as_boolean();
        let first = (0..known.len()).find(|row| known.is_valid(*row) && known.value(*row));
        match first {
            Some(row) if !self.is_known => {
                self.value = ScalarValue::try_from_array(&states[0], row)?;
                self.is_known = true;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl AggregateUDFImpl for Exact {
    fn name(&self) -> &str {
        if self.average {
            "exact_avg"
        } else {
            "exact_sum"
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[Arrow]) -> Result<Arrow> {
        Ok(match arguments.first() {
            _ if self.average => OPEN_NUMERIC,
            Some(Arrow::Int64) => Arrow::Decimal128(38, 0),
            Some(Arrow::Decimal128(_, scale)) => Arrow::Decimal128(38, *scale),
            _ => OPEN_NUMERIC,
        })
    }

    fn accumulator(&self, arguments: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let argument = arguments.expr_fields[0].data_type();
        let running = Box::new(Running {
            average: self.average,
            of: argument.clone(),
            returns: arguments.return_field.data_type().clone(),
            sum: ExactSum::default(),
        });
        Ok(match arguments.is_distinct {
            true => Box::new(Distinct::new(argument, running)),
            false => running,
        })
    }

    fn groups_accumulator_supported(&self, arguments: AccumulatorArgs) -> bool {
        !arguments.is_distinct
    }

    fn create_groups_accumulator(
        &self,
        arguments: AccumulatorArgs,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(RunningGroups {
            average: self.average,
            of: arguments.expr_fields[0].data_type().clone(),
            returns: arguments.return_field.data_type().clone(),
            sums: Vec::new(),
        }))
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let name = arguments.name;
        if arguments.is_distinct {
            let argument = arguments.input_fields[0].data_type();
            return Ok(Distinct::state_fields(name, argument));
        }
        Ok(vec![
            Arc::new(Field::new(
                format!("{name}[sum]"),
                Arrow::Decimal256(76, 0),
                true,
            )),
            Arc::new(Field::new(format!("{name}[count]"), Arrow::Int64, true)),
            Arc::new(Field::new(format!("{name}[shown]"), Arrow::Int64, true)),
        ])
    }
}

/// The sum of integers or numerics of one Arrow type, and how many they are.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ExactSum {
    /// In units of the values' scale.
    sum: i256,
    /// Digits after the point that the sum of open numerics shows: as many as any value had.
    shown: u8,
    count: i64,
}

fn overflow() -> datafusion_common::DataFusionError {
    wrap(Failure::new(
        SqlState::NumericOutOfRange,
        "value overflows numeric format",
    ))
}

impl ExactSum {
    /// Adds the value of a row, unless it is NULL.
    pub(super) fn add(&mut self, values: &ArrayRef, row: usize) -> Result<()> {
        if values.is_null(row) {
            return Ok(());
        }
        let value = match values.data_type() {
            Arrow::Int64 => i256::from(values.as_primitive::<Int64Type>().value(row)),
            Arrow::Decimal128(..) => {
                i256::from_i128(values.as_primitive::<Decimal128Type>().value(row))
            }
            Arrow::FixedSizeBinary(_) => {
                let bytes = values.as_fixed_size_binary().value(row);
                let value = Numeric::from_bytes(bytes).map_err(wrap)?;
                self.shown = self.shown.max(value.scale());
                value.to_decimal256()
            }
            other => {
                return Err(wrap(Failure::internal(format!("an exact sum of {other}"))));
            }
        };
        self.sum = self.sum.checked_add(value).ok_or_else(overflow)?;
        self.count += 1;
        Ok(())
    }

    pub(super) fn merge(&mut self, other: &ExactSum) -> Result<()> {
        self.sum = self.sum.checked_add(other.sum).ok_or_else(overflow)?;
        self.count += other.count;
        self.shown = self.shown.max(other.shown);
        Ok(())
    }

    /// The sum or the average of values of a type; `None` when there are none.
    pub(super) fn value(&self, of: &Arrow, average: bool) -> nodedb_types::Result<Option<Numeric>> {
        if self.count == 0 {
            return Ok(None);
        }
        let total = Numeric::from_decimal256(self.sum, scale_of(of) as i8)?;
        let total = total.shown_with(self.shown);
        Ok(Some(match average {
            true => divide_numeric(total, Numeric::from_i64(self.count))?,
            false => total,
        }))
    }
}

impl ExactSum {
    /// Shows the parts that [`Exact`]'s states are, with their rows.
    fn each(
        states: &[ArrayRef],
        mut show: impl FnMut(usize, ExactSum) -> Result<()>,
    ) -> Result<()> {
        let sums = states[0].as_primitive::<Decimal256Type>();
        let counts = states[1].as_primitive::<Int64Type>();
        let shown = states[2].as_primitive::<Int64Type>();
        for row in 0..sums.len() {
            if sums.is_valid(row) && counts.is_valid(row) {
                let part = ExactSum {
                    sum: sums.value(row),
                    count: counts.value(row),
                    shown: shown.value(row).clamp(0, 38) as u8,
                };
                show(row, part)?;
            }
        }
        Ok(())
    }

    /// [`ExactSum::value`] in the type that the aggregate returns.
    fn shown_as(&self, of: &Arrow, average: bool, returns: &Arrow) -> Result<ScalarValue> {
        let value = self.value(of, average).map_err(wrap)?;
        let Some(value) = value else {
            return ScalarValue::try_from(returns);
        };
        Ok(match returns {
            Arrow::Decimal128(precision, scale) => {
                let sized = value.rescale(*precision, *scale as u8).map_err(wrap)?;
                ScalarValue::Decimal128(Some(sized.unscaled()), *precision, *scale)
            }
            _ => open_numeric(Some(value)),
        })
    }
}

#[derive(Debug)]
struct Running {
    average: bool,
    of: Arrow,
    returns: Arrow,
    sum: ExactSum,
}

impl Accumulator for Running {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for row in 0..values[0].len() {
            self.sum.add(&values[0], row)?;
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        self.sum.shown_as(&self.of, self.average, &self.returns)
    }

    fn size(&self) -> usize {
        size_of::<Running>()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![
            ScalarValue::Decimal256(Some(self.sum.sum), 76, 0),
            ScalarValue::Int64(Some(self.sum.count)),
            ScalarValue::Int64(Some(i64::from(self.sum.shown))),
        ])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        ExactSum::each(states, |_, part| self.sum.merge(&part))
    }
}

/// The same for many groups at once.
#[derive(Debug)]
struct RunningGroups {
    average: bool,
    of: Arrow,
    returns: Arrow,
    sums: Vec<ExactSum>,
}

impl RunningGroups {
    /// Sums that have the scale of their values, if all of them fit.
    fn as_decimals(&self, sums: &[ExactSum]) -> Option<Decimal128Array> {
        if self.average || self.returns != Arrow::Decimal128(38, scale_of(&self.of) as i8) {
            return None;
        }
        let values = sums
            .iter()
            .map(|sum| Some(Numeric::new(sum.sum.to_i128()?, 0).ok()?.unscaled()));
        let values: Vec<i128> = values.collect::<Option<_>>()?;
        let nulls = sums.iter().map(|sum| sum.count > 0).collect();
        Some(Decimal128Array::new(values.into(), Some(nulls)).with_data_type(self.returns.clone()))
    }
}

/// What travels between stages.
fn states(sums: &[ExactSum]) -> Vec<ArrayRef> {
    let totals = Decimal256Array::from_iter_values(sums.iter().map(|sum| sum.sum));
    let counts = sums.iter().map(|sum| sum.count);
    let shown = sums.iter().map(|sum| i64::from(sum.shown));
    vec![
        Arc::new(totals.with_data_type(Arrow::Decimal256(76, 0))),
        Arc::new(Int64Array::from_iter_values(counts)),
        Arc::new(Int64Array::from_iter_values(shown)),
    ]
}

fn counts(filter: Option<&BooleanArray>, row: usize) -> bool {
    filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row))
}

impl GroupsAccumulator for RunningGroups {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.sums.resize(count, ExactSum::default());
        for (row, group) in groups.iter().enumerate() {
            if counts(filter, row) {
                self.sums[*group].add(&values[0], row)?;
            }
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.sums.resize(count, ExactSum::default());
        ExactSum::each(states, |row, part| self.sums[groups[row]].merge(&part))
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let sums = emit_to.take_needed(&mut self.sums);
        if let Some(array) = self.as_decimals(&sums) {
            return Ok(Arc::new(array));
        }
        let values = sums.iter();
        let values = values.map(|sum| sum.shown_as(&self.of, self.average, &self.returns));
        let values = values.collect::<Result<Vec<_>>>()?;
        match values.is_empty() {
            true => Ok(new_empty_array(&self.returns)),
            false => ScalarValue::iter_to_array(values),
        }
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(states(&emit_to.take_needed(&mut self.sums)))
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        let mut sums = vec![ExactSum::default(); values[0].len()];
        for (row, sum) in sums.iter_mut().enumerate() {
            if counts(filter, row) {
                sum.add(&values[0], row)?;
            }
        }
        Ok(states(&sums))
    }

    fn size(&self) -> usize {
        size_of::<RunningGroups>() + self.sums.capacity() * size_of::<ExactSum>()
    }
}
