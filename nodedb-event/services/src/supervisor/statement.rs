//! `SHOW CONSUMERS`, `SHOW WEBHOOKS`, `SHOW MODELS`, `SHOW DEAD LETTERS`, `ALTER CONSUMER` and `WAIT FOR CONSUMER`.
//!
//! Every role may wait for a consumer. All else is for its owner.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_control::session::execution::{Execution, Tag};
use nodedb_control::session::{Session, utility};
use nodedb_ddl::object::webhook::end_of;
use nodedb_ddl::table::incremental::State as ViewState;
use nodedb_expr::catalog::{ResultColumn, VirtualTable, similar};
use nodedb_sql::name;
use nodedb_sql::statement::consumer::{Action, ConsumerStatement, Target};
use nodedb_sql::statement::transaction::Modes;
use nodedb_transaction::catalog::consumer::{self, Definition, Kind, LETTER_COLUMNS, Position};
use nodedb_transaction::catalog::system::{CONSUMERS, DEAD_LETTERS};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::consumers::{COLUMNS, ConsumerTable, State};
use nodedb_transaction::persist::consumer::{self as stored, Edit, Tally};
use nodedb_transaction::persist::store;
use nodedb_transaction::write::audit::By;
use nodedb_types::limits::{ASYNC_TRIGGER_DEPTH_MAX, DEAD_LETTERS_SHOWN_MAX};
use nodedb_types::{CommitTs, Failure, Result, SqlState};

use crate::consumer::dead_letters::{self, Head, SHOWN};
use crate::consumer::session_of;
use crate::embedding::models;
use crate::webhook;
use crate::webhook::listing::list;

const TAG: &str = "ALTER CONSUMER";

fn letter_columns() -> Arc<[ResultColumn]> {
    utility::columns(&LETTER_COLUMNS.map(|(name, data_type, _)| (name, data_type))[..SHOWN])
}

pub(crate) fn columns(statement: &ConsumerStatement) -> Option<Arc<[ResultColumn]>> {
    match statement {
        ConsumerStatement::Show => Some(utility::columns(&COLUMNS)),
        ConsumerStatement::ShowWebhooks { with_secrets } => {
            Some(crate::webhook::listing::columns(*with_secrets))
        }
        ConsumerStatement::ShowModels { with_secrets } => Some(models::columns(*with_secrets)),
        ConsumerStatement::ShowDeadLetters(_) => Some(letter_columns()),
        ConsumerStatement::Wait(_) | ConsumerStatement::Alter { .. } => None,
    }
}

pub(crate) async fn run_consumer_statement(
    session: &mut Session,
    statement: &ConsumerStatement,
    deadline: &Deadline,
) -> Result<Execution> {
    session.check_leading("a statement about consumers")?;
    let worker = session.worker().clone();
    let (columns, batches) = match statement {
        ConsumerStatement::Show => {
            let table = ConsumerTable {
                sessions: worker.node.sessions.clone(),
                catalog: session.catalog(),
                reader: session.who(),
            };
            (utility::columns(&COLUMNS), vec![table.rows()?])
        }
        ConsumerStatement::ShowWebhooks { with_secrets } => {
            let (columns, rows) = (
                crate::webhook::listing::columns(*with_secrets),
                list(session, *with_secrets)?,
            );
            let batches = utility::rows(&columns, rows)?;
            (columns, batches)
        }
        ConsumerStatement::ShowModels { with_secrets } => {
            let columns = models::columns(*with_secrets);
            let rows = models::models(&session.catalog(), &session.who(), *with_secrets)?;
            let batches = utility::rows(&columns, rows)?;
            (columns, batches)
        }
        ConsumerStatement::ShowDeadLetters(target) => {
            let id = own_consumer(session, target)?.id;
            let rows = dead_letters::shown(&worker, id, DEAD_LETTERS_SHOWN_MAX).await?;
            (letter_columns(), utility::rows(&letter_columns(), rows)?)
        }
        ConsumerStatement::Wait(target) => {
            if session
                .transaction()
                .is_some_and(|transaction| transaction.has_row_locks())
            {
                let message =
                    "WAIT FOR CONSUMER cannot run in a transaction that has written or locked rows";
                return Err(Failure::new(SqlState::ActiveTransaction, message)
                    .with_hint("Commit first: the consumer may need these rows."));
            }
            deadline
                .guard(wait_for_consumers(session, target.as_ref()))
                .await??;
            let waited = match target {
                Some(target) => vec![consumer(session, target)?],
                None => consumer::all(&worker.catalog.load()),
            };
            let who = session.who();
            let is_meant = |known: &&Definition| {
                target.is_some() || who.is_superuser || who.has_role(known.owner)
            };
            let stale = waited.iter().filter(is_meant);
            let warnings = stale.filter_map(|known| stale_keys(session, known));
            return Ok(Execution::done(Tag::Plain("WAIT")).with_notices(warnings.collect()));
        }
        ConsumerStatement::Alter {
            target,
            action,
            letters,
        } => {
            session.check_alone(TAG)?;
            let consumer = own_consumer(session, target)?;
            let altered = alter_consumer(session, &consumer, *action, letters, deadline).await;
            // Also after a failure, since some dead letters may be gone.
            stored::load(&worker, consumer.id).await?;
            super::job::count_letters(&worker.node, &worker.catalog);
            worker.node.sessions.consumers.of(consumer.id).altered();
            return Ok(Execution::done(Tag::Plain(TAG)).with_notices(altered?));
        }
    };
    Ok(Execution::ready(columns, Tag::Plain("SHOW"), batches))
}

/// A consumer whose definition is committed. Fails with 42704 if there is none, and with 42P09 if there are several.
fn consumer(session: &Session, target: &Target) -> Result<Definition> {
    let mut all = consumer::all(&session.worker().catalog.load());
    let name = match target {
        Target::Id(id) => {
            let found = all.into_iter().find(|known| known.id.0 == *id);
            return found.ok_or_else(|| crate::consumer::dropped(nodedb_types::CollectionId(*id)));
        }
        Target::Name(name, kind) => {
            all.retain(|known| kind.is_none_or(|kind| kind == known.kind.name()));
            name.0
                .iter()
                .filter_map(|part| part.as_ident())
                .map(name::fold)
        }
    };
    let name = name.collect::<Result<Vec<_>>>()?.join(".");
    // The name of a consumer on a relation begins with that relation's schema, unless it is `public`.
    let in_schema = |schema: &str| {
        let shown = consumer::shown(&nodedb_types::RelationName::new(schema, &*name));
        all.iter().any(|known| known.name == shown).then_some(shown)
    };
    let names = session.info().inputs.path.resolver(|_| true);
    let found = names
        .search(nodedb_types::name::Sought::RelationOrType, in_schema)
        .next();
    let wanted = found.map_or_else(|| name.clone(), |(_, shown)| shown);
    let is_meant = |known: &&Definition| {
        known.name == wanted || name.strip_prefix("public.") == Some(&known.name)
    };
    // Another role's choice of a name must not get in the way.
    let (role, mut meant) = (
        session.who().role,
        Vec::from_iter(all.iter().filter(is_meant)),
    );
    if meant.iter().any(|known| known.owner == role) {
        meant.retain(|known| known.owner == role);
    }
    match meant[..] {
        [one] => Ok(one.clone()),
        [] => {
            let failure = Failure::new(
                SqlState::UndefinedObject,
                format!("consumer \"{name}\" does not exist"),
            );
            Err(
                match similar(&name, all.iter().map(|known| known.name.as_str())) {
                    Some(similar) => failure.with_hint(format!("did you mean \"{similar}\"?")),
                    None => failure,
                },
            )
        }
        _ => Err(Failure::new(
            SqlState::AmbiguousAlias,
            format!("consumer name \"{name}\" is ambiguous"),
        )
        .with_hint(
            "Add its kind, as in \"nightly (schedule)\", or use the id that SHOW CONSUMERS gives.",
        )),
    }
}

fn own_consumer(session: &Session, target: &Target) -> Result<Definition> {
    let (consumer, who) = (consumer(session, target)?, session.who());
    if !who.is_superuser && !who.has_role(consumer.owner) {
        let message = format!("must be owner of consumer {}", consumer.name);
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    Ok(consumer)
}

/// Without a target it waits for all consumers of the role that are not paused, and for the events that these cause.
async fn wait_for_consumers(session: &Session, target: Option<&Target>) -> Result<()> {
    let node = &session.worker().node;
    let (consumers, version) = (&node.sessions.consumers, session.worker().catalog.version());
    if let Some(target) = target {
        let consumer = consumer(session, target)?;
        if !consumer.kind.has_task() {
            return Err(Failure::unsupported(format!(
                "waiting for a {}",
                consumer.kind.name()
            )));
        }
        if consumers.held.holds(consumer.kind, consumer.id) {
            let message = "cannot wait for a consumer that was paused by a restore";
            return Err(
                Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                    .with_hint("Use ALTER CONSUMER name RESUME, or RESUME JOBS."),
            );
        }
        return consumers
            .of(consumer.id)
            .wait_for(node.clock.now(), version)
            .await;
    }
    let (mut all, who) = (
        consumer::all(&session.worker().catalog.load()),
        session.who(),
    );
    all.retain(|known| known.kind.has_task() && (who.is_superuser || who.has_role(known.owner)));
    all.retain(|known| !consumers.held.holds(known.kind, known.id));
    let all: Vec<_> = all.iter().map(|known| consumers.of(known.id)).collect();
    let events = || {
        all.iter()
            .map(|status| status.progress().events)
            .sum::<u64>()
    };
    for _ in 0..ASYNC_TRIGGER_DEPTH_MAX + 2 {
        let (before, now) = (events(), node.clock.now());
        for status in all.iter().filter(|status| !status.is_paused()) {
            status.wait_for(now, version).await?;
        }
        if events() == before {
            break;
        }
    }
    Ok(())
}

/// Returns a warning if the consumer is that of an incremental view with keys that could not be computed.
fn stale_keys(session: &Session, consumer: &Definition) -> Option<Failure> {
    let consumers = &session.worker().node.sessions.consumers;
    if consumer.kind != Kind::View || consumers.of(consumer.id).progress().dead_letters == 0 {
        return None;
    }
    let name = &consumer.name;
    let message = format!("some rows of incremental view \"{name}\" could not be computed");
    Some(Failure::new(SqlState::Warning, message).with_hint("SHOW DEAD LETTERS lists their keys."))
}

/// Returns notices.
async fn alter_consumer(
    session: &Session,
    consumer: &Definition,
    action: Action,
    letters: &[u32],
    deadline: &Deadline,
) -> Result<Vec<Failure>> {
    let node = &session.worker().node;
    let edit = match action {
        _ if consumer.kind == Kind::Slot => {
            let failure = Failure::unsupported("ALTER CONSUMER of a replication slot");
            return Err(failure.with_hint("Use pg_replication_slot_advance."));
        }
        Action::Pause | Action::Resume => Edit::Pause(action == Action::Pause),
        Action::Restart if consumer.kind == Kind::Trigger => {
            Edit::MoveTo(Position::at(CommitTs(node.clock.now().0 + 1)))
        }
        Action::Restart if consumer.kind == Kind::Webhook => {
            let catalog = session.worker().catalog.load();
            let source = webhook::definition(&catalog, consumer.id)?.source;
            Edit::MoveTo(end_of(session.worker(), &catalog, source).await?)
        }
        // It scans its table again.
        Action::Restart if consumer.kind == Kind::Embedding => {
            Edit::MoveTo(Position::at(node.clock.now()))
        }
        Action::Restart => {
            return Err(Failure::unsupported(format!(
                "RESTART of a {}",
                consumer.kind.name()
            )));
        }
        Action::Retry if consumer.kind == Kind::View && letters.is_empty() => ViewState::outdate(),
        Action::Retry if consumer.kind == Kind::View => {
            let what = "retrying some of the dead letters of an incremental view";
            let hint = "Correct the rows, or use RETRY DEAD LETTERS without a list.";
            return Err(Failure::unsupported(what).with_hint(hint));
        }
        // It changes nothing, but the audit log gets its row.
        Action::Retry | Action::Discard => Edit::Forget(Tally::default()),
    };
    let by = By::new(
        session.statement_context([].into(), deadline),
        session.activity(),
    );
    let object = format!("{} {}", consumer.kind.name(), consumer.name);
    by.autocommit(TAG, &object, CONSUMERS, edit.of(consumer.id)?)
        .await?;
    match action {
        Action::Retry if consumer.kind == Kind::View => {
            let status = node.sessions.consumers.of(consumer.id);
            status.altered();
            let (now, version) = (node.clock.next(), session.worker().catalog.version());
            deadline.guard(status.wait_for(now, version)).await??;
            Ok(Vec::from_iter(stale_keys(session, consumer)))
        }
        Action::Retry | Action::Discard => {
            deadline
                .guard(remove_letters(
                    session,
                    consumer,
                    letters,
                    action == Action::Retry,
                ))
                .await?
        }
        Action::Restart => {
            let status = node.sessions.consumers.of(consumer.id);
            status.update(|progress| progress.state = State::Running);
            Ok(Vec::new())
        }
        Action::Resume => {
            nodedb_transaction::persist::restored::resume(session.worker(), consumer.id).await?;
            Ok(Vec::new())
        }
        Action::Pause => Ok(Vec::new()),
    }
}

/// Deletes dead letters, oldest first. With `retries`, each is applied in the same transaction, and stays if that fails.
async fn remove_letters(
    session: &Session,
    consumer: &Definition,
    chosen: &[u32],
    retries: bool,
) -> Result<Vec<Failure>> {
    let (worker, id) = (session.worker(), consumer.id);
    let (mut total, mut failed) = (0, 0);
    if chosen.is_empty() {
        // Letters that come meanwhile stay, or the statement might never end.
        let row = stored::load(worker, id).await?.unwrap_or_default();
        let (count, mut after) = (row.letters.count as usize, None);
        loop {
            let mut heads = dead_letters::page(worker, id, after).await?;
            heads.truncate(count - total);
            let Some(last) = heads.last() else { break };
            (after, total) = (Some(last.number), total + heads.len());
            failed += remove_page(worker, consumer, &heads, retries).await?;
        }
    }
    let chosen = BTreeSet::from_iter(chosen.iter().copied());
    for number in &chosen {
        if dead_letters::get(worker, id, *number).await?.is_none() {
            let message = format!("dead letter {number} does not exist");
            return Err(Failure::new(SqlState::UndefinedObject, message));
        }
    }
    for number in chosen {
        let head = dead_letters::get(worker, id, number).await?;
        failed += remove_page(worker, consumer, head.as_slice(), retries).await?;
        total += 1;
    }
    let message = format!("{failed} of {total} dead letters have failed again");
    Ok(Vec::from_iter(
        (failed > 0).then(|| Failure::new(SqlState::Warning, message)),
    ))
}

/// Returns the number of letters that have failed again.
async fn remove_page(
    worker: &Rc<Worker>,
    consumer: &Definition,
    heads: &[Head],
    retries: bool,
) -> Result<usize> {
    if !retries && delete(&mut begin(worker, consumer)?, consumer, heads).await? {
        return Ok(0);
    }
    let mut failed = 0;
    for head in heads {
        let mut session = begin(worker, consumer)?;
        let removed = async {
            if retries && let Some(payload) = head.payload(worker).await? {
                Box::pin(super::retry(&mut session, consumer, &payload)).await?;
            }
            delete(&mut session, consumer, std::slice::from_ref(head)).await
        };
        match removed.await {
            Ok(_) => {}
            Err(failure) if retries => {
                session.roll_back_block().await;
                head.note_failure(worker, failure).await?;
                failed += 1;
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(failed)
}

fn begin(worker: &Rc<Worker>, consumer: &Definition) -> Result<Session> {
    let mut session = session_of(worker, consumer)?;
    session.begin_block(Modes::default())?;
    Ok(session)
}

/// Deletes letters and commits. Returns false, after a rollback, if another statement has deleted one of them.
async fn delete(session: &mut Session, consumer: &Definition, heads: &[Head]) -> Result<bool> {
    let keys = Vec::from_iter(heads.iter().flat_map(Head::keys));
    let rows = keys.iter().map(store::row_delete).collect::<Result<_>>()?;
    if session.write_system(DEAD_LETTERS, rows).await? < keys.len() as u64 {
        session.roll_back_block().await;
        return Ok(false);
    }
    let tally = heads
        .iter()
        .fold(Tally::default(), |all, own| all.plus(own.tally));
    let forget = Edit::Forget(tally).of(consumer.id)?;
    session.write_system(CONSUMERS, vec![forget]).await?;
    session.commit_block().await.map(|()| true)
}
