//! `CREATE`, `ALTER` and `DROP` of routines. The session checks their `SET` clauses, and `ddl` does the rest.

use nodedb_ddl::object::routine;
use nodedb_expr::routine::{Language, plpgsql};
use nodedb_query::BindContext;
use nodedb_query::settings::Settings;
use nodedb_query::settings::plpgsql::ExtraCheck;
use nodedb_sql::statement::routine::{Alteration, CreateRoutine, RoutineOption, RoutineStatement};
use nodedb_transaction::node::cancel::Deadline;

use nodedb_types::{Result, budget};

use crate::session::execution::Execution;
use crate::session::plpgsql::extra::report_shadowing;
use crate::session::{Session, schema, temporary};

pub(in crate::session) async fn change_routine(
    session: &mut Session,
    statement: &RoutineStatement,
    tag: &'static str,
    deadline: &Deadline,
) -> Result<Execution> {
    let (mut statement, mut settings) = (statement.clone(), session.settings.clone());
    match &mut statement {
        RoutineStatement::Create(new) if !new.kind.is_indirect() => {
            make_canonical(&mut new.options, &mut settings)?;
            temporary::begin_if_target(session, &new.name)?;
        }
        RoutineStatement::Alter(_, Alteration::Options(options)) => {
            make_canonical(options, &mut settings)?
        }
        _ => {}
    }
    let checks_body = session.settings.get("check_function_bodies")? == "on";
    if let (true, RoutineStatement::Create(new)) = (checks_body, &statement) {
        budget::scope(|| check_shadowing(session, new))?;
    }
    let path = settings.path(&session.info.inputs.user);
    let path = checks_body.then(|| {
        path.with_temporary(session.info.inputs.path.temporary().cloned())
            .into()
    });
    let task =
        move |ddl, mut stop| async move { routine::run(&ddl, statement, path, &mut stop).await };
    if session.catalog().has_routines() {
        Box::pin(session.change_schema_calling(tag, deadline, schema::boxed(task))).await
    } else {
        session
            .change_schema(tag, deadline, schema::boxed(task))
            .await
    }
}

/// Reports the variables of a new PL/pgSQL body that hide others, if the session asks for that. Other mistakes are found
/// when the routine is created.
fn check_shadowing(session: &Session, new: &CreateRoutine) -> Result<()> {
    if session
        .settings
        .extra_check(ExtraCheck::ShadowedVariables)
        .is_none()
    {
        return Ok(());
    }
    let context = BindContext {
        catalog: session.session_catalog(session.catalog()),
        session: &session.info,
        text: "",
    };
    let name = session.catalog().new_relation(&new.name)?;
    if let Ok(routine) = nodedb_query::routine_of(name, new, &context)
        && routine.language == Language::PlPgSql
        && let Ok(body) = plpgsql::body(&routine)
    {
        report_shadowing(session, &body)?;
    }
    Ok(())
}

/// Gives `SET` clauses the canonical names and values of their settings, and applies them to `settings`.
fn make_canonical(options: &mut [RoutineOption], settings: &mut Settings) -> Result<()> {
    for option in options {
        let (name, has_value) = match &*option {
            RoutineOption::Set(name, Some(value)) => {
                settings.set(name, value).map(|()| (name, true))?
            }
            RoutineOption::Set(name, None) => (name, false),
            RoutineOption::SetFromCurrent(name) => settings
                .set(name, &settings.get(name)?)
                .map(|()| (name, true))?,
            _ => continue,
        };
        let value = has_value.then(|| settings.get(name)).transpose()?;
        *option = RoutineOption::Set(Settings::canonical_name(name)?, value);
    }
    Ok(())
}
