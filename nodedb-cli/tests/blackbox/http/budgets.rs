//! Uploads and the embedded rows of REST count against budgets.

use tokio_postgres::Client;

use super::{Reply, request};
use crate::cluster::until;
use crate::load::rows;
use crate::server::{Folder, Server, serving};

/// `eve:secret`
const EVE: &str = "Authorization: Basic ZXZlOnNlY3JldA==\r\n";

async fn start(folder: &Folder) -> (Server, Client) {
    let options = ["--cores", "1", "--rest-schemas", "public"];
    let server = Server::launch(&mut serving(folder.path(), &options)).expect("it starts");
    let owner = server.connect().await;
    rows(&owner, "CREATE USER eve PASSWORD 'secret'").await;
    (server, owner)
}

async fn upload(server: &Server, row_count: usize) -> Reply {
    let (headers, file) = (
        format!("{EVE}Content-Type: text/csv\r\n"),
        "1\n".repeat(row_count),
    );
    request(
        server,
        "POST /v1/uploads?format=csv",
        &headers,
        format!("a\n{file}").as_bytes(),
    )
    .await
}

#[tokio::test]
async fn the_uploads_of_a_role_share_its_temporary_bytes() {
    let folder = Folder::new("budget-upload-bytes");
    let (server, owner) = start(&folder).await;
    rows(&owner, "ALTER ROLE eve BUDGET (temporary_bytes = '3kB')").await;
    let first = upload(&server, 1000).await.json();
    upload(&server, 1000).await.refused(429, "53N01");
    let delete = format!(
        "DELETE /v1/uploads/{}",
        first["id"].as_str().expect("an id")
    );
    assert_eq!(request(&server, &delete, EVE, b"").await.status, 204);
    assert_eq!(upload(&server, 1000).await.status, 201);
}

#[tokio::test]
async fn reading_an_upload_is_a_statement() {
    let folder = Folder::new("budget-upload-time");
    let (server, owner) = start(&folder).await;
    rows(&owner, "ALTER ROLE eve BUDGET (cpu_per_second = '20ms')").await;
    let running = "FROM pg_stat_activity WHERE usename = 'eve' AND state = 'active'";
    let cancel = async {
        until(
            &server,
            &format!("SELECT query {running}"),
            "POST /v1/uploads",
        )
        .await;
        rows(&owner, &format!("SELECT pg_cancel_backend(pid) {running}")).await;
    };
    let (reply, ()) = tokio::join!(upload(&server, 2_000_000), cancel);
    assert_eq!(reply.json()["code"], "57014");
    rows(
        &owner,
        "ALTER ROLE eve BUDGET (statement_timeout = '10ms', cpu_per_second = DEFAULT)",
    )
    .await;
    let problem = upload(&server, 2_000_000).await.refused(429, "53N01");
    assert!(
        problem.to_string().contains("statement_timeout"),
        "{problem}"
    );
}

#[tokio::test]
async fn embedded_rows_count_as_returned() {
    let folder = Folder::new("budget-embedded");
    let (server, owner) = start(&folder).await;
    let schema = r#"
        CREATE TABLE shelves (id int PRIMARY KEY, tags jsonb);
        CREATE TABLE books (id int PRIMARY KEY, shelf int REFERENCES shelves, title text);
        INSERT INTO shelves VALUES (1, '[{}, {}, {}, {}, {}, {}]');
        INSERT INTO books SELECT n, 1, 'a "b" \ c,' FROM generate_series(1, 4) n;
        GRANT SELECT ON shelves, books TO eve;
        GRANT RESTRICTED ACCESS ON shelves, books"#;
    rows(&owner, schema).await;
    for (path, accept, count) in [
        ("shelves?select=tags,books(title)", "*/*", 5),
        ("shelves?select=tags,books(title)", "text/csv", 5),
        (
            "shelves?select=books(id)",
            "application/vnd.pgrst.object+json",
            5,
        ),
        ("shelves?select=...books(id,title)", "*/*", 5),
        // A second column of the same name hides nothing.
        ("shelves?select=a:books(id),a:id", "*/*", 5),
        ("books?select=shelves(tags,books(id))", "*/*", 20),
        ("shelves?select=...books(...shelves(books(id)))", "*/*", 21),
    ] {
        for (most, status) in [(count, 200), (count - 1, 429)] {
            rows(
                &owner,
                &format!("ALTER ROLE eve BUDGET (rows_returned = {most})"),
            )
            .await;
            let (what, headers) = (
                format!("GET /rest/v1/{path}"),
                format!("{EVE}Accept: {accept}\r\n"),
            );
            let reply = request(&server, &what, &headers, b"").await;
            assert_eq!(reply.status, status, "{path} within {most}: {reply:?}");
        }
    }
}
