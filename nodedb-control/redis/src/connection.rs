//! The state of one client: authentication, and the commands about the connection and the server.

mod multi;
mod steps;

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use nodedb_control::session::Session;
use nodedb_control::session::budget::{limit, pace};
use nodedb_protocol::admission::Admission;
use nodedb_protocol::login::{self, Demand};
use nodedb_protocol::shared::Listening;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::write::batch::Outcome;
use nodedb_types::role::OWNER;
use nodedb_types::role_budget::Limit;
use nodedb_types::{Failure, SqlState, budget};

use super::blocking::{self, Blocked};
use super::clients::{self, Listing};
use super::command::{LARGE, Unit, fits, named};
use super::database::{DATABASES, Databases, Group, Watched, error_of};
use super::keys::Halt;
use super::memory::{Held, Memory, footprint};
use super::pubsub::{self, Subscriber};
use super::query::Query;
use super::reply::{OK, Reply, Version};
use super::request::Words;
use super::server::{self, REDIS_VERSION};
use super::words::{Call, Seeds, exact_integer, is};
use super::{definition, large, multi_key, notify, opening, parts, scan, script, together};

pub struct Client {
    pub(super) worker: Rc<Worker>,
    origin: Origin,
    certified: Option<String>,
    admission: Admission,
    pub(super) session: Option<Session>,
    pub(super) databases: Databases,
    pub(super) database: usize,
    pub(super) version: Version,
    pub(super) listing: Listing,
    pub(super) multi: Multi,
    is_closing: bool,
    seeds: Seeds,
    /// What the log and `pg_stat_activity` show.
    shown: Arc<str>,
    /// The client's pub/sub subscriptions, while it has any.
    pub(super) subscriber: Option<Subscriber>,
    pub(super) deferred: together::Deferred,
    /// Whether a command runs that publishes its own keyspace notifications, so that its steps must not.
    pub(super) is_observed: bool,
    /// The time that commands see while a script runs, in microseconds since 1970.
    pub(super) frozen_us: Option<i64>,
    /// The blocking Redis command that the client is waiting in, if any.
    pub(super) blocked: Option<Box<Blocked>>,
    memory: Memory,
}

/// What a client has prepared for its next `EXEC`.
#[derive(Default)]
pub(super) struct Multi {
    /// Commands since `MULTI`.
    pub(super) queued: Option<Vec<Vec<Bytes>>>,
    /// One of them was refused.
    has_refused: bool,
    watched: Vec<Watched>,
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

fn several(name: &[u8]) -> Option<&'static multi_key::MultiKeyCommand> {
    let mut all = multi_key::COMMANDS.iter();
    all.find(|(other, ..)| is(name, other))
}

/// Fails where there is no such command, or not with so many words.
fn check(words: &[Bytes]) -> Result<(), Reply> {
    let name = words.first().map_or(&b""[..], |word| &word[..]);
    match definition::find(name).map(|definition| definition.arity) {
        None => Err(unknown(words)),
        Some(arity) if fits(arity, words.len()) => Ok(()),
        Some(_) => Err(wrong_number(name)),
    }
}

impl Client {
    pub fn new(
        worker: Rc<Worker>,
        origin: Origin,
        certified: Option<String>,
        admission: Admission,
    ) -> Client {
        let mut client = Client {
            memory: Memory::new(&worker.node.shared().buffers),
            worker,
            origin,
            certified,
            admission,
            session: None,
            databases: Databases::default(),
            database: 0,
            version: Version::Resp2,
            listing: Listing::default(),
            multi: Multi::default(),
            is_closing: false,
            seeds: Seeds::default(),
            shown: "RESP".into(),
            subscriber: None,
            deferred: together::Deferred::default(),
            is_observed: false,
            frozen_us: None,
            blocked: None,
        };
        let user = client.certified.clone().unwrap_or_else(|| OWNER.to_owned());
        let certified = client.certified.as_deref();
        // A client that needs a password sends it with AUTH or HELLO.
        if let Ok(Demand::Nothing(principal)) =
            login::demand(&client.worker.node, &user, origin, certified)
            && client
                .admission
                .log_in(&client.worker.node, &principal.role)
                .is_ok()
        {
            client.session = Session::open(&client.worker, origin, &principal, [], Vec::new()).ok();
            client.memory = Memory::new(&client.worker.node.shared().buffers_of(&principal.role));
        }
        if let Some(session) = &client.session {
            client.listing.enter(session);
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

    /// Counts the bytes that it holds of one kind. Fails with 53200, and the connection then ends.
    fn hold(&mut self, kind: Held, bytes: usize) -> Result<(), Failure> {
        self.memory.set(kind, bytes).inspect_err(|_| self.close())
    }

    /// Charges the client for `bytes` more bytes of memory in the category `kind`. Fails like [`Client::hold`].
    pub(super) fn hold_more(&mut self, kind: Held, bytes: usize) -> Result<(), Failure> {
        self.hold(kind, self.memory.get(kind) + bytes)
    }

    /// Counts the replies after a command has ended. Returns false if the connection ends.
    fn hold_replies(&mut self, out: &mut Vec<u8>) -> bool {
        let is_over = self.multi.queued.is_none() && self.multi.watched.is_empty();
        let transaction = if is_over {
            0
        } else {
            self.memory.get(Held::Transaction)
        };
        let all = [
            (Held::Parts, 0),
            (Held::Transaction, transaction),
            (Held::Replies, out.len()),
        ];
        let counted = self.memory.get(Held::Replies);
        if !self.is_closing
            && all
                .into_iter()
                .any(|(kind, bytes)| self.hold(kind, bytes).is_err())
        {
            // An error would tell the client that the command has had no effect.
            out.truncate(counted);
        }
        !self.is_closing
    }

    /// Runs `work` under the same limits as a statement. If `work` turns out to take long, it is restarted on another
    /// thread.
    pub(super) async fn compute<T: Send + 'static>(
        &mut self,
        work: impl Fn() -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        if let Some(done) = budget::attempt(&work) {
            return done;
        }
        let session = self.session()?;
        let (done, _memory) = session.prepare_aside(work).await?;
        session.forget_preparing();
        Ok(done)
    }

    /// Waits until the client's session is terminated.
    pub async fn terminated(&self) {
        match &self.session {
            Some(session) => session.cancel().clone().terminated().await,
            None => std::future::pending().await,
        }
    }

    /// Waits until a Redis pub/sub message may be ready for this client. Never completes if the client is not a subscriber.
    pub async fn message_arrived(&self) {
        match &self.subscriber {
            Some(subscriber) => subscriber.arrived().await,
            None => std::future::pending().await,
        }
    }

    /// Whether the client may use only subscription commands. This is the case for a RESP2 client that has subscriptions.
    pub(super) fn is_only_subscriber(&self) -> bool {
        self.subscriber.is_some() && self.version == Version::Resp2
    }

    /// Checks the privilege for pub/sub: the role must be allowed to read the keys of database 0, or to write them if
    /// `writes`. Returns false if database 0 has no tables yet.
    pub(super) fn channel_privilege(&mut self, writes: bool) -> Result<bool, Failure> {
        let Some(session) = &self.session else {
            return Err(Failure::internal("a client without a session"));
        };
        match self.databases.tables(session, 0)? {
            Some(tables) => tables.check(writes).map(|()| true),
            None => Ok(false),
        }
    }

    /// Creates the [`Call`] for a Redis request, and gives it a new unique number (its seed). `is_together` means that the
    /// command takes effect atomically with other commands.
    pub(super) fn call(&self, words: impl Into<Words>, is_together: bool) -> Call {
        Call {
            words: words.into(),
            version: self.version,
            seed: self.seeds.take(&self.worker.node.clock),
            is_together,
            is_part: false,
            frozen_us: self.frozen_us,
        }
    }

    /// The key operations of a command on keys; `None` for other commands, and for those that are too long.
    fn unit(&self, words: impl Into<Words>, is_together: bool) -> Option<Unit> {
        let words = words.into();
        let command = named(words.first()?)?;
        let bytes = bytes_of(&words);
        if fits(command.arity, words.len()) && !parts::is_long(&words, bytes) {
            command.unit(self.call(words, is_together), bytes)
        } else {
            None
        }
    }

    /// Runs one Redis key command on its own, without grouping it with other requests. Returns the encoded reply.
    pub(super) async fn alone(&mut self, words: Vec<Bytes>) -> Result<Vec<u8>, Failure> {
        // Without tables nothing here waits, and a caller can have very many keys.
        tokio::task::coop::consume_budget().await;
        if notify::is_wanted(self, &words) {
            return Box::pin(notify::single(self, &words)).await;
        }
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

    /// Runs a Redis key command, and returns its encoded reply for use inside a larger reply. The returned bytes are
    /// charged to the client's memory.
    pub(super) async fn part(&mut self, words: Vec<Bytes>) -> Result<Vec<u8>, Failure> {
        let before = self.memory.get(Held::Parts);
        let reply = self.alone(words).await?;
        self.hold(Held::Parts, before + reply.len())?;
        Ok(reply)
    }

    async fn run_units(&mut self, units: &[Unit]) -> Result<Vec<Vec<Box<[u8]>>>, Failure> {
        let Some(session) = self.session.as_mut() else {
            return Err(Failure::internal("a client without a session"));
        };
        let run = self
            .databases
            .run(session, self.database, units, &self.shown);
        let answers = run.await?;
        self.signal(units.iter().map(Unit::words));
        Ok(answers)
    }

    /// Runs several short Redis key commands together. Fails if one of them replies with an error.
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

    /// Locks a key against changes by other clients until the transaction ends.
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

    /// Runs a client's Redis requests in order, and appends their replies to `out`. Stops early if a blocking command, such
    /// as `BLPOP`, has to wait.
    pub async fn answer_all(&mut self, requests: Vec<Words>, out: &mut Vec<u8>) {
        if let Some(session) = &self.session
            && limit(session, Limit::RequestsPerSecond).is_some()
        {
            Box::pin(pace(session, requests.len())).await;
        }
        let bytes = requests.iter().map(|words| footprint(words)).sum();
        match self.hold(Held::Requests, bytes) {
            Ok(()) => self.answer_each(requests, out).await,
            Err(failure) => error_of(&failure).encode(self.version, out),
        }
        // The caller counts the replies from here on. A failure ends the connection.
        let _ = self.hold(Held::Replies, 0);
        let _ = self.hold(
            Held::Requests,
            if self.blocked.is_some() { bytes } else { 0 },
        );
    }

    async fn answer_each(&mut self, requests: Vec<Words>, out: &mut Vec<u8>) {
        let mut group = Group::default();
        group.units.reserve(requests.len());
        let mut requests = requests.into_iter();
        while let Some(words) = requests.next() {
            let is_plain =
                self.is_known() && self.multi.queued.is_none() && !self.is_only_subscriber();
            let unit = if is_plain && !notify::is_wanted(self, &words) {
                self.unit(words.clone(), false)
            } else {
                None
            };
            if unit.as_ref().is_none_or(|unit| !group.takes(unit)) {
                self.run(std::mem::take(&mut group), out).await;
                if !self.hold_replies(out) {
                    return;
                }
            }
            match unit {
                Some(unit) => group.push(unit),
                None => Box::pin(self.answer(words.to_vec(), out)).await,
            }
            if group.units.is_empty() && !self.hold_replies(out) {
                return;
            }
            if let Some(blocked) = &mut self.blocked {
                blocked.rest = requests.collect();
                return;
            }
        }
        self.run(group, out).await;
        self.hold_replies(out);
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
            Box::pin(self.run_rest(&group.units, found, out)).await;
        } else {
            let mut answers = found.into_iter().flatten().flatten();
            for unit in &group.units {
                unit.reply(answers.by_ref().take(unit.steps.len()), out);
            }
        }
        if group.units[0].writes {
            self.signal(group.units.iter().map(Unit::words));
        }
    }

    /// Runs a group without other clients. `found`: what has come of it in a batch. Reads are repeated, writes are not.
    async fn run_rest(&mut self, units: &[Unit], found: Vec<Outcome>, out: &mut Vec<u8>) {
        if units[0].writes && (units.len() > 1 || found.iter().any(Option::is_some)) {
            return self.run_apart(units, found, out).await;
        }
        match self.run_units(units).await {
            Ok(answers) => {
                for (unit, answers) in units.iter().zip(answers) {
                    if answers.first().is_some_and(|answer| **answer == *LARGE) {
                        let reply = Box::pin(large::answer(self, unit.words())).await;
                        shown(reply).encode(self.version, out);
                    } else {
                        unit.reply(answers, out);
                    }
                    if !self.hold_replies(out) {
                        return;
                    }
                }
            }
            // One of them is too large for all: each has its own answer.
            Err(failure) if units.len() > 1 && failure.code() == SqlState::ProgramLimitExceeded => {
                for unit in units {
                    Box::pin(self.run_rest(std::slice::from_ref(unit), Vec::new(), out)).await;
                    if !self.hold_replies(out) {
                        return;
                    }
                }
            }
            // It writes more than a core does in one step.
            Err(failure) if failure.code() == SqlState::ProgramLimitExceeded => {
                for unit in units {
                    let reply = Box::pin(parts::as_transaction(self, unit.words())).await;
                    shown(reply).encode(self.version, out);
                }
            }
            Err(failure) => {
                for unit in units {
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
            if !self.hold_replies(out) {
                return;
            }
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
        let refused = if !(self.is_known() || is_login) {
            Some(Reply::error("NOAUTH Authentication required."))
        } else if self.multi.queued.is_some() && pubsub::changes_subscriptions(&name) {
            Some(Reply::error("ERR Command not allowed inside a transaction"))
        } else {
            check(&words).err().or_else(|| pubsub::refusal(self, &name))
        };
        if let Some(refused) = refused {
            self.multi.has_refused |= self.multi.queued.is_some();
            refused.encode(self.version, out);
            return;
        }
        let ends = ["exec", "discard", "multi", "watch", "quit", "reset"];
        let reply = match &self.multi.queued {
            Some(_) if !ends.iter().any(|end| is(&name, end)) => shown(self.queue(&words)),
            _ if is(&name, "exec") => self.execute().await,
            _ => shown(Box::pin(self.other(&words)).await),
        };
        clients::show(self);
        reply.encode(self.version, out);
    }

    /// Answers a command that is not on single keys.
    async fn other(&mut self, words: &[Bytes]) -> Result<Reply, Failure> {
        let name = words[0].to_ascii_lowercase();
        let text = |at: usize| words.get(at).map_or(&b""[..], |word| &word[..]);
        let is_in = |table: &[(&str, i32)]| table.iter().any(|(own, _)| is(&name, own));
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
                *self = Client::new(
                    worker,
                    origin,
                    self.certified.take(),
                    self.admission.clone(),
                );
                Reply::Status("RESET")
            }
            b"ping" => match words.len() {
                1 | 2 if self.is_only_subscriber() => {
                    Reply::Array(vec![Reply::text("pong"), Reply::Bulk(text(1).to_vec())])
                }
                1 => Reply::Status("PONG"),
                2 => Reply::Bulk(text(1).to_vec()),
                _ => wrong_number(&name),
            },
            b"echo" => Reply::Bulk(text(1).to_vec()),
            b"select" => self.select(text(1)).await?,
            b"multi" if self.multi.queued.is_some() => {
                Reply::error("ERR MULTI calls can not be nested")
            }
            b"multi" => {
                self.multi.queued = Some(Vec::new());
                self.multi.has_refused = false;
                OK
            }
            b"discard" => match self.multi.queued.take() {
                Some(_) => {
                    self.multi.watched.clear();
                    OK
                }
                None => Reply::error("ERR DISCARD without MULTI"),
            },
            b"watch" if self.multi.queued.is_some() => {
                Reply::error("ERR WATCH inside MULTI is not allowed")
            }
            b"watch" => self.watch(&words[1..]).await,
            b"unwatch" => {
                self.multi.watched.clear();
                OK
            }
            b"client" => clients::answer(self, words).or_else(Halt::into_reply)?,
            b"command" => {
                let words = words.to_vec();
                self.compute(move || Ok(definition::answer(&words))).await?
            }
            _ if script::is_command(&name) => Box::pin(script::answer(self, &name, words)).await?,
            _ if is_in(blocking::COMMANDS) => blocking::answer(self, &name, words).await?,
            _ if is_in(pubsub::COMMANDS) => pubsub::answer(self, &name, words).await?,
            _ if named(&name).is_some() => {
                if parts::is_long(words, bytes_of(words)) || self.unit(words, false).is_some() {
                    Reply::Raw(self.alone(words.to_vec()).await?.into())
                } else {
                    // A value is missing.
                    wrong_number(&name)
                }
            }
            _ => match several(&name) {
                Some((_, _, true, _)) if notify::is_on(self) => {
                    together::run(self, words, true, |client, words| {
                        notify::several(client, words).boxed_local()
                    })
                    .await?
                }
                Some((_, _, writes, steps)) => together::run(self, words, *writes, *steps).await?,
                None => match server::answer(self, &name, words).await? {
                    Some(reply) => reply,
                    None => scan::answer(self, &name, words).await?,
                },
            },
        })
    }

    /// Implements `SELECT`.
    async fn select(&mut self, number: &[u8]) -> Result<Reply, Failure> {
        Ok(match exact_integer(number).map(usize::try_from) {
            Some(Ok(database)) if database < DATABASES => {
                if self.is_in_transaction() {
                    // Without tables a key cannot be locked.
                    self.make_tables_of(database).await?;
                }
                self.database = database;
                OK
            }
            Some(_) => Reply::error("ERR DB index is out of range"),
            None => Reply::error("ERR value is not an integer or out of range"),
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
        let user = opening::role_name(node, user);
        let certified = self.certified.as_deref();
        let admission = &self.admission;
        let principal =
            login::with_password(node, admission, user, password, self.origin, certified).await;
        let principal = principal.map_err(|failure| match failure.code() {
            SqlState::InvalidPassword => refused(),
            _ => error_of(&failure),
        })?;
        (self.admission.log_in(node, &principal.role)).map_err(|failure| error_of(&failure))?;
        let session = Session::open(&self.worker, self.origin, &principal, [], Vec::new());
        let session = session.map_err(|failure| error_of(&failure))?;
        self.listing.enter(&session);
        self.session = Some(session);
        self.databases = Databases::default();
        self.memory
            .move_to(&node.shared().buffers_of(&principal.role));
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
                    if let Err(refusal) = clients::check_name(given) {
                        return refusal;
                    }
                    name = Some(given);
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
            self.listing.set_name(name);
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

    /// Returns the client's session, and whether the Redis database `at` has tables.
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

    /// Creates the tables of a database unless they exist.
    pub(super) async fn make_tables_of(&mut self, database: usize) -> Result<(), Failure> {
        let Some(session) = self.session.as_mut() else {
            return Ok(());
        };
        self.databases.make(session, database).await.map(drop)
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
