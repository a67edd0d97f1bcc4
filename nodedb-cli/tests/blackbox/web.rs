//! What the console and agents use of HTTP: files, login sessions, uploads, cancelling, plans and MCP.
//!
//! `oracles/protocols/http_clients.py` tests the same with real clients, and `console/tests` with a browser.

use serde_json::{Value as Json, json};
use tokio_postgres::Client;

use crate::http::{JSON, Reply, SQL, request};
use crate::server::{Folder, Server};
use crate::users::start;

const FILE: &str = "Content-Type: application/octet-stream\r\n";

/// `ada` sees one of two notes, and may create tables. Everybody needs a password.
const SCHEMA: &str = "CREATE TABLE notes (id INT PRIMARY KEY, owner TEXT, body TEXT); \
    CREATE INDEX notes_owner ON notes (owner); \
    INSERT INTO notes VALUES (1, 'ada', 'mine'), (2, 'bob', 'hidden'); \
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY; \
    CREATE POLICY own ON notes USING (owner = current_user); \
    CREATE SEQUENCE numbers; \
    CREATE USER ada PASSWORD 'Lovelace'; \
    GRANT ALL ON notes TO ada; \
    GRANT CREATE ON SCHEMA public TO ada; \
    ALTER ROLE nodedb PASSWORD 'secret'";

async fn open(name: &str) -> (Server, Client, Folder) {
    let folder = Folder::new(name);
    let server = start(&folder);
    let owner = server.connect().await;
    owner.batch_execute(SCHEMA).await.expect("the schema");
    (server, owner, folder)
}

#[track_caller]
pub fn header<'a>(reply: &'a Reply, name: &str) -> &'a str {
    let value = |line: &'a str| line.strip_prefix(name)?.strip_prefix(": ");
    let found = reply.head.lines().find_map(value);
    found.unwrap_or_else(|| panic!("no {name} in {}", reply.head))
}

async fn post(server: &Server, path: &str, headers: &str, body: Json) -> Reply {
    let (what, headers) = (format!("POST {path}"), format!("{JSON}{headers}"));
    request(server, &what, &headers, body.to_string().as_bytes()).await
}

async fn query(server: &Server, headers: &str, sql: &str) -> Reply {
    post(server, "/v1/query", headers, json!({"sql": sql})).await
}

/// The two header lines of a new session: the cookie and the token.
pub async fn log_in(server: &Server, user: &str, password: &str) -> [String; 2] {
    let reply = post(
        server,
        "/v1/session",
        "",
        json!({"user": user, "password": password}),
    )
    .await;
    assert_eq!(reply.status, 201, "{reply:?}");
    let (cookie, attributes) = header(&reply, "set-cookie")
        .split_once(';')
        .expect("attributes");
    assert!(
        attributes.contains("HttpOnly; SameSite=Strict"),
        "{reply:?}"
    );
    let token = reply.json()["csrf_token"].as_str().map(str::to_owned);
    [
        format!("Cookie: {cookie}\r\n"),
        format!("X-CSRF-Token: {}\r\n", token.expect("a token")),
    ]
}

#[tokio::test]
async fn the_console_needs_no_login_and_has_a_strict_policy() {
    let (server, _owner, _folder) = open("web-files").await;
    let (page, again) = (
        request(&server, "GET /", "", b"").await,
        request(&server, "GET /", "", b"").await,
    );
    let policy = header(&page, "content-security-policy");
    assert!(
        policy.starts_with("default-src 'none'; script-src 'self';") && !policy.contains("unsafe"),
        "{policy}"
    );
    assert_ne!(policy, header(&again, "content-security-policy"));
    let (_, nonce) = policy.split_once("'nonce-").expect("a nonce");
    assert!(page.body.contains(nonce.trim_end_matches('\'')), "{page:?}");

    let script = page.body.split('"').find(|part| part.ends_with(".js"));
    let get = format!("GET {}", script.expect("a script"));
    let packed = request(&server, &get, "Accept-Encoding: gzip\r\n", b"").await;
    assert_eq!(header(&packed, "content-encoding"), "gzip");
    let plain = request(&server, &get, "", b"").await;
    assert!(header(&plain, "cache-control").contains("immutable"));
    let known = format!("If-None-Match: {}\r\n", header(&plain, "etag"));
    assert_eq!(request(&server, &get, &known, b"").await.status, 304);

    let document = request(&server, "GET /openapi.json", "", b"").await.json();
    assert_eq!(document["info"]["version"], env!("CARGO_PKG_VERSION"));
    request(&server, "GET /assets/../v1/streams", "", b"")
        .await
        .refused(401, "28000");
}

#[tokio::test]
async fn a_session_needs_both_halves_and_ends() {
    let (server, owner, _folder) = open("web-session").await;
    let who = async |headers: &str| {
        request(&server, "GET /v1/session", headers, b"")
            .await
            .json()["user"]
            .clone()
    };
    assert_eq!(who("").await, Json::Null);
    let wrong = post(
        &server,
        "/v1/session",
        "",
        json!({"user": "ada", "password": "Byron"}),
    )
    .await;
    wrong.refused(401, "28P01");
    assert!(
        !wrong.head.contains("Basic"),
        "a browser would show its dialog"
    );

    let halves = log_in(&server, "ada", "Lovelace").await;
    let ada = halves.concat();
    assert_eq!(who(&ada).await, "ada");
    let rows = query(&server, &ada, "SELECT body FROM notes").await.json();
    assert_eq!(rows["rows"], json!([["mine"]]));
    for half in &halves {
        query(&server, half, "SELECT 1").await.refused(401, "28000");
    }
    let foreign = format!("{ada}Origin: http://elsewhere.example\r\n");
    assert_eq!(query(&server, &foreign, "SELECT 1").await.status, 403);
    let form = "Content-Type: text/plain\r\n";
    let body = br#"{"user": "ada", "password": "Lovelace"}"#;
    assert_eq!(
        request(&server, "POST /v1/session", form, body)
            .await
            .status,
        415
    );

    assert_eq!(
        request(&server, "DELETE /v1/session", &ada, b"")
            .await
            .status,
        204
    );
    query(&server, &ada, "SELECT 1").await.refused(401, "28000");

    let ada = log_in(&server, "ada", "Lovelace").await.concat();
    let change = "ALTER ROLE ada PASSWORD 'King'; ALTER ROLE nodedb PASSWORD NULL";
    owner.batch_execute(change).await.expect(change);
    // It does not become the superuser, who needs no password now.
    query(&server, &ada, "SELECT 1").await.refused(401, "28000");
    assert_eq!(
        (who(&ada).await, who("").await),
        (Json::Null, "nodedb".into())
    );
}

#[tokio::test]
async fn an_upload_is_previewed_and_imported_whole_or_not_at_all() {
    let (server, _owner, _folder) = open("web-upload").await;
    let ada = log_in(&server, "ada", "Lovelace").await.concat();
    let root = log_in(&server, "nodedb", "secret").await.concat();
    let upload = async |name: &str, text: &str| {
        let what = format!("POST /v1/uploads?name={name}");
        request(&server, &what, &format!("{FILE}{ada}"), text.as_bytes()).await
    };
    // Only the last row shows that the sizes are no integers.
    let rows = String::from_iter((1..=5000).map(|n| format!("{n},01067,31.01.2026,{n}\n")));
    let preview = upload(
        "My%20Towns.csv&null=N/A&date_format=DD.MM.YYYY",
        &format!("ID,Zip,day,size\n{rows}0,,N/A,1.5\n"),
    )
    .await
    .json();
    let types = Vec::from_iter((0..4).map(|at| &preview["columns"][at]["type"]));
    assert_eq!(types, ["bigint", "text", "date", "numeric"]);
    assert_eq!(
        (&preview["table"], &preview["row_count"]),
        (&json!("my_towns"), &json!(5001))
    );

    let path = format!(
        "/v1/uploads/{}/import",
        preview["id"].as_str().expect("an id")
    );
    let new = json!({"table": "a \"b\"; c", "create": true, "primary_key": ["id"]});
    post(&server, &path, &root, new.clone())
        .await
        .refused(404, "42704");
    let typed = |name: &str| json!({"table": "a \"b\"; c", "create": true, "columns": [{"source": 3, "type": name}]});
    post(&server, &path, &ada, typed("int"))
        .await
        .refused(400, "22P02");
    post(&server, &path, &ada, typed("int, more text"))
        .await
        .refused(400, "42601");
    let guarded =
        json!({"table": "notes", "columns": [{"source": 0}, {"source": 1, "name": "owner"}]});
    assert_ne!(post(&server, &path, &ada, guarded).await.status, 200);
    assert_eq!(
        post(&server, &path, &ada, new.clone()).await.json()["rows"],
        5001
    );
    post(&server, &path, &ada, new).await.refused(404, "42704");
    let counts = "SELECT count(*), min(zip), (SELECT count(*) FROM notes) FROM \"a \"\"b\"\"; c\"";
    assert_eq!(
        query(&server, &root, counts).await.json()["rows"],
        json!([[5001, "01067", 2]])
    );

    upload("bad.csv", "a,b\n1,2,3\n")
        .await
        .refused(400, "22P04");
    upload("some.parquet", "PAR1").await.refused(403, "42501");
}

#[tokio::test]
async fn a_role_cancels_only_its_own_requests() {
    let (server, owner, _folder) = open("web-cancel").await;
    let ada = log_in(&server, "ada", "Lovelace").await.concat();
    let root = log_in(&server, "nodedb", "secret").await.concat();
    let named = format!("{ada}Query-Id: slow-1\r\n");
    let slow = query(
        &server,
        &named,
        "INSERT INTO notes SELECT 3, 'ada', pg_sleep(1000)::text",
    );
    let cancel = async {
        let running =
            "SELECT FROM pg_stat_activity WHERE query LIKE 'INSERT%' AND state = 'active'";
        while owner.query(running, &[]).await.expect(running).is_empty() {}
        query(&server, &named, "SELECT 1")
            .await
            .refused(409, "42710");
        request(&server, "DELETE /v1/queries/slow-1", &root, b"")
            .await
            .refused(404, "42704");
        request(&server, "DELETE /v1/queries/slow-1", &ada, b"").await
    };
    let (slow, cancel) = tokio::join!(slow, cancel);
    assert_eq!(cancel.status, 204);
    slow.refused(400, "57014");
    let left = query(&server, &named, "SELECT count(*) FROM notes").await;
    assert_eq!(left.json()["rows"], json!([[1]]));
}

#[tokio::test]
async fn a_plan_has_sizes_unless_a_policy_hides_rows() {
    let (server, _owner, _folder) = open("web-plan").await;
    let plan = async |user: &str, password: &str| {
        let headers = format!("{SQL}{}", log_in(&server, user, password).await.concat());
        let sql = b"EXPLAIN (ANALYZE, FORMAT JSON) SELECT body FROM notes WHERE owner = 'bob'";
        request(&server, "POST /v1/query", &headers, sql)
            .await
            .json()["rows"][0][0][0]["Plan"]
            .clone()
    };
    let all = plan("nodedb", "secret").await;
    let source = &all["Sources"][0];
    assert_eq!(
        json!([
            all["Table Rows"],
            source["Index Name"],
            source["Rows Kept"],
            all["Cores"][0]["Core"]
        ]),
        json!([2, "notes_owner", 1, 0]),
        "{all}"
    );
    let hidden = plan("ada", "Lovelace").await.to_string();
    assert!(
        hidden.contains("notes") && !hidden.contains("Rows") && !hidden.contains("Cores"),
        "{hidden}"
    );
}

#[tokio::test]
async fn agents_and_read_only_requests_have_no_effect_even_as_superuser() {
    let (server, _owner, _folder) = open("web-agent").await;
    let root = log_in(&server, "nodedb", "secret").await.concat();
    let call = async |path: &str, tool: &str, arguments: Json| {
        let params = json!({"name": tool, "arguments": arguments});
        let message = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
        post(&server, path, &root, message).await.json()
    };
    for sql in [
        "DELETE FROM notes",
        "WITH gone AS (DELETE FROM notes RETURNING id) TABLE gone",
        "EXPLAIN ANALYZE DELETE FROM notes",
        "DO $$ BEGIN DELETE FROM notes; END $$",
        "CREATE TABLE more (id INT)",
        "CREATE TOKEN lasting VALID FOR '1 year'",
        "COPY notes TO '/dev/null'",
        "NOTIFY everybody",
        "SELECT pg_notify('everybody', '')",
        "SELECT nextval('numbers')",
        "SELECT pg_advisory_lock(1)",
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity",
        "EXPLAIN ALTER TABLE notes ADD CHECK (pg_terminate_backend(id))",
        "CHECKPOINT",
    ] {
        let reply = call("/mcp", "query", json!({"sql": sql})).await;
        assert_eq!(reply["result"]["isError"], true, "{sql}: {reply}");
        let body = json!({"sql": sql, "read_only": true});
        post(&server, "/v1/query", &root, body)
            .await
            .refused(403, "25006");
    }
    let delete = json!({"sql": "DELETE FROM notes WHERE id = 2"});
    assert_eq!(
        call("/mcp", "execute", delete.clone()).await["error"]["code"],
        -32602
    );
    let long = json!({"sql": "SELECT repeat('x', 300000)::int"});
    assert!(call("/mcp", "query", long).await.to_string().len() < 10_000);
    let endless = json!({"sql": "SELECT * FROM generate_series(1, 10000000000)", "max_rows": 2});
    let cut = &call("/mcp", "query", endless).await["result"]["structuredContent"];
    assert_eq!(
        json!([cut["rows"], cut["truncated"]]),
        json!([[[1], [2]], true])
    );
    let done = call("/mcp?writes=allow", "execute", delete).await;
    assert_eq!(done["result"]["structuredContent"]["command"], "DELETE 1");
    post(&server, "/mcp", "", json!({}))
        .await
        .refused(401, "28000");
}
