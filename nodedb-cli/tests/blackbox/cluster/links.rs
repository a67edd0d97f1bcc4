//! Links that pass heartbeats, but are slow or drop large packets.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use nodedb_testing::is_full;

use super::limits::{HEALTHY, until_readiness};
use super::{leader_of, ndb, printed, reserve_processor, until};
use crate::load::rows;
use crate::server::{Folder, Server, address, serving};

/// What happens to the large packets that a node gets on the connections that others have opened.
const PASS: u8 = 0;
const DELAY: u8 = 1;
const DROP: u8 = 2;

const PACKET_BYTES_MAX: usize = 8 << 10;

fn carry(mut from: TcpStream, mut to: TcpStream, fault: &AtomicU8) {
    let (mut buffer, mut is_stuck) = (vec![0; 2 * PACKET_BYTES_MAX], false);
    while let Ok(read @ 1..) = from.read(&mut buffer) {
        match fault.load(Ordering::Relaxed) {
            // reason: it stands for a link of 32 KiB a second.
            DELAY if read > PACKET_BYTES_MAX => std::thread::sleep(Duration::from_millis(500)),
            // TCP delivers nothing behind a lost packet.
            DROP if read > PACKET_BYTES_MAX => is_stuck = true,
            _ => {}
        }
        if !is_stuck && to.write_all(&buffer[..read]).is_err() {
            break;
        }
    }
    for socket in [from, to] {
        let _ = socket.shutdown(Shutdown::Both);
    }
}

/// Listens on 127.0.0.1, and passes each connection on to the same port of 127.0.0.2. Returns that port.
fn proxy(fault: Arc<AtomicU8>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("it is bound").port();
    let connect = move |near: TcpStream, fault: Arc<AtomicU8>| {
        let far = TcpStream::connect(("127.0.0.2", port))?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let (near_too, far_too) = (near.try_clone()?, far.try_clone()?);
        std::thread::spawn(move || carry(far_too, near_too, &AtomicU8::new(PASS)));
        std::thread::spawn(move || carry(near, far, &fault));
        std::io::Result::Ok(())
    };
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let _ = connect(near, fault.clone());
        }
    });
    port
}

/// Inserts a row that cannot be compressed.
fn insert(id: u32, kilobytes: u32) -> String {
    let hasher = std::hash::RandomState::new();
    let word = |n| format!("{:016x}", std::hash::BuildHasher::hash_one(&hasher, n));
    let noise: String = (0..kilobytes * 64).map(word).collect();
    format!("INSERT INTO t VALUES ({id}, '{noise}')")
}

#[tokio::test]
async fn a_slow_link_is_waited_for_and_a_stuck_one_is_not() {
    if !is_full() {
        return;
    }
    let _processor = reserve_processor().await;
    let folder = Folder::new("links");
    let data = |node: usize| folder.path().join(format!("node{node}"));
    let token = printed(&ndb(&["cluster", "init"], &data(1)));
    let faults = [(); 3].map(|()| Arc::new(AtomicU8::new(PASS)));
    let mut nodes: Vec<Server> = Vec::new();
    for (node, fault) in (1..).zip(&faults) {
        let port = proxy(fault.clone()).to_string();
        let mut command = serving(&data(node), &["--listen", "127.0.0.2", "--cores", "1"]);
        command.args(["--cluster-port", &port]);
        command.args(["--advertise", &format!("127.0.0.1:{port}")]);
        if let Some(first) = nodes.first() {
            let peer = address(&first.ready, "peer=").to_string();
            command.args(["--join", &peer, "--join-token", &token]);
        }
        nodes.push(Server::launch(&mut command).expect("it starts"));
    }
    until(&nodes[0], HEALTHY, "3").await;
    let leader = leader_of(&nodes).await - 1;
    let follower = (leader + 1) % 3;
    let set = |of_leader: u8, of_followers: u8| {
        for (at, fault) in faults.iter().enumerate() {
            let own = if at == leader {
                of_leader
            } else {
                of_followers
            };
            fault.store(own, Ordering::Relaxed);
        }
    };
    let client = nodes[leader].connect().await;
    rows(&client, "CREATE TABLE t (id INT PRIMARY KEY, b TEXT)").await;

    // One entry takes longer than any timeout.
    set(PASS, DELAY);
    rows(&client, &insert(1, 400)).await;

    set(DROP, PASS);
    let relayed = nodes[follower].connect().await;
    assert!(relayed.batch_execute(&insert(2, 40)).await.is_err());
    assert_eq!(rows(&client, "SELECT id FROM t").await.len(), 1);

    set(PASS, DROP);
    let unknown = client.batch_execute(&insert(3, 40)).await;
    assert!(unknown.is_err_and(|error| error.code().is_none()));
    until_readiness(&nodes[leader], "do not reach a majority").await;
    let small = "INSERT INTO t VALUES (4, '') ON CONFLICT DO NOTHING; SELECT sum(id) FROM t";
    until(&nodes[follower], small, "5").await;
    assert_ne!(leader_of(&nodes).await - 1, leader);
    until(&nodes[follower], HEALTHY, "3").await;
}
