//! `ndb schema`: compares SQL files with a database, and prints or runs the statements that make the database match them.
//!
//! 1. [`wanted`] loads the [`files`] into a [`scratch`] database.
//! 2. Both schemas are dumped, which gives their [items](dump::item).
//! 3. The [`planner`] tries what [`diff`] proposes in a [`rehearsal`], until no difference is left. Then the steps are
//!    replayed in their transactions.
//! 4. [`report`] grades each [`step`] by its [`verdict`], with the rows that [`count`] finds in the real database.
//! 5. [`apply`] runs the steps.

mod alter;
mod apply;
mod count;
mod diff;
mod files;
mod planner;
mod rehearsal;
mod replace;
mod report;
mod scratch;
mod step;
mod verdict;
mod wanted;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use clap::{Args, Subcommand};

use crate::exit::Exit;
use crate::migrate::ledger;
use crate::{dump, login, not_connected};
use count::Counter;
use planner::Planner;
use rehearsal::Rehearsal;
use report::Plan;
use scratch::Target;
use wanted::Wanted;

#[derive(Args)]
pub struct Schema {
    #[command(subcommand)]
    action: Action,
    /// The server
    #[arg(long, global = true, default_value = crate::URL, env = crate::URL_VARIABLE, hide_env_values = true)]
    url: String,
}

#[derive(Subcommand)]
enum Action {
    /// Print the statements that make the database match the files, and what each does to the rows
    Plan {
        #[command(flatten)]
        input: Input,
        /// Exit with 1 if the database differs from the files
        #[arg(long)]
        check: bool,
    },
    /// Print those statements and run them
    Apply {
        #[command(flatten)]
        input: Input,
        /// Consent to the loss of data in these objects, as the plan names them; without names, in all
        #[arg(long, value_name = "NAME,…", num_args = 0..=1, require_equals = true, default_missing_value = "all")]
        allow_loss: Vec<String>,
        /// How long to try again while other transactions hold the locks
        #[arg(long, value_name = "SECONDS", default_value_t = 60)]
        wait: u64,
    },
}

#[derive(Args)]
struct Input {
    /// SQL files with the wanted schema, or folders of them; by default schema/ or schema.sql
    paths: Vec<PathBuf>,
    /// Print the steps as JSON
    #[arg(long)]
    json: bool,
    /// Print API keys and secrets instead of hiding them
    #[arg(long)]
    show_secrets: bool,
}

pub async fn run(schema: &Schema) -> Result<Exit> {
    let (Action::Plan { input, .. } | Action::Apply { input, .. }) = &schema.action;
    let files = files::read(&input.paths)?;
    let target = match login::log_in_postgres(&schema.url).await {
        Ok((client, url)) => Target::new(client, url).await?,
        Err(failure) => return Ok(not_connected(&failure)),
    };
    if let Action::Apply { .. } = schema.action {
        ledger::lock(&target.client).await?;
    }
    target.clean_up().await?;
    let planned = Box::pin(plan(&target, &files)).await;
    let cleaned = target.clean_up().await;
    let (plan, present) = planned?;
    cleaned.map_err(|error| anyhow!("cannot drop a scratch database: {error}"))?;
    if input.json {
        writeln!(std::io::stdout(), "{:#}", plan.json(input.show_secrets))?;
    } else {
        write!(std::io::stdout(), "{}", plan.sql(input.show_secrets))?;
    }
    match &schema.action {
        _ if plan.0.is_empty() => Ok(Exit::Good),
        Action::Plan { check, .. } => Ok(if *check {
            Exit::CommandFailed
        } else {
            Exit::Good
        }),
        Action::Apply {
            allow_loss, wait, ..
        } => {
            apply::check(&plan, allow_loss)?;
            if dump::definitions(&target.client, true).await?.1 != present {
                bail!(
                    "nothing was applied, because the schema has changed meanwhile\n  run ndb schema apply again"
                );
            }
            if let Err(error) = apply::run(&target.client, &plan, Duration::from_secs(*wait)).await
            {
                eprintln!("ndb: {error:#}");
                return Ok(Exit::StatementFailed);
            }
            if !input.json {
                writeln!(std::io::stdout(), "-- applied")?;
            }
            Ok(Exit::Good)
        }
    }
}

/// Returns the plan, and the dump of the schema for which it was made.
async fn plan(target: &Target, files: &[files::File]) -> Result<(Plan, String)> {
    let renames = files
        .iter()
        .map(files::File::renames)
        .collect::<Result<Vec<_>>>()?;
    let wanted = Wanted::load(target, files).await?;
    let (present, dump) = wanted.read_other(&target.client).await?;
    // A declared rename may remove the reason for an error.
    if diff::compare(&present, &wanted.catalog).is_ok_and(|diff| diff.is_empty()) {
        return Ok((Plan::default(), dump));
    }
    let mut rehearsal = Rehearsal::new(target, "rehearsal", &dump).await?;
    let renamed =
        planner::rename(&mut rehearsal, &wanted, present.clone(), renames.concat()).await?;
    let relations = rehearsal::relations(&rehearsal.client).await?;
    let counter = Counter::new(&target.client, &present, &rehearsal.original, &relations);
    Planner::run(&mut rehearsal, &wanted, &renamed).await?;
    let mut transactions = report::transactions(rehearsal.steps);
    rehearsal::replay(target, &dump, &mut transactions).await?;
    Ok((Plan::new(transactions, counter).await?, dump))
}
