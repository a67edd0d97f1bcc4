//! Seek plans: cached plans of the small executor in a form that needs neither planning nor Arrow in an execution.
//!
//! Each read is a seek whose ranges come from a key template. Each column of the plan has a *slot*, and a row has a value
//! for every slot. An operator copies each outer row and fills in its own slots. So expressions find the columns of outer
//! rows as they find their own: the id of a column is its slot. The number of a parameter is its position in
//! [`SeekPlan::parameters`].

use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, RwLock};

use nodedb_bridge::op::seek::{SeekColumn, SeekShape};
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{AggregateCall, SortKey};
use nodedb_types::{Collection, DataType};

use super::small::SetRule;
use super::stamp::Stamp;

/// The most executions in a row that do not try a plan which has given up.
const PAUSE_MAX: u32 = 1000;

/// The plan, if the query has one, with the statistics that it was made from.
type Stamped = (Stamp, Option<Arc<SeekPlan>>);

/// Where a bound query keeps its seek plan.
#[derive(Default)]
pub(crate) struct SeekCache {
    /// Only the second execution makes a plan, because many queries run once.
    pub has_run: AtomicBool,
    pub plan: RwLock<Option<Stamped>>,
}

/// A plan for all values of a query's parameters, whose reads are seeks.
pub struct SeekPlan {
    pub root: Operator,
    /// The type of each slot.
    pub types: Vec<DataType>,
    /// The number and the type of each parameter that the plan uses.
    pub parameters: Vec<(usize, DataType)>,
    /// The slot of each result column.
    pub output: Vec<usize>,
    /// The most blanks that the `char(n)` values of a result row get.
    pub padding: usize,
    /// Whether a read could find its shard through a unique index, but asks all cores.
    pub has_unique_lookup: bool,
    /// Whether the plan is right only if all visible rows satisfy their foreign keys. A graph pattern skips vertices then.
    pub needs_foreign_keys: bool,
    /// The number of executions that are still to skip this plan.
    pub(crate) skips: AtomicU32,
    /// The length of the last pause. It doubles when the plan gives up, and halves when it succeeds.
    pub(crate) pause: AtomicU32,
}

impl SeekPlan {
    /// Records the outcome of an execution. A plan that gives up often is tried rarely.
    pub fn note_run(&self, has_succeeded: bool) {
        let last = self.pause.load(Ordering::Relaxed);
        let pause = if has_succeeded {
            last / 2
        } else {
            self.skips.store(last, Ordering::Relaxed);
            PAUSE_MAX.min(2 * last + 1)
        };
        if pause != last {
            self.pause.store(pause, Ordering::Relaxed);
        }
    }

    /// Counts one execution, and returns whether it is to skip this plan.
    pub(crate) fn take_skip(&self) -> bool {
        let left = self.skips.load(Ordering::Relaxed);
        if left > 0 {
            self.skips.store(left - 1, Ordering::Relaxed);
        }
        left > 0
    }
}

/// An operator with its inputs. Like a [`Node`](super::small::Node), it returns rows for each of some outer rows.
pub enum Operator {
    /// Returns one row for each outer row.
    Once,
    /// Fills these slots with the columns that the seek returns.
    Read(Box<SeekRead>, Vec<usize>),
    Limit {
        input: Box<Operator>,
        limit: Option<Box<Expr>>,
        offset: Option<Box<Expr>>,
    },
    /// The rows of all branches, merged by `order`. All branches fill the same slots.
    Append {
        branches: Vec<Operator>,
        order: Vec<SortKey>,
    },
    /// `WITH RECURSIVE` with `UNION ALL`. Both inputs fill the same slots.
    Recursive {
        start: Box<Operator>,
        step: Box<Operator>,
    },
    /// The working table of the innermost recursion. Each pair has a slot to fill, and its source in the working table.
    Working(Vec<(usize, usize)>),
    /// Applies `step` to the rows of `input`.
    Stage {
        input: Box<Operator>,
        prefix: Prefix,
        step: Box<RowStep>,
    },
}

/// Which prefixes of its input give a step a prefix of its output.
pub enum Prefix {
    Any,
    /// The input is sorted by these keys, and the prefix must end with a complete run of equal values.
    Runs(Vec<SortKey>),
    Whole,
}

/// A computation on the rows of one input. Every step except `Sort` keeps the order of the rows.
pub enum RowStep {
    Filter(Expr),
    Compute(Vec<(usize, Expr)>),
    /// Subqueries that do not depend on each other. Their reads are in flight together.
    Subqueries(Vec<Subquery>),
    /// A nested loop. The join conditions are part of `right`.
    Join {
        right: Operator,
        is_left: bool,
    },
    Sort(Vec<SortKey>),
    /// Keeps the first row for each value of the keys.
    Distinct(Vec<SortKey>),
    /// `INTERSECT` or `EXCEPT`. The input has the rows of the left side, and then those of the right side.
    SetOperation {
        keys: Vec<SortKey>,
        is_right: Expr,
        rule: SetRule,
    },
    Aggregate {
        keys: Vec<SortKey>,
        /// The slot of each key.
        slots: Vec<usize>,
        calls: Vec<(usize, AggregateCall)>,
    },
    /// Aggregates over the default frame of a window, by whose keys the input is sorted. `None` is `row_number()`.
    Window {
        partition: Vec<SortKey>,
        order: Vec<SortKey>,
        calls: Vec<(usize, Option<AggregateCall>)>,
    },
}

/// Fills `slot` with the result of a subquery. The subquery runs only for rows that satisfy `guard`.
pub struct Subquery {
    pub slot: usize,
    pub plan: Operator,
    /// The slot with the result of a scalar subquery. `None` for `EXISTS`.
    pub value: Option<usize>,
    pub guard: Option<Expr>,
    /// Whether the subquery refers to the row.
    pub is_correlated: bool,
}

/// The key template of one read: how the ranges of its seek follow from the parameters and an outer row.
pub struct SeekRead {
    pub shape: Arc<SeekShape>,
    pub collection: Arc<Collection>,
    /// The leading columns of the index. Only the last can have bounds.
    pub key: Vec<(SeekColumn, Allowed)>,
    /// The bounds for each of [`SeekShape::tested`]. They do not depend on the outer row.
    pub tests: Vec<[Bound<Expr>; 2]>,
    /// Whether `key` begins with values for the table's `shard_by` columns.
    pub is_routed: bool,
}

/// The values that a condition allows for a column. NULL is never among them.
#[derive(Clone)]
pub enum Allowed {
    One(Expr),
    List(Vec<Expr>),
    /// The elements of an array.
    Elements(Expr),
    /// A lower and an upper bound.
    Between(Box<[Bound<Expr>; 2]>),
    /// A comparison of this and the next columns with a row, as in keyset pagination. Each field gives one range, in which
    /// the columns before it equal their values.
    Beyond(Vec<RowField>),
}

/// The comparison of one column in a row comparison. Only that of the last field can include its value.
#[derive(Clone)]
pub struct RowField {
    pub column: SeekColumn,
    pub op: CompareOp,
    pub value: Expr,
}

/// The lower and the upper bound of the values `x` for which `x op value` holds. Returns `None` for `=` and `<>`.
pub fn bounds_of<T>(op: CompareOp, value: T) -> Option<[Bound<T>; 2]> {
    use Bound::{Excluded, Included, Unbounded};
    Some(match op {
        CompareOp::Eq | CompareOp::NotEq => return None,
        CompareOp::Lt => [Unbounded, Excluded(value)],
        CompareOp::LtEq => [Unbounded, Included(value)],
        CompareOp::Gt => [Excluded(value), Unbounded],
        CompareOp::GtEq => [Included(value), Unbounded],
    })
}
