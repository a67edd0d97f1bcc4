//! Runs a [`SchemaStatement`] by calling the module of its kind of object.

pub mod partitions;

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_sql::name;
use nodedb_sql::query::names_in;
use nodedb_sql::statement::alter_table::ColumnChange;
use nodedb_sql::statement::alter_table::Operation;
use nodedb_sql::statement::alter_table::{AlterTable, RelationKind};
use nodedb_sql::statement::grant::{GrantStatement, Owned, Passing};
use nodedb_sql::statement::role::RoleStatement;
use nodedb_sql::statement::schema::SchemaStatement;
use nodedb_sql::statement::sequence::{Action, SequenceStatement};
use nodedb_sql::statement::table::CreateTable;
use nodedb_types::access::ObjectKind;
use nodedb_types::budget;
use nodedb_types::name::SearchPath;

use nodedb_types::{Failure, Result, SqlState};
use sqlparser::ast;

use super::change::{self, DdlContext, Outcome};
use super::index::computed;
use super::object::{user_type, view};
use super::stop::Stop;
use super::table::definition::free_key_name;
use super::table::{array, constraint, create, like, materialized, rename, rewrite, serial, topic};
use super::table::{embedding, exclusion, history, period, property, self_reference, typed};
use super::table::{partition, validation};
use super::{comment, drop, grant, namespace, policy, role, sequence};

/// Runs a schema statement other than `CREATE TABLE AS`. That one runs through [`rewrite::create_as`], because the session
/// binds its query. The names of temporary relations must already be qualified with their session's schema.
pub fn run<'a>(
    ddl: &'a DdlContext,
    statement: SchemaStatement,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        let catalog = ddl.catalog();
        // On the heap, so that this future is not as large as the largest of them.
        match statement {
            SchemaStatement::CreateTable(table) => Box::pin(create_table(ddl, &table, stop)).await,
            SchemaStatement::AlterTable(altered) => Box::pin(alter_table(ddl, altered, stop)).await,
            SchemaStatement::CreateIndex(index) => {
                Box::pin(partition::inherit::create_index(ddl, &index, stop)).await
            }
            SchemaStatement::RenameIndex {
                name,
                to,
                if_exists,
            } => {
                rename::index(
                    ddl,
                    &catalog.relation(&name)?,
                    name::fold(&to)?,
                    if_exists,
                    stop,
                )
                .await
            }
            SchemaStatement::CreateView(new) => Box::pin(view::create(ddl, &new, stop)).await,
            SchemaStatement::CreateMaterializedView(new) => {
                let made = materialized::create(ddl, &new, false, stop).await;
                made.map(|(outcome, _)| outcome)
            }
            SchemaStatement::Refresh(view) => materialized::refresh(ddl, &view, stop).await,
            SchemaStatement::CreateTopic(new) => Box::pin(topic::create(ddl, &new, stop)).await,
            SchemaStatement::Object(statement) => super::object::run(ddl, statement, stop).await,
            SchemaStatement::Subscription(statement) => {
                Box::pin(super::subscription::run(ddl, statement, stop)).await
            }
            SchemaStatement::CreateSchema {
                name,
                owner,
                if_not_exists,
                elements,
            } => {
                Box::pin(create_schema(
                    ddl,
                    (name, owner),
                    if_not_exists,
                    elements,
                    stop,
                ))
                .await
            }
            SchemaStatement::RenameSchema { name, to } => {
                Box::pin(namespace::rename(
                    ddl,
                    &name::fold(&name)?,
                    name::fold(&to)?,
                    stop,
                ))
                .await
            }
            SchemaStatement::Database(statement) => {
                Box::pin(super::database::run(ddl, statement, stop)).await
            }
            SchemaStatement::Reindex(what) => {
                Box::pin(super::index::reindex::run(ddl, &what, stop)).await
            }
            SchemaStatement::CreateExtension(new) => {
                Box::pin(super::object::extension::create(ddl, &new, stop)).await
            }
            SchemaStatement::Drop(dropped) => Box::pin(drop::run(ddl, dropped, stop)).await,
            SchemaStatement::Truncate {
                tables,
                restart,
                cascade,
            } => {
                let names = rewrite::truncated(&catalog, &tables)?;
                rewrite::truncate(ddl, names, restart, cascade, stop).await
            }
            SchemaStatement::Sequence(statement) => change_sequence(ddl, statement, stop).await,
            SchemaStatement::Comment(comment) => comment::comment(ddl, comment, stop).await,
            SchemaStatement::Role(statement) => change_role(ddl, statement, stop).await,
            SchemaStatement::Grant(statement) => Box::pin(grant::run(ddl, statement, stop)).await,
            SchemaStatement::Type(statement) => {
                Box::pin(user_type::run(ddl, statement, stop)).await
            }
            SchemaStatement::Trigger(statement) => {
                Box::pin(partition::inherit::change_trigger(ddl, statement, stop)).await
            }
            SchemaStatement::Policy(statement) => policy::run(ddl, statement, stop).await,
        }
    })
}

async fn create_schema(
    ddl: &DdlContext,
    (name, owner): (ast::Ident, Option<ast::Ident>),
    if_not_exists: bool,
    mut elements: Vec<SchemaStatement>,
    stop: &mut Stop,
) -> Result<Outcome> {
    let role = owner.as_ref().map(|owner| ddl.role(owner)).transpose()?;
    // `CREATE SCHEMA AUTHORIZATION CURRENT_USER` has the name of the role.
    let schema = role
        .as_ref()
        .filter(|_| owner.as_ref() == Some(&name))
        .map_or_else(|| name::fold(&name), |role| Ok(role.name.to_string()))?;
    let done = namespace::create(ddl, schema.clone(), if_not_exists, stop).await?;
    if let Some(role) = role.as_ref().filter(|_| done == Outcome::Done) {
        super::owner::give_object(ddl, grant::Object::Schema(schema.clone()), role, stop).await?;
    }
    let within = &ddl.with_info(|info| {
        info.inputs.path = Arc::new(SearchPath::clone(&info.inputs.path).with_first(&schema));
        info.role = role.map_or(info.role, |role| role.id);
    });
    // Each kind may need those before it.
    elements.sort_by_key(|element| match element {
        SchemaStatement::Sequence(_) => 0,
        SchemaStatement::CreateTable(_) => 1,
        SchemaStatement::CreateView(_) => 2,
        _ => 3,
    });
    for element in elements {
        let (name, is_temporary) = match &element {
            SchemaStatement::CreateTable(table) if table.query.is_some() => {
                return Err(Failure::unsupported("CREATE TABLE AS within CREATE SCHEMA"));
            }
            SchemaStatement::CreateTable(table) => (Some(&table.name), table.is_temporary),
            SchemaStatement::CreateView(view) => (Some(&view.name), view.is_temporary),
            SchemaStatement::Sequence(SequenceStatement {
                name,
                action: Action::Create { is_temporary, .. },
                ..
            }) => (Some(name), *is_temporary),
            _ => (None, false),
        };
        let name = name
            .map(|name| within.catalog().new_relation(name))
            .transpose()?;
        if is_temporary || name.is_some_and(|name| name.schema() != schema) {
            // reason: it is a message.
            let message = format!(
                "CREATE specifies a schema different from the one being created ({schema})"
            );
            return Err(Failure::new(SqlState::InvalidTableDefinition, message));
        }
        run(within, element, stop).await?;
    }
    Ok(done)
}

async fn create_table(ddl: &DdlContext, table: &CreateTable, stop: &mut Stop) -> Result<Outcome> {
    let (catalog, skip) = (ddl.catalog(), table.if_not_exists);
    if skip
        && table.partition_of.is_some()
        && catalog.has_relation(&catalog.new_relation(&table.name)?)
    {
        return change::exists(
            change::duplicate(
                SqlState::DuplicateTable,
                "relation",
                &catalog.new_relation(&table.name)?,
            ),
            skip,
        );
    }
    let (mut table, later) = budget::scope(|| self_reference::split(table, &catalog))?;
    budget::scope(|| super::table::merged::in_table(&mut table))?;
    let (table, of_type) = (&table, table.of_type.as_ref());
    let mut expanded = match &table.partition_of {
        Some(of) => Box::pin(partition::definition(ddl, table, of, stop)).await?,
        None if let Some(of) = of_type => {
            like::expand(&typed::with_columns(table, of, &catalog)?, ddl)?
        }
        None => budget::scope(|| like::expand(table, ddl))?,
    };
    let copied = std::mem::take(&mut expanded.indexes);
    let (mut table, serials) = serial::expand(&expanded.table)?;
    period::expand(&mut table, &catalog)?;
    let mut collection = create::collection(&table, &catalog)?;
    // A collection of documents needs no columns, and is not the same as an empty table.
    if collection.columns.is_empty() && table.is_collection {
        return Err(Failure::unsupported("a collection without columns"));
    }
    if let Some(of) = of_type {
        collection.properties.of_type = Some(typed::composite(&catalog, &of.name)?.0);
    }
    if let Some(by) = &table.partition_by {
        partition::set_key(ddl, &mut collection, by)?;
    }
    super::literals::fix_table(ddl, &mut collection)?;
    ddl.check_definitions(&collection)?;
    let key = (table.period.is_none())
        .then(|| super::index::collated::take_key(&catalog, &mut collection));
    let key = key.flatten();
    if collection.has_primary_key() && collection.key_name.is_none() {
        collection.key_name = free_key_name(&collection.name, &catalog);
    }
    let sequences = serial::sequences(&mut collection, &serials, &catalog)?;
    let name = collection.name.clone();
    let mut indexes = Vec::new();
    if !(skip && catalog.has_relation(&name)) {
        let all = table.columns.iter().flat_map(|column| column.constraints());
        (indexes, collection.references) = budget::scope(|| {
            let all = key.iter().chain(all).chain(&table.constraints);
            constraint::constraints(all, &collection, &catalog)
        })?;
    }
    expanded.describe(&mut collection, &mut indexes);
    indexes.extend(array::tile_index(&mut collection, &catalog));
    collection.access = ddl.access_of_new(ObjectKind::Table, name.schema());
    let made = change::create_collection(ddl, collection, indexes, skip, stop).await?;
    if made == Outcome::Done {
        sequence::make_owned(ddl, ddl.catalog().require(&name)?, sequences, stop).await?;
        for operation in later {
            Box::pin(partition::alter(ddl, (&name, false), operation, stop)).await?;
        }
        for (index, comments) in copied {
            computed::create_index(ddl, &index, comments, stop).await?;
        }
        let all = table.columns.iter().flat_map(|column| column.constraints());
        for constraint in all.chain(&table.constraints) {
            exclusion::add(ddl, &name, constraint, stop).await?;
        }
        for column in &table.columns {
            embedding::add_declared(ddl, &name, column, stop).await?;
        }
        if let Some(new) = &table.period {
            period::add(ddl, ddl.catalog().require(&name)?, new).await?;
        }
        Box::pin(history::add_declared(ddl, &name, &table, stop)).await?;
        partition::inherit::check_unique(&ddl.catalog(), &name)?;
        if let Some(of) = &table.partition_of {
            Box::pin(partition::attach(
                ddl,
                &catalog.relation(&of.parent)?,
                &name,
                &of.bound,
                true,
                stop,
            ))
            .await?;
        }
        Box::pin(partitions::begin(ddl, None, &name, stop)).await?;
    }
    Ok(made)
}

async fn alter_table(ddl: &DdlContext, altered: AlterTable, stop: &mut Stop) -> Result<Outcome> {
    let name = ddl.catalog().relation(&altered.name)?;
    if altered.if_exists && !ddl.catalog().has_relation(&name) {
        let message = format!("relation \"{name}\" does not exist, skipping");
        return Ok(Outcome::Skipped(Failure::new(
            SqlState::SuccessfulCompletion,
            message,
        )));
    }
    let catalog = ddl.catalog();
    let is_view = catalog.view(&name).is_some();
    let is_materialized = catalog
        .collection(&name)
        .is_some_and(|t| t.materialized.is_some());
    let not_of_kind = |kind| {
        Failure::new(
            SqlState::WrongObjectType,
            format!("\"{name}\" is not {kind}"),
        )
    };
    match altered.kind {
        _ if !catalog.has_relation(&name) => {}
        RelationKind::MaterializedView if !is_materialized => {
            return Err(materialized::not_materialized(&name));
        }
        RelationKind::Topic
            if !catalog
                .collection(&name)
                .is_some_and(|table| table.is_topic()) =>
        {
            return Err(nodedb_transaction::catalog::topic::not_a_topic(&name));
        }
        RelationKind::View if !is_view => return Err(view::not_a_view(&name)),
        RelationKind::Sequence if catalog.sequence(&name).is_none() => {
            return Err(not_of_kind("a sequence"));
        }
        RelationKind::Index if catalog.table_of_index(&name).is_none() => {
            return Err(not_of_kind("an index"));
        }
        _ => {}
    }
    refuse_chained_types(&altered.operations)?;
    if let [Operation::ValidateConstraint(constraint)] = &altered.operations[..]
        && !altered.is_only
    {
        let constraint = name::fold(constraint)?;
        Box::pin(validation::beside_writers(ddl, &name, &constraint, stop)).await?;
    }
    let mut notices = Vec::new();
    let sets_options = |own: &Operation| matches!(own, Operation::SetOptions(_));
    let sets_options = altered.operations.iter().any(sets_options);
    for operation in altered.operations {
        let outcome = match operation {
            Operation::SetTablespace(to) if catalog.collection(&name).is_some() => {
                Box::pin(rewrite::cold::set_tablespace(ddl, &name, &to, stop)).await
            }
            Operation::Owner(to) => {
                super::owner::give(
                    ddl,
                    &Owned::Relation(altered.name.clone(), "ALTER TABLE"),
                    &to,
                    false,
                    stop,
                )
                .await
            }
            _ if is_view => view::alter(ddl, &name, operation, stop).await,
            _ if catalog.sequence(&name).is_some() => {
                rename::alter_sequence(ddl, &name, operation, stop).await
            }
            Operation::Attach(index, None) if catalog.table_of_index(&name).is_some() => {
                partition::check_attached_index(ddl, &name, &index)
            }
            _ if catalog.table_of_index(&name).is_some() => {
                property::alter_index(ddl, &name, operation, stop).await
            }
            _ => {
                Box::pin(partition::alter(
                    ddl,
                    (&name, altered.is_only),
                    operation,
                    stop,
                ))
                .await
            }
        };
        notices.extend(outcome?.into_notices());
    }
    if let Some(old) = catalog.collection(&name).filter(|_| sets_options) {
        Box::pin(partitions::begin(ddl, Some(old), &name, stop)).await?;
    }
    Ok(Outcome::noted(notices))
}

/// Fails with 0A000 if a `USING` reads a column that an earlier operation has converted. It would get the new value here, and
/// the old one in PostgreSQL.
fn refuse_chained_types(operations: &[Operation]) -> Result<()> {
    let mut converted = Vec::new();
    for operation in operations {
        if let Operation::AlterColumn {
            name,
            change: ColumnChange::SetType { using, .. },
        } = operation
        {
            if using
                .iter()
                .flat_map(names_in)
                .any(|read| converted.contains(&read))
            {
                return Err(Failure::unsupported(
                    "USING with a column whose type was changed earlier in the same statement",
                )
                .with_hint("Change one column in each statement."));
            }
            converted.push(name::fold(name)?);
        }
    }
    Ok(())
}

async fn change_sequence(
    ddl: &DdlContext,
    statement: SequenceStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    let (
        catalog,
        SequenceStatement {
            name,
            options,
            action,
        },
    ) = (ddl.catalog(), statement);
    match action {
        Action::Create { if_not_exists, .. } => {
            sequence::create(
                ddl,
                catalog.new_relation(&name)?,
                options,
                if_not_exists,
                stop,
            )
            .await
        }
        Action::Alter { if_exists } => {
            sequence::alter(ddl, catalog.relation(&name)?, options, if_exists, stop).await
        }
    }
}

async fn change_role(
    ddl: &DdlContext,
    statement: RoleStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    let named = |name: &ast::Ident| role_name(name, &ddl.context.info);
    match statement {
        RoleStatement::Create { name, options } => {
            let members = options.members.clone().into_iter().zip([false, true]);
            let outcome = role::create(ddl, name::fold(&name)?, options, stop).await?;
            for (members, is_admin) in members.filter(|(all, _)| !all.is_empty()) {
                let (roles, change) = (vec![name.clone()], Passing::to(members, is_admin));
                Box::pin(grant::run(
                    ddl,
                    GrantStatement::Roles { roles, change },
                    stop,
                ))
                .await?;
            }
            Ok(outcome)
        }
        RoleStatement::Alter { name, options } => {
            role::alter(ddl, &named(&name)?, options, stop).await
        }
        RoleStatement::Rename { name, to } => {
            role::rename(ddl, &named(&name)?, name::fold(&to)?, stop).await
        }
        RoleStatement::Set {
            name,
            database,
            setting,
        } if name.quote_style.is_none() && name.value.eq_ignore_ascii_case("all") => {
            super::database::set_for_all_roles(ddl, database, setting, stop).await
        }
        RoleStatement::Set {
            name,
            database,
            setting,
        } => {
            role::set(
                ddl,
                &named(&name)?,
                database.as_ref().map(name::fold).transpose()?,
                &setting,
                stop,
            )
            .await
        }
        RoleStatement::Drop { names, if_exists } => {
            let names = names.iter().map(named).collect::<Result<Vec<_>>>()?;
            role::drop_roles(ddl, &names, if_exists, stop).await
        }
    }
}

/// Returns the role name that an identifier stands for, resolving `CURRENT_USER`, `CURRENT_ROLE` and `SESSION_USER`.
pub fn role_name(name: &ast::Ident, info: &nodedb_expr::catalog::SessionInfo) -> Result<String> {
    let folded = name::fold(name)?;
    Ok(match (&*folded, name.quote_style) {
        ("current_user" | "current_role", None) => info.user.clone(),
        ("session_user", None) => info.session_user.clone(),
        _ => folded,
    })
}
