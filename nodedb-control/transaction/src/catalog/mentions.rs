//! The collations and the object literals that the text of a stored definition mentions.
//!
//! Schema changes ask for these in all definitions of the catalog, on a worker. The results are cached by the hash of the
//! text, so that one role's long definitions are not tokenized again for the statements of all other roles (B2).

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{Arc, Mutex, PoisonError};

use nodedb_expr::collation::stored_name;
use nodedb_query::ObjectLiteral;
use nodedb_types::budget;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The memory of the cache (B1). Beyond it the cache starts empty again.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// The memory of an entry or a name, besides its text.
const ENTRY_BYTES: usize = 128;

/// What the text of a definition mentions, without duplicates.
#[derive(Default)]
pub struct Mentions {
    pub literals: Vec<ObjectLiteral>,
    /// The stored names of the collations in `COLLATE` clauses.
    pub collations: BTreeSet<String>,
}

struct Cache {
    by_hash: BTreeMap<u128, Arc<Mentions>>,
    bytes: usize,
}

static CACHE: Mutex<Cache> = Mutex::new(Cache {
    by_hash: BTreeMap::new(),
    bytes: 0,
});

/// Keeps a role from computing a text that has the hash of another role's.
static SEED: std::sync::LazyLock<u64> = std::sync::LazyLock::new(|| {
    std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0_u8)
});

impl Mentions {
    /// Returns what the text of a stored definition mentions.
    pub fn of(text: &str) -> Arc<Mentions> {
        budget::scan(text.len());
        if !text.contains('\'') && !text.contains("COLLATE") {
            return Arc::default();
        }
        let cache = || CACHE.lock().unwrap_or_else(PoisonError::into_inner);
        let hash = xxh3_128_with_seed(text.as_bytes(), *SEED);
        if let Some(known) = cache().by_hash.get(&hash) {
            return known.clone();
        }
        let Ok(found) = budget::scope(|| Ok(Arc::new(Mentions::find(text)))) else {
            return Arc::default();
        };
        let (bytes, mut cache) = (found.bytes(), cache());
        if cache.bytes + bytes > CACHE_BYTES_MAX {
            cache.by_hash.clear();
            cache.bytes = 0;
        }
        cache.bytes += bytes;
        cache.by_hash.insert(hash, found.clone());
        found
    }

    fn find(text: &str) -> Mentions {
        let (mut literals, mut seen) = (ObjectLiteral::all_in(text), HashSet::new());
        literals.retain(|own| seen.insert((own.registry as usize, own.text.clone())));
        let collations = nodedb_sql::statement::collation::names_in(text).into_iter();
        Mentions {
            literals,
            collations: collations
                .map(|(schema, name)| stored_name(schema.as_deref(), &name))
                .collect(),
        }
    }

    fn bytes(&self) -> usize {
        let names = self
            .literals
            .iter()
            .map(|own| &own.text)
            .chain(&self.collations);
        ENTRY_BYTES + names.map(|name| ENTRY_BYTES + name.len()).sum::<usize>()
    }
}
