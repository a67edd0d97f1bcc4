//! What a server writes into its log.

use std::path::Path;
use std::time::Duration;

use serde_json::Value as Json;

use crate::server::{Folder, Server, serving};

/// Starts a server with a log of JSON lines in `log.json`, runs the statements, and stops it; gives
/// the lines.
fn logged(options: &[&str], run: impl AsyncFnOnce(&Server, &Path)) -> Vec<Json> {
    let folder = Folder::new("log");
    let file = folder.path().join("log.json");
    let mut command = serving(&folder.path().join("data"), options);
    command
        .args(["--shards", "4", "--cores", "1", "--checkpoint-log", "64kB"])
        .args(["--log-format", "json", "--log-file"])
        .arg(&file);
    let server = Server::launch(&mut command).expect("it serves");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(run(&server, &file));
    drop(runtime);
    assert!(server.terminate().success());
    let text = std::fs::read_to_string(&file).expect("a log");
    let parse = |line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{line}: {e}"));
    text.lines().map(parse).collect()
}

fn find<'a>(lines: &'a [Json], message: &str) -> Vec<&'a Json> {
    lines.iter().filter(|l| l["message"] == message).collect()
}

#[test]
fn a_run_is_logged_from_start_to_stop() {
    let lines = logged(&[], async |server, file| {
        let client = server.connect().await;
        let create = "CREATE TABLE t (id INT PRIMARY KEY, s TEXT)";
        client.batch_execute(create).await.expect("a table");
        let insert = "INSERT INTO t SELECT n, repeat('x', 1000) FROM generate_series(1, 500) s(n)";
        client.batch_execute(insert).await.expect("rows");
        client
            .batch_execute("SELECT nothing")
            .await
            .expect_err("unknown");
        let is_logged = |text: &str| text.contains("\"message\":\"checkpoint\"");
        while !is_logged(&std::fs::read_to_string(file).expect("a log")) {
            // reason: a checkpoint comes on its own; it takes a moment.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    let start = find(&lines, "the server has started");
    assert_eq!(start.len(), 1, "{lines:#?}");
    assert_eq!(start[0]["version"], env!("CARGO_PKG_VERSION"));
    let settings = start[0]["settings"].as_str().expect("the settings");
    assert!(settings.contains("checkpoint_log = 64kB"), "{settings}");
    assert!(!find(&lines, "checkpoint").is_empty(), "{lines:#?}");
    let failed = lines.iter().find(|l| l["code"] == "42703");
    let failed = failed.unwrap_or_else(|| panic!("{lines:#?}"));
    assert_eq!(failed["statement"], "SELECT nothing");
    assert_eq!(find(&lines, "the server has stopped").len(), 1);
    // Nobody has asked for these.
    for message in ["connection opened", "slow statement"] {
        assert!(find(&lines, message).is_empty(), "{lines:#?}");
    }
}

#[test]
fn connections_and_slow_statements_are_logged_when_asked_for() {
    let all = ["--log-level", "debug", "--log-min-duration-statement", "0"];
    let run = async |server: &Server, _: &Path| {
        let client = server.connect().await;
        let rows = client.query("SELECT $1::text", &[&"secret"]).await;
        assert_eq!(rows.expect("a row").len(), 1);
    };
    let slow = |lines: &[Json]| {
        let all = find(lines, "slow statement");
        let one = all.iter().find(|l| l["statement"] == "SELECT $1::text");
        (*one.unwrap_or_else(|| panic!("{lines:#?}"))).clone()
    };
    let lines = logged(&all, run);
    assert!(!find(&lines, "connection opened").is_empty(), "{lines:#?}");
    assert!(!find(&lines, "connection closed").is_empty(), "{lines:#?}");
    assert!(slow(&lines)["duration_ms"].as_f64().expect("a time") > 0.0);
    assert!(!format!("{lines:?}").contains("secret"));
    let lines = logged(&[&all[..], &["--log-parameters", "on"]].concat(), run);
    assert_eq!(slow(&lines)["parameters"], "$1 = 'secret'");
}

#[test]
fn settings_of_a_session_select_what_is_logged_at_any_level() {
    let lines = logged(
        &["--log-level", "error", "--log-parameters", "on"],
        async |server, _| {
            let client = server.connect().await;
            for sql in [
                "SELECT 'unasked'",
                "DO $$ BEGIN RAISE LOG 'noted %', 1; RAISE NOTICE 'quiet'; END $$",
                "SET log_statement = ddl",
                "CREATE TABLE t (n INT)",
                "INSERT INTO t VALUES (1)",
                "SET log_statement = mod",
                "PREPARE more AS INSERT INTO t VALUES (2)",
                "EXECUTE more",
                "TABLE t",
                "SET log_statement = 'all'",
                "SELECT 'asked'",
                "CREATE USER ada PASSWORD 'hush'",
                "SELECT 'postgres://ada:hush@host', 1",
                "ALTER DATABASE nodedb SET log_connections = on",
            ] {
                client.batch_execute(sql).await.expect(sql);
            }
            let check = client
                .query("SELECT $1::text AS password", &[&"hush"])
                .await;
            check.expect("a row");
            let other = server.connect().await;
            let refused = other
                .batch_execute("SET ROLE ada; SET log_statement = none")
                .await;
            let code = refused.expect_err("no superuser").code().cloned();
            assert_eq!(code.expect("a code").code(), "42501");
        },
    );
    let statements = find(&lines, "statement").into_iter();
    let statements = Vec::from_iter(statements.filter_map(|own| own["statement"].as_str()));
    let expected = [
        "CREATE TABLE t (n INT)",
        "EXECUTE more",
        "SELECT 'asked'",
        "CREATE USER ada PASSWORD …",
        "SELECT $1, $2",
        "ALTER DATABASE nodedb SET log_connections = on",
        "SELECT $1::text AS password",
    ];
    assert_eq!(statements, expected);
    let raised = find(&lines, "raised").into_iter();
    assert_eq!(Vec::from_iter(raised.map(|own| &own["text"])), ["noted 1"]);
    assert_eq!(find(&lines, "connection opened").len(), 1);
    assert!(!format!("{lines:?}").contains("hush"), "{lines:#?}");
}

#[test]
fn settings_of_a_session_keep_values_of_errors_out_of_the_log() {
    let lines = logged(&[], async |server, _| {
        let client = server.connect().await;
        let start = "CREATE TABLE t (s TEXT PRIMARY KEY); INSERT INTO t VALUES ('hush');
            SET log_min_error_statement = panic; SET log_error_verbosity = terse";
        client.batch_execute(start).await.expect("a row");
        let again = client.batch_execute("INSERT INTO t VALUES ('hush')").await;
        again.expect_err("a duplicate");
    });
    assert!(lines.iter().any(|own| own["code"] == "23505"), "{lines:#?}");
    assert!(!format!("{lines:?}").contains("hush"), "{lines:#?}");
}

#[test]
fn the_error_of_a_url_with_a_key_is_logged_without_it() {
    let lines = logged(&[], async |server, _| {
        let client = server.connect().await;
        for start in ["BACKUP TO", "COPY (SELECT 1) TO", "SELECT * FROM"] {
            let sql = format!("{start} 's3://id:hush/hush@bucket/a.parquet'");
            client.batch_execute(&sql).await.expect_err(&sql);
        }
    });
    assert_eq!(find(&lines, "invalid URL").len(), 3, "{lines:#?}");
    assert!(!format!("{lines:?}").contains("hush"), "{lines:#?}");
}

#[test]
fn a_failed_statement_that_may_pass_a_secret_is_logged_without_values() {
    let lines = logged(&[], async |server, _| {
        let client = server.connect().await;
        let table = "CREATE TABLE accounts (name text NOT NULL, password text, token uuid)";
        client.batch_execute(table).await.expect(table);
        for sql in [
            "INSERT INTO accounts (password) VALUES ('hush')",
            "UPDATE accounts SET token = 'hush'",
            "SELECT crypt(1 'hush')",
            "SELECT nothing('postgres://ada:hush@localhost')",
            "ALTER AUTH PROVIDER nobody JWKS 'hush'",
        ] {
            client.batch_execute(sql).await.expect_err(sql);
        }
    });
    let failed = Vec::from_iter(lines.iter().filter(|own| own["statement"].is_string()));
    assert_eq!(failed.len(), 5, "{lines:#?}");
    assert_eq!(
        failed[0]["statement"],
        "INSERT INTO accounts (password) VALUES ($1)"
    );
    assert_eq!(failed[1]["message"], "invalid input syntax for type uuid");
    assert!(!format!("{lines:?}").contains("hush"), "{lines:#?}");
}

#[test]
fn a_flood_is_counted_and_hides_no_other_line() {
    const FLOOD: u64 = 200;
    let lines = logged(&[], async |server, _| {
        let client = server.connect().await;
        let users = "CREATE USER ada PASSWORD 'secret'; ALTER ROLE nodedb PASSWORD 'secret'";
        client.batch_execute(users).await.expect("two passwords");
        let refuse = async |credentials: &str| {
            let header = format!("Authorization: {credentials}\r\n");
            let reply = crate::http::request(server, "GET /metrics", &header, b"").await;
            assert_eq!(reply.status, 401);
        };
        for _ in 0..FLOOD {
            refuse("Bearer ey.0.0").await;
        }
        refuse("Token ada:wrong").await;
        refuse(&format!("Token {}:wrong", "x".repeat(30_000))).await;
    });
    let written = find(&lines, "a JSON Web Token was refused").len() as u64;
    let reports = find(&lines, "log lines were suppressed");
    let suppressed: u64 = reports.iter().filter_map(|own| own["lines"].as_u64()).sum();
    assert!(
        suppressed > 0 && written + suppressed == FLOOD,
        "{written} {reports:?}"
    );
    assert_eq!(reports[0]["author"], "address 127.0.0.1");
    let failed = find(&lines, "a login has failed");
    assert_eq!(failed[0]["user"], "ada");
    assert!(failed[1].to_string().len() < 1000);
}
