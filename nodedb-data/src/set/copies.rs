//! Copies of short rows. An ordered scan or a lookup reads a row once, and then tests, sorts and sends its copy.

use nodedb_bridge::plan::SetExpr;
use nodedb_types::row::RowView;
use nodedb_types::{CommitTs, Failure, Result, Surrogate};

use super::context::Context;
use super::evaluate::{EvaluatedState, Scope};
use super::part::{Form, Leaf, Part, truth_at};
use super::scan::Scan;
use crate::pace::EXPRESSION_CALL;
use crate::row_set::BlockSet;
use crate::rows::{PREFETCHED_ROWS, Version};

/// The most bytes of a row and its key that are copied. Reading a longer row again is cheaper.
const ROW_BYTES_MAX: usize = 1024;
/// The most rows that are copied and tested together.
pub(super) const ROWS_MAX: usize = 4 * PREFETCHED_ROWS;
/// The most rows that an index may be expected to leave in a shard, for a lookup to copy them.
const LOOKUP_ROWS_MAX: u64 = 256;

/// The version of a row that the snapshot sees. It has no out-of-line values.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RowCopy {
    surrogate: Surrogate,
    version: CommitTs,
    birth: CommitTs,
    /// The key, and then the row.
    bytes: Box<[u8]>,
    key_bytes: usize,
}

impl RowCopy {
    fn of(version: Version<'_>) -> RowCopy {
        RowCopy {
            surrogate: version.surrogate,
            version: version.version,
            birth: version.birth,
            bytes: [version.key, version.row].concat().into(),
            key_bytes: version.key.len(),
        }
    }

    pub(super) fn version(&self) -> Version<'_> {
        let (key, row) = self.bytes.split_at(self.key_bytes);
        Version {
            row,
            key,
            surrogate: self.surrogate,
            version: self.version,
            birth: self.birth,
        }
    }

    pub(super) fn size(&self) -> usize {
        size_of::<RowCopy>() + self.bytes.len()
    }
}

/// The result of [`Part::copy`] and [`Part::copy_matches`].
pub(super) struct Copied {
    pub(super) matches: Vec<RowCopy>,
    /// The rows that are too long to copy. They have not been tested.
    pub(super) long: BlockSet,
}

/// A query whose indexes leave few rows, which its other terms then test one by one.
pub(super) struct Lookup<'a> {
    part: &'a Part,
    indexed: SetExpr,
    tested: Vec<&'a Leaf>,
}

impl<'a> Lookup<'a> {
    /// Returns `None` if the query is of another kind.
    pub(super) fn of(part: &'a Part) -> Option<Lookup<'a>> {
        let is_plain = !part.is_observable
            && part.hints.shared.is_none()
            && !part.collection.engine.has_columns();
        let terms = part.set.terms();
        if terms.len() < 2 || !is_plain || !part.is_narrowed_to(LOOKUP_ROWS_MAX) {
            return None;
        }
        let needs_rows = |leaf: &&Leaf| match leaf.form() {
            Form::Keys(keys) => keys.borrow().is_size_unknown(),
            _ => leaf.is_expression(),
        };
        let last = terms[1..].iter().rev();
        let mut tested =
            Vec::from_iter(last.map_while(|term| part.leaf_for_copies(term).filter(needs_rows)));
        tested.reverse();
        let indexed = match &terms[..terms.len() - tested.len()] {
            _ if tested.is_empty() => return None,
            [only] => only.clone(),
            several => SetExpr::And(several.to_vec()),
        };
        Some(Lookup {
            part,
            indexed,
            tested,
        })
    }

    /// Starts the scan whose chunks [`Lookup::matches`] completes.
    pub(super) fn scan<'s>(&'s self, cx: &'s Context) -> Scan<'s> {
        Scan::of_set(self.part, cx, &self.indexed)
    }

    /// Tests at most [`ROWS_MAX`] `rows` of a chunk. Those in `changed` are known to match. Returns the matches that have a
    /// copy, in the order of their ids, and the others.
    pub(super) async fn matches(
        &self,
        cx: &Context,
        block: u16,
        rows: &[u16],
        changed: &BlockSet,
    ) -> Result<(Vec<RowCopy>, BlockSet)> {
        let (mut steady, mut others): (BlockSet, BlockSet) =
            (rows.iter().copied().collect(), changed.clone());
        others.intersect(&steady);
        steady.subtract(changed);
        let mut copied = self.part.copy(cx, block, &steady).await?;
        for leaf in &self.tested {
            if !copied.matches.is_empty() {
                leaf.retain_true(cx, &mut copied.matches).await?;
            }
        }
        if !copied.long.is_empty() {
            others.union(&Box::pin(self.part.test_visible(cx, block, &copied.long)).await?);
        }
        Ok((copied.matches, others))
    }
}

impl Part {
    /// Returns copies of those `rows` of a block that meet all `terms` and are not in U. The terms are tested in their
    /// order: by sets as long as that is cheaper, and from then on by the copies.
    pub(super) async fn copy_matches(
        &self,
        cx: &Context,
        terms: &[SetExpr],
        block: u16,
        rows: BlockSet,
    ) -> Result<Copied> {
        let mut rows = self.rows.alive_among(block, rows);
        let tested = terms
            .iter()
            .rev()
            .map_while(|term| self.leaf_for_copies(term));
        let (first_for_copies, mut by_sets) = (terms.len() - tested.count(), 0);
        for term in terms {
            if by_sets >= first_for_copies
                && let Some(leaf) = self.leaf_for_copies(term)
                && (leaf.is_expression() || self.chooses_rows(leaf, block, Some(&rows)))
            {
                break;
            }
            let scope = Scope {
                block,
                of: EvaluatedState::Applied,
            };
            let truth = self
                .evaluate_set(cx, term, scope, Some(&rows), false)
                .await?;
            rows = truth.yes;
            by_sets += 1;
        }
        rows.subtract(&self.changed_since(cx, block)?);
        let mut copied = self.copy(cx, block, &rows).await?;
        for term in &terms[by_sets..] {
            let leaf = self.leaf_for_copies(term);
            let leaf = leaf.ok_or_else(|| Failure::internal("a term needs its set"))?;
            if !copied.matches.is_empty() {
                leaf.retain_true(cx, &mut copied.matches).await?;
            }
        }
        Ok(copied)
    }

    /// Reads and copies those `rows` of a block that the snapshot sees.
    pub(super) async fn copy(&self, cx: &Context, block: u16, rows: &BlockSet) -> Result<Copied> {
        let ids = rows.to_surrogates(block);
        self.examined.set(self.examined.get() + ids.len() as u64);
        if ids.len() > 1 {
            self.rows.prefetch(&ids);
        }
        let (mut matches, mut long) = (Vec::with_capacity(ids.len()), BlockSet::new());
        self.read_each(cx, ids, 1, |version, row| {
            if row.is_stub() || version.key.len() + version.row.len() > ROW_BYTES_MAX {
                long.insert(version.surrogate.get() as u16);
            } else {
                matches.push(RowCopy::of(version));
            }
            Ok(())
        })
        .await?;
        Ok(Copied { matches, long })
    }

    /// Returns the predicate that `term` consists of, if it is an expression or a condition on the key or an ordered index.
    fn leaf_for_copies(&self, term: &SetExpr) -> Option<&Leaf> {
        let SetExpr::Source(at) = term else {
            return None;
        };
        let leaf = self.leaf(*at).ok()?;
        (!leaf.counts_matches && !matches!(leaf.form(), Form::RowIds(_))).then_some(leaf)
    }
}

impl Leaf {
    /// Evaluates a predicate that is not an expression for one row.
    pub(super) fn truth(&self, version: &Version<'_>, row: &RowView<'_>) -> Result<Option<bool>> {
        match self.form() {
            Form::Index { method, source } => method.borrow().matches(&source.borrow(), row),
            Form::Keys(keys) => Ok(Some(keys.borrow().holds(version.key))),
            Form::RowIds(ids) => Ok(Some(ids.holds(version.surrogate.get()))),
            Form::Expression(_) => Err(Failure::internal("an expression needs a batch")),
        }
    }

    /// Keeps the rows for which the predicate is true.
    async fn retain_true(&self, cx: &Context, rows: &mut Vec<RowCopy>) -> Result<()> {
        let from_ns = cx.metered_ns();
        let mut truths = Vec::with_capacity(rows.len());
        if let Form::Expression(expression) = self.form() {
            let mut batch = expression.batch();
            for row in rows.iter() {
                expression.push(&mut batch, &RowView::new(row.version().row)?)?;
            }
            let values = expression.evaluate(cx, &mut batch).await?;
            truths.extend((0..rows.len()).map(|at| truth_at(&values, at)));
        } else {
            for version in rows.iter().map(RowCopy::version) {
                truths.push(self.truth(&version, &RowView::new(version.row)?)?);
            }
        }
        let units = EXPRESSION_CALL + truths.len() as u32;
        let mut truths = truths.into_iter();
        rows.retain(|_| truths.next() == Some(Some(true)));
        self.add_to_tally(rows.len(), 1);
        self.add_time(cx, from_ns);
        cx.spend(units).await
    }
}
