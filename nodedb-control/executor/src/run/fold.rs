//! Runs a [`Fold`] in DataFusion's hash aggregation.

use std::sync::Arc;

use arrow::array::types::Float64Type;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType as Arrow, Field, FieldRef};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, Signature, Volatility,
};
use nodedb_expr::aggregate::{Fold, Moments};
use nodedb_expr::batch::array_of;
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::AggregateCall;
use nodedb_types::arrow_map::{arrow_type, value_at};
use nodedb_types::value::one_nan_f64;
use nodedb_types::{DataType, Value};

use super::error::wrap;
use super::groups::{self, RowAccumulator};

/// Creates the DataFusion aggregate that runs `fold` for an aggregate call.
pub(super) fn of(fold: &'static Fold, call: &AggregateCall) -> Arc<AggregateUDF> {
    let state = fold.initial.iter().filter_map(Value::data_type_hint);
    Arc::new(AggregateUDF::from(Folding(Arc::new(Definition {
        fold,
        arguments: call.arguments.iter().map(Expr::data_type).collect(),
        state: state.collect(),
        returns: call.returns,
        signature: Signature::variadic_any(Volatility::Immutable),
    }))))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Definition {
    fold: &'static Fold,
    arguments: Vec<DataType>,
    state: Vec<DataType>,
    returns: DataType,
    signature: Signature,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Folding(Arc<Definition>);

impl AggregateUDFImpl for Folding {
    fn name(&self) -> &str {
        self.0.fold.name
    }

    fn signature(&self) -> &Signature {
        &self.0.signature
    }

    fn return_type(&self, _: &[Arrow]) -> Result<Arrow> {
        Ok(arrow_type(&self.0.returns))
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(if Moments::is_state_of(self.0.fold) {
            Box::new(OfPairs::new(self.0.fold))
        } else {
            Box::new(Group::new(&self.0))
        })
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(if Moments::is_state_of(self.0.fold) {
            groups::of(OfPairs::new(self.0.fold))
        } else {
            groups::of(Group::new(&self.0))
        })
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let fields = self.0.state.iter().enumerate().map(|(at, data_type)| {
            let name = format!("{}[{at}]", arguments.name);
            Arc::new(Field::new(name, arrow_type(data_type), true))
        });
        Ok(fields.collect())
    }
}

/// The state of one group.
#[derive(Clone, Debug)]
struct Group {
    definition: Arc<Definition>,
    state: Vec<Value>,
}

impl Group {
    fn new(definition: &Arc<Definition>) -> Group {
        Group {
            definition: definition.clone(),
            state: definition.fold.initial.to_vec(),
        }
    }
}

fn scalar((value, data_type): (&Value, &DataType)) -> Result<ScalarValue> {
    ScalarValue::try_from_array(&array_of(data_type, [value]).map_err(wrap)?, 0)
}

impl RowAccumulator for Group {
    fn add_row(&mut self, values: &[ArrayRef], row: usize) -> Result<()> {
        let Definition {
            fold, arguments, ..
        } = &*self.definition;
        let columns = values.iter().zip(arguments);
        fold.add(&mut self.state, columns, row).map_err(wrap)
    }

    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        let Definition { fold, state, .. } = &*self.definition;
        let other = states.iter().zip(state);
        let other = other.map(|(array, of)| value_at(array, row, of).map_err(wrap));
        let other = other.collect::<Result<Vec<_>>>()?;
        (fold.combine)(&mut self.state, &other).map_err(wrap)
    }
}

impl Accumulator for Group {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_rows(values)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.state
            .iter()
            .zip(&self.definition.state)
            .map(scalar)
            .collect()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let result = (self.definition.fold.finish)(&self.state).map_err(wrap)?;
        scalar((&result, &self.definition.returns))
    }

    fn size(&self) -> usize {
        size_of::<Group>() + size_of_val(&self.state[..])
    }
}

/// The state of one group for a statistic of pairs, such as `corr`. It needs no [`Value`] for a row.
#[derive(Clone, Debug)]
struct OfPairs {
    fold: &'static Fold,
    moments: Moments,
}

impl OfPairs {
    fn new(fold: &'static Fold) -> OfPairs {
        OfPairs {
            fold,
            moments: Moments::default(),
        }
    }
}

impl RowAccumulator for OfPairs {
    fn add_row(&mut self, values: &[ArrayRef], row: usize) -> Result<()> {
        Self::reader(values)(self, row)
    }

    fn reader(values: &[ArrayRef]) -> impl Fn(&mut OfPairs, usize) -> Result<()> {
        let [y, x] = [0, 1].map(|at| values[at].as_primitive::<Float64Type>());
        move |own, row| {
            if y.is_null(row) || x.is_null(row) {
                return Ok(());
            }
            own.moments.add(y.value(row), x.value(row)).map_err(wrap)
        }
    }

    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        let later = std::array::from_fn(|at| states[at].as_primitive::<Float64Type>().value(row));
        self.moments.merge(Moments(later)).map_err(wrap)
    }
}

impl Accumulator for OfPairs {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_rows(values)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(self.moments.0.map(ScalarValue::from).to_vec())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let result = (self.fold.finish)(&self.moments.0.map(Value::Float8)).map_err(wrap)?;
        Ok(ScalarValue::Float64(match result {
            Value::Float8(float) => Some(one_nan_f64(float)),
            _ => None,
        }))
    }

    fn size(&self) -> usize {
        size_of::<OfPairs>()
    }
}
