//! Requests between the Raft groups of a cluster, and how a node gets into another group than the one that it asks.
//!
//! The directory of groups is in the catalog, so the control plane says where a group is ([`Route`]), and answers the
//! requests. This module only finds the leader and carries the bytes. A request is sent at most once (R5): the sender first
//! asks on the same connection whether the receiver leads.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures::future::select_ok;
use nodedb_types::{Failure, Result, SqlState};

use crate::identity::{GroupId, Incarnation, random, server_name};
use crate::keyring::{Credential, Tls, newest_in};
use crate::link::Blob;
use crate::rotation;
use crate::shared::{Admission, Applicant, Shared, not_of};
use crate::types::{NodeId, invalid, lock};
use crate::version::{GROUPS, Generation};
use crate::wire::{
    self, CONNECT_MAX, Foreign, Hello, Member, Purpose, RECEIPT_EVERY, Request, Response, Stream,
    within,
};

/// How long a request looks for a group's leader, and the pause between two rounds.
const SEARCH_MAX: Duration = Duration::from_secs(5);
const SEARCH_PAUSE: Duration = Duration::from_millis(200);
/// A request fails if its receiver sends no receipt for so long.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// A connection without a request for so long is closed.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// A longer answer is sent in parts of this size. A whole directory may exceed the limit of a message.
const ANSWER_PART_BYTES: usize = 1 << 20;
/// The idle connections that are kept to the leader of each group.
const IDLE_LINKS_MAX: usize = 4;

/// In a [`Route`], this stands for any group other than group 0.
const ANY_GROUP: GroupId = GroupId::MAX;

/// A group with the addresses at which its nodes listen for other nodes.
#[derive(Clone, Debug)]
pub struct Route {
    pub group: Incarnation,
    pub addresses: Vec<String>,
}

/// A connection to a node that has led its group a moment ago.
struct Link {
    leader: NodeId,
    address: String,
    /// The generation of keys with which it was opened.
    generation: Generation,
    stream: Stream,
}

/// The idle connections to the leaders of other groups.
#[derive(Default)]
pub struct Links(Mutex<BTreeMap<Incarnation, Vec<Link>>>);

fn no_answer(route: &Route, why: &io::Error) -> Failure {
    let message = format!("group {} does not answer", route.group.group);
    Failure::new(SqlState::CannotConnectNow, message).with_detail(format!(
        "The last attempt to reach its leader has failed: {why}."
    ))
}

impl Shared {
    /// Opens a connection to a node of a group. With `node` 0, any of its nodes may be at `address`.
    pub async fn dial_group(
        &self,
        group: Incarnation,
        node: NodeId,
        address: &str,
        purpose: Purpose,
    ) -> io::Result<Stream> {
        let (trust, to) = (self.trust(), Foreign { group, node });
        (self.dial_group_with(&trust.tls[0], to, address, purpose)).await
    }

    /// As [`Shared::dial_group`], with any generation of keys. An older one does not prove who the other node is.
    pub async fn dial_group_with(
        &self,
        tls: &Tls,
        to: Foreign,
        address: &str,
        purpose: Purpose,
    ) -> io::Result<Stream> {
        let hello = Hello::Foreign(Foreign {
            group: self.profile.group,
            node: self.id(),
        });
        let name = server_name(self.profile.cluster, to.group, to.node);
        wire::connect(&tls.connector, address, name, purpose.at(GROUPS), &hello).await
    }
}

/// The addresses at which a group may be. A group without a directory has only those that it was founded with.
fn addresses(shared: &Shared, route: &Route) -> BTreeSet<String> {
    let mut all = BTreeSet::from_iter(route.addresses.iter().cloned());
    if (route.group.group == 0) != (shared.profile.group.group == 0) {
        all.extend(shared.trust().keyring.home.seeds.iter().cloned());
    }
    all
}

/// Returns a connection to the leader, if the node at `address` is it or names it.
async fn probe(shared: &Shared, group: Incarnation, mut address: String) -> io::Result<Link> {
    // The generation 0 stands for any. The receiver compares the group.
    let named = Some(group)
        .filter(|own| own.generation > 0)
        .unwrap_or_default();
    for _ in 0..2 {
        let generation = shared.trust().keyring.generation;
        let mut stream = (shared.dial_group(named, 0, &address, Purpose::Requests)).await?;
        match within(CONNECT_MAX, wire::ask(&mut stream, &Request::Leader(group))).await? {
            Response::Leader(leader) => {
                return Ok(Link {
                    leader,
                    address,
                    generation,
                    stream,
                });
            }
            Response::Retry(Some((_, other))) => address = other,
            Response::Retry(None) => break,
            other => return Err(other.unexpected()),
        }
    }
    Err(io::Error::other("it has no leader"))
}

impl Links {
    fn put(&self, group: Incarnation, link: Link) {
        let mut all = lock(&self.0);
        let idle = all.entry(group).or_default();
        if idle.len() < IDLE_LINKS_MAX {
            idle.push(link);
        }
    }

    /// Returns a connection to a node that leads its group now.
    async fn find(&self, shared: &Shared, route: &Route, began: Instant) -> Result<Link> {
        let group = route.group;
        let idle = lock(&self.0).get_mut(&group).and_then(Vec::pop);
        let generation = shared.trust().keyring.generation;
        if let Some(mut link) = idle.filter(|own| own.generation == generation) {
            let request = Request::Leader(group);
            match within(CONNECT_MAX, wire::ask(&mut link.stream, &request)).await {
                Ok(Response::Leader(_)) => return Ok(link),
                _ => drop(lock(&self.0).remove(&group)),
            }
        }
        let all = addresses(shared, route);
        if all.is_empty() {
            return Err(no_answer(route, &io::Error::other("it has no nodes")));
        }
        loop {
            let probes = all
                .iter()
                .map(|at| Box::pin(probe(shared, group, at.clone())));
            match select_ok(Vec::from_iter(probes)).await {
                Ok((link, _)) => return Ok(link),
                Err(why) if began.elapsed() >= SEARCH_MAX => return Err(no_answer(route, &why)),
                Err(_) => {}
            }
            // reason: an election takes a while.
            tokio::time::sleep(SEARCH_PAUSE).await;
        }
    }

    pub async fn leader(&self, shared: &Shared, route: &Route) -> Result<(NodeId, String)> {
        let link = self.find(shared, route, Instant::now()).await?;
        let found = (link.leader, link.address.clone());
        self.put(route.group, link);
        Ok(found)
    }

    pub async fn ask(&self, shared: &Shared, route: &Route, request: Vec<u8>) -> Result<Vec<u8>> {
        let (request, began) = (Request::Group(Blob(request.into())), Instant::now());
        loop {
            let mut link = self.find(shared, route, began).await?;
            let answered = wire::ask_steadily(&mut link.stream, &request, SILENCE_MAX, drop).await;
            match answered {
                Ok(Response::Group(answer)) => {
                    self.put(route.group, link);
                    return Ok(answer.0.into());
                }
                Ok(Response::Retry(_)) if began.elapsed() < SEARCH_MAX => {}
                Ok(other) => return Err(no_answer(route, &other.unexpected())),
                Err(error) => {
                    let message = format!(
                        "the connection to group {} was lost, so the outcome is unknown",
                        route.group.group
                    );
                    return Err(Failure::new(SqlState::StatementCompletionUnknown, message)
                        .with_detail(format!("The connection has failed: {error}.")));
                }
            }
            // reason: the leader has not loaded its catalog yet.
            tokio::time::sleep(SEARCH_PAUSE).await;
        }
    }
}

/// Returns the members of a group, as the first of its nodes that answers knows them.
pub async fn members(shared: &Shared, route: &Route) -> Result<Vec<Member>> {
    let mut asked = Vec::new();
    for address in &route.addresses {
        asked.push(Box::pin(async move {
            let mut stream =
                (shared.dial_group(route.group, 0, address, Purpose::Requests)).await?;
            let is_group = Request::Leader(route.group);
            match within(CONNECT_MAX, wire::ask(&mut stream, &is_group)).await? {
                Response::Leader(_) | Response::Retry(_) => {}
                other => return Err(other.unexpected()),
            }
            match within(CONNECT_MAX, wire::ask(&mut stream, &Request::Nodes)).await? {
                Response::Nodes(members) => Ok(members),
                other => Err(other.unexpected()),
            }
        }));
    }
    if asked.is_empty() {
        return Err(no_answer(route, &io::Error::other("it has no nodes")));
    }
    match select_ok(asked).await {
        Ok((members, _)) => Ok(members),
        Err(why) => Err(no_answer(route, &why)),
    }
}

/// Fails unless the certificate of a node that introduces itself with its group counts (R11). The membership vouches for a
/// node of this group, and the newest authority for the others.
pub fn check_foreign(shared: &Shared, from: Foreign, shown: &Credential) -> io::Result<()> {
    let is_accepted = if from.group == shared.profile.group {
        let members = shared.committed.borrow().members.clone();
        let record = members.get_node(&from.node);
        record.and_then(|own| own.certificates.get(&shown.generation)) == Some(&shown.fingerprint)
    } else {
        shown.generation == shared.trust().keyring.generation
    };
    is_accepted.then_some(()).ok_or_else(|| not_of(from.node))
}

/// Answers the requests of a node of another group. None of Raft's messages is among them. `generation` is that of the
/// connection's keys.
pub async fn serve(
    shared: &Shared,
    mut stream: Stream,
    from: Foreign,
    generation: Generation,
) -> io::Result<()> {
    loop {
        let request = wire::receive_steadily(&mut stream, IDLE_MAX, true).await?;
        if shared.trust().keyring.generation != generation {
            // So the sender knows that its request had no effect.
            within(SILENCE_MAX, wire::send(&mut stream, &Response::Retry(None))).await?;
            return Err(not_of(from.node));
        }
        let response = match request {
            Request::TakeKeys(next, authority) => {
                rotation::receive(shared, from, next, &authority).await
            }
            Request::Leader(group) => leader(shared, group),
            Request::Nodes => nodes(shared),
            Request::Keepalive(counts) => shared.keepalives.answer(from, &counts),
            Request::Group(request) => answer(shared, &mut stream, Some(from), request).await?,
            _ => return Err(invalid("only a member may send this request")),
        };
        wire::send_steadily(&mut stream, &response, SILENCE_MAX).await?;
    }
}

/// Answers [`Request::Leader`]. The name of any node of group 0 is in every certificate, so the group is compared here.
pub fn leader(shared: &Shared, group: Incarnation) -> Response {
    let own = shared.profile.group.group;
    if group.group != own && (group.group != ANY_GROUP || own == 0) {
        Response::Refused("the node belongs to another group".to_owned())
    } else if shared.leading().is_some() {
        Response::Leader(shared.id())
    } else {
        Response::Retry(shared.other_leader())
    }
}

pub fn nodes(shared: &Shared) -> Response {
    let mut members = shared.shown_members();
    // Only the Raft log and `key_delivery` carry new keys.
    members.iter_mut().for_each(|m| m.record.offers.clear());
    Response::Nodes(members)
}

/// Passes a request to the control plane, and sends receipts until that has answered. So each side notices the loss of the
/// other, however long the request takes.
pub async fn answer(
    shared: &Shared,
    stream: &mut Stream,
    from: Option<Foreign>,
    request: Blob,
) -> io::Result<Response> {
    let mut answered = shared.host.answer(from, request.0.into());
    loop {
        // reason: it is a keepalive.
        match tokio::time::timeout(RECEIPT_EVERY, &mut answered).await {
            Ok(Ok(Some(answer))) => {
                let mut rest = Blob(answer.into());
                while rest.0.len() > ANSWER_PART_BYTES {
                    let part = Response::GroupPart(Blob(rest.0.split_to(ANSWER_PART_BYTES)));
                    wire::send_steadily(stream, &part, SILENCE_MAX).await?;
                }
                return Ok(Response::Group(rest));
            }
            Ok(Ok(None)) => return Ok(Response::Retry(shared.other_leader())),
            Ok(Err(_)) => return Err(io::ErrorKind::ConnectionAborted.into()),
            Err(_) => within(SILENCE_MAX, wire::send(stream, &Response::Receiving(0))).await?,
        }
    }
}

/// The newest generation of keys in the log, after a rotation that is beginning now.
async fn newest_logged(shared: &Shared) -> Generation {
    let _alone = shared.changing.lock().await;
    shared.metrics(|metrics| newest_in(&metrics.membership_config))
}

/// Answers a node that has the join token and wants to get into another group. If it begins that group, it is `node` there.
pub async fn place(
    shared: &Shared,
    secret: &[u8; 16],
    (group, node): (GroupId, NodeId),
    applicant: Applicant,
) -> io::Result<Response> {
    let (logged, trust) = (newest_logged(shared).await, shared.trust());
    if !trust.keyring.newest.admits(secret) {
        return Ok(Response::Refused("the join token is wrong".to_owned()));
    }
    if node == 0 {
        return Err(invalid("no node has the number 0"));
    }
    if shared.leading().is_none() || trust.keyring.generation < logged {
        return Ok(Response::Retry(shared.other_leader()));
    }
    let admission = shared.host.place(group, applicant).await;
    let is_replaced = newest_logged(shared).await > trust.keyring.generation;
    Ok(match admission {
        Some(Admission::JoinAt(all)) if !all.is_empty() => {
            // Each attempt gets another one, because some may be down.
            let at = usize::from(random::<1>()?[0]) % all.len();
            Response::Retry(Some((0, all[at].clone())))
        }
        // The group would begin with keys that were replaced meanwhile.
        Some(Admission::Found { .. }) if is_replaced => Response::Retry(None),
        Some(Admission::Found { generation, seeds }) => {
            let group = Incarnation { group, generation };
            let keyring = trust.keyring.for_group(group, node, seeds)?;
            let home = keyring.home.clone();
            Response::Founded(Box::new(keyring), home)
        }
        Some(Admission::Refused(why)) => Response::Refused(why),
        Some(Admission::JoinAt(_)) | None => Response::Retry(None),
    })
}
