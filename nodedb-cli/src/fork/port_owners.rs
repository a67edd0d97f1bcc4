//! Keeps a login from another user's program that listens on a fork's port of this machine.
//!
//! The source chooses that port, so behind a tunnel it may be free here, and any user can take it. The kernel tells who
//! listens on a port. Only Linux is asked; on other systems no listener is found.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;

use nodedb_client::{Failure, SqlState, Url};

use super::temporary::is_local;

const ROOT: u32 = 0;
/// The state of a listening socket in the kernel's table.
const LISTENING: &str = "0A";

/// The users of the operating system whose programs may get the login.
pub(super) struct PortOwners(BTreeSet<u32>);

fn owner_of_file(path: &str) -> Option<u32> {
    std::fs::metadata(path).ok().map(|own| own.uid())
}

/// Returns the users that listen at a server's address, if that is on this machine.
fn listeners(host: &str, port: u16) -> BTreeSet<u32> {
    if !is_local(host) {
        return BTreeSet::new();
    }
    if host.starts_with('/') {
        return BTreeSet::from_iter(owner_of_file(&format!("{host}/.s.PGSQL.{port}")));
    }
    let ending = format!(":{port:04X}");
    let user = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        [_, local, _, LISTENING, _, _, _, user, ..] if local.ends_with(&ending) => {
            user.parse().ok()
        }
        _ => None,
    };
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"]
        .map(|path| std::fs::read_to_string(path).unwrap_or_default());
    BTreeSet::from_iter(tables.iter().flat_map(|own| own.lines()).filter_map(user))
}

impl PortOwners {
    /// Returns root, the tool's user, and the user that listens at the address of `source`, which has the login already.
    pub(super) fn of(source: &Url) -> PortOwners {
        let mut all = BTreeSet::from([ROOT]);
        all.extend(owner_of_file("/proc/self"));
        let found = source.servers().map(|(host, port)| listeners(host, port));
        // A second user can take the same port at another address.
        all.extend(found.filter(|users| users.len() == 1).flatten());
        PortOwners(all)
    }

    /// Fails if another user listens at the address of `fork`.
    pub(super) fn check(&self, fork: &Url) -> Result<(), Failure> {
        for (host, port) in fork.servers() {
            if let Some(user) = listeners(host, port).difference(&self.0).next() {
                let message =
                    format!("the port {port} of the fork belongs to the user with id {user}");
                return Err(Failure::new(SqlState::IoError, message).with_hint(
                    "Forward the ports of the forks through your tunnel, or connect to the server directly.",
                ));
            }
        }
        Ok(())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_user_gets_the_login() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let fork = Url::parse(&format!("ndb://{address}")).unwrap();
        assert!(PortOwners::of(&fork).check(&fork).is_ok());
        let others = PortOwners(BTreeSet::from([u32::MAX]));
        assert!(others.check(&fork).is_err());
        assert!(
            others
                .check(&fork.with_server("db", address.port()))
                .is_ok()
        );
    }
}
