//! An index that fails after a row is logged becomes invalid. The node goes on, starts again and loses no row (N1).
//!
//! `NODEDB_TEST_FAULT` makes every index fail at an update of its columns. Each index here has columns of its own, so
//! the methods fail in turn. Only a debug build has that fault.
#![cfg(debug_assertions)]

use std::path::Path;
use std::process::Command;

use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::cluster::{reserve_processor, until};
use crate::http::{JSON, request};
use crate::load::rows;
use crate::server::{Folder, Server, address, serving};

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, b int, c int, d int, j jsonb, l tsvector, body text, \
     e vector(2), at geometry, u int); \
     INSERT INTO t SELECT n, n, n, n, jsonb_build_object('n', n), to_tsvector('simple', 'old'), 'old', \
     ('[' || n || ',0]')::vector, ST_MakePoint(n, 0), n FROM generate_series(1, 50) n";

/// An index, an update of row 1 that it fails at, and the end of a query that then finds only this row.
struct Case {
    name: &'static str,
    definition: &'static str,
    update: &'static str,
    query: &'static str,
}

const fn case([name, definition, update, query]: [&'static str; 4]) -> Case {
    Case {
        name,
        definition,
        update,
        query,
    }
}

const CASES: [Case; 7] = [
    case(["by_btree", "btree (b)", "b = -1", "WHERE b < 0"]),
    case(["by_two", "btree (c, d)", "c = -1", "WHERE c = -1 AND d = 1"]),
    case(["by_gin", "gin (j)", "j = '[7]'", "WHERE j @> '7'"]),
    case(["by_gist", "gist (l)", "l = 'fresh'", "WHERE l @@ 'fresh'"]),
    case([
        "by_fulltext",
        "fulltext (body)",
        "body = 'fresh'",
        "WHERE text_match(body, 'fresh')",
    ]),
    case([
        "by_hnsw",
        "hnsw (e vector_l2_ops)",
        "e = '[900,0]'",
        "ORDER BY e <-> '[999,0]' LIMIT 1",
    ]),
    case([
        "by_rtree",
        "rtree (at)",
        "at = ST_MakePoint(900, 0)",
        "WHERE ST_DWithin(at, ST_MakePoint(900, 0), 1)",
    ]),
];

/// The first column of the rows.
async fn column(client: &Client, sql: &str) -> Vec<String> {
    let rows = rows(client, sql).await.into_iter();
    rows.filter_map(|row| row.into_iter().next()?).collect()
}

async fn is_refused(client: &Client, sql: &str, index: &str) {
    let error = client.simple_query(sql).await.expect_err(sql);
    let error = error.as_db_error().expect("the server answers");
    assert_eq!(
        error.code(),
        &SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
        "{error:?}"
    );
    assert_eq!(error.message(), format!("index \"{index}\" is invalid"));
}

async fn create(client: &Client) {
    client.batch_execute(TABLE).await.expect("a table");
    for Case {
        name, definition, ..
    } in &CASES
    {
        rows(
            client,
            &format!("CREATE INDEX {name} ON t USING {definition}"),
        )
        .await;
    }
    // Without a snapshot, a start would build the indexes from the rows and not meet the fault.
    rows(client, "CHECKPOINT").await;
}

impl Case {
    async fn fail(&self, client: &Client) {
        rows(
            client,
            &format!("UPDATE t SET {} WHERE id = 1", self.update),
        )
        .await;
    }

    /// Checks the answer of the query, and all that shows the state of the index.
    async fn check(&self, client: &Client, is_valid: bool) {
        let (name, query) = (self.name, format!("SELECT id FROM t {}", self.query));
        if is_valid || name != "by_fulltext" {
            assert_eq!(column(client, &query).await, ["1"], "{name}");
            let plan = column(client, &format!("EXPLAIN {query}")).await.concat();
            assert_eq!(plan.contains(name), is_valid, "{plan}");
        } else {
            is_refused(client, &query, name).await;
        }
        let shown =
            format!("SELECT indisvalid::text FROM pg_index WHERE indexrelid = '{name}'::regclass");
        assert_eq!(
            column(client, &shown).await,
            [is_valid.to_string()],
            "{name}"
        );
        let findings = rows(client, "CHECK COLLECTION t").await;
        let is_named = findings.iter().any(|row| row[1].as_deref() == Some(name));
        assert_eq!(is_named, !is_valid, "{findings:?}");
        assert_eq!(column(client, "SELECT count(*) FROM t").await, ["50"]);
    }

    async fn repair(&self, client: &Client) {
        rows(client, &format!("REINDEX INDEX {}", self.name)).await;
        self.check(client, true).await;
    }
}

fn start(data: &Path, fault: &str, options: &[&str]) -> Server {
    let mut command = serving(data, options);
    command.env("NODEDB_TEST_FAULT", fault);
    command.arg("--log-file").arg(data.with_extension("log"));
    Server::launch(&mut command).expect("the node starts")
}

const SINGLE: [&str; 4] = ["--shards", "4", "--cores", "2"];

#[tokio::test]
async fn a_node_outlives_a_failure_of_each_index_method() {
    for fault in ["index_fails", "index_panics"] {
        let folder = Folder::new("invalid");
        let data = folder.path().join("data");
        let mut server = start(&data, fault, &SINGLE);
        create(&server.connect().await).await;
        for case in &CASES {
            let client = server.connect().await;
            case.fail(&client).await;
            case.check(&client, false).await;
            // Either the checkpoint after the failure has ended, or the replay fails again.
            if fault == "index_fails" {
                server.kill();
                server = start(&data, fault, &SINGLE);
                case.check(&server.connect().await, false).await;
            }
        }
        rows(&server.connect().await, "CHECKPOINT").await;
        server.kill();

        // The checkpoint has the state, whatever the number of cores.
        let server = start(&data, "", &["--cores", "1"]);
        let client = server.connect().await;
        for case in &CASES {
            case.check(&client, false).await;
            case.repair(&client).await;
        }
        assert!(server.terminate().success());
        let log = std::fs::read_to_string(data.with_extension("log")).expect("a log");
        for Case { name, .. } in &CASES {
            let names_it = |line: &str| line.contains("an index is invalid") && line.contains(name);
            assert!(log.lines().any(names_it), "{name}: {log}");
        }
    }
}

#[tokio::test]
async fn an_invalid_unique_index_refuses_new_values_and_stays_in_dumps() {
    let folder = Folder::new("invalid-unique");
    let server = start(&folder.path().join("data"), "index_fails:btree", &SINGLE);
    let client = server.connect().await;
    client.batch_execute(TABLE).await.expect("a table");
    rows(&client, "CREATE UNIQUE INDEX once ON t (u)").await;
    rows(&client, "UPDATE t SET u = -1 WHERE id = 1").await;
    // A write that was planned with the index is planned again.
    rows(&client, "BEGIN; UPDATE t SET b = 0 WHERE u < 0; COMMIT").await;
    assert_eq!(column(&client, "SELECT id FROM t WHERE b = 0").await, ["1"]);
    let insert = "INSERT INTO t (id, u) VALUES (51, 51)";
    is_refused(&client, insert, "once").await;
    is_refused(
        &client,
        &format!("{insert} ON CONFLICT (u) DO NOTHING"),
        "once",
    )
    .await;
    is_refused(&client, "UPDATE t SET u = 99 WHERE id = 2", "once").await;
    rows(&client, "DELETE FROM t WHERE u = 2").await;
    rows(&client, "ALTER INDEX once RENAME TO still").await;
    is_refused(&client, insert, "still").await;

    let url = format!("postgres://test@{}/nodedb", server.pg);
    let mut dump = Command::new(env!("CARGO_BIN_EXE_ndb"));
    let dump = dump.args(["dump", "--url", &url]).output();
    let dump = dump.expect("the binary runs");
    let text = String::from_utf8_lossy(&dump.stdout);
    assert!(text.contains("CREATE UNIQUE INDEX still"), "{dump:?}");

    rows(&client, "REINDEX TABLE t").await;
    rows(&client, insert).await;
    assert!(rows(&client, "CHECK COLLECTION t").await.is_empty());
}

#[tokio::test]
async fn pushes_triggers_and_pg_dump_lose_nothing_to_an_invalid_index() {
    let folder = Folder::new("invalid-waiting");
    let server = start(&folder.path().join("data"), "index_fails:btree", &SINGLE);
    let client = server.connect().await;
    for sql in [
        "CREATE TABLE t (id int PRIMARY KEY, u int CONSTRAINT once UNIQUE) WITH (sync = true)",
        "CREATE TABLE source (id int PRIMARY KEY)",
        "CREATE FUNCTION fill() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN INSERT INTO t VALUES (NEW.id, NEW.id); RETURN NULL; END $$",
        "CREATE TRIGGER copying AFTER INSERT ON source FOR EACH ROW ASYNC EXECUTE FUNCTION fill()",
        "INSERT INTO t VALUES (1, 1)",
        "UPDATE t SET u = -1 WHERE id = 1",
    ] {
        rows(&client, sql).await;
    }
    // The core reports the failure to the control plane, and the reply to the update can arrive first.
    let valid = "SELECT indisvalid FROM pg_index WHERE indexrelid = 'once'::regclass";
    until(&server, valid, "f").await;
    is_refused(&client, "INSERT INTO t VALUES (2, 2)", "once").await;
    let change = br#"{"replica": "r", "changes": [{"number": 1, "table": "t", "op": "insert",
        "key": {"id": 2}, "set": {"u": 2}, "time_us": 1700000000000000}]}"#;
    let push = || request(&server, "POST /v1/sync/push", JSON, change);
    assert_eq!(push().await.json()["code"], "55000");
    rows(&client, "INSERT INTO source VALUES (3)").await;
    // More failures than make a dead letter.
    let failed = "SELECT failures > 5 FROM ndb_consumers";
    until(&server, failed, "t").await;

    let url = format!("postgres://test@{}/nodedb", server.pg);
    let dumped = std::process::Command::new("pg_dump").arg(url).output();
    let said = crate::import::text(&dumped.expect("pg_dump runs").stderr);
    assert!(
        said.contains("ERROR:  pg_dump leaves out the invalid indexes"),
        "{said}"
    );

    rows(&client, "REINDEX TABLE t").await;
    assert_eq!(push().await.json()["applied"], 1);
    until(&server, "SELECT count(*) FROM t", "3").await;
}

#[tokio::test]
async fn a_cluster_outlives_a_failure_of_each_index_method() {
    let _processor = reserve_processor().await;
    let folder = Folder::new("invalid-cluster");
    let data = |node: usize| folder.path().join(format!("node{node}"));
    let member = |node: usize, more: &[&str]| {
        let options = [&["--cluster-port", "0", "--cores", "1"], more].concat();
        start(&data(node), "index_fails", &options)
    };
    let single = start(&data(0), "", &SINGLE);
    create(&single.connect().await).await;
    single.kill();
    let mut init = Command::new(env!("CARGO_BIN_EXE_ndb"));
    let init = init
        .args(["cluster", "init", "--data-dir"])
        .arg(data(0))
        .output();
    let token = String::from_utf8(init.expect("the binary runs").stdout).expect("a token");
    let mut nodes = vec![member(0, &[])];
    let peer = address(&nodes[0].ready, "peer=").to_string();
    nodes.extend([1, 2].map(|node| member(node, &["--join", &peer, "--join-token", token.trim()])));
    let healthy = "SELECT count(*) FROM ndb_nodes WHERE role <> 'learner' AND problem IS NULL";
    until(&nodes[2], healthy, "3").await;

    let client = nodes[0].connect().await;
    for case in &CASES {
        case.fail(&client).await;
        case.check(&client, false).await;
    }
    // The leader is among them, so a node that has failed as a follower takes over.
    for node in 0..3 {
        nodes.remove(node).kill();
        nodes.insert(node, member(node, &[]));
        until(&nodes[node], healthy, "3").await;
    }
    let client = nodes[0].connect().await;
    for case in &CASES {
        case.check(&client, false).await;
        case.repair(&client).await;
    }
    assert!(rows(&client, "CHECK CLUSTER").await.is_empty());

    // The followers have built the new indexes too.
    let leader = column(&client, "SELECT id FROM ndb_nodes WHERE role = 'leader'").await;
    nodes
        .remove(leader[0].parse::<usize>().expect("a number") - 1)
        .kill();
    until(&nodes[0], "SELECT 1", "1").await;
    let client = nodes[0].connect().await;
    for case in &CASES {
        case.check(&client, true).await;
    }
}
