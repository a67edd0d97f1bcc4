//! Plans as cores receive them: set queries, writes, schema steps.

mod row_list;
mod schema_step;
mod write;

pub use crate::op::hints::{Hints, SharedSet, Top};
pub use crate::op::set_query::{
    Direction, Grouping, KeyList, Measure, Operand, Order, Output, OutputColumn, PartialAggregate,
    RankSpec, ScanReport, SetExpr, SetQuery, Source, SourceReport, TextStatistics, Ties,
};
pub use crate::op::sorted_keys::{SortedCursor, SortedKeys};
pub use row_list::{LoadRow, RowList};
pub use schema_step::SchemaStep;
pub use write::{
    ChangedRows, CommandNumber, CommitDecision, Expected, Finish, Get, GetRow, Lease, LoadRows,
    Lock, LockRow, LockRows, LockWait, LockWaiting, Locked, OnConflict, Outcome, Prepare,
    RowAction, RowWrite, StageRows, StagedRow, TransactionRef, Undo, Validate, WriteBatch, at_line,
    changed_by_routine, changed_twice,
};
