//! The catalog, transactions, reads and writes: what a statement runs on, below schema changes and sessions.
//!
//! A module imports only modules that stand above it in this table. `cargo xtask tidy` checks that.
//!
//! | module | holds |
//! |---|---|
//! | [`random`], [`shutdown`] | random bytes, the stages of a shutdown |
//! | [`catalog`] | the catalog as data |
//! | [`node`] | the state of the node and of a worker |
//! | [`background`] | running background jobs for the scheduler |
//! | [`persist`] | reading and writing the catalog's rows; startup |
//! | [`transaction`] | transactions, the statement context, locks, two-phase commit |
//! | [`execute`] | reads and nested statements |
//! | [`write`](mod@write) | the write pipeline, key operations, loads |

pub mod background;
pub mod catalog;
pub mod execute;
pub mod node;
pub mod persist;
pub mod random;
pub mod shutdown;
pub mod transaction;
pub mod write;
