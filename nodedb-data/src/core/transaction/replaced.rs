//! Counts the rows that a transaction replaces or deletes, for the limit `transaction_bytes` of a budget (B2).
//!
//! Control counts the new rows. Only the core knows the old ones, whose index entries it must remove at the commit.

use std::cell::RefCell;

use nodedb_bridge::plan::CommandNumber;

/// The statements that have replaced rows, each with the bytes of all such rows up to it.
#[derive(Default)]
pub struct Replaced(RefCell<Vec<(CommandNumber, u64)>>);

impl Replaced {
    /// Adds a row of `bytes` that the statement `command` replaces. Returns the bytes of all replaced rows.
    pub fn add(&self, command: CommandNumber, bytes: u64) -> u64 {
        let mut all = self.0.borrow_mut();
        let total = all.last().map_or(0, |(_, total)| *total) + bytes;
        all.pop_if(|(last, _)| *last == command);
        all.push((command, total));
        total
    }

    /// Forgets the statements numbered `from` and later.
    pub fn undo(&self, from: CommandNumber) {
        let mut all = self.0.borrow_mut();
        while all.pop_if(|(command, _)| *command >= from).is_some() {}
    }
}
