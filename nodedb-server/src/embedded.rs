//! A node inside of another program. It has no socket for clients, so only its own process can run statements.
//!
//! A connection is a pipe in memory that carries the native protocol. The node starts no log and handles no signal.

mod memory;

use std::fs::File;
use std::sync::Arc;

use nodedb_control::worker::pool::{Pool, Purpose};
use nodedb_protocol::native;
use nodedb_protocol::shared::Listening;
use nodedb_types::{Failure, Result};
use tokio::io::DuplexStream;

use self::memory::MemoryFolder;
use crate::config::Config;
use crate::data_dir::{DataDir, random_word};
use crate::forks::NodeForks;
use crate::planes::{Planes, Setup};
use crate::process::Process;
use crate::sockets::cannot;
use crate::time::MachineTime;

/// Bytes that a connection buffers in each direction.
const PIPE_BYTES: usize = 256 << 10;

/// The settings that have an effect on an embedded node.
pub const EMBEDDED_SETTINGS: [&str; 18] = [
    "key_file",
    "key_command",
    "passphrase_file",
    "backup_key_file",
    "shards",
    "cores",
    "io",
    "memory",
    "temp_file_limit",
    "checkpoint_log",
    "backup_log",
    "extension_dir",
    "outbound_allow",
    "consumer_runners",
    "peer_port",
    "peer_relay",
    "peer_lookup",
    "peer_key_file",
];

/// A node that runs inside another program and has no listeners for clients. Shut it down with [`EmbeddedNode::stop`].
pub struct EmbeddedNode {
    planes: Planes,
    forks: Arc<NodeForks>,
    lock: File,
    pass: String,
    /// The folder of an in-memory node. It is the last field, so that it is removed after its files are closed.
    memory: Option<MemoryFolder>,
}

impl EmbeddedNode {
    /// Opens the data directory, making it if needed. Fails with 55006 if another process has it open, and with 0A000 if
    /// it belongs to a cluster.
    pub fn open(config: &Config) -> Result<EmbeddedNode> {
        if crate::cluster::is_member(&config.data_dir) {
            return Err(Failure::unsupported("embedding a node of a cluster")
                .with_hint("Start it with ndb serve, and connect with its URL."));
        }
        let setup = Setup {
            process: Process::new(config),
            config: config.clone(),
            tls: None,
            time: Arc::new(MachineTime::new()),
            is_replica: false,
        };
        let (random, processors) = ([random_word()?, random_word()?], crate::processors::count());
        let secret = config.secret()?;
        let data_dir = DataDir::open(
            &config.data_dir,
            secret.as_ref(),
            config.shards,
            processors,
            random,
        )?;
        let lock = data_dir.duplicate_lock()?;
        let mut planes = Planes::open(&setup, data_dir)?;
        let activated = planes.activate(config);
        let pass = match activated.and_then(|()| planes.node.shared().logins.pass()) {
            Ok(pass) => pass,
            Err(failure) => return planes.stop().and(Err(failure)),
        };
        planes.start_jobs();
        let forks = setup.process.forks.clone();
        forks.start(true);
        Ok(EmbeddedNode {
            planes,
            forks,
            lock,
            pass,
            memory: None,
        })
    }

    /// Starts a node with a new, empty database that lives in memory and ends with the node. `config.data_dir` is not used.
    ///
    /// Its files are in a private folder of `/dev/shm`. If the process dies, the next in-memory node of the same user removes
    /// them. Fails with 58030 if that folder cannot be made.
    pub fn in_memory(config: &Config) -> Result<EmbeddedNode> {
        let folder = MemoryFolder::create()?;
        let mut node = EmbeddedNode::open(&Config {
            data_dir: folder.data_dir(),
            // It would take up to 512 MiB of memory.
            disk_reserve: Some(0),
            ..config.clone()
        })?;
        node.memory = Some(folder);
        Ok(node)
    }

    /// Returns the secret that logs a client in to this embedded node as the superuser. It works whatever the superuser's
    /// password is.
    pub fn pass(&self) -> &str {
        &self.pass
    }

    /// Returns a function that opens a connection to this node. Once the node has stopped, that function fails with 57P01.
    pub fn dialer(&self) -> impl Fn() -> Result<DuplexStream> + Send + Sync + use<> {
        self.dialer_for(None)
    }

    /// Like [`EmbeddedNode::dialer`], for code that is not trusted. A client logs in with [`EmbeddedNode::pass`], and gets the
    /// restricted session of an end user, which it cannot leave.
    ///
    /// `claims` is a JSON object with at least `role`, such as `{"role": "app_user", "sub": "ada"}`. The first request fails with
    /// 22023 if there is no such role, and with 28000 if it is a superuser.
    pub fn dialer_as(
        &self,
        claims: &str,
    ) -> impl Fn() -> Result<DuplexStream> + Send + Sync + use<> {
        self.dialer_for(Some(claims.into()))
    }

    fn dialer_for(
        &self,
        claims: Option<Arc<str>>,
    ) -> impl Fn() -> Result<DuplexStream> + Send + Sync + use<> {
        let pool: Pool = self.planes.pool.clone();
        move || {
            let (client, server) = tokio::io::duplex(PIPE_BYTES);
            let claims = claims.clone();
            pool.submit_as(
                Purpose::Login,
                Box::new(|worker| Box::pin(native::serve_as(server.into(), worker, claims))),
            )?;
            Ok(client)
        }
    }

    /// Shuts the node down: ends its sessions, closes its files and unlocks its data directory. The data of an in-memory
    /// node is discarded.
    pub fn stop(self) -> Result<()> {
        self.forks.stop();
        let stopped = self.planes.stop();
        // A forked child shares the lock, and would keep it after this process has closed the file.
        let unlocked = self.lock.unlock();
        stopped.and(unlocked.map_err(|e| cannot("cannot unlock the data directory", &e)))
    }
}
