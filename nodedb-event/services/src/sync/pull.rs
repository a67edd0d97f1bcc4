//! A pull: compares a replica's copy with its subscriptions, and waits until they differ.
//!
//! Each round reads all tables and the replica's ledger at one snapshot. With digests it reads every subscription whole.
//! With a position it reads only the keys that were written since ([`nodedb_transaction::node::sync`]), unless a whole read is due.

use std::pin::pin;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, select_all};
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::runtime::until;
use nodedb_control::session::Session;
use nodedb_control::session::budget::limit;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_sync::digest::Sent;
use nodedb_sync::{Difference, PullReply, PullRequest, PullTable, to_json};
use nodedb_transaction::execute::compute::offload;
use nodedb_transaction::node::sync::{Copied, Position, PositionName};
use nodedb_transaction::persist::sync::{PAGE_ROWS, now_us};
use nodedb_transaction::shutdown::Stage;
use nodedb_types::limits::{SYNC_POLL_MS, SYNC_POSITIONS_SHARE_OF_NODE, SYNC_REFRESH_MS};
use nodedb_types::role_budget::Limit;
use nodedb_types::{Result, SqlState, budget};

use super::failure_of;
use super::push::{self, wakeup_of};
use super::source::Source;
use super::values::Format;

const NS_PER_MS: u64 = 1_000_000;
/// A subscription that is polled pauses this many times as long as its last read took.
const POLL_PAUSE_FACTOR: u64 = 50;
/// A pull that has read a subscription whole without news pauses this many times as long as that took.
const REREAD_PAUSE_FACTOR: u64 = 8;
/// So many changed keys are always looked up one by one.
const FEW_KEYS: usize = 64;
/// About what the server remembers of each row that it has sent, in bytes.
const SENT_ROW_BYTES: usize = 32;
/// Messages of more bytes in memory are encoded on another thread.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// When a copy must be read whole, by the monotone clock. `at_once`: the client does not wait, and wants the present.
fn due_ns(copy: &Copied, catalog_version: u64, at_once: bool) -> u64 {
    let pause_ns = if !(copy.is_polled || copy.catalog_version != catalog_version) {
        SYNC_REFRESH_MS * NS_PER_MS
    } else if at_once {
        return 0;
    } else {
        SYNC_POLL_MS * NS_PER_MS
    };
    copy.read_ns + pause_ns.max(copy.cost_ns * POLL_PAUSE_FACTOR)
}

/// How long a pull pauses after a round without news. So writes that do not concern the replica cost at most half of a
/// worker's time, and less if they make it read a copy whole.
fn pause_ns(position: &Position, began_ns: u64, ended_ns: u64) -> u64 {
    let is_reread = |copy: &Copied| !copy.is_polled && copy.read_ns >= began_ns;
    let round_ns = ended_ns - began_ns;
    if position.copies.iter().any(is_reread) {
        // On a busy worker a round takes long, and a multiple of that would delay real changes.
        round_ns.max((REREAD_PAUSE_FACTOR * round_ns).min(SYNC_POLL_MS * NS_PER_MS))
    } else {
        round_ns
    }
}

/// Whether reading a copy whole is likely to be cheaper than looking up so many keys, most of which are of other subjects.
fn is_small(copy: &Copied, keys: usize) -> bool {
    keys > FEW_KEYS && copy.sent.bytes() < keys * SENT_ROW_BYTES
}

/// What the tables of one round share.
struct Round<'a> {
    request: &'a PullRequest,
    /// [`Position::writes`] of the last one.
    writes: u64,
    catalog_version: u64,
    memory: &'a mut Charge,
}

/// Answers a sync replica's request for changed rows (a pull), and returns the reply as JSON. Makes `session`
/// permanently read-only.
pub fn pull<'a>(
    session: &'a mut Session,
    request: &'a PullRequest,
) -> LocalBoxFuture<'a, Result<String>> {
    Box::pin(async move {
        request.check().map_err(failure_of)?;
        session.confine();
        let mut memory = Charge::new(session.account());
        let reply = match Box::pin(poll(session, request, &mut memory)).await {
            Ok(Some(reply)) => reply,
            // A schema change has come between. The replica starts over, and logs in again.
            Err(failure) if failure.code() != SqlState::SerializationFailure => {
                return Err(failure);
            }
            _ => PullReply {
                request: request.request,
                ..PullReply::default()
            },
        };
        aside(session, memory.bytes() > INLINE_BYTES_MAX, move || {
            to_json(&reply)
        })
        .await
    })
}

async fn aside<T: Send + 'static>(
    session: &Session,
    is_large: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    if is_large {
        offload(session.worker(), &session.deadline(), move || Ok(work())).await
    } else {
        Ok(work())
    }
}

/// A position counts only for the same role, claims and subscriptions.
fn position_name(
    session: &Session,
    request: &PullRequest,
    time_us: u64,
    random: u64,
) -> PositionName {
    let tables = Vec::from_iter(
        request
            .tables
            .iter()
            .map(|own| (&own.table, &own.condition, &own.params, &own.columns)),
    );
    let all = (
        random,
        session.worker().database().0,
        session.info().role.0,
        super::subject_key(session.principal()),
        session.info().end_user.claims.as_deref(),
        &request.replica,
        request.text,
        tables,
    );
    (
        time_us,
        xxhash_rust::xxh3::xxh3_128(to_json(&all).as_bytes()),
    )
}

async fn take_position(session: &Session, request: &PullRequest, text: &str) -> Option<Position> {
    let (time_us, random) = text.split_once('-')?;
    let name = position_name(
        session,
        request,
        time_us.parse().ok()?,
        random.parse().ok()?,
    );
    let (positions, runtime) = (
        &session.worker().node.sync.positions,
        &session.worker().runtime,
    );
    let position = positions.take(name);
    if position.is_none() && positions.was_crowded_after(name.0) {
        // Otherwise replicas that displace each other's positions would read their tables without a pause.
        runtime
            .sleep_until(runtime.now_ns() + SYNC_POLL_MS.min(request.wait_ms.into()) * NS_PER_MS)
            .await;
    }
    position
}

/// `None` if the position of the request is unknown or no longer valid.
async fn poll(
    session: &mut Session,
    request: &PullRequest,
    memory: &mut Charge,
) -> Result<Option<PullReply>> {
    let worker = session.worker().clone();
    let (node, runtime, catalog_version) =
        (&worker.node, &worker.runtime, worker.catalog.version());
    let deadline_ns = runtime.now_ns() + u64::from(request.wait_ms) * NS_PER_MS;
    let mut position = match &request.position {
        None => Position::default(),
        Some(text) => match take_position(session, request, text).await {
            Some(position) => position,
            None => return Ok(None),
        },
    };
    memory.add(position.bytes())?;
    let mut catalog_changed = pin!(worker.catalog.changed());
    let mut has_waited = false;
    let mut reply = loop {
        let sources = position
            .copies
            .iter()
            .map(|copy| copy.table.id)
            .chain([wakeup_of(session, &request.replica)]);
        let mut wakeups = Vec::from_iter(sources.map(|id| node.sync.writes.wakeups.subscribe(id)));
        let (began_ns, mut read) = (runtime.now_ns(), Charge::new(session.account()));
        let modes = Modes {
            isolation: Some(Isolation::RepeatableRead),
            is_read_only: Some(true),
            ..Modes::default()
        };
        session.begin_block(modes)?;
        let round = Round {
            request,
            writes: position.writes,
            catalog_version,
            memory: &mut read,
        };
        let compared = Box::pin(compare(session, round, &mut position)).await;
        session.roll_back_block().await;
        session.notices().take();
        let (reply, is_news) = compared?;
        // The login of this request may no longer be valid.
        if has_waited && worker.catalog.version() != catalog_version {
            return Ok(None);
        }
        let now_ns = runtime.now_ns();
        if is_news || now_ns >= deadline_ns || worker.catalog.version() != catalog_version {
            let bytes = read.bytes();
            drop(read);
            memory.add(bytes)?;
            break reply;
        }
        drop(read);
        let pause = runtime.sleep_until(now_ns + pause_ns(&position, began_ns, now_ns));
        let written = pause.then(|()| {
            select_all(wakeups.iter_mut().map(|one| one.changed().boxed_local())).map(drop)
        });
        let news = async {
            tokio::select! {
                biased;
                () = &mut catalog_changed => false,
                () = node.shutdown.reached(Stage::Stopping) => false,
                () = written => true,
            }
        };
        let due = position
            .copies
            .iter()
            .map(|copy| due_ns(copy, catalog_version, false))
            .chain(session.principal().expires_ns(node));
        let mut deadline = session.deadline();
        deadline.deadline_ns = None;
        if deadline
            .guard(until(&**runtime, due.chain([deadline_ns]).min(), news))
            .await?
            == Some(false)
            || session.principal().check(node).is_err()
        {
            break reply;
        }
        has_waited = true;
    };
    let (time_us, random) = (
        now_us(&worker),
        u64::from_le_bytes(nodedb_transaction::random::random()?),
    );
    let bytes_max = node.memory.limit() / SYNC_POSITIONS_SHARE_OF_NODE;
    node.sync.positions.put(
        session.claimant(),
        position_name(session, request, time_us, random),
        position,
        bytes_max,
    );
    (reply.position, reply.time_us) = (Some(format!("{time_us}-{random}")), time_us);
    Ok(Some(reply))
}

/// Moves the position to the snapshot of the transaction. Returns the reply, and whether it tells the replica anything.
async fn compare(
    session: &mut Session,
    mut round: Round<'_>,
    position: &mut Position,
) -> Result<(PullReply, bool)> {
    let request = round.request;
    position.writes = session.worker().node.sync.writes.next();
    // This takes the snapshot.
    let ledger = push::account_of(session, &request.replica, request.applied)
        .await?
        .ledger;
    let mut is_news = request.position.is_none() || ledger.applied != request.applied;
    let (mut known, mut tables) = (std::mem::take(&mut position.copies).into_iter(), Vec::new());
    let began_ns = session.worker().runtime.now_ns();
    for wanted in &request.tables {
        // Each read has a timeout of its own, so a list of tables would multiply the budget.
        let spent_ms = (session.worker().runtime.now_ns() - began_ns) / NS_PER_MS;
        if let Some(ms) = limit(session, Limit::StatementTimeout).filter(|ms| spent_ms >= *ms) {
            return Err(Limit::StatementTimeout.exceeded(ms));
        }
        let known = known.next();
        let before = known.as_ref().map(|copy| copy.table.clone());
        let (copy, difference) =
            Box::pin(compare_table(session, &mut round, wanted, known)).await?;
        is_news |= !difference.is_empty() || before.is_none_or(|before| before != copy.table);
        position.copies.push(copy);
        tables.push(difference);
    }
    let (applied, refused) = (ledger.applied, ledger.refused);
    Ok((
        PullReply {
            request: request.request,
            position: None,
            applied,
            refused,
            time_us: 0,
            tables,
        },
        is_news,
    ))
}

async fn compare_table(
    session: &mut Session,
    round: &mut Round<'_>,
    wanted: &PullTable,
    mut known: Option<Copied>,
) -> Result<(Copied, Difference)> {
    let source = Source::new(
        session,
        wanted,
        Format {
            is_text: round.request.text,
        },
    )
    .await?;
    let (who, began_ns, catalog_version) = (
        session.who(),
        session.worker().runtime.now_ns(),
        round.catalog_version,
    );
    let named = |difference| Difference {
        table: wanted.table.clone(),
        schema: source.schema(),
        ..difference
    };
    let is_current = |copy: &mut Copied| {
        copy.table == source.table
            && copy.who == who
            && began_ns < due_ns(copy, catalog_version, round.request.wait_ms == 0)
    };
    if let Some(keys) = session
        .worker()
        .node
        .sync
        .writes
        .since(round.writes, source.table.id)
        && let Some(mut copy) = known.take_if(|own| is_current(own) && !is_small(own, keys.len()))
    {
        let rows = source.rows_of(session, &keys, round.memory).await?;
        let keys = budget::scope(|| {
            Ok(Vec::from_iter(
                keys.iter().map(|key| source.key_object(key)),
            ))
        })?;
        let difference = copy.sent.update(Some(&keys), rows);
        return Ok((copy, named(difference)));
    }
    let rows = source.all_rows(session, round.memory).await?;
    let is_large = rows.len() > PAGE_ROWS
        || known
            .as_ref()
            .is_some_and(|copy| copy.sent.bytes() > INLINE_BYTES_MAX);
    let digests = wanted.digests.clone();
    let compare = move || match known {
        Some(Copied { mut sent, .. }) => {
            let difference = sent.update(None, rows);
            (sent, difference)
        }
        None => Sent::reconcile(&digests, rows),
    };
    let (sent, difference) = aside(session, is_large, compare).await?;
    let (is_polled, read_ns) = (
        source.is_polled(session).await,
        session.worker().runtime.now_ns(),
    );
    let table = source.table.clone();
    let copy = Copied {
        sent,
        table,
        who,
        catalog_version,
        is_polled,
        read_ns,
        cost_ns: read_ns - began_ns,
    };
    Ok((copy, named(difference)))
}
