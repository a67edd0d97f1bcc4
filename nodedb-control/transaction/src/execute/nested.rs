//! Runs a statement inside the current one: referential actions, validation of constraints, previews and rewrites.
//!
//! Such statements evaluate expressions that users wrote (checks, defaults, `USING`), so each runs as a role and never
//! with the node's own authority (S2). [`RunAs`] is the only way to plan one. It lifts privileges and row policies for
//! the tables that it names, and for nothing else.
//!
//! Plans are cached per worker, and the depth of nesting is limited. Writes go through [`Writer`].

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::future::LocalBoxFuture;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::catalog::{Files, SessionInfo};
use nodedb_planner::plan::{Plan, WritePlan};
use nodedb_query::plans::{Declared, Kind, Prepared};
use nodedb_query::{BindContext, Bound};
use nodedb_sql::build::Sql;
use nodedb_sql::parse::Statement;
use nodedb_types::access::Authority;
use nodedb_types::name::SearchPath;
use nodedb_types::{
    Collection, CollectionId, DataType, Failure, RelationName, Result, RoleId, SqlState, Value,
};
use sqlparser::ast;

use super::read;
use crate::catalog::Snapshot;
use crate::catalog::policy_changes::Epoch;
use crate::catalog::snapshot::SessionCatalog;
use crate::transaction::StatementContext;
use crate::transaction::sequence_calls::{Calls, Mode};

/// Most statements that may be nested in one another (B1). A chain of referential actions counts as one level,
/// because the write pipeline runs them from a queue.
const DEPTH_MAX: u8 = 32;

/// Plans a write again after a conflict. It is a trait object, so that the write pipeline is compiled once and not for
/// each caller. An async closure that returns the plan implements it.
pub trait Replan {
    fn plan(&self) -> LocalBoxFuture<'_, Result<WritePlan>>;
}

impl<F: AsyncFn() -> Result<WritePlan>> Replan for F {
    fn plan(&self) -> LocalBoxFuture<'_, Result<WritePlan>> {
        Box::pin(self())
    }
}

/// Runs the plan of a nested write. Nested statements reach the write pipeline, which is a higher layer, only through this
/// trait.
pub trait Writer {
    /// Runs the write plan `first`. After a write conflict, it calls `again` to get a new plan for the statement.
    fn run(
        &mut self,
        context: &StatementContext,
        first: WritePlan,
        again: &dyn Replan,
    ) -> impl Future<Output = Result<()>>;
}

/// An entry point of the binder.
type Bind = fn(&ast::Statement, &[Option<DataType>], &BindContext<'_>) -> Result<Bound>;

/// The role and the privileges with which a nested statement runs, such as a foreign key action or a constraint check.
#[derive(Clone)]
pub struct RunAs {
    role: RoleId,
    /// Tables that it reads and writes whole, whatever their privileges and policies say.
    tables: Vec<RelationName>,
    /// The first id of the table whose owner it runs as. That table's name is the first of `tables`.
    owned: Option<CollectionId>,
    /// It only predicts a result, so its calls of sequences and advisory locks have no effect.
    is_trial: bool,
    /// Replaces the files of the node.
    files: Option<Arc<dyn Files>>,
}

impl RunAs {
    /// Returns a `RunAs` for the role that runs the current statement. Internal statements that are run through it have
    /// that role's privileges.
    pub fn role_of(context: &StatementContext) -> RunAs {
        RunAs {
            role: context.info.role,
            tables: Vec::new(),
            owned: None,
            is_trial: false,
            files: None,
        }
    }

    /// Returns a `RunAs` that runs internal statements as `role`, with access to all rows of `table`. The statement that
    /// starts them must have locked the table.
    pub fn role_with(role: RoleId, table: &RelationName) -> RunAs {
        RunAs {
            role,
            tables: vec![table.clone()],
            owned: None,
            is_trial: false,
            files: None,
        }
    }

    /// Returns a `RunAs` that runs internal statements as the owner of `table`, with access to all of its rows. PostgreSQL
    /// uses the same privileges for foreign key checks.
    pub fn owner_of(table: &Collection) -> RunAs {
        RunAs {
            role: table.access.owner,
            tables: vec![table.name.clone()],
            owned: Some(table.first_id()),
            is_trial: false,
            files: None,
        }
    }

    /// Also gives the nested statements full access to `table`. The caller must have checked that the role owns the table
    /// or may reference it.
    #[must_use]
    pub fn with_table(mut self, table: &RelationName) -> RunAs {
        self.tables.push(table.clone());
        self
    }

    /// Makes the nested statements open files through `files`.
    #[must_use]
    pub fn with_files(self, files: Option<Arc<dyn Files>>) -> RunAs {
        RunAs { files, ..self }
    }

    #[must_use]
    pub fn trial(mut self) -> RunAs {
        self.is_trial = true;
        self
    }

    pub fn role(&self) -> RoleId {
        self.role
    }

    /// The first row that a query returns in the caller's transaction.
    pub async fn first_row(
        &self,
        context: &StatementContext,
        query: &Sql,
    ) -> Result<Option<RecordBatch>> {
        let batches = self.query(context, query, Vec::new()).await?;
        Ok(batches.into_iter().find(|batch| batch.num_rows() > 0))
    }

    /// All rows that a query returns in the caller's transaction.
    pub fn query<'a>(
        &'a self,
        context: &'a StatementContext,
        query: &'a Sql,
        parameters: Vec<Value>,
    ) -> LocalBoxFuture<'a, Result<Vec<RecordBatch>>> {
        Box::pin(async move {
            let mut context = context.clone();
            let plan = self.plan(&mut context, query, parameters)?;
            read::collect(context, plan).await
        })
    }

    /// Runs an INSERT, UPDATE, DELETE or MERGE in the caller's transaction.
    pub async fn write(
        &self,
        context: &StatementContext,
        statement: &Sql,
        parameters: Vec<Value>,
        writer: &mut impl Writer,
    ) -> Result<()> {
        let plan = || {
            let mut context = context.clone();
            match self.plan(&mut context, statement, parameters.clone())? {
                Plan::Write(write) => Ok((context, *write)),
                _ => Err(Failure::internal("a nested write was planned as a read")),
            }
        };
        let (nested, first) = plan()?;
        let again = async || plan().map(|(_, again)| again);
        writer.run(&nested, first, &again).await
    }

    /// Plans an internal statement, such as a constraint check, with the privileges of this `RunAs`. It also prepares
    /// `context` for the plan, so the caller must run the plan with the same `context`.
    pub fn plan(
        &self,
        context: &mut StatementContext,
        statement: &Sql,
        parameters: Vec<Value>,
    ) -> Result<Plan> {
        let transaction = &context.require_command()?.transaction;
        let (catalog, is_published) = (transaction.catalog(), transaction.schema.is_empty());
        self.check_owned(&catalog)?;
        let key = self.cache_key(statement);
        let info = self.session_info(&catalog, context);
        let cache = &context.worker.nested_plans;
        let hints = hints(&parameters);
        let cached = cache.get(
            &key,
            Declared::types(&hints),
            &info,
            (catalog.database_id(), catalog.version()),
        );
        if let Some(Kind::Bound(bound)) = cached.as_ref().map(|prepared| &prepared.kind) {
            return self.instantiate(catalog, context, bound, &parameters);
        }
        let parsed = statement.statement()?;
        let Statement::Sql(tree) = &parsed.statement else {
            return Err(Failure::unsupported("a nested utility statement"));
        };
        let bind: Bind = if statement.has_stored() {
            nodedb_query::bind_stored
        } else {
            nodedb_query::bind
        };
        let bound = Arc::new(self.bind(bind, &catalog, context, tree, &hints)?);
        if is_published && !bound.is_of_session() {
            let prepared = Prepared {
                parsed: Arc::new(parsed),
                hints,
                variables: None,
                kind: Kind::Bound(bound.clone()),
                instance: None,
                parameters: bound.parameters().to_vec(),
                columns: None,
                catalog_version: catalog.version(),
                settings_version: 0,
                role: self.role,
                inputs: info.inputs.clone(),
                memory: None,
                query_id: Default::default(),
            };
            cache.put(catalog.database_id(), key, &Rc::new(prepared));
        }
        self.instantiate(catalog, context, &bound, &parameters)
    }

    /// Plans a statement like [`RunAs::plan`], but against `catalog` instead of the transaction's catalog. The plan is not
    /// cached.
    pub fn plan_over(
        &self,
        catalog: Arc<Snapshot>,
        context: &mut StatementContext,
        statement: &ast::Statement,
        parameters: Vec<Value>,
    ) -> Result<Plan> {
        self.plan_with(nodedb_query::bind, catalog, context, statement, &parameters)
    }

    /// Like [`RunAs::plan_over`], for a statement that may contain expressions from the catalog.
    pub fn plan_stored_over(
        &self,
        catalog: Arc<Snapshot>,
        context: &mut StatementContext,
        statement: &ast::Statement,
        parameters: Vec<Value>,
    ) -> Result<Plan> {
        self.plan_with(
            nodedb_query::bind_stored,
            catalog,
            context,
            statement,
            &parameters,
        )
    }

    fn plan_with(
        &self,
        bind: Bind,
        catalog: Arc<Snapshot>,
        context: &mut StatementContext,
        statement: &ast::Statement,
        parameters: &[Value],
    ) -> Result<Plan> {
        self.check_owned(&catalog)?;
        let hints = hints(parameters);
        let bound = self.bind(bind, &catalog, context, statement, &hints)?;
        self.instantiate(catalog, context, &bound, parameters)
    }

    /// Like [`RunAs::plan_over`], for a statement with a user's query. That may show sizes, which are measured first.
    pub fn plan_query_over<'a>(
        &'a self,
        catalog: Arc<Snapshot>,
        context: &'a mut StatementContext,
        statement: &'a ast::Statement,
    ) -> LocalBoxFuture<'a, Result<Plan>> {
        Box::pin(async move {
            self.check_owned(&catalog)?;
            let bound = self.bind(nodedb_query::bind, &catalog, context, statement, &[])?;
            if bound.shows_sizes() {
                super::space::measure(&context.worker, &context.deadline).await?;
            }
            self.instantiate(catalog, context, &bound, &[])
        })
    }

    /// Fails with 40001 if another relation has taken the name of the table whose owner it runs as (S3).
    fn check_owned(&self, catalog: &Snapshot) -> Result<()> {
        let (Some(id), Some(name)) = (self.owned, self.tables.first()) else {
            return Ok(());
        };
        match catalog.collection(name) {
            Some(table) if table.first_id() == id => Ok(()),
            None if !catalog.has_relation(name) => Ok(()),
            _ => Err(crate::transaction::changed_meanwhile()),
        }
    }

    /// Identifies a statement and these rights in the plan cache. Binding checks privileges and adds row policies.
    fn cache_key(&self, statement: &Sql) -> Arc<str> {
        let tables: Vec<String> = self.tables.iter().map(RelationName::spelling).collect();
        format!("{} {tables:?} {}", self.role.0, statement.cache_key()).into()
    }

    fn bind(
        &self,
        bind: Bind,
        catalog: &Arc<Snapshot>,
        statement_context: &StatementContext,
        statement: &ast::Statement,
        hints: &[Option<DataType>],
    ) -> Result<Bound> {
        self.with_bind_context(catalog, statement_context, |context| {
            bind(statement, hints, context)
        })
    }

    /// Calls `work` with the context in which the statements of this `RunAs` are bound.
    pub fn with_bind_context<T>(
        &self,
        catalog: &Arc<Snapshot>,
        statement_context: &StatementContext,
        work: impl FnOnce(&BindContext<'_>) -> T,
    ) -> T {
        let context = BindContext {
            catalog: Arc::new(SessionCatalog {
                snapshot: catalog.clone(),
                settings: (statement_context.settings)(),
                sessions: statement_context.worker.node.sessions.clone(),
                files: self
                    .files
                    .as_ref()
                    .or(statement_context.worker.node.files.get())
                    .cloned(),
                who: self.authority(catalog),
            }),
            session: &self.session_info(catalog, statement_context),
            text: "",
        };
        work(&context)
    }

    fn instantiate(
        &self,
        catalog: Arc<Snapshot>,
        context: &mut StatementContext,
        bound: &Bound,
        parameters: &[Value],
    ) -> Result<Plan> {
        if let Some(examined) = &context.deadline.examined {
            examined.note_reader(self.role, bound.hides_rows());
        }
        context.nesting.statements = deeper(context.nesting.statements)?;
        context.nesting.triggers += 1;
        context.schema_versions = bound.schema_versions().clone();
        context.set_read_scope(bound.read_scope());
        // It is bound just now, and the outer statement would not retry for these tables.
        context.policies = Epoch::UNCHECKED;
        context.info = self.session_info(&catalog, context);
        catalog.check_trusted(&context.info, bound.owners())?;
        let environment = self.environment(catalog, context, bound.calls_sequences())?;
        bound.instantiate(parameters, &environment)
    }

    /// Builds the environment for evaluating a nested statement's expressions. Set `calls_sequences` if the statement
    /// calls functions such as `nextval`. Those calls are then tracked in `context`.
    pub fn environment(
        &self,
        catalog: Arc<Snapshot>,
        context: &mut StatementContext,
        calls_sequences: bool,
    ) -> Result<Environment> {
        let mut environment = context
            .worker
            .environment(&self.session_info(&catalog, context));
        environment.trigger_depth = context.nesting.triggers;
        environment.now_us = context.require_command()?.transaction.now_us;
        if calls_sequences {
            let session = context.effects.clone();
            let who = Some(self.authority(&catalog)).filter(|who| !who.is_superuser);
            let calls = Calls::new(catalog, session, who, Mode::ReadWrite, self.is_trial);
            environment.sequences = Some(calls.clone());
            context.sequences = Some(calls);
        }
        Ok(environment)
    }

    fn authority(&self, catalog: &Snapshot) -> Arc<Authority> {
        let mut who = catalog.authority(self.role);
        who.unrestricted_tables.clone_from(&self.tables);
        Arc::new(who)
    }

    /// The caller's session, with this role as `current_user`. Another role does not get the caller's search path,
    /// which would choose what the bodies of inlined functions call (S3).
    fn session_info(&self, catalog: &Snapshot, context: &StatementContext) -> Arc<SessionInfo> {
        let mut info = context.info.clone();
        if info.inputs.system_time.is_some() {
            // Constraints that are deferred until after the SET are about the present.
            Arc::make_mut(&mut info).inputs.system_time = None;
        }
        if let Some(role) = catalog.role_by_id(self.role).filter(|r| r.id != info.role) {
            let info = Arc::make_mut(&mut info);
            let before = std::mem::replace(&mut info.user, role.name.to_string());
            (info.role, info.inputs.user) = (role.id, role.name.clone());
            if std::mem::take(&mut info.inputs.is_restricted) {
                info.inputs.style = info.inputs.default_style.clone().unwrap_or_default();
                info.text = info.end_user.default_text.clone();
            }
            info.acts_for.get_or_insert(before);
            let path = SearchPath::of_owner(self.tables.first());
            info.inputs.path = Arc::new(path.with_temporary(info.inputs.path.temporary().cloned()));
        }
        if let Some(table) = self.tables.first().filter(|name| name.is_temporary()) {
            reach_temporary(Arc::make_mut(&mut info), table);
        }
        info
    }
}

/// Lets an internal statement name `table` even if it is a temporary table of another session. A change of a type or a
/// function must test or rewrite such tables too.
pub fn reach_temporary(info: &mut SessionInfo, table: &RelationName) {
    if info.inputs.path.is_foreign(table.schema()) {
        let path = SearchPath::clone(&info.inputs.path);
        info.inputs.path = Arc::new(path.with_temporary(Some(table.schema().into())));
    }
}

fn hints(parameters: &[Value]) -> Vec<Option<DataType>> {
    parameters.iter().map(Value::data_type_hint).collect()
}

/// The depth of a statement that is nested in one of this depth. Fails with 54001 beyond [`DEPTH_MAX`].
fn deeper(depth: u8) -> Result<u8> {
    if depth < DEPTH_MAX {
        return Ok(depth + 1);
    }
    let detail = format!("Statements can be nested at most {DEPTH_MAX} levels deep.");
    Err(
        Failure::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
            .with_detail(detail),
    )
}

/// Wraps the expression `value` in an internal query so that its result has the encoding of `column`. Without this, a
/// `regclass` would be returned with its name.
pub fn as_stored(value: Sql, column: &nodedb_types::Column) -> Sql {
    if column.data_type.needs_names() {
        let oids = column
            .data_type
            .map_element(|_| nodedb_types::datatype::table::identifier::OID);
        nodedb_sql::sql!("CAST({} AS {})", value, Sql::data_type(&oids))
    } else {
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nesting_is_limited() {
        assert_eq!(deeper(DEPTH_MAX - 1), Ok(DEPTH_MAX));
        let failure = deeper(DEPTH_MAX).expect_err("too deep");
        assert_eq!(failure.code(), SqlState::StatementTooComplex);
    }

    #[test]
    fn different_rights_never_share_a_cached_plan() {
        let role = |id| RunAs {
            role: RoleId(id),
            tables: Vec::new(),
            owned: None,
            is_trial: false,
            files: None,
        };
        let all = [
            role(1),
            role(2),
            role(1).with_table(&RelationName::new("a", "t")),
            role(1).with_table(&RelationName::new("b", "t")),
        ];
        let keys: std::collections::BTreeSet<_> = all
            .iter()
            .map(|own| own.cache_key(&nodedb_sql::sql!("SELECT 1")))
            .collect();
        assert_eq!(keys.len(), all.len());
    }
}
