//! The start of a session in its database: who may connect, the settings that it begins with, and the statements that
//! run in another database.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::log::Author;
use nodedb_bridge::budget::meter::Allowance;
use nodedb_ddl::{locks, statement};
use nodedb_expr::catalog::{PlanInputs, SessionInfo};
use nodedb_query::restricted;
use nodedb_query::settings::{FollowerReads, Settings, check_may_set, is_unsupported};
use nodedb_sql::name::fold;
use nodedb_sql::statement::database::{Action, DatabaseStatement, StoredSetting};
use nodedb_sql::statement::role::RoleStatement;
use nodedb_sql::statement::schema::SchemaStatement;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::{Activity, Origin, Recipients};
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::ids::Counter;
use nodedb_transaction::node::principal::{Basis, Principal};
use nodedb_transaction::persist::ids;
use nodedb_transaction::transaction::locks::advisory::SessionLocks;
use nodedb_transaction::transaction::sequence_calls::SessionEffects;
use nodedb_types::notice::Level;
use nodedb_types::role::{Right, Role};
use nodedb_types::{DatabaseId, Failure, Result, SqlState};

use super::budget::Spending;
use super::execution::{Execution, Tag};
use super::groups::orphans;
use super::{
    Preparing, Session, authority, cursor, end_user, kept, schema, shown, statistics, transaction,
};

/// The settings that the database and the role give to a client. Later ones take precedence.
fn stored_settings(catalog: &Snapshot, role: &Role) -> Vec<(String, String)> {
    let of_role = [None, Some(catalog.database_id())]
        .into_iter()
        .filter_map(|of| role.settings.get(&of));
    let global = catalog.all_databases().flat_map(|own| &own.global_settings);
    global
        .chain(&catalog.database().settings)
        .chain(of_role.flatten())
        .cloned()
        .collect()
}

/// Fails unless background work may begin in the worker's database.
fn check_open(worker: &Worker) -> Result<()> {
    let (node, id) = (&worker.node, worker.database());
    locks::check_not_dropped(worker)?;
    // The node's own work uses the built-in databases of every group.
    if id.0 < DatabaseId::CREATED_MIN || node.runs_jobs_of(id) {
        Ok(())
    } else {
        node.check_served(id)
    }
}

/// Records in a new session's activity what its login depends on.
fn note_login(activity: &mut Activity, principal: &Principal) {
    activity.needs_login = principal.needs_login();
    activity.credential = principal.credential.clone();
    activity.has_grace = principal.is_restricted().into();
    activity.restricted = principal.is_restricted().then(|| principal.id());
}

impl Session {
    /// Creates a session for an authenticated user. `parameters` are the settings that the client asked for. `secret` is
    /// the key that a cancel request must present; it is empty if the client cannot send such requests.
    pub fn new<'a>(
        worker: &Rc<Worker>,
        origin: Origin,
        role: &Role,
        parameters: impl IntoIterator<Item = (&'a str, &'a str)>,
        secret: Vec<u8>,
    ) -> Result<Session> {
        let principal = Principal::unrestricted(Arc::new(role.clone()));
        Session::open(worker, origin, &principal, parameters, secret)
    }

    /// Like [`Session::new`], for a login that may be restricted.
    pub fn open<'a>(
        worker: &Rc<Worker>,
        origin: Origin,
        principal: &Principal,
        parameters: impl IntoIterator<Item = (&'a str, &'a str)>,
        secret: Vec<u8>,
    ) -> Result<Session> {
        let (role, terms) = (&*principal.role, principal.restricted.as_deref());
        let worker = &origin
            .database
            .map_or_else(|| Ok(worker.clone()), |id| worker.with_database(id))?;
        if origin.client.is_some() {
            worker.node.check_served(worker.database())?;
        }
        let catalog = worker.catalog.load();
        principal.check(&worker.node)?;
        if matches!(principal.basis(), Some(Basis::Provider(own, _)) if *own != worker.database()) {
            return Err(restricted::refused(
                "another database than that of the auth provider",
            ));
        }
        authority::may_connect(&catalog, role)?;
        let stored = origin
            .client
            .map(|_| stored_settings(&catalog, role))
            .unwrap_or_default();
        // An earlier release may have stored a value that is refused now. It must not lock anybody out.
        let (ignored, stored): (Vec<_>, Vec<_>) =
            (stored.into_iter()).partition(|(name, value)| is_unsupported(name, value));
        let mut settings: Vec<(&str, &str)> = stored
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .filter(|(name, _)| terms.is_none() || !restricted::is_identity(name))
            .collect();
        let defaults = terms.map(|_| Settings::new(&role.name, settings.iter().copied()));
        for (name, value) in parameters {
            check_may_set(name, || role.has(Right::Superuser))?;
            terms.map_or(Ok(()), |_| restricted::check_set(name))?;
            settings.push((name, value));
        }
        settings.extend(terms.and_then(|own| Some((restricted::CLAIMS, own.claims.as_deref()?))));
        let allowance = principal.allowance(&worker.node);
        let mut session = Session::start(worker, origin, principal, allowance, settings, secret)?;
        if let Some(defaults) = defaults.transpose()? {
            let own = Arc::make_mut(&mut session.info);
            own.inputs.default_style = Some(defaults.style().clone());
            own.end_user.default_text = defaults.text().clone();
            session.login.defaults = Some(Box::new(defaults));
        }
        for (name, value) in ignored {
            let message = format!("the stored setting {name} = \"{value}\" is not supported");
            let warning = Failure::new(SqlState::Warning, message)
                .with_hint("Remove it with ALTER ROLE or ALTER DATABASE and RESET.");
            session.notify_client(Level::Warning, warning);
        }
        if terms.is_some_and(|own| own.restriction.is_read_only) {
            session.confine();
        }
        end_user::watch(&session);
        if origin.client.is_some() {
            session.check_admitted(role)?;
        }
        if worker.node.is_following() {
            session.settings.set_on_follower();
        }
        Ok(session)
    }

    /// Creates a session without checking the role's `CONNECT` privilege. Used for a table's background work, such as
    /// async triggers. Work that `is_derived` only follows the rows of a table, so the limits on writes do not stop it.
    pub fn without_connect_check<'a>(
        worker: &Rc<Worker>,
        role: &Role,
        parameters: impl IntoIterator<Item = (&'a str, &'a str)>,
        is_derived: bool,
    ) -> Result<Session> {
        let principal = Principal::unrestricted(Arc::new(role.clone()));
        let allowance = principal.allowance(&worker.node);
        let allowance = allowance.map(|own| {
            if is_derived {
                own.writing_freely()
            } else {
                own
            }
        });
        let origin = Origin::default();
        Session::start(
            worker,
            origin,
            &principal,
            allowance,
            parameters,
            Vec::new(),
        )
    }

    /// Creates and registers a session. `allowance` is its budget, if it has one.
    pub(super) fn start<'a>(
        worker: &Rc<Worker>,
        origin: Origin,
        principal: &Principal,
        allowance: Option<Allowance>,
        parameters: impl IntoIterator<Item = (&'a str, &'a str)>,
        secret: Vec<u8>,
    ) -> Result<Session> {
        let role = &*principal.role;
        let spending = allowance.clone().map(|own| Spending::new(own, origin));
        let spending = spending.transpose()?;
        let mut settings = Settings::new(&role.name, parameters)?;
        if let Some(server) = origin.server {
            settings.show_connection(server.port(), origin.encryption.is_some());
        }
        let node = &worker.node;
        let (claimant, payer) = (principal.claimant(), principal.payer(node));
        worker.runtime.work_for(claimant);
        settings.server = Some(node.config.settings.clone());
        let recipients = Recipients::of(worker, origin);
        let registered = node.sessions.enter(claimant, secret, |id| {
            let (clock, database) = (node.clock.clone(), worker.catalog.load().database());
            let mut activity = Activity::new(id, (role, &database), origin, clock, recipients);
            note_login(&mut activity, principal);
            activity.allowance = allowance;
            activity.author = Author::of_login(&payer, claimant, principal.is_restricted());
            activity
        })?;
        if origin.client.is_some() {
            registered.cancel.attach_to_task();
        } else {
            // It is registered, so `DROP DATABASE` either ends it or is seen here.
            check_open(worker)?;
        }
        let info = SessionInfo {
            user: role.name.to_string(),
            session_user: role.name.to_string(),
            database: worker.catalog.load().database().name.to_string(),
            server_version: nodedb_query::settings::SERVER_VERSION.to_owned(),
            process_id: registered.id.0 as i32,
            inputs: PlanInputs {
                user: role.name.clone(),
                style: settings.style().clone(),
                path: Arc::new(settings.path(&role.name)),
                ..PlanInputs::default()
            },
            text: settings.text().clone(),
            ..SessionInfo::new(role.id)
        };
        let locks = SessionLocks::new(node.clone(), worker.database(), registered.id, claimant);
        let is_read_only = node.is_following() || settings.follower_reads() != FollowerReads::Off;
        let counted = statistics::Counted::new(worker, origin);
        let mut session = Session {
            worker: worker.clone(),
            shared_settings: shown(&settings),
            settings,
            settings_version: 0,
            info: Arc::new(info),
            roles: Default::default(),
            definer: None,
            login: authority::Login {
                id: role.id,
                name: role.name.clone(),
                principal: principal.clone(),
                defaults: None,
                is_of_node: false,
                is_background: false,
                applies_as: None,
                tables: Vec::new(),
                is_exclusive: false,
                is_read_only,
                is_confined: false,
                event_depth: 0,
            },
            kept: kept::Kept::new(node, claimant, counted, spending, &registered),
            registered,
            timeout_ns: None,
            time_limit: None,
            block: transaction::Block::default(),
            commits: Default::default(),
            effects: SessionEffects::new(locks),
            named: cursor::Named::default(),
            at_commit: false,
            preparing: Preparing {
                is_suspended: false.into(),
                ns: Cell::new(0),
                policies: Cell::new(node.policy_changes.epoch()),
                is_export: false,
            },
            inner: Rc::default(),
            is_pausing: false,
        };
        worker.runtime.charge_to(&session.kept.statements);
        session.charge_settings(0)?;
        session.settings_changed();
        session.check_role()?;
        Ok(session)
    }

    /// Fails unless this new session of a client may stay. It is registered already, so a statement that needs the
    /// database for itself, or that locks the role out, either sees it or is seen here.
    fn check_admitted(&self, role: &Role) -> Result<()> {
        let (node, id) = (&self.worker.node, self.worker.database());
        let (is_locked, catalog) = (
            node.relations.is_taken(locks::sessions_of(id)),
            node.catalogs.shared(),
        );
        if !(catalog.role_by_id(role.id))
            .is_some_and(|now| now.has(Right::Login) || !self.activity().needs_login)
        {
            let message = format!("role \"{}\" is not permitted to log in", role.name);
            return Err(Failure::new(SqlState::InvalidAuthorization, message));
        }
        self.principal().check(node)?;
        let database = catalog.database_named(&self.info.database)?;
        node.check_served(id)?;
        if is_locked || database.id != id || !database.allows_connections {
            let message = format!(
                "database \"{}\" is not currently accepting connections",
                database.name
            );
            return Err(Failure::new(
                SqlState::ObjectNotInPrerequisiteState,
                message,
            ));
        }
        let check = |most: Option<u32>,
                     kind: &str,
                     name: &str,
                     counts: &dyn Fn(&Activity) -> bool| {
            let sessions = || {
                node.sessions
                    .activities()
                    .iter()
                    .filter(|of| of.origin.client.is_some() && counts(of))
                    .count()
            };
            if most.is_some_and(|most| !role.has(Right::Superuser) && sessions() > most as usize) {
                Err(Failure::new(
                    SqlState::TooManyConnections,
                    format!("too many connections for {kind} \"{name}\""),
                ))
            } else {
                Ok(())
            }
        };
        check(role.connections_max, "role", &role.name, &|of| {
            of.role == role.id
        })?;
        check(
            database.connections_max,
            "database",
            &database.name,
            &|of| of.database == id,
        )
    }

    /// If the client is `pg_dump`, fails with 0A000 for the first message of `omitted`, which [`super::pg_dump`] computes.
    pub(super) fn check_pg_dump(
        &self,
        omitted: impl FnOnce(&Arc<Snapshot>) -> Result<Vec<String>>,
    ) -> Result<()> {
        if !self.settings.is_of_pg_dump() {
            return Ok(());
        }
        for message in omitted(&self.catalog())? {
            if !self.settings.allows_incomplete_dump() {
                let hint = "Use ndb dump, or accept the loss with PGOPTIONS='-c allow_incomplete_dump=on'.";
                return Err(Failure::new(SqlState::FeatureNotSupported, message).with_hint(hint));
            }
            self.notify_client(Level::Warning, Failure::new(SqlState::Warning, message));
        }
        Ok(())
    }

    /// Validates a setting that a statement stores as a default of a database or a role. It replaces the value in
    /// `statement` with its canonical form.
    pub(super) fn check_stored_setting(&self, statement: &mut SchemaStatement) -> Result<()> {
        let (SchemaStatement::Database(DatabaseStatement {
            action: Action::Set(setting),
            ..
        })
        | SchemaStatement::Role(RoleStatement::Set { setting, .. })) = statement
        else {
            return Ok(());
        };
        let mut settings = self.settings.clone();
        let name = match setting {
            StoredSetting::Reset(_) => return Ok(()),
            StoredSetting::Current(name) => settings
                .set(name, &self.settings.get(name)?)
                .and(Settings::canonical_name(name))?,
            StoredSetting::Set { name, value } => settings
                .set(name, value)
                .and(Settings::canonical_name(name))?,
        };
        let value = settings.get(&name)?;
        // It could lock others out, give them another role, make their dumps hold past rows, or switch their
        // foreign keys or triggers off.
        if [
            "backfill_mode",
            "session_authorization",
            "session_replication_role",
            "system_time",
        ]
        .contains(&name.as_str())
            || name == "role" && matches!(statement, SchemaStatement::Database(_))
        {
            return Err(Failure::unsupported(format!(
                "storing the setting \"{name}\" here"
            )));
        }
        if let SchemaStatement::Database(DatabaseStatement {
            action: Action::Set(setting),
            ..
        })
        | SchemaStatement::Role(RoleStatement::Set { setting, .. }) = statement
        {
            *setting = StoredSetting::Set { name, value };
        }
        Ok(())
    }

    /// Runs `CREATE DATABASE` or `DROP DATABASE`, as a transaction in the database that is created or dropped.
    pub(super) async fn create_or_drop_database(
        &self,
        of: DatabaseStatement,
        tag: &'static str,
        deadline: &Deadline,
    ) -> Result<Execution> {
        self.check_alone(tag)?;
        if let Some(id) = orphans::dropped_by(&self.worker.node, &of) {
            self.check_writable(tag)?;
            orphans::drop_database(&self.worker, self.info.role, id).await?;
            return Ok(Execution::done(Tag::Plain(tag)));
        }
        let (node, mut context) = (
            &self.worker.node,
            self.statement_context([].into(), deadline),
        );
        let mut drawn = None;
        context.worker = match of.action {
            Action::Drop { if_exists, .. } => match self.worker.in_database(&fold(&of.name)?) {
                Ok(worker) if worker.database() == self.worker.database() => {
                    return Err(Failure::new(
                        SqlState::ObjectInUse,
                        "cannot drop the currently open database",
                    ));
                }
                Err(failure) if if_exists => {
                    let notice = Failure::new(
                        SqlState::SuccessfulCompletion,
                        format!("{}, skipping", failure.message()),
                    );
                    return Ok(Execution::done(Tag::Plain(tag)).with_notices(vec![notice]));
                }
                found => found?,
            },
            _ => {
                let id = drawn
                    .insert(ids::draw(&self.worker, Counter::Database, 1).await?)
                    .first;
                self.worker
                    .with_catalog(node.catalogs.unlisted(DatabaseId(id)))
            }
        };
        let task = |ddl, mut stop| async move {
            statement::run(&ddl, SchemaStatement::Database(of), &mut stop).await
        };
        let worker = context.worker.clone();
        let done = self
            .schema_change(context, tag, schema::boxed(task))
            .await?;
        load_consumers(&worker).await.map(|()| done)
    }
}

/// Makes the status in memory show which consumers of a new database are paused.
pub(super) async fn load_consumers(worker: &Rc<Worker>) -> Result<()> {
    let copied = nodedb_transaction::catalog::consumer::all(&worker.catalog.load());
    for consumer in copied {
        nodedb_transaction::persist::consumer::load(worker, consumer.id).await?;
    }
    Ok(())
}
