//! What the statements of operators, casts and rules do differently from those of functions. See
//! [`nodedb_expr::routine::indirect`].

use std::sync::Arc;

use nodedb_expr::name::{PG_CATALOG, name_parts, no_relation};
use nodedb_expr::routine::indirect::Indirect;
use nodedb_expr::routine::{Declared, Routine, RoutineKind};
use nodedb_query::declared_type;
use nodedb_sql::name::fold;
use nodedb_sql::statement::indirect::view_name;
use nodedb_sql::statement::routine::{CreateRoutine, ParameterDefinition, Signature};
use nodedb_transaction::catalog::dependency::Address;
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_types::access::Access;
use nodedb_types::{Failure, RelationName, Result, RoleId, SqlState};

use crate::change::DdlContext;
use crate::locks;
use crate::stop::Stop;

/// The relation of a rule. Fails with 42P01 if it does not exist.
fn relation(ddl: &DdlContext, parameters: &[ParameterDefinition]) -> Result<RelationName> {
    let written =
        view_name(parameters).ok_or_else(|| Failure::internal("a rule without a view"))?;
    let name = ddl.catalog().relation(written)?;
    if ddl.catalog().has_relation(&name) {
        Ok(name)
    } else {
        Err(no_relation(&name.wanted()))
    }
}

fn last_name(written: &sqlparser::ast::ObjectName) -> Result<String> {
    name_parts(written)?
        .last()
        .map_or(Ok(String::new()), |own| fold(own))
}

/// Checks the rights that are known before binding, and locks the name of the new object.
async fn lock_new(
    ddl: &DdlContext,
    written: &CreateRoutine,
    stop: &mut Stop,
) -> Result<RelationName> {
    match written.kind {
        RoutineKind::Operator => {
            let name = ddl.catalog().new_relation(&written.name)?;
            if name.is_temporary() {
                return Err(Failure::unsupported("a temporary operator"));
            }
            super::lock_name(ddl, &name, stop).await.map(|()| name)
        }
        RoutineKind::Rule => {
            let name = relation(ddl, &written.parameters)?;
            ddl.owns_relation(&name)?;
            let Some(id) = ddl.catalog().view(&name).map(|view| view.id) else {
                let failure = Failure::unsupported("a rule on a relation that is not a view");
                return Err(failure.with_hint("Use a trigger."));
            };
            // Writes through the view hold the shared lock of its id.
            ddl.take(id, stop).await?;
            crate::object::view::lock(ddl, &name, stop).await?;
            Ok(name.beside(last_name(&written.name)?))
        }
        _ => {
            check_owns_type(ddl, &types(ddl, &written.parameters)?)?;
            let name = RelationName::new(PG_CATALOG, "cast");
            ddl.keep_role(ddl.context.info.role, stop).await?;
            ddl.take(locks::routine_name(&name), stop)
                .await
                .map(|()| name)
        }
    }
}

pub(super) async fn create(
    ddl: &DdlContext,
    written: &CreateRoutine,
    stop: &mut Stop,
) -> Result<()> {
    let name = lock_new(ddl, written, stop).await?;
    let bind = || {
        ddl.bind_as(ddl.who(), |context| {
            nodedb_query::routine_of(name.clone(), written, context)
        })
    };
    ddl.lock_reads(|| Ok(bind()?.required_relations().cloned().collect()), stop)
        .await?;
    let (mut new, before) = (bind()?, ddl.catalog());
    let view = new.rule().and_then(|(name, _)| before.view(name));
    new.access = Access::of(view.map_or(ddl.context.info.role, |view| view.access.owner));
    check_new(ddl, &new)?;
    let key = new.key();
    if before.routine(&key).is_some() {
        let old = super::lock(ddl, &key, stop).await?;
        let Some(old) = old.filter(|old| written.or_replace && old.kind == new.kind) else {
            return Err(duplicate(&new));
        };
        let (address, committed) = (
            Address::Object(Kind::Routine, key),
            ddl.worker().catalog.load(),
        );
        crate::object::extension::member::check_own(&before, &committed, address)?;
        (new.id, new.comments) = (old.id, old.comments.clone());
        return super::replace(ddl, new).await;
    }
    new.id = crate::object::new_id(ddl, stop).await?;
    crate::object::insert(ddl, Object::routine(Arc::new(new))).await?;
    super::check_captures_nothing(ddl, &before, &key, &[])
}

fn check_new(ddl: &DdlContext, new: &Routine) -> Result<()> {
    let is_binary = matches!(
        new.attributes.indirect,
        Some(Indirect::Cast {
            is_binary: true,
            ..
        })
    );
    if is_binary && !ddl.who().is_superuser {
        let message = "must be superuser to create a cast WITHOUT FUNCTION";
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    if new.kind == RoutineKind::Rule && new.rule().is_none() {
        return Err(Failure::unsupported(
            "a rule on a view with the name of a built-in type",
        ));
    }
    let is_rival = |own: &Arc<Routine>| own.rule() == new.rule() && own.name != new.name;
    if new.rule().is_some() && ddl.catalog().indirect_routines().iter().any(is_rival) {
        let failure = Failure::unsupported("a second rule for the same view and command");
        return Err(failure.with_hint("Put all actions into one rule, in parentheses."));
    }
    Ok(())
}

pub(super) fn duplicate(new: &Routine) -> Failure {
    let (code, what) = match (new.rule(), new.kind) {
        (Some((view, _)), _) => {
            let what = format!("rule \"{}\" for relation \"{view}\"", new.name);
            (SqlState::DuplicateObject, what)
        }
        (_, RoutineKind::Cast) => {
            let (from, to) = (&new.parameters[0].declared, &new.returns);
            (
                SqlState::DuplicateObject,
                format!("cast from type {from} to type {to}"),
            )
        }
        _ => (
            SqlState::DuplicateFunction,
            format!("operator {}", new.name),
        ),
    };
    Failure::new(code, what + " already exists")
}

fn types(ddl: &DdlContext, parameters: &[ParameterDefinition]) -> Result<Vec<Declared>> {
    ddl.bind_as(ddl.who(), |context| {
        let types = parameters
            .iter()
            .map(|own| declared_type(&own.type_name, context));
        types.collect()
    })
}

/// Fails with 42501 unless the role owns the source or the target of a cast. Only superusers own built-in types.
fn check_owns_type(ddl: &DdlContext, types: &[Declared]) -> Result<()> {
    let (catalog, who) = (ddl.catalog(), ddl.who());
    let owns = |declared: &Declared| {
        let Declared::Named { name, .. } = declared else {
            return false;
        };
        let access = catalog.user_type(name).map(|own| &own.access);
        let access = access.or_else(|| Some(&catalog.collection(name)?.access));
        let access = access.or_else(|| Some(&catalog.view(name)?.access));
        access.is_some_and(|own| own.is_owned_by(&who))
    };
    if who.is_superuser || types.iter().any(owns) {
        return Ok(());
    }
    let names = Vec::from_iter(types.iter().map(|own| format!("type {own}")));
    let message = format!("must be owner of {}", names.join(" or "));
    Err(Failure::new(SqlState::InsufficientPrivilege, message))
}

/// Fails with 42501 unless the role may change a routine. A cast belongs to the owners of its types.
pub(super) fn check_owner(ddl: &DdlContext, routine: &Routine) -> Result<()> {
    match routine.rule() {
        Some((view, _)) => ddl.owns_relation(view),
        None if routine.kind == RoutineKind::Cast => check_owns_type(
            ddl,
            &[
                routine.parameters[0].declared.clone(),
                routine.returns.clone(),
            ],
        ),
        None => ddl.owns(&routine.access, routine.kind.name(), &routine.name),
    }
}

/// Finds an operator, a cast or a rule. Fails with 42883 if there is no such operator, and with 42704 for the others.
pub(super) fn find(
    ddl: &DdlContext,
    signature: &Signature,
    kind: RoutineKind,
) -> Result<Arc<Routine>> {
    let (catalog, parameters) = (
        ddl.catalog(),
        signature.parameters.as_deref().unwrap_or_default(),
    );
    let mut all = catalog
        .indirect_routines()
        .iter()
        .filter(|own| own.kind == kind);
    let missing = |what: String| Failure::new(SqlState::UndefinedObject, what + " does not exist");
    if kind == RoutineKind::Rule {
        let (view, name) = (relation(ddl, parameters)?, last_name(&signature.name)?);
        let found =
            all.find(|own| *own.name == *name && own.rule().is_some_and(|own| *own.0 == view));
        return found
            .cloned()
            .ok_or_else(|| missing(format!("rule \"{name}\" for relation \"{view}\"")));
    }
    let types = types(ddl, parameters)?;
    if let (RoutineKind::Cast, [from, to]) = (kind, &types[..]) {
        let found = all.find(|own| own.parameters[0].declared == *from && own.returns == *to);
        return found
            .cloned()
            .ok_or_else(|| missing(format!("cast from type {from} to type {to}")));
    }
    let (schema, symbol) = catalog.schema_and_name(&signature.name)?;
    let operators = catalog.routines_called(schema.as_deref(), &symbol)?;
    let takes =
        |own: &Arc<Routine>| own.kind == kind && own.inputs().map(|own| &own.declared).eq(&types);
    operators.into_iter().find(takes).ok_or_else(|| {
        let mut parts = Vec::from_iter(types.iter().map(Declared::to_string));
        parts.insert(parts.len().saturating_sub(1), signature.name.to_string());
        let message = format!("operator does not exist: {}", parts.join(" "));
        Failure::new(SqlState::UndefinedFunction, message)
    })
}

/// The views of the rules among `targets`, each with the routines that use it and are invalid already.
pub(super) fn views_of_rules(
    ddl: &DdlContext,
    targets: &[Address],
) -> Vec<(RelationName, Vec<Address>)> {
    let catalog = ddl.catalog();
    let is_target =
        |own: &&Arc<Routine>| targets.contains(&Address::Object(Kind::Routine, own.key()));
    let dropped = catalog.indirect_routines().iter().filter(is_target);
    let views = dropped.filter_map(|own| Some(own.rule()?.0));
    views
        .map(|view| (view.clone(), super::broken_over(ddl, view)))
        .collect()
}

/// Gives the rules of a view to its new owner.
pub(crate) async fn give_rules(
    ddl: &DdlContext,
    view: &RelationName,
    to: RoleId,
    stop: &mut Stop,
) -> Result<()> {
    let is_of_view = |own: &Routine| own.rule().is_some_and(|own| own.0 == view);
    update(ddl, &is_of_view, &|rule| rule.access.give_to(to), stop).await
}

/// Stores the new name of a function with its operators and casts.
pub(super) async fn follow_function(
    ddl: &DdlContext,
    function: &Routine,
    stop: &mut Stop,
) -> Result<()> {
    let calls_it = |own: &Routine| own.function() == Some(function.id);
    update(
        ddl,
        &calls_it,
        &|own| own.source = function.name.to_string(),
        stop,
    )
    .await
}

async fn update(
    ddl: &DdlContext,
    concerns: &dyn Fn(&Routine) -> bool,
    change: &dyn Fn(&mut Routine),
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    for found in catalog
        .indirect_routines()
        .iter()
        .filter(|own| concerns(own))
    {
        if let Some(old) = super::lock(ddl, &found.key(), stop).await? {
            let mut new = Arc::unwrap_or_clone(old);
            change(&mut new);
            super::replace(ddl, new).await?;
        }
    }
    Ok(())
}
