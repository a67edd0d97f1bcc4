//! The state of a transaction that applies the changes of a replica.
//!
//! A replica sends rows, not statements. One of its statements may have written a row before the row that it refers to,
//! or exchanged unique values. So a replay can be *relaxed*: all constraints between rows are then checked at its end.
//! A row policy must not read rows that are still unchecked, so the checks also run before a policy could do that (S1).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use nodedb_bridge::plan::{CommandNumber, RowWrite};
use nodedb_types::{CollectionId, IndexId};

/// An entry of a unique index: the table, the index, the key of the entry, and the key of its row.
pub type Entry = (CollectionId, IndexId, Box<[u8]>, Box<[u8]>);
/// What statements have done to an entry: its insert, or `None` if they have removed it.
type Steps = Vec<(CommandNumber, Option<RowWrite>)>;

#[derive(Default)]
pub struct Replay {
    /// The id of the sync replica whose changes are being applied. Writes made by cascades and triggers are attributed to
    /// this replica too.
    pub replica: RefCell<Option<String>>,
    /// Whether the transaction belongs to a subscription, and writes the rows that it has pulled.
    pub is_pull: Cell<bool>,
    pub is_relaxed: Cell<bool>,
    /// Whether a referential action has begun in the replica's present transaction.
    pub has_cascaded: Cell<bool>,
    /// Whether that transaction has waited for a lock for longer than `deadlock_timeout`.
    pub has_waited: Cell<bool>,
    /// What that transaction has paid to `system_bytes_per_day`, or has tried to.
    pub system_bytes: Cell<u64>,
    postponed: RefCell<BTreeMap<Entry, Steps>>,
}

impl Replay {
    /// Offline sync: defers inserting a unique index entry until all changes from the replica are applied, so that
    /// uniqueness is checked only at the end. Used while `is_relaxed` is set.
    pub fn postpone(&self, command: CommandNumber, entry: Entry, insert: RowWrite) {
        let mut all = self.postponed.borrow_mut();
        all.entry(entry).or_default().push((command, Some(insert)));
    }

    /// Offline sync: cancels the deferred insert of a unique index entry, because its row was changed again or deleted.
    /// Returns that insert, or `None` if none is pending. The entry is then already in the index, and the caller must
    /// delete it.
    pub fn withdraw(
        &self,
        command: CommandNumber,
        entry: impl FnOnce() -> Entry,
    ) -> Option<RowWrite> {
        if !self.is_relaxed.get() {
            return None;
        }
        let mut all = self.postponed.borrow_mut();
        let steps = all.get_mut(&entry())?;
        let insert = steps.last()?.1.clone()?;
        steps.push((command, None));
        Some(insert)
    }

    /// Offline sync: ends the deferral of uniqueness checks, after all changes from a replica have been applied. Returns
    /// the unique index entries that the caller must now insert, grouped by table and index.
    pub fn finish(&self) -> BTreeMap<(CollectionId, IndexId), Vec<RowWrite>> {
        self.is_relaxed.set(false);
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for ((table, index, ..), mut steps) in self.postponed.take() {
            let insert = steps.pop().and_then(|(_, insert)| insert);
            all.entry((table, index)).or_default().extend(insert);
        }
        all
    }

    /// Whether an entry of a unique index of `table` is postponed.
    pub(super) fn concerns(&self, table: CollectionId) -> bool {
        let first = (table, IndexId(0), Box::default(), Box::default());
        let all = self.postponed.borrow();
        all.range(first..)
            .next()
            .is_some_and(|((own, ..), _)| *own == table)
    }

    /// Rolls back the postponed index changes of the statements numbered `from` and later.
    pub(super) fn undo(&self, from: CommandNumber) {
        self.postponed.borrow_mut().retain(|_, steps| {
            steps.retain(|(command, _)| *command < from);
            !steps.is_empty()
        });
    }
}
