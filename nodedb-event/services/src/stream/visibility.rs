//! What a role may see of a change stream.
//!
//! Reading a stream takes the privileges of `SELECT *` on its table, or a grant on the stream. The
//! present privileges and row policies apply to old events too, with two additions:
//!
//! * A dropped column is shown only to roles that could read all of it when it was dropped.
//! * If a policy reads a column that an old version of the table lacks, or has with another type,
//!   no row of that version is shown.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nodedb_bridge::expression::RowTest;
use nodedb_bridge::port::TableVersion;
use nodedb_transaction::catalog::stream::may_read;
use nodedb_transaction::catalog::stream_history::{Entry, FIRST_NUMBER};
use nodedb_types::access::{Authority, Part};
use nodedb_types::schema::Stream;
use nodedb_types::{Collection, CommitTs, Failure, Result, SqlState};

/// Returns the table's schema versions for decoding change events from `since` on, oldest first. `seen` tests whether
/// row policies let `who` see a row, and `filter` tests the stream's `WHERE` condition. Both tests must be compiled for
/// the table's current definition.
pub fn versions(
    who: &Authority,
    stream: &Stream,
    table: &Arc<Collection>,
    history: &[Entry],
    [seen, filter]: [Option<&Arc<dyn RowTest>>; 2],
    since: CommitTs,
) -> Vec<TableVersion> {
    let mut columns = Columns::default();
    let mut versions: Vec<TableVersion> = Vec::new();
    // Newest first: the last version that has a column decides whether it is shown.
    for at in (0..=history.len()).rev() {
        let ended_by = history.get(at);
        let begun_by = at.checked_sub(1).map(|previous| &history[previous]);
        if begun_by.is_none() && ended_by.is_some_and(|entry| entry.number > FIRST_NUMBER) {
            break;
        }
        let collection = ended_by.map_or(table, |entry| &entry.before);
        let is_guarded = collection.policies.hold_for(&collection.access, who);
        let mut shown = columns.shown(collection, |column| {
            !collection.masks_column(column, who)
                && (ended_by.is_none()
                    || !is_guarded && may_read(who, stream, collection, Part::Column(column)))
        });
        if let Some(listed) = &stream.options.columns {
            shown.retain(|at| listed.contains(at));
        }
        let hidden_fields = columns.hidden_names.iter().cloned().collect();
        let newer = versions.last();
        let version = TableVersion {
            since: begun_by.map_or(CommitTs(stream.created.0 + 1), |entry| entry.commit_ts),
            event: begun_by.and_then(|entry| entry.effect.event()),
            leaf_changes: begun_by
                .map(|entry| entry.leaf_changes.clone())
                .unwrap_or_default(),
            collection: collection.clone(),
            columns: shared(shown, newer.map(|newer| &newer.columns)),
            hidden_fields: shared(hidden_fields, newer.map(|newer| &newer.hidden_fields)),
            seen: filtered(
                seen.map(|seen| applied_to(seen, table, collection)),
                filter,
                collection,
            ),
        };
        let is_oldest = version.since <= since;
        versions.push(version);
        if is_oldest {
            break;
        }
    }
    versions.reverse();
    versions
}

/// The decisions about columns that newer versions have made.
#[derive(Default)]
struct Columns {
    /// By position; positions are never reused.
    is_shown: BTreeMap<usize, bool>,
    /// Names of columns that are not shown. Older documents may have their values as fields.
    hidden_names: BTreeSet<String>,
}

impl Columns {
    /// The columns that are shown of a version. `may_read` decides for those that no newer one has.
    fn shown(&mut self, table: &Collection, may_read: impl Fn(usize) -> bool) -> Vec<usize> {
        let mut shown = Vec::new();
        for at in table.kept() {
            if *self.is_shown.entry(at).or_insert_with(|| may_read(at)) {
                shown.push(at);
            } else if table.document().is_some() {
                self.hidden_names.insert(table.columns[at].name.clone());
            }
        }
        shown
    }
}

/// Reuses an equal list: a table that is often truncated has many equal versions.
fn shared<T: PartialEq>(items: Vec<T>, known: Option<&Arc<[T]>>) -> Arc<[T]> {
    match known {
        Some(known) if known[..] == items[..] => known.clone(),
        _ => items.into(),
    }
}

/// A test that was bound to `present`, for rows of `old`.
fn applied_to(test: &Arc<dyn RowTest>, present: &Collection, old: &Collection) -> Arc<dyn RowTest> {
    let data_type = |table: &Collection, at: usize| table.columns.get(at).map(|c| c.data_type);
    let is_same = |at: &usize| data_type(old, *at) == data_type(present, *at);
    // A field that the policy reads may have been a column then.
    let reads_fields = present
        .document()
        .is_some_and(|at| test.columns().contains(&at));
    let has_dropped = old.shown().any(|(at, _)| present.columns[at].is_hidden);
    if test.columns().iter().all(is_same) && !(reads_fields && has_dropped) {
        test.clone()
    } else {
        Arc::new(NoRows)
    }
}

/// The rows that the policies allow and the filter selects.
fn filtered(
    seen: Option<Arc<dyn RowTest>>,
    filter: Option<&Arc<dyn RowTest>>,
    old: &Collection,
) -> Option<Arc<dyn RowTest>> {
    let Some(filter) = filter else {
        return seen;
    };
    let fits = filter.columns().iter().all(|at| *at < old.columns.len());
    Some(Arc::new(Filtered {
        seen,
        filter: filter.clone(),
        fits,
    }))
}

#[derive(Debug)]
struct Filtered {
    seen: Option<Arc<dyn RowTest>>,
    filter: Arc<dyn RowTest>,
    /// False if the filter reads a column that was a field of the documents then.
    fits: bool,
}

impl RowTest for Filtered {
    fn holds(&self, row: &[u8]) -> Result<bool> {
        if !self.fits {
            let message =
                "the filter of the change stream reads a column that is newer than these events";
            return Err(Failure::new(
                SqlState::ObjectNotInPrerequisiteState,
                message,
            ));
        }
        Ok(self
            .seen
            .as_ref()
            .map_or(Ok(true), |seen| seen.holds(row))?
            && self.filter.holds(row)?)
    }

    fn columns(&self) -> &[usize] {
        self.filter.columns()
    }
}

#[derive(Debug)]
struct NoRows;

impl RowTest for NoRows {
    fn holds(&self, _row: &[u8]) -> Result<bool> {
        Ok(false)
    }

    fn columns(&self) -> &[usize] {
        &[]
    }
}
