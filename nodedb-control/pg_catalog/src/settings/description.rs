//! The units and types of settings, as `SHOW` and `pg_settings` report them.

use super::restrictions::OF_SUPERUSERS;
use super::{Checked, Refusal, find};

/// Units with their sizes, the largest first.
type Units = &'static [(&'static str, f64)];

const MEMORY: Units = &[
    ("TB", 1_099_511_627_776.0),
    ("GB", 1_073_741_824.0),
    ("MB", 1_048_576.0),
    ("kB", 1024.0),
    ("B", 1.0),
];
const TIME: Units = &[
    ("d", 864e8),
    ("h", 36e8),
    ("min", 6e7),
    ("s", 1e6),
    ("ms", 1e3),
    ("us", 1.0),
];

/// The unit of a number that is written without one.
struct Unit {
    name: &'static str,
    size: f64,
    family: Units,
    /// The settings that have this unit, separated by spaces.
    settings: &'static str,
}

#[rustfmt::skip]
static UNITS: [Unit; 7] = [
    Unit { name: "B", size: 1.0, family: MEMORY, settings: "log_parameter_max_length log_parameter_max_length_on_error \
        track_activity_query_size wal_segment_size" },
    Unit { name: "kB", size: 1024.0, family: MEMORY, settings: "gin_pending_list_limit log_temp_files logical_decoding_work_mem \
        maintenance_work_mem max_stack_depth temp_file_limit wal_skip_threshold work_mem" },
    Unit { name: "8kB", size: 8192.0, family: MEMORY, settings: "backend_flush_after effective_cache_size \
        min_parallel_index_scan_size min_parallel_table_scan_size segment_size temp_buffers" },
    Unit { name: "ms", size: 1e3, family: TIME, settings: "client_connection_check_interval deadlock_timeout \
        idle_in_transaction_session_timeout idle_session_timeout lock_timeout log_min_duration_sample \
        log_min_duration_statement statement_timeout tcp_user_timeout transaction_timeout vacuum_cost_delay wal_sender_timeout" },
    Unit { name: "s", size: 1e6, family: TIME, settings: "tcp_keepalives_idle tcp_keepalives_interval" },
    // Only settings of the server have these.
    Unit { name: "MB", size: 1_048_576.0, family: MEMORY, settings: "" },
    Unit { name: "min", size: 6e7, family: TIME, settings: "" },
];

const ISOLATION_LEVELS: &str = "serializable,repeatable read,read committed,read uncommitted";
const LOG_LEVELS: &str =
    "debug5,debug4,debug3,debug2,debug1,info,notice,warning,error,log,fatal,panic";

/// The settings of the type `enum`, each with the values that NodeDB accepts.
#[rustfmt::skip]
const ENUMS: &[(&str, &str)] = &[
    ("archive_mode", "always,on,off"),
    ("backslash_quote", "safe_encoding,on"),
    ("bytea_output", "escape,hex"),
    ("client_min_messages", "debug5,debug4,debug3,debug2,debug1,log,notice,warning,error"),
    ("compute_query_id", "auto,regress,on,off"),
    ("constraint_exclusion", "partition,on,off"),
    ("default_shards", "1,all"),
    ("default_toast_compression", "pglz,lz4"),
    ("default_transaction_isolation", ISOLATION_LEVELS),
    ("follower_reads", "off,on,stale"),
    ("force_parallel_mode", "off,on,regress"),
    ("hnsw.iterative_scan", "off,relaxed_order,strict_order"),
    ("IntervalStyle", "postgres,postgres_verbose,sql_standard,iso_8601"),
    ("log_error_verbosity", "terse,default,verbose"),
    ("log_min_error_statement", LOG_LEVELS),
    ("log_min_messages", LOG_LEVELS),
    ("log_statement", "none,ddl,mod,all"),
    ("password_encryption", "scram-sha-256"),
    ("plan_cache_mode", "auto,force_generic_plan,force_custom_plan"),
    ("seek_plans", "auto,on,off"),
    ("session_replication_role", "origin,replica,local"),
    ("small_executor", "auto,on,off"),
    ("stats_fetch_consistency", "none"),
    ("synchronous_commit", "local,remote_write,remote_apply,on,off"),
    ("track_functions", "none"),
    ("transaction_isolation", ISOLATION_LEVELS),
    ("wal_compression", "on,off"),
    ("wal_level", "minimal,replica,logical"),
    ("xmlbinary", "base64,hex"),
    ("xmloption", "content,document"),
];

/// The ends of the names of settings that may have fractions.
const REALS: [&str; 8] = [
    "_bias",
    "_seed",
    "_cost",
    "_fraction",
    "_multiplier",
    "_rate",
    "_factor",
    "_cost_delay",
];

impl Unit {
    fn of(setting: &str) -> Option<&'static Unit> {
        UNITS
            .iter()
            .find(|unit| unit.settings.split(' ').any(|known| known == setting))
    }

    /// Writes a number of this unit in the largest unit that divides it.
    fn format(&self, count: f64) -> String {
        let (total, mut units) = (count * self.size, self.family.iter());
        match units.find(|(_, size)| total > 0.0 && total % size == 0.0) {
            Some((name, size)) => format!("{}{name}", total / size),
            None => count.to_string(),
        }
    }

    /// Converts a value such as `4MB` to a number of this unit. `None` if the value has a unit of another kind.
    fn count(&self, value: &str) -> Option<f64> {
        let (number, written) = value.split_at(value.trim_end_matches(char::is_alphabetic).len());
        let size = match written {
            "" => self.size,
            _ => self.family.iter().find(|(name, _)| *name == written)?.1,
        };
        Some(number.trim().parse::<f64>().ok()? * size / self.size)
    }
}

/// Writes the value of a setting in the largest unit that divides it, if the setting has a unit.
pub(super) fn with_unit(setting: &str, value: String) -> Checked {
    let Some(unit) = Unit::of(setting) else {
        return Ok(value);
    };
    let count = unit
        .count(&value)
        .filter(|count| *count <= f64::from(i32::MAX))
        .ok_or(Refusal::Invalid)?;
    let count = if setting == "vacuum_cost_delay" {
        count
    } else {
        count.round()
    };
    Ok(unit.format(count))
}

/// Writes a number of `unit`, such as `B` or `ms`, in the largest unit that divides it. Other values stay as they are.
pub(super) fn in_largest_unit(value: &str, unit: Option<&str>) -> String {
    let unit = UNITS.iter().find(|own| Some(own.name) == unit);
    let count = unit.zip(value.parse::<f64>().ok());
    count.map_or_else(|| value.to_owned(), |(unit, count)| unit.format(count))
}

/// What `pg_settings` tells about a setting besides its value.
pub struct Description {
    unit: Option<&'static Unit>,
    labels: Option<&'static str>,
    /// The value that it has unless something sets it.
    pub default: &'static str,
    /// `bool`, `enum`, `integer`, `real` or `string`.
    pub kind: &'static str,
    /// `user` if any session can set it, `superuser` if only a superuser can, and `internal` otherwise.
    pub context: &'static str,
}

impl Description {
    /// Describes the setting with this name. `None` for an unknown or a custom setting.
    pub fn of(name: &str) -> Option<Description> {
        let own = find(name)?;
        let (unit, is_number) = (Unit::of(own.name), own.default.parse::<f64>().is_ok());
        let labels = ENUMS.iter().find(|(known, _)| *known == own.name);
        let kind = match own.default {
            _ if labels.is_some() => "enum",
            "on" | "off" => "bool",
            _ if REALS.iter().any(|end| own.name.ends_with(end))
                || is_number && own.default.contains('.') =>
            {
                "real"
            }
            _ if is_number || unit.is_some() => "integer",
            _ => "string",
        };
        let context = match own.check {
            Some(_) if OF_SUPERUSERS.contains(&own.name) => "superuser",
            Some(_) => "user",
            None => "internal",
        };
        Some(Description {
            unit,
            labels: labels.map(|(_, labels)| *labels),
            default: own.default,
            kind,
            context,
        })
    }

    /// The values of a setting of the type `enum`.
    pub fn labels(&self) -> Option<Vec<&'static str>> {
        self.labels.map(|labels| labels.split(',').collect())
    }

    /// The unit of the numbers that [`Description::without_unit`] returns.
    pub fn unit(&self) -> Option<&'static str> {
        self.unit.map(|unit| unit.name)
    }

    /// Converts a value such as `4MB` to a number of the setting's unit. Other values stay as they are.
    pub fn without_unit(&self, value: &str) -> String {
        let count = self.unit.and_then(|unit| unit.count(value));
        count.map_or_else(|| value.to_owned(), |count| count.to_string())
    }
}
