//! Functions of `LISTEN` and `NOTIFY`.

use nodedb_types::datatype::table::pseudo::{VOID, void};
use nodedb_types::{DataType, Result, Value};

use super::{Function, Kernel, Returns, TEXT, array, stable};
use crate::catalog::Notifications;
use crate::catalog::environment::Environment;

/// The name of the function that returns the session's `LISTEN` channels as an array. `pg_listening_channels()` returns the
/// elements of that array.
pub const CHANNELS: &str = "ndb_listening_channels";

/// NULL counts as the empty string.
fn notify(values: &[Value], notifications: &dyn Notifications) -> Result<Value> {
    let text = |at: usize| match values.get(at) {
        Some(Value::Text(text)) => text.as_str(),
        _ => "",
    };
    notifications.notify(text(0), text(1))?;
    Ok(void())
}

fn channels(_: &[Value], environment: &Environment) -> Result<Value> {
    let process_id = environment.session.process_id;
    Ok(Value::from(environment.sessions.channels(process_id)))
}

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new(
        "pg_notify",
        &[TEXT, TEXT],
        Returns::Is(VOID),
        Kernel::Notify(notify),
        "sends a notification to a channel when the transaction commits",
    )
    .sees_null(),
    stable(
        CHANNELS,
        &[],
        array::TEXTS,
        channels,
        "the channels that the session listens to",
    ),
    stable(
        "pg_notification_queue_usage",
        &[],
        DataType::Float8,
        |_, e| Ok(Value::Float8(e.sessions.notification_queue_usage())),
        "the fraction of the notification queue that is in use",
    ),
];
