//! The commands on the pending entries of a consumer group: `XPENDING`, `XCLAIM` and `XAUTOCLAIM`.

use std::collections::HashMap;

use bytes::Bytes;

use super::open;
use super::records::{Group, Pending};
use super::stream::{ALL, Stream};
use crate::connection::Client;
use crate::data_types::streams::{Id, id_text, parse_end, parse_id, parse_start, shown_entry};
use crate::items::Item;
use crate::keys::{Answer, fail, fail_with};
use crate::reply::Reply;
use crate::words::{exact_integer, integer, is, syntax};

/// Pending entries that one query reads while they are filtered.
const PAGE: usize = 1024;
/// `XAUTOCLAIM` looks at this many pending entries for each that it may claim.
const ATTEMPTS_PER_CLAIM: usize = 10;

fn id_reply(id: Id) -> Reply {
    Reply::text(id_text(id))
}

/// Implements `XPENDING`.
pub async fn list(client: &mut Client, words: &[Bytes]) -> Answer {
    let (idle_min, rest) = match &words[3..] {
        [] => return summary(client, words).await,
        rest if !(3..=6).contains(&rest.len()) => return syntax(),
        [word, idle, rest @ ..] if is(word, "idle") => (integer(idle)?, rest),
        rest => (0, rest),
    };
    let [start, end, count, name @ ..] = rest else {
        return syntax();
    };
    let count = integer(count)?.max(0) as usize;
    let mut ids = parse_start(start)?..=parse_end(end)?;
    let (mut stream, group) = open(client, &words[1], &words[2], "").await?;
    let consumers = match name.first() {
        Some(name) => Vec::from_iter(stream.consumer(&group, name).await?),
        None => stream.consumers(&group).await?,
    };
    let Some(first) = consumers.first() else {
        return Ok(Reply::Array(Vec::new()));
    };
    let owner = name.first().map(|_| first.number);
    let names: HashMap<u64, &Bytes> = consumers
        .iter()
        .map(|own| (own.number, &own.name))
        .collect();
    let (now_ms, mut shown) = (stream.client.now_ms(), Vec::new());
    while shown.len() < count {
        let most = if idle_min > 0 {
            PAGE
        } else {
            PAGE.min(count - shown.len())
        };
        let page = stream.pending(&group, owner, &ids, most).await?;
        let idle = page
            .iter()
            .map(|pending| (pending, (now_ms - pending.delivered_ms).max(0)));
        let wanted = idle
            .filter(|(_, idle)| *idle >= idle_min)
            .take(count - shown.len());
        for (pending, idle) in wanted {
            let name = names.get(&pending.consumer).map(|name| &name[..]);
            stream.hold_shown(name.unwrap_or_default())?;
            let name = name.map_or(Reply::Null, Reply::bulk);
            let [idle, deliveries] = [idle, pending.deliveries].map(Reply::Integer);
            shown.push(Reply::Array(vec![
                id_reply(pending.id),
                name,
                idle,
                deliveries,
            ]));
        }
        match page.last().and_then(|last| last.id.checked_add(1)) {
            Some(next) if page.len() == most => ids = next..=*ids.end(),
            _ => break,
        }
    }
    Ok(Reply::Array(shown))
}

/// The number of pending entries, the lowest and the highest id, and the number for each consumer.
async fn summary(client: &mut Client, words: &[Bytes]) -> Answer {
    let (mut stream, group) = open(client, &words[1], &words[2], "").await?;
    let (mut total, mut each) = (0, Vec::new());
    for consumer in stream.consumers(&group).await? {
        let count = stream
            .count(group.pending_names(Some(consumer.number), &ALL))
            .await?;
        if count > 0 {
            total += count;
            each.push(Reply::Array(vec![
                Reply::bulk(&consumer.name),
                Reply::text(count.to_string()),
            ]));
        }
    }
    let mut parts = vec![Reply::Integer(total)];
    for descends in [false, true] {
        let end = stream
            .scan(
                group.pending_names(None, &ALL),
                descends,
                1,
                Pending::decode,
            )
            .await?;
        parts.push(
            end.first()
                .map_or(Reply::Null, |pending| id_reply(pending.id)),
        );
    }
    parts.push(if each.is_empty() {
        Reply::NullArray
    } else {
        Reply::Array(each)
    });
    Ok(Reply::Array(parts))
}

/// Gives pending entries to one consumer.
struct Transfer<'w> {
    name: &'w Bytes,
    /// The consumer's number, once it has got an entry.
    number: Option<u64>,
    idle_min: i64,
    now_ms: i64,
    delivered_ms: i64,
    /// The new number of deliveries, if the command sets it.
    deliveries: Option<i64>,
    only_ids: bool,
    /// The replies for the entries that it has got.
    shown: Vec<Reply>,
}

impl<'w> Transfer<'w> {
    /// Reads the consumer and the idle time of `XCLAIM` or `XAUTOCLAIM`.
    fn new(words: &'w [Bytes], now_ms: i64) -> Answer<Transfer<'w>> {
        let Some(idle_min) = exact_integer(&words[4]) else {
            let name = String::from_utf8_lossy(&words[0]).to_uppercase();
            return fail_with(format!("ERR Invalid min-idle-time argument for {name}"));
        };
        Ok(Transfer {
            name: &words[3],
            number: None,
            idle_min,
            now_ms,
            delivered_ms: now_ms,
            deliveries: None,
            only_ids: false,
            shown: Vec::new(),
        })
    }

    fn wants(&self, pending: &Pending) -> bool {
        self.idle_min <= 0 || self.now_ms - pending.delivered_ms >= self.idle_min
    }

    /// Gives the entry `id` to the consumer. `old` is its pending record, if it has one. Returns the new record.
    async fn take(
        &mut self,
        stream: &mut Stream<'_>,
        group: &Group,
        id: Id,
        old: Option<Pending>,
        item: &Item,
    ) -> Answer<Pending> {
        let consumer = match self.number {
            Some(number) => number,
            None => *self.number.insert(stream.visit(group, self.name).await?),
        };
        let counted = old
            .map_or(1, |old| old.deliveries)
            .saturating_add(i64::from(!self.only_ids));
        let new = Pending {
            id,
            consumer,
            delivered_ms: self.delivered_ms,
            deliveries: self.deliveries.unwrap_or(counted),
        };
        stream.replace(group, old.as_ref(), Some(&new));
        self.shown.push(if self.only_ids {
            id_reply(id)
        } else {
            shown_entry(item)
        });
        Ok(new)
    }

    /// Reads the options of `XCLAIM`. Returns whether it has `FORCE`, and its `LASTID`.
    fn options(&mut self, mut rest: &[Bytes]) -> Answer<(bool, Id)> {
        let (mut forces, mut last_id) = (false, 0);
        while let Some((word, behind)) = rest.split_first() {
            rest = behind;
            let name = String::from_utf8_lossy(word).to_uppercase();
            match (name.as_str(), behind) {
                ("FORCE", _) => forces = true,
                ("JUSTID", _) => self.only_ids = true,
                ("LASTID", [id, behind @ ..]) => (last_id, rest) = (parse_id(id, 0)?, behind),
                ("IDLE" | "TIME" | "RETRYCOUNT", [value, behind @ ..]) => {
                    let Some(value) = exact_integer(value) else {
                        return fail_with(format!("ERR Invalid {name} option argument for XCLAIM"));
                    };
                    match name.as_str() {
                        "IDLE" => self.delivered_ms = self.now_ms.saturating_sub(value),
                        "TIME" => self.delivered_ms = value,
                        _ => self.deliveries = (value >= 0).then_some(value),
                    }
                    rest = behind;
                }
                _ => {
                    let word = String::from_utf8_lossy(word);
                    return fail_with(format!("ERR Unrecognized XCLAIM option '{word}'"));
                }
            }
        }
        if !(0..=self.now_ms).contains(&self.delivered_ms) {
            self.delivered_ms = self.now_ms;
        }
        Ok((forces, last_id))
    }
}

/// Implements `XCLAIM`.
pub async fn claim(client: &mut Client, words: &[Bytes]) -> Answer {
    let (mut stream, mut group) = open(client, &words[1], &words[2], "").await?;
    let mut transfer = Transfer::new(words, stream.client.now_ms())?;
    let ids: Vec<Id> = words[5..]
        .iter()
        .map_while(|id| parse_id(id, 0).ok())
        .collect();
    let (forces, last_id) = transfer.options(&words[5 + ids.len()..])?;
    if last_id > group.last_id {
        group.last_id = last_id;
        stream.put_group(&group);
    }
    let mut known = stream.pending_by_id(&group, &ids).await?;
    for (&id, item) in ids.iter().zip(stream.entries_by_id(&ids).await?) {
        let old = known.get(&id).copied();
        match item {
            None => stream.replace(&group, old.as_ref(), None),
            Some(item) if old.map_or(forces, |old| transfer.wants(&old)) => {
                known.insert(
                    id,
                    transfer.take(&mut stream, &group, id, old, &item).await?,
                );
            }
            Some(_) => {}
        }
    }
    stream.save().await?;
    Ok(Reply::Array(transfer.shown))
}

/// Implements `XAUTOCLAIM`.
pub async fn claim_idle(client: &mut Client, words: &[Bytes]) -> Answer {
    let mut transfer = Transfer::new(words, client.now_ms())?;
    let (start, mut count, mut rest) = (parse_start(&words[5])?, 100, &words[6..]);
    while !rest.is_empty() {
        rest = match rest {
            [word, value, rest @ ..] if is(word, "count") => {
                count = match exact_integer(value) {
                    Some(count @ 1..=0x07ff_ffff_ffff_ffff) => count as usize,
                    _ => return fail("ERR COUNT must be > 0"),
                };
                rest
            }
            [word, rest @ ..] if is(word, "justid") => {
                transfer.only_ids = true;
                rest
            }
            _ => return syntax(),
        };
    }
    let (mut stream, group) = open(client, &words[1], &words[2], "").await?;
    let attempts = count * ATTEMPTS_PER_CLAIM;
    let all = stream
        .pending(&group, None, &(start..=Id::MAX), attempts + 1)
        .await?;
    let (mut seen, mut deleted) = (0, Vec::new());
    while count > 0 && seen < attempts.min(all.len()) {
        let part = &all[seen..(seen + count).min(attempts).min(all.len())];
        let ids: Vec<Id> = part.iter().map(|pending| pending.id).collect();
        for (old, item) in part.iter().zip(stream.entries_by_id(&ids).await?) {
            match item {
                None => {
                    stream.replace(&group, Some(old), None);
                    deleted.push(id_reply(old.id));
                }
                Some(item) if transfer.wants(old) => {
                    transfer
                        .take(&mut stream, &group, old.id, Some(*old), &item)
                        .await?;
                }
                Some(_) => continue,
            }
            count -= 1;
        }
        seen += part.len();
    }
    stream.save().await?;
    let next = id_reply(all.get(seen).map_or(0, |pending| pending.id));
    Ok(Reply::Array(vec![
        next,
        Reply::Array(transfer.shown),
        Reply::Array(deleted),
    ]))
}
