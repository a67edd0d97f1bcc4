//! Runs a seek plan ([`nodedb_planner::plan::seek`]) on stored values, without Arrow.
//!
//! An execution has one buffer of values, to which replies and computed values are appended. A row is a *frame*: the place of
//! each slot's value in that buffer. So no operator copies a value, and only expressions and keys decode one. The result is
//! encoded as stored rows, which the protocol sends as it sends a row that was read by key.
//!
//! The limits are low, and nothing but reads happens. If a limit is reached, a core declines or an expression fails, the
//! caller plans the query in the ordinary way.

mod aggregate;
mod json;
mod operator;
mod read;
mod values;

use std::cell::{Cell, RefCell};

use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::op::seek::{ByteRange, SEEK_BYTES_MAX};
use nodedb_expr::catalog::environment::Environment;
use nodedb_planner::plan::seek::SeekPlan;
use nodedb_types::row::EncodedRows;
use nodedb_types::{Result, Value, budget};

use super::{Abort, Outcome, SmallContext, attempt, is_final, within};
use values::Store;

/// The work of an execution after which it is given up. A unit is about 0.1 µs, so it need not yield.
const WORK_MAX: usize = 20_000;
/// The limit of the work inside the expressions of an execution, in the units of [`budget`]. A slow step counts as an eighth of it.
const COMPUTED_UNITS_MAX: usize = 1 << 15;

/// One row of an operator.
#[derive(Clone, Copy)]
struct Row {
    /// The position of its outer row. The positions in a list of rows ascend.
    origin: u32,
    /// Where its frame begins. No other row has this frame.
    frame: u32,
    /// The bytes by which it was last sorted or grouped.
    key: ByteRange,
}

/// The state of one execution.
struct Run<'a> {
    plan: &'a SeekPlan,
    parameters: &'a [Value],
    environment: &'a Environment,
    context: &'a SmallContext<'a>,
    store: RefCell<Store>,
    memory: RefCell<Charge>,
    work: Cell<usize>,
    computed_units: Cell<usize>,
}

impl Run<'_> {
    fn worked(&self, units: usize) -> Outcome<()> {
        self.work.set(self.work.get() + units);
        within(self.work.get(), WORK_MAX)
    }

    /// Runs a step that evaluates expressions. Gives up if it is slow, or if all such steps together are (P5).
    fn attempt<T>(&self, work: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
        within(self.computed_units.get(), COMPUTED_UNITS_MAX)?;
        let (outcome, units) = budget::count_units(|| attempt(work));
        self.computed_units.set(self.computed_units.get() + units);
        outcome
    }

    /// Charges what the buffers have grown by to the statement's memory.
    fn charge(&self) -> Outcome<()> {
        let (bytes, mut memory) = (self.store.borrow().size(), self.memory.borrow_mut());
        if bytes > memory.bytes() {
            let more = bytes.next_multiple_of(4096) - memory.bytes();
            memory.add(more)?;
        }
        Ok(())
    }

    async fn result(&self) -> Outcome<(EncodedRows, Charge)> {
        let first = self.store.borrow_mut().first_row(self.plan.types.len());
        let rows = self.operator(&self.plan.root, &[first], &[], None).await?;
        let encoded = self.encoded(&rows);
        self.recycle(rows);
        encoded
    }

    fn encoded(&self, rows: &[Row]) -> Outcome<(EncodedRows, Charge)> {
        let (store, slots) = (self.store.borrow(), &self.plan.output);
        let mut bytes = 0;
        for row in rows {
            let cells = slots.iter().filter_map(|slot| store.bytes(*row, *slot));
            bytes += EncodedRows::row_bytes(slots.len(), cells.map(<[u8]>::len).sum());
        }
        within(bytes + rows.len() * self.plan.padding, SEEK_BYTES_MAX)?;
        let mut charge = Charge::new(self.context.account.clone());
        charge.add(bytes)?;
        let mut encoded = EncodedRows::with_capacity(bytes);
        for row in rows {
            encoded.push(slots.iter().map(|slot| store.bytes(*row, *slot)));
        }
        Ok((encoded, charge))
    }
}

/// Tries to run a query with its seek plan, and returns its rows with their memory. Returns `None` if the query must be
/// planned in the ordinary way; nothing but reads has happened then. The caller must drop the future when the statement is
/// cancelled.
pub async fn run_seeks(
    plan: &SeekPlan,
    parameters: &[Value],
    environment: &Environment,
    context: &SmallContext<'_>,
) -> Result<Option<(EncodedRows, Charge)>> {
    let run = Run {
        plan,
        parameters,
        environment,
        context,
        store: RefCell::new(Store::take()),
        memory: RefCell::new(Charge::new(context.account.clone())),
        work: Cell::new(0),
        computed_units: Cell::new(0),
    };
    let outcome = run.result().await;
    run.store.take().give_back();
    match outcome {
        Err(Abort::Failed(failure)) if is_final(&failure, context.mode) => Err(failure),
        outcome => {
            plan.note_run(outcome.is_ok());
            Ok(outcome.ok())
        }
    }
}
