//! The composition root: configuration, start and stop, the embedded node.

pub mod backup;
mod bucket;
mod certificate;
pub mod cluster;
pub mod config;
pub mod data_dir;
pub mod embedded;
mod forks;
pub mod jobs;
mod lake;
mod local_models;
pub mod log;
mod log_report;
pub mod memory;
pub mod node;
mod planes;
mod planted;
mod postgres_settings;
mod process;
pub mod processors;
pub mod reload;
mod reserve;
pub mod salvage;
mod sockets;
mod temporary;
pub mod time;
mod traces;
mod unix_socket;
mod verify;

pub use certificate::check_certificate;
pub use config::Config;
pub use forks::Handover;
pub use node::Node;
pub use nodedb_bridge::budget::account::unpark_after_peaks;
pub use nodedb_bridge::budget::{heap_limit, process as process_memory};
pub use nodedb_bridge::schedule;
pub use nodedb_data::io::allow_mappings;
pub use nodedb_data::io::uring::probe_uring;
pub use nodedb_protocol::client_schema;
pub use nodedb_protocol::outbound::postgres_tls;
pub use nodedb_sql::statement::{STATEMENTS, Syntax};
pub use planes::superuser_password;
pub use sockets::Addresses;

/// Re-exports the lists of built-in SQL functions and aggregates, for tests and tools.
pub mod functions {
    pub use nodedb_expr::aggregate::ordered_set::ORDERED_SETS;
    pub use nodedb_expr::aggregate::{AGGREGATES, Aggregate, aggregates};
    pub use nodedb_expr::function::set::set_functions;
    pub use nodedb_expr::function::{Argument, reference};
}
