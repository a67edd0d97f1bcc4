//! Commands on streams, as key operations.
//!
//! An entry is an item. Its name is its id in 16 big-endian bytes, so items are ordered by id. Its value is its fields
//! and values as a RESP array. The key's row holds the [`State`], and stays when the stream is empty.
//! Ranges and trimming list the items of a short stream. For a long one they are left to [`crate::large_streams`].

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;

use crate::items::Item;
use crate::keys::{Answer, Entry, Halt, Keys, Kind, SCORES, fail, fail_with};
use crate::multi_key;
use crate::reply::{OK, Reply, Version};
use crate::words::{Call, exact_integer, integer, is, syntax};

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

/// Returns the `N` bytes of `value` from position `at`, or zeros if it is too short.
pub fn field<const N: usize>(value: &[u8], at: usize) -> [u8; N] {
    let bytes = value.get(at..).and_then(<[u8]>::first_chunk::<N>);
    bytes.copied().unwrap_or([0; N])
}

/// What the row of a stream's key says about the stream.
///
/// | bytes | hold |
/// |---|---|
/// | 16 | `last_id`, big-endian like the name of an entry |
/// | 8 | `added`, little-endian |
/// | 16 | `deleted_max`, little-endian |
#[derive(Clone, Copy, Default)]
pub struct State {
    /// The id of the last entry that was added.
    pub last_id: Id,
    /// The number of entries that were ever added.
    pub added: i64,
    /// The highest id that `XDEL` has deleted, or 0.
    pub deleted_max: Id,
}

impl State {
    pub fn of(stream: &Entry) -> State {
        State {
            last_id: Id::from_be_bytes(field(&stream.value, 0)),
            // Earlier versions stored only the last id.
            added: i64::from_le_bytes(field(&stream.value, 16)).max(stream.length),
            deleted_max: Id::from_le_bytes(field(&stream.value, 24)),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let last_id = self.last_id.to_be_bytes();
        [
            &last_id[..],
            &self.added.to_le_bytes(),
            &self.deleted_max.to_le_bytes(),
        ]
        .concat()
    }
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

/// Formats a stream entry as its id and its fields.
pub fn shown_entry(item: &Item) -> Reply {
    let id = Reply::text(id_text(decode_id(&item.name)));
    Reply::Array(vec![id, array(&fields(item))])
}

/// Formats stream entries as the reply of `XRANGE`.
pub fn shown(items: &[Item]) -> Reply {
    Reply::Array(items.iter().map(shown_entry).collect())
}

/// Formats keys with their entries as the reply of `XREAD`. Returns `None` if there are no keys.
pub fn by_stream(found: Vec<(Reply, Reply)>, version: Version) -> Option<Reply> {
    (!found.is_empty()).then(|| match version {
        Version::Resp3 => Reply::Map(found),
        Version::Resp2 => {
            let pair = |(key, entries)| Reply::Array(vec![key, entries]);
            Reply::Array(found.into_iter().map(pair).collect())
        }
    })
}

/// The arguments of `XREAD` or `XREADGROUP`.
pub struct Reading<'w> {
    /// The group and the consumer.
    pub group: Option<[&'w Bytes; 2]>,
    pub needs_acknowledgement: bool,
    /// The most entries of each stream.
    pub count: usize,
    /// `None` if the command does not wait. Zero if it waits without a limit.
    pub timeout: Option<Duration>,
    pub keys: &'w [Bytes],
    /// For each key the id behind which it is read.
    pub ids: &'w [Bytes],
}

impl<'w> Reading<'w> {
    pub fn parse(words: &'w [Bytes]) -> Answer<Reading<'w>> {
        let (mut count, mut timeout, mut rest) = (usize::MAX, None, &words[1..]);
        let (mut group, mut needs_acknowledgement) = (None, true);
        let only_for_groups = |option: &str| {
            if is(&words[0], "xread") {
                fail_with(format!(
                    "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
                ))
            } else {
                Ok(())
            }
        };
        let streams = loop {
            rest = match rest {
                [word, value, rest @ ..] if is(word, "count") => {
                    let given = usize::try_from(integer(value)?).ok();
                    count = given.filter(|count| *count > 0).unwrap_or(usize::MAX);
                    rest
                }
                [word, value, rest @ ..] if is(word, "block") => {
                    timeout = match exact_integer(value) {
                        Some(ms @ 0..) => Some(Duration::from_millis(ms as u64)),
                        Some(_) => return fail("ERR timeout is negative"),
                        None => return fail("ERR timeout is not an integer or out of range"),
                    };
                    rest
                }
                [word, name, consumer, rest @ ..] if is(word, "group") => {
                    only_for_groups("GROUP")?;
                    group = Some([name, consumer]);
                    rest
                }
                [word, rest @ ..] if is(word, "noack") => {
                    only_for_groups("NOACK")?;
                    needs_acknowledgement = false;
                    rest
                }
                [word, _, ..] if is(word, "streams") => break &rest[1..],
                _ => return syntax(),
            };
        };
        if !streams.len().is_multiple_of(2) {
            return fail(
                "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
            );
        }
        let (keys, ids) = streams.split_at(streams.len() / 2);
        Ok(Reading {
            group,
            needs_acknowledgement,
            count,
            timeout,
            keys,
            ids,
        })
    }
}

/// An end of an interval of ids, and whether a leading `(` excludes it.
fn bound(text: &[u8], sequence: u64) -> Answer<(Id, bool)> {
    match text {
        b"-" => Ok((0, false)),
        b"+" => Ok((Id::MAX, false)),
        [b'(', id @ ..] => parse_id(id, sequence).map(|id| (id, true)),
        id => parse_id(id, sequence).map(|id| (id, false)),
    }
}

/// Parses the start of an interval of ids, and returns the first id in it.
pub fn parse_start(text: &[u8]) -> Answer<Id> {
    let (start, is_excluded) = bound(text, 0)?;
    let start = start.checked_add(Id::from(is_excluded));
    start.map_or_else(|| fail("ERR invalid start ID for the interval"), Ok)
}

/// Parses the end of an interval of ids, and returns the last id in it.
pub fn parse_end(text: &[u8]) -> Answer<Id> {
    let (end, is_excluded) = bound(text, u64::MAX)?;
    let end = end.checked_sub(Id::from(is_excluded));
    end.map_or_else(|| fail("ERR invalid end ID for the interval"), Ok)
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
        let start = parse_start(&words[2 + usize::from(descends)])?;
        let end = parse_end(&words[3 - usize::from(descends)])?;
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
        Ok(remove(keys, name, stream, &ids)?.len() as i64)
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
                    if is(word, "minid") {
                        options.id_min = Some(parse_id(&rest[at], 0)?);
                    } else {
                        options.length_max = Some(integer(&rest[at])?);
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

/// Removes entries, and returns the ids of those that existed.
fn remove(keys: &mut Keys<'_>, name: &[u8], stream: &mut Entry, ids: &[Id]) -> Answer<Vec<Id>> {
    let items: Vec<[u8; 16]> = ids.iter().map(|id| id.to_be_bytes()).collect();
    keys.expect(SCORES, name, stream.id, items.iter().map(|item| &item[..]))?;
    stream.value = State::of(stream).encode();
    let mut removed = Vec::new();
    for (id, item) in ids.iter().zip(&items) {
        if keys.has_item(SCORES, name, stream.id, item)? {
            keys.remove_item(SCORES, name, stream.id, item)?;
            stream.length -= 1;
            removed.push(*id);
        }
    }
    Ok(removed)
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
    let mut state = State::of(&stream);
    let Some(next) = state.last_id.checked_add(1) else {
        return fail("ERR The stream has exhausted the last possible ID, unable to add more items");
    };
    let id = next.max(*wanted.start());
    if id > *wanted.end() {
        return fail(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        );
    }
    let value = array(fields).encoded(Version::Resp2);
    (state.last_id, state.added) = (id, state.added.saturating_add(1));
    stream.value = state.encode();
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
        let removed = remove(
            keys,
            call.word(1),
            stream,
            &ids.collect::<Answer<Vec<_>>>()?,
        )?;
        let mut state = State::of(stream);
        state.deleted_max = removed.iter().copied().fold(state.deleted_max, Id::max);
        stream.value = state.encode();
        Ok(removed.len() as i64)
    })
}

/// The internal command that trims the entries with the encoded ids behind its key.
pub fn discard(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let ids: Vec<Id> = call.rest(2).iter().map(|id| decode_id(id)).collect();
    shrink(keys, call.word(1), |keys, stream| {
        Ok(remove(keys, call.word(1), stream, &ids)?.len() as i64)
    })
}

/// The internal command that returns the stored fields of the entries with the encoded ids behind its key.
pub fn by_id(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let (name, ids) = (call.word(1), call.rest(2));
    let Some(stream) = keys.of_kind(name, Kind::Stream)? else {
        return Ok(Reply::Array(vec![Reply::Null; ids.len()]));
    };
    keys.expect(SCORES, name, stream.id, ids.iter().map(|id| &**id))?;
    let mut values = Vec::new();
    for id in ids {
        let item = keys.entry(name, stream.id, id)?;
        values.push(item.map_or(Reply::Null, |item| Reply::Bulk(item.value)));
    }
    Ok(Reply::Array(values))
}

/// The internal command that gives a stream the encoded [`State`] behind its key. It creates a missing stream.
pub fn set_state(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let found = keys.of_kind(call.word(1), Kind::Stream)?;
    let mut stream = found.unwrap_or_else(|| keys.new_entry(Kind::Stream, call.seed));
    stream.value = call.word(2).to_vec();
    keys.save(call.word(1), &stream).map(|()| OK)
}

pub fn trim(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let options = Options::parse(&call.words)?;
    shrink(keys, call.word(1), |keys, stream| {
        let excess = options.excess(stream.length);
        excess.map_or(Ok(0), |excess| excess.remove(keys, call.word(1), stream))
    })
}
