//! Hints for the scans that the binder copies for fusion and facets.
//!
//! Copies of a scan have the same column ids. Those that also end up with the same conditions have the same rows, so
//! their set queries get one [`SharedSet`], and the cores evaluate the conditions once.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use nodedb_bridge::plan::SharedSet;

use crate::expr::rel::Scan;
use crate::expr::{ColumnId, Expr};

/// A per-execution cache of row sets. Copies of a scan that have the same conditions share one set, so that the cores
/// evaluate the conditions only once.
#[derive(Clone, Default)]
pub struct SharedSets(Arc<Mutex<Vec<Known>>>);

struct Known {
    /// The first column of the row's identity, which copies have in common.
    scan: ColumnId,
    conjuncts: Vec<Expr>,
    set: SharedSet,
}

/// Equal subqueries are recognized by their debug text, so it must not show the sets.
impl fmt::Debug for SharedSets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedSets")
    }
}

/// Returns the row set that is shared by all copies of `scan` with the conditions `conjuncts`. `None` if the scan has no
/// copies or there are no conditions.
pub fn shared_set(scan: &Scan, conjuncts: &[Expr]) -> Option<SharedSet> {
    let sets = scan.hints.sets.as_ref().filter(|_| !conjuncts.is_empty())?;
    let (shards, _) = scan.shards?;
    let mut sets = sets.0.lock().unwrap_or_else(PoisonError::into_inner);
    let is_same = |known: &&Known| known.scan == scan.identity[0] && known.conjuncts == conjuncts;
    if let Some(known) = sets.iter().find(is_same) {
        return Some(known.set.clone());
    }
    let set = SharedSet::new(shards);
    sets.push(Known {
        scan: scan.identity[0],
        conjuncts: conjuncts.to_vec(),
        set: set.clone(),
    });
    Some(set)
}

/// The binder's hints about a scan that it copies for rank fusion (`rrf`) or facets.
#[derive(Clone, Debug, Default)]
pub struct ScanHints {
    /// Whether the statement has other copies of the scan.
    pub is_copied: bool,
    /// Whether rows without a score are discarded; see [`nodedb_bridge::plan::Hints::is_scored_only`]. It applies only if
    /// the scan ranks its rows and has a limit.
    pub is_scored_only: bool,
    /// The row sets that the copies of the scan share. For a copied scan, this field is filled in at each execution.
    pub sets: Option<SharedSets>,
}
