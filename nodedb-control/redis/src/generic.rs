//! Commands on a key, whatever it holds.

use arrow::array::AsArray;
use bytes::Bytes;
use nodedb_types::Value;

use super::connection::Client;
use super::data_types::strings::moment;
use super::keys::{Answer, Entry, Halt, Keys, Kind, fail};
use super::query::{Query, Table};
use super::reply::Reply;
use super::server::check_subcommand;
use super::together::ask_all;
use super::words::{Call, exact_integer, integer, is, syntax};

pub fn delete(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let was_there = keys.find(call.word(1))?.is_some();
    if was_there {
        keys.delete(call.word(1))?;
    }
    Ok(Reply::Integer(i64::from(was_there)))
}

pub fn exists(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let found = keys.find(call.word(1))?;
    Ok(Reply::Integer(i64::from(found.is_some())))
}

pub fn kind(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let found = keys.find(call.word(1))?;
    Ok(Reply::Status(
        found.map_or("none", |entry| entry.kind.name()),
    ))
}

/// The internal command that deletes a key if it has expired. It replies with the key then, and otherwise with null.
/// Clients cannot send it.
pub fn collect(keys: &mut Keys<'_>, call: &Call) -> Answer {
    Ok(if keys.collect(call.word(1))? {
        Reply::bulk(call.word(1))
    } else {
        Reply::Null
    })
}

/// Returns the current version of one key, for `WATCH`.
pub fn version(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let version = keys.version(call.word(1))?;
    Ok(Reply::Raw(Box::from(version.to_le_bytes())))
}

/// Reads the row that stores a Redis key. This command is internal; clients cannot send it. The reply is `+`
/// followed by the encoded row, or empty if the key does not exist. For a string key, the value is omitted.
pub fn row(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let Some(mut entry) = keys.find(call.word(1))? else {
        return Ok(Reply::Raw(Box::default()));
    };
    if entry.kind == Kind::String {
        entry.value.clear();
    }
    Ok(Reply::Raw([&b"+"[..], &entry.encode(&[])?].concat().into()))
}

fn expire(keys: &mut Keys<'_>, call: &Call, unit: i64, is_span: bool) -> Answer {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for word in call.rest(3) {
        match word {
            word if is(word, "nx") => nx = true,
            word if is(word, "xx") => xx = true,
            word if is(word, "gt") => gt = true,
            word if is(word, "lt") => lt = true,
            word => {
                let word = String::from_utf8_lossy(word);
                let error = Reply::error(format!("ERR Unsupported option {word}"));
                return Err(Halt::Error(error));
            }
        }
    }
    if nx && (xx || gt || lt) {
        return fail("ERR NX and XX, GT or LT options at the same time are not compatible");
    }
    if gt && lt {
        return fail("ERR GT and LT options at the same time are not compatible");
    }
    let now_ms = keys.now_ms();
    let moment = moment(call, 2, unit, is_span.then_some(now_ms))?;
    let Some(mut entry) = keys.find(call.word(1))? else {
        return Ok(Reply::Integer(0));
    };
    let before = entry.expires_us;
    // A key that stays for good expires after every moment.
    let is_kept = nx && before.is_some()
        || xx && before.is_none()
        || gt && before.is_none_or(|before| moment <= before)
        || lt && before.is_some_and(|before| moment >= before);
    if is_kept {
        return Ok(Reply::Integer(0));
    }
    entry.expires_us = Some(moment);
    keys.save(call.word(1), &entry)?;
    Ok(Reply::Integer(1))
}

pub fn expire_seconds(keys: &mut Keys<'_>, call: &Call) -> Answer {
    expire(keys, call, 1000, true)
}

pub fn expire_milliseconds(keys: &mut Keys<'_>, call: &Call) -> Answer {
    expire(keys, call, 1, true)
}

pub fn expire_at_second(keys: &mut Keys<'_>, call: &Call) -> Answer {
    expire(keys, call, 1000, false)
}

pub fn expire_at_millisecond(keys: &mut Keys<'_>, call: &Call) -> Answer {
    expire(keys, call, 1, false)
}

pub fn persist(keys: &mut Keys<'_>, call: &Call) -> Answer {
    match keys.find(call.word(1))? {
        Some(mut entry) if entry.expires_us.is_some() => {
            entry.expires_us = None;
            keys.save(call.word(1), &entry)?;
            Ok(Reply::Integer(1))
        }
        _ => Ok(Reply::Integer(0)),
    }
}

/// -2 for a key that is not there, -1 for one that stays.
fn expiry(found: Option<Entry>, show: impl Fn(i64) -> i64) -> Reply {
    Reply::Integer(match found.map(|entry| entry.expires_us) {
        None => -2,
        Some(None) => -1,
        Some(Some(at)) => show(at / 1000),
    })
}

pub fn seconds_left(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let now_ms = keys.now_ms();
    let found = keys.find(call.word(1))?;
    Ok(expiry(found, |at_ms| (at_ms - now_ms + 500) / 1000))
}

pub fn milliseconds_left(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let now_ms = keys.now_ms();
    let found = keys.find(call.word(1))?;
    Ok(expiry(found, |at_ms| at_ms - now_ms))
}

pub fn expires_at_second(keys: &mut Keys<'_>, call: &Call) -> Answer {
    Ok(expiry(keys.find(call.word(1))?, |at_ms| {
        (at_ms + 500) / 1000
    }))
}

pub fn expires_at_millisecond(keys: &mut Keys<'_>, call: &Call) -> Answer {
    Ok(expiry(keys.find(call.word(1))?, |at_ms| at_ms))
}

/// Implements `OBJECT`. The encoding of a container is the one that Redis uses for a large one, whatever its size.
pub async fn object(client: &mut Client, words: &[Bytes]) -> Answer {
    let known = [
        ("encoding", 3),
        ("freq", 3),
        ("idletime", 3),
        ("refcount", 3),
    ];
    check_subcommand(words, &known).map_err(Halt::Error)?;
    let Some(entry) = client.entry(&words[2]).await?.map_err(Halt::Error)? else {
        return Ok(Reply::Null);
    };
    Ok(Reply::text(
        match (&words[1].to_ascii_lowercase()[..], entry.kind) {
            (b"refcount", _) => return Ok(Reply::Integer(1)),
            (b"freq" | b"idletime", _) => return fail("ERR accesses to keys are not tracked"),
            (_, Kind::Hash | Kind::Set) => "hashtable",
            (_, Kind::List) => "quicklist",
            (_, Kind::Sorted) => "skiplist",
            (_, Kind::Stream) => "stream",
            (_, Kind::String) => {
                let start = ask_all(client, "getrange", &words[2], ["0", "44"].map(Bytes::from));
                match start.await?.concat() {
                    start if exact_integer(&start).is_some() => "int",
                    start if start.len() <= 44 => "embstr",
                    _ => "raw",
                }
            }
        },
    ))
}

/// Implements `MEMORY USAGE`: estimates the bytes of a key's rows from the size of its first items.
pub async fn memory(client: &mut Client, words: &[Bytes]) -> Answer {
    /// The bytes of a row besides its key, name and value.
    const ROW_BYTES: i64 = 48;
    check_subcommand(words, &[("usage", -3)]).map_err(Halt::Error)?;
    let (key, samples) = match &words[3..] {
        [] => (&words[2], 5),
        [word, count] if is(word, "samples") && integer(count)? >= 0 => {
            (&words[2], integer(count)?)
        }
        _ => return syntax(),
    };
    let Some(entry) = client.entry(key).await?.map_err(Halt::Error)? else {
        return Ok(Reply::Null);
    };
    let samples = if samples == 0 {
        entry.length
    } else {
        samples.min(entry.length)
    };
    let number = |n: i64| Bytes::from(n.to_string());
    let sampled: usize = match entry.kind {
        Kind::String => {
            let length = ask_all(client, "strlen", key, []).await?.concat();
            exact_integer(&length).unwrap_or(0) as usize
        }
        Kind::Sorted => {
            let first = ask_all(client, "zrange", key, [number(0), number(samples - 1)]).await?;
            first.iter().map(Bytes::len).sum()
        }
        Kind::Stream => {
            let range = ["-", "+", "count"]
                .map(Bytes::from)
                .into_iter()
                .chain([number(samples)]);
            let first = ask_all(client, "xrange", key, range).await?;
            first.iter().map(Bytes::len).sum()
        }
        Kind::Hash | Kind::List | Kind::Set => {
            let parameters = vec![
                Value::Bytea(key.to_vec()),
                Value::Int8(entry.id),
                Value::Bytea(Vec::new()),
                Value::Bytea(vec![u8::MAX; 300]),
                Value::Int8(samples),
            ];
            let (database, query) = (
                client.database,
                Query::Items {
                    table: Table::Items,
                    descends: false,
                },
            );
            let batches = client.query(database, query, parameters).await?;
            let columns = batches.iter().flat_map(|batch| batch.columns());
            let cells = columns.flat_map(|column| column.as_binary::<i32>().iter().flatten());
            cells.map(<[u8]>::len).sum()
        }
    };
    let rows = (entry.length + 1) * (ROW_BYTES + key.len() as i64);
    Ok(Reply::Integer(
        rows + sampled as i64 / samples.max(1) * entry.length.max(1),
    ))
}
