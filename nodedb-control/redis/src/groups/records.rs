//! The records of a stream's consumer groups, and the key operations on them.
//!
//! They are items of the stream in `redis.dbN_items`, so they are durable and are deleted like its entries. Numbers in a
//! name are big-endian, so that names sort by them. Numbers in a value are little-endian.
//!
//! | record | name | value |
//! |---|---|---|
//! | group | `g`, name | number (8), last delivered id (16), entries read or -1 (8) |
//! | consumer | `c`, group's number, name | number (8), last seen in ms (8) |
//! | pending entry | `p`, group's number, entry id | consumer's number (8), delivered in ms (8), deliveries (8) |
//! | the same, by consumer | `q`, group's number, consumer's number, entry id | the same |
//!
//! Every writer of a record also writes the row of the key, which is the lock of all records.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;

use crate::data_types::streams::{Id, decode_id, field, parse_id};
use crate::keys::{Answer, ITEMS, Keys, Kind};
use crate::reply::{OK, Reply};
use crate::words::Call;

/// A range of the names of records.
pub type Names = Range<Vec<u8>>;

/// A consumer group of a stream.
#[derive(Clone)]
pub struct Group {
    pub name: Bytes,
    pub number: u64,
    pub last_id: Id,
    /// The number of entries that were ever added to the stream up to `last_id`, if it is known.
    pub read: Option<i64>,
}

/// A consumer in a group.
#[derive(Clone)]
pub struct Consumer {
    pub name: Bytes,
    pub number: u64,
    pub seen_ms: i64,
}

/// An entry that was delivered to a consumer and is not acknowledged yet.
#[derive(Clone, Copy)]
pub struct Pending {
    pub id: Id,
    /// The number of the consumer that owns it.
    pub consumer: u64,
    pub delivered_ms: i64,
    pub deliveries: i64,
}

/// Returns the range of all names that begin with `prefix`.
pub fn starting_with(prefix: Vec<u8>) -> Names {
    let kept = prefix.iter().rposition(|byte| *byte < u8::MAX).unwrap_or(0);
    let mut end = prefix[..=kept].to_vec();
    end[kept] += 1;
    prefix..end
}

impl Group {
    pub fn record_name(name: &[u8]) -> Vec<u8> {
        [&b"g"[..], name].concat()
    }

    pub fn decode(record_name: &[u8], value: &[u8]) -> Group {
        let read = i64::from_le_bytes(field(value, 24));
        Group {
            name: Bytes::copy_from_slice(&record_name[1..]),
            number: u64::from_le_bytes(field(value, 0)),
            last_id: Id::from_le_bytes(field(value, 8)),
            read: (read >= 0).then_some(read),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let (number, read) = (
            self.number.to_le_bytes(),
            self.read.unwrap_or(-1).to_le_bytes(),
        );
        [&number[..], &self.last_id.to_le_bytes(), &read].concat()
    }

    /// The beginning of the names of the group's records of one kind.
    pub fn prefix(&self, kind: u8) -> Vec<u8> {
        [&[kind][..], &self.number.to_be_bytes()].concat()
    }

    pub fn consumer_name(&self, name: &[u8]) -> Vec<u8> {
        [&self.prefix(b'c')[..], name].concat()
    }

    /// The name of a pending entry's record: in the list of one consumer, or in that of the whole group.
    pub fn pending_name(&self, consumer: Option<u64>, id: Id) -> Vec<u8> {
        let mut name = self.prefix(if consumer.is_some() { b'q' } else { b'p' });
        name.extend(consumer.into_iter().flat_map(u64::to_be_bytes));
        name.extend(id.to_be_bytes());
        name
    }

    /// The names of the pending entries with these ids: of one consumer, or of the whole group.
    pub fn pending_names(&self, consumer: Option<u64>, ids: &RangeInclusive<Id>) -> Names {
        let mut end = self.pending_name(consumer, *ids.end());
        end.push(0);
        self.pending_name(consumer, *ids.start())..end
    }

    /// The names of both records of a pending entry.
    pub fn names_of(&self, pending: &Pending) -> [Vec<u8>; 2] {
        [None, Some(pending.consumer)].map(|consumer| self.pending_name(consumer, pending.id))
    }
}

impl Consumer {
    pub fn decode(record_name: &[u8], value: &[u8]) -> Consumer {
        Consumer {
            name: Bytes::copy_from_slice(record_name.get(9..).unwrap_or_default()),
            number: u64::from_le_bytes(field(value, 0)),
            seen_ms: i64::from_le_bytes(field(value, 8)),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        [self.number.to_le_bytes(), self.seen_ms.to_le_bytes()].concat()
    }
}

impl Pending {
    pub fn decode(record_name: &[u8], value: &[u8]) -> Pending {
        Pending {
            id: decode_id(&record_name[record_name.len().saturating_sub(16)..]),
            consumer: u64::from_le_bytes(field(value, 0)),
            delivered_ms: i64::from_le_bytes(field(value, 8)),
            deliveries: i64::from_le_bytes(field(value, 16)),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let (delivered, deliveries) = (
            self.delivered_ms.to_le_bytes(),
            self.deliveries.to_le_bytes(),
        );
        [self.consumer.to_le_bytes(), delivered, deliveries].concat()
    }
}

/// The internal command that returns the values of the records that it names behind its key.
pub fn read(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let (key, names) = (call.word(1), call.rest(2));
    let Some(stream) = keys.of_kind(key, Kind::Stream)? else {
        return Ok(Reply::Array(vec![Reply::Null; names.len()]));
    };
    keys.expect(ITEMS, key, stream.id, names.iter().map(|name| &**name))?;
    let mut values = Vec::new();
    for name in names {
        values.push(
            keys.item(key, stream.id, name)?
                .map_or(Reply::Null, Reply::Bulk),
        );
    }
    Ok(Reply::Array(values))
}

/// The internal command that writes records. It has a name and a value for each. An empty value deletes the record.
pub fn write(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let key = call.word(1);
    let Some(stream) = keys.of_kind(key, Kind::Stream)? else {
        return Ok(OK);
    };
    let names = call.rest(2).iter().step_by(2).map(|name| &**name);
    keys.expect(ITEMS, key, stream.id, names)?;
    for record in call.rest(2).as_chunks::<2>().0 {
        if record[1].is_empty() {
            keys.remove_item(ITEMS, key, stream.id, &record[0])?
        } else {
            keys.put_item(key, stream.id, &record[0], Some(&record[1][..]))?
        }
    }
    keys.save(key, &stream).map(|()| OK)
}

/// Implements `XACK`.
pub fn acknowledge(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let (key, group_name) = (call.word(1), Group::record_name(call.word(2)));
    let Some(stream) = keys.of_kind(key, Kind::Stream)? else {
        return Ok(Reply::Integer(0));
    };
    let Some(group) = keys.item(key, stream.id, &group_name)? else {
        return Ok(Reply::Integer(0));
    };
    let group = Group::decode(&group_name, &group);
    let names = call
        .rest(3)
        .iter()
        .map(|id| Ok(group.pending_name(None, parse_id(id, 0)?)));
    let mut names = names.collect::<Answer<Vec<_>>>()?;
    names.sort_unstable();
    names.dedup();
    keys.expect(ITEMS, key, stream.id, names.iter().map(Vec::as_slice))?;
    let mut gone = Vec::new();
    for name in &names {
        if let Some(value) = keys.item(key, stream.id, name)? {
            gone.extend(group.names_of(&Pending::decode(name, &value)));
        }
    }
    keys.expect(ITEMS, key, stream.id, gone.iter().map(Vec::as_slice))?;
    for name in &gone {
        keys.remove_item(ITEMS, key, stream.id, name)?;
    }
    if !gone.is_empty() {
        keys.save(key, &stream)?;
    }
    Ok(Reply::Integer(gone.len() as i64 / 2))
}
