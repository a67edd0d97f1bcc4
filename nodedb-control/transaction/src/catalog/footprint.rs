//! Estimates the memory that definitions take, by owner (B2).
//!
//! The estimate is made from the stored row of a definition, so it needs no upkeep when a definition gets a new part.
//! Definitions are immutable, so each is measured once.

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use nodedb_bridge::budget::share::Claimant;
use nodedb_types::limits::{DEFINITION_BYTES_MIN, DEFINITION_COPIES};
use nodedb_types::{Collection, CollectionId, DatabaseId, Index, Result, RoleId, Value, budget};

use super::object::Object;
use super::pending::Change;
use super::{Snapshot, namespace, sequence, stream, system};

/// The database in a row does not change its size.
const ANY: DatabaseId = DatabaseId::DEFAULT;

type Definition = Arc<dyn Any + Send + Sync>;

/// By the address of a definition, which the weak reference keeps from being used again.
type Measured = HashMap<usize, (Weak<dyn Any + Send + Sync>, usize)>;

/// A cache of the estimated memory sizes of catalog definitions. Clones share it.
#[derive(Clone, Default)]
pub struct Footprints {
    measured: Arc<Mutex<Measured>>,
    /// Bytes of definitions that may be added before all are counted again.
    credit: Arc<AtomicUsize>,
}

impl Footprints {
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
        self.credit.fetch_update(Relaxed, Relaxed, rest).is_ok()
    }

    fn measure(&self, of: Definition, row: impl FnOnce() -> Result<Vec<Value>>) -> Result<usize> {
        budget::tick();
        let address = Arc::as_ptr(&of).addr();
        if let Some((_, bytes)) = self.lock().get(&address) {
            return Ok(*bytes);
        }
        let stored: usize = row()?
            .iter()
            .map(nodedb_expr::expr::simple::value_bytes)
            .sum();
        let bytes = DEFINITION_BYTES_MIN + DEFINITION_COPIES * stored;
        let mut all = self.lock();
        if all.len() == all.capacity() {
            all.retain(|_, (known, _)| known.strong_count() > 0);
            let live = all.len();
            all.reserve(live);
        }
        all.insert(address, (Arc::downgrade(&of), bytes));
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

    /// Returns, for each payer, the estimated bytes of memory used by its definitions in `catalogs`. Roles and databases are
    /// taken from the last of them. Superusers are left out.
    pub fn by_payer(&self, catalogs: &[Arc<Snapshot>]) -> Result<BTreeMap<RoleId, usize>> {
        let mut all = BTreeMap::new();
        for catalog in catalogs {
            self.add(catalog, definitions(catalog), &mut all)?;
        }
        if let Some(last) = catalogs.last() {
            let roles = last.all_roles().into_iter().map(Change::MakeRole);
            let databases = last.all_databases().cloned().map(Change::PutDatabase);
            self.add(last, roles.chain(databases), &mut all)?;
        }
        Ok(all)
    }

    /// Returns the estimated bytes of the definitions in one database. Those of superusers are left out.
    pub fn of_database(&self, catalog: &Snapshot) -> Result<usize> {
        let mut all = BTreeMap::new();
        self.add(catalog, definitions(catalog), &mut all)?;
        Ok(all.values().sum())
    }

    fn add(
        &self,
        catalog: &Snapshot,
        changes: impl Iterator<Item = Change>,
        to: &mut BTreeMap<RoleId, usize>,
    ) -> Result<()> {
        for change in changes {
            budget::tick();
            if let Some(payer) = payer(catalog, &change) {
                *to.entry(payer).or_default() += self.of_change(&change)?;
            }
        }
        Ok(())
    }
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
