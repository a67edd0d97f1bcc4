//! The definitions of all commands: their number of words, their effect and their keys. `COMMAND` shows them.

use bytes::Bytes;
use nodedb_types::budget;

use super::command::{self, Command, fits};
use super::reply::Reply;
use super::server::check_subcommand;
use super::words::{exact_integer, is};
use super::{blocking, multi_key, pubsub};

/// What a Redis command does, as far as scripts and `COMMAND` care.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    Reads,
    Writes,
    /// It pops an element, and may wait for one. As in Redis 7.0, a script may not run it.
    Waits,
    Publishes,
    /// It uses no keys, and a script may run it.
    Informs,
    /// It is about the connection or about scripts. A script may not run it.
    Connection,
}

/// The definition of a Redis command.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    pub name: &'static str,
    /// The number of words, including the name. A negative value `-n` means at least `n`.
    pub arity: i32,
    pub effect: Effect,
    /// The positions of the first and the last key, and the distance between keys. A negative position counts from the end.
    keys: [i64; 3],
}

/// The commands that are in no other table.
const OTHERS: &[(&str, i32, Effect)] = &[
    ("acl", -2, Effect::Connection),
    ("auth", -2, Effect::Connection),
    ("client", -2, Effect::Connection),
    ("cluster", -2, Effect::Informs),
    ("command", -1, Effect::Informs),
    ("config", -2, Effect::Connection),
    ("dbsize", 1, Effect::Reads),
    ("discard", 1, Effect::Connection),
    ("echo", 2, Effect::Informs),
    ("eval", -3, Effect::Connection),
    ("eval_ro", -3, Effect::Connection),
    ("evalsha", -3, Effect::Connection),
    ("evalsha_ro", -3, Effect::Connection),
    ("exec", 1, Effect::Connection),
    ("fcall", -3, Effect::Connection),
    ("fcall_ro", -3, Effect::Connection),
    ("flushall", -1, Effect::Writes),
    ("flushdb", -1, Effect::Writes),
    ("function", -2, Effect::Connection),
    ("hello", -1, Effect::Connection),
    ("info", -1, Effect::Informs),
    ("keys", 2, Effect::Reads),
    ("lastsave", 1, Effect::Informs),
    ("multi", 1, Effect::Connection),
    ("ping", -1, Effect::Informs),
    ("quit", -1, Effect::Connection),
    ("randomkey", 1, Effect::Reads),
    ("readonly", 1, Effect::Informs),
    ("readwrite", 1, Effect::Informs),
    ("reset", 1, Effect::Connection),
    ("role", 1, Effect::Connection),
    ("scan", -2, Effect::Reads),
    ("script", -2, Effect::Connection),
    ("select", 2, Effect::Informs),
    ("time", 1, Effect::Informs),
    ("unwatch", 1, Effect::Connection),
    ("wait", 3, Effect::Connection),
    ("watch", -2, Effect::Connection),
];

const NO_KEYS: [i64; 3] = [0; 3];

fn effect_of(writes: bool) -> Effect {
    if writes {
        Effect::Writes
    } else {
        Effect::Reads
    }
}

fn of_key_command(command: &Command) -> Definition {
    Definition {
        name: command.name,
        arity: command.arity,
        effect: effect_of(command.writes),
        keys: match command.step {
            0 => [1, 1, 1],
            step => [1, -1, step as i64],
        },
    }
}

/// The definitions of the commands that are not a key operation.
fn others() -> impl Iterator<Item = Definition> {
    let several = multi_key::COMMANDS.iter();
    let several =
        several.map(|(name, arity, writes, _)| (*name, *arity, effect_of(*writes), [1; 3]));
    let waiting = blocking::COMMANDS.iter().map(|&(name, arity)| {
        if name.starts_with('b') && !name.ends_with("mpop") {
            (name, arity, Effect::Waits, [1, -2, 1])
        } else {
            (name, arity, effect_of(name != "xread"), NO_KEYS)
        }
    });
    let channels = pubsub::COMMANDS.iter().map(|&(name, arity)| match name {
        "publish" | "spublish" => (name, arity, Effect::Publishes, NO_KEYS),
        "pubsub" => (name, arity, Effect::Informs, NO_KEYS),
        _ => (name, arity, Effect::Connection, NO_KEYS),
    });
    let rest = OTHERS
        .iter()
        .map(|&(name, arity, effect)| (name, arity, effect, NO_KEYS));
    let all = rest.chain(waiting).chain(channels).chain(several);
    all.map(|(name, arity, effect, keys)| Definition {
        name,
        arity,
        effect,
        keys,
    })
}

/// Looks up a command by its name, in any case.
pub fn find(name: &[u8]) -> Option<Definition> {
    let own = command::named(name).map(of_key_command);
    own.or_else(|| others().find(|definition| is(name, definition.name)))
}

impl Definition {
    fn runs_script(&self) -> bool {
        self.name.starts_with("eval") || self.name.starts_with("fcall")
    }

    /// The position of the word that gives the number of keys behind it.
    fn key_count_position(&self) -> Option<usize> {
        match self.name {
            "lmpop" | "sintercard" | "zdiff" | "zinter" | "zintercard" | "zmpop" | "zunion" => {
                Some(1)
            }
            "blmpop" | "bzmpop" | "zdiffstore" | "zinterstore" | "zunionstore" => Some(2),
            _ => self.runs_script().then_some(2),
        }
    }

    /// The keys at fixed positions: the first, the last, and the distance between them.
    fn fixed_keys(&self) -> [i64; 3] {
        match self.name {
            "blmove" | "brpoplpush" | "copy" | "geosearchstore" | "lcs" | "lmove" | "rename"
            | "renamenx" | "rpoplpush" | "smove" | "zrangestore" => [1, 2, 1],
            "pfcount" | "pfmerge" | "sdiff" | "sdiffstore" | "sinter" | "sinterstore"
            | "sunion" | "sunionstore" | "watch" => [1, -1, 1],
            "bitop" => [2, -1, 1],
            "msetnx" => [1, -1, 2],
            "memory" | "object" | "xgroup" | "xinfo" => [2, 2, 1],
            name if self.key_count_position().is_some() && !name.ends_with("store") => NO_KEYS,
            _ => self.keys,
        }
    }

    /// The keys among the words of a request. `None` if the words are not valid.
    pub fn keys_of<'w>(&self, words: &'w [Bytes]) -> Option<Vec<&'w Bytes>> {
        let [first, last, step] = self.fixed_keys();
        let last = if last < 0 {
            words.len() as i64 + last
        } else {
            last
        };
        let fixed = words
            .get(first as usize..=last as usize)
            .filter(|_| step > 0);
        let fixed = fixed
            .unwrap_or_default()
            .iter()
            .step_by(step.max(1) as usize);
        let others = match self.key_count_position() {
            Some(at) => {
                let count = usize::try_from(exact_integer(&words[at])?).ok()?;
                words[at + 1..].get(..count)?
            }
            None if self.name.starts_with("xread") => {
                let rest = &words[words.iter().position(|word| is(word, "streams"))? + 1..];
                &rest[..rest.len() / 2]
            }
            None => &words[..0],
        };
        Some(fixed.chain(others).collect())
    }

    fn shown(&self) -> Reply {
        let flags: &[&'static str] = match self.effect {
            Effect::Reads => &["readonly"],
            Effect::Writes => &["write"],
            Effect::Waits => &["write", "noscript", "blocking"],
            Effect::Publishes => &["pubsub"],
            Effect::Informs => &[],
            Effect::Connection => &["noscript"],
        };
        let is_movable = self.key_count_position().is_some() || self.name.starts_with("xread");
        let flags = flags
            .iter()
            .copied()
            .chain(is_movable.then_some("movablekeys"));
        let mut parts = vec![
            Reply::text(self.name),
            Reply::Integer(i64::from(self.arity)),
            Reply::Set(flags.map(Reply::Status).collect()),
        ];
        parts.extend(self.fixed_keys().map(Reply::Integer));
        // Categories of access control, tips, key specifications and subcommands, none of which are described here.
        parts.extend(std::iter::repeat_n(Reply::Array(Vec::new()), 4));
        Reply::Array(parts)
    }
}

/// Implements `COMMAND` and its subcommands.
pub fn answer(words: &[Bytes]) -> Reply {
    let all = || command::COMMANDS.iter().map(of_key_command).chain(others());
    let Some(subcommand) = words.get(1) else {
        return Reply::Array(all().map(|definition| definition.shown()).collect());
    };
    let known = [
        ("count", 2),
        ("docs", -2),
        ("getkeys", -4),
        ("info", -2),
        ("list", 2),
    ];
    if let Err(error) = check_subcommand(words, &known) {
        return error;
    }
    match (&subcommand.to_ascii_lowercase()[..], &words[2..]) {
        (b"count", _) => Reply::Integer(all().count() as i64),
        (b"list", _) => Reply::Array(
            all()
                .map(|definition| Reply::text(definition.name))
                .collect(),
        ),
        (b"info", []) => answer(&words[..1]),
        (b"info", names) => {
            let shown = |name: &Bytes| find(name).map_or(Reply::Null, |found| found.shown());
            Reply::Array(budget::ticking(names).map(shown).collect())
        }
        (b"getkeys", request) => match find(&request[0]) {
            None => Reply::error("ERR Invalid command specified"),
            Some(found) if !fits(found.arity, request.len()) => {
                Reply::error("ERR Invalid number of arguments specified for command")
            }
            Some(found) => match found.keys_of(request) {
                None => Reply::error("ERR Invalid arguments specified for command"),
                Some(keys) if keys.is_empty() && !found.runs_script() => {
                    Reply::error("ERR The command has no key arguments")
                }
                Some(keys) => Reply::Array(keys.into_iter().map(|key| Reply::bulk(key)).collect()),
            },
        },
        // No command has documentation here.
        _ => Reply::Map(Vec::new()),
    }
}
