//! Failures of index methods that tests plant.

/// A failure that a test injects into an index method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexFault {
    /// The name of the index method that fails, such as `gin`. `None` means all methods.
    pub method: Option<&'static str>,
    /// Whether the index method panics instead of returning an error.
    pub panics: bool,
}
