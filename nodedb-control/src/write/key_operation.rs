//! Runs key operations ([`nodedb_bridge::key_operation`]): in one request if one core owns all their rows, and
//! otherwise in a transaction.

use std::rc::Rc;

use nodedb_bridge::key_operation::{PlacedOperation, Run};
use nodedb_bridge::request::Op;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{CoreId, Failure, Result};

use super::staged::try_again;
use super::{UNLOCKED_TRIES, autocommit, pause};
use crate::dispatch::route::Pace;
use crate::node::Counters;
use crate::node::batches::OperationTables;
use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::locks::table;
use crate::transaction::{Command, StatementContext};

/// Runs operations atomically and returns their answers. Fails with 40001 (retry) if the schema has changed since
/// `caller` was made.
pub async fn run(
    caller: &StatementContext,
    on: &OperationTables,
    operations: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    if operations.is_empty() {
        return Ok(Vec::new());
    }
    if let Some(command) = &caller.command {
        return Box::pin(within(caller.clone(), command.clone(), on, operations)).await;
    }
    let Some(core) = caller.worker.dispatcher.single_core(operations) else {
        return Box::pin(in_own_transaction(caller, on, operations)).await;
    };
    for tries in 1.. {
        match at_once(caller, core, on, operations).await {
            Err(failure) if failure.retry() && !caller.stale() => {}
            other => return other,
        }
        Counters::add(&caller.worker.node.counters.retries, 1);
        if tries >= UNLOCKED_TRIES {
            break;
        }
        Box::pin(pause(caller, tries)).await?;
    }
    Box::pin(in_own_transaction(caller, on, operations)).await
}

/// Runs operations that need not be atomic together, with one commit per core. Returns the result of each.
pub async fn run_apart(
    caller: &StatementContext,
    on: &OperationTables,
    operations: &[PlacedOperation],
) -> Vec<Result<Box<[u8]>>> {
    let dispatcher = &caller.worker.dispatcher;
    let (parts, positions) = dispatcher.scatter_with_positions(operations.to_vec());
    let parts = parts.into_iter().map(|(_, part)| async move {
        match run(caller, on, &part).await {
            Ok(answers) => answers.into_iter().map(Ok).collect(),
            Err(failure) => vec![Err(failure); part.len()],
        }
    });
    positions.gather(futures::future::join_all(parts).await)
}

/// Runs operations that only read. Outside of a transaction they lock nothing and read at one snapshot.
pub async fn look(
    caller: &StatementContext,
    on: &OperationTables,
    operations: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    if caller.command.is_some() {
        return run(caller, on, operations).await;
    }
    let (statement, _guard) = caller.snapshot();
    let dispatcher = &caller.worker.dispatcher;
    let look = |operations| {
        Op::Look(Run {
            collections: on.collections.clone(),
            operations,
            is_lazy: on.is_lazy,
            is_batch: false,
        })
    };
    if let Some(core) = dispatcher.single_core(operations) {
        let op = look(operations.to_vec());
        let reader = dispatcher.send(core, &statement, op).await;
        return caller.limits.guard(dispatcher.answers(reader)).await?;
    }
    let (parts, positions) = dispatcher.scatter_with_positions(operations.to_vec());
    let all = parts.run(Pace::Parallel, async |core, part| {
        let reader = dispatcher.send(core, &statement, look(part)).await;
        dispatcher.answers(reader).await
    });
    Ok(positions.gather(caller.limits.guard(all).await??))
}

async fn at_once(
    caller: &StatementContext,
    core: CoreId,
    on: &OperationTables,
    operations: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    let mut caller = caller.clone();
    let mut shared = Vec::with_capacity(on.collections.len());
    for collection in &*on.collections {
        shared.extend(table::enter_planned(&caller, *collection).await?);
    }
    caller.shared = Some(Rc::new(shared));
    let dispatcher = &caller.worker.dispatcher;
    let statement = caller.write_statement();
    let op = Op::Run(Run {
        collections: on.collections.clone(),
        operations: operations.to_vec(),
        is_lazy: on.is_lazy,
        is_batch: false,
    });
    // As every write it is not given up once it is sent.
    let reader = dispatcher.send(core, &statement, op).await;
    let under_way = table::UnderWay::new(&caller, &statement);
    let answers = dispatcher.answers(reader).await;
    under_way.end();
    answers
}

/// Runs operations as a transaction of their own.
async fn in_own_transaction(
    caller: &StatementContext,
    on: &OperationTables,
    operations: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    autocommit::run(
        caller,
        Isolation::ReadCommitted,
        async |caller, command, _| within(caller.clone(), command.clone(), on, operations).await,
    )
    .await
}

/// Runs operations as a statement of a transaction, which keeps the locks of all their rows.
async fn within(
    mut caller: StatementContext,
    mut command: Command,
    on: &OperationTables,
    operations: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    for collection in &*on.collections {
        table::enter_planned(&caller, *collection).await?;
    }
    for tries in 1.. {
        caller.limits.check()?;
        let undo_point = command.cursor();
        match attempt(&caller, &command, on, operations).await {
            Err(failure) if failure.retry() => {
                try_again(&mut caller, &mut command, undo_point, tries, failure).await?;
            }
            other => return other,
        }
    }
    Err(Failure::internal("operations were tried without end"))
}

async fn attempt(
    caller: &StatementContext,
    command: &Command,
    on: &OperationTables,
    operations: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    let dispatcher = &caller.worker.dispatcher;
    let statement = &caller.within_statement();
    // The operations on one key are on one core, where they keep their order.
    operations
        .iter()
        .for_each(|operation| command.open.write(operation.shard));
    let pace = Pace::for_locking(operations.len());
    let (parts, positions) = dispatcher.scatter_with_positions(operations.to_vec());
    let all = parts.run(pace, async |core, part| {
        let op = Op::Run(Run {
            collections: on.collections.clone(),
            operations: part,
            is_lazy: on.is_lazy,
            is_batch: false,
        });
        let reader = dispatcher.send(core, statement, op).await;
        dispatcher.answers(reader).await
    });
    Ok(positions.gather(unless_deadlocked(caller, command, all).await?))
}
