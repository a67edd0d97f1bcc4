//! Runtime filters: a join passes the keys of its right side to the scans of its left side, so that cores
//! send only rows that may match.
//!
//! 1. While operators are made, a [`KeyFilter`] for each integer key goes down the left side. It goes as far as
//!    leaving out a row removes only rows with the same key above ([`below`]).
//! 2. The join reads its right side first. [`KeyFilter::watch`] notes the keys and publishes them at the end.
//! 3. A scan that begins later adds them to its set query ([`ScanFilters`]).
//!
//! A filter never changes an answer. There is none when the keys are too many, when memory is short, or when
//! the join begins with its left side early because it uses temporary files.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, ready};

use arrow::array::types::Int64Type;
use arrow::array::{ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::datatypes::DataType as Arrow;
use futures::{StreamExt, stream};
use nodedb_bridge::account::{Charge, MemoryAccount};
use nodedb_bridge::plan::{SetExpr, SetQuery, Source};
use nodedb_types::{Result, Value};

use super::key_set::{KEYS_MAX, KeySet, KeyTest};
use super::operator::{Input, operator};
use crate::expr::list::ConstantSet;
use crate::expr::types::is_integer;
use crate::expr::{ColumnId, Expr};
use crate::planner::visible;
use crate::rel::{JoinKind, Rel, Scan};
use crate::rules::Sources;

/// A filter notes one key for so many bytes that its statement may use.
const LIMIT_BYTES_PER_KEY: usize = 512;
/// Filters that go into one relation.
const FILTERS_MAX: usize = 8;

/// Rows are not needed unless the value of a column is among some keys.
#[derive(Clone)]
pub(super) struct KeyFilter {
    column: ColumnId,
    /// Whether the keys are of selected rows. Those of a whole table seldom repay a test of each row.
    pub is_selective: bool,
    keys: Arc<Mutex<Option<Arc<KeySet>>>>,
}

impl KeyFilter {
    /// The filters for the left side of a join, each with the right column that has its keys.
    pub(super) fn of_join(
        left: &Rel,
        right: &Rel,
        on: &Expr,
        is_filtered: bool,
    ) -> Vec<(KeyFilter, ColumnId)> {
        let is_selective = is_filtered || !is_whole(right);
        let filter = |(column, key)| {
            (
                KeyFilter {
                    column,
                    is_selective,
                    keys: Arc::default(),
                },
                key,
            )
        };
        equated(left, right, on).into_iter().map(filter).collect()
    }

    /// Whether a scan has taken the filter.
    pub(super) fn is_used(&self) -> bool {
        Arc::strong_count(&self.keys) > 1
    }

    fn keys(&self) -> MutexGuard<'_, Option<Arc<KeySet>>> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn on(&self, column: ColumnId) -> KeyFilter {
        KeyFilter {
            column,
            ..self.clone()
        }
    }

    /// The same rows. When all are read, the values at position `at` are the filter's keys.
    pub(super) fn watch(self, input: Input, at: usize, account: Arc<MemoryAccount>) -> Input {
        let schema = input.schema();
        let keys_max = KEYS_MAX.min(account.limit() / LIMIT_BYTES_PER_KEY);
        operator("Join Keys", vec![input], schema, move |inputs, context| {
            // A recursion runs the join again with other rows.
            *self.keys() = None;
            let (filter, account) = (self.clone(), account.clone());
            let mut rows = inputs[0].execute(0, context)?;
            let mut noted = Some((Vec::new(), Charge::new(account.clone())));
            let rows = stream::poll_fn(move |cx| {
                let next = ready!(rows.poll_next_unpin(cx));
                match (&next, noted.take()) {
                    (Some(Ok(batch)), Some(known))
                        if known.0.len() + batch.num_rows() <= keys_max =>
                    {
                        noted = note(known, batch.column(at));
                    }
                    (None, Some((keys, _charge))) => {
                        *filter.keys() =
                            KeySet::new(keys, Charge::new(account.clone())).map(Arc::new);
                    }
                    _ => {}
                }
                Poll::Ready(next)
            });
            Ok(rows.boxed())
        })
    }
}

/// Adds keys; `None` when there is no memory for them.
fn note((mut keys, mut charge): (Vec<i64>, Charge), more: &ArrayRef) -> Option<(Vec<i64>, Charge)> {
    charge.add(more.len() * size_of::<i64>()).ok()?;
    let more = cast(more, &Arrow::Int64).ok()?;
    keys.extend(more.as_primitive::<Int64Type>().iter().flatten());
    Some((keys, charge))
}

/// Whether a relation has all rows of its collections.
fn is_whole(rel: &Rel) -> bool {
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

/// The integer columns of two relations that a condition makes equal.
fn equated(left: &Rel, right: &Rel, on: &Expr) -> Vec<(ColumnId, ColumnId)> {
    let sides = [visible(left), visible(right)];
    let has = |side: usize, id| {
        sides[side]
            .iter()
            .any(|(known, t)| *known == id && is_integer(*t))
    };
    let terms = on.clone().conjuncts();
    let pairs = terms
        .iter()
        .filter_map(Expr::equated)
        .flat_map(|(a, b)| [(a, b), (b, a)]);
    pairs.filter(|(l, r)| has(0, *l) && has(1, *r)).collect()
}

/// The filters that hold for one input of a relation, given those that hold for the relation.
pub(super) fn below(rel: &Rel, input: &Rel, filters: &[KeyFilter]) -> Vec<KeyFilter> {
    let is_volatile = |e: &&Expr| e.is_volatile();
    if filters.is_empty() || rel.expressions().iter().any(is_volatile) {
        return Vec::new();
    }
    let own = || visible(input).into_iter().map(|(id, _)| (id, id));
    // Columns of the input, each with a column above that has its value.
    let same: Vec<(ColumnId, ColumnId)> = match rel {
        Rel::Filter { .. } => own().collect(),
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
        Rel::Join {
            kind,
            left,
            right,
            on,
        } => match (kind, std::ptr::eq(input, &**left)) {
            (JoinKind::Inner, true) => own().chain(equated(left, right, on)).collect(),
            (JoinKind::Inner, false) => own().chain(equated(right, left, on)).collect(),
            (JoinKind::Semi, false) => equated(right, left, on),
            (JoinKind::Left | JoinKind::Semi | JoinKind::Anti, true) => own().collect(),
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

/// The filters that have reached a scan.
#[derive(Clone, Default)]
pub(super) struct ScanFilters(Option<Arc<(Scan, Vec<KeyFilter>)>>);

impl ScanFilters {
    /// For the scan below a chain of filters and projections.
    pub(super) fn new(rel: &Rel, filters: &[KeyFilter]) -> ScanFilters {
        match (rel, &rel.inputs()[..]) {
            _ if filters.is_empty() => ScanFilters::default(),
            (Rel::Scan(scan), _) => {
                ScanFilters(Some(Arc::new((Scan::clone(scan), filters.to_vec()))))
            }
            (_, [input]) => ScanFilters::new(input, &below(rel, input, filters)),
            _ => ScanFilters::default(),
        }
    }

    /// Adds the keys that are known by now to the scan's query.
    pub(super) fn narrow(&self, query: &mut SetQuery) -> Result<()> {
        let Some((scan, filters)) = self.0.as_deref() else {
            return Ok(());
        };
        let known = filters
            .iter()
            .filter_map(|f| Some((f, scan.position(f.column)?, f.keys().clone()?)));
        let mut known: Vec<_> = known.collect();
        // Cores test expressions in this order, each on the rows that are left.
        known.sort_by(|a, b| a.2.density.total_cmp(&b.2.density));
        let mut terms = Vec::new();
        for (filter, at, keys) in known {
            let name = scan.collection.columns[at].name.clone();
            let source = match by_index(scan, at, &keys)? {
                Some(source) => source,
                None if filter.is_selective => {
                    Source::Expression(Arc::new(KeyTest::new(keys, at, name)))
                }
                None => continue,
            };
            terms.push(SetExpr::Source(query.sources.len()));
            query.sources.push(source);
        }
        if !terms.is_empty() {
            // It is no longer the set of the scan's other copies.
            query.hints.shared = None;
        }
        match query.set.clone() {
            SetExpr::All => {}
            SetExpr::And(own) => terms.extend(own),
            own => terms.push(own),
        }
        query.set = match terms.len() {
            0 | 1 => terms.pop().unwrap_or(SetExpr::All),
            _ => SetExpr::And(terms),
        };
        Ok(())
    }
}

/// The source that finds few keys by the collection's key or an index over the column at `at`.
fn by_index(scan: &Scan, at: usize, keys: &KeySet) -> Result<Option<Source>> {
    let data_type = scan.collection.columns[at].data_type;
    // A key that does not fit the column's type matches no row.
    let values = keys
        .listed
        .iter()
        .flatten()
        .filter_map(|key| Value::Int8(*key).coerce(&data_type).ok());
    let set = ConstantSet::new(values.collect(), data_type)?;
    if set.is_empty() {
        return Ok(None);
    }
    let column = Box::new(Expr::column(scan.columns[at], data_type));
    Sources::new(scan).index_source(&Expr::InSet(column, Arc::new(set)))
}
