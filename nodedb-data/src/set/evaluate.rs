//! Three-valued evaluation of a set expression in one block.
//!
//! A pair of sets (yes, unknown) stands for SQL's three values, relative to the rows wanted:
//!
//! | | yes | unknown |
//! |---|---|---|
//! | a AND b | both | (a or a?) and (b or b?), less yes |
//! | a OR b | either | a? or b?, less yes |
//! | NOT a | wanted − a − a? | a? |
//! | a IS UNKNOWN | a? | none |
//!
//! At the root, and in AND and OR below it, unknown counts as false, so fewer rows are passed on.
//! `wanted` narrows the rows that later operands look at. A source is evaluated row by row if that
//! is cheaper than preparing its set.

use std::pin::Pin;

use nodedb_bridge::plan::SetExpr;
use nodedb_types::Result;

use super::context::Context;
use super::part::{Form, Leaf, Part};
use crate::index::Truth;
use crate::pace::{BLOCK_OPERATION, ROW_READ};
use crate::row_set::BlockSet;

/// So many rows show how many pages of a block's rows are on disk. Fewer rows count as being in memory.
const SAMPLED_ROWS: u64 = 16;
/// The cost of reading a page from disk, in work units.
const PAGE_READ: u64 = 1000;

/// Selects the row versions against which the predicates of a set expression are evaluated.
#[derive(Clone, Copy)]
pub(super) enum EvaluatedState<'a> {
    /// Evaluates against the latest applied version of each row. The results are meaningless for rows that have changed
    /// since the snapshot (the set U).
    Applied,
    /// Evaluates the given rows one by one, each in the version that the snapshot sees. These rows have changed since the
    /// snapshot (they are in the set U).
    Visible(&'a BlockSet),
}

/// The scope of one evaluation: a block of rows, and which of their versions to use.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) block: u16,
    pub(super) of: EvaluatedState<'a>,
}

type Evaluation<'a> = Pin<Box<dyn Future<Output = Result<Truth>> + 'a>>;

impl Part {
    /// Evaluates the predicate `set` for the `wanted` rows of one block, or for all its live rows if `wanted` is `None`.
    /// The result has no rows outside `wanted`. If `unknown` is false, rows for which the predicate is unknown (NULL) may
    /// be left out.
    pub(super) fn evaluate_set<'a>(
        &'a self,
        cx: &'a Context,
        set: &'a SetExpr,
        scope: Scope<'a>,
        wanted: Option<&'a BlockSet>,
        unknown: bool,
    ) -> Evaluation<'a> {
        Box::pin(async move {
            cx.spend(BLOCK_OPERATION).await?;
            let mut truth = match set {
                SetExpr::All => Truth {
                    yes: match (scope.of, wanted) {
                        (EvaluatedState::Applied, Some(wanted)) => {
                            self.rows.alive_among(scope.block, wanted.clone())
                        }
                        _ => self.alive(scope),
                    },
                    unknown: BlockSet::new(),
                },
                SetExpr::Nothing => Truth::default(),
                SetExpr::Source(at) => self.ask(cx, self.leaf(*at)?, scope, wanted).await?,
                SetExpr::And(terms) => self.all_of(cx, terms, scope, wanted, unknown).await?,
                SetExpr::Or(terms) => self.any_of(cx, terms, scope, wanted, unknown).await?,
                SetExpr::Not(term) => {
                    let of = self.evaluate_set(cx, term, scope, wanted, true).await?;
                    let mut yes = match wanted {
                        Some(wanted) => wanted.clone(),
                        None => self.alive(scope),
                    };
                    yes.subtract(&of.yes);
                    yes.subtract(&of.unknown);
                    Truth {
                        yes,
                        unknown: of.unknown,
                    }
                }
                SetExpr::IsUnknown(term) => {
                    let of = self.evaluate_set(cx, term, scope, wanted, true).await?;
                    Truth {
                        yes: of.unknown,
                        unknown: BlockSet::new(),
                    }
                }
            };
            if !unknown {
                truth.unknown = BlockSet::new();
            }
            if let Some(wanted) = wanted {
                truth.yes.intersect(wanted);
                truth.unknown.intersect(wanted);
            }
            Ok(truth)
        })
    }

    fn alive(&self, scope: Scope<'_>) -> BlockSet {
        match scope.of {
            EvaluatedState::Applied => self.rows.alive(scope.block),
            EvaluatedState::Visible(rows) => rows.clone(),
        }
    }

    async fn all_of(
        &self,
        cx: &Context,
        terms: &[SetExpr],
        scope: Scope<'_>,
        wanted: Option<&BlockSet>,
        unknown: bool,
    ) -> Result<Truth> {
        let Some((first, rest)) = terms.split_first() else {
            return self
                .evaluate_set(cx, &SetExpr::All, scope, wanted, unknown)
                .await;
        };
        let mut truth = self.evaluate_set(cx, first, scope, wanted, unknown).await?;
        for term in rest {
            // What is false stays false.
            if !unknown {
                // Nothing is unknown here, and the answer lies inside what was true.
                if truth.yes.is_empty() {
                    break;
                }
                let left = std::mem::take(&mut truth.yes);
                truth = self
                    .evaluate_set(cx, term, scope, Some(&left), unknown)
                    .await?;
                continue;
            }
            let mut left = truth.yes.clone();
            left.union(&truth.unknown);
            if left.is_empty() {
                break;
            }
            let of = self
                .evaluate_set(cx, term, scope, Some(&left), unknown)
                .await?;
            truth.yes.intersect(&of.yes);
            left = of.yes;
            left.union(&of.unknown);
            left.subtract(&truth.yes);
            // `left` lies inside what was yes or unknown before, as it was asked for that alone.
            truth.unknown = left;
        }
        Ok(truth)
    }

    async fn any_of(
        &self,
        cx: &Context,
        terms: &[SetExpr],
        scope: Scope<'_>,
        wanted: Option<&BlockSet>,
        unknown: bool,
    ) -> Result<Truth> {
        let mut truth = Truth::default();
        let mut left = wanted.cloned();
        for term in terms {
            if left.is_none() && self.is_row_wise(term) {
                left = Some(self.alive(scope));
            }
            // What is true stays true.
            if let Some(left) = &mut left {
                left.subtract(&truth.yes);
                if left.is_empty() {
                    break;
                }
            }
            let of = self
                .evaluate_set(cx, term, scope, left.as_ref(), unknown)
                .await?;
            truth.yes.union(&of.yes);
            truth.unknown.union(&of.unknown);
        }
        truth.unknown.subtract(&truth.yes);
        Ok(truth)
    }

    /// Whether evaluating `set` requires reading rows, because one of its predicates is an expression that no index
    /// answers.
    pub(super) fn is_row_wise(&self, set: &SetExpr) -> bool {
        match set {
            SetExpr::All | SetExpr::Nothing => false,
            SetExpr::Source(at) => self.leaf(*at).is_ok_and(Leaf::is_expression),
            SetExpr::And(terms) | SetExpr::Or(terms) => {
                terms.iter().any(|term| self.is_row_wise(term))
            }
            SetExpr::Not(term) | SetExpr::IsUnknown(term) => self.is_row_wise(term),
        }
    }

    async fn ask(
        &self,
        cx: &Context,
        leaf: &Leaf,
        scope: Scope<'_>,
        wanted: Option<&BlockSet>,
    ) -> Result<Truth> {
        let EvaluatedState::Applied = scope.of else {
            let rows = wanted.cloned().unwrap_or_else(|| self.alive(scope));
            return Box::pin(self.row_wise(cx, leaf, scope.block, &rows)).await;
        };
        let from_ns = cx.metered_ns();
        let truth = match leaf.form() {
            Form::Index { method, source } if !self.chooses_rows(leaf, scope.block, wanted) => {
                let mut truth = cx
                    .drive(|turn| {
                        let source = &mut source.borrow_mut();
                        method
                            .borrow()
                            .poll_block(source, scope.block, wanted, turn)
                    })
                    .await?;
                let unread = leaf.exact.as_ref().and_then(|_| {
                    let method = method.borrow();
                    method.unread()?.1?.block(scope.block).cloned()
                });
                if let Some(mut rows) = unread {
                    if let Some(wanted) = wanted {
                        rows.intersect(wanted);
                    }
                    rows.subtract(&self.changed_since(cx, scope.block)?);
                    let rest = Box::pin(self.row_wise(cx, leaf, scope.block, &rows)).await?;
                    truth.yes.union(&rest.yes);
                }
                truth
            }
            Form::Keys(keys) if !self.chooses_rows(leaf, scope.block, wanted) => {
                cx.drive(|turn| {
                    let keys = &mut keys.borrow_mut();
                    keys.poll_block(&*self.rows, scope.block, turn)
                })
                .await?
            }
            Form::RowIds(ids) => ids.block(cx, &*self.rows, scope.block).await?,
            Form::Index { .. } | Form::Keys(_) | Form::Expression(_) => {
                let mut rows = match wanted {
                    Some(wanted) => wanted.clone(),
                    None => self.rows.alive(scope.block),
                };
                // Other terms have seen the applied version of these, which is not the visible
                // one: an expression must not meet rows that the terms before it would refuse.
                rows.subtract(&self.changed_since(cx, scope.block)?);
                Box::pin(self.row_wise(cx, leaf, scope.block, &rows)).await?
            }
        };
        leaf.count(&truth);
        if leaf.counts_matches {
            cx.examine(truth.yes.len() as u64);
        }
        leaf.add_time(cx, from_ns);
        if let Some(wanted) = wanted.filter(|_| from_ns.is_some()) {
            leaf.count_unwanted(&truth, wanted);
        }
        Ok(truth)
    }

    /// Decides whether to test the `wanted` rows one by one. That goes on until it has cost as much as preparing the
    /// source's set would, so the total is at most twice that of the better choice.
    pub(super) fn chooses_rows(&self, leaf: &Leaf, block: u16, wanted: Option<&BlockSet>) -> bool {
        let Some(wanted) = wanted else {
            return false;
        };
        let (estimate, rows) = (leaf.estimate(self.rows.rows_alive()), wanted.len() as u64);
        let mut total = leaf.spent_by_row.get() + rows * u64::from(ROW_READ + estimate.row);
        if total < estimate.setup && rows > SAMPLED_ROWS {
            let sample = wanted.surrogates(block).take(SAMPLED_ROWS as usize);
            let mut pages = Vec::from_iter(sample.filter_map(|id| self.rows.page_on_disk(id)));
            pages.dedup();
            total += pages.len() as u64 * PAGE_READ * rows / SAMPLED_ROWS;
        }
        if total < estimate.setup {
            leaf.spent_by_row.set(total);
        }
        total < estimate.setup
    }
}
