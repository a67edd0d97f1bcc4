//! The task of one consumer.
//!
//! 1. It reads its row, and opens its source at that position.
//! 2. It applies a batch in one transaction, whose last write moves the position. That write changes nothing if the
//!    consumer was paused, moved or dropped, or if another task was faster. Then the batch is rolled back.
//! 3. After a failure it pauses, twice as long each time. Events that keep failing become dead letters ([`Retries`]).
//!    These are written in the transaction that moves the position past them.
//! 4. Without events it waits. It writes its position only when much was logged since, so an idle server writes nothing.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::{Either, select};
use nodedb_bridge::budget::log::Author;
use nodedb_bridge::runtime;
use nodedb_control::session::Session;
use nodedb_control::session::transient::is_transient;
use nodedb_event::retry::{FailedBatch, NextStep, Retries};
use nodedb_transaction::background::JobContext;
use nodedb_transaction::catalog::consumer::{self, Definition, Position};
use nodedb_transaction::catalog::system::{CONSUMERS, DEAD_LETTERS};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::consumers::{State, Status};
use nodedb_transaction::node::space::charge_bookkeeping;
use nodedb_transaction::persist::consumer::{self as stored, Edit, Row, Tally};
use nodedb_transaction::write::write_bytes;
use nodedb_types::limits::{ASYNC_TRIGGER_BATCH_MS, CONSUMER_BATCH_BYTES, CONSUMER_SAVE_BYTES};
use nodedb_types::{CommitTs, Failure, Result, SqlState};
use tokio::sync::watch;

use super::dead_letters::{Cause, Letter, short_message};
use super::postponed::Postponed;
use super::{Applied, Batch, Event, Handler, Source, failure, session_of, trace};

/// The dead letters of one transaction.
type Letters = Vec<(Letter, Cause)>;

struct Runner<H: Handler> {
    worker: Rc<Worker>,
    consumer: Definition,
    /// The version of the catalog that `consumer` is from.
    catalog_version: u64,
    handler: H,
    status: Arc<Status>,
    wakes: watch::Receiver<u64>,
    /// The count of changes by statements that `row` has.
    changes: u64,
    /// As it was read or written last. `None`: it must be read.
    row: Option<Row>,
    /// The position from which `source` and `batch` continue.
    saved: Position,
    /// The bytes that were logged when this task wrote the position last.
    saved_at_bytes: Option<u64>,
    source: Option<H::Source>,
    /// Read and not applied.
    batch: Batch<Event<H>>,
    postponed: Postponed<Event<H>>,
    retries: Retries,
}

/// Runs a consumer until the consumer is dropped from the catalog or the background job stops.
pub(crate) async fn run<H: Handler>(context: JobContext, consumer: Definition, handler: H) {
    let worker = context.worker.clone();
    let status = worker.node.sessions.consumers.of(consumer.id);
    let mut runner = Runner {
        wakes: status.wakes(),
        changes: 0,
        worker,
        consumer,
        catalog_version: 0,
        handler,
        status,
        row: None,
        saved: Position::default(),
        saved_at_bytes: None,
        source: None,
        batch: Batch::default(),
        postponed: Postponed::default(),
        retries: Retries::new(H::ON_FAILURE),
    };
    while !context.must_stop() {
        // Before the catalog is read, so that a later change of it wakes the task again.
        let changes = *runner.wakes.borrow_and_update();
        if !runner.is_defined() {
            break;
        }
        if std::mem::replace(&mut runner.changes, changes) != changes {
            runner.row = None;
            runner.retries.forget_failures();
        }
        if let Err(failure) = runner.step().await {
            // A consumer that was dropped meanwhile has not failed.
            if runner.is_defined() {
                // The victim has waited already. Longer pauses would only add to the delay that a client can cause.
                if failure.code() == SqlState::DeadlockDetected {
                    runner.retries.forget_failures();
                }
                runner.report(State::Retrying, failure);
                runner.back_off(changes).await;
            }
        }
    }
}

impl<H: Handler> Runner<H> {
    /// Follows changes of the name and the owner. False if the consumer was dropped.
    fn is_defined(&mut self) -> bool {
        let catalog = &self.worker.catalog;
        if catalog.version() != self.catalog_version {
            let catalog = catalog.load();
            let Some(now) = consumer::find(&catalog, self.consumer.id) else {
                return false;
            };
            // A schema change may have moved it.
            (self.consumer, self.catalog_version, self.row) = (now, catalog.version(), None);
            // Its events were read with rights that may have changed.
            if self.consumer.kind == consumer::Kind::Webhook {
                self.close();
            }
        }
        true
    }

    async fn step(&mut self) -> Result<()> {
        if self.row.is_none() {
            self.row = stored::load(&self.worker, self.consumer.id).await?;
            let Some(row) = self.row.clone().filter(|row| !row.is_paused) else {
                self.close();
                return self.sleep().await;
            };
            if row.position != self.saved {
                self.close();
                self.saved = row.position;
                self.retries.forget_attempts();
            }
        }
        let now_ns = self.worker.runtime.now_ns();
        self.postponed.refill(&mut self.batch, now_ns);
        if self.batch.events.is_empty() && !self.postponed.is_full() {
            let source = self
                .source
                .get_or_insert_with(|| self.handler.source(self.saved.clone()));
            match source.read(&self.worker, &self.consumer).await {
                Ok(batch) => self.batch = batch,
                Err(failure) => return self.failed_to_read(failure).await,
            }
        }
        match self.batch.positions.first() {
            Some(first) => {
                let state = if self.retries.is_failing() {
                    State::Retrying
                } else {
                    State::Running
                };
                let begin = self
                    .postponed
                    .oldest()
                    .unwrap_or_else(|| Position::at(first.commit_ts));
                self.status
                    .update(|now| (now.state, now.position) = (state, begin));
                self.apply().await
            }
            None => self.idle().await,
        }
    }

    /// Releases the events that were read.
    fn close(&mut self) {
        (self.source, self.batch) = (None, Batch::default());
        self.postponed = Postponed::default();
    }

    /// Waits for a statement or a change of the catalog, and then reads the row again.
    async fn sleep(&mut self) -> Result<()> {
        self.row = None;
        // It fails only without a sender, and `self.status` has the sender.
        let _ = self.wakes.clone().changed().await;
        Ok(())
    }

    async fn failed_to_read(&mut self, failure: Failure) -> Result<()> {
        self.close();
        if failure.code() != SqlState::ObjectNotInPrerequisiteState || is_transient(&failure) {
            return Err(failure);
        }
        // The failure of a topic names its range already.
        let from = self.saved.commit_ts;
        let message = match failure.detail() {
            Some(detail) => {
                format!("events from position {from} on are no longer retained. {detail}")
            }
            None => failure.message().to_owned(),
        };
        self.report(State::Stopped, Failure::new(failure.code(), message));
        let known = (self.catalog_version, self.changes);
        self.status.update(|now| now.stopped_with = known);
        self.sleep().await
    }

    async fn idle(&mut self) -> Result<()> {
        let (state, end) = match self.postponed.oldest() {
            Some(oldest) => (State::Running, oldest),
            None => (State::Waiting, self.batch.end.clone()),
        };
        let logged = self.worker.node.sessions.consumers.logged_bytes();
        // Its first position releases the log of earlier starts.
        if self
            .saved_at_bytes
            .is_none_or(|then| logged - then >= CONSUMER_SAVE_BYTES)
        {
            let mut session = self.begin()?;
            if !self.commit(&mut session, end.clone(), Vec::new()).await? {
                return Ok(());
            }
        }
        self.retries.forget_failures();
        self.status.update(|now| {
            (now.state, now.position) = (state, end);
            now.catalog_version = self.catalog_version;
        });
        let (Some(source), mut wakes) = (&mut self.source, self.wakes.clone()) else {
            return Ok(());
        };
        let woken = runtime::until(
            &*self.worker.runtime,
            self.postponed.due_ns(),
            wakes.changed(),
        );
        if self.postponed.is_full() {
            woken.await;
            return Ok(());
        }
        match select(pin!(source.wait(&self.worker)), pin!(woken)).await {
            Either::Left((waited, _)) => waited,
            Either::Right(_) => Ok(()),
        }
    }

    fn begin(&self) -> Result<Session> {
        let mut session = session_of(&self.worker, &self.consumer)?;
        session.begin_block(self.handler.modes())?;
        Ok(session)
    }

    /// Applies the first events of the batch, or sets them aside.
    async fn apply(&mut self) -> Result<()> {
        let count = self.retries.events_max().min(self.batch.events.len());
        let mut session = self.begin()?;
        // The new position is charged first, so that a webhook sends nothing whose delivery it cannot record.
        charge_bookkeeping(&self.worker.node, session.claimant(), 0)?;
        let began_ns = self.now_ns();
        let failure = match self.try_events(&mut session, count).await {
            Ok(None) => {
                self.retries.grow();
                return Ok(());
            }
            Ok(Some(to_retry)) => return Err(to_retry),
            Err(failure) => failure,
        };
        session.roll_back_block().await;
        let next = self.next_step(&session, count, &failure, self.now_ns() - began_ns);
        drop(session);
        match next {
            NextStep::TrySmaller => return Ok(()),
            NextStep::Pause => return Err(failure),
            NextStep::SetAside => {}
        }
        self.report(State::Running, failure.clone());
        self.set_aside(count, &failure).await.map_err(|cause| {
            let message = format!(
                "{}; could not keep a dead letter: {}",
                failure.message(),
                cause.message()
            );
            Failure::new(cause.code(), message)
        })
    }

    fn now_ns(&self) -> u64 {
        self.worker.runtime.now_ns()
    }

    fn next_step(
        &mut self,
        session: &Session,
        events: usize,
        failure: &Failure,
        took_ns: u64,
    ) -> NextStep {
        let failed = FailedBatch {
            events,
            is_helped_by_halving: self.handler.is_helped_by_halving(failure),
            is_transient: failure::is_transient(failure, session, took_ns),
            attempts_max: self.handler.attempts_max(failure),
            took_ns,
        };
        self.retries.after(failed, self.worker.runtime.now_ns())
    }

    /// Applies up to `count` events, and commits. Returns the failure of the next event, if that is to be retried after a
    /// pause.
    async fn try_events(&mut self, session: &mut Session, count: usize) -> Result<Option<Failure>> {
        let mut spans = trace::begin(session, &self.consumer, &self.batch.positions[..count]);
        let mut letters = Letters::new();
        let outcome = async {
            let (applied, to_retry) = self
                .apply_past_failures(session, count, &mut letters)
                .await?;
            if let Applied::Events(count) | Applied::Except { count, .. } = applied {
                trace::keep_applied(&mut spans, count);
            }
            // The commit resets the counts, but they are those of the next event already.
            let retries = to_retry.is_some().then(|| self.retries.clone());
            match applied {
                Applied::Events(0) => session.roll_back_block().await,
                applied => self.commit_applied(session, applied, letters).await?,
            }
            if let Some(retries) = retries {
                self.retries = retries;
            }
            Ok(to_retry)
        }
        .await;
        if let Ok(Some(failure)) | Err(failure) = &outcome {
            spans.iter_mut().for_each(|(_, span)| span.fail(failure));
        }
        outcome
    }

    /// Gives the first `count` events to the handler, and goes on in the same transaction after each event that becomes a
    /// dead letter. Returns how far it got, and the failure of the next event if that is to be retried after a pause.
    async fn apply_past_failures(
        &mut self,
        session: &mut Session,
        count: usize,
        letters: &mut Letters,
    ) -> Result<(Applied, Option<Failure>)> {
        let (mut done, end_ns) = (0, self.now_ns() + ASYNC_TRIGGER_BATCH_MS * 1_000_000);
        loop {
            let (failure, took_ns) = match self
                .handler
                .apply(session, &self.batch.events[done..count])
                .await?
            {
                Applied::Events(more) => return Ok((Applied::Events(done + more), None)),
                Applied::Failed {
                    count,
                    failure,
                    took_ns,
                } => {
                    done += count;
                    (failure, took_ns)
                }
                other => return Ok((other, None)),
            };
            if done > letters.len() && !failure::is_independent(&failure) {
                // It is tried again at once, as the first of a transaction.
                return Ok((Applied::Events(done), None));
            }
            if done > 0 {
                self.retries.forget_failures();
                self.retries.forget_attempts();
            }
            if self.next_step(session, 1, &failure, took_ns) != NextStep::SetAside {
                return Ok((Applied::Events(done), Some(failure)));
            }
            letters.push(self.letter(done, &failure)?);
            self.report(State::Running, failure);
            done += 1;
            if done == count || self.now_ns() >= end_ns {
                return Ok((Applied::Events(done), None));
            }
        }
    }

    async fn commit_applied(
        &mut self,
        session: &mut Session,
        applied: Applied,
        letters: Letters,
    ) -> Result<()> {
        match applied {
            Applied::Events(count) | Applied::Failed { count, .. } => {
                self.finish(session, count, &[], letters).await
            }
            Applied::Except { count, postponed } => {
                self.finish(session, count, &postponed, letters).await
            }
            Applied::Until { position, events } => {
                if self.commit(session, position.clone(), letters).await? {
                    self.close();
                    // The handler may have changed the dead letters. Their count must be visible before the position.
                    stored::load(&self.worker, self.consumer.id).await.ok();
                    self.succeeded(events, position);
                }
                Ok(())
            }
        }
    }

    /// Makes the dead letter for the event at this index of the batch.
    fn letter(&self, at: usize, failure: &Failure) -> Result<(Letter, Cause)> {
        let cause = Cause {
            failure: failure.clone(),
            attempts: self.retries.attempts(),
            failed_us: self.worker.node.clock.time().unix_us(),
        };
        Ok((self.handler.dead_letter(&self.batch.events[at])?, cause))
    }

    /// Makes dead letters of the first events, in a transaction of their own.
    async fn set_aside(&mut self, count: usize, failure: &Failure) -> Result<()> {
        let present = self.status.progress().dead_letters;
        let room = H::DEAD_LETTERS_MAX.map_or(u32::MAX, |most| most.saturating_sub(present));
        let letters = (0..count.min(room as usize)).map(|at| self.letter(at, failure));
        let letters = letters.collect::<Result<_>>()?;
        let mut session = self.begin()?;
        self.finish(&mut session, count, &[], letters).await
    }

    /// Commits with the position after the first `count` events, or before the oldest postponed event. `postponed` has the
    /// indexes of the events that this transaction has left for later.
    async fn finish(
        &mut self,
        session: &mut Session,
        count: usize,
        postponed: &[usize],
        letters: Letters,
    ) -> Result<()> {
        let positions = &self.batch.positions;
        let to = match (self.postponed.oldest(), postponed.first()) {
            (Some(oldest), _) => oldest,
            (None, Some(at)) => Position::at(positions[*at].commit_ts),
            (None, None) if count < positions.len() => positions[count - 1].clone(),
            (None, None) => self.batch.end.clone(),
        };
        if self.commit(session, to.clone(), letters).await? {
            for (at, event) in self.batch.events.drain(..count).enumerate() {
                if postponed.binary_search(&at).is_ok() {
                    let bytes = self.handler.postponed_bytes(&event);
                    self.postponed
                        .push(event, self.batch.positions[at].commit_ts, bytes);
                }
            }
            self.batch.positions.drain(..count);
            self.succeeded(count - postponed.len(), to);
        }
        Ok(())
    }

    /// Moves the position and commits. Returns false, after a rollback, if the row does not allow that.
    async fn commit(
        &mut self,
        session: &mut Session,
        to: Position,
        letters: Letters,
    ) -> Result<bool> {
        let advance = Edit::Advance {
            from: self.saved.clone(),
            to: to.clone(),
            letters: letters
                .iter()
                .fold(Tally::default(), |all, (own, _)| all.plus(own.tally())),
            numbers: letters.iter().map(|(own, _)| own.numbers()).sum(),
        };
        if session
            .write_system(CONSUMERS, vec![advance.of(self.consumer.id)?])
            .await?
            == 0
        {
            session.roll_back_block().await;
            self.row = None;
            let now = stored::load(&self.worker, self.consumer.id).await?;
            if now.is_some_and(|row| !row.is_paused && row.position == self.saved) {
                // For example, its function has dropped it. That would happen again at once.
                let message = "the consumer was changed while it applied events";
                return Err(Failure::new(SqlState::ObjectInUse, message));
            }
            return Ok(false);
        }
        if !letters.is_empty() {
            self.write_letters(session, &letters).await?;
        }
        session.commit_block().await?;
        let saved: CommitTs = to.commit_ts;
        self.saved = to;
        self.saved_at_bytes = Some(self.worker.node.sessions.consumers.logged_bytes());
        self.status.update(|now| now.saved = saved);
        if !letters.is_empty() {
            stored::load(&self.worker, self.consumer.id).await.ok();
        }
        Ok(true)
    }

    /// The transaction must have locked the consumer's row, so that no other one takes the same numbers.
    async fn write_letters(&self, session: &Session, letters: &Letters) -> Result<()> {
        let row = stored::load(&self.worker, self.consumer.id).await?;
        let mut number = row.unwrap_or_default().last_letter.wrapping_add(1);
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for (letter, cause) in letters {
            for row in letter.writes(self.consumer.id, number, cause) {
                let row = row?;
                bytes += write_bytes(&row);
                rows.push(row);
                if bytes >= CONSUMER_BATCH_BYTES {
                    session
                        .write_system(DEAD_LETTERS, std::mem::take(&mut rows))
                        .await?;
                    bytes = 0;
                }
            }
            number = number.wrapping_add(letter.numbers());
        }
        if !rows.is_empty() {
            session.write_system(DEAD_LETTERS, rows).await?;
        }
        Ok(())
    }

    fn succeeded(&mut self, events: usize, position: Position) {
        self.retries.forget_failures();
        self.retries.forget_attempts();
        self.status.update(|now| {
            now.events += events as u64;
            (now.position, now.catalog_version) = (position, self.catalog_version);
        });
    }

    /// Only the first of a series of failures is logged, and without its message, which can quote rows.
    fn report(&mut self, state: State, failure: Failure) {
        if !self.retries.is_failing() {
            let (consumer, code) = (&self.consumer.name, failure.sqlstate());
            Author::of_owner(self.consumer.owner).logs(|| {
                tracing::warn!(
                    consumer,
                    code,
                    "a consumer has failed; SHOW CONSUMERS has the error"
                );
            });
        }
        self.retries.count_failure();
        let failure = Failure::new(failure.code(), short_message(&failure));
        self.status.update(|now| {
            (now.state, now.error) = (state, Some(failure));
            now.failures += 1;
        });
    }

    /// Pauses after a failure. `ALTER CONSUMER` ends the pause.
    async fn back_off(&mut self, changes: u64) {
        self.row = None;
        let pause = self.retries.pause().max(self.handler.retry_after());
        let (runtime, mut wakes) = (&*self.worker.runtime, self.wakes.clone());
        let end_ns = runtime.now_ns() + pause.as_nanos() as u64;
        runtime::until(runtime, Some(end_ns), wakes.wait_for(|now| *now != changes)).await;
    }
}
