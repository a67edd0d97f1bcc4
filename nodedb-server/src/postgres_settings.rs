//! The settings of PostgreSQL's server, which monitoring tools read. None of them can be set.
//!
//! One that has a meaning here shows the true value. The others are off, or have a value that tools can compute with.

use std::path::Path;

use nodedb_query::settings::server::Class::{self, Reload, Start};
use nodedb_query::settings::server::{DERIVED, ServerSetting};

use crate::config::Config;
use crate::data_dir::fork;
use crate::memory;

/// The name, the value, its unit or an empty text, its type, the class that PostgreSQL gives it, and the description.
type Row<V> = (
    &'static str,
    V,
    &'static str,
    &'static str,
    Class,
    &'static str,
);

const BOOL: &str = "bool";
const ENUM: &str = "enum";
const INTEGER: &str = "integer";
const REAL: &str = "real";
const STRING: &str = "string";

/// The least amount of WAL of a core that starts a checkpoint, unless `checkpoint_log` is set.
const CHECKPOINT_LOG_BYTES: u64 = 64 << 20;

const ABSENT: &str = "NodeDB does not have this feature.";
const ARCHIVE: &str = "The archive needs no command. The setting archive configures it.";
const CHECKPOINTS: &str =
    "Has no effect. The amount of WAL and of dirty pages starts a checkpoint.";
const FORK: &str = "The name of the fork that this server is, or an empty text.";
const LOG: &str =
    "Has no effect. The settings log_file, log_format and log_level configure the log.";
const LOGINS: &str =
    "There is no such file. The roles and the settings of TLS decide who may log in.";
const PREDICATES: &str = "Has no effect. Serializable transactions take no predicate locks.";
const PROCESS: &str = "Has no effect. The server is one process without shared memory.";
const RECOVERY: &str = "Has no effect. The options of ndb restore select the moment to recover to.";
const REPLICATION: &str = "Has no effect. A cluster replicates through its Raft log.";
const SAMPLES: &str = "Has no effect. The planner samples a table when it needs to.";
const TLS: &str =
    "Has no effect. TLS uses the defaults of its library, and keys without a passphrase.";
const VACUUM: &str =
    "Has no effect. Compaction reclaims space, and transaction ids do not wrap around.";
const WAL: &str = "Has no effect. Each core writes and syncs its WAL when transactions commit.";
const WRITER: &str =
    "Has no effect. There is no background writer, because checkpoints write the pages.";

#[rustfmt::skip]
const CONSTANT: &[Row<&str>] = &[
    ("archive_cleanup_command", "", "", STRING, Reload, ARCHIVE),
    ("archive_command", "", "", STRING, Reload, ARCHIVE),
    ("archive_library", "", "", STRING, Reload, ARCHIVE),
    ("authentication_timeout", "10", "s", INTEGER, Reload, "Longest time for a client to log in."),
    ("autovacuum_analyze_scale_factor", "0.1", "", REAL, Reload, SAMPLES),
    ("autovacuum_analyze_threshold", "50", "", INTEGER, Reload, SAMPLES),
    ("autovacuum_freeze_max_age", "200000000", "", INTEGER, Start, VACUUM),
    ("autovacuum_multixact_freeze_max_age", "400000000", "", INTEGER, Start, VACUUM),
    ("autovacuum_naptime", "60", "s", INTEGER, Reload, VACUUM),
    ("autovacuum_vacuum_cost_delay", "0", "ms", REAL, Reload, VACUUM),
    ("autovacuum_vacuum_cost_limit", "-1", "", INTEGER, Reload, VACUUM),
    ("autovacuum_vacuum_insert_scale_factor", "0.2", "", REAL, Reload, VACUUM),
    ("autovacuum_vacuum_insert_threshold", "1000", "", INTEGER, Reload, VACUUM),
    ("autovacuum_vacuum_scale_factor", "0.2", "", REAL, Reload, VACUUM),
    ("autovacuum_vacuum_threshold", "50", "", INTEGER, Reload, VACUUM),
    ("autovacuum_work_mem", "-1", "kB", INTEGER, Reload, VACUUM),
    ("bgwriter_delay", "200", "ms", INTEGER, Reload, WRITER),
    ("bgwriter_flush_after", "0", "8kB", INTEGER, Reload, WRITER),
    ("bgwriter_lru_maxpages", "0", "", INTEGER, Reload, WRITER),
    ("bgwriter_lru_multiplier", "2", "", REAL, Reload, WRITER),
    ("bonjour", "off", "", BOOL, Start, ABSENT),
    ("bonjour_name", "", "", STRING, Start, ABSENT),
    ("checkpoint_completion_target", "0.9", "", REAL, Reload, CHECKPOINTS),
    ("checkpoint_flush_after", "0", "8kB", INTEGER, Reload, CHECKPOINTS),
    ("checkpoint_timeout", "300", "s", INTEGER, Reload, CHECKPOINTS),
    ("checkpoint_warning", "0", "s", INTEGER, Reload, CHECKPOINTS),
    ("cluster_name", "", "", STRING, Start, ABSENT),
    ("data_directory_mode", "0700", "", INTEGER, Start, "Permissions of the data directory."),
    ("data_sync_retry", "off", "", BOOL, Start, "A sync that has failed is never tried again."),
    ("db_user_namespace", "off", "", BOOL, Reload, ABSENT),
    ("dynamic_shared_memory_type", "posix", "", ENUM, Start, PROCESS),
    ("event_source", "", "", STRING, Start, LOG),
    ("external_pid_file", "", "", STRING, Start, ABSENT),
    ("hba_file", "", "", STRING, Start, LOGINS),
    ("hot_standby_feedback", "off", "", BOOL, Reload, REPLICATION),
    ("huge_page_size", "0", "kB", INTEGER, Start, PROCESS),
    ("huge_pages", "off", "", ENUM, Start, PROCESS),
    ("ident_file", "", "", STRING, Start, LOGINS),
    ("ignore_invalid_pages", "off", "", BOOL, Start, ABSENT),
    ("ignore_system_indexes", "off", "", BOOL, Start, ABSENT),
    ("jit_debugging_support", "off", "", BOOL, Start, ABSENT),
    ("jit_profiling_support", "off", "", BOOL, Start, ABSENT),
    ("jit_provider", "", "", STRING, Start, ABSENT),
    ("krb_caseins_users", "off", "", BOOL, Reload, ABSENT),
    ("krb_server_keyfile", "", "", STRING, Reload, ABSENT),
    ("log_autovacuum_min_duration", "-1", "ms", INTEGER, Reload, LOG),
    ("log_checkpoints", "off", "", BOOL, Reload, LOG),
    ("log_file_mode", "0600", "", INTEGER, Reload, "Permissions of a new log file."),
    ("log_hostname", "off", "", BOOL, Reload, LOG),
    ("log_line_prefix", "", "", STRING, Reload, LOG),
    ("log_recovery_conflict_waits", "off", "", BOOL, Reload, LOG),
    ("log_rotation_age", "0", "min", INTEGER, Reload, LOG),
    ("log_rotation_size", "0", "kB", INTEGER, Reload, LOG),
    ("log_startup_progress_interval", "0", "ms", INTEGER, Reload, LOG),
    ("log_truncate_on_rotation", "off", "", BOOL, Reload, LOG),
    ("max_files_per_process", "1000", "", INTEGER, Start, PROCESS),
    ("max_pred_locks_per_page", "2", "", INTEGER, Reload, PREDICATES),
    ("max_pred_locks_per_relation", "-2", "", INTEGER, Reload, PREDICATES),
    ("max_slot_wal_keep_size", "-1", "MB", INTEGER, Reload, REPLICATION),
    ("max_standby_archive_delay", "-1", "ms", INTEGER, Reload, REPLICATION),
    ("max_standby_streaming_delay", "-1", "ms", INTEGER, Reload, REPLICATION),
    ("max_sync_workers_per_subscription", "0", "", INTEGER, Reload, REPLICATION),
    ("min_dynamic_shared_memory", "0", "MB", INTEGER, Start, PROCESS),
    ("min_wal_size", "80", "MB", INTEGER, Reload, WAL),
    ("old_snapshot_threshold", "-1", "min", INTEGER, Start, VACUUM),
    ("post_auth_delay", "0", "s", INTEGER, Start, ABSENT),
    ("pre_auth_delay", "0", "s", INTEGER, Reload, ABSENT),
    ("primary_conninfo", "", "", STRING, Reload, REPLICATION),
    ("primary_slot_name", "", "", STRING, Reload, REPLICATION),
    ("promote_trigger_file", "", "", STRING, Reload, REPLICATION),
    ("recovery_end_command", "", "", STRING, Reload, RECOVERY),
    ("recovery_init_sync_method", "fsync", "", ENUM, Reload, RECOVERY),
    ("recovery_min_apply_delay", "0", "ms", INTEGER, Reload, REPLICATION),
    ("recovery_prefetch", "off", "", ENUM, Reload, RECOVERY),
    ("recovery_target", "", "", STRING, Start, RECOVERY),
    ("recovery_target_action", "promote", "", ENUM, Start, RECOVERY),
    ("recovery_target_inclusive", "on", "", BOOL, Start, RECOVERY),
    ("recovery_target_lsn", "", "", STRING, Start, RECOVERY),
    ("recovery_target_name", "", "", STRING, Start, RECOVERY),
    ("recovery_target_time", "", "", STRING, Start, RECOVERY),
    ("recovery_target_timeline", "latest", "", STRING, Start, RECOVERY),
    ("recovery_target_xid", "", "", STRING, Start, RECOVERY),
    ("remove_temp_files_after_crash", "on", "", BOOL, Reload, "Temporary files do not outlast a restart."),
    ("restart_after_crash", "off", "", BOOL, Reload, PROCESS),
    ("restore_command", "", "", STRING, Reload, ARCHIVE),
    ("shared_memory_size", "0", "MB", INTEGER, Start, PROCESS),
    ("shared_memory_size_in_huge_pages", "0", "", INTEGER, Start, PROCESS),
    ("shared_memory_type", "mmap", "", ENUM, Start, PROCESS),
    ("ssl_ciphers", "", "", STRING, Reload, TLS),
    ("ssl_crl_dir", "", "", STRING, Reload, TLS),
    ("ssl_crl_file", "", "", STRING, Reload, TLS),
    ("ssl_dh_params_file", "", "", STRING, Reload, TLS),
    ("ssl_ecdh_curve", "", "", STRING, Reload, TLS),
    ("ssl_library", "rustls", "", STRING, Start, "The library that implements TLS."),
    ("ssl_max_protocol_version", "TLSv1.3", "", ENUM, Reload, "Newest version of TLS that a client may use."),
    ("ssl_min_protocol_version", "TLSv1.2", "", ENUM, Reload, "Oldest version of TLS that a client may use."),
    ("ssl_passphrase_command", "", "", STRING, Reload, TLS),
    ("ssl_passphrase_command_supports_reload", "off", "", BOOL, Reload, TLS),
    ("ssl_prefer_server_ciphers", "off", "", BOOL, Reload, TLS),
    ("syslog_facility", "local0", "", ENUM, Reload, LOG),
    ("syslog_ident", "", "", STRING, Reload, LOG),
    ("syslog_sequence_numbers", "off", "", BOOL, Reload, LOG),
    ("syslog_split_messages", "off", "", BOOL, Reload, LOG),
    ("trace_recovery_messages", "log", "", ENUM, Reload, LOG),
    ("unix_socket_group", "", "", STRING, Start, ABSENT),
    ("unix_socket_permissions", "0777", "", INTEGER, Start, "Permissions of the Unix socket."),
    ("vacuum_defer_cleanup_age", "0", "", INTEGER, Reload, VACUUM),
    ("wal_buffers", "512", "8kB", INTEGER, Start, WAL),
    ("wal_decode_buffer_size", "524288", "B", INTEGER, Start, WAL),
    ("wal_keep_size", "0", "MB", INTEGER, Reload, REPLICATION),
    ("wal_log_hints", "off", "", BOOL, Start, WAL),
    ("wal_receiver_create_temp_slot", "off", "", BOOL, Reload, REPLICATION),
    ("wal_receiver_status_interval", "0", "s", INTEGER, Reload, REPLICATION),
    ("wal_receiver_timeout", "0", "ms", INTEGER, Reload, REPLICATION),
    ("wal_retrieve_retry_interval", "5000", "ms", INTEGER, Reload, REPLICATION),
    ("wal_sync_method", "fdatasync", "", ENUM, Reload, WAL),
    ("wal_writer_delay", "200", "ms", INTEGER, Reload, WAL),
    ("wal_writer_flush_after", "0", "8kB", INTEGER, Reload, WAL),
];

/// Returns the absolute form of a path, or an empty text.
pub(crate) fn absolute(path: Option<&Path>) -> String {
    let path = path.and_then(|path| std::path::absolute(path).ok());
    path.unwrap_or_default().display().to_string()
}

/// The sizes and numbers that follow from the configuration.
#[rustfmt::skip]
fn sizes(config: &Config) -> [Row<u64>; 4] {
    let cores = config.cores.unwrap_or(1);
    let pools = memory::of_buffer_pool(config, cores) as u64 * u64::from(cores);
    let log = config.checkpoint_log.unwrap_or(CHECKPOINT_LOG_BYTES).saturating_mul(cores.into());
    let archive_s = config.backups.archive.as_ref().map_or(0, |_| config.backups.archive_every.get().as_secs());
    [
        ("archive_timeout", archive_s, "s", INTEGER, Reload, "The value of archive_every, or 0 without an archive."),
        ("autovacuum_max_workers", cores.into(), "", INTEGER, Start, "The number of cores. Each compacts its own shards."),
        ("max_wal_size", log.div_ceil(1 << 20), "MB", INTEGER, Reload, "Least WAL of all cores that starts checkpoints; see checkpoint_log."),
        ("shared_buffers", pools / 8192, "8kB", INTEGER, Start, "Largest size of all buffer pools, which follows from the setting memory."),
    ]
}

/// The address and the paths of the server. Only privileged roles see them.
#[rustfmt::skip]
fn places(config: &Config) -> [Row<String>; 9] {
    let log = config.log.file.as_deref();
    let log_name = log.and_then(Path::file_name).unwrap_or_default().display().to_string();
    [
        ("config_file", absolute(config.file.as_deref()), "", STRING, Start, "Absolute path of the configuration file."),
        ("data_directory", absolute(Some(config.data_dir.as_path())), "", STRING, Start, "Absolute path of data_dir."),
        ("listen_addresses", config.listen.to_string(), "", STRING, Start, "The value of listen."),
        ("log_directory", absolute(Path::new(&absolute(log)).parent()), "", STRING, Reload, "The folder of log_file."),
        ("log_filename", log_name, "", STRING, Reload, "The last part of log_file."),
        ("ssl_ca_file", absolute(config.tls_client_ca.as_deref()), "", STRING, Reload, "Absolute path of tls_client_ca."),
        ("ssl_cert_file", absolute(config.tls_cert.as_deref()), "", STRING, Reload, "Absolute path of tls_cert."),
        ("ssl_key_file", absolute(config.tls_key.as_deref()), "", STRING, Reload, "Absolute path of tls_key."),
        ("unix_socket_directories", absolute(config.unix_socket_dir.as_deref()), "", STRING, Start, "Absolute path of unix_socket_dir."),
    ]
}

fn setting(row: &Row<impl ToString>, is_public: bool) -> ServerSetting {
    let (name, value, unit, kind, class, description) = row;
    ServerSetting {
        name,
        value: value.to_string(),
        unit: Some(*unit).filter(|unit| !unit.is_empty()),
        kind,
        class: *class,
        source: DERIVED,
        description,
        is_pending: false,
        is_public,
    }
}

pub(crate) fn describe(config: &Config) -> impl Iterator<Item = ServerSetting> + use<> {
    let constant = CONSTANT.iter().map(|row| setting(row, true));
    let name = fork::name(&config.data_dir).unwrap_or_default();
    let fork = ("ndb_fork", name, "", STRING, Start, FORK);
    constant
        .chain([setting(&fork, true)])
        .chain(sizes(config).map(|row| setting(&row, true)))
        .chain(places(config).map(|row| setting(&row, false)))
}
