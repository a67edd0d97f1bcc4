//! `ndb import` of a whole database: a SQLite file or a running PostgreSQL.
//!
//! A [`Source`] describes its objects as a [`Plan`] of statements, and reads rows in the text format of `COPY`.
//!
//! 1. What tables need is created: schemas, extensions, types, sequences and routines.
//! 2. Each table is created with its columns and its primary key, loaded, and counted on both sides.
//! 3. Everything else follows: defaults, constraints, indexes, views and triggers.
//!
//! Generated columns, and the views of another dialect, are compared with the source's ([`digest`]).
//!
//! A statement that fails is tried again after the others, which settles dependencies. What fails in the end is
//! reported, and does not stop the rest.
//!
//! With [`follow`], a subscription copies the rows instead, and keeps them current.

mod connection;
mod digest;
pub mod follow;
mod postgres;
mod sqlite;
mod target;

use std::io::Write;
use std::path::Path;

use anyhow::Result;

use crate::embedded::Listening;
use crate::exit::Exit;
use crate::key::KeyOptions;
use digest::Fractions;
use target::{Loader, Target};

/// How long each side may take for a view that is compared.
const VIEW_SECONDS: u64 = 20;

/// One statement for the target.
struct Step {
    /// The object, for the report.
    what: String,
    sql: String,
    /// A lesser form of it, and what that lacks.
    otherwise: Option<(String, &'static str)>,
    /// Whether it could refuse the source's rows, or write them twice: a constraint that is not valid, or a trigger that
    /// fires on a replica.
    hinders_subscription: bool,
}

impl Step {
    fn new(what: impl Into<String>, sql: impl Into<String>) -> Step {
        Step {
            what: what.into(),
            sql: sql.into(),
            otherwise: None,
            hinders_subscription: false,
        }
    }
}

/// Names are quoted, and the other fields are SQL of the target.
#[derive(Clone)]
struct Column {
    name: String,
    data_type: String,
    collation: Option<String>,
    generated: Option<String>,
    is_required: bool,
}

#[derive(Clone)]
struct Table {
    name: String,
    columns: Vec<Column>,
    /// The constraint of its primary key.
    key: Option<String>,
    /// What follows `PARTITION BY`. Such a table has no rows of its own.
    partitioning: Option<String>,
}

#[derive(Default)]
struct Plan {
    before: Vec<Step>,
    tables: Vec<Table>,
    after: Vec<Step>,
    /// The names in the target of the views whose rows are to be compared.
    views: Vec<String>,
    report: Report,
}

/// Where the target differs from the source.
#[derive(Default)]
struct Report {
    /// Nothing of these is lost.
    notes: Vec<String>,
    missing: Vec<String>,
}

impl Report {
    /// Prints the lists that are not empty, and returns the exit status of the import.
    fn print(&self) -> Result<Exit> {
        for (heading, lines) in [("Notes", &self.notes), ("Not taken over", &self.missing)] {
            if !lines.is_empty() {
                writeln!(std::io::stdout(), "{heading}:\n  {}", lines.join("\n  "))?;
            }
        }
        Ok(if self.missing.is_empty() {
            Exit::Good
        } else {
            Exit::StatementFailed
        })
    }
}

/// A database that is read at one snapshot. Tables and columns are named by their positions in its plan.
trait Source {
    /// Whether its statements name every object with its schema. If not, they need `public` in the search path.
    const HAS_SCHEMAS: bool;

    async fn plan(&mut self) -> Result<Plan>;

    async fn count(&self, table: usize) -> Result<u64>;

    async fn read(&self, table: usize, columns: &[usize], into: &mut impl Sink) -> Result<()>;

    /// Reads one of [`Plan::views`]. It may fail after `VIEW_SECONDS`.
    async fn read_view(&self, view: usize, into: &mut impl Sink) -> Result<()>;
}

/// Takes rows in the text format of `COPY`.
trait Sink {
    /// Adds a piece of the rows. A line feed ends a row.
    async fn add(&mut self, piece: &[u8]) -> Result<()>;
}

pub fn is_url(source: &str) -> bool {
    source.starts_with("postgres://") || source.starts_with("postgresql://")
}

/// Whether the source of `ndb import` is a whole database: a PostgreSQL URL or a SQLite file.
pub fn is_database(source: &Path) -> bool {
    source.to_str().is_some_and(is_url) || sqlite::is_database(source)
}

/// Imports a whole database. `source` is a PostgreSQL URL or a SQLite file. The target is the server at `url`, or an
/// embedded node in `data_dir` if `url` is `None`.
pub async fn run(
    source: &Path,
    url: Option<&str>,
    data_dir: &Path,
    key: &KeyOptions,
) -> Result<Exit> {
    match source.to_str().filter(|source| is_url(source)) {
        Some(source) => {
            run_from(
                postgres::Postgres::connect(source).await?,
                url,
                data_dir,
                key,
            )
            .await
        }
        None => run_from(sqlite::Sqlite::open(source)?, url, data_dir, key).await,
    }
}

async fn run_from(
    source: impl Source,
    url: Option<&str>,
    data_dir: &Path,
    key: &KeyOptions,
) -> Result<Exit> {
    if let Some(url) = url {
        return copy(source, &Target::connect(url).await?).await;
    }
    let node = Listening::open(
        data_dir,
        key.secret(data_dir)?,
        nodedb_server::log::LevelFilter::WARN,
    )
    .await?;
    let url = node.postgres_url();
    let copied = copy(source, &Target::connect(&url).await?).await;
    node.close()?;
    copied
}

async fn copy<S: Source>(mut source: S, target: &Target) -> Result<Exit> {
    let Plan {
        before,
        tables,
        after,
        views,
        mut report,
    } = source.plan().await?;
    if !S::HAS_SCHEMAS {
        let columns = tables.iter().flat_map(|table| &table.columns);
        let generated = columns.flat_map(|column| &column.generated);
        let steps = before.iter().chain(&after).map(|step| &step.sql);
        target.use_public(steps.chain(generated)).await?;
    }
    target.check_absent(&tables).await?;
    let mut out = std::io::stdout();
    let mut left: Vec<Step> = target
        .run_all(before)
        .await?
        .into_iter()
        .map(|(step, _)| step)
        .collect();
    let (mut complete, mut all_rows) = (0, 0);
    for (at, table) in tables.iter().enumerate() {
        let Some(made) = target.create(table, &mut report).await? else {
            continue;
        };
        if made.partitioning.is_some() {
            complete += 1;
            continue;
        }
        let (expected, failure) = match source.count(at).await {
            Ok(expected) => (
                expected,
                fill(&source, (at, made), expected, target, &mut report)
                    .await
                    .err(),
            ),
            Err(error) => (0, Some(error)),
        };
        let (name, found) = (&table.name, target.count(&table.name).await?);
        writeln!(out, "{name}: {found} of {expected} rows")?;
        all_rows += found;
        match failure {
            Some(error) => report.missing.push(format!("rows of {name}: {error:#}")),
            None if found != expected => report
                .missing
                .push(format!("rows of {name}: the counts differ")),
            None => complete += 1,
        }
    }
    left.extend(after);
    target.finish(left, &mut report).await?;
    for (at, view) in views.iter().enumerate() {
        if target.has(view).await? {
            let why = match has_same_rows(&source, (at, view), target).await {
                Ok(true) => continue,
                Ok(false) => "it returns different rows in NodeDB".to_owned(),
                Err(error) => format!("its rows cannot be compared: {error:#}"),
            };
            report
                .missing
                .push(format!("the meaning of view {view}: {why}"));
        }
    }
    writeln!(
        out,
        "{complete} of {} tables are complete, with {all_rows} rows in all",
        tables.len()
    )?;
    report.print()
}

async fn has_same_rows(
    source: &impl Source,
    (at, view): (usize, &str),
    target: &Target,
) -> Result<bool> {
    let query = format!("SELECT * FROM {view}");
    let (ours, mut theirs) = target
        .digest(&query, Fractions::Closely, VIEW_SECONDS)
        .await?;
    source.read_view(at, &mut theirs).await?;
    Ok(ours == theirs)
}

/// Loads a table. If the target does not compute a generated column as the source does, its values are copied instead.
/// If keys that differ in the source are equal in the target, the table loses its primary key and keeps its rows.
async fn fill(
    source: &impl Source,
    (at, mut table): (usize, Table),
    rows: u64,
    target: &Target,
    report: &mut Report,
) -> Result<()> {
    let mut loaded = load(source, at, &table, rows, target).await;
    if let Err(error) = &loaded
        && let why = format!("{error:#}")
        && why.contains("(23505)")
        && table.key.take().is_some()
    {
        report
            .missing
            .push(format!("the primary key of {}: {why}", table.name));
        target.replace(&table).await?;
        loaded = load(source, at, &table, rows, target).await;
    }
    let mut lost = Vec::new();
    for (place, column) in table.columns.iter_mut().enumerate() {
        if column.generated.is_none() {
            continue;
        }
        let name = format!("{}.{}", table.name, column.name);
        let why = match &loaded {
            Err(error) => format!("{error:#}"),
            Ok(()) => {
                let query = format!("SELECT {} FROM {}", column.name, table.name);
                let (ours, mut theirs) = target.digest(&query, Fractions::Exactly, 0).await?;
                source.read(at, &[place], &mut theirs).await?;
                if ours == theirs {
                    continue;
                }
                "it computes different values in NodeDB".to_owned()
            }
        };
        column.generated = None;
        lost.push(format!(
            "the expression of {name}, whose values are copied: {why}"
        ));
    }
    if lost.is_empty() {
        return loaded;
    }
    report.missing.extend(lost);
    target.replace(&table).await?;
    load(source, at, &table, rows, target).await
}

async fn load(
    source: &impl Source,
    at: usize,
    table: &Table,
    rows: u64,
    target: &Target,
) -> Result<()> {
    let stored = |(at, column): (usize, &Column)| column.generated.is_none().then_some(at);
    let columns: Vec<usize> = table
        .columns
        .iter()
        .enumerate()
        .filter_map(stored)
        .collect();
    let mut loader = Loader::new(target, table, &columns, rows)?;
    source.read(at, &columns, &mut loader).await?;
    loader.flush().await
}
