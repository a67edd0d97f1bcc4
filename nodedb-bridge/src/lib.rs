//! The types and channels that connect the planes (P1).
//!
//! `nodedb-control`, `nodedb-data` and `nodedb-event` never import one another. They share these
//! modules:
//!
//! * [`request`], [`wiring`]: a control worker sends requests to a core over a bounded ring.
//! * [`reply`]: the answer is a stream with credit-based backpressure.
//! * [`event`]: a core emits each durable write.
//! * [`live`]: the event plane passes writes to the live queries that they concern.
//! * [`upcall`]: a core notifies control.
//! * [`replica`]: the cores of a cluster node exchange records with its Raft thread.
//! * [`set_aside`]: the tables that a core could not load or apply a record to.
//! * [`port`]: traits for services that one plane offers another.
//! * [`cron`], [`outbound`], [`runtime`]: schedules as data, HTTP requests to other servers, and tasks and timers.
//! * [`plan`], [`key_operation`], [`op`]: plans, commands by key, and the contracts of index
//!   methods.
//! * [`account`], [`examined`]: the memory that a statement holds, and the rows that it examines.
//! * [`trace`]: the spans that follow a statement across the planes.
//! * [`latency`], [`reloadable`]: histograms for the metrics, and the values of settings that reload.
//! * [`schedule`], [`offload`]: thread priorities, and threads for long computations.
//! * [`share`], [`threads`], [`descriptors`], [`fairness`]: fair shares of what all clients use.
//! * [`meter`], [`payer`], [`heap_limit`]: what roles and subjects use of their budgets.
//! * [`time_budget`]: a bound on the time that background work loses to one cause.

pub mod account;
pub mod clock;
pub mod cron;
pub mod descriptors;
pub mod event;
pub mod examined;
pub mod expression;
pub mod fairness;
mod ffi;
mod flag;
pub mod heap_limit;
pub mod key_operation;
pub mod latency;
pub mod live;
pub mod meter;
pub mod offload;
pub mod op;
pub mod outbound;
pub mod payer;
pub mod plan;
pub mod port;
pub mod reloadable;
pub mod reply;
pub mod report;
pub mod request;
pub mod runtime;
pub mod schedule;
pub mod set_aside;
pub mod share;
pub mod space;
pub mod threads;
pub mod throttle;
pub mod time_budget;
pub mod trace;
pub mod upcall;
pub mod wake;
pub mod wiring;
pub mod write_meter;

pub use wiring::replica;

/// The atomics of [`flag`], which its tests replace.
mod atomic {
    pub(crate) use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
}
