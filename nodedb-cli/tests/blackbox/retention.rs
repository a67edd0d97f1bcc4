//! What deletes old rows and the files of former cold tables, and whom it asks first.

use std::fs::{File, FileTimes};
use std::path::Path;
use std::time::{Instant, SystemTime};

use crate::cluster::until;
use crate::damage::ndb;
use crate::load::rows;
use crate::server::{Folder, HANG_MAX, Server, serving};

#[tokio::test]
async fn a_slow_deletion_delays_only_the_tables_of_its_owner() {
    let folder = Folder::new("slow-retention");
    let server = Server::launch(&mut serving(folder.path(), &[])).expect("it starts");
    let client = server.connect().await;
    let series =
        "(id int PRIMARY KEY, seen timestamptz) WITH (engine = 'timeseries', time_column = 'seen')";
    for sql in [
        "CREATE ROLE eve",
        &format!("CREATE TABLE slow {series}; CREATE TABLE other {series}"),
        // The referential action has to hash 100 GB.
        "CREATE TABLE child (id int REFERENCES slow ON DELETE SET NULL, CHECK (md5(repeat('0123456789', coalesce(id, 5000000))) <> ''))",
        "INSERT INTO slow VALUES (1, '2000-01-01'); INSERT INTO child SELECT 1 FROM generate_series(1, 2000)",
        "ALTER TABLE slow OWNER TO eve; ALTER TABLE child OWNER TO eve",
        "ALTER TABLE slow SET (retention = '1 second'); ALTER TABLE other SET (retention = '1 second')",
    ] {
        rows(&client, sql).await;
    }
    // The first row may be deleted before the job has reached the slow table.
    for _ in 0..2 {
        rows(&client, "INSERT INTO other VALUES (1, '2000-01-01')").await;
        until(&server, "SELECT count(*) FROM other", "0").await;
    }
    until(&server, "SELECT count(*) FROM slow", "1").await;
    assert!(server.terminate().success());
}

#[tokio::test]
async fn retention_waits_for_an_aggregate_also_across_a_kill() {
    let folder = Folder::new("retention-waits");
    let start = || Server::launch(&mut serving(folder.path(), &[])).expect("it starts");
    let server = start();
    let client = server.connect().await;
    let series = "(at timestamptz NOT NULL) WITH (engine = 'timeseries', time_column = 'at')";
    for sql in [
        &format!("CREATE TABLE read {series}; CREATE TABLE unread {series}"),
        "CREATE MATERIALIZED VIEW days WITH (incremental) AS SELECT time_bucket('1 day', at), count(*) FROM read GROUP BY 1",
        "ALTER CONSUMER days PAUSE",
        "INSERT INTO read SELECT '2001-01-01' FROM generate_series(1, 500)",
        "ALTER TABLE read SET (retention = '1 second'); ALTER TABLE unread SET (retention = '1 second')",
    ] {
        rows(&client, sql).await;
    }
    // The job visits all tables of an owner in turn.
    for _ in 0..2 {
        rows(&client, "INSERT INTO unread VALUES ('2001-01-01')").await;
        until(&server, "SELECT count(*) FROM unread", "0").await;
    }
    until(&server, "SELECT count(*) FROM read", "500").await;
    server.kill();
    let server = start();
    rows(&server.connect().await, "ALTER CONSUMER days RESUME").await;
    until(&server, "SELECT count(*) FROM read", "0").await;
    let sum = "SELECT sum(count) FROM days";
    until(&server, &format!("WAIT FOR CONSUMER days; {sum}"), "500").await;
    rows(&server.connect().await, "REFRESH MATERIALIZED VIEW days").await;
    until(&server, sum, "500").await;
}

#[tokio::test]
async fn retention_waits_for_the_foreign_keys_of_a_load() {
    let folder = Folder::new("retention-load");
    let server = Server::launch(&mut serving(folder.path(), &[])).expect("it starts");
    let (loader, other) = (server.connect().await, server.connect().await);
    let series = "(id int PRIMARY KEY, at timestamptz) WITH (engine = 'timeseries', time_column = 'at', retention = '1 second')";
    rows(&loader, "SET check_function_bodies = false").await;
    rows(&loader, &format!("CREATE TABLE loaded {series}")).await;
    rows(
        &loader,
        "INSERT INTO loaded VALUES (1, '2001-01-01'), (2, '2001-01-01')",
    )
    .await;
    rows(&other, &format!("CREATE TABLE other {series}")).await;
    // `pg_restore --jobs` goes on in other sessions.
    drop(loader);
    let loader = server.connect().await;
    rows(&loader, "SET check_function_bodies = false").await;
    // The job visits all tables of an owner in turn.
    for _ in 0..2 {
        rows(&other, "INSERT INTO other VALUES (1, '2001-01-01')").await;
        until(&server, "SELECT count(*) FROM other", "0").await;
    }
    rows(
        &loader,
        "CREATE TABLE child (id int REFERENCES loaded); INSERT INTO child VALUES (1)",
    )
    .await;
    rows(&loader, "RESET check_function_bodies").await;
    until(&server, "SELECT count(*) FROM loaded", "1").await;
}

#[tokio::test]
async fn maintaining_partitions_beside_another_session_succeeds() {
    let folder = Folder::new("maintain-twice");
    let server = Server::launch(&mut serving(folder.path(), &[])).expect("it starts");
    let (one, other) = (server.connect().await, server.connect().await);
    for sql in [
        "CREATE TABLE t (at date NOT NULL) PARTITION BY RANGE (at) WITH (period = '1 day')",
        "CREATE PARTITIONS OF t FROM ('2001-01-01') TO ('2001-01-20')",
        "ALTER TABLE t SET (retention = '1 year')",
    ] {
        rows(&one, sql).await;
    }
    let maintain = "MAINTAIN PARTITIONS OF t";
    tokio::join!(rows(&one, maintain), rows(&other, maintain));
    let left = "SELECT count(*) FROM pg_class WHERE relname LIKE 't_2001%'";
    assert_eq!(rows(&one, left).await, [[Some("0".to_owned())]]);
}

#[tokio::test]
async fn vacuum_full_erases_the_former_cold_rows_that_no_backup_needs() {
    let folder = Folder::new("cold-erasure");
    let [data, lake, backup] = ["data", "lake", "backup"].map(|name| folder.path().join(name));
    let start = |data: &Path| Server::launch(&mut serving(data, &[])).expect("it starts");
    let server = start(&data);
    let client = server.connect().await;
    let cold = |name: &str| {
        format!("CREATE TABLE {name} AS SELECT 1 AS n; ALTER TABLE {name} SET TABLESPACE lake")
    };
    for sql in [
        &format!(
            "CREATE TABLESPACE lake LOCATION 'file://{}'",
            lake.display()
        ),
        &cold("saved"),
        &format!("BACKUP TO '{}'", backup.display()),
        &cold("older"),
        "DROP TABLE saved",
    ] {
        rows(&client, sql).await;
    }
    // A backup may be anywhere by now, so its files get no date.
    let undated = "SELECT string_agg(table_name, ' ' ORDER BY table_name) FROM ndb_file_sets \
        WHERE state = 'released' AND deleted_after IS NULL";
    until(&server, undated, "saved").await;
    rows(&client, &cold("copied")).await;
    // A restart in place changes nothing.
    server.kill();
    let server = start(&data);
    rows(&server.connect().await, "DROP TABLE older").await;
    let dated = "SELECT string_agg(table_name, ' ') FROM ndb_file_sets WHERE deleted_after > now()";
    until(&server, dated, "older").await;
    vacuum_until(&server, "VACUUM FULL", 2).await;
    until(&server, undated, "saved").await;

    // A copy of the stopped directory reads its files. Not every file system notes that, so the test does.
    assert!(server.terminate().success());
    let read = FileTimes::new().set_accessed(SystemTime::now());
    let file = File::open(data.join("copies")).expect("it exists");
    file.set_times(read).expect("the time is set");
    let server = start(&data);
    for sql in ["DROP TABLE copied", &cold("cloned")] {
        rows(&server.connect().await, sql).await;
    }
    until(&server, undated, "copied saved").await;
    // A clone of the disk has the same files at another path.
    server.kill();
    let mounted = folder.path().join("mounted");
    std::fs::rename(&data, &mounted).expect("it is renamed");
    let server = start(&mounted);
    let client = server.connect().await;
    for sql in [
        "DROP TABLE cloned",
        "DROP TABLESPACE lake",
        "VACUUM (FULL, KEEP_COLD '1 day')",
    ] {
        rows(&client, sql).await;
    }
    until(&server, undated, "cloned copied saved").await;
    let (is_good, said) = ndb(&["check"], &backup);
    assert!(is_good, "{said}");

    until(&server, "VACUUM (KEEP_COLD 'soon')", "22023").await;
    vacuum_until(&server, "VACUUM (FULL, KEEP_COLD '0')", 0).await;
    let (is_good, said) = ndb(&["check"], &backup);
    assert!(!is_good, "{said}");
}

/// Repeats a `VACUUM` until so many folders are left. The snapshot of a job can delay a deletion.
async fn vacuum_until(server: &Server, vacuum: &str, folders: usize) {
    let (client, began) = (server.connect().await, Instant::now());
    loop {
        rows(&client, vacuum).await;
        let left = rows(&client, "TABLE ndb_file_sets").await;
        if left.len() == folders {
            return;
        }
        assert!(began.elapsed() < HANG_MAX, "{left:?}");
    }
}

#[tokio::test]
async fn schema_apply_needs_consent_for_a_setting_that_deletes() {
    let folder = Folder::new("schema-settings");
    let server = Server::launch(&mut serving(&folder.path().join("data"), &[])).expect("it starts");
    let (file, url) = (
        folder.path().join("schema.sql"),
        format!("postgres://nodedb@{}/nodedb", server.pg),
    );
    let lake = folder.path().join("lake");
    for (keep, publish, consent) in [
        ("WITH (keep = '2 days')", "insert", None),
        ("WITH (keep = '1 day')", "insert", Some("lake")),
        ("WITH (keep = '3 days')", "insert, delete", None),
        ("", "insert, delete", None),
        ("WITH (keep = '90 days')", "insert, delete", Some("lake")),
        ("", "insert, delete", Some("lake")),
        ("", "delete", Some("changes")),
        ("WITH (keep = 'forever')", "delete", None),
        ("", "delete", Some("lake")),
    ] {
        let text = format!(
            "CREATE TABLESPACE lake LOCATION 'file://{}' {keep}; CREATE PUBLICATION changes WITH (publish = '{publish}');",
            lake.display()
        );
        std::fs::write(&file, &text).expect("the file is written");
        let (is_applied, said) = ndb(&["schema", "apply", "--url", &url], &file);
        assert_eq!(is_applied, consent.is_none(), "{text}: {said}");
        if let Some(name) = consent {
            let allow = format!("--allow-loss={name}");
            let (is_applied, said) = ndb(&["schema", "apply", &allow, "--url", &url], &file);
            assert!(is_applied, "{text}: {said}");
        }
    }
}
