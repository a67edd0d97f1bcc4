//! The process of a fork, from both sides: the source's server starts and stops it, and it ends with that server.
//!
//! The child is `ndb serve --fork-child`. It gets no environment and only the settings in [`INHERITED`], so it knows no
//! archive and no credentials. Secrets go through the pipe at its standard input: first one line with a [`Handover`], then
//! the key of an encrypted directory (K3). Later lines have the source's [logins](super::logins). The child exits when the
//! pipe is closed.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, PipeReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{self, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, SyncSender};

use nodedb_protocol::login::KnownLogin;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::principal::inherited::Expiries;
use nodedb_types::role::{Right, Role};
use nodedb_types::scram::Verifier;
use nodedb_types::{Failure, Result, RoleId, SqlState};
use serde::{Deserialize, Serialize};

use super::ffi;
use super::record::Record;
use crate::config::Config;
use crate::data_dir::key::DirectoryKey;

/// The settings that a fork takes from its source. They decide who may log in, and which statements are valid.
const INHERITED: [&str; 11] = [
    "extension_dir",
    "host_names",
    "http_allow_origin",
    "io",
    "outbound_allow",
    "reply_retention",
    "temp_file_limit",
    "tls_cert",
    "tls_client_ca",
    "tls_key",
    "trusted_proxies",
];

/// The environment variables that a fork takes from its source.
const VARIABLES: [&str; 5] = [
    "LD_LIBRARY_PATH",
    "NODEDB_TEST_THRESHOLDS",
    "RUST_BACKTRACE",
    "TZ",
    "TZDIR",
];

/// How a fork's process admits clients, so that it trusts nobody whom its source would ask for a password (F5).
#[derive(PartialEq, Serialize, Deserialize)]
pub struct Handover {
    requires_passwords: bool,
    /// The verifier of the password that the superuser has in the source now.
    password: Option<String>,
    /// For a fork from the past, the ids, names and verifiers of the superusers that can log in to the source now. It admits no other
    /// role, because its catalog has the privileges and the credentials that were revoked since.
    superusers: Option<Vec<(u32, String, Option<String>)>>,
    /// For a fork from the present, the source's logins at the start of the process. It is set only for that start.
    pub(super) logins: Option<Expiries>,
}

impl Handover {
    /// `source` is `None` between two tenures of a cluster node.
    pub(super) fn new(
        config: &Config,
        record: &Record,
        source: Option<&Node>,
        now_us: i64,
    ) -> Handover {
        let catalog = source.map(|node| node.catalogs.shared());
        let verifier = |role: &Role| role.password.as_ref().map(ToString::to_string);
        let superusers = || {
            let mut found = Vec::new();
            for role in catalog.iter().flat_map(|catalog| catalog.all_roles()) {
                let is_valid = role.valid_until.is_none_or(|until| now_us < until);
                if is_valid && role.has(Right::Superuser) && role.has(Right::Login) {
                    found.push((role.id.0, role.name.to_string(), verifier(&role)));
                }
            }
            found.sort();
            found
        };
        Handover {
            // A follower may not know the password yet.
            requires_passwords: record.requires_passwords || config.requires_passwords,
            password: catalog.as_ref().and_then(|own| verifier(&own.owner())),
            superusers: record.is_past.then(superusers),
            logins: None,
        }
    }

    /// Whether a process that has got `earlier` must start again. Without a password there is nothing to revoke, or the source
    /// is a follower that knows too little.
    pub(super) fn replaces(&self, earlier: &Handover) -> bool {
        self.password.is_some() && self != earlier
    }

    /// Makes this process the child of a source's server: it gets a low priority, and ends with that server. Call it before
    /// any thread is started, and before a key is read.
    pub fn receive() -> Result<Handover> {
        let failed = |error: &dyn std::fmt::Display| {
            let message = format!("this process was not started by the source of a fork: {error}");
            Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
        };
        let line = first_line().map_err(|e| failed(&e))?;
        let handover = serde_json::from_slice(&line).map_err(|e| failed(&e))?;
        let watcher = std::thread::Builder::new().name("ndb-source".to_owned());
        watcher.spawn(ffi::exit_at_hangup).map_err(|e| failed(&e))?;
        ffi::lower_priority();
        // Both are only hints. Without memory, the kernel should end a fork before its source.
        let _ = fs::write("/proc/self/oom_score_adj", "1000");
        let _ = fs::write("/proc/self/comm", "ndb");
        Ok(handover)
    }

    pub fn apply(self, config: &mut Config) {
        let password = self.password.as_deref().and_then(Verifier::parse);
        // A superuser with a password has the same effect.
        config.requires_passwords = self.requires_passwords && password.is_none();
        config.forks.source_password = password;
        config.forks.source_logins = self.logins;
        let parsed = |(id, name, text): (u32, String, Option<String>)| KnownLogin {
            id: RoleId(id),
            name,
            password: text.as_deref().and_then(Verifier::parse),
        };
        config.forks.source_superusers =
            (self.superusers).map(|all| all.into_iter().map(parsed).collect());
    }
}

/// Reads a line of the standard input without a buffer, so that the key stays in the pipe.
fn first_line() -> io::Result<Vec<u8>> {
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (mut line, mut byte) = (Vec::new(), [0]);
    while byte != *b"\n" {
        input.read_exact(&mut byte)?;
        line.extend(byte);
    }
    Ok(line)
}

fn write_line(pipe: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    pipe.write_all(&line)
}

/// The running process of a fork. Dropping it kills the process, and blocks until that has ended.
pub(super) struct Child {
    process: process::Child,
    /// Leads to the thread that has the pipe, so that a process which does not read blocks nobody else.
    input: SyncSender<Arc<Expiries>>,
    /// The source's logins as the process has last got them. `None` for a fork from the past.
    logins: Option<Arc<Expiries>>,
    is_ready: Arc<AtomicBool>,
}

/// Returns the command that serves the fork in `dir` at `port` and at the next port.
fn command(config: &Config, dir: &Path, port: u16) -> Command {
    // After an upgrade the path of the program has another release, and this link still has the running one.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("ndb").args(["serve", "--fork-child"]);
    command.arg("--data-dir").arg(dir).env_clear();
    for name in VARIABLES {
        command.envs(std::env::var_os(name).map(|value| (name, value)));
    }
    let own = [
        ("listen", config.listen.to_string()),
        ("pg_port", port.to_string()),
        ("native_port", port.to_string()),
        ("http_port", (port + 1).to_string()),
        ("cores", "1".to_owned()),
        ("memory", config.forks.memory.to_string()),
        // The source's server stops forks long before the disk is full.
        ("disk_reserve", "0".to_owned()),
        ("log_level", "warn".to_owned()),
    ];
    let inherited = (config.given.iter()).filter(|given| INHERITED.contains(&given.name));
    let inherited = inherited.map(|given| (given.name, given.written.clone()));
    for (name, value) in own.into_iter().chain(inherited) {
        command.arg(format!("--{}={value}", name.replace('_', "-")));
    }
    // A client that trusts the source's self-signed certificate then trusts the fork.
    let folder = std::path::absolute(config.data_dir.join("tls")).unwrap_or_default();
    if config.tls_cert.is_none() && folder.exists() {
        command.arg("--tls-cert").arg(folder.join("cert.pem"));
        command.arg("--tls-key").arg(folder.join("key.pem"));
    }
    command
}

/// Copies what a fork's process prints to the server's log, until the process ends. It notes the line that says `ready`.
fn relay(output: PipeReader, fork: &str, is_ready: &AtomicBool) {
    for line in BufReader::new(output)
        .split(b'\n')
        .map_while(io::Result::ok)
    {
        let line = String::from_utf8_lossy(&line);
        if line.starts_with("ready ") {
            is_ready.store(true, Ordering::SeqCst);
        } else {
            tracing::warn!(fork, detail = %line, "a fork has logged a message");
        }
    }
}

impl Child {
    /// Starts the process of the fork `name`, without waiting until it is ready.
    pub fn start(
        config: &Config,
        name: &str,
        dir: &Path,
        port: u16,
        handover: &Handover,
        key: Option<&DirectoryKey>,
    ) -> io::Result<Child> {
        let key = key.map(|key| key.for_child(dir)).transpose();
        let (mut command, key) = (command(config, dir, port), key.map_err(io::Error::other)?);
        if let Some((option, _)) = key {
            command.args([option, "/dev/stdin"]);
        }
        let (output, writer) = io::pipe()?;
        command.stdin(Stdio::piped());
        let mut process = command.stdout(writer.try_clone()?).stderr(writer).spawn()?;
        let mut input = process.stdin.take().expect("it is a pipe");
        let (sender, changes) = mpsc::sync_channel::<Arc<Expiries>>(1);
        let child = Child {
            input: sender,
            logins: handover.logins.clone().map(Arc::new),
            process,
            is_ready: Arc::default(),
        };
        let (fork, is_ready) = (name.to_owned(), child.is_ready.clone());
        let thread = std::thread::Builder::new().name("ndb-fork-log".to_owned());
        thread.spawn(move || relay(output, &fork, &is_ready))?;
        write_line(&mut input, handover)?;
        if let Some((_, secret)) = &key {
            input.write_all(secret)?;
        }
        let thread = std::thread::Builder::new().name("ndb-fork-pipe".to_owned());
        thread.spawn(move || (changes.iter()).try_for_each(|own| write_line(&mut input, &*own)))?;
        Ok(child)
    }

    /// Tells the process the source's logins, unless it has them. Call it again later, because the process may be busy.
    pub fn send_logins(&mut self, present: &Arc<Expiries>) {
        // Until it is ready, the pipe is for the key.
        if self.is_ready()
            && let Some(known) = &mut self.logins
            && (known == present || self.input.try_send(present.clone()).is_ok())
        {
            known.clone_from(present);
        }
    }

    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Whether the process has begun to accept clients.
    pub fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::SeqCst)
    }

    /// Says how the process has ended, or returns `None` while it runs. It does not block.
    pub fn end(&mut self) -> Option<String> {
        match self.process.try_wait() {
            Ok(status) => status.map(|status| status.to_string()),
            Err(error) => Some(error.to_string()),
        }
    }

    /// Makes the process read its certificate again. One that is not ready does not handle the signal yet.
    pub fn reload(&mut self) {
        if self.is_ready() && self.end().is_none() {
            ffi::signal(&self.process, libc::SIGHUP);
        }
    }

    /// Asks the process to stop in order.
    pub fn terminate(&mut self) {
        if self.end().is_none() {
            ffi::signal(&self.process, libc::SIGTERM);
        }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::SETTINGS;

    #[test]
    fn a_child_gets_only_the_listed_settings() {
        for name in INHERITED {
            assert!(SETTINGS.iter().any(|own| own.name == name), "{name}");
        }
        let mut config = Config::default();
        for (name, value) in [
            ("archive", "s3://bucket/x"),
            ("fork_ports", "7000-7001"),
            ("unix_socket_dir", "/run/x"),
            ("host_names", "db.example.com"),
        ] {
            config.set(name, value, "a test").unwrap();
        }
        let command = command(&config, Path::new("/forks/f"), 7000);
        let arguments = Vec::from_iter(command.get_args().map(|own| own.to_string_lossy()));
        let arguments = arguments.join(" ");
        assert!(arguments.contains("--host-names=db.example.com"));
        for absent in ["archive", "fork-ports", "unix"] {
            assert!(!arguments.contains(absent), "{arguments}");
        }
    }
}
