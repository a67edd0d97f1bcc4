//! The commands that describe the server, such as `CONFIG`, `INFO` and `TIME`.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use nodedb_transaction::node::activity::now_us;
use nodedb_types::{Result, SqlState};

use super::clients::user_of;
use super::command::fits;
use super::connection::Client;
use super::database::DATABASES;
use super::notify::Setting;
use super::reply::{OK, Reply};
use super::scan;
use super::shared::Shared;
use super::words::{exact_integer, is, matches};

/// The version of Redis whose commands and replies the server emulates.
pub const REDIS_VERSION: &str = "7.0.15";

/// Answers a command about the server. Returns `None` for other commands. `name` is the command name in lower case.
pub async fn answer(client: &mut Client, name: &[u8], words: &[Bytes]) -> Result<Option<Reply>> {
    let now_us = now_us(&client.worker.node.clock);
    Ok(Some(match name {
        b"time" => {
            let parts = [now_us / 1_000_000, now_us % 1_000_000];
            Reply::Array(parts.map(|part| Reply::text(part.to_string())).to_vec())
        }
        // Every write is saved when it is acknowledged.
        b"lastsave" => Reply::Integer(now_us / 1_000_000),
        b"role" => Reply::Array(vec![
            Reply::text("master"),
            Reply::Integer(0),
            Reply::Array(Vec::new()),
        ]),
        // A node has no replicas in the sense of Redis. A cluster has replicated a write before it is acknowledged.
        b"wait" => match [&words[1], &words[2]].map(|word| exact_integer(word)) {
            [None, _] => Reply::error("ERR value is not an integer or out of range"),
            [_, None] => Reply::error("ERR timeout is not an integer or out of range"),
            [_, Some(..0)] => Reply::error("ERR timeout is negative"),
            _ => Reply::Integer(0),
        },
        b"cluster" | b"readonly" | b"readwrite" => {
            Reply::error("ERR This instance has cluster support disabled")
        }
        b"acl" => match check_subcommand(words, &[("whoami", 2)]) {
            Ok(()) => Reply::text(user_of(client.session()?.activity())),
            Err(error) => error,
        },
        b"config" => {
            let (words, node) = (words.to_vec(), client.worker.node.clone());
            let may_set = client.session()?.who().is_superuser;
            client
                .compute(move || Ok(config(&words, &Shared::of(&node).notifications, may_set)))
                .await?
        }
        b"info" => info(client, words).await?,
        _ => return Ok(None),
    }))
}

/// Fails unless the second word of a request is one of the `known` subcommands, with the right number of words.
pub fn check_subcommand(words: &[Bytes], known: &[(&str, i32)]) -> Result<(), Reply> {
    let name = String::from_utf8_lossy(&words[0]);
    match known.iter().find(|(own, _)| is(&words[1], own)) {
        Some((_, arity)) if fits(*arity, words.len()) => Ok(()),
        Some((own, _)) => Err(Reply::error(format!(
            "ERR wrong number of arguments for '{}|{own}' command",
            name.to_lowercase()
        ))),
        None => Err(Reply::error(format!(
            "ERR unknown subcommand '{}'. Try {} HELP.",
            String::from_utf8_lossy(&words[1][..words[1].len().min(128)]),
            name.to_uppercase()
        ))),
    }
}

/// The error for a subcommand with words that it does not take.
pub fn unknown_part(words: &[Bytes]) -> Reply {
    let name = String::from_utf8_lossy(&words[0]).to_uppercase();
    let part = String::from_utf8_lossy(&words[1]);
    Reply::error(format!(
        "ERR unknown subcommand or wrong number of arguments for '{part}'. Try {name} HELP."
    ))
}

async fn info(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    let wants = |section: &str| {
        let all = ["all", "default", "everything"];
        let given = &words[1..];
        given.is_empty()
            || given
                .iter()
                .any(|word| is(word, section) || all.iter().any(|all| is(word, all)))
    };
    let mut sections = Vec::new();
    for title in [
        "Server",
        "Clients",
        "Memory",
        "Persistence",
        "Stats",
        "Replication",
        "Cluster",
    ] {
        if wants(title) {
            sections.push(format!("# {title}\n{}", section(client, title)));
        }
    }
    if wants("keyspace") {
        let mut text = "# Keyspace\n".to_owned();
        for at in 0..DATABASES {
            match scan::counts(client, at).await {
                Ok((0, _)) => {}
                Ok((keys, expires)) => {
                    text += &format!("db{at}:keys={keys},expires={expires},avg_ttl=0\n")
                }
                // Libraries ask when they connect, also as a role that may use only some databases.
                Err(failure)
                    if failure.code() == SqlState::InsufficientPrivilege
                        && !client.is_in_transaction() => {}
                Err(failure) => return Err(failure),
            }
        }
        sections.push(text);
    }
    Ok(Reply::text(sections.join("\n").replace('\n', "\r\n")))
}

/// The lines of one section of `INFO`.
fn section(client: &Client, title: &str) -> String {
    let node = &client.worker.node;
    match title {
        "Server" => {
            let now_us = now_us(&node.clock);
            // The system's monotonic clock is created when the node starts.
            let seconds = node.clock.time().monotonic_ns() / 1_000_000_000;
            format!(
                "redis_version:{REDIS_VERSION}\nnodedb_version:{}\nredis_mode:standalone\nos:Linux\narch_bits:{}\n\
                 process_id:{}\nserver_time_usec:{now_us}\nuptime_in_seconds:{seconds}\nuptime_in_days:{}\n",
                env!("CARGO_PKG_VERSION"),
                usize::BITS,
                std::process::id(),
                seconds / 86_400,
            )
        }
        "Clients" => {
            let (all, blocked) = Shared::of(node).clients.counts();
            format!("connected_clients:{all}\nblocked_clients:{blocked}\n")
        }
        "Memory" => memory() + "maxmemory:0\nmaxmemory_human:0B\nmaxmemory_policy:noeviction\n",
        "Persistence" => {
            "loading:0\nasync_loading:0\nrdb_bgsave_in_progress:0\naof_enabled:1\naof_rewrite_in_progress:0\n"
                .to_owned()
        }
        "Stats" => format!(
            "total_connections_received:{}\ntotal_commands_processed:{}\nevicted_keys:0\n",
            node.counters.connections.load(Ordering::Relaxed),
            node.counters.statements.load(Ordering::Relaxed),
        ),
        "Replication" => "role:master\nconnected_slaves:0\n".to_owned(),
        _ => "cluster_enabled:0\n".to_owned(),
    }
}

/// The lines about the resident memory of the whole process.
fn memory() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let names = [
        ("used_memory", "VmRSS:"),
        ("used_memory_rss", "VmRSS:"),
        ("used_memory_peak", "VmHWM:"),
    ];
    let lines = names.into_iter().filter_map(|(name, label)| {
        let rest = status.lines().find_map(|line| line.strip_prefix(label))?;
        let kilobytes: u64 = rest.split_whitespace().next()?.parse().ok()?;
        let (bytes, megabytes) = (kilobytes << 10, kilobytes as f64 / 1024.0);
        Some(format!("{name}:{bytes}\n{name}_human:{megabytes:.2}M\n"))
    });
    lines.collect()
}

/// Settings that clients ask for, as they are here.
const SETTINGS: &[(&str, &str)] = &[
    ("appendonly", "yes"),
    ("appendfsync", "always"),
    ("cluster-enabled", "no"),
    ("databases", "16"),
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("proto-max-bulk-len", "67108864"),
    ("save", ""),
    ("timeout", "0"),
];

/// The only setting that a client can change.
const NOTIFICATIONS: &str = "notify-keyspace-events";

fn config(words: &[Bytes], notifications: &Setting, may_set: bool) -> Reply {
    if let Err(error) = check_subcommand(words, &[("get", -3), ("set", -4)]) {
        return error;
    }
    if is(&words[1], "get") {
        let fits = |name: &str| {
            let mut patterns = words[2..].iter();
            patterns.any(|pattern| matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
        };
        let events = notifications.shown();
        let all = SETTINGS
            .iter()
            .copied()
            .chain([(NOTIFICATIONS, &events[..])]);
        let found = all.filter(|(name, _)| fits(name));
        let found = found.map(|(name, value)| (Reply::text(name), Reply::text(value)));
        return Reply::Map(found.collect());
    }
    if let [_, _, name, value] = words
        && is(name, NOTIFICATIONS)
    {
        match Setting::parse(value) {
            None => {
                return Reply::error(
                    "ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - Invalid event class character. Use 'Ag$lshzxeKEtdn'.",
                );
            }
            // Applications set it at each start.
            bits if bits == Setting::parse(notifications.shown().as_bytes()) => {}
            Some(bits) if may_set => notifications.set(bits),
            Some(_) => {
                return Reply::error("NOPERM only a superuser can change notify-keyspace-events");
            }
        }
        return OK;
    }
    let is_present = |pair: &[Bytes]| {
        let mut all = SETTINGS.iter();
        all.any(|(name, value)| pair.len() == 2 && is(&pair[0], name) && is(&pair[1], value))
    };
    if words[2..].chunks(2).all(is_present) {
        OK
    } else {
        Reply::error("ERR settings can only be changed in the server's configuration")
    }
}
