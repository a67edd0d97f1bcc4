//! Access tokens over HTTP and the native protocol.

use std::sync::atomic::{AtomicUsize, Ordering};

use nodedb_client::{Change, SqlState};
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::http::{JSON, Reply, SQL, request};
use crate::import::{ndb, text};
use crate::server::{Folder, Server, serving};
use crate::users::{native, postgres, start};

/// The rows of a statement, each as its values in PostgreSQL's text form.
async fn rows(client: &Client, sql: &str) -> Vec<Vec<String>> {
    let messages = client.simple_query(sql).await.expect(sql);
    let rows = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    });
    let values = |row: &tokio_postgres::SimpleQueryRow| {
        let values = (0..row.len()).map(|at| row.get(at).unwrap_or_default().to_owned());
        values.collect()
    };
    rows.map(values).collect()
}

/// The token that a statement makes.
async fn made(client: &Client, sql: &str) -> String {
    let rows = rows(client, sql).await;
    assert!(rows.len() == 1 && rows[0].len() == 1, "{rows:?}");
    rows[0][0].clone()
}

fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}\r\n")
}

async fn http(server: &Server, token: &str) -> Reply {
    let headers = format!("{SQL}{}", bearer(token));
    let sql = b"SELECT current_user AS u";
    request(server, "POST /v1/query", &headers, sql).await
}

/// Over both protocols.
async fn assert_refused(server: &Server, token: &str, code: SqlState) {
    http(server, token).await.refused(401, code.code());
    let refused = native(server, &format!("token:{token}@")).await;
    assert_eq!(refused, Err(code));
}

#[tokio::test]
async fn a_token_takes_the_place_of_user_and_password() {
    let folder = Folder::new("tokens");
    let server = start(&folder);
    let owner = server.connect().await;
    let make = "CREATE USER ada SUPERUSER PASSWORD 'Lovelace'; ALTER ROLE nodedb PASSWORD 'x'";
    owner.batch_execute(make).await.expect("users");
    let token = made(&owner, "CREATE TOKEN ci FOR ada VALID FOR '30 days'").await;
    let own = made(&owner, "CREATE TOKEN ci VALID FOR '1 year'").await;
    assert!(
        token.starts_with("ndbt_") && own.starts_with("ndbt_10_"),
        "{token} {own}"
    );
    server.kill();

    let server = start(&folder);
    assert_eq!(http(&server, &token).await.json()["rows"][0][0], "ada");
    assert_eq!(http(&server, &own).await.json()["rows"][0][0], "nodedb");
    for (what, status) in [
        ("GET /v1/streams", 200),
        ("GET /metrics", 200),
        ("POST /v1/transactions", 201),
    ] {
        let reply = request(&server, what, &bearer(&token), b"").await;
        assert_eq!(reply.status, status, "{what}: {reply:?}");
        let reply = request(&server, what, "", b"").await;
        assert_eq!(reply.status, 401, "{what}: {reply:?}");
    }
    let user = native(&server, &format!("token:{token}@")).await;
    assert_eq!(user.as_deref(), Ok("ada"));
    let ask = |value: &str| {
        let statement = ["sql", "--format", "csv", "-c", "SELECT current_user AS u"];
        let mut command = ndb(&server, folder.path(), &statement);
        let done = command.env("NODEDB_TOKEN", value).output();
        done.expect("it runs")
    };
    assert_eq!(text(&ask(&token).stdout), "u\nada\n");
    let told = text(&ask("secret").stderr);
    assert!(told.contains("does not hold a token"), "{told}");
    // Its password is another one.
    let refused = postgres(server.pg, "ada", &token).await;
    assert_eq!(refused.err().as_deref(), Some("28P01"));
    let refused = native(&server, &format!("ada:{token}@")).await;
    assert_eq!(refused, Err(SqlState::InvalidPassword));
}

#[tokio::test]
async fn a_token_that_does_not_count_is_refused() {
    let folder = Folder::new("tokens-refused");
    let server = start(&folder);
    let owner = server.connect().await;
    let make = "CREATE USER ada SUPERUSER; CREATE USER eve SUPERUSER; CREATE ROLE bob SUPERUSER";
    owner.batch_execute(make).await.expect("users");
    let ada = made(&owner, "CREATE TOKEN a FOR ada VALID FOR '30 days'").await;
    let eve = made(&owner, "CREATE TOKEN a FOR eve VALID FOR '30 days'").await;
    let bob = made(&owner, "CREATE TOKEN a FOR bob VALID FOR '30 days'").await;
    let short = made(&owner, "CREATE TOKEN b FOR ada VALID FOR '1 second'").await;
    // Right tokens are answered at once, so this ends with the second.
    while http(&server, &short).await.status == 200 {}
    // No password is needed here yet, but a token that is sent has to be right.
    let last = if ada.ends_with('0') { "1" } else { "0" };
    let wrong = format!("{}{last}", &ada[..ada.len() - 1]);
    let (expired, wrong) = (http(&server, &short).await, http(&server, &wrong).await);
    assert_eq!(expired.refused(401, "28P01"), wrong.refused(401, "28P01"));
    let head = wrong.head.to_lowercase();
    for challenge in ["www-authenticate: basic", "www-authenticate: bearer"] {
        assert!(head.contains(challenge), "{head}");
    }
    assert_refused(&server, &bob, SqlState::InvalidAuthorization).await;
    owner.batch_execute("DROP ROLE eve").await.expect("it goes");
    assert_refused(&server, &eve, SqlState::InvalidPassword).await;
    // Tokens are renamed with their role.
    let rename = "ALTER ROLE ada RENAME TO lovelace";
    owner.batch_execute(rename).await.expect("another name");
    assert_eq!(http(&server, &ada).await.json()["rows"][0][0], "lovelace");
    let undone = "BEGIN; DROP TOKEN a FOR lovelace; ROLLBACK";
    owner.batch_execute(undone).await.expect("nothing happens");
    assert_eq!(http(&server, &ada).await.status, 200);
    let dropped = "DROP TOKEN a FOR lovelace";
    owner.batch_execute(dropped).await.expect("it goes");
    http(&server, &ada).await.refused(401, "28P01");
}

#[tokio::test]
async fn a_token_is_shown_once() {
    let folder = Folder::new("tokens-shown");
    let log = folder.path().join("log");
    let options = ["--cores", "1", "--log-min-duration-statement", "0"];
    let mut command = serving(&folder.path().join("data"), &options);
    command.arg("--log-file").arg(&log);
    let server = Server::launch(&mut command).expect("it serves");
    let owner = server.connect().await;
    let token = made(&owner, "CREATE TOKEN ci VALID FOR '30 days'").await;
    assert_eq!(http(&server, &token).await.status, 200);
    native(&server, &format!("token:{token}@"))
        .await
        .expect("it is right");
    let (_, secret) = token.rsplit_once('_').expect("a token");
    for sql in [
        "SHOW TOKENS",
        "SELECT * FROM pg_stat_activity",
        "SELECT * FROM pg_roles",
    ] {
        let shown = rows(&owner, sql).await;
        let all = shown.concat().join(" ");
        assert!(!shown.is_empty() && !all.contains(secret), "{sql}: {all}");
    }
    assert_eq!(rows(&owner, "SHOW TOKENS").await[0][..2], ["ci", "nodedb"]);
    // Replies to requests with a key are stored.
    let headers = format!("{JSON}Idempotency-Key: k\r\n");
    let body = br#"{"sql": "CREATE TOKEN kept VALID FOR '30 days'"}"#;
    let reply = request(&server, "POST /v1/query", &headers, body).await;
    reply.refused(501, "0A000");
    assert_eq!(rows(&owner, "SHOW TOKENS").await.len(), 1);
    assert!(server.terminate().success());
    let log = std::fs::read_to_string(log).expect("a log");
    assert!(log.contains("CREATE TOKEN ci") && !log.contains(secret));
}

#[tokio::test]
async fn a_client_and_its_live_query_continue_with_a_renewed_token() {
    let folder = Folder::new("tokens-renewed");
    let server = start(&folder);
    let owner = server.connect().await;
    let make = "CREATE USER ada; CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1);
        GRANT SELECT ON t TO ada; GRANT RESTRICTED ACCESS ON t";
    owner.batch_execute(make).await.expect("a table");
    let tokens = [
        String::new(),
        made(
            &owner,
            "CREATE TOKEN a FOR ada VALID FOR '1 day' RESTRICTED",
        )
        .await,
        made(
            &owner,
            "CREATE TOKEN b FOR ada VALID FOR '1 day' RESTRICTED",
        )
        .await,
    ];
    let renewals = AtomicUsize::new(0);
    let token = move |renew: bool| {
        renewals.fetch_add(renew.into(), Ordering::Relaxed);
        std::future::ready(Ok(tokens[renewals.load(Ordering::Relaxed)].clone()))
    };
    let url = format!("ndb://{}", server.native);
    let client = nodedb_client::Client::connect_with_tokens(&url, token)
        .await
        .expect("a login");
    let mut live = client
        .live("LIVE SELECT id FROM t", &[])
        .await
        .expect("a query");
    assert_eq!(live.next().await.expect("the rows").len(), 1);

    owner
        .batch_execute("DROP TOKEN a FOR ada")
        .await
        .expect("dropped");
    let update = live.next().await.expect("the rows again");
    assert!(
        matches!(update[..], [Change::Leave { .. }, Change::Enter { .. }]),
        "{update:?}"
    );
    client
        .execute("SELECT id FROM t", &[])
        .await
        .expect("a new session");
    let refused = client.execute("SELECT * FROM pg_roles", &[]).await;
    assert_eq!(
        refused.err().map(|own| own.code()),
        Some(SqlState::InsufficientPrivilege)
    );
}
