//! Runs an aggregate so that its failure for one group does not end the statement ([`OnError`]).
//!
//! A group keeps its first error and ignores later rows. The error is the last field of the state, so it survives spilling.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType as Arrow, Field, FieldRef};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature};
use nodedb_expr::batch::array_of;
use nodedb_expr::function::caught::{describe, is_caught};
use nodedb_expr::rel::OnError;
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::{DataType, Value};

use super::error::{unwrap, wrap};

const TEXT: DataType = DataType::Text(None);

/// Wraps an aggregate, so that it treats its errors as `on_error` says.
pub(super) fn of(inner: Arc<AggregateUDF>, on_error: OnError) -> Arc<AggregateUDF> {
    let reports = matches!(on_error, OnError::Report(_));
    match on_error {
        OnError::Fail => inner,
        _ => Arc::new(AggregateUDF::from(Catching { inner, reports })),
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Catching {
    inner: Arc<AggregateUDF>,
    /// Whether the result is the error, instead of the aggregate's value.
    reports: bool,
}

impl AggregateUDFImpl for Catching {
    fn name(&self) -> &str {
        "catching"
    }

    fn signature(&self) -> &Signature {
        self.inner.signature()
    }

    fn return_type(&self, arguments: &[Arrow]) -> Result<Arrow> {
        if self.reports {
            Ok(arrow_type(&TEXT))
        } else {
            self.inner.return_type(arguments)
        }
    }

    fn accumulator(&self, arguments: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let return_field = self.inner.return_field(arguments.expr_fields)?;
        Ok(Box::new(Group {
            null: ScalarValue::try_from(return_field.data_type())?,
            inner: self.inner.accumulator(AccumulatorArgs {
                return_field,
                ..arguments
            })?,
            reports: self.reports,
            error: None,
        }))
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let error = Field::new(format!("{}[error]", arguments.name), Arrow::Utf8, true);
        let mut fields = self.inner.state_fields(StateFieldsArgs {
            return_field: self.inner.return_field(arguments.input_fields)?,
            ..arguments
        })?;
        fields.push(Arc::new(error));
        Ok(fields)
    }
}

/// The state of one group.
#[derive(Debug)]
struct Group {
    inner: Box<dyn Accumulator>,
    /// A NULL of the aggregate's result type.
    null: ScalarValue,
    reports: bool,
    error: Option<String>,
}

impl Group {
    /// Runs a step of the aggregate. Returns `None` if this step or an earlier one has failed.
    fn attempt<T>(
        &mut self,
        step: impl FnOnce(&mut dyn Accumulator) -> Result<T>,
    ) -> Result<Option<T>> {
        if self.error.is_none() {
            match step(&mut *self.inner).map_err(unwrap) {
                Ok(done) => return Ok(Some(done)),
                Err(failure) if is_caught(&failure) => self.error = Some(describe(&failure)),
                Err(failure) => return Err(wrap(failure)),
            }
        }
        Ok(None)
    }
}

impl Accumulator for Group {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.attempt(|inner| inner.update_batch(values)).map(drop)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let Some((errors, own)) = states.split_last() else {
            return Ok(());
        };
        if let Some(error) = errors.as_string::<i32>().iter().flatten().next() {
            self.error = Some(error.to_owned());
        }
        self.attempt(|inner| inner.merge_batch(own)).map(drop)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let mut state = self.inner.state()?;
        state.push(ScalarValue::Utf8(self.error.clone()));
        Ok(state)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let value = self.attempt(|inner| inner.evaluate())?;
        if !self.reports {
            return Ok(value.unwrap_or_else(|| self.null.clone()));
        }
        let error = self.error.clone().map_or(Value::Null, Value::Text);
        ScalarValue::try_from_array(&array_of(&TEXT, [&error]).map_err(wrap)?, 0)
    }

    fn size(&self) -> usize {
        size_of::<Group>() + self.inner.size() + self.error.as_ref().map_or(0, String::len)
    }
}
