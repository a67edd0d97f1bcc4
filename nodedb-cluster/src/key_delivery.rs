//! Carries new keys from group 0 to the other Raft groups (R11). [`crate::rotation`] replaces them within each group.
//!
//! Between groups only the newest authority counts. So from the moment that group 0 has new keys, it refuses every other
//! group until that has them too, and nobody with the old authority can change what the directory says about that group.
//!
//! 1. The leader of group 0 asks the voters that the directory lists who leads them. It uses the old keys, and knows each
//!    voter by its fingerprint.
//! 2. It sends the new authority to the node that a majority of them name. A node that its group has removed gets no
//!    majority, even if the directory still lists it.
//! 3. That node logs the authority in its own membership, and its polls report the new fingerprints.
//! 4. Group 0 keeps the old keys until the directory has the new fingerprints of a majority of each group.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::task::JoinHandle;

use crate::identity::{GroupId, Incarnation, fingerprint};
use crate::keyring::Tls;
use crate::shared::{ListedGroup, ListedNode, Shared, not_of};
use crate::types::NodeId;
use crate::version::Generation;
use crate::wire::{self, CONNECT_MAX, Foreign, Member, Purpose, Request, Response, Stream, within};

/// The generations that may wait for an absent member. Each makes the membership larger.
pub const OFFERS_MAX: usize = 4;
/// Pause between two attempts to deliver keys to a group.
const RETRY: Duration = Duration::from_millis(500);
/// How long a group may take to commit new keys.
const COMMIT_MAX: Duration = Duration::from_secs(5);
/// How long a rotation waits for the directory to show a recent change of a group's members, and the pause between two looks.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(4);
const REPORT_POLL: Duration = Duration::from_millis(200);

impl ListedNode {
    fn key_generation(&self) -> Option<Generation> {
        self.certificate.as_ref().map(|(generation, _)| *generation)
    }
}

impl ListedGroup {
    fn voters(&self) -> impl Iterator<Item = &ListedNode> {
        self.nodes.iter().filter(|node| node.is_voter)
    }

    /// The newest generation of keys that a majority of the voters has confirmed.
    fn key_generation(&self) -> Option<Generation> {
        let mut all = Vec::from_iter(self.voters().map(ListedNode::key_generation));
        all.sort_unstable_by(|a, b| b.cmp(a));
        *all.get(all.len() / 2)?
    }

    /// Whether the group waits for the keys of `generation`. One without fingerprints was founded after they were made.
    fn lacks(&self, generation: Generation) -> bool {
        self.key_generation().is_some_and(|own| own < generation)
    }
}

/// The oldest generation that this node's group must keep for the sake of other groups.
pub fn oldest_needed(shared: &Shared) -> Generation {
    if shared.profile.group.group != 0 {
        return Generation::MAX;
    }
    shared.host.other_groups().map_or(0, |groups| {
        let all = groups.iter().filter_map(ListedGroup::key_generation);
        all.min().unwrap_or(Generation::MAX)
    })
}

/// The groups that wait for the keys of `generation`. `None` if this node cannot tell.
pub fn waiting(shared: &Shared, generation: Generation) -> Option<Vec<GroupId>> {
    let groups = shared.host.other_groups()?;
    let behind = groups.iter().filter(|own| own.lacks(generation));
    Some(behind.map(|own| own.group.group).collect())
}

/// Says why a group could not get the keys that follow the generation `present`.
pub fn obstacle(listed: &ListedGroup, present: Generation) -> Option<String> {
    let group = listed.group.group;
    // It may have taken them without reporting it. Then the directory has no fingerprint that it still uses.
    if listed.key_generation() != Some(present) {
        return Some(format!(
            "group {group} has not confirmed its present keys; start it, recover it or remove it"
        ));
    }
    let is_far_behind = |node: &&ListedNode| {
        let missed = node.key_generation().map(|own| present.saturating_sub(own));
        missed.is_none_or(|missed| missed as usize >= OFFERS_MAX)
    };
    let node = listed.nodes.iter().find(is_far_behind)?.id;
    Some(format!(
        "node {node} of group {group} has not confirmed its present keys; start it or remove it"
    ))
}

/// Opens a connection to the node with this fingerprint.
async fn connect(
    shared: &Shared,
    tls: &Tls,
    to: Foreign,
    (address, expected): (&str, &str),
) -> io::Result<Stream> {
    let stream = (shared.dial_group_with(tls, to, address, Purpose::Requests)).await?;
    let shown = stream.get_ref().1.peer_certificates();
    let shown = shown.and_then(<[_]>::first).map(|own| fingerprint(own));
    if shown.as_deref() == Some(expected) {
        Ok(stream)
    } else {
        Err(not_of(to.node))
    }
}

/// Asks a node for the members of its group.
async fn ask_members(
    shared: &Shared,
    tls: &Tls,
    group: Incarnation,
    listed: &ListedNode,
) -> io::Result<Vec<Member>> {
    let node = listed.id;
    let (_, expected) = listed.certificate.as_ref().ok_or_else(|| not_of(node))?;
    let at = (listed.address.as_str(), expected.as_str());
    let mut stream = connect(shared, tls, Foreign { group, node }, at).await?;
    match wire::ask(&mut stream, &Request::Nodes).await? {
        Response::Nodes(members) => Ok(members),
        other => Err(other.unexpected()),
    }
}

/// Asks all listed voters of a group at once for its members.
fn ask_voters<'a>(
    shared: &'a Shared,
    tls: &'a Tls,
    listed: &'a ListedGroup,
) -> FuturesUnordered<impl Future<Output = io::Result<Vec<Member>>> + 'a> {
    let asked = FuturesUnordered::new();
    for voter in listed.voters() {
        let members = ask_members(shared, tls, listed.group, voter);
        asked.push(within(CONNECT_MAX, members));
    }
    asked
}

/// Returns whether a voter of the group knows a leader, and whether all such voters agree with the directory.
async fn compare(shared: &Shared, tls: &Tls, listed: &ListedGroup) -> (bool, bool) {
    let expected = BTreeSet::from_iter(listed.voters().map(|node| node.id));
    let (mut is_led, mut agrees) = (false, true);
    let mut answers = ask_voters(shared, tls, listed);
    while let Some(answer) = answers.next().await {
        let members = answer.unwrap_or_default();
        if members.iter().any(|member| member.is_leader) {
            let voters = members.iter().filter(|member| member.is_voter);
            agrees &= BTreeSet::from_iter(voters.map(|member| member.id)) == expected;
            is_led = true;
        }
    }
    (is_led, agrees)
}

/// Waits a moment until the directory has the present voters and fingerprints of the other groups. A rotation often follows
/// the removal of a node at once. Returns the groups that have a leader.
pub async fn wait_for_reports(shared: &Shared) -> Vec<GroupId> {
    let began = Instant::now();
    loop {
        let (trust, groups) = (shared.trust(), shared.host.other_groups());
        let (tls, groups) = (&trust.tls[0], groups.unwrap_or_default());
        let mut compared = Vec::new();
        for listed in &groups {
            compared.push(compare(shared, tls, listed));
        }
        let (mut led, mut is_current) = (Vec::new(), true);
        for ((is_led, agrees), listed) in join_all(compared).await.into_iter().zip(&groups) {
            led.extend(is_led.then_some(listed.group.group));
            is_current &= agrees && obstacle(listed, tls.generation).is_none();
        }
        if is_current || began.elapsed() >= REPORT_WAIT_MAX {
            return led;
        }
        // reason: a group reports its members once a second.
        tokio::time::sleep(REPORT_POLL).await;
    }
}

/// Opens a connection to the node that a majority of a group's listed voters name as their leader.
async fn connect_to_leader(shared: &Shared, tls: &Tls, listed: &ListedGroup) -> io::Result<Stream> {
    let (group, voters) = (listed.group, listed.voters().count());
    let mut named = BTreeMap::<(NodeId, String), Vec<String>>::new();
    let mut answers = ask_voters(shared, tls, listed);
    while let Some(answer) = answers.next().await {
        let mut members = answer.unwrap_or_default().into_iter();
        let Some(mut leader) = members.find(|member| member.is_leader) else {
            continue;
        };
        let Some(expected) = leader.record.certificates.remove(&tls.generation) else {
            continue;
        };
        let node = leader.id;
        let addresses = named.entry((node, expected.clone())).or_default();
        addresses.push(leader.record.address);
        if addresses.len() * 2 > voters {
            // One of the voters may have given a wrong address.
            for address in addresses.iter().rev() {
                let at = (address.as_str(), expected.as_str());
                if let Ok(stream) = connect(shared, tls, Foreign { group, node }, at).await {
                    return Ok(stream);
                }
            }
        }
    }
    Err(io::Error::other("no majority of its voters names a leader"))
}

/// Makes one attempt to give a group this node's newest keys.
async fn deliver(shared: &Shared, listed: &ListedGroup) -> io::Result<()> {
    let (trust, has) = (shared.trust(), listed.key_generation());
    let tls = trust.tls.iter().find(|tls| Some(tls.generation) == has);
    let tls =
        tls.ok_or_else(|| io::Error::other("group 0 no longer has the keys of this group"))?;
    assert!(
        tls.generation < trust.keyring.generation,
        "only a group that is behind gets keys"
    );
    let mut stream = connect_to_leader(shared, tls, listed).await?;
    let authority = Box::new(trust.keyring.newest.without_node());
    let request = Request::TakeKeys(trust.keyring.generation, authority);
    match within(COMMIT_MAX, wire::ask(&mut stream, &request)).await? {
        Response::Done => Ok(()),
        other => Err(other.unexpected()),
    }
}

/// The groups to which this node must deliver its newest keys.
fn due(shared: &Shared) -> Vec<ListedGroup> {
    let (mut groups, trust) = (shared.host.other_groups(), shared.trust());
    groups.take_if(|_| shared.leading().is_none());
    let mut groups = groups.unwrap_or_default();
    groups.retain(|listed| listed.lacks(trust.keyring.generation));
    groups
}

/// Repeats the delivery to one group for as long as it is due. That may last into the next rotation.
async fn keep_delivering(shared: Arc<Shared>, group: GroupId) {
    let mut tried_with = None;
    let is_wanted = |own: &ListedGroup| own.group.group == group;
    while let Some(listed) = due(&shared).into_iter().find(is_wanted) {
        match deliver(&shared, &listed).await {
            Ok(()) => tracing::info!(group, "a group has taken the new keys"),
            Err(error) if tried_with != listed.key_generation() => {
                tracing::warn!(group, "a group has not taken the new keys yet: {error}")
            }
            // Also a group that has the new keys refuses the old ones.
            Err(_) => {}
        }
        tried_with = listed.key_generation();
        // reason: the group is away, or reports its new fingerprints in a moment.
        tokio::time::sleep(RETRY).await;
    }
}

/// Runs on each node of group 0, and delivers new keys while that node leads. Each group has its own task, so a group that
/// is away delays no other.
pub async fn run(shared: Arc<Shared>) {
    let mut trust = shared.trust.subscribe();
    let mut deliveries = BTreeMap::<GroupId, JoinHandle<()>>::new();
    loop {
        let has_older = trust.wait_for(|own| own.tls.len() > 1).await.is_ok();
        assert!(has_older, "this task keeps the sender");
        deliveries.retain(|_, task| !task.is_finished());
        for group in due(&shared).iter().map(|listed| listed.group.group) {
            let start = || tokio::spawn(keep_delivering(shared.clone(), group));
            deliveries.entry(group).or_insert_with(start);
        }
        // reason: this node may be elected later, and another group may become due.
        let _ = tokio::time::timeout(RETRY, trust.changed()).await;
    }
}
