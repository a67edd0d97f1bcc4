//! A parsed connection URL, for tools that look up passwords or speak PostgreSQL's protocol.

use nodedb_types::Result;
use nodedb_types::database::DEFAULT_DATABASE;
use tokio::io::{AsyncRead, AsyncWrite, Join};

use crate::address::Address;
use crate::servers::Servers;
use crate::target::Protocol;

/// An open connection to a server, with TLS if the URL asks for it. Nothing has been sent on it yet.
pub type Transport = Join<Box<dyn AsyncRead + Send + Unpin>, Box<dyn AsyncWrite + Send + Unpin>>;

/// A URL as [`Client::connect`](crate::Client::connect) takes it. It names one or more servers, which share one login.
#[derive(Clone)]
pub struct Url(pub(crate) Vec<Address>);

impl Url {
    /// Parses a URL. Fails with 22023 if it is not valid.
    pub fn parse(text: &str) -> Result<Url> {
        Address::parse_all(text).map(Url)
    }

    /// The user who logs in. It is the superuser if the URL names none.
    pub fn user(&self) -> &str {
        &self.0[0].user
    }

    /// Whether the text of the URL names a user.
    pub fn names_user(&self) -> bool {
        self.0[0].names_user
    }

    /// The password or the access token. It is empty if the URL has none.
    pub fn secret(&self) -> &str {
        let Address { pass, password, .. } = &self.0[0];
        if pass.is_empty() { password } else { pass }
    }

    /// The database. It is the server's default database if the URL names none.
    pub fn database(&self) -> &str {
        self.0[0].database.as_deref().unwrap_or(DEFAULT_DATABASE)
    }

    /// The value of libpq's parameter `options`.
    pub fn options(&self) -> Option<&str> {
        self.0[0].options.as_deref()
    }

    /// The host and the port of each server. The host of a Unix socket is its directory.
    pub fn servers(&self) -> impl Iterator<Item = (&str, u16)> {
        self.0.iter().map(|address| (&*address.host, address.port))
    }

    /// Returns this URL with another user and password. With the user `token`, the password can be an access token.
    pub fn with_login(&self, user: &str, password: &str) -> Url {
        let mut url = self.clone();
        for address in &mut url.0 {
            address.set_login(user, password);
        }
        url
    }

    /// Returns a URL of another server, with the login, the database and the TLS options of this one.
    pub fn with_server(&self, host: &str, port: u16) -> Url {
        Url(vec![Address {
            host: host.to_owned(),
            port,
            ..self.0[0].clone()
        }])
    }

    /// Connects for PostgreSQL's protocol, and passes the connection to `log_in`. The servers are tried in turn until
    /// one accepts or refuses the login.
    pub async fn connect_postgres<T>(
        &self,
        log_in: impl AsyncFn(Transport) -> Result<T>,
    ) -> Result<T> {
        let (servers, log_in) = (Servers::of(&self.0, Protocol::Postgres)?, &log_in);
        let opened = servers.open_any(|target| async move {
            let (read, write) = target.connect().await?;
            log_in(tokio::io::join(read, write)).await
        });
        opened.await
    }
}
