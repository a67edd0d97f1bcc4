//! Sequences: no value is repeated or skipped, across sessions and restarts.

use futures::SinkExt;
use futures::future::join_all;
use nodedb_server::Node;
use tokio_postgres::Client;

use crate::node::{Folder, block_on, code, connect, open};

async fn run(client: &Client, sql: &str) {
    let done = client.batch_execute(sql).await;
    done.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
}

async fn number(client: &Client, sql: &str) -> i64 {
    let row = client.query_one(sql, &[]).await;
    let row = row.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    row.get(0)
}

async fn numbers(client: &Client, sql: &str) -> Vec<i64> {
    let rows = client.query(sql, &[]).await;
    let rows = rows.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    rows.iter().map(|row| row.get(0)).collect()
}

/// Rows that each session inserts, in statements of one, three and a hundred.
const ROWS: usize = 416;

/// Inserts rows; gives their ids in the order in which the session got them.
async fn insert(node: &Node) -> Vec<i64> {
    let client = connect(node).await;
    let one = "INSERT INTO t (x) VALUES ('a') RETURNING id";
    let three = "INSERT INTO t (x) VALUES ('a'), ('b'), ('c') RETURNING id";
    let many = "INSERT INTO t (x) SELECT 'n' || i FROM generate_series(1, 100) i RETURNING id";
    let mut ids = Vec::new();
    for round in 0..4 {
        ids.extend(numbers(&client, one).await);
        ids.extend(numbers(&client, three).await);
        ids.extend(numbers(&client, many).await);
        // What is rolled back takes no value from others.
        if round == 0 {
            run(&client, "BEGIN").await;
            numbers(&client, one).await;
            run(&client, "ROLLBACK").await;
        }
    }
    ids
}

#[test]
fn sessions_never_share_a_value() {
    for cores in nodedb_testing::core_counts() {
        let folder = Folder::new();
        let node = open(&folder, cores);
        block_on(async {
            let client = connect(&node).await;
            run(&client, "CREATE TABLE t (id BIGSERIAL PRIMARY KEY, x TEXT)").await;
            let ids = join_all((0..8).map(|_| insert(&node))).await;
            for ids in &ids {
                assert_eq!(ids.len(), ROWS);
                assert!(ids.is_sorted(), "{ids:?}");
            }
            let mut all = ids.concat();
            all.sort_unstable();
            all.dedup();
            assert_eq!(all.len(), 8 * ROWS, "a value was given twice");
            // Nothing is left out but what was rolled back.
            assert_eq!(all.last(), Some(&(8 * ROWS as i64 + 8)));
            assert_eq!(
                number(&client, "SELECT count(*) FROM t").await,
                8 * ROWS as i64
            );
        });
        node.stop().expect("stops");
    }
}

#[test]
fn a_restart_goes_on_where_it_was() {
    let folder = Folder::new();
    let ids = |node: &Node| {
        block_on(async {
            let client = connect(node).await;
            let insert = "INSERT INTO t (x) VALUES (1), (2), (3) RETURNING id";
            (
                numbers(&client, insert).await,
                number(&client, "SELECT nextval('s')").await,
            )
        })
    };
    for round in 0..4 {
        let node = open(&folder, [1, 2, 4, 2][round]);
        if round == 0 {
            block_on(async {
                let client = connect(&node).await;
                let table = "CREATE TABLE t (id BIGINT GENERATED ALWAYS AS IDENTITY, x INT)";
                run(&client, table).await;
                run(
                    &client,
                    "CREATE SEQUENCE s START 100 INCREMENT BY -7 MINVALUE 0 MAXVALUE 100",
                )
                .await;
                run(&client, "CREATE SEQUENCE unused START 5").await;
            });
        }
        let first = 3 * round as i64 + 1;
        let wanted = (vec![first, first + 1, first + 2], 100 - 7 * round as i64);
        assert_eq!(ids(&node), wanted);
        node.stop().expect("stops");
    }
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        assert_eq!(number(&client, "SELECT nextval('unused')").await, 5);
        // What nobody names any more is gone.
        run(
            &client,
            "DROP TABLE t; DROP SEQUENCE s; DROP SEQUENCE unused",
        )
        .await;
    });
    node.stop().expect("stops");
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        run(&client, "CREATE SEQUENCE s; CREATE SEQUENCE t_id_seq").await;
        assert_eq!(number(&client, "SELECT nextval('s')").await, 1);
    });
    node.stop().expect("stops");
}

#[test]
fn what_a_session_remembers_is_its_own() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        run(&a, "CREATE SEQUENCE s; CREATE SEQUENCE r START 50").await;
        assert_eq!(code(a.query("SELECT lastval()", &[]).await), "55000");
        assert_eq!(number(&a, "SELECT nextval('s')").await, 1);
        assert_eq!(number(&b, "SELECT nextval('s')").await, 2);
        assert_eq!(number(&a, "SELECT currval('s')").await, 1);
        assert_eq!(number(&b, "SELECT nextval('r')").await, 50);
        assert_eq!(number(&b, "SELECT lastval()").await, 50);
        assert_eq!(number(&b, "SELECT currval('s')").await, 2);
        assert_eq!(code(a.query("SELECT currval('r')", &[]).await), "55000");
        assert_eq!(number(&b, "SELECT setval('s', 10)").await, 10);
        assert_eq!(number(&b, "SELECT currval('s')").await, 10);
        assert_eq!(number(&b, "SELECT setval('s', 20, false)").await, 20);
        assert_eq!(number(&b, "SELECT currval('s')").await, 10);
        assert_eq!(number(&a, "SELECT nextval('s')").await, 20);
        run(&a, "DISCARD SEQUENCES").await;
        assert_eq!(code(a.query("SELECT currval('s')", &[]).await), "55000");
        run(&b, "DROP SEQUENCE r").await;
        assert_eq!(code(b.query("SELECT lastval()", &[]).await), "55000");
        // A statement that is prepared asks each time it runs, and by a name that it is given.
        let next = a.prepare("SELECT nextval($1)").await.expect("prepares");
        for wanted in [21, 22] {
            let row = a.query_one(&next, &[&"public.s"]).await.expect("a value");
            assert_eq!(row.get::<_, i64>(0), wanted);
        }
        assert_eq!(code(a.query(&next, &[&"nope"]).await), "42P01");
        let last = a
            .prepare("SELECT last_value FROM s")
            .await
            .expect("prepares");
        for wanted in [22, 23] {
            let row = a.query_one(&last, &[]).await.expect("a row");
            assert_eq!(row.get::<_, i64>(0), wanted);
            number(&b, "SELECT nextval('s')").await;
        }
        run(&a, "BEGIN READ ONLY").await;
        assert_eq!(code(a.query("SELECT nextval('s')", &[]).await), "25006");
        run(&a, "ROLLBACK").await;
        run(
            &a,
            "EXPLAIN SELECT nextval('s'); EXPLAIN ANALYZE SELECT nextval('s')",
        )
        .await;
        assert_eq!(number(&a, "SELECT nextval('s')").await, 26);
    });
    node.stop().expect("stops");
}

#[test]
fn definitions_belong_to_transactions_and_values_do_not() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        run(&a, "CREATE SEQUENCE s").await;
        run(&a, "BEGIN").await;
        assert_eq!(number(&a, "SELECT nextval('s')").await, 1);
        run(&a, "ROLLBACK").await;
        assert_eq!(number(&a, "SELECT nextval('s')").await, 2);

        // Its own session alone has a sequence that is not committed.
        run(
            &a,
            "BEGIN; CREATE SEQUENCE own; CREATE TABLE t (id BIGSERIAL, x INT)",
        )
        .await;
        assert_eq!(number(&a, "SELECT nextval('own')").await, 1);
        assert_eq!(
            numbers(&a, "INSERT INTO t (x) VALUES (5) RETURNING id").await,
            [1]
        );
        assert_eq!(code(b.query("SELECT nextval('own')", &[]).await), "42P01");
        run(&a, "COMMIT").await;
        assert_eq!(number(&b, "SELECT nextval('own')").await, 2);
        assert_eq!(
            numbers(&b, "INSERT INTO t (x) VALUES (5) RETURNING id").await,
            [2]
        );

        // Others go on while one changes it, and no value comes twice.
        run(&a, "BEGIN; ALTER SEQUENCE own INCREMENT BY 10").await;
        assert_eq!(number(&a, "SELECT nextval('own')").await, 12);
        assert_eq!(number(&b, "SELECT nextval('own')").await, 13);
        run(&a, "ROLLBACK").await;
        assert_eq!(number(&a, "SELECT nextval('own')").await, 14);
        run(&a, "BEGIN; ALTER SEQUENCE own RESTART WITH 1000").await;
        assert_eq!(number(&a, "SELECT nextval('own')").await, 1000);
        assert_eq!(number(&b, "SELECT nextval('own')").await, 15);
        run(&a, "COMMIT").await;
        assert_eq!(number(&b, "SELECT nextval('own')").await, 1001);

        run(&a, "BEGIN; DROP TABLE t; DROP SEQUENCE own").await;
        assert_eq!(code(a.query("SELECT nextval('own')", &[]).await), "42P01");
        assert_eq!(number(&b, "SELECT nextval('own')").await, 1002);
        assert_eq!(
            numbers(&b, "INSERT INTO t (x) VALUES (5) RETURNING id").await,
            [3]
        );
        run(&a, "ROLLBACK").await;
        assert_eq!(number(&a, "SELECT nextval('t_id_seq')").await, 4);

        run(
            &a,
            "BEGIN; SAVEPOINT p; CREATE SEQUENCE gone; ROLLBACK TO p",
        )
        .await;
        assert_eq!(code(a.query("SELECT nextval('gone')", &[]).await), "42P01");
        run(&a, "ROLLBACK; CREATE SEQUENCE gone").await;
        run(&a, "DROP TABLE t").await;
        assert_eq!(
            code(a.query("SELECT nextval('t_id_seq')", &[]).await),
            "42P01"
        );
    });
    node.stop().expect("stops");
}

async fn copy(client: &Client, sql: &str, data: &'static str) {
    let copy = client.copy_in(sql).await.expect("begins");
    let mut copy = std::pin::pin!(copy);
    let data = bytes::Bytes::from_static(data.as_bytes());
    copy.send(data).await.expect("is taken");
    copy.finish().await.expect("is written");
}

#[test]
fn copied_rows_get_their_values_too() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        run(
            &client,
            "CREATE TABLE t (id BIGINT GENERATED ALWAYS AS IDENTITY, x TEXT)",
        )
        .await;
        copy(&client, "COPY t (x) FROM STDIN", "a\nb\nc\n").await;
        // As PostgreSQL does, COPY writes what it is given.
        copy(&client, "COPY t FROM STDIN", "77\td\n").await;
        copy(&client, "COPY t (x) FROM STDIN", "e\n").await;
        let ids = numbers(&client, "SELECT id FROM t ORDER BY x").await;
        assert_eq!(ids, [1, 2, 3, 77, 4]);
        assert_eq!(number(&client, "SELECT currval('t_id_seq')").await, 4);
    });
    node.stop().expect("stops");
}
