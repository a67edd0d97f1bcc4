//! The binder and the plan cache.
//!
//! [`bind`] resolves the names of a parsed statement against a catalog snapshot, checks privileges, and adds row policies.
//! The result is a [`Bound`] statement with typed parameters and result columns. [`Bound::instantiate`] fills in the
//! parameters and asks `nodedb-planner` for a plan.
//!
//! [`plans`] has prepared statements and their cache, and [`settings`] the settings of a session.
//!
//! Other functions bind the SQL of stored definitions, such as views, checks and routines, for the schema changes of
//! `nodedb-ddl`. This crate has no sessions, transactions or storage, and does not depend on the executor.

mod bind;
mod context;
pub mod plans;

#[cfg(test)]
mod tests;

use nodedb_pg_catalog::catalog_tables;
pub use nodedb_pg_catalog::{restricted, settings};

pub use bind::exclusion_index::{add_group_columns, sorted_range};
pub use bind::partial_index::add_condition_columns;
pub use bind::plpgsql;
pub use bind::{
    Bound, NewRow, Reads, RowFilter, RowMaker, Trial, bind, check_definitions, check_mask,
    check_masked_update, check_policy, check_transform, collation_over, has_before_insert,
    has_trusted_before_trigger, is_default_volatile, literal_types, may_grant_access,
    policy_condition, read_by_rules, reads_of, reads_own_writes, refuse_hidden_type, rows_seen,
    stream_filter, type_over, view_of, view_sources, view_types,
};
pub use bind::{Bucket, Incremental, PartKind, ReadScope, cursor_tables};
pub use bind::{CREATED_TABLE, PartitionCheck, is_same_condition, output_name};
pub use bind::{
    CallSite, Operands, check_body, declared_type, has_built_in_meaning, is_built_in, is_fallback,
    operator_schemas, result_of, routine_of, schema_of_call,
};
pub use bind::{
    Conflict, Variable, VariableUse, Variables, bind_stored, bind_with, no_record_field,
    unassigned_record,
};
pub use bind::{
    Derived, INTERNAL_CTID, RowRule, RowRules, calling_rules, check_predicate, seeks_in_document,
};
pub use bind::{
    Place, check_column_type, check_domain, rebound, resolve_type, with_fixed_literals,
    with_renamed_routine,
};
pub use bind::{Rename, reads_in, renamed_condition, renamed_expression, renamed_view};
pub use bind::{Resolution, policy_resolutions, updatable_columns, view_resolutions};
pub use bind::{async_trigger, trigger_condition, truncate_triggers};
pub use bind::{graph_of, is_policy_shadowed, is_view_shadowed};
pub use catalog_tables::{ObjectLiteral, SYSTEM_COLUMNS};
pub use catalog_tables::{find_relation, is_secret, is_system_relation};
pub use context::BindContext;
