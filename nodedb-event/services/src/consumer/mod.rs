//! Consumers: tasks that act on committed events, with effects that happen exactly once.
//!
//! A [`Source`] gives events in commit order, each with the position after it. A [`Handler`] applies a batch of them in a
//! session of the consumer's owner (S2). The runner moves the position in the same transaction.
//!
//! | file | holds |
//! |---|---|
//! | [`runner`] | one consumer's task: batches, retries and dead letters |
//! | [`dead_letters`] | the stored form of events that were set aside |
//! | `failure` | what a failure says about the event that met it |
//! | `postponed` | events that a handler has left for later |
//! | `trace` | the spans of a batch |
//! | [`feeds`] | the events of tables |
//!
//! Each kind of consumer has a folder beside this one, and `supervisor` starts the tasks.

pub(crate) mod dead_letters;
mod failure;
pub(crate) mod feeds;
pub mod postponed;
pub(crate) mod runner;
mod trace;

use std::rc::Rc;
use std::time::Duration;

use nodedb_control::session::Session;
use nodedb_event::retry::OnFailure;
use nodedb_sql::statement::transaction::Modes;
use nodedb_transaction::catalog::consumer::{Definition, Kind, Position};
use nodedb_transaction::node::Worker;
use nodedb_types::limits::{CONSUMER_CALL_MS_MAX, CONSUMER_LOCK_WAIT_MS};
use nodedb_types::name::SearchPath;
use nodedb_types::{CollectionId, Failure, Result, SqlState};

use self::dead_letters::Letter;

/// Where a consumer's events come from.
pub(crate) trait Source {
    type Event;

    /// Returns the next batch of committed events, without waiting for more. Fails with 55000 if those events are no longer
    /// retained. After a failure the source is not used again.
    async fn read(
        &mut self,
        worker: &Rc<Worker>,
        consumer: &Definition,
    ) -> Result<Batch<Self::Event>>;

    /// Waits until there may be more events. Dropping the future loses nothing.
    async fn wait(&mut self, worker: &Rc<Worker>) -> Result<()>;
}

pub struct Batch<E> {
    pub events: Vec<E>,
    /// For each event in the batch, the stream position from which the consumer resumes after processing that event.
    pub positions: Vec<Position>,
    /// The position in the event stream from which the consumer reads its next batch.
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

/// How far a consumer, such as a webhook or an async trigger, got in processing a batch of events.
pub enum Applied {
    /// The handler applied the first `n` events of the batch, where `n` is at least 1.
    Events(usize),
    /// The handler applied the first `count` events, except for those at the ascending indexes `postponed`. It gets these
    /// again later. After a restart it can also get the applied events that follow them again.
    Except { count: usize, postponed: Vec<usize> },
    /// The consumer has processed all events up to the stream position `position`, which may lie beyond the batch that it
    /// was given. `events` is how many it processed.
    Until { position: Position, events: usize },
    /// The handler applied the first `count` events. The next one has failed after `took_ns`, and its effects are undone.
    /// The transaction can go on.
    Failed {
        count: usize,
        failure: Failure,
        took_ns: u64,
    },
}

/// The logic with which one kind of consumer applies its events, for example async triggers or webhooks.
pub(crate) trait Handler {
    type Source: Source;

    const ON_FAILURE: OnFailure;
    /// With so many dead letters, further failed events are discarded. Only a consumer whose table records these events may
    /// have a limit (W4).
    const DEAD_LETTERS_MAX: Option<u32> = None;

    /// Creates the source of this consumer's events, starting at the position `from`.
    fn source(&self, from: Position) -> Self::Source;

    /// Returns the transaction modes, such as the isolation level, with which batches are applied.
    fn modes(&self) -> Modes {
        Modes::default()
    }

    /// Applies one or more of `events` in the session's transaction, and returns how far it got.
    async fn apply(&mut self, session: &mut Session, events: &[Event<Self>]) -> Result<Applied>;

    /// Returns the maximum number of attempts for this kind of failure. Events that still fail then become dead letters.
    fn attempts_max(&self, _failure: &Failure) -> u32 {
        u32::MAX
    }

    /// Whether retrying with a smaller batch may avoid this failure.
    fn is_helped_by_halving(&self, _failure: &Failure) -> bool {
        true
    }

    /// Returns the minimum time to wait before retrying after the last failure.
    fn retry_after(&mut self) -> Duration {
        Duration::ZERO
    }

    /// Estimates the memory that an event holds while it is postponed by [`Applied::Except`].
    fn postponed_bytes(&self, event: &Event<Self>) -> usize {
        std::mem::size_of_val(event)
    }

    fn dead_letter(&self, _event: &Event<Self>) -> Result<Letter> {
        Err(Failure::internal("this consumer has no dead letters"))
    }

    /// Retries a dead letter (an event that failed earlier) in the session's transaction.
    async fn retry(&mut self, _session: &mut Session, _payload: &str) -> Result<()> {
        Err(Failure::internal("this consumer has no dead letters"))
    }
}

/// Opens a session as the consumer's owner. Each batch gets a new session, so that no state carries over between batches.
pub(crate) fn session_of(worker: &Rc<Worker>, consumer: &Definition) -> Result<Session> {
    let owner = worker.catalog.load().role_by_id(consumer.owner);
    let owner = owner.ok_or_else(|| dropped(consumer.id))?;
    let lock_wait = CONSUMER_LOCK_WAIT_MS.to_string();
    // Without "$user": another role could create a schema of that name, and so choose the tables and functions.
    let catalog = worker.catalog.load();
    let mut tables = catalog.all_collections();
    let table = tables.find(|table| table.triggers.iter().any(|own| own.id == consumer.id));
    let path = SearchPath::of_owner(table.map(|table| &table.name)).setting();
    let settings = [
        ("lock_timeout", &*lock_wait),
        ("search_path", &*path),
        ("application_name", "consumer"),
    ];
    if consumer.kind == Kind::Webhook {
        nodedb_control::session::may_connect(&catalog, &owner)?;
    }
    let is_derived = consumer.kind != Kind::Trigger;
    let mut session = Session::without_connect_check(worker, &owner, settings, is_derived)?;
    session.set_background();
    session.set_timeout_ns(Some(CONSUMER_CALL_MS_MAX * 1_000_000));
    Ok(session)
}

pub(crate) fn dropped(id: CollectionId) -> Failure {
    Failure::new(
        SqlState::UndefinedObject,
        format!("consumer {id} does not exist"),
    )
}
