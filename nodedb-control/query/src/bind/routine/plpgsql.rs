//! The types that the declarations of a PL/pgSQL body name.

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::routine::Routine;
use nodedb_expr::routine::plpgsql::signature;
use nodedb_sql::build::Sql;
use nodedb_sql::plpgsql::{self, Type, compilation_context};
use nodedb_sql::sql;
use nodedb_types::datatype::{Declared, Field, RowType};
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast;

use crate::bind::{Binder, bind, collation, domain, resolve_type};
use crate::context::BindContext;

/// Checks that a new PL/pgSQL body is syntactically valid and that the types of its variables exist.
pub fn check(routine: &Routine, context: &BindContext<'_>) -> Result<()> {
    // The tree is not kept: a dump creates many routines that never run.
    let body = plpgsql::parse(&routine.source, &signature(routine))?;
    for variable in &body.variables {
        let resolved = match &variable.data_type {
            Type::Named(written) => named_type(written, context).map(drop),
            Type::RowOf(table) => row_type(table, context).map(drop),
            Type::OfColumn(table, column) => column_type(table, column, context).map(drop),
            _ => Ok(()),
        };
        let line = || compilation_context(&routine.name, variable.line);
        resolved.map_err(|failure| failure.without_position().with_context(line()))?;
    }
    Ok(())
}

/// Resolves the declared type of a PL/pgSQL variable. For a domain or a type such as `regclass`, it also returns a query
/// that casts `$1` to that type.
pub fn named_type(
    written: &ast::DataType,
    context: &BindContext<'_>,
) -> Result<(DataType, Option<Sql>)> {
    if let Ok(data_type) = resolve_type(written, context)
        && (data_type.needs_definition() || !data_type.needs_names())
    {
        return Ok((data_type, None));
    }
    let cast = ast::Expr::Cast {
        kind: ast::CastKind::Cast,
        expr: Box::new(Sql::parameter(1).expr()?),
        data_type: written.clone(),
        format: None,
    };
    let query = sql!("SELECT {}", Sql::expression(&cast));
    let bound = bind(&query.tree()?, &[], context)?;
    Ok((bound.columns()[0].data_type, Some(query)))
}

/// Resolves the PL/pgSQL type `name%ROWTYPE`.
pub fn row_type(name: &ast::ObjectName, context: &BindContext<'_>) -> Result<RowType> {
    if let Ok(DataType::Record(row)) =
        resolve_type(&ast::DataType::Custom(name.clone(), Vec::new()), context)
    {
        return Ok(row);
    }
    // A sequence, and some views of the system, define no type.
    let bound = bind(
        &sql!("SELECT * FROM {}", Sql::written(name)).tree()?,
        &[],
        context,
    )?;
    ResultColumn::row_type(bound.columns())
}

/// Resolves the PL/pgSQL type `table.column%TYPE`.
pub fn column_type(
    table: &ast::ObjectName,
    column: &str,
    context: &BindContext<'_>,
) -> Result<Field> {
    let fields = row_type(table, context)?.fields().unwrap_or_default();
    let found = fields.iter().find(|field| field.name == column);
    found.cloned().ok_or_else(|| {
        let message = format!("column \"{column}\" of relation {table} does not exist");
        Failure::new(SqlState::UndefinedColumn, message)
    })
}

/// Returns the name of the collation that a variable's declaration gives it, by a `COLLATE` clause or by a domain.
/// Returns `None` for the default collation.
pub fn declared_collation(
    variable: &plpgsql::Declaration,
    context: &BindContext<'_>,
) -> Result<Option<String>> {
    let mut binder = Binder::new(context, &[]);
    match (&variable.collation, &variable.data_type) {
        (Some(name), _) => {
            let collated =
                collation::collate(&mut binder, &ast::Expr::value(ast::Value::Null), name)?;
            Ok(collation::common_name(&binder.statement, [&collated]))
        }
        (None, Type::Named(written)) => Ok(domain::collation_of(
            context,
            binder.declared_type(written)?,
        )),
        _ => Ok(None),
    }
}

/// Returns, for each parameter of a routine, the domain that it is declared with.
pub fn parameter_domains(routine: &Routine, context: &BindContext<'_>) -> Vec<Option<Declared>> {
    let binder = Binder::new(context, &[]);
    routine
        .parameters
        .iter()
        .map(|own| binder.domain_of(&own.declared))
        .collect()
}
