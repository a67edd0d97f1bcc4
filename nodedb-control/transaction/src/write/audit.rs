//! Adds a statement's row to the audit log, in the statement's transaction. [`crate::catalog::audit`] describes the log.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::plan::RowWrite;
use nodedb_planner::plan;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{Collection, CollectionId, DatabaseId, RelationName, Result, Value};

use super::{word, write_system};
use crate::catalog::Snapshot;
use crate::catalog::audit::IN_DATABASE;
use crate::catalog::pending::Change;
use crate::catalog::system::AUDIT;
use crate::node::activity::{Activity, cut};
use crate::node::space::system_rows::{self, ROW_BYTES};
use crate::node::space::{charge_bookkeeping, charge_reserve};
use crate::persist::store;
use crate::shutdown;
use crate::transaction::payments::pay_for_rows;
use crate::transaction::{Command, StatementContext, Transaction};

/// Most bytes of the list of objects.
const OBJECTS_BYTES_MAX: usize = 1 << 10;
/// The least that the deletion of a row frees, in bytes.
const DELETED_ROW_BYTES_MIN: u64 = 16;

/// The command tag of `TRUNCATE`, which changes rows but is executed as a schema change.
pub const TRUNCATE: &str = "TRUNCATE TABLE";

/// The origin of an audit log row: the session that runs a statement, and the statement's text.
#[derive(Clone)]
pub struct By {
    pub context: StatementContext,
    activity: Arc<Activity>,
    statement: Arc<str>,
    executed_us: i64,
}

impl By {
    /// Captures the current statement for the audit log. `activity` belongs to the session that runs it.
    pub fn new(context: StatementContext, activity: &Arc<Activity>) -> By {
        let present = activity.present();
        // The session of a job runs no statement of a client.
        let executed_us = match present.statement_us {
            0 => context.worker.node.clock.time().unix_us(),
            begun_us => begun_us,
        };
        By {
            context,
            activity: activity.clone(),
            statement: present.statement,
            executed_us,
        }
    }

    /// Adds the statement's row to a transaction. `command`: its tag.
    async fn add(
        &self,
        outer_command: &Command,
        command: &str,
        objects: &str,
        row_count: Option<u64>,
    ) -> Result<()> {
        let text = |text: &str| Value::Text(text.to_owned());
        let info = &self.context.info;
        let client = self.activity.origin.client;
        // Statements that no text stands for begin with a NUL. Passwords were left out by the parser.
        let statement = self.statement.trim_start_matches('\0');
        // No other row gets it.
        let timestamp = self.context.worker.node.clock.next();
        let objects = match self.context.worker.database() {
            DatabaseId::DEFAULT => objects.to_owned(),
            _ if command.ends_with(" DATABASE") => objects.to_owned(),
            _ => format!("{IN_DATABASE}{}: {objects}", info.database),
        };
        let objects_end = objects.floor_char_boundary(OBJECTS_BYTES_MAX);
        let (by, bytes) = (
            self.context.deadline.claimant(),
            ROW_BYTES + objects_end + cut(statement).len(),
        );
        // A statement that frees more than its row takes must work at the limit too.
        let frees = match command {
            "DELETE" => row_count.is_some_and(|rows| rows * DELETED_ROW_BYTES_MIN >= bytes as u64),
            _ => command.starts_with("DROP") || command.starts_with("DISCARD"),
        };
        if by != Claimant::Superuser && !frees {
            system_rows::admit(&self.context.worker, by, AUDIT, bytes).await?;
        }
        let row = [
            Value::Int8(i64::MIN + timestamp.0 as i64),
            Value::TimestampTz(self.executed_us),
            text(&info.user),
            text(&info.end_user.author(&info.session_user)),
            client.map_or(Value::Null, |client| text(&client.ip().to_string())),
            text(self.activity.origin.protocol.name()),
            text(command),
            text(&objects[..objects_end]),
            row_count.map_or(Value::Null, |count| Value::Int8(count as i64)),
            text(cut(statement)),
            Value::Null,
        ];
        let row = store::row_write(AUDIT, &row)?;
        write_system(&self.context, outer_command, AUDIT, vec![row]).await?;
        outer_command.transaction.note_audited();
        Ok(())
    }

    /// Records a DDL statement in the audit log, with the objects that it has changed. Does nothing if there are none.
    /// `outer_command` identifies the statement in its transaction, and `command` is its tag, such as `DROP TABLE`.
    /// `before` is the catalog before the change.
    pub fn changed<'a>(
        &'a self,
        outer_command: &'a Command,
        command: &'a str,
        before: &'a Snapshot,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let changes = outer_command
                .transaction
                .schema
                .since(outer_command.transaction_ref.command);
            let mut objects: Vec<String> = Vec::new();
            for change in &changes {
                let object = match command {
                    TRUNCATE => emptied(change),
                    // What they copy or delete is not listed.
                    "CREATE DATABASE" | "DROP DATABASE"
                        if !matches!(change, Change::PutDatabase(_) | Change::DropDatabase(_)) =>
                    {
                        None
                    }
                    _ => object(change, before),
                };
                objects.extend(object.filter(|object| !objects.contains(object)));
            }
            if objects.is_empty() {
                // Nothing has changed, as with `DROP TABLE IF EXISTS a, b`.
                Ok(())
            } else {
                self.add(outer_command, command, &objects.join(", "), None)
                    .await
            }
        })
    }

    /// Writes a catalog row together with its audit log row, in a transaction of their own.
    pub async fn autocommit(
        &self,
        command: &str,
        object: &str,
        collection: CollectionId,
        row: RowWrite,
    ) -> Result<()> {
        self.autocommit_all(command, object, vec![(collection, row)])
            .await
    }

    /// Writes rows to system tables and records the change in the audit log, all in one new transaction. Each row is paired
    /// with the id of its table. `command` and `object` tell the audit log what was done, and to what.
    pub fn autocommit_all<'a>(
        &'a self,
        command: &'a str,
        object: &'a str,
        rows: Vec<(CollectionId, RowWrite)>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let transaction = Transaction::new(&self.context.worker, Isolation::ReadCommitted);
            let outer_command = transaction.command(self.context.lock_timeouts);
            let write = async {
                for (collection, row) in rows {
                    write_system(&self.context, &outer_command, collection, vec![row]).await?;
                }
                self.add(&outer_command, command, object, None).await
            };
            match write.await {
                Ok(()) => transaction.commit(&self.context).await,
                Err(failure) => {
                    transaction.roll_back().await;
                    Err(failure)
                }
            }
        })
    }
}

/// Adds the audit log row for a statement that has changed rows of an audited table.
pub async fn written(
    context: &StatementContext,
    outer_command: &Command,
    table: &Collection,
    command: plan::Command,
    row_count: u64,
) -> Result<()> {
    let sessions = &context.worker.node.sessions;
    let activity = sessions.activity(context.session);
    let activity = activity.ok_or_else(shutdown::terminated)?;
    let by = By::new(context.clone(), &activity);
    let (node, claimant) = (&context.worker.node, context.deadline.claimant());
    match command {
        plan::Command::Delete => charge_reserve(node, claimant, Some(0))?,
        _ => charge_bookkeeping(node, claimant, cut(&by.statement).len())?,
    }
    let object = named("table", &table.name);
    pay_for_rows(context, [object.len() + cut(&by.statement).len()])?;
    by.add(outer_command, word(command), &object, Some(row_count))
        .await
}

fn named(kind: &str, name: &RelationName) -> String {
    format!("{kind} {}", name.wanted())
}

/// A table that a `TRUNCATE` has emptied, if it asks for a row.
fn emptied(change: &Change) -> Option<String> {
    match change {
        Change::MakeCollection(table) if table.is_audited => Some(named("table", &table.name)),
        _ => None,
    }
}

/// What a change is about, if that has a name.
fn object(change: &Change, before: &Snapshot) -> Option<String> {
    Some(match change {
        Change::MakeCollection(table) | Change::ChangeCollection(table) => {
            named("table", &table.name)
        }
        Change::DropCollection(id) => named("table", &before.collection_by_id(*id)?.name),
        Change::MakeIndex(index) | Change::ChangeIndex(index) => named("index", &index.name),
        Change::DropIndex(id) => {
            let index = before.all_indexes().find(|index| index.id == *id)?;
            named("index", &index.name)
        }
        Change::MakeSequence(sequence)
        | Change::AlterSequence { new: sequence, .. }
        | Change::DropSequence(sequence) => named("sequence", &sequence.definition.name),
        Change::PutObject(object) | Change::DropObject(object) => {
            named(object.header().kind.name(), object.header().name)
        }
        Change::PutDatabase(database) => format!("database {}", database.name),
        Change::DropDatabase(id) => format!("database {}", before.database_by_id(*id)?.name),
        Change::MakeNamespace(made) => format!("schema {}", made.name),
        Change::DropNamespace(name) => format!("schema {name}"),
        Change::MakeRole(role) => format!("role {}", role.name),
        Change::DropRole(name) => format!("role {name}"),
        Change::FillCollection(_)
        | Change::KeepRows(..)
        | Change::Redefine(_)
        | Change::Stream(_)
        | Change::PutFeed { .. }
        | Change::DropFeed(_)
        | Change::StartEvents(_)
        | Change::StopEvents(_)
        | Change::Written(_)
        | Change::ChangeStream(_)
        | Change::MakeHidden(_)
        | Change::MakeHiddenIndex(_)
        | Change::PutEntry(_)
        | Change::DropEntry(_)
        | Change::DropHidden(_) => return None,
    })
}
