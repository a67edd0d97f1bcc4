//! Unique and foreign keys hold whatever many sessions do at one time, and after a restart.

use std::cell::Cell;

use futures::future::join_all;
use nodedb_server::Node;
use tokio_postgres::Client;

use crate::node::{Folder, block_on, code, connect, open};

const SESSIONS: u64 = 8;
const STEPS: u64 = 60;
/// Keys are few, so that they collide.
const KEYS: u64 = 12;

/// Numbers that are the same in each run.
struct Dice(u64);

impl Dice {
    fn below(&mut self, n: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.0 >> 33) % n
    }
}

fn statement(dice: &mut Dice, own: u64) -> String {
    let (a, b, c) = (dice.below(KEYS), dice.below(KEYS), dice.below(KEYS));
    match dice.below(9) {
        0 | 1 => format!("INSERT INTO parent VALUES ({a}, {b})"),
        2 => format!("INSERT INTO parent VALUES ({a}, {b}) ON CONFLICT DO NOTHING"),
        3 => format!(
            "INSERT INTO parent VALUES ({a}, {b}) ON CONFLICT (code) DO UPDATE SET code = {c}"
        ),
        4 => format!("UPDATE parent SET code = {b} WHERE id = {a}"),
        5 => format!("UPDATE parent SET id = {b} WHERE id = {a}"),
        6 => format!("DELETE FROM parent WHERE id = {a}"),
        7 => format!("UPDATE child SET p = {a}, code = {b} WHERE id % {KEYS} = {c}"),
        _ => format!("INSERT INTO child VALUES ({own}, {a}, {b})"),
    }
}

/// Runs random statements, some of them in transactions. Only what constraints and other sessions may
/// cause can fail.
async fn work(node: &Node, session: u64) {
    let client = connect(node).await;
    let mut dice = Dice(session + 1);
    for step in 0..STEPS {
        let size = [1, 1, 3][dice.below(3) as usize];
        let mut script = Vec::new();
        for at in 0..size {
            let own = (session * STEPS + step) * 3 + at;
            script.push(statement(&mut dice, own));
        }
        if let Err(error) = client.batch_execute(&script.join("; ")).await {
            let code = error.code().map_or("none", |code| code.code());
            let is_expected = ["23503", "23505", "40001", "40P01"].contains(&code);
            assert!(is_expected, "{script:?}: {error:?}");
        }
    }
}

async fn count(client: &Client, sql: &str) -> i64 {
    let row = client.query_one(sql, &[]).await.expect("a row");
    row.get(0)
}

async fn check(client: &Client) {
    let orphans = "SELECT count(*) FROM child WHERE p IS NOT NULL AND p NOT IN (SELECT id FROM parent)
                   OR code IS NOT NULL AND code NOT IN (SELECT code FROM parent WHERE code IS NOT NULL)";
    assert_eq!(count(client, orphans).await, 0);
    let twice = "SELECT count(code) - count(DISTINCT code) FROM parent";
    assert_eq!(count(client, twice).await, 0);
    // What keeps the values unique knows the rows that there are, and no others.
    for code_of in 0..KEYS {
        let there = format!("SELECT count(*) FROM parent WHERE code = {code_of}");
        let is_there = count(client, &there).await == 1;
        let insert = format!("INSERT INTO parent VALUES (1000, {code_of})");
        match client.batch_execute(&insert).await {
            Ok(()) => {
                assert!(!is_there, "{code_of} is there twice");
                let delete = client.batch_execute("DELETE FROM parent WHERE id = 1000");
                delete.await.expect("deletes");
            }
            failed => {
                assert_eq!(code(failed), "23505");
                assert!(is_there, "{code_of} is taken by no row");
            }
        }
    }
}

#[test]
fn keys_hold_under_many_sessions() {
    let cases = [
        (1, "CASCADE", "CASCADE"),
        (2, "SET NULL", "CASCADE"),
        (4, "CASCADE", "NO ACTION"),
    ];
    for (cores, on_delete, on_update) in cases.into_iter().skip(nodedb_testing::by_level(2, 0)) {
        let folder = Folder::new();
        let node = open(&folder, cores);
        let actions = format!("ON DELETE {on_delete} ON UPDATE {on_update}");
        block_on(async {
            let client = connect(&node).await;
            let tables = format!(
                "CREATE TABLE parent (id INT PRIMARY KEY, code INT UNIQUE);
                 CREATE TABLE child (id INT PRIMARY KEY, p INT REFERENCES parent {actions},
                                     code INT REFERENCES parent (code) {actions})"
            );
            client.batch_execute(&tables).await.expect("creates");
            join_all((0..SESSIONS).map(|session| work(&node, session))).await;
            assert!(count(&client, "SELECT count(*) FROM parent").await > 0);
            check(&client).await;
        });
        node.stop().expect("stops");
        let node = open(&folder, cores % 4 + 1);
        block_on(async { check(&connect(&node).await).await });
        node.stop().expect("stops");
    }
}

/// A table that is filled while a unique index and a foreign key to it are made.
#[test]
fn constraints_are_made_beside_writers() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        let table = "CREATE TABLE t (id INT PRIMARY KEY, k INT)";
        client.batch_execute(table).await.expect("creates");
        let rows = nodedb_testing::by_level(40, 150);
        let writer = |session: i32| {
            let node = &node;
            async move {
                let client = connect(node).await;
                for n in 0..=rows {
                    let insert = format!("INSERT INTO t VALUES ({}, {})", n * 4 + session, n);
                    // The last row goes, too: the index could never be made over the writers' equal ones.
                    if n < rows
                        && let Err(error) = client.batch_execute(&insert).await
                    {
                        assert_eq!(error.code().map(|c| c.code()), Some("23505"));
                    }
                    let delete = format!("DELETE FROM t WHERE id = {}", (n - 1) * 4 + session);
                    if let Err(error) = client.batch_execute(&delete).await {
                        assert_eq!(error.code().map(|c| c.code()), Some("23503"));
                    }
                }
            }
        };
        let maker = async {
            let client = connect(&node).await;
            loop {
                match client
                    .batch_execute("CREATE UNIQUE INDEX t_k ON t (k)")
                    .await
                {
                    Ok(()) => break,
                    failed => assert_eq!(code(failed), "23505"),
                }
            }
            let child = "CREATE TABLE u (id INT PRIMARY KEY, t INT REFERENCES t)";
            client.batch_execute(child).await.expect("creates");
            let fill = "INSERT INTO u SELECT id, id FROM t ON CONFLICT DO NOTHING";
            for _ in 0..20 {
                if let Err(error) = client.batch_execute(fill).await {
                    assert_eq!(error.code().map(|c| c.code()), Some("23503"));
                }
            }
        };
        futures::join!(writer(0), writer(1), writer(2), maker);
        let twice = "SELECT count(k) - count(DISTINCT k) FROM t";
        assert_eq!(count(&client, twice).await, 0);
        let orphans = "SELECT count(*) FROM u WHERE t NOT IN (SELECT id FROM t)";
        assert_eq!(count(&client, orphans).await, 0);
    });
    node.stop().expect("stops");
}

/// No transaction fails because a unique index comes or goes, and nobody waits for ever.
#[test]
fn unique_indexes_come_and_go_beside_transactions() {
    const ROUNDS: i32 = 60;
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        let table = "CREATE TABLE t (id INT PRIMARY KEY, n INT)";
        client.batch_execute(table).await.expect("creates");
        let writing = Cell::new(2);
        // A wait without an end fails the test.
        let connect = async || {
            let client = connect(&node).await;
            let limit = "SET statement_timeout = '120s'";
            client.batch_execute(limit).await.expect(limit);
            client
        };
        let writer = async || {
            let client = connect().await;
            for id in 0..ROUNDS {
                let steps = [
                    "BEGIN".to_owned(),
                    format!("INSERT INTO t VALUES ({id}, {id}) ON CONFLICT DO NOTHING"),
                    format!("UPDATE t SET n = n WHERE id = {id}"),
                    "COMMIT".to_owned(),
                ];
                for step in steps {
                    client.batch_execute(&step).await.expect(&step);
                }
            }
            writing.set(writing.get() - 1);
        };
        let maker = async {
            let client = connect().await;
            while writing.get() > 0 {
                for text in ["CREATE UNIQUE INDEX i ON t (n)", "DROP INDEX i"] {
                    client.batch_execute(text).await.expect(text);
                }
            }
        };
        futures::join!(writer(), writer(), maker);
        let all = count(&client, "SELECT count(*) FROM t").await;
        assert_eq!(all, i64::from(ROUNDS));
    });
    node.stop().expect("stops");
}

/// What a transaction defers is looked after when it commits, and only if rows need it still.
#[test]
fn foreign_keys_wait_for_the_commit() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (client, other) = (connect(&node).await, connect(&node).await);
        let run = async |sql: &str| client.batch_execute(sql).await;
        let fails = async |sql: &str| code(run(sql).await);
        run("CREATE TABLE p (id INT PRIMARY KEY);
             CREATE TABLE c (id INT PRIMARY KEY,
                             p INT CONSTRAINT f REFERENCES p DEFERRABLE INITIALLY DEFERRED)")
        .await
        .expect("creates");
        // A row that comes later, one that goes again, one that refers elsewhere in the end.
        run(
            "BEGIN; INSERT INTO c VALUES (1, 1), (2, 2), (3, 3); DELETE FROM c WHERE id = 2;
             UPDATE c SET p = 1 WHERE id = 3; INSERT INTO p VALUES (1); COMMIT",
        )
        .await
        .expect("commits");
        assert_eq!(
            fails("BEGIN; INSERT INTO c VALUES (4, 4); COMMIT").await,
            "23503"
        );
        assert_eq!(fails("BEGIN; DELETE FROM p; COMMIT").await, "23503");
        run("BEGIN; DELETE FROM p; INSERT INTO p VALUES (1); COMMIT")
            .await
            .expect("is there again");
        assert_eq!(count(&client, "SELECT count(*) FROM c").await, 2);
        // As the transaction says it.
        let now = "BEGIN; SET CONSTRAINTS f IMMEDIATE; INSERT INTO c VALUES (4, 4)";
        assert_eq!(fails(now).await, "23503");
        let late = "ROLLBACK; BEGIN; INSERT INTO c VALUES (4, 4); SET CONSTRAINTS ALL IMMEDIATE";
        assert_eq!(fails(late).await, "23503");
        let undone =
            "ROLLBACK; BEGIN; SAVEPOINT s; INSERT INTO c VALUES (4, 4); ROLLBACK TO s; COMMIT";
        run(undone).await.expect("nothing is left to look after");
        let changed = "BEGIN; INSERT INTO c VALUES (4, 4); ALTER TABLE c ADD x SERIAL";
        assert_eq!(fails(changed).await, "55006");
        run("ROLLBACK").await.expect("ends");
        // A row that others refer to at the commit is held until then.
        run("BEGIN; INSERT INTO c VALUES (5, 1)")
            .await
            .expect("inserts");
        let gone = "BEGIN; DELETE FROM p WHERE id = 1";
        other
            .batch_execute(gone)
            .await
            .expect("nobody has locked it yet");
        let (ours, theirs) = futures::join!(run("COMMIT"), other.batch_execute("COMMIT"));
        assert!(ours.is_err() || theirs.is_err(), "one of them is refused");
        check_orphans(&client).await;
    });
    node.stop().expect("stops");
}

async fn check_orphans(client: &Client) {
    let orphans = "SELECT count(*) FROM c WHERE p NOT IN (SELECT id FROM p)";
    assert_eq!(count(client, orphans).await, 0);
}

#[test]
fn a_value_from_after_the_snapshot_is_no_duplicate_but_a_conflict() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        let run = |client, sql| async move {
            let client: &Client = client;
            client.batch_execute(sql).await.expect(sql);
        };
        run(&a, "CREATE TABLE u (id INT PRIMARY KEY, f INT UNIQUE)").await;
        run(&a, "INSERT INTO u VALUES (1, 1)").await;
        for (insert, expected) in [
            ("VALUES (3, 2) ON CONFLICT (f) DO NOTHING", "40001"),
            ("VALUES (3, 2) ON CONFLICT DO NOTHING", "40001"),
            ("VALUES (2, 3) ON CONFLICT DO NOTHING", "40001"),
            ("VALUES (3, 2) ON CONFLICT (f) DO UPDATE SET f = 9", "40001"),
            ("VALUES (3, 2) ON CONFLICT (id) DO NOTHING", "23505"),
            ("VALUES (3, 2)", "23505"),
            (
                "VALUES (1, 9) ON CONFLICT (id) DO UPDATE SET f = 2",
                "23505",
            ),
        ] {
            run(&a, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1 FROM u").await;
            run(&b, "INSERT INTO u VALUES (2, 2)").await;
            let insert = format!("INSERT INTO u {insert}");
            let failed = a.batch_execute(&insert).await;
            assert_eq!(code(failed), expected, "{insert}");
            run(&a, "ROLLBACK").await;
            run(&b, "DELETE FROM u WHERE id = 2").await;
        }
        // What the snapshot shows is in the way as ever.
        run(&a, "BEGIN ISOLATION LEVEL REPEATABLE READ").await;
        run(
            &a,
            "INSERT INTO u VALUES (5, 1) ON CONFLICT (f) DO UPDATE SET f = 7",
        )
        .await;
        run(&a, "COMMIT").await;
        assert_eq!(count(&a, "SELECT sum(f) FROM u").await, 7);
    });
    node.stop().expect("stops");
}

#[test]
fn a_walk_relies_on_foreign_keys_only_where_they_hold() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        let run = async |client: &Client, sql: &str| client.batch_execute(sql).await.expect(sql);
        let schema = "CREATE TABLE v (id INT PRIMARY KEY); INSERT INTO v VALUES (1), (2), (3); \
            CREATE TABLE e (s INT REFERENCES v, d INT REFERENCES v); INSERT INTO e VALUES (1, 2), (2, 3); \
            CREATE PROPERTY GRAPH g VERTEX TABLES (v) \
            EDGE TABLES (e SOURCE KEY (s) REFERENCES v (id) DESTINATION KEY (d) REFERENCES v (id))";
        run(&a, schema).await;
        let reached = "SELECT count(*) FROM GRAPH_TABLE (g MATCH (a WHERE a.id = 1)->{1,2}(b) COLUMNS (b.id))";
        // The snapshot has edges to a vertex that the transaction has deleted.
        run(&a, "BEGIN ISOLATION LEVEL REPEATABLE READ").await;
        assert_eq!(count(&a, reached).await, 2);
        run(&b, "DELETE FROM e").await;
        run(&a, "DELETE FROM v WHERE id = 2").await;
        assert_eq!(count(&a, reached).await, 0);
        run(&a, "COMMIT").await;
        // The snapshot is older than the foreign key.
        run(&b, "ALTER TABLE e DROP CONSTRAINT e_d_fkey").await;
        run(&b, "INSERT INTO e VALUES (1, 9)").await;
        run(&a, "BEGIN ISOLATION LEVEL REPEATABLE READ").await;
        assert_eq!(count(&a, "SELECT count(*) FROM v").await, 2);
        run(&b, "DELETE FROM e").await;
        run(
            &b,
            "ALTER TABLE e ADD FOREIGN KEY (d) REFERENCES v ON DELETE CASCADE",
        )
        .await;
        assert_eq!(count(&a, reached).await, 0);
        run(&a, "COMMIT").await;
        // A trigger skips the cascade.
        let skip = "INSERT INTO e VALUES (1, 3); \
            CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'; \
            CREATE TRIGGER skip BEFORE DELETE ON e FOR EACH ROW EXECUTE FUNCTION skip()";
        run(&a, skip).await;
        run(&a, "DELETE FROM v WHERE id = 3").await;
        assert_eq!(count(&a, reached).await, 0);
    });
    node.stop().expect("stops");
}
