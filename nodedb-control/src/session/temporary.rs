//! Temporary tables, views and sequences. They are ordinary objects in a schema that belongs to the session.
//!
//! That schema is searched first, and no other session can read it. It is cleared when the session ends, or at the next
//! start after a crash. `ON COMMIT` actions are part of each commit, so a session with such tables wraps every write in a
//! transaction.

use std::sync::Arc;

use nodedb_ddl::change::DdlContext;
use nodedb_ddl::stop::{self, Stop};
use nodedb_ddl::table::rewrite;
use nodedb_ddl::{attempt, cascade};
use nodedb_query::settings::lock_timeouts::LockTimeouts;
use nodedb_sql::build::Sql;
use nodedb_sql::statement::schema::SchemaStatement;
use nodedb_sql::statement::sequence::{Action, SequenceStatement};
use nodedb_sql::statement::transaction::Isolation;
use nodedb_sql::{name, sql};
use nodedb_transaction::catalog::dependency::{Address, contents};
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::node::cancel::{Cancel, Deadline};
use nodedb_transaction::transaction::Transaction;
use nodedb_transaction::write::WholeStatement;
use nodedb_types::name::{OWN_TEMPORARY, temporary_schema};
use nodedb_types::schema::AtCommit;
use nodedb_types::{Failure, RelationName, Result, SqlState};
use sqlparser::ast::{Ident, ObjectName, ObjectNamePart};

use super::Session;
use super::routine::isolated;

/// The name of a relation in the session's own schema. 42P16 when another schema is given.
fn own(name: &ObjectName) -> Result<ObjectName> {
    let parts: Vec<Ident> = name
        .0
        .iter()
        .filter_map(|part| part.as_ident().cloned())
        .collect();
    let own = || Ident::new(OWN_TEMPORARY);
    let name = match &parts[..] {
        [name] => name,
        [schema, name] if name::fold(schema)? == OWN_TEMPORARY => name,
        _ => {
            return Err(Failure::new(
                SqlState::InvalidTableDefinition,
                "cannot create temporary relation in non-temporary schema",
            ));
        }
    };
    let parts = [own(), name.clone()].map(ObjectNamePart::Identifier);
    Ok(ObjectName(parts.to_vec()))
}

/// If the statement creates a temporary table, view or sequence, qualifies the new name with the session's temporary
/// schema.
pub(super) fn with_temporary_name(
    session: &mut Session,
    mut statement: SchemaStatement,
) -> Result<SchemaStatement> {
    let (name, is_temporary) = match &mut statement {
        SchemaStatement::CreateTable(table) => (&mut table.name, table.is_temporary),
        SchemaStatement::CreateView(view) => (&mut view.name, view.is_temporary),
        SchemaStatement::Sequence(SequenceStatement {
            name,
            action: Action::Create { is_temporary, .. },
            ..
        }) => (name, *is_temporary),
        _ => return Ok(statement),
    };
    if is_temporary {
        *name = own(name)?;
    }
    begin_if_target(session, name)?;
    Ok(statement)
}

/// Gives the session its temporary schema, if a new object of this name goes there.
pub(super) fn begin_if_target(session: &mut Session, name: &ObjectName) -> Result<()> {
    let schema = session.catalog().creation_schema(name);
    if !schema.is_ok_and(|schema| schema == OWN_TEMPORARY) {
        return Ok(());
    }
    isolated::check_not_isolated(session, "a temporary object")?;
    if session.info.inputs.path.temporary().is_none() {
        session.look_up_in(Some(temporary_schema(session.registered.id.0)));
    }
    Ok(())
}

/// Makes every later commit of the session run `ON COMMIT` actions. Call it after creating a table with such an action.
/// Outside of a transaction, the actions also run immediately.
pub(super) async fn begin_at_commit(session: &mut Session) -> Result<()> {
    session.at_commit = true;
    if !session.is_in_transaction() {
        session.begin_implicit();
        session.end_implicit().await?;
    }
    Ok(())
}

/// Whether the next autocommit write must be wrapped in a transaction, so that [`before_commit`] runs the `ON COMMIT`
/// actions.
pub(super) fn watches_commits(session: &Session) -> bool {
    session.at_commit && !session.is_in_transaction()
}

/// Runs the `ON COMMIT` actions of temporary tables, in the transaction that is about to commit.
pub(super) async fn before_commit(session: &mut Session, deadline: &Deadline) -> Result<()> {
    let catalog = session.catalog();
    let path = &session.info.inputs.path;
    let with = |what: AtCommit| -> Vec<RelationName> {
        let all = catalog.all_collections();
        let all = all.filter(|c| c.at_commit == what && path.is_own_temporary(c.name.schema()));
        all.map(|c| c.name.clone()).collect()
    };
    let (emptied, dropped) = (with(AtCommit::LosesRows), with(AtCommit::Goes));
    let context = session.statement_context([].into(), deadline);
    let Some(command) = context.command.clone() else {
        return Ok(());
    };
    let (_stopper, mut stop) = stop::pair();
    let is_referred = |name: &RelationName| {
        let id = catalog.collection(name).map(|c| c.id);
        id.is_some_and(|id| catalog.references_to(id).next().is_some())
    };
    // Tables that refer to each other lose their rows together.
    let together = emptied.iter().any(is_referred);
    for name in emptied.iter().filter(|_| !together) {
        let delete = sql!("DELETE FROM {}", Sql::relation(name));
        RunAs::role_of(&context)
            .with_table(name)
            .write(&context, &delete, Vec::new(), &mut WholeStatement)
            .await?;
    }
    if !together && dropped.is_empty() {
        return Ok(());
    }
    let dropped: Vec<Address> = dropped.into_iter().map(Address::Table).collect();
    let task = async |ddl: &DdlContext, stop: &mut Stop| {
        if together {
            rewrite::truncate(ddl, emptied.clone(), false, false, stop).await?;
        }
        cascade::drop_all(ddl, &dropped, true, stop).await.map(drop)
    };
    attempt::run(context, command, &mut stop, task).await
}

/// Returns a future that drops all temporary objects of the session. `None` if the session never created any.
pub(super) fn clear_temporary(session: &mut Session) -> Option<impl Future<Output = ()> + use<>> {
    let schema = session.info.inputs.path.temporary()?.clone();
    session.at_commit = false;
    let deadline = Deadline {
        cancel: Arc::new(Cancel::default()),
        deadline_ns: None,
        runtime: session.worker.runtime.clone(),
        pool: None,
        trace: None,
        examined: None,
    };
    let mut context = session.statement_context([].into(), &deadline);
    (context.command, context.lock_timeouts) = (None, LockTimeouts::default());
    Some(async move {
        let transaction = Transaction::new(&context.worker, Isolation::ReadCommitted);
        let (command, (_stopper, mut stop)) =
            (transaction.command(context.lock_timeouts), stop::pair());
        let task = async |ddl: &DdlContext, stop: &mut Stop| {
            cascade::drop_all(ddl, &contents(&ddl.catalog(), &schema), true, stop).await
        };
        let cleared = match attempt::run(context.clone(), command, &mut stop, task).await {
            Ok(_) => transaction.commit(&context).await,
            Err(failure) => Err(failure),
        };
        // If this fails, the next startup drops the remaining temporary objects.
        if cleared.is_err() {
            transaction.roll_back().await;
        }
    })
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(cleared) = clear_temporary(self) {
            self.worker.runtime.spawn(Box::pin(cleared));
        }
    }
}
