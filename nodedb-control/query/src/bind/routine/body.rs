//! Bodies in SQL: what their last statement must return, and the checks at `CREATE`.

use std::sync::Arc;

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::coercion::casts_on_assignment;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::routine::{Callee, Form, Routine, RoutineKind};
use nodedb_expr::volatility::Volatility;
use nodedb_planner::plan::Projection;
use nodedb_sql::parse::Statement;
use nodedb_types::datatype::table::pseudo::RECORD;
use nodedb_types::datatype::{Declared, RowType};
use nodedb_types::{DataType, Failure, Result, SqlState, budget};
use sqlparser::ast;

use super::overload::Actual;
use crate::bind::resolve::Resolver;
use crate::bind::{Binder, Variables, bind_with, domain, lock};
use crate::context::BindContext;

impl Variables {
    /// Returns the arguments of a routine as variables. `OLD` and `NEW` of a rule are not qualified with its name.
    pub fn of_routine(routine: &Routine, callee: &Callee) -> Variables {
        let mut all = Variables::of_arguments(&routine.name, callee.inputs());
        if routine.kind == RoutineKind::Rule {
            all.list.iter_mut().for_each(|own| own.label = None);
        }
        all
    }

    /// Returns the arguments of the SQL routine `callee` as variables, for binding one statement of its body. Set
    /// `is_result` for the statement that produces the return value: it is limited to one row unless a set is returned.
    pub fn of_callee(callee: &Callee, is_result: bool) -> Result<Arc<Variables>> {
        let make = |is_result| {
            Arc::new(Variables {
                is_resolved: callee.routine.form != Form::Quoted,
                rows_max: (is_result && !callee.routine.returns_set).then_some(1),
                ..Variables::of_routine(&callee.routine, callee)
                    .with_collation(callee.collation.as_ref())
            })
        };
        let both = callee.compiled.get_or_try(|| Ok([false, true].map(make)))?;
        Ok(both[usize::from(is_result)].clone())
    }
}

/// Builds the projection that turns a row of a SQL routine's last statement into a single column, the return value.
/// `columns` are that statement's result columns. Fails with 42P13 if they do not match the return type.
pub fn result_of(
    callee: &Callee,
    columns: Option<&[ResultColumn]>,
    context: &BindContext<'_>,
) -> Result<Projection> {
    let mismatch = |detail: String| {
        let declared = if callee.routine.outputs().count() > 1 || callee.routine.returns.is(RECORD)
        {
            "record".into()
        } else {
            callee.returns.plain_name()
        };
        let message = format!("return type mismatch in function declared to return {declared}");
        Err(Failure::new(SqlState::InvalidFunctionDefinition, message).with_detail(detail))
    };
    let Some(columns) = columns else {
        let detail = "Function's final statement must be SELECT or INSERT/UPDATE/DELETE RETURNING.";
        return mismatch(detail.to_owned());
    };
    let mut binder = Binder::new(context, &[]);
    let value = |(column, at): (&ResultColumn, u32)| Expr::column(ColumnId(at), column.data_type);
    let mut values: Vec<Expr> = columns.iter().zip(0..).map(value).collect();
    let is_procedure = callee.routine.kind == RoutineKind::Procedure;
    let result = match (callee.returns, columns) {
        (DataType::Record(_), [only])
            if !is_procedure
                && matches!(only.data_type, DataType::Record(_))
                && casts_on_assignment(only.data_type, callee.returns) =>
        {
            let row = binder.coerce(values.remove(0), callee.returns)?;
            if only.data_type != callee.returns && domain::is_of_relation(callee.returns) {
                checked(&mut binder, row, callee.returns.into())?
            } else {
                row
            }
        }
        (returns, _) if returns == RECORD => {
            let fields = columns.iter().map(|c| (c.name.clone(), c.data_type));
            let row = binder.make_row(RowType::anonymous(fields)?, values)?;
            binder.coerce(row, RECORD)?
        }
        (DataType::Record(row), _) => {
            for (at, (given, (_, wanted))) in columns.iter().zip(&callee.columns).enumerate() {
                if !casts_on_assignment(given.data_type, *wanted) {
                    let (given, wanted) = (given.data_type.plain_name(), wanted.plain_name());
                    let number = at + 1;
                    return mismatch(format!(
                        "Final statement returns {given} instead of {wanted} at column {number}."
                    ));
                }
            }
            if columns.len() != callee.columns.len() {
                let amount = if columns.len() > callee.columns.len() {
                    "many"
                } else {
                    "few"
                };
                return mismatch(format!("Final statement returns too {amount} columns."));
            }
            let fields = row
                .fields()
                .filter(|_| domain::is_of_relation(callee.returns));
            let fields = fields.unwrap_or_default();
            for ((value, column), field) in values.iter_mut().zip(columns).zip(fields.iter()) {
                if field.declared().has_domain() && column.declared() != field.declared() {
                    let converted = binder.coerce(value.clone(), field.data_type)?;
                    *value = checked(&mut binder, converted, field.declared())?;
                }
            }
            binder.make_row(row, values)?
        }
        (to, [only]) if casts_on_assignment(only.data_type, to) => {
            let value = binder.coerce(values.remove(0), to)?;
            match binder
                .domain_of(&callee.routine.returns)
                .filter(|own| *own != only.declared())
            {
                Some(Declared {
                    domain: Some(id),
                    is_domain_array: false,
                    ..
                }) => domain::not_null_in(context, value, id)?,
                _ => value,
            }
        }
        (_, [only]) => {
            return mismatch(format!(
                "Actual return type is {}.",
                only.data_type.plain_name()
            ));
        }
        _ => return mismatch("Final statement must return exactly one column.".to_owned()),
    };
    let column = ResultColumn::plain(String::new(), result.data_type());
    Ok(Projection::new(vec![column], vec![result]))
}

/// Adds the checks of the domains in `declared` to a value that becomes a table's row or a field of it. The caller of a
/// routine checks all other results, but a table's row may be one that the table has.
fn checked(binder: &mut Binder<'_>, value: Expr, declared: Declared) -> Result<Expr> {
    let checked = domain::in_declared(binder, value, declared)?;
    let needs_session = checked.any(|e| match e {
        Expr::Call { function, .. } => function.volatility != Volatility::Immutable,
        other => matches!(other, Expr::Access { .. } | Expr::Routine { .. }),
    });
    if needs_session {
        let what = "a result that must be converted to this domain in a table's row type";
        return Err(Failure::unsupported(what).with_hint("Cast the value to the domain."));
    }
    Ok(checked)
}

/// Validates the body of a SQL routine as far as possible without calling it. The routine is already in the catalog, so the
/// body may be recursive.
pub fn check_body(routine: &Arc<Routine>, context: &BindContext<'_>) -> Result<()> {
    let statements = routine.statements().map_err(Failure::without_position)?;
    if routine.is_polymorphic() {
        return Ok(());
    }
    let check = || {
        let mut binder = Binder::new(context, &[]);
        let callee = binder.callee(routine.clone(), Actual::default())?;
        let mut columns = None;
        for parsed in statements.iter() {
            columns = match &parsed.statement {
                Statement::Sql(statement) => {
                    let mut variables = Variables::of_callee(&callee, false)?;
                    Arc::make_mut(&mut variables).is_only_checked = true;
                    let bound = bind_with(statement, &variables, context)?;
                    let is_call = matches!(**statement, ast::Statement::Call(_));
                    Some(bound.columns).filter(|columns| !columns.is_empty() && !is_call)
                }
                Statement::SetConfig(set) => {
                    Some(vec![
                        ResultColumn::plain(String::new(), DataType::Text(None));
                        set.names.len()
                    ])
                }
                _ => None,
            };
        }
        if callee.returns_void() {
            Ok(())
        } else {
            result_of(&callee, columns.as_deref(), context).map(drop)
        }
    };
    let context =
        |failure: Failure| failure.with_context(format!("SQL function \"{}\"", routine.name));
    budget::scope(check).map_err(|failure| context(failure.without_position()))
}

/// Returns the SQL text of one statement of an unquoted routine body, with its names resolved. Adds the objects that the
/// statement references to [`Routine::requires`].
pub(super) fn resolved(
    routine: &mut Routine,
    statement: &ast::Statement,
    context: &BindContext<'_>,
) -> Result<String> {
    let mut binder = Binder::new(context, &[]);
    let callee = binder.callee(Arc::new(routine.clone()), Actual::default())?;
    let variables = Variables::of_routine(routine, &callee);
    binder.statement.variables.in_scope = Some(Arc::new(variables));
    binder.definition.begin().resolver = Some(Resolver::with_every_schema());
    bind_statement(&mut binder, statement)?;
    let requires = &mut routine.requires;
    requires.routines.extend(binder.statement.routines.named());
    requires
        .relations
        .extend(binder.source.reads.into_iter().map(|(name, _)| name));
    requires.relations.extend(binder.statement.rows.used);
    if requires.relations.iter().any(|name| name.is_temporary()) {
        return Err(Failure::unsupported(
            "a temporary table in an unquoted function body",
        ));
    }
    Ok(binder.definition.take_edits().text(statement))
}

/// Binds the stored statements of an unquoted routine body, and adds the routines that they call to `binder`.
pub(super) fn bind_stored(binder: &mut Binder<'_>, routine: &Arc<Routine>) -> Result<()> {
    for parsed in routine.statements()?.iter() {
        let Statement::Sql(statement) = &parsed.statement else {
            continue;
        };
        let mut own = Binder::new(binder.context, &[]);
        let callee = own.callee(routine.clone(), Actual::default())?;
        own.statement.variables.in_scope = Some(Variables::of_callee(&callee, false)?);
        own.definition.begin().resolver = Some(Resolver::with_every_schema());
        bind_statement(&mut own, statement)?;
        binder
            .statement
            .routines
            .called
            .append(&mut own.statement.routines.called);
    }
    Ok(())
}

fn bind_statement(binder: &mut Binder<'_>, statement: &ast::Statement) -> Result<()> {
    match statement {
        ast::Statement::Query(query) if nodedb_sql::query::writes(query) => {
            binder.behind_with(query).map(drop)?;
        }
        ast::Statement::Query(query) if !query.locks.is_empty() => {
            lock::locking(binder, query).map(drop)?
        }
        ast::Statement::Query(query) => binder.query(query).map(drop)?,
        write => binder.write(write).map(drop)?,
    }
    Ok(())
}
