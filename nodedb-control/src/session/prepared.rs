//! `PREPARE`, `EXECUTE` and `DEALLOCATE` in SQL.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::account::Charge;
use nodedb_expr::catalog::{CatalogType, ResultColumn};
use nodedb_query::plans::{Kind, Prepared};
use nodedb_sql::build::Sql;
use nodedb_sql::name::fold;
use nodedb_sql::parse::{self, Parsed};
use nodedb_sql::sql;
use nodedb_sql::statement::cursor::PreparedStatement;
use nodedb_types::arrow_map::value_at;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, Ident};

use super::Session;
use super::execution::{Execution, Tag};
use super::kept::KeptStatement;
use crate::ddl::table::create::declared;
use crate::node::cancel::Deadline;
use crate::node::listed::{Details, Listing};

/// A statement that was prepared with the SQL command `PREPARE`.
pub(super) struct NamedStatement {
    pub statement: KeptStatement,
    listing: Listing,
    _memory: Charge,
}

fn no_statement(name: &str) -> Failure {
    let message = format!("prepared statement \"{name}\" does not exist");
    Failure::new(SqlState::InvalidStatementName, message)
}

/// PostgreSQL ignores the length and the precision in the type of a parameter.
fn unbounded(declared: DataType, shown: Option<CatalogType>) -> DataType {
    match declared {
        DataType::Text(length) if length.is_some() || shown == Some(CatalogType::Varchar) => {
            nodedb_query::VARCHAR_PARAMETER
        }
        DataType::Numeric(_) => DataType::Numeric(None),
        other => other,
    }
}

impl Session {
    /// Whether the SQL command `PREPARE` has created a statement of this name.
    pub fn has_statement(&self, name: &str) -> bool {
        self.named.statements.contains_key(name)
    }

    pub(super) fn named_statement(&self, name: &Ident) -> Result<&NamedStatement> {
        let name = fold(name)?;
        let found = self.named.statements.get(&name);
        found.ok_or_else(|| no_statement(&name))
    }

    /// Returns the result columns of an `EXECUTE`. `None` for `PREPARE`, `DEALLOCATE` and statements without rows.
    pub(super) fn prepared_columns(
        &self,
        statement: &PreparedStatement,
    ) -> Result<Option<Arc<[ResultColumn]>>> {
        match statement {
            PreparedStatement::Prepare { .. } | PreparedStatement::Deallocate { .. } => Ok(None),
            PreparedStatement::Execute { name, .. } => {
                Ok(self.named_statement(name)?.statement.columns())
            }
        }
    }

    /// Runs `PREPARE`, `EXECUTE` or `DEALLOCATE`. `text` is the SQL text of the statement.
    pub(super) async fn run_prepared(
        &mut self,
        text: &str,
        statement: &PreparedStatement,
        deadline: &Deadline,
    ) -> Result<Execution> {
        match statement {
            PreparedStatement::Prepare {
                name,
                types,
                statement,
            } => {
                let name = fold(name)?;
                if self.has_statement(&name) {
                    let message = format!("prepared statement \"{name}\" already exists");
                    return Err(Failure::new(SqlState::DuplicatePreparedStatement, message));
                }
                self.named.check_room()?;
                let catalog = self.catalog();
                let hint = |t| {
                    declared(t, &catalog)?
                        .without_domain("a parameter")
                        .map(|of| Some(unbounded(of, nodedb_expr::type_name::catalog_type(t))))
                };
                let hints = types.iter().map(hint);
                let hints = hints.collect::<Result<Vec<_>>>()?;
                let (whole, text) = (text.trim_end(), parse::behind(text, "as")?);
                let head = whole.strip_suffix(text).unwrap_or_default();
                let parsed = Parsed::new(text, statement.clone());
                let prepared = self.prepare(&Arc::new(parsed), &hints).await?;
                if !matches!(prepared.kind, Kind::Bound(_)) {
                    return Err(Failure::unsupported("PREPARE of this kind of statement"));
                }
                let oid = |(at, of): (usize, &DataType)| {
                    prepared
                        .parameter_shown(at)
                        .map_or(of.oid(), |shown| shown.oid())
                };
                let details = Details::Statement {
                    parameters: prepared.parameters.iter().enumerate().map(oid).collect(),
                    head: Some(head.to_owned()),
                };
                let (statement, _memory) =
                    self.keep_statement(text, prepared, name.len() + head.len())?;
                let kept = NamedStatement {
                    listing: self.list_object(&name, statement.text(), details),
                    statement,
                    _memory,
                };
                self.named.statements.insert(name, kept);
                Ok(Execution::done(Tag::Plain("PREPARE")))
            }
            // A listener that keeps statements by name has forgotten its own by now.
            PreparedStatement::Deallocate { name } => {
                match name {
                    None => self.named.statements.clear(),
                    Some(name) => drop(self.named.statements.remove(&fold(name)?)),
                }
                let tag = if name.is_some() {
                    "DEALLOCATE"
                } else {
                    "DEALLOCATE ALL"
                };
                Ok(Execution::done(Tag::Plain(tag)))
            }
            PreparedStatement::Execute { name, arguments } => {
                let named = self.named_statement(name)?;
                named.listing.count_run();
                let prepared = self.restore(&named.statement).await?;
                let (wanted, given) = (prepared.parameters.len(), arguments.len());
                if wanted != given {
                    let message = format!(
                        "wrong number of parameters for prepared statement \"{}\"",
                        fold(name)?
                    );
                    return Err(Failure::new(SqlState::SyntaxError, message)
                        .with_detail(format!("Expected {wanted} parameters but got {given}.")));
                }
                let values = self.arguments(&prepared, arguments, deadline).await?;
                let run = self.run_counted(&prepared, &values, deadline.clone());
                Box::pin(run).await
            }
        }
    }

    /// The values of an EXECUTE, as the statement takes them.
    async fn arguments(
        &mut self,
        prepared: &Prepared,
        arguments: &[ast::Expr],
        deadline: &Deadline,
    ) -> Result<Arc<[Value]>> {
        if arguments.is_empty() {
            return Ok(Arc::default());
        }
        let types = prepared.parameters.iter();
        let types: Vec<_> = types.map(|of| self.present_type(*of)).collect();
        let cast = |(argument, to)| {
            sql!(
                "CAST({} AS {})",
                Sql::expression(argument),
                Sql::data_type(to)
            )
        };
        let query = sql!(
            "SELECT {}",
            Sql::list(arguments.iter().zip(&types).map(cast))
        );
        let query = self.prepare(&Arc::new(query.statement()?), &[]).await?;
        let none = Arc::default();
        let run = Box::pin(self.run_counted(&query, &none, deadline.clone()));
        let rows = run.await?.collect().await?;
        let row = rows.first().filter(|row| row.num_rows() == 1);
        let row: &RecordBatch = row.ok_or_else(|| Failure::internal("values without a row"))?;
        let values = types.iter().enumerate();
        let values = values.map(|(at, data_type)| value_at(row.column(at), 0, data_type));
        Ok(values.collect::<Result<Vec<_>>>()?.into())
    }
}
