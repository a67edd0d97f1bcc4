//! Triggers on every way of writing, across `kill -9` and on a full disk.
//!
//! In `SCHEMA` a `BEFORE` trigger sets `doubled`, and an `AFTER` trigger keeps `audit` equal to `items`.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use nodedb_client::Value;
use nodedb_testing::{by_level, skip};
use serde_json::json;
use tokio::sync::Notify;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::disk::{Filler, SmallDisk};
use crate::http::{JSON, SQL, request};
use crate::load::rows;
use crate::resp;
use crate::server::{Folder, Server, Start};

const SCHEMA: &str = "
    CREATE TABLE items (id BIGINT PRIMARY KEY, n BIGINT, doubled BIGINT);
    CREATE TABLE audit (id BIGINT PRIMARY KEY, n BIGINT, doubled BIGINT, padding TEXT);
    CREATE FUNCTION set_doubled() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
      NEW.doubled := NEW.n * 2;
      RETURN NEW;
    END $$;
    CREATE FUNCTION copy_row() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
      IF TG_OP <> 'INSERT' THEN
        DELETE FROM audit WHERE id = OLD.id;
      END IF;
      IF TG_OP <> 'DELETE' THEN
        INSERT INTO audit VALUES (NEW.id, NEW.n, NEW.doubled, repeat('x', NEW.n::int));
      END IF;
      RETURN NULL;
    END $$;
    CREATE TRIGGER set_doubled BEFORE INSERT OR UPDATE ON items FOR EACH ROW EXECUTE FUNCTION set_doubled();
    CREATE TRIGGER copy_row AFTER INSERT OR UPDATE OR DELETE ON items FOR EACH ROW EXECUTE FUNCTION copy_row()";

/// Longest time for a phase of a test.
const PHASE_MAX: Duration = Duration::from_secs(300);

fn start(folder: &std::path::Path, cores: u32) -> Server {
    Server::start(&folder.join("data"), Start { cores, io: "auto" })
}

async fn run(client: &Client, sql: &str) {
    client.batch_execute(sql).await.expect(sql);
}

/// Checks the effects of both triggers in every row. Returns the `id` and `n` of the rows.
async fn audited(client: &Client) -> Vec<(i64, i64)> {
    let read = async |sql: &str| -> Vec<(i64, i64, Option<i64>)> {
        let rows = client.query(sql, &[]).await.expect(sql);
        let rows = rows.iter().map(|row| (row.get(0), row.get(1), row.get(2)));
        rows.collect()
    };
    let items = read("SELECT id, n, doubled FROM items ORDER BY id").await;
    let audit = read("SELECT id, n, doubled FROM audit ORDER BY id").await;
    assert_eq!(items, audit);
    assert!(
        items.iter().all(|row| row.2 == Some(row.1 * 2)),
        "{items:?}"
    );
    items.iter().map(|row| (row.0, row.1)).collect()
}

#[tokio::test]
async fn http_and_native_writes_fire_triggers() {
    let folder = Folder::new("trigger-protocols");
    let server = start(folder.path(), 2);
    let client = server.connect().await;
    run(&client, SCHEMA).await;

    let insert = b"INSERT INTO items VALUES (1, 10), (2, 20) RETURNING doubled";
    let reply = request(&server, "POST /v1/query", SQL, insert).await;
    assert_eq!(reply.json()["rows"], json!([[20], [40]]), "{reply:?}");
    let list = json!({"statements": [
        {"sql": "UPDATE items SET n = $1 WHERE id = $2", "params": [11, 1]},
        {"sql": "DELETE FROM items WHERE id = 2"},
    ]});
    let reply = request(&server, "POST /v1/query", JSON, list.to_string().as_bytes()).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    assert_eq!(audited(&client).await, [(1, 11)]);

    let url = format!("ndb://{}", server.native);
    let sdk = nodedb_client::Client::connect(&url).await.expect(&url);
    let row = |id: i64, n: i64| vec![("id", Value::Int8(id)), ("n", Value::Int8(n))];
    // A put fires the triggers of an update if the row exists.
    let put = sdk.put("items", vec![row(1, 12), row(3, 30)]).await;
    assert_eq!(put.expect("a put"), 2);
    assert_eq!(audited(&client).await, [(1, 12), (3, 30)]);
    let deleted = sdk.delete("items", vec![Value::Int8(1)]).await;
    assert_eq!(deleted.expect("a delete"), 1);
    assert_eq!(audited(&client).await, [(3, 30)]);

    let tx = sdk.begin().await.expect("a transaction");
    tx.put("items", vec![row(4, 40)]).await.expect("a put");
    tx.rollback().await.expect("a rollback");
    // The error of a trigger undoes the whole request.
    run(&client, "ALTER TABLE audit ADD CHECK (n < 60)").await;
    let refused = sdk.put("items", vec![row(5, 50), row(6, 60)]).await;
    let code = refused.expect_err("a violated check").code();
    assert_eq!(code, nodedb_client::SqlState::CheckViolation);
    assert_eq!(audited(&client).await, [(3, 30)]);
}

#[tokio::test]
async fn resp_and_line_protocol_refuse_a_table_with_triggers() {
    let folder = Folder::new("trigger-refusals");
    let server = resp::start(&folder, 2);
    let client = server.connect().await;
    let mut redis = resp::Client::connect(&server).await;
    let write = async |point: &str| request(&server, "POST /write", "", point.as_bytes()).await;
    assert_eq!(redis.ask("SET k old").await, resp::text("OK"));
    assert_eq!(write("m v=1 1000").await.status, 204);
    let triggers = "
        CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
        CREATE TRIGGER pass AFTER INSERT OR UPDATE OR DELETE ON redis.db0 FOR EACH ROW EXECUTE FUNCTION pass();
        CREATE TRIGGER pass BEFORE INSERT ON m FOR EACH ROW EXECUTE FUNCTION pass()";
    run(&client, triggers).await;

    for command in ["SET k new", "DEL k", "HSET h f v", "FLUSHDB"] {
        let reply = redis.ask(command).await;
        let is_refused = matches!(&reply, resp::Reply::Error(text) if text.contains("trigger"));
        assert!(is_refused, "{command}: {reply:?}");
    }
    let reply = write("m v=2 2000").await;
    assert_eq!(reply.status, 501, "{reply:?}");
    assert!(reply.body.contains("trigger"), "{reply:?}");

    let disable = "ALTER TABLE redis.db0 DISABLE TRIGGER pass; ALTER TABLE m DISABLE TRIGGER pass";
    run(&client, disable).await;
    assert_eq!(redis.ask("GETSET k new").await, resp::text("old"));
    assert_eq!(write("m v=3 3000").await.status, 204);
    let sum = rows(&client, "SELECT sum(v) FROM m").await;
    assert_eq!(sum, [[Some("4".to_owned())]]);
}

/// Inserts new rows and changes shared ones until the server is gone. Returns the acknowledged inserts.
async fn write_until_killed(client: Client, next: &AtomicI64, progress: &Notify) -> Vec<i64> {
    let mut inserted = Vec::new();
    loop {
        let id = next.fetch_add(1, Ordering::Relaxed);
        let shared = -1 - id % 3;
        let change = match id % 4 {
            0 => format!("DELETE FROM items WHERE id = {shared}"),
            1 => format!("UPDATE items SET n = n + 1 WHERE id = {shared}"),
            _ => format!(
                "INSERT INTO items VALUES ({shared}, 1) ON CONFLICT (id) DO UPDATE SET n = items.n + 1"
            ),
        };
        let insert = format!("INSERT INTO items VALUES ({id}, {})", id % 100);
        for (sql, new) in [(change, None), (insert, Some(id))] {
            if let Err(error) = client.batch_execute(&sql).await {
                assert!(error.as_db_error().is_none(), "{sql}: {error:?}");
                return inserted;
            }
            inserted.extend(new);
        }
        progress.notify_one();
    }
}

#[tokio::test]
async fn a_kill_never_separates_a_row_from_the_effects_of_its_triggers() {
    let folder = Folder::new("trigger-kills");
    let mut server = start(folder.path(), 1);
    run(&server.connect().await, SCHEMA).await;
    let (next, progress) = (AtomicI64::new(0), Notify::new());
    let mut acknowledged = BTreeSet::new();
    // The writers meet 1, 2 and 4 cores.
    for next_cores in [2, 4, 1] {
        let mut writers = Vec::new();
        for _ in 0..4 {
            writers.push(write_until_killed(server.connect().await, &next, &progress));
        }
        let kill = async {
            for _ in 0..by_level(20, 60) {
                progress.notified().await;
            }
            server.kill();
        };
        let both = async { tokio::join!(futures::future::join_all(writers), kill) };
        let (inserted, ()) = tokio::time::timeout(PHASE_MAX, both)
            .await
            .expect("the writers go on");
        acknowledged.extend(inserted.concat());

        server = start(folder.path(), next_cores);
        let found = audited(&server.connect().await).await;
        let found: BTreeSet<i64> = found.iter().map(|row| row.0).collect();
        let lost: Vec<_> = acknowledged.difference(&found).collect();
        assert!(lost.is_empty(), "{lost:?}");
    }
}

#[tokio::test]
async fn a_full_disk_leaves_no_row_without_its_audit_row() {
    // The audit row is the large one, so it is the write that finds no space.
    const PADDING: i64 = 200_000;
    let disk = match SmallDisk::mount() {
        Ok(disk) => disk,
        Err(reason) => return skip("triggers_on_a_full_disk", &reason),
    };
    let server = start(disk.path(), 2);
    let client = server.connect().await;
    run(&client, SCHEMA).await;
    run(&client, "INSERT INTO items VALUES (0, 1)").await;
    let mut acknowledged = vec![(0, 1)];

    let filler = Filler::start(&disk);
    let (begun, mut id, mut refused) = (Instant::now(), 0, 0);
    while refused < 8 {
        assert!(begun.elapsed() < PHASE_MAX, "the disk does not fill up");
        id += 1;
        let insert = format!("INSERT INTO items VALUES ({id}, {PADDING})");
        match client.batch_execute(&insert).await {
            Ok(()) => acknowledged.push((id, PADDING)),
            Err(error) => {
                assert_eq!(error.code(), Some(&SqlState::DISK_FULL), "{error:?}");
                refused += 1;
            }
        }
    }
    assert_eq!(audited(&client).await, acknowledged);

    server.kill();
    drop(filler);
    let server = start(disk.path(), 4);
    assert_eq!(audited(&server.connect().await).await, acknowledged);
}

#[test]
fn a_trigger_goes_with_its_temporary_function_after_a_kill() {
    let folder = Folder::new("temporary-trigger");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let server = start(folder.path(), 1);
    let schema = "CREATE TABLE t (a int); CREATE VIEW v AS TABLE t;
        CREATE FUNCTION pg_temp.skip() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
        CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION pg_temp.skip();
        CREATE TRIGGER g INSTEAD OF INSERT ON v FOR EACH ROW EXECUTE FUNCTION pg_temp.skip()";
    let session = runtime.block_on(server.connect());
    runtime.block_on(run(&session, schema));
    server.kill();
    let server = start(folder.path(), 1);
    runtime.block_on(async {
        let inserted = server
            .connect()
            .await
            .execute("INSERT INTO v VALUES (1)", &[])
            .await;
        assert_eq!(inserted.expect("inserts"), 1);
    });
}

/// The CPU time of a process's threads whose names begin with `prefix`, in clock ticks.
fn thread_ticks(pid: u32, prefix: &str) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the threads");
    let ticks = |stat: String| {
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
        // The user and the system time are the 12th and 13th field after the name.
        let times = fields.split_whitespace().skip(11).take(2);
        let total: u64 = times.filter_map(|time| time.parse::<u64>().ok()).sum();
        name.starts_with(prefix).then_some(total)
    };
    let stats = threads
        .flatten()
        .filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    stats.filter_map(ticks).sum()
}

/// E1.
#[tokio::test]
async fn a_busy_async_trigger_takes_no_time_from_the_control_workers() {
    let folder = Folder::new("trigger-threads");
    let server = start(folder.path(), 2);
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE work (n INT);
         CREATE FUNCTION spin() RETURNS trigger LANGUAGE plpgsql AS $$
         DECLARE total BIGINT := 0;
         BEGIN
           FOR i IN 1..20000 LOOP total := total + i; END LOOP;
           RETURN NULL;
         END $$;
         CREATE TRIGGER spin AFTER INSERT ON work FOR EACH ROW ASYNC EXECUTE FUNCTION spin();
         CREATE TABLE tested (n INT);
         CREATE TRIGGER slow AFTER INSERT ON tested FOR EACH ROW
           WHEN (md5(repeat(NEW.n::text, 3000000)) = '') ASYNC EXECUTE FUNCTION spin()",
    )
    .await;
    let ticks = |prefix| thread_ticks(server.pid(), prefix);
    let before = ticks("ndb-control");
    let mut all = 0;
    while all < 100 {
        run(&client, "INSERT INTO work SELECT generate_series(1, 10)").await;
        run(&client, "WAIT FOR CONSUMERS").await;
        all = ticks("ndb-control") - before + ticks("ndb-services");
    }
    let of_control = ticks("ndb-control") - before;
    assert!(of_control < all / 2, "{of_control} of {all} ticks");

    // Neither does a slow condition. A tick is a hundredth of a second.
    let (before, begun) = (ticks("ndb-control"), server.cpu_time());
    while server.cpu_time() - begun < Duration::from_secs(1) {
        run(&client, "INSERT INTO tested SELECT generate_series(1, 10)").await;
        run(&client, "WAIT FOR CONSUMERS").await;
    }
    let of_control = ticks("ndb-control") - before;
    let all = (server.cpu_time() - begun).as_millis() as u64 / 10;
    assert!(of_control < all / 2, "{of_control} of {all} ticks");
}
