//! The SQL functions on replication slots and publications. They take effect at once, and a rollback does not undo them.

use futures::StreamExt;
use futures::channel::mpsc;
use nodedb_bridge::budget::account::Charge;
use nodedb_control::session::Session;
use nodedb_expr::routine::EventFunction;
use nodedb_query::BindContext;
use nodedb_transaction::catalog::slot::Plugin;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::slots::lsn_value;
use nodedb_transaction::transaction::routine_calls::{Invocation, Returned};
use nodedb_types::datatype::table::pseudo;
use nodedb_types::replication::PgLsn;
use nodedb_types::value::Record;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text};

use super::decoder::{Decoder, Limit};
use super::plugin::{Options, check_options_size};
use super::slot::{self, OpenSlot};

/// Builds a result row. Text is parsed as the type of its column.
fn record(call: &Invocation, values: Vec<Value>) -> Result<Value> {
    let no_columns = || Failure::internal("a function without columns");
    let DataType::Record(of) = call.callee.returns else {
        return Err(no_columns());
    };
    let fields = of.fields().ok_or_else(no_columns)?;
    let typed = values.into_iter().zip(fields.iter()).map(|(value, field)| {
        match (value, &field.data_type) {
            (Value::Text(text), to @ DataType::Logical(_)) => text::parse(&text, to),
            (value, to) => value.coerce(to),
        }
    });
    Record::new(of, &typed.collect::<Result<Vec<_>>>()?).map(Value::Record)
}

fn required(value: &Value) -> Result<&str> {
    match value {
        Value::Text(text) => Ok(text),
        _ => Err(Failure::new(
            SqlState::NullValueNotAllowed,
            "the name must not be null",
        )),
    }
}

/// Converts a `pg_lsn`. Returns `None` for NULL.
fn lsn(value: &Value) -> Option<PgLsn> {
    let mut shown = String::new();
    text::format(value, &mut shown);
    PgLsn::parse(&shown)
}

/// Runs `pg_get_publication_tables`.
pub(crate) fn publication_tables(session: &Session, call: &Invocation) -> Result<Returned> {
    let [Value::Text(name)] = &call.arguments[..] else {
        return Ok(Returned::Set(Vec::new()));
    };
    let context = BindContext {
        catalog: session.session_catalog(session.catalog()),
        session: session.info(),
        text: "",
    };
    let rows = context.publication_tables(name).ok_or_else(|| {
        let message = format!("publication \"{name}\" does not exist");
        Failure::new(SqlState::UndefinedObject, message)
    })?;
    let rows = rows.into_iter().map(|row| record(call, row));
    rows.collect::<Result<_>>().map(Returned::Set)
}

/// Runs a function for which [`EventFunction::is_of_slots`] is true.
pub(crate) async fn run(
    session: &Session,
    function: EventFunction,
    call: &Invocation,
    deadline: &Deadline,
) -> Result<Returned> {
    use EventFunction as F;
    let called = format!("{}()", call.callee.routine.name);
    session.check_unrestricted(&called)?;
    slot::check_allowed(session)?;
    if !matches!(function, F::PeekChanges | F::PeekBinaryChanges) {
        session.check_writable(&called)?;
    }
    let (name, position) = match (function, &call.arguments[..]) {
        (F::CreateSlot, [_, _, _, Value::Bool(true)]) => {
            return Err(Failure::unsupported("two-phase decoding"));
        }
        (F::CreateSlot, [name, plugin, is_temporary, _]) => {
            let (plugin, is_temporary) = (required(plugin)?, *is_temporary == Value::Bool(true));
            let start =
                slot::create(session, required(name)?, plugin, is_temporary, deadline).await?;
            (name, PgLsn::after(start.snapshot()))
        }
        (F::DropSlot, [name]) => {
            slot::drop(session, required(name)?, false, deadline).await?;
            return Ok(Returned::Value(pseudo::void()));
        }
        (F::AdvanceSlot, [name, to]) => {
            let open = OpenSlot::new(session, required(name)?, deadline).await?;
            (
                name,
                advance(session, &open, lsn(to).unwrap_or_default()).await?,
            )
        }
        _ => {
            return changes(session, function, call, deadline)
                .await
                .map(Returned::Set);
        }
    };
    record(call, vec![name.clone(), lsn_value(position)]).map(Returned::Value)
}

async fn advance(session: &Session, slot: &OpenSlot, to: PgLsn) -> Result<PgLsn> {
    if to == PgLsn(0) {
        return Err(Failure::new(
            SqlState::InvalidParameterValue,
            "invalid target WAL LSN",
        ));
    }
    let to = to.min(PgLsn::after(session.worker().node.clock.now()));
    let confirmed = slot.position().confirmed();
    if to < confirmed {
        let message = format!("cannot advance replication slot to {to}, minimum is {confirmed}");
        return Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            message,
        ));
    }
    slot.confirm(to);
    slot.save().await.map(|()| to)
}

/// Reads the names and values of a plugin's options from an array.
fn options(given: &Value) -> Result<Options> {
    let Value::Array(given) = given else {
        return Ok(Options::new());
    };
    let items = given.items()?;
    let pair = |pair: &[Value]| match pair {
        [Value::Text(name), Value::Text(value)] => Ok((name.clone(), Some(value.clone()))),
        _ => {
            let message = "array must have even number of elements, and no nulls";
            Err(Failure::new(SqlState::InvalidParameterValue, message))
        }
    };
    let options: Options = items.chunks(2).map(pair).collect::<Result<_>>()?;
    let bytes = |(name, value): &(String, Option<String>)| {
        name.len() + value.as_ref().map_or(0, String::len)
    };
    check_options_size(options.iter().map(bytes).sum()).map(|()| options)
}

/// Runs the functions that get or peek at changes. The slot moves only after all rows were made.
async fn changes(
    session: &Session,
    function: EventFunction,
    call: &Invocation,
    deadline: &Deadline,
) -> Result<Vec<Value>> {
    use EventFunction as F;
    let [name, up_to, count, given] = &call.arguments[..] else {
        return Err(Failure::internal("a function met arguments of other types"));
    };
    let (node, slot) = (
        &session.worker().node,
        OpenSlot::new(session, required(name)?, deadline).await?,
    );
    let is_text = matches!(function, F::GetChanges | F::PeekChanges);
    if is_text && slot.slot.plugin == Plugin::PgOutput {
        let failure = Failure::unsupported("reading the output of pgoutput as text");
        return Err(failure.with_hint("Use pg_logical_slot_get_binary_changes."));
    }
    let now = PgLsn::after(node.clock.now());
    let limit = Limit {
        before: lsn(up_to).map_or(now, |own| own.min(now)).next_commit(),
        messages: match count {
            Value::Int4(count @ 1..) => u64::from(count.unsigned_abs()),
            _ => u64::MAX,
        },
    };
    let (sender, mut chunks) = mpsc::channel(0);
    let decoder = Decoder::new(
        session,
        &slot,
        (PgLsn(0), &options(given)?),
        None,
        deadline,
        sender,
    )?;
    let collect = async {
        let (mut rows, mut position) = (Vec::new(), PgLsn(0));
        let mut memory = Charge::new(deadline.account(node));
        while let Some(chunk) = chunks.next().await {
            for message in chunk.messages {
                let charged = memory.add(message.data.len() + size_of::<Value>());
                charged.map_err(|own| own.with_hint("Read fewer changes with upto_nchanges."))?;
                let data = if is_text {
                    Value::Text(String::from_utf8_lossy(&message.data).into_owned())
                } else {
                    Value::Bytea(message.data.into())
                };
                let xid = Value::Text(message.xid.to_string());
                rows.push(record(call, vec![lsn_value(message.lsn), xid, data])?);
            }
            position = chunk.position;
        }
        Ok((rows, position))
    };
    let ((), (rows, position)) = futures::future::try_join(decoder.run(limit), collect).await?;
    if matches!(function, F::GetChanges | F::GetBinaryChanges) {
        slot.confirm(position);
        slot.save().await?;
    }
    Ok(rows)
}
