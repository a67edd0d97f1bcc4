//! Lookups: how a scan finds the rows of keys that the statement has computed, and up to how many keys that is cheaper
//! than reading all rows.
//!
//! An index that has all the columns that a query reads comes first, because the cores then read no row. Next come the
//! primary key and the narrowest ordered index.

use std::sync::Arc;

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::ordered::{Leading, List, Op, readable_columns};
use nodedb_bridge::plan::{KeyList, SetQuery, SortedKeys, Source};
use nodedb_expr::rel::Scan;
use nodedb_types::{DataType, Index, IndexId, Result, Value, threshold};

use super::path::Tree;
use super::within;

/// The number of keys up to which lookups are always preferred to a full scan, whatever the size of the table.
pub const FEW_KEYS: usize = 1024;

/// Rows of the row store that a scan tests in the time of one lookup: of a whole key on its shard, and on each shard of
/// an index value or of the first column of a key.
const ROWS_PER_KEY: u64 = 4;
const ROWS_PER_INDEX_VALUE: u64 = 2;
const ROWS_PER_KEY_PREFIX: u64 = 12;
/// How many times faster columns are scanned.
const COLUMNAR_SPEED: u64 = 16;
/// The most combinations of several columns' keys that are looked up: in all, and for each key of the column with the most.
const COMBINATIONS_MAX: usize = 1 << 16;
const COMBINATIONS_PER_KEY_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lookup {
    /// Rows are looked up by primary key. The searched column is the table's only key column.
    Key,
    /// Rows are looked up by a prefix of the primary key. The searched column is the first of several key columns.
    KeyPrefix,
    Index(IndexId),
    /// Rows are looked up in this covering index. It stores all columns that the query needs, so the table is not read.
    Covering(IndexId),
}

/// The ordered and hash indexes that begin with a column.
fn indexes(scan: &Scan, column: usize) -> impl Iterator<Item = &Index> {
    let all = scan.indexes.iter().map(|index| &**index);
    all.filter(move |index| {
        matches!(&*index.method, "btree" | "hash") && index.columns.first() == Some(&column)
    })
}

/// Whether an index stores the values of all these columns, so that it can serve an index-only read.
pub fn covers(scan: &Scan, index: IndexId, columns: &[usize]) -> bool {
    let found = scan.indexes.iter().find(|known| known.id == index);
    found.is_some_and(|index| {
        let readable = &index.columns[..readable_columns(&scan.collection, index)];
        index.columns.len() > 1 && columns.iter().all(|column| readable.contains(column))
    })
}

/// The narrowest index that begins with a column and has all that a query reads.
fn covering(scan: &Scan, column: usize, query: &SetQuery) -> Option<IndexId> {
    let mut wide = indexes(scan, column)
        .filter(|index| index.columns.len() > 1)
        .peekable();
    wide.peek()?;
    let read = query.columns_read()?;
    let covering = wide.filter(|index| covers(scan, index.id, &read));
    Some(covering.min_by_key(|index| index.columns.len())?.id)
}

impl Lookup {
    /// Chooses how to look up rows by their value in the table column at position `column`. Returns `None` if neither the
    /// primary key nor an ordered index begins with that column.
    pub fn of(scan: &Scan, column: usize) -> Option<Lookup> {
        let collection = Some(&scan.collection).filter(|own| !own.is_cold())?;
        let is_key = collection.has_primary_key() && collection.key.first() == Some(&column);
        if is_key && collection.key.len() == 1 && scan.shards.is_some() {
            return Some(Lookup::Key);
        }
        let narrowest = indexes(scan, column).min_by_key(|index| index.columns.len());
        let by_index = narrowest.map(|index| Lookup::Index(index.id));
        by_index.or(is_key.then_some(Lookup::KeyPrefix))
    }

    /// Chooses how `query` should look up rows by their value in `column`. Unlike [`Lookup::of`], it prefers a covering
    /// index where the query can use one.
    pub fn in_query(scan: &Scan, column: usize, query: &SetQuery) -> Option<Lookup> {
        let is_expression = |at: usize| matches!(query.sources[at], Source::Expression(_));
        let is_first = query
            .conjuncts()
            .is_some_and(|mut all| all.all(is_expression));
        let covering = is_first.then(|| covering(scan, column, query)).flatten();
        covering
            .map(Lookup::Covering)
            .or_else(|| Lookup::of(scan, column))
    }

    /// Returns the largest number of keys for which lookups are cheaper than a full scan. `rows` is the table's row
    /// count, if known. `is_selective` says that the keys probably match only part of the table.
    pub fn keys_max(self, scan: &Scan, rows: Option<u64>, is_selective: bool) -> usize {
        let shards = u64::from(scan.shards.map_or(1, |(shards, _)| shards));
        let speed = if !scan.collection.engine.has_columns() {
            1
        } else if !is_selective && self != Lookup::Key {
            return threshold(FEW_KEYS, 1);
        } else {
            COLUMNAR_SPEED
        };
        let rows_per_key = match self {
            Lookup::Key => ROWS_PER_KEY,
            Lookup::KeyPrefix => ROWS_PER_KEY_PREFIX * shards,
            Lookup::Index(_) => ROWS_PER_INDEX_VALUE * shards,
            // At the worst it is one pass over the index.
            Lookup::Covering(_) => 1,
        };
        let most = rows.map_or(u64::MAX, |rows| rows / (rows_per_key * speed));
        usize::try_from(most)
            .unwrap_or(usize::MAX)
            .max(threshold(FEW_KEYS, 1))
    }

    pub fn source(self, scan: &Scan, keys: SortedKeys) -> Source {
        let listed = |keys| Op::Listed(List::of_sorted(keys));
        match (self, scan.shards) {
            (Lookup::Key, Some((shards, seed))) => Source::KeyList(Arc::new(KeyList::of_sorted(
                &scan.collection,
                keys,
                shards,
                seed,
            ))),
            (Lookup::Key | Lookup::KeyPrefix, _) => Source::Keys(listed(keys)),
            (Lookup::Index(index) | Lookup::Covering(index), _) => Source::Index {
                index,
                op: IndexOp::Ordered(listed(keys)),
            },
        }
    }
}

/// The primary key or the ordered index that begins with the most of `columns`, and these columns. It needs at least two.
fn widest_prefix<'s>(scan: &'s Scan, columns: &[usize]) -> Option<(Tree<'s>, &'s [usize])> {
    let prefixes = Tree::all(scan).map(|tree| {
        let known = tree.columns.iter().take_while(|at| columns.contains(at));
        (tree, &tree.columns[..known.count()])
    });
    let widest = prefixes.max_by_key(|(_, used)| used.len());
    widest.filter(|(_, used)| used.len() > 1 && !scan.collection.engine.has_columns())
}

/// Returns those of `columns` whose keys [`combinations`] can use. Both are positions in the table.
pub fn combined_columns<'s>(scan: &'s Scan, columns: &[usize]) -> &'s [usize] {
    widest_prefix(scan, columns).map_or(&[], |(_, used)| used)
}

/// Looks up every combination of the keys of several columns that begin an index, as in a join on `(tenant, id)`. The first
/// of them alone would find far more rows.
///
/// `keys_of` returns the keys of the column at a position, unless it has none or more than a given number. `rows` is as
/// for [`Lookup::keys_max`]. The result has the source and the positions of the columns that it restricts.
pub fn combinations<'s>(
    scan: &'s Scan,
    columns: &[usize],
    rows: Option<u64>,
    keys_of: impl Fn(usize, usize) -> Result<Option<SortedKeys>>,
) -> Result<Option<(Source, &'s [usize])>> {
    let Some((tree, used)) = widest_prefix(scan, columns) else {
        return Ok(None);
    };
    // The combinations are sorted and dense, so the primary key needs no more for each than an index does.
    let most = rows.map_or(COMBINATIONS_MAX, |rows| {
        let shards = u64::from(scan.shards.map_or(1, |(shards, _)| shards));
        ((rows / (ROWS_PER_INDEX_VALUE * shards)) as usize).clamp(FEW_KEYS, COMBINATIONS_MAX)
    });
    let (mut span, mut product, mut longest) = (Vec::new(), 1_usize, 0);
    for column in used {
        let Some(keys) = keys_of(*column, most)? else {
            return Ok(None);
        };
        (product, longest) = (product.saturating_mul(keys.len()), longest.max(keys.len()));
        span.push(Op::Listed(List::of_sorted(keys)));
    }
    if product > most.min(COMBINATIONS_PER_KEY_MAX * longest) {
        return Ok(None);
    }
    let orders = Vec::from_iter((0..used.len()).map(|at| tree.order(at)));
    let op = Leading::op(&orders, vec![span])?;
    let source = match tree.id() {
        Some(index) => Source::Index {
            index,
            op: IndexOp::Ordered(op),
        },
        None => Source::Keys(op),
    };
    Ok(Some((source, used)))
}

/// Encodes `values` as sorted keys, for looking them up in a column of `data_type`. Values that cannot occur in the
/// column are left out. Returns `None` if a value cannot be compared using the column's type, so no lookup is possible.
pub fn keys_of_values<'v>(
    values: impl IntoIterator<Item = &'v Value>,
    data_type: &DataType,
) -> Result<Option<SortedKeys>> {
    let mut own = Vec::new();
    for value in values {
        match within(value, data_type) {
            Some(value) => own.extend(value),
            None => return Ok(None),
        }
    }
    SortedKeys::of_values(&own).map(Some)
}

/// If the query has a single lookup by a list of values, switches that lookup to a covering index. Does nothing if no index
/// has all the columns that the query reads.
pub(crate) fn prefer_covering(scan: &Scan, query: &mut SetQuery) {
    let Some(at) = query.sole_lookup() else {
        return;
    };
    let (column, op) = match &query.sources[at] {
        Source::Keys(op) => (scan.collection.key.first(), op),
        Source::Index {
            index,
            op: IndexOp::Ordered(op),
        } => {
            let found = scan.indexes.iter().find(|known| known.id == *index);
            (found.and_then(|index| index.columns.first()), op)
        }
        _ => return,
    };
    if let (Some(column), Op::In(_) | Op::Listed(_)) = (column, op)
        && let Some(index) = covering(scan, *column, query)
    {
        let op = IndexOp::Ordered(op.clone());
        query.sources[at] = Source::Index { index, op };
    }
}
