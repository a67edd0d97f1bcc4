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
//! | `monitor`, `lag`, `roles` | health, the truncation of the log, and changes of the members |
//! | `ancestry`, `greeting`, `history`, `tenures` | keep older copies, clones and other histories of a node out |
//! | `stall`, `tunnels`, `keepalive` | notice entries and relayed clients that make no progress |
//! | `keyring`, `rotation`, `key_delivery` | the generations of the cluster's keys, and their replacement in one group and in all |
//! | `groups` | requests between the Raft groups of a cluster, and how a node gets into a group |
//! | [`split`], `departure` | how read replicas become a new group |
//! | [`version`] | the versions of a cluster, for rolling upgrades |
//! | [`admin`] | what `ndb cluster` does |

pub mod admin;
mod ancestry;
mod catch_up;
mod check;
mod departure;
mod driver;
mod groups;
mod identity;
mod keepalive;
mod key_delivery;
mod keyring;
mod lag;
pub mod link;
mod monitor;
mod node;
mod pool;
mod raft;
mod raft_log;
mod rotation;
mod serve;
pub mod split;
mod staging;
mod stall;
mod tenures;
mod transport;
mod tunnels;
mod types;
pub mod version;
mod watch;
mod wire;

use raft::{greeting, history, machine, roles, shared, snapshot};

pub use self::raft_log::LogTail;
pub use departure::{Departure, Origin};
pub use groups::Route;
pub use identity::{GroupId, Incarnation};
pub use node::{Cluster, ClusterConfig, Handle, Relayed};
pub use shared::{Admission, Applicant, Event, Host, ListedGroup, ListedNode};
pub use snapshot::{Install, SnapshotFiles};
pub use wire::{ClientAddresses, FilePiece, Foreign, Rotation};

/// The folder of a data directory that has the Raft log and the node's identity.
pub const FOLDER: &str = "raft";
/// The file of a data directory that names the durable end of the Raft log. It lies outside of [`FOLDER`], so that an
/// older copy of that folder is noticed.
pub const LOG_END_FILE: &str = "raft-synced";
