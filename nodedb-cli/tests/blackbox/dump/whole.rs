//! A dump, a backup or a salvage has everything, or its command fails.

use std::path::Path;
use std::process::Command;

use tokio_postgres::Client;

use crate::import::text;
use crate::server::{Folder, Server, serving};

async fn start(folder: &Folder, statements: &[&str]) -> (Server, Client) {
    let mut command = serving(
        &folder.path().join("data"),
        &["--cores", "1", "--outbound-allow", "127.0.0.1"],
    );
    let server = Server::launch(&mut command).expect("it serves");
    let client = server.connect().await;
    for sql in statements {
        client.batch_execute(sql).await.expect(sql);
    }
    (server, client)
}

/// Runs a program. Returns whether it has succeeded, and all its output.
fn run(program: &str, folder: &Path, arguments: &[&str]) -> (bool, String) {
    let mut command = Command::new(program);
    let done = command.args(arguments).current_dir(folder).output();
    let done = done.expect(program);
    (
        done.status.success(),
        text(&done.stdout) + &text(&done.stderr),
    )
}

fn ndb(folder: &Folder, arguments: &[&str]) -> (bool, String) {
    run(env!("CARGO_BIN_EXE_ndb"), folder.path(), arguments)
}

fn url(server: &Server, rest: &str) -> String {
    format!("postgres://nodedb@{}/{rest}", server.pg)
}

#[track_caller]
fn expect((is_good, said): (bool, String), wanted: bool, part: &str) {
    assert!(is_good == wanted && said.contains(part), "{part}: {said}");
}

#[tokio::test]
async fn pg_dump_fails_for_what_it_would_lose() {
    let folder = Folder::new("whole-pg-dump");
    let schema = [
        "CREATE TABLE plain AS SELECT 'kept' AS s",
        "CREATE TABLE cards (s TEXT); ALTER TABLE cards ALTER s SET MASK ('*')",
        "CREATE TABLE past (id INT PRIMARY KEY) WITH SYSTEM VERSIONING",
        "CREATE COLLECTION notes (id INT PRIMARY KEY) WITH (engine = 'document')",
    ];
    let (server, client) = start(&folder, &schema).await;
    let dump = |rest: &str, options: &[&str]| {
        run(
            "pg_dump",
            folder.path(),
            &[options, &[&url(&server, rest)]].concat(),
        )
    };
    let renamed = "nodedb?application_name=nightly";
    expect(
        dump(renamed, &["-t", "cards"]),
        false,
        "masks of table cards",
    );
    expect(dump("nodedb", &["-s", "-t", "past"]), false, "history");
    expect(dump("nodedb", &["-t", "notes"]), false, "undeclared fields");
    expect(
        dump("nodedb", &["--inserts", "-t", "notes"]),
        false,
        "undeclared fields",
    );
    expect(dump("nodedb", &["-s", "-t", "notes"]), true, "CREATE TABLE");
    expect(dump("nodedb", &["-t", "plain"]), true, "kept");
    let schedule = "CREATE SCHEDULE nightly EVERY '1 day' AS SELECT 1";
    client.batch_execute(schedule).await.expect(schedule);
    expect(dump(renamed, &["-t", "plain"]), false, "schedules");
    let accepting = "nodedb?options=-c%20allow_incomplete_dump%3Don";
    expect(
        dump(accepting, &["--verbose"]),
        true,
        "WARNING:  pg_dump leaves out the masks",
    );
}

#[tokio::test]
async fn a_dump_keeps_disabled_foreign_keys_and_the_state_of_each_trigger() {
    let folder = Folder::new("whole-disabled");
    let schema = [
        "CREATE DATABASE copy",
        "CREATE TABLE parents (id INT PRIMARY KEY); CREATE TABLE children (id INT REFERENCES parents)",
        "CREATE FUNCTION twice() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.id := NEW.id * 2; RETURN NEW; END'",
        "CREATE TRIGGER a BEFORE INSERT ON children FOR EACH ROW EXECUTE FUNCTION twice()",
        "CREATE TRIGGER b BEFORE INSERT ON children FOR EACH ROW EXECUTE FUNCTION twice()",
        "ALTER TABLE children DISABLE TRIGGER ALL; ALTER TABLE children ENABLE TRIGGER a",
    ];
    let (server, _client) = start(&folder, &schema).await;
    let (source, copy) = (url(&server, "nodedb"), url(&server, "copy"));
    expect(
        ndb(&folder, &["dump", "all.sql", "--url", &source]),
        true,
        "",
    );
    expect(ndb(&folder, &["load", "all.sql", "--url", &copy]), true, "");
    let orphan = "INSERT INTO children VALUES (21) RETURNING id";
    expect(
        run("psql", folder.path(), &["-XAtc", orphan, &copy]),
        true,
        "42\n",
    );
}

#[tokio::test]
async fn a_dump_has_the_policies_and_triggers_of_the_members_of_an_extension() {
    let folder = Folder::new("whole-members");
    let script = "CREATE TABLE cards (n int PRIMARY KEY); ALTER TABLE cards ENABLE ROW LEVEL SECURITY; CREATE POLICY open ON cards USING (true);
        CREATE FUNCTION same() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
        CREATE TRIGGER first BEFORE INSERT ON cards FOR EACH ROW EXECUTE FUNCTION same();";
    let extensions = folder.path().join("extensions");
    std::fs::create_dir(&extensions).expect("a folder");
    for (name, text) in [
        ("deck.control", "default_version = '1'\n"),
        ("deck--1.sql", script),
    ] {
        std::fs::write(extensions.join(name), text).expect(name);
    }
    let options = ["--extension-dir", extensions.to_str().expect("a path")];
    let server =
        Server::launch(&mut serving(&folder.path().join("data"), &options)).expect("it serves");
    let client = server.connect().await;
    for sql in [
        "CREATE DATABASE copy",
        "CREATE EXTENSION deck",
        "CREATE POLICY few ON cards AS RESTRICTIVE USING (n < 3)",
        "CREATE TRIGGER second BEFORE UPDATE ON cards FOR EACH ROW EXECUTE FUNCTION same()",
    ] {
        client.batch_execute(sql).await.expect(sql);
    }
    let (source, copy) = (url(&server, "nodedb"), url(&server, "copy"));
    expect(
        ndb(&folder, &["dump", "all.sql", "--url", &source]),
        true,
        "",
    );
    expect(ndb(&folder, &["load", "all.sql", "--url", &copy]), true, "");
    let names = "SELECT polname FROM pg_policy UNION ALL SELECT tgname FROM pg_trigger ORDER BY 1";
    expect(
        run("psql", folder.path(), &["-XAtc", names, &copy]),
        true,
        "few\nfirst\nopen\nsecond\n",
    );
    let versioning = "ALTER TABLE cards ADD SYSTEM VERSIONING";
    client.batch_execute(versioning).await.expect(versioning);
    expect(
        ndb(&folder, &["dump", "--url", &source]),
        false,
        "the dump lacks the history of table public.cards",
    );
}

#[tokio::test]
async fn a_dump_fails_for_buckets_that_only_their_view_has() {
    let folder = Folder::new("whole-frozen");
    let schema = [
        "CREATE TABLE points (at TIMESTAMPTZ NOT NULL, born TIMESTAMP, n INT) WITH (engine = 'timeseries', time_column = 'at', retention = '10 years')",
        "INSERT INTO points VALUES (now() - interval '1 year', '1950-01-01', 1)",
        "CREATE MATERIALIZED VIEW daily WITH (incremental = true) AS SELECT time_bucket('1 day', at) AS day, born, sum(n) FROM points GROUP BY 1, 2",
    ];
    let (server, client) = start(&folder, &schema).await;
    let url = url(&server, "nodedb");
    expect(ndb(&folder, &["dump", "--url", &url]), true, "REFRESH");
    let shorter = "ALTER TABLE points SET (retention = '30 days')";
    client.batch_execute(shorter).await.expect(shorter);
    expect(
        ndb(&folder, &["dump", "--url", &url]),
        false,
        "frozen buckets of public.daily",
    );
    expect(
        ndb(&folder, &["dump", "--allow-incomplete", "--url", &url]),
        true,
        "REFRESH",
    );
    expect(
        run("pg_dump", folder.path(), &[&url]),
        false,
        "frozen buckets",
    );
}

#[tokio::test]
async fn a_dump_fails_for_the_buckets_of_a_former_retention() {
    let folder = Folder::new("whole-formerly-frozen");
    let schema = [
        "CREATE TABLE points (at TIMESTAMPTZ NOT NULL) WITH (engine = 'timeseries', time_column = 'at')",
        "INSERT INTO points VALUES ('2001-01-01')",
        "CREATE MATERIALIZED VIEW daily WITH (incremental) AS SELECT day, count(*) FROM (SELECT time_bucket('1 day', at) AS day FROM points) p GROUP BY 1",
        "ALTER TABLE points SET (retention = '1 second')",
    ];
    let (server, client) = start(&folder, &schema).await;
    crate::cluster::until(&server, "SELECT count(*) FROM points", "0").await;
    for sql in ["ALTER TABLE points RESET (retention)", "WAIT FOR CONSUMERS"] {
        client.batch_execute(sql).await.expect(sql);
    }
    let url = url(&server, "nodedb");
    expect(
        ndb(&folder, &["dump", "--url", &url]),
        false,
        "frozen buckets",
    );
    expect(
        run("pg_dump", folder.path(), &[&url]),
        false,
        "frozen buckets",
    );
}

#[tokio::test]
async fn a_dump_has_subscriptions_and_fails_for_unread_events() {
    let folder = Folder::new("whole-events");
    let schema = [
        "CREATE DATABASE copy",
        "CREATE SUBSCRIPTION far CONNECTION 'postgres://u@127.0.0.1:1/d' PUBLICATION p WITH (connect = false)",
        "CREATE TABLE t (id INT PRIMARY KEY); CREATE TABLE notes (id INT PRIMARY KEY); CREATE ROLE raised",
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM 1 / NEW.id; RETURN NULL; END'",
        "CREATE TRIGGER a AFTER INSERT ON t FOR EACH ROW ASYNC EXECUTE FUNCTION f()",
        "INSERT INTO t VALUES (1)",
    ];
    let (server, client) = start(&folder, &schema).await;
    let (source, copy) = (url(&server, "nodedb"), url(&server, "copy"));
    expect(
        ndb(&folder, &["dump", "all.sql", "--url", &source]),
        true,
        "",
    );
    expect(ndb(&folder, &["load", "all.sql", "--url", &copy]), true, "");
    let loaded = "SELECT subname, subenabled, subslotname, subpublications FROM pg_subscription";
    expect(
        run("psql", folder.path(), &["-XAtc", loaded, &copy]),
        true,
        "far|f||{p}",
    );
    for (sql, lacking) in [
        (
            "INSERT INTO t VALUES (0)",
            "the dead letters of trigger t.a",
        ),
        (
            "ALTER CONSUMER t.a PAUSE",
            "the events that wait for trigger t.a",
        ),
        (
            "CREATE SUBSCRIPTION home CONNECTION 'http://127.0.0.1:1' FOR TABLE notes",
            "subscription home",
        ),
        (
            "CREATE AUTH PROVIDER one ISSUER 'i' AUDIENCE 'a' SECRET HIDDEN ROLES (raised); ALTER ROLE raised SUPERUSER",
            "auth provider one",
        ),
    ] {
        client.batch_execute(sql).await.expect(sql);
        let lacking = format!("the dump lacks {lacking}");
        expect(ndb(&folder, &["dump", "--url", &source]), false, &lacking);
    }
    expect(
        ndb(&folder, &["dump", "--allow-incomplete", "--url", &source]),
        true,
        "end of the dump",
    );
}

#[tokio::test]
async fn a_dump_fails_for_objects_that_its_role_cannot_write() {
    let folder = Folder::new("whole-role");
    let (server, client) = start(&folder, &["CREATE USER ada"]).await;
    let url = format!("postgres://ada@{}/nodedb", server.pg);
    expect(
        ndb(&folder, &["dump", "--url", &url]),
        true,
        "end of the dump",
    );
    let model = "CREATE MODEL m WITH (url = 'http://127.0.0.1:1/', dimensions = 4); GRANT USAGE ON MODEL m TO ada";
    client.batch_execute(model).await.expect(model);
    expect(ndb(&folder, &["dump", "--url", &url]), false, "INCOMPLETE");
    expect(
        ndb(&folder, &["dump", "--allow-incomplete", "--url", &url]),
        true,
        "left out: model m",
    );
}

#[tokio::test]
async fn a_missing_cold_file_fails_each_copy_and_costs_only_its_table() {
    let folder = Folder::new("whole-cold");
    let path = folder.path().display();
    let lake = format!("CREATE TABLESPACE lake LOCATION 'file://{path}/lake'");
    let backup = format!("BACKUP TO '{path}/backup'");
    let schema = [
        &lake,
        "CREATE TABLE gone AS SELECT 'first' AS s; CREATE TABLE far AS SELECT 'second' AS s; CREATE TABLE near AS SELECT 'third' AS s",
        "ALTER TABLE gone SET TABLESPACE lake",
        "ALTER TABLE far SET TABLESPACE lake",
        &backup,
    ];
    let (server, client) = start(&folder, &schema).await;
    let files = "SELECT substr(location, 8) FROM ndb_file_sets WHERE table_name = 'gone'";
    let files: String = client.query_one(files, &[]).await.expect(files).get(0);
    for file in std::fs::read_dir(files).expect("a folder") {
        let file = file.expect("a file").path();
        if file.extension().is_some_and(|own| own == "parquet") {
            std::fs::remove_file(file).expect("it is removed");
        }
    }
    let failure = client.batch_execute(&backup).await.expect_err(&backup);
    assert!(
        format!("{failure:?}").contains("cold table gone"),
        "{failure:?}"
    );
    assert!(server.terminate().success());

    expect(
        ndb(&folder, &["restore", "backup", "--data-dir", "again"]),
        false,
        "cold table gone",
    );
    expect(
        ndb(&folder, &["salvage", "data", "out"]),
        false,
        "wrote out/nodedb.sql",
    );
    let read = |name: &str| std::fs::read_to_string(folder.path().join(name)).expect(name);
    let (dump, report) = (read("out/nodedb.sql"), read("out/report.txt"));
    assert!(
        dump.contains("second") && dump.contains("third") && dump.contains("INCOMPLETE"),
        "{dump}"
    );
    assert!(
        report.starts_with("lost: the rows of cold table public.gone"),
        "{report}"
    );
    assert!(
        !report.contains("no row is lost") && !report.contains("public.far"),
        "{report}"
    );
}
