//! `CREATE TABLE` and `ALTER TABLE`.

pub mod alter;
pub mod array;
pub mod columns;
pub mod constraint;
pub mod create;
pub mod definition;
pub mod derived;
pub mod embedding;
pub mod exclusion;
pub mod history;
pub mod identity;
pub mod incremental;
pub mod like;
pub mod materialized;
pub mod options;
pub mod partition;
pub mod period;
pub mod preview;
pub mod property;
pub mod readers;
pub mod rename;
pub mod rewrite;
pub mod serial;
pub mod sync;
pub mod timeseries;
pub mod topic;
