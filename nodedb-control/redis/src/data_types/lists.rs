//! Commands on the elements of a list.
//!
//! Elements have consecutive positions. The key's row holds the first position.

use std::ops::Range;

use bytes::Bytes;

use crate::keys::{Answer, Entry, Halt, ITEMS, Keys, Kind, fail, position};
use crate::parts::ITEMS_MAX;
use crate::reply::{OK, Reply};
use crate::words::{Call, exact_integer, integer, is, range, syntax};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    Left,
    Right,
}

fn push(keys: &mut Keys<'_>, call: &Call, end: End, must_exist: bool) -> Answer {
    let found = keys.of_kind(call.word(1), Kind::List)?;
    if found.is_none() && must_exist {
        return Ok(Reply::Integer(0));
    }
    let mut list = found.unwrap_or_else(|| keys.new_entry(Kind::List, call.seed));
    let count = call.len() as i64 - 2;
    let places: Vec<[u8; 8]> = (0..count)
        .map(|at| match end {
            End::Left => position(list.first - 1 - at),
            End::Right => position(list.first + list.length + at),
        })
        .collect();
    let name = call.word(1);
    keys.expect(ITEMS, name, list.id, places.iter().map(|place| &place[..]))?;
    for (place, value) in places.iter().zip(call.rest(2)) {
        keys.put_item(name, list.id, place, Some(value))?;
    }
    list.length += count;
    if end == End::Left {
        list.first -= count;
    }
    keys.save(name, &list)?;
    Ok(Reply::Integer(list.length))
}

pub fn push_left(keys: &mut Keys<'_>, call: &Call) -> Answer {
    push(keys, call, End::Left, false)
}

pub fn push_right(keys: &mut Keys<'_>, call: &Call) -> Answer {
    push(keys, call, End::Right, false)
}

pub fn push_left_if_there(keys: &mut Keys<'_>, call: &Call) -> Answer {
    push(keys, call, End::Left, true)
}

pub fn push_right_if_there(keys: &mut Keys<'_>, call: &Call) -> Answer {
    push(keys, call, End::Right, true)
}

fn read(keys: &mut Keys<'_>, name: &[u8], list: &Entry, at: i64) -> Answer<Vec<u8>> {
    let value = keys.item(name, list.id, &position(list.first + at))?;
    Ok(value.unwrap_or_default())
}

/// Fails where a key operation would have to look at too many elements.
fn check_size(places: Range<i64>) -> Answer<()> {
    if places.end - places.start > ITEMS_MAX as i64 {
        Err(Halt::Large)
    } else {
        Ok(())
    }
}

/// Elements at these places, in their order.
fn read_all(
    keys: &mut Keys<'_>,
    name: &[u8],
    list: &Entry,
    places: Range<i64>,
) -> Answer<Vec<Vec<u8>>> {
    check_size(places.clone())?;
    let positions: Vec<[u8; 8]> = places.clone().map(|at| position(list.first + at)).collect();
    keys.expect(
        ITEMS,
        name,
        list.id,
        positions.iter().map(|place| &place[..]),
    )?;
    places.map(|at| read(keys, name, list, at)).collect()
}

fn pop(keys: &mut Keys<'_>, call: &Call, end: End) -> Answer {
    let count = match call.len() {
        2 => None,
        _ => match call.integer(2) {
            Ok(count) if count >= 0 => Some(count),
            _ => return fail("ERR value is out of range, must be positive"),
        },
    };
    let name = call.word(1);
    let Some(mut list) = keys.of_kind(name, Kind::List)? else {
        return Ok(if count.is_some() {
            Reply::NullArray
        } else {
            Reply::Null
        });
    };
    let wanted = count.unwrap_or(1).min(list.length);
    let places = match end {
        End::Left => 0..wanted,
        End::Right => list.length - wanted..list.length,
    };
    let mut values = read_all(keys, name, &list, places.clone())?;
    for at in places {
        keys.remove_item(ITEMS, name, list.id, &position(list.first + at))?;
    }
    if end == End::Left {
        list.first += wanted;
    } else {
        values.reverse();
    }
    list.length -= wanted;
    if wanted > 0 {
        keys.save_counted(name, &list)?;
    }
    Ok(match count {
        None => values.pop().map_or(Reply::Null, Reply::Bulk),
        Some(_) => Reply::Array(values.into_iter().map(Reply::Bulk).collect()),
    })
}

pub fn pop_left(keys: &mut Keys<'_>, call: &Call) -> Answer {
    pop(keys, call, End::Left)
}

pub fn pop_right(keys: &mut Keys<'_>, call: &Call) -> Answer {
    pop(keys, call, End::Right)
}

/// The place that an index says, from either end.
fn place(index: i64, list: &Entry) -> Option<i64> {
    let at = if index < 0 {
        index.saturating_add(list.length)
    } else {
        index
    };
    (0..list.length).contains(&at).then_some(at)
}

pub fn element(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let found = keys.of_kind(call.word(1), Kind::List)?;
    let Some(list) = found else {
        return Ok(Reply::Null);
    };
    match place(call.integer(2)?, &list) {
        Some(at) => read(keys, call.word(1), &list, at).map(Reply::Bulk),
        None => Ok(Reply::Null),
    }
}

pub fn set(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let Some(list) = keys.of_kind(call.word(1), Kind::List)? else {
        return fail("ERR no such key");
    };
    let Some(at) = place(call.integer(2)?, &list) else {
        return fail("ERR index out of range");
    };
    let at = position(list.first + at);
    keys.put_item(call.word(1), list.id, &at, Some(call.word(3)))?;
    // A client that watches the key sees that it has changed.
    keys.save(call.word(1), &list)?;
    Ok(OK)
}

pub fn elements(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let (start, end) = (call.integer(2)?, call.integer(3)?);
    let Some(list) = keys.of_kind(call.word(1), Kind::List)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    let places = range(start, end, list.length as usize);
    let places = places.start as i64..places.end as i64;
    let values = read_all(keys, call.word(1), &list, places)?;
    Ok(Reply::Array(values.into_iter().map(Reply::Bulk).collect()))
}

pub fn trim(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let (start, end) = (call.integer(2)?, call.integer(3)?);
    let name = call.word(1);
    let Some(mut list) = keys.of_kind(name, Kind::List)? else {
        return Ok(OK);
    };
    let kept = range(start, end, list.length as usize);
    let kept = kept.start as i64..kept.end as i64;
    if kept.is_empty() {
        keys.delete(name)?;
        return Ok(OK);
    }
    check_size(0..list.length - (kept.end - kept.start))?;
    let gone: Vec<[u8; 8]> = (0..list.length)
        .filter(|at| !kept.contains(at))
        .map(|at| position(list.first + at))
        .collect();
    if gone.is_empty() {
        return Ok(OK);
    }
    keys.expect(ITEMS, name, list.id, gone.iter().map(|place| &place[..]))?;
    for place in &gone {
        keys.remove_item(ITEMS, name, list.id, place)?;
    }
    list.first += kept.start;
    list.length = kept.end - kept.start;
    keys.save(name, &list)?;
    Ok(OK)
}

/// Writes the list anew with these elements.
fn rewrite(keys: &mut Keys<'_>, name: &[u8], mut list: Entry, values: &[Vec<u8>]) -> Answer<()> {
    let longest = list.length.max(values.len() as i64);
    let positions: Vec<[u8; 8]> = (0..longest).map(|at| position(list.first + at)).collect();
    keys.expect(
        ITEMS,
        name,
        list.id,
        positions.iter().map(|place| &place[..]),
    )?;
    for (at, place) in positions.iter().enumerate() {
        match values.get(at) {
            None => keys.remove_item(ITEMS, name, list.id, place)?,
            Some(value) => {
                if keys.item(name, list.id, place)?.as_ref() != Some(value) {
                    keys.put_item(name, list.id, place, Some(value))?;
                }
            }
        }
    }
    list.length = values.len() as i64;
    keys.save_counted(name, &list)
}

/// Implements Redis `LREM` on `values`: removes the first `count` elements that equal `value`. A negative `count`
/// removes the last ones instead, and 0 removes all of them.
fn take_out<T: AsRef<[u8]>>(values: &mut Vec<T>, count: i64, value: &[u8]) {
    let mut left = match count {
        0 => u64::MAX,
        count => count.unsigned_abs(),
    };
    if count < 0 {
        values.reverse();
    }
    values.retain(|own| {
        let goes = left > 0 && own.as_ref() == value;
        left -= u64::from(goes);
        !goes
    });
    if count < 0 {
        values.reverse();
    }
}

pub fn remove(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let count = call.integer(2)?;
    let name = call.word(1);
    let Some(list) = keys.of_kind(name, Kind::List)? else {
        return Ok(Reply::Integer(0));
    };
    let mut values = read_all(keys, name, &list, 0..list.length)?;
    let before = values.len();
    take_out(&mut values, count, call.word(3));
    let gone = before - values.len();
    if gone > 0 {
        rewrite(keys, name, list, &values)?;
    }
    Ok(Reply::Integer(gone as i64))
}

pub fn insert(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let behind = match call.word(2) {
        word if is(word, "before") => 0,
        word if is(word, "after") => 1,
        _ => return syntax(),
    };
    let name = call.word(1);
    let Some(list) = keys.of_kind(name, Kind::List)? else {
        return Ok(Reply::Integer(0));
    };
    let mut values = read_all(keys, name, &list, 0..list.length)?;
    let Some(at) = values.iter().position(|value| **value == *call.word(3)) else {
        return Ok(Reply::Integer(-1));
    };
    values.insert(at + behind, call.word(4).to_vec());
    rewrite(keys, name, list, &values)?;
    Ok(Reply::Integer(values.len() as i64))
}

/// The options and the progress of a search for an element, as by `LPOS`.
pub struct Search {
    is_backward: bool,
    /// The matches that are still to be skipped.
    skipped: u64,
    /// The most matches to return, if the reply is an array.
    count: Option<usize>,
    /// The most elements to look at.
    examined_max: i64,
    /// The places of the matches, in the order of the search.
    pub found: Vec<i64>,
}

impl Search {
    /// Searches for the first `count` matches, for the last ones if `count` is negative, or for all if it is 0.
    pub fn of_count(count: i64) -> Search {
        Search {
            is_backward: count < 0,
            skipped: 0,
            count: Some(if count == 0 {
                usize::MAX
            } else {
                count.unsigned_abs() as usize
            }),
            examined_max: i64::MAX,
            found: Vec::new(),
        }
    }

    /// Reads the options of `LPOS`, which follow the element.
    pub fn parse(options: &[Bytes]) -> Answer<Search> {
        let (mut rank, mut count, mut examined_max) = (1, None, i64::MAX);
        for option in options.chunks(2) {
            let limit = |error: &'static str| match exact_integer(&option[1]) {
                Some(0) => Ok(i64::MAX),
                Some(limit @ 1..) => Ok(limit),
                _ => fail(error),
            };
            match option {
                [word, value] if is(word, "rank") => rank = integer(value)?,
                [word, _] if is(word, "count") => {
                    count = Some(limit("ERR COUNT can't be negative")? as usize)
                }
                [word, _] if is(word, "maxlen") => {
                    examined_max = limit("ERR MAXLEN can't be negative")?
                }
                _ => return syntax(),
            }
            if rank == 0 {
                return fail(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                     negative to start from the end of the list",
                );
            }
        }
        Ok(Search {
            is_backward: rank < 0,
            skipped: rank.unsigned_abs() - 1,
            count,
            examined_max,
            found: Vec::new(),
        })
    }

    /// Returns the next places to look at in a list of `length` elements, after `examined` of them. `None` ends the search.
    pub fn window(&self, length: i64, examined: i64, size: i64) -> Option<Range<i64>> {
        let end = (examined + size).min(length).min(self.examined_max);
        let places = if self.is_backward {
            length - end..length - examined
        } else {
            examined..end
        };
        (examined < end && self.found.len() < self.count.unwrap_or(1)).then_some(places)
    }

    /// Looks for `element` among `values`, the first of which is at the place `start`.
    pub fn examine<T: AsRef<[u8]>>(&mut self, start: i64, values: &[T], element: &[u8]) {
        let matches = (start..)
            .zip(values)
            .filter(|(_, value)| value.as_ref() == element);
        let mut places: Vec<i64> = matches.map(|(at, _)| at).collect();
        if self.is_backward {
            places.reverse();
        }
        let skipped = self.skipped.min(places.len() as u64);
        self.skipped -= skipped;
        self.found.extend(places.into_iter().skip(skipped as usize));
        self.found.truncate(self.count.unwrap_or(1));
    }

    pub fn reply(mut self) -> Reply {
        match self.count {
            Some(_) => Reply::Array(self.found.into_iter().map(Reply::Integer).collect()),
            None => self.found.pop().map_or(Reply::Null, Reply::Integer),
        }
    }
}

/// Implements `LPOS`.
pub fn find(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let (name, mut search, mut examined) = (call.word(1), Search::parse(call.rest(3))?, 0);
    let Some(list) = keys.of_kind(name, Kind::List)? else {
        return Ok(search.reply());
    };
    // Most searches end early, so the windows begin small.
    while let Some(places) = search.window(list.length, examined, 8 + 3 * examined) {
        examined += places.end - places.start;
        check_size(0..examined)?;
        search.examine(
            places.start,
            &read_all(keys, name, &list, places)?,
            call.word(2),
        );
    }
    Ok(search.reply())
}
