//! Follows the rows that cursors are on, for `WHERE CURRENT OF`.
//!
//! A row id belongs to a key until the transaction ends. So a row that gets another key also gets another id, and a row that
//! takes over a key takes over its id. While a cursor on a table is open, the transaction therefore records which keys
//! of that table lose their rows, and where these rows go.
//!
//! Other transactions must learn of every move, with or without a cursor. The commit tells them ([`crate::node::moves`]).

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use nodedb_bridge::plan::{CommandNumber, Expected, StagedRow};
use nodedb_expr::catalog::environment::{CursorRow, DepartureTest, RowState};
use nodedb_expr::oid::table_oid;
use nodedb_planner::plan::Command;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{Collection, Surrogate, Value};

use super::Transaction;
use crate::node::Node;
use crate::node::moves::{Marks, MovesGuard};

/// What has become of the row that had a key.
enum Destination {
    Deleted,
    Key(Box<[u8]>),
    /// It has moved to another partition, or a `MERGE` has either moved or deleted it.
    Unknown,
}

/// A row that has left its key.
struct Departure {
    command: CommandNumber,
    /// The OID of the table or partition, and the key.
    from: (i64, Arc<[u8]>),
    row_id: u32,
    to: Destination,
}

#[derive(Default)]
struct Log {
    departures: Vec<Departure>,
    /// The positions in `departures`, ascending.
    by_key: HashMap<(i64, Arc<[u8]>), Vec<usize>>,
}

/// The rows that a transaction has deleted or given other keys while it had a cursor on their table. The cores charge
/// more memory for each of these writes, which bounds the log too (B1).
#[derive(Default)]
pub struct MovedRows {
    cursors: RefCell<Vec<Weak<Followed>>>,
    log: RefCell<Log>,
    /// All rows that the transaction has moved, also in statements that were undone.
    pub(crate) marks: RefCell<Marks>,
}

/// The tables of one cursor. Their rows are followed until this is dropped.
pub struct Followed {
    tables: Vec<i64>,
    /// The length of the log when the cursor was opened.
    first: usize,
}

/// Returns the test for the rows of a cursor that locks nothing. Call it before the cursor takes its snapshot.
pub fn departure_test(transaction: &Transaction) -> Option<DepartureTest> {
    if transaction.isolation() != Isolation::ReadCommitted {
        return None;
    }
    let (node, catalog) = (transaction.worker.node.clone(), transaction.catalog());
    let since = transaction.snapshot().snapshot();
    Some(Arc::new(move |oid: i64, key: &[u8], id: i64| {
        let table = catalog.all_collections().find(|own| table_oid(own) == oid);
        table
            .zip(Surrogate::new(id as u32))
            .is_some_and(|(table, row)| {
                node.moves.may_have_moved(table.id, row, since)
                    || node.moves.may_be_reused(table.id, key, since)
            })
    }))
}

impl MovedRows {
    /// Begins to follow the rows of the tables with these OIDs.
    pub fn follow(&self, tables: Vec<i64>) -> Rc<Followed> {
        let mut cursors = self.cursors.borrow_mut();
        cursors.retain(|known| known.strong_count() > 0);
        if cursors.is_empty() {
            self.log.take();
        }
        let followed = Rc::new(Followed {
            tables,
            first: self.count(),
        });
        cursors.push(Rc::downgrade(&followed));
        followed
    }

    /// Whether a cursor may be on a row of this table.
    pub(crate) fn follows(&self, table: &Collection) -> bool {
        let cursors = self.cursors.borrow();
        let mut open = cursors.iter().filter_map(Weak::upgrade);
        open.any(|own| own.tables.contains(&table_oid(table)) || table.bound().is_some())
    }

    /// Tells other transactions which rows have moved. Call it before the commit, and keep the guard until that has ended.
    pub(super) fn announce<'a>(&self, node: &'a Node) -> MovesGuard<'a> {
        node.moves.announce(self.marks.take(), &node.clock)
    }

    /// The number of recorded departures.
    pub fn count(&self) -> usize {
        self.log.borrow().departures.len()
    }

    /// Records the deletions among the rows of one write. A row that changes its key is a deletion followed by an insertion.
    pub fn record(
        &self,
        command: CommandNumber,
        table: &Collection,
        kind: Command,
        rows: &[StagedRow],
    ) {
        self.marks.borrow_mut().add_staged(table.id, rows);
        if !self.follows(table) {
            return;
        }
        let log = &mut *self.log.borrow_mut();
        for (at, row) in rows.iter().enumerate() {
            let (None, Expected::Version { surrogate, .. }) = (&row.row, row.expected) else {
                continue;
            };
            let to = match rows.get(at + 1) {
                Some(next) if next.expected != Expected::Absent => Destination::Deleted,
                Some(_) if kind == Command::Merge => Destination::Unknown,
                Some(next) => Destination::Key(next.key.clone()),
                None => Destination::Deleted,
            };
            let from = (table_oid(table), Arc::<[u8]>::from(&*row.key));
            let positions = log.by_key.entry(from.clone()).or_default();
            positions.push(log.departures.len());
            log.departures.push(Departure {
                command,
                from,
                row_id: surrogate.get(),
                to,
            });
        }
    }

    /// Notes that the rows which the statement `command` has deleted from position `first` on go to other partitions.
    pub(crate) fn lose(&self, command: CommandNumber, first: usize) {
        let mut log = self.log.borrow_mut();
        let later = log.departures.iter_mut().skip(first);
        for departure in later.filter(|own| own.command == command) {
            departure.to = Destination::Unknown;
        }
    }

    /// Forgets the writes of the statements numbered `from` and later.
    pub(super) fn undo(&self, from: CommandNumber) {
        let log = &mut *self.log.borrow_mut();
        while let Some(last) = log.departures.pop_if(|last| last.command >= from) {
            if let Some(positions) = log.by_key.get_mut(&last.from) {
                let position = positions.pop();
                debug_assert_eq!(position, Some(log.departures.len()));
            }
        }
    }

    /// Returns where a row is now that the cursor has read as `row`.
    pub fn locate(&self, cursor: &Followed, mut row: CursorRow) -> CursorRow {
        let log = self.log.borrow();
        let (mut first, mut moved_by) = (cursor.first, None);
        while let (Value::Int8(table), Value::Bytea(key)) = (&row.stored_in, &row.key) {
            let positions = log.by_key.get(&(*table, Arc::<[u8]>::from(&key[..])));
            // The rows of one statement move at once, so they can exchange their keys.
            let is_later =
                |at: &usize| *at >= first && Some(log.departures[*at].command) != moved_by;
            let Some(at) = positions.into_iter().flatten().copied().find(is_later) else {
                break;
            };
            let departure = &log.departures[at];
            let is_other =
                matches!(row.state, RowState::Read(id) if id != i64::from(departure.row_id));
            row.state = match &departure.to {
                Destination::Key(key) if !is_other => {
                    row.key = Value::Bytea(key.to_vec());
                    RowState::Moved
                }
                Destination::Unknown if !is_other => RowState::Lost,
                _ => RowState::Deleted,
            };
            if row.state != RowState::Moved {
                break;
            }
            (first, moved_by) = (at + 1, Some(departure.command));
        }
        row
    }
}
