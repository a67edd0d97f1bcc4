//! Settings of PostgreSQL's planner and storage. They change no answer and promise no record, so they are kept and have no effect.
//! Commits are durable whatever `synchronous_commit` says.

use super::{Check, Checked, Definition, Refusal, any, on_or_off, only, setting};

const fn kept(name: &'static str, default: &'static str, check: Check) -> Definition {
    setting(name, default, false, Some(check), "Has no effect.")
}

#[rustfmt::skip]
pub(super) static TABLE: &[Definition] = &[
    kept("backend_flush_after", "0", quantity),
    kept("client_connection_check_interval", "0", quantity),
    kept("commit_delay", "0", number),
    kept("commit_siblings", "5", number),
    kept("compute_query_id", "auto", |v| on_or_off(v).or_else(|_| only(v, &["auto", "regress"], &[]))),
    kept("constraint_exclusion", "partition", |v| only(v, &["partition", "on", "off"], &[])),
    kept("cpu_index_tuple_cost", "0.005", number),
    kept("cpu_operator_cost", "0.0025", number),
    kept("cpu_tuple_cost", "0.01", number),
    kept("cursor_tuple_fraction", "0.1", number),
    kept("debug_pretty_print", "on", on_or_off),
    kept("default_statistics_target", "100", number),
    kept("default_toast_compression", "pglz", |v| only(v, &["pglz", "lz4"], &[])),
    kept("default_transaction_deferrable", "off", on_or_off),
    kept("effective_cache_size", "4GB", quantity),
    kept("effective_io_concurrency", "1", number),
    kept("enable_async_append", "on", on_or_off),
    kept("enable_bitmapscan", "on", on_or_off),
    kept("enable_gathermerge", "on", on_or_off),
    kept("enable_hashagg", "on", on_or_off),
    kept("enable_hashjoin", "on", on_or_off),
    kept("enable_incremental_sort", "on", on_or_off),
    kept("enable_indexonlyscan", "on", on_or_off),
    kept("enable_indexscan", "on", on_or_off),
    kept("enable_material", "on", on_or_off),
    kept("enable_memoize", "on", on_or_off),
    kept("enable_mergejoin", "on", on_or_off),
    kept("enable_nestloop", "on", on_or_off),
    kept("enable_parallel_append", "on", on_or_off),
    kept("enable_parallel_hash", "on", on_or_off),
    kept("enable_partition_pruning", "on", on_or_off),
    kept("enable_partitionwise_aggregate", "off", on_or_off),
    kept("enable_partitionwise_join", "off", on_or_off),
    kept("enable_seqscan", "on", on_or_off),
    kept("enable_sort", "on", on_or_off),
    kept("enable_tidscan", "on", on_or_off),
    kept("escape_string_warning", "off", on_or_off),
    kept("from_collapse_limit", "8", number),
    kept("geqo", "on", on_or_off),
    kept("geqo_effort", "5", number),
    kept("geqo_generations", "0", number),
    kept("geqo_pool_size", "0", number),
    kept("geqo_seed", "0", number),
    kept("geqo_selection_bias", "2", number),
    kept("geqo_threshold", "12", number),
    kept("gin_fuzzy_search_limit", "0", number),
    kept("gin_pending_list_limit", "4MB", quantity),
    kept("hash_mem_multiplier", "2", number),
    kept("jit", "off", on_or_off),
    kept("jit_above_cost", "100000", number),
    kept("jit_dump_bitcode", "off", on_or_off),
    kept("jit_expressions", "on", on_or_off),
    kept("jit_inline_above_cost", "500000", number),
    kept("jit_optimize_above_cost", "500000", number),
    kept("jit_tuple_deforming", "on", on_or_off),
    kept("join_collapse_limit", "8", number),
    kept("lc_messages", "C", any),
    kept("lc_monetary", "C", c_locale),
    kept("lc_numeric", "C", c_locale),
    kept("lc_time", "C", c_locale),
    kept("log_statement_sample_rate", "1", number),
    kept("logical_decoding_work_mem", "64MB", quantity),
    kept("maintenance_io_concurrency", "10", number),
    kept("maintenance_work_mem", "64MB", quantity),
    kept("max_parallel_maintenance_workers", "2", number),
    kept("max_parallel_workers", "8", number),
    kept("max_stack_depth", "2MB", quantity),
    kept("min_parallel_index_scan_size", "512kB", quantity),
    kept("min_parallel_table_scan_size", "8MB", quantity),
    kept("parallel_leader_participation", "on", on_or_off),
    kept("parallel_setup_cost", "1000", number),
    kept("parallel_tuple_cost", "0.1", number),
    kept("plan_cache_mode", "auto", |v| only(v, &["auto", "force_generic_plan", "force_custom_plan"], &[])),
    kept("random_page_cost", "4", number),
    kept("recursive_worktable_factor", "10", number),
    kept("seq_page_cost", "1", number),
    kept("stats_fetch_consistency", "none", |v| only(v, &["none"], &["cache", "snapshot"])),
    kept("synchronous_commit", "on", |v| on_or_off(v).or_else(|_| only(v, &["local", "remote_write", "remote_apply"], &[]))),
    kept("tcp_keepalives_count", "0", number),
    kept("tcp_keepalives_idle", "0", quantity),
    kept("tcp_keepalives_interval", "0", quantity),
    kept("tcp_user_timeout", "0", quantity),
    kept("temp_buffers", "8MB", quantity),
    kept("temp_tablespaces", "", |v| only(v, &[""], &[])),
    kept("transaction_deferrable", "off", on_or_off),
    kept("update_process_title", "on", on_or_off),
    kept("vacuum_cost_delay", "0", quantity),
    kept("vacuum_cost_limit", "200", number),
    kept("vacuum_cost_page_dirty", "20", number),
    kept("vacuum_cost_page_hit", "1", number),
    kept("vacuum_cost_page_miss", "2", number),
    kept("vacuum_failsafe_age", "1600000000", number),
    kept("vacuum_freeze_min_age", "50000000", number),
    kept("vacuum_freeze_table_age", "150000000", number),
    kept("vacuum_multixact_failsafe_age", "1600000000", number),
    kept("vacuum_multixact_freeze_min_age", "5000000", number),
    kept("vacuum_multixact_freeze_table_age", "150000000", number),
    kept("wal_compression", "off", on_or_off),
    kept("wal_init_zero", "on", on_or_off),
    kept("wal_recycle", "on", on_or_off),
    setting("wal_sender_timeout", "1min", false, Some(quantity), "How long the reader of a replication slot may be silent; 0 for no limit."),
    kept("wal_skip_threshold", "2MB", quantity),
    kept("work_mem", "4MB", quantity),
    kept("xmlbinary", "base64", |v| only(v, &["base64", "hex"], &[])),
];

fn number(value: &str) -> Checked {
    value
        .trim()
        .parse::<f64>()
        .map(|_| value.trim().to_owned())
        .map_err(|_| Refusal::Invalid)
}

/// A number with a unit of memory or of time, or without one.
pub(super) fn quantity(value: &str) -> Checked {
    let units = [
        "kB", "MB", "GB", "TB", "B", "us", "ms", "min", "s", "h", "d",
    ];
    let digits = units
        .iter()
        .find_map(|unit| value.trim().strip_suffix(unit));
    number(digits.unwrap_or(value)).map(|_| value.replace(' ', ""))
}

/// Formats of numbers and dates have no other locale.
fn c_locale(value: &str) -> Checked {
    only(value, &["c", "posix", "c.utf-8", "c.utf8"], &[])
        .map(|_| value.to_owned())
        .map_err(|_| Refusal::Unsupported)
}
