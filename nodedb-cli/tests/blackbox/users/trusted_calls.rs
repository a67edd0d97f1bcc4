//! A restricted session cannot learn the result of a trusted routine and undo its writes.

use std::time::{Duration, Instant};

use tokio_postgres::{Client, NoTls};

use super::postgres;
use super::revoked::{outcome, until_closed};
use crate::http::{JSON, request};
use crate::load::rows;
use crate::server::{Folder, HANG_MAX, Server, serving};

const SCHEMA: &str = "
    CREATE USER app;
    CREATE TABLE safe AS SELECT 7 AS pin, 0 AS failures;
    CREATE TABLE notes (id int PRIMARY KEY);
    CREATE FUNCTION opens(guess int) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER AS $$BEGIN
        IF guess = (SELECT pin FROM safe) THEN RETURN true; END IF;
        UPDATE safe SET failures = failures + 1;
        RETURN false;
    END$$;
    CREATE PROCEDURE knock() LANGUAGE sql SECURITY DEFINER AS 'UPDATE safe SET failures = failures + 1';
    CREATE FUNCTION note_and_open(guess int) RETURNS boolean LANGUAGE plpgsql AS $$BEGIN
        INSERT INTO notes VALUES (guess);
        RETURN opens(guess);
    END$$;
    CREATE FUNCTION open_and_note(guess int) RETURNS boolean LANGUAGE plpgsql AS $$DECLARE is_open boolean; BEGIN
        PERFORM set_config('response.status', '202', true);
        is_open := opens(guess);
        INSERT INTO notes VALUES (2 / guess);
        RETURN is_open;
    END$$;
    CREATE FUNCTION note_count() RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER
        AS 'BEGIN RETURN (SELECT count(*) FROM notes); END';
    CREATE VIEW first_try AS SELECT opens(1) AS is_open;
    CREATE TABLE doors (id int);
    CREATE FUNCTION try_door() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
        AS 'BEGIN PERFORM opens(NEW.id); RETURN NEW; END';
    CREATE TRIGGER tried AFTER INSERT ON doors FOR EACH ROW EXECUTE FUNCTION try_door();
    GRANT ALL ON notes, doors, first_try TO app;
    GRANT RESTRICTED ACCESS ON notes, doors, first_try;
    GRANT RESTRICTED ACCESS ON ROUTINE opens, knock, note_count";

/// Returns the server, a superuser's session and a restricted token.
async fn start(folder: &Folder) -> (Server, Client, String) {
    let options = ["--cores", "1", "--rest-schemas", "public"];
    let server = Server::launch(&mut serving(folder.path(), &options)).expect("it starts");
    let owner = server.connect().await;
    rows(&owner, SCHEMA).await;
    let token = outcome(
        &owner,
        "CREATE TOKEN t FOR app VALID FOR '1 hour' RESTRICTED",
    )
    .await;
    (server, owner, token)
}

/// Returns the failures that were counted since the last call.
async fn counted(owner: &Client) -> String {
    outcome(
        owner,
        "SELECT failures FROM safe; UPDATE safe SET failures = 0",
    )
    .await
}

#[tokio::test]
async fn no_rollback_and_no_error_undoes_a_call() {
    let folder = Folder::new("trusted-sql");
    let (server, owner, token) = start(&folder).await;
    let app = postgres(server.pg, "token", &token).await.expect("a login");
    for (sql, expected, failures) in [
        ("SELECT opens(1)", "f", "1"),
        ("BEGIN; SELECT opens(1); ROLLBACK", "f", "1"),
        (
            "BEGIN; SAVEPOINT s; SELECT opens(1); ROLLBACK TO s; COMMIT",
            "f",
            "1",
        ),
        (
            "BEGIN; DECLARE c CURSOR FOR SELECT opens(1); FETCH c; ROLLBACK",
            "f",
            "1",
        ),
        ("BEGIN; CALL knock(); ROLLBACK", "", "1"),
        ("BEGIN; TABLE first_try; ROLLBACK", "f", "1"),
        ("SELECT 1 / opens(1)::int", "22012", "1"),
        ("SELECT opens(1); SELECT 1 / 0", "22012", "1"),
        (
            "SELECT 1 / count(*) FROM generate_series(1, 3) n WHERE opens(n)",
            "22012",
            "3",
        ),
        // A routine with the client's rights is a part of the client's transaction.
        ("SELECT open_and_note(1)", "f", "1"),
        ("BEGIN; SELECT open_and_note(2); ROLLBACK", "f", "1"),
        ("SELECT open_and_note(0)", "22012", "1"),
        ("SELECT note_and_open(7)", "25001", "0"),
        // A refusal does not depend on the guess.
        ("BEGIN READ ONLY; SELECT opens(1)", "25006", "0"),
        ("BEGIN READ ONLY; SELECT opens(7)", "25006", "0"),
        (
            "BEGIN; INSERT INTO notes VALUES (3); SELECT opens(7)",
            "25001",
            "0",
        ),
        ("INSERT INTO notes SELECT 4 WHERE opens(7)", "25001", "0"),
        // The client's own transaction goes on, and routines that do not write are a part of it.
        (
            "BEGIN; SELECT opens(1); INSERT INTO notes VALUES (5); ROLLBACK",
            "f",
            "1",
        ),
        (
            "BEGIN; INSERT INTO notes VALUES (6); SELECT note_count(); ROLLBACK",
            "2",
            "0",
        ),
        ("BEGIN; INSERT INTO doors VALUES (1); ROLLBACK", "", "0"),
        ("INSERT INTO doors VALUES (1)", "", "1"),
    ] {
        assert_eq!(outcome(&app, sql).await, expected, "{sql}");
        rows(&app, "ROLLBACK").await;
        assert_eq!(counted(&owner).await, failures, "{sql}");
    }
    assert_eq!(
        outcome(&owner, "SELECT array_agg(id) FROM notes").await,
        "{2}"
    );
    // Other sessions keep PostgreSQL's behaviour.
    let plain = postgres(server.pg, "app", "").await.expect("a login");
    rows(&plain, "BEGIN; SELECT opens(1); ROLLBACK").await;
    assert_eq!(counted(&owner).await, "0");
}

#[tokio::test]
async fn no_rest_request_undoes_a_call() {
    let folder = Folder::new("trusted-rest");
    let (server, owner, token) = start(&folder).await;
    let post = async |path: &str, header: &str, body: &str| {
        let headers = format!("{JSON}Authorization: Bearer {token}\r\n{header}");
        request(
            &server,
            &format!("POST /rest/v1/{path}"),
            &headers,
            body.as_bytes(),
        )
        .await
    };
    let (guess, rollback) = (r#"{"guess": 1}"#, "Prefer: tx=rollback\r\n");
    let single = "Accept: application/vnd.pgrst.object+json\r\n";
    for (path, header, status) in [
        ("rpc/opens", rollback, 200),
        ("rpc/opens?pgrst_scalar=is.true", single, 406),
        ("rpc/open_and_note", "", 202),
    ] {
        let reply = post(path, header, guess).await;
        assert_eq!(
            (reply.status, &*counted(&owner).await),
            (status, "1"),
            "{reply:?}"
        );
    }
    let strict = "Prefer: tx=rollback, handling=strict\r\n";
    let reply = post("notes", strict, r#"{"id": 10}"#).await;
    assert!(
        reply.status == 400 && reply.body.contains("PGRST122"),
        "{reply:?}"
    );
    let reply = post("notes", rollback, r#"{"id": 9}"#).await;
    assert!(
        reply.status == 201 && !reply.head.contains("tx="),
        "{reply:?}"
    );
    assert_eq!(outcome(&owner, "SELECT max(id) FROM notes").await, "9");
}

#[tokio::test]
async fn no_idempotent_request_repeats_a_call() {
    let folder = Folder::new("trusted-key");
    let (server, owner, token) = start(&folder).await;
    for (key, sql, statuses, failures) in [
        ("a", "SELECT opens(1)", [200, 200], "1"),
        ("b", "SELECT opens(1), opens(2)", [200, 200], "2"),
        ("c", "SELECT 1 / opens(1)::int", [400, 409], "1"),
        ("d", "SELECT 1 / 0", [400, 400], "0"),
    ] {
        let headers = format!("{JSON}Authorization: Bearer {token}\r\nIdempotency-Key: {key}\r\n");
        let body = format!(r#"{{"sql": "{sql}"}}"#);
        for status in statuses {
            let reply = request(&server, "POST /v1/query", &headers, body.as_bytes()).await;
            assert_eq!(reply.status, status, "{sql}: {reply:?}");
        }
        assert_eq!(counted(&owner).await, failures, "{sql}");
    }
}

#[tokio::test]
async fn no_view_and_no_domain_undoes_a_call() {
    let folder = Folder::new("trusted-indirect");
    let (server, owner, token) = start(&folder).await;
    let schema = "
        CREATE TABLE tries AS SELECT 1 AS guess;
        CREATE VIEW wrong_tries AS SELECT guess FROM tries WHERE NOT opens(guess);
        CREATE DOMAIN wrong_pin AS int CHECK (NOT opens(VALUE));
        CREATE TABLE checked (guess wrong_pin);
        CREATE TABLE guarded AS SELECT 1 AS guess;
        ALTER TABLE guarded ENABLE ROW LEVEL SECURITY;
        CREATE POLICY wrong ON guarded USING (NOT opens(guess));
        GRANT ALL ON wrong_tries, checked, guarded TO app;
        GRANT RESTRICTED ACCESS ON wrong_tries, checked";
    rows(&owner, schema).await;
    let app = postgres(server.pg, "token", &token).await.expect("a login");
    for (sql, expected, failures) in [
        ("BEGIN; TABLE wrong_tries", "1", "1"),
        ("BEGIN READ ONLY; TABLE wrong_tries", "25006", "0"),
        ("BEGIN; DELETE FROM wrong_tries RETURNING 1", "25001", "0"),
        ("BEGIN; SELECT 1::wrong_pin", "1", "1"),
        // The rules of a table are a part of their statement.
        (
            "BEGIN; INSERT INTO checked VALUES (1) RETURNING 2",
            "2",
            "0",
        ),
        ("BEGIN; DELETE FROM guarded RETURNING 2", "2", "0"),
    ] {
        assert_eq!(outcome(&app, sql).await, expected, "{sql}");
        rows(&app, "ROLLBACK").await;
        assert_eq!(counted(&owner).await, failures, "{sql}");
    }
}

#[tokio::test]
async fn the_cursors_of_a_call_outlast_its_commit() {
    let folder = Folder::new("trusted-cursor");
    let (server, owner, token) = start(&folder).await;
    let schema = "
        CREATE FUNCTION pins(own refcursor) RETURNS refcursor LANGUAGE plpgsql SECURITY DEFINER AS $$BEGIN
            UPDATE safe SET failures = failures + 1;
            OPEN own FOR SELECT pin FROM safe;
            RETURN own;
        END$$;
        GRANT RESTRICTED ACCESS ON FUNCTION pins";
    rows(&owner, schema).await;
    let app = postgres(server.pg, "token", &token).await.expect("a login");
    for (sql, expected) in [
        ("BEGIN; SELECT pins('c')", "c"),
        ("FETCH c", "7"),
        ("SELECT pins(NULL)", "<unnamed portal 1>"),
        ("SELECT pins(NULL)", "<unnamed portal 2>"),
        ("SELECT pins('c')", "42P03"),
        ("ROLLBACK; FETCH c", "34000"),
    ] {
        assert_eq!(outcome(&app, sql).await, expected, "{sql}");
    }
    assert_eq!(counted(&owner).await, "4");
}

#[tokio::test]
async fn a_spent_budget_refuses_the_right_guess_too() {
    let folder = Folder::new("trusted-budget");
    let (server, owner, token) = start(&folder).await;
    let budget = "ALTER ROLE app BUDGET (written_bytes_per_day = '2kB')";
    rows(&owner, budget).await;
    let app = postgres(server.pg, "token", &token).await.expect("a login");
    assert_eq!(outcome(&app, "SELECT opens(7)").await, "t");
    let mut answer = String::new();
    for step in 0..40 {
        let sql = format!("INSERT INTO notes SELECT {step} * 4 + generate_series(0, 3)");
        answer = outcome(&app, &sql).await;
        if !answer.is_empty() {
            break;
        }
    }
    assert_eq!(answer, "53N01");
    for guess in ["SELECT opens(1)", "SELECT opens(7)"] {
        assert_eq!(outcome(&app, guess).await, "53N01", "{guess}");
    }
}

/// Lets the client lock the counter. The sequence shows that a wrong guess is about to wait for that lock.
const LOCKABLE: &str = "
    CREATE SEQUENCE begun;
    ALTER TABLE safe ADD note text DEFAULT repeat('x', 100);
    CREATE OR REPLACE FUNCTION opens(guess int) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER AS $$BEGIN
        IF guess = (SELECT pin FROM safe) THEN RETURN true; END IF;
        PERFORM nextval('begun');
        PERFORM FROM safe FOR UPDATE;
        UPDATE safe SET failures = failures + 1;
        RETURN false;
    END$$;
    GRANT SELECT (failures), UPDATE (failures) ON safe TO app;
    GRANT RESTRICTED ACCESS ON safe";
const LOCK: &str = "BEGIN; SELECT failures FROM safe FOR UPDATE";

async fn until_true(owner: &Client, sql: &str) {
    let began = Instant::now();
    while outcome(owner, sql).await != "t" {
        assert!(began.elapsed() < HANG_MAX, "{sql}");
        // reason: nothing tells a client of these changes.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until a call has found its guess wrong.
async fn until_begun(owner: &Client) {
    until_true(owner, "SELECT is_called FROM begun").await;
    rows(owner, "SELECT setval('begun', 1, false)").await;
}

#[tokio::test]
async fn no_lock_and_no_interruption_undoes_a_call() {
    let folder = Folder::new("trusted-lock");
    let (server, owner, token) = start(&folder).await;
    rows(&owner, LOCKABLE).await;
    let login = async || postgres(server.pg, "token", &token).await.expect("a login");
    let headers = format!("{JSON}Authorization: Bearer {token}\r\n");
    let hang_up = async |what: &str, body: &str| {
        tokio::select! {
            reply = request(&server, what, &headers, body.as_bytes()) => assert_eq!(reply.status, 200),
            () = until_begun(&owner) => {}
        }
    };
    for way in ["lock_timeout", "cancel", "query", "rest"] {
        let (holder, app) = (login().await, login().await);
        assert_eq!(outcome(&holder, LOCK).await, "0");
        match way {
            "lock_timeout" => {
                rows(&app, "SET lock_timeout = 1").await;
                assert_eq!(outcome(&app, "SELECT opens(1)").await, "f");
                assert_eq!(outcome(&app, "SHOW lock_timeout").await, "1ms");
            }
            "cancel" => {
                let cancel = async {
                    until_begun(&owner).await;
                    app.cancel_token().cancel_query(NoTls).await.expect("sent");
                };
                tokio::join!(outcome(&app, "SELECT opens(1)"), cancel);
            }
            "query" => hang_up("POST /v1/query", r#"{"sql": "SELECT opens(1)"}"#).await,
            _ => hang_up("POST /rest/v1/rpc/opens", r#"{"guess": 1}"#).await,
        }
        until_true(&owner, "SELECT failures = 1 FROM safe").await;
        until_closed(&holder).await;
        let reset = "UPDATE safe SET failures = 0; SELECT setval('begun', 1, false)";
        rows(&owner, reset).await;
    }
}

#[tokio::test]
async fn no_conflict_and_no_other_session_undoes_a_call() {
    let folder = Folder::new("trusted-conflict");
    let (server, owner, token) = start(&folder).await;
    rows(&owner, LOCKABLE).await;
    let budget = "ALTER ROLE app BUDGET (written_bytes_per_day = '2kB')";
    rows(&owner, budget).await;
    let login = async || postgres(server.pg, "token", &token).await.expect("a login");
    let (app, spender, writer) = (login().await, login().await, server.connect().await);
    for (guess, spends) in [
        (
            "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT opens(1); ROLLBACK",
            false,
        ),
        ("SELECT opens(1)", true),
    ] {
        let change = "SELECT setval('begun', 1, false); BEGIN; UPDATE safe SET pin = pin";
        rows(&writer, change).await;
        let meanwhile = async {
            until_begun(&owner).await;
            for id in (0..1000).take_while(|_| spends) {
                if outcome(&spender, &format!("INSERT INTO notes VALUES ({id})")).await == "53N01" {
                    break;
                }
            }
            rows(&writer, "COMMIT").await;
        };
        let (answer, ()) = tokio::join!(outcome(&app, guess), meanwhile);
        assert_eq!((&*answer, &*counted(&owner).await), ("f", "1"), "{guess}");
    }
}

#[tokio::test]
async fn a_superuser_stops_a_call() {
    let folder = Folder::new("trusted-stop");
    let (server, owner, token) = start(&folder).await;
    rows(&owner, LOCKABLE).await;
    rows(
        &owner,
        "ALTER ROLE app BUDGET (statement_timeout = 'unlimited')",
    )
    .await;
    let app = postgres(server.pg, "token", &token).await.expect("a login");
    let writer = server.connect().await;
    rows(&writer, LOCK).await;
    let stop = async {
        until_begun(&owner).await;
        let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE usename = 'app'";
        assert_eq!(outcome(&owner, cancel).await, "t");
    };
    let (answer, ()) = tokio::join!(outcome(&app, "SELECT opens(1)"), stop);
    assert_eq!(answer, "57014");
}
