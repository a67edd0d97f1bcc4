//! Row ids return, under load and under `kill -9`.
//!
//! The collections of this data directory have 1,024 row ids each, so that every id names one row
//! after the other. Whatever a row holds follows from its key: a reader that took one row for
//! another would see it.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use nodedb_testing::by_level;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::load::rows;
use crate::server::{Folder, Server, Start};
use crate::workload::random::{Random, setting};

/// What a data directory is made as, see `docs/format/store.md`.
const MANIFEST: &str = "format = 10\nshards = 4\nextent_ids = 16\nextents = 64\n\
                        database = \"00000000000000aa\"\nseed = \"00000000000000bb\"\n\
                        crc32c = \"fb6ab0c9\"\n";
const IDS: i64 = 16 * 64;
const QUEUES: i64 = 4;
/// Rows that a queue has at the most.
const LENGTH_MAX: i64 = 100;
/// Keys of a queue begin at its number times this.
const KEYS: i64 = 1_000_000;
/// Rows inserted between two kills.
const ROWS_PER_KILL: i64 = 1_500;
const WORDS: [&str; 4] = ["memory", "kernel", "parser", "window"];

/// Rows of ascending keys: the newest are inserted, the oldest are deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Queue {
    first: i64,
    end: i64,
}

fn number(key: i64) -> i64 {
    key * 7 % 1_000
}

fn word(key: i64) -> &'static str {
    WORDS[(key / 3 % 4) as usize]
}

fn values(keys: std::ops::Range<i64>) -> String {
    let row = |key| format!("({key}, {}, '{} {key}')", number(key), word(key));
    keys.map(row).collect::<Vec<_>>().join(", ")
}

impl Queue {
    fn next(self, random: &mut Random) -> (String, Queue) {
        let length = self.end - self.first;
        let count = *random.pick(&[1, 1, 2, 17, 40]);
        if length + count > LENGTH_MAX || length > 0 && random.below(3) == 0 {
            let first = self.first + count.min(length);
            let sql = match count {
                1 => format!("DELETE FROM queue WHERE id = {}", self.first),
                _ => format!(
                    "DELETE FROM queue WHERE id >= {} AND id < {first}",
                    self.first
                ),
            };
            return (sql, Queue { first, ..self });
        }
        let end = self.end + count;
        let sql = format!("INSERT INTO queue VALUES {}", values(self.end..end));
        (sql, Queue { end, ..self })
    }
}

/// Works at a queue until the server is gone. Gives what it was and what it may have become.
async fn work(
    client: Client,
    mut queue: Queue,
    mut random: Random,
    left: Arc<AtomicI64>,
    done: Arc<tokio::sync::Notify>,
) -> (Queue, Queue) {
    loop {
        let (sql, after) = queue.next(&mut random);
        match client.simple_query(&sql).await {
            Ok(_) => {
                let inserted = after.end - queue.end;
                queue = after;
                if left.fetch_sub(inserted, Ordering::SeqCst) <= inserted {
                    done.notify_one();
                }
            }
            Err(error) => match error.code() {
                Some(&SqlState::T_R_SERIALIZATION_FAILURE) => {}
                Some(_) => panic!("{sql}: {error:?}"),
                None => return (queue, after),
            },
        }
    }
}

/// Reads on every road until the server is gone; each row must be what its key says.
async fn read(client: Client, seen: Arc<AtomicU64>) {
    for round in 0.. {
        let low = round * 37 % 900;
        let (sql, belongs): (String, Box<dyn Fn(i64) -> bool + Send>) = match round % 4 {
            0 => ("TRUE".to_owned(), Box::new(|_| true)),
            1 => (
                format!("n BETWEEN {low} AND {}", low + 100),
                Box::new(move |key| (low..=low + 100).contains(&number(key))),
            ),
            2 => (
                "text_match(queue, 'kernel')".to_owned(),
                Box::new(|key| word(key) == "kernel"),
            ),
            _ => (
                "n + 0 < 500 AND text_match(queue, 'window')".to_owned(),
                Box::new(|key| number(key) < 500 && word(key) == "window"),
            ),
        };
        let sql = format!("SELECT id, n, s FROM queue WHERE {sql}");
        match client.query(&sql, &[]).await {
            Ok(rows) => {
                for row in &rows {
                    let (key, n, s): (i64, i32, &str) = (row.get(0), row.get(1), row.get(2));
                    assert!(belongs(key), "{sql}: {key}");
                    let expected = (number(key), format!("{} {key}", word(key)));
                    assert_eq!((i64::from(n), s), (expected.0, &*expected.1), "{sql}");
                }
                seen.fetch_add(rows.len() as u64, Ordering::SeqCst);
            }
            Err(error) => match error.code() {
                Some(&SqlState::T_R_SERIALIZATION_FAILURE) => {}
                Some(_) => panic!("{sql}: {error:?}"),
                None => return,
            },
        }
    }
}

/// The queue as the server has it.
async fn found(client: &Client, number: i64) -> Queue {
    let (low, high) = (number * KEYS, (number + 1) * KEYS);
    let sql = format!("SELECT id FROM queue WHERE id >= {low} AND id < {high} ORDER BY id");
    let rows = client.query(&sql, &[]).await.expect("its rows");
    let keys: Vec<i64> = rows.iter().map(|row| row.get(0)).collect();
    let first = keys.first().copied().unwrap_or(low);
    let end = first + keys.len() as i64;
    assert!(keys.into_iter().eq(first..end), "a queue has no gaps");
    Queue { first, end }
}

fn start(folder: &Path, round: u64) -> Server {
    let cores = [2, 1, 4, 3][(round % 4) as usize];
    Server::start(folder, Start { cores, io: "auto" })
}

async fn run(client: &Client, sql: &str) {
    client.simple_query(sql).await.expect(sql);
}

#[tokio::test]
async fn ids_return_under_load_and_kills() {
    ids_return("ids", "").await;
}

/// Extents are packed while their rows come and go, and their ids return as well.
#[tokio::test]
async fn ids_return_where_columns_are_stored() {
    ids_return("ids-columns", " WITH (engine = 'columnar')").await;
}

/// `with`: the options of the table.
async fn ids_return(name: &str, with: &str) {
    let seed = setting("NODEDB_TEST_SEED", 1);
    let kills = setting("NODEDB_TEST_KILLS", by_level(1, 6));
    let folder = Folder::new(name);
    folder.write_manifest(MANIFEST);
    let mut server = start(folder.path(), 0);
    let client = server.connect().await;
    let table = "CREATE TABLE queue (id BIGINT PRIMARY KEY, n INT, s TEXT)";
    run(&client, &format!("{table}{with}")).await;
    run(&client, "CREATE INDEX queue_n ON queue (n)").await;
    run(&client, "CREATE INDEX queue_s ON queue USING fulltext (s)").await;
    let at = |number: i64| Queue {
        first: number * KEYS,
        end: number * KEYS,
    };
    let mut queues: Vec<Queue> = (0..QUEUES).map(at).collect();
    let seen = Arc::new(AtomicU64::new(0));
    for round in 1..=kills {
        let left = Arc::new(AtomicI64::new(ROWS_PER_KILL));
        let done = Arc::new(tokio::sync::Notify::new());
        let mut working = Vec::new();
        for (number, &queue) in queues.iter().enumerate() {
            let random = Random::new(seed * 1_000 + round * 10 + number as u64);
            let client = server.connect().await;
            let work = work(client, queue, random, left.clone(), done.clone());
            working.push(tokio::spawn(work));
        }
        let reading = tokio::spawn(read(server.connect().await, seen.clone()));
        done.notified().await;
        server.kill();
        server = start(folder.path(), round);
        let client = server.connect().await;
        for (number, work) in working.into_iter().enumerate() {
            let (before, after) = work.await.expect("it ends with the server");
            let now = found(&client, number as i64).await;
            let is_empty = |queue: Queue| queue.first == queue.end;
            let is = |queue: Queue| now == queue || is_empty(now) && is_empty(queue);
            assert!(is(before) || is(after), "{now:?}: {before:?} or {after:?}");
            queues[number] = if is(after) { after } else { before };
        }
        reading.await.expect("every row is what its key says");
        let problems = rows(&client, "CHECK COLLECTION queue").await;
        assert!(
            problems.is_empty(),
            "kill {round}, seed {seed}: {problems:?}"
        );
    }
    let inserted: i64 = (0..).zip(&queues).map(|(n, q)| q.end - n * KEYS).sum();
    let seen = seen.load(Ordering::SeqCst);
    eprintln!("{inserted} rows had {IDS} ids, {seen} rows were read");
    assert!(inserted > kills as i64 * IDS && seen > 0);
    fill(&server.connect().await).await;
}

async fn check(client: &Client) {
    let problems = rows(client, "CHECK COLLECTION queue").await;
    assert!(problems.is_empty(), "{problems:?}");
}

/// A collection takes rows until all ids of a shard are in use, and again when some have gone.
async fn fill(client: &Client) {
    run(client, "DELETE FROM queue").await;
    let mut count = 0;
    let error = loop {
        let sql = format!("INSERT INTO queue VALUES {}", values(count..count + 1));
        match client.simple_query(&sql).await {
            Ok(_) => count += 1,
            Err(error) => break error,
        }
    };
    let error = error.as_db_error().expect("an answer of the server");
    assert_eq!(error.code().code(), "54000", "{error:?}");
    assert!(error.message().contains("\"queue\""), "{error:?}");
    // Keys are spread over the shards by their hashes, so one of the four is full first.
    assert!((IDS * 3 / 4..IDS).contains(&count), "{count} rows");
    check(client).await;
    run(client, "DELETE FROM queue WHERE n < 500").await;
    // A deletion over several shards is acknowledged when it is decided, and the ids are free a
    // moment later, when every core has applied it.
    let sql = format!("INSERT INTO queue VALUES {}", values(count..count + 100));
    let mut refused = 0;
    while let Err(error) = client.simple_query(&sql).await {
        let code = error.code().expect("an answer of the server").code();
        assert!(code == "54000" && refused < 1_000, "{error:?}");
        refused += 1;
    }
    check(client).await;
}

/// A server whose collections have [`IDS`] row ids.
fn with_few_ids(folder: &Folder, cores: u32) -> Server {
    if !folder.path().join("manifest").exists() {
        folder.write_manifest(MANIFEST);
    }
    Server::start(folder.path(), Start { cores, io: "auto" })
}

async fn numbers<const N: usize>(client: &Client, sql: &str) -> [i64; N] {
    let row = client.query_one(sql, &[]).await.expect(sql);
    std::array::from_fn(|at| row.get(at))
}

#[tokio::test]
async fn a_full_audit_log_blocks_nothing_and_records_what_it_removes() {
    const UPDATES: i64 = 50;
    let folder = Folder::new("audit");
    let mut server = with_few_ids(&folder, 2);
    let setup = "CREATE TABLE t (id INT PRIMARY KEY) WITH (audit = true); CREATE ROLE r; INSERT INTO t VALUES (1)";
    rows(&server.connect().await, setup).await;
    let summary =
        "SELECT min(number), max(number), count(*), count(DISTINCT number) FROM ndb_audit";
    let mut updated = 0;
    for round in 1..=30 {
        let update = "UPDATE t SET id = 1;".repeat(UPDATES as usize);
        rows(&server.connect().await, &update).await;
        updated += UPDATES;
        if round % 10 == 0 {
            // The kill meets the sealing, which this statement begins.
            let client = server.connect().await;
            let sealing = tokio::spawn(async move { client.batch_execute("CHECK AUDIT").await });
            tokio::task::yield_now().await;
            server.kill();
            drop(sealing);
            server = with_few_ids(&folder, 1 + round as u32 / 10 % 4);
        }
        let client = server.connect().await;
        let [first, last, count, distinct] = numbers(&client, summary).await;
        assert_eq!([count, distinct], [last - first + 1; 2], "round {round}");
        // Each removal takes 32 rows and adds one. The log keeps 640, far more than shard 0 has ids.
        assert_eq!(last, 3 + updated + (first - 1) / 32, "round {round}");
        assert!(first == 1 || count > 600, "{count} rows are kept");
        let checked = &rows(&client, "CHECK AUDIT").await[0];
        assert_eq!((&checked[0], &checked[2]), (&Some(last.to_string()), &None));
    }
    let client = server.connect().await;
    let [first] = numbers(&client, "SELECT min(number) FROM ndb_audit").await;
    let removal = "SELECT objects FROM ndb_audit WHERE command = 'REMOVE AUDIT ROWS' ORDER BY number DESC LIMIT 1";
    let expected = format!("rows {} to {}", first - 32, first - 1);
    assert_eq!(rows(&client, removal).await, [[Some(expected)]]);
    rows(&client, "DROP TABLE t; CREATE TABLE u (a INT); DROP ROLE r").await;
}

#[tokio::test]
async fn a_synced_table_has_more_rows_than_one_shard_has_ids() {
    let folder = Folder::new("stamps");
    let server = with_few_ids(&folder, 2);
    let client = server.connect().await;
    for sql in [
        "CREATE TABLE t (id INT PRIMARY KEY, n INT) WITH (sync = true)",
        "INSERT INTO t SELECT id, 0 FROM generate_series(1, 700) id",
        "UPDATE t SET n = 1",
        "DELETE FROM t WHERE id > 600",
    ] {
        client.batch_execute(sql).await.expect(sql);
    }
    let found = numbers(&client, "SELECT count(*), sum(n) FROM t").await;
    assert_eq!(found, [600, 600]);
}
