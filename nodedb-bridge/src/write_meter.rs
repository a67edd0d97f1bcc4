//! Limits the bytes of rows that a subject or a role writes in a day, and in one transaction (B2).
//!
//! Cores compute some rows themselves and count them here, so this module takes no lock (P2). The rate is counted by the
//! generic cell rate algorithm (ITU-T I.371), with a burst of one day.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nodedb_types::Result;
use nodedb_types::limits::INVERTED_WRITE_FACTOR;
use nodedb_types::role_budget::Limit;

use crate::clock::TimeSource;

/// The time in which the whole amount of a daily limit becomes available again, in nanoseconds.
pub(crate) const DAY_NS: u64 = 24 * 60 * 60 * 1_000_000_000;

/// One limit on written bytes.
#[derive(Debug)]
pub(crate) struct DailyBytes {
    /// The bytes for each day. It is not 0.
    pub most: u64,
    /// The time of the monotonic clock at which all of them are available again. All sessions under the limit share it.
    pub full_ns: Arc<AtomicU64>,
}

impl DailyBytes {
    fn cost_ns(&self, bytes: u64) -> u64 {
        let ns = u128::from(DAY_NS) * u128::from(bytes) / u128::from(self.most);
        u64::try_from(ns).unwrap_or(u64::MAX)
    }

    fn take(&self, bytes: u64, now_ns: u64) -> bool {
        let next = |full_ns: u64| {
            let next_ns = full_ns.max(now_ns).checked_add(self.cost_ns(bytes));
            next_ns.filter(|ns| *ns <= now_ns + DAY_NS)
        };
        self.full_ns.fetch_update(Relaxed, Relaxed, next).is_ok()
    }

    fn refund(&self, bytes: u64) {
        let earlier = |full_ns: u64| Some(full_ns.saturating_sub(self.cost_ns(bytes)));
        // The function never refuses.
        let _ = self.full_ns.fetch_update(Relaxed, Relaxed, earlier);
    }
}

/// The limits on the writes of one session.
pub struct WriteMeter {
    /// The limit `transaction_bytes`. Later commits wait while a core indexes the rows of a transaction.
    pub transaction_bytes_max: Option<u64>,
    /// See [`WriteMeter::take_replaced`].
    pub(crate) replaced_bytes: AtomicU64,
    /// The limits `written_bytes_per_day` of the subject and of the role.
    pub(crate) limits: Vec<DailyBytes>,
    pub(crate) time: Arc<dyn TimeSource>,
}

impl std::fmt::Debug for WriteMeter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.limits.fmt(f)
    }
}

impl WriteMeter {
    /// Counts `bytes` against all limits, or against none. Fails with 53N01 if one has fewer available.
    pub fn take(&self, bytes: u64) -> Result<()> {
        let now_ns = self.time.monotonic_ns();
        let is_exceeded = |limit: &DailyBytes| bytes > 0 && !limit.take(bytes, now_ns);
        let Some(at) = self.limits.iter().position(is_exceeded) else {
            return Ok(());
        };
        self.limits[..at].iter().for_each(|own| own.refund(bytes));
        Err(Limit::WrittenBytesPerDay.exceeded(self.limits[at].most))
    }

    /// Fails with 53N01 if a transaction may not replace or delete `bytes` of rows that have a `fulltext` or `gin` index.
    pub fn check_replaced(&self, bytes: u64) -> Result<()> {
        match self.transaction_bytes_max {
            Some(most) if bytes * INVERTED_WRITE_FACTOR > most => {
                let detail = format!(
                    "Old rows of a table with a fulltext or gin index count {INVERTED_WRITE_FACTOR} times."
                );
                Err(Limit::TransactionBytes.exceeded(most).with_detail(detail))
            }
            _ => Ok(()),
        }
    }

    /// Counts an old row of `bytes` that the session's transaction replaces or deletes. `is_inverted` says that it has a
    /// `fulltext` or `gin` index.
    pub fn add_replaced(&self, bytes: u64, is_inverted: bool) {
        let factor = if is_inverted {
            INVERTED_WRITE_FACTOR
        } else {
            1
        };
        self.replaced_bytes.fetch_add(bytes * factor, Relaxed);
    }

    /// Returns the bytes that [`WriteMeter::add_replaced`] has counted since the last call, also for writes that were
    /// rolled back.
    pub fn take_replaced(&self) -> u64 {
        self.replaced_bytes.swap(0, Relaxed)
    }

    /// Makes `bytes` available again, after the rows that they were taken for have been rolled back.
    pub fn refund(&self, bytes: u64) {
        self.limits.iter().for_each(|own| own.refund(bytes));
    }
}
