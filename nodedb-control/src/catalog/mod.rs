//! The catalog: what exists, durable as rows of system collections, published as snapshots.
//!
//! Its rows live whole on shard 0 and are written by the ordinary path ([`store`]). A schema change is
//! part of a transaction, its session's or its own ([`change`], [`pending`]); what a crash leaves on the
//! cores without a row is dropped at the next start ([`boot`]). `ALTER TABLE` is in [`alter`], with
//! columns in [`columns`] and names in [`rename`]; [`computed`] are the columns behind indexes over expressions; where every row changes, [`rewrite`] puts another
//! collection in the place of the old one. Views are in [`view`], what an `ALTER TABLE` does to their meaning in [`readers`], schemas in [`namespace`], comments in [`comment`], roles in [`role`] and [`access_token`], privileges in [`grant`], owners in [`owner`]. [`activity`] is the one table that shows sessions, [`audit`] the log of who has changed what.

pub(crate) mod access;
pub mod audit;
pub mod key_value;
pub mod pending;
pub mod snapshot;
pub mod stream_history;
pub mod system;

pub use snapshot::{Published, Snapshot};
