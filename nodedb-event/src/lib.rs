//! The event plane: change data capture (CDC), and the scheduler of background jobs ([`schedule`]).
//!
//! Cores emit every durable commit of a collection that has a change stream (E1). The plane is one thread with a
//! current-thread Tokio runtime ([`plane`]). It orders the commits and serves readers:
//!
//! * [`bus`] drains the cores' rings, merges the events below the low watermarks of all cores, and keeps the newest in a
//!   small window.
//! * [`live`] passes each event to the live queries that it may concern.
//! * [`log`] reads older events from the WAL, on its own thread and at a limited rate.
//! * [`stream`] serves one reader: from the WAL until it reaches the window, then from the window.
//! * `feed` serves the consumers of control, such as async triggers.
//!
//! Memory is bounded whatever readers do, because any event that is dropped from memory is still in the WAL. A stalled
//! reader blocks only its own task.

pub mod bus;
mod feed;
pub mod live;
pub mod log;
pub mod plane;
pub mod schedule;
pub mod shared;
pub mod stream;
mod watch;

pub use log::LogClient;
pub use plane::{EventPlane, Plane, Streams};

#[cfg(test)]
mod tests;
