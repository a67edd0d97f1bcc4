//! System information functions, and helpers of catalog queries.

use nodedb_types::datatype::table::identifier::REGTYPE;
use nodedb_types::datatype::table::string::NAME;
use nodedb_types::{DataType, Failure, Result, RoleId, SqlState, Value};

use super::{
    Argument, Function, INT4, INT8, Kernel, Returns, TEXT, TEXT_TYPE, TEXTS, arguments, row, stable,
};
use crate::catalog::{Sessions, Signal};

const fn signal(
    name: &'static str,
    kernel: fn(&[Value], RoleId, &dyn Sessions) -> Result<Value>,
    summary: &'static str,
) -> Function {
    let returns = Returns::Is(DataType::Bool);
    Function::new(name, &[INT4], returns, Kernel::Session(kernel), summary)
}

fn process(values: &[Value]) -> Result<i32> {
    arguments!(values, Value::Int4(process_id) => Ok(*process_id))
}

fn text(s: impl Into<String>) -> Result<Value> {
    Ok(Value::Text(s.into()))
}

fn current_setting(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Text(name), Value::Bool(missing_ok), Value::Array(all) => {
        let all = all.items()?;
        let mut pairs = all.as_chunks().0.iter();
        let is_meant = |known: &Value| {
            matches!(known, Value::Text(known) if known.eq_ignore_ascii_case(name))
        };
        match pairs.find(|[known, _]| is_meant(known)) {
            Some([_, value]) => Ok(value.clone()),
            None if *missing_ok => Ok(Value::Null),
            None => Err(Failure::new(
                SqlState::UndefinedObject,
                format!("unrecognized configuration parameter \"{name}\""),
            )),
        }
    })
}

const T: DataType = TEXT_TYPE;
const B: DataType = DataType::Bool;

pub(super) static FUNCTIONS: &[Function] = &[
    stable(
        "version",
        &[],
        T,
        |_, e| text(format!("PostgreSQL {}", e.session.server_version)),
        "the server's version",
    ),
    stable(
        "current_database", &[], NAME,
        |_, e| text(e.session.database.clone()),
        "the database",
    ),
    stable(
        "current_catalog", &[], NAME,
        |_, e| text(e.session.database.clone()),
        "the database",
    ),
    stable(
        "current_user", &[], NAME,
        |_, e| text(e.session.user.clone()),
        "the user",
    ),
    stable(
        "session_user", &[], NAME,
        |_, e| text(e.session.session_user.clone()),
        "the role that has logged in",
    ),
    stable(
        "user", &[], NAME,
        |_, e| text(e.session.user.clone()),
        "the user",
    ),
    stable(
        "current_role", &[], NAME,
        |_, e| text(e.session.user.clone()),
        "the user",
    ),
    stable(
        "pg_trigger_depth",
        &[],
        DataType::Int4,
        |_, e| Ok(Value::Int4(e.trigger_depth as i32)),
        "the number of triggers that are running",
    ),
    stable(
        "pg_backend_pid",
        &[],
        DataType::Int4,
        |_, e| Ok(Value::Int4(e.session.process_id)),
        "the session's number",
    ),
    signal(
        "pg_cancel_backend",
        |p, by, s| s.signal(by, process(p)?, Signal::Cancel).map(Value::Bool),
        "ends what a session runs, 57014 there",
    ),
    signal(
        "pg_terminate_backend",
        |p, by, s| {
            s.signal(by, process(p)?, Signal::Terminate)
                .map(Value::Bool)
        },
        "ends a session, 57P01 there",
    ),
    row(
        "current_schema", &[], NAME,
        |_| text("public"),
        "the schema that names are looked up in",
    ),
    row(
        "current_schemas",
        &[Argument::Is(B)],
        super::array::TEXTS,
        |v| arguments!(v, Value::Bool(implicit) => Ok(Value::from(if *implicit { vec!["pg_catalog", "public"] } else { vec!["public"] }))),
        "the schemas that names are looked up in",
    ),
    row("pg_typeof", &[Argument::Any], REGTYPE, |v| arguments!(v, value => Ok(Value::Int8(value.data_type_hint().map_or(705, |of| of.oid().into())))),
        "the type of a value",
    )
    .sees_null(),
    // The binder adds the settings, as an array of names and values.
    row(
        "current_setting",
        &[TEXT, Argument::Is(B), TEXTS],
        T,
        current_setting,
        "a setting of the session",
    ),
    row(
        "getdatabaseencoding", &[], NAME,
        |_| text("UTF8"),
        "the encoding of the database",
    ),
    // The binder answers it.
    row(
        "pg_is_in_recovery",
        &[],
        B,
        |_| Ok(Value::Bool(false)),
        "the session runs on a follower",
    ),
    row(
        "row_count",
        &[INT8],
        DataType::Int8,
        |v| row_count(v, SqlState::InvalidRowCount, "LIMIT"),
        "the number itself; negative ones are refused",
    ),
    row(
        "row_offset",
        &[INT8],
        DataType::Int8,
        |v| row_count(v, SqlState::InvalidRowOffset, "OFFSET"),
        "the number itself; negative ones are refused",
    ),
];

/// What a computed LIMIT or OFFSET counts by.
fn row_count(values: &[Value], state: SqlState, what: &str) -> Result<Value> {
    arguments!(values, Value::Int8(n) => match *n {
        0.. => Ok(Value::Int8(*n)),
        _ => Err(Failure::new(state, format!("{what} must not be negative"))),
    })
}
