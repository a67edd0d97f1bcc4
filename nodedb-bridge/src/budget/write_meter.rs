//! Limits the bytes of rows that a subject or a role writes in a day, and in one transaction (B2).
//!
//! Cores compute some rows themselves and count them here, so this module takes no lock (P2). The rate allows a burst
//! of one day.
//!
//! A large transaction that is refused halfway gets no refund. If its client repeated it at once, it would use up each
//! refill and never fit. So the next large transaction is refused at its start until there is enough for the refused one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nodedb_types::Result;
use nodedb_types::limits::{INVERTED_WRITE_FACTOR, ROW_BYTES_MAX};
use nodedb_types::role_budget::Limit;

use super::rate::Rate;
use crate::clock::TimeSource;

/// The time in which the whole amount of a daily limit becomes available again, in nanoseconds.
pub(crate) const DAY_NS: u64 = 24 * 60 * 60 * 1_000_000_000;

/// The least that an old row counts as, in bytes. A commit needs time for each row, however small.
const OLD_ROW_BYTES_MIN: u64 = 128;

/// How many times an old row counts while its core is short of room for old versions. With the default limits, a subject
/// then cannot fill the rest of that room.
const KEPT_VERSION_FACTOR: u64 = 8;

/// What was written under one limit. All sessions under the limit share it.
#[derive(Debug, Default)]
pub(crate) struct Written {
    /// The time of the monotonic clock at which all bytes are available again.
    pub full_ns: AtomicU64,
    /// The bytes that must be available before the next large transaction.
    needed_bytes: AtomicU64,
}

/// One limit on written bytes.
#[derive(Debug)]
pub(crate) struct DailyBytes {
    /// The bytes for each day.
    pub rate: Rate,
    pub written: Arc<Written>,
}

impl DailyBytes {
    fn take(&self, bytes: u64, earlier_bytes: u64, now_ns: u64) -> bool {
        let Written {
            full_ns,
            needed_bytes,
        } = &*self.written;
        let total_bytes = earlier_bytes + bytes;
        if total_bytes >= ROW_BYTES_MAX as u64 {
            let missing_bytes = needed_bytes.load(Relaxed).saturating_sub(earlier_bytes);
            if (self.rate.take(full_ns.load(Relaxed), missing_bytes, now_ns)).is_none() {
                return false;
            }
            needed_bytes.store(0, Relaxed);
        }
        let next = |full_ns| self.rate.take(full_ns, bytes, now_ns);
        let is_taken = full_ns.try_update(Relaxed, Relaxed, next).is_ok();
        if !is_taken && earlier_bytes >= ROW_BYTES_MAX as u64 {
            // The rest of the transaction is unknown. With a margin, few attempts find its size.
            needed_bytes.store(
                (total_bytes + total_bytes / 2).min(self.rate.units),
                Relaxed,
            );
        }
        is_taken
    }

    fn refund(&self, bytes: u64) {
        let earlier = |full_ns: u64| Some(self.rate.refund(full_ns, bytes));
        // The function never refuses.
        let _ = self.written.full_ns.try_update(Relaxed, Relaxed, earlier);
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
    /// Counts `bytes` against all limits, or against none. `earlier_bytes` is what the same transaction has taken before.
    /// Fails with 53N01 if a limit has too few available.
    pub fn take(&self, bytes: u64, earlier_bytes: u64) -> Result<()> {
        let now_ns = self.time.monotonic_ns();
        let is_exceeded =
            |limit: &DailyBytes| bytes > 0 && !limit.take(bytes, earlier_bytes, now_ns);
        let Some(at) = self.limits.iter().position(is_exceeded) else {
            return Ok(());
        };
        self.limits[..at].iter().for_each(|own| own.refund(bytes));
        Err(Limit::WrittenBytesPerDay.exceeded(self.limits[at].rate.units))
    }

    /// Counts an old row of `bytes` that a core must keep for a snapshot although it is short of room. Otherwise a subject
    /// could make a dump fail with 72000. There is no refund. Fails with 53N01 if a limit has too few bytes available.
    pub fn take_kept(&self, bytes: u64) -> Result<()> {
        self.take(KEPT_VERSION_FACTOR * bytes.max(OLD_ROW_BYTES_MIN), 0).map_err(|failure| {
            failure.with_detail(format!(
                "While a long transaction keeps many old rows, these count {KEPT_VERSION_FACTOR} times."
            ))
        })
    }

    /// Fails with 53N01 if a transaction may not replace or delete `bytes` on one core, as [`WriteMeter::add_replaced`]
    /// counts them.
    pub fn check_replaced(&self, bytes: u64) -> Result<()> {
        match self.transaction_bytes_max {
            Some(most) if bytes > most => {
                let detail = format!(
                    "Old rows count too: at least {OLD_ROW_BYTES_MIN} bytes each, and {INVERTED_WRITE_FACTOR} times in a \
                     table with a fulltext or gin index."
                );
                Err(Limit::TransactionBytes.exceeded(most).with_detail(detail))
            }
            _ => Ok(()),
        }
    }

    /// Counts an old row of `bytes` that the session's transaction replaces or deletes, and returns what it counts as.
    /// `is_inverted` says that it has a `fulltext` or `gin` index.
    pub fn add_replaced(&self, bytes: u64, is_inverted: bool) -> u64 {
        let factor = if is_inverted {
            INVERTED_WRITE_FACTOR
        } else {
            1
        };
        let counted = (bytes * factor).max(OLD_ROW_BYTES_MIN);
        self.replaced_bytes.fetch_add(counted, Relaxed);
        counted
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_large_transaction_fits_in_the_end() {
        const ROW_BYTES: u64 = 600_000;
        let limit = DailyBytes {
            rate: Rate {
                units: 1 << 30,
                period_ns: DAY_NS,
            },
            written: Arc::default(),
        };
        assert!(limit.take(limit.rate.units, 0, 0));
        let fits = |now_ns| (0..20).all(|row| limit.take(ROW_BYTES, row * ROW_BYTES, now_ns));
        let mut attempts_ns = (0..DAY_NS).step_by(10_000_000_000);
        let accepted_ns = attempts_ns.find(|now_ns| fits(*now_ns)).expect("it fits");
        assert!(accepted_ns < 4 * limit.rate.cost_ns(20 * ROW_BYTES));
    }
}
