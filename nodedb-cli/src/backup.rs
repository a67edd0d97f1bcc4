//! `ndb backup`, `ndb restore`, `ndb backups` and `ndb check`.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;
use nodedb_client::{Client, Row};
use nodedb_files::location::Location;
use nodedb_server::backup::{self, Keys, Moment, Storage};
use nodedb_server::data_dir::key::{DirectoryKey, Secret};
use nodedb_types::Value;
use nodedb_types::lineage::HistoryId;
use nodedb_types::wall_time::shown;

use crate::exit::Exit;
use crate::key::KeyOptions;

#[derive(Args)]
pub struct Backup {
    /// Where the backup goes: a new directory or s3:// URL, or one with an earlier backup of the same node
    directory: PathBuf,
    /// The server, which writes the backup. For a directory it must run on this machine
    #[arg(long, default_value = crate::URL, env = crate::URL_VARIABLE, hide_env_values = true)]
    pub url: String,
}

#[derive(Args)]
struct Source {
    /// The Raft group, if the backup is that of a cluster with several [default: 0]
    #[arg(long)]
    group: Option<u16>,
    /// The file with the key of an encrypted backup; by default the key of the data directory is tried
    #[arg(long, value_name = "FILE", env = "NODEDB_BACKUP_KEY_FILE")]
    backup_key_file: Option<PathBuf>,
    #[command(flatten)]
    of_data_dir: KeyOptions,
}

impl Source {
    fn storage(&self, location: &Path, secret: Option<&Secret>) -> Result<Storage> {
        let (file, location) = (self.backup_key_file.as_deref(), Location::parse(location)?);
        let location = backup::of_group(&location, self.group.unwrap_or(0));
        let storage = match (file, secret) {
            (None, Some(secret)) => Storage::with_secret(location, secret, &warn)?,
            _ => Storage::new(location, Keys::read(file)?),
        };
        // The command itself reports a location that cannot be read.
        if self.group.is_none()
            && let others @ [_, ..] = &*storage.other_groups().unwrap_or_default()
        {
            let others = Vec::from_iter(others.iter().map(ToString::to_string)).join(", ");
            warn(format!(
                "this covers only group 0; choose another with --group: {others}"
            ));
        }
        Ok(storage)
    }
}

#[derive(Args)]
pub struct List {
    /// The directory or the s3:// URL of the backup
    backup: PathBuf,
    #[command(flatten)]
    source: Source,
}

#[derive(Args)]
pub struct Restore {
    /// The directory or the s3:// URL of the backup
    backup: PathBuf,
    #[command(flatten)]
    source: Source,
    /// The data directory to make: a new or an empty one
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The point in time to restore to, such as 2026-12-24T18:00:00Z, or a commit timestamp; otherwise
    /// all that the backup holds
    #[arg(long, value_name = "TIMESTAMP")]
    to: Option<String>,
    /// The history to restore, if the backup has several. ndb backups lists them
    #[arg(long, value_name = "ID", value_parser = history_id)]
    history: Option<HistoryId>,
}

fn history_id(text: &str) -> Result<HistoryId, &'static str> {
    HistoryId::parse(text).ok_or("the id of a history has 16 hexadecimal digits")
}

#[derive(Args)]
pub struct Check {
    /// The directory or the s3:// URL of a backup, or the data directory of a server that is stopped
    directory: PathBuf,
    #[command(flatten)]
    source: Source,
}

/// Asks a server for a backup.
pub async fn make(client: &Client, backup: &Backup) -> Result<Exit> {
    let target = match Location::parse(&backup.directory)? {
        // The server has another working directory.
        Location::Local(path) => {
            std::path::absolute(path).context("could not determine the working directory")?
        }
        Location::Bucket(_) => backup.directory.clone(),
    };
    let Some(target) = target.to_str() else {
        bail!("the path {} is not UTF-8", target.display());
    };
    let statement = format!("BACKUP TO '{}'", target.replace('\'', "''"));
    let rows = client.sql(&statement, &[]).await?.collect().await?;
    let [
        Value::Int8(commit),
        Value::TimestampTz(until),
        _,
        Value::Int8(copied),
        Value::Int8(all),
    ] = rows.first().map(Row::values).unwrap_or_default()
    else {
        bail!("the server runs a different version");
    };
    let moment = shown(*until);
    writeln!(
        std::io::stdout(),
        "backed up to commit {commit} at {moment}: {copied} bytes copied, {all} in total"
    )?;
    Ok(Exit::Good)
}

fn warn(warning: String) {
    // Without a standard error there is nobody to tell.
    let _ = writeln!(std::io::stderr(), "ndb: WARNING: {warning}");
}

/// Restores a backup into a data directory.
pub fn restore(restore: &Restore) -> Result<Exit> {
    let moment = match &restore.to {
        Some(text) => Moment::parse(text)?,
        None => Moment::Newest,
    };
    let secret = restore.source.of_data_dir.load()?;
    let storage = restore.source.storage(&restore.backup, secret.as_ref())?;
    let key = secret.as_ref().map(DirectoryKey::create);
    let until = backup::restore(
        &storage,
        &restore.data_dir,
        key.as_ref(),
        moment,
        restore.history,
        &warn,
    )?;
    // The other tables work, and the files may be put back later.
    let problems = backup::missing_cold_files(&restore.data_dir, key.as_ref());
    let is_whole = problems.is_empty();
    problems.into_iter().for_each(warn);
    writeln!(
        std::io::stdout(),
        "restored to commit {} of {}; serve it with ndb serve --data-dir {}",
        until.commit,
        until.time(),
        quoted(&restore.data_dir)
    )?;
    writeln!(
        std::io::stdout(),
        "its schedules, webhooks, embeddings, subscriptions, peers, auth providers and retention are paused; resume them with the statement RESUME JOBS"
    )?;
    if is_whole {
        return Ok(Exit::Good);
    }
    eprintln!("ndb: the copy is incomplete: its cold tables cannot be read without their files");
    Ok(Exit::CommandFailed)
}

/// Runs `ndb backups`, which prints the periods that can be restored, for each history.
pub fn list(list: &List) -> Result<Exit> {
    let secret = list.source.of_data_dir.load()?;
    let histories = backup::summaries(&list.source.storage(&list.backup, secret.as_ref())?, &warn)?;
    let mut out = std::io::stdout().lock();
    for history in &histories {
        if let Some(shared) = history.shared_until {
            writeln!(
                out,
                "history {}, which differs from another after {shared}:",
                history.id
            )?;
        }
        for (since, until) in &history.periods {
            let (from, to, since, until) = (since.time(), until.time(), since.commit, until.commit);
            writeln!(
                out,
                "restorable from {from} to {to} (commits {since} to {until})"
            )?;
        }
        for (last, start_us) in &history.steps_back {
            writeln!(
                out,
                "after {last} the clock was set back to {}",
                shown(*start_us)
            )?;
        }
        for own in &history.backups {
            let (location, bases, bytes) = (own.location.display(), own.bases, own.bytes);
            let (s, until) = (if bases == 1 { "" } else { "s" }, own.until.time());
            writeln!(
                out,
                "{location}: {bases} full backup{s}, {bytes} bytes, up to {until}"
            )?;
        }
    }
    Ok(Exit::Good)
}

/// Runs `ndb check`, which reads every byte of a directory and prints the problems that it finds.
pub fn check(check: &Check) -> Result<Exit> {
    let (dir, secret) = (
        &check.directory,
        check.source.of_data_dir.secret(&check.directory)?,
    );
    let found = match backup::check_data_dir(dir, secret.as_ref())? {
        Some(found) => found,
        None => backup::check(&check.source.storage(dir, secret.as_ref())?)?,
    };
    let mut out = std::io::stdout().lock();
    for problem in &found.problems {
        writeln!(out, "{problem}")?;
    }
    let (files, bytes) = (found.files, found.bytes);
    match found.problems.len() {
        0 => {
            writeln!(out, "{files} files, {bytes} bytes: no problems found")?;
            Ok(Exit::Good)
        }
        problems => {
            let s = if problems == 1 { "" } else { "s" };
            writeln!(out, "{files} files, {bytes} bytes: {problems} problem{s}")?;
            Ok(Exit::CommandFailed)
        }
    }
}

/// A path as a shell reads it.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    if text.chars().all(is_plain) {
        text
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
