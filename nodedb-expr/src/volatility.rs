//! How often a call has to be evaluated.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volatility {
    /// The function's result depends only on its arguments.
    Immutable,
    /// The function's result stays the same within a statement. Calls are folded into constants when the plan is
    /// instantiated.
    Stable,
    /// The function's result can differ for each row.
    Volatile,
}
