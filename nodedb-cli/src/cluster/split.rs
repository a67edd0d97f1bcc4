//! `ndb cluster split`: begins a split, and reports its stages until it is over.

use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Args;
use nodedb_server::cluster::split::{self, Request, Split, Stage, TIMEOUT_SECONDS};
use nodedb_server::data_dir::key::Key;

const POLL: Duration = Duration::from_millis(200);
/// How long the command waits for a leader that answers. The split goes on without it.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const GOES_ON: &str =
    "the split goes on without this command, and the view ndb_groups shows its state";

#[derive(Args)]
pub struct Options {
    /// The numbers of one, three or five read replicas, which become the voters of the new group
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',', required = true)]
    nodes: Vec<u64>,
    /// The databases that move to the new group
    #[arg(long, value_name = "NAMES", value_delimiter = ',', required = true)]
    databases: Vec<String>,
    /// Cancel the split if the replicas take longer to catch up, or to start as a group
    #[arg(long, value_name = "SECONDS", default_value_t = TIMEOUT_SECONDS)]
    timeout: u32,
}

fn describe(split: &Split) -> &'static str {
    match split.stage {
        Stage::Planned => "the databases can no longer be dropped or renamed",
        Stage::Cut => "the databases are closed until the replicas have started as a group",
        Stage::Done => "the databases belong to the new group",
        Stage::Deleting => "each group deletes the databases of the other",
        Stage::Finished => "this group has deleted them",
        Stage::Cancelling => "the databases are open again, and the new group is being removed",
        Stage::Cancelled => "nothing has moved",
    }
}

/// The standard output has only the new group, for scripts.
pub fn run(data_dir: &Path, key: Option<&Key>, options: Options) -> Result<()> {
    let request = Request {
        nodes: options.nodes,
        databases: options.databases,
        timeout_seconds: options.timeout,
    };
    let mut status = split::begin(data_dir, key, request)?;
    let (mut notes, mut shown) = (std::io::stderr(), (None, None));
    let split = loop {
        let Some(split) = status.split.take() else {
            bail!("this split is over, and the group has begun another one");
        };
        if shown.0.replace(split.stage) != Some(split.stage) {
            writeln!(notes, "{}: {}", split.stage.name(), describe(&split))?;
        }
        if split.stage.is_over() {
            break split;
        }
        if let Some(problem) = status.problem.take()
            && shown.1.as_ref() != Some(&problem)
        {
            writeln!(notes, "waiting: {problem}")?;
            shown.1 = Some(problem);
        }
        let asked = Instant::now();
        status = loop {
            // reason: the leader does not report the stages by itself.
            std::thread::sleep(POLL);
            match split::status(data_dir, key, split.id) {
                Ok(status) => break status,
                Err(failure) if asked.elapsed() > SILENCE_MAX => bail!("{failure}; {GOES_ON}"),
                Err(_) => {}
            }
        };
    };
    match (split.reason, split.group) {
        (None, Some(group)) => Ok(writeln!(std::io::stdout(), "group {group}")?),
        (reason, _) => bail!("the split was cancelled: {}", reason.unwrap_or_default()),
    }
}
