//! Tries steps in a scratch database that has the present schema and no rows, and records those that succeed.
//!
//! The server thereby decides what is possible, and shows which locks a step takes and whether it rewrites a table.

use std::collections::{HashMap, HashSet};

use anyhow::{Context, Result, anyhow, bail};
use tokio_postgres::Client;

use super::files::File;
use super::report::without_secrets;
use super::scratch::Target;
use super::step::{Rows, Step};
use crate::dump::{ask, told};
use crate::words::Words;

/// For each column of a table: the table's OID, the column's number, their names, and the table's kind.
const COLUMNS: &str = "SELECT c.oid, a.attnum, quote_ident(n.nspname) || '.' || quote_ident(c.relname), quote_ident(a.attname), \
    c.relkind FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped \
    WHERE c.relkind IN ('r', 'p', 'm') AND n.nspname NOT IN ('pg_catalog', 'information_schema')";
const LOCKS: &str = "SELECT relation, mode, pid = pg_backend_pid() FROM pg_locks";
pub const NO_PLAN: &str = "no plan was found; make this change in a migration:";

/// A table or a materialized view, with its columns by their numbers.
pub struct Relation {
    pub name: String,
    pub columns: HashMap<String, String>,
    has_writers: bool,
}

pub struct Rehearsal {
    pub client: Client,
    /// The steps that have succeeded.
    pub steps: Vec<Step>,
    /// The relations that exist before the plan, by their OIDs.
    pub original: HashMap<String, Relation>,
    /// The tables that the plan creates, unless they have got a partition with rows.
    pub new_tables: HashSet<String>,
}

/// Reads the tables and materialized views of a database, by their OIDs.
pub async fn relations(client: &Client) -> Result<HashMap<String, Relation>> {
    let mut all = HashMap::new();
    for row in ask(client, COLUMNS).await? {
        let name = |at| Words::printed(row.text(at)).name();
        let relation = all
            .entry(row.text(0).to_owned())
            .or_insert_with(|| Relation {
                name: name(2).unwrap_or_default(),
                columns: HashMap::new(),
                has_writers: row.text(4) != "m",
            });
        relation
            .columns
            .extend(name(3).map(|column| (row.text(1).to_owned(), column)));
    }
    Ok(all)
}

/// Runs the transactions of a plan on a new copy of the schema `dump`. The planner has committed after each change, but
/// after other steps of its transaction a step may fail or rewrite its table. The latter is marked as slow.
pub async fn replay(target: &Target, dump: &str, transactions: &mut [Vec<Step>]) -> Result<()> {
    if transactions.iter().all(|steps| steps.len() == 1) {
        return Ok(());
    }
    let mut copy = Rehearsal::new(target, "replay", dump).await?;
    for steps in transactions {
        if let Some(refusal) = copy.run(steps).await? {
            bail!("{NO_PLAN}\n  {refusal}");
        }
        for (step, seen) in steps.iter_mut().zip(copy.steps.drain(..)) {
            step.is_slow |= seen.is_slow && step.table.is_some();
        }
    }
    Ok(())
}

impl Rehearsal {
    /// Creates the scratch database from a dump of the present schema.
    pub async fn new(target: &Target, purpose: &str, dump: &str) -> Result<Rehearsal> {
        let client = target.scratch(purpose).await?;
        let file = File {
            name: "ndb dump --schema-only".to_owned(),
            text: dump.to_owned(),
        };
        file.load(&client)
            .await
            .context("cannot copy the present schema into a scratch database")?;
        Ok(Rehearsal {
            original: relations(&client).await?,
            client,
            steps: Vec::new(),
            new_tables: HashSet::new(),
        })
    }

    /// Runs a statement. Returns the reason if the server refuses it.
    async fn refusal(&self, sql: &str) -> Result<Option<String>> {
        match self.client.batch_execute(sql).await {
            Ok(()) => Ok(None),
            Err(error) if error.code().is_none() => Err(anyhow!(told(&error))),
            Err(error) => Ok(Some(format!(
                "{}\n  {}",
                without_secrets(sql),
                told(&error)
            ))),
        }
    }

    /// The id of the newest rewrite or index build.
    async fn last_job(&self) -> Result<Option<u64>> {
        let jobs = ask(&self.client, "SHOW JOBS").await?;
        Ok(jobs.iter().filter_map(|row| row.text(0).parse().ok()).max())
    }

    /// Runs and records all of these steps, or none. Returns the reason if the server refuses one.
    pub async fn run(&mut self, steps: &[Step]) -> Result<Option<String>> {
        if let [step] = steps
            && step.is_alone
        {
            let refusal = self.refusal(&step.sql).await?;
            self.steps.extend(refusal.is_none().then(|| step.clone()));
            return Ok(refusal);
        }
        let (mut done, new_tables) = (Vec::new(), self.new_tables.clone());
        ask(&self.client, "BEGIN").await?;
        let mut job = self.last_job().await?;
        for step in steps {
            let step = self.explained(step.clone()).await?;
            if let Some(refusal) = self.refusal(&step.sql).await? {
                ask(&self.client, "ROLLBACK").await?;
                self.new_tables = new_tables;
                return Ok(Some(refusal));
            }
            let earlier = std::mem::replace(&mut job, self.last_job().await?);
            done.push(self.observed(step, job > earlier).await?);
        }
        ask(&self.client, "COMMIT").await?;
        self.steps.extend(done);
        Ok(None)
    }

    /// Asks the server what a step would delete, if that decides its verdict. Without an answer it remains a loss.
    async fn explained(&self, mut step: Step) -> Result<Step> {
        if step.verdict.asks_server() {
            ask(&self.client, "SAVEPOINT explained").await?;
            if let Ok(lines) = ask(&self.client, &format!("EXPLAIN {}", step.sql)).await {
                step.verdict
                    .follow_server(lines.iter().map(|line| line.text(0)));
            }
            ask(&self.client, "ROLLBACK TO explained; RELEASE explained").await?;
        }
        Ok(step)
    }

    /// Completes a step that has just run. `has_job`: it has rewritten a table or built an index.
    async fn observed(&mut self, mut step: Step, has_job: bool) -> Result<Step> {
        step.blocks_writers = ask(&self.client, LOCKS).await?.iter().any(|lock| {
            let table = self.original.get(lock.text(0));
            table.is_some_and(|own| own.has_writers)
                && (lock.text(1), lock.text(2)) == ("AccessExclusiveLock", "t")
        });
        if step.creates_table {
            self.new_tables.extend(step.table.clone());
        }
        step.moved
            .take_if(|own| self.new_tables.contains(&own.partition));
        for table in step.moved.iter().flat_map(|own| &own.parents) {
            self.new_tables.remove(table);
        }
        let has_rows = match &step.table {
            Some(table) => !self.new_tables.contains(table),
            None => step.blocks_writers,
        };
        step.is_slow = step.is_refresh || has_rows && (step.is_slow || has_job);
        step.has_job = has_rows && has_job;
        let converts = has_job || step.phase.is_some();
        if !has_rows || !converts && matches!(step.rejected, Some(Rows::Unconvertible { .. })) {
            step.rejected = None;
        }
        step.verdict
            .observe(step.table.is_some() && !has_rows, has_job);
        Ok(step)
    }

    /// Finds out whether `goal` succeeds after those of `removals` that succeed, and changes nothing. If so, returns these
    /// removals in an order that works.
    pub async fn probe(&self, mut removals: Vec<Step>, goal: &[Step]) -> Result<Option<Vec<Step>>> {
        let mut done = Vec::new();
        ask(&self.client, "BEGIN").await?;
        loop {
            let before = done.len();
            for step in std::mem::take(&mut removals) {
                ask(&self.client, "SAVEPOINT probe").await?;
                if self.refusal(&step.sql).await?.is_some() {
                    ask(&self.client, "ROLLBACK TO probe; RELEASE probe").await?;
                    removals.push(step);
                } else {
                    ask(&self.client, "RELEASE probe").await?;
                    done.push(step);
                }
            }
            if done.len() == before {
                break;
            }
        }
        let sql = Vec::from_iter(goal.iter().map(|step| step.sql.as_str())).join(";\n");
        let refusal = self.refusal(&sql).await?;
        ask(&self.client, "ROLLBACK").await?;
        Ok(refusal.is_none().then_some(done))
    }
}
