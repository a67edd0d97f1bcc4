//! `ndb cluster local`: a cluster on this machine, for trying and testing.
//!
//! Each node is a process of `ndb serve`, with the folder `nodeN` and the log `nodeN.log`. Outside of group 0, these names
//! begin with `groupG-`.

use std::fs::{self, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;
use nodedb_server::cluster;
use nodedb_server::data_dir::key::{DirectoryKey, Secret, data_key};
use nodedb_server::node::init_cluster;
use tokio::signal::unix::{SignalKind, signal};

use crate::key::KeyOptions;

/// How long the nodes may take to elect a leader and to catch up with it.
const START_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

#[derive(Args)]
pub struct Options {
    /// Nodes to run in each group
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub nodes: u8,
    /// Raft groups to run
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub groups: u16,
    /// Folder for their data and logs; an existing cluster in it is restarted
    #[arg(long, value_name = "DIR", default_value = "ndb-cluster")]
    pub dir: PathBuf,
    /// More arguments of ndb serve for each node, after --
    #[arg(last = true)]
    pub serve: Vec<String>,
}

/// A node's process. Dropping it stops the node.
pub struct Process {
    pub data_dir: PathBuf,
    /// The line in which it has named its addresses.
    ready: String,
    child: Child,
}

impl Process {
    /// Returns the data key of the node's directory, if that is encrypted.
    pub fn unlock(&self, secret: Option<&Secret>) -> Result<Option<DirectoryKey>> {
        Ok(DirectoryKey::unlock(&self.data_dir, secret)?)
    }

    /// `join` has the address of another node and the token.
    fn start(
        options: &Options,
        key: &KeyOptions,
        (group, number): (u16, u8),
        join: Option<[&str; 2]>,
    ) -> Result<Process> {
        let data_dir = folder(&options.dir, group, number);
        let log = data_dir.with_extension("log");
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("serve").arg("--data-dir").arg(&data_dir);
        key.pass_to(&mut command);
        for port in [
            "--pg-port",
            "--http-port",
            "--native-port",
            "--cluster-port",
        ] {
            command.args([port, "0"]);
        }
        if let Some([address, token]) = join {
            // Other users can read a process's arguments.
            command
                .args(["--join", address, "--group", &group.to_string()])
                .env("NODEDB_JOIN_TOKEN", token);
        }
        let errors = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(&log)?;
        command
            .args(&options.serve)
            .stdin(Stdio::null())
            .stderr(errors);
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let mut ready = String::new();
        BufReader::new(child.stdout.take().context("no output")?).read_line(&mut ready)?;
        if ready.is_empty() {
            child.wait()?;
            let said = fs::read_to_string(&log).unwrap_or_default();
            let why = said.rsplit_once("ndb: ").map_or(&*said, |(_, why)| why);
            bail!("node {number} has not started: {}", why.trim_end());
        }
        Ok(Process {
            data_dir,
            ready,
            child,
        })
    }

    /// Returns the value of a `name=value` field, such as `pg`, from the first line that the node's process has printed.
    pub fn get(&self, name: &str) -> &str {
        let mut pairs = self
            .ready
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        pairs
            .find(|(known, _)| *known == name)
            .map_or("", |(_, value)| value)
    }

    /// Kills the process, which simulates a crash.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    fn terminate(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            nodedb_server::cluster::terminate(&self.child);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.terminate();
        // Its log says how it has ended.
        let _ = self.child.wait();
    }
}

fn folder(dir: &Path, group: u16, number: u8) -> PathBuf {
    match group {
        0 => dir.join(format!("node{number}")),
        _ => dir.join(format!("group{group}-node{number}")),
    }
}

/// Starts the nodes, and waits until each group has a leader and all its nodes vote.
pub fn start(options: &Options, key: &KeyOptions) -> Result<Vec<Process>> {
    let secret = key.load()?;
    nodedb_files::modes::create_folders(&options.dir)
        .with_context(|| format!("cannot create {}", options.dir.display()))?;
    let is_member =
        |&(group, number): &(u16, u8)| cluster::is_member(&folder(&options.dir, group, number));
    let places = |groups: u16, nodes: u8| {
        (0..groups).flat_map(move |group| (1..=nodes).map(move |number| (group, number)))
    };
    if !places(1, 9).any(|place| is_member(&place)) {
        init_cluster(&folder(&options.dir, 0, 1), secret.as_ref(), None)?;
    }
    // The nodes that exist come first, because a new one needs their majority.
    let members = places(9, 9).filter(is_member);
    let mut nodes: Vec<Process> = members
        .map(|place| Process::start(options, key, place, None))
        .collect::<Result<_>>()?;
    let (first, address) = (nodes[0].data_dir.clone(), nodes[0].get("peer").to_owned());
    let unlocked = nodes[0].unlock(secret.as_ref())?;
    let first_key = data_key(unlocked.as_ref());
    let token = cluster::token(&first, first_key)?;
    for place in places(options.groups, options.nodes).filter(|place| !is_member(place)) {
        let group = place.0;
        if group > 0 && !(1..=9).any(|number| is_member(&(group, number))) {
            wait_until_settled(options, &nodes, secret.as_ref())?;
            let added = cluster::add_group(&first, first_key)?;
            if added != group {
                cluster::remove_group(&first, first_key, added)?;
                bail!(
                    "group {group} of this cluster is not in {}",
                    options.dir.display()
                );
            }
        }
        nodes.push(Process::start(
            options,
            key,
            place,
            Some([&address, &token]),
        )?);
    }
    wait_until_settled(options, &nodes, secret.as_ref())?;
    Ok(nodes)
}

fn wait_until_settled(options: &Options, nodes: &[Process], secret: Option<&Secret>) -> Result<()> {
    let began = Instant::now();
    for node in nodes {
        let unlocked = node.unlock(secret)?;
        let (dir, key) = (&node.data_dir, data_key(unlocked.as_ref()));
        let group = node.get("group");
        let own = Vec::from_iter(nodes.iter().filter(|other| other.get("group") == group));
        // A new group serves nothing until it has the directory.
        let has_directory = || group.is_empty() || cluster::has_directory(dir, key);
        while !is_settled(&cluster::status(dir, key)?, &own) || !has_directory() {
            if began.elapsed() > START_MAX {
                bail!(
                    "the cluster has no leader; see the logs in {}",
                    options.dir.display()
                );
            }
            // reason: an election takes a while.
            std::thread::sleep(POLL);
        }
    }
    Ok(())
}

fn is_settled(known: &[cluster::NodeInfo], nodes: &[&Process]) -> bool {
    let is_voter = |node: &&Process| {
        let mut healthy = known
            .iter()
            .filter(|n| n.role != "learner" && n.problem.is_none());
        healthy.any(|n| n.id.to_string() == node.get("node"))
    };
    known.iter().any(|node| node.role == "leader") && nodes.iter().all(is_voter)
}

/// Runs until SIGINT or SIGTERM, or until no node is left.
pub fn run(options: &Options, key: &KeyOptions) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut exits = signal(SignalKind::child())?;
        let mut nodes = start(options, key)?;
        let mut out = std::io::stdout();
        for node in &nodes {
            let is_address = |pair: &&str| pair.contains('=') && !pair.starts_with("node=");
            let addresses: Vec<&str> = node.ready.split_whitespace().filter(is_address).collect();
            let (id, pid) = (node.get("node"), node.child.id());
            writeln!(out, "ready node={id} pid={pid} {}", addresses.join(" "))?;
        }
        while !nodes.is_empty() {
            tokio::select! {
                _ = interrupt.recv() => break,
                _ = terminate.recv() => break,
                _ = exits.recv() => nodes.retain_mut(|node| {
                    let Ok(Some(status)) = node.child.try_wait() else { return true };
                    // The other nodes go on whether or not anybody reads this.
                    let _ = writeln!(std::io::stderr(), "node {} has ended: {status}", node.get("node"));
                    false
                }),
            }
        }
        nodes.iter_mut().for_each(Process::terminate);
        Ok(())
    })
}
