//! `try` of an expression with a subquery becomes a subplan, because a join could not catch the subquery's error.
//!
//! The subplan runs for each distinct combination of the columns that the expression reads. A run that fails has no row.

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::search::Subplan;
use nodedb_expr::rel::{Rel, Subquery, SubqueryKind};

use super::{FIRST_ID, columns_used, for_each_row, project};
use crate::relational::fail_closed::needs_subplan;
use crate::relational::graph::{Graph, column, one_row};

/// Replaces each such `try` of a query by a scalar subquery over its subplan.
pub(super) fn isolate(rel: &mut Rel) {
    if !rel.any_operator(&|own| own.expressions().iter().any(|e| e.any(needs_subplan))) {
        return;
    }
    // A run rewrites the searches of its subplan, and gives them ids from `FIRST_ID` on.
    let mut graph = Graph::numbered_from(FIRST_ID + FIRST_ID / 2);
    let Ok(()) = rel.map_expressions::<!>(&mut |e| {
        let Some(inner) = e.tried().filter(|_| needs_subplan(&e)) else {
            return Ok(e);
        };
        let (id, parameters) = (graph.fresh(), columns_used(inner));
        let columns = vec![(id, inner.data_type())];
        let arguments = parameters.iter().map(column).collect();
        let plan = Subplan {
            rel: project(one_row(), vec![(id, inner.clone())]),
            parameters,
            columns: columns.clone(),
            is_tried: true,
        };
        Ok(Expr::Subquery(Box::new(Subquery {
            kind: SubqueryKind::Scalar,
            rel: for_each_row(one_row(), plan, arguments, &columns),
            columns,
            operand: None,
        })))
    });
}
