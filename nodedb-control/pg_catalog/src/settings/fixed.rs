//! Settings of PostgreSQL that tools read, and that have only one value here.

use super::{Check, Checked, Definition, Refusal, boolean, find, on, only, setting};

/// A fact about the server. It cannot be set.
const fn fact(name: &'static str, value: &'static str, description: &'static str) -> Definition {
    setting(name, value, false, None, description)
}

/// A setting of a session whose other values are refused with 0A000.
const fn single(name: &'static str, value: &'static str, check: Check) -> Definition {
    setting(
        name,
        value,
        false,
        Some(check),
        "Only this value is supported.",
    )
}

const _: () = assert!(nodedb_types::limits::REPLICATION_SLOTS_MAX == 64);
const SIZE: &str = "PostgreSQL's value, for clients that compute with it.";
const REPLICATION: &str = "PostgreSQL's replication is not supported.";

#[rustfmt::skip]
pub(super) static TABLE: &[Definition] = &[
    single("allow_in_place_tablespaces", "off", off),
    single("allow_system_table_mods", "off", off),
    fact("archive_mode", "off", "Whether the server writes a continuous archive."),
    single("array_nulls", "on", on),
    fact("autovacuum", "on", "Dead row versions are reclaimed, and tables are sampled, in the background."),
    single("backslash_quote", "safe_encoding", |v| only(v, &["safe_encoding", "on"], &["off"])),
    single("backtrace_functions", "", empty),
    fact("block_size", "8192", SIZE),
    fact("data_checksums", "on", "All files have checksums."),
    fact("debug_assertions", "off", "PostgreSQL's assertions do not exist."),
    single("debug_discard_caches", "0", |v| exactly(v, "0")),
    single("debug_print_parse", "off", off),
    single("debug_print_plan", "off", off),
    single("debug_print_rewritten", "off", off),
    single("default_with_oids", "off", off),
    single("dynamic_library_path", "$libdir", |v| exactly(v, "$libdir")),
    single("exit_on_error", "off", off),
    fact("fsync", "on", "Commits are written to the disk."),
    fact("full_page_writes", "on", "A torn write loses no data."),
    fact("hot_standby", "on", "A follower can serve reads."),
    single("idle_session_timeout", "0", |v| exactly(v, "0")),
    single("ignore_checksum_failure", "off", off),
    single("lo_compat_privileges", "off", off),
    single("local_preload_libraries", "", empty),
    fact("log_destination", "stderr", "Where the server's log goes."),
    single("log_executor_stats", "off", off),
    single("log_lock_waits", "off", off),
    single("log_min_duration_sample", "-1", |v| exactly(v, "-1")),
    single("log_parameter_max_length_on_error", "0", |v| exactly(v, "0")),
    single("log_parser_stats", "off", off),
    single("log_planner_stats", "off", off),
    single("log_replication_commands", "off", off),
    single("log_statement_stats", "off", off),
    single("log_temp_files", "-1", |v| exactly(v, "-1")),
    fact("log_timezone", "UTC", "Time zone of the server's log."),
    single("log_transaction_sample_rate", "0", |v| exactly(v, "0")),
    fact("logging_collector", "off", "The server does not write log files itself."),
    fact("max_locks_per_transaction", "64", SIZE),
    fact("max_logical_replication_workers", "0", REPLICATION),
    fact("max_pred_locks_per_transaction", "64", SIZE),
    fact("max_replication_slots", "64", "The most replication slots of all databases together."),
    fact("max_wal_senders", "64", "Each slot can have one reader."),
    fact("max_worker_processes", "0", "The server is one process."),
    fact("port", "0", "Port to which the client has connected."),
    single("quote_all_identifiers", "off", off),
    fact("segment_size", "1GB", SIZE),
    single("session_preload_libraries", "", empty),
    fact("shared_preload_libraries", "pg_stat_statements", "Extensions that need no further setup."),
    fact("ssl", "off", "Whether the client's connection is encrypted."),
    fact("superuser_reserved_connections", "0", "A superuser can always log in."),
    fact("synchronous_standby_names", "", "No commit waits for a subscriber."),
    single("temp_file_limit", "-1", |v| exactly(v, "-1")),
    single("timezone_abbreviations", "Default", |v| exactly(v, "Default")),
    single("trace_notify", "off", off),
    single("trace_sort", "off", off),
    single("track_activities", "on", on),
    fact("track_activity_query_size", "4kB", "Length to which the statement of an idle session is cut."),
    fact("track_commit_timestamp", "off", "Commit times are not kept by transaction id."),
    single("track_counts", "on", on),
    single("track_functions", "none", |v| only(v, &["none"], &["pl", "all"])),
    single("track_io_timing", "off", off),
    single("track_wal_io_timing", "off", off),
    single("transform_null_equals", "off", off),
    fact("wal_block_size", "8192", SIZE),
    single("wal_consistency_checking", "", empty),
    fact("wal_level", "logical", "Logical replication needs no setup."),
    fact("wal_segment_size", "16MB", SIZE),
    single("zero_damaged_pages", "off", off),
];

/// Whether `SET` would refuse this value with 0A000.
pub fn is_unsupported(name: &str, value: &str) -> bool {
    let check = find(name).and_then(|own| own.check);
    check.is_some_and(|check| matches!(check(value), Err(Refusal::Unsupported)))
}

fn empty(value: &str) -> Checked {
    exactly(value, "")
}

fn off(value: &str) -> Checked {
    match boolean(value) {
        Some(false) => Ok("off".to_owned()),
        Some(true) => Err(Refusal::Unsupported),
        None => Err(Refusal::Invalid),
    }
}

fn exactly(value: &str, wanted: &str) -> Checked {
    value
        .eq_ignore_ascii_case(wanted)
        .then(|| wanted.to_owned())
        .ok_or(Refusal::Unsupported)
}
