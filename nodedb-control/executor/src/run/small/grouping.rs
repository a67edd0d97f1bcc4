//! Aggregates and windows over rows in memory, with the accumulators and window functions of the general executor.

use std::sync::Arc;
use std::task::Context;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::compute::filter;
use datafusion_common::ScalarValue;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream};
use nodedb_expr::batch::array_of;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{AggregateCall, OnError, WindowCall};
use nodedb_types::arrow_map::{OPEN_NUMERIC, arrow_type};
use nodedb_types::{DataType, budget};

use super::rows::{Inputs, Rows, Scope, batch};
use super::{Abort, BYTES_MAX, Outcome, PIECE_ROWS, Run, attempt, direct, within};
use crate::run::collect::{Collected, is_collecting};
use crate::run::grouping::{Prepared, output, result};
use crate::run::memory::AccountPool;
use crate::run::{size, window};

/// What one aggregate of one group counts for.
const WORK_PER_GROUP: usize = 8;

/// An aggregate call with its operands for all rows.
struct Operands {
    prepared: Prepared,
    arguments: Vec<ArrayRef>,
    mask: Option<ArrayRef>,
}

impl Operands {
    fn new(call: &AggregateCall, rows: &Rows, scope: Scope<'_>) -> Outcome<Operands> {
        let (mut call, mut inputs) = (call.clone(), Inputs::default());
        let order = call.order.iter_mut().map(|key| &mut key.expr);
        for e in call
            .arguments
            .iter_mut()
            .chain(&mut call.filter)
            .chain(order)
        {
            *e = inputs.position(e, scope.given)?;
        }
        let (prepared, input) = (Prepared::new(&[], &[call])?, inputs.batch(scope, rows)?);
        let cells = prepared
            .cells
            .list()
            .iter()
            .map(|cell| cell.evaluate(&input));
        let cells = batch(cells.collect::<Result<_, _>>()?, rows.len())?;
        let mut arguments = Vec::new();
        for e in prepared.functions[0]
            .expressions()
            .iter()
            .chain(&prepared.filters[0])
        {
            arguments.push(e.evaluate(&cells)?.into_array(rows.len())?);
        }
        let mask = arguments.pop_if(|_| prepared.filters[0].is_some());
        Ok(Operands {
            prepared,
            arguments,
            mask,
        })
    }

    /// The aggregate of `count` rows from the position `first` on.
    fn aggregate(&self, first: usize, count: usize) -> Outcome<ScalarValue> {
        let mut own: Vec<ArrayRef> = self
            .arguments
            .iter()
            .map(|all| all.slice(first, count))
            .collect();
        if let Some(mask) = &self.mask {
            for array in &mut own {
                *array = filter(array, &mask.as_boolean().slice(first, count))?;
            }
        }
        let mut accumulator = self.prepared.functions[0].create_accumulator()?;
        if own.iter().any(|array| !array.is_empty()) {
            accumulator.update_batch(&own)?;
        }
        Ok(accumulator.evaluate()?)
    }
}

impl Run<'_> {
    pub(super) async fn aggregate(
        &self,
        keys: &[(ColumnId, Expr)],
        calls: &[(ColumnId, AggregateCall)],
        mut rows: Rows,
        scope: Scope<'_>,
    ) -> Outcome<Rows> {
        let (mut groups, mut of_row) = (scope.each(), rows.origins.clone());
        if !keys.is_empty() {
            let found = scope.groups(keys.iter().map(|(_, e)| e), &rows)?;
            let list = keys.iter().map(|(id, e)| (*id, e));
            groups = self.project(list, &rows.take(found.firsts)?, scope).await?;
            of_row = found.of_row;
            let mut positions: Vec<u32> = (0..rows.len() as u32).collect();
            positions.sort_by_key(|at| of_row[*at as usize]);
            rows = rows.take(positions)?;
        }
        let mut counts = vec![0; groups.len()];
        of_row.iter().for_each(|group| counts[*group as usize] += 1);
        for (id, call) in calls {
            if counts.is_empty() {
                groups
                    .columns
                    .extend(Rows::empty(&[(*id, call.returns)]).columns);
                continue;
            }
            let is_plain = call.filter.is_none() && call.on_error == OnError::Fail;
            let results = if is_plain && is_collecting(call.kind) {
                Some(Box::pin(self.collected(call, &rows, &counts, scope)).await?)
            } else {
                attempt(|| direct::aggregate(call, &rows, &counts, scope))?
            };
            if let Some(results) = results {
                groups.columns.push((*id, results));
                within(groups.bytes(), BYTES_MAX)?;
                self.worked(rows.len()).await?;
                continue;
            }
            let operands = attempt(|| Operands::new(call, &rows, scope))?;
            let (mut values, mut first, mut bytes) =
                (Vec::with_capacity(counts.len()), 0, groups.bytes());
            for count in &counts {
                let value = attempt(|| operands.aggregate(first, *count))?;
                (first, bytes) = (first + count, bytes + value.size());
                within(bytes, BYTES_MAX)?;
                values.push(value);
                self.worked(WORK_PER_GROUP + count).await?;
            }
            let raw = batch(vec![ScalarValue::iter_to_array(values)?], counts.len())?;
            groups.columns.push((*id, result(call, 0).evaluate(&raw)?));
        }
        self.hold(groups).await
    }

    /// Computes a call that keeps all its values, such as `jsonb_agg`, for adjacent groups with `counts` rows. Each attempt
    /// takes whole groups, until it has [`PIECE_ROWS`] rows.
    async fn collected(
        &self,
        call: &AggregateCall,
        rows: &Rows,
        counts: &[usize],
        scope: Scope<'_>,
    ) -> Outcome<ArrayRef> {
        let mut operands = Vec::new();
        let keys = call.order.iter().map(|key| &key.expr);
        for e in call.arguments.iter().chain(keys) {
            operands.push(self.evaluate(e, rows, scope).await?);
            self.worked(0).await?;
        }
        let (empty, mut results, mut next) = (Collected::of(call), Vec::new(), 0);
        while results.len() < counts.len() {
            attempt(|| {
                let (end, mut pending) = (next + PIECE_ROWS, counts[results.len()..].iter());
                while let Some(count) = pending.next().filter(|_| next < end) {
                    let mut all = empty.clone();
                    budget::ticking(next..next + count)
                        .try_for_each(|row| all.push(&operands, row))?;
                    results.push(all.value()?);
                    next += count;
                }
                Ok(())
            })?;
            self.worked(0).await?;
        }
        attempt(|| Ok(array_of(&call.returns, &results)?))
    }

    pub(super) async fn window(
        &self,
        calls: &[(ColumnId, WindowCall)],
        mut rows: Rows,
        scope: Scope<'_>,
    ) -> Outcome<Rows> {
        if rows.origins.is_empty() {
            let columns: Vec<_> = calls.iter().map(|(id, call)| (*id, call.returns)).collect();
            rows.columns.extend(Rows::empty(&columns).columns);
            return Ok(rows);
        }
        let results = attempt(|| {
            let mut inputs = Inputs::default();
            let mut own: Vec<WindowCall> = calls.iter().map(|(_, call)| call.clone()).collect();
            for e in own.iter_mut().flat_map(WindowCall::expressions_mut) {
                *e = inputs.position(e, scope.given)?;
            }
            // The rows of each outer row have partitions of their own.
            let mut arrays = inputs.batch(scope, &rows)?.columns().to_vec();
            for call in &mut own {
                call.partition
                    .insert(0, output(arrays.len(), DataType::Int8));
            }
            arrays.push(Arc::new(Int64Array::from_iter_values(
                rows.origins.iter().map(|at| i64::from(*at)),
            )));
            let input = batch(arrays, rows.len())?;
            let (cells, program) =
                window::program_of(&[], &own.iter().collect::<Vec<_>>(), rows.len());
            let cells = cells
                .iter()
                .map(|cell| cell.evaluate(&input))
                .collect::<Result<Vec<_>, _>>()?;
            // A call can repeat the largest value in every row.
            let sizes = cells.iter().map(|array| size::of_widest(array));
            within(
                sizes.max().unwrap_or(0) * rows.len() * calls.len(),
                BYTES_MAX,
            )?;
            let sorted = stream::iter([Ok(batch(cells, rows.len())?)]).boxed();
            let pool = Arc::new(AccountPool::new(self.context.account.clone()));
            Ok(window::over_sorted(program, sorted, pool))
        })?;
        // A step of a window is short, unless it computes with long numerics.
        let mut operands = calls.iter().flat_map(|(_, call)| call.expressions());
        let may_be_slow = operands.any(|e| arrow_type(&e.data_type()) == OPEN_NUMERIC);
        let mut all = results
            .try_collect::<Vec<RecordBatch>>()
            .err_into::<Abort>();
        let step = |cx: &mut Context<'_>| {
            if may_be_slow {
                attempt(|| Ok(all.poll_unpin(cx)))?
            } else {
                all.poll_unpin(cx)
            }
        };
        let batches = std::future::poll_fn(step).await?;
        for (at, (id, _)) in calls.iter().enumerate() {
            let parts: Vec<ArrayRef> = batches
                .iter()
                .map(|batch| batch.column(at).clone())
                .collect();
            rows.columns.push((*id, size::concat(&parts)?));
        }
        self.hold(rows).await
    }
}
