//! Failures of index methods that tests plant.

/// A failure that a test injects into an index method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexFault {
    /// The kind of index into which the test injects the failure, such as `gin`. `None` means every kind.
    pub method: Option<&'static str>,
    /// Whether the injected failure is a panic. If false, the index returns an error.
    pub panics: bool,
}
