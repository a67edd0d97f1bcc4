//! The tables of `pg_catalog` and `information_schema`, and the settings of a session.
//!
//! [`catalog_tables`] computes their rows from a catalog snapshot, and prints definitions as PostgreSQL does. [`settings`]
//! has what `SET` changes and `pg_settings` shows, and [`restricted`] what a restricted session may use. Other crates reach
//! these through the binder's crate, `nodedb-query`.

pub mod catalog_tables;
pub mod restricted;
pub mod settings;
