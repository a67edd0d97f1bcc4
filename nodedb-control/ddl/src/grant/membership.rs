//! `GRANT role TO role` and its `REVOKE`: memberships and their admin option.

use std::sync::Arc;

use nodedb_sql::statement::grant::Passing;
use nodedb_types::access::Authority;
use nodedb_types::role::{Membership, Right, Role};
use nodedb_types::{Failure, Result, SqlState};
use sqlparser::ast::Ident;

use super::super::change::{DdlContext, Outcome};
use super::super::role;
use super::super::stop::Stop;

/// Whether the current role may grant membership in a role.
fn administers(
    who: &Authority,
    catalog: &nodedb_transaction::catalog::Snapshot,
    of: &Role,
) -> bool {
    let own = catalog.role_by_id(who.role);
    let is_admin = |role: &Arc<Role>| {
        let mut all = role.member_of.iter();
        all.any(|membership| membership.of == of.id && membership.is_admin)
    };
    let may_create = own.as_ref().is_some_and(|own| own.has(Right::CreateRole));
    who.is_superuser
        || may_create && !of.has(Right::Superuser) && !catalog.runs_scripts(of.id)
        || own.as_ref().is_some_and(is_admin)
}

/// Builds the memberships that make a new role a member of each of `roles`. Fails unless the current role may administer
/// all of `roles`.
pub(crate) fn entered(ddl: &DdlContext, roles: &[Ident]) -> Result<Vec<Membership>> {
    let (catalog, who) = (ddl.catalog(), ddl.who());
    let mut all: Vec<Membership> = Vec::new();
    for name in roles {
        let of = ddl.role(name)?;
        if !administers(&who, &catalog, &of) {
            return Err(not_admin(&of));
        }
        if all.iter().all(|known| known.of != of.id) {
            all.push(Membership {
                of: of.id,
                by: who.role,
                is_admin: false,
            });
        }
    }
    Ok(all)
}

fn not_admin(of: &Role) -> Failure {
    let message = format!("must have admin option on role \"{}\"", of.name);
    Failure::new(SqlState::InsufficientPrivilege, message)
}

pub(super) async fn memberships(
    ddl: &DdlContext,
    roles: &[Ident],
    passing: &Passing,
    stop: &mut Stop,
) -> Result<Outcome> {
    let mut notices = Vec::new();
    for member in &passing.roles {
        for role in roles {
            let (of, member) = (ddl.role(role)?, ddl.role(member)?);
            let (catalog, who) = (ddl.catalog(), ddl.who());
            if !administers(&who, &catalog, &of) {
                return Err(not_admin(&of));
            }
            ddl.keep_role(of.id, stop).await?;
            if passing.is_grant {
                role::keep_memberships(ddl, of.id, stop).await?;
            }
            let name = member.name.clone();
            let member = role::held(ddl, &name, |_| Ok(()), stop).await?;
            let catalog = ddl.catalog();
            let mut changed = member.clone();
            let known = changed.member_of.iter().position(|m| m.of == of.id);
            if passing.is_grant && catalog.roles_of(of.id, false).contains(&member.id) {
                let message = format!(
                    "role \"{}\" is a member of role \"{}\"",
                    of.name, member.name
                );
                return Err(Failure::new(SqlState::InvalidGrantOperation, message));
            }
            match (passing.is_grant, known) {
                (true, Some(at)) if passing.option => changed.member_of[at].is_admin = true,
                (true, Some(_)) => {
                    let message = format!(
                        "role \"{}\" is already a member of role \"{}\"",
                        member.name, of.name
                    );
                    notices.push(Failure::new(SqlState::SuccessfulCompletion, message));
                }
                (true, None) => changed.member_of.push(Membership {
                    of: of.id,
                    by: who.role,
                    is_admin: passing.option,
                }),
                (false, Some(at)) if passing.option => changed.member_of[at].is_admin = false,
                (false, Some(at)) => {
                    changed.member_of.remove(at);
                }
                (false, None) => {
                    let message = format!(
                        "role \"{}\" is not a member of role \"{}\"",
                        member.name, of.name
                    );
                    notices.push(Failure::new(SqlState::PrivilegeNotRevoked, message));
                }
            }
            if changed != member {
                role::write(ddl, changed).await?;
            }
        }
    }
    Ok(Outcome::noted(notices))
}
