//! Merges the partial aggregates of the cores.
//!
//! The cores' columns become the states of DataFusion's aggregates, as its own first stage would give
//! them, and its last stage merges them. So equality, NULLs, types and failures are those of a grouping
//! of rows ([`super::grouping`]).
//!
//! The groups of grouping sets are merged in one aggregation. A key that a set lacks is NULL, and the number of the set
//! is one more key.

use std::sync::Arc;

use arrow::array::types::{Decimal256Type, Int32Type, Int64Type};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch, UInt64Array};
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion_common::Result;
use datafusion_physical_plan::aggregates::{AggregateExec, AggregateMode, PhysicalGroupBy};
use futures::StreamExt;
use nodedb_expr::batch::{array_of, batch_of};
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{AggregateCall, AggregateKind};
use nodedb_planner::access::grouped::{Grouped, States, varying};
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::{DataType, Failure, Value};

use super::cell::{Cell, Computed, Form, compute};
use super::grouping::{Prepared, key_form, or_totals, output, results};
use super::key_filter::ScanFilters;
use super::operator::Input;
use super::parallel::partitioned;
use super::stream::source;
use super::{RunContext, key, scan};

/// Creates the operators that merge the cores' partial aggregates. They output the keys in order, followed by the results
/// of the calls.
pub(super) fn merge(
    grouped: Grouped,
    keys: &[Expr],
    sets: Option<&[Vec<usize>]>,
    calls: &[AggregateCall],
    filters: ScanFilters,
    context: &RunContext,
) -> Result<Input> {
    let Some(sets) = sets else {
        return merge_by(grouped, keys, None, calls, filters, context);
    };
    let mut all = keys.to_vec();
    all.push(Expr::Constant(Value::Null, DataType::Int4));
    let layout = SetLayout {
        keys: keys.to_vec(),
        sets: sets.to_vec(),
    };
    let merged = merge_by(grouped, &all, Some(layout), calls, filters, context)?;
    let types = all.iter().map(Expr::data_type);
    let types = types.chain(calls.iter().map(|call| call.returns));
    let shown = types.enumerate().filter(|(at, _)| *at != keys.len());
    let shown = shown.map(|(at, data_type)| Cell::new(output(at, data_type), Form::Plain));
    let computed = Computed {
        condition: None,
        cells: Some(shown.collect()),
    };
    let merged = compute(merged, computed);
    Ok(match sets.iter().filter(|set| set.is_empty()).count() {
        0 => merged,
        rows => or_totals(merged, rows, keys.len(), calls),
    })
}

fn merge_by(
    grouped: Grouped,
    keys: &[Expr],
    sets: Option<SetLayout>,
    calls: &[AggregateCall],
    filters: ScanFilters,
    context: &RunContext,
) -> Result<Input> {
    let prepared = Prepared::new(keys, calls)?;
    let keys: Vec<DataType> = keys.iter().map(Expr::data_type).collect();
    let mut fields = Vec::new();
    // The aggregation refers to its keys by these names.
    for (at, key) in prepared.cells.list()[..keys.len()].iter().enumerate() {
        fields.push(Field::new(at.to_string(), key.arrow_type(), true));
    }
    for function in &prepared.functions {
        let states = function.state_fields()?;
        // A state may be NULL here also where the library's own is not.
        fields.extend(
            states
                .iter()
                .map(|f| f.as_ref().clone().with_nullable(true)),
        );
    }
    let schema = Arc::new(Schema::new(fields));
    let layout = Arc::new(Layout {
        schema: schema.clone(),
        keys: keys.clone(),
        sets,
        calls: calls.iter().map(Merged::new).zip(grouped.states).collect(),
    });
    let (query, scan_id, context) = (grouped.query, grouped.scan_id, context.clone());
    let input = source("Partial Groups", schema, move || {
        let layout = layout.clone();
        scan::groups(query.clone(), filters.clone(), scan_id, context.clone())
            .map(move |batch| match &layout.sets {
                Some(sets) => layout.states(&sets.widened(&batch?)?),
                None => layout.states(&batch?),
            })
            .boxed()
    });
    let count = keys.len();
    let merged = partitioned(input, count, |input| {
        AggregateExec::try_new(
            AggregateMode::Final,
            PhysicalGroupBy::new_single(prepared.groups),
            prepared.functions,
            vec![None; prepared.filters.len()],
            input.clone(),
            input.schema(),
        )
    })?;
    Ok(results(merged, &keys, &prepared.shown, count, calls))
}

/// How the states of a call look.
#[derive(Clone, Copy, Debug)]
enum Merged {
    Count,
    /// Sum and number of values: of [`super::aggregate`].
    Exact,
    /// The sum of small integers.
    Integer,
    Float,
    FloatAverage,
    Value,
    /// A float by its rank.
    Rank,
}

impl Merged {
    fn new(call: &AggregateCall) -> Merged {
        let argument = call.arguments.first().map(Expr::data_type);
        let is_float = argument == Some(DataType::Float8);
        match call.kind {
            AggregateKind::Sum if is_float => Merged::Float,
            AggregateKind::Avg if is_float => Merged::FloatAverage,
            AggregateKind::Sum if call.returns == DataType::Int8 => Merged::Integer,
            AggregateKind::Sum | AggregateKind::Avg => Merged::Exact,
            kind if key::is_by_rank(kind, call.returns) => Merged::Rank,
            AggregateKind::CountStar | AggregateKind::Count => Merged::Count,
            _ => Merged::Value,
        }
    }
}

/// The keys of a grouping, and their positions in each grouping set.
struct SetLayout {
    keys: Vec<Expr>,
    sets: Vec<Vec<usize>>,
}

impl SetLayout {
    /// The groups of one set with a column for every key, then the set's number and the aggregates.
    fn widened(&self, batch: &RecordBatch) -> nodedb_types::Result<RecordBatch> {
        let malformed = || Failure::internal("a core's groups name no grouping set");
        let (numbers, columns) = batch.columns().split_last().ok_or_else(malformed)?;
        let number = numbers.as_primitive_opt::<Int32Type>();
        let set = number.and_then(|numbers| self.sets.get(*numbers.values().first()? as usize));
        let set = set.ok_or_else(malformed)?;
        let sent: Vec<usize> = varying(&self.keys, set).collect();
        let (own, aggregates) = columns.split_at_checked(sent.len()).ok_or_else(malformed)?;
        let (mut arrays, rows) = (Vec::new(), batch.num_rows());
        for (at, key) in self.keys.iter().enumerate() {
            arrays.push(
                match (sent.iter().position(|of| *of == at), key.constant()) {
                    (Some(column), _) => own[column].clone(),
                    (None, Some(value)) if set.contains(&at) => {
                        array_of(&key.data_type(), std::iter::repeat_n(value, rows))?
                    }
                    (None, _) => super::copy::nulls(&arrow_type(&key.data_type()), rows),
                },
            );
        }
        arrays.push(numbers.clone());
        arrays.extend_from_slice(aggregates);
        let field = |array: &ArrayRef| Field::new("", array.data_type().clone(), true);
        let schema = Schema::new(arrays.iter().map(field).collect::<Vec<_>>());
        batch_of(Arc::new(schema), arrays, rows)
    }
}

/// What the columns of the cores become.
struct Layout {
    schema: SchemaRef,
    keys: Vec<DataType>,
    sets: Option<SetLayout>,
    calls: Vec<(Merged, States)>,
}

impl Layout {
    fn states(&self, batch: &RecordBatch) -> nodedb_types::Result<RecordBatch> {
        let mut arrays = Vec::new();
        for (array, data_type) in batch.columns().iter().zip(&self.keys) {
            arrays.push(match key_form(*data_type) {
                Form::Key => key::of(array, data_type),
                _ => array.clone(),
            });
        }
        for (merged, states) in &self.calls {
            self.call(batch, *merged, states, &mut arrays)?;
        }
        for (array, data_type) in batch.columns().iter().zip(&self.keys) {
            if key_form(*data_type) == Form::Key {
                arrays.push(array.clone());
                arrays.push(Arc::new(BooleanArray::from(vec![true; batch.num_rows()])));
            }
        }
        batch_of(self.schema.clone(), arrays, batch.num_rows())
    }

    fn call(
        &self,
        batch: &RecordBatch,
        merged: Merged,
        states: &States,
        arrays: &mut Vec<ArrayRef>,
    ) -> nodedb_types::Result<()> {
        let column = |at: Option<usize>| {
            let found = at.and_then(|at| batch.columns().get(self.keys.len() + at));
            found.ok_or_else(|| Failure::internal("a core's groups lack a column"))
        };
        match merged {
            Merged::Count => arrays.push(column(states.count)?.clone()),
            Merged::Value | Merged::Float => arrays.push(column(states.value)?.clone()),
            Merged::Rank => arrays.push(key::rank(column(states.value)?)),
            Merged::Integer => {
                let sums = column(states.value)?.as_primitive::<Decimal256Type>();
                // It wraps around where the sum of the rows would.
                let sums = sums.unary::<_, Int64Type>(|sum| sum.as_i128() as i64);
                arrays.push(Arc::new(sums));
            }
            Merged::FloatAverage => {
                // Where there is no sum there must be no count: zero would be one.
                let sums = column(states.value)?;
                let counts = column(states.count)?.as_primitive::<Int64Type>().values();
                let counts: Vec<u64> = counts.iter().map(|count| *count as u64).collect();
                let counts = UInt64Array::new(counts.into(), sums.nulls().cloned());
                arrays.push(Arc::new(counts));
                arrays.push(sums.clone());
            }
            Merged::Exact => {
                let sums = column(states.value)?;
                arrays.push(sums.clone());
                arrays.push(match states.count {
                    Some(_) => column(states.count)?.clone(),
                    // The count of a sum only says whether there are values.
                    None => {
                        let nulls = sums.nulls();
                        let is_known = |row| nulls.is_none_or(|nulls| nulls.is_valid(row));
                        let counts = (0..sums.len()).map(|row| i64::from(is_known(row)));
                        Arc::new(Int64Array::from_iter_values(counts))
                    }
                });
            }
        }
        Ok(())
    }
}
