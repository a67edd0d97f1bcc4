//! The role and the settings of a session: `SET ROLE`, and the privileges for statements that concern the whole node.
//!
//! Queries and writes are checked when they are bound, and schema changes when they look up their object.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_bridge::expression::RowTest;
use nodedb_expr::catalog::SessionInfo;
use nodedb_expr::name::denied;
use nodedb_expr::routine::{Routine, RoutineKind};
use nodedb_query::restricted;
use nodedb_query::settings::{REPLICATION_ROLE, SESSION_USER, check_may_set};
use nodedb_query::{BindContext, has_trusted_before_trigger};
use nodedb_sql::name;
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::Class;
use nodedb_sql::statement::maintenance::Maintenance;
use nodedb_sql::statement::stream::StreamStatement;
use nodedb_sql::statement::transaction::LockMode;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::snapshot::SessionCatalog;
use nodedb_transaction::node::principal::Principal;
use nodedb_transaction::node::space::charge_reserve;
use nodedb_types::access::{Authority, ObjectKind, Part, Privilege, Privileges};
use nodedb_types::role::Role;
use nodedb_types::schema::ReferenceTiming;
use nodedb_types::{ActorId, Collection, Failure, RelationName, Result, RoleId, SqlState};

use super::Session;

/// Fails with 42501 for a role that may not connect to the database.
pub fn may_connect(catalog: &Snapshot, role: &Role) -> Result<()> {
    let who = catalog.authority(role.id);
    let may = catalog.database().access.allows(ObjectKind::Database, &who);
    if may.has(Privilege::Connect) {
        Ok(())
    } else {
        let failure = denied("database", &format!("\"{}\"", catalog.database().name));
        Err(failure.with_detail("User does not have CONNECT privilege."))
    }
}

/// Removes the `DETAIL` of an error about a table if it could reveal row values that the session may not see. That is the
/// case if the table's row policies or masks apply to the role, or if the role lacks `SELECT` on the table.
///
/// In a restricted session a table can be closed to a role that has `SELECT`, and trusted code can write values that the
/// client must not see. So there the detail stays only for a table that its owner has opened, and outside of routines.
pub fn redacted(catalog: &Snapshot, session: &SessionInfo, failure: Failure) -> Failure {
    let (Some(table), Some(_)) = (&failure.object().table, failure.detail()) else {
        return failure;
    };
    let who = catalog.authority(session.role);
    let hides = |of: &Arc<Collection>| {
        let may = of.access.allows(ObjectKind::Table, &who);
        of.policies.hold_for(&of.access, &who) || of.masks_any(&who) || !may.has(Privilege::Select)
    };
    // A row of a partition may have been written through a table above it.
    let mut tables = std::iter::successors(catalog.collection(table), |own| catalog.parent(own));
    let is_readable = |of: &Arc<Collection>| of.access.opened.contains(&Part::Whole) && !hides(of);
    let is_open = |of: &Arc<Collection>| {
        // The detail of a foreign key can show values of the referenced table.
        let mut referenced = of
            .references
            .iter()
            .map(|key| catalog.collection_by_id(key.to));
        is_readable(of)
            && std::iter::successors(Some(of), |own| catalog.parent(own))
                .all(|own| has_only_values_of_client(catalog, own))
            && (failure.code() != SqlState::ForeignKeyViolation
                || referenced.all(|own| own.is_some_and(is_readable)))
    };
    let is_plain = failure.context().is_none() && catalog.collection(table).is_some_and(is_open);
    if session.inputs.is_restricted && !is_plain || tables.any(hides) {
        failure.without_detail()
    } else {
        failure
    }
}

/// Whether a row that a table refuses outside of a routine can hold nothing from trusted code. Such values could come from a
/// trigger, from a default of the table or of a view over it, or from an earlier routine whose row a deferred constraint checks.
fn has_only_values_of_client(catalog: &Snapshot, table: &Collection) -> bool {
    table.columns.iter().all(|own| own.domain.is_none())
        && has_harmless_defaults(catalog, table)
        && table
            .references
            .iter()
            .all(|own| own.timing == ReferenceTiming::Always)
        && catalog
            .indexes_of(table.id)
            .all(|own| own.properties.exclusion.is_none())
        && !has_trusted_before_trigger(table, |id| catalog.routine_by_id(id).cloned())
}

/// Whether the defaults and generated columns of a table, and the defaults of the views over it, can reveal nothing.
fn has_harmless_defaults(catalog: &Snapshot, table: &Collection) -> bool {
    let mut defaults = Vec::from_iter(table.columns.iter().filter_map(|own| own.default.clone()));
    let (mut relations, mut seen) = (vec![table.name.clone()], BTreeSet::new());
    while let Some(name) = relations.pop() {
        for view in catalog.views_over(&name) {
            if seen.insert(view.id) {
                defaults.extend(view.defaults.values().cloned());
                relations.push(view.name.clone());
            }
        }
    }
    // The record of the bound definitions has the routines behind operators and overloaded names, which the text does not
    // show. It lacks the cast that converts a default to the type of its column, so any cast counts.
    let may_run = |own: &Arc<Routine>| {
        matches!(own.kind, RoutineKind::Cast) || table.properties.uses.may_use(own.id)
    };
    // The text decides only about built-in functions. Those without parentheses read no data.
    let is_harmless = |default: &String| match default.split_once('(') {
        None => true,
        Some(("now" | "gen_random_uuid", rest)) => !rest.contains('('),
        // The sequence of another table tells how many rows that one has got.
        Some(("nextval", rest)) => {
            let mut others = catalog.all_sequences().map(|own| &own.definition);
            let is_related = |id| {
                let mut above =
                    std::iter::successors(Some(table), |own| catalog.parent(own).map(Arc::as_ref));
                above.any(|own| own.id == id)
            };
            !rest.contains('(')
                && others.all(|own| {
                    own.owner.is_none_or(|owner| is_related(owner.collection))
                        || !names_sequence(rest, &own.name)
                })
        }
        Some(_) => false,
    };
    defaults.is_empty() || defaults.iter().all(is_harmless) && !catalog.all_routines().any(may_run)
}

/// Whether a text may name a sequence. It errs towards true, also for a name that needs escapes.
fn names_sequence(text: &str, name: &RelationName) -> bool {
    let mut pieces = name.split(['\'', '"']);
    pieces.all(|piece| text.contains(piece))
}

/// No role has this id: it may do what everybody may.
const NOBODY: RoleId = RoleId(u32::MAX);

/// The role that has logged in.
pub(super) struct Login {
    pub id: RoleId,
    pub name: Arc<str>,
    /// The client as it has logged in. Nothing changes it.
    pub principal: Principal,
    /// In a restricted session, the settings of the database and the role. The outermost running routine holds them.
    pub defaults: Option<Box<nodedb_query::settings::Settings>>,
    /// Whether the node has opened the session for its own maintenance.
    pub is_of_node: bool,
    /// Whether the session is that of a background job, whatever its privileges.
    pub is_background: bool,
    /// In the session of a subscription, the role as which it applies changes now.
    pub applies_as: Option<RoleId>,
    /// For the session of a background job: the only tables that its statements may name. The first is the table that the
    /// job works on (see [`Session::of_owner`]).
    pub tables: Vec<Arc<Collection>>,
    /// Whether the session is read-only, even on the leader of a cluster. Set if the client has turned on
    /// `follower_reads`, and by `Session::confine`.
    pub is_read_only: bool,
    /// Whether the session is permanently restricted to reads. See [`Session::confine`].
    pub is_confined: bool,
    /// Whether a client of the native protocol has declared that it is the only user of this session. Only then may it
    /// begin and end transactions with SQL statements.
    pub is_exclusive: bool,
    /// The length of the chain of async triggers that led to this session's writes, where each trigger's write fired the
    /// next trigger. It is 0 for a client's session.
    pub event_depth: u8,
}

/// The roles that a session has taken. Settings hold their names, which can change.
#[derive(Default)]
pub(super) struct TakenRoles {
    /// The role that `SET ROLE` has checked, and the name under which it did so.
    taken: Option<(RoleId, Arc<str>)>,
    /// The role that each name has meant when it was last set, oldest first.
    named: Vec<(Arc<str>, RoleId)>,
}

impl TakenRoles {
    /// Beyond this number the oldest name is forgotten, and means the role that has it now.
    const NAMES_MAX: usize = 32;

    fn remember(&mut self, name: &str, id: RoleId) {
        self.named.retain(|(own, _)| **own != *name);
        if self.named.len() == Self::NAMES_MAX {
            self.named.remove(0);
        }
        self.named.push((name.into(), id));
    }
}

fn not_owner(kind: &str, name: &str) -> Failure {
    let message = format!("must be owner of {kind} {name}");
    Failure::new(SqlState::InsufficientPrivilege, message)
}

impl Session {
    /// The author of the session's writes: its current role, or the system for the node's own maintenance.
    pub(super) fn actor(&self) -> ActorId {
        if self.login.is_of_node {
            ActorId::SYSTEM
        } else {
            ActorId::new(self.info.role, self.login.event_depth)
        }
    }

    /// Returns the privileges with which statements call sequences. `None` means that they may call any sequence.
    pub(super) fn sequence_rights(&self) -> Option<Arc<Authority>> {
        if self.login.is_of_node {
            Some(Arc::new(Authority::new(NOBODY, [])))
        } else {
            Some(self.who()).filter(|who| !who.is_superuser)
        }
    }

    /// Returns the client as it has logged in.
    pub fn principal(&self) -> &Principal {
        &self.login.principal
    }

    /// Returns the role and privileges for the session's next statement.
    pub fn who(&self) -> Arc<Authority> {
        let mut who = self.catalog().authority(self.info.role);
        who.unrestricted_tables = self.unrestricted_tables();
        who.is_restricted = self.info.inputs.is_restricted;
        Arc::new(who)
    }

    /// Returns a filter that passes the rows of table `of` that row-level security lets the session's role see. Returns
    /// `None` if the role may see all rows. If `follows` is true, `now()` in a policy follows the clock instead of staying
    /// fixed. Use that for a filter that outlives the statement.
    pub fn rows_seen(
        &self,
        of: &Arc<Collection>,
        follows: bool,
    ) -> Result<Option<Arc<dyn RowTest>>> {
        let context = BindContext {
            catalog: Arc::new(SessionCatalog {
                snapshot: self.catalog(),
                settings: self.settings.all_and_own(),
                sessions: self.worker.node.sessions.clone(),
                files: None,
                who: self.who(),
            }),
            session: &self.info,
            text: "",
        };
        let time = follows.then(|| self.worker.node.clock.time().clone());
        nodedb_query::rows_seen(of, &context, self.environment(), time)
    }

    /// Returns the tables that the rules of `tables` may read when this session writes them. Empty if the session is not
    /// restricted, and no row policy of them applies to its role.
    pub fn read_by_rules(&self, tables: &[&Collection]) -> Vec<nodedb_types::CollectionId> {
        let who = self.who();
        let is_guarded = |own: &&Collection| own.policies.hold_for(&own.access, &who);
        if !self.info.inputs.is_restricted && !tables.iter().any(is_guarded) {
            return Vec::new();
        }
        let context = BindContext {
            catalog: self.session_catalog(self.catalog()),
            session: &self.info,
            text: "",
        };
        nodedb_query::read_by_rules(&context, tables)
    }

    /// Compiles the filter condition of a change stream into a row predicate.
    pub fn stream_filter(&self, of: &Arc<Collection>, condition: &str) -> Result<Arc<dyn RowTest>> {
        let context = BindContext {
            catalog: self.session_catalog(self.catalog()),
            session: &self.info,
            text: "",
        };
        nodedb_query::stream_filter(of, condition, &context, self.environment())
    }

    /// Switches the session to the role that its settings name.
    pub(super) fn take_role(&mut self) {
        let catalog = self.worker.catalog.load();
        if *self.login.name != *self.settings.session_user() {
            let name: Arc<str> = self.settings.session_user().into();
            let role = self
                .role_once_named(&name)
                .and_then(|role| self.may_become(role));
            (self.login.id, self.login.name) = (role.unwrap_or(NOBODY), name);
        }
        let user = self.session_user();
        if *self.info.session_user != *user {
            Arc::make_mut(&mut self.info).session_user = user.to_string();
        }
        let name = self.settings.role();
        self.roles.taken.take_if(|(_, own)| Some(&**own) != name);
        if let Some(name) = name.filter(|_| self.roles.taken.is_none()) {
            // The name may come from the client's first message, or from a rollback.
            let role = self
                .role_once_named(name)
                .and_then(|role| self.may_take(role));
            let id = role.unwrap_or(NOBODY);
            self.roles.remember(name, id);
            self.roles.taken = Some((id, name.into()));
        }
        let current = self.definer.as_ref().or(self.roles.taken.as_ref());
        let id = current.map_or(self.login.id, |(id, _)| *id);
        let who = catalog.authority(id);
        self.settings.show_superuser(who.is_superuser);
        let name = self.name_of(id);
        if self.info.role != id || self.info.inputs.user != name {
            let info = Arc::make_mut(&mut self.info);
            (info.role, info.user, info.inputs.user) = (id, name.to_string(), name);
        }
    }

    /// The present name of a role. That of a dropped role is empty, because policies compare it and another role may get it.
    fn name_of(&self, role: RoleId) -> Arc<str> {
        let found = self.catalog().role_by_id(role);
        found.map(|own| own.name.clone()).unwrap_or_default()
    }

    /// The present name of the session's user.
    fn session_user(&self) -> Arc<str> {
        if self.login.id == self.activity().role {
            self.login.name.clone()
        } else {
            self.name_of(self.login.id)
        }
    }

    /// Takes the new names of the current role and the session's user, if they were renamed. A session ends if the role of
    /// its login is renamed.
    pub(super) fn follow_rename(&mut self) {
        let (first, info) = (self.activity().role, &self.info);
        if info.role != first && info.inputs.user != self.name_of(info.role)
            || self.login.id != first && *info.session_user != *self.session_user()
        {
            self.settings_changed();
        }
    }

    fn role_named(&self, name: &str) -> Result<RoleId> {
        self.catalog()
            .role(name)
            .map(|role| role.id)
            .ok_or_else(|| {
                let message = format!("role \"{name}\" does not exist");
                Failure::new(SqlState::InvalidParameterValue, message)
            })
    }

    /// The role that a restored setting names. It may have been renamed since the setting got that value.
    fn role_once_named(&self, name: &str) -> Result<RoleId> {
        let known = self.roles.named.iter().find(|(own, _)| **own == *name);
        match known.and_then(|(_, id)| self.catalog().role_by_id(*id)) {
            Some(role) => Ok(role.id),
            None => self.role_named(name),
        }
    }

    /// Fails with 42501 unless the session's user belongs to `role`.
    fn may_take(&self, role: RoleId) -> Result<RoleId> {
        let (catalog, own) = (self.catalog(), self.login.id);
        if catalog.roles_of(own, false).contains(&role) || catalog.authority(own).is_superuser {
            Ok(role)
        } else {
            let message = format!("permission denied to set role \"{}\"", self.name_of(role));
            Err(Failure::new(SqlState::InsufficientPrivilege, message))
        }
    }

    /// Checks the role of `SET SESSION AUTHORIZATION`. Fails with 42501 unless the client has logged in as that role or as a
    /// superuser.
    fn may_become(&self, role: RoleId) -> Result<RoleId> {
        let first = self.activity().role;
        if role == first || self.catalog().authority(first).is_superuser && !self.login.is_of_node {
            Ok(role)
        } else {
            Err(Failure::new(
                SqlState::InsufficientPrivilege,
                "permission denied to set session authorization",
            ))
        }
    }

    /// Checks the `session_authorization` and `role` settings with which the client has started the session. Fails if the
    /// logged-in user may not switch to those roles.
    pub fn check_role(&self) -> Result<()> {
        self.may_become(self.role_named(self.settings.session_user())?)?;
        if self.settings.is_replica() {
            let who = self.catalog().authority(self.activity().role);
            check_may_set(REPLICATION_ROLE, || who.is_superuser)?;
        }
        match self.settings.role() {
            Some(name) => self.may_take(self.role_named(name)?).map(drop),
            None => Ok(()),
        }
    }

    /// Fails with 42501 for the role while a `SECURITY DEFINER` routine runs, and for the role and the claims of a
    /// restricted session.
    fn may_change(&self, name: &str) -> Result<()> {
        if self.principal().is_restricted() && restricted::is_identity(name) {
            return Err(restricted::refused(format_args!("changing \"{name}\"")));
        }
        if ["role", SESSION_USER].contains(&&*name.to_ascii_lowercase()) && self.definer.is_some() {
            let message =
                format!("cannot set parameter \"{name}\" within security-definer function");
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        Ok(())
    }

    /// Updates the session state that is derived from settings, such as the current role. Call it after a setting has
    /// changed.
    pub(crate) fn settings_changed(&mut self) {
        self.settings_version += 1;
        self.take_role();
        super::end_user::refresh(self);
        let row_security = self.settings.has_row_security();
        if self.info.inputs.row_security != row_security {
            Arc::make_mut(&mut self.info).inputs.row_security = row_security;
        }
        let shows_stored = self.settings.shows_stored_definitions();
        if self.info.shows_stored_definitions != shows_stored {
            Arc::make_mut(&mut self.info).shows_stored_definitions = shows_stored;
        }
        // A routine that a subscription's trigger calls as another role runs with that role's triggers and foreign keys (L5).
        let applies = self.login.applies_as.map(|role| role == self.info.role);
        let modes = (
            self.settings.is_replica() && applies != Some(false),
            applies == Some(true),
        );
        if (self.info.inputs.is_replica, self.info.inputs.is_subscriber) != modes {
            let inputs = &mut Arc::make_mut(&mut self.info).inputs;
            (inputs.is_replica, inputs.is_subscriber) = modes;
        }
        let trusted = self.settings.trusted_owners();
        if self.info.trusted_owners != trusted {
            Arc::make_mut(&mut self.info).trusted_owners = trusted;
        }
        let as_owner = self.settings.has_defaults_as_owner();
        if self.info.has_defaults_as_owner != as_owner {
            Arc::make_mut(&mut self.info).has_defaults_as_owner = as_owner;
        }
        let moment = self.settings.system_time();
        if self.info.inputs.system_time.as_deref() != moment {
            Arc::make_mut(&mut self.info).inputs.system_time = moment.map(Arc::from);
        }
        if self.info.inputs.style != *self.settings.style() {
            Arc::make_mut(&mut self.info).inputs.style = self.settings.style().clone();
        }
        if self.info.text != *self.settings.text() {
            Arc::make_mut(&mut self.info).text = self.settings.text().clone();
        }
        let path = &self.info.inputs.path;
        if !path.has_schemas_of(&self.settings.path(&self.info.inputs.user)) {
            self.look_up_in(path.temporary().cloned());
        }
        let application = self.settings.get("application_name").unwrap_or_default();
        let subject = self.principal().subject().map(|own| &*own.name);
        self.registered
            .activity
            .set_application(subject.unwrap_or(&application));
        self.registered.activity.set_log(self.settings.log());
        let (limit_ns, id) = (self.settings.transaction_timeout_ns(), self.registered.id);
        super::time_limit::follow(&mut self.time_limit, limit_ns, &self.worker, id);
        let checks_bodies = self.settings.get("check_function_bodies");
        let is_loading = checks_bodies.is_ok_and(|value| value == "off");
        self.registered.activity.set_loading(is_loading);
        self.shared_settings = super::shown(&self.settings);
    }

    /// A number that grows whenever a setting of the session or of the server changes.
    pub(super) fn settings_version(&self) -> u64 {
        self.settings_version + self.settings.reloads()
    }

    /// Resets a session setting to its default.
    pub(super) fn reset_setting(&mut self, name: &str) -> Result<()> {
        self.may_change(name)?;
        if name.eq_ignore_ascii_case(SESSION_USER) {
            self.settings.reset("role")?;
        }
        self.settings.reset(name)
    }

    /// Sets a session setting. The setting `role` accepts only roles that the login role is a member of.
    pub(super) fn set_setting(&mut self, name: &str, value: &str) -> Result<()> {
        self.may_change(name)?;
        // The `SET` clause of a `SECURITY DEFINER` routine is applied before its role becomes the current one.
        let role = self.definer.as_ref().map_or(self.info.role, |(id, _)| *id);
        check_may_set(name, || self.catalog().authority(role).is_superuser)?;
        if name.eq_ignore_ascii_case("role") && value != "none" {
            let id = self.may_take(self.role_named(value)?)?;
            self.roles.remember(value, id);
            self.roles.taken = Some((id, value.into()));
        }
        if name.eq_ignore_ascii_case(SESSION_USER) {
            let id = self.may_become(self.role_named(value)?)?;
            self.roles.remember(value, id);
            if *self.login.name == *value {
                // The name may be another role's by now.
                self.login.id = id;
            }
            self.settings.set("role", "none")?;
        }
        self.charge_settings(name.len() + value.len())?;
        if name.eq_ignore_ascii_case(nodedb_expr::text_search::TextSettings::CONFIGURATION) {
            // In the `SET` clauses of a routine, its role and its earlier clauses must decide the name, not its caller (S3).
            self.settings_changed();
            return self
                .settings
                .set(name, &self.catalog().default_configuration(value)?);
        }
        self.settings.set(name, value)
    }

    /// Fails with 42501 if the role may not run a utility statement. Some need a superuser, and others need the owner of
    /// the tables concerned.
    pub(super) fn may_run(&self, parsed: &Parsed) -> Result<()> {
        if parsed.syntax.class == Class::Schema {
            let tag = parsed.syntax.tag;
            let frees = tag.starts_with("DROP") || tag.starts_with("TRUNCATE");
            charge_reserve(&self.worker.node, self.claimant(), frees.then_some(0))?;
        }
        let who = self.who();
        if who.is_superuser {
            return Ok(());
        }
        let catalog = self.catalog();
        let owns = |of: &Collection| {
            if of.access.is_owned_by(&who) {
                Ok(())
            } else {
                Err(not_owner("table", &of.name))
            }
        };
        if parsed.syntax.class == Class::Superuser {
            let message = format!("must be superuser to run {}", parsed.syntax.tag);
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        let owns_named = |table| owns(catalog.require(&catalog.relation(table)?)?);
        // Other statements check their objects where they find them.
        match &parsed.statement {
            Statement::Maintenance(statement) => match &**statement {
                Maintenance::Check(table) | Maintenance::MaintainPartitions(table) => {
                    owns_named(table)
                }
                _ => Ok(()),
            },
            Statement::Stream(statement) => match &**statement {
                StreamStatement::Create { tables, .. } => {
                    tables.iter().try_for_each(|table| owns_named(&table.name))
                }
                StreamStatement::Drop { names, .. } => names.iter().try_for_each(|name| {
                    catalog
                        .captured(&name::fold(name)?)
                        .iter()
                        .try_for_each(|one| owns(&one.table))
                }),
            },
            _ => Ok(()),
        }
    }

    /// Returns the tables that `LOCK` locks for a table or a view. Fails with 42501 unless the role may lock it in this mode.
    /// The relations of a view need the privileges of its owner, unless it is `security_invoker`.
    pub(super) fn tables_to_lock(
        &self,
        name: &RelationName,
        mode: LockMode,
    ) -> Result<Vec<RelationName>> {
        let catalog = self.catalog();
        if catalog.view(name).is_none() {
            let table = catalog.require(name)?;
            // pg_dump reads a topic as a table.
            if !(table.is_topic() && mode == LockMode::AccessShare) {
                table.require_table()?;
            }
        }
        let writes = [Privilege::Update, Privilege::Delete, Privilege::Truncate];
        let writes = writes.into_iter().map(Privileges::of);
        let writes = writes.fold(Privileges::NONE, Privileges::and);
        let enough = match mode {
            LockMode::AccessShare => Privileges::of(Privilege::Select),
            LockMode::RowExclusive => writes.with(Privilege::Insert),
            _ => writes,
        };
        let (mut all, mut at, mut tables) = (vec![(name.clone(), self.info.role)], 0, Vec::new());
        while let Some((name, role)) = all.get(at).cloned() {
            at += 1;
            let (view, table) = (catalog.view(&name), catalog.collection(&name));
            let (kind, access) = match (view, table) {
                (Some(view), _) => ("view", &view.access),
                (_, Some(table)) if at == 1 || table.require_table().is_ok() => {
                    ("table", &table.access)
                }
                _ => continue,
            };
            let who = if role == self.info.role {
                self.who()
            } else {
                Arc::new(catalog.authority(role))
            };
            if access
                .allows(ObjectKind::Table, &who)
                .common(enough)
                .is_empty()
            {
                return Err(denied(kind, &name));
            }
            let Some(view) = view else {
                tables.push(name);
                continue;
            };
            let reader = if view.options.is_invoker() {
                self.info.role
            } else {
                view.access.owner
            };
            for (read, _) in &view.reads {
                if !all.contains(&(read.clone(), reader)) {
                    all.push((read.clone(), reader));
                }
            }
        }
        Ok(tables)
    }
}
