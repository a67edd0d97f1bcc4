//! Commands on single members of a sorted set.

use bytes::Bytes;

use crate::data_types::hashes::remove;
use crate::keys::{Answer, Entry, Keys, Kind, SCORES, fail, is_shortened};
use crate::reply::Reply;
use crate::words::{Call, float, is, syntax};

/// What `ZADD` does with a member that is there, or not there.
#[derive(Default)]
struct Options {
    only_new: bool,
    only_old: bool,
    only_greater: bool,
    only_less: bool,
    counts_changed: bool,
    increments: bool,
}

/// Counts the options, such as `NX` or `CH`, that precede the first score of a `ZADD`.
pub fn options_of(words: &[Bytes]) -> usize {
    let known = ["nx", "xx", "gt", "lt", "ch", "incr"];
    let is_option = |word: &&Bytes| known.iter().any(|option| is(word, option));
    words.iter().take_while(is_option).count()
}

/// Gives the options and where the scores begin.
fn options(call: &Call) -> Answer<(Options, usize)> {
    let mut options = Options::default();
    let mut at = 2;
    while at < call.len() {
        match call.word(at) {
            word if is(word, "nx") => options.only_new = true,
            word if is(word, "xx") => options.only_old = true,
            word if is(word, "gt") => options.only_greater = true,
            word if is(word, "lt") => options.only_less = true,
            word if is(word, "ch") => options.counts_changed = true,
            word if is(word, "incr") => options.increments = true,
            _ => break,
        }
        at += 1;
    }
    let members = call.len() - at;
    if members == 0 || !members.is_multiple_of(2) {
        return syntax();
    }
    if options.only_new && options.only_old {
        return fail("ERR XX and NX options at the same time are not compatible");
    }
    let compares = options.only_greater || options.only_less;
    if options.only_greater && options.only_less || options.only_new && compares {
        return fail("ERR GT, LT, and/or NX options at the same time are not compatible");
    }
    if options.increments && members > 2 {
        return fail("ERR INCR option supports a single increment-element pair");
    }
    Ok((options, at))
}

pub fn add(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let (options, first) = options(call)?;
    let mut given = Vec::new();
    for pair in call.rest(first).as_chunks::<2>().0 {
        match float(&pair[0]) {
            Some(score) => given.push((score, &pair[1])),
            None => return fail("ERR value is not a valid float"),
        }
    }
    let name = call.word(1);
    let found = keys.of_kind(name, Kind::Sorted)?;
    if found.is_none() && options.only_old {
        return Ok(if options.increments {
            Reply::Null
        } else {
            Reply::Integer(0)
        });
    }
    let mut set = found.unwrap_or_else(|| keys.new_entry(Kind::Sorted, call.seed));
    keys.expect(
        SCORES,
        name,
        set.id,
        given.iter().map(|(_, member)| &***member),
    )?;
    let (mut added, mut changed, mut last) = (0, 0, None);
    for (score, member) in given {
        let old = keys.score(name, set.id, member)?;
        let score = match old {
            Some(old) if options.increments => old + score,
            _ => score,
        };
        if score.is_nan() {
            return fail("ERR resulting score is not a number (NaN)");
        }
        let is_kept = match old {
            None => options.only_old,
            Some(old) => {
                options.only_new
                    || options.only_greater && score <= old
                    || options.only_less && score >= old
            }
        };
        if is_kept {
            continue;
        }
        last = Some(score);
        if old != Some(score) {
            keys.put_score(name, set.id, member, score)?;
            added += i64::from(old.is_none());
            set.first += i64::from(old.is_none() && is_shortened(member));
            changed += 1;
        }
    }
    if changed > 0 {
        set.length += added;
        keys.save(name, &set)?;
    }
    Ok(match options {
        Options {
            increments: true, ..
        } => last.map_or(Reply::Null, Reply::Double),
        Options {
            counts_changed: true,
            ..
        } => Reply::Integer(changed),
        _ => Reply::Integer(added),
    })
}

pub fn increment(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let by = call.float(2)?;
    let name = call.word(1);
    let found = keys.of_kind(name, Kind::Sorted)?;
    let mut set = found.unwrap_or_else(|| keys.new_entry(Kind::Sorted, call.seed));
    let old = keys.score(name, set.id, call.word(3))?;
    let score = old.unwrap_or(0.0) + by;
    if score.is_nan() {
        return fail("ERR resulting score is not a number (NaN)");
    }
    keys.put_score(name, set.id, call.word(3), score)?;
    set.length += i64::from(old.is_none());
    set.first += i64::from(old.is_none() && is_shortened(call.word(3)));
    keys.save(name, &set)?;
    Ok(Reply::Double(score))
}

pub fn delete(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let name = call.word(1);
    match keys.of_kind(name, Kind::Sorted)? {
        Some(mut set) => remove(keys, SCORES, name, &mut set, call).map(Reply::Integer),
        None => Ok(Reply::Integer(0)),
    }
}

fn score_of(keys: &mut Keys<'_>, name: &[u8], set: &Entry, member: &[u8]) -> Answer {
    let score = keys.score(name, set.id, member)?;
    Ok(score.map_or(Reply::Null, Reply::Double))
}

pub fn score(keys: &mut Keys<'_>, call: &Call) -> Answer {
    match keys.of_kind(call.word(1), Kind::Sorted)? {
        Some(set) => score_of(keys, call.word(1), &set, call.word(2)),
        None => Ok(Reply::Null),
    }
}

pub fn scores(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let Some(set) = keys.of_kind(call.word(1), Kind::Sorted)? else {
        return Ok(Reply::Array(vec![Reply::Null; call.len() - 2]));
    };
    let name = call.word(1);
    keys.expect(
        SCORES,
        name,
        set.id,
        call.rest(2).iter().map(|item| &**item),
    )?;
    let all = call.rest(2).iter();
    let all = all.map(|member| score_of(keys, name, &set, member));
    Ok(Reply::Array(all.collect::<Answer<_>>()?))
}
