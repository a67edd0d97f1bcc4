//! Limits the memory that the definitions of roles take (B2).
//!
//! An uncommitted definition is charged to its transaction, like rows that a statement holds. Committed definitions of all
//! databases share a limit, which is divided among their owners, unless a budget has `definition_bytes`. They also count against
//! the quota of their database. These limits are checked by the statement that adds definitions, never when the catalog is
//! loaded (N1). Statements of superusers are not limited, so a dump always loads.
//!
//! Old definitions that are still in memory have a limit of their own, so that dropping an object makes room at once. As a
//! last resort, no definition grows while the process is beyond its memory limit.
//!
//! A count visits all definitions. It leaves a credit of bytes that any owner may add without another count.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::process;
use nodedb_bridge::budget::share::{Claimant, allowance};
use nodedb_expr::user_type::Body;
use nodedb_planner::plan::Cost;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::{Snapshot, footprint};
use nodedb_transaction::transaction::StatementContext;
use nodedb_types::limits::{
    CATALOG_SHARE_OF_NODE, CONSTRAINTS_MAX, DEFINITION_BYTES_MAX, DEFINITION_BYTES_MIN,
    DEFINITION_COPIES,
};
use nodedb_types::role_budget::Limit;
use nodedb_types::{Failure, Result, RoleId, SqlState};

use super::change::DdlContext;

const HINT: &str = "Drop objects that are not needed, raise definition_bytes, or start the server with more --memory.";
const OLD_HINT: &str = "End the transactions and sessions that have been open for long.";
const FULL_HINT: &str = "Drop objects that are not needed, or start the server with more --memory.";
/// The old definitions of an owner may take this multiple of its limit for current ones.
const OLD_FACTOR: usize = 2;
/// All definitions are counted again at the latest when this fraction of the limit was added.
const RECOUNT_SHARE: usize = 64;
/// A definition may grow by so many bytes in a database that is full. `TRUNCATE` adds an id to it.
const FREE_GROWTH_BYTES: usize = 64;

/// Returns how many more objects of one kind the owner `own` may have, given its fair share of `capacity`. `owners` yields
/// the owner of each existing object.
pub(super) fn room<T: Into<Option<RoleId>>>(
    ddl: &DdlContext,
    capacity: usize,
    owners: impl Iterator<Item = T>,
    own: T,
) -> usize {
    let catalog = ddl.catalog();
    let payer = |owner: T| owner.into().map(|id| catalog.claimant(id));
    let own = payer(own);
    let (total, held) = owners.fold((0, 0), |(total, held), owner| {
        (total + 1, held + usize::from(payer(owner) == own))
    });
    allowance(ddl.context.deadline.claimant(), capacity, total, held)
}

/// Charges the transaction for the memory of the catalog definitions that it has created since the last call. Fails with
/// 53200 if that exceeds the memory limit.
pub(super) fn charge_pending(ddl: &DdlContext) -> Result<()> {
    if ddl.context.deadline.claimant() == Claimant::Superuser {
        return Ok(());
    }
    let footprints = &ddl.worker().node.footprints;
    let catalog = LazyCell::new(|| ddl.command.transaction.catalog());
    let bytes = |change: &Change| footprints.with_cores(&catalog, change);
    (ddl.command.transaction.schema).charge(|| ddl.context.account(), bytes)
}

/// Checks that the definitions that a DDL statement has added or changed fit the catalog's memory limits. Call it at
/// the end of the statement. `before` is the catalog at its start. `is_loading` is true while a superuser loads a dump,
/// and turns off the size limit for single definitions.
pub fn check_statement<'a>(
    ddl: &'a DdlContext,
    before: &'a Arc<Snapshot>,
    is_loading: bool,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let (transaction, number) = (
            &ddl.command.transaction,
            ddl.command.transaction_ref.command,
        );
        let changes = transaction.schema.since(number);
        changes.iter().try_for_each(check_constraints)?;
        if !is_loading {
            changes
                .iter()
                .try_for_each(|change| check_size(ddl, before, change))?;
        }
        if ddl.context.deadline.claimant() == Claimant::Superuser {
            // It may have given definitions to other roles.
            ddl.worker().node.footprints.set_credit(0);
            return Ok(());
        }
        charge_pending(ddl)?;
        check(
            &ddl.context,
            before.clone(),
            transaction.catalog(),
            &changes,
        )
        .await
    })
}

/// Fails with 54000 if a definition has more constraints than OIDs for them.
fn check_constraints(change: &Change) -> Result<()> {
    let count = match change {
        Change::MakeCollection(new) | Change::ChangeCollection(new) => new
            .checks
            .len()
            .max(new.references.len())
            .max(new.policies.all.len()),
        Change::PutObject(new) => match new.as_type().map(|own| &own.body) {
            Some(Body::Domain(domain)) => domain.checks.len(),
            _ => 0,
        },
        _ => 0,
    };
    if count <= CONSTRAINTS_MAX {
        return Ok(());
    }
    let message = format!(
        "a definition can have at most {CONSTRAINTS_MAX} checks, foreign keys and policies of each kind"
    );
    Err(Failure::new(SqlState::ProgramLimitExceeded, message))
}

/// Fails with 54000 if a change makes a definition that leaves no room in its row for a dump and a load (C1). A load may
/// have made it that large, so it may keep the size that it has in `before`.
fn check_size(ddl: &DdlContext, before: &Snapshot, change: &Change) -> Result<()> {
    let most = DEFINITION_BYTES_MIN + DEFINITION_COPIES * DEFINITION_BYTES_MAX;
    let footprints = &ddl.worker().node.footprints;
    if footprints.of_change(change)? <= most {
        return Ok(());
    }
    let dumped = |change: &Change| footprints.of_change(&footprint::as_dumped(change));
    if let Some(old) = footprint::replaced(before, change)
        && dumped(change)? <= dumped(&old)?
    {
        return Ok(());
    }
    let message = format!("the definition is larger than {DEFINITION_BYTES_MAX} bytes");
    Err(Failure::new(SqlState::ProgramLimitExceeded, message))
}

/// Fails with 53100 if the definitions of `after` have grown by more than the quota of their database has room for.
async fn check_database(
    context: &StatementContext,
    [before, after]: [Arc<Snapshot>; 2],
    changes: usize,
) -> Result<()> {
    let (worker, footprints) = (&context.worker, context.worker.node.footprints.clone());
    let growth = move || {
        let now = footprints.of_database(&after)?;
        Ok(now.saturating_sub(footprints.of_database(&before)?))
    };
    let bytes = context.computer().run(Cost::Unknown, growth).await?;
    if bytes <= changes * FREE_GROWTH_BYTES {
        return Ok(());
    }
    let statement = worker.statement_for(context.deadline.claimant(), worker.node.clock.now());
    worker
        .dispatcher
        .admit_definitions(&statement, bytes as u64)
        .await
}

/// Fails with 54000 if `changes` grow an owner's definitions beyond that owner's limit, and as [`check_database`] and
/// [`check_old`] do. Fails with 53200 if they grow while the process is beyond its memory limit.
/// `before` and `after` are the catalog without and with the changes.
pub(super) async fn check(
    context: &StatementContext,
    before: Arc<Snapshot>,
    after: Arc<Snapshot>,
    changes: &[Change],
) -> Result<()> {
    let owners = changes.iter();
    let owners: BTreeSet<_> = (owners.filter_map(|new| footprint::payer(&after, new))).collect();
    if owners.is_empty() || context.deadline.claimant() == Claimant::Superuser {
        return Ok(());
    }
    let node = &context.worker.node;
    if context.worker.dispatcher.quota().is_set() {
        check_database(context, [before.clone(), after.clone()], changes.len()).await?;
    }
    let has_budget = owners.iter().any(|own| budget(&after, *own).is_some());
    let (is_full, free_bytes) = (process::is_exceeded(), changes.len() * FREE_GROWTH_BYTES);
    let added = changes
        .iter()
        .map(|new| node.footprints.with_cores(&after, new));
    if (node.footprints).spend_credit(added.sum::<Result<usize>>()?) && !has_budget && !is_full {
        return Ok(());
    }
    let (footprints, mut others) = (node.footprints.clone(), node.catalogs.snapshots());
    others.retain(|other| other.database_id() != after.database_id());
    let capacity = node.memory.limit() / CATALOG_SHARE_OF_NODE;
    let check = move || {
        let with = |own: &Arc<Snapshot>| [&others[..], std::slice::from_ref(own)].concat();
        let now = footprints.by_payer(&with(&after))?;
        let old = footprints.old_by_payer(&with(&after));
        let (total, least) = shares(&after, &now, capacity);
        let (old_total, old_least) = shares(&after, &old, OLD_FACTOR * capacity);
        footprints.set_credit(least.min(old_least).min(capacity / RECOUNT_SHARE));
        for &owner in &owners {
            check_old(&after, owner, bytes_of(&old, owner), old_total, capacity)?;
            let (own, most) = (bytes_of(&now, owner), budget(&after, owner));
            let is_beyond = most.map_or_else(
                || allowance(Claimant::Role(owner), capacity, total, own) == 0,
                |most| own > most,
            );
            if !is_beyond && !is_full {
                continue;
            }
            let growth = own.saturating_sub(bytes_of(&footprints.by_payer(&with(&before))?, owner));
            if is_full && growth > free_bytes {
                let message = "out of memory: the server has reached its limit";
                return Err(Failure::new(SqlState::OutOfMemory, message).with_hint(FULL_HINT));
            }
            if is_beyond && growth > 0 {
                let limit = most.map_or_else(
                    || format!("its share of {capacity} bytes"),
                    |most| format!("its budget of {most} bytes"),
                );
                return Err(exceeded(&after, owner, own, &limit));
            }
        }
        Ok(())
    };
    context.computer().run(Cost::Unknown, check).await
}

/// Returns the `definition_bytes` that a budget sets for `payer`.
fn budget(catalog: &Snapshot, payer: RoleId) -> Option<usize> {
    let role = catalog.budget_of(payer)?;
    Some(role.budget.set_value(Limit::DefinitionBytes)? as usize)
}

fn bytes_of(all: &BTreeMap<RoleId, usize>, owner: RoleId) -> usize {
    all.get(&owner).copied().unwrap_or(0)
}

/// Returns the bytes that the owners without a budget hold of `capacity`, and the bytes that each of them may still add. What a
/// budget has granted does not shrink the shares of the others.
fn shares(catalog: &Snapshot, held: &BTreeMap<RoleId, usize>, capacity: usize) -> (usize, usize) {
    let sharing = || {
        held.iter()
            .filter(|(payer, _)| budget(catalog, **payer).is_none())
    };
    let total: usize = sharing().map(|(_, own)| own).sum();
    let largest = sharing().max_by_key(|(_, own)| **own);
    let least = largest.map_or(capacity, |(owner, own)| {
        allowance(Claimant::Role(*owner), capacity, total, *own)
    });
    (total, least)
}

/// Fails with 53200 if the old definitions of `owner` exceed their limit. They take `own` bytes, and those of all owners
/// without a budget take `total`. `capacity` is the limit of all current definitions.
fn check_old(
    catalog: &Snapshot,
    owner: RoleId,
    own: usize,
    total: usize,
    capacity: usize,
) -> Result<()> {
    let claimant = Claimant::Role(owner);
    let has_room = match budget(catalog, owner) {
        Some(most) => own / OLD_FACTOR <= most.max(allowance(claimant, capacity, 0, 0)),
        None => allowance(claimant, OLD_FACTOR * capacity, total, own) > 0,
    };
    if has_room {
        return Ok(());
    }
    let role = catalog.role_by_id(owner);
    let name = role.as_ref().map_or("", |role| &role.name);
    let message = format!("the old definitions of role \"{name}\" take too much memory");
    Err(Failure::new(SqlState::OutOfMemory, message)
        .with_detail(format!(
            "Definitions of {own} bytes were changed or dropped, but are still in use."
        ))
        .with_hint(OLD_HINT))
}

fn exceeded(catalog: &Snapshot, owner: RoleId, bytes: usize, limit: &str) -> Failure {
    let role = catalog.role_by_id(owner);
    let name = role.as_ref().map_or("", |role| &role.name);
    let message = format!("the definitions of role \"{name}\" take too much memory");
    Failure::new(SqlState::ProgramLimitExceeded, message)
        .with_detail(format!(
            "They would take {bytes} bytes, which is more than {limit}."
        ))
        .with_hint(HINT)
}

/// Whether a failure is one of the errors for catalog definitions that find no memory.
pub fn is_exceeded(failure: &Failure) -> bool {
    matches!(failure.hint(), Some(HINT | OLD_HINT | FULL_HINT))
}
