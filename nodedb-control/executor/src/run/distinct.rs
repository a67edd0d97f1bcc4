//! `DISTINCT` in an aggregate: each value is passed to the aggregate once.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType as Arrow, Field, FieldRef};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature};

/// Gives each group its own accumulator of `inner`. DataFusion's accumulator of `bit_xor` for many groups ignores `DISTINCT`.
pub(super) fn for_each_group(inner: Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    Arc::new(AggregateUDF::from(ForEachGroup(inner)))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ForEachGroup(Arc<AggregateUDF>);

impl AggregateUDFImpl for ForEachGroup {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[Arrow]) -> Result<Arrow> {
        self.0.return_type(arguments)
    }

    fn accumulator(&self, arguments: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        self.0.accumulator(arguments)
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.0.state_fields(arguments)
    }
}

/// An accumulator for `DISTINCT` aggregates. It collects the distinct values of one column and passes them to `inner` at
/// the end.
#[derive(Debug)]
pub(super) struct Distinct {
    values: HashSet<ScalarValue>,
    /// The sum of the sizes of `values`.
    bytes: usize,
    data_type: Arrow,
    inner: Box<dyn Accumulator>,
}

impl Distinct {
    pub(super) fn new(data_type: &Arrow, inner: Box<dyn Accumulator>) -> Distinct {
        Distinct {
            values: HashSet::new(),
            bytes: 0,
            data_type: data_type.clone(),
            inner,
        }
    }

    /// Returns the fields of the state that is passed between aggregation stages: one list of the distinct values.
    pub(super) fn state_fields(name: &str, data_type: &Arrow) -> Vec<FieldRef> {
        let item = Arc::new(Field::new_list_field(data_type.clone(), true));
        vec![Arc::new(Field::new(
            format!("{name}[distinct]"),
            Arrow::List(item),
            true,
        ))]
    }
}

impl Accumulator for Distinct {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for row in 0..values[0].len() {
            if values[0].is_valid(row) {
                let value = ScalarValue::try_from_array(&values[0], row)?;
                let bytes = value.size();
                if self.values.insert(value) {
                    self.bytes += bytes;
                }
            }
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        if !self.values.is_empty() {
            let all = ScalarValue::iter_to_array(std::mem::take(&mut self.values))?;
            self.bytes = 0;
            self.inner.update_batch(&[all])?;
        }
        self.inner.evaluate()
    }

    fn size(&self) -> usize {
        size_of::<Distinct>() + self.inner.size() + self.bytes
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let all: Vec<ScalarValue> = self.values.iter().cloned().collect();
        Ok(vec![ScalarValue::List(ScalarValue::new_list_nullable(
            &all,
            &self.data_type,
        ))])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for list in states[0].as_list::<i32>().iter().flatten() {
            self.update_batch(&[list])?;
        }
        Ok(())
    }
}
