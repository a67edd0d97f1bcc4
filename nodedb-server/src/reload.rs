//! Settings that change while the server runs, and the description of all settings for `pg_settings`.
//!
//! A reload reads the configuration file again. Flags and environment variables keep their precedence. It checks the whole
//! file before it applies anything, so a bad file changes nothing. A setting that is not in [`RELOADED`] keeps its value,
//! and is reported as pending until a restart.

use std::time::Duration;

use nodedb_query::settings::parse_duration;
use nodedb_query::settings::server::{Class, SLOW_STATEMENTS, ServerSetting};
use nodedb_types::Result;

use crate::config::{self, Config, Given, SETTINGS, SWITCHES, Setting};
use crate::{log, memory, postgres_settings};

/// Copies one setting from a new configuration to the current one.
type Apply = fn(&mut Config, &Config);

/// The settings that a reload applies. The listeners, the consumers and the archive share their values with the current configuration.
#[rustfmt::skip]
const RELOADED: &[(&str, Class, Apply)] = &[
    ("archive_every", Class::Reload, |c, new| c.backups.archive_every.set(new.backups.archive_every.get())),
    ("archive_keep", Class::Reload, |c, new| c.backups.archive_keep.set(new.backups.archive_keep.get())),
    ("extension_dir", Class::Reload, |c, new| c.extension_dir.clone_from(&new.extension_dir)),
    ("host_names", Class::Reload, |c, new| c.proxies.set(new.proxies.get())),
    ("http_allow_origin", Class::Reload, |c, new| c.http_allow_origin.replace(&new.http_allow_origin)),
    ("log_file", Class::Reload, |c, new| c.log.file.clone_from(&new.log.file)),
    ("log_format", Class::Reload, |c, new| c.log.format = new.log.format),
    ("log_level", Class::Reload, |c, new| c.log.level = new.log.level),
    (SLOW_STATEMENTS, Class::Session, |c, new| c.logging.slow_ns = new.logging.slow_ns),
    ("log_parameters", Class::Reload, |c, new| c.logging.parameters = new.logging.parameters),
    ("outbound_allow", Class::Reload, |c, new| c.consumers.outbound_allow.set(new.consumers.outbound_allow.get())),
    ("trusted_proxies", Class::Reload, |c, new| c.proxies.set(new.proxies.get())),
];

/// The sizes that depend on the disk or on the load unless they are set.
const AUTOMATIC_SIZES: [&str; 4] = [
    "backup_log",
    "checkpoint_log",
    "disk_reserve",
    "temp_file_limit",
];

impl Setting {
    /// When a change of this setting takes effect.
    pub fn class(&self) -> Class {
        let found = RELOADED.iter().find(|(name, ..)| *name == self.name);
        found.map_or(Class::Start, |(_, class, _)| *class)
    }
}

fn given<'a>(config: &'a Config, name: &str) -> Option<&'a Given> {
    config.given.iter().find(|given| given.name == name)
}

fn is_from_file(config: &Config, given: &Given) -> bool {
    (config.file.as_ref()).is_some_and(|file| file.to_string_lossy() == given.origin)
}

/// Reads the configuration file again, applies what can change to `current` and to the log, and logs each change. Returns
/// the names of the changed settings that need a restart.
pub(crate) fn reload(current: &mut Config) -> Result<Vec<&'static str>> {
    let Some(file) = &current.file else {
        return Ok(Vec::new());
    };
    let mut new = Config::default();
    new.read_file(file)?;
    for own in current
        .given
        .iter()
        .filter(|own| !is_from_file(current, own))
    {
        new.set(own.name, &own.written, &own.origin)?;
    }
    new.check()?;
    log::reconfigure(&new.log)?;
    let mut pending = Vec::new();
    for setting in SETTINGS {
        let (name, after) = (setting.name, given(&new, setting.name));
        let written =
            |own: Option<&Given>| own.map_or(setting.default, |own| &own.written).to_owned();
        if written(given(current, name)) == written(after) {
            continue;
        }
        let value = after.map_or(setting.default, |own| &own.value);
        let Some((.., apply)) = RELOADED.iter().find(|(known, ..)| *known == name) else {
            tracing::warn!(setting = name, value, "a changed setting needs a restart");
            pending.push(name);
            continue;
        };
        apply(current, &new);
        current.given.retain(|own| own.name != name);
        current.given.extend(after.cloned());
        tracing::info!(setting = name, value, "a setting has changed");
    }
    Ok(pending)
}

/// Describes every setting with its value in `config`. `pending` names those that wait for a restart.
pub(crate) fn describe(config: &Config, pending: &[&str]) -> Vec<ServerSetting> {
    let describe = |setting: &Setting| {
        let (value, kind, unit) = typed(config, setting);
        ServerSetting {
            name: setting.name,
            value,
            unit,
            kind,
            class: setting.class(),
            source: match given(config, setting.name) {
                None => "default",
                Some(own) if is_from_file(config, own) => "configuration file",
                Some(own) if own.origin == "the environment" => "environment variable",
                Some(_) => "command line",
            },
            description: setting.help,
            is_pending: pending.contains(&setting.name),
            is_public: setting.class() == Class::Session,
        }
    };
    SETTINGS
        .iter()
        .map(describe)
        .chain(postgres_settings::describe(config))
        .collect()
}

/// Returns the value of a setting, its type and its unit. The type of most settings follows from their default. A default
/// that is described in words is shown as an empty string, or as -1 for a number.
fn typed(config: &Config, setting: &Setting) -> (String, &'static str, Option<&'static str>) {
    let default = Some(setting.default).filter(|own| !own.contains(' ') && *own != "none");
    let default = default.unwrap_or_default();
    let text = given(config, setting.name).map_or(default, |own| own.value.trim());
    let integer = |number: Option<u64>, unit| {
        let value = number.map_or_else(|| "-1".to_owned(), |own| own.to_string());
        (value, "integer", unit)
    };
    let period =
        |time: Option<Duration>| integer(time.map(|own| own.as_millis() as u64), Some("ms"));
    match setting.name {
        "archive_every" => period(Some(*config.backups.archive_every.get())),
        "archive_keep" => period(*config.backups.archive_keep.get()),
        "cores" => integer(config.cores.map(u64::from), None),
        "shards" => integer(config.shards.map(u64::from), None),
        "memory" => integer(Some(memory::of_node(config)), Some("B")),
        "data_dir" => (config.data_dir.display().to_string(), "string", None),
        "extension_dir" => (
            postgres_settings::absolute(config.extension_dir.as_deref()),
            "string",
            None,
        ),
        "trace_ratio" => (text.to_owned(), "real", None),
        name if SWITCHES.contains(&name) => {
            let is_on = config::on_or_off(text) == Ok(true);
            (if is_on { "on" } else { "off" }.to_owned(), "bool", None)
        }
        SLOW_STATEMENTS => (config.logging.slow_ms().to_string(), "integer", Some("ms")),
        _ if default.parse::<u64>().is_ok() => integer(text.parse().ok(), None),
        _ if parse_duration(default).is_some() => integer(parse_duration(text), Some("ms")),
        name if AUTOMATIC_SIZES.contains(&name) || config::bytes(default).is_ok() => {
            integer(config::bytes(text).ok(), Some("B"))
        }
        _ => (text.to_owned(), "string", None),
    }
}
