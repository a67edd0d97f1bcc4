//! Nodes that pull from each other over HTTP end with the same rows (M1 to M4).

use std::path::Path;

use futures::SinkExt;
use serde_json::json;
use tokio_postgres::Client;

use crate::damage::ndb;
use crate::http::{JSON, request};
use crate::server::{Folder, HANG_MAX, Server, Start};
use crate::streams::texts;

const NOTES: &str = "CREATE TABLE notes (id int PRIMARY KEY, a text, b text, n bigint DEFAULT 0) \
    WITH (sync = 'peers', sync_counters = 'n')";
const ROWS: &str = "SELECT string_agg(t::text, ' ' ORDER BY id) FROM notes t";
const ERROR: &str = "SELECT last_error FROM ndb_peers";

struct Node {
    server: Server,
    client: Client,
}

impl Node {
    async fn start(data: &Path, cores: u32) -> Node {
        let server = Server::start(data, Start { cores, io: "auto" });
        let client = server.connect().await;
        Node { server, client }
    }

    async fn run(&self, sql: &str) {
        self.client.batch_execute(sql).await.expect(sql);
    }

    async fn value(&self, sql: &str) -> String {
        let mut rows = texts(&self.client, sql).await;
        rows.remove(0).remove(0).unwrap_or_default()
    }

    /// Repeats a query until `is_expected` accepts its value.
    async fn wait(&self, sql: &str, is_expected: impl Fn(&str) -> bool) {
        let mut last = String::new();
        let reached = tokio::time::timeout(HANG_MAX, async {
            loop {
                last = self.value(sql).await;
                if is_expected(&last) {
                    return;
                }
            }
        });
        assert!(reached.await.is_ok(), "{sql} gives {last}");
    }

    async fn wait_for(&self, sql: &str, expected: &str) {
        self.wait(sql, |value| value == expected).await;
    }

    async fn pull_from(&self, other: &Node, tables: &str) {
        let http = other.server.http;
        let create = format!(
            "DROP PEER IF EXISTS p; CREATE PEER p CONNECTION 'http://{http}' FOR TABLE {tables}"
        );
        self.run(&create).await;
    }
}

/// Two nodes with the same tables, which are not yet peers.
async fn pair(folder: &Folder, tables: &str) -> [Node; 2] {
    let a = Node::start(&folder.path().join("a"), 1).await;
    let b = Node::start(&folder.path().join("b"), 2).await;
    for node in [&a, &b] {
        node.run(tables).await;
    }
    [a, b]
}

async fn connect(a: &Node, b: &Node, tables: &str) {
    a.pull_from(b, tables).await;
    b.pull_from(a, tables).await;
}

#[tokio::test]
async fn concurrent_writes_merge_and_their_losers_are_listed() {
    let folder = Folder::new("peers-merge");
    let [a, b] = pair(&folder, NOTES).await;
    a.run("INSERT INTO notes SELECT n, 'a', 'b', n FROM generate_series(1, 4) n")
        .await;
    b.pull_from(&a, "notes").await;
    b.wait_for("SELECT count(*) FROM notes", "4").await;
    b.run("DROP PEER p").await;
    a.run("UPDATE notes SET a = 'first', n = n + 10 WHERE id < 3; DELETE FROM notes WHERE id = 3")
        .await;
    b.run("UPDATE notes SET a = 'second', n = n + 100 WHERE id = 1; UPDATE notes SET b = 'x' WHERE id IN (2, 3)").await;
    b.run("UPDATE notes SET id = 5 WHERE id = 4").await;
    let expected = "(1,second,b,111) (2,first,x,12) (5,a,b,4)";
    a.pull_from(&b, "notes").await;
    a.wait_for(ROWS, expected).await;
    let lost = "SELECT string_agg(concat_ws(' ', key ->> 'id', column_name, value, reason), ', ' ORDER BY key) \
        FROM ndb_sync_conflicts";
    assert_eq!(
        a.value(lost).await,
        r#"1 a "first" overwritten, 3 b "x" deleted"#
    );
    b.pull_from(&a, "notes").await;
    b.wait_for(ROWS, expected).await;
    assert_eq!(b.value(lost).await, r#"3 b "x" deleted"#);

    // After a restart, equal nodes exchange no rows.
    a.server.kill();
    let a = Node::start(&folder.path().join("a"), 4).await;
    let state = "SELECT concat_ws(' ', path, rows_received, last_error) FROM ndb_peers";
    a.wait_for("SELECT synced_at IS NOT NULL FROM ndb_peers", "t")
        .await;
    assert_eq!(a.value(state).await, "http 0");
    b.run("INSERT INTO notes VALUES (3, 'again')").await;
    a.wait_for("SELECT max(a) FROM notes WHERE id = 3", "again")
        .await;
}

#[tokio::test]
async fn every_way_to_write_is_stamped_and_merged_rows_are_ordinary_ones() {
    let folder = Folder::new("peers-paths");
    let tables = "CREATE TYPE mood AS ENUM ('calm', 'glad'); CREATE TABLE log (id int);
        CREATE TABLE notes (id int, k char(3) DEFAULT 'k', a text, j jsonb, m mood[], f float8, n numeric DEFAULT 0,
            size int GENERATED ALWAYS AS (length(a)) STORED, PRIMARY KEY (id, k)) WITH (sync = 'peers', sync_counters = 'n');
        CREATE TABLE tags (id int PRIMARY KEY, note int, k char(3) DEFAULT 'k',
            FOREIGN KEY (note, k) REFERENCES notes ON DELETE CASCADE) WITH (sync = 'peers', engine = columnar);
        CREATE INDEX ON notes (f);
        CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (NEW.id); RETURN NULL; END';
        CREATE FUNCTION remove(int) RETURNS int LANGUAGE sql AS 'DELETE FROM notes WHERE id = $1 RETURNING id';
        CREATE TRIGGER at_once AFTER INSERT ON tags FOR EACH ROW EXECUTE FUNCTION noted();
        CREATE TRIGGER later AFTER UPDATE ON tags FOR EACH ROW ASYNC EXECUTE FUNCTION noted()";
    let [a, b] = pair(&folder, tables).await;
    b.run("CREATE CHANGE STREAM changes ON tags").await;
    connect(&a, &b, "notes, tags").await;
    let rows = String::from_iter((1..=1500).map(|id| format!("{id}\t{}\n", "x".repeat(id))));
    let copy = a
        .client
        .copy_in("COPY notes (id, a) FROM STDIN")
        .await
        .expect("a copy");
    let mut copy = std::pin::pin!(copy);
    copy.send(bytes::Bytes::from(rows)).await.expect("rows");
    copy.finish().await.expect("a commit");
    let all = "SELECT concat(md5(string_agg(t::text, '' ORDER BY id)), (SELECT array_agg(t ORDER BY id) FROM tags t)) FROM notes t";
    for sql in [
        "INSERT INTO tags VALUES (1, 1), (2, 2); DELETE FROM notes WHERE id > 20",
        "UPDATE notes SET j = '{\"a\": [1.50]}', m = '{glad,NULL}', f = 0.1, n = n + 0.25 WHERE id < 4",
        "INSERT INTO notes (id, a) VALUES (4, repeat('y', 600000)), (30, NULL) ON CONFLICT (id, k) DO UPDATE SET a = excluded.a",
        "MERGE INTO notes USING (VALUES (5), (31)) v (i) ON id = i WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (i)",
        "WITH gone AS (DELETE FROM notes WHERE id = 6 RETURNING id) INSERT INTO notes SELECT id FROM gone",
        "INSERT INTO notes VALUES (40), (41) RETURNING remove(40)",
        "BEGIN; SAVEPOINT s; UPDATE notes SET n = 9; ROLLBACK TO s; DELETE FROM notes WHERE id = 1; COMMIT",
        "UPDATE tags SET note = 3",
    ] {
        a.run(sql).await;
        b.wait_for(all, &a.value(all).await).await;
    }
    b.wait_for("SELECT array_agg(id) FROM log", "{2}").await;
    let events = "SELECT count(*) FROM ndb_stream('changes', 0)";
    assert_eq!(b.value(events).await, "4");
    assert_eq!(
        b.value("SELECT count(*) FROM notes WHERE f = 0.1").await,
        "2"
    );
    assert!(texts(&b.client, "CHECK COLLECTION notes").await.is_empty());
    assert_eq!(a.value("SELECT rows_merged FROM ndb_peers").await, "0");
}

#[tokio::test]
async fn busy_peers_count_every_addition_and_show_whole_transactions() {
    let folder = Folder::new("peers-busy");
    let [a, b] = pair(&folder, NOTES).await;
    connect(&a, &b, "notes").await;
    let add = |id: usize, amount: i32| {
        format!(
            "INSERT INTO notes (id, n) VALUES ({id}, {amount}) ON CONFLICT (id) DO UPDATE SET n = notes.n + excluded.n"
        )
    };
    let transfer = async |node: &Node| {
        // The client then finds a cycle with a merge before that gives up.
        node.run("SET deadlock_timeout = '20ms'").await;
        for round in 0..60 {
            node.run(&format!(
                "BEGIN; {}; {}; COMMIT",
                add(1 + round % 3, 1),
                add(0, -1)
            ))
            .await;
            assert_eq!(node.value("SELECT sum(n) FROM notes").await, "0");
        }
    };
    tokio::join!(transfer(&a), transfer(&b));
    for node in [&a, &b] {
        node.wait_for(ROWS, "(0,,,-120) (1,,,40) (2,,,40) (3,,,40)")
            .await;
    }
}

#[tokio::test]
async fn peers_migrate_at_different_times() {
    let folder = Folder::new("peers-migrate");
    let [a, b] = pair(&folder, NOTES).await;
    let more =
        "CREATE TABLE more (id int PRIMARY KEY) WITH (sync = 'peers'); ALTER PEER p ADD TABLE more";
    connect(&a, &b, "notes").await;
    a.run(more).await;
    a.wait_for(
        ERROR,
        "table \"more\" is left out: the peer does not share it",
    )
    .await;
    a.run("ALTER TABLE notes ADD c int DEFAULT 1; INSERT INTO notes VALUES (1, 'a', 'b', 1, 7); INSERT INTO more VALUES (1)").await;
    b.wait_for(ROWS, "(1,a,b,1)").await;
    b.run("INSERT INTO notes VALUES (2); UPDATE notes SET a = 'z' WHERE id = 1")
        .await;
    a.wait_for(ROWS, "(1,z,b,1,7) (2,,,0,1)").await;
    b.run("ALTER TABLE notes ADD c int DEFAULT 1 CHECK (c < 5)")
        .await;
    b.wait(ERROR, |text| {
        text.contains("table \"notes\"") && text.ends_with("(23514)")
    })
    .await;
    b.run(more).await;
    b.run("ALTER TABLE notes DROP CONSTRAINT notes_c_check")
        .await;
    b.wait_for(ROWS, "(1,z,b,1,7) (2,,,0,1)").await;
    b.wait_for("SELECT count(*) FROM more", "1").await;
    for node in [&a, &b] {
        node.wait_for(ERROR, "").await;
    }
    // A column that is added again can get its values back, and its counter counts on.
    b.run("ALTER TABLE notes DROP n, DROP a; ALTER TABLE notes ADD a text, ADD n bigint DEFAULT 0")
        .await;
    b.run("ALTER TABLE notes SET (sync_counters = 'n'); UPDATE notes SET n = n + 2")
        .await;
    b.wait(ERROR, |text| text.starts_with("column \"a\"")).await;
    assert_eq!(b.value("SELECT count(a) FROM notes").await, "0");
    b.run("ALTER TABLE notes RESET (sync_columns)").await;
    for node in [&a, &b] {
        node.wait_for("SELECT concat(a, n) FROM notes WHERE id = 1", "z3")
            .await;
    }
}

#[tokio::test]
async fn a_name_that_passes_to_another_column_carries_no_values_along() {
    let folder = Folder::new("peers-names");
    let [mut a, b] = pair(&folder, NOTES).await;
    connect(&a, &b, "notes").await;
    for (id, migration, expected) in [
        (
            1,
            "ALTER TABLE notes RENAME a TO c; ALTER TABLE notes RENAME b TO a; ALTER TABLE notes RENAME c TO b",
            "second first",
        ),
        (
            2,
            "ALTER TABLE notes RENAME a TO old; ALTER TABLE notes ADD a text",
            "second",
        ),
        (
            3,
            "ALTER TABLE notes DROP b, ADD b text, ALTER id SET DEFAULT 0",
            "first",
        ),
    ] {
        a.run(&format!(
            "INSERT INTO notes (id, a, b) VALUES ({id}, 'first', 'second')"
        ))
        .await;
        let row = format!("SELECT max(concat_ws(' ', a, b)) FROM notes WHERE id = {id}");
        b.wait_for(&row, "first second").await;
        a.run(migration).await;
        b.wait(ERROR, |text| text.starts_with("column")).await;
        if id == 2 {
            a.server.kill();
            a = Node::start(&folder.path().join("a"), 1).await;
            b.pull_from(&a, "notes").await;
        }
        b.run(&format!("UPDATE notes SET n = 1 WHERE id = {id}"))
            .await;
        a.wait_for(&format!("SELECT n FROM notes WHERE id = {id}"), "1")
            .await;
        assert_eq!(a.value(&row).await, expected);
        b.run(migration).await;
        for node in [&a, &b] {
            node.wait_for(ERROR, "").await;
            assert_eq!(node.value(&row).await, expected);
        }
    }
}

#[tokio::test]
async fn a_deletion_spares_an_insert_that_it_has_not_seen() {
    let folder = Folder::new("peers-unseen");
    let [a, b] = pair(&folder, NOTES).await;
    b.run("ALTER TABLE notes ADD c text; INSERT INTO notes VALUES (1, 'earlier', '', 1, 'own')")
        .await;
    a.run("INSERT INTO notes SELECT id, 'gone', '', 10 FROM generate_series(1, 3) id; DELETE FROM notes").await;
    a.run("INSERT INTO notes VALUES (3, NULL, NULL, 100)").await;
    b.run("INSERT INTO notes VALUES (2, 'later', '', 1), (3, 'later', '', 1)")
        .await;
    connect(&a, &b, "notes").await;
    let all = "SELECT string_agg(concat_ws(' ', id, a, n), ', ' ORDER BY id) FROM notes";
    for node in [&a, &b] {
        node.wait_for(all, "1 earlier 1, 2 later 1, 3 later 101")
            .await;
    }
    assert_eq!(b.value("SELECT max(c) FROM notes").await, "own");
    a.run("DELETE FROM notes").await;
    b.wait_for(all, "").await;
}

#[tokio::test]
async fn a_tombstone_loses_its_key_and_still_deletes() {
    const KEY: &str = "Vb7Qx2LmT9kZr4WsJ1Hd";
    let folder = Folder::new("peers-erased");
    let table = "CREATE TABLE notes (id text PRIMARY KEY) WITH (sync = 'peers')";
    let [a, b] = pair(&folder, table).await;
    let c = Node::start(&folder.path().join("c"), 1).await;
    c.run(table).await;
    a.run(&format!(
        "INSERT INTO notes VALUES ('{KEY}'), ('again'), ('stays')"
    ))
    .await;
    b.pull_from(&a, "notes").await;
    b.wait_for("SELECT count(*) FROM notes", "3").await;
    b.run("DROP PEER p; INSERT INTO notes VALUES ('new')").await;
    a.run("DELETE FROM notes WHERE id <> 'stays'").await;
    let has_key = || {
        let mut grep = std::process::Command::new("grep");
        grep.args(["-rqsF", KEY]).arg(folder.path().join("a"));
        grep.status().expect("grep").success()
    };
    // The snapshot of a job can delay the erasure.
    for _ in 0..10 {
        if has_key() {
            a.run("VACUUM FULL").await;
        }
    }
    assert!(!has_key());
    a.run("INSERT INTO notes VALUES ('again')").await;
    // The stale rows do not return. The deletion reaches their node through one that has never had them.
    c.pull_from(&a, "notes").await;
    c.wait_for(ROWS, "(again) (stays)").await;
    a.pull_from(&b, "notes").await;
    for node in [&a, &c] {
        node.wait_for(ROWS, "(again) (new) (stays)").await;
    }
    b.pull_from(&c, "notes").await;
    b.wait_for(ROWS, "(again) (new) (stays)").await;

    a.run(
        "ALTER TABLE notes SET (sync_retention = '1 second'); DELETE FROM notes WHERE id = 'stays'",
    )
    .await;
    let table = json!({"schema": "public", "name": "notes", "key": [{"name": "id", "type": "text"}], "columns": [],
        "since": 1, "digests": "0".repeat(16)});
    let body = json!({"tables": [table]}).to_string();
    let pull = async || {
        request(&a.server, "POST /v1/sync/peer", JSON, body.as_bytes())
            .await
            .body
    };
    let is_erased = async { while pull().await.contains("stays") {} };
    tokio::time::timeout(HANG_MAX, is_erased)
        .await
        .expect("the job erases the key");
    assert!(pull().await.contains("again"));
}

#[tokio::test]
async fn increments_count_while_a_column_becomes_a_counter_in_turn() {
    let folder = Folder::new("peers-in-turn");
    let table = "CREATE TABLE notes (id int PRIMARY KEY, n bigint) WITH (sync = 'peers')";
    let [a, b] = pair(&folder, table).await;
    connect(&a, &b, "notes").await;
    a.run("INSERT INTO notes VALUES (1, 10), (2, 0)").await;
    b.wait_for(ROWS, "(1,10) (2,0)").await;
    let convert = "ALTER TABLE notes SET (sync_counters = 'n')";
    let add = "UPDATE notes SET n = n + 1";
    for (node, sql) in [
        (&a, convert),
        (&a, add),
        (&b, "UPDATE notes SET n = n + 100"),
        (&b, convert),
        (&b, add),
    ] {
        node.run(sql).await;
    }
    for node in [&a, &b] {
        node.wait_for(ROWS, "(1,112) (2,102)").await;
    }
}

#[tokio::test]
async fn a_table_that_was_written_without_the_option_is_not_shared_again_unasked() {
    let folder = Folder::new("peers-return");
    let [a, b] = pair(&folder, NOTES).await;
    let (leave, share) = (
        "ALTER TABLE notes RESET (sync)",
        "ALTER TABLE notes SET (sync = 'peers')",
    );
    a.run("INSERT INTO notes VALUES (1, 'shared')").await;
    for is_written in [false, true] {
        // No peer names the table in the second round.
        if !is_written {
            a.pull_from(&b, "notes").await;
        }
        a.run(leave).await;
        if is_written {
            a.run("UPDATE notes SET a = 'alone'").await;
            let error = a.client.batch_execute(share).await.expect_err(share);
            assert_eq!(error.code().map(|own| own.code()), Some("55000"));
            a.run(leave).await;
        }
        a.run(share).await;
    }
}

#[tokio::test]
async fn losses_are_listed_in_a_column_that_a_peer_has_lacked() {
    let folder = Folder::new("peers-lacked");
    let [a, b] = pair(&folder, NOTES).await;
    a.run("ALTER TABLE notes ADD c text; INSERT INTO notes (id, c) VALUES (1, 'one'), (2, NULL)")
        .await;
    b.pull_from(&a, "notes").await;
    b.wait_for("SELECT count(*) FROM notes", "2").await;
    b.run("DROP PEER p; DELETE FROM notes WHERE id = 2").await;
    a.run("UPDATE notes SET c = 'two' WHERE id = 2").await;
    a.pull_from(&b, "notes").await;
    let lost = "SELECT string_agg(concat(value, reason), ' ' ORDER BY key) FROM ndb_sync_conflicts";
    a.wait_for(lost, r#""two"deleted"#).await;
    b.run("ALTER TABLE notes ADD c text; UPDATE notes SET c = 'late'")
        .await;
    a.wait_for(lost, r#""one"overwritten "two"deleted"#).await;
}

#[tokio::test]
async fn neither_a_name_nor_a_large_loser_stops_a_merge() {
    let folder = Folder::new("peers-awkward");
    let [a, b] = pair(&folder, &NOTES.replace("notes", "excluded")).await;
    a.run("INSERT INTO excluded VALUES (1, repeat(chr(1), 3000000), '', 1000)")
        .await;
    b.run("INSERT INTO excluded VALUES (1, 'later', '')").await;
    a.pull_from(&b, "excluded").await;
    a.wait_for("SELECT max(reason) FROM ndb_sync_conflicts", "not kept")
        .await;
    b.pull_from(&a, "excluded").await;
    b.wait_for("SELECT n FROM excluded", "1000").await;
    // The sums stay while the column is no counter.
    a.run("ALTER TABLE excluded RESET (sync_counters); UPDATE excluded SET n = 0; UPDATE excluded SET n = 1000").await;
    a.run("ALTER TABLE excluded SET (sync_counters = 'n'); UPDATE excluded SET n = n + 1")
        .await;
    b.wait_for("SELECT concat(a, n) FROM excluded", "later1001")
        .await;
}

#[tokio::test]
async fn a_default_loses_to_a_value_from_before_the_option() {
    let folder = Folder::new("peers-default");
    let [a, b] = pair(&folder, "CREATE TABLE notes (id int PRIMARY KEY)").await;
    a.run("ALTER TABLE notes ADD state text; INSERT INTO notes VALUES (1, 'done'), (2, 'closed'), (3, NULL)").await;
    b.run("INSERT INTO notes VALUES (1)").await;
    for node in [&a, &b] {
        node.run("ALTER TABLE notes SET (sync = 'peers')").await;
    }
    connect(&a, &b, "notes").await;
    b.wait_for("SELECT count(*) FROM notes", "3").await;
    b.run("ALTER TABLE notes ADD state varchar(9) DEFAULT 'new'")
        .await;
    b.wait(ERROR, |text| text.starts_with("column \"state\""))
        .await;
    b.run("ALTER TABLE notes ALTER state TYPE text").await;
    b.wait_for(ROWS, "(1,done) (2,closed) (3,)").await;
}

#[tokio::test]
async fn the_default_of_a_new_counter_is_not_added_to_inserted_rows() {
    let folder = Folder::new("peers-credits");
    let [a, b] = pair(
        &folder,
        "CREATE TABLE notes (id int PRIMARY KEY) WITH (sync = 'peers')",
    )
    .await;
    let migration = "ALTER TABLE notes ADD n bigint DEFAULT 100, SET (sync_counters = 'n')";
    a.run(migration).await;
    a.run("INSERT INTO notes VALUES (1, DEFAULT), (2, 7), (3, 0)")
        .await;
    connect(&a, &b, "notes").await;
    b.wait_for("SELECT count(*) FROM notes", "3").await;
    b.run(&format!(
        "{migration}; UPDATE notes SET n = n + 1 WHERE id = 2"
    ))
    .await;
    for node in [&a, &b] {
        node.wait_for(ROWS, "(1,100) (2,8) (3,0)").await;
    }
}

#[tokio::test]
async fn a_restored_copy_is_a_new_writer_and_holds_its_peers() {
    let folder = Folder::new("peers-restore");
    let [a, b] = pair(&folder, NOTES).await;
    connect(&a, &b, "notes").await;
    let [backup, data] = ["backup", "copy"].map(|name| folder.path().join(name));
    let backup = backup.display().to_string();
    a.run("INSERT INTO notes (id, n) VALUES (1, 1)").await;
    a.run(&format!("BACKUP TO '{backup}'")).await;
    a.run("UPDATE notes SET n = n + 10").await;
    b.wait_for(ROWS, "(1,,,11)").await;
    let (is_good, said) = ndb(&["restore", &backup, "--data-dir"], &data);
    assert!(is_good, "{said}");
    let copy = Node::start(&data, 2).await;
    copy.run("UPDATE notes SET n = n + 100").await;
    b.pull_from(&copy, "notes").await;
    b.wait(ERROR, |text| text.contains("RESUME JOBS")).await;
    assert_eq!(copy.value(ROWS).await, "(1,,,101)");
    copy.run("RESUME JOBS").await;
    for node in [&a, &b, &copy] {
        node.wait_for(ROWS, "(1,,,111)").await;
    }
}

#[tokio::test]
async fn a_copy_of_the_files_is_a_new_writer() {
    let folder = Folder::new("peers-files");
    let [data, copy] = ["data", "copy"].map(|name| folder.path().join(name));
    let node = Node::start(&data, 1).await;
    node.run(&format!("{NOTES}; INSERT INTO notes (id, n) VALUES (1, 1)"))
        .await;
    node.server.kill();
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .args([&data, &copy])
        .status();
    assert!(copied.expect("cp").success());
    let (a, b) = (Node::start(&data, 1).await, Node::start(&copy, 1).await);
    a.run("UPDATE notes SET n = n + 10").await;
    b.run("UPDATE notes SET n = n + 100").await;
    a.pull_from(&b, "notes").await;
    a.wait_for(ROWS, "(1,,,111)").await;
}

#[tokio::test]
async fn a_node_that_is_rolled_back_in_place_loses_no_write() {
    let folder = Folder::new("peers-rollback");
    let [a, b] = pair(&folder, NOTES).await;
    let [data, snapshot] = ["a", "snapshot"].map(|name| folder.path().join(name));
    let shell = |script: &str| {
        let mut command = std::process::Command::new("sh");
        command.args(["-ec", script]).args([&data, &snapshot]);
        assert!(command.status().expect("sh").success());
    };
    a.run("INSERT INTO notes (id, n) VALUES (1, 1)").await;
    a.server.kill();
    shell(r#"cp -a "$0" "$1""#);
    let a = Node::start(&data, 1).await;
    a.run("UPDATE notes SET a = 'early', n = n + 10").await;
    b.pull_from(&a, "notes").await;
    b.wait_for(ROWS, "(1,early,,11)").await;
    b.run("DROP PEER p").await;
    a.server.kill();
    // The manifest keeps its inode and its creation time, as in a snapshot of the disk.
    shell(
        r#"mv "$0/manifest" "$1.kept"; cat "$1/manifest" > "$1.kept"; mv "$1.kept" "$1/manifest"; rm -r "$0"; mv "$1" "$0""#,
    );
    let mut a = Node::start(&data, 1).await;
    // These are more runs than a node keeps apart once it has pulled from its peers.
    for _ in 0..20 {
        a.run("UPDATE notes SET a = 'late', n = n + 5").await;
        a.server.kill();
        a = Node::start(&data, 1).await;
    }
    assert_eq!(a.value(ROWS).await, "(1,late,,101)");
    a.pull_from(&b, "notes").await;
    a.wait_for(ROWS, "(1,late,,111)").await;
    let lost = "SELECT max(concat(value, reason)) FROM ndb_sync_conflicts";
    assert_eq!(a.value(lost).await, r#""early"overwritten"#);
    b.pull_from(&a, "notes").await;
    b.wait_for(ROWS, "(1,late,,111)").await;
}

#[tokio::test]
async fn a_counter_stays_exact_when_the_sums_of_earlier_runs_are_compacted() {
    let folder = Folder::new("peers-restarts");
    let [mut a, b] = pair(&folder, NOTES).await;
    a.run("INSERT INTO notes (id, n) VALUES (1, 1)").await;
    for count in 2..=20 {
        if matches!(count, 5 | 19) {
            b.pull_from(&a, "notes").await;
            b.wait_for(ROWS, &a.value(ROWS).await).await;
            b.run("DROP PEER p").await;
        }
        a.server.kill();
        a = Node::start(&folder.path().join("a"), 1).await;
        if count >= 18 {
            // Only a node that has pulled from its peers compacts.
            a.pull_from(&b, "notes").await;
            a.wait_for("SELECT synced_at IS NOT NULL FROM ndb_peers", "t")
                .await;
        }
        a.run("UPDATE notes SET n = n + 1").await;
    }
    b.run("UPDATE notes SET n = n + 100").await;
    connect(&a, &b, "notes").await;
    for node in [&a, &b] {
        node.wait_for(ROWS, "(1,,,120)").await;
    }
}

#[tokio::test]
async fn a_row_that_cannot_be_stored_holds_back_only_its_table() {
    let folder = Folder::new("peers-skipped");
    let table = |name: &str| {
        format!("CREATE TABLE {name} (id int PRIMARY KEY, v int) WITH (sync = 'peers');")
    };
    let tables = format!("{} {NOTES}; {}", table("early"), table("late"));
    let [a, b] = pair(&folder, &tables).await;
    b.run("ALTER TABLE notes ADD CHECK (a <> 'bad')").await;
    let insert = |id: u32, text: &str| {
        format!(
            "INSERT INTO early VALUES ({id}); INSERT INTO notes VALUES ({id}, '{text}'); INSERT INTO late VALUES ({id})"
        )
    };
    let counts = "SELECT concat_ws(' ', (SELECT count(*) FROM early), (SELECT count(*) FROM notes), count(*)) FROM late";
    let is_refused = |text: &str| text.contains("table \"notes\"") && text.ends_with("(23514)");
    // The first bad row comes with a comparison of digests, and the second after a position.
    for first in [1, 3] {
        a.run(&insert(first, "bad")).await;
        if first == 1 {
            b.pull_from(&a, "early, notes, late").await;
        }
        b.wait(ERROR, is_refused).await;
        a.run(&insert(first + 1, "good")).await;
        let (all, merged) = (first + 1, first - 1);
        b.wait_for(counts, &format!("{all} {merged} {all}")).await;
        assert!(is_refused(&b.value(ERROR).await));
        a.run("UPDATE notes SET a = 'mended' WHERE a = 'bad'").await;
        b.wait_for(ROWS, &a.value(ROWS).await).await;
        b.wait_for(ERROR, "").await;
    }
}

#[tokio::test]
async fn a_former_superuser_cannot_change_its_peer() {
    let folder = Folder::new("peers-demoted");
    let node = Node::start(folder.path(), 1).await;
    node.run("CREATE ROLE former SUPERUSER; SET ROLE former")
        .await;
    node.run("CREATE PEER p CONNECTION 'http://localhost:1'")
        .await;
    node.run("RESET ROLE; ALTER ROLE former NOSUPERUSER").await;
    node.run("SET ROLE former").await;
    for sql in [
        "DROP PEER p",
        "DROP OWNED BY former",
        "ALTER PEER p DISABLE",
        "ALTER PEER p RENAME TO q",
    ] {
        let error = node.client.batch_execute(sql).await.expect_err(sql);
        assert_eq!(error.code().map(|own| own.code()), Some("42501"), "{sql}");
    }
    node.run("RESET ROLE").await;
    node.run("DROP OWNED BY former; DROP ROLE former").await;
    assert_eq!(node.value("SELECT count(*) FROM ndb_peers").await, "0");
}

#[tokio::test]
async fn a_dump_has_the_peers_and_its_counters_do_not_count_twice() {
    let folder = Folder::new("peers-dump");
    let [a, b] = pair(&folder, NOTES).await;
    a.run("INSERT INTO notes (id, n) VALUES (1, 5)").await;
    connect(&a, &b, "notes").await;
    b.wait_for(ROWS, "(1,,,5)").await;
    a.run("ALTER PEER p DISABLE").await;
    let (copy, file) = (
        Node::start(&folder.path().join("copy"), 1).await,
        folder.path().join("dump.sql"),
    );
    let [source, target] =
        [&a, &copy].map(|node| format!("postgres://nodedb@{}/nodedb", node.server.pg));
    let (is_good, said) = ndb(
        &["dump", "--url", &source],
        &folder.path().join("refused.sql"),
    );
    assert!(
        !is_good && said.contains("stamps of table public.notes"),
        "{said}"
    );
    for arguments in [
        &["dump", "--allow-incomplete", "--url", &source][..],
        &["load", "--url", &target],
    ] {
        let (is_good, said) = ndb(arguments, &file);
        assert!(is_good, "{said}");
    }
    let peers = "SELECT concat(name, tables, url, enabled) FROM ndb_peers";
    assert_eq!(copy.value(peers).await, a.value(peers).await);
    copy.run("UPDATE notes SET n = n + 1; ALTER PEER p ENABLE")
        .await;
    copy.wait_for("SELECT rows_merged FROM ndb_peers", "1")
        .await;
    assert_eq!(copy.value(ROWS).await, "(1,,,6)");
}

#[tokio::test]
async fn a_replica_writes_through_any_peer_and_sees_merged_rows() {
    let folder = Folder::new("peers-replica");
    let [a, b] = pair(&folder, NOTES).await;
    connect(&a, &b, "notes").await;
    let replica = Node::start(&folder.path().join("replica"), 1).await;
    replica.run(&format!(
        "CREATE TABLE notes (id int PRIMARY KEY, a text, b text, n bigint DEFAULT 0);
         CREATE SUBSCRIPTION s CONNECTION 'http://{}' FOR TABLE notes; INSERT INTO notes VALUES (1, 'a', 'b', 1), (2, '', '', 0)",
        a.server.http
    )).await;
    b.wait_for("SELECT count(*) FROM notes", "2").await;
    b.run("UPDATE notes SET b = 'peer', n = n + 10; DELETE FROM notes WHERE id = 2")
        .await;
    replica
        .run("UPDATE notes SET a = 'replica', n = n + 100 WHERE id = 1")
        .await;
    for node in [&a, &b, &replica] {
        node.wait_for(ROWS, "(1,replica,peer,111)").await;
    }
}

#[tokio::test]
async fn a_pull_needs_the_privilege_to_read_every_column() {
    let folder = Folder::new("peers-rights");
    let node = Node::start(folder.path(), 1).await;
    node.run(NOTES).await;
    node.run("INSERT INTO notes VALUES (1, 'secret'), (2, NULL); DELETE FROM notes WHERE id = 2")
        .await;
    node.run("CREATE ROLE eve LOGIN; GRANT SELECT (id, b, n) ON notes TO eve")
        .await;
    let table = json!({"schema": "public", "name": "notes", "key": [{"name": "id", "type": "integer"}],
        "columns": [{"name": "a", "type": "text"}], "compared": [0], "digests": "0".repeat(16)});
    // The role `eve`, without a password.
    let headers = format!("{JSON}Authorization: Basic ZXZlOg==\r\n");
    let pull = async |tables: serde_json::Value| {
        let body = json!({"tables": tables}).to_string();
        request(
            &node.server,
            "POST /v1/sync/peer",
            &headers,
            body.as_bytes(),
        )
        .await
    };
    pull(json!([table])).await.refused(403, "42501");
    node.run("GRANT SELECT ON notes TO eve").await;
    let reply = pull(json!([table])).await.body;
    assert!(
        reply.contains("secret") && reply.contains(r#"{"k":["2"],"n":2,"#),
        "{reply}"
    );
    pull(json!(vec![table; 65])).await.refused(400, "22023");
}

#[tokio::test]
async fn schema_files_leave_the_peers_of_a_node_alone() {
    let folder = Folder::new("peers-schema");
    let [a, b] = pair(&folder, NOTES).await;
    a.pull_from(&b, "notes").await;
    let file = folder.path().join("schema.sql");
    let url = format!("postgres://nodedb@{}/nodedb", a.server.pg);
    let check = |text: &str| {
        std::fs::write(&file, text).expect("the file is written");
        ndb(&["schema", "plan", "--check", "--url", &url], &file)
    };
    let (is_good, said) = check(NOTES);
    assert!(is_good, "{said}");
    let peer = "CREATE PEER q CONNECTION 'http://localhost:1'";
    let (is_good, said) = check(&format!("{NOTES}; {peer}"));
    assert!(is_good && said.contains("skipped"), "{said}");
}
