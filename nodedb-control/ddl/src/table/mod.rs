//! `CREATE TABLE` and `ALTER TABLE`.

pub mod aggregates;
pub mod alter;
pub mod array;
mod backfill;
pub mod columns;
pub mod constraint;
pub mod create;
pub mod definition;
mod deletion;
pub mod derived;
pub mod embedding;
pub mod exclusion;
pub mod history;
pub mod identity;
pub mod incremental;
pub mod like;
pub mod mask;
pub mod materialized;
pub(crate) mod merged;
pub mod options;
pub mod partition;
pub(crate) mod peers;
pub mod period;
pub mod preview;
pub mod property;
pub mod readers;
pub mod rename;
pub mod revalidate;
pub mod rewrite;
pub mod self_reference;
pub mod serial;
pub mod sharding;
pub mod statistics;
mod stored;
pub mod sync;
pub mod timeseries;
pub mod topic;
pub mod typed;
pub(super) mod unchecked;
pub(crate) mod validation;

/// The beginning of the names of the shadow columns, which `ndb schema` fills before they replace other columns.
pub const SHADOW_PREFIX: &str = "ndb_new_";
