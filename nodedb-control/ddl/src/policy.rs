//! `CREATE`, `ALTER` and `DROP POLICY`, and the revalidation of policies after a schema change.

use std::sync::Arc;

use nodedb_transaction::catalog::dependency::{Address, Part};
use nodedb_types::access::{Condition, Policy, PolicyCommand};
use nodedb_types::comment::Described;
use nodedb_types::{Collection, Failure, RelationName, Result, RoleId, SqlState};
use sqlparser::ast::{Expr, Ident};

use super::cascade;
use super::change::{DdlContext, Outcome};
use super::stop::Stop;
use nodedb_sql::name::fold;
use nodedb_sql::statement::alter_table::RowSecurity;
use nodedb_sql::statement::policy::{Action, PolicyClauses, PolicyStatement};

impl DdlContext {
    /// Binds the conditions of a collection's policies.
    fn check_policies(&self, of: &Collection) -> Result<()> {
        let collection = Arc::new(of.clone());
        for policy in &of.policies.all {
            for condition in [&policy.using, &policy.check].into_iter().flatten() {
                self.bind(|context| nodedb_query::check_policy(&collection, condition, context))?;
            }
        }
        Ok(())
    }

    /// Returns the table and name of each row policy whose conditions no longer bind.
    pub fn broken_policies(&self) -> Vec<(RelationName, String)> {
        let catalog = self.catalog();
        let mut broken = Vec::new();
        for table in catalog.all_collections() {
            for policy in &table.policies.all {
                let conditions = [&policy.using, &policy.check].into_iter().flatten();
                let mut bound = conditions.map(|condition| {
                    self.bind(|context| nodedb_query::check_policy(table, condition, context))
                });
                if bound.any(|bound| bound.is_err()) {
                    broken.push((table.name.clone(), policy.name.clone()));
                }
            }
        }
        broken
    }

    /// Checks the row policies after tables were changed or dropped. It drops newly broken policies if `cascade` is set,
    /// and otherwise fails with 2BP01. `before` lists the policies that were broken already.
    pub async fn revalidate_policies(
        &self,
        before: &[(RelationName, String)],
        cascade: bool,
        stop: &mut Stop,
    ) -> Result<Vec<Failure>> {
        let broken = || {
            let mut broken = self.broken_policies();
            broken.retain(|policy| !before.contains(policy));
            broken
        };
        self.drop_dependent_policies(broken, cascade, stop).await
    }

    /// Drops the row policies that `policies` returns if `cascade` is set. Otherwise it fails with 2BP01 if there are any.
    pub(super) async fn drop_dependent_policies(
        &self,
        policies: impl Fn() -> Vec<(RelationName, String)>,
        cascade: bool,
        stop: &mut Stop,
    ) -> Result<Vec<Failure>> {
        let address =
            |(table, name): (RelationName, String)| Address::Part(table, Part::Policy, name);
        let find = || policies().into_iter().map(address).collect::<Vec<_>>();
        if !cascade {
            let Some(first) = find().into_iter().next() else {
                return Ok(Vec::new());
            };
            let message = "cannot change or drop the object because other objects depend on it";
            return Err(Failure::new(SqlState::DependentObjectsStillExist, message)
                .with_detail(format!("{first} would become invalid."))
                .with_hint("Drop the policy first, and create it again afterwards."));
        }
        let mut notices = Vec::new();
        for policy in cascade::lock_all(self, find, stop).await? {
            cascade::delete(self, &policy, stop).await?;
            let notice = format!("drop cascades to {policy}");
            notices.push(Failure::new(SqlState::SuccessfulCompletion, notice));
        }
        Ok(notices)
    }
}

fn roles(ddl: &DdlContext, names: &[Ident]) -> Result<Vec<RoleId>> {
    names.iter().map(|role| ddl.grantee(role)).collect()
}

fn apply(
    ddl: &DdlContext,
    of: &Arc<Collection>,
    policy: &mut Policy,
    clauses: PolicyClauses,
) -> Result<()> {
    if let Some(named) = &clauses.roles {
        policy.roles = roles(ddl, named)?;
    }
    let is_new = policy.command == PolicyCommand::Insert;
    if clauses.using.is_some() && is_new {
        let message = "only WITH CHECK expression allowed for INSERT";
        return Err(Failure::new(SqlState::SyntaxError, message));
    }
    let is_old = matches!(
        policy.command,
        PolicyCommand::Select | PolicyCommand::Delete
    );
    if clauses.check.is_some() && is_old {
        let message = "WITH CHECK cannot be applied to SELECT or DELETE";
        return Err(Failure::new(SqlState::SyntaxError, message));
    }
    if let Some(using) = &clauses.using {
        policy.using = Some(condition(ddl, of, using)?);
    }
    if let Some(check) = &clauses.check {
        policy.check = Some(condition(ddl, of, check)?);
    }
    Ok(())
}

/// Binds a new condition. Its names are not checked again, so they are looked up with the rights of its author.
fn condition(ddl: &DdlContext, of: &Arc<Collection>, written: &Expr) -> Result<Condition> {
    ddl.catalog().check_schemas_in(written)?;
    let mut who = ddl.who();
    who.bypasses_policies = true;
    ddl.bind_with(who, None, |context| {
        nodedb_query::policy_condition(of, written, context)
    })
}

/// The relations that the subqueries of a policy read.
fn reads(
    ddl: &DdlContext,
    of: &Arc<Collection>,
    clauses: &PolicyClauses,
) -> Result<Vec<RelationName>> {
    let mut all = Vec::new();
    for written in [&clauses.using, &clauses.check].into_iter().flatten() {
        let read = condition(ddl, of, written)?.reads;
        all.extend(read.into_iter().map(|(name, _)| name));
    }
    Ok(all)
}

fn taken(name: &str, table: &RelationName) -> Failure {
    let message = format!("policy \"{name}\" for table \"{table}\" already exists");
    Failure::new(SqlState::DuplicateObject, message)
}

pub async fn run(ddl: &DdlContext, statement: PolicyStatement, stop: &mut Stop) -> Result<Outcome> {
    let table = ddl.catalog().relation(&statement.table)?;
    let name = fold(&statement.name)?;
    // A role without the right must not wait for locks.
    ddl.owns(&ddl.catalog().require(&table)?.access, "table", &table)?;
    if let Action::Create { clauses, .. } | Action::Alter(clauses) = &statement.action {
        for role in roles(ddl, clauses.roles.as_deref().unwrap_or_default())? {
            ddl.keep_role(role, stop).await?;
        }
    }
    // A write that waits for a row would apply the old policies to its new version, so writers are locked out.
    let owns = |found: &Collection| ddl.owns(&found.access, "table", &table);
    let held = ddl.table(&table, owns, stop).await?;
    held.require_table()?;
    if let Action::Create { clauses, .. } | Action::Alter(clauses) = &statement.action {
        ddl.lock_reads(|| reads(ddl, &held, clauses), stop).await?;
    }
    let mut changed = Collection::clone(&held);
    let all = &mut changed.policies.all;
    let found = all.iter().position(|policy| policy.name == name);
    let missing = || {
        let message = format!("policy \"{name}\" for table \"{table}\" does not exist");
        Failure::new(SqlState::UndefinedObject, message)
    };
    match statement.action {
        Action::Create { .. } if found.is_some() => return Err(taken(&name, &table)),
        Action::Create {
            is_permissive,
            command,
            clauses,
        } => {
            let mut policy = Policy {
                name: name.clone(),
                command,
                is_permissive,
                roles: vec![RoleId::PUBLIC],
                using: None,
                check: None,
            };
            apply(ddl, &held, &mut policy, clauses)?;
            all.push(policy);
        }
        Action::Alter(clauses) => {
            let at = found.ok_or_else(missing)?;
            apply(ddl, &held, &mut all[at], clauses)?;
        }
        Action::Rename(to) => {
            let (at, to) = (found.ok_or_else(missing)?, fold(&to)?);
            if all.iter().any(|policy| policy.name == to) {
                return Err(taken(&to, &table));
            }
            let old = std::mem::replace(&mut all[at].name, to.clone());
            let text = changed.comments.remove(&Described::Policy(old));
            super::comment::set(&mut changed.comments, Described::Policy(to), text);
        }
        Action::Drop { if_exists } => match found {
            Some(at) => {
                all.remove(at);
            }
            None if if_exists => {
                let message = format!("{}, skipping", missing().message());
                let notice = Failure::new(SqlState::SuccessfulCompletion, message);
                return Ok(Outcome::Skipped(notice));
            }
            None => return Err(missing()),
        },
    }
    all.sort_by(|a, b| a.name.cmp(&b.name));
    ddl.check_policies(&changed)?;
    ddl.replace(changed).await?;
    Ok(Outcome::Done)
}

/// Runs `ALTER TABLE … ROW LEVEL SECURITY`.
pub(super) async fn switch(
    ddl: &DdlContext,
    collection: &Collection,
    change: RowSecurity,
) -> Result<Outcome> {
    let mut changed = collection.clone();
    let policies = &mut changed.policies;
    match change {
        RowSecurity::Enable | RowSecurity::Disable => {
            policies.is_enabled = change == RowSecurity::Enable
        }
        RowSecurity::Force | RowSecurity::NoForce => {
            policies.is_forced = change == RowSecurity::Force
        }
    }
    ddl.replace(changed).await?;
    Ok(Outcome::Done)
}
