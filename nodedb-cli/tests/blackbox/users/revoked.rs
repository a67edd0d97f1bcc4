//! A login that is revoked or has expired ends in the sessions that are open.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_postgres::Client;

use super::{postgres, start};
use crate::load::rows;
use crate::server::{Folder, HANG_MAX, Server, address, serving};

/// Runs statements. Returns the first value, or the SQLSTATE of the failure.
pub async fn outcome(client: &Client, sql: &str) -> String {
    let first = |message: &_| match message {
        tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    };
    match client.simple_query(sql).await {
        Ok(messages) => messages.iter().find_map(first).unwrap_or_default(),
        Err(error) => (error.code()).map_or_else(|| error.to_string(), |own| own.code().to_owned()),
    }
}

/// Waits until the server has closed the connection of an idle client.
pub async fn until_closed(client: &Client) {
    let closed = async {
        while !client.is_closed() {
            // reason: the client has no future for this.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let closed = tokio::time::timeout(HANG_MAX, closed).await;
    closed.expect("the session ends");
}

#[tokio::test]
async fn an_idle_session_ends_with_its_login() {
    let folder = Folder::new("revoked-idle");
    let server = start(&folder);
    let owner = server.connect().await;
    let soon = "DO $$BEGIN EXECUTE format('ALTER ROLE u VALID UNTIL %L', now() + interval '1 second'); END$$";
    // Each has the validity of the token, and what ends the sessions of the token and of the password.
    for (validity, change, ends) in [
        ("1 day", "DROP TOKEN t FOR u", [true, false]),
        ("5 seconds", "SELECT", [true, false]),
        ("1 day", "ALTER ROLE u PASSWORD 'new'", [false, true]),
        (
            "1 day",
            "ALTER ROLE u VALID UNTIL '2000-01-01'",
            [true, true],
        ),
        ("1 day", soon, [true, true]),
    ] {
        rows(
            &owner,
            "DROP ROLE IF EXISTS u; CREATE USER u PASSWORD 'old'",
        )
        .await;
        let by_password = postgres(server.pg, "u", "old").await.expect("a login");
        let token = outcome(
            &owner,
            &format!("CREATE TOKEN t FOR u VALID FOR '{validity}'"),
        )
        .await;
        let by_token = postgres(server.pg, "token", &token).await.expect("a login");
        rows(&owner, change).await;
        let sessions = || [&by_token, &by_password].into_iter().zip(ends);
        for (session, _) in sessions().filter(|own| own.1) {
            until_closed(session).await;
        }
        for (session, _) in sessions().filter(|own| !own.1) {
            assert_eq!(
                outcome(session, "SELECT current_user").await,
                "u",
                "{change}"
            );
        }
    }
}

#[tokio::test]
async fn the_session_that_changes_its_password_goes_on() {
    let folder = Folder::new("revoked-own");
    let server = start(&folder);
    rows(&server.connect().await, "CREATE USER u PASSWORD 'old'").await;
    let own = postgres(server.pg, "u", "old").await.expect("a login");
    let other = postgres(server.pg, "u", "old").await.expect("a login");
    rows(&own, "ALTER ROLE u PASSWORD 'new'").await;
    until_closed(&other).await;
    rows(&own, "BEGIN; ALTER ROLE u PASSWORD 'undone'; ROLLBACK").await;
    assert_eq!(outcome(&own, "SELECT current_user").await, "u");
    rows(&server.connect().await, "ALTER ROLE u PASSWORD 'reset'").await;
    until_closed(&own).await;
}

#[tokio::test]
async fn a_token_creates_nothing_that_outlives_it() {
    let folder = Folder::new("revoked-outlive");
    let server = start(&folder);
    let owner = server.connect().await;
    rows(&owner, "CREATE USER u").await;
    let token = outcome(&owner, "CREATE TOKEN t FOR u VALID FOR '1 day'").await;
    let session = postgres(server.pg, "token", &token).await.expect("a login");
    assert_eq!(
        outcome(&session, "CREATE TOKEN long VALID FOR '2 days'").await,
        "42501"
    );
    assert_eq!(
        outcome(&session, "ALTER ROLE u PASSWORD 'lasting'").await,
        "42501"
    );
    let short = outcome(&session, "CREATE TOKEN short VALID FOR '1 hour'").await;
    assert!(short.starts_with("ndbt_"), "{short}");
    let child = postgres(server.pg, "token", &short).await.expect("a login");
    let least = outcome(&child, "CREATE TOKEN least VALID FOR '30 minutes'").await;
    assert!(least.starts_with("ndbt_"), "{least}");
    rows(&session, "DROP TOKEN t").await;
    for token in [&short, &least] {
        assert!(postgres(server.pg, "token", token).await.is_err());
    }
    assert!(session.simple_query("SELECT 1").await.is_err());
}

#[tokio::test]
async fn a_schedule_gives_a_token_no_lasting_login() {
    let folder = Folder::new("revoked-schedule");
    let server = start(&folder);
    let owner = server.connect().await;
    rows(&owner, "CREATE USER u; CREATE SCHEMA u AUTHORIZATION u").await;
    let token = outcome(&owner, "CREATE TOKEN t FOR u VALID FOR '1 day'").await;
    let session = postgres(server.pg, "token", &token).await.expect("a login");
    let attempts = "CREATE TABLE u.codes (n int PRIMARY KEY, code text);
        CREATE FUNCTION u.attempt(command text) RETURNS text LANGUAGE plpgsql AS $$
        BEGIN EXECUTE command; RETURN 'done'; EXCEPTION WHEN others THEN RETURN SQLSTATE; END $$";
    rows(&session, attempts).await;
    let schedule = "CREATE SCHEDULE u.s EVERY '1 second' AS INSERT INTO u.codes VALUES
        (1, u.attempt($$CREATE TOKEN long VALID FOR '2 days'$$)), (2, u.attempt($$ALTER ROLE u PASSWORD 'lasting'$$))";
    rows(&session, schedule).await;
    let has_run = async {
        while outcome(&owner, "SELECT count(*) FROM u.codes").await == "0" {
            // reason: the schedule runs on its own.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(HANG_MAX, has_run)
        .await
        .expect("a run");
    let codes = outcome(&owner, "SELECT string_agg(code, ' ') FROM u.codes").await;
    assert_eq!(codes, "42501 42501");
}

#[tokio::test]
async fn the_user_token_is_not_the_superuser_of_a_server_without_a_password() {
    let folder = Folder::new("revoked-token-user");
    let server = start(&folder);
    let owner = server.connect().await;
    rows(&owner, "CREATE USER u").await;
    let token = outcome(&owner, "CREATE TOKEN t FOR u VALID FOR '1 day'").await;
    for (credentials, status) in [
        (format!("Bearer {token}"), 200),
        (format!("Token token:{token}"), 401),
    ] {
        let headers = format!("Content-Type: application/sql\r\nAuthorization: {credentials}\r\n");
        let reply = crate::http::request(&server, "POST /v1/query", &headers, b"SELECT 1").await;
        assert_eq!(reply.status, status, "{credentials}");
    }
}

#[tokio::test]
async fn a_redis_subscriber_ends_with_its_password() {
    let folder = Folder::new("revoked-redis");
    let options = ["--cores", "1", "--resp-port", "0"];
    let server = Server::launch(&mut serving(folder.path(), &options)).expect("it starts");
    let owner = server.connect().await;
    rows(&owner, "CREATE USER u SUPERUSER PASSWORD 'old'").await;
    let socket = TcpStream::connect(address(&server.ready, "resp=")).await;
    let mut socket = socket.expect("a connection");
    socket
        .write_all(b"AUTH u old\r\nSUBSCRIBE c\r\n")
        .await
        .expect("it reads");
    let mut begun = [0; 7];
    socket.read_exact(&mut begun).await.expect("it answers");
    assert_eq!(&begun, b"+OK\r\n*3");
    rows(&owner, "ALTER ROLE u PASSWORD 'new'").await;
    let mut rest = Vec::new();
    let ended = tokio::time::timeout(HANG_MAX, socket.read_to_end(&mut rest)).await;
    assert!(ended.is_ok(), "the subscriber goes on");
}
