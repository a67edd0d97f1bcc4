//! The checks that `ndb doctor --production` adds: the items of `docs/guides/production.md` that the settings can show.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use nodedb_files::location::Location;
use nodedb_server::Config;

use super::{Check, Finding, Level, finding, good, nearest_existing};

/// How long a running server may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: u64 = 16 << 10;

pub(super) const CHECKS: &[(&str, Check)] = &[
    ("build", build),
    ("password", password),
    ("certificate", certificate),
    ("proxies", proxies),
    ("backups", backups),
    ("archive keep", archive_keep),
    ("slow log", slow_log),
];

fn unmet(fact: impl Into<String>, advice: &'static str) -> io::Result<Finding> {
    finding(Level::Error, fact.into(), advice)
}

fn build(_: &Config) -> io::Result<Finding> {
    if cfg!(debug_assertions) {
        unmet(
            "a debug build",
            "Install a package, or build with --release.",
        )
    } else {
        good("a release build".into())
    }
}

/// Asks a running server who a client without credentials is. Returns whether it is let in, or `None` without an answer.
fn admits_anybody(address: SocketAddr) -> Option<bool> {
    let mut socket = TcpStream::connect_timeout(&address, ANSWER_MAX).ok()?;
    socket.set_read_timeout(Some(ANSWER_MAX)).ok()?;
    let request =
        format!("GET /v1/session HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).ok()?;
    let (mut limited, mut reply) = (socket.take(ANSWER_BYTES_MAX), String::new());
    limited.read_to_string(&mut reply).ok()?;
    let body = reply.split_once("\r\n\r\n")?.1;
    let session: serde_json::Value = serde_json::from_str(body).ok()?;
    Some(!session.get("user")?.is_null())
}

/// The password is in the catalog, which only a running server can read. Otherwise the settings must ensure one.
fn password(config: &Config) -> io::Result<Finding> {
    let advice = "Set it with ndb passwd, or start the server with --superuser-password-file.";
    let has_file = match nodedb_server::superuser_password(config) {
        Ok(password) => password.is_some(),
        Err(failure) => return unmet(failure.message(), "Check --superuser-password-file."),
    };
    let is_local = config.listen.is_loopback();
    let host = if is_local {
        config.listen
    } else {
        Ipv4Addr::LOCALHOST.into()
    };
    let address = SocketAddr::new(host, config.http_port);
    match admits_anybody(address) {
        Some(true) => unmet(
            format!("the superuser has no password on the server at {address}"),
            advice,
        ),
        Some(false) => good(format!("the server at {address} asks for one")),
        None if has_file => good("set from its file at each start".into()),
        None if !is_local => good(format!(
            "the server does not start on {} without one",
            config.listen
        )),
        None => unmet(
            format!("no file sets it, and no server answers at {address}"),
            "Set --superuser-password-file, or run this check while the server runs.",
        ),
    }
}

fn certificate(config: &Config) -> io::Result<Finding> {
    match &config.tls_cert {
        Some(file) => match nodedb_server::check_certificate(config) {
            Ok(()) => good(format!("{} fits its key", file.display())),
            Err(failure) => unmet(
                failure.message(),
                "Check --tls-cert, --tls-key and --tls-client-ca.",
            ),
        },
        None if config.listen.is_loopback() => {
            good("not needed: only this machine can connect".into())
        }
        None => unmet(
            "self-signed",
            "Set --tls-cert and --tls-key to a certificate that your clients verify.",
        ),
    }
}

fn proxies(config: &Config) -> io::Result<Finding> {
    let given = config
        .given
        .iter()
        .find(|own| own.name == "trusted_proxies");
    let list = given.map_or("", |own| own.value.trim());
    if list.split(',').any(|entry| entry.trim().ends_with("/0")) {
        unmet(
            "every address is trusted as a proxy",
            "List only your own proxies in --trusted-proxies.",
        )
    } else if list.is_empty() {
        good("none is trusted".into())
    } else {
        good(format!("{list} may connect without TLS"))
    }
}

fn backups(config: &Config) -> io::Result<Finding> {
    let advice = "Set --archive to a bucket, or to a directory of another machine.";
    let device = |path| fs::metadata(nearest_existing(path)).map(|found| found.dev());
    match &config.backups.archive {
        None => unmet("there is no continuous archive", advice),
        Some(Location::Bucket(_)) => good("the archive is in a bucket".into()),
        Some(Location::Local(folder)) => {
            if device(folder.as_path())? == device(config.data_dir.as_path())? {
                unmet("the archive is on the file system of the data", advice)
            } else {
                good("the archive is on another file system than the data".into())
            }
        }
    }
}

fn archive_keep(config: &Config) -> io::Result<Finding> {
    if config.backups.archive_keep.get().is_some() {
        good("old files are removed".into())
    } else {
        unmet(
            "an archive grows forever",
            "Set --archive-keep, for example to 14d.",
        )
    }
}

fn slow_log(config: &Config) -> io::Result<Finding> {
    match config.logging.slow_ns {
        Some(ns) => good(format!("statements from {} ms are logged", ns / 1_000_000)),
        None => unmet(
            "slow statements are not logged",
            "Set --log-min-duration-statement, for example to 1s.",
        ),
    }
}
