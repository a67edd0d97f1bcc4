//! The uncommitted rows of one table that an open transaction has locked or changed.
//!
//! They are kept outside of the table until the transaction ends, so no other transaction sees them
//! and the table's indexes do not have them. A statement sees the writes of earlier statements through a
//! [`View`]. It treats them as rows that changed since its snapshot (`crate::set`), and tests those that no
//! [`OwnIndex`] rules out.
//!
//! A row can have several versions, because a savepoint or a cursor may refer to an older one, and
//! because a statement may be run again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Poll, ready};

use arrow::array::new_empty_array;
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::expression::Bounds;
use nodedb_bridge::plan::{CommandNumber, TransactionRef};
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::row::RowView;
use nodedb_types::{Collection, CommitTs, IndexId, Result, ShardId, Surrogate};

use super::intent::{IntentRow, NewestVersion};
use super::table::Table;
use crate::chunks::{Chunks, SplitMap};
use crate::index::{DynIndexMethod, SharedIndex};
use crate::pace::{ROW_SCANNED, Turn};
use crate::row_set::{BlockSet, RowSet};
use crate::rows::{KeyCursor, Mark, OwnIndex, Rows, Version, poll_next};
use crate::store::buffer_pool::PendingRead;
use crate::store::columns::scan::{ColumnBatch, ScanColumn, Zone};
use crate::store::key_index::{RangeCursor, RangeStep};
use crate::store::row_log::RowLog;

/// With fewer rows before the next row of the transaction, a columnar scan reads the next [`MIXED_ROWS`] one by one.
const UNCHANGED_ROWS_MIN: usize = 16;
const MIXED_ROWS: usize = 64;
/// A row with more versions is left out of an [`OwnIndex`], because each write would index all of them again.
const INDEXED_VERSIONS_MAX: usize = 4;
/// Units for indexing one row.
const INDEX_UNITS: u32 = 16;

/// The ordered index that an [`OwnIndex`] mirrors, or `None` for the primary key.
type Mirrored = Option<Weak<RefCell<dyn DynIndexMethod>>>;

/// A row as a statement has left it: `None` when it was deleted.
type Content = Option<Arc<[u8]>>;

/// A row that an open transaction has locked, with the transaction's uncommitted versions of it.
#[derive(Debug)]
pub struct OwnRow {
    /// The newest committed version of the row. It cannot change while the row is locked.
    pub base: Option<NewestVersion>,
    /// The row id. An existing row keeps its id, and a new row has `None` until an id is assigned.
    pub surrogate: Option<Surrogate>,
    locked_at: CommandNumber,
    /// Nobody else may lock it in any way.
    is_whole: bool,
    /// The oldest first, each with the statement that wrote it. Nested savepoints make the list long, so a write or an undo
    /// looks only at its end.
    versions: Vec<(CommandNumber, Content)>,
    /// The number of deletions in `versions`.
    deletions: u32,
    /// False if a statement has written the row after one of its nested statements, which have higher numbers.
    is_ascending: bool,
}

impl OwnRow {
    /// As a statement with this number sees it; `None` when it is as committed.
    fn seen_by(&self, command: CommandNumber) -> Option<&Content> {
        let mut newest_first = self.versions.iter().rev();
        newest_first
            .find(|(at, _)| *at < command)
            .map(|(_, content)| content)
    }

    /// Returns the row's content after the transaction's last write. Returns `None` if the row does not exist at that
    /// point, for example because it was deleted.
    pub fn content(&self) -> Content {
        match self.versions.last() {
            Some((_, content)) => content.clone(),
            None => self.base.as_ref().map(|base| base.row.clone()),
        }
    }

    /// Whether the transaction has written the row, not counting writes that were rolled back.
    pub fn is_changed(&self) -> bool {
        !self.versions.is_empty()
    }

    /// Whether the row's last write was by the statement `command`.
    pub fn is_written_by(&self, command: CommandNumber) -> bool {
        self.versions.last().is_some_and(|(at, _)| *at == command)
    }

    /// Whether the statement `command` or a later statement has written the row.
    pub fn is_written_since(&self, command: CommandNumber) -> bool {
        self.versions.last().is_some_and(|(at, _)| *at >= command)
    }

    /// Returns the row's state after the transaction's latest write, in the form that the row's write intent stores.
    pub fn intent_row(&self) -> IntentRow {
        IntentRow {
            surrogate: self.surrogate,
            birth: self.base.as_ref().map(|base| base.birth),
            row: self.content(),
            // An undo can bring back a deletion, so nobody may come to refer to the key meanwhile.
            is_whole: self.is_whole || self.deletions > 0,
        }
    }

    /// The keys of all its versions in an ordered index. `None` if they are too many, or if one cannot be computed. A query
    /// that sees such a version reports the error when it tests the row.
    fn index_keys(&self, method: &dyn DynIndexMethod) -> Option<Vec<Rc<[u8]>>> {
        if self.versions.len() > INDEXED_VERSIONS_MAX {
            return None;
        }
        let written = self.versions.iter().filter_map(|(_, row)| row.as_ref());
        let rows = self.base.iter().map(|base| &base.row).chain(written);
        let key = |row: &Arc<[u8]>| method.order_bytes(&RowView::new(row)?, usize::MAX);
        rows.map(|row| key(row).ok().map(Rc::from)).collect()
    }

    /// Adds the version that the statement `command` has written, and discards the versions that no statement can see any
    /// more. Returns their size in bytes.
    fn push(&mut self, command: CommandNumber, content: Content, by: &TransactionRef) -> usize {
        self.is_ascending &= self.versions.last().is_none_or(|(at, _)| *at <= command);
        self.deletions += u32::from(content.is_none());
        self.versions.push((command, content));
        let dropped = self.discard(by.keeps_below.min(command), |number, next| {
            // A version is seen by the numbers above its own, up to that of the next version.
            next.is_none_or(|next| {
                let sees = |point: &CommandNumber| number < *point && *point <= next;
                sees(&command) || by.points.iter().any(sees)
            })
        });
        debug_assert!(self.is_written_by(command), "the newest version is kept");
        dropped
    }

    /// Discards the versions of the statement `from` and later statements, unless `is_needed` is true for the numbers of
    /// the version and its successor. Returns their size in bytes.
    fn discard(
        &mut self,
        from: CommandNumber,
        is_needed: impl Fn(CommandNumber, Option<CommandNumber>) -> bool,
    ) -> usize {
        let first = if self.is_ascending {
            self.versions.partition_point(|(at, _)| *at < from)
        } else {
            0
        };
        let (mut kept, mut bytes) = (first, 0);
        for at in first..self.versions.len() {
            let number = self.versions[at].0;
            if number < from || is_needed(number, self.versions.get(at + 1).map(|next| next.0)) {
                self.versions.swap(kept, at);
                kept += 1;
            }
        }
        for (_, content) in self.versions.drain(kept..) {
            match content {
                Some(row) => bytes += row.len(),
                None => self.deletions -= 1,
            }
        }
        bytes
    }
}

/// The rows that one open transaction has locked or written in one table.
#[derive(Default)]
pub struct OwnRows {
    by_key: SplitMap<Arc<[u8]>, OwnRow>,
    /// Keys of the changed rows.
    by_id: BTreeMap<u32, Arc<[u8]>>,
    /// The changed rows. A view has the set as it was when its statement began.
    changed: Rc<RowSet>,
    /// What each statement has locked or written, in this order.
    steps: Chunks<Step>,
    /// During an undo: the steps of earlier statements that it has passed and must put back, the newest first.
    passed: Chunks<Step>,
    /// The indexes over the changed rows that queries have asked for.
    indexes: Vec<(Mirrored, Rc<RefCell<OwnIndex>>)>,
}

/// The lock or the write of one row. Steps are not in the order of their statements: loaded rows get theirs only when they
/// are read, and a statement can write after its triggers.
struct Step {
    command: CommandNumber,
    /// The highest `command` of this step and all before it.
    command_max: CommandNumber,
    key: Arc<[u8]>,
}

fn push_step(steps: &mut Chunks<Step>, command: CommandNumber, key: Arc<[u8]>) {
    let command_max = steps
        .back()
        .map_or(command, |last| last.command_max.max(command));
    steps.push(Step {
        command,
        command_max,
        key,
    });
}

/// What happens to a row's write intent when a rollback undoes one lock or write of that row.
pub enum Undone {
    /// The write intent does not change, because the lock or write belongs to an earlier statement that is not being rolled
    /// back.
    Nothing,
    /// The rollback step has released the transaction's lock on a row. The value is the row's key.
    Released(Arc<[u8]>),
    /// After the rollback step, the transaction still locks the row. The fields are the row's key and the uncommitted
    /// version that its write intent must now hold.
    Held(Arc<[u8]>, IntentRow),
}

impl OwnRows {
    pub fn get(&self, key: &[u8]) -> Option<&OwnRow> {
        self.by_key.get(key)
    }

    /// Records that the transaction's statement `command` has locked the row `key`. `base` is the row's newest committed
    /// version, or `None` if the row does not exist. Does nothing if the transaction has locked the row already.
    pub fn lock(&mut self, key: &Arc<[u8]>, base: Option<NewestVersion>, command: CommandNumber) {
        if self.by_key.get(&**key).is_some() {
            return;
        }
        push_step(&mut self.steps, command, key.clone());
        let row = OwnRow {
            surrogate: base.as_ref().map(|base| base.surrogate),
            base,
            locked_at: command,
            is_whole: false,
            versions: Vec::new(),
            deletions: 0,
            is_ascending: true,
        };
        self.by_key.insert(key.clone(), row);
    }

    /// Makes the transaction's lock on a row exclusive, so that no other transaction may take any lock on it.
    pub fn hold_whole(&mut self, key: &[u8]) {
        if let Some(row) = self.by_key.get_mut(key) {
            row.is_whole = true;
        }
    }

    /// Records that the transaction's statement `command` has written a row. The row must be locked and have a row id.
    ///
    /// It discards the transaction's earlier versions of the row that no statement can see any more, and returns their size
    /// in bytes. `by` names the earlier statements whose view of the row must be preserved.
    pub fn write(
        &mut self,
        key: &Arc<[u8]>,
        surrogate: Surrogate,
        content: Content,
        command: CommandNumber,
        by: &TransactionRef,
    ) -> usize {
        let Some(row) = self.by_key.get_mut(&**key) else {
            return 0;
        };
        debug_assert!(
            row.surrogate.is_none_or(|id| id == surrogate),
            "a row keeps its id"
        );
        row.surrogate = Some(surrogate);
        if row.locked_at != command && !row.is_written_by(command) {
            push_step(&mut self.steps, command, key.clone());
        }
        let dropped = row.push(command, content, by);
        for (_, index) in &self.indexes {
            index.borrow_mut().mark_stale(surrogate.get());
        }
        if !self.changed.contains(surrogate.get()) {
            Rc::make_mut(&mut self.changed).insert(surrogate.get());
            debug_assert!(
                !self.by_id.contains_key(&surrogate.get()),
                "an id names one changed row"
            );
            self.by_id.insert(surrogate.get(), key.clone());
        }
        dropped
    }

    /// Does one step of rolling back the locks and writes of the statement `from` and all later statements. Returns the
    /// resulting change to a write intent, and the size in bytes of the discarded row versions. Call it repeatedly until it
    /// returns `None`.
    pub fn undo_last(&mut self, from: CommandNumber) -> Option<(Undone, usize)> {
        if self.steps.back().is_none_or(|last| last.command_max < from) {
            let step = self.passed.pop()?;
            push_step(&mut self.steps, step.command, step.key);
            return Some((Undone::Nothing, 0));
        }
        let step = self.steps.pop()?;
        if step.command < from {
            self.passed.push(step);
            return Some((Undone::Nothing, 0));
        }
        Some(self.take_back(step.key, from, false))
    }

    /// Rolls one row back to its state before the statement `from`, but keeps the row locked. `place` selects the row by an
    /// index into the transaction's list of locks and writes.
    ///
    /// Returns the resulting change to the row's write intent, and the size in bytes of the discarded versions. Returns
    /// `None` if `place` is past the end of the list.
    pub fn undo_at(&mut self, place: usize, from: CommandNumber) -> Option<(Undone, usize)> {
        let key = self.steps.iter_from(place).next()?.key.clone();
        Some(self.take_back(key, from, true))
    }

    /// Returns the rows that the transaction has changed and whose keys begin with `prefix`, each with its latest content.
    pub fn changed_from(&self, prefix: &[u8]) -> Vec<(Arc<[u8]>, Content)> {
        let keys = self.steps.iter_from(0).map(|step| &step.key);
        let rows = keys
            .filter(|key| key.starts_with(prefix))
            .filter_map(|key| {
                let row = self.by_key.get(key).filter(|row| row.is_changed())?;
                Some((key.clone(), row.content()))
            });
        rows.collect()
    }

    /// An upper bound of the number of rows that the transaction has locked.
    pub fn rows_max(&self) -> usize {
        self.steps.len()
    }

    /// Returns the index of the first lock or write that statement `from` or a later statement has made. The index is into
    /// the transaction's chronological list of its locks and writes in this table.
    pub fn steps_from(&self, from: CommandNumber) -> usize {
        self.steps.partition_point(|step| step.command_max < from)
    }

    fn take_back(
        &mut self,
        key: Arc<[u8]>,
        from: CommandNumber,
        keeps_lock: bool,
    ) -> (Undone, usize) {
        let Some(row) = self.by_key.get_mut(&*key) else {
            // A later step has released it.
            return (Undone::Nothing, 0);
        };
        let dropped = row.discard(from, |_, _| false);
        if let Some(id) = row.surrogate {
            for (_, index) in &self.indexes {
                index.borrow_mut().mark_stale(id.get());
            }
        }
        if !row.is_changed() {
            if let Some(id) = row.surrogate
                && self.changed.contains(id.get())
            {
                Rc::make_mut(&mut self.changed).remove(id.get());
                self.by_id.remove(&id.get());
            }
            row.surrogate = row.base.as_ref().map(|base| base.surrogate);
            if row.locked_at >= from && !keeps_lock {
                self.by_key.remove(&*key);
                return (Undone::Released(key), dropped);
            }
        }
        let intent_row = row.intent_row();
        (Undone::Held(key, intent_row), dropped)
    }

    /// Removes one of the rows that the transaction has locked, and returns it with its key. When the transaction ends,
    /// call it until it returns `None`.
    ///
    /// A row that several statements wrote comes up several times. Each repeat returns `Some(None)`, which the caller
    /// skips. So does each step of freeing the indexes over the rows.
    #[allow(clippy::option_option)]
    pub fn take_next(&mut self) -> Option<Option<(Arc<[u8]>, OwnRow)>> {
        if !self.indexes.is_empty() {
            self.indexes
                .pop_if(|(_, index)| !index.borrow_mut().drop_some());
            return Some(None);
        }
        let Step { key, .. } = self.steps.pop_front().or_else(|| self.passed.pop())?;
        let row = self.by_key.remove(&*key);
        if let Some(id) = row.as_ref().and_then(|row| row.surrogate) {
            self.by_id.remove(&id.get());
        }
        Some(row.map(|row| (key, row)))
    }

    /// Returns the transaction's uncommitted version of the row with this key that is visible to its statement `command`.
    ///
    /// `None` means that no such version exists, so the caller must read the committed row. `Some(None)` means that the
    /// transaction has deleted the row.
    pub fn by_key(&self, key: &[u8], command: CommandNumber) -> Option<Option<OwnVersion<'_>>> {
        let row = self.by_key.get(key)?;
        let content = row.seen_by(command)?;
        Some(content.as_deref().zip(row.surrogate).map(|(bytes, id)| {
            let birth = row.base.as_ref().map_or(CommitTs::default(), |b| b.birth);
            OwnVersion {
                row: bytes,
                surrogate: id,
                birth,
            }
        }))
    }
}

/// An uncommitted row version that the transaction has written, borrowed for the duration of a call.
pub struct OwnVersion<'a> {
    pub row: &'a [u8],
    pub surrogate: Surrogate,
    pub birth: CommitTs,
}

/// A view of a table for one statement of an open transaction. It includes the uncommitted writes of the transaction's
/// earlier statements.
pub struct View {
    table: Rc<Table>,
    own: Rc<RefCell<OwnRows>>,
    changed: Rc<RowSet>,
    command: CommandNumber,
}

impl View {
    pub fn new(table: Rc<Table>, own: Rc<RefCell<OwnRows>>, command: CommandNumber) -> View {
        let changed = own.borrow().changed.clone();
        View {
            table,
            own,
            changed,
            command,
        }
    }

    /// Returns the leading rows of `ids` that lie below the next row that the transaction has changed.
    fn unchanged<'a>(&self, ids: &'a [u32]) -> &'a [u32] {
        debug_assert!(ids.is_sorted(), "ids ascend");
        let next = ids
            .first()
            .and_then(|first| self.changed.next_after(first.checked_sub(1)));
        &ids[..ids.partition_point(|id| next.is_none_or(|next| *id < next))]
    }

    /// Returns how many leading rows of `ids` are cheaper to read one by one, because the transaction has changed many.
    fn mixed_rows(&self, ids: &[u32]) -> usize {
        let is_mixed =
            |some: &&[u32]| self.unchanged(some).len() < UNCHANGED_ROWS_MIN.min(some.len());
        ids.chunks(MIXED_ROWS)
            .take_while(is_mixed)
            .map(<[u32]>::len)
            .sum()
    }
}

impl Rows for View {
    fn page_on_disk(&self, id: u32) -> Option<u32> {
        self.table.page_on_disk(id)
    }

    fn shard(&self) -> ShardId {
        self.table.shard
    }

    fn collection(&self) -> Arc<Collection> {
        Rows::collection(&*self.table)
    }

    fn row_log(&self) -> Option<&RefCell<RowLog>> {
        self.table.row_log()
    }

    fn index(&self, index: IndexId) -> Option<SharedIndex> {
        self.table.index(index)
    }

    fn rows_alive(&self) -> u64 {
        self.table.rows_alive()
    }

    fn alive(&self, block: u16) -> BlockSet {
        Rows::alive(&*self.table, block)
    }

    fn next_alive_block(&self, from: u16) -> Option<u16> {
        self.table.next_alive_block(from)
    }

    fn changed_since(&self, snapshot: CommitTs, block: u16) -> Result<BlockSet> {
        let mut changed = self.table.changed_since(snapshot, block)?;
        if let Some(own) = self.changed.block(block) {
            changed.union(own);
        }
        Ok(changed)
    }

    fn next_changed_block(&self, snapshot: CommitTs, from: u16) -> Result<Option<u16>> {
        let changed = self.table.next_changed_block(snapshot, from)?;
        let own = self.changed.next_block(from);
        Ok(changed.into_iter().chain(own).min())
    }

    fn own_rows(&self) -> u64 {
        self.changed.len()
    }

    fn poll_own_index(
        &self,
        method: Option<&SharedIndex>,
        account: &Arc<MemoryAccount>,
        turn: &Turn<'_>,
    ) -> Poll<Option<Rc<RefCell<OwnIndex>>>> {
        let own = &mut *self.own.borrow_mut();
        if !Rc::ptr_eq(&own.changed, &self.changed) {
            return Poll::Ready(None);
        }
        let mirrored = method.map(Rc::downgrade);
        let address = |of: &Mirrored| of.as_ref().map(|method| method.as_ptr().addr());
        let known = own
            .indexes
            .iter()
            .position(|(of, _)| address(of) == address(&mirrored));
        let at = known.unwrap_or_else(|| {
            let index = OwnIndex::new(RowSet::clone(&own.changed), account);
            own.indexes.push((mirrored, Rc::new(RefCell::new(index))));
            own.indexes.len() - 1
        });
        let shared = &own.indexes[at].1;
        let mut index = shared.borrow_mut();
        while let Some(id) = index.take_stale() {
            if let Some(key) = own.by_id.get(&id)
                && let Some(row) = own.by_key.get(&**key)
            {
                let keys = match method {
                    Some(method) => row.index_keys(&*method.borrow()),
                    None => Some(vec![Rc::from(&**key)]),
                };
                if let Some(keys) = keys {
                    let committed = row.base.as_ref().map(|base| base.version);
                    index.insert(id, keys, committed.unwrap_or_default());
                }
            }
            if !turn.spend(INDEX_UNITS) {
                return Poll::Pending;
            }
        }
        Poll::Ready(Some(shared.clone()))
    }

    fn mark(&self) -> Mark {
        self.table.mark()
    }

    fn changed_after(&self, mark: Mark, snapshot: CommitTs) -> Result<RowSet> {
        self.table.changed_after(mark, snapshot)
    }

    fn poll_read(
        &self,
        surrogate: Surrogate,
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
        see: &mut dyn FnMut(Version<'_>) -> Result<()>,
    ) -> Poll<Result<bool>> {
        if self.changed.contains(surrogate.get()) {
            let own = self.own.borrow();
            let key = own.by_id.get(&surrogate.get());
            if let Some(key) = key
                && let Some(seen) = own.by_key(key, self.command)
            {
                return Poll::Ready(match seen {
                    None => Ok(false),
                    Some(seen) => see(Version {
                        row: seen.row,
                        key,
                        surrogate,
                        version: CommitTs::default(),
                        birth: seen.birth,
                    })
                    .map(|()| true),
                });
            }
        }
        self.table
            .poll_read(surrogate, snapshot, reading, turn, see)
    }

    fn poll_applied(
        &self,
        surrogate: Surrogate,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
        see: &mut dyn FnMut(Version<'_>) -> Result<()>,
    ) -> Poll<Result<bool>> {
        self.table.poll_applied(surrogate, reading, turn, see)
    }

    fn poll_each(
        &self,
        ids: &[u32],
        done: &mut usize,
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
        see: &mut dyn FnMut(Version<'_>) -> Result<bool>,
    ) -> Poll<Result<()>> {
        while *done < ids.len() {
            let next = &ids[*done..];
            let own = next.iter().position(|id| self.changed.contains(*id));
            if own != Some(0) {
                let before = &ids[..*done + own.unwrap_or(next.len())];
                let mut goes_on = true;
                let mut noted = |version: Version<'_>| {
                    goes_on = see(version)?;
                    Ok(goes_on)
                };
                let table = &self.table;
                ready!(table.poll_each(before, done, snapshot, reading, turn, &mut noted))?;
                if !goes_on {
                    break;
                }
                continue;
            }
            let goes_on = ready!(poll_next(self, ids[*done], snapshot, reading, turn, see))?;
            *done += 1;
            if !goes_on {
                break;
            }
            if !turn.spend(ROW_SCANNED) {
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_columns(
        &self,
        ids: &[u32],
        wanted: &mut [ScanColumn],
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<ColumnBatch>>> {
        if !self.table.has_columns() {
            return Poll::Ready(Ok(None));
        }
        let mut rows = self.mixed_rows(ids);
        if rows == 0 {
            let (table, unchanged) = (&self.table, self.unchanged(ids));
            let found = ready!(table.poll_columns(unchanged, wanted, snapshot, reading, turn))?;
            if found.is_some() {
                return Poll::Ready(Ok(found));
            }
            rows = unchanged.len();
        }
        if rows == ids.len() {
            return Poll::Ready(Ok(None));
        }
        debug_assert!(rows > 0, "a scan advances");
        // The caller reads these one by one. Columnar rows may follow them.
        let empty = |wanted: &ScanColumn| new_empty_array(&arrow_type(&wanted.data_type));
        Poll::Ready(Ok(Some(ColumnBatch {
            rows,
            others: (0..rows).collect(),
            arrays: wanted.iter().map(empty).collect(),
        })))
    }

    fn poll_pruned(
        &self,
        ids: &[u32],
        bounds: &[Bounds],
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<usize>> {
        self.table
            .poll_pruned(self.unchanged(ids), bounds, snapshot, reading, turn)
    }

    fn poll_zones(
        &self,
        ids: &[u32],
        column: usize,
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<Vec<Zone>>> {
        if self.unchanged(ids).len() < ids.len() {
            return Poll::Ready(Ok(vec![Zone::unknown(ids.len())]));
        }
        self.table.poll_zones(ids, column, snapshot, reading, turn)
    }

    fn poll_find(
        &self,
        key: &[u8],
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<Surrogate>>> {
        self.table.poll_find(key, reading, turn)
    }

    fn poll_ranges(
        &self,
        cursor: &mut RangeCursor,
        step: &mut RangeStep<'_>,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        self.table.poll_ranges(cursor, step, reading, turn)
    }

    fn poll_keys(
        &self,
        cursor: &mut KeyCursor,
        max: usize,
        entries: &mut Vec<(Box<[u8]>, Surrogate)>,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        self.table.poll_keys(cursor, max, entries, turn)
    }
}
