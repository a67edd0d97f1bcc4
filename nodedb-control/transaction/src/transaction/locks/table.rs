//! Table locks. Writes take a shared lock, and schema changes an exclusive one. A transaction holds them until it ends
//! or rolls back to an earlier savepoint.
//!
//! A statement is planned before it takes its lock. It then checks that the catalog has not changed, so no write
//! follows outdated constraints. A waiting exclusive request blocks new writers.

use std::any::Any;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::{Either, FutureExt, LocalBoxFuture, select};
use nodedb_bridge::request::Statement;
use nodedb_bridge::runtime::Runtime;
use nodedb_types::{CollectionId, DatabaseId, Failure, Result, SessionId, SqlState, TxnId};

use crate::node::Node;
use crate::node::locks::table::NO_TRANSACTION;
use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::{Command, StatementContext, Transaction};

/// A guard for a held table lock. Dropping the guard releases the lock.
pub struct Held {
    node: Arc<Node>,
    collection: CollectionId,
    who: TxnId,
    is_exclusive: bool,
}

impl Held {
    pub fn collection(&self) -> CollectionId {
        self.collection
    }

    pub fn is_for(&self, collection: CollectionId, is_exclusive: bool) -> bool {
        self.collection == collection && self.is_exclusive == is_exclusive
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let relations = &self.node.relations;
        relations.leave(self.collection, self.who, self.is_exclusive);
    }
}

/// Pause between two looks whether a core has done with a write, nanoseconds.
const LOOK_AGAIN_NS: u64 = 1_000_000;

/// A guard for a write that was sent to a core. If the client disconnects, the guard keeps the table lock until the core
/// has finished.
pub(crate) struct UnderWay(Option<Sent>);

type Sent = (Rc<dyn Any>, Arc<Statement>, Rc<dyn Runtime>);

impl UnderWay {
    pub fn new(context: &StatementContext, statement: &Arc<Statement>) -> UnderWay {
        let runtime = &context.worker.runtime;
        let held = context.shared.as_ref();
        UnderWay(held.map(|held| (held.clone(), statement.clone(), runtime.clone())))
    }

    pub fn end(mut self) {
        self.0 = None;
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        let Some((held, statement, runtime)) = self.0.take() else {
            return;
        };
        // The core holds the statement for as long as it works on it.
        let statement = Arc::downgrade(&statement);
        runtime.clone().spawn(Box::pin(async move {
            while statement.strong_count() > 0 {
                runtime.sleep_until(runtime.now_ns() + LOOK_AGAIN_NS).await;
            }
            drop(held);
        }));
    }
}

async fn enter(
    node: Arc<Node>,
    collection: CollectionId,
    (who, session): (TxnId, SessionId),
    is_exclusive: bool,
) -> Result<Held> {
    let held = || Held {
        node: node.clone(),
        collection,
        who,
        is_exclusive,
    };
    // An exclusive request blocks others while it waits. If the wait is dropped, this releases them.
    let request = is_exclusive.then(held);
    let (now_ns, mut stopwatch) = (|| node.clock.time().monotonic_ns(), None);
    while let Err(mut waiting) = node
        .relations
        .enter(collection, (who, session), is_exclusive)
    {
        stopwatch.get_or_insert_with(|| node.monitor.table_lock_waits.start(now_ns));
        // Nobody else drops the other end.
        let _ = (&mut waiting.left).await;
    }
    Ok(request.unwrap_or_else(held))
}

/// Awaits `work`, which waits for a lock. Fails with 55P03 if that takes longer than `lock_timeout`.
pub(super) async fn with_lock_timeout<T>(
    context: &StatementContext,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let Some(timeout) = context.lock_timeouts.lock_timeout_ns else {
        return work.await;
    };
    let runtime = &context.worker.runtime;
    let alarm = runtime.sleep_until(runtime.now_ns().saturating_add(timeout));
    match select(std::pin::pin!(work), alarm).await {
        Either::Left((done, _)) => done,
        Either::Right(_) => Err(Failure::new(
            SqlState::LockNotAvailable,
            "canceling statement due to lock timeout",
        )),
    }
}

/// The flag bit in a lock id that marks a lock on a definition or a schema, as opposed to a table.
pub const OF_DEFINITIONS: u32 = 1 << 30;

/// Returns the id of the lock that writes to `table` share while they ignore its foreign keys. A new property graph takes
/// it exclusively, because it relies on them. The id lies among those of hashed names.
pub fn unchecked_writes(table: CollectionId) -> CollectionId {
    CollectionId(OF_DEFINITIONS | 3 << 28 | table.0 & ((1 << 28) - 1))
}

/// Such an id may occur in several databases, so each database scatters them in its own way. Two may share a lock.
fn in_database(context: &StatementContext, id: CollectionId) -> CollectionId {
    let database = context.worker.database().0 - DatabaseId::DEFAULT.0;
    match id.0 & OF_DEFINITIONS {
        0 => id,
        _ => CollectionId(id.0 ^ database.wrapping_mul(0x9E37_79B1) >> 4),
    }
}

/// Returns the transactions that hold a lock in shared mode.
pub fn holders(
    context: &StatementContext,
    collection: CollectionId,
) -> std::collections::BTreeSet<nodedb_types::TxnId> {
    let locks = &context.worker.node.relations;
    locks.sharers(in_database(context, collection))
}

/// Locks a table in shared mode, waiting if necessary. Inside a transaction, the transaction holds the lock and the
/// result is `None`. Otherwise the result is a guard that holds the lock until it is dropped.
pub async fn share(context: &StatementContext, collection: CollectionId) -> Result<Option<Held>> {
    let (command, collection) = (context.command.as_ref(), in_database(context, collection));
    if command.is_some_and(|command| command.transaction.has_table_lock(collection, false)) {
        return Ok(None);
    }
    let node = &context.worker.node;
    let who = command.map_or(NO_TRANSACTION, |command| command.transaction_ref.txn);
    let is_free = node
        .relations
        .enter(collection, (who, context.session), false)
        .is_ok();
    let held = if is_free {
        Held {
            node: node.clone(),
            collection,
            who,
            is_exclusive: false,
        }
    } else {
        Box::pin(wait_to_share(context, collection, who)).await?
    };
    match command {
        Some(command) => {
            command
                .transaction
                .keep_table_lock(command.transaction_ref.command, held);
            Ok(None)
        }
        None => Ok(Some(held)),
    }
}

async fn wait_to_share(
    context: &StatementContext,
    collection: CollectionId,
    who: TxnId,
) -> Result<Held> {
    let entered = enter(
        context.worker.node.clone(),
        collection,
        (who, context.session),
        false,
    );
    let entered = with_lock_timeout(context, entered);
    match &context.command {
        Some(command) => unless_deadlocked(context, command, entered).await,
        None => context.deadline.guard(entered).await?,
    }
}

/// Takes the shared lock of a table before a plan writes or locks its rows. Fails with 40001 (retry) if the catalog has
/// changed since planning.
pub(crate) async fn enter_planned(
    context: &StatementContext,
    collection: CollectionId,
) -> Result<Option<Held>> {
    let held = share(context, collection).await?;
    let version = match &context.command {
        Some(command) => command.transaction.catalog_version(),
        None => context.worker.catalog.version(),
    };
    if context.catalog_version == version {
        Ok(held)
    } else {
        Err(Failure::new(
            SqlState::SerializationFailure,
            "the schema has changed since the statement was planned",
        ))
    }
}

/// Takes the exclusive lock of a table until the transaction ends.
pub fn take<'a>(
    context: &'a StatementContext,
    command: &'a Command,
    collection: CollectionId,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let collection = in_database(context, collection);
        if !command.transaction.has_table_lock(collection, true) {
            let entered = enter(
                context.worker.node.clone(),
                collection,
                (command.transaction_ref.txn, context.session),
                true,
            );
            let held =
                unless_deadlocked(context, command, with_lock_timeout(context, entered)).await?;
            command
                .transaction
                .keep_table_lock(command.transaction_ref.command, held);
        }
        Ok(())
    })
}

/// Whether a transaction has a lock in this mode or in a stronger one.
pub(super) fn is_held(
    context: &StatementContext,
    transaction: &Transaction,
    id: CollectionId,
    is_exclusive: bool,
) -> bool {
    let id = in_database(context, id);
    transaction.has_table_lock(id, true) || transaction.has_table_lock(id, is_exclusive)
}

/// Takes several locks, each given with whether it is exclusive. It holds none of them while it waits for another. Those
/// that the transaction has already are left out.
pub(super) async fn take_together(
    context: &StatementContext,
    command: &Command,
    locks: &[(CollectionId, bool)],
) -> Result<Vec<Held>> {
    let (node, who) = (&context.worker.node, command.transaction_ref.txn);
    let missing = locks
        .iter()
        .filter(|&&(id, is_exclusive)| !is_held(context, &command.transaction, id, is_exclusive));
    let mut locks =
        Vec::from_iter(missing.map(|&(id, is_exclusive)| (in_database(context, id), is_exclusive)));
    while let Some(&(id, is_exclusive)) = locks.first() {
        let entered = enter(node.clone(), id, (who, context.session), is_exclusive);
        let mut all =
            vec![unless_deadlocked(context, command, with_lock_timeout(context, entered)).await?];
        for &(id, is_exclusive) in &locks[1..] {
            // Dropping the future withdraws the request.
            match enter(node.clone(), id, (who, context.session), is_exclusive).now_or_never() {
                Some(held) => all.push(held?),
                None => break,
            }
        }
        if all.len() == locks.len() {
            return Ok(all);
        }
        locks.swap(0, all.len());
    }
    Ok(Vec::new())
}
