//! Bounds the memory that a query's thread allocates and no operator charges (P5).
//!
//! Operators charge what they keep, so that they can spill. This module is the backstop for what they miss. It compares the
//! allocator's count for the thread with the statement's account, and charges the excess.
//!
//! The count is a lower bound. Another thread frees the results and requests of a query, so they are subtracted when they
//! leave ([`hand_over`], [`restart`]). Without that, a long query would seem to grow. A client can cause a restart at will,
//! so an operator must charge or [`retain`] what it keeps while it reads another input.

use std::cell::RefCell;
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use nodedb_bridge::account::MemoryAccount;
use nodedb_bridge::plan::{Get, SetQuery};
use nodedb_expr::statistics::ScanStatistics;
use nodedb_types::{Result, budget};

use super::{RunContext, ScanStream, Scans};

/// Memory that is never charged here. It is for the plan, and for batches on their way between operators.
const UNCHARGED_BYTES: usize = 32 << 20;
/// A query may hold this multiple of the most that its operators have charged. A hash table doubles before it asks, and
/// spilling copies its rows.
const PEAK_FACTOR: usize = 3;
/// An upper bound of what an array or a batch allocates beside its buffers.
const HEADER_BYTES: usize = 1024;

thread_local! {
    static CURRENT: RefCell<Option<Meter>> = const { RefCell::new(None) };
}

struct Meter {
    account: Arc<MemoryAccount>,
    /// The value of [`budget::allocated`] at the last update.
    allocated: isize,
    /// The bytes that the query holds at least.
    held: usize,
    /// The sum of the [`Retained`] guards.
    retained: usize,
    /// The most bytes that others have charged to the account.
    peak: usize,
    /// The bytes that this meter has charged.
    charged: usize,
}

impl Meter {
    /// Releases the meter's charge, and reads the allocator and the account.
    fn update(&mut self) {
        if self.charged > 0 {
            self.account.release(std::mem::take(&mut self.charged));
        }
        let before = std::mem::replace(&mut self.allocated, budget::allocated());
        self.held = (self.held).saturating_add_signed(self.allocated.wrapping_sub(before));
        self.peak = self.peak.max(self.account.used());
    }
}

fn with_meter<T>(work: impl FnOnce(&mut Meter) -> T) -> Option<T> {
    CURRENT.with_borrow_mut(|meter| {
        let meter = meter.as_mut()?;
        meter.update();
        Some(work(meter))
    })
}

/// The guard that [`measure`] returns.
pub(super) struct Measured;

/// Measures this thread for the query that runs in `context`, until the guard is dropped.
pub(super) fn measure(context: &mut RunContext) -> Measured {
    context.scans = Arc::new(MeasuredScans(context.scans.clone()));
    start(context.account.clone())
}

fn start(account: Arc<MemoryAccount>) -> Measured {
    CURRENT.set(Some(Meter {
        account,
        allocated: budget::allocated(),
        held: 0,
        retained: 0,
        peak: 0,
        charged: 0,
    }));
    Measured
}

impl Drop for Measured {
    fn drop(&mut self) {
        release();
        CURRENT.set(None);
    }
}

/// Charges the excess that the query has once it allocates `more_bytes`. Fails with 53200 if the account has no room for it.
pub(super) fn check(more_bytes: usize) -> Result<()> {
    let charged = with_meter(|meter| {
        let wanted = meter
            .held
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
    charged.unwrap_or(Ok(()))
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

/// Counts `bytes` as held until the guard is dropped, even across a [`restart`]. Fails as [`check`] does.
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

/// Subtracts a batch that goes to another thread.
pub(super) fn hand_over(batch: &RecordBatch) {
    let bytes = batch.get_array_memory_size() + HEADER_BYTES * (1 + batch.num_columns());
    with_meter(|meter| meter.held = meter.held.saturating_sub(bytes));
}

/// Counts from zero again, because memory of an unknown size goes to another thread.
pub(super) fn restart() {
    with_meter(|meter| meter.held = 0);
}

/// Restarts the count for each request to the cores.
struct MeasuredScans(Arc<dyn Scans>);

impl Scans for MeasuredScans {
    fn query(&self, query: SetQuery) -> BoxFuture<'static, Result<Vec<ScanStream>>> {
        restart();
        self.0.query(query)
    }

    fn get(&self, get: Get) -> BoxFuture<'static, Result<Vec<ScanStream>>> {
        restart();
        self.0.get(get)
    }

    fn count(&self, tables: Vec<ScanStatistics>) -> BoxFuture<'static, Result<()>> {
        restart();
        self.0.count(tables)
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, Int8Array};
    use nodedb_types::SqlState;

    use super::*;

    const MB: usize = 1 << 20;

    fn allocate(megabytes: isize) -> Result<()> {
        budget::note_allocation(megabytes << 20);
        check(0)
    }

    #[test]
    fn memory_that_no_operator_charges_is_limited() {
        let account = Arc::new(MemoryAccount::new(10 * MB));
        let measured = start(account.clone());
        allocate(-500).expect("the query frees what the cores have sent");
        allocate(40).expect("the excess fits");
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
    fn results_and_requests_do_not_add_up() {
        let _measured = start(Arc::new(MemoryAccount::new(0)));
        let column: ArrayRef = Arc::new(Int8Array::from(vec![0; MB]));
        let batch = RecordBatch::try_from_iter([("a", column)]).expect("a batch");
        for leave in [&restart as &dyn Fn(), &|| hand_over(&batch)] {
            for _ in 0..100 {
                allocate(1).expect("one at a time fits");
                leave();
            }
        }
    }
}
