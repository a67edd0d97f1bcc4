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
//! * [`budget`]: the limits on what statements, roles and end users may use.
//! * [`examined`]: the rows that a statement examines.
//! * [`trace`]: the spans that follow a statement across the planes.
//! * [`latency`], [`reloadable`]: histograms for the metrics, and the values of settings that reload.
//! * [`schedule`], [`offload`], [`threads`]: thread priorities, and threads for long computations.

pub mod budget;
pub mod clock;
pub mod cron;
pub mod event;
pub mod examined;
pub mod expression;
mod ffi;
mod flag;
pub mod key_operation;
pub mod latency;
pub mod leaf_set;
pub mod live;
pub mod offload;
pub mod op;
pub mod outbound;
pub mod peer;
pub mod plan;
pub mod port;
pub mod reloadable;
pub mod reply;
pub mod report;
pub mod request;
pub mod runtime;
pub mod schedule;
pub mod set_aside;
pub mod space;
pub mod threads;
pub mod trace;
pub mod upcall;
pub mod wake;
pub mod wiring;

pub use wiring::{flow, replica};

/// The atomics of [`flag`], which its tests replace.
mod atomic {
    pub(crate) use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
}
