//! The stack of query levels: the names in scope, and what each query collects while its clauses are bound.

use std::mem;

use nodedb_expr::rel::{ColumnId, SetCall, WindowCall};
use nodedb_types::DataType;
use sqlparser::ast;

use crate::bind::aggregate::Grouping;
use crate::bind::from::Cte;
use crate::bind::gaps::Gaps;
use crate::bind::name::Scope;

/// A part of a query in which aggregates or window functions are not allowed. Error messages name it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::bind) enum Clause {
    Named(&'static str),
    /// The arguments of an aggregate.
    Aggregate,
    /// The arguments of a window function.
    Window,
    #[default]
    Other,
}

/// The aggregate, window and set-returning calls and other state that the binder collects for one query level. A list of
/// calls is `None` while calls of that kind are not allowed.
#[derive(Default)]
pub(in crate::bind) struct Level {
    /// The query's grouping and aggregate calls. It is set while the binder is in expressions that are evaluated after
    /// `GROUP BY`.
    pub grouping: Option<Grouping>,
    /// The window function calls found so far in this query, each with the id of its result column. `None` while binding a
    /// clause that does not allow them, such as `HAVING`.
    pub windows: Option<Vec<(ColumnId, WindowCall)>>,
    /// The gap-filling state of a query that uses `time_bucket_gapfill` to return a row for every time bucket.
    pub gaps: Option<Gaps>,
    /// The calls of set-returning functions, such as `unnest`, found so far in the select list. Each has the id of its
    /// result column. `None` unless a select list is being bound.
    pub sets: Option<Vec<(ColumnId, SetCall)>>,
    /// The target column types for the next select list, as in `INSERT … SELECT`. Literals in that list take these
    /// types.
    pub into: Option<Vec<DataType>>,
    /// The windows that the `WINDOW` clause defines, each with its name and its complete specification.
    pub named_windows: Vec<(String, ast::WindowSpec)>,
    /// The clause being bound. It is named in the error for an aggregate or window call that is not allowed there.
    pub clause: Clause,
}

/// How a query level is nested in the enclosing level. Every level has its own aggregates and window functions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::bind) enum Nesting {
    /// A subquery. An aggregate in it may belong to the enclosing query.
    Subquery,
    /// A graph pattern. It is like a subquery, and also has its own `gaps` and `into`.
    Pattern,
    /// One `SELECT` of a query. It also has its own `gaps`.
    Select,
    /// Something that adds no aggregates or window functions to its query, such as an aggregate's arguments.
    Operand,
}

impl Nesting {
    /// Exchanges the fields that a level of this kind shares with the one below it. They move up on a push, and down
    /// again on a pop, with any changes.
    fn swap_shared(self, outer: &mut Level, inner: &mut Level) {
        mem::swap(&mut outer.sets, &mut inner.sets);
        mem::swap(&mut outer.named_windows, &mut inner.named_windows);
        mem::swap(&mut outer.clause, &mut inner.clause);
        if self != Nesting::Pattern {
            mem::swap(&mut outer.into, &mut inner.into);
        }
        if matches!(self, Nesting::Subquery | Nesting::Operand) {
            mem::swap(&mut outer.gaps, &mut inner.gaps);
        }
    }
}

/// A level below the current one.
struct Outer {
    level: Level,
    /// How the next level is nested in this one.
    nesting: Nesting,
    /// The number of scopes that were open when the next level was pushed.
    scopes: usize,
}

impl Outer {
    /// Whether an aggregate in a higher level may belong to this one.
    fn takes_aggregates(&self) -> bool {
        matches!(self.nesting, Nesting::Subquery | Nesting::Pattern)
    }

    /// Whether this level takes aggregates, and has more than `scopes` scopes open.
    fn is_query_beyond(&self, scopes: usize) -> bool {
        self.takes_aggregates() && self.scopes > scopes
    }
}

/// The scopes and query levels that [`Levels::hide`] has temporarily removed.
pub(in crate::bind) struct Hidden {
    scopes: Vec<Scope>,
    outer: Vec<Outer>,
}

/// The query that is being bound, the queries around it, and the names that they bring into scope.
#[derive(Default)]
pub(in crate::bind) struct Levels {
    /// The innermost query level, which is being bound now.
    pub current: Level,
    /// The rest of the stack, outermost first.
    outer: Vec<Outer>,
    /// The stack of scopes in which column names are resolved, outermost first. Each scope holds `FROM` items. One query
    /// can push several scopes, for example for a join.
    pub scopes: Vec<Scope>,
    /// The index in `scopes` of the first scope of the `FROM` clause being bound. A subquery in that clause sees only the
    /// scopes before this index, unless it is `LATERAL`.
    pub from_start: usize,
    /// The common table expressions in scope, outermost first.
    pub ctes: Vec<Cte>,
}

impl Levels {
    /// Enters a nested query level. The caller must call [`Levels::pop`] on every path, because binding may go on after an
    /// error.
    pub fn push(&mut self, nesting: Nesting) {
        let mut level = mem::take(&mut self.current);
        nesting.swap_shared(&mut level, &mut self.current);
        let scopes = self.scopes.len();
        self.outer.push(Outer {
            level,
            nesting,
            scopes,
        });
    }

    /// Leaves the query level that the last [`Levels::push`] entered. Its state is dropped, except for the fields that it
    /// shares with the enclosing level.
    pub fn pop(&mut self) {
        debug_assert!(!self.outer.is_empty(), "a pop without a push");
        if let Some(mut outer) = self.outer.pop() {
            outer
                .nesting
                .swap_shared(&mut outer.level, &mut self.current);
            self.current = outer.level;
        }
    }

    /// Hides all but the outermost `scopes` scopes from name resolution. For example, the query of a CTE must not see the
    /// tables of the query that uses it. No aggregate can be assigned to a query whose scopes are hidden. Pass the result
    /// to `reveal` to undo this.
    pub fn hide(&mut self, scopes: usize) -> Hidden {
        let first = self
            .outer
            .iter()
            .position(|outer| outer.is_query_beyond(scopes));
        Hidden {
            scopes: self.scopes.split_off(scopes.min(self.scopes.len())),
            outer: self.outer.split_off(first.unwrap_or(self.outer.len())),
        }
    }

    /// Makes the scopes that [`Levels::hide`] removed visible to name resolution again.
    pub fn reveal(&mut self, hidden: Hidden) {
        self.outer.extend(hidden.outer);
        self.scopes.extend(hidden.scopes);
    }

    /// Returns the `GROUP BY` and aggregate state of each query that encloses the current subquery, outermost first. The
    /// number in each pair is the length that `scopes` had when the binder left that query for its subquery.
    pub fn outer_groupings(&self) -> impl DoubleEndedIterator<Item = (usize, &Grouping)> {
        let queries = self.outer.iter().filter(|outer| outer.takes_aggregates());
        queries.filter_map(|outer| Some((outer.scopes, outer.level.grouping.as_ref()?)))
    }

    /// Returns the `GROUP BY` and aggregate state of the enclosing query whose tables are in `scopes[scope]`. Returns
    /// `None` if that query does not allow aggregates at this point.
    pub fn outer_grouping_mut(&mut self, scope: usize) -> Option<&mut Grouping> {
        let owner = self
            .outer
            .iter_mut()
            .find(|outer| outer.is_query_beyond(scope))?;
        owner.level.grouping.as_mut()
    }
}
