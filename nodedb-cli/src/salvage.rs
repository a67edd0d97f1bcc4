//! `ndb salvage`: dumps what can be read of a damaged data directory, and lists what cannot.
//!
//! The readable rows are copied into a new data directory. A node in this process opens that, and each database is dumped.
//!
//! `ndb accept-loss` changes the damaged directory itself, so that a server starts on it.

use std::fs;
use std::io::{BufWriter, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;
use nodedb_files::modes::create_file;
use nodedb_server::data_dir::key::{DirectoryKey, Secret};
use nodedb_server::salvage::{Losses, LostRows, accept_loss, copy_readable};

use crate::dump::{self, Dump};
use crate::embedded::Listening;
use crate::exit::Exit;
use crate::key::KeyOptions;

#[derive(Args)]
pub struct Salvage {
    /// The data directory of a stopped server. Its data is only read
    data_dir: PathBuf,
    /// A new folder for the dumps and the report
    output: PathBuf,
    #[command(flatten)]
    key: KeyOptions,
}

#[derive(Args)]
pub struct AcceptLoss {
    /// The data directory of a server that does not start
    data_dir: PathBuf,
    /// Change the data directory. Without this, the command only shows what it would give up
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    key: KeyOptions,
}

/// Runs `ndb accept-loss`. The exit code is 1 if the server still cannot start.
pub fn accept(wanted: &AcceptLoss) -> Result<Exit> {
    let key = wanted.key.unlock(&wanted.data_dir)?;
    let loss = accept_loss(&wanted.data_dir, key.as_ref(), wanted.yes)?;
    let mut out = std::io::stdout().lock();
    if loss.problems.is_empty() {
        writeln!(out, "nothing is missing that a start needs")?;
        return Ok(Exit::Good);
    }
    for problem in &loss.problems {
        writeln!(out, "{problem}")?;
    }
    match loss.until {
        Some(last) => writeln!(
            out,
            "lost: all commits after commit {last} at {}",
            // The catalog, which has the wall times, is not readable before a start.
            nodedb_types::wall_time::shown(last.unix_ms() as i64 * 1000)
        )?,
        None => writeln!(out, "no commit is known to be lost")?,
    }
    if wanted.yes {
        writeln!(out, "the loss is accepted, and the server can start")?;
        Ok(Exit::Good)
    } else {
        writeln!(
            out,
            "nothing was changed; copy the directory, and then repeat the command with --yes"
        )?;
        Ok(Exit::CommandFailed)
    }
}

/// The exit code is 1 if something is lost.
pub async fn run(salvage: &Salvage) -> Result<Exit> {
    let (data_dir, output) = (&salvage.data_dir, &salvage.output);
    let secret = salvage.key.secret(data_dir)?;
    let key = DirectoryKey::unlock(data_dir, secret.as_ref())?;
    let made = fs::DirBuilder::new().mode(0o700).create(output);
    made.with_context(|| format!("cannot make the new folder {}", output.display()))?;
    if key.is_some() {
        eprintln!("ndb: WARNING: the dumps and the report are not encrypted");
    }
    eprintln!("copying the readable rows");
    let copy = output.join("data");
    // The folder stays only if something was written to it.
    let losses = copy_readable(data_dir, &copy, key.as_ref())
        .inspect_err(|_| drop(fs::remove_dir(output)))?;

    let path = output.join("report.txt");
    let mut undumped = Vec::new();
    let dumped = dump_copy(&copy, secret, output, &mut undumped).await;
    if let Err(error) = &dumped {
        undumped.push(format!(
            "the rows of each database without a dump: {error:#}"
        ));
    }
    report(
        &losses,
        &undumped,
        true,
        BufWriter::new(create_file(&path)?),
    )?;
    report(&losses, &undumped, false, std::io::stdout())?;
    writeln!(std::io::stdout(), "wrote {}", path.display())?;
    dumped?;
    Ok(if is_whole(&losses, &undumped) {
        Exit::Good
    } else {
        Exit::CommandFailed
    })
}

fn is_whole(losses: &Losses, undumped: &[String]) -> bool {
    losses.rows.is_empty() && losses.unknown.is_empty() && undumped.is_empty()
}

/// Dumps each database of the data directory `copy`. Adds to `undumped` what the dumps lack.
async fn dump_copy(
    copy: &Path,
    secret: Option<Secret>,
    output: &Path,
    undumped: &mut Vec<String>,
) -> Result<()> {
    // Its warnings would be about the indexes and the log that the copy lacks. It may lack the superuser's password too.
    let node = Listening::open(copy, secret, nodedb_server::log::LevelFilter::OFF).await;
    let node = node.context("the catalog cannot be used, so only a backup can help")?;
    let dumped = dump_all(&node, output, undumped).await;
    node.close()?;
    dumped
}

async fn dump_all(node: &Listening, output: &Path, undumped: &mut Vec<String>) -> Result<()> {
    // The copy has the stored settings of the databases and the roles.
    for setting in [
        "SET statement_timeout = 0",
        "SET transaction_timeout = 0",
        "SET default_transaction_read_only = off",
    ] {
        node.client().execute(setting, &[]).await?;
    }
    let role = format!("salvage_{:x}", getrandom::u32()?);
    let password = format!("{:016x}{:016x}", getrandom::u64()?, getrandom::u64()?);
    node.client()
        .execute(
            &format!("CREATE ROLE {role} SUPERUSER LOGIN PASSWORD '{password}'"),
            &[],
        )
        .await?;
    for timeout in ["statement_timeout", "transaction_timeout"] {
        let unlimited = format!("ALTER ROLE {role} SET {timeout} = 0");
        node.client().execute(&unlimited, &[]).await?;
    }
    let url =
        |database: &str| format!("ndb://{role}:{password}@{}/{database}", node.addresses().pg);
    let list = "SELECT datname FROM pg_catalog.pg_database ORDER BY 1";
    let databases = dump::ask(&crate::login::connect_postgres(&url("nodedb")).await?, list).await?;
    for name in databases
        .iter()
        .map(|row| row.text(0))
        .filter(|name| *name != "template0")
    {
        let name = escaped(name);
        let file = output.join(format!("{name}.sql"));
        match dump::run(&Dump::of_everything(url(&name), file.clone())).await {
            Ok(exit) => {
                if !matches!(exit, Exit::Good) {
                    undumped.extend(missing_in_dump(&url(&name), &name).await?);
                }
                writeln!(std::io::stdout(), "wrote {}", file.display())?;
            }
            Err(error) => undumped.push(format!(
                "the database {name}, which cannot be dumped: {error:#}"
            )),
        }
    }
    node.client()
        .execute(&format!("DROP ROLE {role}"), &[])
        .await?;
    Ok(())
}

/// Describes what the incomplete dump of a database lacks.
async fn missing_in_dump(url: &str, database: &str) -> Result<Vec<String>> {
    let (client, mut all) = (crate::login::connect_postgres(url).await?, Vec::new());
    for row in dump::ask(&client, dump::COLD_TABLES).await? {
        let table = row.text(0);
        if let Some(damage) = dump::damage_of_cold(&client, table).await {
            all.push(format!(
                "the rows of cold table {table} in database {database}: {damage}"
            ));
        }
    }
    if all.is_empty() {
        all.push(format!("the rows that {database}.sql marks as INCOMPLETE"));
    }
    Ok(all)
}

/// Percent-encodes a name for a URL and for a file.
fn escaped(name: &str) -> String {
    let byte = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"_-".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    name.bytes().map(byte).collect()
}

fn report(
    losses: &Losses,
    undumped: &[String],
    with_keys: bool,
    mut out: impl Write,
) -> Result<()> {
    for line in &losses.damage {
        writeln!(out, "damaged: {line}")?;
    }
    for line in &losses.unknown {
        writeln!(out, "possibly lost: {line}")?;
    }
    for LostRows { table, keys } in losses.rows.values() {
        let kind = match table.history_columns() {
            _ if table.id.is_system() => "the catalog table",
            Some(_) => "the history of table",
            None => "table",
        };
        writeln!(
            out,
            "lost: {} rows of {kind} \"{}\"",
            keys.len(),
            table.name
        )?;
        let known = keys
            .iter()
            .flatten()
            .filter(|_| with_keys && table.has_key());
        for key in known.filter_map(|key| table.shown_key(&table.key, key).ok()) {
            writeln!(out, "  {}", key.replace('\n', "\\n"))?;
        }
    }
    for line in undumped {
        writeln!(out, "lost: {line}")?;
    }
    if is_whole(losses, undumped) {
        writeln!(out, "no row is lost")?;
    }
    Ok(out.flush()?)
}
