//! Runs statements that the server builds from templates (law Q2).

use std::sync::Arc;

use nodedb_sql::build::Sql;
use nodedb_sql::parse::Statement;
use nodedb_types::{Failure, Result, Value};
use sqlparser::ast;

use super::Session;
use super::execution::Execution;

impl Session {
    /// Prepares and runs a built statement. Its parameters take the types of their values.
    pub async fn run_built(&mut self, statement: &Sql, parameters: &[Value]) -> Result<Execution> {
        let types: Vec<_> = parameters.iter().map(Value::data_type_hint).collect();
        let prepared = self
            .prepare(&Arc::new(statement.statement()?), &types)
            .await?;
        self.run(&prepared, &parameters.into()).await
    }
}

/// The tree of a built query or write, for the binder.
pub(super) fn tree(statement: &Sql) -> Result<ast::Statement> {
    match statement.statement()?.statement {
        Statement::Sql(tree) => Ok(*tree),
        _ => Err(Failure::internal("a template is not a query or a write")),
    }
}
