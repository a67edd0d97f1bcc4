//! Stored rows and keys as the jsonb text that streams show.

use std::sync::Arc;

use nodedb_bridge::budget::account::{Charge, SharedCharge};
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::event::{EventBatch, EventOp, WriteEvent};
use nodedb_bridge::expression::RowTest;
use nodedb_bridge::leaf_set::LeafSet;
use nodedb_bridge::offload::Delegate;
use nodedb_bridge::port::{StreamEvent, TableVersion};
use nodedb_types::row::RowView;
use nodedb_types::{
    ActorId, Collection, DataType, Failure, Result, SqlState, Value, budget, json, key,
};

use super::filter;

/// Returns the change stream event for the table-wide change, such as a truncation, that began `version` of a table.
/// Returns `None` if the version did not begin with such a change.
pub fn table_event(version: &TableVersion) -> Option<StreamEvent> {
    Some(StreamEvent {
        commit_ts: version.since,
        ordinal: 1,
        op: version.event?.name(),
        key: None,
        before: None,
        after: None,
        actor: ActorId::SYSTEM,
        memory: SharedCharge::default(),
    })
}

/// A group of row changes, about one page in size, that are converted into change stream events together.
pub struct Piece {
    render: Arc<Render>,
    table_event: Option<StreamEvent>,
    /// Each with its position in the batch, and its ordinal.
    changes: Vec<(Arc<EventBatch>, usize, u32)>,
}

impl Piece {
    pub fn new(render: &Arc<Render>, table_event: Option<StreamEvent>) -> Piece {
        Piece {
            render: render.clone(),
            table_event,
            changes: Vec::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.table_event.is_none() && self.changes.is_empty()
    }

    /// Queues the row change `batch.events[at]` for conversion into a change stream event. Returns the approximate size of
    /// that event's text, in bytes.
    ///
    /// `ordinal` is the number of the change among its table's changes in the same commit, starting at 1.
    pub fn add(&mut self, batch: &Arc<EventBatch>, at: usize, ordinal: u32) -> usize {
        self.changes.push((batch.clone(), at, ordinal));
        let event = &batch.events[at];
        let images = event.before.iter().chain(&event.after);
        let bytes = images.map(|row| row.len() + self.render.name_bytes);
        event.key.len() + bytes.sum::<usize>()
    }

    /// Renders the changes as stream events, leaving out those that the reader may not see. The events of an end user
    /// count as that user's memory until they are dropped (B2), so the call can fail with 53200.
    pub async fn events(mut self, delegate: &Delegate) -> Result<Vec<StreamEvent>> {
        self.convert()?;
        let mut events = self.visible_events(delegate).await?;
        if matches!(delegate.account.claimant(), Claimant::Subject(..)) {
            let texts = events.iter().flat_map(|own| [&own.before, &own.after]);
            let mut charge = Charge::new(delegate.account.clone());
            charge.add(texts.flatten().map(String::len).sum())?;
            let charge = SharedCharge::from(charge);
            events
                .iter_mut()
                .for_each(|own| own.memory = charge.clone());
        }
        Ok(events)
    }

    /// Gives the rows of partitions the layout of their table.
    fn convert(&mut self) -> Result<()> {
        let table = &self.render.table;
        for (batch, at, _) in self.changes.iter_mut().filter(|_| table.is_partitioned()) {
            let event = &batch.events[*at];
            let leaf = self.render.leaves.get(event.collection);
            if let Some(leaf) = leaf.filter(|leaf| !leaf.has_layout_of(table)) {
                let converted = EventBatch {
                    events: vec![leaf.converted(table, event)?],
                    memory: batch.memory.clone(),
                    ..**batch
                };
                (*batch, *at) = (Arc::new(converted), 0);
            }
        }
        Ok(())
    }

    async fn visible_events(self, delegate: &Delegate) -> Result<Vec<StreamEvent>> {
        // Only another thread can run tests of any length, and pause for a limit on CPU time.
        let is_plain = self.render.seen.is_none() && delegate.account.throttle().is_none();
        if is_plain || self.changes.is_empty() {
            return self.rendered(&self.tested()?);
        }
        let piece = Arc::new(self);
        let own = piece.clone();
        let all = move || own.rendered(&own.tested()?);
        match delegate.clone().run(all).await {
            // The text of one large row must not stop the reader for good. Only the tests need its memory limit.
            Err(failure) if failure.code() == SqlState::OutOfMemory => {}
            events => return events,
        }
        let Some(test) = &piece.render.seen else {
            return piece.rendered(&piece.tested()?);
        };
        let rows = Vec::from_iter(piece.images().flatten().flatten().cloned());
        let mut matches = filter::matching(delegate, test, rows).await?.into_iter();
        let mut is_seen = |row: &Option<_>| row.is_some() && matches.next() == Some(true);
        piece.rendered(&Vec::from_iter(
            piece.images().map(|own| own.map(&mut is_seen)),
        ))
    }

    /// The old row and the new row of each change.
    fn images(&self) -> impl Iterator<Item = [&Option<Arc<[u8]>>; 2]> {
        let events = self.changes.iter().map(|(batch, at, _)| &batch.events[*at]);
        events.map(|event| [&event.before, &event.after])
    }

    /// For each change, whether the reader sees its old row and its new row.
    fn tested(&self) -> Result<Vec<[bool; 2]>> {
        let sees = |row| self.render.sees(row);
        let images = budget::ticking(self.images());
        images
            .map(|[before, after]| Ok([sees(before)?, sees(after)?]))
            .collect()
    }

    fn rendered(&self, seen: &[[bool; 2]]) -> Result<Vec<StreamEvent>> {
        let mut events = Vec::from_iter(self.table_event.clone());
        for ((batch, at, ordinal), seen) in budget::ticking(&self.changes).zip(seen) {
            if let Some(mut made) = self.render.event(&batch.events[*at], *ordinal, *seen)? {
                made.memory = batch.memory.clone();
                events.push(made);
            }
        }
        Ok(events)
    }
}

/// Converts a table's row changes into change stream events. It is valid for one version of the table's definition.
pub struct Render {
    table: Arc<Collection>,
    pub leaves: LeafSet,
    names: Vec<String>,
    /// What the names and their punctuation add to the text of a row.
    name_bytes: usize,
    /// Positions of the columns that the reader sees.
    shown: Arc<[usize]>,
    types: Vec<DataType>,
    key: Vec<usize>,
    /// Position of the column with the fields of a document.
    document: Option<usize>,
    hidden_fields: Arc<[String]>,
    seen: Option<Arc<dyn RowTest>>,
}

impl Render {
    pub fn new(version: &TableVersion, leaves: LeafSet) -> Render {
        let collection = &version.collection;
        Render {
            table: collection.clone(),
            leaves,
            names: collection.columns.iter().map(|c| c.name.clone()).collect(),
            name_bytes: collection.columns.iter().map(|c| c.name.len() + 6).sum(),
            shown: version.columns.clone(),
            types: collection.types(),
            key: collection.key.clone(),
            document: collection.document(),
            hidden_fields: version.hidden_fields.clone(),
            seen: version.seen.clone(),
        }
    }

    /// `None` for a change that is not seen. XX001 when the stored bytes are not of the schema.
    fn event(
        &self,
        event: &WriteEvent,
        ordinal: u32,
        seen: [bool; 2],
    ) -> Result<Option<StreamEvent>> {
        let image = |row: &Option<Arc<[u8]>>, is_seen: bool| {
            let row = row.as_deref().filter(|_| is_seen);
            row.map(|row| self.row(row)).transpose()
        };
        let (before, after) = (
            image(&event.before, seen[0])?,
            image(&event.after, seen[1])?,
        );
        let op = match (event.op, &before, &after) {
            _ if self.seen.is_none() => event.op,
            (_, None, None) => return Ok(None),
            (_, None, Some(_)) => EventOp::Insert,
            (_, Some(_), None) => EventOp::Delete,
            (_, Some(_), Some(_)) => EventOp::Update,
        };
        // Each partition has its own hidden ids, or even its own key.
        let has_key = self.table.has_key() || !self.table.is_partitioned();
        Ok(Some(StreamEvent {
            commit_ts: event.commit_ts,
            ordinal,
            op: match op {
                EventOp::Insert => "insert",
                EventOp::Update => "update",
                EventOp::Delete => "delete",
            },
            key: has_key.then(|| self.key(event)).transpose()?,
            before,
            after,
            actor: event.actor,
            memory: SharedCharge::default(),
        }))
    }

    /// Whether a row is there and the reader sees it.
    fn sees(&self, row: &Option<Arc<[u8]>>) -> Result<bool> {
        let Some(row) = row.as_deref() else {
            return Ok(false);
        };
        (self.seen.as_deref()).map_or(Ok(true), |test| filter::matches(test, row))
    }

    fn row(&self, bytes: &[u8]) -> Result<String> {
        let mut values = RowView::new(bytes)?.to_values(&self.types)?;
        if let Some(Value::Jsonb(document)) = self.document.map(|at| &mut values[at]) {
            for field in self.hidden_fields.iter() {
                if let Some(rest) = json::with_member(document, field, None) {
                    *document = rest;
                }
            }
        }
        let shown = self.shown.iter();
        Ok(json::event_object(
            shown.map(|at| (self.names[*at].as_str(), &values[*at])),
        ))
    }

    /// From a row image if there is one, since the key's bytes do not keep trailing zeros.
    fn key(&self, event: &WriteEvent) -> Result<String> {
        if self.key.is_empty() {
            return hidden_id(&event.key);
        }
        let row = event.after.as_deref().or(event.before.as_deref());
        let row = row.map(RowView::new).transpose()?;
        let (mut rest, mut values) = (&event.key[..], Vec::new());
        for at in &self.key {
            let data_type = &self.types[*at];
            values.push(match &row {
                Some(row) => row.column(*at, data_type)?.to_owned(),
                None => {
                    let (value, used) = key::decode(rest, data_type)?;
                    rest = &rest[used..];
                    value
                }
            });
        }
        let columns = self.key.iter().zip(&values);
        let shown = columns.filter(|(at, _)| self.shown.contains(at));
        Ok(json::object(
            shown.map(|(at, value)| (self.names[*at].as_str(), value)),
        ))
    }
}

/// A row without a key column is named by a number.
fn hidden_id(key: &[u8]) -> Result<String> {
    let bytes: [u8; 8] = key
        .try_into()
        .map_err(|_| Failure::new(SqlState::DataCorrupted, "malformed hidden row id"))?;
    Ok(u64::from_be_bytes(bytes).to_string())
}
