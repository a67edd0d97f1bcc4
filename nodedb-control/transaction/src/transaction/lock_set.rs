//! The locks that a transaction holds in the control plane. Its row locks are on the cores.

use std::cell::RefCell;

use nodedb_bridge::plan::CommandNumber;

use crate::node::locks::{advisory, range};

use super::locks::table::Held;

/// The table locks, range locks and advisory locks of a transaction, by the statement that has taken them.
#[derive(Default)]
pub(super) struct HeldLocks {
    pub relations: RefCell<Vec<(CommandNumber, Held)>>,
    ranges: RefCell<Vec<(CommandNumber, range::Held)>>,
    pub advisory: RefCell<Vec<(CommandNumber, advisory::Held)>>,
}

impl HeldLocks {
    pub fn keep_ranges(&self, command: CommandNumber, held: range::Held) {
        let mut all = self.ranges.borrow_mut();
        assert!(
            all.last().is_none_or(|(last, _)| *last <= command),
            "a later lock relies on earlier ones, so it must be released first"
        );
        all.push((command, held));
    }

    /// Releases the table locks and range locks of the statements numbered `from` and later.
    pub fn release_from(&self, from: CommandNumber) {
        let mut ranges = self.ranges.borrow_mut();
        let kept = ranges.partition_point(|(taken, _)| *taken < from);
        ranges.truncate(kept);
        self.relations
            .borrow_mut()
            .retain(|(taken, _)| *taken < from);
    }

    /// Removes the locks that protect the transaction's writes. Dropping the result releases them.
    pub fn take_write_locks(&self) -> impl Sized + use<> {
        (self.ranges.take(), self.relations.take())
    }
}
