//! A whole query with its result columns, and the counts of its `LIMIT` and `OFFSET`.

use nodedb_types::{DataType, Failure, Result, Value};

use super::Rel;
use crate::catalog::ResultColumn;
use crate::expr::{ColumnId, Expr};

/// A query after binding (name and type resolution): its tree of relational operators and its result columns.
#[derive(Clone, Debug)]
pub struct Query {
    pub rel: Rel,
    pub columns: Vec<(ColumnId, ResultColumn)>,
}

impl Query {
    /// Creates a query that returns all columns of `rel`, under internal names.
    pub fn of(rel: Rel) -> Query {
        let column = |(id, data_type)| {
            let column = ResultColumn::plain(format!("{id:?}"), data_type);
            (id, column)
        };
        let columns = rel.columns().into_iter().map(column).collect();
        Query { rel, columns }
    }
}

/// Evaluates the argument of `LIMIT` or `OFFSET` to a row count, or to `None` for NULL. `what` names the clause for errors.
pub fn row_count(e: &Expr, what: &str) -> Result<Option<u64>> {
    match e.constant() {
        Some(Value::Null) => Ok(None),
        Some(Value::Int8(n)) => u64::try_from(*n).map(Some).map_err(|_| {
            Failure::new(
                match what {
                    "OFFSET" => nodedb_types::SqlState::InvalidRowOffset,
                    _ => nodedb_types::SqlState::InvalidRowCount,
                },
                format!("{what} must not be negative"),
            )
        }),
        _ => {
            // Something that could not be folded because it is large or fails.
            let batch = crate::batch::rows_only(1)?;
            let count = crate::expr::eval::evaluate(e, &batch)?;
            match crate::batch::single(&count, &e.data_type())? {
                count @ (Value::Null | Value::Int8(_)) if e.is_constant() => {
                    row_count(&Expr::Constant(count, DataType::Int8), what)
                }
                _ => Err(Failure::internal(format!("{what} is no constant"))),
            }
        }
    }
}

impl Rel {
    /// Adds columns that are computed once for each row. Their expressions refer to the row by outer references, as a
    /// `LATERAL` subquery does.
    pub fn with_lateral(self, expressions: Vec<(ColumnId, Expr)>) -> Rel {
        if expressions.is_empty() {
            return self;
        }
        let input = Box::new(Rel::Values {
            columns: Vec::new(),
            rows: vec![Vec::new()],
        });
        Rel::Join {
            kind: super::JoinKind::Inner,
            left: Box::new(self),
            right: Box::new(Rel::Project { input, expressions }),
            on: Expr::bool(true),
        }
    }
}
