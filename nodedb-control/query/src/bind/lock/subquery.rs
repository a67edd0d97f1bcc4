//! Locking clauses in subqueries, `WITH` queries and views.

use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::function::record::FIELD_AT;
use nodedb_expr::rel::recursion::is_in_recursion;
use nodedb_expr::rel::{Query, Rel, SetCall, SetCallKind};
use nodedb_expr::routine::Callee;
use nodedb_planner::plan::Command;
use nodedb_types::datatype::RowType;
use nodedb_types::{DataType, Failure, Result, Value};
use sqlparser::ast;

use super::{lock_template, without_clauses};
use crate::bind::record::call;
use crate::bind::set::no_columns;
use crate::bind::{Binder, PartKind, Template, collation, document};

/// Binds a subquery or `WITH` query that has a locking clause. The result reads the rows that were locked.
pub(in crate::bind) fn locking_subquery(
    binder: &mut Binder<'_>,
    query: &ast::Query,
) -> Result<Query> {
    let is_checked = binder.definition.is_view() || binder.definition.is_resolving();
    if !binder.statement.effects.is_statement && !is_checked {
        return Err(Failure::unsupported("locking rows in this definition"));
    }
    let mut bound = without_clauses(binder, query)?;
    if !binder.statement.effects.is_statement {
        return Ok(bound);
    }
    if !bound.rel.outer_columns().is_empty() && !is_in_recursion(&mut bound.rel, &mut Vec::new()) {
        return for_each_outer_row(binder, bound, query);
    }
    let rows = binder.computed_first("locked rows", bound, |binder, bound| {
        Ok(Template::Lock(
            lock_template(binder, bound, query, false)?.0,
        ))
    })?;
    if let Some(part) = binder.statement.effects.parts.last_mut() {
        part.kind = PartKind::Locking;
    }
    Ok(rows)
}

/// Whether the count of a `LIMIT` or an `OFFSET` refers to an outer query.
pub(in crate::bind) fn is_correlated(count: &Expr) -> bool {
    !count.columns().is_empty()
        || count.any(|e| matches!(e, Expr::Subquery(own) if !own.rel.outer_columns().is_empty()))
}

/// Makes a correlated subquery a part that runs on demand. Returns the call of that part, with the fields of its rows.
fn for_each_outer_row(
    binder: &mut Binder<'_>,
    bound: Query,
    written: &ast::Query,
) -> Result<Query> {
    let inner = bound.columns.clone();
    let (mut template, columns) = lock_template(binder, bound, written, false)?;
    let mut values = Vec::new();
    for (id, data_type) in template.query.rel.outer_columns() {
        if !template.outer.contains(&id) {
            template.outer.push(id);
            let outer = true;
            values.push(Expr::Column {
                id,
                data_type,
                outer,
            });
        }
    }
    let counts = template.limit.iter_mut().chain(&mut template.offset);
    for count in counts.filter(|count| is_correlated(count)) {
        let id = binder.column_id();
        template.outer.push(id);
        values.push(std::mem::replace(count, Expr::column(id, DataType::Int8)));
    }
    let fields = columns.iter().map(|own| (own.name.clone(), own.data_type));
    let returns = DataType::Record(RowType::anonymous(fields)?);
    binder.pin_type(returns);
    binder.statement.calls.routines = true;
    let index = binder.add_part((Command::Select, Template::Lock(template), columns));
    let part = &mut binder.statement.effects.parts[index];
    part.kind = PartKind::Correlated;
    let callee = Callee::of_locking_subquery(part.placeholder(), index, returns);

    let expressions = Vec::from_iter(values.into_iter().map(|e| (binder.column_id(), e)));
    let arguments = expressions.iter();
    let arguments = arguments.map(|(id, e)| Expr::column(*id, e.data_type()));
    let locked = SetCall {
        kind: SetCallKind::Routine(Arc::new(callee)),
        arguments: arguments.collect(),
        returns,
    };
    let (row, input) = (binder.column_id(), Box::new(no_columns()));
    let input = Box::new(Rel::Expand {
        input: Box::new(Rel::Project { input, expressions }),
        calls: vec![(row, locked)],
    });
    let (mut expressions, mut columns) = (Vec::new(), Vec::new());
    for (at, (old, column)) in inner.into_iter().enumerate() {
        let (id, statement) = (binder.column_id(), &mut binder.statement);
        statement.columns.note_result(id, &column);
        collation::inherit(statement, id, [&Expr::column(old, column.data_type)]);
        let is_field = statement.columns.fields.contains(&old);
        document::note_field(statement, id, is_field);
        let position = Expr::Constant(Value::Int4(at as i32), DataType::Int4);
        let arguments = vec![Expr::column(row, returns), position];
        expressions.push((id, call(&FIELD_AT, arguments, column.data_type)));
        columns.push((id, column));
    }
    let rel = Rel::Project { input, expressions };
    Ok(Query { rel, columns })
}
