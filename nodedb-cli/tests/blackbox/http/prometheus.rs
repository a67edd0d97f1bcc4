//! A remote write acknowledges only the samples that stay. `oracles/remote_storage/` tries the rest of the protocol.

use std::time::SystemTime;

use super::{request, start};
use crate::load::rows;
use crate::server::{Folder, Server};
use crate::users::revoked::outcome;

const DAY_MS: u64 = 86_400_000;
const VALUES: &str = "SELECT string_agg(value::text, ' ' ORDER BY time) FROM prometheus.samples";

fn varint(number: u64) -> Vec<u8> {
    match number {
        0..128 => vec![number as u8],
        _ => [vec![number as u8 | 128], varint(number >> 7)].concat(),
    }
}

fn field(tag: u8, content: &[u8]) -> Vec<u8> {
    [&[tag << 3 | 2][..], &varint(content.len() as u64), content].concat()
}

fn days_ago(days: u64) -> u64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("a clock");
    now.as_millis() as u64 - days * DAY_MS
}

/// Writes samples of one series as `user`, and returns the status.
async fn write(server: &Server, user: &str, samples: &[(u64, f64)]) -> u16 {
    let mut series = Vec::new();
    for (name, value) in [("Zone", "é"), ("__name__", "up"), ("job", "shop")] {
        series.extend(field(
            1,
            &[field(1, name.as_bytes()), field(2, value.as_bytes())].concat(),
        ));
    }
    for (ms, value) in samples {
        series.extend(field(
            2,
            &[&[9][..], &value.to_le_bytes(), &[16], &varint(*ms)].concat(),
        ));
    }
    let message = field(1, &series);
    // One literal of Snappy, whose length is in one more byte.
    let literal = [
        60 << 2,
        u8::try_from(message.len() - 1).expect("a short message"),
    ];
    let body = [&varint(message.len() as u64)[..], &literal, &message].concat();
    let headers = format!("Authorization: Token {user}:\r\n");
    request(server, "POST /prometheus/write", &headers, &body)
        .await
        .status
}

#[tokio::test]
async fn samples_expire_only_if_asked_and_are_then_refused() {
    let folder = Folder::new("prometheus-retention");
    let server = start(&folder);
    let owner = server.connect().await;
    assert_eq!(write(&server, "nodedb", &[(days_ago(5), 1.0)]).await, 204);
    let options =
        "SELECT reloptions::text FROM pg_class WHERE oid = 'prometheus.samples'::regclass";
    let options = outcome(&owner, options).await;
    assert!(
        options.contains("period") && !options.contains("retention"),
        "{options}"
    );
    rows(
        &owner,
        "ALTER TABLE prometheus.samples SET (retention = '10 days')",
    )
    .await;
    assert_eq!(
        write(
            &server,
            "nodedb",
            &[(days_ago(20), 2.0), (days_ago(0), 3.0)]
        )
        .await,
        400
    );
    assert_eq!(outcome(&owner, VALUES).await, "1 3");
}

#[tokio::test]
async fn another_value_for_the_same_time_is_refused() {
    let folder = Folder::new("prometheus-conflict");
    let server = start(&folder);
    let (owner, now) = (server.connect().await, days_ago(0));
    assert_eq!(
        write(&server, "nodedb", &[(now, 1.0), (now, 1.0)]).await,
        204
    );
    let sender = "CREATE USER sender; GRANT USAGE ON SCHEMA prometheus TO sender;
        GRANT INSERT ON prometheus.series, prometheus.samples TO sender";
    rows(&owner, sender).await;
    for user in ["nodedb", "sender"] {
        assert_eq!(write(&server, user, &[(now, 1.0)]).await, 204);
        assert_eq!(
            write(&server, user, &[(now, 9.0), (now + 1, 2.0)]).await,
            400
        );
    }
    assert_eq!(
        write(&server, "sender", &[(now + 2, 3.0), (now + 2, 9.0)]).await,
        400
    );
    assert_eq!(outcome(&owner, VALUES).await, "1 2 3");
}

#[tokio::test]
async fn an_id_belongs_to_its_labels() {
    let folder = Folder::new("prometheus-ids");
    let server = start(&folder);
    let owner = server.connect().await;
    assert_eq!(write(&server, "nodedb", &[(days_ago(0), 1.0)]).await, 204);
    for (change, code) in [
        ("name = 'down'", "23514"),
        (r#"labels = labels || '{"tenant": "eve"}'"#, "23514"),
        (r#"labels = labels || '{"tenant": 7}'"#, "22023"),
        (
            r#"name = '', labels = labels || '{"__name__": "up"}'"#,
            "22023",
        ),
    ] {
        let sql = format!("UPDATE prometheus.series SET {change}");
        assert_eq!(outcome(&owner, &sql).await, code, "{change}");
    }
    // PostgreSQL lacks the function of the check.
    let url = format!("postgres://nodedb@{}/nodedb", server.pg);
    let mut dump = std::process::Command::new(env!("CARGO_BIN_EXE_ndb"));
    let dump = dump.args(["dump", "--postgres", "--url", &url]).output();
    let dump = crate::import::text(&dump.expect("it runs").stdout);
    assert!(
        dump.contains("CREATE TABLE prometheus.series") && !dump.contains("prometheus_series_id"),
        "{dump}"
    );
}

#[tokio::test]
async fn a_full_table_makes_the_sender_wait() {
    let folder = Folder::new("prometheus-full");
    let server = start(&folder);
    assert_eq!(write(&server, "nodedb", &[(days_ago(1), 1.0)]).await, 204);
    // It is the error of a table without free row ids.
    let full = "CREATE FUNCTION no_room() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE program_limit_exceeded; END';
        CREATE TRIGGER no_room BEFORE INSERT ON prometheus.samples FOR EACH ROW EXECUTE FUNCTION no_room()";
    rows(&server.connect().await, full).await;
    assert_eq!(write(&server, "nodedb", &[(days_ago(0), 2.0)]).await, 503);
}
