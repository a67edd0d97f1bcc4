//! The tables that a dump is being loaded into. Background jobs leave their partitions and old rows alone.
//!
//! The session that creates such a table holds it. `pg_restore --jobs` ends that session, and opens others for the rows and
//! the foreign keys. So the hold outlives its session for a moment, and passes to the loading sessions of the same role.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_types::{CollectionId, DatabaseId, RoleId, SessionId};

use super::activity::Activity;
use super::registry::Registry;

/// How long the tables of a session that has ended wait for other sessions.
const HANDOVER_NS: u64 = 5_000_000_000;

/// The tables that one session has created.
struct Load {
    by: (RoleId, DatabaseId),
    tables: Vec<CollectionId>,
    /// When the session was first found to have ended, in nanoseconds of the monotonic clock.
    ended_ns: Option<u64>,
}

/// The loads of a node, by the number of the session that began them.
#[derive(Default)]
pub struct Loads(Mutex<BTreeMap<u64, Load>>);

/// The holds of one moment.
pub struct Holds {
    sessions: Vec<Arc<Activity>>,
    in_handover: Vec<CollectionId>,
}

impl Holds {
    /// Whether a load holds the table with this first id.
    pub fn contains(&self, table: CollectionId) -> bool {
        self.in_handover.contains(&table) || self.sessions.iter().any(|own| own.is_loading(table))
    }
}

impl Loads {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Load>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// If the session loads a dump, holds the table with this first id, and returns true.
    pub fn hold(&self, session: &Activity, table: CollectionId) -> bool {
        let is_held = session.hold_if_loading(table);
        if is_held {
            let mut all = self.all();
            let load = all.entry(session.session.0).or_insert_with(|| Load {
                by: (session.role, session.database),
                tables: Vec::new(),
                ended_ns: None,
            });
            load.tables.push(table);
        }
        is_held
    }

    /// Passes on the holds of sessions that have ended, and returns all holds.
    pub fn holds(&self, registry: &Registry, now_ns: u64) -> Holds {
        let mut all = self.all();
        let (sessions, mut in_handover) = (registry.activities(), Vec::new());
        all.retain(|id, load| {
            if let Some(own) = sessions.iter().find(|own| own.session == SessionId(*id)) {
                return load.tables.iter().any(|table| own.is_loading(*table));
            }
            let heirs = sessions.iter();
            for heir in heirs.filter(|own| (own.role, own.database) == load.by) {
                for &table in load.tables.iter().filter(|own| !heir.is_loading(**own)) {
                    heir.hold_if_loading(table);
                }
            }
            in_handover.extend_from_slice(&load.tables);
            now_ns.saturating_sub(*load.ended_ns.get_or_insert(now_ns)) < HANDOVER_NS
        });
        Holds {
            sessions,
            in_handover,
        }
    }
}
