//! The parts of a set query that are kept between executions. `access/kept.rs` makes and uses them.

use nodedb_bridge::plan::SetQuery;
use nodedb_expr::rel::{ColumnId, Scan};
use nodedb_types::budget;

/// Most bytes of a plan that an execution adds to its cached statement. No account is charged for them.
pub(crate) const PLAN_BYTES_MAX: usize = 128 << 10;
/// Most bytes that a plan keeps for one of its requests.
pub(crate) const REQUEST_BYTES_MAX: usize = 16 << 10;

/// Returns the result of `build` unless it holds more than `bytes_max` bytes. Call it inside a [`budget::scope`].
pub(crate) fn if_small<T>(bytes_max: usize, build: impl FnOnce() -> Option<T>) -> Option<T> {
    let before = budget::held();
    build().filter(|_| budget::held() <= before + bytes_max)
}

/// A planned set query without the values of its conditions.
pub(crate) struct KeptQuery {
    pub scan: Scan,
    /// The order and the output. It has no sources.
    pub query: SetQuery,
    /// The position of the access path's index among the primary key and the ordered indexes.
    pub tree: Option<usize>,
    /// The indexed columns that the conditions restrict, by their positions in the table.
    pub restrictions: Vec<(usize, Allowed)>,
    /// The hidden columns of the partial indexes that apply. Then, for each condition, `None` and the columns that it reads.
    pub shape: Vec<Option<ColumnId>>,
    /// Whether an order was asked for. The query has none if the conditions fix all sort keys.
    pub is_ordered: bool,
    /// Whether the ordered scan covers only the ranges of the access path.
    pub is_order_within: bool,
}

/// The kind of values that a condition allows for a column.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Allowed {
    Null,
    One,
    List,
    Range,
}
