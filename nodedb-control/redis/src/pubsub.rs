//! Publish and subscribe. Messages are held in memory and delivered at most once.
//!
//! Each subscriber has a mailbox. A publisher appends to the mailboxes and never waits: a subscriber that falls too far
//! behind is disconnected. Channels belong to no database. The privileges on database 0 apply to them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::budget::process;
use nodedb_types::Result;
use nodedb_types::limits::BACKLOG_SHARE_OF_PROCESS;
use tokio::sync::Notify;

use super::connection::Client;
use super::memory::Held;
use super::reply::{Reply, Version};
use super::server::unknown_part;
use super::shared::{Shared, locked};
use super::words::{is, matches};

/// The names of the pub/sub commands, each with its arity (the number of arguments, including the name).
pub const COMMANDS: &[(&str, i32)] = &[
    ("psubscribe", -2),
    ("publish", 3),
    ("pubsub", -2),
    ("punsubscribe", -1),
    ("spublish", 3),
    ("ssubscribe", -2),
    ("subscribe", -2),
    ("sunsubscribe", -1),
    ("unsubscribe", -1),
];

/// Unsent bytes of one subscriber, as in Redis. Beyond it the subscriber is disconnected.
const BACKLOG_BYTES_MAX: usize = 32 << 20;
/// Unsent bytes of all subscribers, if the server has much memory. Beyond it the limit of each is [`SMALL_BACKLOG_BYTES_MAX`].
const BACKLOGS_BYTES_MAX: usize = 256 << 20;
const SMALL_BACKLOG_BYTES_MAX: usize = 256 << 10;
/// Bytes of a channel or pattern. This bounds the time of one match.
const NAME_BYTES_MAX: usize = 1024;
/// Channels and patterns of one connection.
const SUBSCRIPTIONS_MAX: usize = 16_384;
/// Messages that wait for the end of one `MULTI`, counted for each receiver.
const UNSENT_MAX: usize = 65_536;
/// Memory of a subscription beside its name, bytes.
const SUBSCRIPTION_BYTES: usize = 512;
/// Steps of matching, at worst, after which a command lets other connections run.
const MATCH_STEPS_MAX: usize = 1 << 20;

/// The kinds of subscriptions, as positions in arrays of three. Shard channels have names of their own, and match no pattern.
const CHANNELS: usize = 0;
const PATTERNS: usize = 1;
const SHARD_CHANNELS: usize = 2;

/// The mailboxes of each channel or pattern, by the subscriber's number.
type Subscribers = BTreeMap<Bytes, BTreeMap<u64, Arc<Mailbox>>>;

/// The registry of all Redis pub/sub subscriptions on a node.
#[derive(Default)]
pub struct Broker {
    /// Copied on write, so that patterns are matched without the lock.
    subscribers: Mutex<[Arc<Subscribers>; 3]>,
    last_number: AtomicU64,
    backlog_bytes: AtomicUsize,
}

struct Message {
    /// The kind of the subscription that it is for.
    kind: usize,
    /// The pattern that matched; `None` for a subscription to the channel itself.
    pattern: Option<Bytes>,
    channel: Bytes,
    payload: Bytes,
    /// For a keyspace notification, the database that the subscriber must be allowed to read.
    database: Option<usize>,
}

#[derive(Default)]
struct Mailbox {
    backlog: Mutex<Backlog>,
    arrived: Notify,
}

#[derive(Default)]
struct Backlog {
    messages: VecDeque<Message>,
    bytes: usize,
    is_closed: bool,
}

/// A published Redis message, addressed to one subscriber. A message that is published inside `MULTI` is delivered after
/// the commit.
pub struct Delivery(Arc<Mailbox>, Message);

/// The Redis pub/sub subscriptions of one connection. Dropping this value ends them.
pub struct Subscriber {
    broker: Arc<Broker>,
    number: u64,
    mailbox: Arc<Mailbox>,
    names: [BTreeSet<Bytes>; 3],
    /// The longest name so far, bytes, and the charge for as many of these as there were at the last subscription.
    memory: (usize, Option<Charge>),
}

impl Message {
    fn bytes(&self) -> usize {
        size_of::<Message>() + self.channel.len() + self.payload.len()
    }
}

impl Broker {
    pub fn deliver(&self, deliveries: Vec<Delivery>) {
        for Delivery(mailbox, message) in deliveries {
            let mut backlog = locked(&mailbox.backlog);
            let of_all = process::part(
                BACKLOG_SHARE_OF_PROCESS,
                BACKLOG_BYTES_MAX..=BACKLOGS_BYTES_MAX,
            );
            let most = if self.backlog_bytes.load(Ordering::Relaxed) > of_all {
                SMALL_BACKLOG_BYTES_MAX
            } else {
                BACKLOG_BYTES_MAX
            };
            if backlog.is_closed || backlog.bytes > most {
                self.close(&mut backlog);
            } else {
                let bytes = message.bytes();
                self.backlog_bytes.fetch_add(bytes, Ordering::Relaxed);
                backlog.bytes += bytes;
                backlog.messages.push_back(message);
            }
            mailbox.arrived.notify_one();
        }
    }

    fn close(&self, backlog: &mut Backlog) {
        let bytes = std::mem::take(&mut backlog.bytes);
        self.backlog_bytes.fetch_sub(bytes, Ordering::Relaxed);
        backlog.messages = VecDeque::new();
        backlog.is_closed = true;
    }

    fn snapshot(&self, kind: usize) -> Arc<Subscribers> {
        locked(&self.subscribers)[kind].clone()
    }

    /// Addresses a keyspace notification about a key of `database`.
    pub async fn address_event(
        &self,
        database: usize,
        channel: &[u8],
        payload: &[u8],
    ) -> Vec<Delivery> {
        let mut all = self.address(CHANNELS, channel, payload).await;
        for Delivery(_, message) in &mut all {
            message.database = Some(database);
        }
        all
    }

    async fn address(&self, kind: usize, channel: &[u8], payload: &[u8]) -> Vec<Delivery> {
        // A slice would keep the whole buffer of the request alive.
        let [channel, payload] = [channel, payload].map(Bytes::copy_from_slice);
        let to = |mailbox: &Arc<Mailbox>, pattern: Option<&Bytes>| {
            let message = Message {
                kind: if pattern.is_some() { PATTERNS } else { kind },
                pattern: pattern.cloned(),
                channel: channel.clone(),
                payload: payload.clone(),
                database: None,
            };
            Delivery(mailbox.clone(), message)
        };
        let mut deliveries = Vec::new();
        if let Some(mailboxes) = locked(&self.subscribers)[kind].get(&channel) {
            deliveries.extend(mailboxes.values().map(|mailbox| to(mailbox, None)));
        }
        if kind == SHARD_CHANNELS {
            return deliveries;
        }
        let mut steps = 0;
        for (pattern, mailboxes) in self.snapshot(PATTERNS).iter() {
            if matches_in_turns(pattern, &channel, &mut steps).await {
                deliveries.extend(mailboxes.values().map(|mailbox| to(mailbox, Some(pattern))));
            }
        }
        deliveries
    }
}

async fn matches_in_turns(pattern: &[u8], channel: &[u8], steps: &mut usize) -> bool {
    *steps += (pattern.len() + 1) * (channel.len() + 1);
    if *steps > MATCH_STEPS_MAX {
        *steps = 0;
        tokio::task::yield_now().await;
    }
    matches(pattern, channel)
}

impl Subscriber {
    fn new(broker: &Arc<Broker>) -> Subscriber {
        Subscriber {
            broker: broker.clone(),
            number: broker.last_number.fetch_add(1, Ordering::Relaxed),
            mailbox: Arc::default(),
            names: Default::default(),
            memory: (0, None),
        }
    }

    fn count(&self) -> usize {
        self.names.iter().map(BTreeSet::len).sum()
    }

    /// Returns the numbers of its channels, patterns and shard channels.
    pub fn counts(&self) -> [usize; 3] {
        self.names.each_ref().map(BTreeSet::len)
    }

    /// The number that confirms a change of a subscription of this kind. Shard channels are counted apart.
    fn confirmed_count(&self, kind: usize) -> usize {
        let [channels, patterns, shard_channels] = self.counts();
        if kind == SHARD_CHANNELS {
            shard_channels
        } else {
            channels + patterns
        }
    }

    fn add(&mut self, kind: usize, name: &[u8]) {
        let name = Bytes::copy_from_slice(name);
        self.names[kind].insert(name.clone());
        let mut all = locked(&self.broker.subscribers);
        let mailboxes = Arc::make_mut(&mut all[kind]).entry(name).or_default();
        mailboxes.insert(self.number, self.mailbox.clone());
    }

    fn remove(&mut self, kind: usize, name: &Bytes) {
        self.names[kind].remove(name);
        let mut all = locked(&self.broker.subscribers);
        let all = Arc::make_mut(&mut all[kind]);
        if let Some(mailboxes) = all.get_mut(name) {
            mailboxes.remove(&self.number);
            if mailboxes.is_empty() {
                all.remove(name);
            }
        }
    }

    /// Waits until a Redis pub/sub message may be ready for this subscriber. It can also wake when there is none.
    pub async fn arrived(&self) {
        self.mailbox.arrived.notified().await;
    }

    /// Encodes messages until `out` has `bytes_max`. Returns false if the subscriber has fallen too far behind.
    /// `may_read` tells whether it may see the keys of a database.
    fn take(
        &self,
        version: Version,
        out: &mut Vec<u8>,
        bytes_max: usize,
        mut may_read: impl FnMut(usize) -> bool,
    ) -> bool {
        let mut backlog = locked(&self.mailbox.backlog);
        while out.len() < bytes_max
            && let Some(message) = backlog.messages.pop_front()
        {
            backlog.bytes -= message.bytes();
            let total = &self.broker.backlog_bytes;
            total.fetch_sub(message.bytes(), Ordering::Relaxed);
            let name = message.pattern.as_ref().unwrap_or(&message.channel);
            let label = ["message", "pmessage", "smessage"][message.kind];
            if self.names[message.kind].contains(name) && message.database.is_none_or(&mut may_read)
            {
                let parts = message.pattern.iter();
                let parts = parts.chain([&message.channel, &message.payload]);
                let parts = parts.map(|part| Reply::Bulk(part.to_vec()));
                let parts = std::iter::once(Reply::text(label)).chain(parts);
                Reply::Push(parts.collect()).encode(version, out);
            }
        }
        if !backlog.messages.is_empty() {
            self.mailbox.arrived.notify_one();
        }
        !backlog.is_closed
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        for kind in [CHANNELS, PATTERNS, SHARD_CHANNELS] {
            for name in std::mem::take(&mut self.names[kind]) {
                self.remove(kind, &name);
            }
        }
        self.broker.close(&mut locked(&self.mailbox.backlog));
    }
}

/// Appends a subscriber's pending pub/sub messages to `out`, until `out` holds `bytes_max` bytes. Closes the connection if
/// the client has fallen too far behind or has lost its privileges.
pub fn receive(client: &mut Client, out: &mut Vec<u8>, bytes_max: usize) {
    if client.subscriber.is_none() {
        return;
    }
    let is_allowed = matches!(client.channel_privilege(false), Ok(true));
    let (session, databases, version) = (&client.session, &mut client.databases, client.version);
    let may_read = |database: usize| {
        let tables = session.as_ref().map(|own| databases.tables(own, database));
        matches!(tables, Some(Ok(Some(tables))) if tables.check(false).is_ok())
    };
    let take = |own: &Subscriber| own.take(version, out, bytes_max, may_read);
    if !is_allowed || !client.subscriber.as_ref().is_some_and(take) {
        client.close();
    }
}

/// Whether `name` is a Redis command that starts or ends pub/sub subscriptions, such as `SUBSCRIBE`.
pub fn changes_subscriptions(name: &[u8]) -> bool {
    let mut all = COMMANDS
        .iter()
        .filter(|(own, _)| own.ends_with("subscribe"));
    all.any(|(own, _)| is(name, own))
}

/// Returns an error reply if the client is a RESP2 subscriber and may not use the command `name`. Such a client could not
/// tell the command's reply from a published message.
pub fn refusal(client: &Client, name: &[u8]) -> Option<Reply> {
    let is_allowed = !client.is_only_subscriber()
        || changes_subscriptions(name)
        || ["ping", "quit", "reset"].iter().any(|own| is(name, own));
    (!is_allowed).then(|| {
        let name = String::from_utf8_lossy(name).to_lowercase();
        Reply::error(format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
        ))
    })
}

/// Runs a Redis pub/sub command, such as `PUBLISH` or `SUBSCRIBE`, and returns its reply. `name` is the command name in
/// lower case, and `words` is the whole request.
pub async fn answer(client: &mut Client, name: &[u8], words: &[Bytes]) -> Result<Reply> {
    let kind = match name {
        b"psubscribe" | b"punsubscribe" => PATTERNS,
        b"spublish" | b"ssubscribe" | b"sunsubscribe" => SHARD_CHANNELS,
        _ => CHANNELS,
    };
    if name.ends_with(b"unsubscribe") {
        return Ok(unsubscribe(client, name, kind, &words[1..]));
    }
    let publishes = name.ends_with(b"publish");
    if !client.channel_privilege(publishes)? {
        client.make_tables_of(0).await?;
        client.channel_privilege(publishes)?;
    }
    let names = if publishes { &words[1..2] } else { &words[1..] };
    if names.iter().any(|name| name.len() > NAME_BYTES_MAX) {
        let text = "ERR the channel or pattern is too long, the limit is 1024 bytes";
        return Ok(Reply::error(text));
    }
    let broker = Shared::of(&client.worker.node).broker.clone();
    Ok(match name {
        b"publish" | b"spublish" => {
            let deliveries = broker.address(kind, &words[1], &words[2]).await;
            let count = deliveries.len();
            if !client.is_in_transaction() {
                broker.deliver(deliveries);
            } else if client.deferred.messages.len() + count > UNSENT_MAX {
                return Ok(Reply::error("ERR too many messages in one transaction"));
            } else {
                // A script can publish much more than it has sent.
                client.hold_more(Held::Transaction, count.min(1) * words[2].len())?;
                client.deferred.messages.extend(deliveries);
            }
            Reply::Integer(count as i64)
        }
        b"pubsub" => inspect(&broker, words).await,
        _ => subscribe(client, &broker, name, kind, names),
    })
}

fn confirmation(command: &[u8], name: Option<&Bytes>, count: usize) -> Reply {
    Reply::Push(vec![
        Reply::Bulk(command.to_vec()),
        name.map_or(Reply::Null, |name| Reply::Bulk(name.to_vec())),
        Reply::Integer(count as i64),
    ])
}

fn subscribe(
    client: &mut Client,
    broker: &Arc<Broker>,
    command: &[u8],
    kind: usize,
    names: &[Bytes],
) -> Reply {
    if client.subscriber.as_ref().map_or(0, Subscriber::count) + names.len() > SUBSCRIPTIONS_MAX {
        return Reply::error("ERR too many subscriptions, the limit is 16384");
    }
    let known = client
        .subscriber
        .as_ref()
        .map(|own| (own.count(), own.memory.0));
    let (count, longest) = known.unwrap_or_default();
    let longest = names.iter().map(Bytes::len).fold(longest, usize::max);
    let bytes = (count + names.len()) * (longest + SUBSCRIPTION_BYTES);
    let Some(Ok(memory)) = client.session.as_ref().map(|session| session.keep(bytes)) else {
        return Reply::error("OOM there is no memory for more subscriptions");
    };
    let (version, mut out) = (client.version(), Vec::new());
    let own = client
        .subscriber
        .get_or_insert_with(|| Subscriber::new(broker));
    own.memory = (longest, Some(memory));
    for name in names {
        own.add(kind, name);
        confirmation(command, Some(name), own.confirmed_count(kind)).encode(version, &mut out);
    }
    Reply::Raw(out.into())
}

/// Ends the named subscriptions, or all of one kind. Messages that have arrived are sent first.
fn unsubscribe(client: &mut Client, command: &[u8], kind: usize, names: &[Bytes]) -> Reply {
    let (version, mut out) = (client.version(), Vec::new());
    receive(client, &mut out, usize::MAX);
    let mut own = client.subscriber.take();
    let names: Vec<Bytes> = match (&own, names) {
        (Some(own), []) => own.names[kind].iter().cloned().collect(),
        _ => names.to_vec(),
    };
    let count = |own: &Option<Subscriber>| own.as_ref().map_or(0, |own| own.confirmed_count(kind));
    if names.is_empty() {
        confirmation(command, None, count(&own)).encode(version, &mut out);
    }
    for name in &names {
        if let Some(own) = &mut own {
            own.remove(kind, name);
        }
        confirmation(command, Some(name), count(&own)).encode(version, &mut out);
    }
    client.subscriber = own.filter(|own| own.count() > 0);
    Reply::Raw(out.into())
}

/// `PUBSUB CHANNELS`, `NUMSUB`, `NUMPAT`, `SHARDCHANNELS` and `SHARDNUMSUB`.
async fn inspect(broker: &Broker, words: &[Bytes]) -> Reply {
    let name = words[1].to_ascii_lowercase();
    let channels = broker.snapshot(if name.starts_with(b"shard") {
        SHARD_CHANNELS
    } else {
        CHANNELS
    });
    match (&name[..], &words[2..]) {
        (b"channels" | b"shardchannels", given @ ([] | [_])) => {
            let pattern = given.first().map_or(&b"*"[..], |pattern| &pattern[..]);
            let (mut found, mut steps) = (Vec::new(), 0);
            for channel in channels.keys() {
                if matches_in_turns(pattern, channel, &mut steps).await {
                    found.push(Reply::Bulk(channel.to_vec()));
                }
            }
            Reply::Array(found)
        }
        (b"numsub" | b"shardnumsub", names) => {
            let pairs = names.iter().flat_map(|name| {
                let count = channels.get(name).map_or(0, BTreeMap::len);
                [Reply::Bulk(name.to_vec()), Reply::Integer(count as i64)]
            });
            Reply::Array(pairs.collect())
        }
        (b"numpat", []) => Reply::Integer(broker.snapshot(PATTERNS).len() as i64),
        _ => unknown_part(words),
    }
}
