//! The setting `trusted_owners`, with which a session refuses the objects of other roles (S3).
//!
//! A tool that must have `public` in its search path cannot know what a name will mean when its statement is bound. So the
//! check looks at the bound statement, and at the routines that a new definition has locked.

use nodedb_expr::catalog::SessionInfo;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::{Collection, Failure, RelationName, Result, RoleId, SqlState};

use super::Snapshot;

impl Snapshot {
    /// Returns the role as which the rules of `table` run while `actor` changes or checks it (S3).
    ///
    /// That is normally the table's owner. But a partition also has the rules of the tables above it, which may have other
    /// owners. So the result is the least privileged of these owners, and an actor who is one of them gains nothing.
    pub fn role_of_rules(&self, actor: RoleId, table: &Collection) -> RoleId {
        let above = std::iter::successors(self.parent(table), |own| self.parent(own));
        let tables = std::iter::once(table).chain(above.map(|own| &**own));
        let tables: Vec<&Collection> = tables.collect();
        let owns = |role: RoleId, of: &Collection| {
            role == of.access.owner || of.access.is_owned_by(&self.authority(role))
        };
        let mut role = if tables.iter().any(|of| owns(actor, of)) {
            actor
        } else {
            table.access.owner
        };
        for of in tables {
            if owns(role, of) {
                role = of.access.owner;
            }
        }
        role
    }

    /// Whether only superusers and the `trusted` roles own objects in a schema or can create some. No other role can
    /// then capture a name that is looked up there.
    pub fn is_schema_trusted(&self, name: &str, trusted: &[RoleId]) -> bool {
        let Some(schema) = self.schema(name) else {
            return false;
        };
        let mut roles = vec![schema.access.owner];
        let mut add = |role: RoleId| {
            if !roles.contains(&role) {
                roles.push(role);
            }
        };
        for grant in schema.access.whole(ObjectKind::Schema) {
            if grant.what.has(Privilege::Create) {
                add(grant.to);
            }
        }
        for object in self.all_objects() {
            let header = object.header();
            if header.name.schema() == name {
                add(header.access.owner);
            }
        }
        for table in self.all_collections() {
            if table.name.schema() == name {
                add(table.access.owner);
            }
        }
        (roles.iter()).all(|role| trusted.contains(role) || self.authority(*role).is_superuser)
    }

    /// Checks that the session may use these tables, views or routines under the setting `trusted_owners`. Each object is
    /// given as (owner, name). Fails with 42501 if an owner is not listed in the setting, unless it is a superuser or the
    /// session's own role.
    pub fn check_trusted<'a>(
        &self,
        session: &SessionInfo,
        objects: impl Iterator<Item = (RoleId, &'a RelationName)>,
    ) -> Result<()> {
        let Some(trusted) = &session.trusted_owners else {
            return Ok(());
        };
        for (owner, name) in objects {
            let role = self.role_by_id(owner);
            let role = role.map_or_else(|| owner.0.to_string(), |role| role.name.to_string());
            if owner != session.role
                && !trusted.contains(&role)
                && !self.authority(owner).is_superuser
            {
                let message = format!("{}.{name} of role {role} is not trusted", name.schema());
                return Err(Failure::new(SqlState::InsufficientPrivilege, message)
                    .with_detail("The setting trusted_owners does not list this role."));
            }
        }
        Ok(())
    }
}
