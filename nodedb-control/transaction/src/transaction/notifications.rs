//! The notifications and subscriptions that a transaction publishes at its commit.
//!
//! Each has the number of its command, so a rollback to a savepoint or a retry of a statement takes it back. Equal
//! notifications are sent once, at the place of the first.

use std::cell::RefCell;
use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::plan::CommandNumber;
use nodedb_types::DatabaseId;
use nodedb_types::limits::{
    LISTEN_CHANNELS_MAX, NAME_BYTES_MAX, NOTIFY_PAYLOAD_BYTES_MAX, NOTIFY_TRANSACTION_BYTES_MAX,
};
use nodedb_types::{CommitTs, Failure, Result, SessionId, SqlState};

use crate::node::notifications::{Listener, Notification, Publication, Subscription, Ticket};

/// Creates a notification. Fails with 22023 if the channel name or the payload is invalid.
pub fn notification(channel: &str, payload: &str) -> Result<Arc<Notification>> {
    let message = if channel.is_empty() {
        "channel name cannot be empty"
    } else if channel.len() > NAME_BYTES_MAX {
        "channel name too long"
    } else if payload.len() > NOTIFY_PAYLOAD_BYTES_MAX {
        "payload string too long"
    } else {
        return Ok(Arc::new(Notification {
            channel: channel.to_owned(),
            payload: payload.to_owned(),
        }));
    };
    Err(Failure::new(SqlState::InvalidParameterValue, message))
}

/// Distinct notifications in their order.
struct Distinct {
    list: Vec<(CommandNumber, Arc<Notification>)>,
    seen: HashSet<Arc<Notification>>,
    bytes: usize,
    memory: Charge,
}

impl Distinct {
    fn new(account: Arc<MemoryAccount>) -> Distinct {
        Distinct {
            list: Vec::new(),
            seen: HashSet::new(),
            bytes: 0,
            memory: Charge::new(account),
        }
    }

    fn add(&mut self, command: CommandNumber, notification: Arc<Notification>) -> Result<()> {
        if self.seen.contains(&notification) {
            return Ok(());
        }
        if self.bytes + notification.bytes() > NOTIFY_TRANSACTION_BYTES_MAX {
            return Err(too_many());
        }
        let bytes = self.bytes + notification.bytes();
        self.memory.add(bytes.saturating_sub(self.memory.bytes()))?;
        self.bytes = bytes;
        self.seen.insert(notification.clone());
        self.list.push((command, notification));
        Ok(())
    }

    fn take(&mut self) -> Vec<Arc<Notification>> {
        self.seen.clear();
        self.bytes = 0;
        self.list.drain(..).map(|(_, one)| one).collect()
    }
}

fn too_many() -> Failure {
    let message = "too many notifications in one transaction";
    let detail = format!("They may take at most {NOTIFY_TRANSACTION_BYTES_MAX} bytes.");
    Failure::new(SqlState::ProgramLimitExceeded, message).with_detail(detail)
}

/// The notifications and `LISTEN` changes that a transaction has queued for its commit. The queue is boxed, so the usual
/// empty outbox takes only one pointer.
#[derive(Default)]
pub struct Outbox(RefCell<Option<Box<Queued>>>);

#[derive(Default)]
struct Queued {
    notifications: Option<Distinct>,
    subscriptions: Vec<(CommandNumber, Arc<Listener>, Subscription)>,
}

impl Outbox {
    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_none()
    }

    /// Queues `NOTIFY` messages, to be sent when the transaction commits. `command` is the number of the sending statement,
    /// and must not decrease from call to call. Fails with 54000 if the transaction exceeds its limit for notifications,
    /// and with 53200 if memory is short.
    pub fn notify(
        &self,
        command: CommandNumber,
        notifications: Vec<Arc<Notification>>,
        account: impl Fn() -> Arc<MemoryAccount>,
    ) -> Result<()> {
        let mut queued = self.0.borrow_mut();
        notifications.into_iter().try_for_each(|notification| {
            let queued = queued.get_or_insert_default();
            let all = queued
                .notifications
                .get_or_insert_with(|| Distinct::new(account()));
            all.add(command, notification)
        })
    }

    /// Queues a `LISTEN` or `UNLISTEN`, which takes effect when the transaction commits. Fails with 54000 if the session
    /// could then be listening to more than `LISTEN_CHANNELS_MAX` channels.
    pub fn subscribe(
        &self,
        command: CommandNumber,
        listener: &Arc<Listener>,
        subscription: Subscription,
    ) -> Result<()> {
        let mut queued = self.0.borrow_mut();
        let pending = &mut queued.get_or_insert_default().subscriptions;
        let is_new =
            matches!(&subscription, Subscription::Listen(name) if !listener.has_channel(name));
        let channels = if is_new { listener.channel_count() } else { 0 };
        if channels + pending.len() >= LISTEN_CHANNELS_MAX {
            let message = format!("a session can listen to at most {LISTEN_CHANNELS_MAX} channels");
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        pending.push((command, listener.clone(), subscription));
        Ok(())
    }

    /// Discards everything that the commands numbered `from` and later have queued.
    pub(super) fn undo(&self, from: CommandNumber) {
        let mut queued = self.0.borrow_mut();
        let Some(queued) = queued.as_mut() else {
            return;
        };
        queued.subscriptions.retain(|(command, ..)| *command < from);
        let Some(Distinct {
            list, seen, bytes, ..
        }) = &mut queued.notifications
        else {
            return;
        };
        while let Some((_, notification)) = list.pop_if(|(command, _)| *command >= from) {
            seen.remove(&notification);
            *bytes -= notification.bytes();
        }
    }

    /// Publishes the queued notifications and subscriptions of a committed transaction, and waits until the listeners have
    /// received them.
    pub(super) async fn publish(
        &self,
        ticket: Ticket<'_>,
        at: CommitTs,
        (session, database): (SessionId, DatabaseId),
    ) {
        let Some(queued) = self.0.take() else {
            return;
        };
        let subscriptions = queued.subscriptions.into_iter();
        let publication = Publication {
            session,
            database,
            subscriptions: subscriptions.map(|(_, to, change)| (to, change)).collect(),
            notifications: queued
                .notifications
                .map_or_else(Vec::new, |mut all| all.take()),
        };
        // The queue never drops a committed ticket.
        let _ = ticket.commit(at, publication).await;
    }
}

/// Collects the notifications of one statement's `pg_notify` calls, from any thread. They are added to the transaction when
/// the statement succeeds. Holds `None` if this kind of statement cannot send notifications.
#[derive(Default)]
pub struct StatementNotifications(Mutex<Option<Distinct>>);

impl StatementNotifications {
    fn lock(&self) -> MutexGuard<'_, Option<Distinct>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts collecting the statement's `pg_notify` notifications. The caller must later fetch them with
    /// [`take`](Self::take).
    pub fn open(&self, account: Arc<MemoryAccount>) {
        *self.lock() = Some(Distinct::new(account));
    }

    pub fn is_open(&self) -> bool {
        self.lock().is_some()
    }

    pub(super) fn add(&self, notification: Arc<Notification>) -> Result<()> {
        match &mut *self.lock() {
            Some(all) => all.add(0, notification),
            None => Err(Failure::unsupported(
                "pg_notify() in this kind of statement",
            )),
        }
    }

    /// Removes and returns the notifications that were added since the last call.
    pub fn take(&self) -> Vec<Arc<Notification>> {
        self.lock().as_mut().map_or_else(Vec::new, Distinct::take)
    }
}
