//! `ON CONFLICT DO UPDATE` with subqueries, routines or sequences, which a core cannot evaluate.
//!
//! Control first finds the conflicts. One query then computes the new values for all of them, from the existing and the
//! proposed rows. It has the statement's command number, so its subqueries do not see the statement's own writes.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arrow::array::RecordBatch;
use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{Query, Rel, VirtualRef};
use nodedb_types::arrow_map::{BatchBuilder, value_at};
use nodedb_types::row::{RowView, encode};
use nodedb_types::{Collection, DataType, Failure, Result, Value, budget};

use super::row_checks::Checks;

/// The id of the column that numbers the conflicts. Those of the new values follow it. The binder's ids are lower.
const CONFLICT_NUMBER: u32 = u32::MAX / 8;

/// An existing row, and the encoded row that was proposed in its place.
pub struct Conflict {
    pub existing: Vec<Value>,
    pub proposed: Box<[u8]>,
}

/// The bound `SET` and `WHERE` of `ON CONFLICT DO UPDATE`.
#[derive(Clone)]
pub struct ConflictUpdate {
    pub condition: Option<Expr>,
    pub assignments: Vec<(usize, Expr)>,
    /// The subqueries of `SET (a, b) = (SELECT …)`, whose rows the assignments read.
    pub row_values: Vec<(ColumnId, Expr)>,
    /// The column ids of the existing row, followed by those of the proposed row.
    pub columns: Vec<ColumnId>,
}

impl ConflictUpdate {
    /// Whether the new values need more than the two rows and the evaluator.
    pub fn needs_query(&self) -> bool {
        let mut all = self
            .assignments
            .iter()
            .map(|(_, e)| e)
            .chain(&self.condition);
        !self.row_values.is_empty()
            || all.any(|e| e.has_subquery() || e.calls_routine() || e.sequence_calls() > 0)
    }
}

/// The new values of the assigned columns, by the proposed row. A conflict that fails the condition has none.
type NewValues = HashMap<Box<[u8]>, Vec<Value>>;

/// The action on a conflict for one execution. [`QueriedUpdate::store`] must get the result of its query before it
/// rewrites a row.
pub struct QueriedUpdate {
    collection: Arc<Collection>,
    update: ConflictUpdate,
    checks: Arc<Checks>,
    pub(crate) parameters: Vec<Value>,
    pub(crate) environment: Environment,
    computed: Mutex<NewValues>,
}

impl QueriedUpdate {
    pub fn new(
        collection: Arc<Collection>,
        update: ConflictUpdate,
        checks: Arc<Checks>,
        given: &nodedb_expr::expr::fold::Given<'_>,
    ) -> QueriedUpdate {
        QueriedUpdate {
            collection,
            update,
            checks,
            parameters: given.parameters.to_vec(),
            environment: given.environment.clone(),
            computed: Mutex::default(),
        }
    }

    fn computed(&self) -> MutexGuard<'_, NewValues> {
        self.computed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Builds the query that returns the number of each conflict that satisfies the condition, and its new values.
    pub(crate) fn query(&self, conflicts: &[Conflict]) -> Result<Query> {
        let types = super::types(&self.collection);
        let all = types.iter().chain(&types).copied().chain([DataType::Int8]);
        let fields: Vec<_> = all.map(|data_type| (String::new(), data_type)).collect();
        let mut builder = BatchBuilder::new(&fields);
        for (conflict, number) in budget::ticking(conflicts).zip(0..) {
            let proposed = RowView::new(&conflict.proposed)?;
            for (at, data_type) in types.iter().enumerate() {
                builder.push_value(at, &conflict.existing[at])?;
                builder.push(types.len() + at, proposed.column(at, data_type)?)?;
            }
            builder.push_value(2 * types.len(), &Value::Int8(number))?;
            builder.end_row();
        }
        let number = ColumnId(CONFLICT_NUMBER);
        let table = Arc::new(ConflictRows {
            rows: builder.finish()?,
            fields,
        });
        let mut rel = Rel::Virtual {
            table: VirtualRef {
                name: "excluded".to_owned(),
                table,
            },
            columns: self
                .update
                .columns
                .iter()
                .copied()
                .chain([number])
                .collect(),
        };
        if let Some(predicate) = self.update.condition.clone() {
            rel = Rel::Filter {
                input: Box::new(rel),
                predicate,
            };
        }
        let values = self.update.assignments.iter().zip(CONFLICT_NUMBER + 1..);
        let values = values.map(|((_, e), id)| (ColumnId(id), e.clone()));
        Ok(Query::of(Rel::Project {
            input: Box::new(rel.with_lateral(self.update.row_values.clone())),
            expressions: [(number, Expr::column(number, DataType::Int8))]
                .into_iter()
                .chain(values)
                .collect(),
        }))
    }

    /// Keeps the new values for `conflicts`. `result` has the rows of the query that was planned for them.
    pub fn store(&self, conflicts: &[Conflict], result: &[RecordBatch]) -> Result<()> {
        let mut computed = NewValues::new();
        for batch in result {
            for row in 0..batch.num_rows() {
                let Value::Int8(number) = value_at(batch.column(0), row, &DataType::Int8)? else {
                    return Err(Failure::internal("new values without their conflict"));
                };
                let columns = self.update.assignments.iter().zip(&batch.columns()[1..]);
                let values = columns.map(|((at, _), values)| {
                    value_at(values, row, &self.collection.columns[*at].data_type)
                });
                computed.insert(
                    conflicts[number as usize].proposed.clone(),
                    values.collect::<Result<_>>()?,
                );
            }
        }
        *self.computed() = computed;
        Ok(())
    }
}

impl RowRewrite for QueriedUpdate {
    fn rewrite(&self, current: &[u8], proposed: Option<&[u8]>) -> Result<Rewrite> {
        let Some(new) = proposed.and_then(|row| self.computed().get(row).cloned()) else {
            return Ok(Rewrite::Keep);
        };
        let (view, types) = (RowView::new(current)?, super::types(&self.collection));
        let mut values = view.to_values(&types)?;
        for ((at, _), value) in self.update.assignments.iter().zip(new) {
            values[*at] = value;
        }
        let old = |at: usize| Ok(view.column(at, &types[at])?.to_owned());
        budget::scope(|| self.checks.complete_update(&mut values, old))?;
        encode(&values, &types).map(Rewrite::Replace)
    }
}

impl fmt::Debug for QueriedUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("QueriedUpdate")
            .field(&self.update.assignments)
            .finish()
    }
}

struct ConflictRows {
    fields: Vec<(String, DataType)>,
    rows: RecordBatch,
}

impl VirtualTable for ConflictRows {
    fn columns(&self) -> Vec<ResultColumn> {
        let column = |(name, data_type): &(String, DataType)| {
            ResultColumn::plain(name.clone(), data_type.unrounded())
        };
        self.fields.iter().map(column).collect()
    }

    fn rows(&self) -> Result<RecordBatch> {
        Ok(self.rows.clone())
    }

    fn count(&self) -> Option<u64> {
        Some(self.rows.num_rows() as u64)
    }
}
