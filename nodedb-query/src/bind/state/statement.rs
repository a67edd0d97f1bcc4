//! The state that lasts for a whole statement. Most of it ends up in the [`Bound`](crate::bind::Bound) statement.

use std::collections::HashMap;

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{ColumnId, Extra, Rel};
use nodedb_sql::extension::Overriding;
use nodedb_types::{CollectionId, Failure, Result, SchemaVersion, SqlState, budget};

use super::columns::ColumnFacts;
use super::parameters::Parameters;
use crate::bind::permit::Permissions;
use crate::bind::record::Rows;
use crate::bind::routine::RoutineState;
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
    /// Whether the statement calls a routine that the session must run.
    pub routines: bool,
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
    /// The id of the newest column.
    pub last_column: u32,
    /// The id of the newest scan.
    last_scan: u32,
    /// The number of expressions bound so far, including subexpressions.
    pub expressions: usize,
    /// The number of `WITH` clauses that were bound.
    pub with_clauses: usize,
    /// Maps each scan id to the per-row values that an index must supply for that scan, such as `bm25_score`.
    pub extras: HashMap<u32, Vec<Extra>>,
    /// The column defaults that were bound. All rows of an `INSERT` share them.
    pub defaults: HashMap<(CollectionId, usize), Expr>,
    /// The `OVERRIDING` clause of the `INSERT` that is being bound.
    pub overriding: Option<Overriding>,
    /// The schema version of each collection that the statement uses.
    pub schema_versions: Vec<(CollectionId, SchemaVersion)>,
    /// Whether the statement holds anything that was read from the catalog, such as the rows of a catalog table.
    pub reads_catalog: bool,
    /// Whether the binder has produced a constant that comes from the session or the catalog, such as a setting.
    pub has_passing_constants: bool,
}

impl Statement {
    /// Returns the id for a new column.
    pub fn column_id(&mut self) -> ColumnId {
        budget::tick();
        self.last_column += 1;
        ColumnId(self.last_column)
    }

    /// Returns the id for a new scan. Fails with 54001 if the statement names too many relations.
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

    /// Adds to each scan in `rel` the per-row values that an index must supply for it, such as `bm25_score`.
    pub fn attach_extras(&self, rel: &mut Rel) {
        let extras = &self.extras;
        if extras.is_empty() {
            return;
        }
        rel.scans_mut(&mut |scan| {
            if let Some(wanted) = extras.get(&scan.id) {
                scan.extras.clone_from(wanted);
            }
        });
    }
}
