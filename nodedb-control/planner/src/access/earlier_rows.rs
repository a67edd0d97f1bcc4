//! Puts the rows of a statement's earlier parts into its query.
//!
//! These rows are known when the query is planned. If there are few, an equality with one of their columns implies a
//! list of constants, which a key or an index can answer. So `UPDATE … FROM next WHERE jobs.id = next.id` does not scan
//! the table, whatever the type of the key.

use std::sync::Arc;

use arrow::array::ArrayRef;
use nodedb_expr::catalog::VirtualTable;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{ColumnId, JoinKind, Rel, SubqueryKind};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{DataType, Result, threshold};

/// Most rows of a part that become a list of constants.
const LISTED_ROWS_MAX: u64 = 1000;

/// Columns of small parts, with all their values.
struct Known(Vec<(ColumnId, DataType, ArrayRef)>);

/// Inserts the results of the statement's earlier parts, such as writes in `WITH`, into the query tree. `parts` holds the
/// rows of each part, by position.
pub fn fill_in(rel: &mut Rel, parts: &[Arc<dyn VirtualTable>]) -> Result<()> {
    let mut small = Vec::new();
    rel.leaves_mut(&mut |leaf| {
        if let Rel::Virtual { table, columns } = leaf
            && let Some(rows) = table.table.written_by().and_then(|at| parts.get(at))
        {
            table.table = rows.clone();
            if rows
                .count()
                .is_some_and(|count| count <= threshold(LISTED_ROWS_MAX, 1))
            {
                small.push((columns.clone(), rows.clone()));
            }
        }
    });
    let mut known = Known(Vec::new());
    for (ids, table) in small {
        let (columns, rows) = (ids.into_iter().zip(table.columns()), table.rows()?);
        for ((id, column), values) in columns.zip(rows.columns()) {
            known.0.push((id, column.data_type, values.clone()));
        }
    }
    known.add_lists(rel)
}

impl Known {
    fn add_lists(&self, rel: &mut Rel) -> Result<()> {
        for input in rel.inputs_mut() {
            self.add_lists(input)?;
        }
        let (Rel::Filter {
            predicate: condition,
            ..
        }
        | Rel::Join {
            kind: JoinKind::Inner,
            on: condition,
            ..
        }) = rel
        else {
            return Ok(());
        };
        let mut terms = std::mem::replace(condition, Expr::bool(true)).conjuncts();
        let mut lists = Vec::new();
        for term in &mut terms {
            match self.implied_by(term)? {
                Some(list) if is_equivalent(term, &list) => *term = list,
                list => lists.extend(list),
            }
        }
        terms.extend(lists);
        *condition = Expr::all(terms);
        Ok(())
    }

    /// `column IN (constants)`, if that is true wherever `term` is.
    fn implied_by(&self, term: &Expr) -> Result<Option<Expr>> {
        let source = |e: &Expr| match e {
            Expr::Column { id, .. } => Some(*id),
            Expr::Subquery(query) if query.kind == SubqueryKind::Scalar => {
                query.columns.first().map(|(id, _)| *id)
            }
            _ => None,
        };
        let equated = match term {
            Expr::Compare(CompareOp::Eq, l, r) => vec![(&**l, source(r)), (&**r, source(l))],
            Expr::Subquery(query)
                if matches!(
                    query.kind,
                    SubqueryKind::In | SubqueryKind::Any(CompareOp::Eq)
                ) =>
            {
                let source = query.columns.first().map(|(id, _)| *id);
                Vec::from_iter(query.operand.as_ref().map(|operand| (operand, source)))
            }
            _ => return Ok(None),
        };
        for (operand, source) in equated.into_iter().filter(|(e, _)| e.as_column().is_some()) {
            let Some((_, data_type, values)) = self.0.iter().find(|(id, ..)| Some(*id) == source)
            else {
                continue;
            };
            let constant = |at| Ok(Expr::Constant(value_at(values, at, data_type)?, *data_type));
            let list: Vec<Expr> = (0..values.len()).map(constant).collect::<Result<_>>()?;
            return Ok(Some(if list.is_empty() {
                Expr::bool(false)
            } else {
                Expr::InList(Box::new(operand.clone()), list)
            }));
        }
        Ok(None)
    }
}

/// Whether `list` can replace the condition that implies it: its subquery returns all rows of a part, and cannot fail.
fn is_equivalent(term: &Expr, list: &Expr) -> bool {
    let is_part = |e: &Expr| matches!(e, Expr::Subquery(query) if has_all_rows(&query.rel));
    let has_several = matches!(list, Expr::InList(_, values) if values.len() > 1);
    match term {
        Expr::Compare(_, left, right) => !has_several && (is_part(left) || is_part(right)),
        term => is_part(term),
    }
}

/// Whether `rel` only selects columns of a part.
fn has_all_rows(rel: &Rel) -> bool {
    match rel {
        Rel::Project { input, expressions } => {
            let passes = |(own, e): &(ColumnId, Expr)| {
                matches!(e, Expr::Column { id, .. } if id == own)
                    && input.columns().iter().any(|(id, _)| id == own)
            };
            expressions.iter().all(passes) && has_all_rows(input)
        }
        _ => matches!(rel, Rel::Virtual { .. }),
    }
}
