//! Commands on streams, as key operations.
//!
//! An entry is an item. Its name is its id in 16 big-endian bytes, so items are ordered by id. Its value is its fields
//! and values as a RESP array. The key's row holds the last id that was added, and stays when the stream is empty.
//! Ranges and trimming list the items of a short stream. For a long one they are left to [`super::large_streams`].

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::items::Item;
use super::keys::{Answer, Entry, Halt, Keys, Kind, SCORES, fail};
use super::multi_key;
use super::reply::{Reply, Version};
use super::words::{Call, integer, is, syntax};

/// The id of a stream entry: milliseconds in the high 64 bits, and the sequence number in the low 64 bits.
pub type Id = u128;

/// Most entries that a key operation lists. Beyond it a query for the needed ones is cheaper.
const LISTED_MAX: i64 = 64;

fn id_of(ms: u64, sequence: u64) -> Id {
    Id::from(ms) << 64 | Id::from(sequence)
}

/// Decodes the id of a Redis stream entry from the bytes under which the entry is stored.
pub fn decode_id(bytes: &[u8]) -> Id {
    bytes.try_into().map_or(0, Id::from_be_bytes)
}

pub fn last_id(stream: &Entry) -> Id {
    decode_id(&stream.value)
}

pub fn id_text(id: Id) -> String {
    format!("{}-{}", id >> 64, id as u64)
}

/// Parses a stream id of the form `ms-sequence` or `ms`. The second form gets `sequence` as its sequence number.
pub fn parse_id(text: &[u8], sequence: u64) -> Answer<Id> {
    let parsed = std::str::from_utf8(text).ok().and_then(|text| {
        Some(match text.split_once('-') {
            Some((ms, sequence)) => id_of(ms.parse().ok()?, sequence.parse().ok()?),
            None => id_of(text.parse().ok()?, sequence),
        })
    });
    match parsed {
        Some(id) => Ok(id),
        None => fail("ERR Invalid stream ID specified as stream command argument"),
    }
}

/// Decodes a stored Redis stream entry into a flat list: field, value, field, value, and so on.
pub fn fields(item: &Item) -> Vec<Bytes> {
    let array = multi_key::Answer::read(item.value.clone());
    array.texts().unwrap_or_default()
}

fn array(words: &[Bytes]) -> Reply {
    Reply::Array(
        words
            .iter()
            .map(|word| Reply::Bulk(word.to_vec()))
            .collect(),
    )
}

/// Formats stream entries as the reply of `XRANGE`.
pub fn shown(items: &[Item]) -> Reply {
    let entries = items.iter().map(|item| {
        let id = Reply::text(id_text(decode_id(&item.name)));
        Reply::Array(vec![id, array(&fields(item))])
    });
    Reply::Array(entries.collect())
}

/// A range of Redis stream entries to read: the ids, the direction and the maximum count.
pub struct Range {
    pub ids: RangeInclusive<Id>,
    pub descends: bool,
    pub count: usize,
}

impl Range {
    /// Creates a range that selects the first `count` entries of a Redis stream after the entry id `id`. `id` must be less
    /// than `Id::MAX`.
    pub fn after(id: Id, count: usize) -> Range {
        Range {
            ids: id + 1..=Id::MAX,
            descends: false,
            count,
        }
    }

    /// Parses a Redis `XRANGE` or `XREVRANGE` request into the range of stream entries that it selects.
    pub fn parse(words: &[Bytes]) -> Answer<Range> {
        let descends = is(&words[0], "xrevrange");
        let bound = |text: &[u8], sequence: u64| match text {
            b"-" => Ok((0, false)),
            b"+" => Ok((Id::MAX, false)),
            [b'(', id @ ..] => parse_id(id, sequence).map(|id| (id, true)),
            id => parse_id(id, sequence).map(|id| (id, false)),
        };
        let (start, is_excluded) = bound(&words[2 + usize::from(descends)], 0)?;
        let Some(start) = start.checked_add(Id::from(is_excluded)) else {
            return fail("ERR invalid start ID for the interval");
        };
        let (end, is_excluded) = bound(&words[3 - usize::from(descends)], u64::MAX)?;
        let Some(end) = end.checked_sub(Id::from(is_excluded)) else {
            return fail("ERR invalid end ID for the interval");
        };
        let mut count = usize::MAX;
        for option in words[4..].chunks(2) {
            match option {
                [word, value] if is(word, "count") => count = integer(value)?.max(0) as usize,
                _ => return syntax(),
            }
        }
        Ok(Range {
            ids: start..=end,
            descends,
            count,
        })
    }

    /// Reads the entries of a short stream.
    fn list(&self, keys: &mut Keys<'_>, name: &[u8], stream: &Entry) -> Answer<Vec<Item>> {
        if stream.length > LISTED_MAX {
            return Err(Halt::Large);
        }
        let mut items = keys.items(name, stream)?;
        items.retain(|item| self.ids.contains(&decode_id(&item.name)));
        if self.descends {
            items.reverse();
        }
        items.truncate(self.count);
        Ok(items)
    }

    /// Removes the entries of a short stream, and returns their number.
    fn remove(&self, keys: &mut Keys<'_>, name: &[u8], stream: &mut Entry) -> Answer<i64> {
        let items = self.list(keys, name, stream)?;
        let ids: Vec<Id> = items.iter().map(|item| decode_id(&item.name)).collect();
        remove(keys, name, stream, &ids)
    }
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
pub struct Options {
    length_max: Option<i64>,
    id_min: Option<Id>,
    /// Most entries to remove.
    limit: Option<i64>,
    must_exist: bool,
    /// The position of the first argument after the options of a Redis `XADD` or `XTRIM`. For `XADD`, that argument is the
    /// new entry's id.
    pub end: usize,
}

impl Options {
    pub fn parse(words: &[Bytes]) -> Answer<Options> {
        let adds = is(&words[0], "xadd");
        let (mut options, mut is_approximate, mut rest) = (Options::default(), false, &words[2..]);
        loop {
            rest = match rest {
                [word, _, ..] if is(word, "maxlen") || is(word, "minid") => {
                    if options.trims() {
                        return fail(
                            "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                        );
                    }
                    let has_sign = rest.len() > 2 && matches!(&rest[1][..], b"~" | b"=");
                    is_approximate = has_sign && *rest[1] == *b"~";
                    let at = 1 + usize::from(has_sign);
                    match is(word, "minid") {
                        true => options.id_min = Some(parse_id(&rest[at], 0)?),
                        false => options.length_max = Some(integer(&rest[at])?),
                    }
                    if options.length_max.is_some_and(i64::is_negative) {
                        return fail("ERR The MAXLEN argument must be >= 0.");
                    }
                    &rest[at + 1..]
                }
                [word, limit, rest @ ..] if is(word, "limit") => {
                    options.limit = Some(integer(limit)?);
                    if options.limit.is_some_and(i64::is_negative) {
                        return fail("ERR The LIMIT argument must be >= 0.");
                    }
                    rest
                }
                [word, rest @ ..] if adds && is(word, "nomkstream") => {
                    options.must_exist = true;
                    rest
                }
                [_, ..] if !adds => return syntax(),
                _ => break,
            };
        }
        options.end = words.len() - rest.len();
        match (options.limit, options.trims()) {
            (Some(1..), false) => fail(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ),
            (_, false) if !adds => {
                fail("ERR syntax error, XTRIM must be called with a trimming strategy")
            }
            (Some(_), _) if !is_approximate => {
                fail("ERR syntax error, LIMIT cannot be used without the special ~ option")
            }
            _ => Ok(options),
        }
    }

    fn trims(&self) -> bool {
        self.length_max.is_some() || self.id_min.is_some()
    }

    /// Returns the oldest entries that the `MAXLEN` or `MINID` option removes from a Redis stream with `length` entries.
    /// Returns `None` if there is nothing to trim.
    pub fn excess(&self, length: i64) -> Option<Range> {
        let (last, count) = match (self.id_min, self.length_max) {
            (Some(id), _) => (id.checked_sub(1)?, length),
            (None, most) => (Id::MAX, length - most?),
        };
        let limit = self.limit.filter(|limit| *limit > 0);
        let count = count.min(limit.unwrap_or(i64::MAX));
        (count > 0).then_some(Range {
            ids: 0..=last,
            descends: false,
            count: count as usize,
        })
    }
}

fn remove(keys: &mut Keys<'_>, name: &[u8], stream: &mut Entry, ids: &[Id]) -> Answer<i64> {
    let items: Vec<[u8; 16]> = ids.iter().map(|id| id.to_be_bytes()).collect();
    keys.expect(SCORES, name, stream.id, items.iter().map(|item| &item[..]))?;
    let before = stream.length;
    for item in &items {
        if keys.has_item(SCORES, name, stream.id, item)? {
            keys.remove_item(SCORES, name, stream.id, item)?;
            stream.length -= 1;
        }
    }
    Ok(before - stream.length)
}

pub fn add(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let options = Options::parse(&call.words)?;
    let (name, given) = (call.word(1), call.word(options.end));
    // The ids from which the next free one is taken.
    let wanted = match (given, given.strip_suffix(b"-*")) {
        _ if options.end == call.len() => 0..=0,
        (b"*", _) => id_of(keys.now_ms() as u64, 0)..=Id::MAX,
        (_, Some(ms)) if !ms.contains(&b'-') => parse_id(ms, 0)?..=parse_id(ms, u64::MAX)?,
        _ => parse_id(given, 0)?..=parse_id(given, 0)?,
    };
    let fields = call.rest(options.end + 1);
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return fail("ERR wrong number of arguments for 'xadd' command");
    }
    if *wanted.end() == 0 {
        return fail("ERR The ID specified in XADD must be greater than 0-0");
    }
    let mut stream = match keys.of_kind(name, Kind::Stream)? {
        Some(stream) => stream,
        None if options.must_exist => return Ok(Reply::Null),
        None => keys.new_entry(Kind::Stream, call.seed),
    };
    let Some(next) = last_id(&stream).checked_add(1) else {
        return fail("ERR The stream has exhausted the last possible ID, unable to add more items");
    };
    let id = next.max(*wanted.start());
    if id > *wanted.end() {
        return fail(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        );
    }
    let value = array(fields).encoded(Version::Resp2);
    stream.value = id.to_be_bytes().to_vec();
    // A key operation does not list what it has written itself, so the older entries are trimmed first.
    let mut is_kept = true;
    if let Some(excess) = options.excess(stream.length + 1) {
        let removed = excess.remove(keys, name, &mut stream)?;
        is_kept = removed as usize == excess.count || !excess.ids.contains(&id);
    }
    if is_kept {
        keys.put_entry(name, stream.id, &id.to_be_bytes(), &value)?;
        stream.length += 1;
    }
    keys.save(name, &stream)?;
    Ok(Reply::text(id_text(id)))
}

pub fn range(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let range = Range::parse(&call.words)?;
    match keys.of_kind(call.word(1), Kind::Stream)? {
        None => Ok(shown(&[])),
        Some(_) if range.count == 0 => Ok(Reply::NullArray),
        Some(stream) => Ok(shown(&range.list(keys, call.word(1), &stream)?)),
    }
}

/// Runs a removal on an existing stream, and answers with the number of removed entries.
fn shrink(
    keys: &mut Keys<'_>,
    name: &[u8],
    removal: impl FnOnce(&mut Keys<'_>, &mut Entry) -> Answer<i64>,
) -> Answer {
    let Some(mut stream) = keys.of_kind(name, Kind::Stream)? else {
        return Ok(Reply::Integer(0));
    };
    let removed = removal(keys, &mut stream)?;
    if removed > 0 {
        keys.save(name, &stream)?;
    }
    Ok(Reply::Integer(removed))
}

pub fn delete(keys: &mut Keys<'_>, call: &Call) -> Answer {
    shrink(keys, call.word(1), |keys, stream| {
        let ids = call.rest(2).iter().map(|id| parse_id(id, 0));
        remove(
            keys,
            call.word(1),
            stream,
            &ids.collect::<Answer<Vec<_>>>()?,
        )
    })
}

pub fn trim(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let options = Options::parse(&call.words)?;
    shrink(keys, call.word(1), |keys, stream| {
        let excess = options.excess(stream.length);
        excess.map_or(Ok(0), |excess| excess.remove(keys, call.word(1), stream))
    })
}
