//! The read set of a serializable transaction, which is validated before its commit.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;

use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::plan::{KeyList, SetExpr, SetQuery, Source};
use nodedb_types::{CollectionId, IndexId, ShardId, threshold};

/// A row's shard and key.
type RowKey = (ShardId, Box<[u8]>);

/// Queries and keys that are remembered one by one. Beyond that a transaction has read whole
/// collections.
const READS_MAX: usize = 10_000;
/// Keys in the lists of a query that count as one more read.
const KEYS_PER_READ: usize = 16;
/// A query above this size counts as a read of its whole collection, bytes.
const QUERY_BYTES_MAX: usize = 8 << 20;
/// The most memory of an index condition for each byte of its debug text, which has all its constants.
const BYTES_PER_TEXT_BYTE: usize = 8;

/// About how much memory a query takes. `None` above [`QUERY_BYTES_MAX`].
fn bytes_of(query: &SetQuery) -> Option<usize> {
    struct Length(usize);
    impl Write for Length {
        fn write_str(&mut self, text: &str) -> std::fmt::Result {
            self.0 += BYTES_PER_TEXT_BYTE * text.len();
            (self.0 <= QUERY_BYTES_MAX)
                .then_some(())
                .ok_or(std::fmt::Error)
        }
    }
    let expressions = query.expressions().chain(&query.hints.policy);
    let mut length =
        Length(size_of::<SetQuery>() + expressions.map(|own| own.bytes()).sum::<usize>());
    write!(
        length,
        "{:?}",
        (&query.sources, &query.set, &query.order, &query.output)
    )
    .ok()?;
    Some(length.0)
}

#[derive(Default)]
pub struct Reads(RefCell<All>);

#[derive(Default)]
struct All {
    keys: BTreeMap<CollectionId, BTreeSet<RowKey>>,
    sets: Vec<Arc<SetQuery>>,
    whole: BTreeSet<CollectionId>,
    count: usize,
    /// Set in a transaction block, which can grow for as long as its client likes.
    account: Option<Arc<MemoryAccount>>,
    memory: Option<Charge>,
}

impl All {
    /// Makes room for one more read of a collection, of so many bytes. Returns false if all of the collection counts as read.
    fn count(&mut self, collection: CollectionId, bytes: usize) -> bool {
        if collection.is_system() || self.whole.contains(&collection) {
            return false;
        }
        self.count += 1;
        let fits = (self.memory.as_mut()).is_none_or(|memory| memory.add(bytes).is_ok());
        if !fits || self.count > threshold(READS_MAX, 2) {
            let keys = std::mem::take(&mut self.keys).into_keys();
            self.whole.extend(keys);
            let sets = std::mem::take(&mut self.sets);
            self.whole.extend(sets.iter().map(|query| query.collection));
            self.whole.insert(collection);
            self.count = 0;
            self.memory = self.account.clone().map(Charge::new);
            return false;
        }
        true
    }
}

impl Reads {
    /// Sets the memory account that pays for this read set from now on. If there is no memory to record a read precisely,
    /// it is recorded as a read of the whole table.
    pub fn charge_to(&self, account: Arc<MemoryAccount>) {
        let mut all = self.0.borrow_mut();
        all.memory = Some(Charge::new(account.clone()));
        all.account = Some(account);
    }

    pub fn note_keys<'a>(
        &self,
        collection: CollectionId,
        keys: impl IntoIterator<Item = (ShardId, &'a [u8])>,
    ) {
        let mut all = self.0.borrow_mut();
        for (shard, key) in keys {
            if all.count(collection, size_of::<RowKey>() + key.len()) {
                let known = all.keys.entry(collection).or_default();
                known.insert((shard, key.into()));
            }
        }
    }

    pub fn note_set(&self, query: &Arc<SetQuery>) {
        let mut all = self.0.borrow_mut();
        if query.collection.is_system() || all.whole.contains(&query.collection) {
            return;
        }
        let Some(bytes) = bytes_of(query) else {
            all.whole.insert(query.collection);
            return;
        };
        all.count += query.sources.iter().map(Source::key_count).sum::<usize>() / KEYS_PER_READ;
        if all.count(query.collection, bytes) {
            let mut kept = query.clone();
            // That cache holds the ids of the matching rows.
            if kept.hints.shared.is_some() {
                Arc::make_mut(&mut kept).hints.shared = None;
            }
            all.sets.push(kept);
        }
    }

    /// Counts all rows of a collection as read. Later reads of that collection add nothing.
    pub fn note_whole(&self, collection: CollectionId) {
        if !collection.is_system() {
            self.0.borrow_mut().whole.insert(collection);
        }
    }

    /// Whether the transaction has read anything from this collection.
    pub fn has_read(&self, collection: CollectionId) -> bool {
        let all = self.0.borrow();
        all.whole.contains(&collection)
            || all.keys.contains_key(&collection)
            || all.sets.iter().any(|query| query.collection == collection)
    }

    /// Removes a collection from the read set after its creation was rolled back. That is safe because no other transaction
    /// has seen the collection.
    pub fn forget(&self, collection: CollectionId) {
        let mut all = self.0.borrow_mut();
        all.keys.remove(&collection);
        all.whole.remove(&collection);
        all.sets.retain(|query| query.collection != collection);
    }

    /// Replaces each query that used a dropped index with a read of its whole table, in the read set of a serializable
    /// transaction. Such a query can no longer be evaluated to detect conflicts. `is_gone` tells whether an index was
    /// dropped.
    pub fn widen_without(&self, is_gone: impl Fn(IndexId) -> bool) {
        let all = &mut *self.0.borrow_mut();
        let is_lost =
            |source: &Source| matches!(source, Source::Index { index, .. } if is_gone(*index));
        let lost = all
            .sets
            .extract_if(.., |query| query.sources.iter().any(is_lost));
        all.whole.extend(lost.map(|query| query.collection));
    }

    /// Replaces the queries on `collection` in a serializable transaction's read set with one read of the whole table.
    /// Called when a rollback removes newly added columns, because the recorded queries may refer to them.
    pub fn widen(&self, collection: CollectionId) {
        let all = &mut *self.0.borrow_mut();
        let lost = all
            .sets
            .extract_if(.., |query| query.collection == collection);
        all.whole.extend(lost.map(|query| query.collection));
    }

    /// Empties the read set of a serializable transaction, and returns its reads as set queries. The commit uses them to
    /// check whether another transaction has changed what was read. `shards` is the number of shards in the data directory.
    pub fn take(&self, shards: u16) -> Vec<Arc<SetQuery>> {
        let all = self.0.take();
        assert!(all.sets.len() <= READS_MAX, "the read set is bounded");
        let whole = all.whole.into_iter();
        let whole = whole.map(|id| Arc::new(SetQuery::count(id, Vec::new(), SetExpr::All)));
        let keys = all.keys.into_iter().map(|(id, keys)| {
            let list = Source::KeyList(Arc::new(KeyList::of_bytes(keys, shards)));
            Arc::new(SetQuery::count(id, vec![list], SetExpr::Source(0)))
        });
        all.sets.into_iter().chain(whole).chain(keys).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_beyond_the_memory_become_whole_collections() {
        let (reads, account) = (Reads::default(), Arc::new(MemoryAccount::new(1500)));
        reads.charge_to(account.clone());
        reads.note_keys(CollectionId(2000), [(ShardId(0), &[1; 1000][..])]);
        assert!(account.used() > 1000);
        reads.note_keys(CollectionId(2000), [(ShardId(0), &[2; 1000][..])]);
        assert_eq!(account.used(), 0);
        assert!(reads.take(4).iter().all(|query| query.set == SetExpr::All));
    }

    #[test]
    fn many_reads_become_whole_collections() {
        let reads = Reads::default();
        let (a, b) = (CollectionId(2000), CollectionId(2001));
        let keys: Vec<[u8; 8]> = (0..READS_MAX as u64).map(u64::to_be_bytes).collect();
        reads.note_keys(a, keys[..5].iter().map(|k| (ShardId(1), &k[..])));
        reads.note_set(&Arc::new(SetQuery::count(b, Vec::new(), SetExpr::All)));
        reads.note_keys(CollectionId(1), [(ShardId(0), &b"system"[..])]);
        let taken = reads.take(4);
        assert_eq!(taken.len(), 2);
        reads.note_set(&Arc::new(SetQuery::count(b, Vec::new(), SetExpr::All)));
        reads.note_keys(a, keys.iter().map(|k| (ShardId(1), &k[..])));
        let taken = reads.take(4);
        assert_eq!(taken.len(), 2);
        assert!(taken.iter().all(|q| q.set == SetExpr::All));
    }
}
