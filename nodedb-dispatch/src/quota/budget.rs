//! Charges the rows of a request to the limits `written_bytes_per_day` and `transaction_bytes` of its login (B2).
//!
//! A request pays at once, so concurrent transactions cannot exceed the limit together. The rollback of a transaction
//! refunds its requests. Otherwise a client that repeats a refused transaction would never have enough for it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nodedb_bridge::write_meter::WriteMeter;
use nodedb_types::limits::INVERTED_WRITE_FACTOR;
use nodedb_types::role_budget::Limit;
use nodedb_types::{Result, TxnId};

use super::metered::Payer;

/// What one transaction, or one request outside of a transaction, has paid.
#[derive(Debug)]
pub(super) struct Paid {
    meter: Arc<WriteMeter>,
    bytes: AtomicU64,
}

/// Charges the rows of one request.
#[derive(Debug)]
pub(super) struct Writer {
    pub paid: Arc<Paid>,
    /// Whether the table has a `fulltext` or `gin` index.
    pub is_inverted: bool,
}

impl Writer {
    fn counted(&self, bytes: u64) -> u64 {
        bytes
            * if self.is_inverted {
                INVERTED_WRITE_FACTOR
            } else {
                1
            }
    }

    pub(super) fn refund(&self, bytes: u64) {
        self.paid.refund(self.counted(bytes));
    }
}

impl Payer for Writer {
    fn take(&self, bytes: u64) -> Result<()> {
        let taken = self.paid.take(self.counted(bytes));
        taken.map_err(|failure| match self.is_inverted {
            true => failure.with_detail(format!(
                "Rows of a table with a fulltext or gin index count {INVERTED_WRITE_FACTOR} times."
            )),
            false => failure,
        })
    }
}

impl Paid {
    fn take(&self, bytes: u64) -> Result<()> {
        let total = self.bytes.fetch_add(bytes, Relaxed) + bytes;
        let taken = match self.meter.transaction_bytes_max {
            Some(most) if total > most => Err(Limit::TransactionBytes.exceeded(most)),
            _ => self.meter.take(bytes),
        };
        if taken.is_err() {
            self.bytes.fetch_sub(bytes, Relaxed);
        }
        taken
    }

    fn refund(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Relaxed);
        self.meter.refund(bytes);
    }
}

/// The payments of a worker's open transactions.
#[derive(Default)]
pub(crate) struct Payments(RefCell<BTreeMap<TxnId, Arc<Paid>>>);

impl Payments {
    pub(super) fn of(&self, txn: Option<TxnId>, meter: &Arc<WriteMeter>) -> Arc<Paid> {
        let new = || {
            Arc::new(Paid {
                meter: meter.clone(),
                bytes: AtomicU64::new(0),
            })
        };
        match txn {
            Some(txn) => self.0.borrow_mut().entry(txn).or_insert_with(new).clone(),
            None => new(),
        }
    }

    /// Forgets the payment of a transaction, and returns it.
    pub(super) fn end(&self, txn: TxnId) -> Option<Arc<Paid>> {
        self.0.borrow_mut().remove(&txn)
    }

    pub(super) fn roll_back(&self, txn: TxnId) {
        if let Some(paid) = self.end(txn) {
            paid.refund(paid.bytes.load(Relaxed));
        }
    }
}
