//! A node as a member of a cluster, and what `ndb cluster` does with a data directory.

mod ffi;
mod files;
mod groups;
mod member;
mod ports;
mod recovery;
pub mod split;

use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use nodedb_cluster::Origin;
use nodedb_cluster::admin::{self, Founding};
use nodedb_cluster::version::{NEWEST, NodeRecord, OLDEST};
use nodedb_data::core::run::IoChoice;
use nodedb_data::inventory;
use nodedb_types::{Failure, Result, SqlState};

use crate::backup::undone;
use crate::config::Config;
use crate::data_dir::key::{self, DirectoryKey, Key, Secret};
use crate::sockets::split_port;
use crate::{data_dir, sockets};

pub use nodedb_bridge::replica::NodeInfo;
pub use nodedb_cluster::admin::{
    group, is_member, node_id, remove, rotate_keys, set_password, status, token, transfer,
};

pub use ffi::terminate;
pub use groups::{add_group, command, has_directory, remove_group, rotate_keys_in_group_zero};
pub(crate) use member::Member;
pub use recovery::{check_single_group, rebuild, replace_group};

/// Returns the highest cluster version that this process supports. `NODEDB_TEST_CLUSTER_VERSION` lowers it, also in a
/// release build, so that one binary can test a rolling upgrade.
pub(crate) fn version_max() -> Result<u16> {
    const CAP: &str = "NODEDB_TEST_CLUSTER_VERSION";
    let Ok(cap) = std::env::var(CAP) else {
        return Ok(NEWEST);
    };
    let cap = cap
        .parse()
        .ok()
        .filter(|cap| (OLDEST..=NEWEST).contains(cap));
    cap.ok_or_else(|| {
        let message = format!("{CAP} must be from {OLDEST} to {NEWEST}");
        Failure::new(SqlState::InvalidParameterValue, message)
    })
}

/// Makes a stopped node the only member of a new cluster, after its old cluster has lost its majority. Returns the new join
/// token.
pub fn recover(data_dir: &Path, key: Option<&Key>) -> Result<String> {
    node_id(data_dir, key)?;
    let _lock = data_dir::lock(data_dir)?;
    let token = admin::recover(data_dir, key)?;
    // The other nodes may have had later commits.
    undone::note(data_dir, undone::END_OF_LOG)?;
    Ok(token)
}

/// Fails with XX001 if the data directory has been part of a cluster but its `identity` file is missing. Otherwise the node
/// would start standalone, and accept writes that its cluster never sees (W4).
pub(crate) fn refuse_lost_identity(data_dir: &Path) -> Result<()> {
    if is_member(data_dir) || admin::last_port(data_dir).is_none() {
        return Ok(());
    }
    let message = format!("{}: the file is missing", identity_path(data_dir).display());
    Err(Failure::new(SqlState::DataCorrupted, message).with_hint(
        "Put the file back. Otherwise remove this node, wipe its data directory and join it again.",
    ))
}

fn identity_path(data_dir: &Path) -> PathBuf {
    data_dir.join(nodedb_cluster::FOLDER).join("identity")
}

/// Adds the node's identity to the inventory, so that a start also notices the loss of the whole Raft folder.
fn require_identity(data_dir: &Path, key: Option<&Key>) -> Result<()> {
    data_dir::with_io(IoChoice::Threads, key, async |io| {
        Ok(inventory::complete(io, data_dir, &[identity_path(data_dir)]).await?)
    })
}

/// Locks the data directory of a cluster node, and returns the lock and the key. The directory may be empty if the node is
/// about to join. It is then encrypted if there is a `secret`, whatever the other nodes are.
pub(crate) fn lock(
    config: &Config,
    secret: Option<&Secret>,
) -> Result<(File, Option<DirectoryKey>)> {
    let dir = &config.data_dir;
    if is_member(dir) || admin::is_founding(dir) && data_dir::shards(dir)?.is_some() {
        let key = DirectoryKey::unlock(dir, secret)?;
        return Ok((data_dir::lock(dir)?, key));
    }
    let lock = data_dir::open_empty(dir).map_err(|failure| match failure.code() {
        SqlState::ObjectNotInPrerequisiteState => failure.with_hint(
            "A node can join only with an empty data directory. To turn existing data into a cluster, run ndb cluster init.",
        ),
        _ => failure,
    })?;
    let key = secret.map(DirectoryKey::create);
    key::prepare(dir, key.as_ref())?;
    Ok((lock, key))
}

/// The socket on which this node listens for the other cluster nodes, and the address that they connect to.
pub(crate) struct PeerSocket {
    listener: TcpListener,
    address: String,
}

/// Binds the port on which the other nodes connect. Joins the cluster if this node is not a member yet. The first
/// node of a group gets a [`Founding`] instead, and must create its data itself.
pub(crate) fn bind_and_join(
    config: &Config,
    key: Option<&Key>,
) -> Result<(PeerSocket, Option<Founding>)> {
    let (settings, dir) = (&config.cluster, &config.data_dir);
    let bind = |port| sockets::bind(config, port, "--cluster-port");
    // If all nodes picked new ports at once, none would find another.
    let last = admin::last_port(dir).filter(|_| settings.port == 0);
    let listener = match last.and_then(|port| bind(port).ok()) {
        Some(listener) => listener,
        None => bind(settings.port)?,
    };
    let bound = sockets::address_of(&listener)?;
    let address = match &settings.advertise {
        Some(given) if split_port(given).1.is_some() => given.clone(),
        _ => advertised(config, bound)?,
    };
    let token = settings.join_token.as_deref().unwrap_or_default();
    let mut founding = None;
    match &settings.join {
        Some(_) if is_member(dir) => {
            admin::check_token(dir, key, token)?;
            let (group, given) = (group(dir, key)?, settings.group);
            // A split moves a node to another group, and leaves its options as they are.
            if given != 0 && given != group && matches!(Origin::read(dir), Ok(None)) {
                tracing::warn!(
                    group,
                    given,
                    "--group is ignored, because this node belongs to another group"
                );
            }
        }
        Some(other) => {
            tracing::info!(through = other, "joining a cluster");
            let own = NodeRecord {
                address: address.clone(),
                version: version_max()?,
                is_replica: settings.is_replica,
                ..NodeRecord::default()
            };
            founding = admin::join(dir, key, (other, token), settings.group, &own)?;
        }
        None => {}
    }
    Ok((PeerSocket { listener, address }, founding))
}

/// The address at which other machines reach a socket.
fn advertised(config: &Config, bound: SocketAddr) -> Result<String> {
    match &config.cluster.advertise {
        Some(given) => Ok(format!("{}:{}", split_port(given).0, bound.port())),
        None if bound.ip().is_unspecified() => {
            let message = format!("other nodes cannot reach this one at {}", bound.ip());
            Err(Failure::new(SqlState::InvalidParameterValue, message)
                .with_hint("Specify this machine's name or address with --advertise."))
        }
        None => Ok(bound.to_string()),
    }
}
