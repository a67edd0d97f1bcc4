//! A query of text search that stands in `FROM`, as in `FROM pages, to_tsquery('cat') q WHERE words @@ q`.
//!
//! The join with its one row becomes a column beside the other side. Conditions then have a constant, and an index can
//! narrow them.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{JoinKind, Rel};
use nodedb_types::datatype::table::tsquery::TSQUERY;

/// The column and the value of a relation that is one constant `tsquery`.
fn constant(rel: &Rel) -> Option<(ColumnId, Expr)> {
    match rel {
        Rel::Values { columns, rows }
            if let ([(id, TSQUERY)], [row]) = (&columns[..], &rows[..]) =>
        {
            row.first()
                .filter(|e| e.constant().is_some())
                .map(|e| (*id, e.clone()))
        }
        _ => None,
    }
}

pub(super) fn inline(rel: &mut Rel) {
    rel.inputs_mut().into_iter().for_each(inline);
    let Rel::Join {
        kind: JoinKind::Inner,
        left,
        right,
        on,
    } = rel
    else {
        return;
    };
    let (query, other) = match (constant(left), constant(right)) {
        (_, Some(query)) => (query, left),
        (Some(query), _) if !right.outer_columns().contains(&(query.0, TSQUERY)) => (query, right),
        _ => return,
    };
    let kept = other
        .columns()
        .into_iter()
        .map(|(id, of)| (id, Expr::column(id, of)));
    let projected = Rel::Project {
        expressions: kept.chain([query]).collect(),
        input: other.clone(),
    };
    *rel = Rel::Filter {
        input: Box::new(projected),
        predicate: on.clone(),
    };
}
