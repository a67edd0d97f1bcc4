//! A place in a catalog snapshot for results that depend only on that snapshot.

use std::any::Any;
use std::fmt;
use std::sync::OnceLock;

/// Holds one value whose type belongs to a higher crate. The snapshot owns it, so nothing is ever invalidated.
#[derive(Default)]
pub struct CatalogCache(OnceLock<Box<dyn Any + Send + Sync>>);

impl CatalogCache {
    /// The cached value, which the first call creates. `None` if that call has asked for another type.
    pub fn get<T: Any + Default + Send + Sync>(&self) -> Option<&T> {
        self.0.get_or_init(|| Box::<T>::default()).downcast_ref()
    }
}

impl fmt::Debug for CatalogCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CatalogCache")
    }
}
