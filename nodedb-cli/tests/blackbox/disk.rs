//! A disk that fills up again and again under four writers of the same eight rows.
//!
//! The data directory lies on a tmpfs of 60 MB, so the test needs root. In each round another
//! thread takes all free space, including what the server releases meanwhile. Then:
//!
//! 1. Writes fail with 53100 and with a hint. None of them waits for space.
//! 2. Reads return what was acknowledged.
//! 3. `/readyz`, `/metrics` and standard error report the full disk.
//! 4. When the space is free again, writes succeed without a restart.
//!
//! The server is killed in both states and must also start on a full disk. Afterwards the rows are
//! exactly those that were acknowledged.
//!
//! The short form has 3 rounds. The long form, some minutes:
//!
//! ```text
//! NODEDB_TEST_FULL_DISKS=50 cargo test --release -p nodedb-cli --test blackbox full_disk -- --nocapture
//! ```

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use nodedb_testing::{by_level, skip};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::http::request;
use crate::server::{Folder, HANG_MAX, Server};
use crate::workload::random::{Random, setting};

const WRITERS: usize = 4;
const KEYS: usize = 8;
/// Longest text that a statement writes into each of its rows.
const TEXT_MAX: u64 = 20_000;
/// Statements that each writer gets through before the next thing happens.
const STATEMENTS: u64 = 20;

/// A small file system, unmounted at the end of the test.
pub struct SmallDisk(Folder);

impl SmallDisk {
    pub fn mount() -> Result<SmallDisk, String> {
        let folder = Folder::new("disk");
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", "size=60m", "tmpfs"]);
        let done = command.arg(folder.path()).output();
        match done {
            Ok(output) if output.status.success() => Ok(SmallDisk(folder)),
            Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // If this fails, the folder stays; the test's result does not depend on it.
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}

/// A thread that fills all free space as soon as there is any.
pub struct Filler {
    path: PathBuf,
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Filler {
    pub fn start(disk: &SmallDisk) -> Filler {
        let path = disk.path().join("filler");
        let mut file = std::fs::File::create(&path).expect("a file");
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let block = vec![1u8; 64 << 10];
            while !stopped.load(Ordering::Relaxed) {
                if file.write(&block).is_err() {
                    // reason: the disk is full, and space comes when the server frees some.
                    std::thread::sleep(Duration::from_millis(2));
                }
            }
        });
        let thread = Some(thread);
        Filler { path, stop, thread }
    }
}

impl Drop for Filler {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        let _ = std::fs::remove_file(&self.path);
    }
}

/// A writer, with the content that it expects of its column.
#[derive(Clone, Debug)]
struct Writer {
    number: usize,
    random: Random,
    last: i64,
    /// Its last acknowledged number in each row.
    rows: [i64; KEYS],
    /// A number that was sent and not answered, with the rows that it was for.
    in_flight: Option<(i64, Vec<usize>)>,
}

/// What the writers have done so far.
#[derive(Default)]
struct Progress {
    done: [AtomicU64; WRITERS],
    refused: [AtomicU64; WRITERS],
    stop: AtomicBool,
}

impl Progress {
    /// Waits until each of these has grown by so many.
    async fn wait(of: &[AtomicU64; WRITERS], more: u64) {
        let from: Vec<u64> = of.iter().map(|n| n.load(Ordering::Relaxed)).collect();
        let begun = Instant::now();
        let is_there = || {
            let now = of.iter().map(|n| n.load(Ordering::Relaxed));
            now.zip(&from).all(|(now, from)| now >= from + more)
        };
        while !is_there() {
            assert!(begun.elapsed() < HANG_MAX, "{of:?} does not go on");
            // reason: another look at a server that is busy needs no hurry.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

impl Writer {
    fn new(number: usize, seed: u64) -> Writer {
        Writer {
            number,
            random: Random::new(seed * 31 + number as u64),
            last: 0,
            rows: [0; KEYS],
            in_flight: None,
        }
    }

    /// Writes until `stop` is set or the server is gone.
    async fn run(mut self, client: Client, progress: Arc<Progress>) -> Writer {
        while !progress.stop.load(Ordering::Relaxed) {
            self.last += 1;
            let rows: Vec<usize> = match self.random.below(3) {
                0 => (0..KEYS).filter(|_| self.random.below(2) == 0).collect(),
                _ => vec![self.random.below(KEYS as u64) as usize],
            };
            let ids: Vec<String> = rows.iter().map(usize::to_string).collect();
            let sql = format!(
                "UPDATE eight SET w{} = {}, t = repeat('x', {}) WHERE id IN (-1, {})",
                self.number,
                self.last,
                self.random.below(TEXT_MAX),
                [ids, vec!["-2".to_owned()]].concat().join(", "),
            );
            let answer = timeout(HANG_MAX, client.simple_query(&sql)).await;
            let answer = answer.unwrap_or_else(|_| panic!("no answer to {sql}"));
            let Err(error) = answer else {
                rows.iter().for_each(|&row| self.rows[row] = self.last);
                progress.done[self.number].fetch_add(1, Ordering::Relaxed);
                continue;
            };
            match error.as_db_error() {
                None => {
                    self.in_flight = Some((self.last, rows));
                    return self;
                }
                Some(refused) if *refused.code() == SqlState::DISK_FULL => {
                    assert!(refused.hint().is_some(), "{refused:?}");
                    progress.refused[self.number].fetch_add(1, Ordering::Relaxed);
                }
                // Refused as a whole because of another writer.
                Some(refused) if *refused.code() == SqlState::T_R_SERIALIZATION_FAILURE => {}
                Some(refused) => panic!("{sql}: {refused:?}"),
            }
        }
        self
    }

    /// Compares its column with what the server has; an unanswered statement took effect or not.
    fn settle(&mut self, found: [i64; KEYS]) {
        let mut after = self.rows;
        if let Some((number, rows)) = self.in_flight.take() {
            rows.iter().for_each(|&row| after[row] = number);
        }
        assert!(
            [self.rows, after].contains(&found),
            "writer {}: acknowledged {:?}, perhaps {after:?}, found {found:?}",
            self.number,
            self.rows
        );
        self.rows = found;
    }
}

/// The writers at work.
struct Load {
    progress: Arc<Progress>,
    tasks: Vec<JoinHandle<Writer>>,
}

impl Load {
    async fn start(server: &Server, writers: Vec<Writer>) -> Load {
        let progress = Arc::new(Progress::default());
        let mut tasks = Vec::new();
        for writer in writers {
            let client = server.connect().await;
            tasks.push(tokio::spawn(writer.run(client, progress.clone())));
        }
        Load { progress, tasks }
    }

    async fn end(self) -> Vec<Writer> {
        self.progress.stop.store(true, Ordering::Relaxed);
        let mut writers = Vec::new();
        for task in self.tasks {
            writers.push(task.await.expect("a writer ends"));
        }
        writers
    }
}

fn start(disk: &SmallDisk, said: &Path, round: u64) -> Server {
    let said = std::fs::File::options()
        .create(true)
        .append(true)
        .open(said);
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    command
        .arg("serve")
        .args(["--pg-port", "0", "--http-port", "0", "--native-port", "0"])
        .args(["--shards", "4", "--cores"])
        .arg(["2", "1", "4", "2"][(round % 4) as usize])
        .args(["--io", ["auto", "threads"][(round / 4 % 2) as usize]])
        .arg("--data-dir")
        .arg(disk.path().join("data"))
        .stdin(Stdio::null())
        .stderr(said.expect("a file for what the server says"));
    Server::launch(&mut command).unwrap_or_else(|problem| panic!("round {round}: {problem}"))
}

/// Reads every row, in one query and by key, and compares.
async fn check(server: &Server, writers: &mut [Writer]) {
    let client = server.connect().await;
    let columns = "id, w0, w1, w2, w3";
    let read = async |sql: String| {
        let answer = timeout(HANG_MAX, client.query(&sql, &[])).await;
        let answer = answer.unwrap_or_else(|_| panic!("no answer to {sql}"));
        answer.unwrap_or_else(|e| panic!("{sql}: {e:?}"))
    };
    let all = read(format!("SELECT {columns} FROM eight ORDER BY id")).await;
    assert_eq!(all.len(), KEYS);
    for writer in writers {
        let mut found = [0; KEYS];
        for (at, row) in all.iter().enumerate() {
            assert_eq!(row.get::<_, i32>(0), at as i32);
            found[at] = row.get(1 + writer.number);
        }
        writer.settle(found);
    }
    for (at, row) in all.iter().enumerate() {
        let one = read(format!("SELECT {columns} FROM eight WHERE id = {at}")).await;
        for column in 1..=WRITERS {
            assert_eq!(one[0].get::<_, i64>(column), row.get::<_, i64>(column));
        }
    }
    let problems = read("CHECK COLLECTION eight".to_owned()).await;
    assert!(problems.is_empty(), "{problems:?}");
}

/// Waits until `/readyz` and `/metrics` report that writes are accepted, or that the disk is full.
async fn until_ready(server: &Server, is_ready: bool) {
    let begun = Instant::now();
    loop {
        let reply = request(server, "GET /readyz", "", b"").await;
        let metrics = request(server, "GET /metrics", "", b"").await.body;
        let is_full = metrics.contains("\nndb_disk_full 1\n");
        match reply.status {
            200 if is_ready && !is_full => return,
            503 if !is_ready && is_full => {
                assert!(reply.body.contains("disk is full"), "{reply:?}");
                return;
            }
            200 | 503 => {}
            _ => panic!("{reply:?}"),
        }
        assert!(begun.elapsed() < HANG_MAX, "{reply:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_writes_and_loses_nothing() {
    let disk = match SmallDisk::mount() {
        Ok(disk) => disk,
        Err(reason) => return skip("full_disk", &reason),
    };
    let rounds = setting("NODEDB_TEST_FULL_DISKS", by_level(1, 3));
    let seed = setting("NODEDB_TEST_SEED", 1);
    let outside = Folder::new("disk-said");
    let said = outside.path().join("stderr");
    let mut server = start(&disk, &said, 0);
    let client = server.connect().await;
    let columns: String = (0..WRITERS).map(|n| format!(", w{n} BIGINT")).collect();
    let rows: Vec<String> = (0..KEYS).map(|id| format!("({id}, 0, 0, 0, 0)")).collect();
    for sql in [
        format!("CREATE TABLE eight (id INT PRIMARY KEY{columns}, t TEXT)"),
        "CREATE INDEX eight_w0 ON eight (w0)".to_owned(),
        format!("INSERT INTO eight VALUES {}", rows.join(", ")),
    ] {
        client.simple_query(&sql).await.expect("a table");
    }
    let mut writers: Vec<Writer> = (0..WRITERS).map(|n| Writer::new(n, seed)).collect();
    let (mut refused, mut full_starts) = (0, 0);
    for round in 1..=rounds {
        let load = Load::start(&server, writers).await;
        Progress::wait(&load.progress.done, STATEMENTS).await;

        let filler = Filler::start(&disk);
        Progress::wait(&load.progress.refused, STATEMENTS).await;
        // Asked under load: a checkpoint can free space, and without writes the server then stays ready.
        until_ready(&server, false).await;
        writers = load.end().await;
        check(&server, &mut writers).await;
        if round % 2 == 0 {
            // A kill under load, then a start without space.
            let load = Load::start(&server, writers).await;
            Progress::wait(&load.progress.refused, 1).await;
            server.kill();
            writers = load.end().await;
            server = start(&disk, &said, round);
            full_starts += 1;
            check(&server, &mut writers).await;
        }

        drop(filler);
        until_ready(&server, true).await;
        let load = Load::start(&server, writers).await;
        Progress::wait(&load.progress.done, STATEMENTS).await;
        refused += load
            .progress
            .refused
            .iter()
            .map(|n| n.load(Ordering::Relaxed))
            .sum::<u64>();
        server.kill();
        writers = load.end().await;
        server = start(&disk, &said, round + 1);
        check(&server, &mut writers).await;
    }
    let said = std::fs::read_to_string(said).expect("what the servers said");
    let count = |what: &str| said.lines().filter(|line| line.contains(what)).count() as u64;
    let (full, again) = (
        count("the disk is full"),
        count("disk space is available again"),
    );
    eprintln!(
        "{rounds} rounds, {full_starts} starts on a full disk, {refused} writes refused with space, \
         told of {full} times and of its end {again} times"
    );
    assert!(full >= rounds && again >= rounds - full_starts, "{said}");
}

#[tokio::test]
async fn a_schema_change_is_rolled_back_on_a_full_disk() {
    let disk = match SmallDisk::mount() {
        Ok(disk) => disk,
        Err(reason) => return skip("full_disk", &reason),
    };
    let outside = Folder::new("disk-undo");
    let server = start(&disk, &outside.path().join("stderr"), 1);
    let (client, other) = (server.connect().await, server.connect().await);
    for sql in [
        "CREATE TABLE pad (t text); CREATE TABLE k (id int PRIMARY KEY, e timestamptz) WITH (engine = 'kv')",
        "INSERT INTO k VALUES (1, '2001-01-01')",
        "BEGIN; ALTER TABLE k RENAME e TO expires_at",
    ] {
        client.batch_execute(sql).await.expect(sql);
    }
    let filler = Filler::start(&disk);
    let pad = "INSERT INTO pad SELECT repeat('x', 100000) FROM generate_series(1, 4)";
    let mut refusals = 0;
    // A checkpoint can free some space again.
    while refusals < STATEMENTS {
        let is_refused = other.batch_execute(pad).await.is_err();
        refusals = if is_refused { refusals + 1 } else { 0 };
    }
    client.batch_execute("ROLLBACK").await.expect("a rollback");
    drop(filler);
    until_ready(&server, true).await;
    // With the other name, the row has expired and is replaced.
    let again = client.batch_execute("INSERT INTO k VALUES (1)").await;
    let error = again.expect_err("a duplicate");
    assert_eq!(error.code(), Some(&SqlState::UNIQUE_VIOLATION));
}
