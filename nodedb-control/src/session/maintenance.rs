//! The sessions of background jobs, and the relations that a statement of the server may name (S3).
//!
//! A job finds a table in the catalog, and its statements can only name that table. By the time a statement is bound, the
//! table's owner may have given the name to a view that calls her code. So:
//!
//! * No statement that the server has built is bound to a view, in any session.
//! * A job's session binds only the tables that it was opened for. They are compared by id, in the snapshot that the
//!   statement is bound to, and again whenever it is bound anew.
//! * That session has the rights of the table's owner. It calls no sequence, and routines only through
//!   [`Session::run_restricted`].
//!
//! The maintenance of partitions is here too, because a job and two statements share it.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_ddl::statement::partitions;
use nodedb_ddl::table::SHADOW_PREFIX;
use nodedb_ddl::table::partition::aging::{self, Step};
use nodedb_query::Bound;
use nodedb_query::plans::Prepared;
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::principal::Principal;
use nodedb_transaction::transaction::StatementContext;
use nodedb_types::limits::RETENTION_LOCK_WAIT_MS;
use nodedb_types::{
    Collection, CollectionId, Failure, RelationName, Result, RoleId, SqlState, Value,
};
use sqlparser::ast::{self, Expr, ObjectName, TableFactor};

use super::Session;
use super::execution::{Execution, Tag};
use super::routine::isolated::Isolated;
use super::schema::boxed;

pub fn table_changed() -> Failure {
    Failure::new(SqlState::ObjectInUse, "the table was changed concurrently")
}

/// The trigger with which `ndb schema` keeps shadow columns in step. A write that it misses is lost when they replace the
/// old columns, so `backfill_mode` skips it only for their own fill.
const FILL_TRIGGER: &str = "~ndb_fill";

/// Whether a statement is an `UPDATE` of shadow columns alone.
fn assigns_only_shadows(prepared: &Prepared) -> bool {
    let Statement::Sql(statement) = &prepared.parsed.statement else {
        return false;
    };
    let ast::Statement::Update(update) = &**statement else {
        return false;
    };
    update.assignments.iter().all(|own| {
        let ast::AssignmentTarget::ColumnName(name) = &own.target else {
            return false;
        };
        let column = name.0.first().and_then(|part| part.as_ident());
        column.is_some_and(|own| own.value.starts_with(SHADOW_PREFIX))
    })
}

/// A guard under which an `UPDATE` runs in `backfill_mode`. Dropping it restores the session, even if the call is abandoned.
struct Backfilling<'s>(Isolated<'s>);

impl Drop for Backfilling<'_> {
    fn drop(&mut self) {
        let info = Arc::make_mut(&mut self.0.session.info);
        info.inputs.skipped_triggers = None;
    }
}

impl Session {
    /// Returns the table of an `UPDATE` that must run in `backfill_mode`. The setting has no effect in a routine, whose
    /// caller may have set it.
    pub(super) fn backfill_target<'p>(&self, prepared: &'p Prepared) -> Option<&'p ObjectName> {
        let Statement::Sql(statement) = &prepared.parsed.statement else {
            return None;
        };
        let ast::Statement::Update(update) = &**statement else {
            return None;
        };
        let TableFactor::Table { name, .. } = &update.table.relation else {
            return None;
        };
        let applies = self.settings.is_in_backfill_mode()
            && self.info.inputs.skipped_triggers.is_none()
            && self.definer.is_none()
            && self.inner.deadline().is_none();
        applies.then_some(name)
    }

    /// Runs an `UPDATE` of `target` as a table rewrite would: as the table's owner (S3), and without the triggers of the
    /// table and its partitions, except for [`FILL_TRIGGER`]. Fails with 42501 unless the current role may alter these tables.
    pub(super) fn run_backfill<'a>(
        &'a mut self,
        target: &'a ObjectName,
        prepared: &'a Rc<Prepared>,
        parameters: &'a Arc<[Value]>,
    ) -> LocalBoxFuture<'a, Result<Execution>> {
        Box::pin(async move {
            let (catalog, who) = (self.catalog(), self.who());
            let name = catalog.relation(target)?;
            let Some(table) = catalog.collection(&name) else {
                let what = format!("backfill_mode for \"{name}\", which is not a table,");
                return Err(Failure::unsupported(what));
            };
            let (mut skipped, is_fill) = (Vec::new(), assigns_only_shadows(prepared));
            for own in catalog.descendants(table).into_iter().chain([table]) {
                if who.is_restricted || !own.access.is_owned_by(&who) {
                    let message = format!("must be owner of table {}", own.name);
                    return Err(Failure::new(SqlState::InsufficientPrivilege, message)
                        .with_detail("The setting backfill_mode is on."));
                }
                let all = own.triggers.iter();
                let off = all.filter(|trigger| is_fill || &*trigger.name != FILL_TRIGGER);
                skipped.extend(off.map(|trigger| trigger.id));
            }
            let owner = Some(table.access.owner);
            let path = self.settings.get("search_path")?;
            let scope = Backfilling(Isolated::enter(self, owner, Some(&table.name), None)?);
            let session = &mut *scope.0.session;
            // The statement is the caller's. Along the owner's path, a third role could overload what it calls.
            session.settings.set("search_path", &path)?;
            session.settings_changed();
            Arc::make_mut(&mut session.info).inputs.skipped_triggers = Some(skipped.into());
            session.run(prepared, parameters).await
        })
    }

    /// Creates a session for a background job that the node runs on its own behalf. SQL that names a table is refused in
    /// this session. So the job must either access rows by key, or act as a specific role through `RunAs`.
    pub fn of_node(worker: &Rc<Worker>, origin: Origin) -> Result<Session> {
        Session::of_job(worker, origin, RoleId::OWNER)
    }

    /// Creates a session for a background job that runs statements on a table. The session has the privileges of the
    /// table's owner and sees all rows of the table.
    pub fn of_owner(
        worker: &Rc<Worker>,
        origin: Origin,
        table: &Arc<Collection>,
    ) -> Result<Session> {
        let mut session = Session::of_job(worker, origin, table.access.owner)?;
        session.login.tables.push(table.clone());
        Ok(session)
    }

    /// Creates the session in which a subscription of `owner` applies changes. Foreign keys and ordinary triggers are off
    /// in it, so it fails with 42501 unless `owner` is a superuser. Tables are written in [`Session::as_owner`].
    pub fn of_subscription(worker: &Rc<Worker>, owner: RoleId) -> Result<Session> {
        let role = worker.catalog.load().role_by_id(owner);
        let role = role.ok_or_else(table_changed)?;
        let settings = [
            ("application_name", "subscription"),
            ("session_replication_role", "replica"),
            ("search_path", ""),
            ("statement_timeout", "0"),
            ("lock_timeout", "0"),
        ];
        let mut session = Session::without_connect_check(worker, &role, settings, false)?;
        session.login.applies_as = Some(owner);
        session.settings_changed();
        session.set_background();
        Ok(session)
    }

    /// Runs `work` of a subscription with the owner of `table` as the current role. The table's defaults, checks and triggers
    /// cannot get the session's role back, and leave nothing in the session (S2).
    pub async fn as_owner<T>(
        &mut self,
        table: &Collection,
        work: impl AsyncFnOnce(&mut Session) -> Result<T>,
    ) -> Result<T> {
        let owner = Some(table.access.owner);
        let outside = std::mem::replace(&mut self.login.applies_as, owner);
        let scope = Isolated::enter(self, owner, Some(&table.name), None)?;
        let done = work(&mut *scope.session).await;
        scope.session.login.applies_as = outside;
        done
    }

    /// Creates a session for the node's own work, as `role`. It waits only briefly for locks.
    pub fn of_job(worker: &Rc<Worker>, origin: Origin, role: RoleId) -> Result<Session> {
        let role = worker.catalog.load().role_by_id(role);
        let role = role.ok_or_else(table_changed)?;
        let lock_wait = RETENTION_LOCK_WAIT_MS.to_string();
        let settings = [("lock_timeout", &*lock_wait), ("search_path", "")];
        // The node's own work is not held to the budget of a table's owner.
        let principal = Principal::unrestricted(role);
        let mut session = Session::start(worker, origin, &principal, None, settings, Vec::new())?;
        session.login.is_of_node = true;
        session.set_background();
        Ok(session)
    }

    /// Marks the session as that of a background job. An end user whose locks block it for long loses its session.
    pub fn set_background(&mut self) {
        self.login.is_background = true;
    }

    /// Allows a session from [`Session::of_owner`] to use `table` in addition to its original table. The session sees all
    /// rows of `table` if both tables have the same owner, or if `table` has a foreign key to the original. Otherwise
    /// normal privileges apply.
    pub fn include(&mut self, table: &Arc<Collection>) {
        let tables = &mut self.login.tables;
        if !tables.is_empty() && tables.iter().all(|known| known.name != table.name) {
            tables.push(table.clone());
        }
    }

    /// Whether this is the session of a job, and is not running a routine as the owner of a table.
    pub(super) fn acts_for_node(&self) -> bool {
        self.login.is_of_node && !self.inner.is_restricted.get()
    }

    /// Returns the tables that a job's session may use without privilege checks or row policies.
    pub(super) fn unrestricted_tables(&self) -> Vec<RelationName> {
        let tables = &self.login.tables;
        let is_whole = |table: &&Arc<Collection>| {
            table.access.owner == tables[0].access.owner
                || table.references.iter().any(|key| key.to == tables[0].id)
        };
        let whole = tables.iter().filter(is_whole);
        whole.map(|table| table.name.clone()).collect()
    }

    /// Checks that the table names in a server-built statement still refer to the tables that it was built for.
    pub(super) fn check_tables(&self, parsed: &Parsed, catalog: &Snapshot) -> Result<()> {
        if self.acts_for_node() {
            let known = &self.login.tables;
            let is_known = |name: &RelationName| known.iter().any(|table| table.name == *name);
            if known.is_empty() || !parsed.tables.iter().all(is_known) {
                return Err(Failure::internal(
                    "a job names a table that it has not opened",
                ));
            }
            let is_same = |old: &Arc<Collection>| {
                let new = catalog.collection(&old.name);
                new.is_some_and(|new| (new.id, new.access.owner) == (old.id, old.access.owner))
            };
            return known
                .iter()
                .all(is_same)
                .then_some(())
                .ok_or_else(table_changed);
        }
        let view = parsed
            .tables
            .iter()
            .find(|name| catalog.view(name).is_some());
        match (view, &parsed.statement) {
            (Some(name), Statement::Sql(_)) => {
                let message = format!("\"{name}\" is not a table");
                Err(Failure::new(SqlState::WrongObjectType, message))
            }
            _ => Ok(()),
        }
    }

    /// Fails if a statement uses an object that the session's settings forbid. The error is 42501 for `trusted_owners`, and
    /// 55000 for `restrict_nonsystem_relation_kind`. Imports and dumps use these settings.
    pub(super) fn check_objects(&self, bound: &Bound) -> Result<()> {
        super::end_user::check_bound(self, bound)?;
        if self.info.trusted_owners.is_some() {
            self.catalog().check_trusted(&self.info, bound.owners())?;
        }
        match bound.view().filter(|_| self.settings.restricts_views()) {
            Some(view) => {
                let message = format!("access to non-system view \"{view}\" is restricted");
                Err(Failure::new(
                    SqlState::ObjectNotInPrerequisiteState,
                    message,
                ))
            }
            None => Ok(()),
        }
    }
}

/// Runs `CREATE PARTITIONS`.
pub(super) async fn create_partitions(
    session: &mut Session,
    table: &ObjectName,
    range: &[Expr; 2],
    deadline: &Deadline,
) -> Result<Execution> {
    const TAG: &str = "CREATE PARTITIONS";
    let (table, range) = (table.clone(), range.clone());
    let task = boxed(move |ddl, mut stop| async move {
        let name = ddl.catalog().relation(&table)?;
        partitions::create_range(&ddl, &name, &range, &mut stop).await
    });
    if session.catalog().has_routines() {
        Box::pin(session.change_schema_calling(TAG, deadline, task)).await
    } else {
        session.change_schema(TAG, deadline, task).await
    }
}

/// Runs `MAINTAIN PARTITIONS`. After a failed step it goes on with the others, and then returns the first failure.
pub(super) async fn maintain_partitions(
    session: &Session,
    table: &ObjectName,
    deadline: &Deadline,
) -> Result<Execution> {
    const TAG: &str = "MAINTAIN PARTITIONS";
    session.check_alone(TAG)?;
    let catalog = session.catalog();
    let table = catalog.require(&catalog.relation(table)?)?;
    if !aging::is_aging(table) {
        let message = format!(
            "\"{}\" is not a partitioned table with the option period, cold_after or retention",
            table.name
        );
        return Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            message,
        ));
    }
    let mut outcome = Ok(());
    for step in aging::steps(&catalog, table, &session.worker.node)? {
        deadline.check()?;
        let context = session.statement_context([].into(), deadline);
        outcome = outcome.and(
            change_partitions(session, context, table.id, step)
                .await
                .map(drop),
        );
    }
    outcome.map(|()| Execution::done(Tag::Plain(TAG)))
}

/// Does one step for a partitioned table, in a transaction of its own. Returns false if the step was skipped.
pub fn change_partitions(
    session: &Session,
    context: StatementContext,
    table: CollectionId,
    step: Step,
) -> LocalBoxFuture<'static, Result<bool>> {
    let task =
        move |ddl, mut stop| async move { partitions::run(&ddl, table, step, &mut stop).await };
    let done = session.schema_change(context, step.tag(), boxed(task));
    Box::pin(async move { Ok(done.await?.notices.is_empty()) })
}
