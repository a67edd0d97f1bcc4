//! SQL binding, the relational planner and executor, and the one expression engine; the only crate
//! that knows DataFusion.
//!
//! A parsed statement is [`bind`]-ed against a [`catalog::Catalog`] snapshot into a [`Bound`]
//! statement with typed parameters and result columns. [`Bound::instantiate`] fills in parameters and
//! gives a [`plan::Plan`]: rows by key, a set query, a write, or a relational plan that
//! [`Executor`] runs over [`Scans`]. Control parses, dispatches and merges; cores evaluate the
//! expressions that they are handed through the traits of the bridge.
//!
//! Deliberately absent: sessions, the wire, DDL and transactions (control), storage and indexes
//! (data). Engines are known through their contracts only.

pub mod array;
pub mod batch;
pub mod catalog;
pub mod coercion;
pub mod collation;
pub mod context;
pub mod live;
pub mod name;
pub mod oid;
pub mod plan;
pub mod property_graph;
pub mod routine;
pub mod size;
pub mod type_name;
pub mod user_type;
pub mod volatility;

mod aggregate;
mod algorithm;
mod bind;
mod catalog_tables;
mod executor;
mod explain;
pub mod expr;
pub mod extension;
pub mod function;
mod ledger;
mod planner;
mod rules;
mod sketch;
mod spatial;
mod text_search;

#[cfg(test)]
mod tests;

pub use self::coercion::{casts_on_assignment, plain as without_modifiers};
pub use bind::plpgsql;
pub use bind::{
    Bound, NewRow, Reads, RowMaker, Trial, bind, check_definitions, check_policy, check_transform,
    is_default_volatile, literal_types, policy_condition, reads_of, rows_seen, stream_filter,
    type_over, view_of, view_types,
};
pub use bind::{Bucket, Incremental};
pub use bind::{
    CallSite, check_body, declared_type, has_built_in_meaning, is_built_in, result_of, routine_of,
};
pub use bind::{
    Conflict, Shape, Variable, VariableUse, Variables, bind_stored, bind_with, no_record_field,
    unassigned_record,
};
pub use bind::{Derived, INTERNAL_CTID, RowRule, RowRules, seeks_in_document};
pub use bind::{PartitionCheck, is_same_condition};
pub use bind::{Place, check_column_type, check_domain, rebound, resolve_type};
pub use bind::{Rename, reads_in, renamed_condition, renamed_expression, renamed_view};
pub use bind::{Resolution, policy_resolutions, updatable_columns, view_resolutions};
pub use bind::{async_trigger, trigger_condition, truncate_triggers};
pub use bind::{graph_of, is_policy_shadowed, is_view_shadowed};
pub use catalog_tables::{ObjectLiteral, index_definition, sized};
pub use catalog_tables::{find_relation, is_system_relation};
pub use collation::checked_collation;
pub use executor::{
    Executor, ExecutorConfig, Outline, Reports, RowStream, RunContext, ScanItem, ScanRun,
    ScanStream, Scans, TemporaryFile, TemporaryFiles, TemporaryFilesConfig, run_inline,
};
pub use explain::{Analyzed, Explained, explain};
pub use expr::simple::{Inputs, SimpleExpression, assigned, is_same_type, value_bytes};
pub use function::subscript::{with_element, with_slice};
pub use function::{Argument, Function, Returns, add_in, reference};
pub use ledger::ByteLedger;
pub use text_search::TextSettings;

/// What can be called, for the reference documentation and for tests.
pub mod functions {
    pub use crate::aggregate::ordered_set::ORDERED_SETS;
    pub use crate::aggregate::{AGGREGATES, Aggregate, aggregates};
    pub use crate::function::set::set_functions;
    pub use crate::function::{Argument, reference};
}
