//! The set query: the one kind of scan that a core runs.
//!
//! It reads one collection and has a Boolean expression over predicates, an order (by a rank, the
//! key or an ordered index), a limit, and an output (columns and scores, or a count). Simple
//! statements and the scans of the relational executor both become set queries. A core evaluates
//! one block by block over all its shards, at the request's snapshot.

use std::sync::Arc;

use nodedb_types::{CollectionId, IndexId, Result, ShardId, Value};

use super::hints::Hints;
use super::sorted_keys::SortedKeys;
use crate::expression::BatchExpression;
use crate::op::vector::RecallSample;
use crate::op::{IndexOp, IndexRank, ordered};

/// A read of one collection.
#[derive(Debug, Clone)]
pub struct SetQuery {
    pub collection: CollectionId,
    /// Only this shard, where the key is known; else all shards of the core.
    pub shard: Option<ShardId>,
    pub sources: Vec<Source>,
    /// Over positions of `sources`.
    pub set: SetExpr,
    pub order: Order,
    /// Rows that this core need send at the most.
    pub limit: Option<u64>,
    pub output: Output,
    /// Report the size of every set and the time spent, in the stream's last frame.
    pub explain: bool,
    pub hints: Hints,
}

impl SetQuery {
    /// How many rows of a collection a set has.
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

    /// The sources that all rows of the set meet, if the set is nothing but that.
    pub fn conjuncts(&self) -> Option<impl Iterator<Item = usize> + Clone> {
        let terms = match &self.set {
            SetExpr::All => &[],
            SetExpr::And(terms) => &terms[..],
            one => std::slice::from_ref(one),
        };
        let source = |term: &SetExpr| match term {
            SetExpr::Source(at) if *at < self.sources.len() => Some(*at),
            _ => None,
        };
        let is_plain = terms.iter().all(|term| source(term).is_some());
        is_plain.then(|| terms.iter().filter_map(source))
    }

    /// The one source that is no expression, in a query without an order whose set is a conjunction of sources.
    pub fn sole_lookup(&self) -> Option<usize> {
        if !matches!(self.order, Order::Any) || self.hints.shared.is_some() {
            return None;
        }
        let mut lookups = self.conjuncts()?;
        let mut next = || lookups.find(|at| !matches!(self.sources[*at], Source::Expression(_)));
        next().filter(|_| next().is_none())
    }

    /// The columns that the output and the expressions read, if they need nothing else of a row.
    pub fn columns_read(&self) -> Option<Vec<usize>> {
        let mut columns = Vec::new();
        let mut expressions = Vec::new();
        match &self.output {
            Output::Count => {}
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
                    match value {
                        Operand::Column(at) => columns.push(*at),
                        Operand::Expression(expression) => expressions.push(expression),
                    }
                }
            }
        }
        for source in &self.sources {
            if let Source::Expression(expression) = source {
                expressions.push(expression);
            }
        }
        for input in expressions.iter().flat_map(|e| e.inputs()) {
            columns.push(input.path.is_none().then_some(input.column)?);
        }
        Some(columns)
    }
}

/// A predicate with SQL's three values: a source knows which rows are true and which unknown.
#[derive(Debug, Clone)]
pub enum Source {
    /// Answered by an index.
    Index { index: IndexId, op: IndexOp },
    /// A condition on the key, answered by the key index. Values have the key column's type.
    Keys(ordered::Op),
    /// The key is one of a list.
    KeyList(Arc<KeyList>),
    /// Evaluated over rows; bool-valued. It is asked only about rows that other terms left over.
    Expression(Arc<dyn BatchExpression>),
}

impl Source {
    /// The sets of keys that it carries: one for each shard, one for all of them, or none.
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

    /// The keys in these sets.
    pub fn key_count(&self) -> usize {
        self.sorted_keys().iter().map(SortedKeys::len).sum()
    }
}

/// Keys that a condition names. A shard looks up its own ones only: no other can hold them.
#[derive(Debug, Clone, PartialEq)]
pub struct KeyList {
    op: Option<ordered::Op>,
    by_shard: Vec<SortedKeys>,
}

impl KeyList {
    /// `values` have the key column's type; NULLs among them equal no key. `shards` and `seed` are
    /// those of the data directory.
    pub fn new(values: Vec<Value>, shards: u16, seed: u64) -> Result<KeyList> {
        Ok(KeyList {
            by_shard: SortedKeys::of_values(&values)?.by_shard(shards, seed),
            op: Some(ordered::Op::In(values)),
        })
    }

    /// The same of keys that the statement has computed.
    pub fn of_sorted(keys: SortedKeys, shards: u16, seed: u64) -> KeyList {
        KeyList {
            by_shard: keys.by_shard(shards, seed),
            op: Some(ordered::Op::Listed(ordered::List::of_sorted(keys))),
        }
    }

    /// Keys that are known as bytes only.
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

    /// Hidden keys, as bytes. They do not tell the shard of their row, so each shard looks up all of them.
    pub fn of_hidden(keys: Vec<Box<[u8]>>, shards: u16) -> KeyList {
        KeyList {
            op: None,
            by_shard: vec![SortedKeys::of_bytes(keys); usize::from(shards)],
        }
    }

    /// The keys that a shard may hold.
    pub fn of_shard(&self, shard: ShardId) -> SortedKeys {
        let keys = self.by_shard.get(usize::from(shard.0)).cloned();
        keys.unwrap_or_default()
    }

    /// The condition as an index would be asked it, where the keys' values are known.
    pub fn op(&self) -> Option<&ordered::Op> {
        self.op.as_ref()
    }
}

/// A Boolean over sources. `Not` is relative to the rows alive and keeps unknown unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetExpr {
    /// Every row alive.
    All,
    /// No row.
    Nothing,
    Source(usize),
    And(Vec<SetExpr>),
    Or(Vec<SetExpr>),
    Not(Box<SetExpr>),
    /// True where the operand is unknown; never unknown itself.
    IsUnknown(Box<SetExpr>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Ascending,
    Descending,
}

/// The order in which a core sends rows; control merges the streams of the cores by it.
#[derive(Debug, Clone)]
pub enum Order {
    Any,
    /// By canonical key bytes.
    Key(Direction),
    /// By columns of an ordered index as `Index::walk_order` says, then by the key ascending.
    Index {
        index: IndexId,
        /// So many of its columns, from the first on.
        columns: usize,
        direction: Direction,
        /// What the index answers of the conditions that all rows of the set meet: rows elsewhere in the
        /// order need not be looked at.
        within: Option<IndexOp>,
    },
    /// Best first by a ranker (smallest distance or largest score), then by the key ascending.
    /// Rows without a score come last.
    Rank(RankSpec),
}

#[derive(Debug, Clone)]
pub struct RankSpec {
    /// The index that may answer; `None` scores every allowed row from its columns.
    pub index: Option<IndexId>,
    pub rank: IndexRank,
}

#[derive(Debug, Clone)]
pub enum Output {
    Rows(Vec<OutputColumn>),
    /// One `Frame::Count`; nothing is fetched.
    Count,
    /// Groups instead of rows.
    Groups(Arc<Grouping>),
}

/// Partial aggregates of groups of rows.
///
/// A batch has one column for each key, then one for each aggregate. A core may send a group more
/// than once, each time for other rows, and it treats keys as equal only when their bits are equal.
/// The receiver merges the groups. Empty groups are not sent.
#[derive(Debug, Clone, Default)]
pub struct Grouping {
    /// What is computed of each row. Keys and aggregates name positions of this list.
    pub values: Vec<Operand>,
    pub keys: Vec<usize>,
    /// If there are any, the rows are grouped by each of these lists instead of by `keys`. A batch then has the groups
    /// of one list, and the position of that list as a last column (`Int32`).
    pub sets: Vec<Vec<usize>>,
    pub aggregates: Vec<PartialAggregate>,
}

/// A value of each row.
#[derive(Debug, Clone)]
pub enum Operand {
    Column(usize),
    Expression(Arc<dyn BatchExpression>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartialAggregate {
    pub measure: Measure,
    /// NULLs do not count. `None`: every row counts; for [`Measure::Count`] only.
    pub of: Option<usize>,
    /// A boolean: only rows for which it is true count.
    pub filter: Option<usize>,
}

/// What is computed of the values of a group. All but a count are NULL where there is no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// `Int64`.
    Count,
    /// Of integers and `numeric(p, s)`, `Decimal256(76, 0)`: exact, in units of the type's scale, or the greatest `i256`
    /// for NaN. Of open numerics an open numeric. Of floats `Float64`.
    Sum,
    /// Of the values' own type, by SQL's order: of booleans, numbers, dates, timestamps and text.
    Least,
    Greatest,
}

/// A column of the batches that come back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutputColumn {
    /// A column of the collection, typed as `nodedb_types::arrow_map` says.
    Column(usize),
    /// Canonical key bytes (Binary): the tie-breaker of every order.
    Key,
    /// `Int64`; names the row to a later staged write.
    Surrogate,
    /// `Int64`: commit timestamp of the version read.
    Version,
    /// `Int32`.
    Shard,
    /// Boolean, NULL where unknown: a source's value for the row.
    Truth(usize),
    /// `Float64`: the ranker's distance or score.
    Score,
}

/// Statistics that BM25 needs from all shards, so that scores do not depend on placement.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TextStatistics {
    /// Live documents.
    pub documents: u64,
    /// Tokens in them.
    pub tokens: u64,
    /// Live documents that hold each scored term, in the order the ranker lists its terms.
    pub document_frequency: Vec<u64>,
}

impl TextStatistics {
    /// Removes a part. Counts that were taken at different times may disagree, so none falls below 0.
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

    /// Adds another core's part.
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

/// What one core did for a set query; sent with the last frame when asked for.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ScanReport {
    pub core: u16,
    /// In the order of the query's sources.
    pub sources: Vec<SourceReport>,
    /// Live rows of the table in the shards that were asked.
    pub table_rows: u64,
    /// Rows in the final set, where it was built whole.
    pub set_rows: Option<u64>,
    /// The set was taken from an earlier query of the statement.
    pub is_set_reused: bool,
    /// How the ranking was done, such as `scan of 120 rows (35 scored)`.
    pub ranking: Option<String>,
    /// The answer to a vector ranking that asks for a sample.
    pub sample: Option<RecallSample>,
    /// Rows whose stored bytes were read for output.
    pub rows_fetched: u64,
    /// Rows whose values were taken from the entries of an index instead.
    pub rows_from_index: u64,
    /// Rows whose stored bytes were read to decide a predicate or a score.
    pub rows_examined: u64,
    /// CPU time of this query's work on the core, nanoseconds.
    pub cpu_ns: u64,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct SourceReport {
    /// What answered, such as `packages_text (fulltext)`.
    pub source: String,
    /// Rows for which the predicate was found true, in the blocks that were visited.
    pub rows: u64,
    /// Those of them that the sources before it had left in question.
    pub rows_kept: u64,
    pub blocks: u64,
    /// Its place in the order of evaluation, from 1, on the largest shard.
    pub step: usize,
    /// CPU time, nanoseconds.
    pub cpu_ns: u64,
}

impl SourceReport {
    /// Adds the counts of another shard, core or run.
    pub fn add(&mut self, other: &SourceReport) {
        self.rows += other.rows;
        self.rows_kept += other.rows_kept;
        self.blocks += other.blocks;
        self.cpu_ns += other.cpu_ns;
    }
}
