//! Charges the rows of a request to the limits `written_bytes_per_day` and `transaction_bytes` of its login (B2).
//!
//! A request pays at once, so concurrent transactions cannot exceed the limit together. Statements that are rolled back are
//! refunded. Otherwise a client that repeats a refused transaction would never have enough for it.
//!
//! What may have reached the disk stays paid: a large statement, whose values or load chunks are written before the commit,
//! and a transaction whose commit has begun.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nodedb_bridge::budget::write_meter::WriteMeter;
use nodedb_bridge::plan::CommandNumber;
use nodedb_types::limits::{INVERTED_WRITE_FACTOR, ROW_BYTES_MAX};
use nodedb_types::role_budget::Limit;
use nodedb_types::{Result, TxnId};

use super::metered::Payer;

/// What one statement of a transaction, or one request outside of a transaction, has paid.
#[derive(Debug)]
pub(super) struct Paid {
    meter: Arc<WriteMeter>,
    bytes: AtomicU64,
    /// The size of the rows that were paid for, without their index entries.
    row_bytes: AtomicU64,
    /// What the whole transaction has paid.
    total: Arc<AtomicU64>,
}

/// Charges the rows of one request.
#[derive(Debug)]
pub(super) struct Writer {
    pub paid: Arc<Paid>,
    /// Whether the table has a `fulltext` or `gin` index.
    pub is_inverted: bool,
}

impl Writer {
    fn counted(&self, bytes: u64, entry_bytes: u64) -> u64 {
        let factor = if self.is_inverted {
            INVERTED_WRITE_FACTOR
        } else {
            1
        };
        (bytes * factor).max(bytes + entry_bytes)
    }

    pub(super) fn refund(&self, bytes: u64, entry_bytes: u64) {
        let released = self.paid.release(self.counted(bytes, entry_bytes));
        self.paid.meter.refund(released);
    }
}

impl Payer for Writer {
    fn take(&self, bytes: u64) -> Result<()> {
        self.take_indexed(bytes, 0)
    }

    fn take_indexed(&self, bytes: u64, entry_bytes: u64) -> Result<()> {
        let taken = self.paid.take(self.counted(bytes, entry_bytes));
        if taken.is_ok() {
            self.paid.row_bytes.fetch_add(bytes, Relaxed);
        }
        taken.map_err(|failure| {
            if self.is_inverted {
                failure.with_detail(format!(
                "Rows of a table with a fulltext or gin index count {INVERTED_WRITE_FACTOR} times."
            ))
            } else {
                failure
            }
        })
    }
}

impl Paid {
    fn take(&self, bytes: u64) -> Result<()> {
        let total = self.total.fetch_add(bytes, Relaxed) + bytes;
        let taken = match self.meter.transaction_bytes_max {
            Some(most) if total > most => Err(Limit::TransactionBytes.exceeded(most)),
            _ => self.meter.take(bytes, total - bytes),
        };
        match taken {
            Ok(()) => self.bytes.fetch_add(bytes, Relaxed),
            Err(_) => self.total.fetch_sub(bytes, Relaxed),
        };
        taken
    }

    /// Takes `bytes` out of the transaction, or all that is still paid if that is less. Returns that amount.
    fn release(&self, bytes: u64) -> u64 {
        let rest = |paid: u64| Some(paid.saturating_sub(bytes));
        let (Ok(paid) | Err(paid)) = self.bytes.try_update(Relaxed, Relaxed, rest);
        self.total.fetch_sub(bytes.min(paid), Relaxed);
        bytes.min(paid)
    }
}

/// The payments of a worker's open transactions, by transaction and statement.
#[derive(Default)]
pub(crate) struct Payments(RefCell<BTreeMap<TxnId, BTreeMap<CommandNumber, Arc<Paid>>>>);

impl Payments {
    pub(super) fn of(
        &self,
        by: Option<(TxnId, CommandNumber)>,
        meter: &Arc<WriteMeter>,
    ) -> Arc<Paid> {
        let new = |total| {
            Arc::new(Paid {
                meter: meter.clone(),
                bytes: AtomicU64::new(0),
                row_bytes: AtomicU64::new(0),
                total,
            })
        };
        let Some((txn, command)) = by else {
            return new(Arc::default());
        };
        let mut all = self.0.borrow_mut();
        let statements = all.entry(txn).or_default();
        let total = statements.values().next().map(|own| own.total.clone());
        let paid = statements.entry(command);
        paid.or_insert_with(|| new(total.unwrap_or_default()))
            .clone()
    }

    /// The bytes that a transaction has paid.
    pub(super) fn total(&self, txn: TxnId) -> u64 {
        let all = self.0.borrow();
        let any = all.get(&txn).and_then(|own| own.values().next());
        any.map_or(0, |paid| paid.total.load(Relaxed))
    }

    /// Makes the payments of a transaction final.
    pub(super) fn settle(&self, txn: TxnId) {
        self.0.borrow_mut().remove(&txn);
    }

    /// Refunds the statements of a transaction that are numbered `from` and later.
    pub(super) fn refund(&self, txn: TxnId, from: CommandNumber) {
        let mut all = self.0.borrow_mut();
        let Some(statements) = all.get_mut(&txn) else {
            return;
        };
        for paid in statements.split_off(&from).values() {
            let bytes = paid.release(u64::MAX);
            if paid.row_bytes.load(Relaxed) < ROW_BYTES_MAX as u64 {
                paid.meter.refund(bytes);
            }
        }
        if statements.is_empty() {
            all.remove(&txn);
        }
    }
}
