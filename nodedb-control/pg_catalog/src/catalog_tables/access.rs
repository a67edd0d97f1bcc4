//! Owners, privileges and row policies as `pg_catalog` shows them: access control lists, and the tables
//! `pg_auth_members`, `pg_default_acl`, `pg_policy`, `pg_policies` and `ndb_masks`.

use std::collections::HashMap;
use std::sync::Arc;

use nodedb_expr::oid::{namespace_id_oid, policy_oid, table_oid};
use nodedb_types::access::{
    Access, Condition, Grant, ObjectKind, Part, Policy, PolicyCommand, Privilege, Privileges, merge,
};
use nodedb_types::acl::AclItem;
use nodedb_types::role::{DefaultGrant, Role};
use nodedb_types::{Collection, DatabaseId, NamespaceId, RelationName, RoleId, Value};

use super::node_tree::Place;
use super::{NULL, Snapshot, Table, Values, oid, table_of, text};

pub(super) static TABLES: &[Table] = &[
    table_of(
        "pg_auth_members",
        "roleid, member, grantor, admin_option",
        memberships,
    ),
    table_of(
        "pg_default_acl",
        "oid, defaclrole, defaclnamespace, defaclobjtype, defaclacl",
        defaults,
    ),
    table_of(
        "pg_policy",
        "oid, polname, polrelid, polcmd, polpermissive, polroles, polqual, polwithcheck",
        policies,
    ),
    table_of(
        "pg_policies",
        "schemaname, tablename, policyname, permissive, roles, cmd, qual, with_check",
        policy_view,
    ),
    table_of(
        "ndb_masks",
        "relid, schema_name, table_name, column_name, expression, is_derived",
        masks,
    ),
];

/// A map from role ids to role names.
pub(super) struct Roles(HashMap<RoleId, Arc<str>>);

impl Roles {
    pub(super) fn of(snapshot: &Snapshot) -> Roles {
        let roles = snapshot.catalog.roles().into_iter();
        Roles(roles.map(|role| (role.id, role.name.clone())).collect())
    }

    /// Returns the name of a role, or its id as text if the role is unknown.
    pub(super) fn name(&self, id: RoleId) -> String {
        let known = self.0.get(&id);
        known.map_or_else(|| id.0.to_string(), |name| name.to_string())
    }

    fn list<'g>(&self, grants: impl IntoIterator<Item = &'g Grant>) -> Value {
        let item = |grant: &Grant| AclItem {
            to: match grant.to {
                RoleId::PUBLIC => String::new(),
                role => self.name(role),
            },
            by: self.name(grant.by),
            what: grant.what,
            passable: grant.passable,
        };
        let items = grants.into_iter().map(|grant| item(grant).to_string());
        items.collect::<Vec<String>>().into()
    }

    /// Returns the access control list of a whole object. It is NULL if no privilege has been granted or revoked yet.
    pub(super) fn acl(&self, access: &Access) -> Value {
        access.whole.as_ref().map_or(NULL, |whole| self.list(whole))
    }

    /// Returns the access control list of one part of an object, such as a column. It is NULL if the part has no grants.
    pub(super) fn part_acl(&self, access: &Access, part: Part) -> Value {
        let mut grants = access.parts.iter().filter(|g| g.part == part).peekable();
        match grants.peek() {
            Some(_) => self.list(grants),
            None => NULL,
        }
    }
}

pub(super) fn owner_oid(access: &Access) -> Value {
    oid(i64::from(access.owner.0))
}

impl Snapshot {
    /// The owner and the privileges of a schema.
    pub(super) fn schema_access(&self, name: &str) -> Access {
        let known = self.catalog.schema_access(name);
        known.unwrap_or_else(|| {
            if RelationName::new(name, "").is_temporary() {
                Access::default()
            } else {
                // One that the server brings.
                Access::open(ObjectKind::Schema, Privilege::Usage)
            }
        })
    }

    /// Whether `information_schema` shows an object to the current role. It does if the role owns the object, or has one of
    /// the privileges `what` on it or on one of its columns.
    pub(super) fn shows(&self, kind: ObjectKind, access: &Access, what: Privileges) -> bool {
        let who = self.catalog.who();
        let has_part = || {
            let mut own = access.parts.iter().filter(|grant| who.has_role(grant.to));
            own.any(|grant| {
                matches!(grant.part, Part::Column(_)) && !grant.what.common(what).is_empty()
            })
        };
        access.is_owned_by(&who) || !access.allows(kind, &who).common(what).is_empty() || has_part()
    }

    /// Whether `information_schema` shows a column to the current role. It does if the role owns the table or view, or has
    /// a privilege that applies to the column.
    pub(super) fn shows_column(&self, access: &Access, at: usize) -> bool {
        let who = self.catalog.who();
        let of_table = access.allows(ObjectKind::Table, &who);
        let allowed = of_table.and(access.allows_part(Part::Column(at), &who));
        access.is_owned_by(&who) || !allowed.common(ObjectKind::Column.all()).is_empty()
    }
}

fn memberships(snapshot: &Snapshot) -> Vec<Values> {
    let of_role = |role: Arc<Role>| {
        let row = |membership: &nodedb_types::role::Membership| {
            vec![
                oid(i64::from(membership.of.0)),
                oid(i64::from(role.id.0)),
                oid(i64::from(membership.by.0)),
                Value::Bool(membership.is_admin),
            ]
        };
        role.member_of.iter().map(row).collect::<Vec<Values>>()
    };
    let roles = snapshot.catalog.roles().into_iter();
    roles.flat_map(of_role).collect()
}

/// What a role has granted beforehand for one kind of objects, in one schema or everywhere.
fn defaults_of(
    role: &Role,
    database: DatabaseId,
    kind: ObjectKind,
    schema: Option<NamespaceId>,
) -> Vec<Grant> {
    // Global default privileges replace the built-in defaults.
    let mut grants = match schema {
        None => Access::of(role.id).whole(kind),
        Some(_) => Vec::new(),
    };
    grants.retain(|grant| grant.to != RoleId::PUBLIC || !role.withholds(database, kind));
    let is_own = |grant: &&DefaultGrant| (grant.kind, grant.schema) == (kind, schema);
    let own = role.defaults_in(database).filter(is_own);
    grants.extend(own.map(|grant| Grant {
        part: Part::Whole,
        to: grant.to,
        by: role.id,
        what: grant.what,
        passable: grant.passable,
    }));
    merge(&mut grants);
    grants
}

fn defaults(snapshot: &Snapshot) -> Vec<Values> {
    let names = Roles::of(snapshot);
    let database = snapshot.catalog.database().id;
    let kinds = [
        (ObjectKind::Table, "r"),
        (ObjectKind::Sequence, "S"),
        (ObjectKind::Schema, "n"),
        (ObjectKind::Routine, "f"),
    ];
    let mut rows: Vec<Values> = Vec::new();
    for role in snapshot.catalog.roles() {
        for (kind, letter) in kinds {
            let own = role
                .defaults_in(database)
                .filter(|grant| grant.kind == kind);
            let mut schemas: Vec<Option<NamespaceId>> = own.map(|grant| grant.schema).collect();
            schemas.sort_unstable();
            schemas.dedup();
            for schema in schemas {
                rows.push(vec![
                    // Nothing else refers to it.
                    oid(rows.len() as i64 + 1),
                    oid(i64::from(role.id.0)),
                    oid(schema.map_or(0, namespace_id_oid)),
                    text(letter),
                    names.list(&defaults_of(&role, database, kind, schema)),
                ]);
            }
        }
    }
    rows
}

fn condition(snapshot: &Snapshot, table: &Arc<Collection>, kept: Option<&Condition>) -> Value {
    kept.map(|kept| snapshot.printed_policy(table, kept, false))
        .into()
}

fn each_policy(
    snapshot: &Snapshot,
    mut row: impl FnMut(&Arc<Collection>, usize, &Policy) -> Values,
) -> Vec<Values> {
    let mut rows = Vec::new();
    for collection in snapshot.catalog.collections() {
        for (at, policy) in collection.policies.all.iter().enumerate() {
            rows.push(row(&collection, at, policy));
        }
    }
    rows
}

fn policies(snapshot: &Snapshot) -> Vec<Values> {
    each_policy(snapshot, |collection, at, policy| {
        let roles = policy.roles.iter().map(|role| i64::from(role.0));
        vec![
            oid(policy_oid(collection, at)),
            text(&policy.name),
            oid(table_oid(collection)),
            text(match policy.command {
                PolicyCommand::All => "*",
                PolicyCommand::Select => "r",
                PolicyCommand::Insert => "a",
                PolicyCommand::Update => "w",
                PolicyCommand::Delete => "d",
            }),
            Value::Bool(policy.is_permissive),
            roles.collect::<Vec<i64>>().into(),
            Place::PolicyUsing.value(table_oid(collection), at, policy.using.is_some()),
            Place::PolicyCheck.value(table_oid(collection), at, policy.check.is_some()),
        ]
    })
}

fn policy_view(snapshot: &Snapshot) -> Vec<Values> {
    let names = Roles::of(snapshot);
    each_policy(snapshot, |collection, _, policy| {
        let role = |role: &RoleId| match *role {
            RoleId::PUBLIC => "public".to_owned(),
            role => names.name(role),
        };
        let mut roles: Vec<String> = policy.roles.iter().map(role).collect();
        roles.sort_unstable();
        vec![
            text(collection.name.schema()),
            text(&*collection.name),
            text(&policy.name),
            text(if policy.is_permissive {
                "PERMISSIVE"
            } else {
                "RESTRICTIVE"
            }),
            roles.into(),
            text(policy.command.word()),
            condition(snapshot, collection, policy.using.as_ref()),
            condition(snapshot, collection, policy.check.as_ref()),
        ]
    })
}

fn masks(snapshot: &Snapshot) -> Vec<Values> {
    let mut rows = Vec::new();
    for table in snapshot.catalog.collections() {
        for at in table.kept() {
            rows.extend(table.policies.masks.get(&at).map(|mask| {
                vec![
                    oid(table_oid(&table)),
                    text(table.name.schema()),
                    text(&*table.name),
                    text(&table.columns[at].name),
                    text(mask.expression()),
                    Value::Bool(matches!(mask, nodedb_types::access::Mask::Derived(_))),
                ]
            }));
        }
    }
    rows
}
