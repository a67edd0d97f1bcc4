//! DataFusion's memory, charged to the statement's account.
//!
//! Operators that can put rows into temporary files leave a share of the free memory to the others of
//! their query. So each of several joins finds room for a part of its rows, and an operator that has
//! filled its share still gets what it needs to go on.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use datafusion_common::{DataFusionError, Result};
use datafusion_execution::memory_pool::{
    MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation,
};
use nodedb_bridge::budget::account::MemoryAccount;

use super::error::wrap;
use super::{heap, stop};

/// Whether an error means that memory is exhausted. A request for memory can also fail because the query was cancelled.
pub(super) fn is_exhausted(error: &DataFusionError) -> bool {
    matches!(error.find_root(), DataFusionError::ResourcesExhausted(_))
}

/// A DataFusion memory pool that charges the statement's memory account and has that account's limit.
pub(super) struct AccountPool {
    account: Arc<MemoryAccount>,
    /// Operators that can spill and have not ended.
    spilling: AtomicUsize,
}

impl AccountPool {
    pub(super) fn new(account: Arc<MemoryAccount>) -> AccountPool {
        AccountPool {
            account,
            spilling: AtomicUsize::new(0),
        }
    }

    /// Bytes that stay free when an operator that can spill holds `size` bytes. One such operator gets
    /// three quarters of the memory. With each further one the share of the first is smaller.
    fn left_to_others(&self, size: usize) -> usize {
        let others = self.spilling.load(Ordering::Relaxed).saturating_sub(1);
        size / 12 * (4 + 3 * others)
    }
}

impl fmt::Debug for AccountPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AccountPool({:?})", self.account)
    }
}

impl fmt::Display for AccountPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "statement account, {} bytes used", self.account.used())
    }
}

impl MemoryPool for AccountPool {
    fn name(&self) -> &str {
        "statement"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        let count = usize::from(consumer.can_spill());
        self.spilling.fetch_add(count, Ordering::Relaxed);
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        let count = usize::from(consumer.can_spill());
        self.spilling.fetch_sub(count, Ordering::Relaxed);
    }

    fn grow(&self, _: &MemoryReservation, additional: usize) {
        // The caller cannot be refused here; the next one that can be is.
        self.account.force(additional);
    }

    fn shrink(&self, _: &MemoryReservation, shrink: usize) {
        heap::release();
        self.account.release(shrink.min(self.account.used()));
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        stop::check().map_err(wrap)?;
        heap::release();
        if reservation.consumer().can_spill() {
            let others = self.left_to_others(reservation.size() + additional);
            if self.account.free() < additional.saturating_add(others) {
                let what = "the rest of the memory is left to other operators";
                return Err(DataFusionError::ResourcesExhausted(what.to_owned()));
            }
        }
        self.account
            .charge(additional)
            .map_err(|failure| DataFusionError::ResourcesExhausted(failure.message().to_owned()))
    }

    fn reserved(&self) -> usize {
        self.account.used()
    }

    fn memory_limit(&self) -> MemoryLimit {
        MemoryLimit::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_that_can_spill_leave_memory_to_others() {
        let account = Arc::new(MemoryAccount::new(12_000));
        let pool: Arc<dyn MemoryPool> = Arc::new(AccountPool::new(account.clone()));
        let register = |name: &str, can_spill| {
            let consumer = MemoryConsumer::new(name).with_can_spill(can_spill);
            consumer.register(&pool)
        };
        let first = register("first", true);
        first.try_grow(9000).expect("three quarters");
        assert!(first.try_grow(1000).is_err());
        first.free();

        let (second, fixed) = (register("second", true), register("fixed", false));
        assert!(first.try_grow(9000).is_err(), "there are two now");
        first.try_grow(6000).expect("half");
        second.try_grow(3000).expect("half of the rest");
        assert!(second.try_grow(1000).is_err());
        fixed.try_grow(3000).expect("all that is left");
        drop((first, second, fixed));
        assert_eq!(account.used(), 0);
    }
}
