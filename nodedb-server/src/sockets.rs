//! The sockets on which a node takes clients.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use nodedb_control::worker::pool::Pool;
use nodedb_protocol::{Serve, http, line, sql_ports};
use nodedb_transaction::node::activity::Protocol;
use nodedb_types::{Failure, Result, SqlState};

use crate::config::Config;
use crate::unix_socket::UnixSocket;

/// The socket addresses at which clients reach a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    pub pg: SocketAddr,
    pub http: SocketAddr,
    pub native: SocketAddr,
    /// The address of the Redis (RESP) listener. `None` if it is disabled.
    pub resp: Option<SocketAddr>,
    pub points: Option<SocketAddr>,
}

impl Addresses {
    /// The URL at which `ndb` on this machine reaches the node. Its scheme uses TLS if the address is not loopback.
    pub(crate) fn url(&self) -> String {
        format!("postgres://{}", near(self.pg))
    }

    /// The URL at which a browser on this machine reaches the console.
    pub fn console(&self) -> String {
        let address = near(self.http);
        let scheme = if self.http.ip().is_loopback() {
            "http"
        } else {
            "https"
        };
        format!("{scheme}://{address}/")
    }
}

/// Binds a listening TCP port. `flag` is the command-line flag that sets the port, for the error hint.
pub(crate) fn bind(config: &Config, port: u16, flag: &str) -> Result<TcpListener> {
    let address = SocketAddr::new(config.listen, port);
    let socket = TcpListener::bind(address).map_err(|e| {
        cannot(&format!("cannot listen on {address}"), &e).with_hint(format!(
            "Choose another port with {flag}. Port 0 picks a free one."
        ))
    })?;
    let set = socket.set_nonblocking(true);
    set.map_err(|e| cannot("cannot set up a socket", &e))?;
    Ok(socket)
}

pub(crate) fn address_of(socket: &TcpListener) -> Result<SocketAddr> {
    let address = socket.local_addr();
    address.map_err(|e| cannot("cannot read a socket's address", &e))
}

fn duplicate(socket: &TcpListener) -> Result<TcpListener> {
    let duplicate = socket.try_clone();
    duplicate.map_err(|e| cannot("cannot set up a socket", &e))
}

/// A node's client sockets. They are bound before anything is served, so that a port already in use is detected at the very
/// start.
pub(crate) struct Sockets {
    pub addresses: Addresses,
    pg: TcpListener,
    http: TcpListener,
    native: TcpListener,
    resp: Option<TcpListener>,
    points: Option<TcpListener>,
    pub unix: Option<UnixSocket>,
    replies_kept: Duration,
    origins: http::Origins,
    rest: http::rest::Settings,
}

impl Sockets {
    pub fn bind(config: &Config) -> Result<Sockets> {
        let optional =
            |port: Option<u16>, flag| port.map(|port| bind(config, port, flag)).transpose();
        let pg = bind(config, config.pg_port, "--pg-port")?;
        let http = bind(config, config.http_port, "--http-port")?;
        // Each of the two ports serves both protocols, so they can be one. A fork has only that one.
        let native = match config.native_port {
            port if port != 0 && port == config.pg_port => duplicate(&pg)?,
            port => bind(config, port, "--native-port")?,
        };
        let resp = optional(config.resp_port, "--resp-port")?;
        let points = optional(config.points_port, "--points-port")?;
        let (directory, pg_port) = (config.unix_socket_dir.as_deref(), address_of(&pg)?.port());
        let unix = directory.map(|directory| UnixSocket::bind(directory, pg_port));
        Ok(Sockets {
            addresses: Addresses {
                pg: address_of(&pg)?,
                http: address_of(&http)?,
                native: address_of(&native)?,
                resp: resp.as_ref().map(address_of).transpose()?,
                points: points.as_ref().map(address_of).transpose()?,
            },
            pg,
            http,
            native,
            resp,
            points,
            unix: unix.transpose()?,
            replies_kept: config.reply_retention,
            origins: config.http_allow_origin.clone(),
            rest: config.rest.clone(),
        })
    }

    /// Starts accepting clients of all protocols on the workers of `pool`. If those workers stop, the sockets stay open,
    /// and new clients wait until this method is called with another pool.
    pub fn serve(&self, pool: &Pool, node: &Arc<nodedb_transaction::node::Node>) -> Result<()> {
        accept(&self.pg, pool, node, |stream, worker| {
            sql_ports::serve(stream, worker, Protocol::Postgres)
        })?;
        if self.addresses.native != self.addresses.pg {
            accept(&self.native, pool, node, |stream, worker| {
                sql_ports::serve(stream, worker, Protocol::Native)
            })?;
        }
        if let Some(unix) = &self.unix {
            let socket = unix
                .listener
                .try_clone()
                .map_err(|e| cannot("cannot set up a socket", &e))?;
            let (port, workers, node) = (self.addresses.pg.port(), pool.clone(), node.clone());
            pool.submit_to_listener(Box::new(move |_| {
                Box::pin(async move {
                    let listener = tokio::net::UnixListener::from_std(socket)
                        .expect("the worker's runtime can watch a socket");
                    nodedb_protocol::accept_unix(listener, port, workers, node).await;
                })
            }))?;
        }
        if let Some(socket) = &self.resp {
            accept(socket, pool, node, nodedb_redis::serve)?;
        }
        if let Some(socket) = &self.points {
            accept(socket, pool, node, line::tcp::serve)?;
        }
        let (http, serving, node) = (duplicate(&self.http)?, pool.clone(), node.clone());
        let (replies_kept, origins) = (self.replies_kept, self.origins.clone());
        let rest = self.rest.clone();
        pool.submit_to_listener(Box::new(move |_| {
            Box::pin(async move {
                let listener = tokio::net::TcpListener::from_std(http)
                    .expect("the worker's runtime can watch a socket");
                // It ends when the node stops.
                let _ = http::serve(listener, serving, node, replies_kept, origins, rest).await;
            })
        }))
    }
}

/// Accepts the connections of a socket on the listener, until the node stops.
fn accept(
    socket: &TcpListener,
    pool: &Pool,
    node: &Arc<nodedb_transaction::node::Node>,
    serve: Serve,
) -> Result<()> {
    let (socket, workers, node) = (duplicate(socket)?, pool.clone(), node.clone());
    pool.submit_to_listener(Box::new(move |_| {
        Box::pin(async move {
            let listener = tokio::net::TcpListener::from_std(socket)
                .expect("the worker's runtime can watch a socket");
            nodedb_protocol::accept(listener, workers, node, serve).await;
        })
    }))
}

pub(crate) fn cannot(what: &str, error: &std::io::Error) -> Failure {
    Failure::new(SqlState::IoError, format!("{what}: {error}"))
}

/// The host and the port of `host`, `host:port` or `[v6]:port`.
pub(crate) fn split_port(address: &str) -> (&str, Option<&str>) {
    match address.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, Some(port)),
        _ => (address, None),
    }
}

/// Replaces a wildcard listen address with the loopback address, so that this machine can connect to it.
pub(crate) fn near(address: SocketAddr) -> SocketAddr {
    let ip = match address {
        SocketAddr::V4(v4) if v4.ip().is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        SocketAddr::V6(v6) if v6.ip().is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        known => known.ip(),
    };
    SocketAddr::new(ip, address.port())
}
