//! The commands that describe the server: `COMMAND`, `CONFIG` and `INFO`.

use bytes::Bytes;
use nodedb_types::Failure;

use super::command::COMMANDS;
use super::connection::Client;
use super::database::DATABASES;
use super::reply::Reply;
use super::words::{is, matches};
use super::{blocking, multi_key, pubsub, scan};

/// The version of Redis whose commands and replies the server emulates.
pub const REDIS_VERSION: &str = "7.0.15";

/// Commands beside those on keys, with their number of words.
const OTHERS: &[(&str, i32)] = &[
    ("auth", -2),
    ("client", -2),
    ("command", -1),
    ("config", -2),
    ("dbsize", 1),
    ("discard", 1),
    ("echo", 2),
    ("exec", 1),
    ("flushall", -1),
    ("flushdb", -1),
    ("hello", -1),
    ("info", -1),
    ("keys", 2),
    ("multi", 1),
    ("ping", -1),
    ("quit", -1),
    ("randomkey", 1),
    ("reset", 1),
    ("scan", -2),
    ("select", 2),
    ("time", 1),
    ("unwatch", 1),
    ("watch", -2),
];

/// Returns the name and argument count (arity) of the Redis commands in three groups: server commands, blocking
/// commands and pub/sub commands. The ordinary commands on one or several keys are listed separately.
pub fn others() -> impl Iterator<Item = &'static (&'static str, i32)> {
    OTHERS
        .iter()
        .chain(blocking::COMMANDS)
        .chain(pubsub::COMMANDS)
}

pub async fn info(client: &mut Client, words: &[Bytes]) -> Result<Reply, Failure> {
    let node = &client.worker.node;
    let wants = |section: &str| {
        let all = ["all", "default", "everything"];
        let given = &words[1..];
        given.is_empty()
            || given
                .iter()
                .any(|word| is(word, section) || all.iter().any(|all| is(word, all)))
    };
    let mut text = String::new();
    if wants("server") {
        text += &format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nnodedb_version:{}\r\n\
             redis_mode:standalone\r\nprocess_id:{}\r\n\r\n",
            env!("CARGO_PKG_VERSION"),
            std::process::id()
        );
    }
    if wants("persistence") {
        text += "# Persistence\r\nloading:0\r\naof_enabled:1\r\n\r\n";
    }
    if wants("replication") {
        text += "# Replication\r\nrole:master\r\nconnected_slaves:0\r\n\r\n";
    }
    if wants("stats") {
        let commands = &node.counters.statements;
        let commands = commands.load(std::sync::atomic::Ordering::Relaxed);
        text += &format!("# Stats\r\ntotal_commands_processed:{commands}\r\n\r\n");
    }
    if wants("keyspace") {
        text += "# Keyspace\r\n";
        for at in 0..DATABASES {
            let (keys, expires) = scan::counts(client, at).await?;
            if keys > 0 {
                text += &format!("db{at}:keys={keys},expires={expires},avg_ttl=0\r\n");
            }
        }
    }
    Ok(Reply::text(text))
}

pub fn unknown_part(words: &[Bytes]) -> Reply {
    let name = String::from_utf8_lossy(&words[0]).to_uppercase();
    let part = String::from_utf8_lossy(&words[1]);
    Reply::error(format!(
        "ERR unknown subcommand or wrong number of arguments for '{part}'. Try {name} HELP."
    ))
}

pub fn commands(words: &[Bytes]) -> Reply {
    let count = COMMANDS.len() + multi_key::COMMANDS.len() + others().count();
    match words
        .get(1)
        .map(|word| word.to_ascii_lowercase())
        .as_deref()
    {
        None => {
            let known = COMMANDS.iter().map(|command| {
                let flag = if command.writes { "write" } else { "readonly" };
                (command.name, command.arity, flag, 1)
            });
            let several = multi_key::COMMANDS.iter().map(|(name, arity, writes, _)| {
                let flag = if *writes { "write" } else { "readonly" };
                (*name, *arity, flag, 1)
            });
            let others = others().map(|(name, arity)| (*name, *arity, "fast", 0));
            let all = known
                .chain(several)
                .chain(others)
                .map(|(name, arity, flag, key)| {
                    Reply::Array(vec![
                        Reply::text(name),
                        Reply::Integer(i64::from(arity)),
                        Reply::Set(vec![Reply::Status(flag)]),
                        Reply::Integer(key),
                        Reply::Integer(key),
                        Reply::Integer(key),
                    ])
                });
            Reply::Array(all.collect())
        }
        Some(b"count") => Reply::Integer(count as i64),
        Some(b"docs") => Reply::Map(Vec::new()),
        Some(_) => unknown_part(words),
    }
}

/// Settings that clients ask for, as they are here.
const SETTINGS: &[(&str, &str)] = &[
    ("appendonly", "yes"),
    ("appendfsync", "always"),
    ("databases", "16"),
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("save", ""),
    ("timeout", "0"),
];

pub fn config(words: &[Bytes]) -> Reply {
    match &words[1].to_ascii_lowercase()[..] {
        b"get" if words.len() > 2 => {
            let fits = |name: &str| {
                let mut patterns = words[2..].iter();
                patterns.any(|pattern| matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
            };
            let found = SETTINGS.iter().filter(|(name, _)| fits(name));
            let found = found.map(|(name, value)| (Reply::text(*name), Reply::text(*value)));
            Reply::Map(found.collect())
        }
        b"set" => Reply::error("ERR settings can only be changed in the server's configuration"),
        _ => unknown_part(words),
    }
}
