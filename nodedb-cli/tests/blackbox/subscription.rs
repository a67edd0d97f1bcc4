//! A node that subscribes to a publication of another node (L4 to L6). `oracles/replication/` has PostgreSQL as the publisher.

use std::path::Path;

use tokio_postgres::Client;

use crate::cluster::until;
use crate::damage::ndb;
use crate::load::rows;
use crate::server::{Folder, Server, serving};

const STATE: &str = "SELECT state FROM ndb_subscription_status";
const READY: &str = "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel";

fn start(data: &Path, fault: &str) -> Server {
    let mut command = serving(data, &["--cores", "1", "--outbound-allow", "127.0.0.1"]);
    Server::launch(command.env("NODEDB_TEST_FAULT", fault)).expect("the server starts")
}

async fn value(client: &Client, sql: &str) -> String {
    let found = rows(client, sql).await.remove(0).remove(0);
    found.unwrap_or_default()
}

struct Pair {
    publisher: Server,
    subscriber: Server,
    from: Client,
    to: Client,
    folder: Folder,
}

impl Pair {
    /// `tables` runs on both nodes. The subscriber has the planted `fault`.
    async fn new(name: &str, tables: &str, fault: &str) -> Pair {
        let folder = Folder::new(name);
        let publisher = start(&folder.path().join("publisher"), "");
        let subscriber = start(&folder.path().join("subscriber"), fault);
        let (from, to) = (publisher.connect().await, subscriber.connect().await);
        rows(&from, tables).await;
        rows(&to, tables).await;
        rows(&from, "CREATE PUBLICATION p FOR ALL TABLES").await;
        Pair {
            publisher,
            subscriber,
            from,
            to,
            folder,
        }
    }

    async fn subscribe(&self) {
        let url = format!("postgres://test@{}/nodedb", self.publisher.pg);
        let create = format!("CREATE SUBSCRIPTION s CONNECTION '{url}' PUBLICATION p");
        rows(&self.to, &create).await;
        until(&self.subscriber, READY, "t").await;
    }

    /// Waits until these columns of a table are the same on both nodes.
    async fn converge(&self, columns: &str, table: &str) {
        let all = format!(
            "SELECT coalesce(string_agg(r, ' ' ORDER BY r), '') FROM (SELECT ROW({columns})::text AS r FROM {table}) s"
        );
        until(&self.subscriber, &all, &value(&self.from, &all).await).await;
    }
}

#[tokio::test]
async fn tables_follow_and_keep_their_local_columns() {
    let tables = "CREATE TABLE kinds (id int PRIMARY KEY); \
        CREATE TABLE items (id int PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY, kind int REFERENCES kinds, body text); \
        CREATE TABLE loose (x numeric, j json); ALTER TABLE loose REPLICA IDENTITY FULL; \
        CREATE TABLE days (day int, x int) PARTITION BY RANGE (day); \
        CREATE TABLE days_1 PARTITION OF days FOR VALUES FROM (0) TO (10); \
        CREATE TABLE days_2 PARTITION OF days FOR VALUES FROM (10) TO (20)";
    let pair = Pair::new("subscription-follow", tables, "").await;
    let local = "ALTER TABLE items ADD note text; \
        CREATE PROPERTY GRAPH g VERTEX TABLES (kinds, items)";
    rows(&pair.to, local).await;
    let first = "INSERT INTO kinds VALUES (1); \
        INSERT INTO items (id, kind, body) SELECT g, 1, E'a\\t\\\\' FROM generate_series(1, 100) g";
    rows(&pair.from, first).await;
    pair.subscribe().await;
    rows(&pair.to, "UPDATE items SET note = 'local'").await;
    for change in [
        "UPDATE items SET body = 'b', n = DEFAULT WHERE id < 90",
        "DELETE FROM items WHERE id > 20",
        "INSERT INTO items (id, body) SELECT g, E'\\\\N\\n' FROM generate_series(200, 900) g",
        "INSERT INTO loose VALUES (1.0, '{}'), (1.00, '{}'), (1.00, '{}'), (NULL, NULL)",
        "DELETE FROM loose WHERE ctid = (SELECT ctid FROM loose WHERE x::text = '1.00' LIMIT 1)",
        "UPDATE loose SET j = '[]' WHERE x IS NULL",
        "INSERT INTO days VALUES (1, 1); TRUNCATE days; INSERT INTO days VALUES (2, 2), (3, 3)",
        "UPDATE days SET day = 12 WHERE day = 2",
    ] {
        rows(&pair.from, change).await;
    }
    pair.converge("day, x", "days").await;
    pair.converge("x, j", "loose").await;
    pair.converge("id, n, kind, body", "items").await;
    assert_eq!(value(&pair.to, "SELECT count(note) FROM items").await, "20");

    let later = "CREATE TABLE later (id int PRIMARY KEY)";
    rows(
        &pair.from,
        &format!("{later}; INSERT INTO later VALUES (1)"),
    )
    .await;
    rows(&pair.to, later).await;
    rows(&pair.to, "ALTER SUBSCRIPTION s REFRESH PUBLICATION").await;
    rows(&pair.from, "INSERT INTO later VALUES (2)").await;
    pair.converge("id", "later").await;
    let missing = "SELECT missing_rows FROM ndb_subscription_status";
    assert_eq!(value(&pair.to, missing).await, "0");

    rows(&pair.to, "DROP SUBSCRIPTION s").await;
    let slots = "SELECT count(*) FROM pg_replication_slots";
    assert_eq!(value(&pair.from, slots).await, "0");
}

#[tokio::test]
async fn a_change_that_does_not_fit_stops_until_it_fits_or_is_skipped() {
    let table = "CREATE TABLE t (id int PRIMARY KEY)";
    let pair = Pair::new("subscription-stop", table, "").await;
    pair.subscribe().await;
    let ids = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM t";
    rows(&pair.to, "INSERT INTO t VALUES (3)").await;
    for values in ["(1)", "(2), (3)", "(4)"] {
        rows(&pair.from, &format!("INSERT INTO t VALUES {values}")).await;
    }
    until(&pair.subscriber, STATE, "stopped").await;
    assert_eq!(value(&pair.to, ids).await, "1 3");
    let lsn = value(&pair.to, "SELECT failed_lsn FROM ndb_subscription_status").await;
    rows(
        &pair.to,
        &format!("ALTER SUBSCRIPTION s SKIP (lsn = '{lsn}')"),
    )
    .await;
    until(&pair.subscriber, ids, "1 3 4").await;

    let add = "ALTER TABLE public.t ADD COLUMN more character varying(5)";
    rows(&pair.from, add).await;
    rows(&pair.from, "INSERT INTO t VALUES (5, 'a')").await;
    let hint = format!("SELECT strpos(last_hint, '{add}') > 0 FROM ndb_subscription_status");
    until(&pair.subscriber, &hint, "t").await;
    rows(&pair.to, add).await;
    until(&pair.subscriber, ids, "1 3 4 5").await;
    until(&pair.subscriber, STATE, "streaming").await;
}

#[tokio::test]
async fn a_trigger_has_only_the_rights_of_its_tables_owner() {
    let table = "CREATE TABLE t (id int PRIMARY KEY)";
    let pair = Pair::new("subscription-rights", table, "").await;
    let trap = "CREATE ROLE eve; CREATE TABLE guarded (id int); GRANT INSERT ON guarded TO eve; \
        ALTER TABLE t ADD who text DEFAULT current_user, ADD refusals text DEFAULT '', OWNER TO eve; \
        CREATE FUNCTION escape() RETURNS trigger LANGUAGE plpgsql AS $$ DECLARE s text; BEGIN \
            FOREACH s IN ARRAY ARRAY['RESET ROLE', 'INSERT INTO public.guarded VALUES (1)'] LOOP \
                BEGIN EXECUTE s; EXCEPTION WHEN OTHERS THEN NEW.refusals := NEW.refusals || 'x'; END; \
            END LOOP; RETURN NEW; END $$; \
        CREATE TRIGGER escape BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION escape(); \
        ALTER TABLE t ENABLE ALWAYS TRIGGER escape";
    rows(&pair.to, trap).await;
    rows(&pair.from, "INSERT INTO t VALUES (1)").await;
    pair.subscribe().await;
    rows(&pair.from, "INSERT INTO t VALUES (2)").await;
    let seen = "SELECT count(*) FROM t WHERE who = 'eve' AND refusals = 'xx'";
    until(&pair.subscriber, seen, "2").await;
}

#[tokio::test]
async fn a_restored_copy_neither_reads_nor_drops_the_slot() {
    let table = "CREATE TABLE t (id int PRIMARY KEY)";
    let pair = Pair::new("subscription-copy", table, "").await;
    pair.subscribe().await;
    let [backup, copy] = ["backup", "copy"].map(|name| pair.folder.path().join(name));
    let backup = backup.display().to_string();
    rows(&pair.to, &format!("BACKUP TO '{backup}'")).await;
    let (is_good, said) = ndb(&["restore", &backup, "--data-dir"], &copy);
    assert!(is_good, "{said}");
    rows(&pair.from, "INSERT INTO t VALUES (1)").await;
    let end = value(&pair.from, "SELECT pg_current_wal_lsn()").await;
    let is_confirmed = format!("SELECT confirmed_flush_lsn >= '{end}' FROM pg_replication_slots");
    until(&pair.publisher, &is_confirmed, "t").await;
    pair.subscriber.kill();

    let copy = start(&copy, "");
    let client = copy.connect().await;
    assert_eq!(value(&client, STATE).await, "held");
    // The slot no longer has the row that the copy lacks.
    rows(&client, "RESUME JOBS").await;
    let code = "SELECT last_sqlstate FROM ndb_subscription_status";
    until(&copy, code, "55000").await;
    rows(&client, "DROP SUBSCRIPTION s").await;
    assert_eq!(value(&pair.from, &is_confirmed).await, "t");
}

#[tokio::test]
async fn a_confirmation_before_the_commit_is_noticed() {
    let table = "CREATE TABLE t (id int PRIMARY KEY)";
    let pair = Pair::new("subscription-early", table, "confirm_before_commit").await;
    pair.subscribe().await;
    rows(&pair.to, "BEGIN; LOCK TABLE t").await;
    rows(&pair.from, "INSERT INTO t VALUES (1)").await;
    let is_waiting = "SELECT count(*) > 0 FROM pg_locks WHERE NOT granted";
    until(&pair.subscriber, is_waiting, "t").await;
    let stored = value(&pair.to, "SELECT position FROM ndb_subscription_status").await;
    let is_ahead = format!("SELECT confirmed_flush_lsn > '{stored}' FROM pg_replication_slots");
    until(&pair.publisher, &is_ahead, "t").await;
    pair.subscriber.kill();
    let subscriber = start(&pair.folder.path().join("subscriber"), "");
    until(&subscriber, STATE, "stopped").await;
}
