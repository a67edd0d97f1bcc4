//! What a role holds is bounded without any budget, on every path: in memory, on disk, and in the counters of ids.

use std::process::Stdio;

use nodedb_testing::is_full;

use super::{Node, code, count, run};
use crate::http::{SQL, request};
use crate::server::{Folder, Server, serving};

const DONE: &str = "00000";
const DISK_FULL: &str = "53100";

/// Runs `statement` with each number from 0 on, and returns the first error and its number.
async fn first_refusal(
    client: &tokio_postgres::Client,
    most: usize,
    statement: impl Fn(usize) -> String,
) -> (String, usize) {
    for number in 0..most {
        match code(client, &statement(number)).await {
            done if done == DONE => {}
            refusal => return (refusal, number),
        }
    }
    (DONE.to_owned(), most)
}

#[tokio::test]
async fn parsed_bodies_are_evicted() {
    let node = Node::start("defaults-bodies").await;
    let (body, before) = ("SELECT 1;".repeat(500), node.server.anonymous_bytes());
    run(&node.eve, "SET check_function_bodies = off").await;
    let functions = nodedb_testing::by_level(12, 40);
    let define = |at| {
        format!(
            "CREATE FUNCTION f{at}() RETURNS int LANGUAGE sql AS '{body}'; SELECT f{at}() WHERE false"
        )
    };
    assert_eq!(first_refusal(&node.eve, functions, define).await.0, DONE);
    let grown = node.server.anonymous_bytes().saturating_sub(before);
    assert!(grown < 36 << 20, "{grown} bytes");
    assert_eq!(count(&node.eve, "SELECT f0()::int8").await, 1);
}

#[tokio::test]
async fn the_session_that_holds_the_most_ends() {
    if !is_full() {
        return;
    }
    let node = Node::start("defaults-largest").await;
    let bob = node.connect("bob").await;
    // No account knows the trees of the routines that a recursion is in.
    let rest = "PERFORM 1;".repeat(400);
    let define = |at| {
        format!(
            "CREATE FUNCTION f{at}() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN f{}(); {rest} END'",
            at + 1
        )
    };
    run(&node.eve, "SET check_function_bodies = off").await;
    assert_eq!(first_refusal(&node.eve, 80, define).await.0, DONE);
    let error = node
        .eve
        .batch_execute("SELECT f0()")
        .await
        .expect_err("too much memory");
    let error = error.as_db_error().expect("an error of the server");
    assert_eq!(error.code().code(), "53200");
    // The process is full before the role is far beyond its budget.
    assert!(
        error.message().contains("the server has reached its limit"),
        "{error}"
    );
    run(&bob, "SELECT 1").await;
}

#[tokio::test]
async fn a_role_inserts_more_rows_than_its_memory_holds() {
    let node = Node::start("defaults-load").await;
    let tables = "CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (1);
        CREATE TABLE plain (id serial PRIMARY KEY, v text);
        CREATE TABLE checked (id int PRIMARY KEY, n int UNIQUE, parent int REFERENCES parent, v text)";
    run(&node.eve, tables).await;
    // The role has 24 MiB.
    let plain = "INSERT INTO plain (v) SELECT repeat('x', 4000) FROM generate_series(1, 7000)";
    assert_eq!(node.eve.execute(plain, &[]).await.expect(plain), 7000);
    assert_eq!(
        count(&node.eve, "SELECT max(id)::int8 FROM plain").await,
        7000
    );
    let checked = |values: &str, rows: u32| {
        format!("INSERT INTO checked SELECT {values}, v FROM plain WHERE id <= {rows} ORDER BY id")
    };
    for (values, refusal) in [
        ("id % 1400, id, 1", "23505"),
        ("id, id % 1400, 1", "23505"),
        ("id, id, 1 + id / 1400", "23503"),
        ("id, id, 1 / sign(1400 - id)::int", "22012"),
    ] {
        assert_eq!(
            code(
                &node.eve,
                &checked(values, 1400 + u32::from(refusal == "23505"))
            )
            .await,
            refusal,
            "{values}"
        );
    }
    run(&node.eve, "BEGIN; SAVEPOINT s").await;
    run(&node.eve, &checked("id, -id, 1", 1000)).await;
    run(&node.eve, "ROLLBACK TO s").await;
    run(&node.eve, &checked("id, id, 1", 1000)).await;
    let own = "INSERT INTO checked SELECT -id, -n, parent, v FROM checked";
    assert_eq!(node.eve.execute(own, &[]).await.expect(own), 1000);
    run(&node.eve, "COMMIT").await;
    let all = "SELECT count(*) FROM checked WHERE id = n";
    assert_eq!(count(&node.eve, all).await, 2000);
}

#[tokio::test]
async fn the_indexes_of_one_role_leave_memory_to_the_others() {
    let node = Node::start("defaults-fixed").await;
    let bob = node.connect("bob").await;
    let table = "CREATE TABLE kept (id int PRIMARY KEY); GRANT ALL ON kept TO bob";
    run(&node.root, table).await;
    run(&node.eve, "CREATE TABLE t (v text)").await;
    run(&node.eve, &"CREATE INDEX ON t (v);".repeat(16)).await;
    let insert = |_| {
        "INSERT INTO t SELECT repeat(md5(random()::text), 30) FROM generate_series(1, 200)"
            .to_owned()
    };
    assert_eq!(first_refusal(&node.eve, 200, insert).await.0, "53200");
    run(&node.root, "INSERT INTO kept VALUES (1)").await;
    run(&bob, "INSERT INTO kept VALUES (2)").await;
    run(&node.eve, "TRUNCATE t").await;
}

#[tokio::test]
async fn empty_indexes_count_with_their_memory_on_the_cores() {
    let node = Node::start("defaults-empty-indexes").await;
    run(
        &node.root,
        "ALTER ROLE eve BUDGET (definition_bytes = '1MB')",
    )
    .await;
    let eve = node.connect("eve").await;
    let words = Vec::from_iter((0..500).map(|at| at.to_string())).join(",");
    for method in [
        "hnsw (v vector_l2_ops)".to_owned(),
        format!("fulltext (b) WITH (synonyms = '{words}')"),
    ] {
        run(&eve, "CREATE TABLE t (b text, v vector(2000))").await;
        let index = |_| format!("CREATE INDEX ON t USING {method}");
        let (refusal, at) = first_refusal(&eve, 20, index).await;
        assert!(
            refusal == "54000" && at > 0,
            "{method:.8}: {refusal} at {at}"
        );
        run(&eve, "DROP TABLE t").await;
    }
}

#[tokio::test]
async fn dropped_definitions_count_while_a_transaction_holds_them() {
    let node = Node::start("defaults-old-definitions").await;
    let comment = "x".repeat(450_000);
    let first = format!("CREATE TABLE first (a int); COMMENT ON COLUMN first.a IS '{comment}'");
    run(&node.eve, &first).await;
    let copy = |at| format!("CREATE TABLE t{at} (LIKE first INCLUDING COMMENTS)");
    let mut holders = Vec::new();
    // Each round leaves 7 MB, and the role may have 24 MiB.
    let refusal = loop {
        assert!(holders.len() < 6, "old definitions are not counted");
        let (refusal, _) = first_refusal(&node.eve, 8, copy).await;
        if refusal != DONE {
            break refusal;
        }
        let bob = node.connect("bob").await;
        run(&bob, "BEGIN; CREATE TEMP TABLE own (a int); SELECT 1").await;
        holders.push(bob);
        run(&node.eve, "DROP TABLE t0, t1, t2, t3, t4, t5, t6, t7").await;
    };
    assert_eq!(refusal, "53200");
    run(&node.root, "CREATE TABLE more (a int)").await;
    for bob in &holders {
        run(bob, "ROLLBACK; SELECT 1").await;
    }
    run(&node.eve, &copy(8)).await;
}

#[tokio::test]
async fn a_cancel_request_stops_the_encoding_of_a_row() {
    let node = Node::start("defaults-encoding").await;
    let row = "SELECT array_fill(1.5::float8, ARRAY[20000]), pg_cancel_backend(pg_backend_pid())";
    assert_eq!(code(&node.eve, row).await, "57014");
    assert_eq!(count(&node.eve, "SELECT 1::int8").await, 1);
}

#[tokio::test]
async fn a_sort_of_large_batches_spills() {
    let node = Node::start("defaults-sort").await;
    // These batches are too large to compute beside the sort, to sort, and to merge.
    for (rows, repeats) in [(3000, 1800), (1024, 2800), (12000, 900)] {
        let sort = format!(
            "SELECT count(*) FROM (SELECT repeat((10000 + g)::text, {repeats}) v \
             FROM generate_series(1, {rows}) g ORDER BY 1 DESC OFFSET 10) s WHERE v <> ''"
        );
        assert_eq!(count(&node.root, &sort).await, rows - 10);
    }
}

#[tokio::test]
async fn an_owner_stores_no_more_than_its_limit() {
    let node = Node::start("defaults-stored").await;
    let shown = "SELECT count(*) FROM ndb_budgets WHERE role_name = 'eve' AND is_default AND value <> 'unlimited'";
    assert_eq!(count(&node.root, shown).await, 4);
    run(
        &node.root,
        "ALTER ROLE eve BUDGET (stored_bytes = '1MB'); ALTER ROLE eve CREATEROLE",
    )
    .await;
    run(&node.eve, "CREATE USER child; CREATE TABLE t (id int PRIMARY KEY, v text); GRANT ALL ON t TO bob; GRANT USAGE ON SCHEMA eve TO bob").await;
    let (child, bob) = (node.connect("child").await, node.connect("bob").await);
    let text = "repeat('x', 200000)";
    for (client, setup, write, cleanup) in [
        (
            &bob,
            "",
            format!("INSERT INTO eve.t VALUES (#, {text})"),
            "DELETE FROM eve.t",
        ),
        (
            &bob,
            "INSERT INTO eve.t SELECT generate_series(0, 19)",
            format!("UPDATE eve.t SET v = {text} WHERE id = #"),
            "TRUNCATE eve.t",
        ),
        (
            &child,
            "",
            format!("CREATE TEMP TABLE t# AS SELECT {text}"),
            "DISCARD TEMP",
        ),
        (
            &child,
            "BEGIN; CREATE TEMP TABLE u (v text)",
            format!("INSERT INTO u VALUES ({text})"),
            "ROLLBACK",
        ),
    ] {
        run(client, setup).await;
        let (refusal, at) =
            first_refusal(client, 20, |at| write.replace('#', &at.to_string())).await;
        assert!(
            refusal == DISK_FULL && (2..=7).contains(&at),
            "{write}: {refusal} at {at}"
        );
        run(client, cleanup).await;
    }
    run(
        &node.root,
        "ALTER ROLE child BUDGET (stored_bytes = 'unlimited')",
    )
    .await;
    let child = node.connect("child").await;
    run(
        &child,
        &format!("CREATE TEMP TABLE t AS SELECT {text} FROM generate_series(1, 10)"),
    )
    .await;
}

#[tokio::test]
async fn index_entries_count_against_every_limit() {
    let node = Node::start("defaults-indexes").await;
    // The rows take 100 kB, and so do their entries in each index.
    let rows = "INSERT INTO t SELECT g, repeat('x', 2000) FROM generate_series(1, 50) g";
    let (one, many) = (
        "CREATE INDEX ON t (v, id);",
        "CREATE INDEX ON t (v, id);".repeat(20),
    );
    let update = "UPDATE t SET v = repeat('x', 2000)";
    for (object, limit, refusal) in [
        ("ROLE eve", "stored_bytes", DISK_FULL),
        ("DATABASE nodedb", "size", DISK_FULL),
        ("ROLE eve", "transaction_bytes", "53N01"),
    ] {
        run(
            &node.root,
            &format!("ALTER {object} BUDGET ({limit} = '1MB')"),
        )
        .await;
        let eve = node.connect("eve").await;
        run(&eve, "CREATE TABLE t (id int PRIMARY KEY, v text)").await;
        let mut cases = vec![
            (format!("{one} {rows}"), DONE),
            (format!("{many} {rows}"), refusal),
        ];
        if refusal == DISK_FULL {
            cases.push((format!("{rows}; {many}"), refusal));
        }
        for (statements, outcome) in cases {
            run(&eve, "BEGIN").await;
            assert_eq!(
                code(&eve, &statements).await,
                outcome,
                "{limit}: {statements}"
            );
            run(&eve, "ROLLBACK").await;
        }
        run(&node.root, &format!("ALTER {object} BUDGET DEFAULT")).await;
        run(&eve, &many).await;
        run(&eve, "INSERT INTO t SELECT generate_series(101, 150)").await;
        run(
            &node.root,
            &format!("ALTER {object} BUDGET ({limit} = '1MB')"),
        )
        .await;
        let eve = node.connect("eve").await;
        assert_eq!(code(&eve, rows).await, refusal, "{limit}");
        assert_eq!(code(&eve, update).await, refusal, "{limit}");
        run(
            &node.root,
            &format!("DROP TABLE eve.t; ALTER {object} BUDGET DEFAULT"),
        )
        .await;
    }
}

#[tokio::test]
async fn a_dropped_table_counts_while_it_can_be_read() {
    let node = Node::start("defaults-dropped").await;
    run(&node.root, "ALTER ROLE eve BUDGET (stored_bytes = '16MB')").await;
    // A cursor reads a smaller table to its end at once, and then no longer holds it. These rows compress badly.
    let fill = "INSERT INTO t SELECT (SELECT string_agg(md5(i::text), '') FROM generate_series(1, 3125) i) \
                FROM generate_series(1, 50)";
    let (mut readers, mut outcome) = (Vec::new(), DONE.to_owned());
    while outcome == DONE && readers.len() < 12 {
        run(&node.eve, "CREATE TABLE t (v text)").await;
        outcome = code(&node.eve, fill).await;
        let reader = node.connect("eve").await;
        run(
            &reader,
            "BEGIN ISOLATION LEVEL REPEATABLE READ; DECLARE c CURSOR FOR TABLE t; FETCH c",
        )
        .await;
        readers.push(reader);
        run(&node.eve, "DROP TABLE t").await;
    }
    assert_eq!(outcome, DISK_FULL);
}

#[tokio::test]
async fn a_quota_covers_replies_definitions_and_the_audit_log() {
    let node = Node::start("defaults-quota").await;
    run(&node.root, "ALTER DATABASE nodedb BUDGET (size = '1MB')").await;
    let comment = |at| {
        format!(
            "CREATE SEQUENCE s{at}; COMMENT ON SEQUENCE s{at} IS '{}'",
            "x".repeat(100_000)
        )
    };
    let (refusal, at) = first_refusal(&node.eve, 20, comment).await;
    assert!(refusal == DISK_FULL && at > 2, "{refusal} at {at}");
    // One more fits if the definitions are counted while a statement commits.
    for at in 1..at {
        run(&node.eve, &format!("DROP SEQUENCE s{at}")).await;
    }
    let used = "SELECT used_bytes FROM ndb_database_budgets";
    while count(&node.root, used).await > 600_000 {}

    let mut statuses = Vec::new();
    for key in 0..6 {
        let headers = format!("{SQL}Idempotency-Key: {key}\r\n");
        let reply = request(
            &node.server,
            "POST /v1/query",
            &headers,
            b"SELECT repeat('x', 200000)",
        )
        .await;
        statuses.push(reply.status);
    }
    assert_eq!([statuses[0], statuses[5]], [200, 507]);
    if !is_full() {
        return;
    }

    run(&node.root, "ALTER DATABASE nodedb BUDGET (size = '1kB')").await;
    let setting = format!("ALTER ROLE eve SET a.b = '{}';", "x".repeat(2000));
    let (refusal, _) = first_refusal(&node.eve, 40, |_| {
        format!("BEGIN; {} COMMIT", setting.repeat(20))
    })
    .await;
    assert_eq!(refusal, DISK_FULL);
}

#[tokio::test]
async fn created_roles_use_the_budget_of_their_creator() {
    let node = Node::start("defaults-created").await;
    run(&node.root, "ALTER ROLE eve CREATEROLE; ALTER ROLE eve BUDGET (sessions = 1, definition_bytes = '100kB')").await;
    run(&node.eve, "CREATE USER child CREATEROLE").await;
    let child = node.connect("child").await;
    run(&child, "CREATE USER grandchild").await;
    assert!(
        crate::users::postgres(node.server.pg, "grandchild", "")
            .await
            .is_err()
    );
    assert_eq!(code(&child, "DROP ROLE eve").await, "42501");
    let (refusal, _) = first_refusal(&child, 100, |at| format!("CREATE ROLE r{at}")).await;
    assert_eq!(refusal, "54000");
}

#[tokio::test]
async fn plain_sessions_leave_the_budget_of_restricted_ones() {
    let node = Node::start("defaults-restricted").await;
    let token = node
        .root
        .query_one("CREATE TOKEN t FOR eve VALID FOR '1 day' RESTRICTED", &[])
        .await;
    let token: String = token.expect("a token").get(0);
    let mut sessions = Vec::new();
    // That is the default of `sessions` for restricted ones.
    for _ in 0..64 {
        sessions.push(node.connect("eve").await);
    }
    let headers = format!("{SQL}Authorization: Bearer {token}\r\n");
    let reply = request(&node.server, "POST /v1/query", &headers, b"SELECT 1").await;
    assert_eq!(reply.status, 200);
}

#[tokio::test]
async fn ids_wrap_around_and_oids_stay_distinct() {
    if !is_full() {
        return;
    }
    let folder = Folder::new("defaults-ids");
    let start = |fault| {
        let mut command = serving(folder.path(), &["--shards", "4", "--cores", "1"]);
        Server::launch(
            command
                .env("NODEDB_TEST_FAULT", fault)
                .stderr(Stdio::null()),
        )
        .expect("starts")
    };
    let define = |at| {
        format!(
            "CREATE TYPE e{at} AS ENUM ('a', 'b'); CREATE ROLE r{at};
            CREATE TABLE t{at} (id serial PRIMARY KEY, v int UNIQUE CHECK (v > 0), e e{at} DEFAULT 'b');
            CREATE VIEW v{at} AS TABLE t{at}; INSERT INTO t{at} (v) VALUES ({at} + 1)"
        )
    };
    for (fault, numbers) in [("", 0..2), ("few_ids", 2..5), ("", 5..6)] {
        let server = start(fault);
        let root = server.connect().await;
        for at in numbers.clone() {
            run(&root, &define(at)).await;
        }
        for at in 0..numbers.end {
            let read = format!(
                "SELECT v::int8 FROM v{at} WHERE id = 1 AND e = 'b' AND 't{at}'::regclass::oid::regclass::text = 't{at}'"
            );
            assert_eq!(count(&root, &read).await, at + 1);
        }
        for table in ["class", "type", "constraint", "attrdef", "enum", "roles"] {
            let repeated = format!("SELECT count(*) - count(DISTINCT oid) FROM pg_{table}");
            assert_eq!(count(&root, &repeated).await, 0, "{table}");
        }
        server.kill();
    }
}
