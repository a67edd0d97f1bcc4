//! TLS on the three ports: who is let in, who is verified, and what a new certificate changes.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use nodedb_client::{Client as Sdk, SqlState, Value};
use nodedb_testing::skip;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_postgres::{Client, NoTls};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::{self, CryptoProvider};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::server::{Folder, Server, Start, serving};

/// The messages by which clients of PostgreSQL's protocol ask for encryption.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
const GSSAPI_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 48];
/// The name of PostgreSQL's protocol in a handshake.
const POSTGRES: Option<&str> = Some("postgresql");
/// A TLS record with a greeting of one byte.
const GARBAGE: [u8; 10] = [0x16, 3, 1, 0, 5, 1, 0, 0, 1, 9];
/// Many records of TLS, and more than a connection holds on its way at the beginning.
const LARGE: usize = 5 << 20;
/// How long a server may take to stop although clients have not finished their handshakes.
const STOP_MAX: Duration = Duration::from_secs(5);
/// Memory of the server for an idle encrypted connection.
const IDLE_BYTES_MAX: u64 = 40 << 10;

fn start(name: &str) -> (Folder, Server) {
    let folder = Folder::new(name);
    let start = Start {
        cores: 1,
        io: "auto",
    };
    let server = Server::start(folder.path(), start);
    (folder, server)
}

/// The certificate that a server has made in its data directory.
fn certificate(folder: &Folder) -> PathBuf {
    folder.path().join("tls/cert.pem")
}

async fn connect(address: std::net::SocketAddr) -> TcpStream {
    TcpStream::connect(address).await.expect("connects")
}

#[expect(deprecated, reason = "the server has the same one")]
pub fn provider() -> CryptoProvider {
    crypto::ring::default_provider()
}

/// Does the handshake as a client that trusts the certificates of a file. `protocol`: what it names as
/// its protocol (ALPN), if anything.
async fn encrypt(
    socket: TcpStream,
    trusted: &Path,
    protocol: Option<&str>,
) -> io::Result<TlsStream<TcpStream>> {
    encrypt_as(None, socket, trusted, protocol).await
}

/// The same, with the client's own certificate.
async fn encrypt_as(
    identity: Option<&Identity>,
    socket: TcpStream,
    trusted: &Path,
    protocol: Option<&str>,
) -> io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(trusted).expect("a file") {
        let certificate = certificate.expect("a certificate");
        roots.add(certificate).expect("a valid certificate");
    }
    let config = ClientConfig::builder_with_provider(Arc::new(provider()));
    let config = config.with_safe_default_protocol_versions();
    let config = config.expect("versions").with_root_certificates(roots);
    let mut config = match identity {
        None => config.with_no_client_auth(),
        Some(Identity { certificate, key }) => {
            let certificate = CertificateDer::from_pem_file(certificate).expect("a certificate");
            let key = PrivateKeyDer::from_pem_file(key).expect("a key");
            let config = config.with_client_auth_cert(vec![certificate], key);
            config.expect("they fit")
        }
    };
    config.alpn_protocols = protocol.iter().map(|p| p.as_bytes().to_vec()).collect();
    let name = ServerName::try_from("localhost").expect("a name");
    let connector = TlsConnector::from(Arc::new(config));
    connector.connect(name, socket).await
}

/// A client of PostgreSQL's protocol over a connection that is encrypted already. The connection ends
/// when its task does.
async fn postgres(stream: TlsStream<TcpStream>) -> (Client, JoinHandle<()>) {
    let config: tokio_postgres::Config = "user=test dbname=nodedb".parse().expect("settings");
    let connected = config.connect_raw(stream, NoTls).await;
    let (client, connection) = connected.expect("the server lets clients in");
    let task = tokio::spawn(async move {
        // It ends with the client or with the server.
        let _ = connection.await;
    });
    (client, task)
}

/// All that comes to the end of a connection.
async fn rest(mut stream: impl AsyncRead + Unpin) -> String {
    let mut all = Vec::new();
    // It may end with a reset.
    let _ = stream.read_to_end(&mut all).await;
    String::from_utf8_lossy(&all).into_owned()
}

#[tokio::test]
async fn postgres_clients_ask_for_tls_or_begin_with_it() {
    let (folder, server) = start("tls-postgres");
    let own = certificate(&folder);
    let mut socket = connect(server.pg).await;
    for (request, answer) in [(GSSAPI_REQUEST, b'N'), (SSL_REQUEST, b'S')] {
        socket.write_all(&request).await.expect("is sent");
        assert_eq!(socket.read_u8().await.expect("an answer"), answer);
    }
    let asked = encrypt(socket, &own, None).await.expect("a handshake");
    let direct = encrypt(connect(server.pg).await, &own, POSTGRES).await;
    for stream in [asked, direct.expect("a handshake")] {
        let (client, _task) = postgres(stream).await;
        let sql = "SELECT ssl, version, cipher FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
        let row = client.query_one(sql, &[]).await.expect("a row");
        assert_eq!((row.get(0), row.get(1)), (true, "TLSv1.3"));
        let cipher: &str = row.get(2);
        assert!(cipher.starts_with("TLS_"), "{cipher}");
        let large = "x".repeat(LARGE);
        let row = client.query_one("SELECT $1::text", &[&large]).await;
        assert!(row.expect("a row").get::<_, &str>(0) == large);
    }
    // Who begins with the handshake has to name the protocol, and the right one.
    let unnamed = encrypt(connect(server.pg).await, &own, None).await;
    let told = rest(unnamed.expect("a handshake")).await;
    assert!(told.contains("08P01") && told.contains("ALPN"), "{told:?}");
    let other = encrypt(connect(server.pg).await, &own, Some("http/1.1")).await;
    other.expect_err("another protocol");
    // Somebody in the middle could have added what comes before the answer.
    let mut early = connect(server.pg).await;
    let both = [&SSL_REQUEST[..], b"more"].concat();
    early.write_all(&both).await.expect("is sent");
    let told = rest(early).await;
    assert!(told.contains("unencrypted data"), "{told:?}");
}

#[tokio::test]
async fn a_statement_ends_when_its_encrypted_client_goes() {
    let (folder, server) = start("tls-gone");
    let stream = encrypt(connect(server.pg).await, &certificate(&folder), POSTGRES).await;
    let (client, connection) = postgres(stream.expect("a handshake")).await;
    let row = client.query_one("SELECT pg_backend_pid()", &[]).await;
    let process: i32 = row.expect("a number").get(0);
    let running = tokio::spawn(async move {
        let long = "SELECT count(*) FROM generate_series(1, 1000000000) AS g (n) WHERE n % 7 = 3";
        client.simple_query(long).await
    });
    let watcher = server.connect().await;
    let sessions = async |sql: &str| {
        let rows = watcher.query(sql, &[&process]).await;
        rows.expect("the sessions").len()
    };
    let active = "SELECT pid FROM pg_stat_activity WHERE pid = $1 AND state = 'active'";
    while sessions(active).await == 0 {}
    // The socket closes without a word.
    connection.abort();
    running
        .await
        .expect("the task ends")
        .expect_err("no answer");
    while sessions("SELECT pid FROM pg_stat_activity WHERE pid = $1").await > 0 {}
}

#[test]
fn psql_encrypts_and_verifies() {
    if Command::new("psql").arg("--version").output().is_err() {
        return skip("tls-psql", "there is no psql");
    }
    let (folder, server) = start("tls-psql");
    let (other, _) = start("tls-psql-other");
    let run = |settings: &str, trusted: &Folder, sql: &str| -> Output {
        let connection = format!(
            "host=localhost hostaddr=127.0.0.1 port={} dbname=nodedb user=nodedb {settings} \
             sslrootcert={}",
            server.pg.port(),
            certificate(trusted).display()
        );
        let mut command = Command::new("psql");
        let command = command.args(["-X", "-At", "-d", &connection, "-c"]);
        let command = command.arg(sql).stdin(Stdio::null());
        command.output().expect("psql runs")
    };
    let encrypted = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    let ask = |settings: &str, trusted: &Folder| run(settings, trusted, encrypted);
    for (settings, expected) in [
        ("sslmode=disable", "f\n"),
        ("sslmode=prefer", "t\n"),
        ("sslmode=require", "t\n"),
        ("sslmode=verify-ca", "t\n"),
        ("sslmode=verify-full", "t\n"),
    ] {
        let output = ask(settings, &folder);
        let shown = String::from_utf8_lossy(&output.stdout);
        assert_eq!(shown, expected, "{settings}: {output:?}");
    }
    // With a password the login is bound to the certificate, regardless of its issuer.
    let alter = "ALTER ROLE nodedb PASSWORD 'secret'";
    assert!(run("sslmode=disable", &folder, alter).status.success());
    for (settings, is_good) in [
        (
            "sslmode=require channel_binding=require password=secret",
            true,
        ),
        (
            "sslmode=require channel_binding=disable password=secret",
            true,
        ),
        (
            "sslmode=require channel_binding=require password=other",
            false,
        ),
        (
            "sslmode=disable channel_binding=require password=secret",
            false,
        ),
    ] {
        let output = ask(settings, &folder);
        assert_eq!(output.status.success(), is_good, "{settings}: {output:?}");
    }
    let refused = ask("sslmode=verify-ca", &other);
    let why = String::from_utf8_lossy(&refused.stderr);
    assert!(why.contains("certificate verify failed"), "{refused:?}");
}

#[tokio::test]
async fn http_is_served_over_tls_on_the_same_port() {
    let (folder, server) = start("tls-http");
    let port = server.http.port();
    for (origin, status) in [("https://localhost", 200), ("https://elsewhere", 403)] {
        let stream = encrypt(connect(server.http).await, &certificate(&folder), None).await;
        let mut stream = stream.expect("a handshake");
        let request = format!(
            "GET /healthz HTTP/1.1\r\nHost: localhost:{port}\r\nOrigin: {origin}:{port}\r\n\
             Connection: close\r\n\r\n"
        );
        let sent = stream.write_all(request.as_bytes()).await;
        sent.expect("is sent");
        let reply = rest(stream).await;
        assert!(reply.starts_with(&format!("HTTP/1.1 {status}")), "{reply}");
    }
    let plain = crate::http::request(&server, "GET /healthz", "", b"").await;
    assert_eq!(plain.status, 200);
}

#[tokio::test]
async fn the_sdk_verifies_the_server() {
    let (folder, server) = start("tls-sdk");
    let (other, _) = start("tls-sdk-other");
    let native = server.native;
    let url = |trusted: &Folder| format!("ndbs://{native}?ca={}", certificate(trusted).display());
    let client = Sdk::connect(&url(&folder)).await.expect("connects");
    let create = "CREATE TABLE t (id BIGINT PRIMARY KEY, s TEXT)";
    client.execute(create, &[]).await.expect("a table");
    let large = Value::Text("x".repeat(LARGE));
    let rows = client.sql("SELECT $1::text", std::slice::from_ref(&large));
    let rows = rows.await.expect("an answer").collect().await;
    assert!(rows.expect("a row")[0].values()[0] == large);
    // A transaction has a connection of its own.
    let written = client.transaction(|tx| async move {
        let insert = "INSERT INTO t VALUES (1, 'a')";
        tx.execute(insert, &[]).await
    });
    assert_eq!(written.await.expect("commits"), 1);
    let refused = Sdk::connect(&url(&other)).await.err();
    let refused = refused.expect("another server's certificate");
    assert_eq!(refused.code(), SqlState::IoError, "{refused:?}");
    let hint = refused.hint().unwrap_or_default();
    assert!(hint.contains("?ca=FILE"), "{refused:?}");
    let unknown = Sdk::connect(&format!("ndbs://{native}")).await.err();
    let unknown = unknown.expect("no authority has signed it");
    assert_eq!(unknown.code(), SqlState::IoError, "{unknown:?}");
    let trusted = certificate(&folder);
    let wrong_port = format!("ndbs://{}?ca={}", server.http, trusted.display());
    let misled = Sdk::connect(&wrong_port).await.err();
    let misled = misled.expect("another protocol");
    assert_eq!(misled.code(), SqlState::ProtocolViolation, "{misled:?}");
}

#[tokio::test]
async fn a_server_keeps_the_certificate_that_it_has_made() {
    let (folder, server) = start("tls-kept");
    let made = std::fs::read(certificate(&folder)).expect("a certificate");
    let key = std::fs::metadata(folder.path().join("tls/key.pem")).expect("a key");
    assert_eq!(key.permissions().mode() & 0o777, 0o600);
    server.kill();
    let start = Start {
        cores: 1,
        io: "auto",
    };
    let server = Server::start(folder.path(), start);
    assert!(std::fs::read(certificate(&folder)).expect("a certificate") == made);
    let again = encrypt(connect(server.native).await, &certificate(&folder), None).await;
    again.expect("a handshake");
}

/// Sends SIGHUP, and waits for what the log then says.
async fn reload(server: &Server, log: &Path, message: &str) {
    let pid = server.pid().to_string();
    let told = Command::new("kill").args(["-HUP", &pid]).status();
    assert!(told.expect("a signal").success());
    while !std::fs::read_to_string(log).is_ok_and(|log| log.contains(message)) {
        // reason: nothing but the log tells when the server has read the files.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Whether a handshake succeeds that trusts only the certificate in this folder.
async fn shows(server: &Server, folder: &Folder) -> bool {
    let stream = encrypt(connect(server.http).await, &certificate(folder), None).await;
    stream.is_ok()
}

#[tokio::test]
async fn sighup_reads_the_certificate_again() {
    let (first, _) = start("tls-first");
    let (second, _) = start("tls-second");
    let folder = Folder::new("tls-reload");
    let file = |name: &str| folder.path().join(name);
    let (used, used_key, log) = (file("cert.pem"), file("key.pem"), file("log"));
    let put = |from: &Folder| {
        std::fs::copy(certificate(from), &used).expect("a copy");
        std::fs::copy(from.path().join("tls/key.pem"), &used_key).expect("a copy");
    };
    put(&first);
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    command
        .arg("serve")
        .args(["--pg-port", "0", "--http-port", "0", "--native-port", "0"])
        .args(["--shards", "4", "--cores", "1"])
        .args([Path::new("--tls-cert"), &used])
        .args([Path::new("--tls-key"), &used_key])
        .args([Path::new("--log-file"), &log])
        .args([Path::new("--data-dir"), &file("data")])
        .stdin(Stdio::null());
    let server = Server::launch(&mut command).expect("it serves");
    assert!(shows(&server, &first).await && !shows(&server, &second).await);
    put(&second);
    reload(&server, &log, "the TLS certificate was reloaded").await;
    assert!(shows(&server, &second).await && !shows(&server, &first).await);
    std::fs::write(&used, "no certificate").expect("is written");
    reload(&server, &log, "the old TLS certificate stays in use").await;
    assert!(shows(&server, &second).await);
}

/// Who signs certificates of clients.
type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority() -> Authority {
    let mut parameters = CertificateParams::new(Vec::new()).expect("no names");
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().expect("a key");
    CertifiedIssuer::self_signed(parameters, key).expect("a certificate")
}

/// Files with a client's certificate and its key.
struct Identity {
    certificate: PathBuf,
    key: PathBuf,
}

impl Identity {
    fn new(folder: &Folder, authority: &Authority, user: &str) -> Identity {
        let key = KeyPair::generate().expect("a key");
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, user);
        let signed = parameters.signed_by(&key, authority).expect("it is signed");
        let written = |end: &str, text: String| {
            let file = folder.path().join(format!("{user}.{end}"));
            std::fs::write(&file, text).expect("a file");
            file
        };
        Identity {
            certificate: written("pem", signed.pem()),
            key: written("key", key.serialize_pem()),
        }
    }
}

/// As whom a client of PostgreSQL's protocol is let in that has no password.
async fn let_in(
    server: &Server,
    trusted: &Path,
    identity: Option<&Identity>,
    user: &str,
) -> Option<String> {
    let socket = connect(server.pg).await;
    let stream = encrypt_as(identity, socket, trusted, POSTGRES).await.ok()?;
    let mut config = tokio_postgres::Config::new();
    config.user(user).dbname("nodedb");
    let (client, connection) = config.connect_raw(stream, NoTls).await.ok()?;
    // It ends with the client.
    tokio::spawn(async move { drop(connection.await) });
    let row = client.query_one("SELECT current_user", &[]).await;
    Some(row.expect("a row").get(0))
}

#[tokio::test]
async fn a_plain_page_is_foreign_to_a_request_over_https() {
    let folder = Folder::new("tls-origins");
    let options = [
        "--host-names",
        "db.example",
        "--trusted-proxies",
        "127.0.0.1",
    ];
    let server = Server::launch(&mut serving(folder.path(), &options)).expect("it serves");
    let own = certificate(&folder);
    // The connection, what a proxy says about its client, and the status for a page of each scheme.
    for (is_encrypted, forwarded, plain, secure) in [
        (true, "", 403, 200),
        (false, "X-Forwarded-Proto: https\r\n", 403, 200),
        (true, "X-Forwarded-Proto: http\r\n", 200, 200),
        (false, "X-Forwarded-For: 192.0.2.1\r\n", 200, 200),
        (false, "", 200, 200),
    ] {
        for (scheme, status) in [("http", plain), ("https", secure)] {
            let request = format!(
                "GET /healthz HTTP/1.1\r\nHost: db.example\r\nOrigin: {scheme}://db.example\r\n\
                 Connection: close\r\n{forwarded}\r\n"
            );
            let mut socket = connect(server.http).await;
            let reply = if is_encrypted {
                let mut stream = encrypt(socket, &own, None).await.expect("a handshake");
                stream.write_all(request.as_bytes()).await.expect("is sent");
                rest(stream).await
            } else {
                socket.write_all(request.as_bytes()).await.expect("is sent");
                rest(socket).await
            };
            let begin = format!("HTTP/1.1 {status}");
            assert!(reply.starts_with(&begin), "{is_encrypted} {request}{reply}");
        }
    }
}

#[tokio::test]
async fn a_client_certificate_names_its_user() {
    let folder = Folder::new("tls-clients");
    let file = |name: &str| folder.path().join(name);
    let (first, second) = (authority(), authority());
    std::fs::write(file("ca.pem"), first.pem()).expect("a file");
    let mut command = serving(&file("data"), &["--shards", "4", "--cores", "1"]);
    command.args([Path::new("--tls-client-ca"), &file("ca.pem")]);
    command.args(["--http-allow-origin", "https://app.example"]);
    command.args(["--trusted-proxies", "127.0.0.2"]);
    command.args([Path::new("--log-file"), &file("log")]);
    let server = Server::launch(&mut command).expect("it serves");
    let make = "CREATE USER ada SUPERUSER PASSWORD 'x'; CREATE USER eve SUPERUSER PASSWORD 'x'; \
                CREATE ROLE bob SUPERUSER; ALTER ROLE nodedb PASSWORD 'x'";
    let owner = server.connect().await;
    owner.batch_execute(make).await.expect("users");
    let own = file("data/tls/cert.pem");
    let [ada, bob, unknown] =
        ["ada", "bob", "unknown"].map(|user| Identity::new(&folder, &first, user));
    let eve = Identity::new(&folder, &second, "eve");
    for (identity, user, is_let_in) in [
        (Some(&ada), "ada", true),
        (Some(&ada), "eve", false),
        (Some(&ada), "Ada", false),
        (None, "ada", false),
        (Some(&bob), "bob", false),
        (Some(&unknown), "unknown", false),
        // Another authority has signed it.
        (Some(&eve), "eve", false),
    ] {
        let found = let_in(&server, &own, identity, user).await;
        assert_eq!(found.as_deref(), is_let_in.then_some(user), "{user}");
    }
    // Without a certificate the password counts, as before.
    let known = crate::users::postgres(server.pg, "ada", "x").await;
    known.expect("the password is right");
    for (identity, status, said) in [
        (Some(&ada), 200, "[[\"ada\"]]"),
        (Some(&bob), 401, "28000"),
        (Some(&unknown), 401, "28000"),
        (None, 401, "28000"),
    ] {
        let socket = connect(server.http).await;
        let stream = encrypt_as(identity, socket, &own, None).await;
        let mut stream = stream.expect("a handshake");
        let sql = "SELECT current_user AS u";
        let request = format!(
            "POST /v1/query HTTP/1.1\r\nHost: localhost:{}\r\nConnection: close\r\n\
             Content-Type: application/sql\r\nContent-Length: {}\r\n\r\n{sql}",
            server.http.port(),
            sql.len()
        );
        let sent = stream.write_all(request.as_bytes()).await;
        sent.expect("is sent");
        let reply = rest(stream).await;
        let begin = format!("HTTP/1.1 {status}");
        assert!(reply.starts_with(&begin) && reply.contains(said), "{reply}");
    }
    // Neither a page of another origin nor the client of a proxy logs in with the certificate.
    for (from, more) in [(1, "Origin: https://app.example\r\n"), (2, "")] {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket
            .bind(([127, 0, 0, from], 0).into())
            .expect("an address");
        let socket = socket.connect(server.http).await.expect("connects");
        let stream = encrypt_as(Some(&ada), socket, &own, None).await;
        let mut stream = stream.expect("a handshake");
        let request = format!(
            "GET /metrics HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n{more}\r\n",
            server.http
        );
        stream.write_all(request.as_bytes()).await.expect("is sent");
        let reply = rest(stream).await;
        assert!(reply.starts_with("HTTP/1.1 401"), "{reply}");
    }
    let url = |user: &str, Identity { certificate, key }: &Identity| {
        let (ca, certificate, key) = (own.display(), certificate.display(), key.display());
        format!(
            "ndbs://{user}@{}?ca={ca}&cert={certificate}&key={key}",
            server.native
        )
    };
    let client = Sdk::connect(&url("ada", &ada)).await.expect("connects");
    client.ping().await.expect("an answer");
    let refused = Sdk::connect(&url("eve", &ada)).await.err();
    let refused = refused.expect("the password is missing");
    assert_eq!(refused.code(), SqlState::InvalidPassword);
    let refused = Sdk::connect(&url("eve", &eve)).await.err();
    let refused = refused.expect("another authority");
    assert_eq!(refused.code(), SqlState::IoError, "{refused:?}");
    // SIGHUP reads the authorities again.
    std::fs::write(file("ca.pem"), second.pem()).expect("a file");
    reload(&server, &file("log"), "the TLS certificate was reloaded").await;
    let found = let_in(&server, &own, Some(&eve), "eve").await;
    assert_eq!(found.as_deref(), Some("eve"));
    assert_eq!(let_in(&server, &own, Some(&ada), "ada").await, None);
    client.ping().await.expect("open connections go on");
}

#[tokio::test]
async fn garbage_in_place_of_a_handshake_does_no_harm() {
    let (folder, server) = start("tls-garbage");
    let mut unfinished = Vec::new();
    for address in [server.pg, server.http, server.native] {
        let mut socket = connect(address).await;
        socket.write_all(&GARBAGE).await.expect("is sent");
        rest(socket).await;
        let mut socket = connect(address).await;
        socket.write_all(&GARBAGE[..3]).await.expect("is sent");
        unfinished.push(socket);
        let good = encrypt(connect(address).await, &certificate(&folder), None).await;
        good.expect("a handshake");
    }
    server.connect().await;
    let (status, time) = server.terminate_timed();
    assert!(status.success(), "{status}");
    assert!(time < STOP_MAX, "{time:?}");
}

#[tokio::test]
async fn idle_encrypted_connections_take_little_memory() {
    const BATCHES: usize = 7;
    const BATCH_CONNECTIONS: u64 = 40;
    let (folder, server) = start("tls-idle");
    let own = certificate(&folder);
    let mut idle = Vec::new();
    let mut each = [0; BATCHES];
    for bytes in &mut each {
        let before = server.anonymous_bytes();
        for _ in 0..BATCH_CONNECTIONS {
            let stream = encrypt(connect(server.pg).await, &own, POSTGRES).await;
            idle.push(postgres(stream.expect("a handshake")).await);
        }
        *bytes = server.anonymous_bytes().saturating_sub(before) / BATCH_CONNECTIONS;
    }
    // The median leaves out what the first connections and background jobs allocate once.
    each.sort_unstable();
    assert!(each[BATCHES / 2] < IDLE_BYTES_MAX, "{each:?} bytes");
}
