//! The messages that a transaction has published. They get their offsets and rows at its commit (`write::topic`).
//!
//! Each has the number of its command, so a rollback to a savepoint or a retry of a statement takes it back.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::plan::CommandNumber;
use nodedb_types::{CollectionId, Result};

use crate::catalog::topic::Message;
use crate::node::topics::Wakeups;

struct Queued {
    command: CommandNumber,
    topic: CollectionId,
    message: Message,
    /// Whether the budget has been charged for it.
    is_paid: bool,
}

impl Queued {
    /// The message is in memory twice while it is written.
    fn memory(&self) -> usize {
        2 * (size_of::<Queued>() + self.message.bytes())
    }
}

#[derive(Default)]
pub struct Messages {
    queued: RefCell<Vec<Queued>>,
    memory: RefCell<Option<Charge>>,
    /// The part of `memory` that the queue takes now.
    used_bytes: Cell<usize>,
    /// The topics whose messages were taken.
    written: RefCell<Vec<CollectionId>>,
}

impl Messages {
    pub fn is_empty(&self) -> bool {
        self.queued.borrow().is_empty()
    }

    /// The memory of the queued messages, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.used_bytes.get()
    }

    /// Estimates the size of the queued messages as rows, in bytes.
    pub fn stored_bytes(&self) -> usize {
        self.used_bytes.get() / 2
    }

    /// Queues a message for a topic. Fails with 53200 if the queued messages together exceed the memory limit of a
    /// statement.
    pub fn push(
        &self,
        account: &Arc<MemoryAccount>,
        command: CommandNumber,
        topic: CollectionId,
        message: Message,
    ) -> Result<()> {
        let queued = Queued {
            command,
            topic,
            message,
            is_paid: false,
        };
        let mut memory = self.memory.borrow_mut();
        let memory = memory.get_or_insert_with(|| Charge::new(account.clone()));
        let used_bytes = self.used_bytes.get() + queued.memory();
        memory.add(used_bytes.saturating_sub(memory.bytes()))?;
        self.used_bytes.set(used_bytes);
        self.queued.borrow_mut().push(queued);
        Ok(())
    }

    /// Returns the sizes of the messages that no earlier call has returned, in bytes. The caller must pay for them, or roll
    /// them back.
    pub fn take_unpaid(&self) -> Vec<usize> {
        let mut queued = self.queued.borrow_mut();
        let unpaid = queued.iter_mut().rev().take_while(|own| !own.is_paid);
        Vec::from_iter(unpaid.map(|own| {
            own.is_paid = true;
            own.message.bytes()
        }))
    }

    pub(super) fn undo(&self, from: CommandNumber) {
        let mut queued = self.queued.borrow_mut();
        while let Some(undone) = queued.pop_if(|last| last.command >= from) {
            self.used_bytes.set(self.used_bytes.get() - undone.memory());
        }
    }

    /// Empties the queue. Returns the topics in ascending order of id, each with its messages in the order of publication.
    pub fn take(&self) -> Vec<(CollectionId, Vec<Message>)> {
        let mut topics = std::collections::BTreeMap::<_, Vec<_>>::new();
        for queued in self.queued.take() {
            topics.entry(queued.topic).or_default().push(queued.message);
        }
        self.written.borrow_mut().extend(topics.keys());
        topics.into_iter().collect()
    }

    /// Wakes the readers of the topics that the transaction has written to. Called after the commit.
    pub(super) fn announce(&self, wakeups: &Wakeups) {
        self.written
            .take()
            .into_iter()
            .for_each(|topic| wakeups.wake(topic));
    }
}
