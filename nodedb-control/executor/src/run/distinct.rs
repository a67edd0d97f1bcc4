//! `DISTINCT` in an aggregate: each value is passed to the aggregate once.

use std::collections::HashSet;
use std::iter::repeat_n;
use std::sync::Arc;

use arrow::array::types::UInt32Type;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, ListArray, UInt32Array};
use arrow::buffer::{BooleanBuffer, OffsetBuffer};
use arrow::compute::filter;
use arrow::datatypes::{DataType as Arrow, Field, FieldRef, Schema};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature,
};
use datafusion_physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion_physical_plan::aggregates::order::GroupClustering;

use super::copy::{nulls, take};
use super::groups::passes;

/// Returns `inner`, an aggregate of one argument that ignores NULLs, for a call with `DISTINCT`. The distinct values of all
/// groups are kept in one hash table. DataFusion would give each group a table, or ignore `DISTINCT` for `bit_xor`.
pub(super) fn of(inner: Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    Arc::new(AggregateUDF::from(OnceEach(inner)))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct OnceEach(Arc<AggregateUDF>);

impl AggregateUDFImpl for OnceEach {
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

    fn return_field(&self, arguments: &[FieldRef]) -> Result<FieldRef> {
        self.0.return_field(arguments)
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let argument = arguments.input_fields[0].data_type();
        Ok(Distinct::state_fields(arguments.name, argument))
    }

    fn groups_accumulator_supported(&self, arguments: AccumulatorArgs) -> bool {
        // The library hashes other types by converting them, and may return them in another type.
        let of = arguments.expr_fields[0].data_type();
        let is_flat = of.is_primitive()
            || matches!(
                of,
                Arrow::Utf8
                    | Arrow::Binary
                    | Arrow::LargeBinary
                    | Arrow::Boolean
                    | Arrow::FixedSizeBinary(_)
            );
        is_flat
            && self.0.groups_accumulator_supported(AccumulatorArgs {
                is_distinct: false,
                ..arguments
            })
    }

    fn create_groups_accumulator(
        &self,
        arguments: AccumulatorArgs,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        let of = arguments.expr_fields[0].data_type().clone();
        let inner = AccumulatorArgs {
            is_distinct: false,
            ..arguments
        };
        Ok(Box::new(Pairs {
            table: Pairs::table(&of)?,
            of,
            groups: 0,
            inner: self.0.create_groups_accumulator(inner)?,
        }))
    }
}

/// The distinct pairs of a group and a value. They are passed to `inner` when the results are asked for.
struct Pairs {
    of: Arrow,
    table: Box<dyn GroupValues>,
    groups: usize,
    inner: Box<dyn GroupsAccumulator>,
}

/// The pairs of the first `count` groups, in no order.
struct Taken {
    count: usize,
    groups: Vec<usize>,
    values: ArrayRef,
}

impl Pairs {
    fn table(of: &Arrow) -> Result<Box<dyn GroupValues>> {
        let fields = vec![
            Field::new("group", Arrow::UInt32, false),
            Field::new("value", of.clone(), true),
        ];
        new_group_values(Arc::new(Schema::new(fields)), &GroupClustering::None)
    }

    /// Adds the values for whose positions `group_of` returns a group.
    fn add(&mut self, values: &ArrayRef, group_of: impl Fn(usize) -> Option<usize>) -> Result<()> {
        let mut groups = Vec::with_capacity(values.len());
        let kept = BooleanBuffer::collect_bool(values.len(), |row| {
            group_of(row)
                .map(|group| groups.push(group as u32))
                .is_some()
        });
        let values = filter(values, &BooleanArray::from(kept))?;
        let pairs = [Arc::new(UInt32Array::from(groups)), values];
        self.table.intern(&pairs, &mut Vec::new())
    }

    /// Removes the first groups or all of them. The others are numbered from 0 again.
    fn take(&mut self, emit_to: EmitTo) -> Result<Taken> {
        let count = match emit_to {
            EmitTo::All => self.groups,
            EmitTo::First(count) => count,
        };
        let pairs =
            std::mem::replace(&mut self.table, Pairs::table(&self.of)?).emit(EmitTo::All)?;
        let (groups, mut values) = (pairs[0].as_primitive::<UInt32Type>(), pairs[1].clone());
        let group_of = |row: usize| groups.value(row) as usize;
        self.groups -= count;
        if self.groups > 0 {
            self.add(&values, |row| group_of(row).checked_sub(count))?;
            let is_taken = BooleanArray::from_unary(groups, |group| (group as usize) < count);
            values = filter(&values, &is_taken)?;
        }
        let groups = (0..groups.len()).map(group_of);
        Ok(Taken {
            count,
            groups: groups.filter(|group| *group < count).collect(),
            values,
        })
    }

    /// Makes a list of the values of each group.
    fn lists(&self, taken: Taken) -> Result<Vec<ArrayRef>> {
        let mut lengths = vec![0; taken.count];
        taken.groups.iter().for_each(|group| lengths[*group] += 1);
        let offsets = OffsetBuffer::<i32>::from_lengths(lengths);
        let (mut next, mut rows) = (offsets.to_vec(), vec![0; taken.groups.len()]);
        for (row, group) in (0..).zip(taken.groups) {
            rows[next[group] as usize] = row;
            next[group] += 1;
        }
        let values = take(&taken.values, &UInt32Array::from(rows))?;
        let item = Arc::new(Field::new_list_field(self.of.clone(), true));
        Ok(vec![Arc::new(ListArray::try_new(
            item, offsets, values, None,
        )?)])
    }
}

impl GroupsAccumulator for Pairs {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.groups = count;
        let is_known = |row| values[0].nulls().is_none_or(|nulls| nulls.is_valid(row));
        self.add(&values[0], |row| {
            (passes(filter, row) && is_known(row)).then(|| groups[row])
        })
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        let lists = states[0].as_list::<i32>();
        let lengths = lists.offsets().lengths().zip(groups);
        let groups = Vec::from_iter(lengths.flat_map(|(len, group)| repeat_n(*group, len)));
        let values = lists
            .values()
            .slice(lists.offsets()[0] as usize, groups.len());
        self.update_batch(&[values], &groups, None, count)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let taken = self.take(emit_to)?;
        // The library assumes that every group has a row, and would give 0 as the sum of no values.
        let (nulls, all) = (nulls(&self.of, taken.count), Vec::from_iter(0..taken.count));
        (self.inner).update_batch(&[nulls], &all, None, taken.count)?;
        (self.inner).update_batch(&[taken.values], &taken.groups, None, taken.count)?;
        self.inner.evaluate(EmitTo::All)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let taken = self.take(emit_to)?;
        self.lists(taken)
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        wanted: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        let count = values[0].len();
        let kept = BooleanBuffer::collect_bool(count, |row| passes(wanted, row));
        self.lists(Taken {
            count,
            groups: kept.set_indices().collect(),
            values: filter(&values[0], &BooleanArray::from(kept))?,
        })
    }

    fn size(&self) -> usize {
        // Taking the pairs needs a group's number and a position for each.
        size_of::<Pairs>() + self.table.size() + self.table.len() * 12 + self.inner.size()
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

#[cfg(test)]
mod tests {
    use arrow::array::StringArray;
    use arrow::array::types::Int64Type;
    use datafusion_physical_expr::aggregate::AggregateExprBuilder;
    use datafusion_physical_expr::expressions::Column;

    use super::*;

    fn counter() -> Box<dyn GroupsAccumulator> {
        let count = of(datafusion_functions_aggregate::count::count_udaf());
        let schema = Schema::new(vec![Field::new("v", Arrow::Utf8, true)]);
        let call = AggregateExprBuilder::new(count, vec![Arc::new(Column::new("v", 0))]);
        let call = call.schema(Arc::new(schema)).alias("n").distinct();
        call.build().unwrap().create_groups_accumulator().unwrap()
    }

    /// A spill emits states, and their merge emits the groups a few at a time.
    #[test]
    fn states_merge_and_groups_leave_in_parts() -> Result<()> {
        let texts = [Some("a"), Some("b"), None, Some("a"), Some("a"), Some("c")];
        let texts: [ArrayRef; 1] = [Arc::new(StringArray::from_iter(texts))];
        let mut merged = counter();
        for groups in [[0, 0, 1, 0, 2, 3], [2, 3, 1, 3, 3, 3]] {
            let mut part = counter();
            part.update_batch(&texts, &groups, None, 4)?;
            let states = part.state(EmitTo::All)?;
            merged.merge_batch(&[states[0].slice(0, 2)], &[0, 1], 4)?;
            merged.merge_batch(&[states[0].slice(2, 2)], &[2, 3], 4)?;
        }
        for (emit_to, counts) in [(EmitTo::First(2), [2, 0]), (EmitTo::All, [1, 3])] {
            let found = merged.evaluate(emit_to)?;
            assert_eq!(found.as_primitive::<Int64Type>().values(), &counts);
        }
        Ok(())
    }
}
