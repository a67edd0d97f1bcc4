//! The state of a table that its shard has set aside (N1). `core::set_aside` says when that happens.
//!
//! The table stays in the shard and in its checkpoints, as far as it has come, but it is neither read nor changed.

use std::rc::Rc;

use nodedb_types::{Failure, Result, SqlState};

use super::manifest::{SetAsideMark, TableEntry};
use super::table::Table;

/// Characters of a reason that a checkpoint keeps.
const REASON_CHARS_MAX: usize = 500;

/// The state of a damaged table while it is set aside (taken out of service).
pub(super) struct SetAside {
    pub mark: SetAsideMark,
    /// A record was skipped since the table's records were last copied out.
    is_copy_due: bool,
    /// The table's original entry in the checkpoint manifest, if the table failed to load. Such a table is empty in memory,
    /// so later checkpoints write this entry again.
    pub unloaded: Option<Rc<TableEntry>>,
}

/// Whether an error is caused by the table's content rather than by the disk. Such an error takes only that table out of
/// service. A disk error may be temporary, so it stops the core instead.
pub fn is_of_table(failure: &Failure) -> bool {
    !matches!(failure.code(), SqlState::IoError | SqlState::DiskFull)
}

impl SetAsideMark {
    /// Creates the record that a damaged table is set aside (out of service), with the message of `failure` as the reason.
    pub fn new(failure: &Failure) -> SetAsideMark {
        SetAsideMark {
            why: failure.message().chars().take(REASON_CHARS_MAX).collect(),
            has_skipped: false,
        }
    }
}

impl Table {
    pub fn is_set_aside(&self) -> bool {
        self.set_aside.borrow().is_some()
    }

    /// Returns the reason why the table is set aside (out of service because it is damaged), or `None` if it is in service.
    pub fn set_aside_mark(&self) -> Option<SetAsideMark> {
        let state = self.set_aside.borrow();
        state.as_ref().map(|state| state.mark.clone())
    }

    /// Takes the table out of service as damaged ("sets it aside"), for the reason in `mark`. Does nothing if it is already
    /// set aside.
    ///
    /// If the table failed to load, `unloaded` is its entry in the checkpoint. Later checkpoints write that entry again.
    pub fn mark_set_aside(&self, mark: SetAsideMark, unloaded: Option<Rc<TableEntry>>) {
        assert!(!self.id.is_system(), "a node needs its system tables");
        self.set_aside.borrow_mut().get_or_insert(SetAside {
            mark,
            is_copy_due: false,
            unloaded,
        });
    }

    /// Returns true if the caller must skip a committed WAL record, because this table is damaged and out of service.
    ///
    /// The table remembers the skip, so that the next checkpoint saves a copy of the skipped records.
    pub fn skips_record(&self) -> bool {
        let mut state = self.set_aside.borrow_mut();
        if let Some(state) = &mut *state {
            (state.mark.has_skipped, state.is_copy_due) = (true, true);
        }
        state.is_some()
    }

    /// Whether a WAL record for this table was skipped since the last call, because the table is out of service as damaged.
    /// If so, the caller must copy the skipped records to a separate file, or they would be lost.
    pub fn take_copy_due(&self) -> bool {
        let mut state = self.set_aside.borrow_mut();
        state
            .as_mut()
            .is_some_and(|state| std::mem::take(&mut state.is_copy_due))
    }

    /// Fails with XX001 if this shard has set the table aside (taken it out of service as damaged).
    pub fn check_usable(&self) -> Result<()> {
        match self.is_set_aside() {
            true => Err(self.set_aside_failure()),
            false => Ok(()),
        }
    }

    /// Creates the error for a request to a table that is set aside (out of service as damaged) on this or another shard.
    #[cold]
    pub fn set_aside_failure(&self) -> Failure {
        let message = format!(
            "table \"{}\" is damaged and was set aside",
            self.collection().name
        );
        let detail = match self.set_aside_mark() {
            Some(mark) => format!("Shard {} cannot use it: {}.", self.shard, mark.why),
            None => "The server's log has the reason.".to_owned(),
        };
        Failure::new(SqlState::DataCorrupted, message)
            .with_detail(detail)
            .with_hint("Drop the table, and load its rows from a restored backup. In a cluster, replace this node.")
    }
}
