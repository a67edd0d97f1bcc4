//! A place in a catalog snapshot for results that depend only on that snapshot.

use std::any::Any;
use std::fmt;
use std::sync::OnceLock;

/// A cache in a catalog snapshot. It holds one value, whose type is defined in a higher crate. The snapshot is immutable
/// and owns the cache, so nothing is ever invalidated.
#[derive(Default)]
pub struct CatalogCache(OnceLock<Box<dyn Any + Send + Sync>>);

impl CatalogCache {
    /// Returns the cached value, which the first call creates. `None` if the first call asked for another type.
    pub fn get<T: Any + Default + Send + Sync>(&self) -> Option<&T> {
        self.0.get_or_init(|| Box::<T>::default()).downcast_ref()
    }
}

impl fmt::Debug for CatalogCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CatalogCache")
    }
}
