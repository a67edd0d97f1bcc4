//! A user-defined aggregate, prepared for one call site.
//!
//! The query collects the arguments of a group or a frame with `array_agg`, which also applies `DISTINCT`, `ORDER BY` and
//! `FILTER`. The session then folds that array, because a transition function may run statements.
//!
//! Frames that all begin with their partition are folded in one pass. The call then gets the array of the whole partition
//! and an array with the length of each frame, and returns an array with a result for each distinct length.

use std::sync::Arc;

use nodedb_types::{DataType, Value};

use super::simple::SimpleExpression;
use crate::routine::Callee;

/// A user-defined aggregate, prepared for the types of one call. It is kept in [`Callee::compiled`].
pub struct Folding {
    pub initial: Value,
    pub state: DataType,
    /// Whether each element of the array is a row of the arguments. Otherwise it is the only argument.
    pub has_rows: bool,
    /// `None` for `array_append`, which is applied to all elements at once.
    pub transition: Option<Step>,
    pub finish: Option<Step>,
    /// The number of NULLs that `finish` gets after the state.
    pub extra: usize,
}

/// A call of a transition function or a final function.
pub struct Step {
    pub is_strict: bool,
    pub code: Code,
}

pub enum Code {
    /// A built-in or inlined function. The parameters of the expression are its arguments.
    Expression(Arc<SimpleExpression>),
    Routine(Arc<Callee>),
}
