//! A fork that lasts as long as one run of a tool.
//!
//! 1. It gets a random name, and expires after [`LEASE`]. So a killed tool leaves nothing for long.
//! 2. The tool finds the fork's address, works, and renews the lease meanwhile.
//! 3. The fork is dropped when the work ends, also after a failure, SIGINT or SIGTERM.
//!
//! The tools write to a fork without asking. Behind a tunnel, in a cluster or after an expiry, its port may belong to another
//! server. So a new connection counts only if the server there has the fork's name. The login comes before that answer, so
//! [`PortOwners`] are checked first.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use nodedb_client::{Failure, Row, SqlState, Url, Value};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_postgres::Client;

use super::port_owners::PortOwners;
use super::{Action, Created};
use crate::dump::ask;
use crate::exit::Exit;
use crate::serve::explained;
use crate::{login, not_connected};

const LEASE: &str = "15 minutes";
/// The lease outlasts several renewals that fail.
const RENEWAL_PERIOD: Duration = Duration::from_secs(120);
/// How long one possible address of a fork may take to answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The name of the fork that a server serves.
const OWN_NAME: &str = "SELECT pg_catalog.current_setting('ndb_fork', true)";

pub struct Temporary {
    name: String,
    /// The fork's address, with the login that its source has accepted.
    pub url: Url,
    owners: PortOwners,
}

/// Forks the server at `source`, runs `work` on the fork, and drops it. The fork's name begins with `purpose`.
pub async fn with_fork(
    source: &str,
    purpose: &str,
    work: impl AsyncFnOnce(&Temporary) -> Result<Exit>,
) -> Result<Exit> {
    let (client, source) = match login::log_in_postgres(source).await {
        Ok(logged_in) => logged_in,
        Err(failure) => return Ok(not_connected(&failure)),
    };
    let number = getrandom::u64().context("could not generate random bytes")?;
    let name = format!("{purpose}_{number:016x}");
    let mut signals = [
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
    ];
    let outcome = tokio::select! {
        created = create(client, &name) => {
            let created = created?;
            let working = async { work(&Temporary::find(&source, &name, &created).await?).await };
            tokio::select! {
                outcome = working => outcome,
                never = renew(&source, &name) => match never {},
                () = any_of(&mut signals) => Ok(Exit::Interrupted),
            }
        }
        () = any_of(&mut signals) => Ok(Exit::Interrupted),
    };
    let removal = Action::Drop {
        name: name.clone(),
        if_exists: true,
    };
    let dropped = tokio::select! {
        dropped = send(&source, &removal) => dropped,
        () = any_of(&mut signals) => Err(anyhow!("interrupted")),
    };
    if let Err(error) = dropped {
        eprintln!("ndb: cannot drop the fork {name}, which expires within {LEASE}: {error:#}");
    }
    outcome
}

async fn any_of([first, second]: &mut [Signal; 2]) {
    tokio::select! {
        _ = first.recv() => {}
        _ = second.recv() => {}
    }
}

async fn create(client: Client, name: &str) -> Result<Created> {
    let creation = Action::Create {
        name: name.to_owned(),
        valid_for: Some(LEASE.to_owned()),
        as_of: None,
    };
    let created = Created::of(&creation.send(&client).await?)?;
    created.announce(name);
    Ok(created)
}

/// Runs a statement in a new session of the source, which may have restarted since the last one.
async fn send(source: &Url, action: &Action) -> Result<()> {
    let client = login::connect_guarded(source, false).await;
    let client = client.map_err(|failure| explained(&failure))?;
    action.send(&client).await.map(drop)
}

async fn renew(source: &Url, name: &str) -> ! {
    let renewal = Action::Renew {
        name: name.to_owned(),
        valid_for: LEASE.to_owned(),
    };
    loop {
        // reason: a lease is renewed by the clock.
        tokio::time::sleep(RENEWAL_PERIOD).await;
        if let Err(error) = send(source, &renewal).await {
            eprintln!("ndb: cannot renew the fork {name}: {error:#}");
        }
    }
}

/// Whether a host means the machine on which it is used.
pub(super) fn is_local(host: &str) -> bool {
    let address = host.parse::<IpAddr>();
    host.starts_with('/')
        || host == "localhost"
        || address.is_ok_and(|own| own.is_loopback() || own.is_unspecified())
}

/// The addresses at which a fork may be, given the URL that its source has `reported`.
///
/// The source's own hosts come first, because the client can reach them and its certificate has their names. In a cluster
/// the fork may be on another node. A local address of a remote server would be another program of this machine.
fn candidates(source: &Url, reported: &Url) -> Vec<Url> {
    let mut all: Vec<Url> = Vec::new();
    for (own, port) in reported.servers() {
        let known = Vec::from_iter(source.servers().map(|(host, _)| host));
        let is_useful =
            !known.contains(&own) && (!is_local(own) || known.iter().all(|host| is_local(host)));
        // A fork has no Unix socket.
        let hosts = known.into_iter().filter(|host| !host.starts_with('/'));
        let hosts = hosts.chain(is_useful.then_some(own));
        all.extend(hosts.map(|host| source.with_server(host, port)));
    }
    all
}

impl Temporary {
    async fn find(source: &Url, name: &str, created: &Created) -> Result<Temporary> {
        let mut problem = format!("cannot reach the fork at {}", created.url);
        for url in candidates(source, &Url::parse(&created.url)?) {
            let (name, owners) = (name.to_owned(), PortOwners::of(source));
            let fork = Temporary { name, url, owners };
            // reason: a firewall that drops packets does not refuse the connection.
            let connected = tokio::time::timeout(CONNECT_TIMEOUT, fork.connect(false)).await;
            let reason = match connected {
                Ok(Ok(_)) => return Ok(fork),
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("{} does not answer", fork.address()),
            };
            problem += "\n  ";
            problem += &reason;
        }
        Err(anyhow!(problem))
    }

    fn address(&self) -> String {
        let servers = self.url.servers();
        Vec::from_iter(servers.map(|(host, port)| format!("{host}:{port}"))).join(",")
    }

    /// Fails unless `found`, the answer to [`OWN_NAME`], is the name of this fork.
    fn check(&self, found: Option<&str>) -> Result<(), Failure> {
        if found == Some(self.name.as_str()) {
            return Ok(());
        }
        let (address, name) = (self.address(), &self.name);
        let message = format!("the server at {address} is not the fork {name}");
        Err(Failure::new(SqlState::IoError, message))
    }

    /// Connects over PostgreSQL's protocol, as [`login::connect_guarded`] does.
    pub async fn connect(&self, prints_notices: bool) -> Result<Client> {
        (self.owners.check(&self.url)).map_err(|failure| explained(&failure))?;
        let client = login::connect_guarded(&self.url, prints_notices).await;
        let client = client.map_err(|failure| explained(&failure))?;
        let rows = ask(&client, OWN_NAME).await?;
        self.check(rows.first().and_then(|row| row.field(0)))?;
        Ok(client)
    }

    /// Connects over the native protocol, with the default settings as [`login::connect_as_user`] does.
    pub async fn connect_as_user(&self) -> Result<nodedb_client::Client, Failure> {
        self.owners.check(&self.url)?;
        let client = nodedb_client::Client::connect_exclusive_to(&self.url).await?;
        let rows = client.sql(OWN_NAME, &[]).await?.collect().await?;
        self.check(match rows.first().map(Row::values) {
            Some([Value::Text(name)]) => Some(name.as_str()),
            _ => None,
        })?;
        Ok(client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fork_is_sought_on_the_machines_of_its_source() {
        for (source, reported, expected) in [
            ("ndb://ada:pw@db", "127.0.0.1", &["db"][..]),
            ("ndb://ada:pw@db", "0.0.0.0", &["db"]),
            ("ndb://ada:pw@a,b", "c", &["a", "b", "c"]),
            ("ndb://ada:pw@a,b", "b", &["a", "b"]),
            ("ndb://ada:pw@%2Frun", "127.0.0.1", &["127.0.0.1"]),
        ] {
            let reported = Url::parse(&format!("postgres://{reported}:7000/nodedb")).unwrap();
            let all = candidates(&Url::parse(&format!("{source}/shop")).unwrap(), &reported);
            let found = Vec::from_iter(all.iter().flat_map(Url::servers));
            let expected = Vec::from_iter(expected.iter().map(|host| (*host, 7000)));
            assert_eq!(found, expected, "{source}");
            for url in &all {
                assert_eq!(
                    (url.user(), url.secret(), url.database()),
                    ("ada", "pw", "shop")
                );
            }
        }
    }
}
