//! Locks that are taken on demand, and other effects whose order needs two sessions or the protocol to be seen.

use bytes::Bytes;
use futures::SinkExt;
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::node::{Folder, block_on, code, connect, open};

/// Runs a test with two sessions and the table `job`, which has the ids 1 to 400.
fn with_jobs(test: impl AsyncFnOnce(Client, Client)) {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (first, second) = (connect(&node).await, connect(&node).await);
        let jobs = "CREATE TABLE job (id INT PRIMARY KEY, n INT DEFAULT 0);
            INSERT INTO job SELECT generate_series(1, 400)";
        run(&first, jobs).await;
        test(first, second).await;
    });
    node.stop().expect("stops");
}

/// Returns the first column of all rows that the statements return.
async fn run(client: &Client, sql: &str) -> Vec<String> {
    first_column(client.simple_query(sql).await.expect(sql))
}

fn first_column(messages: Vec<SimpleQueryMessage>) -> Vec<String> {
    let first = |message| match message {
        SimpleQueryMessage::Row(row) => row.try_get(0).ok().flatten().map(str::to_owned),
        _ => None,
    };
    messages.into_iter().filter_map(first).collect()
}

async fn locked(client: &Client) -> Vec<String> {
    let sql = "SELECT id FROM job WHERE id NOT IN (SELECT id FROM job FOR UPDATE SKIP LOCKED) ORDER BY id";
    run(client, sql).await
}

const NEXT: &str = "SELECT id FROM job ORDER BY id FOR UPDATE SKIP LOCKED";

#[test]
fn only_demanded_rows_are_locked() {
    with_jobs(async |mut worker, other| {
        for (sql, expected) in [
            ("WITH c AS (NEXT) SELECT * FROM c LIMIT 1", "1"),
            ("SELECT * FROM (NEXT) s WHERE id > 7 LIMIT 1", "8"),
            (
                "WITH c AS (NEXT) SELECT * FROM c WHERE id > 2 LIMIT 1",
                "1 2 3",
            ),
            (
                "SELECT * FROM (NEXT) s JOIN (VALUES (2)) w (id) USING (id) LIMIT 1",
                "1 2",
            ),
            ("SELECT EXISTS (NEXT)", "1"),
            (
                "SELECT FROM (VALUES (3), (8)) v (n), LATERAL (SELECT FROM (NEXT) s WHERE id > n LIMIT 1) t",
                "4 9",
            ),
            (
                "DELETE FROM job USING (SELECT * FROM (NEXT) s WHERE id < 0 LIMIT 1) s WHERE job.id = s.id",
                "",
            ),
            ("SELECT 0 UNION ALL SELECT * FROM (NEXT) s LIMIT 1", ""),
            (
                "DELETE FROM job WHERE id IN (SELECT * FROM (NEXT) s OFFSET 1 LIMIT 1)",
                "1 2",
            ),
            ("DECLARE c CURSOR FOR NEXT", ""),
            (
                "DECLARE c CURSOR FOR NEXT; SAVEPOINT s; FETCH c; ROLLBACK TO s; FETCH c",
                "2",
            ),
        ] {
            run(&worker, &format!("BEGIN; {}", sql.replace("NEXT", NEXT))).await;
            assert_eq!(locked(&other).await.join(" "), expected, "{sql}");
            run(&worker, "ROLLBACK").await;
        }
        let transaction = worker.transaction().await.expect("begins");
        let portal = transaction.bind(NEXT, &[]).await.expect("binds");
        for expected in ["1 2", "1 2 3 4"] {
            transaction.query_portal(&portal, 2).await.expect("fetches");
            assert_eq!(locked(&other).await.join(" "), expected);
        }
    });
}

#[test]
fn a_cursor_returns_the_newest_version_of_a_row_that_still_qualifies() {
    with_jobs(async |worker, other| {
        // A commit is acknowledged before all cores have released its rows, so the fetch races with that.
        for waiting in ["", "SKIP LOCKED", "NOWAIT"].repeat(20) {
            let query = "SELECT id + n FROM job WHERE n < 1000 ORDER BY id FOR UPDATE";
            run(&other, "UPDATE job SET n = 0 WHERE id < 3").await;
            run(
                &worker,
                &format!("BEGIN; DECLARE c CURSOR FOR {query} {waiting}"),
            )
            .await;
            run(&other, "UPDATE job SET n = 1100 - 100 * id WHERE id < 3").await;
            assert_eq!(run(&worker, "FETCH 2 c; ROLLBACK").await, ["902", "3"]);
        }
    });
}

/// Opens a cursor for `query`, lets the other session run `change`, and returns the first column of the cursor's next two
/// rows, or the SQLSTATE.
async fn fetched_after(worker: &Client, query: &str, other: &Client, change: &str) -> String {
    run(worker, &format!("BEGIN; DECLARE c CURSOR FOR {query}")).await;
    run(other, change).await;
    let fetched = worker.simple_query("FETCH 2 c").await;
    run(worker, "ROLLBACK").await;
    match fetched {
        Ok(messages) => first_column(messages).join(" "),
        failed => code(failed),
    }
}

#[test]
fn a_cursor_skips_a_deleted_row_and_fails_for_one_with_a_new_key() {
    with_jobs(async |worker, other| {
        for (id, waiting, change, expected) in [
            (10, "", "UPDATE job SET id = 1010 WHERE id = 10", "40001"),
            (
                20,
                "",
                "BEGIN; UPDATE job SET id = 1020 WHERE id = 20; COMMIT",
                "40001",
            ),
            (
                30,
                "",
                "INSERT INTO job VALUES (30) ON CONFLICT (id) DO UPDATE SET id = 1030",
                "40001",
            ),
            (
                40,
                "",
                "DELETE FROM job WHERE id = 40; INSERT INTO job VALUES (1040)",
                "41 42",
            ),
            (
                50,
                "",
                "DELETE FROM job WHERE id = 50; UPDATE job SET id = 1050 WHERE id = 1",
                "51 52",
            ),
            (
                60,
                "",
                "BEGIN; UPDATE job SET id = 1060 WHERE id = 60; ROLLBACK; DELETE FROM job WHERE id = 60",
                "61 62",
            ),
            (
                70,
                "",
                "BEGIN; DELETE FROM job WHERE id = 70; COMMIT; INSERT INTO job VALUES (70)",
                "71 72",
            ),
            (
                80,
                "SKIP LOCKED",
                "UPDATE job SET id = 1080 WHERE id = 80",
                "81 82",
            ),
        ] {
            let query =
                format!("SELECT id FROM job WHERE id >= {id} ORDER BY id FOR UPDATE {waiting}");
            let fetched = fetched_after(&worker, &query, &other, change).await;
            assert_eq!(fetched, expected, "{change}");
        }
    });
}

#[test]
fn a_cursor_tells_the_rows_of_partitions_apart() {
    with_jobs(async |worker, other| {
        let tables = "CREATE TABLE p (id INT, g INT, n INT) PARTITION BY LIST (g);
            CREATE TABLE p1 PARTITION OF p (PRIMARY KEY (id)) FOR VALUES IN (1);
            CREATE TABLE p2 PARTITION OF p (PRIMARY KEY (id)) FOR VALUES IN (2);
            CREATE TABLE p3 PARTITION OF p (PRIMARY KEY (id)) FOR VALUES IN (3);
            INSERT INTO p VALUES (1, 1, 10), (1, 2, 20)";
        run(&other, tables).await;
        for (change, expected) in [
            ("UPDATE p SET n = n + 1 WHERE g = 1", "11 20"),
            ("UPDATE p SET n = n + 1 WHERE g = 2", "11 21"),
            ("UPDATE p SET n = n + 1", "12 22"),
            ("UPDATE p SET g = 3 WHERE g = 2", "40001"),
            ("DELETE FROM p WHERE g = 1", "22"),
        ] {
            let query = "SELECT n FROM p ORDER BY g FOR UPDATE";
            let fetched = fetched_after(&worker, query, &other, change).await;
            assert_eq!(fetched, expected, "{change}");
        }
    });
}

#[test]
fn a_changed_row_is_evaluated_with_the_other_rows_of_the_snapshot() {
    with_jobs(async |worker, other| {
        run(&other, "CREATE TABLE rate AS SELECT 0 w").await;
        for query in [
            "SELECT n || '/' || w FROM job, rate WHERE id = 1 FOR UPDATE OF job",
            "SELECT n || '/' || (SELECT w FROM rate) FROM job WHERE id = 1 FOR UPDATE",
            "SELECT n || '/' || (SELECT max(n) FROM job) FROM job WHERE id = 1 FOR UPDATE",
        ] {
            run(
                &other,
                "UPDATE job SET n = 0 WHERE id = 1; UPDATE rate SET w = 0",
            )
            .await;
            let change = "UPDATE job SET n = 1 WHERE id = 1; UPDATE rate SET w = 1";
            let fetched = fetched_after(&worker, query, &other, change).await;
            assert_eq!(fetched, "1/0", "{query}");
        }
    });
}

#[test]
fn a_statement_runs_again_for_a_row_with_a_new_key() {
    with_jobs(async |worker, other| {
        run(&other, BUMP).await;
        run(&other, "UPDATE job SET n = 7 WHERE id = 1").await;
        for (sql, expected) in [
            (
                "SELECT * FROM (SELECT id FROM job WHERE n = 7 FOR UPDATE) s LIMIT 1",
                "1001",
            ),
            (
                "SELECT (SELECT id FROM job WHERE n = v FOR UPDATE) FROM (VALUES (7)) w (v)",
                "2001",
            ),
            (
                "SELECT bump(id) FROM job WHERE n = 7 FOR UPDATE; TABLE bumped",
                "3001 3001",
            ),
        ] {
            run(&other, "BEGIN; UPDATE job SET id = id + 1000 WHERE n = 7").await;
            let rows = after_wait(&worker, sql, &other, "COMMIT").await;
            assert_eq!(rows.join(" "), expected, "{sql}");
        }
    });
}

#[test]
fn a_statement_keeps_its_snapshot_while_its_upsert_waits() {
    with_jobs(async |worker, other| {
        run(&other, "CREATE UNIQUE INDEX ON job (id, n)").await;
        run(&other, "BEGIN; UPDATE job SET n = 5 WHERE id = 1").await;
        let upsert = "WITH u AS (INSERT INTO job VALUES (1) ON CONFLICT (id) DO UPDATE SET n = job.n + 1 RETURNING n)
            SELECT u.n || ' ' || job.n FROM u, job WHERE id = 1";
        assert_eq!(after_wait(&worker, upsert, &other, "COMMIT").await, ["6 0"]);
    });
}

/// Runs `sql` until it waits for a lock, and then `release` in the other session.
async fn after_wait(worker: &Client, sql: &str, other: &Client, release: &str) -> Vec<String> {
    let release = async {
        let waits = "SELECT 1 FROM pg_locks WHERE NOT granted";
        while run(other, waits).await.is_empty() {}
        run(other, release).await;
    };
    futures::join!(run(worker, sql), release).0
}

const BUMP: &str = "CREATE TABLE bumped (id INT);
    CREATE FUNCTION bump(a INT) RETURNS INT LANGUAGE plpgsql AS 'BEGIN INSERT INTO bumped VALUES (a); RETURN a; END'";

#[test]
fn a_wait_for_an_advisory_lock_repeats_no_call() {
    with_jobs(async |worker, other| {
        run(&other, BUMP).await;
        for sql in [
            "SELECT bump(id), pg_advisory_xact_lock(id) FROM job ORDER BY id LIMIT 3",
            "SELECT pg_advisory_xact_lock(bump(id)) FROM job ORDER BY id LIMIT 3",
            "SELECT FROM job WHERE id <= 3 ORDER BY pg_advisory_xact_lock(bump(id))::text LIMIT 1",
            "DECLARE c CURSOR FOR SELECT pg_advisory_xact_lock(bump(id)) FROM job WHERE id <= 3; FETCH ALL c",
        ] {
            run(&other, "SELECT pg_advisory_lock(2)").await;
            run(&worker, "BEGIN").await;
            after_wait(&worker, sql, &other, "SELECT pg_advisory_unlock(2)").await;
            let calls = run(&worker, "SELECT id FROM bumped ORDER BY id; ROLLBACK").await;
            assert_eq!(calls, ["1", "2", "3"], "{sql}");
        }
    });
}

#[test]
fn a_statement_that_runs_again_takes_its_advisory_locks_once() {
    with_jobs(async |worker, other| {
        run(&other, BUMP).await;
        for sql in [
            "UPDATE job SET n = bump(n) WHERE id = 1 AND pg_try_advisory_lock(id)",
            "WITH u AS (UPDATE job SET n = bump(n) WHERE id = 1 AND pg_try_advisory_lock(id)) SELECT 1",
            "SELECT bump(0), pg_advisory_lock(1), pg_advisory_xact_lock(2)",
        ] {
            let hold =
                "BEGIN; UPDATE job SET n = n + 1 WHERE id = 1; SELECT pg_advisory_xact_lock(2)";
            run(&other, hold).await;
            after_wait(&worker, sql, &other, "COMMIT").await;
            let twice = "SELECT pg_advisory_unlock(1); SELECT pg_advisory_unlock(1)";
            assert_eq!(run(&worker, twice).await, ["t", "f"], "{sql}");
        }
    });
}

#[test]
fn an_older_snapshot_reads_a_refreshed_view_unless_it_has_read_the_old_rows() {
    with_jobs(async |reader, other| {
        let refresh = "UPDATE job SET n = n + 1 WHERE id = 1; REFRESH MATERIALIZED VIEW total";
        run(
            &other,
            "CREATE MATERIALIZED VIEW total AS SELECT sum(n) FROM job",
        )
        .await;
        run(&reader, "BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE job").await;
        run(&other, refresh).await;
        let both = "SELECT total.sum || ' ' || n FROM total, job WHERE id = 1; TABLE total";
        assert_eq!(run(&reader, both).await, ["1 0", "1"]);
        run(&other, refresh).await;
        assert_eq!(code(reader.simple_query("TABLE total").await), "40001");
    });
}

#[test]
fn copy_gives_its_rows_to_the_trigger_of_a_view() {
    with_jobs(async |client, _| {
        let view = "CREATE VIEW v AS TABLE job; ALTER VIEW v ALTER id SET DEFAULT 1000";
        run(&client, view).await;
        let refused = client.simple_query("COPY v (n) FROM STDIN").await;
        assert_eq!(code(refused), "42809");
        let trigger = "CREATE FUNCTION put() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
              IF NEW.n = 0 THEN RETURN NULL; END IF;
              INSERT INTO job VALUES (NEW.id + NEW.n, NEW.id * NEW.n); RETURN NEW; END $$;
            CREATE TRIGGER put INSTEAD OF INSERT ON v FOR EACH ROW EXECUTE FUNCTION put()";
        run(&client, trigger).await;
        let sink = client.copy_in("COPY v (n) FROM STDIN").await;
        let mut sink = std::pin::pin!(sink.expect("begins"));
        sink.send(Bytes::from("1\n0\n2\n")).await.expect("sends");
        assert_eq!(sink.finish().await.expect("ends"), 2);
        let added = run(&client, "SELECT n FROM job WHERE id > 400 ORDER BY id").await;
        assert_eq!(added, ["1000", "2000"]);
    });
}

#[test]
fn a_binary_cursor_sends_binary_rows_over_the_simple_protocol() {
    with_jobs(async |client, _| {
        let sql = "BEGIN; DECLARE c BINARY CURSOR FOR SELECT 1094861636; FETCH c";
        assert_eq!(run(&client, sql).await, ["ABCD"]);
    });
}
