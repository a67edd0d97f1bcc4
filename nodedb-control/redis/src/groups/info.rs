//! `XINFO`: describes a stream, its groups and their consumers.

use std::collections::HashMap;

use bytes::Bytes;

use super::no_group;
use super::records::{Consumer, Group, Pending, starting_with};
use super::stream::{ALL, Stream};
use crate::connection::Client;
use crate::data_types::streams::{Id, Range, id_text, shown, shown_entry};
use crate::keys::{Answer, Halt, fail};
use crate::reply::Reply;
use crate::server::{check_subcommand, unknown_part};
use crate::words::{integer, is};

/// The entries that `XINFO STREAM … FULL` shows of each list, unless it has a `COUNT`.
const FULL_COUNT: usize = 10;

fn map(fields: Vec<(&str, Reply)>) -> Reply {
    let pairs = fields
        .into_iter()
        .map(|(name, value)| (Reply::text(name), value));
    Reply::Map(pairs.collect())
}

fn id(id: Id) -> Reply {
    Reply::text(id_text(id))
}

fn optional(number: Option<i64>) -> Reply {
    number.map_or(Reply::Null, Reply::Integer)
}

async fn pending_count(
    stream: &mut Stream<'_>,
    group: &Group,
    consumer: Option<&Consumer>,
) -> Answer {
    let names = group.pending_names(consumer.map(|consumer| consumer.number), &ALL);
    stream.count(names).await.map(Reply::Integer)
}

/// Implements `XINFO`.
pub async fn answer(client: &mut Client, words: &[Bytes]) -> Answer {
    let known = [("consumers", 4), ("groups", 3), ("stream", -3)];
    check_subcommand(words, &known).map_err(Halt::Error)?;
    let Some(mut stream) = Stream::open(client, &words[2]).await? else {
        return fail("ERR no such key");
    };
    match (&words[1].to_ascii_lowercase()[..], &words[3..]) {
        (b"groups", _) => groups(&mut stream).await,
        (b"consumers", _) => match stream.group(&words[3]).await? {
            Some(group) => consumers(&mut stream, &group).await,
            None => no_group(&words[2], &words[3]),
        },
        (_, []) => describe(&mut stream, None).await,
        (_, [full]) if is(full, "full") => describe(&mut stream, Some(FULL_COUNT)).await,
        (_, [full, word, count]) if is(full, "full") && is(word, "count") => {
            let count = match integer(count)? {
                ..0 => FULL_COUNT,
                0 => usize::MAX,
                count => count as usize,
            };
            describe(&mut stream, Some(count)).await
        }
        _ => Ok(unknown_part(words)),
    }
}

async fn groups(stream: &mut Stream<'_>) -> Answer {
    let mut all = Vec::new();
    for group in stream.groups().await? {
        let consumers = stream
            .count(starting_with(group.consumer_name(b"")))
            .await?;
        all.push(map(vec![
            ("name", Reply::bulk(&group.name)),
            ("consumers", Reply::Integer(consumers)),
            ("pending", pending_count(stream, &group, None).await?),
            ("last-delivered-id", id(group.last_id)),
            ("entries-read", optional(group.read)),
            ("lag", optional(stream.lag(&group).await?)),
        ]));
    }
    Ok(Reply::Array(all))
}

async fn consumers(stream: &mut Stream<'_>, group: &Group) -> Answer {
    let (now_ms, mut all) = (stream.client.now_ms(), Vec::new());
    for consumer in stream.consumers(group).await? {
        all.push(map(vec![
            ("name", Reply::bulk(&consumer.name)),
            (
                "pending",
                pending_count(stream, group, Some(&consumer)).await?,
            ),
            ("idle", Reply::Integer((now_ms - consumer.seen_ms).max(0))),
        ]));
    }
    Ok(Reply::Array(all))
}

/// `XINFO STREAM`. With `FULL`, `count` limits the entries of each list.
async fn describe(stream: &mut Stream<'_>, count: Option<usize>) -> Answer {
    let mut fields = vec![
        ("length", Reply::Integer(stream.length())),
        // A stream is no radix tree here, but libraries expect these two fields.
        ("radix-tree-keys", Reply::Integer(0)),
        ("radix-tree-nodes", Reply::Integer(0)),
        ("last-generated-id", id(stream.state.last_id)),
        ("max-deleted-entry-id", id(stream.state.deleted_max)),
        ("entries-added", Reply::Integer(stream.state.added)),
        ("recorded-first-entry-id", id(stream.first_id().await?)),
    ];
    let groups = stream.groups().await?;
    let Some(count) = count else {
        fields.push(("groups", Reply::Integer(groups.len() as i64)));
        for (name, descends) in [("first-entry", false), ("last-entry", true)] {
            let entry = stream.end(descends).await?;
            fields.push((name, entry.as_ref().map_or(Reply::Null, shown_entry)));
        }
        return Ok(map(fields));
    };
    let range = Range {
        ids: ALL,
        descends: false,
        count,
    };
    fields.push(("entries", shown(&stream.entries(&range).await?)));
    let mut all = Vec::new();
    for group in &groups {
        all.push(full_group(stream, group, count).await?);
    }
    fields.push(("groups", Reply::Array(all)));
    Ok(map(fields))
}

/// Shows pending entries, each with the name that `names` has for its consumer.
fn listed(stream: &mut Stream<'_>, all: Vec<Pending>, names: &HashMap<u64, &[u8]>) -> Answer {
    let mut each = Vec::new();
    for pending in all {
        let name = names.get(&pending.consumer).copied();
        stream.hold_shown(name.unwrap_or_default())?;
        let mut parts = vec![id(pending.id)];
        parts.extend(name.map(Reply::bulk));
        parts.extend([pending.delivered_ms, pending.deliveries].map(Reply::Integer));
        each.push(Reply::Array(parts));
    }
    Ok(Reply::Array(each))
}

async fn full_group(stream: &mut Stream<'_>, group: &Group, count: usize) -> Answer {
    let consumers = stream.consumers(group).await?;
    let names: HashMap<u64, &[u8]> = consumers
        .iter()
        .map(|own| (own.number, &own.name[..]))
        .collect();
    let all = stream.pending(group, None, &ALL, count).await?;
    let of_group = listed(stream, all, &names)?;
    let mut each = Vec::new();
    for consumer in &consumers {
        let pending = stream
            .pending(group, Some(consumer.number), &ALL, count)
            .await?;
        let pending = listed(stream, pending, &HashMap::new())?;
        stream.hold_shown(&consumer.name)?;
        each.push(map(vec![
            ("name", Reply::bulk(&consumer.name)),
            ("seen-time", Reply::Integer(consumer.seen_ms)),
            (
                "pel-count",
                pending_count(stream, group, Some(consumer)).await?,
            ),
            ("pending", pending),
        ]));
    }
    Ok(map(vec![
        ("name", Reply::bulk(&group.name)),
        ("last-delivered-id", id(group.last_id)),
        ("entries-read", optional(group.read)),
        ("lag", optional(stream.lag(group).await?)),
        ("pel-count", pending_count(stream, group, None).await?),
        ("pending", of_group),
        ("consumers", Reply::Array(each)),
    ]))
}
