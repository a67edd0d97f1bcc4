//! Raw values over HTTP, and their links.

use nodedb_types::limits::VALUE_BYTES_MAX;
use serde_json::json;
use tokio_postgres::Client;

use crate::http::{JSON, Reply, SQL, request};
use crate::server::{Folder, Server};
use crate::users::start;
use crate::web::header;

/// `ada` sees the rows 1 and 3 of the album `a b`, and row 1 of the album `c`.
const SCHEMA: &str = "CREATE TABLE photos (album TEXT, id INT, owner TEXT, content BYTEA, \
        caption VARCHAR(9), place TEXT, secret TEXT, PRIMARY KEY (album, id)); \
    INSERT INTO photos VALUES ('a b', 1, 'ada', 'GIF89a one', '<p>', 'Ulm', 'x'), \
        ('a b', 2, 'bob', 'GIF89a two', '', '', ''), ('a b', 3, 'ada', NULL, '', '', ''), \
        ('c', 1, 'ada', '', '', '', ''); \
    ALTER TABLE photos ENABLE ROW LEVEL SECURITY; \
    CREATE POLICY own ON photos USING (owner = coalesce(auth.uid(), current_user)); \
    ALTER TABLE photos ALTER COLUMN place SET MASK ('***'); \
    CREATE TABLE closed (id INT PRIMARY KEY, content BYTEA); \
    CREATE USER ada PASSWORD 'Lovelace'; \
    GRANT SELECT (album, id, content, caption, place), UPDATE (id, content, caption) ON photos TO ada; \
    GRANT ALL ON closed TO ada; \
    ALTER ROLE nodedb PASSWORD 'secret'";

const ADA: &str = "Authorization: Token ada:Lovelace\r\n";
const OWNER: &str = "Authorization: Token nodedb:secret\r\n";
const FIRST: &str = "/v1/values/public/photos/content?album=a+b&id=1";

async fn open(name: &str) -> (Server, Client, Folder) {
    let folder = Folder::new(name);
    let server = start(&folder);
    let owner = server.connect().await;
    owner.batch_execute(SCHEMA).await.expect("the schema");
    (server, owner, folder)
}

async fn get(server: &Server, address: &str, headers: &str) -> Reply {
    request(server, &format!("GET {address}"), headers, b"").await
}

async fn put(server: &Server, address: &str, headers: &str, body: &[u8]) -> Reply {
    request(server, &format!("PUT {address}"), headers, body).await
}

fn photos(rest: &str) -> String {
    format!("/v1/values/public/photos/{rest}")
}

/// Returns the header line with a new token of the user who `login` names.
async fn token(server: &Server, login: &str) -> String {
    let (headers, sql) = (
        format!("{SQL}{login}"),
        b"CREATE TOKEN page VALID FOR '1 hour'",
    );
    let created = request(server, "POST /v1/query", &headers, sql)
        .await
        .json();
    let token = created["rows"][0][0].as_str().expect("a token");
    format!("Authorization: Bearer {token}\r\n")
}

async fn links(server: &Server, login: &str, addresses: &[&str]) -> Reply {
    let (headers, body) = (format!("{JSON}{login}"), json!({"values": addresses}));
    request(
        server,
        "POST /v1/links",
        &headers,
        body.to_string().as_bytes(),
    )
    .await
}

#[tokio::test]
async fn a_value_has_the_rules_of_its_statement() {
    let (server, owner, _folder) = open("values-rules").await;
    let end_user = format!("{OWNER}Run-As: {{\"role\": \"ada\", \"sub\": \"ada\"}}\r\n");
    get(&server, FIRST, "").await.refused(401, "28000");
    for login in [ADA, &end_user] {
        let read = async |rest: &str| get(&server, &photos(rest), login).await;
        let write = async |rest: &str| put(&server, &photos(rest), login, b"new").await;
        assert_eq!(get(&server, FIRST, login).await.body, "GIF89a one");
        assert_eq!(read("content?album=c").await.status, 200);
        assert_eq!(read("place?album=a%20b&id=1").await.body, "***");
        let missing = read("content?id=4").await.refused(404, "P0002");
        // A hidden row, NULL, and the plain value of a masked column.
        for rest in ["content?id=2", "content?id=3", "content?place=Ulm"] {
            assert_eq!(read(rest).await.refused(404, "P0002"), missing);
        }
        for rest in ["content?id=2", "content?id=4"] {
            assert_eq!(write(rest).await.refused(404, "P0002"), missing);
        }
        for (rest, status, code) in [
            ("secret?album=c", 403, "42501"),
            ("content?secret=x", 403, "42501"),
            ("content?id=1", 400, "21000"),
            ("content?id=x", 400, "22P02"),
            ("content", 400, "22023"),
            ("content?%00=1", 400, "22023"),
            ("content%22--?id=1", 400, "42703"),
            ("id?album=c", 501, "0A000"),
        ] {
            read(rest).await.refused(status, code);
            write(rest).await.refused(status, code);
        }
    }
    let closed = "/v1/values/public/closed/content?id=1";
    get(&server, closed, ADA).await.refused(404, "P0002");
    get(&server, closed, &end_user).await.refused(403, "42501");
    let changed = owner.query("SELECT FROM photos WHERE content = 'new'", &[]);
    assert!(changed.await.expect("a query").is_empty());

    let budget = "ALTER ROLE ada BUDGET (transaction_bytes = '1MB')";
    owner.batch_execute(budget).await.expect(budget);
    let large = put(&server, FIRST, &end_user, &vec![b'x'; 2 << 20]).await;
    large.refused(429, "53N01");
}

#[tokio::test]
async fn permanent_refusals_of_a_write() {
    let (server, _owner, _folder) = open("values-refusals").await;
    let reply = put(&server, &photos("content?album=%FE"), ADA, b"new").await;
    reply.refused(400, "22021");
    let sql = b"CREATE TOKEN page FOR ada VALID FOR '1 hour' RESTRICTED READ ONLY";
    let created = request(&server, "POST /v1/query", &format!("{SQL}{OWNER}"), sql).await;
    let created = created.json();
    let token = created["rows"][0][0].as_str().expect("a token");
    let login = format!("Authorization: Bearer {token}\r\n");
    let reply = put(&server, FIRST, &login, b"new").await;
    reply.refused(403, "25006");
    let sql = b"UPDATE photos SET caption = 'new'";
    let reply = request(&server, "POST /v1/query", &format!("{SQL}{login}"), sql).await;
    reply.refused(403, "25006");
}

#[tokio::test]
async fn a_value_is_stored_as_sent_and_never_served_as_a_page() {
    let (server, owner, _folder) = open("values-media").await;
    let large = [&b"\xff\xd8\xff\0"[..], &vec![7; 3 << 20]].concat();
    let (headers, mut tag) = (format!("{ADA}Content-Type: text/html\r\n"), String::new());
    for (bytes, media_type) in [
        (&b"\x89PNG\r\n\x1a\n<script>"[..], "image/png"),
        (b"<html><script>", "application/octet-stream"),
        (b"<svg onload=\"\"/>", "application/octet-stream"),
        (b"", "application/octet-stream"),
        (&large, "image/jpeg"),
    ] {
        assert_eq!(put(&server, FIRST, &headers, bytes).await.status, 204);
        let sql = "SELECT content FROM photos WHERE album = 'a b' AND id = 1";
        let stored = owner.query_one(sql, &[]).await.expect(sql);
        assert!(stored.get::<_, &[u8]>(0) == bytes);
        let known = |tag: &str| format!("{ADA}If-None-Match: \"0\", {tag}\r\n");
        let reply = get(&server, FIRST, &known(&tag)).await;
        assert!(reply.status == 200 && reply.body == String::from_utf8_lossy(bytes));
        assert_eq!(header(&reply, "content-type"), media_type);
        assert_eq!(header(&reply, "x-content-type-options"), "nosniff");
        assert_eq!(header(&reply, "cache-control"), "private, no-cache");
        assert!(header(&reply, "content-security-policy").starts_with("sandbox;"));
        assert_eq!(
            header(&reply, "content-disposition") == "inline",
            media_type.starts_with("image/")
        );
        tag = header(&reply, "etag").to_owned();
        let cached = get(&server, FIRST, &known(&tag)).await;
        assert_eq!((cached.status, &*cached.body), (304, ""));
    }
    let hidden = format!("{ADA}If-None-Match: *\r\n");
    let reply = get(&server, &photos("content?id=2"), &hidden).await;
    reply.refused(404, "P0002");

    let caption = photos("caption?album=c");
    assert_eq!(put(&server, &caption, ADA, b"<html>").await.status, 204);
    let reply = get(&server, &caption, ADA).await;
    assert_eq!(header(&reply, "content-type"), "text/plain; charset=utf-8");
    assert_eq!(reply.body, "<html>");
    for (body, code) in [(&b"\xff"[..], "22021"), (b"far too long", "22001")] {
        put(&server, &caption, ADA, body).await.refused(400, code);
    }
    for (line, status) in [
        ("If-Match: \"0\"", 501),
        ("Transaction: 0", 501),
        ("Content-Range: bytes 0-0/2", 501),
        ("Content-Encoding: gzip", 415),
    ] {
        let reply = put(&server, FIRST, &format!("{ADA}{line}\r\n"), b"").await;
        reply.refused(status, "0A000");
    }
    let reply = put(&server, FIRST, ADA, &vec![0; VALUE_BYTES_MAX + 1]).await;
    reply.refused(413, "54000");
}

#[tokio::test]
async fn a_link_reads_one_value_while_its_token_may() {
    const IMAGE: &str = "Sec-Fetch-Site: cross-site\r\n";
    let (server, owner, _folder) = open("values-links").await;
    let (ada, superuser) = (token(&server, ADA).await, token(&server, OWNER).await);
    let run_as = "Run-As: {\"role\": \"ada\", \"sub\": \"bob\"}\r\n";
    for login in [ADA, &format!("{superuser}{run_as}")] {
        links(&server, login, &[FIRST]).await.refused(501, "0A000");
    }
    for addresses in [&["/v1/query?a=1"][..], &[FIRST; 101]] {
        links(&server, &ada, addresses).await.refused(400, "22023");
    }
    let made = links(&server, &ada, &[FIRST, &photos("content?id=2")]).await;
    let made = made.json();
    let [link, hidden] = [0, 1].map(|at| made["links"][at].as_str().expect("a link"));
    assert_eq!(get(&server, link, IMAGE).await.body, "GIF89a one");
    let other_row = format!("{link}?album=c");
    assert_eq!(get(&server, &other_row, IMAGE).await.body, "GIF89a one");
    get(&server, hidden, OWNER).await.refused(404, "P0002");
    put(&server, link, "", b"").await.refused(401, "28000");
    put(&server, link, &ada, b"").await.refused(405, "08P01");
    let cut = &link[..link.len() - 4];
    get(&server, cut, OWNER).await.refused(403, "28000");
    let reply = get(&server, FIRST, &format!("{IMAGE}{ADA}")).await;
    reply.refused(403, "28000");

    let made = links(&server, &superuser, &[FIRST]).await.json();
    let of_superuser = made["links"][0].as_str().expect("a link");
    let chosen = format!("{run_as}Database: other\r\n");
    assert_eq!(get(&server, of_superuser, &chosen).await.status, 200);

    let give_away = "UPDATE photos SET owner = 'bob'";
    owner.batch_execute(give_away).await.expect(give_away);
    get(&server, link, IMAGE).await.refused(404, "P0002");
    let headers = format!("{SQL}{ADA}");
    let dropped = request(&server, "POST /v1/query", &headers, b"DROP TOKEN page").await;
    assert_eq!(dropped.status, 200, "{dropped:?}");
    get(&server, link, IMAGE).await.refused(401, "28P01");
}
