//! `ndb cluster`: creates a cluster, shows it, and changes its members.

pub mod local;
mod status;

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::{Args, Subcommand};
use nodedb_server::cluster;
use nodedb_server::data_dir::key::{Key, data_key};
use nodedb_server::log;
use nodedb_server::node::init_cluster;
use nodedb_types::role::OWNER;

use crate::key::KeyOptions;
use crate::login;

#[derive(Args)]
#[command(mut_args(|option| option.global(true)))]
pub struct Cluster {
    /// The data directory of a node. Anyone who can read it can manage the cluster
    #[arg(long, value_name = "DIR", default_value = crate::DATA_DIR, env = "NODEDB_DATA_DIR")]
    data_dir: PathBuf,
    #[command(flatten)]
    key: KeyOptions,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Run a cluster on this machine, one process per node
    Local(local::Options),
    /// Make a stopped or new data directory the first node of a cluster, and print the join token
    Init {
        /// Shards of a new data directory
        #[arg(long)]
        shards: Option<u16>,
    },
    /// Print the join token
    Token,
    /// Show the nodes, as the running node of this data directory knows them
    Status {
        /// Ask this server instead, which needs a login and a leader; NODEDB_URL is used if the data directory is no node's
        #[arg(long)]
        url: Option<String>,
    },
    /// Remove a node permanently
    Remove {
        /// The node's number
        node: u64,
    },
    /// Replace the certificates and the join token, so that removed nodes stay out, and print the new token
    RotateKeys,
    /// Transfer leadership to another node
    Transfer {
        /// The new leader's number; by default the most suitable node
        node: Option<u64>,
    },
    /// Set the superuser's password, also if it is forgotten
    Passwd,
    /// After a majority is permanently lost: make this stopped node the only node of a new cluster
    Recover {
        /// Accept the loss of commits that only the lost nodes had
        #[arg(long, required = true)]
        accept_data_loss: bool,
    },
}

pub fn run(arguments: Cluster) -> Result<()> {
    log::start(&log::LogConfig {
        level: log::LevelFilter::WARN,
        ..log::LogConfig::default()
    })?;
    let (dir, mut out) = (&arguments.data_dir, std::io::stdout());
    let options = &arguments.key;
    let unlocked = match arguments.action {
        Action::Local(_) | Action::Init { .. } | Action::Status { .. } => None,
        // The commands themselves say that it is no node's directory.
        _ if !cluster::is_member(dir) => None,
        _ => options.unlock(dir)?,
    };
    let key = data_key(unlocked.as_ref());
    match arguments.action {
        Action::Local(local) => local::run(&local, options)?,
        Action::Init { shards } => {
            print_token(&init_cluster(dir, options.secret(dir)?.as_ref(), shards)?)?
        }
        Action::Token => writeln!(out, "{}", cluster::token(dir, key)?)?,
        Action::Status { url } => status::print(dir, options, url.as_deref())?,
        Action::Remove { node } => {
            cluster::remove(dir, key, node)?;
            writeln!(out, "node {node} is removed")?;
            writeln!(
                std::io::stderr(),
                "Its data directory still has the cluster's keys. Run ndb cluster rotate-keys to replace them."
            )?;
        }
        Action::RotateKeys => rotate_keys(dir, key)?,
        Action::Transfer { node } => {
            writeln!(out, "node {} leads", cluster::transfer(dir, key, node)?)?
        }
        Action::Passwd => {
            cluster::set_password(dir, key, login::new_password(OWNER)?)?;
            writeln!(out, "the password of {OWNER} is set")?;
        }
        Action::Recover { .. } => print_token(&cluster::recover(dir, key)?)?,
    }
    Ok(())
}

/// The standard output has only the new token, for scripts.
fn rotate_keys(data_dir: &Path, key: Option<&Key>) -> Result<()> {
    let (rotation, mut notes) = (cluster::rotate_keys(data_dir, key)?, std::io::stderr());
    writeln!(std::io::stdout(), "{}", rotation.token)?;
    writeln!(
        notes,
        "The cluster has keys of generation {}. This is the new join token, and the old one no longer works.",
        rotation.generation
    )?;
    for node in rotation.waiting {
        writeln!(
            notes,
            "Node {node} has not taken the new keys yet. It does so when it has caught up."
        )?;
    }
    Ok(())
}

/// The standard output has only the token, for scripts.
fn print_token(token: &str) -> Result<()> {
    writeln!(std::io::stdout(), "{token}")?;
    writeln!(
        std::io::stderr(),
        "This is the join token. Keep it secret: a node that joins gets all data.\n\
         Start this node with ndb serve, and each new one with ndb serve --join ADDRESS:6434 --join-token TOKEN."
    )?;
    Ok(())
}
