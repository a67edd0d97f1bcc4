//! Consumer groups of streams.
//!
//! `XACK` is a key operation. Every other command is a transaction that locks the stream's key first.
//!
//! | file | holds |
//! |---|---|
//! | this one | `XGROUP`, `XREADGROUP` and `XSETID` |
//! | [`records`] | how groups are stored, and `XACK` |
//! | [`stream`] | reading and writing them in a transaction |
//! | [`pending`] | `XPENDING`, `XCLAIM` and `XAUTOCLAIM` |
//! | [`info`] | `XINFO` |

pub mod info;
pub mod pending;
pub mod records;
pub mod stream;

use bytes::Bytes;

use self::records::{Group, Pending, starting_with};
use self::stream::{ALL, Stream};
use super::connection::Client;
use super::keys::{Answer, Halt, fail, fail_with};
use super::parts::ITEMS_MAX;
use super::reply::{OK, Reply};
use super::server::{check_subcommand, unknown_part};
use super::words::{integer, is, syntax};
use crate::data_types::streams::{self, Id, Range, Reading, State, decode_id, id_text, parse_id};

fn no_group<T>(key: &[u8], group: &[u8]) -> Answer<T> {
    let [key, group] = [key, group].map(String::from_utf8_lossy);
    fail_with(format!(
        "NOGROUP No such consumer group '{group}' for key name '{key}'"
    ))
}

/// Locks a stream, and returns it with one of its groups. `context` ends the error message if either is missing.
async fn open<'a>(
    client: &'a mut Client,
    key: &Bytes,
    name: &Bytes,
    context: &str,
) -> Answer<(Stream<'a>, Group)> {
    if let Some(mut stream) = Stream::open(client, key).await?
        && let Some(group) = stream.group(name).await?
    {
        return Ok((stream, group));
    }
    let [key, name] = [key, name].map(|word| String::from_utf8_lossy(word));
    fail_with(format!(
        "NOGROUP No such key '{key}' or consumer group '{name}'{context}"
    ))
}

/// The options of `XGROUP CREATE` and `XGROUP SETID`: whether to create the stream, and the entries read.
fn options(words: &[Bytes]) -> Answer<(bool, Option<i64>)> {
    let (mut creates, mut read, mut rest) = (false, None, words.get(5..).unwrap_or_default());
    loop {
        rest = match rest {
            [] => return Ok((creates, read)),
            [word, rest @ ..] if is(word, "mkstream") && is(&words[1], "create") => {
                creates = true;
                rest
            }
            [word, count, rest @ ..] if is(word, "entriesread") => {
                read = match integer(count)? {
                    ..-1 => return fail("ERR value for ENTRIESREAD must be positive or -1"),
                    count => (count >= 0).then_some(count),
                };
                rest
            }
            _ => return Err(Halt::Error(unknown_part(words))),
        };
    }
}

/// Implements `XGROUP`.
pub async fn manage(client: &mut Client, words: &[Bytes]) -> Answer {
    let known = [
        ("create", -5),
        ("createconsumer", 5),
        ("delconsumer", 5),
        ("destroy", 4),
        ("setid", -5),
    ];
    check_subcommand(words, &known).map_err(Halt::Error)?;
    let (key, name, (creates, read)) = (&words[2], &words[3], options(words)?);
    if creates && Stream::open(client, key).await?.is_none() {
        if words[4] != "$" {
            parse_id(&words[4], 0)?;
        }
        client
            .operate(streams::set_state, key, [State::default().encode()], true)
            .await?;
    }
    let Some(mut stream) = Stream::open(client, key).await? else {
        return fail(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
             MKSTREAM option to create an empty stream automatically.",
        );
    };
    let last_id = stream.state.last_id;
    let id = || {
        if words[4] == "$" {
            Ok(last_id)
        } else {
            parse_id(&words[4], 0)
        }
    };
    let reply = match (
        &words[1].to_ascii_lowercase()[..],
        stream.group(name).await?,
    ) {
        (b"create", known) => {
            let (name, number, last_id) = (name.clone(), stream.new_number(), id()?);
            if known.is_some() {
                return fail("BUSYGROUP Consumer Group name already exists");
            }
            stream.put_group(&Group {
                name,
                number,
                last_id,
                read,
            });
            OK
        }
        (b"destroy", None) => Reply::Integer(0),
        (_, None) => return no_group(key, name),
        (b"destroy", Some(group)) => {
            for kind in *b"cpq" {
                stream.clear(starting_with(group.prefix(kind))).await?;
            }
            stream.put(Group::record_name(name), Vec::new());
            Reply::Integer(1)
        }
        (b"setid", Some(group)) => {
            let last_id = match &words[4][..] {
                b"-" => 0,
                b"+" => Id::MAX,
                _ => id()?,
            };
            stream.put_group(&Group {
                last_id,
                read,
                ..group
            });
            OK
        }
        (b"createconsumer", Some(group)) => {
            let is_new = stream.consumer(&group, &words[4]).await?.is_none();
            if is_new {
                stream.visit(&group, &words[4]).await?;
            }
            Reply::Integer(i64::from(is_new))
        }
        (_, Some(group)) => Reply::Integer(delete_consumer(&mut stream, &group, &words[4]).await?),
    };
    stream.save().await?;
    // A blocked reader may have entries now, or may have lost its group.
    client.signal_keys(client.database, [key]);
    Ok(reply)
}

/// Deletes a consumer with its pending entries, and returns their number.
async fn delete_consumer(stream: &mut Stream<'_>, group: &Group, name: &[u8]) -> Answer<i64> {
    let Some(consumer) = stream.consumer(group, name).await? else {
        return Ok(0);
    };
    let all = stream
        .pending(group, Some(consumer.number), &ALL, usize::MAX)
        .await?;
    for part in all.chunks(ITEMS_MAX) {
        part.iter()
            .for_each(|pending| stream.replace(group, Some(pending), None));
        stream.save().await?;
    }
    stream.put(group.consumer_name(name), Vec::new());
    Ok(all.len() as i64)
}

/// Implements `XREADGROUP` without its waiting. The reply is a null array if there is nothing to deliver.
pub async fn read(client: &mut Client, words: &[Bytes]) -> Answer {
    const CONTEXT: &str = " in XREADGROUP with GROUP option";
    let reading = Reading::parse(words)?;
    let Some([name, consumer]) = reading.group else {
        return fail("ERR Missing GROUP option for XREADGROUP");
    };
    let mut starts = Vec::new();
    // Nothing is delivered unless all streams have the group.
    for (key, id) in reading.keys.iter().zip(reading.ids) {
        if reading.keys.len() > 1 || *id != ">" {
            open(client, key, name, CONTEXT).await?;
        }
        starts.push(match &id[..] {
            b">" => None,
            b"$" => {
                return fail(
                    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this \
                     consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just \
                     return an empty result set.",
                );
            }
            id => Some(parse_id(id, 0)?),
        });
    }
    let mut found = Vec::new();
    for (key, start) in reading.keys.iter().zip(starts) {
        let (mut stream, group) = open(client, key, name, CONTEXT).await?;
        let entries = match start {
            None | Some(Id::MAX) => deliver(&mut stream, group, consumer, &reading).await?,
            Some(after) => {
                Some(history(&mut stream, &group, consumer, after, reading.count).await?)
            }
        };
        stream.save().await?;
        found.extend(entries.map(|entries| (Reply::bulk(key), entries)));
    }
    Ok(streams::by_stream(found, client.version()).unwrap_or(Reply::NullArray))
}

/// Delivers the entries that no consumer of the group has got yet. Returns `None` if there are none.
async fn deliver(
    stream: &mut Stream<'_>,
    mut group: Group,
    consumer: &Bytes,
    reading: &Reading<'_>,
) -> Answer<Option<Reply>> {
    if group.last_id >= stream.state.last_id {
        return Ok(None);
    }
    let items = stream
        .entries(&Range::after(group.last_id, reading.count))
        .await?;
    if items.is_empty() {
        return Ok(None);
    }
    stream.client.hold_entries(&items)?;
    let (consumer, delivered_ms) = (
        stream.visit(&group, consumer).await?,
        stream.client.now_ms(),
    );
    for part in items.chunks(ITEMS_MAX) {
        let ids: Vec<Id> = part.iter().map(|item| decode_id(&item.name)).collect();
        for id in &ids {
            stream.advance(&mut group, *id).await?;
        }
        if reading.needs_acknowledgement {
            // After `XGROUP SETID` an entry can be pending already.
            let earlier = stream.pending_by_id(&group, &ids).await?;
            for id in ids {
                let new = Pending {
                    id,
                    consumer,
                    delivered_ms,
                    deliveries: 1,
                };
                stream.replace(&group, earlier.get(&id), Some(&new));
            }
        }
        stream.put_group(&group);
        stream.save().await?;
    }
    Ok(Some(streams::shown(&items)))
}

/// Delivers a consumer's pending entries behind the id `after` again.
async fn history(
    stream: &mut Stream<'_>,
    group: &Group,
    consumer: &Bytes,
    after: Id,
    count: usize,
) -> Answer {
    let (consumer, now_ms) = (stream.visit(group, consumer).await?, stream.client.now_ms());
    let all = stream
        .pending(group, Some(consumer), &(after + 1..=Id::MAX), count)
        .await?;
    let ids: Vec<Id> = all.iter().map(|pending| pending.id).collect();
    let mut shown = Vec::new();
    for (mut pending, item) in all.into_iter().zip(stream.entries_by_id(&ids).await?) {
        let Some(item) = item else {
            shown.push(Reply::Array(vec![
                Reply::text(id_text(pending.id)),
                Reply::NullArray,
            ]));
            continue;
        };
        (pending.delivered_ms, pending.deliveries) = (now_ms, pending.deliveries.saturating_add(1));
        stream.replace(group, None, Some(&pending));
        shown.push(streams::shown_entry(&item));
    }
    Ok(Reply::Array(shown))
}

/// Implements `XSETID`.
pub async fn set_id(client: &mut Client, words: &[Bytes]) -> Answer {
    let (last_id, mut added, mut deleted_max) = (parse_id(&words[2], 0)?, None, 0);
    for option in words[3..].chunks(2) {
        match option {
            [word, count] if is(word, "entriesadded") => match integer(count)? {
                ..0 => return fail("ERR entries_added must be positive"),
                count => added = Some(count),
            },
            [word, id] if is(word, "maxdeletedid") => deleted_max = parse_id(id, 0)?,
            _ => return syntax(),
        }
        if last_id < deleted_max {
            return fail(
                "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
            );
        }
    }
    let Some(mut stream) = Stream::open(client, &words[1]).await? else {
        return fail("ERR no such key");
    };
    if stream
        .end(true)
        .await?
        .is_some_and(|last| last_id < decode_id(&last.name))
    {
        return fail("ERR The ID specified in XSETID is smaller than the target stream top item");
    }
    if added.is_some_and(|added| added < stream.length()) {
        return fail(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        );
    }
    let state = State {
        last_id,
        added: added.unwrap_or(stream.state.added),
        deleted_max: if deleted_max > 0 {
            deleted_max
        } else {
            stream.state.deleted_max
        },
    };
    client
        .operate(streams::set_state, &words[1], [state.encode()], true)
        .await?;
    Ok(OK)
}
