//! The control plane: sessions, the catalog and transactions.
//!
//! `nodedb-protocol` accepts connections, `nodedb-sql` parses, `nodedb-query` binds, `nodedb-planner` plans, and
//! `nodedb-dispatch` sends requests to the cores. Each worker
//! is one thread with its own rings. Sessions run on anything that implements [`runtime::Runtime`], so the simulation
//! can step them.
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
//! | [`ddl`] | schema changes |
//! | [`session`] | sessions, and the statements that they run |
//! | [`worker`] | the worker threads |

pub mod background;
pub mod catalog;
pub mod ddl;
pub mod execute;
pub mod node;
pub mod persist;
pub mod random;
pub mod session;
pub mod shutdown;
pub mod transaction;
pub mod worker;
pub mod write;
