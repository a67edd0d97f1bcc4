//! The list of a node's Redis connections, and the command `CLIENT`.
//!
//! A role sees and ends only its own connections. A superuser sees all.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use nodedb_control::session::Session;
use nodedb_transaction::node::activity::{Activity, now_us};
use nodedb_transaction::node::cancel::Cancel;
use nodedb_types::role::OWNER;

use super::connection::Client;
use super::keys::{Answer, Halt, fail, fail_with};
use super::memory::detached;
use super::reply::{OK, Reply, Version};
use super::server::check_subcommand;
use super::shared::{Shared, locked};
use super::words::{exact_integer, is, syntax};

/// The longest name that a client may give itself.
const NAME_BYTES_MAX: usize = 4096;

/// The Redis connections of a node that have logged in, by their ids.
#[derive(Default)]
pub struct Clients(Mutex<BTreeMap<u32, Listed>>);

#[derive(Clone)]
struct Listed {
    id: u32,
    activity: Arc<Activity>,
    cancel: Arc<Cancel>,
    details: Arc<Mutex<Details>>,
}

/// What `CLIENT LIST` shows of a connection besides its session.
#[derive(Default)]
struct Details {
    name: Bytes,
    /// The name and the version of the client's library.
    library: [Bytes; 2],
    database: usize,
    version: Version,
    /// The numbers of channels, patterns and shard channels.
    subscriptions: [usize; 3],
    is_blocked: bool,
    /// The number of commands since `MULTI`.
    queued: Option<usize>,
}

/// A connection's entry in [`Clients`]. Dropping it removes the entry.
#[derive(Default)]
pub struct Listing {
    details: Arc<Mutex<Details>>,
    place: Option<(Arc<Clients>, u32)>,
}

impl Clients {
    /// Returns the number of connections, and the number of those that wait in a blocking command.
    pub fn counts(&self) -> (usize, usize) {
        let all = locked(&self.0);
        let blocked = all.values().filter(|own| locked(&own.details).is_blocked);
        (all.len(), blocked.count())
    }
}

impl Listing {
    /// Lists the connection under its new session.
    pub fn enter(&mut self, session: &Session) {
        self.leave();
        let clients = Shared::of(&session.worker().node).clients.clone();
        let listed = Listed {
            id: session.process(),
            activity: session.activity().clone(),
            cancel: session.cancel().clone(),
            details: self.details.clone(),
        };
        locked(&clients.0).insert(listed.id, listed);
        self.place = Some((clients, session.process()));
    }

    fn leave(&mut self) {
        if let Some((clients, id)) = self.place.take() {
            locked(&clients.0).remove(&id);
        }
    }

    /// Sets the connection's name, which must have passed [`check_name`].
    pub fn set_name(&self, name: &Bytes) {
        locked(&self.details).name = detached(name);
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.leave();
    }
}

/// Makes the present state of a connection visible to `CLIENT LIST`.
pub fn show(client: &Client) {
    let mut details = locked(&client.listing.details);
    let subscriber = client.subscriber.as_ref();
    details.subscriptions = subscriber.map(|own| own.counts()).unwrap_or_default();
    details.is_blocked = client.blocked.is_some();
    details.queued = client.multi.queued.as_ref().map(Vec::len);
    (details.database, details.version) = (client.database, client.version);
}

/// Fails for a name that a client may not give itself.
pub fn check_name(name: &[u8]) -> Result<(), Reply> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Reply::error(format!(
            "ERR Client names cannot be longer than {NAME_BYTES_MAX} bytes."
        )));
    }
    if name.iter().all(u8::is_ascii_graphic) {
        Ok(())
    } else {
        Err(Reply::error(
            "ERR Client names cannot contain spaces, newlines or special characters.",
        ))
    }
}

/// Returns the name under which Redis clients know the user of a session.
pub fn user_of(activity: &Activity) -> &str {
    if &*activity.user == OWNER {
        "default"
    } else {
        &activity.user
    }
}

impl Listed {
    fn address(&self) -> String {
        let address = self.activity.origin.client;
        address
            .map(|address| address.to_string())
            .unwrap_or_default()
    }

    fn is_of_type(&self, name: &[u8]) -> Answer<bool> {
        let is_subscriber = locked(&self.details).subscriptions != [0; 3];
        match &name.to_ascii_lowercase()[..] {
            b"normal" => Ok(!is_subscriber),
            b"pubsub" => Ok(is_subscriber),
            b"master" | b"replica" | b"slave" => Ok(false),
            _ => fail_with(format!(
                "ERR Unknown client type '{}'",
                String::from_utf8_lossy(name)
            )),
        }
    }

    fn line(&self, now_us: i64) -> String {
        let seconds = |since_us: i64| (now_us - since_us).max(0) / 1_000_000;
        let age = seconds(self.activity.begun_us);
        let idle = seconds(self.activity.present().changed_us);
        let (id, address, user) = (self.id, self.address(), user_of(&self.activity));
        let details = locked(&self.details);
        let [name, library, release] = [&details.name, &details.library[0], &details.library[1]]
            .map(|text| String::from_utf8_lossy(text));
        let [channels, patterns, shard_channels] = details.subscriptions;
        let flags = match (details.is_blocked, details.subscriptions) {
            (true, _) => 'b',
            (false, [0, 0, 0]) => 'N',
            (false, _) => 'P',
        };
        let (database, protocol) = (
            details.database,
            2 + u8::from(details.version == Version::Resp3),
        );
        let queued = details.queued.map_or(-1, |count| count as i64);
        // A role's name can have any character.
        let user = user.replace(char::is_whitespace, "_");
        // Buffers are not measured for each connection, but libraries expect their fields.
        format!(
            "id={id} addr={address} name={name} age={age} idle={idle} flags={flags} db={database} \
             sub={channels} psub={patterns} ssub={shard_channels} multi={queued} qbuf=0 qbuf-free=0 \
             argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0 user={user} resp={protocol} \
             lib-name={library} lib-ver={release}\n"
        )
    }
}

/// Implements `CLIENT`.
pub fn answer(client: &mut Client, words: &[Bytes]) -> Answer {
    let known = [
        ("getname", 2),
        ("id", 2),
        ("info", 2),
        ("kill", -3),
        ("list", -2),
        ("no-evict", 3),
        ("no-touch", 3),
        ("setinfo", 4),
        ("setname", 3),
    ];
    check_subcommand(words, &known).map_err(Halt::Error)?;
    let id = client.session()?.process();
    Ok(match &words[1].to_ascii_lowercase()[..] {
        b"id" => Reply::Integer(i64::from(id)),
        b"getname" => {
            let name = locked(&client.listing.details).name.clone();
            if name.is_empty() {
                Reply::Null
            } else {
                Reply::bulk(&name)
            }
        }
        b"setname" => {
            check_name(&words[2]).map_err(Halt::Error)?;
            client.listing.set_name(&words[2]);
            OK
        }
        b"setinfo" => {
            let mut options = ["lib-name", "lib-ver"].into_iter();
            let Some(at) = options.position(|option| is(&words[2], option)) else {
                return syntax();
            };
            check_name(&words[3]).map_err(Halt::Error)?;
            locked(&client.listing.details).library[at] = detached(&words[3]);
            OK
        }
        b"info" => list(client, &["id".into(), id.to_string().into()])?,
        b"list" => list(client, &words[2..])?,
        b"kill" => kill(client, id, &words[2..])?,
        // Nothing is evicted, and reads are not tracked.
        _ => OK,
    })
}

fn visible(client: &mut Client) -> Answer<Vec<Listed>> {
    show(client);
    let who = client.session()?.who();
    let all = locked(&Shared::of(&client.worker.node).clients.0);
    let own = |listed: &&Listed| who.is_superuser || listed.activity.role == who.role;
    Ok(all.values().filter(own).cloned().collect())
}

fn list(client: &mut Client, options: &[Bytes]) -> Answer {
    let (now_us, mut text) = (now_us(&client.worker.node.clock), String::new());
    let ids = options.iter().skip(1).map(|id| exact_integer(id));
    let ids: Option<std::collections::BTreeSet<i64>> = ids.collect();
    for listed in visible(client)? {
        let is_wanted = match (options, &ids) {
            ([], _) => true,
            ([word, name], _) if is(word, "type") => listed.is_of_type(name)?,
            ([word, _, ..], Some(ids)) if is(word, "id") => ids.contains(&i64::from(listed.id)),
            ([word, _, ..], None) if is(word, "id") => return fail("ERR Invalid client ID"),
            _ => return syntax(),
        };
        if is_wanted {
            text += &listed.line(now_us);
        }
    }
    Ok(Reply::text(text))
}

/// `CLIENT KILL address`, or `CLIENT KILL` with pairs of a filter and its value.
fn kill(client: &mut Client, own_id: u32, options: &[Bytes]) -> Answer {
    const FILTERS_MAX: usize = 16;
    if options.len() > 2 * FILTERS_MAX {
        return syntax();
    }
    let mut chosen = Vec::new();
    for listed in visible(client)? {
        let (mut fits, mut skips_own) = (true, options.len() > 1);
        for option in options.chunks(2) {
            fits &= match option {
                [address] if options.len() == 1 => *address == listed.address(),
                [word, address] if is(word, "addr") => *address == listed.address(),
                [word, id] if is(word, "id") => match exact_integer(id) {
                    Some(id @ 1..) => id == i64::from(listed.id),
                    _ => return fail("ERR client-id should be greater than 0"),
                },
                [word, name] if is(word, "type") => listed.is_of_type(name)?,
                [word, name] if is(word, "user") => {
                    *name == user_of(&listed.activity) || *name == *listed.activity.user
                }
                [word, flag] if is(word, "skipme") && (is(flag, "yes") || is(flag, "no")) => {
                    skips_own = is(flag, "yes");
                    true
                }
                _ => return syntax(),
            };
        }
        if fits && !(skips_own && listed.id == own_id) {
            chosen.push(listed);
        }
    }
    for listed in &chosen {
        if listed.id == own_id {
            client.close()
        } else {
            listed.cancel.terminate()
        }
    }
    match (options.len(), chosen.len()) {
        (1, 0) => fail("ERR No such client"),
        (1, _) => Ok(OK),
        (_, count) => Ok(Reply::Integer(count as i64)),
    }
}
