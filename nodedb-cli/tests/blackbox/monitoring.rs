//! The views `ndb_load` and `ndb_backups`: what they show, and to whom.

use tokio_postgres::Client;

use crate::cluster::until;
use crate::damage::ndb;
use crate::load::rows;
use crate::server::{Folder, Server, serving};

async fn value(client: &Client, sql: &str) -> String {
    let mut found = rows(client, sql).await;
    found.remove(0).remove(0).expect("a value")
}

/// Returns a query's value for an ordinary role, for a member of `pg_read_all_stats` and for one of `pg_monitor`.
async fn by_role(client: &Client, sql: &str) -> Vec<String> {
    let mut values = Vec::new();
    for (role, member) in [
        ("plain", ""),
        ("counter", "IN ROLE pg_read_all_stats"),
        ("watcher", "IN ROLE pg_monitor"),
    ] {
        let create = format!("CREATE ROLE {role} {member}; SET ROLE {role}");
        rows(client, &create).await;
        values.push(value(client, sql).await);
        rows(client, "RESET ROLE").await;
    }
    values
}

#[tokio::test]
async fn the_load_is_sampled_for_those_who_may_read_the_metrics() {
    let folder = Folder::new("load-history");
    let mut command = serving(folder.path(), &["--cores", "2"]);
    let server = Server::launch(&mut command).expect("it starts");
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (id int)").await;
    let has_writes = "INSERT INTO t VALUES (1); SELECT sum(rows_written) > 0 FROM ndb_load";
    until(&server, has_writes, "t").await;
    let is_plausible = "SELECT min(seconds) >= 9 AND max(ended_at) <= now() AND sum(statements) >= 2 \
        AND sum(client_statements) >= 2 AND sum(client_statement_seconds) > 0 \
        AND max(core_load) > 0 AND max(core_load) <= 1 FROM ndb_load";
    assert_eq!(value(&client, is_plausible).await, "t");
    let seen = by_role(&client, "SELECT count(*) > 0 FROM ndb_load").await;
    assert_eq!(seen, ["f", "t", "t"]);
}

#[tokio::test]
async fn the_backups_are_listed_as_their_files_describe_them() {
    let folder = Folder::new("listed-backups");
    let [data, archive, other] = ["data", "archive", "other"].map(|name| folder.path().join(name));
    let location = archive.to_str().expect("UTF-8");
    let options = [
        "--cores",
        "1",
        "--archive-every",
        "1h",
        "--archive",
        location,
    ];
    let start = || Server::launch(&mut serving(&data, &options)).expect("it starts");
    let server = start();
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t AS SELECT 1 AS id").await;
    for (path, is_archive) in [(&archive, true), (&other, false), (&other, false)] {
        rows(&client, &format!("BACKUP TO '{}'", path.display())).await;
        let described = format!(
            "SELECT location, bytes, to_char(restorable_from, 'HH24:MI:SS'), \
             to_char(restorable_to, 'HH24:MI:SS') FROM ndb_backups WHERE is_archive = {is_archive}"
        );
        let found = rows(&client, &described).await.concat();
        let found = Vec::from_iter(found.into_iter().flatten());
        let [location, bytes, from, to] = &found[..] else {
            panic!("{found:?}");
        };
        assert_eq!(Some(location.as_str()), path.to_str());
        let (_, listed) = ndb(&["backups"], path);
        let (first, last) = listed.split_once(" to ").expect("a period");
        assert!(first.contains(from) && last.contains(to), "{listed}");
        assert!(last.contains(&format!(" {bytes} bytes")), "{listed}");
    }
    let counts = "SELECT count(*) || ' ' || count(location) FROM ndb_backups";
    assert_eq!(by_role(&client, counts).await, ["0 0", "2 0", "2 2"]);

    // An archive that has not worked since the start promises nothing.
    server.kill();
    std::fs::remove_dir_all(&archive).expect("a folder");
    std::fs::write(&archive, "not a folder").expect("a file");
    let server = start();
    let all = rows(&server.connect().await, "TABLE ndb_backups").await;
    let expected = [Some(location), Some("t"), None, None, None];
    assert_eq!(all, [expected.map(|own| own.map(str::to_owned))]);
}
