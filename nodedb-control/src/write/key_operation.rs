//! Programs (`nodedb_bridge::key_operation`): on one core in one step where all their rows are there, else within a
//! transaction.

use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_bridge::key_operation::{PlacedOperation, Run};
use nodedb_bridge::request::Op;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{CoreId, Failure, Result, SqlState};

use super::core_parts::{self, IN_TURN_ROWS_MAX};
use super::staged::try_again;
use super::{UNLOCKED_TRIES, pause};
use crate::node::Counters;
use crate::node::batches::On;
use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::locks::table;
use crate::transaction::{Command, StatementContext, Transaction};

/// Runs programs until what they have written is durable, or nothing of it is. Gives their answers. Fails with
/// 40001 (retry) when the schema has changed since `caller` was made.
pub async fn run(
    caller: &StatementContext,
    on: &On,
    programs: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    let Some(first) = programs.first() else {
        return Ok(Vec::new());
    };
    if let Some(command) = &caller.command {
        return Box::pin(within(caller.clone(), command.clone(), on, programs)).await;
    }
    let dispatcher = &caller.worker.dispatcher;
    let core = dispatcher.core_of(first.shard);
    let mut others = programs.iter().skip(1);
    if others.any(|program| dispatcher.core_of(program.shard) != core) {
        return Box::pin(alone(caller, on, programs)).await;
    }
    for tries in 1.. {
        match at_once(caller, core, on, programs).await {
            Err(failure) if failure.retry() && !caller.stale() => {}
            other => return other,
        }
        Counters::add(&caller.worker.node.counters.retries, 1);
        if tries >= UNLOCKED_TRIES {
            break;
        }
        Box::pin(pause(caller, tries)).await?;
    }
    Box::pin(alone(caller, on, programs)).await
}

/// Runs programs of which each may count without the others: those of one core do together. Gives what has come of
/// each.
pub async fn run_apart(
    caller: &StatementContext,
    on: &On,
    programs: &[PlacedOperation],
) -> Vec<Result<Box<[u8]>>> {
    let dispatcher = &caller.worker.dispatcher;
    let mut by_core: BTreeMap<CoreId, Vec<usize>> = BTreeMap::new();
    for (at, program) in programs.iter().enumerate() {
        let core = dispatcher.core_of(program.shard);
        by_core.entry(core).or_default().push(at);
    }
    let lanes = by_core.into_values().map(|places| async move {
        let own: Vec<PlacedOperation> = places.iter().map(|at| programs[*at].clone()).collect();
        let found: Vec<Result<Box<[u8]>>> = match run(caller, on, &own).await {
            Ok(answers) => answers.into_iter().map(Ok).collect(),
            Err(failure) => own.iter().map(|_| Err(failure.clone())).collect(),
        };
        places.into_iter().zip(found)
    });
    let lanes = futures::future::join_all(lanes).await;
    let mut found: Vec<_> = lanes.into_iter().flatten().collect();
    found.sort_unstable_by_key(|(at, _)| *at);
    found.into_iter().map(|(_, found)| found).collect()
}

/// Runs programs that only read. Outside of a transaction they lock nothing and read at one snapshot.
pub async fn look(
    caller: &StatementContext,
    on: &On,
    programs: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    if caller.command.is_some() {
        return run(caller, on, programs).await;
    }
    let (statement, _guard) = caller.snapshot();
    let dispatcher = &caller.worker.dispatcher;
    let look = |programs| {
        Op::Look(Run {
            collections: on.collections.clone(),
            operations: programs,
            is_lazy: on.is_lazy,
            is_batch: false,
        })
    };
    let core = |program: &PlacedOperation| dispatcher.core_of(program.shard);
    let first = programs.first().map(core);
    if programs.iter().all(|program| Some(core(program)) == first) {
        let Some(first) = first else {
            return Ok(Vec::new());
        };
        let reader = dispatcher
            .send(first, &statement, look(programs.to_vec()))
            .await;
        return caller.limits.guard(dispatcher.answers(reader)).await?;
    }
    let mut by_core: BTreeMap<CoreId, Vec<usize>> = BTreeMap::new();
    for (at, program) in programs.iter().enumerate() {
        by_core.entry(core(program)).or_default().push(at);
    }
    let mut lanes = Vec::with_capacity(by_core.len());
    for (core, places) in by_core {
        let own = places.iter().map(|at| programs[*at].clone()).collect();
        let reader = dispatcher.send(core, &statement, look(own)).await;
        lanes.push(async {
            let answers = dispatcher.answers(reader).await?;
            Ok(places.into_iter().zip(answers).collect())
        });
    }
    let lanes = caller.limits.guard(futures::future::try_join_all(lanes));
    Ok(in_order(lanes.await??))
}

fn in_order(lanes: Vec<Vec<(usize, Box<[u8]>)>>) -> Vec<Box<[u8]>> {
    let mut answers: Vec<(usize, Box<[u8]>)> = lanes.into_iter().flatten().collect();
    answers.sort_unstable_by_key(|(at, _)| *at);
    answers.into_iter().map(|(_, answer)| answer).collect()
}

async fn at_once(
    caller: &StatementContext,
    core: CoreId,
    on: &On,
    programs: &[PlacedOperation],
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
        operations: programs.to_vec(),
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

/// Runs programs as a transaction of their own. In a deadlock it gives way and begins again.
async fn alone(
    caller: &StatementContext,
    on: &On,
    programs: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    for tries in 1.. {
        let open = Transaction::new(&caller.worker, Isolation::ReadCommitted);
        let command = open.command(caller.patience);
        let _within = caller.locks.owner.within(open.id);
        let mut caller = caller.clone();
        caller.command = Some(command.clone());
        let failure = match within(caller.clone(), command, on, programs).await {
            Ok(answers) => {
                open.commit(&caller).await?;
                return Ok(answers);
            }
            Err(failure) => failure,
        };
        open.roll_back().await;
        if failure.code() != SqlState::DeadlockDetected {
            return Err(failure);
        }
        Counters::add(&caller.worker.node.counters.retries, 1);
        Box::pin(pause(&caller, tries)).await?;
    }
    Err(Failure::internal("programs were tried without end"))
}

/// Runs programs as a statement of a transaction, which keeps the locks of all their rows.
async fn within(
    mut caller: StatementContext,
    mut command: Command,
    on: &On,
    programs: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    for collection in &*on.collections {
        table::enter_planned(&caller, *collection).await?;
    }
    for tries in 1.. {
        caller.limits.check()?;
        match attempt(&caller, &command, on, programs).await {
            Err(failure) if failure.retry() => {
                try_again(&mut caller, &mut command, tries, failure).await?;
            }
            other => return other,
        }
    }
    Err(Failure::internal("programs were tried without end"))
}

async fn attempt(
    caller: &StatementContext,
    command: &Command,
    on: &On,
    programs: &[PlacedOperation],
) -> Result<Vec<Box<[u8]>>> {
    let dispatcher = &caller.worker.dispatcher;
    let statement = &caller.within_statement();
    // Those of one key are on one core, where they keep their order.
    let mut by_core: BTreeMap<CoreId, Vec<usize>> = BTreeMap::new();
    for (at, program) in programs.iter().enumerate() {
        command.open.write(program.shard);
        let core = dispatcher.core_of(program.shard);
        by_core.entry(core).or_default().push(at);
    }
    let lanes = by_core.into_iter().map(|(core, places)| async move {
        let op = Op::Run(Run {
            collections: on.collections.clone(),
            operations: places.iter().map(|at| programs[*at].clone()).collect(),
            is_lazy: on.is_lazy,
            is_batch: false,
        });
        let reader = dispatcher.send(core, statement, op).await;
        let answers = dispatcher.answers(reader).await?;
        Ok(places.into_iter().zip(answers).collect())
    });
    let lanes = core_parts::run(lanes, programs.len() <= IN_TURN_ROWS_MAX);
    let lanes: Vec<Vec<(usize, Box<[u8]>)>> = unless_deadlocked(caller, command, lanes).await?;
    Ok(in_order(lanes))
}
