//! Keyspace notifications: messages about changed keys, on the channels `__keyspace@0__:key` and `__keyevent@0__:event`.
//!
//! While they are on, each write runs as a transaction that reads its keys before and after the command. The events follow
//! from the command and from that difference, and are published after the commit. The expiry job reports the keys that it
//! deletes. A subscriber gets the events of the databases that it may read.

use std::sync::atomic::{AtomicU16, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use nodedb_transaction::node::Node;
use nodedb_types::Result;

use super::command::named;
use super::connection::Client;
use super::generic;
use super::keys::{Answer, Entry, Halt, Kind};
use super::memory::Held;
use super::pubsub::Delivery;
use super::reply::Reply;
use super::shared::Shared;
use super::together::{self, ask};
use super::words::is;

/// The letters of the setting. The first ten are the classes that `A` stands for. No key is ever evicted (`e`), and there
/// are no modules (`d`).
const LETTERS: &[u8] = b"g$lshzxetdnKE";
const ALL: u16 = (1 << 10) - 1;

/// The class of an event, as its letter, and its name.
type Event = (u8, &'static str);

const DELETED: Event = (b'g', "del");
const EXPIRED: Event = (b'x', "expired");
const NEW: Event = (b'n', "new");

/// The setting `notify-keyspace-events`, with one bit for each of its letters.
#[derive(Default)]
pub struct Setting(AtomicU16);

fn bit(letter: u8) -> Option<u16> {
    let at = LETTERS.iter().position(|own| *own == letter);
    at.map(|at| 1 << at)
}

impl Setting {
    /// Returns the bits for a value of the setting, or `None` if it has an unknown letter.
    pub fn parse(text: &[u8]) -> Option<u16> {
        let of = |letter: u8| {
            if letter == b'A' {
                Some(ALL)
            } else {
                bit(letter)
            }
        };
        text.iter()
            .try_fold(0, |all, letter| Some(all | of(*letter)?))
    }

    pub fn set(&self, bits: u16) {
        self.0.store(bits, Ordering::Relaxed);
    }

    pub fn shown(&self) -> String {
        let has_all = self.0.load(Ordering::Relaxed) & ALL == ALL;
        let rest = LETTERS[if has_all { 10 } else { 0 }..].iter().copied();
        let letters = has_all.then_some(b'A').into_iter();
        let letters = letters.chain(rest.filter(|letter| self.has(*letter)));
        letters.map(char::from).collect()
    }

    fn has(&self, letter: u8) -> bool {
        bit(letter).is_some_and(|bit| self.0.load(Ordering::Relaxed) & bit != 0)
    }

    /// Whether any events are published.
    pub fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed) != 0 && (self.has(b'K') || self.has(b'E'))
    }
}

/// Whether the client's writes must go through this module. They need not while they are steps of a command that does.
pub fn is_on(client: &Client) -> bool {
    !client.is_observed && Shared::of(&client.worker.node).notifications.is_on()
}

/// Whether a request is a write on single keys that must run through [`single`].
pub fn is_wanted(client: &Client, words: &[Bytes]) -> bool {
    is_on(client) && (words.first().and_then(|name| named(name))).is_some_and(|own| own.writes)
}

async fn addressed(
    node: &Node,
    database: usize,
    key: &[u8],
    (class, name): Event,
) -> Vec<Delivery> {
    let (shared, mut all) = (Shared::of(node), Vec::new());
    let name = name.as_bytes();
    for (letter, prefix, topic, payload) in
        [(b'K', "keyspace", key, name), (b'E', "keyevent", name, key)]
    {
        if shared.notifications.has(class) && shared.notifications.has(letter) {
            let channel = [format!("__{prefix}@{database}__:").as_bytes(), topic].concat();
            all.extend(
                shared
                    .broker
                    .address_event(database, &channel, payload)
                    .await,
            );
        }
    }
    all
}

/// Publishes that a key has expired. Its deletion must be committed.
pub async fn expired(node: &Node, database: usize, key: &[u8]) {
    let deliveries = addressed(node, database, key, EXPIRED).await;
    Shared::of(node).broker.deliver(deliveries);
}

/// Publishes an event when the client's transaction commits.
async fn publish(client: &mut Client, (database, key): Place<'_>, event: Event) -> Result<()> {
    let node = client.worker.node.clone();
    let deliveries = addressed(&node, database, key, event).await;
    let bytes = deliveries.len() * (size_of::<Delivery>() + key.len());
    client.hold_more(Held::Transaction, bytes)?;
    client.deferred.messages.extend(deliveries);
    Ok(())
}

/// A database and a key in it.
type Place<'w> = (usize, &'w Bytes);

/// Locks a key and reads it. If it has expired, it is deleted first, so that the command cannot hide that.
async fn read(client: &mut Client, (database, key): Place<'_>) -> Result<Option<Entry>> {
    let own = std::mem::replace(&mut client.database, database);
    let read = async {
        let entry = client.entry(key).await?.unwrap_or_default();
        if entry.is_none() {
            let collected = client.operate(generic::collect, key, [], true).await;
            if matches!(ignoring_errors(collected)?[..], [Some(_)]) {
                publish(client, (database, key), EXPIRED).await?;
            }
        }
        Ok(entry)
    };
    let entry = read.await;
    client.database = own;
    entry
}

/// The command itself reports what is wrong with its keys.
fn ignoring_errors<T: Default>(answer: Answer<T>) -> Result<T> {
    answer.or_else(|halt: Halt| halt.into_reply().map(|_| T::default()))
}

/// Runs a write on single keys with its events, and returns its encoded reply.
pub async fn single(client: &mut Client, words: &[Bytes]) -> Result<Vec<u8>> {
    let reply = together::run(client, words, true, |client, words| {
        async move {
            client.is_observed = true;
            let reply = observed(client, words).await;
            client.is_observed = false;
            reply
        }
        .boxed_local()
    });
    Ok(reply.await?.encoded(client.version).into_vec())
}

async fn observed(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    let Some(command) = named(&words[0]) else {
        return Ok(Reply::Null);
    };
    let keys: Vec<Bytes> = match command.step {
        0 => words[1..2].to_vec(),
        step => words[1..].iter().step_by(step).cloned().collect(),
    };
    let database = client.database;
    client.lock_all(&keys).await?;
    let mut before = std::collections::BTreeMap::new();
    for key in &keys {
        before.insert(key, read(client, (database, key)).await?);
    }
    let old_contents = contents(client, command.name, words).await?;
    let reply = Reply::Raw(Box::pin(client.alone(words.to_vec())).await?.into());
    if reply.is_error()
        || old_contents.is_some() && contents(client, command.name, words).await? == old_contents
    {
        return Ok(reply);
    }
    for key in &keys {
        let after = client.entry(key).await?.unwrap_or_default();
        let change = Change {
            words,
            reply: &reply,
            before: before.insert(key, after.clone()).flatten(),
            after,
        };
        for event in change.events(command.name) {
            publish(client, (database, key), event).await?;
        }
    }
    Ok(reply)
}

/// Reads what a command may change, if neither its reply nor the row of its key tells whether it has.
async fn contents(
    client: &mut Client,
    name: &str,
    words: &[Bytes],
) -> Result<Option<Vec<Option<Bytes>>>> {
    let read = match name {
        "zadd" | "zincrby" => ask(client, "zmscore", &words[1], words[2..].to_vec()).await,
        "bitfield" | "setbit" => ask(client, "get", &words[1], []).await,
        _ => return Ok(None),
    };
    ignoring_errors(read).map(Some)
}

/// What a successful command has done to one key.
struct Change<'a> {
    words: &'a [Bytes],
    reply: &'a Reply,
    before: Option<Entry>,
    after: Option<Entry>,
}

impl Change<'_> {
    fn events(&self, name: &'static str) -> Vec<Event> {
        let (existed, exists) = (self.before.is_some(), self.after.is_some());
        let [old, new] =
            [&self.before, &self.after].map(|own| own.as_ref().map_or(0, |own| own.length));
        let [old_expiry, expiry] =
            [&self.before, &self.after].map(|own| own.as_ref().and_then(|own| own.expires_us));
        let has =
            |from: usize, option: &str| self.words.iter().skip(from).any(|word| is(word, option));
        let is_reply = |text: &[u8]| matches!(self.reply, Reply::Raw(own) if **own == *text);
        let is_set = !(has(3, "nx") && existed || has(3, "xx") && !existed);
        let own = match name {
            "set" => is_set.then_some("set"),
            "setnx" => (!existed).then_some("set"),
            "getset" | "mset" | "psetex" | "setex" => Some("set"),
            "decr" | "decrby" | "incr" | "incrby" => Some("incrby"),
            "hmset" => Some("hset"),
            "hsetnx" => (new > old).then_some("hset"),
            "lpush" | "lpushx" => (new > old).then_some("lpush"),
            "rpush" | "rpushx" => (new > old).then_some("rpush"),
            "zadd" if !has(2, "incr") => Some(name),
            "zadd" | "zincrby" => Some("zincr"),
            "append" | "hincrby" | "hincrbyfloat" | "hset" | "incrbyfloat" | "lset" => Some(name),
            "ltrim" => existed.then_some(name),
            "pfadd" => is_reply(b":1\r\n").then_some(name),
            "setrange" => (!self.words[3].is_empty()).then_some(name),
            "bitfield" | "setbit" => Some("setbit"),
            "xadd" => exists.then_some(name),
            "del" | "getdel" | "getex" | "unlink" => None,
            _ if name.contains("expire") => None,
            // The others add or remove items.
            _ => (new != old).then_some(name),
        };
        let sets_expiry = match name {
            "set" => is_set && !has(3, "keepttl"),
            "getex" => self.words.len() > 2,
            _ => name.ends_with("setex") || name.contains("expire") && is_reply(b":1\r\n"),
        };
        let kind = self.after.as_ref().or(self.before.as_ref());
        let class = kind.map_or(b'$', |entry| class_of(entry.kind));
        let loses_expiry = matches!(name, "getex" | "persist") && old_expiry.is_some();
        let all = [
            (!existed && exists).then_some(NEW),
            own.map(|name| (class, name)),
            (name == "xadd" && exists && new <= old).then_some((class, "xtrim")),
            (sets_expiry && expiry.is_some()).then_some((b'g', "expire")),
            (loses_expiry && exists && expiry.is_none()).then_some((b'g', "persist")),
            (existed && !exists).then_some(DELETED),
        ];
        all.into_iter().flatten().collect()
    }
}

fn class_of(kind: Kind) -> u8 {
    match kind {
        Kind::String => b'$',
        Kind::Hash => b'h',
        Kind::List => b'l',
        Kind::Set => b's',
        Kind::Sorted => b'z',
        Kind::Stream => b't',
    }
}

/// The key that a command of several steps writes, and its event. `None` for a command whose steps have the right events.
fn target_of<'w>(
    name: &'static str,
    words: &'w [Bytes],
    database: usize,
) -> Option<(Place<'w>, Event)> {
    let behind = |from: usize, option: &str| {
        let mut pairs = words.get(from..)?.windows(2).rev();
        pairs.find(|pair| is(&pair[0], option)).map(|pair| &pair[1])
    };
    let number = |word: &Bytes| {
        let own = usize::try_from(super::words::exact_integer(word)?).ok();
        own.filter(|own| *own < super::database::DATABASES)
    };
    let (key, event) = match name {
        "copy" => {
            let target = behind(3, "db").map_or(Some(database), number)?;
            return Some(((target, &words[2]), (b'g', "copy_to")));
        }
        "move" => return Some(((number(&words[2])?, &words[1]), (b'g', "move_to"))),
        "rename" | "renamenx" => (&words[2], (b'g', "rename_to")),
        "restore" => (&words[1], (b'g', name)),
        "bitop" => (&words[2], (b'$', "set")),
        "pfmerge" => (&words[1], (b'$', "pfadd")),
        "sort" => (behind(2, "store")?, (b'l', "sortstore")),
        "georadius" | "georadiusbymember" => {
            let key = behind(5, "store").or_else(|| behind(5, "storedist"))?;
            (key, (b'z', "georadiusstore"))
        }
        "xsetid" => (&words[1], (b't', name)),
        "xgroup" => {
            let all = [
                "xgroup-create",
                "xgroup-createconsumer",
                "xgroup-delconsumer",
                "xgroup-destroy",
                "xgroup-setid",
            ];
            let event = all.into_iter().find(|own| is(&words[1], &own[7..]))?;
            (words.get(2)?, (b't', event))
        }
        _ if name.ends_with("store") => (
            &words[1],
            (if name.starts_with('s') { b's' } else { b'z' }, name),
        ),
        _ => return None,
    };
    Some(((database, key), event))
}

/// Runs a write of the table [`super::multi_key::COMMANDS`] with its events. The client must be in a transaction.
pub async fn several(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    let mut all = super::multi_key::COMMANDS.iter();
    let Some(&(name, _, _, steps)) = all.find(|(own, ..)| is(&words[0], own)) else {
        return Ok(Reply::Null);
    };
    let source = (client.database, &words[1]);
    let Some((target, event)) = target_of(name, words, client.database) else {
        return steps(client, words).await;
    };
    let existed = read(client, target).await?.is_some();
    client.is_observed = true;
    let reply = steps(client, words).await;
    client.is_observed = false;
    let reply = reply?;
    let may_refuse = matches!(
        event.1,
        "copy_to" | "move_to" | "rename_to" | "xgroup-createconsumer" | "xgroup-destroy"
    );
    let is_in_place = event.1 == "rename_to" && source == target;
    if reply.is_error() || may_refuse && reply == Reply::Integer(0) || is_in_place {
        return Ok(reply);
    }
    let exists = read(client, target).await?.is_some();
    // These delete the old key first.
    let replaces = matches!(event.1, "copy_to" | "rename_to" | "restore");
    let all = [
        (exists && (!existed || replaces)).then_some((target, NEW)),
        (event.1 == "move_to").then_some((source, (b'g', "move_from"))),
        (event.1 == "rename_to").then_some((source, (b'g', "rename_from"))),
        exists.then_some((target, event)),
        (existed && !exists).then_some((target, DELETED)),
    ];
    for (place, event) in all.into_iter().flatten() {
        publish(client, place, event).await?;
    }
    Ok(reply)
}
