//! The BM25 statistics of a worker's recent text searches, from which it predicts those of the next.
//!
//! A prediction is always checked, so a stale entry or a hash collision costs only time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use nodedb_bridge::op::text::Query;
use nodedb_bridge::plan::TextStatistics;
use nodedb_types::IndexId;

/// The most indexes, the most searches of each, and the most terms of a search that are remembered.
const INDEXES_MAX: usize = 16;
const SEARCHES_MAX: usize = 512;
const TERMS_MAX: usize = 16;

/// Identifies a text search by its index and a hash of its query.
#[derive(Clone, Copy)]
pub struct Search(IndexId, u64);

impl Search {
    pub fn new(index: IndexId, query: &Query) -> Search {
        Search(
            index,
            BuildHasherDefault::<DefaultHasher>::new().hash_one(query.to_string()),
        )
    }
}

/// The searches of one index since it last changed.
#[derive(Default)]
struct OfIndex {
    /// Its numbers of documents and tokens.
    size: (u64, u64),
    searches: BTreeMap<u64, Arc<TextStatistics>>,
}

/// The statistics of one worker's recent text searches.
#[derive(Default)]
pub struct RecentStatistics(RefCell<BTreeMap<IndexId, OfIndex>>);

impl RecentStatistics {
    /// Returns the statistics that a search will probably count.
    pub fn predict(&self, Search(index, query): Search) -> Option<Arc<TextStatistics>> {
        self.0.borrow().get(&index)?.searches.get(&query).cloned()
    }

    /// Records the statistics that a search has counted. If they show that the index has changed, all its searches are
    /// forgotten, this one too. So nothing is predicted for a table that is being written.
    pub fn record(&self, Search(index, query): Search, counted: &Arc<TextStatistics>) {
        let mut indexes = self.0.borrow_mut();
        if indexes.len() == INDEXES_MAX && !indexes.contains_key(&index) {
            indexes.clear();
        }
        let (own, size) = (
            indexes.entry(index).or_default(),
            (counted.documents, counted.tokens),
        );
        if std::mem::replace(&mut own.size, size) != size || own.searches.len() == SEARCHES_MAX {
            own.searches.clear();
        } else if counted.document_frequency.len() <= TERMS_MAX {
            own.searches.insert(query, counted.clone());
        }
    }
}
