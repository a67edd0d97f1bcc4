//! The server that a database is copied into.

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use futures::{SinkExt, TryStreamExt};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use nodedb_types::DataType;
use tokio_postgres::Client;

use super::digest::{Digest, Fractions};
use super::{Column, Report, Sink, Step, Table};
use crate::dump::{Row, ask, literal, told};

/// Bytes of rows in one `COPY`, about: each is a statement that must fit the server's memory.
const COPY_BYTES: usize = 8 << 20;
/// Bytes of one message of a `COPY`.
const PIECE_BYTES: usize = 256 << 10;

/// The routines in `public` of roles that have fewer rights than this one may have.
const FOREIGN_ROUTINES: &str = "SELECT p.proname, r.rolname FROM pg_proc p JOIN pg_roles r ON r.oid = p.proowner \
    JOIN pg_namespace n ON n.oid = p.pronamespace WHERE n.nspname = 'public' AND NOT r.rolsuper AND r.rolname <> current_user";

/// A session on the destination server of a database import. The session refuses to use objects that other roles own, so
/// that an imported name cannot resolve to such an object (S3).
pub(super) struct Target(Client);

impl Target {
    pub async fn connect(url: &str) -> Result<Target> {
        let client = crate::login::connect_to_target(url).await?;
        let settings = "SET TimeZone = 'UTC'; SET DateStyle = 'ISO, MDY'; \
            SET IntervalStyle = postgres; SET check_function_bodies = off; SET statement_timeout = 0";
        ask(&client, settings).await?;
        Ok(Target(client))
    }

    /// Sets the search path of the import's session to `public`.
    ///
    /// First it checks whether any of `statements` might call a function in `public` that another role owns, and fails if
    /// so. The server would refuse such a call, but only midway through the import.
    pub async fn use_public(&self, statements: impl Iterator<Item = &String>) -> Result<()> {
        let text = String::from_iter(statements.map(String::as_str));
        let text = text
            .to_ascii_lowercase()
            .replace(|c: char| c == '"' || c.is_whitespace(), "");
        for routine in ask(&self.0, FOREIGN_ROUTINES).await? {
            let (name, owner) = (routine.text(0), routine.text(1));
            if text.contains(&format!("{}(", name.to_ascii_lowercase())) {
                bail!(
                    "the import could call function public.{name} of role {owner}; nothing was imported\n  Import into a new database."
                );
            }
        }
        ask(&self.0, "SET search_path = public").await.map(drop)
    }

    /// Runs one statement, and gives the reason if the server refuses it. Fails if the connection is lost.
    async fn refusal(&self, sql: &str) -> Result<Option<String>> {
        // The extended protocol takes a single statement, whatever the source's text holds.
        match self.0.execute(sql, &[]).await {
            Ok(_) => Ok(None),
            Err(error) => match error.as_db_error() {
                Some(error) => Ok(Some(format!(
                    "{} ({})",
                    error.message(),
                    error.code().code()
                ))),
                None => Err(anyhow!("the connection to the target is lost: {error}")),
            },
        }
    }

    pub async fn has(&self, table: &str) -> Result<bool> {
        let found = ask(
            &self.0,
            &format!("SELECT to_regclass({}) IS NOT NULL", literal(table)),
        )
        .await?;
        Ok(found.iter().any(|row| row.text(0) == "t"))
    }

    /// Fails if one of the tables exists.
    pub async fn check_absent(&self, tables: &[Table]) -> Result<()> {
        for Table { name, .. } in tables {
            if self.has(name).await? {
                bail!(
                    "the table {name} exists already; nothing was imported\n  Import into a new database, or drop the table."
                );
            }
        }
        Ok(())
    }

    pub async fn ask(&self, sql: &str) -> Result<Vec<Row>> {
        ask(&self.0, sql).await
    }

    /// Runs a statement with a password in it. The error does not repeat the statement.
    pub async fn run_secret(&self, sql: &str) -> Result<()> {
        let done = self.0.batch_execute(sql).await;
        done.map_err(|error| anyhow!(told(&error)))
    }

    pub async fn count(&self, table: &str) -> Result<u64> {
        let counted = self.ask(&format!("SELECT count(*) FROM {table}")).await?;
        Ok(counted.first().map_or("", |row| row.text(0)).parse()?)
    }

    /// Runs a query on the import's target server and hashes its rows, for comparison with the source.
    ///
    /// Returns that digest, and an empty digest for the caller to fill with the source's rows. `seconds` is the query's
    /// time limit, or 0 for none.
    pub async fn digest(
        &self,
        query: &str,
        fractions: Fractions,
        seconds: u64,
    ) -> Result<(Digest, Digest)> {
        let failed = |error| anyhow!(told(&error).replace("\n  ", "; "));
        let prepared = self.0.prepare(query).await.map_err(failed)?;
        let types = prepared
            .columns()
            .iter()
            .map(|own| DataType::from_oid(own.type_().oid()));
        let empty = Digest::new(types.collect(), fractions);
        ask(&self.0, &format!("SET statement_timeout = '{seconds}s'")).await?;
        let read = async {
            let (sql, mut digest) = (format!("COPY ({query}) TO STDOUT"), empty.clone());
            let mut rows = std::pin::pin!(self.0.copy_out(&sql).await.map_err(failed)?);
            while let Some(piece) = rows.try_next().await.map_err(failed)? {
                digest.add(&piece).await?;
            }
            anyhow::Ok(digest)
        };
        let read = read.await;
        ask(&self.0, "SET statement_timeout = 0").await?;
        Ok((read?, empty))
    }

    /// Drops a table that the import has just created, and creates it with this definition.
    pub async fn replace(&self, table: &Table) -> Result<()> {
        for sql in [format!("DROP TABLE {}", table.name), definition(table)] {
            if let Some(why) = self.refusal(&sql).await? {
                return Err(anyhow!(why));
            }
        }
        Ok(())
    }

    /// Runs the SQL statement of each step on the import's target server. Failed steps are retried until a whole round
    /// makes no progress. Returns the steps that still fail, each with its error message.
    pub async fn run_all(&self, mut steps: Vec<Step>) -> Result<Vec<(Step, String)>> {
        loop {
            let (tried, mut failed) = (steps.len(), Vec::new());
            let bar = progress(tried as u64, "{bar:32} {pos} of {len}  {wide_msg}")?;
            for step in steps {
                bar.set_message(step.what.clone());
                failed.extend(self.refusal(&step.sql).await?.map(|why| (step, why)));
                bar.inc(1);
            }
            if failed.is_empty() || failed.len() == tried {
                return Ok(failed);
            }
            steps = failed.into_iter().map(|(step, _)| step).collect();
        }
    }

    /// Runs the final steps of the import, and adds those that fail to `report`.
    pub async fn finish(&self, steps: Vec<Step>, report: &mut Report) -> Result<()> {
        for (step, why) in self.run_all(steps).await? {
            let what = step.what;
            report.missing.push(match step.otherwise {
                Some((sql, lacks)) if self.refusal(&sql).await?.is_none() => {
                    format!("{what}, {lacks}: {why}")
                }
                _ => format!("{what}: {why}"),
            });
        }
        Ok(())
    }

    /// Creates a table on the import's target server. If the server refuses the definition, tries a simpler one that can
    /// still hold the rows. Returns the definition that was created, or `None` if none was accepted.
    pub async fn create(&self, wanted: &Table, report: &mut Report) -> Result<Option<Table>> {
        let (mut table, name) = (wanted.clone(), &wanted.name);
        if self.refusal(&definition(&table)).await?.is_none() {
            return Ok(Some(table));
        }
        for column in &mut table.columns {
            self.fit(name, column, report).await?;
        }
        let Some(why) = self.refusal(&definition(&table)).await? else {
            return Ok(Some(table));
        };
        for (keeps_expressions, keeps_key) in [(false, true), (true, false), (false, false)] {
            let (mut lesser, mut lost) = (table.clone(), Vec::new());
            for column in &mut lesser.columns {
                if column.generated.take_if(|_| !keeps_expressions).is_some() {
                    lost.push(format!(
                        "the expression of {name}.{}, whose values are copied: {why}",
                        column.name
                    ));
                }
            }
            if lesser.key.take_if(|_| !keeps_key).is_some() {
                lost.push(format!("the primary key of {name}: {why}"));
            }
            if !lost.is_empty() && self.refusal(&definition(&lesser)).await?.is_none() {
                report.missing.extend(lost);
                return Ok(Some(lesser));
            }
        }
        report.missing.push(format!("table {name}: {why}"));
        Ok(None)
    }

    /// Replaces a type that the server does not have by `text`, and leaves out such a collation.
    async fn fit(&self, table: &str, column: &mut Column, report: &mut Report) -> Result<()> {
        let name = format!("{table}.{}", column.name);
        // Without a row, the constraints of a domain do not apply.
        let probe = |data_type: &str| format!("SELECT NULL::{data_type} WHERE false");
        if let Some(why) = self.refusal(&probe(&column.data_type)).await? {
            report.missing.push(format!(
                "the type of {name}, whose values are copied as text: {why}"
            ));
            column.data_type = "text".to_owned();
        }
        if let Some(collation) = &column.collation
            && let Some(why) = self
                .refusal(&format!("SELECT ''::text COLLATE {collation}"))
                .await?
        {
            report
                .missing
                .push(format!("the collation of {name}: {why}"));
            column.collation = None;
        }
        Ok(())
    }
}

fn definition(table: &Table) -> String {
    let clause = |before: &str, text: &Option<String>, after: &str| {
        text.as_ref()
            .map_or_else(String::new, |text| format!("{before}{text}{after}"))
    };
    let column = |column: &Column| {
        let collation = clause(" COLLATE ", &column.collation, "");
        let generated = clause(" GENERATED ALWAYS AS (", &column.generated, ") STORED");
        let required = if column.is_required { " NOT NULL" } else { "" };
        format!(
            "{} {}{collation}{generated}{required}",
            column.name, column.data_type
        )
    };
    let parts: Vec<String> = table
        .columns
        .iter()
        .map(column)
        .chain(table.key.clone())
        .collect();
    let partitioning = clause(" PARTITION BY ", &table.partitioning, "");
    format!(
        "CREATE TABLE {} ({}){partitioning}",
        table.name,
        parts.join(", ")
    )
}

/// It is drawn only on a terminal.
pub(super) fn progress(total: u64, template: &str) -> Result<ProgressBar> {
    let bar = ProgressBar::with_draw_target(Some(total), ProgressDrawTarget::stderr_with_hz(5));
    Ok(bar
        .with_style(ProgressStyle::with_template(template)?)
        .with_finish(ProgressFinish::AndClear))
}

/// Sends the rows of a table, in one `COPY` for each batch.
pub(super) struct Loader<'a> {
    client: &'a Client,
    statement: String,
    batch: Vec<u8>,
    bar: ProgressBar,
}

impl<'a> Loader<'a> {
    pub fn new(
        target: &'a Target,
        table: &Table,
        columns: &[usize],
        rows: u64,
    ) -> Result<Loader<'a>> {
        let names: Vec<&str> = columns.iter().map(|at| &*table.columns[*at].name).collect();
        let list = if names.is_empty() {
            String::new()
        } else {
            format!(" ({})", names.join(", "))
        };
        let bar = progress(rows, "{msg} {bar:32} {pos} of {len} rows  {eta}")?;
        Ok(Loader {
            client: &target.0,
            statement: format!("COPY {}{list} FROM STDIN", table.name),
            batch: Vec::new(),
            bar: bar.with_message(table.name.clone()),
        })
    }

    /// Sends the buffered rows to the import's target server in one `COPY`, which commits them.
    pub async fn flush(&mut self) -> Result<()> {
        let mut batch = Bytes::from(std::mem::take(&mut self.batch));
        let sent = async {
            let mut sink = std::pin::pin!(self.client.copy_in::<_, Bytes>(&self.statement).await?);
            while !batch.is_empty() {
                sink.send(batch.split_to(batch.len().min(PIECE_BYTES)))
                    .await?;
            }
            sink.finish().await
        };
        let rows = sent
            .await
            .map_err(|error| anyhow!(told(&error).replace("\n  ", "; ")))?;
        self.bar.inc(rows);
        Ok(())
    }
}

impl Sink for Loader<'_> {
    async fn add(&mut self, piece: &[u8]) -> Result<()> {
        self.batch.extend_from_slice(piece);
        if self.batch.len() >= COPY_BYTES && piece.ends_with(b"\n") {
            self.flush().await
        } else {
            Ok(())
        }
    }
}
