//! Counts the reads and writes of statements for `pg_stat_user_tables` and `pg_stat_user_indexes`, and for the planner.

use std::sync::Arc;

use nodedb_bridge::plan::{Order, RankSpec, RowAction, SetQuery, Source};
use nodedb_expr::statistics::Changes;
use nodedb_planner::plan::{self, WritePlan, WriteSource};
use nodedb_types::{CollectionId, IndexId};

use super::StatementContext;
use crate::catalog::Snapshot;
use crate::node::statistics::{DatabaseCounters, TableCounters};

/// The details of a write that the table statistics need. They are copied from the plan in advance, because running the
/// write consumes the plan.
#[derive(Clone, Copy)]
pub(crate) struct CountedWrite {
    table: CollectionId,
    command: plan::Command,
    /// It finds its rows by their keys, without a read of its own.
    is_by_key: bool,
}

impl CountedWrite {
    pub fn of(plan: &WritePlan) -> CountedWrite {
        let rewrites =
            |row: &nodedb_bridge::plan::RowWrite| matches!(row.action, RowAction::Rewrite(_));
        CountedWrite {
            table: plan.collection.id,
            // The partitions count their own rows.
            command: match plan.source {
                WriteSource::Partitions(_) => plan::Command::Select,
                _ => plan.command,
            },
            is_by_key: matches!(&plan.source, WriteSource::Keyed(rows) if rows.first().is_some_and(rewrites)),
        }
    }

    pub fn load(table: CollectionId) -> CountedWrite {
        CountedWrite {
            table,
            command: plan::Command::Copy,
            is_by_key: false,
        }
    }
}

impl StatementContext {
    fn counted_catalog(&self) -> Arc<Snapshot> {
        match &self.command {
            Some(command) => command.transaction.catalog(),
            None => self.worker.catalog.load(),
        }
    }

    fn count(&self, table: CollectionId, count: impl FnOnce(&TableCounters, &DatabaseCounters)) {
        let find = || {
            let (catalog, database) = (self.counted_catalog(), self.worker.database_counters());
            Some((
                database.table(catalog.collection_by_id(table)?, &catalog),
                database,
            ))
        };
        self.worker.counted.with(table, find, count);
    }

    pub(crate) fn count_key_lookup(&self, table: CollectionId) {
        self.count(table, |counters, _| counters.key_lookups.add(1));
    }

    /// Counts a seek in an ordered index, or in the primary key for `None`.
    pub(crate) fn count_seek(&self, table: CollectionId, index: Option<IndexId>) {
        let Some(index) = index else {
            return self.count_key_lookup(table);
        };
        let exists = |id: IndexId| {
            self.counted_catalog()
                .indexes_of(table)
                .any(|index| index.id == id)
        };
        self.count(table, |counters, _| counters.scan_index(index, exists));
    }

    /// Counts a query in the statistics of its table and indexes. A query that uses no index counts as a sequential scan.
    /// A read by row ids alone is not counted, as in PostgreSQL.
    pub(crate) fn count_scan(&self, query: &SetQuery) {
        if matches!(query.sources[..], [Source::RowIds(_)]) {
            return;
        }
        let exists = |id: IndexId| {
            self.counted_catalog()
                .indexes_of(query.collection)
                .any(|index| index.id == id)
        };
        let (mut uses_key, ordering) = match query.order {
            Order::Key(_) => (true, None),
            Order::Index { index, .. } => (index.is_none(), index),
            Order::Rank(RankSpec { index, .. }) => (false, index),
            Order::Any => (false, None),
        };
        self.count(query.collection, |counters, _| {
            let mut uses_index = ordering
                .inspect(|index| counters.scan_index(*index, exists))
                .is_some();
            for source in &query.sources {
                match source {
                    Source::Index { index, .. } if ordering != Some(*index) => {
                        counters.scan_index(*index, exists);
                        uses_index = true;
                    }
                    Source::Keys(_) | Source::KeyList(_) => uses_key = true,
                    Source::Index { .. } | Source::RowIds(_) | Source::Expression(_) => {}
                }
            }
            counters.key_lookups.add(uses_key.into());
            counters.scans.add((!uses_key && !uses_index).into());
        });
    }

    /// Updates the planner's row count. Any row of a `MERGE` may be new; the next count corrects that.
    fn record_changes(&self, write: CountedWrite, written: u64) {
        let added = match write.command {
            plan::Command::Insert | plan::Command::Copy | plan::Command::Merge => written as i64,
            plan::Command::Delete => -(written as i64),
            plan::Command::Update => 0,
            plan::Command::Select => return,
        };
        let (table, changes) = (
            self.worker.node.sessions.tables.of(write.table),
            Changes { added, written },
        );
        match &self.command {
            Some(command) => command
                .transaction
                .deferred
                .changes
                .borrow_mut()
                .add(table, changes),
            None => table.add(changes),
        }
    }

    /// Counts the changed rows of a write in the statistics. Cores report only their total, so the rows of an upsert count
    /// as inserted, and those of a `MERGE` as updated.
    pub(crate) fn count_write(&self, write: CountedWrite, rows: u64) {
        self.record_changes(write, rows);
        self.count(write.table, |table, database| {
            table.key_lookups.add(write.is_by_key.into());
            for written in [&table.written, &database.written] {
                match write.command {
                    plan::Command::Insert | plan::Command::Copy => written.inserted.add(rows),
                    plan::Command::Update | plan::Command::Merge => written.updated.add(rows),
                    plan::Command::Delete => written.deleted.add(rows),
                    plan::Command::Select => {}
                }
            }
        });
    }
}
