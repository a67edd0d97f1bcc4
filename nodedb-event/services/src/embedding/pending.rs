//! The keys of the rows that have a text and no vector.
//!
//! It scans the table first, and then follows the table's events from the snapshot at which the scan began. It scans again
//! after a change without row events, and if events are no longer retained. So this consumer never stops for lack of log.
//!
//! A position says whether a scan is due. It does not say how far one has come: a scan that starts over finds only what is left.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::port::TableEvent;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_transaction::catalog::consumer::{Definition, Position};
use nodedb_transaction::node::Worker;
use nodedb_types::limits::EMBEDDING_SCAN_ROWS;
use nodedb_types::properties::Embedding;
use nodedb_types::row::{RowView, ValueRef};
use nodedb_types::{Collection, CommitTs, Failure, Result, SqlState, Value};

use super::{Pending, Target};
use crate::consumer::feeds::{Changed, Feeds, TableChange};
use crate::consumer::{Batch, Source, session_of};

pub struct PendingRows {
    phase: Phase,
    /// Found and not given out, each with the position after it.
    ready: VecDeque<(Pending, Position)>,
    /// After all that was found.
    at: Position,
}

enum Phase {
    /// `None` before its first step.
    Scan(Option<Scan>),
    Follow(Feeds),
}

struct Scan {
    table: Arc<Collection>,
    /// That of its first step. The events after it cover what the scan misses.
    snapshot: CommitTs,
    last_key: Vec<Value>,
}

/// A position among the events, at which no scan is due.
fn scanned(position: Position) -> Position {
    Position {
        offsets: vec![1],
        ..position
    }
}

/// The row that a change has left, if it is pending.
fn left_by(change: &TableChange, embedding: &Embedding) -> Result<Option<Pending>> {
    let (Changed::Row(event), table) = (&change.what, &change.table) else {
        return Ok(None);
    };
    let Some(row) = event.after.as_deref().map(RowView::new).transpose()? else {
        return Ok(None);
    };
    let value = |at: usize| match table.columns.get(at) {
        Some(column) => row.column(at, &column.data_type),
        None => Ok(ValueRef::Null),
    };
    if !matches!(value(embedding.column)?, ValueRef::Null)
        || matches!(value(embedding.source)?, ValueRef::Null)
    {
        return Ok(None);
    }
    if let Some(old) = event.before.as_deref().map(RowView::new).transpose()? {
        let is_same = |at: usize| {
            old.column_bytes(at)
                .is_ok_and(|own| row.column_bytes(at) == Ok(own))
        };
        // It was pending with this text before, and is on its way or was refused. An expired row was not pending.
        if is_same(embedding.column)
            && is_same(embedding.source)
            && table.key.iter().all(|at| is_same(*at))
            && table.expiry().is_none_or(is_same)
        {
            return Ok(None);
        }
    }
    let key = table.key.iter().map(|at| Ok(value(*at)?.to_owned()));
    Ok(Some(Pending {
        commit_ts: change.commit_ts,
        table: table.clone(),
        key: key.collect::<Result<_>>()?,
        computed: RefCell::default(),
    }))
}

impl PendingRows {
    pub fn new(at: Position) -> PendingRows {
        let phase = if at.offsets.is_empty() {
            Phase::Scan(None)
        } else {
            Phase::Follow(Feeds::new(at.clone()))
        };
        PendingRows {
            phase,
            ready: VecDeque::new(),
            at,
        }
    }

    /// One step of a scan, in the order of the key.
    async fn scan(
        &mut self,
        worker: &Rc<Worker>,
        consumer: &Definition,
        before: Option<Scan>,
    ) -> Result<()> {
        let mut session = session_of(worker, consumer)?;
        // A step reads the whole table if few rows are pending.
        session.set_timeout_ns(None);
        session.begin_block(Modes {
            isolation: Some(Isolation::RepeatableRead),
            ..Modes::default()
        })?;
        let transaction = session
            .transaction()
            .ok_or_else(|| Failure::internal("a scan without a transaction"))?;
        let snapshot = transaction.snapshot().snapshot();
        let target = Target::find(&session.catalog(), consumer.id)?;
        let (table, before) = (
            &target.table,
            before.filter(|scan| scan.table.id == target.table.id),
        );
        let (snapshot, after) = before.map_or((snapshot, Vec::new()), |scan| {
            (scan.snapshot, scan.last_key)
        });
        let key = Sql::list(table.key.iter().map(|at| target.column(*at)));
        let mut condition = target.is_pending();
        if !after.is_empty() {
            condition = sql!(
                "{} AND ({}) > ({})",
                condition,
                key,
                Sql::list((1..=after.len()).map(Sql::parameter))
            );
        }
        let rest = sql!(
            "{} ORDER BY {} LIMIT {}",
            condition,
            key,
            Sql::integer(EMBEDDING_SCAN_ROWS)
        );
        let keys = target.query(&mut session, &table.key, rest, after).await;
        session.roll_back_block().await;
        let keys = keys?;
        let (commit_ts, during) = (self.at.commit_ts, Position::at(self.at.commit_ts));
        (self.phase, self.at) = match keys.get(EMBEDDING_SCAN_ROWS - 1).cloned() {
            Some(last_key) => (
                Phase::Scan(Some(Scan {
                    table: table.clone(),
                    snapshot,
                    last_key,
                })),
                during.clone(),
            ),
            None => {
                let next = Position::at(CommitTs(snapshot.0 + 1));
                (Phase::Follow(Feeds::new(next.clone())), scanned(next))
            }
        };
        let pending = |key| {
            (
                Pending {
                    commit_ts,
                    table: table.clone(),
                    key,
                    computed: RefCell::default(),
                },
                during.clone(),
            )
        };
        self.ready.extend(keys.into_iter().map(pending));
        Ok(())
    }

    /// One batch of events.
    async fn follow(
        &mut self,
        worker: &Rc<Worker>,
        consumer: &Definition,
        mut feeds: Feeds,
    ) -> Result<()> {
        let is_reset =
            |change: &TableChange| matches!(change.what, Changed::Table(TableEvent::Reset));
        let batch = match feeds.read(worker, consumer).await {
            Ok(batch) if !batch.events.iter().any(is_reset) => batch,
            Err(failure) if failure.code() != SqlState::ObjectNotInPrerequisiteState => {
                return Err(failure);
            }
            _ => {
                // What was found so far is found again.
                let oldest = self
                    .ready
                    .front()
                    .map_or(self.at.commit_ts, |(row, _)| row.commit_ts);
                *self = PendingRows::new(Position::at(oldest));
                return Ok(());
            }
        };
        let embedding = Target::find(&worker.catalog.load(), consumer.id)?.embedding;
        for (change, after) in batch.events.iter().zip(batch.positions) {
            self.ready
                .extend(left_by(change, &embedding)?.map(|row| (row, scanned(after))));
        }
        (self.phase, self.at) = (Phase::Follow(feeds), scanned(batch.end));
        Ok(())
    }
}

impl Source for PendingRows {
    type Event = Pending;

    /// A batch is at most one request to the model.
    async fn read(&mut self, worker: &Rc<Worker>, consumer: &Definition) -> Result<Batch<Pending>> {
        let (catalog, now) = (worker.catalog.load(), worker.node.clock.now());
        let count = catalog
            .model_of(&Target::find(&catalog, consumer.id)?.embedding)?
            .options
            .texts_max();
        let mut has_followed = false;
        // Most events are its own writes, which must not leave a request half empty.
        while self.ready.len() < count && !(has_followed && self.at.commit_ts > now) {
            has_followed = false;
            match std::mem::replace(&mut self.phase, Phase::Scan(None)) {
                Phase::Scan(scan) => self.scan(worker, consumer, scan).await?,
                Phase::Follow(feeds) => {
                    self.follow(worker, consumer, feeds).await?;
                    has_followed = matches!(self.phase, Phase::Follow(_));
                }
            }
        }
        let (events, positions): (_, Vec<_>) =
            self.ready.drain(..count.min(self.ready.len())).unzip();
        let end = positions
            .last()
            .filter(|_| !self.ready.is_empty())
            .unwrap_or(&self.at)
            .clone();
        Ok(Batch {
            events,
            positions,
            end,
        })
    }

    async fn wait(&mut self, worker: &Rc<Worker>) -> Result<()> {
        match &mut self.phase {
            Phase::Follow(feeds) => feeds.wait(worker).await,
            Phase::Scan(_) => Ok(()),
        }
    }
}
