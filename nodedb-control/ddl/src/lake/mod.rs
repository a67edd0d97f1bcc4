//! Tablespaces, cold tables and Iceberg. `docs/internals/lake.md` has the laws H1 to H7.

pub(crate) mod export;
pub mod iceberg;
pub mod ledger;
pub mod protection;
pub mod sweep;
