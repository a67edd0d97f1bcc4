//! What the steps of one attempt share: its session, and the stored state, which moves only with a commit (L4).

use std::sync::Arc;

use nodedb_bridge::plan::RowWrite;
use nodedb_control::session::Session;
use nodedb_ddl::publisher::{Publisher, no_slot};
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_transaction::catalog::subscription::{Member, State, Subscription};
use nodedb_transaction::node::cancel::Cancel;
use nodedb_transaction::node::subscriptions::{Status, is_transient};
use nodedb_transaction::persist::subscription::{self as stored, POSITION, SYSTEM, VERSION};
use nodedb_transaction::transaction::locks::table;
use nodedb_types::replication::PgLsn;
use nodedb_types::{Collection, Failure, Result, SqlState};

pub(super) struct Attempt {
    pub session: Session,
    pub definition: Arc<Subscription>,
    pub status: Arc<Status>,
    /// As it is stored.
    pub state: State,
    /// The publisher's transactions up to this one each get a local transaction, and a statement for each update and delete.
    pub careful_until: PgLsn,
    /// The last transaction of the publisher that has begun and is not committed here.
    pub applying: Option<PgLsn>,
}

/// Awaits `work` unless the session of `cancel` is terminated first.
pub(super) async fn unless_terminated<T>(
    cancel: &Cancel,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::select! {
        biased;
        () = cancel.terminated() => Err(cancel.termination()),
        done = work => done,
    }
}

/// Creates the 55000 error for a slot that cannot continue where the subscription is.
fn diverged(message: String) -> Failure {
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_hint("Drop the subscription, empty its tables, and create it again.")
}

impl Attempt {
    /// Loads the state, connects, and checks the slot against the state (W4). Also returns the slot's name.
    pub async fn connect(&mut self) -> Result<(Publisher, String)> {
        let (worker, own) = (self.session.worker(), &self.definition);
        let slot = own.options.slot.clone().unwrap_or_default();
        self.state = stored::load(worker, own.id).await?;
        self.status.progress().state = self.state.clone();
        let opened = async {
            let mut publisher = Publisher::connect(worker, own, self.session.account()).await?;
            let system = publisher.identify().await?;
            let confirmed = publisher.confirmed(&slot).await?;
            Ok((publisher, system, confirmed.ok_or_else(|| no_slot(&slot))?))
        };
        let (publisher, system, confirmed) =
            unless_terminated(self.session.cancel(), Box::pin(opened)).await?;
        let position = self.state.position;
        if self.state.system == 0 {
            // Somebody else has created the slot.
            let row = stored::replace(own.id, SYSTEM, system.id)?;
            self.commit(position.max(confirmed), Some(row)).await?;
            self.state.system = system.id;
        } else if system.id != self.state.system {
            let message = "the publisher is not the database system that the subscription followed";
            return Err(diverged(message.to_owned()));
        } else if confirmed > position {
            return Err(diverged(format!(
                "replication slot \"{slot}\" was read up to {confirmed}, but the subscription is at {position}"
            )));
        } else if system.position < position {
            return Err(diverged(format!(
                "the publisher's log ends at {}, but the subscription is at {position}",
                system.position
            )));
        }
        // Any other failure is shown until the subscription has got past it.
        let mut progress = self.status.progress();
        progress.failure.take_if(|failure| is_transient(failure));
        Ok((publisher, slot))
    }

    /// Begins a transaction, unless one is open.
    fn begin(&mut self) -> Result<()> {
        if self.session.is_in_transaction() {
            return Ok(());
        }
        self.session.begin_block(Modes {
            isolation: Some(Isolation::ReadCommitted),
            is_read_only: Some(false),
            ..Modes::default()
        })
    }

    /// Commits the open transaction together with `position` and `row`, another row of the state. Fails with 40001, and
    /// commits nothing, if a statement or another task has changed the subscription.
    pub async fn commit(&mut self, position: PgLsn, row: Option<RowWrite>) -> Result<()> {
        self.begin()?;
        let (id, version) = (self.definition.id, self.definition.version);
        let mut rows = vec![
            stored::exchange(id, VERSION, version, version)?,
            stored::exchange(id, POSITION, self.state.position.0, position.0)?,
        ];
        rows.extend(row);
        let count = rows.len() as u64;
        if self.session.write_system(stored::TABLE, rows).await? != count {
            let message = "the subscription was changed concurrently";
            return Err(Failure::new(SqlState::SerializationFailure, message));
        }
        self.session.commit_block().await?;
        (self.state.position, self.applying) = (position, None);
        self.status.progress().state.position = position;
        Ok(())
    }

    /// Returns a member's local table, which keeps its name and its owner until the transaction ends (S3). Fails with 55000
    /// if it was dropped, and with 0A000 if its owner does not see all of it, because a hidden row would count as missing.
    pub async fn lock(&mut self, member: &Member) -> Result<Arc<Collection>> {
        self.begin()?;
        let session = &self.session;
        let find = || {
            let found = member.local(&session.catalog()).cloned();
            found.ok_or_else(|| {
                let message = format!("the table for \"{}\" was dropped", member.remote);
                Failure::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(
                    "Create it again or take it out of the publication. Then run ALTER SUBSCRIPTION ... REFRESH PUBLICATION.",
                )
            })
        };
        let context = session.statement_context([].into(), &session.deadline());
        let table = loop {
            let id = find()?.id;
            table::share(&context, id).await?;
            // A rewrite may have replaced it meanwhile.
            let table = find()?;
            if table.id == id {
                break table;
            }
        };
        let owner = session.catalog().authority(table.access.owner);
        if table.policies.hold_for(&table.access, &owner) || table.masks_any(&owner) {
            let what = format!(
                "replicating into table \"{}\", whose policies or masks apply to its owner,",
                table.name
            );
            let hint = "Use NO FORCE ROW LEVEL SECURITY, or give the table to a superuser.";
            return Err(Failure::unsupported(what).with_hint(hint));
        }
        Ok(table)
    }
}
