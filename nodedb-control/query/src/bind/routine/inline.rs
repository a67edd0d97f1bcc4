//! Inlining: a function in SQL whose body is one expression is replaced by that expression. In `FROM`, a
//! set-returning function whose body is one query is replaced by that query.
//!
//! The cores can then evaluate it and indexes can answer it. A function is not inlined if that could change a result:
//! it has other rights or settings than its caller, or an argument could not be evaluated once for each use.
//!
//! A function may be declared `IMMUTABLE` although its body depends on the session. It stays a call wherever its results are
//! stored, and in the queries that could read them (decision 0105).

use std::mem::{replace, take};
use std::sync::Arc;

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::coercion::casts_on_assignment;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::name::denied;
use nodedb_expr::rel::{Query, Rel};
use nodedb_expr::routine::{Callee, Form, Language, Routine};
use nodedb_sql::parse::Statement;
use nodedb_sql::query::is_bare_select;
use nodedb_types::access::{Access, ObjectKind, Privilege};
use nodedb_types::datatype::Declared;
use nodedb_types::datatype::table::timetz::TIMETZ;
use nodedb_types::datetime::TimeZone;
use nodedb_types::name::{PUBLIC, SearchPath};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, SelectItem, SetExpr};

use crate::bind::derived::is_fixed;
use crate::bind::from::named;
use crate::bind::name::{NamedColumn, Scope};
use crate::bind::state::Source;
use crate::bind::{Binder, Variables, collation, document, read_scope, set_config};
use crate::context::BindContext;

/// Levels of functions that are inlined into each other. Deeper ones are called.
const DEPTH_MAX: usize = 8;

/// Inlines a SQL function: returns its body with the arguments substituted. Returns `None` if the function must be
/// called instead.
pub(super) fn inlined(
    binder: &mut Binder<'_>,
    callee: &Callee,
    arguments: &[Expr],
) -> Result<Option<Expr>> {
    let (routine, inlining) = (&callee.routine, &binder.statement.routines.inlining);
    let attributes = &routine.attributes;
    if !may_replace_call(binder, routine, arguments)
        || matches!(callee.returns, DataType::Record(_))
        || inlining.len() >= DEPTH_MAX
        || inlining.contains(&routine.id)
        || !authors_have(
            binder,
            &routine.access,
            ObjectKind::Routine,
            Privilege::Execute,
        )
    {
        return Ok(None);
    }
    let state = &binder.statement.routines;
    let claims = routine.is_immutable() && !state.is_probing;
    let is_stored = state.is_of_row && !state.is_of_check;
    if claims && is_stored && depends_on_session(binder, callee) {
        return Ok(None);
    }
    let mut failure = None;
    let Some(body) = body_expression(binder, callee, None, &mut failure) else {
        // A schema change finds out by this error that it would break the rules of a table (C1).
        let failure = failure.filter(|own| {
            binder.statement.routines.is_of_row
                && is_broken(routine, own)
                && !needs_session_path(binder, callee)
        });
        let state = &binder.statement.routines;
        return match failure {
            Some(failure) if state.inlining.is_empty() => {
                let what = format!(
                    "a rule of a table that calls the invalid function {}",
                    routine.name
                );
                Err(Failure::unsupported(what).with_detail(failure.message()))
            }
            Some(failure) => Err(failure),
            None => Ok(None),
        };
    };
    let may_depend =
        |e: &Expr| !is_fixed(e) || e.data_type().has_time_zone() || e.data_type() == TIMETZ;
    if claims
        && !is_stored
        && body.any(may_depend)
        && has_stored_results(binder, routine)
        && depends_on_session(binder, callee)
    {
        return Ok(None);
    }
    let mut body = body.transform(&mut |part| match part {
        Expr::Parameter(at, _) => binder.copy(&arguments[at]),
        Expr::Column { id, .. } => binder.copy(&arguments[id.0 as usize]),
        other => Ok(other),
    })?;
    if attributes.is_strict && !arguments.is_empty() {
        let nulls = arguments.iter().map(|e| Expr::IsNull(Box::new(e.clone())));
        let null = Expr::Constant(Value::Null, callee.returns);
        body = Expr::Case {
            branches: vec![(Expr::Or(nulls.collect()), null)],
            otherwise: Box::new(body),
            data_type: callee.returns,
        };
    }
    // The result has the declared type, and is no field any more.
    if body.data_type() != callee.returns || document::is_field(&binder.statement, &body) {
        body = Expr::Cast {
            operand: Box::new(body),
            to: callee.returns,
            explicit: true,
        };
    }
    Ok(Some(collation::as_call(&binder.statement, body, arguments)))
}

/// Whether a body would run with the rights and settings of its caller, and each argument can be copied into it.
fn may_replace_call(binder: &Binder<'_>, routine: &Routine, arguments: &[Expr]) -> bool {
    let is_copied = |e: &Expr| {
        let is_costly = e.is_volatile() || e.has_subquery() || e.calls_routine();
        !is_costly && !document::is_field(&binder.statement, e)
    };
    routine.language == Language::Sql
        && !routine.attributes.is_security_definer
        && routine.attributes.settings.is_empty()
        && arguments.iter().all(is_copied)
}

/// Inlines a set-returning SQL function in `FROM`, like a lateral subquery. Returns its query, and the value of each result
/// column over that query's columns. Returns `None` if the function must be called instead.
pub(super) fn inlined_rows(
    binder: &mut Binder<'_>,
    callee: &Callee,
    arguments: &[Expr],
) -> Result<Option<(Rel, Vec<Expr>)>> {
    let routine = &callee.routine;
    if !routine.returns_set
        || routine.is_volatile()
        || routine.attributes.is_strict
        || callee.collation.is_some()
        || !may_replace_call(binder, routine, arguments)
        || !is_in_plain_statement(binder)
    {
        return Ok(None);
    }
    let statements = routine.statements().ok();
    let written = match statements.as_ref().map(|all| &all[..]) {
        Some([only]) => only_query(&only.statement),
        _ => None,
    };
    let is_read = |own: &&ast::Query| own.locks.is_empty() && !nodedb_sql::query::writes(own);
    let Some(written) = written.filter(is_read) else {
        return Ok(None);
    };
    // A binder cannot undo a failure. So another one tries first, and leaves all errors to the call.
    let mut trial = Binder::new(binder.context, &[]);
    (trial.statement.expressions, trial.depth) = (binder.statement.expressions, binder.depth);
    let path = trial.source.path.clone();
    let Ok((tried, _)) = body_query(&mut trial, callee, written, &path) else {
        return Ok(None);
    };
    let (found, calls) = (&trial.statement, &trial.statement.calls);
    let is_lateral = arguments.iter().any(|e| !e.columns().is_empty());
    if calls.routines
        || calls.sequences
        || calls.locks
        || calls.row_locks
        // Another routine of the statement could change a setting that the body reads.
        || found.reads_catalog && binder.statement.calls.routines
        || !found.searches.extras.is_empty()
        || found.permissions.check().is_err()
        || trial.check_markers().is_err()
        || tried.rel.is_volatile()
        || !is_like_subquery(&tried.rel, is_lateral)
        || results(callee, &tried).is_none()
    {
        return Ok(None);
    }
    let (mut query, slots) = body_query(binder, callee, written, &path)?;
    query.rel.map_expressions(&mut |part| match part {
        Expr::Parameter(at, _) => binder.copy(&arguments[slots[at]]),
        other => Ok(other),
    })?;
    Ok(results(callee, &query).map(|values| (query.rel, values)))
}

/// Whether the binder is in the text of a statement that will run, where tables are read as a call would read them. That
/// excludes definitions, which have other rights, and clauses that would spread to the tables of a body.
fn is_in_plain_statement(binder: &mut Binder<'_>) -> bool {
    let (source, statement) = (&binder.source, &binder.statement);
    let (effects, inputs) = (&statement.effects, &binder.context.session.inputs);
    let is_in_definition = source.is_stored
        || source.view.is_some()
        || !source.guarding.is_empty()
        || statement.routines.is_of_row
        || binder.definition.is_resolving()
        || inputs.schema_change_us.is_some();
    effects.is_statement
        && !is_in_definition
        && !inputs.is_restricted
        && !effects.locks_rows
        && effects.system_time.is_none()
        && !statement.rows.collations.has_parameters()
        && !set_config::may_change_settings(binder)
}

/// Binds the query of a body, which sees no name of the statement. Each argument that it uses becomes a parameter. Also
/// returns the position of the argument behind each parameter.
fn body_query(
    binder: &mut Binder<'_>,
    callee: &Callee,
    written: &ast::Query,
    path: &Arc<SearchPath>,
) -> Result<(Query, Vec<usize>)> {
    let in_scope = Some(Variables::of_callee(callee, false)?);
    let source = replace(&mut binder.source, Source::new(path.clone()));
    let levels = take(&mut binder.levels);
    let parameters = take(&mut binder.statement.parameters);
    let variables = take(&mut binder.statement.variables);
    let materialized = take(&mut binder.statement.materialized);
    binder.statement.variables.in_scope = in_scope;
    let bound = binder.nested(|binder| binder.query(written));
    (binder.source, binder.levels) = (source, levels);
    binder.statement.parameters = parameters;
    binder.statement.materialized = materialized;
    let uses = replace(&mut binder.statement.variables, variables).uses;
    if uses.iter().any(|used| used.field.is_some()) {
        return Err(Failure::unsupported("inlining a field of an argument"));
    }
    Ok((bound?, uses.iter().map(|used| used.slot).collect()))
}

/// Whether a body can stand in a join like any subquery. A call keeps the order of its rows, but a join may not. With
/// `is_lateral`, the parameters become references to an outer row, which only some places allow.
fn is_like_subquery(rel: &Rel, is_lateral: bool) -> bool {
    let takes_references = match rel {
        Rel::Filter { .. } | Rel::Project { .. } | Rel::Join { .. } | Rel::Aggregate { .. } => true,
        Rel::Scan(_)
        | Rel::Values { .. }
        | Rel::SetOperation { .. }
        | Rel::Distinct { on: None, .. }
        | Rel::Limit { .. } => false,
        _ => return false,
    };
    let is_misplaced = |e: &Expr| {
        e.any(|part| match part {
            Expr::Parameter(..) => !takes_references,
            Expr::Subquery(subquery) => has_parameter(&subquery.rel),
            _ => false,
        })
    };
    let mut inputs = rel.inputs().into_iter();
    let has_misplaced = is_lateral && rel.expressions().into_iter().any(is_misplaced);
    !has_misplaced
        && !rel.checks_moment()
        && inputs.all(|input| is_like_subquery(input, is_lateral))
}

fn has_parameter(rel: &Rel) -> bool {
    let is_found = |part: &Expr| match part {
        Expr::Subquery(subquery) => has_parameter(&subquery.rel),
        other => matches!(other, Expr::Parameter(..)),
    };
    rel.expressions().into_iter().any(|e| e.any(is_found))
        || rel.inputs().into_iter().any(has_parameter)
}

/// Returns the result columns of a function over the columns of its query. Returns `None` if one needs a conversion that
/// could change or refuse a value.
fn results(callee: &Callee, query: &Query) -> Option<Vec<Expr>> {
    let wanted: Vec<Declared> = match callee.returns {
        DataType::Record(row) => row.fields()?.iter().map(|own| own.declared()).collect(),
        other => vec![other.into()],
    };
    let value = |((id, column), to): (&(ColumnId, ResultColumn), &Declared)| {
        let (from, plain) = (column.data_type, to.data_type.unrounded());
        let value = Expr::column(*id, from);
        let is_checked = to.has_domain() || plain != to.data_type;
        match (from, plain) {
            (DataType::Record(_), _) => None,
            _ if is_checked && column.declared() != *to => None,
            _ if from == plain => Some(value),
            (DataType::Text(_), DataType::Text(None))
            | (DataType::Int2, DataType::Int4)
            | (DataType::Int2 | DataType::Int4, DataType::Int8) => Some(Expr::Cast {
                operand: Box::new(value),
                to: plain,
                explicit: false,
            }),
            _ => None,
        }
    };
    let values = query.columns.iter().zip(&wanted).map(value);
    let values = values.collect::<Option<Vec<_>>>();
    values.filter(|_| !wanted.is_empty() && query.columns.len() == wanted.len())
}

/// Whether a table may have an index or a generated column that calls a routine.
fn has_stored_results(binder: &Binder<'_>, routine: &Routine) -> bool {
    binder.context.catalog.collections().iter().any(|table| {
        table.properties.uses.ids().any(|id| id == routine.id)
            && table.columns.iter().any(|column| column.is_generated)
    })
}

/// Binds a body as part of a table's rule, without any effect on `binder`. Also returns whether it has a constant that
/// holds only at the time of binding.
fn probe(
    binder: &Binder<'_>,
    callee: &Callee,
    zone_offset_s: i32,
    path: Option<SearchPath>,
) -> Option<(Expr, bool)> {
    let mut session = binder.context.session.clone();
    session.inputs.style.zone = TimeZone::of_offset(zone_offset_s);
    session.inputs.is_restricted = false;
    let context = BindContext {
        catalog: binder.context.catalog.clone(),
        session: &session,
        text: binder.context.text,
    };
    let mut own = Binder::new(&context, &[]);
    (own.statement.expressions, own.depth) = (binder.statement.expressions, binder.depth);
    own.source.has_default_formats = true;
    let state = &mut own.statement.routines;
    (state.is_of_row, state.is_unchecked, state.is_probing) = (true, true, true);
    state
        .inlining
        .clone_from(&binder.statement.routines.inlining);
    let body = body_expression(&mut own, callee, path, &mut None)?;
    Some((body, own.statement.has_passing_constants))
}

/// Whether the body of a function could give another result in another session, or after a schema change. The answer is the
/// same in every session.
fn depends_on_session(binder: &Binder<'_>, callee: &Callee) -> bool {
    probe(binder, callee, 3600, None).is_some_and(|(body, is_passing)| {
        is_passing
            || body.any(|part| !is_fixed(part))
            || probe(binder, callee, 7200, None).is_none_or(|(elsewhere, _)| elsewhere != body)
    })
}

/// Whether a quoted body names objects that exist, but neither in its own schema nor in `public`. Only a call finds them,
/// along the search path of its session.
fn needs_session_path(binder: &Binder<'_>, callee: &Callee) -> bool {
    if callee.routine.form != Form::Quoted || binder.statement.routines.is_probing {
        return false;
    }
    let schemas = binder.context.catalog.namespaces().into_iter();
    let all = schemas.map(|own| own.name.clone()).chain([PUBLIC.into()]);
    probe(binder, callee, 0, Some(SearchPath::of(all.collect()))).is_some()
}

/// Whether the roles that wrote the current expression have a privilege. Always true outside of a schema change.
///
/// A schema change binds with the privileges of its own role, but runs calls as the owner of their domain or table (S3). So
/// what an author may not use must stay a call, which is checked when it runs.
fn authors_have(
    binder: &Binder<'_>,
    access: &Access,
    kind: ObjectKind,
    privilege: Privilege,
) -> bool {
    let (context, state) = (binder.context, &binder.statement.routines);
    context.session.inputs.schema_change_us.is_none()
        || state.is_unchecked
        || state.authors.iter().all(|role| {
            let author = context.catalog.authority(*role);
            access.allows(kind, &author).has(privilege)
        })
}

/// Fails if a quoted body names a routine in a schema that [its authors](authors_have) may not use. It is then not inlined.
pub(super) fn check_schema(binder: &Binder<'_>, named: &Routine) -> Result<()> {
    let (state, schema) = (&binder.statement.routines, named.name.schema());
    if state.is_inlining()
        && !state.is_resolved
        && let Some(access) = binder.context.catalog.schema_access(schema)
        && !authors_have(binder, &access, ObjectKind::Schema, Privilege::Usage)
    {
        return Err(denied("schema", schema));
    }
    Ok(())
}

/// Whether `failure` shows that a body names a type, a label or an attribute that does not exist. A body with a subquery
/// is never inlined, and may name a table that changes later.
fn is_broken(routine: &Routine, failure: &Failure) -> bool {
    let is_missing = matches!(
        failure.code(),
        SqlState::UndefinedObject
            | SqlState::UndefinedColumn
            | SqlState::InvalidSchemaName
            | SqlState::InvalidTextRepresentation
    );
    is_missing && routine.source.to_lowercase().matches("select").count() <= 1
}

/// The only expression of a body. Parameters and columns in it stand for the arguments at their positions.
///
/// A body that does not bind gives `None` too, and sets `failure`. `path` replaces the path along which it finds names.
fn body_expression(
    binder: &mut Binder<'_>,
    callee: &Callee,
    path: Option<SearchPath>,
    failure: &mut Option<Failure>,
) -> Option<Expr> {
    let routine = &callee.routine;
    let statements = routine.statements().ok()?;
    let written = match &statements[..] {
        [only] => only_expression(&only.statement)?,
        _ => return None,
    };
    let types: Vec<_> = callee
        .inputs()
        .map(|(_, data_type)| Some(data_type))
        .collect();
    let mut inner = Binder::new(binder.context, &types);
    (inner.statement.expressions, inner.depth) = (binder.statement.expressions, binder.depth);
    inner.statement.routines.inlining =
        [&binder.statement.routines.inlining[..], &[routine.id]].concat();
    inner.statement.routines.authors = [
        &binder.statement.routines.authors[..],
        &[routine.access.owner],
    ]
    .concat();
    inner.statement.routines.is_resolved = routine.form != Form::Quoted;
    inner.statement.routines.is_of_row = binder.statement.routines.is_of_row;
    inner.statement.routines.is_of_check = binder.statement.routines.is_of_check;
    inner.statement.routines.is_probing = binder.statement.routines.is_probing;
    inner.statement.effects.settings.may_change = Some(set_config::may_change_settings(binder));
    inner.source.is_in_definition = crate::bind::end_user::is_in_definition(binder);
    inner.source.is_in_rule = crate::bind::rule_calls::is_in_rule(&binder.source);
    inner.source.has_default_formats = binder.source.has_default_formats;
    inner.statement.routines.is_unchecked =
        binder.statement.routines.is_unchecked || binder.definition.is_view();
    inner.statement.routines.ignores_session_path = binder.statement.routines.ignores_session_path;
    if binder.statement.routines.is_of_row || binder.statement.routines.ignores_session_path {
        // Every session must compute the same for a row.
        let schemas = vec![routine.name.schema().into(), PUBLIC.into()];
        inner.source.path = Arc::new(path.unwrap_or_else(|| SearchPath::of(schemas)));
    }
    let columns = callee
        .inputs()
        .zip(0..)
        .map(|((name, data_type), at)| NamedColumn {
            name: name.to_owned(),
            id: ColumnId(at),
            data_type,
        });
    let relation = named(routine.name.to_string(), columns.collect(), None).ok()?;
    inner.statement.last_column = types.len() as u32;
    for at in 0..types.len() {
        collation::declare(&mut inner, ColumnId(at as u32), callee.collation.as_ref());
        collation::declare_parameter(&mut inner, at, callee.collation.as_ref());
    }
    for of in types.iter().flatten() {
        collation::declare_fields(&mut inner, *of);
    }
    inner.levels.scopes.push(Scope {
        relations: vec![relation],
        merged: Vec::new(),
    });
    let body = inner.typed(written);
    binder.statement.expressions = inner.statement.expressions;
    let body = body.map_err(|own| *failure = Some(own));
    let body = body.ok().filter(|body| {
        inner.statement.parameters.types.len() == types.len()
            && !body.has_subquery()
            && (routine.is_volatile() || !body.is_volatile())
            && casts_on_assignment(body.data_type(), callee.returns)
    })?;
    let body = inner.coerce_exactly(body, callee.returns).ok()?;
    if inner.statement.calls.routines {
        read_scope::note_call(&mut binder.statement, &binder.source);
    }
    binder
        .statement
        .rows
        .pins
        .append(&mut inner.statement.rows.pins);
    binder.statement.calls.sequences |= inner.statement.calls.sequences;
    binder.statement.calls.locks |= inner.statement.calls.locks;
    binder.statement.effects.shows.core_counters |= inner.statement.effects.shows.core_counters;
    binder.statement.reads_catalog |= inner.statement.reads_catalog;
    binder.statement.effects.settings.has_constant |= inner.statement.effects.settings.has_constant;
    binder.statement.has_passing_constants |= inner.statement.has_passing_constants;
    binder.statement.effects.shows.row_counts |= inner.statement.effects.shows.row_counts;
    binder.statement.effects.shows.sizes |= inner.statement.effects.shows.sizes;
    binder
        .statement
        .effects
        .owners
        .extend(inner.statement.effects.owners);
    let (outer, own) = (&mut binder.statement.routines, inner.statement.routines);
    outer.called.extend(own.called);
    outer.indirect.extend(own.indirect);
    Some(body)
}

fn only_query(statement: &Statement) -> Option<&ast::Query> {
    let Statement::Sql(statement) = statement else {
        return None;
    };
    match &**statement {
        ast::Statement::Query(query) => Some(&**query),
        _ => None,
    }
}

/// The value of `SELECT value`.
fn only_expression(statement: &Statement) -> Option<&ast::Expr> {
    let query = only_query(statement)?;
    let SetExpr::Select(select) = &*query.body else {
        return None;
    };
    match &select.projection[..] {
        [SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }]
            if is_bare_select(query) =>
        {
            Some(expr)
        }
        _ => None,
    }
}
