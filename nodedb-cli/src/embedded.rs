//! An embedded node. The process connects to it over loopback, like any other client.

use std::path::Path;

use anyhow::Result;
use nodedb_client::Client;
use nodedb_server::data_dir::served;
use nodedb_server::log::{self, LevelFilter, LogConfig};
use nodedb_server::{Addresses, Config, Node};

use crate::serve::explained;

pub struct Embedded {
    node: Node,
    client: Client,
}

impl Embedded {
    /// Starts a node inside this process, listening on free ports of 127.0.0.1. Creates `data_dir` if it does not exist.
    pub async fn open(data_dir: &Path) -> Result<Embedded> {
        // What would be a line of a server's log is of interest here only when something is wrong.
        Embedded::start(data_dir, LevelFilter::WARN, false).await
    }

    /// Like [`Embedded::open`], but the node logs nothing and lets nobody in without a password.
    pub async fn open_private(data_dir: &Path) -> Result<Embedded> {
        Embedded::start(data_dir, LevelFilter::OFF, true).await
    }

    async fn start(
        data_dir: &Path,
        level: LevelFilter,
        requires_passwords: bool,
    ) -> Result<Embedded> {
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
        let config = Config {
            data_dir: data_dir.to_owned(),
            pg_port: 0,
            http_port: 0,
            native_port: 0,
            requires_passwords,
            ..Config::default()
        };
        let node = Node::open(&config).map_err(|failure| match served::url(data_dir) {
            Some(url) => failure.with_hint(format!(
                "A server is using the directory. Connect with ndb sql --url {url}."
            )),
            None => failure,
        })?;
        let client = Client::connect_exclusive(node.own_url()).await?;
        Ok(Embedded { node, client })
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    pub fn addresses(&self) -> Addresses {
        self.node.addresses()
    }

    /// Stops the embedded node, which ends its sessions and closes its files.
    pub fn close(self) -> Result<()> {
        drop(self.client);
        self.node.stop().map_err(|failure| explained(&failure))
    }
}
