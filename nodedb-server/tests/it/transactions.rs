//! Transactions: visibility, isolation levels, lock waits and deadlocks.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{Either, join_all, select};
use nodedb_server::Node;
use tokio::time::timeout;
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::node::{Folder, block_on, code, connect, open};

/// Ends a test that hangs. No result depends on this limit.
pub const SOON: Duration = Duration::from_secs(120);
/// A statement that has not ended after this waits.
pub const WAITS: Duration = Duration::from_millis(150);

pub async fn rows(client: &Client, sql: &str) -> Vec<String> {
    let messages = client.simple_query(sql).await;
    let messages = messages.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    let row = |message| match message {
        SimpleQueryMessage::Row(row) => {
            let values = (0..row.len()).map(|at| row.get(at).unwrap_or("NULL"));
            Some(values.collect::<Vec<_>>().join("|"))
        }
        _ => None,
    };
    messages.into_iter().filter_map(row).collect()
}

pub async fn run(client: &Client, sql: &str) {
    rows(client, sql).await;
}

/// A generator of the linear kind, so that a seed gives one test.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005);
        self.0 = self.0.wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}

const WORDS: [&str; 5] = ["apple", "pear", "plum", "fig", "lime"];

/// A row but for its key: a number, a word, and how far it lies from the origin.
type Row = (i64, &'static str, i64);

struct Model(BTreeMap<i64, Row>);

impl Model {
    /// One random statement, carried out here; gives its text.
    fn write(&mut self, random: &mut Random) -> String {
        let id = random.below(30) as i64;
        let row = (
            random.below(10) as i64,
            WORDS[random.below(5) as usize],
            random.below(1000) as i64 + 1,
        );
        let (x, word, far) = row;
        let Model(all) = self;
        match random.below(6) {
            0 | 1 => {
                all.insert(id, row);
                format!(
                    "INSERT INTO t VALUES ({id}, {x}, '{word}', '[{far},0]') ON CONFLICT (id) DO \
                     UPDATE SET x = excluded.x, word = excluded.word, v = excluded.v"
                )
            }
            2 => {
                all.remove(&id);
                format!("DELETE FROM t WHERE id = {id}")
            }
            3 => {
                all.retain(|_, row| row.0 != x);
                format!("DELETE FROM t WHERE x = {x}")
            }
            4 => {
                for row in all.values_mut().filter(|row| row.0 < x) {
                    (row.0, row.1) = (row.0 + 1, word);
                }
                format!("UPDATE t SET x = x + 1, word = '{word}' WHERE x < {x}")
            }
            _ => {
                if let Some(row) = all.get_mut(&id) {
                    row.2 = far;
                }
                format!("UPDATE t SET v = '[{far},0]' WHERE id = {id}")
            }
        }
    }

    /// Asks the same of the server in every way that an index answers.
    async fn compare(&self, client: &Client, random: &mut Random) {
        let Model(all) = self;
        let (low, word) = (random.below(10) as i64, WORDS[random.below(5) as usize]);
        let ids = |keep: &dyn Fn(&Row) -> bool| -> Vec<String> {
            let kept = all.iter().filter(|(_, row)| keep(row));
            kept.map(|(id, _)| id.to_string()).collect()
        };
        let is = async |sql: String, wanted: Vec<String>| {
            assert_eq!(rows(client, &sql).await, wanted, "{sql}");
        };
        is("SELECT id FROM t ORDER BY id".into(), ids(&|_| true)).await;
        is("SELECT count(*) FROM t".into(), vec![all.len().to_string()]).await;
        is(
            format!("SELECT id FROM t WHERE x >= {low} ORDER BY id"),
            ids(&|row| row.0 >= low),
        )
        .await;
        is(
            format!("SELECT id FROM t WHERE text_match(t, '{word}') ORDER BY id"),
            ids(&|row| row.1 == word),
        )
        .await;
        let mut near: Vec<_> = all.iter().map(|(id, row)| (row.2, *id)).collect();
        near.sort_unstable();
        let nearest = near.iter().take(3).map(|(_, id)| id.to_string()).collect();
        is(
            "SELECT id FROM t ORDER BY v <-> '[0,0]', id LIMIT 3".into(),
            nearest,
        )
        .await;
        let mut by_x: Vec<_> = all.iter().map(|(id, row)| (row.0, *id)).collect();
        by_x.sort_unstable();
        let first = by_x.iter().take(4).map(|(_, id)| id.to_string()).collect();
        is("SELECT id FROM t ORDER BY x, id LIMIT 4".into(), first).await;
        let id = random.below(30) as i64;
        let one = all.get(&id).map(|row| format!("{}|{}", row.0, row.1));
        is(
            format!("SELECT x, word FROM t WHERE id = {id}"),
            one.into_iter().collect(),
        )
        .await;
        is(
            "SELECT count(*) FROM t a JOIN t b ON a.id = b.id".into(),
            vec![all.len().to_string()],
        )
        .await;
    }
}

/// Random transactions with savepoints against a plain map. Another session sees what is committed.
#[test]
fn a_transaction_sees_its_own_rows_and_others_do_not() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (client, other) = (connect(&node).await, connect(&node).await);
        run(
            &client,
            "CREATE TABLE t (id INT PRIMARY KEY, x INT, word TEXT, v VECTOR(2))",
        )
        .await;
        for index in [
            "(x)",
            "USING fulltext (word)",
            "USING hnsw (v vector_l2_ops)",
        ] {
            run(&client, &format!("CREATE INDEX ON t {index}")).await;
        }
        let random = &mut Random(7);
        let mut committed = Model(BTreeMap::new());
        for _ in 0..nodedb_testing::cases(60) {
            let mut now = Model(committed.0.clone());
            let mut saved: Vec<Model> = Vec::new();
            run(&client, "BEGIN").await;
            for _ in 0..random.below(8) + 1 {
                match random.below(5) {
                    0 => {
                        run(&client, &format!("SAVEPOINT s{}", saved.len())).await;
                        saved.push(Model(now.0.clone()));
                    }
                    1 if !saved.is_empty() => {
                        let to = random.below(saved.len() as u64) as usize;
                        run(&client, &format!("ROLLBACK TO s{to}")).await;
                        saved.truncate(to + 1);
                        now = Model(saved[to].0.clone());
                    }
                    _ => run(&client, &now.write(random)).await,
                }
                now.compare(&client, random).await;
            }
            committed.compare(&other, random).await;
            match random.below(3) {
                0 => run(&client, "ROLLBACK").await,
                _ => {
                    run(&client, "COMMIT").await;
                    committed = now;
                }
            }
            committed.compare(&other, random).await;
        }
        assert!(rows(&client, "CHECK COLLECTION t").await.is_empty());
    });
    node.stop().expect("stops");
}

async fn counters(node: &Node) -> Client {
    let client = connect(node).await;
    run(&client, "CREATE TABLE c (id INT PRIMARY KEY, n INT)").await;
    run(
        &client,
        "INSERT INTO c SELECT i, 0 FROM generate_series(1, 20) i",
    )
    .await;
    client
}

/// 64 clients change one row, in transactions and without, by its key and by a condition.
async fn increment(node: &Node) {
    const CLIENTS: usize = 64;
    const TIMES: usize = 5;
    let client = counters(node).await;
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(connect(node).await);
    }
    let work = clients.iter().enumerate().map(|(at, client)| async move {
        for _ in 0..TIMES {
            match at % 4 {
                0 => run(client, "UPDATE c SET n = n + 1 WHERE id = 1").await,
                // By a condition that no key answers: it has to be read first.
                1 => run(client, "UPDATE c SET n = n + 1 WHERE id * 2 = 2").await,
                2 => run(client, "BEGIN; UPDATE c SET n = n + 1 WHERE id = 1; COMMIT").await,
                _ => {
                    run(client, "BEGIN").await;
                    run(client, "UPDATE c SET n = n + 1 WHERE id * 2 = 2").await;
                    run(client, "COMMIT").await;
                }
            }
        }
    });
    join_all(work).await;
    let total = (CLIENTS * TIMES).to_string();
    assert_eq!(rows(&client, "SELECT n FROM c WHERE id = 1").await, [total]);
}

#[test]
fn every_increment_counts_and_no_error_reaches_anybody() {
    for cores in nodedb_testing::core_counts() {
        let folder = Folder::new();
        let node = open(&folder, cores);
        block_on(increment(&node));
        node.stop().expect("stops");
    }
}

/// Eight clients change the same twenty rows. `statement`: of a client, by its number.
async fn change_together(node: &Node, statement: impl Fn(usize) -> String) {
    const CLIENTS: usize = 8;
    let times = nodedb_testing::by_level(3, 10);
    let client = counters(node).await;
    let work = (0..CLIENTS).map(|at| {
        let sql = statement(at);
        async move {
            let client = connect(node).await;
            for _ in 0..times {
                run(&client, &sql).await;
            }
        }
    });
    join_all(work).await;
    let total = (CLIENTS * times).to_string();
    assert_eq!(rows(&client, "SELECT DISTINCT n FROM c").await, [total]);
    run(&client, "DROP TABLE c").await;
}

#[test]
fn statements_over_several_cores_do_not_deadlock() {
    let by_keys = |mut ids: Vec<usize>, first: usize| {
        ids.rotate_left(first);
        let rows: Vec<String> = ids.iter().map(|id| format!("({id}, 0)")).collect();
        let rows = rows.join(", ");
        format!("INSERT INTO c VALUES {rows} ON CONFLICT (id) DO UPDATE SET n = c.n + 1")
    };
    let ids = || (1..=20).collect::<Vec<usize>>();
    for cores in nodedb_testing::core_counts() {
        let folder = Folder::new();
        let node = open(&folder, cores);
        block_on(async {
            // In a transaction a deadlock would reach the client.
            change_together(&node, |_| format!("BEGIN; {}; COMMIT", by_keys(ids(), 0))).await;
            change_together(&node, |_| "BEGIN; UPDATE c SET n = n + 1; COMMIT".into()).await;
            let locking =
                "BEGIN; SELECT id FROM c ORDER BY id FOR UPDATE; UPDATE c SET n = n + 1; COMMIT";
            change_together(&node, |_| locking.into()).await;
            // Outside of one, statements also get through when each has its own order of rows.
            change_together(&node, |at| by_keys(ids(), 2 * at)).await;
        });
        node.stop().expect("stops");
    }
}

#[test]
fn concurrent_updates_of_a_primary_key_are_no_duplicates() {
    let folder = Folder::new();
    let node = open(&folder, 4);
    block_on(async {
        let clients = [connect(&node).await, connect(&node).await];
        for column in ["e TEXT UNIQUE", "e TEXT"] {
            let create = format!("CREATE TABLE u (id INT PRIMARY KEY, {column})");
            run(&clients[0], &create).await;
            run(&clients[0], "INSERT INTO u VALUES (0, 'a')").await;
            let work = clients.iter().map(|client| async move {
                for _ in 0..20 {
                    run(client, "UPDATE u SET id = id + 1 WHERE e = 'a'").await;
                }
            });
            join_all(work).await;
            assert_eq!(rows(&clients[0], "SELECT id FROM u").await, ["40"]);
            run(&clients[0], "DROP TABLE u").await;
        }
    });
    node.stop().expect("stops");
}

#[test]
fn a_transaction_commits_after_a_statement_that_did_not_reach_all_cores() {
    let folder = Folder::new();
    let node = open(&folder, 4);
    block_on(async {
        let (a, b) = (counters(&node).await, connect(&node).await);
        run(&a, "BEGIN; SELECT id FROM c WHERE id > 1 FOR UPDATE").await;
        for blocked in ["UPDATE c SET n = 7", "SELECT id FROM c FOR UPDATE"] {
            run(&b, "BEGIN; SAVEPOINT s; SET LOCAL lock_timeout = '10ms'").await;
            assert_eq!(code(b.simple_query(blocked).await), "55P03");
            run(
                &b,
                "ROLLBACK TO s; UPDATE c SET n = n + 1 WHERE id = 1; COMMIT",
            )
            .await;
        }
        assert_eq!(rows(&b, "SELECT id, n FROM c WHERE n > 0").await, ["1|2"]);
    });
    node.stop().expect("stops");
}

#[test]
fn locks_are_waited_for_and_deadlocks_end() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let a = counters(&node).await;
        let b = connect(&node).await;
        run(&a, "BEGIN; UPDATE c SET n = 1 WHERE id = 1").await;
        run(&b, "SET lock_timeout = '50ms'").await;
        let late = b.simple_query("UPDATE c SET n = 2 WHERE id = 1").await;
        assert_eq!(code(late), "55P03");
        run(&b, "BEGIN").await;
        let late = b.simple_query("UPDATE c SET n = 2 WHERE id = 1").await;
        assert_eq!(code(late), "55P03");
        assert_eq!(code(b.simple_query("SELECT 1").await), "25P02");
        run(&b, "ROLLBACK; SET lock_timeout = 0").await;
        // A reader does not wait.
        let seen = timeout(SOON, rows(&b, "SELECT n FROM c WHERE id = 1")).await;
        assert_eq!(seen.expect("at once"), ["0"]);
        // Each locks what the other wants next.
        run(&b, "BEGIN; UPDATE c SET n = 3 WHERE id = 2").await;
        let (one, two) = timeout(SOON, async {
            futures::join!(
                a.simple_query("UPDATE c SET n = 1 WHERE id = 2"),
                b.simple_query("UPDATE c SET n = 3 WHERE id = 1"),
            )
        })
        .await
        .expect("one of them is the victim");
        assert!(one.is_ok() != two.is_ok(), "{one:?} {two:?}");
        let (winner, loser, failed) = if one.is_ok() {
            (&a, &b, two)
        } else {
            (&b, &a, one)
        };
        assert_eq!(code(failed), "40P01");
        run(loser, "ROLLBACK").await;
        run(winner, "COMMIT").await;
        let found = rows(&a, "SELECT n FROM c WHERE id < 3 ORDER BY id").await;
        assert_eq!(found[0], found[1]);
        // Who goes away gives its locks back.
        let gone = connect(&node).await;
        run(&gone, "BEGIN; DELETE FROM c").await;
        let wait = a.simple_query("UPDATE c SET n = 9 WHERE id = 3");
        let mut wait = std::pin::pin!(wait);
        assert!(timeout(WAITS, &mut wait).await.is_err(), "it waits");
        drop(gone);
        timeout(SOON, wait).await.expect("goes on").expect("writes");
        assert_eq!(rows(&a, "SELECT count(*) FROM c").await, ["20"]);
    });
    node.stop().expect("stops");
}

#[test]
fn a_row_that_both_hold_is_no_deadlock() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let a = connect(&node).await;
        let b = connect(&node).await;
        let tables = "CREATE TABLE p (id int PRIMARY KEY, n int); INSERT INTO p VALUES (1, 1); \
                      CREATE TABLE f (id int PRIMARY KEY, p int REFERENCES p)";
        run(&a, tables).await;
        // The key stays the same, so others may refer to the row.
        run(&a, "BEGIN; UPDATE p SET n = 2 WHERE id = 1").await;
        run(&b, "BEGIN; INSERT INTO f VALUES (1, 1)").await;
        let wait = a.simple_query("DELETE FROM p WHERE id = 1");
        let mut wait = std::pin::pin!(wait);
        // Longer than until a deadlock is looked for.
        let early = timeout(4 * WAITS, &mut wait).await;
        assert!(early.is_err(), "it waits: {early:?}");
        run(&b, "ROLLBACK").await;
        timeout(SOON, wait)
            .await
            .expect("goes on")
            .expect("deletes");
        run(&a, "COMMIT").await;
    });
    node.stop().expect("stops");
}

#[test]
fn a_deadlock_after_a_savepoint_ends_too_and_waits_can_be_cancelled() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let a = counters(&node).await;
        let b = connect(&node).await;
        run(&a, "BEGIN; UPDATE c SET n = 1 WHERE id = 1; SAVEPOINT s").await;
        run(&b, "BEGIN; UPDATE c SET n = 2 WHERE id = 2").await;
        // This statement keeps waiting for as long as the other session is the victim.
        let mut of_b = std::pin::pin!(b.simple_query("UPDATE c SET n = 2 WHERE id = 1"));
        for _ in 0..2 {
            let of_a = std::pin::pin!(a.simple_query("UPDATE c SET n = 1 WHERE id = 2"));
            let first = timeout(SOON, select(of_a, of_b.as_mut())).await;
            let (one, two) = match first.expect("one of them is the victim") {
                Either::Left((one @ Err(_), _)) => {
                    assert_eq!(code(one), "40P01");
                    run(&a, "ROLLBACK TO s").await;
                    continue;
                }
                Either::Left((one, two)) => (one, timeout(SOON, two).await.expect("ends")),
                Either::Right((two, one)) => (timeout(SOON, one).await.expect("goes on"), two),
            };
            one.expect("writes");
            assert_eq!(code(two), "40P01");
            run(&b, "ROLLBACK").await;
            run(&a, "COMMIT").await;
            break;
        }
        a.simple_query("ROLLBACK").await.expect("ends");
        let c = connect(&node).await;
        run(&c, "BEGIN; UPDATE c SET n = 5 WHERE id = 9").await;
        let late = connect(&node).await;
        let cancel = late.cancel_token();
        let pid = rows(&late, "SELECT pg_backend_pid()").await.concat();
        let waits = late.simple_query("UPDATE c SET n = 6 WHERE id = 9");
        let mut waits = std::pin::pin!(waits);
        assert!(timeout(WAITS, &mut waits).await.is_err(), "it waits");
        // A cancel request has no effect on a statement that has not begun.
        let state = format!("SELECT state FROM pg_stat_activity WHERE pid = {pid}");
        let begun = async { while rows(&a, &state).await != ["active"] {} };
        timeout(SOON, begun).await.expect("begins");
        cancel
            .cancel_query(tokio_postgres::NoTls)
            .await
            .expect("is sent");
        let ended = timeout(SOON, waits).await.expect("ends");
        assert_eq!(code(ended), "57014");
    });
    node.stop().expect("stops");
}

#[test]
fn a_message_is_undone_as_a_whole_and_defaults_differ() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let a = counters(&node).await;
        let b = connect(&node).await;
        let half = a
            .simple_query("INSERT INTO c VALUES (500, 1); SELECT 1 / 0")
            .await;
        assert_eq!(code(half), "22012");
        assert_eq!(rows(&a, "SELECT count(*) FROM c").await, ["20"]);
        // A key that now belongs to another row than the one that the snapshot shows.
        run(&a, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT n FROM c").await;
        run(
            &b,
            "DELETE FROM c WHERE id = 1; INSERT INTO c VALUES (1, 100)",
        )
        .await;
        let other = a
            .simple_query("DELETE FROM c WHERE n * 1 = 0 AND id * 1 = 1")
            .await;
        assert_eq!(code(other), "40001");
        run(&a, "ROLLBACK").await;
        let table = "CREATE TABLE u (id UUID PRIMARY KEY DEFAULT gen_random_uuid(), x INT)";
        run(&a, table).await;
        for _ in 0..20 {
            run(
                &a,
                "INSERT INTO u (x) VALUES (1), (2), (3); INSERT INTO u (x) VALUES (4), (5)",
            )
            .await;
        }
        let copy = a.copy_in("COPY u (x) FROM STDIN").await.expect("begins");
        let mut copy = std::pin::pin!(copy);
        let lines = bytes::Bytes::from_static(b"1\n2\n3\n4\n");
        futures::SinkExt::send(&mut copy, lines)
            .await
            .expect("is sent");
        assert_eq!(copy.finish().await.expect("copies"), 4);
        assert_eq!(rows(&a, "SELECT count(*) FROM u").await, ["104"]);
    });
    node.stop().expect("stops");
}

#[test]
fn the_isolation_levels_forbid_what_they_should() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let a = counters(&node).await;
        let b = connect(&node).await;
        // One snapshot for all, and the first committer wins.
        run(&a, "BEGIN ISOLATION LEVEL REPEATABLE READ").await;
        assert_eq!(rows(&a, "SELECT sum(n) FROM c").await, ["0"]);
        run(
            &b,
            "UPDATE c SET n = 5 WHERE id = 1; DELETE FROM c WHERE id = 2",
        )
        .await;
        assert_eq!(rows(&a, "SELECT sum(n), count(*) FROM c").await, ["0|20"]);
        run(&a, "SAVEPOINT s").await;
        for change in [
            "UPDATE c SET n = n + 1 WHERE id = 1",
            "UPDATE c SET n = n + 1 WHERE id = 2",
            "DELETE FROM c WHERE id * 1 = 1",
            // It would see two rows with this key.
            "INSERT INTO c VALUES (2, 9)",
            "INSERT INTO c VALUES (2, 9) ON CONFLICT (id) DO UPDATE SET n = 9",
            "INSERT INTO c SELECT 2, 9",
        ] {
            assert_eq!(code(a.simple_query(change).await), "40001", "{change}");
            run(&a, "ROLLBACK TO s").await;
        }
        run(&a, "UPDATE c SET n = 1 WHERE id = 3; COMMIT").await;
        // An INSERT says that a key is there which the snapshot does not show; ON CONFLICT cannot take its row.
        run(&a, "CREATE TABLE u (id INT PRIMARY KEY, x INT UNIQUE)").await;
        run(&a, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM u").await;
        run(&b, "INSERT INTO u VALUES (1, 1)").await;
        run(&a, "SAVEPOINT s").await;
        for (change, expected) in [
            ("INSERT INTO u VALUES (1, 2)", "23505"),
            ("INSERT INTO u VALUES (2, 1)", "23505"),
            (
                "INSERT INTO u VALUES (1, 2) ON CONFLICT (id) DO UPDATE SET x = 3",
                "40001",
            ),
            (
                "INSERT INTO u VALUES (2, 1) ON CONFLICT (x) DO UPDATE SET x = 3",
                "40001",
            ),
        ] {
            assert_eq!(code(a.simple_query(change).await), expected, "{change}");
            run(&a, "ROLLBACK TO s").await;
        }
        run(&a, "ROLLBACK").await;
        // Each reads what the other writes: not both could have run after the other.
        for (read, write) in [
            (
                "SELECT sum(n) FROM c WHERE id < 10",
                "UPDATE c SET n = 7 WHERE id =",
            ),
            (
                "SELECT n FROM c WHERE id IN (4, 5)",
                "UPDATE c SET n = 8 WHERE id =",
            ),
            (
                "SELECT count(*) FROM c WHERE n = 100",
                "UPDATE c SET n = 100 WHERE id =",
            ),
        ] {
            for client in [&a, &b] {
                run(client, "BEGIN ISOLATION LEVEL SERIALIZABLE").await;
                run(client, read).await;
            }
            run(&a, &format!("{write} 4")).await;
            run(&b, &format!("{write} 5")).await;
            let (one, two) = timeout(SOON, async {
                futures::join!(a.simple_query("COMMIT"), b.simple_query("COMMIT"))
            })
            .await
            .expect("both end");
            assert!(one.is_ok() != two.is_ok(), "{read}: {one:?} {two:?}");
            assert_eq!(code(if one.is_ok() { two } else { one }), "40001");
        }
        // What others do elsewhere is no matter.
        for (client, id) in [(&a, 11), (&b, 12)] {
            run(client, "BEGIN ISOLATION LEVEL SERIALIZABLE").await;
            run(client, &format!("SELECT n FROM c WHERE id = {id}")).await;
            run(client, &format!("UPDATE c SET n = 1 WHERE id = {id}")).await;
        }
        run(&a, "COMMIT").await;
        run(&b, "COMMIT").await;
    });
    node.stop().expect("stops");
}

#[test]
fn a_queue_gives_each_job_to_one_worker() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = counters(&node).await;
        run(
            &client,
            "INSERT INTO c SELECT i, i % 3 FROM generate_series(21, 120) i",
        )
        .await;
        run(
            &client,
            "CREATE TABLE done (id INT PRIMARY KEY, worker INT)",
        )
        .await;
        let mut workers = Vec::new();
        for _ in 0..8 {
            workers.push(connect(&node).await);
        }
        let work = workers
            .iter()
            .enumerate()
            .map(|(worker, client)| async move {
                loop {
                    run(client, "BEGIN").await;
                    let next =
                        "SELECT id FROM c WHERE n < 3 ORDER BY id FOR UPDATE SKIP LOCKED LIMIT 2";
                    let jobs = rows(client, next).await;
                    for id in &jobs {
                        let done = format!("INSERT INTO done VALUES ({id}, {worker})");
                        run(client, &done).await;
                        run(client, &format!("DELETE FROM c WHERE id = {id}")).await;
                    }
                    run(client, "COMMIT").await;
                    if jobs.is_empty() {
                        return;
                    }
                }
            });
        timeout(SOON, join_all(work))
            .await
            .expect("the queue gets empty");
        assert_eq!(rows(&client, "SELECT count(*) FROM done").await, ["120"]);
        assert_eq!(rows(&client, "SELECT count(*) FROM c").await, ["0"]);
    });
    node.stop().expect("stops");
}

#[test]
fn rows_are_held_as_firmly_as_asked() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let a = counters(&node).await;
        let b = connect(&node).await;
        let holds = ["KEY SHARE", "SHARE", "NO KEY UPDATE", "UPDATE"];
        // What goes with which, as PostgreSQL's manual has it.
        let together = [
            [true, true, true, false],
            [true, true, false, false],
            [true, false, false, false],
            [false, false, false, false],
        ];
        for (held, row) in holds.iter().zip(together) {
            run(
                &a,
                &format!("BEGIN; SELECT n FROM c WHERE id = 1 FOR {held}"),
            )
            .await;
            for (wanted, is_free) in holds.iter().zip(row) {
                let ask = format!("SELECT n FROM c WHERE id = 1 FOR {wanted} NOWAIT");
                let found = b.simple_query(&ask).await;
                assert_eq!(found.is_ok(), is_free, "{wanted} beside {held}");
            }
            // A write without a transaction waits like any other.
            let limit = if row[2] { "120s" } else { "30ms" };
            run(&b, &format!("SET lock_timeout = '{limit}'")).await;
            let change = b.simple_query("UPDATE c SET n = n + 1 WHERE id = 1").await;
            assert_eq!(change.is_ok(), row[2], "an update beside {held}");
            run(&b, "SET lock_timeout = '30ms'").await;
            let delete = b.simple_query("DELETE FROM c WHERE id = 1").await;
            assert_eq!(code(delete), "55P03", "a deletion beside {held}");
            run(&b, "RESET lock_timeout").await;
            run(&a, "COMMIT").await;
        }
        run(&b, "DELETE FROM c WHERE id = 1").await;
    });
    node.stop().expect("stops");
}

#[test]
fn a_cursor_keeps_what_it_sees() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let mut client = counters(&node).await;
        let transaction = client.transaction().await.expect("begins");
        let write = "INSERT INTO c SELECT i, 1 FROM generate_series(21, 3000) i";
        transaction.execute(write, &[]).await.expect("writes");
        let portal = transaction.bind("SELECT id, n FROM c", &[]).await;
        let portal = portal.expect("binds");
        let mut seen = 0;
        loop {
            let some = transaction.query_portal(&portal, 100).await.expect("rows");
            if some.is_empty() {
                break;
            }
            for row in &some {
                let (id, n): (i32, i32) = (row.get(0), row.get(1));
                assert_eq!(n, i32::from(id > 20), "row {id}");
            }
            seen += some.len();
            let change = "UPDATE c SET n = n + 10 WHERE id % 7 = 0";
            transaction.execute(change, &[]).await.expect("writes");
            let gone = "DELETE FROM c WHERE id = $1";
            let id = 3000 - seen as i32 / 100;
            transaction.execute(gone, &[&id]).await.expect("writes");
        }
        assert_eq!(seen, 3000);
        transaction.commit().await.expect("commits");
        let left: i64 = client
            .query_one("SELECT count(*) FROM c", &[])
            .await
            .expect("a row")
            .get(0);
        assert_eq!(left, 3000 - 30);
    });
    node.stop().expect("stops");
}

#[test]
fn schema_changes_are_part_of_it() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (counters(&node).await, connect(&node).await);
        run(&a, "BEGIN; CREATE TABLE new (id INT PRIMARY KEY, x INT)").await;
        run(
            &a,
            "INSERT INTO new VALUES (1, 2); CREATE INDEX new_x ON new (x)",
        )
        .await;
        assert_eq!(rows(&a, "SELECT id FROM new WHERE x = 2").await, ["1"]);
        assert_eq!(code(b.simple_query("SELECT * FROM new").await), "42P01");
        // The name is taken or not when the first of the two has ended.
        let second = b.simple_query("CREATE TABLE new (other INT)");
        let mut second = std::pin::pin!(second);
        assert!(timeout(WAITS, &mut second).await.is_err(), "it waits");
        run(&a, "ROLLBACK").await;
        timeout(SOON, second)
            .await
            .expect("goes on")
            .expect("makes it");
        assert_eq!(code(a.simple_query("SELECT id FROM new").await), "42703");
        run(&a, "BEGIN; DROP TABLE c").await;
        assert_eq!(code(a.simple_query("SELECT * FROM c").await), "42P01");
        run(&a, "ROLLBACK").await;
        assert_eq!(rows(&b, "SELECT count(*) FROM c").await, ["20"]);
        run(
            &a,
            "BEGIN; DROP TABLE c; CREATE TABLE c (name TEXT); COMMIT",
        )
        .await;
        assert!(rows(&b, "SELECT name FROM c").await.is_empty());
        // A message of several statements is one transaction.
        let both = "CREATE TABLE x (id INT); INSERT INTO x VALUES (1); SELECT 1 / 0";
        assert_eq!(code(a.simple_query(both).await), "22012");
        assert_eq!(code(a.simple_query("SELECT * FROM x").await), "42P01");
    });
    node.stop().expect("stops");
    // Nothing of what was rolled back is left.
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        assert!(rows(&client, "SELECT name FROM c").await.is_empty());
        assert!(rows(&client, "SELECT other FROM new").await.is_empty());
        run(&client, "CREATE TABLE x (id INT)").await;
    });
    node.stop().expect("stops");
}

#[test]
fn waiters_for_a_row_take_turns() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let clients = join_all((0..4).map(|_| connect(&node))).await;
        let schema = "CREATE TABLE hot (id INT PRIMARY KEY, n INT); INSERT INTO hot VALUES (1, 0)";
        run(&clients[0], schema).await;
        let add = "BEGIN; UPDATE hot SET n = n + 1 WHERE id = 1 RETURNING n < 60; DO 'BEGIN PERFORM pg_sleep(0.01); END'; COMMIT";
        let turns = async |client: &Client| {
            let mut turns = 0;
            while rows(client, add).await == ["t"] {
                turns += 1;
            }
            turns
        };
        let turns = join_all(clients.iter().map(turns)).await;
        assert!(turns.iter().all(|turns| *turns >= 5), "{turns:?}");
    });
}

#[test]
fn a_local_effect_lasts_for_the_statements_of_its_message() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        rows(&client, "CREATE ROLE guest").await;
        let own = rows(&client, "SELECT current_user").await;
        for (message, last) in [
            ("SET LOCAL ROLE guest; SELECT current_user", "guest"),
            (
                "SELECT set_config('role', 'guest', true); SELECT current_user",
                "guest",
            ),
            ("DECLARE c CURSOR FOR SELECT 7; FETCH c", "7"),
        ] {
            let all = rows(&client, message).await;
            assert_eq!(all.last().map(String::as_str), Some(last), "{message}");
            assert_eq!(rows(&client, "SELECT current_user").await, own);
        }
        let failing = client.simple_query("SET ROLE guest; SELECT 1 / 0; RESET ROLE");
        assert_eq!(code(failing.await), "22012");
        assert_eq!(rows(&client, "SELECT current_user").await, own);
    });
}
