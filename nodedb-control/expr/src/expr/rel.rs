//! The bound form of a query: a tree of relational operators over typed expressions.
//!
//! Every column of every relation in a statement has its own [`ColumnId`], so a reference needs no
//! qualifier and stays right wherever an operator moves. The short path is matched on this tree
//! (`nodedb_planner::access`). Everything else goes through the planner (`nodedb_planner::relational`), whose passes
//! rewrite this tree, and becomes physical operators (`nodedb_executor::run`).
//!
//! [`Rel::Mark`], [`Rel::Shared`] and the join kinds from [`JoinKind::Semi`] on are made by the
//! planner only. With `Shared` the tree is a graph: the parts that several operators read lie beside
//! it (`nodedb_planner::relational::Graph`).

pub mod hints;
pub mod lazy;
mod query;
pub mod recursion;
mod repeatable;
mod scan;
pub mod search;
pub mod walk;

use std::fmt;
use std::sync::Arc;

use nodedb_types::{DataType, Result, Value, budget};

use crate::catalog::VirtualTable;
use crate::expr::Expr;
use crate::function::compare::CompareOp;
use crate::function::history::CHECK_MOMENT;
use crate::function::set::SetFunction;
use crate::routine::Callee;

pub use crate::aggregate::AggregateKind;
pub use crate::expr::ColumnId;
pub use query::{Query, row_count};
pub use scan::{Extra, Scan};

/// A node of a logical query plan, such as a scan, a filter or a join. It owns its inputs, so it also stands for the
/// whole tree below it.
#[derive(Clone, Debug)]
pub enum Rel {
    Scan(Scan),
    Virtual {
        table: VirtualRef,
        /// The id of each column of the virtual table.
        columns: Vec<ColumnId>,
    },
    Values {
        columns: Vec<(ColumnId, DataType)>,
        rows: Vec<Vec<Expr>>,
    },
    Filter {
        input: Box<Rel>,
        predicate: Expr,
    },
    Project {
        input: Box<Rel>,
        expressions: Vec<(ColumnId, Expr)>,
    },
    Join {
        kind: JoinKind,
        left: Box<Rel>,
        right: Box<Rel>,
        on: Expr,
    },
    /// A mark join, which implements `EXISTS`, `IN` and `ANY`. It adds a Boolean column to each row of `left`.
    ///
    /// The join evaluates `compare` against each row of `right` that satisfies `on`. The new column is the SQL `OR` of
    /// these results, so it can be NULL.
    Mark {
        left: Box<Rel>,
        right: Box<Rel>,
        column: ColumnId,
        on: Expr,
        /// The comparisons that a mark join makes for `IN` or `ANY`, combined with `AND`. Each is an operator, an expression on
        /// the left row, and an expression on the right row. The list is empty for `EXISTS`.
        compare: Vec<(CompareOp, Expr, Expr)>,
    },
    /// A reference to a CTE that must be computed only once. All references with the same `cte` return the same rows.
    /// Each has a copy of the CTE's query as its `input`, with its own column ids.
    Materialized {
        cte: u32,
        input: Box<Rel>,
    },
    /// Reads the rows of a subplan that is shared by several operators.
    Shared {
        part: usize,
        /// The ids and types under which this operator outputs the columns of the shared subplan, in the subplan's column
        /// order.
        columns: Vec<(ColumnId, DataType)>,
    },
    Aggregate {
        input: Box<Rel>,
        keys: Vec<(ColumnId, Expr)>,
        /// The grouping sets of `GROUPING SETS`, `ROLLUP` or `CUBE`. Each set is a list of positions among the operator's
        /// grouping keys. `None` for a plain `GROUP BY`.
        sets: Option<Vec<Vec<usize>>>,
        /// The aggregate calls, each with the id of its result column.
        aggregates: Vec<(ColumnId, AggregateCall)>,
    },
    Window {
        input: Box<Rel>,
        calls: Vec<(ColumnId, WindowCall)>,
    },
    Sort {
        input: Box<Rel>,
        keys: Vec<SortKey>,
    },
    Limit {
        input: Box<Rel>,
        limit: Option<Expr>,
        offset: Option<Expr>,
    },
    Distinct {
        input: Box<Rel>,
        /// The expressions of `DISTINCT ON`. With `None`, rows are compared by all columns.
        on: Option<Vec<Expr>>,
        /// The order that decides which row `DISTINCT ON` keeps among rows with equal keys.
        order: Vec<SortKey>,
    },
    SetOperation {
        kind: SetKind,
        all: bool,
        left: Box<Rel>,
        right: Box<Rel>,
        columns: Vec<(ColumnId, DataType)>,
    },
    /// `WITH RECURSIVE`: returns the rows of `start`, followed by the rows of each round of `step`. Each round reads the
    /// rows of the previous round.
    Recursive {
        name: String,
        columns: Vec<(ColumnId, DataType)>,
        start: Box<Rel>,
        step: Box<Rel>,
        all: bool,
        /// The columns that `UNION` compares by their equality keys: the position of each, and its key. The columns of a key
        /// are positions too.
        keys: Vec<(usize, Expr)>,
    },
    /// The self-reference inside a `WITH RECURSIVE` query. It reads the working table, which holds the rows of the previous
    /// iteration.
    Working {
        name: String,
        columns: Vec<(ColumnId, DataType)>,
    },
    /// A graph walk: finds the paths in a property graph that match an edge pattern with a repeat count, such as
    /// `-[e]->{1,3}`.
    Walk(Box<walk::Walk>),
    /// Evaluates set-returning functions, and repeats each input row once for each returned value. A function that returns
    /// fewer values than another is padded with NULL.
    Expand {
        input: Box<Rel>,
        calls: Vec<(ColumnId, SetCall)>,
    },
    /// Runs a graph algorithm over all rows of `inputs`. `call` describes what each input holds.
    Algorithm {
        call: Arc<crate::algorithm::Call>,
        inputs: Vec<Rel>,
        columns: Vec<(ColumnId, DataType)>,
    },
    /// Produces the rows of `generate_series(start, stop, step)`: one column with the values from `start` to `stop`.
    Series {
        column: ColumnId,
        data_type: DataType,
        arguments: Vec<Expr>,
    },
}

#[derive(Clone)]
pub struct VirtualRef {
    pub name: String,
    pub table: Arc<dyn VirtualTable>,
}

impl fmt::Debug for VirtualRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
    /// Rows of the left side that have a match. Gives the left side's columns only.
    Semi,
    /// Rows of the left side that have no match. Gives the left side's columns only.
    Anti,
    /// A left join that allows at most one match per left row, as a scalar subquery requires. A second match fails the
    /// statement with 21000.
    Single,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetKind {
    Union,
    Intersect,
    Except,
}

#[derive(Clone, Debug)]
pub struct SortKey {
    pub expr: Expr,
    pub descending: bool,
    pub nulls_first: bool,
}

#[derive(Clone, Debug)]
pub struct AggregateCall {
    pub kind: AggregateKind,
    pub arguments: Vec<Expr>,
    pub distinct: bool,
    pub filter: Option<Expr>,
    pub order: Vec<SortKey>,
    pub returns: DataType,
    pub on_error: OnError,
}

/// What an aggregate call does if the aggregate itself fails for a group, as by an overflow of its sum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OnError {
    /// The statement fails.
    Fail,
    /// The call returns NULL for that group.
    Null,
    /// The call returns the error as text ([`crate::function::caught::describe`]), and NULL for the other groups. The
    /// aggregate's own result, which has this type, is discarded.
    Report(DataType),
}

impl AggregateCall {
    /// Iterates over the aggregate call's arguments, filter and sort keys.
    pub fn expressions(&self) -> impl Iterator<Item = &Expr> {
        let order = self.order.iter().map(|key| &key.expr);
        self.arguments.iter().chain(&self.filter).chain(order)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowKind {
    RowNumber,
    Rank,
    DenseRank,
    PercentRank,
    CumeDist,
    Ntile,
    Lag,
    Lead,
    FirstValue,
    LastValue,
    NthValue,
    Cluster(crate::spatial::cluster::Clustering),
    /// `mmr`: the position of a row in an order by maximal marginal relevance.
    MarginalRelevance,
    Aggregate(AggregateKind),
    /// For the first row of a partition, `array_agg` over the whole partition. NULL for the other rows.
    Gather,
    /// Hands out the elements of the array that is the first argument of a partition's first row. A row gets the next
    /// element if its second argument differs from that of the previous row, and otherwise the same one.
    Scatter,
    /// A user-defined aggregate over frames that begin with the partition. Its arguments are the aggregated value and a
    /// call of the aggregate without arguments. The binder rewrites it to `Gather` and `Scatter`.
    Running,
    /// A call of `rrf` (reciprocal rank fusion), which combines several rankings. Like `Facet`, it is rewritten by the
    /// binder and never appears in a plan.
    Fusion,
    Facet,
}

#[derive(Clone, Debug)]
pub struct WindowCall {
    pub kind: WindowKind,
    pub arguments: Vec<Expr>,
    pub filter: Option<Expr>,
    pub partition: Vec<Expr>,
    pub order: Vec<SortKey>,
    pub frame: Option<Frame>,
    pub returns: DataType,
}

impl WindowCall {
    /// Iterates over all expressions of the window call.
    pub fn expressions(&self) -> impl Iterator<Item = &Expr> {
        let frame = self.frame.iter().flat_map(|frame| {
            let offsets = [frame.start.offset(), frame.end.offset()];
            offsets.into_iter().flatten()
        });
        self.arguments
            .iter()
            .chain(&self.filter)
            .chain(&self.partition)
            .chain(self.order.iter().map(|key| &key.expr))
            .chain(frame)
    }

    pub fn expressions_mut(&mut self) -> impl Iterator<Item = &mut Expr> {
        let frame = self.frame.iter_mut().flat_map(|frame| {
            let offsets = [frame.start.offset_mut(), frame.end.offset_mut()];
            offsets.into_iter().flatten()
        });
        self.arguments
            .iter_mut()
            .chain(&mut self.filter)
            .chain(&mut self.partition)
            .chain(self.order.iter_mut().map(|key| &mut key.expr))
            .chain(frame)
    }
}

#[derive(Clone, Debug)]
pub struct Frame {
    pub units: FrameUnits,
    pub start: FrameBound,
    pub end: FrameBound,
    pub exclude: Exclude,
}

/// The `EXCLUDE` clause of a window frame, which removes the current row, the rows that tie with it, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclude {
    NoOthers,
    CurrentRow,
    /// `EXCLUDE GROUP`: the window frame leaves out the current row and all rows that tie with it in the `ORDER BY`.
    Group,
    /// `EXCLUDE TIES`: the window frame leaves out the rows that tie with the current row in the `ORDER BY`, but not the
    /// current row itself.
    Ties,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameUnits {
    Rows,
    Range,
    Groups,
}

/// The start or the end of a window frame, such as `3 PRECEDING`. The offset (here 3) cannot refer to input columns, so
/// it is the same for all rows of a partition.
#[derive(Clone, Debug)]
pub enum FrameBound {
    /// `offset PRECEDING`, or `UNBOUNDED PRECEDING` for `None`.
    Preceding(Option<Expr>),
    CurrentRow,
    Following(Option<Expr>),
}

impl FrameBound {
    pub fn offset(&self) -> Option<&Expr> {
        match self {
            FrameBound::Preceding(offset) | FrameBound::Following(offset) => offset.as_ref(),
            FrameBound::CurrentRow => None,
        }
    }

    fn offset_mut(&mut self) -> Option<&mut Expr> {
        match self {
            FrameBound::Preceding(offset) | FrameBound::Following(offset) => offset.as_mut(),
            FrameBound::CurrentRow => None,
        }
    }
}

/// A call of a set-returning function.
#[derive(Clone, Debug)]
pub struct SetCall {
    pub kind: SetCallKind,
    pub arguments: Vec<Expr>,
    pub returns: DataType,
}

impl SetCall {
    pub fn ordinality() -> SetCall {
        SetCall {
            kind: SetCallKind::Ordinality,
            arguments: Vec::new(),
            returns: DataType::Int8,
        }
    }
}

#[derive(Clone, Debug)]
pub enum SetCallKind {
    /// A call of `generate_series(start, stop, step)`, which returns one row for each value from `start` to `stop`.
    Series,
    Function(&'static SetFunction),
    /// Like [`SetCallKind::Function`], but its errors pass through [`crate::function::caught::redact`].
    Redacted(&'static SetFunction),
    /// A call of a routine, which the session runs: a user-defined function, or a built-in one such as `ndb_stream`.
    /// If the routine does not return a set, the call produces one row.
    Routine(Arc<Callee>),
    /// The column of `WITH ORDINALITY`. It numbers the rows that the set-returning functions produce, and starts again for
    /// each input row.
    Ordinality,
    /// One column of a search that runs for each input row. The operator has one such call for each column of the
    /// subplan, and no others. The first call has the arguments.
    Subplan(Arc<search::Subplan>),
}

/// A subquery inside an expression, such as `(SELECT …)` or `x IN (SELECT …)`.
#[derive(Clone)]
pub struct Subquery {
    pub kind: SubqueryKind,
    pub rel: Rel,
    /// The subquery's output columns.
    pub columns: Vec<(ColumnId, DataType)>,
    /// The value that is compared with the subquery's rows, such as `x` in `x IN (SELECT …)` or `x < ANY (SELECT …)`.
    pub operand: Option<Expr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubqueryKind {
    Scalar,
    Exists,
    /// The subquery is used as in `x IN (SELECT …)`: the operand must equal one of its rows.
    In,
    /// The subquery is used as in `x < ANY (SELECT …)`: the given comparison must hold for at least one of its rows.
    Any(CompareOp),
    /// The subquery is used as in `x < ALL (SELECT …)`: the given comparison must hold for all of its rows.
    All(CompareOp),
}

impl Subquery {
    pub fn data_type(&self) -> DataType {
        match (self.kind, self.columns.first()) {
            (SubqueryKind::Scalar, Some((_, data_type))) => *data_type,
            _ => DataType::Bool,
        }
    }
}

impl fmt::Debug for Subquery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(operand) = &self.operand {
            write!(f, "{operand:?} ")?;
        }
        write!(f, "{:?} (subquery {:?})", self.kind, self.rel)
    }
}

impl Rel {
    /// Whether this operator itself calls [`CHECK_MOMENT`].
    pub fn checks_moment(&self) -> bool {
        let is_check = |e: &Expr| matches!(e, Expr::Call { function, .. } if std::ptr::eq(*function, &CHECK_MOMENT));
        self.expressions().into_iter().any(|e| e.any(is_check))
    }

    /// Returns the operator's direct inputs (its children in the plan), from left to right.
    pub fn inputs(&self) -> Vec<&Rel> {
        budget::tick();
        match self {
            Rel::Scan(_)
            | Rel::Virtual { .. }
            | Rel::Values { .. }
            | Rel::Working { .. }
            | Rel::Shared { .. }
            | Rel::Series { .. } => Vec::new(),
            Rel::Filter { input, .. }
            | Rel::Project { input, .. }
            | Rel::Aggregate { input, .. }
            | Rel::Window { input, .. }
            | Rel::Expand { input, .. }
            | Rel::Sort { input, .. }
            | Rel::Limit { input, .. }
            | Rel::Materialized { input, .. }
            | Rel::Distinct { input, .. } => vec![input],
            Rel::Join { left, right, .. }
            | Rel::Mark { left, right, .. }
            | Rel::SetOperation { left, right, .. } => {
                vec![left, right]
            }
            Rel::Recursive { start, step, .. } => vec![start, step],
            Rel::Algorithm { inputs, .. } => inputs.iter().collect(),
            Rel::Walk(walk) => walk.inputs(),
        }
    }

    pub fn inputs_mut(&mut self) -> Vec<&mut Rel> {
        budget::tick();
        match self {
            Rel::Scan(_)
            | Rel::Virtual { .. }
            | Rel::Values { .. }
            | Rel::Working { .. }
            | Rel::Shared { .. }
            | Rel::Series { .. } => Vec::new(),
            Rel::Filter { input, .. }
            | Rel::Project { input, .. }
            | Rel::Aggregate { input, .. }
            | Rel::Window { input, .. }
            | Rel::Expand { input, .. }
            | Rel::Sort { input, .. }
            | Rel::Limit { input, .. }
            | Rel::Materialized { input, .. }
            | Rel::Distinct { input, .. } => vec![input],
            Rel::Join { left, right, .. }
            | Rel::Mark { left, right, .. }
            | Rel::SetOperation { left, right, .. } => {
                vec![left, right]
            }
            Rel::Recursive { start, step, .. } => vec![start, step],
            Rel::Algorithm { inputs, .. } => inputs.iter_mut().collect(),
            Rel::Walk(walk) => walk.inputs_mut(),
        }
    }

    /// Returns the expressions that this operator itself holds, such as a filter's condition. It does not descend into the
    /// operator's inputs.
    pub fn expressions(&self) -> Vec<&Expr> {
        fn keys(order: &[SortKey]) -> impl Iterator<Item = &Expr> {
            order.iter().map(|k| &k.expr)
        }
        match self {
            Rel::Scan(scan) => scan.extras.iter().map(|e| &e.query).collect(),
            Rel::Virtual { .. }
            | Rel::Algorithm { .. }
            | Rel::Materialized { .. }
            | Rel::Working { .. }
            | Rel::Shared { .. }
            | Rel::SetOperation { .. }
            | Rel::Recursive { .. } => Vec::new(),
            Rel::Values { rows, .. } => rows.iter().flatten().collect(),
            Rel::Walk(walk) => std::iter::once(&walk.min).chain(&walk.max).collect(),
            Rel::Filter { predicate, .. } => vec![predicate],
            Rel::Project { expressions, .. } => expressions.iter().map(|(_, e)| e).collect(),
            Rel::Join { on, .. } => vec![on],
            Rel::Mark { on, compare, .. } => std::iter::once(on)
                .chain(compare.iter().flat_map(|(_, l, r)| [l, r]))
                .collect(),
            Rel::Aggregate {
                keys: groups,
                aggregates,
                ..
            } => groups
                .iter()
                .map(|(_, e)| e)
                .chain(aggregates.iter().flat_map(|(_, a)| a.expressions()))
                .collect(),
            Rel::Window { calls, .. } => calls.iter().flat_map(|(_, w)| w.expressions()).collect(),
            Rel::Expand { calls, .. } => calls.iter().flat_map(|(_, c)| &c.arguments).collect(),
            Rel::Sort { keys: order, .. } => keys(order).collect(),
            Rel::Limit { limit, offset, .. } => limit.iter().chain(offset).collect(),
            Rel::Distinct { on, order, .. } => on.iter().flatten().chain(keys(order)).collect(),
            Rel::Series { arguments, .. } => arguments.iter().collect(),
        }
    }

    pub fn expressions_mut(&mut self) -> Vec<&mut Expr> {
        fn keys(order: &mut [SortKey]) -> impl Iterator<Item = &mut Expr> {
            order.iter_mut().map(|k| &mut k.expr)
        }
        match self {
            Rel::Algorithm { .. } | Rel::Materialized { .. } => Vec::new(),
            Rel::Scan(scan) => scan.extras.iter_mut().map(|e| &mut e.query).collect(),
            Rel::Virtual { .. } | Rel::Working { .. } | Rel::Shared { .. } => Vec::new(),
            Rel::SetOperation { .. } | Rel::Recursive { .. } => Vec::new(),
            Rel::Values { rows, .. } => rows.iter_mut().flatten().collect(),
            Rel::Walk(walk) => [&mut walk.min].into_iter().chain(&mut walk.max).collect(),
            Rel::Filter { predicate, .. } => vec![predicate],
            Rel::Project { expressions, .. } => expressions.iter_mut().map(|(_, e)| e).collect(),
            Rel::Join { on, .. } => vec![on],
            Rel::Mark { on, compare, .. } => std::iter::once(on)
                .chain(compare.iter_mut().flat_map(|(_, l, r)| [l, r]))
                .collect(),
            Rel::Aggregate {
                keys: groups,
                aggregates,
                ..
            } => groups
                .iter_mut()
                .map(|(_, e)| e)
                .chain(aggregates.iter_mut().flat_map(|(_, a)| {
                    a.arguments
                        .iter_mut()
                        .chain(&mut a.filter)
                        .chain(keys(&mut a.order))
                }))
                .collect(),
            Rel::Window { calls, .. } => calls
                .iter_mut()
                .flat_map(|(_, w)| w.expressions_mut())
                .collect(),
            Rel::Expand { calls, .. } => calls
                .iter_mut()
                .flat_map(|(_, c)| &mut c.arguments)
                .collect(),
            Rel::Sort { keys: order, .. } => keys(order).collect(),
            Rel::Limit { limit, offset, .. } => limit.iter_mut().chain(offset).collect(),
            Rel::Distinct { on, order, .. } => on.iter_mut().flatten().chain(keys(order)).collect(),
            Rel::Series { arguments, .. } => arguments.iter_mut().collect(),
        }
    }

    /// Rewrites every expression of the tree, those of subqueries included.
    pub fn map_expressions<E>(
        &mut self,
        f: &mut dyn FnMut(Expr) -> Result<Expr, E>,
    ) -> Result<(), E> {
        for input in self.inputs_mut() {
            input.map_expressions(f)?;
        }
        for slot in self.expressions_mut() {
            let taken = std::mem::replace(slot, Expr::bool(true));
            *slot = taken.transform(&mut |e| match e {
                Expr::Subquery(mut subquery) => {
                    subquery.rel.map_expressions(f)?;
                    Ok(Expr::Subquery(subquery))
                }
                other => f(other),
            })?;
        }
        Ok(())
    }

    /// Returns the output columns of the relation.
    pub fn columns(&self) -> Vec<(ColumnId, DataType)> {
        budget::tick();
        match self {
            Rel::Scan(scan) => {
                let own = scan.columns.iter().zip(&scan.collection.columns);
                own.map(|(id, c)| (*id, c.data_type.unrounded())).collect()
            }
            Rel::Virtual { table, columns } => {
                let types = table.table.columns();
                let named = columns.iter().zip(types);
                named.map(|(id, c)| (*id, c.data_type)).collect()
            }
            Rel::Values { columns, .. }
            | Rel::Algorithm { columns, .. }
            | Rel::SetOperation { columns, .. }
            | Rel::Recursive { columns, .. }
            | Rel::Shared { columns, .. }
            | Rel::Working { columns, .. } => columns.clone(),
            Rel::Walk(walk) => walk.columns(),
            Rel::Filter { input, .. }
            | Rel::Sort { input, .. }
            | Rel::Limit { input, .. }
            | Rel::Materialized { input, .. }
            | Rel::Distinct { input, .. } => input.columns(),
            Rel::Project { expressions, .. } => expressions
                .iter()
                .map(|(id, e)| (*id, e.data_type()))
                .collect(),
            Rel::Join {
                kind: JoinKind::Semi | JoinKind::Anti,
                left,
                ..
            } => left.columns(),
            Rel::Mark { left, column, .. } => {
                let mut all = left.columns();
                all.push((*column, DataType::Bool));
                all
            }
            Rel::Join { left, right, .. } => {
                let mut all = left.columns();
                all.extend(right.columns());
                all
            }
            Rel::Aggregate {
                keys, aggregates, ..
            } => keys
                .iter()
                .map(|(id, e)| (*id, e.data_type()))
                .chain(aggregates.iter().map(|(id, a)| (*id, a.returns)))
                .collect(),
            Rel::Window { input, calls } => {
                let mut all = input.columns();
                all.extend(calls.iter().map(|(id, w)| (*id, w.returns)));
                all
            }
            Rel::Expand { input, calls } => {
                let mut all = input.columns();
                all.extend(calls.iter().map(|(id, c)| (*id, c.returns)));
                all
            }
            Rel::Series {
                column, data_type, ..
            } => vec![(*column, *data_type)],
        }
    }

    /// Returns the columns of enclosing queries that the relation refers to.
    pub fn outer_columns(&self) -> Vec<(ColumnId, DataType)> {
        let mut copy = self.clone();
        let mut found = Vec::new();
        let Ok(()) = copy.map_expressions::<!>(&mut |e| {
            if let Expr::Column {
                id,
                data_type,
                outer: true,
            } = &e
            {
                found.push((*id, *data_type));
            }
            Ok(e)
        });
        let mut own = Vec::new();
        copy.own_columns(&mut own);
        found.retain(|(id, _)| !own.contains(id));
        found
    }

    /// Columns that any part of the tree makes, those of subqueries included.
    fn own_columns(&mut self, own: &mut Vec<ColumnId>) {
        own.extend(self.columns().into_iter().map(|(id, _)| id));
        if let Rel::Scan(scan) = self {
            own.extend(scan.identity);
            own.extend(scan.extras.iter().map(|e| e.column));
        }
        for input in self.inputs_mut() {
            input.own_columns(own);
        }
        for slot in self.expressions_mut() {
            if slot.has_subquery() {
                let taken = std::mem::replace(slot, Expr::bool(true));
                let Ok(done) = taken.transform::<!>(&mut |e| {
                    Ok(match e {
                        Expr::Subquery(mut subquery) => {
                            subquery.rel.own_columns(own);
                            Expr::Subquery(subquery)
                        }
                        other => other,
                    })
                });
                *slot = done;
            }
        }
    }

    /// Wraps the relation in a security barrier. Only leakproof conditions are pushed down below it.
    pub fn barrier(self) -> Rel {
        Rel::Limit {
            input: Box::new(self),
            limit: None,
            offset: Some(Expr::Constant(Value::Int8(0), DataType::Int8)),
        }
    }

    /// Whether this operator is a security barrier ([`Rel::barrier`]), which is represented as `OFFSET 0`.
    pub fn is_barrier(&self) -> bool {
        matches!(self, Rel::Limit { limit: None, offset: Some(offset), .. }
            if offset.constant() == Some(&Value::Int8(0)))
    }

    fn is_empty(&self) -> bool {
        matches!(self, Rel::Values { rows, .. } if rows.is_empty())
    }

    /// Replaces each subtree that can never return a row with an empty relation. Operators that become empty as a result
    /// are replaced too.
    pub fn prune(&mut self) {
        for input in self.inputs_mut() {
            input.prune();
        }
        for slot in self.expressions_mut() {
            if slot.has_subquery() {
                let taken = std::mem::replace(slot, Expr::bool(true));
                let Ok(done) = taken.transform::<!>(&mut |e| {
                    Ok(match e {
                        Expr::Subquery(mut subquery) => {
                            subquery.rel.prune();
                            Expr::Subquery(subquery)
                        }
                        other => other,
                    })
                });
                *slot = done;
            }
        }
        let empty = match self {
            Rel::Virtual { table, .. } => table.table.is_always_empty(),
            Rel::Filter { input, .. }
            | Rel::Project { input, .. }
            | Rel::Sort { input, .. }
            | Rel::Limit { input, .. }
            | Rel::Distinct { input, .. } => input.is_empty(),
            Rel::Join {
                kind, left, right, ..
            } => match kind {
                JoinKind::Inner | JoinKind::Semi => left.is_empty() || right.is_empty(),
                JoinKind::Left | JoinKind::Anti | JoinKind::Single => left.is_empty(),
                JoinKind::Right => right.is_empty(),
                JoinKind::Full => left.is_empty() && right.is_empty(),
            },
            Rel::SetOperation { left, right, .. } => left.is_empty() && right.is_empty(),
            _ => false,
        };
        if empty {
            *self = Rel::Values {
                columns: self.columns(),
                rows: Vec::new(),
            };
        }
    }

    /// Visits every scan, those inside subqueries included.
    pub fn scans_mut(&mut self, f: &mut dyn FnMut(&mut Scan)) {
        self.leaves_mut(&mut |leaf| {
            if let Rel::Scan(scan) = leaf {
                f(scan);
            }
        });
    }

    /// Visits every leaf operator, including those inside subqueries.
    pub fn leaves_mut(&mut self, f: &mut dyn FnMut(&mut Rel)) {
        if self.inputs().is_empty() {
            f(self);
        } else {
            let inputs = self.inputs_mut().into_iter();
            inputs.for_each(|input| input.leaves_mut(f));
        }
        for slot in self.expressions_mut() {
            let mut subqueries = |e: Expr| -> Result<Expr, !> {
                Ok(match e {
                    Expr::Subquery(mut subquery) => {
                        subquery.rel.leaves_mut(f);
                        Expr::Subquery(subquery)
                    }
                    other => other,
                })
            };
            if slot.has_subquery() {
                let taken = std::mem::replace(slot, Expr::bool(true));
                let Ok(done) = taken.transform(&mut subqueries);
                *slot = done;
            }
        }
    }
}
