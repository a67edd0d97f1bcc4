//! The definitions of row types and enums, found by a [`Handle`] that fits into a `DataType`.
//!
//! A definition is immutable. `ALTER TYPE` registers a new one, which gets a new handle. Handles are serial numbers of
//! the process, not OIDs, so nodes in one process cannot confuse their types. They are never written to disk.
//!
//! The catalog, bound statements and row values own their definitions ([`Pin`]). A sweep runs after every
//! [`TYPE_SWEEP_BYTES`] of new definitions. It removes those that had no owner and no reader since the sweep before. So
//! the registry holds what its owners hold, and a bounded amount more (B1).
//!
//! Storing, indexing and comparing values needs no definition. Reading one takes a lock only if the thread's small cache
//! misses.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, PoisonError, RwLock};

use super::enumeration::Labels;
use super::row_type::Fields;
use crate::budget;
use crate::limits::TYPE_SWEEP_BYTES;
use crate::name::RelationName;

/// Definitions that each thread remembers.
const CACHED: usize = 16;

/// Identifies the definition of an enum or a row type within this process.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Handle(pub(super) u32);

impl Handle {
    /// The handle of a type that has no enum or row definition attached. All built-in types have this handle. An enum
    /// or a row type that is read from disk also has it, until its definition is looked up in the catalog.
    pub const NONE: Handle = Handle(0);
}

#[derive(Debug)]
pub(super) enum Body {
    Enum(Labels),
    Row(Fields),
}

#[derive(Debug)]
pub(super) struct Definition {
    pub handle: Handle,
    pub oid: u32,
    /// The type's name. `None` for an anonymous row type.
    pub name: Option<RelationName>,
    pub body: Body,
    /// The hash by which an equal definition finds this one.
    content: Option<u64>,
    is_idle: AtomicBool,
}

/// A counted reference to the definition of an enum or a row type. While it exists, the process-wide type registry
/// does not discard that definition.
#[derive(Clone, Debug)]
pub struct Pin(pub(super) Arc<Definition>);

impl Pin {
    /// The approximate memory of an anonymous row type, in bytes. It is 0 for a type that belongs to the catalog.
    pub fn anonymous_bytes(&self) -> usize {
        match (&self.0.name, &self.0.body) {
            (None, Body::Row(fields)) => fields.bytes(),
            _ => 0,
        }
    }
}

impl PartialEq for Pin {
    fn eq(&self, other: &Pin) -> bool {
        self.0.handle == other.0.handle
    }
}

#[derive(Default)]
struct Registry {
    by_handle: HashMap<Handle, Arc<Definition>>,
    by_content: HashMap<u64, Handle>,
    last: u32,
    bytes_since_sweep: usize,
}

static REGISTRY: LazyLock<RwLock<Registry>> = LazyLock::new(RwLock::default);
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

thread_local! {
    static CACHE: RefCell<[Option<Arc<Definition>>; CACHED]> =
        const { RefCell::new([const { None }; CACHED]) };
    static COLLECTED: RefCell<Option<HashMap<Handle, Pin>>> = const { RefCell::new(None) };
}

/// Pins every definition that the calling thread registers, for as long as it is the thread's newest collector. A `DataType`
/// does not own its definition, so whatever keeps bound expressions must keep these pins with them.
pub struct PinCollector {
    outer: Option<HashMap<Handle, Pin>>,
}

impl PinCollector {
    #[must_use]
    pub fn start() -> PinCollector {
        PinCollector {
            outer: COLLECTED.replace(Some(HashMap::new())),
        }
    }

    pub fn finish(self) -> Vec<Pin> {
        COLLECTED
            .take()
            .into_iter()
            .flat_map(HashMap::into_values)
            .collect()
    }
}

impl Drop for PinCollector {
    fn drop(&mut self) {
        COLLECTED.set(self.outer.take());
    }
}

/// Looks up the type definition for a handle. `None` for [`Handle::NONE`], and if the registry has removed the definition
/// as unused.
pub(super) fn find(handle: Handle) -> Option<Pin> {
    if handle == Handle::NONE {
        return None;
    }
    CACHE.with_borrow_mut(|cache| {
        let slot = &mut cache[handle.0 as usize % CACHED];
        if slot.as_ref().is_none_or(|known| known.handle != handle) {
            let registry = REGISTRY.read().unwrap_or_else(PoisonError::into_inner);
            *slot = Some(used(registry.by_handle.get(&handle)?));
        }
        slot.clone().map(Pin)
    })
}

fn used(definition: &Arc<Definition>) -> Arc<Definition> {
    definition.is_idle.store(false, Ordering::Relaxed);
    definition.clone()
}

/// Registers the definition of an enum or a row type. Row types with the same content share one definition, so they compare
/// equal.
pub(super) fn register(oid: u32, name: Option<RelationName>, body: Body) -> Pin {
    let pin = find_or_insert(oid, name, body);
    COLLECTED.with_borrow_mut(|all| all.as_mut()?.insert(pin.0.handle, pin.clone()));
    pin
}

fn find_or_insert(oid: u32, name: Option<RelationName>, body: Body) -> Pin {
    let (content, bytes) = match &body {
        Body::Row(fields) => (Some(HASHER.hash_one((oid, &name, fields))), fields.bytes()),
        Body::Enum(labels) => (None, labels.bytes()),
    };
    let bytes = bytes + size_of::<Definition>();
    budget::reserve(bytes);
    let equal = |registry: &Registry| {
        let known = &registry.by_handle[registry.by_content.get(&content?)?];
        let has_fields = matches!((&known.body, &body), (Body::Row(a), Body::Row(b)) if a == b);
        (has_fields && known.oid == oid && known.name == name).then(|| Pin(used(known)))
    };
    if let Some(known) = equal(&REGISTRY.read().unwrap_or_else(PoisonError::into_inner)) {
        return known;
    }
    let mut registry = REGISTRY.write().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = equal(&registry) {
        return known;
    }
    let handle = registry.free_handle();
    let definition = Arc::new(Definition {
        handle,
        oid,
        name,
        body,
        content,
        is_idle: AtomicBool::new(false),
    });
    registry.by_handle.insert(handle, definition.clone());
    registry
        .by_content
        .extend(content.map(|hash| (hash, handle)));
    registry.bytes_since_sweep += bytes;
    let swept = (registry.bytes_since_sweep >= TYPE_SWEEP_BYTES).then(|| registry.sweep());
    // Their memory is freed without the lock.
    drop(registry);
    drop(swept);
    Pin(definition)
}

impl Registry {
    fn free_handle(&mut self) -> Handle {
        loop {
            self.last = self.last.wrapping_add(1);
            let handle = Handle(self.last);
            if handle != Handle::NONE && !self.by_handle.contains_key(&handle) {
                return handle;
            }
        }
    }

    fn sweep(&mut self) -> Vec<Arc<Definition>> {
        self.bytes_since_sweep = 0;
        let is_unused = |_: &Handle, definition: &mut Arc<Definition>| {
            let has_no_owner = Arc::strong_count(definition) == 1;
            definition.is_idle.swap(has_no_owner, Ordering::Relaxed) && has_no_owner
        };
        let swept: Vec<_> = self.by_handle.extract_if(is_unused).map(|e| e.1).collect();
        for hash in swept.iter().filter_map(|definition| definition.content) {
            self.by_content.remove(&hash);
        }
        swept
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datatype::{DataType, RowType};

    #[test]
    fn only_definitions_without_an_owner_are_swept() {
        let row = |name: String| RowType::anonymous([(name, DataType::Int4)]).unwrap();
        let (kept, lost) = (row("kept".to_owned()), row("lost".to_owned()));
        assert_eq!(kept, row("kept".to_owned()));
        let _pin = DataType::Record(kept).pin();
        for number in 0..3 * TYPE_SWEEP_BYTES / 1000 {
            row(format!("{number:01000}"));
        }
        let registry = REGISTRY.read().unwrap();
        assert!(registry.by_handle.contains_key(&kept.handle));
        assert!(!registry.by_handle.contains_key(&lost.handle));
    }
}
