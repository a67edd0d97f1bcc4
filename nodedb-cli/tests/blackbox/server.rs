//! A server process: started on free ports, found by its ready line, killed without warning.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use tokio_postgres::{Client, NoTls};

/// A wait that lasts longer counts as a hang. This is no bound on speed: a loaded machine stays below it.
pub const HANG_MAX: Duration = Duration::from_secs(300);

/// A directory that is gone when the test is.
pub struct Folder(PathBuf);

impl Folder {
    pub fn new(name: &str) -> Folder {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("ndb-{name}-{}-{number}", std::process::id()));
        // Left behind by a process of the same number, if at all.
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir_all(&path).expect("a folder for the test");
        Folder(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Makes the folder a new data directory with this manifest.
    pub fn write_manifest(&self, text: &str) {
        std::fs::write(self.0.join("synced"), "").expect("the file is written");
        std::fs::write(self.0.join("manifest"), text).expect("the manifest is written");
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the data directory is kept: {}", self.0.display());
        } else {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }
}

/// How a server is started.
#[derive(Debug, Clone, Copy)]
pub struct Start {
    pub cores: u32,
    /// `auto`, `uring` or `threads`.
    pub io: &'static str,
}

/// A command that serves a data directory on free ports.
pub fn serving(data: &Path, options: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    command
        .arg("serve")
        .args(["--pg-port", "0", "--http-port", "0", "--native-port", "0"])
        .args(options)
        .arg("--data-dir")
        .arg(data)
        .stdin(Stdio::null());
    command
}

/// A running server.
pub struct Server {
    child: Child,
    pub pg: SocketAddr,
    pub http: SocketAddr,
    pub native: SocketAddr,
    /// The line that it prints when it lets clients in.
    pub ready: String,
    /// From the start of the process to its ready line.
    pub opened_in: Duration,
}

impl Server {
    /// Starts a server over `folder` and waits until it lets clients in.
    pub fn start(folder: &Path, start: Start) -> Server {
        Server::start_with(folder, start, &[])
    }

    /// Starts a server as [`Server::start`] does, with further options.
    pub fn start_with(folder: &Path, start: Start, options: &[&str]) -> Server {
        let cores = start.cores.to_string();
        let mut command = serving(folder, &["--shards", "4", "--cores", &cores]);
        command.args(options);
        command.args(["--io", start.io, "--checkpoint-log", "64kB"]);
        Server::launch(&mut command).unwrap_or_else(|problem| panic!("{start:?}: {problem}"))
    }

    /// Runs a command that serves and waits until it lets clients in.
    pub fn launch(command: &mut Command) -> Result<Server, String> {
        let begun = Instant::now();
        // The server has the stacks that it has outside of tests.
        let mut child = command
            .env_remove("RUST_MIN_STACK")
            .stdout(Stdio::piped())
            .spawn()
            .expect("the binary starts");
        let out = child.stdout.take().expect("its output is a pipe");
        let (tx, rx) = mpsc::channel();
        std::thread::spawn(move || {
            let mut lines = BufReader::new(out).lines();
            let first = lines.find_map(|line| line.ok().filter(|l| l.starts_with("ready ")));
            let _ = tx.send(first);
            // The pipe is read to its end, so that the server never waits for it.
            for _ in lines {}
        });
        match rx.recv_timeout(HANG_MAX) {
            Ok(Some(line)) => Ok(Server {
                child,
                pg: address(&line, "pg="),
                http: address(&line, "http="),
                native: address(&line, "native="),
                ready: line,
                opened_in: begun.elapsed(),
            }),
            other => {
                let _ = child.kill();
                let status = child.wait();
                Err(format!("the server is not ready: {other:?}, {status:?}"))
            }
        }
    }

    /// SIGKILL: nothing of the process runs after this.
    pub fn kill(mut self) {
        self.child.kill().expect("the process can be killed");
        self.child.wait().expect("the process ends");
    }

    /// The number of the process.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// SIGTERM; gives how the process has ended.
    pub fn terminate(mut self) -> ExitStatus {
        self.send_sigterm();
        self.child.wait().expect("the process ends")
    }

    /// Sends SIGTERM. Returns the exit status, and how long the server has computed or slept until its exit. Waits for
    /// a CPU or for the disk do not count, so a loaded machine does not lengthen that time.
    pub fn terminate_timed(mut self) -> (ExitStatus, Duration) {
        const STEP: Duration = Duration::from_millis(5);
        let (begun, cpu_before) = (Instant::now(), self.cpu_time());
        let mut slept = Duration::ZERO;
        self.send_sigterm();
        loop {
            let sampled = Instant::now();
            // reason: the states of the server's threads are sampled.
            std::thread::sleep(STEP);
            if self.is_asleep() {
                // A late sample says nothing about the time that it has missed.
                slept += sampled.elapsed().min(2 * STEP);
            }
            let computed = self.cpu_time().saturating_sub(cpu_before);
            if let Some(status) = self.child.try_wait().expect("a child process") {
                return (status, begun.elapsed().min(slept + computed));
            }
            assert!(begun.elapsed() < HANG_MAX, "the server does not stop");
        }
    }

    fn send_sigterm(&self) {
        let told = Command::new("kill")
            .arg(self.child.id().to_string())
            .status();
        assert!(told.expect("a signal").success());
    }

    /// The CPU time that the process has used so far.
    pub fn cpu_time(&self) -> Duration {
        let stat =
            std::fs::read_to_string(format!("/proc/{}/stat", self.pid())).unwrap_or_default();
        let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
        // User and system time, in hundredths of a second.
        let ticks: u64 = fields.skip(11).take(2).flat_map(str::parse::<u64>).sum();
        Duration::from_millis(10 * ticks)
    }

    /// Whether no thread runs, waits for a CPU or waits for the disk.
    fn is_asleep(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid()));
        threads.into_iter().flatten().flatten().all(|thread| {
            std::fs::read_to_string(thread.path().join("stat"))
                .is_ok_and(|stat| stat.contains(") S "))
        })
    }

    /// Memory of the process that is resident, bytes.
    pub fn resident_bytes(&self) -> u64 {
        self.status_bytes("VmRSS:")
    }

    /// The resident memory of heaps and stacks, bytes. It leaves out the binary's pages, which come and go by megabytes.
    pub fn anonymous_bytes(&self) -> u64 {
        self.status_bytes("RssAnon:")
    }

    /// The most resident memory so far, bytes.
    pub fn peak_bytes(&self) -> u64 {
        self.status_bytes("VmHWM:")
    }

    fn status_bytes(&self, field: &str) -> u64 {
        let path = format!("/proc/{}/status", self.child.id());
        let status = std::fs::read_to_string(path).expect("the process runs");
        let line = status.lines().find_map(|l| l.strip_prefix(field));
        let kib = line.and_then(|l| l.trim().strip_suffix("kB"));
        kib.and_then(|n| n.trim().parse::<u64>().ok())
            .expect("its size")
            << 10
    }

    /// A connection whose task runs beside the test.
    pub async fn connect(&self) -> Client {
        connect(self.pg).await
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Gone already where the test has killed it.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub fn address(ready: &str, name: &str) -> SocketAddr {
    ready
        .split_whitespace()
        .find_map(|word| word.strip_prefix(name))
        .unwrap_or_else(|| panic!("no {name} in {ready:?}"))
        .parse()
        .expect("an address")
}

pub async fn connect(address: SocketAddr) -> Client {
    let config = format!(
        "host={} port={} user=test dbname=nodedb",
        address.ip(),
        address.port()
    );
    let (client, connection) = tokio_postgres::connect(&config, NoTls)
        .await
        .expect("the server lets clients in");
    tokio::spawn(async move {
        // It ends with the client or with the server; pending requests then fail.
        let _ = connection.await;
    });
    client
}
