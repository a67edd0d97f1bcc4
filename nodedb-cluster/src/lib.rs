//! Replicates a node's WAL records with Raft. Consensus, elections and membership are openraft's.
//!
//! One thread runs all of it, and another writes the Raft log. `docs/internals/cluster.md` describes the whole path.
//!
//! | module | role |
//! |---|---|
//! | [`link`] | turns the cores' records into entries, and committed entries into deliveries |
//! | `driver` | connects a link to Raft; the lease |
//! | `raft_log`, `machine` | openraft's storage: the log on disk, and what is applied |
//! | `identity`, `wire`, `pool`, `transport`, `serve` | certificates, messages, and both sides of a connection between nodes |
//! | `snapshot`, `staging` | copies a data directory to a node that the log cannot bring up to date |
//! | `catch_up` | keeps the log that such a node needs |
//! | `monitor`, `lag` | health, the truncation of the log, and changes of the members |
//! | [`version`] | the versions of a cluster, for rolling upgrades |
//! | [`admin`] | what `ndb cluster` does |

pub mod admin;
mod catch_up;
mod check;
mod driver;
mod identity;
mod lag;
pub mod link;
mod monitor;
mod node;
mod pool;
mod raft;
mod raft_log;
mod serve;
mod staging;
mod transport;
mod types;
pub mod version;
mod watch;
mod wire;

use raft::{machine, shared, snapshot};

pub use self::raft_log::LogTail;
pub use node::{Cluster, ClusterConfig, Handle};
pub use shared::{Event, Host};
pub use snapshot::{Install, SnapshotFiles};
pub use wire::{ClientAddresses, FilePiece};

/// The folder of a data directory that has the Raft log and the node's identity.
pub const FOLDER: &str = "raft";
