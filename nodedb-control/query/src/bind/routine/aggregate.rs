//! User-defined aggregates: their definitions, and their calls.
//!
//! A call is bound as `array_agg` of its arguments, with all of its clauses, inside a call of the aggregate as a routine.
//! See [`nodedb_expr::expr::folding`].

use std::sync::Arc;

use nodedb_expr::aggregate::{Aggregate, Given as Typed};
use nodedb_expr::coercion::plain;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::folding::{Code, Folding, Step};
use nodedb_expr::expr::simple::SimpleExpression;
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::name::{PG_CATALOG, denied, name_parts, schema_and_name};
use nodedb_expr::routine::aggregate::{Support, UserAggregate};
use nodedb_expr::routine::{Callee, Declared, Mode, Polymorphic, Routine, RoutineKind, Shape};
use nodedb_expr::volatility::Volatility;
use nodedb_sql::build::Sql;
use nodedb_sql::statement::aggregate::Clauses;
use nodedb_sql::{name, sql};
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState, Value, text};
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr};
use sqlparser::tokenizer::Span;

use super::define::{check_types, declared_type, invalid};
use super::overload::{self, Actual, Candidate, Given, Wanted};
use super::{built_in, has_built_in_meaning, inline};
use crate::bind::{Binder, collation, operator_function, read_scope};
use crate::context::BindContext;

/// The type that stands for `anyelement` while a polymorphic definition is checked.
const SAMPLE: DataType = DataType::Uuid;

/// Completes the definition of an aggregate whose parameters are set.
pub(super) fn define(
    mut routine: Routine,
    clauses: &Clauses,
    context: &BindContext<'_>,
) -> Result<Routine> {
    let (Some(transition), Some(state)) = (&clauses.transition, &clauses.state) else {
        let missing = if clauses.state.is_none() {
            "stype"
        } else {
            "sfunc"
        };
        return invalid(format!("aggregate {missing} must be specified"));
    };
    if routine.parameters.iter().any(|own| own.mode.is_output()) {
        return invalid("aggregates cannot have output arguments");
    }
    let state = declared_type(state, context)?;
    routine.returns = state.clone();
    check_types(&routine)?;
    let binder = &mut Binder::new(context, &[]);
    let inputs = routine.inputs().map(|own| own.declared.clone());
    let types = Vec::from_iter([state.clone()].into_iter().chain(inputs));
    let (transition, returns, is_strict) = support(binder, transition, &types)?;
    if sample(binder, &returns)? != sample(binder, &state)? {
        let message = format!(
            "return type of transition function {} is not {state}",
            transition.name
        );
        return Err(Failure::new(SqlState::DatatypeMismatch, message));
    }
    match &clauses.initial {
        Some(initial) if !matches!(state, Declared::Polymorphic(_)) => {
            drop(text::parse(initial, &sample(binder, &state)?)?)
        }
        None if is_strict && types.get(1) != Some(&state) => {
            return invalid(
                "must not omit initial value when transition function is strict and transition type is not compatible with input type",
            );
        }
        _ => {}
    }
    let mut finish = None;
    if let Some(written) = &clauses.finish {
        let count = if clauses.has_extra { types.len() } else { 1 };
        let (function, returns, is_strict) = support(binder, written, &types[..count])?;
        if is_strict && count > 1 {
            return invalid("final function with extra arguments must not be declared STRICT");
        }
        (finish, routine.returns) = (Some(function), returns);
        check_types(&routine)?;
    }
    routine.requires.routines = finish
        .iter()
        .chain([&transition])
        .filter_map(|own| own.id)
        .collect();
    routine.attributes.volatility = Volatility::Immutable;
    routine.attributes.parallel = clauses.parallel.unwrap_or(routine.attributes.parallel);
    routine.attributes.aggregate = Some(UserAggregate {
        transition,
        state,
        initial: clauses.initial.clone(),
        has_extra: clauses.has_extra && finish.is_some(),
        finish,
    });
    Ok(routine)
}

/// The type that a declaration means, with [`SAMPLE`] as the element of a polymorphic one.
fn sample(binder: &mut Binder<'_>, declared: &Declared) -> Result<DataType> {
    if binder.domain_of(declared).is_some() {
        return Err(Failure::unsupported(
            "a domain in an aggregate or in one of its functions",
        ));
    }
    match binder.wanted(declared)? {
        Wanted::Is(data_type) => Ok(data_type),
        Wanted::Polymorphic(own) if own.shape == Shape::Array => {
            nodedb_expr::type_name::array_type(SAMPLE)
        }
        Wanted::Polymorphic(own) if own.shape.is_of_ranges() => {
            Err(Failure::unsupported("a polymorphic range in an aggregate"))
        }
        _ => Ok(SAMPLE),
    }
}

/// The inverse of [`sample`], for the result of a function whose arguments are declared as `types`.
fn declaration(result: DataType, types: &[Declared]) -> Declared {
    let polymorphic = types.iter().find_map(|declared| match declared {
        Declared::Polymorphic(own) => Some(*own),
        _ => None,
    });
    let is_array = matches!(result, DataType::Array(_));
    match (polymorphic, result.user_name()) {
        (Some(own), _) if result.element_or_self() == SAMPLE => {
            let shape = if is_array {
                Shape::Array
            } else {
                Shape::Element
            };
            Declared::Polymorphic(Polymorphic { shape, ..own })
        }
        (_, Some(name)) => Declared::Named { name, is_array },
        (_, None) => Declared::Is(plain(result)),
    }
}

/// Finds the function that takes `types` without a conversion. Also returns its result type, and whether it is strict.
fn support(
    binder: &mut Binder<'_>,
    written: &ast::ObjectName,
    types: &[Declared],
) -> Result<(Support, Declared, bool)> {
    let (schema, name, _) = schema_and_name(written)?;
    let samples = types
        .iter()
        .map(|own| sample(binder, own))
        .collect::<Result<Vec<_>>>()?;
    let mut routines = binder.routines_called(written)?;
    routines.retain(|(_, own)| {
        own.kind == RoutineKind::Function
            && own.name.schema() != PG_CATALOG
            && own.inputs().count() == types.len()
    });
    // Another role's function does not take the place of a built-in one (S3).
    let role = binder.context.session.role;
    if schema.is_none()
        && routines.iter().any(|(_, own)| own.access.owner != role)
        && built_in_call(binder, &name, &samples, None).is_ok()
    {
        routines.retain(|(_, own)| own.access.owner == role);
    }
    let is_exact = |routine: &Routine| routine.inputs().map(|own| &own.declared).eq(types);
    routines.sort_by_key(|(rank, own)| (!is_exact(own), *rank));
    for (_, routine) in routines {
        let returns = match instance(binder, &routine, &samples)? {
            _ if is_exact(&routine) => routine.returns.clone(),
            Some(callee) => declaration(callee.returns, types),
            None => continue,
        };
        if routine.returns_set {
            return Err(Failure::new(
                SqlState::DatatypeMismatch,
                format!("function {name} returns a set"),
            ));
        }
        for declared in routine
            .inputs()
            .map(|own| &own.declared)
            .chain([&routine.returns])
        {
            sample(binder, declared)?;
        }
        binder.note_routine(written, &routine)?;
        let found = Support {
            name: routine.name.clone(),
            id: Some(routine.id),
        };
        return Ok((found, returns, routine.attributes.is_strict));
    }
    if schema.is_some_and(|schema| schema != PG_CATALOG) {
        return Err(undefined(
            &name,
            &Vec::from_iter(samples.into_iter().map(Some)),
        ));
    }
    let (value, is_strict) = built_in_call(binder, &name, &samples, None)?;
    let found = Support {
        name: RelationName::new(PG_CATALOG, &*name),
        id: None,
    };
    Ok((found, declaration(value.data_type(), types), is_strict))
}

/// The result type of the built-in function `name` for arguments that are declared as `types`.
pub(super) fn built_in_result(
    binder: &mut Binder<'_>,
    name: &str,
    types: &[Declared],
) -> Result<Declared> {
    let samples = types.iter().map(|own| sample(binder, own));
    let samples = samples.collect::<Result<Vec<_>>>()?;
    let (value, _) = built_in_call(binder, name, &samples, None)?;
    Ok(declaration(value.data_type(), types))
}

/// A user's function for arguments of exactly these types, if it takes them.
fn instance(
    binder: &mut Binder<'_>,
    routine: &Arc<Routine>,
    types: &[DataType],
) -> Result<Option<Callee>> {
    let wanted = routine
        .inputs()
        .map(|own| binder.wanted(&own.declared))
        .collect::<Result<Vec<_>>>()?;
    let pairs = || wanted.iter().copied().zip(types.iter().copied().map(Some));
    let differs =
        |pair| matches!(pair, (Wanted::Is(own), Some(given)) if plain(own) != plain(given));
    match Actual::of(pairs()).filter(|_| !pairs().any(differs)) {
        Some(actual) => binder.callee(routine.clone(), actual).map(Some),
        None => Ok(None),
    }
}

fn parameters(types: &[DataType]) -> Vec<Expr> {
    types
        .iter()
        .enumerate()
        .map(|(at, of)| Expr::Parameter(at, *of))
        .collect()
}

/// A call of a built-in function with parameters of these types, and whether the function is strict.
fn built_in_call(
    binder: &mut Binder<'_>,
    name: &str,
    types: &[DataType],
    collation: Option<&String>,
) -> Result<(Expr, bool)> {
    // The parameters are not those of the statement.
    let known = Vec::from_iter(types.iter().copied().map(Some));
    if ["greatest", "least"].contains(&name) {
        return Err(undefined(name, &known));
    }
    let binder = &mut Binder::new(binder.context, &known);
    for at in 0..types.len() {
        collation::declare_parameter(binder, at, collation);
    }
    let operator = operator_function::call(binder, name, &parameters(types))?;
    let is_operator = operator.is_some();
    let value = match operator {
        Some(value) => value,
        None => binder.call(name, parameters(types), Span::empty())?,
    };
    if value.is_volatile() || value.has_effects() || value.has_subquery() {
        return Err(Failure::unsupported(format!(
            "{name}() as a function of an aggregate"
        )));
    }
    let is_strict =
        is_operator || !matches!(&value, Expr::Call { function, .. } if !function.strict);
    Ok((value, is_strict))
}

/// Prepares a transition function or a final function for arguments of these types and this collation.
fn step(
    binder: &mut Binder<'_>,
    support: &Support,
    types: &[DataType],
    collation: Option<&String>,
) -> Result<Step> {
    let broken = || Failure::internal(format!("an aggregate cannot call {}", support.name));
    let simple = |value: &Expr| {
        let is_plain = !value.is_volatile() && !value.calls_routine();
        SimpleExpression::of(value)
            .filter(|_| is_plain)
            .map(|own| Code::Expression(Arc::new(own)))
    };
    let Some(id) = support.id else {
        let (value, is_strict) = built_in_call(binder, &support.name, types, collation)?;
        return Ok(Step {
            is_strict,
            code: simple(&value).ok_or_else(|| {
                Failure::unsupported(format!("{} as a function of an aggregate", support.name))
            })?,
        });
    };
    let routine = binder.context.catalog.routine(id).ok_or_else(broken)?;
    binder.note_owner(&routine.access, &routine.name);
    let mut callee = instance(binder, &routine, types)?.ok_or_else(broken)?;
    callee.collation = collation.cloned();
    let inlined = inline::inlined(binder, &callee, &parameters(types))?;
    Ok(Step {
        is_strict: routine.attributes.is_strict,
        code: inlined
            .as_ref()
            .and_then(simple)
            .unwrap_or_else(|| Code::Routine(Arc::new(callee))),
    })
}

/// Binds `call` if it resolves to one of the aggregates among `routines`.
pub(super) fn call(
    binder: &mut Binder<'_>,
    call: &ast::Function,
    list: &ast::FunctionArgumentList,
    routines: &[(usize, Arc<Routine>)],
) -> Result<Option<Expr>> {
    let is_star = matches!(
        list.args[..],
        [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)]
    );
    let arguments = if is_star { &[][..] } else { &list.args[..] };
    // They are bound here for their types, and again within `array_agg`.
    // Only the later binding is recorded, because the stored call of a built-in aggregate has no other one.
    let recorded = binder.definition.take_resolutions();
    let written = binder.without_sets(|binder| binder.written_arguments(arguments, Binder::expr));
    binder.definition.restore_resolutions(recorded);
    let super::Written { values, given } = written?;
    let Some((routine, actual)) = choose(binder, &call.name, routines, &given)? else {
        return Ok(None);
    };
    if !call.within_group.is_empty() || arguments.is_empty() && !is_star {
        let message = format!(
            "this form of call does not fit the aggregate {}",
            routine.signature()
        );
        return Err(Failure::new(SqlState::WrongObjectType, message));
    }
    binder.note_routine(&call.name, &routine)?;
    check_owner(binder, &routine)?;
    let mut callee = binder.callee(routine, actual)?;
    callee.collation = collation::common_name(&binder.statement, &values);
    let has_rows = !matches!(callee.parameters[..], [only] if Element::of(only).is_some());
    let collected = binder.function(&collecting(call, list, (&given, &callee), has_rows)?)?;
    let folding = folding(binder, &callee, actual, has_rows)?;
    callee.compiled.get_or_try(|| Ok(folding))?;
    read_scope::note_call(&mut binder.statement, &binder.source);
    let result = super::running::result(&mut binder.levels, callee, collected);
    Ok(Some(collation::as_call(&binder.statement, result, &values)))
}

/// The aggregate that a call means. `None` if it means a function or a built-in aggregate.
fn choose(
    binder: &mut Binder<'_>,
    written: &ast::ObjectName,
    routines: &[(usize, Arc<Routine>)],
    given: &Given,
) -> Result<Option<(Arc<Routine>, Actual)>> {
    let (schema, name, span) = schema_and_name(written)?;
    let mut candidates = Vec::new();
    if schema.is_none() {
        let typed = Typed {
            name: &name,
            types: &given.types,
        };
        if name == "count"
            || Aggregate::named(&name).is_some_and(|own| (own.signature)(&typed).is_ok())
        {
            // A stored definition names a user's aggregate with its schema, so no later one can take over a call (S3).
            if binder.path_of_calls().is_of_definitions() {
                return Ok(None);
            }
            candidates = super::operator::listed_candidates(binder, &name, false, given);
        } else {
            candidates.extend(built_in(&name, given));
        }
    }
    for (rank, routine) in routines {
        candidates.extend(Candidate::of(
            routine,
            *rank,
            &binder.wanted_by(routine)?,
            given,
        ));
    }
    let best = overload::best(candidates, &given.types);
    let aggregate = |own: &Candidate| {
        own.routine
            .clone()
            .filter(|own| own.kind == RoutineKind::Aggregate)
    };
    match (&best[..], best.iter().find_map(aggregate)) {
        ([], _) if !has_built_in_meaning(&name) => {
            Err(binder.at(undefined(&name, &given.types), span))
        }
        (_, None) => Ok(None),
        ([only], Some(routine)) => {
            let pairs = only.wanted.iter().copied().zip(given.types.iter().copied());
            Ok(Actual::of(pairs).map(|actual| (routine, actual)))
        }
        _ => {
            let message = format!(
                "function {} is not unique",
                super::shown_call(schema.as_deref(), &name, given)
            );
            Err(binder.at(Failure::new(SqlState::AmbiguousFunction, message), span))
        }
    }
}

/// The call of `array_agg` that collects the arguments of `call`, converted to the types of the aggregate.
fn collecting(
    call: &ast::Function,
    list: &ast::FunctionArgumentList,
    (given, callee): (&Given, &Callee),
    has_rows: bool,
) -> Result<ast::Function> {
    let mut values = Vec::new();
    // The arguments from this position on form the array of a `VARIADIC` parameter.
    let mut modes = callee.routine.parameters.iter();
    let packed = modes.position(|own| own.mode == Mode::Variadic && !given.is_variadic);
    for (at, (argument, from)) in list.args.iter().zip(&given.types).enumerate() {
        let to = &match packed.filter(|first| at >= *first) {
            Some(first) => callee.parameters[first].element_or_self(),
            None => callee.parameters[at],
        };
        let value = match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => {
                Sql::expression(nodedb_sql::extension::variadic(value).unwrap_or(value))
            }
            FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(relation)) => {
                let parts = name_parts(relation)?.into_iter().cloned();
                Sql::expression(&ast::Expr::CompoundIdentifier(parts.collect()))
            }
            _ => return Err(Failure::unsupported("a named argument of an aggregate")),
        };
        values.push(
            if from.is_some_and(|from| {
                from == *to || plain(from) == *to && nodedb_expr::coercion::passes_as_plain(from)
            }) {
                value
            } else if *to == DataType::BPCHAR && matches!(from, Some(DataType::Char(_))) {
                // The cast would leave a `char(n)` as it is. As the common type, `bpchar` gets its blanks.
                sql!("COALESCE({}, CAST(NULL AS {}))", value, Sql::data_type(to))
            } else {
                sql!("CAST({} AS {})", value, Sql::data_type(to))
            },
        );
    }
    if let Some(first) = packed {
        let elements = values.split_off(first);
        values.push(sql!("ARRAY[{}]", Sql::list(elements)));
    }
    let element = match (values.is_empty(), has_rows) {
        (true, _) => sql!("ROW(true)"),
        (false, true) => sql!("ROW({})", Sql::list(values)),
        (false, false) => Sql::list(values),
    };
    if has_rows
        && list.duplicate_treatment == Some(ast::DuplicateTreatment::Distinct)
        && !list.clauses.is_empty()
    {
        return Err(Failure::unsupported(
            "DISTINCT with ORDER BY in this aggregate",
        ));
    }
    // `DISTINCT` needs the same conversion in the order.
    let (element, mut list) = (element.expr()?, list.clone());
    if let (
        [FunctionArg::Unnamed(FunctionArgExpr::Expr(only))],
        [ast::FunctionArgumentClause::OrderBy(keys)],
    ) = (&list.args[..], &mut list.clauses[..])
        && list.duplicate_treatment == Some(ast::DuplicateTreatment::Distinct)
    {
        for key in keys.iter_mut().filter(|key| key.expr == *only) {
            key.expr = element.clone();
        }
    }
    Ok(ast::Function {
        name: vec![name::ident(PG_CATALOG), name::ident("array_agg")].into(),
        args: ast::FunctionArguments::List(ast::FunctionArgumentList {
            args: vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(element))],
            ..list
        }),
        ..call.clone()
    })
}

/// Fails with 42501 unless the owner of an aggregate may still call its functions, and none is closed to the session.
fn check_owner(binder: &Binder<'_>, aggregate: &Routine) -> Result<()> {
    if binder.statement.routines.is_unchecked
        || binder.definition.is_view()
        || binder.definition.is_resolving()
    {
        return Ok(());
    }
    let catalog = &binder.context.catalog;
    let owner = catalog.authority(aggregate.access.owner);
    let functions = aggregate.requires.routines.iter();
    for function in functions.filter_map(|id| catalog.routine(*id)) {
        let allowed = function.access.allows(ObjectKind::Routine, &owner);
        if !allowed.has(Privilege::Execute) {
            return Err(denied(function.kind.name(), &function.name));
        }
        crate::bind::end_user::check_definer(binder, &function)?;
    }
    Ok(())
}

fn folding(
    binder: &mut Binder<'_>,
    callee: &Callee,
    actual: Actual,
    has_rows: bool,
) -> Result<Folding> {
    let own = callee.routine.attributes.aggregate.as_ref();
    let own = own.ok_or_else(|| Failure::internal("an aggregate without its definition"))?;
    let state = actual.resolve(binder.wanted(&own.state)?)?;
    let types = Vec::from_iter([state].into_iter().chain(callee.parameters.iter().copied()));
    let extra = if own.has_extra {
        callee.parameters.len()
    } else {
        0
    };
    let initial = own
        .initial
        .as_ref()
        .map_or(Ok(Value::Null), |initial| text::parse(initial, &state))?;
    let appends = own.transition.id.is_none()
        && *own.transition.name == *"array_append"
        && !has_rows
        && !matches!(&initial, Value::Array(first) if !first.is_empty());
    Ok(Folding {
        initial,
        state,
        has_rows,
        transition: (!appends)
            .then(|| step(binder, &own.transition, &types, callee.collation.as_ref()))
            .transpose()?,
        finish: own
            .finish
            .as_ref()
            .map(|finish| step(binder, finish, &types[..=extra], callee.collation.as_ref()))
            .transpose()?,
        extra,
    })
}
