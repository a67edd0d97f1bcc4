//! `CREATE`, `DROP` and `ALTER DATABASE … RENAME` for a database of another group.
//!
//! The statement is a transaction of group 0, which holds the database (`node::groups::versions`). The other group does its
//! part first, and stores a state in which it serves no clients there. The next version of the directory without the hold
//! makes it finish or undo that part (G7):
//!
//! | stored state | the version lists the database | it has a record of the drop | it has neither |
//! |---|---|---|---|
//! | `Creating` | open | delete | delete |
//! | `Vacated` | open | delete | keep the data, and serve nothing |

use std::sync::Arc;

use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::directory::{Entry, GroupId, Key, Placement, State};
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::node::groups::messages::{Removal, Row};
use nodedb_transaction::node::groups::versions::Held;
use nodedb_transaction::node::groups::{Message, no_answer, unknown};
use nodedb_types::database::Database;
use nodedb_types::{DatabaseId, Failure, Result, SqlState};

use crate::change::DdlContext;
use crate::directory::{self, without_effect};
use crate::locks;
use crate::object::subscription;
use crate::stop::Stop;

/// Whether a copy of this database would have nothing that a new one lacks.
fn is_empty(catalog: &Snapshot) -> bool {
    let (id, empty) = (catalog.database_id(), Snapshot::default());
    catalog.all_collections().next().is_none()
        && catalog.all_sequences().next().is_none()
        && catalog.all_namespaces().is_empty()
        && catalog.all_objects().eq(empty.all_objects())
        && catalog.public() == empty.public()
        && (catalog.all_roles().iter()).all(|role| role.defaults_in(id).next().is_none())
}

/// The group in which a copy of this template must be made. `None` if the template fits every group.
fn group_of_template(ddl: &DdlContext, template: DatabaseId) -> Option<GroupId> {
    let catalog = ddl.worker().node.catalogs.get(template)?.load();
    let group = catalog.directory().placement(template).group;
    (group != 0 || !is_empty(&catalog)).then_some(group)
}

fn other_template(template: &str, group: GroupId) -> Failure {
    Failure::unsupported("copying a database into another group")
        .with_detail(format!("The template \"{template}\" is in group {group}."))
        .with_hint("Leave out raft_group, or use TEMPLATE template0.")
}

/// Chooses the group of a new database. `wanted` is the value of the option `raft_group`.
///
/// Without it, that is the group with the fewest databases. One that has a problem, or fewer voters than group 0, is skipped.
pub(super) fn choose(ddl: &DdlContext, wanted: Option<&str>, template: &str) -> Result<GroupId> {
    let node = &ddl.worker().node;
    let catalog = node.catalogs.shared();
    let directory = catalog.directory();
    let known = |text: &str| {
        let id = text.parse::<GroupId>().ok();
        let id = id.filter(|id| *id == 0 || directory.groups.contains_key(id));
        id.ok_or_else(|| unknown(text))
    };
    let wanted = wanted.map(known).transpose()?;
    let (true, Ok(source)) = (directory.has_groups(), catalog.database_named(template)) else {
        return Ok(0);
    };
    match (wanted, group_of_template(ddl, source.id)) {
        (Some(wanted), Some(needed)) if wanted != needed => {
            return Err(other_template(template, needed));
        }
        (Some(group), _) | (_, Some(group)) => return Ok(group),
        (None, None) => {}
    }
    let voters = |group| {
        (node.nodes_of(group).iter())
            .filter(|own| own.is_voter)
            .count()
    };
    let databases = |group: &GroupId| {
        let all = catalog.all_databases().filter(|own| !own.is_built_in());
        all.filter(|own| directory.placement(own.id).group == *group)
            .count()
    };
    let (voters_min, healthy) = (voters(0), node.group_health().into_iter());
    let healthy = healthy
        .filter(|own| own.problem.is_none())
        .map(|own| own.group);
    let fit = healthy.filter(|group| voters(*group) >= voters_min);
    Ok(fit.min_by_key(databases).unwrap_or(0))
}

/// Holds a database, and asks a group to do its part.
async fn ask(
    ddl: &DdlContext,
    (group, database): (GroupId, DatabaseId),
    message: Message,
    stop: &mut Stop,
) -> Result<()> {
    let (worker, work) = (ddl.worker(), &ddl.command.transaction.deferred.directory);
    let asked = async {
        (work.hold(worker, Held::Database(database), vec![group])).await?;
        worker.node.ask(group, &message).await?.done()
    };
    stop.unless(asked).await?.map_err(without_effect)
}

/// Has another group create a database, and routes it there. The caller has locked its name and its template.
pub(super) async fn create(
    ddl: &DdlContext,
    new: &Database,
    (group, template): (GroupId, &Database),
    stop: &mut Stop,
) -> Result<()> {
    let generation = |catalog: Arc<Snapshot>| {
        let known = catalog.directory().groups.get(&group);
        known.map(|own| own.generation)
    };
    let before = generation(ddl.worker().node.catalogs.shared());
    let message = Message::Create {
        id: new.id.0,
        row: Row::of_database(new)?,
        template: match group_of_template(ddl, template.id) {
            Some(needed) if needed != group => return Err(other_template(&template.name, needed)),
            needed => needed.map(|_| template.id.0),
        },
        by: ddl.context.info.role.0,
    };
    ask(ddl, (group, new.id), message, stop).await?;
    // The group may have been removed or replaced meanwhile.
    if before.is_none() || generation(directory::lock(ddl, stop).await?) != before {
        return Err(no_answer(group));
    }
    let state = State::Elsewhere;
    directory::put(ddl, Entry::Placement(new.id, Placement { group, state })).await
}

/// Locks the directory. Fails unless group 0 still holds the database, because no later version would end the new state.
async fn lock_held(ddl: &DdlContext, id: DatabaseId, stop: &mut Stop) -> Result<Arc<Snapshot>> {
    let catalog = directory::lock(ddl, stop).await?;
    match &catalog.directory().head {
        Some(head) if head.holds.databases.contains(&id.0) => Ok(catalog),
        _ => Err(no_answer(0)),
    }
}

/// Answers [`Message::Create`]. `ddl` must use the catalog of the new database.
pub async fn create_here(
    ddl: &DdlContext,
    new: Database,
    template: Option<DatabaseId>,
    stop: &mut Stop,
) -> Result<()> {
    let node = &ddl.worker().node;
    if let Some(template) = template {
        node.check_served(template)?;
    }
    super::fill(ddl, template, new.access.owner, stop).await?;
    lock_held(ddl, new.id, stop).await?;
    let (group, state) = (node.group(), State::Creating);
    directory::put(ddl, Entry::Placement(new.id, Placement { group, state })).await?;
    super::store(ddl, new).await
}

fn moving(database: &Database) -> Failure {
    let message = format!("database \"{}\" is moving to another group", database.name);
    Failure::new(SqlState::ObjectInUse, message)
}

/// Keeps clients out of a database in whichever group has it. Returns whether that is another group.
pub(super) async fn vacate(
    ddl: &DdlContext,
    database: &Database,
    removal: Removal,
    stop: &mut Stop,
) -> Result<bool> {
    let placement = |catalog: &Snapshot| catalog.directory().placement(database.id);
    let before = placement(&ddl.worker().node.catalogs.shared());
    match before.state {
        State::Planned => return Err(moving(database)),
        State::Closed if before.group == 0 => return Err(moving(database)),
        _ => super::vacate(ddl, database, removal == Removal::ForcedDrop, stop).await?,
    }
    if before.group != 0 {
        let message = Message::Vacate {
            id: database.id.0,
            removal,
            by: ddl.context.info.role.0,
        };
        ask(ddl, (before.group, database.id), message, stop).await?;
    }
    Ok(before.group != 0)
}

/// Ends the drop of a database in group 0. Another group that has it deletes it on the record that this stores. Fails with
/// 55006 if a split has claimed the database meanwhile.
pub(super) async fn record_drop(
    ddl: &DdlContext,
    database: &Database,
    is_remote: bool,
    stop: &mut Stop,
) -> Result<()> {
    if ddl.catalog().directory().head.is_none() {
        return Ok(());
    }
    let catalog = directory::lock(ddl, stop).await?;
    if catalog.directory().placement(database.id).state == State::Planned {
        return Err(moving(database));
    }
    if is_remote {
        directory::put(ddl, Entry::Dropped(database.id)).await?;
    }
    forget(ddl, database.id).await
}

/// Answers [`Message::Vacate`].
pub async fn vacate_here(
    ddl: &DdlContext,
    id: DatabaseId,
    removal: Removal,
    stop: &mut Stop,
) -> Result<()> {
    let (node, catalog) = (&ddl.worker().node, ddl.worker().node.catalogs.shared());
    let database = catalog.database_by_id(id).ok_or_else(|| no_answer(0))?;
    let check = |placement: Placement| match placement.state {
        State::Open | State::Vacated => Ok(true),
        // This group was restored from a backup that is older than the database.
        State::Elsewhere if placement.group == node.group() => Ok(false),
        _ => Err(moving(database)),
    };
    check(catalog.directory().placement(id))?;
    super::vacate(ddl, database, removal == Removal::ForcedDrop, stop).await?;
    // Once group 0 has committed the drop, nothing can refuse it.
    if let Some(own) = node.catalogs.get(id).filter(|_| removal != Removal::Rename) {
        for object in own.load().all_objects() {
            if let Object::Subscription(subscription) = object {
                subscription::check_has_no_slot(subscription)?;
            }
        }
    }
    let old = lock_held(ddl, id, stop).await?.directory().placement(id);
    if check(old)? {
        let state = State::Vacated;
        directory::put(ddl, Entry::Placement(id, Placement { state, ..old })).await?;
    }
    Ok(())
}

/// Deletes the directory's entry of a database whose row the transaction deletes.
async fn forget(ddl: &DdlContext, id: DatabaseId) -> Result<()> {
    let catalog = ddl.worker().node.catalogs.shared();
    if catalog.directory().placements.contains_key(&id) {
        directory::remove(ddl, Key::Placement(id)).await?;
    }
    Ok(())
}

/// Deletes a database if it is still in the state `Dropping`. `ddl` must use its catalog.
pub async fn finish_drop(ddl: &DdlContext, stop: &mut Stop) -> Result<()> {
    let id = ddl.database();
    ddl.take(locks::sessions_of(id), stop).await?;
    let catalog = ddl.worker().node.catalogs.shared();
    if catalog.directory().placement(id).state != State::Dropping {
        return Ok(());
    }
    super::end_background_work(ddl, stop).await?;
    super::delete_objects_unchecked(ddl, stop).await?;
    super::delete_row(ddl, stop).await?;
    directory::lock(ddl, stop).await?;
    forget(ddl, id).await
}
