//! The files that each release has written give the answers that it gave.
//!
//! `oracles/released/` has made the archives in `tests/released/`, and describes them. They are never made again.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};

use nodedb_testing::by_level;
use serde_json::{Value, json};
use tokio_postgres::{Config, NoTls, SimpleQueryMessage};

use crate::cluster::{reserve_processor, until};
use crate::http::{SQL, request};
use crate::resp::{self, Reply};
use crate::server::{Folder, HANG_MAX, Server, serving};

/// The formats and names of the single servers.
const SERVERS: [(u32, &str); 3] = [(9, "server"), (12, "encrypted"), (12, "server")];

/// The unpacked files of a release. Programs run in their folder, where the tablespace is.
struct Stored(Folder);

impl Stored {
    fn of(format: impl std::fmt::Display) -> Stored {
        let path = format!("tests/released/format-{format}.tar.zst");
        let archive = std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap();
        let folder = Folder::new("released");
        let mut tar = Command::new("tar");
        tar.arg("-xC").arg(folder.path()).stdin(Stdio::piped());
        let mut tar = tar.spawn().expect("tar runs");
        let unpacked = zstd::decode_all(&archive[..]).expect("an archive");
        tar.stdin.take().unwrap().write_all(&unpacked).unwrap();
        assert!(tar.wait().unwrap().success());
        Stored(folder)
    }

    fn ndb(&self, arguments: &[&str]) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
        let output = command.args(arguments).current_dir(self.0.path()).output();
        let output = output.expect("the binary runs");
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    }

    fn start(&self, name: &str, cores: u32, options: &[&str]) -> Server {
        let mut command = serving(Path::new(name), options);
        command.args(["--cores", &cores.to_string(), "--resp-port", "0"]);
        command.args(["--log-level", "warn"]);
        Server::launch(command.current_dir(self.0.path())).expect("the server starts")
    }

    /// Asks the stored questions, without those that need the original if the server `is_copy`. Then checks all tables.
    async fn assert_answers(&self, name: &str, server: &Server, is_copy: bool) {
        let lines = std::fs::read_to_string(self.0.path().join(format!("{name}.answers")));
        let mut wrong = Vec::new();
        for line in lines.expect("the answers").lines() {
            let entry: Value = serde_json::from_str(line).expect("an entry");
            let now = UNIX_EPOCH.elapsed().expect("a clock").as_secs();
            let has_expired = entry["expires"].as_u64().is_some_and(|at| at < now);
            let was_unsupported = entry["answer"] == "0A000";
            if has_expired || was_unsupported || is_copy && entry["needs"] == "original" {
                continue;
            }
            let (began, mut answer) = (Instant::now(), send(server, &entry).await);
            while answer != entry["answer"] && entry.get("until").is_some() {
                assert!(
                    began.elapsed() < HANG_MAX,
                    "{line} gives {answer}; {wrong:#?}"
                );
                // reason: nothing tells a client that a background job has caught up.
                tokio::time::sleep(Duration::from_millis(100)).await;
                answer = send(server, &entry).await;
            }
            if answer != entry["answer"] {
                wrong.push(format!("{line}\n  gives {answer}"));
            }
        }
        assert!(wrong.is_empty(), "{name}:\n{}", wrong.join("\n"));
        assert_indexes_agree(server).await;
    }
}

fn key_of(name: &str) -> &'static [&'static str] {
    match name {
        "encrypted" => &["--key-file", "master.key"],
        _ => &[],
    }
}

/// Returns the rows of an entry, or its SQLSTATE.
async fn send(server: &Server, entry: &Value) -> Value {
    if let Some(command) = entry["redis"].as_str() {
        return match resp::Client::connect(server).await.ask(command).await {
            Reply::Number(number) => json!([[number.to_string()]]),
            Reply::Text(text) => json!([[text]]),
            other => json!(format!("{other:?}")),
        };
    }
    let sql = entry["sql"].as_str().expect("a statement");
    if let Some(key) = entry["key"].as_str() {
        let headers = format!("{SQL}Idempotency-Key: {key}\r\n");
        let reply = request(server, "POST /v1/query", &headers, sql.as_bytes()).await;
        return (reply.json().get("rows"))
            .map_or_else(|| reply.json()["code"].clone(), Value::clone);
    }
    let mut config = Config::new();
    config
        .hostaddr(server.pg.ip())
        .port(server.pg.port())
        .dbname(entry["database"].as_str().expect("a database"))
        .user(entry["as"][0].as_str().unwrap_or("nodedb"))
        .password(entry["as"][1].as_str().unwrap_or_default());
    let (client, connection) = config.connect(NoTls).await.expect(sql);
    tokio::spawn(connection);
    match client.simple_query(sql).await {
        Ok(messages) => Value::from_iter(messages.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => {
                Some(Value::from_iter((0..row.len()).map(|at| row.get(at))))
            }
            _ => None,
        })),
        Err(error) => json!(error.code().expect(sql).code()),
    }
}

async fn rows(server: &Server, database: &Value, sql: &str) -> Vec<Value> {
    let answer = send(server, &json!({"database": database, "sql": sql})).await;
    let rows = answer.as_array().cloned();
    rows.unwrap_or_else(|| panic!("{sql} fails with {answer}"))
}

async fn assert_indexes_agree(server: &Server) {
    let databases = "SELECT datname FROM pg_database WHERE NOT datistemplate";
    let indexed = "SELECT DISTINCT indrelid::regclass::text FROM pg_index JOIN pg_class c ON c.oid = indrelid \
        WHERE relkind = 'r' AND relnamespace <> 'pg_catalog'::regnamespace";
    for database in rows(server, &json!("nodedb"), databases).await {
        for table in rows(server, &database[0], indexed).await {
            let check = format!("CHECK COLLECTION {}", table[0].as_str().unwrap());
            let problems = rows(server, &database[0], &check).await;
            assert!(problems.is_empty(), "{check}: {problems:?}");
        }
    }
}

#[tokio::test]
async fn a_killed_server_of_each_release_opens_in_place() {
    for (format, name) in &SERVERS[..by_level(2, 3)] {
        for cores in &[4, 1, 2][..by_level(1, 3)] {
            let (stored, key) = (Stored::of(*format), key_of(name));
            let manifest = || std::fs::read(stored.0.path().join(name).join("manifest")).unwrap();
            let before = manifest();
            stored.ndb(&[&["check", name], key].concat());
            assert_eq!(manifest(), before, "a check converts nothing");
            stored.start(name, *cores, key).kill();
            let server = stored.start(name, *cores, key);
            stored.assert_answers(name, &server, false).await;
            assert!(server.terminate().success());
            stored.ndb(&[&["check", name], key].concat());
        }
    }
}

/// The archive has a data directory of format 9, and in `made-by.sql` the statements that made it.
#[tokio::test]
async fn calls_and_generated_values_of_format_9_are_converted() {
    let (stored, database) = (Stored::of("9-calls"), json!("nodedb"));
    let log = stored.0.path().join("log");
    let start = || {
        let mut command = serving(Path::new("server"), &["--cores", "2"]);
        command.stderr(std::fs::File::create(&log).expect("a log"));
        Server::launch(command.current_dir(stored.0.path())).expect("the server starts")
    };
    let refused = |server: Server| {
        assert!(server.terminate().success());
        let log = std::fs::read_to_string(&log).expect("the log");
        let tables = log.split("could not compute the values of table ").skip(1);
        BTreeSet::from_iter(tables.filter_map(|rest| Some(rest.split('"').nth(1)?.to_owned())))
    };
    let server = start();
    let all =
        "SELECT (TABLE calls), caller(), (SELECT folded FROM plain), (SELECT other FROM same_key)";
    let found = rows(&server, &database, all).await;
    assert_eq!(found, [json!(["own", "own", "Ä", "Ä"])]);
    let repair = "UPDATE a_keyed SET a = a; UPDATE parted SET a = a";
    rows(&server, &database, repair).await;
    assert_eq!(Vec::from_iter(refused(server)), ["a_keyed", "listed"]);
    assert_eq!(refused(start()), BTreeSet::new());
}

#[tokio::test]
async fn a_backup_of_each_release_is_restored_and_continued() {
    for (format, name) in &SERVERS[..by_level(1, 3)] {
        for is_continued in &[true, false][..by_level(1, 2)] {
            let (stored, key) = (Stored::of(*format), key_of(name));
            let backup = stored.0.path().join(format!("{name}-backup"));
            let backup = backup.to_str().unwrap();
            if *is_continued {
                let server = stored.start(name, 2, key);
                rows(&server, &json!("nodedb"), &format!("BACKUP TO '{backup}'")).await;
            }
            stored.ndb(&[&["check", backup], key].concat());
            stored.ndb(&[&["restore", backup, "--data-dir", "restored"], key].concat());
            let server = stored.start("restored", 2, key);
            rows(&server, &json!("nodedb"), "RESUME JOBS").await;
            stored.assert_answers(name, &server, true).await;
        }
    }
}

#[tokio::test]
async fn the_nodes_of_a_cluster_of_each_release_open_in_place() {
    for format in &[9, 12][..by_level(1, 2)] {
        let (_processor, stored) = (reserve_processor().await, Stored::of(*format));
        let start = |node: u32| {
            let address = format!("127.0.{format}.{node}");
            let options = ["--listen", &address, "--cluster-port", "0"];
            stored.start(&format!("cluster-{node}"), node, &options)
        };
        // No node is ready before another one runs.
        let nodes = std::thread::scope(|scope| {
            let starts = [1, 2, 3].map(|node| scope.spawn(move || start(node)));
            starts.map(|own| own.join().expect("the node starts"))
        });
        let upgraded =
            "SELECT count(*) FROM ndb_nodes WHERE problem IS NULL AND active_version = max_version";
        until(&nodes[0], upgraded, "3").await;
        stored.assert_answers("cluster", &nodes[1], false).await;
        // A node that lags is a finding too.
        let begun = Instant::now();
        while let [finding, ..] = &rows(&nodes[2], &json!("nodedb"), "CHECK CLUSTER").await[..] {
            assert!(begun.elapsed() < HANG_MAX, "{finding}");
        }
    }
}

/// The exports are loaded by the steps of `docs/guides/upgrades.md`, except that those of format 1 were stored as NDJSON.
#[tokio::test]
async fn the_exports_of_the_first_formats_load() {
    for format in [1, 4] {
        let stored = Stored::of(format);
        let server = stored.start("new", 2, &["--outbound-allow", "127.0.0.1"]);
        let url = format!("ndb://{}", server.native);
        if format == 1 {
            stored.ndb(&["sql", "--url", &url, "-f", "schema.sql"]);
            for table in ["basics", "places"] {
                let file = format!("{table}.ndjson");
                stored.ndb(&["import", &file, "--into", table, "--url", &url]);
            }
            // NDJSON has lost the JSON null of this row. The text is what format 1 writes for it as CSV.
            let csv =
                "id,b,i2,i8,f4,f8,n,p,t,v,y,u,d,ts,tz,iv,j,e,g,gg\n4,,,,,,,,NULL,,,,,,,,null,,,\n";
            std::fs::write(stored.0.path().join("row.csv"), csv).unwrap();
            stored.ndb(&[
                "sql",
                "--url",
                &url,
                "-c",
                "DELETE FROM basics WHERE id = 4",
            ]);
            stored.ndb(&["import", "row.csv", "--into", "basics", "--url", &url]);
        } else {
            stored.ndb(&["sql", "--url", &url, "-f", "roles.sql"]);
            stored.ndb(&["load", "dump.sql", "--url", &url]);
        }
        stored.assert_answers("export", &server, true).await;
    }
}
