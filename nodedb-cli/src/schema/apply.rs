//! Runs a plan in the real database, or in a fork of it.
//!
//! A step that waits for a table lock makes the table's new writers wait behind it. So a transaction waits only briefly,
//! rolls back, lets the writers pass, and tries again.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio_postgres::Client;

use super::online::GUARD_BLOCK;
use super::report::{Graded, Plan, rows, without_secrets};
use super::step::{Phase, Step};
use crate::backfill::update::Update;
use crate::backfill::{Backfill, RETRIED, Refused};
use crate::dump::{ask, told};
use crate::fork::rehearsal::rejected_rows;
use crate::words::Words;

/// How long a transaction waits for locks, in all. Each step gets at least [`LOCK_WAIT_MIN`].
const LOCK_WAIT: Duration = Duration::from_millis(400);
const LOCK_WAIT_MIN: Duration = Duration::from_millis(50);
/// The pause before a transaction is tried again.
const PAUSE: Duration = Duration::from_millis(500);
/// A step that locks its table after its slow work has at least so many attempts, however long each takes.
const SLOW_ATTEMPTS_MIN: u32 = 5;
/// The classes of the errors that rows or privileges cause: data exceptions, violated constraints, access rules, limits
/// and PL/pgSQL.
const LASTING: [&str; 5] = ["22", "23", "42", "54", "P0"];

/// How a plan runs.
#[derive(Clone, Copy)]
pub struct Limits {
    /// How long a transaction is tried again while it does not get its locks.
    pub patience: Duration,
    /// The most rows that a backfill updates in a second.
    pub rate: Option<NonZeroU64>,
}

/// Fails if a step is known to fail, or loses data of an object that `allowed` does not name.
pub fn check(plan: &Plan, allowed: &[String]) -> Result<()> {
    for step in plan.steps() {
        if let Some(count @ 1..) = step.rejected {
            bail!(
                "nothing was applied, because this step rejects {}:\n  {}",
                rows(count),
                step.sql(false)
            );
        }
    }
    let names = allowed.iter().flat_map(|own| crate::words::list(own));
    let names = Vec::from_iter(names.filter_map(|own| Words::written(own).name()));
    let is_allowed = |name: &str| {
        allowed.iter().any(|own| own == "all")
            || names
                .iter()
                .any(|own| own == name || name.strip_prefix("public.") == Some(own))
    };
    let lost = plan
        .steps()
        .filter_map(|own| Some(own.step.verdict.loss()?.name.as_str()));
    let missing = Vec::from_iter(BTreeSet::from_iter(lost.filter(|name| !is_allowed(name))));
    if !missing.is_empty() {
        let mut list = missing.join(",");
        if list.contains('"') {
            list = format!("'{}'", list.replace('\'', "'\\''"));
        }
        bail!(
            "nothing was applied, because the plan loses data\n  declare a rename in the files, or consent with --allow-loss={list}"
        );
    }
    Ok(())
}

/// An error, with the statement that has failed.
type Refusal = (String, tokio_postgres::Error);

/// Runs the transactions of a plan. If the rows make a backfill fail, the steps `undo` remove what it has added, because
/// its trigger would refuse writes to these rows.
pub async fn run(client: &Client, plan: &mut Plan, undo: &[Step], limits: Limits) -> Result<()> {
    let (mut done, total) = (0, plan.steps().count());
    for steps in &mut plan.0 {
        let Err((sql, error)) = Box::pin(perform(client, steps, limits)).await? else {
            done += steps.len();
            continue;
        };
        let (reason, Some(code)) = (told(&error), error.code()) else {
            bail!(
                "{}\n  ndb schema plan shows what is left to do",
                told(&error)
            );
        };
        let is_of_rows =
            |own: &Graded| matches!(own.step.phase, Some(Phase::Fill | Phase::Validate));
        if steps.iter().any(is_of_rows) && LASTING.contains(&&code.code()[..2]) {
            let mut steps = Vec::from_iter(undo.iter().cloned().map(Graded::instant));
            if retried(client, &mut steps, limits.patience).await.is_ok() {
                bail!("{reason}\n  {sql}\n  the columns that the backfill had added were removed");
            }
        }
        // Its error says it all, and its text is long.
        if sql.starts_with(GUARD_BLOCK) {
            bail!("{reason}\n  {done} of {total} steps were applied");
        }
        bail!("{reason}\n  {sql}\n  {done} of {total} steps were applied");
    }
    Ok(())
}

/// Runs one transaction of a plan, or one backfill. That skips the rows which are filled, so it needs no position.
async fn perform(
    client: &Client,
    steps: &mut [Graded],
    limits: Limits,
) -> Result<Result<(), Refusal>> {
    let [Graded { step, time, .. }] = steps else {
        return Ok(retried(client, steps, limits.patience).await);
    };
    if !step.is_backfill() {
        return Ok(retried(client, steps, limits.patience).await);
    }
    let (update, began) = (&Update::parse(&step.sql)?, Instant::now());
    let backfill = Backfill {
        client,
        update,
        rate: limits.rate,
        label: &update.table,
    };
    if let Err(error) = Box::pin(backfill.run(None, async |_, _| Ok(()))).await {
        let Refused(error) = error.downcast()?;
        return Ok(Err((step.sql.clone(), error)));
    }
    *time = Some(began.elapsed());
    Ok(Ok(()))
}

/// Runs a plan on a fork as [`run`] does, and completes its counts of rejected rows with what happens there.
pub async fn rehearse(client: &Client, plan: &mut Plan, limits: Limits) -> Result<()> {
    for steps in &mut plan.0 {
        let outcome = perform(client, steps, limits).await?;
        let done = steps.iter().take_while(|own| own.time.is_some()).count();
        let (before, rest) = steps.split_at_mut(done);
        let Err((sql, error)) = outcome else {
            for own in before {
                own.rejected = Some(0);
            }
            continue;
        };
        // If no step is left, the commit has failed.
        if let Some(failed) = rest
            .first_mut()
            .filter(|own| own.rejected.unwrap_or(0) == 0)
        {
            let earlier = async {
                ask(client, "BEGIN").await?;
                for own in &*before {
                    ask(client, &own.step.sql).await?;
                }
                anyhow::Ok(())
            };
            let count = rejected_rows(client, &failed.step.sql, &error, earlier).await;
            failed.rejected = count.or(failed.rejected);
        }
        bail!("{}\n  {sql}", told(&error));
    }
    Ok(())
}

async fn retried(client: &Client, steps: &mut [Graded], patience: Duration) -> Result<(), Refusal> {
    let (began, mut attempts) = (Instant::now(), 0);
    while let Err((sql, error)) = transaction(client, steps).await {
        let Some(code) = error.code() else {
            return Err((sql, error));
        };
        send(client, "ROLLBACK").await?;
        attempts += 1;
        let is_owed = steps[0].step.locks_late && attempts < SLOW_ATTEMPTS_MIN;
        if !RETRIED.contains(code) || began.elapsed() >= patience && !is_owed {
            return Err((sql, error));
        }
        // reason: the writers that have queued behind the lock request need time to pass.
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

async fn send(client: &Client, sql: &str) -> Result<(), Refusal> {
    let outcome = client.batch_execute(sql).await;
    outcome.map_err(|error| (without_secrets(sql), error))
}

/// Gives each step that succeeds its time. That of the last one includes the commit.
async fn transaction(client: &Client, steps: &mut [Graded]) -> Result<(), Refusal> {
    let (mut began, is_block) = (Instant::now(), !steps[0].step.is_alone);
    for own in &mut *steps {
        own.time = None;
    }
    if is_block {
        send(client, "BEGIN").await?;
    }
    for Graded { step, time, .. } in &mut *steps {
        let wait = LOCK_WAIT.saturating_sub(began.elapsed()).max(LOCK_WAIT_MIN);
        send(client, &format!("SET lock_timeout = {}", wait.as_millis())).await?;
        let sent = Instant::now();
        send(client, &step.sql).await?;
        *time = Some(sent.elapsed());
        if step.is_slow {
            began = Instant::now();
        }
    }
    if is_block {
        let sent = Instant::now();
        send(client, "COMMIT").await?;
        if let Some(time) = steps.last_mut().and_then(|last| last.time.as_mut()) {
            *time += sent.elapsed();
        }
    }
    Ok(())
}
