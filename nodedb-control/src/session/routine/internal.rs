//! The built-in functions that wait or change the session.

use nodedb_expr::routine::Internal;
use nodedb_types::datatype::table::pseudo;
use nodedb_types::{Failure, Result, SqlState, Value};

use super::embed;
use crate::node::activity::now_us;
use crate::node::cancel::Deadline;
use crate::session::Session;

/// A longer sleep is as good as an endless one, and its end still fits the clock.
const SLEEP_NS_MAX: f64 = 1e18;

pub(super) async fn run_internal(
    session: &mut Session,
    function: Internal,
    arguments: &[Value],
    deadline: &Deadline,
) -> Result<Value> {
    let microseconds = match (function, arguments) {
        (Internal::Sleep, [Value::Float8(seconds)]) => seconds * 1e6,
        (Internal::SleepFor, [Value::Interval(interval)]) => interval.span() as f64,
        (Internal::SleepUntil, [Value::TimestampTz(end)]) => {
            end.saturating_sub(now_us(&session.worker.node.clock)) as f64
        }
        (Internal::Embed, [Value::Text(model), Value::Text(text)]) => {
            return deadline.guard(embed::embed(session, model, text)).await?;
        }
        (Internal::SetConfig, [name, value, is_local]) => {
            session.check_unrestricted("set_config()")?;
            return configure(session, name, value, is_local);
        }
        _ => return Err(Failure::internal("a function met arguments of other types")),
    };
    // A negative time and NaN become 0.
    let duration_ns = (microseconds * 1e3).clamp(0.0, SLEEP_NS_MAX) as u64;
    let runtime = &session.worker.runtime;
    deadline
        .guard(runtime.sleep_until(runtime.now_ns() + duration_ns))
        .await?;
    Ok(pseudo::void())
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
