//! A node inside the test's own process, on free ports and a folder of its own.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use nodedb_server::cluster::add_group;
use nodedb_server::node::init_cluster;
use nodedb_server::{Config, Node};

pub struct Served {
    pub pg: SocketAddr,
    pub http: SocketAddr,
    /// Clients connect to the last one.
    nodes: Vec<Node>,
    folder: PathBuf,
}

fn open(data_dir: &Path, cores: u16, more: &[(&str, &str)]) -> Node {
    let (data_dir, cores) = (data_dir.display().to_string(), cores.to_string());
    let settings = [("data_dir", &*data_dir), ("shards", "4"), ("cores", &cores)];
    let ports = ["pg_port", "http_port", "native_port", "cluster_port"].map(|port| (port, "0"));
    let flags = settings.iter().chain(&ports).chain(more);
    let flags = flags.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let config = Config::load(None, std::iter::empty(), flags)
        .unwrap_or_else(|e| panic!("the settings are right: {e}"));
    Node::open(&config).unwrap_or_else(|e| panic!("a node opens: {e}"))
}

/// Whether the tests run through a follower of a cluster, as `NODEDB_TEST_FOLLOWER` asks.
pub fn is_follower() -> bool {
    std::env::var_os("NODEDB_TEST_FOLLOWER").is_some()
}

/// Whether the tests run through a node of another Raft group, as `NODEDB_TEST_OTHER_GROUP` asks.
fn is_other_group() -> bool {
    std::env::var_os("NODEDB_TEST_OTHER_GROUP").is_some()
}

impl Served {
    pub fn start(cores: u16) -> Served {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let folder = std::env::temp_dir().join(format!("ndb-slt-{}-{number}", std::process::id()));
        // Left behind by a process of the same number, if at all.
        let _ = std::fs::remove_dir_all(&folder);
        let first = folder.join("first");
        let token = (is_follower() || is_other_group())
            .then(|| init_cluster(&first, None, Some(4)).expect("a cluster"));
        let mut nodes = vec![open(&first, cores, &[])];
        if let (Some(token), Some((_, leader))) = (&token, nodes[0].membership()) {
            let group = is_other_group().then(|| add_group(&first, None).expect("a group"));
            let group = group.unwrap_or(0).to_string();
            let join = [("join", leader), ("join_token", token), ("group", &group)];
            nodes.push(open(&folder.join("second"), 3, &join));
        }
        let addresses = nodes[nodes.len() - 1].addresses();
        Served {
            pg: addresses.pg,
            http: addresses.http,
            nodes,
            folder,
        }
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        self.nodes.clear();
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}
