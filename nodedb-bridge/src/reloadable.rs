//! The value of a setting that a reload of the configuration replaces while other threads use it.

use std::sync::{Arc, PoisonError, RwLock};

/// A value that can be replaced at any time. Clones share it. Reading takes a lock, so cores must not use it (P2).
#[derive(Clone, Debug, Default)]
pub struct Reloadable<T>(Arc<RwLock<Arc<T>>>);

impl<T> Reloadable<T> {
    /// Returns the current value.
    pub fn get(&self) -> Arc<T> {
        self.0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Replaces the value for all clones.
    pub fn set(&self, value: Arc<T>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = value;
    }
}

impl<T> From<T> for Reloadable<T> {
    fn from(value: T) -> Reloadable<T> {
        Reloadable(Arc::new(RwLock::new(Arc::new(value))))
    }
}

impl<T: PartialEq> PartialEq for Reloadable<T> {
    fn eq(&self, other: &Reloadable<T>) -> bool {
        self.get() == other.get()
    }
}
