//! Which sessions use the replication slots, and the views that show that.
//!
//! A session that creates, reads, moves or drops a slot first claims its name. The position of a slot is in its consumer's status.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_expr::catalog::Fields;
use nodedb_types::access::Authority;
use nodedb_types::replication::PgLsn;
use nodedb_types::replication::stream::StatusUpdate;
use nodedb_types::{CommitTs, DatabaseId, SessionId, Value};

use super::Node;
use super::consumers::State;
use super::registry::Registry;
use crate::catalog::Snapshot;
use crate::catalog::slot::{self, Slot};

/// Stands for the job `slots` as the holder of a claim.
pub const JOB: SessionId = SessionId(0);

#[derive(Default)]
pub struct Slots {
    holders: Mutex<BTreeMap<String, Holder>>,
    /// The databases whose tables may emit events for a slot.
    emitting: Mutex<BTreeSet<DatabaseId>>,
}

#[derive(Clone)]
struct Holder {
    session: SessionId,
    /// Whether a [`SlotGuard`] exists.
    is_claimed: bool,
    /// Whether the session keeps the slot until it ends.
    is_temporary: bool,
    sender: Option<Sender>,
}

/// The progress of a connection after `START_REPLICATION`.
#[derive(Clone, Copy, Default)]
pub struct Sender {
    pub sent: PgLsn,
    pub has_caught_up: bool,
    /// The client's last report, and when it came, in microseconds since 1970.
    pub reply: Option<(StatusUpdate, i64)>,
}

/// The exclusive right to use the slot with a name. It ends when this is dropped.
pub struct SlotGuard {
    registry: Arc<Registry>,
    name: String,
    /// Whether the session has held the name before, for its temporary slot.
    pub was_held: bool,
}

impl Slots {
    fn holders(&self) -> MutexGuard<'_, BTreeMap<String, Holder>> {
        self.holders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The names for which a [`SlotGuard`] exists.
    pub fn claimed(&self) -> BTreeSet<String> {
        let all = self.holders();
        let claimed = all.iter().filter(|(_, own)| own.is_claimed);
        claimed.map(|(name, _)| name.clone()).collect()
    }

    /// Calls `advance` with the first commit that a reader of the slot may still read. No reader begins meanwhile.
    pub fn with_limit(&self, name: &str, advance: impl FnOnce(CommitTs)) {
        let all = self.holders();
        advance(match all.get(name).filter(|own| own.is_claimed) {
            Some(own) => own.sender.unwrap_or_default().sent.next_commit(),
            None => CommitTs(u64::MAX),
        });
    }

    /// The databases whose tables may emit events for a slot. The job `slots` ends that when the last slot is gone.
    pub fn emitting(&self) -> MutexGuard<'_, BTreeSet<DatabaseId>> {
        self.emitting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Holder {
    fn is_alive(&self, registry: &Registry) -> bool {
        self.is_claimed || registry.activity(self.session).is_some()
    }
}

impl SlotGuard {
    /// Claims a name for a session. The error is the session that holds it.
    pub fn new(
        registry: &Arc<Registry>,
        name: &str,
        by: SessionId,
    ) -> Result<SlotGuard, SessionId> {
        let mut all = registry.slots.holders();
        let was_held = match all.get(name).filter(|own| own.is_alive(registry)) {
            Some(own) if own.is_claimed || own.session != by => return Err(own.session),
            known => known.is_some(),
        };
        let holder = Holder {
            session: by,
            is_claimed: true,
            is_temporary: was_held,
            sender: None,
        };
        all.insert(name.to_owned(), holder);
        Ok(SlotGuard {
            registry: registry.clone(),
            name: name.to_owned(),
            was_held,
        })
    }

    fn update(&self, change: impl FnOnce(&mut Holder)) {
        if let Some(holder) = self.registry.slots.holders().get_mut(&self.name) {
            change(holder);
        }
    }

    /// Sets whether the session keeps the name after this claim, until it ends.
    pub fn keep_for_session(&self, is_kept: bool) {
        self.update(|holder| holder.is_temporary = is_kept);
    }

    /// Sets what `pg_stat_replication` shows of the session.
    pub fn show(&self, sender: Sender) {
        self.update(|holder| holder.sender = Some(sender));
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        let mut all = self.registry.slots.holders();
        match all.get_mut(&self.name) {
            Some(own) if own.is_temporary => (own.is_claimed, own.sender) = (false, None),
            _ => {
                all.remove(&self.name);
            }
        }
    }
}

/// A slot with its state in memory.
pub struct Listed {
    pub slot: Arc<Slot>,
    /// The process id of the session that uses the slot.
    pub process: Option<i32>,
    pub is_lost: bool,
    pub confirmed: PgLsn,
    /// The time from the slot's position until now. `None` if the slot is lost.
    pub lag_seconds: Option<f64>,
}

/// Lists the slots of a database, without those that have ended with their sessions.
pub fn list(node: &Node, catalog: &Snapshot) -> Vec<Listed> {
    let (registry, clock) = (&node.sessions, &node.clock);
    let listed = |slot: &Arc<Slot>| {
        let holder = registry.slots.holders().get(&*slot.name).cloned();
        let holder = holder.filter(|own| own.session != JOB && own.is_alive(registry));
        if holder.is_none() && slot.needs_session() {
            return None;
        }
        let progress = registry.consumers.of(slot.id).progress();
        let is_lost = slot.state == slot::State::Lost || progress.state == State::Stopped;
        let position_ms = clock.wall_times().unix_ms(progress.position.commit_ts);
        let lag_ms = clock.time().unix_ms().saturating_sub(position_ms);
        Some(Listed {
            slot: slot.clone(),
            process: holder.map(|own| own.session.0 as i32),
            is_lost,
            confirmed: progress.position.confirmed(),
            lag_seconds: (!is_lost && progress.position.number > 0).then(|| lag_ms as f64 / 1000.0),
        })
    };
    catalog.all_slots().filter_map(listed).collect()
}

/// Returns the text of an LSN, for a column of the type `pg_lsn`. 0 becomes NULL.
pub fn lsn_value(lsn: PgLsn) -> Value {
    (lsn.0 != 0).then(|| lsn.to_string()).into()
}

/// The rows of `pg_replication_slots`.
pub(super) fn rows(node: &Node) -> Vec<Fields> {
    let mut rows = Vec::new();
    for catalog in node.catalogs.snapshots() {
        let database = catalog.database();
        rows.extend(list(node, &catalog).into_iter().map(|own| {
            let start = if own.is_lost { PgLsn(0) } else { own.confirmed };
            let status = if own.is_lost { "lost" } else { "reserved" };
            vec![
                ("slot_name", Value::from(&*own.slot.name)),
                ("plugin", own.slot.plugin.name().into()),
                ("slot_type", "logical".into()),
                ("datoid", i64::from(database.id.oid()).into()),
                ("database", Value::from(&*database.name)),
                ("temporary", own.slot.is_temporary.into()),
                ("active", own.process.is_some().into()),
                ("active_pid", own.process.into()),
                ("restart_lsn", lsn_value(start)),
                ("confirmed_flush_lsn", lsn_value(own.confirmed)),
                ("wal_status", status.into()),
                ("two_phase", false.into()),
            ]
        }));
    }
    rows
}

/// The rows of `pg_stat_replication` for the connections that read a slot.
pub(super) fn sender_rows(node: &Node, reader: &Authority) -> Vec<Fields> {
    let holders = Vec::from_iter(node.sessions.slots.holders().values().cloned());
    let row = |holder: Holder| {
        let (sender, activity) = (holder.sender?, node.sessions.activity(holder.session)?);
        let mut row: Fields = vec![
            ("pid", (holder.session.0 as i32).into()),
            ("usesysid", i64::from(activity.role.0).into()),
            ("usename", Value::from(&*activity.user)),
            (
                "application_name",
                Value::from(&*activity.present().application),
            ),
        ];
        if !reader.reads_all_stats() {
            return Some(row);
        }
        let (client, reply) = (activity.origin.client, sender.reply.unwrap_or_default().0);
        let state = if sender.has_caught_up {
            "streaming"
        } else {
            "catchup"
        };
        let replied = sender.reply.map(|(_, us)| Value::TimestampTz(us));
        row.extend([
            (
                "client_addr",
                client.map(|own| own.ip().to_canonical().to_string()).into(),
            ),
            (
                "client_port",
                client.map(|own| i32::from(own.port())).into(),
            ),
            ("backend_start", Value::TimestampTz(activity.begun_us)),
            ("state", state.into()),
            ("sent_lsn", lsn_value(sender.sent)),
            ("write_lsn", lsn_value(reply.written)),
            ("flush_lsn", lsn_value(reply.flushed)),
            ("replay_lsn", lsn_value(reply.applied)),
            ("sync_priority", Value::Int4(0)),
            ("sync_state", "async".into()),
            ("reply_time", replied.unwrap_or(Value::Null)),
        ]);
        Some(row)
    };
    holders.into_iter().filter_map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_one_claim_at_a_time() {
        let registry = Arc::<Registry>::default();
        let claim = |by| SlotGuard::new(&registry, "a", SessionId(by));
        let first = claim(1).unwrap();
        assert_eq!(claim(1).err(), Some(SessionId(1)));
        assert_eq!(claim(2).err(), Some(SessionId(1)));
        assert!(SlotGuard::new(&registry, "b", SessionId(2)).is_ok());
        // The session is not registered, so it counts as ended.
        first.keep_for_session(true);
        drop(first);
        assert!(claim(2).is_ok_and(|own| !own.was_held));
    }
}
