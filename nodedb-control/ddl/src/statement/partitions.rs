//! Creates, moves and drops the partitions of a table with the option `period`, `cold_after` or `retention`.
//!
//! The background job and `MAINTAIN PARTITIONS` share [`run`], which does one [`Step`] in a transaction. A step names
//! tables by their ids, and runs its statement as the owner of the partitioned table (S3).

use nodedb_expr::partition::{formatted, key_types};
use nodedb_sql::build::Sql;
use nodedb_sql::parse::Statement;
use nodedb_sql::sql;
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::access::Access;
use nodedb_types::arrow_map::value_at;
use nodedb_types::datetime::is_finite;
use nodedb_types::{Collection, CollectionId, Failure, RelationName, Result, SqlState};
use sqlparser::ast::Expr;

use crate::attempt::Definition;
use crate::change::{self, DdlContext, Outcome};
use crate::stop::Stop;
use crate::table::partition::aging::{
    COLD_AFTER, Span, Step, end_of, gaps, invalid, is_aging, new_name, periods, steps, time_key,
    time_of, upcoming, value_of,
};
use crate::table::timeseries::{self, PERIOD};
use crate::table::{aggregates, incremental, rewrite};

/// The most periods of one `CREATE PARTITIONS`. A query cannot read many more partitions.
const PERIODS_MAX: usize = 5_000;
/// The shortest period that a role other than a superuser can set. No budget limits the job's schema changes (B2).
const USER_PERIOD_US_MIN: i128 = 60_000_000;

/// Completes a statement that has created the table `name`, or has changed its options from those of `old`.
///
/// A dump creates the partitions itself, and may have no tablespace. So a session that loads one only keeps the job away.
pub(super) async fn begin(
    ddl: &DdlContext,
    old: Option<&Collection>,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<()> {
    let Some(table) = ddl.catalog().collection(name).cloned() else {
        return Ok(());
    };
    let node = &ddl.worker().node;
    let session = node.sessions.activity(ddl.context.session);
    let loads = &node.sessions.consumers.loads;
    let hold = || (session.as_ref()).is_some_and(|own| loads.hold(own, table.first_id()));
    if !is_aging(&table) {
        // `pg_dump` writes the retention first, and the foreign keys that protect old rows last.
        if matches!(timeseries::retention(&table), Ok(Some(_))) {
            hold();
        }
        return Ok(());
    }
    let is_new = |option: &str| {
        let mut given = table.options.iter().filter(|(name, _)| name == option);
        given.any(|own| old.is_none_or(|old| !old.options.contains(own)))
    };
    let is_short = timeseries::period(&table)?.is_some_and(|own| own.span() < USER_PERIOD_US_MIN);
    if is_short && is_new(PERIOD) && !ddl.who().is_superuser {
        let message = "must be superuser to set a period below one minute";
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    if is_new(COLD_AFTER) && ddl.catalog().references_reaching(&table).next().is_some() {
        let what = format!("{COLD_AFTER} on a table that is referenced by a foreign key");
        return Err(Failure::unsupported(what));
    }
    if hold() {
        return Ok(());
    }
    let ddl = &rewrite::owner_of(ddl, &table);
    if is_new(COLD_AFTER) {
        crate::object::tablespace::lock_to_write(ddl, &tablespace(&ddl.catalog())?, stop).await?;
    }
    if is_new(PERIOD) {
        for span in upcoming(&ddl.catalog(), &table, node)? {
            create(ddl, &table, span, stop).await?;
        }
    }
    Ok(())
}

fn tablespace(catalog: &Snapshot) -> Result<RelationName> {
    let name = catalog.tablespace().map(|own| own.name.clone());
    name.ok_or_else(|| {
        let message = format!("{COLD_AFTER} needs a tablespace, and the database has none");
        Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_hint("A superuser can create one with CREATE TABLESPACE.")
    })
}

fn skipped(why: &str) -> Result<Outcome> {
    let notice = Failure::new(SqlState::SuccessfulCompletion, why.to_owned());
    Ok(Outcome::Skipped(notice))
}

/// Does one step for the table with the id `table`. It is skipped if it is no longer due, would move an empty partition, or
/// would drop rows that a view still needs.
pub async fn run(
    ddl: &DdlContext,
    table: CollectionId,
    step: Step,
    stop: &mut Stop,
) -> Result<Outcome> {
    let exists = |id| ddl.catalog().collection_by_id(id).is_some();
    match (run_step(ddl, table, step, stop).await, step) {
        // The job and `MAINTAIN PARTITIONS` can do the same step at once.
        (Err(failure), Step::Drop(id) | Step::Move(id))
            if failure.code() == SqlState::UndefinedTable && exists(table) && !exists(id) =>
        {
            skipped("the partitions were changed meanwhile")
        }
        (done, _) => done,
    }
}

async fn run_step(
    ddl: &DdlContext,
    table: CollectionId,
    step: Step,
    stop: &mut Stop,
) -> Result<Outcome> {
    let due = || {
        let catalog = ddl.catalog();
        let table = catalog
            .collection_by_id(table)
            .ok_or_else(change::dropped)?;
        ddl.owns(&table.access, "table", &table.name)?;
        let is_due = steps(&catalog, table, &ddl.worker().node)?.contains(&step);
        Ok::<_, Failure>(is_due.then(|| table.clone()))
    };
    let Some(parent) = due()? else {
        return skipped("the partitions were changed meanwhile");
    };
    let owner = &rewrite::owner_of(ddl, &parent);
    // Ownership is checked before each lock, so that a role without rights cannot block others.
    let partition = |id| {
        let found = owner.catalog().collection_by_id(id).cloned();
        let found = found.ok_or_else(change::dropped)?;
        owner.owns(&found.access, "table", &found.name)?;
        Ok::<_, Failure>(found)
    };
    let locked = match step {
        Step::Create(_) => table,
        Step::Drop(id) => {
            // This waits for the views, so it comes before any lock.
            if let Some(end_us) = end_of(&ddl.catalog(), &parent, id)? {
                // The last bucket of the partition may end after it.
                let expired_us = incremental::expired_before_us(ddl.worker(), &parent)?;
                let released = aggregates::release(ddl.worker(), &parent, expired_us.max(end_us));
                if stop.unless(released).await?? < end_us {
                    return skipped("a view still needs the rows of the partition");
                }
            }
            // The retention must not change until the commit.
            ddl.hold(table, stop).await?;
            partition(id)?.id
        }
        // This takes long and can be undone, so the partitioned table is not locked.
        Step::Move(id) => {
            let name = &partition(id)?.name.clone();
            let any = sql!("SELECT 1 FROM {} LIMIT 1", Sql::relation(name));
            if owner.first_row(name, &any).await?.is_none() {
                return skipped("the partition is empty");
            }
            id
        }
    };
    let locked = match step {
        // The move locks out writers itself, once the files are written (O1).
        Step::Move(id) => {
            stop.unless(ddl.lock(Definition::Table(id))).await??;
            partition(id)?
        }
        _ => ddl.lock_exclusive(locked, stop).await?,
    };
    if due()?.is_none() {
        return skipped("the partitions were changed meanwhile");
    }
    let name = Sql::relation(&locked.name);
    match step {
        Step::Create(span) => create(owner, &locked, span, stop).await?,
        Step::Drop(_) => execute(owner, &sql!("DROP TABLE {}", name), stop).await?,
        Step::Move(_) => {
            let to = Sql::name(&tablespace(&ddl.catalog())?);
            execute(
                owner,
                &sql!("ALTER TABLE {} SET TABLESPACE {}", name, to),
                stop,
            )
            .await?;
        }
    }
    Ok(Outcome::Done)
}

async fn execute(ddl: &DdlContext, statement: &Sql, stop: &mut Stop) -> Result<()> {
    let Statement::Schema(statement) = statement.statement()?.statement else {
        return Err(Failure::internal("a step that changes no schema"));
    };
    super::run(ddl, *statement, stop).await.map(drop)
}

/// Runs `CREATE PARTITIONS OF name FROM (…) TO (…)`.
pub async fn create_range(
    ddl: &DdlContext,
    name: &RelationName,
    range: &[Expr; 2],
    stop: &mut Stop,
) -> Result<Outcome> {
    let may = |table: &Collection| ddl.owns(&table.access, "table", name);
    let table = ddl.table(name, may, stop).await?;
    let (Some(key), Some(_)) = (time_key(&table), timeseries::period(&table)?) else {
        let message = format!("table \"{name}\" has no period");
        return Err(
            Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_hint("Set the option period with ALTER TABLE."),
        );
    };
    let data_type = table.columns[key].data_type.unrounded();
    let cast = |e| {
        sql!(
            "CAST({} AS {})",
            Sql::expression(e),
            Sql::data_type(&data_type)
        )
    };
    let query = sql!("SELECT {}", Sql::list(range.iter().map(cast)));
    let row = ddl.first_row(name, &query).await?;
    let row = row.ok_or_else(|| Failure::internal("an expression without a value"))?;
    let limit = |at: usize| {
        let time = time_of(&value_at(row.column(at), 0, &data_type)?);
        let time = time.filter(|time| is_finite(*time));
        time.ok_or_else(|| invalid("the limits of the range must be finite and not null"))
    };
    let (from, to) = (limit(0)?, limit(1)?);
    if from >= to {
        return Err(invalid("the range is empty"));
    }
    let periods = periods(&table, (from, to), PERIODS_MAX + 1)?;
    if periods.len() > PERIODS_MAX {
        let message = format!("the range has more than {PERIODS_MAX} periods");
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    let owner = &rewrite::owner_of(ddl, &table);
    for span in gaps(&ddl.catalog(), &table, periods)? {
        stop.step().await?;
        create(owner, &table, span, stop).await?;
    }
    Ok(Outcome::Done)
}

/// Creates one partition of a locked table.
async fn create(ddl: &DdlContext, table: &Collection, span: Span, stop: &mut Stop) -> Result<()> {
    let limit = |time: i64| Sql::string(&formatted(&value_of(time, key_types(table)[0])));
    let name = new_name(&ddl.catalog(), table, span.0);
    let statement = sql!(
        "CREATE TABLE {} PARTITION OF {} FOR VALUES FROM ({}) TO ({})",
        Sql::relation(&name),
        Sql::relation(&table.name),
        limit(span.0),
        limit(span.1)
    );
    execute(ddl, &statement, stop).await?;
    // Default privileges would give a way around the privileges and policies of the table, and nobody would notice.
    let mut partition = Collection::clone(ddl.catalog().require(&name)?);
    let private = Access::of(partition.access.owner);
    if std::mem::replace(&mut partition.access, private) != partition.access {
        ddl.replace(partition).await?;
    }
    Ok(())
}
