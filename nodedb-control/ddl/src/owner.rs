//! Ownership: `ALTER … OWNER TO`, `REASSIGN OWNED` and `DROP OWNED`.

use std::sync::Arc;

use nodedb_expr::name::denied;
use nodedb_sql::statement::grant::Owned;
use nodedb_transaction::catalog::dependency::Address;
use nodedb_transaction::catalog::directory::{Placement, State};
use nodedb_transaction::catalog::object::{Kind, Ownership};
use nodedb_transaction::node::Node;
use nodedb_types::access::{Access, Authority, Grant, ObjectKind, Privilege, merge};
use nodedb_types::role::Role;
use nodedb_types::{Collection, DatabaseId, Failure, RelationName, Result, RoleId, SqlState};
use sqlparser::ast::Ident;

use super::change::{DdlContext, Outcome};
use super::grant::{Object, access_of, change, database, relation, schema, settle};
use super::object::{self, routine};
use super::stop::Stop;
use super::{cascade, comment, role};

/// Fails with 42501 where somebody gives an object to a role that could not have made it.
fn may_own(ddl: &DdlContext, object: &Object, who: &Authority, to: RoleId) -> Result<()> {
    if who.is_superuser {
        return Ok(());
    }
    let (catalog, create) = (ddl.catalog(), Privilege::Create);
    let name = match object {
        Object::Table(name) | Object::Sequence(name) => name,
        Object::Stored(kind, name) if kind.has_schema() => name,
        Object::Routine(routine) => &routine.name,
        Object::Schema(_) | Object::Stored(..) => {
            let may = catalog.database().access.allows(ObjectKind::Database, who);
            return if may.has(create) {
                Ok(())
            } else {
                Err(denied("database", &ddl.catalog().database().name))
            };
        }
        Object::Database(_) => {
            return super::database::check_may_create(ddl, "change the owner of a");
        }
    };
    let (schema, owner) = (catalog.schema(name.schema()), catalog.authority(to));
    let may = |schema: &Arc<nodedb_types::schema::Namespace>| {
        schema.access.allows(ObjectKind::Schema, &owner).has(create)
    };
    if schema.is_none_or(|schema| may(&schema)) {
        Ok(())
    } else {
        Err(denied("schema", name.schema()))
    }
}

/// Runs `ALTER … OWNER TO`.
pub(super) async fn give(
    ddl: &DdlContext,
    object: &Owned,
    to: &Ident,
    if_exists: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    // Dumps give the schema `public` to this role of PostgreSQL, whose only member is the owner of the database.
    let catalog = ddl.catalog();
    let of_database = catalog.role_by_id(catalog.database().access.owner);
    let to = match of_database.filter(|_| to.value == "pg_database_owner") {
        Some(owner) => owner,
        None => ddl.role(to)?,
    };
    let object = match object {
        Owned::Relation(name, _) => {
            let name = catalog.relation(name)?;
            if if_exists && !catalog.has_relation(&name) {
                let message = format!("relation \"{name}\" does not exist, skipping");
                return Ok(Outcome::Skipped(Failure::new(
                    SqlState::SuccessfulCompletion,
                    message,
                )));
            }
            relation(ddl, name)?
        }
        Owned::Routine(signature) => Object::Routine(routine::find(ddl, signature)?),
        Owned::Schema(name) => schema(name)?,
        Owned::Database(name) => database(name)?,
    };
    give_object(ddl, object, &to, stop).await
}

pub(super) async fn give_object(
    ddl: &DdlContext,
    object: Object,
    to: &Role,
    stop: &mut Stop,
) -> Result<Outcome> {
    let catalog = ddl.catalog();
    let now = access_of(&catalog, &object);
    if now.is_some_and(|access| access.owner == to.id) {
        return Ok(Outcome::Done);
    }
    ddl.keep_role(to.id, stop).await?;
    let who = ddl.who();
    may_own(ddl, &object, &who, to.id)?;
    let (kind, name) = object.shown();
    let may_give = who.is_superuser || catalog.roles_of(who.role, false).contains(&to.id);
    let give = |access: &mut Access| {
        ddl.owns(access, kind, name)?;
        if !may_give {
            let message = format!("must be member of role \"{}\"", to.name);
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        access.give_to(to.id);
        Ok(())
    };
    change(ddl, &object, give, stop).await?;
    if let Object::Stored(Kind::View, name) = &object {
        routine::indirect::give_rules(ddl, name, to.id, stop).await?;
    }
    if let Object::Table(name) = &object {
        let table = catalog.require(name)?.id;
        let owned = catalog
            .sequences_of(table)
            .map(|s| s.definition.name.clone());
        for sequence in owned.map(Object::Sequence).collect::<Vec<_>>() {
            let give = |access: &mut Access| {
                access.give_to(to.id);
                Ok(())
            };
            change(ddl, &sequence, give, stop).await?;
        }
    }
    Ok(Outcome::Done)
}

/// Everything that has access, with it.
fn all_objects(catalog: &nodedb_transaction::catalog::Snapshot) -> Vec<(Object, Access)> {
    let mut all: Vec<(Object, Access)> = Vec::new();
    let tables = catalog.all_collections();
    all.extend(tables.map(|c| (Object::Table(c.name.clone()), c.access.clone())));
    let of_kind = |kind: Kind| {
        catalog.objects_of(kind).map(move |own| {
            let object = match own.as_routine() {
                Some(routine) => Object::Routine(routine.clone()),
                None => Object::Stored(kind, own.header().name.clone()),
            };
            (object, own.header().access.clone())
        })
    };
    // Messages list these kinds next to the tables, and the others last.
    let first = [Kind::View, Kind::Routine, Kind::Type];
    all.extend(first.into_iter().flat_map(of_kind));
    let sequences = catalog.all_sequences().map(|s| &s.definition);
    all.extend(sequences.map(|s| (Object::Sequence(s.name.clone()), s.access.clone())));
    let schemas = catalog.all_namespaces().into_iter().chain(catalog.public());
    all.extend(schemas.map(|n| (Object::Schema(n.name.to_string()), n.access.clone())));
    all.extend(
        catalog
            .all_databases()
            .map(|d| (Object::Database(d.name.to_string()), d.access.clone())),
    );
    let has_privileges = |kind: &Kind| matches!(kind.rules().ownership, Ownership::Privileges(_));
    let others = Kind::all().filter(|kind| has_privileges(kind) && !first.contains(kind));
    all.extend(others.flat_map(of_kind));
    let is_temporary = |object: &Object| match object {
        Object::Table(name) | Object::Stored(_, name) | Object::Sequence(name) => {
            name.is_temporary()
        }
        Object::Schema(name) => RelationName::new(name, "").is_temporary(),
        Object::Routine(routine) => routine.name.is_temporary(),
        Object::Database(_) => false,
    };
    all.retain(|(object, _)| !is_temporary(object));
    all
}

/// Describes what prevents a role from being dropped: the objects that it owns and the privileges that it was granted.
///
/// Objects in other databases are only counted.
pub(super) fn dependents(ddl: &DdlContext, role: RoleId) -> Vec<String> {
    let mut lines = dependents_in(&ddl.catalog(), role, true);
    lines.extend(counted_dependents(
        &ddl.worker().node,
        role,
        Some(ddl.database()),
    ));
    lines
}

/// Counts what depends on a role in each database that this group has, other than `except`.
pub(super) fn counted_dependents(
    node: &Node,
    role: RoleId,
    except: Option<DatabaseId>,
) -> Vec<String> {
    let mut lines = Vec::new();
    for other in node.catalogs.snapshots() {
        let Placement { group, state } = other.directory().placement(other.database_id());
        let is_gone = matches!(state, State::Dropping | State::Orphaned);
        if Some(other.database_id()) != except
            && !is_gone
            && group == node.group()
            && let count @ 1.. = dependents_in(&other, role, false).len()
        {
            let objects = if count == 1 { "object" } else { "objects" };
            lines.push(format!(
                "{count} {objects} in database {}",
                other.database().name
            ));
        }
    }
    lines
}

pub(super) fn dependents_in(
    catalog: &nodedb_transaction::catalog::Snapshot,
    role: RoleId,
    with_databases: bool,
) -> Vec<String> {
    let mut lines = Vec::new();
    let objects = all_objects(catalog).into_iter();
    for (object, access) in
        objects.filter(|(object, _)| with_databases || !matches!(object, Object::Database(_)))
    {
        let (kind, name) = object.shown();
        if access.owner == role {
            lines.push(format!("owner of {kind} {name}"));
        } else if access.roles().any(|named| named == role) {
            lines.push(format!("privileges for {kind} {name}"));
        }
    }
    for collection in catalog.all_collections() {
        for policy in &collection.policies.all {
            if policy.roles.contains(&role) {
                lines.push(format!(
                    "target of policy {} on table {}",
                    policy.name, collection.name
                ));
            }
        }
    }
    let providers = catalog
        .auth_providers()
        .filter(|own| own.roles.contains(&role));
    lines.extend(providers.map(|own| format!("role of auth provider {}", own.name)));
    let others = object::owned_without_privileges(catalog, role);
    lines.extend(others.iter().map(|address| format!("owner of {address}")));
    for other in catalog.all_roles() {
        if other
            .defaults_in(catalog.database_id())
            .any(|grant| grant.to == role)
        {
            lines.push(format!("default privileges of role {}", other.name));
        }
    }
    lines
}

pub(super) async fn reassign(
    ddl: &DdlContext,
    from: RoleId,
    to: RoleId,
    stop: &mut Stop,
) -> Result<()> {
    let (catalog, who) = (ddl.catalog(), ddl.who());
    let own = catalog.roles_of(who.role, false);
    if !(who.is_superuser || own.contains(&from) && own.contains(&to)) {
        let message = "permission denied to reassign objects";
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    if from == RoleId::OWNER || from.is_predefined() {
        return Err(Failure::new(
            SqlState::DependentObjectsStillExist,
            "cannot reassign ownership of objects because they are required by the database system",
        ));
    }
    ddl.keep_role(to, stop).await?;
    for (object, access) in all_objects(&catalog) {
        if access.owner == from {
            if let Object::Schema(_) | Object::Database(_) = object {
                may_own(ddl, &object, &who, to)?;
            }
            let give = |access: &mut Access| {
                access.give_to(to);
                Ok(())
            };
            change(ddl, &object, give, stop).await?;
        }
    }
    object::reassign(ddl, from, to, stop).await
}

/// Removes a role from the policies that name it, and drops those that name no other.
///
/// Returns a warning for each table that the current role does not own, and leaves its policies unchanged.
async fn leave_policies(ddl: &DdlContext, role: RoleId, stop: &mut Stop) -> Result<Vec<Failure>> {
    let mut warnings = Vec::new();
    for table in ddl.catalog().all_collections() {
        if table
            .policies
            .all
            .iter()
            .any(|policy| policy.roles.contains(&role))
        {
            // Otherwise a role could free itself from a restrictive policy.
            if !table.access.is_owned_by(&ddl.who()) {
                let name = &table.name;
                let message =
                    format!("the role could not be removed from the policies of table \"{name}\"");
                warnings.push(Failure::new(SqlState::PrivilegeNotRevoked, message));
                continue;
            }
            let locked = comment::held(ddl, &table.name, "table", stop).await?;
            ddl.owns(&locked.access, "table", &table.name)?;
            let mut changed = Collection::clone(&locked);
            changed.policies.all.retain_mut(|policy| {
                policy.roles.retain(|named| *named != role);
                !policy.roles.is_empty()
            });
            ddl.replace(changed).await?;
        }
    }
    Ok(warnings)
}

/// Runs `DROP OWNED`: drops the objects that a role owns, and revokes the privileges that it was granted.
///
/// As in PostgreSQL, a privilege stays unless the current role could revoke it. So that role locks nothing of others (B2).
pub(super) async fn drop_owned(
    ddl: &DdlContext,
    role: RoleId,
    cascade: bool,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let who = ddl.who();
    if role == RoleId::OWNER || !(who.is_superuser || who.has_role(role)) {
        let message = "permission denied to drop objects";
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    if role.is_predefined() {
        let message =
            "cannot drop the objects of this role because they are required by the database system";
        return Err(Failure::new(SqlState::DependentObjectsStillExist, message));
    }
    let owned = || {
        let all = all_objects(&ddl.catalog()).into_iter();
        let owned = all.filter(|(_, access)| access.owner == role);
        let addresses = owned.filter_map(|(object, _)| match object {
            Object::Table(name) => Some(Address::Table(name)),
            Object::Stored(kind, name) => Some(Address::Object(kind, name)),
            Object::Sequence(name) => Some(Address::Sequence(name)),
            Object::Schema(name) => Some(Address::Schema(name)),
            Object::Routine(routine) => Some(Address::Object(Kind::Routine, routine.key())),
            Object::Database(_) => None,
        });
        addresses
            .chain(object::owned_without_privileges(&ddl.catalog(), role))
            .collect()
    };
    let owned = cascade::lock_all(ddl, owned, stop).await?;

    let mut notices = cascade::drop_all(ddl, &owned, cascade, stop).await?;
    for (object, access) in all_objects(&ddl.catalog()) {
        if access.roles().all(|named| named != role) {
            continue;
        }
        let is_owner = access.is_owned_by(&who);
        let is_other = |grant: &Grant| {
            grant.to != role && grant.by != role || !(is_owner || who.has_role(grant.by))
        };
        if !is_owner
            && access
                .whole
                .iter()
                .flatten()
                .chain(&access.parts)
                .all(is_other)
        {
            let message = format!(
                "no privileges could be revoked for \"{}\"",
                object.shown().1
            );
            notices.push(Failure::new(SqlState::PrivilegeNotRevoked, message));
            continue;
        }
        let take = |access: &mut Access| {
            if let Some(whole) = &mut access.whole {
                whole.retain(is_other);
            }
            access.parts.retain(is_other);
            let mut whole = access.whole(object.kind());
            settle(access.owner, &mut whole, &mut access.parts, true)?;
            merge(&mut whole);
            merge(&mut access.parts);
            access.whole = access.whole.is_some().then_some(whole);
            Ok(())
        };
        change(ddl, &object, take, stop).await?;
    }
    notices.extend(leave_policies(ddl, role, stop).await?);
    for other in ddl.catalog().all_roles() {
        let mut changed = Role::clone(&other);
        changed.defaults.retain(|grant| {
            grant.database != ddl.database() || grant.to != role && other.id != role
        });
        if changed != *other && (who.is_superuser || who.has_role(other.id)) {
            role::write(ddl, changed).await?;
        }
    }
    Ok(notices)
}
