//! Routines in `FROM`, and the statement `CALL`.

use std::sync::Arc;

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{Query, Rel, SetCall};
use nodedb_expr::routine::{Callee, ProcedureCall, RoutineKind};
use nodedb_types::datatype::RowType;
use nodedb_types::datatype::table::pseudo::RECORD;
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast::{self, Spanned};

use super::{Choice, Chosen, inline};
use crate::bind::from::named;
use crate::bind::name::{NamedColumn, NamedRelation, fold_case};
use crate::bind::set::no_columns;
use crate::bind::{Binder, Template, collation};

/// Binds a call of a routine in `FROM`. Returns `None` if the call does not resolve to a routine.
pub(in crate::bind) fn routine_relation(
    binder: &mut Binder<'_>,
    name: &ast::ObjectName,
    arguments: &[ast::FunctionArg],
    with_ordinality: bool,
    alias: Option<&ast::TableAlias>,
) -> Result<Option<(Rel, NamedRelation)>> {
    binder.note_built_in(name);
    let routines = binder.routines_called(name)?;
    if routines.is_empty() {
        return Ok(None);
    }
    let written = binder.without_sets(|b| b.written_arguments(arguments, Binder::beside))?;
    let Choice::Routine(mut chosen) =
        binder.choose(name, &routines, written, RoutineKind::Function)?
    else {
        return Ok(None);
    };
    binder.statement.relation_id()?;
    let defined = define_columns(binder, &mut chosen.callee, alias);
    defined.map_err(|failure| binder.at(failure, name.span()))?;
    let (routine, fields) = (chosen.callee.routine.clone(), chosen.callee.columns.clone());
    if let (Some(resolver), None, Some(written)) = (
        binder.definition.resolver_mut(),
        alias,
        nodedb_expr::name::name_parts(name)?.last(),
    ) {
        resolver.keep_routine_alias(written, routine.id);
    }
    let id = binder.column_id();
    collation::inherit(&mut binder.statement, id, &chosen.arguments);
    let value = binder.as_result(Expr::column(id, chosen.callee.returns), &routine)?;
    // Any other value checks the domains of the result.
    let inlined = if matches!(value, Expr::Column { .. }) && !with_ordinality {
        inline::inlined_rows(binder, &chosen.callee, &chosen.arguments)?
    } else {
        None
    };
    let mut calls = Vec::new();
    if inlined.is_none() {
        calls.push((id, binder.routine_rows(chosen)));
    }
    let mut shown = if fields.is_empty() {
        let own = routine.outputs().next().and_then(|p| p.name.clone());
        let own = own.or_else(|| alias.map(|alias| fold_case(&alias.name)));
        vec![(own.unwrap_or_else(|| routine.name.to_string()), value)]
    } else {
        binder.row_fields(value)?
    };
    if with_ordinality {
        let id = binder.column_id();
        calls.push((id, SetCall::ordinality()));
        shown.push(("ordinality".to_owned(), Expr::column(id, DataType::Int8)));
    }
    let (mut columns, mut expressions) = (Vec::new(), Vec::new());
    for (name, e) in shown {
        let (id, data_type) = (binder.column_of(&e), e.data_type());
        expressions.push((id, e));
        columns.push(NamedColumn {
            name,
            id,
            data_type,
        });
    }
    let input = Box::new(if let Some((body, values)) = inlined {
        for (at, value) in values.into_iter().enumerate() {
            (columns[at].data_type, expressions[at].1) = (value.data_type(), value);
        }
        body
    } else {
        let input = Box::new(no_columns());
        Rel::Expand { input, calls }
    });
    let mut relation = named(routine.name.to_string(), columns, alias)?;
    relation.scalar = fields.is_empty() && !with_ordinality;
    Ok(Some((Rel::Project { input, expressions }, relation)))
}

/// Gives a function that returns `record` the columns that its alias defines.
fn define_columns(
    binder: &mut Binder<'_>,
    callee: &mut Callee,
    alias: Option<&ast::TableAlias>,
) -> Result<()> {
    let mut columns = Vec::new();
    for column in alias.iter().flat_map(|alias| &alias.columns) {
        if let Some(written) = &column.data_type {
            columns.push((fold_case(&column.name), binder.resolve_type(written)?));
        }
    }
    let rule = match (callee.returns == RECORD, columns.is_empty()) {
        (false, true) => return Ok(()),
        (true, false) => {
            callee.returns = DataType::Record(RowType::anonymous(columns.clone())?);
            callee.columns = columns;
            return Ok(());
        }
        (true, true) => "required for functions returning \"record\"",
        _ if callee.columns.is_empty() => "only allowed for functions returning \"record\"",
        _ if callee.routine.outputs().count() > 1 => "redundant for a function with OUT parameters",
        _ => "redundant for a function returning a named composite type",
    };
    let message = format!("a column definition list is {rule}");
    Err(Failure::new(SqlState::SyntaxError, message))
}

/// Binds `CALL`. Returns a query that computes the arguments, the procedure's result columns, and the call itself.
pub(in crate::bind) fn procedure_call(
    binder: &mut Binder<'_>,
    call: &ast::Function,
) -> Result<(Template, Vec<ResultColumn>, ProcedureCall)> {
    let arguments = match &call.args {
        ast::FunctionArguments::List(list)
            if list.duplicate_treatment.is_none()
                && list.clauses.is_empty()
                && call.over.is_none()
                && call.filter.is_none() =>
        {
            &list.args
        }
        _ => return Err(Failure::new(SqlState::SyntaxError, "syntax error in CALL")),
    };
    let routines = binder.routines_called(&call.name)?;
    let written = binder.written_arguments(arguments, Binder::beside)?;
    if written.values.iter().any(Expr::has_subquery) {
        let message = "cannot use subquery in CALL argument";
        return Err(Failure::new(SqlState::FeatureNotSupported, message));
    }
    let choice = binder.choose(&call.name, &routines, written, RoutineKind::Procedure)?;
    let Choice::Routine(Chosen {
        callee,
        arguments,
        positions,
    }) = choice
    else {
        return Err(Failure::internal("a CALL without a procedure"));
    };
    let column = |name: &str, data_type| ResultColumn::plain(name.to_owned(), data_type);
    let expressions: Vec<_> = arguments
        .into_iter()
        .map(|e| (binder.column_id(), e))
        .collect();
    let columns = expressions
        .iter()
        .map(|(id, e)| (*id, column("", e.data_type())));
    let (columns, input) = (columns.collect(), Box::new(no_columns()));
    let rel = Rel::Project { input, expressions };
    let (template, _) = binder.read_template(Query { rel, columns })?;
    let parameters = callee.routine.parameters.iter().enumerate();
    let outputs = parameters.filter(|(_, parameter)| parameter.mode.is_output());
    let outputs = outputs.map(|(at, _)| positions.iter().position(|known| *known == at));
    let shown = callee
        .columns
        .iter()
        .map(|(name, t)| column(name, *t))
        .collect();
    let outputs = outputs.collect();
    let callee = Arc::new(callee);
    Ok((template, shown, ProcedureCall { callee, outputs }))
}
