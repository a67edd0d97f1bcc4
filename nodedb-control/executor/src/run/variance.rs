//! Variance and standard deviation, as PostgreSQL computes them.
//!
//! Of floats by the method of Youngs and Cramer, which does not lose the digits that a sum of
//! squares would (R. R. Schubert and M. Gertz, Numerically Stable Parallel Computation of
//! (Co-)Variance, SSDBM 2018, section 3). Of integers and numerics exactly, from the sums of the values
//! and of their squares.

use std::hash::Hash;
use std::sync::{Arc, LazyLock};

use arrow::array::types::{Decimal128Type, Float64Type, Int64Type};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType as Arrow, Field, FieldRef};
use datafusion_common::{DataFusionError, Result, ScalarValue};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, Signature, Volatility,
};
use nodedb_expr::function::power::square_root;
use nodedb_types::arrow_map::{OPEN_NUMERIC, open_numeric_at};
use nodedb_types::numeric::{Narrow, Numeric};
use nodedb_types::{Failure, SqlState};

use super::aggregate::open_numeric;
use super::distinct::Distinct;
use super::error::wrap;
use super::groups::{self, RowAccumulator};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Statistic {
    #[default]
    VarianceSample,
    VariancePopulation,
    StddevSample,
    StddevPopulation,
}

impl Statistic {
    const ALL: [Statistic; 4] = [
        Statistic::VarianceSample,
        Statistic::VariancePopulation,
        Statistic::StddevSample,
        Statistic::StddevPopulation,
    ];

    fn is_sample(self) -> bool {
        matches!(self, Statistic::VarianceSample | Statistic::StddevSample)
    }

    fn is_root(self) -> bool {
        matches!(self, Statistic::StddevSample | Statistic::StddevPopulation)
    }

    /// What the sum of squared differences is divided by; `None` when there are too few values.
    fn divisor(self, count: i64) -> Option<i64> {
        match (count, self.is_sample()) {
            (0, _) | (1, true) => None,
            (n, true) => Some(n - 1),
            (n, false) => Some(n),
        }
    }
}

static FUNCTIONS: LazyLock<[Arc<AggregateUDF>; 4]> = LazyLock::new(|| {
    Statistic::ALL.map(|statistic| {
        Arc::new(AggregateUDF::from(Spread {
            statistic,
            signature: Signature::any(1, Volatility::Immutable),
        }))
    })
});

pub(super) fn of(statistic: Statistic) -> Arc<AggregateUDF> {
    FUNCTIONS[statistic as usize].clone()
}

/// Over double precision, bigint or numeric.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Spread {
    statistic: Statistic,
    signature: Signature,
}

impl AggregateUDFImpl for Spread {
    fn name(&self) -> &str {
        match self.statistic {
            Statistic::VarianceSample => "variance_sample",
            Statistic::VariancePopulation => "variance_population",
            Statistic::StddevSample => "stddev_sample",
            Statistic::StddevPopulation => "stddev_population",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[Arrow]) -> Result<Arrow> {
        Ok(match arguments.first() {
            Some(Arrow::Float64) => Arrow::Float64,
            _ => OPEN_NUMERIC,
        })
    }

    fn accumulator(&self, arguments: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let argument = arguments.expr_fields[0].data_type();
        let running: Box<dyn Accumulator> = match argument {
            Arrow::Float64 => Box::new(Floats::new(self.statistic)),
            _ => Box::new(Exact::new(self.statistic)),
        };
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
        Ok(match arguments.expr_fields[0].data_type() {
            Arrow::Float64 => groups::of(Floats::new(self.statistic)),
            _ => groups::of(Exact::new(self.statistic)),
        })
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let name = arguments.name;
        let argument = arguments.input_fields[0].data_type();
        if arguments.is_distinct {
            return Ok(Distinct::state_fields(name, argument));
        }
        let part = match argument {
            Arrow::Float64 => Arrow::Float64,
            _ => OPEN_NUMERIC,
        };
        let field = |what: &str, t: Arrow| -> FieldRef {
            Arc::new(Field::new(format!("{name}[{what}]"), t, true))
        };
        Ok(vec![
            field("count", Arrow::Int64),
            field("sum", part.clone()),
            field("squares", part),
        ])
    }
}

/// The state for the variance of floats: their count, their sum, and the sum of their squared differences from the mean.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Floats {
    statistic: Statistic,
    count: i64,
    sum: f64,
    squares: f64,
}

fn overflow() -> DataFusionError {
    wrap(Failure::new(
        SqlState::NumericOutOfRange,
        "value out of range: overflow",
    ))
}

impl Floats {
    pub(super) fn new(statistic: Statistic) -> Floats {
        Floats {
            statistic,
            ..Floats::default()
        }
    }

    pub(super) fn add(&mut self, x: f64) -> Result<()> {
        let before = self.sum;
        self.count += 1;
        self.sum += x;
        if self.count == 1 {
            if !x.is_finite() {
                self.squares = f64::NAN;
            }
            return Ok(());
        }
        let n = self.count as f64;
        let difference = x * n - self.sum;
        self.squares += difference * difference / (n * (n - 1.0));
        if self.sum.is_infinite() || self.squares.is_infinite() {
            if !before.is_infinite() && !x.is_infinite() {
                return Err(overflow());
            }
            self.squares = f64::NAN;
        }
        Ok(())
    }

    pub(super) fn merge(&mut self, other: &Floats) -> Result<()> {
        if other.count == 0 {
            return Ok(());
        }
        if self.count == 0 {
            (self.count, self.sum, self.squares) = (other.count, other.sum, other.squares);
            return Ok(());
        }
        let (a, b) = (self.count as f64, other.count as f64);
        let difference = self.sum / a - other.sum / b;
        let squares = self.squares + other.squares + a * b * difference * difference / (a + b);
        if squares.is_infinite() && !self.squares.is_infinite() && !other.squares.is_infinite() {
            return Err(overflow());
        }
        self.count += other.count;
        self.sum += other.sum;
        self.squares = squares;
        Ok(())
    }

    /// Returns the variance or standard deviation, or `None` if there are too few values.
    pub(super) fn value(&self) -> Option<f64> {
        let divisor = self.statistic.divisor(self.count)?;
        let variance = self.squares / divisor as f64;
        Some(if self.statistic.is_root() {
            variance.sqrt()
        } else {
            variance
        })
    }
}

impl RowAccumulator for Floats {
    fn add_row(&mut self, values: &[ArrayRef], row: usize) -> Result<()> {
        Self::reader(values)(self, row)
    }

    fn reader(values: &[ArrayRef]) -> impl Fn(&mut Floats, usize) -> Result<()> {
        let values = values[0].as_primitive::<Float64Type>();
        move |own, row| {
            if values.is_valid(row) {
                own.add(values.value(row))?;
            }
            Ok(())
        }
    }

    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        let counts = states[0].as_primitive::<Int64Type>();
        if counts.is_null(row) {
            return Ok(());
        }
        self.merge(&Floats {
            statistic: self.statistic,
            count: counts.value(row),
            sum: states[1].as_primitive::<Float64Type>().value(row),
            squares: states[2].as_primitive::<Float64Type>().value(row),
        })
    }
}

impl Accumulator for Floats {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for value in values[0].as_primitive::<Float64Type>().iter().flatten() {
            self.add(value)?;
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(ScalarValue::Float64(self.value()))
    }

    fn size(&self) -> usize {
        size_of::<Floats>()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![
            ScalarValue::Int64(Some(self.count)),
            ScalarValue::Float64(Some(self.sum)),
            ScalarValue::Float64(Some(self.squares)),
        ])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
    }
}

/// The state for the exact variance of integers and numerics: their count, their sum, and the sum of their squares.
#[derive(Clone, Debug, Default)]
pub(super) struct Exact {
    statistic: Statistic,
    count: i64,
    sum: Numeric,
    squares: Numeric,
}

impl Exact {
    pub(super) fn new(statistic: Statistic) -> Exact {
        Exact {
            statistic,
            ..Exact::default()
        }
    }

    /// Adds the value of a row, unless it is NULL.
    pub(super) fn add(&mut self, values: &ArrayRef, row: usize) -> Result<()> {
        let value = match values.data_type() {
            _ if values.is_null(row) => return Ok(()),
            Arrow::Int64 => Ok(Numeric::from_i64(
                values.as_primitive::<Int64Type>().value(row),
            )),
            Arrow::Decimal128(_, scale) => Numeric::from_decimal128(
                values.as_primitive::<Decimal128Type>().value(row),
                *scale as u8,
            ),
            _ => open_numeric_at(values, row),
        };
        let added = value.and_then(|value| self.add_sums(1, &value, &value.checked_mul(&value)?));
        added.map_err(wrap)
    }

    /// Adds a value without leaving 38 digits. Returns false, and changes nothing, if the sums have no room for it.
    #[inline(always)]
    fn add_narrow(&mut self, value: Narrow) -> bool {
        let Some(sum) = self.sum.to_narrow().and_then(|own| own.checked_add(value)) else {
            return false;
        };
        let is_added =
            (self.squares).update_narrow(|own| own.checked_add(value.checked_mul(value)?));
        if is_added {
            self.sum.update_narrow(|_| Some(sum));
            self.count += 1;
        }
        is_added
    }

    fn add_sums(
        &mut self,
        count: i64,
        sum: &Numeric,
        squares: &Numeric,
    ) -> nodedb_types::Result<()> {
        self.count += count;
        self.sum = self.sum.checked_add(sum)?;
        self.squares = self.squares.checked_add(squares)?;
        Ok(())
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.sum.heap_bytes() + self.squares.heap_bytes()
    }

    pub(super) fn merge(&mut self, other: &Exact) -> Result<()> {
        self.add_sums(other.count, &other.sum, &other.squares)
            .map_err(wrap)
    }

    /// Returns the variance or standard deviation, or `None` if there are too few values.
    pub(super) fn value(&self) -> Result<Option<Numeric>> {
        let divisor = self.statistic.divisor(self.count);
        divisor
            .map(|divisor| self.result(divisor))
            .transpose()
            .map_err(wrap)
    }

    /// (n Σx² - (Σx)²) / (n · divisor), and its root.
    fn result(&self, divisor: i64) -> nodedb_types::Result<Numeric> {
        let squares = Numeric::from_i64(self.count).checked_mul(&self.squares)?;
        let above = squares.checked_sub(&self.sum.checked_mul(&self.sum)?)?;
        if above <= Numeric::ZERO {
            return Ok(Numeric::ZERO);
        }
        let variance = above.checked_div(&Numeric::new(
            i128::from(self.count) * i128::from(divisor),
            0,
        )?)?;
        if self.statistic.is_root() && variance.is_finite() {
            square_root(&variance, variance.scale())
        } else {
            Ok(variance)
        }
    }
}

impl RowAccumulator for Exact {
    fn add_row(&mut self, values: &[ArrayRef], row: usize) -> Result<()> {
        self.add(&values[0], row)
    }

    fn reader(values: &[ArrayRef]) -> impl Fn(&mut Exact, usize) -> Result<()> {
        let (values, nulls) = (&values[0], values[0].nulls());
        let integers = values.as_primitive_opt::<Int64Type>();
        let decimals = values.as_primitive_opt::<Decimal128Type>();
        move |own, row| {
            if nulls.is_some_and(|nulls| nulls.is_null(row)) {
                return Ok(());
            }
            let value = match (integers, decimals) {
                (Some(all), _) => Narrow::new(all.value(row).into(), 0),
                // NaN has more than 38 digits.
                (_, Some(all)) => Narrow::new(all.value(row), all.scale() as u8),
                _ => None,
            };
            if value.is_some_and(|value| own.add_narrow(value)) {
                return Ok(());
            }
            own.add(values, row)
        }
    }

    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        let counts = states[0].as_primitive::<Int64Type>();
        if counts.is_null(row) {
            return Ok(());
        }
        let part = |at: usize| open_numeric_at(&states[at], row).map_err(wrap);
        self.add_sums(counts.value(row), &part(1)?, &part(2)?)
            .map_err(wrap)
    }
}

impl Accumulator for Exact {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_rows(values)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let value = self.value()?;
        Ok(open_numeric(value))
    }

    fn size(&self) -> usize {
        size_of::<Exact>() + self.heap_bytes()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![
            ScalarValue::Int64(Some(self.count)),
            open_numeric(Some(self.sum.clone())),
            open_numeric(Some(self.squares.clone())),
        ])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(sums: &mut Exact, unscaled: i128, scale: u8) -> nodedb_types::Result<()> {
        let value = Numeric::new(unscaled, scale)?;
        sums.add_sums(1, &value, &value.checked_mul(&value)?)
    }

    fn floats(values: &[f64]) -> Option<f64> {
        let mut running = Floats::new(Statistic::VariancePopulation);
        for value in values {
            running.add(*value).expect("in range");
        }
        match running.evaluate().expect("a value") {
            ScalarValue::Float64(value) => value,
            _ => None,
        }
    }

    #[test]
    fn large_values_keep_their_small_differences() {
        let values = [100_000_003.0, 100_000_004.0, 100_000_006.0, 100_000_007.0];
        assert_eq!(floats(&values), Some(2.5));
        assert_eq!(floats(&[1.0]), Some(0.0));
        assert_eq!(floats(&[]), None);
        assert!(floats(&[f64::INFINITY]).is_some_and(f64::is_nan));
        assert!(floats(&[1.0, f64::NAN]).is_some_and(f64::is_nan));
    }

    #[test]
    fn parts_merge_to_the_whole() {
        let mut left = Exact::new(Statistic::VariancePopulation);
        for n in 0..5 {
            add(&mut left, n, 0).expect("in range");
        }
        let mut right = Exact::new(Statistic::VariancePopulation);
        for n in 5..10 {
            add(&mut right, n * 10, 1).expect("in range");
        }
        let state = right.state().expect("a state");
        let arrays: Vec<ArrayRef> = state
            .iter()
            .map(|s| s.to_array().expect("an array"))
            .collect();
        left.merge_batch(&arrays).expect("merges");
        assert_eq!(
            left.result(10).expect("in range").normalized().to_string(),
            "8.25"
        );
    }
}
