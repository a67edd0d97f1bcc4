//! Auth providers, and what the budget of a restricted session counts.

use nodedb_client::{Client as Sdk, Fetch, Query, SqlState, Tree};

use super::revoked::outcome;
use super::start;
use crate::http::{JSON, request};
use crate::import::{ndb, text};
use crate::load::rows;
use crate::server::Folder;

const TOKEN: &str = "CREATE TOKEN t FOR app VALID FOR '1 hour' RESTRICTED";

#[tokio::test]
async fn a_second_issuer_needs_consent() {
    let folder = Folder::new("two-issuers");
    let server = start(&folder);
    let owner = server.connect().await;
    rows(&owner, "CREATE ROLE app").await;
    let rest = format!("AUDIENCE 'a' SECRET '{}' ROLES (app)", "s".repeat(32));
    for (verb, clauses, expected) in [
        ("CREATE", "one ISSUER '1'", ""),
        ("ALTER", "one ISSUER 'i'", ""),
        ("CREATE", "same ISSUER 'i'", ""),
        ("ALTER", "same ISSUER '2'", "22023"),
        ("CREATE", "two ISSUER '2'", "22023"),
        ("CREATE", "two ISSUER '2' DISABLE", ""),
        ("ALTER", "two ENABLE", "22023"),
        ("ALTER", "two ENABLE SHARED SUBJECTS", ""),
        ("ALTER", "two ISSUER '2' ROLE CLAIM 'as'", ""),
    ] {
        let sql = format!("{verb} AUTH PROVIDER {clauses} {rest}");
        assert_eq!(outcome(&owner, &sql).await, expected, "{sql}");
    }
    let dumped = ndb(&server, folder.path(), &["dump"]).output();
    let dump = text(&dumped.expect("it runs").stdout);
    assert_eq!(dump.matches("SHARED SUBJECTS").count(), 3, "{dump}");
}

#[tokio::test]
async fn the_nested_rows_of_a_fetch_count() {
    let folder = Folder::new("fetch-budget");
    let server = start(&folder);
    let owner = server.connect().await;
    let schema = "CREATE USER app; ALTER ROLE app BUDGET (rows_returned = 10);
        CREATE TABLE staff (id int PRIMARY KEY, boss int REFERENCES staff);
        INSERT INTO staff SELECT n, 1 FROM generate_series(1, 20) n;
        GRANT SELECT ON staff TO app; GRANT RESTRICTED ACCESS ON staff";
    rows(&owner, schema).await;
    let token = outcome(&owner, TOKEN).await;
    let app = Sdk::connect(&format!("ndb://token:{token}@{}", server.native)).await;
    let app = app.expect("a login");
    let first = |limit| Fetch::from(Query::over("staff").by_column("id", false).limit(limit));
    for (fetch, expected) in [
        (first(1).many("below", first(9)), Ok(1)),
        (first(10).one("chief", Query::over("staff")), Ok(10)),
        (
            first(1).many("below", first(10)),
            Err(SqlState::BudgetExceeded),
        ),
    ] {
        let trees = app.fetch::<Tree>(fetch).await;
        assert_eq!(trees.map(|all| all.len()).map_err(|e| e.code()), expected);
    }
}

#[tokio::test]
async fn a_push_keeps_the_values_that_others_lose() {
    let folder = Folder::new("lost-values");
    let server = start(&folder);
    let owner = server.connect().await;
    let schema = "CREATE USER app; ALTER ROLE app BUDGET (system_bytes_per_day = '64kB');
        CREATE TABLE posts (id int PRIMARY KEY, body text) WITH (sync = true);
        GRANT ALL ON posts TO app; GRANT RESTRICTED ACCESS ON posts";
    rows(&owner, schema).await;
    let posts = "INSERT INTO posts SELECT n, repeat('x', 20000) FROM generate_series(1, 5) n";
    rows(&owner, posts).await;
    let token = outcome(&owner, TOKEN).await;
    let headers = format!("{JSON}Authorization: Bearer {token}\r\n");
    let now = "SELECT (extract(epoch FROM now()) * 1000000)::bigint + 1000000";
    let later_us = outcome(&owner, now).await;
    for id in 1..=5 {
        let body = format!(
            r#"{{"replica": "r", "changes": [{{"number": {id}, "table": "posts", "key": {{"id": {id}}},
                "op": "update", "set": {{"body": "tea"}}, "time_us": {later_us}}}]}}"#
        );
        let reply = request(&server, "POST /v1/sync/push", &headers, body.as_bytes()).await;
        assert_eq!(reply.status, 200, "{reply:?}");
    }
    let kept = "SELECT count(value) FROM ndb_sync_conflicts WHERE reason = 'overwritten'";
    assert_eq!(outcome(&owner, kept).await, "5");
}
