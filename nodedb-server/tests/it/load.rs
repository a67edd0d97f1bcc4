//! COPY of more rows than fit into the memory of a small node.

use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, StreamExt, TryStreamExt, pin_mut};
use nodedb_server::{Config, Node};
use tokio::time::timeout;
use tokio_postgres::{Client, Error};

use crate::node::{Folder, block_on, code, connect, open_with};

/// A statement may hold a quarter of it.
const MEMORY: u64 = 32 << 20;
/// Some 60 MB with the texts below.
const ROWS: u64 = 60_000;
const TEXT_BYTES: usize = 1000;

const TABLE: &str = "CREATE TABLE t (id bigint PRIMARY KEY, n int, s text)";
const COPY: &str = "COPY t FROM STDIN";

fn node(folder: &Folder) -> Node {
    let settings = Config {
        memory: Some(MEMORY),
        ..Config::default()
    };
    open_with(folder, 2, settings)
}

/// Lines of the text format for rows with these ids.
fn lines(ids: impl Iterator<Item = u64>) -> Bytes {
    let text = "x".repeat(TEXT_BYTES);
    let lines: String = ids
        .map(|id| format!("{id}\t{}\t{text}\n", id % 7))
        .collect();
    lines.into()
}

/// Copies rows with these ids; gives their number.
async fn copy(client: &Client, ids: std::ops::Range<u64>) -> Result<u64, Error> {
    let sink = client.copy_in(COPY).await?;
    pin_mut!(sink);
    for from in ids.clone().step_by(100) {
        sink.send(lines(from..ids.end.min(from + 100))).await?;
    }
    sink.finish().await
}

async fn number(client: &Client, sql: &str) -> i64 {
    let row = client.query_one(sql, &[]).await;
    row.unwrap_or_else(|e| panic!("{sql}: {e:?}")).get(0)
}

async fn assert_sound(client: &Client, rows: u64) {
    assert_eq!(number(client, "SELECT count(*) FROM t").await, rows as i64);
    let problems = client.query("CHECK COLLECTION t", &[]).await;
    assert!(problems.expect("checks").is_empty());
}

#[test]
fn a_load_into_partitions_locks_only_those_that_get_rows() {
    let folder = Folder::new();
    let running = node(&folder);
    block_on(async {
        let (writer, other) = (connect(&running).await, connect(&running).await);
        let tables = format!(
            "{TABLE} PARTITION BY RANGE (id);
            CREATE TABLE unused PARTITION OF t FOR VALUES FROM (MINVALUE) TO (0);
            CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (20000);
            CREATE TABLE high (s text, n int, id bigint PRIMARY KEY);
            ALTER TABLE t ATTACH PARTITION high FOR VALUES FROM (20000) TO ({ROWS})"
        );
        writer.batch_execute(&tables).await.expect("creates");
        assert_eq!(code(copy(&writer, 19_000..ROWS + 1).await), "23514");
        let sink = writer.copy_in(COPY).await.expect("begins");
        pin_mut!(sink);
        for from in (0..ROWS).step_by(100) {
            sink.send(lines(from..from + 100)).await.expect("is taken");
            if from == ROWS / 2 {
                assert_eq!(number(&other, "SELECT count(*) FROM t").await, 0);
                let dropped = other.batch_execute("DROP TABLE unused").await;
                dropped.expect("does not wait for the load");
            }
        }
        assert_eq!(sink.finish().await.expect("loads"), ROWS);
        assert_sound(&other, ROWS).await;
        let high = "SELECT count(*) FROM high WHERE id >= 20000 AND n = id % 7";
        assert_eq!(number(&other, high).await as u64, ROWS - 20_000);
    });
}

#[test]
fn a_load_larger_than_memory_is_one_transaction() {
    let folder = Folder::new();
    let running = node(&folder);
    block_on(async {
        let (writer, reader) = (connect(&running).await, connect(&running).await);
        writer.batch_execute(TABLE).await.expect("creates");
        let sink = writer.copy_in(COPY).await.expect("begins");
        pin_mut!(sink);
        for from in (0..ROWS).step_by(100) {
            sink.send(lines(from..from + 100)).await.expect("is taken");
            if from % 10_000 == 0 {
                assert_eq!(number(&reader, "SELECT count(*) FROM t").await, 0);
            }
        }
        // Its keys are locked meanwhile.
        let insert = reader.execute("INSERT INTO t VALUES (5, 0, '')", &[]);
        pin_mut!(insert);
        let waits = timeout(Duration::from_millis(100), &mut insert).await;
        assert!(waits.is_err());
        assert_eq!(sink.finish().await.expect("loads"), ROWS);
        assert_eq!(code(insert.await), "23505");
        assert_sound(&reader, ROWS).await;
        let sum = format!("SELECT sum(id)::bigint FROM t WHERE length(s) = {TEXT_BYTES}");
        assert_eq!(number(&reader, &sum).await as u64, ROWS * (ROWS - 1) / 2);
    });
    running.stop().expect("stops");
    let again = node(&folder);
    block_on(async { assert_sound(&connect(&again).await, ROWS).await });
    again.stop().expect("stops");
}

#[test]
fn a_load_that_fails_leaves_nothing() {
    let folder = Folder::new();
    let running = node(&folder);
    block_on(async {
        let client = connect(&running).await;
        client.batch_execute(TABLE).await.expect("creates");
        copy(&client, 30_000..30_001).await.expect("loads");
        for ids in [0..40_000, 29_999..60_000] {
            let failed = copy(&client, ids.clone())
                .await
                .expect_err("a key is there");
            let failure = failed.as_db_error().expect("of the server");
            assert_eq!(failure.code().code(), "23505");
            let line = format!("(COPY t, line {})", 30_000 - ids.start + 1);
            let detail = failure.detail().expect("a detail");
            assert!(detail.ends_with(&line), "{detail}");
        }
        // The client breaks off.
        let sink = client.copy_in::<_, Bytes>(COPY).await.expect("begins");
        let mut sink = Box::pin(sink);
        sink.send(lines(0..5_000)).await.expect("is taken");
        drop(sink);
        // It goes away.
        let other = connect(&running).await;
        let sink = other.copy_in(COPY).await.expect("begins");
        let mut sink = Box::pin(sink);
        sink.send(lines(0..5_000)).await.expect("is taken");
        drop((sink, other));
        assert_sound(&client, 1).await;
        // Neither keys nor memory are held.
        assert_eq!(copy(&client, 0..30_000).await.expect("loads"), 30_000);
        assert_sound(&client, 30_001).await;
    });
    running.stop().expect("stops");
}

#[test]
fn statements_see_what_their_transaction_has_loaded() {
    let folder = Folder::new();
    let running = open_with(&folder, 2, Config::default());
    block_on(async {
        let client = connect(&running).await;
        let run = async |sql: &str| client.batch_execute(sql).await.expect("runs");
        run(TABLE).await;
        run("CREATE TABLE other (id int PRIMARY KEY); INSERT INTO other VALUES (1)").await;
        run("INSERT INTO t VALUES (7, 7, 'before')").await;
        run("BEGIN; DELETE FROM t WHERE id = 7").await;
        copy(&client, 0..2_000).await.expect("loads");
        assert_eq!(number(&client, "SELECT count(*) FROM other").await, 1);
        copy(&client, 2_000..4_000).await.expect("loads");
        run("SAVEPOINT a").await;
        copy(&client, 4_000..6_000).await.expect("loads");
        run("ROLLBACK TO a").await;
        assert_eq!(number(&client, "SELECT count(*) FROM t").await, 4_000);
        copy(&client, 4_000..5_000).await.expect("loads");
        run("UPDATE t SET n = -1 WHERE id >= 3900").await;
        assert_eq!(
            number(&client, "SELECT count(*) FROM t WHERE n = -1").await,
            1_100
        );
        run("SAVEPOINT b").await;
        copy(&client, 5_000..7_000).await.expect("loads");
        assert_eq!(code(copy(&client, 6_999..9_000).await), "23505");
        run("ROLLBACK TO b; DELETE FROM t WHERE id < 100").await;
        copy(&client, 50..100).await.expect("loads");
        copy(&client, 7_000..9_000).await.expect("loads");
        run("COMMIT").await;
        assert_sound(&client, 5_000 - 50 + 2_000).await;
        run("BEGIN").await;
        copy(&client, 10_000..12_000).await.expect("loads");
        run("ROLLBACK").await;
        assert_sound(&client, 6_950).await;
    });
    running.stop().expect("stops");
    let again = open_with(&folder, 1, Config::default());
    block_on(async { assert_sound(&connect(&again).await, 6_950).await });
    again.stop().expect("stops");
}

#[test]
fn defaults_checks_and_sequences_hold_for_loaded_rows() {
    let folder = Folder::new();
    let running = node(&folder);
    block_on(async {
        let client = connect(&running).await;
        client
            .batch_execute(
                "CREATE TABLE d (id serial PRIMARY KEY, s varchar(2000) CHECK (s <> 'no'), u uuid \
                 DEFAULT gen_random_uuid(), at timestamptz DEFAULT now(), n int DEFAULT 5 NOT NULL, \
                 l int GENERATED ALWAYS AS (length(s)) STORED)",
            )
            .await
            .expect("creates");
        let copy = async |last: &str| {
            let sink = client.copy_in("COPY d (s) FROM STDIN").await?;
            pin_mut!(sink);
            let line = "y".repeat(1500);
            for _ in 0..20 {
                let lines = format!("{line}\n").repeat(100);
                sink.send(Bytes::from(lines)).await?;
            }
            sink.send(Bytes::from(format!("{last}\n"))).await?;
            sink.finish().await
        };
        assert_eq!(copy("z").await.expect("loads"), 2_001);
        let failed = copy("no").await.expect_err("the check fails");
        let failure = failed.as_db_error().expect("of the server");
        assert_eq!(failure.code().code(), "23514");
        let detail = failure.detail().expect("a detail");
        assert!(detail.ends_with("(COPY d, line 2001)"), "{detail}");
        let all = "SELECT count(DISTINCT u) + count(DISTINCT id) + count(DISTINCT at) + sum(n) / 5 \
                   FROM d WHERE l = length(s)";
        assert_eq!(number(&client, all).await, 3 * 2_001 + 1);
    });
    running.stop().expect("stops");
}

#[test]
fn the_binary_format_brings_back_what_it_has_sent() {
    let folder = Folder::new();
    let running = open_with(&folder, 2, Config::default());
    block_on(async {
        let client = connect(&running).await;
        let columns = "(a int PRIMARY KEY, b bigint, c smallint, d real, e double precision, f numeric, \
                       g text, h varchar(9), i bytea, j uuid, k date, l timestamp, m timestamptz, \
                       n interval, o jsonb, p boolean, q vector(3))";
        client
            .batch_execute(&format!(
                "CREATE TABLE x {columns}; CREATE TABLE y {columns}; \
                 INSERT INTO x VALUES (1, -2, 3, 1.5, -2.25, 123456.789, 'té\tx', 'v', '\\x00ff', \
                 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '2024-02-29', '2024-02-29 12:34:56.789', \
                 '1999-01-01 00:00+02', '1 mon 2 days 3 s', '{{\"a\": [1, null]}}', true, '[1,2,3]'); \
                 INSERT INTO x (a) VALUES (2)"
            ))
            .await
            .expect("creates");
        let out = client.copy_out("COPY x TO STDOUT (FORMAT binary)").await;
        let pieces: Vec<Bytes> = out.expect("sends").try_collect().await.expect("is read");
        assert!(pieces.concat().starts_with(b"PGCOPY\n\xff\r\n\0"));
        let sink = client.copy_in("COPY y FROM STDIN BINARY").await;
        let sink = sink.expect("begins");
        pin_mut!(sink);
        let all = pieces.concat();
        let pieces = all.chunks(5).map(|piece| Ok(Bytes::copy_from_slice(piece)));
        let mut pieces = futures::stream::iter(pieces.collect::<Vec<Result<Bytes, Error>>>());
        while let Some(piece) = pieces.next().await {
            sink.send(piece.expect("bytes")).await.expect("is taken");
        }
        assert_eq!(sink.finish().await.expect("loads"), 2);
        let other = "SELECT count(*) FROM (TABLE x EXCEPT TABLE y) AS d";
        assert_eq!(number(&client, other).await, 0);
        for options in ["HEADER", "DELIMITER 'x'", "NULL ''", "QUOTE 'x'"] {
            let copy = format!("COPY x TO STDOUT (FORMAT binary, {options})");
            assert!(client.simple_query(&copy).await.is_err(), "{options}");
        }
    });
    running.stop().expect("stops");
}

#[test]
fn unique_indexes_and_foreign_keys_hold_for_loaded_rows() {
    let folder = Folder::new();
    let running = open_with(&folder, 2, Config::default());
    block_on(async {
        let client = connect(&running).await;
        client
            .batch_execute(
                "CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent SELECT generate_series(0, 9); \
                 CREATE TABLE child (id int PRIMARY KEY, u int UNIQUE, p int REFERENCES parent, s text)",
            )
            .await
            .expect("creates");
        let copy = async |rows: u32, last: &str| {
            let sink = client.copy_in("COPY child FROM STDIN").await?;
            pin_mut!(sink);
            let text = "w".repeat(900);
            for from in (0..rows).step_by(100) {
                let line = |id: u32| format!("{id}\t{}\t{}\t{text}\n", id + 1, id % 10);
                let lines: String = (from..from + 100).map(line).collect();
                sink.send(Bytes::from(lines)).await?;
            }
            sink.send(Bytes::from(format!("{last}\n"))).await?;
            sink.finish().await
        };
        for (last, expected) in [
            ("20000\t7\t1\tx", ("23505", "(COPY child, line 10001)")),
            (
                "20000\t-7\t11\tx",
                ("23503", "is not present in table \"parent\"."),
            ),
        ] {
            let failed = copy(10_000, last).await.expect_err("a key is wrong");
            let failure = failed.as_db_error().expect("of the server");
            assert_eq!(failure.code().code(), expected.0);
            let detail = failure.detail().expect("a detail");
            assert!(detail.ends_with(expected.1), "{detail}");
            assert_eq!(number(&client, "SELECT count(*) FROM child").await, 0);
        }
        assert_eq!(
            copy(10_000, "20000\t\\N\t\\N\tx").await.expect("loads"),
            10_001
        );
        let taken = "INSERT INTO child VALUES (30000, 9999, NULL, '')";
        assert_eq!(code(client.simple_query(taken).await), "23505");
        assert_eq!(
            code(client.simple_query("DELETE FROM parent WHERE id = 3").await),
            "23503"
        );
        let problems = client.query("CHECK COLLECTION child", &[]).await;
        assert!(problems.expect("checks").is_empty());
    });
    running.stop().expect("stops");
}

#[test]
fn loaded_rows_are_checked_against_an_index_that_came_before_the_commit() {
    let folder = Folder::new();
    let node = node(&folder);
    block_on(async {
        let (loader, other) = (connect(&node).await, connect(&node).await);
        loader.batch_execute(TABLE).await.expect("a table");
        // A read turns loaded rows into ordinary uncommitted ones.
        for ending in ["COMMIT", "SELECT count(*) FROM t; COMMIT"] {
            loader.batch_execute("BEGIN").await.expect("begins");
            let sink = loader.copy_in(COPY).await.expect("begins");
            pin_mut!(sink);
            let too_long = format!(
                "0\t0\t{}\n",
                "x".repeat(2 * nodedb_types::limits::KEY_BYTES_MAX)
            );
            sink.send(Bytes::from(too_long)).await.expect("is taken");
            sink.send(lines(1..1500)).await.expect("is taken");
            sink.finish().await.expect("a load");
            let create = "CREATE INDEX late ON t (s)";
            other.batch_execute(create).await.expect(create);
            assert_eq!(code(loader.batch_execute(ending).await), "54000");
            assert_sound(&other, 0).await;
            other.batch_execute("DROP INDEX late").await.expect("drops");
        }
    });
}

/// Each case runs as a small `COPY` and as a load, and both must give its outcome (C1).
#[test]
fn constraints_do_not_depend_on_the_size_of_a_copy() {
    const EQUAL_NULLS: &str = "UNIQUE NULLS NOT DISTINCT (a, b)";
    const FULL: &str = "FOREIGN KEY (a, b) REFERENCES parent MATCH FULL";
    const SIMPLE: &str = "FOREIGN KEY (a, b) REFERENCES parent";
    const DEFERRED: &str = "FOREIGN KEY (a, b) REFERENCES parent DEFERRABLE INITIALLY DEFERRED";
    // The constraint, the rows after (1, 1) to (200, 1), and the SQLSTATE.
    let cases: [(&str, &[&str], Option<&str>); 9] = [
        (EQUAL_NULLS, &["1\t\\N", "1\t\\N"], Some("23505")),
        (EQUAL_NULLS, &["1\t\\N", "\\N\t1"], None),
        ("UNIQUE (a, b)", &["1\t\\N", "1\t\\N"], None),
        ("UNIQUE (a, b) DEFERRABLE", &["1.0\t1"], Some("23505")),
        (FULL, &["7\t\\N"], Some("23503")),
        (FULL, &["\\N\t\\N"], None),
        (SIMPLE, &["777\t\\N", "1.000\t1"], None),
        (SIMPLE, &["1.004\t1"], Some("23503")),
        (DEFERRED, &["1.004\t1"], Some("23503")),
    ];
    let folder = Folder::new();
    let running = open_with(&folder, 2, Config::default());
    block_on(async {
        let client = connect(&running).await;
        let parent = "CREATE TABLE parent (a numeric(5,2), b int, PRIMARY KEY (a, b)); \
                      INSERT INTO parent SELECT generate_series(1, 200), 1";
        client.batch_execute(parent).await.expect("creates");
        for (constraint, last, expected) in cases {
            for pad in ["x".to_owned(), "x".repeat(3000)] {
                let create = format!("CREATE TABLE t (a numeric, b int, pad text, {constraint})");
                client.batch_execute(&create).await.expect("creates");
                client.batch_execute("BEGIN").await.expect("begins");
                let sink = client.copy_in(COPY).await.expect("begins");
                pin_mut!(sink);
                let rows = (1..=200).map(|a| format!("{a}\t1"));
                let rows = rows.chain(last.iter().map(|row| (*row).to_owned()));
                let lines: String = rows.map(|row| format!("{row}\t{pad}\n")).collect();
                sink.send(Bytes::from(lines)).await.expect("is sent");
                let copied = sink.finish().await;
                let failure = copied.and(client.batch_execute("COMMIT").await).err();
                let found = failure.as_ref().and_then(Error::code).map(|own| own.code());
                assert_eq!(found, expected, "{constraint} {last:?} {}", pad.len());
                let problems = client.query("CHECK COLLECTION t", &[]).await;
                assert!(problems.expect("checks").is_empty(), "{constraint}");
                client.batch_execute("DROP TABLE t").await.expect("drops");
            }
        }
    });
}

#[test]
fn a_load_sees_an_exclusion_constraint_that_is_added_after_its_copy_began() {
    let folder = Folder::new();
    let running = open_with(&folder, 2, Config::default());
    block_on(async {
        let (client, other) = (connect(&running).await, connect(&running).await);
        client.batch_execute(TABLE).await.expect("creates");
        let sink = client.copy_in(COPY).await.expect("begins");
        pin_mut!(sink);
        let add = "ALTER TABLE t ADD EXCLUDE (n WITH =)";
        other.batch_execute(add).await.expect("adds");
        sink.send(lines(0..600)).await.expect("is sent");
        assert_eq!(code(sink.finish().await), "23P01");
    });
}

#[test]
fn a_copy_fails_if_a_rule_of_its_table_changes_after_it_began() {
    let folder = Folder::new();
    let running = node(&folder);
    block_on(async {
        let (writer, other) = (connect(&running).await, connect(&running).await);
        let schema = "CREATE DOMAIN d AS int; CREATE FUNCTION f(v text) RETURNS bool IMMUTABLE RETURN true;
            CREATE TABLE t (id bigint PRIMARY KEY, n d, s text CHECK (f(s) AND now() > '2001-01-01+00'))";
        writer.batch_execute(schema).await.expect("creates");
        for (change, id, is_harmless) in [
            ("CREATE DOMAIN unrelated AS int", 1, true),
            ("ALTER DOMAIN d ADD CHECK (VALUE <> 2)", 2, false),
            (
                "DELETE FROM t; CREATE OR REPLACE FUNCTION f(v text) RETURNS bool IMMUTABLE RETURN false",
                3,
                false,
            ),
        ] {
            let sink = writer.copy_in(COPY).await.expect("begins");
            pin_mut!(sink);
            other.batch_execute(change).await.expect(change);
            sink.send(lines(id..=id)).await.expect("is taken");
            if is_harmless {
                assert_eq!(sink.finish().await.expect(change), 1)
            } else {
                assert_eq!(code(sink.finish().await), "55006", "{change}")
            }
        }
    });
    running.stop().expect("stops");
}

#[test]
fn a_rollback_to_a_savepoint_between_two_loads_takes_back_only_the_second() {
    let folder = Folder::new();
    let running = open_with(&folder, 2, Config::default());
    block_on(async {
        let client = connect(&running).await;
        let run = async |sql: &str| client.batch_execute(sql).await.expect(sql);
        run(TABLE).await;
        copy(&client, 0..5).await.expect("loads");
        run("BEGIN; DELETE FROM t").await;
        copy(&client, 1000..2000).await.expect("loads");
        run("SAVEPOINT s").await;
        copy(&client, 0..1000).await.expect("loads");
        run("SELECT count(*) FROM t; ROLLBACK TO s; COMMIT").await;
        assert_sound(&client, 1000).await;
    });
    running.stop().expect("stops");
}
