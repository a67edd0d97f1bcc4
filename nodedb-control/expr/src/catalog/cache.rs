//! A place in a catalog snapshot for results that depend only on that snapshot.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::routine::Routine;

/// A cache for data derived from one catalog snapshot. The snapshot is immutable, so the cache is never invalidated.
///
/// Its main value is type-erased, because its type is defined in a crate that depends on this one.
#[derive(Default)]
pub struct CatalogCache {
    value: OnceLock<Box<dyn Any + Send + Sync>>,
    /// The operators, casts and rules, which the binder asks for at every operator and cast.
    pub indirect_routines: OnceLock<Vec<Arc<Routine>>>,
}

impl CatalogCache {
    /// Returns the main value in this cache. The first call creates it with `T::default()`, and so fixes its type. A
    /// later call with a different `T` returns `None`.
    pub fn get<T: Any + Default + Send + Sync>(&self) -> Option<&T> {
        self.value
            .get_or_init(|| Box::<T>::default())
            .downcast_ref()
    }
}

impl fmt::Debug for CatalogCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CatalogCache")
    }
}
