//! Replacing the keys of a running cluster.

use std::fs;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nodedb_testing::is_full;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::ancestry::put_back;
use super::limits::{HEALTHY, refusal};
use super::{Cluster, grow, leader_of, ndb, printed, reserve_processor, until};
use crate::load::rows;
use crate::server::{Folder, HANG_MAX, Server, address};
use crate::tls::provider;

const GENERATIONS: &str = "SELECT string_agg(key_generation::text, ' ' ORDER BY key_generation) FROM ndb_nodes WHERE problem IS NULL";

/// A cluster whose first node has not started yet.
async fn founded() -> Cluster {
    let mut cluster = Cluster {
        folder: Folder::new("keys"),
        token: String::new(),
        _processor: reserve_processor().await,
    };
    cluster.token = printed(&ndb(&["cluster", "init"], &cluster.data(1)));
    cluster
}

fn assert_token_is_refused(cluster: &Cluster, member: &Server) {
    let peer = address(&member.ready, "peer=").to_string();
    let mut intruder = cluster.command(4);
    intruder.args(["--join", &peer, "--join-token", &cluster.token]);
    let said = refusal(&mut intruder);
    assert!(said.contains("its keys have been replaced"), "{said}");
}

/// Takes a number in postcard's encoding from the start of `bytes`.
fn take_number(bytes: &mut &[u8]) -> u64 {
    let last = bytes.iter().position(|byte| *byte < 0x80);
    let (number, rest) = bytes.split_at(last.expect("a number") + 1);
    *bytes = rest;
    let digits = number.iter().rev().map(|byte| u64::from(byte & 0x7f));
    digits.fold(0, |high, low| (high << 7) | low)
}

fn take_bytes(bytes: &mut &[u8]) -> Vec<u8> {
    let length = take_number(bytes) as usize;
    let (taken, rest) = bytes.split_at(length);
    *bytes = rest;
    taken.to_vec()
}

/// A connection of node 99, which is no member. It has issued its own certificate with the cluster's first authority.
struct Stranger(TlsStream<TcpStream>);

impl Stranger {
    async fn connect(cluster: &Cluster, member: &Server) -> Stranger {
        let file = fs::read(cluster.data(1).join("raft/identity")).expect("a file");
        let mut rest = &file[6..];
        let (id, _node) = (take_number(&mut rest), take_number(&mut rest));
        let (authority, authority_key) = (take_bytes(&mut rest), take_bytes(&mut rest));
        let name = |node: u64| format!("node-{node}.cluster-{id:016x}.invalid");

        let mut issuer = CertificateParams::default();
        let subject = format!("NodeDB cluster {id:016x}");
        issuer.distinguished_name.push(DnType::CommonName, subject);
        let authority_key = KeyPair::try_from(&authority_key[..]).expect("a key");
        let issuer = Issuer::new(issuer, authority_key);
        let key = KeyPair::generate().expect("a key");
        let own = CertificateParams::new([name(99)]).expect("a name");
        let own = own.signed_by(&key, &issuer).expect("it is signed");

        let mut roots = RootCertStore::empty();
        roots.add(authority.into()).expect("a certificate");
        let config = ClientConfig::builder_with_provider(Arc::new(provider()));
        let config = config.with_safe_default_protocol_versions();
        let config = config.expect("versions").with_root_certificates(roots);
        let key = PrivateKeyDer::try_from(key.serialize_der()).expect("a key");
        let config = config.with_client_auth_cert(vec![own.der().clone()], key);
        let connector = TlsConnector::from(Arc::new(config.expect("they fit")));

        let socket = TcpStream::connect(address(&member.ready, "peer=")).await;
        let mut socket = socket.expect("connects");
        let preamble = b"NDBC\x06\0\0\0\x02";
        socket.write_all(preamble).await.expect("is sent");
        let server = ServerName::try_from(name(0)).expect("a name");
        let stream = connector.connect(server, socket).await;
        let mut stranger = Stranger(stream.expect("a handshake"));
        // `Hello::Member` without an address.
        stranger.send(&[0, 99, 0]).await.expect("is sent");
        stranger
    }

    async fn send(&mut self, message: &[u8]) -> Option<()> {
        self.0.write_u32_le(message.len() as u32).await.ok()?;
        self.0.write_all(message).await.ok()?;
        self.0.flush().await.ok()
    }

    /// Returns the response, or `None` if the node closes the connection.
    async fn ask(&mut self, request: &[u8]) -> Option<Vec<u8>> {
        self.send(request).await?;
        let mut response = vec![0; self.0.read_u32_le().await.ok()? as usize];
        self.0.read_exact(&mut response).await.ok()?;
        Some(response)
    }
}

#[tokio::test]
async fn only_a_member_changes_the_cluster() {
    let cluster = founded().await;
    let first = cluster.start(1, None);
    until(&first, HEALTHY, "1").await;
    let mut stranger = Stranger::connect(&cluster, &first).await;
    // `Remove(7)`, `Transfer(Some(1))`, `SetPassword("x")` and `RotateKeys`.
    for request in [&[10, 7][..], &[11, 1, 1], &[12, 1, b'x'], &[16]] {
        let response = stranger.ask(request).await.expect("a response");
        let said = String::from_utf8_lossy(&response);
        assert!(
            said.contains("node 99 is not a member"),
            "{request:?}: {said}"
        );
    }
    // A member's certificate counts in each generation.
    for _ in 0..2 {
        printed(&ndb(&["cluster", "rotate-keys"], &cluster.data(1)));
    }
    until(&first, GENERATIONS, "3").await;
}

#[tokio::test]
async fn new_keys_end_a_snapshot_that_began_with_the_old_ones() {
    let cluster = founded().await;
    let first = cluster.start(1, None);
    until(&first, HEALTHY, "1").await;
    let mut stranger = Stranger::connect(&cluster, &first).await;
    // `Snapshot` with the id 1, the vote of node 99 in term 100, and an empty position. The response is `Staged(0)`.
    let begin = [4, 1, 100, 99, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!(stranger.ask(&begin).await, Some(vec![3, 0]));
    printed(&ndb(&["cluster", "rotate-keys"], &cluster.data(1)));
    // `Piece::End`.
    assert_eq!(stranger.ask(&[1]).await, None);
}

#[tokio::test]
async fn new_keys_replace_the_token_and_end_no_session() {
    let cluster = founded().await;
    let first = cluster.start(1, None);
    let _second = cluster.start(2, Some(&first));
    until(&first, HEALTHY, "2").await;
    let client = first.connect().await;
    let rotated = rows(&client, "ROTATE CLUSTER KEYS").await;
    assert_eq!(rotated, [[Some("2".to_owned()), None]]);
    assert_token_is_refused(&cluster, &first);
    if is_full() {
        // The connections with the old keys end meanwhile.
        rows(&client, "SELECT pg_sleep(25)").await;
    }
    until(&first, GENERATIONS, "2 2").await;
    assert_eq!(rows(&client, "SELECT 1").await.len(), 1);
}

#[tokio::test]
async fn new_keys_reach_a_node_that_was_down_and_keep_a_removed_one_out() {
    if !is_full() {
        return;
    }
    let (mut cluster, mut nodes) = grow().await;
    until(&nodes[0], GENERATIONS, "1 1 1").await;
    let away = leader_of(&nodes).await % 3 + 1;
    nodes.remove(away - 1).kill();
    let client = nodes[0].connect().await;
    let rotated = rows(&client, "ROTATE CLUSTER KEYS").await;
    assert_eq!(rotated, [[Some("2".to_owned()), Some(away.to_string())]]);
    assert_token_is_refused(&cluster, &nodes[0]);

    // The old token may stay in the definition of a member's service.
    let back = cluster.start(away, nodes.first());
    until(&back, GENERATIONS, "2 2 2").await;
    // No session has ended.
    assert_eq!(rows(&client, "SELECT 1").await.len(), 1);

    back.kill();
    let member = cluster.data(away % 3 + 1);
    printed(&ndb(
        &["cluster", "remove", &away.to_string(), "--keep-keys"],
        &member,
    ));
    let said = refusal(&mut cluster.command(away));
    assert!(said.contains("was removed from its cluster"), "{said}");
    let kept = printed(&ndb(&["cluster", "token"], &cluster.data(away)));
    assert_eq!(kept, printed(&ndb(&["cluster", "token"], &member)));
    cluster.token = printed(&ndb(&["cluster", "rotate-keys"], &member));
    assert_ne!(cluster.token, kept);
    nodes.push(cluster.start(4, nodes.first()));
    until(&nodes[2], GENERATIONS, "3 3 3").await;

    // The keys are durable.
    drop(nodes);
    let members = (1..=4).filter(|node| *node != away);
    let nodes: Vec<_> = members.map(|node| cluster.start(node, None)).collect();
    until(&nodes[0], GENERATIONS, "3 3 3").await;
}

#[tokio::test]
async fn a_rotation_goes_on_after_a_crash_of_all_nodes() {
    if !is_full() {
        return;
    }
    let cluster = founded().await;
    let first = cluster.start(1, None);
    let second = cluster.start(2, Some(&first));
    until(&first, HEALTHY, "2").await;
    let keys = || fs::read(cluster.data(1).join("raft/identity")).expect("a file");
    let (before, began) = (keys(), Instant::now());
    let mut asking = Command::new(env!("CARGO_BIN_EXE_ndb"));
    asking.args(["cluster", "rotate-keys", "--data-dir"]);
    asking.arg(cluster.data(1)).stdout(Stdio::null());
    let mut asking = asking.spawn().expect("it runs");
    while keys() == before && began.elapsed() < HANG_MAX {
        // reason: a file tells nobody that it has changed.
        std::thread::sleep(Duration::from_millis(1));
    }
    asking.kill().expect("it is a child");
    drop((second, first));
    asking.wait().expect("it ends");

    let nodes = [1, 2].map(|node| cluster.start(node, None));
    until(&nodes[0], GENERATIONS, "2 2").await;
    assert_token_is_refused(&cluster, &nodes[1]);
}

#[tokio::test]
async fn a_holder_of_the_old_authority_cannot_pose_as_a_member() {
    if !is_full() {
        return;
    }
    let cluster = founded().await;
    // A copy of the first node issues a certificate for node 2.
    let (thief, minted, genuine) = (5, 6, 7);
    put_back(&cluster.data(1), &cluster.data(thief));
    let stolen = cluster.start(thief, None);
    cluster.start(minted, Some(&stolen)).kill();
    stolen.kill();

    let first = cluster.start(1, None);
    let [_second, third] = [2, 3].map(|node| cluster.start(node, Some(&first)));
    until(&first, HEALTHY, "3").await;
    let raft = |node: usize| cluster.data(node).join("raft");
    fs::create_dir_all(raft(genuine)).expect("a folder");
    for (file, to) in [
        ("identity", genuine),
        ("address", genuine),
        ("address", minted),
    ] {
        fs::copy(raft(2).join(file), raft(to).join(file)).expect("it is copied");
    }
    // The old generation stays in use for the absent node.
    third.kill();
    printed(&ndb(&["cluster", "rotate-keys"], &cluster.data(1)));
    let is_answered = |node: usize| {
        let status = ndb(&["cluster", "status"], &cluster.data(node));
        status.status.success()
    };
    assert!(is_answered(genuine) && !is_answered(minted));
}
