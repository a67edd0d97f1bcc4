//! Locks of whole collections: statements that write one share it, and whoever changes what holds for
//! its rows has it alone, until its transaction has ended or is rolled back to an earlier savepoint.
//!
//! A statement is planned before it shares a collection. It looks then whether the catalog is still the one
//! that it was planned for, so no write goes by rules that have changed. Who waits to have a collection
//! alone keeps new writers out.

use std::any::Any;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::{Either, select};
use nodedb_bridge::request::Statement;
use nodedb_types::{CollectionId, Failure, Result, SqlState, TxnId};

use crate::node::Node;
use crate::node::locks::table::NOBODY;
use crate::runtime::Runtime;
use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::{Command, StatementContext};

/// A collection that is shared, or had alone, until this is dropped.
pub struct Held {
    node: Arc<Node>,
    collection: CollectionId,
    who: TxnId,
    is_alone: bool,
}

impl Held {
    pub fn is_for(&self, collection: CollectionId, is_alone: bool) -> bool {
        self.collection == collection && self.is_alone == is_alone
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let relations = &self.node.relations;
        relations.leave(self.collection, self.who, self.is_alone);
    }
}

/// Pause between two looks whether a core has done with a write, nanoseconds.
const LOOK_AGAIN_NS: u64 = 1_000_000;

/// A write that a core has been sent. When its client goes away meanwhile, the collection stays shared until
/// the core has done with it.
pub(crate) struct UnderWay(Option<Sent>);

type Sent = (Rc<dyn Any>, Arc<Statement>, Rc<dyn Runtime>);

impl UnderWay {
    pub fn new(caller: &StatementContext, statement: &Arc<Statement>) -> UnderWay {
        let runtime = &caller.worker.runtime;
        let held = caller.shared.as_ref();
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
    who: TxnId,
    is_alone: bool,
) -> Result<Held> {
    let held = || Held {
        node: node.clone(),
        collection,
        who,
        is_alone,
    };
    // Who waits to have it alone keeps others out meanwhile, and lets them in when it gives up.
    let claim = is_alone.then(held);
    while let Err(mut waiting) = node.relations.enter(collection, who, is_alone) {
        // Nobody else drops the other end.
        let _ = (&mut waiting.left).await;
    }
    Ok(claim.unwrap_or_else(held))
}

/// Ends a wait for a lock when the session's patience does (55P03).
pub(super) async fn patient<T>(
    caller: &StatementContext,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let Some(timeout) = caller.patience.lock_timeout_ns else {
        return work.await;
    };
    let runtime = &caller.worker.runtime;
    let alarm = runtime.sleep_until(runtime.now_ns().saturating_add(timeout));
    match select(std::pin::pin!(work), alarm).await {
        Either::Left((done, _)) => done,
        Either::Right(_) => Err(Failure::new(
            SqlState::LockNotAvailable,
            "canceling statement due to lock timeout",
        )),
    }
}

/// Shares a collection for a write: until its transaction ends, or what this gives is dropped.
pub async fn share(caller: &StatementContext, collection: CollectionId) -> Result<Option<Held>> {
    let command = caller.command.as_ref();
    if command.is_some_and(|command| command.open.has_relation(collection, false)) {
        return Ok(None);
    }
    let node = &caller.worker.node;
    let who = command.map_or(NOBODY, |command| command.within.txn);
    let is_free = node.relations.enter(collection, who, false).is_ok();
    let held = match is_free {
        true => Held {
            node: node.clone(),
            collection,
            who,
            is_alone: false,
        },
        false => Box::pin(wait_to_share(caller, collection, who)).await?,
    };
    match command {
        Some(command) => {
            command.open.keep_relation(command.within.command, held);
            Ok(None)
        }
        None => Ok(Some(held)),
    }
}

async fn wait_to_share(
    caller: &StatementContext,
    collection: CollectionId,
    who: TxnId,
) -> Result<Held> {
    let entered = enter(caller.worker.node.clone(), collection, who, false);
    let entered = patient(caller, entered);
    match &caller.command {
        Some(command) => unless_deadlocked(caller, command, entered).await,
        None => caller.limits.guard(entered).await?,
    }
}

/// Shares the collection that a plan writes, or whose rows it locks. Fails with 40001 (retry) when the
/// catalog is another one by then than the plan was made for.
pub(crate) async fn enter_planned(
    caller: &StatementContext,
    collection: CollectionId,
) -> Result<Option<Held>> {
    let held = share(caller, collection).await?;
    let version = match &caller.command {
        Some(command) => command.open.catalog_version(),
        None => caller.worker.node.catalog.version(),
    };
    match caller.catalog_version == version {
        true => Ok(held),
        false => Err(Failure::new(
            SqlState::SerializationFailure,
            "the schema has changed since the statement was planned",
        )),
    }
}

/// Has a collection alone until the transaction ends.
pub async fn take(
    caller: &StatementContext,
    command: &Command,
    collection: CollectionId,
) -> Result<()> {
    if !command.open.has_relation(collection, true) {
        let entered = enter(
            caller.worker.node.clone(),
            collection,
            command.within.txn,
            true,
        );
        let held = unless_deadlocked(caller, command, patient(caller, entered)).await?;
        command.open.keep_relation(command.within.command, held);
    }
    Ok(())
}
