//! The events of all tables of a stream in commit order, up to one snapshot, and their forms as rows and as JSON.
//!
//! Each table has a read of its own, and these are merged. Within a commit, the tables come in the order of the stream's
//! definition.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, select, select_all};
use nodedb_bridge::clock::SnapshotGuard;
use nodedb_bridge::port::{STREAM_COLUMNS, StreamEvent, StreamRows};
use nodedb_control::session::Session;
use nodedb_transaction::catalog::stream_history::ANY_STREAM;
use nodedb_transaction::catalog::{Published, Snapshot};
use nodedb_types::{ActorId, CommitTs, Failure, RelationName, Result, SqlState, Value, json};

use super::policy_functions::PolicyFunctions;
use super::reader::Found;
use super::snapshot::{self, TableScan};

/// A change stream event, together with the current names of the changed table and the writing role.
pub struct Change {
    event: StreamEvent,
    database: Arc<str>,
    table: Arc<RelationName>,
    /// Orders the tables of a stream. It stays the same when another table leaves the stream.
    table_rank: u32,
    /// `None` for the node's own writes, for events of the whole table, and after the role was dropped.
    role: Option<Arc<str>>,
    /// In the format of Debezium, the wall time of the commit in milliseconds since 1970.
    debezium_ms: Option<u64>,
}

impl Deref for Change {
    type Target = StreamEvent;

    fn deref(&self) -> &StreamEvent {
        &self.event
    }
}

fn string(text: Option<&str>) -> String {
    let mut out = String::new();
    match text {
        Some(text) => json::quote(text, &mut out),
        None => out.push_str("null"),
    }
    out
}

impl Change {
    /// Wraps the events of one table as changes, adding the current table and role names.
    pub(super) fn all(of: &Found, catalog: &Snapshot, events: Vec<StreamEvent>) -> Vec<Change> {
        // A rename of the table gives no event, so the read may be older than the name.
        let table = catalog.collection_by_id(of.table.id).unwrap_or(&of.table);
        let (table, is_debezium) = (Arc::new(table.name.clone()), of.stream.options.is_debezium);
        let first = of.stream.options.part_of.unwrap_or(of.stream.id);
        let table_rank = of.stream.id.0 - first.0;
        let database = catalog.database().name.clone();
        let times = is_debezium.then(|| of.clock.wall_times());
        let mut last = (ActorId::SYSTEM, None);
        let change = |event: StreamEvent| {
            if event.actor != last.0 {
                let role = catalog.role_by_id(event.actor.role());
                last = (event.actor, role.map(|role| role.name.clone()));
            }
            Change {
                debezium_ms: times.as_ref().map(|times| times.unix_ms(event.commit_ts)),
                event,
                database: database.clone(),
                table: table.clone(),
                table_rank,
                role: last.1.clone(),
            }
        };
        events.into_iter().map(change).collect()
    }

    /// Returns the position of the event within its commit. Positions ascend and are the same for every reader, so a
    /// consumer can resume after the last event that it received.
    pub fn number(&self) -> u64 {
        u64::from(self.table_rank) << 32 | u64::from(self.ordinal)
    }

    /// Whether the event is one of the existing table rows that a stream with the `snapshot` option sends before any
    /// changes. A client cannot resume its read from such an event.
    pub fn is_of_snapshot(&self) -> bool {
        self.op == snapshot::OP
    }

    /// The memory that the event takes, in bytes.
    pub fn bytes(&self) -> usize {
        let texts = [&self.key, &self.before, &self.after].into_iter().flatten();
        size_of::<[Value; STREAM_COLUMNS.len()]>() + texts.map(String::len).sum::<usize>()
    }

    /// Converts the change event to a result row of `SELECT … FROM STREAM`. [`STREAM_COLUMNS`] lists the columns.
    pub fn into_row(self) -> [Value; STREAM_COLUMNS.len()] {
        let json = |text: Option<String>| {
            text.map(json::event_jsonb)
                .map_or(Value::Null, Value::Jsonb)
        };
        [
            Value::Int8(self.event.commit_ts.0 as i64),
            Value::Text(self.event.op.to_owned()),
            json(self.event.key),
            json(self.event.before),
            json(self.event.after),
            Value::Text(self.table.wanted()),
            self.role
                .map_or(Value::Null, |role| Value::Text(role.to_string())),
        ]
    }

    /// Converts the event to a row of three values: the commit timestamp, the key, and [`Change::json`].
    pub(crate) fn into_json_row(self) -> Result<Vec<Value>> {
        let whole = Value::Jsonb(json::canonical_event(&self.json())?);
        let [commit_ts, _, key, ..] = self.into_row();
        Ok(vec![commit_ts, key, whole])
    }

    /// Returns the event as a single-line JSON object, in the format of its stream.
    pub fn json(&self) -> String {
        let [key, before, after] =
            [&self.key, &self.before, &self.after].map(|text| text.as_deref().unwrap_or("null"));
        let (commit_ts, op, role) = (self.commit_ts, self.op, string(self.role.as_deref()));
        let Some(ms) = self.debezium_ms else {
            let table = string(Some(&self.table.wanted()));
            return format!(
                "{{\"commit_ts\":{commit_ts},\"op\":\"{op}\",\"key\":{key},\"before\":{before},\"after\":{after},\
                 \"table_name\":{table},\"role_name\":{role}}}"
            );
        };
        let (code, message) = match op {
            "insert" => ("c", ""),
            "update" => ("u", ""),
            "delete" => ("d", ""),
            "truncate" => ("t", ""),
            snapshot::OP => ("r", ""),
            // Debezium has no event for a schema change, so it is a message.
            _ => ("m", ",\"message\":{\"prefix\":\"reset\",\"content\":null}"),
        };
        let (schema, table) = (string(Some(self.table.schema())), string(Some(&self.table)));
        let database = string(Some(&self.database));
        let is_read = self.is_of_snapshot();
        format!(
            "{{\"before\":{before},\"after\":{after},\"source\":{{\"connector\":\"nodedb\",\"name\":{database},\
             \"ts_ms\":{ms},\"snapshot\":\"{is_read}\",\"db\":{database},\"schema\":{schema},\"table\":{table},\
             \"txId\":{commit_ts},\"role\":{role}}},\"op\":\"{code}\",\"ts_ms\":{ms}{message}}}"
        )
    }
}

/// The read of one table.
struct Input {
    /// `None` after its end.
    rows: Option<StreamRows>,
    ready: VecDeque<Change>,
}

/// A read of a change stream that stops at a fixed commit instead of waiting for new ones. It returns the events of all
/// the stream's tables in commit order.
pub struct Changes {
    catalog: Arc<Published>,
    pub(super) tables: Vec<Found>,
    pub(super) functions: PolicyFunctions,
    /// The timestamp of the last commit that the read includes.
    pub(super) until: CommitTs,
    /// Either scans for a snapshot, or reads of events. Both are in the order of `tables`.
    scans: Vec<TableScan>,
    inputs: Vec<Input>,
}

impl Changes {
    /// Starts reading the change stream `name`, from the commit timestamp `since` up to `until` (by default, now).
    ///
    /// If `since` is `None` and the stream has the `snapshot` option, reads the tables' rows as of `until` instead.
    pub async fn open(
        session: &Session,
        name: &str,
        since: Option<CommitTs>,
        until: Option<SnapshotGuard>,
    ) -> Result<Changes> {
        let node = &session.worker().node;
        let guard = until.unwrap_or_else(|| session.worker().slot.acquire());
        let until = guard.snapshot();
        // Any schema change may restrict the reader, such as a new body for the function of a policy.
        node.stream_commits.published(ANY_STREAM, until).await;
        let catalog = session.worker().catalog.load();
        let tables = Found::all(session, &catalog, name)?;
        let (mut scans, mut inputs) = (Vec::new(), Vec::new());
        for found in &tables {
            if since.is_some() || !found.stream.options.has_snapshot {
                let mut rows = found.open(session, since, false)?;
                rows.end_before(CommitTs(until.0 + 1));
                inputs.push(Input {
                    rows: Some(rows),
                    ready: VecDeque::new(),
                });
            } else if found
                .history
                .last()
                .map_or(found.stream.created, |entry| entry.commit_ts)
                > until
            {
                let message = format!(
                    "could not serialize access: change stream \"{name}\" is newer than the snapshot"
                );
                return Err(Failure::new(SqlState::SerializationFailure, message).without_retry());
            } else if let Some(version) = found.versions(session, CommitTs(u64::MAX), false)?.pop()
            {
                scans.push(TableScan::new(session, &catalog, guard.clone(), version));
            }
        }
        Ok(Changes {
            catalog: session.worker().catalog.clone(),
            functions: PolicyFunctions::of(&tables, &catalog)?,
            tables,
            until,
            scans,
            inputs,
        })
    }

    /// Returns the next batch of events, which may be empty, or `None` at the end. Nothing follows an error.
    pub async fn next(&mut self) -> Option<Result<Vec<Change>>> {
        let next = self.try_next().await;
        if next.is_err() {
            (self.scans, self.inputs) = (Vec::new(), Vec::new());
        }
        next.transpose()
    }

    async fn try_next(&mut self) -> Result<Option<Vec<Change>>> {
        for (scan, found) in self.scans.iter_mut().zip(&self.tables) {
            if let Some(events) = scan.next().await? {
                return Ok(Some(Change::all(found, &self.catalog.load(), events)));
            }
        }
        for (input, found) in self.inputs.iter_mut().zip(&self.tables) {
            while let Some(rows) = input.rows.as_mut().filter(|_| input.ready.is_empty()) {
                match rows.next().await.transpose()? {
                    Some(events) => {
                        input.ready = Change::all(found, &self.catalog.load(), events).into()
                    }
                    None => input.rows = None,
                }
            }
        }
        // Until one input has to read again, because its next event may be the earliest.
        let mut merged = Vec::new();
        while let Some(input) = self
            .inputs
            .iter_mut()
            .filter(|input| !input.ready.is_empty())
            .min_by_key(|input| input.ready[0].commit_ts)
        {
            merged.extend(input.ready.pop_front());
            if input.ready.is_empty() {
                break;
            }
        }
        Ok((!merged.is_empty()).then_some(merged))
    }
}

/// Returns a future that completes when the stream may have events at or after the commit timestamp `since`, or when the
/// catalog changes.
pub(crate) fn news(
    session: &Session,
    name: &str,
    since: CommitTs,
) -> Result<LocalBoxFuture<'static, ()>> {
    let published = session.worker().catalog.clone();
    let catalog = published.load();
    let mut reads = Vec::new();
    for found in Found::all(session, &catalog, name)? {
        let mut rows = found.open(session, Some(since), true)?;
        reads.push(async move { drop(rows.next().await) }.boxed_local());
    }
    let version = catalog.version();
    Ok(Box::pin(async move {
        let changed = std::pin::pin!(published.changed());
        if published.version() == version {
            select(changed, select_all(reads)).await;
        }
    }))
}
