//! Users and passwords, over every protocol.

mod end_users;
pub mod other_user;
pub mod revoked;
mod trusted_calls;

use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nodedb_client::{Client as Sdk, SqlState, Value};
use nodedb_types::scram::{SALT_BYTES, Verifier};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_postgres::{Client, NoTls};

use crate::http::{Reply, request};
use crate::import::{fed, ndb, text};
use crate::server::{Folder, Server, Start, serving};

/// How long a connection may live without a word.
const SILENT_MAX: Duration = Duration::from_secs(20);

/// Has characters that URLs and SQL give a meaning.
const PASSWORD: &str = "p@ss: 'wörd'/?";

pub fn start(folder: &Folder) -> Server {
    let start = Start {
        cores: 1,
        io: "auto",
    };
    Server::start(&folder.path().join("data"), start)
}

/// A client of PostgreSQL's protocol, or the SQLSTATE for which it is refused.
pub async fn postgres(address: SocketAddr, user: &str, password: &str) -> Result<Client, String> {
    let mut config = tokio_postgres::Config::new();
    config.host(address.ip().to_string()).port(address.port());
    config.user(user).password(password).dbname("nodedb");
    match config.connect(NoTls).await {
        Ok((client, connection)) => {
            tokio::spawn(async move {
                // It ends with the client.
                let _ = connection.await;
            });
            Ok(client)
        }
        Err(error) => {
            let code = error.code().map(|code| code.code().to_owned());
            Err(code.unwrap_or_else(|| error.to_string()))
        }
    }
}

async fn http(server: &Server, credentials: Option<(&str, &str)>) -> Reply {
    let header = credentials.map(|(user, password)| {
        let both = STANDARD.encode(format!("{user}:{password}"));
        format!("Authorization: Basic {both}\r\n")
    });
    let headers = format!(
        "Content-Type: application/sql\r\n{}",
        header.unwrap_or_default()
    );
    request(
        server,
        "POST /v1/query",
        &headers,
        b"SELECT current_user AS u",
    )
    .await
}

pub async fn native(server: &Server, who: &str) -> Result<String, SqlState> {
    let url = format!("ndb://{who}{}", server.native);
    let client = Sdk::connect(&url).await.map_err(|failure| failure.code())?;
    let rows = client
        .sql("SELECT current_user", &[])
        .await
        .expect("an answer");
    let rows = rows.collect().await.expect("rows");
    match &rows[0].values()[0] {
        Value::Text(user) => Ok(user.clone()),
        other => panic!("{other:?}"),
    }
}

async fn current_user(client: &Client) -> String {
    let row = client.query_one("SELECT current_user", &[]).await;
    row.expect("a row").get(0)
}

#[tokio::test]
async fn a_password_is_asked_for_over_every_protocol() {
    let folder = Folder::new("users");
    let server = start(&folder);
    // Until the superuser has a password, the server's own user is the superuser.
    let client = postgres(server.pg, "anybody", "")
        .await
        .expect("nobody is refused");
    assert_eq!(current_user(&client).await, "nodedb");
    assert_eq!(http(&server, None).await.json()["rows"][0][0], "nodedb");
    assert_eq!(native(&server, "").await.as_deref(), Ok("nodedb"));
    let quoted = PASSWORD.replace('\'', "''");
    let statements = format!(
        "CREATE USER ada SUPERUSER PASSWORD '{quoted}'; \
         CREATE USER old SUPERUSER PASSWORD '{quoted}' VALID UNTIL '2020-01-01'; \
         CREATE ROLE nobody SUPERUSER PASSWORD '{quoted}'; \
         CREATE USER without SUPERUSER"
    );
    client.batch_execute(&statements).await.expect("users");
    // Those that exist are who they say.
    let known = postgres(server.pg, "without", "")
        .await
        .expect("has no password");
    assert_eq!(current_user(&known).await, "without");
    let refused = postgres(server.pg, "ada", "wrong").await;
    assert_eq!(refused.err().as_deref(), Some("28P01"));
    let alter = format!("ALTER ROLE nodedb PASSWORD '{quoted}'");
    client.batch_execute(&alter).await.expect("a password");
    server.kill();

    let server = start(&folder);
    for user in ["nodedb", "ada"] {
        let client = postgres(server.pg, user, PASSWORD)
            .await
            .expect("the password is right");
        assert_eq!(current_user(&client).await, user);
        let reply = http(&server, Some((user, PASSWORD))).await;
        assert_eq!(reply.json()["rows"][0][0], user);
        let who = format!("{user}:p%40ss%3a%20%27w%c3%b6rd%27%2f%3f@");
        assert_eq!(native(&server, &who).await.as_deref(), Ok(user));
    }
    for (user, code) in [
        ("nodedb", "28P01"),
        ("anybody", "28P01"),
        ("old", "28P01"),
        ("without", "28P01"),
        ("nobody", "28000"),
    ] {
        let password = if user == "nodedb" { "wrong" } else { PASSWORD };
        let refused = postgres(server.pg, user, password).await;
        assert_eq!(refused.err().as_deref(), Some(code), "{user}");
    }
    // Failures have made this slower with each.
    let reply = http(&server, Some(("nodedb", "wrong"))).await;
    reply.refused(401, "28P01");
    assert!(
        reply
            .head
            .to_lowercase()
            .contains("www-authenticate: basic")
    );
    let refused = native(&server, "nodedb:wrong@").await;
    assert_eq!(refused, Err(SqlState::InvalidPassword));
    http(&server, None).await.refused(401, "28000");
    let alive = request(&server, "GET /healthz", "", b"").await;
    assert_eq!(alive.status, 200);
    let metrics = request(&server, "GET /metrics", "", b"").await;
    assert_eq!(metrics.status, 401);
}

/// A file whose only line is the password.
fn password_file(folder: &Path) -> std::path::PathBuf {
    let file = folder.join("password");
    std::fs::write(&file, format!("{PASSWORD}\n")).expect("a file");
    file
}

#[tokio::test]
async fn a_network_needs_a_password_and_encryption() {
    let folder = Folder::new("network");
    let serve = |options: &[&str]| {
        let mut command = serving(&folder.path().join("data"), options);
        command.args(["--shards", "4", "--cores", "1", "--listen", "0.0.0.0"]);
        command
    };
    let refused = serve(&[]).output().expect("it ends");
    assert!(!refused.status.success());
    let told = text(&refused.stderr);
    assert!(
        told.contains("the superuser has no password") && told.contains("ndb passwd"),
        "{told}"
    );
    let file = password_file(folder.path());
    let option = ["--superuser-password-file", file.to_str().expect("UTF-8")];
    let server = Server::launch(&mut serve(&option)).expect("it has a password now");
    let near = SocketAddr::new([127, 0, 0, 1].into(), server.pg.port());
    postgres(near, "nodedb", PASSWORD)
        .await
        .expect("from this machine");
    // Nothing is sent; the system only chooses the address that leads there.
    let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
    let own = socket
        .connect("192.0.2.1:9")
        .and_then(|()| socket.local_addr());
    if let Ok(own) = own
        && !own.ip().is_loopback()
    {
        let far = SocketAddr::new(own.ip(), server.pg.port());
        let plain = postgres(far, "nodedb", PASSWORD).await;
        assert_eq!(plain.err().as_deref(), Some("28000"));
    }
}

#[tokio::test]
async fn the_shell_knows_where_passwords_are() {
    let folder = Folder::new("passwd");
    let server = start(&folder);
    let passwd = ndb(&server, folder.path(), &["passwd"]);
    let done = fed(passwd, format!("{PASSWORD}\n").as_bytes());
    assert_eq!(
        text(&done.stdout),
        "the password of nodedb is set\n",
        "{done:?}"
    );
    let ask = || {
        ndb(
            &server,
            folder.path(),
            &["sql", "--format", "csv", "-c", "SELECT 1 AS n"],
        )
    };
    let refused = ask().output().expect("it runs");
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    let told = text(&refused.stderr);
    assert!(told.contains("password authentication failed"), "{told}");
    let done = ask().env("PGPASSWORD", PASSWORD).output().expect("it runs");
    assert_eq!(text(&done.stdout), "n\n1\n", "{done:?}");
    let line = format!("127.0.0.1:*:*:nodedb:{}", PASSWORD.replace(':', "\\:"));
    let file = folder.path().join(".pgpass");
    std::fs::write(&file, line).expect("a file");
    let done = ask().output().expect("it runs");
    assert!(
        text(&done.stderr).contains("other users can access it"),
        "{done:?}"
    );
    let own = std::fs::Permissions::from_mode(0o600);
    std::fs::set_permissions(&file, own).expect("its mode");
    let done = ask().output().expect("it runs");
    assert_eq!(text(&done.stdout), "n\n1\n", "{done:?}");
    assert!(server.terminate().success());
    // An embedded node needs no password.
    let mut own = Command::new(env!("CARGO_BIN_EXE_ndb"));
    own.arg(folder.path().join("data"))
        .args(["--format", "csv", "-c", "SELECT current_user AS u"]);
    let done = own.env("HOME", folder.path()).output().expect("it runs");
    assert_eq!(text(&done.stdout), "u\nnodedb\n", "{done:?}");
}

#[tokio::test]
async fn passwords_are_not_shown() {
    let folder = Folder::new("secrets");
    let log = folder.path().join("log");
    let options = ["--cores", "1", "--log-min-duration-statement", "0"];
    let mut command = serving(&folder.path().join("data"), &options);
    command.arg("--log-file").arg(&log);
    let server = Server::launch(&mut command).expect("it serves");
    let client = server.connect().await;
    for (sql, is_right) in [
        ("CREATE USER ada SUPERUSER PASSWORD 'hidden'", true),
        ("CREATE USER ada SUPERUSER PASSWORD 'hidden'", false),
        (
            "CREATE USER bob SUPERUSER PASSWORD 'hidden' nonsense",
            false,
        ),
        ("ALTER ROLE ada ENCRYPTED PASSWORD 'hidden'", true),
        ("CREATE ROLE \"o'neil\" SUPERUSER PASSWORD 'hidden'", true),
        ("/* don't */ ALTER ROLE ada PASSWORD E'hidden'", true),
        ("ALTER ROLE ada PASSWORD $$hidden$$", true),
        ("ALTER ROLE ada PASSWORD hidden", false),
        ("ALTER ROLE ada PASSWORD 'a' 'hidden' 5", false),
        ("BACKUP TO 's3://id:hidden/hidden@bucket/a'", false),
        ("COPY (SELECT 1) TO 's3://id:hidden@b/a.parquet'", false),
        ("SELECT * FROM 's3://id:hidden@b/a.parquet'", false),
    ] {
        let done = client.batch_execute(sql).await;
        assert_eq!(done.is_ok(), is_right, "{sql}");
    }
    let shown = "SELECT query FROM pg_stat_activity UNION ALL SELECT rolpassword FROM pg_roles";
    for row in client.query(shown, &[]).await.expect("rows") {
        let shown: Option<&str> = row.get(0);
        assert!(!shown.unwrap_or_default().contains("hidden"), "{row:?}");
    }
    assert!(server.terminate().success());
    let log = std::fs::read_to_string(log).expect("a log");
    let shown = "CREATE USER ada SUPERUSER PASSWORD …";
    assert!(log.contains(shown), "{log}");
    assert!(!log.contains("hidden") && !log.contains("SCRAM"), "{log}");
}

#[tokio::test]
async fn a_role_has_no_more_sessions_than_its_limit() {
    let folder = Folder::new("limit");
    let server = start(&folder);
    let make = "CREATE USER ada CONNECTION LIMIT 1; CREATE USER eve SUPERUSER CONNECTION LIMIT 0";
    server
        .connect()
        .await
        .batch_execute(make)
        .await
        .expect("users");
    let _first = postgres(server.pg, "ada", "").await.expect("a session");
    let second = postgres(server.pg, "ada", "").await;
    assert_eq!(second.err().as_deref(), Some("53300"));
    postgres(server.pg, "eve", "")
        .await
        .expect("a superuser has no limit");
}

#[tokio::test]
async fn who_is_no_user_any_more_has_no_session() {
    let folder = Folder::new("gone");
    let server = start(&folder);
    let owner = server.connect().await;
    let make = "CREATE USER ada SUPERUSER; CREATE USER bob SUPERUSER; CREATE USER eve SUPERUSER";
    owner.batch_execute(make).await.expect("users");
    let mut clients = Vec::new();
    for user in ["ada", "bob", "eve"] {
        clients.push(postgres(server.pg, user, "").await.expect("a session"));
    }
    let change = "BEGIN; DROP ROLE ada; ALTER ROLE bob NOLOGIN; COMMIT";
    owner.batch_execute(change).await.expect("they go");
    for (client, is_there) in clients.iter().zip([false, false, true]) {
        let done = client.batch_execute("CREATE ROLE other").await;
        assert_eq!(done.is_ok(), is_there, "{done:?}");
    }
    let role = "SELECT usesysid = oid FROM pg_stat_activity JOIN pg_roles ON usename = rolname";
    for row in owner.query(role, &[]).await.expect("rows") {
        assert!(row.get::<_, bool>(0));
    }
    // The verifier of an empty password, as a client sends it, takes the password away.
    let empty = Verifier::new("", [1; SALT_BYTES]);
    let alter = format!("ALTER ROLE eve PASSWORD '{empty}'");
    owner.batch_execute(&alter).await.expect("no password");
    postgres(server.pg, "eve", "x")
        .await
        .expect("none is needed");
}

#[tokio::test]
async fn a_client_that_says_nothing_is_not_kept() {
    let folder = Folder::new("silent");
    let server = start(&folder);
    let silent = [server.pg, server.native, server.http].map(async |address| {
        let mut socket = TcpStream::connect(address).await.expect("connects");
        let mut rest = Vec::new();
        // It ends, with a word or without.
        let _ = socket.read_to_end(&mut rest).await;
    });
    let all = futures::future::join_all(silent);
    let ended = tokio::time::timeout(SILENT_MAX, all).await;
    assert!(
        ended.is_ok(),
        "a silent connection is open after {SILENT_MAX:?}"
    );
}

#[tokio::test]
async fn a_proxy_is_no_client_of_this_machine() {
    let folder = Folder::new("proxy");
    let server = start(&folder);
    let headers = "Content-Type: application/sql\r\nX-Forwarded-For: 192.0.2.1\r\n";
    let reply = request(&server, "POST /v1/query", headers, b"SELECT 1").await;
    reply.refused(403, "28000");
}

/// The SQLSTATE with which a statement fails.
async fn refusal(client: &Client, sql: &str) -> String {
    let failure = client.batch_execute(sql).await.expect_err(sql);
    failure.code().expect("a code").code().to_owned()
}

#[tokio::test]
async fn a_session_gains_nothing_from_the_next_role_with_its_name() {
    let folder = Folder::new("renamed-role");
    let server = start(&folder);
    let admin = server.connect().await;
    let setup = "ALTER ROLE nodedb PASSWORD 'p'; CREATE USER eve PASSWORD 'p'; CREATE ROLE staff; GRANT staff TO eve;
        CREATE TABLE secret (v text)";
    admin.batch_execute(setup).await.expect(setup);
    let eve = postgres(server.pg, "eve", "p").await.expect("a login");
    eve.batch_execute("SET ROLE staff").await.expect("a member");
    let renamed = "ALTER ROLE staff RENAME TO interns; CREATE USER staff SUPERUSER PASSWORD 'p';
        CREATE FUNCTION one() RETURNS int LANGUAGE sql SECURITY DEFINER AS 'SELECT 1'; ALTER FUNCTION one OWNER TO staff";
    admin.batch_execute(renamed).await.expect(renamed);
    // Each worker caches a plan at its second use.
    for _ in 0..8 {
        let staff = postgres(server.pg, "staff", "p").await.expect("a login");
        for _ in 0..3 {
            staff.batch_execute("TABLE secret").await.expect("rows");
        }
    }
    assert_eq!(refusal(&eve, "TABLE secret").await, "42501");
    eve.batch_execute("SELECT one()").await.expect("a call");
    assert_eq!(refusal(&eve, "ALTER ROLE eve SUPERUSER").await, "42501");
    assert_eq!(
        crate::streams::texts(&eve, "SELECT current_user").await,
        [[Some("interns".to_owned())]]
    );
}

#[tokio::test]
async fn the_rows_of_a_schema_change_count_against_the_budget() {
    let folder = Folder::new("schema-budget");
    let server = start(&folder);
    let setup = "CREATE USER eve PASSWORD 'p'; CREATE SCHEMA AUTHORIZATION eve;
        ALTER ROLE eve BUDGET (written_bytes_per_day = '100kB')";
    server
        .connect()
        .await
        .batch_execute(setup)
        .await
        .expect(setup);
    let eve = postgres(server.pg, "eve", "p").await.expect("a login");
    for kind in ["TEMP TABLE", "TABLE", "MATERIALIZED VIEW"] {
        let sql =
            format!("CREATE {kind} t AS SELECT repeat('x', 1000) FROM generate_series(1, 200)");
        assert_eq!(refusal(&eve, &sql).await, "53N01");
    }
}
