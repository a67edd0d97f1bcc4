//! Hostile sizes: no statement can harm the server or other clients (law P5).
//!
//! Every function, operator, aggregate and cast is called with large and deep arguments ([`calls`]), and every
//! construct that nests or repeats is driven to its limit ([`constructs`]), under `statement_timeout = 1s` and
//! `--memory 256MB`. A statement may succeed or fail, but not with XX000. Its work must end within two seconds, the
//! server's peak memory must stay within the limit plus 10 %, and another client's reads by key must be answered.
//!
//! A time counts as the lesser of the wall time and the server's CPU time, so a busy machine fails nothing.
//!
//! By default a fixed sample runs for at most [`SHORT_RUN`] (a tenth of it at the quick level), with wider bounds on time and memory.
//! `NODEDB_TEST_HOSTILE=n` runs everything with a new seed, each function with n choices of arguments. `NODEDB_TEST_SEED` repeats a run, and `NODEDB_TEST_ONLY` selects the
//! cases whose names contain one of its words.

mod calls;
mod constructs;

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime};

use nodedb_testing::by_level;
use tokio_postgres::Client;

use crate::server::{Folder, Server, serving};
use crate::workload::random::Random;

const MEMORY_MB: u64 = 256;
const STATEMENT_MAX: Duration = Duration::from_secs(2);
const READ_MAX: Duration = Duration::from_secs(1);
const SHORT_RUN: Duration = Duration::from_secs(30);
/// The short form multiplies the bounds on time by this.
const SHORT_MARGIN: u32 = 3;
/// It allows this share above the memory limit, in percent: how much freed memory the allocator keeps varies with timing.
const SHORT_MEMORY_PERCENT: u64 = 50;
const SHORT_SEED: u64 = 1_798_276_035;
const SHORT_CASES: usize = 150;
/// CPU time after which a statement is given up and the server is started again.
const HOPELESS: Duration = Duration::from_secs(8);
/// Time between two reads of the other client.
const READ_PAUSE: Duration = Duration::from_millis(50);

type Statements = Box<dyn Iterator<Item = String>>;

/// Statements of one session. They run until one of them fails.
struct Case {
    name: String,
    statements: Box<dyn Fn() -> Statements>,
}

impl Case {
    fn new(name: String, statement: impl Fn() -> String + 'static) -> Case {
        let statements = Box::new(move || Box::new(std::iter::once(statement())) as Statements);
        Case { name, statements }
    }
}

/// The server with its two clients.
struct Target {
    hostile: Client,
    reader: Client,
    server: Server,
    _folder: Folder,
}

/// A moment in wall time and in the server's CPU time.
#[derive(Clone, Copy)]
struct Moment(Instant, Duration);

/// What one statement has done.
struct Outcome {
    /// Its SQLSTATE, `00000` for success, or why there is none.
    code: String,
    time: Duration,
    longest_read: Duration,
}

impl Target {
    async fn start() -> Target {
        let folder = Folder::new("hostile");
        let memory = format!("{MEMORY_MB}MB");
        let options = ["--memory", &memory, "--shards", "4", "--cores", "2"];
        let mut command = serving(folder.path(), &options);
        let server = Server::launch(command.stderr(Stdio::null())).expect("starts");
        // The first session ends here: its number is among the arguments of `pg_terminate_backend`.
        let first = server.connect().await;
        first.batch_execute(&calls::tables()).await.expect("tables");
        let reader = server.connect().await;
        Target {
            hostile: Target::session(&server).await,
            reader,
            server,
            _folder: folder,
        }
    }

    async fn session(server: &Server) -> Client {
        let client = server.connect().await;
        let set = client.batch_execute("SET statement_timeout = '1s'").await;
        set.expect("a timeout");
        client
    }

    fn file(&self, name: &str) -> String {
        std::fs::read_to_string(format!("/proc/{}/{name}", self.server.pid())).unwrap_or_default()
    }

    fn now(&self) -> Moment {
        Moment(Instant::now(), self.server.cpu_time())
    }

    fn since(&self, Moment(wall, cpu): Moment) -> Duration {
        wall.elapsed().min(self.now().1.saturating_sub(cpu))
    }

    fn peak_mb(&self) -> u64 {
        let status = self.file("status");
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok());
        kib.unwrap_or(0) >> 10
    }

    /// Whether a thread still computes for a statement.
    fn is_computing(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.server.pid()));
        threads.into_iter().flatten().flatten().any(|thread| {
            let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
            stat.contains("(offload) R") || stat.contains("(query) R")
        })
    }

    async fn run(&self, sql: &str) -> Outcome {
        let start = self.now();
        let (mut longest_read, mut read_start) = (Duration::ZERO, None);
        let code = {
            let statement = async {
                let answer = self.hostile.batch_execute(sql).await;
                while self.is_computing() {
                    // reason: the end of work that nobody waits for is seen only by looking.
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                match answer.as_ref().map_err(tokio_postgres::Error::code) {
                    Ok(()) => "00000".to_owned(),
                    Err(code) => code.map_or("disconnected", |code| code.code()).to_owned(),
                }
            };
            let reads = async {
                loop {
                    // reason: the other client asks at a steady pace.
                    tokio::time::sleep(READ_PAUSE).await;
                    let begun = *read_start.insert(self.now());
                    let read = self
                        .reader
                        .batch_execute("SELECT * FROM points WHERE id IN (1, 2, 3, 4, 5, 6)");
                    if read.await.is_err() {
                        break "another client's read failed".to_owned();
                    }
                    longest_read = longest_read.max(self.since(begun));
                    read_start = None;
                }
            };
            let hopeless = async {
                while self.since(start) < HOPELESS && self.peak_mb() < 4 * MEMORY_MB {
                    // reason: the server's CPU time and memory are sampled.
                    tokio::time::sleep(READ_PAUSE).await;
                }
                "given up".to_owned()
            };
            tokio::select! {
                code = statement => code,
                code = reads => code,
                code = hopeless => code,
            }
        };
        Outcome {
            code,
            time: self.since(start),
            longest_read: longest_read.max(read_start.map_or(Duration::ZERO, |at| self.since(at))),
        }
    }
}

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().expect("a number"))
}

#[tokio::test]
async fn hostile_sizes_harm_nobody() {
    let full = variable("NODEDB_TEST_HOSTILE");
    let clock = || {
        SystemTime::UNIX_EPOCH
            .elapsed()
            .map_or(0, |time| time.as_secs())
    };
    let seed = variable("NODEDB_TEST_SEED").unwrap_or_else(|| full.map_or(SHORT_SEED, |_| clock()));
    let mut random = Random::new(seed);
    let mut cases = constructs::cases();
    cases.extend(calls::cases(full.unwrap_or(1), &mut random));
    if let Ok(only) = std::env::var("NODEDB_TEST_ONLY") {
        cases.retain(|case| only.split(' ').any(|word| case.name.contains(word)));
    }
    for at in (1..cases.len()).rev() {
        cases.swap(at, random.below(at as u64 + 1) as usize);
    }
    let (margin, memory_percent) = full.map_or((SHORT_MARGIN, SHORT_MEMORY_PERCENT), |_| (1, 10));
    if full.is_none() {
        cases.truncate(SHORT_CASES);
    }
    let (mut target, begun) = (Target::start().await, Instant::now());
    let (mut faults, mut codes) = (Vec::new(), BTreeMap::<String, u32>::new());
    let (mut longest, mut longest_read, mut peak_mb) = (Duration::ZERO, Duration::ZERO, 0);
    for case in &cases {
        if full.is_none() && begun.elapsed() > by_level(SHORT_RUN / 10, SHORT_RUN) {
            break;
        }
        let (mut fault, mut leaves_state) = (None, false);
        for sql in (case.statements)() {
            let outcome = target.run(&sql).await;
            let (time, read, mb) = (outcome.time, outcome.longest_read, target.peak_mb());
            (longest, longest_read) = (longest.max(time), longest_read.max(read));
            peak_mb = peak_mb.max(mb);
            leaves_state |= sql.is_empty() || sql.starts_with("BEGIN") || sql.starts_with("SET");
            *codes.entry(outcome.code.clone()).or_default() += 1;
            if outcome.code.len() != 5
                || outcome.code == "XX000"
                || time > STATEMENT_MAX * margin
                || read > READ_MAX * margin
                || mb > MEMORY_MB + MEMORY_MB * memory_percent / 100
            {
                let (name, code, sql) = (&case.name, &outcome.code, sql.replace("\n", " "));
                fault = Some(format!(
                    "{name}: {code}, {time:.2?}, read {read:.2?}, {mb} MB: {sql:.300}"
                ));
            }
            if fault.is_some() || outcome.code != "00000" {
                break;
            }
        }
        if let Some(fault) = fault {
            eprintln!("{fault}");
            faults.push(fault);
            target = Target::start().await;
        } else if leaves_state {
            target.hostile = Target::session(&target.server).await;
        }
    }
    eprintln!(
        "hostile sizes, seed {seed}: {} statements by SQLSTATE {codes:?}; the longest took {longest:.2?}, the longest \
         read {longest_read:.2?}; peak memory {peak_mb} MB",
        codes.values().sum::<u32>()
    );
    assert!(
        faults.is_empty(),
        "NODEDB_TEST_SEED={seed}: {} faults",
        faults.len()
    );
}
