//! Triggers that the session starts itself: those of `COPY` and `TRUNCATE`, and the deferred ones.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_ddl::change::{DdlContext, Outcome};
use nodedb_ddl::statement;
use nodedb_ddl::table::rewrite::lock_to_truncate;
use nodedb_planner::plan::Command;
use nodedb_planner::plan::trigger::{PlannedTrigger, Triggers};
use nodedb_query::{BindContext, Bound, RowFilter};
use nodedb_sql::statement::schema::SchemaStatement;
use nodedb_transaction::execute::compute::Computer;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::transaction::{StatementContext, deferred};
use nodedb_transaction::write::trigger::{Transitions, for_statement};
use nodedb_types::trigger::{Event, Timing};
use nodedb_types::{
    Collection, CollectionId, Failure, RelationName, Result, RoleId, SqlState, Value,
};

use super::execution::Execution;
use super::routine::calling;
use super::routine::isolated::Isolated;
use super::{Session, schema};

/// Tables with their `TRUNCATE` triggers, and the role for these if it is not the session's.
type Truncated = Vec<(Arc<Collection>, Arc<Triggers>, Option<RoleId>)>;

impl Session {
    /// Runs a `TRUNCATE` with its `BEFORE` and `AFTER` triggers, in one transaction. It locks the tables first, so that the
    /// trigger definitions are current and the triggers see every row that will be deleted.
    pub(super) async fn truncate(
        &mut self,
        statement: SchemaStatement,
        tag: &'static str,
        deadline: &Deadline,
    ) -> Result<Execution> {
        let SchemaStatement::Truncate {
            tables, cascade, ..
        } = statement.clone()
        else {
            return Err(Failure::internal("not a TRUNCATE"));
        };
        let locked = Rc::new(Cell::new((Vec::new(), Vec::new())));
        let result = locked.clone();
        let lock = move |ddl: DdlContext, mut stop| async move {
            let names = nodedb_ddl::table::rewrite::truncated(&ddl.catalog(), &tables)?;
            let (all, _) = lock_to_truncate(&ddl, &names, cascade, &mut stop).await?;
            result.set((names, all));
            Ok(Outcome::Done)
        };
        let empty =
            move |ddl, mut stop| async move { statement::run(&ddl, statement, &mut stop).await };
        let run = async |session: &mut Session, _| {
            session
                .change_schema(tag, deadline, schema::boxed(lock))
                .await?;
            let (named, all) = locked.take();
            let tables = session.truncate_triggers(&named, &all)?;
            session
                .fire_truncate(&tables, Timing::Before, deadline)
                .await?;
            let done = session
                .change_schema(tag, deadline, schema::boxed(empty))
                .await?;
            session
                .fire_truncate(&tables, Timing::After, deadline)
                .await?;
            Ok(done)
        };
        self.in_transaction(deadline, run).await
    }

    /// `named`: the tables that the statement names. Like a referential action, `CASCADE` runs the triggers of any other
    /// table as its owner (S3).
    fn truncate_triggers(
        &mut self,
        named: &[RelationName],
        locked: &[CollectionId],
    ) -> Result<Truncated> {
        let (catalog, mut all) = (self.catalog(), Vec::new());
        for table in locked.iter().filter_map(|id| catalog.collection_by_id(*id)) {
            let mut own = table.triggers.iter();
            if !own.any(|trigger| trigger.fires_in(self.info.inputs.is_replica, Event::Truncate)) {
                continue;
            }
            let mut above = std::iter::successors(Some(table), |own| catalog.parent(own));
            let is_named = above.any(|own| named.contains(&own.name));
            let role = (!is_named).then_some(table.access.owner);
            let isolated = Isolated::enter(self, role, Some(&table.name), None)?;
            let session = &*isolated.session;
            let context = BindContext {
                catalog: session.session_catalog(session.catalog()),
                session: &session.info,
                text: "",
            };
            let triggers =
                nodedb_query::truncate_triggers(table, &context, &session.environment())?;
            all.extend(triggers.map(|triggers| (table.clone(), triggers, role)));
        }
        Ok(all)
    }

    async fn fire_truncate(
        &mut self,
        tables: &Truncated,
        timing: Timing,
        deadline: &Deadline,
    ) -> Result<()> {
        let (catalog, mut context) = (self.catalog(), self.statement_context([].into(), deadline));
        let requests = context.open_channel();
        let work = async {
            let (firing, none) = ((timing, Event::Truncate), Transitions::default());
            for (table, triggers, role) in tables {
                // An emptied table has another id.
                let table = catalog.collection(&table.name).unwrap_or(table);
                for_statement(&context, table, triggers, firing, &none, *role).await?;
            }
            Ok(())
        };
        calling::serving(self, requests, deadline, work).await
    }

    /// Writes the encoded rows of a `COPY` as one `INSERT`, so that triggers fire and routines run. Returns the number
    /// of rows that `filter` and the triggers let through. `begun` is the context in which the rows were received.
    pub(super) async fn copy_with_triggers<'a, Rows: Iterator<Item = &'a [u8]>>(
        &mut self,
        insert: &Bound,
        rows: impl Fn() -> Rows,
        filter: Option<&RowFilter>,
        begun: &StatementContext,
    ) -> Result<u64> {
        let run = async |session: &mut Session, _| {
            let mut context =
                session.statement_context(insert.schema_versions().clone(), &begun.deadline);
            (context.sequences, context.catalog_version) =
                (begun.sequences.clone(), begun.catalog_version);
            let (mut environment, requests) = (session.environment(), context.open_channel());
            environment.sequences = begun.sequences.clone().map(|calls| calls as _);
            let _tables = context
                .require_command()?
                .transaction
                .use_tables(insert.schema_versions().iter().map(|(id, _)| *id));
            let plan = async || {
                let mut plan =
                    super::written_again(insert.plan_rows(rows(), filter, &environment)?)?;
                plan.command = Command::Copy;
                Ok(plan)
            };
            let work =
                async { nodedb_transaction::write::write(&context, plan().await?, &plan).await };
            calling::serving(session, requests, &begun.deadline, work).await
        };
        Ok(self.in_transaction(&begun.deadline, run).await?.affected)
    }

    /// Whether an async trigger has no `WHEN` condition, or one that is true for the rows `old` and `new`.
    pub async fn fires(
        &mut self,
        trigger: &PlannedTrigger,
        old: Option<&[Value]>,
        new: Option<&[Value]>,
    ) -> Result<bool> {
        let (deadline, role) = (self.deadline(), self.info.role);
        if trigger.calling_condition().is_none() {
            return Computer::new(self.worker.clone(), deadline)
                .fires(trigger, old, new)
                .await;
        }
        let fires =
            async |context: StatementContext| context.fires(trigger, (old, new), None).await;
        self.run_restricted(role, &deadline, fires).await
    }

    /// Runs the deferred constraint checks and triggers that are due, or all of them if `is_commit` is set.
    pub async fn run_deferred(&mut self, is_commit: bool, deadline: &Deadline) -> Result<()> {
        let mut context = self.statement_context([].into(), deadline);
        let Some(command) = context.command.clone() else {
            return Ok(());
        };
        let requests = context.open_channel();
        calling::serving(
            self,
            requests,
            deadline,
            deferred::run_due(&context, &command, is_commit),
        )
        .await
    }
}

/// Fails with 0A000 if the table has a trigger for one of `events`. Called by operations that write rows but cannot fire
/// triggers. `way` names the operation.
pub(super) fn refuse(table: &Collection, events: &[Event], way: &str) -> Result<()> {
    let mut triggers = table.triggers.iter();
    let Some(trigger) =
        triggers.find(|trigger| events.iter().any(|event| trigger.fires_on(*event)))
    else {
        return Ok(());
    };
    let message = format!(
        "table \"{}\" has the trigger \"{}\", which {way} cannot fire",
        table.name, trigger.name
    );
    Err(Failure::new(SqlState::FeatureNotSupported, message)
        .with_hint("Write the rows with SQL, or disable the trigger."))
}
