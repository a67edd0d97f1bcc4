//! Runs a plan in the real database.
//!
//! A step that waits for a table lock makes the table's new writers wait behind it. So a transaction waits only briefly,
//! rolls back, lets the writers pass, and tries again.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::report::{Graded, Plan, rows};
use crate::dump::{ask, told};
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

/// Runs the transactions of a plan. Each is tried again for up to `patience` while it does not get its locks.
pub async fn run(client: &Client, plan: &Plan, patience: Duration) -> Result<()> {
    let mut done = 0;
    for steps in &plan.0 {
        let began = Instant::now();
        while let Err((sql, error)) = transaction(client, steps).await {
            if error.code().is_none() {
                bail!(
                    "{}\n  ndb schema plan shows what is left to do",
                    told(&error)
                );
            }
            ask(client, "ROLLBACK").await?;
            if !error.code().is_some_and(|code| RETRIED.contains(code))
                || began.elapsed() >= patience
            {
                let total = plan.steps().count();
                bail!(
                    "{}\n  {sql}\n  {done} of {total} steps were applied",
                    told(&error)
                );
            }
            // reason: the writers that have queued behind the lock request need time to pass.
            tokio::time::sleep(PAUSE).await;
        }
        done += steps.len();
    }
    Ok(())
}

/// The error comes with the statement that has failed.
async fn transaction(
    client: &Client,
    steps: &[Graded],
) -> Result<(), (String, tokio_postgres::Error)> {
    let run = async |sql: &str| {
        client
            .batch_execute(sql)
            .await
            .map_err(|error| (super::report::without_secrets(sql), error))
    };
    let (mut began, is_block) = (Instant::now(), !steps[0].step.is_alone);
    if is_block {
        run("BEGIN").await?;
    }
    for Graded { step, .. } in steps {
        let wait = LOCK_WAIT.saturating_sub(began.elapsed()).max(LOCK_WAIT_MIN);
        run(&format!("SET lock_timeout = {}", wait.as_millis())).await?;
        run(&step.sql).await?;
        if step.is_slow {
            began = Instant::now();
        }
    }
    if is_block {
        run("COMMIT").await?;
    }
    Ok(())
}
