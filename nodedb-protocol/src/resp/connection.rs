//! The state of one client: authentication, and the commands about the connection and the server.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use nodedb_types::role::OWNER;
use nodedb_types::{Failure, SqlState};

use super::command::{COMMANDS, LARGE, Unit, fits, named};
use super::database::{DATABASES, Databases, Group, Watched, error_of};
use super::query::Query;
use super::reply::{OK, Reply, Version};
use super::request::Words;
use super::together::{TRIES_MAX, is_in_the_way};
use super::words::{Call, Seeds, exact_integer, is, matches};
use super::{large, multi_key, parts, scan, together};
use crate::login::{self, Demand};
use nodedb_control::node::Worker;
use nodedb_control::node::activity::Origin;
use nodedb_control::session::Session;
use nodedb_control::write::batch::Outcome;
use nodedb_sql::statement::transaction::Modes;

/// The version of Redis whose commands and answers these are.
const REDIS_VERSION: &str = "7.0.15";
/// Commands that a `MULTI` may queue.
const QUEUED_MAX: usize = 100_000;

pub struct Client {
    pub(super) worker: Rc<Worker>,
    origin: Origin,
    certified: Option<String>,
    pub(super) session: Option<Session>,
    pub(super) databases: Databases,
    pub(super) database: usize,
    version: Version,
    name: Bytes,
    /// Commands since `MULTI`.
    queued: Option<Vec<Vec<Bytes>>>,
    /// One of them was refused.
    has_refused: bool,
    watched: Vec<Watched>,
    is_closing: bool,
    seeds: Seeds,
    /// What the log and `pg_stat_activity` show.
    shown: Arc<str>,
}

fn wrong_number(name: &[u8]) -> Reply {
    let name = String::from_utf8_lossy(name).to_lowercase();
    Reply::error(format!(
        "ERR wrong number of arguments for '{name}' command"
    ))
}

fn unknown(words: &[Bytes]) -> Reply {
    let shown = |word: &[u8]| String::from_utf8_lossy(&word[..word.len().min(128)]).into_owned();
    let mut text = format!(
        "ERR unknown command '{}', with args beginning with: ",
        shown(words.first().map_or(&b""[..], |word| &word[..]))
    );
    for word in words.iter().skip(1) {
        if text.len() > 256 {
            break;
        }
        text += &format!("'{}' ", shown(word));
    }
    Reply::error(text)
}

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

fn several(name: &[u8]) -> Option<&'static multi_key::MultiKeyCommand> {
    let mut all = multi_key::COMMANDS.iter();
    all.find(|(other, ..)| is(name, other))
}

/// Fails where there is no such command, or not with so many words.
fn check(words: &[Bytes]) -> Result<(), Reply> {
    let name = words.first().map_or(&b""[..], |word| &word[..]);
    let own = named(name).map(|command| command.arity);
    let mut others = OTHERS.iter().filter(|(other, _)| is(name, other));
    let other = others.next().map(|(_, arity)| *arity);
    let arity = own
        .or(other)
        .or_else(|| several(name).map(|(_, arity, ..)| *arity));
    match arity {
        None => Err(unknown(words)),
        Some(arity) if fits(arity, words.len()) => Ok(()),
        Some(_) => Err(wrong_number(name)),
    }
}

impl Client {
    pub fn new(worker: Rc<Worker>, origin: Origin, certified: Option<String>) -> Client {
        let mut client = Client {
            worker,
            origin,
            certified,
            session: None,
            databases: Databases::default(),
            database: 0,
            version: Version::Resp2,
            name: Bytes::new(),
            queued: None,
            has_refused: false,
            watched: Vec::new(),
            is_closing: false,
            seeds: Seeds::default(),
            shown: "RESP".into(),
        };
        let user = client.certified.clone().unwrap_or_else(|| OWNER.to_owned());
        let certified = client.certified.as_deref();
        // A client that needs a password sends it with AUTH or HELLO.
        if let Ok(Demand::Nothing(role)) =
            login::demand(&client.worker.node, &user, origin, certified)
        {
            client.session = Session::new(&client.worker, origin, &role, [], Vec::new()).ok();
        }
        client
    }

    pub fn is_known(&self) -> bool {
        self.session.is_some()
    }

    pub fn is_closing(&self) -> bool {
        self.is_closing
    }

    pub fn close(&mut self) {
        self.is_closing = true;
    }

    pub fn version(&self) -> Version {
        self.version
    }

    /// Waits until somebody ends the session.
    pub async fn terminated(&self) {
        match &self.session {
            Some(session) => session.cancel().clone().terminated().await,
            None => std::future::pending().await,
        }
    }

    /// `is_together`: others take effect with it.
    pub(super) fn call(&self, words: impl Into<Words>, is_together: bool) -> Call {
        Call {
            words: words.into(),
            version: self.version,
            seed: self.seeds.take(&self.worker.node.clock),
            is_together,
            is_part: false,
        }
    }

    /// The key operations of a command on keys; `None` for other commands, and for those that are too long.
    fn unit(&self, words: impl Into<Words>, is_together: bool) -> Option<Unit> {
        let words = words.into();
        let command = named(words.first()?)?;
        let bytes = bytes_of(&words);
        match fits(command.arity, words.len()) && !parts::is_long(&words, bytes) {
            true => command.unit(self.call(words, is_together), bytes),
            false => None,
        }
    }

    /// Runs a command on keys by itself, and gives its reply.
    pub(super) async fn alone(&mut self, words: Vec<Bytes>) -> Result<Vec<u8>, Failure> {
        let mut out = Vec::new();
        let Some(unit) = self.unit(&words[..], false) else {
            let reply = Box::pin(parts::answer(self, &words)).await?;
            reply.encode(self.version, &mut out);
            return Ok(out);
        };
        let units = [unit];
        let answers = self.run_units(&units).await?.pop().unwrap_or_default();
        if answers.first().is_some_and(|answer| **answer == *LARGE) {
            let reply = Box::pin(large::answer(self, &words)).await?;
            reply.encode(self.version, &mut out);
        } else {
            units[0].reply(answers, &mut out);
        }
        Ok(out)
    }

    async fn run_units(&mut self, units: &[Unit]) -> Result<Vec<Vec<Box<[u8]>>>, Failure> {
        let Some(session) = self.session.as_mut() else {
            return Err(Failure::internal("a client without a session"));
        };
        let run = self
            .databases
            .run(session, self.database, units, &self.shown);
        run.await
    }

    /// Runs short commands on keys together. Fails when one of them answers with an error.
    pub(super) async fn all(&mut self, commands: Vec<Vec<Bytes>>) -> Result<(), Failure> {
        let units = commands.iter().map(|words| self.unit(&words[..], true));
        let units: Option<Vec<Unit>> = units.collect();
        let units = units.ok_or_else(|| Failure::internal("a command that is none"))?;
        let mut answers = self.run_units(&units).await?.into_iter().flatten();
        match answers.find(|answer| answer.first() == Some(&b'-')) {
            None => Ok(()),
            Some(error) => {
                let text = String::from_utf8_lossy(&error);
                let text = text.trim_end().trim_start_matches("-ERR ").to_owned();
                Err(Failure::new(SqlState::ProgramLimitExceeded, text))
            }
        }
    }

    /// Keeps others from changing a key until the transaction has ended.
    pub(super) async fn lock(&mut self, key: &Bytes) -> Result<(), Failure> {
        let Some(session) = self.session.as_mut() else {
            return Err(Failure::internal("a client without a session"));
        };
        // It reads under the lock of a write.
        let version = self
            .databases
            .version(session, self.database, key, &self.shown);
        version.await.map(drop)
    }

    /// Answers requests in their order.
    pub async fn answer_all(&mut self, requests: Vec<Words>, out: &mut Vec<u8>) {
        let mut group = Group::default();
        group.units.reserve(requests.len());
        for words in requests {
            let unit = match self.is_known() && self.queued.is_none() {
                true => self.unit(words.clone(), false),
                false => None,
            };
            if unit.as_ref().is_none_or(|unit| !group.takes(unit)) {
                self.run(std::mem::take(&mut group), out).await;
            }
            match unit {
                Some(unit) => group.push(unit),
                None => Box::pin(self.answer(words.to_vec(), out)).await,
            }
            if self.is_closing {
                return;
            }
        }
        self.run(group, out).await;
    }

    async fn run(&mut self, group: Group, out: &mut Vec<u8>) {
        let Some(session) = self.session.as_ref().filter(|_| !group.units.is_empty()) else {
            return;
        };
        let run = self
            .databases
            .run_in_batch(session, self.database, &group, &self.shown);
        let found = run.await.unwrap_or_default();
        let is_answer = |found: &Outcome| matches!(found, Some(Ok(answer)) if **answer != *LARGE);
        if found.is_empty() || !found.iter().all(is_answer) {
            return Box::pin(self.run_rest(group.units, found, out)).await;
        }
        let mut answers = found.into_iter().flatten().flatten();
        for unit in &group.units {
            unit.reply(answers.by_ref().take(unit.steps.len()), out);
        }
    }

    /// Runs a group without other clients. `found`: what has come of it in a batch. Reads are repeated, writes are not.
    async fn run_rest(&mut self, units: Vec<Unit>, found: Vec<Outcome>, out: &mut Vec<u8>) {
        if units[0].writes && (units.len() > 1 || found.iter().any(Option::is_some)) {
            return self.run_apart(&units, found, out).await;
        }
        match self.run_units(&units).await {
            Ok(answers) => {
                for (unit, answers) in units.iter().zip(answers) {
                    match answers.first().is_some_and(|answer| **answer == *LARGE) {
                        true => {
                            let reply = Box::pin(large::answer(self, unit.words())).await;
                            shown(reply).encode(self.version, out);
                        }
                        false => unit.reply(answers, out),
                    }
                }
            }
            // One of them is too large for all: each has its own answer.
            Err(failure) if units.len() > 1 && failure.code() == SqlState::ProgramLimitExceeded => {
                for unit in units {
                    Box::pin(self.run_rest(vec![unit], Vec::new(), out)).await;
                }
            }
            // It writes more than a core does in one step.
            Err(failure) if failure.code() == SqlState::ProgramLimitExceeded => {
                for unit in &units {
                    let reply = Box::pin(parts::as_transaction(self, unit.words())).await;
                    shown(reply).encode(self.version, out);
                }
            }
            Err(failure) => {
                for unit in &units {
                    error_of(&failure).encode(unit.version, out);
                }
            }
        }
    }

    /// Runs commands that write one key each, and that count one by one.
    async fn run_apart(&mut self, units: &[Unit], found: Vec<Outcome>, out: &mut Vec<u8>) {
        let Some(session) = self.session.as_mut() else {
            return;
        };
        let run = self
            .databases
            .run_apart(session, self.database, units, found, &self.shown);
        for (unit, found) in units.iter().zip(run.await) {
            let reply = match found {
                Ok(answer) => {
                    unit.reply([answer], out);
                    continue;
                }
                // Together they write more than a core does in one step.
                Err(failure) if failure.code() == SqlState::ProgramLimitExceeded => {
                    parts::as_transaction(self, unit.words()).await
                }
                Err(failure) => Err(failure),
            };
            shown(reply).encode(self.version, out);
        }
    }

    /// Answers one request that is not part of a group.
    async fn answer(&mut self, words: Vec<Bytes>, out: &mut Vec<u8>) {
        let name = words[0].clone();
        // What a browser sends that somebody has tricked.
        if is(&name, "post") || is(&name, "host:") {
            self.close();
            return;
        }
        let is_login = ["auth", "hello", "quit", "reset"]
            .iter()
            .any(|login| is(&name, login));
        let refused = match self.is_known() || is_login {
            true => check(&words).err(),
            false => Some(Reply::error("NOAUTH Authentication required.")),
        };
        if let Some(refused) = refused {
            self.has_refused |= self.queued.is_some();
            refused.encode(self.version, out);
            return;
        }
        let ends = ["exec", "discard", "multi", "watch", "quit", "reset"];
        let reply = match &mut self.queued {
            Some(queued) if !ends.iter().any(|end| is(&name, end)) => {
                if queued.len() < QUEUED_MAX {
                    queued.push(words);
                    Reply::Status("QUEUED")
                } else {
                    self.has_refused = true;
                    Reply::error("ERR too many commands in a transaction")
                }
            }
            _ if is(&name, "exec") => self.execute().await,
            _ => shown(Box::pin(self.other(&words)).await),
        };
        reply.encode(self.version, out);
    }

    /// Answers a command that is not on single keys.
    async fn other(&mut self, words: &[Bytes]) -> Result<Reply, Failure> {
        let name = words[0].to_ascii_lowercase();
        let text = |at: usize| words.get(at).map_or(&b""[..], |word| &word[..]);
        Ok(match &name[..] {
            b"auth" => {
                let (user, password) = match words.len() {
                    2 => (&b"default"[..], text(1)),
                    3 => (text(1), text(2)),
                    _ => return Ok(Reply::error("ERR syntax error")),
                };
                match self.log_in(user, password).await {
                    Ok(()) => OK,
                    Err(refused) => refused,
                }
            }
            b"hello" => self.hello(words).await,
            b"quit" => {
                self.close();
                OK
            }
            b"reset" => {
                let (worker, origin) = (self.worker.clone(), self.origin);
                *self = Client::new(worker, origin, self.certified.take());
                Reply::Status("RESET")
            }
            b"ping" => match words.len() {
                1 => Reply::Status("PONG"),
                2 => Reply::Bulk(text(1).to_vec()),
                _ => wrong_number(&name),
            },
            b"echo" => Reply::Bulk(text(1).to_vec()),
            b"select" => match exact_integer(text(1)).map(usize::try_from) {
                Some(Ok(database)) if database < DATABASES => {
                    self.database = database;
                    OK
                }
                Some(_) => Reply::error("ERR DB index is out of range"),
                None => Reply::error("ERR value is not an integer or out of range"),
            },
            b"multi" if self.queued.is_some() => Reply::error("ERR MULTI calls can not be nested"),
            b"multi" => {
                self.queued = Some(Vec::new());
                self.has_refused = false;
                OK
            }
            b"discard" => match self.queued.take() {
                Some(_) => {
                    self.watched.clear();
                    OK
                }
                None => Reply::error("ERR DISCARD without MULTI"),
            },
            b"watch" if self.queued.is_some() => {
                Reply::error("ERR WATCH inside MULTI is not allowed")
            }
            b"watch" => self.watch(&words[1..]).await,
            b"unwatch" => {
                self.watched.clear();
                OK
            }
            b"time" => {
                let ms = self.worker.node.clock.time().unix_ms();
                let parts = [ms / 1000, ms % 1000 * 1000];
                Reply::Array(
                    parts
                        .iter()
                        .map(|part| Reply::text(part.to_string()))
                        .collect(),
                )
            }
            b"client" => self.client(words),
            b"command" => commands(words),
            b"config" => config(words),
            b"info" => self.info(words).await?,
            _ if named(&name).is_some() => match parts::is_long(words, bytes_of(words)) {
                true => parts::answer(self, words).await?,
                // A value is missing.
                false => wrong_number(&name),
            },
            _ => match several(&name) {
                Some((_, _, writes, steps)) => together::run(self, words, *writes, *steps).await?,
                None => scan::answer(self, &name, words).await?,
            },
        })
    }

    async fn log_in(&mut self, user: &[u8], password: &[u8]) -> Result<(), Reply> {
        let refused =
            || Reply::error("WRONGPASS invalid username-password pair or user is disabled.");
        let (Ok(user), Ok(password)) = (std::str::from_utf8(user), std::str::from_utf8(password))
        else {
            return Err(refused());
        };
        let node = &self.worker.node;
        // What clients call the user of a server that has one password.
        let is_default = user == "default" && node.catalog.load().role(user).is_none();
        let user = if is_default { OWNER } else { user };
        let certified = self.certified.as_deref();
        let role = login::with_password(node, user, password, self.origin, certified).await;
        let role = role.map_err(|failure| match failure.code() {
            SqlState::InvalidPassword => refused(),
            _ => error_of(&failure),
        })?;
        let session = Session::new(&self.worker, self.origin, &role, [], Vec::new());
        self.session = Some(session.map_err(|failure| error_of(&failure))?);
        self.databases = Databases::default();
        Ok(())
    }

    async fn hello(&mut self, words: &[Bytes]) -> Reply {
        let version = match words.get(1).map(|word| exact_integer(word)) {
            None => self.version,
            Some(Some(2)) => Version::Resp2,
            Some(Some(3)) => Version::Resp3,
            Some(Some(_)) => return Reply::error("NOPROTO unsupported protocol version"),
            Some(None) => {
                return Reply::error("ERR Protocol version is not an integer or out of range");
            }
        };
        let (mut at, mut name) = (2, None);
        while let Some(word) = words.get(at) {
            match (word, words.get(at + 1), words.get(at + 2)) {
                (word, Some(user), Some(password)) if is(word, "auth") => {
                    if let Err(refused) = self.log_in(user, password).await {
                        return refused;
                    }
                    at += 3;
                }
                (word, Some(given), _) if is(word, "setname") => {
                    name = Some(given.clone());
                    at += 2;
                }
                (word, ..) => {
                    let word = String::from_utf8_lossy(word);
                    return Reply::error(format!("ERR Syntax error in HELLO option '{word}'"));
                }
            }
        }
        let Some(session) = &self.session else {
            return Reply::error(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
                 HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and \
                 select the RESP protocol version at the same time",
            );
        };
        let id = i64::from(session.process());
        self.version = version;
        if let Some(name) = name {
            self.name = name;
        }
        let number = if version == Version::Resp3 { 3 } else { 2 };
        let pair = |name: &str, value: Reply| (Reply::text(name), value);
        Reply::Map(vec![
            pair("server", Reply::text("redis")),
            pair("version", Reply::text(REDIS_VERSION)),
            pair("proto", Reply::Integer(number)),
            pair("id", Reply::Integer(id)),
            pair("mode", Reply::text("standalone")),
            pair("role", Reply::text("master")),
            pair("modules", Reply::Array(Vec::new())),
        ])
    }

    fn client(&mut self, words: &[Bytes]) -> Reply {
        let id = self.session.as_ref().map_or(0, Session::process);
        let address = self.origin.client.map(|client| client.to_string());
        match (&words[1].to_ascii_lowercase()[..], words.len()) {
            (b"id", 2) => Reply::Integer(i64::from(id)),
            (b"getname", 2) if self.name.is_empty() => Reply::Null,
            (b"getname", 2) => Reply::Bulk(self.name.to_vec()),
            (b"setname", 3) if words[2].iter().any(|byte| !byte.is_ascii_graphic()) => {
                Reply::error(
                    "ERR Client names cannot contain spaces, newlines or special characters.",
                )
            }
            (b"setname", 3) => {
                self.name = words[2].clone();
                OK
            }
            (b"setinfo", 4) | (b"no-evict" | b"no-touch", 3) => OK,
            (b"info" | b"list", 2) => Reply::text(format!(
                "id={id} addr={} name={} db={} resp={}\n",
                address.unwrap_or_default(),
                String::from_utf8_lossy(&self.name),
                self.database,
                if self.version == Version::Resp3 { 3 } else { 2 },
            )),
            _ => unknown_part(words),
        }
    }

    async fn watch(&mut self, keys: &[Bytes]) -> Reply {
        let Some(session) = self.session.as_mut() else {
            return Reply::Null;
        };
        for key in keys {
            let databases = &mut self.databases;
            match databases
                .watch(session, self.database, key, &self.shown)
                .await
            {
                Ok(watched) => self.watched.push(watched),
                Err(failure) => return error_of(&failure),
            }
        }
        OK
    }

    /// Runs what was queued since `MULTI`: on one core in one step where that is possible.
    async fn execute(&mut self) -> Reply {
        let Some(queued) = self.queued.take() else {
            return Reply::error("ERR EXEC without MULTI");
        };
        let watched = std::mem::take(&mut self.watched);
        if std::mem::take(&mut self.has_refused) {
            return Reply::error("EXECABORT Transaction discarded because of previous errors.");
        }
        if watched.iter().any(Watched::was_created) {
            return Reply::NullArray;
        }
        if queued.is_empty() && watched.is_empty() {
            return Reply::Array(Vec::new());
        }
        let units = queued.iter().map(|words| self.unit(&words[..], true));
        let units: Option<Vec<Unit>> = units.collect();
        let is_here = |watched: &Watched| watched.database == self.database;
        if let (Some(units), true) = (units, watched.iter().all(is_here)) {
            let Some(session) = self.session.as_mut() else {
                return Reply::Null;
            };
            let run = self.databases.run_unless_changed(
                session,
                self.database,
                &watched,
                units,
                &self.shown,
            );
            match run.await {
                Ok(None) => return Reply::NullArray,
                Ok(Some((units, answers))) => {
                    let each = units.iter().zip(answers).map(|(unit, answers)| {
                        let mut out = Vec::new();
                        unit.reply(answers, &mut out);
                        Reply::Raw(out.into())
                    });
                    return Reply::Array(each.collect());
                }
                // They are too much for one step: each is a statement of a transaction then.
                Err(failure) if failure.code() == SqlState::ProgramLimitExceeded => {}
                Err(failure) => return error_of(&failure),
            }
        }
        let database = self.database;
        for _ in 0..TRIES_MAX {
            self.database = database;
            match self.execute_within(&queued, &watched).await {
                Err(failure) if is_in_the_way(&failure) => {}
                Err(failure) => return error_of(&failure),
                Ok(reply) => return reply,
            }
        }
        Reply::error("ERR the transaction was tried too often")
    }

    /// Runs queued commands as a transaction of the session.
    async fn execute_within(
        &mut self,
        queued: &[Vec<Bytes>],
        watched: &[Watched],
    ) -> Result<Reply, Failure> {
        let Some(session) = self.session.as_mut() else {
            return Ok(Reply::Null);
        };
        // Tables cannot be made within the transaction.
        let selected = queued.iter().filter_map(|words| match &words[..] {
            [name, number] if is(name, "select") => usize::try_from(exact_integer(number)?).ok(),
            _ => None,
        });
        let used = watched.iter().map(|watched| watched.database);
        let used = used.chain([self.database]).chain(selected);
        for database in used.filter(|at| *at < DATABASES).collect::<Vec<_>>() {
            self.databases.make(session, database).await?;
        }
        session.begin_block(Modes::default())?;
        let replies = self.each_within(queued, watched).await;
        let Some(session) = self.session.as_mut() else {
            return Ok(Reply::Null);
        };
        match replies {
            Ok(Some(replies)) => {
                session.commit_block().await?;
                Ok(Reply::Array(replies))
            }
            Ok(None) => {
                session.roll_back_block().await;
                Ok(Reply::NullArray)
            }
            Err(failure) => {
                session.roll_back_block().await;
                Err(failure)
            }
        }
    }

    async fn each_within(
        &mut self,
        queued: &[Vec<Bytes>],
        watched: &[Watched],
    ) -> Result<Option<Vec<Reply>>, Failure> {
        for one in watched {
            let Some(session) = self.session.as_mut() else {
                return Ok(None);
            };
            let one = std::slice::from_ref(one);
            let database = one[0].database;
            let check =
                self.databases
                    .run_unless_changed(session, database, one, Vec::new(), &self.shown);
            if check.await?.is_none() {
                return Ok(None);
            }
        }
        let mut replies = Vec::with_capacity(queued.len());
        for words in queued {
            replies.push(match self.unit(&words[..], false).is_some() {
                true => Reply::Raw(self.alone(words.clone()).await?.into()),
                false => Box::pin(self.other(words)).await?,
            });
        }
        Ok(Some(replies))
    }

    async fn info(&mut self, words: &[Bytes]) -> Result<Reply, Failure> {
        let node = &self.worker.node;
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
                let (keys, expires) = scan::counts(self, at).await?;
                if keys > 0 {
                    text += &format!("db{at}:keys={keys},expires={expires},avg_ttl=0\r\n");
                }
            }
        }
        Ok(Reply::text(text))
    }

    /// The session, and whether the present database has tables.
    pub(super) fn opened(&mut self, at: usize) -> Result<(&mut Session, bool), Failure> {
        let session = self.session.as_mut();
        let session = session.ok_or_else(|| Failure::internal("a client without a session"))?;
        let has_tables = self.databases.tables(session, at)?.is_some();
        Ok((session, has_tables))
    }

    pub(super) fn session(&mut self) -> Result<&mut Session, Failure> {
        let session = self.session.as_mut();
        session.ok_or_else(|| Failure::internal("a client without a session"))
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        let session = self.session.as_ref();
        session.is_some_and(Session::is_in_transaction)
    }

    /// The tables of the present database are there afterwards.
    pub(super) async fn make_tables(&mut self) -> Result<(), Failure> {
        let Some(session) = self.session.as_mut() else {
            return Ok(());
        };
        self.databases.make(session, self.database).await.map(drop)
    }

    pub(super) async fn query(
        &mut self,
        database: usize,
        query: Query,
        parameters: Vec<nodedb_types::Value>,
    ) -> Result<Vec<arrow::array::RecordBatch>, Failure> {
        let session = self.session.as_mut();
        let session = session.ok_or_else(|| Failure::internal("a client without a session"))?;
        query.run(session, database, parameters).await
    }
}

fn shown(reply: Result<Reply, Failure>) -> Reply {
    reply.unwrap_or_else(|failure| error_of(&failure))
}

fn bytes_of(words: &[Bytes]) -> usize {
    words.iter().map(Bytes::len).sum()
}

fn unknown_part(words: &[Bytes]) -> Reply {
    let name = String::from_utf8_lossy(&words[0]).to_uppercase();
    let part = String::from_utf8_lossy(&words[1]);
    Reply::error(format!(
        "ERR unknown subcommand or wrong number of arguments for '{part}'. Try {name} HELP."
    ))
}

fn commands(words: &[Bytes]) -> Reply {
    let count = COMMANDS.len() + multi_key::COMMANDS.len() + OTHERS.len();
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
            let others = OTHERS
                .iter()
                .map(|(name, arity)| (*name, *arity, "fast", 0));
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

fn config(words: &[Bytes]) -> Reply {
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
        b"set" => Reply::error("ERR settings are changed in the server's configuration"),
        _ => unknown_part(words),
    }
}
