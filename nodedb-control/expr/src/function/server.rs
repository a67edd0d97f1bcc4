//! Functions that tell about the server and the session's connection to it.

use std::net::SocketAddr;

use nodedb_types::datatype::table::counter::PG_LSN;
use nodedb_types::datatype::table::network::INET;
use nodedb_types::value::Element;
use nodedb_types::{DataType, Result, Value};

use super::{Argument, Function, INT4, Kernel, Returns, TEXT_TYPE, row, stable};
use crate::catalog::Connection;
use crate::catalog::environment::Environment;

fn connection(environment: &Environment) -> Option<Connection> {
    environment
        .sessions
        .connection(environment.session.process_id)
}

fn address(of: Option<SocketAddr>) -> Result<Value> {
    of.map_or(Ok(Value::Null), |of| {
        nodedb_types::text::parse(&of.ip().to_canonical().to_string(), &INET)
    })
}

fn port(of: Option<SocketAddr>) -> Result<Value> {
    Ok(of.map(|of| i32::from(of.port())).into())
}

fn started(_: &[Value], environment: &Environment) -> Result<Value> {
    Ok(Value::TimestampTz(environment.sessions.started_us()))
}

fn wal_position(_: &[Value], environment: &Environment) -> Result<Value> {
    Ok(Value::Int8(
        environment.sessions.current_lsn().cast_signed(),
    ))
}

const WAL_POSITION: &str = "the position after all commits so far, which advances with time";
const I: DataType = DataType::Int4;

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    stable("inet_client_addr", &[], INET, |_, e| address(connection(e).and_then(|own| own.client)), "the client's address"),
    stable("inet_client_port", &[], I, |_, e| port(connection(e).and_then(|own| own.client)), "the client's port"),
    stable("inet_server_addr", &[], INET, |_, e| address(connection(e).and_then(|own| own.server)), "the address to which the client has connected"),
    stable("inet_server_port", &[], I, |_, e| port(connection(e).and_then(|own| own.server)), "the port to which the client has connected"),
    stable("current_query", &[], TEXT_TYPE, |_, e| Ok(connection(e).map(|own| own.statement.to_string()).into()), "the statement that the client has sent"),
    stable("pg_postmaster_start_time", &[], DataType::TimestampTz, started, "when the node began to serve"),
    stable("pg_conf_load_time", &[], DataType::TimestampTz, |_, e| Ok(Value::TimestampTz(e.sessions.configured_us())), "when the node last read its configuration"),
    Function::new("pg_reload_conf", &[], Returns::Is(DataType::Bool), Kernel::Session(|_, by, node| node.reload(by).map(Value::Bool)), "reads the configuration file and the certificates again, as SIGHUP does"),
    stable("pg_current_wal_lsn", &[], PG_LSN, wal_position, WAL_POSITION),
    stable("pg_current_wal_flush_lsn", &[], PG_LSN, wal_position, WAL_POSITION),
    stable("pg_current_wal_insert_lsn", &[], PG_LSN, wal_position, WAL_POSITION),
    row("pg_last_wal_receive_lsn", &[], PG_LSN, |_| Ok(Value::Null), "NULL, as on a server that is not in recovery"),
    row("pg_last_wal_replay_lsn", &[], PG_LSN, |_| Ok(Value::Null), "NULL, as on a server that is not in recovery"),
    row("pg_is_wal_replay_paused", &[], DataType::Bool, |_| Ok(false.into()), "false: a follower never pauses"),
    row("pg_jit_available", &[], DataType::Bool, |_| Ok(false.into()), "false: queries are not compiled to machine code"),
    row("pg_column_compression", &[Argument::Any], TEXT_TYPE, |_| Ok(Value::Null), "NULL: values are not compressed one by one"),
    row("pg_safe_snapshot_blocking_pids", &[INT4], DataType::Array(Element::Int4), |_| Ok(Vec::<i32>::new().into()), "an empty array: no session waits for a safe snapshot"),
];
