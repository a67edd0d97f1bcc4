//! Drops objects with `RESTRICT` or `CASCADE`: the one walk over the dependency graph.
//!
//! An object is locked before its dependents are looked up, and a statement that creates a dependent locks what it
//! requires. So no dependent appears between the lookup and the commit.

use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};

use super::change::{self, DdlContext};
use super::stop::Stop;
use super::table::columns;
use super::{comment, namespace, object, sequence};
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
    for target in targets {
        lock(ddl, target, stop).await?;
    }
    let catalog = ddl.catalog();
    let edges = targets.iter().flat_map(|target| edges_to(&catalog, target));
    let edges = closure(&catalog, edges.collect(), targets);
    let mut notices = report(targets, &edges, cascade)?;
    // A policy can also name a relation in a string, which is no edge.
    let broken = ddl.broken_policies();
    for target in targets {
        remove(ddl, target, targets, stop).await?;
    }
    notices.extend(ddl.revalidate_policies(&broken, cascade, stop).await?);
    Ok(notices)
}

/// The same for the `dependents` of a column or a constraint, which the caller drops itself.
pub(super) async fn drop_dependents(
    ddl: &DdlContext,
    required: &Address,
    dependents: Vec<Address>,
    cascade: bool,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let edges = dependents.iter().map(|dependent| Edge {
        dependent: dependent.clone(),
        required: required.clone(),
    });
    let edges = closure(&ddl.catalog(), edges.collect(), &[]);
    let notices = report(std::slice::from_ref(required), &edges, cascade)?;
    for dependent in &dependents {
        remove(ddl, dependent, &[], stop).await?;
    }
    Ok(notices)
}

/// The notice about what goes with `targets`, or the error without `cascade`.
fn report(targets: &[Address], edges: &[Edge], cascade: bool) -> Result<Vec<Failure>> {
    let listed = |line: fn(&Edge) -> String| {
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
            [one] => format!("cannot drop {one} because other objects depend on it"),
            _ => "cannot drop desired object(s) because other objects depend on them".to_owned(),
        };
        return Err(Failure::new(SqlState::DependentObjectsStillExist, message)
            .with_detail(listed(|e| {
                format!("{} depends on {}", e.dependent, e.required)
            }))
            .with_hint("Use DROP ... CASCADE to drop the dependent objects too."));
    }
    let lines = listed(|edge| format!("drop cascades to {}", edge.dependent));
    let notice = |message| Failure::new(SqlState::SuccessfulCompletion, message);
    Ok(vec![match edges.len() {
        1 => notice(lines),
        count => notice(format!("drop cascades to {count} other objects")).with_detail(lines),
    }])
}

/// Keeps others from changing an object or creating a dependent of it. False if it does not exist.
async fn lock(ddl: &DdlContext, address: &Address, stop: &mut Stop) -> Result<bool> {
    match address {
        Address::Schema(name) => namespace::lock(ddl, name, stop).await,
        Address::Table(name) => change::lock_to_drop(ddl, name, stop).await,
        Address::Sequence(name) => sequence::lock_named(ddl, name).await,
        Address::Object(kind, name) => Ok(object::lock(ddl, *kind, name, stop).await?.is_some()),
        // Each is locked with its table when it is deleted.
        Address::Part(table, ..) => Ok(ddl.catalog().collection(table).is_some()),
    }
}

/// Deletes an object after its dependents. Parts of the tables among `targets` are left to go with those.
async fn remove(
    ddl: &DdlContext,
    address: &Address,
    targets: &[Address],
    stop: &mut Stop,
) -> Result<()> {
    // Each address is on the stack twice: to find its dependents, and after them to be deleted.
    let mut stack = vec![(address.clone(), false)];
    while let Some((address, is_free)) = stack.pop() {
        if is_free {
            Box::pin(delete(ddl, &address, stop)).await?;
        } else if lock(ddl, &address, stop).await? {
            let edges = edges_to(&ddl.catalog(), &address);
            stack.push((address, true));
            let dependents = edges.into_iter().rev().map(|edge| edge.dependent);
            let goes_with_table =
                |d: &Address| matches!(d, Address::Part(..)) && d.is_within(targets);
            stack.extend(
                dependents
                    .filter(|d| !goes_with_table(d))
                    .map(|d| (d, false)),
            );
        }
    }
    Ok(())
}

async fn delete(ddl: &DdlContext, address: &Address, stop: &mut Stop) -> Result<()> {
    match address {
        Address::Schema(name) => namespace::delete(ddl, name).await,
        Address::Table(name) => change::delete_table(ddl, name).await,
        Address::Sequence(name) => sequence::delete(ddl, name).await,
        Address::Object(kind, name) => object::delete(ddl, *kind, name).await,
        Address::Part(table, part, name) => delete_part(ddl, table, *part, name, stop).await,
    }
}

/// Deletes a part of a table, whose own dependents are gone or go with it.
pub(super) async fn delete_part(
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
        Part::Default => sequence::delete_default(ddl, found.id, name).await,
        Part::Constraint => {
            let locked = match ddl.table(table, |_| Ok(()), stop).await {
                Err(failure) if failure.code() == SqlState::UndefinedTable => return Ok(()),
                locked => locked?,
            };
            let mut changed = Collection::clone(&locked);
            changed.references.retain(|key| key.name != name);
            ddl.replace(changed).await
        }
        Part::Policy => {
            let locked = comment::held(ddl, table, "table", stop).await?;
            let mut changed = Collection::clone(&locked);
            changed.policies.all.retain(|policy| policy.name != name);
            ddl.replace(changed).await
        }
        // It leaves the catalog with its table. Its row is deleted by the next startup, because streams are
        // created and dropped outside of transactions.
        Part::Stream => Ok(()),
    }
}
