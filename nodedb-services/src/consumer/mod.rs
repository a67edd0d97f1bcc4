//! Consumers: tasks that act on committed events, with effects that happen exactly once.
//!
//! A [`Source`] gives events in commit order, each with the position after it. A [`Handler`] applies a batch of them in a
//! session of the consumer's owner (S2). The runner moves the position in the same transaction.
//!
//! | file | holds |
//! |---|---|
//! | [`runner`] | one consumer's task: batches, retries and dead letters |
//! | `trace` | the spans of a batch |
//! | [`feeds`] | the events of tables |
//!
//! Each kind of consumer has a folder beside this one, and `supervisor` starts the tasks.

pub(crate) mod feeds;
pub(crate) mod runner;
mod trace;

use std::rc::Rc;
use std::time::Duration;

use nodedb_control::catalog::consumer::{Definition, Kind, Position};
use nodedb_control::node::Worker;
use nodedb_control::node::activity::Origin;
use nodedb_control::session::Session;
use nodedb_event::retry::OnFailure;
use nodedb_sql::statement::transaction::Modes;
use nodedb_types::limits::{CONSUMER_CALL_MS_MAX, CONSUMER_LOCK_WAIT_MS};
use nodedb_types::name::PUBLIC;
use nodedb_types::{CollectionId, CommitTs, Failure, Result, SqlState};

/// Where a consumer's events come from.
pub(crate) trait Source {
    type Event;

    /// The next events that are committed by now. It does not wait for more. Fails with 55000 if they are no longer
    /// retained. After a failure the source is not used again.
    async fn read(
        &mut self,
        worker: &Rc<Worker>,
        consumer: &Definition,
    ) -> Result<Batch<Self::Event>>;

    /// Waits until there may be more events. Dropping the future loses nothing.
    async fn wait(&mut self, worker: &Rc<Worker>) -> Result<()>;
}

pub(crate) struct Batch<E> {
    pub events: Vec<E>,
    /// The position after each event.
    pub positions: Vec<Position>,
    /// Where the next batch begins.
    pub end: Position,
}

impl<E> Default for Batch<E> {
    fn default() -> Batch<E> {
        Batch {
            events: Vec::new(),
            positions: Vec::new(),
            end: Position::default(),
        }
    }
}

pub(crate) type Event<H> = <<H as Handler>::Source as Source>::Event;

/// The progress that a consumer's handler has made on a batch of events.
pub enum Applied {
    /// The handler applied this many events from the start of the batch, and at least one.
    Events(usize),
    /// The handler applied everything up to `position`, including events that were not in the batch. `events` is their
    /// number.
    Until { position: Position, events: usize },
}

/// An event that is set aside.
pub(crate) struct DeadLetter {
    pub commit_ts: CommitTs,
    /// JSON, for people.
    pub shown: String,
    /// What [`Handler::retry`] gets.
    pub payload: String,
}

/// A kind of consumer.
pub(crate) trait Handler {
    type Source: Source;

    const ON_FAILURE: OnFailure;
    /// Whether it stops when it has too many dead letters. Otherwise it goes on without further ones.
    const NEEDS_DEAD_LETTERS: bool = true;

    /// Its events from this position on.
    fn source(&self, from: Position) -> Self::Source;

    /// The modes of its transactions.
    fn modes(&self) -> Modes {
        Modes::default()
    }

    /// Applies at least one event, in the session's transaction.
    async fn apply(&mut self, session: &mut Session, events: &[Event<Self>]) -> Result<Applied>;

    /// After so many failures like this one, events become dead letters.
    fn attempts_max(&self, _failure: &Failure) -> u32 {
        u32::MAX
    }

    /// Whether a smaller batch can get past this failure.
    fn is_helped_by_halving(&self, _failure: &Failure) -> bool {
        true
    }

    /// The least pause after the last failure.
    fn retry_after(&mut self) -> Duration {
        Duration::ZERO
    }

    fn dead_letter(&self, _event: &Event<Self>) -> Result<DeadLetter> {
        Err(Failure::internal("this consumer has no dead letters"))
    }

    /// Applies a dead letter, in the session's transaction.
    async fn retry(&mut self, _session: &mut Session, _payload: &str) -> Result<()> {
        Err(Failure::internal("this consumer has no dead letters"))
    }
}

/// A session of a consumer's owner. Each batch has a new one, so that nothing stays from the last.
pub(crate) fn session_of(worker: &Rc<Worker>, consumer: &Definition) -> Result<Session> {
    let owner = worker.catalog.load().role_by_id(consumer.owner);
    let owner = owner.ok_or_else(|| dropped(consumer.id))?;
    let lock_wait = CONSUMER_LOCK_WAIT_MS.to_string();
    // Without "$user": another role could create a schema of that name, and so choose the tables and functions.
    let catalog = worker.catalog.load();
    let mut tables = catalog.all_collections();
    let table = tables.find(|table| table.triggers.iter().any(|own| own.id == consumer.id));
    let schema = table.map_or(PUBLIC, |table| table.name.schema());
    let path = format!("{}, {PUBLIC}", nodedb_sql::name::ident(schema));
    let settings = [
        ("lock_timeout", &*lock_wait),
        ("search_path", &*path),
        ("application_name", "consumer"),
    ];
    if consumer.kind == Kind::Webhook {
        nodedb_control::session::may_connect(&catalog, &owner)?;
    }
    let mut session =
        Session::without_connect_check(worker, Origin::default(), &owner, settings, Vec::new())?;
    session.timeout_ns = Some(CONSUMER_CALL_MS_MAX * 1_000_000);
    Ok(session)
}

pub(crate) fn dropped(id: CollectionId) -> Failure {
    Failure::new(
        SqlState::UndefinedObject,
        format!("consumer {id} does not exist"),
    )
}
