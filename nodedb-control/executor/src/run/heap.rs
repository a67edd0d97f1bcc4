//! Bounds the memory that a query's thread allocates and no operator charges (P5).
//!
//! Operators charge what they keep, so that they can spill. This module is the backstop for what they miss. It compares the
//! allocator's count for the query ([`nodedb_types::heap`]) with the statement's account, and charges the excess.
//!
//! The count has only what the query's threads have allocated. An operator that keeps the batches of a scan must charge or
//! [`retain`] them.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{ArrayData, RecordBatch};
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::budget::heap_limit;
use nodedb_types::Result;
use nodedb_types::heap::{self, Counter, Counting};

/// Memory that is never charged here. It is for the plan, and for batches on their way between operators.
const UNCHARGED_BYTES: usize = 32 << 20;
/// A query may hold this multiple of the most that its operators have charged. A hash table doubles before it asks, and
/// spilling copies its rows.
const PEAK_FACTOR: usize = 3;

thread_local! {
    static CURRENT: RefCell<Option<SharedMeter>> = const { RefCell::new(None) };
}

struct Meter {
    account: Arc<MemoryAccount>,
    counter: Arc<Counter>,
    /// The sum of the [`Retained`] guards.
    retained: usize,
    /// The most bytes that others have charged to the account.
    peak: usize,
    /// The bytes that this meter has charged.
    charged: usize,
}

impl Meter {
    /// Releases the meter's charge, and reads the account.
    fn update(&mut self) {
        if self.charged > 0 {
            self.account.release(std::mem::take(&mut self.charged));
        }
        self.peak = self.peak.max(self.account.used());
    }
}

fn with_meter<T>(work: impl FnOnce(&mut Meter) -> T) -> Option<T> {
    CURRENT.with_borrow(|shared| {
        let meter = shared.as_ref()?.meter.lock();
        let mut meter = meter.unwrap_or_else(PoisonError::into_inner);
        meter.update();
        Some(work(&mut meter))
    })
}

/// The meter of a query, which all its threads use.
#[derive(Clone)]
pub(super) struct SharedMeter {
    pub account: Arc<MemoryAccount>,
    meter: Arc<Mutex<Meter>>,
}

impl SharedMeter {
    /// Creates the meter of a query that is charged to `account`.
    pub(super) fn new(account: Arc<MemoryAccount>) -> SharedMeter {
        let meter = Arc::new(Mutex::new(Meter {
            account: account.clone(),
            counter: Counter::nested(),
            retained: 0,
            peak: 0,
            charged: 0,
        }));
        SharedMeter { account, meter }
    }

    /// The meter of this thread's query, if it has one.
    pub(super) fn current() -> Option<SharedMeter> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Measures this thread for the meter's query, until the guard is dropped.
    pub(super) fn enter(self) -> Measured {
        CURRENT.set(Some(self));
        let counter = with_meter(|meter| meter.counter.clone());
        Measured {
            _counting: heap::count_for(counter),
        }
    }
}

/// The guard that [`measure`] returns.
pub(super) struct Measured {
    _counting: Counting,
}

/// Measures this thread for the query that is charged to `account`, until the guard is dropped.
pub(super) fn measure(account: Arc<MemoryAccount>) -> Measured {
    SharedMeter::new(account).enter()
}

impl Drop for Measured {
    fn drop(&mut self) {
        release();
        CURRENT.set(None);
    }
}

/// Charges the excess that the query has once it allocates `more_bytes`. Fails with 53200 if the account has no room for it,
/// and as [`heap_limit::check`] does.
pub(super) fn check(more_bytes: usize) -> Result<()> {
    let charged = with_meter(|meter| {
        let wanted = meter
            .counter
            .bytes()
            .max(meter.retained)
            .saturating_add(more_bytes)
            .min(usize::MAX / 4);
        let excess = wanted.saturating_sub(UNCHARGED_BYTES + PEAK_FACTOR * meter.peak);
        if excess > 0 {
            meter.account.charge(excess)?;
            meter.charged = excess;
        }
        Ok(())
    });
    charged.transpose()?;
    heap_limit::check()
}

/// Releases the excess until the next [`check`]. Call it before an operator's charge changes, which may cover the same memory.
pub(super) fn release() {
    with_meter(|_| ());
}

/// The account of this thread's query, if it has one.
pub(super) fn account() -> Option<Arc<MemoryAccount>> {
    CURRENT.with_borrow(|meter| Some(meter.as_ref()?.account.clone()))
}

/// The guard that [`retain`] returns.
pub(super) struct Retained(usize);

/// Counts `bytes` as held until the guard is dropped, even if a core has allocated them. Fails as [`check`] does.
pub(super) fn retain(bytes: usize) -> Result<Retained> {
    with_meter(|meter| meter.retained += bytes);
    let guard = Retained(bytes);
    check(0).map(|()| guard)
}

impl Drop for Retained {
    fn drop(&mut self) {
        with_meter(|meter| meter.retained = meter.retained.saturating_sub(self.0));
    }
}

/// Subtracts a batch of the result. Its reader charges what it keeps.
pub(super) fn hand_over(batch: &RecordBatch) {
    fn pass_on(array: &ArrayData, counter: &Arc<Counter>) {
        let nulls = array.nulls().map(|nulls| nulls.buffer());
        for buffer in array.buffers().iter().chain(nulls) {
            counter.pass_on(buffer.data_ptr().addr().get());
        }
        array
            .child_data()
            .iter()
            .for_each(|child| pass_on(child, counter));
    }
    with_meter(|meter| {
        for column in batch.columns() {
            pass_on(&column.to_data(), &meter.counter);
        }
    });
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, Int8Array};
    use nodedb_types::SqlState;

    use super::*;

    const MB: usize = 1 << 20;

    #[test]
    fn memory_that_no_operator_charges_is_limited() {
        let account = Arc::new(MemoryAccount::new(10 * MB));
        let measured = measure(account.clone());
        heap::allocated(std::ptr::without_provenance_mut(16), 40 * MB);
        check(0).expect("the excess fits");
        assert_eq!(account.used(), 8 * MB);
        assert_eq!(check(3 * MB).unwrap_err().code(), SqlState::OutOfMemory);
        assert_eq!(check(usize::MAX).unwrap_err().code(), SqlState::OutOfMemory);
        account.charge(2 * MB).expect("an operator charges a part");
        check(0).expect("the excess fits");
        assert_eq!(account.used(), 4 * MB);
        drop(measured);
        assert_eq!(account.used(), 2 * MB);
    }

    #[test]
    fn results_do_not_add_up() {
        let _measured = measure(Arc::new(MemoryAccount::new(0)));
        let mut values = vec![0i8; 40 * MB];
        heap::allocated(values.as_mut_ptr().cast(), values.len());
        assert!(check(0).is_err());
        let column: ArrayRef = Arc::new(Int8Array::from(values).slice(1, 2));
        hand_over(&RecordBatch::try_from_iter([("a", column)]).expect("a batch"));
        check(0).expect("the reader has it");
    }
}
