//! Background jobs on virtual time: the server's own list, with hours skipped in one step.

use std::time::Duration;

use nodedb_control::session::Session;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::{ActorId, RoleId, SqlState};

use crate::machine::{Down, Machine, Server};
use crate::workload::random::setting;

const HOUR: Duration = Duration::from_secs(3600);

const TABLES: [&str; 5] = [
    "CREATE TABLE points (at timestamptz NOT NULL, n int) \
     WITH (engine = 'timeseries', time_column = 'at', retention = '1 hour')",
    "INSERT INTO points VALUES (now(), 1), (now() + interval '2 hours', 2)",
    "CREATE TABLE cache (id int PRIMARY KEY, expires_at timestamptz) WITH (engine = 'kv')",
    // An expired row is invisible, so only the stream shows whether it was deleted.
    "CREATE CHANGE STREAM changes ON cache",
    "INSERT INTO cache VALUES (1, now() + interval '1 hour'), (2, now() + interval '3 hours'), (3, NULL)",
];

/// Skips some time and runs what is due. Returns how many rows retention and expiry have deleted so far.
fn deleted_after(server: &mut Server, time: Duration) -> Result<[usize; 2], Down> {
    server.run_jobs_after(time)?;
    let points = server.rows("SELECT n FROM points")?;
    let events = server.rows("SELECT op FROM STREAM changes")?;
    let deletes = events
        .iter()
        .filter(|row| row[0].as_deref() == Some("delete"));
    Ok([2 - points.len(), deletes.count()])
}

#[test]
fn jobs_follow_the_clock_and_can_be_stopped_and_started() -> Result<(), Down> {
    let mut machine = Machine::new(setting("NODEDB_TEST_SEED", 1));
    let mut server = machine.start(2)?;
    server.scheduler.start();
    for statement in TABLES {
        server.rows(statement)?;
    }
    assert_eq!(deleted_after(&mut server, HOUR / 2)?, [0, 0]);
    assert_eq!(deleted_after(&mut server, HOUR)?, [1, 1]);
    server.scheduler.stop();
    assert_eq!(deleted_after(&mut server, 2 * HOUR)?, [1, 1]);
    server.scheduler.start();
    assert_eq!(deleted_after(&mut server, Duration::ZERO)?, [2, 2]);
    Ok(())
}

#[test]
fn events_name_the_role_that_wrote_and_the_system_for_jobs() -> Result<(), Down> {
    let mut machine = Machine::new(setting("NODEDB_TEST_SEED", 1));
    let mut server = machine.start(2)?;
    for statement in [
        TABLES[0],
        "CREATE CHANGE STREAM changes ON points",
        "CREATE ROLE ada",
        "GRANT INSERT ON points TO ada",
        "INSERT INTO points VALUES (now(), 1)",
        "SET ROLE ada;\nINSERT INTO points VALUES (now(), 2)",
        "SET ROLE ada;\nBEGIN;\nINSERT INTO points VALUES (now(), 3), (now(), 4);\nCOMMIT",
        "SET ROLE ada;\nCOPY points FROM STDIN\n2001-01-01\t5\n",
    ] {
        server.rows(statement)?;
    }
    server.scheduler.start();
    server.run_jobs_after(2 * HOUR)?;
    // This read waits until every core has logged the outcome of the deletion.
    assert_eq!(server.rows("SELECT op FROM STREAM changes")?.len(), 10);
    let oid = server.rows("SELECT oid FROM pg_roles WHERE rolname = 'ada'")?;
    let ada = oid[0][0].as_ref().and_then(|oid| oid.parse().ok());
    let mut expected = vec![ActorId(RoleId::OWNER.0)];
    expected.extend([ActorId(ada.expect("a number")); 4]);
    expected.extend([ActorId::SYSTEM; 5]);
    assert_eq!(server.actors("points"), expected);
    Ok(())
}

/// A schema change is published a moment after its commit. In between, a consumer can pass the commit with the old catalog.
#[test]
fn a_wait_for_a_consumer_covers_the_last_schema_change() -> Result<(), Down> {
    let mut machine = Machine::new(setting("NODEDB_TEST_SEED", 1));
    let mut server = machine.start(2)?;
    server.scheduler.start();
    for statement in [
        "CREATE TABLE t (id int PRIMARY KEY)",
        "INSERT INTO t VALUES (1), (2)",
        "CREATE ROLE viewer",
        "GRANT SELECT ON t TO viewer",
        "ALTER TABLE t ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY p ON t USING (id = 2)",
        "CREATE MATERIALIZED VIEW w WITH (incremental) AS SELECT id FROM t",
        "ALTER MATERIALIZED VIEW w OWNER TO viewer",
    ] {
        server.rows(statement)?;
    }
    // Each wait wakes the consumer, so it also runs during the commits below.
    let mut other = server.connect();
    server.spawn(async move {
        let wait = "WAIT FOR CONSUMER w;\nSELECT id FROM t WHERE id = 1";
        while other.sql(wait).await.is_ok() {}
    });
    for (condition, rows) in [("true", 2), ("id = 2", 1)].repeat(20) {
        let statements =
            format!("ALTER POLICY p ON t USING ({condition});\nWAIT FOR CONSUMER w;\nTABLE w");
        assert_eq!(server.rows(&statements)?.len(), rows, "{condition}");
    }
    Ok(())
}

#[test]
fn a_change_of_roles_does_not_end_the_job_of_an_owner_without_login() -> Result<(), Down> {
    let mut machine = Machine::new(setting("NODEDB_TEST_SEED", 1));
    let mut server = machine.start(1)?;
    server.rows("CREATE ROLE app NOLOGIN;\nCREATE TABLE t (n int);\nALTER TABLE t OWNER TO app")?;
    let (worker, mut client) = (server.worker.clone(), server.connect());
    let failure = server.run(async move {
        let table = worker.catalog.load().collection(&"t".into()).cloned();
        let table = table.expect("a table");
        let mut job = Session::of_owner(&worker, Default::default(), &table).expect("a session");
        client.sql("CREATE ROLE other").await.expect("a role");
        let delete = sql!("DELETE FROM {}", Sql::relation(&table.name));
        job.run_built(&delete, &[]).await.err()
    })?;
    assert_eq!(failure, None);
    Ok(())
}

/// S3: the table is exchanged after the job has found it, and also after its statement was prepared.
#[test]
fn a_job_binds_only_the_table_that_it_has_found() -> Result<(), Down> {
    let mut machine = Machine::new(setting("NODEDB_TEST_SEED", 1));
    let mut server = machine.start(1)?;
    server.rows("CREATE TABLE victim AS SELECT 1 AS n")?;
    for replacement in ["VIEW t AS SELECT n FROM victim", "TABLE t AS SELECT 1 AS n"] {
        server.rows("CREATE TABLE t (n int)")?;
        let (worker, mut client) = (server.worker.clone(), server.connect());
        let codes = server.run(async move {
            let table = worker.catalog.load().collection(&"t".into()).cloned();
            let table = table.expect("a table");
            let mut job =
                Session::of_owner(&worker, Default::default(), &table).expect("a session");
            let other = sql!("DELETE FROM {}", Sql::relation(&"victim".into()));
            let other = job.run_built(&other, &[]).await.err();
            let delete = sql!("DELETE FROM {}", Sql::relation(&table.name));
            let parsed = delete.statement().expect("a statement").into();
            let prepared = job.prepare(&parsed, &[]).await.expect("it binds");
            let exchange = format!("DROP TABLE t;\nCREATE {replacement}");
            client.sql(&exchange).await.expect("an exchange");
            let early = job.run(&prepared, &[].into()).await.err();
            let late = job.run_built(&delete, &[]).await.err();
            [other, early, late].map(|failure| failure.map(|failure| failure.code()))
        })?;
        assert!(codes[0].is_some());
        assert_eq!(codes[1..], [Some(SqlState::ObjectInUse); 2]);
        assert_eq!(server.rows("SELECT n FROM t")?.len(), 1);
        server.rows(&format!(
            "DROP {} t",
            replacement.split(' ').next().unwrap_or_default()
        ))?;
    }
    Ok(())
}

#[test]
fn retention_needs_no_privilege_of_the_owner() -> Result<(), Down> {
    let mut machine = Machine::new(setting("NODEDB_TEST_SEED", 1));
    let mut server = machine.start(1)?;
    for statement in [
        "CREATE ROLE ada",
        "CREATE SCHEMA closed",
        "CREATE TABLE closed.points (at timestamptz PRIMARY KEY) WITH (engine = 'timeseries', time_column = 'at', retention = '1 hour')",
        "INSERT INTO closed.points VALUES (now()), (now() + interval '1 minute')",
        "CREATE TABLE notes (at timestamptz REFERENCES closed.points)",
        "INSERT INTO notes SELECT min(at) FROM closed.points",
        "ALTER TABLE closed.points OWNER TO ada",
        "ALTER TABLE closed.points ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
        "REVOKE ALL ON closed.points FROM ada",
    ] {
        server.rows(statement)?;
    }
    server.scheduler.start();
    server.run_jobs_after(2 * HOUR)?;
    assert_eq!(
        server.rows("SELECT at FROM closed.points")?,
        server.rows("SELECT at FROM notes")?
    );
    Ok(())
}
