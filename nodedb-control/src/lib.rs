//! Sessions, and the worker threads on which they run. A [`session`] is the entry point of every protocol.
//!
//! The other crates of the control plane lie in this crate's folder. `protocol/` accepts connections, `sql/` parses,
//! `query/` binds, `planner/` plans, `transaction/` reads and writes, `ddl/` changes the schema, and `dispatch/` sends
//! requests to the cores.
//!
//! Each [`worker`] is one thread with its own rings. Sessions run on anything that implements
//! [`nodedb_bridge::runtime::Runtime`], so the simulation can step them.

pub mod session;
pub mod worker;
