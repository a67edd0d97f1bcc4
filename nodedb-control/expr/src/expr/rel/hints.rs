//! Planning hints of a scan: its table's statistics, and what the copies for fusion and facets share.
//!
//! Copies of a scan have the same column ids. Those that also end up with the same conditions have the same rows, so
//! their set queries get one [`SharedSet`], and the cores evaluate the conditions once.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use nodedb_bridge::plan::{SharedSet, Top};
use nodedb_types::DataType;

use crate::expr::partition::Partitions;
use crate::expr::rel::Scan;
use crate::expr::{ColumnId, Expr};
use crate::statistics::ScanStatistics;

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

/// Returns the cache for the set of rows of `scan` that satisfy all `conjuncts`. Copies of the scan, made for `rrf` or
/// facets, share it so that the conditions are evaluated only once. `None` if the scan has no copies or `conjuncts` is
/// empty.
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

/// Planning hints for a scan. They never affect its rows.
#[derive(Clone, Debug, Default)]
pub struct ScanHints {
    /// Whether the binder has duplicated this scan to compute rank fusion (`rrf`) or facets. The copies can then share the
    /// set of rows that match their conditions.
    pub is_copied: bool,
    /// Whether the cores may omit rows that have no search score, because the query would discard them anyway. It applies
    /// only to a ranked scan with a limit. See [`nodedb_bridge::plan::Hints::is_scored_only`].
    pub is_scored_only: bool,
    /// Whether a view or a column privilege hides a part of the primary key from the statement's role. Ties are then
    /// broken by row id, because the order of the key would tell about its values.
    pub is_key_hidden: bool,
    /// Whether the scan may have rows or columns that are hidden from a restricted session. See
    /// [`nodedb_bridge::plan::Hints::is_oblivious`].
    pub is_oblivious: bool,
    /// Whether the subqueries of the scan's row policy should run first, so that the cores can test the policy.
    pub has_policy_of_sets: bool,
    /// A cache of the rows that match the scan's conditions. The binder duplicates scans for `rrf` and facets, and the
    /// copies share this cache. It is created for each execution, and is `None` for a scan without copies.
    pub sets: Option<SharedSets>,
    /// The sort with a limit that reads the scan's rows. See [`nodedb_bridge::plan::Hints::top`].
    pub top: Option<Arc<Top>>,
    /// The table's statistics, as far as the statement's role may know them.
    pub statistics: Option<ScanStatistics>,
    /// If the scan reads a vertex of a graph pattern: the edges and walks whose foreign keys prove that it exists.
    pub references: Vec<VertexReference>,
    /// Set if the scan reads one partition of the table that the statement names.
    pub partition: Option<Arc<PartitionOf>>,
}

/// The partitioned table that a scanned partition belongs to.
#[derive(Debug)]
pub struct PartitionOf {
    pub tree: Arc<Partitions>,
    /// The columns that the root's partition key uses: the position in the partition, and the id in the tree's keys.
    pub key: Vec<(usize, ColumnId)>,
}

/// Columns of an edge or a graph walk that hold the key of a vertex. While foreign keys hold, the scan of the vertex has
/// exactly one row for each of their values without NULL. A join with that scan is then needed only for its other columns.
#[derive(Clone, Debug)]
pub struct VertexReference {
    /// Each key column of the vertex, followed by the column that refers to it.
    pub columns: Vec<[(ColumnId, DataType); 2]>,
    /// Whether a referring column can be NULL.
    pub is_nullable: bool,
}

impl VertexReference {
    /// Splits conditions into the equalities that join the vertex with this reference, and the others. Returns `None` if
    /// an equality is missing.
    pub fn split_links(&self, mut others: Vec<Expr>) -> Option<(Vec<Expr>, Vec<Expr>)> {
        let mut links = Vec::new();
        for [(key, _), (own, _)] in &self.columns {
            let is_link =
                |e: &Expr| [Some((*own, *key)), Some((*key, *own))].contains(&e.equated());
            links.push(others.remove(others.iter().position(is_link)?));
        }
        Some((links, others))
    }

    /// Returns the key columns of the vertex as expressions over the referring columns.
    pub fn key(&self) -> Vec<(ColumnId, Expr)> {
        let defined = |&[(key, to), (own, from)]: &[(ColumnId, DataType); 2]| {
            let (operand, explicit) = (Box::new(Expr::column(own, from)), false);
            if from == to {
                (key, *operand)
            } else {
                (
                    key,
                    Expr::Cast {
                        operand,
                        to,
                        explicit,
                    },
                )
            }
        };
        self.columns.iter().map(defined).collect()
    }
}
