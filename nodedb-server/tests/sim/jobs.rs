//! Background jobs on virtual time: the server's own list, with hours skipped in one step.

use std::time::Duration;

use nodedb_types::{ActorId, RoleId};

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
    ] {
        server.rows(statement)?;
    }
    // Each wait wakes the consumer, so it also runs during the commits below.
    let mut other = server.connect();
    server.spawn(async move {
        let wait = "WAIT FOR CONSUMER w;\nSELECT id FROM t WHERE id = 1";
        while other.sql(wait).await.is_ok() {}
    });
    for (owner, rows) in [("viewer", 1), ("nodedb", 2)].repeat(20) {
        let statements = format!(
            "ALTER MATERIALIZED VIEW w OWNER TO {owner};\nWAIT FOR CONSUMER w;\nSELECT id FROM w"
        );
        assert_eq!(server.rows(&statements)?.len(), rows, "owner {owner}");
    }
    Ok(())
}
