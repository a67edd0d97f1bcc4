//! What the connections of a process share: the runtime of their tasks, and one node for each data directory.
//!
//! Each starts with its first connection and stops with its last. So a process without connections has no threads of the
//! library, and can fork. A child of any other process lacks those threads, and all its calls are refused.

mod ffi;

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Once};

use nodedb_client::Dialer;
use nodedb_server::Config;
use nodedb_server::data_dir::key::{KeySource, Secret};
use nodedb_server::embedded::{EMBEDDED_SETTINGS, EmbeddedNode};
use nodedb_types::{Failure, Result, SqlState};
use tokio::runtime::{Builder, Handle, Runtime};

use self::ffi as system;
use crate::{cannot, closed, invalid, lock, panicked};

/// The stack of the library's threads, bytes. That of a caller may be much smaller.
const STACK_BYTES: usize = 8 << 20;
/// The most threads that read and write connections.
const THREADS_MAX: usize = 4;

/// The process in which the runtime runs; 0 if there is none.
static OWNER: AtomicU32 = AtomicU32::new(0);
/// With the number of its connections.
static RUNTIME: Mutex<Option<(Runtime, usize)>> = Mutex::new(None);
/// The lock is held while a node starts or stops.
static NODES: Mutex<BTreeMap<Place, Running>> = Mutex::new(BTreeMap::new());

/// Where a node has its data.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    /// The canonical path of a data directory.
    Directory(PathBuf),
    /// Each in-memory node has a number of its own.
    Memory(u64),
}

struct Running {
    node: EmbeddedNode,
    /// Kept open, so that no other directory gets its inode number.
    directory: Option<File>,
    /// It is not among the `settings`, so that it is erased.
    passphrase: Option<Secret>,
    settings: BTreeMap<String, String>,
    connections: usize,
}

/// The option with the passphrase.
const PASSPHRASE: &str = "passphrase";

fn secret(passphrase: String) -> Result<Secret> {
    Secret::passphrase(passphrase.into_bytes())
}

impl Running {
    fn new(
        node: EmbeddedNode,
        directory: Option<File>,
        settings: &BTreeMap<String, String>,
    ) -> Result<Running> {
        let mut settings = settings.clone();
        Ok(Running {
            node,
            directory,
            passphrase: settings.remove(PASSPHRASE).map(secret).transpose()?,
            settings,
            connections: 0,
        })
    }

    /// Fails with 28P01 for another passphrase than the node's, and with 55006 for any other difference.
    fn check_same(&self, settings: &BTreeMap<String, String>) -> Result<()> {
        for (name, value) in settings {
            if let Some(own) = self.passphrase.as_ref().filter(|_| name == PASSPHRASE) {
                if secret(value.clone())? != *own {
                    let message = "the passphrase does not open the data directory";
                    return Err(Failure::new(SqlState::InvalidPassword, message));
                }
            } else if self.settings.get(name) != Some(value) {
                let message =
                    format!("the data directory is open with another value of \"{name}\"");
                return Err(Failure::new(SqlState::ObjectInUse, message));
            }
        }
        Ok(())
    }

    /// Whether `path` still names the directory that the node has opened.
    fn is_at(&self, path: &Path) -> bool {
        let identity = |metadata: Metadata| (metadata.dev(), metadata.ino());
        let opened = self
            .directory
            .as_ref()
            .and_then(|file| file.metadata().ok());
        opened.map(identity) == path.metadata().ok().map(identity)
    }
}

fn replaced() -> Failure {
    let message = "the data directory was removed or renamed while it was open";
    Failure::new(SqlState::ObjectInUse, message).with_hint("Close its connections first.")
}

/// Fails with 55000 if this process was forked from one that had open connections. It takes no lock.
pub fn check_not_forked() -> Result<()> {
    let owner = OWNER.load(Ordering::Relaxed);
    if owner == 0 || owner == std::process::id() {
        return Ok(());
    }
    let message = "the library cannot be used after a fork with open connections";
    Err(
        Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_hint("Close all connections before the fork, or start a new program."),
    )
}

/// Runs `work` on a new thread with a large stack and with signals blocked. Threads that `work` starts inherit the blocked
/// signals.
pub fn on_own_thread<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let started = thread.spawn_scoped(scope, || {
            system::block_signals();
            work()
        });
        let ended = started.map_err(|e| cannot("start a thread", &e))?.join();
        ended.unwrap_or_else(|payload| Err(panicked(&*payload)))
    })
}

/// Stops the in-memory nodes that the program has not closed, so that their memory is freed.
extern "C" fn stop_memory_nodes() {
    // A forked child must leave the nodes of its parent alone. A thread that holds the lock may never continue.
    if OWNER.load(Ordering::Relaxed) == std::process::id()
        && let Ok(mut nodes) = NODES.try_lock()
    {
        let ended: Vec<_> = nodes.extract_if(Place::Memory(0).., |_, _| true).collect();
        drop(nodes);
        for (_, open) in ended {
            // Errors are ignored, because they cannot be returned to the caller.
            let _ = on_own_thread(|| open.node.stop());
        }
    }
}

/// A handle that keeps the library's async runtime alive, as well as the embedded node if there is one. Create and drop the
/// handle inside [`on_own_thread`].
pub struct Lease {
    pub runtime: Handle,
    node: Option<Place>,
}

impl Lease {
    pub fn new() -> Result<Lease> {
        let mut shared = lock(&RUNTIME);
        let (runtime, connections) = match &mut *shared {
            Some(running) => running,
            none => {
                let processors = std::thread::available_parallelism().map_or(1, usize::from);
                let runtime = Builder::new_multi_thread()
                    .worker_threads((processors / 2).clamp(1, THREADS_MAX))
                    .thread_name("nodedb-client")
                    .thread_stack_size(STACK_BYTES)
                    .on_thread_start(system::block_signals)
                    .enable_all()
                    .build();
                none.insert((runtime.map_err(|e| cannot("start a thread", &e))?, 0))
            }
        };
        OWNER.store(std::process::id(), Ordering::Relaxed);
        *connections += 1;
        Ok(Lease {
            runtime: runtime.handle().clone(),
            node: None,
        })
    }

    /// Starts an embedded node on a data directory, or shares the node that this process already runs there.
    pub fn embed(&mut self, path: &Path, settings: &BTreeMap<String, String>) -> Result<()> {
        let mut config = configured(settings)?;
        let mut nodes = lock(&NODES);
        // The host may change its working directory later.
        config.data_dir = std::path::absolute(path).map_err(|e| cannot("use the path", &e))?;
        let canonical = || config.data_dir.canonicalize();
        let known = canonical().unwrap_or_else(|_| config.data_dir.clone());
        if nodes
            .get(&Place::Directory(known.clone()))
            .is_some_and(|open| !open.is_at(&known))
        {
            return Err(replaced());
        }
        let place = match canonical().map(Place::Directory) {
            Ok(place) if nodes.contains_key(&place) => place,
            _ => {
                let node = EmbeddedNode::open(&config).map_err(|failure| match failure.code() {
                    SqlState::ObjectInUse => failure.with_hint(
                        "One process at a time can embed a data directory. Several can share a server.",
                    ),
                    _ => failure,
                })?;
                let path = canonical().unwrap_or(known);
                // Only with the directory there does a path through a link resolve.
                let (directory, place) = (File::open(&path).ok(), Place::Directory(path));
                if nodes.contains_key(&place) {
                    node.stop()?;
                    return Err(replaced());
                }
                nodes.insert(place.clone(), Running::new(node, directory, settings)?);
                place
            }
        };
        let open = nodes.get_mut(&place).expect("it was found or inserted");
        open.check_same(settings)?;
        open.connections += 1;
        self.node = Some(place);
        Ok(())
    }

    /// Starts a new embedded node whose database lives in memory.
    pub fn embed_in_memory(&mut self, settings: &BTreeMap<String, String>) -> Result<()> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        static AT_EXIT: Once = Once::new();
        AT_EXIT.call_once(|| system::at_exit(stop_memory_nodes));
        let node = EmbeddedNode::in_memory(&configured(settings)?)?;
        let mut open = Running::new(node, None, settings)?;
        open.connections = 1;
        let place = Place::Memory(COUNT.fetch_add(1, Ordering::Relaxed));
        lock(&NODES).insert(place.clone(), open);
        self.node = Some(place);
        Ok(())
    }

    /// Returns the login secret of the embedded node, and a dialer for connecting to it. With `claims`, its sessions are
    /// restricted. Fails with 0A000 if the lease has no node.
    pub fn entrance(&self, claims: Option<&str>) -> Result<(String, Dialer)> {
        let Some(place) = &self.node else {
            return Err(Failure::unsupported("running as an end user on a server")
                .with_hint("Connect with a restricted token or a JSON Web Token."));
        };
        let nodes = lock(&NODES);
        let node = &nodes.get(place).ok_or_else(closed)?.node;
        let dialer: Dialer = match claims {
            Some(claims) => Arc::new(node.dialer_as(claims)),
            None => Arc::new(node.dialer()),
        };
        Ok((node.pass().to_owned(), dialer))
    }

    /// Creates another lease on the same runtime and the same node.
    pub fn duplicate(&self) -> Result<Lease> {
        let mut lease = Lease::new()?;
        if let Some(place) = &self.node {
            let mut nodes = lock(&NODES);
            nodes.get_mut(place).ok_or_else(closed)?.connections += 1;
            lease.node = Some(place.clone());
        }
        Ok(lease)
    }

    /// Releases this lease's hold on the embedded node. The node stops if no other lease holds it.
    pub fn release_node(&mut self) -> Result<()> {
        let Some(place) = self.node.take() else {
            return Ok(());
        };
        let mut nodes = lock(&NODES);
        // An in-memory node may have been stopped because the process exits.
        let Some(open) = nodes.get_mut(&place) else {
            return Ok(());
        };
        open.connections -= 1;
        if open.connections > 0 {
            return Ok(());
        }
        nodes.remove(&place).map_or(Ok(()), |open| open.node.stop())
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // A caller that needs the outcome has released it before.
        let _ = self.release_node();
        let mut shared = lock(&RUNTIME);
        let last = shared.take_if(|(_, connections)| {
            *connections -= 1;
            *connections == 0
        });
        if let Some(runtime) = last {
            drop(runtime);
            OWNER.store(0, Ordering::Relaxed);
        }
    }
}

fn configured(settings: &BTreeMap<String, String>) -> Result<Config> {
    let mut config = Config::default();
    for (name, value) in settings {
        // It is no setting of the server, where it would show in the process's arguments (K3).
        if name == PASSPHRASE {
            config
                .set_key(KeySource::Given(secret(value.clone())?))
                .map_err(invalid)?;
            continue;
        }
        if !EMBEDDED_SETTINGS.contains(&name.as_str()) {
            let hint = format!(
                "The options are database, passphrase, {}.",
                EMBEDDED_SETTINGS.join(", ")
            );
            return Err(invalid(format!("unknown option \"{name}\"")).with_hint(hint));
        }
        config.set(name, value, "the options")?;
    }
    Ok(config)
}
