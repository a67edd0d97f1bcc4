//! The privileges of roles as facts of [`super::inherited`]: attributes, memberships, ownerships and grants.
//!
//! Such a fact is named `ROLE OBJECT PRIVILEGE`, where `OBJECT` is the name of the fact that its object exists. So a fork can
//! tell a revocation from a dropped object, which takes nobody's right to the fork's copy.
//!
//! Row policies, masks and restricted access are facts of an object's grantees too. Conditions cannot be compared, so every
//! change ends a fact, unless it can only allow more.

use std::collections::BTreeSet;

use nodedb_types::access::{Access, Grant, ObjectKind, Part, Policy, Privilege};
use nodedb_types::role::{Right, Role};
use nodedb_types::{Collection, RoleId, access_token};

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

fn part_of(part: Part) -> String {
    match part {
        Part::Whole => String::new(),
        Part::Column(at) => format!("/column/{at}"),
        Part::Stream(id) => format!("/stream/{}", id.0),
    }
}

/// Returns a word that differs for other texts. Forks store it, so it never changes.
fn digest(texts: impl Iterator<Item = String>) -> String {
    let hash = access_token::hash(&String::from_iter(texts.map(|own| own + "\0")));
    String::from_iter(hash[..8].iter().map(|own| format!("{own:02x}")))
}

fn text_of(policy: &Policy) -> String {
    let roles = String::from_iter(policy.roles.iter().map(|own| format!("{},", own.0)));
    let [using, check] =
        [&policy.using, &policy.check].map(|own| own.as_ref().map_or("", |own| &own.text));
    format!("{}\0{roles}\0{using}\0{check}", policy.command.word())
}

/// Adds what the row policies and the masks of a table leave to each role that may use it.
fn add_rules(all: &mut Vec<String>, object: &str, table: &Collection) {
    let (access, rules) = (&table.access, &table.policies);
    let whole = access.whole(ObjectKind::Table);
    let grantees = whole.iter().chain(&access.parts).map(|own| own.to);
    let mut grantees = BTreeSet::from_iter(grantees.chain([RoleId::READ_ALL_DATA]));
    grantees.remove(&RoleId::OWNER);
    let restrictive = rules.all.iter().filter(|own| !own.is_permissive);
    let rows = format!("rows/{}", digest(restrictive.map(text_of)));
    let masks = table
        .declared_masks()
        .map(|(at, text)| format!("{at} {text}"));
    let masks = format!("masks/{}", digest(masks));
    let permissive = rules.all.iter().filter(|own| own.is_permissive);
    let permissive =
        Vec::from_iter(permissive.map(|own| (own, digest([text_of(own)].into_iter()))));
    for role in grantees {
        let unmasks = |own: &Grant| own.to == role && own.what.has(Privilege::Unmask);
        if role == access.owner || whole.iter().any(unmasks) {
            // It reads what it would without masks.
            all.push(name(
                role,
                object,
                &format!("masks/{}", digest(std::iter::empty())),
            ));
        } else {
            all.push(name(role, object, &masks));
        }
        if !rules.is_enabled || role == access.owner && !rules.is_forced {
            all.push(name(role, object, "rows/all"));
            continue;
        }
        all.push(name(role, object, &rows));
        for (policy, word) in &permissive {
            let listed = policy.roles.iter();
            let holders = listed.map(|own| if *own == RoleId::PUBLIC { role } else { *own });
            all.extend(holders.map(|own| name(own, object, &format!("policy/{word}"))));
        }
    }
}

fn add_object(all: &mut Vec<String>, object: String, kind: ObjectKind, access: &Access) {
    all.push(name(access.owner, &object, "owner"));
    let whole = access.whole(kind);
    for grant in (whole.iter().chain(&access.parts)).filter(|own| own.to != RoleId::OWNER) {
        let part = part_of(grant.part);
        let privileges = grant.what.iter().map(|own| format!("{}{part}", own.word()));
        let opened = access.opened.iter();
        let opened = opened.map(|own| format!("opened{}", part_of(*own)));
        all.extend(
            privileges
                .chain(opened)
                .map(|own| name(grant.to, &object, &own)),
        );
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
    for own in catalog.all_collections() {
        let object = format!("table/{database}/{}", own.first_id().0);
        add_rules(&mut all, &object, own);
    }
    all
}

/// All facts that the catalog of one database has.
pub struct PrivilegeSet(BTreeSet<String>);

impl PrivilegeSet {
    pub fn of(catalog: &Snapshot) -> PrivilegeSet {
        let shared = shared_facts(catalog).into_iter();
        PrivilegeSet(shared.chain(database_facts(catalog)).collect())
    }

    /// Whether the privileges differ on an object that both catalogs have.
    pub fn differ_from(&self, other: &PrivilegeSet) -> bool {
        let is_common = |object: &str| self.0.contains(object) && other.0.contains(object);
        let mut changed = self.0.symmetric_difference(&other.0);
        changed.any(|fact| fact.split(' ').nth(1).is_some_and(is_common))
    }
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
