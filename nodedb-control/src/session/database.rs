//! A session's database: who may connect, the settings that it begins with, and the statements that run in another one.

use std::rc::Rc;
use std::sync::Arc;

use nodedb_query::settings::{Settings, check_may_set};
use nodedb_sql::name::fold;
use nodedb_sql::statement::database::{Action, DatabaseStatement, StoredSetting};
use nodedb_sql::statement::role::RoleStatement;
use nodedb_sql::statement::schema::SchemaStatement;
use nodedb_types::notice::Level;
use nodedb_types::role::{Right, Role};
use nodedb_types::{Collection, DatabaseId, Failure, Result, SqlState};

use super::Session;
use super::execution::{Execution, Tag};
use crate::catalog::Snapshot;
use crate::catalog::object::Kind;
use crate::ddl::{locks, statement};
use crate::node::Worker;
use crate::node::activity::{Activity, Origin};
use crate::node::cancel::Deadline;
use crate::persist::boot;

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
        let worker = &origin
            .database
            .map_or_else(|| Ok(worker.clone()), |id| worker.with_database(id))?;
        let catalog = worker.catalog.load();
        super::authority::may_connect(&catalog, role)?;
        let stored = origin
            .client
            .map(|_| stored_settings(&catalog, role))
            .unwrap_or_default();
        let mut settings: Vec<(&str, &str)> = stored
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .collect();
        for (name, value) in parameters {
            check_may_set(name, || role.has(Right::Superuser))?;
            settings.push((name, value));
        }
        let mut session = Session::without_connect_check(worker, origin, role, settings, secret)?;
        if origin.client.is_some() {
            session.check_admitted(role)?;
        }
        if worker.node.is_following() {
            session.settings.set_on_follower();
        }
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
        if !(catalog.role_by_id(role.id)).is_some_and(|now| now.has(Right::Login)) {
            let message = format!("role \"{}\" is not permitted to log in", role.name);
            return Err(Failure::new(SqlState::InvalidAuthorization, message));
        }
        let database = catalog.database_named(&self.info.database)?;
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
        let check =
            |most: Option<u32>, kind: &str, name: &str, counts: &dyn Fn(&Activity) -> bool| {
                let sessions = || {
                    node.sessions
                        .activities()
                        .iter()
                        .filter(|of| of.origin.client.is_some() && counts(of))
                        .count()
                };
                match most
                    .is_some_and(|most| !role.has(Right::Superuser) && sessions() > most as usize)
                {
                    true => Err(Failure::new(
                        SqlState::TooManyConnections,
                        format!("too many connections for {kind} \"{name}\""),
                    )),
                    false => Ok(()),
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

    /// If the client is `pg_dump`, warns it about the objects that its dump will leave out. This runs when `pg_dump` calls
    /// `set_config`, which it does once after connecting.
    pub(super) fn warn_of_incomplete_dump(&self) {
        if self
            .settings
            .get("application_name")
            .is_ok_and(|name| name != "pg_dump")
        {
            return;
        }
        let catalog = self.worker.catalog.load();
        let has_fields = |table: &Arc<Collection>| {
            table
                .document()
                .is_some_and(|at| table.columns[at].is_hidden)
        };
        let kinds = [
            (
                "change streams or consumers",
                catalog.all_streams().next().is_some(),
            ),
            (
                "options of topics",
                catalog.all_collections().any(|table| table.is_topic()),
            ),
            (
                "schedules",
                catalog
                    .all_objects()
                    .any(|object| object.header().kind == Kind::Schedule),
            ),
            (
                "models and embeddings",
                catalog.all_models().next().is_some(),
            ),
            (
                "sync options and subscriptions",
                catalog
                    .all_collections()
                    .any(|table| table.properties.takes_part_in_sync()),
            ),
            ("property graphs", catalog.all_graphs().next().is_some()),
            (
                "histories and periods",
                catalog.all_collections().any(|table| {
                    table.properties.versioning.is_some() || table.properties.period.is_some()
                }),
            ),
            (
                "undeclared fields of documents",
                catalog.all_collections().any(has_fields),
            ),
        ];
        let missing: Vec<&str> = kinds
            .into_iter()
            .filter_map(|(kind, exists)| exists.then_some(kind))
            .collect();
        if !missing.is_empty() {
            let warning = Failure::new(
                SqlState::Warning,
                format!(
                    "pg_dump leaves out the {} of this database",
                    missing.join(", ")
                ),
            );
            self.notify_client(
                Level::Warning,
                warning.with_hint("Use ndb dump for a complete dump."),
            );
        }
        for index in catalog.all_indexes().filter(|own| catalog.is_invalid(own)) {
            let mut message = format!("pg_dump leaves out the invalid index \"{}\"", index.name);
            if index.is_enforcing() {
                message += " and the constraint that it enforces";
            }
            let warning = Failure::new(SqlState::Warning, message);
            let hint = "Run REINDEX first, or use ndb dump.";
            self.notify_client(Level::Warning, warning.with_hint(hint));
        }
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
        // foreign keys off.
        if [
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
        let (node, mut context) = (
            &self.worker.node,
            self.statement_context([].into(), deadline),
        );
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
                let id = boot::next_id(&self.worker, "database", DatabaseId::CREATED_MIN).await?;
                self.worker
                    .with_catalog(node.catalogs.unlisted(DatabaseId(id)))
            }
        };
        let task = |ddl, mut stop| async move {
            statement::run(&ddl, SchemaStatement::Database(of), &mut stop).await
        };
        let worker = context.worker.clone();
        let done = self.schema_change(context, tag, task).await?;
        // The status in memory must show which of the copied consumers are paused.
        let copied = crate::catalog::consumer::all(&worker.catalog.load());
        for consumer in copied {
            crate::persist::consumer::load(&worker, consumer.id).await?;
        }
        Ok(done)
    }
}
