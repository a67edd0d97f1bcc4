//! Estimates the index entries of written rows. A core adds them only at the commit, when it is too late to refuse (B2).
//!
//! 1. A write pays for an entry in each index of its table, also in one that is not committed yet.
//! 2. A new index pays for the uncommitted rows of its table. For that, the column sizes of these rows are added up.
//!
//! An estimate holds only until the next measurement after the commit.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_bridge::op::{is_inverted, vector};
use nodedb_types::row::RowView;
use nodedb_types::{Collection, CollectionId, Index, IndexId, Result, TxnId};

use super::metered::Payer;

/// An estimate of what an index entry takes beside its values.
const ENTRY_OVERHEAD_BYTES: u64 = 16;
/// The links of a row in a vector index take so many bytes for each unit of the option `m`.
const LINK_BYTES: u64 = 8;
/// How many times a value counts in an index of words or elements.
const INVERTED_SIZE_FACTOR: u64 = 4;
/// The number of sums in a [`Tally`]. The columns of a wider table share them.
const TALLY_COLUMNS: usize = 32;

/// What the indexes of a table add to each of its rows.
#[derive(Clone, Debug, Default)]
pub(super) struct Cost {
    bytes_per_row: u64,
    /// The indexed columns, each with how many times its value counts.
    columns: BTreeMap<usize, u64>,
    /// Whether the table has a `fulltext` or `gin` index.
    pub is_inverted: bool,
    /// Whether the table has a history, which gets a copy of each row and of its entries.
    pub has_history: bool,
}

impl Cost {
    fn add(&mut self, index: &Index) {
        let has_words = is_inverted(index);
        self.is_inverted |= has_words;
        self.bytes_per_row += ENTRY_OVERHEAD_BYTES;
        if index.method == vector::CONTRACT.method {
            self.bytes_per_row +=
                LINK_BYTES * vector::Options::of(index).unwrap_or_default().m as u64;
        }
        let factor = if has_words { INVERTED_SIZE_FACTOR } else { 1 };
        for at in &index.columns {
            *self.columns.entry(*at).or_default() += factor;
        }
    }

    /// The bytes of the entries of an encoded row.
    pub(super) fn entry_bytes(&self, row: &[u8]) -> u64 {
        let view = RowView::new(row).ok();
        let size = |at: usize| view.as_ref().map_or(0, |own| value_bytes(own, at));
        let values = self.columns.iter().map(|(at, factor)| factor * size(*at));
        self.bytes_per_row + values.sum::<u64>()
    }
}

/// It is 0 for a value that is stored out of line.
fn value_bytes(row: &RowView<'_>, column: usize) -> u64 {
    let value = row.column_bytes(column).ok().flatten();
    value.map_or(0, |own| own.len() as u64)
}

/// The costs of the collections that a request writes, in their order.
#[derive(Clone, Debug, Default)]
pub(super) struct Costs(Option<Arc<[Option<Arc<Cost>>]>>);

impl Costs {
    pub(super) fn of(&self, table: usize) -> Option<&Cost> {
        self.0.as_ref()?.get(table)?.as_deref()
    }

    /// The bytes of the entries of an encoded row in the collection at position `table`.
    pub(super) fn entry_bytes(&self, table: usize, row: &[u8]) -> u64 {
        self.of(table).map_or(0, |own| own.entry_bytes(row))
    }
}

/// The number and the column sizes of the rows that an open transaction has written to one table.
#[derive(Debug, Default)]
pub(super) struct Tally {
    rows: AtomicU64,
    columns: [AtomicU64; TALLY_COLUMNS],
}

impl Tally {
    pub(super) fn add<'r>(&self, rows: impl Iterator<Item = &'r [u8]>) {
        let (mut count, mut sums) = (0, [0; TALLY_COLUMNS]);
        for row in rows.filter_map(|row| RowView::new(row).ok()) {
            count += 1;
            for at in 0..row.columns() {
                sums[at % TALLY_COLUMNS] += value_bytes(&row, at);
            }
        }
        self.rows.fetch_add(count, Relaxed);
        for (total, sum) in self.columns.iter().zip(sums).filter(|(_, sum)| *sum > 0) {
            total.fetch_add(sum, Relaxed);
        }
    }

    fn entry_bytes(&self, cost: &Cost) -> u64 {
        let size = |at: usize| self.columns[at % TALLY_COLUMNS].load(Relaxed);
        let values = cost.columns.iter().map(|(at, factor)| factor * size(*at));
        self.rows.load(Relaxed) * cost.bytes_per_row + values.sum::<u64>()
    }
}

/// A tally refuses nothing. It only adds the rows that a core computes.
impl Payer for Tally {
    fn take(&self, _: u64) -> Result<()> {
        Ok(())
    }

    fn note_row(&self, row: &[u8]) {
        self.add(std::iter::once(row));
    }
}

/// The indexes of one database, committed or not. All workers share it.
#[derive(Debug, Default)]
pub(super) struct Indexes {
    state: Mutex<State>,
    /// Whether the state has anything of an open transaction.
    has_open: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// The costs according to the catalog.
    tables: BTreeMap<CollectionId, Arc<Cost>>,
    /// The indexes of each table that are not in the catalog yet, each with the transaction that creates it.
    uncommitted: BTreeMap<CollectionId, BTreeMap<IndexId, (TxnId, Index)>>,
    tallies: BTreeMap<TxnId, BTreeMap<CollectionId, Arc<Tally>>>,
}

impl State {
    fn cost(&self, table: CollectionId) -> Option<Arc<Cost>> {
        let mut cost = self.tables.get(&table).cloned();
        let more = self
            .uncommitted
            .get(&table)
            .into_iter()
            .flat_map(BTreeMap::values);
        for (_, index) in more {
            Arc::make_mut(cost.get_or_insert_default()).add(index);
        }
        cost
    }
}

impl Indexes {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Follows a new catalog with these tables and indexes.
    pub(super) fn set<'c>(
        &self,
        tables: impl Iterator<Item = &'c Arc<Collection>>,
        indexes: impl Iterator<Item = &'c Arc<Index>>,
    ) {
        let (mut costs, mut ids) = (BTreeMap::<CollectionId, Arc<Cost>>::new(), Vec::new());
        for table in tables.filter(|own| own.properties.versioning.is_some()) {
            Arc::make_mut(costs.entry(table.id).or_default()).has_history = true;
        }
        for index in indexes {
            Arc::make_mut(costs.entry(index.collection).or_default()).add(index);
            ids.push((index.collection, index.id));
        }
        let mut state = self.lock();
        for (table, id) in ids {
            if let Some(own) = state.uncommitted.get_mut(&table) {
                own.remove(&id);
            }
        }
        std::mem::swap(&mut state.tables, &mut costs);
    }

    pub(super) fn costs(&self, collections: &[CollectionId]) -> Costs {
        let state = self.lock();
        let has_cost =
            |id: &CollectionId| state.tables.contains_key(id) || state.uncommitted.contains_key(id);
        if !collections.iter().any(has_cost) {
            return Costs(None);
        }
        Costs(Some(collections.iter().map(|id| state.cost(*id)).collect()))
    }

    pub(super) fn tally(&self, txn: TxnId, table: CollectionId) -> Arc<Tally> {
        let mut state = self.lock();
        self.has_open.store(true, Relaxed);
        let tables = state.tallies.entry(txn).or_default();
        tables.entry(table).or_default().clone()
    }

    /// Notes an index that `txn` creates. Calls `charge` for each transaction that has uncommitted rows in its table, with the
    /// bytes of their entries. None of these transactions ends meanwhile.
    pub(super) fn add(
        &self,
        txn: TxnId,
        index: &Index,
        mut charge: impl FnMut(TxnId, u64) -> Result<()>,
    ) -> Result<()> {
        let mut cost = Cost::default();
        cost.add(index);
        let mut state = self.lock();
        self.has_open.store(true, Relaxed);
        for (writer, tables) in &state.tallies {
            if let Some(tally) = tables.get(&index.collection) {
                charge(*writer, tally.entry_bytes(&cost))?;
            }
        }
        let of_table = state.uncommitted.entry(index.collection).or_default();
        of_table.insert(index.id, (txn, index.clone()));
        Ok(())
    }

    /// Notes that a transaction has ended.
    pub(super) fn end(&self, txn: TxnId) {
        if !self.has_open.load(Relaxed) {
            return;
        }
        let mut state = self.lock();
        state.tallies.remove(&txn);
        state.uncommitted.retain(|_, of_table| {
            of_table.retain(|_, (by, _)| *by != txn);
            !of_table.is_empty()
        });
        let has_open = !state.tallies.is_empty() || !state.uncommitted.is_empty();
        self.has_open.store(has_open, Relaxed);
    }
}
