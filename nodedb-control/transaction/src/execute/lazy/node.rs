//! The nodes of a lazy query, and the choice of an operator for each.
//!
//! A node is opened when it is first asked for rows. By then the values of outer rows are constants, and the demand tells
//! whether its consumer may stop early.

use std::collections::VecDeque;
use std::rc::Rc;

use arrow::array::{ArrayRef, RecordBatch};
use futures::future::LocalBoxFuture;
use futures::lock::Mutex;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::batch::{array_of, batch_of, result_schema};
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::lazy::Laziness;
use nodedb_expr::rel::{JoinKind, Rel, SetCall, SetCallKind, SetKind, SubqueryKind, row_count};
use nodedb_planner::plan::lazy::{LazyQuery, unnamed};
use nodedb_planner::relational::lazy::{
    among, fill, filled, narrow, normalized, prepared, stands_alone, used_by,
};
use nodedb_planner::relational::{Columns, for_subqueries, visible};
use nodedb_types::{DataType, Failure, Result, Value, budget};

use super::compute::{Compute, Loop};
use super::lock::{Locker, records};
use super::source::Source;
use super::{ALL, Run, Shared, bytes_of, concatenated, one_row, table_of};

type Next<'a> = LocalBoxFuture<'a, Result<Option<RecordBatch>>>;

pub(super) trait Operator {
    /// Returns some more rows, possibly none, or `None` at the end. It must have no effect that `wanted` rows do not need.
    fn next<'a>(&'a mut self, run: &'a Run, wanted: u64) -> Next<'a>;

    /// Whether all of its rows can be read without any effect.
    fn is_free(&self) -> bool {
        false
    }
}

enum State {
    Closed(Box<Rel>),
    Open(Box<dyn Operator>),
    Ended,
}

/// The rows of a relation, in exactly the given columns.
pub(super) struct Node {
    pub columns: Columns,
    state: State,
    /// Rows that the operator has returned beyond the demand.
    rest: Option<RecordBatch>,
    /// For the results of subqueries that have become a part of the operator.
    memory: Option<Charge>,
}

impl Node {
    pub fn new(rel: Rel, columns: Columns) -> Node {
        Node {
            columns,
            state: State::Closed(Box::new(rel)),
            rest: None,
            memory: None,
        }
    }

    fn with(operator: impl Operator + 'static, columns: Columns) -> Node {
        Node {
            state: State::Open(Box::new(operator)),
            ..Node::new(one_row(), columns)
        }
    }

    /// Creates the root of a query. `outer` has the values of the outer row, if it is a correlated locking subquery.
    pub fn of(query: &LazyQuery, outer: &[Value]) -> Node {
        let columns = query.query.columns.iter();
        let columns: Columns = columns.map(|(id, own)| (*id, own.data_type)).collect();
        let mut rel = query.query.rel.clone();
        let Some(locking) = &query.locking else {
            return Node::new(rel, columns);
        };
        let counts = locking.limit.iter().chain(&locking.offset);
        let mut typed = rel.outer_columns();
        typed.extend(counts.flat_map(Expr::columns));
        let value = |(id, of): (ColumnId, DataType)| {
            let at = locking.outer.iter().position(|own| *own == id)?;
            Some((id, Expr::Constant(outer.get(at)?.clone(), of)))
        };
        let values: Vec<_> = typed.into_iter().filter_map(value).collect();
        fill(&mut rel, &values);
        let locker = Locker::new(rel, columns.clone(), locking.targets.clone());
        let count = |e: &Option<Expr>| e.clone().map(|e| filled(e, &values));
        let cut = Cut {
            input: Node::with(locker, columns.clone()),
            counts: Some([count(&locking.limit), count(&locking.offset)]),
            left: ALL,
            skip: 0,
        };
        Node::with(cut, columns[..locking.shown].to_vec())
    }

    pub fn is_free(&self) -> bool {
        match &self.state {
            State::Closed(rel) => rel.laziness() == Laziness::Never,
            State::Open(operator) => operator.is_free(),
            State::Ended => false,
        }
    }

    /// Returns from 1 to `wanted` rows, or `None` at the end.
    pub fn next<'a>(&'a mut self, run: &'a Run, wanted: u64) -> Next<'a> {
        Box::pin(async move {
            loop {
                run.take_turns().await?;
                if let Some(rows) = self.rest.take().filter(|rows| rows.num_rows() > 0) {
                    let count = wanted.min(rows.num_rows() as u64) as usize;
                    self.rest = Some(rows.slice(count, rows.num_rows() - count));
                    return Ok(Some(rows.slice(0, count)));
                }
                // After an error it stays ended.
                match std::mem::replace(&mut self.state, State::Ended) {
                    State::Ended => return Ok(None),
                    State::Closed(rel) => {
                        let memory = self.memory.insert(Charge::new(run.context.account()));
                        let opened = Box::pin(run.open(*rel, &self.columns, wanted, memory));
                        self.state = State::Open(opened.await?);
                    }
                    State::Open(mut operator) => {
                        if let Some(rows) = operator.next(run, wanted).await? {
                            let arrays = rows.columns()[..self.columns.len()].to_vec();
                            self.rest = Some(batch_with(&self.columns, arrays, rows.num_rows())?);
                            self.state = State::Open(operator);
                        }
                    }
                }
            }
        })
    }
}

pub(super) fn batch_with(
    columns: &Columns,
    arrays: Vec<ArrayRef>,
    rows: usize,
) -> Result<RecordBatch> {
    batch_of(result_schema(&unnamed(columns)), arrays, rows)
}

/// Returns the position in `all` of each of `columns`.
fn positions(all: &Columns, columns: &Columns) -> Result<Vec<usize>> {
    let position = |(id, _): &(ColumnId, DataType)| {
        let at = all.iter().position(|(own, _)| own == id);
        at.ok_or_else(|| Failure::internal(format!("{id:?} is not computed")))
    };
    columns.iter().map(position).collect()
}

fn picked(rows: &RecordBatch, positions: &[usize]) -> Result<RecordBatch> {
    let picked = rows.project(positions);
    picked.map_err(nodedb_expr::batch::arrow_failure)
}

/// Whether an operator can return its first rows before it has read all of its input.
fn is_streaming(rel: &Rel) -> bool {
    match rel {
        Rel::Join { kind, .. } => matches!(kind, JoinKind::Inner | JoinKind::Left),
        Rel::SetOperation { kind, all, .. } => *all && *kind == SetKind::Union,
        Rel::Recursive { all, .. } => *all,
        Rel::Expand { .. } => rel.subplan().is_none(),
        Rel::Virtual { .. }
        | Rel::Values { .. }
        | Rel::Filter { .. }
        | Rel::Project { .. }
        | Rel::Limit { .. }
        | Rel::Materialized { .. } => true,
        _ => false,
    }
}

/// Whether the executors may run an operator over its complete inputs, if its consumer reads all rows.
fn takes_whole_inputs(rel: &mut Rel) -> bool {
    match rel {
        Rel::Limit { .. } | Rel::Recursive { .. } => false,
        Rel::Join { right, .. } if right.laziness() == Laziness::Always => {
            stands_alone(right) && rel.own_laziness() != Laziness::Always
        }
        _ => rel.own_laziness() != Laziness::Always,
    }
}

fn is_one_row(rel: &Rel) -> bool {
    match rel {
        Rel::Values { rows, .. } => rows.len() == 1,
        Rel::Project { input, .. } => is_one_row(input),
        _ => false,
    }
}

impl Run {
    async fn open(
        &self,
        rel: Rel,
        columns: &Columns,
        wanted: u64,
        memory: &mut Charge,
    ) -> Result<Box<dyn Operator>> {
        // A suspended statement cannot run again after it has waited for a lock, and a piece cannot repeat its calls.
        let is_partial =
            wanted != ALL || self.is_suspended && rel.may_wait() && rel.calls_routine();
        let mut rel = budget::scope(|| Ok(prepared(rel, is_partial)))?;
        if rel.laziness().applies(is_partial) {
            rel = self.with_values_known(rel, is_partial, memory).await?;
        }
        if rel.laziness().applies(is_partial)
            && let Rel::Limit { input, limit, .. } = &mut rel
        {
            let stops = limit.iter().any(|e| e.constant() != Some(&Value::Null));
            let own = std::mem::replace(&mut **input, one_row());
            **input = budget::scope(|| Ok(prepared(own, is_partial || stops)))?;
        }
        let is_lazy = rel.laziness().applies(is_partial)
            && match &mut rel {
                // Above a sort, the executors make use of the limit.
                Rel::Limit { input, .. } => is_streaming(input),
                rel => is_streaming(rel) && (is_partial || !takes_whole_inputs(rel)),
            };
        if is_lazy {
            return self.operator(rel, columns, memory).await;
        }
        self.source(rel, columns, wanted, memory).await
    }

    /// Gives a piece to the ordinary executors.
    async fn source(
        &self,
        mut rel: Rel,
        columns: &Columns,
        wanted: u64,
        memory: &mut Charge,
    ) -> Result<Box<dyn Operator>> {
        if let Rel::Values { columns: all, rows } = &rel
            && rows.iter().flatten().all(|e| e.constant().is_some())
        {
            let array = |at: usize| {
                let cells = rows.iter().filter_map(|row| row[at].constant());
                array_of(&all[at].1, cells)
            };
            let positions = positions(all, columns)?.into_iter();
            let arrays = budget::scope(|| positions.map(array).collect())?;
            return Ok(Box::new(Some(batch_with(columns, arrays, rows.len())?)));
        }
        self.settle(&mut rel, memory).await?;
        let own = Charge::new(self.context.account());
        Ok(Box::new(Source::new(rel, columns, wanted, own)))
    }

    /// Runs the uncorrelated subqueries with effects that an operator is sure to need, and computes its counts.
    async fn with_values_known(
        &self,
        mut rel: Rel,
        is_partial: bool,
        memory: &mut Charge,
    ) -> Result<Rel> {
        let is_own = rel.own_laziness() == Laziness::Always;
        match &mut rel {
            Rel::Limit { limit, offset, .. } => {
                for count in offset.iter_mut().chain(limit) {
                    *count = self.constant(count.clone()).await?;
                }
            }
            Rel::Filter { predicate, .. } if predicate.has_subquery() => {
                let mut terms = Vec::new();
                for term in predicate.clone().conjuncts() {
                    terms.push(self.with_subqueries_run(term, memory).await?);
                }
                *predicate = Expr::all(terms);
                return budget::scope(|| Ok(prepared(normalized(rel), is_partial)));
            }
            Rel::Join { on, .. } if is_own => {
                *on = self.with_subqueries_run(on.clone(), memory).await?;
            }
            Rel::Project { input, expressions } if is_own && !is_partial => {
                if input.laziness() != Laziness::Never || input.is_volatile() {
                    self.replace_by_rows(input, memory).await?;
                }
                let mut first = input.columns();
                first.truncate(1);
                let mut rows = Node::new((**input).clone(), first);
                if rows.next(self, 1).await?.is_none() {
                    let columns = rel.columns();
                    return table_of(&columns, concatenated(&columns, &[])?);
                }
                for (_, e) in expressions {
                    *e = self.with_subqueries_run(e.clone(), memory).await?;
                }
            }
            _ => {}
        }
        Ok(rel)
    }

    async fn replace_by_rows(&self, rel: &mut Rel, memory: &mut Charge) -> Result<()> {
        let columns = visible(rel);
        let own = std::mem::replace(rel, one_row());
        *rel = table_of(&columns, self.drain(own, &columns, memory).await?)?;
        Ok(())
    }

    /// Replaces all that is lazy below an operator, and in its subqueries, by its rows.
    fn settle<'a>(
        &'a self,
        rel: &'a mut Rel,
        memory: &'a mut Charge,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if rel.laziness() != Laziness::Always {
                return Ok(());
            }
            for input in rel.inputs_mut() {
                self.settle_uncorrelated(input, memory).await?;
            }
            let mut subqueries = VecDeque::new();
            for_subqueries(rel, &mut |own| subqueries.push_back(own.clone()));
            for subquery in &mut subqueries {
                let own = &mut subquery.rel;
                if subquery.kind == SubqueryKind::Exists && own.laziness() != Laziness::Never {
                    *own = Rel::Limit {
                        input: Box::new(std::mem::replace(own, one_row())),
                        limit: Some(Expr::Constant(Value::Int8(1), DataType::Int8)),
                        offset: None,
                    };
                }
                self.settle_uncorrelated(own, memory).await?;
            }
            for_subqueries(rel, &mut |own| {
                if let Some(settled) = subqueries.pop_front() {
                    own.rel = settled.rel;
                }
            });
            Ok(())
        })
    }

    /// Replaces the largest lazy subtrees of `rel` that refer to no outer row by their rows.
    pub(super) async fn settle_uncorrelated(
        &self,
        rel: &mut Rel,
        memory: &mut Charge,
    ) -> Result<()> {
        if rel.laziness() != Laziness::Always {
            Ok(())
        } else if stands_alone(rel) {
            self.replace_by_rows(rel, memory).await
        } else {
            self.settle(rel, memory).await
        }
    }

    /// Creates the operator for a relation that [`is_streaming`].
    async fn operator(
        &self,
        rel: Rel,
        columns: &Columns,
        memory: &mut Charge,
    ) -> Result<Box<dyn Operator>> {
        let own = rel.columns();
        let compute = |input: Rel, condition, list| -> Result<Box<dyn Operator>> {
            let compute = budget::scope(|| Compute::new(self, input, condition, list, columns))?;
            Ok(Box::new(compute))
        };
        Ok(match rel {
            Rel::Filter { input, predicate } => {
                let input = budget::scope(|| Ok(self.narrowed(*input, &predicate)))?;
                compute(input, Some(predicate), Vec::new())?
            }
            Rel::Project { input, expressions } => compute(*input, None, expressions)?,
            Rel::Materialized { input, .. } => compute(*input, None, Vec::new())?,
            Rel::Virtual { table, .. } => {
                let slot = table.table.lazy_slot();
                let shared = slot.and_then(|at| self.slots.rows.borrow().get(&at).cloned());
                let shared = shared.ok_or_else(|| Failure::internal("lazy rows without a slot"))?;
                let is_free = shared.try_lock().is_some_and(|own| own.is_free);
                Box::new(Reader {
                    shared,
                    positions: positions(&own, columns)?,
                    read: 0,
                    is_free,
                })
            }
            Rel::Values { rows, .. } => {
                let row = |cells: Vec<Expr>| {
                    let expressions = own.iter().map(|(id, _)| *id).zip(cells).collect();
                    let input = Box::new(one_row());
                    Node::new(Rel::Project { input, expressions }, columns.clone())
                };
                Box::new(Append(rows.into_iter().map(row).collect()))
            }
            Rel::SetOperation { left, right, .. } => {
                let positions = positions(&own, columns)?;
                let branch = |rel: Box<Rel>| {
                    let all = rel.columns();
                    Node::new(*rel, positions.iter().map(|at| all[*at]).collect())
                };
                Box::new(Append([branch(left), branch(right)].into()))
            }
            Rel::Limit {
                input,
                limit,
                offset,
            } => Box::new(Cut {
                input: Node::new(*input, columns.clone()),
                counts: Some([limit, offset]),
                left: ALL,
                skip: 0,
            }),
            Rel::Join {
                kind,
                left,
                right,
                on,
            } => Box::new(self.join(kind, *left, *right, on, columns)),
            Rel::Expand { input, calls } => self.expansion(*input, calls, columns, memory).await?,
            Rel::Recursive {
                name, start, step, ..
            } => Box::new(Recursion {
                name,
                round: Node::new((*start).clone(), start.columns()),
                step: *step,
                positions: positions(&own, columns)?,
                rows: Vec::new(),
                memory: Charge::new(self.context.account()),
            }),
            _ => return Err(Failure::internal("an operator that cannot be lazy")),
        })
    }

    /// If `input` reads a locking subquery that takes conditions, returns a new run of it with those of `predicate`. The
    /// binder could not give it conditions on the values of an outer row.
    fn narrowed(&self, input: Rel, predicate: &Expr) -> Rel {
        let part = match &input {
            Rel::Virtual { table, .. } => table.table.lazy_slot(),
            _ => None,
        };
        let Some(part) = part.and_then(|at| self.slots.correlated(at).ok()) else {
            return input;
        };
        let (mut part, columns) = (LazyQuery::clone(&part), input.columns());
        let ids = Vec::from_iter(columns.iter().map(|(id, _)| *id));
        narrow(&mut part.query, &ids, predicate.clone().conjuncts());
        self.shared_node(Node::of(&part, &[]), &columns)
    }

    fn join(&self, kind: JoinKind, left: Rel, mut right: Rel, on: Expr, columns: &Columns) -> Loop {
        /// Whether a condition on the rows can become a lookup in their tables.
        fn takes_conditions(rel: &Rel) -> bool {
            match rel {
                Rel::Scan(_) | Rel::Values { .. } => true,
                Rel::Filter { .. } | Rel::Project { .. } | Rel::Join { .. } => {
                    rel.inputs().into_iter().all(takes_conditions)
                }
                _ => false,
            }
        }
        let mut used = used_by([&on]);
        let is_shared =
            stands_alone(&mut right) && (right.is_volatile() || !takes_conditions(&right));
        if is_shared {
            let shown = columns.iter().map(|(id, _)| *id);
            let read = among(&right, used.iter().copied().chain(shown).collect());
            right = self.shared(right, read);
        }
        used.extend(right.outer_columns().into_iter().map(|(id, _)| id));
        // The first left row reads a shared side to its end.
        let is_free =
            on.laziness() == Laziness::Never && (is_shared || right.laziness() == Laziness::Never);
        let whole = is_free.then(|| Rel::Join {
            kind,
            left: Box::new(one_row()),
            right: Box::new(right.clone()),
            on: on.clone(),
        });
        if on != Expr::bool(true) {
            right = Rel::Filter {
                input: Box::new(right),
                predicate: on,
            };
        }
        Loop::new(left, (right, used), kind == JoinKind::Left, whole, columns)
    }

    /// Set-returning calls run for one input row after another.
    async fn expansion(
        &self,
        input: Rel,
        calls: Vec<(ColumnId, SetCall)>,
        columns: &Columns,
        memory: &mut Charge,
    ) -> Result<Box<dyn Operator>> {
        let locking = match &calls[..] {
            [(_, call)] if let SetCallKind::Routine(callee) = &call.kind => callee.locking_part(),
            _ => None,
        };
        let is_known = matches!(input, Rel::Values { .. }) && visible(&input).is_empty();
        if !is_one_row(&input) || locking.is_some() && !is_known {
            let used = used_by(calls.iter().flat_map(|(_, call)| &call.arguments));
            let body = Rel::Expand {
                input: Box::new(one_row()),
                calls,
            };
            let whole = (body.laziness() == Laziness::Never).then(|| body.clone());
            return Ok(Box::new(Loop::new(
                input,
                (body, used),
                false,
                whole,
                columns,
            )));
        }
        let Some(at) = locking else {
            let input = Box::new(input);
            let whole = Rel::Expand { input, calls };
            return self.source(whole, columns, ALL, memory).await;
        };
        let (part, call, mut outer) = (self.slots.correlated(at)?, &calls[0].1, Vec::new());
        for argument in &call.arguments {
            outer.push(self.value(argument.clone()).await?);
        }
        Ok(Box::new(Records {
            input: budget::scope(|| Ok(Node::of(&part, &outer)))?,
            column: vec![(calls[0].0, call.returns)],
        }))
    }
}

impl Operator for Source {
    fn next<'a>(&'a mut self, run: &'a Run, _: u64) -> Next<'a> {
        Box::pin(self.read(run))
    }

    /// Its effects do not depend on the demand.
    fn is_free(&self) -> bool {
        true
    }
}

/// Rows that are known.
impl Operator for Option<RecordBatch> {
    fn next<'a>(&'a mut self, _: &'a Run, _: u64) -> Next<'a> {
        Box::pin(std::future::ready(Ok(self.take())))
    }
}

/// Reads the rows of a slot.
struct Reader {
    shared: Rc<Mutex<Shared>>,
    positions: Vec<usize>,
    /// The number of batches that it has returned.
    read: usize,
    is_free: bool,
}

impl Operator for Reader {
    fn next<'a>(&'a mut self, run: &'a Run, wanted: u64) -> Next<'a> {
        Box::pin(async move {
            let mut shared = self.shared.lock().await;
            if self.read == shared.batches.len() {
                let wanted = if self.is_free { ALL } else { wanted };
                let Some(batch) = shared.node.next(run, wanted).await? else {
                    return Ok(None);
                };
                shared.memory.add(bytes_of(&batch))?;
                shared.batches.push(batch);
            }
            self.read += 1;
            picked(&shared.batches[self.read - 1], &self.positions).map(Some)
        })
    }

    fn is_free(&self) -> bool {
        self.is_free
    }
}

/// `LIMIT` and `OFFSET`.
struct Cut {
    input: Node,
    /// The limit and the offset, until they are evaluated.
    counts: Option<[Option<Expr>; 2]>,
    left: u64,
    skip: u64,
}

impl Operator for Cut {
    fn next<'a>(&'a mut self, run: &'a Run, wanted: u64) -> Next<'a> {
        Box::pin(async move {
            if let Some([limit, offset]) = self.counts.take() {
                if let Some(offset) = offset {
                    self.skip = row_count(&run.constant(offset).await?, "OFFSET")?.unwrap_or(0);
                }
                if let Some(limit) = limit {
                    self.left = row_count(&run.constant(limit).await?, "LIMIT")?.unwrap_or(ALL);
                }
            }
            if self.left == 0 {
                return Ok(None);
            }
            let wanted = wanted.min(self.left).saturating_add(self.skip);
            let Some(batch) = self.input.next(run, wanted).await? else {
                return Ok(None);
            };
            let skipped = self.skip.min(batch.num_rows() as u64) as usize;
            let kept = batch.slice(skipped, batch.num_rows() - skipped);
            self.skip -= skipped as u64;
            if self.left != ALL {
                self.left -= kept.num_rows() as u64;
            }
            Ok(Some(kept))
        })
    }
}

/// The rows of several inputs, one after another.
struct Append(VecDeque<Node>);

impl Operator for Append {
    fn next<'a>(&'a mut self, run: &'a Run, wanted: u64) -> Next<'a> {
        Box::pin(async move {
            while let Some(input) = self.0.front_mut() {
                if let Some(batch) = input.next(run, wanted).await? {
                    return Ok(Some(batch));
                }
                self.0.pop_front();
            }
            Ok(None)
        })
    }
}

/// Turns each row of a correlated locking subquery into one value.
struct Records {
    input: Node,
    column: Columns,
}

impl Operator for Records {
    fn next<'a>(&'a mut self, run: &'a Run, wanted: u64) -> Next<'a> {
        Box::pin(async move {
            let Some(batch) = self.input.next(run, wanted).await? else {
                return Ok(None);
            };
            let of = self.column[0].1;
            let values = budget::scope(|| array_of(&of, &records(&batch, of)?))?;
            batch_with(&self.column, vec![values], batch.num_rows()).map(Some)
        })
    }
}

/// `WITH RECURSIVE` with `UNION ALL`. A round begins when a row beyond the one before is asked for.
struct Recursion {
    name: String,
    round: Node,
    step: Rel,
    positions: Vec<usize>,
    /// The rows that this round has returned.
    rows: Vec<RecordBatch>,
    memory: Charge,
}

impl Operator for Recursion {
    fn next<'a>(&'a mut self, run: &'a Run, wanted: u64) -> Next<'a> {
        Box::pin(async move {
            loop {
                if let Some(batch) = self.round.next(run, wanted).await? {
                    self.memory.add(bytes_of(&batch))?;
                    self.rows.push(batch.clone());
                    return picked(&batch, &self.positions).map(Some);
                }
                if self.rows.is_empty() {
                    return Ok(None);
                }
                let rows = concatenated(&self.round.columns, &std::mem::take(&mut self.rows))?;
                self.memory = Charge::new(run.context.account());
                self.memory.add(bytes_of(&rows))?;
                let (mut step, mut outcome) = (self.step.clone(), Ok(()));
                step.leaves_mut(&mut |leaf| {
                    if matches!(&*leaf, Rel::Working { name, .. } if *name == self.name) {
                        match table_of(&leaf.columns(), rows.clone()) {
                            Ok(table) => *leaf = table,
                            Err(failure) => outcome = Err(failure),
                        }
                    }
                });
                outcome?;
                let columns = step.columns();
                self.round = Node::new(step, columns);
            }
        })
    }
}
