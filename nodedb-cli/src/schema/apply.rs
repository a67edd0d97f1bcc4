//! Runs a plan in the real database, or in a fork of it.
//!
//! A step that waits for a table lock makes the table's new writers wait behind it. So a transaction waits only briefly,
//! rolls back, lets the writers pass, and tries again.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::report::{Graded, Plan, rows, without_secrets};
use crate::dump::{ask, told};
use crate::fork::rehearsal::rejected_rows;
use crate::words::Words;

/// How long a transaction waits for locks, in all. Each step gets at least [`LOCK_WAIT_MIN`].
const LOCK_WAIT: Duration = Duration::from_millis(400);
const LOCK_WAIT_MIN: Duration = Duration::from_millis(50);
/// The pause before a transaction is tried again.
const PAUSE: Duration = Duration::from_millis(500);
const RETRIED: [SqlState; 3] = [
    SqlState::LOCK_NOT_AVAILABLE,
    SqlState::T_R_DEADLOCK_DETECTED,
    SqlState::T_R_SERIALIZATION_FAILURE,
];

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

/// Runs the transactions of a plan. Each is tried again for up to `patience` while it does not get its locks.
pub async fn run(client: &Client, plan: &mut Plan, patience: Duration) -> Result<()> {
    let (mut done, total) = (0, plan.steps().count());
    for steps in &mut plan.0 {
        match retried(client, steps, patience).await {
            Ok(()) => done += steps.len(),
            Err((_, error)) if error.code().is_none() => bail!(
                "{}\n  ndb schema plan shows what is left to do",
                told(&error)
            ),
            Err((sql, error)) => bail!(
                "{}\n  {sql}\n  {done} of {total} steps were applied",
                told(&error)
            ),
        }
    }
    Ok(())
}

/// Runs a plan on a fork as [`run`] does, and completes its counts of rejected rows with what happens there.
pub async fn rehearse(client: &Client, plan: &mut Plan, patience: Duration) -> Result<()> {
    for steps in &mut plan.0 {
        let outcome = retried(client, steps, patience).await;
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
    let began = Instant::now();
    while let Err((sql, error)) = transaction(client, steps).await {
        let Some(code) = error.code() else {
            return Err((sql, error));
        };
        send(client, "ROLLBACK").await?;
        if !RETRIED.contains(code) || began.elapsed() >= patience {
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
