//! A query for the lazy executor, which plans its pieces while it runs.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_expr::expr::fold::Given;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{Query, Rel, VirtualRef};
use nodedb_types::{DataType, Failure, Result, Value};

use super::relational::RelationalPlan;
use super::{LockTarget, Plan};

/// A query with the values of one execution filled in.
#[derive(Clone)]
pub struct LazyQuery {
    pub query: Query,
    /// Set if its rows are locked.
    pub locking: Option<Locking>,
    /// Partitions and index definitions may still refer to them.
    pub parameters: Vec<Value>,
    pub environment: Environment,
}

impl LazyQuery {
    pub(crate) fn new(query: Query, given: &Given<'_>) -> LazyQuery {
        LazyQuery {
            query,
            locking: None,
            parameters: given.parameters.to_vec(),
            environment: given.environment.clone(),
        }
    }

    /// Returns a plan that can only be run, and not explained.
    pub fn into_plan(self) -> Plan {
        let mut plan = RelationalPlan::new(self.query.clone(), self.environment.clone());
        plan.lazy = Some(Box::new(self));
        Plan::Relational(Box::new(plan))
    }
}

/// The locking clauses of a [`LazyQuery`], with the counts that apply to the locked rows.
#[derive(Clone)]
pub struct Locking {
    pub targets: Vec<LockTarget>,
    /// The number of result columns. The query's other columns identify the rows.
    pub shown: usize,
    pub limit: Option<Expr>,
    pub offset: Option<Expr>,
    /// The columns of outer queries that the query and its counts refer to.
    pub outer: Vec<ColumnId>,
    /// Whether its only reader may give it conditions, so that it does not lock the rows which these discard.
    pub takes_conditions: bool,
}

/// The rows of a piece of a query, as a table for the other pieces.
pub enum PieceRows {
    /// They have been computed.
    Known(RecordBatch),
    /// They are computed as far as they are read. See [`VirtualTable::lazy_slot`].
    Lazy(usize),
}

struct Piece {
    columns: Vec<ResultColumn>,
    rows: PieceRows,
}

impl PieceRows {
    /// Returns the operator that reads the rows under the ids of `columns`.
    pub fn into_rel(self, columns: &[(ColumnId, DataType)]) -> Rel {
        Rel::Virtual {
            columns: columns.iter().map(|(id, _)| *id).collect(),
            table: VirtualRef {
                name: "subquery".to_owned(),
                table: Arc::new(Piece {
                    columns: unnamed(columns),
                    rows: self,
                }),
            },
        }
    }
}

/// Describes columns that no client sees.
pub fn unnamed(columns: &[(ColumnId, DataType)]) -> Vec<ResultColumn> {
    let column = |(_, of): &(ColumnId, DataType)| ResultColumn::plain(String::new(), *of);
    columns.iter().map(column).collect()
}

impl VirtualTable for Piece {
    fn columns(&self) -> Vec<ResultColumn> {
        self.columns.clone()
    }

    fn rows(&self) -> Result<RecordBatch> {
        match &self.rows {
            PieceRows::Known(rows) => Ok(rows.clone()),
            PieceRows::Lazy(_) => Err(Failure::internal("lazy rows are read at once")),
        }
    }

    fn count(&self) -> Option<u64> {
        match &self.rows {
            PieceRows::Known(rows) => Some(rows.num_rows() as u64),
            PieceRows::Lazy(_) => None,
        }
    }

    fn lazy_slot(&self) -> Option<usize> {
        match self.rows {
            PieceRows::Known(_) => None,
            PieceRows::Lazy(slot) => Some(slot),
        }
    }
}
