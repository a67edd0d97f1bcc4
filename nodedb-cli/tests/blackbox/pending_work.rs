//! A schema change undoes or spoils no work that is under way.

use crate::damage::ndb;
use crate::load::rows;
use crate::server::{Folder, Server, serving};

#[tokio::test]
async fn waiting_events_and_unsent_changes_stop_a_statement_that_would_spoil_them() {
    let folder = Folder::new("waiting-changes");
    let server = Server::launch(&mut serving(folder.path(), &[])).expect("it starts");
    let client = server.connect().await;
    let convert = "ALTER TABLE prices ALTER n TYPE bigint USING n * 100";
    for (sql, is_refused) in [
        (
            "CREATE TABLE prices (n int); CREATE TABLE seen (n bigint); CREATE TABLE notes (id int PRIMARY KEY)",
            false,
        ),
        (
            "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.seen VALUES (NEW.n); RETURN NULL; END'",
            false,
        ),
        (
            "CREATE TRIGGER a AFTER INSERT ON prices FOR EACH ROW ASYNC EXECUTE FUNCTION f()",
            false,
        ),
        ("ALTER CONSUMER prices.a PAUSE", false),
        ("INSERT INTO prices VALUES (5)", false),
        (convert, true),
        ("ALTER CONSUMER prices.a RESUME", false),
        (convert, false),
        (
            "CREATE SUBSCRIPTION home CONNECTION 'http://127.0.0.1:1' FOR TABLE notes",
            false,
        ),
        ("INSERT INTO notes VALUES (1)", false),
        ("DROP SUBSCRIPTION home", true),
        ("ALTER SUBSCRIPTION home DISABLE", false),
        ("DROP SUBSCRIPTION home", false),
    ] {
        let failure = client.batch_execute(sql).await.err();
        let code = failure.as_ref().and_then(|own| Some(own.code()?.code()));
        assert_eq!(code, is_refused.then_some("55000"), "{sql}: {failure:?}");
    }
    assert_eq!(rows(&client, "TABLE seen").await, [[Some("5".to_owned())]]);
}

#[tokio::test]
async fn a_revocation_waits_for_the_switch_that_creates_its_object_again() {
    let folder = Folder::new("switch-revoke");
    let server = Server::launch(&mut serving(&folder.path().join("data"), &[])).expect("it starts");
    let (switching, other) = (server.connect().await, server.connect().await);
    let schema = |of: &str| {
        format!(
            "CREATE TABLE t (id int PRIMARY KEY, a {of}); CREATE VIEW v AS SELECT a FROM t; GRANT SELECT ON v TO PUBLIC; \
             CREATE FUNCTION f() RETURNS text BEGIN ATOMIC SELECT a::text FROM v; END; CREATE SEQUENCE s;"
        )
    };
    rows(&other, &schema("int")).await;
    rows(&other, "INSERT INTO t VALUES (1, 1)").await;
    let file = folder.path().join("schema.sql");
    std::fs::write(&file, schema("text")).expect("the file is written");
    let url = format!("postgres://test@{}/nodedb", server.pg);
    let (_, plan) = ndb(&["schema", "plan", "--url", &url], &file);
    // Each statement has one line. The switch begins with its comparison of the definitions.
    for sql in plan.lines().filter(|line| !line.starts_with("--")) {
        rows(&switching, sql).await;
        if sql.contains("DECLARE root regclass") {
            break;
        }
    }
    rows(&other, "SET lock_timeout = 50").await;
    for sql in [
        "REVOKE SELECT ON v FROM PUBLIC",
        "REVOKE EXECUTE ON FUNCTION f FROM PUBLIC",
        "ALTER SEQUENCE s OWNED BY t.a",
    ] {
        let failure = other.batch_execute(sql).await.expect_err(sql);
        assert_eq!(failure.code().map(|own| own.code()), Some("55P03"), "{sql}");
    }
}

#[tokio::test]
async fn a_backfill_fails_if_a_trigger_moves_its_rows() {
    let folder = Folder::new("backfill-moves");
    let server = Server::launch(&mut serving(&folder.path().join("data"), &[])).expect("it starts");
    let client = server.connect().await;
    let moving = |step: u32| {
        format!(
            "CREATE OR REPLACE FUNCTION move() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.id := NEW.id + {step}; RETURN NEW; END'"
        )
    };
    for sql in [
        "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT 100 * k, 0 FROM generate_series(1, 100) k",
        &moving(150),
        "CREATE TRIGGER move BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION move()",
    ] {
        rows(&client, sql).await;
    }
    let migrations = folder.path().join("migrations");
    std::fs::create_dir(&migrations).expect("a folder");
    let backfill = "-- ndb:backfill\nUPDATE t SET n = n + 1;\n";
    std::fs::write(migrations.join("001_add.sql"), backfill).expect("the file is written");
    let url = format!("postgres://test@{}/nodedb", server.pg);
    let up = || ndb(&["migrate", "up", "--url", &url, "--dir"], &migrations);
    let (is_good, said) = up();
    assert!(!is_good && said.contains("changes the key"), "{said}");
    rows(&client, &moving(0)).await;
    let (is_good, said) = up();
    assert!(is_good, "{said}");
    let counts = rows(&client, "SELECT DISTINCT n FROM t").await;
    assert_eq!(counts, [[Some("1".to_owned())]]);
}
