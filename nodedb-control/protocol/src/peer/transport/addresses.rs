//! Which addresses the transport may use, depending on their source.
//!
//! | source | allowed |
//! |---|---|
//! | a setting, or a superuser in `CREATE PEER` | all |
//! | the DHT | public addresses, and those of `--outbound-allow` |
//! | mDNS | those, and the networks that this machine is attached to. No relays. |
//!
//! The name of a relay is checked each time it is resolved. iroh has no filter for the probes of hole punching, whose
//! addresses the other end of a connection names. A path is used only if that end answers the probe.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::BoxFuture;
use iroh::dns::{BoxIter, DnsError, Resolver, TxtRecordData};
use iroh::{RelayUrl, TransportAddr};
use nodedb_bridge::reloadable::Reloadable;
use nodedb_types::{Failure, Result, SqlState};

use crate::network::{self, Network};
use crate::outbound::AllowList;

/// The outbound rules of the transport. It is also iroh's resolver, whose own would fall back to public DNS servers.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    allowed: Reloadable<AllowList>,
    /// The relays that a setting or a superuser has named.
    trusted: Arc<Mutex<BTreeSet<RelayUrl>>>,
}

impl Rules {
    pub fn new(allowed: Reloadable<AllowList>) -> Rules {
        let trusted = Arc::default();
        Rules { allowed, trusted }
    }

    fn trusted(&self) -> MutexGuard<'_, BTreeSet<RelayUrl>> {
        self.trusted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn trusts_host(&self, host: &str) -> bool {
        let is_same = |url: &RelayUrl| host_of(url) == host.trim_end_matches('.');
        self.trusted().iter().any(is_same)
    }

    /// Parses the URL of a relay, and allows it from now on. Fails with 22023 if it is malformed.
    pub fn trust(&self, url: &str) -> Result<RelayUrl> {
        let url: RelayUrl = url.parse().map_err(|error| {
            let message = format!("the URL of a relay is invalid: {error}");
            Failure::new(SqlState::InvalidParameterValue, message)
        })?;
        self.trusted().insert(url.clone());
        Ok(url)
    }

    pub fn allows_ip(&self, address: IpAddr) -> bool {
        self.allowed.get().allows(&address.to_string(), address)
    }

    /// Whether an address from the DHT may be used.
    pub fn allows(&self, address: &TransportAddr) -> bool {
        match address {
            TransportAddr::Ip(socket) => self.allows_ip(socket.ip()),
            TransportAddr::Relay(url) if self.trusted().contains(url) => true,
            TransportAddr::Relay(url) => match host_of(url).parse() {
                Ok(address) => self.allows_ip(address),
                // The resolver would also allow the other ports of a trusted host.
                Err(_) => !self.trusts_host(host_of(url)),
            },
            _ => false,
        }
    }

    /// Resolves a host name with the system's resolver. A failure gives no addresses.
    fn resolve<T: Send + 'static>(
        &self,
        host: String,
        of_family: fn(IpAddr) -> Option<T>,
    ) -> BoxFuture<'static, Result<BoxIter<T>, DnsError>> {
        let (is_trusted, allowed) = (self.trusts_host(&host), self.allowed.get());
        Box::pin(async move {
            let host = host.trim_end_matches('.');
            let found = tokio::net::lookup_host((host, 0)).await;
            let found = found.into_iter().flatten().map(|socket| socket.ip());
            let usable = found.filter(|address| is_trusted || allowed.allows(host, *address));
            Ok(Box::new(Vec::from_iter(usable.filter_map(of_family)).into_iter()) as BoxIter<T>)
        })
    }
}

/// Returns the host of a URL without brackets and without a final dot.
fn host_of(url: &RelayUrl) -> &str {
    let host = url.host_str().unwrap_or_default();
    host.trim_matches(['[', ']']).trim_end_matches('.')
}

impl Resolver for Rules {
    fn lookup_ipv4(&self, host: String) -> BoxFuture<'static, Result<BoxIter<Ipv4Addr>, DnsError>> {
        self.resolve(host, |address| match address {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        })
    }

    fn lookup_ipv6(&self, host: String) -> BoxFuture<'static, Result<BoxIter<Ipv6Addr>, DnsError>> {
        self.resolve(host, |address| match address {
            IpAddr::V4(_) => None,
            IpAddr::V6(address) => Some(address),
        })
    }

    fn lookup_txt(
        &self,
        _: String,
    ) -> BoxFuture<'static, Result<BoxIter<TxtRecordData>, DnsError>> {
        Box::pin(async { Ok(Box::new(std::iter::empty()) as BoxIter<TxtRecordData>) })
    }

    fn clear_cache(&self) {}

    fn reset(&self) -> Box<dyn Resolver> {
        Box::new(self.clone())
    }
}

/// The networks that this machine is attached to, without loopback.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Attached(Vec<Network>);

impl Attached {
    pub fn now() -> Attached {
        let interfaces = netdev::get_interfaces().into_iter();
        let usable = interfaces.filter(|own| own.is_up() && !own.is_loopback());
        let networks = usable.flat_map(|own| own.ip_addrs_with_prefix());
        let networks = networks.map(|own| (own.addr(), u32::from(own.prefix_len())));
        Attached(networks.collect())
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|own| network::contains(own, address))
    }
}
