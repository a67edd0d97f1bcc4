//! The table of the commands that run as a transaction of several steps, and those on several lists, sets and strings.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use nodedb_types::Result;

use super::algebra::Operation;
use super::command::number;
use super::connection::Client;
use super::data_types::{bitmaps, geo, hyperloglog};
use super::reply::{Reply, header};
use super::together::{Steps, steps};
use super::words::is;
use super::{algebra, copy, generic, groups, payload, sort, subsequence};

/// The definition of a multi-key command: its name, its arity, whether it writes, and its implementation.
pub type MultiKeyCommand = (&'static str, i32, bool, Steps);

#[rustfmt::skip]
pub static COMMANDS: &[MultiKeyCommand] = &[
    ("bitop", -4, true, |c, w| steps(bitmaps::combine(c, w))),
    ("copy", -3, true, |c, w| steps(copy::copy(c, w))),
    ("dump", 2, false, |c, w| steps(payload::dump(c, w))),
    ("geoadd", -5, true, |c, w| steps(geo::add(c, w))),
    ("geodist", -4, false, |c, w| steps(geo::distance(c, w))),
    ("geohash", -2, false, |c, w| steps(geo::describe(c, w))),
    ("geopos", -2, false, |c, w| steps(geo::describe(c, w))),
    ("georadius", -6, true, |c, w| steps(geo::search(c, w))),
    ("georadius_ro", -6, false, |c, w| steps(geo::search(c, w))),
    ("georadiusbymember", -5, true, |c, w| steps(geo::search(c, w))),
    ("georadiusbymember_ro", -5, false, |c, w| steps(geo::search(c, w))),
    ("geosearch", -7, false, |c, w| steps(geo::search(c, w))),
    ("geosearchstore", -8, true, |c, w| steps(geo::search(c, w))),
    ("lcs", -3, false, |c, w| steps(subsequence::answer(c, w))),
    ("lmove", 5, true, |c, w| move_element(c, w).boxed_local()),
    ("memory", -2, false, |c, w| steps(generic::memory(c, w))),
    ("move", 3, true, |c, w| steps(copy::move_key(c, w))),
    ("msetnx", -3, true, |c, w| set_all_new(c, w).boxed_local()),
    ("object", -2, false, |c, w| steps(generic::object(c, w))),
    ("pfcount", -2, false, |c, w| steps(hyperloglog::count(c, w))),
    ("pfmerge", -2, true, |c, w| steps(hyperloglog::merge(c, w))),
    ("rename", 3, true, |c, w| steps(copy::rename(c, w))),
    ("renamenx", 3, true, |c, w| steps(copy::rename(c, w))),
    ("restore", -4, true, |c, w| steps(payload::restore(c, w))),
    ("rpoplpush", 3, true, |c, w| move_element(c, w).boxed_local()),
    ("sdiff", -2, false, combine),
    ("sdiffstore", -3, true, combine),
    ("sinter", -2, false, combine),
    ("sintercard", -3, false, |c, w| steps(algebra::count_common(c, w))),
    ("sinterstore", -3, true, combine),
    ("smove", 4, true, |c, w| move_member(c, w).boxed_local()),
    ("sort", -2, true, |c, w| steps(sort::answer(c, w))),
    ("sort_ro", -2, false, |c, w| steps(sort::answer(c, w))),
    ("sunion", -2, false, combine),
    ("sunionstore", -3, true, combine),
    ("xautoclaim", -6, true, |c, w| steps(groups::pending::claim_idle(c, w))),
    ("xclaim", -6, true, |c, w| steps(groups::pending::claim(c, w))),
    ("xgroup", -2, true, |c, w| steps(groups::manage(c, w))),
    ("xinfo", -2, false, |c, w| steps(groups::info::answer(c, w))),
    ("xpending", -3, false, |c, w| steps(groups::pending::list(c, w))),
    ("xsetid", -3, true, |c, w| steps(groups::set_id(c, w))),
    ("zdiff", -3, false, |c, w| steps(algebra::combine(c, w))),
    ("zdiffstore", -4, true, |c, w| steps(algebra::combine(c, w))),
    ("zinter", -3, false, |c, w| steps(algebra::combine(c, w))),
    ("zintercard", -3, false, |c, w| steps(algebra::combine(c, w))),
    ("zinterstore", -4, true, |c, w| steps(algebra::combine(c, w))),
    ("zrangestore", -5, true, |c, w| steps(algebra::store_range(c, w))),
    ("zunion", -3, false, |c, w| steps(algebra::combine(c, w))),
    ("zunionstore", -4, true, |c, w| steps(algebra::combine(c, w))),
];

fn combine<'a>(client: &'a mut Client, words: &'a [Bytes]) -> LocalBoxFuture<'a, Result<Reply>> {
    combined(client, words).boxed_local()
}

/// The decoded reply of a single-key Redis command that ran as one step of another command, such as `LMOVE`.
pub enum Answer {
    Error(Reply),
    Number(i64),
    /// A bulk string, or `None` for a null reply.
    Text(Option<Bytes>),
    Texts(Vec<Bytes>),
}

impl Answer {
    pub fn read(reply: Vec<u8>) -> Answer {
        let reply = Bytes::from(reply);
        match reply.first() {
            Some(b'-') => Answer::Error(Reply::Raw(reply.to_vec().into())),
            Some(b':') => Answer::Number(number(&reply)),
            Some(b'$' | b'+' | b',') => Answer::Text(item(&reply, &mut 0)),
            Some(b'*' | b'~' | b'%') => {
                let mut at = 0;
                let count = header(&reply, &mut at).unwrap_or(0).max(0);
                let count = if reply[0] == b'%' { count * 2 } else { count };
                Answer::Texts((0..count).map_while(|_| item(&reply, &mut at)).collect())
            }
            _ => Answer::Text(None),
        }
    }

    pub fn texts(self) -> std::result::Result<Vec<Bytes>, Reply> {
        match self {
            Answer::Error(error) => Err(error),
            Answer::Texts(texts) => Ok(texts),
            Answer::Number(_) | Answer::Text(_) => Ok(Vec::new()),
        }
    }
}

/// The text of the reply at `at`, which moves behind it.
fn item(reply: &Bytes, at: &mut usize) -> Option<Bytes> {
    let start = *at + 1;
    if reply.get(*at) != Some(&b'$') {
        let line = reply.get(start..)?;
        let end = line.iter().position(|byte| *byte == b'\r')?;
        *at = start + end + 2;
        return Some(reply.slice(start..start + end));
    }
    let length = usize::try_from(header(reply, at)?).ok()?;
    let text = (*at + length <= reply.len()).then(|| reply.slice(*at..*at + length));
    *at += length + 2;
    text
}

async fn ask(client: &mut Client, words: &[&Bytes]) -> Result<Answer> {
    let words = words.iter().copied().cloned().collect();
    client.part(words).await.map(Answer::read)
}

/// Runs the command `name` with the arguments `words` as one step of a multi-key command, and returns its decoded reply.
pub async fn ask_for(client: &mut Client, name: &'static str, words: &[&Bytes]) -> Result<Answer> {
    let name = Bytes::from_static(name.as_bytes());
    let all: Vec<&Bytes> = std::iter::once(&name)
        .chain(words.iter().copied())
        .collect();
    ask(client, &all).await
}

/// `SINTER`, `SUNION`, `SDIFF`, and the same with `STORE`.
async fn combined(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    let name = words[0].to_ascii_lowercase();
    let stores = name.ends_with(b"store");
    let keys = &words[if stores { 2 } else { 1 }..];
    let operation = match &name[..2] {
        b"si" => Operation::Intersection,
        b"sd" => Operation::Difference,
        _ => Operation::Union,
    };
    let inputs = match algebra::inputs(client, keys, operation, false).await {
        Ok(inputs) => inputs,
        Err(halt) => return halt.into_reply(),
    };
    let mut result: Option<Vec<Bytes>> = None;
    for input in inputs {
        let members = Vec::from_iter(input.into_iter().map(|(name, _)| name));
        result = Some(match result {
            None => members,
            Some(mut all) => {
                let other: std::collections::HashSet<Bytes> = members.into_iter().collect();
                if operation == Operation::Intersection {
                    all.retain(|member| other.contains(member));
                } else if operation == Operation::Difference {
                    all.retain(|member| !other.contains(member));
                } else {
                    let known: std::collections::HashSet<Bytes> = all.iter().cloned().collect();
                    all.extend(other.into_iter().filter(|member| !known.contains(member)));
                }
                all
            }
        });
    }
    let members = result.unwrap_or_default();
    if !stores {
        let members = members
            .into_iter()
            .map(|member| Reply::Bulk(member.to_vec()));
        return Ok(Reply::Set(members.collect()));
    }
    let all: Vec<&Bytes> = std::iter::once(&words[1]).chain(&members).collect();
    if let Answer::Error(error) = ask_for(client, "del", &all[..1]).await? {
        return Ok(error);
    }
    if !members.is_empty()
        && let Answer::Error(error) = ask_for(client, "sadd", &all).await?
    {
        return Ok(error);
    }
    Ok(Reply::Integer(members.len() as i64))
}

async fn move_member(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    let [_, from, to, member] = words else {
        return Ok(Reply::Null);
    };
    if let Answer::Error(error) = ask_for(client, "scard", &[to]).await? {
        return Ok(error);
    }
    // A set that loses its last member for a moment would lose its expiry.
    let removal = if from == to { "sismember" } else { "srem" };
    match ask_for(client, removal, &[from, member]).await? {
        Answer::Error(error) => Ok(error),
        Answer::Number(1) => match ask_for(client, "sadd", &[to, member]).await? {
            Answer::Error(error) => Ok(error),
            _ => Ok(Reply::Integer(1)),
        },
        _ => Ok(Reply::Integer(0)),
    }
}

/// Moves one element between two Redis lists. Implements `LMOVE from to LEFT|RIGHT LEFT|RIGHT` and `RPOPLPUSH from to`.
pub async fn move_element(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    let side = |at: usize| match words.get(at) {
        None => Some(at == 4),
        Some(word) if is(word, "left") => Some(true),
        Some(word) if is(word, "right") => Some(false),
        Some(_) => None,
    };
    let (Some(from_left), Some(to_left)) = (side(3), side(4)) else {
        return Ok(Reply::error("ERR syntax error"));
    };
    let (from, to) = (&words[1], &words[2]);
    let end = Bytes::from_static(if from_left { b"0" } else { b"-1" });
    let element = match ask_for(client, "lindex", &[from, &end]).await? {
        Answer::Error(error) => return Ok(error),
        Answer::Text(Some(element)) => element,
        _ => return Ok(Reply::Null),
    };
    // The push comes first, so that a list that is rotated is never empty and keeps its expiry.
    let push = if to_left { "lpush" } else { "rpush" };
    if let Answer::Error(error) = ask_for(client, push, &[to, &element]).await? {
        return Ok(error);
    }
    ask_for(client, if from_left { "lpop" } else { "rpop" }, &[from]).await?;
    Ok(Reply::Bulk(element.to_vec()))
}

async fn set_all_new(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    if words.len().is_multiple_of(2) {
        return Ok(Reply::error(
            "ERR wrong number of arguments for 'msetnx' command",
        ));
    }
    let keys: Vec<&Bytes> = words[1..].iter().step_by(2).collect();
    if !matches!(ask_for(client, "exists", &keys).await?, Answer::Number(0)) {
        return Ok(Reply::Integer(0));
    }
    let all: Vec<&Bytes> = words[1..].iter().collect();
    match ask_for(client, "mset", &all).await? {
        Answer::Error(error) => Ok(error),
        _ => Ok(Reply::Integer(1)),
    }
}
