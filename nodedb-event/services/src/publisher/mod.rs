//! The publisher of logical replication: replication slots, and what their clients get from them.
//!
//! * **L1** A slot delivers whole commits in commit order, at least once. If its log is gone it fails with 55000.
//! * **L2** LSNs come from the commit clock ([`nodedb_types::replication::lsn`]). Every change has an LSN of its own, and
//!   the same one on every reading with the same options.
//! * **L3** No writer waits for a slot. A slot that is too far behind is lost.
//! * **L5** A reader needs `REPLICATION` and `SELECT`. A table whose policies or masks apply to it is refused.
//!
//! | module | holds |
//! |---|---|
//! | [`slot`] | creates, drops and opens slots for a session |
//! | `timeline` | the tables and publications at each commit |
//! | `route` | which changes of a table a reader gets, and whether it may |
//! | `commit` | the order and the number of a commit's changes |
//! | [`decoder`] | reads the events of all tables at once, and passes them to a plugin |
//! | `plugin`, `pgoutput`, `wal2json` | the output formats |
//! | `functions` | the SQL functions on slots |
//! | [`job`] | saves positions, and removes what no slot needs |
//!
//! A reader runs in its client's session. The replication commands are in `nodedb-protocol`.

mod commit;
pub mod decoder;
pub(crate) mod functions;
pub mod job;
mod pgoutput;
mod plugin;
mod route;
pub mod slot;
mod timeline;
mod wal2json;

pub use plugin::{BinaryEncoder, Options, Output, boolean, check_options_size};
