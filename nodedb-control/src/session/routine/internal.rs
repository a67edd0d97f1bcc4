//! The built-in functions that wait, change the session or need its transaction.

use nodedb_bridge::plan::{Get, OutputColumn};
use nodedb_expr::catalog::Signal;
use nodedb_expr::oid::table_oid;
use nodedb_expr::routine::Internal;
use nodedb_transaction::execute::read;
use nodedb_transaction::node::activity::now_us;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::transaction::routine_calls::Invocation;
use nodedb_types::arrow_map::value_at;
use nodedb_types::datatype::table::pseudo;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::model_calls;
use crate::session::Session;

/// A longer sleep is as good as an endless one, and its end still fits the clock.
const SLEEP_NS_MAX: f64 = 1e18;
/// How often `pg_terminate_backend` looks whether the session has ended.
const TERMINATE_POLL_NS: u64 = 10_000_000;

pub(super) async fn run_internal(
    session: &mut Session,
    function: Internal,
    call: &Invocation,
    deadline: &Deadline,
) -> Result<Value> {
    let microseconds = match (function, &call.arguments[..]) {
        (Internal::Sleep, [Value::Float8(seconds)]) => seconds * 1e6,
        (Internal::SleepFor, [Value::Interval(interval)]) => interval.span() as f64,
        (Internal::SleepUntil, [Value::TimestampTz(end)]) => {
            end.saturating_sub(now_us(&session.worker.node.clock)) as f64
        }
        (Internal::Embed, [Value::Text(model), Value::Text(text)]) => {
            return deadline
                .guard(model_calls::embed(session, model, text))
                .await?;
        }
        (Internal::SetConfig, [name, value, is_local]) => {
            session.check_unrestricted("set_config()")?;
            return configure(session, name, value, is_local);
        }
        (Internal::CurrentSetting, [Value::Text(name), Value::Bool(missing_ok)]) => {
            return match session.settings.show(name, || session.who()) {
                Err(_) if *missing_ok => Ok(Value::Null),
                found => found.map(Value::Text),
            };
        }
        (Internal::CurrentSetting, _) => return Ok(Value::Null),
        (Internal::RowId, [Value::Int8(table), Value::Bytea(key)]) => {
            return deadline
                .guard(row_id(session, *table, key, deadline))
                .await?;
        }
        (Internal::SetSeed, [Value::Float8(seed)]) => return set_seed(session, *seed),
        (Internal::Terminate, [Value::Int4(process_id), Value::Int8(wait_ms)]) => {
            return deadline
                .guard(terminate(session, *process_id, *wait_ms))
                .await?;
        }
        _ => return of_transaction(session, function, call),
    };
    // A negative time and NaN become 0.
    let duration_ns = (microseconds * 1e3).clamp(0.0, SLEEP_NS_MAX) as u64;
    let runtime = &session.worker.runtime;
    deadline
        .guard(runtime.sleep_until(runtime.now_ns() + duration_ns))
        .await?;
    Ok(pseudo::void())
}

/// Returns the id of the row that has `key` now, in the table with the OID `oid`. It is NULL if a trigger has deleted the row.
async fn row_id(session: &Session, oid: i64, key: &[u8], deadline: &Deadline) -> Result<Value> {
    let catalog = session.catalog();
    let table = catalog.all_collections().find(|own| table_oid(own) == oid);
    let table = table.ok_or_else(|| Failure::internal("a written row without its table"))?;
    let context = session.statement_context([].into(), deadline);
    let get = Get {
        collection: table.id,
        keys: vec![(context.shard_of(table, key), key.into())],
        filter: None,
        output: [OutputColumn::Surrogate].into(),
    };
    let (statement, _snapshot) = context.snapshot();
    let batches = read::fetch(&context, &statement, get).await?;
    match batches.iter().find(|batch| batch.num_rows() > 0) {
        Some(row) => value_at(row.column(0), 0, &DataType::Int8),
        None => Ok(Value::Null),
    }
}

/// Makes the results of `random()` in the session's next statements depend only on `seed`.
fn set_seed(session: &Session, seed: f64) -> Result<Value> {
    session.check_unrestricted("setseed()")?;
    if !(-1.0..=1.0).contains(&seed) {
        let message = format!("setseed parameter {seed} is out of allowed range [-1,1]");
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    session.inner.random_seed.set(Some(seed.to_bits()));
    Ok(pseudo::void())
}

/// Terminates a session, and waits for its end. Returns false if there is no such session, or if it is still there after
/// `wait_ms`.
async fn terminate(session: &Session, process_id: i32, wait_ms: i64) -> Result<Value> {
    let Ok(wait_ms) = u64::try_from(wait_ms) else {
        return Err(Failure::new(
            SqlState::NumericOutOfRange,
            "\"timeout\" must not be negative",
        ));
    };
    let (sessions, runtime) = (session.environment().sessions, &session.worker.runtime);
    let is_signalled = sessions.signal(session.info.role, process_id, Signal::Terminate)?;
    let end_ns = runtime
        .now_ns()
        .saturating_add(wait_ms.saturating_mul(1_000_000));
    while wait_ms > 0 && sessions.connection(process_id).is_some() {
        if runtime.now_ns() >= end_ns {
            return Ok(Value::Bool(false));
        }
        runtime
            .sleep_until(runtime.now_ns() + TERMINATE_POLL_NS)
            .await;
    }
    Ok(Value::Bool(is_signalled))
}

/// Runs a function of transaction ids or snapshots.
fn of_transaction(session: &Session, function: Internal, call: &Invocation) -> Result<Value> {
    let (node, returns) = (&session.worker.node, &call.callee.returns);
    let transaction = session.transaction();
    let transaction =
        transaction.ok_or_else(|| Failure::internal("a call outside of a transaction"))?;
    let snapshot = || match session.inner.reads_as() {
        Some(command) => command.snapshot(),
        None => transaction.snapshot(),
    };
    match function {
        Internal::ExportSnapshot => {
            return transaction.export_snapshot(snapshot()).map(Value::Text);
        }
        Internal::TransactionIdIfAssigned if !transaction.has_public_id() => {
            return Ok(Value::Null);
        }
        // Only the leader knows the transactions that write.
        _ => session.check_leading(&format!("{}()", &*call.callee.routine.name))?,
    }
    match (function, &call.arguments[..]) {
        (Internal::TransactionId | Internal::TransactionIdIfAssigned, []) => {
            Value::Int8(transaction.public_id().cast_signed()).coerce(returns)
        }
        (Internal::CurrentSnapshot, []) => {
            let ended = node.transactions.snapshot(snapshot().snapshot())?;
            nodedb_types::text::parse(&ended.to_string(), returns)
        }
        (Internal::TransactionStatus, [id]) => match id.clone().coerce(&DataType::Int8)? {
            Value::Int8(id) if id.cast_unsigned() <= node.clock.now().0 => {
                Ok(node.transactions.status(id.cast_unsigned()).into())
            }
            _ => Err(Failure::new(
                SqlState::InvalidParameterValue,
                "the transaction ID is in the future",
            )),
        },
        _ => Err(Failure::internal("a function met arguments of other types")),
    }
}

fn configure(
    session: &mut Session,
    name: &Value,
    value: &Value,
    is_local: &Value,
) -> Result<Value> {
    let Value::Text(name) = name else {
        return Err(Failure::new(
            SqlState::NullValueNotAllowed,
            "SET requires parameter name",
        ));
    };
    let value = match value {
        Value::Text(value) => Some(&**value),
        _ => None,
    };
    session.set(name, value, *is_local == Value::Bool(true))?;
    session.settings.get(name).map(Value::Text)
}
