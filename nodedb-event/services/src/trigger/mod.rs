//! Async triggers: calls a trigger's function for each committed row event of its table.
//!
//! The function runs as the table's owner. It sees rows with the present columns of the table, also if these have changed
//! since the event. Its writes carry the depth of the event plus one, which ends chains of triggers that feed each other.
//!
//! Each call has a savepoint, so a failing event undoes no other event of its batch.

use std::sync::Arc;

use nodedb_bridge::event::{EventOp, WriteEvent};
use nodedb_control::session::Session;
use nodedb_event::retry::OnFailure;
use nodedb_planner::plan::trigger::PlannedTrigger;
use nodedb_query::BindContext;
use nodedb_transaction::catalog::consumer::Position;
use nodedb_transaction::catalog::system;
use nodedb_transaction::transaction::routine_calls::{Invocation, TriggerData};
use nodedb_types::limits::{
    ASYNC_TRIGGER_ATTEMPTS, ASYNC_TRIGGER_BATCH_MS, ASYNC_TRIGGER_DEPTH_MAX,
};
use nodedb_types::row::RowView;
use nodedb_types::trigger::Event;
use nodedb_types::{
    Collection, CollectionId, DataType, Failure, Result, SqlState, Value, budget, json, text,
};
use serde_json::Value as Json;

use crate::consumer::dead_letters::Letter;
use crate::consumer::feeds::{Changed, Feeds, TableChange};
use crate::consumer::{Applied, Handler, dropped};

/// The consumer handler that runs the async trigger with this id.
pub struct AsyncTrigger(pub CollectionId);

const SAVEPOINT: &str = "event";

type Row = Option<Vec<Value>>;

/// The trigger as it is defined now.
struct Planned {
    table: Arc<Collection>,
    /// One for each of its events.
    triggers: Vec<PlannedTrigger>,
}

impl Planned {
    fn new(session: &Session, id: CollectionId) -> Result<Planned> {
        let catalog = session.catalog();
        let found = catalog.all_collections().find_map(|table| {
            let trigger = table.triggers.iter().find(|trigger| trigger.id == id)?;
            Some((table.clone(), trigger.clone()))
        });
        let (table, trigger) = found.ok_or_else(|| dropped(id))?;
        let context = BindContext {
            catalog: session.session_catalog(catalog),
            session: session.info(),
            text: "",
        };
        let environment = session.environment();
        let triggers = budget::scope(|| {
            nodedb_query::async_trigger(&table, &trigger, &context, &environment)
        })?;
        Ok(Planned { table, triggers })
    }

    fn of(&self, event: Event) -> Option<&PlannedTrigger> {
        self.triggers.iter().find(|trigger| trigger.event == event)
    }

    async fn call(
        &self,
        session: &mut Session,
        trigger: &PlannedTrigger,
        old: Row,
        new: Row,
    ) -> Result<()> {
        let call = Invocation {
            callee: trigger.callee.clone(),
            arguments: Vec::new(),
            role: None,
            trigger: Some(TriggerData {
                is_second_row: false,
                definition: trigger.definition.clone(),
                table: self.table.clone(),
                event: trigger.event,
                depth: usize::from(session.event_depth()),
                old,
                new,
                tables: Vec::new(),
            }),
        };
        let deadline = session.deadline();
        session.invoke(call, &deadline, None, false).await.map(drop)
    }

    /// Calls the function for an event, if the trigger fires. Returns false if the event must wait for the next
    /// transaction. `is_late`: the present one should end.
    async fn fire(
        &self,
        session: &mut Session,
        trigger: &PlannedTrigger,
        then: &Collection,
        event: &WriteEvent,
        is_late: bool,
    ) -> Result<bool> {
        let (old, new) = (
            self.row(then, &event.before)?,
            self.row(then, &event.after)?,
        );
        if !session
            .fires(trigger, old.as_deref(), new.as_deref())
            .await?
        {
            return Ok(true);
        }
        // A core records one actor for a transaction, so all its calls must have the same depth.
        let (depth, of_batch) = (event.actor.depth() + 1, session.event_depth());
        if of_batch != 0 && (depth != of_batch || is_late) {
            return Ok(false);
        }
        if depth > ASYNC_TRIGGER_DEPTH_MAX {
            let message = format!(
                "async triggers have fired each other more than {ASYNC_TRIGGER_DEPTH_MAX} levels deep"
            );
            return Err(Failure::new(SqlState::StatementTooComplex, message));
        }
        session.set_event_depth(depth);
        self.call(session, trigger, old, new).await.map(|()| true)
    }

    /// A stored row of `then`, with the present columns. One that was added since is NULL.
    fn row(&self, then: &Collection, image: &Option<Arc<[u8]>>) -> Result<Row> {
        let Some(row) = image.as_deref().map(RowView::new).transpose()? else {
            return Ok(None);
        };
        let mut values = vec![Value::Null; self.table.columns.len()];
        for at in self.table.kept().filter(|at| *at < then.columns.len()) {
            let (from, to) = (then.columns[at].data_type, self.table.columns[at].data_type);
            // The labels of an enum may have changed, but not their stored form.
            let is_same_enum = matches!(to, DataType::Logical(_))
                && to.user_oid().is_some()
                && to.user_oid() == from.user_oid();
            values[at] = if from == to || is_same_enum {
                row.column(at, &to)?.to_owned()
            } else {
                converted(row.column(at, &from)?.to_owned(), &to)?
            };
        }
        Ok(Some(values))
    }
}

fn converted(value: Value, to: &DataType) -> Result<Value> {
    match as_text(&value) {
        Some(text) => budget::scope(|| value.coerce(to).or_else(|_| text::parse(&text, to))),
        None => Ok(Value::Null),
    }
}

fn as_text(value: &Value) -> Option<String> {
    (!value.is_null()).then(|| {
        let mut out = String::new();
        text::format(value, &mut out);
        out
    })
}

/// Appends a row as a JSON array of the texts of its values.
fn write_texts(row: &Row, out: &mut String) {
    let Some(row) = row else {
        return out.push_str("null");
    };
    out.push('[');
    for (at, value) in row.iter().enumerate() {
        if at > 0 {
            out.push(',');
        }
        match as_text(value) {
            Some(text) => json::quote(&text, out),
            None => out.push_str("null"),
        }
    }
    out.push(']');
}

/// The inverse of [`write_texts`], for the present columns of the table.
fn parse_texts(texts: &Json, table: &Collection) -> Result<Row> {
    let mut values = vec![Value::Null; table.columns.len()];
    for (at, text) in table
        .kept()
        .filter_map(|at| Some((at, texts[at].as_str()?)))
    {
        values[at] = text::parse(text, &table.columns[at].data_type)?;
    }
    Ok(texts.is_array().then_some(values))
}

fn event_of(row: &WriteEvent) -> Event {
    match row.op {
        EventOp::Insert => Event::Insert,
        EventOp::Update => Event::Update,
        EventOp::Delete => Event::Delete,
    }
}

impl Handler for AsyncTrigger {
    type Source = Feeds;

    const ON_FAILURE: OnFailure = OnFailure::IsolateEvent;

    fn source(&self, from: Position) -> Feeds {
        Feeds::new(from)
    }

    async fn apply(&mut self, session: &mut Session, changes: &[TableChange]) -> Result<Applied> {
        let planned = Planned::new(session, self.0)?;
        let runtime = session.worker().runtime.clone();
        // The transaction keeps the row locks of all its calls, and writers may wait for them.
        let end_ns = runtime.now_ns() + ASYNC_TRIGGER_BATCH_MS * 1_000_000;
        for (at, change) in changes.iter().enumerate() {
            let Changed::Row(event) = &change.what else {
                continue;
            };
            let Some(trigger) = planned.of(event_of(event)) else {
                continue;
            };
            session.pace(&session.deadline()).await?;
            let began_ns = runtime.now_ns();
            session.savepoint(SAVEPOINT)?;
            match planned
                .fire(session, trigger, &change.table, event, began_ns >= end_ns)
                .await
            {
                Ok(is_done) => {
                    session.release_savepoint(SAVEPOINT)?;
                    if !is_done {
                        return Ok(Applied::Events(at));
                    }
                }
                Err(failure) => {
                    let took_ns = runtime.now_ns() - began_ns;
                    if session.roll_back_to(SAVEPOINT).await.is_err() {
                        return Err(failure);
                    }
                    session.release_savepoint(SAVEPOINT)?;
                    return Ok(Applied::Failed {
                        count: at,
                        failure,
                        took_ns,
                    });
                }
            }
        }
        Ok(Applied::Events(changes.len()))
    }

    fn attempts_max(&self, failure: &Failure) -> u32 {
        match failure.code() {
            SqlState::StatementTooComplex => 1,
            _ => ASYNC_TRIGGER_ATTEMPTS,
        }
    }

    /// The payload has the text of each column by position, which stays valid over schema changes.
    fn dead_letter(&self, change: &TableChange) -> Result<Letter> {
        let Changed::Row(event) = &change.what else {
            return Ok(Letter::new(
                change.commit_ts,
                "{}".to_owned(),
                str::to_owned,
            ));
        };
        let (old, new, op) = (
            change.values(&event.before)?,
            change.values(&event.after)?,
            event_of(event).name(),
        );
        let object = |row: &Row| match row {
            Some(row) => Value::Jsonb(json::event_jsonb(json::event_object(
                change
                    .table
                    .shown()
                    .map(|(at, column)| (&*column.name, &row[at])),
            ))),
            None => Value::Null,
        };
        let mut payload = format!("{{\"op\":\"{op}\",\"old\":");
        write_texts(&old, &mut payload);
        payload.push_str(",\"new\":");
        write_texts(&new, &mut payload);
        payload.push('}');
        Ok(Letter::new(change.commit_ts, payload, |_| {
            let op = Value::Text(op.to_lowercase());
            json::object([
                ("op", &op),
                ("before", &object(&old)),
                ("after", &object(&new)),
            ])
        }))
    }

    async fn retry(&mut self, session: &mut Session, payload: &str) -> Result<()> {
        let mut payload: Json =
            serde_json::from_str(payload).map_err(|_| system::corrupt("sys.dead_letters"))?;
        let planned = Planned::new(session, self.0)?;
        let event = Event::ALL
            .into_iter()
            .find(|event| payload["op"] == event.name());
        let Some(trigger) = event.and_then(|event| planned.of(event)) else {
            return Ok(());
        };
        let (table, old, new) = (
            planned.table.clone(),
            payload["old"].take(),
            payload["new"].take(),
        );
        // On another thread, because a large value takes longer than a worker may compute.
        let rows = move || Ok((parse_texts(&old, &table)?, parse_texts(&new, &table)?));
        let (old, new) = session.delegate().run(rows).await?;
        if session
            .fires(trigger, old.as_deref(), new.as_deref())
            .await?
        {
            session.set_event_depth(1);
            planned.call(session, trigger, old, new).await?;
        }
        Ok(())
    }
}
