//! The subscription of an import, as the target's views show it, and the waits for it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nodedb_types::quote::quoted;

use super::super::postgres::Postgres;
use super::super::target::{Target, progress};
use crate::dump::literal;

/// How the names of an import's slot and publication begin. `postgres.sql` knows it too.
pub(super) const SLOT_PREFIX: &str = "ndb_import_";
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// How long a subscription may fail to reach its source before a wait ends.
const RETRYING_MAX: Duration = Duration::from_secs(30);
const OF_THIS_DATABASE: &str =
    "subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())";

pub(super) struct Subscription {
    pub name: String,
    /// Also the name of the publication. It needs no quotes.
    pub slot: String,
}

/// The counts of a subscription. Those of rows and changes begin anew when the server starts.
struct Status {
    tables: u64,
    tables_copied: u64,
    rows_copied: u64,
    changes: u64,
}

impl Subscription {
    /// Finds the subscription of an earlier import. Fails if one with this name has another origin or another source.
    pub async fn find(
        name: &str,
        source: &Postgres,
        target: &Target,
    ) -> Result<Option<Subscription>> {
        let query = format!(
            "SELECT slot_name FROM ndb_subscription_status WHERE name = {}",
            literal(name)
        );
        let rows = target.ask(&query).await?;
        let Some(slot) = rows.first().map(|row| row.text(0)) else {
            return Ok(None);
        };
        if !slot.starts_with(SLOT_PREFIX) || quoted(slot) != slot {
            bail!("the server has a subscription {name}, which ndb import has not made");
        }
        let (name, slot) = (name.to_owned(), slot.to_owned());
        let found = Subscription { name, slot };
        found.has_confirmed(source, "0/0").await?;
        Ok(Some(found))
    }

    /// The names of its tables, as a plan has them.
    pub async fn tables(&self, target: &Target) -> Result<Vec<String>> {
        let query = format!(
            "SELECT quote_ident(nspname) || '.' || quote_ident(relname) FROM pg_subscription s \
             JOIN pg_subscription_rel ON srsubid = s.oid JOIN pg_class c ON c.oid = srrelid \
             JOIN pg_namespace n ON n.oid = relnamespace WHERE subname = {} AND {OF_THIS_DATABASE}",
            literal(&self.name)
        );
        let rows = target.ask(&query).await?;
        Ok(rows.iter().map(|row| row.text(0).to_owned()).collect())
    }

    /// Waits until all tables are copied, and returns their number. `rows` is an estimate, for the progress bar.
    pub async fn wait_for_copy(&self, target: &Target, rows: u64) -> Result<u64> {
        let bar = progress(rows, "{bar:32} {pos} of about {len} rows  {eta}  {msg}")?;
        let mut worked_at = Instant::now();
        loop {
            let now = self.status(target, &mut worked_at).await?;
            if now.tables_copied == now.tables {
                return Ok(now.tables);
            }
            bar.set_length(rows.max(now.rows_copied));
            bar.set_position(now.rows_copied);
            bar.set_message(format!("{} of {} tables", now.tables_copied, now.tables));
            // reason: the state is in another process, whose views can only be polled.
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    /// Waits until the target has every commit that the source has logged so far. Returns the count of applied changes.
    pub async fn catch_up(&self, source: &Postgres, target: &Target) -> Result<u64> {
        let end = source.ask("SELECT pg_current_wal_lsn()").await?;
        let end = end.first().map_or("", |row| row.text(0));
        let bar = progress(0, "waiting for the source's last commit: {pos} changes")?;
        let mut worked_at = Instant::now();
        loop {
            // In this order, so that the count includes the confirmed changes.
            let has_all = self.has_confirmed(source, end).await?;
            let changes = self.status(target, &mut worked_at).await?.changes;
            if has_all {
                return Ok(changes);
            }
            bar.set_position(changes);
            // reason: the state is in another process, whose views can only be polled.
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    /// Whether the slot has reached an LSN. Fails if the source has no such slot.
    async fn has_confirmed(&self, source: &Postgres, lsn: &str) -> Result<bool> {
        let Subscription { name, slot } = self;
        let query = format!(
            "SELECT confirmed_flush_lsn >= {}::pg_lsn FROM pg_replication_slots \
             WHERE slot_name = '{slot}' AND database = current_database()",
            literal(lsn)
        );
        let rows = source.ask(&query).await?;
        let row = rows.first().with_context(|| {
            format!(
                "the source has no slot {slot}\n  The subscription {name} follows another server, or its slot was dropped."
            )
        })?;
        Ok(row.text(0) == "t")
    }

    /// Fails if a wait would not end without help. `worked_at` is when the subscription was last seen with a connection.
    async fn status(&self, target: &Target, worked_at: &mut Instant) -> Result<Status> {
        let name = &self.name;
        let query = format!(
            "SELECT tables, tables_copied, rows_copied, changes, state, last_error, last_hint \
             FROM ndb_subscription_status WHERE name = {}",
            literal(name)
        );
        let rows = target.ask(&query).await?;
        let row = rows.first().context("the subscription was dropped")?;
        let error =
            || Vec::from_iter([5, 6].into_iter().filter_map(|at| row.field(at))).join("\n  ");
        let again = "Remove the cause, and run this command again.";
        match row.text(4) {
            "stopped" => bail!("subscription {name} has stopped: {}\n  {again}", error()),
            "disabled" => bail!(
                "subscription {name} is disabled\n  Run ALTER SUBSCRIPTION {} ENABLE.",
                quoted(name)
            ),
            "held" => bail!(
                "subscription {name} is held, because the server is a restored copy\n  If it replaces the original, run RESUME JOBS."
            ),
            "retrying" if worked_at.elapsed() > RETRYING_MAX => {
                bail!(
                    "subscription {name} cannot reach its source: {}\n  {again}",
                    error()
                )
            }
            "retrying" => {}
            _ => *worked_at = Instant::now(),
        }
        let count = |at| row.text(at).parse::<u64>().unwrap_or(0);
        Ok(Status {
            tables: count(0),
            tables_copied: count(1),
            rows_copied: count(2),
            changes: count(3),
        })
    }
}
