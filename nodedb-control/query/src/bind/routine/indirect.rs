//! `CREATE OPERATOR`, `CREATE CAST` and `CREATE RULE`: from the statement to a definition. Also the rules that replace a
//! write. See [`nodedb_expr::routine::indirect`].

use std::sync::Arc;

use nodedb_expr::coercion::{casts_explicitly, casts_implicitly, category, plain};
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::name::{PG_CATALOG, name_parts, schema_and_name};
use nodedb_expr::routine::indirect::{CastContext, Indirect};
use nodedb_expr::routine::{Declared, Form, Mode, Parameter, Routine, RoutineKind};
use nodedb_planner::plan::Command;
use nodedb_sql::statement::indirect::{CastMethod, Definition, Operator};
use nodedb_types::datatype::table::json::JSON;
use nodedb_types::schema::View;
use nodedb_types::trigger::{Event, State, Timing, Trigger};
use nodedb_types::{Collection, DataType, Failure, RelationName, Result, SqlState};
use sqlparser::ast;

use super::define::{declared_type, invalid};
use super::overload::{Actual, Wanted};
use super::{aggregate, body};
use crate::bind::name::fold_case;
use crate::bind::{Binder, Variables, bind_with};
use crate::context::BindContext;

fn invalid_object<T>(message: impl Into<String>) -> Result<T> {
    let code = SqlState::InvalidObjectDefinition;
    Err(Failure::new(code, message.into()))
}

/// Completes a definition whose parameters are set.
pub(super) fn define(
    mut routine: Routine,
    definition: &Definition,
    context: &BindContext<'_>,
) -> Result<Routine> {
    let binder = &mut Binder::new(context, &[]);
    routine.attributes.indirect = Some(match definition {
        Definition::Operator(clauses) => operator(binder, &mut routine, clauses)?,
        Definition::Cast(method, context) => cast(binder, &mut routine, method, *context)?,
        Definition::Rule(event, actions) => rule(binder, &mut routine, *event, actions)?,
    });
    Ok(routine)
}

/// Makes the user-defined function with exactly the parameters `types` that of `routine`. `None` if there is none.
fn set_function(
    binder: &mut Binder<'_>,
    routine: &mut Routine,
    written: &ast::ObjectName,
    types: Option<&[Declared]>,
) -> Result<Option<Arc<Routine>>> {
    let mut all = binder.routines_called(written)?;
    all.retain(|(_, own)| {
        let inputs = own.inputs().map(|own| &own.declared);
        own.name.schema() != PG_CATALOG && types.is_none_or(|types| inputs.eq(types))
    });
    if types.is_none() && all.len() > 1 {
        let message = format!("function name \"{written}\" is not unique");
        return Err(Failure::new(SqlState::AmbiguousFunction, message));
    }
    let Some((_, function)) = all.into_iter().min_by_key(|(rank, _)| *rank) else {
        return Ok(None);
    };
    if function.kind != RoutineKind::Function {
        return invalid_object(format!(
            "{} must be a normal function",
            function.signature()
        ));
    }
    if function.returns_set || function.inputs().any(|own| own.mode == Mode::Variadic) {
        let what = format!(
            "a set-returning or variadic function in this {}",
            routine.kind.name()
        );
        return Err(Failure::unsupported(what));
    }
    binder.note_routine(written, &function)?;
    routine.source = function.name.to_string();
    routine.requires.routines = vec![function.id];
    Ok(Some(function))
}

fn operator(
    binder: &mut Binder<'_>,
    routine: &mut Routine,
    clauses: &Operator,
) -> Result<Indirect> {
    let Some(written) = &clauses.function else {
        return invalid("operator function must be specified");
    };
    let types = Vec::from_iter(routine.inputs().map(|own| own.declared.clone()));
    let (schema, name, _) = schema_and_name(written)?;
    let built_in = match schema.as_deref() {
        None | Some(PG_CATALOG) if nodedb_expr::function::set::is_set_function(&name) => Err(
            Failure::unsupported("a set-returning function in this operator"),
        ),
        None | Some(PG_CATALOG) => aggregate::built_in_result(binder, &name, &types),
        Some(_) => Err(undefined(&name, &[])),
    };
    // Another role's function does not take the place of a built-in one (S3).
    let role = binder.context.session.role;
    let found = set_function(binder, routine, written, Some(&types))?;
    routine.returns = match found.filter(|own| own.access.owner == role || built_in.is_err()) {
        Some(function) => function.returns.clone(),
        None => {
            (routine.source, routine.requires) = (name.to_string(), Default::default());
            built_in?
        }
    };
    let (is_binary, is_test) = (types.len() == 2, routine.returns.is(DataType::Bool));
    let is_joinable = clauses.hashes || clauses.merges;
    if !is_binary && (clauses.commutator.is_some() || is_joinable) {
        return invalid("only binary operators can have commutators, hash or merge join");
    }
    if !is_test && (clauses.negator.is_some() || is_joinable) {
        return invalid("only boolean operators can have negators, hash or merge join");
    }
    let other = |written: &ast::ObjectName| -> Result<RelationName> {
        Ok(match &name_parts(written)?[..] {
            [.., schema, symbol] => RelationName::new(&fold_case(schema), &*symbol.value),
            parts => routine
                .name
                .beside(parts.first().map_or("", |own| &*own.value)),
        })
    };
    let negator = clauses.negator.as_ref().map(other).transpose()?;
    if negator.as_ref() == Some(&routine.name) {
        return invalid("operator cannot be its own negator or sort operator");
    }
    Ok(Indirect::Operator {
        commutator: clauses.commutator.as_ref().map(other).transpose()?,
        negator,
        hashes: clauses.hashes,
        merges: clauses.merges,
    })
}

fn cast(
    binder: &mut Binder<'_>,
    routine: &mut Routine,
    method: &CastMethod,
    context: CastContext,
) -> Result<Indirect> {
    routine.returns = routine.parameters.remove(1).declared;
    let (source, target) = (
        routine.parameters[0].declared.clone(),
        routine.returns.clone(),
    );
    let (from, to) = match (binder.wanted(&source)?, binder.wanted(&target)?) {
        (Wanted::Is(from), Wanted::Is(to)) if !from.is_pseudo() && !to.is_pseudo() => (from, to),
        _ => {
            let message = "the source and the target of a cast must not be pseudo-types";
            return Err(Failure::new(SqlState::WrongObjectType, message));
        }
    };
    if source == target {
        return invalid_object("source data type and target data type are the same");
    }
    let is_built_in = matches!((&source, &target), (Declared::Is(_), Declared::Is(_)));
    let is_string = |of| category(of) == "S";
    let is_listed =
        crate::catalog_tables::has_built_in_cast(&from.catalog_name(), &to.catalog_name())
            || category(from) != "A"
                && is_string(from) == is_string(to)
                && casts_explicitly(from, to);
    if is_built_in && is_listed {
        let message = format!("cast from type {source} to type {target} already exists");
        return Err(Failure::new(SqlState::DuplicateObject, message));
    }
    match method {
        CastMethod::InOut => {}
        CastMethod::Binary if from == JSON && is_string(to) || is_string(from) && to == JSON => {}
        CastMethod::Binary => {
            let failure = Failure::unsupported("a cast WITHOUT FUNCTION between these types");
            return Err(failure.with_hint("Use WITH INOUT or WITH FUNCTION."));
        }
        CastMethod::Function(signature) => {
            let types = signature.parameters.as_ref().map(|all| {
                let types = all
                    .iter()
                    .map(|own| declared_type(&own.type_name, binder.context));
                types.collect::<Result<Vec<_>>>()
            });
            let found = set_function(
                binder,
                routine,
                &signature.name,
                types.transpose()?.as_deref(),
            )?;
            let function = found.ok_or_else(|| no_cast_function(&signature.name))?;
            check_cast_function(binder, &function, (from, to))?;
        }
    }
    let is_binary = *method == CastMethod::Binary;
    Ok(Indirect::Cast { context, is_binary })
}

fn no_cast_function(written: &ast::ObjectName) -> Failure {
    if schema_and_name(written).is_ok_and(|(_, name, _)| super::is_built_in(&name)) {
        return Failure::unsupported("a built-in function as the function of a cast");
    }
    let message = format!("function {written} does not exist");
    Failure::new(SqlState::UndefinedFunction, message)
}

fn check_cast_function(
    binder: &mut Binder<'_>,
    function: &Routine,
    (from, to): (DataType, DataType),
) -> Result<()> {
    let inputs = Vec::from_iter(function.inputs());
    let argument = match &inputs[..] {
        [only] => binder.wanted(&only.declared)?,
        [_, _] | [_, _, _] => {
            return Err(Failure::unsupported("a cast function with a type modifier"));
        }
        _ => return invalid_object("cast function must take one to three arguments"),
    };
    let is_same = |own: DataType, other: DataType| plain(own).oid() == plain(other).oid();
    let takes = match argument {
        Wanted::Is(own) => is_same(own, from) || own.is_pseudo() && casts_implicitly(from, own),
        other => Actual::of([(other, Some(from))].into_iter()).is_some(),
    };
    if !takes {
        return invalid_object(
            "argument of cast function must match or be binary-coercible from source data type",
        );
    }
    match binder.wanted(&function.returns)? {
        Wanted::Is(own) if is_same(own, to) => Ok(()),
        _ => invalid_object(
            "return data type of cast function must match or be binary-coercible to target data type",
        ),
    }
}

/// The command of an action of a rule, if it is a write.
fn event_of(action: &ast::Statement) -> Option<Event> {
    match action {
        ast::Statement::Insert(_) => Some(Event::Insert),
        ast::Statement::Update(_) => Some(Event::Update),
        ast::Statement::Delete(_) => Some(Event::Delete),
        ast::Statement::Query(query) => match &*query.body {
            ast::SetExpr::Insert(own) | ast::SetExpr::Update(own) | ast::SetExpr::Delete(own) => {
                event_of(own)
            }
            _ => None,
        },
        _ => None,
    }
}

/// Replaces the error about an unknown table `old` or `new` by one that gives the reason.
fn about_lacking_row(failure: Failure, event: Event) -> Failure {
    let row = match event {
        Event::Insert if failure.message().ends_with("table \"old\"") => "OLD",
        Event::Delete if failure.message().ends_with("table \"new\"") => "NEW",
        _ => return failure,
    };
    let message = format!("ON {} rule cannot use {row}", event.name());
    Failure::new(SqlState::InvalidObjectDefinition, message)
}

fn rule(
    binder: &mut Binder<'_>,
    routine: &mut Routine,
    event: Event,
    actions: &[ast::Statement],
) -> Result<Indirect> {
    let row = routine.parameters.remove(0);
    for (name, lacking) in [("old", Event::Insert), ("new", Event::Delete)] {
        routine
            .parameters
            .extend((event != lacking).then(|| Parameter {
                name: Some(name.to_owned()),
                ..row.clone()
            }));
    }
    routine.form = Form::Atomic;
    let callee = binder.callee(Arc::new(routine.clone()), Actual::default())?;
    let mut variables = Variables::of_routine(routine, &callee);
    variables.is_only_checked = true;
    let (variables, fields) = (Arc::new(variables), super::fields_of(callee.parameters[0]));
    let (mut lists, mut has_returning) = (0, false);
    for action in actions {
        let text = body::resolved(routine, action, binder.context);
        let text = text.map_err(|failure| about_lacking_row(failure, event))?;
        routine.source.extend([" ", &text, ";\n"]);
        let columns = bind_with(action, &variables, binder.context)?.columns;
        if columns.is_empty() || event_of(action).is_none() {
            continue;
        }
        lists += 1;
        has_returning |= event_of(action) == Some(event);
        if lists > 1 {
            let message = "cannot have multiple RETURNING lists in a rule";
            return Err(Failure::new(SqlState::FeatureNotSupported, message));
        }
        if columns.len() != fields.len() {
            let amount = if columns.len() > fields.len() {
                "many"
            } else {
                "few"
            };
            return invalid_object(format!("RETURNING list has too {amount} entries"));
        }
        for (at, (column, (name, of))) in columns.iter().zip(&fields).enumerate() {
            if plain(column.data_type).oid() != plain(*of).oid() {
                return invalid_object(format!(
                    "RETURNING list's entry {} has different type from column \"{name}\"",
                    at + 1
                ));
            }
        }
    }
    Ok(Indirect::Rule {
        event,
        has_returning,
    })
}

pub(in crate::bind) fn event_of_command(command: Command) -> Option<Event> {
    match command {
        Command::Insert => Some(Event::Insert),
        Command::Update => Some(Event::Update),
        Command::Delete => Some(Event::Delete),
        _ => None,
    }
}

pub(in crate::bind) fn rule_for<'a>(
    context: &'a BindContext<'_>,
    view: &View,
    event: Event,
) -> Option<&'a Arc<Routine>> {
    let mut all = context.catalog.indirect_routines().iter();
    all.find(|own| own.rule() == Some((&view.name, event)))
}

/// The rule that replaces a write to a view, in the form of an `INSTEAD OF` trigger. The session runs its actions for each row.
pub(in crate::bind) fn trigger_of_rule(
    binder: &mut Binder<'_>,
    view: &View,
    event: Event,
) -> Result<Option<Arc<Trigger>>> {
    let context = binder.context;
    let found = rule_for(context, view, event);
    let Some(rule) = found.filter(|_| !context.session.inputs.is_replica) else {
        return Ok(None);
    };
    // Errors and row counts of the actions could show rows that are hidden from the client (S4).
    if context.session.inputs.is_restricted {
        return Err(Failure::unsupported("a rule in a restricted session"));
    }
    binder.note_owner(&view.access, &view.name);
    Ok(Some(Arc::new(Trigger {
        id: rule.id,
        name: (*rule.name).into(),
        timing: Timing::InsteadOf,
        events: vec![event],
        columns: Vec::new(),
        is_per_row: true,
        is_async: false,
        condition: None,
        routine: rule.id,
        arguments: Vec::new().into(),
        old_table: None,
        new_table: None,
        constraint: None,
        state: State::Enabled,
        comment: None,
    })))
}

/// The rule that [`trigger_of_rule`] has given to the target of a write.
pub(in crate::bind) fn rule_of<'a>(
    context: &'a BindContext<'_>,
    target: &Collection,
) -> Option<&'a Arc<Routine>> {
    let trigger = target.triggers.first()?;
    let mut all = context.catalog.indirect_routines().iter();
    all.find(|own| own.id == trigger.id)
}

/// Fails with 0A000 if a write with `RETURNING` is replaced by a rule that returns no rows.
pub(in crate::bind) fn check_returning(
    context: &BindContext<'_>,
    target: &Collection,
) -> Result<()> {
    let rule = rule_of(context, target).and_then(|own| own.attributes.indirect.as_ref());
    let Some(Indirect::Rule {
        event,
        has_returning: false,
    }) = rule
    else {
        return Ok(());
    };
    let (event, name) = (event.name(), &target.name);
    let message = format!("cannot perform {event} RETURNING on relation \"{name}\"");
    let hint =
        format!("You need an unconditional ON {event} DO INSTEAD rule with a RETURNING clause.");
    Err(Failure::new(SqlState::FeatureNotSupported, message).with_hint(hint))
}
