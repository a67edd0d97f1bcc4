//! Estimates the memory that definitions take, by owner (B2).
//!
//! The estimate is made from the stored row of a definition, so it needs no upkeep when a definition gets a new part.
//! Definitions are immutable, so each is measured once.
//!
//! Two more things count for an owner. One is the memory of its empty tables and indexes on each shard. The other is its **old
//! definitions**: those that were replaced or dropped, but that a snapshot, a plan or a core still holds.

use std::any::Any;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use nodedb_bridge::budget::share::Claimant;
use nodedb_types::limits::{DEFINITION_BYTES_MIN, DEFINITION_COPIES, DEFINITION_SHARD_BYTES};
use nodedb_types::{Collection, CollectionId, DatabaseId, Index, Result, RoleId, Value, budget};

use super::object::Object;
use super::pending::Change;
use super::{Snapshot, namespace, sequence, stream, system};

/// The database in a row does not change its size.
const ANY: DatabaseId = DatabaseId::DEFAULT;

type Definition = Arc<dyn Any + Send + Sync>;

/// Measures the memory of an empty index on one shard.
type MeasureIndex = fn(&Index, &Collection) -> usize;

/// What is known of one definition.
struct Entry {
    definition: Weak<dyn Any + Send + Sync>,
    bytes: usize,
    /// The role that it has last counted for.
    payer: Option<RoleId>,
    /// Its memory on one shard, once that is known.
    shard_bytes: Option<usize>,
}

/// By the address of a definition, which the weak reference keeps from being used again.
type Measured = HashMap<usize, Entry>;

/// A cache of the estimated memory sizes of catalog definitions. Clones share it.
#[derive(Clone)]
pub struct Footprints {
    measured: Arc<Mutex<Measured>>,
    /// Bytes of definitions that may be added before all are counted again.
    credit: Arc<AtomicUsize>,
    shards: usize,
    measure_index: Arc<OnceLock<MeasureIndex>>,
}

impl Footprints {
    pub fn new(shards: u16) -> Footprints {
        Footprints {
            measured: Arc::default(),
            credit: Arc::default(),
            shards: usize::from(shards),
            measure_index: Arc::default(),
        }
    }

    /// Sets the function of the data plane that measures an empty index. Only the first call has an effect.
    pub fn measure_with(&self, measure_index: MeasureIndex) {
        let _ = self.measure_index.set(measure_index);
    }

    fn lock(&self) -> MutexGuard<'_, Measured> {
        self.measured.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_credit(&self, bytes: usize) {
        self.credit.store(bytes, Relaxed);
    }

    /// Deducts `bytes` from the credit: the amount by which the catalog may grow before its memory use must be measured
    /// again. Returns false if too little credit is left, and the caller must then measure.
    pub fn spend_credit(&self, bytes: usize) -> bool {
        let rest = |credit: usize| (credit > bytes).then(|| credit - bytes);
        self.credit.try_update(Relaxed, Relaxed, rest).is_ok()
    }

    fn measure(&self, of: Definition, row: impl FnOnce() -> Result<Vec<Value>>) -> Result<usize> {
        budget::tick();
        let address = Arc::as_ptr(&of).addr();
        if let Some(known) = self.lock().get(&address) {
            return Ok(known.bytes);
        }
        let stored: usize = row()?
            .iter()
            .map(nodedb_expr::expr::simple::value_bytes)
            .sum();
        let bytes = DEFINITION_BYTES_MIN + DEFINITION_COPIES * stored;
        let mut all = self.lock();
        if all.len() == all.capacity() {
            all.retain(|_, known| known.definition.strong_count() > 0);
            let live = all.len();
            all.reserve(live);
        }
        let entry = Entry {
            definition: Arc::downgrade(&of),
            bytes,
            payer: None,
            shard_bytes: None,
        };
        all.entry(address).or_insert(entry);
        Ok(bytes)
    }

    /// Estimates the bytes of memory used by the catalog definition that a schema change creates, if any.
    pub fn of_change(&self, change: &Change) -> Result<usize> {
        match change {
            Change::MakeCollection(new) | Change::ChangeCollection(new) => {
                self.measure(new.clone(), || system::collection_row(new, ANY))
            }
            Change::MakeIndex(new) | Change::ChangeIndex(new) => {
                self.measure(new.clone(), || system::index_row(new))
            }
            Change::MakeSequence(new) | Change::AlterSequence { new, .. } => {
                let new = &new.definition;
                self.measure(new.clone(), || sequence::sequence_row(new, ANY))
            }
            Change::MakeNamespace(new) => self.measure(new.clone(), || namespace::row(new, ANY)),
            Change::PutObject(new) => {
                let index = match new {
                    Object::Routine(own) => own.body.bytes(),
                    _ => 0,
                };
                Ok(index + self.measure(new.shared(), || new.row(ANY))?)
            }
            Change::ChangeStream(new) | Change::PutFeed { feed: new, .. } => {
                let options = || Ok(stream::options_row(new)?.unwrap_or_default());
                self.measure(new.clone(), options)
            }
            Change::MakeRole(new) => self.measure(new.clone(), || super::role::row(new)),
            Change::PutDatabase(new) => self.measure(new.clone(), || super::database::row(new)),
            _ => Ok(0),
        }
    }

    /// Returns [`Footprints::of_change`] plus the memory that the definition takes on the cores, and records its payer.
    /// `catalog` must have the change applied.
    pub fn with_cores(&self, catalog: &Snapshot, change: &Change) -> Result<usize> {
        let bytes = self.of_change(change)?;
        let Some(address) = address(change) else {
            return Ok(bytes);
        };
        let known = self.lock().get(&address).and_then(|own| own.shard_bytes);
        let shard_bytes = known.or_else(|| self.shard_bytes(catalog, change));
        let payer = payer(catalog, change);
        if let Some(own) = self.lock().get_mut(&address) {
            (own.payer, own.shard_bytes) = (payer.or(own.payer), shard_bytes);
        }
        Ok(bytes + self.shards * shard_bytes.unwrap_or(0))
    }

    /// Returns the memory of an empty table or index on one shard, with its history and its table of unique entries. Returns
    /// `None` for other definitions, and for an index whose columns `catalog` does not have.
    fn shard_bytes(&self, catalog: &Snapshot, change: &Change) -> Option<usize> {
        match change {
            Change::MakeCollection(table) | Change::ChangeCollection(table) => {
                let copies = 1 + usize::from(table.properties.versioning.is_some());
                Some(copies * DEFINITION_SHARD_BYTES)
            }
            Change::MakeIndex(index) | Change::ChangeIndex(index) => {
                let table = catalog.collection_by_id(index.collection)?;
                let last = index.columns.iter().max()?;
                let measure = self
                    .measure_index
                    .get()
                    .filter(|_| *last < table.columns.len())?;
                let copies = 1 + usize::from(index.properties.history.is_some());
                let entries = usize::from(index.unique.is_some()) * DEFINITION_SHARD_BYTES;
                Some(copies * measure(index, table) + entries)
            }
            _ => None,
        }
    }

    /// Returns, for each payer, the estimated bytes of memory used by its definitions in `catalogs`. Roles and databases are
    /// taken from the last of them. Superusers are left out.
    pub fn by_payer(&self, catalogs: &[Arc<Snapshot>]) -> Result<BTreeMap<RoleId, usize>> {
        let mut all = BTreeMap::<RoleId, usize>::new();
        for (catalog, change) in budget::ticking(all_definitions(catalogs)) {
            if let Some(payer) = payer(catalog, &change) {
                *all.entry(payer).or_default() += self.with_cores(catalog, &change)?;
            }
        }
        Ok(all)
    }

    /// Returns, for each payer, the estimated bytes of its definitions that are still in memory but not in `catalogs`.
    pub fn old_by_payer(&self, catalogs: &[Arc<Snapshot>]) -> BTreeMap<RoleId, usize> {
        let current = budget::ticking(all_definitions(catalogs));
        let current: HashSet<usize> = current.filter_map(|(_, own)| address(&own)).collect();
        let mut all = BTreeMap::<RoleId, usize>::new();
        for (address, own) in self.lock().iter() {
            if let Some(payer) = own.payer
                && own.definition.strong_count() > 0
                && !current.contains(address)
            {
                *all.entry(payer).or_default() += own.bytes;
            }
        }
        all
    }

    /// Returns the estimated bytes of the definitions in one database. Those of superusers are left out.
    pub fn of_database(&self, catalog: &Snapshot) -> Result<usize> {
        let paid =
            budget::ticking(definitions(catalog)).filter(|own| payer(catalog, own).is_some());
        paid.map(|own| self.of_change(&own)).sum()
    }
}

/// Returns the address of the definition that a schema change creates, if any.
fn address(change: &Change) -> Option<usize> {
    Some(match change {
        Change::MakeCollection(new) | Change::ChangeCollection(new) => Arc::as_ptr(new).addr(),
        Change::MakeIndex(new) | Change::ChangeIndex(new) => Arc::as_ptr(new).addr(),
        Change::MakeSequence(new) | Change::AlterSequence { new, .. } => {
            Arc::as_ptr(&new.definition).addr()
        }
        Change::MakeNamespace(new) => Arc::as_ptr(new).addr(),
        Change::PutObject(new) => Arc::as_ptr(&new.shared()).addr(),
        Change::ChangeStream(new) | Change::PutFeed { feed: new, .. } => Arc::as_ptr(new).addr(),
        Change::MakeRole(new) => Arc::as_ptr(new).addr(),
        Change::PutDatabase(new) => Arc::as_ptr(new).addr(),
        _ => return None,
    })
}

/// The definitions of several catalogs, each with its catalog. Roles and databases are taken from the last catalog.
fn all_definitions(catalogs: &[Arc<Snapshot>]) -> impl Iterator<Item = (&Arc<Snapshot>, Change)> {
    let shared = catalogs.last().into_iter().flat_map(|last| {
        let roles = last.all_roles().into_iter().map(Change::MakeRole);
        let databases = last.all_databases().cloned().map(Change::PutDatabase);
        roles.chain(databases).map(move |own| (last, own))
    });
    let each = catalogs.iter();
    each.flat_map(|catalog| definitions(catalog).map(move |own| (catalog, own)))
        .chain(shared)
}

/// All definitions of a catalog that have an owner, as the changes that would make them.
fn definitions(catalog: &Snapshot) -> impl Iterator<Item = Change> {
    let tables = catalog.all_collections().cloned();
    (tables.map(Change::MakeCollection))
        .chain(catalog.all_indexes().cloned().map(Change::MakeIndex))
        .chain(catalog.all_sequences().cloned().map(Change::MakeSequence))
        .chain(catalog.all_objects().cloned().map(Change::PutObject))
        .chain(catalog.all_streams().cloned().map(Change::ChangeStream))
        .chain((catalog.all_namespaces().into_iter()).map(Change::MakeNamespace))
}

/// Returns the old definition that `change` replaces, if the catalog `before` has one. The definition is wrapped in a
/// `Change`.
pub fn replaced(before: &Snapshot, change: &Change) -> Option<Change> {
    use Change::{ChangeCollection, ChangeIndex, MakeCollection, MakeIndex, PutObject};
    let is_earlier = |old: &Change| match (old, change) {
        (MakeCollection(old), MakeCollection(new) | ChangeCollection(new)) => {
            old.first_id() == new.first_id()
        }
        // A table rewrite gives it another id.
        (MakeIndex(old), MakeIndex(new) | ChangeIndex(new)) => {
            old.id == new.id || old.name == new.name
        }
        (PutObject(old), PutObject(new)) => old.header().id == new.header().id,
        (Change::MakeNamespace(old), Change::MakeNamespace(new)) => old.id == new.id,
        _ => false,
    };
    match change {
        Change::MakeRole(new) => before.role_by_id(new.id).map(Change::MakeRole),
        _ => definitions(before).find(is_earlier),
    }
}

/// Returns a copy of a schema change without what a dump leaves out: dropped columns and some internal ids. Use the
/// copy only to measure the definition's size, and never apply it to the catalog.
pub fn as_dumped(change: &Change) -> Change {
    const NO_ID: CollectionId = CollectionId(0);
    match change {
        Change::MakeCollection(table) | Change::ChangeCollection(table) => {
            let mut table = Collection::clone(table);
            table.key.clear();
            table
                .columns
                .retain(|own| !own.is_hidden || own.is_generated);
            table.references.iter_mut().for_each(|key| key.to = NO_ID);
            table.properties.first_id = None;
            if let Some(versioning) = &mut table.properties.versioning {
                versioning.history = NO_ID;
            }
            Change::MakeCollection(Arc::new(table))
        }
        Change::MakeIndex(index) | Change::ChangeIndex(index) => {
            let mut index = Index::clone(index);
            index.unique.iter_mut().for_each(|own| own.entries = NO_ID);
            index.properties.history = None;
            Change::MakeIndex(Arc::new(index))
        }
        other => other.clone(),
    }
}

/// Returns the role that pays for the object that a schema change creates or alters. `None` if that is a superuser's.
pub fn payer(catalog: &Snapshot, change: &Change) -> Option<RoleId> {
    if let Change::MakeRole(new) = change {
        return new.budget.payer;
    }
    match catalog.claimant(owner(catalog, change)?) {
        Claimant::Role(payer) => Some(payer),
        _ => None,
    }
}

/// Returns the owner of the object that a schema change creates or alters. For an index or a change stream, it returns
/// the owner of the table.
fn owner(catalog: &Snapshot, change: &Change) -> Option<RoleId> {
    let of_table = |id| Some(catalog.collection_by_id(id)?.access.owner);
    match change {
        Change::MakeCollection(new) | Change::ChangeCollection(new) => Some(new.access.owner),
        Change::MakeIndex(new) | Change::ChangeIndex(new) => of_table(new.collection),
        Change::MakeSequence(new) | Change::AlterSequence { new, .. } => {
            Some(new.definition.access.owner)
        }
        Change::MakeNamespace(new) => Some(new.access.owner),
        Change::PutObject(new) => Some(new.header().access.owner),
        Change::ChangeStream(new) => of_table(new.collection),
        Change::PutDatabase(new) => Some(new.access.owner),
        _ => None,
    }
}
