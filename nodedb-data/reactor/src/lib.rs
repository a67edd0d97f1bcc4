//! The runtime of a core. It knows nothing of tables or logs.
//!
//! [`executor`] runs a core's futures, [`pace`] limits the work of each turn, and [`io`] reads and writes files.

pub mod executor;
pub mod io;
pub mod pace;
