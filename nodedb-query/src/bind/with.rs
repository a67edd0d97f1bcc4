//! WITH in front of a statement, and the writes that it may have.
//!
//! Such a statement is bound in parts: the writes of its WITH clause in their order, then the statement itself.
//! They run one after the other at one snapshot, so none sees what another writes but by its RETURNING:
//! those rows are a relation ([`WrittenRows`]) that is there when the next part is planned.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use nodedb_sql::query::written_in;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::budget;
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast;

use super::from::{Cte, CteBody};
use super::name::fold_case;
use super::{Binder, Template};
use crate::catalog::{ResultColumn, VirtualTable};
use crate::expr::eval::arrow_failure;
use crate::plan::Command;
use crate::rel::VirtualRef;

/// A write of a WITH clause.
pub(super) struct Part {
    pub command: Command,
    pub template: Template,
    pub columns: Vec<ResultColumn>,
}

/// What a write of a WITH clause has returned.
struct WrittenRows {
    /// Its position among them.
    at: usize,
    columns: Vec<ResultColumn>,
    /// `None` while the write has not run.
    rows: Option<Vec<RecordBatch>>,
}

impl VirtualTable for WrittenRows {
    fn columns(&self) -> Vec<ResultColumn> {
        self.columns.clone()
    }

    fn rows(&self) -> Result<RecordBatch> {
        let Some(rows) = &self.rows else {
            return Err(Failure::internal("rows of a write that has not run"));
        };
        let Some(first) = rows.first() else {
            let column = |column: &ResultColumn| (column.name.clone(), column.data_type);
            let fields: Vec<(String, DataType)> = self.columns.iter().map(column).collect();
            return BatchBuilder::new(&fields).finish();
        };
        concat_batches(&first.schema(), rows).map_err(arrow_failure)
    }

    fn written_by(&self) -> Option<usize> {
        self.rows.is_none().then_some(self.at)
    }
}

/// The rows that a write has returned, for the parts behind it.
pub(super) fn written(at: usize, part: &Part, rows: Vec<RecordBatch>) -> Arc<dyn VirtualTable> {
    Arc::new(WrittenRows {
        at,
        columns: part.columns.clone(),
        rows: Some(rows),
    })
}

type BoundStatement = (Command, Template, Vec<ResultColumn>);

impl Binder<'_> {
    /// Binds a query that writes.
    pub(super) fn behind_with(&mut self, query: &ast::Query) -> Result<BoundStatement> {
        let mut parts = Vec::new();
        if let Some(with) = &query.with {
            self.with_parts(with, Some(&mut parts))?;
        }
        let (command, main, columns) = match written_in(query) {
            Some(statement) => self.write(statement)?,
            None if !query.locks.is_empty() => {
                let what = "locking rows in a statement whose WITH clause writes";
                return Err(Failure::unsupported(what));
            }
            None => {
                let mut plain = query.clone();
                plain.with = None;
                let bound = self.query(&plain)?;
                let (template, columns) = self.read_template(bound)?;
                (Command::Select, template, columns)
            }
        };
        self.check_unnamed(0)?;
        let template = match parts.is_empty() {
            true => main,
            false => Template::Parts(parts, Box::new(main)),
        };
        Ok((command, template, columns))
    }

    pub(super) fn write(&mut self, statement: &ast::Statement) -> Result<BoundStatement> {
        match statement {
            ast::Statement::Insert(insert) => self.insert(insert),
            ast::Statement::Update(update) => self.update(update),
            ast::Statement::Delete(delete) => self.delete(delete),
            ast::Statement::Merge(merge) => self.merge(merge),
            _ => Err(Failure::unsupported("this kind of statement")),
        }
    }

    /// Brings the CTEs of a WITH clause into scope; gives their number.
    pub(super) fn with(&mut self, with: &ast::With) -> Result<usize> {
        self.with_parts(with, None)
    }

    /// `parts`: gets the writes, where there may be any.
    fn with_parts(&mut self, with: &ast::With, mut parts: Option<&mut Vec<Part>>) -> Result<usize> {
        self.with_clauses += 1;
        let first = self.ctes.len();
        for table in &with.cte_tables {
            let name = fold_case(&table.alias.name);
            if self.ctes[first..].iter().any(|cte| cte.name == name) {
                let failure = Failure::new(
                    SqlState::DuplicateAlias,
                    format!("WITH query name \"{name}\" specified more than once"),
                );
                self.ctes.truncate(first);
                return Err(self.at(failure, table.alias.name.span));
            }
            let names = table.alias.columns.iter();
            let columns = names.map(|c| fold_case(&c.name)).collect();
            let body = match written_in(&table.query) {
                Some(statement) => {
                    let Some(parts) = &mut parts else {
                        self.ctes.truncate(first);
                        return Err(Failure::new(
                            SqlState::FeatureNotSupported,
                            "WITH clause containing a data-modifying statement must be at the top level",
                        ));
                    };
                    let part = self.part(statement, &table.query)?;
                    let columns = part.columns.clone();
                    parts.push(part);
                    CteBody::Written(parts.len() - 1, columns)
                }
                None if with.recursive => CteBody::Recursive(Arc::new((*table.query).clone())),
                None => CteBody::Query(Arc::new((*table.query).clone())),
            };
            budget::spend(self.ctes.len());
            self.ctes.push(Cte {
                // What writes is bound already.
                named: matches!(body, CteBody::Written(..)),
                name,
                columns,
                body,
                // Under RECURSIVE a query sees the whole list, itself included.
                visible: match with.recursive {
                    true => first + with.cte_tables.len(),
                    false => self.ctes.len(),
                },
                scopes: self.scopes.len(),
            });
        }
        Ok(with.cte_tables.len())
    }

    fn part(&mut self, statement: &ast::Statement, query: &ast::Query) -> Result<Part> {
        if matches!(statement, ast::Statement::Merge(_)) {
            let what = "MERGE not supported in WITH query";
            return Err(Failure::new(SqlState::FeatureNotSupported, what));
        }
        let before = self.ctes.len();
        if let Some(with) = &query.with {
            self.with(with)?;
        }
        let bound = self.write(statement);
        let checked = self.check_unnamed(before);
        self.ctes.truncate(before);
        let (command, template, columns) = bound?;
        checked?;
        Ok(Part {
            command,
            template,
            columns,
        })
    }

    /// The relation that a write of a WITH clause gives.
    pub(super) fn written_rows(
        &self,
        name: &str,
        at: usize,
        columns: &[ResultColumn],
    ) -> Result<VirtualRef> {
        if columns.is_empty() {
            let message = format!("WITH query \"{name}\" does not have a RETURNING clause");
            return Err(Failure::new(SqlState::FeatureNotSupported, message));
        }
        let rows = WrittenRows {
            at,
            columns: columns.to_vec(),
            rows: None,
        };
        Ok(VirtualRef {
            name: name.to_owned(),
            table: Arc::new(rows),
        })
    }
}
