//! `ndb schema`: compares SQL files with a database, and prints or runs the statements that make the database match them.
//!
//! 1. [`wanted`] loads the [`files`] into a [`scratch`] database.
//! 2. Both schemas are dumped, which gives their [items](dump::item).
//! 3. The [`planner`] tries what [`diff`] proposes in a [`rehearsal`], until no difference is left. Then the steps are
//!    replayed in their transactions. If some rewrite a table, [`online`] plans again with backfills.
//! 4. [`report`] grades each [`step`] by its [`verdict`], with the rows that [`count`] finds in the real database.
//! 5. [`apply`] runs the steps.
//!
//! With `--rehearse` all of this happens on a fork of the server, and the plan is printed with the times of its steps.

mod alter;
mod apply;
mod count;
mod diff;
mod files;
mod online;
mod planner;
mod rehearsal;
mod replace;
mod report;
mod scratch;
mod step;
mod verdict;
mod wanted;

use std::io::Write;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use clap::{Args, Subcommand};

use crate::exit::Exit;
use crate::fork::rehearsal::PURPOSE;
use crate::fork::temporary::{Temporary, with_fork};
use crate::migrate::ledger;
use crate::{dump, login, not_connected};
use apply::Limits;
use count::Counter;
use planner::Planner;
use rehearsal::Rehearsal;
use report::Plan;
use scratch::Target;
use step::Step;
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
        /// Update at most this many rows per second in a backfill
        #[arg(long, value_name = "ROWS")]
        rate: Option<NonZeroU64>,
        /// Run the statements on a fork instead, and report their times and the rows that they reject
        #[arg(long)]
        rehearse: bool,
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
    /// Rewrite a table while its writers wait, instead of filling new columns beside them
    #[arg(long)]
    no_backfill: bool,
}

struct Planned {
    plan: Plan,
    /// The dump of the schema for which the plan was made.
    present: String,
    /// The steps that remove what the plan's backfills add.
    undo: Vec<Step>,
}

impl Input {
    fn print(&self, plan: &Plan) -> std::io::Result<()> {
        if self.json {
            writeln!(std::io::stdout(), "{:#}", plan.json(self.show_secrets))
        } else {
            write!(std::io::stdout(), "{}", plan.sql(self.show_secrets))
        }
    }
}

pub async fn run(schema: &Schema) -> Result<Exit> {
    let (Action::Plan { input, .. } | Action::Apply { input, .. }) = &schema.action;
    let files = files::read(&input.paths)?;
    if let Action::Apply {
        allow_loss,
        wait,
        rate,
        rehearse: true,
        ..
    } = &schema.action
    {
        let limits = Limits {
            patience: Duration::from_secs(*wait),
            rate: *rate,
        };
        let work = async |fork: &Temporary| {
            let target = Target::new(fork.connect(false).await?, fork.url.clone()).await?;
            rehearse(&target, &files, input, allow_loss, limits).await
        };
        return Box::pin(with_fork(&schema.url, PURPOSE, work)).await;
    }
    let target = match login::log_in_postgres(&schema.url).await {
        Ok((client, url)) => Target::new(client, url).await?,
        Err(failure) => return Ok(not_connected(&failure)),
    };
    if let Action::Apply { .. } = schema.action {
        ledger::lock(&target.client).await?;
    }
    let Planned {
        mut plan,
        present,
        undo,
    } = plan_and_clean_up(&target, &files, input).await?;
    input.print(&plan)?;
    match &schema.action {
        _ if plan.0.is_empty() => Ok(Exit::Good),
        Action::Plan { check, .. } => Ok(if *check {
            Exit::CommandFailed
        } else {
            Exit::Good
        }),
        Action::Apply {
            allow_loss,
            wait,
            rate,
            ..
        } => {
            apply::check(&plan, allow_loss)?;
            if dump::definitions(&target.client, true).await?.1 != present {
                bail!(
                    "nothing was applied, because the schema has changed meanwhile\n  run ndb schema apply again"
                );
            }
            let limits = Limits {
                patience: Duration::from_secs(*wait),
                rate: *rate,
            };
            if let Err(error) = apply::run(&target.client, &mut plan, &undo, limits).await {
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

/// Makes the plan on a fork, and runs it there. A loss needs no consent on a fork, but the exit status says that it lacks one.
async fn rehearse(
    target: &Target,
    files: &[files::File],
    input: &Input,
    allow_loss: &[String],
    limits: Limits,
) -> Result<Exit> {
    let mut plan = plan_and_clean_up(target, files, input).await?.plan;
    let outcome = apply::rehearse(&target.client, &mut plan, limits).await;
    input.print(&plan)?;
    if let Err(error) = outcome {
        eprintln!("ndb: the rehearsal has failed: {error:#}");
        return Ok(Exit::after_failure(&target.client));
    }
    if !input.json && !plan.0.is_empty() {
        writeln!(std::io::stdout(), "-- {}", plan.times())?;
    }
    apply::check(&plan, allow_loss)?;
    Ok(Exit::Good)
}

/// Calls [`plan`], and leaves no scratch database.
async fn plan_and_clean_up(
    target: &Target,
    files: &[files::File],
    input: &Input,
) -> Result<Planned> {
    target.clean_up().await?;
    let planned = Box::pin(plan(target, files, input)).await;
    let cleaned = target.clean_up().await;
    let planned = planned?;
    cleaned.map_err(|error| anyhow!("cannot drop a scratch database: {error}"))?;
    Ok(planned)
}

async fn plan(target: &Target, files: &[files::File], input: &Input) -> Result<Planned> {
    let renames = files
        .iter()
        .map(files::File::renames)
        .collect::<Result<Vec<_>>>()?;
    let wanted = Wanted::load(target, files).await?;
    let (present, dump) = wanted.read_other(&target.client).await?;
    // A declared rename may remove the reason for an error.
    if diff::compare(&present, &wanted.catalog).is_ok_and(|diff| diff.is_empty()) {
        return Ok(Planned {
            plan: Plan::default(),
            present: dump,
            undo: Vec::new(),
        });
    }
    let mut rehearsal = Rehearsal::new(target, "rehearsal", &dump).await?;
    let renamed =
        planner::rename(&mut rehearsal, &wanted, present.clone(), renames.concat()).await?;
    let relations = rehearsal::relations(&rehearsal.client).await?;
    let counter = Counter::new(&target.client, &present, &rehearsal.original, &relations);
    let renames = rehearsal.steps.clone();
    Planner::run(&mut rehearsal, &wanted, &renamed, &[]).await?;
    let mut transactions = report::transactions(rehearsal.steps);
    rehearsal::replay(target, &dump, &mut transactions).await?;
    let mut undo = Vec::new();
    if !input.no_backfill {
        let start = online::Start {
            target,
            dump: &dump,
            wanted: &wanted,
            present: &present,
            renames: &renames,
            renamed: &renamed,
        };
        (transactions, undo) = Box::pin(start.plan(transactions)).await?;
    }
    Ok(Planned {
        plan: Plan::new(transactions, counter).await?,
        present: dump,
        undo,
    })
}
