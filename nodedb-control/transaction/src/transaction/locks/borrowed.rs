//! The locks that a transaction takes only when it commits (B2).
//!
//! A role must not block the owner of an object just by referring to it. So its schema change only *borrows* the lock:
//!
//! 1. The statement waits for a change that is under way, and notes what it relies on ([`BorrowedLock`]). It holds nothing.
//! 2. The owner can change the object at any time. The borrower's next statement then fails with 40001.
//! 3. The commit takes all borrowed locks at once, and tests them again. It holds none of them while it waits.
//! 4. It then writes the catalog rows that these locks protect, so that no row lock blocks the owner either.

use std::cell::RefCell;
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::plan::CommandNumber;
use nodedb_types::Result;

use super::table;
use crate::catalog::pending::BorrowedLock;
use crate::transaction::{Command, StatementContext, Transaction, deferred};

/// Writes a catalog row in a command of the committing transaction.
pub type Write = Box<dyn FnOnce(StatementContext, Command) -> LocalBoxFuture<'static, Result<()>>>;

/// The writes that wait for the commit, each with its statement.
#[derive(Default)]
pub struct Writes(RefCell<Vec<(CommandNumber, Write)>>);

impl Writes {
    pub fn add(&self, command: CommandNumber, write: Write) {
        self.0.borrow_mut().push((command, write));
    }

    pub(crate) fn undo(&self, from: CommandNumber) {
        self.0.borrow_mut().retain(|(command, _)| *command < from);
    }
}

/// Waits until no other transaction changes what `lock` protects, and borrows the lock for the transaction of `command`.
/// Returns false, and borrows nothing, if its test fails after the wait.
pub async fn borrow(
    context: &StatementContext,
    command: &Command,
    lock: BorrowedLock,
) -> Result<bool> {
    drop(table::take_together(context, command, &[(lock.id, false)]).await?);
    let (number, published) = (
        command.transaction_ref.command,
        context.worker.catalog.load(),
    );
    let is_intact = (lock.is_intact)(&published);
    if is_intact {
        command.transaction.schema.borrow(number, lock, &published);
    }
    Ok(is_intact)
}

/// Takes the borrowed locks of a transaction that is about to commit, and runs its postponed writes. Fails with 40001 if
/// something that it relies on has changed.
pub(crate) async fn settle(
    context: &StatementContext,
    transaction: &Rc<Transaction>,
) -> Result<()> {
    // A check can wait for a row, so it must not run under these locks.
    if !transaction.deferred.is_empty() {
        deferred::check_all(context, transaction).await?;
    }
    let command = transaction.command(context.lock_timeouts);
    let borrowed = transaction.schema.borrowed();
    let locks = Vec::from_iter(borrowed.iter().map(|own| (own.id, own.is_exclusive)));
    for held in table::take_together(context, &command, &locks).await? {
        transaction.keep_table_lock(command.transaction_ref.command, held);
    }
    assert!(
        locks.iter().all(|&(id, is_exclusive)| table::is_held(
            context,
            transaction,
            id,
            is_exclusive
        )),
        "a commit holds every lock that it has borrowed"
    );
    (transaction.schema).check_borrowed(&transaction.worker.catalog)?;
    for (_, write) in transaction.deferred.borrowed_writes.0.take() {
        write(context.clone(), command.clone()).await?;
    }
    Ok(())
}
