//! Ordered indexes on a table with several sorted runs on each shard: beside a writer, with a duplicate, cancelled and killed.
//!
//! The server takes a checkpoint for every 64 kB of log, so checkpoints meet the builds.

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
const ROWS: u32 = 20_000;
const UNIQUE: &str = "CREATE UNIQUE INDEX s_u ON s (u)";

/// Creates the table `s`. The values of `u` differ, and the first two are 7,919 and 15,838.
async fn fill(client: &Client) {
    let table = "CREATE TABLE s (id INT PRIMARY KEY, n INT, t TEXT, u INT)";
    rows(client, table).await;
    let insert = format!(
        "INSERT INTO s SELECT id, nullif(id * 31 % 1000, 0), upper(md5(id::text)), id * 7919 % 1000003 FROM generate_series(1, {ROWS}) id"
    );
    rows(client, &insert).await;
}

async fn value(client: &Client, sql: &str) -> String {
    rows(client, sql).await[0][0].clone().expect("not NULL")
}

/// Fills the table `s`, and builds one index of each kind while another session writes it.
pub async fn build_beside_a_writer(server: &Server) {
    let (builder, writer) = (server.connect().await, server.connect().await);
    fill(&builder).await;
    let is_built = Cell::new(false);
    let build = async {
        for sql in [
            "CREATE INDEX s_e ON s (lower(t))",
            "CREATE INDEX s_n ON s (n)",
            "CREATE INDEX s_tn ON s (t DESC, n)",
            "REINDEX INDEX s_n",
            UNIQUE,
        ] {
            rows(&builder, sql).await;
        }
        is_built.set(true);
    };
    let write = async {
        for round in (1_u32..).take_while(|_| !is_built.get()) {
            let (id, new) = (3 + round * 613 % (ROWS - 3), 2_000_000 + round);
            for sql in [
                format!("UPDATE s SET n = n + 1, t = t || 'X', u = -u WHERE id = {id}"),
                format!("DELETE FROM s WHERE id = {id} + 1"),
                format!("INSERT INTO s VALUES ({new}, 5, 'NEW', {new})"),
            ] {
                rows(&writer, &sql).await;
            }
        }
    };
    tokio::join!(build, write);
}

/// Asserts that the indexes of [`build_beside_a_writer`] agree with the rows.
pub async fn assert_built(client: &Client) {
    assert!(rows(client, "CHECK COLLECTION s").await.is_empty());
    let indexes = "SELECT count(*) FROM pg_indexes WHERE tablename = 's'";
    assert_eq!(value(client, indexes).await, "5");
    for (indexed, scanned) in [
        ("n BETWEEN 3 AND 90", "n + 0 BETWEEN 3 AND 90"),
        ("t > 'C'", "t || '' > 'C'"),
        ("lower(t) < '4'", "lower(t || '') < '4'"),
        ("u < 50000", "u + 0 < 50000"),
    ] {
        let sum = |condition: &str| format!("SELECT sum(id) FROM s WHERE {condition}");
        let found = value(client, &sum(indexed)).await;
        assert_eq!(found, value(client, &sum(scanned)).await, "{indexed}");
    }
    let duplicate = "INSERT INTO s VALUES (0, 0, '', 7919)";
    let refused = client.batch_execute(duplicate).await.expect_err(duplicate);
    assert_eq!(refused.code(), Some(&SqlState::UNIQUE_VIOLATION));
}

/// Starts two builds in a transaction that never ends, and returns when the first has begun.
async fn start_builds(builder: Client, watcher: &Client) -> JoinHandle<Result<(), Error>> {
    let sql =
        "BEGIN; CREATE UNIQUE INDEX ON s (u, n); CREATE INDEX ON s (n, t); SELECT pg_sleep(300)";
    let before = rows(watcher, "SHOW JOBS").await.len();
    let builds = tokio::spawn(async move { builder.batch_execute(sql).await });
    while rows(watcher, "SHOW JOBS").await.len() == before {
        assert!(!builds.is_finished(), "the builds have failed");
    }
    builds
}

#[tokio::test]
async fn sorted_builds_survive_a_writer_a_cancel_and_a_kill() {
    let folder = Folder::new("sorted-builds");
    let server = Server::start(folder.path(), START);
    build_beside_a_writer(&server).await;
    let client = server.connect().await;
    assert_built(&client).await;

    let builder = server.connect().await;
    let token = builder.cancel_token();
    let builds = start_builds(builder, &client).await;
    while !builds.is_finished() {
        token.cancel_query(NoTls).await.expect("is sent");
    }
    let cancelled = builds.await.expect("ends").expect_err("is cancelled");
    assert_eq!(cancelled.code(), Some(&SqlState::QUERY_CANCELED));
    assert_built(&client).await;

    let builds = start_builds(server.connect().await, &client).await;
    server.kill();
    builds.await.expect("ends").expect_err("is cut off");
    let server = Server::start(folder.path(), START);
    let client = server.connect().await;
    assert_built(&client).await;
    rows(&client, "REINDEX TABLE s").await;
    assert_built(&client).await;
}

fn assert_duplicated(built: Result<(), Error>) {
    let error = built.expect_err("a value occurs twice");
    let error = error.as_db_error().expect("the server has refused");
    assert_eq!(error.code(), &SqlState::UNIQUE_VIOLATION);
    assert_eq!(error.message(), "could not create unique index \"s_u\"");
    assert_eq!(error.detail(), Some("Key (u)=(7919) is duplicated."));
}

#[tokio::test]
async fn a_duplicate_fails_the_build_and_names_its_value() {
    let folder = Folder::new("sorted-duplicates");
    let server = Server::start(folder.path(), START);
    let client = server.connect().await;
    fill(&client).await;
    rows(&client, "INSERT INTO s VALUES (0, 0, '', 7919)").await;
    assert_duplicated(client.batch_execute(UNIQUE).await);
    let constraint = "ALTER TABLE s ADD CONSTRAINT s_u UNIQUE (u)";
    assert_duplicated(client.batch_execute(constraint).await);
    rows(&client, "DELETE FROM s WHERE id = 0").await;
    rows(&client, UNIQUE).await;
    assert!(rows(&client, "CHECK COLLECTION s").await.is_empty());
}

/// Builds the unique index, and commits `writes` only when the build has loaded its entries and waits for the table.
async fn build_around(server: &Server, writes: &str) -> Result<(), Error> {
    let (builder, writer) = (server.connect().await, server.connect().await);
    let watcher = server.connect().await;
    rows(&writer, &format!("BEGIN; {writes}")).await;
    let before = rows(&watcher, "SHOW JOBS").await.len();
    let build = tokio::spawn(async move { builder.batch_execute(UNIQUE).await });
    while value(&watcher, "SELECT count(*) FROM pg_locks WHERE NOT granted").await == "0" {
        assert!(!build.is_finished(), "the build waits for the writer");
    }
    let jobs = rows(&watcher, "SHOW JOBS").await.len();
    assert!(jobs > before, "the build comes before the lock");
    rows(&writer, "COMMIT").await;
    build.await.expect("ends")
}

#[tokio::test]
async fn a_unique_index_gets_the_rows_that_are_committed_during_its_build() {
    let folder = Folder::new("sorted-online");
    let server = Server::start(folder.path(), START);
    let client = server.connect().await;
    fill(&client).await;
    assert_duplicated(build_around(&server, "INSERT INTO s VALUES (0, 0, '', 7919)").await);
    rows(&client, "DELETE FROM s WHERE id = 0").await;

    // Two rows exchange their values, a new row takes that of a deleted one, and others change their key or become NULL.
    let writes = "UPDATE s SET u = 7919 + 15838 - u WHERE id <= 2; \
        DELETE FROM s WHERE id BETWEEN 3 AND 50; \
        INSERT INTO s VALUES (0, 0, '', 3 * 7919); \
        UPDATE s SET id = -id WHERE id BETWEEN 51 AND 60; \
        UPDATE s SET u = NULL WHERE id BETWEEN 61 AND 70; \
        UPDATE s SET n = 0 WHERE id % 7 = 0";
    build_around(&server, writes).await.expect("is built");
    assert!(rows(&client, "CHECK COLLECTION s").await.is_empty());
    for (multiple, is_taken) in [(1, true), (3, true), (4, false), (55, true), (65, false)] {
        let sql = format!("INSERT INTO s VALUES ({ROWS} + {multiple}, 0, '', {multiple} * 7919)");
        let inserted = client.batch_execute(&sql).await;
        assert_eq!(inserted.is_err(), is_taken, "{sql}: {inserted:?}");
    }
}

#[tokio::test]
async fn an_upsert_does_not_trust_the_entries_of_an_unfinished_build() {
    let folder = Folder::new("sorted-upserts");
    let server = Server::start(folder.path(), START);
    let (client, builder) = (server.connect().await, server.connect().await);
    let (writer, holder) = (server.connect().await, server.connect().await);
    fill(&client).await;
    rows(&client, "CREATE TABLE other (n INT)").await;
    rows(&writer, "BEGIN; UPDATE s SET u = -1 WHERE id = 1").await;
    rows(&holder, "BEGIN; UPDATE s SET n = 0 WHERE id = 2").await;
    let build = tokio::spawn(async move { builder.batch_execute(UNIQUE).await });
    while value(&client, "SELECT count(*) FROM pg_locks WHERE NOT granted").await == "0" {
        assert!(!build.is_finished(), "the build waits for the writers");
    }
    // From now on no row has the value 7,919, but its entry stays until the build gets the table.
    rows(&writer, "COMMIT").await;
    rows(&client, "BEGIN ISOLATION LEVEL REPEATABLE READ").await;
    rows(&client, "SELECT n FROM other").await;
    rows(&client, "SAVEPOINT tried").await;
    rows(&holder, "COMMIT").await;
    build.await.expect("ends").expect("is built");

    assert!(rows(&client, "CHECK COLLECTION s").await.is_empty());
    let upsert = "INSERT INTO s VALUES (0, 0, '', 7919) ON CONFLICT (u) DO";
    for action in ["NOTHING", "UPDATE SET t = 'WRONG'"] {
        let upserted = client.batch_execute(&format!("{upsert} {action}")).await;
        let refused = upserted.expect_err(action);
        assert_eq!(refused.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
        rows(&client, "ROLLBACK TO tried").await;
    }
    rows(&client, "ROLLBACK").await;
    rows(&client, &format!("{upsert} NOTHING")).await;
    assert_eq!(value(&client, "SELECT id FROM s WHERE u = 7919").await, "0");
}
