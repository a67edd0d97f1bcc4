//! `ndb demo --cluster`: the demo on three nodes, and its question again after the leader is killed.

use std::io::{self, Write};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use nodedb_client::{Client, Value};
use nodedb_server::cluster;
use nodedb_server::data_dir::key::data_key;

use super::{PATIENCE, QUESTION, ask, data, first_text};
use crate::cluster::local::{self, Options};

/// Runs the failover demo on a local three-node cluster, with its data under `dir`. `full` is an optional folder with
/// the complete demo data set. With `check`, the demo query's results are verified by brute force.
pub async fn run(
    dir: &Path,
    key: &crate::key::KeyOptions,
    full: Option<&Path>,
    check: bool,
) -> Result<()> {
    let mut out = io::stdout();
    let mut nodes = local::start(
        &Options {
            groups: 1,
            nodes: 3,
            dir: dir.to_owned(),
            serve: Vec::new(),
        },
        key,
    )?;
    let addresses: Vec<&str> = nodes.iter().map(|node| node.get("native")).collect();
    let url = format!("ndb://{}", addresses.join(","));
    writeln!(out, "Three nodes run at {url}")?;
    let client = Client::connect(&url).await?;
    super::run(&client, full, check).await?;
    let parameters = [Value::Vector(data::queries(full)?.swap_remove(0).embedding)];
    let before = ask(&client, QUESTION, &parameters).await?;

    let unlocked = nodes[0].unlock(key.load()?.as_ref())?;
    let known = cluster::status(&nodes[0].data_dir, data_key(unlocked.as_ref()))?;
    let leader = known.iter().find(|node| node.role == "leader");
    let leader = leader.context("the cluster has no leader")?.id.to_string();
    let process = nodes.iter_mut().find(|node| node.get("node") == leader);
    process
        .context("the leader is not a node of this demo")?
        .kill()?;
    writeln!(out, "Node {leader} was the leader, and is now killed.")?;
    let killed = Instant::now();
    // The first request reports the lost connection, and the next one connects to another node.
    let after = loop {
        match ask(&client, QUESTION, &parameters).await {
            Err(_) if killed.elapsed() < PATIENCE => {}
            answer => break answer?,
        }
    };
    let seconds = killed.elapsed().as_secs_f64();
    let is_same = (before.iter().map(|row| row.values())).eq(after.iter().map(|row| row.values()));
    ensure!(is_same, "the new leader returned a different answer");
    let leader = ask(
        &client,
        "SELECT id::text FROM pg_catalog.ndb_nodes WHERE role = 'leader'",
        &[],
    )
    .await?;
    let leader = leader.first().map_or("?", first_text);
    writeln!(
        out,
        "After {seconds:.1} s node {leader} leads, and gives the same answer."
    )?;
    Ok(())
}
