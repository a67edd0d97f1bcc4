//! The transactions of a split. Each checks the stored stage under the directory's lock, so it can be repeated, and `done` and
//! `cancelled` exclude each other (G2, G7).

use std::sync::Arc;

use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::directory::{
    Entry, GROUPS_VERSION, GroupId, GroupNode, Head, Key, Placement, State,
};
use nodedb_transaction::catalog::split::{Request, Reservation, Split, Stage, TIMEOUT_SECONDS_MAX};
use nodedb_types::{DatabaseId, Failure, Result, SqlState};

use super::{groups, lock, put, remove};
use crate::attempt::Definition;
use crate::change::DdlContext;
use crate::database;
use crate::stop::Stop;

/// The numbers of voters that a new group can have.
const VOTERS: [usize; 3] = [1, 3, 5];

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

fn refused(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
}

/// Returns the values in ascending order. Fails with 22023 if one is repeated.
fn distinct<T: Ord>(mut all: Vec<T>, what: &str) -> Result<Vec<T>> {
    all.sort_unstable();
    if all.is_sorted_by(|one, next| one < next) {
        Ok(all)
    } else {
        Err(invalid(format!("a {what} is named twice")))
    }
}

/// Fails unless this group serves the database, and may give it away.
fn check_movable(catalog: &Snapshot, id: DatabaseId) -> Result<()> {
    let (directory, placement) = (catalog.directory(), catalog.directory().placement(id));
    let Some(database) = catalog.database_by_id(id) else {
        return Err(refused("a database of the split was dropped"));
    };
    let name = &database.name;
    if database.is_built_in() {
        Err(
            Failure::unsupported(format!("moving the database \"{name}\""))
                .with_detail("The built-in databases stay in group 0."),
        )
    } else if placement.group != directory.own_group() {
        let message = format!("database \"{name}\" is in group {}", placement.group);
        Err(refused(message).with_hint("Use --data-dir of a node of that group."))
    } else if matches!(placement.state, State::Open | State::Planned) {
        Ok(())
    } else {
        let message = format!("database \"{name}\" is not available at the moment");
        Err(Failure::new(SqlState::ObjectInUse, message))
    }
}

/// Gives the moving databases that still exist a new placement. `next` gets the present one.
async fn place(
    ddl: &DdlContext,
    catalog: &Snapshot,
    split: &Split,
    next: impl Fn(Placement) -> Placement,
) -> Result<()> {
    for id in split.moving() {
        if catalog.database_by_id(id).is_some() {
            let new = next(catalog.directory().placement(id));
            put(ddl, Entry::Placement(id, new)).await?;
        }
    }
    Ok(())
}

/// Locks the directory, and returns the catalog and the split `id` if that is at one of these stages.
async fn at(
    ddl: &DdlContext,
    id: u64,
    stages: &[Stage],
    stop: &mut Stop,
) -> Result<Option<(Arc<Snapshot>, Split)>> {
    let catalog = lock(ddl, stop).await?;
    let split = catalog.directory().split.clone();
    let split = split.filter(|own| own.id == id && stages.contains(&own.stage));
    Ok(split.map(|split| (catalog, split)))
}

/// Begins a split, and returns it. If the same split is under way, it returns that one.
pub async fn plan(ddl: &DdlContext, request: Request, stop: &mut Stop) -> Result<Split> {
    ddl.require_cluster_version(GROUPS_VERSION, "a split")?;
    let nodes = distinct(request.nodes, "node")?;
    if !VOTERS.contains(&nodes.len()) {
        return Err(invalid("a split needs one, three or five read replicas"));
    }
    if !(1..=TIMEOUT_SECONDS_MAX).contains(&request.timeout_seconds) {
        let message = format!("the timeout must be from 1 to {TIMEOUT_SECONDS_MAX} seconds");
        return Err(invalid(message));
    }
    let named = |name: &String| Ok(ddl.catalog().database_named(name)?.id.0);
    let databases = request.databases.iter().map(named).collect::<Result<_>>()?;
    let databases = distinct(databases, "database")?;
    if databases.is_empty() {
        return Err(invalid("a split needs a database"));
    }
    // A drop or a rename ends before this, or sees the plan.
    for &id in &databases {
        let definition = Definition::Database(DatabaseId(id));
        stop.unless(ddl.lock(definition)).await??;
    }
    let (node, catalog) = (&ddl.worker().node, lock(ddl, stop).await?);
    match &catalog.directory().split {
        Some(other) if other.stage.is_over() => {}
        Some(other) if other.nodes == nodes && other.databases == databases => {
            return Ok(other.clone());
        }
        Some(_) => {
            let message = format!("another split of group {} is under way", node.group());
            return Err(Failure::new(SqlState::ObjectInUse, message)
                .with_hint("The view ndb_groups shows its state."));
        }
        None => {}
    }
    let split = Split {
        id: node.clock.next().0,
        source: node.group(),
        generation: node.incarnation().1,
        group: None,
        nodes,
        databases,
        timeout_seconds: request.timeout_seconds,
        stage: Stage::Planned,
        discarded: Vec::new(),
        reason: None,
    };
    split
        .moving()
        .try_for_each(|id| check_movable(&catalog, id))?;
    node.check_replicas(&split.nodes, false)?;
    // Without a head, a restored copy would not know that these entries are not its own.
    if let (None, Some(cluster)) = (&catalog.directory().head, node.cluster()) {
        let head = Head {
            cluster: cluster.raft.cluster_id(),
            ..Head::default()
        };
        put(ddl, Entry::Head(head)).await?;
    }
    let state = State::Planned;
    place(ddl, &catalog, &split, |old| Placement { state, ..old }).await?;
    put(ddl, Entry::Split(split.clone())).await?;
    Ok(split)
}

fn reserved(catalog: &Snapshot, by: Reservation) -> Option<GroupId> {
    let mut all = catalog.directory().groups.values();
    Some(all.find(|own| own.reservation == Some(by))?.id)
}

/// Returns the group of a split, which group 0 adds at the first call.
pub async fn reserve(
    ddl: &DdlContext,
    by: Reservation,
    nodes: Vec<GroupNode>,
    stop: &mut Stop,
) -> Result<GroupId> {
    match reserved(&*lock(ddl, stop).await?, by) {
        Some(group) => Ok(group),
        None => groups::add_for(ddl, nodes, Some(by), stop).await,
    }
}

/// Removes the group of a cancelled split, if group 0 has added one.
pub async fn unreserve(ddl: &DdlContext, by: Reservation, stop: &mut Stop) -> Result<()> {
    match reserved(&*lock(ddl, stop).await?, by) {
        Some(group) => remove(ddl, Key::Group(group)).await,
        None => Ok(()),
    }
}

/// Stores the number of the new group.
pub async fn assign(ddl: &DdlContext, id: u64, group: GroupId, stop: &mut Stop) -> Result<()> {
    let Some((_, mut split)) = at(ddl, id, &[Stage::Planned], stop).await? else {
        return Ok(());
    };
    split.group = Some(group);
    put(ddl, Entry::Split(split)).await
}

/// Closes the databases. Their sessions and jobs go on until the tenure ends.
pub async fn cut(ddl: &DdlContext, id: u64, stop: &mut Stop) -> Result<()> {
    let Some((catalog, mut split)) = at(ddl, id, &[Stage::Planned], stop).await? else {
        return Ok(());
    };
    split
        .moving()
        .try_for_each(|id| check_movable(&catalog, id))?;
    let state = State::Closed;
    place(ddl, &catalog, &split, |old| Placement { state, ..old }).await?;
    split.stage = Stage::Cut;
    put(ddl, Entry::Split(split)).await
}

/// Gives the databases to the new group, unless the split was cancelled. Only a recovered source is still at `planned`.
pub async fn complete(ddl: &DdlContext, id: u64, stop: &mut Stop) -> Result<()> {
    let Some((catalog, mut split)) = at(ddl, id, &[Stage::Planned, Stage::Cut], stop).await? else {
        return Ok(());
    };
    let to = split.group.unwrap_or_default();
    let moved = |old: Placement| Placement {
        group: old.group.max(to),
        state: State::Closed,
    };
    place(ddl, &catalog, &split, moved).await?;
    (split.stage, split.discarded) = (Stage::Done, split.databases.clone());
    put(ddl, Entry::Split(split)).await
}

/// Opens the databases again, unless the split is done. Returns whether this has cancelled it.
pub async fn cancel(ddl: &DdlContext, id: u64, reason: String, stop: &mut Stop) -> Result<bool> {
    let undecided = [Stage::Planned, Stage::Cut];
    let Some((catalog, mut split)) = at(ddl, id, &undecided, stop).await? else {
        return Ok(false);
    };
    // A source that was recovered from older data may have learned from the directory that a database has left.
    let reopened = |old: Placement| match old.state {
        State::Planned | State::Closed if old.group == split.source => Placement {
            state: State::Open,
            ..old
        },
        _ => old,
    };
    place(ddl, &catalog, &split, reopened).await?;
    (split.stage, split.reason) = (Stage::Cancelling, Some(reason));
    put(ddl, Entry::Split(split)).await?;
    Ok(true)
}

/// Goes on without the new group, which an operator has removed after `done`. The databases that the directory has never
/// routed there are opened again, as after a cancellation. The others were dropped or have moved on.
pub async fn abandon(ddl: &DdlContext, id: u64, stop: &mut Stop) -> Result<()> {
    let Some((catalog, mut split)) = at(ddl, id, &[Stage::Done], stop).await? else {
        return Ok(());
    };
    split.stage = Stage::Deleting;
    for id in Vec::from_iter(split.moving()) {
        let old = catalog.directory().placement(id);
        let is_listed = catalog.database_by_id(id).is_some();
        if is_listed && old.state == State::Closed && Some(old.group) == split.group {
            let (group, state) = (split.source, State::Open);
            put(ddl, Entry::Placement(id, Placement { group, state })).await?;
            (split.stage, split.reason) = (
                Stage::Cancelling,
                Some("the new group was removed".to_owned()),
            );
        }
    }
    put(ddl, Entry::Split(split)).await
}

/// Makes the source's catalog that of the new group, which opens the moved databases and closes all others. The source must
/// have committed `done`. A founder's catalog is from before that. One from after it is a restored backup of the source.
pub async fn adopt(ddl: &DdlContext, id: u64, stop: &mut Stop) -> Result<()> {
    let (group, generation) = ddl.worker().node.incarnation();
    let found = at(ddl, id, &[Stage::Cut, Stage::Done], stop).await?;
    let Some((catalog, mut split)) = found.filter(|(_, own)| own.group == Some(group)) else {
        return Err(Failure::internal(
            "the catalog lacks the split of this group",
        ));
    };
    let directory = catalog.directory();
    // A restored catalog serves nothing before it has the present directory.
    let generation = if split.stage == Stage::Cut {
        generation
    } else {
        0
    };
    split.discarded.clear();
    for known in catalog.stored_databases() {
        let old = directory.placement(known.id);
        let new = if split.databases.contains(&known.id.0) {
            let state = State::Open;
            Placement { group, state }
        } else if old.state == State::Elsewhere {
            continue;
        } else {
            split.discarded.push(known.id.0);
            let state = if old.state.is_hidden() {
                State::Orphaned
            } else {
                State::Closed
            };
            Placement { state, ..old }
        };
        put(ddl, Entry::Placement(known.id, new)).await?;
    }
    // Only group 0 keeps the records of drops.
    for id in &directory.dropped {
        remove(ddl, Key::Dropped(*id)).await?;
    }
    let head = Head {
        group,
        generation,
        version: 0,
        ..directory.head.clone().unwrap_or_default()
    };
    put(ddl, Entry::Head(head)).await?;
    split.stage = Stage::Done;
    put(ddl, Entry::Split(split)).await
}

/// Stores the next stage after an outcome, if the split is at the stage `from`.
pub async fn advance(
    ddl: &DdlContext,
    id: u64,
    [from, to]: [Stage; 2],
    stop: &mut Stop,
) -> Result<()> {
    assert_eq!(from.outcome(), to.outcome(), "an outcome is final");
    let Some((_, mut split)) = at(ddl, id, &[from], stop).await? else {
        return Ok(());
    };
    split.stage = to;
    put(ddl, Entry::Split(split)).await
}

/// Deletes the contents of a database of the other side. `ddl` must use its catalog.
///
/// Unlike `DROP DATABASE`, it keeps the database's row and the roles' settings, and does not mind a subscription's slot on
/// another server. The other side goes on using these.
pub async fn discard(ddl: &DdlContext, stop: &mut Stop) -> Result<()> {
    let id = ddl.database();
    database::delete_objects_unchecked(ddl, stop).await?;
    database::forget_in_roles(ddl, false, stop).await?;
    let catalog = lock(ddl, stop).await?;
    if catalog.database_by_id(id).is_none() {
        return Ok(());
    }
    let old = catalog.directory().placement(id);
    if old.state.has_jobs() {
        return Err(Failure::internal("a split would delete an open database"));
    }
    let state = State::Elsewhere;
    put(ddl, Entry::Placement(id, Placement { state, ..old })).await
}
