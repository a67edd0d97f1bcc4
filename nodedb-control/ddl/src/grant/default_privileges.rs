//! `ALTER DEFAULT PRIVILEGES`: the grants that a role's new objects get.

use nodedb_sql::name::fold;
use nodedb_sql::statement::grant::{Passing, Wanted, privileges};
use nodedb_types::access::{ObjectKind, Privileges};
use nodedb_types::role::DefaultGrant;
use nodedb_types::{DatabaseId, Failure, NamespaceId, Result, RoleId, SqlState};
use sqlparser::ast::Ident;

use super::super::change::{DdlContext, Outcome};
use super::super::stop::Stop;
use super::super::{namespace, role};
use super::gone;

/// `ALTER DEFAULT PRIVILEGES`.
pub(super) async fn defaults(
    ddl: &DdlContext,
    by: &[Ident],
    schemas: &[Ident],
    what: &[Wanted],
    (kind, passing): (ObjectKind, &Passing),
    stop: &mut Stop,
) -> Result<Outcome> {
    let (whole, columns) = privileges(what, kind, passing.is_grant)?;
    if !columns.is_empty() {
        let message = "default privileges cannot be set for columns";
        return Err(Failure::new(SqlState::InvalidGrantOperation, message));
    }
    let to = passing.roles.iter().map(|role| ddl.grantee(role));
    let to: Vec<RoleId> = to.collect::<Result<_>>()?;
    for role in &to {
        ddl.keep_role(*role, stop).await?;
    }
    let (catalog, who) = (ddl.catalog(), ddl.who());
    let mut places = Vec::new();
    for name in schemas {
        let name = fold(name)?;
        let schema = catalog.schema(&name).ok_or_else(|| {
            let message = format!("schema \"{name}\" does not exist");
            Failure::new(SqlState::InvalidSchemaName, message)
        })?;
        namespace::share(ddl, &name, stop).await?;
        places.push(Some(schema.id));
    }
    if places.is_empty() {
        places.push(None);
    }
    let own = || catalog.role_by_id(who.role).ok_or_else(gone);
    let makers = if by.is_empty() {
        vec![own()?]
    } else {
        by.iter()
            .map(|role| ddl.role(role))
            .collect::<Result<_>>()?
    };
    for maker in makers {
        if !who.is_superuser && !who.has_role(maker.id) {
            return Err(Failure::new(
                SqlState::InsufficientPrivilege,
                "permission denied to change default privileges",
            ));
        }
        if !passing.is_grant && !passing.option && schemas.is_empty() && to.contains(&maker.id) {
            return Err(Failure::unsupported(
                "revoking default privileges from the role that creates the objects",
            )
            .with_hint("Revoke them on each object after it is created."));
        }
        let maker = role::held(ddl, &maker.name, |_| Ok(()), stop).await?;
        let mut changed = maker.clone();
        for schema in &places {
            // The creating role has all privileges without an entry.
            let has_all = |to: &&RoleId| **to == maker.id && schema.is_none() && !passing.option;
            for to in to.iter().filter(|to| !has_all(to)) {
                stop.step().await?;
                change_default(
                    &mut changed.defaults,
                    (ddl.database(), *schema),
                    kind,
                    *to,
                    whole,
                    passing,
                );
            }
        }
        if changed != maker {
            role::write(ddl, changed).await?;
        }
    }
    Ok(Outcome::Done)
}

fn change_default(
    all: &mut Vec<DefaultGrant>,
    (database, schema): (DatabaseId, Option<NamespaceId>),
    kind: ObjectKind,
    to: RoleId,
    what: Privileges,
    passing: &Passing,
) {
    let is_same = |grant: &DefaultGrant| {
        (grant.database, grant.schema, grant.kind, grant.to) == (database, schema, kind, to)
    };
    let mut grant = DefaultGrant {
        database,
        schema,
        kind,
        to,
        what: Privileges::NONE,
        passable: Privileges::NONE,
    };
    if let Some(at) = all.iter().position(is_same) {
        grant = all.remove(at);
    }
    match (passing.is_grant, passing.option) {
        (true, option) => {
            grant.what = grant.what.and(what);
            if option {
                grant.passable = grant.passable.and(what);
            }
        }
        (false, only_option) => {
            grant.passable = grant.passable.without(what);
            if !only_option {
                grant.what = grant.what.without(what);
            }
        }
    }
    // An empty entry takes away what everybody gets by default.
    let is_withheld = schema.is_none() && to == RoleId::PUBLIC && !kind.of_public().is_empty();
    if grant.what.is_empty() == is_withheld {
        all.push(grant);
    }
}
