//! `ndb cluster status`: the nodes of a cluster, from the node of a data directory or from a URL.

use std::io::Write;
use std::path::Path;

use anyhow::{Result, ensure};
use comfy_table::{Table, presets};
use nodedb_server::cluster::{self, NodeInfo};
use nodedb_server::data_dir::key::data_key;
use nodedb_types::Value;

use crate::key::KeyOptions;
use crate::login;

const HEADER: [&str; 12] = [
    "id", "role", "pg", "http", "native", "peer", "lag", "version", "active", "max", "keys",
    "problem",
];
/// The columns of [`HEADER`].
const QUERY: &str = "SELECT id, role, pg, http, native, peer, lag_seconds, version, active_version, max_version, \
    key_generation, problem FROM pg_catalog.ndb_nodes ORDER BY id";

const GROUP_QUERY: &str =
    "SELECT raft_group FROM pg_catalog.ndb_databases WHERE name = current_database()";

pub fn print(data_dir: &Path, key: &KeyOptions, url: Option<&str>) -> Result<()> {
    let url = login::chosen_url(url).filter(|_| url.is_some() || !cluster::is_member(data_dir));
    let (rows, group, has_leader) = match url {
        Some(url) => {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let (rows, group) = runtime.block_on(rows_at(&url))?;
            (rows, group, true)
        }
        None => {
            let key = cluster::is_member(data_dir).then(|| key.unlock(data_dir));
            let key = key.transpose()?.flatten();
            let nodes = cluster::status(data_dir, data_key(key.as_ref()))?;
            // A node that does not answer has no lag.
            let has_leader = nodes
                .iter()
                .any(|node| node.role == "leader" && node.lag_seconds.is_some());
            let group = cluster::group(data_dir, data_key(key.as_ref()))?;
            (
                nodes.into_iter().map(row).collect(),
                group.into(),
                has_leader,
            )
        }
    };
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_header(HEADER)
        .add_rows(rows);
    writeln!(std::io::stdout(), "{}", table.trim_fmt())?;
    if group != 0 {
        writeln!(std::io::stderr(), "these are the nodes of group {group}")?;
    }
    if !has_leader {
        writeln!(std::io::stderr(), "the cluster has no leader")?;
    }
    Ok(())
}

fn seconds(lag: f64) -> String {
    format!("{lag:.3} s")
}

/// Returns the nodes of the group that serves the URL's database, and the number of that group.
async fn rows_at(url: &str) -> Result<(Vec<Vec<String>>, i32)> {
    let client = login::connect(url).await?;
    let rows = client.sql(QUERY, &[]).await?.collect().await?;
    ensure!(
        !rows.is_empty(),
        "the server at {} is not part of a cluster",
        client.server()
    );
    let cell = |value: &Value| match value {
        Value::Text(text) => text.clone(),
        Value::Int4(number) => number.to_string(),
        Value::Int8(number) => number.to_string(),
        Value::Float8(lag) => seconds(*lag),
        _ => String::new(),
    };
    let nodes = Vec::from_iter(
        rows.iter()
            .map(|row| row.values().iter().map(cell).collect()),
    );
    // An older release has no groups, and no such view.
    let placed = async { client.sql(GROUP_QUERY, &[]).await?.collect().await };
    let placed = placed.await.unwrap_or_default();
    match placed.first().and_then(|row| row.values().first()) {
        Some(Value::Int4(group)) => Ok((nodes, *group)),
        _ => Ok((nodes, 0)),
    }
}

fn row(node: NodeInfo) -> Vec<String> {
    let cells = [
        Some(node.id.to_string()),
        Some(node.role.to_owned()),
        node.pg,
        node.http,
        node.native,
        Some(node.peer),
        node.lag_seconds.map(seconds),
        node.version,
        node.active_version.map(|version| version.to_string()),
        node.max_version.map(|version| version.to_string()),
        node.key_generation.map(|keys| keys.to_string()),
        node.problem,
    ];
    cells.map(Option::unwrap_or_default).into()
}
