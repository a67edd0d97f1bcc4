//! Applies a version of the directory to a group's catalog, in one transaction (G4).
//!
//! The rows of roles and databases are replaced, except for default privileges. What the group serves stays as its own log
//! says (G2), and data is deleted only on a record of its drop (G5).

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use futures::future::{Either, select};
use nodedb_transaction::catalog::directory::{
    Directory, Entry, GroupId, Head, Key, Placement, State,
};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::split::{Reservation, Stage};
use nodedb_transaction::catalog::{Snapshot, database, role, system};
use nodedb_transaction::node::Node;
use nodedb_transaction::node::groups::messages::{DirectoryCopy, Row};
use nodedb_transaction::node::locks::view::rivals;
use nodedb_transaction::persist::store;
use nodedb_types::role::Role;
use nodedb_types::{DatabaseId, Failure, NamespaceId, Result, RoleId, SqlState, Value};

use super::{lock, put, remove};
use crate::attempt::Definition;
use crate::change::DdlContext;
use crate::owner;
use crate::stop::Stop;

/// How long a version waits for the transactions that have locked its roles or databases. Group 0 waits 5 seconds for it.
const GRACE_NS: u64 = 2_000_000_000;
const RIVALS_POLL_NS: u64 = 20_000_000;

/// Makes the catalog have this version of the directory.
pub async fn apply(ddl: &DdlContext, copy: &DirectoryCopy, stop: &mut Stop) -> Result<()> {
    let (node, before) = (&ddl.worker().node, lock(ddl, stop).await?);
    let ((group, generation), directory) = (node.incarnation(), before.directory());
    let is_own = match &directory.head {
        Some(head) => head.group == group,
        None => group == 0 || before.stored_databases().all(|own| own.is_built_in()),
    };
    let Some(cluster) = node.cluster().filter(|_| is_own) else {
        let message = format!("the data of this node is not that of group {group}");
        return Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            message,
        ));
    };
    if group != 0 && !node.has_directory() {
        check_no_unknown_split(directory, copy, group)?;
    }
    let rows = async {
        apply_roles(ddl, copy, stop).await?;
        apply_databases(ddl, &before, copy, stop).await
    };
    match select(pin!(rows), pin!(end_rivals(ddl))).await {
        Either::Left((applied, _)) => applied?,
        Either::Right((never, _)) => match never {},
    }
    for &id in directory.groups.keys() {
        if copy.groups.iter().all(|own| own.id != id) {
            remove(ddl, Key::Group(id)).await?;
        }
    }
    for new in &copy.groups {
        if directory.groups.get(&new.id) != Some(new) {
            put(ddl, Entry::Group(new.clone())).await?;
        }
    }
    let head = Head {
        cluster: cluster.raft.cluster_id(),
        group,
        generation,
        version: copy.version,
        last_group: copy.last_group,
        holds: copy.holds.clone(),
        is_retired: false,
        is_cut_off: false,
        salt_seed: copy.salt_seed,
    };
    put(ddl, Entry::Head(head)).await
}

/// Fails with 55000 if a recovered group could open databases that it has given away (G2). Its data is from before the cut
/// of a split, whose outcome the directory does not have yet.
fn check_no_unknown_split(own: &Directory, copy: &DirectoryCopy, group: GroupId) -> Result<()> {
    let cut = own.split.as_ref().filter(|own| own.stage != Stage::Planned);
    let is_unknown =
        |by: Reservation| by.source == group && cut.is_none_or(|own| own.id != by.split);
    let mut all = copy.groups.iter();
    let Some(new) = all.find(|own| own.reservation.is_some_and(is_unknown)) else {
        return Ok(());
    };
    let message = format!(
        "group {} may have databases from a split of group {group}; start it, or remove it if it is lost or was never founded",
        new.id
    );
    Err(Failure::new(
        SqlState::ObjectNotInPrerequisiteState,
        message,
    ))
}

/// After a grace period, terminates the sessions that keep this one waiting for a lock. Otherwise an open transaction could
/// hold back every revocation in its group (B2). PostgreSQL's hot standby does the same for its recovery.
async fn end_rivals(ddl: &DdlContext) -> Infallible {
    let (node, runtime) = (&ddl.worker().node, &ddl.worker().runtime);
    let mut pause_ns = GRACE_NS;
    loop {
        runtime.sleep_until(runtime.now_ns() + pause_ns).await;
        for session in rivals(node, ddl.context.session) {
            let message = "terminating connection due to a conflict with a change in group 0";
            let reason = Failure::new(SqlState::SerializationFailure, message)
                .with_detail("The transaction has locked a role or a database that was changed.");
            node.sessions.terminate(session, reason);
        }
        pause_ns = RIVALS_POLL_NS;
    }
}

/// The roles that a version lacks, although objects of this group depend on them. They were dropped after the backup from
/// which the group is recovered.
pub fn needed_roles(node: &Node, copy: &DirectoryCopy) -> Vec<u32> {
    let listed = BTreeSet::from_iter(copy.roles.iter().map(|(id, _)| *id));
    let all = node
        .catalogs
        .shared()
        .all_roles()
        .into_iter()
        .map(|own| own.id);
    let missing = all.filter(|id| !id.is_predefined() && !listed.contains(&id.0));
    let needed = missing.filter(|id| !owner::counted_dependents(node, *id, None).is_empty());
    needed.map(|id| id.0).collect()
}

/// The role that takes the place of a dropped one for [`needed_roles`]. It has no attributes, and nobody can log in as it.
pub fn placeholder_role(id: u32) -> Role {
    Role {
        id: RoleId(id),
        name: format!("ndb_dropped_{id}").into(),
        rights: Vec::new(),
        ..Role::owner()
    }
}

/// Answers a recovered group that needs these roles. Only group 0 runs it.
pub async fn restore_roles(ddl: &DdlContext, ids: &[u32], stop: &mut Stop) -> Result<()> {
    let catalog = lock(ddl, stop).await?;
    let missing = ids
        .iter()
        .filter(|id| catalog.role_by_id(RoleId(**id)).is_none());
    for new in missing.map(|id| placeholder_role(*id)) {
        // It fails if another role has the name.
        let row = store::row_write(system::ROLES, &role::row(&new)?)?;
        ddl.write(system::ROLES, vec![row]).await?;
        ddl.note(Change::MakeRole(Arc::new(new)));
    }
    Ok(())
}

async fn apply_roles(ddl: &DdlContext, copy: &DirectoryCopy, stop: &mut Stop) -> Result<()> {
    // A definition that has changed since this moment makes its lock fail, and the attempt is repeated.
    let before = ddl.attempt.start();
    let mut changed = BTreeMap::new();
    for (id, row) in &copy.roles {
        let Some(row) = row else { continue };
        let (mut new, old) = (row.role(*id)?, before.role_by_id(RoleId(*id)));
        new.defaults = (old.as_ref()).map_or_else(Vec::new, |old| old.defaults.clone());
        if old.is_none_or(|old| *old != new) {
            changed.insert(new.id, new);
        }
    }
    let listed = BTreeSet::from_iter(copy.roles.iter().map(|(id, _)| RoleId(*id)));
    // All old names go first, because another role may get one of them.
    for old in before.all_roles() {
        let is_dropped = !old.id.is_predefined() && !listed.contains(&old.id);
        if is_dropped || changed.get(&old.id).is_some_and(|new| new.name != old.name) {
            stop.unless(ddl.lock(Definition::Role(old.id))).await??;
            ddl.delete(system::ROLES, Value::Text(old.name.to_string()))
                .await?;
            ddl.note(Change::DropRole(old.name.clone()));
        }
    }
    for new in changed.into_values() {
        stop.unless(ddl.lock(Definition::Role(new.id))).await??;
        ddl.upsert(system::ROLES, &role::row(&new)?).await?;
        ddl.note(Change::MakeRole(Arc::new(new)));
    }
    Ok(())
}

/// What a version of the directory says about a database that this group has a row of.
#[derive(Clone, Copy)]
struct Listing {
    /// Its group, unless the version does not have it.
    group: Option<GroupId>,
    is_dropped: bool,
    /// Whether a transaction of group 0 still works on it.
    is_held: bool,
    /// Whether another database has its name. A recovered group 0 may never have heard of this one.
    is_name_taken: bool,
}

/// Returns the next placement of a database in the group `own`, or `None` if only its row is here and must go. The data of a
/// group that `is_recovered` may be from before a drop or a split.
fn next(old: Placement, now: Listing, own: GroupId, is_recovered: bool) -> Option<Placement> {
    let group = old.group.max(now.group.unwrap_or(0));
    let state = match (old.state, now.group) {
        (State::Elsewhere, None) => return None,
        (State::Elsewhere | State::Dropping, _) => old.state,
        // Its new group deletes it, with its files in buckets and its slots on other servers.
        (State::Closed, None) if group != own => State::Orphaned,
        // This group was recovered from before a split, of which the directory has heard only later.
        (State::Open | State::Planned, Some(listed)) if listed > own => State::Closed,
        (State::Closed | State::Planned, _) if !is_recovered => old.state,
        _ if now.is_dropped => State::Dropping,
        (State::Orphaned, _) => old.state,
        (State::Creating | State::Vacated, _) if now.is_held => old.state,
        (State::Creating, None) => State::Dropping,
        (State::Open, None) if now.is_name_taken => State::Orphaned,
        (State::Open, _) if !is_recovered => old.state,
        (_, None) => State::Orphaned,
        _ if group != own => State::Closed,
        (State::Closed | State::Planned, _) => old.state,
        _ => State::Open,
    };
    Some(Placement { group, state })
}

async fn apply_databases(
    ddl: &DdlContext,
    before: &Snapshot,
    copy: &DirectoryCopy,
    stop: &mut Stop,
) -> Result<()> {
    let node = &ddl.worker().node;
    let (own, is_recovered) = (node.group(), !node.has_directory());
    let listed = BTreeMap::from_iter(copy.databases.iter().map(|(id, group, _)| (*id, *group)));
    let rows = copy.databases.iter().filter_map(|(.., row)| row.as_ref());
    let names = BTreeSet::from_iter(rows.map(Row::name));
    for known in before.stored_databases().filter(|own| !own.is_built_in()) {
        let (id, old) = (known.id, before.directory().placement(known.id));
        let listing = Listing {
            group: listed.get(&id.0).copied(),
            is_dropped: copy.dropped.contains(&id.0),
            is_held: copy.holds.databases.contains(&id.0),
            is_name_taken: names.contains(&*known.name),
        };
        match next(old, listing, own, is_recovered) {
            Some(new) if new == old => {}
            Some(new) => put(ddl, Entry::Placement(id, new)).await?,
            None => {
                let key = database::key(id, NamespaceId::DATABASE.0);
                ddl.delete(system::NAMESPACES, key).await?;
                ddl.note(Change::DropDatabase(id));
                remove(ddl, Key::Placement(id)).await?;
            }
        }
    }
    for (id, group, row) in &copy.databases {
        let Some(row) = row else { continue };
        let (new, group) = (row.database(*id)?, *group);
        match before.database_by_id(new.id) {
            Some(old) if **old == new => continue,
            Some(_) => {
                stop.unless(ddl.lock(Definition::Database(new.id)))
                    .await??
            }
            None => {
                let state = State::Elsewhere;
                put(ddl, Entry::Placement(new.id, Placement { group, state })).await?;
            }
        }
        crate::database::store(ddl, new).await?;
    }
    Ok(())
}

/// The databases whose drop this group has committed, and whose contents it must still delete.
pub fn dropping(catalog: &Snapshot) -> Vec<DatabaseId> {
    let all = catalog.directory().placements.iter();
    let dropping = all.filter(|(_, own)| own.state == State::Dropping);
    dropping.map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: GroupId = 1;

    /// Each state with each listing, for a group that is recovered or not.
    fn cases() -> impl Iterator<Item = (Placement, Listing, bool)> {
        use State::*;
        let states = [
            Open, Planned, Closed, Elsewhere, Vacated, Creating, Dropping, Orphaned,
        ];
        let listings = [None, Some(0), Some(OWN), Some(2)];
        let all = states
            .into_iter()
            .flat_map(move |state| listings.map(|group| (state, group)));
        all.flat_map(|(state, group)| {
            (0..16).map(move |bits| {
                let listing = Listing {
                    group,
                    is_dropped: bits & 1 != 0 && group.is_none(),
                    is_held: bits & 2 != 0,
                    is_name_taken: bits & 4 != 0,
                };
                (Placement { group: OWN, state }, listing, bits & 8 != 0)
            })
        })
    }

    #[test]
    fn data_is_deleted_only_on_a_record_or_if_it_was_never_served() {
        for (old, listing, is_recovered) in cases() {
            let new = next(old, listing, OWN, is_recovered).map(|own| own.state);
            if matches!(new, None | Some(State::Dropping | State::Elsewhere)) {
                let has_no_data = [State::Elsewhere, State::Creating, State::Dropping];
                assert!(
                    listing.is_dropped || has_no_data.contains(&old.state),
                    "{old:?}"
                );
            }
        }
    }

    #[test]
    fn the_directory_never_opens_what_the_own_log_has_closed() {
        for (old, listing, is_recovered) in cases() {
            let Some(new) = next(old, listing, OWN, is_recovered) else {
                continue;
            };
            if new.state.has_jobs() && !old.state.has_jobs() {
                assert_eq!((old.state, new.group), (State::Creating, OWN));
            }
            assert!(
                !new.state.has_jobs() || new.group == OWN || listing.is_held,
                "two owners"
            );
            assert!(new.group >= old.group, "{old:?} moves to an older group");
        }
    }
}
