//! The privileges of roles as facts of [`super::inherited`]: attributes, memberships, ownerships and grants.
//!
//! Such a fact is named `ROLE OBJECT PRIVILEGE`, where `OBJECT` is the name of the fact that its object exists. So a fork can
//! tell a revocation from a dropped object, which takes nobody's right to the fork's copy.

use std::collections::BTreeSet;

use nodedb_types::RoleId;
use nodedb_types::access::{Access, ObjectKind, Part};
use nodedb_types::role::{Right, Role};

use super::inherited::Expiries;
use crate::catalog::Snapshot;
use crate::catalog::object::Ownership;
use crate::catalog::snapshot::CREATE_FORK;

fn name(role: RoleId, object: &str, privilege: &str) -> String {
    format!("{} {object} {privilege}", role.0)
}

fn object_of(role: &Role) -> String {
    format!("role/{}", role.id.0)
}

fn add_object(all: &mut Vec<String>, object: String, kind: ObjectKind, access: &Access) {
    all.push(name(access.owner, &object, "owner"));
    let whole = access.whole(kind);
    for grant in (whole.iter().chain(&access.parts)).filter(|own| own.to != RoleId::OWNER) {
        let part = match grant.part {
            Part::Whole => String::new(),
            Part::Column(at) => format!("/column/{at}"),
            Part::Stream(id) => format!("/stream/{}", id.0),
        };
        let privileges = grant.what.iter().map(|own| format!("{}{part}", own.word()));
        all.extend(privileges.map(|own| name(grant.to, &object, &own)));
    }
    all.push(object);
}

/// Returns the facts of the roles and the databases.
pub(super) fn shared_facts(catalog: &Snapshot) -> Vec<String> {
    let mut all = Vec::new();
    for role in catalog.all_roles() {
        let object = object_of(&role);
        // `LOGIN` is a fact of the login, and `pg_create_fork` allows nothing in a fork.
        let rights = role.rights.iter().filter(|own| **own != Right::Login);
        all.extend(rights.map(|own| name(role.id, &object, own.word())));
        let groups = role.member_of.iter().filter(|own| own.of != CREATE_FORK);
        all.extend(groups.map(|own| name(role.id, &object, &format!("member/{}", own.of.0))));
        all.push(object);
    }
    for own in catalog.all_databases() {
        let object = format!("database/{}", own.id.0);
        add_object(&mut all, object, ObjectKind::Database, &own.access);
    }
    all
}

/// Returns the facts of the objects in one database.
pub(super) fn database_facts(catalog: &Snapshot) -> Vec<String> {
    let (mut all, database) = (Vec::new(), catalog.database_id().0);
    let mut add = |class: &str, id: u64, kind: ObjectKind, access: &Access| {
        add_object(&mut all, format!("{class}/{database}/{id}"), kind, access);
    };
    for own in catalog.all_collections() {
        add(
            "table",
            own.first_id().0.into(),
            ObjectKind::Table,
            &own.access,
        );
    }
    for own in catalog.all_sequences().map(|own| &own.definition) {
        add(
            "sequence",
            own.id.0.into(),
            ObjectKind::Sequence,
            &own.access,
        );
    }
    for own in catalog.all_namespaces().into_iter().chain(catalog.public()) {
        add("schema", own.id.0.into(), ObjectKind::Schema, &own.access);
    }
    for own in catalog.all_objects().map(|own| own.header()) {
        if let Ownership::Privileges(kind) = own.kind.rules().ownership {
            add("object", own.id.0.into(), kind, own.access);
        }
    }
    all
}

/// Returns the roles of a fork that have a privilege which its source has revoked, also through a membership.
pub(super) fn revoked_roles(
    catalog: &Snapshot,
    inherited: &BTreeSet<String>,
    present: &Expiries,
) -> Vec<RoleId> {
    let is_gone = |fact: &String| inherited.contains(fact) && !present.contains_key(fact);
    let loser = |fact: &String| {
        let mut words = fact.split(' ');
        let role = RoleId(words.next()?.parse().ok()?);
        present.contains_key(words.next()?).then_some(role)
    };
    let losers = BTreeSet::from_iter(
        inherited
            .iter()
            .filter(|own| is_gone(own))
            .filter_map(loser),
    );
    let has_lost = |role: &Role| {
        let object = object_of(role);
        if role.has(Right::Superuser) {
            return is_gone(&name(role.id, &object, Right::Superuser.word()));
        }
        let own = [role.id, RoleId::PUBLIC].into_iter();
        let mut all = own.chain(catalog.roles_of(role.id, false));
        inherited.contains(&object) && all.any(|id| losers.contains(&id))
    };
    let roles = catalog.all_roles().into_iter();
    Vec::from_iter(roles.filter(|own| has_lost(own)).map(|own| own.id))
}
