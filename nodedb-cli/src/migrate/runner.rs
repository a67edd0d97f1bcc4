//! Applies one migration.
//!
//! A file is one transaction, together with its row of the ledger. A `COMMIT` in the file, or a statement that cannot run
//! in a transaction, divides it into *parts*. Each part is recorded when it commits, so a later run continues after it.
//! The parts share the session. A run that continues a file first repeats its `SET` statements.
//! A backfill is a part too, and is recorded with each of its ranges.

use std::io::Write;
use std::num::NonZeroU64;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use sha2::{Digest, Sha256};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::File;
use super::ledger::{self, Entry, State};
use super::parts::{self, is_setting};
use crate::backfill::position::Position;
use crate::backfill::update::{Update, rate_of};
use crate::backfill::{Backfill, RETRIED, STALL_MAX};
use crate::dump::{ask, told};
use crate::fork::rehearsal::{rejected_rows, seconds};
use crate::split::{self, Kind};
use crate::sql_file::{RETRY_MARK, Statement};

/// A file has the user's statements, so it runs with the default settings and not with those of `guard.rs`. A timeout
/// of the role or the database is meant for applications.
const RESET: &str = "RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL; SET statement_timeout = 0";
const BEGIN: &[&str] = &["BEGIN", "START TRANSACTION"];
const COMMIT: &[&str] = &["COMMIT", "END"];
/// The statements with which a dump creates the ledger. They are skipped, so that a dump can serve as the first migration.
const CREATE_LEDGER: &[&str] = &[
    "CREATE SCHEMA ndb_migrations",
    "CREATE TABLE ndb_migrations . ledger",
];
/// The errors of a statement outside of a transaction that runs for the second time.
const REPEATED: [SqlState; 4] = [
    SqlState::DUPLICATE_OBJECT,
    SqlState::UNDEFINED_OBJECT,
    SqlState::DUPLICATE_DATABASE,
    SqlState::UNDEFINED_DATABASE,
];

/// How long a transaction with [`RETRY_MARK`] waits for a lock, and pauses before its next attempt.
const BRIEF_WAIT: &str = "SET LOCAL lock_timeout = 400";
const PAUSE: Duration = Duration::from_millis(500);

/// The most words of a statement that a rehearsal shows.
const OUTLINE_WORDS_MAX: usize = 8;

/// The first words of a statement. They end before any literal, which may be a secret.
fn outline(sql: &str) -> String {
    let words = split::words(sql).take(OUTLINE_WORDS_MAX);
    let shown =
        words.take_while(|word| matches!(word.kind, Kind::Word | Kind::QuotedName) || word.is("."));
    let text = &sql[..shown.last().map_or(0, |word| word.end())];
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// Whether the runner sends a statement of a transaction as it is written.
fn is_sent(statement: &Statement<'_>) -> bool {
    !statement.starts_with(COMMIT) && !statement.starts_with(CREATE_LEDGER)
}

/// The SHA-256 of statements, in hexadecimal. Line endings and the comments between the statements do not count.
pub fn checksum(statements: &[Statement<'_>]) -> String {
    let mut hash = Sha256::new();
    for text in statements
        .iter()
        .flat_map(|own| [own.sql, own.rows.unwrap_or_default()])
    {
        hash.update(text.trim_end().replace("\r\n", "\n"));
        hash.update([0]);
    }
    let digits = Vec::from_iter(hash.finalize().iter().map(|byte| format!("{byte:02x}")));
    digits.concat()
}

pub struct Runner<'a> {
    pub client: &'a Client,
    /// The roles that may own the ledger, beside superusers.
    pub trusted: &'a [String],
    pub file: &'a File,
    pub statements: &'a [Statement<'a>],
    /// Whether `client` is connected to a fork, and the times of the statements are printed.
    pub is_rehearsal: bool,
    /// Replaces the limits of rows per second that the file gives its backfills.
    pub rate: Option<NonZeroU64>,
}

impl Runner<'_> {
    /// Fails if the file's own `BEGIN`, `COMMIT` and `ROLLBACK` cannot be carried out as they are written.
    fn check_blocks(&self) -> Result<()> {
        let to_savepoint = ["ROLLBACK TO", "ROLLBACK WORK TO", "ROLLBACK TRANSACTION TO"];
        let mut is_in_block = false;
        for own in self.statements {
            if is_in_block && (own.starts_with(BEGIN) || !own.is_transactional()) {
                bail!(
                    "{}:{}: this statement cannot run between BEGIN and COMMIT",
                    self.file.name,
                    own.line
                );
            }
            is_in_block = own.starts_with(BEGIN) || is_in_block && !own.starts_with(COMMIT);
            if own.starts_with(&["ROLLBACK", "ABORT"]) && !own.starts_with(&to_savepoint) {
                bail!(
                    "{}:{}: a migration cannot roll back its transaction",
                    self.file.name,
                    own.line
                );
            }
        }
        if is_in_block {
            bail!("{}: BEGIN has no COMMIT", self.file.name);
        }
        Ok(())
    }

    /// Applies the statements that the file's entry in the ledger does not cover.
    pub async fn apply(&self, entry: Option<&Entry>) -> Result<()> {
        self.check_blocks()?;
        let mut done = entry.map_or(0, |own| own.statements);
        let mut was_started = entry.is_some_and(|own| own.state == State::Started);
        let mut position = entry.and_then(|own| own.position.clone());
        for own in &self.statements[done..] {
            self.as_backfill(own)?;
        }
        ask(self.client, "DISCARD TEMP").await?;
        let routines = match done {
            0 => Vec::new(),
            _ => ask(self.client, parts::ROUTINES).await?,
        };
        let bodies = routines.iter().map(|row| (row.text(0), row.text(1)));
        let setters = parts::setters(bodies.collect());
        parts::check(&self.file.name, self.statements, done, &setters)?;
        self.restore_settings(done).await?;
        loop {
            let (end, outcome) = match self.statements.get(done) {
                Some(next) if let Some((update, rate)) = self.as_backfill(next)? => {
                    let filled = self.backfill(done, &update, rate, position.take());
                    (done + 1, Box::pin(filled).await)
                }
                Some(next) if !next.is_transactional() => {
                    (done + 1, self.alone(done, was_started).await)
                }
                _ => {
                    let end = self.end_of_part(done);
                    (end, self.transaction(done..end).await)
                }
            };
            outcome.map_err(|error| match done {
                _ if self.is_rehearsal => anyhow!("the rehearsal has failed: {error:#}"),
                _ if self.client.is_closed() => anyhow!("{error:#}\n  ndb migrate status shows what was applied"),
                _ if self.statements.get(done).is_some_and(|own| own.backfill().is_some()) => {
                    anyhow!("{error:#}\n  the ranges before this error stay applied; the next run continues after them")
                }
                0 => anyhow!("{error:#}\n  nothing of {} was applied", self.file.name),
                _ => anyhow!(
                    "{error:#}\n  {} is applied through the statement on line {}; the next run continues after it",
                    self.file.name,
                    self.statements[done - 1].line
                ),
            })?;
            if end == self.statements.len() {
                return Ok(());
            }
            (done, was_started) = (end, false);
        }
    }

    fn end_of_part(&self, start: usize) -> usize {
        let ends = |at: &usize| {
            let next = &self.statements[*at];
            self.statements[at - 1].starts_with(COMMIT)
                || next.starts_with(BEGIN)
                || !next.is_transactional()
        };
        (start + 1..self.statements.len())
            .find(ends)
            .unwrap_or(self.statements.len())
    }

    fn failure(&self, statement: &Statement<'_>, error: &tokio_postgres::Error) -> anyhow::Error {
        anyhow!("{}: {}", self.place(statement), told(error))
    }

    async fn run(&self, statement: &Statement<'_>) -> Result<()> {
        let outcome = statement.run(self.client).await;
        outcome.map_err(|error| self.failure(statement, &error))
    }

    async fn restore_settings(&self, before: usize) -> Result<()> {
        ask(self.client, RESET).await?;
        for setting in self.statements[..before]
            .iter()
            .filter(|own| is_setting(own))
        {
            self.run(setting).await?;
        }
        Ok(())
    }

    /// In a rehearsal, prints the time of a statement that was sent at `began`.
    fn report(&self, statement: &Statement<'_>, began: Instant) -> Result<()> {
        if self.is_rehearsal {
            let (file, line) = (&self.file.name, statement.line);
            let (time, words) = (seconds(began.elapsed()), outline(statement.sql));
            writeln!(std::io::stdout(), "{file}:{line}: {time}  {words}")?;
        }
        Ok(())
    }

    /// Begins a transaction for these statements, unless they do.
    async fn begin(&self, statements: &[Statement<'_>]) -> Result<()> {
        if !statements
            .first()
            .is_some_and(|first| first.starts_with(BEGIN))
        {
            ask(self.client, "BEGIN").await?;
        }
        Ok(())
    }

    /// The error of a statement that has failed after `before` in its transaction. A rehearsal adds the rejected rows.
    async fn failure_in_transaction(
        &self,
        before: &[Statement<'_>],
        statement: &Statement<'_>,
        error: &tokio_postgres::Error,
    ) -> anyhow::Error {
        let failure = self.failure(statement, error);
        if !self.is_rehearsal {
            return failure;
        }
        let earlier = async {
            self.begin(before).await?;
            for own in before.iter().filter(|own| is_sent(own)) {
                self.run(own).await?;
            }
            anyhow::Ok(())
        };
        match rejected_rows(self.client, statement.sql, error, earlier).await {
            Some(1) => anyhow!("{failure}\n  the statement rejects at least 1 row"),
            Some(count) => anyhow!("{failure}\n  the statement rejects at least {count} rows"),
            None => failure,
        }
    }

    /// Begins a transaction and runs these statements in it. Returns the position and the error of one that fails.
    async fn attempt(
        &self,
        statements: &[Statement<'_>],
        waits_briefly: bool,
    ) -> Result<Option<(usize, tokio_postgres::Error)>> {
        self.begin(statements).await?;
        for (at, statement) in statements
            .iter()
            .enumerate()
            .filter(|(_, own)| is_sent(own))
        {
            let began = Instant::now();
            if let Err(error) = statement.run(self.client).await {
                return Ok(Some((at, error)));
            }
            self.report(statement, began)?;
            if at == 0 && waits_briefly {
                ask(self.client, BRIEF_WAIT).await?;
            }
        }
        Ok(None)
    }

    async fn transaction(&self, part: Range<usize>) -> Result<()> {
        let (statements, began) = (&self.statements[part.clone()], Instant::now());
        let is_marked =
            |own: &Statement<'_>| own.starts_with(BEGIN) && own.marked(RETRY_MARK).is_some();
        let is_retried = statements.first().is_some_and(is_marked);
        while let Some((at, error)) = self.attempt(statements, is_retried).await? {
            let is_conflict = error.code().is_some_and(|code| RETRIED.contains(code));
            if !is_retried || !is_conflict || began.elapsed() >= STALL_MAX {
                let failure =
                    self.failure_in_transaction(&statements[..at], &statements[at], &error);
                return Err(failure.await);
            }
            ask(self.client, "ROLLBACK").await?;
            // reason: the writers that have queued behind the lock request need time to pass.
            tokio::time::sleep(PAUSE).await;
        }
        // Deferred triggers must run with the file's role and settings.
        ask(self.client, "SET CONSTRAINTS ALL IMMEDIATE").await?;
        self.commit(part, State::Partial).await
    }

    /// Where a statement is, for messages.
    fn place(&self, statement: &Statement<'_>) -> String {
        format!("{}:{}", self.file.name, statement.line)
    }

    /// If a statement is marked as a backfill, returns it with its limit of rows per second.
    fn as_backfill<'s>(
        &self,
        statement: &Statement<'s>,
    ) -> Result<Option<(Update<'s>, Option<NonZeroU64>)>> {
        let parsed = statement.backfill().map(|options| {
            anyhow::Ok((
                Update::parse(statement.sql)?,
                self.rate.or(rate_of(options)?),
            ))
        });
        parsed.transpose().with_context(|| self.place(statement))
    }

    /// Runs the statement at `at` in ranges, from `position` on.
    async fn backfill(
        &self,
        at: usize,
        update: &Update<'_>,
        rate: Option<NonZeroU64>,
        position: Option<Position>,
    ) -> Result<()> {
        let (client, statement) = (self.client, &self.statements[at]);
        ledger::add_positions(client, self.trusted).await?;
        let (label, began) = (&self.place(statement), Instant::now());
        let finished = self.entry(at + 1, State::Partial);
        let record = async |from: Option<&Position>, to: Option<&Position>| {
            let mut entry = finished.clone();
            if let Some(to) = to {
                (entry.state, entry.statements) = (State::Backfilling, at);
                entry.position = Some(to.clone());
            }
            ledger::write(client, self.trusted, &entry, (at, from)).await
        };
        let backfill = Backfill {
            client,
            update,
            rate,
            label,
        };
        let outcome = backfill.run(position, record).await;
        outcome.with_context(|| label.clone())?;
        self.report(statement, began)
    }

    /// Runs a statement outside of a transaction. `was_started`: an interrupted run may have applied it.
    async fn alone(&self, at: usize, was_started: bool) -> Result<()> {
        self.record(at..at, State::Started).await?;
        let began = Instant::now();
        if let Err(error) = self.statements[at].run(self.client).await
            && !(was_started && error.code().is_some_and(|code| REPEATED.contains(code)))
        {
            if error.code().is_some() && !was_started {
                self.record(at..at, State::Partial).await?;
            }
            return Err(self.failure(&self.statements[at], &error));
        }
        self.report(&self.statements[at], began)?;
        self.record(at..at + 1, State::Partial).await
    }

    /// Records that all statements after those of the file's `entry` are applied, without running them.
    pub async fn record_rest(&self, entry: Option<&Entry>) -> Result<()> {
        let before = entry.map_or((0, None), |own| (own.statements, own.position.as_ref()));
        let applied = self.entry(self.statements.len(), State::Applied);
        ask(self.client, "BEGIN READ WRITE").await?;
        ledger::write(self.client, self.trusted, &applied, before).await?;
        ask(self.client, "COMMIT").await.map(drop)
    }

    /// Records that these statements are applied. `state` is the file's state unless they are its last ones.
    async fn record(&self, part: Range<usize>, state: State) -> Result<()> {
        ask(self.client, "BEGIN READ WRITE").await?;
        self.commit(part, state).await
    }

    /// Like [`Runner::record`], but in the open transaction, which it commits.
    async fn commit(&self, part: Range<usize>, state: State) -> Result<()> {
        let entry = self.entry(part.end, state);
        ledger::write(self.client, self.trusted, &entry, (part.start, None)).await?;
        ask(self.client, "COMMIT").await.map(drop)
    }

    /// The file's entry after its first `done` statements. `state` is its state unless they are all.
    fn entry(&self, done: usize, state: State) -> Entry {
        Entry {
            version: self.file.version.clone(),
            file: self.file.name.clone(),
            state: if done == self.statements.len() {
                State::Applied
            } else {
                state
            },
            statements: done,
            checksum: checksum(&self.statements[..done]),
            position: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outline_has_no_literal() {
        for (sql, expected) in [
            (
                "ALTER ROLE ada\n  PASSWORD 'secret'",
                "ALTER ROLE ada PASSWORD",
            ),
            ("CREATE INDEX ON s.\"T\" (a)", "CREATE INDEX ON s.\"T\""),
            ("DO $$ secret $$", "DO"),
        ] {
            assert_eq!(outline(sql), expected);
        }
    }
}
