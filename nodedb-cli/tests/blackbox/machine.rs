//! What an operator runs before the server: `ndb doctor`, `ndb config print`, completions and manual pages.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use crate::import::text;
use crate::server::{Folder, HANG_MAX, Server, serving};

/// Runs a line of `bash` in which `$0` is `ndb`. Returns the exit code and the output, with single spaces.
fn run(folder: &Folder, line: &str) -> (Option<i32>, String) {
    let mut bash = Command::new("bash");
    bash.args([
        "-c",
        &format!("exec 2>&1; {line}"),
        env!("CARGO_BIN_EXE_ndb"),
    ]);
    let done = bash.current_dir(folder.path()).output().expect("it runs");
    let output = text(&done.stdout);
    (
        done.status.code(),
        Vec::from_iter(output.split_whitespace()).join(" "),
    )
}

#[test]
fn the_doctor_says_what_to_change_and_leaves_nothing() {
    let folder = Folder::new("doctor");
    let (code, said) = run(&folder, "ulimit -n 256; $0 doctor --io auto");
    assert_eq!(code, Some(0), "{said}");
    assert!(
        said.contains("warning open files the limit is 256 Each"),
        "{said}"
    );
    assert!(said.contains("sync time median"), "{said}");
    assert_eq!(run(&folder, "ls -A").1, "");
    let (code, said) = run(&folder, "$0 doctor --memory 900TB --data-dir /proc/data");
    assert_eq!(code, Some(1), "{said}");
    assert!(
        said.contains("Lower --memory") && said.contains("cannot write in /proc"),
        "{said}"
    );
}

#[tokio::test]
async fn the_production_checklist_is_checked() {
    let folder = Folder::new("production");
    let check = |options: &str, expected: &[&str]| {
        let line = format!("ulimit -n 256; $0 doctor --production --data-dir data {options}");
        let (code, said) = run(&folder, &line);
        assert_eq!(code, Some(1), "{said}");
        for part in expected {
            assert!(said.contains(part), "{part}: {said}");
        }
    };
    check(
        "--http-port 0",
        &[
            "error password no file sets it",
            "ok certificate not needed",
            "error backups there is no continuous archive",
            "error archive keep",
            "error slow log",
        ],
    );
    check(
        "--http-port 0 --listen 0.0.0.0 --trusted-proxies ::/0 --archive copy --superuser-password-file none",
        &[
            "error password cannot read none",
            "error certificate self-signed",
            "error proxies",
            "error backups the archive is on the file system of the data",
        ],
    );
    let own = rcgen::generate_simple_self_signed(["db".to_owned()]).expect("a certificate");
    let write = |name, text: &str| std::fs::write(folder.path().join(name), text).expect(name);
    write("cert.pem", &own.cert.pem());
    write("key.pem", &own.signing_key.serialize_pem());
    write("password", "secret");
    check(
        "--http-port 0 --superuser-password-file password --tls-cert cert.pem --tls-key key.pem \
         --archive /proc/copy --archive-keep 14d --log-min-duration-statement 1s",
        &[
            "ok password set from its file",
            "ok certificate cert.pem fits",
            "ok proxies",
            "ok backups",
            "ok archive keep",
            "ok slow log",
        ],
    );
    let server = Server::launch(&mut serving(&folder.path().join("data"), &[])).expect("a server");
    let port = format!("--http-port {}", server.http.port());
    check(
        &format!(
            "{port} --superuser-password-file password --tls-cert cert.pem --tls-key password"
        ),
        &[
            "error password the superuser has no password",
            "error certificate",
        ],
    );
    let (client, sql) = (
        server.connect().await,
        "ALTER ROLE nodedb PASSWORD 'secret'",
    );
    client.batch_execute(sql).await.expect(sql);
    check(&port, &["ok password the server at"]);
}

#[test]
#[cfg(debug_assertions)]
fn more_cores_or_processors_than_shards_are_reported() {
    let folder = Folder::new("cores");
    let (data, log) = (folder.path().join("data"), folder.path().join("log"));
    let mut command = serving(&data, &["--shards", "4"]);
    command
        .arg("--log-file")
        .arg(&log)
        .env("NODEDB_TEST_FAULT", "eight_processors");
    let server = Server::launch(&mut command).expect("a server");
    let doctor = "NODEDB_TEST_FAULT=eight_processors $0 doctor --data-dir data";
    let (_, said) = run(&folder, doctor);
    assert!(said.contains("warning cores only 4 of 8"), "{said}");
    let (_, said) = run(&folder, &format!("{doctor} --cores 4"));
    assert!(said.contains("ok cores 4 for 4 shards"), "{said}");
    let (code, said) = run(&folder, &format!("{doctor} --cores 8"));
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("error cores 8 cores are more"), "{said}");
    assert!(server.terminate().success());
    let logged = std::fs::read_to_string(log).expect("a log");
    assert!(logged.contains("only 4 of 8 processors"), "{logged}");
}

#[test]
fn settings_name_their_origin_and_hide_secrets() {
    let folder = Folder::new("config");
    let line = "printf 'cores = 3\\npg_port = 1\\njoin_token = \"ndb1-x\"' >n.toml; \
        NODEDB_PG_PORT=2 NODEDB_HTTP_PORT=2 NODEDB_PGPORT=9 $0 config print --config n.toml --http-port 3 \
        --otlp-endpoint http://localhost/key";
    let (code, said) = run(&folder, line);
    assert_eq!(code, Some(0), "{said}");
    for expected in [
        "cores n.toml 3",
        "pg_port NODEDB_PG_PORT 2",
        "http_port --http-port 3",
        "native_port default 6433",
        "join_token n.toml (hidden)",
        "otlp_endpoint --otlp-endpoint (hidden)",
        "did you mean NODEDB_PG_PORT?",
    ] {
        assert!(said.contains(expected), "{expected}: {said}");
    }
}

#[test]
fn completions_and_the_manual_know_every_command() {
    let folder = Folder::new("manual");
    let line = "$0 completions bash >ndb.bash; . ./ndb.bash; COMP_WORDS=(ndb serve --pg-); COMP_CWORD=2; \
        _ndb ndb --pg- serve; echo ${COMPREPLY[@]}";
    assert_eq!(run(&folder, line).1, "--pg-port");
    let (_, pages) = run(&folder, "$0 manual --dir man; ls man; cat man/ndb-sql.1");
    for expected in [
        "ndb.1",
        "ndb-serve.1",
        "ndb-cluster-init.1",
        "ndb-config-print.1",
        "watch",
    ] {
        assert!(pages.contains(expected), "{expected}: {pages}");
    }
}

#[test]
fn the_service_manager_hears_that_the_server_is_ready() {
    let folder = Folder::new("notify");
    let path = folder.path().join("socket");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    let mut command = serving(&folder.path().join("data"), &["--cores", "1"]);
    let _server = Server::launch(command.env("NOTIFY_SOCKET", path)).expect("a server");
    let mut message = [0; 64];
    socket.set_read_timeout(Some(HANG_MAX)).expect("a timeout");
    let length = socket.recv(&mut message).expect("a message");
    assert_eq!(&message[..length], b"READY=1");
}
