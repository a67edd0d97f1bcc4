//! `CREATE SUBSCRIPTION`, `ALTER SUBSCRIPTION` and `DROP SUBSCRIPTION`. Those of logical replication go on in
//! `object::subscription`. The others are for offline sync, and `nodedb_services::sync` does their work.
//!
//! As in PostgreSQL, they are for superusers. So the server of offline sync may be at any address, also a private one.

use nodedb_sql::build::Sql;
use nodedb_sql::name::{fold, ident};
use nodedb_sql::sql;
use nodedb_sql::statement::subscription::{Action, SubscribedTable, SubscriptionStatement};
use nodedb_sql::stored::stored_expression;
use nodedb_sync::PULL_TABLES_MAX;
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::persist::sync;
use nodedb_types::properties::{Connection, Subscribed};
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};

use super::change::{DdlContext, Outcome, duplicate, missing};
use super::stop::Stop;
use super::table::sync::checked_url;
use super::{locks, object};

const KIND: &str = "subscription";

pub async fn run(
    ddl: &DdlContext,
    statement: SubscriptionStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    if !ddl.who().is_superuser {
        return Err(Failure::new(
            SqlState::InsufficientPrivilege,
            "must be superuser to manage subscriptions",
        ));
    }
    let name = fold(&statement.name)?;
    match &statement.action {
        Action::Create { .. } | Action::Follow { .. } => reserve(ddl, &name, stop).await?,
        _ => lock_name(ddl, &name, stop).await?,
    }
    if let Action::Follow {
        connection,
        publications,
        options,
    } = &statement.action
    {
        let source = (&**connection, &publications[..]);
        return object::subscription::create(ddl, &name, source, options, stop).await;
    }
    if ddl.catalog().subscription(&name).is_some() {
        if let Action::Rename(to) = &statement.action {
            reserve(ddl, &fold(to)?, stop).await?;
        }
        return object::subscription::change(ddl, &name, &statement.action, stop).await;
    }
    let next_table = |done: &[RelationName]| {
        let catalog = ddl.catalog();
        let mut all = catalog
            .all_subscribed()
            .filter(|(table, own)| own.name == name && !done.contains(&table.name));
        all.next().map(|(table, _)| table.name.clone())
    };
    let connection = match (&statement.action, next_table(&[])) {
        (Action::Create { connection, tables }, _) => {
            create(ddl, &name, checked_url(ddl, connection)?, tables, stop).await?;
            return Ok(Outcome::Done);
        }
        (action, None) => {
            return missing(
                SqlState::UndefinedObject,
                KIND,
                &name,
                *action == Action::Drop { if_exists: true },
            );
        }
        (Action::Connect(connection), _) => Some(checked_url(ddl, connection)?),
        (Action::Enable(_) | Action::Drop { .. }, _) => None,
        _ => {
            let what = "this form of ALTER SUBSCRIPTION for a subscription of offline sync";
            return Err(Failure::unsupported(what));
        }
    };
    let (mut done, mut dropped) = (Vec::new(), None);
    while let Some(table) = next_table(&done) {
        let mut changed = Collection::clone(&*ddl.table(&table, |_| Ok(()), stop).await?);
        match (&statement.action, &mut changed.properties.subscribed) {
            (Action::Drop { .. }, own) => dropped = own.take(),
            (Action::Enable(is_enabled), Some(own)) => own.is_enabled = *is_enabled,
            (_, Some(own)) if let Some(connection) = &connection => {
                own.connection = connection.clone()
            }
            _ => {}
        }
        ddl.replace(changed).await?;
        done.push(table);
    }
    if let Some(own) = dropped.filter(|own| own.is_enabled) {
        refuse_unsent(ddl, &own).await?;
    }
    Ok(Outcome::Done)
}

/// Fails with 55000 if a subscription has changes to send. Its tables must be locked.
async fn refuse_unsent(ddl: &DdlContext, own: &Subscribed) -> Result<()> {
    let worker = ddl.worker();
    let snapshot = worker.slot.acquire();
    let statement = worker.system_statement(snapshot.snapshot());
    if sync::pending(worker, &statement, own.id).await? == 0 {
        return Ok(());
    }
    let message = format!("subscription \"{}\" has unsent changes", own.name);
    let hint = "Wait until pending is 0 in ndb_subscriptions. To discard them, disable the subscription first.";
    Err(Failure::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(hint))
}

async fn lock_name(ddl: &DdlContext, name: &str, stop: &mut Stop) -> Result<()> {
    let lock = locks::routine_name(&RelationName::new(KIND, name));
    ddl.take(lock, stop).await
}

/// Locks a name. Fails with 42710 if a subscription of either kind has it.
async fn reserve(ddl: &DdlContext, name: &str, stop: &mut Stop) -> Result<()> {
    lock_name(ddl, name, stop).await?;
    let catalog = ddl.catalog();
    let is_synced = catalog.all_subscribed().any(|(_, own)| own.name == name);
    if is_synced || catalog.subscription(name).is_some() {
        return Err(duplicate(SqlState::DuplicateObject, KIND, name));
    }
    Ok(())
}

/// It does not connect, so that an application can define its tables while it is offline.
async fn create(
    ddl: &DdlContext,
    name: &str,
    connection: Connection,
    tables: &[SubscribedTable],
    stop: &mut Stop,
) -> Result<()> {
    if tables.len() > PULL_TABLES_MAX {
        let message = format!("a subscription can have at most {PULL_TABLES_MAX} tables");
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    let id = object::new_id(ddl, stop).await?;
    for wanted in tables {
        let table = ddl
            .table(&ddl.catalog().relation(&wanted.name)?, |_| Ok(()), stop)
            .await?;
        if let Some(other) = &table.properties.subscribed {
            let message = format!(
                "table \"{}\" already belongs to subscription \"{}\"",
                table.name, other.name
            );
            return Err(Failure::new(SqlState::DuplicateObject, message));
        }
        let mut changed = Collection::clone(&table);
        changed.properties.subscribed = Some(Subscribed {
            id,
            name: name.to_owned(),
            connection: connection.clone(),
            is_enabled: true,
            remote: format!("{}.{}", ident(table.name.schema()), ident(&table.name)),
            condition: wanted
                .condition
                .as_ref()
                .map(stored_expression)
                .transpose()?,
        });
        ddl.replace(changed).await?;
        // Storing a definition again makes its foreign keys to this table `NOT VALID`.
        for (of, _) in ddl.catalog().references_to(table.id) {
            let of = ddl.lock_exclusive(of.id, stop).await?;
            ddl.replace(Collection::clone(&of)).await?;
        }
        let any_row = sql!("SELECT 1 FROM {} LIMIT 1", Sql::relation(&table.name));
        if RunAs::owner_of(&table)
            .first_row(&ddl.reader(), &any_row)
            .await?
            .is_some()
        {
            let message = format!("table \"{}\" is not empty", table.name);
            return Err(Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_hint("Subscribe an empty table. Rows that you insert afterwards are sent to the server."));
        }
    }
    Ok(())
}
