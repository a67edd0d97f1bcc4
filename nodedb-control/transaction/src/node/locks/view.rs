//! `pg_locks` and `pg_blocking_pids`.
//!
//! Row locks are on the cores. As in PostgreSQL they are not listed, and a session that waits for one is shown as
//! waiting for its holder's transaction. That is known from its first check for a deadlock on.

use std::collections::HashMap;

use nodedb_expr::catalog::{AdvisoryKey, Fields};
use nodedb_expr::oid::table_oid;
use nodedb_types::access::Authority;
use nodedb_types::{CollectionId, SessionId, TxnId, Value};

use crate::catalog::Snapshot;
use crate::node::Node;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Table(CollectionId),
    Transaction(TxnId),
    Advisory(super::advisory::Key),
}

/// A lock that a session holds or awaits.
pub(super) struct Request {
    pub target: Target,
    pub session: SessionId,
    pub is_exclusive: bool,
    pub is_granted: bool,
}

fn requests(node: &Node) -> Vec<Request> {
    let mut all = node.relations.requests();
    all.extend(node.advisory.requests());
    for activity in node.sessions.activities() {
        all.extend(
            activity
                .row_lock_holders()
                .into_iter()
                .map(|holder| Request {
                    target: Target::Transaction(holder),
                    session: activity.session,
                    is_exclusive: false,
                    is_granted: false,
                }),
        );
    }
    all
}

/// Returns the sessions that wait for a lock, each with PostgreSQL's name for that wait event.
pub fn waiting(node: &Node) -> HashMap<SessionId, &'static str> {
    let event = |target| match target {
        Target::Table(_) => "relation",
        Target::Transaction(_) => "transactionid",
        Target::Advisory(_) => "advisory",
    };
    let awaited = requests(node).into_iter().filter(|own| !own.is_granted);
    awaited
        .map(|own| (own.session, event(own.target)))
        .collect()
}

/// Returns the other sessions that hold or await a lock for which this session waits.
pub fn rivals(node: &Node, session: SessionId) -> Vec<SessionId> {
    let all = node.relations.requests();
    let awaited = all
        .iter()
        .filter(|own| own.session == session && !own.is_granted);
    let targets = Vec::from_iter(awaited.map(|own| own.target));
    let others = all
        .iter()
        .filter(|own| own.session != session && targets.contains(&own.target));
    others.map(|own| own.session).collect()
}

/// Returns the process ids of the sessions that block the given session. A session blocks it by holding a conflicting lock.
/// A session that waits for an exclusive lock also blocks requests for the same lock in shared mode.
pub(in crate::node) fn blockers(node: &Node, process_id: i32) -> Vec<i32> {
    let all = requests(node);
    let is_own = |request: &Request| request.session.0 as i32 == process_id;
    let mut found = Vec::new();
    for wanted in all.iter().filter(|own| is_own(own) && !own.is_granted) {
        let blocks = |other: &&Request| {
            let conflicts = if other.is_granted {
                other.is_exclusive || wanted.is_exclusive
            } else {
                other.is_exclusive && !wanted.is_exclusive
            };
            conflicts && other.target == wanted.target && !is_own(other)
        };
        found.extend(
            all.iter()
                .filter(blocks)
                .map(|other| other.session.0 as i32),
        );
    }
    found.sort_unstable();
    found.dedup();
    found
}

/// Returns the rows of `pg_locks` that a role sees in a database. The locks of other databases need `pg_read_all_stats`.
pub(in crate::node) fn rows(node: &Node, reader: &Authority, catalog: &Snapshot) -> Vec<Fields> {
    let row = |request: Request| {
        let database = node.sessions.activity(request.session)?.database;
        if database != catalog.database_id() && !reader.reads_all_stats() {
            return None;
        }
        let of_database = ("database", Value::from(i64::from(database.oid())));
        let mut modes = ["ShareLock", "ExclusiveLock"];
        let mut row: Fields = match request.target {
            Target::Table(id) => {
                let published = node.catalogs.get(database)?.load();
                modes = ["RowExclusiveLock", "AccessExclusiveLock"];
                match catalog
                    .collection_by_id(id)
                    .or(published.collection_by_id(id))
                {
                    Some(table) => vec![
                        ("locktype", "relation".into()),
                        of_database,
                        ("relation", table_oid(table).into()),
                    ],
                    // The locks of definitions, and of tables that are not committed, are shown only while awaited.
                    None if request.is_granted => return None,
                    None => vec![("locktype", "object".into()), of_database],
                }
            }
            Target::Transaction(id) => {
                vec![
                    ("locktype", "transactionid".into()),
                    ("transactionid", (id.0 as i64).into()),
                ]
            }
            Target::Advisory((_, key)) => {
                let (high, low, kind) = match key {
                    AdvisoryKey::One(key) => ((key >> 32) as u32, key as u32, 1),
                    AdvisoryKey::Two(high, low) => (high as u32, low as u32, 2),
                };
                vec![
                    ("locktype", "advisory".into()),
                    of_database,
                    ("classid", i64::from(high).into()),
                    ("objid", i64::from(low).into()),
                    ("objsubid", Value::Int2(kind)),
                ]
            }
        };
        row.extend([
            ("pid", Value::Int4(request.session.0 as i32)),
            ("mode", modes[usize::from(request.is_exclusive)].into()),
            ("granted", request.is_granted.into()),
            ("fastpath", false.into()),
        ]);
        Some(row)
    };
    requests(node).into_iter().filter_map(row).collect()
}
