//! Functions for monitoring: who blocks a session, and resetting the statistics of statements.

use nodedb_types::datatype::table::pseudo::{VOID, void};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Result, RoleId, Value};

use super::{Argument, Function, INT4, Kernel, Returns, arguments};
use crate::catalog::Sessions;

const INT8: Argument = Argument::Is(DataType::Int8);

fn reset_statements(values: &[Value], by: RoleId, sessions: &dyn Sessions) -> Result<Value> {
    let only = std::array::from_fn(|at| match values.get(at) {
        Some(Value::Int8(number)) => *number,
        _ => 0,
    });
    sessions.reset_statements(by, only).map(|()| void())
}

const fn statements_reset(arguments: &'static [Argument]) -> Function {
    Function::new(
        "pg_stat_statements_reset",
        arguments,
        Returns::Is(VOID),
        Kernel::Session(reset_statements),
        "discards the statistics of statements: of a role, a database and a query id, where 0 is any",
    )
}

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new(
        "pg_blocking_pids",
        &[INT4],
        Returns::Is(DataType::Array(Element::Int4)),
        Kernel::Session(
            |v, _, sessions| arguments!(v, Value::Int4(id) => Ok(sessions.blockers(*id).into())),
        ),
        "the sessions that keep a session from getting a lock",
    ),
    statements_reset(&[]),
    statements_reset(&[INT8]),
    statements_reset(&[INT8, INT8]),
    statements_reset(&[INT8, INT8, INT8]),
];
