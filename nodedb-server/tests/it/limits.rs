//! Limits of statements and sessions: the answers that clients get. That nobody else is harmed is shown with the
//! real binary, by the test of hostile sizes.

use std::cell::Cell;

use nodedb_server::Config;
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::node::{Folder, block_on, code, connect, open_with};

/// Runs a test with two clients of a node that has 256 MB.
fn with_clients(test: impl AsyncFnOnce(Client, Client)) {
    let folder = Folder::new();
    let settings = Config {
        memory: Some(256 << 20),
        ..Config::default()
    };
    let node = open_with(&folder, 2, settings);
    block_on(async { test(connect(&node).await, connect(&node).await).await });
    node.stop().expect("stops");
}

/// The first value of a statement's first row, or the SQLSTATE of its failure.
async fn answer(client: &Client, sql: &str) -> String {
    let value = |message| match message {
        SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or("NULL").to_owned()),
        _ => None,
    };
    match client.simple_query(sql).await {
        Ok(messages) => messages.into_iter().find_map(value).unwrap_or_default(),
        failed => code(failed),
    }
}

/// Runs numbered statements until one fails, and returns its SQLSTATE.
async fn first_failure(client: &Client, statement: impl Fn(usize) -> String) -> String {
    for n in 0..1000 {
        if let failed @ Err(_) = client.batch_execute(&statement(n)).await {
            return code(failed);
        }
    }
    panic!("there is no limit");
}

#[test]
fn a_result_row_is_charged_for_each_copy_of_a_value() {
    with_clients(async |client, _| {
        let table = "CREATE TABLE t (id int PRIMARY KEY, a text); INSERT INTO t VALUES (1, repeat('x', 400000))";
        client.batch_execute(table).await.expect("a table");
        let copies = ["a"; 1000].join(", ");
        for sql in [
            format!("SELECT {copies} FROM (SELECT repeat('x', 2000000) AS a) x"),
            format!("SELECT {copies} FROM t"),
            format!("SELECT {copies} FROM t WHERE id = 1"),
            format!("DELETE FROM t WHERE id = 1 RETURNING {copies}"),
        ] {
            assert_eq!(
                answer(&client, &sql).await,
                "53200",
                "{}",
                &sql[sql.len() - 30..]
            );
        }
        assert_eq!(answer(&client, "SELECT count(*) FROM t").await, "1");
    });
}

#[test]
fn nested_constructs_take_polynomial_time() {
    with_clients(async |client, _| {
        let table = "CREATE TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (2)";
        client.batch_execute(table).await.expect("a table");
        for (before, after, value) in [
            ("nullif(", ", 1)", "2"),
            ("greatest(", ", 1, NULL, 0)", "2"),
            ("CASE ", " WHEN 1 THEN 2 WHEN 2 THEN 1 END", "2"),
            ("(", " BETWEEN 1 AND 2)::int", "1"),
            ("abs(", ")", "2"),
        ] {
            let nested = |e: &str| format!("{}{e}{}", before.repeat(40), after.repeat(40));
            let (constant, of_rows) = (nested("2"), nested("n"));
            for sql in [
                format!("SELECT {constant}"),
                format!("SELECT {of_rows} FROM t WHERE {of_rows} = {value}"),
                format!("SELECT {of_rows} FROM generate_series(2, 2) n"),
            ] {
                assert_eq!(answer(&client, &sql).await, value, "{sql}");
            }
            let unfinished = format!("SELECT {}1 FROM FROM", before.repeat(40));
            assert_eq!(answer(&client, &unfinished).await, "42601", "{unfinished}");
        }
        let cube = "CUBE (n, n + 1, n + 2, n + 3, n + 4, n + 5, n + 6)";
        let cubes = format!("SELECT 1 FROM t GROUP BY {cube}, {cube}");
        assert_eq!(answer(&client, &cubes).await, "54001");
    });
}

#[test]
fn long_expressions_give_the_same_answers_wherever_they_run() {
    with_clients(async |client, _| {
        let table =
            "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 2000000), (2, 3)";
        client.batch_execute(table).await.expect("a table");
        let long = "octet_length(repeat('a', n))";
        let update = format!("UPDATE t SET n = {long} + 1 WHERE id = 1 RETURNING n");
        for (sql, value) in [
            (format!("SELECT {long} FROM t WHERE id = 1"), "2000000"),
            (format!("SELECT id FROM t WHERE {long} > 3"), "1"),
            (
                format!("SELECT n FROM t WHERE id = 1 AND {long} > 3"),
                "2000000",
            ),
            (format!("SELECT sum({long}) FROM t"), "2000003"),
            (
                "SELECT regexp_count(repeat('ab', 50000) || 'c', 'a[ab]{19}c?')".to_owned(),
                "5000",
            ),
            (
                "SELECT repeat('ab', 50000) || 'c' ~ 'a[ab]{19}c$'".to_owned(),
                "t",
            ),
            (update.clone(), "2000001"),
            (format!("BEGIN; {update}; COMMIT"), "2000002"),
            ("SELECT repeat('a', 100 * n) FROM t".to_owned(), "53200"),
            ("CREATE SEQUENCE s".to_owned(), ""),
            (
                format!("SELECT nextval('s') + 0 * {long} FROM t WHERE id = 1"),
                "1",
            ),
            (
                format!(
                    "INSERT INTO t VALUES (nextval('s') + 1, {}) RETURNING id",
                    long.replace(", n", ", 2000000")
                ),
                "3",
            ),
            (
                format!(
                    "INSERT INTO t VALUES (setval('s', nextval('s') + 97), {}) RETURNING id",
                    long.replace(", n", ", 2000000")
                ),
                "100",
            ),
            (
                format!(
                    "INSERT INTO t VALUES (1, setval('s', nextval('s') + 99)) \
                     ON CONFLICT (id) DO UPDATE SET n = excluded.n + 0 * {} RETURNING n",
                    long.replace(", n", ", t.n")
                ),
                "200",
            ),
        ] {
            assert_eq!(answer(&client, &sql).await, value, "{sql}");
        }
    });
}

#[test]
fn what_a_session_keeps_starves_no_other() {
    with_clients(async |greedy, other| {
        let long = "x".repeat(300_000);
        let setting = |n| format!("SET a.b{n} = '{long}'");
        assert_eq!(first_failure(&greedy, setting).await, "54000");
        greedy.batch_execute("RESET ALL").await.expect("resets");
        let prepare = |n| format!("PREPARE p{n} AS SELECT '{long}'");
        assert_eq!(first_failure(&greedy, prepare).await, "53200");
        assert_eq!(
            code(greedy.prepare(&format!("SELECT '{long}'")).await),
            "53200"
        );
        greedy.batch_execute("DEALLOCATE ALL").await.expect("frees");
        let held = |n| format!("DECLARE h{n} CURSOR WITH HOLD FOR SELECT repeat('x', 500000)");
        assert_eq!(first_failure(&greedy, held).await, "53200");
        greedy
            .batch_execute("CLOSE h0; BEGIN")
            .await
            .expect("begins");
        // More of them than queries run at a time.
        for n in 0..40 {
            let open = format!("DECLARE c{n} CURSOR FOR SELECT * FROM generate_series(1, 1000000)");
            greedy.batch_execute(&open).await.expect("opens");
        }
        assert_eq!(answer(&other, &prepare(0)).await, "");
        let groups =
            "SELECT count(*) FROM (SELECT g FROM generate_series(1, 20000) g GROUP BY g) x";
        assert_eq!(answer(&other, groups).await, "20000");
    });
}

#[test]
fn a_slow_update_by_key_ends_beside_fast_ones() {
    with_clients(async |slow, fast| {
        let table = "CREATE TABLE t (id int PRIMARY KEY, n int, s text); \
                     INSERT INTO t VALUES (1, 0, 'x')";
        slow.batch_execute(table).await.expect("a table");
        let update = "UPDATE t SET n = n + length(md5(repeat(s, 2000000))) WHERE id = 1";
        let is_done = Cell::new(false);
        let slowly = async {
            slow.batch_execute(update).await.expect("updates");
            let within = format!("BEGIN; {update}; COMMIT");
            slow.batch_execute(&within).await.expect("updates");
            is_done.set(true);
        };
        let quickly = async {
            for count in 0..100_000 {
                if is_done.get() {
                    return count;
                }
                let update = "UPDATE t SET n = n + 1 WHERE id = 1";
                fast.batch_execute(update).await.expect("updates");
            }
            panic!("the slow update starves");
        };
        let ((), count) = futures::join!(slowly, quickly);
        let sum = answer(&slow, "SELECT n FROM t").await;
        assert_eq!(sum, (count + 64).to_string());
    });
}

#[test]
fn a_slow_update_by_key_can_be_cancelled() {
    with_clients(async |slow, other| {
        let table = "CREATE TABLE t (id int PRIMARY KEY, n int, s text); \
                     INSERT INTO t VALUES (1, 0, 'x')";
        slow.batch_execute(table).await.expect("a table");
        let pid = answer(&slow, "SELECT pg_backend_pid()").await;
        let update = "UPDATE t SET n = length(regexp_replace(repeat(s, 3000000), '(x)', 'y', 'g')) \
                      WHERE id = 1";
        let cancel = async {
            let running = format!(
                "SELECT count(*) FROM pg_stat_activity WHERE pid = {pid} AND state = 'active'"
            );
            // Long enough for the request to reach its core.
            for _ in 0..20 {
                while answer(&other, &running).await == "0" {}
            }
            answer(&other, &format!("SELECT pg_cancel_backend({pid})")).await
        };
        let (state, _) = futures::join!(answer(&slow, update), cancel);
        assert_eq!(state, "57014");
        assert_eq!(answer(&other, "SELECT n FROM t").await, "0");
    });
}

/// The build is a task of its own. It and its statement both wait for the session's cancel flag.
#[test]
fn a_cancel_stops_an_index_build_before_its_end() {
    with_clients(async |slow, other| {
        let table = "CREATE TABLE t (id int PRIMARY KEY, e vector(4)); INSERT INTO t \
            SELECT i, ARRAY[sin(i), cos(i), sin(3 * i), cos(7 * i)]::vector FROM generate_series(1, 40000) i";
        slow.batch_execute(table).await.expect("a table");
        let pid = answer(&slow, "SELECT pg_backend_pid()").await;
        let job = async || {
            let jobs = other.query("SHOW JOBS", &[]).await.expect("the jobs");
            let build = jobs
                .iter()
                .find(|job| job.get::<_, &str>("kind") == "create index");
            build.map_or(0, |job| job.get::<_, i64>("done"))
        };
        let cancel = async {
            while job().await == 0 {}
            answer(&other, &format!("SELECT pg_cancel_backend({pid})")).await
        };
        let build = "CREATE INDEX ON t USING hnsw (e vector_l2_ops)";
        let (state, _) = futures::join!(answer(&slow, build), cancel);
        assert_eq!(state, "57014");
        assert!(job().await < 40_000);
    });
}

#[test]
fn prepared_statements_beyond_the_limit_keep_their_text() {
    with_clients(async |client, _| {
        let table = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)";
        client.batch_execute(table).await.expect("a table");
        // Each is estimated at more than a megabyte.
        let blanks = " ".repeat(20_000);
        let query = format!("SELECT * FROM t {blanks} WHERE id = $1");
        let mut all = Vec::new();
        for n in 0..10 {
            all.push(client.prepare(&query).await.expect("prepares"));
            let prepare = format!("PREPARE p{n} AS {query}");
            client.batch_execute(&prepare).await.expect("prepares");
        }
        for (n, statement) in all.iter().enumerate() {
            let row = client.query_one(statement, &[&1i32]).await.expect("a row");
            assert_eq!(row.get::<_, i32>(0), 1);
            assert_eq!(answer(&client, &format!("EXECUTE p{n} (1)")).await, "1");
        }
        let alter = "ALTER TABLE t ADD COLUMN more int";
        client.batch_execute(alter).await.expect("alters");
        for n in [0, 9] {
            assert_eq!(code(client.query(&all[n], &[&1i32]).await), "0A000");
            assert_eq!(answer(&client, &format!("EXECUTE p{n} (1)")).await, "0A000");
        }
    });
}

#[test]
fn padding_returned_rows_cannot_fail_after_the_commit() {
    with_clients(async |client, _| {
        let table = "CREATE TABLE t (id int PRIMARY KEY, c char(10000000))";
        client.batch_execute(table).await.expect("a table");
        let insert = "INSERT INTO t SELECT g, 'x' FROM generate_series(1, 4) g RETURNING c";
        let too_wide = format!("{insert}, c, c, c");
        assert_eq!(answer(&client, &too_wide).await, "53200");
        assert_eq!(answer(&client, "SELECT count(*) FROM t").await, "0");
        let rows = client.query(insert, &[]).await.expect("rows");
        let lengths: Vec<_> = rows.iter().map(|row| row.get::<_, &str>(0).len()).collect();
        assert_eq!(lengths, [10_000_000; 4]);
    });
}
