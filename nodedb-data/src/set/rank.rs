//! Top-k by a rank: the best rows among those that match.
//!
//! The ranking index gets the matching rows and sees the applied state. Rows in U are scored from
//! their visible versions instead. So are rows that change during the ranking. If one of those was
//! among the results, the ranking runs again without them; each round makes the allowed set
//! smaller.
//!
//! A ranker may test a condition on its own index itself, as it ranks. If that condition would be
//! evaluated last, its set is not built at all.
//!
//! A vector index gives only bounds for its best rows. After all shards, these rows are scored from the table, the most
//! promising first. So few more rows are read than are sent.
//!
//! Equal scores are ordered by key, which costs reading the rows that are equal. Rows without a
//! score come last, by key.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;

use nodedb_bridge::op::IndexRank;
use nodedb_bridge::plan::{RankSpec, SetExpr};
use nodedb_types::datatype::table::halfvec;
use nodedb_types::row::{RowView, ValueRef};
use nodedb_types::simd::distance::bytes_of;
use nodedb_types::vector::{Probe, check_dimensions};
use nodedb_types::{Collection, DataType, Failure, Result, SqlState};

use super::context::Context;
use super::cutoff::Cutoff;
use super::ordered::{finish, tie_bytes};
use super::part::{Form, Part, index_of};
use super::scan::Scan;
use super::send::{MemoryCharge, Sender};
use super::sorter::Sorter;
use crate::index::top::Top;
use crate::index::{Ranked, Ranking, SharedIndex, Walked, smallest_first};
use crate::pace::BLOCK_OPERATION;
use crate::row_set::RowSet;
use crate::rows::{Mark, PREFETCHED_ROWS, Version};

/// Memory of a row in a sort by key, beside the key's bytes.
const ENTRY_BYTES: usize = 64;
/// The most groups of a shard's best rows that are prefetched before they are sent.
const PREFETCHES_MAX: usize = 4;

/// A row with a score. Better is less.
#[derive(Clone, Copy)]
struct Scored {
    score: f64,
    smallest_first: bool,
    part: usize,
    row: u32,
}

impl Scored {
    /// By score alone. NaN, which only the measure itself can give, is worst.
    fn compare(&self, other: &Scored) -> Ordering {
        match self.score.partial_cmp(&other.score) {
            Some(order) if self.smallest_first => order,
            Some(order) => order.reverse(),
            None => self.score.is_nan().cmp(&other.score.is_nan()),
        }
    }
}

impl Ord for Scored {
    fn cmp(&self, other: &Scored) -> Ordering {
        let place = (self.part, self.row).cmp(&(other.part, other.row));
        self.compare(other).then(place)
    }
}

impl PartialOrd for Scored {
    fn partial_cmp(&self, other: &Scored) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Scored {
    fn eq(&self, other: &Scored) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Scored {}

/// The summary of a top-k ranking over a core's shards: the number of matching rows and the strategy used.
pub(super) struct Outcome {
    pub(super) set_rows: u64,
    pub(super) method: Method,
}

/// How the rows were ranked, as in [`ScoredRows`].
pub(super) struct Method {
    hows: BTreeMap<&'static str, (u64, u64)>,
    walked: Option<Walked>,
}

impl Method {
    /// The description for `EXPLAIN ANALYZE`.
    pub(super) fn describe(self) -> String {
        let hows = self.hows.into_iter().map(|(how, (rows, scored))| {
            if rows == scored {
                format!("{how} of {rows} rows")
            } else {
                format!("{how} of {rows} rows ({scored} scored)")
            }
        });
        Vec::from_iter(hows.chain(self.walked.map(describe))).join("; ")
    }
}

/// Scored rows of all parts, and those that may have no score.
struct ScoredRows<'a> {
    sorter: Sorter<Scored>,
    scored: u64,
    cutoff: Cutoff,
    /// Rows whose scores are deferred, with lower bounds of them. They count as unscored so far.
    deferred: Vec<(Scored, &'static str)>,
    /// A set for each part; besides those without a score, rows that its ranker held back
    /// because their scores are worse than what it gave.
    unscored: Vec<RowSet>,
    held: MemoryCharge<'a>,
    /// Rows that were ranked, and those of them that were scored, by how.
    hows: BTreeMap<&'static str, (u64, u64)>,
    /// The approximate vector searches, added up.
    walked: Option<Walked>,
}

impl ScoredRows<'_> {
    fn count(&mut self, how: &'static str, rows: u64, scored: u64) {
        let count = self.hows.entry(how).or_default();
        *count = (count.0 + rows, count.1 + scored);
    }

    fn count_walk(&mut self, walked: Option<Walked>) {
        match (&mut self.walked, walked) {
            (Some(all), Some(one)) => {
                all.visits += one.visits;
                all.lists += one.lists;
                all.codes += one.codes;
                all.unlinked += one.unlinked;
            }
            (all, one) => *all = all.or(one),
        }
    }

    /// Adds the result of an index, and removes the rows that it has scored from `unscored`.
    async fn add_ranked(
        &mut self,
        cx: &Context,
        ranked: Ranked,
        unscored: &mut RowSet,
        scored: impl Fn(f64, u32) -> Scored,
    ) -> Result<()> {
        let deferred = &ranked.deferred;
        self.held
            .add(deferred.len() * size_of::<(Scored, &str)>())?;
        self.deferred.extend(
            deferred
                .iter()
                .map(|(bound, row)| (scored(*bound, *row), ranked.how)),
        );
        for (score, row) in ranked.rows {
            if deferred.binary_search_by_key(&row, |own| own.1).is_err() {
                unscored.remove(row);
                self.add(cx, scored(score, row))?;
            }
            cx.spend(1).await?;
        }
        self.count(ranked.how, ranked.seen, ranked.scored);
        cx.examine(ranked.scored + ranked.walked.map_or(0, |walked| walked.visits));
        self.count_walk(ranked.walked);
        Ok(())
    }

    fn add(&mut self, cx: &Context, item: Scored) -> Result<()> {
        self.scored += 1;
        self.held.add(size_of::<Scored>())?;
        cx.budget().spend(self.sorter.push(item).0);
        Ok(())
    }
}

/// Ranks the matching rows of this core's shards and sends them, best first.
pub(super) async fn send(
    cx: &Context,
    parts: &[Part],
    spec: &RankSpec,
    sender: &mut Sender<'_>,
) -> Result<Outcome> {
    let is_scored_only = parts.first().is_some_and(|part| part.hints.is_scored_only);
    let least = (is_scored_only && !smallest_first(&spec.rank)).then_some(f64::MIN_POSITIVE);
    let mut found = ScoredRows {
        // All that a ranker gives may tie with the last one, so none is dropped here.
        sorter: Sorter::new(None),
        scored: 0,
        cutoff: Cutoff::new(least),
        deferred: Vec::new(),
        unscored: Vec::new(),
        held: MemoryCharge::new(cx),
        hows: BTreeMap::new(),
        walked: None,
    };
    let mut set_rows = 0;
    for (at, part) in parts.iter().enumerate() {
        set_rows += rank_part(cx, at, part, spec, sender.limit(), &mut found).await?;
    }
    if !found.deferred.is_empty() {
        score_deferred(
            cx,
            parts,
            spec,
            sender.limit().unwrap_or(u64::MAX),
            &mut found,
        )
        .await?;
    }
    let method = Method {
        hows: std::mem::take(&mut found.hows),
        walked: found.walked,
    };
    let scored = found.scored;
    let unscored = std::mem::take(&mut found.unscored);
    let mut sorted = finish(cx, found.sorter).await?.peekable();
    while let Some(first) = sorted.next() {
        if sender.is_done() || least.is_some_and(|least| first.score < least) {
            break;
        }
        if sorted
            .peek()
            .is_none_or(|next| next.compare(&first).is_ne())
        {
            sender
                .row(&parts[first.part], first.row, Some(first.score))
                .await?;
            continue;
        }
        let mut equal = vec![RowSet::new(); parts.len()];
        // 0 and -0 tie, but each row keeps its sign.
        let mut negated = equal.clone();
        equal[first.part].insert(first.row);
        while let Some(next) = sorted.next_if(|next| next.compare(&first).is_eq()) {
            equal[next.part].insert(next.row);
            if next.score.is_sign_negative() != first.score.is_sign_negative() {
                negated[next.part].insert(next.row);
            }
            cx.spend(1).await?;
        }
        let score = |at: usize, row| {
            Some(if negated[at].contains(row) {
                -first.score
            } else {
                first.score
            })
        };
        send_equal(cx, parts, &equal, &score, sender).await?;
    }
    // If more rows are wanted, all rows with a score have been returned, so no ranker has held one
    // back.
    if !sender.is_done() && !is_scored_only {
        debug_assert_eq!(
            scored + unscored.iter().map(RowSet::len).sum::<u64>(),
            set_rows
        );
        send_equal(cx, parts, &unscored, &|_, _| None, sender).await?;
    }
    Ok(Outcome { set_rows, method })
}

/// Scores the deferred rows that may be among the best `k`.
async fn score_deferred(
    cx: &Context,
    parts: &[Part],
    spec: &RankSpec,
    k: u64,
    found: &mut ScoredRows<'_>,
) -> Result<()> {
    let scorer = Scorer::of_columns(&spec.rank, &parts[0].collection)?;
    let (mut deferred, mut best) = (
        std::mem::take(&mut found.deferred),
        Top::new(k as usize, found.cutoff.score),
    );
    deferred.retain(|(row, _)| !best.is_beyond(row.score));
    let mut deferred = BinaryHeap::from_iter(deferred.into_iter().map(Reverse));
    while let Some(Reverse((next, how))) = deferred
        .pop()
        .filter(|next| !best.is_beyond(next.0.0.score))
    {
        let see = |_: Version<'_>, row: &RowView<'_>| {
            let Some(score) = scorer.score(row)? else {
                return Ok(());
            };
            best.offer(score, next.row);
            found.unscored[next.part].remove(next.row);
            found.count(how, 0, 1);
            found.add(cx, Scored { score, ..next })
        };
        parts[next.part]
            .read_each(cx, [next.row], scorer.units(), see)
            .await?;
    }
    Ok(())
}

/// Describes approximate vector searches for `EXPLAIN ANALYZE`.
fn describe(walked: Walked) -> String {
    let (ef, visits, codes) = (walked.effort.ef, walked.visits, walked.codes);
    let mut text = match walked.lists {
        0 => format!("ef_search {ef}, {visits} nodes visited"),
        lists => format!("ef_search {ef}, {codes} codes in {lists} lists, {visits} reranked"),
    };
    if walked.unlinked > 0 {
        text += &format!(", {} rows not yet linked", walked.unlinked);
    }
    if let Some(recall) = walked.effort.recall {
        text += &format!(", measured recall {recall:.3}");
    }
    text
}

/// Sends rows that rank alike, by key. `rows` has a set for each part.
async fn send_equal(
    cx: &Context,
    parts: &[Part],
    rows: &[RowSet],
    score: &dyn Fn(usize, u32) -> Option<f64>,
    sender: &mut Sender<'_>,
) -> Result<()> {
    let mut sorter = Sorter::<(Box<[u8]>, usize, u32)>::new(sender.limit());
    let mut held = MemoryCharge::new(cx);
    let mut read = 0;
    for (at, (part, set)) in parts.iter().zip(rows).enumerate() {
        read += set.len();
        part.read_each(cx, set.iter(), 1, |version, _| {
            let tie = tie_bytes(part, &version);
            if sorter.wants(|worst| (*tie).cmp(&worst.0)) {
                held.add(tie.len() + ENTRY_BYTES)?;
                let entry = (tie.into(), at, version.surrogate.get());
                let (units, dropped) = sorter.push(entry);
                cx.budget().spend(units);
                if let Some((key, ..)) = dropped {
                    held.remove(key.len() + ENTRY_BYTES)?;
                }
            }
            Ok(())
        })
        .await?;
    }
    // Each of them was read for its key, and those that are sent are not counted again.
    let before = sender.fetched;
    for (_, at, row) in finish(cx, sorter).await? {
        sender.row(&parts[at], row, score(at, row)).await?;
    }
    sender.fetched = before + read;
    Ok(())
}

/// Lets a ranking test the conditions that it can. Returns the part's expression without the last of its
/// conditions, if the ranking tests that one.
fn restrict(part: &Part, method: &SharedIndex, ranking: &mut Ranking) -> Option<SetExpr> {
    let terms = match &part.set {
        SetExpr::And(terms) => &terms[..],
        one => std::slice::from_ref(one),
    };
    let mut is_last_tested = false;
    for term in terms {
        let leaf = match term {
            SetExpr::Source(at) => part.leaf(*at).ok(),
            _ => None,
        };
        is_last_tested = match leaf.map(|leaf| leaf.form()) {
            Some(Form::Index { method: of, source }) if Rc::ptr_eq(of, method) => {
                method.borrow().restrict(ranking, &source.borrow())
            }
            _ => false,
        };
    }
    let (_, others) = terms.split_last()?;
    (is_last_tested && !part.needs_whole_set).then(|| SetExpr::And(others.to_vec()))
}

/// Asks the processor to load the first of a part's best rows into its cache.
fn prefetch(part: &Part, rows: &[(f64, u32)]) {
    for some in rows.chunks(PREFETCHED_ROWS).take(PREFETCHES_MAX) {
        part.rows
            .prefetch(&Vec::from_iter(some.iter().map(|(_, row)| *row)));
    }
}

/// Ranks one part. Returns the size of its set, or of what was found of it if it was not built.
async fn rank_part(
    cx: &Context,
    at: usize,
    part: &Part,
    spec: &RankSpec,
    limit: Option<u64>,
    found: &mut ScoredRows<'_>,
) -> Result<u64> {
    let mark = part.rows.mark();
    let mut set = MatchingRows::default();
    let mut held = MemoryCharge::new(cx);
    let ranker = spec.index.map(|index| {
        let method = index_of(&*part.rows, index)?;
        let ranking = method.borrow().ranking(&spec.rank)?;
        Ok::<_, Failure>((method, ranking))
    });
    let mut ranker = ranker.transpose()?;
    let remaining = ranker
        .as_mut()
        .and_then(|(method, ranking)| restrict(part, method, ranking));
    let mut scan = match &remaining {
        Some(remaining) => Scan::of_set(part, cx, remaining),
        None => Scan::new(part, cx, None),
    };
    while let Some(piece) = scan.next().await? {
        set.steady.add_block(piece.block, piece.steady);
        set.changed.add_block(piece.block, piece.changed);
        held.set(set.steady.heap_bytes() + set.changed.heap_bytes())?;
    }
    let mut rows = set.steady.len() + set.changed.len();
    let smallest_first = smallest_first(&spec.rank);
    let scored = |score, row| Scored {
        score,
        smallest_first,
        part: at,
        row,
    };
    let mut unread_column = None;
    let scorer = match ranker {
        Some((method, ranking)) => {
            unread_column = set.put_unread_aside(&method);
            let k = limit.map_or(usize::MAX, |k| usize::try_from(k).unwrap_or(usize::MAX));
            let wanted = RankRequest {
                k,
                sure: found.cutoff.score,
            };
            let ranked = set
                .rank(cx, part, &method, &spec.rank, wanted, mark)
                .await?;
            found.cutoff.note(&ranked.rows, k, smallest_first);
            if remaining.is_some() {
                set.keep_matching_changed(cx, part).await?;
                rows = ranked.rows.len() as u64 + set.changed.len();
            }
            prefetch(part, &ranked.rows);
            found
                .add_ranked(cx, ranked, &mut set.steady, scored)
                .await?;
            Scorer::Index { method, ranking }
        }
        None => {
            found.count("scores", rows, rows);
            set.changed.union(&std::mem::take(&mut set.steady));
            Scorer::of_columns(&spec.rank, &part.collection)?
        }
    };
    part.examined.set(part.examined.get() + set.changed.len());
    let (mut unscored, mut unread) = (set.steady, Vec::new());
    let mut take = |id: u32, score: Option<f64>| match score {
        Some(score) => found.add(cx, scored(score, id)),
        None => {
            unscored.insert(id);
            Ok(())
        }
    };
    part.read_each(cx, set.changed.iter(), scorer.units(), |version, row| {
        let id = version.surrogate.get();
        match unread_column.filter(|column| row.has_out_of_line([*column])) {
            Some(column) => unread.push((id, column)),
            None => take(id, scorer.score(row)?)?,
        }
        Ok(())
    })
    .await?;
    for (id, column) in unread {
        let score = Box::pin(part.score_unread(cx, id, column, &spec.rank)).await?;
        take(id, score)?;
    }
    found.unscored.push(unscored);
    Ok(rows)
}

/// The rows of a part that satisfy the predicate.
#[derive(Default)]
struct MatchingRows {
    /// Their applied version is the visible one.
    steady: RowSet,
    /// Their visible version is another, or was when we looked.
    changed: RowSet,
}

/// What is wanted of a part's ranking.
#[derive(Clone, Copy)]
struct RankRequest {
    k: usize,
    /// Rows with worse scores are not.
    sure: Option<f64>,
}

impl MatchingRows {
    /// Moves the rows whose value `method` has not read to those that are scored one by one. Returns the indexed column, if
    /// the index can have such rows.
    fn put_unread_aside(&mut self, method: &SharedIndex) -> Option<usize> {
        let method = method.borrow();
        let (column, rows) = method.unread()?;
        if let Some(mut rows) = rows.cloned() {
            rows.intersect(&self.steady);
            self.steady.subtract(&rows);
            self.changed.union(&rows);
        }
        Some(column)
    }

    /// For after a ranking that tested a condition itself. Forgets the steady rows, which may not match, and
    /// tests those that changed during the ranking.
    async fn keep_matching_changed(&mut self, cx: &Context, part: &Part) -> Result<()> {
        for (block, rows) in std::mem::take(self).changed.blocks() {
            self.changed
                .add_block(block, part.visible(cx, block, rows).await?);
        }
        Ok(())
    }

    /// Ranks the steady rows, and moves those that changed meanwhile to the others. `mark` was
    /// taken before the set was built.
    async fn rank(
        &mut self,
        cx: &Context,
        part: &Part,
        method: &SharedIndex,
        rank: &IndexRank,
        RankRequest { k, sure }: RankRequest,
        mut mark: Mark,
    ) -> Result<Ranked> {
        loop {
            let mut ranking = method.borrow().ranking(rank)?;
            if let Some(sure) = sure {
                method.borrow().confine(&mut ranking, sure);
            }
            // Reading one row of a columnar table decodes all its columns.
            if !part.collection.engine.has_columns() {
                method.borrow().defer_scores(&mut ranking);
            }
            restrict(part, method, &mut ranking);
            let allowed = &self.steady;
            let mut ranked = cx
                .drive(|turn| method.borrow().poll_rank(&mut ranking, allowed, k, turn))
                .await?;
            // Taken in the turn of the last score.
            let mut late = part.rows.changed_after(mark, cx.snapshot())?;
            mark = part.rows.mark();
            late.intersect(&self.steady);
            if late.is_empty() {
                return Ok(ranked);
            }
            self.steady.subtract(&late);
            self.changed.union(&late);
            let given = ranked.rows.len();
            ranked.rows.retain(|(_, row)| !late.contains(*row));
            ranked.deferred.retain(|(_, row)| !late.contains(*row));
            if ranked.rows.len() == given || given < k {
                return Ok(ranked);
            }
            cx.spend(BLOCK_OPERATION).await?;
        }
    }
}

/// Scores single rows.
enum Scorer {
    Index {
        method: SharedIndex,
        ranking: Ranking,
    },
    Vector {
        column: usize,
        data_type: DataType,
        probe: Probe,
    },
}

impl Scorer {
    /// Without an index, from the columns alone.
    fn of_columns(rank: &IndexRank, collection: &Collection) -> Result<Scorer> {
        match rank {
            IndexRank::Vector(rank) => {
                let Some(column) = collection.columns.get(rank.column) else {
                    return Err(Failure::internal("a ranking names an unknown column"));
                };
                Ok(Scorer::Vector {
                    column: rank.column,
                    data_type: column.data_type,
                    probe: Probe::new(rank.metric, &rank.query),
                })
            }
            IndexRank::Text(_) => Err(Failure::new(
                SqlState::UndefinedObject,
                "a ranking by text needs a fulltext index",
            )),
            IndexRank::Sparse(_) | IndexRank::Spatial(_) => Err(Failure::internal(
                "a ranking by this distance needs an index",
            )),
        }
    }

    /// Units of one score.
    fn units(&self) -> u32 {
        match self {
            Scorer::Index { .. } => 4,
            Scorer::Vector { probe, .. } => 1 + probe.query().len() as u32 / 256,
        }
    }

    fn score(&self, row: &RowView<'_>) -> Result<Option<f64>> {
        match self {
            Scorer::Index { method, ranking } => method.borrow().score(ranking, row),
            Scorer::Vector {
                column,
                data_type,
                probe,
            } => match row.column(*column, data_type)? {
                ValueRef::Vector(stored) => {
                    check_dimensions(probe.query().len(), stored.len())?;
                    Ok(Some(probe.distance(stored.bytes())))
                }
                ValueRef::Logical(half) if data_type.is_dense_vector() => {
                    let mut elements = Vec::new();
                    halfvec::widen_into(half.datum().bytes(), &mut elements);
                    check_dimensions(probe.query().len(), elements.len())?;
                    Ok(Some(probe.distance(bytes_of(&elements))))
                }
                ValueRef::Null => Ok(None),
                _ => Err(Failure::internal("a ranking column is not a vector")),
            },
        }
    }
}
