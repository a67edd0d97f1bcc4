//! Finds out which user of the operating system has opened a local connection.
//!
//! A Unix socket tells that itself. For TCP on the loopback interface, the kernel names the owner of the client's socket:
//! through `sock_diag(7)`, or else in `/proc/net/tcp`. A socket that its process has closed has no inode, and is shown as
//! one of root when the kernel has forgotten its user. So such a socket needs care ([`owner`]).

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{LazyLock, Mutex};

use nodedb_transaction::node::Node;

use super::{ffi, login};

const ROOT: u32 = 0;
/// The state of a closed socket until its end is acknowledged, which takes some 40 ms.
const FIN_WAIT1: u8 = 4;
/// From this version of Linux on, a socket in that state is shown with its user.
const KEEPS_USER: [u32; 2] = [6, 18];
/// The type of a request, and of a successful answer.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The sizes of `nlmsghdr`, of that with `inet_diag_req_v2`, and of the ports and addresses in `inet_diag_sockid`.
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: u32 = 72;
const ENDS_BYTES: usize = 36;
/// The offsets of `idiag_state`, `id`, `idiag_uid` and `idiag_inode` in `inet_diag_msg`.
const STATE_AT: usize = 1;
const ENDS_AT: usize = 4;
const USER_AT: usize = 64;
const INODE_AT: usize = 68;

/// It stays open, so that the owner can log in while the process has no descriptors left (B2).
static KERNEL: Mutex<Option<File>> = Mutex::new(None);

/// Which user of the operating system has opened a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LocalUser {
    /// The one that runs this server, or root.
    Own,
    /// Any other, or one that is not known.
    Other,
}

impl LocalUser {
    pub(super) fn with_id(user: Option<u32>) -> LocalUser {
        match user {
            Some(user) if user == ROOT || user == ffi::own_user() => LocalUser::Own,
            _ => LocalUser::Other,
        }
    }

    /// Call it right after the connection is accepted, because the client may close it soon.
    pub(crate) fn of(node: &Node, socket: &tokio::net::TcpStream) -> LocalUser {
        let user = || {
            let (client, server) = (socket.peer_addr().ok()?, socket.local_addr().ok()?);
            let is_local = client.ip().to_canonical().is_loopback();
            is_local.then(|| of_tcp(client, server, login::trusts_local_clients(node)))?
        };
        let matters = !node.is_on_network.load(Ordering::Relaxed);
        LocalUser::with_id(matters.then(user).flatten())
    }
}

/// Returns the user whose socket at `client` is connected to `server`. If the kernel takes no requests, the list of all
/// sockets is read, but only if `may_scan`, because that takes milliseconds.
fn of_tcp(client: SocketAddr, server: SocketAddr, may_scan: bool) -> Option<u32> {
    let plain = |own: SocketAddr| SocketAddr::new(own.ip().to_canonical(), own.port());
    let (client, server) = (plain(client), plain(server));
    match ask(client, server) {
        Ok(Some(user)) => Some(user),
        // A kernel without the module for TCP answers as it does for an unknown socket.
        Ok(None) | Err(_) => may_scan.then(|| scan(client, server)).flatten(),
    }
}

/// Returns the user that the kernel shows for a socket, unless that may stand for an unknown one.
fn owner(user: u32, is_open: bool, state: u8) -> Option<u32> {
    static IS_KEPT: LazyLock<bool> = LazyLock::new(|| {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let numbers = release.split('.').map_while(|own| own.parse::<u32>().ok());
        numbers.ge(KEEPS_USER)
    });
    (is_open || state == FIN_WAIT1 && *IS_KEPT).then_some(user)
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(own) => own.octets().to_vec(),
        IpAddr::V6(own) => own.octets().to_vec(),
    }
}

fn ask(client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    let mut ends = [client.port().to_be_bytes(), server.port().to_be_bytes()].concat();
    for address in [client.ip(), server.ip()] {
        let mut bytes = octets(address);
        bytes.resize(16, 0);
        ends.extend(bytes);
    }
    let family = if client.is_ipv4() {
        libc::AF_INET
    } else {
        libc::AF_INET6
    };
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        // The sequence number and the port id.
        &[0; 8],
        &[family as u8, libc::IPPROTO_TCP as u8, 0, 0],
        // Any state.
        &[0xFF; 4],
        &ends,
        // Any interface, and no cookie.
        &[0; 4],
        &[0xFF; 8],
    ];
    let mut answer = [0; 1024];
    let mut kernel = login::lock(&KERNEL);
    // After an error the socket is closed, so no answer is left for the next request.
    let mut socket = kernel.take().map_or_else(ffi::diagnostics_socket, Ok)?;
    socket.write_all(&request.concat())?;
    // The kernel has answered when the write returns.
    let length = socket.read(&mut answer)?;
    *kernel = Some(socket);
    Ok(user_in(&answer[..length], &ends))
}

/// Reads the kernel's answer about the socket with these ports and addresses.
fn user_in(answer: &[u8], ends: &[u8]) -> Option<u32> {
    let (header, message) = answer.split_at_checked(HEADER_BYTES)?;
    let number = |at: usize| Some(u32::from_ne_bytes(*message.get(at..)?.first_chunk()?));
    // If the connection is gone, the answer can be about a socket that listens at the client's port. That has no peer.
    let ports = &message.get(ENDS_AT..ENDS_AT + ENDS_BYTES)?[..4];
    let is_it = header[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && *ports == ends[..4];
    owner(number(USER_AT)?, number(INODE_AT)? != 0, message[STATE_AT]).filter(|_| is_it)
}

/// An address and a port as `/proc/net/tcp` and `/proc/net/tcp6` have them.
fn listed(address: IpAddr, port: u16) -> String {
    let bytes = octets(address);
    let words = bytes.as_chunks::<4>().0.iter();
    let words = Vec::from_iter(words.map(|word| format!("{:08X}", u32::from_ne_bytes(*word))));
    format!("{}:{port:04X}", words.concat())
}

fn scan(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let find = |path: &str, address: fn(IpAddr) -> IpAddr| {
        let [client, server] = [client, server].map(|own| listed(address(own.ip()), own.port()));
        let lines = BufReader::new(File::open(path).ok()?).lines();
        lines.map_while(Result::ok).find_map(|line| {
            match Vec::from_iter(line.split_whitespace())[..] {
                [_, from, to, state, _, _, _, user, _, inode, ..]
                    if from == client && to == server =>
                {
                    owner(user.parse().ok()?, inode != "0", state.parse().ok()?)
                }
                _ => None,
            }
        })
    };
    // A socket for IPv6 can have a connection over IPv4.
    let mapped = |address| match address {
        IpAddr::V4(own) => IpAddr::V6(own.to_ipv6_mapped()),
        IpAddr::V6(_) => address,
    };
    find("/proc/net/tcp", |address| address).or_else(|| find("/proc/net/tcp6", mapped))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_socket_has_its_user_until_the_kernel_forgets_that() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let socket = TcpStream::connect(server).unwrap();
        let began = std::time::Instant::now();
        let (mut accepted, client) = listener.accept().unwrap();
        assert_eq!(of_tcp(client, server, true), Some(ffi::own_user()));
        assert_eq!(scan(client, server), Some(ffi::own_user()));
        drop(socket);
        assert_eq!(accepted.read(&mut [0]).unwrap(), 0);
        // This acknowledges the client's end.
        drop(accepted);
        while of_tcp(client, server, true).is_some() {
            assert!(
                began.elapsed().as_secs() < 30,
                "a closed socket keeps its user"
            );
        }
    }

    #[test]
    fn a_listener_does_not_stand_for_a_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(of_tcp(address, "127.0.0.1:1".parse().unwrap(), true), None);
    }
}
