//! The vocabulary that every crate of NodeDB shares.
//!
//! Ids, values and their codecs, schema objects, failures with their SQLSTATE, limits, and the
//! frames of the native protocol. Nothing here does I/O, reads a clock or knows a plane; what
//! crosses between planes lives in `nodedb-bridge`.

pub mod access;
pub mod access_token;
pub mod acl;
pub mod arrow_map;
pub mod audit;
pub mod budget;
pub mod comment;
pub mod database;
pub mod datetime;
pub mod delimited;
pub mod failure;
pub mod geo;
pub mod heap;
pub mod id;
pub mod index_limit;
pub mod limits;
pub mod lineage;
pub mod name;
pub mod notice;
pub mod numeric;
pub mod quote;
pub mod replication;
pub mod role;
pub mod role_budget;
pub mod schema;
pub mod scram;
pub mod secret;
pub mod sequence;
pub mod simd;
pub mod sqlstate;
mod threshold;
pub mod untrusted_json;
pub mod value;
pub mod wall_time;
pub mod wire;
pub mod yield_point;

// These modules define each other, so each group has one folder.
pub use schema::{file_set, history, partition, properties, sharding, trigger, view};
pub use value::{datatype, json, key, row, text, vector};

pub use failure::{Failure, Result};
pub use id::{
    ActorId, CollectionId, CommitTs, CoreId, DatabaseId, IndexId, Lsn, NamespaceId, RoleId,
    SchemaVersion, SequenceId, SessionId, ShardId, StreamId, Surrogate, TxnId,
};
pub use name::RelationName;
pub use schema::{Collection, Column, Engine, Index};
pub use sqlstate::SqlState;
pub use threshold::{lower_thresholds, threshold};
pub use value::{DataType, Value};
