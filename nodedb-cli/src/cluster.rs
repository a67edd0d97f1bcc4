//! `ndb cluster`: creates a cluster, shows it, and changes its members.

pub mod local;
mod split;
mod status;

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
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
    /// Remove a node permanently, and replace the cluster's keys
    Remove {
        /// The node's number
        node: u64,
        /// Keep the keys and the join token, because the node's data directory is destroyed
        #[arg(long)]
        keep_keys: bool,
    },
    /// Add or remove a Raft group
    #[command(subcommand)]
    Group(GroupAction),
    /// Make read replicas a new Raft group that takes databases along, and print its number
    Split(split::Options),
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
        /// Put this node, or a restored directory, back as its group into the cluster that has a node at this address
        #[arg(long, value_name = "ADDRESS", requires = "join_token")]
        join: Option<String>,
        /// The cluster's join token
        #[arg(
            long,
            value_name = "TOKEN",
            env = "NODEDB_JOIN_TOKEN",
            hide_env_values = true
        )]
        join_token: Option<String>,
        /// Fail unless the data is that of this group
        #[arg(long, requires = "join")]
        group: Option<u16>,
        /// After all groups are lost: make this node or restored directory group 0 again, so that the others can follow with --join
        #[arg(long, conflicts_with = "join")]
        keep_groups: bool,
        /// Leave a cluster of several groups for good, and keep only the databases of this node's group
        #[arg(long, conflicts_with_all = ["join", "keep_groups"])]
        leave: bool,
    },
}

#[derive(Subcommand)]
enum GroupAction {
    /// Add an empty group, and print its number
    Add,
    /// Remove a group that has no databases, and replace the cluster's keys
    Remove {
        /// The group's number
        group: u16,
        /// Keep the keys and the join token, because the data directories of its nodes are destroyed
        #[arg(long)]
        keep_keys: bool,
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
        Action::Recover { join: Some(_), .. }
        | Action::Recover {
            keep_groups: true, ..
        } => None,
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
        Action::Remove { node, keep_keys } => {
            cluster::remove(dir, key, node)?;
            writeln!(out, "node {node} is removed")?;
            if !keep_keys {
                rotate_after_removal(dir, key)?;
            }
        }
        Action::Group(GroupAction::Add) => {
            let group = cluster::add_group(dir, key)?;
            writeln!(out, "group {group}")?;
            writeln!(
                std::io::stderr(),
                "Start each of its nodes with ndb serve --join ADDRESS:6434 --join-token TOKEN --group {group}."
            )?;
        }
        Action::Group(GroupAction::Remove { group, keep_keys }) => {
            cluster::remove_group(dir, key, group)?;
            writeln!(out, "group {group} is removed")?;
            if !keep_keys {
                rotate_after_removal(dir, key)?;
            }
        }
        Action::Split(options) => split::run(dir, key, options)?,
        Action::RotateKeys => rotate_keys(dir, key)?,
        Action::Transfer { node } => {
            writeln!(out, "node {} leads", cluster::transfer(dir, key, node)?)?
        }
        Action::Passwd => {
            cluster::set_password(dir, key, login::new_password(OWNER)?)?;
            writeln!(out, "the password of {OWNER} is set")?;
        }
        Action::Recover {
            join: Some(address),
            join_token: Some(token),
            group,
            ..
        } => {
            let secret = options.secret(dir)?;
            let group = cluster::replace_group(dir, secret.as_ref(), (&address, &token), group)?;
            writeln!(out, "this node is now the only node of group {group}")?;
        }
        Action::Recover {
            keep_groups: true, ..
        } => {
            let token = cluster::rebuild(dir, options.secret(dir)?.as_ref())?;
            writeln!(out, "{token}")?;
            writeln!(
                std::io::stderr(),
                "This is the new join token. Start this node with ndb serve. Then put each other group back with\n\
                 ndb cluster recover --accept-data-loss --join ADDRESS:6434 --join-token TOKEN."
            )?;
        }
        Action::Recover { leave, .. } => {
            if !leave {
                cluster::check_single_group(dir, unlocked.as_ref())?;
            }
            print_token(&cluster::recover(dir, key)?)?
        }
    }
    Ok(())
}

/// Replaces the keys that the data directory of a removed node still has.
fn rotate_after_removal(data_dir: &Path, key: Option<&Key>) -> Result<()> {
    let waiting = match cluster::group(data_dir, key)? {
        0 => cluster::rotate_keys(data_dir, key).map(|rotation| {
            let groups = (rotation.waiting_groups.iter()).map(|group| format!("group {group}"));
            Vec::from_iter(rotation.waiting.iter().map(u64::to_string).chain(groups))
        }),
        _ => cluster::rotate_keys_in_group_zero(data_dir, key),
    };
    let waiting = waiting.context(
        "the keys may not be replaced; run ndb cluster rotate-keys on a remaining node of group 0",
    )?;
    let mut notes = std::io::stderr();
    writeln!(
        notes,
        "The cluster has new keys. ndb cluster token prints the new join token."
    )?;
    if !waiting.is_empty() {
        let waiting = waiting.join(", ");
        writeln!(
            notes,
            "These take the new keys when they are back: {waiting}."
        )?;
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
    for group in rotation.waiting_groups {
        writeln!(
            notes,
            "Group {group} has not taken the new keys yet. It works alone, and accepts the old token, until group 0 reaches it."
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
