//! Indexes that need a new hidden column, so that their table is rewritten: beside writers, cancelled and killed.

use std::cell::Cell;

use tokio::task::JoinHandle;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, NoTls};

use crate::load::rows;
use crate::server::{Folder, Server, Start};

const START: Start = Start {
    cores: 2,
    io: "auto",
};
/// Enough rows for a build that lets writers go on.
const ROWS: u32 = 12_000;
pub const KEYED: &str = "(id INT PRIMARY KEY, gone INT, n INT, t TEXT, u INT UNIQUE, big TEXT)";
pub const KEYLESS: &str = "(id INT, gone INT, n INT, t TEXT, u INT UNIQUE, big TEXT)";
/// A text that is stored out of line.
const BIG: &str = "(SELECT string_agg(md5(g::text), '') FROM generate_series(1, 20000) g)";

type Build = JoinHandle<Result<(), Error>>;

/// Creates the table `s`, and the table `twin`, which gets the same writes and no further index.
async fn fill(client: &Client, definition: &str) {
    rows(client, "DROP TABLE IF EXISTS s, twin").await;
    let sql = format!(
        "CREATE TABLE @ {definition}; \
         INSERT INTO @ SELECT id, 1, id % 100, 'T' || id, id FROM generate_series(1, {ROWS}) id; \
         ALTER TABLE @ DROP gone; ALTER TABLE @ ADD added INT DEFAULT 7; \
         UPDATE @ SET big = {BIG} WHERE id IN (100, 101, 102)"
    );
    write(client, &sql).await;
}

/// Runs statements on both tables, for which `@` stands.
async fn write(client: &Client, sql: &str) {
    for table in ["s", "twin"] {
        for statement in sql.split("; ") {
            rows(client, &statement.replace('@', table)).await;
        }
    }
}

async fn value(client: &Client, sql: &str) -> String {
    rows(client, sql).await[0][0].clone().expect("not NULL")
}

/// Asserts that `s` has the rows of `twin`, and so many more indexes, which all agree with its rows.
async fn assert_right(client: &Client, indexes: usize) {
    let all = |table: &str| format!("SELECT id, n, t, u, md5(big), added FROM {table} ORDER BY id");
    let (found, wanted) = (all("s"), all("twin"));
    let (found, wanted) = (rows(client, &found).await, rows(client, &wanted).await);
    let difference = found.iter().zip(&wanted).find(|(a, b)| a != b);
    assert_eq!((difference, found.len()), (None, wanted.len()));
    assert!(rows(client, "CHECK COLLECTION s").await.is_empty());
    let of = |table: &str| format!("SELECT 1 FROM pg_indexes WHERE tablename = '{table}'");
    let before = rows(client, &of("twin")).await.len();
    assert_eq!(rows(client, &of("s")).await.len(), before + indexes);
    let sum = |table: &str| format!("SELECT sum(id) FROM {table} WHERE lower(t) < 't4'");
    let found = value(client, &sum("s")).await;
    assert_eq!(found, value(client, &sum("twin")).await);
}

/// The number of table rewrites in this state.
async fn rewrites(client: &Client, state: &str) -> usize {
    let has = |job: &[Option<String>], word: &str| job.iter().flatten().any(|cell| cell == word);
    let mut jobs = rows(client, "SHOW JOBS").await;
    jobs.retain(|job| has(job, "rewrite table") && has(job, state));
    jobs.len()
}

async fn assert_refused(client: &Client, sql: &str, code: SqlState) {
    let refused = client.batch_execute(sql).await.expect_err(sql);
    assert_eq!(refused.code(), Some(&code), "{sql}: {refused:?}");
}

/// Starts a build beside an open transaction that has written `s`. Returns when it has copied the rows and waits for the table.
async fn until_waiting(builder: Client, watcher: &Client, sql: &'static str) -> Build {
    let before = rewrites(watcher, "done").await;
    let build = tokio::spawn(async move { builder.batch_execute(sql).await });
    while value(watcher, "SELECT count(*) FROM pg_locks WHERE NOT granted").await == "0" {
        assert!(!build.is_finished(), "the build waits for the writer");
    }
    let copies = rewrites(watcher, "done").await - before;
    assert_eq!(copies, 1, "the copy comes before the lock");
    build
}

/// Builds an index, and commits `writes` only when the build waits for the table.
async fn build_around(server: &Server, sql: &'static str, writes: &str) -> Result<(), Error> {
    let (writer, watcher) = (server.connect().await, server.connect().await);
    rows(&writer, "BEGIN").await;
    write(&writer, writes).await;
    let build = until_waiting(server.connect().await, &watcher, sql).await;
    rows(&writer, "COMMIT").await;
    build.await.expect("ends")
}

/// Fills a table, builds an index around writes of all kinds, and asserts that the copy has them.
pub async fn assert_catches_up(server: &Server, definition: &str) {
    let client = server.connect().await;
    // Rows exchange their unique values, take those of deleted rows, change their keys, and gain and lose large values.
    let writes = format!(
        "UPDATE @ SET u = 3 - u WHERE id <= 2; \
         DELETE FROM @ WHERE id BETWEEN 3 AND 50 OR id = 100; \
         INSERT INTO @ VALUES (0, 0, 'NEW', 3), (4, 4, 'AGAIN', NULL); \
         UPDATE @ SET id = -id WHERE id BETWEEN 51 AND 60; \
         UPDATE @ SET t = NULL, u = NULL WHERE id BETWEEN 61 AND 70; \
         UPDATE @ SET big = NULL WHERE id = 101; \
         UPDATE @ SET big = {BIG} WHERE id = 103; \
         UPDATE @ SET t = 'A' || t WHERE id % 17 = 0"
    );
    fill(&client, definition).await;
    let built = build_around(server, "CREATE INDEX ON s (lower(t))", &writes);
    built.await.expect(definition);
    assert_right(&client, 1).await;
    let taken = "INSERT INTO s VALUES (-1, 0, '', 3)";
    assert_refused(&client, taken, SqlState::UNIQUE_VIOLATION).await;
    write(&client, "INSERT INTO @ VALUES (-1, 0, 'FREE', 4)").await;
    assert_right(&client, 1).await;
}

#[tokio::test]
async fn the_copy_gets_the_rows_that_are_committed_during_the_build() {
    let folder = Folder::new("expression-writes");
    let server = Server::start(folder.path(), START);
    let columnar = format!("{KEYLESS} WITH (engine = 'columnar')");
    for definition in [KEYED, KEYLESS, &columnar] {
        assert_catches_up(&server, definition).await;
    }
}

#[tokio::test]
async fn a_row_that_is_committed_during_the_build_can_fail_it() {
    let folder = Folder::new("expression-failures");
    let server = Server::start(folder.path(), START);
    let client = server.connect().await;
    fill(&client, KEYED).await;
    let partial = "CREATE UNIQUE INDEX s_p ON s (t) WHERE n < 50";
    let built = build_around(&server, partial, "INSERT INTO @ VALUES (0, 49, 'T1')").await;
    let error = built.expect_err("a value occurs twice");
    let error = error.as_db_error().expect("the server has refused");
    assert_eq!(error.message(), "could not create unique index \"s_p\"");
    assert_right(&client, 0).await;

    let divided = "CREATE INDEX ON s ((1 / (n + 1)))";
    let built = build_around(&server, divided, "UPDATE @ SET n = -1 WHERE id = 9").await;
    let error = built.expect_err("the expression fails");
    assert_eq!(error.code(), Some(&SqlState::DIVISION_BY_ZERO));
    assert_right(&client, 0).await;

    // One row leaves the index, and another enters it with the same value.
    rows(&client, "DELETE FROM s WHERE id = 0").await;
    rows(&client, "DELETE FROM twin WHERE id = 0").await;
    let writes = "UPDATE @ SET n = 50 WHERE id = 1; INSERT INTO @ VALUES (0, 0, 'T1')";
    let built = build_around(&server, partial, writes).await;
    built.expect("is built");
    assert_right(&client, 1).await;
    let taken = "INSERT INTO s VALUES (-1, 0, 'T1')";
    assert_refused(&client, taken, SqlState::UNIQUE_VIOLATION).await;
}

#[tokio::test]
async fn foreign_keys_and_change_streams_follow_the_copy() {
    let folder = Folder::new("expression-dependents");
    let server = Server::start(folder.path(), START);
    let client = server.connect().await;
    fill(&client, KEYED).await;
    for sql in [
        "CREATE TABLE child (id INT REFERENCES s, u INT REFERENCES s (u))",
        "INSERT INTO child VALUES (1, 2)",
        "CREATE CHANGE STREAM changes ON s",
    ] {
        rows(&client, sql).await;
    }
    let new = "INSERT INTO @ VALUES (0, 0, 'NEW', 0)";
    let built = build_around(&server, "CREATE INDEX ON s (lower(t))", new);
    built.await.expect("is built");
    rows(&client, "INSERT INTO child VALUES (0, 0)").await;
    for sql in [
        "DELETE FROM s WHERE id = 1",
        "DELETE FROM s WHERE id = 2",
        "INSERT INTO child VALUES (-1, NULL)",
    ] {
        assert_refused(&client, sql, SqlState::FOREIGN_KEY_VIOLATION).await;
    }
    write(&client, "DELETE FROM @ WHERE id = 9").await;
    let events = rows(&client, "SELECT op FROM STREAM changes").await;
    let events: Vec<String> = events.into_iter().flatten().flatten().collect();
    assert_eq!(events, ["insert", "reset", "delete"]);
    assert_right(&client, 1).await;
}

#[tokio::test]
async fn builds_beside_a_busy_writer_lose_no_write() {
    let folder = Folder::new("expression-writer");
    let server = Server::start(folder.path(), START);
    let (builder, writer) = (server.connect().await, server.connect().await);
    fill(&builder, KEYLESS).await;
    let is_built = Cell::new(false);
    let build = async {
        rows(&builder, "CREATE INDEX ON s (lower(t))").await;
        rows(&builder, "CREATE UNIQUE INDEX ON s (id) WHERE n < 50").await;
        is_built.set(true);
    };
    let writes = async {
        for round in (1_u32..).take_while(|_| !is_built.get()) {
            let (id, new) = (1 + round * 613 % ROWS, ROWS + round);
            let sql = format!(
                "UPDATE @ SET n = 99 - n, t = 'X' || t, u = -u WHERE u IN ({id}, {new} - 1, 7, -7); \
                 DELETE FROM @ WHERE u = {id} + 1; \
                 INSERT INTO @ VALUES ({new}, 5, 'NEW', {new})"
            );
            write(&writer, &sql).await;
        }
    };
    tokio::join!(build, writes);
    assert_right(&builder, 2).await;
    server.kill();
    let server = Server::start(folder.path(), START);
    assert_right(&server.connect().await, 2).await;
}

/// Starts a build that stays in the middle of its copy, and writes the table meanwhile.
async fn until_copying(builder: Client, writer: &Client) -> Build {
    let sql = "CREATE INDEX ON s ((CASE WHEN id = 6000 THEN slow(id) END))";
    let build = tokio::spawn(async move { builder.batch_execute(sql).await });
    while rewrites(writer, "running").await == 0 {
        assert!(!build.is_finished(), "the build has failed");
    }
    write(writer, "UPDATE @ SET n = n + 1 WHERE id % 50 = 1").await;
    assert!(!build.is_finished(), "the writer has not waited for it");
    build
}

#[tokio::test]
async fn a_cancel_or_a_kill_leaves_the_table_with_all_writes() {
    let folder = Folder::new("expression-stops");
    let mut server = Server::start(folder.path(), START);
    let client = server.connect().await;
    fill(&client, KEYED).await;
    let slow = "CREATE FUNCTION slow(v INT) RETURNS INT LANGUAGE plpgsql IMMUTABLE \
        AS 'BEGIN PERFORM pg_sleep(300); RETURN v; END'";
    rows(&client, slow).await;
    let lowered = "CREATE INDEX ON s (lower(t))";
    for (is_copying, is_killed) in [(true, false), (true, true), (false, false), (false, true)] {
        let (client, open) = (server.connect().await, server.connect().await);
        let builder = server.connect().await;
        let token = builder.cancel_token();
        let build = if is_copying {
            until_copying(builder, &client).await
        } else {
            rows(&open, "BEGIN; DELETE FROM s WHERE id = 2").await;
            until_waiting(builder, &client, lowered).await
        };
        if is_killed {
            server.kill();
            build.await.expect("ends").expect_err("is cut off");
            server = Server::start(folder.path(), START);
        } else {
            while !build.is_finished() {
                token.cancel_query(NoTls).await.expect("is sent");
            }
            let cancelled = build.await.expect("ends").expect_err("is cancelled");
            assert_eq!(cancelled.code(), Some(&SqlState::QUERY_CANCELED));
            rows(&open, "ROLLBACK").await;
        }
        let client = server.connect().await;
        write(&client, "UPDATE @ SET t = t || 'X' WHERE id < 9").await;
        assert_right(&client, 0).await;
    }
    let client = server.connect().await;
    rows(&client, lowered).await;
    assert_right(&client, 1).await;
}

#[tokio::test]
async fn a_build_whose_snapshot_is_too_old_runs_again_under_the_lock() {
    let folder = Folder::new("expression-repeats");
    let server = Server::start(folder.path(), START);
    let client = server.connect().await;
    fill(&client, KEYED).await;
    rows(&client, "CREATE TABLE v (id INT PRIMARY KEY)").await;
    rows(&client, "ALTER TABLE v ADD SYSTEM VERSIONING").await;
    // Its 72000 stands for writers that replace hundreds of megabytes. A code from `RAISE` would not count.
    let function = "CREATE FUNCTION too_old(v INT) RETURNS INT LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN \
        IF NOT EXISTS (SELECT 1 FROM pg_locks WHERE locktype = 'relation' AND mode = 'AccessExclusiveLock') THEN \
        PERFORM 1 FROM v FOR SYSTEM_TIME AS OF timestamptz '2000-01-01'; END IF; RETURN v; END $$";
    rows(&client, function).await;
    let sql = "CREATE INDEX ON s ((CASE WHEN id = 6000 THEN too_old(id) END))";
    rows(&client, sql).await;
    assert_eq!(rewrites(&client, "failed").await, 1);
    assert_right(&client, 1).await;
}
