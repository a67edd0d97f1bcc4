//! Connects to a PostgreSQL as libpq does. The parser and the rules for TLS are those of subscriptions.
//!
//! What the connection string lacks comes from the variables `PG*`, from `~/.postgresql`, and from the password file.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context as Task, Poll};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use futures::future::BoxFuture;
use nodedb_server::postgres_tls;
use nodedb_types::replication::connection::{Address, ChannelBinding, ConnectionString, SslMode};
use nodedb_types::secret::Secret;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{self, TlsConnect, TlsStream};
use tokio_postgres::{Client, Config, NoTls, config};

use crate::login;

/// The keywords and their variables, besides [`login::PROTECTIONS`].
const VARIABLES: [(&str, &str); 8] = [
    ("application_name", "PGAPPNAME"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("dbname", "PGDATABASE"),
    ("host", "PGHOST"),
    ("options", "PGOPTIONS"),
    ("port", "PGPORT"),
    ("user", "PGUSER"),
    ("user", "USER"),
];
/// The keywords and their files in `~/.postgresql`, which count if they exist.
const FILES: [(&str, &str); 3] = [
    ("sslcert", "postgresql.crt"),
    ("sslkey", "postgresql.key"),
    ("sslrootcert", "root.crt"),
];

fn defaults() -> Vec<(&'static str, String)> {
    let variable =
        |(keyword, name): (&'static str, &str)| Some((keyword, std::env::var(name).ok()?));
    let file = |(keyword, name): (&'static str, &str)| {
        let path = std::env::home_dir()?.join(".postgresql").join(name);
        path.exists().then(|| (keyword, path.display().to_string()))
    };
    let all = (VARIABLES.into_iter().chain(login::PROTECTIONS)).filter_map(variable);
    let last = [
        ("host", "localhost".to_owned()),
        ("user", "postgres".to_owned()),
    ];
    all.chain(FILES.into_iter().filter_map(file))
        .chain(last)
        .collect()
}

/// Parses a connection string, and completes it. The paths in the result are absolute.
pub(super) fn options(text: &str) -> Result<ConnectionString> {
    let mut own = ConnectionString::parse_with(text, defaults())?;
    if own.password.is_none() {
        let servers = own.addresses.iter().map(|at| {
            let host = if at.is_socket() {
                "localhost"
            } else {
                &*at.host
            };
            (host, at.port)
        });
        own.password = login::known(&own.user, &own.database, servers).map(Secret);
    }
    let identity = own.identity.iter_mut().flatten();
    for path in own.root_certificate.iter_mut().chain(identity) {
        *path = std::path::absolute(&*path)?.display().to_string();
    }
    Ok(own)
}

/// Connects to the first address that lets the user in.
pub(super) async fn connect(options: &ConnectionString) -> Result<Client> {
    let mut outcome = Err(anyhow!("the connection string has no host"));
    for address in &options.addresses {
        let limit = Duration::from_secs(options.timeout_seconds.into());
        let connected = tokio::time::timeout(limit, connect_to(address, options)).await;
        outcome = connected
            .unwrap_or_else(|_| Err(anyhow!("the server has not answered in time")))
            .with_context(|| format!("no connection to {}:{}", address.host, address.port));
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

async fn connect_to(address: &Address, options: &ConnectionString) -> Result<Client> {
    let mut settings = settings(options);
    if address.is_socket() {
        let path = Path::new(&address.host).join(format!(".s.PGSQL.{}", address.port));
        return Ok(log_in(&settings, UnixStream::connect(path).await?, NoTls).await?);
    }
    let socket = async || {
        let socket = TcpStream::connect((&*address.host, address.port)).await?;
        socket.set_nodelay(true).map(|()| socket)
    };
    settings.ssl_mode(match options.ssl_mode {
        SslMode::Disable => config::SslMode::Disable,
        SslMode::Prefer => config::SslMode::Prefer,
        _ => config::SslMode::Require,
    });
    let handshake = Handshake(address.host.clone(), options.clone());
    let refusal = match log_in(&settings, socket().await?, handshake).await {
        Ok(client) => return Ok(client),
        Err(error) => error,
    };
    // A line `hostnossl` in pg_hba.conf admits only plain connections, and a handshake can fail.
    let may_help = refusal
        .code()
        .is_none_or(|code| *code == SqlState::INVALID_AUTHORIZATION_SPECIFICATION);
    let refusal = anyhow::Error::new(refusal);
    if options.ssl_mode == SslMode::Prefer && may_help {
        settings.ssl_mode(config::SslMode::Disable);
        if let Ok(client) = log_in(&settings, socket().await?, NoTls).await {
            eprintln!(
                "ndb: the connection to the source is not encrypted, because TLS has failed: {refusal:#}"
            );
            return Ok(client);
        }
    }
    Err(refusal)
}

/// The settings for a connection without TLS.
fn settings(options: &ConnectionString) -> Config {
    let mut settings = Config::new();
    settings.user(&options.user).dbname(&options.database);
    settings.ssl_mode(config::SslMode::Disable);
    settings.channel_binding(match options.channel_binding {
        ChannelBinding::Disable => config::ChannelBinding::Disable,
        ChannelBinding::Prefer => config::ChannelBinding::Prefer,
        ChannelBinding::Require => config::ChannelBinding::Require,
    });
    if let Some(password) = &options.password {
        settings.password(&password.0);
    }
    if let Some(name) = &options.application_name {
        settings.application_name(name);
    }
    if let Some(more) = &options.options {
        settings.options(more);
    }
    settings
}

async fn log_in<S, T>(settings: &Config, socket: S, tls: T) -> Result<Client, tokio_postgres::Error>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    T: TlsConnect<S, Stream: Send + 'static>,
{
    let (client, connection) = settings.connect_raw(socket, tls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// The host, and the rules for its certificate.
struct Handshake(String, ConnectionString);

impl TlsConnect<TcpStream> for Handshake {
    type Stream = Secured;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Secured>>;

    fn connect(self, socket: TcpStream) -> Self::Future {
        Box::pin(async move {
            let secured = postgres_tls::handshake(socket, &self.0, &self.1).await;
            secured
                .map(Secured)
                .map_err(|failure| io::Error::other(failure.message().to_owned()))
        })
    }
}

struct Secured(postgres_tls::Secured);

impl TlsStream for Secured {
    fn channel_binding(&self) -> tls::ChannelBinding {
        let hash = self.0.certificate_hash.clone();
        hash.map_or_else(
            tls::ChannelBinding::none,
            tls::ChannelBinding::tls_server_end_point,
        )
    }
}

impl AsyncRead for Secured {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Task<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.stream).poll_read(task, buffer)
    }
}

impl AsyncWrite for Secured {
    fn poll_write(
        mut self: Pin<&mut Self>,
        task: &mut Task<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0.stream).poll_write(task, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Task<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.stream).poll_flush(task)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Task<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.stream).poll_shutdown(task)
    }
}
