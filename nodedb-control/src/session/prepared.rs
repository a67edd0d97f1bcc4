//! Named prepared statements: `PREPARE`, `EXECUTE` and `DEALLOCATE`.
//!
//! As in PostgreSQL, SQL and the extended query protocol share these names. So a Bind message can use the statement of a
//! `PREPARE`, and `EXECUTE` that of a Parse message.

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::budget::account::Charge;
use nodedb_ddl::table::create::declared;
use nodedb_expr::catalog::ResultColumn;
use nodedb_query::plans::{Kind, Prepared};
use nodedb_sql::build::Sql;
use nodedb_sql::name::fold;
use nodedb_sql::parse::{self, Parsed, Statement};
use nodedb_sql::sql;
use nodedb_sql::statement::cursor::PreparedStatement;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::listed::{Details, Listing};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{Failure, Result, SqlState, Value};
use sqlparser::ast::{self, Ident};

use super::Session;
use super::execution::{Execution, Tag};
use super::kept::KeptStatement;
use super::utility::explain_columns;

/// A statement that `PREPARE` or a Parse message has given a name.
pub struct NamedStatement {
    /// `None` if the text of the Parse message was blank.
    pub statement: Option<KeptStatement>,
    /// The parameter type OIDs in the Parse message. Empty for `PREPARE`.
    pub declared: Vec<u32>,
    pub listing: Listing,
    _memory: Charge,
}

fn no_statement(name: &str) -> Failure {
    let message = format!("prepared statement \"{name}\" does not exist");
    Failure::new(SqlState::InvalidStatementName, message)
}

impl Session {
    /// Returns the prepared statement of this name. Fails with 26000 if there is none.
    pub fn named_statement(&self, name: &str) -> Result<&NamedStatement> {
        let found = self.named.statements.get(name);
        found.ok_or_else(|| no_statement(name))
    }

    /// Checks that a new prepared statement can get this name. Fails with 42P05 if the name is taken, and with 54000 if the
    /// session has too many.
    pub fn check_statement_name(&self, name: &str) -> Result<()> {
        if self.named.statements.contains_key(name) {
            let message = format!("prepared statement \"{name}\" already exists");
            return Err(Failure::new(SqlState::DuplicatePreparedStatement, message));
        }
        self.named.check_room()
    }

    /// Stores a prepared statement under a name that [`Session::check_statement_name`] has accepted. `prepared` is `None` for
    /// a blank `text`. `declared` are the client's parameter type OIDs. Fails with 53200 if the statement does not fit.
    pub fn name_statement(
        &mut self,
        name: String,
        text: &str,
        prepared: Option<Rc<Prepared>>,
        declared: Vec<u32>,
        details: Details,
    ) -> Result<()> {
        let head = match &details {
            Details::Statement {
                head: Some(head), ..
            } => head.len(),
            _ => 0,
        };
        let more = name.len() + head + size_of_val(&declared[..]);
        let (statement, _memory) = match prepared {
            Some(prepared) => {
                let (statement, memory) = self.keep_statement(text, prepared, more)?;
                (Some(statement), memory)
            }
            None => (None, self.keep(more)?),
        };
        let text = statement.as_ref().map(KeptStatement::text);
        let named = NamedStatement {
            listing: self.list_object(&name, text.unwrap_or_default(), details),
            statement,
            declared,
            _memory,
        };
        self.named.statements.insert(name, named);
        Ok(())
    }

    /// Removes a prepared statement. Returns whether there was one of this name.
    pub fn close_statement(&mut self, name: &str) -> bool {
        self.named.statements.remove(name).is_some()
    }

    /// Returns the statement that an `EXECUTE` names.
    pub(super) fn executable(&self, name: &Ident) -> Result<&KeptStatement> {
        let statement = self.named_statement(&fold(name)?)?.statement.as_ref();
        statement.ok_or_else(|| Failure::unsupported("EXECUTE of an empty statement"))
    }

    /// Returns the result columns of an `EXECUTE`. `None` for `PREPARE`, `DEALLOCATE` and statements without rows.
    pub(super) fn prepared_columns(
        &self,
        statement: &PreparedStatement,
    ) -> Result<Option<Arc<[ResultColumn]>>> {
        match statement {
            PreparedStatement::Prepare { .. } | PreparedStatement::Deallocate { .. } => Ok(None),
            PreparedStatement::Execute {
                explain: Some(options),
                ..
            } => Ok(Some(explain_columns(options.format))),
            PreparedStatement::Execute { name, .. } => Ok(self.executable(name)?.columns()),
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
                self.check_statement_name(&name)?;
                let catalog = self.catalog();
                let hint = |t| {
                    declared(t, &catalog)?
                        .without_domain("a parameter")
                        // PostgreSQL ignores the length and the precision in the type of a parameter.
                        .map(|of| Some(of.without_modifier().named_form()))
                };
                let hints = types.iter().map(hint);
                let hints = hints.collect::<Result<Vec<_>>>()?;
                let (whole, text) = (text.trim_ascii_end(), parse::behind(text, "as")?);
                let head = whole.strip_suffix(text).unwrap_or_default();
                let parsed = Parsed::new(text, statement.clone());
                let prepared = self.prepare(&Arc::new(parsed), &hints).await?;
                if !matches!(prepared.kind, Kind::Bound(_)) {
                    return Err(Failure::unsupported("PREPARE of this kind of statement"));
                }

                let details = Details::Statement {
                    parameters: prepared.parameter_oids(),
                    head: Some(head.to_owned()),
                };
                self.name_statement(name, text, Some(prepared), Vec::new(), details)?;
                Ok(Execution::done(Tag::Plain("PREPARE")))
            }
            PreparedStatement::Deallocate { name: None } => {
                self.named.statements.clear();
                Ok(Execution::done(Tag::Plain("DEALLOCATE ALL")))
            }
            PreparedStatement::Deallocate { name: Some(name) } => {
                let name = fold(name)?;
                if self.close_statement(&name) {
                    Ok(Execution::done(Tag::Plain("DEALLOCATE")))
                } else {
                    Err(no_statement(&name))
                }
            }
            PreparedStatement::Execute {
                name,
                arguments,
                explain,
            } => {
                self.named_statement(&fold(name)?)?.listing.count_run();
                let mut prepared = self.restore(self.executable(name)?).await?;
                // A Parse message can prepare any statement, also an `EXECUTE` of this one.
                let Statement::Sql(statement) = &prepared.parsed.statement else {
                    return Err(Failure::unsupported("EXECUTE of this kind of statement"));
                };
                if let Some(options) = *explain {
                    let statement = statement.clone();
                    let parsed =
                        Arc::new(Parsed::new(text, Statement::Explain { options, statement }));
                    prepared = self.prepare(&parsed, &prepared.hints).await?;
                }
                let arguments = self.prepare_arguments(name, &prepared, arguments).await?;
                let has_effects = arguments.as_ref().is_some_and(|own| own.acts())
                    || super::temporary::watches_commits(self) && prepared.writes_rows();
                let execute = async |session: &mut Session| {
                    let values = session.arguments(arguments, deadline).await?;
                    session
                        .run_counted(&prepared, &values, deadline.clone())
                        .await
                };
                self.atomically(has_effects, deadline, execute).await
            }
        }
    }

    /// Prepares the query that computes the arguments of an `EXECUTE`, as the statement takes them. `None` without any.
    pub(super) async fn prepare_arguments(
        &self,
        name: &Ident,
        prepared: &Prepared,
        arguments: &[ast::Expr],
    ) -> Result<Option<Rc<Prepared>>> {
        let (wanted, given) = (prepared.parameters.len(), arguments.len());
        if wanted != given {
            let name = fold(name)?;
            let message = format!("wrong number of parameters for prepared statement \"{name}\"");
            return Err(Failure::new(SqlState::SyntaxError, message)
                .with_detail(format!("Expected {wanted} parameters but got {given}.")));
        }
        if arguments.is_empty() {
            return Ok(None);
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
        self.prepare(&Arc::new(query.statement()?), &[])
            .await
            .map(Some)
    }

    /// Runs the query of [`Session::prepare_arguments`].
    pub(super) async fn arguments(
        &mut self,
        query: Option<Rc<Prepared>>,
        deadline: &Deadline,
    ) -> Result<Arc<[Value]>> {
        let Some(query) = query else {
            return Ok(Arc::default());
        };
        let none = Arc::default();
        let run = self.run_counted(&query, &none, deadline.clone());
        let rows = run.await?.collect().await?;
        let row = rows.first().filter(|row| row.num_rows() == 1);
        let row: &RecordBatch = row.ok_or_else(|| Failure::internal("values without a row"))?;
        let columns = query
            .columns
            .as_deref()
            .unwrap_or_default()
            .iter()
            .enumerate();
        let values = columns.map(|(at, column)| value_at(row.column(at), 0, &column.data_type));
        Ok(values.collect::<Result<Vec<_>>>()?.into())
    }
}
