//! Binds the conditions on written rows that a query checks ([`CheckQuery`]).

use std::sync::Arc;

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{ColumnId, Query, Rel, Scan};
use nodedb_planner::plan::row_checks::RowCheck;
use nodedb_planner::plan::{CheckQuery, Checked, Violation};
use nodedb_types::{DataType, Failure, Result, Value};

use super::target::Target;
use crate::bind::state::Statement;

/// The conditions on written rows that must be checked by a separate query. Each is stored with the kind of rows that it
/// applies to, and the violation to report.
#[derive(Clone, Default)]
pub(super) struct Conditions(Vec<(Checked, Violation, Expr)>);

/// Whether a condition needs more than the row and the evaluator.
fn needs_query(condition: &Expr) -> bool {
    condition.has_subquery() || condition.calls_routine()
}

impl Conditions {
    /// Decides how to run the row policy checks `policies` on the written rows that `rows` selects. Returns the checks that
    /// the caller must evaluate on each row.
    ///
    /// If any check has a subquery or calls a routine, all of them move into `self` to run as a query. The result is then
    /// just the constant `true`.
    pub fn take_policies(&mut self, rows: Checked, policies: Vec<RowCheck>) -> Vec<RowCheck> {
        if !policies.iter().any(|(_, e)| needs_query(e)) {
            return policies;
        }
        let policies = policies.into_iter();
        let checks = policies.map(|(name, e)| (rows, Violation::Policy(name), e));
        self.0.extend(checks);
        vec![(None, Expr::bool(true))]
    }

    /// Decides how to check `allowed`, the row policy condition for the existing rows that an upsert changes.
    ///
    /// If it has a subquery or calls a routine, it must run as a query: it is added to `self`, and `None` is returned.
    /// Otherwise it is returned, and the caller must evaluate it on each row.
    pub fn take_allowed(&mut self, allowed: Expr) -> Option<Expr> {
        if !needs_query(&allowed) {
            return Some(allowed);
        }
        self.add_allowed(allowed);
        None
    }

    /// Makes a query check `allowed`, the row policy condition for the existing rows that an upsert changes.
    pub fn add_allowed(&mut self, allowed: Expr) {
        self.0
            .push((Checked::Conflicting, Violation::Hidden, allowed));
    }

    /// Makes a query check the conditions of views on the existing rows that an upsert changes. Call it after
    /// [`Conditions::add_allowed`], because each condition may only see the rows that have passed the earlier ones.
    pub fn add_barriers(&mut self, barriers: Vec<(Violation, Expr)>) -> Result<()> {
        for (violation, e) in barriers {
            // A subquery can be evaluated for rows that do not reach it.
            if e.has_subquery()
                && self
                    .0
                    .iter()
                    .any(|(rows, ..)| *rows == Checked::Conflicting)
            {
                return Err(Failure::unsupported(
                    "ON CONFLICT DO UPDATE through a view that has a subquery, if a policy or another view hides rows too",
                ));
            }
            self.0.push((Checked::Conflicting, violation, e));
        }
        Ok(())
    }

    /// Returns a copy of an `UPDATE`'s row checks for the rows that it moves to another partition. A move is an insert
    /// there, so each check in the copy applies to inserted rows.
    pub fn of_moved_rows(&self) -> Conditions {
        let all = self.0.iter().cloned();
        Conditions(
            all.map(|(_, violation, e)| (Checked::Inserted, violation, e))
                .collect(),
        )
    }

    pub fn add_check_options(&mut self, rows: Checked, target: &Target) {
        let checks = target.check_options().into_iter();
        self.0.extend(checks.map(|(view, e)| (rows, view, e)));
    }
}

/// Returns the rows of an `INSERT` that check options apply to. A row that an end user may not write must not meet the keys
/// and the locks of hidden rows (S1).
pub(super) fn inserted_rows(is_restricted: bool) -> Checked {
    if is_restricted {
        Checked::Proposed
    } else {
        Checked::Inserted
    }
}

/// Builds one check query for each kind of written row that has conditions.
pub(super) fn check_queries(
    statement: &mut Statement,
    scan: &Scan,
    conditions: Conditions,
) -> Result<Option<Arc<[CheckQuery]>>> {
    let (mut queries, mut rest) = (Vec::new(), conditions.0);
    while let Some(&(rows, ..)) = rest.first() {
        let own = rest.extract_if(.., |(of, ..)| *of == rows);
        let (violations, conditions) = own.map(|(_, violation, e)| (violation, e)).unzip();
        queries.push(CheckQuery {
            rows,
            query: check_query(statement, scan, conditions)?,
            violations,
        });
    }
    Ok((!queries.is_empty()).then(|| queries.into()))
}

/// A row for which a condition is not true, with the position of the first such condition in its last column.
fn check_query(statement: &mut Statement, scan: &Scan, conditions: Vec<Expr>) -> Result<Query> {
    let mut read = conditions.iter().flat_map(Expr::columns);
    if read.any(|(id, _)| scan.position(id).is_none()) {
        let what = "a text search in a condition that written rows must satisfy";
        return Err(Failure::unsupported(what));
    }
    let branch = |(condition, at): (Expr, i32)| {
        let holds = Expr::Coalesce(vec![condition, Expr::bool(false)], DataType::Bool);
        let position = Expr::Constant(Value::Int4(at), DataType::Int4);
        (holds.negate(), position)
    };
    let first_failed = Expr::Case {
        branches: conditions.into_iter().zip(0..).map(branch).collect(),
        otherwise: Box::new(Expr::Constant(Value::Null, DataType::Int4)),
        data_type: DataType::Int4,
    };
    let row = Rel::Scan(scan.clone()).columns();
    let (failed, own) = (statement.column_id(), row.iter());
    let own = own.map(|(id, data_type)| (*id, Expr::column(*id, *data_type)));
    let expressions: Vec<(ColumnId, Expr)> = own.chain([(failed, first_failed)]).collect();
    let columns = expressions.iter().map(|(id, e)| {
        let column = ResultColumn::plain(format!("{id:?}"), e.data_type());
        (*id, column)
    });
    let columns = columns.collect();
    // The rows to check take its place.
    let input = Box::new(Rel::Values {
        columns: row,
        rows: Vec::new(),
    });
    let violations = Rel::Filter {
        input: Box::new(Rel::Project { input, expressions }),
        predicate: Expr::IsNull(Box::new(Expr::column(failed, DataType::Int4))).negate(),
    };
    let mut rel = Rel::Limit {
        input: Box::new(violations),
        limit: Some(Expr::Constant(Value::Int8(1), DataType::Int8)),
        offset: None,
    };
    statement.attach_extras(&mut rel);
    Ok(Query { rel, columns })
}
