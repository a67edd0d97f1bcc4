//! Answers the pull of another node, from one snapshot of all its tables (M3).
//!
//! A position is a number in the node's list of written keys ([`nodedb_transaction::node::sync`]), and a hash of all that
//! the number is valid for. So the node keeps nothing for a puller, and a request can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::peer::PeerKey;
use nodedb_bridge::runtime::until;
use nodedb_control::session::Session;
use nodedb_control::session::budget::limit;
use nodedb_expr::name::denied;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_sync::peer::{Digests, Erased, Offered, REQUEST_BYTES_MAX, Reply, Request, Wanted};
use nodedb_sync::to_json;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::peer::Peer;
use nodedb_transaction::catalog::sync::shared_columns;
use nodedb_transaction::node::{Node, Worker};
use nodedb_transaction::persist::sync::PAGE_ROWS;
use nodedb_transaction::shutdown::Stage;
use nodedb_types::limits::{PEER_KEYS_MAX, SYNC_POLL_MS, SYNC_REPLY_BYTES_MAX};
use nodedb_types::role_budget::Limit;
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState, key};
use xxhash_rust::xxh3::xxh3_64;

use super::table::{Compared, Line, described, fields_of};
use super::{NS_PER_MS, node_session};
use crate::sync::{failure_of, may_read, next_command};

fn is_held(node: &Node) -> bool {
    node.sessions.consumers.held.database().is_some()
}

fn peer_with(catalog: &Snapshot, key: PeerKey) -> Option<&Arc<Peer>> {
    catalog.active_peers().find(|own| own.key() == Some(key))
}

fn unknown_key() -> Failure {
    let message = "the peer does not know this node's key";
    Failure::new(SqlState::InvalidAuthorization, message)
}

/// Whether any database has an enabled peer with this key. A restored copy knows none until `RESUME JOBS`.
pub fn knows(node: &Node, key: PeerKey) -> bool {
    let mut catalogs = node.catalogs.snapshots().into_iter();
    !is_held(node) && catalogs.any(|catalog| peer_with(&catalog, key).is_some())
}

/// Answers the pull of the node that has this key, from the tables that are named for it. Fails with 28000 unless the key
/// is that of an enabled peer in the requested database, also if that ends while the pull waits.
pub fn answer_key(
    worker: Rc<Worker>,
    key: PeerKey,
    request: Vec<u8>,
) -> LocalBoxFuture<'static, Result<Vec<u8>>> {
    Box::pin(async move {
        let node = &worker.node;
        if !knows(node, key) {
            return Err(unknown_key());
        }
        let request = Some(request).filter(|own| own.len() <= REQUEST_BYTES_MAX);
        let request: Request = request
            .and_then(|own| serde_json::from_slice(&own).ok())
            .ok_or_else(|| Failure::new(SqlState::ProtocolViolation, "the pull is malformed"))?;
        let shared = node.catalogs.shared();
        let database = shared.database_named(request.database.as_deref().unwrap_or_default());
        let catalog = database.ok().and_then(|own| node.catalogs.get(own.id));
        let catalog = catalog.filter(|own| peer_with(&own.load(), key).is_some());
        let mut session = node_session(&worker.with_catalog(catalog.ok_or_else(unknown_key)?))?;
        let reply = Box::pin(reply(&mut session, &request, Some(key))).await;
        reply.map(String::into_bytes)
    })
}

/// Answers the pull of a node that has logged in. Fails with 42501 unless the session's role may read all shared columns.
/// Makes `session` permanently read-only.
pub fn answer<'a>(
    session: &'a mut Session,
    request: &'a Request,
) -> LocalBoxFuture<'a, Result<String>> {
    Box::pin(async move {
        if session.principal().is_restricted() {
            let message = "a restricted login cannot pull as a peer";
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        reply(session, request, None).await
    })
}

/// What the node answers for each table of a request.
struct Offer {
    tables: Vec<Offered>,
    /// `None` for a table that is left out.
    compared: Vec<Option<Arc<Compared>>>,
    /// Changes with anything that makes a position invalid.
    hash: u64,
}

impl Offer {
    fn new(session: &Session, request: &Request, key: Option<PeerKey>) -> Result<Offer> {
        let (worker, catalog) = (session.worker(), session.worker().catalog.load());
        let peer = key.map(|key| peer_with(&catalog, key).ok_or_else(unknown_key));
        let peer = peer.transpose()?;
        let (mut tables, mut compared, mut layouts) = (Vec::new(), Vec::new(), Vec::new());
        for wanted in &request.tables {
            if peer.is_none() {
                session.catalog().check_uses(Some(&wanted.schema))?;
            }
            let is_shared = |table: &&Arc<Collection>| {
                table.properties.has_peers()
                    && peer.is_none_or(|own| own.tables.contains(&table.first_id()))
            };
            let name = RelationName::new(&wanted.schema, wanted.name.clone());
            let table = catalog.collection(&name).filter(is_shared);
            if let Some(table) = table.filter(|_| peer.is_none()) {
                let who = session.who();
                if !(shared_columns(table).into_iter()).all(|at| may_read(&who, table, at)) {
                    return Err(denied("table", &wanted.name));
                }
            }
            let problem = match table {
                None => "the peer does not share it",
                Some(table) if let Some((indexes, fields)) = in_common(table, wanted) => {
                    let epoch = table.properties.synced.as_ref().map(|own| own.epoch);
                    layouts.push(Some((table.id.0, epoch, fields.clone(), &wanted.columns)));
                    compared.push(Some(Compared::new(
                        worker.database(),
                        table.clone(),
                        fields,
                    )));
                    let differs = |at: &usize| {
                        indexes.binary_search(at).is_err()
                            && table.column(&wanted.columns[*at].name).is_some()
                    };
                    tables.push(Offered {
                        differing: (0..wanted.columns.len()).find(differs),
                        compared: indexes,
                        ..Offered::default()
                    });
                    continue;
                }
                Some(_) => "it has another primary key on the peer",
            };
            layouts.push(None);
            compared.push(None);
            tables.push(Offered {
                problem: Some(problem.to_owned()),
                ..Offered::default()
            });
        }
        let all = (worker.node.sync.origin().history, layouts, &tables);
        let hash = xxh3_64(to_json(&all).as_bytes());
        Ok(Offer {
            tables,
            compared,
            hash,
        })
    }

    /// Returns the number in a position, if the position is valid.
    fn number_in(&self, position: &str) -> Option<u64> {
        let (hash, number) = position.split_once('-')?;
        number
            .parse()
            .ok()
            .filter(|_| hash.parse() == Ok(self.hash))
    }

    /// Returns the first line of a reply.
    fn head(&self, number: Option<u64>, rows: &[usize]) -> String {
        let mut tables = self.tables.clone();
        for (table, rows) in tables.iter_mut().zip(rows) {
            table.rows = *rows;
        }
        let position = number.map(|number| format!("{}-{number}", self.hash));
        to_json(&Reply { position, tables }) + "\n"
    }
}

/// Returns the wanted columns that the table has too: their indexes in the request, and their positions. Returns `None` if
/// the keys differ.
fn in_common(table: &Collection, wanted: &Wanted) -> Option<(Vec<usize>, Vec<usize>)> {
    let ours = super::table::wanted(table);
    let disputed = ours.disputed(wanted);
    let by_name = |at: usize| (&*table.columns[at].name, at);
    let mut own = BTreeMap::from_iter(fields_of(table).into_iter().map(by_name));
    let common = wanted
        .columns
        .iter()
        .enumerate()
        .filter_map(|(index, column)| {
            let at = own.remove(&*column.name)?;
            (described(table, at) == *column && !disputed.contains(&*column.name))
                .then_some((index, at))
        });
    (ours.key == wanted.key).then(|| common.unzip())
}

/// The lines of a reply after the first.
struct Body {
    text: String,
    /// The number of lines of each table.
    rows: Vec<usize>,
    /// The role's limit `rows_returned`, which holds for each table.
    rows_max: Option<u64>,
    memory: Charge,
}

impl Body {
    fn push(&mut self, line: &Line) -> Result<()> {
        if self.text.len() + line.text.len() >= SYNC_REPLY_BYTES_MAX {
            let message =
                format!("the reply to a pull can have at most {SYNC_REPLY_BYTES_MAX} bytes");
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        self.memory.add(line.text.len() + 1)?;
        self.text.extend([&line.text, "\n"]);
        if let Some(rows) = self.rows.last_mut() {
            *rows += 1;
            if let Some(max) = self.rows_max.filter(|max| *rows as u64 > *max) {
                return Err(Limit::RowsReturned.exceeded(max));
            }
        }
        Ok(())
    }
}

async fn reply(session: &mut Session, request: &Request, key: Option<PeerKey>) -> Result<String> {
    request.check().map_err(failure_of)?;
    session.confine();
    let worker = session.worker().clone();
    if is_held(&worker.node) {
        let message = "this is a restored copy: peers are paused until RESUME JOBS";
        return Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            message,
        ));
    }
    let (catalog_version, catalog_changed) = (worker.catalog.version(), worker.catalog.changed());
    let offer = Offer::new(session, request, key)?;
    let mut since = (request.position.as_ref()).and_then(|own| offer.number_in(own));
    if let Some(number) = &mut since {
        let has_news = wait(session, &offer, number, request.wait_ms, catalog_changed).await?;
        // After a schema change the login may no longer be valid. The puller asks again.
        if !has_news || request.wait_ms > 0 && worker.catalog.version() != catalog_version {
            if key.is_some_and(|key| peer_with(&worker.catalog.load(), key).is_none()) {
                return Err(unknown_key());
            }
            return Ok(offer.head(since, &[]));
        }
    }
    session.begin_block(Modes {
        isolation: Some(Isolation::RepeatableRead),
        is_read_only: Some(true),
        ..Modes::default()
    })?;
    let number = worker.node.sync.writes.next();
    let body = Box::pin(read(session, request, &offer, since)).await;
    session.roll_back_block().await;
    let is_current = worker.catalog.version() == catalog_version
        || Offer::new(session, request, key)?.hash == offer.hash;
    let Some(mut body) = is_current.then_some(body).transpose()?.flatten() else {
        return Ok(offer.head(None, &[]));
    };
    let catalog = worker.catalog.load();
    if let Some(peer) = key.and_then(|key| peer_with(&catalog, key)) {
        let rows: usize = body.rows.iter().sum();
        worker
            .node
            .sync
            .peers()
            .entry(peer.id)
            .or_default()
            .rows_sent += rows as u64;
    }
    body.text
        .insert_str(0, &offer.head(Some(number), &body.rows));
    Ok(body.text)
}

/// Waits until a transaction from `number` on has written one of the tables, and returns whether one has. It moves `number`
/// past the others, so that they do not push it out of the node's list.
async fn wait(
    session: &Session,
    offer: &Offer,
    number: &mut u64,
    wait_ms: u32,
    catalog_changed: impl Future<Output = ()>,
) -> Result<bool> {
    let (node, runtime) = (&session.worker().node, &session.worker().runtime);
    let (writes, end_ns) = (
        &node.sync.writes,
        runtime.now_ns() + u64::from(wait_ms) * NS_PER_MS,
    );
    let tables = Vec::from_iter(offer.compared.iter().flatten().map(|own| own.table.id));
    let (mut catalog_changed, mut deadline) = (pin!(catalog_changed), session.deadline());
    deadline.deadline_ns = None;
    loop {
        let mut wakeups = Vec::from_iter(tables.iter().map(|id| writes.wakeups.subscribe(*id)));
        let next = writes.next();
        let is_unwritten = |id| {
            writes
                .since(*number, id)
                .is_some_and(|keys| keys.is_empty())
        };
        if session.principal().check(node).is_err() {
            return Ok(false);
        } else if tables.iter().copied().all(is_unwritten) {
            *number = next;
        } else if next != *number {
            return Ok(true);
        }
        let now_ns = runtime.now_ns();
        let mut written = FuturesUnordered::from_iter(wakeups.iter_mut().map(|one| one.changed()));
        let goes_on = async {
            tokio::select! {
                biased;
                () = &mut catalog_changed => false,
                () = node.shutdown.reached(Stage::Stopping) => false,
                Some(_) = written.next() => true,
            }
        };
        let due_ns = end_ns.min(now_ns + SYNC_POLL_MS * NS_PER_MS);
        if now_ns >= end_ns
            || deadline
                .guard(until(&**runtime, Some(due_ns), goes_on))
                .await?
                == Some(false)
        {
            return Ok(false);
        }
    }
}

/// Reads the rows that the puller lacks. Returns `None` if it must send digests.
async fn read(
    session: &Session,
    request: &Request,
    offer: &Offer,
    since: Option<u64>,
) -> Result<Option<Body>> {
    // The written keys must be listed after this has taken the snapshot.
    let _snapshot = next_command(session).snapshot();
    let mut body = Body {
        text: String::new(),
        rows: Vec::new(),
        rows_max: limit(session, Limit::RowsReturned),
        memory: Charge::new(session.account()),
    };
    let all = || (request.tables.iter().zip(&offer.tables)).zip(&offer.compared);
    let has_digests = |((wanted, offered), compared): ((&Wanted, &Offered), &Option<_>)| {
        compared.is_none() || wanted.digests.is_some() && wanted.compared == offered.compared
    };
    if since.is_none() && !all().all(has_digests) {
        return Ok(None);
    }
    for ((wanted, _), compared) in all() {
        body.rows.push(0);
        match (compared, since, &wanted.digests) {
            (Some(compared), Some(number), _) => {
                if !add_written(session, compared, number, &mut body).await? {
                    return Ok(None);
                }
            }
            (Some(compared), None, Some(theirs)) => {
                add_differing(session, compared, (wanted, theirs), &mut body).await?
            }
            _ => {}
        }
    }
    Ok(Some(body))
}

/// Adds the rows that were written from `number` on. Returns false if their keys are not known.
async fn add_written(
    session: &Session,
    compared: &Arc<Compared>,
    number: u64,
    body: &mut Body,
) -> Result<bool> {
    let writes = &session.worker().node.sync.writes;
    let Some(keys) = writes.since_within(number, compared.table.id, PEER_KEYS_MAX) else {
        return Ok(false);
    };
    let mut listed = BTreeSet::new();
    for keys in keys.chunks(PAGE_ROWS) {
        let mut page = Vec::new();
        for own in keys {
            page.extend(listed.insert(key::of_all(own)?).then(|| own.clone()));
        }
        let stored = compared.look_up(session, page).await?;
        for line in compared.lines(session, stored).await? {
            body.push(&line)?;
        }
    }
    Ok(true)
}

/// Adds the rows of the buckets whose digests differ. It reads the table twice instead of keeping all rows in memory.
async fn add_differing(
    session: &Session,
    compared: &Arc<Compared>,
    (wanted, theirs): (&Wanted, &Digests),
    body: &mut Body,
) -> Result<()> {
    body.memory.add(theirs.buckets() * size_of::<u64>())?;
    let mut ours = Digests::new(theirs.buckets());
    let is_readable = |line: &Line| wanted.since > 0 || !Erased::is_line(line.text.as_bytes());
    let mut first = |line: Line| {
        if !is_readable(&line) {
            return Ok(());
        }
        if theirs.of(line.key_hash) == 0 {
            return body.push(&line);
        }
        ours.add(line.key_hash, line.hash());
        Ok(())
    };
    Box::pin(compared.scan(session, &|_| true, &mut first)).await?;
    let differs = |hash: u64| ours.of(hash) != 0 && ours.of(hash) != theirs.of(hash);
    if (0..theirs.buckets() as u64).any(differs) {
        let mut second = |line| {
            Some(line)
                .filter(is_readable)
                .map_or(Ok(()), |line| body.push(&line))
        };
        Box::pin(compared.scan(session, &differs, &mut second)).await?;
    }
    Ok(())
}
