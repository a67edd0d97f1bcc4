//! The commands on keys: one line each.

use std::sync::Arc;

use bytes::Bytes;
use nodedb_bridge::key_operation::{KeyOperation, KeyRow, KeyRows, ListedRow, Stop};
use nodedb_types::limits::ROW_BYTES_MAX;
use nodedb_types::{Failure, SqlState, budget};
use smallvec::SmallVec;

use super::data_types::{bitmaps, hashes, hyperloglog, lists, sets, sorted_sets, streams, strings};
use super::keys::{Answer, Halt, ITEMS, Keys, Kind, SCORES, is_shortened, place, wrong_type};
use super::reply::{OK, Reply, Version};
use super::words::Call;
use super::{generic, groups, items};

/// A key operation, written as a function of the rows of one key.
pub type Function = fn(&mut Keys<'_>, &Call) -> Answer;

/// The implementation of a Redis command for one key.
#[derive(Clone, Copy, Debug)]
pub enum Run {
    Key(Function),
    /// A command that works on all items of a key, such as all fields of a hash. The key must have the given Redis type.
    Items(Kind, items::Function),
}

/// The marker that a core returns in place of a reply, if a Redis value such as a hash has too many items to read at
/// once. The listener then answers the command through its separate path for large values.
pub const LARGE: &[u8] = &[0];

/// How the per-key results of a Redis command are combined into one reply, such as by summing them or listing them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fold {
    /// The Redis command has only one key, so there are no per-key replies to combine. The one reply is sent unchanged.
    Only,
    Sum,
    Array,
    Ok,
}

/// The definition of a Redis command that runs directly on the cores, once for each of its keys.
pub struct Command {
    pub name: &'static str,
    /// The number of arguments that the command takes, including its name. A negative value `-n` means at least `n`.
    pub arity: i32,
    pub writes: bool,
    pub run: Run,
    fold: Fold,
    /// Words that belong to each key, where there may be several keys.
    pub step: usize,
}

const fn one(name: &'static str, arity: i32, writes: bool, run: Function) -> Command {
    Command {
        name,
        arity,
        writes,
        run: Run::Key(run),
        fold: Fold::Only,
        step: 0,
    }
}

const fn each(name: &'static str, writes: bool, run: Function, fold: Fold, step: usize) -> Command {
    Command {
        name,
        arity: -1 - step as i32,
        writes,
        run: Run::Key(run),
        fold,
        step,
    }
}

const fn all(
    name: &'static str,
    arity: i32,
    writes: bool,
    kind: Kind,
    run: items::Function,
) -> Command {
    Command {
        name,
        arity,
        writes,
        run: Run::Items(kind, run),
        fold: Fold::Only,
        step: 0,
    }
}

pub static COMMANDS: &[Command] = &[
    one("append", 3, true, strings::append),
    one("bitcount", -2, false, bitmaps::count),
    one("bitfield", -2, true, bitmaps::field),
    one("bitfield_ro", -2, false, bitmaps::field),
    one("bitpos", -3, false, bitmaps::position),
    one("decr", 2, true, strings::decrement),
    one("decrby", 3, true, strings::decrement_by),
    each("del", true, generic::delete, Fold::Sum, 1),
    each("exists", false, generic::exists, Fold::Sum, 1),
    one("expire", -3, true, generic::expire_seconds),
    one("expireat", -3, true, generic::expire_at_second),
    one("expiretime", 2, false, generic::expires_at_second),
    one("get", 2, false, strings::get),
    one("getbit", 3, false, strings::get_bit),
    one("getdel", 2, true, strings::get_and_delete),
    one("getex", -2, true, strings::get_and_expire),
    one("getrange", 4, false, strings::get_range),
    one("getset", 3, true, strings::get_and_set),
    one("hdel", -3, true, hashes::delete),
    one("hexists", 3, false, hashes::exists),
    one("hget", 3, false, hashes::get),
    all("hgetall", 2, false, Kind::Hash, items::fields_and_values),
    one("hincrby", 4, true, hashes::increment),
    one("hincrbyfloat", 4, true, hashes::increment_by_float),
    all("hkeys", 2, false, Kind::Hash, items::fields),
    one("hlen", 2, false, |k, c| hashes::length(k, c, Kind::Hash)),
    one("hmget", -3, false, hashes::get_several),
    one("hmset", -4, true, hashes::set_several),
    all("hrandfield", -2, false, Kind::Hash, items::random),
    all("hscan", -3, false, Kind::Hash, items::scan),
    one("hset", -4, true, hashes::set),
    one("hsetnx", 4, true, hashes::set_new),
    one("hstrlen", 3, false, hashes::value_length),
    all("hvals", 2, false, Kind::Hash, items::values),
    one("incr", 2, true, strings::increment),
    one("incrby", 3, true, strings::increment_by),
    one("incrbyfloat", 3, true, strings::increment_by_float),
    one("lindex", 3, false, lists::element),
    one("linsert", 5, true, lists::insert),
    one("llen", 2, false, |k, c| hashes::length(k, c, Kind::List)),
    one("lpop", -2, true, lists::pop_left),
    one("lpos", -3, false, lists::find),
    one("lpush", -3, true, lists::push_left),
    one("lpushx", -3, true, lists::push_left_if_there),
    one("lrange", 4, false, lists::elements),
    one("lrem", 4, true, lists::remove),
    one("lset", 4, true, lists::set),
    one("ltrim", 4, true, lists::trim),
    each("mget", false, strings::get_if_string, Fold::Array, 1),
    each("mset", true, strings::set, Fold::Ok, 2),
    one("persist", 2, true, generic::persist),
    one("pexpire", -3, true, generic::expire_milliseconds),
    one("pexpireat", -3, true, generic::expire_at_millisecond),
    one("pexpiretime", 2, false, generic::expires_at_millisecond),
    one("pfadd", -2, true, hyperloglog::add),
    one("psetex", 4, true, strings::set_for_milliseconds),
    one("pttl", 2, false, generic::milliseconds_left),
    one("rpop", -2, true, lists::pop_right),
    one("rpush", -3, true, lists::push_right),
    one("rpushx", -3, true, lists::push_right_if_there),
    one("sadd", -3, true, sets::add),
    one("scard", 2, false, |k, c| hashes::length(k, c, Kind::Set)),
    one("set", -3, true, strings::set),
    one("setbit", 4, true, strings::set_bit),
    one("setex", 4, true, strings::set_for_seconds),
    one("setnx", 3, true, strings::set_new),
    one("setrange", 4, true, strings::set_range),
    one("sismember", 3, false, sets::has),
    all("smembers", 2, false, Kind::Set, items::members),
    one("smismember", -3, false, sets::has_several),
    all("spop", -2, true, Kind::Set, items::pop_random),
    all("srandmember", -2, false, Kind::Set, items::random),
    one("srem", -3, true, sets::delete),
    all("sscan", -3, false, Kind::Set, items::scan),
    one("strlen", 2, false, strings::length),
    one("substr", 4, false, strings::get_range),
    each("touch", false, generic::exists, Fold::Sum, 1),
    one("ttl", 2, false, generic::seconds_left),
    one("type", 2, false, generic::kind),
    each("unlink", true, generic::delete, Fold::Sum, 1),
    one("xack", -4, true, groups::records::acknowledge),
    one("xadd", -5, true, streams::add),
    one("xdel", -3, true, streams::delete),
    one("xlen", 2, false, |k, c| hashes::length(k, c, Kind::Stream)),
    one("xrange", -4, false, streams::range),
    one("xrevrange", -4, false, streams::range),
    one("xtrim", -4, true, streams::trim),
    one("zadd", -4, true, sorted_sets::add),
    one("zcard", 2, false, |k, c| hashes::length(k, c, Kind::Sorted)),
    all("zcount", 4, false, Kind::Sorted, items::count_by_score),
    one("zincrby", 4, true, sorted_sets::increment),
    all("zlexcount", 4, false, Kind::Sorted, items::count_by_name),
    one("zmscore", -3, false, sorted_sets::scores),
    all("zpopmax", -2, true, Kind::Sorted, items::pop_greatest),
    all("zpopmin", -2, true, Kind::Sorted, items::pop_least),
    all("zrandmember", -2, false, Kind::Sorted, items::random),
    all("zrange", -4, false, Kind::Sorted, items::range_of),
    all("zrangebylex", -4, false, Kind::Sorted, items::range_by_name),
    all(
        "zrangebyscore",
        -4,
        false,
        Kind::Sorted,
        items::range_by_score,
    ),
    all("zrank", 3, false, Kind::Sorted, items::rank),
    one("zrem", -3, true, sorted_sets::delete),
    all(
        "zremrangebylex",
        4,
        true,
        Kind::Sorted,
        items::remove_by_name,
    ),
    all(
        "zremrangebyrank",
        4,
        true,
        Kind::Sorted,
        items::remove_by_rank,
    ),
    all(
        "zremrangebyscore",
        4,
        true,
        Kind::Sorted,
        items::remove_by_score,
    ),
    all(
        "zrevrange",
        -4,
        false,
        Kind::Sorted,
        items::range_descending,
    ),
    all(
        "zrevrangebylex",
        -4,
        false,
        Kind::Sorted,
        items::range_by_name_descending,
    ),
    all(
        "zrevrangebyscore",
        -4,
        false,
        Kind::Sorted,
        items::range_by_score_descending,
    ),
    all("zrevrank", 3, false, Kind::Sorted, items::rank_descending),
    all("zscan", -3, false, Kind::Sorted, items::scan),
    one("zscore", 3, false, sorted_sets::score),
];

/// The words that a core handles for a command that cannot be split. A longer one runs on another thread.
const WORDS_MAX: usize = 2048;

/// Commands on many elements of a list or entries of a stream.
const MAY_BE_LARGE: [&str; 6] = ["linsert", "lpop", "lrem", "ltrim", "rpop", "xtrim"];

pub fn named(name: &[u8]) -> Option<&'static Command> {
    // Longer than any of them.
    let mut lower = [0; 16];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    // Most names differ in their first bytes, so this is faster than a call of `memcmp`.
    let at = COMMANDS.binary_search_by(|command| command.name.bytes().cmp(lower.iter().copied()));
    at.ok().map(|at| &COMMANDS[at])
}

pub fn fits(arity: i32, words: usize) -> bool {
    if arity < 0 {
        words >= arity.unsigned_abs() as usize
    } else {
        words == arity as usize
    }
}

/// The part of a Redis command that concerns one key. It runs on the core that owns the key.
#[derive(Debug)]
pub struct Step {
    run: Run,
    /// Its second word is the key.
    call: Call,
    /// The key bytes of the key's row; `None` when the key is too long.
    place: Option<Vec<u8>>,
}

/// The steps of one Redis command, each of which works on one key. Most commands have a single step.
pub type Steps = SmallVec<Arc<Step>, 1>;

impl Step {
    pub fn new(run: Function, call: Call) -> Arc<Step> {
        Step::of(Run::Key(run), call)
    }

    fn of(run: Run, call: Call) -> Arc<Step> {
        let place = place(call.word(1)).ok();
        Arc::new(Step { run, call, place })
    }
}

impl KeyOperation for Step {
    fn first_key(&self) -> Option<&[u8]> {
        self.place.as_deref()
    }

    fn is_large(&self) -> bool {
        let call = &self.call;
        let is = |name: &[u8]| call.word(0).eq_ignore_ascii_case(name);
        let has_many_words =
            call.len() > WORDS_MAX && (is(b"pfadd") || is(b"bitfield") || is(b"bitfield_ro"));
        // These fill a value up to an offset.
        let filled = match () {
            () if has_many_words => return true,
            () if is(b"setrange") => call.integer(2).unwrap_or(0),
            () if is(b"setbit") => call.integer(2).unwrap_or(0) / 8,
            () if is(b"bitfield") => bitmaps::filled_bytes(call),
            () => 0,
        };
        filled > ROW_BYTES_MAX as i64 || call.words.iter().any(|word| word.len() > ROW_BYTES_MAX)
    }

    fn run(&self, rows: &mut dyn KeyRows) -> Result<Box<[u8]>, Stop> {
        let version = self.call.version;
        let mut keys = Keys::new(
            rows,
            self.first_key().map(|place| (self.call.word(1), place)),
            self.call.frozen_us,
        );
        let answer = match self.run {
            Run::Key(run) => run(&mut keys, &self.call),
            Run::Items(kind, run) => on_items(&mut keys, &self.call, kind, run),
        };
        match answer {
            Ok(reply) => Ok(reply.encoded(version)),
            Err(Halt::Error(error)) if self.call.is_part => Err(refused(&error).into()),
            Err(Halt::Error(error)) => Err(Stop::Refused(error.encoded(version))),
            Err(Halt::Large) if self.call.is_together => Err(large().into()),
            Err(Halt::Large) => Err(Stop::Refused(LARGE.into())),
            Err(Halt::Stop(stop)) => Err(stop),
        }
    }
}

/// Creates the 54000 error for a Redis command that needs more items, such as list elements, than a core reads at once.
/// It is used only if the command runs atomically with others, as in `MULTI`.
pub fn large() -> Failure {
    Failure::new(
        SqlState::ProgramLimitExceeded,
        "a command looks at too many items",
    )
}

/// Fails a command for all of its keys.
fn refused(error: &Reply) -> Failure {
    let text = match error {
        Reply::Error(text) => text.trim_start_matches("ERR ").to_owned(),
        _ => String::new(),
    };
    Failure::new(SqlState::ProgramLimitExceeded, text)
}

fn on_items(keys: &mut Keys<'_>, call: &Call, kind: Kind, run: items::Function) -> Answer {
    let name = call.word(1);
    let found = keys.find(name)?;
    let Some(mut entry) = found.filter(|entry| entry.kind == kind) else {
        // Errors in its words come first.
        let (reply, _) = run(&[], call)?;
        return match keys.find(name)? {
            Some(_) => wrong_type(),
            None => Ok(reply),
        };
    };
    let items = keys.items(name, &entry)?;
    // Long work on few items, such as a costly pattern, leaves the core as many items do.
    let attempted = budget::attempt(|| Ok(run(&items, call))).ok_or(Halt::Large)?;
    let (reply, gone) = attempted??;
    if !gone.is_empty() {
        let table = if kind == Kind::Sorted { SCORES } else { ITEMS };
        let names = gone.iter().map(|at| &*items[*at].name);
        keys.expect(table, name, entry.id, names.clone())?;
        for item in names {
            keys.remove_item(table, name, entry.id, item)?;
            entry.first -= i64::from(table == SCORES && is_shortened(item));
        }
        entry.length -= gone.len() as i64;
        keys.save_counted(name, &entry)?;
    }
    Ok(reply)
}

/// One Redis request, split into steps that each work on a single key. For example, `MGET a b` has two steps.
pub struct Unit {
    pub steps: Steps,
    pub fold: Fold,
    pub writes: bool,
    /// Whether this Redis request must not be batched with others. That is so if it writes several keys, or if it may touch
    /// more elements than a core handles at once, as `LTRIM` may.
    pub is_alone: bool,
    pub version: Version,
    /// The total size in bytes of the request's command name and arguments.
    pub bytes: usize,
    words: Arc<[Bytes]>,
}

impl Command {
    /// Splits a Redis request into steps that each work on a single key. The caller must have checked the number of
    /// arguments. `bytes` is the total size of the command name and arguments. Returns `None` if the last key lacks its
    /// value, as in `MSET a 1 b`.
    pub fn unit(&self, mut call: Call, bytes: usize) -> Option<Unit> {
        call.is_part = self.writes && self.step > 0 && call.len() > self.step + 1;
        let (version, words) = (call.version, call.words.clone());
        let steps: Steps = match self.step {
            0 => SmallVec::from([Step::of(self.run, call)]),
            size if (words.len() - 1).is_multiple_of(size) => {
                let part = |part: &[Bytes]| {
                    let own = std::iter::once(words[0].clone()).chain(part.iter().cloned());
                    Step::of(self.run, call.with(own))
                };
                words[1..].chunks(size).map(part).collect()
            }
            _ => return None,
        };
        let is_alone = self.writes
            && (steps.len() > 1
                || matches!(self.run, Run::Items(..))
                || words.len() > 2 && MAY_BE_LARGE.contains(&self.name)
                || self.name == "xadd" && words[2].first().is_some_and(u8::is_ascii_alphabetic));
        Some(Unit {
            steps,
            is_alone,
            fold: self.fold,
            writes: self.writes,
            version,
            bytes,
            words,
        })
    }
}

impl Unit {
    /// Builds a request from `steps`, operations on Redis keys that the server issues itself, such as the checks of
    /// `WATCH`. The request counts as a write, and is never batched with other requests.
    pub fn of(steps: Steps) -> Unit {
        Unit {
            steps,
            fold: Fold::Ok,
            // Nothing comes between them and others, also where those only read.
            writes: true,
            is_alone: true,
            version: Version::Resp2,
            bytes: 0,
            words: Arc::default(),
        }
    }

    pub fn words(&self) -> &[Bytes] {
        &self.words
    }

    /// Builds the reply to this Redis request, and appends it to `out`. `answers` has the encoded result for each of the
    /// request's keys. For `MGET`, for example, they are combined into an array.
    pub fn reply(&self, answers: impl IntoIterator<Item = Box<[u8]>>, out: &mut Vec<u8>) {
        let mut answers = answers.into_iter();
        if self.fold == Fold::Only
            && let Some(answer) = answers.next()
        {
            return out.extend_from_slice(&answer);
        }
        let mut answers: Vec<Box<[u8]>> = answers.collect();
        let error = answers
            .iter()
            .position(|answer| answer.first() == Some(&b'-'));
        if let (Some(at), true) = (error, self.fold != Fold::Array) {
            out.extend_from_slice(&answers.swap_remove(at));
            return;
        }
        let reply = match self.fold {
            Fold::Only => Reply::Null,
            Fold::Sum => Reply::Integer(answers.iter().map(|answer| number(answer)).sum()),
            Fold::Array => Reply::Array(answers.into_iter().map(Reply::Raw).collect()),
            Fold::Ok => OK,
        };
        reply.encode(self.version, out);
    }
}

/// Parses an encoded integer reply. Returns 0 for any other reply.
pub fn number(answer: &[u8]) -> i64 {
    let digits = answer
        .strip_prefix(b":")
        .and_then(|rest| rest.strip_suffix(b"\r\n"));
    let digits = digits.and_then(|digits| std::str::from_utf8(digits).ok());
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// An empty source of rows, for commands on a Redis database that has no tables yet.
pub struct NoRows {
    pub now_us: i64,
}

impl KeyRows for NoRows {
    fn now_us(&self) -> i64 {
        self.now_us
    }

    fn expect(&mut self, _table: usize, _keys: &[Vec<u8>]) -> Result<(), Stop> {
        Ok(())
    }

    fn get(&mut self, _table: usize, _key: &[u8]) -> Result<Option<KeyRow>, Stop> {
        Ok(None)
    }

    fn list(&mut self, _table: usize, _prefix: &[u8]) -> Result<Arc<[ListedRow]>, Stop> {
        Ok(Arc::default())
    }

    fn put(&mut self, _table: usize, _key: &[u8], _row: Option<Vec<u8>>) -> Result<(), Stop> {
        Err(Failure::internal("a command that only reads has written").into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_whatever_their_case() {
        assert!(COMMANDS.is_sorted_by_key(|command| command.name));
        for command in COMMANDS {
            let found = named(command.name.to_uppercase().as_bytes()).expect(command.name);
            assert_eq!(found.name, command.name);
        }
        assert!(named(b"nothing").is_none());
        assert!(named(&[b'x'; 100]).is_none());
    }
}
