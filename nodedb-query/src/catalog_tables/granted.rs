//! Roles and privileges in `information_schema`.
//!
//! Each table shows the rows that concern the session's role: grants by it, to it, or to PUBLIC.

use nodedb_types::access::{Access, Authority, Grant, ObjectKind, Part, Privilege};
use nodedb_types::{RoleId, Value};

use super::access::Roles;
use super::privilege::{Relation, relations};
use super::{Row, Snapshot, Table, table_of, text};

const INFO: &str = "information_schema";
const TABLE_GRANTS: &str = "grantor text, grantee text, table_catalog text, table_schema text, table_name text, privilege_type text, is_grantable text, with_hierarchy text";

pub(super) static TABLES: &[Table] = &[
    table_of(INFO, "table_privileges", TABLE_GRANTS, |snapshot| {
        on_tables(snapshot, false)
    }),
    table_of(INFO, "role_table_grants", TABLE_GRANTS, |snapshot| {
        on_tables(snapshot, true)
    }),
    table_of(
        INFO,
        "column_privileges",
        "grantor text, grantee text, table_catalog text, table_schema text, table_name text, column_name text, privilege_type text, is_grantable text",
        on_columns,
    ),
    table_of(INFO, "enabled_roles", "role_name text", enabled_roles),
    table_of(
        INFO,
        "applicable_roles",
        "grantee text, role_name text, is_grantable text",
        applicable_roles,
    ),
];

pub(super) fn yes_or_no(is_so: bool) -> Value {
    text(if is_so { "YES" } else { "NO" })
}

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
    all.filter(Relation::has_rows).collect()
}

/// Writes rows about the grants for one relation.
struct Shown<'s> {
    snapshot: &'s Snapshot,
    roles: &'s Roles,
    relation: &'s Relation,
}

impl Shown<'_> {
    /// From the grantor to the table's name.
    fn head(&self, grant: &Grant) -> Row {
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
fn on_tables(snapshot: &Snapshot, is_own: bool) -> Vec<Row> {
    let (roles, who) = (Roles::of(snapshot), snapshot.catalog.who());
    let is_shown = |grant: &Grant| {
        let is_to_own = (!is_own || grant.to != RoleId::PUBLIC) && has_role(&who, grant.to);
        has_role(&who, grant.by) || is_to_own
    };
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

fn on_columns(snapshot: &Snapshot) -> Vec<Row> {
    let (roles, who) = (Roles::of(snapshot), snapshot.catalog.who());
    let is_shown = |grant: &&Grant| has_role(&who, grant.by) || has_role(&who, grant.to);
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
                if !ObjectKind::Column.all().has(privilege) || known.contains(&one) {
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

fn enabled_roles(snapshot: &Snapshot) -> Vec<Row> {
    let who = snapshot.catalog.who();
    let roles = snapshot.catalog.roles().into_iter();
    let own = roles.filter(|role| has_role(&who, role.id));
    own.map(|role| vec![text(&*role.name)]).collect()
}

fn applicable_roles(snapshot: &Snapshot) -> Vec<Row> {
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
