//! Drops objects with `RESTRICT` or `CASCADE`: the one walk over the dependency graph.
//!
//! An object is locked before its dependents are looked up, and a statement that creates a dependent locks what it
//! requires. So no dependent appears between the lookup and the commit. A dependent can still be renamed or redefined
//! until it is locked itself, so the lookup is repeated after that.

use std::collections::BTreeSet;

use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};

use super::change::{self, DdlContext};
use super::stop::Stop;
use super::table::{columns, embedding};
use super::{comment, namespace, object, sequence, trigger};
use crate::catalog::Snapshot;
use crate::catalog::dependency::{Address, Edge, Part, closure, edges_to};

/// Dependents that a message lists, as in PostgreSQL.
const LISTED_MAX: usize = 100;

/// Drops `targets`, which may depend on each other. Those that no longer exist are skipped. The caller has checked the
/// role's right to drop them.
///
/// Other dependents are dropped too if `cascade`, and the returned notices name them. Otherwise it fails with 2BP01.
pub async fn drop_all(
    ddl: &DdlContext,
    targets: &[Address],
    cascade: bool,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let all = lock_all(ddl, || with_partitions(&ddl.catalog(), targets), stop).await?;
    let catalog = ddl.catalog();
    let edges = all.iter().flat_map(|target| edges_to(&catalog, target));
    let edges = closure(&catalog, edges.collect(), &all);
    let mut notices = report(&catalog, targets, &edges, cascade)?;
    // A policy of an earlier release can name a relation in a string without an edge.
    let broken = ddl.broken_policies();
    for target in targets {
        remove(ddl, target, &all, stop).await?;
    }
    notices.extend(ddl.revalidate_policies(&broken, cascade, stop).await?);
    Ok(notices)
}

/// Partitions go with their table, also without `CASCADE`.
fn with_partitions(catalog: &Snapshot, targets: &[Address]) -> Vec<Address> {
    let tables = targets.iter().filter_map(|target| match target {
        Address::Table(name) => catalog.collection(name),
        _ => None,
    });
    let partitions = tables.flat_map(|table| catalog.descendants(table));
    targets
        .iter()
        .cloned()
        .chain(partitions.map(|own| Address::Table(own.name.clone())))
        .collect()
}

/// The same for the `dependents` of a column or a constraint, which the caller drops itself.
pub(super) async fn drop_dependents(
    ddl: &DdlContext,
    required: &Address,
    dependents: impl Fn() -> Vec<Address>,
    cascade: bool,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let dependents = match cascade {
        true => lock_all(ddl, dependents, stop).await?,
        false => dependents(),
    };
    let edges = dependents.iter().map(|dependent| Edge {
        dependent: dependent.clone(),
        required: required.clone(),
    });
    let edges = closure(&ddl.catalog(), edges.collect(), &[]);
    let notices = report(
        &ddl.catalog(),
        std::slice::from_ref(required),
        &edges,
        cascade,
    )?;
    for dependent in &dependents {
        remove(ddl, dependent, &[], stop).await?;
    }
    Ok(notices)
}

/// The notice about what goes with `targets`, or the error without `cascade`.
fn report(
    catalog: &Snapshot,
    targets: &[Address],
    edges: &[Edge],
    cascade: bool,
) -> Result<Vec<Failure>> {
    let named = |address: &Address| address.describe(catalog);
    let listed = |line: &dyn Fn(&Edge) -> String| {
        let mut lines: Vec<String> = edges.iter().take(LISTED_MAX).map(line).collect();
        if edges.len() > LISTED_MAX {
            lines.push(format!("and {} other objects", edges.len() - LISTED_MAX));
        }
        lines.join("\n")
    };
    if edges.is_empty() {
        return Ok(Vec::new());
    }
    if !cascade {
        let message = match targets {
            [one] => format!(
                "cannot drop {} because other objects depend on it",
                named(one)
            ),
            _ => "cannot drop desired object(s) because other objects depend on them".to_owned(),
        };
        return Err(Failure::new(SqlState::DependentObjectsStillExist, message)
            .with_detail(listed(&|e| {
                format!("{} depends on {}", named(&e.dependent), named(&e.required))
            }))
            .with_hint("Use DROP ... CASCADE to drop the dependent objects too."));
    }
    let lines = listed(&|edge| format!("drop cascades to {}", named(&edge.dependent)));
    let notice = |message| Failure::new(SqlState::SuccessfulCompletion, message);
    Ok(vec![match edges.len() {
        1 => notice(lines),
        count => notice(format!("drop cascades to {count} other objects")).with_detail(lines),
    }])
}

/// Locks the objects that `find` returns, until it returns only locked ones.
pub(super) async fn lock_all(
    ddl: &DdlContext,
    find: impl Fn() -> Vec<Address>,
    stop: &mut Stop,
) -> Result<Vec<Address>> {
    let mut locked = BTreeSet::new();
    loop {
        let (found, count) = (find(), locked.len());
        for address in &found {
            if locked.insert(address.clone()) {
                lock(ddl, address, stop).await?;
            }
        }
        if locked.len() == count {
            return Ok(found);
        }
    }
}

/// Keeps others from changing an object or creating a dependent of it. One that does not exist is skipped.
async fn lock(ddl: &DdlContext, address: &Address, stop: &mut Stop) -> Result<()> {
    let locked = match address {
        Address::Schema(name) => namespace::lock(ddl, name, stop).await.map(drop),
        Address::Table(name) => change::lock_to_drop(ddl, name, stop).await.map(drop),
        Address::Sequence(name) => sequence::lock_named(ddl, name, stop).await.map(drop),
        Address::Object(kind, name) => object::lock(ddl, *kind, name, stop).await.map(drop),
        Address::Part(
            table,
            Part::Column | Part::Constraint | Part::Embedding | Part::Index | Part::Policy,
            _,
        ) => ddl.table(table, |_| Ok(()), stop).await.map(drop),
        // Writers of the table are not blocked.
        Address::Part(table, Part::Default, _) => {
            comment::held(ddl, table, "table", stop).await.map(drop)
        }
        Address::OfType(name, ..) => object::user_type::lock(ddl, name, stop).await.map(drop),
        Address::Part(table, Part::Trigger, _) => trigger::lock_dependent(ddl, table, stop).await,
        Address::Part(_, Part::Stream, _) => Ok(()),
    };
    match locked {
        Err(failure) if failure.code() == SqlState::UndefinedTable => Ok(()),
        locked => locked,
    }
}

/// Deletes a locked object after its dependents. Parts of the tables among `targets` are left to go with those.
async fn remove(
    ddl: &DdlContext,
    address: &Address,
    targets: &[Address],
    stop: &mut Stop,
) -> Result<()> {
    let goes_with_table = |d: &Address| matches!(d, Address::Part(..)) && d.is_within(targets);
    let (mut stack, mut expanded) = (vec![address.clone()], BTreeSet::new());
    while let Some(address) = stack.pop() {
        if !expanded.insert(address.clone()) {
            Box::pin(delete(ddl, &address, stop)).await?;
            continue;
        }
        let dependents = || {
            let edges = edges_to(&ddl.catalog(), &address).into_iter();
            edges
                .map(|edge| edge.dependent)
                .filter(|d| !goes_with_table(d))
                .collect()
        };
        let dependents = lock_all(ddl, dependents, stop).await?;
        stack.push(address);
        stack.extend(dependents.into_iter().rev());
    }
    Ok(())
}

/// Deletes a locked object, unless it is gone already.
pub(super) async fn delete(ddl: &DdlContext, address: &Address, stop: &mut Stop) -> Result<()> {
    match address {
        Address::Schema(name) => namespace::delete(ddl, name).await,
        Address::Table(name) => change::delete_table(ddl, name).await,
        Address::Sequence(name) => sequence::delete(ddl, name).await,
        Address::Object(kind, name) => object::delete(ddl, *kind, name).await,
        Address::OfType(of, part, name) => {
            object::user_type::delete_part(ddl, of, *part, name).await
        }
        Address::Part(table, Part::Trigger, name) => {
            trigger::delete_dependent(ddl, table, name, stop).await
        }
        Address::Part(table, part, name) => delete_part(ddl, table, *part, name, stop).await,
    }
}

async fn delete_part(
    ddl: &DdlContext,
    table: &RelationName,
    part: Part,
    name: &str,
    stop: &mut Stop,
) -> Result<()> {
    let Some(found) = ddl.catalog().collection(table).cloned() else {
        return Ok(());
    };
    match part {
        Part::Column => columns::drop(ddl, &found, name, true, true, stop)
            .await
            .map(drop),
        Part::Embedding => embedding::remove(ddl, &found, name, true).await.map(drop),
        Part::Default => sequence::delete_default(ddl, found.id, name).await,
        Part::Constraint => {
            let mut changed = Collection::clone(&found);
            changed.references.retain(|key| key.name != name);
            changed.checks.retain(|check| check.name != name);
            ddl.replace(changed).await
        }
        // Boxed, because an index has dependents of its own.
        Part::Index => Box::pin(change::drop_index(
            ddl,
            &table.beside(name),
            true,
            true,
            stop,
        ))
        .await
        .map(drop),
        Part::Policy => {
            let mut changed = Collection::clone(&found);
            changed.policies.all.retain(|policy| policy.name != name);
            ddl.replace(changed).await
        }
        // It leaves the catalog with its table. Its row is deleted by the next startup, because streams are
        // created and dropped outside of transactions.
        Part::Stream => Ok(()),
        Part::Trigger => Err(Failure::internal("a trigger may belong to a view")),
    }
}
