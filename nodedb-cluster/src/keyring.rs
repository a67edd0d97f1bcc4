//! The generations of a cluster's keys, and which certificates a node accepts (R11).
//!
//! A **generation** is a certificate authority with a join secret. Each node issues its own certificate from it. The
//! membership in the Raft log has the fingerprints of these certificates, and carries a new generation to the nodes:
//!
//! 1. The leader logs the new authority in the membership.
//! 2. A node that sees it committed issues a certificate, stores both, and reports the fingerprint.
//! 3. The leader logs that fingerprint. When every member has one, it takes the authority and all older fingerprints out.
//! 4. Each node discards the generations that no member needs.
//!
//! A removed node has kept the older authorities. So from step 2 on, these vouch for nobody: a certificate of an older
//! generation counts only if the membership has its fingerprint. A member that is down therefore weakens nothing.
//!
//! Step 4 reaches all connections at once, and a lease is shorter than a few handshakes. So the members' open connections
//! last for [`RETIRED_GRACE`], in which the nodes replace them.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nodedb_encryption::Key;
use serde::{Deserialize, Serialize};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ServerConfig;

use crate::identity::{FILE, Identity, Incarnation, read_sealed, write_sealed};
use crate::types::{Members, NodeId, decode, encode, invalid};
use crate::version::{Generation, NodeRecord, Offer};

/// The generation with which a cluster begins.
pub const FIRST_GENERATION: Generation = 1;
/// How long an open connection of a member outlasts the retirement of its certificate.
const RETIRED_GRACE: Duration = Duration::from_secs(20);

/// The contents of the file `identity`. It begins with an [`Identity`], which is all that cluster version 5 has there.
#[derive(Clone, Serialize, Deserialize)]
pub struct Keyring {
    pub newest: Identity,
    pub generation: Generation,
    /// The older generations that some member may still use, oldest first.
    older: Vec<(Generation, Identity)>,
    /// Memberships before this index belong to the cluster from which `ndb cluster recover` has made this one.
    since: u64,
    /// The membership that has changed the keyring last. A start may know only an earlier one, without the fingerprints of
    /// the members that still have older keys.
    followed: Members,
    /// The file has it after the other fields, unless the node is in the first generation of group 0.
    #[serde(skip)]
    pub home: Home,
}

/// The group of a node, and the addresses that it needs before it has a catalog.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Home {
    pub group: Incarnation,
    /// The nodes of group 0 when this group was founded. For group 0, nodes of other groups.
    pub seeds: Vec<String>,
    /// The member that has admitted this node. The address of `--join` may be in another group.
    pub contact: Option<String>,
    /// Whether this group 0 was recovered without another group, so that its own directory is the newest.
    pub keeps_directory: bool,
}

impl Keyring {
    /// The keys of a cluster that begins with the Raft entry `since`.
    pub fn first(identity: Identity, since: u64) -> Keyring {
        Keyring {
            newest: identity,
            generation: FIRST_GENERATION,
            older: Vec::new(),
            since,
            followed: Members::default(),
            home: Home::default(),
        }
    }

    /// Issues the keys of a node that begins another group of this cluster. Its first membership is the Raft entry 1.
    pub fn for_group(
        &self,
        group: Incarnation,
        node: NodeId,
        seeds: Vec<String>,
    ) -> io::Result<Keyring> {
        assert!(node > 0, "the number 0 stands for any node");
        let home = Home {
            group,
            seeds,
            ..Home::default()
        };
        let first = Keyring {
            generation: self.generation,
            ..Keyring::first(self.newest.clone(), 0)
        };
        first.at_home(home).issue(node)
    }

    /// Adds what the encoding of a keyring leaves out.
    pub fn at_home(mut self, home: Home) -> Keyring {
        let older = self.older.iter_mut().map(|(_, identity)| identity);
        for identity in older.chain([&mut self.newest]) {
            identity.group = home.group;
        }
        Keyring { home, ..self }
    }

    /// Makes the keyring ignore the memberships before the Raft entry `since`.
    pub fn beginning_at(self, since: u64) -> Keyring {
        Keyring { since, ..self }
    }

    pub fn read(dir: &Path, key: Option<&Key>) -> io::Result<Keyring> {
        let path = dir.join(FILE);
        if let Ok((keyring, home)) = read_sealed::<(Keyring, Home)>(&path, key) {
            return Ok(keyring.at_home(home));
        }
        read_sealed(&path, key).or_else(|_| Ok(Keyring::first(read_sealed(&path, key)?, 0)))
    }

    pub fn write(&self, dir: &Path, key: Option<&Key>) -> io::Result<()> {
        if self.home.group == Incarnation::default() {
            write_sealed(&dir.join(FILE), key, self)
        } else {
            write_sealed(&dir.join(FILE), key, &(self, &self.home))
        }
    }

    /// All generations, newest first.
    fn all(&self) -> impl Iterator<Item = (Generation, &Identity)> {
        let older = self.older.iter().rev();
        let older = older.map(|(generation, identity)| (*generation, identity));
        std::iter::once((self.generation, &self.newest)).chain(older)
    }

    /// The fingerprint of this node's certificate in each generation.
    pub fn fingerprints(&self) -> BTreeMap<Generation, String> {
        let all = self.all();
        all.map(|(generation, own)| (generation, own.fingerprint()))
            .collect()
    }

    /// Issues the keys of a new node. It gets all generations, so that it can reach a member that has missed the newest.
    pub fn issue(&self, node: NodeId) -> io::Result<Keyring> {
        let mut issued = self.clone();
        issued.newest = self.newest.issue(node)?;
        for (_, identity) in &mut issued.older {
            *identity = identity.issue(node)?;
        }
        Ok(issued)
    }

    fn applies_to(&self, members: &Members) -> bool {
        members.log_id().is_some_and(|id| id.index >= self.since)
    }

    /// Returns the keyring that a committed membership calls for, or `None` if that is this one.
    pub fn following(&self, members: &Members) -> io::Result<Option<Keyring>> {
        if !self.applies_to(members) {
            return Ok(None);
        }
        let records = || members.nodes().map(|(_, record)| record);
        let offers: BTreeMap<_, _> = records().flat_map(|record| &record.offers).collect();
        let mut next = self.clone();
        next.followed = members.clone();
        for (&generation, offer) in offers {
            if generation > next.generation {
                let authority = URL_SAFE_NO_PAD.decode(&offer.0).map_err(invalid)?;
                let mut authority = decode::<Identity>(&authority)?;
                authority.group = self.home.group;
                let own = authority.issue(self.newest.node)?;
                let before = std::mem::replace(&mut next.newest, own);
                next.older.push((next.generation, before));
                next.generation = generation;
            }
        }
        let oldest = oldest_in_use(records()).min(oldest_replaced(records()));
        next.older.retain(|(generation, _)| *generation >= oldest);
        assert!(
            next.older.iter().all(|(older, _)| *older < next.generation),
            "generations only rise"
        );
        let has_changed =
            (next.generation, next.older.len()) != (self.generation, self.older.len());
        Ok(has_changed.then_some(next))
    }

    /// Fails if the membership knows a certificate of this node that the keyring lacks. No member would accept this one.
    pub fn check(&self, members: &Members) -> io::Result<()> {
        let own = members.get_node(&self.newest.node);
        let logged = own.and_then(|own| own.certificates.last_key_value());
        let Some((generation, logged)) = logged.filter(|_| self.applies_to(members)) else {
            return Ok(());
        };
        let is_held = match self.fingerprints().get(generation) {
            Some(own) => own == logged,
            None => *generation < self.generation,
        };
        if is_held {
            Ok(())
        } else {
            Err(invalid(format!(
                "raft/{FILE} lacks this node's certificate of key generation {generation}"
            )))
        }
    }
}

/// Encodes a new authority for the membership.
pub fn offer(authority: &Identity) -> Offer {
    Offer(URL_SAFE_NO_PAD.encode(encode(authority, Vec::new())))
}

/// The oldest generation that is the newest one of some member.
fn oldest_in_use<'a>(records: impl Iterator<Item = &'a NodeRecord>) -> Generation {
    let own = records.map(|record| record.key_generation().unwrap_or(FIRST_GENERATION));
    own.min().unwrap_or(FIRST_GENERATION)
}

/// The oldest generation whose successor is still offered. Group 0 offers one until the other groups have it too.
fn oldest_replaced<'a>(records: impl Iterator<Item = &'a NodeRecord>) -> Generation {
    let offered = records.flat_map(|record| record.offers.keys()).min();
    offered.map_or(Generation::MAX, |offered| offered.saturating_sub(1))
}

/// The newest generation that a membership has or offers.
pub fn newest_in(members: &Members) -> Generation {
    let records = members.nodes().map(|(_, record)| record);
    let all = records.flat_map(|record| record.certificates.keys().chain(record.offers.keys()));
    all.copied().fold(FIRST_GENERATION, Generation::max)
}

/// Adds the fingerprints that the members have reported to their records, and takes out what no member needs any more.
/// A fingerprint is never replaced. Other groups still have the generation `needed`.
pub fn settle(
    records: &mut BTreeMap<NodeId, NodeRecord>,
    needed: Generation,
    reported: impl Fn(NodeId) -> BTreeMap<Generation, String>,
) {
    for (node, record) in records.iter_mut() {
        for (generation, fingerprint) in reported(*node) {
            record.certificates.entry(generation).or_insert(fingerprint);
        }
    }
    let needed = needed.max(oldest_replaced(records.values()));
    let oldest = oldest_in_use(records.values()).min(needed);
    for record in records.values_mut() {
        record.certificates.retain(|known, _| *known >= oldest);
        record.offers.retain(|offered, _| *offered > oldest);
    }
}

/// What the other end of a connection has proved in the TLS handshake.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    pub node: NodeId,
    pub generation: Generation,
    pub fingerprint: String,
}

/// The TLS settings of one generation.
pub struct Tls {
    pub generation: Generation,
    pub connector: TlsConnector,
    pub server: Arc<ServerConfig>,
}

/// A node's keys together with the committed membership that they follow.
pub struct Trust {
    pub keyring: Keyring,
    /// For each generation, newest first.
    pub tls: Vec<Tls>,
    members: Arc<Members>,
    /// The members' certificates that were retired a moment ago, each with the end of its grace.
    retired: Vec<(Credential, Instant)>,
}

impl Trust {
    pub fn new(keyring: Keyring, members: Arc<Members>) -> io::Result<Trust> {
        let tls = |(generation, own): (Generation, &Identity)| {
            Ok(Tls {
                generation,
                connector: own.connector(generation)?,
                server: own.server()?,
            })
        };
        let tls = keyring.all().map(tls).collect::<io::Result<Vec<Tls>>>()?;
        let is_newest =
            keyring.applies_to(&members) && members.log_id() >= keyring.followed.log_id();
        let members = if is_newest {
            members
        } else {
            Arc::new(keyring.followed.clone())
        };
        Ok(Trust {
            keyring,
            tls,
            members,
            retired: Vec::new(),
        })
    }

    /// Notes which certificates of the remaining members `before` has accepted, and this no longer does.
    pub fn after(mut self, before: &Trust, now: Instant) -> Trust {
        let mut retired = before.retired.clone();
        for (&node, record) in before.members.nodes() {
            for (generation, fingerprint) in record.certificates.clone() {
                let known = Credential {
                    node,
                    generation,
                    fingerprint,
                };
                if before.accepts(&known) && !self.accepts(&known) {
                    retired.push((known, now + RETIRED_GRACE));
                }
            }
        }
        retired.retain(|(known, end)| now < *end && self.members.get_node(&known.node).is_some());
        self.retired = retired;
        self
    }

    /// The settings in the order in which to try them with a node: the generation that it has confirmed, and then the others.
    pub fn tls_for(&self, node: NodeId) -> Vec<&Tls> {
        let record = self.members.get_node(&node);
        let confirmed = record.and_then(NodeRecord::key_generation);
        let mut all: Vec<&Tls> = self.tls.iter().collect();
        all.sort_by_key(|tls| Some(tls.generation) != confirmed);
        all
    }

    /// The oldest generation that is not retired.
    pub fn oldest_generation(&self) -> Generation {
        let oldest = self.tls.last().expect("a keyring has a generation");
        oldest.generation
    }

    /// Whether a connection that was opened with this certificate may still be used.
    pub fn keeps(&self, shown: &Credential, now: Instant) -> bool {
        let has_grace = |(known, end): &(Credential, Instant)| known == shown && now < *end;
        self.accepts(shown) || self.retired.iter().any(has_grace)
    }

    /// Whether a certificate, which its generation's authority has signed, proves that its holder is the node that it names.
    pub fn accepts(&self, shown: &Credential) -> bool {
        let record = self.members.get_node(&shown.node);
        let logged = record.and_then(|record| record.certificates.get(&shown.generation));
        let is_held = self
            .tls
            .iter()
            .any(|tls| tls.generation == shown.generation);
        match logged {
            Some(fingerprint) => is_held && *fingerprint == shown.fingerprint,
            // It may have joined, or taken these keys, after the last membership that this node has.
            None => shown.generation == self.keyring.generation,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{LeaderId, LogId};

    fn membership(records: &BTreeMap<NodeId, NodeRecord>) -> Arc<Members> {
        // As a node reads them from the log.
        let read = |(id, record): (&NodeId, &NodeRecord)| {
            (*id, NodeRecord::from(String::from(record.clone())))
        };
        let nodes: BTreeMap<_, _> = records.iter().map(read).collect();
        let members = openraft::Membership::new(vec![records.keys().copied().collect()], nodes);
        let leader = LeaderId {
            term: 1,
            node_id: 1,
        };
        let log_id = Some(LogId::new(leader, 9));
        Arc::new(Members::new(log_id, members.expect("members")))
    }

    fn shown(keyring: &Keyring, generation: Generation) -> Credential {
        Credential {
            node: keyring.newest.node,
            generation,
            fingerprint: keyring.fingerprints()[&generation].clone(),
        }
    }

    #[test]
    fn an_old_authority_vouches_for_nobody_while_a_member_is_away() {
        let first = Keyring::first(Identity::create(1).expect("keys"), 0);
        let [away, removed] = [2, 3].map(|node| first.issue(node).expect("keys"));
        let record = NodeRecord {
            version: crate::version::KEY_ROTATION,
            ..NodeRecord::default()
        };
        let mut records = BTreeMap::from([(1, record.clone()), (2, record)]);
        let report = |records: &mut BTreeMap<NodeId, NodeRecord>, all: [&Keyring; 2]| {
            settle(records, Generation::MAX, |node| {
                all[node as usize - 1].fingerprints()
            });
            membership(records)
        };
        report(&mut records, [&first, &away]);
        let authority = Identity::authority(first.newest.cluster).expect("keys");
        for record in records.values_mut() {
            record.offers.insert(2, offer(&authority));
        }
        let follow = |keyring: &Keyring, members: &Members| {
            keyring.following(members).expect("keys").expect("a change")
        };
        let rotated = follow(&first, &membership(&records));
        assert_ne!(rotated.newest.token(), first.newest.token());
        let members = report(&mut records, [&rotated, &away]);
        assert!(rotated.following(&members).expect("keys").is_none());
        assert!(rotated.check(&members).is_ok() && first.check(&members).is_err());

        let trust = Trust::new(rotated.clone(), members.clone()).expect("keys");
        assert!(trust.accepts(&shown(&away, 1)));
        let restarted = Trust::new(rotated.clone(), Arc::default()).expect("keys");
        assert!(restarted.accepts(&shown(&away, 1)));
        for node in [1, 2, 3, 99] {
            let minted = removed.issue(node).expect("keys");
            assert!(!trust.accepts(&shown(&minted, 1)), "node {node}");
        }
        let back = follow(&away, &members);
        assert_eq!(back.newest.token(), rotated.newest.token());
        assert!(trust.accepts(&shown(&back, 2)));

        let members = report(&mut records, [&rotated, &back]);
        assert!(records.values().all(|record| record.offers.is_empty()));
        let (now, before) = (Instant::now(), trust);
        let trust = Trust::new(follow(&rotated, &members), members).expect("keys");
        let trust = trust.after(&before, now);
        assert_eq!(trust.tls.len(), 1);
        assert!(trust.keeps(&shown(&away, 1), now) && !trust.keeps(&shown(&removed, 1), now));
        assert!(!trust.keeps(&shown(&away, 1), now + RETIRED_GRACE));
        assert!(trust.accepts(&shown(&back, 2)) && !trust.accepts(&shown(&away, 1)));
    }
}
