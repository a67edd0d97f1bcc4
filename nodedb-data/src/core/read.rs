//! Reads by key, seeks and set queries. A read first waits until the commits that its snapshot sees are
//! applied.

use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::op::IndexRank;
use nodedb_bridge::op::seek::{Seek, SeekRows};
use nodedb_bridge::plan::{ChangedRows, Get, GetRow, Order, RankSpec, ScanReport, SetQuery};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Statement;
use nodedb_types::limits::EXPRESSION_ROWS_MAX;
use nodedb_types::row::stub::is_stub;
use nodedb_types::row::{self, RowView};
use nodedb_types::sharding::Sharding;
use nodedb_types::{CollectionId, CommitTs, IndexId, Result, ShardId, Surrogate};

use super::output::{Output, OutputRow, filter};
use super::reply::Reply;
use super::seek::Search;
use super::state::State;
use crate::index::step::Step;
use crate::pace::ROW_READ;
use crate::rows::Rows;
use crate::set::{self, Context};
use crate::shard::table::Table;

/// Bytes of rows that a filter is evaluated over in one piece.
const FILTER_BYTES: usize = 64 << 10;
/// Units for finding a key.
const KEY_UNITS: u32 = 5;

/// A row read by key, on its way through the filter.
struct BufferedRow {
    shard: ShardId,
    surrogate: Surrogate,
    version: CommitTs,
    key: Box<[u8]>,
    row: Box<[u8]>,
}

impl State {
    /// Waits until all commits to these tables that the statement's snapshot must see are applied.
    pub async fn wait_applied(
        &self,
        tables: &[Rc<Table>],
        statement: &Statement,
        reply: &Reply,
    ) -> Result<()> {
        loop {
            let changed = self.changed.wait();
            let delayed = |t: &Rc<Table>| t.intents.borrow().delay_all(statement.snapshot);
            if !tables.iter().any(delayed) {
                return Ok(());
            }
            self.wait_for(changed, statement, reply).await?;
        }
    }

    /// Handles `Op::Get`: reads rows by their keys and sends them as batches.
    pub async fn get(&self, statement: &Statement, get: &Get, reply: &Reply) -> Result<()> {
        self.check_schema_versions(statement)?;
        let Some((first, _)) = get.keys.first() else {
            return Ok(());
        };
        let collection = self.table(*first, get.collection)?.collection();
        let mut output = Output::new(collection.clone(), get.output.clone())?;
        let mut held: Vec<BufferedRow> = Vec::new();
        let mut held_bytes = 0;
        // A table with one shard returns its rows in the order of insertion.
        let sorts = get.keys.len() > 1 && collection.properties.sharding == Sharding::Single;
        let holds = sorts || get.filter.is_some();
        for (n, (shard, key)) in get.keys.iter().enumerate() {
            let table = self.table(*shard, get.collection)?;
            self.wait_key_applied(&table, key, statement, reply).await?;
            self.find(&table, key, statement, |row| {
                if holds {
                    held_bytes += row.row.len();
                    held.push(BufferedRow {
                        shard: row.shard,
                        surrogate: row.surrogate,
                        version: row.version,
                        key: row.key.into(),
                        row: row.row.into(),
                    });
                    Ok(())
                } else {
                    output.push(row)
                }
            })
            .await?;
            let last = n + 1 == get.keys.len();
            let many = held.len() >= EXPRESSION_ROWS_MAX || held_bytes >= FILTER_BYTES;
            if !held.is_empty() && (last || many) {
                if sorts {
                    held.sort_unstable_by_key(|row| row.surrogate.get());
                }
                let mut kept = None;
                if let Some(expression) = &get.filter {
                    let rows: Vec<_> = held.iter().map(BufferedRow::output).collect();
                    let task = self.task(statement, reply);
                    kept = Some(filter(self, task, &collection, expression, &rows).await?);
                    self.spend(rows.len() as u32 * crate::pace::EXPRESSION_ROW)
                        .await;
                }
                let kept = kept.into_iter().flatten().chain(std::iter::repeat(true));
                for (held, _) in held.iter().zip(kept).filter(|(_, kept)| *kept) {
                    output.push(&held.output())?;
                }
                held.clear();
                held_bytes = 0;
            }
            if last || output.is_full() {
                output.send(self, statement, reply).await?;
            }
        }
        Ok(())
    }

    /// Handles `Op::GetRow`: reads a single row by its key.
    pub async fn get_row(&self, statement: &Statement, get: &GetRow, reply: &Reply) -> Result<()> {
        self.check_schema_versions(statement)?;
        let table = self.table(get.shard, get.collection)?;
        self.wait_key_applied(&table, &get.key, statement, reply)
            .await?;
        let mut found = None;
        self.find(&table, &get.key, statement, |row| {
            found = Some(if is_stub(row.row) {
                row.row.into()
            } else {
                row::project(row.row, &get.columns)?
            });
            Ok(())
        })
        .await?;
        match found {
            Some(row) if is_stub(&row) => {
                let (task, stub) = (self.task(statement, reply), RowView::new(&row)?);
                let row = Box::pin(task.project(&*table, &stub, &get.columns)).await?;
                reply.send(Frame::Row(row.into_vec().into())).await
            }
            Some(row) => reply.send(Frame::Row(row)).await,
            None => Ok(()),
        }
    }

    /// Handles `Op::Seek`. It sends no rows if it declines.
    pub async fn seek(
        &self,
        statement: &Statement,
        seek: &Seek,
        found: SeekRows,
        reply: &Reply,
    ) -> Result<()> {
        self.check_schema_versions(statement)?;
        let has_ranges = |shard: &ShardId| seek.ranges_of(*shard).next().is_some();
        let shards = || self.shards.keys().copied().filter(has_ranges);
        for shard in shards() {
            let table = self.table(shard, seek.shape.collection)?;
            if seek.shape.is_by_key {
                for range in seek.ranges_of(shard) {
                    self.wait_key_applied(&table, seek.low(range.bounds), statement, reply)
                        .await?;
                }
            } else {
                self.wait_applied(&[table], statement, reply).await?;
            }
        }
        self.budget.turn().await;
        self.check_schema_versions(statement)?;
        let mut search = Search::new(seek, statement.snapshot, found);
        let searched = shards().try_for_each(|shard| -> Step<()> {
            let table = &self.table(shard, seek.shape.collection)?;
            if !seek.shape.is_by_key {
                let view = self.view(statement, table.clone());
                return search.ranges(table, &*view, &self.budget);
            }
            if let Some(transaction_ref) = &statement.transaction_ref
                && let Some(own) = self.own_rows(transaction_ref.txn, table)
            {
                let own = own.borrow();
                return search.keys(table, Some((&*own, transaction_ref.command)));
            }
            search.keys(table, None)
        });
        self.budget.spend(search.units);
        self.build_filters_later(seek.shape.collection);
        statement.account.examine(search.examined);
        if searched.is_ok() {
            reply.send(Frame::Found(search.found)).await?;
        }
        Ok(())
    }

    /// Waits until the row with this key is up to date for the statement's snapshot: every commit that changes the row and
    /// is visible to the snapshot has been applied to the store.
    pub async fn wait_key_applied(
        &self,
        table: &Table,
        key: &[u8],
        statement: &Statement,
        reply: &Reply,
    ) -> Result<()> {
        loop {
            let changed = self.changed.wait();
            if !table.intents.borrow().delay_key(key, statement.snapshot) {
                return Ok(());
            }
            self.wait_for(changed, statement, reply).await?;
        }
    }

    /// Looks up the row with this key in the statement's snapshot, and passes it to `see` if it exists.
    pub async fn find(
        &self,
        table: &Table,
        key: &[u8],
        statement: &Statement,
        mut see: impl FnMut(&OutputRow<'_>) -> Result<()>,
    ) -> Result<()> {
        statement.account.examine(1);
        if self.find_own(table, key, statement, &mut see)?.is_some() {
            self.spend(KEY_UNITS + ROW_READ).await;
            return Ok(());
        }
        let rows = table.paged(|t| t.surrogates_of(key)).await?;
        // A deleted row is not found any more once its history is gone.
        table.check_snapshot(statement.snapshot)?;
        for surrogate in rows {
            let seen = table.visible(surrogate, statement.snapshot, |version| {
                see(&OutputRow {
                    shard: table.shard,
                    surrogate,
                    version: version.commit_ts,
                    key: version.key,
                    row: version.row,
                })
            });
            if let Some(seen) = seen.await? {
                seen?;
                break;
            }
        }
        self.spend(KEY_UNITS + ROW_READ).await;
        Ok(())
    }

    /// Handles `Op::Query`: runs a set query on this core's shards.
    pub async fn query(
        self: &Rc<State>,
        statement: &Arc<Statement>,
        query: &SetQuery,
        reply: &Reply,
    ) -> Result<Option<Box<ScanReport>>> {
        let mut tables = self
            .readable(statement, query.collection, query.shard, reply)
            .await?;
        let context = Context::new(statement.clone(), self.clone(), reply.sink());
        // The control plane leaves the statistics to a core that has the whole table.
        let mut completed = None;
        if let Order::Rank(RankSpec {
            index: Some(index),
            rank,
        }) = &query.order
            && matches!(rank, IndexRank::Text(text) if text.statistics.is_none())
        {
            let statistics = Box::pin(set::statistics(*index, rank, &tables, &context)).await?;
            let copy = completed.insert(Box::new(query.clone()));
            if let Order::Rank(RankSpec {
                rank: IndexRank::Text(text),
                ..
            }) = &mut copy.order
            {
                text.statistics = Some(Arc::new(statistics));
            }
        }
        if let Some(shards) = &query.hints.shards
            && tables.iter().any(|rows| shards.contains(&rows.shard()))
        {
            tables.retain(|rows| shards.contains(&rows.shard()));
        }
        let report = set::run(completed.as_deref().unwrap_or(query), tables, &context).await;
        self.build_filters_later(query.collection);
        report
    }

    /// Handles `Op::Changed`: sends the old or the new versions of the rows that differ between two snapshots.
    pub async fn changed_rows(
        &self,
        statement: &Statement,
        read: &ChangedRows,
        reply: &Reply,
    ) -> Result<()> {
        let (since, until) = (read.since, statement.snapshot);
        let wanted = if read.are_old { since } else { until };
        let tables = self.tables(read.collection, None)?;
        self.wait_applied(&tables, statement, reply).await?;
        let Some(first) = tables.first() else {
            return Ok(());
        };
        // The shards share their batches, because control makes a commit of each batch.
        let mut output = Output::new(first.collection(), read.output.clone())?;
        for table in &tables {
            let mut next = table.next_changed_block(since, 0)?;
            while let Some(block) = next {
                let rows = table.changed_since(since, block)?;
                for surrogate in rows.surrogates(block).filter_map(Surrogate::new) {
                    // The list also has the rows that have changed only after `until`.
                    let is_same = table.visible(surrogate, until, |own| own.commit_ts <= since);
                    if is_same.await? != Some(true) {
                        let pushed = table.visible(surrogate, wanted, |version| {
                            output.push(&OutputRow {
                                shard: table.shard,
                                surrogate,
                                version: version.commit_ts,
                                key: version.key,
                                row: version.row,
                            })
                        });
                        pushed.await?.transpose()?;
                    }
                    if output.is_full() {
                        output.send(self, statement, reply).await?;
                    }
                    self.spend(2 * ROW_READ).await;
                }
                next = match block.checked_add(1) {
                    Some(from) => table.next_changed_block(since, from)?,
                    None => None,
                };
            }
        }
        output.send(self, statement, reply).await
    }

    /// Handles `Op::NewestCommits`.
    pub async fn newest_commits(
        &self,
        statement: &Statement,
        collections: &[CollectionId],
        reply: &Reply,
    ) -> Result<()> {
        let mut newest = Vec::with_capacity(collections.len());
        for collection in collections {
            let tables = self.tables(*collection, None)?;
            self.wait_applied(&tables, statement, reply).await?;
            let of_shards = tables.iter().map(|table| table.newest_commit());
            newest.push(of_shards.max().unwrap_or_default());
            self.spend(tables.len() as u32 * KEY_UNITS).await;
        }
        reply.send(Frame::NewestCommits(newest)).await
    }

    /// Handles `Op::RankStatistics`: replies with the full-text statistics of this core's shards, which are needed to rank
    /// rows by text relevance.
    pub async fn rank_statistics(
        self: &Rc<State>,
        statement: &Arc<Statement>,
        collection: CollectionId,
        index: IndexId,
        rank: &IndexRank,
        reply: &Reply,
    ) -> Result<()> {
        let tables = self.readable(statement, collection, None, reply).await?;
        let context = Context::new(statement.clone(), self.clone(), reply.sink());
        let statistics = set::statistics(index, rank, &tables, &context).await?;
        reply.send(Frame::Statistics(statistics)).await
    }

    /// The tables of a collection, once what the statement must see is applied.
    async fn readable(
        &self,
        statement: &Statement,
        collection: CollectionId,
        shard: Option<ShardId>,
        reply: &Reply,
    ) -> Result<Vec<Rc<dyn Rows>>> {
        self.check_schema_versions(statement)?;
        let tables = self.tables(collection, shard)?;
        self.wait_applied(&tables, statement, reply).await?;
        self.check_schema_versions(statement)?;
        Ok(tables
            .into_iter()
            .map(|t| self.view(statement, t))
            .collect())
    }
}

impl BufferedRow {
    fn output(&self) -> OutputRow<'_> {
        OutputRow {
            shard: self.shard,
            surrogate: self.surrogate,
            version: self.version,
            key: &self.key,
            row: &self.row,
        }
    }
}
