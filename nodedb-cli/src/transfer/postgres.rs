//! A running PostgreSQL, version 12 or later, as the source of an import.
//!
//! The queries of `postgres.sql` write the statements from its catalog. Catalog and rows are read in one transaction at
//! REPEATABLE READ, so the source may be in use.

use anyhow::{Result, anyhow, bail};
use futures::TryStreamExt;
use tokio_postgres::Client;

use super::{Column, Plan, Sink, Source, Step, Table, connection};
use crate::dump::{Row, ask, told};

/// With an empty search path, all names of users come with their schemas. A server that can refuse views does, because
/// one may take the name of a sequence.
const SETTINGS: &str = "SET search_path = ''; SET DateStyle = 'ISO, MDY'; SET IntervalStyle = postgres; \
    SET standard_conforming_strings = on; SET extra_float_digits = 3; SET TimeZone = 'UTC'; SET bytea_output = hex; \
    SET row_security = off; SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0; \
    SELECT set_config(name, 'view', false) FROM pg_settings WHERE name = 'restrict_nonsystem_relation_kind'";

/// Counts the rows of a `COPY`.
struct Lines(u64);

impl Sink for Lines {
    async fn add(&mut self, piece: &[u8]) -> Result<()> {
        self.0 += piece.iter().filter(|byte| **byte == b'\n').count() as u64;
        Ok(())
    }
}

pub(super) struct Postgres {
    client: Client,
    tables: Vec<Table>,
}

impl Postgres {
    /// Connects, and begins the transaction in which catalog and rows are read.
    pub async fn connect(url: &str) -> Result<Postgres> {
        let source = Postgres::open(url).await?;
        source.begin().await?;
        Ok(source)
    }

    /// Connects without a transaction.
    pub async fn open(url: &str) -> Result<Postgres> {
        let client = connection::connect(&connection::options(url)?).await?;
        ask(&client, SETTINGS).await?;
        let tables = Vec::new();
        Ok(Postgres { client, tables })
    }

    pub async fn begin(&self) -> Result<()> {
        self.ask("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
            .await?;
        self.ask("SAVEPOINT reading").await.map(drop)
    }

    pub async fn ask(&self, sql: &str) -> Result<Vec<Row>> {
        ask(&self.client, sql).await
    }

    /// The rows of the queries of one section of `postgres.sql`.
    pub async fn section(&self, name: &str) -> Result<Vec<Row>> {
        let mut sections = include_str!("postgres.sql").split("\n-- # ").skip(1);
        let shared = sections.next().and_then(|text| text.strip_prefix("shared"));
        let own = sections.find_map(|text| text.strip_prefix(name));
        let mut rows = Vec::new();
        for query in own.unwrap_or_default().split_terminator(";\n") {
            let sql = format!("{}\n{query}", shared.unwrap_or_default());
            rows.extend(ask(&self.client, &sql).await?);
        }
        Ok(rows)
    }

    async fn steps(&self, section: &str) -> Result<Vec<Step>> {
        let rows = self.section(section).await?;
        let step = |row: &Row| Step {
            otherwise: row.field(2).map(|sql| {
                (
                    sql.to_owned(),
                    "which was replaced by one that allows no rows",
                )
            }),
            hinders_subscription: row.text(3) == "t",
            ..Step::new(row.text(0), row.text(1))
        };
        Ok(rows.iter().map(step).collect())
    }

    /// The steps that set each sequence to its present position. Those that cannot be read are added to `missing`.
    pub async fn positions(&self, missing: &mut Vec<String>) -> Result<Vec<Step>> {
        let mut steps = Vec::new();
        for sequence in self.section("sequences").await? {
            let (name, literal) = (sequence.text(0), sequence.text(1));
            let query = format!("SELECT last_value, is_called FROM {name}");
            let what = format!("the position of sequence {name}");
            match self.go_on(self.ask(&query).await).await.as_deref() {
                Ok([at]) => {
                    let (value, is_called) = (at.text(0), at.text(1));
                    let sql =
                        format!("SELECT pg_catalog.setval({literal}, {value}, '{is_called}')");
                    steps.push(Step::new(what, sql));
                }
                _ => missing.push(format!("{what}: it cannot be read")),
            }
        }
        Ok(steps)
    }

    /// A table that cannot be read does not end the transaction.
    async fn go_on<T>(&self, done: Result<T>) -> Result<T> {
        if done.is_err() {
            ask(&self.client, "ROLLBACK TO reading").await?;
        }
        done
    }
}

impl Source for Postgres {
    const HAS_SCHEMAS: bool = true;

    async fn plan(&mut self) -> Result<Plan> {
        let own = |row: &Row, at| row.field(at).map(str::to_owned);
        let column = |row: &Row| {
            Some(Column {
                name: own(row, 3)?,
                data_type: own(row, 4)?,
                collation: own(row, 5),
                generated: own(row, 6),
                is_required: row.text(7) == "t",
            })
        };
        let columns = self.section("tables").await?;
        let table = |rows: &[Row]| Table {
            name: rows[0].text(0).to_owned(),
            key: own(&rows[0], 1),
            partitioning: own(&rows[0], 2),
            columns: rows.iter().filter_map(column).collect(),
        };
        self.tables = columns
            .chunk_by(|a, b| a.text(0) == b.text(0))
            .map(table)
            .collect();
        let mut plan = Plan {
            before: self.steps("before").await?,
            tables: self.tables.clone(),
            after: self.steps("after").await?,
            ..Plan::default()
        };
        for (section, lines) in [
            ("notes", &mut plan.report.notes),
            ("missing", &mut plan.report.missing),
        ] {
            lines.extend(
                self.section(section)
                    .await?
                    .iter()
                    .map(|row| row.text(0).to_owned()),
            );
        }
        // A sequence has no snapshot, but it has passed every value that the snapshot shows.
        plan.after
            .extend(self.positions(&mut plan.report.missing).await?);
        Ok(plan)
    }

    async fn count(&self, table: usize) -> Result<u64> {
        let mut columns = self.tables[table].columns.iter();
        let first = columns.position(|own| own.generated.is_none());
        let mut lines = Lines(0);
        self.read(table, first.as_slice(), &mut lines).await?;
        Ok(lines.0)
    }

    async fn read(&self, table: usize, columns: &[usize], into: &mut impl Sink) -> Result<()> {
        let Table {
            name, columns: all, ..
        } = &self.tables[table];
        let names = Vec::from_iter(columns.iter().map(|at| &*all[*at].name)).join(", ");
        // Planning a query can run code of the table's owner. Only generated columns need one.
        let sql = if columns.iter().any(|at| all[*at].generated.is_some()) {
            format!("COPY (SELECT {names} FROM ONLY {name}) TO STDOUT")
        } else if columns.is_empty() {
            format!("COPY {name} TO STDOUT")
        } else {
            format!("COPY {name} ({names}) TO STDOUT")
        };
        let copied = async {
            let failed = |error| anyhow!(told(&error));
            let mut rows = std::pin::pin!(self.client.copy_out(&sql).await.map_err(failed)?);
            while let Some(piece) = rows.try_next().await.map_err(failed)? {
                into.add(&piece).await?;
            }
            Ok(())
        };
        self.go_on(copied.await).await
    }

    async fn read_view(&self, _: usize, _: &mut impl Sink) -> Result<()> {
        bail!("the views of PostgreSQL have the same meaning here, and are not compared")
    }
}
