//! Commands that read all items of a hash, a set or a sorted set.
//!
//! Each is a function of the items, ordered by name or score. It returns the reply and the items to delete.

use bytes::Bytes;
use nodedb_types::budget;

use super::keys::{Answer, fail};
use super::reply::{Reply, Version};
use super::words::{Call, exact_integer, float, is, matches, range, syntax};

/// One item of a Redis value: a hash field with its value, a set member, or a sorted set member with its score.
#[derive(Clone, Debug, PartialEq)]
pub struct Item {
    pub name: Vec<u8>,
    pub value: Vec<u8>,
    pub score: f64,
}

/// The result of a Redis command that reads a whole hash, set or sorted set: its reply, and the positions of the items to
/// delete.
pub type Done = (Reply, Vec<usize>);
pub type Function = fn(&[Item], &Call) -> Answer<Done>;

fn kept(reply: Reply) -> Answer<Done> {
    Ok((reply, Vec::new()))
}

fn name(item: &Item) -> Reply {
    Reply::Bulk(item.name.clone())
}

fn value(item: &Item) -> Reply {
    Reply::Bulk(item.value.clone())
}

pub fn fields_and_values(items: &[Item], _: &Call) -> Answer<Done> {
    let pairs = items.iter().map(|item| (name(item), value(item)));
    kept(Reply::Map(pairs.collect()))
}

pub fn fields(items: &[Item], _: &Call) -> Answer<Done> {
    kept(Reply::Array(items.iter().map(name).collect()))
}

pub fn values(items: &[Item], _: &Call) -> Answer<Done> {
    kept(Reply::Array(items.iter().map(value).collect()))
}

pub fn members(items: &[Item], _: &Call) -> Answer<Done> {
    kept(Reply::Set(items.iter().map(name).collect()))
}

/// Random numbers of one command.
pub struct Random(pub u64);

impl Random {
    /// Returns a random number below `bound`, which must not be 0.
    pub fn below(&mut self, bound: usize) -> usize {
        // SplitMix64 (Steele, Lea and Flood, 2014).
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    /// So many places of `length`, none twice.
    fn places(&mut self, count: usize, length: usize) -> Vec<usize> {
        let mut all: Vec<usize> = (0..length).collect();
        let count = count.min(length);
        for at in 0..count {
            let other = at + self.below(length - at);
            all.swap(at, other);
        }
        all.truncate(count);
        all
    }
}

/// Random items: one, or as many as the command says; a negative number may take one several times.
fn random_places(items: &[Item], call: &Call) -> Answer<Option<Vec<usize>>> {
    let mut random = Random(call.seed);
    if call.len() == 2 {
        return Ok(None);
    }
    let count = call.integer(2)?;
    if !(-100_000..=i64::from(u32::MAX)).contains(&count) {
        return fail("ERR value is out of range");
    }
    Ok(Some(match count {
        _ if items.is_empty() => Vec::new(),
        0.. => random.places(count as usize, items.len()),
        _ => (0..count.unsigned_abs())
            .map(|_| random.below(items.len()))
            .collect(),
    }))
}

/// Implements `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`, which reply with randomly chosen items.
pub fn random(items: &[Item], call: &Call) -> Answer<Done> {
    let shows = match call.len() {
        2 | 3 => None,
        4 if call.is(3, "withvalues") || call.is(3, "withscores") => Some(call.is(3, "withscores")),
        _ => return syntax(),
    };
    let Some(places) = random_places(items, call)? else {
        let one = Random(call.seed).places(1, items.len()).pop();
        return kept(one.map_or(Reply::Null, |at| name(&items[at])));
    };
    let chosen = budget::ticking(places).map(|at| &items[at]);
    let Some(are_scores) = shows else {
        return kept(Reply::Array(chosen.map(name).collect()));
    };
    let second = |item: &Item| {
        if are_scores {
            Reply::Double(item.score)
        } else {
            value(item)
        }
    };
    kept(pairs(
        chosen.map(|item| (name(item), second(item))),
        call.version,
    ))
}

/// Two replies for each item: one behind another in RESP2, else in arrays of their own.
pub fn pairs(all: impl Iterator<Item = (Reply, Reply)>, version: Version) -> Reply {
    match version {
        Version::Resp2 => Reply::Array(all.flat_map(|(a, b)| [a, b]).collect()),
        Version::Resp3 => Reply::Array(all.map(|(a, b)| Reply::Array(vec![a, b])).collect()),
    }
}

pub fn pop_random(items: &[Item], call: &Call) -> Answer<Done> {
    if call.len() > 3 {
        return syntax();
    }
    if call.len() == 2 {
        let places = Random(call.seed).places(1, items.len());
        let reply = places.first().map_or(Reply::Null, |at| name(&items[*at]));
        return Ok((reply, places));
    }
    let count = match call.integer(2) {
        Ok(count) if count >= 0 => count as usize,
        _ => return fail("ERR value is out of range, must be positive"),
    };
    let places = Random(call.seed).places(count, items.len());
    let reply = places.iter().map(|at| name(&items[*at])).collect();
    Ok((Reply::Set(reply), places))
}

/// The arguments of `HSCAN`, `SSCAN` or `ZSCAN`.
pub struct Scan {
    /// The name of the command.
    name: Bytes,
    pub cursor: u64,
    pattern: Option<Bytes>,
    /// The number of items that the client wants examined, or 0.
    pub count: i64,
}

impl Scan {
    pub fn parse(call: &Call) -> Answer<Scan> {
        let cursor = std::str::from_utf8(call.word(2)).ok();
        let Some(cursor) = cursor.and_then(|text| text.parse().ok()) else {
            return fail("ERR invalid cursor");
        };
        let (name, mut pattern, mut count) = (call.words[0].clone(), None, 0);
        for option in call.rest(3).chunks(2) {
            match option {
                [word, value] if is(word, "match") => pattern = Some(value.clone()),
                [word, value] if is(word, "count") => match exact_integer(value) {
                    Some(given @ 1..) => count = given,
                    Some(_) => return syntax(),
                    None => return fail("ERR value is not an integer or out of range"),
                },
                _ => return syntax(),
            }
        }
        Ok(Scan {
            name,
            cursor,
            pattern,
            count,
        })
    }

    /// Returns the elements of the reply for those of `items` that match the pattern.
    pub fn shown<'i>(&self, items: impl Iterator<Item = &'i Item>) -> Vec<Reply> {
        let pattern = self.pattern.as_ref();
        let fits = |item: &&Item| pattern.is_none_or(|pattern| matches(pattern, &item.name));
        let found = items.filter(fits).flat_map(|item| {
            let second = match self.name.first() {
                Some(b'h' | b'H') => Some(value(item)),
                Some(b'z' | b'Z') => Some(Reply::text(super::reply::shown(item.score))),
                _ => None,
            };
            [Some(name(item)), second].into_iter().flatten()
        });
        found.collect()
    }
}

/// Implements `HSCAN`, `SSCAN` and `ZSCAN` for a small value. All matching items are returned in one reply.
pub fn scan(items: &[Item], call: &Call) -> Answer<Done> {
    let found = Scan::parse(call)?.shown(items.iter());
    kept(super::scan::scanned(0, found))
}

/// What of a sorted set a command is about.
struct Wanted {
    places: std::ops::Range<usize>,
    descends: bool,
    with_scores: bool,
    offset: usize,
    count: usize,
}

impl Wanted {
    fn of(places: std::ops::Range<usize>) -> Wanted {
        Wanted {
            places,
            descends: false,
            with_scores: false,
            offset: 0,
            count: usize::MAX,
        }
    }

    fn show(self, items: &[Item], call: &Call) -> Answer<Done> {
        let chosen = &items[self.places];
        let chosen: Vec<&Item> = if self.descends {
            chosen
                .iter()
                .rev()
                .skip(self.offset)
                .take(self.count)
                .collect()
        } else {
            chosen.iter().skip(self.offset).take(self.count).collect()
        };
        let chosen = chosen.into_iter();
        kept(if self.with_scores {
            pairs(
                chosen.map(|item| (name(item), Reply::Double(item.score))),
                call.version,
            )
        } else {
            Reply::Array(chosen.map(name).collect())
        })
    }
}

/// Parses a bound of a score range. Returns the score, and whether a leading `(` makes the bound exclusive.
pub fn score_of(text: &[u8]) -> Answer<(f64, bool)> {
    let (text, excludes) = match text {
        [b'(', rest @ ..] => (rest, true),
        _ => (text, false),
    };
    match float(text) {
        Some(bound) => Ok((bound, excludes)),
        None => fail("ERR min or max is not a float"),
    }
}

/// The first place from a score on.
fn score_bound(items: &[Item], text: &[u8], is_upper: bool) -> Answer<usize> {
    let (bound, excludes) = score_of(text)?;
    Ok(items.partition_point(|item| {
        if excludes == is_upper {
            item.score < bound
        } else {
            item.score <= bound
        }
    }))
}

/// Returns the position in `items` at which a lexicographic range starts, or ends if `is_upper`. The bound is `[name`,
/// `(name`, `-` or `+`.
fn name_bound(items: &[Item], text: &[u8], is_upper: bool) -> Answer<usize> {
    let (bound, excludes) = match text {
        b"-" => return Ok(0),
        b"+" => return Ok(items.len()),
        [b'[', rest @ ..] => (rest, false),
        [b'(', rest @ ..] => (rest, true),
        _ => return fail("ERR min or max not valid string range item"),
    };
    Ok(items.partition_point(|item| {
        if excludes == is_upper {
            *item.name < *bound
        } else {
            *item.name <= *bound
        }
    }))
}

/// The criterion by which a range of a sorted set is selected: rank, score or name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum By {
    Rank,
    Score,
    Name,
}

fn places(items: &[Item], by: By, low: &[u8], high: &[u8]) -> Answer<std::ops::Range<usize>> {
    let (low, high) = match by {
        By::Rank => {
            let integer = super::words::integer;
            return Ok(range(integer(low)?, integer(high)?, items.len()));
        }
        By::Score => (
            score_bound(items, low, false)?,
            score_bound(items, high, true)?,
        ),
        By::Name => (
            name_bound(items, low, false)?,
            name_bound(items, high, true)?,
        ),
    };
    Ok(low..high.max(low))
}

/// The parsed arguments of a Redis command that selects a range of a sorted set, such as `ZRANGE`.
pub struct Asked {
    pub by: By,
    pub descends: bool,
    with_scores: bool,
    /// The `LIMIT` option: the number of members to skip, and the maximum number to return. A negative maximum means all.
    pub limit: Option<(i64, i64)>,
    /// The positions of the range's lower and upper bound among the command's arguments, where the command name is 0.
    pub bounds: [usize; 2],
}

/// Parses a Redis command that selects a range of a sorted set, such as `ZRANGE`. `by` (rank, score or name) and
/// `descends` are what the command's name implies. The `ZRANGE` options `BYSCORE`, `BYLEX` and `REV` override them.
pub fn asked(call: &Call, mut by: By, mut descends: bool) -> Answer<Asked> {
    let is_general = call.is(0, "zrange");
    let (mut with_scores, mut limit) = (false, None);
    let mut at = 4;
    while at < call.len() {
        match call.word(at) {
            word if is(word, "withscores") => with_scores = true,
            word if is(word, "limit") && at + 2 < call.len() => {
                limit = Some((call.integer(at + 1)?, call.integer(at + 2)?));
                at += 2;
            }
            word if is(word, "rev") && is_general => descends = true,
            word if is(word, "byscore") && is_general => by = By::Score,
            word if is(word, "bylex") && is_general => by = By::Name,
            _ => return syntax(),
        }
        at += 1;
    }
    if limit.is_some() && by == By::Rank {
        return fail(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        );
    }
    if with_scores && by == By::Name {
        return fail("ERR syntax error, WITHSCORES not supported in combination with BYLEX");
    }
    Ok(Asked {
        by,
        descends,
        with_scores,
        limit,
        // The larger bound comes first where the order descends.
        bounds: if descends && by != By::Rank {
            [3, 2]
        } else {
            [2, 3]
        },
    })
}

fn ranged(items: &[Item], call: &Call, by: By, descends: bool) -> Answer<Done> {
    let asked = asked(call, by, descends)?;
    let [low, high] = asked.bounds.map(|at| call.word(at));
    let mut places = places(items, asked.by, low, high)?;
    if asked.descends && asked.by == By::Rank {
        places = items.len() - places.end..items.len() - places.start;
    }
    let (offset, count) = asked.limit.unwrap_or((0, -1));
    Wanted {
        descends: asked.descends,
        with_scores: asked.with_scores,
        offset: usize::try_from(offset).unwrap_or(usize::MAX),
        count: usize::try_from(count).unwrap_or(usize::MAX),
        ..Wanted::of(places)
    }
    .show(items, call)
}

pub fn range_of(items: &[Item], call: &Call) -> Answer<Done> {
    ranged(items, call, By::Rank, false)
}

pub fn range_descending(items: &[Item], call: &Call) -> Answer<Done> {
    ranged(items, call, By::Rank, true)
}

pub fn range_by_score(items: &[Item], call: &Call) -> Answer<Done> {
    ranged(items, call, By::Score, false)
}

pub fn range_by_score_descending(items: &[Item], call: &Call) -> Answer<Done> {
    ranged(items, call, By::Score, true)
}

pub fn range_by_name(items: &[Item], call: &Call) -> Answer<Done> {
    ranged(items, call, By::Name, false)
}

pub fn range_by_name_descending(items: &[Item], call: &Call) -> Answer<Done> {
    ranged(items, call, By::Name, true)
}

fn rank_of(items: &[Item], call: &Call, descends: bool) -> Answer<Done> {
    let found = items.iter().position(|item| *item.name == *call.word(2));
    kept(match found {
        None => Reply::Null,
        Some(at) if descends => Reply::Integer((items.len() - 1 - at) as i64),
        Some(at) => Reply::Integer(at as i64),
    })
}

pub fn rank(items: &[Item], call: &Call) -> Answer<Done> {
    rank_of(items, call, false)
}

pub fn rank_descending(items: &[Item], call: &Call) -> Answer<Done> {
    rank_of(items, call, true)
}

pub fn count_by_score(items: &[Item], call: &Call) -> Answer<Done> {
    let places = places(items, By::Score, call.word(2), call.word(3))?;
    kept(Reply::Integer(places.len() as i64))
}

pub fn count_by_name(items: &[Item], call: &Call) -> Answer<Done> {
    let places = places(items, By::Name, call.word(2), call.word(3))?;
    kept(Reply::Integer(places.len() as i64))
}

fn remove(items: &[Item], call: &Call, by: By) -> Answer<Done> {
    let places = places(items, by, call.word(2), call.word(3))?;
    Ok((Reply::Integer(places.len() as i64), places.collect()))
}

pub fn remove_by_rank(items: &[Item], call: &Call) -> Answer<Done> {
    remove(items, call, By::Rank)
}

pub fn remove_by_score(items: &[Item], call: &Call) -> Answer<Done> {
    remove(items, call, By::Score)
}

pub fn remove_by_name(items: &[Item], call: &Call) -> Answer<Done> {
    remove(items, call, By::Name)
}

fn pop(items: &[Item], call: &Call, descends: bool) -> Answer<Done> {
    let count = match call.len() {
        2 => None,
        3 => match call.integer(2) {
            Ok(count) if count >= 0 => Some(count as usize),
            _ => return fail("ERR value is out of range, must be positive"),
        },
        _ => return syntax(),
    };
    let mut places: Vec<usize> = (0..items.len()).collect();
    if descends {
        places.reverse();
    }
    places.truncate(count.unwrap_or(1));
    let popped = places
        .iter()
        .map(|at| (name(&items[*at]), Reply::Double(items[*at].score)));
    let reply = match count {
        // One member stands alone, not in an array of its own.
        None => Reply::Array(popped.flat_map(|(a, b)| [a, b]).collect()),
        Some(_) => pairs(popped, call.version),
    };
    Ok((reply, places))
}

pub fn pop_least(items: &[Item], call: &Call) -> Answer<Done> {
    pop(items, call, false)
}

pub fn pop_greatest(items: &[Item], call: &Call) -> Answer<Done> {
    pop(items, call, true)
}
