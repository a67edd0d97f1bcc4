//! All planning: from a bound tree with its parameters to a [`plan::Plan`].
//!
//! | module | contains |
//! |---|---|
//! | `failing` | which operations can raise an error |
//! | [`plan`] | plans as the control plane runs them |
//! | [`access`] | access paths: reads by key, set queries and counts, also for the scans of a relational plan |
//! | [`relational`] | rewrites of relational trees, estimates, the order of joins and their build sides |
//! | [`small`] | plans of lookups for queries that need few rows |
//! | [`live`] | how a live query is kept up to date |
//!
//! A module imports only those above it in this table. Nothing here reads a row.

pub mod access;
mod failing;
pub mod live;
pub mod plan;
pub mod relational;
pub mod small;

pub use failing::with_guards_first;
