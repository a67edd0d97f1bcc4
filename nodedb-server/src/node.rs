//! A node of this process: alone, or as a member of a cluster.
//!
//! [`Node::open`] locks the data directory, binds the sockets and starts the planes. Only then does it accept clients
//! and start the jobs. [`Node::stop`] does the reverse. Dropping a node stops it.

use std::path::Path;
use std::sync::Arc;

use nodedb_cluster::admin::{self, is_member};
use nodedb_control::worker::pool::Pool;
use nodedb_protocol::shared::Listening;
use nodedb_transaction::node::monitor::Host;
use nodedb_types::{Failure, Result, SqlState, limits};

use crate::certificate::Certificate;
use crate::cluster::{self, Member};
use crate::config::Config;
use crate::data_dir::key::{DirectoryKey, KeySource, Secret, data_key};
use crate::data_dir::served::Served;
use crate::data_dir::{self, DataDir, random_word};
use crate::planes::{self, Planes, Setup};
use crate::process::Process;
use crate::sockets::{Addresses, Sockets};
use crate::time::MachineTime;
use crate::unix_socket::UnixSocket;

/// A NodeDB node that runs in this process.
pub struct Node {
    addresses: Addresses,
    own_url: String,
    process: Arc<Process>,
    running: Option<Running>,
    served: Option<Served>,
}

enum Running {
    /// The socket is kept because its file is removed when it is dropped.
    Alone(Box<Planes>, Option<UnixSocket>),
    Member(Member),
}

impl Node {
    /// Opens the data directory, creating it if needed, and starts serving. Returns once the node accepts connections. In a
    /// cluster, clients may still have to wait for a leader.
    pub fn open(config: &Config) -> Result<Node> {
        let node = Node::open_without_forks(config)?;
        node.process.forks.start(false);
        Ok(node)
    }

    fn open_without_forks(config: &Config) -> Result<Node> {
        let mut setup = Setup {
            config: config.clone(),
            tls: None,
            process: Process::new(config),
            time: Arc::new(MachineTime::new()),
            is_replica: config.cluster.join.is_some() || cluster::is_member(&config.data_dir),
        };
        let secret = config.secret()?;
        if setup.is_replica {
            // A bad key file must not show only when this node is elected.
            config.peers.private_key()?;
            let (mut lock, mut key) = cluster::lock(config, secret.as_ref())?;
            let sockets = Sockets::bind(config)?;
            let (peers, founding) = cluster::bind_and_join(config, data_key(key.as_ref()))?;
            if let Some(founding) = founding {
                drop(lock);
                create_data(&config.data_dir, secret.as_ref(), config.shards)?;
                key = DirectoryKey::unlock(&config.data_dir, secret.as_ref())?;
                lock = data_dir::lock(&config.data_dir)?;
                admin::found(&config.data_dir, data_key(key.as_ref()), founding)?;
            }
            let certificate = Certificate::open(config, &config.data_dir)?;
            setup.tls = certificate.as_ref().map(|known| known.tls.clone());
            let addresses = sockets.addresses;
            return Ok(Node {
                addresses,
                own_url: format!("ndb://{}", addresses.native),
                process: setup.process.with_certificate(certificate),
                running: Some(Running::Member(Member::start(
                    setup, lock, key, sockets, peers,
                )?)),
                served: Served::publish(&config.data_dir, &addresses.url()),
            });
        }
        cluster::refuse_lost_identity(&config.data_dir)?;
        if config.cluster.is_replica {
            let message = "a read replica needs a cluster";
            return Err(Failure::new(SqlState::InvalidParameterValue, message)
                .with_hint("Specify --join and --join-token together with --no-vote."));
        }
        if config.cluster.group != 0 {
            let message = "a group needs a cluster";
            return Err(Failure::new(SqlState::InvalidParameterValue, message)
                .with_hint("Specify --join and --join-token together with --group."));
        }
        let random = [random_word()?, random_word()?];
        let processors = crate::processors::count();
        let data_dir = DataDir::open(
            &config.data_dir,
            secret.as_ref(),
            config.shards,
            processors,
            random,
        )?;
        let sockets = Sockets::bind(config)?;
        let certificate = Certificate::open(config, &data_dir.path)?;
        setup.tls = certificate.as_ref().map(|known| known.tls.clone());
        let mut planes = Planes::open(&setup, data_dir)?;
        let mut serve = || {
            planes.activate(config)?;
            if let Some(password) = planes::superuser_password(config)? {
                planes.set_superuser_password(password)?;
            }
            let logins = &planes.node.shared().logins;
            let password = config.forks.source_password.clone();
            if password.is_some() || config.forks.source_superusers.is_some() {
                logins.replace_superuser_password(&planes.node, password);
            }
            if let Some(roles) = &config.forks.source_superusers {
                logins.admit_only(roles);
            }
            if let Some(present) = &config.forks.source_logins {
                crate::forks::logins::follow_source(&planes.node, &config.data_dir, present)?;
            }
            planes::check_listen(config, &planes.node)?;
            planes.backups.start_archive(None)?;
            sockets.serve(&planes.pool, &planes.node)?;
            planes.node.shared().logins.pass()
        };
        let pass = match serve() {
            Ok(pass) => pass,
            Err(failure) => return planes.stop().and(Err(failure)),
        };
        planes.start_jobs();
        planes::log_start(config, &planes.layout, sockets.addresses);
        Ok(Node {
            addresses: sockets.addresses,
            own_url: format!("ndb://{}?pass={pass}", sockets.addresses.native),
            process: setup.process.with_certificate(certificate),
            running: Some(Running::Alone(Box::new(planes), sockets.unix)),
            served: Served::publish(&config.data_dir, &sockets.addresses.url()),
        })
    }

    /// Returns a URL that lets this process connect to its standalone node without a password.
    pub fn own_url(&self) -> &str {
        &self.own_url
    }

    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Returns the workers of a node that is not in a cluster. Tests use them to block a thread.
    pub fn workers(&self) -> Option<&Pool> {
        match &self.running {
            Some(Running::Alone(planes, _)) => Some(&planes.pool),
            _ => None,
        }
    }

    /// Returns the node's id and the address at which the other nodes reach it. Returns `None` if the node is not in a
    /// cluster.
    pub fn membership(&self) -> Option<(u64, &str)> {
        match &self.running {
            Some(Running::Member(member)) => Some((member.id, &member.address)),
            _ => None,
        }
    }

    /// Returns the node's Raft group. It is 0 if the node is not in a cluster.
    pub fn group(&self) -> u16 {
        match &self.running {
            Some(Running::Member(member)) => member.group,
            _ => 0,
        }
    }

    /// Completes when a cluster node has stopped by itself, for example because it was removed. [`Node::stop`] then returns
    /// the reason.
    pub async fn has_ended(&self) {
        match &self.running {
            Some(Running::Member(member)) => member.has_ended().await,
            _ => std::future::pending().await,
        }
    }

    /// Reads the configuration file, the TLS certificate and the master keys again, and reopens the log file. What cannot be
    /// used is logged, and changes nothing. The keys are read in the background.
    pub fn reload(&self) {
        self.process.reload();
    }

    /// Stops the node: ends the sessions, lets the cores finish their work, and releases the data directory's lock. A
    /// leader hands over its leadership.
    pub fn stop(mut self) -> Result<()> {
        self.served = None;
        self.process.forks.stop();
        self.running.take().map_or(Ok(()), Running::stop)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.served = None;
        self.process.forks.stop();
        // A caller that needs the outcome uses `stop`.
        let _ = self.running.take().map(Running::stop);
    }
}

impl Running {
    fn stop(self) -> Result<(), Failure> {
        tracing::info!("the server is stopping");
        let end = match self {
            Running::Alone(planes, socket) => {
                drop(socket);
                planes.stop()
            }
            Running::Member(member) => member.stop(),
        };
        match &end {
            Ok(()) => tracing::info!("the server has stopped"),
            Err(failure) => tracing::error!("the server has stopped: {failure}"),
        }
        end
    }
}

/// Turns a data directory into the only node of a new cluster, and returns the join token. A missing directory is created
/// with `shards` shards. Fails with 55006 if a server has the directory open, and with 55000 if it already belongs to a
/// cluster.
pub fn init_cluster(
    data_dir: &Path,
    secret: Option<&Secret>,
    shards: Option<u16>,
) -> Result<String> {
    let allowed = limits::SHARDS_MIN..=limits::SHARDS_MAX;
    if shards.is_some_and(|count| !count.is_power_of_two() || !allowed.contains(&count)) {
        let message = "shards must be a power of two from 4 to 256";
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    if !is_member(data_dir) {
        create_data(data_dir, secret, shards)?;
    }
    let key = DirectoryKey::unlock(data_dir, secret)?;
    let _lock = data_dir::lock(data_dir)?;
    admin::init(data_dir, data_key(key.as_ref()), cluster::version_max()?)
}

/// Creates, converts or recovers a data directory. Other nodes then copy a complete database.
fn create_data(data_dir: &Path, secret: Option<&Secret>, shards: Option<u16>) -> Result<()> {
    let config = Config {
        data_dir: data_dir.to_owned(),
        key: secret.cloned().map(KeySource::Given),
        shards,
        pg_port: 0,
        http_port: 0,
        native_port: 0,
        requires_passwords: true,
        ..Config::default()
    };
    Node::open(&config)?.stop()
}
