//! The MCP tools that search and describe, over HTTP and through `ndb mcp`.
//!
//! `oracles/protocols/http_clients.py` tests both transports with the official client.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Stdio;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value as Json, json};
use sha2::{Digest, Sha256};
use tokio_postgres::Client;

use crate::http::{JSON, request};
use crate::import::{fed, ndb, text};
use crate::server::{Folder, Server, serving};

const SECRET: &str = "a secret of at least thirty-two bytes";
const API_KEY: &str = "sk-never-shown";

/// The subject `ada` sees tickets 1 to 3. `staff` and the column `note` are closed to her.
const SCHEMA: &str = "CREATE ROLE web;
    CREATE TABLE staff (id INT PRIMARY KEY);
    CREATE TABLE teams (id INT PRIMARY KEY);
    CREATE TABLE tickets (id INT PRIMARY KEY, owner TEXT DEFAULT 'a private default', title TEXT, note TEXT,
        team INT REFERENCES teams, helper INT REFERENCES staff, meaning VECTOR(12) EMBED (title) USING topics);
    CREATE INDEX ticket_words ON tickets USING fulltext (title);
    CREATE INDEX ticket_meaning ON tickets USING hnsw (meaning vector_l2_ops);
    CREATE INDEX ticket_note ON tickets (note);
    CREATE INDEX ticket_part ON tickets (id) WHERE owner <> 'a private condition';
    COMMENT ON TABLE tickets IS 'Requests for help';
    COMMENT ON COLUMN tickets.title IS 'One line';
    COMMENT ON COLUMN tickets.note IS 'a private comment';
    INSERT INTO tickets (id, owner, title) VALUES (1, 'ada', 'Printer jams'), (2, 'ada', 'Forgot password'),
        (3, 'ada', 'Office too cold'), (4, 'bob', 'Password login fails');
    CREATE PROPERTY GRAPH desk VERTEX TABLES (teams, staff)
        EDGE TABLES (tickets SOURCE KEY (team) REFERENCES teams (id) DESTINATION KEY (helper) REFERENCES staff (id))
        WITH (indexes = false);
    ALTER TABLE tickets ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON tickets USING (owner = auth.uid());
    GRANT SELECT (id, owner, title, team, helper, meaning) ON tickets TO web;
    GRANT SELECT ON teams, staff TO web;
    GRANT RESTRICTED ACCESS ON teams;
    GRANT USAGE ON MODEL topics TO web";

/// Answers one request for embeddings. The first three dimensions count the words of a topic each.
fn embed(mut stream: &TcpStream) -> std::io::Result<()> {
    let (mut reader, mut length) = (BufReader::new(stream), 0);
    for line in reader.by_ref().lines() {
        match line?.to_lowercase().split_once(": ") {
            Some(("content-length", value)) => length = value.parse().expect("a length"),
            None if length > 0 => break,
            _ => {}
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    let body: Json = serde_json::from_slice(&body)?;
    let texts = body["input"].as_array().into_iter().flatten();
    let data = texts.enumerate().map(|(at, text)| {
        let text = text.to_string().to_lowercase();
        let mut vector = [0.5; 12];
        let topics = [
            ["password", "login"],
            ["printer", "paper"],
            ["cold", "heating"],
        ];
        for (element, words) in vector.iter_mut().zip(topics) {
            *element += words.iter().filter(|word| text.contains(**word)).count() as f64;
        }
        json!({"index": at, "embedding": vector})
    });
    let reply = json!({"data": data.collect::<Json>()}).to_string();
    let length = reply.len();
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{reply}"
    )
}

/// Returns a server with [`SCHEMA`], and the address of its model.
async fn open(folder: &Folder) -> (Server, Client, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let model = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The server may be gone.
            let _ = embed(&stream);
        }
    });
    let options = ["--cores", "2", "--outbound-allow", "127.0.0.1"];
    let server = Server::launch(&mut serving(&folder.path().join("data"), &options));
    let server = server.expect("it starts");
    let owner = server.connect().await;
    for sql in [
        &format!(
            "CREATE MODEL topics WITH (url = 'http://{model}/', dimensions = 12, api_key = '{API_KEY}')"
        ),
        SCHEMA,
        &format!("CREATE AUTH PROVIDER p ISSUER 'i' AUDIENCE 'a' SECRET '{SECRET}' ROLES (web)"),
        "WAIT FOR CONSUMERS",
    ] {
        owner.batch_execute(sql).await.expect(sql);
    }
    (server, owner, model)
}

/// Signs a JSON Web Token for `ada`.
fn token() -> String {
    let now = std::time::UNIX_EPOCH.elapsed().expect("a time").as_secs();
    let claims = json!({"iss": "i", "aud": "a", "sub": "ada", "exp": now + 3600});
    let parts = [json!({"alg": "HS256"}), claims];
    let signed = parts
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let keyed = |pad: u8, message: &[u8]| {
        let key = SECRET.bytes().chain(std::iter::repeat(0)).take(64);
        let bytes = key.map(|byte| byte ^ pad).chain(message.iter().copied());
        Sha256::digest(Vec::from_iter(bytes)).to_vec()
    };
    let signature = keyed(0x5c, &keyed(0x36, signed.as_bytes()));
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

fn message(id: u32, tool: &str, arguments: Json) -> Json {
    let mut message =
        json!({"jsonrpc": "2.0", "id": id, "method": "tools/call", "params": {"name": tool}});
    message["params"]["arguments"] = arguments;
    message
}

/// Returns the result or the error of a tool.
fn content(reply: &Json) -> Json {
    let text = reply["result"]["content"][0]["text"].as_str();
    serde_json::from_str(text.unwrap_or_else(|| panic!("{reply}"))).expect("JSON")
}

/// Calls a tool over HTTP, as the superuser unless there is a token.
async fn call(server: &Server, token: Option<&str>, tool: &str, arguments: Json) -> Json {
    let login = token.map(|token| format!("Authorization: Bearer {token}\r\n"));
    let headers = format!("{JSON}{}", login.unwrap_or_default());
    let body = message(1, tool, arguments).to_string();
    content(
        &request(server, "POST /mcp", &headers, body.as_bytes())
            .await
            .json(),
    )
}

#[tokio::test]
async fn integers_that_a_double_would_round_are_text() {
    let folder = Folder::new("mcp-integers");
    let server = Server::launch(&mut serving(&folder.path().join("data"), &["--cores", "1"]))
        .expect("it serves");
    let sql = "SELECT 9007199254740991, -9007199254740993, ARRAY[1, 9007199254740995], 0.5::float8";
    let found = call(&server, None, "query", json!({"sql": sql})).await;
    let row = json!([
        9_007_199_254_740_991_u64,
        "-9007199254740993",
        "[1,9007199254740995]",
        0.5
    ]);
    assert_eq!(found["rows"][0], row);
}

#[tokio::test]
async fn search_fuses_the_rankings_that_the_caller_may_use() {
    let folder = Folder::new("mcp-search");
    let ((server, owner, _), token) = (open(&folder).await, token());
    let run = async |sql: &str| owner.batch_execute(sql).await.expect(sql);
    let search = async |arguments: Json| call(&server, Some(&token), "search", arguments).await;
    let best = async |text: &str| {
        let found =
            search(json!({"table": "tickets", "text": text, "columns": ["id"], "limit": 1})).await;
        found.get("rows").unwrap_or(&found["code"]).clone()
    };
    // Only the meaning finds the first, and only a word the second. Ticket 4 is hidden.
    assert_eq!(best("my login").await, json!([[2]]));
    assert_eq!(best("offices").await, json!([[3]]));
    let all = search(json!({"table": "tickets", "text": "password login"})).await;
    assert_eq!(
        all["rows"][0],
        json!([2, "ada", "Forgot password", null, null])
    );
    assert_eq!(all["command"], "SELECT 3");
    let embedded = json!([{"column": "meaning", "model": "topics", "operator": "<->"}]);
    assert_eq!(
        all["search"],
        json!({"fulltext": ["title"], "embedded": embedded})
    );

    for (arguments, code) in [
        (json!({"table": "staff", "text": "a"}), "42P01"),
        (json!({"table": "missing", "text": "a"}), "42P01"),
        (json!({"table": "teams", "text": "a"}), "55000"),
        (json!({"table": "tickets", "text": " "}), "22023"),
        (
            json!({"table": "tickets", "text": "a", "limit": 0}),
            "22023",
        ),
        (
            json!({"table": "tickets", "text": "a", "columns": ["note"]}),
            "42501",
        ),
        (
            json!({"table": "tickets", "text": "a", "columns": ["id\" --"]}),
            "42703",
        ),
    ] {
        assert_eq!(search(arguments.clone()).await["code"], code, "{arguments}");
    }

    run("REVOKE USAGE ON MODEL topics FROM web").await;
    assert_eq!(best("my login").await, json!([]));
    for text in [
        "why is it NOT cold?",
        "-cold",
        "\"cold nights",
        "(cold OR) AND * ~9 ^ x: '; \\ \0 or",
    ] {
        assert_eq!(best(text).await, json!([[3]]), "{text}");
    }
    assert_eq!(best("?!").await, json!([]));
    assert_eq!(best(&"a or ".repeat(1500)).await, json!([]));
    run("GRANT USAGE ON MODEL topics TO web; ALTER TABLE tickets ALTER owner SET MASK ('***')")
        .await;
    let masked =
        search(json!({"table": "tickets", "text": "paper", "columns": ["id", "owner"]})).await;
    assert_eq!(masked["rows"][0], json!([1, "***"]));
    run("ALTER TABLE tickets ALTER title SET MASK (NULL)").await;
    assert_eq!(best("password").await, "42501");
    run("ALTER TABLE tickets ALTER title DROP MASK; DROP INDEX ticket_words, ticket_meaning").await;
    assert_eq!(best("heating").await, json!([[3]]));

    // No key, awkward names, and a column with the table's name.
    run(r#"CREATE SCHEMA s; CREATE TABLE s."a""b" ("a""b" TEXT, t1 TEXT); CREATE VIEW seen AS TABLE tickets;
        CREATE INDEX ON s."a""b" USING fulltext ("a""b", t1); INSERT INTO s."a""b" VALUES ('x', 'y'), ('z', NULL)"#).await;
    let odd = call(
        &server,
        None,
        "search",
        json!({"schema": "s", "table": "a\"b", "text": "y"}),
    )
    .await;
    assert_eq!(odd["rows"], json!([["x", "y"]]), "{odd}");
    let view = call(
        &server,
        None,
        "search",
        json!({"table": "seen", "text": "y"}),
    )
    .await;
    assert_eq!(view["code"], "0A000");

    run("ALTER MODEL topics SET (url = 'http://127.0.0.1:1/private')").await;
    let failed = search(json!({"table": "tickets", "text": "a new text"})).await;
    assert_eq!(failed["code"], "39000");
    for secret in ["127.0.0.1", "private", API_KEY] {
        assert!(!failed.to_string().contains(secret), "{failed}");
    }
}

#[tokio::test]
async fn only_the_owner_of_a_model_reads_its_host_in_an_error() {
    let folder = Folder::new("mcp-host");
    let ((server, owner, _), token) = (open(&folder).await, token());
    let run = async |sql: &str| owner.batch_execute(sql).await.expect(sql);
    run("ALTER MODEL topics SET (url = 'http://127.0.0.1:1/');
        CREATE MODEL judge WITH (url = 'http://127.0.0.1:1/', task = 'rerank', provider = 'cohere');
        CREATE FUNCTION as_owner() RETURNS vector LANGUAGE sql SECURITY DEFINER AS $$SELECT embed('topics', 'a')$$;
        GRANT USAGE ON MODEL judge TO web; GRANT EXECUTE ON FUNCTION as_owner TO web;
        GRANT RESTRICTED ACCESS ON FUNCTION as_owner; GRANT CREATE ON SCHEMA public TO web")
    .await;
    for sql in [
        "SELECT embed('topics', 'a')",
        "SELECT rerank('judge', 'a', 'b')",
        "SELECT as_owner()",
    ] {
        for token in [None, Some(&*token)] {
            let failed = call(&server, token, "query", json!({"sql": sql})).await;
            assert_eq!(failed["code"], "39000", "{sql}: {failed}");
            let names_host = failed.to_string().contains("127.0.0.1");
            assert_eq!(names_host, token.is_none(), "{sql}: {failed}");
        }
    }

    run("SET ROLE web; CREATE TABLE own (id INT PRIMARY KEY, body TEXT, meaning VECTOR(12) EMBED (body) USING topics)").await;
    run("INSERT INTO own VALUES (1, 'a')").await;
    let last_error = "SELECT coalesce(max(last_error), '') FROM ndb_consumers";
    crate::cluster::until(&server, last_error, "model topics is not available").await;
}

#[tokio::test]
async fn descriptions_have_embeddings_and_graphs_but_no_secrets() {
    let folder = Folder::new("mcp-describe");
    let ((server, _owner, model), token) = (open(&folder).await, token());
    let mut seen = Vec::new();
    for token in [None, Some(&*token)] {
        let table = call(
            &server,
            token,
            "describe_table",
            json!({"table": "tickets"}),
        )
        .await;
        assert_eq!(table["comment"], "Requests for help");
        assert_eq!(table["columns"][2]["comment"], "One line");
        assert_eq!(
            table["columns"][6]["embedding"],
            json!({"source": "title", "model": "topics"})
        );
        let list = call(&server, token, "list_tables", json!({})).await;
        let entry = list["tables"]
            .as_array()
            .and_then(|all| all.last())
            .expect("a table");
        assert_eq!(
            json!([entry["kind"], entry["comment"]]),
            json!(["table", table["comment"]])
        );
        assert_eq!(entry["search"]["fulltext"], json!(["title"]));
        let both = json!([table, list]);
        for secret in [&model.to_string(), API_KEY] {
            assert!(!both.to_string().contains(secret), "{both}");
        }
        seen.push(both);
    }
    let (all, open) = (&seen[0], &seen[1]);
    let edge = &all[0]["graphs"][0]["edges"][0];
    assert_eq!(
        json!([
            edge["source"],
            edge["labels"][0]["name"],
            edge["destination"]
        ]),
        json!(["teams", "tickets", "staff"])
    );
    assert_eq!(all[0]["graphs"], all[1]["graphs"]);
    let teams = json!({"name": "teams", "table": "teams", "labels": [{"name": "teams", "properties": ["id"]}]});
    assert_eq!(
        open[1]["graphs"],
        json!([{"schema": "public", "name": "desk", "vertices": [teams], "edges": []}])
    );
    assert_eq!(
        open[0]["constraints"],
        json!([{"name": "tickets_team_fkey", "definition": "FOREIGN KEY (team) REFERENCES public.teams(id)"}])
    );
    assert_eq!(
        open[0]["indexes"],
        json!([
            {"definition": "CREATE INDEX ticket_words ON public.tickets USING fulltext (title)"},
            {"definition": "CREATE INDEX ticket_meaning ON public.tickets USING hnsw (meaning vector_l2_ops)"},
        ])
    );
    for secret in ["private", "staff"] {
        assert!(
            all.to_string().contains(secret) && !open.to_string().contains(secret),
            "{open}"
        );
    }

    let sql = "SELECT meaning, meaning::halfvec, '[1,2]'::vector, NULL::vector, meaning::text FROM tickets WHERE id = 2";
    let short = "[1.5,0.5,0.5,…] (12 dimensions)";
    let whole = format!("[1.5{}]", ",0.5".repeat(11));
    let found = call(&server, None, "query", json!({"sql": sql})).await;
    assert_eq!(
        found["rows"].to_string().replace(".0", ""),
        json!([[short, short, [1, 2], null, whole]]).to_string()
    );
}

#[tokio::test]
async fn the_command_writes_only_replies() {
    let folder = Folder::new("mcp-command");
    let (server, _owner, _) = open(&folder).await;
    let delete = json!({"sql": "DELETE FROM tickets WHERE id = 1"});
    let search = json!({"table": "tickets", "text": "login", "columns": ["id"], "limit": 1});
    let replies = |options: &[&str], token: Option<String>, lines: &[String]| {
        let mut command = ndb(&server, folder.path(), options);
        command.envs(token.map(|token| ("NODEDB_TOKEN", token)));
        let done = fed(command, lines.join("\n").as_bytes());
        assert!(done.status.success(), "{}", text(&done.stderr));
        let parsed = |line: &str| serde_json::from_str::<Json>(line).expect(line);
        Vec::from_iter(text(&done.stdout).lines().map(parsed))
    };
    let lines = [
        json!({"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": {"protocolVersion": "2025-06-18"}}),
        json!({"jsonrpc": "2.0", "method": "notifications/initialized"}),
        message(2, "search", search),
        message(3, "execute", delete.clone()),
        message(4, "query", json!({"sql": "x".repeat(1 << 20)})),
        json!([]),
    ];
    let got = replies(&["mcp"], Some(token()), &lines.map(|line| line.to_string()));
    assert_eq!(
        got.iter().map(|own| own["id"].clone()).collect::<Json>(),
        json!([1, 2, 3, 4, null])
    );
    for name in ["search", "embed(", "rrf("] {
        assert!(got[0]["result"]["instructions"].to_string().contains(name));
    }
    assert_eq!(content(&got[1])["rows"], json!([[2]]));
    let codes = got[2..].iter().map(|own| own["error"]["code"].clone());
    assert_eq!(codes.collect::<Json>(), json!([-32602, -32603, -32600]));

    let lines = [
        "{".to_owned(),
        String::new(),
        message(1, "query", delete.clone()).to_string(),
        message(
            2,
            "query",
            json!({"sql": "SELECT pg_sleep(500)", "timeout_ms": 600_000}),
        )
        .to_string(),
        json!({"jsonrpc": "2.0", "method": "notifications/cancelled", "params": {"requestId": 2}})
            .to_string(),
        message(3, "execute", delete).to_string(),
    ];
    let got = replies(&["mcp", "--allow-writes"], None, &lines);
    assert_eq!(got[0]["error"]["code"], -32700);
    assert_eq!(content(&got[1])["code"], "25006");
    assert_eq!(content(&got[2])["command"], "DELETE 1");
    assert_eq!(got.len(), 3);
}

#[tokio::test]
async fn the_command_cancels_a_running_call_and_outlasts_its_connection() {
    let folder = Folder::new("mcp-connection");
    let (server, owner, _) = open(&folder).await;
    let mut command = ndb(&server, folder.path(), &["mcp"]);
    let mut child = command.stdin(Stdio::piped()).spawn().expect("it starts");
    let mut input = child.stdin.take().expect("a pipe");
    let mut output = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    let mut send = |message: Json| writeln!(input, "{message}").expect("it reads");
    let mut receive = || -> Json {
        serde_json::from_str(&output.next().expect("a reply").expect("a line")).expect("JSON")
    };
    let has_rows = async |sql: &str| !owner.query(sql, &[]).await.expect(sql).is_empty();
    send(message(
        1,
        "query",
        json!({"sql": "SELECT pg_sleep(500)", "timeout_ms": 600_000}),
    ));
    while !has_rows("SELECT 1 FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(500)'").await {}
    send(
        json!({"jsonrpc": "2.0", "method": "notifications/cancelled", "params": {"requestId": 1}}),
    );
    send(message(2, "query", json!({"sql": "SELECT 2"})));
    assert_eq!(content(&receive())["rows"], json!([[2]]));

    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND client_addr IS NOT NULL";
    assert!(has_rows(end).await);
    // A request fails if the command has not noticed the end yet.
    let is_answered = (3..6).any(|id| {
        send(message(id, "query", json!({"sql": "SELECT 3"})));
        receive()["result"]["isError"] == false
    });
    assert!(is_answered);
    drop(input);
    assert!(child.wait().expect("it ends").success());
}
