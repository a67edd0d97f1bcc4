//! Nodes that a command runs in its own process.
//!
//! An [`Embedded`] node has no socket, so no other user of the machine can reach it. A [`Listening`] one is for commands that
//! need PostgreSQL's protocol.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use nodedb_client::{Client, Dialer};
use nodedb_server::data_dir::key::{KeySource, Secret};
use nodedb_server::data_dir::served;
use nodedb_server::embedded::EmbeddedNode;
use nodedb_server::log::{self, LevelFilter, LogConfig};
use nodedb_server::{Addresses, Config, Node};
use nodedb_types::Failure;

use crate::serve::explained;

/// Starts the log, and returns the settings of a node in `data_dir`.
fn configure(data_dir: &Path, secret: Option<Secret>, level: LevelFilter) -> Result<Config> {
    log::start(&LogConfig {
        level,
        ..LogConfig::default()
    })
    .map_err(|failure| explained(&failure))?;
    if nodedb_server::cluster::is_member(data_dir) {
        anyhow::bail!(
            "{} belongs to a cluster\n  Start it with ndb serve, and connect with ndb sql.",
            data_dir.display()
        );
    }
    Ok(Config {
        data_dir: data_dir.to_owned(),
        key: secret.map(KeySource::Given),
        pg_port: 0,
        http_port: 0,
        native_port: 0,
        requires_passwords: true,
        ..Config::default()
    })
}

/// Adds to the failure of a start how to reach the server that has the directory open.
fn with_server(failure: Failure, data_dir: &Path) -> Failure {
    match served::url(data_dir) {
        Some(url) => failure.with_hint(format!(
            "A server is using the directory. Connect with ndb sql --url {url}."
        )),
        None => failure,
    }
}

pub struct Embedded {
    /// `None` once it is closed.
    node: Option<EmbeddedNode>,
    client: Client,
}

impl Embedded {
    /// Starts a node inside this process. Creates `data_dir` if it does not exist.
    pub async fn open(data_dir: &Path, secret: Option<Secret>) -> Result<Embedded> {
        // What would be a line of a server's log is of interest here only when something is wrong.
        let config = configure(data_dir, secret, LevelFilter::WARN)?;
        let node = EmbeddedNode::open(&config).map_err(|failure| with_server(failure, data_dir))?;
        let (url, dialer): (_, Dialer) = (
            format!("ndb://embedded/?pass={}", node.pass()),
            Arc::new(node.dialer()),
        );
        match Client::connect_in_process(&url, &dialer).await {
            Ok(client) => Ok(Embedded {
                node: Some(node),
                client,
            }),
            Err(failure) => Ok(node.stop().and(Err(failure))?),
        }
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Stops the node, which ends its sessions and closes its files.
    pub fn close(mut self) -> Result<()> {
        let stopped = self.node.take().map_or(Ok(()), EmbeddedNode::stop);
        stopped.map_err(|failure| explained(&failure))
    }
}

impl Drop for Embedded {
    fn drop(&mut self) {
        // A caller that needs the outcome uses `close`.
        let _ = self.node.take().map(EmbeddedNode::stop);
    }
}

/// A node inside this process that listens on free ports of 127.0.0.1.
pub struct Listening {
    node: Node,
    client: Client,
}

impl Listening {
    /// Starts a node that lets nobody in without a password. Creates `data_dir` if it does not exist.
    pub async fn open(
        data_dir: &Path,
        secret: Option<Secret>,
        level: LevelFilter,
    ) -> Result<Listening> {
        Listening::start(&configure(data_dir, secret, level)?).await
    }

    /// Starts a node that trusts local clients as `ndb serve` does. The caller must tell the user.
    pub async fn open_to_local_users(data_dir: &Path, secret: Option<Secret>) -> Result<Listening> {
        let config = Config {
            requires_passwords: false,
            ..configure(data_dir, secret, LevelFilter::WARN)?
        };
        Listening::start(&config).await
    }

    async fn start(config: &Config) -> Result<Listening> {
        let node = Node::open(config).map_err(|failure| with_server(failure, &config.data_dir))?;
        let client = Client::connect_exclusive(node.own_url()).await?;
        Ok(Listening { node, client })
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    pub fn addresses(&self) -> Addresses {
        self.node.addresses()
    }

    /// Returns a URL with which this process logs in as the superuser over PostgreSQL's protocol.
    pub fn postgres_url(&self) -> String {
        let (_, pass) = self.node.own_url().rsplit_once('=').unwrap_or_default();
        format!("ndb://token:{pass}@{}/nodedb", self.addresses().pg)
    }

    /// Stops the node, which ends its sessions and closes its files.
    pub fn close(self) -> Result<()> {
        drop(self.client);
        self.node.stop().map_err(|failure| explained(&failure))
    }
}
