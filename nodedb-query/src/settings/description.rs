//! The units and types of settings, as `SHOW` and `pg_settings` report them.

use super::{Checked, Refusal, definition};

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
static UNITS: [Unit; 5] = [
    Unit { name: "B", size: 1.0, family: MEMORY, settings: "log_parameter_max_length log_parameter_max_length_on_error \
        track_activity_query_size wal_segment_size" },
    Unit { name: "kB", size: 1024.0, family: MEMORY, settings: "gin_pending_list_limit log_temp_files logical_decoding_work_mem \
        maintenance_work_mem temp_file_limit wal_skip_threshold work_mem" },
    Unit { name: "8kB", size: 8192.0, family: MEMORY, settings: "backend_flush_after effective_cache_size \
        min_parallel_index_scan_size min_parallel_table_scan_size segment_size temp_buffers" },
    Unit { name: "ms", size: 1e3, family: TIME, settings: "client_connection_check_interval deadlock_timeout \
        idle_in_transaction_session_timeout idle_session_timeout lock_timeout log_min_duration_sample \
        log_min_duration_statement statement_timeout tcp_user_timeout vacuum_cost_delay wal_sender_timeout" },
    Unit { name: "s", size: 1e6, family: TIME, settings: "tcp_keepalives_idle tcp_keepalives_interval" },
];

const ENUMS: &str = "archive_mode backslash_quote bytea_output client_min_messages compute_query_id constraint_exclusion \
    default_toast_compression default_transaction_isolation force_parallel_mode IntervalStyle log_error_verbosity \
    log_min_error_statement log_min_messages log_statement password_encryption plan_cache_mode session_replication_role \
    stats_fetch_consistency synchronous_commit track_functions transaction_isolation wal_level xmlbinary xmloption";
/// The ends of the names of settings that may have fractions.
const REALS: [&str; 6] = [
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
    let total = count * unit.size;
    Ok(
        match unit
            .family
            .iter()
            .find(|(_, size)| total > 0.0 && total % size == 0.0)
        {
            Some((name, size)) => format!("{}{name}", total / size),
            None => count.to_string(),
        },
    )
}

/// What `pg_settings` tells about a setting besides its value.
pub struct Description {
    unit: Option<&'static Unit>,
    /// The value that it has unless something sets it.
    pub default: &'static str,
    /// `bool`, `enum`, `integer`, `real` or `string`.
    pub kind: &'static str,
    /// `user` if a session can set it, and `internal` otherwise.
    pub context: &'static str,
}

impl Description {
    /// Describes the setting with this name. `None` for an unknown or a custom setting.
    pub fn of(name: &str) -> Option<Description> {
        let own = definition(name).ok()?;
        let (unit, is_number) = (Unit::of(own.name), own.default.parse::<f64>().is_ok());
        let kind = match own.default {
            _ if ENUMS.split(' ').any(|known| known == own.name) => "enum",
            "on" | "off" => "bool",
            _ if REALS.iter().any(|end| own.name.ends_with(end))
                || is_number && own.default.contains('.') =>
            {
                "real"
            }
            _ if is_number || unit.is_some() => "integer",
            _ => "string",
        };
        let context = if own.check.is_some() {
            "user"
        } else {
            "internal"
        };
        Some(Description {
            unit,
            default: own.default,
            kind,
            context,
        })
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
