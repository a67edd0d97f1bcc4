//! How often a call has to be evaluated.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volatility {
    /// Depends on its arguments only.
    Immutable,
    /// Has one value per statement; folded when the plan is instantiated.
    Stable,
    /// Has a value per row.
    Volatile,
}
