//! The extended query protocol: prepared statements, portals and pipelining.
//!
//! Outside of a transaction, a write is deferred until the next Sync. If more statements arrive first, they all run as
//! one implicit transaction ([`Session::begin_implicit`]). Later messages queue behind the write, so replies keep their
//! order. After an error, all messages up to the next Sync are skipped.

mod portal;
mod run;

use std::cell::Cell;
use std::collections::HashMap;
use std::pin::pin;
use std::rc::Rc;

use bytes::BytesMut;
use nodedb_bridge::budget::account::Charge;
use nodedb_control::session::Session;
use nodedb_control::session::execution::Tag;
use nodedb_control::session::kept::{Evicted, KeptStatement};
use nodedb_control::session::transaction::Status;
use nodedb_expr::type_name::absent;
use nodedb_query::plans::{Kind, Prepared};
use nodedb_sql::parse;
use nodedb_sql::statement::cursor::PreparedStatement;
use nodedb_transaction::node::listed::Details;
use nodedb_types::limits::PREPARED_PER_SESSION_MAX;
use nodedb_types::text::encoding::Encoding;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use self::portal::{Portal, Run};
use super::copy::{copy, copy_to};
use super::frame::{Bind, Format, Message, Target};
use super::parameters::Decoder;
use super::reply::{self, Severity};
use super::results::{Columns, Stop, watched};
use super::socket::{End, Socket};
use super::value;

pub(super) use self::run::execute;

/// OID that a client gives a parameter whose type it leaves open: none, or `unknown`.
const UNKNOWN_OIDS: [u32; 2] = [0, 705];

/// Messages that wait for their Sync, at the most.
const DEFERRED_MAX: usize = 256;
/// The most bytes of statements, parameters and answers that wait behind a deferred write. They are not charged.
const DEFERRED_BYTES_MAX: usize = 1 << 20;

/// By name, of which the empty one is the most used.
struct Named<T> {
    unnamed: Option<T>,
    named: HashMap<String, T>,
}

impl<T> Default for Named<T> {
    fn default() -> Named<T> {
        Named {
            unnamed: None,
            named: HashMap::new(),
        }
    }
}

impl<T> Named<T> {
    fn get(&self, name: &str) -> Option<&T> {
        match name {
            "" => self.unnamed.as_ref(),
            name => self.named.get(name),
        }
    }

    fn insert(&mut self, name: String, value: T) {
        if name.is_empty() {
            self.unnamed = Some(value);
        } else {
            self.named.insert(name, value);
        }
    }

    fn remove(&mut self, name: &str) {
        match name {
            "" => self.unnamed = None,
            name => drop(self.named.remove(name)),
        }
    }

    fn clear(&mut self) {
        self.unnamed = None;
        self.named.clear();
    }

    fn len(&self) -> usize {
        self.named.len() + usize::from(self.unnamed.is_some())
    }
}

/// A statement's name stands for nothing when its text was blank.
type Statement = Option<Rc<Prepared>>;

/// The unnamed statement. The session keeps the named ones, because SQL shares their names.
struct Unnamed {
    statement: Option<KeptStatement>,
    /// The parameter type OIDs that the client has declared.
    types: Vec<u32>,
    /// It is charged only if it is large, when the session becomes idle.
    memory: Option<Charge>,
}

/// What the caller of [`Extended::at_once`] must still do to finish handling a message.
pub enum NextStep {
    Nothing,
    /// The caller must run the statement in `portal` with [`execute`], and pass the outcome to [`Extended::ran`]. `ends` is
    /// true if the client's Sync message has already arrived, so that ReadyForQuery can follow the result.
    Run {
        portal: Rc<Portal>,
        rows_max: u32,
        ends: bool,
    },
    /// The caller must pass this message to [`Extended::handle`].
    Message(Message),
}

/// What waits for the Sync.
enum Deferred {
    Output(BytesMut),
    Execute { portal: Rc<Portal>, rows_max: u32 },
}

#[derive(Default)]
pub struct Extended {
    unnamed: Option<Unnamed>,
    portals: Named<Rc<Portal>>,
    /// Skipping up to the Sync.
    failed: Cell<bool>,
    deferred: Vec<Deferred>,
    /// The size of `deferred` without its first entry. It has no meaning while that is empty.
    deferred_bytes: usize,
}

impl Extended {
    /// Resets the extended query state on a Sync message or a simple query. Portals are dropped if their transaction
    /// has ended.
    pub fn sync(&mut self, session: &Session) {
        self.failed.set(false);
        if session.status() == Status::Idle {
            self.portals.clear();
        }
        self.deferred.clear();
        session.forget_preparing();
        if let Some(kept) = &mut self.unnamed
            && let Some(KeptStatement::Whole(prepared)) = &kept.statement
            && kept.memory.is_none()
            && (prepared.memory.is_some() || prepared.parsed.memory.is_some())
        {
            kept.memory = session.keep(prepared.kept_bytes()).ok();
            if kept.memory.is_none() {
                let evicted = Evicted::new(&prepared.parsed.text, prepared);
                kept.statement = Some(KeptStatement::Evicted(Rc::new(evicted)));
            }
        }
    }

    /// Reports an error to the client. As the extended query protocol requires, the client's messages are then skipped up
    /// to the next Sync. Statements that were received but have not run yet are discarded.
    pub fn fail(&mut self, out: &mut BytesMut, failure: &Failure, session: &mut Session) {
        if self.failed.replace(true) {
            return;
        }
        for deferred in self.deferred.drain(..) {
            match deferred {
                Deferred::Output(bytes) => out.extend_from_slice(&bytes),
                // It is as if it had been rolled back.
                Deferred::Execute { .. } => break,
            }
        }
        self.deferred.clear();
        reply::failure(
            out,
            Severity::Error,
            failure,
            0,
            session.settings.encoding(),
        );
        session.fail();
    }

    /// Handles a message of the extended query protocol, such as Bind or Execute, as far as is possible without awaiting.
    /// Returns what the caller must still do. Do not pass a simple Query message.
    pub fn at_once(
        &mut self,
        message: Message,
        socket: &mut Socket,
        session: &mut Session,
    ) -> NextStep {
        if matches!(message, Message::Sync) {
            return match &self.deferred[..] {
                // A message's own transaction is to be committed.
                _ if session.is_in_implicit() => NextStep::Message(message),
                [] => {
                    self.end(socket, session);
                    NextStep::Nothing
                }
                // One write, as is common, with nothing behind it.
                [Deferred::Execute { portal, rows_max }] => {
                    let (portal, rows_max) = (portal.clone(), *rows_max);
                    self.deferred.clear();
                    NextStep::Run {
                        portal,
                        rows_max,
                        ends: true,
                    }
                }
                _ => NextStep::Message(message),
            };
        }
        if self.failed.get() {
            return NextStep::Nothing;
        }
        self.answered(message, socket, session)
            .unwrap_or_else(|failure| {
                self.fail(&mut socket.out, &failure, session);
                NextStep::Nothing
            })
    }

    /// Finishes the run of a portal whose execution was deferred until a Sync message. Reports the run's error, if any, and
    /// tells the client that the session is ready. Returns an error only if the connection must end.
    pub(super) fn ended(
        &mut self,
        run: Result<(), Stop>,
        socket: &mut Socket,
        session: &mut Session,
    ) -> Result<(), End> {
        match run {
            Ok(()) => {}
            Err(Stop::Failed(failure)) => {
                socket.put_error(&failure, 0);
                session.fail();
            }
            Err(Stop::End(end)) => return Err(end),
        }
        self.end(socket, session);
        Ok(())
    }

    /// Reports the error of a portal's run, if any, to the client. Returns an error only if the connection must end.
    pub(super) fn ran(
        &mut self,
        run: Result<(), Stop>,
        socket: &mut Socket,
        session: &mut Session,
    ) -> Result<(), End> {
        match run {
            Ok(()) => Ok(()),
            Err(Stop::Failed(failure)) => {
                self.fail(&mut socket.out, &failure, session);
                Ok(())
            }
            Err(Stop::End(end)) => Err(end),
        }
    }

    /// Handles one message of the extended query protocol, such as Execute or Sync. This is the slow path, for messages
    /// that must wait and so cannot be finished by [`Extended::at_once`].
    pub async fn handle(
        &mut self,
        message: Message,
        socket: &mut Socket,
        session: &mut Session,
    ) -> Result<(), End> {
        if matches!(message, Message::Sync) {
            return self.finish(socket, session).await;
        }
        let run = self.step(message, socket, session).await;
        self.ran(run, socket, session)
    }

    /// Runs what waited for the Sync, then says that the session is ready.
    async fn finish(&mut self, socket: &mut Socket, session: &mut Session) -> Result<(), End> {
        let mut run = self.run_deferred(socket, session, 1).await;
        if run.is_ok() {
            run = session.end_implicit().await.map_err(Stop::Failed);
            socket.put_notices();
        }
        self.ended(run, socket, session)
    }

    /// Runs what waits. More than `alone` statements are one transaction, which goes on.
    async fn run_deferred(
        &mut self,
        socket: &mut Socket,
        session: &mut Session,
        alone: usize,
    ) -> Result<(), Stop> {
        let deferred = std::mem::take(&mut self.deferred);
        let portals = deferred.iter().filter_map(|d| match d {
            Deferred::Execute { portal, .. } => Some(portal),
            Deferred::Output(_) => None,
        });
        let are_together = portals.clone().count() > alone && portals.clone().any(|p| p.acts());
        for one in deferred {
            match one {
                Deferred::Output(bytes) => socket.out.extend_from_slice(&bytes),
                Deferred::Execute { portal, rows_max } => {
                    // Also behind a COMMIT among them.
                    if are_together {
                        session.begin_implicit();
                    }
                    execute(&portal, rows_max, socket, session).await?;
                }
            }
        }
        Ok(())
    }

    /// The answer to a Sync.
    fn end(&mut self, socket: &mut Socket, session: &mut Session) {
        self.sync(session);
        for (name, value) in session.settings.take_reported() {
            reply::parameter_status(&mut socket.out, name, &value, session.settings.encoding());
        }
        super::notifications::write(&mut socket.out, session);
        reply::ready(&mut socket.out, session.status());
    }

    /// Where answers go: behind the write that waits, if there is one.
    fn answer(&mut self, socket: &mut Socket, write: impl FnOnce(&mut BytesMut)) {
        match self.deferred.last_mut() {
            None => write(&mut socket.out),
            Some(Deferred::Output(bytes)) => {
                let before = bytes.len();
                write(bytes);
                self.deferred_bytes += bytes.len() - before;
            }
            Some(Deferred::Execute { .. }) => {
                let mut bytes = BytesMut::new();
                write(&mut bytes);
                self.deferred_bytes += bytes.len();
                self.deferred.push(Deferred::Output(bytes));
            }
        }
    }

    /// Answers a message that concerns statements and portals by name alone, and finds the portal
    /// of an Execute that need not wait for its Sync.
    fn answered(
        &mut self,
        message: Message,
        socket: &mut Socket,
        session: &mut Session,
    ) -> Result<NextStep, Failure> {
        let encoding = socket.encoding;
        match message {
            Message::Bind(bind) => {
                let Some(statement) = self.whole(&bind.statement, session)? else {
                    return Ok(NextStep::Message(Message::Bind(bind)));
                };
                let decoder = self.decoder(&bind, &statement, session)?;
                let Some(parameters) = budget::attempt(|| decoder.decode(&bind)) else {
                    return Ok(NextStep::Message(Message::Bind(bind)));
                };
                self.bind(bind, statement, parameters?, socket, session)?;
            }
            Message::Describe(Target::Statement(name)) => {
                let Some(statement) = self.whole(&name, session)? else {
                    return Ok(NextStep::Message(Message::Describe(Target::Statement(
                        name,
                    ))));
                };
                self.describe(&name, &statement, socket, session);
            }
            Message::Describe(Target::Portal(name)) => {
                // A cursor that SQL has declared is a portal, too.
                if self.portals.get(&name).is_none()
                    && let Ok(columns) = session.cursor_columns(&name)
                {
                    self.answer(socket, |out| describe(out, Some(&columns), &[], encoding));
                    return Ok(NextStep::Nothing);
                }
                let portal = self.portal(&name, session)?;
                let columns = columns(&portal.statement);
                self.answer(socket, |out| {
                    describe(out, columns, &portal.formats, encoding)
                });
            }
            Message::Close(Target::Statement(name)) => {
                match name.as_str() {
                    "" => self.unnamed = None,
                    name => {
                        session.close_statement(name);
                    }
                }
                self.answer(socket, |out| reply::empty(out, reply::CLOSE_COMPLETE));
            }
            Message::Close(Target::Portal(name)) => {
                self.portals.remove(&name);
                if !name.is_empty() && session.has_cursor(&name) && self.deferred.is_empty() {
                    session.close_cursor(&name)?;
                }
                self.answer(socket, |out| reply::empty(out, reply::CLOSE_COMPLETE));
            }
            Message::Execute { portal, rows_max } => {
                let found = self.portal(&portal, session)?;
                if !self.runs_now(&found, session) {
                    return Ok(NextStep::Message(Message::Execute { portal, rows_max }));
                }
                return Ok(NextStep::Run {
                    portal: found,
                    rows_max,
                    ends: false,
                });
            }
            other => return Ok(NextStep::Message(other)),
        }
        Ok(NextStep::Nothing)
    }

    /// Whether a schema change waits for its Sync.
    fn has_deferred_schema(&self) -> bool {
        self.deferred.iter().any(|d| match d {
            Deferred::Execute { portal, .. } => {
                let statement = portal.statement.as_ref();
                statement.is_some_and(|s| s.writes() && matches!(s.kind, Kind::Utility))
            }
            Deferred::Output(_) => false,
        })
    }

    /// Whether a statement waits for its Sync that adds or removes named prepared statements.
    fn has_deferred_naming(&self) -> bool {
        let names = |prepared: &Rc<Prepared>| {
            matches!(&prepared.parsed.statement, parse::Statement::Prepared(statement)
                if !matches!(**statement, PreparedStatement::Execute { .. }))
        };
        self.deferred.iter().any(|deferred| {
            matches!(deferred, Deferred::Execute { portal, .. } if portal.statement.as_ref().is_some_and(names))
        })
    }

    /// Whether an Execute need not wait for its Sync: it is in a transaction, or writes nothing, or has
    /// done so already; it is no COPY; and no write waits in front of it.
    fn runs_now(&self, portal: &Portal, session: &Session) -> bool {
        let is_copy = portal.statement.as_ref().is_some_and(|s| s.is_copy());
        let waits = portal.acts() && !portal.controls() && !session.is_in_transaction();
        !(portal.is_waiting() && (waits || is_copy)) && self.deferred.is_empty()
    }

    async fn step(
        &mut self,
        message: Message,
        socket: &mut Socket,
        session: &mut Session,
    ) -> Result<(), Stop> {
        match message {
            Message::Execute { portal, rows_max } => {
                self.execute(&portal, rows_max, socket, session).await?;
            }
            Message::Flush => {
                self.run_deferred(socket, session, 0).await?;
                socket.flush().await?;
            }
            Message::Parse { name, text, types } => {
                // It may name what the change makes.
                if self.has_deferred_schema() || self.has_deferred_naming() {
                    self.run_deferred(socket, session, 0).await?;
                }
                watched(socket, pin!(self.parse(name, &text, types, session))).await??;
                self.answer(socket, |out| reply::empty(out, reply::PARSE_COMPLETE));
            }
            Message::Bind(bind) => {
                let statement = self.restore(&bind.statement, socket, session).await?;
                let decoder = self.decoder(&bind, &statement, session)?;
                let ((parameters, bind), _memory) = match budget::attempt(|| decoder.decode(&bind))
                {
                    Some(parameters) => ((parameters?, bind), None),
                    None => {
                        let decode = move || Ok((decoder.decode(&bind)?, bind));
                        watched(socket, pin!(session.prepare_aside(decode))).await??
                    }
                };
                self.bind(bind, statement, parameters, socket, session)?;
            }
            Message::Describe(Target::Statement(name)) => {
                let statement = self.restore(&name, socket, session).await?;
                self.describe(&name, &statement, socket, session);
            }
            // They were answered at once, or the connection deals with them itself.
            Message::Close(_)
            | Message::Describe(Target::Portal(_))
            | Message::Sync
            | Message::Query(_)
            | Message::CopyData(_)
            | Message::CopyDone
            | Message::CopyFail(_)
            | Message::Terminate => {}
        }
        Ok(())
    }

    /// The statement of this name, prepared again if it was evicted.
    async fn restore(
        &mut self,
        name: &str,
        socket: &mut Socket,
        session: &mut Session,
    ) -> Result<Statement, Stop> {
        if self.has_deferred_naming() {
            self.run_deferred(socket, session, 0).await?;
        }
        let Some(kept) = self.kept(name, session)?.0.cloned() else {
            return Ok(None);
        };
        // As for a Parse.
        if matches!(kept, KeptStatement::Evicted(_)) && self.has_deferred_schema() {
            self.run_deferred(socket, session, 0).await?;
        }
        let prepared = watched(socket, pin!(session.restore(&kept))).await??;
        Ok(Some(prepared))
    }

    fn describe(
        &mut self,
        name: &str,
        statement: &Statement,
        socket: &mut Socket,
        session: &Session,
    ) {
        let oids = parameter_oids(statement, self.declared(name, session));
        let encoding = socket.encoding;
        self.answer(socket, |out| {
            describe_statement(out, statement, &oids, encoding)
        });
    }

    async fn parse(
        &mut self,
        name: String,
        text: &str,
        types: Vec<u32>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        match name.as_str() {
            // As in PostgreSQL, a failed Parse leaves no unnamed statement.
            "" => self.unnamed = None,
            name => session.check_statement_name(name)?,
        }
        let hints = types
            .iter()
            .map(|oid| {
                match DataType::from_oid(*oid).or_else(|| session.catalog().type_of_oid(*oid)) {
                    _ if UNKNOWN_OIDS.contains(oid) => Ok(None),
                    Some(data_type) if data_type.needs_definition() => Ok(Some(data_type)),
                    Some(data_type) => Ok(Some(data_type.named_form())),
                    None if absent::of_oid(*oid).is_some() => {
                        Err(Failure::unsupported(format!("the type with OID {oid}")))
                    }
                    None => Err(Failure::new(
                        SqlState::UndefinedObject,
                        format!("type with OID {oid} does not exist"),
                    )),
                }
            })
            .collect::<Result<Vec<_>>>()?;
        let is_shared = name.is_empty() && hints.is_empty();
        let mut prepared = is_shared.then(|| session.shared_statement(text)).flatten();
        if prepared.is_none() {
            prepared = session.prepare_client_text(text, &hints).await?;
            if let Some(prepared) = prepared.as_ref().filter(|_| is_shared) {
                session.share_statement(prepared);
            }
        }
        if !name.is_empty() {
            let details = Details::Statement {
                parameters: parameter_oids(&prepared, &types),
                head: None,
            };
            return session.name_statement(name, text, prepared, types, details);
        }
        self.unnamed = Some(Unnamed {
            statement: prepared.map(KeptStatement::Whole),
            types,
            memory: None,
        });
        Ok(())
    }

    fn check_room(&self) -> Result<()> {
        if self.portals.len() < PREPARED_PER_SESSION_MAX {
            Ok(())
        } else {
            Err(Failure::new(
                SqlState::ProgramLimitExceeded,
                format!("a session can have at most {PREPARED_PER_SESSION_MAX} portals"),
            ))
        }
    }

    /// The types that the client has declared for a statement.
    fn declared<'a>(&'a self, name: &str, session: &'a Session) -> &'a [u32] {
        self.kept(name, session).map_or(&[], |(_, types)| types)
    }

    /// The statement of this name. `None` if it was evicted, or if a deferred statement can still change what the name means.
    fn whole(&self, name: &str, session: &Session) -> Result<Option<Statement>> {
        if !name.is_empty() && self.has_deferred_naming() {
            return Ok(None);
        }
        Ok(match self.kept(name, session)?.0 {
            None => Some(None),
            Some(KeptStatement::Whole(prepared)) => Some(Some(prepared.clone())),
            Some(KeptStatement::Evicted(_)) => None,
        })
    }

    /// The statement of this name, and its declared parameter types. Fails with 26000 if there is none.
    fn kept<'a>(
        &'a self,
        name: &str,
        session: &'a Session,
    ) -> Result<(Option<&'a KeptStatement>, &'a [u32])> {
        if !name.is_empty() {
            let named = session.named_statement(name)?;
            return Ok((named.statement.as_ref(), &named.declared));
        }
        let unnamed = self.unnamed.as_ref().ok_or_else(|| {
            let message = "unnamed prepared statement does not exist";
            Failure::new(SqlState::InvalidStatementName, message)
        })?;
        Ok((unnamed.statement.as_ref(), &unnamed.types))
    }

    /// The portal of this name. A cursor that SQL has declared is a portal too.
    fn portal(&self, name: &str, session: &Session) -> Result<Rc<Portal>> {
        match self.portals.get(name) {
            Some(portal) => Ok(portal.clone()),
            None if session.has_cursor(name) => Ok(Rc::new(Portal::of_cursor(name))),
            None => Err(Failure::new(
                SqlState::InvalidCursorName,
                format!("portal \"{name}\" does not exist"),
            )),
        }
    }

    /// Checks a Bind against its statement.
    fn decoder(&self, bind: &Bind, statement: &Statement, session: &Session) -> Result<Decoder> {
        if !bind.portal.is_empty() && session.has_cursor(&bind.portal) {
            return Err(Failure::new(
                SqlState::DuplicateCursor,
                format!("cursor \"{}\" already exists", bind.portal),
            ));
        }
        self.check_room()?;
        let types = statement.as_ref().map_or(&[][..], |s| &s.parameters);
        if bind.parameters.len() != types.len() {
            return Err(Failure::new(
                SqlState::ProtocolViolation,
                format!(
                    "bind message supplies {} parameters, but prepared statement \"{}\" requires {}",
                    bind.parameters.len(),
                    bind.statement,
                    types.len()
                ),
            ));
        }
        check_formats(&bind.parameter_formats, types.len(), "parameter formats")?;
        let width = columns(statement).map_or(0, |c| c.len());
        check_formats(&bind.result_formats, width, "result formats")?;

        Ok(Decoder {
            types: types.iter().map(|of| session.present_type(*of)).collect(),
            style: session.style().clone(),
            now_us: session.now_us(),
            encoding: session.settings.encoding(),
        })
    }

    fn bind(
        &mut self,
        mut bind: Bind,
        statement: Statement,
        parameters: Vec<Value>,
        socket: &mut Socket,
        session: &mut Session,
    ) -> Result<()> {
        if !bind.statement.is_empty() {
            session
                .named_statement(&bind.statement)?
                .listing
                .count_run();
        }
        let portal = Rc::new(Portal::new(&mut bind, statement, parameters, session)?);
        if !bind.portal.is_empty() {
            let weak = Rc::downgrade(&portal);
            nodedb_control::session::portal::register(session, bind.portal.clone(), weak);
        }
        self.portals.insert(bind.portal, portal);
        self.answer(socket, |out| reply::empty(out, reply::BIND_COMPLETE));
        Ok(())
    }

    /// An Execute that waits for its Sync, or a COPY.
    async fn execute(
        &mut self,
        name: &str,
        rows_max: u32,
        socket: &mut Socket,
        session: &mut Session,
    ) -> Result<(), Stop> {
        let portal = self.portal(name, session)?;
        if let Some(statement) = &portal.statement
            && statement.is_copy()
            && portal.is_waiting()
        {
            // It runs now, for its client waits to send the rows.
            session.begin_implicit();
            self.run_deferred(socket, session, 0).await?;
            if let Some(data) = session.copy_in(&statement.parsed, value::decode_encoded)? {
                portal.run.replace(Run::Ended {
                    tag: Tag::Empty,
                    wrote: true,
                });
                return Box::pin(copy(socket, session, data)).await;
            }
            if let Some(rows) = Box::pin(session.copy_out(&statement.parsed)).await? {
                portal.run.replace(Run::Ended {
                    tag: Tag::Empty,
                    wrote: false,
                });
                return Box::pin(copy_to(socket, session, rows)).await;
            }
        }
        self.deferred_bytes = if self.deferred.is_empty() {
            0
        } else {
            self.deferred_bytes + portal.bytes()
        };
        self.deferred.push(Deferred::Execute { portal, rows_max });
        Ok(())
    }

    /// Whether the caller must call [`Extended::make_room`] before it reads another message.
    pub fn is_full(&self) -> bool {
        self.deferred.len() >= DEFERRED_MAX
            || !self.deferred.is_empty() && self.deferred_bytes >= DEFERRED_BYTES_MAX
    }

    /// Runs the deferred statements of a long pipeline, in a transaction that lasts until the Sync. Its client may wait for
    /// answers before it sends the rest.
    pub async fn make_room(
        &mut self,
        socket: &mut Socket,
        session: &mut Session,
    ) -> Result<(), End> {
        let run = self.run_deferred(socket, session, 0).await;
        self.ran(run, socket, session)
    }
}

/// The types of the parameters as the client sees them. `declared`: what it has said of them.
fn parameter_oids(statement: &Statement, declared: &[u32]) -> Vec<u32> {
    let mut all = statement
        .as_ref()
        .map_or_else(Vec::new, |s| s.parameter_oids());
    for (own, declared) in all.iter_mut().zip(declared) {
        if !UNKNOWN_OIDS.contains(declared) {
            *own = *declared;
        }
    }
    all
}

fn check_formats(formats: &[Format], wanted: usize, what: &str) -> Result<()> {
    match formats.len() {
        0 | 1 => Ok(()),
        n if n == wanted => Ok(()),
        n => Err(Failure::new(
            SqlState::ProtocolViolation,
            format!("bind message has {n} {what} but {wanted} are needed"),
        )),
    }
}

fn columns(statement: &Statement) -> Option<&Columns> {
    statement.as_ref().and_then(|s| s.columns.as_ref())
}

fn describe_statement(out: &mut BytesMut, statement: &Statement, oids: &[u32], encoding: Encoding) {
    reply::parameter_description(out, oids.iter().copied());
    describe(out, columns(statement), &[], encoding);
}

fn describe(out: &mut BytesMut, columns: Option<&Columns>, formats: &[Format], encoding: Encoding) {
    match columns {
        Some(columns) => reply::row_description(out, columns, formats, encoding),
        None => reply::empty(out, reply::NO_DATA),
    }
}
