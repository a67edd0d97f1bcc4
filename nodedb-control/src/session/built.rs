//! Runs statements that the server builds from templates (law Q2).

use std::sync::Arc;

use nodedb_sql::build::Sql;
use nodedb_types::{Result, Value};

use super::Session;
use super::execution::Execution;

impl Session {
    /// Prepares and runs a statement that the server has built from a template. Parameter types are inferred from the
    /// values.
    pub async fn run_built(&mut self, statement: &Sql, parameters: &[Value]) -> Result<Execution> {
        let types: Vec<_> = parameters.iter().map(Value::data_type_hint).collect();
        let prepared = self
            .prepare(&Arc::new(statement.statement()?), &types)
            .await?;
        self.run(&prepared, &parameters.into()).await
    }
}
