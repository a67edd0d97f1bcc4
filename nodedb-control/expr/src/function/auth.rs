//! `auth.uid()` and `auth.jwt()`: the claims of the session's end user.
//!
//! They are stable calls, which are folded for each execution. So all subjects share a plan, and indexes answer conditions on
//! them.

use nodedb_types::{DataType, Value, json};

use super::{Function, TEXT_TYPE, stable};

fn text(value: Option<&str>) -> Value {
    value.map_or(Value::Null, |text| Value::Text(text.to_owned()))
}

pub static UID: Function = stable(
    "auth.uid",
    &[],
    TEXT_TYPE,
    |_, e| Ok(text(e.session.end_user.uid.as_deref())),
    "the subject of the end user",
);

pub static JWT: Function = stable(
    "auth.jwt",
    &[],
    DataType::Jsonb,
    |_, e| match e.session.end_user.claims.as_deref() {
        None | Some("") => Ok(Value::Null),
        Some(claims) => json::canonical(claims).map(Value::Jsonb),
    },
    "the claims of the end user",
);

/// The internal function that stands for `current_setting('request.jwt.claims')` in a restricted session.
pub static CLAIMS: Function = stable(
    "auth.claims",
    &[],
    TEXT_TYPE,
    |_, e| Ok(text(e.session.end_user.claims.as_deref())),
    "",
);
