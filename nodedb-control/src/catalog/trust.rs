//! The setting `trusted_owners`, with which a session refuses the objects of other roles (S3).
//!
//! A tool that must have `public` in its search path cannot know what a name will mean when its statement is bound. So the
//! check looks at the bound statement, and at the routines that a new definition has locked.

use nodedb_expr::catalog::SessionInfo;
use nodedb_types::{Failure, RelationName, Result, RoleId, SqlState};

use super::Snapshot;

impl Snapshot {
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
