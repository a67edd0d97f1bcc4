//! Runtime filters: a join passes the keys of the side that it reads first to the scans of its other side, so that
//! cores send only rows that may match.
//!
//! 1. While operators are made, a [`KeyFilter`] for each key goes down the other side. It goes as far as leaving out a
//!    row removes only rows with the same key above ([`below`]).
//! 2. [`KeyFilter::watch`] notes the keys of the first side and publishes them at its end.
//! 3. A scan that begins later adds them to its set query ([`ScanFilters`]). Keys of any type are looked up in the
//!    primary key or an index where that is cheaper than a scan. Otherwise the cores test integers against a bitmap.
//!
//! A filter never changes an answer. There is none when memory is short, or when the join begins with its other side
//! early because it uses temporary files.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, ready};

use arrow::array::ArrayRef;
use futures::{StreamExt, stream};
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::op::ordered::{List, Op};
use nodedb_bridge::plan::{SetExpr, SetQuery, SortedKeys, Source};
use nodedb_expr::array::is_array;
use nodedb_expr::coercion::is_integer;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{JoinKind, Rel, Scan, SetKind};
use nodedb_planner::access::lookup::{FEW_KEYS, Lookup, combinations, combined_columns, covers};
use nodedb_planner::access::routing::{ROUTED_VALUES_MAX, shards_of_values, split_lists};
use nodedb_planner::access::slice::tiles_of_keys;
use nodedb_planner::relational::{counted_rows, visible};
use nodedb_types::{DataType, Result, ShardId, key};

use super::key_set::{JoinKeys, KeyTest};
use super::operator::{Input, operator};

/// Filters that go into one relation.
const FILTERS_MAX: usize = 8;

/// A runtime join filter: only rows whose value in a column is among the join's keys are needed.
#[derive(Clone)]
pub(super) struct KeyFilter {
    pub column: ColumnId,
    /// Of the keys. The column may have a narrower or a wider type.
    data_type: DataType,
    /// Whether the join keys come from a filtered input. If they come from a whole table, the runtime filter is seldom
    /// worth testing on each row.
    pub is_selective: bool,
    /// The estimated number of join keys that this runtime filter will receive from the join input that is read first.
    pub likely_keys: f64,
    keys: Arc<Mutex<Option<Arc<JoinKeys>>>>,
}

impl KeyFilter {
    /// A filter that lets all rows pass until it has keys.
    pub(super) fn new(column: ColumnId, data_type: DataType, likely_keys: f64) -> KeyFilter {
        KeyFilter {
            column,
            data_type,
            is_selective: true,
            likely_keys,
            keys: Arc::default(),
        }
    }

    /// Creates the runtime filters that restrict the join input `side` to the keys of the other input, `first`, which is
    /// read first. Each filter is returned with the column of `first` that supplies its keys.
    pub(super) fn of_join(
        side: &Rel,
        (first, rows): (&Rel, f64),
        on: &Expr,
        is_filtered: bool,
    ) -> Vec<(KeyFilter, ColumnId)> {
        let is_selective = is_filtered || !is_whole(first);
        let columns = visible(first);
        let filter = |(column, key)| {
            let (_, data_type) = columns.iter().find(|(id, _)| *id == key)?;
            let mut filter = KeyFilter::new(column, *data_type, rows);
            filter.is_selective = is_selective;
            Some((filter, key))
        };
        let pairs = equated(side, first, on).into_iter();
        pairs.filter_map(filter).collect()
    }

    /// Whether a scan uses this runtime filter.
    pub(super) fn is_used(&self) -> bool {
        Arc::strong_count(&self.keys) > 1
    }

    /// Whether the runtime filter can be pushed down to a scan in `rel` that can look up rows by the filter's keys.
    pub(super) fn is_looked_up_in(&self, rel: &Rel) -> bool {
        if let Rel::Scan(scan) = rel {
            return self.lookup(scan).is_some();
        }
        rel.inputs().into_iter().any(|input| {
            let moved = below(rel, input, std::slice::from_ref(self));
            moved.iter().any(|filter| filter.is_looked_up_in(input))
        })
    }

    fn lookup(&self, scan: &Scan) -> Option<Lookup> {
        Lookup::of(scan, scan.position(self.column)?)
    }

    /// Whether the keys are values of a `shard_by` column of the scanned table.
    fn selects_shards(&self, scan: &Scan) -> bool {
        let column = scan.position(self.column);
        column.is_some_and(|at| scan.collection.shard_columns().contains(&at))
    }

    /// Whether the cores can test the rows of a scan against a bitmap of the keys.
    fn is_testable(&self, scan: &Scan) -> bool {
        let column = scan.position(self.column);
        let column = column.map(|at| scan.collection.columns[at].data_type);
        is_integer(self.data_type) && column.is_some_and(is_integer)
    }

    fn keys(&self) -> MutexGuard<'_, Option<Arc<JoinKeys>>> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the keys of this runtime filter, or `None` if they are not known yet.
    pub(super) fn known_keys(&self) -> Option<Arc<JoinKeys>> {
        self.keys().clone()
    }

    fn on(&self, column: ColumnId) -> KeyFilter {
        KeyFilter {
            column,
            ..self.clone()
        }
    }

    /// Replaces the filter's keys for scans that start later. If there is no memory for the keys, the filter passes all
    /// rows.
    pub(super) fn set(&self, arrays: Vec<ArrayRef>, account: &Arc<MemoryAccount>) {
        *self.keys() = None;
        let none = JoinKeys::new(self.data_type, account.clone());
        let all = arrays.into_iter().try_fold(none, JoinKeys::with);
        *self.keys() = all.map(Arc::new);
    }

    /// Passes the input's rows through unchanged, and collects the values of column `at`. They become the filter's keys
    /// when the input ends.
    pub(super) fn watch(self, input: Input, at: usize, account: Arc<MemoryAccount>) -> Input {
        let schema = input.schema();
        operator("Join Keys", vec![input], schema, move |inputs, context| {
            // A recursion runs the join again with other rows.
            *self.keys() = None;
            let (filter, account) = (self.clone(), account.clone());
            let mut rows = inputs[0].execute(0, context)?;
            let mut noted = Some(JoinKeys::new(self.data_type, account.clone()));
            let rows = stream::poll_fn(move |cx| {
                let next = ready!(rows.poll_next_unpin(cx));
                match (&next, noted.take()) {
                    (Some(Ok(batch)), Some(known)) => noted = known.with(batch.column(at).clone()),
                    (None, Some(known)) => filter.set(known.into_arrays(), &account),
                    _ => {}
                }
                Poll::Ready(next)
            });
            Ok(rows.boxed())
        })
    }
}

/// Whether a relation reads its collections completely, without a filter or a limit.
pub(super) fn is_whole(rel: &Rel) -> bool {
    match rel {
        Rel::Scan(_)
        | Rel::Project { .. }
        | Rel::Aggregate { .. }
        | Rel::Join {
            kind: JoinKind::Inner | JoinKind::Left,
            ..
        } => rel.inputs().into_iter().all(is_whole),
        _ => false,
    }
}

/// The columns of two relations that a condition makes equal, if they can be keys.
fn equated(left: &Rel, right: &Rel, on: &Expr) -> Vec<(ColumnId, ColumnId)> {
    let sides = [visible(left), visible(right)];
    let has = |side: usize, id| {
        sides[side]
            .iter()
            .any(|(known, t)| *known == id && key::is_key_type(t))
    };
    let terms = on.clone().conjuncts();
    let pairs = terms
        .iter()
        .filter_map(Expr::equated)
        .flat_map(|(a, b)| [(a, b), (b, a)]);
    pairs.filter(|(l, r)| has(0, *l) && has(1, *r)).collect()
}

/// Pushes a relation's runtime filters down to one of its inputs. Returns the filters that are valid for that input.
pub(super) fn below(rel: &Rel, input: &Rel, filters: &[KeyFilter]) -> Vec<KeyFilter> {
    let is_volatile = |e: &&Expr| e.is_volatile();
    if filters.is_empty() || rel.expressions().iter().any(is_volatile) {
        return Vec::new();
    }
    let own = || visible(input).into_iter().map(|(id, _)| (id, id));
    // Columns of the input, each with a column above that has its value.
    let same: Vec<(ColumnId, ColumnId)> = match rel {
        Rel::Filter { .. } | Rel::Sort { .. } | Rel::Distinct { on: None, .. } => own().collect(),
        // A test of keys is leakproof.
        Rel::Limit { .. } if rel.is_barrier() => own().collect(),
        Rel::Window { calls, .. } => {
            let is_partition = |(id, _): &(ColumnId, ColumnId)| {
                let mut keys = calls.iter().map(|(_, call)| &call.partition);
                keys.all(|keys| keys.iter().any(|key| key.as_column() == Some(*id)))
            };
            own().filter(is_partition).collect()
        }
        Rel::SetOperation {
            kind: SetKind::Union,
            all: true,
            columns,
            ..
        } => {
            let pairs = input.columns().into_iter().zip(columns);
            pairs.map(|(own, above)| (own.0, above.0)).collect()
        }
        Rel::Project {
            expressions: list, ..
        }
        | Rel::Aggregate {
            keys: list,
            sets: None,
            ..
        } => list
            .iter()
            .filter_map(|(id, e)| Some((e.as_column()?, *id)))
            .collect(),
        Rel::Mark { left, .. } if std::ptr::eq(input, &**left) => own().collect(),
        Rel::Join {
            kind,
            left,
            right,
            on,
        } => match (kind, std::ptr::eq(input, &**left)) {
            (JoinKind::Inner, true) => own().chain(equated(left, right, on)).collect(),
            (JoinKind::Inner, false) => own().chain(equated(right, left, on)).collect(),
            (JoinKind::Semi, false) => equated(right, left, on),
            (JoinKind::Left | JoinKind::Single | JoinKind::Semi | JoinKind::Anti, true) => {
                own().collect()
            }
            _ => Vec::new(),
        },
        _ => Vec::new(),
    };
    let moved = filters.iter().flat_map(|filter| {
        let found = same.iter().find(|(_, above)| *above == filter.column);
        found.map(|(column, _)| filter.on(*column))
    });
    moved.take(FILTERS_MAX).collect()
}

/// The runtime filters that were pushed down to a scan and that the scan can use.
#[derive(Clone, Default)]
pub(super) struct ScanFilters(Option<Arc<Reached>>);

struct Reached {
    scan: Scan,
    /// Of the collection, if they were counted.
    rows: Option<u64>,
    filters: Vec<KeyFilter>,
}

impl ScanFilters {
    /// Pushes `filters` down through the filter and projection operators of `rel` to its scan. Keeps the runtime filters
    /// that the scan can use.
    pub(super) fn new(rel: &Rel, filters: &[KeyFilter]) -> ScanFilters {
        match (rel, &rel.inputs()[..]) {
            _ if filters.is_empty() => ScanFilters::default(),
            (Rel::Scan(scan), _) => {
                let columns = filters.iter().filter_map(|f| scan.position(f.column));
                let combined = combined_columns(scan, &Vec::from_iter(columns));
                let is_usable = |f: &&KeyFilter| {
                    let is_combined = scan
                        .position(f.column)
                        .is_some_and(|at| combined.contains(&at));
                    is_combined
                        || f.is_testable(scan)
                        || f.lookup(scan).is_some()
                        || f.selects_shards(scan)
                };
                ScanFilters(Some(Arc::new(Reached {
                    scan: Scan::clone(scan),
                    rows: counted_rows(scan),
                    filters: filters.iter().filter(is_usable).cloned().collect(),
                })))
            }
            (_, [input]) => ScanFilters::new(input, &below(rel, input, filters)),
            _ => ScanFilters::default(),
        }
    }

    /// Restricts the scan's query by the join keys that are known at this point.
    pub(super) fn narrow(&self, query: &mut SetQuery) -> Result<()> {
        let Some(reached) = self.0.as_deref() else {
            return Ok(());
        };
        let scan = &reached.scan;
        let known = reached.filters.iter();
        let known = known.filter_map(|f| Some((f, scan.position(f.column)?, f.known_keys()?)));
        let mut known: Vec<_> = known.collect();
        known.sort_by_key(|(_, _, keys)| keys.len());
        if let Some(mut shards) = shards_of(scan, &known) {
            let planned = query.hints.shards.take();
            shards.retain(|shard| planned.as_ref().is_none_or(|all| all.contains(shard)));
            query.hints.shards = Some(shards);
        }
        // In an array, the tiles replace a lookup by the first dimension.
        let tiles = tiles_of(scan, &known)?;
        let sliced = tiles.as_ref().and(scan.collection.key.first());
        tiles
            .into_iter()
            .for_each(|tiles| add_conjunct(query, tiles));
        let columns = Vec::from_iter(known.iter().map(|(_, at, _)| *at));
        let keys_of = |column: usize, most| {
            let own = known.iter().find(|(_, at, _)| *at == column);
            own.map_or(Ok(None), |(_, at, keys)| reached.sorted(*at, keys, most))
        };
        if let Some((source, used)) = combinations(scan, &columns, reached.rows, keys_of)? {
            add_conjunct(query, source);
            known.retain(|(_, at, _)| !used.contains(at));
        }
        let (mut tests, mut covering) = (Vec::new(), None);
        for (filter, at, keys) in known {
            // Another lookup, or a test of another column, would make an index-only read fetch rows.
            if covering.is_none()
                && sliced != Some(&at)
                && let Some((lookup, source)) = reached.look_up(filter, at, &keys, query)?
            {
                if let Lookup::Covering(index) = lookup {
                    covering = Some(index);
                }
                add_conjunct(query, source);
            } else if filter.is_selective
                && filter.is_testable(scan)
                && covering.is_none_or(|index| covers(scan, index, &[at]))
            {
                tests.extend(keys.bitmap().map(|bitmap| (at, bitmap)));
            }
        }
        // Cores test expressions in their order, each on the rows that are left. The last one added comes first.
        tests.sort_by(|a, b| b.1.density.total_cmp(&a.1.density));
        for (at, bitmap) in tests {
            let test = KeyTest::new(bitmap, at, scan.collection.columns[at].name.clone());
            add_conjunct(query, Source::Expression(Arc::new(test)));
        }
        scan.shards.map_or(Ok(()), |(shards, seed)| {
            split_lists(scan, query, shards, seed)
        })
    }
}

/// The shards that have the rows with these keys, if there are keys for all `shard_by` columns of the scanned table.
fn shards_of(scan: &Scan, known: &[(&KeyFilter, usize, Arc<JoinKeys>)]) -> Option<Vec<ShardId>> {
    let list = |column: &usize| {
        // Many of the keys may be equal.
        let mut short = known
            .iter()
            .filter(|own| own.2.len() <= 8 * ROUTED_VALUES_MAX);
        let (_, _, keys) = short.find(|(_, at, _)| at == column)?;
        let sorted = keys
            .sorted(scan.collection.columns[*column].data_type)
            .ok()??;
        Some(Op::Listed(List::of_sorted(sorted)))
    };
    let lists: Option<Vec<Op>> = scan.collection.shard_columns().iter().map(list).collect();
    let lists = lists.filter(|lists| !lists.is_empty())?;
    shards_of_values(scan, &[lists.iter().collect()])
}

/// The tiles that have the cells with these keys, if the scan is of an array and some keys are of a later dimension than
/// the first.
fn tiles_of(scan: &Scan, known: &[(&KeyFilter, usize, Arc<JoinKeys>)]) -> Result<Option<Source>> {
    let array = &scan.collection;
    if !is_array(array) || !known.iter().any(|(_, at, _)| array.key[1..].contains(at)) {
        return Ok(None);
    }
    let useful = known.iter().filter(|(filter, at, keys)| {
        array.is_key(*at) && (filter.is_selective || keys.len() <= FEW_KEYS)
    });
    let keys = useful.filter_map(|(_, at, keys)| Some((*at, keys.integers()?)));
    tiles_of_keys(scan, &keys.collect::<Vec<_>>())
}

impl Reached {
    /// The source that finds the keys of the column at `at` by the primary key or an index, if that is worth it.
    fn look_up(
        &self,
        filter: &KeyFilter,
        at: usize,
        keys: &JoinKeys,
        query: &SetQuery,
    ) -> Result<Option<(Lookup, Source)>> {
        let Some(lookup) = Lookup::in_query(&self.scan, at, query) else {
            return Ok(None);
        };
        let most = lookup.keys_max(&self.scan, self.rows, filter.is_selective);
        let sorted = self.sorted(at, keys, most)?;
        Ok(sorted.map(|sorted| (lookup, lookup.source(&self.scan, sorted))))
    }

    /// The distinct keys as values of the column at `at`, if they are at most `most`.
    fn sorted(&self, at: usize, keys: &JoinKeys, most: usize) -> Result<Option<SortedKeys>> {
        // Some of them may be repeated, but sorting many more in vain would cost as much as the scan.
        if keys.len() > most.saturating_mul(2).max(8 * FEW_KEYS) {
            return Ok(None);
        }
        let sorted = keys.sorted(self.scan.collection.columns[at].data_type)?;
        Ok(sorted.filter(|sorted| sorted.len() <= most))
    }
}

/// Adds a condition before the query's own.
fn add_conjunct(query: &mut SetQuery, source: Source) {
    let added = SetExpr::Source(query.sources.len());
    query.sources.push(source);
    // It is no longer the set of the scan's other copies.
    query.hints.shared = None;
    query.set = match std::mem::replace(&mut query.set, SetExpr::All) {
        SetExpr::All => added,
        SetExpr::And(own) => SetExpr::And([added].into_iter().chain(own).collect()),
        own => SetExpr::And(vec![added, own]),
    };
}
