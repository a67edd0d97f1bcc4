//! The models that stay in memory. Their number and their total size are limited.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_types::Result;
use tokio::sync::OnceCell;

/// Also counts the models that are still loading, or have failed to load.
const MODELS_MAX: usize = 8;

/// A model and its size in bytes, once it is loaded.
type Slot<M> = Arc<OnceCell<(Arc<M>, usize)>>;

pub(super) struct Loaded<M> {
    bytes_max: usize,
    /// By name. The least recently used model comes first.
    slots: Mutex<Vec<(String, Slot<M>)>>,
}

impl<M> Loaded<M> {
    pub(super) fn new(bytes_max: usize) -> Loaded<M> {
        let slots = Mutex::default();
        Loaded { bytes_max, slots }
    }

    /// Returns a model. If it is not in memory, `load` returns it with its size, and others are evicted to make room. So
    /// a model above the limit is kept alone. An evicted model is freed when its last call ends.
    pub(super) async fn get<F: Future<Output = Result<(M, usize)>>>(
        &self,
        name: &str,
        load: impl FnOnce() -> F,
    ) -> Result<Arc<M>> {
        let slot = self.slot(name);
        let load = || async move {
            let loaded = load().await;
            loaded.map(|(model, bytes)| (Arc::new(model), bytes))
        };
        let model = slot.get_or_try_init(load).await?.0.clone();
        self.evict_others(name);
        Ok(model)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(String, Slot<M>)>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn slot(&self, name: &str) -> Slot<M> {
        let mut slots = self.lock();
        let at = slots.iter().position(|(own, _)| own == name);
        let slot = at.map(|at| slots.remove(at).1).unwrap_or_default();
        if slots.len() == MODELS_MAX {
            slots.remove(0);
        }
        slots.push((name.to_owned(), slot.clone()));
        slot
    }

    fn evict_others(&self, name: &str) {
        let size = |slot: &Slot<M>| slot.get().map_or(0, |(_, bytes)| *bytes);
        let mut slots = self.lock();
        while slots.iter().map(|(_, slot)| size(slot)).sum::<usize>() > self.bytes_max
            && let Some(at) = slots
                .iter()
                .position(|(own, slot)| own != name && slot.initialized())
        {
            slots.remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn the_least_recently_used_models_make_room() {
        let loaded = Loaded::new(100);
        let names_after = |name: &str, bytes: usize| {
            let model = loaded.get(name, || async move { Ok(((), bytes)) });
            assert!(matches!(model.now_or_never(), Some(Ok(_))));
            String::from_iter(loaded.lock().iter().map(|(name, _)| name.as_str()))
        };
        assert_eq!(names_after("a", 40), "a");
        assert_eq!(names_after("b", 40), "ab");
        assert_eq!(names_after("a", 40), "ba");
        assert_eq!(names_after("c", 40), "ac");
        assert_eq!(names_after("d", 500), "d");
        for name in ["1", "2", "3", "4", "5", "6", "7", "8"] {
            names_after(name, 1);
        }
        assert_eq!(names_after("9", 1), "23456789");
    }
}
