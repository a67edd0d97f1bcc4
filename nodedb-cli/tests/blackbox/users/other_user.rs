//! A server without a password admits only root and its own user of the operating system.
//!
//! Only root can start the client of another user, so these tests need root.

use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use crate::load::rows;
use crate::server::{Folder, Server, address, serving};

const ROOT: u32 = 0;
const NOBODY: u32 = 65_534;

pub fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == ROOT)
}

/// Sends `request` from a process of `user`, and returns the first `bytes` of the answer.
fn exchange(user: u32, to: SocketAddr, request: &[u8], bytes: usize) -> Vec<u8> {
    let (host, port) = (to.ip(), to.port());
    let script = format!("exec 3<>/dev/tcp/{host}/{port}; cat >&3; head -c {bytes} <&3");
    let mut command = Command::new("bash");
    command.args(["-c", &script]).uid(user).current_dir("/");
    let client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut client = client.expect("it starts");
    let input = client.stdin.take();
    input.expect("a pipe").write_all(request).expect("it reads");
    client.wait_with_output().expect("it ends").stdout
}

/// Asserts that PostgreSQL's protocol admits root at once, and asks another user for a password.
pub fn assert_only_root_is_trusted(pg: SocketAddr) {
    let body = b"\0\x03\0\0user\0nodedb\0\0";
    let startup = [&(body.len() as u32 + 4).to_be_bytes()[..], body].concat();
    for (user, method) in [(ROOT, 0), (NOBODY, 10)] {
        let answer = exchange(user, pg, &startup, 9);
        assert_eq!((answer[0], answer[8]), (b'R', method), "user {user}");
    }
}

#[tokio::test]
async fn another_user_needs_credentials_on_every_protocol() {
    if !is_root() {
        return;
    }
    let folder = Folder::new("other-user");
    let options = ["--cores", "1", "--resp-port", "0", "--points-port", "0"];
    let server = Server::launch(&mut serving(folder.path(), &options)).expect("it starts");
    assert_only_root_is_trusted(server.pg);

    let status = |user, path: &str, header: &str| {
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {}\r\n{header}\r\n",
            server.http
        );
        String::from_utf8_lossy(&exchange(user, server.http, request.as_bytes(), 12)[9..])
            .into_owned()
    };
    for path in ["/v1/streams", "/metrics"] {
        assert_eq!(
            [status(ROOT, path, ""), status(NOBODY, path, "")],
            ["200", "401"]
        );
    }
    // `nodedb:x`
    assert_eq!(
        status(NOBODY, "/metrics", "Authorization: Basic bm9kZWRiOng=\r\n"),
        "401"
    );
    let owner = server.connect().await;
    let made = rows(&owner, "CREATE TOKEN t VALID FOR '1 hour'").await;
    let bearer = format!(
        "Authorization: Bearer {}\r\n",
        made[0][0].as_ref().expect("a token")
    );
    assert_eq!(status(NOBODY, "/metrics", &bearer), "200");

    let redis = address(&server.ready, "resp=");
    assert_eq!(exchange(ROOT, redis, b"GET k\r\n", 3), b"$-1");
    assert_eq!(exchange(NOBODY, redis, b"GET k\r\n", 7), b"-NOAUTH");

    // The server closes the connection of a client that it refuses.
    assert!(exchange(NOBODY, address(&server.ready, "points="), b"cpu v=1\n", 1).is_empty());
    assert!(
        rows(&owner, "SELECT FROM pg_tables WHERE tablename = 'cpu'")
            .await
            .is_empty()
    );
}
