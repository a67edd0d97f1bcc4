//! Notices on their way to the client.
//!
//! A session queues them in their order, whether or not the statement fails later. pgwire takes them while the statement
//! runs; HTTP and the native protocol take them with its result. The queue is bounded (B1): further notices are dropped,
//! and a last warning says how many.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use nodedb_transaction::node::activity::Protocol;
use nodedb_types::limits::NOTICE_BYTES_MAX;
use nodedb_types::notice::{Level, Notice};
use nodedb_types::{Failure, SqlState};

use super::Session;
use super::execution::Execution;

/// The notices that a client has not received yet.
#[derive(Default)]
pub struct Notices {
    queue: RefCell<Vec<Notice>>,
    bytes: Cell<usize>,
    dropped: Cell<u64>,
    /// The number of [`Muted`] guards.
    mutes: Cell<usize>,
}

/// While this guard exists, new notices are discarded.
pub(super) struct Muted(Rc<Notices>);

impl Drop for Muted {
    fn drop(&mut self) {
        self.0.mutes.set(self.0.mutes.get() - 1);
    }
}

impl Notices {
    pub(super) fn mute(self: &Rc<Self>) -> Muted {
        self.mutes.set(self.mutes.get() + 1);
        Muted(self.clone())
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.get() == 0
    }

    /// Whether the notice queue is filling up. If so, the listener should be given a chance to send the notices.
    pub(super) fn is_filling(&self) -> bool {
        self.bytes.get() >= NOTICE_BYTES_MAX / 2 && self.dropped.get() == 0
    }

    pub fn take(&self) -> Vec<Notice> {
        let mut all = self.queue.take();
        self.bytes.set(0);
        let dropped = self.dropped.take();
        if dropped > 0 {
            let message = format!("{dropped} more notices were dropped");
            let detail = format!("At most {NOTICE_BYTES_MAX} bytes of notices wait for a client.");
            all.push(Notice {
                level: Level::Warning,
                report: Failure::new(SqlState::Warning, message).with_detail(detail),
            });
        }
        all
    }

    fn push(&self, notice: Notice) {
        if self.bytes.get() >= NOTICE_BYTES_MAX {
            self.dropped.set(self.dropped.get() + 1);
            return;
        }
        self.bytes.set(self.bytes.get() + notice.report.bytes());
        self.queue.borrow_mut().push(notice);
    }
}

impl Session {
    pub fn notices(&self) -> &Rc<Notices> {
        &self.inner.notices
    }

    /// Whether a notice of this level would reach the client.
    pub(super) fn wants_notice(&self, level: Level) -> bool {
        let protocol = self.activity().origin.protocol;
        // The author of a routine writes these levels for operators.
        let is_private = level <= Level::Log && self.principal().is_restricted();
        !is_private
            && self.inner.notices.mutes.get() == 0
            && !matches!(protocol, Protocol::Resp | Protocol::Points)
            && self.settings.sends(level)
    }

    /// Queues a notice, unless `client_min_messages` is above its level.
    pub fn notify_client(&self, level: Level, report: Failure) {
        if self.wants_notice(level) {
            self.inner.notices.push(Notice { level, report });
        }
    }

    /// Queues the notices of a statement that has run.
    pub(super) fn queue_notices(&self, execution: &mut Execution) {
        for report in execution.notices.drain(..) {
            let level = match &report.sqlstate()[..2] {
                "01" | "25" => Level::Warning,
                _ => Level::Notice,
            };
            self.notify_client(level, report);
        }
    }
}
