//! The Iceberg REST catalog, and what a refresh leaves across a restart. `oracles/lake/` has real clients.

use serde_json::{Value, json};
use tokio_postgres::Client;

use crate::http::request;
use crate::server::{Folder, Server};
use crate::users::start;

const TABLES: &str = "/iceberg/v1/namespaces/nodedb/tables";

/// The first value that a statement returns.
async fn value(client: &Client, sql: &str) -> String {
    client.query_one(sql, &[]).await.expect(sql).get(0)
}

/// Creates the published tables `open` and `secret`. Returns a token of a role that may read the first.
async fn publish(folder: &Folder, client: &Client) -> String {
    let lake = folder.path().join("lake");
    let create = format!(
        "CREATE TABLESPACE lake LOCATION 'file://{}'",
        lake.display()
    );
    client.batch_execute(&create).await.expect("a tablespace");
    let tables = "CREATE TABLE open (id int PRIMARY KEY) WITH (iceberg = on); INSERT INTO open VALUES (1), (2);
        CREATE TABLE secret (id int) WITH (iceberg = on); CREATE USER ada; GRANT SELECT ON open TO ada";
    client.batch_execute(tables).await.expect("tables");
    value(client, "CREATE TOKEN engine FOR ada VALID FOR '1 day'").await
}

/// The status and the body of a reply.
async fn ask(server: &Server, token: &str, method: &str, path: &str) -> (u16, Value) {
    let headers = format!("Authorization: Bearer {token}\r\n");
    let reply = request(server, &format!("{method} {path}"), &headers, b"").await;
    let body = serde_json::from_str(&reply.body).unwrap_or_default();
    (reply.status, body)
}

#[tokio::test]
async fn the_catalog_only_shows_what_a_role_may_read() {
    let folder = Folder::new("iceberg-catalog");
    let server = start(&folder);
    let owner = server.connect().await;
    let token = publish(&folder, &owner).await;
    let (_, before) = ask(&server, &token, "GET", TABLES).await;
    assert_eq!(before, json!({"identifiers": []}));
    assert_eq!(value(&owner, "REFRESH ICEBERG").await, "r1");

    let (_, listed) = ask(&server, &token, "GET", TABLES).await;
    let open = json!({"namespace": ["nodedb"], "name": "open"});
    assert_eq!(listed, json!({"identifiers": [open]}));
    let restricted = "CREATE TOKEN page FOR ada VALID FOR '1 day' RESTRICTED";
    let restricted = value(&owner, restricted).await;
    let (open, secret) = (format!("{TABLES}/open"), format!("{TABLES}/secret"));
    let elsewhere = "/iceberg/v1/namespaces/other";
    for (token, method, path, status, kind) in [
        (&*token, "GET", "/iceberg/v1/config", 200, None),
        (&token, "HEAD", &open, 204, None),
        (&token, "HEAD", &secret, 404, None),
        (&token, "GET", &secret, 404, Some("NoSuchTable")),
        (&token, "GET", elsewhere, 404, Some("NoSuchNamespace")),
        (&token, "POST", TABLES, 403, Some("Forbidden")),
        (&token, "DELETE", &open, 403, Some("Forbidden")),
        (&restricted, "GET", &open, 403, Some("Forbidden")),
        ("ndbt_1", "GET", &open, 401, Some("NotAuthorized")),
    ] {
        let (found, body) = ask(&server, token, method, path).await;
        let kind = kind.map(|kind| format!("{kind}Exception"));
        let found = (found, body["error"]["type"].as_str());
        assert_eq!(found, (status, kind.as_deref()), "{method} {path}");
    }

    let protect = "ALTER TABLE open ENABLE ROW LEVEL SECURITY";
    owner.batch_execute(protect).await.expect(protect);
    assert_eq!(ask(&server, &token, "GET", &open).await.0, 404);
    let (_, namespaces) = ask(&server, &token, "GET", "/iceberg/v1/namespaces").await;
    assert_eq!(namespaces, json!({"namespaces": []}));
}

#[tokio::test]
async fn a_refresh_survives_a_kill_and_the_next_sees_the_earlier_writes() {
    let folder = Folder::new("iceberg-kill");
    let server = start(&folder);
    let owner = server.connect().await;
    let token = publish(&folder, &owner).await;
    assert_eq!(value(&owner, "REFRESH ICEBERG").await, "r1");
    // After the checkpoint, the next start replays nothing that shows this write.
    for sql in ["INSERT INTO open VALUES (3)", "CHECKPOINT"] {
        owner.batch_execute(sql).await.expect(sql);
    }
    server.kill();

    let (server, open) = (start(&folder), format!("{TABLES}/open"));
    let (_, first) = ask(&server, &token, "GET", &open).await;
    let location = first["metadata-location"].as_str().expect("a location");
    let file = std::fs::read(location.trim_start_matches("file://")).expect(location);
    let file: Value = serde_json::from_slice(&file).expect("JSON");
    assert_eq!(first["metadata"], file);

    let owner = server.connect().await;
    assert_eq!(value(&owner, "REFRESH ICEBERG").await, "r2");
    let (_, second) = ask(&server, &token, "GET", &open).await;
    assert_eq!(second["metadata"]["table-uuid"], file["table-uuid"]);
    let snapshots = second["metadata"]["snapshots"].as_array().expect("a list");
    let rows = snapshots.iter().map(|own| &own["summary"]["total-records"]);
    assert_eq!(Vec::from_iter(rows), ["2", "3"]);
}

#[tokio::test]
async fn a_cold_table_without_its_files_is_not_published() {
    let folder = Folder::new("iceberg-missing");
    let server = start(&folder);
    let owner = server.connect().await;
    publish(&folder, &owner).await;
    let cool = "ALTER TABLE open SET TABLESPACE lake";
    owner.batch_execute(cool).await.expect(cool);
    std::fs::remove_dir_all(folder.path().join("lake")).expect("the files");
    let refreshed = owner.batch_execute("REFRESH ICEBERG").await;
    let error = refreshed.expect_err("a file is missing");
    assert_eq!(error.code().map(|own| own.code()), Some("XX001"));
}
