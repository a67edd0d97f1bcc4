//! `ROWS FROM`, `SUMMARIZE`, and the calls in `FROM` that have a syntax of their own.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::name::{PG_CATALOG, schema_and_name};
use nodedb_expr::rel::{JoinKind, Query, Rel, SortKey};
use nodedb_sql::extension::clauses::{RowsFrom, TableCall};
use nodedb_types::{DataType, Failure, RelationName, Result, Value};
use sqlparser::ast;

use super::aggregate::{Grouping, Keys};
use super::from::named;
use super::name::{NamedColumn, NamedRelation, Scope, fold_case};
use super::select::{output_name, summary};
use super::set::{expanded, no_columns};
use super::state::Nesting;
use super::{Binder, resolve};

/// Binds a call in `FROM`.
pub(super) fn call(binder: &mut Binder<'_>, call: &TableCall<'_>) -> Result<(Rel, NamedRelation)> {
    if let Some(rows) = system_view(binder, call)? {
        return Ok(rows);
    }
    if call.arguments.is_empty() {
        let (schema, function, _) = schema_and_name(call.name)?;
        if let Some(value) = super::end_user::auth_value(binder, schema.as_deref(), &function) {
            return single_value(binder, value?, function, call);
        }
    }
    match call.special() {
        Some(written) => {
            let value = binder.beside(written)?;
            single_value(binder, value, output_name(written), call)
        }
        None => binder.table_function(call.name, call.arguments, call.with_ordinality, call.alias),
    }
}

/// Functions without arguments, each with the system view that has the same rows, and the column that the view adds.
const SYSTEM_VIEWS: [(&str, &str, Option<&str>); 8] = [
    (
        "pg_available_extension_versions",
        "pg_available_extension_versions",
        Some("installed"),
    ),
    (
        "pg_available_extensions",
        "pg_available_extensions",
        Some("installed_version"),
    ),
    ("pg_cursor", "pg_cursors", None),
    ("pg_lock_status", "pg_locks", None),
    ("pg_prepared_statement", "pg_prepared_statements", None),
    ("pg_show_all_settings", "pg_settings", None),
    ("pg_timezone_abbrevs", "pg_timezone_abbrevs", None),
    ("pg_timezone_names", "pg_timezone_names", None),
];

/// Binds a call of one of [`SYSTEM_VIEWS`] as its view. Returns `None` for another call.
fn system_view(
    binder: &mut Binder<'_>,
    call: &TableCall<'_>,
) -> Result<Option<(Rel, NamedRelation)>> {
    if !call.arguments.is_empty() || call.with_ordinality {
        return Ok(None);
    }
    let (schema, function, _) = schema_and_name(call.name)?;
    let is_built_in = schema.is_none_or(|schema| schema == PG_CATALOG);
    let found = SYSTEM_VIEWS
        .iter()
        .find(|own| is_built_in && own.0 == function);
    let Some((_, view, added)) = found else {
        return Ok(None);
    };
    let view = RelationName::new(PG_CATALOG, *view);
    let Some((rel, relation)) = binder.system_relation(&view, (call.name, None))? else {
        return Ok(None);
    };
    let mut columns = relation.columns;
    columns.retain(|column| Some(column.name.as_str()) != *added);
    Ok(Some((rel, named(function, columns, call.alias)?)))
}

/// The one row of an expression such as `CAST(…)` or `current_date`. `name` is its name without an alias.
fn single_value(
    binder: &mut Binder<'_>,
    value: Expr,
    name: String,
    call: &TableCall<'_>,
) -> Result<(Rel, NamedRelation)> {
    let name = call.alias.map_or(name, |alias| fold_case(&alias.name));
    let value = binder.resolve_unknown(value)?;
    let (id, data_type) = (binder.column_of(&value), value.data_type());
    let mut expressions = vec![(id, value)];
    let ordinality = call.with_ordinality.then(|| NamedColumn {
        name: "ordinality".to_owned(),
        id: binder.column_id(),
        data_type: DataType::Int8,
    });
    if let Some(own) = &ordinality {
        expressions.push((own.id, Expr::Constant(Value::Int8(1), DataType::Int8)));
    }
    let input = Box::new(no_columns());
    let rel = Rel::Project { input, expressions };
    let (rel, mut columns) = match data_type {
        DataType::Record(_) => binder.spread_row(rel, Expr::column(id, data_type))?,
        _ => (
            rel,
            vec![NamedColumn {
                name: name.clone(),
                id,
                data_type,
            }],
        ),
    };
    columns.extend(ordinality);
    Ok((rel, named(name, columns, call.alias)?))
}

/// Binds `ROWS FROM` as a full join of its calls on the numbers of their rows.
pub(super) fn bind(binder: &mut Binder<'_>, rows: &RowsFrom<'_>) -> Result<(Rel, NamedRelation)> {
    if let [only @ TableCall { alias: None, .. }] = &rows.calls[..] {
        return call(
            binder,
            &TableCall {
                with_ordinality: rows.with_ordinality,
                alias: rows.alias,
                ..*only
            },
        );
    }
    let mut all: Option<(Rel, Expr)> = None;
    let (mut columns, mut name) = (Vec::new(), None);
    for own in &rows.calls {
        let (right, mut relation) = call(
            binder,
            &TableCall {
                with_ordinality: true,
                ..*own
            },
        )?;
        let number = relation
            .columns
            .pop()
            .ok_or_else(|| Failure::internal("rows without numbers"))?;
        let number = Expr::column(number.id, number.data_type);
        columns.append(&mut relation.columns);
        name.get_or_insert(relation.name);
        all = Some(match all {
            None => (right, number),
            Some((left, before)) => {
                let on = Expr::Compare(
                    CompareOp::Eq,
                    Box::new(before.clone()),
                    Box::new(number.clone()),
                );
                let joined = Rel::Join {
                    kind: JoinKind::Full,
                    left: Box::new(left),
                    right: Box::new(right),
                    on,
                };
                (joined, Expr::Coalesce(vec![before, number], DataType::Int8))
            }
        });
    }
    let (joined, number) = all.ok_or_else(|| Failure::internal("ROWS FROM without a call"))?;
    let (id, data_type) = (binder.column_id(), DataType::Int8);
    let kept = columns
        .iter()
        .map(|own| (own.id, Expr::column(own.id, own.data_type)));
    let expressions = kept.chain([(id, number)]).collect();
    let rel = Rel::Sort {
        input: Box::new(Rel::Project {
            input: Box::new(joined),
            expressions,
        }),
        keys: vec![SortKey {
            expr: Expr::column(id, data_type),
            descending: false,
            nulls_first: false,
        }],
    };
    if rows.with_ordinality {
        columns.push(NamedColumn {
            name: "ordinality".to_owned(),
            id,
            data_type,
        });
    }
    Ok((rel, named(name.unwrap_or_default(), columns, rows.alias)?))
}

/// Binds `(SUMMARIZE query) alias`. The query is bound like any subquery, so privileges, policies and masks apply.
pub(super) fn summarize(
    binder: &mut Binder<'_>,
    query: &ast::Query,
    alias: Option<&ast::TableAlias>,
) -> Result<(Rel, NamedRelation)> {
    let input = binder.isolated(|binder| binder.query(query))?;
    binder.statement.searches.note_derived(&input.rel);
    let scope = Scope {
        relations: vec![named(String::new(), summary::input_columns(&input), None)?],
        merged: Vec::new(),
    };
    binder.levels.push(Nesting::Select);
    binder.levels.scopes.push(scope);
    let bound = resolve::unresolved(binder, |binder| statistics(binder, input));
    binder.levels.scopes.pop();
    binder.levels.pop();
    let Query { rel, columns } = bound?;
    let columns = columns.into_iter().map(|(id, column)| NamedColumn {
        name: column.name,
        id,
        data_type: column.data_type,
    });
    Ok((rel, named(String::new(), columns.collect(), alias)?))
}

/// Aggregates the rows of `input`, whose columns are in scope, and expands the result to a row for each column.
fn statistics(binder: &mut Binder<'_>, input: Query) -> Result<Query> {
    binder.levels.current.grouping = Some(Grouping::default());
    let (mut sets, mut items) = (Vec::new(), Vec::new());
    for (name, e) in summary::select_list(&input)? {
        let item = binder.with_sets(&mut sets, |binder| binder.typed(&e))?;
        items.push((name, item));
    }
    let calls = binder.levels.current.grouping.take().unwrap_or_default();
    let rel = binder.aggregate(input.rel, Keys::default(), calls, Vec::new(), &[])?;
    binder.finish_select(expanded(rel, sets), items, Vec::new(), false, None)
}
