//! Locks on ranges of keys, as statements take them. A transaction holds them until it ends, or rolls the statement back.

use nodedb_bridge::budget::account::Charge;
use nodedb_types::Result;

use super::table::with_lock_timeout;
use crate::node::locks::range::{Held, Keys};
use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::{Command, StatementContext};

/// The ranges that are locked before the other sessions of the worker get a turn.
const RANGES_PER_TURN: usize = 512;

/// Locks `ranges` for the transaction of `command`, and waits for other holders. Pass them in ascending order, so that two
/// statements cannot deadlock. Fails with 55P03 after the lock timeout, and with 40P01 in a deadlock.
pub async fn lock(context: &StatementContext, command: &Command, ranges: Vec<Keys>) -> Result<()> {
    let (worker, transaction) = (&context.worker, &command.transaction);
    let memory = Charge::new(context.account());
    let mut held = Held::new(&worker.node.ranges, transaction.id, memory);
    for (at, mut keys) in ranges.into_iter().enumerate() {
        if at % RANGES_PER_TURN == RANGES_PER_TURN - 1 {
            context.deadline.check()?;
            context.deadline.yield_now().await?;
        }
        if held.try_add(&mut keys)?.is_none() && keys.is_empty() {
            continue;
        }
        let acquired = with_lock_timeout(context, async {
            while !keys.is_empty() {
                match held.try_add(&mut keys)? {
                    // The holder ends the wait by dropping the sender.
                    Some(released) => released.await.unwrap_or(()),
                    None => context.deadline.yield_now().await?,
                }
            }
            Ok(())
        });
        Box::pin(unless_deadlocked(context, command, acquired)).await?;
    }
    transaction
        .held
        .keep_ranges(transaction.last_command(), held);
    Ok(())
}
