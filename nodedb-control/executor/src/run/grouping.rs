//! GROUP BY and aggregates: DataFusion's hash aggregation over columns that are computed first.
//!
//! Every key, argument and filter is a column of its own below the aggregation, in the form by which
//! values are compared ([`super::key`]). A key that cannot be shown in that form is shown by the first
//! value of its group. An empty grouping set gives a row where there is nothing to group, which the
//! library leaves out beside other sets.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::AggregateUDF;
use datafusion_functions_aggregate as aggregates;
use datafusion_physical_expr::PhysicalExpr;
use datafusion_physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion_physical_expr::expressions::{CaseExpr, Column, lit};
use datafusion_physical_plan::aggregates::{AggregateExec, AggregateMode, PhysicalGroupBy};
use futures::{StreamExt, stream};
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::{has_canonical, is_compared_by_key, is_its_key};
use nodedb_expr::rel::{AggregateCall, AggregateKind, OnError};
use nodedb_expr::size::null_bytes;
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::{DataType, Value};

use super::cell::{Cell, Computed, Form, compute, parts_to_copy, schema_of_cells};
use super::copy::nulls;
use super::operator::{Input, operator};
use super::parallel::partitioned;
use super::size::Kept;
use super::variance::{self, Statistic};
use super::{aggregate, at_time, caught, centroid, collect, fold, key, sketch};

/// The approximate memory of a new group's key, or of its state for one aggregate.
const STATE_BYTES: usize = 256;
/// With at most this many states for each row, an aggregation takes whole batches.
const UNCOUNTED_STATES_MAX: usize = 16;

/// The columns that are computed as the input of an aggregation, without duplicates.
#[derive(Default)]
pub(super) struct Cells(Vec<Cell>);

impl Cells {
    /// Adds a computed column if it is new, and returns a DataFusion reference to it.
    pub(super) fn add(&mut self, expr: &Expr, form: Form) -> Arc<dyn PhysicalExpr> {
        let at = self.location(expr, form);
        Arc::new(Column::new(&at.to_string(), at))
    }

    /// Returns the position of a computed column, and adds the column if it is new or volatile.
    pub(super) fn location(&mut self, expr: &Expr, form: Form) -> usize {
        let known = |cell: &Cell| cell.form == form && cell.expr == *expr;
        let is_volatile = expr.any(|e| matches!(e, Expr::Volatile { .. }));
        match self.0.iter().position(known).filter(|_| !is_volatile) {
            Some(at) => at,
            None => {
                self.0.push(Cell::new(expr.clone(), form));
                self.0.len() - 1
            }
        }
    }

    pub(super) fn push(&mut self, cell: Cell) {
        self.0.push(cell);
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn list(&self) -> &[Cell] {
        &self.0
    }

    pub(super) fn into_list(self) -> Vec<Cell> {
        self.0
    }
}

/// Returns an expression that reads the column at position `at` of an operator's output.
pub(super) fn output(at: usize, data_type: DataType) -> Expr {
    Expr::column(ColumnId(at as u32), data_type)
}

/// The grouping keys, which refer to the input's columns by position.
pub(super) struct Keys {
    pub keys: Vec<Expr>,
    /// The grouping sets of `GROUPING SETS`, `ROLLUP` or `CUBE`. Each set is a list of positions among the query's grouping
    /// keys. `None` for a plain `GROUP BY`.
    pub sets: Option<Vec<Vec<usize>>>,
}

/// The grouping keys and aggregate calls, in the form that DataFusion's aggregation takes.
pub(super) struct Prepared {
    /// The columns to compute for each input row before it is aggregated: first the `GROUP BY` keys, then the aggregates'
    /// arguments and `FILTER` conditions.
    pub cells: Cells,
    pub groups: Vec<(Arc<dyn PhysicalExpr>, String)>,
    /// The aggregate functions to compute: one for each aggregate call in the query, followed by helpers.
    ///
    /// There is a helper for each `GROUP BY` key that must be converted before it can be compared. The helper keeps the
    /// group's first unconverted value, which is what the query outputs.
    pub functions: Vec<Arc<AggregateFunctionExpr>>,
    pub filters: Vec<Option<Arc<dyn PhysicalExpr>>>,
    /// For each `GROUP BY` key, whether the value that rows are grouped by is also the value to output. It is false if the
    /// key had to be converted for comparison. A helper aggregate in `functions` then supplies the original value.
    pub shown: Vec<bool>,
}

impl Prepared {
    pub(super) fn new(keys: &[Expr], calls: &[AggregateCall]) -> Result<Prepared> {
        let mut cells = Cells::default();
        let mut groups = Vec::new();
        let named = |i: usize, e: Arc<dyn PhysicalExpr>| (e, format!("k{i}"));
        let mut shown = Vec::new();
        for (i, e) in keys.iter().enumerate() {
            let form = key_form(e.data_type());
            // Two keys may be equal; each is a column of the output.
            let at = cells.len();
            cells.push(Cell::new(e.clone(), form));
            groups.push(named(i, Arc::new(Column::new(&at.to_string(), at))));
            shown.push(form != Form::Key);
        }
        let mut parts = Vec::new();
        for call in calls {
            parts.push(Part::new(call, &mut cells));
        }
        let hidden = keys.iter().zip(&shown).filter(|(_, shown)| !**shown);
        let firsts: Vec<_> = hidden.map(|(e, _)| cells.add(e, Form::Plain)).collect();
        let schema = schema_of_cells(cells.list());
        let mut functions = Vec::new();
        let mut filters = Vec::new();
        for (i, part) in parts.into_iter().enumerate() {
            let builder = AggregateExprBuilder::new(part.function, part.arguments)
                .schema(schema.clone())
                .alias(format!("a{i}"))
                .with_distinct(part.distinct);
            functions.push(Arc::new(builder.build()?));
            filters.push(part.filter);
        }
        for (i, first) in firsts.into_iter().enumerate() {
            let builder = AggregateExprBuilder::new(aggregate::first_value(), vec![first])
                .schema(schema.clone())
                .alias(format!("f{i}"));
            functions.push(Arc::new(builder.build()?));
            filters.push(None);
        }
        Ok(Prepared {
            cells,
            groups,
            functions,
            filters,
            shown,
        })
    }
}

/// Returns the conversion that a key of this type needs for grouping.
pub(super) fn key_form(data_type: DataType) -> Form {
    // The library turns -0 in a vector into 0, and would show that.
    if is_its_key(data_type) && !matches!(data_type, DataType::Vector(_)) {
        Form::Plain
    } else {
        Form::Key
    }
}

/// Whether the state of a group is about as large as one of its rows, however many it has.
fn has_small_state(call: &AggregateCall) -> bool {
    use AggregateKind as Kind;
    !call.distinct
        && matches!(
            call.kind,
            Kind::CountStar
                | Kind::Count
                | Kind::Sum
                | Kind::Avg
                | Kind::Min
                | Kind::Max
                | Kind::BoolAnd
                | Kind::BoolOr
                | Kind::StddevSample
                | Kind::StddevPopulation
                | Kind::VarianceSample
                | Kind::VariancePopulation
        )
}

/// Creates the operators that group an input. They output the keys in order, followed by the results of the calls.
pub(super) fn group(input: Input, keys: Keys, calls: &[AggregateCall]) -> Result<Input> {
    let Prepared {
        cells,
        groups,
        functions,
        filters,
        shown,
    } = Prepared::new(&keys.keys, calls)?;
    let schema = schema_of_cells(cells.list());
    let input = compute(
        input,
        Computed {
            condition: None,
            cells: Some(cells.into_list()),
        },
    );
    let count = groups.len();
    let sets = keys.sets.filter(|_| count > 0);
    let empty_sets = sets
        .as_ref()
        .map_or(0, |sets| sets.iter().filter(|set| set.is_empty()).count());
    let has_sets = sets.is_some();
    // The library adds a whole batch to every set and every aggregate before it checks its memory.
    let is_long = |e: &Expr| {
        let of = arrow_type(&e.data_type());
        of.primitive_width().is_none() && of != arrow::datatypes::DataType::Boolean
    };
    let long = Vec::from_iter(
        calls
            .iter()
            .flat_map(|call| {
                call.arguments
                    .iter()
                    .chain(call.order.iter().map(|key| &key.expr))
            })
            .filter(|e| is_long(e)),
    );
    let uses = long
        .iter()
        .map(|e| long.iter().filter(|other| *other == e).count());
    let groups_per_row = sets.as_ref().map_or(1, Vec::len);
    let states = groups_per_row * (1 + functions.len());
    let returned = calls.iter().map(|call| call.returns);
    let operands = calls
        .iter()
        .flat_map(|call| &call.arguments)
        .chain(&keys.keys);
    let types = returned.chain(operands.map(Expr::data_type));
    let null_row_bytes: usize = types.map(|of| null_bytes(&arrow_type(&of))).sum();
    // Without input, the library builds a row of NULLs for each empty set, and does not charge them.
    nodedb_types::budget::reserve(empty_sets * (null_row_bytes + functions.len() * STATE_BYTES));
    let kept = Kept {
        copies: groups_per_row * uses.max().unwrap_or(1),
        state_bytes: if count == 0 {
            0
        } else {
            states * STATE_BYTES + groups_per_row * null_row_bytes
        },
    };
    let is_cut = kept.copies > 1 || states > UNCOUNTED_STATES_MAX;
    let input = if is_cut {
        parts_to_copy(input, kept)
    } else {
        input
    };
    let by = match sets {
        None => PhysicalGroupBy::new_single(groups),
        Some(sets) => {
            let nulls = groups.iter().enumerate().map(|(i, (_, name))| {
                let null = ScalarValue::try_from(schema.field(i).data_type())?;
                Ok((lit(null), name.clone()))
            });
            let nulls = nulls.collect::<Result<Vec<_>>>()?;
            let missing = |set: &Vec<usize>| (0..count).map(|i| !set.contains(&i)).collect();
            let sets = sets.iter().map(missing).collect();
            PhysicalGroupBy::new(groups, nulls, sets, true)
        }
    };
    let is_divisible = !has_sets && !is_cut && calls.iter().all(has_small_state);
    let grouped = partitioned(input, if is_divisible { count } else { 0 }, |input| {
        AggregateExec::try_new(AggregateMode::Single, by, functions, filters, input, schema)
    })?;
    // Beside sets there is a column that tells them apart.
    let first_call = count + usize::from(has_sets);
    let types: Vec<DataType> = keys.keys.iter().map(Expr::data_type).collect();
    let grouped = results(grouped, &types, &shown, first_call, calls);
    Ok(match empty_sets {
        0 => grouped,
        rows => or_totals(grouped, rows, count, calls),
    })
}

/// Creates the operator that converts the raw output of an aggregation to the keys and aggregate results in their SQL
/// types.
///
/// In `grouped`, the aggregate results start at column `first_call`. After them comes the original value of each key for
/// which `shown` is false.
pub(super) fn results(
    grouped: Input,
    keys: &[DataType],
    shown: &[bool],
    first_call: usize,
    calls: &[AggregateCall],
) -> Input {
    let mut results = Vec::new();
    let mut first = first_call + calls.len();
    for (i, (data_type, shown)) in keys.iter().zip(shown).enumerate() {
        let data_type = *data_type;
        let value = if *shown {
            output(i, data_type)
        } else {
            first += 1;
            // Where a grouping set is without the key, its first value means nothing.
            Expr::Case {
                branches: vec![(
                    Expr::IsNull(Box::new(output(i, data_type))),
                    Expr::Constant(Value::Null, data_type),
                )],
                otherwise: Box::new(output(first - 1, data_type)),
                data_type,
            }
        };
        results.push(Cell::new(value, Form::Plain));
    }
    for (i, call) in calls.iter().enumerate() {
        results.push(result(call, first_call + i));
    }
    compute(
        grouped,
        Computed {
            condition: None,
            cells: Some(results),
        },
    )
}

/// Creates an operator that passes on the rows of an aggregation. If the aggregation returns no rows, the operator emits
/// one grand-total row for each empty grouping set, `()`.
pub(super) fn or_totals(
    grouped: Input,
    rows: usize,
    keys: usize,
    calls: &[AggregateCall],
) -> Input {
    let schema = grouped.schema();
    let counts: Vec<usize> = (0..calls.len())
        .filter(|i| calls[*i].kind.is_count())
        .map(|i| keys + i)
        .collect();
    let given = schema.clone();
    operator("Totals", vec![grouped], schema, move |inputs, context| {
        let (schema, counts) = (given.clone(), counts.clone());
        let input = inputs[0].execute(0, context)?;
        let rows = stream::unfold((input, false), move |(mut input, any)| {
            let (schema, counts) = (schema.clone(), counts.clone());
            async move {
                if let Some(batch) = input.next().await {
                    return Some((batch, (input, true)));
                }
                if any {
                    return None;
                }
                let fields = schema.fields().iter().enumerate();
                let arrays = fields.map(|(i, field)| -> ArrayRef {
                    if counts.contains(&i) {
                        Arc::new(Int64Array::from(vec![0; rows]))
                    } else {
                        nulls(field.data_type(), rows)
                    }
                });
                let batch = RecordBatch::try_new(schema.clone(), arrays.collect());
                Some((batch.map_err(Into::into), (input, true)))
            }
        });
        Ok(rows.boxed())
    })
}

/// Returns the computed column that converts an aggregate's result, at position `at`, to the call's result type.
pub(super) fn result(call: &AggregateCall, at: usize) -> Cell {
    let form = match call.kind {
        kind if key::is_by_rank(kind, call.returns) => Form::OfRank,
        // The sum of `real` is computed in double precision.
        AggregateKind::Sum if call.returns == DataType::Float4 => Form::As(DataType::Float4),
        _ => Form::Plain,
    };
    let given = match form {
        Form::As(_) => DataType::Float8,
        _ => call.returns,
    };
    Cell::new(output(at, given), form)
}

/// An aggregate call in the form that DataFusion's aggregation takes.
pub(super) struct Part {
    pub function: Arc<AggregateUDF>,
    pub arguments: Vec<Arc<dyn PhysicalExpr>>,
    pub filter: Option<Arc<dyn PhysicalExpr>>,
    pub distinct: bool,
}

impl Part {
    pub(super) fn new(call: &AggregateCall, cells: &mut Cells) -> Part {
        let collects = collect::is_collecting(call.kind);
        let form = |e: &Expr| match call.kind {
            kind if key::is_by_rank(kind, call.returns) => Form::Rank,
            // What is only counted is not shown.
            AggregateKind::Count if call.distinct => Form::Key,
            AggregateKind::Hyperloglog | AggregateKind::ApproxCountDistinct => Form::Key,
            _ if call.distinct && !collects && has_canonical(e.data_type()) => Form::Canonical,
            _ => Form::Plain,
        };
        let mut arguments: Vec<Arc<dyn PhysicalExpr>> = call
            .arguments
            .iter()
            .map(|e| cells.add(e, form(e)))
            .collect();
        if collects {
            // It sorts and tells duplicates apart itself.
            arguments.extend(call.order.iter().map(|k| cells.add(&k.expr, Form::Plain)));
        }
        let mut filter = call.filter.as_ref().map(|e| cells.add(e, Form::Plain));
        // The library copies all columns for each filter, which is quadratic in a pivot. These aggregates ignore NULL.
        let ignores_nulls = has_small_state(call) && matches!(call.on_error, OnError::Fail);
        if let Some(filter) = filter.take_if(|_| ignores_nulls) {
            let value = arguments.pop().unwrap_or_else(|| filter.clone());
            let case = CaseExpr::try_new(None, vec![(filter, value)], None);
            arguments.push(Arc::new(case.expect("it has a branch")));
        }
        if arguments.is_empty() {
            arguments.push(lit(1i64));
        }
        Part {
            function: caught::of(function(call), call.on_error),
            arguments,
            filter,
            distinct: call.distinct && !collects,
        }
    }
}

fn function(call: &AggregateCall) -> Arc<AggregateUDF> {
    if let OnError::Report(returns) = call.on_error {
        return function(&AggregateCall {
            returns,
            on_error: OnError::Fail,
            ..call.clone()
        });
    }
    let argument = call.arguments.first().map(Expr::data_type);
    let exact = matches!(argument, Some(DataType::Numeric(_)));
    let function = match call.kind {
        AggregateKind::CountStar | AggregateKind::Count => aggregates::count::count_udaf(),
        AggregateKind::Sum | AggregateKind::Avg
            if argument.is_some_and(DataType::is_dense_vector) =>
        {
            centroid::of(call.kind == AggregateKind::Avg, call.returns)
        }
        // The result tells the sum of bigint, which is exact, from that of smaller integers.
        AggregateKind::Sum
            if exact || call.returns != DataType::Int8 && argument == Some(DataType::Int8) =>
        {
            aggregate::sum()
        }
        AggregateKind::Sum => aggregates::sum::sum_udaf(),
        AggregateKind::Avg if exact || argument == Some(DataType::Int8) => aggregate::average(),
        AggregateKind::Avg => aggregates::average::avg_udaf(),
        AggregateKind::Min | AggregateKind::Max if is_compared_by_key(&call.returns) => {
            aggregate::extreme(call.kind == AggregateKind::Max, call.returns)
        }
        AggregateKind::Min => aggregates::min_max::min_udaf(),
        AggregateKind::Max => aggregates::min_max::max_udaf(),
        AggregateKind::BoolAnd => aggregates::bool_and_or::bool_and_udaf(),
        AggregateKind::BoolOr => aggregates::bool_and_or::bool_or_udaf(),
        AggregateKind::StringAgg
        | AggregateKind::ArrayAgg
        | AggregateKind::Shapes(_)
        | AggregateKind::BitStrings(_)
        | AggregateKind::VectorTile
        | AggregateKind::RangeUnion
        | AggregateKind::RangeIntersection
        | AggregateKind::JsonAgg
        | AggregateKind::JsonObjectAgg
        | AggregateKind::JsonbAgg
        | AggregateKind::JsonbObjectAgg => collect::of(call),
        AggregateKind::StddevSample => variance::of(Statistic::StddevSample),
        AggregateKind::StddevPopulation => variance::of(Statistic::StddevPopulation),
        AggregateKind::VarianceSample => variance::of(Statistic::VarianceSample),
        AggregateKind::VariancePopulation => variance::of(Statistic::VariancePopulation),
        AggregateKind::BitAnd => aggregates::bit_and_or_xor::bit_and_udaf(),
        AggregateKind::BitOr => aggregates::bit_and_or_xor::bit_or_udaf(),
        AggregateKind::BitXor => aggregates::bit_and_or_xor::bit_xor_udaf(),
        AggregateKind::First
        | AggregateKind::Last
        | AggregateKind::Increase
        | AggregateKind::Rate => at_time::of(call),
        AggregateKind::PercentileAgg
        | AggregateKind::Hyperloglog
        | AggregateKind::ApproxCountDistinct
        | AggregateKind::Rollup => sketch::of(call.kind),
        AggregateKind::Fold(definition) => fold::of(definition, call),
    };
    let is_additive = matches!(call.kind, AggregateKind::Sum | AggregateKind::Avg)
        && argument.is_some_and(|of| !of.is_dense_vector());
    let counts = matches!(call.kind, AggregateKind::Count | AggregateKind::BitXor);
    if call.distinct && (is_additive || counts) {
        super::distinct::of(function)
    } else {
        function
    }
}
