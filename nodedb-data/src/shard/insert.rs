//! Applies the new rows of a bulk load in runs.
//!
//! The rows of a run have consecutive ids. Each structure of the table is updated once per run. The
//! result is the same as that of [`Table::try_apply`] for each row. The log has the same effects
//! for both, so replay and change streams do not know of runs.

use std::ops::Range;

use nodedb_bridge::plan::{LoadRow, RowList};
use nodedb_types::Surrogate;

use super::apply::Commit;
use super::effect::{self, RowEffect};
use super::table::Table;
use crate::executor::Critical;
use crate::store::buffer_pool::PageMiss;
use crate::store::ids::IdRun;
use crate::store::row_log::{Location, Version};

/// The maximum number of rows with consecutive ids that a bulk load applies in one step (P2). A step also ends once its
/// rows reach `RUN_BYTES` bytes.
pub const RUN_ROWS_MAX: u32 = 128;
const RUN_BYTES: usize = 32 << 10;
/// The maximum number of key index searches for one run of bulk inserts (P2). Keys that do not ascend need one search each.
const SEARCHES_MAX: u32 = 24;
/// Units for a run and for a search, beside one for each row; and bytes that cost another.
const RUN_UNITS: u32 = 10;
const SEARCH_UNITS: u32 = 5;
const BYTES_PER_UNIT: usize = 256;

/// The new rows of a bulk load, together with their row ids.
pub struct Inserts {
    rows: RowList,
    /// In the order of the rows.
    ids: Vec<IdRun>,
}

/// A slice of the new rows of a bulk load ([`Inserts`]). The rows in it have consecutive row ids.
#[derive(Clone, Copy)]
pub struct Run<'a> {
    rows: &'a RowList,
    /// The position of the first one.
    from: usize,
    pub ids: IdRun,
}

impl Inserts {
    /// Pairs new rows with their row ids. `ids` lists one id for each row, as ranges of at most [`RUN_ROWS_MAX`]
    /// consecutive ids.
    pub fn new(rows: RowList, ids: Vec<IdRun>) -> Inserts {
        let count: usize = ids.iter().map(|ids| ids.len()).sum();
        assert_eq!(count, rows.len(), "each row has an id");
        debug_assert!(
            ids.iter().all(|ids| ids.len() <= RUN_ROWS_MAX as usize),
            "a run fits a turn"
        );
        Inserts { rows, ids }
    }

    pub fn count(&self) -> usize {
        self.rows.len()
    }

    /// The total size of the keys and rows, in bytes.
    pub fn bytes(&self) -> usize {
        self.rows.bytes()
    }

    pub fn runs(&self) -> impl Iterator<Item = Run<'_>> {
        let mut next = 0;
        self.ids.iter().map(move |&ids| {
            let from = next;
            next += ids.len();
            let rows = &self.rows;
            Run { rows, from, ids }
        })
    }

    pub fn rows(&self) -> impl Iterator<Item = (Surrogate, LoadRow<'_>)> {
        self.runs().flat_map(Run::rows)
    }

    /// Copies each row into a [`RowEffect`] that inserts it.
    pub fn effects(&self) -> impl Iterator<Item = RowEffect> {
        let effect = |(id, row): (_, LoadRow<'_>)| effect::insert(id, row.key, row.row).copied();
        self.rows().map(effect)
    }
}

impl<'a> Run<'a> {
    pub fn rows(self) -> impl Iterator<Item = (Surrogate, LoadRow<'a>)> {
        let rows = (self.from..).map(move |at| self.rows.get(at));
        self.ids.iter().zip(rows)
    }

    /// Returns the insert of the first of these bulk-loaded rows as an ordinary row change. The row is copied.
    pub fn first_effect(self) -> RowEffect {
        let row = self.rows.get(self.from);
        effect::insert(self.ids.first(), row.key, row.row).copied()
    }

    /// Returns a slice of these bulk-loaded rows, or `None` if the slice is empty. For example, `0..2` selects the first
    /// two.
    pub fn part(self, rows: Range<usize>) -> Option<Run<'a>> {
        Some(Run {
            rows: self.rows,
            from: self.from + rows.start,
            ids: self.ids.part(rows)?,
        })
    }
}

/// The result of one insert step of a bulk load: the number of rows inserted, their size and the cost.
pub struct Inserted {
    pub rows: usize,
    /// The total size of the inserted rows' contents, in bytes.
    pub bytes: usize,
    /// The CPU cost of inserting these rows. It is in work units, which limit the length of a core's turn.
    pub units: u32,
}

impl Table {
    /// Whether [`Table::try_insert`] may be used. Rows are applied one by one if an index needs their entries, or if they
    /// are versions in a history, which get the commit timestamp.
    pub fn takes_runs(&self) -> bool {
        let indexes = self.indexes.borrow();
        indexes.iter().all(|index| index.built.get() == 0)
            && self.collection.borrow().history_columns().is_none()
    }

    /// Inserts the first few rows of `run`, a batch of bulk-loaded rows with consecutive ids. It inserts at least one row,
    /// unless it returns a page miss. [`Table::takes_runs`] must hold.
    pub fn try_insert(&self, run: Run<'_>, commit: Commit) -> Result<Inserted, PageMiss> {
        assert!(self.takes_runs(), "indexes take one row at a time");
        let _whole = Critical;
        let (run, searches) = self.insert_keys(run)?;
        // No page miss is possible from here on, and no other task runs before this one yields.
        self.changes
            .borrow_mut()
            .record_run(commit.commit_ts, run.ids);
        let mut bytes = 0;
        let versions = run.rows().map(|(surrogate, row)| {
            bytes += row.row.len();
            Version {
                commit_ts: commit.commit_ts,
                birth: commit.commit_ts,
                older: Location::NONE,
                surrogate,
                collection: self.id,
                schema: commit.schema,
                actor: commit.actor,
                shard: self.shard,
                deleted: false,
                key: row.key,
                row: row.row,
            }
        });
        let mut locations = Vec::with_capacity(run.ids.len());
        self.log.borrow_mut().append_all(versions, &mut locations);
        assert_eq!(locations.len(), run.ids.len(), "each row has a version");
        let located = run.ids.iter().zip(locations);
        let replaced = self.locations.borrow_mut().set_all(located);
        assert_eq!(replaced, 0, "an insert begins a row");
        if let Some(columns) = &self.columns {
            // The ids of a run are of one id range.
            columns.borrow_mut().touch(run.ids.first());
        }
        let (block, ids) = (run.ids.block(), run.ids.to_set());
        self.alive.borrow_mut().add_block(block, ids);
        // An insert supersedes nothing, so one entry does for all.
        let mut history = self.history.borrow_mut();
        history.push(commit.commit_ts, run.ids.first(), Location::NONE, None);
        let rows = run.ids.len();
        let units = RUN_UNITS + searches * SEARCH_UNITS + (rows + bytes / BYTES_PER_UNIT) as u32;
        Ok(Inserted { rows, bytes, units })
    }

    /// Brings the keys of the first rows into the key index, and returns these rows with the number of searches.
    fn insert_keys<'a>(&self, run: Run<'a>) -> Result<(Run<'a>, u32), PageMiss> {
        let mut entries = Vec::with_capacity(run.ids.len());
        let mut bytes = 0;
        for (surrogate, row) in run.rows() {
            entries.push((row.key, surrogate.get()));
            bytes += row.key.len() + row.row.len();
            if bytes >= RUN_BYTES {
                break;
            }
        }
        let (mut keys, mut pages) = (self.keys.borrow_mut(), self.pages.borrow_mut());
        let mut done = keys.insert_some(&mut pages, &entries)?;
        let mut searches = 1;
        while done < entries.len()
            && searches < SEARCHES_MAX
            && let Ok(more) = keys.insert_some(&mut pages, &entries[done..])
        {
            done += more;
            searches += 1;
        }
        Ok((run.part(0..done).expect("a key was inserted"), searches))
    }
}
