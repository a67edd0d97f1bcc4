//! `pg_shdepend`: which objects depend on which roles.

use std::collections::BTreeSet;

use nodedb_expr::catalog::lookup::Object;
use nodedb_expr::oid::policy_oid;
use nodedb_types::RoleId;
use nodedb_types::access::{Access, Part};

use super::layout::Layout;
use super::{Row, Snapshot, Table, named, namespace_names, routine_oid};

pub(super) static TABLES: &[Table] = &[named("pg_shdepend", rows)];

const OWNER: &str = "o";
const GRANTED: &str = "a";
const IN_POLICY: &str = "r";

/// The rows for the objects of one database, or for the databases themselves.
struct Dependencies {
    database: i64,
    rows: Vec<Row>,
}

impl Dependencies {
    /// As in PostgreSQL, nothing is recorded for the roles that always exist.
    fn add(&mut self, (class, oid): (&str, i64), column: i32, role: RoleId, kind: &str) {
        if role != RoleId::PUBLIC && role != RoleId::OWNER && !role.is_predefined() {
            self.rows.push(row! {
                dbid: self.database, classid: Layout::class(class), objid: oid, objsubid: column,
                refclassid: Layout::class("pg_authid"), refobjid: i64::from(role.0), deptype: kind,
            });
        }
    }

    fn add_access(&mut self, object: (&str, i64), access: &Access) {
        self.add(object, 0, access.owner, OWNER);
        let mut named = BTreeSet::new();
        for grant in access.whole.iter().flatten().chain(&access.parts) {
            let column = match grant.part {
                Part::Column(at) => at as i32 + 1,
                _ => 0,
            };
            named.extend([(column, grant.to), (column, grant.by)]);
        }
        for (column, role) in named {
            if role != access.owner {
                self.add(object, column, role, GRANTED);
            }
        }
    }
}

fn rows(snapshot: &Snapshot) -> Vec<Row> {
    let catalog = &snapshot.catalog;
    let mut all = Dependencies {
        database: 0,
        rows: Vec::new(),
    };
    for own in catalog.databases().iter() {
        all.add_access(("pg_database", i64::from(own.id.oid())), &own.access);
    }
    all.database = i64::from(catalog.database().id.oid());
    for (oid, name) in namespace_names(catalog) {
        all.add_access(("pg_namespace", oid), &snapshot.schema_access(&name));
    }
    for (oid, own) in super::privilege::relations(catalog) {
        if !matches!(own.object, Object::Other(_)) {
            all.add_access(("pg_class", oid), own.access());
        }
    }
    for own in catalog.routines().iter() {
        all.add_access(("pg_proc", routine_oid(own)), &own.access);
    }
    for own in catalog.user_types().iter() {
        all.add_access(("pg_type", i64::from(own.oid())), &own.access);
    }
    for own in catalog.publications() {
        let oid = nodedb_expr::oid::collection_oid(own.id);
        all.add_access(("pg_publication", oid), &own.access);
    }
    for table in catalog.collections() {
        for (at, policy) in table.policies.all.iter().enumerate() {
            for role in policy.roles.iter() {
                all.add(("pg_policy", policy_oid(&table, at)), 0, *role, IN_POLICY);
            }
        }
    }
    all.rows
}
