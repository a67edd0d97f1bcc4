//! Lua scripts: `EVAL`, `EVALSHA`, their read-only forms, and `SCRIPT`; `FCALL` and `FUNCTION`.
//!
//! 1. The connection begins a transaction, and locks the declared keys in a fixed order.
//! 2. A thread of its own runs the script in a new Lua state ([`interpreter`]). So a script blocks no worker, and leaves
//!    nothing behind.
//! 3. The thread sends each `redis.call` to the connection, which runs it in the transaction. Every command locks its
//!    keys until the end, so the script is isolated from other clients and from SQL.
//! 4. The transaction commits, also after an error of the script, as in Redis. It rolls back if the server stops the
//!    script. After a deadlock the script runs again from its start, and first locks the keys that it has used.
//!
//! | file | holds |
//! |---|---|
//! | [`registry`] | the cached scripts, the running ones, and their threads |
//! | [`library`] | the stored libraries of functions |
//! | [`interpreter`], `prelude.lua` | the Lua state and its sandbox |
//! | [`meter`] | the limits of time and memory (P5) |
//! | [`native`] | what the functions written in Rust share |
//! | [`convert`] | replies as Lua values, and back |
//! | `api`, `json`, `msgpack`, `structs`, `bits` | the tables `redis`, `cjson`, `cmsgpack`, `struct` and `bit` |
//! | `standard`, `patterns` | replacements for functions of Lua that could not be interrupted |

mod api;
mod bits;
mod convert;
mod interpreter;
mod json;
pub mod library;
mod meter;
mod msgpack;
mod native;
mod patterns;
pub mod registry;
mod standard;
mod structs;

use std::cell::RefCell;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_transaction::catalog::snapshot::RUN_REDIS_SCRIPTS;
use nodedb_transaction::node::activity::now_us;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_types::limits::KEY_BYTES_MAX;
use nodedb_types::{Failure, Result, SqlState};
use sha1::{Digest, Sha1};

use self::interpreter::{Event, Host, Invocation, Outcome, Purpose, SOURCE_BYTES_MAX};
use self::meter::Meter;
use self::registry::{Running, Scripts};
use super::connection::Client;
use super::definition::{self, Definition, Effect};
use super::keys::{Answer, Halt, fail};
use super::parts::ITEMS_MAX;
use super::reply::{OK, Reply};
use super::server::check_subcommand;
use super::shared::Shared;
use super::together;
use super::words::{integer, is};

/// The longest time that a script may take with all its waits, unless the session has a `statement_timeout`.
const ELAPSED_NS_MAX: u64 = 60_000_000_000;
/// The CPU time that the interpreter may use for a script, unless the session has a `statement_timeout`.
const CPU_NS_MAX: u64 = 5_000_000_000;

/// The flags of scripts and functions. All but the first are about eviction, replicas and Redis Cluster, and have no effect.
const FLAGS: [&str; 5] = [
    "no-writes",
    "allow-oom",
    "allow-stale",
    "no-cluster",
    "allow-cross-slot-keys",
];

/// Whether `name`, in lower case, is a command that this module answers.
pub fn is_command(name: &[u8]) -> bool {
    name.starts_with(b"eval")
        || name.starts_with(b"fcall")
        || name == b"script"
        || name == b"function"
}

fn may_run(who: &nodedb_types::access::Authority) -> bool {
    who.is_superuser || who.has_role(RUN_REDIS_SCRIPTS)
}

/// Runs a command for which [`is_command`] is true. `name` is the command name in lower case.
pub async fn answer(client: &mut Client, name: &[u8], words: &[Bytes]) -> Result<Reply> {
    let who = client.session()?.who();
    if !may_run(&who) {
        return Ok(Reply::error(
            "NOPERM scripts can be run only by superusers and members of the role pg_run_redis_scripts",
        ));
    }
    let scripts = Shared::of(&client.worker.node).scripts.clone();
    let role = who.role;
    if name == b"function" {
        let known = [
            ("delete", 3),
            ("flush", -2),
            ("kill", 2),
            ("list", -2),
            ("load", -3),
        ];
        return match check_subcommand(words, &known) {
            Err(error) => Ok(error),
            Ok(()) if is(&words[1], "kill") => Ok(manage(&scripts, &who, words)),
            Ok(()) => library::answer(client, words).await,
        };
    }
    if name.starts_with(b"fcall") {
        return match library::invocation(client, words).await {
            Ok(invocation) => Ok(limited(client, &scripts, &Arc::new(invocation))
                .await?
                .reply),
            Err(halt) => halt.into_reply(),
        };
    }
    if name == b"script" {
        let known = [("exists", -3), ("flush", -2), ("kill", 2), ("load", 3)];
        if let Err(error) = check_subcommand(words, &known) {
            return Ok(error);
        }
        if !is(&words[1], "load") {
            return Ok(manage(&scripts, &who, words));
        }
    }
    let source = |word: &Bytes| {
        if name.starts_with(b"evalsha") {
            scripts.find(role, word)
        } else {
            Some(word.clone())
        }
    };
    let invocation = match parse(name, words, source) {
        Ok(invocation) => Arc::new(invocation),
        Err(halt) => return halt.into_reply(),
    };
    let outcome = limited(client, &scripts, &invocation).await?;
    if outcome.is_compiled {
        scripts.remember(role, &invocation.digest, &invocation.source);
    }
    Ok(outcome.reply)
}

/// `SCRIPT EXISTS`, `FLUSH` and `KILL`.
fn manage(scripts: &Scripts, who: &nodedb_types::access::Authority, words: &[Bytes]) -> Reply {
    match (&words[1].to_ascii_lowercase()[..], &words[2..]) {
        (b"exists", digests) => {
            let known = digests.iter().map(|digest| scripts.find(who.role, digest));
            let known = known.map(|source| Reply::Integer(i64::from(source.is_some())));
            Reply::Array(known.collect())
        }
        (b"kill", _) if scripts.kill(who) => OK,
        (b"kill", _) => Reply::error("NOTBUSY No scripts in execution right now."),
        (_, modes) if modes.len() < 2 && modes.iter().all(|m| is(m, "sync") || is(m, "async")) => {
            scripts.flush(who.role);
            OK
        }
        _ => Reply::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option"),
    }
}

/// Returns the SHA-1 digest of `bytes` in lower-case hexadecimal digits.
fn digest_of(bytes: &[u8]) -> String {
    let digest = Sha1::digest(bytes);
    let digits: Vec<String> = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    digits.concat()
}

/// Returns the keys and the other arguments of a request that runs a script or a function.
fn split_keys(words: &[Bytes]) -> Answer<(&[Bytes], &[Bytes])> {
    let Ok(count) = usize::try_from(integer(&words[2])?) else {
        return fail("ERR Number of keys can't be negative");
    };
    match words[3..].split_at_checked(count) {
        Some(both) => Ok(both),
        None => fail("ERR Number of keys can't be greater than number of args"),
    }
}

/// `source` turns the word that stands for the script into its text.
fn parse(
    name: &[u8],
    words: &[Bytes],
    source: impl Fn(&Bytes) -> Option<Bytes>,
) -> Answer<Invocation> {
    let only_compiles = name == b"script";
    let (script, keys, arguments) = if only_compiles {
        (&words[2], &words[..0], &words[..0])
    } else {
        let (keys, arguments) = split_keys(words)?;
        (&words[1], keys, arguments)
    };
    let Some(source) = source(script) else {
        return fail("NOSCRIPT No matching script. Please use EVAL.");
    };
    if source.len() > SOURCE_BYTES_MAX {
        return fail("ERR the script is too long, the limit is 1 MB");
    }
    let (code_start, writes) = shebang(&source)?;
    if writes == Some(true) && name.ends_with(b"_ro") {
        return fail("ERR Can not execute a script with write flag using *_ro command.");
    }
    Ok(Invocation {
        digest: if name.starts_with(b"evalsha") {
            String::from_utf8_lossy(script).to_lowercase()
        } else {
            digest_of(&source)
        },
        source,
        code_start,
        keys: keys.to_vec(),
        arguments: arguments.to_vec(),
        is_read_only: name.ends_with(b"_ro") || writes == Some(false),
        purpose: if only_compiles {
            Purpose::Check
        } else {
            Purpose::Script
        },
    })
}

/// Reads a first line such as `#!lua flags=no-writes`. Returns where the code begins, and whether the line allows writes.
fn shebang(source: &[u8]) -> Answer<(usize, Option<bool>)> {
    if !source.starts_with(b"#!") {
        return Ok((0, None));
    }
    let Some(end) = memchr::memchr(b'\n', source) else {
        return fail("ERR Invalid script shebang");
    };
    let refuse = |text: String| Err(Halt::Error(Reply::error(text)));
    let line = String::from_utf8_lossy(&source[..end]);
    let mut parts = line.split_ascii_whitespace();
    if let Some(engine) = parts.next().filter(|engine| *engine != "#!lua") {
        return refuse(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut writes = true;
    for option in parts {
        let Some(flags) = option.strip_prefix("flags=") else {
            return refuse(format!("ERR Unknown lua shebang option: {option}"));
        };
        for flag in flags.split(',').filter(|_| !flags.is_empty()) {
            match flag {
                "no-writes" => writes = false,
                _ if FLAGS.contains(&flag) => {}
                _ => return refuse(format!("ERR Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    Ok((end, Some(writes)))
}

/// One call of a script, which may take several attempts.
struct Execution<'a> {
    scripts: &'a Arc<Scripts>,
    invocation: &'a Arc<Invocation>,
    running: Running,
    deadline: Deadline,
    cpu_ns_max: Option<u64>,
    /// The first keys that its commands have named. A later attempt locks them with the declared ones. Otherwise scripts that
    /// take the same keys in different orders could deadlock again and again.
    used: RefCell<Vec<Bytes>>,
}

/// Runs a script within its limits of time, and gives the connection its earlier state back.
async fn limited(
    client: &mut Client,
    scripts: &Arc<Scripts>,
    invocation: &Arc<Invocation>,
) -> Result<Outcome> {
    let session = client.session()?;
    let mut deadline = session.deadline();
    let has_timeout = deadline.deadline_ns.is_some();
    if !has_timeout {
        deadline.deadline_ns = Some(deadline.runtime.now_ns() + ELAPSED_NS_MAX);
    }
    let execution = Execution {
        scripts,
        invocation,
        running: scripts.enter(session.activity().role, session.cancel().clone()),
        deadline,
        cpu_ns_max: (!has_timeout).then_some(CPU_NS_MAX),
        used: RefCell::default(),
    };
    let done = if invocation.purpose == Purpose::Check || client.is_in_transaction() {
        execution.attempt(client).await
    } else {
        execution.as_transaction(client).await
    };
    done.map_err(|failure| {
        let is_late = execution.deadline.deadline_ns <= Some(execution.deadline.runtime.now_ns());
        match failure.code() {
            SqlState::QueryCanceled if execution.running.stop.check().is_err() => {
                let message = "Script killed by user with SCRIPT KILL...";
                Failure::new(SqlState::QueryCanceled, message)
            }
            SqlState::QueryCanceled if is_late => meter::too_long(),
            _ => failure,
        }
    })
}

impl Execution<'_> {
    /// Each attempt has a transaction of its own. The deadline bounds their number.
    async fn as_transaction(&self, client: &mut Client) -> Result<Outcome> {
        loop {
            if !self.invocation.is_read_only {
                client.make_tables_of(client.database).await?;
            }
            together::begin(client, Isolation::ReadCommitted).await?;
            let done = self.attempt(client).await;
            let ended = together::end(client, done.is_ok()).await;
            match ended.and(done) {
                Err(failure) if together::is_in_the_way(&failure) => self.deadline.check()?,
                other => return other,
            }
        }
    }

    async fn attempt(&self, client: &mut Client) -> Result<Outcome> {
        let (database, version) = (client.database, client.version);
        let done = self.serve(client).await;
        (client.database, client.version, client.frozen_us) = (database, version, None);
        client.session()?.set_timeout_ns(None);
        done
    }

    /// Fails if the script must stop. Otherwise gives the session's next statements the time that is left.
    fn check(&self, client: &mut Client) -> Result<()> {
        self.running.stop.check()?;
        self.deadline.check()?;
        let now_ns = self.deadline.runtime.now_ns();
        let left = self
            .deadline
            .deadline_ns
            .map(|ns| ns.saturating_sub(now_ns));
        client.session()?.set_timeout_ns(left);
        Ok(())
    }

    /// Adds the keys of a valid command to those that the next attempt locks first.
    fn note_keys(&self, words: &[Bytes]) {
        let mut used = self.used.borrow_mut();
        let keys = definition::find(&words[0]).and_then(|found| found.keys_of(words));
        let room = ITEMS_MAX.saturating_sub(used.len());
        let keys = keys
            .into_iter()
            .flatten()
            .filter(|key| key.len() <= KEY_BYTES_MAX);
        used.extend(keys.take(room).cloned());
    }

    /// Starts the interpreter, and runs the commands that it sends.
    async fn serve(&self, client: &mut Client) -> Result<Outcome> {
        self.check(client)?;
        let keys = [&self.invocation.keys[..], &self.used.borrow()[..]].concat();
        client.lock_all(&keys).await?;
        let database = client.database;
        client.frozen_us = Some(now_us(&client.worker.node.clock));
        let (events, mut received) = tokio::sync::mpsc::unbounded_channel();
        let (answers, replies) = mpsc::channel();
        let call = client.call(Vec::new(), false);
        let (seed, version) = (call.seed, call.version);
        let account = client.session()?.account();
        let author = client.session()?.activity().author;
        let (scripts, invocation) = (self.scripts.clone(), self.invocation.clone());
        let (stop, cpu_ns_max) = (self.running.stop.clone(), self.cpu_ns_max);
        let _ticket = self.scripts.start(account.claimant(), move |place| {
            let host = Host {
                events,
                replies,
                scripts,
                place,
                author,
            };
            let meter = Meter::new(stop, account, cpu_ns_max);
            interpreter::run(invocation, host, meter, seed, version);
        })?;
        loop {
            let reply = match self.deadline.guard(received.recv()).await? {
                Some(Event::Call(words, version)) => {
                    self.check(client)?;
                    client.version = version;
                    match refusal(&words, self.invocation.is_read_only) {
                        Some(text) => Reply::error(text).encoded(version).into_vec(),
                        None => {
                            if client.database == database {
                                self.note_keys(&words);
                            }
                            client.nested(words).await?
                        }
                    }
                }
                Some(Event::Check(definition)) => {
                    let writes = definition.effect == Effect::Writes;
                    let is_allowed = !matches!(definition.effect, Effect::Reads | Effect::Writes)
                        || client.may_use_keys(writes)?;
                    vec![u8::from(is_allowed)]
                }
                Some(Event::Done(outcome)) => return outcome,
                None => return Err(Failure::internal("the interpreter of a script was aborted")),
            };
            // The interpreter may have stopped meanwhile. Its last event says why.
            let _ = answers.send(reply);
        }
    }
}

/// The error for a command that a script may not run.
fn refusal(words: &[Bytes], is_read_only: bool) -> Option<String> {
    let Some(Definition {
        name,
        arity,
        effect,
        ..
    }) = definition::find(&words[0])
    else {
        return Some("ERR Unknown Redis command called from script".to_owned());
    };
    let mut options = words.iter().take_while(|word| !is(word, "streams"));
    let text = match effect {
        _ if !super::command::fits(arity, words.len()) => {
            "ERR Wrong number of args calling Redis command from script"
        }
        Effect::Connection | Effect::Waits => "ERR This Redis command is not allowed from script",
        Effect::Writes | Effect::Publishes if is_read_only => {
            "ERR Write commands are not allowed from read-only scripts."
        }
        _ if name.starts_with("xread") && options.any(|word| is(word, "block")) => {
            let name = String::from_utf8_lossy(&words[0]);
            return Some(format!(
                "ERR {name} command is not allowed with BLOCK option from scripts"
            ));
        }
        _ => return None,
    };
    Some(text.to_owned())
}
