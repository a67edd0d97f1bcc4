//! `ndb migrate`: applies the numbered SQL files of a folder, each once and in the order of their numbers.
//!
//! [`ledger`] records what is applied, with checksums, and [`runner`] applies one file. A rehearsal does the same on a
//! fork of the server, and prints the times.

pub mod ledger;
mod parts;
mod runner;

use std::collections::BTreeMap;
use std::io::Write;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use nodedb_files::text::names::normalized;

use crate::exit::Exit;
use crate::fork::rehearsal::{PURPOSE, seconds};
use crate::fork::temporary::{Temporary, with_fork};
use crate::sql_file::{self, Statement};
use crate::{login, not_connected};
use ledger::{Entry, State};
use runner::{Runner, checksum};

#[derive(Args)]
pub struct Migrate {
    #[command(subcommand)]
    action: Action,
    /// The folder of the files, which are named like 001_create_notes.sql
    #[arg(long, global = true, default_value = "migrations")]
    dir: PathBuf,
    /// The server
    #[arg(long, global = true, default_value = crate::URL, env = crate::URL_VARIABLE, hide_env_values = true)]
    url: String,
}

#[derive(Subcommand)]
enum Action {
    /// Create an empty file with the next number, and print its path
    New {
        /// What the migration does, such as add_tags
        name: String,
    },
    /// List the files, and whether each is applied
    Status {
        /// Exit with 1 if a file is pending
        #[arg(long)]
        check: bool,
    },
    /// Apply the pending files
    Up(Up),
}

#[derive(Args)]
struct Up {
    /// Stop after the file with this number
    #[arg(long, value_name = "NUMBER")]
    to: Option<String>,
    /// Also apply files whose numbers are below that of an applied one
    #[arg(long)]
    out_of_order: bool,
    /// Record the files as applied without running them, for a database that already has their changes
    #[arg(long)]
    record_only: bool,
    /// Apply the files to a fork instead, and report the time of each statement and the rows that it rejects
    #[arg(long, conflicts_with = "record_only")]
    rehearse: bool,
    /// Update at most this many rows per second in a backfill, whatever its file says
    #[arg(long, value_name = "ROWS")]
    rate: Option<NonZeroU64>,
    /// Accept a ledger that this role owns, although its code could then run with your privileges
    #[arg(long, value_name = "ROLE")]
    trust: Vec<String>,
}

struct File {
    /// Its number, without leading zeros.
    version: String,
    name: String,
    text: String,
}

/// How a file compares with the ledger.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Status {
    Applied,
    Pending,
    Partial,
    /// The applied statements are no longer those of the file.
    Changed,
    /// The ledger has the file, but the folder does not.
    Missing,
}

fn leading_digits(name: &str) -> &str {
    &name[..name.bytes().take_while(u8::is_ascii_digit).count()]
}

fn version(digits: &str) -> &str {
    match digits.trim_start_matches('0') {
        "" => "0",
        significant => significant,
    }
}

/// The sort key of a version, which may have any number of digits.
fn order(version: &str) -> (usize, &str) {
    (version.len(), version)
}

/// Reads the migrations of a folder, in their order.
fn files(dir: &Path) -> Result<Vec<File>> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(dir)
        .with_context(|| format!("cannot read the folder {}", dir.display()))?
    {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let lower = name.to_ascii_lowercase();
        if !leading_digits(&name).is_empty() && entry.path().is_dir() {
            bail!(
                "{} is a folder\n  move its statements to {name}.sql",
                entry.path().display()
            );
        }
        if name.starts_with('.') || !lower.ends_with(".sql") || lower.ends_with(".down.sql") {
            continue;
        }
        if leading_digits(&name).is_empty() {
            bail!(
                "{} has no number\n  name it like 001_{name}",
                entry.path().display()
            );
        }
        all.push(File {
            version: version(leading_digits(&name)).to_owned(),
            text: sql_file::read(&entry.path())?,
            name,
        });
    }
    all.sort_by(|a, b| (order(&a.version), &a.name).cmp(&(order(&b.version), &b.name)));
    if let Some([a, b]) = all
        .windows(2)
        .find(|pair| pair[0].version == pair[1].version)
    {
        bail!(
            "{} and {} have the same number\n  renumber the one that is not applied",
            a.name,
            b.name
        );
    }
    Ok(all)
}

impl File {
    fn statements(&self) -> Result<Vec<Statement<'_>>> {
        Ok(sql_file::statements(&self.text)
            .with_context(|| self.name.clone())?
            .0)
    }

    fn status(&self, entries: &BTreeMap<String, Entry>) -> Result<Status> {
        let statements = self.statements()?;
        let Some(entry) = entries.get(&self.version) else {
            return Ok(Status::Pending);
        };
        let (status, applied) = match entry.state {
            State::Applied => (Status::Applied, Some(&statements[..])),
            // Without its mark, the statement would update the finished ranges again.
            State::Backfilling => {
                let is_marked =
                    |all: &&[Statement<'_>]| all.last().is_some_and(|own| own.backfill().is_some());
                let begun = statements.get(..=entry.statements);
                (Status::Partial, begun.filter(is_marked))
            }
            _ => (Status::Partial, statements.get(..entry.statements)),
        };
        let is_same = applied.is_some_and(|own| checksum(own) == entry.checksum);
        Ok(if is_same { status } else { Status::Changed })
    }
}

pub async fn run(migrate: &Migrate) -> Result<Exit> {
    let (wanted, is_check) = match &migrate.action {
        Action::New { name } => return create(&migrate.dir, name),
        Action::Status { check } => (None, *check),
        Action::Up(wanted) => (Some(wanted), false),
    };
    let files = files(&migrate.dir)?;
    if let Some(wanted) = wanted.filter(|own| own.rehearse) {
        let work = async |fork: &Temporary| up(&fork.connect(true).await?, &files, wanted).await;
        return Box::pin(with_fork(&migrate.url, PURPOSE, work)).await;
    }
    let client = match login::connect_with_notices(&migrate.url).await {
        Ok(client) => client,
        Err(failure) => return Ok(not_connected(&failure)),
    };
    match wanted {
        Some(wanted) => up(&client, &files, wanted).await,
        None => status(&files, &ledger::read(&client).await?, is_check),
    }
}

fn create(dir: &Path, name: &str) -> Result<Exit> {
    let name = normalized(name.trim_end_matches(".sql"), "");
    if name.is_empty() {
        bail!("the name of a migration needs a letter or a digit");
    }
    std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let files = files(dir)?;
    let last = files
        .last()
        .map_or("000", |file| leading_digits(&file.name));
    let next = last
        .parse()
        .ok()
        .and_then(|number: u128| number.checked_add(1));
    let (next, width) = (next.context("the last number is too large")?, last.len());
    let path = dir.join(format!("{next:0width$}_{name}.sql"));
    std::fs::File::create_new(&path)
        .with_context(|| format!("cannot create {}", path.display()))?;
    writeln!(std::io::stdout(), "{}", path.display())?;
    Ok(Exit::Good)
}

fn status(files: &[File], entries: &BTreeMap<String, Entry>, is_check: bool) -> Result<Exit> {
    let missing = entries
        .values()
        .map(|own| (order(&own.version), (Status::Missing, own.file.clone())));
    let mut lines = BTreeMap::from_iter(missing);
    for file in files {
        let (status, mut text) = (file.status(entries)?, file.name.clone());
        if let Some(entry) = entries.get(&file.version)
            && let (Status::Partial, Some(position)) = (status, &entry.position)
        {
            let line = file.statements()?[entry.statements].line;
            text += &format!(": the backfill on line {line} has done {position}");
        }
        lines.insert(order(&file.version), (status, text));
    }
    let mut exit = Exit::Good;
    for (status, name) in lines.into_values() {
        writeln!(
            std::io::stdout(),
            "{} {name}",
            format!("{status:?}").to_lowercase()
        )?;
        if status == Status::Changed
            || is_check && matches!(status, Status::Pending | Status::Partial)
        {
            exit = Exit::CommandFailed;
        }
    }
    Ok(exit)
}

/// Returns the files to apply. Fails if an applied file has changed, or if a pending one is out of order.
fn due<'f>(
    files: &'f [File],
    entries: &BTreeMap<String, Entry>,
    wanted: &Up,
) -> Result<Vec<&'f File>> {
    let last = wanted.to.as_deref().map(version);
    if let Some(last) = last.filter(|last| files.iter().all(|file| file.version != *last)) {
        bail!("no file has the number {last}");
    }
    let newest = entries.values().max_by_key(|entry| order(&entry.version));
    let mut due = Vec::new();
    for file in files {
        let (name, place) = (&file.name, order(&file.version));
        let later = newest.filter(|entry| !wanted.out_of_order && place < order(&entry.version));
        match (file.status(entries)?, later) {
            (Status::Changed, _) => {
                bail!(
                    "{name} has changed since it was applied\n  restore it, and put the change into a new file"
                )
            }
            (Status::Applied, _) => {}
            _ if last.is_some_and(|last| place > order(last)) => {}
            (Status::Pending, Some(later)) => {
                bail!(
                    "{name} is pending, but {} is already applied\n  renumber it, or use --out-of-order",
                    later.file
                )
            }
            _ => due.push(file),
        }
    }
    Ok(due)
}

async fn up(client: &tokio_postgres::Client, files: &[File], wanted: &Up) -> Result<Exit> {
    ledger::lock(client).await?;
    let trusted = &ledger::open(client, &wanted.trust).await?;
    let entries = ledger::read(client).await?;
    let due = due(files, &entries, wanted)?;
    if due.is_empty() {
        writeln!(std::io::stdout(), "no migration is pending")?;
    }
    for (number, file) in (1..).zip(&due) {
        let (statements, entry) = (&file.statements()?, entries.get(&file.version));
        // A file of `ndb migrate new` that is not written yet could not be changed after it was recorded.
        if file.text.trim().is_empty() && number == due.len() {
            writeln!(
                std::io::stdout(),
                "{} is empty, and stays pending",
                file.name
            )?;
            continue;
        }
        let runner = Runner {
            client,
            trusted,
            file,
            statements,
            is_rehearsal: wanted.rehearse,
            rate: wanted.rate,
        };
        let began = Instant::now();
        if wanted.record_only {
            runner.record_rest(entry).await?;
            writeln!(std::io::stdout(), "recorded {}", file.name)?;
        } else if let Err(error) = runner.apply(entry).await {
            eprintln!("ndb: {error:#}");
            return Ok(Exit::after_failure(client));
        } else if wanted.rehearse {
            let time = seconds(began.elapsed());
            writeln!(std::io::stdout(), "rehearsed {} in {time}", file.name)?;
        } else {
            writeln!(std::io::stdout(), "applied {}", file.name)?;
        }
    }
    Ok(Exit::Good)
}
