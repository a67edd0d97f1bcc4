//! The HTTP client of webhooks and models: hyper and rustls, with one connection for each client.
//!
//! A host name is resolved once for each connection, and the address that was checked is the one that is used. Redirects
//! are not followed, and only [`Http::through_proxy`] uses a proxy.
//! An error never quotes the URL's path or the receiver's answer. `postgres` has the connections of subscriptions.

mod allow;
mod postgres;
pub mod postgres_tls;

use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use futures::future::LocalBoxFuture;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONTENT_TYPE, HOST, LOCATION, RETRY_AFTER, USER_AGENT};
use hyper::{Method, Uri};
use hyper_util::rt::TokioIo;
use nodedb_bridge::outbound::{Answer, ByteStream, Client, Outbound, Request, broken, undelivered};
use nodedb_bridge::reloadable::Reloadable;
use nodedb_types::replication::connection::{Address, ConnectionString};
use nodedb_types::{Failure, Result, SqlState};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

pub use allow::AllowList;

/// After a longer answer the connection is closed instead of read to its end.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// How long an address is tried if the host has another one.
const ADDRESS_WAIT: Duration = Duration::from_secs(3);

/// The factory of a node's outbound HTTP clients.
#[derive(Clone)]
pub struct Http(Arc<Shared>);

struct Shared {
    allowed: Reloadable<AllowList>,
    /// The system's root certificates are read at the first use.
    tls: OnceLock<Option<TlsConnector>>,
    proxy: Option<Target>,
}

impl Http {
    pub fn new(allowed: Reloadable<AllowList>) -> Http {
        let (tls, proxy) = (OnceLock::new(), None);
        Http(Arc::new(Shared {
            allowed,
            tls,
            proxy,
        }))
    }

    /// Creates a factory of clients that reach every host through the HTTP proxy at `url`, with `CONNECT`. The proxy
    /// decides which hosts are allowed. Fails with 0A000 unless the URL is `http://host[:port]`.
    pub fn through_proxy(url: &str) -> Result<Http> {
        let proxy = Target::parse(url).ok().filter(|proxy| !proxy.is_https);
        let wrong = || Failure::unsupported("a proxy whose URL is not http://host:port");
        let proxy = proxy.ok_or_else(wrong)?;
        Ok(Http(Arc::new(Shared {
            allowed: AllowList::parse(&proxy.host).map_err(|_| wrong())?.into(),
            tls: OnceLock::new(),
            proxy: Some(proxy),
        })))
    }

    /// Creates a factory of outbound HTTP clients that may connect to the host of `url`, even at a private address. Use it
    /// for URLs from the server's own configuration. Fails with 22023 if the URL is malformed.
    pub fn trusting(url: &str) -> Result<Http> {
        let invalid = |why: &str| {
            let message = why.replace("webhook URL", "URL");
            Failure::new(SqlState::InvalidParameterValue, message)
        };
        let target = Target::parse(url).map_err(|failure| invalid(failure.message()))?;
        AllowList::parse(&target.host)
            .map(|list| Http::new(list.into()))
            .map_err(|why| invalid(&why))
    }
}

/// A URL that a webhook or a model can have.
struct Target {
    uri: Uri,
    /// Without the brackets of an IPv6 address.
    host: String,
    port: u16,
    is_https: bool,
}

impl Target {
    fn parse(url: &str) -> Result<Target> {
        let invalid = |why: &str| {
            Failure::new(
                SqlState::InvalidParameterValue,
                format!("invalid URL: {why}"),
            )
        };
        let uri: Uri = url.parse().map_err(|_| invalid("it is malformed"))?;
        let is_https = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(invalid("it must begin with https:// or http://")),
        };
        let authority = uri
            .authority()
            .filter(|authority| !authority.host().is_empty());
        let authority = authority.ok_or_else(|| invalid("it has no host"))?;
        if authority.as_str().contains('@') {
            return Err(invalid("it must not have a user name or a password"));
        }
        let port = match authority.port_u16() {
            Some(port) => port,
            None if authority.as_str() != authority.host() => {
                return Err(invalid("its port is malformed"));
            }
            None if is_https => 443,
            None => 80,
        };
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        Ok(Target {
            uri,
            host,
            port,
            is_https,
        })
    }
}

fn refused(host: &str) -> Failure {
    let message = format!("the address of \"{host}\" is not public");
    Failure::new(SqlState::InsufficientPrivilege, message)
        .with_hint("Start the server with --outbound-allow to permit it.")
}

impl Outbound for Http {
    fn check(&self, url: &str) -> Result<()> {
        let target = Target::parse(url)?;
        match target.host.parse::<IpAddr>() {
            Ok(address) if !self.0.allowed.get().allows(&target.host, address) => {
                Err(refused(&target.host))
            }
            _ => Ok(()),
        }
    }

    fn trusting_client(&self, url: &str) -> Result<Box<dyn Client>> {
        Http::trusting(url).map(|http| http.client())
    }

    fn connect<'a>(
        &'a self,
        address: &'a Address,
        options: &'a ConnectionString,
    ) -> LocalBoxFuture<'a, Result<ByteStream>> {
        Box::pin(postgres::connect(&self.0, address, options))
    }

    fn client(&self) -> Box<dyn Client> {
        Box::new(HttpClient {
            shared: self.0.clone(),
            allowed: self.0.allowed.get(),
            connection: None,
        })
    }
}

struct HttpClient {
    shared: Arc<Shared>,
    /// The list against which the address of `connection` was checked.
    allowed: Arc<AllowList>,
    /// That of the last request, if it can take another.
    connection: Option<Connection>,
}

struct Connection {
    url: String,
    sender: SendRequest<String>,
    task: JoinHandle<()>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Client for HttpClient {
    fn send<'a>(&'a mut self, request: &'a Request<'a>) -> LocalBoxFuture<'a, Result<Answer>> {
        Box::pin(async move {
            let target = Target::parse(request.url)?;
            let allowed = self.shared.allowed.get();
            if allowed != self.allowed {
                (self.allowed, self.connection) = (allowed, None);
            }
            // The receiver may have closed the old connection, so a failure on it does not count.
            if let Some(old) = self.connection.take().filter(|old| old.url == request.url)
                && let Ok(answer) = self.exchange(old, &target, request).await
            {
                return Ok(answer);
            }
            let new = self.shared.connect(&target, request.url).await?;
            self.exchange(new, &target, request).await
        })
    }
}

impl HttpClient {
    async fn exchange(
        &mut self,
        mut connection: Connection,
        target: &Target,
        wanted: &Request<'_>,
    ) -> Result<Answer> {
        let failed = broken::<hyper::Error>;
        let path = match target.uri.query() {
            Some(query) => format!("{}?{query}", target.uri.path()),
            None => target.uri.path().to_owned(),
        };
        let mut request = hyper::Request::builder()
            .method(wanted.body.map_or(Method::GET, |_| Method::POST))
            .uri(path)
            .header(
                HOST,
                target
                    .uri
                    .authority()
                    .map_or("", |authority| authority.as_str()),
            )
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, concat!("NodeDB/", env!("CARGO_PKG_VERSION")));
        for (name, value) in wanted.headers {
            request = request.header(*name, value);
        }
        let request = request.body(wanted.body.unwrap_or_default().to_owned());
        let request = request.map_err(|_| undelivered("the request is malformed"))?;
        connection.sender.ready().await.map_err(failed)?;
        let (head, body) = connection
            .sender
            .send_request(request)
            .await
            .map_err(failed)?
            .into_parts();
        let retry_after = head
            .headers
            .get(RETRY_AFTER)
            .and_then(|value| pause(value.to_str().ok()?));
        let location = head
            .headers
            .get(LOCATION)
            .and_then(|value| value.to_str().ok());
        let (body, has_ended) = match wanted.answer_bytes_max.filter(|_| head.status.is_success()) {
            Some(bytes_max) => (read(body, bytes_max).await?, true),
            None => {
                // reason: the status is the answer. A body that does not come only costs the connection.
                let drained =
                    tokio::time::timeout(Duration::from_millis(100), read(body, ANSWER_BYTES_MAX))
                        .await;
                match drained {
                    Ok(Ok(body)) if wanted.answer_bytes_max.is_some() => (body, true),
                    other => (Vec::new(), matches!(other, Ok(Ok(_)))),
                }
            }
        };
        self.connection = has_ended.then_some(connection);
        Ok(Answer {
            status: head.status.as_u16(),
            retry_after,
            location: location.map(str::to_owned),
            body,
        })
    }
}

/// A whole body. Fails if it is longer than the limit.
async fn read(mut body: Incoming, bytes_max: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        let frame =
            frame.map_err(|error| undelivered(format!("the answer is incomplete: {error}")))?;
        let data = frame.data_ref().map_or(&[][..], |data| data);
        if bytes.len() + data.len() > bytes_max {
            return Err(undelivered(format!(
                "the answer has more than {bytes_max} bytes"
            )));
        }
        bytes.extend_from_slice(data);
    }
    Ok(bytes)
}

/// `Retry-After`: seconds, or a date.
fn pause(value: &str) -> Option<Duration> {
    match value.trim().parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(value)
            .ok()?
            .duration_since(SystemTime::now())
            .ok(),
    }
}

impl Shared {
    async fn connect(&self, target: &Target, url: &str) -> Result<Connection> {
        let socket = match &self.proxy {
            Some(proxy) => tunnel(self.socket(&proxy.host, proxy.port).await?, target).await?,
            None => self.socket(&target.host, target.port).await?,
        };
        if !target.is_https {
            return begin(socket, url).await;
        }
        let connector = self.tls.get_or_init(tls).as_ref();
        let connector =
            connector.ok_or_else(|| undelivered("this system has no trusted root certificates"))?;
        let name = ServerName::try_from(target.host.clone());
        let name = name.map_err(|_| undelivered("the host name is not valid for TLS"))?;
        let socket = connector.connect(name, socket).await;
        begin(
            socket.map_err(|error| undelivered(format!("TLS has failed: {error}")))?,
            url,
        )
        .await
    }

    async fn socket(&self, host: &str, port: u16) -> Result<TcpStream> {
        let resolved = tokio::net::lookup_host((host, port)).await;
        let resolved = resolved
            .map_err(|_| undelivered(format!("could not resolve the host name \"{host}\"")))?;
        let addresses: Vec<SocketAddr> = resolved
            .filter(|address| self.allowed.get().allows(host, address.ip()))
            .collect();
        let (last, others) = addresses.split_last().ok_or_else(|| refused(host))?;
        for address in others {
            // reason: an address that drops packets must not keep the others from being tried.
            if let Ok(Ok(socket)) = tokio::time::timeout(ADDRESS_WAIT, connect(address)).await {
                return Ok(socket);
            }
        }
        connect(last)
            .await
            .map_err(|error| undelivered(format!("could not connect to \"{host}\": {error}")))
    }
}

/// Asks a proxy to connect `socket` to `target`.
async fn tunnel(mut socket: TcpStream, target: &Target) -> Result<TcpStream> {
    let to = format!("{}:{}", target.uri.host().unwrap_or_default(), target.port);
    let request = format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n\r\n");
    socket.write_all(request.as_bytes()).await.map_err(broken)?;
    // Byte by byte, because what follows the head belongs to the target.
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < ANSWER_BYTES_MAX {
        head.push(socket.read_u8().await.map_err(broken)?);
    }
    match head.split(|byte| *byte == b' ').nth(1) {
        Some([b'2', ..]) => Ok(socket),
        _ => Err(undelivered("the proxy has refused the connection")),
    }
}

async fn connect(address: &SocketAddr) -> std::io::Result<TcpStream> {
    let socket = nodedb_bridge::budget::descriptors::check(TcpStream::connect(address).await?)?;
    socket.set_nodelay(true).map(|()| socket)
}

async fn begin(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    url: &str,
) -> Result<Connection> {
    let begun = http1::handshake(TokioIo::new(socket)).await;
    let (sender, driver) = begun.map_err(broken)?;
    Ok(Connection {
        url: url.to_owned(),
        sender,
        // Its failure is also that of the request.
        task: tokio::spawn(async move { drop(driver.await) }),
    })
}

fn tls() -> Option<TlsConnector> {
    let mut roots = RootCertStore::empty();
    let (added, _) =
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let config = ClientConfig::builder_with_provider(Arc::new(crate::tls::provider()));
    let config = config
        .with_safe_default_protocol_versions()
        .ok()
        .filter(|_| added > 0)?;
    Some(Arc::new(config.with_root_certificates(roots).with_no_client_auth()).into())
}
