//! Finds the addresses of a key with mDNS and in the Mainline DHT, and publishes those of this node there.
//!
//! A node often starts without a network, or moves to another one. So the lookups begin when they can, and begin again
//! when the machine's addresses change.

use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use iroh::address_lookup::{AddrFilter, AddressLookup, EndpointData, EndpointInfo, Error, Item};
use iroh::{Endpoint, EndpointId, TransportAddr};
use iroh_mainline_address_lookup::DhtAddressLookup;
use iroh_mdns_address_lookup::MdnsAddressLookup;
use n0_mainline::Dht;

use super::addresses::{Attached, Rules};
use super::every;
use crate::outbound::AllowList;
use crate::peer::Network;

/// Nodes announce themselves as `_nodedb._udp.local`.
const SERVICE: &str = "nodedb";
/// The well-known nodes through which the DHT is joined. The library would resolve them only once, even without a network.
const BOOTSTRAP_NODES: [&str; 4] = [
    "router.bittorrent.com:6881",
    "dht.transmissionbt.com:6881",
    "dht.libtorrent.org:25401",
    "relay.pkarr.org:6881",
];
/// How often the machine's addresses are compared.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// It is also the time after which a failed publication is repeated.
const PUBLISH_EVERY: Duration = Duration::from_secs(600);
/// How many addresses of one answer are used, and how many are published. A record of the DHT has at most 1,000 bytes.
const ADDRESSES_MAX: usize = 12;

#[derive(Clone, Debug)]
enum Lookup {
    Lan(MdnsAddressLookup, Attached),
    Dht(DhtAddressLookup),
}

/// A lookup whose answers obey the outbound rules.
#[derive(Debug)]
struct Checked(Lookup, Rules);

fn filtered(data: &EndpointData, keeps: impl Fn(&TransportAddr) -> bool) -> EndpointData {
    let mut kept = Vec::from_iter(data.addrs().filter(|address| keeps(address)).cloned());
    kept.sort_by_key(|address| !address.is_relay());
    kept.truncate(ADDRESSES_MAX);
    EndpointData::new(kept)
}

impl AddressLookup for Checked {
    fn publish(&self, data: &EndpointData) {
        match &self.0 {
            Lookup::Lan(lan, _) => lan.publish(&filtered(data, TransportAddr::is_ip)),
            Lookup::Dht(dht) => dht.publish(&filtered(data, |address| match address {
                TransportAddr::Ip(socket) => AllowList::default().allows("", socket.ip()),
                other => other.is_relay(),
            })),
        }
    }

    fn resolve(&self, key: EndpointId) -> Option<BoxStream<'static, Result<Item, Error>>> {
        let (answers, attached) = match &self.0 {
            Lookup::Lan(lan, attached) => (lan.resolve(key)?, Some(attached.clone())),
            Lookup::Dht(dht) => (dht.resolve(key)?, None),
        };
        let rules = self.1.clone();
        let is_allowed = move |address: &TransportAddr| match (&attached, address) {
            (Some(attached), TransportAddr::Ip(socket)) => {
                attached.contains(socket.ip()) || rules.allows(address)
            }
            (Some(_), _) => false,
            (None, _) => rules.allows(address),
        };
        Some(Box::pin(answers.map(move |answer| {
            let answer = answer?;
            let data = filtered(&answer.endpoint_info().data, &is_allowed);
            let info = EndpointInfo::from_parts(key, data);
            Ok(Item::new(info, answer.provenance(), answer.last_updated()))
        })))
    }
}

/// Keeps the lookups of `network` running. It ends when the endpoint is closed.
pub(super) async fn maintain(endpoint: Endpoint, network: Network, rules: Rules) {
    let (mut known, mut dht, mut lan) = (None, None, None);
    let mut checks = every(CHECK_EVERY);
    while let Ok(lookups) = endpoint.address_lookup() {
        checks.tick().await;
        let attached = Attached::now();
        let has_moved = known.replace(attached.clone()).as_ref() != Some(&attached);
        let mut has_changed = has_moved;
        if network.uses_lan && (has_moved || lan.is_none()) {
            let built = MdnsAddressLookup::builder().service_name(SERVICE);
            lan = match built.build(endpoint.id()) {
                Ok(lan) => Some(Lookup::Lan(lan, attached)),
                Err(error) if has_moved => {
                    let error = format!("{error:#}");
                    tracing::warn!(error, "peers cannot be looked up on the local network yet");
                    None
                }
                Err(_) => None,
            };
            has_changed |= lan.is_some();
        }
        let install = |all: [&Option<Lookup>; 2]| {
            lookups.clear();
            for lookup in all.into_iter().flatten() {
                lookups.add(Checked(lookup.clone(), rules.clone()));
            }
        };
        if has_changed {
            install([&lan, &dht]);
        }
        // The local network does not wait for this, which takes long without a DNS server.
        if network.uses_dht && dht.is_none() {
            dht = join_dht(&endpoint, &rules).await;
            if dht.is_some() {
                install([&lan, &dht]);
            } else if has_moved {
                tracing::warn!("peers cannot be looked up in the DHT yet");
            }
        }
    }
}

/// Returns `None` if no bootstrap node has an address.
async fn join_dht(endpoint: &Endpoint, rules: &Rules) -> Option<Lookup> {
    let found = futures::future::join_all(BOOTSTRAP_NODES.map(tokio::net::lookup_host));
    let found = found.await.into_iter().flatten().flatten();
    let is_usable = |node: &SocketAddr| node.is_ipv4() && rules.allows_ip(node.ip());
    let nodes = Vec::from_iter(found.filter(is_usable));
    if nodes.is_empty() {
        return None;
    }
    let mut dht = Dht::builder();
    dht.bootstrap(&nodes).port(0);
    let lookup = DhtAddressLookup::builder()
        .dht_builder(dht)
        .secret_key(endpoint.secret_key().clone())
        .addr_filter(AddrFilter::unfiltered())
        .republish_delay(PUBLISH_EVERY);
    lookup.build().ok().map(Lookup::Dht)
}
