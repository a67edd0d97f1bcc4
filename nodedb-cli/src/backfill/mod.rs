//! A backfill: an `UPDATE` that runs in ranges of keys, each in its own transaction, so that no writer waits long.
//!
//! 1. [`key`] finds the table's largest key, at which the backfill ends.
//! 2. It finds the key that lies as many rows ahead as [`pace`] allows.
//! 3. The [`update`] runs for the keys up to there, and the caller records the new [`position`] in that transaction. So
//!    a run that continues from the recorded position updates no row twice, and omits none.
//!
//! A range waits only briefly for a lock, because others may be waiting for the rows that it has. It then rolls back, and
//! a smaller one is tried.

pub mod key;
mod pace;
pub mod position;
pub mod update;

use std::fmt;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::dump::{ask, literal, told};
use key::Key;
use pace::Pace;
use position::{Position, Progress};
use update::Update;

/// A range checks for a deadlock long before a writer does, and so becomes its victim.
const LOCK_WAITS: &str = "SET LOCAL lock_timeout = 100; SET LOCAL deadlock_timeout = 5";
/// The pause before a range is tried again.
const PAUSE: Duration = Duration::from_millis(50);
/// After these times without a commit the user is told, and the backfill fails.
const STALL_NOTICE: Duration = Duration::from_secs(5);
pub const STALL_MAX: Duration = Duration::from_mins(10);
/// The errors after which a transaction is tried again.
pub const RETRIED: [SqlState; 3] = [
    SqlState::LOCK_NOT_AVAILABLE,
    SqlState::T_R_DEADLOCK_DETECTED,
    SqlState::T_R_SERIALIZATION_FAILURE,
];

/// The error of a range's `UPDATE` or commit.
#[derive(Debug)]
pub struct Refused(pub tokio_postgres::Error);

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&told(&self.0))
    }
}

impl std::error::Error for Refused {}

pub struct Backfill<'a> {
    /// A session outside of a transaction.
    pub client: &'a Client,
    pub update: &'a Update<'a>,
    /// The most rows to update in a second.
    pub rate: Option<NonZeroU64>,
    /// What the progress is shown with.
    pub label: &'a str,
}

impl Backfill<'_> {
    /// Runs the ranges after `position`, or all of them. `record` is called at the end of each range's transaction, with the
    /// positions before and after it. The latter is `None` for the last range.
    pub async fn run(
        &self,
        mut position: Option<Position>,
        record: impl AsyncFn(Option<&Position>, Option<&Position>) -> Result<()>,
    ) -> Result<()> {
        let (client, key) = (self.client, self.key(position.as_ref()).await?);
        let (last, done, total) = match &position {
            Some(own) => (Some(own.last.clone()), own.done, own.total),
            None => (key.last(client).await?, 0, key.count(client).await?),
        };
        let may_move = self.has_before_trigger().await?;
        let mut progress = Progress::new(self.label, done, total)?;
        let (mut pace, mut committed, mut is_told) = (Pace::new(self.rate), Instant::now(), false);
        loop {
            let after = position.as_ref().map(|own| &own.through);
            let (mut range, mut next) = ("false".to_owned(), None);
            if let Some(last) = &last {
                let through = key.ahead(client, after, last, pace.rows()).await?;
                range = key.between(&self.update.alias, after, through.as_ref().unwrap_or(last));
                next = through.map(|through| Position {
                    key: key.definition.clone(),
                    through,
                    last: last.clone(),
                    done: position.as_ref().map_or(0, |own| own.done) + pace.rows(),
                    total,
                });
            }
            let (began, timeout) = (Instant::now(), pace.timeout());
            let recording = record(position.as_ref(), next.as_ref());
            let error = match self.range(&range, may_move, timeout, recording).await {
                Err(error) => error,
                Ok((rows, time)) => {
                    progress.advance(rows, next.as_ref());
                    if next.is_none() {
                        return Ok(());
                    }
                    pace.succeed(time);
                    // reason: the limit of the rate.
                    tokio::time::sleep(pace.pause(rows, committed.elapsed())).await;
                    (position, committed, is_told) = (next, Instant::now(), false);
                    continue;
                }
            };
            let Some(code) = error.downcast_ref().and_then(|Refused(own)| own.code()) else {
                return Err(error);
            };
            // The same code stands for a cancel request.
            let is_slow = *code == SqlState::QUERY_CANCELED
                && !timeout.is_zero()
                && began.elapsed() >= timeout;
            if client.batch_execute("ROLLBACK").await.is_err()
                || !is_slow && !RETRIED.contains(code)
                || committed.elapsed() >= STALL_MAX
            {
                return Err(error);
            }
            if committed.elapsed() >= STALL_NOTICE && !std::mem::replace(&mut is_told, true) {
                progress.say("waiting for another transaction");
            }
            pace.fail();
            // reason: the writers that have waited for this range need time to pass.
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Finds the key of the table. Fails if there is none, or if it is not that of `position`.
    async fn key(&self, position: Option<&Position>) -> Result<Key> {
        let Update {
            table, assigned, ..
        } = self.update;
        let Some(key) = Key::find(self.client, table, assigned).await? else {
            bail!(
                "a backfill of {table} needs a primary key, or a unique index on NOT NULL columns, that it does not assign\n  \
                 create one, or run the UPDATE as an ordinary statement"
            );
        };
        match position {
            Some(own) if own.key != key.definition => bail!(
                "the backfill began with the key ({}), but {table} now has the key ({})\n  restore the earlier key",
                own.key,
                key.definition
            ),
            _ => Ok(key),
        }
    }

    /// Whether the statement fires a trigger that can assign the key of its row.
    async fn has_before_trigger(&self) -> Result<bool> {
        let table = format!("pg_catalog.to_regclass({})", literal(&self.update.table));
        // The bits are those of a row trigger, of BEFORE and of UPDATE.
        let query = format!(
            "SELECT 1 FROM pg_catalog.pg_trigger WHERE (tgtype & 19) = 19 \
             AND (tgrelid = {table} OR tgrelid IN (SELECT relid FROM pg_catalog.pg_partition_tree({table}))) \
             AND pg_catalog.current_setting('backfill_mode', true) IS DISTINCT FROM 'on' LIMIT 1"
        );
        Ok(!ask(self.client, &query).await?.is_empty())
    }

    /// Runs the transaction of one range, and returns the number of updated rows and their time. That excludes the
    /// time of `record`, which a smaller range would not shorten. With `may_move`, it fails if a row has left the range.
    async fn range(
        &self,
        range: &str,
        may_move: bool,
        timeout: Duration,
        record: impl Future<Output = Result<()>>,
    ) -> Result<(u64, Duration)> {
        let (client, timeout) = (self.client, timeout.as_millis());
        let begin = format!("BEGIN; {LOCK_WAITS}; SET LOCAL statement_timeout = {timeout}");
        ask(client, &begin).await?;
        let mut update = self.update.within(range);
        if may_move {
            update += &format!(" RETURNING {range}");
        }
        // Deferred triggers must run with the statement's role and settings, which the record sets aside.
        let sql = format!(
            "{update}; SET CONSTRAINTS ALL IMMEDIATE; SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = 0"
        );
        let began = Instant::now();
        let answer = client.simple_query(&sql).await.map_err(Refused)?;
        let has_moved = |message: &SimpleQueryMessage| match message {
            SimpleQueryMessage::Row(row) => row.get(0) != Some("t"),
            _ => false,
        };
        if answer.iter().any(has_moved) {
            bail!(
                "a trigger of {} changes the key of a row, which could then be updated twice\n  \
                 disable the trigger, or run the UPDATE as an ordinary statement",
                self.update.table
            );
        }
        let rows = answer.iter().find_map(|message| match message {
            SimpleQueryMessage::CommandComplete(rows) => Some(*rows),
            _ => None,
        });
        let time = began.elapsed();
        record.await?;
        let began = Instant::now();
        client.batch_execute("COMMIT").await.map_err(Refused)?;
        Ok((rows.unwrap_or(0), time + began.elapsed()))
    }
}
