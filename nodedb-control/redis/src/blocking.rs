//! Commands that can wait for a key: the blocking pops and moves, `XREAD` and `XREADGROUP`.
//!
//! Such a command is tried as its non-blocking form. If it finds nothing, the connection waits for a signal from
//! [`super::waiters`] and tries again. It holds no lock and no snapshot meanwhile. Inside `MULTI` it never waits.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use nodedb_types::Result;
use tokio::time::Instant;

use super::connection::Client;
use super::data_types::streams::{self, Id, Reading, State};
use super::keys::{Answer, Halt, Kind, fail};
use super::multi_key::{self, ask_for};
use super::reply::{Reply, Version};
use super::request::Words;
use super::shared::Shared;
use super::waiters::Waiter;
use super::words::{exact_integer, float, is, syntax};
use super::{groups, large_streams, together};

/// The names of the blocking Redis commands, each with its arity (the number of arguments, including the name).
pub const COMMANDS: &[(&str, i32)] = &[
    ("blmove", 6),
    ("blmpop", -5),
    ("blpop", -3),
    ("brpop", -3),
    ("brpoplpush", 4),
    ("bzmpop", -5),
    ("bzpopmax", -3),
    ("bzpopmin", -3),
    ("lmpop", -4),
    ("xread", -4),
    ("xreadgroup", -7),
    ("zmpop", -4),
];

/// A timeout beyond this never ends.
const TIMEOUT_MAX: Duration = Duration::from_secs(1 << 30);

enum Action {
    /// Runs this command on the first key that has items, with a count if there is one.
    Pop(&'static str, Option<i64>),
    /// Runs these words of `LMOVE` or `RPOPLPUSH`.
    Move(Vec<Bytes>),
    /// Reads up to so many entries of each stream, after these ids. `None` stands for `$` until the first try.
    Read(Vec<Option<Id>>, usize),
    /// Runs these words of `XREADGROUP`.
    ReadGroup(Vec<Bytes>),
}

/// A parsed command.
struct Request {
    keys: Vec<Bytes>,
    kind: Kind,
    action: Action,
    /// `None`: it does not wait. Zero: it waits without a limit.
    timeout: Option<Duration>,
}

/// A blocking Redis command, such as `BLPOP`, that is waiting for data to arrive in one of its keys.
pub struct Blocked {
    request: Request,
    pub deadline: Option<Instant>,
    /// The pipelined requests that the client sent after the blocked command.
    pub rest: Vec<Words>,
}

fn timeout_in_seconds(word: &[u8]) -> Answer<Duration> {
    match float(word).map(|seconds| (seconds * 1000.0).ceil()) {
        None => fail("ERR timeout is not a float or out of range"),
        Some(ms) if ms < 0.0 => fail("ERR timeout is negative"),
        Some(ms) => Ok(Duration::from_millis(ms as u64)),
    }
}

fn parse(name: &[u8], words: &[Bytes]) -> Answer<Request> {
    let last = words.len() - 1;
    let (keys, kind, action) = match name {
        b"xread" | b"xreadgroup" => return parse_read(words),
        b"lmpop" => return parse_pops(Kind::List, &words[1..], None),
        b"zmpop" => return parse_pops(Kind::Sorted, &words[1..], None),
        b"blmpop" => return parse_pops(Kind::List, &words[2..], Some(&words[1])),
        b"bzmpop" => return parse_pops(Kind::Sorted, &words[2..], Some(&words[1])),
        b"blpop" => (1..last, Kind::List, Action::Pop("lpop", None)),
        b"brpop" => (1..last, Kind::List, Action::Pop("rpop", None)),
        b"bzpopmin" => (1..last, Kind::Sorted, Action::Pop("zpopmin", None)),
        b"bzpopmax" => (1..last, Kind::Sorted, Action::Pop("zpopmax", None)),
        _ => {
            let is_side = |word: &Bytes| is(word, "left") || is(word, "right");
            if !words[3..last].iter().all(is_side) {
                return syntax();
            }
            (1..2, Kind::List, Action::Move(words[..last].to_vec()))
        }
    };
    Ok(Request {
        keys: words[keys].to_vec(),
        kind,
        action,
        timeout: Some(timeout_in_seconds(&words[last])?),
    })
}

/// `numkeys key… LEFT|RIGHT|MIN|MAX [COUNT n]`
fn parse_pops(kind: Kind, words: &[Bytes], timeout: Option<&Bytes>) -> Answer<Request> {
    let Some(keys @ 1..) = exact_integer(&words[0]) else {
        return fail("ERR numkeys should be greater than 0");
    };
    let Some((keys, [side, options @ ..])) = words[1..].split_at_checked(keys as usize) else {
        return syntax();
    };
    let command = match (kind, &side.to_ascii_lowercase()[..]) {
        (Kind::List, b"left") => "lpop",
        (Kind::List, b"right") => "rpop",
        (Kind::Sorted, b"min") => "zpopmin",
        (Kind::Sorted, b"max") => "zpopmax",
        _ => return syntax(),
    };
    let count = match options {
        [] => 1,
        [word, count, rest @ ..] if is(word, "count") => match exact_integer(count) {
            Some(count @ 1..) if rest.is_empty() => count,
            Some(1..) => return syntax(),
            _ => return fail("ERR count should be greater than 0"),
        },
        _ => return syntax(),
    };
    Ok(Request {
        keys: keys.to_vec(),
        kind,
        action: Action::Pop(command, Some(count)),
        timeout: timeout.map(|word| timeout_in_seconds(word)).transpose()?,
    })
}

/// `XREAD` and `XREADGROUP`.
fn parse_read(words: &[Bytes]) -> Answer<Request> {
    let reading = Reading::parse(words)?;
    let ids = reading.ids.iter().map(|id| match &id[..] {
        b"$" => Ok(None),
        b">" => fail(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        ),
        id => streams::parse_id(id, 0).map(Some),
    });
    Ok(Request {
        keys: reading.keys.to_vec(),
        kind: Kind::Stream,
        action: if is(&words[0], "xread") {
            Action::Read(ids.collect::<Answer<_>>()?, reading.count)
        } else {
            Action::ReadGroup(words.to_vec())
        },
        timeout: reading.timeout,
    })
}

/// Runs a blocking Redis command, such as `BLPOP`. If it has to wait for data, it is stored in `client.blocked`, and
/// the returned reply has no bytes. `name` is the command name in lower case, and `words` is the whole request.
pub async fn answer(client: &mut Client, name: &[u8], words: &[Bytes]) -> Result<Reply> {
    let mut request = match parse(name, words) {
        Ok(request) => request,
        Err(halt) => return halt.into_reply(),
    };
    if let Some(reply) = request.attempt(client, true).await? {
        return Ok(reply);
    }
    let Some(timeout) = request.timeout.filter(|_| !client.is_in_transaction()) else {
        return Ok(match request.action {
            Action::Move(_) => Reply::Null,
            _ => Reply::NullArray,
        });
    };
    let is_limited = !timeout.is_zero() && timeout < TIMEOUT_MAX;
    client.blocked = Some(Box::new(Blocked {
        request,
        deadline: is_limited.then(|| Instant::now() + timeout),
        rest: Vec::new(),
    }));
    Ok(Reply::Raw(Box::default()))
}

impl Blocked {
    pub fn register(&self, client: &Client) -> Waiter {
        let waiters = &Shared::of(&client.worker.node).waiters;
        waiters.register(client.database, &self.request.keys, self.request.kind)
    }

    /// Retries the blocked command. Returns its reply, or `None` if it must keep waiting.
    pub async fn retry(&mut self, client: &mut Client) -> Result<Option<Reply>> {
        self.request.attempt(client, false).await
    }
}

impl Request {
    /// `None`: there is nothing yet. A key of another type is an error only at the first try, as in Redis.
    async fn attempt(&mut self, client: &mut Client, is_first: bool) -> Result<Option<Reply>> {
        if let Action::ReadGroup(words) = &self.action {
            return read_group(client, words, &self.keys, is_first).await;
        }
        let mut found = Vec::new();
        for (at, key) in self.keys.iter().enumerate() {
            let entry = match client.entry(key).await? {
                Ok(entry) => entry,
                Err(error) => return Ok(Some(error)),
            };
            let entry = match entry {
                Some(entry) if entry.kind != self.kind && is_first => {
                    return Halt::wrong_type().into_reply().map(Some);
                }
                entry => entry.filter(|entry| entry.kind == self.kind),
            };
            let reply = match (&mut self.action, entry) {
                (Action::Read(after, count), entry) => {
                    let last = entry.as_ref().map_or(0, |entry| State::of(entry).last_id);
                    let after = *after[at].get_or_insert(last);
                    if let Some(entry) = entry.filter(|_| last > after) {
                        let range = streams::Range::after(after, *count);
                        let items = large_streams::read(client, key, &entry, &range).await?;
                        client.hold_entries(&items)?;
                        if !items.is_empty() {
                            found.push((Reply::Bulk(key.to_vec()), streams::shown(&items)));
                        }
                    }
                    None
                }
                (_, None) | (Action::ReadGroup(_), _) => None,
                (Action::Pop(command, count), _) => pop(client, command, key, *count).await?,
                (Action::Move(words), _) => {
                    let moved = together::run(client, words, true, |client, words| {
                        multi_key::move_element(client, words).boxed_local()
                    });
                    Some(moved.await?).filter(|reply| *reply != Reply::Null)
                }
            };
            if reply.is_some() {
                return Ok(reply);
            }
        }
        Ok(streams::by_stream(found, client.version()))
    }
}

/// Tries an `XREADGROUP`. `None`: there is nothing to deliver yet.
async fn read_group(
    client: &mut Client,
    words: &[Bytes],
    keys: &[Bytes],
    is_first: bool,
) -> Result<Option<Reply>> {
    let read = together::run(client, words, true, |client, words| {
        together::steps(groups::read(client, words))
    });
    let reply = read.await?;
    let is_gone = |text: &str| text.starts_with("NOGROUP") || text.starts_with("WRONGTYPE");
    if is_first || !matches!(&reply, Reply::Error(text) if is_gone(text)) {
        return Ok(Some(reply).filter(|reply| *reply != Reply::NullArray));
    }
    for key in keys {
        if !matches!(client.entry(key).await?, Ok(Some(entry)) if entry.kind == Kind::Stream) {
            return Ok(Some(Reply::error(
                "UNBLOCKED the stream key no longer exists",
            )));
        }
    }
    let text = "NOGROUP the consumer group this client was blocked on no longer exists";
    Ok(Some(Reply::error(text)))
}

/// Pops from one key. `None`: another client was faster.
async fn pop(
    client: &mut Client,
    command: &'static str,
    key: &Bytes,
    count: Option<i64>,
) -> Result<Option<Reply>> {
    let number = Bytes::from(count.unwrap_or(1).to_string());
    // In RESP2 members and scores come as one flat array.
    let version = std::mem::replace(&mut client.version, Version::Resp2);
    let popped = ask_for(client, command, &[key, &number]).await;
    client.version = version;
    let texts = match popped?.texts() {
        Ok(texts) if texts.is_empty() => return Ok(None),
        Ok(texts) => texts,
        Err(error) => return Ok(Some(error)),
    };
    let has_scores = command.starts_with('z');
    let items = texts.chunks(1 + usize::from(has_scores)).map(|item| {
        let score = item.get(1).and_then(|score| float(score));
        std::iter::once(Reply::Bulk(item[0].to_vec())).chain(score.map(Reply::Double))
    });
    let mut reply = vec![Reply::Bulk(key.to_vec())];
    match (count, has_scores) {
        (None, _) => reply.extend(items.flatten()),
        (Some(_), false) => reply.push(Reply::Array(items.flatten().collect())),
        (Some(_), true) => {
            let pairs = items.map(|pair| Reply::Array(pair.collect()));
            reply.push(Reply::Array(pairs.collect()));
        }
    }
    Ok(Some(Reply::Array(reply)))
}
