//! The state that lasts for a whole statement. Most of it ends up in the [`Bound`](crate::bind::Bound) statement.

use std::collections::HashMap;

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{ColumnId, Rel};
use nodedb_sql::extension::Overriding;
use nodedb_types::{CollectionId, Failure, Result, SchemaVersion, SqlState, budget};
use sqlparser::ast;

use super::columns::ColumnFacts;
use super::parameters::Parameters;
use crate::bind::permit::Permissions;
use crate::bind::record::Rows;
use crate::bind::routine::RoutineState;
use crate::bind::text_search::Searches;
use crate::bind::variable::VariableState;
use crate::bind::with::Effects;

/// Most relations that one statement may come to name, its views and CTEs expanded.
const RELATIONS_MAX: u32 = 1000;

/// The kinds of calls in a statement for which the session must prepare: sequence functions, advisory locks and routines.
#[derive(Default)]
pub(in crate::bind) struct Calls {
    pub sequences: bool,
    /// Whether the statement calls an advisory lock function.
    pub locks: bool,
    /// Whether the statement calls a user-defined function that is not inlined, so that the session must run its body.
    pub routines: bool,
    /// Whether the statement reads `xmin`, for which a transaction that has written needs an id.
    pub reads_xmin: bool,
    /// Whether the statement or one of its subqueries has a clause such as `FOR UPDATE`.
    pub row_locks: bool,
}

/// Bound expressions that stand in for parts of the statement.
#[derive(Default)]
pub(in crate::bind) struct Substitutes {
    /// The expressions behind the placeholders of [`Substitutes::syntax_of`].
    values: Vec<Expr>,
    /// The subqueries of `SET (a, b) = (SELECT …)` in the `SET` list being bound, each with the column for its row.
    pub row_values: Vec<(ColumnId, Expr)>,
}

impl Substitutes {
    /// Returns a syntax node that binds to `value`, for code that takes syntax. No text gives such a node.
    pub fn syntax_of(&mut self, value: Expr) -> ast::Expr {
        self.values.push(value);
        ast::Expr::value(ast::Value::Placeholder(format!(
            "\0{}",
            self.values.len() - 1
        )))
    }

    /// Returns the expression behind a placeholder, if [`Substitutes::syntax_of`] has made it.
    pub fn value_of(&self, placeholder: &str) -> Option<Expr> {
        let at: usize = placeholder.strip_prefix('\0')?.parse().ok()?;
        self.values.get(at).cloned()
    }
}

/// What the binder has learned about the statement so far, across all of its queries.
#[derive(Default)]
pub(in crate::bind) struct Statement {
    pub parameters: Parameters,
    pub variables: VariableState,
    pub columns: ColumnFacts,
    pub rows: Rows,
    pub permissions: Permissions,
    pub effects: Effects,
    pub calls: Calls,
    pub routines: RoutineState,
    pub substitutes: Substitutes,
    /// The last `ColumnId` that the binder has allocated in this statement. The next column gets this number plus one.
    pub last_column: u32,
    /// The id of the newest scan.
    last_scan: u32,
    /// The number of expression nodes bound so far. It is used to limit the statement's size and to estimate its memory.
    pub expressions: usize,
    /// The number of `WITH` clauses bound so far in the statement. The binder compares it before and after the recursive
    /// term of a CTE, to learn whether that term has a `WITH` of its own.
    pub with_clauses: usize,
    /// The CTEs that were found to need a single evaluation, by the position of their names.
    pub materialized: std::collections::HashSet<sqlparser::tokenizer::Span>,
    pub searches: Searches,
    /// A cache of bound `DEFAULT` expressions, by table and column position. With it, a multi-row `INSERT` binds each
    /// default only once.
    pub defaults: HashMap<(CollectionId, usize), Expr>,
    /// The `OVERRIDING` clause of the `INSERT` that is being bound.
    pub overriding: Option<Overriding>,
    /// The schema version of each collection that the statement uses.
    pub schema_versions: Vec<(CollectionId, SchemaVersion)>,
    /// Whether binding has copied catalog data into the statement, such as the rows of a `pg_catalog` table or the
    /// session's settings. Such a statement cannot be shared with other sessions.
    pub reads_catalog: bool,
    /// Whether the binder has replaced an expression such as `current_schema` with its present value. That value depends on
    /// the session or the catalog, so a generated column must not use it.
    pub has_passing_constants: bool,
}

impl Statement {
    /// Allocates a new `ColumnId` that is unique within the statement.
    pub fn column_id(&mut self) -> ColumnId {
        budget::tick();
        self.last_column += 1;
        ColumnId(self.last_column)
    }

    /// Allocates an id for a table scan, unique within the statement. Fails with 54001 if the statement names too many
    /// relations.
    pub fn relation_id(&mut self) -> Result<u32> {
        budget::tick();
        self.last_scan += 1;
        if self.last_scan > RELATIONS_MAX {
            return Err(Failure::new(
                SqlState::StatementTooComplex,
                format!("a statement may name at most {RELATIONS_MAX} relations"),
            ));
        }
        Ok(self.last_scan)
    }

    /// Like [`Statement::attach_extras`], for the subqueries of an expression.
    pub fn attach_extras_in(&self, e: &mut Expr) {
        let rows = vec![vec![std::mem::replace(e, Expr::bool(true))]];
        let mut holder = Rel::Values {
            columns: Vec::new(),
            rows,
        };
        self.attach_extras(&mut holder);
        std::mem::swap(e, holder.expressions_mut().swap_remove(0));
    }

    /// Adds to each scan in `rel` the per-row values that an index must supply for it, such as `bm25_score`.
    pub fn attach_extras(&self, rel: &mut Rel) {
        self.searches.attach(rel);
    }
}
