//! Decides whether a write runs in a transaction. The decision is a pure function of [`Properties`].

use nodedb_planner::plan::{Command, WritePlan, WriteSource};
use nodedb_sql::statement::transaction::Isolation;

use super::pipeline;
use crate::transaction::StatementContext;

/// The way that a write takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Path {
    /// Through the pipeline, in the session's open transaction.
    OpenTransaction,
    /// Through the pipeline, in a transaction for this statement.
    OwnTransaction(Reason),
    /// Straight to the cores: as one request if one core has all rows, and otherwise with two-phase commit.
    Direct,
}

/// Why a statement needs a transaction of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reason {
    /// It has constraints, triggers or other stages that write or check several tables.
    Pipeline,
    /// Its budget counts the rows that it replaces, which only a transaction does.
    CountsOldRows,
    /// It has called `setval` or notifies. After a conflict, the direct path would plan again and repeat the call.
    SideEffects,
    /// It is a conditional upsert that must wait for row locks.
    RowLocks,
    /// Its lock waits have a time limit, or end the holder of the lock.
    TimedWaits,
    /// It needs a read set.
    Serializable,
}

/// What the path depends on.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Properties {
    is_in_transaction: bool,
    needs_pipeline: bool,
    /// It writes one row, whose key is known.
    is_one_row: bool,
    /// It is an `INSERT` without `ON CONFLICT`.
    only_inserts: bool,
    is_conditional_upsert: bool,
    has_returning: bool,
    /// A budget limits the bytes that the session writes.
    is_metered: bool,
    /// It is metered, and its table has a `fulltext` or `gin` index.
    is_inverted: bool,
    has_side_effects: bool,
    has_timed_waits: bool,
    is_serializable: bool,
}

impl Properties {
    pub(super) fn of(context: &StatementContext, plan: &WritePlan) -> Properties {
        let is_metered = context.deadline.write_meter().is_some();
        let (calls, waits) = (context.sequences.as_ref(), context.lock_timeouts);
        Properties {
            is_in_transaction: context.command.is_some(),
            needs_pipeline: pipeline::is_needed(plan),
            is_one_row: matches!(&plan.source, WriteSource::Keyed(rows) if rows.len() == 1),
            only_inserts: plan.command == Command::Insert && !plan.takes_conflicts(),
            is_conditional_upsert: plan.is_conditional_upsert,
            has_returning: plan.returning.is_some(),
            is_metered,
            is_inverted: is_metered
                && context
                    .worker
                    .dispatcher
                    .quota()
                    .is_inverted(plan.collection.id),
            has_side_effects: calls.is_some_and(|own| own.has_set() || own.notifications.is_open()),
            has_timed_waits: waits.lock_timeout_ns.is_some() || waits.preempts,
            is_serializable: context.isolation == Isolation::Serializable,
        }
    }
}

/// Returns the path of a write. Of several reasons for a transaction, it names the first.
pub(super) fn choose(properties: Properties) -> Path {
    if properties.is_in_transaction {
        return Path::OpenTransaction;
    }
    let may_replace_many = !properties.is_one_row && !properties.only_inserts;
    // Only the core that owns a row can wait for its lock, and one plain row goes straight to that core.
    let is_for_one_core = properties.is_one_row && !properties.has_returning;
    let reasons = [
        (properties.needs_pipeline, Reason::Pipeline),
        (
            properties.is_metered && (may_replace_many || properties.is_inverted),
            Reason::CountsOldRows,
        ),
        (properties.has_side_effects, Reason::SideEffects),
        (
            properties.is_conditional_upsert && !is_for_one_core,
            Reason::RowLocks,
        ),
        (properties.has_timed_waits, Reason::TimedWaits),
        (properties.is_serializable, Reason::Serializable),
    ];
    let first = reasons.into_iter().find(|(applies, _)| *applies);
    first.map_or(Path::Direct, |(_, reason)| Path::OwnTransaction(reason))
}

#[cfg(test)]
mod tests {
    use super::Path::{Direct, OpenTransaction, OwnTransaction};
    use super::Reason::*;
    use super::*;

    /// The properties in which only the named ones are true.
    macro_rules! properties {
        ($($name:ident)*) => {
            Properties { $($name: true,)* ..Properties::default() }
        };
    }

    #[test]
    fn each_write_takes_the_cheapest_path_that_is_correct() {
        for (properties, path) in [
            (properties!(), Direct),
            (properties!(is_one_row has_returning), Direct),
            (properties!(is_in_transaction), OpenTransaction),
            (
                properties!(is_in_transaction needs_pipeline),
                OpenTransaction,
            ),
            (
                properties!(needs_pipeline is_one_row),
                OwnTransaction(Pipeline),
            ),
            (properties!(is_metered), OwnTransaction(CountsOldRows)),
            (properties!(is_metered is_one_row), Direct),
            (properties!(is_metered only_inserts), Direct),
            (
                properties!(is_metered is_one_row is_inverted),
                OwnTransaction(CountsOldRows),
            ),
            (
                properties!(has_side_effects is_one_row),
                OwnTransaction(SideEffects),
            ),
            (properties!(is_conditional_upsert), OwnTransaction(RowLocks)),
            (properties!(is_conditional_upsert is_one_row), Direct),
            (
                properties!(is_conditional_upsert is_one_row has_returning),
                OwnTransaction(RowLocks),
            ),
            (properties!(has_timed_waits), OwnTransaction(TimedWaits)),
            (properties!(is_serializable), OwnTransaction(Serializable)),
            (
                properties!(is_serializable needs_pipeline),
                OwnTransaction(Pipeline),
            ),
        ] {
            assert_eq!(choose(properties), path, "{properties:?}");
        }
    }
}
