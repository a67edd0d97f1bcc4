//! Forks: writable copies of the node, each with a data directory and a child process of its own.
//!
//! `docs/internals/forks.md` has the invariants F1 to F5. The list of forks is here, and belongs to the process: it outlives
//! the planes of a cluster node. Three kinds of threads share it:
//!
//! * **Workers** list the forks, and reserve one for a statement. So nothing waits for a disk or a process under its lock.
//! * One thread for each reservation copies, resets or drops that fork (`work`).
//! * The **supervisor** starts those threads and the processes, stops the processes while the disk is low, and drops expired
//!   forks (`supervisor`).

mod child;
mod ffi;
mod folder;
pub(crate) mod isolation;
pub(crate) mod logins;
mod record;
mod supervisor;
mod work;

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use nodedb_bridge::clock::TimeSource;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::forks::{Change, Fork, Forks, Request, Work, owns};
use nodedb_transaction::shutdown;
use nodedb_types::{Failure, Result, RoleId, SqlState};

pub use child::Handover;

use self::folder::Folder;
use self::record::Record;
use self::supervisor::{Job, Process, Supervisor};
use self::work::{Reservation, Reserved};
use crate::backup::NodeBackups;
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::data_dir::key::{DirectoryKey, is_key_of};
use crate::sockets::split_port;
use crate::time::MachineTime;

/// An embedded node has no port range to limit its forks (B1).
const EMBEDDED_FORKS_MAX: usize = 100;

const FOREIGN: &str = "it is damaged, or has another source or another data key";

/// The forks of the node in this process.
pub(crate) struct NodeForks {
    folder: Folder,
    time: MachineTime,
    state: Mutex<State>,
}

struct State {
    /// The source's configuration, as of the last reload.
    config: Config,
    /// The name at which clients reach the forks, as a URL has it.
    host: String,
    /// An embedded node only makes the directories.
    is_embedded: bool,
    /// `None` until the first planes are open.
    source: Option<Source>,
    forks: BTreeMap<String, Entry>,
    /// The lock of a folder outside of the data directory, or why the folder cannot be used.
    folder_lock: Result<Option<File>>,
    /// The port that was given out last.
    last_port: u16,
    supervisor: Supervisor,
    /// The work for which the supervisor has not started a thread yet. Each has a reservation, which bounds them.
    queued: Vec<Job>,
}

/// The newest planes of the node. They may have been closed.
#[derive(Clone)]
struct Source {
    node: Weak<Node>,
    backups: Weak<NodeBackups>,
    /// The database id, as the manifest has it.
    database: String,
    key: Option<DirectoryKey>,
}

#[derive(Default)]
struct Entry {
    record: Record,
    /// Whether the record is unreadable, or the fork has another source or data key. Such a fork can only be dropped, by a superuser.
    is_foreign: bool,
    reserved: Option<Reserved>,
    process: Process,
}

impl Entry {
    fn is_copying(&self) -> bool {
        let change = self.reserved.as_ref().map(|own| own.change);
        matches!(change, Some(Change::Create { .. } | Change::Reset))
    }
}

/// The host in the URLs of forks.
fn host(config: &Config) -> String {
    if let Some(given) = &config.cluster.advertise {
        return split_port(given).0.to_owned();
    }
    if !config.listen.is_unspecified() {
        return split_port(&SocketAddr::new(config.listen, 0).to_string())
            .0
            .to_owned();
    }
    let named = config.proxies.get().host_names().first().cloned();
    let of_machine = || std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    let name = named.or_else(of_machine).map(|name| name.trim().to_owned());
    name.unwrap_or_else(|| "localhost".to_owned())
}

impl NodeForks {
    pub fn new(config: &Config) -> Arc<NodeForks> {
        Arc::new(NodeForks {
            folder: Folder::new(config),
            time: MachineTime::new(),
            state: Mutex::new(State {
                config: config.clone(),
                host: host(config),
                is_embedded: false,
                source: None,
                forks: BTreeMap::new(),
                folder_lock: Ok(None),
                last_port: 0,
                supervisor: Supervisor::default(),
                queued: Vec::new(),
            }),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_us(&self) -> i64 {
        self.time.unix_us()
    }

    /// Makes new planes the source of further forks. The first call reads the folder. A failure there only makes the
    /// statements on forks fail (N1).
    pub fn attach(&self, node: &Arc<Node>, backups: &Arc<NodeBackups>, data_dir: &DataDir) {
        let source = Source {
            node: Arc::downgrade(node),
            backups: Arc::downgrade(backups),
            database: data_dir.manifest.database.clone(),
            key: data_dir.key.clone(),
        };
        // No client is admitted before the first call has ended, so no worker waits for it.
        let mut state = self.lock();
        if state.source.replace(source).is_none() {
            let loaded = self.load(&mut state, data_dir);
            state.folder_lock = loaded.inspect_err(|failure| {
                tracing::error!(hint = failure.hint(), "forks cannot be used: {failure}");
            });
        }
    }

    fn load(&self, state: &mut State, data_dir: &DataDir) -> Result<Option<File>> {
        let is_outside = state.config.forks.dir.is_some();
        let lock = is_outside.then(|| self.folder.lock(&data_dir.path));
        let lock = lock.transpose()?;
        for name in self.folder.recover()? {
            let dir = self.folder.of(&name);
            // The nodes of a cluster have one database id, but each has its own data key.
            let record = Record::read(&dir)
                .filter(|own| own.source == data_dir.manifest.database)
                .filter(|_| is_key_of(&dir, data_dir.key.as_ref()));
            let entry = Entry {
                is_foreign: record.is_none(),
                record: record.unwrap_or_else(|| Record {
                    owner: RoleId::OWNER.0,
                    ..Record::default()
                }),
                ..Entry::default()
            };
            state.forks.insert(name, entry);
        }
        Ok(lock)
    }

    /// Takes over a reloaded configuration. Running forks read their certificate again, and get the other settings at their
    /// next start.
    pub fn reload(&self, config: &Config) {
        let (config, host) = (config.clone(), host(config));
        let mut state = self.lock();
        (state.config, state.host) = (config, host);
        (state.forks.values_mut()).for_each(|entry| entry.process.reload());
    }

    /// Whether the directory of a fork could not be given the present master key.
    pub fn has_outdated_key(&self) -> bool {
        (self.lock().forks.values()).any(|entry| entry.process.has_outdated_key)
    }

    fn describe(&self, state: &State, name: &str, entry: &Entry) -> Fork {
        let (record, host) = (&entry.record, &state.host);
        let is_local = state.config.listen.is_loopback();
        let scheme = if is_local { "http" } else { "https" };
        let listeners = |port: u16| {
            let http_url = format!("{scheme}://{host}:{}/", u32::from(port) + 1);
            (format!("{host}:{port}"), http_url)
        };
        let error = if entry.is_foreign {
            Some(FOREIGN.to_owned())
        } else if record.port.is_some() && !state.is_embedded && state.port_of(entry).is_none() {
            Some("its ports are not among those of fork_ports".to_owned())
        } else {
            entry.process.error()
        };
        Fork {
            name: name.to_owned(),
            owner: RoleId(record.owner),
            state: match entry.reserved.as_ref().map(|own| own.change) {
                Some(Change::Create { .. }) => "creating",
                Some(Change::Reset) => "resetting",
                Some(Change::Drop) => "dropping",
                Some(Change::Renew { .. }) | None => entry.process.state(),
            },
            listeners: record.port.filter(|_| !state.is_embedded).map(listeners),
            directory: self.folder.of(name),
            copied: record.copied(),
            expires_us: record.expires_us,
            error,
            process_id: entry.process.id(),
        }
    }
}

fn too_many(message: String) -> Failure {
    Failure::new(SqlState::ConfigurationLimitExceeded, message)
        .with_hint("Drop a fork. The view ndb_forks lists them.")
}

impl State {
    /// The port at which a fork is served, if this server serves it.
    fn port_of(&self, entry: &Entry) -> Option<u16> {
        let ports = self.config.forks.ports.filter(|_| !self.is_embedded)?;
        entry.record.port.filter(|port| ports.has_pair(*port))
    }

    /// Checks that a role may have another fork, and chooses its ports. The fork of an embedded node gets none.
    fn admit(&mut self, payer: Option<u32>) -> Result<Option<u16>> {
        if self.is_embedded {
            let message = format!("an embedded node has at most {EMBEDDED_FORKS_MAX} forks");
            let has_room = self.forks.len() < EMBEDDED_FORKS_MAX;
            return has_room.then_some(None).ok_or_else(|| too_many(message));
        }
        let Some(ports) = self.config.forks.ports else {
            let message = "this server has no ports for forks";
            return Err(
                Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                    .with_hint("Start it with --fork-ports, such as --fork-ports 7000-7019."),
            );
        };
        // One role cannot take all ports (B2).
        let share = ports.pairs().count().div_ceil(2);
        let records = || self.forks.values().map(|entry| &entry.record);
        if payer.is_some() && records().filter(|own| own.payer == payer).count() >= share {
            return Err(too_many(format!(
                "the limit of forks for one role is {share}"
            )));
        }
        let is_free = |port: &u16| {
            let can_bind = |port| TcpListener::bind((self.config.listen, port)).is_ok();
            records().all(|own| own.port.is_none_or(|used| used.abs_diff(*port) > 1))
                && can_bind(*port)
                && can_bind(*port + 1)
        };
        // The ports are used in turn, so that the URL of a dropped fork does not lead to another one soon.
        let later = ports.pairs().filter(|port| *port > self.last_port);
        let earlier = ports.pairs().filter(|port| *port <= self.last_port);
        let port = later.chain(earlier).find(is_free);
        self.last_port = port.ok_or_else(|| too_many("no ports are free for a fork".to_owned()))?;
        Ok(port)
    }

    /// Fails unless a request may change a fork that exists.
    fn check_change(
        &self,
        Request {
            name, by, change, ..
        }: &Request,
        now_us: i64,
    ) -> Result<()> {
        let is_drop = matches!(change, Change::Drop);
        // Resets must not keep an expired fork reserved, and so alive (F5).
        let has_expired = |own: &Entry| own.record.expires_us.is_some_and(|us| us <= now_us);
        let entry = self.forks.get(name);
        let Some(entry) = entry.filter(|own| is_drop || !has_expired(own)) else {
            let message = format!("fork \"{name}\" does not exist");
            return Err(Failure::new(SqlState::UndefinedObject, message));
        };
        if !owns(by, RoleId(entry.record.owner)) {
            let message = format!("must be owner of fork {name}");
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        if entry.reserved.is_some() && !is_drop {
            let message = format!("fork \"{name}\" is being changed by another statement");
            return Err(Failure::new(SqlState::ObjectInUse, message));
        }
        if entry.is_foreign && !is_drop {
            let message = format!("fork \"{name}\" can only be dropped: {FOREIGN}");
            return Err(Failure::new(
                SqlState::ObjectNotInPrerequisiteState,
                message,
            ));
        }
        Ok(())
    }
}

impl Forks for NodeForks {
    fn list(&self) -> Vec<Fork> {
        let state = self.lock();
        let forks = state.forks.iter();
        forks
            .map(|(name, entry)| self.describe(&state, name, entry))
            .collect()
    }

    fn reserve(self: Arc<Self>, request: Request) -> Result<Work> {
        let mut state = self.lock();
        state.folder_lock.as_ref().map_err(Failure::clone)?;
        let source = state.source.as_ref().ok_or_else(shutdown::stopping)?;
        let (database, name) = (source.database.clone(), &request.name);
        self.supervise(&mut state)?;
        if let Change::Create { .. } = request.change {
            if state.forks.contains_key(name) {
                let message = format!("fork \"{name}\" already exists");
                return Err(Failure::new(SqlState::DuplicateObject, message));
            }
            let payer = request.payer.map(|role| role.0);
            let record = Record {
                payer,
                source: database,
                owner: request.by.role.0,
                port: state.admit(payer)?,
                ..Record::default()
            };
            let entry = Entry {
                record,
                ..Entry::default()
            };
            state.forks.insert(name.clone(), entry);
        } else {
            state.check_change(&request, self.now_us())?;
        }
        let entry = state.forks.get_mut(name).expect("it was found or added");
        if entry.reserved.is_some() {
            return Ok(work::drop_afterwards(self.clone(), request));
        }
        if let Change::Renew { valid_us } = request.change {
            work::check_renewal(&entry.record, &request.by, self.now_us() + valid_us)?;
        }
        Ok(Reservation::new(&self, name, entry, request.change).into_work())
    }
}
