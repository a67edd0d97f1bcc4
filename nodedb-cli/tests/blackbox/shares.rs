//! One client cannot take what all share (B2).
//!
//! No test measures time. Work that would never end must yield to a timeout, and other clients must get their answers
//! meanwhile.

mod defaults;
mod requests;

use std::pin::pin;
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::SinkExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_postgres::Client;

use crate::http::{SQL, ask, request};
use crate::server::{Folder, Server, address, serving};
use crate::users::postgres;

/// A pattern that does not finish on [`TEXT`].
const ENDLESS: &str = r"'^(a*)*(a*)*\1\2(a|aa)*\3$'";
const TEXT: &str = "repeat('a', 2000) || '!'";

struct Node {
    root: Client,
    eve: Client,
    server: Server,
    _folder: Folder,
}

impl Node {
    async fn start(name: &str) -> Node {
        let folder = Folder::new(name);
        let mut command = serving(folder.path(), &["--shards", "4", "--cores", "1"]);
        command.args([
            "--memory",
            "128MB",
            "--resp-port",
            "0",
            "--points-port",
            "0",
        ]);
        let server = Server::launch(command.stderr(Stdio::null())).expect("starts");
        let root = server.connect().await;
        let roles = "CREATE USER eve; CREATE USER bob; CREATE SCHEMA eve AUTHORIZATION eve";
        run(&root, roles).await;
        Node {
            eve: postgres(server.pg, "eve", "").await.expect("eve"),
            root,
            server,
            _folder: folder,
        }
    }

    async fn connect(&self, user: &str) -> Client {
        postgres(self.server.pg, user, "").await.expect(user)
    }

    fn limit_descriptors(&self, most: usize) {
        let (pid, limit) = (self.server.pid().to_string(), format!("--nofile={most}:"));
        let status = Command::new("prlimit")
            .args(["--pid", &pid, &limit])
            .status();
        assert!(status.expect("prlimit").success());
    }

    /// Starts a statement that does not end in so many sessions of eve, and waits until all have begun.
    async fn occupy(&self, sessions: i64, statement: &str) {
        for _ in 0..sessions {
            let (eve, statement) = (self.connect("eve").await, statement.to_owned());
            tokio::spawn(async move { eve.batch_execute(&statement).await });
        }
        let active =
            "SELECT count(*) FROM pg_stat_activity WHERE usename = 'eve' AND state = 'active'";
        while count(&self.root, active).await < sessions {}
    }
}

async fn run(client: &Client, statements: &str) {
    client.batch_execute(statements).await.expect(statements);
}

async fn count(client: &Client, query: &str) -> i64 {
    client.query_one(query, &[]).await.expect(query).get(0)
}

fn code_of(error: &tokio_postgres::Error) -> String {
    error.code().expect("a SQLSTATE").code().to_owned()
}

async fn code(client: &Client, statements: &str) -> String {
    let done = client.batch_execute(statements).await;
    done.map_or_else(|error| code_of(&error), |()| "00000".to_owned())
}

/// Enough log for several new segments of the WAL. Returns the first error.
async fn write_segments(client: &Client) -> String {
    for _ in 0..30 {
        match code(client, "INSERT INTO filler VALUES (repeat('x', 400000))").await {
            done if done == "00000" => {}
            failed => return failed,
        }
    }
    "00000".to_owned()
}

#[test]
fn the_server_raises_its_limit_of_open_files() {
    let folder = Folder::new("shares-limit");
    let serve = serving(folder.path(), &["--shards", "4", "--cores", "1"]);
    let mut command = Command::new("prlimit");
    command.arg("--nofile=256:512").arg(serve.get_program());
    let server = Server::launch(command.args(serve.get_args())).expect("starts");
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", server.pid()));
    let limits = Vec::from_iter(limits.expect("limits").split_whitespace().map(String::from));
    assert!(
        limits.join(" ").contains("open files 512 512"),
        "{limits:?}"
    );
}

#[tokio::test]
async fn connections_leave_descriptors_to_the_store_and_to_other_roles() {
    let node = Node::start("shares-connections").await;
    let server = &node.server;
    run(&node.root, "CREATE TABLE filler (v text)").await;
    node.limit_descriptors(256);
    let mut sessions = Vec::new();
    let refusal = loop {
        match postgres(server.pg, "eve", "").await {
            Ok(session) => sessions.push(session),
            Err(code) => break code,
        }
    };
    assert_eq!(refusal, "53300");
    let _bob = node.connect("bob").await;

    run(&node.root, "ALTER ROLE nodedb PASSWORD 'pw'").await;
    let others = ["resp=", "points="].map(|name| address(&server.ready, name));
    // Half of the descriptors, less the clients that have logged in.
    let room = 128 - (sessions.len() + 3);
    let mut silent = Vec::new();
    for port in [server.http, server.pg, server.native]
        .into_iter()
        .chain(others)
    {
        for _ in 0..=room {
            let mut socket = TcpStream::connect(port).await.expect("connects");
            if port == server.http {
                socket
                    .write_all(b"GET /healthz HTTP/1.1\r\n")
                    .await
                    .expect("sent");
            }
            silent.push(socket);
            // The one that is evicted shows that the listener has accepted this one.
            if let Some(evicted) = silent.len().checked_sub(room + 1) {
                let end = silent[evicted].read(&mut [0]).await;
                assert!(matches!(end, Ok(0) | Err(_)));
            }
        }
    }
    let root = postgres(server.pg, "nodedb", "pw")
        .await
        .expect("a superuser logs in");
    assert_eq!(write_segments(&root).await, "00000");

    let long = format!("X: {}\r\n", "a".repeat(200_000));
    let reply = ask(server, "GET /healthz", &long, b"").await;
    assert!(reply.is_none_or(|reply| reply.status == 431));
}

#[tokio::test]
async fn a_right_password_is_not_evicted_while_its_answer_is_delayed() {
    let node = Node::start("shares-delayed").await;
    let server = &node.server;
    run(&node.root, "ALTER ROLE nodedb PASSWORD 'pw'").await;
    node.limit_descriptors(256);
    let wrong = "Authorization: Bearer wrong\r\n";
    let guesses = (0..5).map(|_| request(server, "GET /v1/session", wrong, b""));
    for reply in futures::future::join_all(guesses).await {
        assert_eq!(reply.status, 401);
    }

    let right = "Authorization: Token nodedb:pw\r\n";
    let mut delayed = TcpStream::connect(server.http).await.expect("connects");
    let head = format!(
        "GET /v1/session HTTP/1.1\r\nHost: {}\r\n{right}\r\n",
        server.http
    );
    delayed.write_all(head.as_bytes()).await.expect("is sent");
    // This request waits for the check of the first one, but not for its delay.
    let second = request(server, "GET /v1/session", right, b"").await;
    assert_eq!(second.status, 200);
    // Half of the descriptors are for connections.
    let mut silent = Vec::new();
    for _ in 0..=128 {
        silent.push(TcpStream::connect(server.http).await.expect("connects"));
    }
    let end = silent[0].read(&mut [0]).await;
    assert!(matches!(end, Ok(0) | Err(_)));

    let mut status = [0; 12];
    delayed.read_exact(&mut status).await.expect("an answer");
    assert_eq!(&status, b"HTTP/1.1 200");
}

#[tokio::test]
async fn silent_clients_are_evicted_when_the_node_needs_more_descriptors_than_planned() {
    const ASKS_FOR_TLS: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
    let node = Node::start("shares-crowded").await;
    let open = std::fs::read_dir(format!("/proc/{}/fd", node.server.pid()));
    let open = open.expect("the descriptors").count();
    // The node has half of them, and not a quarter. So the reserve is reached before the limit of openings.
    node.limit_descriptors(2 * open);
    let mut silent = Vec::new();
    for _ in 0..2 * open {
        let mut socket = TcpStream::connect(node.server.pg).await.expect("connects");
        socket.write_all(&ASKS_FOR_TLS).await.expect("is sent");
        socket.read_u8().await.expect("a new client is answered");
        silent.push(socket);
    }
    run(&node.connect("nodedb").await, "SELECT 1").await;
    run(&node.eve, "SELECT 1").await;
}

#[tokio::test]
async fn writes_resume_when_there_are_descriptors_again() {
    let node = Node::start("shares-descriptors").await;
    run(&node.root, "CREATE TABLE filler (v text)").await;
    node.limit_descriptors(3);
    assert_eq!(write_segments(&node.root).await, "53100");
    node.limit_descriptors(512);
    assert_eq!(write_segments(&node.root).await, "00000");
}

#[tokio::test]
async fn a_role_leaves_threads_to_others() {
    let node = Node::start("shares-threads").await;
    let endless = "SELECT count(*) FROM generate_series(1, 1000000000000)";
    node.occupy(34, endless).await;
    let join = "SELECT count(*) FROM generate_series(1, 3) a, generate_series(1, 3) b";
    assert_eq!(count(&node.connect("bob").await, join).await, 9);
    let end = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'eve'";
    assert_eq!(count(&node.root, end).await, 35);
    assert_eq!(count(&node.connect("eve").await, join).await, 9);
}

#[tokio::test]
async fn a_role_leaves_memory_to_others() {
    let node = Node::start("shares-memory").await;
    let hold = |number| {
        format!(
            "DECLARE c{number} CURSOR WITH HOLD FOR SELECT repeat('x', 1000) || g FROM generate_series(1, 400) g"
        )
    };
    let mut sessions = Vec::new();
    // Until a new session of hers cannot keep two such cursors.
    for _ in 0..100 {
        let (eve, mut held) = (node.connect("eve").await, 0);
        while code(&eve, &hold(held)).await == "00000" {
            held += 1;
        }
        sessions.push(eve);
        if held < 2 {
            break;
        }
    }
    let bob = node.connect("bob").await;
    for number in 0..3 {
        run(&bob, &hold(number)).await;
    }
}

#[tokio::test]
async fn a_role_leaves_room_for_large_messages() {
    let node = Node::start("shares-messages").await;
    // An unnamed portal keeps its message until the transaction ends.
    let text = "x".repeat(2 << 20);
    let keep = async |client: &Client| {
        run(client, "BEGIN").await;
        client
            .query_one("SELECT $1::text IS NULL", &[&text])
            .await
            .is_ok()
    };
    let mut sessions = Vec::new();
    while sessions.len() < 40 {
        sessions.push(node.connect("eve").await);
        if !keep(&sessions[sessions.len() - 1]).await {
            break;
        }
    }
    assert!(sessions.len() < 40);
    assert!(keep(&node.connect("bob").await).await);
}

/// On a worker, each of these would fail with 54001 after half a second.
#[tokio::test]
async fn slow_expressions_of_a_table_leave_the_worker() {
    let node = Node::start("shares-worker").await;
    let function =
        "CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'";
    run(&node.eve, function).await;
    let trigger = |table: &str, timing: &str, when: &str| {
        format!(
            "CREATE TRIGGER t {timing} INSERT ON {table} FOR EACH ROW {when} EXECUTE FUNCTION pass()"
        )
    };
    let when = format!("WHEN (NEW.s ~ {ENDLESS})");
    for setup in [
        "CREATE TABLE a (s text); CREATE TABLE b (s text); CREATE TABLE e (s text)".to_owned(),
        format!(
            "CREATE TABLE c (s text CHECK (s ~ {ENDLESS})); CREATE TABLE d (LIKE c INCLUDING ALL)"
        ),
        format!("INSERT INTO e VALUES ({TEXT})"),
        trigger("a", "BEFORE", &when),
        trigger("b", "AFTER", &when),
        trigger("c", "BEFORE", ""),
        "SET statement_timeout = '100ms'".to_owned(),
    ] {
        run(&node.eve, &setup).await;
    }
    let inserts = ["a", "b", "c"].map(|table| format!("INSERT INTO {table} VALUES ({TEXT})"));
    let rewrite = format!("ALTER TABLE e ADD m bool GENERATED ALWAYS AS (s ~ {ENDLESS}) STORED");
    for statement in inserts.into_iter().chain([rewrite]) {
        assert_eq!(code(&node.eve, &statement).await, "57014", "{statement}");
    }
    let copy = async {
        let mut rows = pin!(node.eve.copy_in("COPY d FROM STDIN").await?);
        rows.send(Bytes::from("a".repeat(2000) + "!\n")).await?;
        rows.finish().await
    };
    assert_eq!(code_of(&copy.await.expect_err("it does not end")), "57014");
}

#[tokio::test]
async fn the_filter_of_a_stream_delays_only_its_reader() {
    let node = Node::start("shares-streams").await;
    let large = "greatest(repeat(s, 75000), repeat(s, 75001)) > ''";
    for setup in [
        "CREATE TABLE t (id int PRIMARY KEY, s text)".to_owned(),
        format!("CREATE CHANGE STREAM slow ON t WHERE s ~ {ENDLESS}"),
        format!("CREATE CHANGE STREAM large ON t WHERE {large}"),
        "CREATE CHANGE STREAM plain ON t".to_owned(),
        format!("INSERT INTO t VALUES (1, {TEXT})"),
    ] {
        run(&node.eve, &setup).await;
    }
    assert_eq!(
        code(&node.eve, "SELECT op FROM STREAM large").await,
        "53200"
    );
    node.occupy(1, "SELECT op FROM STREAM slow").await;
    run(&node.root, "SELECT op FROM STREAM plain").await;

    let keep = "CREATE CHANGE STREAM all_log ON eve.t WITH (retention_bytes = 9000000000000000000)";
    assert_eq!(code(&node.eve, keep).await, "42501");
    run(&node.root, keep).await;
}

#[tokio::test]
async fn definitions_count_for_their_owner() {
    let node = Node::start("shares-catalog").await;
    let comment = "x".repeat(450_000);
    run(
        &node.eve,
        &format!("CREATE TABLE first (a int); COMMENT ON COLUMN first.a IS '{comment}'"),
    )
    .await;
    let fill = async |name: &str| {
        for number in 0..100 {
            let copy = format!("CREATE TEMP TABLE {name}{number} (LIKE first INCLUDING COMMENTS)");
            match code(&node.eve, &copy).await {
                done if done == "00000" => {}
                failed => return failed,
            }
        }
        "no limit".to_owned()
    };
    assert_eq!(fill("t").await, "54000");
    run(&node.connect("bob").await, "CREATE TEMP TABLE own (a int)").await;
    run(
        &node.root,
        "CREATE TABLE more (LIKE eve.first INCLUDING COMMENTS)",
    )
    .await;
    run(
        &node.eve,
        "DROP TABLE t0, t1; CREATE TABLE again (LIKE first INCLUDING COMMENTS)",
    )
    .await;

    // A transaction keeps each version of a definition.
    let versions = "COMMENT ON TABLE first IS 'again';".repeat(60);
    assert_eq!(
        code(&node.eve, &format!("BEGIN; {versions}")).await,
        "53200"
    );
}

#[tokio::test]
async fn an_expensive_password_delays_no_other_user() {
    let node = Node::start("shares-passwords").await;
    let key = STANDARD.encode([0; 32]);
    let verifier = format!("SCRAM-SHA-256$200000:{key}${key}:{key}");
    run(&node.eve, &format!("ALTER ROLE eve PASSWORD '{verifier}'")).await;
    run(
        &node.root,
        "ALTER ROLE bob PASSWORD 'pw'; ALTER ROLE nodedb PASSWORD 'pw'",
    )
    .await;
    let basic = |both: &str| format!("{SQL}Authorization: Basic {}\r\n", STANDARD.encode(both));
    let mut waiting = Vec::new();
    for _ in 0..100 {
        let mut socket = TcpStream::connect(node.server.http)
            .await
            .expect("connects");
        let (host, wrong) = (node.server.http, basic("eve:wrong"));
        let head = format!("POST /v1/query HTTP/1.1\r\nHost: {host}\r\n{wrong}\r\n");
        socket.write_all(head.as_bytes()).await.expect("sent");
        waiting.push(socket);
    }
    let reply = request(
        &node.server,
        "POST /v1/query",
        &basic("bob:pw"),
        b"SELECT 1",
    )
    .await;
    assert_eq!(reply.status, 200, "{reply:?}");
    let is_waiting = |socket: &&TcpStream| socket.try_read(&mut [0]).is_err();
    assert!(waiting.iter().filter(is_waiting).count() > 10);
}

#[tokio::test]
async fn the_state_of_idle_sessions_counts_for_their_role() {
    for statement in [
        "SELECT count(pg_notify('c', g || repeat('x', 7900))) FROM generate_series(1, 500) g",
        "SELECT count(pg_advisory_lock(pg_backend_pid(), g)) FROM generate_series(1, 15000) g",
        "PUBLISH TO q SELECT 'k', to_jsonb(repeat('x', 100000)) FROM generate_series(1, 10)",
    ] {
        let node = Node::start("shares-state").await;
        run(&node.eve, "CREATE TOPIC q").await;
        let mut sessions = Vec::new();
        let refusal = loop {
            let eve = node.connect("eve").await;
            match code(&eve, &format!("BEGIN; {statement}")).await {
                done if done == "00000" && sessions.len() < 40 => sessions.push(eve),
                other => break other,
            }
        };
        assert_eq!(refusal, "53200", "{statement}");
        run(&node.root, "SELECT * FROM pg_stat_activity ORDER BY pid").await;
        let path = "SELECT set_config('search_path', repeat('a,', 10000) || 'b', false)";
        assert_eq!(code(&node.eve, path).await, "22023");
    }
}

#[tokio::test]
async fn a_role_cannot_fill_its_own_definition() {
    let node = Node::start("shares-role").await;
    let (salt, key) = ("AAAA".repeat(1000), STANDARD.encode([0; 32]));
    for change in [
        format!("PASSWORD 'SCRAM-SHA-256$1:{salt}${key}:{key}'"),
        format!("SET app.note = '{}'", "x".repeat(300_000)),
    ] {
        assert_eq!(
            code(&node.eve, &format!("ALTER ROLE eve {change}")).await,
            "54000"
        );
    }
}

#[tokio::test]
async fn a_schema_change_with_long_lists_ends() {
    let node = Node::start("shares-lists").await;
    let many = |item: &str| vec![item; 2000].join(",");
    let roles = many("eve");
    run(
        &node.eve,
        "CREATE TABLE t (i int); SET statement_timeout = '1s'",
    )
    .await;
    for statement in [
        format!(
            "ALTER DEFAULT PRIVILEGES FOR ROLE {roles} IN SCHEMA {roles} GRANT SELECT ON TABLES TO {roles}"
        ),
        format!("GRANT SELECT ({}) ON {} TO {roles}", many("i"), many("t")),
        format!(
            "CREATE TABLE u (i int, {})",
            many("CHECK (true), UNIQUE (i)")
        ),
    ] {
        let code = code(&node.eve, &statement).await;
        assert!(
            ["57014", "54001", "53200"].contains(&&*code),
            "{code}: {statement:.40}"
        );
    }
}

#[tokio::test]
async fn arguments_and_caught_errors_of_a_routine_are_charged() {
    let node = Node::start("shares-routines").await;
    let arguments = vec!["x"; 100].join(", ");
    let using = format!(
        "DO $$ DECLARE x text := repeat('x', 1000000); BEGIN EXECUTE 'SELECT 1' USING {arguments}; END $$"
    );
    let handlers = "CREATE PROCEDURE f(n int) LANGUAGE plpgsql AS $$ BEGIN RAISE 'x' USING DETAIL = repeat('x', 1000000);
        EXCEPTION WHEN raise_exception THEN IF n < 100 THEN CALL f(n + 1); END IF; END $$; CALL f(1)";
    let recursion = "SET check_function_bodies = off; CREATE FUNCTION g(x text, n int) RETURNS int LANGUAGE sql SET a.b = 1
        AS 'SELECT CASE WHEN n < 50 THEN g(x, n + 1) END'; SELECT g(repeat('x', 1000000), 1)";
    for statement in [&using, handlers, recursion] {
        assert_eq!(code(&node.eve, statement).await, "53200");
    }
}

#[tokio::test]
async fn temporary_tables_leave_memory_for_indexes() {
    let node = Node::start("shares-temporary").await;
    run(&node.root, "CREATE TABLE kept (id int PRIMARY KEY)").await;
    run(&node.eve, "CREATE TEMP TABLE t (v text)").await;
    run(&node.eve, &"CREATE INDEX ON t (v);".repeat(16)).await;
    let insert =
        "INSERT INTO t SELECT repeat(md5(random()::text), 30) FROM generate_series(1, 200)";
    for _ in 0..60 {
        if code(&node.eve, insert).await == "53200" {
            break;
        }
    }
    run(&node.root, "INSERT INTO kept VALUES (1)").await;
}

#[tokio::test]
async fn recursion_ends_before_the_stack_does() {
    let folder = Folder::new("shares-stack");
    // With less memory, the statement would reach that limit first.
    let mut command = serving(
        folder.path(),
        &["--shards", "4", "--cores", "1", "--memory", "8GB"],
    );
    let server = Server::launch(command.stderr(Stdio::null())).expect("starts");
    let statement = format!("SELECT {}1", "OPERATOR(-) ".repeat(40_000));
    assert_eq!(code(&server.connect().await, &statement).await, "54001");
}

#[tokio::test]
async fn unread_rows_count_for_their_role() {
    let node = Node::start("shares-unread").await;
    let table = "CREATE TABLE t AS SELECT repeat('x', 60000) AS pad FROM generate_series(1, 60); GRANT SELECT ON t TO PUBLIC";
    run(&node.root, table).await;
    let (mut sessions, mut refusal) = (Vec::new(), "00000".to_owned());
    while refusal == "00000" {
        assert!(sessions.len() < 100, "the rows are not counted");
        // So few cursors of one session take nothing from the memory of statements.
        let cursors = "BEGIN; DECLARE a CURSOR FOR TABLE t; DECLARE b CURSOR FOR TABLE t; DECLARE c CURSOR FOR TABLE t";
        let eve = node.connect("eve").await;
        refusal = code(&eve, cursors).await;
        sessions.push(eve);
    }
    assert_eq!(refusal, "53200");
    // Other roles still scan, and so do the cursors that are open.
    let bob = node.connect("bob").await;
    for (client, sql) in [
        (&node.root, "TABLE t"),
        (&bob, "TABLE t"),
        (&sessions[0], "FETCH ALL a"),
    ] {
        assert_eq!(client.query(sql, &[]).await.expect(sql).len(), 60);
    }
}

#[tokio::test]
async fn a_superuser_logs_in_beside_many_long_steps() {
    let node = Node::start("shares-steps").await;
    run(
        &node.root,
        "ALTER ROLE nodedb PASSWORD 'pw'; ALTER ROLE eve PASSWORD 'pw'",
    )
    .await;
    let columns = Vec::from_iter((0..1000).map(|at| format!("''1e131000''::numeric AS a{at}")));
    let endless = format!(
        "DO $$ BEGIN LOOP BEGIN EXECUTE 'CREATE TEMP VIEW v AS SELECT {}'; DROP VIEW v; \
         EXCEPTION WHEN OTHERS THEN END; END LOOP; END $$",
        columns.join(", ")
    );
    let mut sessions = Vec::new();
    for _ in 0..30 {
        sessions.push(postgres(node.server.pg, "eve", "pw").await.expect("eve"));
    }
    let busy = futures::future::join_all(sessions.iter().map(|eve| eve.batch_execute(&endless)));
    let ending = async {
        let others = "FROM pg_stat_activity WHERE usename = 'eve' AND query LIKE 'DO%'";
        while count(&node.root, &format!("SELECT count(*) {others}")).await < 30 {}
        let root = postgres(node.server.pg, "nodedb", "pw")
            .await
            .expect("a login");
        run(&root, &format!("SELECT pg_terminate_backend(pid) {others}")).await;
    };
    futures::join!(busy, ending);
}

#[tokio::test]
async fn settings_count_for_their_role() {
    let node = Node::start("shares-settings").await;
    let (mut sessions, mut refusal) = (Vec::new(), "00000".to_owned());
    while refusal == "00000" {
        assert!(sessions.len() < 100, "the settings are not counted");
        let eve = node.connect("eve").await;
        refusal = code(
            &eve,
            "SELECT set_config('a.b', repeat('x', 500000), false) IS NULL",
        )
        .await;
        sessions.push(eve);
    }
    assert_eq!(refusal, "53200");
}

#[tokio::test]
async fn what_a_transaction_defers_is_counted() {
    let node = Node::start("shares-deferred").await;
    let tables = "CREATE TABLE p (a text PRIMARY KEY); CREATE TABLE t (a text CONSTRAINT c REFERENCES p INITIALLY DEFERRED); \
        INSERT INTO t SELECT NULL FROM generate_series(1, 500)";
    run(&node.eve, tables).await;
    run(&node.eve, "BEGIN").await;
    let (update, mut rounds) = ("UPDATE t SET a = repeat('x', 900) || random()", 0..200);
    let refusal = loop {
        rounds.next().expect("the checks are not counted");
        if let Err(error) = node.eve.batch_execute(update).await {
            break code_of(&error);
        }
    };
    assert_eq!(refusal, "53200");
}

#[tokio::test]
async fn expected_schemas_share_a_limit() {
    let folder = Folder::new("shares-schemas");
    let options = ["--shards", "4", "--cores", "1", "--memory", "128MB"];
    let server = Server::launch(&mut serving(folder.path(), &options)).expect("starts");
    let url = format!("ndb://{}", server.native);
    let schema = r#"{"tables": []}"#.to_owned() + &" ".repeat(1 << 20);
    let mut held = Vec::new();
    while let Ok(client) = nodedb_client::Client::connect(&url).await
        && client.expect_schema(&schema).await.is_ok()
    {
        held.push(client);
        assert!(held.len() < 64, "the schemas are not counted");
    }
    assert!(!held.is_empty());
}
