//! Reads in the order of an array column, such as the path of a comment in its thread.
//!
//! An index has arrays with other bounds or dimensions out of order, but only among those with the same first element
//! ([`nodedb_types::key`]). So a read returns the rows of whole first elements, and an incremental sort follows it.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::{Argument, Function, Kernel, Returns};
use nodedb_expr::rel::SortKey;
use nodedb_types::value::Array;
use nodedb_types::{Result, Value, key};

use super::Planned;
use crate::plan::small::{Needs, Node, Step};

static FIRST_ELEMENT: Function = Function::new(
    "first_element",
    &[Argument::Array],
    Returns::Same,
    Kernel::Row(first_element),
    "an array with only the first element of another, or an empty one",
);

fn first_element(arguments: &[Value]) -> Result<Value> {
    match &arguments[0] {
        Value::Array(array) if !array.is_empty() => {
            Array::new(array.element(), [&array.get(0)?]).map(Value::Array)
        }
        other => Ok(other.clone()),
    }
}

fn is_array(key: &SortKey) -> bool {
    !key::is_in_order(&key.expr.data_type())
}

/// The number of leading `keys` that one read can be sorted by. No key may follow an array.
pub(super) fn keys_max(keys: &[&SortKey]) -> usize {
    let first = keys.iter().position(|key| is_array(key));
    first.map_or(keys.len(), |at| at + 1)
}

impl Planned {
    /// Completes the order of a read whose last sort key is an array. Other plans stay as they are.
    pub(super) fn with_arrays_sorted(self) -> Planned {
        let Node::Read(read) = &self.node else {
            return self;
        };
        let Some((last, others)) = read.order.split_last().filter(|(last, _)| is_array(last))
        else {
            return self;
        };
        let mut runs = Vec::from_iter(others.iter().map(|key| key.expr.clone()));
        runs.push(Expr::Call {
            function: &FIRST_ELEMENT,
            arguments: vec![last.expr.clone()],
            returns: last.expr.data_type(),
        });
        let sort = Step::Sort(read.order.clone());
        self.then(Needs::Runs(runs), sort)
    }
}
