//! Runs key operations ([`nodedb_bridge::key_operation`]): in one request if one core owns all their rows, and
//! otherwise in a transaction.

use std::rc::Rc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::key_operation::{PlacedOperation, Run};
use nodedb_bridge::request::Op;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{CoreId, Failure, Result};

use super::staged::try_again;
use super::{UNLOCKED_TRIES, autocommit, pause};
use crate::node::Counters;
use crate::node::batches::OperationTables;
use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::locks::table;
use crate::transaction::{Command, StatementContext};
use nodedb_dispatch::route::Pace;

/// Runs key operations, such as Redis commands, atomically and returns their results. Fails with 40001 (retry) if the
/// schema has changed since `context` was made.
pub fn run<'a>(
    context: &'a StatementContext,
    on: &'a OperationTables,
    operations: &'a [PlacedOperation],
) -> LocalBoxFuture<'a, Result<Vec<Box<[u8]>>>> {
    Box::pin(async move {
        if operations.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(command) = &context.command {
            return Box::pin(within(context.clone(), command.clone(), on, operations)).await;
        }
        let Some(core) = context.worker.dispatcher.single_core(operations) else {
            return Box::pin(in_own_transaction(context, on, operations)).await;
        };
        for tries in 1.. {
            match at_once(context, core, on, operations).await {
                Err(failure) if failure.retry() && !context.stale() => {}
                other => return other,
            }
            Counters::add(&context.worker.node.counters.retries, 1);
            if tries >= UNLOCKED_TRIES {
                break;
            }
            Box::pin(pause(context, tries)).await?;
        }
        Box::pin(in_own_transaction(context, on, operations)).await
    })
}

/// Runs key operations, such as Redis commands, with a separate commit on each core, and returns one result per
/// operation. If a core's commit fails, all of its operations fail, but those on other cores are unaffected.
pub fn run_apart<'a>(
    context: &'a StatementContext,
    on: &'a OperationTables,
    operations: &'a [PlacedOperation],
) -> LocalBoxFuture<'a, Vec<Result<Box<[u8]>>>> {
    Box::pin(async move {
        let dispatcher = &context.worker.dispatcher;
        let (parts, positions) = dispatcher.scatter_with_positions(operations.to_vec());
        let parts = parts.into_iter().map(|(_, part)| async move {
            match run(context, on, &part).await {
                Ok(answers) => answers.into_iter().map(Ok).collect(),
                Err(failure) => vec![Err(failure); part.len()],
            }
        });
        positions.gather(futures::future::join_all(parts).await)
    })
}

/// Runs read-only key operations, such as Redis `GET`. Outside of a transaction, they share one snapshot and take no
/// locks.
pub fn look<'a>(
    context: &'a StatementContext,
    on: &'a OperationTables,
    operations: &'a [PlacedOperation],
) -> LocalBoxFuture<'a, Result<Vec<Box<[u8]>>>> {
    Box::pin(async move {
        if context.command.is_some() {
            return run(context, on, operations).await;
        }
        let (statement, _guard) = context.snapshot();
        let dispatcher = &context.worker.dispatcher;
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
            return context.deadline.guard(dispatcher.answers(reader)).await?;
        }
        let (parts, positions) = dispatcher.scatter_with_positions(operations.to_vec());
        let all = parts.run(Pace::Parallel, async |core, part| {
            let reader = dispatcher.send(core, &statement, look(part)).await;
            dispatcher.answers(reader).await
        });
        Ok(positions.gather(context.deadline.guard(all).await??))
    })
}

async fn at_once(
    context: &StatementContext,
    core: CoreId,
    on: &OperationTables,
    operations: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    let mut context = context.clone();
    let mut shared = Vec::with_capacity(on.collections.len());
    for collection in &*on.collections {
        shared.extend(table::enter_planned(&context, *collection).await?);
    }
    context.shared = Some(Rc::new(shared));
    let dispatcher = &context.worker.dispatcher;
    let statement = context.write_statement();
    let op = Op::Run(Run {
        collections: on.collections.clone(),
        operations: operations.to_vec(),
        is_lazy: on.is_lazy,
        is_batch: false,
    });
    // As every write it is not given up once it is sent.
    let reader = dispatcher.send(core, &statement, op).await;
    let under_way = table::UnderWay::new(&context, &statement);
    let answers = dispatcher.answers(reader).await;
    under_way.end();
    answers
}

/// Runs operations as a transaction of their own.
async fn in_own_transaction(
    context: &StatementContext,
    on: &OperationTables,
    operations: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    autocommit::run(
        context,
        Isolation::ReadCommitted,
        async |context, command, _| within(context.clone(), command.clone(), on, operations).await,
    )
    .await
}

/// Runs operations as a statement of a transaction, which keeps the locks of all their rows.
async fn within(
    mut context: StatementContext,
    mut command: Command,
    on: &OperationTables,
    operations: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    for collection in &*on.collections {
        table::enter_planned(&context, *collection).await?;
    }
    for tries in 1.. {
        context.deadline.check()?;
        let undo_point = command.cursor();
        match attempt(&context, &command, on, operations).await {
            Err(failure) if failure.retry() => {
                try_again(&mut context, &mut command, undo_point, tries, failure).await?;
            }
            other => return other,
        }
    }
    Err(Failure::internal("operations were tried without end"))
}

async fn attempt(
    context: &StatementContext,
    command: &Command,
    on: &OperationTables,
    operations: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    let dispatcher = &context.worker.dispatcher;
    let statement = &context.within_statement();
    // The operations on one key are on one core, where they keep their order.
    for collection in on.collections.iter() {
        (operations.iter()).for_each(|own| command.transaction.write(*collection, own.shard));
    }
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
    Ok(positions.gather(unless_deadlocked(context, command, all).await?))
}
