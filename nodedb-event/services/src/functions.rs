//! The built-in functions of change streams, topics and schedules: their arguments and results.

use futures::channel::{mpsc, oneshot};
use futures::{SinkExt, StreamExt};
use nodedb_control::session::Session;
use nodedb_expr::routine::EventFunction;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::monitor;
use nodedb_transaction::transaction::Command;
use nodedb_transaction::transaction::routine_calls::{Invocation, Returned};
use nodedb_types::datatype::RowType;
use nodedb_types::datatype::table::pseudo;
use nodedb_types::limits::GROUP_BATCH_ROWS;
use nodedb_types::value::Record;
use nodedb_types::{CommitTs, DataType, Failure, Result, SqlState, Value};

use crate::embedding::models;
use crate::end_users;
use crate::group::Member;
use crate::listing::Listing;
use crate::stream::changes::{Change, Changes};
use crate::sync;
use crate::topic::publisher;

/// A longer wait is as good as an endless one, and its end still fits the clock.
const WAIT_NS_MAX: i128 = 1 << 60;

fn name(value: &Value) -> Result<&str> {
    match value {
        Value::Text(name) => Ok(name),
        _ => Err(Failure::new(
            SqlState::NullValueNotAllowed,
            "the name must not be null",
        )),
    }
}

fn non_negative(value: &Value, clause: &str) -> Result<Option<u64>> {
    let Value::Int8(number) = value else {
        return Ok(None);
    };
    u64::try_from(*number).map(Some).map_err(|_| {
        let message = format!("{clause} must be a non-negative integer, not {number}");
        Failure::new(SqlState::InvalidParameterValue, message)
    })
}

fn row_type(call: &Invocation) -> Result<RowType> {
    match call.callee.returns {
        DataType::Record(of) => Ok(of),
        _ => Err(Failure::internal("a function without columns")),
    }
}

fn records(of: RowType, rows: impl IntoIterator<Item = Vec<Value>>) -> Result<Vec<Value>> {
    rows.into_iter()
        .map(|row| Record::new(of, &row).map(Value::Record))
        .collect()
}

/// Runs a built-in function of change streams, topics or schedules. `reading` identifies the calling statement within its
/// transaction, and supplies that statement's snapshot.
pub(crate) async fn run_event_function(
    session: &mut Session,
    function: EventFunction,
    call: &Invocation,
    reading: Option<Command>,
    deadline: &Deadline,
) -> Result<Returned> {
    use EventFunction as F;
    session.pace(deadline).await?;
    if function.is_of_slots() {
        return Box::pin(crate::publisher::functions::run(
            session, function, call, deadline,
        ))
        .await;
    }
    if function == F::PublicationTables {
        return crate::publisher::functions::publication_tables(session, call);
    }
    let called = format!("{}()", call.callee.routine.name);
    if matches!(function, F::Publish | F::ConsumeTopic | F::ConsumeStream) {
        session.check_unrestricted(&called)?;
        session.check_writable(&called)?;
    }
    let rows = match (function, &call.arguments[..]) {
        (F::Publish, [topic, key, value]) => {
            let topic = session.catalog().relation_in(name(topic)?)?;
            publisher(session, &topic, deadline)
                .await?
                .publish(key.clone(), value.clone())?;
            return Ok(Returned::Value(pseudo::void()));
        }
        (F::Stream | F::StreamJson, [stream, since]) => {
            let since = non_negative(since, "SINCE")?.map(CommitTs);
            let until = reading.map(|command| command.snapshot());
            let changes = deadline
                .guard(Changes::open(session, name(stream)?, since, until))
                .await??;
            return Ok(send_changes(session, changes, function, row_type(call)?));
        }
        (F::ConsumeTopic | F::ConsumeStream, [source, group, limit, wait]) => {
            let limit = non_negative(limit, "LIMIT")?.unwrap_or(GROUP_BATCH_ROWS);
            let wait_ns = match wait {
                Value::Interval(time) => (time.span() * 1000).clamp(0, WAIT_NS_MAX) as u64,
                _ => 0,
            };
            if wait_ns > 0 {
                session.activity().note_subscribed();
            }
            let member = Member::new(session, deadline, (name(group)?, limit), reading)?;
            match function {
                F::ConsumeTopic => member.consume_topic(name(source)?, wait_ns).await?,
                _ => member.consume_stream(name(source)?, wait_ns).await?,
            }
        }
        (F::PeerKey, []) => {
            let key = session.worker().node.sync.peer_transport()?.key()?;
            return Ok(Returned::Value(Value::Text(key.to_string())));
        }
        (F::TemporaryFiles, [tablespace]) => {
            monitor::temporary_files(&session.worker().node, &session.who(), tablespace)?
        }
        _ => {
            deadline
                .guard(list(session, function, reading, deadline))
                .await??
        }
    };
    records(row_type(call)?, rows).map(Returned::Set)
}

async fn list(
    session: &Session,
    function: EventFunction,
    reading: Option<Command>,
    deadline: &Deadline,
) -> Result<Vec<Vec<Value>>> {
    let mut context = session.statement_context([].into(), deadline);
    context.command = reading.or(context.command);
    let (statement, _snapshot) = context.snapshot();
    let listing = Listing {
        worker: session.worker(),
        statement,
        catalog: session.catalog(),
        who: session.who(),
        principal: session.principal(),
    };
    match function {
        EventFunction::Topics => listing.topics().await,
        EventFunction::TopicPartitions => listing.partitions().await,
        EventFunction::ConsumerGroups => listing.groups().await,
        EventFunction::IcebergTables => listing.iceberg_tables().await,
        EventFunction::Schedules => listing.schedules().await,
        EventFunction::ScheduleRuns => listing.runs().await,
        EventFunction::Models => models::models(&listing.catalog, &listing.who, false),
        EventFunction::Embeddings => models::embeddings(&listing.catalog),
        EventFunction::AuthProviders => Ok(end_users::providers(&listing)),
        EventFunction::AuthSecrets => Ok(end_users::secrets(&listing)),
        EventFunction::RestrictedAccess => Ok(end_users::opened(&listing.catalog)),
        EventFunction::Budgets => Ok(end_users::budgets(&listing.catalog, &listing.worker.node)),
        EventFunction::BudgetUse => Ok(end_users::budget_use(&listing)),
        EventFunction::SyncedTables => Ok(sync::listing::synced_tables(&listing)),
        EventFunction::SyncConflicts => sync::listing::conflicts(&listing).await,
        EventFunction::Peers => sync::peer::listing::peers(&listing),
        EventFunction::PeerTables => Ok(sync::peer::listing::tables(&listing)),
        EventFunction::PeerSecrets => Ok(sync::peer::listing::secrets(&listing)),
        EventFunction::Subscriptions => sync::listing::subscriptions(&listing).await,
        _ => Err(Failure::internal("a function met arguments of other types")),
    }
}

/// Starts a task that passes the events to the query's thread, one piece ahead. It ends when the query does.
fn send_changes(
    session: &Session,
    mut changes: Changes,
    function: EventFunction,
    of: RowType,
) -> Returned {
    let (mut sender, pieces) = mpsc::channel(0);
    let row = move |change: Change| match function {
        EventFunction::StreamJson => change.into_json_row(),
        _ => Ok(change.into_row().into()),
    };
    let send = async move {
        loop {
            let piece = match changes.next().await {
                Some(piece) => {
                    piece.and_then(|piece| piece.into_iter().map(row).collect::<Result<Vec<_>>>())
                }
                None => break,
            };
            if sender
                .send(piece.and_then(|rows| records(of, rows)).map(Some))
                .await
                .is_err()
            {
                return;
            }
        }
        // The query may have ended.
        let _ = sender.send(Ok(None)).await;
    };
    // If all events are hidden, nothing is sent that could fail.
    let (reader, reader_gone) = oneshot::channel::<()>();
    session.worker().runtime.spawn(Box::pin(async move {
        futures::future::select(reader_gone, std::pin::pin!(send)).await;
    }));
    // Without the end mark, the task was dropped: that must not look like the end of the stream.
    let pieces = pieces.chain(futures::stream::once(async move {
        drop(reader);
        Err(nodedb_transaction::shutdown::terminated())
    }));
    let pieces = pieces
        .map(Result::transpose)
        .take_while(|piece| std::future::ready(piece.is_some()));
    Returned::Pieces(pieces.filter_map(std::future::ready).boxed())
}
