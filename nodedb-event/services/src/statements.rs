//! Passes the statements and functions of the services from a session to their modules.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_control::session::Session;
use nodedb_control::session::execution::Execution;
use nodedb_control::session::services::{self, Services};
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::routine::EventFunction;
use nodedb_query::plans::Prepared;
use nodedb_sql::parse::Statement;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::transaction::Command;
use nodedb_transaction::transaction::routine_calls::{Invocation, Returned};
use nodedb_types::{DataType, Failure, Result, Value};

use crate::supervisor::statement as consumer;
use crate::{functions, stream, topic};

/// Registers the SQL statements and functions that `nodedb-services` implements, for all sessions of this process. Call
/// it before the first session starts. Further calls do nothing.
pub fn register() {
    services::register(&All);
}

struct All;

impl Services for All {
    fn parameters(
        &self,
        statement: &Statement,
        hints: &[Option<DataType>],
    ) -> Result<Vec<DataType>> {
        match statement {
            Statement::ReadStream(read) => stream::parameters(read, hints),
            _ => Ok(Vec::new()),
        }
    }

    fn columns(&self, statement: &Statement) -> Result<Option<Arc<[ResultColumn]>>> {
        match statement {
            Statement::ReadStream(read) => stream::columns(read).map(Some),
            Statement::Consumer(statement) => Ok(consumer::columns(statement)),
            _ => Ok(None),
        }
    }

    fn run<'a>(
        &self,
        session: &'a mut Session,
        prepared: &'a Prepared,
        parameters: &'a Arc<[Value]>,
        deadline: Deadline,
    ) -> LocalBoxFuture<'a, Result<Execution>> {
        Box::pin(async move {
            match &prepared.parsed.statement {
                Statement::ReadStream(read) => {
                    stream::read(session, read, parameters, deadline).await
                }
                Statement::Publish(publish) => {
                    topic::run_publish(session, prepared, publish, parameters, &deadline).await
                }
                Statement::Consumer(statement) => {
                    consumer::run_consumer_statement(session, statement, &deadline).await
                }
                _ => Err(Failure::internal("a statement of no service")),
            }
        })
    }

    fn call<'a>(
        &self,
        session: &'a mut Session,
        function: EventFunction,
        call: &'a Invocation,
        reading: Option<Command>,
        deadline: &'a Deadline,
    ) -> LocalBoxFuture<'a, Result<Returned>> {
        Box::pin(functions::run_event_function(
            session, function, call, reading, deadline,
        ))
    }
}
