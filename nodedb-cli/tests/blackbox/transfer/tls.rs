//! `ndb import` follows libpq's rules for TLS. Its source is a second server, which knows whether a session is encrypted.

use std::fs;
use std::process::Command;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};

use crate::import::text;
use crate::server::{Folder, Server, serving};

/// Writes a certificate as PostgreSQL's manual makes it: it is its own authority, and has only a common name.
fn certify(folder: &Folder, name: &str) {
    let (key, mut parameters) = (
        KeyPair::generate().expect("a key"),
        CertificateParams::default(),
    );
    parameters
        .distinguished_name
        .push(DnType::CommonName, "localhost");
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let certificate = parameters.self_signed(&key).expect("a certificate");
    fs::write(folder.path().join(format!("{name}.crt")), certificate.pem()).expect("a file");
    fs::write(
        folder.path().join(format!("{name}.key")),
        key.serialize_pem(),
    )
    .expect("a file");
}

#[tokio::test]
async fn the_url_and_the_environment_say_how_the_source_is_verified() {
    let folder = Folder::new("import-tls");
    certify(&folder, "own");
    certify(&folder, "other");
    let options = [
        "--cores",
        "1",
        "--tls-cert",
        "own.crt",
        "--tls-key",
        "own.key",
    ];
    let source =
        Server::launch(serving(&folder.path().join("source"), &options).current_dir(folder.path()))
            .expect("a server");
    let target = crate::users::start(&folder);
    let user = "CREATE USER app SUPERUSER PASSWORD 'pw'";
    source
        .connect()
        .await
        .batch_execute(user)
        .await
        .expect("a user");
    // Channel binding works only over TLS, so it shows whether the connection is encrypted.
    let bound = [("PGCHANNELBINDING", "require")];
    for (host, query, variables, problem) in [
        ("127.0.0.1", "", &bound[..], ""),
        ("127.0.0.1", "sslmode=disable", &bound, "channel binding"),
        (
            "127.0.0.1",
            "sslmode=require&sslrootcert=other.crt",
            &[],
            "certificate",
        ),
        (
            "127.0.0.1",
            "sslmode=verify-ca&sslrootcert=own.crt",
            &[],
            "",
        ),
        (
            "127.0.0.1",
            "sslrootcert=own.crt",
            &[("PGSSLMODE", "verify-full")],
            "certificate",
        ),
        (
            "localhost",
            "sslmode=verify-full&channel_binding=require",
            &[("PGSSLROOTCERT", "own.crt")],
            "",
        ),
    ] {
        let url = format!(
            "postgres://app:pw@{host}:{}/nodedb?{query}",
            source.pg.port()
        );
        let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
        command.args([
            "import",
            &url,
            "--url",
            &format!("postgres://nodedb@{}/nodedb", target.pg),
        ]);
        command
            .current_dir(folder.path())
            .env("HOME", folder.path())
            .envs(variables.iter().copied());
        let done = command.output().expect("it runs");
        let said = text(&done.stderr);
        assert!(
            done.status.success() == problem.is_empty() && said.contains(problem),
            "{url}: {said}"
        );
    }
}

#[test]
fn the_environment_says_how_the_server_of_a_command_is_verified() {
    let folder = Folder::new("url-tls");
    let server = crate::users::start(&folder);
    let port = server.pg.port();
    let url = format!("postgres://nodedb@127.0.0.1:{port}/nodedb");
    let verified = ("PGSSLMODE", "verify-full");
    for (url, variable, connects) in [
        (url.clone(), ("PGSSLMODE", ""), true),
        (url.clone(), verified, false),
        (url.clone(), ("PGSSLROOTCERT", "absent.crt"), false),
        (url.clone(), ("PGCHANNELBINDING", "require"), false),
        (format!("{url}?sslmode=disable"), verified, true),
        (format!("host=127.0.0.1 port={port}"), verified, false),
        (
            format!("host=127.0.0.1 port={port} sslmode=disable"),
            verified,
            true,
        ),
        (format!("ndb://127.0.0.1:{port}"), verified, true),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
        command.args(["dump", "--url", &url]).envs([variable]);
        let done = command.output().expect("it runs");
        let said = text(&done.stderr);
        assert_eq!(
            done.status.success(),
            connects,
            "{url} {variable:?}: {said}"
        );
    }
}
