//! The messages of `ndb mcp`. They get the same replies as those of `POST /mcp` (P3).
//!
//! A tool runs in a session of its own, so no call leaves any state behind.

use std::sync::Arc;

use nodedb_control::session::Session;
use nodedb_control::session::execution::{Execution, Tag};
use nodedb_expr::catalog::ResultColumn;
use nodedb_transaction::node::activity::Origin;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use serde_json::value::RawValue;

use crate::http::mcp::{MESSAGE_BYTES_MAX, Message};

/// A larger message is decoded on an offload thread, bytes.
const INLINE_BYTES_MAX: usize = 16 << 10;

fn decode(text: &str) -> Message {
    Message::read(serde_json::from_str(text).unwrap_or(RawValue::NULL))
}

/// Returns a result with the reply as its only row. A notification gets no row.
pub(super) async fn answer(
    session: &Session,
    origin: Origin,
    text: &str,
    allows_writes: bool,
) -> Result<Execution> {
    if session.is_in_transaction() {
        return Err(Failure::unsupported("an MCP message in a transaction"));
    }
    if text.len() > MESSAGE_BYTES_MAX {
        let message = format!("an MCP message can have at most {MESSAGE_BYTES_MAX} bytes");
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    let (message, _memory) = if text.len() > INLINE_BYTES_MAX {
        let text = text.to_owned();
        session.prepare_aside(move || Ok(decode(&text))).await?
    } else {
        (decode(text), None)
    };
    let reply = message.reply(allows_writes, |tool, arguments| async move {
        // The client cancels a call through the session of its connection.
        let deadline = session.deadline();
        let mut own = tool.session(session.worker(), origin, session.principal())?;
        deadline.guard(tool.run(&mut own, &arguments)).await?
    });
    let (name, data_type) = ("reply".to_owned(), DataType::Text(None));
    let mut rows = BatchBuilder::new(&[(name.clone(), data_type)]);
    if let Some(reply) = reply.await {
        rows.push_value(0, &Value::Text(reply.to_string()))?;
        rows.end_row();
    }
    let columns = Arc::new([ResultColumn::plain(name, data_type)]);
    Ok(Execution::ready(
        columns,
        Tag::Rows("SELECT"),
        vec![rows.finish()?],
    ))
}
