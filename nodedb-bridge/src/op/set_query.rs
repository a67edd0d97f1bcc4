//! The set query: the one kind of scan that a core runs.
//!
//! It reads one collection and has a Boolean expression over predicates, an order (by a rank, the
//! key or an ordered index), a limit, and an output (columns and scores, or a count). Simple
//! statements and the scans of the relational executor both become set queries. A core evaluates
//! one block by block over all its shards, at the request's snapshot.

use std::sync::Arc;

use nodedb_types::schema::ColumnOrder;
use nodedb_types::{Collection, CollectionId, IndexId, Result, ShardId, Value};

use super::hints::Hints;
use super::sorted_keys::SortedKeys;
use crate::expression::BatchExpression;
use crate::op::vector::RecallSample;
use crate::op::{IndexOp, IndexRank, ordered};

/// A query on one collection, which a core evaluates on its shards. It filters rows by combining sets of row ids,
/// applies an order and a limit, and returns rows, a count or partial aggregates.
#[derive(Debug, Clone)]
pub struct SetQuery {
    pub collection: CollectionId,
    /// The only shard to read, such as the catalog's shard. `None` reads all shards of the core.
    pub shard: Option<ShardId>,
    pub sources: Vec<Source>,
    /// The Boolean expression that selects the rows. It refers to the predicates in `sources` by position.
    pub set: SetExpr,
    pub order: Order,
    /// The maximum number of rows that this core needs to send.
    pub limit: Option<u64>,
    pub output: Output,
    /// Whether the core reports row counts and timings for `EXPLAIN ANALYZE`. They arrive in the last frame of its reply.
    pub explain: bool,
    pub hints: Hints,
}

impl SetQuery {
    /// Creates a query that counts the rows that pass a filter. `sources` are the filter's predicates, and `set` combines
    /// them with AND, OR and NOT.
    pub fn count(collection: CollectionId, sources: Vec<Source>, set: SetExpr) -> SetQuery {
        SetQuery {
            collection,
            shard: None,
            sources,
            set,
            order: Order::Any,
            limit: None,
            output: Output::Count,
            explain: false,
            hints: Hints::default(),
        }
    }

    /// Whether a condition or an aggregated value [is observable](BatchExpression::is_observable).
    pub fn is_observable(&self) -> bool {
        self.expressions().any(|own| own.is_observable())
    }

    /// The expressions of the query's output and of its sources.
    pub fn expressions(&self) -> impl Iterator<Item = &Arc<dyn BatchExpression>> {
        let operands = match &self.output {
            Output::Groups(grouping) => &grouping.values[..],
            Output::Rows(_) | Output::Count | Output::SortKeys => &[],
        };
        let computed = operands.iter().filter_map(|operand| match operand {
            Operand::Expression(own) => Some(own),
            Operand::Column(_) => None,
        });
        computed.chain(self.sources.iter().filter_map(|source| match source {
            Source::Expression(own) => Some(own),
            _ => None,
        }))
    }

    /// If the query's filter is a plain `a AND b AND …`, returns the positions of those predicates in `sources`. Returns
    /// `None` for any other filter, such as one with OR or NOT.
    pub fn conjuncts(&self) -> Option<impl Iterator<Item = usize> + Clone> {
        let terms = self.set.terms();
        let source = |term: &SetExpr| match term {
            SetExpr::Source(at) if *at < self.sources.len() => Some(*at),
            _ => None,
        };
        let is_plain = terms.iter().all(|term| source(term).is_some());
        is_plain.then(|| terms.iter().filter_map(source))
    }

    /// Returns the shards that can have matching rows, or `None` if all can. The list is never empty, so that some core
    /// replies.
    pub fn shards(&self) -> Option<Vec<ShardId>> {
        if let Some(shard) = self.shard {
            return Some(vec![shard]);
        }
        let mut shards = self.hints.shards.clone();
        // A report has the number of rows in the whole table.
        for term in self.set.terms().iter().filter(|_| !self.explain) {
            if let SetExpr::Source(at) = term
                && let Some(Source::KeyList(list)) = self.sources.get(*at)
            {
                let all = || (0..list.by_shard.len() as u16).map(ShardId).collect();
                let has_keys = |shard: &ShardId| !list.by_shard[usize::from(shard.0)].is_empty();
                shards.get_or_insert_with(all).retain(has_keys);
            }
        }
        let mut shards = shards?;
        let any = self.hints.shards.iter().flatten().next().copied();
        shards.extend(shards.is_empty().then_some(any.unwrap_or(ShardId(0))));
        Some(shards)
    }

    /// Finds the only predicate that uses an index or the primary key, and returns its position in `sources`. It is the
    /// candidate for an index-only scan.
    ///
    /// Returns `None` unless the filter is a plain AND with exactly one such predicate. Also returns `None` if the query
    /// has an order, or shares its filter result with other queries.
    pub fn sole_lookup(&self) -> Option<usize> {
        if !matches!(self.order, Order::Any) || self.hints.shared.is_some() {
            return None;
        }
        let mut lookups = self.conjuncts()?;
        let mut next = || lookups.find(|at| !matches!(self.sources[*at], Source::Expression(_)));
        next().filter(|_| next().is_none())
    }

    /// Returns the position in `sources` of the predicate that is also the `within` of an order by an index.
    pub fn within_source(&self) -> Option<usize> {
        let Order::Index {
            index: Some(walked),
            within: Some(within),
            ..
        } = &self.order
        else {
            return None;
        };
        self.sources.iter().position(|source| {
            matches!(source, Source::Index { index, op: IndexOp::Ordered(op) } if index == walked && op == within)
        })
    }

    /// Returns the columns that the query's output and expressions read. Returns `None` if the query needs more than column
    /// values, such as the row id or a score.
    pub fn columns_read(&self) -> Option<Vec<usize>> {
        let mut columns = Vec::new();
        match &self.output {
            Output::Count => {}
            Output::SortKeys => return None,
            Output::Rows(output) => {
                for column in output {
                    let OutputColumn::Column(at) = column else {
                        return None;
                    };
                    columns.push(*at);
                }
            }
            Output::Groups(grouping) => {
                for value in &grouping.values {
                    if let Operand::Column(at) = value {
                        columns.push(*at);
                    }
                }
            }
        }
        for input in self.expressions().flat_map(|e| e.inputs()) {
            columns.push(input.path.is_none().then_some(input.column)?);
        }
        Some(columns)
    }
}

/// One predicate of a set query, with SQL's three-valued logic. It yields the rows for which it is true and those for which
/// it is unknown.
#[derive(Debug, Clone)]
pub enum Source {
    /// A predicate, `op`, that is evaluated by a lookup in `index`.
    Index { index: IndexId, op: IndexOp },
    /// A condition on the primary key, such as `id > 5`, which the primary key index answers. Its constants have the key
    /// column's type.
    Keys(ordered::Op),
    /// The row's primary key is in the given list.
    KeyList(Arc<KeyList>),
    /// The row's id is in the given list, which ascends strictly.
    RowIds(Arc<[u32]>),
    /// A Boolean expression that is evaluated on batches of rows. It skips rows that other predicates have ruled out.
    Expression(Arc<dyn BatchExpression>),
}

impl Source {
    /// Returns the encoded values of this predicate's `IN` list. A `KeyList` has one sorted set per shard. An `Op::Listed`
    /// has a single set for all shards. Other predicates return an empty slice.
    pub fn sorted_keys(&self) -> &[SortedKeys] {
        match self {
            Source::KeyList(list) => &list.by_shard,
            Source::Keys(ordered::Op::Listed(list))
            | Source::Index {
                op: IndexOp::Ordered(ordered::Op::Listed(list)),
                ..
            } => std::slice::from_ref(list.bytes()),
            _ => &[],
        }
    }

    /// The total number of keys in this predicate's key lists.
    pub fn key_count(&self) -> usize {
        self.sorted_keys().iter().map(SortedKeys::len).sum()
    }
}

/// The primary keys of a condition such as `id IN (1, 2, 3)`. They are grouped by shard, so that no shard looks up keys
/// that belong to another.
#[derive(Debug, Clone, PartialEq)]
pub struct KeyList {
    op: Option<ordered::Op>,
    by_shard: Vec<SortedKeys>,
}

impl KeyList {
    /// Encodes primary key values and groups them by shard. The values must have the key column's type, and NULLs are left
    /// out. `shards` and `seed` are the data directory's shard count and the seed of its key hash.
    pub fn new(table: &Collection, values: Vec<Value>, shards: u16, seed: u64) -> Result<KeyList> {
        Ok(KeyList {
            by_shard: SortedKeys::of_values(&values)?
                .by_shard(shards, &|key| table.shard_of(key, seed, shards)),
            op: Some(ordered::Op::In(values)),
        })
    }

    /// Creates a list from primary keys that were computed at run time and are already sorted. `shards` is the number of
    /// shards, and `seed` is the seed of the hash that assigns keys to them.
    pub fn of_sorted(table: &Collection, keys: SortedKeys, shards: u16, seed: u64) -> KeyList {
        KeyList {
            by_shard: keys.by_shard(shards, &|key| table.shard_of(key, seed, shards)),
            op: Some(ordered::Op::Listed(ordered::List::of_sorted(keys))),
        }
    }

    /// Creates a list from encoded primary keys, each paired with the shard that owns it. `shards` is the total number of
    /// shards. The keys are not decoded, so `op` returns `None` for this list.
    pub fn of_bytes(keys: impl IntoIterator<Item = (ShardId, Box<[u8]>)>, shards: u16) -> KeyList {
        let mut by_shard = vec![Vec::new(); usize::from(shards)];
        for (shard, key) in keys {
            by_shard[usize::from(shard.0)].push(key);
        }
        KeyList {
            op: None,
            by_shard: by_shard.into_iter().map(SortedKeys::of_bytes).collect(),
        }
    }

    /// Creates a list from the encoded hidden keys of a table without a primary key. A hidden key does not determine its
    /// row's shard, so every shard looks up all of them.
    pub fn of_hidden(keys: Vec<Box<[u8]>>, shards: u16) -> KeyList {
        KeyList {
            op: None,
            by_shard: vec![SortedKeys::of_bytes(keys); usize::from(shards)],
        }
    }

    /// Returns the keys of this list that `shard` must look up.
    pub fn of_shard(&self, shard: ShardId) -> SortedKeys {
        let keys = self.by_shard.get(usize::from(shard.0)).cloned();
        keys.unwrap_or_default()
    }

    /// Returns these keys as an `IN` predicate for an ordered index. Returns `None` if the list was built from raw key
    /// bytes, as by `of_bytes`.
    pub fn op(&self) -> Option<&ordered::Op> {
        self.op.as_ref()
    }
}

/// Combines the predicates of a set query with AND, OR and NOT. As in SQL, `Not` selects the live rows for which its
/// operand is false, and unknown stays unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetExpr {
    /// Selects every row of the collection, like `WHERE true`.
    All,
    /// Selects no rows, like `WHERE false`.
    Nothing,
    Source(usize),
    And(Vec<SetExpr>),
    Or(Vec<SetExpr>),
    Not(Box<SetExpr>),
    /// SQL's `IS UNKNOWN`: true for the rows where the inner condition is NULL, and false for all other rows.
    IsUnknown(Box<SetExpr>),
}

impl SetExpr {
    /// Returns the operands of the outermost AND. Every selected row satisfies each of them.
    pub fn terms(&self) -> &[SetExpr] {
        match self {
            SetExpr::All => &[],
            SetExpr::And(terms) => terms,
            one => std::slice::from_ref(one),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Ascending,
    Descending,
}

/// The order in which each core sends the rows of a set query. The control plane keeps this order when it merges the
/// cores' results.
#[derive(Debug, Clone)]
pub enum Order {
    Any,
    /// Ordered by the bytes of the encoded primary key, in the given direction.
    Key(Direction),
    /// Ordered by the leading columns of an ordered index, as `Index::walk_order` defines it, and then by `ties`.
    Index {
        /// The ordered index, or `None` for the primary key.
        index: Option<IndexId>,
        /// The number of leading index columns to order by.
        columns: usize,
        direction: Direction,
        /// An index predicate that all selected rows satisfy. The scan can skip the index entries that do not match it.
        within: Option<ordered::Op>,
        ties: Ties,
    },
    /// Ordered by a ranking, with the smallest distance or the largest score first. Ties are broken by ascending key. Rows
    /// without a score come last.
    Rank(RankSpec),
}

/// How a set query orders rows that are equal in the index columns by which it sorts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ties {
    /// In any order, so a scan with a limit need not read all equal rows.
    Any,
    /// By the table columns at these positions, and then by ascending key. The columns must have no out-of-line values.
    By(Vec<(usize, ColumnOrder)>),
}

#[derive(Debug, Clone)]
pub struct RankSpec {
    /// The index that may compute the ranking. With `None`, every row that passes the filter is scored from its column
    /// values.
    pub index: Option<IndexId>,
    pub rank: IndexRank,
}

#[derive(Debug, Clone)]
pub enum Output {
    Rows(Vec<OutputColumn>),
    /// Only the number of matching rows, as one `Frame::Count`. No rows are fetched.
    Count,
    /// Partial aggregates per group, instead of rows.
    Groups(Arc<Grouping>),
    /// For each row of an order by the key or an index: its sort key (`Binary`), its id (`Int64`) and its shard (`Int32`).
    /// The sort keys ascend in both directions. They do not include the order of ties.
    SortKeys,
}

/// A `GROUP BY` for which the cores compute partial aggregates.
///
/// A result batch has one column for each group key, then one for each aggregate. The receiver must merge the groups,
/// because a core may send several partial results for one group. A core treats keys as equal only if their bits are equal,
/// and sends no empty groups.
#[derive(Debug, Clone, Default)]
pub struct Grouping {
    /// The values that are computed for each row. Group keys and aggregates refer to them by position.
    pub values: Vec<Operand>,
    pub keys: Vec<usize>,
    /// The group keys of each set in `GROUPING SETS`. If this list is not empty, it is used instead of `keys`. Each result
    /// batch then belongs to one set, and its last column (`Int32`) is that set's position in this list.
    pub sets: Vec<Vec<usize>>,
    pub aggregates: Vec<PartialAggregate>,
}

/// A value that is computed for each row, as input to a group key or an aggregate.
#[derive(Debug, Clone)]
pub enum Operand {
    Column(usize),
    Expression(Arc<dyn BatchExpression>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartialAggregate {
    pub measure: Measure,
    /// The aggregate's argument, as a position in `Grouping::values`. NULL values are skipped. `None` stands for
    /// `count(*)`, and is valid only with [`Measure::Count`].
    pub of: Option<usize>,
    /// The aggregate's `FILTER (WHERE …)` condition, as a position in `Grouping::values`. Only rows for which it is true
    /// are aggregated.
    pub filter: Option<usize>,
}

/// An aggregate function that cores compute per group. All except `Count` return NULL for a group without values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// SQL's `count`: the number of rows or non-NULL values in the group, as `Int64`.
    Count,
    /// The sum. Floats yield a `Float64`, and plain `numeric` yields a `numeric`. Integers and `numeric(p, s)` yield an
    /// exact, unscaled `Decimal256(76, 0)`: at scale 2, 1.25 becomes 125. The greatest `i256` stands for NaN.
    Sum,
    /// The minimum in SQL's order, with the type of the input. It supports booleans, numbers, dates, timestamps and text.
    Least,
    Greatest,
}

/// One column of the result batches that a core returns for a request. It is a table column, or other data about the
/// row, such as its id or score.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutputColumn {
    /// The value of the collection's column at this position. `nodedb_types::arrow_map` defines its Arrow type.
    Column(usize),
    /// The row's encoded key (`Binary`). Every sort order uses it to break ties.
    Key,
    /// The row id (`Int64`). A later write uses it to identify the row.
    Surrogate,
    /// The commit timestamp of the row version that was read (`Int64`).
    Version,
    /// The row's shard (`Int32`).
    Shard,
    /// Whether the row satisfies one of the query's predicates: true, false, or NULL for unknown. The number is the
    /// predicate's position in `SetQuery::sources`.
    Truth(usize),
    /// The row's distance or score in the query's ranking (`Float64`).
    Score,
}

/// The text statistics that BM25 needs. They are summed over all shards, so that a row's score does not depend on its
/// shard.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TextStatistics {
    /// The number of rows in the full-text index, not counting deleted ones. BM25 calls them documents.
    pub documents: u64,
    /// The total number of tokens in all rows of the full-text index, not counting deleted rows. BM25 derives the average
    /// document length from it.
    pub tokens: u64,
    /// For each query term that contributes to the BM25 score, the number of rows that contain it. Deleted rows are not
    /// counted. The entries are in the order in which the terms are scored.
    pub document_frequency: Vec<u64>,
}

impl TextStatistics {
    /// Subtracts `other` from these statistics. Counts stop at 0, because counts that were taken at different times may
    /// disagree.
    pub fn subtract(&mut self, other: &TextStatistics) {
        self.documents = self.documents.saturating_sub(other.documents);
        self.tokens = self.tokens.saturating_sub(other.tokens);
        for (mine, theirs) in self
            .document_frequency
            .iter_mut()
            .zip(&other.document_frequency)
        {
            *mine = mine.saturating_sub(*theirs);
        }
    }

    /// Adds another core's document and token counts to these, so that BM25 scores use the totals of all cores.
    pub fn merge(&mut self, other: &TextStatistics) {
        self.documents += other.documents;
        self.tokens += other.tokens;
        if self.document_frequency.len() < other.document_frequency.len() {
            self.document_frequency
                .resize(other.document_frequency.len(), 0);
        }
        for (mine, theirs) in self
            .document_frequency
            .iter_mut()
            .zip(&other.document_frequency)
        {
            *mine += theirs;
        }
    }
}

/// One core's execution statistics for a set query, as `EXPLAIN ANALYZE` shows them. The core sends them in the last
/// frame of its reply if `SetQuery::explain` is set.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ScanReport {
    pub core: u16,
    /// One report for each predicate of the query, in the order of the query's `sources`.
    pub sources: Vec<SourceReport>,
    /// The number of rows that the table has in the scanned shards, before any filter. Deleted rows are not counted.
    pub table_rows: u64,
    /// The number of rows that passed the query's whole filter. `None` if the filter was not evaluated for all rows.
    pub set_rows: Option<u64>,
    /// Whether the query reused the row set that an earlier query of the same statement had computed.
    pub is_set_reused: bool,
    /// How the ranking was done, such as `scan of 120 rows (35 scored)`.
    pub ranking: Option<String>,
    /// The recall measurement, if the query's vector ranking asked for one.
    pub sample: Option<RecallSample>,
    /// Rows whose stored bytes were read for output.
    pub rows_fetched: u64,
    /// The number of output rows whose values came from index entries, without reading the stored row.
    pub rows_from_index: u64,
    /// Rows whose stored bytes were read to decide a predicate or a score.
    pub rows_examined: u64,
    /// The CPU time that the query used on this core, in nanoseconds.
    pub cpu_ns: u64,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct SourceReport {
    /// The index or method that answered the predicate, such as `packages_text (fulltext)`.
    pub source: String,
    /// The number of rows that matched the predicate. Rows in blocks that the scan skipped are not counted.
    pub rows: u64,
    /// The number of rows that matched this predicate and were not already ruled out by an earlier one.
    pub rows_kept: u64,
    pub blocks: u64,
    /// The predicate's place in the order in which the query's predicates were evaluated, starting at 1. Shards may use
    /// different orders. This is the order of the largest shard.
    pub step: usize,
    /// The CPU time spent on this predicate, in nanoseconds.
    pub cpu_ns: u64,
}

impl SourceReport {
    /// Adds the counts that another shard, core or execution has reported for this predicate.
    pub fn add(&mut self, other: &SourceReport) {
        self.rows += other.rows;
        self.rows_kept += other.rows_kept;
        self.blocks += other.blocks;
        self.cpu_ns += other.cpu_ns;
    }
}
