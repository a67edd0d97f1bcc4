//! `CREATE SCHEDULE` and `ALTER SCHEDULE`.

use std::sync::Arc;

use nodedb_bridge::cron::timing::Timing;
use nodedb_bridge::cron::{Missed, Schedule};
use nodedb_sql::statement::schedule::{CreateSchedule, Recurrence, ScheduleStatement};
use nodedb_sql::stored::stored_statement;
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_types::access::Access;
use nodedb_types::datetime::parse_interval;
use nodedb_types::limits::{SCHEDULE_HISTORY, SCHEDULE_HISTORY_MAX};
use nodedb_types::name::SearchPath;
use nodedb_types::{CollectionId, Failure, RelationName, Result, SqlState};
use sqlparser::ast::Ident;

use super::owned;
use crate::change::{DdlContext, Outcome, exists};
use crate::namespace;
use crate::stop::Stop;

pub async fn run(
    ddl: &DdlContext,
    statement: ScheduleStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    match statement {
        ScheduleStatement::Create(new) => create(ddl, &new, stop).await,
        ScheduleStatement::Owner(name, to) => {
            let name = ddl.catalog().object_name(Kind::Schedule, &name)?;
            owned::change_owner(ddl, Kind::Schedule, &name, &to, stop).await?;
            Ok(Outcome::Done)
        }
    }
}

async fn create(ddl: &DdlContext, new: &CreateSchedule, stop: &mut Stop) -> Result<Outcome> {
    let name = ddl.catalog().new_relation(&new.name)?;
    if name.is_temporary() {
        return Err(Failure::unsupported("a temporary schedule"));
    }
    ddl.may_create_in(name.schema())?;
    namespace::share(ddl, name.schema(), stop).await?;
    let mut schedule = define(ddl, name.clone(), new)?;
    if new.or_replace
        && let Some(Object::Schedule(old)) =
            owned::lock_own(ddl, (Kind::Schedule, &name), |_| false, stop).await?
    {
        schedule.id = old.id;
        if !new.options.iter().any(|(name, _)| name == "owner") {
            schedule.access = old.access.clone();
        }
        if schedule.timing == old.timing {
            schedule.since = old.since;
        }
        ddl.keep_role(schedule.access.owner, stop).await?;
        super::replace(ddl, Object::Schedule(Arc::new(schedule))).await?;
        return Ok(Outcome::Done);
    }
    schedule.id =
        match owned::reserve(ddl, (Kind::Schedule, &name), schedule.access.owner, stop).await {
            Err(failure) if failure.code() == SqlState::DuplicateObject => {
                return exists(failure, new.if_not_exists);
            }
            id => id?,
        };
    super::insert(ddl, Object::Schedule(Arc::new(schedule))).await?;
    Ok(Outcome::Done)
}

/// The schedule without its id.
fn define(ddl: &DdlContext, name: RelationName, new: &CreateSchedule) -> Result<Schedule> {
    let timing = match &new.recurrence {
        Recurrence::Cron { expression, zone } => {
            Timing::cron(expression, zone.as_deref().unwrap_or("UTC"))?
        }
        Recurrence::Every(interval) => Timing::every(interval)?,
    };
    let since = ddl.worker().node.clock.time().unix_us() / 1_000_000;
    if timing.next(since).is_none() {
        let message = "the cron expression matches no date";
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    // Only the schemas that exist: another role could create a missing one, and so choose the tables and functions.
    let catalog = ddl.catalog();
    let mut schemas = catalog
        .names()
        .named_schemas(|schema| catalog.has_namespace(schema));
    schemas.retain(|schema| catalog.has_namespace(schema));
    let path = SearchPath::of(schemas.into_iter().map(Arc::from).collect());
    let mut schedule = Schedule {
        id: CollectionId(0),
        name,
        access: Access::of(ddl.context.info.role),
        timing,
        since,
        missed: Missed::Once,
        timeout_us: None,
        history: SCHEDULE_HISTORY,
        search_path: path.setting(),
        statement: stored_statement(&new.statement)?,
    };
    for (name, value) in &new.options {
        set_option(ddl, &mut schedule, name, value)?;
    }
    Ok(schedule)
}

fn set_option(ddl: &DdlContext, schedule: &mut Schedule, name: &str, value: &str) -> Result<()> {
    let invalid = |hint: &str| {
        let message = format!("invalid value for parameter \"{name}\": \"{value}\"");
        Failure::new(SqlState::InvalidParameterValue, message).with_hint(hint)
    };
    match name {
        "missed" => {
            schedule.missed = Missed::named(value)
                .ok_or_else(|| invalid("Available values: skip, once, all."))?;
        }
        "timeout" => {
            let span = i64::try_from(parse_interval(value)?.span())
                .ok()
                .filter(|span| *span > 0);
            schedule.timeout_us =
                Some(span.ok_or_else(|| invalid("Use an interval such as '10 minutes'."))?);
        }
        "history" => {
            let runs = value
                .parse::<u32>()
                .ok()
                .filter(|runs| (1..=SCHEDULE_HISTORY_MAX).contains(runs));
            schedule.history =
                runs.ok_or_else(|| invalid(&format!("Use 1 to {SCHEDULE_HISTORY_MAX}.")))?;
        }
        "search_path" => value.clone_into(&mut schedule.search_path),
        "owner" => {
            let owner = ddl.role(&Ident::with_quote('"', value))?;
            owned::check_member(ddl, &owner)?;
            schedule.access = Access::of(owner.id);
        }
        _ => {
            let message = format!("unrecognized parameter \"{name}\"");
            return Err(Failure::new(SqlState::InvalidParameterValue, message)
                .with_hint("The parameters of a schedule are history, missed, owner, search_path and timeout."));
        }
    }
    Ok(())
}
