//! How often a call has to be evaluated.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volatility {
    /// The function's result depends only on its arguments.
    Immutable,
    /// The function's result stays the same within a statement, as that of `now()` does. So calls can be replaced by their
    /// values at the start of each execution.
    Stable,
    /// The function's result can differ for each row.
    Volatile,
}
