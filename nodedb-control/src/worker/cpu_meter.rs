//! Charges the CPU time of a worker's tasks to the limit `cpu_per_second` of their logins (B2).
//!
//! This module only counts. A task may be in the middle of a commit, so it pauses only where it calls `Deadline::pace`.

use std::cell::Cell;
use std::sync::Arc;

use nodedb_bridge::schedule::thread_cpu_ns;
use nodedb_bridge::throttle::Throttle;

/// The throttle that pays for the running task, with the thread's CPU time when it began to pay, in nanoseconds.
#[derive(Default)]
pub(super) struct CpuMeter(Cell<Option<(Arc<Throttle>, u64)>>);

impl CpuMeter {
    /// Charges the time so far to the current throttle, and returns that throttle. `next` pays from now on.
    pub fn switch(&self, next: Option<Arc<Throttle>>) -> Option<Arc<Throttle>> {
        let current = self.0.take();
        if current.is_none() && next.is_none() {
            return None;
        }
        let cpu_ns = thread_cpu_ns();
        self.0.set(next.map(|throttle| (throttle, cpu_ns)));
        let (throttle, from_ns) = current?;
        throttle.charge(cpu_ns - from_ns);
        Some(throttle)
    }

    /// Returns the throttle that pays for the running task.
    pub fn payer(&self) -> Option<Arc<Throttle>> {
        let current = self.0.take();
        self.0.set(current.clone());
        current.map(|(throttle, _)| throttle)
    }
}
