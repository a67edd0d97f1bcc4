//! Plans as cores receive them: set queries, writes, schema steps.

mod hints;
mod row_list;
mod schema_step;
mod set_query;
mod sorted_keys;
mod write;

pub use hints::{Hints, SharedSet};
pub use row_list::{LoadRow, RowList};
pub use schema_step::SchemaStep;
pub use set_query::{
    Direction, Grouping, KeyList, Measure, Operand, Order, Output, OutputColumn, PartialAggregate,
    RankSpec, ScanReport, SetExpr, SetQuery, Source, SourceReport, TextStatistics,
};
pub use sorted_keys::{SortedCursor, SortedKeys};
pub use write::{
    CommandNumber, CommitDecision, Expected, Finish, Get, GetRow, LoadRows, Lock, LockRow,
    LockRows, LockWait, LockWaiting, Locked, OnConflict, Outcome, Prepare, RowAction, RowWrite,
    StageRows, StagedRow, TransactionRef, Undo, Validate, WriteBatch, at_line,
};
