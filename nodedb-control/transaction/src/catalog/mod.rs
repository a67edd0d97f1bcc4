//! The catalog as data: snapshots of it, the changes that a transaction has made, and the formats of its rows.
//!
//! Nothing here sends a request. `persist` reads and writes the rows, and `ddl` runs the statements that change them.
//!
//! | file | holds |
//! |---|---|
//! | [`snapshot`] | one immutable version of a database's catalog |
//! | [`published`] | the newest version for each database |
//! | [`pending`] | the uncommitted schema changes of a transaction |
//! | [`policy_changes`] | the commits that change row policies, which readers must not overtake |
//! | [`system`] | the system collections, and the rows of tables, indexes and streams |
//! | [`object`] | the rows of `sys.objects`: views, and any other kind that is only a definition |
//! | [`routines`] | looking up functions and procedures, and what calls them |
//! | [`footprint`] | the memory that definitions take |
//! | `mentions` | the collations and object literals in the text of a definition |
//! | [`dependency`] | what depends on an object |
//! | [`database`], [`role`], [`namespace`], [`sequence`], `access`, `comment` | the rows of other objects, and their parts |
//! | [`serial`], [`key_value`] | defaults that call sequences, and the options of key-value tables |
//! | [`stream_history`] | the schema changes that readers of a change stream must know |
//! | [`publication`], [`slot`], [`replication_history`] | what a publisher of logical replication stores |
//! | [`directory`] | the Raft groups of a cluster, and the group of each database |
//! | [`file_set`] | the rows of the ledger of folders in tablespaces |
//! | [`audit`] | the rows of the audit log and their hash chain |

pub(crate) mod access;
pub mod audit;
pub mod body;
pub(crate) mod comment;
pub mod consumer;
pub mod database;
pub mod dependency;
pub mod directory;
pub mod file_set;
pub mod footprint;
pub mod group;
pub mod key_value;
pub mod literals;
mod materialized;
pub mod mentions;
pub mod model;
pub mod namespace;
pub mod object;
pub mod peer;
pub mod pending;
pub mod policy_changes;
mod properties;
pub mod publication;
pub mod published;
pub mod replication_history;
pub mod role;
pub mod routines;
pub mod schedule;
pub mod sequence;
pub mod serial;
pub mod slot;
pub mod snapshot;
pub mod split;
pub mod stream;
pub mod stream_history;
pub mod subscription;
pub mod sync;
pub mod system;
pub mod topic;
pub mod trigger;
mod trust;
pub mod type_use;
pub mod uses;
pub mod webhook;

pub use published::{Catalogs, Published};
pub use snapshot::Snapshot;
