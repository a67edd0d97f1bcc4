//! `ndb`: the server, the shell and the tools in one binary.

mod allocator;
mod backfill;
mod backup;
mod cluster;
mod config;
mod demo;
mod doctor;
mod dump;
mod embedded;
mod exit;
mod ffi;
mod fork;
mod generate;
mod guard;
mod key;
mod load;
mod login;
mod manual;
mod mcp;
mod migrate;
mod render;
mod salvage;
mod schema;
mod script;
mod serve;
mod shell;
mod split;
mod sql_file;
mod transfer;
mod words;

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use nodedb_client::{Client, Failure, SqlState};
use nodedb_files::format::FileFormat;
use nodedb_server::schedule;
use nodedb_types::name::similar;
use nodedb_types::yield_point;

use embedded::{Embedded, Listening};
use exit::Exit;
use key::KeyOptions;
use load::source;
use load::watch::{Interrupted, Progress};
use render::Format;
use shell::Shell;

/// Where `ndb` alone and `ndb demo` keep their data.
const DATA_DIR: &str = "./ndb-data";
const DEMO_DIR: &str = "./ndb-demo";
const URL: &str = "ndb://127.0.0.1:6433";
/// The environment variable that replaces `--url`.
const URL_VARIABLE: &str = "NODEDB_URL";
/// Exit code for wrong arguments, as for those that the parser of them finds.
const MISUSED: u8 = 2;
/// Exit code when the reader has closed the output (`| head`), as a shell gives it for a program
/// that `SIGPIPE` has ended.
const OUTPUT_CLOSED: u8 = 128 + 13;
/// Exit code for a data directory that another release has written.
const OTHER_VERSION: u8 = 4;
/// Behind the help of what runs statements.
const EXIT_CODES: &str = "\
Exit codes: 0 all went well, 1 a command of the shell failed, 2 wrong arguments or no connection, \
3 a statement failed, 4 the data directory has another format version";

/// NodeDB is one database server for SQL, search, embeddings and live queries.
#[derive(Parser)]
#[command(name = "ndb", version, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    /// Data directory of the embedded node that a plain `ndb` opens, or the URL of a server
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    statements: Statements,
    #[command(flatten)]
    key: KeyOptions,
}

#[derive(Subcommand)]
enum Command {
    /// Serve a data directory to psql, drivers and HTTP
    Serve(serve::Settings),
    /// Run statements on a server
    Sql(Sql),
    /// Load a CSV, TSV, JSON, Parquet or .npy file into a collection, or copy a SQLite or PostgreSQL database
    Import(Import),
    /// Create numbered SQL files, and apply each of them once
    Migrate(migrate::Migrate),
    /// Compare SQL files with a database, and print or run the statements that make it match them
    Schema(schema::Schema),
    /// Create, list, reset and drop writable copies of a running server
    Fork(fork::Fork),
    /// Back up a running server
    Backup(backup::Backup),
    /// List the points in time to which a backup or an archive can be restored
    Backups(backup::List),
    /// Restore a backup into a new data directory, at any point in time that it covers
    Restore(backup::Restore),
    /// Verify a backup or the data directory of a stopped server, and list the problems
    Check(backup::Check),
    /// Write the schema and all rows as SQL, which psql reads, too
    Dump(dump::Dump),
    /// Dump what can be read of a damaged data directory, and list what is lost
    Salvage(salvage::Salvage),
    /// Let a data directory that has lost the end of its log start without the newest commits
    AcceptLoss(salvage::AcceptLoss),
    /// Run a file of SQL with rows in it, as ndb dump writes it
    Load(script::Load),
    /// Write types and typed calls for the tables, in TypeScript, Python or Rust
    Generate(generate::Generate),
    /// Set the password of a user
    Passwd(login::Passwd),
    /// Change the key of an encrypted data directory
    Key(key::Key),
    /// Create a cluster, show its nodes, or change them
    Cluster(cluster::Cluster),
    /// Load real data into a fresh node, ask one question over all engines, explain the answer
    Demo(Demo),
    /// Serve the tools for agents (Model Context Protocol) on standard input and output
    Mcp(mcp::Mcp),
    /// Check whether this machine suits a server with these settings, and say what to change
    Doctor(doctor::Doctor),
    /// Show the settings of a server
    Config(config::Config),
    /// Write the script that completes ndb's commands and options in a shell
    Completions(manual::Completions),
    /// Write the manual pages
    Manual(manual::Manual),
}

#[derive(Args)]
struct Statements {
    /// Run this text and exit; may be repeated. Without it, statements come from standard input or a prompt
    #[arg(short, long = "command", value_name = "SQL")]
    commands: Vec<String>,
    /// Run the statements of a file and exit; - is standard input
    #[arg(short, long, value_name = "FILE", conflicts_with = "commands")]
    file: Option<PathBuf>,
    /// Run all statements in one transaction, which is rolled back if one fails
    #[arg(short = '1', long)]
    single_transaction: bool,
    /// The output format
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
}

#[derive(Args)]
#[command(after_help = EXIT_CODES, disable_help_flag = true)]
struct Sql {
    /// The server
    #[arg(long, default_value = URL, env = URL_VARIABLE, hide_env_values = true)]
    url: String,
    /// The server's host, as for psql. Any of -h, -p, -U and -d replaces the whole URL
    #[arg(short = 'h', long, num_args = 0..=1, default_missing_value = "")]
    host: Option<String>,
    /// The server's port
    #[arg(short, long)]
    port: Option<u16>,
    /// The user
    #[arg(short = 'U', long)]
    username: Option<String>,
    /// The database
    #[arg(short, long)]
    dbname: Option<String>,
    #[command(flatten)]
    statements: Statements,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

impl Sql {
    /// The URL of the server. With psql's options it is one of PostgreSQL's, which uses TLS for other machines.
    fn address(&self) -> Result<String> {
        if self.host.as_deref() == Some("") {
            // `-h` without a host asks for help, as it does in the other commands.
            Cli::command().get_matches_from(["ndb", "sql", "--help"]);
        }
        if self.port.is_none()
            && [&self.host, &self.username, &self.dbname]
                .iter()
                .all(|own| own.is_none())
        {
            return Ok(self.url.clone());
        }
        if self.host.is_none() && self.url != URL {
            bail!(
                "-p, -U and -d do not change a URL\n  add -h, or put them into --url or {URL_VARIABLE}"
            );
        }
        let escaped = |text: &String| {
            Vec::from_iter(text.bytes().map(|byte| format!("%{byte:02X}"))).concat()
        };
        let user = self
            .username
            .as_ref()
            .map(|name| escaped(name) + "@")
            .unwrap_or_default();
        let host = match self.host.as_deref().unwrap_or("127.0.0.1") {
            address if address.contains(':') => format!("[{address}]"),
            name => name.replace('/', "%2F"),
        };
        let database = self.dbname.as_ref().map_or("nodedb".to_owned(), escaped);
        Ok(format!(
            "postgres://{user}{host}:{}/{database}",
            self.port.unwrap_or(6432)
        ))
    }
}

#[derive(Args)]
struct Import {
    /// A .csv, .tsv, .json, .ndjson, .jsonl, .parquet or .npy file, text also as .gz or .zst; - is standard input.
    /// Or a whole database: a SQLite file, or postgres://user@host/name
    file: PathBuf,
    /// The file's format; by default its extension decides
    #[arg(long, value_parser = source::format_parser())]
    format: Option<FileFormat>,
    /// The table that receives the rows of a file; a missing one is created. Without it, a new table is named after the file
    #[arg(long)]
    into: Option<String>,
    /// The server; by default the running one, or else an embedded node in ./ndb-data
    #[arg(long, env = URL_VARIABLE, hide_env_values = true)]
    url: Option<String>,
    /// Keep the copy of a PostgreSQL database current: creates a publication there, and a subscription on the server
    #[arg(long, conflicts_with = "finish")]
    follow: bool,
    /// End --follow once the writes to the source have stopped: waits, compares the rows, sets the sequences, drops the slot
    #[arg(long)]
    finish: bool,
    #[command(flatten)]
    mapping: load::mapping::MappingOptions,
    #[command(flatten)]
    placement: load::npy::Placement,
    #[command(flatten)]
    key: KeyOptions,
}

#[derive(Args)]
struct Demo {
    /// Compare every answer with brute force
    #[arg(long)]
    check: bool,
    /// Folder with packages.parquet and depends.parquet of the whole data set, instead of the extract
    #[arg(long, value_name = "DIR")]
    full: Option<PathBuf>,
    /// Run on three nodes in DIR-cluster, kill the leader, and ask again
    #[arg(long)]
    cluster: bool,
    /// Download nothing: leave out the part in which a model computes embeddings
    #[arg(long)]
    offline: bool,
    /// Where the demo's node keeps its data: a new folder, or that of an earlier demo
    #[arg(long, value_name = "DIR", default_value = DEMO_DIR)]
    data_dir: PathBuf,
    #[command(flatten)]
    key: KeyOptions,
}

fn main() -> ExitCode {
    allocator::limit_free_memory();
    nodedb_server::allow_mappings();
    let first = std::env::args().nth(1);
    if let Some(Err(wrong)) = first.as_deref().map(check_is_command) {
        return misused(&wrong);
    }
    let arguments = Cli::command().get_matches();
    // The folder may stand behind options.
    let folder = arguments.get_one::<PathBuf>("data_dir");
    let folder = folder.filter(|_| arguments.subcommand().is_none());
    if let Some(Err(wrong)) = folder.and_then(|f| f.to_str()).map(check_is_command) {
        return misused(&wrong);
    }
    let done = key::check_environment().and_then(|()| run(Cli::from_arg_matches(&arguments)?));
    match done {
        Ok(exit) => ExitCode::from(exit as u8),
        Err(error) if is_closed_output(&error) => ExitCode::from(OUTPUT_CLOSED),
        Err(error) => {
            let (error, code) = match error.downcast::<Failure>() {
                Ok(failure) => {
                    let code = match failure.code() {
                        SqlState::FormatVersion => ExitCode::from(OTHER_VERSION),
                        _ => ExitCode::FAILURE,
                    };
                    (serve::explained(&failure), code)
                }
                Err(error) => (error, ExitCode::FAILURE),
            };
            // Without a standard error there is nobody to tell.
            let _ = writeln!(std::io::stderr(), "ndb: {error:#}");
            code
        }
    }
}

fn is_closed_output(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<std::io::Error>();
    error.is_some_and(|e| e.kind() == std::io::ErrorKind::BrokenPipe)
}

fn run(cli: Cli) -> Result<Exit> {
    let done = match cli.command {
        Some(Command::Serve(settings)) => serve::run(&settings),
        Some(Command::Cluster(arguments)) => cluster::run(arguments),
        Some(Command::Key(arguments)) => key::run(arguments),
        Some(Command::Doctor(arguments)) => return doctor::run(&arguments),
        Some(Command::Config(arguments)) => config::run(&arguments),
        Some(Command::Completions(wanted)) => manual::completions(&wanted, Cli::command()),
        Some(Command::Manual(wanted)) => manual::manual(&wanted, Cli::command()),
        _ => return run_client(cli),
    };
    done.map(|()| Exit::Good)
}

/// Returns the URL of the server that has `./ndb-data` open. Without that directory, returns the default URL if a server
/// listens there.
fn running_server() -> Option<String> {
    if Path::new(DATA_DIR).exists() {
        return nodedb_server::data_dir::served::url(Path::new(DATA_DIR));
    }
    let listening = std::net::TcpStream::connect(URL.trim_start_matches("ndb://"));
    listening.is_ok().then(|| URL.to_owned())
}

/// The commands that connect to a node.
fn run_client(mut cli: Cli) -> Result<Exit> {
    if let Some(Command::Import(import)) = &mut cli.command {
        import.url = import.url.take().or_else(running_server);
    }
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(1).enable_all();
    if let Some(Command::Import(Import { url: Some(_), .. })) = &cli.command {
        // The server often shares the machine and has other clients to answer.
        schedule::bulk_priority();
        runtime.on_thread_start(yield_point::begin);
    }
    let runtime = runtime.build().context("cannot start")?;
    runtime.block_on(async {
        match cli.command {
            Some(Command::Sql(sql)) => statements_at(&sql.address()?, sql.statements).await,
            Some(Command::Backup(wanted)) => match login::connect(&wanted.url).await {
                Ok(client) => backup::make(&client, &wanted).await,
                Err(failure) => Ok(not_connected(&failure)),
            },
            Some(Command::Dump(wanted)) => dump::run(&wanted).await,
            Some(Command::Load(wanted)) => script::run(&wanted).await,
            Some(Command::Migrate(wanted)) => migrate::run(&wanted).await,
            Some(Command::Schema(wanted)) => schema::run(&wanted).await,
            Some(Command::Fork(wanted)) => fork::run(&wanted).await,
            Some(Command::Generate(wanted)) => generate::run(&wanted).await,
            Some(Command::Mcp(wanted)) => mcp::run(&wanted).await,
            Some(Command::Passwd(wanted)) => login::passwd(&wanted).await,
            Some(Command::Backups(wanted)) => backup::list(&wanted),
            Some(Command::Restore(wanted)) => backup::restore(&wanted),
            Some(Command::Check(wanted)) => backup::check(&wanted),
            Some(Command::Import(import)) => import_file(import).await,
            Some(Command::Salvage(wanted)) => salvage::run(&wanted).await,
            Some(Command::AcceptLoss(wanted)) => salvage::accept(&wanted),
            Some(Command::Demo(demo)) => run_demo(demo).await,
            Some(_) => unreachable!("it needs no runtime"),
            None => {
                let url = match &cli.data_dir {
                    Some(place) => place
                        .to_str()
                        .filter(|text| login::is_url(text))
                        .map(str::to_owned),
                    None => login::chosen_url(None),
                };
                if let Some(url) = url {
                    return statements_at(&url, cli.statements).await;
                }
                let dir = cli.data_dir.unwrap_or_else(|| PathBuf::from(DATA_DIR));
                let node = Embedded::open(&dir, cli.key.secret(&dir)?).await?;
                let exit = statements(node.client().clone(), cli.statements).await?;
                node.close()?;
                Ok(exit)
            }
        }
    })
}

fn not_connected(failure: &Failure) -> Exit {
    eprintln!("ndb: {:#}", serve::explained(failure));
    Exit::ConnectionLost
}

/// A word that is neither a command nor something on disk is a slip of the pen, not the name of a
/// new data directory: that is given with a `/`.
fn check_is_command(word: &str) -> Result<()> {
    let table = Cli::command();
    let names = table.get_subcommands().map(clap::Command::get_name);
    let commands = Vec::from_iter(names.chain(["help"]));
    if word.starts_with('-')
        || word.contains('/')
        || commands.contains(&word)
        || Path::new(word).exists()
    {
        return Ok(());
    }
    let hint = match similar(word, commands.iter().copied()) {
        Some(near) => format!("did you mean \"{near}\"?"),
        None => format!(
            "the commands are {}; to run SQL, use ndb sql -c or ndb -c",
            commands.join(", ")
        ),
    };
    bail!(
        "no command \"{word}\"\n  {hint}\n  to create a data directory with this name, write it as ./{word}"
    );
}

/// Tells of arguments that mean nothing.
fn misused(wrong: &anyhow::Error) -> ExitCode {
    // Without a standard error there is nobody to tell.
    let _ = writeln!(std::io::stderr(), "ndb: {wrong:#}");
    ExitCode::from(MISUSED)
}

async fn statements_at(url: &str, wanted: Statements) -> Result<Exit> {
    match login::connect_as_user(url).await {
        Ok(client) => statements(client, wanted).await,
        Err(failure) => Ok(not_connected(&failure)),
    }
}

async fn statements(client: Client, statements: Statements) -> Result<Exit> {
    if statements.single_transaction {
        if statements.commands.is_empty()
            && statements.file.is_none()
            && std::io::stdin().is_terminal()
        {
            bail!("-1 needs -c, -f or statements on standard input");
        }
        client.execute("BEGIN", &[]).await?;
    }
    let mut shell = Shell::new(client.clone(), statements.format);
    shell.is_single_transaction = statements.single_transaction;
    let exit = match statements.file {
        None if !statements.commands.is_empty() => shell.run_arguments(&statements.commands).await,
        Some(path) if path != Path::new("-") => shell.run_file(&path).await,
        Some(_) => shell.run_stdin().await,
        None => shell.run_input().await,
    }?;
    if statements.single_transaction && exit != Exit::ConnectionLost {
        let end = if exit == Exit::Good {
            "COMMIT"
        } else {
            "ROLLBACK"
        };
        if let Err(failure) = client.execute(end, &[]).await {
            eprint!("{}", render::failure(&failure, end));
            return Ok(Exit::StatementFailed);
        }
    }
    Ok(exit)
}

async fn import_file(import: Import) -> Result<Exit> {
    let followed = import.file.to_str().filter(|text| transfer::is_url(text));
    let followed = followed.filter(|_| import.follow || import.finish);
    if followed.is_none() && (import.follow || import.finish) {
        wrong_import("--follow and --finish need a source such as postgres://user@host/name")
    }
    let source = import.file.to_string_lossy();
    let is_address = source.contains("://") || source.contains("password=");
    if is_address && !transfer::is_url(&source) && !import.file.exists() {
        // The message must not repeat a password.
        wrong_import("the source must be a file, or a URL such as postgres://user@host/name")
    }
    let data_dir = Path::new(DATA_DIR);
    let into = match (&import.into, transfer::is_database(&import.file)) {
        (Some(into), false) => into.clone(),
        (None, true) if !load::mapping::Mapping::new(&import.mapping)?.is_default() => {
            wrong_import(
                "--column, --null and --date-format cannot be used when importing a whole database",
            )
        }
        (None, true) => {
            let url = import.url.as_deref();
            return match followed {
                Some(source) if import.finish => transfer::follow::finish(source, url).await,
                Some(source) => transfer::follow::start(source, url).await,
                None => transfer::run(&import.file, url, data_dir, &import.key).await,
            };
        }
        (Some(_), true) => wrong_import("--into cannot be used when importing a whole database"),
        (None, false) if import.file == Path::new("-") => {
            wrong_import("--into is required when importing standard input")
        }
        (None, false) => nodedb_files::text::names::of_table(&import.file.to_string_lossy()),
    };
    let node = match &import.url {
        Some(_) => None,
        None => Some(Embedded::open(data_dir, import.key.secret(data_dir)?).await?),
    };
    let client = match (&node, &import.url) {
        (Some(node), _) => node.client().clone(),
        (None, url) => match login::connect_as_user(url.as_deref().unwrap_or(URL)).await {
            Ok(client) => client,
            Err(failure) => return Ok(not_connected(&failure)),
        },
    };
    if import.into.is_none() {
        load::mapping::check_missing(&client, &into).await?;
    }
    let progress = Arc::new(Progress::default());
    tokio::spawn(progress.clone().watch());
    let loaded = source::file(
        &client,
        &import.file,
        import.format,
        &into,
        &import.placement,
        &import.mapping,
        &progress,
    )
    .await;
    let rows = match loaded {
        Err(error) if error.is::<Interrupted>() => {
            // Rows of the statement that was under way are counted by now.
            eprintln!("ndb: {}", progress.interrupted());
            if let Some(node) = node {
                node.close()?;
            }
            return Ok(Exit::Interrupted);
        }
        loaded => loaded?,
    };
    let rows = load::watch::rows_were(rows);
    writeln!(std::io::stdout(), "{rows} committed to {into}")?;
    if let Some(node) = node {
        node.close()?;
    }
    Ok(Exit::Good)
}

/// Exits as the parser of arguments does.
fn wrong_import(message: &str) -> ! {
    Cli::command()
        .error(clap::error::ErrorKind::ArgumentConflict, message)
        .exit()
}

async fn show_demo(client: &nodedb_client::Client, demo: &Demo) -> Result<()> {
    demo::run(client, demo.full.as_deref(), demo.check).await?;
    if !demo.offline {
        demo::model::run(client).await?;
    }
    Ok(())
}

async fn run_demo(demo: Demo) -> Result<Exit> {
    if demo.cluster {
        let mut dir = demo.data_dir.into_os_string();
        dir.push("-cluster");
        demo::failover::run(dir.as_ref(), &demo.key, demo.full.as_deref(), demo.check).await?;
        return Ok(Exit::Good);
    }
    let secret = demo.key.secret(&demo.data_dir)?;
    if !(std::io::stdin().is_terminal() && std::io::stdout().is_terminal()) {
        let node = Embedded::open(&demo.data_dir, secret).await?;
        show_demo(node.client(), &demo).await?;
        let dir = demo.data_dir.display();
        writeln!(
            std::io::stdout(),
            "To explore this data in the console or with psql, run:\n  ndb serve --data-dir {dir}"
        )?;
        node.close()?;
        return Ok(Exit::Good);
    }
    let node = Listening::open_to_local_users(&demo.data_dir, secret).await?;
    show_demo(node.client(), &demo).await?;
    let addresses = node.addresses();
    writeln!(
        std::io::stdout(),
        "While this runs, open the console at http://{}/ or connect with:\n  psql -h {} -p {} -d nodedb\n  \
         curl -H 'Content-Type: application/sql' -d 'SELECT count(*) FROM packages' http://{}/v1/query\n\
         Other users of this machine, except root, cannot connect.\n",
        addresses.http,
        addresses.pg.ip(),
        addresses.pg.port(),
        addresses.http,
    )?;
    let exit = Shell::new(node.client().clone(), Format::Table)
        .run_input()
        .await?;
    node.close()?;
    Ok(exit)
}
