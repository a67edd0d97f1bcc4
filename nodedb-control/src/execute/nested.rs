//! Statements that the server runs on behalf of another statement: referential actions, validation of
//! constraints, previews and rewrites.
//!
//! They evaluate expressions that users wrote (checks, defaults, `USING`), so each runs as a role and never with the
//! node's own authority (S2). [`RunAs`] is the only way to plan one. It lifts privileges and row policies for the
//! tables that the statement is about, and for nothing else.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_query::BindContext;
use nodedb_query::catalog::SessionInfo;
use nodedb_query::plan::{Environment, Plan};
use nodedb_types::access::Authority;
use nodedb_types::{Collection, Failure, RelationName, Result, RoleId, Value};
use sqlparser::ast;

use super::read;
use crate::catalog::Snapshot;
use crate::catalog::snapshot::SessionCatalog;
use crate::session::StatementContext;
use crate::transaction::Command;
use crate::transaction::sequence_calls::Calls;
use nodedb_sql::parse;

/// The rights of an internal statement.
#[derive(Clone)]
pub(crate) struct RunAs {
    role: RoleId,
    /// Tables that it reads and writes whole, whatever their privileges and policies say.
    tables: Vec<RelationName>,
    /// It only predicts a result, so its calls of sequences and advisory locks have no effect.
    is_trial: bool,
}

impl RunAs {
    /// The role of the statement that has caused it.
    pub fn role_of(caller: &StatementContext) -> RunAs {
        RunAs {
            role: caller.info.role,
            tables: Vec::new(),
            is_trial: false,
        }
    }

    /// The owner of a table, with all rows of that table. PostgreSQL enforces foreign keys in this way.
    pub fn owner_of(table: &Collection) -> RunAs {
        RunAs {
            role: table.access.owner,
            tables: vec![table.name.clone()],
            is_trial: false,
        }
    }

    /// Adds full access to a table. The caller has checked that the role owns or may reference it.
    #[must_use]
    pub fn with_table(mut self, table: &RelationName) -> RunAs {
        self.tables.push(table.clone());
        self
    }

    #[must_use]
    pub fn trial(mut self) -> RunAs {
        self.is_trial = true;
        self
    }

    /// The first row that a query returns in the caller's transaction.
    pub async fn first_row(
        &self,
        caller: &StatementContext,
        text: &str,
    ) -> Result<Option<RecordBatch>> {
        let batches = self.query(caller, text, Vec::new()).await?;
        Ok(batches.into_iter().find(|batch| batch.num_rows() > 0))
    }

    /// All rows that a query returns in the caller's transaction.
    pub async fn query(
        &self,
        caller: &StatementContext,
        text: &str,
        parameters: Vec<Value>,
    ) -> Result<Vec<RecordBatch>> {
        let mut caller = caller.clone();
        let plan = self.plan(&mut caller, text, parameters)?;
        read::collect(caller, plan).await
    }

    /// Runs a write in the caller's transaction.
    pub async fn write(&self, caller: &StatementContext, text: &str) -> Result<()> {
        let write = || {
            let mut caller = caller.clone();
            match self.plan(&mut caller, text, Vec::new())? {
                Plan::Write(write) => Ok((caller, *write)),
                _ => Err(Failure::internal("a write became a read")),
            }
        };
        let (planned, first) = write()?;
        crate::write::write(&planned, first, async || write().map(|(_, again)| again)).await?;
        Ok(())
    }

    /// Plans a statement, which `caller` runs next.
    pub fn plan(
        &self,
        caller: &mut StatementContext,
        text: &str,
        parameters: Vec<Value>,
    ) -> Result<Plan> {
        let catalog = command_of(caller)?.open.catalog();
        self.plan_over(catalog, caller, &parse::one(text)?, parameters)
    }

    /// The same for a syntax tree, over another catalog than the transaction's.
    pub fn plan_over(
        &self,
        catalog: Arc<Snapshot>,
        caller: &mut StatementContext,
        statement: &ast::Statement,
        parameters: Vec<Value>,
    ) -> Result<Plan> {
        let info = self.session_info(&catalog, caller);
        let context = BindContext {
            catalog: Arc::new(SessionCatalog {
                snapshot: catalog.clone(),
                settings: caller.settings.all_and_own(),
                sessions: caller.worker.node.sessions.clone(),
                files: caller.worker.node.files.get().cloned(),
                who: self.authority(&catalog),
            }),
            session: &info,
            text: "",
        };
        let types: Vec<_> = parameters.iter().map(Value::data_type_hint).collect();
        let bound = nodedb_query::bind(statement, &types, &context)?;
        caller.schema_versions = bound.schema_versions().clone();
        let environment = self.environment(catalog, caller, bound.calls_sequences())?;
        bound.instantiate(&parameters, &environment)
    }

    /// What its expressions are evaluated in. `caller` gets the calls of sequences, if there can be any.
    pub fn environment(
        &self,
        catalog: Arc<Snapshot>,
        caller: &mut StatementContext,
        calls_sequences: bool,
    ) -> Result<Environment> {
        let mut environment = caller
            .worker
            .environment(&self.session_info(&catalog, caller));
        environment.now_us = command_of(caller)?.open.now_us;
        if calls_sequences {
            // The session has not made these calls itself, so `currval` does not remember them.
            let (session, locks) = (Arc::default(), caller.locks.clone());
            let who = Some(self.authority(&catalog)).filter(|who| !who.is_superuser);
            let calls = Calls::new(catalog, session, locks, who, false, self.is_trial);
            environment.sequences = Some(calls.clone());
            caller.sequences = Some(calls);
        }
        Ok(environment)
    }

    fn authority(&self, catalog: &Snapshot) -> Arc<Authority> {
        let mut who = catalog.authority(self.role);
        who.unrestricted_tables.clone_from(&self.tables);
        Arc::new(who)
    }

    /// The caller's session, with this role as `current_user`.
    fn session_info(&self, catalog: &Snapshot, caller: &StatementContext) -> Arc<SessionInfo> {
        let mut info = caller.info.clone();
        if let Some(role) = catalog.role_by_id(self.role).filter(|r| r.id != info.role) {
            let info = Arc::make_mut(&mut info);
            (info.role, info.user) = (role.id, role.name.to_string());
        }
        info
    }
}

fn command_of(caller: &StatementContext) -> Result<&Command> {
    let command = caller.command.as_ref();
    command.ok_or_else(|| Failure::internal("an internal statement without a transaction"))
}
