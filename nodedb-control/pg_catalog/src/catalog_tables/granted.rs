//! Roles and privileges in `information_schema`.
//!
//! Each table shows the rows that concern the session's role: grants by it, to it, or to PUBLIC.

use nodedb_expr::catalog::lookup::{Object, Relation};
use nodedb_types::access::{Access, Authority, Grant, ObjectKind, Part, Privilege, Privileges};
use nodedb_types::{RelationName, RoleId, Value};

use super::access::Roles;
use super::privilege::relations;
use super::{Row, Snapshot, Table, Values, named, table_of, text, yes_or_no};

const TABLE_GRANTS: &str = "grantor, grantee, table_catalog, table_schema, table_name, privilege_type, is_grantable, with_hierarchy";

const COLUMN_GRANTS: &str = "grantor, grantee, table_catalog, table_schema, table_name, column_name, privilege_type, is_grantable";

pub(super) static TABLES: &[Table] = &[
    table_of("table_privileges", TABLE_GRANTS, |snapshot| {
        on_tables(snapshot, false)
    }),
    table_of("role_table_grants", TABLE_GRANTS, |snapshot| {
        on_tables(snapshot, true)
    }),
    table_of("column_privileges", COLUMN_GRANTS, |snapshot| {
        on_columns(snapshot, false)
    }),
    table_of("role_column_grants", COLUMN_GRANTS, |snapshot| {
        on_columns(snapshot, true)
    }),
    named("routine_privileges", |snapshot| {
        on_routines(snapshot, false)
    }),
    named("role_routine_grants", |snapshot| {
        on_routines(snapshot, true)
    }),
    named("usage_privileges", |snapshot| {
        on_sequences_and_domains(snapshot, false)
    }),
    named("role_usage_grants", |snapshot| {
        on_sequences_and_domains(snapshot, true)
    }),
    named("udt_privileges", |snapshot| on_types(snapshot, false)),
    named("role_udt_grants", |snapshot| on_types(snapshot, true)),
    table_of(
        "administrable_role_authorizations",
        "grantee, role_name, is_grantable",
        |snapshot| {
            applicable_roles(snapshot)
                .into_iter()
                .filter(|row| row.last() == Some(&yes_or_no(true)))
                .collect()
        },
    ),
    table_of("enabled_roles", "role_name", enabled_roles),
    table_of(
        "applicable_roles",
        "grantee, role_name, is_grantable",
        applicable_roles,
    ),
];

fn has_role(who: &Authority, role: RoleId) -> bool {
    who.is_superuser || who.has_role(role)
}

/// The privileges of grants, one by one, with whether each may be granted further.
fn each<'g>(
    grants: impl IntoIterator<Item = &'g Grant>,
) -> impl Iterator<Item = (&'g Grant, Privilege, bool)> {
    let one = |grant: &'g Grant| {
        let what = grant.what.iter();
        what.map(move |privilege| (grant, privilege, grant.passable.has(privilege)))
    };
    grants.into_iter().flat_map(one)
}

/// Tables and views, in the order of their names.
fn with_rows(snapshot: &Snapshot) -> Vec<Relation> {
    let all = relations(&snapshot.catalog).into_iter();
    let all = all.map(|(_, relation)| relation);
    let is_materialized = |own: &Relation| matches!(&own.object, Object::Table(table) if table.materialized.is_some());
    all.filter(|own| own.has_rows() && !is_materialized(own))
        .collect()
}

/// Writes rows about the grants for one relation.
struct Shown<'s> {
    snapshot: &'s Snapshot,
    roles: &'s Roles,
    relation: &'s Relation,
}

impl Shown<'_> {
    /// From the grantor to the table's name.
    fn head(&self, grant: &Grant) -> Values {
        vec![
            text(self.roles.name(grant.by)),
            text(match grant.to {
                RoleId::PUBLIC => "PUBLIC".to_owned(),
                role => self.roles.name(role),
            }),
            text(&self.snapshot.session.database),
            text(self.relation.name.schema()),
            text(&*self.relation.name),
        ]
    }

    /// An owner may grant everything.
    fn is_grantable(&self, grant: &Grant, is_passable: bool) -> Value {
        let of_owner = || {
            let grantee = self.snapshot.catalog.authority(grant.to);
            self.relation.access().is_owned_by(&grantee)
        };
        yes_or_no(is_passable || of_owner())
    }
}

/// `is_own`: without what only everybody was granted.
fn is_shown(who: &Authority, grant: &Grant, is_own: bool) -> bool {
    has_role(who, grant.by) || (!is_own || grant.to != RoleId::PUBLIC) && has_role(who, grant.to)
}

/// A row for each grant of one privilege on an object that these columns name.
fn of_privilege(
    snapshot: &Snapshot,
    (grants, wanted): (&[Grant], Privilege),
    is_own: bool,
    object: &Row,
) -> Vec<Row> {
    let (roles, who) = (Roles::of(snapshot), snapshot.catalog.who());
    let shown = each(grants)
        .filter(|(grant, privilege, _)| *privilege == wanted && is_shown(&who, grant, is_own));
    shown.map(|(grant, _, is_passable)| {
let grantee = if grant.to == RoleId::PUBLIC { "PUBLIC".to_owned() } else { roles.name(grant.to) };
let own = row! { grantor: roles.name(grant.by), grantee: grantee, privilege_type: wanted.word(), is_grantable: yes_or_no(is_passable || grant.to == grant.by) };
[own, object.clone()].concat() }).collect()
}

fn on_routines(snapshot: &Snapshot, is_own: bool) -> Vec<Row> {
    let database = snapshot.database();
    snapshot.catalog.routines().iter().flat_map(|own| {
let object = row! {
    specific_catalog: database, specific_schema: own.name.schema(), specific_name: super::routine::specific_name(own),
    routine_catalog: database, routine_schema: own.name.schema(), routine_name: &*own.name,
};
of_privilege(snapshot, (&own.access.whole(ObjectKind::Routine), Privilege::Execute), is_own, &object) }).collect()
}

/// The grants of `USAGE` on sequences and domains. The sequence of an identity column is a part of its table.
fn on_sequences_and_domains(snapshot: &Snapshot, is_own: bool) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut add = |name: &RelationName, kind: &str, grants: &[Grant]| {
        let object = row! { object_catalog: snapshot.database(), object_schema: name.schema(), object_name: &**name, object_type: kind };
        rows.extend(of_privilege(
            snapshot,
            (grants, Privilege::Usage),
            is_own,
            &object,
        ));
    };
    for own in snapshot
        .catalog
        .sequences()
        .into_iter()
        .map(|state| state.definition)
    {
        if !own.owner.is_some_and(|owner| owner.is_identity) {
            add(
                &own.name,
                "SEQUENCE",
                &own.access.whole(ObjectKind::Sequence),
            );
        }
    }
    for own in snapshot.catalog.user_types() {
        if own.as_domain().is_some() {
            add(&own.name, "DOMAIN", &type_grants(&own.access));
        }
    }
    rows
}

/// Every role may use every type.
fn type_grants(access: &Access) -> [Grant; 2] {
    [access.owner, RoleId::PUBLIC].map(|to| Grant {
        part: Part::Whole,
        to,
        by: access.owner,
        what: Privileges::of(Privilege::Usage),
        passable: Privileges::NONE,
    })
}

/// The grants on composite types, and on the row types of tables and views.
fn on_types(snapshot: &Snapshot, is_own: bool) -> Vec<Row> {
    let (catalog, mut rows) = (&snapshot.catalog, Vec::new());
    let mut add = |name: &RelationName, access: &Access| {
        let object = row! { udt_catalog: snapshot.database(), udt_schema: name.schema(), udt_name: &**name, privilege_type: "TYPE USAGE" };
        let grants = type_grants(access);
        rows.extend(of_privilege(
            snapshot,
            (&grants, Privilege::Usage),
            is_own,
            &object,
        ));
    };
    for own in catalog.user_types() {
        if matches!(own.body, nodedb_expr::user_type::Body::Composite(_)) {
            add(&own.name, &own.access);
        }
    }
    catalog
        .collections()
        .iter()
        .for_each(|own| add(&own.name, &own.access));
    catalog
        .views()
        .iter()
        .for_each(|own| add(&own.name, &own.access));
    rows
}

fn on_tables(snapshot: &Snapshot, is_own: bool) -> Vec<Values> {
    let (roles, who) = (Roles::of(snapshot), snapshot.catalog.who());
    let is_shown = |grant: &Grant| is_shown(&who, grant, is_own);
    let mut rows = Vec::new();
    for relation in &with_rows(snapshot) {
        let shown = Shown {
            snapshot,
            roles: &roles,
            relation,
        };
        let whole = relation.access().whole(ObjectKind::Table);
        for (grant, privilege, is_passable) in each(whole.iter().filter(|g| is_shown(g))) {
            let mut row = shown.head(grant);
            row.push(text(privilege.word()));
            row.push(shown.is_grantable(grant, is_passable));
            row.push(yes_or_no(privilege == Privilege::Select));
            rows.push(row);
        }
    }
    rows
}

/// The grants for a column: those for the whole relation, and its own.
fn for_column(access: &Access, whole: &[Grant], at: usize) -> Vec<Grant> {
    let own = access.parts.iter();
    let own = own.filter(|grant| grant.part == Part::Column(at)).copied();
    whole.iter().copied().chain(own).collect()
}

fn on_columns(snapshot: &Snapshot, is_own: bool) -> Vec<Values> {
    let (roles, who) = (Roles::of(snapshot), snapshot.catalog.who());
    let is_shown = |grant: &&Grant| is_shown(&who, grant, is_own);
    let mut rows = Vec::new();
    for relation in &with_rows(snapshot) {
        let shown = Shown {
            snapshot,
            roles: &roles,
            relation,
        };
        let whole = relation.access().whole(ObjectKind::Table);
        for (at, column) in relation.columns() {
            let grants = for_column(relation.access(), &whole, at);
            let mut known = Vec::new();
            for (grant, privilege, is_passable) in each(grants.iter().filter(is_shown)) {
                let one = (grant.by, grant.to, privilege, is_passable);
                if !ObjectKind::Column.grantable().has(privilege) || known.contains(&one) {
                    continue;
                }
                known.push(one);
                let mut row = shown.head(grant);
                row.push(text(column));
                row.push(text(privilege.word()));
                row.push(shown.is_grantable(grant, is_passable));
                rows.push(row);
            }
        }
    }
    rows
}

fn enabled_roles(snapshot: &Snapshot) -> Vec<Values> {
    let who = snapshot.catalog.who();
    let roles = snapshot.catalog.roles().into_iter();
    let own = roles.filter(|role| has_role(&who, role.id));
    own.map(|role| vec![text(&*role.name)]).collect()
}

fn applicable_roles(snapshot: &Snapshot) -> Vec<Values> {
    let (names, who) = (Roles::of(snapshot), snapshot.catalog.who());
    let mut rows = Vec::new();
    for role in snapshot.catalog.roles() {
        for membership in &role.member_of {
            if has_role(&who, role.id) {
                rows.push(vec![
                    text(&*role.name),
                    text(names.name(membership.of)),
                    yes_or_no(membership.is_admin),
                ]);
            }
        }
    }
    rows
}
