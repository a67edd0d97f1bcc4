//! The open sessions of this node. A cancel request finds its session here.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use nodedb_bridge::budget::share::{self, Claimant, Permit, Shares};
use nodedb_expr::catalog::Signal;
use nodedb_expr::statistics::NodeStatistics;
use nodedb_types::limits::CONNECTIONS_MAX;
use nodedb_types::role::Right;
use nodedb_types::scram::is_same;
use nodedb_types::{Failure, Result, RoleId, SessionId, SqlState};

use super::activity::Activity;
use super::cancel::Cancel;
use super::consumers::Consumers;
use super::notifications::{Listener, Queue};
use crate::catalog::Snapshot;
use crate::node::recall::Recalls;

/// Every session that is open.
#[derive(Default)]
pub struct Registry {
    last: AtomicU64,
    open: Mutex<HashMap<u64, Entry>>,
    shares: Shares,
    /// What roles and subjects have used of their budgets.
    pub meters: nodedb_bridge::budget::meter::Meters,
    pub blocking: super::locks::blocking::Blocking,
    pub notifications: Queue,
    pub consumers: Consumers,
    pub inherited: super::principal::inherited::Inherited,
    pub slots: super::slots::Slots,
    pub subscriptions: super::subscriptions::Subscriptions,
    /// Measurements of how many of the true nearest rows vector searches have found (their recall). Later searches use them
    /// to decide how much of an index to search.
    pub recalls: Recalls,
    /// The planner's row counts and samples of tables.
    pub tables: NodeStatistics,
    pub(super) node: std::sync::OnceLock<std::sync::Weak<super::Node>>,
    /// The cluster state. The server sets it at startup if the node belongs to a cluster.
    pub cluster: std::sync::OnceLock<Arc<super::cluster::Cluster>>,
}

struct Entry {
    secret: Vec<u8>,
    cancel: Arc<Cancel>,
    activity: Arc<Activity>,
}

/// A session's entry in the registry. Dropping it unregisters the session.
pub struct Registered {
    pub id: SessionId,
    pub cancel: Arc<Cancel>,
    pub activity: Arc<Activity>,
    pub listener: Arc<Listener>,
    registry: Arc<Registry>,
    _permit: Permit,
}

/// Returns the 53300 error for a client that has used up its fair share of connections or sessions. `capacity` is the total
/// that all clients share.
pub fn too_many_clients(capacity: usize) -> Failure {
    let message = "sorry, too many clients already";
    Failure::new(SqlState::TooManyConnections, message).with_detail(share::exceeded(capacity))
}

impl Registry {
    fn entries(&self) -> std::sync::MutexGuard<'_, HashMap<u64, Entry>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a new session. `secret` is the key that a cancel request must present. `activity` builds the session's
    /// activity record from the new session id. Fails with 53300 if `claimant` has used up its share of the sessions.
    pub fn enter(
        self: &Arc<Self>,
        claimant: Claimant,
        secret: Vec<u8>,
        activity: impl FnOnce(SessionId) -> Activity,
    ) -> Result<Registered> {
        let permit = self.shares.take(claimant, CONNECTIONS_MAX);
        let _permit = permit.ok_or_else(|| too_many_clients(CONNECTIONS_MAX))?;
        let mut open = self.entries();
        let id = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        let cancel = Arc::new(Cancel::default());
        let activity = Arc::new(activity(SessionId(id)));
        let entry = Entry {
            secret,
            cancel: cancel.clone(),
            activity: activity.clone(),
        };
        open.insert(id, entry);
        Ok(Registered {
            id: SessionId(id),
            listener: Listener::new(SessionId(id), activity.database, cancel.clone()),
            cancel,
            activity,
            registry: self.clone(),
            _permit,
        })
    }

    /// Cancels the running statement of the session with this process id. Returns false, and does nothing, if there is no
    /// such session or the secret is wrong.
    pub fn cancel(&self, process: u32, secret: &[u8]) -> bool {
        let open = self.entries();
        let entry = open.iter().find(|(id, _)| **id as u32 == process);
        let fits = |entry: &&Entry| !entry.secret.is_empty() && is_same(&entry.secret, secret);
        let found = entry.map(|(_, entry)| entry).filter(fits);
        found.inspect(|entry| entry.cancel.raise()).is_some()
    }

    /// Cancels all running statements with 57P01.
    pub fn cancel_for_shutdown(&self) {
        for entry in self.entries().values() {
            entry.cancel.with_call(Cancel::raise_for_shutdown);
        }
    }

    /// Terminates every session for which `is_gone` returns true.
    pub fn end_those(&self, is_gone: impl Fn(&Activity) -> bool) {
        for entry in self.entries().values() {
            if is_gone(&entry.activity) {
                entry.cancel.with_call(Cancel::terminate);
            }
        }
    }

    /// Terminates the sessions whose role or database was dropped, and the client sessions whose login no longer holds.
    /// The sessions of background jobs need no `LOGIN`, because they run as the owner of an object.
    pub fn end_revoked(&self, catalog: &Snapshot) {
        self.end_those(|session| {
            let has_role = match session.origin.client {
                Some(_) if session.needs_login => (catalog.role(&session.user))
                    .is_some_and(|role| role.id == session.role && role.has(Right::Login)),
                _ => catalog.role_by_id(session.role).is_some(),
            };
            !has_role || catalog.database_by_id(session.database).is_none()
        });
        let Some(node) = self.node.get().and_then(std::sync::Weak::upgrade) else {
            return;
        };
        for own in self.activities() {
            if !own.has_grace.load(Ordering::Relaxed)
                && let Err(reason) = own.credential.check(&node, own.role)
            {
                self.terminate(own.session, reason);
            }
        }
    }

    /// Terminates a session, and logs the reason. Its client gets `reason` where the protocol allows.
    pub fn terminate(&self, session: SessionId, reason: Failure) {
        let found = self
            .entries()
            .get(&session.0)
            .map(|entry| (entry.cancel.clone(), entry.activity.clone()));
        if let Some((cancel, activity)) = found.filter(|(cancel, _)| !cancel.is_terminated()) {
            activity.failed("", &reason);
            cancel.terminate_for(reason);
        }
    }

    /// Whether a session runs a call under a [`super::cancel::Shield`].
    pub(crate) fn is_shielded(&self, session: SessionId) -> bool {
        let open = self.entries();
        (open.get(&session.0)).is_some_and(|entry| entry.cancel.is_shielded())
    }

    /// Returns the activity of a session, or `None` if the session has ended.
    pub fn activity(&self, session: SessionId) -> Option<Arc<Activity>> {
        let open = self.entries();
        open.get(&session.0).map(|entry| entry.activity.clone())
    }

    /// Returns the activity of every session, oldest session first.
    pub fn activities(&self) -> Vec<Arc<Activity>> {
        let mut all: Vec<_> = self
            .entries()
            .values()
            .map(|e| e.activity.clone())
            .collect();
        all.sort_by_key(|activity| activity.session.0);
        all
    }

    pub fn len(&self) -> usize {
        self.entries().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Registry {
    /// Cancels the running statement of a session, or terminates the session. Returns false if no session has this process
    /// id. Fails with 42501 if `may` returns false for the session's role.
    pub fn signal(
        &self,
        process_id: i32,
        signal: Signal,
        may: impl FnOnce(RoleId) -> bool,
    ) -> Result<bool> {
        let open = self.entries();
        let entry = open.iter().find(|(id, _)| **id as i32 == process_id);
        let Some((_, entry)) = entry else {
            return Ok(false);
        };
        if !may(entry.activity.role) {
            let what = match signal {
                Signal::Cancel => "cancel the query of another role",
                Signal::Terminate => "terminate the session of another role",
            };
            let message = format!("permission denied to {what}");
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        match signal {
            Signal::Cancel => entry.cancel.with_call(Cancel::raise),
            Signal::Terminate => entry.cancel.with_call(Cancel::terminate),
        }
        Ok(true)
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        // Work that waits for the session's answer stops where it still can.
        self.cancel.raise();
        self.registry.entries().remove(&self.id.0);
        self.registry.notifications.close(&self.listener);
    }
}

#[cfg(test)]
mod tests {
    use nodedb_bridge::clock::{Clock, TimeSource};

    use nodedb_types::role::Role;

    use super::*;

    struct Stopped;

    impl TimeSource for Stopped {
        fn unix_ms(&self) -> u64 {
            0
        }

        fn monotonic_ns(&self) -> u64 {
            0
        }
    }

    #[test]
    fn only_the_right_secret_cancels() {
        let registry = Arc::new(Registry::default());
        let time: Arc<dyn TimeSource> = Arc::new(Stopped);
        let clock = Arc::new(Clock::new(time));
        let activity = |id| {
            let (origin, recipients) = Default::default();
            Activity::new(
                id,
                (
                    &Role::owner(),
                    &nodedb_types::database::Database::built_in()[0],
                ),
                origin,
                clock,
                recipients,
            )
        };
        let session = registry.enter(Claimant::Superuser, vec![1, 2, 3, 4], activity);
        let session = session.expect("there is room");
        let process = session.id.0 as u32;
        registry.cancel(process, &[1, 2, 3]);
        registry.cancel(process, &[1, 2, 3, 5]);
        registry.cancel(process + 1, &[1, 2, 3, 4]);
        assert!(!session.cancel.is_raised());
        registry.cancel(process, &[1, 2, 3, 4]);
        assert!(session.cancel.is_raised());
        session.cancel.clear();
        let signal = |process, signal, may| registry.signal(process, signal, |_| may);
        assert_eq!(signal(process as i32 + 1, Signal::Cancel, true), Ok(false));
        signal(process as i32, Signal::Terminate, false).expect_err("another's session");
        assert!(!session.cancel.is_raised());
        assert_eq!(signal(process as i32, Signal::Terminate, true), Ok(true));
        session.cancel.clear();
        assert!(session.cancel.is_raised());
        drop(session);
        assert!(registry.is_empty());
    }
}
