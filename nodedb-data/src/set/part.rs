//! One shard's part of a set query: its prepared sources and its reordered expression.
//!
//! Rows are read at the statement's snapshot. The sets of indexes reflect the applied state. Where
//! the two may differ, the row is in U and is tested row by row.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, ready};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use nodedb_bridge::expression::{BatchExpression, Input};
use nodedb_bridge::op::{IndexOp, spatial};
use nodedb_bridge::plan::{Hints, Order, SetExpr, SetQuery, Source as SourcePlan, SourceReport};
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::limits::{EXPRESSION_ROWS_MAX, STATEMENT_DEPTH_MAX};
use nodedb_types::row::RowView;
use nodedb_types::{Collection, DataType, Failure, Result, ShardId, SqlState, Surrogate};

use super::columns::named;
use super::context::Context;
use super::filter::Filter;
use super::keys::{DESCENT, Keys};
use super::row_ids::RowIds;
use crate::index::{Estimate, SharedIndex, Source, Truth};
use crate::large::Purpose;
use crate::pace::{EXPRESSION_ROW, ROW_READ, UNITS_PER_TURN};
use crate::row_set::{BlockSet, RowSet};
use crate::rows::{Rows, Version};
use crate::store::buffer_pool::PendingRead;

/// Rows of a set that a source after it goes on with for a unit.
const SET_ROWS_PER_UNIT: u64 = 16;
/// Testing so many rows is cheaper than measuring a range of the primary key.
const ROWS_UNMEASURED_MAX: u64 = 4;
/// The most predicates on the primary key that a query measures.
const RANGES_MEASURED_MAX: usize = 16;
/// Cells of an expression's batch, bytes: what one call may work on.
const EXPRESSION_BYTES_MAX: usize = 64 << 10;

/// What orders the operands of an AND or OR. Operands of equal price keep the order of the plan.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Price {
    /// The estimated work, in units.
    Estimated(u64),
    /// The operand has an expression, in an [oblivious](Hints::is_oblivious) query. Any expression can reach a limit on
    /// memory, so estimates must not decide which rows it gets.
    Expression,
    /// The operand has an [observable](BatchExpression::is_observable) expression.
    Observable,
}

impl Price {
    /// The price of doing both.
    fn plus(self, other: Price) -> Price {
        match (self, other) {
            (Price::Estimated(one), Price::Estimated(other)) => {
                Price::Estimated(one.saturating_add(other))
            }
            _ => self.max(other),
        }
    }
}

pub(super) struct Part {
    pub(super) rows: Rc<dyn Rows>,
    pub(super) collection: Arc<Collection>,
    pub(super) leaves: Vec<Leaf>,
    /// The query's set expression, with the operands of each AND and OR sorted cheapest first.
    pub(super) set: SetExpr,
    /// The number of rows that were read to evaluate a predicate or a score.
    pub(super) examined: Cell<u64>,
    pub(super) hints: Hints,
    /// The position of the predicate that also bounds the query's ordered index scan, if there is one.
    pub(super) within: Option<usize>,
    /// Whether a scan reused the row set that an earlier query computed.
    pub(super) is_set_reused: Cell<bool>,
    /// Whether the query must compute the complete set of matching rows, because the set is reported or is shared with
    /// other queries.
    pub(super) needs_whole_set: bool,
    /// See [`SetQuery::is_observable`]. Such a query tests whole blocks, and never scans an index in order.
    pub(super) is_observable: bool,
    /// The result of [`Part::own_mismatches`], once it is known.
    pub(super) mismatches: OnceCell<RowSet>,
    /// The rows that an index of the query has no entry for. They count as changed.
    unindexed: Option<Box<RowSet>>,
}

/// One predicate (source) of a set query, prepared for one shard.
pub(super) struct Leaf {
    form: Form,
    /// Whether it is answered by an index that does not count the entries that it examines. Its matches count instead.
    pub(super) counts_matches: bool,
    /// Its condition, if its index answers that for all rows but those with an out-of-line shape.
    pub(super) exact: Option<spatial::Op>,
    /// The estimated work units of testing its rows one by one so far.
    pub(super) spent_by_row: Cell<u64>,
    /// Rows found true, and blocks answered.
    tally: Cell<(u64, u64)>,
    /// In a metered query: rows found true that were out of question already, and CPU time in nanoseconds.
    unwanted: Cell<u64>,
    cpu_ns: Cell<u64>,
}

pub(super) enum Form {
    Index {
        method: SharedIndex,
        source: RefCell<Source>,
    },
    Keys(RefCell<Keys>),
    RowIds(RowIds),
    Expression(Expression),
}

/// A predicate that is evaluated row by row on some columns, without an index.
#[derive(Clone)]
pub(super) struct Expression {
    expression: Arc<dyn BatchExpression>,
    inputs: Vec<Input>,
    /// Name and type of each.
    named: Vec<(String, DataType)>,
}

impl Expression {
    pub(super) fn new(
        expression: &Arc<dyn BatchExpression>,
        of: &Collection,
    ) -> Result<Expression> {
        let inputs = expression.inputs();
        Ok(Expression {
            expression: expression.clone(),
            named: named(of, &inputs)?,
            inputs,
        })
    }

    pub(super) fn batch(&self) -> BatchBuilder {
        BatchBuilder::new(&self.named)
    }

    /// Appends the columns of a row to a batch made by [`Expression::batch`].
    pub(super) fn push(&self, batch: &mut BatchBuilder, row: &RowView<'_>) -> Result<()> {
        for (at, (input, (_, data_type))) in self.inputs.iter().zip(&self.named).enumerate() {
            batch.push_stored(at, input.stored(row)?, data_type)?;
        }
        batch.end_row();
        Ok(())
    }

    pub(super) fn is_full(batch: &BatchBuilder) -> bool {
        batch.rows() >= EXPRESSION_ROWS_MAX || batch.bytes() >= EXPRESSION_BYTES_MAX
    }

    /// Evaluates the predicate for each row of the batch, and leaves the batch empty.
    pub(super) async fn evaluate(
        &self,
        cx: &Context,
        batch: &mut BatchBuilder,
    ) -> Result<BooleanArray> {
        let batch = batch.finish()?;
        Expression::truths(&cx.evaluate(&self.expression, &batch).await?, &batch)
    }

    /// The positions of the columns that the expression reads.
    pub(super) fn columns(&self) -> impl Iterator<Item = usize> {
        self.inputs.iter().map(|input| input.column)
    }

    /// Evaluates the predicate for one row that has out-of-line values.
    pub(super) async fn evaluate_stub(
        &self,
        cx: &Context,
        rows: &dyn Rows,
        stub: &[u8],
    ) -> Result<BooleanArray> {
        let batch = cx
            .task()
            .batch_of(rows, stub, &self.inputs, &self.named, Purpose::Compute)
            .await?;
        Expression::truths(&cx.evaluate(&self.expression, &batch).await?, &batch)
    }

    /// The values that the expression has given for a batch of its columns.
    fn truths(array: &ArrayRef, batch: &RecordBatch) -> Result<BooleanArray> {
        match array.as_boolean_opt() {
            Some(values) if values.len() == batch.num_rows() => Ok(values.clone()),
            _ => Err(Failure::internal(
                "a predicate must give one boolean per row",
            )),
        }
    }
}

/// Collects the rows that the query's indexes lack. A row that joins them later has changed after the snapshot.
fn unindexed(query: &SetQuery, leaves: &[Leaf], rows: &dyn Rows) -> Option<Box<RowSet>> {
    let walked = match query.order {
        Order::Index { index, .. } => index.and_then(|index| rows.index(index)),
        _ => None,
    };
    let asked = leaves.iter().filter_map(|leaf| match leaf.form() {
        Form::Index { method, source } => Some((method, Some(source))),
        _ => None,
    });
    let mut all: Option<Box<RowSet>> = None;
    for (method, source) in asked.chain(walked.iter().map(|method| (method, None))) {
        let (method, source) = (method.borrow(), source.map(RefCell::borrow));
        if let Some(own) = method.unindexed(source.as_deref()) {
            all.get_or_insert_default().union(own);
        }
    }
    all
}

pub(super) fn truth_at(values: &BooleanArray, row: usize) -> Option<bool> {
    values.is_valid(row).then(|| values.value(row))
}

impl Part {
    pub(super) fn new(query: &SetQuery, rows: Rc<dyn Rows>) -> Result<Part> {
        let leaves = query
            .sources
            .iter()
            .map(|source| Part::new_leaf(source, &*rows));
        Part::of_leaves(query, leaves.collect::<Result<_>>()?, rows)
    }

    /// As [`Part::new`], but charges the work. It may yield after each text query, since a long one takes a whole turn.
    pub(super) async fn prepare(
        query: &SetQuery,
        rows: Rc<dyn Rows>,
        cx: &Context,
    ) -> Result<Part> {
        let mut leaves = Vec::with_capacity(query.sources.len());
        for source in &query.sources {
            leaves.push(Part::new_leaf(source, &*rows)?);
            if let SourcePlan::Index {
                op: IndexOp::Text(op),
                ..
            } = source
            {
                cx.spend(op.query.text_bytes() as u32).await?;
            }
        }
        let part = Part::of_leaves(query, leaves, rows)?;
        cx.spend(part.setup_units()).await?;
        Ok(part)
    }

    fn new_leaf(source: &SourcePlan, rows: &dyn Rows) -> Result<Leaf> {
        let collection = rows.collection();
        let form = match source {
            SourcePlan::Index { index, op } => {
                let method = index_of(rows, *index)?;
                let own = match op {
                    IndexOp::Ordered(op) => op.of_shard(rows.shard()).map(IndexOp::Ordered),
                    _ => None,
                };
                let source = RefCell::new(method.borrow().source(own.as_ref().unwrap_or(op))?);
                Form::Index { method, source }
            }
            SourcePlan::Keys(op) => {
                let is_whole = collection.key.len() == 1;
                let own = op.of_shard(rows.shard());
                Form::Keys(RefCell::new(Keys::new(
                    own.as_ref().unwrap_or(op),
                    is_whole,
                )?))
            }
            SourcePlan::KeyList(list) => {
                let own = list.of_shard(rows.shard());
                Form::Keys(RefCell::new(Keys::of_list(own)))
            }
            SourcePlan::RowIds(ids) => Form::RowIds(RowIds(ids.clone())),
            SourcePlan::Expression(expression) => {
                Form::Expression(Expression::new(expression, &collection)?)
            }
        };
        Ok(Leaf {
            form,
            counts_matches: matches!(source, SourcePlan::Index { op, .. } if !matches!(op, IndexOp::Ordered(_))),
            exact: match source {
                SourcePlan::Index {
                    op: IndexOp::Spatial(op),
                    ..
                } if !matches!(op, spatial::Op::Candidates { .. }) => Some(op.clone()),
                _ => None,
            },
            spent_by_row: Cell::default(),
            tally: Cell::default(),
            unwanted: Cell::default(),
            cpu_ns: Cell::default(),
        })
    }

    fn of_leaves(query: &SetQuery, leaves: Vec<Leaf>, rows: Rc<dyn Rows>) -> Result<Part> {
        let mut part = Part {
            collection: rows.collection(),
            unindexed: unindexed(query, &leaves, &*rows),
            rows,
            leaves,
            set: SetExpr::Nothing,
            examined: Cell::new(0),
            hints: query.hints.clone(),
            within: query.within_source(),
            is_set_reused: Cell::new(false),
            mismatches: OnceCell::new(),
            is_observable: query.is_observable(),
            needs_whole_set: query.explain || query.hints.shared.is_some(),
        };
        if is_deeper(&query.set, STATEMENT_DEPTH_MAX) {
            return Err(Failure::new(
                SqlState::StatementTooComplex,
                "the predicate is nested too deeply",
            ));
        }
        part.set = match query.set {
            // One source has no order, and so needs no estimate.
            SetExpr::Source(at) if at < part.leaves.len() => SetExpr::Source(at),
            _ => part.arrange(&query.set)?.0,
        };
        Ok(part)
    }

    /// Returns the rows of a block for which the indexes may be wrong (the set U).
    pub(super) fn changed_since(&self, cx: &Context, block: u16) -> Result<BlockSet> {
        let mut changed = self.rows.changed_since(cx.snapshot(), block)?;
        if let Some(rows) = self.unindexed.as_ref().and_then(|all| all.block(block)) {
            changed.union(rows);
        }
        Ok(changed)
    }

    /// Returns the first block from `from` on that has rows of U.
    pub(super) fn next_changed_block(&self, cx: &Context, from: u16) -> Result<Option<u16>> {
        let changed = self.rows.next_changed_block(cx.snapshot(), from)?;
        let unindexed = self.unindexed.as_ref().and_then(|all| all.next_block(from));
        Ok(changed.into_iter().chain(unindexed).min())
    }

    /// Improves the order of evaluation where a range of the primary key competes with an index.
    ///
    /// The key index cannot count a range. So the range is collected until it has more rows than the best index
    /// predicate, or more than `rows_max`. An index that gives the `order` competes too.
    pub(super) async fn measure_keys(
        &mut self,
        cx: &Context,
        order: &Order,
        rows_max: u64,
    ) -> Result<()> {
        let mut lookups = self.leaves.iter().filter(|leaf| !leaf.is_expression());
        let is_by_index = matches!(order, Order::Index { index: Some(_), .. });
        if !is_by_index && lookups.nth(1).is_none() || self.stored_set(cx).is_some() {
            return Ok(());
        }
        let unknown = self.leaves.iter().filter_map(|leaf| match &leaf.form {
            Form::Keys(keys) if keys.borrow().is_size_unknown() => Some(keys),
            _ => None,
        });
        let unknown = Vec::from_iter(unknown.take(RANGES_MEASURED_MAX));
        // The ranges advance together, so that a short one ends the work on a long one.
        let mut enough = ROWS_UNMEASURED_MAX;
        while unknown.iter().any(|keys| keys.borrow().is_size_unknown())
            && enough < self.likely_rows(&self.set).min(rows_max)
        {
            enough *= 2;
            for keys in &unknown {
                cx.drive(|turn| keys.borrow_mut().poll_gather(&*self.rows, enough, turn))
                    .await?;
            }
            cx.spend(self.leaves.len() as u32).await?;
        }
        if enough > ROWS_UNMEASURED_MAX {
            self.set = self.arrange(&self.set)?.0;
        }
        Ok(())
    }

    /// The approximate cost of preparing the query's predicates, in work units. It is high if the predicates look up many
    /// values.
    pub(super) fn setup_units(&self) -> u32 {
        // An ordered index has counted or collected its range already.
        let spent =
            |leaf: &Leaf| u64::from(DESCENT) * u64::from(matches!(leaf.form, Form::Index { .. }));
        let setup = self
            .leaves
            .iter()
            .map(|leaf| spent(leaf) + leaf.estimate(0).setup);
        setup.sum::<u64>().min(u64::from(UNITS_PER_TURN)) as u32
    }

    pub(super) fn shard(&self) -> ShardId {
        self.rows.shard()
    }

    /// Returns `set` with the operands of each AND and OR sorted cheapest first, together with its price.
    fn arrange(&self, set: &SetExpr) -> Result<(SetExpr, Price)> {
        let all = self.rows.rows_alive();
        let of_all = Price::Estimated(all / SET_ROWS_PER_UNIT);
        let operands = |terms: &[SetExpr]| {
            let terms = terms.iter().map(|term| self.arrange(term));
            let mut terms = terms.collect::<Result<Vec<_>>>()?;
            terms.sort_by_key(|(_, price)| *price);
            Ok::<(Vec<_>, Vec<_>), Failure>(terms.into_iter().unzip())
        };
        Ok(match set {
            SetExpr::All => (SetExpr::All, of_all),
            SetExpr::Nothing => (SetExpr::Nothing, Price::Estimated(0)),
            SetExpr::Source(at) => {
                let Some(leaf) = self.leaves.get(*at) else {
                    return Err(Failure::internal("a set names a source that is not there"));
                };
                let price = leaf.price(all, self.hints.is_oblivious);
                (SetExpr::Source(*at), price)
            }
            SetExpr::And(terms) => {
                // An index that narrows an expression must not wait for the turn of that expression.
                let flat = terms.iter().flat_map(|term| match term {
                    SetExpr::And(inner) if self.hints.is_oblivious => inner,
                    term => std::slice::from_ref(term),
                });
                let (terms, prices) = operands(&Vec::from_iter(flat.cloned()))?;
                let fixed = prices.last().filter(|last| **last >= Price::Expression);
                let price = fixed.or(prices.first()).copied().unwrap_or(of_all);
                (SetExpr::And(terms), price)
            }
            SetExpr::Or(terms) => {
                let (terms, prices) = operands(terms)?;
                let price = prices.into_iter().fold(Price::Estimated(0), Price::plus);
                (SetExpr::Or(terms), price)
            }
            SetExpr::Not(term) => {
                let (term, price) = self.arrange(term)?;
                (SetExpr::Not(Box::new(term)), price.plus(of_all))
            }
            SetExpr::IsUnknown(term) => {
                let (term, price) = self.arrange(term)?;
                (SetExpr::IsUnknown(Box::new(term)), price.plus(of_all))
            }
        })
    }

    /// Estimates how many rows satisfy the predicate `set`.
    pub(super) fn likely_rows(&self, set: &SetExpr) -> u64 {
        let all = self.rows.rows_alive();
        let of = |term: &SetExpr| self.likely_rows(term);
        match set {
            SetExpr::All => all,
            SetExpr::Nothing => 0,
            SetExpr::Source(at) => match self.leaf(*at) {
                Ok(leaf) if !leaf.is_expression() => leaf.estimate(all).rows.min(all),
                // The usual guess for a predicate that nothing is known about.
                _ => all / 3,
            },
            SetExpr::And(terms) => terms.iter().map(of).min().unwrap_or(all),
            SetExpr::Or(terms) => terms.iter().map(of).sum::<u64>().min(all),
            SetExpr::Not(term) => all - of(term),
            SetExpr::IsUnknown(_) => all / 10,
        }
    }

    /// Returns the condition on the primary key that every matching row must meet, if the query has one.
    pub(super) fn keys(&self) -> Option<&RefCell<Keys>> {
        self.key_term().map(|(_, keys)| keys)
    }

    /// Like [`Part::keys`]. Also returns the condition's term in the query's set.
    pub(super) fn key_term(&self) -> Option<(&SetExpr, &RefCell<Keys>)> {
        self.set.terms().iter().find_map(|term| match term {
            SetExpr::Source(at) => match self.leaf(*at).ok()?.form() {
                Form::Keys(keys) => Some((term, keys)),
                Form::Index { .. } | Form::RowIds(_) | Form::Expression(_) => None,
            },
            _ => None,
        })
    }

    pub(super) fn leaf(&self, at: usize) -> Result<&Leaf> {
        let leaf = self.leaves.get(at);
        leaf.ok_or_else(|| Failure::internal("a query names a source that is not there"))
    }

    /// Reads rows at the snapshot and calls `see` for each. Rows that are not visible are skipped. Each row costs `units`
    /// in addition to the cost of finding it.
    pub(super) async fn read_each(
        &self,
        cx: &Context,
        ids: impl IntoIterator<Item = u32>,
        units: u32,
        mut see: impl FnMut(Version<'_>, &RowView<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut ids = ids.into_iter();
        let mut next = ids.next();
        let mut reading = PendingRead::default();
        cx.drive(|turn| {
            while let Some(id) = next {
                let Some(surrogate) = Surrogate::new(id) else {
                    return Poll::Ready(Err(Failure::internal("0 names no row")));
                };
                let mut show = |version: Version<'_>| see(version, &RowView::new(version.row)?);
                let (snapshot, rows) = (cx.snapshot(), &self.rows);
                let read = rows.poll_read(surrogate, snapshot, &mut reading, turn, &mut show);
                ready!(read)?;
                cx.examine(1);
                next = ids.next();
                if !turn.spend(ROW_READ + units) {
                    return Poll::Pending;
                }
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Evaluates the predicate `leaf` for the given rows of a block, one by one. It uses the version of each row that the
    /// snapshot sees.
    pub(super) async fn row_wise(
        &self,
        cx: &Context,
        leaf: &Leaf,
        block: u16,
        rows: &BlockSet,
    ) -> Result<Truth> {
        let mut found = MatchCollector::default();
        if !leaf.is_expression() {
            self.examined.set(self.examined.get() + rows.len() as u64);
        }
        match &leaf.form {
            Form::Index { method, source } => {
                let units = leaf.estimate(0).row;
                let column = method.borrow().unread().map(|(column, _)| column);
                let (exact, mut unread) = (column.zip(leaf.exact.as_ref()), Vec::new());
                let see = |version: Version<'_>, row: &RowView<'_>| {
                    if exact.is_some() && row.has_out_of_line(column) {
                        unread.push(version.surrogate.get());
                        return Ok(());
                    }
                    let value = method.borrow().matches(&source.borrow(), row)?;
                    found.add(version.surrogate.get() as u16, value);
                    Ok(())
                };
                self.read_each(cx, rows.surrogates(block), units, see)
                    .await?;
                if let Some((column, op)) = exact {
                    for row in unread {
                        if Box::pin(self.test_unread(cx, row, column, op)).await? {
                            let at = found.yes.partition_point(|low| *low < row as u16);
                            found.yes.insert(at, row as u16);
                        }
                    }
                }
            }
            Form::RowIds(ids) => {
                for id in rows.surrogates(block) {
                    found.add(id as u16, Some(ids.holds(id)));
                    cx.spend(1).await?;
                }
            }
            Form::Keys(keys) => {
                let see = |version: Version<'_>, _: &RowView<'_>| {
                    found.add(
                        version.surrogate.get() as u16,
                        Some(keys.borrow().holds(version.key)),
                    );
                    Ok(())
                };
                self.read_each(cx, rows.surrogates(block), 1, see).await?;
            }
            Form::Expression(expression) => {
                let mut filter = Filter::new(self, &expression.expression, rows.len() as u64)?;
                let ids = rows.to_surrogates(block);
                let ids = filter.select(cx, self, ids, &mut found.unknown).await?;
                found.yes.extend(ids.iter().map(|id| *id as u16));
            }
        }
        Ok(found.truth())
    }

    /// Adds this shard's statistics for each of the query's predicates to `to`, for `EXPLAIN ANALYZE`.
    pub(super) fn report(&self, to: &mut [SourceReport]) {
        for (leaf, report) in self.leaves.iter().zip(to) {
            let (rows, blocks) = leaf.tally.get();
            report.rows += rows;
            report.rows_kept += rows.saturating_sub(leaf.unwanted.get());
            report.blocks += blocks;
            report.cpu_ns += leaf.cpu_ns.get();
        }
    }

    /// Numbers the query's predicates in the order of their evaluation, and writes these step numbers to `to`. Predicates
    /// that are tested while rows are read come last.
    pub(super) fn report_steps(&self, to: &mut [SourceReport]) {
        let (mut order, mut left) = (Vec::new(), vec![&self.set]);
        while let Some(set) = left.pop() {
            match set {
                SetExpr::All | SetExpr::Nothing => {}
                SetExpr::Source(at) => order.push(*at),
                SetExpr::And(terms) | SetExpr::Or(terms) => left.extend(terms.iter().rev()),
                SetExpr::Not(term) | SetExpr::IsUnknown(term) => left.push(term),
            }
        }
        let mut step = 0;
        for at in order.into_iter().chain(0..to.len()) {
            if let Some(report) = to.get_mut(at).filter(|report| report.step == 0) {
                step += 1;
                report.step = step;
            }
        }
    }
}

/// True when an expression is nested deeper than `levels`; it is not looked into further.
fn is_deeper(set: &SetExpr, levels: usize) -> bool {
    let Some(below) = levels.checked_sub(1) else {
        return true;
    };
    match set {
        SetExpr::All | SetExpr::Nothing | SetExpr::Source(_) => false,
        SetExpr::And(terms) | SetExpr::Or(terms) => terms.iter().any(|t| is_deeper(t, below)),
        SetExpr::Not(term) | SetExpr::IsUnknown(term) => is_deeper(term, below),
    }
}

/// Looks up an index on a shard. If the index was dropped after planning, the lookup fails with a serialization failure,
/// and the control plane plans again. Otherwise it succeeds, because plans use only public (fully built) indexes, which
/// every shard has.
pub(super) fn index_of(rows: &dyn Rows, index: nodedb_types::IndexId) -> Result<SharedIndex> {
    let found = rows.index(index);
    found.ok_or_else(|| {
        let message = "the schema changed while the statement ran";
        let detail = format!("index {index} does not exist on shard {}", rows.shard());
        Failure::new(SqlState::SerializationFailure, message)
            .with_detail(detail)
            .for_new_plan()
    })
}

impl Leaf {
    pub(super) fn form(&self) -> &Form {
        &self.form
    }

    pub(super) fn is_expression(&self) -> bool {
        matches!(self.form, Form::Expression(_))
    }

    pub(super) fn expression(&self) -> Option<&Arc<dyn BatchExpression>> {
        match &self.form {
            Form::Expression(expression) => Some(&expression.expression),
            Form::Index { .. } | Form::Keys(_) | Form::RowIds(_) => None,
        }
    }

    /// Estimates how many rows match this predicate, and the cost of evaluating it. `all` is the number of live rows.
    pub(super) fn estimate(&self, all: u64) -> Estimate {
        match &self.form {
            Form::Index { method, source } => method.borrow().estimate(&source.borrow()),
            Form::Keys(keys) => keys.borrow().estimate(all),
            Form::RowIds(ids) => ids.estimate(all),
            Form::Expression(_) => Estimate::default(),
        }
    }

    /// What decides the order of evaluation, units: of going on with the rows and of finding them
    /// first, when all are asked about. An expression comes after everything that an index
    /// answers.
    fn price(&self, all: u64, is_oblivious: bool) -> Price {
        match &self.form {
            Form::Index { .. } | Form::Keys(_) | Form::RowIds(_) => {
                let Estimate {
                    rows, setup, whole, ..
                } = self.estimate(all);
                Price::Estimated((rows / SET_ROWS_PER_UNIT).saturating_add(setup + whole))
            }
            Form::Expression(own) if own.expression.is_observable() => Price::Observable,
            Form::Expression(_) if is_oblivious => Price::Expression,
            Form::Expression(_) => {
                Price::Estimated(u64::from(UNITS_PER_TURN) + all * u64::from(EXPRESSION_ROW))
            }
        }
    }

    pub(super) fn count(&self, truth: &Truth) {
        self.add_to_tally(truth.yes.len(), 1);
    }

    /// Adds the CPU time since `from_ns` to this predicate's statistics. `from_ns` is an earlier result of
    /// [`Context::metered_ns`].
    pub(super) fn add_time(&self, cx: &Context, from_ns: Option<u64>) {
        if let Some(from_ns) = from_ns {
            let spent_ns = cx.metered_ns().unwrap_or(from_ns).saturating_sub(from_ns);
            self.cpu_ns.set(self.cpu_ns.get() + spent_ns);
        }
    }

    /// Updates this predicate's statistics with the number of rows that match it but are not in `wanted`. `EXPLAIN ANALYZE`
    /// subtracts that number from the predicate's count of kept rows.
    pub(super) fn count_unwanted(&self, truth: &Truth, wanted: &BlockSet) {
        let mut outside = truth.yes.clone();
        outside.subtract(wanted);
        self.unwanted
            .set(self.unwanted.get() + outside.len() as u64);
    }

    pub(super) fn add_to_tally(&self, rows: usize, blocks: u64) {
        let (known, visited) = self.tally.get();
        self.tally.set((known + rows as u64, visited + blocks));
    }
}

/// Values of rows that come in ascending surrogates.
#[derive(Default)]
struct MatchCollector {
    yes: Vec<u16>,
    unknown: Vec<u16>,
}

impl MatchCollector {
    fn add(&mut self, low: u16, value: Option<bool>) {
        match value {
            Some(true) => self.yes.push(low),
            Some(false) => {}
            None => self.unknown.push(low),
        }
    }

    fn truth(self) -> Truth {
        Truth {
            yes: BlockSet::from_sorted(self.yes),
            unknown: BlockSet::from_sorted(self.unknown),
        }
    }
}
