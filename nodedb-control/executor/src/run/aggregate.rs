//! Exact sums and averages, as PostgreSQL's numeric ones, and the first value of a group.
//!
//! The running sum is a 256-bit integer in units of the argument's scale, so the order of rows
//! does not matter and nothing is rounded before the end. Open numerics are added as they are.

use std::cmp::Ordering;
use std::hash::Hash;
use std::sync::{Arc, LazyLock};

use arrow::array::types::{Decimal128Type, Decimal256Type, Int64Type};
use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Decimal128Array, Decimal256Array, Int64Array,
    LargeBinaryArray, UInt32Array, new_empty_array,
};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::compute::concat;
use arrow::datatypes::{DataType as Arrow, Field, FieldRef, i256};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature, Volatility,
};
use nodedb_expr::aggregate::SUMMED_DIGITS_MAX;
use nodedb_expr::batch::array_of;
use nodedb_expr::function::compare::order;
use nodedb_types::arrow_map::{OPEN_NUMERIC, open_numerics, value_at};
use nodedb_types::numeric::{DECIMAL_NAN, Narrow, Numeric};
use nodedb_types::{DataType, Value, budget};

use super::copy::take;
use super::distinct::Distinct;
use super::error::wrap;
use super::groups::{self, RowAccumulator, passes};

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

        _ => 0,
    }
}

/// Converts a `numeric` without a fixed scale to a DataFusion scalar.
pub(super) fn open_numeric(value: Option<Numeric>) -> ScalarValue {
    ScalarValue::LargeBinary(value.as_ref().map(Numeric::to_bytes))
}

/// The least or the greatest of values whose order is not that of their bytes.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Extreme {
    greatest: bool,
    of: DataType,
    signature: Signature,
}

pub(super) fn extreme(greatest: bool, of: DataType) -> Arc<AggregateUDF> {
    Arc::new(AggregateUDF::from(Extreme {
        greatest,
        of,
        signature: Signature::any(1, Volatility::Immutable),
    }))
}

impl AggregateUDFImpl for Extreme {
    fn name(&self) -> &str {
        if self.greatest {
            "greatest_value"
        } else {
            "least_value"
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[Arrow]) -> Result<Arrow> {
        Ok(arguments[0].clone())
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Best::new(self)))
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(groups::of(Best::new(self)))
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let value = arguments.return_field.data_type().clone();
        let name = format!("{}[value]", arguments.name);
        Ok(vec![Arc::new(Field::new(name, value, true))])
    }
}

/// The best of the values so far.
#[derive(Clone, Debug)]
struct Best {
    greatest: bool,
    of: DataType,
    value: Value,
}

impl Best {
    fn new(extreme: &Extreme) -> Best {
        Best {
            greatest: extreme.greatest,
            of: extreme.of,
            value: Value::Null,
        }
    }
}

impl RowAccumulator for Best {
    fn add_row(&mut self, values: &[ArrayRef], row: usize) -> Result<()> {
        let value = value_at(&values[0], row, &self.of).map_err(wrap)?;
        let is_better = !value.is_null()
            && (self.value.is_null()
                || match order(&value, &self.value).map_err(wrap)? {
                    Ordering::Equal => false,
                    other => other.is_gt() == self.greatest,
                });
        if is_better {
            self.value = value;
        }
        Ok(())
    }

    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        self.add_row(states, row)
    }
}

impl Accumulator for Best {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_rows(values)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        ScalarValue::try_from_array(&array_of(&self.of, [&self.value]).map_err(wrap)?, 0)
    }

    fn size(&self) -> usize {
        size_of::<Best>() + nodedb_expr::size::heap_bytes(&self.value)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.evaluate()?])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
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
        Ok(Box::new(FirstValue::new(
            arguments.return_field.data_type(),
        )?))
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(
        &self,
        arguments: AccumulatorArgs,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(FirstValues {
            parts: vec![new_empty_array(arguments.return_field.data_type())],
            groups: 0,
            bytes: 0,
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

#[derive(Clone, Debug)]
struct FirstValue {
    value: ScalarValue,
    is_known: bool,
    /// The size of `value`, which takes long to compute for a list.
    bytes: usize,
}

impl FirstValue {
    fn new(of: &Arrow) -> Result<FirstValue> {
        let value = ScalarValue::try_from(of)?;
        Ok(FirstValue {
            bytes: value.size(),
            value,
            is_known: false,
        })
    }
}

impl RowAccumulator for FirstValue {
    fn add_row(&mut self, values: &[ArrayRef], row: usize) -> Result<()> {
        if !self.is_known {
            // A vector would keep its whole batch in memory.
            self.value = ScalarValue::try_from_array(&values[0], row)?.compacted();
            (self.is_known, self.bytes) = (true, self.value.size());
        }
        Ok(())
    }

    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        if passes(Some(states[1].as_boolean()), row) {
            self.add_row(states, row)?;
        }
        Ok(())
    }
}

impl Accumulator for FirstValue {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_rows(values)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(self.value.clone())
    }

    fn size(&self) -> usize {
        size_of::<FirstValue>() + self.bytes
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![
            self.value.clone(),
            ScalarValue::Boolean(Some(self.is_known)),
        ])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
    }
}

/// The first values of many groups. A group has its first row in the batch in which it begins.
struct FirstValues {
    /// The values in the order of the groups, in at least one array.
    parts: Vec<ArrayRef>,
    groups: usize,
    bytes: usize,
}

impl GroupsAccumulator for FirstValues {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        if count == self.groups {
            return Ok(());
        }
        let mut firsts = vec![None; count - self.groups];
        for (row, group) in groups.iter().enumerate().rev() {
            if *group >= self.groups && passes(filter, row) {
                firsts[group - self.groups] = Some(row as u32);
            }
        }
        let part = take(&values[0], &UInt32Array::from(firsts))?;
        (self.groups, self.bytes) = (count, self.bytes + part.get_array_memory_size());
        self.parts.push(part);
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.update_batch(states, groups, Some(states[1].as_boolean()), count)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let all = concat(&Vec::from_iter(self.parts.iter().map(|part| &**part)))?;
        let taken = match emit_to {
            EmitTo::All => all.len(),
            EmitTo::First(groups) => groups,
        };
        // A slice would keep all values in memory.
        let rest = UInt32Array::from_iter_values(taken as u32..all.len() as u32);
        let rest = take(&all, &rest)?;
        (self.groups, self.bytes) = match rest.len() {
            0 => (0, 0),
            groups => (groups, rest.get_array_memory_size()),
        };
        self.parts = vec![rest];
        Ok(all.slice(0, taken))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let values = self.evaluate(emit_to)?;
        self.convert_to_state(&[values], None)
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        let known = BooleanBuffer::collect_bool(values[0].len(), |row| passes(filter, row));
        Ok(vec![values[0].clone(), Arc::new(BooleanArray::from(known))])
    }

    fn size(&self) -> usize {
        size_of::<FirstValues>() + self.parts.capacity() * size_of::<ArrayRef>() + self.bytes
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
            Some(Arrow::Decimal128(..=SUMMED_DIGITS_MAX, scale)) => Arrow::Decimal128(38, *scale),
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
        Ok(if arguments.is_distinct {
            Box::new(Distinct::new(argument, running))
        } else {
            running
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
            open_bytes: 0,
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
                match arguments.input_fields[0].data_type() {
                    open if *open == OPEN_NUMERIC => OPEN_NUMERIC,
                    _ => Arrow::Decimal256(76, 0),
                },
                true,
            )),
            Arc::new(Field::new(format!("{name}[count]"), Arrow::Int64, true)),
        ])
    }
}

/// The running sum and count of integers or numerics of one Arrow type.
#[derive(Clone, Debug, Default)]
pub(super) struct ExactSum {
    /// In units of the values' scale, or [`NAN`]. Fewer than 2^64 values cannot overflow it.
    sum: i256,
    /// The sum of open numerics.
    open: Numeric,
    count: i64,
}

const NAN: i256 = i256::MAX;

/// The values of an array that an [`ExactSum`] can add.
#[derive(Clone, Copy)]
enum Addends<'a> {
    Integers(&'a [i64]),
    Decimals(&'a [i128]),
    Sums(&'a [i256]),
    Open(&'a LargeBinaryArray),
}

impl Addends<'_> {
    fn of(values: &ArrayRef) -> Addends<'_> {
        match values.data_type() {
            Arrow::Int64 => Addends::Integers(values.as_primitive::<Int64Type>().values()),
            Arrow::Decimal128(..) => {
                Addends::Decimals(values.as_primitive::<Decimal128Type>().values())
            }
            Arrow::Decimal256(..) => {
                Addends::Sums(values.as_primitive::<Decimal256Type>().values())
            }
            _ => Addends::Open(values.as_binary()),
        }
    }
}

impl ExactSum {
    pub(super) fn heap_bytes(&self) -> usize {
        self.open.heap_bytes()
    }

    /// Adds the value of a row, unless it is NULL.
    pub(super) fn add(&mut self, values: &ArrayRef, row: usize) -> Result<()> {
        if values.is_valid(row) {
            self.count += 1;
            self.add_value(Addends::of(values), row)?;
        }
        Ok(())
    }

    /// Adds a value, or the sum of several, without counting it.
    #[inline(always)]
    fn add_value(&mut self, values: Addends<'_>, row: usize) -> Result<()> {
        let units = match values {
            Addends::Integers(all) => i256::from(all[row]),
            Addends::Decimals(all) if all[row] == DECIMAL_NAN => NAN,
            Addends::Decimals(all) => i256::from_i128(all[row]),
            Addends::Sums(all) => all[row],
            Addends::Open(all) => {
                let bytes = all.value(row);
                if !(self.open).update_narrow(|own| own.checked_add(Narrow::from_bytes(bytes)?)) {
                    let value = Numeric::from_bytes(bytes).map_err(wrap)?;
                    self.open = self.open.checked_add(&value).map_err(wrap)?;
                }
                return Ok(());
            }
        };
        self.add_units(units);
        Ok(())
    }

    #[inline]
    fn add_units(&mut self, units: i256) {
        self.sum = if self.sum == NAN || units == NAN {
            NAN
        } else {
            self.sum.wrapping_add(units)
        };
    }

    pub(super) fn merge(&mut self, other: &ExactSum) -> Result<()> {
        self.add_units(other.sum);
        self.open = self.open.checked_add(&other.open).map_err(wrap)?;
        self.count += other.count;
        Ok(())
    }

    /// Adds a row of [`Exact`]'s states.
    fn merge_state(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        if states[0].is_valid(row) && states[1].is_valid(row) {
            self.count += states[1].as_primitive::<Int64Type>().value(row);
            self.add_value(Addends::of(&states[0]), row)?;
        }
        Ok(())
    }

    /// Returns the sum, or the average if `average` is set. `of` is the Arrow type of the values. `None` if no value was
    /// added.
    pub(super) fn value(&self, of: &Arrow, average: bool) -> nodedb_types::Result<Option<Numeric>> {
        let total = match self.sum {
            _ if self.count == 0 => return Ok(None),
            _ if *of == OPEN_NUMERIC => self.open.clone(),
            NAN => Numeric::NAN,
            sum => Numeric::from_decimal256(sum, scale_of(of) as i8)?,
        };
        Ok(Some(if average {
            total.checked_div(&Numeric::from_i64(self.count))?
        } else {
            total
        }))
    }

    /// [`ExactSum::value`] in the type that the aggregate returns.
    fn shown_as(&self, of: &Arrow, average: bool, returns: &Arrow) -> Result<ScalarValue> {
        let value = self.value(of, average).map_err(wrap)?;
        let Some(value) = value else {
            return ScalarValue::try_from(returns);
        };
        Ok(match returns {
            Arrow::Decimal128(precision, scale) => {
                let units = value
                    .to_decimal128(*precision, *scale as u8)
                    .map_err(wrap)?;
                ScalarValue::Decimal128(Some(units), *precision, *scale)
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
        (0..values[0].len()).try_for_each(|row| self.sum.add(&values[0], row))
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        self.sum.shown_as(&self.of, self.average, &self.returns)
    }

    fn size(&self) -> usize {
        size_of::<Running>() + self.sum.heap_bytes()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let all = states(std::slice::from_ref(&self.sum), &self.of)?;
        all.iter()
            .map(|state| ScalarValue::try_from_array(state, 0))
            .collect()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        (0..states[0].len()).try_for_each(|row| self.sum.merge_state(states, row))
    }
}

/// The accumulator of exact sums or averages for many groups at once.
#[derive(Debug)]
struct RunningGroups {
    average: bool,
    of: Arrow,
    returns: Arrow,
    sums: Vec<ExactSum>,
    /// The heap memory of the open numerics in `sums`.
    open_bytes: usize,
}

impl RunningGroups {
    /// Calls `add` with each row's number and the sum of its group. There are `count` groups.
    fn add_rows(
        &mut self,
        groups: &[usize],
        count: usize,
        add: impl Fn(&mut ExactSum, usize) -> Result<()>,
    ) -> Result<()> {
        self.sums.resize(count, ExactSum::default());
        let mut rows = groups.iter().enumerate();
        if self.of != OPEN_NUMERIC {
            return rows.try_for_each(|(row, group)| add(&mut self.sums[*group], row));
        }
        for (row, group) in budget::ticking(rows) {
            let sum = &mut self.sums[*group];
            let before = sum.heap_bytes();
            add(sum, row)?;
            self.open_bytes = self.open_bytes + sum.heap_bytes() - before;
        }
        Ok(())
    }

    fn take(&mut self, emit_to: EmitTo) -> Vec<ExactSum> {
        let sums = emit_to.take_needed(&mut self.sums);
        self.open_bytes -= sums.iter().map(|own| own.heap_bytes()).sum::<usize>();
        sums
    }

    /// Sums that have the scale of their values, if all of them fit.
    fn as_decimals(&self, sums: &[ExactSum]) -> Option<Decimal128Array> {
        if self.average || self.returns != Arrow::Decimal128(38, scale_of(&self.of) as i8) {
            return None;
        }
        let values = sums.iter().map(|sum| {
            sum.sum
                .to_i128()
                .filter(|n| n.unsigned_abs() < 10u128.pow(38))
        });
        let values: Vec<i128> = values.collect::<Option<_>>()?;
        let nulls = sums.iter().map(|sum| sum.count > 0).collect();
        Some(Decimal128Array::new(values.into(), Some(nulls)).with_data_type(self.returns.clone()))
    }
}

/// What travels between stages.
fn states(sums: &[ExactSum], of: &Arrow) -> Result<Vec<ArrayRef>> {
    let totals = if *of == OPEN_NUMERIC {
        open_numerics(sums.len(), None, |at| Ok(sums[at].open.clone())).map_err(wrap)?
    } else {
        let totals = Decimal256Array::from_iter_values(sums.iter().map(|sum| sum.sum));
        Arc::new(totals.with_data_type(Arrow::Decimal256(76, 0)))
    };
    let counts = Int64Array::from_iter_values(sums.iter().map(|sum| sum.count));
    Ok(vec![totals, Arc::new(counts)])
}

impl GroupsAccumulator for RunningGroups {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        let (addends, nulls) = (Addends::of(&values[0]), values[0].nulls());
        self.add_rows(groups, count, |sum, row| {
            if !passes(filter, row) || nulls.is_some_and(|nulls| nulls.is_null(row)) {
                return Ok(());
            }
            sum.count += 1;
            sum.add_value(addends, row)
        })
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        let counts = states[1].as_primitive::<Int64Type>().values();
        let nulls = NullBuffer::union(states[0].nulls(), states[1].nulls());
        let addends = Addends::of(&states[0]);
        self.add_rows(groups, count, |sum, row| {
            if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                return Ok(());
            }
            sum.count += counts[row];
            sum.add_value(addends, row)
        })
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let sums = self.take(emit_to);
        if let Some(array) = self.as_decimals(&sums) {
            return Ok(Arc::new(array));
        }
        let values = sums.iter();
        let values = values.map(|sum| sum.shown_as(&self.of, self.average, &self.returns));
        let values = values.collect::<Result<Vec<_>>>()?;
        if values.is_empty() {
            Ok(new_empty_array(&self.returns))
        } else {
            ScalarValue::iter_to_array(values)
        }
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        states(&self.take(emit_to), &self.of)
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        let mut sums = vec![ExactSum::default(); values[0].len()];
        for (row, sum) in sums.iter_mut().enumerate() {
            if passes(filter, row) {
                sum.add(&values[0], row)?;
            }
        }
        states(&sums, &self.of)
    }

    fn size(&self) -> usize {
        size_of::<RunningGroups>() + self.sums.capacity() * size_of::<ExactSum>() + self.open_bytes
    }
}
