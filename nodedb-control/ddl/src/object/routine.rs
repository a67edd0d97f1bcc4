//! `CREATE`, `ALTER` and `DROP` of functions and procedures.
//!
//! Stored definitions name a routine, and choose among its overloads each time they are bound. So a change that would
//! make one of them call another routine than before is refused.

pub(crate) mod indirect;

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_expr::catalog::SessionInfo;
use nodedb_expr::routine::{Declared, Form, Language, Mode, Parameter, Routine, RoutineKind};
use nodedb_query::{BindContext, CallSite, declared_type};
use nodedb_sql::name;
use nodedb_sql::statement::routine::{Alteration, CreateRoutine, RoutineStatement, Signature};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::body::BodyNames;
use nodedb_transaction::catalog::dependency::{Address, Edge, Part, edges_to};
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::routines::{callers_of_routine, captured_by};
use nodedb_types::access::ObjectKind;
use nodedb_types::name::SearchPath;
use nodedb_types::{CollectionId, Failure, RelationName, Result, SqlState};

use super::user_type::definitions;
use crate::change::{DdlContext, Outcome};
use crate::stop::Stop;
use crate::table::derived;
use crate::{cascade, locks, namespace};

/// Runs `CREATE`, `ALTER` or `DROP` of a function or a procedure. The body of a new routine is checked with the search path
/// `body_path`, or not at all if that is `None`.
pub fn run<'a>(
    ddl: &'a DdlContext,
    statement: RoutineStatement,
    body_path: Option<Arc<SearchPath>>,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        match statement {
            RoutineStatement::Create(new) if new.kind.is_indirect() => {
                Box::pin(indirect::create(ddl, &new, stop)).await?
            }
            RoutineStatement::Create(new) => create(ddl, &new, body_path, stop).await?,
            RoutineStatement::Alter(signature, alteration) => {
                alter(ddl, &signature, &alteration, stop).await?
            }
            RoutineStatement::Drop {
                routines,
                if_exists,
                cascade,
            } => return drop_all(ddl, &routines, if_exists, cascade, stop).await,
        }
        Ok(Outcome::Done)
    })
}

async fn create(
    ddl: &DdlContext,
    written: &CreateRoutine,
    body_path: Option<Arc<SearchPath>>,
    stop: &mut Stop,
) -> Result<()> {
    let name = ddl.catalog().new_relation(&written.name)?;
    lock_name(ddl, &name, stop).await?;
    let bind = || {
        ddl.bind_as(ddl.who(), |context| {
            nodedb_query::routine_of(name.clone(), written, context)
        })
    };
    ddl.lock_reads(|| Ok(bind()?.required_relations().cloned().collect()), stop)
        .await?;
    let mut new = bind()?;
    check_leakproof(ddl, &new, None)?;
    super::extension::check_routine(ddl, &new)?;
    let key = new.key();
    if let Some(old) = ddl.catalog().routine(&key) {
        if !written.or_replace {
            let message = format!("function \"{name}\" already exists with same argument types");
            return Err(Failure::new(SqlState::DuplicateFunction, message));
        }
        ddl.owns(&old.access, old.kind.name(), &name)?;
    }
    match lock(ddl, &key, stop).await? {
        Some(old) => {
            ddl.owns(&old.access, old.kind.name(), &name)?;
            check_replacement(&old, &new)?;
            let (address, committed) = (
                Address::Object(Kind::Routine, key.clone()),
                ddl.worker().catalog.load(),
            );
            super::extension::member::check_own(&ddl.catalog(), &committed, address)?;
            (new.id, new.access, new.comments) = (old.id, old.access.clone(), old.comments.clone());
            check_no_cycle(ddl, &new)?;
            check_no_materialized_cycle(ddl, &new)?;
            redefine(ddl, &old, new, stop).await?;
        }
        None => {
            new.id = super::new_id(ddl, stop).await?;
            new.access = ddl.access_of_new(ObjectKind::Routine, name.schema());
            let before = ddl.catalog();
            super::insert(ddl, Object::routine(Arc::new(new))).await?;
            check_captures_nothing(ddl, &before, &key, &[])?;
        }
    }
    match ddl.catalog().routine(&key) {
        Some(new) => check_body(ddl, new, body_path),
        None => Ok(()),
    }
}

/// Checks that the role may create a routine of this name, and keeps others from doing so until the commit.
async fn lock_name(ddl: &DdlContext, name: &RelationName, stop: &mut Stop) -> Result<()> {
    ddl.may_create_in(name.schema())?;
    ddl.keep_role(ddl.context.info.role, stop).await?;
    namespace::share(ddl, name.schema(), stop).await?;
    ddl.take(locks::routine_name(name), stop).await
}

fn check_body(
    ddl: &DdlContext,
    routine: &Arc<Routine>,
    path: Option<Arc<SearchPath>>,
) -> Result<()> {
    let own = || (routine.form != Form::Quoted).then(|| ddl.context.info.inputs.path.clone());
    let Some(path) = path
        .or_else(own)
        .filter(|_| routine.kind != RoutineKind::Aggregate)
    else {
        return Ok(());
    };
    let mut session = SessionInfo::clone(&ddl.context.info);
    session.inputs.path = path;
    let check = |context: &BindContext<'_>| {
        let context = BindContext {
            catalog: context.catalog.clone(),
            session: &session,
            text: &routine.source,
        };
        match routine.language {
            Language::PlPgSql => nodedb_query::plpgsql::check(routine, &context),
            _ => nodedb_query::check_body(routine, &context),
        }
    };
    // As in PostgreSQL, privileges are checked when the body runs. But binding opens the files that a body names, and
    // its errors show their columns, so only a superuser's body may name one (S2).
    if ddl.who().is_superuser {
        ddl.bind_as(ddl.who(), check)
    } else {
        ddl.bind(check)
    }
}

fn check_leakproof(ddl: &DdlContext, new: &Routine, old: Option<&Routine>) -> Result<()> {
    let is_new = new.attributes.is_leakproof && !old.is_some_and(|old| old.attributes.is_leakproof);
    if is_new && !ddl.who().is_superuser {
        let message = "only superuser can define a leakproof function";
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    Ok(())
}

/// Fails with 0A000 if an unquoted body or a default would need its own routine. No dump could create that.
fn check_no_cycle(ddl: &DdlContext, new: &Routine) -> Result<()> {
    let (catalog, mut needed, mut at) = (ddl.catalog(), new.requires.routines.clone(), 0);
    while let Some(&id) = needed.get(at) {
        at += 1;
        if id == new.id {
            let failure = Failure::unsupported("recursion through an unquoted function body");
            return Err(failure.with_hint("Write the body as a string after AS."));
        }
        for next in catalog
            .routine_by_id(id)
            .iter()
            .flat_map(|own| &own.requires.routines)
        {
            if !needed.contains(next) {
                needed.push(*next);
            }
        }
    }
    Ok(())
}

/// Refuses a cycle through materialized views. A cycle with a plain view is allowed, because a dump can replace that view later.
fn check_no_materialized_cycle(ddl: &DdlContext, new: &Routine) -> Result<()> {
    if new.requires.relations.is_empty() && new.requires.routines.is_empty() {
        return Ok(());
    }
    let catalog = ddl.catalog();
    let (mut users, mut at) = (vec![Address::Object(Kind::Routine, new.key())], 0);
    while let Some(required) = users.get(at).cloned() {
        at += 1;
        for Edge { dependent, .. } in edges_to(&catalog, &required) {
            let is_needed = match &dependent {
                Address::Table(name) => new.requires.relations.contains(name),
                Address::Object(Kind::Routine, key) => catalog
                    .routine(key)
                    .is_some_and(|own| new.requires.routines.contains(&own.id)),
                _ => continue,
            };
            if is_needed {
                let failure = Failure::unsupported("recursion through an unquoted function body");
                return Err(failure.with_hint("Write the body as a string after AS."));
            }
            if !users.contains(&dependent) {
                users.push(dependent);
            }
        }
    }
    Ok(())
}

/// Returns the routines that use `table` in a SQL-standard (unquoted) body and are no longer valid.
pub(crate) fn broken_over(ddl: &DdlContext, table: &RelationName) -> Vec<Address> {
    let catalog = ddl.catalog();
    let all = catalog.all_routines();
    let over = all.filter(|own| own.form != Form::Quoted && own.requires.relations.contains(table));
    let broken = over.filter(|own| !is_valid(ddl, own));
    broken
        .map(|own| Address::Object(Kind::Routine, own.key()))
        .collect()
}

/// Whether the unquoted body of a routine can be bound.
fn is_valid(ddl: &DdlContext, routine: &Arc<Routine>) -> bool {
    let check = |context: &BindContext<'_>| nodedb_query::check_body(routine, context);
    ddl.bind(check).is_ok()
}

/// Whether the defaults of a routine, and its body unless that is quoted, can be bound.
pub(super) fn has_valid_texts(ddl: &DdlContext, routine: &Arc<Routine>) -> bool {
    let mut defaults = routine.parameters.iter().flat_map(|own| &own.default);
    let bound =
        ddl.bind(|context| Ok(defaults.all(|text| CallSite::Default(text).is_valid(context))));
    bound.unwrap_or(false) && (routine.form == Form::Quoted || is_valid(ddl, routine))
}

/// Creates the 0A000 error for renaming a relation or a type that `routine` would go on naming.
pub(super) fn keeps_name(routine: &Routine) -> Failure {
    Failure::unsupported("renaming a table or a type that an unquoted function body names")
        .with_detail(format!("Function {} refers to it.", routine.signature()))
}

/// What callers know of a routine must stay when it is replaced.
fn check_replacement(old: &Routine, new: &Routine) -> Result<()> {
    let (kind, signature) = (old.kind.name(), old.signature());
    if old.kind != new.kind {
        let failure = Failure::new(SqlState::WrongObjectType, "cannot change routine kind");
        return Err(failure.with_detail(format!("\"{}\" is a {kind}.", old.name)));
    }
    let refused = |message: &str| {
        // reason: the hint is shown to the user and never parsed.
        let hint = format!("Use DROP {} {signature} first.", kind.to_uppercase());
        Failure::new(SqlState::InvalidFunctionDefinition, message.to_owned()).with_hint(hint)
    };
    const RESULT: &str = "cannot change return type of existing function";
    if (&old.returns, old.returns_set) != (&new.returns, new.returns_set) {
        return Err(refused(match old.kind {
            RoutineKind::Procedure => "cannot change whether a procedure has output parameters",
            _ => RESULT,
        }));
    }
    let row = |routine: &Routine| -> Vec<_> {
        routine
            .outputs()
            .map(|p| (p.name.clone(), p.declared.clone()))
            .collect()
    };
    let is_row =
        |routine: &Routine| routine.kind == RoutineKind::Procedure || routine.outputs().count() > 1;
    if (is_row(old) || is_row(new)) && row(old) != row(new) {
        return Err(refused(RESULT).with_detail("Row type defined by OUT parameters is different."));
    }
    for (before, after) in old.inputs().zip(new.inputs()) {
        if let Some(name) = before.name.as_ref().filter(|_| before.name != after.name) {
            return Err(refused(&format!(
                "cannot change name of input parameter \"{name}\""
            )));
        }
        if before.default.is_some() && after.default.is_none() {
            return Err(refused(
                "cannot remove parameter defaults from existing function",
            ));
        }
    }
    Ok(())
}

/// Stores another definition under the same key, and computes the values again that tables store of it.
async fn redefine(ddl: &DdlContext, old: &Routine, new: Routine, stop: &mut Stop) -> Result<()> {
    let change = replace_for_callers(ddl, old, new.clone());
    derived::recomputing(ddl, (old, &new), change, stop).await
}

/// Stores another definition under the same key. Those that call it must go on doing so.
async fn replace_for_callers(ddl: &DdlContext, old: &Routine, new: Routine) -> Result<()> {
    let before = callers_of_routine(&ddl.catalog(), old);
    replace(ddl, new).await?;
    let after = callers_of_routine(&ddl.catalog(), old);
    let lost = before.iter().find(|caller| !after.contains(caller));
    let Some(caller) = lost.or_else(|| after.iter().find(|caller| !before.contains(caller))) else {
        return Ok(());
    };
    let what = format!("changing function {} in this way", old.signature());
    Err(Failure::unsupported(what).with_detail(format!(
        "It would change the meaning of {caller}, or make it invalid."
    )))
}

/// Fails with 0A000 if a stored definition would call a routine that has just got its name, or could no longer
/// choose among the overloads. `known` called the routine under its old name.
fn check_captures_nothing(
    ddl: &DdlContext,
    before: &Snapshot,
    key: &RelationName,
    known: &[Address],
) -> Result<()> {
    let catalog = ddl.catalog();
    let Some(routine) = catalog.routine(key) else {
        return Ok(());
    };
    match captured_by(&catalog, before, routine)
        .into_iter()
        .find(|caller| is_by_name(caller, routine) && !known.contains(caller))
    {
        None => Ok(()),
        Some(caller) => Err(Failure::unsupported(
            "an overload that changes the meaning of a definition",
        )
        .with_detail(format!("It would be called by {caller}."))
        .with_hint(
            "Cast the arguments in that definition to the types of the function that it calls now.",
        )),
    }
}

async fn alter(
    ddl: &DdlContext,
    signature: &Signature,
    alteration: &Alteration,
    stop: &mut Stop,
) -> Result<()> {
    change(ddl, owned(ddl, signature, stop).await?, alteration, stop).await
}

fn is_aggregate(routine: &Routine) -> Failure {
    Failure::new(
        SqlState::WrongObjectType,
        format!("\"{}\" is an aggregate function", routine.name),
    )
}

/// Whether a caller has the name of a routine in its text. A trigger has the id of its function, but its `WHEN` has names.
fn is_by_name(caller: &Address, routine: &Routine) -> bool {
    !(routine.is_trigger() && matches!(caller, Address::Part(_, Part::Trigger, _)))
}

/// Alters a locked routine.
pub(crate) async fn change(
    ddl: &DdlContext,
    old: Arc<Routine>,
    alteration: &Alteration,
    stop: &mut Stop,
) -> Result<()> {
    let mut new = Routine::clone(&old);
    new.name = match alteration {
        Alteration::Options(_) if old.kind == RoutineKind::Aggregate => {
            return Err(is_aggregate(&old));
        }
        Alteration::Options(_) if old.kind == RoutineKind::Operator => return Ok(()),
        Alteration::Options(options) => {
            new.set_options(options)?;
            check_leakproof(ddl, &new, Some(&old))?;
            return redefine(ddl, &old, new, stop).await;
        }
        Alteration::Rename(to) => old.name.beside(name::fold(to)?),
        Alteration::SetSchema(schema) => {
            let moved = vec![schema.clone(), name::ident(&old.name)];
            ddl.catalog().new_relation(&moved.into())?
        }
    };
    if new.name == old.name && matches!(alteration, Alteration::SetSchema(_)) {
        return Ok(());
    }
    lock_name(ddl, &new.name, stop).await?;
    super::extension::check_routine(ddl, &new)?;
    let key = new.key();
    if ddl.catalog().routine(&key).is_some() {
        if new.kind.is_indirect() {
            return Err(indirect::duplicate(&new));
        }
        let (shown, schema) = (key.replace(',', ", "), key.schema());
        let message = format!("function {shown} already exists in schema \"{schema}\"");
        return Err(Failure::new(SqlState::DuplicateFunction, message));
    }

    let (was_valid, before) = (
        old.form != Form::Quoted && is_valid(ddl, &old),
        ddl.catalog(),
    );
    let callers = callers_of_routine(&before, &old);
    let rename = async {
        ddl.note(Change::DropObject(Object::routine(old.clone())));
        replace(ddl, new.clone()).await
    };
    Box::pin(definitions::rename_routine(
        ddl,
        (&*old, &new.name),
        rename,
        stop,
    ))
    .await?;
    super::literals::follow(ddl, &before, stop).await?;
    // The body of a routine is not rewritten, whether it is a caller itself or is inlined into one.
    let kept = callers_of_routine(&ddl.catalog(), &new);
    let is_lost = |caller: &&Address| match caller {
        // An operator or a cast has the id of its function, so the bodies that use them lack its name.
        Address::Object(Kind::Routine, key) => before
            .routine(key)
            .is_none_or(|own| own.function().is_none() && BodyNames::of(own).has(&old.name)),
        _ => !kept.contains(caller),
    };
    if let Some(caller) = callers.iter().find(is_lost) {
        return Err(
            Failure::unsupported("renaming a function that the body of another one needs")
                .with_detail(format!("It is called by {caller}.")),
        );
    }
    if was_valid
        && !ddl
            .catalog()
            .routine(&key)
            .is_some_and(|new| is_valid(ddl, new))
    {
        let what = "renaming a function whose unquoted body names its arguments beside a table";
        return Err(Failure::unsupported(what).with_hint("Drop it, and create it again."));
    }
    indirect::follow_function(ddl, &new, stop).await?;
    check_captures_nothing(ddl, &before, &key, &callers)
}

/// Updates the routine signatures that name a renamed table or type.
pub async fn follow_rename(
    ddl: &DdlContext,
    from: &RelationName,
    to: &RelationName,
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    for routine in catalog
        .all_routines()
        .filter(|r| r.required_relations().any(|name| name == from))
    {
        let Some(old) = lock(ddl, &routine.key(), stop).await? else {
            continue;
        };
        if old.requires.relations.contains(from) {
            return Err(keeps_name(&old));
        }
        let mut new = Routine::clone(&old);
        let types = new.parameters.iter_mut().map(|p| &mut p.declared);
        let state = new
            .attributes
            .aggregate
            .iter_mut()
            .map(|own| &mut own.state);
        for declared in types.chain([&mut new.returns]).chain(state) {
            match declared {
                Declared::Named { name, .. } if name == from => name.clone_from(to),
                _ => {}
            }
        }
        if new.rule().is_some_and(|(view, _)| view == to) {
            new.name = to.beside(&*old.name);
        }
        ddl.note(Change::DropObject(Object::routine(old)));
        replace(ddl, new).await?;
    }
    Ok(())
}

async fn drop_all(
    ddl: &DdlContext,
    signatures: &[Signature],
    if_exists: bool,
    cascade: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    let (mut targets, mut notices) = (Vec::new(), Vec::new());
    for signature in signatures {
        let may_drop = |routine: &Routine| match ddl.catalog().schema(routine.name.schema()) {
            _ if routine.kind == RoutineKind::Rule => indirect::check_owner(ddl, routine),
            Some(schema) if schema.access.is_owned_by(&ddl.who()) => Ok(()),
            _ => indirect::check_owner(ddl, routine),
        };
        let missing = [
            SqlState::UndefinedFunction,
            SqlState::UndefinedObject,
            SqlState::UndefinedTable,
            SqlState::InvalidSchemaName,
        ];
        match locked(ddl, signature, may_drop, stop).await {
            Ok(routine)
                if routine.kind == RoutineKind::Aggregate
                    && signature.kind == Some(RoutineKind::Function) =>
            {
                return Err(is_aggregate(&routine)
                    .with_hint("Use DROP AGGREGATE to drop aggregate functions."));
            }
            Ok(routine) => targets.push(Address::Object(Kind::Routine, routine.key())),
            Err(failure) if if_exists && missing.contains(&failure.code()) => {
                let message = match (failure.code(), &signature.parameters) {
                    (SqlState::UndefinedFunction, None) => {
                        let what = signature.kind.map_or("routine", RoutineKind::name);
                        format!("{what} {}() does not exist", signature.name)
                    }
                    (SqlState::UndefinedFunction, _)
                        if signature.kind == Some(RoutineKind::Operator) =>
                    {
                        format!("operator {} does not exist", signature.name)
                    }
                    _ => failure.message().to_owned(),
                };
                notices.push(Failure::new(
                    SqlState::SuccessfulCompletion,
                    message + ", skipping",
                ));
            }
            Err(failure) => return Err(failure),
        }
    }
    let needed = indirect::views_of_rules(ddl, &targets);
    notices.extend(cascade::drop_all(ddl, &targets, cascade, stop).await?);
    for (view, broken) in &needed {
        crate::trigger::refuse_broken_bodies(ddl, view, broken)?;
    }
    Ok(Outcome::noted(notices))
}

/// Finds the function or procedure that `signature` names. Fails with 42883 if there is none, and with 42725 if there are
/// several. Fails with 42809 if it finds a procedure instead of a function, or the reverse.
pub fn find(ddl: &DdlContext, signature: &Signature) -> Result<Arc<Routine>> {
    if let Some(kind) = signature.kind.filter(|kind| kind.is_indirect()) {
        return indirect::find(ddl, signature, kind);
    }
    let catalog = ddl.catalog();
    let (schema, name) = catalog.schema_and_name(&signature.name)?;
    let mut found = catalog.routines_called(schema.as_deref(), &name)?;
    found.retain(|own| !own.kind.is_indirect());
    if let Some(schema) = schema
        .as_ref()
        .filter(|s| found.is_empty() && !s.starts_with("pg_temp") && !catalog.has_namespace(s))
    {
        return Err(Failure::new(
            SqlState::InvalidSchemaName,
            format!("schema \"{schema}\" does not exist"),
        ));
    }
    let what = signature.kind.map_or("function", RoutineKind::name);
    let name = schema
        .into_iter()
        .chain([name])
        .collect::<Vec<_>>()
        .join(".");
    let Some(written) = &signature.parameters else {
        found.retain(|routine| {
            signature
                .kind
                .is_none_or(|kind| kind.includes(routine.kind))
        });
        return match &found[..] {
            [] => Err(Failure::new(
                SqlState::UndefinedFunction,
                format!("could not find a {what} named \"{name}\""),
            )),
            [first, others @ ..] if others.iter().all(|other| *other.key() == *first.key()) => {
                Ok(first.clone())
            }
            _ => Err(Failure::new(
                SqlState::AmbiguousFunction,
                format!("{what} name \"{name}\" is not unique"),
            )
            .with_hint(format!(
                "Specify the argument list to select the {what} unambiguously."
            ))),
        };
    };
    let inputs = written.iter().filter(|p| p.mode.is_none_or(Mode::is_input));
    let types: Vec<Declared> = ddl.bind_as(ddl.who(), |context| {
        inputs
            .map(|p| declared_type(&p.type_name, context))
            .collect()
    })?;
    let declared = |p: &Parameter| p.declared.clone();
    let by_inputs = found
        .iter()
        .find(|r| r.inputs().map(declared).eq(types.clone()));
    // Without any mode, the list of a procedure may include its output parameters.
    let is_bare = written.iter().all(|p| p.mode.is_none());
    let by_all = |r: &&Arc<Routine>| {
        is_bare
            && r.kind == RoutineKind::Procedure
            && r.parameters.iter().map(declared).eq(types.clone())
    };
    let types_shown: Vec<String> = types.iter().map(Declared::to_string).collect();
    let shown = format!("{name}({})", types_shown.join(", "));
    let by_all = found.iter().find(by_all);
    if let (Some(one), Some(other)) = (by_inputs, by_all)
        && one.id != other.id
        && one.kind == other.kind
        && one.name.schema() == other.name.schema()
    {
        let message = format!("{what} name \"{name}\" is not unique");
        return Err(Failure::new(SqlState::AmbiguousFunction, message));
    }
    match by_inputs.or(by_all) {
        None => Err(Failure::new(
            SqlState::UndefinedFunction,
            format!("{what} {shown} does not exist"),
        )),
        Some(routine)
            if signature
                .kind
                .is_some_and(|kind| !kind.includes(routine.kind)) =>
        {
            Err(Failure::new(
                SqlState::WrongObjectType,
                format!("{shown} is not a {what}"),
            ))
        }
        Some(routine) => Ok(routine.clone()),
    }
}

/// Finds a routine and locks it. `may` is asked before the lock, so that a role without rights cannot block others.
async fn locked(
    ddl: &DdlContext,
    signature: &Signature,
    may: impl Fn(&Routine) -> Result<()>,
    stop: &mut Stop,
) -> Result<Arc<Routine>> {
    let mut held: Option<CollectionId> = None;
    loop {
        let routine = find(ddl, signature)?;
        may(&routine)?;
        if held.replace(routine.id) == Some(routine.id) {
            return Ok(routine);
        }
        lock(ddl, &routine.key(), stop).await?;
    }
}

/// Finds and locks the routine that a statement names. Fails with 42501 unless the current role owns it.
pub async fn owned(
    ddl: &DdlContext,
    signature: &Signature,
    stop: &mut Stop,
) -> Result<Arc<Routine>> {
    let owns = |routine: &Routine| indirect::check_owner(ddl, routine);
    locked(ddl, signature, owns, stop).await
}

/// Locks a routine until the transaction ends. Returns the definition that is current once the lock is held, or `None` if
/// the routine does not exist.
pub async fn lock(
    ddl: &DdlContext,
    key: &RelationName,
    stop: &mut Stop,
) -> Result<Option<Arc<Routine>>> {
    let object = super::lock(ddl, Kind::Routine, key, stop).await?;
    Ok(object.as_ref().and_then(Object::as_routine).cloned())
}

/// Works like [`lock`] for a definition that only refers to the routine. The lock of another role's routine is borrowed.
pub async fn refer_to(
    ddl: &DdlContext,
    key: &RelationName,
    stop: &mut Stop,
) -> Result<Option<Arc<Routine>>> {
    let definition = crate::attempt::Definition::Object(Kind::Routine, key.clone());
    ddl.refer_to(definition, stop).await?;
    Ok(ddl.catalog().routine(key).cloned())
}

/// Replaces the stored definition of a locked routine.
pub async fn replace(ddl: &DdlContext, routine: Routine) -> Result<()> {
    super::replace(ddl, Object::routine(Arc::new(routine))).await
}
