//! The write pipeline: the stages of an INSERT, UPDATE, DELETE, MERGE or COPY inside a transaction.
//!
//! | stage | runs | in |
//! |---|---|---|
//! | 1. write | for each write: the statement, a part of its WITH clause, or a referential action | [`Pipeline::write`] |
//! | 2. unique | for each write, in their order | [`Pipeline::finish`] |
//! | 3. foreign key | the same; referential actions are new writes, which join the queue | [`Pipeline::finish`] |
//! | 4. audit | the same | [`Pipeline::finish`] |
//! | 5. checks | once, when the queue is empty | [`Pipeline::finish`] |
//!
//! A stage that needs rows before they are written belongs at the start of [`Pipeline::write`]. One that needs them
//! afterwards belongs between stages 3 and 4. [`is_needed`] must then know about it: other writes skip stages 2 to 5, and
//! may run without a transaction.
//!
//! A load streams its rows with their unique entries and reference checks ([`super::load`]), and joins the queue at its end.

use std::collections::VecDeque;
use std::sync::Arc;

use nodedb_query::plan::{self, Returning, WritePlan};
use nodedb_types::{Collection, Result};

use super::tracked::{self, Written};
use super::{Done, audit, foreign_key, staged, unique};
use crate::execute::nested::Writer;
use crate::transaction::{Command, StatementContext};

/// Whether a write has work for the stages after the first.
pub(super) fn is_needed(plan: &WritePlan) -> bool {
    plan.is_tracked() || plan.collection.is_audited || calling_returning(plan).is_some()
}

/// The `RETURNING` clause of a write, if it calls routines.
fn calling_returning(plan: &WritePlan) -> Option<&Arc<Returning>> {
    plan.returning
        .as_ref()
        .filter(|returning| returning.calls.is_some())
}

/// Runs a statement that has a single write through all stages, once.
pub(super) async fn run(
    caller: &StatementContext,
    command: &Command,
    plan: WritePlan,
) -> Result<Done> {
    caller.wait_for_sequences().await?;
    if !is_needed(&plan) {
        return staged::write_in_place(caller, command, plan).await;
    }
    // Boxed, so that the future of a plain write stays small.
    Box::pin(async move {
        let mut pipeline = Pipeline::default();
        let form = match plan.is_tracked() {
            true => Form::Tracked,
            false => Form::InPlace,
        };
        let done = pipeline.write(caller, command, plan, form).await?;
        pipeline.finish(caller, command).await?;
        Ok(done)
    })
    .await
}

/// Where the write stage computes new rows from existing ones.
#[derive(Clone, Copy)]
pub(super) enum Form {
    /// A write by key is computed on its core, from the newest version. Control does not learn the values.
    InPlace,
    /// In control, from the versions that the statement's snapshot shows.
    Tracked,
}

/// The writes of one statement that wait for stages 2 to 4.
#[derive(Default)]
pub(super) struct Pipeline {
    queue: VecDeque<Written>,
}

impl Pipeline {
    /// Stage 1.
    pub async fn write(
        &mut self,
        caller: &StatementContext,
        command: &Command,
        plan: WritePlan,
        form: Form,
    ) -> Result<Done> {
        let (collection, watched) = (plan.collection.clone(), plan.watched.clone());
        let kind = plan.command;
        let returning = calling_returning(&plan).cloned();
        let (mut done, changes) = match form {
            Form::InPlace => (
                staged::write_in_place(caller, command, plan).await?,
                Vec::new(),
            ),
            Form::Tracked => tracked::write(caller, command, plan).await?,
        };
        if let Some(calls) = returning
            .as_ref()
            .and_then(|returning| returning.calls.as_ref())
        {
            let routines = caller.require_routines()?.port();
            for rows in &mut done.returning {
                *rows = calls.call(rows, &*routines).await?;
                if let Some(memory) = &mut done.memory {
                    memory.add(rows.get_array_memory_size())?;
                }
            }
        }
        self.queue.push_back(Written {
            collection,
            command: kind,
            affected: done.affected,
            watched,
            changes,
        });
        Ok(done)
    }

    /// The pipeline of a load that has written so many rows.
    pub fn after_load(table: &Arc<Collection>, rows: u64) -> Pipeline {
        let written = Written {
            collection: table.clone(),
            command: plan::Command::Copy,
            affected: rows,
            watched: [].into(),
            changes: Vec::new(),
        };
        Pipeline {
            queue: [written].into(),
        }
    }

    /// Stages 2 to 5.
    pub async fn finish(mut self, caller: &StatementContext, command: &Command) -> Result<()> {
        let mut checks = Vec::new();
        while let Some(written) = self.queue.pop_front() {
            let table = &written.collection;
            if !written.changes.is_empty() {
                for index in command.open.catalog().indexes_of(table.id) {
                    unique::update(caller, command, &written, index).await?;
                }
                foreign_key::enforce(caller, command, &written, &mut checks, &mut self).await?;
            }
            if table.is_audited && written.affected > 0 {
                audit::written(caller, command, table, written.command, written.affected).await?;
            }
        }
        for check in checks {
            foreign_key::check_or_defer(caller, command, check).await?;
        }
        Ok(())
    }
}

/// A nested write joins the queue of the outer statement. After a conflict, the outer statement runs again.
impl Writer for Pipeline {
    async fn run(
        &mut self,
        caller: &StatementContext,
        first: WritePlan,
        _again: impl AsyncFn() -> Result<WritePlan>,
    ) -> Result<()> {
        let written = self.write(caller, caller.require_command()?, first, Form::Tracked);
        Box::pin(written).await.map(drop)
    }
}
