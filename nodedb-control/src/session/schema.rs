//! Schema changes: as statements of the session's transaction, or as transactions of their own.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_query::BindContext;
use nodedb_sql::statement::comment::Comment;
use nodedb_sql::statement::grant::{GrantStatement, Owned};
use nodedb_sql::statement::policy::{self, PolicyStatement};
use nodedb_sql::statement::role::RoleStatement;
use nodedb_sql::statement::sequence::{Action, SequenceStatement};
use nodedb_sql::statement::transaction::Isolation;
use nodedb_sql::{name, parse};
use nodedb_types::access::{Authority, ObjectKind};
use nodedb_types::comment::Comments;
use nodedb_types::{Collection, Failure, Result, SqlState};
use sqlparser::ast::{self, ObjectType, SchemaName};

use super::Session;
use super::execution::{Execution, Tag};
use crate::catalog::snapshot::SessionCatalog;
use crate::ddl::change::{self, DdlContext, Outcome};
use crate::ddl::index::computed;
use crate::ddl::stop::{self, Stop};
use crate::ddl::table::definition::free_key_name;
use crate::ddl::table::{alter, constraint, create, like, rename, rewrite, serial};
use crate::ddl::{grant, namespace, role, sequence, view};
use crate::node::Worker;
use crate::node::cancel::Deadline;
use crate::runtime;
use crate::transaction::Transaction;
use crate::transaction::locks::table;
use crate::write::audit::{self, By};

impl Session {
    /// Runs a schema change as a statement of the session's transaction, or as one of its own.
    pub(super) async fn change_schema<T>(
        &self,
        tag: &'static str,
        limits: &Deadline,
        task: impl FnOnce(DdlContext, Stop) -> T + 'static,
    ) -> Result<Execution>
    where
        T: Future<Output = Result<Outcome>> + 'static,
    {
        let mut caller = self.caller([].into(), limits);
        let is_alone = caller.command.is_none();
        let command = match caller.command.take() {
            Some(command) => command,
            None => {
                Transaction::new(&self.worker, Isolation::ReadCommitted).command(caller.patience)
            }
        };
        let open = command.open.clone();
        let by = By::new(caller.clone(), self.activity());
        let (before, within) = (open.catalog(), command.clone());
        let ddl = DdlContext {
            caller: caller.clone(),
            command,
        };
        let number = ddl.command.within.command;
        let whole = move |_, stop| async move {
            let mut changed = task(ddl, stop).await;
            if let Ok(Outcome::Done | Outcome::Noted(_)) = &changed
                && let Err(failure) = by.changed(&within, tag, &before).await
            {
                changed = Err(failure);
            }
            match &changed {
                // What it has done before it was skipped goes.
                Ok(Outcome::Skipped(_)) if !is_alone => open.undo(number, false).await?,
                _ if !is_alone => {}
                Ok(Outcome::Done | Outcome::Noted(_)) => open.commit(&caller).await?,
                _ => open.roll_back().await,
            }
            changed
        };
        self.change(tag, limits, whole).await
    }

    /// Runs a schema change as a task of its own, so that it ends whatever the client does. Once the
    /// statement is cancelled or late, the change is asked to stop, and has the last word on that.
    pub(super) async fn change<T>(
        &self,
        tag: &'static str,
        limits: &Deadline,
        task: impl FnOnce(Rc<Worker>, Stop) -> T,
    ) -> Result<Execution>
    where
        T: Future<Output = Result<Outcome>> + 'static,
    {
        let (stopper, stop) = stop::pair();
        let task = task(self.worker.clone(), stop);
        let mut change = runtime::spawn(&*self.worker.runtime, task);
        let outcome = match limits.guard(&mut change).await {
            Ok(outcome) => outcome,
            Err(why) => {
                stopper.stop(why);
                change.await
            }
        };
        match outcome {
            Some(Ok(Outcome::Done)) => Ok(Execution::done(Tag::Plain(tag))),
            Some(Ok(Outcome::Noted(notices))) => {
                Ok(Execution::done(Tag::Plain(tag)).with_notices(notices))
            }
            Some(Ok(Outcome::Skipped(notice))) => {
                Ok(Execution::done(Tag::Plain(tag)).with_notices(vec![notice]))
            }
            Some(Err(failure)) => Err(failure),
            None => Err(Failure::new(
                SqlState::AdminShutdown,
                "terminating connection due to administrator command",
            )),
        }
    }

    /// `text`: of the statement.
    pub(super) async fn run_schema_change(
        &self,
        statement: &ast::Statement,
        text: &str,
        limits: &Deadline,
    ) -> Result<Execution> {
        match statement {
            ast::Statement::CreateTable(create) if create.query.is_some() => {
                self.create_table_as(create, limits).await
            }
            ast::Statement::CreateTable(create) => {
                let skip = create.if_not_exists;
                let mut expanded = like::expand(create, &self.catalog())?;
                let copied = std::mem::take(&mut expanded.indexes);
                let (create, columns) = serial::expand(&expanded.table)?;
                let catalog = self.catalog();
                let mut collection = create::collection(&create, &catalog)?;
                // One of documents, which need no definition, is not the same as an empty table.
                if collection.columns.is_empty() && is_collection(text) {
                    return Err(Failure::unsupported("a collection without columns"));
                }
                self.check_definitions(&collection, text)?;
                if collection.has_primary_key() && collection.key_name.is_none() {
                    collection.key_name = free_key_name(&collection.name, &catalog);
                }
                let sequences = serial::sequences(&mut collection, &columns, &catalog)?;
                let is_there = skip && catalog.has_relation(&collection.name);
                let mut constraints = match is_there {
                    true => Default::default(),
                    false => {
                        let (columns, more) = (&create.columns, &create.constraints);
                        constraint::constraints(columns, more, &collection, &catalog)?
                    }
                };
                expanded.describe(&mut collection, &mut constraints.0);
                let task = move |ddl: DdlContext, mut stop| async move {
                    let (indexes, references) = constraints;
                    collection.references = references;
                    let schema = collection.name.schema();
                    collection.access = ddl.access_of_new(ObjectKind::Table, schema);
                    let (name, stop) = (collection.name.clone(), &mut stop);
                    let made =
                        change::create_collection(&ddl, collection, indexes, skip, stop).await?;
                    if made == Outcome::Done {
                        let catalog = ddl.catalog();
                        let made = catalog.require(&name)?;
                        sequence::make_owned(&ddl, made, sequences, stop).await?;
                        for (index, comments) in copied {
                            computed::create_index(&ddl, &index, comments, stop).await?;
                        }
                    }
                    Ok(made)
                };
                self.change_schema("CREATE TABLE", limits, task).await
            }
            ast::Statement::AlterTable(altered) => {
                let name = self.catalog().relation(&altered.name)?;
                let (operations, skip) = (altered.operations.clone(), altered.if_exists);
                if skip && self.catalog().collection(&name).is_none() {
                    let message = format!("relation \"{name}\" does not exist, skipping");
                    let notice = Failure::new(SqlState::SuccessfulCompletion, message);
                    return Ok(
                        Execution::done(Tag::Plain("ALTER TABLE")).with_notices(vec![notice])
                    );
                }
                let task = move |ddl, mut stop| async move {
                    let mut notices = Vec::new();
                    for operation in operations {
                        match alter::alter(&ddl, &name, operation, &mut stop).await? {
                            Outcome::Done => {}
                            Outcome::Noted(more) => notices.extend(more),
                            Outcome::Skipped(notice) => notices.push(notice),
                        }
                    }
                    Ok(Outcome::noted(notices))
                };
                self.change_schema("ALTER TABLE", limits, task).await
            }
            ast::Statement::CreateView(create) => {
                let (names, query) = view(create, text)?;
                let (name, replace) = (
                    self.catalog().new_relation(&create.name)?,
                    create.or_replace,
                );
                let task = move |ddl, mut stop| async move {
                    view::create(&ddl, name, &names, query, replace, &mut stop).await
                };
                self.change_schema("CREATE VIEW", limits, task).await
            }
            ast::Statement::CreateIndex(create) => {
                if create.if_not_exists && create.name.is_none() {
                    return Err(Failure::new(
                        SqlState::SyntaxError,
                        "CREATE INDEX IF NOT EXISTS requires that you name the index",
                    ));
                }
                let create = create.clone();
                let task = move |ddl, mut stop| async move {
                    let comments = Comments::new();
                    computed::create_index(&ddl, &create, comments, &mut stop).await
                };
                self.change_schema("CREATE INDEX", limits, task).await
            }
            ast::Statement::AlterIndex {
                name,
                operation: ast::AlterIndexOperation::RenameIndex { index_name },
            } => {
                let old = self.catalog().relation(name)?;
                let (_, new) = name::relation(index_name)?;
                let task = move |ddl, mut stop| async move {
                    rename::index(&ddl, &old, new, false, &mut stop).await
                };
                self.change_schema("ALTER INDEX", limits, task).await
            }
            ast::Statement::CreateSchema {
                schema_name,
                if_not_exists,
                with: None,
                options: None,
                default_collate_spec: None,
                clone: None,
            } => {
                self.create_schema(schema_name, *if_not_exists, limits)
                    .await
            }
            ast::Statement::CreateSchema { .. } => Err(Failure::unsupported("options of a schema")),
            ast::Statement::Truncate(truncate) => self.truncate(truncate, limits).await,
            ast::Statement::Lock(lock) => self.lock_tables(lock, limits).await,
            ast::Statement::Drop { .. } => self.drop_objects(statement, limits).await,
            _ => Err(Failure::internal("a schema change of another kind")),
        }
    }

    /// `CREATE TABLE … AS`.
    async fn create_table_as(
        &self,
        create: &ast::CreateTable,
        limits: &Deadline,
    ) -> Result<Execution> {
        let mut plain = create.clone();
        let Some(query) = plain.query.take() else {
            return Err(Failure::internal("a table of no query"));
        };
        let shape = create::cache_key(&query);
        let tree = ast::Statement::Query(query.clone());
        let prepared = self.prepare_tree(shape, tree, &[]).await?;
        let shown = prepared.columns.as_deref().unwrap_or_default();
        let (collection, skip) = (
            create::collection_as(plain, shown, &self.catalog())?,
            create.if_not_exists,
        );
        let rows = Rc::new(Cell::new(0));
        let counted = rows.clone();
        let task = move |ddl, mut stop| async move {
            let stop = &mut stop;
            let made = rewrite::create_as(&ddl, collection, query, skip, stop);
            let (made, rows) = made.await?;
            counted.set(rows);
            Ok(made)
        };
        let mut done = self.change_schema("CREATE TABLE AS", limits, task).await?;
        if done.notices.is_empty() {
            done.tag = Tag::Changed("SELECT", rows.get());
        }
        Ok(done)
    }

    /// `LOCK TABLE`: whoever writes a table shares it, stronger modes keep writers out.
    async fn lock_tables(&self, lock: &ast::Lock, limits: &Deadline) -> Result<Execution> {
        use ast::LockTableMode as Mode;
        let mut caller = self.caller([].into(), limits);
        let Some(command) = caller.command.clone() else {
            return Err(Failure::new(
                SqlState::NoActiveTransaction,
                "LOCK TABLE can only be used in transaction blocks",
            ));
        };
        if lock.nowait {
            caller.patience.lock_timeout_ns = Some(0);
        }
        for table in &lock.tables {
            let name = self.catalog().relation(&table.name)?;
            self.may_lock(&name, lock.lock_mode.as_ref())?;
            let find = || Ok::<_, Failure>(self.catalog().require(&name)?.id);
            let mut collection = find()?;
            loop {
                match lock.lock_mode {
                    Some(Mode::AccessShare | Mode::RowShare | Mode::RowExclusive) => {
                        table::share(&caller, collection).await.map(drop)?;
                    }
                    _ => table::take(&caller, &command, collection).await?,
                }
                // Another table may have taken its place meanwhile.
                let now = find()?;
                if now == collection {
                    break;
                }
                collection = now;
            }
        }
        Ok(Execution::done(Tag::Plain("LOCK TABLE")))
    }

    async fn truncate(&self, truncate: &ast::Truncate, limits: &Deadline) -> Result<Execution> {
        let is_other = truncate.partitions.is_some()
            || truncate.if_exists
            || truncate.on_cluster.is_some()
            || truncate.table_names.iter().any(|table| table.has_asterisk);
        if is_other {
            return Err(Failure::unsupported("this form of TRUNCATE"));
        }
        let catalog = self.catalog();
        let names = truncate.table_names.iter();
        let names = names.map(|table| catalog.relation(&table.name));
        let names = names.collect::<Result<Vec<_>>>()?;
        let restart = truncate.identity == Some(ast::TruncateIdentityOption::Restart);
        let cascade = truncate.cascade == Some(ast::CascadeOption::Cascade);
        let task = move |ddl, mut stop| async move {
            rewrite::truncate(&ddl, names, restart, cascade, &mut stop).await
        };
        self.change_schema(audit::TRUNCATE, limits, task).await
    }

    /// Binds the expressions of a new collection, which its statements will bind again.
    fn check_definitions(&self, collection: &Collection, text: &str) -> Result<()> {
        let context = BindContext {
            catalog: Arc::new(SessionCatalog {
                snapshot: self.catalog(),
                settings: Vec::new(),
                sessions: self.worker.node.sessions.clone(),
                files: None,
                who: Arc::new(Authority::of_node()),
            }),
            session: &self.info,
            text,
        };
        let collection = Arc::new(collection.clone());
        nodedb_types::budget::scope(|| nodedb_query::check_definitions(&collection, &context))
    }

    async fn drop_objects(
        &self,
        statement: &ast::Statement,
        limits: &Deadline,
    ) -> Result<Execution> {
        let ast::Statement::Drop {
            object_type,
            if_exists,
            names,
            cascade,
            purge,
            temporary,
            ..
        } = statement
        else {
            return Err(Failure::internal("a DROP of another kind"));
        };
        if *purge || *temporary {
            return Err(Failure::unsupported("this form of DROP"));
        }
        let tag = match object_type {
            ObjectType::Table => "DROP TABLE",
            ObjectType::Index => "DROP INDEX",
            ObjectType::Sequence => "DROP SEQUENCE",
            ObjectType::View => "DROP VIEW",
            ObjectType::Schema => {
                return self.drop_schemas(names, *if_exists, *cascade, limits).await;
            }
            other => return Err(Failure::unsupported(format!("DROP {other}"))),
        };
        let catalog = self.catalog();
        let names = names
            .iter()
            .map(|name| catalog.relation(name))
            .collect::<Result<Vec<_>>>()?;
        let (kind, if_exists, cascade) = (*object_type, *if_exists, *cascade);
        let task = move |ddl: DdlContext, mut stop| async move {
            let mut notices = Vec::new();
            if kind == ObjectType::Table {
                change::begin_drop(&ddl, &names, &mut stop).await?;
            }
            let is_one = names.len() == 1;
            let broken = ddl.broken_policies();
            for name in &names {
                ddl.may_drop(name)?;
                let stop = &mut stop;
                let dropped = match kind {
                    ObjectType::Index => change::drop_index(&ddl, name, if_exists, stop).await,
                    ObjectType::View => view::drop_view(&ddl, name, if_exists, cascade).await,
                    ObjectType::Sequence => sequence::drop(&ddl, name, if_exists, cascade).await,
                    _ => change::drop_table(&ddl, name, if_exists, cascade, stop).await,
                };
                match dropped? {
                    Outcome::Done => {}
                    Outcome::Noted(more) => notices.extend(more),
                    Outcome::Skipped(notice) if is_one => return Ok(Outcome::Skipped(notice)),
                    Outcome::Skipped(notice) => notices.push(notice),
                }
            }
            notices.extend(ddl.settle_policies(&broken, cascade, &mut stop).await?);
            Ok(Outcome::noted(notices))
        };
        self.change_schema(tag, limits, task).await
    }

    async fn drop_schemas(
        &self,
        names: &[ast::ObjectName],
        if_exists: bool,
        cascade: bool,
        limits: &Deadline,
    ) -> Result<Execution> {
        let names = names.iter().map(schema_name).collect::<Result<Vec<_>>>()?;
        let task = move |ddl: DdlContext, mut stop| async move {
            let (mut notices, broken) = (Vec::new(), ddl.broken_policies());
            for name in &names {
                let stop = &mut stop;
                let dropped =
                    namespace::drop_namespace(&ddl, name, if_exists, cascade, stop).await?;
                match dropped {
                    Outcome::Done => {}
                    Outcome::Noted(more) => notices.extend(more),
                    Outcome::Skipped(notice) => notices.push(notice),
                }
            }
            notices.extend(ddl.settle_policies(&broken, cascade, &mut stop).await?);
            Ok(Outcome::noted(notices))
        };
        self.change_schema("DROP SCHEMA", limits, task).await
    }

    async fn create_schema(
        &self,
        name: &SchemaName,
        if_not_exists: bool,
        limits: &Deadline,
    ) -> Result<Execution> {
        let (name, owner) = match name {
            SchemaName::Simple(name) => (schema_name(name)?, None),
            SchemaName::UnnamedAuthorization(user) => (name::fold(user)?, Some(user.clone())),
            SchemaName::NamedAuthorization(name, user) => (schema_name(name)?, Some(user.clone())),
        };
        let task = move |ddl, mut stop| async move {
            let made = name.clone();
            let done = namespace::create(&ddl, made, if_not_exists, &mut stop).await?;
            match owner.filter(|_| done == Outcome::Done) {
                Some(owner) => {
                    let owner = GrantStatement::Owner {
                        object: Owned::Schema(ast::Ident::with_quote('"', name)),
                        to: owner,
                        if_exists: false,
                    };
                    grant::run(&ddl, owner, &mut stop).await
                }
                None => Ok(done),
            }
        };
        self.change_schema("CREATE SCHEMA", limits, task).await
    }

    pub(super) async fn comment(&self, comment: &Comment, limits: &Deadline) -> Result<Execution> {
        let comment = comment.clone();
        let task = move |ddl, mut stop| async move {
            crate::ddl::comment::comment(&ddl, comment, &mut stop).await
        };
        self.change_schema("COMMENT", limits, task).await
    }

    pub(super) async fn grant(
        &self,
        statement: &GrantStatement,
        limits: &Deadline,
    ) -> Result<Execution> {
        let tag = match statement {
            GrantStatement::Privileges { change, .. } if change.is_grant => "GRANT",
            GrantStatement::Privileges { .. } => "REVOKE",
            GrantStatement::Roles { change, .. } if change.is_grant => "GRANT ROLE",
            GrantStatement::Roles { .. } => "REVOKE ROLE",
            GrantStatement::Defaults { .. } => "ALTER DEFAULT PRIVILEGES",
            GrantStatement::Owner { object, .. } => match object {
                Owned::Relation(_, tag) => tag,
                Owned::Schema(_) => "ALTER SCHEMA",
                Owned::Database(_) => "ALTER DATABASE",
            },
            GrantStatement::Reassign { .. } => "REASSIGN OWNED",
            GrantStatement::DropOwned { .. } => "DROP OWNED",
        };
        let statement = statement.clone();
        let task = move |ddl, mut stop| async move { grant::run(&ddl, statement, &mut stop).await };
        self.change_schema(tag, limits, task).await
    }

    pub(super) async fn change_policy(
        &self,
        statement: &PolicyStatement,
        limits: &Deadline,
    ) -> Result<Execution> {
        let tag = match statement.action {
            policy::Action::Create { .. } => "CREATE POLICY",
            policy::Action::Alter(_) | policy::Action::Rename(_) => "ALTER POLICY",
            policy::Action::Drop { .. } => "DROP POLICY",
        };
        let statement = statement.clone();
        let task = move |ddl, mut stop| async move {
            crate::ddl::policy::run(&ddl, statement, &mut stop).await
        };
        self.change_schema(tag, limits, task).await
    }

    pub(super) async fn change_role(
        &self,
        statement: &RoleStatement,
        limits: &Deadline,
    ) -> Result<Execution> {
        let tag = match statement {
            RoleStatement::Create { .. } => "CREATE ROLE",
            RoleStatement::Alter { .. } | RoleStatement::Rename { .. } => "ALTER ROLE",
            RoleStatement::Drop { .. } => "DROP ROLE",
        };
        let own = self.info.user.clone();
        let named = move |name: &ast::Ident| role_name(name, &own);
        let statement = statement.clone();
        let task = move |ddl, mut stop| async move {
            let (ddl, stop) = (&ddl, &mut stop);
            match statement {
                RoleStatement::Create { name, options } => {
                    role::create(ddl, name::fold(&name)?, options, stop).await
                }
                RoleStatement::Alter { name, options } => {
                    role::alter(ddl, &named(&name)?, options, stop).await
                }
                RoleStatement::Rename { name, to } => {
                    role::rename(ddl, &named(&name)?, name::fold(&to)?, stop).await
                }
                RoleStatement::Drop { names, if_exists } => {
                    let names = names.iter().map(named).collect::<Result<Vec<_>>>()?;
                    role::drop_roles(ddl, &names, if_exists, stop).await
                }
            }
        };
        self.change_schema(tag, limits, task).await
    }

    pub(super) async fn change_sequence(
        &self,
        statement: &SequenceStatement,
        limits: &Deadline,
    ) -> Result<Execution> {
        let catalog = self.catalog();
        let name = match statement.action {
            Action::Create { .. } => catalog.new_relation(&statement.name)?,
            Action::Alter { .. } => catalog.relation(&statement.name)?,
        };
        let options = statement.options.clone();
        match statement.action {
            Action::Create { if_not_exists, .. } => {
                let task = move |ddl, mut stop| async move {
                    sequence::create(&ddl, name, options, if_not_exists, &mut stop).await
                };
                self.change_schema("CREATE SEQUENCE", limits, task).await
            }
            Action::Alter { if_exists } => {
                let task = move |ddl, mut stop| async move {
                    sequence::alter(&ddl, name, options, if_exists, &mut stop).await
                };
                self.change_schema("ALTER SEQUENCE", limits, task).await
            }
        }
    }
}

/// The role that a statement names. `own`: that of the session, which has words for it.
pub(super) fn role_name(name: &ast::Ident, own: &str) -> Result<String> {
    let words = ["current_user", "current_role", "session_user"];
    let is_own = |word: &&str| name.value.eq_ignore_ascii_case(word);
    match name.quote_style {
        None if words.iter().any(is_own) => Ok(own.to_owned()),
        _ => name::fold(name),
    }
}

/// Whether a `CREATE` says `COLLECTION`, which the parser takes for `TABLE`.
fn is_collection(text: &str) -> bool {
    let mut words = text.split_whitespace().take(2);
    words.any(|word| word.eq_ignore_ascii_case("collection"))
}

fn schema_name(name: &ast::ObjectName) -> Result<String> {
    match name::relation(name)? {
        (None, name) => Ok(name),
        (Some(_), _) => Err(Failure::unsupported("a schema in another database")),
    }
}

/// The columns' names and the query of a `CREATE VIEW`; `text`: the statement.
fn view(create: &ast::CreateView, text: &str) -> Result<(Vec<String>, String)> {
    let refused = [
        (create.materialized, "a materialized view"),
        (create.if_not_exists, "CREATE VIEW IF NOT EXISTS"),
        (
            create.options != ast::CreateTableOptions::None,
            "options of a view",
        ),
    ];
    if let Some((_, what)) = refused.iter().find(|(is_there, _)| *is_there) {
        return Err(Failure::unsupported(*what));
    }
    let names = create.columns.iter().map(|column| name::fold(&column.name));
    let names = names.collect::<Result<_>>()?;
    Ok((names, parse::behind(text, "as")?.to_owned()))
}
