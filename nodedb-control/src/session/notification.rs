//! `LISTEN`, `UNLISTEN`, `NOTIFY`, and statements that call `pg_notify`.

use std::sync::Arc;

use nodedb_bridge::plan::CommandNumber;
use nodedb_sql::statement::notification::NotificationStatement;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_transaction::node::activity::Protocol;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::notifications::{Listener, Subscription};
use nodedb_transaction::transaction::Transaction;
use nodedb_transaction::transaction::notifications::{Outbox, notification};
use nodedb_transaction::transaction::sequence_calls::Calls;
use nodedb_types::{Failure, Result};

use super::Session;
use super::execution::{Execution, Tag};

impl Session {
    pub fn listener(&self) -> &Arc<Listener> {
        &self.registered.listener
    }

    /// Whether notifications can be delivered to the client now. They are held back during a transaction.
    pub fn receives_notifications(&self) -> bool {
        self.listener().is_listening() && !self.is_in_transaction()
    }

    pub(super) async fn run_notification(
        &self,
        statement: &NotificationStatement,
        tag: &'static str,
        deadline: &Deadline,
    ) -> Result<Execution> {
        let queue = |outbox: &Outbox, command| match statement {
            NotificationStatement::Notify { channel, payload } => {
                outbox.notify(command, vec![notification(channel, payload)?], || {
                    self.account()
                })
            }
            NotificationStatement::Listen(channel) => {
                if self.activity().origin.protocol != Protocol::Postgres {
                    return Err(Failure::unsupported("LISTEN over this protocol")
                        .with_hint("Connect with a PostgreSQL driver."));
                }
                let listen = Subscription::Listen(channel.clone());
                outbox.subscribe(command, self.listener(), listen)
            }
            NotificationStatement::Unlisten(channel) => {
                let unlisten = Subscription::Unlisten(channel.clone());
                outbox.subscribe(command, self.listener(), unlisten)
            }
        };
        self.queue_for_commit(deadline, queue).await?;
        Ok(Execution::done(Tag::Plain(tag)))
    }

    /// Runs a statement that calls `pg_notify`. Once the statement has completed, queues its notifications for the commit.
    pub(super) async fn run_notifying(
        &self,
        run: impl Future<Output = Result<Execution>>,
        calls: &Calls,
        deadline: &Deadline,
    ) -> Result<Execution> {
        calls.notifications.open(self.account());
        let mut execution = run.await?;
        execution.buffer(self.account()).await?;
        // A write that has committed by itself has sent them already.
        let all = calls.notifications.take();
        let queue = |outbox: &Outbox, command| outbox.notify(command, all, || self.account());
        self.queue_for_commit(deadline, queue).await?;
        Ok(execution)
    }

    /// Calls `queue` as a command of the session's transaction, or of one that commits at once.
    async fn queue_for_commit(
        &self,
        deadline: &Deadline,
        queue: impl FnOnce(&Outbox, CommandNumber) -> Result<()>,
    ) -> Result<()> {
        let context = self.statement_context([].into(), deadline);
        if let Some(transaction) = self.transaction() {
            let command = transaction.command(context.lock_timeouts);
            return queue(&transaction.outbox, command.transaction_ref.command);
        }
        let transaction = Transaction::new(&self.worker, Isolation::ReadCommitted);
        queue(&transaction.outbox, 1)?;
        transaction.commit(&context).await
    }
}
