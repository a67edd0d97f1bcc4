//! The settings of the server, as sessions see them.
//!
//! The server publishes them at its start and after each reload. `pg_settings`, `SHOW` and `current_setting` show most of them only to
//! members of `pg_read_all_settings`. One of them, [`SLOW_STATEMENTS`], is also a setting of sessions: a session without a
//! value of its own inherits that of the server, and so follows a reload.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use nodedb_bridge::reloadable::Reloadable;
use nodedb_expr::catalog::{Catalog, Fields, Setting, StateView};
use nodedb_types::access::Authority;
use nodedb_types::{Failure, Result, RoleId, SqlState, Value};

use super::description::{in_largest_unit, with_unit};
use super::{Checked, Refusal, Settings, find, parse_duration};

/// The name of the setting with the duration from which on a statement is logged.
pub const SLOW_STATEMENTS: &str = "log_min_duration_statement";

/// The `source` of a setting that is constant or follows from others, so that no configuration file can have it.
pub const DERIVED: &str = "override";

/// When a change of a server setting takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// At a reload. A superuser can also set it for a session, a role or a database.
    Session,
    Reload,
    Start,
}

impl Class {
    /// The name of the class in the documentation.
    pub fn name(self) -> &'static str {
        match self {
            Class::Session => "session",
            Class::Reload => "reload",
            Class::Start => "start",
        }
    }

    /// PostgreSQL's name for the class, as in `pg_settings.context`.
    fn context(self) -> &'static str {
        match self {
            Class::Session => "superuser",
            Class::Reload => "sighup",
            Class::Start => "postmaster",
        }
    }
}

/// One setting of the server, with the value that is in effect.
#[derive(Clone, Debug)]
pub struct ServerSetting {
    pub name: &'static str,
    /// The value as text. If the setting has a unit, it is a number of that unit.
    pub value: String,
    pub unit: Option<&'static str>,
    /// `bool`, `integer`, `real` or `string`; or `enum`, whose only label is the value.
    pub kind: &'static str,
    pub class: Class,
    /// Where the value comes from, in the words of `pg_settings.source`.
    pub source: &'static str,
    pub description: &'static str,
    /// Whether the configuration file now has another value, which needs a restart.
    pub is_pending: bool,
    /// Whether every role may see it.
    pub is_public: bool,
}

impl ServerSetting {
    fn is_visible_to(&self, who: &Authority) -> bool {
        who.is_superuser || who.has_role(RoleId::READ_ALL_SETTINGS) || self.is_public
    }

    /// Whether sessions have a setting with this name and another meaning. SQL then shows only that of the session.
    fn is_shadowed(&self) -> bool {
        self.class != Class::Session && find(self.name).is_some()
    }

    fn row(&self) -> Fields {
        let labels = (self.kind == "enum").then(|| vec![self.value.clone()]);
        vec![
            ("name", self.name.into()),
            ("setting", self.value.as_str().into()),
            ("unit", self.unit.into()),
            ("category", "Server".into()),
            ("short_desc", self.description.into()),
            ("context", self.class.context().into()),
            ("vartype", self.kind.into()),
            ("source", self.source.into()),
            ("enumvals", labels.map_or(Value::Null, Value::from)),
            ("reset_val", self.value.as_str().into()),
            ("pending_restart", self.is_pending.into()),
        ]
    }
}

/// The settings that control which statements are logged, and in how much detail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Logging {
    /// Statements that take at least this many nanoseconds are logged. `None` turns off the logging of slow statements.
    pub slow_ns: Option<u64>,
    /// Whether the log includes the parameter values of statements.
    pub parameters: bool,
}

impl Logging {
    /// The value of [`SLOW_STATEMENTS`] in milliseconds, or -1 if no statement is logged.
    pub fn slow_ms(self) -> i64 {
        self.slow_ns.map_or(-1, |ns| (ns / 1_000_000) as i64)
    }
}

/// The current settings of the server. What each statement needs can be read without a lock.
#[derive(Debug, Default)]
pub struct ServerSettings {
    all: Reloadable<Vec<ServerSetting>>,
    /// [`Logging::slow_ns`] plus one, or 0 for `None`.
    slow_ns: AtomicU64,
    logs_parameters: AtomicBool,
    version: AtomicU64,
    loaded_us: AtomicI64,
}

impl ServerSettings {
    /// Replaces the settings. `now_us` is the time in microseconds since 1970.
    pub fn publish(&self, all: Vec<ServerSetting>, logging: Logging, now_us: i64) {
        self.all.set(Arc::new(all));
        let slow_ns = logging.slow_ns.map_or(0, |ns| ns + 1);
        self.slow_ns.store(slow_ns, Ordering::Relaxed);
        self.logs_parameters
            .store(logging.parameters, Ordering::Relaxed);
        self.loaded_us.store(now_us, Ordering::Relaxed);
        self.version.fetch_add(1, Ordering::Release);
    }

    pub fn logging(&self) -> Logging {
        Logging {
            slow_ns: self.slow_ns.load(Ordering::Relaxed).checked_sub(1),
            parameters: self.logs_parameters.load(Ordering::Relaxed),
        }
    }

    /// When the settings were last published, in microseconds since 1970.
    pub fn loaded_us(&self) -> i64 {
        self.loaded_us.load(Ordering::Relaxed)
    }

    /// The number of settings whose new values wait for a restart.
    pub fn pending(&self) -> usize {
        self.all.get().iter().filter(|own| own.is_pending).count()
    }

    /// Returns the value of a setting, unless it is empty.
    pub fn value(&self, name: &str) -> Option<String> {
        let all = self.all.get();
        let found = all.iter().find(|own| own.name == name)?;
        Some(found.value.clone()).filter(|value| !value.is_empty())
    }

    /// Returns the rows of `pg_settings` for the settings that `who` may see.
    pub fn rows(&self, who: &Authority) -> Vec<Fields> {
        let all = self.all.get();
        let visible = all
            .iter()
            .filter(|own| own.is_visible_to(who) && !own.is_shadowed());
        visible.map(ServerSetting::row).collect()
    }
}

/// Returns a text column of a row from [`ServerSettings::rows`].
pub fn text_of<'a>(row: &'a Fields, column: &str) -> Option<&'a str> {
    match row.iter().find(|(name, _)| *name == column) {
        Some((_, Value::Text(text))) => Some(text),
        _ => None,
    }
}

/// Returns the settings that only the server has and that the reader of `catalog` may see, as `SHOW` prints them.
pub fn visible(catalog: &dyn Catalog) -> Vec<Setting> {
    let setting = |row: &Fields| {
        let name = text_of(row, "name").filter(|name| *name != SLOW_STATEMENTS)?;
        Some(Setting {
            name: name.to_owned().into(),
            value: in_largest_unit(text_of(row, "setting")?, text_of(row, "unit")).into(),
            description: "",
        })
    };
    let rows = catalog.state(StateView::ServerSettings, 0);
    rows.iter().filter_map(setting).collect()
}

/// Checks a value of [`SLOW_STATEMENTS`]: a duration or -1.
pub(super) fn threshold(value: &str) -> Checked {
    let value = with_unit(SLOW_STATEMENTS, value.trim().to_owned())?;
    let is_valid = value == "-1" || parse_duration(&value).is_some();
    is_valid.then_some(value).ok_or(Refusal::Invalid)
}

impl Settings {
    fn of_server(&self, name: &str) -> Option<ServerSetting> {
        let all = self.server.as_ref()?.all.get();
        all.iter()
            .find(|own| own.name.eq_ignore_ascii_case(name))
            .cloned()
    }

    /// Returns the settings of the session, and those of the server that `who` may see.
    pub fn all_and_of_server(&self, who: &Authority) -> Vec<Setting> {
        let of_server = self.server.as_ref().map(|server| server.all.get());
        let of_server = of_server.iter().flat_map(|all| all.iter());
        let visible = of_server.filter(|own| own.is_visible_to(who) && find(own.name).is_none());
        let mut all = self.all();
        all.extend(visible.map(|own| Setting {
            name: own.name.into(),
            value: in_largest_unit(&own.value, own.unit).into(),
            description: own.description,
        }));
        all
    }

    /// Whether the server writes a continuous archive.
    pub(super) fn has_archive(&self) -> bool {
        self.of_server("archive")
            .is_some_and(|own| !matches!(own.value.as_str(), "" | "none"))
    }

    /// A number that grows with each reload of the server's settings.
    pub fn reloads(&self) -> u64 {
        let server = self.server.as_ref();
        server.map_or(0, |own| own.version.load(Ordering::Acquire))
    }

    /// Returns the official spelling of the name of a setting of the session or of the server.
    pub fn shown_name(&self, name: &str) -> Result<String> {
        let of_server = |unknown| {
            self.of_server(name)
                .map(|own| own.name.to_owned())
                .ok_or(unknown)
        };
        Settings::canonical_name(name).or_else(of_server)
    }

    /// Returns the value of a setting of the session or of the server. Fails with 42501 if the role, which `who` returns,
    /// may not see it.
    pub fn show(&self, name: &str, who: impl FnOnce() -> Arc<Authority>) -> Result<String> {
        self.get(name).or_else(|unknown| {
            let own = self.of_server(name).ok_or(unknown)?;
            if own.is_visible_to(&who()) {
                return Ok(in_largest_unit(&own.value, own.unit));
            }
            let message = format!(
                "must be superuser or have privileges of pg_read_all_settings to examine \"{name}\""
            );
            Err(Failure::new(SqlState::InsufficientPrivilege, message))
        })
    }

    /// Returns the error for a `SET` of a setting that sessions do not have: 55P02 if the server has it, or else `unknown`.
    pub fn unchangeable(&self, name: &str, unknown: Failure) -> Failure {
        let Some(own) = self.of_server(name) else {
            return unknown;
        };
        let (when, then) = match own.class {
            Class::Start => ("without restarting the server", "restart the server"),
            _ => ("now", "call pg_reload_conf()"),
        };
        let code = SqlState::CantChangeRuntimeParam;
        if own.source == DERIVED {
            let message = format!("parameter \"{name}\" cannot be changed");
            return Failure::new(code, message).with_detail(own.description);
        }
        Failure::new(
            code,
            format!("parameter \"{name}\" cannot be changed {when}"),
        )
        .with_hint(format!("Change it in the configuration file, and {then}."))
    }

    /// The session's own value of [`SLOW_STATEMENTS`] in nanoseconds, where `u64::MAX` logs nothing. `None` if the session
    /// inherits the server's value.
    pub fn slow_ns(&self) -> Option<u64> {
        let own = self.values.get(SLOW_STATEMENTS)?;
        Some(parse_duration(own).map_or(u64::MAX, |ms| ms * 1_000_000))
    }

    /// The server's value of [`SLOW_STATEMENTS`], if the session has none of its own.
    pub(super) fn inherited_threshold(&self) -> Option<String> {
        let server = self.server.as_ref().filter(|_| self.slow_ns().is_none())?;
        Some(match server.logging().slow_ms() {
            -1 => "-1".to_owned(),
            ms => in_largest_unit(&ms.to_string(), Some("ms")),
        })
    }

    /// Whether the session began without a value of [`SLOW_STATEMENTS`], and now has the same one as the server.
    pub(super) fn has_threshold_of_server(&self) -> bool {
        let of_server = self.server.as_ref().and_then(|own| own.logging().slow_ns);
        !self.initial.contains_key(SLOW_STATEMENTS)
            && self.slow_ns() == of_server.or(Some(u64::MAX))
    }

    /// Discards the session's own value of the setting `name`, if that is [`SLOW_STATEMENTS`] and `condition` holds.
    pub(super) fn inherit_if(&mut self, name: &str, condition: impl FnOnce(&Settings) -> bool) {
        if name == SLOW_STATEMENTS && self.values.contains_key(name) && condition(self) {
            Arc::make_mut(&mut self.values).remove(name);
        }
    }
}
