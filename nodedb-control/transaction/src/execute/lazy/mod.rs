//! The lazy executor: locks rows and calls functions with effects only for the rows that a consumer asks for.
//!
//! It runs on the worker and evaluates only the operators that have effects, and those above them. Each [`Node`] is asked
//! for as many rows as its consumer is sure to use. The pieces without effects are ordinary queries, which may compute
//! ahead ([`source`]). An operator that needs all of its input, such as a grouping, gets that input as a table and becomes
//! such a query too.
//!
//! All pieces read at one snapshot. `nodedb_expr::rel::lazy` says which queries come here.

mod compute;
mod lock;
mod node;
mod portion;
mod source;
mod value;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::lock::Mutex;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::batch::{arrow_failure, batch_of, result_schema};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::Rel;
use nodedb_planner::plan::lazy::{LazyQuery, PieceRows, unnamed};
use nodedb_planner::relational::lazy::stands_alone;
use nodedb_planner::relational::{Columns, for_subqueries};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{Failure, Result, Value, budget, threshold};

use self::node::Node;
use super::calls::Evaluator;
use super::read::Rows;
use crate::transaction::StatementContext;
use crate::transaction::locks::table;

/// The demand of a consumer that reads every row.
pub const ALL: u64 = u64::MAX;

/// Most rows of a piece that become constants, which the small executor and the access paths can use.
const LISTED_ROWS_MAX: u64 = 64;
/// The number of times that nodes are asked for rows before other tasks of the worker have their turn.
const STEPS_PER_TURN: u32 = 128;
/// The slots of a statement's parts are their positions. Those of other shared rows begin here.
const FIRST_OWN_SLOT: usize = usize::MAX / 2;

/// The rows that several operators of a statement may read, and its correlated locking subqueries.
#[derive(Default)]
pub struct Slots {
    rows: RefCell<BTreeMap<usize, Rc<Mutex<Shared>>>>,
    /// The locking subqueries that run again for each outer row, with its values or with conditions on them.
    correlated: RefCell<BTreeMap<usize, Rc<LazyQuery>>>,
    /// The slot of each materialized `WITH` query.
    materialized: RefCell<BTreeMap<u32, usize>>,
    /// The slots that end with the last operator that refers to them. A loop makes new ones for each of its rows.
    temporary: RefCell<Vec<(Weak<dyn VirtualTable>, usize)>>,
    /// The number of slots that were made beside those of parts.
    made: Cell<usize>,
}

/// Rows that are computed when their first reader asks for them, and kept for the others.
struct Shared {
    node: Node,
    /// Whether computing them has no effect.
    is_free: bool,
    batches: Vec<RecordBatch>,
    memory: Charge,
}

impl Slots {
    fn insert(&self, slot: usize, node: Node, context: &StatementContext) {
        let shared = Shared {
            is_free: node.is_free(),
            node,
            batches: Vec::new(),
            memory: Charge::new(context.account()),
        };
        let shared = Rc::new(Mutex::new(shared));
        self.rows.borrow_mut().insert(slot, shared);
    }

    fn share(&self, node: Node, context: &StatementContext) -> usize {
        let slot = FIRST_OWN_SLOT + self.made.replace(self.made.get() + 1);
        self.insert(slot, node, context);
        slot
    }

    /// Makes all references to one materialized `WITH` query read the same slot, because they may end up in several pieces.
    fn share_materialized(&self, rel: &mut Rel, context: &StatementContext) {
        for input in rel.inputs_mut() {
            self.share_materialized(input, context);
        }
        for_subqueries(rel, &mut |own| {
            self.share_materialized(&mut own.rel, context)
        });
        let Rel::Materialized { cte, input } = rel else {
            return;
        };
        if !stands_alone(input) {
            return;
        }
        let (cte, columns) = (*cte, input.columns());
        let known = self.materialized.borrow().get(&cte).copied();
        let slot = known
            .unwrap_or_else(|| self.share(Node::new((**input).clone(), columns.clone()), context));
        self.materialized.borrow_mut().insert(cte, slot);
        *rel = PieceRows::Lazy(slot).into_rel(&columns);
    }

    /// Adds the part at position `at` of a statement, which runs as far as later parts read it. `is_correlated`: it runs
    /// for each outer row.
    pub async fn add_part(
        &self,
        context: &StatementContext,
        at: usize,
        mut part: LazyQuery,
        is_correlated: bool,
    ) -> Result<()> {
        self.prepare(context, &mut part).await?;
        if !is_correlated {
            self.insert(at, budget::scope(|| Ok(Node::of(&part, &[])))?, context);
        }
        if is_correlated
            || part
                .locking
                .as_ref()
                .is_some_and(|own| own.takes_conditions)
        {
            self.correlated.borrow_mut().insert(at, Rc::new(part));
        }
        Ok(())
    }

    /// Does what cannot wait for the first row.
    async fn prepare(&self, context: &StatementContext, query: &mut LazyQuery) -> Result<()> {
        for target in query.locking.iter().flat_map(|own| &own.targets) {
            for collection in target.collections() {
                table::enter_planned(context, collection).await?;
            }
        }
        budget::scope(|| {
            self.share_materialized(&mut query.query.rel, context);
            Ok(())
        })
    }

    fn correlated(&self, at: usize) -> Result<Rc<LazyQuery>> {
        let part = self.correlated.borrow().get(&at).cloned();
        part.ok_or_else(|| Failure::internal("a call of a part that locks no rows"))
    }
}

/// What the nodes of one query have in common.
struct Run {
    /// It has no slots, because the streams in the slots keep copies of it.
    context: StatementContext,
    slots: Rc<Slots>,
    parameters: Arc<[Value]>,
    environment: Arc<Environment>,
    evaluator: Evaluator,
    /// Whether other statements of the transaction can run between two rows.
    is_suspended: bool,
    steps: Cell<u32>,
}

impl Run {
    fn new(mut context: StatementContext, query: &LazyQuery) -> Run {
        let slots = context.reading.lazy_slots.take();
        let slots: Option<Rc<Slots>> = slots.and_then(|own| own.downcast().ok());
        context.reading.explained = None;
        match context.command.take() {
            Some(command) => context.command = Some(command.at_one_snapshot()),
            None => context.reading.snapshot = Some(context.worker.slot.acquire()),
        }
        if let (Some(routines), Some(command)) = (&context.routines, &context.command) {
            routines.read_as(command.clone());
        }
        let routines = context.routines.as_ref();
        let port = routines.map(|own| own.port(context.nested_role()));
        Run {
            evaluator: context.evaluator(port),
            context,
            slots: slots.unwrap_or_default(),
            parameters: query.parameters[..].into(),
            environment: Arc::new(query.environment.clone()),
            is_suspended: false,
            steps: Cell::new(0),
        }
    }

    /// Whether the rows go to a write that takes them one at a time.
    fn is_paced(&self) -> bool {
        let routines = self.context.routines.as_ref();
        routines.is_some_and(|own| own.port(None).is_row_by_row())
    }

    async fn take_turns(&self) -> Result<()> {
        self.steps.set((self.steps.get() + 1) % STEPS_PER_TURN);
        if self.steps.get() == 0 {
            self.context.deadline.yield_now().await?;
        }
        self.context.deadline.check()
    }

    /// Runs a step that may ask for an advisory lock. If it has stopped at one, waits for the lock and repeats the step.
    /// So the step must call no routine before it asks.
    async fn waiting<T>(&self, step: impl AsyncFn() -> Result<T>) -> Result<T> {
        let Some(calls) = &self.context.sequences else {
            return step().await;
        };
        let before = calls.locks.taken();
        loop {
            let outcome = step().await;
            if outcome.is_ok() || !Box::pin(calls.locks.wait(&self.context)).await? {
                return outcome;
            }
            calls.locks.take_again(before);
        }
    }

    /// Returns an operator that reads the rows of `rel`. They are computed once, and only as far as they are read.
    fn shared(&self, rel: Rel, columns: Columns) -> Rel {
        self.shared_node(Node::new(rel, columns.clone()), &columns)
    }

    fn shared_node(&self, node: Node, columns: &Columns) -> Rel {
        let slot = self.slots.share(node, &self.context);
        let reader = PieceRows::Lazy(slot).into_rel(columns);
        let mut temporary = self.slots.temporary.borrow_mut();
        for (_, unused) in temporary.extract_if(.., |(table, _)| table.strong_count() == 0) {
            self.slots.rows.borrow_mut().remove(&unused);
        }
        if let Rel::Virtual { table, .. } = &reader {
            temporary.push((Arc::downgrade(&table.table), slot));
        }
        reader
    }

    /// Computes all rows of `rel`, and adds their size to `memory`.
    async fn drain(&self, rel: Rel, columns: &Columns, memory: &mut Charge) -> Result<RecordBatch> {
        let (mut node, mut batches) = (Node::new(rel, columns.clone()), Vec::new());
        while let Some(batch) = node.next(self, ALL).await? {
            memory.add(bytes_of(&batch))?;
            batches.push(batch);
        }
        concatenated(columns, &batches)
    }
}

/// The memory of a batch that may be a slice of a larger one.
pub fn bytes_of(batch: &RecordBatch) -> usize {
    let columns = batch.columns().iter();
    let bytes = columns.map(|own| own.to_data().get_slice_memory_size().unwrap_or(0));
    size_of::<RecordBatch>() + bytes.sum::<usize>()
}

fn concatenated(columns: &Columns, batches: &[RecordBatch]) -> Result<RecordBatch> {
    concat_batches(&result_schema(&unnamed(columns)), batches).map_err(arrow_failure)
}

/// Returns the values of one row as constants, each with the id of its column.
fn constants(columns: &Columns, batch: &RecordBatch, row: usize) -> Result<Vec<(ColumnId, Expr)>> {
    let cells = columns.iter().zip(batch.columns());
    cells
        .map(|((id, of), cells)| Ok((*id, Expr::Constant(value_at(cells, row, of)?, *of))))
        .collect()
}

/// Returns an operator with the rows of `batch`.
fn table_of(columns: &Columns, batch: RecordBatch) -> Result<Rel> {
    // A join with an empty list would be pruned, together with the hidden columns of its other side.
    if !(1..=threshold(LISTED_ROWS_MAX, 1)).contains(&(batch.num_rows() as u64)) {
        return Ok(PieceRows::Known(batch).into_rel(columns));
    }
    let row = |row: usize| -> Result<Vec<Expr>> {
        let cells = constants(columns, &batch, row)?;
        Ok(cells.into_iter().map(|(_, value)| value).collect())
    };
    Ok(Rel::Values {
        columns: columns.clone(),
        rows: budget::scope(|| (0..batch.num_rows()).map(row).collect())?,
    })
}

fn one_row() -> Rel {
    Rel::Values {
        columns: Vec::new(),
        rows: vec![Vec::new()],
    }
}

/// A query that has been started, and computes rows only when it is asked to.
pub struct LazyRows {
    run: Run,
    root: Node,
    columns: Vec<ResultColumn>,
}

impl LazyRows {
    /// Takes the query's snapshot and its table locks.
    pub fn open(
        context: StatementContext,
        mut query: LazyQuery,
    ) -> LocalBoxFuture<'static, Result<LazyRows>> {
        Box::pin(async move {
            let run = Run::new(context, &query);
            run.slots.prepare(&run.context, &mut query).await?;
            let root = budget::scope(|| Ok(Node::of(&query, &[])))?;
            let shown = query.query.columns.into_iter().take(root.columns.len());
            let columns = shown.map(|(_, column)| column).collect();
            Ok(LazyRows { run, root, columns })
        })
    }

    /// Says that other statements of the transaction can run between two calls of [`LazyRows::next`].
    #[must_use]
    pub fn suspended(mut self) -> LazyRows {
        self.run.is_suspended = true;
        self
    }

    /// Returns from 1 to `wanted` rows, or `None` at the end. The caller must be sure to use that many.
    pub async fn next(&mut self, wanted: u64) -> Result<Option<RecordBatch>> {
        let Some(batch) = self.root.next(&self.run, wanted).await? else {
            return Ok(None);
        };
        let (schema, rows) = (result_schema(&self.columns), batch.num_rows());
        batch_of(schema, batch.columns().to_vec(), rows).map(Some)
    }
}

/// Starts a query whose consumer reads all rows, and waits for the first ones. The input of a paced write computes a row
/// only when it is asked for it.
pub fn start(context: StatementContext, query: LazyQuery) -> LocalBoxFuture<'static, Result<Rows>> {
    Box::pin(async move {
        let mut rows = LazyRows::open(context, query).await?;
        let wanted = if rows.run.is_paced() { 1 } else { ALL };
        let first = rows.next(wanted).await?;
        let rest = futures::stream::try_unfold(rows, move |mut rows| async move {
            let batch = rows.next(wanted).await?;
            Ok::<_, Failure>(batch.map(|batch| (batch, rows)))
        });
        let rows: Rows = futures::stream::iter(first.map(Ok))
            .chain(rest)
            .boxed_local();
        Ok(rows)
    })
}

/// Runs the correlated locking subquery at position `at` for the outer row with the values `outer`. Returns all of its
/// rows, each as a value of the type `of`.
pub async fn lock_for_outer_row(
    context: &StatementContext,
    slots: &Slots,
    at: usize,
    outer: &[Value],
    of: nodedb_types::DataType,
) -> Result<Vec<Value>> {
    let part = slots.correlated(at)?;
    let run = Run::new(context.clone(), &part);
    let (mut node, mut rows) = (budget::scope(|| Ok(Node::of(&part, outer)))?, Vec::new());
    while let Some(batch) = node.next(&run, ALL).await? {
        rows.extend(lock::records(&batch, of)?);
    }
    Ok(rows)
}
