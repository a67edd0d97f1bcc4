//! Creates, drops and opens replication slots for a session.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::clock::SnapshotGuard;
use nodedb_bridge::runtime;
use nodedb_control::session::Session;
use nodedb_ddl::stop::{self, Stop};
use nodedb_transaction::catalog::Published;
use nodedb_transaction::catalog::consumer::Position;
use nodedb_transaction::catalog::slot::{Plugin, Slot, State};
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::consumers::{self, Status};
use nodedb_transaction::node::slots::{JOB, SlotGuard};
use nodedb_transaction::node::{Node, Worker};
use nodedb_transaction::shutdown;
use nodedb_transaction::write::audit::By;
use nodedb_types::access::Access;
use nodedb_types::replication::PgLsn;
use nodedb_types::role::Right;
use nodedb_types::{CollectionId, Failure, Result, RoleId, SqlState};

/// PostgreSQL's limit.
const NAME_BYTES_MAX: usize = 63;
/// The pause between two attempts to claim a slot, in nanoseconds.
const CLAIM_AGAIN_NS: u64 = 10_000_000;

/// Fails with 42501 unless the session's role may use slots (L5), and with 0A000 on a follower.
pub fn check_allowed(session: &Session) -> Result<()> {
    let who = session.who();
    let role = session.catalog().role_by_id(who.role);
    let has_right = who.is_superuser || role.is_some_and(|own| own.has(Right::Replication));
    if !has_right || who.is_restricted || session.principal().is_restricted() {
        let message = "must be superuser or replication role to use replication slots";
        return Err(Failure::new(SqlState::InsufficientPrivilege, message)
            .with_hint("Use ALTER ROLE ... REPLICATION."));
    }
    session.check_leading("a replication slot")
}

fn check_name(name: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    let (code, fault) = match name.len() {
        0 => (SqlState::InvalidName, "is too short"),
        length if length > NAME_BYTES_MAX => (SqlState::NameTooLong, "is too long"),
        _ if name.bytes().all(is_allowed) => return Ok(()),
        _ => (SqlState::InvalidName, "contains invalid character"),
    };
    Err(
        Failure::new(code, format!("replication slot name \"{name}\" {fault}"))
            .with_hint("A name has up to 63 lower case letters, digits and underscores."),
    )
}

/// Claims a name. If another session holds it, it waits or else fails with 55006.
async fn claim(
    session: &Session,
    name: &str,
    waits: bool,
    deadline: &Deadline,
) -> Result<SlotGuard> {
    let (worker, own) = (session.worker(), session.activity().session);
    loop {
        match SlotGuard::new(&worker.node.sessions, name, own) {
            Ok(claim) => return Ok(claim),
            Err(other) if other != JOB && !waits => {
                let process = other.0 as i32;
                let message = format!("replication slot \"{name}\" is active for PID {process}");
                return Err(Failure::new(SqlState::ObjectInUse, message));
            }
            Err(_) => {
                let again_ns = worker.runtime.now_ns() + CLAIM_AGAIN_NS;
                deadline.guard(worker.runtime.sleep_until(again_ns)).await?;
            }
        }
    }
}

/// Finds the stored slot with this name in any database.
fn find(node: &Node, name: &str) -> Option<(Arc<Published>, Arc<Slot>)> {
    let with_slot = |catalog: Arc<Published>| {
        let slot = catalog.load().slot(name).cloned()?;
        Some((catalog, slot))
    };
    node.catalogs.all().into_iter().find_map(with_slot)
}

/// Whether a slot has ended with its session, and only waits to be removed.
fn has_ended(slot: &Slot, claim: &SlotGuard) -> bool {
    slot.needs_session() && !claim.was_held
}

/// Finds a claimed slot. Fails with 42704 if there is none, or if another group may have taken its database (G2).
fn require(node: &Node, name: &str, claim: &SlotGuard) -> Result<(Arc<Published>, Arc<Slot>)> {
    let found = find(node, name)
        .filter(|(own, slot)| node.runs_jobs_of(own.database) && !has_ended(slot, claim));
    found.ok_or_else(|| {
        let message = format!("replication slot \"{name}\" does not exist");
        Failure::new(SqlState::UndefinedObject, message)
    })
}

/// Returns the author of changes in the database of `worker` that are not part of the session's transaction.
pub(super) fn author(session: &Session, worker: Rc<Worker>, deadline: &Deadline) -> By {
    let mut context = session.statement_context([].into(), deadline);
    (context.worker, context.command) = (worker, None);
    By::new(context, session.activity())
}

/// Runs a change in a task of its own, so that a client that disconnects cannot leave it half done.
async fn detached<T: 'static, F: Future<Output = Result<T>> + 'static>(
    deadline: &Deadline,
    task: impl FnOnce(Stop) -> F,
) -> Result<T> {
    let (stopper, stop) = stop::pair();
    let mut change = runtime::spawn(&*deadline.runtime, task(stop));
    let outcome = match deadline.guard(&mut change).await {
        Ok(outcome) => outcome,
        Err(why) => {
            stopper.stop(why);
            change.await
        }
    };
    outcome.unwrap_or_else(|| Err(shutdown::terminated()))
}

/// Creates a slot in the session's database. Returns the snapshot that has exactly the commits which the slot does not send.
pub fn create<'a>(
    session: &'a Session,
    name: &'a str,
    plugin: &'a str,
    is_temporary: bool,
    deadline: &'a Deadline,
) -> LocalBoxFuture<'a, Result<SnapshotGuard>> {
    Box::pin(async move {
        check_allowed(session)?;
        check_name(name)?;
        let plugin = Plugin::named(plugin).ok_or_else(|| {
            Failure::unsupported(format!("output plugin \"{plugin}\""))
                .with_hint("Use pgoutput or wal2json.")
        })?;
        let transaction = session.transaction();
        if transaction.is_some_and(|own| own.has_row_locks() || !own.schema.is_empty()) {
            let message =
                "cannot create logical replication slot in transaction that has performed writes";
            return Err(Failure::new(SqlState::ActiveTransaction, message));
        }
        let (worker, caller) = (session.worker(), transaction.map(|own| own.id));
        let duplicate = || {
            let message = format!("replication slot \"{name}\" already exists");
            Failure::new(SqlState::DuplicateObject, message)
        };
        let claim = match claim(session, name, false, deadline).await {
            Err(failure) if failure.code() == SqlState::ObjectInUse => return Err(duplicate()),
            claim => claim?,
        };
        let ended = match find(&worker.node, name) {
            Some((_, old)) if !has_ended(&old, &claim) => return Err(duplicate()),
            found => {
                found.map(|(of, old)| (author(session, worker.with_catalog(of), deadline), old))
            }
        };
        let slot = Slot {
            id: CollectionId(0),
            name: Slot::key(name),
            plugin,
            is_temporary,
            state: State::Creating,
            access: Access::of(RoleId::OWNER),
        };
        let by = author(session, worker.clone(), deadline);
        let task = |mut stop| async move {
            if let Some((by, old)) = ended {
                nodedb_ddl::slot::drop(&by, &old).await?;
            }
            let snapshot = nodedb_ddl::slot::create(&by, slot, caller, &mut stop).await?;
            claim.keep_for_session(is_temporary);
            Ok(snapshot)
        };
        detached(deadline, task).await
    })
}

/// Drops a slot of any database. If another session uses it, it waits or else fails with 55006.
pub fn drop<'a>(
    session: &'a Session,
    name: &'a str,
    waits: bool,
    deadline: &'a Deadline,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        check_allowed(session)?;
        let (worker, claim) = (
            session.worker(),
            claim(session, name, waits, deadline).await?,
        );
        let (catalog, slot) = require(&worker.node, name, &claim)?;
        let by = author(session, worker.with_catalog(catalog), deadline);
        let task = |_| async move {
            nodedb_ddl::slot::drop(&by, &slot).await?;
            claim.keep_for_session(false);
            Ok(())
        };
        detached(deadline, task).await
    })
}

/// A slot that a session reads or moves. No other session can use it meanwhile.
pub struct OpenSlot {
    pub claim: SlotGuard,
    pub(super) slot: Arc<Slot>,
    status: Arc<Status>,
    worker: Rc<Worker>,
}

impl OpenSlot {
    /// Fails with 42704 if there is no such slot, with 55006 if it is in use, and with 55000 if it is lost or belongs to
    /// another database.
    pub fn new<'a>(
        session: &'a Session,
        name: &'a str,
        deadline: &'a Deadline,
    ) -> LocalBoxFuture<'a, Result<OpenSlot>> {
        Box::pin(async move {
            check_allowed(session)?;
            let (worker, claim) = (
                session.worker(),
                claim(session, name, false, deadline).await?,
            );
            let (catalog, slot) = require(&worker.node, name, &claim)?;
            if catalog.database != worker.database() {
                let message =
                    format!("replication slot \"{name}\" was not created in this database");
                return Err(Failure::new(
                    SqlState::ObjectNotInPrerequisiteState,
                    message,
                ));
            }
            let open = OpenSlot {
                claim,
                status: worker.node.sessions.consumers.of(slot.id),
                slot,
                worker: worker.clone(),
            };
            open.check_not_lost().map(|()| open)
        })
    }

    pub(super) fn check_not_lost(&self) -> Result<()> {
        let catalog = self.worker.catalog.load();
        let is_live = catalog.live_slots().any(|own| own.id == self.slot.id);
        if is_live && self.status.progress().state != consumers::State::Stopped {
            Ok(())
        } else {
            Err(self.lose())
        }
    }

    /// Marks the slot as lost, and returns the error for its client. The job `slots` stores the mark.
    pub(super) fn lose(&self) -> Failure {
        self.status
            .update(|progress| progress.state = consumers::State::Stopped);
        let message = format!(
            "cannot read from logical replication slot \"{}\"",
            self.slot.name
        );
        Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_detail("The slot is lost, because changes that it had not sent were removed.")
            .with_hint("Drop the slot, create a new one, and copy the tables again.")
    }

    pub(super) fn position(&self) -> Position {
        self.status.progress().position
    }

    /// Notes that the client needs nothing before `lsn`. The job `slots` saves that within seconds.
    pub fn confirm(&self, lsn: PgLsn) {
        let to = Position::confirmed_at(lsn);
        self.status
            .update(|progress| progress.position.raise_slot(&to));
    }

    /// Makes what was confirmed durable now.
    pub fn save(&self) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            nodedb_ddl::slot::save(&self.worker, self.slot.id, &self.position()).await
        })
    }
}
