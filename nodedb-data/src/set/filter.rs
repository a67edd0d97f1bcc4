//! Tests conditions that no index answers, and returns the ids of the rows that pass.
//!
//! In a columnar table, zone maps first exclude rows. A condition is then tested in
//! [stages](BatchExpression::stages), and each stage reads its columns only for the rows that are left. The caller reads
//! the columns of its result last (late materialization).

use std::sync::Arc;

use arrow::array::{Array, AsArray};
use nodedb_bridge::expression::{BatchExpression, Bounds};
use nodedb_types::limits::EXPRESSION_ROWS_MAX;
use nodedb_types::{Failure, Result, threshold};

use super::columns::{Columns, ROWS_MAX};
use super::context::Context;
use super::evaluator::Evaluator;
use super::part::Part;
use crate::pace::{EXPRESSION_CALL, ROWS_PER_UNIT};

/// For fewer rows, preparing the stages of a condition costs more than it saves.
const STAGED_ROWS_MIN: u64 = 256;

/// One condition. It can be used for any shard of its table.
pub(super) struct Filter {
    bounds: Vec<Bounds>,
    stages: Vec<(Evaluator, Columns)>,
}

impl Filter {
    /// Prepares a condition that will be tested for about `rows` rows.
    pub(super) fn new(
        part: &Part,
        condition: &Arc<dyn BatchExpression>,
        rows: u64,
    ) -> Result<Filter> {
        let is_staged = part.collection.engine.has_columns()
            && !part.hints.is_oblivious
            && rows >= threshold(STAGED_ROWS_MIN, 1);
        let stage = |expression: Arc<dyn BatchExpression>, is_first: bool| -> Result<_> {
            let inputs = expression.inputs();
            let mut columns = Columns::new(&part.collection, &inputs)?;
            columns.counts_as_examined = is_first;
            if is_staged && inputs.len() == 1 && part.evaluates_words() {
                columns.take_by_word(0);
            }
            Ok((Evaluator::new(expression), columns))
        };
        let mut stages = Vec::new();
        if is_staged {
            for expression in condition.stages() {
                stages.push(stage(expression, stages.is_empty())?);
            }
        }
        if stages.is_empty() {
            stages.push(stage(condition.clone(), true)?);
        }
        Ok(Filter {
            bounds: condition.bounds().to_vec(),
            stages,
        })
    }

    /// Returns those of `ids` for which the condition is true, and appends the low 16 bits of those for which it is NULL to
    /// `unknown`. The ids must ascend, and each row must be visible.
    pub(super) async fn select(
        &mut self,
        cx: &Context,
        part: &Part,
        mut ids: Vec<u32>,
        unknown: &mut Vec<u16>,
    ) -> Result<Vec<u32>> {
        let mut bounds = &self.bounds[..];
        part.examined.set(part.examined.get() + ids.len() as u64);
        for (evaluator, columns) in &mut self.stages {
            let rows_max = if evaluator.is_light() || part.collection.engine.has_columns() {
                ROWS_MAX
            } else {
                EXPRESSION_ROWS_MAX
            };
            columns.expect_rows(ids.len());
            let (mut left, mut passed) = (&ids[..], Vec::with_capacity(ids.len()));
            while !left.is_empty() {
                let outside = part.count_pruned(cx, left, bounds).await?;
                if outside > 0 {
                    part.examined.set(part.examined.get() - outside as u64);
                    left = &left[outside..];
                    continue;
                }
                let piece = &left[..left.len().min(rows_max)];
                let Some(batch) = part.columns_to_test(cx, piece, columns).await? else {
                    left = &left[1..];
                    continue;
                };
                let values = evaluator.evaluate(cx, &batch).await?;
                let values = values.as_boolean_opt();
                let values =
                    values.ok_or_else(|| Failure::internal("a condition must be boolean"))?;
                let mut yes = values.values().clone();
                if let Some(known) = values.nulls() {
                    yes = &yes & known.inner();
                    unknown.extend((!known.inner()).set_indices().map(|at| piece[at] as u16));
                }
                if yes.count_set_bits() == yes.len() {
                    passed.extend_from_slice(&piece[..yes.len()]);
                } else {
                    passed.extend(yes.set_indices().map(|at| piece[at]));
                }
                left = &left[yes.len()..];
                cx.spend(EXPRESSION_CALL + yes.len() as u32 / ROWS_PER_UNIT)
                    .await?;
            }
            ids = passed;
            bounds = &[];
        }
        Ok(ids)
    }
}

/// Conditions that all rows of a query must meet, each with its position among the query's sources.
pub(super) struct Filters(Vec<(usize, Filter)>);

impl Filters {
    /// Prepares the conditions at the positions `sources`. `part` may belong to any shard.
    pub(super) fn new(part: &Part, sources: &[usize]) -> Result<Filters> {
        let mut filters: Vec<(usize, Filter)> = Vec::new();
        for at in sources {
            let condition = part.leaf(*at)?.expression();
            let condition = condition.ok_or_else(|| Failure::internal("no expression"))?;
            let mut filter = Filter::new(part, condition, part.rows.rows_alive())?;
            // No condition reads a row that the zone maps exclude for a later one.
            if let Some((_, first)) = filters.first_mut() {
                first.bounds.append(&mut filter.bounds);
            }
            filters.push((*at, filter));
        }
        Ok(Filters(filters))
    }

    /// Returns those of `ids` that meet all conditions. The ids must ascend, and each row must be visible.
    pub(super) async fn select(
        &mut self,
        cx: &Context,
        part: &Part,
        mut ids: Vec<u32>,
    ) -> Result<Vec<u32>> {
        for (at, filter) in &mut self.0 {
            let (leaf, from_ns) = (part.leaf(*at)?, cx.metered_ns());
            ids = filter.select(cx, part, ids, &mut Vec::new()).await?;
            leaf.add_time(cx, from_ns);
            leaf.add_to_tally(ids.len(), 0);
        }
        Ok(ids)
    }
}
