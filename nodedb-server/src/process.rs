//! The process of a node: its current configuration, its certificate, and what it uses of the machine.
//!
//! It outlives the planes, which a node of a cluster opens anew after each tenure. So they always get the reloaded settings.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_bridge::clock::TimeSource;
use nodedb_query::settings::server::ServerSettings;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::forks::Forks;
use nodedb_transaction::node::monitor::{Host, HostState};

use crate::certificate::Certificate;
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::data_dir::key::KeyReloader;
use crate::forks::NodeForks;
use crate::time::MachineTime;
use crate::{log, memory, reload};

/// The unit of the CPU times in `/proc`. It is the same on all supported architectures.
const TICKS_PER_SECOND: f64 = 100.0;

pub(crate) struct Process {
    pub settings: Arc<ServerSettings>,
    pub forks: Arc<NodeForks>,
    started_us: i64,
    state: Mutex<State>,
}

struct State {
    config: Config,
    certificate: Option<Certificate>,
    /// `None` unless the data directory is encrypted.
    keys: Option<KeyReloader>,
    /// The changed settings that wait for a restart.
    pending: Vec<&'static str>,
    /// When the configuration was last read, in microseconds since 1970.
    loaded_us: i64,
    has_failed_reload: bool,
}

impl Process {
    pub fn new(config: &Config) -> Arc<Process> {
        let started_us = MachineTime::new().unix_us();
        let memory = Some(memory::of_node(config));
        Arc::new(Process {
            settings: Arc::default(),
            forks: NodeForks::new(config),
            started_us,
            state: Mutex::new(State {
                config: Config {
                    memory,
                    ..config.clone()
                },
                certificate: None,
                keys: None,
                pending: Vec::new(),
                loaded_us: started_us,
                has_failed_reload: false,
            }),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the certificate, so that each reload reads its files again. Returns another handle to this process.
    pub fn with_certificate(self: &Arc<Self>, certificate: Option<Certificate>) -> Arc<Process> {
        self.lock().certificate = certificate;
        self.clone()
    }

    /// Becomes the host of a new control plane, and publishes the settings with which it runs.
    pub fn attach(self: &Arc<Self>, node: &Node, data_dir: &DataDir) {
        // A new control plane has no host yet.
        let _ = node.monitor.host.set(self.clone());
        let mut state = self.lock();
        if state.keys.is_none()
            && let (Some(key), Some(source)) = (data_dir.key.clone(), state.config.key.clone())
        {
            state.keys = Some(KeyReloader::new(key, source, data_dir.path.clone()));
        }
        state.config.cores = Some(node.config.cores);
        state.config.shards = Some(node.config.shards);
        self.publish(&state);
    }

    fn publish(&self, state: &State) {
        let all = reload::describe(&state.config, &state.pending);
        self.settings
            .publish(all, state.config.logging, state.loaded_us);
    }
}

impl Host for Process {
    fn reload(&self) {
        let state = &mut *self.lock();
        // The log can be rotated and the certificate renewed even while the configuration file is bad.
        log::reopen();
        if let Some(keys) = &mut state.keys {
            keys.request();
        }
        state.has_failed_reload = state.certificate.as_ref().is_some_and(|own| !own.reload());
        match reload::reload(&mut state.config) {
            Ok(pending) => {
                (state.pending, state.loaded_us) = (pending, MachineTime::new().unix_us());
                self.publish(state);
                tracing::info!("the configuration was reloaded");
            }
            Err(failure) => {
                state.has_failed_reload = true;
                tracing::error!(
                    hint = failure.hint(),
                    "the old configuration stays in use: {failure}"
                );
            }
        }
        self.forks.reload(&state.config);
    }

    fn forks(&self) -> Arc<dyn Forks> {
        self.forks.clone()
    }

    fn state(&self) -> HostState {
        let state = self.lock();
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let disk = rustix::fs::statvfs(&state.config.data_dir).ok();
        let keys = state.keys.as_ref();
        HostState {
            started_us: self.started_us,
            resident_bytes: resident_bytes(&read("/proc/self/status")),
            memory_bytes_max: memory::of_node(&state.config),
            cpu_seconds: cpu_seconds(&read("/proc/self/stat")),
            disk_bytes: disk.as_ref().map(|own| {
                (own.f_blocks.saturating_sub(own.f_bfree) + own.f_bavail)
                    .saturating_mul(own.f_frsize)
            }),
            disk_free_bytes: disk.map(|own| own.f_bavail.saturating_mul(own.f_frsize)),
            has_failed_reload: state.has_failed_reload
                || keys.is_some_and(KeyReloader::has_failed)
                || self.forks.has_outdated_key(),
            master_key: keys
                .map(KeyReloader::file)
                .map(|file| (file.master.to_string(), file.sealed_s)),
        }
    }
}

/// Reads the resident memory from the text of `/proc/self/status`.
fn resident_bytes(status: &str) -> Option<u64> {
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

/// Reads the sum of the user time and the system time from the text of `/proc/self/stat`.
fn cpu_seconds(stat: &str) -> Option<f64> {
    // They are fields 14 and 15. Field 2 is the program's name in parentheses, which may contain spaces.
    let fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    let ticks: Option<f64> = fields.map(|own| own.parse::<f64>().ok()).sum();
    Some(ticks? / TICKS_PER_SECOND)
}
