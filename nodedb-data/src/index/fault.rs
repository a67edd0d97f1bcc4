//! Failures of index methods that tests plant.

/// How an index method fails on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexFault {
    /// Its name, such as `gin`. `None` stands for all methods.
    pub method: Option<&'static str>,
    /// It panics instead of returning an error.
    pub panics: bool,
}
