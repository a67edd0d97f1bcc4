//! Statements whose WITH clause writes, or whose subqueries lock rows.

use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::future::LocalBoxFuture;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_planner::plan::lazy::LazyQuery;
use nodedb_planner::plan::{Command, Plan};
use nodedb_query::{Bound, PartKind};
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::transaction::sequence_calls::Calls;
use nodedb_transaction::write::word;
use nodedb_transaction::write::writable_cte::{self, Parts};
use nodedb_types::{CollectionId, Result, Value};

use super::compute::Planner;
use super::execution::{Execution, Tag};
use super::{Session, policy_changes};

pub(super) struct Planned<'a> {
    planner: Planner<'a>,
    environment: Environment,
    before: usize,
    /// Whether the main statement computes its rows only when they are fetched.
    pub is_suspended: bool,
}

impl<'a> Planned<'a> {
    pub fn new(planner: Planner<'a>, environment: Environment, before: usize) -> Planned<'a> {
        Planned {
            planner,
            environment,
            before,
            is_suspended: false,
        }
    }
}

impl Parts for Planned<'_> {
    fn before(&self) -> usize {
        self.before
    }

    fn kind(&self, at: usize) -> PartKind {
        self.planner.bound.part_kind(at)
    }

    fn collections(&self) -> Vec<CollectionId> {
        self.planner.bound.written_collections()
    }

    fn writes_table_twice(&self) -> bool {
        self.planner.bound.writes_table_twice()
    }

    fn plan<'a>(
        &'a self,
        at: usize,
        written: &'a [Arc<dyn VirtualTable>],
    ) -> LocalBoxFuture<'a, Result<Plan>> {
        Box::pin(async move {
            let mut environment = self.environment.clone();
            environment.written = written.to_vec();
            self.planner.plan_part(at, &environment).await
        })
    }

    fn is_lazy(&self, at: usize) -> bool {
        self.planner.bound.is_lazy(at, self.is_suspended)
    }

    fn plan_lazily<'a>(
        &'a self,
        at: usize,
        written: &'a [Arc<dyn VirtualTable>],
    ) -> LocalBoxFuture<'a, Result<LazyQuery>> {
        Box::pin(async move {
            let mut environment = self.environment.clone();
            environment.written = written.to_vec();
            self.planner.plan_lazily(at, &environment).await
        })
    }

    fn lazy_rows(&self, at: usize) -> Result<Arc<dyn VirtualTable>> {
        self.planner.bound.lazy_rows(at)
    }

    fn written(&self, at: usize, rows: Vec<RecordBatch>) -> Result<Arc<dyn VirtualTable>> {
        self.planner.bound.written(at, rows)
    }

    fn again(&self) {
        self.planner.begin_again();
    }
}

/// Checks that a statement with a data-modifying `WITH` clause or row-locking subqueries is allowed. Fails if the
/// transaction is read-only.
pub(super) fn check_parts(session: &Session, bound: &Bound, writes: &[Command]) -> Result<()> {
    if bound.has_only_reading_parts() {
        return Ok(());
    }
    let mut commands = std::iter::once(bound.command()).chain(writes.iter().copied());
    let write = commands.find(|command| *command != Command::Select);
    session.check_writable(write.map_or("SELECT FOR UPDATE", word))
}

/// Runs a statement with a data-modifying `WITH` clause or row-locking subqueries. `writes` gives the kind of each
/// sub-statement that runs before the main one, such as `INSERT`.
pub(super) async fn run_writable_cte(
    session: &Session,
    bound: &Arc<Bound>,
    writes: &[Command],
    columns: Option<Arc<[ResultColumn]>>,
    parameters: &Arc<[Value]>,
    deadline: &Deadline,
    sequences: Option<Arc<Calls>>,
) -> Result<Execution> {
    check_parts(session, bound, writes)?;
    let mut environment = session.environment();
    environment.sequences = sequences.clone().map(|calls| calls as _);
    let mut context = policy_changes::bound_context(session, bound, deadline);
    context.sequences.clone_from(&sequences);
    let planner = session.planner(bound, parameters, deadline, sequences.as_ref());
    let parts = Planned::new(planner, environment, writes.len());
    let done = writable_cte::run(&context, &parts).await?;
    match bound.command() {
        Command::Select => {
            context.wait_for_sequences().await?;
            let columns = columns.unwrap_or_else(|| [].into());
            let execution = Execution::ready(columns, Tag::Rows("SELECT"), done.returning);
            Ok(execution.with_memory(done.memory))
        }
        command => Ok(session.written(command, columns, done)),
    }
}
