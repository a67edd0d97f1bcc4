//! A node that subscribes to another: its transactions arrive whole or not at all (W4).

use serde_json::json;
use tokio_postgres::Client;

use crate::http::request;
use crate::server::{Folder, HANG_MAX, Server, Start};
use crate::streams::texts;

const TABLES: &str = "CREATE TABLE boxes (id int PRIMARY KEY, place int UNIQUE, items int DEFAULT 0, label text); \
    CREATE TABLE items (id int PRIMARY KEY, box int REFERENCES boxes ON DELETE CASCADE, \
        after int REFERENCES items ON DELETE RESTRICT, spare int REFERENCES boxes ON DELETE SET NULL DEFERRABLE); \
    CREATE FUNCTION counted() RETURNS trigger LANGUAGE plpgsql AS \
        'BEGIN UPDATE boxes SET items = items + 1 WHERE id = NEW.box; RETURN NULL; END'; \
    CREATE TRIGGER counted AFTER INSERT ON items FOR EACH ROW EXECUTE FUNCTION counted()";
const SYNCED: &str = "ALTER TABLE boxes SET (sync = true, sync_counters = 'items'); \
    ALTER TABLE items SET (sync = true); ALTER TABLE items ADD CHECK (id <> 666)";
const ROWS: &str = "SELECT b::text FROM boxes b UNION ALL SELECT i::text FROM items i ORDER BY 1";

fn start(folder: &Folder, name: &str) -> Server {
    let start = Start {
        cores: 1,
        io: "auto",
    };
    Server::start(&folder.path().join(name), start)
}

async fn run(client: &Client, sql: &str) {
    client.batch_execute(sql).await.expect(sql);
}

async fn value(client: &Client, sql: &str) -> String {
    texts(client, sql)
        .await
        .remove(0)
        .remove(0)
        .unwrap_or_default()
}

/// Repeats a query until it returns `expected`.
async fn wait_for(client: &Client, sql: &str, expected: &str) {
    let reached = async { while value(client, sql).await != expected {} };
    tokio::time::timeout(HANG_MAX, reached).await.expect(sql);
}

/// The server, and a replica that is offline.
async fn pair(folder: &Folder) -> [(Server, Client); 2] {
    let (home, away) = (start(folder, "home"), start(folder, "away"));
    let (server, replica) = (home.connect().await, away.connect().await);
    run(&server, TABLES).await;
    run(&server, SYNCED).await;
    run(&replica, TABLES).await;
    let subscribe = format!(
        "CREATE SUBSCRIPTION s CONNECTION 'http://{}' FOR TABLE boxes, items; ALTER SUBSCRIPTION s DISABLE",
        home.http
    );
    run(&replica, &subscribe).await;
    [(home, server), (away, replica)]
}

/// Goes online until no change is pending.
async fn exchange(replica: &Client) {
    run(replica, "ALTER SUBSCRIPTION s ENABLE").await;
    let state = "SELECT concat(pending, last_error) FROM ndb_subscriptions";
    loop {
        let state = value(replica, state).await;
        assert!(state.parse::<u32>().is_ok(), "{state}");
        if state == "0" {
            return;
        }
    }
}

#[tokio::test]
async fn what_a_replica_has_done_arrives_in_any_order() {
    let folder = Folder::new("sync-order");
    let [(_home, server), (away, replica)] = pair(&folder).await;
    for transaction in [
        "INSERT INTO boxes SELECT n, n FROM generate_series(1, 5) n",
        "UPDATE boxes SET place = place % 5 + 1",
        "INSERT INTO items SELECT n, 1, nullif(n + 1, 9) FROM generate_series(1, 8) n",
        "DELETE FROM items WHERE id < 6",
        "INSERT INTO items VALUES (20, 2, NULL, 3), (21, 4, NULL, NULL)",
        "DELETE FROM boxes WHERE id = 3; UPDATE items SET spare = 1 WHERE id = 20",
        "WITH gone AS (DELETE FROM boxes WHERE id = 4) UPDATE items SET box = 5 WHERE id = 21",
        "UPDATE boxes SET items = 100 WHERE id = 1",
    ] {
        run(&replica, transaction).await;
    }
    // The transaction that writes first commits last.
    run(
        &replica,
        "BEGIN; SET CONSTRAINTS ALL DEFERRED; INSERT INTO items (id, spare) VALUES (30, 9)",
    )
    .await;
    run(&away.connect().await, "INSERT INTO boxes VALUES (9, 9)").await;
    run(&replica, "COMMIT").await;
    let done = texts(&replica, ROWS).await;
    exchange(&replica).await;
    assert_eq!(
        value(&replica, "SELECT max(detail) FROM ndb_sync_conflicts").await,
        ""
    );
    assert_eq!(texts(&server, ROWS).await, done);
    assert_eq!(texts(&replica, ROWS).await, done);
}

#[tokio::test]
async fn an_exchange_of_unique_values_does_not_cascade_to_the_wrong_rows() {
    let folder = Folder::new("sync-cascade");
    let [(_home, server), (_away, replica)] = pair(&folder).await;
    run(&replica, "INSERT INTO boxes VALUES (1, 1), (2, 2)").await;
    exchange(&replica).await;
    let signs = "CREATE TABLE signs (id int, place int REFERENCES boxes (place) ON UPDATE CASCADE);
        INSERT INTO signs VALUES (1, 1), (2, 2)";
    run(&server, signs).await;
    run(&replica, "UPDATE boxes SET place = 3 - place").await;
    exchange(&replica).await;
    assert_eq!(
        value(&server, "SELECT count(*) FROM signs NATURAL JOIN boxes").await,
        "2"
    );
    assert_ne!(
        value(&replica, "SELECT count(*) FROM ndb_sync_conflicts").await,
        "0"
    );
}

#[tokio::test]
async fn a_transaction_of_several_pushes_is_whole_or_absent() {
    let folder = Folder::new("sync-whole");
    let [(_home, server), (_away, replica)] = pair(&folder).await;
    for transaction in [
        // Two of these rows fill a push.
        "INSERT INTO boxes (id, label) SELECT generate_series(11, 13), repeat('x', 530000); INSERT INTO items VALUES (666)",
        "INSERT INTO boxes (id, label) SELECT generate_series(1, 3), repeat('x', 530000)",
    ] {
        run(&replica, transaction).await;
    }
    exchange(&replica).await;
    for side in [&server, &replica] {
        let boxes = "SELECT concat(count(*), ' to ', max(id)) FROM boxes";
        assert_eq!(value(side, boxes).await, "3 to 3");
    }
    let refused = "SELECT count(*) FROM ndb_sync_conflicts WHERE detail LIKE '%(23514)%'";
    assert_eq!(value(&replica, refused).await, "4");
}

#[tokio::test]
async fn a_pulled_document_is_the_same_when_it_is_pushed() {
    let folder = Folder::new("sync-documents");
    let home = start(&folder, "home");
    let server = home.connect().await;
    let table = r#"CREATE TABLE d (id int PRIMARY KEY, pulled jsonb, pushed jsonb) WITH (sync = true);
        INSERT INTO d VALUES (1, '{"$serde_json::private::RawValue": "1"}'), (2, 'null'), (3, '{"$json": "1"}'),
        (4, (repeat('[', 200) || repeat(']', 200))::jsonb), (5, '[100000000000000000001]'), (6, '"[1]"')"#;
    run(&server, table).await;
    let post = async |route: &str, body: String| {
        let (what, kind) = (
            format!("POST /v1/sync/{route}"),
            "Content-Type: application/json\r\n",
        );
        request(&home, &what, kind, body.as_bytes()).await
    };
    let pulled = post(
        "pull",
        json!({"replica": "r", "tables": [{"table": "d"}]}).to_string(),
    )
    .await
    .json();
    let rows = pulled["tables"][0]["rows"].as_array().expect("rows");
    let changes = Vec::from_iter((1..).zip(rows).map(|(number, row)| {
        json!({"number": number, "table": "d", "key": row["key"], "op": "update", "time_us": 1, "seen": row["version"],
            "set": {"pushed": row["values"]["pulled"]}})
    }));
    post(
        "push",
        json!({"replica": "r", "changes": changes}).to_string(),
    )
    .await;
    assert_eq!(
        value(&server, "SELECT count(*) FROM d WHERE pulled = pushed").await,
        "6"
    );
    let raw = r#"{"replica": "r", "changes": [{"number": 9, "table": "d", "key": {"id": 9}, "op": "insert", "time_us": 1,
        "set": {"pushed": {"\u0024serde_json::private::RawValue": "1"}}}]}"#;
    post("push", raw.to_owned()).await.refused(400, "22023");
}

#[tokio::test]
async fn pulled_rows_keep_exclusion_constraints_and_leave_foreign_keys_unvalidated() {
    let folder = Folder::new("sync-rules");
    let (home, away) = (start(&folder, "home"), start(&folder, "away"));
    let (server, replica) = (home.connect().await, away.connect().await);
    let rows = "CREATE TABLE t (id int PRIMARY KEY, u int, p int) WITH (sync = true);
        INSERT INTO t VALUES (1, 5, 7), (2, 5, 7)";
    run(&server, rows).await;
    let tables = format!(
        "CREATE TABLE parent (id int PRIMARY KEY);
        CREATE TABLE t (id int PRIMARY KEY, u int UNIQUE DEFERRABLE INITIALLY DEFERRED, p int REFERENCES parent);
        CREATE TABLE earlier (id int REFERENCES t);
        CREATE SUBSCRIPTION s CONNECTION 'http://{}' FOR TABLE t;
        CREATE TABLE later (id int REFERENCES t)",
        home.http
    );
    run(&replica, &tables).await;
    while value(&replica, "SELECT count(*) FROM t").await == "0" {}
    assert_eq!(value(&replica, "SELECT count(*) FROM t").await, "1");
    run(&replica, "DROP SUBSCRIPTION s").await;
    let unvalidated = "SELECT count(*) FROM pg_constraint WHERE NOT convalidated";
    assert_eq!(value(&replica, unvalidated).await, "3");
}

#[tokio::test]
async fn the_writes_of_a_routine_follow_those_of_its_statement() {
    let folder = Folder::new("sync-routine");
    let [(_home, server), (_away, replica)] = pair(&folder).await;
    for transaction in [
        "CREATE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql AS \
            'BEGIN UPDATE boxes SET label = ''older''; RETURN NEW; END'",
        "CREATE TRIGGER mark BEFORE INSERT ON boxes FOR EACH ROW EXECUTE FUNCTION mark()",
        "INSERT INTO boxes VALUES (1, 1), (2, 2)",
        "CREATE FUNCTION relabel() RETURNS int LANGUAGE plpgsql AS \
            'BEGIN UPDATE boxes SET label = ''last'' WHERE id = 2; RETURN 1; END'",
        "UPDATE boxes SET label = 'first' WHERE id = 2 RETURNING relabel()",
    ] {
        run(&replica, transaction).await;
    }
    let done = texts(&replica, ROWS).await;
    exchange(&replica).await;
    assert_eq!(texts(&server, ROWS).await, done);
}

#[tokio::test]
async fn a_column_that_is_added_again_gets_its_values_back() {
    let folder = Folder::new("sync-column");
    let [(_home, server), (_away, replica)] = pair(&folder).await;
    for transaction in [
        "INSERT INTO boxes VALUES (1, 1, 100), (2, 2, 200)",
        "ALTER TABLE boxes DROP items, ADD items int DEFAULT 0; UPDATE boxes SET items = items + 1 WHERE id = 1",
    ] {
        run(&replica, transaction).await;
        exchange(&replica).await;
    }
    let sum = "SELECT sum(items) FROM boxes";
    assert_eq!(value(&server, sum).await, "301");
    wait_for(&replica, sum, "301").await;
}

#[tokio::test]
async fn a_referential_action_of_retention_is_sent() {
    let folder = Folder::new("sync-retention");
    let [(_home, server), (_away, replica)] = pair(&folder).await;
    for transaction in [
        "CREATE TABLE places (id int PRIMARY KEY, seen timestamptz) WITH (engine = 'timeseries', time_column = 'seen')",
        "ALTER TABLE boxes ADD FOREIGN KEY (place) REFERENCES places ON DELETE SET NULL",
        "INSERT INTO places VALUES (1, '2000-01-01'); INSERT INTO boxes VALUES (1, 1)",
        "ALTER TABLE places SET (retention = '1 second')",
    ] {
        run(&replica, transaction).await;
    }
    wait_for(&replica, "SELECT count(*) FROM places", "0").await;
    exchange(&replica).await;
    assert_eq!(value(&server, ROWS).await, "(1,,0,)");
}

#[tokio::test]
async fn a_lost_value_is_no_refusal_if_a_trigger_skips_its_update() {
    let folder = Folder::new("sync-skipped");
    let [(_home, server), (_away, replica)] = pair(&folder).await;
    run(&replica, "INSERT INTO boxes (id, label) VALUES (1, 'a')").await;
    exchange(&replica).await;
    run(&replica, "ALTER SUBSCRIPTION s DISABLE").await;
    run(
        &replica,
        "UPDATE boxes SET label = 'b'; INSERT INTO boxes VALUES (2)",
    )
    .await;
    for transaction in [
        "CREATE FUNCTION skipped() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'",
        "CREATE TRIGGER skipped BEFORE UPDATE ON boxes FOR EACH ROW WHEN (OLD.label = NEW.label) \
            EXECUTE FUNCTION skipped()",
        "UPDATE boxes SET label = 'c'",
    ] {
        run(&server, transaction).await;
    }
    exchange(&replica).await;
    assert_eq!(value(&server, "SELECT count(*) FROM boxes").await, "2");
}

#[tokio::test]
async fn a_row_that_fails_locally_does_not_stop_the_others() {
    let folder = Folder::new("sync-failing");
    let [(_home, server), (_away, replica)] = pair(&folder).await;
    run(&replica, "ALTER TABLE boxes ADD CHECK (10 / place > 0)").await;
    run(&server, "INSERT INTO boxes VALUES (1, 0), (2, 1)").await;
    run(&replica, "ALTER SUBSCRIPTION s ENABLE").await;
    wait_for(&replica, "SELECT sum(id) FROM boxes", "2").await;
}

#[tokio::test]
async fn a_null_does_not_become_the_default_of_its_domain() {
    let folder = Folder::new("sync-domain");
    let [(_home, server), (_away, replica)] = pair(&folder).await;
    for node in [&server, &replica] {
        run(node, "CREATE DOMAIN grade AS int DEFAULT 7").await;
        run(node, "ALTER TABLE boxes ADD grade grade").await;
    }
    run(&replica, "INSERT INTO boxes (id, grade) VALUES (1, NULL)").await;
    exchange(&replica).await;
    assert_eq!(value(&server, "SELECT grade FROM boxes").await, "");
}

#[tokio::test]
async fn a_refusal_does_not_show_the_servers_row_to_a_user_of_the_replica() {
    let folder = Folder::new("sync-refusal");
    let [(_home, server), (_away, replica)] = pair(&folder).await;
    run(&server, "ALTER TABLE items ADD code text DEFAULT 'secret'").await;
    run(&replica, "CREATE ROLE eve; GRANT SELECT ON items TO eve").await;
    run(&replica, "INSERT INTO items VALUES (666)").await;
    exchange(&replica).await;
    let refusal = "SELECT concat(reason, detail) FROM ndb_sync_conflicts";
    assert!(value(&replica, refusal).await.contains("secret"));
    run(&replica, "SET ROLE eve").await;
    assert_eq!(value(&replica, refusal).await, "refused");
}

#[tokio::test]
async fn a_change_that_writes_nothing_keeps_no_row_lock() {
    let folder = Folder::new("sync-locks");
    let home = start(&folder, "home");
    let server = home.connect().await;
    run(
        &server,
        "CREATE TABLE t (id int PRIMARY KEY) WITH (sync = true)",
    )
    .await;
    run(&server, "INSERT INTO t VALUES (1), (2)").await;
    run(&server, "BEGIN; SELECT id FROM t WHERE id = 2 FOR UPDATE").await;
    let body = r#"{"replica": "r", "changes": [
        {"number": 1, "table": "t", "key": {"id": 1}, "op": "insert", "time_us": 1},
        {"number": 2, "table": "t", "key": {"id": 2}, "op": "delete", "time_us": 1}]}"#;
    let kind = "Content-Type: application/json\r\n";
    let push = request(&home, "POST /v1/sync/push", kind, body.as_bytes());
    let check = async {
        let other = home.connect().await;
        while value(&other, "SELECT count(*) FROM pg_locks WHERE NOT granted").await == "0" {}
        run(&other, "SELECT id FROM t WHERE id = 1 FOR UPDATE NOWAIT").await;
        run(&server, "ROLLBACK").await;
    };
    let (reply, ()) = tokio::join!(push, check);
    assert_eq!(reply.json()["applied"], 2);
}
