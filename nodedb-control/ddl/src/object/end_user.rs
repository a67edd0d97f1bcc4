//! `CREATE` and `ALTER AUTH PROVIDER`, `GRANT` and `REVOKE RESTRICTED ACCESS`, and `ALTER ROLE … BUDGET`.

use std::sync::Arc;

use nodedb_sql::name::fold;
use nodedb_sql::statement::end_user::{EndUserStatement, Keys, ProviderClauses};
use nodedb_sql::statement::grant::Objects;
use nodedb_transaction::catalog::model::invalid;
use nodedb_transaction::catalog::object::{AuthProvider, Kind, Object};
use nodedb_transaction::catalog::stream;
use nodedb_transaction::node::ledger::PRIVACY_VERSION;
use nodedb_types::access::{Access, Part};
use nodedb_types::limits::KEY_SET_BYTES_MAX;
use nodedb_types::role::{Right, Role};
use nodedb_types::role_budget::{Budget, Limit, PAYER};
use nodedb_types::{Failure, RelationName, Result, SqlState, untrusted_json};
use serde_json::Value as Json;

use super::{owned, routine};
use crate::change::{DdlContext, Outcome, exists};
use crate::stop::Stop;
use crate::{grant, role};

/// The cluster version that introduced these statements and restricted tokens. An older node would ignore a restriction.
const VERSION: u16 = 5;
/// The shortest secret of a provider, as RFC 7518 demands for HS256.
const SECRET_BYTES_MIN: usize = 32;

/// Fails with 55000 while the cluster may have a node that knows no end users (R8).
pub fn check_version(ddl: &DdlContext) -> Result<()> {
    ddl.require_cluster_version(VERSION, "this statement")
}

/// Fails with 22023 for a role that can have neither restricted sessions nor a budget.
pub fn check_restrictable(role: &Role) -> Result<()> {
    if role.has(Right::Superuser) || role.id.is_predefined() {
        Err(invalid(format!(
            "role \"{}\" is a superuser or predefined, and cannot be limited",
            role.name
        )))
    } else {
        Ok(())
    }
}

pub async fn run(
    ddl: &DdlContext,
    statement: EndUserStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    check_version(ddl)?;
    match statement {
        EndUserStatement::Access { is_grant, on } => open(ddl, &on, is_grant, stop).await?,
        _ if !ddl.who().is_superuser => {
            let message = "must be superuser to define auth providers and budgets";
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        EndUserStatement::CreateProvider {
            name,
            if_not_exists,
            clauses,
        } => {
            let name = RelationName::new("", fold(&name)?);
            match owned::reserve_name(ddl, (Kind::AuthProvider, &name), stop).await {
                Err(failure) if failure.code() == SqlState::DuplicateObject => {
                    return exists(failure, if_not_exists);
                }
                reserved => reserved?,
            }
            let blank = AuthProvider {
                id: super::new_id(ddl, stop).await?,
                name,
                issuer: String::new(),
                audience: String::new(),
                keys: Keys::Set(String::new()),
                roles: Vec::new(),
                role_claim: "role".to_owned(),
                is_enabled: true,
                enabled_in_copy: ddl.worker().node.sessions.consumers.held.database(),
                // It belongs to the built-in superuser, so it never passes to an ordinary role.
                access: Access::default(),
            };
            super::insert(ddl, configured(ddl, blank, *clauses, stop).await?).await?;
        }
        EndUserStatement::AlterProvider { name, clauses } => {
            let name = RelationName::new("", fold(&name)?);
            if let Object::AuthProvider(old) =
                owned::require_own(ddl, Kind::AuthProvider, &name, stop).await?
            {
                let mut own = Arc::unwrap_or_clone(old);
                if clauses.is_enabled == Some(true) {
                    own.enabled_in_copy = ddl.worker().node.sessions.consumers.held.database();
                }
                super::replace(ddl, configured(ddl, own, *clauses, stop).await?).await?;
            }
        }
        EndUserStatement::Budget {
            role: name,
            is_total,
            limits,
        } => {
            let mut held =
                role::held(ddl, &ddl.role(&name)?.name, check_restrictable, stop).await?;
            match &limits[..] {
                [(option, payer)] if option == PAYER && !is_total => {
                    set_payer(ddl, &mut held, payer, stop).await?;
                }
                _ => set_budget(&mut held, is_total, &limits)?,
            }
            role::write(ddl, held).await?;
        }
    }
    Ok(Outcome::Done)
}

/// Applies the clauses of a statement to a provider, and checks the result.
async fn configured(
    ddl: &DdlContext,
    mut own: AuthProvider,
    clauses: ProviderClauses,
    stop: &mut Stop,
) -> Result<Object> {
    let admitted = own.is_enabled.then(|| own.issuer.clone());
    own.issuer = clauses.issuer.unwrap_or(own.issuer);
    own.audience = clauses.audience.unwrap_or(own.audience);
    own.keys = match (clauses.keys, own.keys) {
        (None, old) | (Some(Keys::Hidden), old @ Keys::Secret(_)) => old,
        (Some(new), _) => new,
    };
    own.is_enabled = clauses.is_enabled.unwrap_or(own.is_enabled);
    if !own.is_enabled || own.keys == Keys::Hidden {
        ddl.require_cluster_version(PRIVACY_VERSION, "an auth provider that accepts no tokens")?;
    }
    if let Keys::Set(text) = &mut own.keys {
        // The first character tells a key set from a URL.
        *text = text.trim().to_owned();
    }
    own.role_claim = clauses.role_claim.unwrap_or(own.role_claim);
    if !clauses.roles.is_empty() {
        own.roles.clear();
    }
    for name in &clauses.roles {
        let role = ddl.role(name)?;
        check_restrictable(&role)?;
        ddl.keep_role(role.id, stop).await?;
        own.roles.push(role.id);
    }
    if own.issuer.is_empty()
        || own.audience.is_empty()
        || own.roles.is_empty()
        || own.keys == Keys::Set(String::new())
    {
        return Err(invalid(
            "an auth provider needs ISSUER, AUDIENCE, ROLES, and JWKS or SECRET",
        ));
    }
    match &own.keys {
        Keys::Secret(secret) if secret.0.len() < SECRET_BYTES_MIN => {
            return Err(invalid(format!(
                "the secret must have at least {SECRET_BYTES_MIN} bytes"
            )));
        }
        Keys::Secret(_) | Keys::Hidden => {}
        Keys::Set(set) if set.starts_with('{') => check_key_set(set)?,
        Keys::Set(url) => ddl
            .worker()
            .node
            .sessions
            .consumers
            .outbound()?
            .check(url)?,
    }
    if own.is_enabled && !clauses.shares_subjects && admitted.as_ref() != Some(&own.issuer) {
        check_one_issuer(ddl, &own)?;
    }
    Ok(Object::AuthProvider(Arc::new(own)))
}

/// Fails with 22023 if an enabled provider has another issuer than `own`. A user of one could get the rows of a user of the other.
fn check_one_issuer(ddl: &DdlContext, own: &AuthProvider) -> Result<()> {
    let catalog = ddl.catalog();
    let mut others = catalog.auth_providers().filter(|other| other.id != own.id);
    match others.find(|other| other.is_enabled && other.issuer != own.issuer) {
        None => Ok(()),
        Some(other) => Err(invalid(format!(
            "auth provider \"{}\" has another issuer",
            other.name
        ))
        .with_detail("Two issuers can give the same subject, and so the same auth.uid(), to different people.")
        .with_hint("Add SHARED SUBJECTS if that cannot happen, or if all policies also compare auth.jwt() ->> 'iss'.")),
    }
}

/// Every role can read a key set in `ndb_auth_providers`, so it must have no private or symmetric key.
fn check_key_set(text: &str) -> Result<()> {
    let is_public = |key: &Json| key.get("d").or(key.get("k")).is_none();
    let set: Json = untrusted_json::parse(text).unwrap_or_default();
    match set["keys"].as_array() {
        Some(keys) if text.len() <= KEY_SET_BYTES_MAX && keys.iter().all(is_public) => Ok(()),
        _ => Err(invalid(
            "JWKS must be a URL, or a JSON Web Key Set of public keys",
        )),
    }
}

/// Makes `role` use the budget of the role `name` instead of its own, as if that role had created it.
async fn set_payer(ddl: &DdlContext, role: &mut Role, name: &str, stop: &mut Stop) -> Result<()> {
    let catalog = ddl.catalog();
    let named = catalog.role(name).ok_or_else(|| {
        Failure::new(
            SqlState::UndefinedObject,
            format!("role \"{name}\" does not exist"),
        )
    })?;
    check_restrictable(&named)?;
    let is_paid = |other: &Arc<Role>| other.budget.payer == Some(role.id);
    if named.id == role.id || catalog.all_roles().iter().any(is_paid) {
        return Err(invalid(format!(
            "role \"{}\" cannot both be a payer and have one",
            role.name
        )));
    }
    ddl.keep_role(named.id, stop).await?;
    role::keep_payer(ddl, named.payer(), stop).await?;
    role.budget = Budget {
        payer: Some(named.payer()),
        ..Budget::default()
    };
    Ok(())
}

/// The role pays for itself from now on, even if another role has created it.
fn set_budget(role: &mut Role, is_total: bool, given: &[(String, String)]) -> Result<()> {
    role.budget.payer = None;
    let limits = if is_total {
        &mut role.budget.total
    } else {
        &mut role.budget.each
    };
    if given.is_empty() {
        limits.clear();
    }
    for (name, value) in given {
        let limit = Limit::named(name)?;
        if is_total && !limit.is_sum() {
            return Err(invalid(format!("{name} cannot be part of a total budget")));
        }
        if value.eq_ignore_ascii_case("default") {
            limits.remove(&limit);
        } else {
            limits.insert(limit, limit.parse(value)?);
        };
    }
    Ok(())
}

/// Opens objects to restricted sessions, or closes them. Only their owner can.
async fn open(ddl: &DdlContext, on: &Objects, is_open: bool, stop: &mut Stop) -> Result<()> {
    let (catalog, mut all) = (ddl.catalog(), Vec::new());
    let unsupported = || {
        Failure::unsupported("RESTRICTED ACCESS on these objects")
            .with_hint("Name each table, view, topic, change stream or routine.")
    };
    match on {
        Objects::Tables(names) => {
            for name in names {
                match grant::relation(ddl, catalog.relation(name)?)? {
                    grant::Object::Sequence(_) => return Err(unsupported()),
                    relation => all.push((relation, Part::Whole)),
                }
            }
        }
        Objects::Routines(signatures) => {
            for signature in signatures {
                all.push((
                    grant::Object::Routine(routine::find(ddl, signature)?),
                    Part::Whole,
                ));
            }
        }
        Objects::Streams(names) => {
            for name in names {
                for one in stream::readable(&catalog, &ddl.who(), &fold(name)?)? {
                    all.push((
                        grant::Object::Table(one.table.name.clone()),
                        Part::Stream(one.stream.id),
                    ));
                }
            }
        }
        _ => return Err(unsupported()),
    }
    for (object, part) in all {
        let (kind, name) = object.shown();
        let change = |access: &mut Access| {
            access.opened.retain(|other| *other != part);
            access.opened.extend(is_open.then_some(part));
            ddl.owns(access, kind, name)
        };
        grant::change(ddl, &object, change, stop).await?;
    }
    Ok(())
}
