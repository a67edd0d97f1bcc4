//! The objects that C refers to. A handle is a number that is never reused, so using it after its end is an error, and one
//! thread can close what another one waits for.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use crate::connection::Connection;
use crate::lock;
use crate::reader::Reader;

pub static CONNECTIONS: Handles<Connection> = Handles(Mutex::new(BTreeMap::new()));
pub static RESULTS: Handles<Reader> = Handles(Mutex::new(BTreeMap::new()));

static NEXT: AtomicUsize = AtomicUsize::new(STEP);
/// Handles look like aligned pointers, which some languages require.
const STEP: usize = 16;

pub struct Handles<T>(Mutex<BTreeMap<usize, Arc<T>>>);

impl<T> Handles<T> {
    pub fn insert(&self, object: T) -> usize {
        let handle = NEXT.fetch_add(STEP, Ordering::Relaxed);
        lock(&self.0).insert(handle, Arc::new(object));
        handle
    }

    pub fn get(&self, handle: usize) -> Option<Arc<T>> {
        lock(&self.0).get(&handle).cloned()
    }

    pub fn remove(&self, handle: usize) -> Option<Arc<T>> {
        lock(&self.0).remove(&handle)
    }
}
