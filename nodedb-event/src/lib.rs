//! The event plane: change data capture (CDC), schedules, the delivery of webhooks, and the timing of background jobs.
//!
//! Cores emit every durable commit of a collection that has a change stream (E1). One thread with a
//! current-thread Tokio runtime ([`plane`]) orders the commits and serves readers:
//!
//! * [`bus`] drains the cores' rings, merges the events below the low watermarks of all cores, and keeps the newest in a
//!   small window.
//! * [`live`] passes each event to the live queries that it may concern.
//! * [`log`] reads older events from the WAL, on its own thread and at a limited rate.
//! * [`stream`] serves one reader: from the WAL until it reaches the window, then from the window.
//! * `feed` serves consumers, such as async triggers.
//! * [`scheduler`] decides when each background job runs.
//!
//! Memory is bounded whatever readers do, because any event that is dropped from memory is still in the WAL. A stalled
//! reader blocks only its own task.
//!
//! [`schedule`], [`webhook`] and [`retry`] run on the event workers, beside the services of `nodedb-services`. They reach
//! the database and the network only through ports.

pub mod bus;
mod feed;
pub mod live;
pub mod log;
pub mod plane;
pub mod retry;
pub mod schedule;
pub mod scheduler;
pub mod shared;
pub mod stream;
mod watch;
pub mod webhook;

pub use log::LogClient;
pub use plane::{EventPlane, Plane, Streams};

#[cfg(test)]
mod tests;
