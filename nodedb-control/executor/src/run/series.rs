//! `generate_series(start, stop, step)`.

use arrow::array::RecordBatch;
use futures::{StreamExt, stream};
use nodedb_expr::function::add_in;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::datetime::TimeZone;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::stream::Batches;

/// The rows of `generate_series`.
#[derive(Clone)]
pub(super) struct Series {
    data_type: DataType,
    next: Option<Value>,
    stop: Value,
    step: Value,
    zone: TimeZone,
}

/// Rows of a series in one batch.
const SERIES_BATCH_ROWS: usize = 1024;
/// A batch of very long numbers ends at this size.
const SERIES_BATCH_BYTES: usize = 1 << 20;

impl Series {
    /// Creates a series from its `arguments`: start, stop, step and time zone. The step is optional for numbers. The time
    /// zone is given only for timestamps in a zone other than UTC. A NULL argument gives no rows.
    pub(super) fn new(data_type: DataType, arguments: &[Value]) -> Result<Series> {
        let (Some(start), Some(stop)) = (arguments.first(), arguments.get(1)) else {
            return Err(Failure::internal("a series without bounds"));
        };
        let step = match arguments.get(2) {
            Some(step) => step.clone(),
            None => Value::Int8(1).coerce(&data_type)?,
        };
        let none = start.is_null() || stop.is_null() || step.is_null();
        let zone = match arguments.get(3) {
            Some(Value::Text(name)) => TimeZone::named(name)
                .ok_or_else(|| Failure::internal("a series in an unknown time zone"))?,
            _ => TimeZone::default(),
        };
        let series = Series {
            zone,
            data_type,
            next: (!none).then(|| start.clone()),
            stop: stop.clone(),
            step,
        };
        for (value, what) in arguments
            .iter()
            .zip(["start value", "stop value", "step size"])
        {
            if let (Value::Numeric(n), false) = (value, none)
                && !n.is_finite()
            {
                let message = format!(
                    "{what} cannot be {}",
                    if n.is_nan() { "NaN" } else { "infinity" }
                );
                return Err(Failure::new(SqlState::InvalidParameterValue, message));
            }
        }
        if !none && series.direction() == 0 {
            return Err(Failure::new(
                SqlState::InvalidParameterValue,
                "step size cannot equal zero",
            ));
        }
        Ok(series)
    }

    fn direction(&self) -> i128 {
        match &self.step {
            Value::Int4(n) => i128::from(*n),
            Value::Int8(n) => i128::from(*n),
            Value::Interval(interval) => interval.span(),
            Value::Numeric(n) => n.cmp(&Default::default()) as i128,
            _ => 0,
        }
    }

    fn has_next(&self) -> Result<bool> {
        let Some(next) = &self.next else {
            return Ok(false);
        };
        let order = nodedb_expr::function::compare::order(next, &self.stop)?;
        Ok(if self.direction() > 0 {
            order.is_le()
        } else {
            order.is_ge()
        })
    }

    fn advance(&mut self) -> Result<()> {
        // Past the type's last value the series ends.
        let next = match (self.next.take(), &self.step) {
            (Some(Value::Int4(n)), Value::Int4(step)) => n.checked_add(*step).map(Value::Int4),
            (Some(Value::Int8(n)), Value::Int8(step)) => n.checked_add(*step).map(Value::Int8),
            (Some(Value::Numeric(n)), Value::Numeric(step)) => match n.checked_add(step) {
                Err(failure) if failure.code() == SqlState::NumericOutOfRange => None,
                sum => Some(sum?.into()),
            },
            (Some(Value::Timestamp(t)), Value::Interval(step)) => {
                Some(Value::Timestamp(add_in(&TimeZone::default(), t, *step, 1)?))
            }
            (Some(Value::TimestampTz(t)), Value::Interval(step)) => {
                Some(Value::TimestampTz(add_in(&self.zone, t, *step, 1)?))
            }
            _ => None,
        };
        self.next = next;
        Ok(())
    }

    fn batch(&mut self) -> Result<Option<RecordBatch>> {
        let mut builder = BatchBuilder::new(&[(String::new(), self.data_type)]);
        let (mut rows, mut bytes) = (0, 0);
        super::stop::check()?;
        while rows < SERIES_BATCH_ROWS && bytes < SERIES_BATCH_BYTES && self.has_next()? {
            if let Some(value) = &self.next {
                builder.push_value(0, value)?;
                builder.end_row();
                bytes += nodedb_expr::size::heap_bytes(value);
            }
            rows += 1;
            self.advance()?;
        }
        if rows == 0 {
            return Ok(None);
        }
        builder.finish().map(Some)
    }

    /// Returns all values of the series at once. Fails with 54000 if there are more than `values_max`.
    pub(super) fn values(mut self, values_max: usize) -> Result<Vec<Value>> {
        let mut all = Vec::new();
        while self.has_next()? {
            nodedb_types::budget::tick();
            if all.len() == values_max {
                return Err(Failure::new(
                    SqlState::ProgramLimitExceeded,
                    format!("generate_series in a select list returns at most {values_max} rows"),
                )
                .with_hint("Call it in FROM with constant arguments."));
            }
            all.extend(self.next.clone());
            self.advance()?;
        }
        Ok(all)
    }

    pub(super) fn batches(self) -> Batches {
        stream::try_unfold(self, |mut series| async move {
            Ok(series.batch()?.map(|batch| (batch, series)))
        })
        .boxed()
    }
}
